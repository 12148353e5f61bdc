//! `power`, `log` and `log10` of numerics. In doubles, `power(1.1, 2)` is above 1.21 and `log(10, 1000)` is below 3.
//!
//! A result is computed with far more digits than it keeps, so one that has few digits is exact.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef};
use arrow::datatypes::{DataType, Field, FieldRef, i256};
use datafusion::common::{Result, internal_err};
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
};
use num_bigint::BigInt;
use num_integer::Integer;

use crate::invoke_on_arrays;
use crate::pg::numeric::{
    divide_big_integers, division_by_zero, from_big_integer, from_unscaled, overflow, to_big_integer, to_unscaled,
    underflow,
};
use crate::pg::scalar::RowFunction;
use sql_context::memory::query_context::check_cancelled;
use syntax::pgvalue::numeric::{self, NumericShape};

/// The name of the `power` that rounds a tiny result to 0. It serves the stored SQL that must not fail.
pub const ROUNDING_POWER: &str = "__rounding_power";

/// The number of decimals, and of significant digits, that a result has at least.
const DIGITS_MIN: u8 = 16;
/// The number of fractional bits of the fixed-point numbers in this module. The 76 digits of a numeric take 253.
const FRACTION_BITS: u32 = 384;
/// The greatest whole exponent that is applied by multiplication.
const MULTIPLIED_EXPONENT_MAX: u32 = 400;

/// Returns the shape of all results. It is that of a quotient, so that a column with fewer decimals rounds them.
fn result_shape() -> NumericShape {
    NumericShape::fixed(0, DIGITS_MIN).quotient(NumericShape::fixed(0, 0))
}

/// A function of doubles that returns a numeric where PostgreSQL chooses its variant for numerics.
#[derive(Debug, PartialEq, Eq, Hash)]
struct PowerFunction(RowFunction);

/// Adds the variant for numerics to `power`, `log` or `log10`.
pub(super) fn add_numeric_variant(doubles: RowFunction) -> ScalarUDF {
    ScalarUDF::from(PowerFunction(doubles))
}

impl PowerFunction {
    /// Integers alone are taken as doubles, except by the `log` with a base.
    fn takes_numerics(&self, types: &[DataType]) -> bool {
        types.iter().all(|given| NumericShape::from_arrow(given).is_some())
            && (types.iter().any(DataType::is_decimal) || self.name() == "log" && types.len() == 2)
    }

    fn compute(&self, arrays: &[ArrayRef], count: usize) -> Result<ArrayRef> {
        let columns = arrays.iter().map(to_unscaled).collect::<Result<Vec<_>>>()?;
        let compute_row = |row| {
            check_cancelled()?;
            let operands = columns.iter().map(|column| {
                column.is_valid(row).then(|| Operand::new(column.value(row), column.scale().unsigned_abs()))
            });
            Ok(Some(match operands.collect::<Option<Vec<_>>>().as_deref() {
                Some([base, exponent]) if self.name() == "power" => raise_without_underflow(base, exponent)?,
                Some([base, exponent]) if self.name() == ROUNDING_POWER => raise(base, exponent)?,
                Some([base, number]) => take_logarithm(base, number)?,
                Some([number]) => take_logarithm(&Operand::new(i256::from(10), 0), number)?,
                _ => return Ok(None),
            }))
        };
        from_unscaled((0..count).map(compute_row).collect::<Result<_>>()?, &result_shape().arrow())
    }
}

impl ScalarUDFImpl for PowerFunction {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn aliases(&self) -> &[String] {
        self.0.aliases()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn coerce_types(&self, given: &[DataType]) -> Result<Vec<DataType>> {
        let doubles = self.0.coerce_types(given)?;
        Ok(if self.takes_numerics(given) { given.to_vec() } else { doubles })
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        internal_err!("return_type was called on {} instead of return_field_from_args", self.name())
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let types: Vec<_> = args.arg_fields.iter().map(|field| field.data_type().clone()).collect();
        if self.takes_numerics(&types) {
            return Ok(Arc::new(Field::new(self.name(), result_shape().arrow(), true)));
        }
        self.0.return_field_from_args(args)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        if args.return_type().is_floating() {
            return self.0.invoke_with_args(args);
        }
        invoke_on_arrays(&args, |arrays, count| self.compute(arrays, count))
    }
}

/// A numeric without trailing zeros.
struct Operand {
    digits: BigInt,
    scale: u8,
    approximation: f64,
}

impl Operand {
    fn new(mut digits: i256, mut scale: u8) -> Self {
        let ten = i256::from(10);
        while scale > 0
            && let Some(shorter) = numeric::divide(digits, ten).filter(|shorter| shorter.wrapping_mul(ten) == digits)
        {
            (digits, scale) = (shorter, scale - 1);
        }
        let approximation = format!("{digits}e-{scale}").parse().unwrap_or(f64::NAN);
        Self { digits: to_big_integer(digits), scale, approximation }
    }

