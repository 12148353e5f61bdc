//! UPDATE and DELETE. A [`TargetQuery`] finds the rows and computes their new values. The changes are collected, the
//! RETURNING clause is evaluated, and only then is anything written.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use datafusion::arrow::array::{BooleanArray, RecordBatch};
use datafusion::arrow::compute::filter_record_batch;
use datafusion::execution::memory_pool::MemoryReservation;
use futures::TryStreamExt;
use model::lock::LockMode;
use model::second_key::{SecondKey, SecondKeys};
use model::write::{Change, Keys, RowBatch, TableRef, WriteBatch, WriteColumn};
use model::{Result, error};

use super::bulk_write::{staging_buffer, write_staged};
use super::range_delete::{is_simple_delete, try_range_delete};
use super::returning::Returning;
use super::row_editor::RowEditor;
use super::row_locker::RowLocker;
use super::target_query::{TargetQuery, assigned_columns, assigned_values};
use crate::commands::admin::remote_wal::await_remote_wal;
use crate::staging::StagingBuffer;
use crate::statement::StatementContext;
use crate::statement::constraints::rows::rows_from_query;
use crate::statement::internal_queries::{to_strings, to_ticks};
use crate::statement::plan_cache::generated::GeneratedQuery;
use crate::statement::plan_cache::reuse::PlanCell;
use crate::statement::scan_retry::ScanRetries;
use crate::values::{BoundParameters, Outcome};
use sql_context::access::Need;
use sql_context::error::from_datafusion;
use sql_context::plain_table::row_values;
use syntax::insert::InsertBatch;
use syntax::statement::{Modification, RowAction};

/// The most rows that one DELETE may remove if it must list each row's key. A DELETE that selects only by time range
/// and tags has no limit.
const KEYS_MAX: usize = 10_000_000;
/// The bytes that a DELETE reserves for each row that it lists individually. They cover the row's key and table index,
/// with copies for the log entry and the row locks.
pub(super) const DELETE_BYTES: usize = 32;
/// The bytes of memory reserved for each entry of `RowChanges::seen`.
const SEEN_BYTES: usize = 64;

/// Runs UPDATE or DELETE. `cell` keeps the plan between the executions of a prepared statement.
pub(crate) async fn run_modification(
    context: &mut StatementContext,
    statement: &Modification,
    need: Need,
    bound: &BoundParameters<'_>,
    cell: &PlanCell,
) -> Result<Outcome> {
    let empties_table =
        is_simple_delete(context, statement) && statement.condition.is_none() && context.planner.snapshot.is_none();
    // Two SERIALIZABLE transactions with weaker locks would both wait to read the table.
    let mode = if empties_table || context.serializable.is_some() { LockMode::Exclusive } else { LockMode::Intent };
    let mut table = context.lock_by_name(&statement.table.name, mode, true, need).await?;
    crate::commands::timescale::declarations::check_not_only(context, &statement.table, &table)?;
    context.authorizer().check_modification(statement, &mut table).await?;
    let target = TargetQuery::build(context, statement, table, cell)?;
    let command = statement.command();
    if target.relation.is_time_series() && context.planner.snapshot.is_some() {
        crate::statement::txn::isolation::check_series_update(context)?;
    }

    if let Some(rows) = try_range_delete(context, &target, cell, bound).await? {
        return Ok(Outcome::Command(format!("{command} {rows}")));
    }

    // A plain table has row locks. A time series has only an optimistic lock on this dnode, which a transaction does
    // not take.
    let engine = Arc::clone(&context.engine);
    let mut lock = engine.row_locks.optimistic_lock(target.relation.suid);
    let mut locker = match target.table.plain_table() {
        Some(table) => Some(RowLocker::new(context, table).await?),
        None => None,
    };

    // Read the rows and then lock them. The read is repeated if they may have changed in between, or if its scan was
    // interrupted.
    let mut retries = ScanRetries::default();
    let mut changes = loop {
        if locker.is_none() {
            lock.begin_read();
        }
        let changes = RowChanges::collect(context, &target, cell, bound, locker.as_mut()).await;
        let mut changes = if retries.should_retry(&changes) { None } else { Some(changes?) };
        let is_current = match (&mut locker, &mut changes) {
            (Some(locker), _) => locker.confirm(context).await?,
            (None, Some(changes)) => {
                context.transaction.is_open() || lock.lock_and_validate(changes.keys_to_lock()).await
            }
            (None, None) => false,
        };
        if let Some(changes) = changes.filter(|_| is_current) {
            break changes;
        }
    };

    // RETURNING is evaluated before the write, so that an error in it leaves the table unchanged.
    let returned = match changes.returning.take() {
        Some(returning) => Some(returning.evaluate(context, bound, command).await?),
        None => None,
    };
    let rows = changes.write(context).await?;
    if rows == 0 {
        await_remote_wal(context, &statement.table.name).await?;
    }
    Ok(returned.map_or_else(|| Outcome::Command(format!("{command} {rows}")), Outcome::Rows))
}

