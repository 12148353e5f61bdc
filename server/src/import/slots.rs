//! Tells time slots such as `08:00-09:00` from times with a negative offset, which are written in the same way.

use super::table::DAY_MINUTES;

const SLOT_WORDS: [&str; 5] = ["slot", "timeslot", "period", "interval", "shift"];

/// The evidence that a column holds time slots.
#[derive(Clone, Default)]
pub(super) struct SlotEvidence {
    pub(super) count: u64,
    /// The number of values that are no valid time with an offset.
    pub(super) invalid_offsets: u64,
    is_named: bool,
    /// The length in minutes and the end of the first slot.
    first: Option<(i64, String)>,
    has_other_length: bool,
    has_other_end: bool,
    has_date: bool,
}

impl SlotEvidence {
    pub(super) fn new(column: &str) -> Self {
        Self { is_named: column.split('_').any(|word| SLOT_WORDS.contains(&word)), ..Self::default() }
    }

    /// Examines a value, and returns its start if it may be a slot.
    pub(super) fn add<'a>(&mut self, text: &'a str) -> Option<&'a str> {
        let (start, minutes) = split_slot(text)?;
        let end = &text[start.len()..];
        let first = self.first.get_or_insert_with(|| (minutes, end.to_owned()));
        // Some slots end with their last minute, as in 23:00-23:59.
        self.has_other_length |= (first.0 - minutes).abs() > 1;
        self.has_other_end |= first.1 != end;
        self.has_date |= start.contains([' ', 'T']);
        self.count += 1;
        Some(start)
    }

    pub(super) fn is_convincing(&self) -> bool {
        let Some((minutes, _)) = self.first else { return false };
        let is_regular = !self.has_other_length;
        (is_regular && self.has_other_end) || (!self.has_date && (self.is_named || (is_regular && minutes <= 60)))
    }
}

/// Splits text that ends like the time slot `08:00-09:00`. Returns it without the slot's end, and the slot's minutes.
pub(super) fn split_slot(text: &str) -> Option<(&str, i64)> {
    let (start, end) = text.rsplit_once(['-', '–']).map(|(start, end)| (start.trim_end(), end.trim_start()))?;
    let minutes = |clock: &str| {
        let mut parts = clock.split(':').map(|part| part.parse::<u8>().ok().map(i64::from));
        Some((parts.next()?? * 60 + parts.next()??, parts.count()))
    };
    let (to, end_parts) = minutes(end)?;
    let (from, start_parts) = minutes(start.rsplit([' ', 'T']).next()?)?;
    let length = (to - from).rem_euclid(DAY_MINUTES);
    (length > 0 && start_parts == end_parts).then_some((start, length))
}
