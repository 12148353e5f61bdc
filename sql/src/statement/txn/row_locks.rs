//! Process-local locks on the rows of time series that statements are about to update or delete.
//!
//! Time series have no cluster-wide locks, so what a statement has read may be stale by the time it writes. UPDATE and
//! DELETE use an [`OptimisticLock`]: they lock the rows that they have read, and read again if another statement has
//! written one of them in the meantime. A lock lasts for one write, so deadlocks are impossible.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;
use std::sync::Arc;

use model::Suid;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The most keys of one write that are remembered individually, so that concurrent UPDATEs and DELETEs can detect stale
/// reads. A write of more keys counts as having changed the whole table.
const KEYS_MAX: usize = 4096;
/// The maximum number of keys in the write history used to detect conflicts. Beyond it the history is cleared, and
/// statements that were already reading must retry their reads.
const WRITE_HISTORY_MAX: usize = 1 << 18;
/// The number of read attempts after which an UPDATE or DELETE locks the whole table. This ends the retries when
/// concurrent writes keep changing the set of matching rows.
const READS_MAX: usize = 4;

/// The locked part of a relation: some keys in ascending order, or `None` for all keys.
pub(crate) type LockScope<K> = Option<Arc<Vec<K>>>;

/// A lock table for the rows or keys of relations. `K` identifies a row or key within a relation.
pub(crate) struct LockTable<K>(Arc<Mutex<LockState<K>>>);

/// The locks that are held, and the recently written keys. An UPDATE or DELETE checks the latter to see whether its
/// rows have changed since it read them.
struct LockState<K> {
    /// A logical clock that advances whenever a lock is released.
    clock: u64,
    next: u64,
    /// The locks that are held or awaited, oldest first. Dropping the sender wakes the requests that wait for one.
    requests: BTreeMap<u64, (Suid, LockScope<K>, watch::Sender<()>)>,
    /// Counts the UPDATEs and DELETEs that are reading their rows, by the logical time at which they started. Written
    /// keys are remembered only while this is not empty.
    readers: BTreeMap<u64, usize>,
    written: HashMap<(Suid, K), u64>,
    tables: HashMap<Suid, u64>,
    history_cleared_at: u64,
}

/// A lock on some keys of a relation. No other statement of this process writes them until it is dropped.
pub(crate) struct LockGuard<K: Copy + Ord + Hash> {
    shared: Arc<Mutex<LockState<K>>>,
    id: u64,
    suid: Suid,
    keys: LockScope<K>,
    is_granted: bool,
}

/// Registers an UPDATE or DELETE that is reading its target rows. It holds the logical time at which the read started,
/// so that later writes to those rows can be detected.
struct ReadGuard<K: Copy + Ord + Hash> {
    shared: Arc<Mutex<LockState<K>>>,
    started_at: u64,
}

/// Optimistic locking for one UPDATE or DELETE. The statement reads its rows, locks them, and retries if another
/// statement wrote any of them in between.
pub(crate) struct OptimisticLock<'a, K: Copy + Ord + Hash> {
    locks: &'a LockTable<K>,
    suid: Suid,
    reads: usize,
    reader: Option<ReadGuard<K>>,
    guard: Option<LockGuard<K>>,
}

impl<K> Default for LockTable<K> {
    fn default() -> Self {
        let state = LockState {
            clock: 0,
            next: 0,
            requests: BTreeMap::new(),
            readers: BTreeMap::new(),
            written: HashMap::new(),
            tables: HashMap::new(),
            history_cleared_at: 0,
        };
        Self(Arc::new(Mutex::new(state)))
    }
}

impl<K: Copy + Ord + Hash> LockTable<K> {
    /// Waits until no earlier statement holds or awaits any of `keys`, and locks them.
    pub(crate) async fn lock(&self, suid: Suid, keys: LockScope<K>) -> LockGuard<K> {
        let id = self.0.lock().enqueue(suid, keys.clone());
        let mut guard = LockGuard { shared: Arc::clone(&self.0), id, suid, keys, is_granted: false };
        while let Some(mut predecessor) = guard.find_predecessor() {
            predecessor.changed().await.ok();
        }
        guard.is_granted = true;
        guard
    }

