//! Statements that write many rows. The rows are collected in a [`StagingBuffer`], checked together, and then written.
//!
//! Rows that fit in memory are written at once. Otherwise they are read back from a temporary file and written in
//! groups, each of which is atomic on its own. In a transaction, all rows are buffered until COMMIT.

use futures::TryStreamExt;
use model::Result;
use sqlparser::ast;

use super::defaults::fill_defaults;
use super::duplicates::{duplicate_counter, report_duplicates};
use super::ignored_input;
use super::insert::InsertTables;
use super::query_rows::{convert_query_rows, list_target_columns, resolve_target};
use crate::staging::{StagedRows, StagingBuffer};
use crate::statement::StatementContext;
use crate::statement::constraints::{CheckTime, check_new_rows};
use crate::statement::plan_cache::generated::run_source_query;
use crate::statement::scan_retry::ScanRetries;
use crate::statement::txn::writes::check_writes;
use crate::values::{BoundParameters, group_by_database};
use syntax::insert::InsertBatch;
use syntax::statement::InsertTarget;

/// Creates a buffer that collects a statement's rows before they are written. `what` names the statement in errors,
/// for example `COPY`.
pub(super) fn staging_buffer(context: &StatementContext, what: &'static str) -> StagingBuffer {
    StagingBuffer::new(context.planner.memory(), what)
}

/// Runs the query of INSERT … SELECT or CREATE TABLE AS, and buffers its results as rows of the `target` table
/// without writing them yet.
pub(crate) async fn stage_query(
    context: &StatementContext,
    target: &InsertTarget,
    tables: &InsertTables,
    query: &ast::Query,
    bound: &BoundParameters<'_>,
) -> Result<StagedRows> {
    let mut retries = ScanRetries::default();
    loop {
        let staged = try_stage_query(context, target, tables, query, bound).await;
        if !retries.should_retry(&staged) {
            return staged;
        }
    }
}

async fn try_stage_query(
    context: &StatementContext,
    target: &InsertTarget,
    tables: &InsertTables,
    query: &ast::Query,
    bound: &BoundParameters<'_>,
) -> Result<StagedRows> {
    let (table, _) = resolve_target(target, tables)?;
    let columns = list_target_columns(target, tables)?;
    let planning = context.plan_context().with_target_columns(columns).with_target_precision(table.precision);
    let mut stream = Box::pin(run_source_query(context, query.clone(), planning, bound)).await?.stream;
    let mut staged = staging_buffer(context, "INSERT … SELECT");
    while let Some(batch) = stream.try_next().await? {
        for rows in convert_query_rows(context, target, tables, vec![batch])? {
            staged.push(fill_defaults(context, rows).await?).await?;
        }
    }
    staged.finish().await
}

/// Checks the constraints on a statement's collected rows, and then writes them or adds them to the open transaction.
/// The rows of an UPDATE are checked already. Returns the row count, which for an UPDATE excludes rows that were
/// deleted in the meantime.
pub(crate) async fn write_staged(
    context: &mut StatementContext,
    mut staged: StagedRows,
    is_update: bool,
) -> Result<u64> {
    if !is_update && context.authorizer().has_insert_condition(staged.relations())? {
        context.authorizer().check_inserted_tags(staged.memory_batches()).await?;
        let mut reader = staged.read_spilled();
        while let Some(batches) = reader.next().await? {
            context.authorizer().check_inserted_tags(&batches).await?;
        }
    }

    if !is_update && staged.relations().any(|suid| is_plain_table(context, suid)) {
        Box::pin(check_new_rows(context, staged.memory_batches(), Some(staged.read_spilled()))).await?;
    }

    context.partial_write_guards = None;
    if !context.transaction.is_open() && context.locks.is_in_use() {
        context.check_keys(CheckTime::Commit).await?;
    }

    let mut duplicates =
        (!is_update && !staged.is_ordered()).then(|| duplicate_counter(context, staged.memory_batches()));
    if staged.is_in_memory() {
        let effective = write_checked(context, staged.take_memory_batches()).await?;
        report_duplicates(context, duplicates);
        return Ok(effective);
    }

    let has_time_series = !staged.relations().all(|suid| is_plain_table(context, suid));
    let checks_tags_first = !is_update && has_time_series;
    // A refusal must come before the first group is written.
    let checks_writes_first = !context.transaction.is_open() && has_time_series;
    if checks_tags_first || checks_writes_first {
        let mut reader = staged.read_spilled();
        while let Some(batches) = reader.next().await? {
            if checks_tags_first {
                Box::pin(ignored_input::check_tags(context, &batches)).await?;
            }
            if checks_writes_first {
                check_writes(context, &group_by_database(batches)).await?;
            }
        }
    }

    // Each group is written while the next one is read from the temporary file.
    let mut reader = staged.read_spilled();
    let mut group = reader.next().await?;
    let mut effective = 0;
    while let Some(batches) = group {
        duplicates.iter_mut().for_each(|duplicates| duplicates.add(&batches));
        let (outcome, next) = futures::join!(write_batches(context, batches, !checks_tags_first), reader.next());
        effective += outcome?;
        group = next?;
    }

    report_duplicates(context, duplicates);
    Ok(effective)
}

/// Returns whether a relation is a plain table, the only kind with constraints.
pub(super) fn is_plain_table(context: &StatementContext, suid: model::Suid) -> bool {
    context.plane().catalog().relation(suid).is_some_and(|(_, relation)| !relation.is_time_series())
}

/// Writes rows whose constraints have been checked, with one write for each database. Returns the number of rows
/// written or, in a transaction, the number buffered for COMMIT.
pub(super) async fn write_checked(context: &mut StatementContext, batches: Vec<InsertBatch>) -> Result<u64> {
    write_batches(context, batches, true).await
}

async fn write_batches(context: &mut StatementContext, batches: Vec<InsertBatch>, checks_tags: bool) -> Result<u64> {
    let rows = batches.iter().map(|batch| batch.rows.rows() as u64).sum();
    syntax::insert::check_distinct_times(&batches)?;
    ignored_input::warn_of_rounding(context, &batches);
    if checks_tags && batches.iter().any(ignored_input::has_tags) {
        Box::pin(ignored_input::check_tags(context, &batches)).await?;
    }

    let writes = group_by_database(batches);
    if writes.len() > 1 && !context.transaction.is_open() {
        check_writes(context, &writes).await?;
    }
    let mut written = 0;
    for write in writes {
        written += context.write(write).await?.written;
    }
    Ok(if context.transaction.is_open() { rows } else { written })
}
