//! Statements that write many rows: they gather in a [`Staged`], are checked as a whole, then written.
//!
//! What fits in memory is one write. More than that is written in groups, read again from a temporary file, and each
//! group is atomic for itself. In a transaction all of it is held until COMMIT.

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
    /// Where the rows of the statement `what` gather.
    pub(in crate::session) fn stage(&self, what: &'static str) -> Staged {
        Staged::new(self.engine.memory(), what)
    }

    /// The rows of a query for the table of `target`.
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

    /// Checks rows and writes them, or holds them. `replaced`: they take the place of rows that exist. Gives how many there
    /// were: of rows to be replaced, those that were still there.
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

    /// Says how many rows were written before an error.
    fn partly(&self, error: model::Error, written: u64, rows: u64) -> model::Error {
        if self.transaction.holds() {
            return error;
        }
        let before = error.fields().detail.clone().map_or_else(String::new, |detail| format!("{detail}. "));
        error.with_detail(format!(
            "{before}A statement of so many rows is written in groups: {written} of {rows} rows were written before this"
        ))
    }

    /// Writes rows that were checked, as one write for each database. Gives how many had an effect, as far as that is known.
    pub(super) async fn write_checked(&mut self, batches: Vec<Batch>) -> Result<u64> {
        let rows = batches.iter().map(|batch| batch.rows.rows() as u64).sum();
        let mut written = 0;
        for write in by_database(batches) {
            written += self.write(write).await?.written;
        }
        Ok(if self.transaction.holds() { rows } else { written })
    }
}

/// One write for each database, in the order of the rows.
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
