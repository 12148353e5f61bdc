//! Computes sums and averages of bigints as numerics where their exact value is needed.
//!
//! A sum of bigints may overflow a bigint, and their average may have more digits than a double. If the select list
//! divides or casts such an aggregate directly, a second aggregate is added that computes it in numerics. The optimizer
//! removes the original if nothing else reads it.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Column, Result};
use datafusion::logical_expr::{Aggregate, Expr, LogicalPlan};

use super::class::{NumberClass, is_rounding};
use super::exact::{INTEGER, NAME};
use crate::plan::coerce::cast_to;
use crate::plan::semantics::outer_aggregates::{add_calls, find_aggregation};
use crate::tree::Tree;

/// Makes sums and averages of bigints accumulate in `numeric`, if the select list converts their results to that type.
/// This avoids overflow and lost digits. `class_of` returns the [`NumberClass`] of an input column.
pub(super) fn widen_aggregates(
    mut plan: LogicalPlan,
    class_of: impl Fn(&Column) -> NumberClass,
) -> Result<LogicalPlan> {
    let LogicalPlan::Projection(list) = &mut plan else { return Ok(plan) };
    let Some(groups) = find_aggregation(&list.input) else { return Ok(plan) };
    let mut calls = Vec::new();
    let mut widen = |part: Expr| {
        // The result of rounding is a double anyway.
        if matches!(&part, Expr::ScalarFunction(call)
            if is_rounding(call) && call.args.iter().any(|arg| converted_column(arg).is_some()))
        {
            return Ok(Transformed::new(part, false, TreeNodeRecursion::Jump));
        }
        let column = converted_column(&part)
            .filter(|column| matches!(class_of(column), NumberClass::Sum | NumberClass::BigAverage));
        let Some(call) = column.and_then(|column| widen_call(groups, column)) else { return Ok(Transformed::no(part)) };
        let name = format!("__wide_{}", calls.len());
        calls.push(call.alias(&name));
        Ok(Transformed::yes(Expr::Column(Column::new_unqualified(name))))
    };
    for expr in &mut list.expr {
        *expr = std::mem::take(expr).transform_down(&mut widen)?.data;
    }
    if !calls.is_empty() {
        list.input = Arc::new(add_calls(&list.input, &calls)?);
    }
    Ok(plan)
}

fn converted_column(expr: &Expr) -> Option<&Column> {
    match expr {
        Expr::ScalarFunction(call) if call.name() == NAME => call.args.first()?.try_as_col(),
        _ => None,
    }
}

/// Returns the aggregate that produces `column`, with its argument cast to a numeric, if it is a sum or an average of
/// integers.
fn widen_call(groups: &Aggregate, column: &Column) -> Option<Expr> {
    let keys = groups.schema.fields().len() - groups.aggr_expr.len();
    let at = groups.schema.maybe_index_of_column(column)?.checked_sub(keys)?;
    let Expr::AggregateFunction(mut call) = groups.aggr_expr[at].clone() else { return None };
    let ("sum" | "avg", [value]) = (call.func.name(), call.params.args.as_mut_slice()) else { return None };
    if !crate::plan::coerce::fields::type_of(value, groups.input.schema()).ok()?.is_integer() {
        return None;
    }
    *value = cast_to(std::mem::take(value), INTEGER.arrow());
    Some(Expr::AggregateFunction(call))
}
