//! Tracks whether the rows of a statement arrive in time order, in which case none of them can replace another.

use std::collections::HashMap;

use model::second_key::{SecondKey, SecondKeys};
use model::write::{Keys, RowBatch};
use model::{Name, Suid};

use syntax::insert::InsertBatch;

/// The most tables whose last timestamp is tracked for one statement. If it writes to more, its rows are assumed to be
/// out of order and possibly duplicated.
const TABLES_MAX: usize = 1 << 16;

/// Detects whether a statement's rows have strictly increasing timestamps within each table, which rules out
/// duplicates. The result is meaningless for plain tables, which are keyed by row id.
#[derive(Default)]
pub(crate) struct TimeOrderTracker {
    last: HashMap<(Suid, Name), (i64, SecondKey)>,
    unordered: bool,
}

impl TimeOrderTracker {
    /// Creates a tracker and checks the time order of the rows in `batches`.
    pub(crate) fn from_batches(batches: &[InsertBatch]) -> Self {
        let mut order = Self::default();
        match batches {
            // Most statements have one batch, for which no table names need to be stored.
            [only] => order.unordered = !is_ascending(&only.rows, &mut vec![None; only.rows.tables.len()]),
            _ => batches.iter().for_each(|batch| order.add(&batch.rows)),
        }
        order
    }

    /// Checks whether the timestamps in `rows` keep increasing within each table, continuing from the earlier batches.
    pub(crate) fn add(&mut self, rows: &RowBatch) {
        if self.unordered || matches!(rows.keys, Keys::Assigned(_)) {
            return;
        }
        let known = |table: &model::write::TableRef| self.last.get(&(rows.suid, table.name.clone())).cloned();
        let mut last: Vec<Option<(i64, SecondKey)>> = match self.last.is_empty() {
            true => vec![None; rows.tables.len()],
            false => rows.tables.iter().map(known).collect(),
        };
        self.unordered = !is_ascending(rows, &mut last) || self.last.len() + last.len() > TABLES_MAX;
        if !self.unordered {
            let names = rows.tables.iter().map(|table| (rows.suid, table.name.clone()));
            self.last.extend(names.zip(last).filter_map(|(table, last)| Some((table, last?))));
        }
    }

    /// Returns whether two rows of a table may have the same timestamp.
    pub(crate) fn may_have_duplicates(&self) -> bool {
        self.unordered
    }
}

/// Returns whether each row is later than the previous row of its table. `last` holds the last timestamp of each table,
/// and is updated.
fn is_ascending(rows: &RowBatch, last: &mut [Option<(i64, SecondKey)>]) -> bool {
    let Keys::Given(keys) = &rows.keys else { return true };
    let second_keys = SecondKeys::find(&rows.columns);
    let mut advance = |row: usize| {
        let next = Some((keys[row], second_keys.get(row).into_owned()));
        last.get_mut(rows.table_of(row)).is_some_and(|last| std::mem::replace(last, next) < *last)
    };
    if rows.ordinals.is_empty() && keys.len() > 1 && keys.is_sorted_by(|key, next| key < next) {
        return advance(0) && advance(keys.len() - 1);
    }
    (0..keys.len()).all(advance)
}
