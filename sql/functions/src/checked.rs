//! Checked arithmetic. Integer `+`, `-` and `*` fail with 22003 where DataFusion's operators wrap around.
//! Floating-point `/` fails with 22012 where DataFusion's returns infinity.
//!
//! The planner substitutes these functions for the operators. They cannot be called by name from SQL.

use std::sync::{Arc, LazyLock};

use datafusion::arrow::array::{Array, ArrayRef, AsArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::compute::kernels::numeric::{add, div, mul, sub};
use datafusion::arrow::datatypes::{DataType, Float64Type};
use datafusion::arrow::error::ArrowError;
use datafusion::common::Result;
use datafusion::logical_expr::{
    ColumnarValue, Operator, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use model::error;

use super::invoke_on_arrays;
use sql_context::error::to_datafusion;
use syntax::literal::normalize_nan;

/// An arithmetic operator that reports overflow or division by zero as an error.
#[derive(Debug, PartialEq, Eq, Hash)]
struct CheckedOperator {
    operator: Operator,
    signature: Signature,
}

macro_rules! checked {
    ($name:ident, $operator:ident) => {
        static $name: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
            let signature = Signature::any(2, Volatility::Immutable);
            Arc::new(ScalarUDF::from(CheckedOperator { operator: Operator::$operator, signature }))
        });
    };
}

checked!(PLUS, Plus);
checked!(MINUS, Minus);
checked!(MULTIPLY, Multiply);
checked!(DIVIDE, Divide);

/// Returns all functions that [`checked`] chooses from.
pub(crate) fn all() -> [&'static Arc<ScalarUDF>; 4] {
    [&PLUS, &MINUS, &MULTIPLY, &DIVIDE]
}

/// Returns the function that applies `operator` to these types and fails on overflow or division by zero. Returns
/// `None` if DataFusion's operator already fails in those cases, or if the types are not covered here.
pub fn checked(operator: Operator, types: [&DataType; 2]) -> Option<&'static Arc<ScalarUDF>> {
    let whole = types.iter().all(|data_type| data_type.is_signed_integer());
    match operator {
        Operator::Plus if whole => Some(&PLUS),
        Operator::Minus if whole => Some(&MINUS),
        Operator::Multiply if whole => Some(&MULTIPLY),
        Operator::Divide
            if types.iter().all(|data_type| data_type.is_numeric())
                && types.iter().any(|data_type| data_type.is_floating()) =>
        {
            Some(&DIVIDE)
        }
        _ => None,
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
        match self.operator {
            Operator::Plus => "checked_add",
            Operator::Minus => "checked_subtract",
            Operator::Divide => "checked_divide",
            _ => "checked_multiply",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        if self.operator == Operator::Divide {
            let single = types.iter().all(|data_type| *data_type == DataType::Float32);
            return Ok(if single { DataType::Float32 } else { DataType::Float64 });
        }
        Ok(wider_type(&types[0], &types[1]))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let to = args.return_type();
        // A constant is converted before it is repeated.
        let operands = args.args.iter().map(|operand| operand.cast_to(to, None)).collect::<Result<_>>()?;
        invoke_on_arrays(&ScalarFunctionArgs { args: operands, ..args.clone() }, |arrays, _| {
            let left = &arrays[0];
            let right = &arrays[1];
            let result = match self.operator {
                Operator::Plus => add(left, right),
                Operator::Minus => sub(left, right),
                Operator::Divide => divide_floats(left, right),
                _ => mul(left, right),
            };
            result.map(normalize_nan).map_err(|failure| out_of_range(failure, to))
        })
    }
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

/// Divides two float arrays of the same type, and fails on division by zero.
fn divide_floats(left: &ArrayRef, right: &ArrayRef) -> std::result::Result<ArrayRef, ArrowError> {
    let divisors = cast(right, &DataType::Float64)?;
    let divisors = divisors.as_primitive::<Float64Type>();
    let by_zero = |row: usize| divisors.value(row) == 0.0 && !divisors.is_null(row) && !left.is_null(row);
    if divisors.values().contains(&0.0) && (0..divisors.len()).any(by_zero) {
        return Err(ArrowError::DivideByZero);
    }
    div(left, right)
}