/// The rows that an UPDATE or DELETE is about to change, with any new values. They are collected again on each retry.
struct RowChanges<'a> {
    target: &'a TargetQuery<'a>,
    /// The changes to a plain table. The next two fields and `updated` are for time series.
    editor: Option<RowEditor>,
    /// The timestamp of each changed row.
    keys: Vec<i64>,
    /// For DELETE, the table of each row, as its number in `tables`.
    ordinals: Vec<u32>,
    /// The second key of each row to delete, if the key is composite.
    second_keys: Vec<SecondKey>,
    tables: TableNumbers,
    /// The rows found so far, as table number and key. Used to skip repeats, because the join of `UPDATE … FROM` or
    /// `DELETE … USING` can return a row several times.
    seen: HashSet<(u32, i64, SecondKey)>,
    /// For UPDATE, the new values.
    updated: StagingBuffer,
    returning: Option<Returning<'a>>,
    reserved: MemoryReservation,
}

impl<'a> RowChanges<'a> {
    /// Runs the query that finds the rows to update or delete. Collects their keys and, for UPDATE, their new values.
    async fn collect(
        context: &StatementContext,
        target: &'a TargetQuery<'a>,
        cell: &PlanCell,
        bound: &BoundParameters<'_>,
        mut locker: Option<&mut RowLocker>,
    ) -> Result<Self> {
        let purpose = match target.statement.action {
            RowAction::Update(_) => "the rows to update",
            RowAction::Delete => "the rows to delete",
        };
        let query =
            GeneratedQuery::prepare(context, Arc::clone(&target.select), target.context(context), bound.types, cell)
                .await?;

        let mut changes = Self {
            target,
            editor: target
                .table
                .plain_table()
                .map(|table| RowEditor::new(context, table, assigned_columns(&target.select.assignments))),
            keys: Vec::new(),
            ordinals: Vec::new(),
            second_keys: Vec::new(),
            tables: TableNumbers::default(),
            seen: HashSet::new(),
            updated: staging_buffer(context, "UPDATE"),
            returning: target.returning(context, query.describe())?,
            reserved: context.planner.memory().query_reservation(purpose),
        };

        let mut batches = query.run(context, bound).await?.stream;
        while let Some(batch) = batches.try_next().await? {
            // A join may return a row twice, and the locker may leave rows out of a repeated read.
            let mut batch = changes.remove_repeated_rows(batch)?;
            if let Some(locker) = &mut locker {
                batch = locker.admit(&batch, 0)?;
            }
            match target.statement.action {
                _ if batch.num_rows() == 0 => {}
                _ if changes.editor.is_some() => changes.add_plain_rows(context, &batch).await?,
                RowAction::Update(_) => changes.add_updates(context, &batch).await?,
                RowAction::Delete => changes.add_deletes(&batch)?,
            }
        }
        Ok(changes)
    }

    /// Removes target rows that the query has already returned, so that none is changed or counted twice.
    fn remove_repeated_rows(&mut self, batch: RecordBatch) -> Result<RecordBatch> {
        if !self.target.repeats_rows {
            return Ok(batch);
        }
        let tables = self.tables.number_rows(self.target, &batch)?;
        let keys = to_ticks(batch.column(0))?;
        let second_keys = read_second_keys(self.target, &batch);
        let rows = (0..batch.num_rows()).map(|row| (tables[row], keys.value(row), second_keys.get(row).into_owned()));
        let is_first: BooleanArray = rows.map(|row| Some(self.seen.insert(row))).collect();
        self.reserved.try_grow(is_first.true_count() * SEEN_BYTES).map_err(from_datafusion)?;
        filter_record_batch(&batch, &is_first).map_err(model::Error::internal)
    }

    async fn add_plain_rows(&mut self, context: &StatementContext, batch: &RecordBatch) -> Result<()> {
        let Some(editor) = &mut self.editor else { return Ok(()) };
        let (values, others) = batch.columns()[1..].split_at(self.target.select.assignments.len());
        let old = rows_from_query(context, editor.table(), batch.column(0), others)?;
        let assigned = assigned_values(context, &self.target.select.assignments, values, editor.table().precision())?;
        let rows = editor.change(context, &old, &assigned).await?;
        let Some(returning) = &mut self.returning else { return Ok(()) };
        returning.push(&[row_values(&rows), &others[self.target.relation.columns.len()..]].concat())
    }

    fn add_deletes(&mut self, batch: &RecordBatch) -> Result<()> {
        self.reserved.try_grow(batch.num_rows() * DELETE_BYTES).map_err(from_datafusion)?;
        self.keys.extend_from_slice(to_ticks(batch.column(0))?.values());
        self.ordinals.extend(self.tables.number_rows(self.target, batch)?);
        let second_keys = read_second_keys(self.target, batch);
        let known = self.second_keys.len();
        if second_keys.is_present() {
            self.second_keys.extend((0..batch.num_rows()).map(|row| second_keys.get(row).into_owned()));
            self.reserved
                .try_grow(self.second_keys[known..].iter().map(SecondKey::bytes).sum())
                .map_err(from_datafusion)?;
        }
        check_count(self.keys.len())?;
        self.add_returned_rows(batch, &[])
    }

