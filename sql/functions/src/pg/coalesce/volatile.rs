//! The `coalesce` of volatile arguments, such as `nextval('s')`.
//!
//! DataFusion turns `coalesce(a, b)` into `CASE WHEN a IS NOT NULL THEN a ELSE b END`, which evaluates `a` twice. Here
//! each argument is a lambda that is evaluated once, and only for the rows that still have no value.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, NullArray, UInt64Array, new_null_array};
use arrow::compute::{cast, interleave, take_arrays};
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Result, internal_err};
use datafusion::logical_expr::expr::{HigherOrderFunction, Lambda};
use datafusion::logical_expr::{
    ColumnarValue, Expr, HigherOrderFunctionArgs, HigherOrderReturnFieldArgs, HigherOrderSignature, HigherOrderUDF,
    HigherOrderUDFImpl, LambdaParametersProgress, ValueOrLambda, Volatility,
};

/// The unused parameter of each lambda. Its length tells DataFusion the number of rows.
const PARAMETER: &str = "__row";

#[derive(Debug, PartialEq, Eq, Hash)]
struct VolatileCoalesce(HigherOrderSignature);

/// Builds the call for arguments that have one type.
pub(super) fn build_call(args: Vec<Expr>) -> Expr {
    let function =
        HigherOrderUDF::new_from_impl(VolatileCoalesce(HigherOrderSignature::variadic_any(Volatility::Volatile)));
    let lambdas = args.into_iter().map(|arg| Expr::Lambda(Lambda::new(vec![PARAMETER.to_owned()], arg)));
    Expr::HigherOrderFunction(HigherOrderFunction::new(Arc::new(function), lambdas.collect()))
}

impl HigherOrderUDFImpl for VolatileCoalesce {
    fn name(&self) -> &str {
        "volatile_coalesce"
    }

    fn signature(&self) -> &HigherOrderSignature {
        &self.0
    }

    fn lambda_parameters(
        &self,
        _: usize,
        fields: &[ValueOrLambda<FieldRef, Option<FieldRef>>],
    ) -> Result<LambdaParametersProgress> {
        let parameter = Arc::new(Field::new(PARAMETER, DataType::Null, true));
        Ok(LambdaParametersProgress::Complete(vec![vec![parameter]; fields.len()]))
    }

    fn return_field_from_args(&self, args: HigherOrderReturnFieldArgs<'_>) -> Result<FieldRef> {
        // DataFusion derives the type of a lambda twice, so nested calls take exponential time.
        syntax::budget::spend(1);
        let mut fields =
            args.arg_fields.iter().map(|(ValueOrLambda::Value(field) | ValueOrLambda::Lambda(field))| field);
        let data_type = fields.clone().next().map_or(DataType::Null, |field| field.data_type().clone());
        Ok(Arc::new(Field::new(self.name(), data_type, fields.all(|field| field.is_nullable()))))
    }

    fn short_circuits(&self) -> bool {
        true
    }

    fn invoke_with_args(&self, call: HigherOrderFunctionArgs) -> Result<ColumnarValue> {
        let mut results = vec![new_null_array(call.return_type(), 1)];
        // For each row, the array in `results` that has its value, and the position there.
        let mut sources = vec![(0, 0); call.number_rows];
        let mut pending = UInt64Array::from_iter_values(0..call.number_rows as u64);
        for arg in &call.args {
            let ValueOrLambda::Lambda(lambda) = arg else { return internal_err!("coalesce expected a lambda") };
            if pending.is_empty() {
                break;
            }
            let parameter = || Ok(Arc::new(NullArray::new(pending.len())) as ArrayRef);
            let values = lambda.evaluate(&[&parameter], |columns| Ok(take_arrays(columns, &pending, None)?))?;
            let values = cast(&values.into_array(pending.len())?, call.return_type())?;
            let rows = pending.values().iter().copied().enumerate();
            rows.clone().for_each(|(position, row)| sources[row as usize] = (results.len(), position));
            pending = rows.filter(|(position, _)| values.is_null(*position)).map(|(_, row)| row).collect();
            results.push(values);
        }
        let results: Vec<&dyn Array> = results.iter().map(AsRef::as_ref).collect();
        Ok(ColumnarValue::Array(interleave(&results, &sources)?))
    }
}
