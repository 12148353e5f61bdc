//! Compares timestamps with nanoseconds exactly with [distant times](super::distant_times), whose cast to nanoseconds
//! would fail.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::InList;
use datafusion::logical_expr::{
    BinaryExpr, Case, Expr, ExprSchemable, LogicalPlan, LogicalPlanBuilder, Operator, ScalarUDF,
};
use sql_functions::pg::time::nanos::{CEIL_TO_NANOS, EXACT_NANOS, FLOOR_TO_NANOS};

use super::distant_times::{find_narrowed, find_widened, has_nanos};
use super::operands::{compares_operands, list_operands};
use super::operators::{binary, call};
use super::sets::convert_columns;
use super::{Coercer, cast_to};
use crate::plan::types::ExprType;
use crate::tree::{Tree, has_subquery};

/// BETWEEN has this many operands.
const EXPANDED_OPERANDS_MAX: usize = 3;

/// Replaces the casts to nanoseconds among the operands of a comparison. This runs after DataFusion's analyzer, which
/// adds most of them.
///
/// A distant time lies between two timestamps with nanoseconds, its floor and its ceiling, one of which is infinite.
/// For other times the two are equal. The other operand stays as it is, so that scans and joins can use the predicate.
pub(in crate::plan) fn compare_distant_times(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    use Operator::{Gt, GtEq, IsDistinctFrom, Lt, LtEq, NotEq};
    if !compares_operands(&expr) {
        return Ok(Transformed::no(expr));
    }

    let operands = list_operands(&expr);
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

/// Moves a comparison into the branches of a CASE or `coalesce` that has had to drop nanoseconds. Each branch is then
/// compared in its own unit.
pub(super) fn compare_branches(coercer: &Coercer<'_>, comparison: Expr) -> Result<Expr> {
    // Each operand that is expanded multiplies the size of the comparison.
    let operands = compares_operands(&comparison).then(|| list_operands(&comparison));
    let mut operands = operands.into_iter().flatten().take(EXPANDED_OPERANDS_MAX);
    let Some(choice) = operands.find(|operand| has_narrowed_branch(operand)) else { return Ok(comparison) };
    if comparison.is_volatile() || has_subquery(&comparison) {
        return Ok(comparison);
    }

    let restore_nanos = |branch: &Expr| find_narrowed(branch).unwrap_or(branch).clone();
    let compare = |branch: &Expr| -> Result<Box<Expr>> {
        let replace = |operand| Ok(Transformed::yes(if operand == *choice { restore_nanos(branch) } else { operand }));
        Ok(Box::new(coercer.rewrite(comparison.clone().map_children(replace)?.data)?.data))
    };
    let (subject, branches, otherwise) = match choice {
        Expr::Case(case) => (case.expr.clone(), case.when_then_expr.clone(), case.else_expr.as_deref()),
        Expr::ScalarFunction(coalesce) if let Some((last, first)) = coalesce.args.split_last() => {
            let to_branch = |value: &Expr| (Box::new(restore_nanos(value).is_not_null()), Box::new(value.clone()));
            (None, first.iter().map(to_branch).collect(), Some(last))
        }
        _ => return Ok(comparison),
    };

    let null = Expr::Literal(ScalarValue::try_from(choice.get_type(coercer.schema)?)?, None);
    let branches = branches.into_iter().map(|(when, then)| Ok((when, compare(&then)?))).collect::<Result<_>>()?;
    Ok(Expr::Case(Case::new(subject, branches, Some(compare(otherwise.unwrap_or(&null))?))))
}

fn has_narrowed_branch(expr: &Expr) -> bool {
    let is_narrowed = |branch: &Expr| find_narrowed(branch).is_some() || has_narrowed_branch(branch);
    match expr {
        Expr::Case(case) => {
            case.when_then_expr.iter().map(|(_, then)| then).chain(&case.else_expr).any(|branch| is_narrowed(branch))
        }
        Expr::ScalarFunction(call) => call.name() == "coalesce" && call.args.iter().any(is_narrowed),
        _ => false,
    }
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
