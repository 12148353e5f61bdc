//! Applies [`memoize`] to the expressions that are evaluated for each stored row.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::physical_expr::PhysicalExprRef;
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode, PhysicalGroupBy};
use datafusion::physical_plan::filter::{FilterExec, FilterExecBuilder};
use datafusion::physical_plan::projection::ProjectionExec;
use model::scan::ScanRequest;

use crate::exec::memoized::memoize;
use crate::exec::scan::VgroupScanExec;

type Plan = Arc<dyn ExecutionPlan>;

/// The rule. It runs before DataFusion's, because a wrapped expression hides its sort order.
pub(crate) fn memoize_expressions(node: Plan) -> Result<Transformed<Plan>> {
    Ok(rewrite_operator(&node)?.map_or(Transformed::no(node), Transformed::yes))
}

fn has_stored_rows(plan: &Plan) -> bool {
    match plan.downcast_ref::<VgroupScanExec>() {
        Some(scan) => matches!(scan.requests(), [(_, ScanRequest::Rows(_)), ..]),
        None => {
            !plan.is::<AggregateExec>() && plan.fetch().is_none() && plan.children().into_iter().any(has_stored_rows)
        }
    }
}

/// Returns a copy of a filter, projection or partial aggregation with memoized expressions, or `None` if none changes.
fn rewrite_operator(plan: &Plan) -> Result<Option<Plan>> {
    let input = match plan.children()[..] {
        [input] if has_stored_rows(input) => Arc::clone(input),
        _ => return Ok(None),
    };

    let schema = input.schema();
    let is_changed = std::cell::Cell::new(false);
    let rewrite = |expr: &PhysicalExprRef| {
        memoize(expr, &schema).inspect(|new| is_changed.set(is_changed.get() || !Arc::ptr_eq(new, expr)))
    };

    if let Some(filter) = plan.downcast_ref::<FilterExec>() {
        let builder = FilterExecBuilder::from(filter).with_predicate(rewrite(filter.predicate())?);
        return is_changed.get().then(|| Ok(Arc::new(builder.build()?) as _)).transpose();
    }

    if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
        let items = projection
            .expr()
            .iter()
            .map(|item| Ok((rewrite(&item.expr)?, item.alias.clone())))
            .collect::<Result<Vec<_>>>()?;
        return is_changed
            .get()
            .then(|| Ok(Arc::new(ProjectionExec::try_new_with_schema_metadata(items, input, &plan.schema())?) as _))
            .transpose();
    }

    let Some(aggregate) = plan.downcast_ref().filter(|aggregate| is_simple_partial(aggregate)) else { return Ok(None) };
    let rewrite_call = |call: &Arc<AggregateFunctionExpr>| {
        let args = call.expressions().iter().map(rewrite).collect::<Result<_>>()?;
        Ok(call.with_new_expressions(args, Vec::new()).map_or_else(|| Arc::clone(call), Arc::new))
    };
    let keys = aggregate
        .group_expr()
        .expr()
        .iter()
        .map(|(key, name)| Ok((rewrite(key)?, name.clone())))
        .collect::<Result<Vec<_>>>()?;
    let keys = if keys.is_empty() { aggregate.group_expr().clone() } else { PhysicalGroupBy::new_single(keys) };
    let calls = aggregate.aggr_expr().iter().map(rewrite_call).collect::<Result<_>>()?;
    let filters =
        aggregate.filter_expr().iter().map(|filter| filter.as_ref().map(rewrite).transpose()).collect::<Result<_>>()?;
    let build =
        || AggregateExec::try_new(AggregateMode::Partial, keys, calls, filters, input, aggregate.input_schema());
    is_changed.get().then(|| Ok(Arc::new(build()?) as _)).transpose()
}

/// Returns whether this is the first phase of an aggregation without grouping sets, a limit, or ORDER BY in a call.
pub(super) fn is_simple_partial(aggregate: &AggregateExec) -> bool {
    *aggregate.mode() == AggregateMode::Partial
        && !aggregate.group_expr().has_grouping_set()
        && aggregate.limit_options().is_none()
        && aggregate.aggr_expr().iter().all(|call| call.order_bys().is_empty())
}
