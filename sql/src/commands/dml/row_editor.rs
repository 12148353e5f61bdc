//! Collects, checks and writes the updates or the deletes that a statement makes in one plain table.

use datafusion::arrow::array::RecordBatch;
use datafusion::execution::memory_pool::MemoryReservation;
use futures::future::BoxFuture;
use model::write::{Change, WriteBatch, WriteColumn};
use model::{ColumnId, Result};

use super::bulk_write::{staging_buffer, write_staged};
use super::modify::{DELETE_BYTES, check_count};
use crate::staging::StagingBuffer;
use crate::statement::StatementContext;
use crate::statement::constraints::RowChecker;
use crate::statement::constraints::rows::generate_columns;
use sql_context::error::from_datafusion;
use sql_context::plain_table::{PlainTable, row_ids};

/// Changes to existing rows of a plain table. Dropping the editor discards them.
pub(super) struct RowEditor {
    checker: RowChecker,
    updates: StagingBuffer,
    deleted: Vec<i64>,
    reserved: MemoryReservation,
}

impl RowEditor {
    /// Creates an editor that updates the `assigned` columns, or that deletes rows if this is `None`.
    pub(super) fn new(context: &StatementContext, table: PlainTable, assigned: Option<Vec<ColumnId>>) -> Self {
        let checker = RowChecker::new(context, table, assigned);
        let updates = staging_buffer(context, "UPDATE");
        let reserved = context.planner.memory().query_reservation("the rows to delete");
        Self { checker, updates, deleted: Vec::new(), reserved }
    }

    pub(super) fn table(&self) -> &PlainTable {
        &self.checker.table
    }

    /// Updates or deletes the whole rows `old`, and returns them as RETURNING sees them.
    pub(super) async fn change(
        &mut self,
        context: &StatementContext,
        old: &RecordBatch,
        assigned: &[WriteColumn],
    ) -> Result<RecordBatch> {
        if self.checker.updated.is_none() || old.num_rows() == 0 {
            self.reserved.try_grow(old.num_rows() * DELETE_BYTES).map_err(from_datafusion)?;
            self.deleted.extend_from_slice(row_ids(old));
            check_count(self.deleted.len())?;
            self.checker.add(context, Some(old), None).await?;
            return Ok(old.clone());
        }
        let table = self.table().clone();
        let new = table.replace_columns(old, assigned)?;
        let new = table.replace_columns(&new, &Box::pin(generate_columns(context, &table, &new)).await?)?;
        self.checker.add(context, Some(old), Some(&new)).await?;
        self.updates.push(table.rows_to_write(&new, self.checker.updated.as_deref())).await?;
        Ok(new)
    }

    /// Writes the changes or adds them to the transaction, and returns the number of rows. They must be locked.
    pub(super) fn write(self, context: &mut StatementContext) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async move {
            let Self { checker, updates, deleted: keys, reserved: _reserved } = self;
            let PlainTable { database, relation } = checker.table.clone();
            checker.finish(context).await?;
            if !context.keys.get_mut().reference_updates.is_empty() {
                context.transaction.begin_single_statement();
            }
            if keys.is_empty() {
                return write_staged(context, updates.finish().await?, true).await;
            }
            let rows = keys.len();
            let names = vec![relation.series().to_owned()];
            let change = Change::DeleteKeys {
                suid: relation.suid,
                ordinals: vec![0; rows],
                names,
                keys,
                second_keys: Vec::new(),
            };
            context.write(WriteBatch { database: database.id, changes: vec![change] }).await?;
            Ok(rows as u64)
        })
    }
}
