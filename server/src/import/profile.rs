//! Counts, for each column of a file, the values that fit each type and notation, and chooses the notations.

use std::collections::HashSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use chrono::{Month, Weekday};
use model::Result;
use sql::copy::write_iso_time;
use syntax::pgvalue::{DateOrder, DateTimeFields};

use super::layout::{Layout, SAMPLE_BYTES};
use super::numbers::{is_any_of, is_boolean, is_missing, is_numeric_code, normalize_number};
use super::options::{AskedOption, Choice, DecimalMark, ImportOptions, Question};
use super::records::Record;
use super::slots::SlotEvidence;
use super::states::StateColumns;
use super::times::{TimeNotation, is_ordered_date, nanos_of_day, read_clock, read_time_of_day};

/// The number of different values at which a column is no longer proposed as a tag.
const DISTINCT_MAX: usize = 100_000;
/// The length in bytes above which a value is taken for free text, and not for a tag.
const TAG_BYTES_MAX: usize = 128;
/// The number of ambiguous numbers that one unambiguous number can settle. Rarer evidence may be a typing error.
const AMBIGUOUS_PER_EVIDENCE: u64 = 20;

/// The first words in the names of columns with times of day.
pub(super) const CLOCK_WORDS: [&str; 9] = ["time", "hour", "clock", "zeit", "uhrzeit", "heure", "hora", "ora", "tijd"];

/// The numbers that JSON can write only as strings.
const NON_FINITE_NUMBERS: [&str; 5] = ["nan", "inf", "-inf", "infinity", "-infinity"];

/// The statistics of the columns of a file.
pub(crate) struct Profile {
    pub(super) layout: Layout,
    pub(super) options: ImportOptions,
    pub(super) columns: Vec<ColumnProfile>,
    pub(super) rows: u64,
    notations: Vec<TimeNotation>,
    /// The column that the option `time_of_day` names.
    given_clock: Option<usize>,
    pub(super) states: StateColumns,
}

/// The statistics of one column. Arrays of two are indexed by [`DecimalMark`].
#[derive(Default)]
pub(super) struct ColumnProfile {
    /// The number of fields that are not empty.
    pub(super) filled: u64,
    /// The number of fields that are neither empty nor a word for a missing value.
    pub(super) values: u64,
    pub(super) booleans: u64,
    pub(super) numbers: u64,
    numbers_by_mark: [u64; 2],
    pub(super) has_fraction: [bool; 2],
    pub(super) has_numeric_code: bool,
    /// The number of values whose meaning depends on the decimal mark, and the first of them with its line.
    ambiguous_numbers: u64,
    pub(super) number_example: Option<(u64, String)>,
    /// The first few different values that are no numbers, and whether there are more.
    pub(super) words: Vec<String>,
    has_more_words: bool,
    /// The text after the first number that has a unit, and the number of values with that unit.
    unit: Option<(String, u64)>,
    pub(super) times: u64,
    times_by_notation: Vec<u64>,
    /// A value whose meaning depends on the time notation, with its line.
    time_example: Option<(u64, String)>,
    /// Whether the notations disagree on `time_example`, which they do not on 01/01/2024.
    is_example_ambiguous: bool,
    /// The number of values that are a time of day without a date.
    pub(super) times_of_day: u64,
    /// The number of values like 0830 or 08.30.00, if the column is named like a clock.
    clock_readings: Option<u64>,
    pub(super) has_time_of_day: bool,
    /// Whether some date or time of day states no zone.
    pub(super) has_local_times: bool,
    /// The number of values that name a weekday or a month.
    pub(super) calendar_words: u64,
    /// Whether some time of day is not zero.
    pub(super) is_after_midnight: bool,
    slots: SlotEvidence,
    /// The digits needed for fractions of a second: 0, 3, 6 or 9.
    pub(super) second_digits: u32,
    pub(super) earliest_day: Option<i64>,
    /// Whether the column is named like an identifier, so that it can be a tag although it holds numbers.
    pub(super) is_identifier: bool,
    /// Whether the column is named like a version, so that 1.1 and 1.10 are different values.
    is_version: bool,
    /// Whether the column is named like a code, so that 4E21 is hexadecimal.
    is_code: bool,
    /// The hashes of the different values, or `None` if there are too many or one is too long for a tag.
    pub(super) distinct: Option<HashSet<u64>>,
}

impl ColumnProfile {
    /// Returns whether `count` values are enough to decide the type. The others are then reported as invalid.
    pub(super) fn is_mostly(&self, count: u64) -> bool {
        count > 0 && 3 * count >= 2 * self.values
    }

