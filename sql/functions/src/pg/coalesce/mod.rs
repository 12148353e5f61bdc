//! A `coalesce` that accepts arguments whose types do not match yet. A quoted literal takes the type of the other
//! arguments later, when the plan is coerced.

mod volatile;

use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::functions::core::coalesce::CoalesceFunc;
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
};
use syntax::pgtype::PgType;

use super::scalar::{Cell, RowFunction};

/// DataFusion's `coalesce`, with more lenient checks of the argument types.
#[derive(Debug, Default, PartialEq, Eq, Hash)]
struct Coalesce(CoalesceFunc);

/// Returns the function `coalesce`.
pub(super) fn function() -> ScalarUDF {
    ScalarUDF::from(Coalesce::default())
}

impl ScalarUDFImpl for Coalesce {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, given: &[DataType]) -> Result<DataType> {
        self.0.return_type(given)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let field = self.0.return_field_from_args(ReturnFieldArgs { ..args })?;
        // A string among arguments of another type is most likely a literal.
        let text = |data_type: &DataType| data_type.is_null() || data_type.is_string();
        let other_type = args.arg_fields.iter().map(|argument| argument.data_type()).find(|data_type| !text(data_type));
        match other_type.filter(|_| field.data_type().is_string()) {
            Some(other_type) => Ok(field.as_ref().clone().with_data_type(other_type.clone()).into()),
            None => Ok(field),
        }
    }

    fn coerce_types(&self, given: &[DataType]) -> Result<Vec<DataType>> {
        match self.0.coerce_types(given) {
            Err(_) if !given.is_empty() => Ok(given.to_vec()),
            known => known,
        }
    }

    fn simplify(&self, args: Vec<Expr>, info: &SimplifyContext) -> Result<ExprSimplifyResult> {
        if args.iter().rev().skip(1).any(Expr::is_volatile) {
            return Ok(ExprSimplifyResult::Simplified(volatile::build_call(args)));
        }
        self.0.simplify(args, info)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        self.0.invoke_with_args(args)
    }

    fn conditional_arguments<'a>(&self, args: &'a [Expr]) -> Option<(Vec<&'a Expr>, Vec<&'a Expr>)> {
        self.0.conditional_arguments(args)
    }

    fn short_circuits(&self) -> bool {
        self.0.short_circuits()
    }
}

/// Returns `num_nulls` and `num_nonnulls`.
pub(super) fn null_counters() -> Vec<ScalarUDF> {
    fn count(args: &[Cell], is_null: bool) -> Cell {
        Cell::Int(args.iter().filter(|cell| (**cell == Cell::Null) == is_null).count() as i64)
    }
    vec![
        RowFunction::new("num_nulls", "aa*", PgType::INT4, |_, args| Ok(count(args, true))).non_strict().udf(),
        RowFunction::new("num_nonnulls", "aa*", PgType::INT4, |_, args| Ok(count(args, false))).non_strict().udf(),
    ]
}
