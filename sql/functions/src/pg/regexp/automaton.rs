//! Finds all positions at which a part of a regular expression can start or end. The `regex` crate reports only one.

use std::cell::{OnceCell, RefCell};
use std::ops::Range;

use datafusion::common::Result;
use model::error;
use regex_automata::nfa::thompson::{NFA, State, WhichCaptures};
use regex_automata::util::primitives::StateID;

use sql_context::error::to_datafusion;
use sql_context::memory::query_context::check_cancelled;

/// The number of bytes after which a scan checks whether its statement was cancelled.
const CHECK_INTERVAL_BYTES: usize = 256;

/// Which of several matches with the same start is wanted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Preference {
    Longest,
    Shortest,
}

/// A set of byte offsets within a span of a text, including its end.
#[derive(Clone)]
pub(super) struct Positions {
    first: usize,
    is_member: Vec<bool>,
}

impl Positions {
    /// Returns the set that has only the end of `span`.
    pub(super) fn from_end(span: &Range<usize>) -> Self {
        Self { first: span.start, is_member: (span.start..=span.end).map(|at| at == span.end).collect() }
    }

    pub(super) fn contains(&self, at: usize) -> bool {
        self.is_member[at - self.first]
    }

    fn span(&self) -> Range<usize> {
        self.first..self.first + self.is_member.len() - 1
    }
}

/// A regular expression, which is compiled for each direction when that is first needed.
pub(super) struct Automaton {
    source: String,
    forward: OnceCell<RefCell<Scanner>>,
    backward: OnceCell<RefCell<Scanner>>,
}

impl Automaton {
    pub(super) const fn new(source: String) -> Self {
        Self { source, forward: OnceCell::new(), backward: OnceCell::new() }
    }

    /// Returns the end of the preferred match that starts with `span`, lies within it, and has an end that `accepts`.
    pub(super) fn find_end(
        &self,
        text: &str,
        span: Range<usize>,
        preference: Preference,
        accepts: impl Fn(usize) -> bool,
    ) -> Result<Option<usize>> {
        let mut scanner = self.compile(false)?.borrow_mut();
        let mut found = None;
        scanner.reset();
        for at in span.start..=span.end {
            if scanner.enter_position(text, at, at == span.start)? && accepts(at) {
                found = Some(at);
            }
            let is_settled = at == span.end || found.is_some() && preference == Preference::Shortest;
            if is_settled || !scanner.consume_byte(text.as_bytes()[at]) {
                break;
            }
        }
        Ok(found)
    }

    /// Returns the starts of all matches that end at one of `ends`.
    pub(super) fn find_starts(&self, text: &str, ends: &Positions) -> Result<Positions> {
        let mut scanner = self.compile(true)?.borrow_mut();
        let mut starts = ends.clone();
        let span = ends.span();
        scanner.reset();
        for at in (span.start..=span.end).rev() {
            starts.is_member[at - span.start] = scanner.enter_position(text, at, ends.contains(at))?;
            if at > span.start {
                scanner.consume_byte(text.as_bytes()[at - 1]);
            }
        }
        Ok(starts)
    }

    fn compile(&self, is_backward: bool) -> Result<&RefCell<Scanner>> {
        let slot = if is_backward { &self.backward } else { &self.forward };
        if let Some(scanner) = slot.get() {
            return Ok(scanner);
        }
        // Without shrinking, a class of Unicode letters has hundreds of active states when it is read backward.
        let config = NFA::config().which_captures(WhichCaptures::None).reverse(is_backward).shrink(is_backward);
        let nfa = NFA::compiler()
            .configure(config)
            .build(&self.source)
            .map_err(|fault| to_datafusion(error!(InvalidRegularExpression, "invalid regular expression: {fault}")))?;
        let entered = vec![0; nfa.states().len()];
        Ok(slot.get_or_init(|| Scanner { nfa, pending: Vec::new(), active: Vec::new(), entered, step: 0 }.into()))
    }
}

/// Follows all paths through a nondeterministic automaton at once, so that each byte is read only once.
struct Scanner {
    nfa: NFA,
    /// The states to which the last byte has led.
    pending: Vec<StateID>,
    /// The states that can read the next byte.
    active: Vec<StateID>,
    /// For each state, the last step in which it was entered.
    entered: Vec<usize>,
    step: usize,
}

impl Scanner {
    fn reset(&mut self) {
        self.pending.clear();
        self.active.clear();
    }

    /// Takes all transitions that read nothing at the offset `at`, and returns whether a match is complete there.
    fn enter_position(&mut self, text: &str, at: usize, begins_match: bool) -> Result<bool> {
        self.step += 1;
        if self.step.is_multiple_of(CHECK_INTERVAL_BYTES) {
            check_cancelled()?;
        }
        self.pending.extend(begins_match.then(|| self.nfa.start_anchored()));
        let mut is_complete = false;
        while let Some(id) = self.pending.pop() {
            if std::mem::replace(&mut self.entered[id.as_usize()], self.step) == self.step {
                continue;
            }
            match self.nfa.state(id) {
                State::Match { .. } => is_complete = true,
                State::Union { alternates } => self.pending.extend_from_slice(alternates),
                State::BinaryUnion { alt1, alt2 } => self.pending.extend([alt1, alt2]),
                State::Look { look, next } => {
                    // A backward automaton has mirrored assertions, but the text is not mirrored.
                    let look = if self.nfa.is_reverse() { look.reversed() } else { *look };
                    self.pending.extend(self.nfa.look_matcher().matches(look, text.as_bytes(), at).then_some(next));
                }
                _ => self.active.push(id),
            }
        }
        Ok(is_complete)
    }

    /// Reads one byte, and returns whether any path goes on.
    fn consume_byte(&mut self, byte: u8) -> bool {
        self.pending.extend(self.active.drain(..).filter_map(|id| match self.nfa.state(id) {
            State::ByteRange { trans } => trans.matches_byte(byte).then_some(trans.next),
            State::Sparse(transitions) => transitions.matches_byte(byte),
            State::Dense(transitions) => transitions.matches_byte(byte),
            _ => None,
        }));
        !self.pending.is_empty()
    }
}