    /// Returns whether the values end in time slots, and not in times with a negative offset.
    pub(super) fn has_slots(&self) -> bool {
        self.slots.count >= self.times + self.times_of_day && self.slots.is_convincing()
    }

    fn has_times_of_day(&self) -> bool {
        self.values > 0 && self.clock_readings == Some(self.values)
            || self.is_mostly(self.times_of_day.saturating_sub(if self.has_slots() {
                0
            } else {
                self.slots.invalid_offsets
            }))
    }

    fn add_value(&mut self, line: u64, text: &str, notations: &[TimeNotation]) {
        self.filled += u64::from(!text.is_empty());
        if is_missing(text) {
            return;
        }
        self.values += 1;
        self.clock_readings = self
            .clock_readings
            .map(|count| count + u64::from(matches!(text.len(), 4 | 7 | 8) && read_clock(text).is_some()));
        self.booleans += u64::from(is_boolean(text));
        let is_number = self.add_number(line, text);
        let is_time = self.add_time(line, text, notations);
        if !is_number && !is_time {
            self.add_word(text);
            self.calendar_words += u64::from(text.parse::<Weekday>().is_ok() || text.parse::<Month>().is_ok());
        }
        if let Some(distinct) = &mut self.distinct
            && (self.is_identifier || self.has_numeric_code || !(is_number || is_time))
        {
            distinct.insert(BuildHasherDefault::<DefaultHasher>::new().hash_one(text));
            self.distinct.take_if(|distinct| distinct.len() >= DISTINCT_MAX || text.len() > TAG_BYTES_MAX);
        }
    }

    fn add_word(&mut self, text: &str) {
        const WORDS_MAX: usize = 3;
        const WORD_BYTES_MAX: usize = 32;
        if !self.has_more_words && !self.words.iter().any(|word| word == text) {
            self.has_more_words = self.words.len() == WORDS_MAX || text.len() > WORD_BYTES_MAX;
            self.words.extend((!self.has_more_words).then(|| text.to_owned()));
        }

        let unit = text.trim_start_matches(|letter: char| letter.is_ascii_digit() || "+-.,".contains(letter));
        let has_number = text[..text.len() - unit.len()].ends_with(|letter: char| letter.is_ascii_digit());
        if has_number && unit.len() <= WORD_BYTES_MAX && !unit.contains(|letter: char| letter.is_ascii_digit()) {
            let (known, count) = self.unit.get_or_insert_with(|| (unit.trim().to_owned(), 0));
            *count += u64::from(known == unit.trim());
        }
    }

    /// Returns the words in a column of numbers, if a few make up all its other values.
    pub(super) fn list_placeholder_words(&self) -> &[String] {
        if self.is_mostly(self.numbers) && !self.has_more_words { &self.words } else { &[] }
    }

    /// Returns the unit that follows the number in every value.
    pub(super) fn find_common_unit(&self) -> Option<&str> {
        let (unit, count) = self.unit.as_ref()?;
        (*count == self.values && !unit.is_empty()).then_some(unit)
    }

    fn add_number(&mut self, line: u64, text: &str) -> bool {
        let readings = DecimalMark::BOTH.map(|mark| normalize_number(text, mark));
        for (mark, number) in readings.iter().enumerate() {
            self.numbers_by_mark[mark] += u64::from(number.is_some());
            self.has_fraction[mark] |= number.as_ref().is_some_and(|number| number.parse::<i64>().is_err());
        }
        match readings {
            [None, None] => return false,
            [Some(with_point), Some(with_comma)] if with_point != with_comma => {
                self.ambiguous_numbers += 1;
                self.number_example.get_or_insert_with(|| (line, text.to_owned()));
            }
            _ => {}
        }
        self.numbers += 1;
        self.has_numeric_code |= is_numeric_code(text)
            || (self.is_version && text.contains('.'))
            || (self.is_code && text.contains(['e', 'E']) && text.bytes().all(|byte| byte.is_ascii_hexdigit()));
        true
    }

