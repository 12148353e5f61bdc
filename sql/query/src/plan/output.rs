//! Describes a query to the client: the names, types and source tables of its result columns, and the number of its
//! parameters.

use std::collections::HashSet;
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::Column;
use datafusion::common::ExprSchema as _;
use datafusion::common::tree_node::TreeNodeRecursion;

use datafusion::logical_expr::{self, LogicalPlan};
use model::{Result, error};
use sqlparser::ast::{Expr, Query, Value};

use crate::lower::SourceColumn;
use crate::tables::PlanContext;
use crate::tables::names::ResolvedNames;
use crate::tree::Tree as _;
use sql_context::error::strip_name_suffix;
use syntax::pgtype::{OutputColumn, PG_TYPMOD, PgType};
use syntax::visit::find_expr;

/// Returns the descriptions of a plan's result columns.
pub(super) fn describe_plan(
    plan: &LogicalPlan,
    sources: &[Option<SourceColumn>],
    names: &ResolvedNames,
    context: &PlanContext,
) -> Arc<[OutputColumn]> {
    let is_unpadded = names.names_old_char_table(context);
    let describe = |(at, field): (usize, &Arc<Field>)| {
        let column = describe_column(field);
        let is_names = column.pg_type.element == PgType::TEXT.oid && collected_type(plan, at) == Some(PgType::NAME);
        let SourceColumn { table_oid, attnum } = sources.get(at).copied().flatten().unwrap_or_default();
        OutputColumn {
            table_oid,
            attnum,
            pg_type: PgType::NAME.array_type().filter(|_| is_names).unwrap_or(column.pg_type),
            enum_oid: context.find_enum_oid(field),
            has_literal_scale: has_literal_scale(plan, at),
            is_unpadded,
            ..column
        }
    };
    plan.schema().fields().iter().enumerate().map(describe).collect()
}

/// Returns the expression that computes the output column `at`, and the plan that it reads.
fn find_definition(plan: &LogicalPlan, at: usize) -> Option<(logical_expr::Expr, &LogicalPlan)> {
    let inputs = plan.inputs();
    let input = *inputs.first()?;
    let find_input = |column: &Column| {
        inputs.iter().find_map(|input| find_definition(input, input.schema().maybe_index_of_column(column)?))
    };
    let width = input.schema().fields().len();
    let expr = match plan {
        LogicalPlan::Projection(node) => node.expr.get(at)?,
        LogicalPlan::Aggregate(node) => match at.checked_sub(node.group_expr_len().ok()?) {
            Some(at) => node.aggr_expr.get(at)?,
            None => node.group_expr.get(at)?,
        },
        LogicalPlan::Window(node) if at >= width => node.window_expr.get(at - width)?,
        LogicalPlan::SubqueryAlias(_) | LogicalPlan::Union(_) => return find_definition(input, at),
        _ => return find_input(&plan.schema().qualified_field(at).into()),
    };
    match expr.clone().unalias_nested().data {
        logical_expr::Expr::Column(column) => find_input(&column),
        computed => Some((computed, input)),
    }
}

/// Returns [`OutputColumn::has_literal_scale`] for the output column `at`.
fn has_literal_scale(plan: &LogicalPlan, at: usize) -> bool {
    use logical_expr::Expr::{Case, Cast, Column, Literal, ScalarFunction, ScalarSubquery};
    if !plan.schema().field(at).data_type().is_decimal() {
        return false;
    }
    let mut columns = vec![(plan, at)];
    let mut visited = HashSet::new();
    let mut has_literal = false;
    while let Some((plan, at)) = columns.pop() {
        if !plan.schema().field(at).data_type().is_decimal() || !visited.insert((std::ptr::from_ref(plan), at)) {
            continue;
        }
        let Some((expr, input)) = find_definition(plan, at).filter(|(expr, _)| !matches!(expr, Cast(_))) else {
            return false;
        };
        let mut parts = vec![&expr];
        while let Some(part) = parts.pop() {
            match part {
                ScalarFunction(call) if call.name() == "pg_numeric" && (call.args.len() > 1 || *part == expr) => {
                    return false;
                }
                Literal(value, _) => has_literal |= matches!(value.data_type(), DataType::Decimal128(_, 1..)),
                Column(column) => columns.extend(input.schema().maybe_index_of_column(column).map(|at| (input, at))),
                ScalarSubquery(inner) => has_literal |= has_literal_scale(&inner.subquery, 0),
                Case(case) => {
                    parts.extend(case.when_then_expr.iter().map(|(_, then)| &**then).chain(case.else_expr.as_deref()))
                }
                _ => drop(part.apply_children(|child| {
                    parts.push(child);
                    Ok(TreeNodeRecursion::Continue)
                })),
            }
        }
    }
    has_literal
}

/// Returns the type of the argument if the output column `at` is an `array_agg`, whose own field does not record it.
fn collected_type(plan: &LogicalPlan, at: usize) -> Option<PgType> {
    let (expr, input) = find_definition(plan, at)?;
    match expr {
        logical_expr::Expr::AggregateFunction(call) if call.func.name() == "array_agg" => {
            PgType::from_metadata(input.schema().field_from_column(call.params.args.first()?.try_as_col()?).ok()?)
        }
        _ => None,
    }
}

fn describe_column(field: &Field) -> OutputColumn {
    let declared = PgType::from_metadata(field).unwrap_or_else(|| PgType::from_field(field));
    if !matches_declared_type(declared, field.data_type()) {
        // A cast keeps the metadata of its operand, which no longer applies.
        return OutputColumn::new(strip_name_suffix(field.name()), PgType::from_arrow(field.data_type()));
    }
    OutputColumn {
        typmod: field.metadata().get(PG_TYPMOD).and_then(|text| text.parse().ok()).unwrap_or(-1),
        ..OutputColumn::new(strip_name_suffix(field.name()), declared)
    }
}

/// Returns whether values of an Arrow type can have the PostgreSQL type that the field's metadata declares.
fn matches_declared_type(declared: PgType, data_type: &DataType) -> bool {
    let text = matches!(data_type, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View);
    let decimal = matches!(data_type, DataType::Decimal128(..) | DataType::Decimal256(..));
    PgType::from_arrow(data_type) == declared
        || declared.arrow() == *data_type
        || (text && declared.arrow() == DataType::Utf8)
        || (decimal && declared == PgType::NUMERIC)
}

/// Returns the highest `n` of any parameter `$n` in a query, or 0 if there are no parameters.
///
/// # Errors
///
/// 42P02 for `$0` and for named parameters.
pub(super) fn highest_parameter(query: &Query) -> Result<usize> {
    let mut highest: usize = 0;
    let invalid = find_expr(query, |expr| {
        let Expr::Value(value) = expr else { return None };
        let Value::Placeholder(name) = &value.value else { return None };
        let number = name.strip_prefix('$').and_then(|digits| digits.parse().ok()).unwrap_or(0);
        highest = highest.max(number);
        (number == 0).then(|| error!(UndefinedParameter, "there is no parameter {name}"))
    });
    invalid.map_or(Ok(highest), Err)
}
