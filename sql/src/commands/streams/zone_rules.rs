//! Records the time zone rules with which a stream's windows were computed.
//!
//! New rules can move the bounds of local days. The windows that are not final are then computed again, and a [`Seam`]
//! joins them to the final ones.

use model::stream::{Annotation, SourceQuery, Stream};
use model::{Catalog, Result, error};
use syntax::pgvalue::{TimeZone, tzdata};

use super::grid::CLOCK_CHANGE_MS;

/// Recorded in place of the rules, when the owner has accepted that they shift rows across the seam.
const SHIFT_ACCEPTED: &str = "accepted";

/// The place where final windows of earlier rules end. The window after it is longer or shorter than usual.
#[derive(Clone, Copy)]
pub(crate) struct Seam {
    /// The first time that no final window contains.
    pub(crate) first_row: i64,
    /// The earliest start of a window that may contain that time. Final windows start before it.
    pub(crate) first_start: i64,
}

impl Seam {
    /// Returns the recorded seam, if the windows that start before `final_before` still end at it.
    pub(crate) fn find(query: &SourceQuery, final_before: i64) -> Option<Self> {
        Self::parse(query).filter(|seam| (seam.first_start..=seam.first_row).contains(&final_before))
    }

    fn parse(query: &SourceQuery) -> Option<Self> {
        let text: String = query.annotation(Annotation::ZoneSeam)?;
        let (first_start, first_row) = text.split_once(' ')?;
        Some(Self { first_start: first_start.parse().ok()?, first_row: first_row.parse().ok()? })
    }

    /// Returns the earliest start of a window after the seam. Sliding windows overlap anyway, so none is inserted to
    /// fill a gap.
    pub(crate) fn first_window(self, stream: &Stream) -> i64 {
        match stream.definition.window.overlap {
            0 => self.first_start,
            _ => self.first_row - stream.database.options.precision.ms_to_ticks(CLOCK_CHANGE_MS),
        }
    }

    /// Returns the time of the first source row after the seam. If the source is the target of `upstream`, its rows are
    /// the starts of windows, which the new rules move too.
    pub(crate) fn first_source_row(self, upstream: Option<Stream>) -> i64 {
        let Some(upstream) = upstream.filter(|upstream| uses_named_zone(&upstream.definition.query)) else {
            return self.first_row;
        };
        let clock_change = upstream.database.options.precision.ms_to_ticks(CLOCK_CHANGE_MS);
        match Self::parse(&upstream.definition.query) {
            _ if upstream.definition.window.step <= clock_change => self.first_row,
            Some(seam) if seam.first_row > self.first_row => self.first_row,
            Some(seam) if seam.first_row == self.first_row => seam.first_start,
            _ => self.first_row - clock_change,
        }
    }
}

fn find_setting<'q>(query: &'q SourceQuery, name: &str) -> Option<&'q str> {
    query.settings.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
}

/// Returns whether a query uses a zone of the tz database, and has not recorded the present rules.
pub(crate) fn are_outdated(query: &SourceQuery) -> bool {
    uses_named_zone(query) && query.annotation(Annotation::ZoneRules) != Some(tzdata::version().to_string())
}

fn uses_named_zone(query: &SourceQuery) -> bool {
    let mut names = query.text.split(['\'', '"']).chain(find_setting(query, "timezone"));
    names.any(|name| TimeZone::from_name(name).is_some_and(|zone| zone != TimeZone::UTC))
}

/// Records the present rules.
pub(crate) fn record(query: &mut SourceQuery, seam: Option<Seam>) {
    query.annotate(Annotation::ZoneRules, tzdata::version());
    match seam {
        Some(seam) => query.annotate(Annotation::ZoneSeam, format!("{} {}", seam.first_start, seam.first_row)),
        None => query.remove_annotation(Annotation::ZoneSeam),
    }
}

/// Fails if the source of a stream whose windows have moved is a target that has no bound at the seam any more. One of
/// its windows then has rows from both sides.
pub(crate) fn check_source_bound(stream: &Stream, seam: Seam, catalog: &Catalog) -> Result<()> {
    let Some(source) = catalog.stream(stream.definition.source) else { return Ok(()) };
    let step = source.definition.window.step;
    let precision = source.database.options.precision;
    if !uses_named_zone(&source.definition.query)
        || step <= precision.ms_to_ticks(CLOCK_CHANGE_MS)
        || source.border_at(super::now_ms()) > seam.first_row - step
        || stream.definition.query.annotation(Annotation::ZoneRules) == Some(SHIFT_ACCEPTED.to_owned())
    {
        return Ok(());
    }
    Err(error!(
        ObjectNotInPrerequisiteState,
        "new time zone rules have moved the windows of {} across the end of the final windows",
        source.describe()
    )
    .with_hint("SET (since = …) to the source's, or add FORCE to count the shifted rows twice or not at all."))
}

/// Lets a stream go on that [`check_source_bound`] has stopped.
pub(super) fn accept_shift(query: &mut SourceQuery) {
    if are_outdated(query) {
        query.annotate(Annotation::ZoneRules, SHIFT_ACCEPTED);
    }
}