    fn add_time(&mut self, line: u64, text: &str, notations: &[TimeNotation]) -> bool {
        let is_time =
            || read_time_of_day(text).is_some() || notations.iter().any(|notation| notation.read(text).is_some());
        let start = self.slots.add(text).filter(|_| !is_time());
        self.slots.invalid_offsets += u64::from(start.is_some());
        let text = start.unwrap_or(text);
        if let Some(time) = read_time_of_day(text) {
            self.times_of_day += 1;
            self.examine_time(&time);
        }
        let mut found = notations[0].read(text);
        if found.is_some() {
            self.times_by_notation.iter_mut().for_each(|count| *count += 1);
        } else {
            let mut is_ambiguous = false;
            for (notation, count) in notations.iter().zip(&mut self.times_by_notation).skip(1) {
                let Some(time) = notation.read(text) else { continue };
                *count += 1;
                is_ambiguous |= time.days != found.get_or_insert(time).days;
            }
            if found.is_some() && (self.time_example.is_none() || (is_ambiguous && !self.is_example_ambiguous)) {
                (self.time_example, self.is_example_ambiguous) = (Some((line, text.to_owned())), is_ambiguous);
            }
        }
        let Some(time) = found else {
            // A date that contradicts the given format is an invalid date, and must not turn the column into text.
            self.times += u64::from(notations.len() == 1 && is_ordered_date(text, DateOrder::Dmy));
            return false;
        };
        self.times += 1;
        self.is_after_midnight |= nanos_of_day(&time) != 0;
        self.has_time_of_day |= nanos_of_day(&time) != 0 || text.contains(':');
        self.earliest_day = Some(self.earliest_day.map_or(time.days, |day| day.min(time.days)));
        self.examine_time(&time);
        true
    }

    fn examine_time(&mut self, time: &DateTimeFields) {
        self.has_local_times |= time.zone.is_none();
        while time.nanos % 10_i64.pow(9 - self.second_digits) != 0 {
            self.second_digits += 3;
        }
    }

    /// Returns the decimal mark that the column's own values prove.
    fn find_proven_mark(&self) -> Option<DecimalMark> {
        let [points, commas] = self.numbers_by_mark;
        let is_consistent = points.max(commas) == self.numbers || self.ambiguous_numbers == 0;
        let is_proven = is_consistent && points.abs_diff(commas) * AMBIGUOUS_PER_EVIDENCE > self.ambiguous_numbers;
        is_proven.then_some(if points > commas { DecimalMark::Point } else { DecimalMark::Comma })
    }
}

impl Profile {
    /// Creates a profile without rows.
    pub(super) fn new(layout: Layout, options: &ImportOptions) -> Result<Self> {
        if layout.dialect.json.is_some() && options.decimal == Some(DecimalMark::Comma) {
            model::fail!(InvalidParameterValue, "the decimal mark of JSON is always a point");
        }
        let notations = TimeNotation::list_candidates(options.time_format.as_deref())?;
        let new_column = |name: &String| ColumnProfile {
            times_by_notation: vec![0; notations.len()],
            is_identifier: matches!(name.rsplit('_').next(), Some("id" | "device" | "sensor" | "station" | "channel")),
            is_version: matches!(name.rsplit('_').next(), Some("version" | "ver" | "firmware" | "revision")),
            is_code: matches!(
                name.rsplit('_').next(),
                Some(
                    "id" | "device"
                        | "station"
                        | "code"
                        | "serial"
                        | "address"
                        | "hex"
                        | "lot"
                        | "batch"
                        | "sku"
                        | "mac"
                )
            ),
            clock_readings: CLOCK_WORDS.contains(&name.as_str()).then_some(0),
            distinct: Some(HashSet::new()),
            slots: SlotEvidence::new(name),
            ..ColumnProfile::default()
        };
        Ok(Self {
            columns: layout.names.iter().map(new_column).collect(),
            given_clock: options.time_of_day.as_deref().map(|name| layout.find_column(name)).transpose()?,
            states: StateColumns::new(&layout.names),
            layout,
            options: options.clone(),
            rows: 0,
            notations,
        })
    }

    /// Profiles the complete rows in the first bytes of a file.
    pub(crate) fn from_sample(sample: &[u8], layout: Layout, options: &ImportOptions) -> Result<Self> {
        let mut profile = Self::new(layout, options)?;
        profile.layout.read_rows().feed(sample, sample.len() < SAMPLE_BYTES, |record| {
            profile.add_record(record);
            Ok(())
        })?;
        Ok(profile)
    }

    pub(super) fn add_record(&mut self, record: &Record) {
        if record.fault.is_none() && (!record.is_blank() || !self.options.stated.is_empty()) {
            self.rows += 1;
            for (column, text) in self.columns.iter_mut().zip(record.trimmed_fields()) {
                column.add_value(record.line, text, &self.notations);
            }
            if self.layout.dialect.json.is_some() {
                // JSON has its own notation for numbers, so a string such as "1.10" is text.
                for (at, column) in self.columns.iter_mut().enumerate() {
                    column.has_numeric_code |=
                        record.is_quoted(at) && column.numbers > 0 && !is_any_of(record.field(at), &NON_FINITE_NUMBERS);
                }
            }
            self.states.add_record(record, &self.columns);
        }
    }

