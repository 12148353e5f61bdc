//! Runs consecutive executions of one prepared INSERT into a plain table as if they were one statement.
//!
//! Locks, key checks and RETURNING cost about as much for one row as for hundreds. A *batch* shares them, and then
//! divides the result among its executions. That is possible only where no execution can see the effect of an earlier
//! one, except through a repeated key. Start reading at [`run_batch`].

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;

use futures::StreamExt;
use model::access::Privileges;
use model::schema::Table;
use model::{Result, error};
use sql_context::access::Need;
use sql_context::plain_table::PlainTable;
use sql_query::lower::user_objects;
use sqlparser::ast::{Expr, SelectItem};
use syntax::build;
use syntax::function_class::FunctionClass;
use syntax::insert::InsertBatch;
use syntax::insert::template::{InsertBuffer, InsertTemplate};
use syntax::parser::{nextval_argument, parse_expression};
use syntax::statement::Insert;
use syntax::visit::{any_expr, has_subquery};

use super::defaults::fill_all_defaults;
use super::identity;
use super::insert::{resolve_insert_tables, table_names, write_batches};
use super::inserted_rows::{resolve_returning, return_inserted_rows};
use super::prepared_insert::append_rows;
use super::upsert::{Upsert, WrittenRows};
use crate::commands::completion::finish_statement;
use crate::commands::objects::default_expression;
use crate::commands::objects::definitions::expand_functions;
use crate::statement::StatementContext;
use crate::statement::plan_cache::select_lists::evaluate_list;
use crate::statement::resolve;
use crate::statement::row_query::collect_batch;
use crate::values::{BoundParameters, Outcome, Rows};

/// Returns whether the text and the table of an INSERT allow batches. Each batch checks the rest.
pub(crate) async fn allows_batches(context: &StatementContext, insert: &Insert, template: &InsertTemplate) -> bool {
    if has_parameter_in_clauses(insert) {
        return false;
    }
    // The rows of a time series are collected without a batch (see `prepared_insert`).
    let names = std::slice::from_ref(&template.table);
    let found = resolve::tables(context.plane(), &context.name_scope(), names, Need::Any(Privileges::INSERT)).await;
    found.is_ok_and(|found| found.iter().flatten().any(|table| table.plain_table().is_some()))
}

fn has_parameter_in_clauses(insert: &Insert) -> bool {
    let mut conflict_expressions = insert
        .on_conflict
        .iter()
        .flat_map(|clause| clause.assignments.iter().map(|(_, value)| value).chain(&clause.condition));
    any_expr(&insert.returning, build::is_placeholder)
        || conflict_expressions.any(|expr| any_expr(expr, build::is_placeholder))
}

