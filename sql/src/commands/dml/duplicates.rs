//! Detects rows of one statement that have the same key in a time series. The last such row is kept, and a NOTICE
//! reports how many were replaced.

use std::hash::{BuildHasher, RandomState};

use datafusion::execution::memory_pool::MemoryReservation;
use model::second_key::SecondKeys;
use model::write::Keys;

use crate::statement::StatementContext;
use syntax::insert::InsertBatch;

/// Counts duplicate keys in a statement whose rows are not in time order, by storing a hash of each key.
pub(crate) struct DuplicateCounter {
    hashes: Vec<u64>,
    state: RandomState,
    has_second_keys: bool,
    /// The memory reserved for `hashes`, or `None` if memory ran out. In that case duplicates are not reported.
    reserved: Option<MemoryReservation>,
}

/// Creates a duplicate counter that starts with the rows of `batches`.
pub(super) fn duplicate_counter(context: &StatementContext, batches: &[InsertBatch]) -> DuplicateCounter {
    let reserved = Some(context.planner.memory().query_reservation("the check for duplicate timestamps"));
    let mut replaced =
        DuplicateCounter { hashes: Vec::new(), state: RandomState::new(), has_second_keys: false, reserved };
    replaced.add(batches);
    replaced
}

/// Sends a NOTICE if some of a statement's rows were overwritten by its later rows with the same table and
/// timestamp. Call it after the rows are written.
pub(super) fn report_duplicates(context: &mut StatementContext, replaced: Option<DuplicateCounter>) {
    let has_second_keys = replaced.as_ref().is_some_and(|counter| counter.has_second_keys);
    let key = if has_second_keys { "composite key" } else { "timestamp" };
    let rows = replaced.map_or(0, DuplicateCounter::count);
    if rows > 0 {
        let (rows, were) = if rows == 1 { ("1 row".to_owned(), "was") } else { (format!("{rows} rows"), "were") };
        context.notice(
            "00000",
            format!(
                "{rows} of this statement {were} replaced by later rows with the same {key}: a time \
                     series keeps one row per {key}; a table created WITH (kind = 'plain') keeps all rows"
            ),
        );
    }
}

impl DuplicateCounter {
    /// Adds the keys of more rows. Stops counting if memory runs out.
    pub(crate) fn add(&mut self, batches: &[InsertBatch]) {
        for rows in batches.iter().map(|batch| &batch.rows) {
            let Keys::Given(keys) = &rows.keys else { continue };
            let grown = self
                .reserved
                .as_ref()
                .is_some_and(|reservation| reservation.try_grow(keys.len() * size_of::<u64>()).is_ok());
            if !grown {
                (self.hashes, self.reserved) = (Vec::new(), None);
                return;
            }
            let tables: Vec<u64> =
                rows.tables.iter().map(|table| self.state.hash_one((rows.suid, &table.name))).collect();
            let second_keys = SecondKeys::find(&rows.columns);
            self.has_second_keys |= second_keys.is_present();
            let hash = |(row, key): (usize, &i64)| {
                self.state.hash_one((
                    tables.get(rows.table_of(row)).copied().unwrap_or_default(),
                    *key,
                    second_keys.get(row),
                ))
            };
            self.hashes.extend(keys.iter().enumerate().map(hash));
        }
    }

    fn count(mut self) -> usize {
        self.hashes.sort_unstable();
        self.hashes.windows(2).filter(|pair| pair[0] == pair[1]).count()
    }
}
