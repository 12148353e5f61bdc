//! Plans aggregates with DISTINCT so that they can spill, as [`crate::exec::distinct`] describes.
//!
//! DataFusion has already turned a lone distinct aggregate into a second GROUP BY.

use std::sync::Arc;

use arrow::datatypes::{Schema, SchemaRef};
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::AggregateUDF;
use datafusion::physical_expr::PhysicalExprRef;
use datafusion::physical_expr::aggregate::{AggregateExprBuilder, AggregateFunctionExpr};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use datafusion::physical_plan::{ExecutionPlan, InputOrderMode, replace_children_if_necessary};

use crate::exec::distinct::{DistinctStatesExec, ValueRowsExec, sets};
use crate::exec::run_aggregate::RunAggregateExec;

type Plan = Arc<dyn ExecutionPlan>;

/// The functions that duplicates affect, but neither NULLs nor the order of the values.
const FUNCTIONS: [&str; 8] = ["count", "sum", "avg", "bit_xor", "var", "var_pop", "stddev", "stddev_pop"];

fn is_distinct(call: &AggregateFunctionExpr) -> bool {
    call.is_distinct() && call.expressions().len() == 1 && FUNCTIONS.contains(&call.fun().name())
}

/// The rule that inserts the operators between the phases of an aggregation. It needs the phases next to each other, so
/// it precedes all rules that move or replace them.
pub(crate) fn divide_aggregation(node: Plan) -> Result<Transformed<Plan>> {
    let phases = node.downcast_ref::<AggregateExec>().and_then(|last| {
        let first = last.input().downcast_ref::<AggregateExec>()?;
        let applies = *first.mode() == AggregateMode::Partial && first.aggr_expr().iter().any(|call| is_distinct(call));
        applies.then_some((first, last))
    });
    let divided = phases.map(|(first, last)| insert_operators(first, last)).transpose()?;
    Ok(divided.map_or(Transformed::no(node), Transformed::yes))
}

fn insert_operators(first: &AggregateExec, last: &AggregateExec) -> Result<Plan> {
    let rows = first.input_schema();
    let key_count = first.group_expr().num_group_exprs();
    let mut first_calls = first.aggr_expr().to_vec();
    let mut last_calls = last.aggr_expr().to_vec();
    let mut distinct_calls = Vec::new();
    let mut column = key_count;
    for (partial, call) in first_calls.iter_mut().zip(&mut last_calls) {
        if is_distinct(call) {
            *partial = build_call(sets::function(), call.expressions(), call.name(), &rows)?;
            *call = build_call(Arc::new(call.fun().clone()), call.expressions(), call.name(), &rows)?;
            distinct_calls.push((column, Arc::clone(call)));
        }
        column += partial.state_fields()?.len();
    }

    let groups = first.group_expr().clone();
    let filters = first.filter_expr().to_vec();
    let input = Arc::clone(first.input());
    let first = AggregateExec::try_new(AggregateMode::Partial, groups, first_calls, filters, input, rows)?;
    let set_columns = distinct_calls.iter().map(|(column, _)| *column).collect();
    let values = ValueRowsExec::new(Arc::new(first), key_count, set_columns);

    let schema = values.schema();
    let on_values = distinct_calls.iter().map(|(column, call)| {
        let argument: PhysicalExprRef = Arc::new(Column::new(schema.field(*column).name(), *column));
        build_call(Arc::new(call.fun().clone()), vec![argument], call.name(), &schema)
    });
    let mut fields = schema.fields()[..key_count].to_vec();
    let mut empty_states = Vec::new();
    for call in &last_calls {
        fields.extend(call.state_fields()?.iter().map(|field| Arc::new(field.as_ref().clone().with_nullable(true))));
        empty_states.extend(call.create_accumulator()?.state()?);
    }
    let states = DistinctStatesExec::new(
        Arc::new(values),
        on_values.collect::<Result<_>>()?,
        empty_states,
        *last.mode() == AggregateMode::FinalPartitioned,
        Arc::new(Schema::new(fields)),
    );
    replace_children_if_necessary(Arc::new(last.with_new_aggr_exprs(last_calls)), vec![Arc::new(states)])
}

fn build_call(
    function: Arc<AggregateUDF>,
    args: Vec<PhysicalExprRef>,
    name: &str,
    input: &SchemaRef,
) -> Result<Arc<AggregateFunctionExpr>> {
    AggregateExprBuilder::new(function, args).schema(Arc::clone(input)).alias(name).build().map(Arc::new)
}

/// The rule that lets the first phase pass its sets on when memory is short. DataFusion's operator would fail instead
/// if it has no keys, or if its input is sorted by them. This follows the rules that sort the input.
pub(crate) fn release_sets_early(node: Plan) -> Result<Transformed<Plan>> {
    let aggregate = node.downcast_ref::<AggregateExec>().filter(|aggregate| {
        let groups = aggregate.group_expr();
        let has_one_open_group = groups.is_empty() || *aggregate.input_order_mode() == InputOrderMode::Sorted;
        has_one_open_group && groups.is_single() && aggregate.aggr_expr().iter().any(|call| sets::collects_sets(call))
    });
    let replacement = aggregate.map(|aggregate| Arc::new(RunAggregateExec::from_partial(aggregate)) as Plan);
    Ok(replacement.map_or(Transformed::no(node), Transformed::yes))
}
