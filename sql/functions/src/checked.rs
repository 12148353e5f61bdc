//! Checked arithmetic. `+`, `-`, `*` and `/` fail with 22003 where DataFusion's operators wrap an integer around or
//! overflow to infinity. Floating-point `/` fails with 22012 for a divisor of zero.
//!
//! The planner substitutes these functions for the operators. They cannot be called by name from SQL.

use std::sync::{Arc, LazyLock};

use datafusion::arrow::array::{Array, ArrayRef, AsArray, Datum, Scalar};
use datafusion::arrow::compute::kernels::numeric::{add, div, mul, sub};
use datafusion::arrow::datatypes::{DataType, Float32Type, Float64Type};
use datafusion::arrow::error::ArrowError;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{
    ColumnarValue, Expr, Operator, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use model::error;

use super::{chain, invoke_on_arrays, to_numbers};
use sql_context::error::to_datafusion;
use syntax::literal::normalize_nan;

/// No finite double overflows by the addition of a smaller number.
const HARMLESS_ADDEND_MAX: f64 = 1e290;

/// The outcome of an operation on finite floats whose result is too large.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FloatOverflow {
    /// It fails with 22003, as in PostgreSQL.
    Fails,
    /// It is infinite, as in TDengine.
    IsInfinite,
}

/// An arithmetic operator that reports overflow or division by zero as an error.
#[derive(Debug, PartialEq, Eq, Hash)]
struct CheckedOperator {
    name: &'static str,
    operator: Operator,
    overflow: FloatOverflow,
    signature: Signature,
}

static FUNCTIONS: LazyLock<[Arc<ScalarUDF>; 5]> = LazyLock::new(|| {
    [
        ("checked_add", Operator::Plus, FloatOverflow::Fails),
        ("checked_subtract", Operator::Minus, FloatOverflow::Fails),
        ("checked_multiply", Operator::Multiply, FloatOverflow::Fails),
        ("checked_divide", Operator::Divide, FloatOverflow::Fails),
        ("unbounded_divide", Operator::Divide, FloatOverflow::IsInfinite),
    ]
    .map(|(name, operator, overflow)| {
        let signature = Signature::any(2, Volatility::Immutable);
        Arc::new(ScalarUDF::from(CheckedOperator { name, operator, overflow, signature }))
    })
});

/// Returns all functions of this module.
pub(crate) fn all() -> &'static [Arc<ScalarUDF>] {
    &*FUNCTIONS
}

/// Returns the function that applies `operator` to two integers or two floats with the necessary checks. Returns `None`
/// if DataFusion's operator suffices, or for other types.
pub fn choose_function(
    operator: Operator,
    operands: [&Expr; 2],
    types: [&DataType; 2],
    overflow: FloatOverflow,
) -> Option<&'static Arc<ScalarUDF>> {
    let find_checked = || FUNCTIONS.iter().find(|function| operator_of(function) == Some(operator));
    if !types.iter().any(|data_type| data_type.is_floating()) {
        let are_whole = types.iter().all(|data_type| data_type.is_signed_integer());
        return find_checked().filter(|_| are_whole && operator != Operator::Divide);
    }

    // The processor gives a sign to the NaN of `inf - inf` or `inf * 0`. Neither has an ordinary constant.
    let constant = operands.iter().find_map(|operand| match operand {
        Expr::Literal(ScalarValue::Float64(Some(value)), _) if value.is_normal() => Some(value.abs()),
        _ => None,
    });
    let harmless_max = if operator == Operator::Multiply { 1.0 } else { HARMLESS_ADDEND_MAX };
    match (overflow, operator) {
        (FloatOverflow::IsInfinite, Operator::Divide) => FUNCTIONS.last(),
        (FloatOverflow::IsInfinite, _) => chain::operator_function(operator).filter(|_| constant.is_none()),
        (FloatOverflow::Fails, Operator::Divide) => find_checked(),
        (FloatOverflow::Fails, _) => find_checked().filter(|_| constant.is_none_or(|size| size > harmless_max)),
    }
}

/// Returns the operator that `function` replaces, or `None` if it is not a checked arithmetic function.
pub fn operator_of(function: &ScalarUDF) -> Option<Operator> {
    let inner = function.inner().as_ref() as &dyn std::any::Any;
    inner.downcast_ref::<CheckedOperator>().map(|checked| checked.operator)
}

