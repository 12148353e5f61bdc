//! Statements that write many rows. The rows are collected in a [`Staged`], checked together, and then written.
//!
//! Rows that fit in memory are written at once. Otherwise they are read back from a temporary file and written in
//! groups, each of which is atomic on its own. In a transaction, all rows are buffered until COMMIT.

use datafusion::common::ScalarValue;
use futures::TryStreamExt;
use model::Result;
use model::write::{Change, WriteBatch};
use sqlparser::ast;

use super::insert::Tables;
use crate::session::Session;
use crate::staging::{Staged, Whole};
use syntax::insert::Batch;
use syntax::pgtype::PgType;
use syntax::statement::InsertTarget;

impl Session {
    /// Creates a staging buffer for the rows of the statement `what`.
    pub(in crate::session) fn stage(&self, what: &'static str) -> Staged {
        Staged::new(self.engine.memory(), what)
    }

    /// Runs a query and stages its rows for the table of `target`.
    pub(in crate::session) async fn stage_query(
        &self,
        target: &InsertTarget,
        tables: &Tables,
        query: &ast::Query,
        values: Vec<ScalarValue>,
        types: &[PgType],
    ) -> Result<Whole> {
        let context = self.plan_context().storing_in(super::query_rows::list_target_columns(target, tables)?);
        let types: Vec<Option<PgType>> = types.iter().copied().map(Some).collect();
        let planned = self.engine.planner.plan_query(query, context, &types).await?;
        let (_, mut stream) = self.engine.planner.execute(&planned, values).await?;
        let mut staged = self.stage("INSERT … SELECT");
        while let Some(batch) = stream.try_next().await? {
            for rows in self.rows_of_query(target, tables, vec![batch])? {
                staged.push(self.filled(rows).await?).await?;
            }
        }
        staged.finish().await
    }

    /// Checks staged rows and then writes or buffers them. `replaced` is true if they update existing rows. Returns the
    /// number of rows; for an update, only those that still existed.
    pub(in crate::session) async fn write_whole(&mut self, mut whole: Whole, replaced: bool) -> Result<u64> {
        let _claimed = self.check_whole(&whole, replaced).await?;
        let mut twice = (!replaced && !whole.is_ordered()).then(|| self.replaced(whole.held()));
        if whole.is_held() {
            let effective = self.write_checked(whole.take_held()).await?;
            self.tell_replaced(twice);
            return Ok(effective);
        }
        let mut reader = whole.read();
        let mut group = reader.next().await?;
        let (mut written, mut effective) = (0, 0);
        while let Some(batches) = group {
            let rows: u64 = batches.iter().map(|batch| batch.rows.rows() as u64).sum();
            twice.iter_mut().for_each(|twice| twice.add(&batches));
            let (done, next) = futures::join!(self.write_checked(batches), reader.next());
            let partly = |error| self.partly(error, written, whole.rows());
            effective += done.map_err(partly)?;
            written += rows;
            group = next.map_err(|error| self.partly(error, written, whole.rows()))?;
        }
        self.tell_replaced(twice);
        Ok(effective)
    }

    /// Adds a detail to `error` that reports how many rows were written before it.
    fn partly(&self, error: model::Error, written: u64, rows: u64) -> model::Error {
        if self.transaction.holds() {
            return error;
        }
        let before = error.fields().detail.clone().map_or_else(String::new, |detail| format!("{detail}. "));
        error.with_detail(format!(
            "{before}Large statements are written in groups: {written} of {rows} rows were written before \
                 the error"
        ))
    }

    /// Writes rows that have been checked, with one write for each database. Returns the number of rows written, or of
    /// all rows if they are only buffered.
    pub(super) async fn write_checked(&mut self, batches: Vec<Batch>) -> Result<u64> {
        let rows = batches.iter().map(|batch| batch.rows.rows() as u64).sum();
        let mut written = 0;
        for write in by_database(batches) {
            written += self.write(write).await?.written;
        }
        Ok(if self.transaction.holds() { rows } else { written })
    }
}

/// Groups batches into one write for each database, preserving their order.
pub(super) fn by_database(batches: Vec<Batch>) -> Vec<WriteBatch> {
    let mut writes: Vec<WriteBatch> = Vec::new();
    for Batch { database, rows } in batches {
        let change = Change::Rows(rows);
        match writes.iter_mut().find(|write| write.database == database) {
            Some(write) => write.changes.push(change),
            None => writes.push(WriteBatch { database, changes: vec![change] }),
        }
    }
    writes
}
