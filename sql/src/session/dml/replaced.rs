//! Rows of a statement that have the same key in a time series: the last one stays, and a NOTICE says how many did not.

use std::hash::{BuildHasher, RandomState};

use datafusion::execution::memory_pool::MemoryReservation;
use model::write::Keys;

use crate::session::Session;
use syntax::insert::Batch;

/// The keys of a statement whose rows do not come in the order of their times: a hash of each.
pub(in crate::session) struct Replaced {
    hashes: Vec<u64>,
    state: RandomState,
    /// None: there was no memory for them, and nobody knows.
    reserved: Option<MemoryReservation>,
}

impl Session {
    /// Of these rows, and of those to come.
    pub(super) fn replaced(&self, batches: &[Batch]) -> Replaced {
        let reserved = Some(self.engine.memory().query("the times of a statement's rows"));
        let mut replaced = Replaced { hashes: Vec::new(), state: RandomState::new(), reserved };
        replaced.add(batches);
        replaced
    }

    /// To be called once the rows are written.
    pub(super) fn tell_replaced(&mut self, replaced: Option<Replaced>) {
        let rows = replaced.map_or(0, Replaced::count);
        if rows > 0 {
            let (rows, were) = if rows == 1 { ("1 row".to_owned(), "was") } else { (format!("{rows} rows"), "were") };
            self.notice(
                "00000",
                format!(
                    "{rows} of this statement {were} replaced by others of it: a time series keeps one row for each time; \
                     a table made WITH (kind = 'plain') keeps all"
                ),
            );
        }
    }
}

impl Replaced {
    pub(in crate::session) fn add(&mut self, batches: &[Batch]) {
        for rows in batches.iter().map(|batch| &batch.rows) {
            let Keys::Given(keys) = &rows.keys else { continue };
            let grown = self.reserved.as_ref().is_some_and(|of| of.try_grow(keys.len() * size_of::<u64>()).is_ok());
            if !grown {
                (self.hashes, self.reserved) = (Vec::new(), None);
                return;
            }
            let tables: Vec<u64> =
                rows.tables.iter().map(|table| self.state.hash_one((rows.suid, &table.name))).collect();
            let hash = |(row, key): (usize, &i64)| {
                self.state.hash_one((tables.get(rows.table_of(row)).copied().unwrap_or_default(), *key))
            };
            self.hashes.extend(keys.iter().enumerate().map(hash));
        }
    }

    fn count(mut self) -> usize {
        self.hashes.sort_unstable();
        self.hashes.windows(2).filter(|pair| pair[0] == pair[1]).count()
    }
}
