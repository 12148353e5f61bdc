//! The rules that apply to each whole row of a plain table alone: NOT NULL, CHECK and generated columns.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use model::schema::Column;
use model::write::{RowBatch, WriteColumn};
use model::{ColumnId, Error, Result, fail};
use sqlparser::ast::Expr;

use super::violations::check_violation;
use crate::statement::StatementContext;
use crate::statement::plan_cache::select_lists::{SelectList, evaluate_rows};
use crate::statement::row_query::{RowQuery, collect_batch, numbered_items};
use crate::values::BoundParameters;
use sql_context::plain_table::{PlainTable, write_column};
use syntax::insert::is_generated;
use syntax::insert::stage::not_null_violation;
use syntax::parser::parse_expression;

/// Converts the output of a query, which has an array for each column, to whole rows.
pub(crate) fn rows_from_query(
    context: &StatementContext,
    table: &PlainTable,
    row_ids: &ArrayRef,
    arrays: &[ArrayRef],
) -> Result<RecordBatch> {
    let to_stored = |(values, column): (&ArrayRef, &Column)| match *values.data_type()
        == column.data_type.arrow(table.precision())
    {
        true => Ok(Arc::clone(values)),
        false => context.coerce_to_column(values, column, table.precision()),
    };
    let columns = arrays.iter().zip(&table.relation.columns).map(to_stored).chain([Ok(Arc::clone(row_ids))]);
    RecordBatch::try_new(table.row_schema(), columns.collect::<Result<_>>()?).map_err(Error::internal)
}

/// Evaluates stored expressions for whole rows. The session's dialect does not affect them.
pub(crate) async fn evaluate_for_rows(
    context: &StatementContext,
    table: &PlainTable,
    expressions: Vec<Expr>,
    rows: &RecordBatch,
) -> Result<Vec<ArrayRef>> {
    evaluate_expressions(context, table, expressions, rows, false).await
}

async fn evaluate_expressions(
    context: &StatementContext,
    table: &PlainTable,
    expressions: Vec<Expr>,
    rows: &RecordBatch,
    is_assigned: bool,
) -> Result<Vec<ArrayRef>> {
    if expressions.is_empty() {
        return Ok(Vec::new());
    }
    let query = RowQuery::over_whole_rows(context, table, &[(&table.relation.name, rows)])?;
    let items = numbered_items(expressions);
    let list = SelectList { items: &items, types: &[], rows: Some(&query), defined_in: Some(table), is_assigned };
    if let Some(values) = Box::pin(evaluate_rows(context, list, &BoundParameters::NONE)).await {
        return Ok(values);
    }
    let planning = Arc::new(list.build_context(context));
    let planned = Box::pin(query.plan(context, items, None, planning, &[])).await?;
    Ok(collect_batch(context.run_planned(&planned, Vec::new()).await?, None).await?.columns().to_vec())
}

/// Computes the generated columns of whole rows.
pub(crate) async fn generate_columns(
    context: &StatementContext,
    table: &PlainTable,
    rows: &RecordBatch,
) -> Result<Vec<WriteColumn>> {
    let generated: Vec<_> = table.relation.generated_columns().collect();
    let expressions = generated.iter().map(|column| parse_expression(&column.expression)).collect::<Result<_>>()?;
    let arrays = evaluate_expressions(context, table, expressions, rows, true).await?;
    let mut columns = Vec::new();
    for (values, generated) in arrays.iter().zip(generated) {
        let column = &table.relation.columns[table.position(generated.column)?];
        columns.push(write_column(column, context.coerce_to_column(values, column, table.precision())?));
    }
    Ok(columns)
}

/// Adds the generated columns to new rows. Fails if the statement has given values for one.
pub(crate) async fn add_generated_columns(
    context: &StatementContext,
    table: &PlainTable,
    rows: &mut RowBatch,
) -> Result<()> {
    for given in rows.columns.extract_if(.., |given| is_generated(&table.relation, given.id)) {
        if given.absent.is_none_or(|absent| absent.count_set_bits() < absent.len()) {
            let name = &table.relation.columns[table.position(given.id)?].name;
            fail!(GeneratedAlways, "cannot insert a non-DEFAULT value into generated column \"{name}\"");
        }
    }
    let generated = generate_columns(context, table, &table.rows_from_write(rows)?).await?;
    rows.columns.extend(generated);
    Ok(())
}

/// Checks the CHECK constraints of whole rows, and NOT NULL for the `updated` columns, or for all.
pub(crate) async fn check_rows(
    context: &StatementContext,
    table: &PlainTable,
    rows: &RecordBatch,
    updated: Option<&[ColumnId]>,
) -> Result<()> {
    for (column, values) in table.relation.columns.iter().zip(rows.columns()) {
        if !column.nullable && values.null_count() > 0 && updated.is_none_or(|ids| ids.contains(&column.id)) {
            return Err(not_null_violation(&column.name, &table.relation.name));
        }
    }
    for (column, enum_type) in table.relation.enum_columns() {
        sql_functions::pg::casts::enums::find_positions(enum_type, rows.column(table.position(*column)?))?;
    }
    let mut checks: Vec<_> = table.relation.checks().filter(|_| rows.num_rows() > 0).collect();
    checks.sort_by_key(|check| &check.name);
    let is_false = |text: &str| Ok(Expr::IsFalse(Box::new(Expr::Nested(Box::new(parse_expression(text)?)))));
    let failures = checks.iter().map(|check| is_false(&check.expression)).collect::<Result<_>>()?;
    for (fails, check) in evaluate_for_rows(context, table, failures, rows).await?.iter().zip(checks) {
        if let Some(row) = fails.as_boolean().values().set_indices().next() {
            return Err(context.authorizer().hide_values(table, check_violation(table, &check.name, rows, row)));
        }
    }
    Ok(())
}
