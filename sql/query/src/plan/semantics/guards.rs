//! Lets one operand of AND or OR guard another, as in `n <> 0 AND 8 / n > 1`.
//!
//! DataFusion computes both operands for a whole batch, and its optimizer reorders them. After optimization, a chain
//! with an operand that can fail therefore becomes one function of the columns that it reads. That function reports an
//! error only for a row that the other operands leave undecided, in whichever order they stand.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use arrow::array::{Array, AsArray, BooleanArray, RecordBatch};
use arrow::compute::{and_kleene, cast, or_kleene};
use arrow::datatypes::{DataType, Field, FieldRef, SchemaRef};
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{DFSchema, DataFusionError, Result};
use datafusion::logical_expr::execution_props::ExecutionProps;
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::utils::{merge_schema, split_binary_owned, split_conjunction};
use datafusion::logical_expr::{
    BinaryExpr, ColumnarValue, Expr, ExprSchemable, LogicalPlan, Operator, ReturnFieldArgs, ScalarFunctionArgs,
    ScalarUDF, ScalarUDFImpl, Signature, Volatility, when,
};
use datafusion::physical_expr::{PhysicalExpr, create_physical_expr};
use serde::{Deserialize, Serialize};

use super::closed_exprs::{build_signature, collect_arguments, extract_arguments};
use crate::exec::encoding::{Decoder, Encoder};
use crate::plan::scans::all_nodes;
use crate::tree::has_subquery;
use crate::tree::rewrite_expressions;
use crate::tree::{PlanTree, Tree};
use sql_context::memory::query_context::check_cancelled;
use sql_functions::pg::{AS_NULLABLE, NORMALIZE_FLOAT};

/// Returns whether [`guard_plan`] would change a plan.
pub(crate) fn is_needed(plan: &LogicalPlan) -> bool {
    !all_nodes(plan, |node| !has_fallible_chain(node))
}

fn has_fallible_chain(node: &LogicalPlan) -> bool {
    // A scan compiles its own conditions.
    !matches!(node, LogicalPlan::TableScan(_) | LogicalPlan::Extension(_)) && node.any_expr(is_fallible_chain)
}

fn is_fallible_chain(expr: &Expr) -> bool {
    matches!(expr, Expr::BinaryExpr(chain) if chain.op.is_logic_operator()) && can_fail(expr)
}

fn can_fail(expr: &Expr) -> bool {
    let is_fallible = |part: &Expr| match part {
        Expr::ScalarFunction(call) => !matches!(call.name(), AS_NULLABLE | NORMALIZE_FLOAT),
        Expr::BinaryExpr(binary) => matches!(binary.op, Operator::Divide | Operator::Modulo),
        _ => false,
    };
    expr.exists(|part| Ok(is_fallible(part))).unwrap_or(true)
}

/// Makes the numeric arguments of aggregates see only the rows that pass their FILTER, in an analyzed plan.
pub(crate) fn guard_arguments(plan: LogicalPlan) -> Result<LogicalPlan> {
    if all_nodes(&plan, |node| !matches!(node, LogicalPlan::Aggregate(_) | LogicalPlan::Window(_))) {
        return Ok(plan);
    }
    plan.rewrite_nodes_up(|node| {
        let schema = match &node {
            LogicalPlan::Aggregate(_) | LogicalPlan::Window(_) => Arc::clone(node.inputs()[0].schema()),
            _ => return Ok(Transformed::no(node)),
        };
        let guard = |mut part: Expr| {
            let Some(filter) = find_filter(&part).cloned() else { return Ok(Transformed::no(part)) };
            let args = match &mut part {
                Expr::AggregateFunction(call) => &mut call.params.args,
                Expr::WindowFunction(call) => &mut call.params.args,
                _ => return Ok(Transformed::no(part)),
            };
            for arg in args {
                if can_fail(arg) && arg.any_column_refs() && arg.get_type(&schema)?.is_numeric() {
                    *arg = when(filter.clone(), arg.clone()).end()?;
                }
            }
            Ok(Transformed::yes(part))
        };
        rewrite_expressions(node, |part| find_filter(part).is_some(), |expr| expr.transform_up(guard))
    })
    .data()
}

/// Returns the FILTER of a call, if it may be evaluated twice.
fn find_filter(call: &Expr) -> Option<&Expr> {
    let filter = match call {
        Expr::AggregateFunction(call) => call.params.filter.as_deref(),
        Expr::WindowFunction(call) => call.params.filter.as_deref(),
        _ => None,
    };
    filter.filter(|filter| !filter.is_volatile() && !has_subquery(filter))
}

