//! Chooses among the possible matches of an ambiguous pattern by PostgreSQL's rules.
//!
//! A pattern prefers the longest match, unless its first quantifier is non-greedy and it has no `|` at that level. Once
//! the whole match is known, it is divided among the parts from left to right, each by its own preference.
//!
//! Start reading at [`Subpattern::parse_if_ambiguous`].

use std::ops::Range;

use datafusion::common::Result;
use model::error;
use regex_syntax::ast::{self, Ast, RepetitionKind, RepetitionRange};
use regex_syntax::hir::ClassUnicode;

use super::ambiguity::{is_deterministic, repeats_only_characters};
use super::automaton::{Automaton, Positions, Preference};
use sql_context::error::to_datafusion;

/// The largest product of the length of a match and the number of parts among which it is divided. It takes as many
/// bytes.
const DIVISION_BYTES_MAX: usize = 1 << 28;

/// A pattern or one of its parts.
pub(super) struct Subpattern {
    automaton: Automaton,
    traits: Traits,
    structure: Structure,
}

/// The arrangement of the groups within a [`Subpattern`].
enum Structure {
    WithoutGroups,
    Group(usize, Box<Subpattern>),
    Sequence(Vec<Subpattern>),
    Alternatives(Vec<Subpattern>),
    /// Any number of repetitions, up to the given one.
    Repetitions(Box<Subpattern>, Option<u32>),
}

/// A summary of the contents of one part of a pattern.
#[derive(Clone, Copy, Default)]
struct Traits {
    /// The first preference. A part has none if it has no choice.
    preference: Option<Preference>,
    has_both_preferences: bool,
    has_groups: bool,
    /// Whether an option such as `(?i)` changes in the middle, so that a part means something else by itself.
    changes_options: bool,
}

impl Traits {
    fn from_preference(preference: Option<Preference>) -> Self {
        Self { preference, ..Self::default() }
    }

    fn from_syntax(syntax: &Ast) -> Self {
        let combine = |first, items: &[Ast]| items.iter().map(Self::from_syntax).fold(first, Self::append);
        match syntax {
            Ast::Flags(_) => Self { changes_options: true, ..Self::default() },
            Ast::Group(group) => {
                let changes_options = group.flags().is_some_and(|flags| !flags.items.is_empty());
                let opening = Self { has_groups: group.is_capturing(), changes_options, ..Self::default() };
                opening.append(Self::from_syntax(&group.ast))
            }
            Ast::Concat(concat) => combine(Self::default(), &concat.asts),
            Ast::Alternation(branches) => combine(Self::from_preference(Some(Preference::Longest)), &branches.asts),
            Ast::Repetition(repetition) if count_repetitions(repetition).1 != Some(0) => {
                Self::from_preference(find_preference(repetition)).append(Self::from_syntax(&repetition.ast))
            }
            _ => Self::default(),
        }
    }

    /// Returns the traits of this part followed by another.
    fn append(self, next: Self) -> Self {
        let disagree = self.preference.zip(next.preference).is_some_and(|(first, second)| first != second);
        Self {
            preference: self.preference.or(next.preference),
            has_both_preferences: self.has_both_preferences || next.has_both_preferences || disagree,
            has_groups: self.has_groups || next.has_groups,
            changes_options: self.changes_options || next.changes_options,
        }
    }
}

/// Returns the preference of a quantifier. `{m}` has none.
fn find_preference(repetition: &ast::Repetition) -> Option<Preference> {
    let is_exact = matches!(repetition.op.kind, RepetitionKind::Range(RepetitionRange::Exactly(_)));
    (!is_exact).then_some(if repetition.greedy { Preference::Longest } else { Preference::Shortest })
}

/// Returns the least and the greatest number of repetitions.
const fn count_repetitions(repetition: &ast::Repetition) -> (u32, Option<u32>) {
    match repetition.op.kind {
        RepetitionKind::ZeroOrOne => (0, Some(1)),
        RepetitionKind::ZeroOrMore => (0, None),
        RepetitionKind::OneOrMore => (1, None),
        RepetitionKind::Range(RepetitionRange::Exactly(count)) => (count, Some(count)),
        RepetitionKind::Range(RepetitionRange::AtLeast(min)) => (min, None),
        RepetitionKind::Range(RepetitionRange::Bounded(min, max)) => (min, Some(max)),
    }
}

/// Builds the parts of one pattern.
struct SubpatternBuilder<'a> {
    source: &'a str,
    /// The beginning of the group that sets the options of the whole pattern, such as `(?is:`.
    opening: &'a str,
}

