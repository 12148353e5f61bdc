//! Remembers the outcomes of recent requests, so that a retry gets the original outcome instead of being applied again.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use model::command::{ApplyOutcome, Stamp};
use serde::{Deserialize, Serialize};

/// The maximum number of writers for which the vnode remembers a [`LowWatermark`], which lets it reject retries that
/// are too old to deduplicate. The writers that have been idle longest are forgotten first.
const WRITERS_MAX: usize = 4096;

/// The id of a request: its writer and its sequence number.
pub(crate) type RequestId = (u128, u64);

/// The remembered outcome of a request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Outcome {
    /// The version at which the request was applied.
    pub(crate) hlc: u64,
    /// The result that the request returned.
    pub(crate) applied: ApplyOutcome,
}

/// Marks how far the outcomes of a writer's requests have been forgotten. `seq` is the highest forgotten sequence
/// number, and `hlc` is when that request was applied. An unknown request numbered up to `seq` is rejected, because it
/// may be a retry.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct LowWatermark {
    pub(crate) seq: u64,
    pub(crate) hlc: u64,
}

/// The result of looking up a request in the retry table.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum RetryLookup {
    /// The request has not been applied.
    New,
    /// The request was applied before, with this outcome.
    Outcome(ApplyOutcome),
    /// The request may have been applied, but its outcome is no longer known.
    Evicted,
}

/// The retry table, which deduplicates requests. It is part of the replicated state.
#[derive(Clone, Debug, Default)]
pub(crate) struct RetryTable {
    outcomes: HashMap<RequestId, Outcome>,
    by_time: BTreeSet<(u64, RequestId)>,
    watermarks: BTreeMap<u128, LowWatermark>,
    /// The outcomes that were added since the last flush.
    dirty: BTreeSet<RequestId>,
    /// The requests whose outcomes were evicted from memory but are still on disk, from where the next flush must
    /// delete them.
    evicted: BTreeSet<RequestId>,
    dirty_watermarks: BTreeSet<u128>,
}

/// The changes to the retry table that a flush must write. `None` stands for a removed entry.
#[derive(Clone, Debug, Default)]
pub(crate) struct RetryChanges {
    pub(crate) outcomes: Vec<(RequestId, Option<Outcome>)>,
    pub(crate) watermarks: Vec<(u128, Option<LowWatermark>)>,
}

impl crate::vnode::Vnode {
    /// Returns whether the request with the writer and sequence number of `stamp` has certainly not been applied.
    #[must_use]
    pub fn is_new_request(&self, stamp: Stamp) -> bool {
        self.inner.read().state.retries.find((stamp.writer, stamp.seq)) == RetryLookup::New
    }
}

impl RetryTable {
    /// Looks up whether a request was applied before, and with which outcome.
    pub(crate) fn find(&self, request: RequestId) -> RetryLookup {
        match self.outcomes.get(&request) {
            Some(outcome) => RetryLookup::Outcome(outcome.applied.clone()),
            None if self.watermarks.get(&request.0).is_some_and(|floor| request.1 <= floor.seq) => RetryLookup::Evicted,
            None => RetryLookup::New,
        }
    }

    /// Remembers the outcome of the request in `stamp`, applied at the clock time `hlc`, to answer its retries. Then
    /// evicts outcomes, oldest first, until none is more than `window_ms` older than `hlc` and at most `outcomes_max`
    /// remain.
    pub(crate) fn put(&mut self, stamp: Stamp, hlc: u64, applied: ApplyOutcome, outcomes_max: usize, window_ms: i64) {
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
                self.evicted.insert(request);
            }
            let floor = self.watermarks.entry(request.0).or_insert(LowWatermark { seq: request.1, hlc: old });
            *floor = LowWatermark { seq: floor.seq.max(request.1), hlc: old };
            self.dirty_watermarks.insert(request.0);
        }
        while self.watermarks.len() > WRITERS_MAX {
            let quiet =
                self.watermarks.iter().min_by_key(|(writer, floor)| (floor.hlc, **writer)).map(|(writer, _)| *writer);
            let Some(writer) = quiet else { break };
            self.watermarks.remove(&writer);
            self.dirty_watermarks.insert(writer);
        }
    }

    /// Inserts a request's outcome in memory only, as when it is loaded from disk. The next flush will not write it.
    pub(crate) fn load(&mut self, request: RequestId, outcome: Outcome) {
        self.by_time.insert((outcome.hlc, request));
        self.outcomes.insert(request, outcome);
    }

    /// Restores from stored metadata the highest sequence number of `writer` whose outcome has been forgotten.
    pub(crate) fn load_watermark(&mut self, writer: u128, floor: LowWatermark) {
        self.watermarks.insert(writer, floor);
    }

    /// Returns the additions to and removals from the retry table since the previous call, for a flush to write, and
    /// resets their tracking.
    pub(crate) fn take_changes(&mut self) -> RetryChanges {
        let gone = std::mem::take(&mut self.evicted).into_iter().map(|request| (request, None));
        let outcome = |request: RequestId| (request, self.outcomes.get(&request).cloned());
        let floor = |writer: u128| (writer, self.watermarks.get(&writer).copied());
        RetryChanges {
            outcomes: gone.chain(std::mem::take(&mut self.dirty).into_iter().map(outcome)).collect(),
            watermarks: std::mem::take(&mut self.dirty_watermarks).into_iter().map(floor).collect(),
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
        let mut retries = RetryTable::default();
        let done = ApplyOutcome::Done(Effect { written: 1, ..Effect::default() });
        for seq in 1..=10 {
            let stamp = stamp(seq, seq);
            retries.put(stamp, stamp.hlc, done.clone(), 4, 1000);
        }
        assert_eq!(retries.find((1, 6)), RetryLookup::Evicted);
        assert_eq!(retries.find((1, 7)), RetryLookup::Outcome(done.clone()));
        assert_eq!(retries.find((1, 11)), RetryLookup::New);
        assert_eq!(retries.find((2, 1)), RetryLookup::New);
        let late = stamp(5000, 11);
        retries.put(late, late.hlc, done.clone(), 4, 1000);
        assert_eq!(retries.find((1, 10)), RetryLookup::Evicted);
        let changes = retries.take_changes();
        assert_eq!(changes.outcomes.len(), 1, "what was never stored needs no removal");
        assert_eq!(changes.watermarks.len(), 1);
        let later = stamp(99_000, 12);
        retries.put(later, later.hlc, done, 4, 1000);
        let changes = retries.take_changes();
        assert_eq!(changes.outcomes.iter().map(|(_, outcome)| outcome.is_some()).collect::<Vec<_>>(), [false, true]);
    }
}
