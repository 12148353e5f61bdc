//! Remembers the outcomes of recent requests, so that a retry gets the original outcome instead of being applied again.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use model::command::{Applied, Stamp};
use serde::{Deserialize, Serialize};

/// The maximum number of writers whose low watermark is remembered. The writers that have been idle longest are evicted
/// first.
const WRITERS_MAX: usize = 4096;

/// The id of a request: its writer and its sequence number.
pub(crate) type Request = (u128, u64);

/// The remembered outcome of a request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Outcome {
    /// The version at which the request was applied.
    pub(crate) hlc: u64,
    /// The result that the request returned.
    pub(crate) applied: Applied,
}

/// The low watermark of a writer: its highest sequence number whose outcome was evicted, and when that request was
/// applied.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Floor {
    pub(crate) seq: u64,
    pub(crate) hlc: u64,
}

/// The result of looking up a request in the retry table.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Known {
    /// The request has not been applied.
    New,
    /// The request was applied before, with this outcome.
    Outcome(Applied),
    /// The request may have been applied, but its outcome is no longer known.
    Forgotten,
}

/// The retry table, which deduplicates requests. It is part of the replicated state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Retries {
    outcomes: HashMap<Request, Outcome>,
    by_time: BTreeSet<(u64, Request)>,
    floors: BTreeMap<u128, Floor>,
    /// The outcomes that were added since the last flush.
    dirty: BTreeSet<Request>,
    /// The stored outcomes that were evicted since the last flush.
    gone: BTreeSet<Request>,
    dirty_floors: BTreeSet<u128>,
}

/// The changes to the retry table that a flush must write. `None` stands for a removed entry.
#[derive(Clone, Debug, Default)]
pub(crate) struct RetryChanges {
    pub(crate) outcomes: Vec<(Request, Option<Outcome>)>,
    pub(crate) floors: Vec<(u128, Option<Floor>)>,
}

impl Retries {
    /// Looks up whether a request was applied before, and with which outcome.
    pub(crate) fn find(&self, request: Request) -> Known {
        match self.outcomes.get(&request) {
            Some(outcome) => Known::Outcome(outcome.applied.clone()),
            None if self.floors.get(&request.0).is_some_and(|floor| request.1 <= floor.seq) => Known::Forgotten,
            None => Known::New,
        }
    }

    /// Records an outcome. Evicts the outcomes that are more than `window_ms` older, and the oldest ones beyond
    /// `outcomes_max`.
    pub(crate) fn put(&mut self, stamp: Stamp, hlc: u64, applied: Applied, outcomes_max: usize, window_ms: i64) {
        let request = (stamp.writer, stamp.seq);
        self.load(request, Outcome { hlc, applied });
        self.dirty.insert(request);
        let horizon = (hlc >> 16).saturating_sub(window_ms.max(0) as u64) << 16;
        while let Some((old, request)) = self.by_time.first().copied() {
            if old >= horizon && self.by_time.len() <= outcomes_max.max(1) {
                break;
            }
            self.by_time.pop_first();
            self.outcomes.remove(&request);
            if !self.dirty.remove(&request) {
                self.gone.insert(request);
            }
            let floor = self.floors.entry(request.0).or_insert(Floor { seq: request.1, hlc: old });
            *floor = Floor { seq: floor.seq.max(request.1), hlc: old };
            self.dirty_floors.insert(request.0);
        }
        while self.floors.len() > WRITERS_MAX {
            let quiet =
                self.floors.iter().min_by_key(|(writer, floor)| (floor.hlc, **writer)).map(|(writer, _)| *writer);
            let Some(writer) = quiet else { break };
            self.floors.remove(&writer);
            self.dirty_floors.insert(writer);
        }
    }

    /// Inserts an outcome without marking it for the next flush.
    pub(crate) fn load(&mut self, request: Request, outcome: Outcome) {
        self.by_time.insert((outcome.hlc, request));
        self.outcomes.insert(request, outcome);
    }

    /// Restores a writer's low watermark from stored metadata.
    pub(crate) fn load_floor(&mut self, writer: u128, floor: Floor) {
        self.floors.insert(writer, floor);
    }

    /// Takes the changes since the previous call.
    pub(crate) fn take_changes(&mut self) -> RetryChanges {
        let gone = std::mem::take(&mut self.gone).into_iter().map(|request| (request, None));
        let outcome = |request: Request| (request, self.outcomes.get(&request).cloned());
        let floor = |writer: u128| (writer, self.floors.get(&writer).copied());
        RetryChanges {
            outcomes: gone.chain(std::mem::take(&mut self.dirty).into_iter().map(outcome)).collect(),
            floors: std::mem::take(&mut self.dirty_floors).into_iter().map(floor).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::write::Effect;

    fn stamp(millis: u64, seq: u64) -> Stamp {
        Stamp { hlc: millis << 16, origin: 0, writer: 1, seq }
    }

    #[test]
    fn outcomes_are_bounded_and_old_requests_are_never_new_again() {
        let mut retries = Retries::default();
        let done = Applied::Done(Effect { written: 1, ..Effect::default() });
        for seq in 1..=10 {
            let stamp = stamp(seq, seq);
            retries.put(stamp, stamp.hlc, done.clone(), 4, 1000);
        }
        assert_eq!(retries.find((1, 6)), Known::Forgotten);
        assert_eq!(retries.find((1, 7)), Known::Outcome(done.clone()));
        assert_eq!(retries.find((1, 11)), Known::New);
        assert_eq!(retries.find((2, 1)), Known::New);
        let late = stamp(5000, 11);
        retries.put(late, late.hlc, done.clone(), 4, 1000);
        assert_eq!(retries.find((1, 10)), Known::Forgotten);
        let changes = retries.take_changes();
        assert_eq!(changes.outcomes.len(), 1, "what was never stored needs no removal");
        assert_eq!(changes.floors.len(), 1);
        let later = stamp(99_000, 12);
        retries.put(later, later.hlc, done, 4, 1000);
        let changes = retries.take_changes();
        assert_eq!(changes.outcomes.iter().map(|(_, outcome)| outcome.is_some()).collect::<Vec<_>>(), [false, true]);
    }
}