/// Returns the wider of two signed integer types.
fn wider_type(left: &DataType, right: &DataType) -> DataType {
    let width = |data_type: &DataType| data_type.primitive_width().unwrap_or(8);
    // PostgreSQL has nothing smaller than smallint.
    if *left == DataType::Int8 && *right == DataType::Int8 {
        return DataType::Int16;
    }
    if width(left) >= width(right) { left.clone() } else { right.clone() }
}

impl ScalarUDFImpl for CheckedOperator {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        if self.operator == Operator::Divide || types.iter().any(DataType::is_floating) {
            let single = types.iter().all(|data_type| *data_type == DataType::Float32);
            return Ok(if single { DataType::Float32 } else { DataType::Float64 });
        }
        Ok(wider_type(&types[0], &types[1]))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let to = args.return_type();
        let operands = args.args.iter().map(|operand| operand.cast_to(to, None)).collect::<Result<Vec<_>>>()?;
        // Arrow applies a constant without repeating it.
        let to_datum = |operand: &ColumnarValue| -> Result<Box<dyn Datum>> {
            Ok(match operand {
                ColumnarValue::Array(values) => Box::new(Arc::clone(values)),
                ColumnarValue::Scalar(value) => Box::new(Scalar::new(value.to_array()?)),
            })
        };
        let apply = match self.operator {
            Operator::Plus => add,
            Operator::Minus => sub,
            Operator::Divide => div,
            _ => mul,
        };
        let result =
            apply(&*to_datum(&operands[0])?, &*to_datum(&operands[1])?).map_err(|failure| out_of_range(failure, to))?;
        if are_finite(&result) && operands.iter().any(|operand| matches!(operand, ColumnarValue::Array(_))) {
            return Ok(ColumnarValue::Array(result));
        }
        invoke_on_arrays(&ScalarFunctionArgs { args: operands, ..args.clone() }, |operands, _| {
            if to.is_floating() {
                self.check_floats(operands, &result)?;
            }
            Ok(normalize_nan(result))
        })
    }
}

impl CheckedOperator {
    /// Fails if `results` are infinite or NaN because of a division by zero or an overflow.
    fn check_floats(&self, operands: &[ArrayRef], results: &ArrayRef) -> Result<()> {
        let left = to_numbers::<Float64Type>(&operands[0])?;
        let right = to_numbers::<Float64Type>(&operands[1])?;
        let results = to_numbers::<Float64Type>(results)?;
        for row in (0..results.len()).filter(|row| results.is_valid(*row)) {
            if self.operator == Operator::Divide && right.value(row) == 0.0 {
                return Err(ArrowError::DivideByZero.into());
            }
            let has_overflowed =
                results.value(row).is_infinite() && left.value(row).is_finite() && right.value(row).is_finite();
            if has_overflowed && self.overflow == FloatOverflow::Fails {
                return Err(overflow_error());
            }
        }
        Ok(())
    }
}

/// Returns whether an array has no infinity and no NaN, not even in the place of a NULL.
fn are_finite(numbers: &ArrayRef) -> bool {
    // Without an early exit, the loops are vectorized.
    match numbers.data_type() {
        DataType::Float64 => {
            numbers.as_primitive::<Float64Type>().values().iter().fold(true, |all, value| all & value.is_finite())
        }
        DataType::Float32 => {
            numbers.as_primitive::<Float32Type>().values().iter().fold(true, |all, value| all & value.is_finite())
        }
        _ => true,
    }
}

/// Returns the error (22003) for a float or a numeric that overflows.
pub(crate) fn overflow_error() -> datafusion::error::DataFusionError {
    to_datafusion(error!(NumericValueOutOfRange, "value out of range: overflow"))
}

/// Converts the overflow of an integer operation into error 22003.
pub(crate) fn out_of_range(failure: ArrowError, data_type: &DataType) -> datafusion::error::DataFusionError {
    let name = match data_type {
        DataType::Int8 | DataType::Int16 => "smallint",
        DataType::Int32 => "integer",
        _ => "bigint",
    };
    match failure {
        ArrowError::ArithmeticOverflow(_) => to_datafusion(error!(NumericValueOutOfRange, "{name} out of range")),
        other => other.into(),
    }
}