    /// Creates the locking state for a statement that reads rows of a relation and then writes them.
    pub(crate) fn optimistic_lock(&self, suid: Suid) -> OptimisticLock<'_, K> {
        OptimisticLock { locks: self, suid, reads: 0, reader: None, guard: None }
    }

    fn register_reader(&self) -> ReadGuard<K> {
        let mut state = self.0.lock();
        let began = state.clock;
        *state.readers.entry(began).or_default() += 1;
        ReadGuard { shared: Arc::clone(&self.0), started_at: began }
    }
}

impl<K: Copy + Ord + Hash> OptimisticLock<'_, K> {
    /// Marks the start of a read. Call it before reading the first row, on every attempt.
    pub(crate) fn begin_read(&mut self) {
        self.reads += 1;
        self.reader = Some(self.locks.register_reader());
    }

    /// Locks `keys`, which must be in ascending order, until `self` is dropped. Returns false if the read that found
    /// them may be stale, in which case the caller must repeat it.
    pub(crate) async fn lock_and_validate(&mut self, keys: Arc<Vec<K>>) -> bool {
        let reader = self.reader.take();
        if keys.is_empty() || self.guard.as_ref().is_some_and(|claim| keys.iter().all(|key| claim.contains(key))) {
            return true;
        }
        // Hold no lock while waiting, to avoid deadlocks.
        self.guard = None;
        let claim = self.locks.lock(self.suid, (self.reads < READS_MAX).then_some(keys)).await;
        let fresh = reader.is_some_and(|reader| reader.is_valid(&claim));
        self.guard = Some(claim);
        fresh
    }
}

impl<K: Copy + Ord + Hash> LockState<K> {
    fn enqueue(&mut self, suid: Suid, keys: LockScope<K>) -> u64 {
        self.next += 1;
        self.requests.insert(self.next, (suid, keys, watch::Sender::new(())));
        self.next
    }

    /// Ends the request with the id `number`. If it `was_granted`, records its keys as written, so that concurrent
    /// statements that have read those rows know to retry.
    fn release(&mut self, number: u64, was_granted: bool) {
        let Some((suid, keys, _)) = self.requests.remove(&number).filter(|_| was_granted) else { return };
        self.clock += 1;
        if self.readers.is_empty() {
            self.written.clear();
            self.tables.clear();
            return;
        }
        let Some(keys) = keys.filter(|keys| keys.len() <= KEYS_MAX) else {
            self.tables.insert(suid, self.clock);
            return;
        };
        if self.written.len() + keys.len() > WRITE_HISTORY_MAX {
            self.written.clear();
            self.history_cleared_at = self.clock;
        }
        self.written.extend(keys.iter().map(|key| ((suid, *key), self.clock)));
    }
}

/// Returns whether two locks have a key in common.
fn overlaps<K: Ord>(first: &LockScope<K>, other: &LockScope<K>) -> bool {
    let (Some(first), Some(other)) = (first, other) else { return true };
    let (few, many) = if first.len() < other.len() { (first, other) } else { (other, first) };
    few.iter().any(|key| many.binary_search(key).is_ok())
}

impl<K: Copy + Ord + Hash> LockGuard<K> {
    /// Subscribes to the end of the last earlier request that conflicts with this one. A queue for one row thus forms a
    /// chain, in which each release wakes one statement.
    fn find_predecessor(&self) -> Option<watch::Receiver<()>> {
        let state = self.shared.lock();
        let mut earlier = state.requests.range(..self.id).map(|(_, request)| request);
        earlier
            .rfind(|(suid, keys, _)| *suid == self.suid && overlaps(keys, &self.keys))
            .map(|(.., end)| end.subscribe())
    }

    fn contains(&self, key: &K) -> bool {
        self.keys.as_ref().is_none_or(|keys| keys.binary_search(key).is_ok())
    }
}