/// Returns whether the expressions that a batch evaluates for all rows at once give what each execution would compute.
/// Defaults and users' functions can change after the statement was prepared.
fn has_independent_executions(
    context: &StatementContext,
    insert: &Insert,
    template: &InsertTemplate,
    table: &PlainTable,
    upsert: Option<&Upsert<'_>>,
) -> Result<bool> {
    let PlainTable { database, relation } = table;
    let updates = upsert.into_iter().flat_map(Upsert::list_expressions).map(SelectItem::UnnamedExpr);
    let clauses = template.expressions.iter().chain(&insert.returning).cloned().chain(updates);
    let clauses = expand_functions(context, Vec::from_iter(clauses))?;
    let checks = relation.checks().map(|check| parse_expression(&check.expression).map(SelectItem::UnnamedExpr));
    let mut checks = checks.collect::<Result<Vec<_>>>()?;
    user_objects::expand(&mut checks, database, &Default::default(), true)?;
    if any_expr(&clauses, depends_on_order) || any_expr(&checks, depends_on_order) {
        return Ok(false);
    }

    // Defaults are computed column by column, so each sequence can serve only one call.
    let mut sequences = HashSet::new();
    for (at, column) in relation.columns.iter().enumerate() {
        if column.default.is_some() && !template.assigns(at, &column.name) {
            let is_dependent = |expr: &Expr| match nextval_argument(expr) {
                Some(sequence) => !sequences.insert(sequence.to_owned()),
                None => depends_on_order(expr),
            };
            if any_expr(&default_expression(database, relation, column)?, is_dependent) {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// Returns whether it matters for which execution an expression is evaluated, without regard to its operands.
fn depends_on_order(expr: &Expr) -> bool {
    let Expr::Function(call) = expr else { return has_subquery(expr) };
    match build::fold_name_parts(&call.name).pop().unwrap_or_default().as_str() {
        "gen_random_uuid" | "rand" | "random" | "uuid" => false,
        "currval" | "lastval" | "pg_sequence_last_value" | "statement_timestamp" => true,
        _ => {
            let class = FunctionClass::of_call(call);
            class.is_volatile() || class.is_called_for_effect() || has_subquery(expr)
        }
    }
}

/// Runs the executions in an open transaction, and returns the outcome of each.
///
/// # Errors
///
/// If any execution fails, or if they turn out not to allow a batch. The caller must then undo the effects, and run
/// them one by one.
pub(crate) async fn run_batch(
    context: &mut StatementContext,
    insert: &Insert,
    template: &Arc<InsertTemplate>,
    executions: &[BoundParameters<'_>],
) -> Result<Vec<Outcome>> {
    let batches = build_rows(context, insert, template, executions).await?;
    let (found, _) = resolve_returning(context, insert).await?;
    let upsert = Upsert::new(context, insert, &found)?;
    let table = found.plain_table().ok_or_else(cannot_batch)?;
    if references_itself(&table)
        || upsert.as_ref().is_some_and(Upsert::may_change_keys)
        || !has_independent_executions(context, insert, template, &table, upsert.as_ref())?
    {
        return Err(cannot_batch());
    }

    let batches = fill_all_defaults(context, batches).await?;
    let rows_each = template.count_rows();
    let Some(upsert) = upsert else {
        let mut written = WrittenRows { positions: (0..executions.len() * rows_each).collect(), returned: None };
        if !insert.returning.is_empty() {
            written.returned = Some(return_inserted_rows(context, insert, &batches, &BoundParameters::NONE).await?);
        }
        write_batches(context, batches).await?;
        finish_statement(context).await?;
        return divide_result(written, executions.len(), rows_each).await;
    };

    let proposed = upsert.collect_rows(batches)?;
    let hashes = upsert.hash_updated_keys(context, &proposed).await?;
    let mut outcomes = Vec::with_capacity(executions.len());
    for part in split_at_repeated_keys(&hashes, executions.len(), rows_each) {
        let (_, returning) = resolve_returning(context, insert).await?;
        let rows = proposed.slice(part.start * rows_each, part.len() * rows_each);
        let written = upsert.write(context, &rows, returning, &BoundParameters::NONE).await?;
        finish_statement(context).await?;
        outcomes.extend(divide_result(written, part.len(), rows_each).await?);
    }
    Ok(outcomes)
}

/// Returns the rows of all executions in their order, without defaults.
async fn build_rows(
    context: &StatementContext,
    insert: &Insert,
    template: &Arc<InsertTemplate>,
    executions: &[BoundParameters<'_>],
) -> Result<Vec<InsertBatch>> {
    let tables = resolve_insert_tables(context, &table_names(insert)).await?;
    let table = template.resolve_table(&tables).filter(|table| matches!(table.table, Table::Relation(_)));
    let table = table.ok_or_else(cannot_batch)?;
    identity::check_template(template, table)?;

    let settings = context.shared_value_settings();
    let mut buffer = InsertBuffer::new(context.plane().catalog(), context.literal_context());
    let target = buffer.add_template(template, table).ok_or_else(cannot_batch)?;
    for bound in executions {
        // A list that calls a function for its effect is never compiled.
        let computed = evaluate_list(context, &template.expressions, bound).await.ok_or_else(cannot_batch)?;
        append_rows(&mut buffer, target, bound, &computed, &settings)?;
    }
    Ok(buffer.take())
}

/// Returns whether a row can reference another row of its table. One statement would accept a reference to a row of a
/// later execution.
fn references_itself(table: &PlainTable) -> bool {
    table.relation.foreign_keys().any(|key| key.parent_series == table.relation.series())
}

fn cannot_batch() -> model::Error {
    error!(FeatureNotSupported, "these executions cannot run as one batch")
}

/// Divides `count` executions into runs in which no two have the same key. `hashes` has the key of each row, or is
/// empty if keys may repeat.
fn split_at_repeated_keys(hashes: &[Option<u128>], count: usize, rows_each: usize) -> Vec<Range<usize>> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut seen = HashSet::new();
    for (execution, keys) in hashes.chunks(rows_each).enumerate() {
        if keys.iter().flatten().any(|key| seen.contains(key)) {
            parts.push(start..execution);
            start = execution;
            seen.clear();
        }
        seen.extend(keys.iter().flatten().copied());
    }
    parts.push(start..count);
    parts
}

/// Returns the outcome of each of `count` executions, which have proposed `rows_each` rows each.
async fn divide_result(written: WrittenRows, count: usize, rows_each: usize) -> Result<Vec<Outcome>> {
    let find_start = |execution: usize| written.positions.partition_point(|row| *row < execution * rows_each);
    let ranges = (0..count).map(|execution| find_start(execution)..find_start(execution + 1));
    let Some(returned) = written.returned else {
        return Ok(ranges.map(|rows| Outcome::Command(format!("INSERT 0 {}", rows.len()))).collect());
    };

    let columns = Arc::clone(&returned.columns);
    let tag = returned.tag;
    let batch = collect_batch(returned, None).await?;
    let to_outcome = |rows: Range<usize>| {
        let stream = futures::stream::iter([Ok(batch.slice(rows.start, rows.len()))]).boxed();
        Outcome::Rows(Rows { columns: Arc::clone(&columns), schema: batch.schema(), stream, tag, binary: false })
    };
    Ok(ranges.map(to_outcome).collect())
}