/// Guards the operands of AND and OR throughout an optimized plan.
pub(crate) fn guard_plan(plan: LogicalPlan, props: &ExecutionProps) -> Result<LogicalPlan> {
    plan.rewrite_nodes_up(|node| {
        if !has_fallible_chain(&node) {
            return Ok(Transformed::no(node));
        }
        let schema = merge_schema(&node.inputs());
        let condition = match &node {
            LogicalPlan::Filter(filter) => Some(filter.predicate.clone()),
            LogicalPlan::Join(join) => join.filter.clone(),
            _ => None,
        };
        rewrite_expressions(node, is_fallible_chain, |expr| match condition.as_ref() == Some(&expr) {
            true => guard_condition(expr, &schema, props).map(Transformed::yes),
            false => guard_value(expr, &schema, props),
        })
    })
    .data()
}

/// Guards the operands in a condition, for which NULL is as good as false.
pub(crate) fn guard_condition(condition: Expr, schema: &DFSchema, props: &ExecutionProps) -> Result<Expr> {
    let conjuncts = split_conjunction(&condition);
    if conjuncts.len() == 1 || !can_fail(&condition) {
        return guard_value(condition, schema, props).data();
    }
    // Scans take time bounds from comparisons with subqueries, so those must stay visible.
    let is_bound = |part: &Expr| {
        matches!(part, Expr::BinaryExpr(BinaryExpr { left, right, .. })
            if left.try_as_col().is_some() && !right.any_column_refs() && has_subquery(right) && !right.is_volatile())
    };
    let bounds: Vec<Expr> = conjuncts.into_iter().filter(|part| is_bound(part)).cloned().collect();
    Ok(bounds.into_iter().fold(GuardedChain::build_call(condition, ChainKind::Filter, schema, props)?, Expr::and))
}

pub(crate) fn guard_value(value: Expr, schema: &DFSchema, props: &ExecutionProps) -> Result<Transformed<Expr>> {
    value.transform_down(|part| {
        let kind = match &part {
            Expr::BinaryExpr(BinaryExpr { op: Operator::And, .. }) if can_fail(&part) => ChainKind::And,
            Expr::BinaryExpr(BinaryExpr { op: Operator::Or, .. }) if can_fail(&part) => ChainKind::Or,
            _ => return Ok(Transformed::no(part)),
        };
        GuardedChain::build_call(part, kind, schema, props).map(Transformed::yes)
    })
}

/// The way in which the operands of a chain are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum ChainKind {
    And,
    Or,
    /// AND at the top of a condition, where NULL decides a row too.
    Filter,
}

impl ChainKind {
    /// Returns the rows whose result further operands can still change.
    fn find_undecided(self, results: &BooleanArray) -> BooleanArray {
        let open = if self == Self::Or { !results.values() } else { results.values().clone() };
        BooleanArray::from(match results.nulls() {
            None => open,
            Some(valid) if self == Self::Filter => &open & valid.inner(),
            Some(valid) => &open | &!valid.inner(),
        })
    }
}

/// A chain of AND or OR, as a function of the columns and subqueries that it reads.
#[derive(Debug)]
pub(crate) struct GuardedChain {
    /// The chain as EXPLAIN shows it.
    name: String,
    kind: ChainKind,
    /// The operands, which read a batch of the arguments. Those that cannot fail come first, unless the chain has side
    /// effects.
    operands: Vec<Arc<dyn PhysicalExpr>>,
    infallible_count: usize,
    arguments: SchemaRef,
    is_nullable: bool,
    signature: Signature,
}

impl GuardedChain {
    fn build_call(chain: Expr, kind: ChainKind, schema: &DFSchema, props: &ExecutionProps) -> Result<Expr> {
        let name = format!("guarded[{chain}]");
        let is_nullable = chain.nullable(schema)?;
        let volatility = if chain.is_volatile() { Volatility::Volatile } else { Volatility::Stable };

        let mut args = Vec::new();
        let (chain, arguments) = extract_arguments(chain, &mut args, schema)?;
        let schema = DFSchema::try_from(Arc::clone(&arguments))?;

        // Operands that cannot fail are placed first.
        let operator = if kind == ChainKind::Or { Operator::Or } else { Operator::And };
        let (fallible, infallible): (Vec<_>, Vec<_>) = split_binary_owned(chain, operator)
            .into_iter()
            .partition(|operand| volatility == Volatility::Volatile || can_fail(operand));
        let infallible_count = infallible.len();
        let compile = |operand| {
            let operand = guard_value(operand, &schema, props)?.data;
            crate::exec::memoized::memoize(
                &create_physical_expr(&operand, &schema, props, &PhysicalPlanningContext::default())?,
                &arguments,
            )
        };
        let operands = infallible.into_iter().chain(fallible).map(compile).collect::<Result<_>>()?;
        let signature = build_signature(&arguments, volatility);
        Ok(ScalarUDF::from(Self { name, kind, operands, infallible_count, arguments, is_nullable, signature })
            .call(args))
    }

