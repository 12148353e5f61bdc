//! Mathematical functions whose rounding, result types or errors differ between DataFusion and PostgreSQL. As in
//! PostgreSQL, numerics stay numerics, doubles round half to even, integers become doubles, and an undefined result is
//! an error.

mod divisors;
mod powers;
mod scale;
mod width_bucket;

pub use powers::ROUNDING_POWER;

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, Float64Array, Int64Array};
use arrow::compute::kernels::cmp::eq;
use arrow::compute::{cast, nullif};
use arrow::datatypes::{DataType, Field, FieldRef, Float64Type, Int64Type, i256};
use datafusion::common::utils::normalize_float_zero;
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use model::error;

use super::batch_function::{BatchFunction, undefined_function};
use super::numeric::{from_unscaled, to_unscaled};
use super::scalar::{Call, Cell, RowFunction, float};
use crate::checked::overflow_error;
use crate::floats;
use crate::invoke_on_arrays;
use crate::normal_form::normalize_values;
pub(super) use scale::trim_scale;
use sql_context::error::to_datafusion;
use syntax::literal::normalize_nan;
use syntax::pgtype::PgType;
use syntax::pgvalue::numeric::{self, NumericShape};

/// The operation of a rounding function. `Round` and `Trunc` also accept the number of digits to keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum RoundingKind {
    Round,
    Trunc,
    Ceil,
    Floor,
    Sign,
    Div,
}

/// One of the functions `round`, `trunc`, `ceil`, `floor`, `sign` and `div`.
#[derive(Debug, PartialEq, Eq, Hash)]
struct RoundingFunction {
    kind: RoundingKind,
    name: &'static str,
    aliases: Vec<String>,
    signature: Signature,
}

/// Returns the mathematical functions.
pub(super) fn functions() -> Vec<ScalarUDF> {
    let math = |kind, name: &'static str, aliases: &[&str]| {
        let aliases = aliases.iter().map(|&alias| alias.to_owned()).collect();
        ScalarUDF::from(RoundingFunction {
            kind,
            name,
            aliases,
            signature: Signature::variadic_any(Volatility::Immutable),
        })
    };
    let mut functions = vec![
        math(RoundingKind::Round, "round", &[]),
        math(RoundingKind::Trunc, "trunc", &["truncate"]),
        math(RoundingKind::Ceil, "ceil", &["ceiling"]),
        math(RoundingKind::Floor, "floor", &[]),
        math(RoundingKind::Sign, "sign", &[]),
        math(RoundingKind::Div, "div", &[]),
    ];
    functions.extend(double_functions().into_iter().map(RowFunction::udf));
    functions.extend(power_functions().map(powers::add_numeric_variant));
    functions.extend(scale::functions());
    functions.extend(divisors::functions());
    functions.push(width_bucket::function());
    functions.push(float_normalizer().as_ref().clone());
    functions.push(number_negation().as_ref().clone());
    functions.push(BatchFunction::udf("to_hex", hex_type, to_hex));
    functions.push(BatchFunction::udf("pg_signed", signed_type, |_, args, _, result| {
        Ok(cast(&args[0], result.data_type())?)
    }));
    functions
}

/// The SQL name of [`float_normalizer`], the function that normalizes -0 and NaN for comparisons.
pub const NORMALIZE_FLOAT: &str = "pg_one_zero";

/// Returns the function that applies [`normalize_values`], so that -0 becomes 0.
pub fn float_normalizer() -> &'static Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
        Arc::new(BatchFunction::udf(NORMALIZE_FLOAT, same_type, |_, args, _, _| Ok(normalize_values(&args[0]))))
    });
    &FUNCTION
}

/// Returns NULLIF for two floats. DataFusion's version would treat 0 and -0 as different.
pub fn float_nullif() -> &'static Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
        Arc::new(BatchFunction::udf("pg_nullif", nullif_type, |_, args, _, _| {
            let compared = |arg: &ArrayRef| {
                floats::cast_nearest(arg, &DataType::Float64).map(|doubles| normalize_float_zero(&doubles))
            };
            Ok(nullif(&args[0], &eq(&compared(&args[0])?, &compared(&args[1])?)?)?)
        }))
    });
    &FUNCTION
}

fn nullif_type(fields: &[FieldRef]) -> Result<FieldRef> {
    match fields {
        [first, _] => Ok(Arc::new(Field::new("nullif", first.data_type().clone(), true))),
        _ => Err(undefined_function("nullif", fields)),
    }
}

