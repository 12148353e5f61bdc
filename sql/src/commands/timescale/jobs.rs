//! The work that a procedure or a policy does on a range of times. Each bound is an SQL expression.

use std::sync::Arc;

use model::catalog::Database;
use model::policy::{JobKind, PolicyJob};
use model::quote::{double_quote, quote_standard_literal};
use model::schema::Relation;
use model::{ColumnId, Result, error, fail};

use super::buckets::{self, Buckets};
use super::retention::{self, Deleted};
use crate::commands::completion::finish_statement;
use crate::commands::dml::run_internal_write;
use crate::statement::StatementContext;
use crate::statement::internal_queries::quote_table_name;

/// The most rows of a plain table that one DELETE locks.
const DELETED_ROWS_MAX: u64 = 100_000;

fn quote_column(table: &Relation, id: ColumnId) -> Result<String> {
    let column =
        table.column_by_id(id).ok_or_else(|| error!(UndefinedColumn, "\"{}\" has no time column", table.name))?;
    Ok(double_quote(&column.name))
}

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
            delete_rows(context, database, table, hypertable.time, range).await.map(drop)
        }
        _ => Buckets::new(database, table)?.refresh(context, range, false).await,
    }
}

/// Deletes the rows from `start` until before `end`.
pub(crate) async fn delete_rows(
    context: &mut StatementContext,
    database: &Database,
    table: &Relation,
    time_id: ColumnId,
    [start, end]: [Option<String>; 2],
) -> Result<Deleted> {
    let name = quote_table_name(&database.name, &table.name);
    let time = quote_column(table, time_id)?;
    let bounds = [start.clone(), end.clone()];
    let Some(condition) =
        join_conditions([start.map(|start| format!("{time} >= {start}")), end.map(|end| format!("{time} < {end}"))])
    else {
        fail!(InvalidParameterValue, "older_than or newer_than must be given");
    };
    Box::pin(buckets::record_cuts(context, database, table, time_id, &bounds, &condition)).await?;

    let mut deleted = Deleted::default();
    if Box::pin(retention::drop_rows(context, table, time_id, &bounds, &mut deleted)).await? {
        return Ok(deleted);
    }
    let mut delete = format!("DELETE FROM {name} WHERE {condition}");
    if !table.is_time_series() {
        delete += &format!(" AND _rowid IN (SELECT _rowid FROM {name} WHERE {condition} LIMIT {DELETED_ROWS_MAX})");
    }

    loop {
        let rows = run_internal_write(context, &delete).await?;
        finish_statement(context).await?;
        deleted.rows += rows;
        if rows < DELETED_ROWS_MAX {
            return Ok(deleted);
        }
    }
}
