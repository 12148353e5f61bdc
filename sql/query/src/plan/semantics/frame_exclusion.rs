//! Window frames with EXCLUDE, with the bounds of a [`LocalFrame`] or with a start that may pass the end, and
//! `nth_value` with a computed number. DataFusion lacks them all.
//!
//! Such a call is planned as an ordinary one, with EXCLUDE as a partition key. Once its types are final, it
//! becomes a function that receives the whole frame of each row and leaves out the excluded rows.

use std::hash::{Hash, Hasher};
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray};
use arrow::compute::{filter, partition};
use arrow::datatypes::{Field, FieldRef, Int64Type, Schema};
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::{NullTreatment, WindowFunction};
use datafusion::logical_expr::function::{PartitionEvaluatorArgs, WindowUDFFieldArgs};
use datafusion::logical_expr::{
    Accumulator, Expr, ExprSchemable, LogicalPlan, PartitionEvaluator, Signature, Volatility, WindowFrame,
    WindowFrameBound, WindowFunctionDefinition, WindowUDF, WindowUDFImpl, lit,
};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::aggregate::{AggregateExprBuilder, AggregateFunctionExpr};
use datafusion::physical_expr::expressions::{Column, Literal};
use model::error;

use super::local_frames::LocalFrame;
use crate::compat::windows::EXCLUSION_KEY;
use crate::plan::scans::all_nodes;
use crate::tree::rewrite_expressions;
use crate::tree::{PlanTree, Tree};
use sql_context::error::to_datafusion;
use sql_context::memory::query_context::check_cancelled;
use syntax::pgvalue::TimeZone;

/// The rows that EXCLUDE removes from a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Exclusion {
    NoOthers,
    CurrentRow,
    /// The current row and its peers.
    Group,
    /// The peers of the current row, but not that row.
    Ties,
}

fn parse_marker(key: &Expr) -> Option<Exclusion> {
    match key.as_literal()?.try_as_str()??.strip_prefix(EXCLUSION_KEY)? {
        "current" => Some(Exclusion::CurrentRow),
        "group" => Some(Exclusion::Group),
        "ties" => Some(Exclusion::Ties),
        _ => None,
    }
}

/// Replaces the window function calls of an analyzed plan that have such frames.
pub(crate) fn apply(plan: LogicalPlan, zone: TimeZone) -> Result<LogicalPlan> {
    if all_nodes(&plan, |node| !matches!(node, LogicalPlan::Window(_))) {
        return Ok(plan);
    }
    plan.rewrite_nodes_up(|node| {
        let LogicalPlan::Window(window) = &node else { return Ok(Transformed::no(node)) };
        let schema = Arc::clone(window.input.schema());
        let replace = |part| match part {
            Expr::WindowFunction(call) => replace_call(*call, &schema, zone).map(|call| Transformed::yes(call.into())),
            other => Ok(Transformed::no(other)),
        };
        rewrite_expressions(node, |part| matches!(part, Expr::WindowFunction(_)), |expr| expr.transform_up(replace))
    })
    .data()
}

fn replace_call(mut call: WindowFunction, schema: &DFSchema, zone: TimeZone) -> Result<WindowFunction> {
    let local_frame = LocalFrame::new(&call.params, schema, zone);
    let is_replaced =
        has_computed_number(&call, schema)? || local_frame.is_some() || may_be_inverted(&call.params.window_frame);
    let exclusion =
        call.params.partition_by.iter().find_map(parse_marker).or(is_replaced.then_some(Exclusion::NoOthers));
    let Some(exclusion) = exclusion else { return Ok(call) };
    let result = Expr::from(call.clone()).to_field(schema)?.1;
    let params = &mut call.params;
    params.partition_by.retain(|key| parse_marker(key).is_none());
    let is_aggregate = matches!(call.fun, WindowFunctionDefinition::AggregateUDF(_));
    if !is_aggregate && !matches!(call.fun.name(), "first_value" | "last_value" | "nth_value") {
        // The other functions do not depend on the frame.
        return Ok(call);
    }
    let is_distinct = std::mem::take(&mut params.distinct);
    let skips_nulls = params.null_treatment.take() == Some(NullTreatment::IgnoreNulls);
    params.args.push(params.filter.take().map_or(lit(true), |filter| *filter));
    let signature = Signature::variadic_any(Volatility::Immutable);
    call.fun = Arc::new(WindowUDF::from(ExcludingFunction {
        inner: call.fun,
        exclusion,
        local_frame,
        is_distinct,
        skips_nulls,
        result,
        signature,
    }))
    .into();
    Ok(call)
}