/// Returns the function that negates a float or an integer. It fails for the smallest integer, and leaves NaN without a
/// sign, so that all NaNs stay equal.
pub fn number_negation() -> &'static Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
        Arc::new(BatchFunction::udf("pg_negated", negation_type, |_, args, _, _| {
            let negated = arrow::compute::kernels::numeric::neg(&args[0]);
            negated.map(normalize_nan).map_err(|failure| crate::checked::out_of_range(failure, args[0].data_type()))
        }))
    });
    &FUNCTION
}

fn negation_type(fields: &[FieldRef]) -> Result<FieldRef> {
    same_type(fields).map(|operand| Arc::new(Field::new("negated", operand.data_type().clone(), operand.is_nullable())))
}

fn same_type(fields: &[FieldRef]) -> Result<FieldRef> {
    match fields {
        [argument] => Ok(Arc::clone(argument)),
        _ => Err(undefined_function(NORMALIZE_FLOAT, fields)),
    }
}

/// Returns the result field of `pg_signed(x)`. PostgreSQL has no unsigned integers, so an unsigned `x` gets a signed
/// type wide enough for all its values. Other types are unchanged. The planner replaces the call with a cast where one
/// is needed.
fn signed_type(fields: &[FieldRef]) -> Result<FieldRef> {
    let [argument] = fields else { return Err(undefined_function("pg_signed", fields)) };
    let signed = match argument.data_type() {
        DataType::UInt8 => DataType::Int16,
        DataType::UInt16 => DataType::Int32,
        DataType::UInt32 => DataType::Int64,
        DataType::UInt64 => DataType::Decimal128(20, 0),
        _ => return Ok(Arc::clone(argument)),
    };
    Ok(Arc::new(Field::new(argument.name(), signed, true)))
}

fn hex_type(fields: &[FieldRef]) -> Result<FieldRef> {
    match fields {
        [argument] if argument.data_type().is_integer() || argument.data_type().is_null() => {
            Ok(Arc::new(Field::new("to_hex", DataType::Utf8, true)))
        }
        _ => Err(undefined_function("to_hex", fields)),
    }
}

/// Implements `to_hex`. An integer has at most 8 hexadecimal digits, and a bigint at most 16.
fn to_hex(_: &Call<'_>, args: &[ArrayRef], _: usize, _: &FieldRef) -> Result<ArrayRef> {
    let mask =
        if args[0].data_type().primitive_width().is_some_and(|width| width > 4) { u64::MAX } else { 0xffff_ffff };
    let numbers = cast(&args[0], &DataType::Int64)?;
    let shown = |number: i64| format!("{:x}", number.cast_unsigned() & mask);
    let texts = numbers.as_primitive::<Int64Type>().iter().map(|number| number.map(shown));
    Ok(Arc::new(texts.collect::<arrow::array::StringArray>()))
}

/// Returns `result`, or an overflow error if it is infinite although all arguments are finite.
fn check_finite(result: f64, given: &[f64]) -> Result<Cell> {
    if result.is_infinite() && given.iter().all(|value| value.is_finite()) {
        Err(overflow_error())
    } else {
        Ok(Cell::Float(result))
    }
}

/// Applies `function`, and fails where it is not defined.
pub(super) fn apply_in_domain(function: fn(f64) -> f64, argument: &Cell) -> Result<Cell> {
    let argument = float(argument)?;
    match function(argument) {
        _ if argument.is_nan() => Ok(Cell::Float(argument)),
        result if result.is_nan() => Err(to_datafusion(error!(NumericValueOutOfRange, "input is out of range"))),
        result => Ok(Cell::Float(result)),
    }
}

fn logarithm(number: f64) -> Result<f64> {
    if number > 0.0 || number.is_nan() {
        return Ok(number.ln());
    }
    let what = if number == 0.0 { "zero" } else { "a negative number" };
    Err(to_datafusion(error!(InvalidArgumentForLogarithm, "cannot take logarithm of {what}")))
}

