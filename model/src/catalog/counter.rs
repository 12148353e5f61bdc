//! The current values of sequences, which the catalog keeps in [`Catalog::serials`](crate::Catalog::serials).
//!
//! A counter takes up to two entries there:
//!
//! ```text
//! (suid, column)   the last value plus one
//! (suid, !column)  epoch << 2 | is_descending << 1 | !is_called; absent while it is zero
//! ```
//!
//! A SERIAL column that was never reset thus has the single entry that earlier releases know.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::schema::sequence::SequenceOptions;
use crate::shared_map::SharedMap;
use crate::{ColumnId, Suid};

/// The relation and the column that identify a counter.
pub type CounterKey = (Suid, ColumnId);

/// The stored entries of counters.
pub type CounterEntries = SharedMap<CounterKey, i64>;

/// The state of a sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counter {
    /// The last value that was taken, or the next one if `is_called` is false.
    pub last: i64,
    /// Whether `last` has been taken.
    pub is_called: bool,
    /// Whether the counter moves towards smaller values.
    pub is_descending: bool,
    /// The number of times that the counter was set, has cycled or has changed direction. Within one epoch, it moves
    /// in one direction only.
    pub epoch: i64,
}

/// A change to the counter of a sequence.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum CounterChange {
    /// Reserves values for one dnode. It gets fewer than `count` at the end of the sequence.
    Reserve {
        /// The options of the sequence, which may come from an uncommitted ALTER SEQUENCE.
        options: SequenceOptions,
        /// The number of values.
        count: u32,
        /// The largest value that is already in use, if the dnode has looked for it.
        largest_used: Option<i64>,
        /// The last used and the last reserved value of the dnode's previous range. The rest of that range is given
        /// back if no other dnode has reserved values since.
        returned: Option<(Counter, Counter)>,
    },
    /// Sets the counter and starts a new epoch, which ends the ranges that the dnodes have reserved.
    Set(Counter),
}

/// Returns the column that a stored entry belongs to.
#[must_use]
pub fn entry_column(id: ColumnId) -> ColumnId {
    ColumnId(id.0.min(!id.0))
}

impl Counter {
    /// Returns a counter whose next value is `value`.
    #[must_use]
    pub const fn starting_at(value: i64, options: &SequenceOptions) -> Self {
        Self { last: value, is_called: false, is_descending: options.increment < 0, epoch: 0 }
    }

    /// Reads a counter. Returns `None` if the sequence was never used.
    #[must_use]
    pub fn load(entries: &CounterEntries, (suid, column): CounterKey) -> Option<Self> {
        let last = entries.get(&(suid, column))?.wrapping_sub(1);
        let state = entries.get(&(suid, ColumnId(!column.0))).copied().unwrap_or(0);
        Some(Self { last, is_called: state & 1 == 0, is_descending: state & 2 != 0, epoch: state >> 2 })
    }

    /// Reads all counters from a list of entries, as backups and replication carry them. Of repeated entries, the
    /// largest counts.
    #[must_use]
    pub fn load_all(listed: &[(Suid, ColumnId, i64)]) -> BTreeMap<CounterKey, Self> {
        let mut entries = CounterEntries::new();
        for &(suid, column, value) in listed {
            entries.entry((suid, column)).and_modify(|known| *known = value.max(*known)).or_insert(value);
        }
        let keys = entries.keys().filter(|(_, column)| entry_column(*column) == *column);
        keys.filter_map(|key| Some((*key, Self::load(&entries, *key)?))).collect()
    }

    /// Returns the entries that represent this counter.
    pub fn entries(self, (suid, column): CounterKey) -> impl Iterator<Item = (Suid, ColumnId, i64)> {
        let state = self.epoch << 2 | i64::from(self.is_descending) << 1 | i64::from(!self.is_called);
        let state = (state != 0).then_some((suid, ColumnId(!column.0), state));
        [(suid, column, self.last.wrapping_add(1))].into_iter().chain(state)
    }

    /// Writes this counter.
    pub fn store(self, entries: &mut CounterEntries, key: CounterKey) {
        entries.extend(self.entries(key).map(|(suid, column, value)| ((suid, column), value)));
    }

    /// Writes those of the `listed` counters that are newer than the ones in `entries`.
    pub fn merge_all(entries: &mut CounterEntries, listed: &[(Suid, ColumnId, i64)]) {
        for (key, counter) in Self::load_all(listed) {
            if Self::load(entries, key).is_none_or(|stored| counter.is_newer_than(stored)) {
                counter.store(entries, key);
            }
        }
    }

    /// Returns whether this is a later state of a counter than `other`.
    #[must_use]
    pub fn is_newer_than(self, other: Self) -> bool {
        self.epoch > other.epoch || (self.epoch == other.epoch && other.skip_past(self) != other)
    }

    /// Returns this counter, moved forward if necessary so that it repeats no value that `other` has passed.
    #[must_use]
    pub fn skip_past(self, other: Self) -> Self {
        let progress =
            |counter: Self| (if self.is_descending { !counter.last } else { counter.last }, counter.is_called);
        if progress(other) > progress(self) {
            Self { last: other.last, is_called: other.is_called, ..self }
        } else {
            self
        }
    }

    /// Takes up to `count` values, and at least one. Returns the first of them and the counter after the last, or
    /// `None` if the sequence is exhausted.
    #[must_use]
    pub fn advance(self, options: &SequenceOptions, count: u32) -> Option<(i64, Self)> {
        let step = i128::from(options.increment);
        let is_descending = options.increment < 0;
        let (origin, limit) = if is_descending { (options.max, options.min) } else { (options.min, options.max) };
        let mut first = i128::from(self.last) + if self.is_called { step } else { 0 };
        let has_ended = !(i128::from(options.min)..=i128::from(options.max)).contains(&first);
        if has_ended {
            first = options.cycle.then_some(origin)?.into();
        }
        let further = (i128::from(limit) - first).checked_div(step)?.min(count.saturating_sub(1).into());
        let last = i64::try_from(first + further * step).ok()?;
        let epoch = self.epoch + i64::from(has_ended || is_descending != self.is_descending);
        Some((i64::try_from(first).ok()?, Self { last, is_called: true, is_descending, epoch }))
    }
}
