//! The function that converts a sum or average of integers to the numeric value that PostgreSQL would return.

use std::sync::Arc;

use datafusion::arrow::array::AsArray;
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Float64Type, i256};
use datafusion::common::Result;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use model::error;

use super::class::NumberClass;
use crate::plan::coerce::cast_to;
use sql_context::error::to_datafusion;
use sql_functions::invoke_on_arrays;
use sql_functions::pg::numeric;
use syntax::pgvalue::numeric::NumericShape;

pub(super) const NAME: &str = "__exact";

/// The variant for a rounded average, whose exact value is the shortest decimal of its double.
const ROUNDED: &str = "__exact_decimal";

const SHOWN_DECIMALS_MAX: u8 = 20;

/// A numeric type that can hold every integer value.
pub(super) const INTEGER: NumericShape = NumericShape::fixed(20, 0);

/// Wraps a sum or average in the function that converts it to a numeric.
pub(super) fn make_exact(total: &mut Expr, class: NumberClass) {
    let [quotient, decimal] = exact_numeric_functions();
    *total = match class {
        // A column may since have received values with more decimals, so the scale is only a minimum.
        NumberClass::Rounded(scale) => {
            let shape = NumericShape::VARIABLE.sum(NumericShape::fixed(0, scale.min(SHOWN_DECIMALS_MAX)));
            cast_to(decimal.call(vec![std::mem::take(total)]), shape.arrow())
        }
        _ => quotient.call(vec![std::mem::take(total)]),
    };
}

pub(crate) fn exact_numeric_functions() -> [ScalarUDF; 2] {
    [NAME, ROUNDED].map(|name| ScalarUDF::from(ExactNumericUdf(Signature::any(1, Volatility::Immutable), name)))
}

/// The scalar function that converts an integer sum or a double average to a numeric.
#[derive(Debug, PartialEq, Eq, Hash)]
struct ExactNumericUdf(Signature, &'static str);

impl ScalarUDFImpl for ExactNumericUdf {
    fn name(&self) -> &str {
        self.1
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, args: &[DataType]) -> Result<DataType> {
        Ok(match &args[0] {
            DataType::Float64 if self.1 == ROUNDED => NumericShape::VARIABLE.arrow(),
            DataType::Float64 => INTEGER.quotient(INTEGER).arrow(),
            integer if integer.is_integer() => INTEGER.arrow(),
            other => other.clone(),
        })
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        invoke_on_arrays(&args, |arrays, _| match arrays[0].as_primitive_opt::<Float64Type>() {
            Some(_) if self.1 == ROUNDED => {
                numeric::to_numeric(&cast(&arrays[0], &DataType::Utf8)?, args.return_type(), false)
            }
            Some(averages) => {
                let quotients = averages.iter().map(|average| average.map(recover_exact_average).transpose());
                numeric::from_unscaled(quotients.collect::<Result<_>>()?, args.return_type())
            }
            None if arrays[0].data_type().is_integer() => Ok(cast(&arrays[0], args.return_type())?),
            None => Ok(Arc::clone(&arrays[0])),
        })
    }
}

/// Recovers the fraction from which an average was computed, and divides it again as numerics. For example, 201 / 200
/// becomes exactly 1.005, although the nearest double is smaller.
fn recover_exact_average(average: f64) -> Result<i256> {
    let overflow = || to_datafusion(error!(NumericValueOutOfRange, "value overflows numeric format"));
    let whole = i256::from_f64(average.abs().trunc()).ok_or_else(overflow)?;
    // Tolerate the rounding errors of a few operations, as in `100 * avg(v)`. Large values have no spare digits for
    // that.
    let precision = average.abs() * f64::EPSILON;
    let (numerator, denominator) =
        find_fraction(average.abs().fract(), (4.0 * precision).min(1e-9).max(precision / 4.0));
    let denominator = i256::from_i128(denominator);
    let sum = whole.wrapping_mul(denominator).wrapping_add(i256::from_i128(numerator));
    let sum = if average < 0.0 { sum.wrapping_neg() } else { sum };
    numeric::quotient((sum, INTEGER), (denominator, INTEGER), INTEGER.quotient(INTEGER))
}

/// Approximates `value`, which must be less than 1, as `(numerator, denominator)`. Expands its continued fraction until
/// the error is at most `tolerance`.
fn find_fraction(value: f64, tolerance: f64) -> (i128, i128) {
    const ONE: i128 = 1 << 120;
    let mut dividend = ONE;
    let mut divisor = (value * ONE as f64) as i128;
    let mut previous = (1, 0);
    let mut current = (0, 1);
    while divisor != 0 && (current.0 as f64 / current.1 as f64 - value).abs() > tolerance {
        let term = dividend / divisor;
        (dividend, divisor) = (divisor, dividend % divisor);
        (previous, current) = (current, (term * current.0 + previous.0, term * current.1 + previous.1));
    }
    current
}