fn double_functions() -> Vec<RowFunction> {
    vec![
        RowFunction::new("sqrt", "f", PgType::FLOAT8, |_, args| {
            let number = float(&args[0])?;
            if number < 0.0 {
                return Err(to_datafusion(error!(
                    InvalidArgumentForPower,
                    "cannot take square root of a negative number"
                )));
            }
            Ok(Cell::Float(number.sqrt()))
        }),
        RowFunction::new("asin", "f", PgType::FLOAT8, |_, args| apply_in_domain(f64::asin, &args[0])),
        RowFunction::new("acos", "f", PgType::FLOAT8, |_, args| apply_in_domain(f64::acos, &args[0])),
        RowFunction::new("acosh", "f", PgType::FLOAT8, |_, args| apply_in_domain(f64::acosh, &args[0])),
        RowFunction::new("atanh", "f", PgType::FLOAT8, |_, args| apply_in_domain(f64::atanh, &args[0])),
        RowFunction::new("exp", "f", PgType::FLOAT8, |_, args| {
            let number = float(&args[0])?;
            check_finite(number.exp(), &[number])
        }),
        RowFunction::new("ln", "f", PgType::FLOAT8, |_, args| Ok(Cell::Float(logarithm(float(&args[0])?)?))),
        // Where its result is unused, `logarithm` only rejects zero and negative numbers.
        RowFunction::new("log2", "f", PgType::FLOAT8, |_, args| {
            let number = float(&args[0])?;
            logarithm(number)?;
            Ok(Cell::Float(number.log2()))
        }),
    ]
}

/// Returns the functions of doubles that also have a variant for numerics.
fn power_functions() -> [RowFunction; 4] {
    let define_power =
        |name| RowFunction::new(name, "ff", PgType::FLOAT8, |_, args| power(float(&args[0])?, float(&args[1])?));
    [
        RowFunction::new("log10", "f", PgType::FLOAT8, |_, args| {
            let number = float(&args[0])?;
            logarithm(number)?;
            Ok(Cell::Float(number.log10()))
        }),
        RowFunction::new("log", "f?f", PgType::FLOAT8, |_, args| match args {
            [number] => {
                let number = float(number)?;
                logarithm(number)?;
                Ok(Cell::Float(number.log10()))
            }
            [base, number, ..] => {
                let base = logarithm(float(base)?)?;
                let number = logarithm(float(number)?)?;
                if base == 0.0 {
                    return Err(to_datafusion(error!(DivisionByZero, "division by zero")));
                }
                Ok(Cell::Float(number / base))
            }
            [] => internal_err!("log was called without arguments"),
        }),
        define_power("power").aliased_as(&["pow"]),
        define_power(ROUNDING_POWER),
    ]
}

fn power(base: f64, exponent: f64) -> Result<Cell> {
    check_power_domain(base, exponent, exponent.fract() == 0.0 || !exponent.is_finite())?;
    check_finite(base.powf(exponent), &[base, exponent])
}

fn check_power_domain(base: f64, exponent: f64, is_exponent_whole: bool) -> Result<()> {
    if base == 0.0 && exponent < 0.0 {
        return Err(to_datafusion(error!(InvalidArgumentForPower, "zero raised to a negative power is undefined")));
    }
    if base < 0.0 && !is_exponent_whole {
        return Err(to_datafusion(error!(
            InvalidArgumentForPower,
            "a negative number raised to a non-integer power yields a complex result"
        )));
    }
    Ok(())
}

/// Like [`f64::round_ties_even`], which is a call that cannot be vectorized unless the target has SSE 4.1.
fn round_to_even(value: f64) -> f64 {
    /// From this number on, all doubles are integers.
    const WHOLE: f64 = (1_u64 << 52) as f64;
    if value.abs() < WHOLE { (value.abs() + WHOLE - WHOLE).copysign(value) } else { value }
}

fn round_down(value: f64) -> f64 {
    let nearest = round_to_even(value);
    if nearest > value { nearest - 1.0 } else { nearest }
}

impl RoundingFunction {
    /// Returns the number of fractional digits to keep, if the call gives it as a constant.
    fn constant_digits(args: &[Option<&ScalarValue>]) -> Option<i64> {
        match args.get(1).copied().flatten()? {
            ScalarValue::Int64(digits) => *digits,
            ScalarValue::Int32(digits) => digits.map(i64::from),
            _ => None,
        }
    }

