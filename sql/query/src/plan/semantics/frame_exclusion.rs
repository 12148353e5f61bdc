//! Window frames with EXCLUDE, which DataFusion lacks.
//!
//! Such a call is planned as an ordinary one, with a marker among its partition keys. Once its types are final, it
//! becomes a function that receives the whole frame of each row and leaves out the excluded rows.

use std::ops::Range;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray};
use datafusion::arrow::compute::{filter, partition};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Int64Type, Schema};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::{NullTreatment, WindowFunction};
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, WindowFunctionDefinition, lit};
use datafusion::physical_expr::aggregate::{AggregateExprBuilder, AggregateFunctionExpr};
use datafusion::physical_expr::expressions::{Column, Literal};
use model::error;

use crate::plan::scans::all_nodes;
use crate::plan::workarounds::in_lists::rewrite_expressions;
use crate::tree::{PlanTree, Tree};

/// The start of the constant partition key that marks a frame with EXCLUDE. `current`, `group` or `ties` follows.
pub(crate) const EXCLUSION_KEY: &str = "\u{1}exclude ";

/// The rows that EXCLUDE removes from a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Exclusion {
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

fn is_marked(expr: &Expr) -> bool {
    matches!(expr, Expr::WindowFunction(call) if call.params.partition_by.iter().any(|key| parse_marker(key).is_some()))
}

/// Replaces the marked window function calls of an analyzed plan.
pub(crate) fn apply(plan: LogicalPlan) -> Result<LogicalPlan> {
    if all_nodes(&plan, |node| !matches!(node, LogicalPlan::Window(_))) {
        return Ok(plan);
    }
    plan.rewrite_nodes_up(|node| {
        let LogicalPlan::Window(window) = &node else { return Ok(Transformed::no(node)) };
        let schema = Arc::clone(window.input.schema());
        let replace = |part| match part {
            Expr::WindowFunction(call) => replace_call(*call, &schema).map(|call| Transformed::yes(call.into())),
            other => Ok(Transformed::no(other)),
        };
        rewrite_expressions(node, is_marked, |expr| expr.transform_up(replace))
    })
    .data()
}

fn replace_call(mut call: WindowFunction, schema: &DFSchema) -> Result<WindowFunction> {
    let result = Expr::from(call.clone()).to_field(schema)?.1;
    let params = &mut call.params;
    let Some(exclusion) = params.partition_by.iter().find_map(parse_marker) else { return Ok(call) };
    params.partition_by.retain(|key| parse_marker(key).is_none());
    let is_aggregate = matches!(call.fun, WindowFunctionDefinition::AggregateUDF(_));
    if !is_aggregate && !matches!(call.fun.name(), "first_value" | "last_value" | "nth_value") {
        // The other functions do not depend on the frame.
        return Ok(call);
    }
    if params.null_treatment == Some(NullTreatment::IgnoreNulls) || params.distinct {
        return Err(to_datafusion(error!(
            FeatureNotSupported,
            "EXCLUDE is not supported with IGNORE NULLS or DISTINCT"
        )));
    }
    params.args.push(params.filter.take().map_or(lit(true), |filter| *filter));
    let signature = Signature::variadic_any(Volatility::Immutable);
    call.fun = WindowUDF::from(ExcludingFunction { inner: call.fun, exclusion, result, signature }).into();
    Ok(call)
}

/// Applies `inner` to frames without their excluded rows. Its arguments are those of `inner`, and then the FILTER.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct ExcludingFunction {
    inner: WindowFunctionDefinition,
    exclusion: Exclusion,
    result: FieldRef,
    signature: Signature,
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
                        .build()?,
                )
            }
            WindowFunctionDefinition::WindowUDF(_) => None,
        };
        Ok(Box::new(ExcludingEvaluator { function: self.clone(), aggregate, arity, row: 0, peer_groups: Vec::new() }))
    }
}

/// Evaluates an [`ExcludingFunction`] for the rows of one partition, in their order.
#[derive(Debug)]
struct ExcludingEvaluator {
    function: ExcludingFunction,
    aggregate: Option<AggregateFunctionExpr>,
    arity: usize,
    row: usize,
    peer_groups: Vec<Range<usize>>,
}

impl ExcludingEvaluator {
    /// Returns the parts of the current row's frame that remain.
    fn split_frame(&self, frame: &Range<usize>) -> [Range<usize>; 3] {
        let own = self.row..self.row + 1;
        // Without ORDER BY, all rows are peers.
        let peers =
            self.peer_groups.get(self.peer_groups.partition_point(|peers| peers.end <= self.row)).unwrap_or(frame);
        let (excluded, kept) = match self.function.exclusion {
            Exclusion::CurrentRow => (&own, 0..0),
            Exclusion::Group => (peers, 0..0),
            Exclusion::Ties => (peers, own.clone()),
        };
        [0..excluded.start, kept, excluded.end..frame.end]
            .map(|part| part.start.max(frame.start)..part.end.min(frame.end))
    }

    /// Evaluates `first_value`, `last_value` or `nth_value`.
    fn pick_value(&self, args: &[ArrayRef], parts: [Range<usize>; 3]) -> Result<ScalarValue> {
        let mut rows = parts.into_iter().flatten();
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
        let (args, is_included, order) =
            (&columns[..self.arity], columns[self.arity].as_boolean(), &columns[self.arity + 1..]);
        if self.row == 0 && !order.is_empty() {
            self.peer_groups = partition(order)?.ranges();
        }
        let parts = self.split_frame(frame);
        let value = match &self.aggregate {
            Some(aggregate) => {
                let mut accumulator = aggregate.create_accumulator()?;
                for part in parts.into_iter().filter(|part| !part.is_empty()) {
                    let is_included = is_included.slice(part.start, part.len());
                    let values = args.iter().map(|arg| filter(&arg.slice(part.start, part.len()), &is_included));
                    accumulator.update_batch(&values.collect::<Result<Vec<_>, _>>()?)?;
                }
                accumulator.evaluate()
            }
            None => self.pick_value(args, parts),
        };
        self.row += 1;
        value
    }
}