impl SubpatternBuilder<'_> {
    fn build(&self, syntax: &Ast) -> Subpattern {
        let traits = Traits::from_syntax(syntax);
        let structure = match syntax {
            _ if !traits.has_groups => Structure::WithoutGroups,
            Ast::Group(group) => match group.capture_index() {
                Some(index) => Structure::Group(index as usize, Box::new(self.build(&group.ast))),
                None => return self.build(&group.ast),
            },
            Ast::Concat(concat) => Structure::Sequence(self.build_sequence(&concat.asts)),
            Ast::Alternation(branches) => {
                Structure::Alternatives(branches.asts.iter().map(|branch| self.build(branch)).collect())
            }
            Ast::Repetition(repetition) => self.build_repetition(repetition),
            _ => Structure::WithoutGroups,
        };
        Subpattern { structure, ..self.build_plain(self.slice(std::slice::from_ref(syntax)), traits) }
    }

    /// Builds the parts of a sequence. Neighbors without groups are one part while their preferences agree.
    fn build_sequence(&self, mut items: &[Ast]) -> Vec<Subpattern> {
        let mut parts = Vec::new();
        loop {
            let runs = items.iter().scan(Traits::default(), |run, item| {
                *run = run.append(Traits::from_syntax(item));
                (!run.has_groups && !run.has_both_preferences).then_some(*run)
            });
            if let Some((last, traits)) = runs.enumerate().last() {
                parts.push(self.build_plain(self.slice(&items[..=last]), traits));
                items = &items[last + 1..];
            }
            let Some(item) = items.split_off_first() else { return parts };
            parts.push(self.build(item));
        }
    }

    /// Only the last repetition sets the groups. If there must be one, all earlier ones together are one part.
    fn build_repetition(&self, repetition: &ast::Repetition) -> Structure {
        let item = self.build(&repetition.ast);
        let (min, max) = count_repetitions(repetition);
        if min == 0 {
            return Structure::Repetitions(Box::new(item), max);
        }
        let max = max.map(|max| (max - 1).to_string()).unwrap_or_default();
        let earlier = format!("{}{{{},{max}}}", self.slice(std::slice::from_ref(&repetition.ast)), min - 1);
        Structure::Sequence(vec![
            self.build_plain(&earlier, Traits::from_preference(find_preference(repetition))),
            item,
        ])
    }

    fn build_plain(&self, source: &str, traits: Traits) -> Subpattern {
        let automaton = Automaton::new(format!("{}{source})", self.opening));
        Subpattern { automaton, traits, structure: Structure::WithoutGroups }
    }

    /// Returns the text of one or more neighboring items.
    fn slice(&self, items: &[Ast]) -> &str {
        &self.source[items[0].span().start.offset..items[items.len() - 1].span().end.offset]
    }
}

impl Subpattern {
    /// Parses a translated pattern. Returns `None` if the match of the `regex` crate can be used as it is.
    pub(super) fn parse_if_ambiguous(source: &str) -> Option<Self> {
        let syntax = ast::parse::Parser::new().parse(source).ok()?;
        let Ast::Group(whole) = &syntax else { return None };
        let traits = Traits::from_syntax(&whole.ast);
        let simplified = regex_syntax::hir::translate::Translator::new().translate(source, &syntax).ok()?;
        let is_greedy = traits.preference != Some(Preference::Shortest);
        let is_unambiguous = !traits.has_both_preferences
            && (repeats_only_characters(&simplified)
                || is_greedy && is_deterministic(&simplified, &ClassUnicode::empty()));

        // PostgreSQL refuses a pattern that changes its options, so it has no rule for one.
        let builder = SubpatternBuilder { source, opening: &source[..whole.ast.span().start.offset] };
        (!is_unambiguous && !traits.changes_options).then(|| builder.build(&whole.ast))
    }

    /// Returns the preferred one among the matches that start with `known`, which is one of them.
    pub(super) fn choose_match(&self, text: &str, known: Range<usize>) -> Result<Range<usize>> {
        let end = self.find_end(text, known.start..text.len(), |_| true)?;
        Ok(known.start..end.unwrap_or(known.end))
    }