impl<K: Copy + Ord + Hash> Drop for LockGuard<K> {
    fn drop(&mut self) {
        self.shared.lock().release(self.id, self.is_granted);
    }
}

impl<K: Copy + Ord + Hash> ReadGuard<K> {
    /// Returns whether the read is still valid, because no other statement has written one of the locked keys since it
    /// started.
    fn is_valid(&self, claim: &LockGuard<K>) -> bool {
        let state = self.shared.lock();
        let newer = |at: &u64| *at > self.started_at;
        let written = match claim.keys.as_ref().filter(|keys| keys.len() <= state.written.len()) {
            Some(few) => few.iter().any(|key| state.written.get(&(claim.suid, *key)).is_some_and(newer)),
            None => {
                state.written.iter().any(|((table, key), at)| *table == claim.suid && newer(at) && claim.contains(key))
            }
        };
        !(written || newer(&state.history_cleared_at) || state.tables.get(&claim.suid).is_some_and(newer))
    }
}

impl<K: Copy + Ord + Hash> Drop for ReadGuard<K> {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        if let Some(count) = state.readers.get_mut(&self.started_at) {
            *count -= 1;
            if *count == 0 {
                state.readers.remove(&self.started_at);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn keys(keys: std::ops::Range<i64>) -> Arc<Vec<i64>> {
        Arc::new(keys.collect())
    }

    #[tokio::test]
    async fn conflicting_writer_waits_and_rereads() {
        let claims = LockTable::default();
        let [mut first, mut second, mut other] = [1, 1, 2].map(|suid| claims.optimistic_lock(Suid(suid)));
        first.begin_read();
        second.begin_read();
        other.begin_read();
        assert!(first.lock_and_validate(keys(1..4)).await);
        assert!(other.lock_and_validate(keys(1..4)).now_or_never().expect("another table"));
        let mut apart = claims.optimistic_lock(Suid(1));
        apart.begin_read();
        assert!(apart.lock_and_validate(keys(4..9)).now_or_never().expect("nobody writes these"));
        assert!(second.lock_and_validate(keys(3..4)).now_or_never().is_none(), "row 3 is being written");
        second.begin_read();
        let (fresh, ()) = futures::join!(second.lock_and_validate(keys(3..4)), async { drop(first) });
        assert!(!fresh, "it was written since");
        second.begin_read();
        assert!(second.lock_and_validate(keys(3..4)).await, "and now it is claimed");
    }

    #[tokio::test]
    async fn changing_row_set_escalates_to_table_lock() {
        let claims = LockTable::default();
        let mut turn = claims.optimistic_lock(Suid(1));
        let mut reads = 0;
        loop {
            turn.begin_read();
            reads += 1;
            drop(claims.lock(Suid(1), Some(keys(reads..reads + 1))).now_or_never());
            if turn.lock_and_validate(keys(reads..reads + 1)).await {
                break;
            }
        }
        assert_eq!(reads, READS_MAX as i64 + 1);
        assert!(claims.lock(Suid(1), Some(keys(90..91))).now_or_never().is_none(), "all of it is being written");
        drop(turn);
        assert!(claims.lock(Suid(1), Some(keys(90..91))).now_or_never().is_some());
    }

    #[tokio::test]
    async fn large_lock_is_recorded_per_table_only_while_readers_exist() {
        let claims = LockTable::default();
        let reader = claims.register_reader();
        let claim = |suid, range| claims.lock(Suid(suid), Some(keys(range)));
        drop(claim(1, 0..KEYS_MAX as i64 + 1).await);
        assert!(!reader.is_valid(&claim(1, -1..0).await));
        assert!(reader.is_valid(&claim(2, 0..1).await));
        for batch in 0..=(WRITE_HISTORY_MAX / KEYS_MAX) as i64 {
            drop(claim(3, batch * 4096..(batch + 1) * 4096).await);
        }
        assert!(!reader.is_valid(&claim(4, 0..1).await), "too much was written to tell");
        drop(reader);
        drop(claim(1, 0..9).await);
        assert!(claims.0.lock().written.is_empty());
    }
}
