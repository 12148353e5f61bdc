//! Keeps the filter of a sort-merge join on the right columns.
//!
//! DataFusion pushes a projection below such a join without adjusting its filter.

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::physical_plan::joins::SortMergeJoinExec;

use super::around::{PhysicalRule, around_physical};
use super::fence::{FenceExec, remove_fences};

/// Returns the rule, with fences above such joins if it is the one that pushes projections.
pub(super) fn keep_filters(rule: PhysicalRule) -> PhysicalRule {
    around_physical(rule, "ProjectionPushdown", |rule, plan, config| {
        if config.optimizer.prefer_hash_join {
            return rule.optimize(plan, config);
        }
        let fenced = plan.transform_up(|node| {
            let has_filter = node.downcast_ref::<SortMergeJoinExec>().is_some_and(|join| join.filter().is_some());
            Ok(if has_filter { Transformed::yes(FenceExec::over(node, true)) } else { Transformed::no(node) })
        })?;
        remove_fences(rule.optimize(fenced.data, config)?)
    })
}