    /// Records the groups of this part, which matches exactly `span`.
    pub(super) fn assign_groups(
        &self,
        text: &str,
        span: Range<usize>,
        groups: &mut [Option<Range<usize>>],
    ) -> Result<()> {
        match &self.structure {
            Structure::WithoutGroups => Ok(()),
            Structure::Group(index, content) => {
                groups[*index] = Some(span.clone());
                content.assign_groups(text, span, groups)
            }
            Structure::Sequence(parts) => {
                let spans = divide_span(parts, text, span)?;
                parts.iter().zip(spans).try_for_each(|(part, span)| part.assign_groups(text, span, groups))
            }
            Structure::Alternatives(branches) => {
                for branch in branches {
                    if branch.matches_exactly(text, &span)? {
                        return branch.assign_groups(text, span, groups);
                    }
                }
                Ok(())
            }
            Structure::Repetitions(item, max) => match self.find_last_repetition(item, *max, text, span)? {
                Some(last) => item.assign_groups(text, last, groups),
                None => Ok(()),
            },
        }
    }

    /// Divides `span` into at most `max` repetitions of `item`, and returns the last. `self` is the whole repetition.
    fn find_last_repetition(
        &self,
        item: &Self,
        max: Option<u32>,
        text: &str,
        span: Range<usize>,
    ) -> Result<Option<Range<usize>>> {
        if span.is_empty() {
            let is_greedy = item.traits.preference != Some(Preference::Shortest);
            return Ok((is_greedy && item.matches_exactly(text, &span)?).then_some(span));
        }

        // A repetition may end at any of these positions, because the remaining ones can then fill the rest. With a
        // maximum, there is one set for each number of remaining repetitions.
        let mut ends = vec![Positions::from_end(&span)];
        match max {
            None => ends[0] = self.automaton.find_starts(text, &ends[0])?,
            Some(max) => {
                check_division(max as usize, &span)?;
                for earlier in 0..max as usize - 1 {
                    ends.push(item.automaton.find_starts(text, &ends[earlier])?);
                }
            }
        }

        let mut start = span.start;
        loop {
            let accepts = |end| end > start && ends.iter().any(|ends| ends.contains(end));
            match item.find_end(text, start..span.end, accepts)? {
                Some(end) if end < span.end => start = end,
                last => return Ok(last.map(|end| start..end)),
            }
            if max.is_some() {
                ends.pop();
            }
        }
    }

    fn find_end(&self, text: &str, span: Range<usize>, accepts: impl Fn(usize) -> bool) -> Result<Option<usize>> {
        self.automaton.find_end(text, span, self.traits.preference.unwrap_or(Preference::Longest), accepts)
    }

    fn matches_exactly(&self, text: &str, span: &Range<usize>) -> Result<bool> {
        Ok(self.find_end(text, span.clone(), |end| end == span.end)?.is_some())
    }
}

/// Returns the span of each of `parts`, which together match exactly `span`.
fn divide_span(parts: &[Subpattern], text: &str, span: Range<usize>) -> Result<Vec<Range<usize>>> {
    check_division(parts.len(), &span)?;
    // From the last part to the first: the positions at which it may end, so that the later ones fill the rest.
    let mut ends = vec![Positions::from_end(&span)];
    for (later, part) in parts[1..].iter().rev().enumerate() {
        ends.push(part.automaton.find_starts(text, &ends[later])?);
    }

    let mut start = span.start;
    let find_span = |(part, ends): (&Subpattern, &Positions)| {
        let end = part.find_end(text, start..span.end, |end| ends.contains(end))?.unwrap_or(span.end);
        Ok(std::mem::replace(&mut start, end)..end)
    };
    parts.iter().zip(ends.iter().rev()).map(find_span).collect()
}

fn check_division(parts: usize, span: &Range<usize>) -> Result<()> {
    if parts.saturating_mul(span.len()) <= DIVISION_BYTES_MAX {
        return Ok(());
    }
    let error = error!(ProgramLimitExceeded, "the match is too long for an ambiguous regular expression with groups");
    Err(to_datafusion(error.with_hint("Use fewer groups, or write (?:…) for those that you do not need.")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_patterns_need_no_second_search() {
        let is_ambiguous = |pattern: &str| Subpattern::parse_if_ambiguous(&format!("(?s:{pattern})")).is_some();
        for pattern in [r"\s+", "^(.*)-(.*)$", "<(.*?)>", r"\d+(\.\d+)?", r"(GET|POST|PUT) (\S+)", "^https?://([^/]+)"]
        {
            assert!(!is_ambiguous(pattern), "{pattern}");
        }
        for pattern in ["Mr|Mrs", "a?(ab)?", "a+b*?", "(a|b).*?c", "(?:(a)|b)+"] {
            assert!(is_ambiguous(pattern), "{pattern}");
        }
    }
}
