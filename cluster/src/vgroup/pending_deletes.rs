//! Tracks deletes from plain tables that are proposed but may not be applied yet.
//!
//! Applying an UPDATE writes its new cells unconditionally. If the row was deleted earlier, the cells would form a new
//! row with NULL in all other columns. All writes of a vgroup go through its leader, so the leader omits deleted rows
//! from an UPDATE. It finds applied deletes in its vnode ([`super::resolve`]). Deletes that were in the log but not
//! applied at that time are remembered here, for as long as an UPDATE may have missed them.

use std::collections::{BTreeMap, VecDeque};

use model::command::Operation;
use model::{Suid, TimeRange};
use parking_lot::Mutex;

/// The deletes from plain tables that a vgroup's leader has proposed but may not have applied yet. UPDATEs check them,
/// so that they do not recreate deleted rows.
#[derive(Default)]
pub(crate) struct PendingDeletes(Mutex<DeleteQueue>);

/// Recently proposed deletes, and the UPDATEs in progress that must be checked against them.
#[derive(Default)]
struct DeleteQueue {
    /// The deletes, ordered by timestamp.
    deletes: VecDeque<PendingDelete>,
    /// The number of UPDATEs in progress, by starting point. An UPDATE's starting point is the timestamp of the last
    /// log entry that was applied when it began. Deletes after the earliest starting point must be remembered.
    active_updates: BTreeMap<u64, usize>,
}

/// A proposed delete from a plain table.
struct PendingDelete {
    term: u64,
    hlc: u64,
    suid: Suid,
    rows: DeletedRows,
}

/// The rows that a delete removes.
enum DeletedRows {
    /// Row ids in ascending order.
    Ids(Vec<i64>),
    Range(TimeRange),
}

/// A guard that the leader holds while it prepares an UPDATE. The UPDATE may miss deletes that were not yet applied
/// when it began. The guard keeps those deletes in memory, so that the UPDATE can skip the deleted rows.
pub(crate) struct UpdateGuard<'a> {
    pending: &'a PendingDeletes,
    term: u64,
    applied_hlc: u64,
}

impl PendingDeletes {
    /// Registers an UPDATE that the leader is starting to prepare in Raft `term`. Concurrent deletes are remembered
    /// until the returned guard is dropped. `applied` returns the timestamp of the last applied log entry.
    pub(crate) fn register_update(&self, term: u64, applied: impl FnOnce() -> u64) -> UpdateGuard<'_> {
        let mut queue = self.0.lock();
        let applied_hlc = applied();
        queue.prune(applied_hlc);
        *queue.active_updates.entry(applied_hlc).or_default() += 1;
        UpdateGuard { pending: self, term, applied_hlc }
    }

    /// Records a delete that is about to be proposed. Ignores other operations.
    pub(crate) fn add(&self, term: u64, hlc: u64, operation: &Operation, applied: u64) {
        let (suid, rows) = match operation {
            Operation::DeleteKeys { suid, keys, .. } => {
                // They ascend only within each shard.
                let mut ids = keys.clone();
                ids.sort_unstable();
                (*suid, DeletedRows::Ids(ids))
            }
            Operation::DeleteRange { suid, range, .. } => (*suid, DeletedRows::Range(*range)),
            _ => return,
        };
        let mut queue = self.0.lock();
        queue.prune(applied);
        queue.deletes.push_back(PendingDelete { term, hlc, suid, rows });
    }
}

impl DeleteQueue {
    /// Forgets the deletes that no UPDATE can miss any more. Those are the deletes that were applied before the oldest
    /// running UPDATE began, or all applied deletes if no UPDATE is running.
    fn prune(&mut self, applied: u64) {
        let oldest_start = self.active_updates.first_key_value().map_or(applied, |(start, _)| applied.min(*start));
        while self.deletes.front().is_some_and(|delete| delete.hlc <= oldest_start) {
            self.deletes.pop_front();
        }
    }
}

impl UpdateGuard<'_> {
    /// Returns the term in which the UPDATE started.
    pub(crate) fn term(&self) -> u64 {
        self.term
    }

    /// Returns a flag for each of `rows` that is set if the row was deleted since the UPDATE started. Returns `None` if
    /// no row was deleted. Deletes from older Raft terms are ignored: they are either applied by now or never will be.
    pub(crate) fn deleted_mask(&self, suid: Suid, rows: &[i64]) -> Option<Vec<bool>> {
        let queue = self.pending.0.lock();
        let is_newer =
            |delete: &&PendingDelete| delete.hlc > self.applied_hlc && delete.term == self.term && delete.suid == suid;
        let deletes: Vec<&PendingDelete> = queue.deletes.iter().filter(is_newer).collect();
        let is_deleted = |row: &i64| {
            deletes.iter().any(|delete| match &delete.rows {
                DeletedRows::Ids(ids) => ids.binary_search(row).is_ok(),
                DeletedRows::Range(range) => range.contains(*row),
            })
        };
        let deleted: Vec<bool> = rows.iter().map(is_deleted).collect();
        deleted.contains(&true).then_some(deleted)
    }
}

impl Drop for UpdateGuard<'_> {
    fn drop(&mut self) {
        let mut queue = self.pending.0.lock();
        if let Some(count) = queue.active_updates.get_mut(&self.applied_hlc) {
            *count -= 1;
            if *count == 0 {
                queue.active_updates.remove(&self.applied_hlc);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delete(keys: &[i64]) -> Operation {
        Operation::DeleteKeys {
            suid: Suid(7),
            sids: Vec::new(),
            keys: keys.to_vec(),
            counted: 0,
            second_keys: Vec::new(),
        }
    }

    #[test]
    fn a_delete_is_remembered_while_an_update_may_have_missed_it() {
        let removals = PendingDeletes::default();
        removals.add(1, 10, &delete(&[1, 5]), 9);
        let early = removals.register_update(1, || 9);
        let late = removals.register_update(1, || 10);
        // The first delete is applied by now, but was not when the early UPDATE started.
        removals.add(1, 11, &delete(&[2]), 10);
        assert_eq!(early.deleted_mask(Suid(7), &[5, 6, 2]), Some(vec![true, false, true]));
        assert_eq!(late.deleted_mask(Suid(7), &[5, 6, 2]), Some(vec![false, false, true]));
        assert_eq!(early.deleted_mask(Suid(8), &[5]), None);
        let next_term = removals.register_update(2, || 9);
        assert_eq!(next_term.deleted_mask(Suid(7), &[5]), None, "the barrier of the term has settled it");
        drop((early, next_term));
        removals.add(2, 12, &delete(&[3]), 11);
        assert_eq!(removals.0.lock().deletes.len(), 2, "one still waits for the late one");
        drop(late);
        removals.add(
            2,
            13,
            &Operation::DeleteRange { suid: Suid(7), sids: None, range: TimeRange::ALL, counted: 0 },
            12,
        );
        assert_eq!(removals.0.lock().deletes.len(), 1);
        assert_eq!(removals.register_update(2, || 12).deleted_mask(Suid(7), &[9]), Some(vec![true]));
    }
}
