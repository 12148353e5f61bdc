//! The work that a procedure or a policy does on a range of times. Each bound is an SQL expression.

use std::sync::Arc;

use model::catalog::Database;
use model::quote::{double_quote, quote_standard_literal};
use model::schema::Relation;
use model::schema::definition::Hypertable;
use model::{ColumnId, Result, error, fail};
use sql_context::plain_table::PlainTable;

use crate::commands::completion::finish_statement;
use crate::commands::dml::run_internal_write;
use crate::commands::objects::materialized;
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

/// Deletes the rows from `start` until before `end`, and returns their number.
pub(crate) async fn delete_rows(
    context: &mut StatementContext,
    database: &Database,
    table: &Relation,
    time: ColumnId,
    [start, end]: [Option<String>; 2],
) -> Result<u64> {
    let (name, time) = (quote_table_name(&database.name, &table.name), quote_column(table, time)?);
    let Some(condition) =
        join_conditions([start.map(|start| format!("{time} >= {start}")), end.map(|end| format!("{time} < {end}"))])
    else {
        fail!(InvalidParameterValue, "older_than or newer_than must be given");
    };
    let mut delete = format!("DELETE FROM {name} WHERE {condition}");
    if !table.is_time_series() {
        delete += &format!(" AND _rowid IN (SELECT _rowid FROM {name} WHERE {condition} LIMIT {DELETED_ROWS_MAX})");
    }
    let mut total = 0;
    loop {
        let rows = run_internal_write(context, &delete).await?;
        finish_statement(context).await?;
        total += rows;
        if rows < DELETED_ROWS_MAX {
            return Ok(total);
        }
    }
}

/// Recomputes the buckets that lie wholly between `start` and `end`. The others may have outlived their rows.
pub(crate) async fn refresh_buckets(
    context: &mut StatementContext,
    database: &Arc<Database>,
    view: &Arc<Relation>,
    [start, end]: [Option<String>; 2],
) -> Result<()> {
    let (Some(Hypertable { time, bucket_width: Some(width), .. }), Some(table)) =
        (view.hypertable(), PlainTable::new(database, view))
    else {
        fail!(WrongObjectType, "\"{}\" is not a continuous aggregate", view.name);
    };
    let time = quote_column(view, *time)?;
    let bounds = [
        start.map(|start| format!("{time} >= {start}")),
        end.map(|end| format!("{time} + {}::interval <= {end}", quote_standard_literal(width))),
    ];
    Box::pin(materialized::refresh(context, &table, join_conditions(bounds).as_deref())).await
}