/// Returns whether the start of a frame may pass its end, because its intervals mix signs or units.
fn may_be_inverted(frame: &WindowFrame) -> bool {
    let distance = |bound: &WindowFrameBound| {
        let (offset, sign) = match bound {
            WindowFrameBound::Preceding(offset) => (offset, -1),
            WindowFrameBound::Following(offset) => (offset, 1),
            WindowFrameBound::CurrentRow => return Some([0; 3]),
        };
        let ScalarValue::IntervalMonthDayNano(Some(length)) = offset else { return None };
        Some([length.months.into(), length.days.into(), length.nanoseconds].map(|part| i128::from(part) * sign))
    };
    let bounds = distance(&frame.start_bound).zip(distance(&frame.end_bound));
    bounds.is_some_and(|(start, end)| start.iter().zip(&end).any(|(start, end)| start > end))
}

/// Returns whether a call is `nth_value` with a number that is NULL, zero or not an integer literal.
fn has_computed_number(call: &WindowFunction, schema: &DFSchema) -> Result<bool> {
    let ("nth_value", [_, number]) = (call.fun.name(), call.params.args.as_slice()) else { return Ok(false) };
    let number_type = number.get_type(schema)?;
    if !number_type.is_integer() && !number_type.is_null() && !number_type.is_string() {
        return Err(to_datafusion(error!(UndefinedFunction, "the second argument of nth_value must be an integer")));
    }
    Ok(number_type.is_string()
        || number.as_literal().is_none_or(|number| number.is_null() || number.to_string() == "0"))
}

/// Applies `inner` to frames without their excluded rows. Its arguments are those of `inner`, and then the FILTER.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ExcludingFunction {
    inner: WindowFunctionDefinition,
    exclusion: Exclusion,
    local_frame: Option<LocalFrame>,
    is_distinct: bool,
    skips_nulls: bool,
    result: FieldRef,
    signature: Signature,
}

impl Hash for ExcludingFunction {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.inner.hash(state);
    }
}

impl WindowUDFImpl for ExcludingFunction {
    fn name(&self) -> &str {
        "excluding"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn field(&self, args: WindowUDFFieldArgs) -> Result<FieldRef> {
        Ok(Arc::new(Field::clone(&self.result).with_name(args.name())))
    }

    fn partition_evaluator(&self, args: PartitionEvaluatorArgs) -> Result<Box<dyn PartitionEvaluator>> {
        let arity = args.input_exprs().len() - 1;
        // Some aggregates read their constant arguments when they are created.
        let argument = |(at, expr): (usize, &Arc<dyn PhysicalExpr>)| match expr.downcast_ref::<Literal>() {
            Some(_) => Arc::clone(expr),
            None => Arc::new(Column::new(args.input_fields()[at].name(), at)),
        };
        let aggregate = match &self.inner {
            WindowFunctionDefinition::AggregateUDF(function) => {
                let arguments = args.input_exprs()[..arity].iter().enumerate().map(argument).collect();
                let schema = Arc::new(Schema::new(args.input_fields().to_vec()));
                Some(
                    AggregateExprBuilder::new(Arc::clone(function), arguments)
                        .schema(schema)
                        .alias(function.name())
                        .with_distinct(self.is_distinct)
                        .with_ignore_nulls(self.skips_nulls)
                        .build()?,
                )
            }
            WindowFunctionDefinition::WindowUDF(_) => None,
        };
        let slides = aggregate.as_ref().filter(|_| self.exclusion == Exclusion::NoOthers);
        let sliding = slides.and_then(|aggregate| aggregate.create_sliding_accumulator().ok());
        Ok(Box::new(ExcludingEvaluator {
            function: self.clone(),
            aggregate,
            sliding,
            arity,
            row: 0,
            frame: 0..0,
            peer_groups: Vec::new(),
        }))
    }
}

/// Evaluates an [`ExcludingFunction`] for the rows of one partition, in their order.
#[derive(Debug)]
struct ExcludingEvaluator {
    function: ExcludingFunction,
    aggregate: Option<AggregateFunctionExpr>,
    /// The aggregate of `frame`, if it can follow that from row to row.
    sliding: Option<Box<dyn Accumulator>>,
    arity: usize,
    row: usize,
    /// The frame of the previous row.
    frame: Range<usize>,
    peer_groups: Vec<Range<usize>>,
}

impl ExcludingEvaluator {
    /// Returns the parts of the current row's frame that remain.
    fn split_frame(&self, frame: &Range<usize>) -> [Range<usize>; 3] {
        let current_row = self.row..self.row + 1;
        // Without ORDER BY, all rows are peers.
        let peers =
            self.peer_groups.get(self.peer_groups.partition_point(|peers| peers.end <= self.row)).unwrap_or(frame);
        let (excluded, kept) = match self.function.exclusion {
            Exclusion::NoOthers => (&current_row, current_row.clone()),
            Exclusion::CurrentRow => (&current_row, 0..0),
            Exclusion::Group => (peers, 0..0),
            Exclusion::Ties => (peers, current_row.clone()),
        };
        [0..excluded.start, kept, excluded.end..frame.end]
            .map(|part| part.start.max(frame.start)..part.end.min(frame.end))
    }

