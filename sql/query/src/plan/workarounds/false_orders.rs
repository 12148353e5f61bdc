//! Hides sort orders that DataFusion's operators report but do not have, so that the sorts above them are not removed.
//!
//! A join appends the order of one side to that of the other, which is wrong when keys repeat. A window operator
//! reports a running `min` or `max` as sorted, which is wrong when some of its values are NULL. An outer join keeps
//! the constants of a side that it pads with NULL. An outer merge join with a filter returns its last rows too early.
//!
//! Without this module, the SQL case `query/planner_sorts_and_joins` fails at:
//!
//! ```sql
//! SELECT b.k, a.v FROM (SELECT * FROM r ORDER BY v LIMIT 9) a JOIN (SELECT * FROM r ORDER BY k LIMIT 9) b ON a.k =
//! b.k ORDER BY 1, 2
//! ```

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{JoinType, Result};
use datafusion::logical_expr::SetMonotonicity;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::window::{PlainAggregateWindowExpr, SlidingAggregateWindowExpr, WindowExpr};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::joins::{HashJoinExec, NestedLoopJoinExec, SortMergeJoinExec};
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec};

use super::fence::{VisibleOrder, add_fence};
use crate::plan::rule_wrapper::{PhysicalRule, wrap_physical_rule};
use crate::tree::Tree;

/// Wraps DataFusion's rule that inserts sorts, hiding the sort orders that joins and window operators wrongly claim to
/// have. The rule would otherwise omit sorts that are needed. Returns other rules unchanged.
pub(crate) fn hide_false_orders(rule: PhysicalRule) -> PhysicalRule {
    wrap_physical_rule(rule, "EnsureRequirements", |rule, plan, config| {
        // The fences stay in the plan, because a sort checks the order of its input again when it runs.
        let fenced = plan.transform_up(|node| match find_true_order(&node)? {
            VisibleOrder::All => Ok(Transformed::no(node)),
            order => Ok(Transformed::yes(add_fence(node, order, true))),
        })?;
        rule.optimize(fenced.data, config)
    })
}

fn find_true_order(node: &Arc<dyn ExecutionPlan>) -> Result<VisibleOrder> {
    if has_false_equalities(node) {
        return Ok(VisibleOrder::None);
    }
    if let Some(join) = node.downcast_ref::<SortMergeJoinExec>() {
        return Ok(match join.join_type() {
            JoinType::Left if join.filter().is_some() => VisibleOrder::None,
            JoinType::Inner | JoinType::Left => VisibleOrder::FirstChild,
            JoinType::Right => VisibleOrder::None,
            _ => VisibleOrder::All,
        });
    }
    if let Some(join) = node.downcast_ref::<HashJoinExec>() {
        let appends_order =
            matches!(join.join_type(), JoinType::Inner | JoinType::Right) && may_be_sorted(join.left())?;
        return Ok(if appends_order { VisibleOrder::None } else { VisibleOrder::All });
    }
    let bounded = node.downcast_ref::<BoundedWindowAggExec>().map(BoundedWindowAggExec::window_expr);
    let windows = bounded.or_else(|| node.downcast_ref::<WindowAggExec>().map(WindowAggExec::window_expr));
    let has_false_order = windows.unwrap_or_default().iter().any(is_reported_sorted);
    Ok(if has_false_order { VisibleOrder::FirstChild } else { VisibleOrder::All })
}

/// Returns whether `node` is an outer join that reports equalities which do not hold for its unmatched rows.
fn has_false_equalities(node: &Arc<dyn ExecutionPlan>) -> bool {
    let join_type = (node.downcast_ref().map(HashJoinExec::join_type))
        .or_else(|| node.downcast_ref().map(NestedLoopJoinExec::join_type))
        .copied()
        .or_else(|| node.downcast_ref().map(SortMergeJoinExec::join_type));
    let padded_sides = match join_type {
        Some(JoinType::Left) => 1..2,
        Some(JoinType::Right) => 0..1,
        Some(JoinType::Full) => 0..2,
        _ => return false,
    };
    // Equal columns become NULL together.
    let has_other_equalities = |plan: &Arc<dyn ExecutionPlan>| {
        let known = plan.properties().equivalence_properties();
        !known.constants().is_empty()
            || known.eq_group().iter().any(|class| class.iter().any(|member| !member.is::<Column>()))
    };
    has_other_equalities(node) && node.children()[padded_sides].iter().copied().any(has_other_equalities)
}

/// Returns whether the output of `plan` may end up sorted once DataFusion has added sorts, because one of its operators
/// produces or requires a sort order.
fn may_be_sorted(plan: &Arc<dyn ExecutionPlan>) -> Result<bool> {
    plan.exists(|node| {
        Ok(node.properties().output_ordering().is_some() || node.required_input_ordering().iter().any(Option::is_some))
    })
}

fn is_reported_sorted(window: &Arc<dyn WindowExpr>) -> bool {
    let frame = window.get_window_frame();
    let plain = window.as_any().downcast_ref().map(PlainAggregateWindowExpr::get_aggregate_expr);
    let aggregate =
        plain.or_else(|| window.as_any().downcast_ref().map(SlidingAggregateWindowExpr::get_aggregate_expr));
    let is_whole_partition = frame.start_bound.is_unbounded() && frame.end_bound.is_unbounded();
    !is_whole_partition
        && aggregate.is_some_and(|aggregate| aggregate.set_monotonicity() != SetMonotonicity::NotMonotonic)
}