    fn denominator(&self) -> BigInt {
        BigInt::from(10).pow(self.scale.into())
    }

    /// Returns the natural logarithm of the absolute value, which must not be zero, in fixed point.
    fn natural_logarithm(&self) -> BigInt {
        // ln(x) = guess + ln(1 + error), where 1 + error = x / exp(guess). The series of the latter converges quickly.
        let guess = BigInt::from((self.approximation.abs().ln() * 2_f64.powi(48)) as i64) << (FRACTION_BITS - 48);
        let [numerator, denominator] = exponentiate(&guess);
        let number = BigInt::from(self.digits.magnitude().clone());
        let error = ((number * denominator) << FRACTION_BITS) / (numerator * self.denominator()) - fixed_point_one();

        let mut sum = guess;
        let mut power = error.clone();
        for index in 1..=FRACTION_BITS / 40 {
            sum += &power / index;
            power = -(power * &error) >> FRACTION_BITS;
        }
        sum
    }
}

fn fixed_point_one() -> BigInt {
    BigInt::from(1) << FRACTION_BITS
}

/// Returns e to the power of a fixed-point number, as a numerator and a denominator.
fn exponentiate(exponent: &BigInt) -> [BigInt; 2] {
    // The series converges quickly for a small exponent. Each halving is then undone by squaring.
    let halvings = (exponent.bits() + 12).saturating_sub(FRACTION_BITS.into());
    let small = BigInt::from(exponent.magnitude() >> halvings);
    let mut sum = fixed_point_one();
    let mut term = fixed_point_one();
    for index in 1..=FRACTION_BITS / 12 {
        term = ((term * &small) >> FRACTION_BITS) / index;
        sum += &term;
    }
    let power = (0..halvings).fold(sum, |power, _| (&power * &power) >> FRACTION_BITS);
    if *exponent < BigInt::ZERO { [fixed_point_one(), power] } else { [power, fixed_point_one()] }
}

/// Fails if a power would be rounded to 0. PostgreSQL 15 does that only if the exponent is whole.
fn raise_without_underflow(base: &Operand, exponent: &Operand) -> Result<i256> {
    let power = raise(base, exponent)?;
    if power == i256::ZERO && exponent.scale > 0 && base.digits != BigInt::ZERO {
        let hint = "Cast the base to double precision, as in power(0.5::float8, x).";
        return Err(underflow(format!("This power has {} decimals, and would be 0. {hint}", result_shape().scale)));
    }
    Ok(power)
}

fn raise(base: &Operand, exponent: &Operand) -> Result<i256> {
    super::check_power_domain(base.approximation, exponent.approximation, exponent.scale == 0)?;
    let scale = base.scale.max(exponent.scale);
    let count = u32::try_from(exponent.digits.magnitude()).ok().filter(|count| *count <= MULTIPLIED_EXPONENT_MAX);
    if let Some(count) = count.filter(|_| exponent.scale == 0) {
        let mut fraction = [base.digits.pow(count), base.denominator().pow(count)];
        if exponent.approximation < 0.0 {
            fraction.reverse();
        }
        return round_result(fraction, scale);
    }
    if base.digits == BigInt::ZERO {
        return Ok(i256::ZERO);
    }

    let logarithm = base.natural_logarithm() * &exponent.digits / exponent.denominator();
    // From e^256 on, and below its reciprocal, a numeric has no digit of the result.
    if logarithm.bits() > u64::from(FRACTION_BITS) + 8 {
        return if logarithm < BigInt::ZERO { Ok(i256::ZERO) } else { Err(overflow()) };
    }
    let [numerator, denominator] = exponentiate(&logarithm);
    let is_negative = base.approximation < 0.0 && exponent.digits.is_odd();
    round_result([if is_negative { -numerator } else { numerator }, denominator], scale)
}

fn take_logarithm(base: &Operand, number: &Operand) -> Result<i256> {
    super::logarithm(base.approximation)?;
    super::logarithm(number.approximation)?;
    if base.digits == base.denominator() {
        return Err(division_by_zero());
    }
    round_result([number.natural_logarithm(), base.natural_logarithm()], base.scale.max(number.scale))
}

/// Rounds a fraction to [`DIGITS_MIN`] significant digits, and returns it in the [`result_shape`]. It keeps at least as
/// many decimals, or `operand_scale`.
fn round_result([numerator, denominator]: [BigInt; 2], operand_scale: u8) -> Result<i256> {
    let divide = |scale: u8| {
        let scaled = &numerator * BigInt::from(10).pow(scale.into());
        from_big_integer(&divide_big_integers(scaled, &denominator)).ok_or_else(overflow)
    };
    let scale_max = result_shape().scale;
    let leading_zeros = scale_max.saturating_sub(numeric::count_digits(divide(scale_max)?));
    let scale = (DIGITS_MIN + leading_zeros).max(operand_scale).min(scale_max);
    numeric::rescale_value(divide(scale)?, scale, scale_max).ok_or_else(overflow)
}