    async fn add_updates(&mut self, context: &StatementContext, batch: &RecordBatch) -> Result<()> {
        let TargetQuery { table, relation, select, .. } = self.target;
        self.reserved.try_grow(batch.num_rows() * size_of::<i64>()).map_err(from_datafusion)?;
        let keys = to_ticks(batch.column(0))?.values().to_vec();
        self.keys.extend_from_slice(&keys);
        let values = &batch.columns()[self.target.key_columns()..];
        let mut columns = assigned_values(context, &select.assignments, values, table.database.options.precision)?;
        self.add_returned_rows(batch, &columns)?;
        if let Some(key) = relation.second_key() {
            let values = context.coerce_to_column(batch.column(2), key, table.database.options.precision)?;
            columns.push(WriteColumn { id: key.id, data_type: key.data_type, values, absent: None });
        }
        let mut tables = TableNumbers::default();
        let ordinals = tables.number_rows(self.target, batch)?;
        let rows = RowBatch {
            suid: relation.suid,
            version: relation.version,
            ordinals: if tables.names.len() > 1 { ordinals } else { Vec::new() },
            tables: tables.names.into_iter().map(|name| TableRef { name: name.into(), create: None }).collect(),
            keys: Keys::Given(keys),
            columns,
        };
        self.updated.push(InsertBatch { database: table.database.id, rows, losses: Default::default() }).await
    }

    /// Passes the rows of `batch` to RETURNING, with the `assigned` values in place of the old ones.
    fn add_returned_rows(&mut self, batch: &RecordBatch, assigned: &[WriteColumn]) -> Result<()> {
        let Some(returning) = &mut self.returning else { return Ok(()) };
        let mut values = batch.columns()[self.target.key_columns() + assigned.len()..].to_vec();
        for (column, values) in self.target.relation.columns.iter().zip(&mut values) {
            if let Some(new) = assigned.iter().find(|new| new.id == column.id) {
                *values = Arc::clone(&new.values);
            }
        }
        returning.push(&values)
    }

    /// Returns the keys to lock, in ascending order. Call it once, after the last row.
    fn keys_to_lock(&mut self) -> Arc<Vec<i64>> {
        let mut keys = match self.target.statement.action {
            RowAction::Update(_) => std::mem::take(&mut self.keys),
            // A time series is locked only so that two statements do not return the same deleted row.
            RowAction::Delete if self.returning.is_none() => Vec::new(),
            RowAction::Delete => self.keys.clone(),
        };
        keys.sort_unstable();
        // Child tables may have rows with equal timestamps, and the row locks use only the timestamp.
        keys.dedup();
        Arc::new(keys)
    }

    /// Writes the changes, or buffers them in a transaction. Returns the number of rows.
    async fn write(self, context: &mut StatementContext) -> Result<u64> {
        if let Some(editor) = self.editor {
            return editor.write(context).await;
        }
        let Self { target, keys, ordinals, second_keys, tables, updated, reserved: _reserved, .. } = self;
        match target.statement.action {
            RowAction::Update(_) => write_staged(context, updated.finish().await?, true).await,
            RowAction::Delete if keys.is_empty() => Ok(0),
            RowAction::Delete => {
                let rows = keys.len() as u64;
                let change =
                    Change::DeleteKeys { suid: target.relation.suid, ordinals, names: tables.names, keys, second_keys };
                context.write(WriteBatch { database: target.table.database.id, changes: vec![change] }).await?;
                Ok(rows)
            }
        }
    }
}

/// Numbers the tables that rows belong to, in the order of their first appearance.
#[derive(Default)]
struct TableNumbers {
    names: Vec<String>,
    numbers: HashMap<String, u32>,
}

impl TableNumbers {
    /// Returns the table number of each row that the query of `target` returned in `batch`.
    fn number_rows(&mut self, target: &TargetQuery<'_>, batch: &RecordBatch) -> Result<Vec<u32>> {
        if !target.relation.is_time_series() {
            return Ok(vec![self.number(target.relation.series().to_owned()); batch.num_rows()]);
        }
        Ok(to_strings(batch.column(1))?.into_iter().map(|name| self.number(name)).collect())
    }

    fn number(&mut self, name: String) -> u32 {
        *self.numbers.entry(name).or_insert_with_key(|name| {
            self.names.push(name.clone());
            self.names.len() as u32 - 1
        })
    }
}

pub(super) fn check_count(rows: usize) -> Result<()> {
    if rows > KEYS_MAX {
        return Err(error!(OutOfMemory, "a DELETE with this condition can remove at most {KEYS_MAX} rows").with_hint(
            "Split the statement by time. A DELETE whose condition uses only a time range and tags has no \
                 such limit.",
        ));
    }
    Ok(())
}

/// Returns the second keys in a batch of the target query.
fn read_second_keys(target: &TargetQuery<'_>, batch: &RecordBatch) -> SecondKeys {
    target.relation.second_key().map_or(SecondKeys::Absent, |_| SecondKeys::new(batch.column(2)))
}
