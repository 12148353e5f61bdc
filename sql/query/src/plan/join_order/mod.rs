//! Chooses the order of joins, and the side that each holds in memory. DataFusion joins tables in the written order.
//!
//! Start reading at [`order_joins`].

mod estimate;
mod graph;
pub(super) mod ranked;

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{JoinType, Result};
use datafusion::logical_expr::{Expr, Join, LogicalPlan, Projection};
use datafusion::optimizer::OptimizerRule;
use datafusion::optimizer::optimize_projections::OptimizeProjections;

use super::runtime::query_state::QueryState;
use super::scans::all_nodes;
use super::sharing::Barrier;
use crate::tree::{PlanTree, Tree};
use estimate::Estimate;
use graph::JoinGraph;

/// The most rows for which all threads share one hash table. A single thread builds it.
const SHARED_BUILD_ROWS_MAX: f64 = 1e6;
/// The most rows that a join may hold or return, by estimate, in a plan that runs on one thread.
const SMALL_JOIN_ROWS_MAX: f64 = 5000.0;

/// Returns whether the size of each part of a plan can be estimated, and the sides of its joins chosen.
pub(super) fn is_supported(plan: &LogicalPlan) -> bool {
    use LogicalPlan::{Extension, RecursiveQuery};
    let is_mark_join = |node: &LogicalPlan| {
        matches!(node, LogicalPlan::Join(Join { join_type: JoinType::LeftMark | JoinType::RightMark, .. }))
    };
    let is_known =
        |node: &LogicalPlan| !matches!(node, Extension(_) | RecursiveQuery(_)) || Barrier::find(node).is_some();
    all_nodes(plan, |node| is_known(node) && !is_mark_join(node)) && !super::asof_join::has_asof_join(plan)
}

/// Rewrites the joins of an optimized plan. `tables` has the size of the table of each numbered scan.
pub(super) fn order_joins(state: &mut QueryState, plan: LogicalPlan, tables: &[f64]) -> Result<LogicalPlan> {
    let plan = OptimizeProjections::new().rewrite(reorder(plan, tables)?, state)?.data;
    state.keep_join_sides(all_nodes(&plan, |node| match node {
        LogicalPlan::Join(join) => Estimate::of_plan(&join.left, tables).rows <= SHARED_BUILD_ROWS_MAX,
        _ => true,
    }));
    Ok(plan)
}

/// Returns whether all joins of a plan have few rows. The keys of one side then select those of the other.
pub(super) fn are_joins_small(plan: &LogicalPlan, tables: &[f64]) -> bool {
    let is_small = |plan: &LogicalPlan| Estimate::of_plan(plan, tables).rows <= SMALL_JOIN_ROWS_MAX;
    all_nodes(plan, |node| match node {
        LogicalPlan::Join(join) => !join.on.is_empty() && is_small(node) && is_small(&join.left),
        // The keys of a join may not reach the scans below these.
        LogicalPlan::Aggregate(_) | LogicalPlan::Window(_) | LogicalPlan::Sort(_) => {
            node.inputs().into_iter().all(is_small)
        }
        _ => true,
    })
}

fn reorder(plan: LogicalPlan, tables: &[f64]) -> Result<LogicalPlan> {
    let columns = plan.schema().columns();
    let reorder_input = |input| reorder(input, tables).map(Transformed::yes);
    let joined = match JoinGraph::collect(&plan) {
        Some(mut graph) => {
            graph.inputs = graph.inputs.into_iter().map(|input| reorder(input, tables)).collect::<Result<_>>()?;
            graph.build(tables)?
        }
        None => match plan.rewrite_subqueries(reorder_input)?.data.map_children(reorder_input).data()? {
            LogicalPlan::Join(join) if should_swap(&join, tables) => swap_sides(join)?,
            other => return Ok(other),
        },
    };
    Projection::try_new(columns.into_iter().map(Expr::Column).collect(), Arc::new(joined)).map(LogicalPlan::Projection)
}

fn should_swap(join: &Join, tables: &[f64]) -> bool {
    !join.null_aware && Estimate::of_plan(&join.left, tables).rows > Estimate::of_plan(&join.right, tables).rows
}

fn swap_sides(join: Join) -> Result<LogicalPlan> {
    let Join { left, right, on, filter, join_type, join_constraint, null_equality, .. } = join;
    let on = on.into_iter().map(|(left, right)| (right, left)).collect();
    Join::try_new(right, left, on, filter, join_type.swap(), join_constraint, null_equality, false)
        .map(LogicalPlan::Join)
}
