//! A framework for scalar functions that process a whole batch of rows at once, and whose result type depends on the
//! types of their arguments.

use std::fmt;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{DataFusionError, Result};
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, TypeSignature,
    Volatility,
};
use model::error;

use super::casts::type_label::TypeLabel;
use super::scalar::Call;
use crate::invoke_on_arrays;
use crate::long_values::invoke_in_slices;
use sql_context::catalogs::relations::field;
use sql_context::error::to_datafusion;
use sql_context::memory::query_context::check_cancelled;
use syntax::pgtype::PgType;
use syntax::pgvalue::numeric::NumericShape;

/// A longer format takes so long for each row that the statement must be able to stop in between.
const SHORT_FORMAT_BYTES_MAX: usize = 256;

/// Computes the result field from the argument fields.
pub(super) type ReturnFieldFn = fn(&[FieldRef]) -> Result<FieldRef>;
/// The implementation of a batch function. Its parameters are the call's context, the argument arrays, the number of
/// rows and the result field.
pub(super) type Body = fn(&Call<'_>, &[ArrayRef], usize, &FieldRef) -> Result<ArrayRef>;

/// A scalar function that receives its arguments as uncoerced Arrow arrays.
#[derive(Clone)]
pub(crate) struct BatchFunction {
    name: &'static str,
    returns: ReturnFieldFn,
    body: Body,
    signature: Signature,
}

/// Returns the result field of a function whose Arrow type says all.
pub(crate) fn plain_field(data_type: DataType) -> Result<FieldRef> {
    Ok(Field::new("", data_type, true).into())
}

impl BatchFunction {
    /// Creates a function that depends only on its arguments.
    pub(crate) fn immutable(
        name: &'static str,
        arguments: TypeSignature,
        returns: ReturnFieldFn,
        body: Body,
    ) -> ScalarUDF {
        ScalarUDF::from(Self { name, returns, body, signature: Signature::new(arguments, Volatility::Immutable) })
    }

    /// Creates a function that accepts one or more arguments. `returns` must reject unsupported argument types.
    pub(super) fn udf(name: &'static str, returns: ReturnFieldFn, body: Body) -> ScalarUDF {
        ScalarUDF::from(Self { name, returns, body, signature: Signature::variadic_any(Volatility::Stable) })
    }

    /// Like [`Self::udf`], for a function that may also have no arguments.
    pub(super) fn with_optional_arguments(name: &'static str, returns: ReturnFieldFn, body: Body) -> ScalarUDF {
        let any = [Signature::nullary(Volatility::Stable), Signature::variadic_any(Volatility::Stable)];
        let one_of = any.into_iter().map(|signature| signature.type_signature).collect();
        ScalarUDF::from(Self { name, returns, body, signature: Signature::one_of(one_of, Volatility::Stable) })
    }
}

impl fmt::Debug for BatchFunction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

crate::identify_by!(BatchFunction, |function| function.name);

impl ScalarUDFImpl for BatchFunction {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        let fields = types.iter().cloned().map(plain_field).collect::<Result<Vec<_>>>()?;
        Ok((self.returns)(&fields)?.data_type().clone())
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        (self.returns)(args.arg_fields)
    }

    /// Removes a cast from text to text, so that a predicate on the value can still be pushed down to the scan.
    fn simplify(&self, mut args: Vec<Expr>, info: &SimplifyContext) -> Result<ExprSimplifyResult> {
        let text = matches!(self.name, "pg_text" | "pg_varchar");
        if text && args.len() == 1 && info.get_data_type(&args[0])? == DataType::Utf8 {
            let padded = matches!(&args[0], Expr::ScalarFunction(call) if call.name() == "pg_bpchar")
                || matches!(TypeLabel::from_expr(&args[0]), Some(TypeLabel::Char(_)));
            if !padded {
                return Ok(ExprSimplifyResult::Simplified(args.swap_remove(0)));
            }
        }
        Ok(ExprSimplifyResult::Original(args))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        invoke_in_slices(args, |args| {
            let call = Call::from_args(&args);
            invoke_on_arrays(&args, |arrays, count| (self.body)(&call, arrays, count, &args.return_field))
        })
    }
}

/// Returns the error (42883) for a function that does not accept these argument types.
pub(super) fn undefined_function(name: &str, fields: &[FieldRef]) -> DataFusionError {
    let types: Vec<String> =
        fields.iter().map(|argument| syntax::pgvalue::type_name(PgType::from_field(argument))).collect();
    let error = error!(UndefinedFunction, "function {name}({}) does not exist", types.join(", "));
    to_datafusion(
        error.with_hint(
            "No function matches the given name and argument types. You might need to add explicit type casts.",
        ),
    )
}

/// Returns a field of type `result` for the return value of function `name`. `accepted` tells whether the function
/// supports the argument types `args`; if not, fails with 42883 (undefined function). A NUMERIC result has no fixed
/// scale.
pub(super) fn result_field(name: &str, args: &[FieldRef], accepted: bool, result: PgType) -> Result<FieldRef> {
    match result {
        _ if !accepted => Err(undefined_function(name, args)),
        PgType::NUMERIC => Ok(Arc::new(Field::new(name, NumericShape::VARIABLE.arrow(), true))),
        _ => Ok(Arc::new(field(name, result, true))),
    }
}

/// Returns whether an argument is text or NULL. An untyped literal counts as text.
pub(super) fn is_text(field: &FieldRef) -> bool {
    field.data_type().is_string() || field.data_type().is_null()
}

/// Computes `apply(parse(text), value)` for each row of `texts` and `values`, such as the format and the timestamp of
/// `to_char`. The result is `None` where either is NULL. Consecutive equal texts are parsed only once.
pub(super) fn map_parsed<P, V, R>(
    texts: &ArrayRef,
    parse: impl Fn(&str) -> model::Result<P>,
    values: impl IntoIterator<Item = Option<V>>,
    apply: impl Fn(&P, V) -> Result<Option<R>>,
) -> Result<Vec<Option<R>>> {
    let texts = cast(texts, &DataType::Utf8)?;
    let mut results = Vec::with_capacity(texts.len());
    let mut last: Option<(&str, P)> = None;
    for (text, value) in texts.as_string::<i32>().iter().zip(values) {
        if text.is_some_and(|text| text.len() > SHORT_FORMAT_BYTES_MAX) {
            check_cancelled()?;
        }
        results.push(match (text.zip(value), &last) {
            (None, _) => None,
            (Some((text, value)), Some((known, parsed))) if *known == text => apply(parsed, value)?,
            (Some((text, value)), _) => apply(&last.insert((text, parse(text).map_err(to_datafusion)?)).1, value)?,
        });
    }
    Ok(results)
}

/// Applies `parse` to each row of `texts`, giving `None` for NULL. Consecutive equal texts are parsed only once.
pub(super) fn parse_texts<P: Clone>(
    texts: &ArrayRef,
    parse: impl Fn(&str) -> model::Result<P>,
) -> Result<Vec<Option<P>>> {
    map_parsed(texts, parse, std::iter::repeat(Some(())), |parsed, ()| Ok(Some(parsed.clone())))
}
