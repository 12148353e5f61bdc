//! Process-local locks on the rows and keys that statements are about to write, so that concurrent statements do not
//! miss each other's changes.
//!
//! The cluster has no locks, so what a statement has read may be stale by the time it writes. UPDATE and DELETE use a
//! [`Turn`]: they lock the rows that they have read, and read again if another statement has written one of them in the
//! meantime. A statement that adds primary keys locks them before it checks whether they are already stored.
//!
//! A lock lasts for one write, never for a transaction. Deadlocks are impossible, because rows are locked before keys,
//! and relations are locked in order.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;
use std::sync::Arc;

use model::Suid;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The maximum number of keys that a released lock adds to the write history used to detect conflicts. A lock with more
/// keys is recorded as a write to the whole table.
const KEYS_MAX: usize = 4096;
/// The maximum number of keys in the write history used to detect conflicts. Beyond it the history is cleared, and
/// statements that were already reading must retry their reads.
const REMEMBERED_MAX: usize = 1 << 18;
/// The number of read attempts after which an UPDATE or DELETE locks the whole table. This ends the retries when
/// concurrent writes keep changing the set of matching rows.
const READS_MAX: usize = 4;

/// The locked part of a relation: some keys in ascending order, or `None` for all keys.
pub(in crate::session) type Which<K> = Option<Arc<Vec<K>>>;

/// A lock table for the rows or keys of relations. `K` identifies a row or key within a relation.
pub(in crate::session) struct Claims<K>(Arc<Shared<K>>);

/// The state that a lock table shares with its locks and readers.
struct Shared<K> {
    state: Mutex<State<K>>,
    released: Notify,
}

/// The locks that are held, and the recent writes that readers must be checked against.
struct State<K> {
    /// A logical clock that advances whenever a lock is released.
    clock: u64,
    next: u64,
    held: BTreeMap<u64, (Suid, Which<K>)>,
    /// The number of active readers for each start time. Writes are remembered only while there are readers.
    readers: BTreeMap<u64, usize>,
    written: HashMap<(Suid, K), u64>,
    tables: HashMap<Suid, u64>,
    forgotten: u64,
}

/// A lock on some keys of a relation. No other statement of this process writes them until it is dropped.
pub(in crate::session) struct Claim<K: Copy + Ord + Hash> {
    shared: Arc<Shared<K>>,
    number: u64,
    suid: Suid,
    keys: Which<K>,
}

/// Registers an UPDATE or DELETE that is reading its target rows. It holds the logical time at which the read started,
/// so that later writes to those rows can be detected.
struct Reader<K: Copy + Ord + Hash> {
    shared: Arc<Shared<K>>,
    began: u64,
}

/// Optimistic locking for one UPDATE or DELETE. The statement reads its rows, locks them, and retries if another
/// statement wrote any of them in between.
pub(in crate::session) struct Turn<'a, K: Copy + Ord + Hash> {
    claims: &'a Claims<K>,
    suid: Suid,
    reads: usize,
    reader: Option<Reader<K>>,
    claim: Option<Claim<K>>,
}

impl<K> Default for Claims<K> {
    fn default() -> Self {
        let state = State {
            clock: 0,
            next: 0,
            held: BTreeMap::new(),
            readers: BTreeMap::new(),
            written: HashMap::new(),
            tables: HashMap::new(),
            forgotten: 0,
        };
        Self(Arc::new(Shared { state: Mutex::new(state), released: Notify::new() }))
    }
}

impl<K: Copy + Ord + Hash> Claims<K> {
    /// Waits until no other statement holds any of `keys`, and locks them.
    pub(in crate::session) async fn claim(&self, suid: Suid, keys: Which<K>) -> Claim<K> {
        loop {
            let mut released = std::pin::pin!(self.0.released.notified());
            released.as_mut().enable();
            if let Some(number) = self.0.state.lock().claim(suid, &keys) {
                return Claim { shared: Arc::clone(&self.0), number, suid, keys };
            }
            released.await;
        }
    }

    /// Creates the locking state for a statement that reads rows of a relation and then writes them.
    pub(in crate::session) fn turn(&self, suid: Suid) -> Turn<'_, K> {
        Turn { claims: self, suid, reads: 0, reader: None, claim: None }
    }

    fn reader(&self) -> Reader<K> {
        let mut state = self.0.state.lock();
        let began = state.clock;
        *state.readers.entry(began).or_default() += 1;
        Reader { shared: Arc::clone(&self.0), began }
    }
}

impl<K: Copy + Ord + Hash> Turn<'_, K> {
    /// Marks the start of a read. Call it before reading the first row, on every attempt.
    pub(in crate::session) fn read(&mut self) {
        self.reads += 1;
        self.reader = Some(self.claims.reader());
    }

    /// Locks `keys`, which must be in ascending order, until `self` is dropped. Returns false if the read that found
    /// them may be stale, in which case the caller must repeat it.
    pub(in crate::session) async fn take(&mut self, keys: Arc<Vec<K>>) -> bool {
        let reader = self.reader.take();
        if keys.is_empty() || self.claim.as_ref().is_some_and(|claim| keys.iter().all(|key| claim.has(key))) {
            return true;
        }
        // Hold no lock while waiting, to avoid deadlocks.
        self.claim = None;
        let claim = self.claims.claim(self.suid, (self.reads < READS_MAX).then_some(keys)).await;
        let fresh = reader.is_some_and(|reader| reader.is_fresh(&claim));
        self.claim = Some(claim);
        fresh
    }
}