    fn result_type(&self, fields: &[FieldRef], scalars: &[Option<&ScalarValue>]) -> Result<DataType> {
        let takes_digits = matches!(self.kind, RoundingKind::Round | RoundingKind::Trunc);
        let least = if self.kind == RoundingKind::Div { 2 } else { 1 };
        let max_arguments = if takes_digits { 2 } else { least };
        let number = |argument: &FieldRef| {
            let data_type = argument.data_type();
            data_type.is_numeric() || data_type.is_null() || data_type.is_string()
        };
        if fields.len() < least || fields.len() > max_arguments || !fields.iter().all(number) {
            return Err(undefined_function(self.name, fields));
        }
        let given = fields[0].data_type();
        if self.kind == RoundingKind::Div {
            let float = fields.iter().any(|argument| argument.data_type().is_floating());
            return Ok(if float { DataType::Float64 } else { NumericShape::fixed(38, 0).arrow() });
        }
        // Rounding to a number of digits works on numerics, so integers are converted to numerics.
        let limited = fields.len() > 1;
        let exact = given.is_decimal() || limited && given.is_integer();
        let Some(shape) = NumericShape::from_arrow(given).filter(|_| exact) else { return Ok(DataType::Float64) };
        let whole = shape.int_digits.saturating_add(1).min(76);
        Ok(match (self.kind, limited) {
            (RoundingKind::Sign, _) => DataType::Decimal128(1, 0),
            (_, false) => NumericShape::fixed(whole, 0).arrow(),
            (_, true) => match Self::constant_digits(scalars) {
                Some(digits @ ..76) => NumericShape::fixed_clamped(whole, digits.max(0) as u8).arrow(),
                Some(digits) => {
                    let error = error!(FeatureNotSupported, "{}() to {digits} digits is not supported", self.name);
                    return Err(to_datafusion(error.with_hint("A numeric has at most 76 digits.")));
                }
                None => NumericShape::VARIABLE.arrow(),
            },
        })
    }

    fn round_doubles(&self, values: &ArrayRef, digits: Option<&Int64Array>) -> Result<ArrayRef> {
        let values = cast(values, &DataType::Float64)?;
        let values = values.as_primitive::<Float64Type>();
        let Some(digits) = digits else {
            return Ok(Arc::<Float64Array>::new(match self.kind {
                RoundingKind::Round => values.unary(round_to_even),
                RoundingKind::Trunc => values.unary(|value| round_down(value.abs()).copysign(value)),
                RoundingKind::Ceil => values.unary(|value| -round_down(-value)),
                RoundingKind::Floor => values.unary(round_down),
                _ => values.unary(|value| if value == 0.0 || value.is_nan() { 0.0 } else { value.signum() }),
            }));
        };
        let round = |row: usize| {
            let value = values.is_valid(row).then(|| values.value(row))?;

            let places = digits.is_valid(row).then(|| digits.value(row).clamp(-300, 300))? as i32;
            // As in TDengine, a double is rounded to a number of digits half away from zero.
            let factor = 10_f64.powi(places);
            let scaled = value * factor;
            let cut = if self.kind == RoundingKind::Round { scaled.round() } else { scaled.trunc() };
            Some(if scaled.is_finite() { cut / factor } else { value })
        };
        Ok(Arc::new((0..values.len()).map(round).collect::<Float64Array>()))
    }

    fn round_numerics(&self, values: &ArrayRef, digits: Option<&Int64Array>, to: &DataType) -> Result<ArrayRef> {
        let (Some(from_shape), Some(to_shape)) =
            (NumericShape::from_arrow(values.data_type()), NumericShape::from_arrow(to))
        else {
            return internal_err!("{} was evaluated as a numeric function for a non-numeric type", self.name);
        };
        let unscaled = to_unscaled(values)?;
        let too_long = || to_datafusion(error!(NumericValueOutOfRange, "value overflows numeric format"));

        let round = |row: usize| -> Result<Option<i256>> {
            if unscaled.is_null(row) || digits.is_some_and(|digits| digits.is_null(row)) {
                return Ok(None);
            }
            let places = digits.map_or(0, |digits| digits.value(row)).clamp(-76, 76);
            let value = unscaled.value(row);
            if self.kind == RoundingKind::Sign {
                return Ok(Some(i256::from_i128(value.cmp(&i256::ZERO) as i128)));
            }

            // Count the digits to drop, then round to the corresponding power of ten.
            let dropped = i64::from(from_shape.scale) - places;
            let kept = if dropped <= 0 {
                value
            } else {
                match numeric::power_of_ten(dropped as u32) {
                    None => i256::ZERO,
                    Some(power) => {
                        let quotient = self.divide_rounded(value, power).ok_or_else(too_long)?;
                        // The quotient already has the result's scale.
                        if places == i64::from(to_shape.scale) {
                            return Ok(Some(quotient));
                        }
                        quotient.checked_mul(power).ok_or_else(too_long)?
                    }
                }
            };
            numeric::rescale_value(kept, from_shape.scale, to_shape.scale).map(Some).ok_or_else(too_long)
        };

        let values: Result<Vec<_>> = (0..unscaled.len()).map(round).collect();
        let values = values?;
        if to_shape.scale > 0
            && values.iter().flatten().any(|value| numeric::count_digits(*value) > to_shape.int_digits + to_shape.scale)
        {
            return Err(too_long());
        }
        from_unscaled(values, to)
    }