    /// Returns the column with the times of day for the dates in column `index`: the next one, or one that is named so.
    pub(super) fn find_time_of_day(&self, index: usize) -> Option<usize> {
        if self.given_clock.is_some() || self.options.stated_type(index).is_some_and(model::DataType::is_timestamp) {
            return self.given_clock.filter(|at| *at != index && !self.columns[index].is_after_midnight);
        }
        let is_named = |at: &usize| match self.layout.header {
            Some(_) => self.layout.names[*at].split('_').next().is_some_and(|word| CLOCK_WORDS.contains(&word)),
            None => at + 1 == index,
        };
        let mut candidates = [index + 1].into_iter().chain((0..self.columns.len()).filter(is_named));
        candidates
            .find(|at| *at != index && self.columns.get(*at).is_some_and(ColumnProfile::has_times_of_day))
            .filter(|_| !self.columns[index].has_time_of_day)
    }

    /// Returns whether the commas in a column join several values, since the file has decimal points elsewhere.
    pub(super) fn has_joined_values(&self, index: usize) -> bool {
        let proves = |column: &ColumnProfile, mark| {
            column.is_mostly(column.numbers) && !column.has_numeric_code && column.find_proven_mark() == Some(mark)
        };
        self.layout.dialect.delimiter == b','
            && self.options.decimal.is_none()
            && proves(&self.columns[index], DecimalMark::Comma)
            && self.columns.iter().any(|other| proves(other, DecimalMark::Point))
    }

    /// Returns the decimal mark of a column, or `None` if no value so far depends on it.
    pub(super) fn choose_mark(&self, index: usize) -> Result<Option<DecimalMark>, Question> {
        let column = &self.columns[index];
        let Some((line, example)) = &column.number_example else {
            return Ok(self.options.decimal.or(column.find_proven_mark()));
        };
        if let Some(mark) = self.options.decimal.or(column.find_proven_mark()) {
            return Ok(Some(mark));
        }
        // The rest of the file can prove that the character is a decimal mark, but not that it separates thousands.
        let written = if example.contains('.') { DecimalMark::Point } else { DecimalMark::Comma };
        let numeric = self.columns.iter().filter(|other| other.is_mostly(other.numbers) && !other.has_numeric_code);
        let mut marks: Vec<_> = numeric.filter_map(ColumnProfile::find_proven_mark).collect();
        marks.extend((self.layout.dialect.delimiter == b',' && marks.is_empty()).then_some(DecimalMark::Point));
        if !marks.is_empty() && marks.iter().all(|mark| *mark == written) {
            return Ok(Some(written));
        }
        let choices = DecimalMark::BOTH.map(|mark| {
            let role = if mark == written { "is the decimal mark" } else { "separates thousands" };
            let number = normalize_number(example, mark).unwrap_or_default();
            Choice::new(mark.symbol(), format!("'{}' {role} ({number})", written.symbol()))
        });
        let message =
            format!("line {line}, column \"{}\": the number \"{example}\" is ambiguous", self.layout.names[index]);
        Err(Question { option: AskedOption::Decimal, message, choices: choices.into() })
    }

    /// Returns the only notation that reads all times of a column.
    pub(super) fn choose_notation(&self, index: usize) -> Result<TimeNotation, Question> {
        let column = &self.columns[index];
        let Some((line, example)) = &column.time_example else { return Ok(self.notations[0].clone()) };
        let reading = |least: u64| -> Vec<&TimeNotation> {
            let counted = self.notations.iter().zip(&column.times_by_notation);
            counted.filter(|(_, count)| **count >= least).map(|(notation, _)| notation).collect()
        };
        let (candidates, problem) = match reading(column.times).as_slice() {
            [only] if !only.needs_confirmation() => return Ok((*only).clone()),
            [] => (reading(column.times_by_notation[0] + 1), "is not written like all other dates of the column"),
            several => (several.to_vec(), "is ambiguous"),
        };
        let describe = |notation: &TimeNotation| {
            let mut label = format!("{} (", notation.label);
            match notation.read(example) {
                Some(time) => write_iso_time(&mut label, time.local_seconds(), time.nanos),
                None => label.push_str("this line is then invalid"),
            }
            Choice::new(notation.name, label + ")")
        };
        let mut choices: Vec<Choice> = candidates.into_iter().map(describe).collect();
        if column.is_mostly(column.numbers) {
            choices.push(Choice::new(TimeNotation::ISO.name, "a number, and not a date"));
        }
        let message = format!("line {line}, column \"{}\": the date \"{example}\" {problem}", self.layout.names[index]);
        Err(Question { option: AskedOption::TimeFormat, message, choices })
    }
}
