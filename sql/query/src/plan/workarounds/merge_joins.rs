//! Corrects the filters of sort-merge joins.
//!
//! DataFusion pushes a projection below such a join without adjusting its filter. It also ignores a filter that has no
//! columns, and evaluates a filter on the NULLs of an outer join even if its columns are declared NOT NULL.
//!
//! Without this module, the SQL case `query/planner_sorts_and_joins` fails at:
//!
//! ```sql
//! SELECT count(*) FROM t a FULL JOIN t b ON a.v = b.v AND NULL::int = 1
//! ```

use std::sync::Arc;

use datafusion::arrow::datatypes::{Field, Schema};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{JoinSide, Result};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::joins::SortMergeJoinExec;
use datafusion::physical_plan::joins::utils::{ColumnIndex, JoinFilter};

use super::fence::{FenceExec, VisibleOrder, remove_fences};
use crate::plan::rules::rule_wrapper::{PhysicalRule, wrap_physical_rule};
use crate::tree::Tree;

/// Wraps DataFusion's join selection and projection pushdown rules so that they preserve the filters of sort-merge
/// joins. Returns other rules unchanged.
pub(crate) fn keep_filters(rule: PhysicalRule) -> PhysicalRule {
    let rule = wrap_physical_rule(rule, "join_selection", |rule, plan, config| {
        Ok(rule.optimize(plan, config)?.transform_up(complete_filter)?.data)
    });
    wrap_physical_rule(rule, "ProjectionPushdown", |rule, plan, config| {
        if config.optimizer.prefer_hash_join {
            return rule.optimize(plan, config);
        }
        let fenced = plan.transform_up(|node| {
            let has_filter = node.downcast_ref::<SortMergeJoinExec>().is_some_and(|join| join.filter().is_some());
            Ok(if has_filter {
                Transformed::yes(FenceExec::temporary(node, VisibleOrder::All))
            } else {
                Transformed::no(node)
            })
        })?;
        remove_fences(rule.optimize(fenced.data, config)?)
    })
}

/// Gives the filter of a sort-merge join at least one column, because DataFusion ignores a filter without any. Also
/// makes its columns nullable, because an outer join evaluates it on NULLs.
fn complete_filter(node: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    let Some(join @ SortMergeJoinExec { filter: Some(filter), .. }) = node.downcast_ref::<SortMergeJoinExec>() else {
        return Ok(Transformed::no(node));
    };
    let (columns, fields) = match filter.column_indices() {
        [] => (vec![ColumnIndex { index: 0, side: JoinSide::Left }], join.left.schema().project(&[0])?.fields),
        columns => (columns.to_vec(), filter.schema().fields.clone()),
    };
    let fields: Vec<Field> = fields.iter().map(|field| field.as_ref().clone().with_nullable(true)).collect();
    let mut join = join.clone();
    join.filter = Some(JoinFilter::new(Arc::clone(filter.expression()), columns, Arc::new(Schema::new(fields))));
    Ok(Transformed::yes(Arc::new(join)))
}