    /// Divides `value` by `power`, a power of ten, to drop its last digits. The quotient is rounded according to
    /// `self.kind`: to the nearest integer, up, down or toward zero.
    fn divide_rounded(&self, value: i256, power: i256) -> Option<i256> {
        if self.kind == RoundingKind::Round {
            return numeric::divide_rounded(value, power);
        }
        let whole = numeric::divide(value, power)?;
        let rest = value.wrapping_sub(whole.wrapping_mul(power));
        Some(match self.kind {
            RoundingKind::Ceil if rest > i256::ZERO => whole.checked_add(i256::ONE)?,
            RoundingKind::Floor if rest < i256::ZERO => whole.checked_sub(i256::ONE)?,
            _ => whole,
        })
    }
}

impl ScalarUDFImpl for RoundingFunction {
    fn name(&self) -> &'static str {
        self.name
    }

    fn aliases(&self) -> &[String] {
        &self.aliases
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        internal_err!("return_type was called on {} instead of return_field_from_args", self.name)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let to = self.result_type(args.arg_fields, args.scalar_arguments)?;
        Ok(Arc::new(Field::new(self.name, to, true)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let to = args.return_type();
        invoke_on_arrays(&args, |arrays, count| {
            if self.kind == RoundingKind::Div {
                return divide_truncated(arrays, to, count);
            }
            let digits = match arrays.get(1) {
                Some(digits) => Some(cast(digits, &DataType::Int64)?.as_primitive::<Int64Type>().clone()),
                None => None,
            };
            if *to == DataType::Float64 {
                self.round_doubles(&arrays[0], digits.as_ref())
            } else {
                self.round_numerics(&arrays[0], digits.as_ref(), to)
            }
        })
    }
}

/// Implements `div(a, b)`, the quotient truncated toward zero.
fn divide_truncated(arrays: &[ArrayRef], to: &DataType, count: usize) -> Result<ArrayRef> {
    let by_zero = || to_datafusion(error!(DivisionByZero, "division by zero"));
    if *to == DataType::Float64 {
        let [left, right] = [&arrays[0], &arrays[1]].map(|array| floats::cast_nearest(array, &DataType::Float64));
        let left = left?;
        let right = right?;
        let left = left.as_primitive::<Float64Type>();
        let right = right.as_primitive::<Float64Type>();
        let divide = |row: usize| match left.is_valid(row) && right.is_valid(row) {
            true if right.value(row) == 0.0 => Err(by_zero()),
            true => Ok(Some((left.value(row) / right.value(row)).trunc())),
            false => Ok(None),
        };
        return Ok(Arc::new((0..count).map(divide).collect::<Result<Float64Array>>()?));
    }
    let shape = |array: &ArrayRef| NumericShape::from_arrow(array.data_type()).unwrap_or(NumericShape::fixed(0, 0));
    let scale = shape(&arrays[0]).scale.max(shape(&arrays[1]).scale);
    let left = to_unscaled(&arrays[0])?;
    let right = to_unscaled(&arrays[1])?;
    let at = |value, from: NumericShape| numeric::rescale_value(value, from.scale, scale).ok_or_else(overflow_error);
    let divide = |row: usize| {
        if left.is_null(row) || right.is_null(row) {
            return Ok(None);
        }
        let a = at(left.value(row), shape(&arrays[0]))?;
        let b = at(right.value(row), shape(&arrays[1]))?;
        a.checked_div(b).map(Some).ok_or_else(by_zero)
    };
    from_unscaled((0..count).map(divide).collect::<Result<Vec<_>>>()?, to)
}
