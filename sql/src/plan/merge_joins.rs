//! Keeps the filter of a sort-merge join on the right columns.
//!
//! DataFusion pushes a projection below such a join without adjusting its filter. And the join passes its filter the left columns first,
//! which is not what the filter expects once the sides have been swapped.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::common::{JoinSide, Result};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::joins::SortMergeJoinExec;
use datafusion::physical_plan::joins::utils::JoinFilter;

use super::around::{PhysicalRule, around_physical};
use super::fence::{FenceExec, remove_fences};

/// Returns the rule, corrected if it is one of those two.
pub(super) fn keep_filters(rule: PhysicalRule) -> PhysicalRule {
    let rule = around_physical(rule, "ProjectionPushdown", |rule, plan, config| {
        if config.optimizer.prefer_hash_join {
            return rule.optimize(plan, config);
        }
        let fenced = plan.transform_up(|node| {
            let has_filter = node.downcast_ref::<SortMergeJoinExec>().is_some_and(|join| join.filter().is_some());
            Ok(if has_filter { Transformed::yes(FenceExec::over(node, true)) } else { Transformed::no(node) })
        })?;
        remove_fences(rule.optimize(fenced.data, config)?)
    });
    around_physical(rule, "join_selection", |rule, plan, config| {
        rule.optimize(plan, config)?.transform_up(put_left_first).data()
    })
}

fn put_left_first(node: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    let Some(join) = node.downcast_ref::<SortMergeJoinExec>() else { return Ok(Transformed::no(node)) };
    let Some(filter) = join.filter() else { return Ok(Transformed::no(node)) };
    let columns = filter.column_indices();
    let mut order: Vec<usize> = (0..columns.len()).collect();
    order.sort_by_key(|at| columns[*at].side != JoinSide::Left);
    let condition = Arc::clone(filter.expression()).transform_up(|part| {
        let moved = part
            .downcast_ref::<Column>()
            .and_then(|column| Some(Column::new(column.name(), order.iter().position(|at| *at == column.index())?)));
        Ok(moved.map_or(Transformed::no(part), |column| Transformed::yes(Arc::new(column) as _)))
    })?;
    let columns = order.iter().map(|at| columns[*at].clone()).collect();
    let filter = JoinFilter::new(condition.data, columns, Arc::new(filter.schema().project(&order)?));
    let (left, right) = (Arc::clone(join.left()), Arc::clone(join.right()));
    let (keys, directions) = (join.on().to_vec(), join.sort_options().to_vec());
    let join = SortMergeJoinExec::try_new(
        left,
        right,
        keys,
        Some(filter),
        join.join_type(),
        directions,
        join.null_equality(),
    )?;
    Ok(Transformed::yes(Arc::new(join)))
}