    /// Evaluates `first_value`, `last_value` or `nth_value`.
    fn pick_value(&self, args: &[ArrayRef], parts: [Range<usize>; 3]) -> Result<ScalarValue> {
        let mut rows = parts.into_iter().flatten().filter(|row| !self.function.skips_nulls || args[0].is_valid(*row));
        let row = match (self.function.inner.name(), args) {
            ("last_value", _) => rows.next_back(),
            (_, [_, numbers]) => {
                match sql_functions::to_numbers::<Int64Type>(&numbers.slice(self.row, 1))?.iter().flatten().next() {
                    Some(number @ 1..) => rows.nth(number as usize - 1),
                    Some(_) => {
                        return Err(to_datafusion(error!(
                            InvalidParameterValue,
                            "argument of nth_value must be greater than zero"
                        )));
                    }
                    None => None,
                }
            }
            _ => rows.next(),
        };
        row.map_or_else(|| args[0].data_type().try_into(), |row| ScalarValue::try_from_array(&args[0], row))
    }
}

impl PartitionEvaluator for ExcludingEvaluator {
    fn uses_window_frame(&self) -> bool {
        true
    }

    /// DataFusion appends the keys of ORDER BY to the arguments in `columns`.
    fn evaluate(&mut self, columns: &[ArrayRef], frame: &Range<usize>) -> Result<ScalarValue> {
        check_cancelled()?;
        let args = &columns[..self.arity];
        let is_included = columns[self.arity].as_boolean();
        let order = &columns[self.arity + 1..];
        if self.row == 0 && !order.is_empty() {
            self.peer_groups = partition(order)?.ranges();
        }
        let frame = match self.function.local_frame.zip(order.first()) {
            Some((local, times)) => local.correct(&sql_functions::to_numbers(times)?, self.row, frame, &self.frame)?,
            None => frame.clone(),
        };
        let frame = frame.start..frame.end.max(frame.start);
        let parts = self.split_frame(&frame);
        let previous = std::mem::replace(&mut self.frame, frame.clone());
        let read_rows = |rows: Range<usize>| {
            let is_included = is_included.slice(rows.start, rows.len());
            args.iter()
                .map(|arg| filter(&arg.slice(rows.start, rows.len()), &is_included))
                .collect::<Result<Vec<_>, _>>()
        };
        let value = match (&mut self.sliding, &self.aggregate) {
            (Some(accumulator), Some(aggregate)) => {
                accumulator.update_batch(&read_rows(previous.end.max(frame.start)..frame.end)?)?;
                accumulator.retract_batch(&read_rows(previous.start..previous.end.min(frame.start))?)?;
                if frame.is_empty() { aggregate.create_accumulator()?.evaluate() } else { accumulator.evaluate() }
            }
            (None, Some(aggregate)) => {
                let mut accumulator = aggregate.create_accumulator()?;
                for part in parts.into_iter().filter(|part| !part.is_empty()) {
                    accumulator.update_batch(&read_rows(part)?)?;
                }
                accumulator.evaluate()
            }
            (_, None) => self.pick_value(args, parts),
        };
        self.row += 1;
        value
    }
}
