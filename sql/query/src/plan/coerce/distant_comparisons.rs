//! Compares timestamps with nanoseconds exactly with [distant times](super::distant_times), whose cast to nanoseconds
//! would fail.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr::InList;
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlan, LogicalPlanBuilder, Operator, ScalarUDF};
use sql_functions::pg::time::nanos::{CEIL_TO_NANOS, EXACT_NANOS, FLOOR_TO_NANOS};

use super::distant_times::{find_widened, has_nanos};
use super::operators::{binary, call, is_comparison};
use super::sets::convert_columns;
use super::{Coercer, cast_to};
use crate::plan::types::ExprType;
use crate::tree::Tree;

/// Replaces the casts to nanoseconds among the operands of a comparison. This runs after DataFusion's analyzer, which
/// adds most of them.
///
/// A distant time lies between two timestamps with nanoseconds, its floor and its ceiling, one of which is infinite.
/// For other times the two are equal. The other operand stays as it is, so that scans and joins can use the predicate.
pub(in crate::plan) fn compare_distant_times(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    use Operator::{Gt, GtEq, IsDistinctFrom, Lt, LtEq, NotEq};
    let operands: Vec<&Expr> = match &expr {
        Expr::BinaryExpr(binary) if is_comparison(binary.op) => vec![&binary.left, &binary.right],
        Expr::Between(between) => vec![&between.expr, &between.low, &between.high],
        Expr::InList(list) => std::iter::once(&*list.expr).chain(&list.list).collect(),
        _ => return Ok(Transformed::no(expr)),
    };

    let compares_columns = operands.iter().filter(|operand| operand.any_column_refs()).count() > 1;
    let find_time =
        |operand: &Expr| find_widened(operand, schema).filter(|time| may_overflow(time, compares_columns)).cloned();
    let is_first_widened = find_time(operands[0]).is_some();
    let is_other_widened = operands[1..].iter().any(|operand| find_time(operand).is_some());
    if !is_first_widened && !is_other_widened {
        return Ok(Transformed::no(expr));
    }

    let compare_with = |bound: &Arc<ScalarUDF>| {
        let replace_cast = |operand: Expr| match find_time(&operand) {
            // A cast remains, because it may also rename the zone.
            Some(time) => Ok(Transformed::yes(cast_to(call(bound, vec![time]), operand.get_type(schema)?))),
            None => Ok(Transformed::no(operand)),
        };
        expr.clone().map_children(replace_cast).map(|comparison| comparison.data)
    };
    let exact = match &expr {
        Expr::Between(between) => {
            let at_least = compare_distant_times(binary(*between.expr.clone(), GtEq, *between.low.clone()), schema)?;
            let at_most = compare_distant_times(binary(*between.expr.clone(), LtEq, *between.high.clone()), schema)?;
            let both = at_least.data.and(at_most.data);
            if between.negated { !both } else { both }
        }
        // Two distant times would have the same floor.
        _ if is_first_widened && is_other_widened => {
            let to_number = |operand: Expr| call(&EXACT_NANOS, vec![find_time(&operand).unwrap_or(operand)]);
            expr.clone().map_children(|operand| Ok(Transformed::yes(to_number(operand))))?.data
        }
        Expr::BinaryExpr(BinaryExpr { op: op @ (Lt | GtEq | Gt | LtEq), .. }) => {
            let needs_ceiling = matches!(op, Lt | GtEq) == is_other_widened;
            compare_with(if needs_ceiling { &CEIL_TO_NANOS } else { &FLOOR_TO_NANOS })?
        }
        Expr::BinaryExpr(BinaryExpr { op: NotEq | IsDistinctFrom, .. })
        | Expr::InList(InList { negated: true, .. }) => {
            compare_with(&FLOOR_TO_NANOS)?.or(compare_with(&CEIL_TO_NANOS)?)
        }
        _ => compare_with(&FLOOR_TO_NANOS)?.and(compare_with(&CEIL_TO_NANOS)?),
    };
    Ok(Transformed::yes(exact))
}

/// Returns whether the cast of `time` to nanoseconds will be evaluated as it is.
fn may_overflow(time: &Expr, compares_columns: bool) -> bool {
    match time {
        // Beside constants, DataFusion removes the cast of a column.
        Expr::Column(_) => compares_columns,
        // A scan needs to recognize a parameter. The plan is made again if its value is distant.
        _ => time.any_column_refs() || !time.exists(|part| Ok(matches!(part, Expr::Placeholder(_)))).unwrap_or(true),
    }
}

/// Converts both sides of `time IN (query)` to numbers. `common` is their common type, which has nanoseconds.
pub(super) fn convert_in_subquery(
    coercer: &Coercer<'_>,
    time: Expr,
    time_type: &ExprType,
    query: LogicalPlan,
    common: &ExprType,
) -> Result<(Expr, LogicalPlan)> {
    let keep_unit = |side: &ExprType| {
        if has_nanos(&side.arrow) { common.clone() } else { ExprType::from_arrow(common.pg.arrow()) }
    };
    let time = coercer.convert(time, time_type, &keep_unit(time_type))?;

    let selected_type = keep_unit(&ExprType::from_field(query.schema().field(0)));
    let query = convert_columns(query, &[selected_type], coercer.context)?;
    let number = call(&EXACT_NANOS, vec![Expr::from(query.schema().qualified_field(0))]).alias("nanos");
    Ok((call(&EXACT_NANOS, vec![time]), LogicalPlanBuilder::from(query).project([number])?.build()?))
}