impl<K: Copy + Ord + Hash> State<K> {
    fn claim(&mut self, suid: Suid, keys: &Which<K>) -> Option<u64> {
        if self.held.values().any(|(of, held)| *of == suid && meet(held, keys)) {
            return None;
        }
        self.next += 1;
        self.held.insert(self.next, (suid, keys.clone()));
        Some(self.next)
    }

    /// Releases a lock and records its keys as written, for statements that are currently reading.
    fn release(&mut self, number: u64) {
        let Some((suid, keys)) = self.held.remove(&number) else { return };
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
        if self.written.len() + keys.len() > REMEMBERED_MAX {
            self.written.clear();
            self.forgotten = self.clock;
        }
        self.written.extend(keys.iter().map(|key| ((suid, *key), self.clock)));
    }
}

/// Returns whether two locks have a key in common.
fn meet<K: Ord>(one: &Which<K>, other: &Which<K>) -> bool {
    let (Some(one), Some(other)) = (one, other) else { return true };
    let (few, many) = if one.len() < other.len() { (one, other) } else { (other, one) };
    few.iter().any(|key| many.binary_search(key).is_ok())
}

impl<K: Copy + Ord + Hash> Claim<K> {
    fn has(&self, key: &K) -> bool {
        self.keys.as_ref().is_none_or(|keys| keys.binary_search(key).is_ok())
    }
}

impl<K: Copy + Ord + Hash> Drop for Claim<K> {
    fn drop(&mut self) {
        self.shared.state.lock().release(self.number);
        self.shared.released.notify_waiters();
    }
}

impl<K: Copy + Ord + Hash> Reader<K> {
    /// Returns whether the read is still valid, because no other statement has written one of the locked keys since it
    /// started.
    fn is_fresh(&self, claim: &Claim<K>) -> bool {
        let state = self.shared.state.lock();
        let newer = |at: &u64| *at > self.began;
        let written = match claim.keys.as_ref().filter(|keys| keys.len() <= state.written.len()) {
            Some(few) => few.iter().any(|key| state.written.get(&(claim.suid, *key)).is_some_and(newer)),
            None => state.written.iter().any(|((of, key), at)| *of == claim.suid && newer(at) && claim.has(key)),
        };
        !(written || newer(&state.forgotten) || state.tables.get(&claim.suid).is_some_and(newer))
    }
}

impl<K: Copy + Ord + Hash> Drop for Reader<K> {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        if let Some(count) = state.readers.get_mut(&self.began) {
            *count -= 1;
            if *count == 0 {
                state.readers.remove(&self.began);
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
    async fn who_writes_the_same_waits_and_reads_again() {
        let claims = Claims::default();
        let [mut first, mut second, mut other] = [1, 1, 2].map(|suid| claims.turn(Suid(suid)));
        first.read();
        second.read();
        other.read();
        assert!(first.take(keys(1..4)).await);
        assert!(other.take(keys(1..4)).now_or_never().expect("another table"));
        let mut apart = claims.turn(Suid(1));
        apart.read();
        assert!(apart.take(keys(4..9)).now_or_never().expect("nobody writes these"));
        assert!(second.take(keys(3..4)).now_or_never().is_none(), "row 3 is being written");
        second.read();
        let (fresh, ()) = futures::join!(second.take(keys(3..4)), async { drop(first) });
        assert!(!fresh, "it was written since");
        second.read();
        assert!(second.take(keys(3..4)).await, "and now it is claimed");
    }

    #[tokio::test]
    async fn who_finds_other_rows_each_time_claims_the_table() {
        let claims = Claims::default();
        let mut turn = claims.turn(Suid(1));
        let mut reads = 0;
        loop {
            turn.read();
            reads += 1;
            drop(claims.claim(Suid(1), Some(keys(reads..reads + 1))).now_or_never());
            if turn.take(keys(reads..reads + 1)).await {
                break;
            }
        }
        assert_eq!(reads, READS_MAX as i64 + 1);
        assert!(claims.claim(Suid(1), Some(keys(90..91))).now_or_never().is_none(), "all of it is being written");
        drop(turn);
        assert!(claims.claim(Suid(1), Some(keys(90..91))).now_or_never().is_some());
    }

    #[tokio::test]
    async fn a_large_claim_is_remembered_as_its_table_and_nothing_without_readers() {
        let claims = Claims::default();
        let reader = claims.reader();
        let claim = |suid, of| claims.claim(Suid(suid), Some(keys(of)));
        drop(claim(1, 0..KEYS_MAX as i64 + 1).await);
        assert!(!reader.is_fresh(&claim(1, -1..0).await));
        assert!(reader.is_fresh(&claim(2, 0..1).await));
        for batch in 0..=(REMEMBERED_MAX / KEYS_MAX) as i64 {
            drop(claim(3, batch * 4096..(batch + 1) * 4096).await);
        }
        assert!(!reader.is_fresh(&claim(4, 0..1).await), "too much was written to tell");
        drop(reader);
        drop(claim(1, 0..9).await);
        assert!(claims.0.state.lock().written.is_empty());
    }
}
