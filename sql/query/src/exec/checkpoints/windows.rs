//! Stops a window function between two rows. It can read its whole frame for each row, and its whole partition for one
//! batch of output.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::compute::SortOptions;
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::function::{
    AccumulatorArgs, ExpressionArgs, PartitionEvaluatorArgs, StateFieldsArgs, WindowUDFFieldArgs,
};
use datafusion::logical_expr::window_state::WindowAggState;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, Expr, LimitEffect, LogicalPlan, PartitionEvaluator, ReversedUDAF,
    ReversedUDWF, SetMonotonicity, Signature, WindowFunctionDefinition, WindowUDF, WindowUDFImpl,
};
use datafusion::physical_expr::PhysicalExprRef;

use crate::tree::{PlanTree, Tree, rewrite_expressions};
use sql_context::memory::query_context::check_cancelled;

/// Adds the checks to all window functions of a plan that read other rows.
pub(crate) fn check_frames(plan: LogicalPlan) -> Result<LogicalPlan> {
    let add_check = |mut expr: Expr| {
        let Expr::WindowFunction(call) = &mut expr else { return Ok(Transformed::no(expr)) };
        match &mut call.fun {
            WindowFunctionDefinition::AggregateUDF(function) => *function = check_aggregate(Arc::clone(function)),
            WindowFunctionDefinition::WindowUDF(function) => *function = check_window_function(Arc::clone(function)),
        }
        Ok(Transformed::yes(expr))
    };
    plan.rewrite_nodes_up(|node| match node {
        LogicalPlan::Window(_) => rewrite_expressions(node, |_| true, |expr| expr.transform_up(add_check)),
        _ => Ok(Transformed::no(node)),
    })
    .data()
}

/// Returns the form of an aggregate that runs over a window.
pub(crate) fn check_aggregate(function: Arc<AggregateUDF>) -> Arc<AggregateUDF> {
    Arc::new(Checked(function).into())
}

/// Returns the form of a window function that runs.
pub(crate) fn check_window_function(function: Arc<WindowUDF>) -> Arc<WindowUDF> {
    let searches_rows = matches!(function.name(), "first_value" | "last_value" | "nth_value" | "lag" | "lead");
    if searches_rows { Arc::new(Checked(function).into()) } else { function }
}

/// A function, or its state, that checks for cancellation before it returns the value of a row.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Checked<T>(T);

/// Implements methods by calling those of the wrapped value.
macro_rules! forward_to_inner {
    ($($method:ident($($name:ident: $type:ty),*) -> $output:ty;)+) => {$(
        fn $method(&self, $($name: $type),*) -> $output {
            self.0.$method($($name),*)
        }
    )+};
}

impl AggregateUDFImpl for Checked<Arc<AggregateUDF>> {
    forward_to_inner! {
        name() -> &str;
        signature() -> &Signature;
        coerce_types(types: &[DataType]) -> Result<Vec<DataType>>;
        return_type(types: &[DataType]) -> Result<DataType>;
        return_field(fields: &[FieldRef]) -> Result<FieldRef>;
        is_nullable() -> bool;
        state_fields(args: StateFieldsArgs<'_>) -> Result<Vec<FieldRef>>;
        default_value(data_type: &DataType) -> Result<ScalarValue>;
    }

    fn accumulator(&self, args: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(Checked(self.0.accumulator(args)?)))
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(Checked(self.0.create_sliding_accumulator(args)?)))
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        match self.0.reverse_udf() {
            ReversedUDAF::Reversed(function) => ReversedUDAF::Reversed(check_aggregate(function)),
            other => other,
        }
    }

    fn set_monotonicity(&self, data_type: &DataType) -> SetMonotonicity {
        self.0.inner().set_monotonicity(data_type)
    }
}

impl Accumulator for Checked<Box<dyn Accumulator>> {
    forward_to_inner! {
        size() -> usize;
        supports_retract_batch() -> bool;
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        check_cancelled()?;
        self.0.evaluate()
    }

    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.0.update_batch(values)
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.0.retract_batch(values)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.0.state()
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.0.merge_batch(states)
    }
}

impl WindowUDFImpl for Checked<Arc<WindowUDF>> {
    forward_to_inner! {
        name() -> &str;
        signature() -> &Signature;
        coerce_types(types: &[DataType]) -> Result<Vec<DataType>>;
        expressions(args: ExpressionArgs<'_>) -> Vec<PhysicalExprRef>;
        field(args: WindowUDFFieldArgs<'_>) -> Result<FieldRef>;
        sort_options() -> Option<SortOptions>;
    }

    fn partition_evaluator(&self, args: PartitionEvaluatorArgs<'_>) -> Result<Box<dyn PartitionEvaluator>> {
        Ok(Box::new(Checked(self.0.partition_evaluator_factory(args)?)))
    }

    fn reverse_expr(&self) -> ReversedUDWF {
        match self.0.reverse_expr() {
            ReversedUDWF::Reversed(function) => ReversedUDWF::Reversed(check_window_function(function)),
            other => other,
        }
    }

    fn limit_effect(&self, args: &[PhysicalExprRef]) -> LimitEffect {
        self.0.inner().limit_effect(args)
    }
}

impl PartitionEvaluator for Checked<Box<dyn PartitionEvaluator>> {
    forward_to_inner! {
        get_range(row: usize, rows: usize) -> Result<Range<usize>>;
        is_causal() -> bool;
        supports_bounded_execution() -> bool;
        uses_window_frame() -> bool;
    }

    fn evaluate(&mut self, values: &[ArrayRef], frame: &Range<usize>) -> Result<ScalarValue> {
        check_cancelled()?;
        self.0.evaluate(values, frame)
    }

    fn evaluate_all(&mut self, values: &[ArrayRef], rows: usize) -> Result<ArrayRef> {
        self.0.evaluate_all(values, rows)
    }

    fn memoize(&mut self, state: &mut WindowAggState) -> Result<()> {
        self.0.memoize(state)
    }
}
