//! Notices the parts of a statement's rows that a time series does not store.

use std::collections::HashMap;

use model::second_key::SecondKeys;
use model::write::Keys;
use model::{ColumnId, Error, Result, Value, error};

use super::InsertBatch;
use crate::literal::LiteralContext;

/// The input that was lost while a batch of rows was collected.
#[derive(Clone, Debug, Default)]
pub struct InputLosses {
    /// For each row, the nanoseconds of its time that lie below a tick. It ends with the last row that has any.
    pub excess_nanos: Vec<i32>,
    /// For each child table, the tags that later rows have, but not its first one. They are lost if the table is new.
    pub later_tags: std::collections::BTreeMap<String, Vec<(ColumnId, Value)>>,
}

impl InputLosses {
    /// Records that the time of `row`, which follows all recorded rows, has `nanos` below a tick.
    pub fn add_excess(&mut self, row: usize, nanos: i64) {
        if nanos != 0 {
            self.excess_nanos.resize(row, 0);
            self.excess_nanos.push(nanos as i32);
        }
    }

    /// Compares the tags of a `later` row of a child table with those of its `first` one.
    ///
    /// # Errors
    ///
    /// 23514 if they differ.
    pub fn compare_tags(
        &mut self,
        table: &str,
        first: &[(ColumnId, Value)],
        later: &[(ColumnId, Value)],
        context: &LiteralContext,
    ) -> Result<()> {
        let mut differs = |(id, value): &(ColumnId, Value)| {
            let mut known = first.iter().chain(self.later_tags.get(table).into_iter().flatten());
            if let Some((_, known)) = known.find(|(tag, known)| tag == id && *known != Value::Null) {
                return differs_from_tag(value, known);
            }
            if *value != Value::Null {
                self.later_tags.entry(table.to_owned()).or_default().push((*id, value.clone()));
            }
            false
        };
        if context.checks_tags && later.iter().any(&mut differs) {
            return Err(ignored_tags_error(table));
        }
        Ok(())
    }
}

/// Checks that rounding has not given one key to rows with different times.
///
/// # Errors
///
/// 21000 if it has.
pub fn check_distinct_times(batches: &[InsertBatch]) -> Result<()> {
    if batches.iter().all(|batch| batch.losses.excess_nanos.is_empty()) {
        return Ok(());
    }
    let mut seen = HashMap::new();
    for InsertBatch { database, rows, losses } in batches {
        let Keys::Given(keys) = &rows.keys else { continue };
        let second_keys = SecondKeys::find(&rows.columns);
        for (row, key) in keys.iter().enumerate() {
            let table = rows.tables[rows.table_of(row)].name.as_str();
            let second_key = second_keys.get(row).into_owned();
            let excess = losses.excess_nanos.get(row).copied().unwrap_or(0);
            if *seen.entry((database, table, key, second_key)).or_insert(excess) != excess {
                return Err(merged_times_error(table));
            }
        }
    }
    Ok(())
}

/// Returns the error for a row that would replace another one only because their times are rounded.
#[must_use]
pub fn merged_times_error(table: &str) -> Error {
    error!(CardinalityViolation, "two rows for table \"{table}\" have times that its PRECISION cannot tell apart")
        .with_hint("One would replace the other. Use a database with a finer PRECISION, or round the times yourself.")
}

/// Returns whether a row gives a tag another value than the `stored` one. NULL gives none, and NaN equals NaN.
#[must_use]
pub fn differs_from_tag(given: &Value, stored: &Value) -> bool {
    match (given, stored) {
        (Value::Null, _) => false,
        (Value::Float(given), Value::Float(stored)) if given.is_nan() => !stored.is_nan(),
        _ => given != stored,
    }
}

/// Returns the error for rows whose tags would be ignored.
#[must_use]
pub fn ignored_tags_error(table: &str) -> Error {
    error!(CheckViolation, "child table \"{table}\" has other tags than the rows for it")
        .with_hint("Write to another child table, or change the tags of all its rows with ALTER TABLE … SET TAG.")
}
