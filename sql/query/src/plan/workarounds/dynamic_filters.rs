//! Corrects the routing of a hash join's dynamic filter to the scans below it.
//!
//! DataFusion follows the filter's columns by name, so it can apply a filter on `b.id` to `a.id`. Here they are
//! followed by position. It also evaluates the filter below a sort, where it tells 0 from -0, unlike the join. Here
//! only scans receive it.
//!
//! Without this module, the SQL case `query/join_filter_columns` fails at:
//!
//! ```sql
//! SELECT count(*), max(f.id) FROM f JOIN d ON d.id = f.k LEFT JOIN e ON e.id = f.id JOIN d d2 ON d2.id = d.id
//! ```

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{JoinSide, JoinType, Result};
use datafusion::config::ConfigOptions;
use datafusion::physical_expr::expressions::{Column, DynamicFilterPhysicalExpr};
use datafusion::physical_expr::{PhysicalExprRef, split_conjunction};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::filter_pushdown::FilterPushdown;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::coop::CooperativeExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::joins::utils::build_join_schema;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::union::UnionExec;
use datafusion::physical_plan::{ExecutionPlan, replace_children_if_necessary};

use crate::exec::aggregate::VgroupAggregateExec;
use crate::exec::join_filter::list_system_keys;
use crate::exec::scan::VgroupScanExec;
use crate::plan::rule_wrapper::{PhysicalRule, wrap_physical_rule};
use crate::tree::Tree;
use sql_context::catalogs::scan::SystemScanExec;

/// Corrects DataFusion's rule for dynamic filters. Returns other rules unchanged.
pub(crate) fn route_by_position(rule: PhysicalRule) -> PhysicalRule {
    wrap_physical_rule(rule, "FilterPushdown(Post)", |_, plan, config| connect_filters(plan, config))
}

/// Gives each hash join a dynamic filter, and passes it to the scans that can apply it.
pub(crate) fn connect_filters(plan: Arc<dyn ExecutionPlan>, config: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
    route_filters(FilterPushdown::new_post_optimization().optimize(plan, config)?, Vec::new())
}

/// Replaces the dynamic filters of the scans in `plan`. `filters` apply to the plan's output.
fn route_filters(plan: Arc<dyn ExecutionPlan>, filters: Vec<PhysicalExprRef>) -> Result<Arc<dyn ExecutionPlan>> {
    if let Some(scan) = plan.downcast_ref::<VgroupScanExec>().filter(|scan| scan.has_dynamic_filters()) {
        return Ok(Arc::new(scan.with_dynamic_filters(filters)));
    }
    if let Some(groups) = plan.downcast_ref::<VgroupAggregateExec>().filter(|_| !filters.is_empty()) {
        return Ok(Arc::new(groups.with_dynamic_filters(filters)));
    }
    if let Some(scan) = plan.downcast_ref::<SystemScanExec>() {
        return Ok(Arc::new(scan.with_join_filters(filters, list_system_keys)));
    }
    if let Some(filter) = plan.downcast_ref::<FilterExec>()
        && split_conjunction(filter.predicate()).iter().all(|part| part.is::<DynamicFilterPhysicalExpr>())
    {
        return route_filters(Arc::clone(filter.input()), filters);
    }

    let mut children = Vec::new();
    for (input, child) in plan.children().into_iter().enumerate() {
        let mut passed: Vec<_> = filters.iter().filter_map(|filter| rewrite_filter(&plan, input, filter)).collect();
        if plan.is::<HashJoinExec>() && input == 1 {
            passed.extend(plan.dynamic_expressions_produced());
        }
        children.push(route_filters(Arc::clone(child), passed)?);
    }
    replace_children_if_necessary(plan, children)
}

/// Rewrites a filter on the output of `plan` as one on its child number `input`, if that is possible.
fn rewrite_filter(plan: &Arc<dyn ExecutionPlan>, input: usize, filter: &PhysicalExprRef) -> Option<PhysicalExprRef> {
    // A filter without columns would pass through any operator.
    let mut has_column = false;
    let mut is_complete = plan.fetch().is_none();
    let rewritten = Arc::clone(filter).transform_up(|expr| {
        let Some(column) = expr.downcast_ref::<Column>() else { return Ok(Transformed::no(expr)) };
        let source = find_source(plan, input, column.index());
        has_column = true;
        is_complete &= source.is_some();
        Ok(Transformed::yes(source.unwrap_or(expr)))
    });
    let rewritten = rewritten.ok()?.data;
    (has_column && is_complete && !rewritten.exists(|expr| Ok(expr.is_volatile_node())).ok()?).then_some(rewritten)
}

/// Returns the expression on the child `input` that can be filtered instead of the column `output` of `plan`.
pub(crate) fn find_source(plan: &Arc<dyn ExecutionPlan>, input: usize, output: usize) -> Option<PhysicalExprRef> {
    if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
        return Some(Arc::clone(&projection.expr().get(output)?.expr));
    }
    if let Some(aggregate) = plan.downcast_ref::<AggregateExec>() {
        let (key, _) = aggregate.group_expr().expr().get(output)?;
        return (aggregate.group_expr().is_single() && aggregate.limit_options().is_none()).then(|| Arc::clone(key));
    }
    let index = if let Some(join) = plan.downcast_ref::<HashJoinExec>() {
        find_join_source(join, [JoinSide::Left, JoinSide::Right][input], output)?
    } else if let Some(filter) = plan.downcast_ref::<FilterExec>() {
        filter.projection().as_ref().map_or(output, |columns| columns[output])
    } else {
        let keeps_columns = plan.is::<RepartitionExec>()
            || plan.is::<CoalescePartitionsExec>()
            || plan.is::<CooperativeExec>()
            || plan.is::<SortExec>()
            || plan.is::<UnionExec>();
        keeps_columns.then_some(output)?
    };
    Some(Arc::new(Column::new(plan.children()[input].schema().field(index).name(), index)))
}

/// Returns the position in `side` of a join's output column, unless the join can fill that side with NULLs.
fn find_join_source(join: &HashJoinExec, side: JoinSide, output: usize) -> Option<usize> {
    let (_, sources) = build_join_schema(&join.left().schema(), &join.right().schema(), join.join_type());
    let source = &sources[join.projection.as_ref().map_or(output, |columns| columns[output])];
    let is_padded = matches!(
        (join.join_type(), side),
        (JoinType::Full, _) | (JoinType::Left, JoinSide::Right) | (JoinType::Right, JoinSide::Left)
    );
    (source.side == side && !is_padded).then_some(source.index)
}
