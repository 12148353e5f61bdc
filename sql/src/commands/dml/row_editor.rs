//! Collects, checks and writes the updates or the deletes that a statement makes in one plain table.

use datafusion::arrow::array::RecordBatch;
use datafusion::execution::memory_pool::MemoryReservation;
use futures::future::BoxFuture;
use model::write::{Change, WriteBatch, WriteColumn};
use model::{ColumnId, Result};

use super::modify::{DELETE_BYTES, check_count};
use crate::session::Session;
use crate::staging::StagingBuffer;
use crate::statement::constraints::RowChecker;
use crate::statement::constraints::rows::row_ids;
use sql_context::error::from_datafusion;
use sql_context::locks::PlainTable;

/// Changes to existing rows of a plain table. Dropping the editor discards them.
pub(super) struct RowEditor {
    checker: RowChecker,
    updates: StagingBuffer,
    deleted: Vec<i64>,
    reserved: MemoryReservation,
}

impl RowEditor {
    /// Creates an editor that updates the `assigned` columns, or that deletes rows if this is `None`.
    pub(super) fn new(session: &Session, table: PlainTable, assigned: Option<Vec<ColumnId>>) -> Self {
        let (checker, updates) = (RowChecker::new(session, table, assigned), session.staging_buffer("UPDATE"));
        let reserved = session.engine.memory().query_reservation("the rows to delete");
        Self { checker, updates, deleted: Vec::new(), reserved }
    }

    pub(super) fn table(&self) -> &PlainTable {
        &self.checker.table
    }

    /// Updates or deletes the whole rows `old`, and returns them as RETURNING sees them.
    pub(super) async fn change(
        &mut self,
        session: &Session,
        old: &RecordBatch,
        assigned: &[WriteColumn],
    ) -> Result<RecordBatch> {
        if self.checker.updated.is_none() || old.num_rows() == 0 {
            self.reserved.try_grow(old.num_rows() * DELETE_BYTES).map_err(from_datafusion)?;
            self.deleted.extend_from_slice(row_ids(old));
            check_count(self.deleted.len())?;
            self.checker.add(session, Some(old), None).await?;
            return Ok(old.clone());
        }
        let table = self.table().clone();
        let new = table.replace_columns(old, assigned)?;
        let new = table.replace_columns(&new, &Box::pin(table.generate(session, &new)).await?)?;
        self.checker.add(session, Some(old), Some(&new)).await?;
        self.updates.push(table.rows_to_write(&new, self.checker.updated.as_deref())).await?;
        Ok(new)
    }

    /// Writes the changes or adds them to the transaction, and returns the number of rows. They must be locked.
    pub(super) fn write(self, session: &mut Session) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async move {
            let Self { checker, updates, deleted: keys, reserved: _reserved } = self;
            let PlainTable { database, relation } = checker.table.clone();
            checker.finish(session).await?;
            if !session.keys.get_mut().reference_updates.is_empty() {
                session.transaction.begin_single_statement();
            }
            if keys.is_empty() {
                return session.write_staged(updates.finish().await?, true).await;
            }
            let (rows, names) = (keys.len(), vec![relation.series().to_owned()]);
            let change = Change::DeleteKeys { suid: relation.suid, ordinals: vec![0; rows], names, keys };
            session.write(WriteBatch { database: database.id, changes: vec![change] }).await?;
            Ok(rows as u64)
        })
    }
}
