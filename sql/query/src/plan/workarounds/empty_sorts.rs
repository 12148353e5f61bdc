//! Gives a column to the input of a window or an aggregate that sorts rows without reading any.
//!
//! DataFusion cannot sort a batch without columns, so `SELECT row_number() OVER (ORDER BY random()) FROM t` fails.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::logical_expr::expr::Sort;
use datafusion::logical_expr::{Expr, LogicalPlan, Projection, lit};

use crate::tree::PlanTree;

/// Returns whether a node of this optimized plan needs [`add_columns`].
pub(in crate::plan) fn is_needed(plan: &LogicalPlan) -> bool {
    plan.any_node(sorts_empty_rows)
}

pub(in crate::plan) fn add_columns(plan: LogicalPlan) -> Result<LogicalPlan> {
    plan.rewrite_nodes_up(|node| {
        if !sorts_empty_rows(&node) {
            return Ok(Transformed::no(node));
        }
        let input = Projection::try_new(vec![lit(true).alias("__row")], Arc::new(node.inputs()[0].clone()))?;
        let widened = node.with_new_exprs(node.expressions(), vec![LogicalPlan::Projection(input)])?;
        // A window also returns the columns of its input.
        let outputs = Projection::new_from_schema(Arc::new(widened), Arc::clone(node.schema()));
        Ok(Transformed::yes(LogicalPlan::Projection(outputs)))
    })
    .data()
}

fn sorts_empty_rows(node: &LogicalPlan) -> bool {
    let varies = |key: &Expr| key.as_literal().is_none();
    let has_order = |order: &[Sort]| order.iter().any(|key| varies(&key.expr));
    let sorts = |expr: &Expr| match expr {
        Expr::WindowFunction(call) => has_order(&call.params.order_by) || call.params.partition_by.iter().any(varies),
        Expr::AggregateFunction(call) => has_order(&call.params.order_by),
        _ => false,
    };
    matches!(node, LogicalPlan::Window(_) | LogicalPlan::Aggregate(_))
        && node.inputs()[0].schema().fields().is_empty()
        && node.any_expr(sorts)
}
