//! The work that a procedure or a policy does on a range of times. Each bound is an SQL expression.

use std::sync::Arc;

use model::catalog::Database;
use model::catalog::relations::RelationEdit;
use model::policy::{JobKind, PolicyJob};
use model::quote::{double_quote, quote_standard_literal};
use model::schema::Relation;
use model::schema::definition::Hypertable;
use model::schema::property::Property;
use model::{ColumnId, DataType, Precision, Result, Suid, error, fail};
use sql_context::plain_table::PlainTable;
use sqlparser::ast::{Expr, Function, Query, SelectItem, SetExpr};
use syntax::build;
use syntax::parser::parse_expression;

use super::retention::{self, Deleted};
use crate::commands::completion::finish_statement;
use crate::commands::dml::run_internal_write;
use crate::commands::objects::dependents::reads_table;
use crate::commands::objects::{apply_edit, materialized};
use crate::commands::streams::evaluate_time;
use crate::commands::streams::grid::list_arguments;
use crate::statement::StatementContext;
use crate::statement::internal_queries::{parse_internal_query, quote_table_name};
use crate::statement::row_query::collect_batch;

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
        _ => refresh_buckets(context, database, table, range).await,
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
    let (name, time) = (quote_table_name(&database.name, &table.name), quote_column(table, time_id)?);
    let bounds = [start.clone(), end.clone()];
    let Some(condition) =
        join_conditions([start.map(|start| format!("{time} >= {start}")), end.map(|end| format!("{time} < {end}"))])
    else {
        fail!(InvalidParameterValue, "older_than or newer_than must be given");
    };
    let any_row = parse_internal_query(&format!("SELECT 1 FROM {name} WHERE {condition} LIMIT 1"))?;
    let aggregates = list_aggregates(database, table);
    if !aggregates.is_empty() && has_rows(context, &any_row).await? {
        Box::pin(record_cuts(context, &aggregates, bounds.clone())).await?;
    }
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

async fn has_rows(context: &StatementContext, query: &Query) -> Result<bool> {
    Ok(collect_batch(Box::pin(context.run_query(query, Vec::new())).await?, None).await?.num_rows() > 0)
}

/// Returns the continuous aggregates that may read a table.
fn list_aggregates(database: &Database, table: &Relation) -> Vec<Suid> {
    let views = database.tables().filter(|view| view.hypertable().is_some()).filter_map(|view| view.as_view());
    views.filter(|view| reads_table(database, view, &table.name)).map(|view| view.suid).collect()
}

/// Tells continuous aggregates where the rows of their source are about to be cut off.
async fn record_cuts(context: &mut StatementContext, aggregates: &[Suid], bounds: [Option<String>; 2]) -> Result<()> {
    let mut times = [None, None];
    for (time, bound) in times.iter_mut().zip(bounds) {
        *time = match bound.as_deref().map(str::parse) {
            Some(Ok(number)) => Some(number),
            _ => {
                evaluate_time(context, bound.as_deref().map(parse_expression).transpose()?.as_ref(), Precision::Micro)
                    .await?
            }
        };
    }
    let emptied = times[0].unwrap_or(i64::MIN)..=times[1].unwrap_or(i64::MAX);
    for suid in aggregates {
        let catalog = context.plane().catalog();
        let Some((database, view)) = catalog.relation(*suid) else { continue };
        let kept = view.cuts().iter().copied().filter(|cut| !emptied.contains(cut));
        let finite = times.into_iter().flatten().filter(|time| ![i64::MIN, i64::MAX].contains(time));
        let mut view = Relation::clone(view);
        view.replace_property(Property::Cuts(kept.chain(finite).collect()));
        if view.level() <= catalog.database_level(database.id) {
            apply_edit(context, database, RelationEdit { relations: vec![view], ..RelationEdit::default() }).await?;
        }
    }
    Ok(())
}

/// Returns the column of a continuous aggregate's buckets, and their call of `time_bucket`.
pub(crate) fn find_bucket_call(mut query: &Query) -> Result<(ColumnId, Function)> {
    while let SetExpr::Query(inner) = &*query.body {
        query = inner;
    }
    let items = query.body.as_select().into_iter().flat_map(|select| &select.projection);
    let found = items.zip(1..).find_map(|(item, id)| {
        let (SelectItem::UnnamedExpr(Expr::Function(call))
        | SelectItem::ExprWithAlias { expr: Expr::Function(call), .. }) = item
        else {
            return None;
        };
        let is_bucket = build::fold_name_parts(&call.name).pop()? == "time_bucket"
            && syntax::parser::list_arguments(call)?.len() > 1;
        is_bucket.then(|| (ColumnId(id), call.clone()))
    });
    found.ok_or_else(|| error!(FeatureNotSupported, "a continuous aggregate must select time_bucket"))
}

/// Recomputes the buckets that lie wholly between `start` and `end`. The others may have outlived their rows.
pub(crate) async fn refresh_buckets(
    context: &mut StatementContext,
    database: &Arc<Database>,
    view: &Arc<Relation>,
    [start, end]: [Option<String>; 2],
) -> Result<()> {
    let (Some(Hypertable { time, .. }), Some(definition), Some(table)) =
        (view.hypertable(), view.materialized_query(), PlainTable::new(database, view))
    else {
        fail!(WrongObjectType, "\"{}\" is not a continuous aggregate", view.name);
    };
    let is_local =
        view.column_by_id(*time).is_some_and(|column| matches!(column.data_type, DataType::LocalTimestamp(_)));
    let (time, (_, call)) = (quote_column(view, *time)?, find_bucket_call(&*parse_internal_query(&definition.query)?)?);
    let find_start = |bound: &str| -> Result<Function> {
        let mut call = call.clone();
        *list_arguments(&mut call)[1] =
            parse_expression(&format!("({bound}){}", if is_local { "::timestamp" } else { "" }))?;
        Ok(call)
    };
    let end = end.as_deref().map(find_start).transpose()?;
    let mut condition =
        join_conditions([start.map(|start| format!("{time} >= {start}")), end.map(|end| format!("{time} < {end}"))]);
    for cut in view.cuts() {
        let is_integer = view.time_column().is_some_and(|time| time.data_type.is_integer());
        let cut =
            if is_integer { cut.to_string() } else { format!("timestamptz 'epoch' + interval '{cut} microseconds'") };
        let is_cut = format!("({time} = {} AND {time} < {cut})", find_start(&cut)?);
        let (name, range) =
            (sql_query::tables::real_time::quote_stored_name(database, view), condition.as_deref().unwrap_or("true"));
        if has_rows(
            context,
            &*parse_internal_query(&format!("SELECT 1 FROM {name} WHERE {range} AND {is_cut} LIMIT 1"))?,
        )
        .await?
        {
            context.notice("00000", "a bucket keeps its result, because some of its rows were dropped".to_owned());
            condition = join_conditions([condition, Some(format!("{is_cut} IS NOT TRUE"))]);
        }
    }
    Box::pin(materialized::refresh(context, &table, condition.as_deref())).await
}
