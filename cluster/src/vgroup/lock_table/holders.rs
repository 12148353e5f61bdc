//! Finds the holders of a lock by its target and ids.

use std::borrow::Cow;
use std::collections::{BTreeMap, btree_map, hash_map};
use std::sync::Arc;

use model::fast_hash::FastMap;
use model::lock::{LeaseId, Lock, LockMode, LockTarget};
use model::multiset::overlap;

use super::conflicting_modes;

/// The most ids of a lock that are indexed one by one. Those of a larger lock are searched in place, to save memory.
const INDEXED_IDS_MAX: usize = 1 << 14;

/// The granted locks of a vgroup.
#[derive(Default)]
pub(super) struct Holders(BTreeMap<LockTarget, TargetHolders>);

/// The granted locks on one target. A holder is the number of a lease.
#[derive(Default)]
struct TargetHolders {
    /// One lock for each id. Most ids have no other.
    first: FastMap<i64, (LockMode, u64)>,
    /// The other locks, and how often their holder has taken them.
    others: BTreeMap<(i64, LockMode, u64), usize>,
    large: Vec<(LockMode, u64, Arc<Vec<i64>>)>,
}

impl Holders {
    pub(super) fn insert(&mut self, LeaseId(holder): LeaseId, lock: &Lock) {
        let held = self.0.entry(lock.target).or_default();
        if lock.ids.len() > INDEXED_IDS_MAX {
            return held.large.push((lock.mode, holder, Arc::clone(&lock.ids)));
        }
        for id in lock.ids.iter() {
            match held.first.entry(*id) {
                hash_map::Entry::Vacant(first) => _ = first.insert((lock.mode, holder)),
                hash_map::Entry::Occupied(_) => *held.others.entry((*id, lock.mode, holder)).or_default() += 1,
            }
        }
    }

    /// Removes a lock that was inserted before.
    pub(super) fn remove(&mut self, LeaseId(holder): LeaseId, lock: &Lock) {
        let Some(held) = self.0.get_mut(&lock.target) else { return };
        if lock.ids.len() > INDEXED_IDS_MAX {
            let is_this_lock = |(mode, other, ids): &mut (LockMode, u64, Arc<Vec<i64>>)| {
                (*mode, *other) == (lock.mode, holder) && Arc::ptr_eq(ids, &lock.ids)
            };
            held.large.extract_if(.., is_this_lock).next();
        } else {
            for id in lock.ids.iter() {
                match held.others.entry((*id, lock.mode, holder)) {
                    btree_map::Entry::Occupied(mut count) if *count.get() > 1 => *count.get_mut() -= 1,
                    btree_map::Entry::Occupied(count) => _ = count.remove(),
                    btree_map::Entry::Vacant(_) => _ = held.first.remove(id),
                }
            }
        }

        if held.first.is_empty() && held.others.is_empty() && held.large.is_empty() {
            self.0.remove(&lock.target);
        } else if held.first.capacity() > INDEXED_IDS_MAX.max(8 * held.first.len()) {
            held.first.shrink_to_fit();
        }
    }

    /// Returns the leases that hold any of the ascending `ids` in a mode that conflicts with `mode`. They may repeat.
    pub(super) fn conflicting(&self, target: LockTarget, mode: LockMode, ids: &[i64]) -> impl Iterator<Item = LeaseId> {
        self.0.get(&target).into_iter().flat_map(move |held| held.conflicting(mode, ids)).map(LeaseId)
    }
}

impl TargetHolders {
    fn conflicting(&self, mode: LockMode, ids: &[i64]) -> impl Iterator<Item = u64> {
        let large = self.large.iter().filter(move |(held, _, large)| held.conflicts_with(mode) && overlap(large, ids));
        let candidates = self.narrow(ids);
        let indexed = (0..candidates.len()).flat_map(move |index| self.conflicting_on(mode, candidates[index]));
        large.map(|(_, holder, _)| *holder).chain(indexed)
    }

    fn conflicting_on(&self, mode: LockMode, id: i64) -> impl Iterator<Item = u64> {
        let first = self.first.get(&id).filter(|(held, _)| held.conflicts_with(mode)).map(|(_, holder)| *holder);
        let others =
            conflicting_modes(mode).flat_map(move |held| self.others.range((id, held, 0)..=(id, held, u64::MAX)));
        first.into_iter().chain(others.map(|((_, _, holder), _)| *holder))
    }

    /// Leaves out the ids that are not in the index, if that is less work than to look up each.
    fn narrow<'a>(&self, ids: &'a [i64]) -> Cow<'a, [i64]> {
        if ids.len() <= self.first.capacity() + self.others.len() {
            return Cow::Borrowed(ids);
        }
        let indexed = self.first.keys().chain(self.others.keys().map(|(id, ..)| id));
        let mut found: Vec<i64> = indexed.copied().filter(|id| ids.binary_search(id).is_ok()).collect();
        found.sort_unstable();
        found.dedup();
        Cow::Owned(found)
    }
}
