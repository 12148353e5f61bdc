//! Checks the rows that a statement writes to one table, and collects the keys that it adds and removes.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap};

use datafusion::arrow::array::{Array, RecordBatch};
use datafusion::common::ScalarValue;
use datafusion::execution::memory_pool::MemoryReservation;
use futures::future::BoxFuture;
use model::lock::LockMode;
use model::schema::property::ReferentialAction;
use model::{ColumnId, Result, Suid};

use super::keys::{KeyConstraint, KeySet, RowKeys, select_segments};
use super::rows::check_rows;
use super::violations::invalid_reference;
use crate::staging::SpillReader;
use crate::statement::StatementContext;
use sql_context::error::from_datafusion;
use sql_context::plain_table::PlainTable;
use syntax::insert::InsertBatch;

/// The new value of each updated key, by the hash of the old one.
pub(super) type Replacements = HashMap<u128, Vec<ScalarValue>>;

/// The effect of a statement on the keys of one constraint.
pub(super) struct KeyChanges {
    pub(super) constraint: KeyConstraint,
    pub(super) added: KeySet,
    pub(super) removed: KeySet,
    pub(super) is_update: bool,
    /// Filled only if a foreign key has ON UPDATE CASCADE.
    pub(super) replacements: Replacements,
}

/// Checks rows that are either all inserted, all updated or all deleted.
pub(crate) struct RowChecker {
    pub(crate) table: PlainTable,
    /// The columns that an update writes, or `None` if rows are inserted or deleted.
    pub(crate) updated: Option<Vec<ColumnId>>,
    changes: Vec<KeyChanges>,
    reserved: MemoryReservation,
}

impl RowChecker {
    /// Creates a checker for an update of the `assigned` columns, or for an insert or delete.
    pub(crate) fn new(context: &StatementContext, table: PlainTable, mut assigned: Option<Vec<ColumnId>>) -> Self {
        let mut constraints = KeyConstraint::list(&table);
        if let Some(updated) = &mut assigned {
            updated.extend(table.relation.generated_columns().map(|generated| generated.column));
            constraints.retain(|constraint| constraint.input_columns().iter().any(|id| updated.contains(id)));
            // A row version with only a part of a key would have to be read by every lookup.
            updated.extend(constraints.iter().filter_map(|constraint| constraint.index.columns()).flatten());
        }
        let no_changes = |constraint| {
            let (added, removed, replacements) = Default::default();
            KeyChanges { constraint, added, removed, is_update: assigned.is_some(), replacements }
        };
        let changes = constraints.into_iter().map(no_changes).collect();
        let reserved = context.planner.memory().query_reservation("the primary key check");
        Self { table, updated: assigned, changes, reserved }
    }

    /// Returns the columns that the old rows must have.
    pub(crate) fn input_columns(&self) -> Vec<ColumnId> {
        let relation = &self.table.relation;
        if self.updated.is_some() && relation.checks().count() + relation.generated_columns().count() > 0 {
            return relation.columns.iter().map(|column| column.id).collect();
        }
        self.changes
            .iter()
            .flat_map(|changes| changes.constraint.input_columns())
            .chain(relation.segments().iter().copied().filter(|_| self.may_change_shard()))
            .collect()
    }

    fn may_change_shard(&self) -> bool {
        self.table.relation.is_sharded()
            && self.updated.iter().flatten().any(|id| self.table.relation.segments().contains(id))
    }

    /// Checks a change of whole rows from `old` to `new`.
    pub(crate) fn add<'a>(
        &'a mut self,
        context: &'a StatementContext,
        old: Option<&'a RecordBatch>,
        new: Option<&'a RecordBatch>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if let Some((old, new)) = old.zip(new).filter(|_| self.may_change_shard())
                && select_segments(&self.table, old)? != select_segments(&self.table, new)?
            {
                let error = model::error!(
                    FeatureNotSupported,
                    "cannot change a segment column of sharded table \"{}\"",
                    self.table.relation.name
                );
                return Err(error.with_hint("Delete the rows, and insert them with the new value."));
            }
            if let Some(new) = new {
                check_rows(context, &self.table, new, self.updated.as_deref()).await?;
            }
            for changes in &mut self.changes {
                let mut keys = [None, None];
                for (keys, rows) in keys.iter_mut().zip([old, new]) {
                    let Some(rows) = rows else { continue };
                    *keys = Some(changes.constraint.compute(context, rows).await?);
                }
                changes.add(keys[0].as_ref(), keys[1].as_ref(), &self.reserved)?;
            }
            Ok(())
        })
    }

    /// Locks the changed keys and schedules their checks. Call it just before the rows are written or buffered.
    pub(crate) async fn finish(self, context: &StatementContext) -> Result<()> {
        let mut tracker = context.keys.lock().await;
        drop(self.reserved);
        for changes in self.changes {
            tracker.record(context, changes).await?;
        }
        Ok(())
    }
}

impl KeyChanges {
    fn add(&mut self, old: Option<&RowKeys>, new: Option<&RowKeys>, reserved: &MemoryReservation) -> Result<()> {
        let is_changed = |row: usize| old.zip(new).is_none_or(|(old, new)| old.hashes[row] != new.hashes[row]);
        if let Some(new) = new {
            self.check_match_full(new)?;
            self.added.add(new, &is_changed, reserved)?;
        }
        let Some(old) = old else { return Ok(()) };
        if let Some(new) = new
            && self.constraint.references().any(|(_, key)| key.on_update == ReferentialAction::Cascade)
        {
            for (row, hash) in old.hashes.iter().enumerate() {
                let Some(hash) = hash.filter(|_| is_changed(row)) else { continue };
                let key = new.values(row)?;
                reserved.try_grow(2 * ScalarValue::size_of_vec(&key)).map_err(from_datafusion)?;
                self.replacements.insert(hash, key);
            }
        }
        self.removed.add(old, &is_changed, reserved)
    }

    fn check_match_full(&self, new: &RowKeys) -> Result<()> {
        let is_partly_null = |row: usize| new.hashes[row].is_none() && new.arrays.iter().any(|part| part.is_valid(row));
        if self.constraint.foreign.as_ref().is_some_and(|key| key.match_full)
            && (0..new.hashes.len()).any(is_partly_null)
        {
            return Err(
                invalid_reference(&self.constraint).with_detail("With MATCH FULL, a key cannot be partly NULL.")
            );
        }
        Ok(())
    }
}

/// Checks the rows that a statement inserts, in memory and in a temporary file. Rows of time series are ignored.
pub(crate) async fn check_new_rows(
    context: &StatementContext,
    batches: &[InsertBatch],
    mut spilled: Option<SpillReader>,
) -> Result<()> {
    let mut checkers = BTreeMap::new();
    add_new_rows(context, batches, &mut checkers).await?;
    while let Some(reader) = &mut spilled
        && let Some(batches) = reader.next().await?
    {
        add_new_rows(context, &batches, &mut checkers).await?;
    }
    for checker in checkers.into_values() {
        checker.finish(context).await?;
    }
    Ok(())
}

async fn add_new_rows(
    context: &StatementContext,
    batches: &[InsertBatch],
    checkers: &mut BTreeMap<Suid, RowChecker>,
) -> Result<()> {
    for InsertBatch { rows, .. } in batches {
        let checker = match checkers.entry(rows.suid) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => match context.lock_by_suid(rows.suid, LockMode::Intent).await? {
                Some(table) => entry.insert(RowChecker::new(context, table, None)),
                None => continue,
            },
        };
        let new = checker.table.rows_from_write(rows)?;
        checker.add(context, None, Some(&new)).await?;
    }
    Ok(())
}
