//! The expression `__bind(operand, …, (variable, …) -> body)`, in which the body can be rewritten without copying the
//! operands. It exists only until it is compiled, just before the optimizer runs.

use std::sync::{Arc, LazyLock};

use arrow::datatypes::FieldRef;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result, internal_err, plan_err};
use datafusion::logical_expr::expr::{HigherOrderFunction, Lambda, LambdaVariable};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, HigherOrderFunctionArgs, HigherOrderReturnFieldArgs, HigherOrderSignature,
    HigherOrderUDF, HigherOrderUDFImpl, LambdaParametersProgress, ValueOrLambda, Volatility,
};

use crate::compat::deep_nesting::{BIND, variable_name};
use crate::tree::Tree;

/// The function of a binding.
pub(crate) static BIND_FUNCTION: LazyLock<Arc<HigherOrderUDF>> = LazyLock::new(|| {
    Arc::new(HigherOrderUDF::new_from_impl(BindFunction(HigherOrderSignature::variadic_any(Volatility::Immutable))))
});

/// A body, and the operands that its variables stand for.
pub(crate) struct Binding {
    pub(crate) operands: Vec<Expr>,
    pub(crate) body: Expr,
}

impl Binding {
    /// Moves the parts out of `expr`, if it is a binding.
    pub(crate) fn take_from(expr: &mut Expr) -> Option<Self> {
        let Expr::HigherOrderFunction(call) = expr else { return None };
        let is_binding = call.name() == BIND;
        let Expr::Lambda(lambda) = call.args.pop_if(|last| is_binding && matches!(last, Expr::Lambda(_)))? else {
            return None;
        };
        Some(Self { operands: std::mem::take(&mut call.args), body: *lambda.body })
    }

    pub(crate) fn into_expr(self) -> Expr {
        let Self { mut operands, body } = self;
        operands.push(Expr::Lambda(Lambda::new((0..operands.len()).map(variable_name).collect(), body)));
        Expr::HigherOrderFunction(HigherOrderFunction::new(Arc::clone(&BIND_FUNCTION), operands))
    }
}

/// Returns the variable that stands for the operand at `position`, with its present type.
pub(crate) fn declare_variable(position: usize, operand: &Expr, schema: &DFSchema) -> Result<Expr> {
    let name = variable_name(position);
    let field = operand.to_field(schema)?.1.as_ref().clone().with_name(&name);
    Ok(Expr::LambdaVariable(LambdaVariable::new(name, Some(Arc::new(field)))))
}

/// Replaces each variable in the body of a binding with the value at its position.
pub(crate) fn replace_variables(body: Expr, values: &[Expr]) -> Result<Expr> {
    body.transform_down(|part| match &part {
        // Another binding has variables of the same names.
        Expr::Lambda(_) => Ok(Transformed::new(part, false, TreeNodeRecursion::Jump)),
        Expr::LambdaVariable(variable)
            if let Some(at) = (0..values.len()).find(|at| variable_name(*at) == variable.name) =>
        {
            Ok(Transformed::new(values[at].clone(), true, TreeNodeRecursion::Jump))
        }
        _ => Ok(Transformed::no(part)),
    })
    .data()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct BindFunction(HigherOrderSignature);

impl HigherOrderUDFImpl for BindFunction {
    fn name(&self) -> &str {
        BIND
    }

    fn signature(&self) -> &HigherOrderSignature {
        &self.0
    }

    fn lambda_parameters(
        &self,
        _: usize,
        fields: &[ValueOrLambda<FieldRef, Option<FieldRef>>],
    ) -> Result<LambdaParametersProgress> {
        let operands = fields.iter().filter_map(|field| match field {
            ValueOrLambda::Value(operand) => Some(Arc::clone(operand)),
            ValueOrLambda::Lambda(_) => None,
        });
        Ok(LambdaParametersProgress::Complete(vec![operands.collect()]))
    }

    fn return_field_from_args(&self, args: HigherOrderReturnFieldArgs<'_>) -> Result<FieldRef> {
        syntax::budget::spend(1);
        match args.arg_fields.last() {
            Some(ValueOrLambda::Lambda(body)) => Ok(Arc::clone(body)),
            _ => plan_err!("{BIND} needs a body"),
        }
    }

    fn short_circuits(&self) -> bool {
        true
    }

    fn invoke_with_args(&self, _: HigherOrderFunctionArgs) -> Result<ColumnarValue> {
        internal_err!("a binding was evaluated before it was compiled")
    }
}
