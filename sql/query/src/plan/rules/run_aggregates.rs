//! Substitutes [`RunAggregateExec`] for the partial aggregations whose keys are likely to come in runs, and
//! [`GroupSortExec`] for the sorts of groups.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::physical_expr::PhysicalExprRef;
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::windows::BoundedWindowAggExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties, InputOrderMode, Partitioning};
use model::scan::{Output, ScanRequest};

use super::memoize::is_simple_partial;
use crate::exec::distinct::sets::collects_sets;
use crate::exec::group_sort::GroupSortExec;
use crate::exec::memoized::MemoizedExpr;
use crate::exec::pass_through::{PassThroughExec, Purpose};
use crate::exec::run_aggregate::RunAggregateExec;
use crate::exec::scan::VgroupScanExec;
use crate::exec::streaming_window::WalkExec;
use crate::plan::workarounds::dynamic_filters::find_source;

type Plan = Arc<dyn ExecutionPlan>;

/// The rule. It runs after DataFusion's, which look for their own operator.
pub(crate) fn aggregate_by_runs(node: Plan) -> Result<Transformed<Plan>> {
    Ok(replace_aggregate(&node)
        .or_else(|| GroupSortExec::replace(&node))
        .map_or(Transformed::no(node), Transformed::yes))
}

fn replace_aggregate(plan: &Plan) -> Option<Plan> {
    let aggregate = plan.downcast_ref::<AggregateExec>().filter(|aggregate| is_simple_partial(aggregate))?;
    let input = aggregate.input();
    let keys = aggregate.group_expr().input_exprs();
    // The operators above may rely on an order, a constant or a partitioning, which the replacement does not declare.
    let has_properties = *aggregate.input_order_mode() != InputOrderMode::Linear
        || plan
            .equivalence_properties()
            .eq_group()
            .iter()
            .any(|class| class.iter().any(|member| member.is::<Column>()))
        || matches!(plan.output_partitioning(), Partitioning::Hash(..));
    if has_properties || keys.is_empty() || !keys.iter().all(|key| comes_in_runs(key, input)) {
        return None;
    }
    let is_supported = |function: &Arc<AggregateFunctionExpr>| {
        has_small_state(function) || collects_sets(function) || function.fun().name() == "__series_points"
    };
    aggregate.aggr_expr().iter().all(is_supported).then(|| Arc::new(RunAggregateExec::from_partial(aggregate)) as _)
}

/// Returns whether the state of a function has a fixed size.
pub(super) fn has_small_state(function: &AggregateFunctionExpr) -> bool {
    let is_fixed = |data_type: &arrow::datatypes::DataType| {
        data_type.is_primitive() || *data_type == arrow::datatypes::DataType::Boolean
    };
    function.groups_accumulator_supported()
        && function.state_fields().is_ok_and(|states| states.iter().all(|state| is_fixed(state.data_type())))
}

/// Returns whether an expression over the output of `plan` depends only on tags, segment columns and time windows.
fn comes_in_runs(expr: &PhysicalExprRef, plan: &Plan) -> bool {
    let Some(column) = expr.downcast_ref::<Column>() else {
        return expr.downcast_ref::<MemoizedExpr>().is_some_and(|memoized| memoized.windows.is_some())
            || !expr.is_volatile_node() && expr.children().into_iter().all(|part| comes_in_runs(part, plan));
    };
    if let Some(scan) = plan.downcast_ref::<VgroupScanExec>() {
        return match (scan.output(column.index()), scan.requests().first()) {
            (Some(Output::Column(id)), Some((_, ScanRequest::Rows(rows)))) => rows.relation.segments().contains(&id),
            (output, _) => matches!(output, Some(Output::Tag(_) | Output::TableName)),
        };
    }
    let children = plan.children();
    let source = |input| find_source(plan, input, column.index());
    let Some(last) = children.last().filter(|_| !plan.is::<AggregateExec>()) else { return false };
    match (source(children.len() - 1), plan.downcast_ref::<HashJoinExec>()) {
        _ if plan.schema().field(column.index()).data_type().is_nested() => false,
        (Some(source), _) => comes_in_runs(&source, last),
        // The partner of a row changes only with its key.
        (None, Some(join)) => join.on().iter().all(|(_, key)| comes_in_runs(key, last)),
        (None, None) => {
            let appends_columns = plan.is::<WalkExec>()
                || PassThroughExec::find_input(plan, Purpose::TableOrder).is_some()
                || plan.is::<BoundedWindowAggExec>();
            appends_columns && column.index() < last.schema().fields().len() && comes_in_runs(expr, last)
        }
    }
}
