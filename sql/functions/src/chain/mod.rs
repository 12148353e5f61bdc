//! Flattens a long chain of operators into a single function call.
//!
//! As a tree, `a + b - c …` is as deep as it is long, and computing the type or the name of a node visits all nodes
//! below it. Planning time would then be cubic in the length of the chain.
//!
//! Start reading at [`flatten_chain`].

mod operators;

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Result, internal_err};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::type_coercion::functions::fields_with_udf;
use datafusion::logical_expr::{
    BinaryExpr, ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};

pub use operators::{function as operator_function, operator_of};

/// The minimum number of nested operators, as in `a + b + c …`, that are flattened into one function call. Shorter
/// chains remain expression trees in the plan.
const FLATTEN_THRESHOLD: usize = 32;

/// One function call that stands for a long expression such as `a + b - c …`, which would be slow to plan as a tree.
/// Each of `steps` is one operator, applied to the result so far and the next argument.
#[derive(Debug, PartialEq, Eq, Hash)]
struct OperatorChain {
    name: String,
    steps: Vec<Arc<ScalarUDF>>,
    /// The result type of the whole chain, which is that of its last operator.
    returns: DataType,
    signature: Signature,
}

/// Returns the function that applies `steps` in order.
pub(crate) fn assemble(steps: Vec<Arc<ScalarUDF>>, returns: DataType) -> ScalarUDF {
    // Expressions are identified by name, so the name must include every step.
    let name = steps.iter().map(|step| step.name()).collect::<Vec<_>>().join("_");
    ScalarUDF::from(OperatorChain { name, steps, returns, signature: Signature::variadic_any(Volatility::Immutable) })
}

/// Reverses [`assemble`].
pub(crate) fn split(function: &ScalarUDF) -> Option<(Vec<Arc<ScalarUDF>>, DataType)> {
    function.inner().downcast_ref().map(|chain: &OperatorChain| (chain.steps.clone(), chain.returns.clone()))
}

fn as_chain(call: &ScalarFunction) -> Option<&OperatorChain> {
    (call.func.inner().as_ref() as &dyn std::any::Any).downcast_ref()
}

/// Returns the result type of `call` if it is an [`OperatorChain`], the single call that replaces a long expression
/// such as `a + b - c …`. Otherwise returns `None`.
pub fn result_type(call: &ScalarFunction) -> Option<&DataType> {
    as_chain(call).map(|chain| &chain.returns)
}

/// Replaces a long left-nested expression such as `a + b - c …` with one function call, which is faster to plan.
/// Returns other expressions unchanged. `is_step` tells which two-argument functions, such as `checked_add`, are
/// treated like operators.
pub fn flatten_chain(
    expr: Expr,
    is_step: impl Fn(&ScalarUDF) -> bool,
    type_of: impl Fn(&Expr) -> Option<DataType>,
) -> Expr {
    let top_step = |expr: &Expr| match expr {
        Expr::ScalarFunction(call) if is_step(&call.func) => Some(Arc::clone(&call.func)),
        Expr::BinaryExpr(binary) => operators::function(binary.op).map(Arc::clone),
        _ => None,
    };
    if !is_long(&expr, |expr| top_step(expr).is_some()) {
        return expr;
    }
    let Some(return_type) = type_of(&expr).filter(|data_type| data_type.is_numeric() || data_type.is_string()) else {
        return expr;
    };

    // Take the expression apart along its left side, which yields the steps from last to first.
    let mut last_steps = Vec::new();
    let mut last_args = Vec::new();
    let mut first = expr;
    while let Some(step) = top_step(&first) {
        let (left, right) = match first {
            Expr::BinaryExpr(BinaryExpr { left, right, .. }) => (*left, *right),
            Expr::ScalarFunction(mut call) if call.args.len() == 2 => (call.args.remove(0), call.args.remove(0)),
            other => {
                first = other;
                break;
            }
        };
        last_steps.push(step);
        last_args.push(right);
        first = left;
    }

    // If the leftmost operand is already a chain, extend it instead of nesting it.
    let (mut steps, mut args) = match first {
        Expr::ScalarFunction(call) if as_chain(&call).is_some() => (steps_of(&call).unwrap_or_default(), call.args),
        first => (Vec::new(), vec![first]),
    };
    steps.extend(last_steps.into_iter().rev());
    args.extend(last_args.into_iter().rev());
    assemble(steps, return_type).call(args)
}

/// Returns whether `expr` should be flattened into one function call. This holds for a chain `a + b - c …` of at least
/// [`FLATTEN_THRESHOLD`] operators. It also holds if the leftmost operand is already a flattened chain.
fn is_long(expr: &Expr, is_operator: impl Fn(&Expr) -> bool) -> bool {
    let mut at = expr;
    let mut operators = 0;
    while operators < FLATTEN_THRESHOLD && is_operator(at) {
        at = match at {
            Expr::BinaryExpr(binary) => &binary.left,
            Expr::ScalarFunction(call) if !call.args.is_empty() => &call.args[0],
            _ => return false,
        };
        operators += 1;
    }
    operators == FLATTEN_THRESHOLD
        || operators > 0 && matches!(at, Expr::ScalarFunction(call) if as_chain(call).is_some())
}

/// If `call` is an [`OperatorChain`], which stands for `a + b - c …`, returns the function of each operator from left
/// to right. Otherwise returns `None`.
pub fn steps_of(call: &ScalarFunction) -> Option<Vec<Arc<ScalarUDF>>> {
    as_chain(call).map(|chain| chain.steps.clone())
}

impl ScalarUDFImpl for OperatorChain {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        internal_err!("return_type was called on an operator chain instead of return_field_from_args")
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let [first, rest @ ..] = args.arg_fields else { return internal_err!("operator chain has no arguments") };
        let mut result = Arc::clone(first);
        for (step, field) in self.steps.iter().zip(rest) {
            (_, result) = coerce_step_fields(step, [result, Arc::clone(field)])?;
        }
        Ok(Arc::new(Field::new(&self.name, result.data_type().clone(), true)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let mut rest = args.args.into_iter().zip(args.arg_fields);
        let Some((mut value, mut field)) = rest.next() else {
            return internal_err!("operator chain has no arguments");
        };
        for (step, (next, next_field)) in self.steps.iter().zip(rest) {
            let (arg_fields, return_field) = coerce_step_fields(step, [field, next_field])?;
            let given = [value, next].into_iter().zip(&arg_fields);
            field = Arc::clone(&return_field);
            value = step.invoke_with_args(ScalarFunctionArgs {
                args: given.map(|(value, field)| value.cast_to(field.data_type(), None)).collect::<Result<_>>()?,
                arg_fields,
                number_rows: args.number_rows,
                return_field,
                config_options: Arc::clone(&args.config_options),
            })?;
        }
        Ok(value)
    }
}

/// Resolves the types for `step`, one operator of a chain, whose operands have the fields `given`. Returns the fields
/// to which the operands must be cast, and the field of the result.
fn coerce_step_fields(step: &ScalarUDF, given: [FieldRef; 2]) -> Result<(Vec<FieldRef>, FieldRef)> {
    let taken = fields_with_udf(&given, step)?;
    let gives = step.return_field_from_args(ReturnFieldArgs { arg_fields: &taken, scalar_arguments: &[None, None] })?;
    Ok((taken, gives))
}
