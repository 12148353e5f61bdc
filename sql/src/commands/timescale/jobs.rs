//! The work that a procedure or a policy does on a range of times. Each bound is an SQL expression.

use std::sync::Arc;

use model::catalog::Database;
use model::policy::{JobKind, PolicyJob};
use model::quote::{double_quote, quote_standard_literal};
use model::schema::Relation;
use model::{ColumnId, Result, error, fail};
use sql_context::plain_table::PlainTable;
use syntax::parser::parse_expression;

use super::buckets::Buckets;
use super::positions::{evaluate_position, format_position};
use super::{border, retention};
use crate::commands::completion::finish_statement;
use crate::commands::dml::run_internal_write;
use crate::statement::StatementContext;
use crate::statement::internal_queries::quote_table_name;

/// The most rows of a plain table that one DELETE locks.
const DELETED_ROWS_MAX: u64 = 100_000;

fn join_conditions(bounds: [Option<String>; 2]) -> Option<String> {
    bounds.into_iter().flatten().reduce(|first, second| format!("{first} AND {second}"))
}

/// Runs the job of a policy once.
pub(crate) async fn run_policy(
    context: &mut StatementContext,
    database: &Arc<Database>,
    table: &Arc<Relation>,
    job: &PolicyJob,
) -> Result<()> {
    let range = job
        .policy
        .offsets
        .each_ref()
        .map(|offset| Some(format!("now() - {}::interval", quote_standard_literal(offset.as_ref()?))));
    match (job.kind, table.hypertable()) {
        (JobKind::Retention, Some(hypertable)) => {
            let range = round_to_chunks(context, table, range).await?;
            delete_rows(context, database, table, hypertable.time, range).await
        }
        _ => {
            let buckets = Buckets::lock_for_refresh(context, table).await?;
            let window = buckets.evaluate_window(context, range).await?;
            buckets.refresh(context, window, false).await
        }
    }
}

/// Narrows a range to the whole chunk intervals in it. For a table without an interval, it stays as it is.
pub(super) async fn round_to_chunks(
    context: &StatementContext,
    table: &Relation,
    mut range: [Option<String>; 2],
) -> Result<[Option<String>; 2]> {
    let (Some(time), Some(interval)) = (table.time_column(), table.chunk_interval()) else { return Ok(range) };
    for (bound, is_start) in range.iter_mut().zip([true, false]) {
        let Some(text) = bound.as_deref() else { continue };
        let position = evaluate_position(context, time, parse_expression(text)?).await?;
        let Some(position) = position.filter(|position| ![i64::MIN, i64::MAX].contains(position)) else { continue };
        let rounded = match is_start {
            true => position.saturating_add((-position).rem_euclid(interval)),
            false => position.saturating_sub(position.rem_euclid(interval)),
        };
        *bound = Some(format_position(time, rounded)?);
    }
    Ok(range)
}

/// Deletes the rows from `start` until before `end`. Without a start, continuous aggregates keep their results.
pub(super) async fn delete_rows(
    context: &mut StatementContext,
    database: &Database,
    table: &Relation,
    time_id: ColumnId,
    [start, end]: [Option<String>; 2],
) -> Result<()> {
    let name = quote_table_name(&database.name, &table.name);
    let column =
        table.column_by_id(time_id).ok_or_else(|| error!(UndefinedColumn, "\"{}\" has no time column", table.name))?;
    let time = double_quote(&column.name);
    let bounds = [start.clone(), end.clone()];
    let Some(condition) =
        join_conditions([start.map(|start| format!("{time} >= {start}")), end.map(|end| format!("{time} < {end}"))])
    else {
        fail!(InvalidParameterValue, "older_than or newer_than must be given");
    };
    let _lock = match PlainTable::find(&context.plane().catalog(), table.suid) {
        Some(table) => {
            let commits_batches = !context.transaction.is_open() || context.transaction.is_single_statement();
            Some(context.locks.begin_retention(&table, commits_batches).await?)
        }
        None => None,
    };
    if bounds[0].is_none() {
        // An aggregate may have been created during the wait.
        let catalog = context.plane().refresh().await?;
        let database = catalog.database_by_id(database.id).map_or(database, |newest| &**newest);
        Box::pin(border::raise_borders(context, database, table, column, &condition)).await?;
    }

    if Box::pin(retention::drop_rows(context, table, time_id, &bounds)).await? {
        return Ok(());
    }
    let mut delete = format!("DELETE FROM {name} WHERE {condition}");
    if !table.is_time_series() {
        delete += &format!(" AND _rowid IN (SELECT _rowid FROM {name} WHERE {condition} LIMIT {DELETED_ROWS_MAX})");
    }

    loop {
        let rows = run_internal_write(context, &delete).await?;
        finish_statement(context).await?;
        if rows < DELETED_ROWS_MAX {
            return Ok(());
        }
    }
}
