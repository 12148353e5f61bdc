//! A multiset that is filled in sorted batches. It holds the hashes of keys.

use std::collections::hash_map::Entry;
use std::hash::Hash;
use std::sync::Arc;

use crate::fast_hash::FastMap;

/// The largest batch that is copied into the hash map. A larger one is shared with the caller and searched in place.
const HASHED_BATCH_MAX: usize = 1 << 14;

/// A multiset that is fast with many small batches and compact with a few large ones.
#[derive(Debug, Default)]
pub struct Multiset<T> {
    counts: FastMap<T, u32>,
    large_batches: Vec<Arc<Vec<T>>>,
}

impl<T: Copy + Ord + Hash> Multiset<T> {
    /// Estimates the bytes that a batch of `length` items takes in the set, in addition to the batch itself.
    #[must_use]
    pub const fn overhead(length: usize) -> usize {
        if length > HASHED_BATCH_MAX { 0 } else { 2 * length * size_of::<(T, u32)>() }
    }

    /// Adds the items of a sorted batch.
    pub fn insert(&mut self, batch: &Arc<Vec<T>>) {
        if batch.len() > HASHED_BATCH_MAX {
            return self.large_batches.push(Arc::clone(batch));
        }
        for item in batch.iter() {
            *self.counts.entry(*item).or_default() += 1;
        }
    }

    /// Removes a batch that was inserted before.
    pub fn remove(&mut self, batch: &Arc<Vec<T>>) {
        if let Some(index) = self.large_batches.iter().rposition(|large| Arc::ptr_eq(large, batch)) {
            self.large_batches.swap_remove(index);
            return;
        }
        for item in batch.iter() {
            match self.counts.entry(*item) {
                Entry::Occupied(mut count) if *count.get() > 1 => *count.get_mut() -= 1,
                Entry::Occupied(count) => drop(count.remove()),
                Entry::Vacant(_) => {}
            }
        }
    }

    /// Returns the number of times that `item` is in the set.
    #[must_use]
    pub fn count(&self, item: T) -> usize {
        let count_in = |batch: &Arc<Vec<T>>| match batch.binary_search(&item) {
            Ok(_) => batch.partition_point(|other| *other <= item) - batch.partition_point(|other| *other < item),
            Err(_) => 0,
        };
        let hashed = self.counts.get(&item).copied().unwrap_or(0);
        hashed as usize + self.large_batches.iter().map(count_in).sum::<usize>()
    }
}

/// Returns whether two sorted slices have an item in common.
#[must_use]
pub fn overlap<T: Ord>(left: &[T], right: &[T]) -> bool {
    let (few, many) = if left.len() < right.len() { (left, right) } else { (right, left) };
    few.iter().any(|item| many.binary_search(item).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_and_large_batches_are_counted_and_removed() {
        let small = Arc::new(vec![-1, 3, 3]);
        let large = Arc::new((0..=HASHED_BATCH_MAX as i64).map(|n| n / 2).collect::<Vec<_>>());
        let mut set = Multiset::default();
        [&small, &large, &small].into_iter().for_each(|batch| set.insert(batch));
        assert_eq!([-2, -1, 3, 4].map(|item| set.count(item)), [0, 2, 6, 2]);
        set.remove(&large);
        set.remove(&small);
        assert_eq!([-1, 3, 4].map(|item| set.count(item)), [1, 2, 0]);
    }
}
