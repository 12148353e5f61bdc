//! Finds the operators that need only the best rows of each group, and follows that demand down to a join.
//!
//! They are a filter on `row_number()`, which is what a correlated LIMIT becomes, DISTINCT ON, `min` and `max`.

use std::sync::Arc;

use datafusion::arrow::compute::SortOptions;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr, Column, Literal};
use datafusion::physical_expr::window::StandardWindowExpr;
use datafusion::physical_expr::{PhysicalExprRef, PhysicalSortExpr, split_conjunction};
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowUDFExpr};

use super::{Plan, replace_columns};

/// The best `rows` rows of each group, and those that tie with them.
#[derive(Clone)]
pub(super) struct BestRows {
    pub(super) groups: Vec<PhysicalExprRef>,
    pub(super) order: PhysicalSortExpr,
    pub(super) rows: usize,
}

/// The rows of an operator's output that are needed.
#[derive(Clone)]
pub(super) enum Demand {
    /// Those in which the column at this position is at most `rows`.
    Rank {
        column: usize,
        rows: usize,
    },
    Best(BestRows),
}

impl Demand {
    pub(super) fn into_best_rows(self) -> Option<BestRows> {
        if let Self::Best(best_rows) = self { Some(best_rows) } else { None }
    }

    /// Returns what `plan` needs of its input, given what is needed of `plan`.
    pub(super) fn pass_down(demand: Option<&Self>, plan: &Plan) -> Option<Self> {
        if let Some(filter) = plan.downcast_ref::<FilterExec>() {
            return list_conditions(filter.predicate()).into_iter().find_map(find_rank_limit);
        }
        if let Some(aggregate) = plan.downcast_ref::<AggregateExec>() {
            return find_aggregated_rows(aggregate).map(Self::Best);
        }
        if let (Some(window), Self::Rank { column, rows }) = (plan.downcast_ref(), demand?) {
            return find_ranked_rows(window, *column, *rows).map(Self::Best);
        }

        let projection: &ProjectionExec = plan.downcast_ref()?;
        let inline = |expr| replace_columns(expr, |column| Some(Arc::clone(&projection.expr()[column.index()].expr)));
        Some(match demand? {
            Self::Rank { column, rows } => {
                Self::Rank { column: find_rank_column(&projection.expr()[*column].expr)?, rows: *rows }
            }
            Self::Best(BestRows { groups, order, rows }) => Self::Best(BestRows {
                groups: groups.iter().map(inline).collect::<Option<_>>()?,
                order: PhysicalSortExpr::new(inline(&order.expr)?, order.options),
                rows: *rows,
            }),
        })
    }
}

/// Returns the AND terms of a predicate, also of one that is hidden from DataFusion in `IS NOT DISTINCT FROM true`.
fn list_conditions(predicate: &PhysicalExprRef) -> Vec<&PhysicalExprRef> {
    let is_true =
        |expr: &PhysicalExprRef| expr.downcast_ref::<Literal>().is_some_and(|literal| *literal.value() == true.into());
    match predicate.downcast_ref::<BinaryExpr>() {
        Some(test) if *test.op() == Operator::IsNotDistinctFrom && is_true(test.right()) => {
            split_conjunction(test.left())
        }
        _ => split_conjunction(predicate),
    }
}

/// Recognizes `column <= n`, `column < n` and `column = n`.
fn find_rank_limit(condition: &PhysicalExprRef) -> Option<Demand> {
    let comparison: &BinaryExpr = condition.downcast_ref()?;
    let bound = match comparison.right().downcast_ref::<Literal>()?.value() {
        ScalarValue::Int64(Some(bound)) => usize::try_from(*bound).ok()?,
        ScalarValue::UInt64(Some(bound)) => usize::try_from(*bound).ok()?,
        _ => return None,
    };
    let rows = match comparison.op() {
        Operator::LtEq | Operator::Eq => bound,
        Operator::Lt => bound.checked_sub(1)?,
        _ => return None,
    };
    Some(Demand::Rank { column: find_rank_column(comparison.left())?, rows })
}

/// Returns the position of the column that an expression is, or casts to another integer type.
fn find_rank_column(expr: &PhysicalExprRef) -> Option<usize> {
    let cast = expr.downcast_ref::<CastExpr>().filter(|cast| cast.cast_type().is_integer());
    Some(cast.map_or(expr, CastExpr::expr).downcast_ref::<Column>()?.index())
}

fn find_ranked_rows(window: &BoundedWindowAggExec, column: usize, rows: usize) -> Option<BestRows> {
    // A second window function would be affected by the omitted rows.
    let [call] = window.window_expr() else { return None };
    let function = call.as_any().downcast_ref::<StandardWindowExpr>()?.get_standard_func_expr();
    let name = function.as_any().downcast_ref::<WindowUDFExpr>()?.fun().name();
    let is_rank = matches!(name, "row_number" | "rank") && column == window.input().schema().fields().len();

    let groups = call.partition_by().to_vec();
    let order = call.order_by().iter().find(|key| !groups.contains(&key.expr))?.clone();
    is_rank.then_some(BestRows { groups, order, rows })
}

fn find_aggregated_rows(aggregate: &AggregateExec) -> Option<BestRows> {
    if *aggregate.mode() != AggregateMode::Partial || !aggregate.group_expr().is_single() {
        return None;
    }
    // A FILTER that treats all partners of a row alike does no harm, and neither does such a key.
    let keys = aggregate.group_expr().input_exprs();
    let groups = keys.iter().chain(aggregate.filter_expr().iter().flatten()).cloned().collect();

    let mut orders = aggregate.aggr_expr().iter().map(|call| find_deciding_order(call, &keys));
    let order = orders.next()??;
    orders.all(|other| other.as_ref() == Some(&order)).then_some(BestRows { groups, order, rows: 1 })
}

/// Returns the order whose first row decides the result of a call.
fn find_deciding_order(call: &AggregateFunctionExpr, keys: &[PhysicalExprRef]) -> Option<PhysicalSortExpr> {
    match call.fun().name() {
        name @ ("min" | "max") => {
            let options = SortOptions { descending: name == "max", nulls_first: false };
            Some(PhysicalSortExpr::new(call.expressions().pop()?, options))
        }
        "first_value" if !call.ignore_nulls() => call.order_bys().iter().find(|key| !keys.contains(&key.expr)).cloned(),
        _ => None,
    }
}