    /// Writes a chain that is not volatile for another dnode.
    pub(crate) fn encode(&self, to: &mut Encoder<'_>) -> Result<()> {
        let Self { name, kind, operands, infallible_count, arguments, is_nullable, signature: _ } = self;
        to.put(&(name, kind, infallible_count, is_nullable))?;
        to.put_schema(arguments)?;
        to.put_exprs(operands)
    }

    /// Reads what [`Self::encode`] has written.
    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<Self> {
        let (name, kind, infallible_count, is_nullable) = from.take()?;
        let arguments = from.take_schema()?;
        let operands = from.take_exprs(&arguments)?;
        let signature = build_signature(&arguments, Volatility::Stable);
        Ok(Self { name, kind, operands, infallible_count, arguments, is_nullable, signature })
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<BooleanArray> {
        let mut results = BooleanArray::from(vec![self.kind != ChainKind::Or; batch.num_rows()]);
        // An operand that fails goes to the back, with its error and the number of rows that it was given.
        let mut queue: VecDeque<(usize, Option<(DataFusionError, usize)>)> =
            (0..self.operands.len()).map(|at| (at, None)).collect();
        while let Some((at, failure)) = queue.pop_front() {
            check_cancelled()?;
            let undecided = self.kind.find_undecided(&results);
            let rows = undecided.true_count();
            let values = match failure {
                _ if rows == 0 => break,
                Some((error, rows_before)) if rows == rows_before => return Err(error),
                _ if at < self.infallible_count => self.operands[at].evaluate(batch),
                _ => self.operands[at].evaluate_selection(batch, &undecided),
            };
            match values {
                Ok(values) => {
                    let values = cast(&values.into_array(batch.num_rows())?, &DataType::Boolean)?;
                    let combine = if self.kind == ChainKind::Or { or_kleene } else { and_kleene };
                    results = combine(&results, values.as_boolean())?;
                }
                Err(error) => queue.push_back((at, Some((error, rows)))),
            }
        }
        Ok(results)
    }
}

impl PartialEq for GuardedChain {
    fn eq(&self, other: &Self) -> bool {
        self.kind == other.kind && self.operands == other.operands
    }
}

impl Eq for GuardedChain {}

impl Hash for GuardedChain {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.operands.hash(state);
    }
}

impl ScalarUDFImpl for GuardedChain {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn return_field_from_args(&self, _: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        Ok(Arc::new(Field::new("guarded", DataType::Boolean, self.is_nullable)))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let batch = collect_arguments(&call, &self.arguments)?;
        Ok(ColumnarValue::Array(Arc::new(self.evaluate(&batch)?)))
    }
}

/// Replaces guarded chains with AND and OR. The result is fit for analysis, but not for evaluation.
pub(crate) fn remove_guards(expr: &Arc<dyn PhysicalExpr>) -> Result<Arc<dyn PhysicalExpr>> {
    use datafusion::physical_expr::{ScalarFunctionExpr, expressions};
    Arc::clone(expr)
        .transform_down(|part| {
            let call = part.downcast_ref::<ScalarFunctionExpr>();
            let Some((call, chain)) =
                call.and_then(|call| Some((call, call.fun().inner().downcast_ref::<GuardedChain>()?)))
            else {
                return Ok(Transformed::no(part));
            };
            let operator = if chain.kind == ChainKind::Or { Operator::Or } else { Operator::And };
            let joined = chain.operands[1..].iter().cloned().fold(Arc::clone(&chain.operands[0]), |joined, next| {
                Arc::new(expressions::BinaryExpr::new(joined, operator, next))
            });
            let bind = |inner: Arc<dyn PhysicalExpr>| {
                Ok(match inner.downcast_ref::<expressions::Column>() {
                    Some(column) => Transformed::yes(Arc::clone(&call.args()[column.index()])),
                    None => Transformed::no(inner),
                })
            };
            Ok(Transformed::yes(crate::exec::memoized::unwrap_memoized(&joined)?.transform_up(bind)?.data))
        })
        .data()
}
