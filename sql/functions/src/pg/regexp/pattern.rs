//! A compiled regular expression, and the search for its matches.

use std::cell::{OnceCell, RefCell};
use std::ops::Range;

use datafusion::common::Result;
use regex::{CaptureLocations, Regex};

use super::long_search;
use super::subpattern::Subpattern;
use sql_context::memory::query_context::check_cancelled;

/// A regular expression that matches as in PostgreSQL.
///
/// The `regex` crate takes the first alternative that fits. That decides whether and where a match starts. Only an
/// ambiguous pattern needs a second search for the end and the groups.
pub(crate) struct Pattern {
    regex: Regex,
    locations: RefCell<CaptureLocations>,
    ambiguous: OnceCell<Option<Subpattern>>,
}

/// The detail that a search must return for each match.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MatchDetail {
    Span,
    Groups,
}

/// One match in a text.
pub(crate) struct Match<'t> {
    text: &'t str,
    /// The bytes of the whole match.
    pub(super) span: Range<usize>,
    /// The bytes of each group by its number, or nothing without [`MatchDetail::Groups`].
    groups: Vec<Option<Range<usize>>>,
}

impl<'t> Match<'t> {
    /// Returns the bytes of a group, if it took part in the match. Group 0 is the whole match.
    pub(super) fn group_span(&self, number: usize) -> Option<Range<usize>> {
        if number == 0 { Some(self.span.clone()) } else { self.groups.get(number)?.clone() }
    }

    /// Returns the text of [`Self::group_span`].
    pub(super) fn group_text(&self, number: usize) -> Option<&'t str> {
        Some(&self.text[self.group_span(number)?])
    }

    /// Returns the text of each group, or of the whole match if the pattern has no groups.
    pub(super) fn list_results(&self) -> impl Iterator<Item = Option<&'t str>> {
        let numbers = if self.groups.is_empty() { 0..1 } else { 1..self.groups.len() };
        numbers.map(|number| self.group_text(number))
    }
}

impl Pattern {
    pub(super) fn new(regex: Regex) -> Self {
        Self { locations: regex.capture_locations().into(), regex, ambiguous: OnceCell::new() }
    }

    /// Returns whether the pattern matches any part of `text`.
    pub(super) fn is_match(&self, text: &str) -> Result<bool> {
        long_search::is_match(&self.regex, text)
    }

    /// Returns all matches from the byte offset `from` onward. An empty match may directly follow another match. An
    /// error ends them.
    pub(crate) fn find_matches<'t>(
        &self,
        text: &'t str,
        from: usize,
        detail: MatchDetail,
    ) -> impl Iterator<Item = Result<Match<'t>>> {
        let mut next = long_search::may_match(&self.regex, text).unwrap_or(true).then_some(from);
        std::iter::from_fn(move || {
            let found = self.find_match(text, next.take().filter(|at| *at <= text.len())?, detail).transpose()?;
            next = found.as_ref().ok().map(|Match { span, .. }| match span.end {
                end if span.is_empty() => end + text[end..].chars().next().map_or(1, char::len_utf8),
                end => end,
            });
            Some(found)
        })
    }

    fn find_match<'t>(&self, text: &'t str, from: usize, detail: MatchDetail) -> Result<Option<Match<'t>>> {
        // Each search can read the whole text.
        check_cancelled()?;
        let count = self.regex.captures_len();
        let needs_groups = detail == MatchDetail::Groups && count > 1;
        let ambiguous = self.ambiguous.get_or_init(|| Subpattern::parse_if_ambiguous(self.regex.as_str()));
        if needs_groups && ambiguous.is_none() {
            let mut locations = self.locations.borrow_mut();
            let Some(found) = self.regex.captures_read_at(&mut locations, text, from) else { return Ok(None) };
            let groups = (0..count).map(|number| locations.get(number).map(|(start, end)| start..end)).collect();
            return Ok(Some(Match { text, span: found.range(), groups }));
        }

        let Some(first) = self.regex.find_at(text, from) else { return Ok(None) };
        let mut found = Match { text, span: first.range(), groups: Vec::new() };
        if let Some(pattern) = ambiguous {
            found.span = pattern.choose_match(text, found.span)?;
            if needs_groups {
                found.groups.resize(count, None);
                pattern.assign_groups(text, found.span.clone(), &mut found.groups)?;
            }
        }
        Ok(Some(found))
    }
}
