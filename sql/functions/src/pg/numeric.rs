//! Arithmetic on numerics, and the cast to numeric. The planner substitutes these functions for `+`, `-`, `*`, `/` and
//! `%` on decimals.
//!
//! Arrow's operators use a fixed scale for quotients and truncate instead of rounding. PostgreSQL's do neither.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, ArrowPrimitiveType, AsArray, Decimal128Array, Decimal256Array, PrimitiveArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Decimal128Type, Decimal256Type, Field, FieldRef, Int64Type, i256};
use datafusion::common::{Result, ScalarValue, exec_err, plan_err};
use datafusion::logical_expr::{
    ColumnarValue, Operator, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use model::error;
use num_bigint::BigInt;

use crate::invoke_on_arrays;
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;
use syntax::pgvalue::numeric::{self, NumericShape};

/// An arithmetic operator on exact numbers, at least one of which is a decimal.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct NumericOperator {
    /// The operator that this function implements.
    pub operator: Operator,
    signature: Signature,
}

macro_rules! operators {
    ($($name:ident = $operator:ident)+) => {
        $(static $name: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
            let signature = Signature::any(2, Volatility::Immutable);
            Arc::new(ScalarUDF::from(NumericOperator { operator: Operator::$operator, signature }))
        });)+

        /// Returns the function that implements `operator`, or `None` if it is not an arithmetic operator.
        pub fn operator(operator: Operator) -> Option<&'static Arc<ScalarUDF>> {
            match operator {
                $(Operator::$operator => Some(&$name),)+
                _ => None,
            }
        }
    };
}

operators! {
    PLUS = Plus
    MINUS = Minus
    MULTIPLY = Multiply
    DIVIDE = Divide
    MODULO = Modulo
}

/// Returns error 22003 for a result that has too many digits.
#[must_use]
pub fn overflow() -> datafusion::error::DataFusionError {
    to_datafusion(error!(NumericValueOutOfRange, "value overflows numeric format"))
}

/// Returns error 22003 for a result that has no digit within the decimals of its type.
pub(super) fn underflow(hint: String) -> datafusion::error::DataFusionError {
    to_datafusion(error!(NumericValueOutOfRange, "value underflows numeric format").with_hint(hint))
}

pub(super) fn division_by_zero() -> datafusion::error::DataFusionError {
    to_datafusion(error!(DivisionByZero, "division by zero"))
}

/// Returns the shape (digits and scale) of an integer or decimal type.
fn shape(data_type: &DataType) -> Result<NumericShape> {
    match NumericShape::from_arrow(data_type) {
        Some(shape) => Ok(shape),
        None => plan_err!("expected an integer or numeric type, but found {data_type}"),
    }
}

/// Widens an integer or decimal array to 256-bit decimals of the same scale. Callers can then read every value as an
/// `i256` without its decimal point: 1.50 is 150.
pub fn to_unscaled(array: &ArrayRef) -> Result<Decimal256Array> {
    let wide = match array.data_type() {
        DataType::Decimal256(..) => Arc::clone(array),
        DataType::Decimal128(_, scale) => {
            let wide: Decimal256Array = array.as_primitive::<Decimal128Type>().unary(i256::from_i128);
            return Ok(wide.with_data_type(DataType::Decimal256(76, *scale)));
        }
        DataType::Int64 => {
            let wide: Decimal256Array = array.as_primitive::<Int64Type>().unary(i256::from);
            return Ok(wide.with_data_type(DataType::Decimal256(76, 0)));
        }
        _ => cast(array, &DataType::Decimal256(76, 0))?,
    };
    Ok(wide.as_primitive::<Decimal256Type>().clone())
}

/// Builds an array of the decimal type `to` from integers that hold the digits without the decimal point: at scale 2,
/// 150 means 1.50. Fails if a number does not fit.
pub fn from_unscaled(values: Vec<Option<i256>>, to: &DataType) -> Result<ArrayRef> {
    match to {
        DataType::Decimal128(..) => {
            let narrow = |value: i256| value.to_i128().ok_or_else(overflow);
            let values: Result<Vec<Option<i128>>> =
                values.into_iter().map(|value| value.map(narrow).transpose()).collect();
            Ok(Arc::new(Decimal128Array::from(values?).with_data_type(to.clone())))
        }
        DataType::Decimal256(..) => {
            let bound = numeric::power_of_ten(76).unwrap_or(i256::MAX);
            if values.iter().flatten().any(|value| *value >= bound || *value <= bound.wrapping_neg()) {
                return Err(overflow());
            }
            Ok(Arc::new(Decimal256Array::from(values).with_data_type(to.clone())))
        }
        other => exec_err!("expected a decimal type, but found {other}"),
    }
}

impl NumericOperator {
    fn result_shape(&self, types: &[DataType]) -> Result<NumericShape> {
        let left = shape(&types[0])?;
        let right = shape(&types[1])?;
        Ok(match self.operator {
            Operator::Multiply => left.product(right),
            Operator::Divide => left.quotient(right),
            Operator::Modulo => left.remainder(right),
            _ => left.sum(right),
        })
    }

    /// Applies the operator to two decimals, each given as its digits without the decimal point (150 for 1.50) and its
    /// precision and scale. Returns the digits of the result at the scale of `to`.
    fn apply(&self, left: (i256, NumericShape), right: (i256, NumericShape), to: NumericShape) -> Result<i256> {
        let at = |(value, shape): (i256, NumericShape), scale| numeric::rescale_value(value, shape.scale, scale);
        let aligned = || at(left, to.scale).zip(at(right, to.scale)).ok_or_else(overflow);
        match self.operator {
            Operator::Plus => aligned().and_then(|(a, b)| a.checked_add(b).ok_or_else(overflow)),
            Operator::Minus => aligned().and_then(|(a, b)| a.checked_sub(b).ok_or_else(overflow)),
            Operator::Multiply => multiply(left, right, to).ok_or_else(overflow),
            _ if right.0 == i256::ZERO => Err(division_by_zero()),
            Operator::Modulo => aligned().and_then(|(a, b)| a.checked_rem(b).ok_or_else(overflow)),
            _ => match quotient(left, right, to)? {
                i256::ZERO if left.0 != i256::ZERO => Err(underflow(format!(
                    "This quotient has {} decimals, and would be 0. Divide doubles instead.",
                    to.scale
                ))),
                result => Ok(result),
            },
        }
    }
}

/// Returns the product of two numerics at the scale of `to`. It may exceed 256 bits before it is rounded.
fn multiply(left: (i256, NumericShape), right: (i256, NumericShape), to: NumericShape) -> Option<i256> {
    let scale = left.1.scale + right.1.scale;
    let Some(product) = left.0.checked_mul(right.0) else {
        let excess = BigInt::from(10).pow(scale.checked_sub(to.scale)?.into());
        return from_big_integer(&divide_big_integers(to_big_integer(left.0) * to_big_integer(right.0), &excess));
    };
    numeric::rescale_value(product, scale, to.scale)
}

/// Divides two numerics, rounds the quotient to as many digits as PostgreSQL would, and returns it at the scale of
/// `to`.
pub fn quotient(left: (i256, NumericShape), right: (i256, NumericShape), to: NumericShape) -> Result<i256> {
    let shown = numeric::division_scale(left, right).min(to.scale.into()) as u8;
    // a / 10^s / (b / 10^t) at scale r is a * 10^(r + t - s) / b.
    let shift = i32::from(shown) + i32::from(right.1.scale) - i32::from(left.1.scale);
    let exponents = [shift, -shift].map(|exponent| exponent.max(0).unsigned_abs());
    let scale_up = |value: i256, exponent| value.checked_mul(numeric::power_of_ten(exponent)?);
    let result = match scale_up(left.0, exponents[0]).zip(scale_up(right.0, exponents[1])) {
        Some((dividend, divisor)) => numeric::divide_rounded(dividend, divisor),
        None => divide_large([left.0, right.0], exponents),
    };
    result.and_then(|result| numeric::rescale_value(result, shown, to.scale)).ok_or_else(overflow)
}

/// Multiplies each operand by a power of ten and divides the products, which may exceed 256 bits. Returns `None` if the
/// rounded quotient does too.
fn divide_large(operands: [i256; 2], exponents: [u32; 2]) -> Option<i256> {
    let [dividend, divisor] = [0, 1].map(|at| to_big_integer(operands[at]) * BigInt::from(10).pow(exponents[at]));
    from_big_integer(&divide_big_integers(dividend, &divisor))
}

/// Divides by a number other than zero, and rounds halves away from zero.
pub(crate) fn divide_big_integers(dividend: BigInt, divisor: &BigInt) -> BigInt {
    let doubled = dividend * 2_i32 / divisor;
    &doubled - &doubled / 2_i32
}

pub(crate) fn from_big_integer(value: &BigInt) -> Option<i256> {
    i128::try_from(value).ok().map(i256::from_i128).or_else(|| i256::from_string(&value.to_string()))
}

pub(crate) fn to_big_integer(value: i256) -> BigInt {
    BigInt::from_signed_bytes_le(&value.to_le_bytes())
}

/// Divides two numeric literals, and returns a literal with the scale that PostgreSQL would choose. Returns `None` if
/// either is NULL.
///
/// # Errors
///
/// 22012 on division by zero. 22003 if the result is too large.
pub fn literal_quotient(left: &ScalarValue, right: &ScalarValue) -> Result<Option<ScalarValue>> {
    let side = |value: &ScalarValue| -> Result<Option<(i256, NumericShape)>> {
        let shape = shape(&value.data_type())?;
        let array = to_unscaled(&value.to_array()?)?;
        Ok((!array.is_null(0)).then(|| (array.value(0), shape)))
    };
    let (Some(left), Some(right)) = (side(left)?, side(right)?) else { return Ok(None) };
    if right.0 == i256::ZERO {
        return Err(division_by_zero());
    }
    let scale = u8::try_from(numeric::division_scale(left, right)).unwrap_or(u8::MAX).min(60);
    let value = quotient(left, right, NumericShape::fixed(0, scale))?;
    let whole = numeric::count_digits(value).saturating_sub(scale).max(1);
    let array = from_unscaled(vec![Some(value)], &NumericShape::fixed(whole, scale).arrow())?;
    Ok(Some(ScalarValue::try_from_array(&array, 0)?))
}

impl ScalarUDFImpl for NumericOperator {
    fn name(&self) -> &str {
        match self.operator {
            Operator::Plus => "numeric_add",
            Operator::Minus => "numeric_sub",
            Operator::Multiply => "numeric_mul",
            Operator::Divide => "numeric_div",
            _ => "numeric_mod",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(self.result_shape(types)?.arrow())
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let to = args.return_type();
        if let Some(array) = apply_128_bit(self.operator, &args.args, to)? {
            return Ok(ColumnarValue::Array(array));
        }
        invoke_on_arrays(&args, |arrays, rows| {
            let shapes = [shape(arrays[0].data_type())?, shape(arrays[1].data_type())?];
            let left = to_unscaled(&arrays[0])?;
            let right = to_unscaled(&arrays[1])?;
            let shape = shape(to)?;
            let apply_row = |row: usize| {
                if left.is_null(row) || right.is_null(row) {
                    return Ok(None);
                }
                self.apply((left.value(row), shapes[0]), (right.value(row), shapes[1]), shape).map(Some)
            };
            let values: Result<Vec<_>> = (0..rows).map(apply_row).collect();
            from_unscaled(values?, to)
        })
    }
}

/// Computes a sum, difference or product of 128-bit operands, as a fast path for the cases that can neither overflow
/// nor round. Returns `None` in all other cases.
fn apply_128_bit(operator: Operator, operands: &[ColumnarValue], to: &DataType) -> Result<Option<ArrayRef>> {
    let types = [operands[0].data_type(), operands[1].data_type()];
    if types.iter().any(|data_type| matches!(data_type, DataType::Decimal256(..))) {
        return Ok(None);
    }
    let scales = types.map(|data_type| if let DataType::Decimal128(_, scale) = data_type { scale } else { 0 });
    match (operator, to) {
        (Operator::Plus, DataType::Decimal128(_, scale)) => {
            combine::<Decimal128Type>(operands, [*scale; 2], to, i128::wrapping_add)
        }
        (Operator::Minus, DataType::Decimal128(_, scale)) => {
            combine::<Decimal128Type>(operands, [*scale; 2], to, i128::wrapping_sub)
        }
        (Operator::Multiply, DataType::Decimal128(..)) => {
            combine::<Decimal128Type>(operands, scales, to, i128::wrapping_mul)
        }
        (Operator::Multiply, DataType::Decimal256(_, scale)) if *scale == scales[0] + scales[1] => {
            combine::<Decimal256Type>(operands, scales, to, multiply_wide)
        }
        _ => Ok(None),
    }
}

#[inline]
fn multiply_wide(left: i128, right: i128) -> i256 {
    match (i64::try_from(left), i64::try_from(right)) {
        (Ok(left), Ok(right)) => i256::from_i128(i128::from(left) * i128::from(right)),
        _ => i256::from_i128(left).wrapping_mul(i256::from_i128(right)),
    }
}

/// Applies `operation` to the digits of two operands at the given scales. Returns `None` if there is no array among
/// them, or a constant NULL.
fn combine<T: ArrowPrimitiveType>(
    operands: &[ColumnarValue],
    scales: [i8; 2],
    to: &DataType,
    operation: impl Fn(i128, i128) -> T::Native,
) -> Result<Option<ArrayRef>> {
    use ColumnarValue::{Array, Scalar};
    let [left, right] = [0, 1].map(|side| match operands[side].data_type() {
        DataType::Decimal128(_, scale) if scale == scales[side] => Ok(operands[side].clone()),
        _ => operands[side].cast_to(&DataType::Decimal128(38, scales[side]), None),
    });
    let digits = |array: ArrayRef| array.as_primitive::<Decimal128Type>().clone();
    let result: PrimitiveArray<T> = match (left?, right?) {
        (Array(left), Array(right)) => arrow::compute::binary(&digits(left), &digits(right), operation)?,
        (Array(left), Scalar(ScalarValue::Decimal128(Some(right), ..))) => {
            digits(left).unary(|left| operation(left, right))
        }
        (Scalar(ScalarValue::Decimal128(Some(left), ..)), Array(right)) => {
            digits(right).unary(|right| operation(left, right))
        }
        _ => return Ok(None),
    };
    Ok(Some(Arc::new(result.with_data_type(to.clone()))))
}

/// Parses decimal text as a numeric with exactly the digits given. Returns `None` if the text is not a number or is too
/// long.
pub fn parse_literal(text: &str) -> Option<ScalarValue> {
    let (value, scale) = numeric::parse(text.trim())?;
    let whole = numeric::count_digits(value).saturating_sub(scale).max(1);
    let array = from_unscaled(vec![Some(value)], &NumericShape::fixed(whole, scale).arrow()).ok()?;
    ScalarValue::try_from_array(&array, 0).ok()
}

/// The function behind `CAST(x AS numeric)` and `CAST(x AS numeric(p, s))`.
#[derive(Debug, PartialEq, Eq, Hash)]
struct ToNumeric {
    signature: Signature,
}

/// Returns the functions of this module that can be called by name from SQL.
pub(super) fn functions() -> Vec<ScalarUDF> {
    let signature = Signature::variadic_any(Volatility::Immutable);
    vec![ScalarUDF::from(ToNumeric { signature })]
}

/// Returns the precision and scale of the cast, if it specifies them.
fn modifier(scalars: &[Option<&ScalarValue>]) -> Result<Option<(u8, i8)>> {
    let number = |at: usize| match scalars.get(at).copied().flatten() {
        Some(ScalarValue::Int64(Some(n))) => Some(*n),
        Some(ScalarValue::Int32(Some(n))) => Some(i64::from(*n)),
        _ => None,
    };
    let Some(precision) = number(1) else { return Ok(None) };
    let scale = number(2).unwrap_or(0);
    if !(1..=1000).contains(&precision) {
        return Err(to_datafusion(error!(
            InvalidParameterValue,
            "NUMERIC precision {precision} must be between 1 and 1000"
        )));
    }
    if precision > 76 || !(0..=precision).contains(&scale) {
        let error = error!(FeatureNotSupported, "numeric({precision},{scale}) is not supported");
        return Err(to_datafusion(
            error.with_hint("A numeric has at most 76 digits, and a scale from 0 to its precision."),
        ));
    }
    Ok(Some((precision as u8, scale as i8)))
}

fn decimal_type(precision: u8, scale: i8) -> DataType {
    if precision <= 38 { DataType::Decimal128(precision, scale) } else { DataType::Decimal256(precision, scale) }
}

impl ScalarUDFImpl for ToNumeric {
    fn name(&self) -> &'static str {
        "pg_numeric"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        datafusion::common::internal_err!("return_type was called on pg_numeric instead of return_field_from_args")
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let given = args.arg_fields[0].data_type();
        let to = match modifier(args.scalar_arguments)? {
            Some((precision, scale)) => decimal_type(precision, scale),
            None => match (NumericShape::from_arrow(given), args.scalar_arguments.first().copied().flatten()) {
                (Some(shape), _) if given.is_integer() => shape.arrow(),
                (Some(_), _) => given.clone(),
                (None, Some(literal)) => match literal.try_as_str().flatten().and_then(numeric::parse) {
                    Some((value, scale)) => {
                        let whole = numeric::count_digits(value).saturating_sub(scale).max(1);
                        NumericShape::fixed(whole, scale).arrow()
                    }
                    None => NumericShape::VARIABLE.arrow(),
                },
                (None, None) => NumericShape::VARIABLE.arrow(),
            },
        };
        let known = given.is_numeric() || given.is_null() || given.is_string();
        if !known {
            let name = syntax::pgvalue::scalar_type_name(PgType::from_field(&args.arg_fields[0]));
            return Err(to_datafusion(error!(CannotCoerce, "cannot cast type {name} to numeric")));
        }
        Ok(Arc::new(Field::new("numeric", to, true)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        invoke_on_arrays(&args, |arrays, _| to_numeric(&arrays[0], args.return_type(), arrays.len() > 1))
    }
}

/// Casts numbers or strings to the numeric type `to`. If `limited` is set, the cast specified a precision, and values
/// that exceed it are rejected.
pub fn to_numeric(array: &ArrayRef, to: &DataType, limited: bool) -> Result<ArrayRef> {
    let to_shape = shape(to)?;
    let values: Vec<Option<i256>> = match array.data_type() {
        DataType::Null => vec![None; array.len()],
        data_type if data_type.is_floating() => {
            let single = matches!(data_type, DataType::Float16 | DataType::Float32);
            let wide = cast(array, &DataType::Float64)?;
            let convert = |value: f64| {
                let unscaled = numeric::from_float(value, single).ok_or_else(|| conversion_error(value))?;
                numeric::rescale_value(unscaled, NumericShape::VARIABLE.scale, to_shape.scale).ok_or_else(overflow)
            };
            let wide = wide.as_primitive::<arrow::datatypes::Float64Type>();
            wide.iter().map(|value| value.map(convert).transpose()).collect::<Result<_>>()?
        }
        data_type if data_type.is_string() => {
            let texts = cast(array, &DataType::Utf8)?;
            let parse = |text: &str| {
                let refused = || syntax::pgvalue::decode(PgType::NUMERIC, false, text.as_bytes(), &Default::default());
                let Some((value, scale)) = numeric::parse(text) else {
                    return Err(refused().err().map_or_else(overflow, to_datafusion));
                };
                numeric::rescale_value(value, scale, to_shape.scale).ok_or_else(overflow)
            };
            texts.as_string::<i32>().iter().map(|text| text.map(parse).transpose()).collect::<Result<_>>()?
        }
        data_type => {
            let from = shape(data_type)?;
            let rescale = |value| numeric::rescale_value(value, from.scale, to_shape.scale).ok_or_else(overflow);
            to_unscaled(array)?.iter().map(|value| value.map(rescale).transpose()).collect::<Result<_>>()?
        }
    };
    if limited && let DataType::Decimal128(precision, scale) | DataType::Decimal256(precision, scale) = to {
        check_precision(&values, *precision, *scale)?;
    }
    from_unscaled(values, to)
}

fn conversion_error(value: f64) -> datafusion::error::DataFusionError {
    let error = error!(NumericValueOutOfRange, "cannot convert {value} to numeric");
    to_datafusion(error.with_hint("A numeric has at most 76 digits and cannot be NaN or infinite."))
}

fn check_precision(values: &[Option<i256>], precision: u8, scale: i8) -> Result<()> {
    let bound = numeric::power_of_ten(precision.into()).unwrap_or(i256::MAX);
    if values.iter().flatten().all(|value| *value < bound && *value > bound.wrapping_neg()) {
        return Ok(());
    }
    let int_digits = i32::from(precision) - i32::from(scale);
    let limit = if int_digits == 0 { "1".to_owned() } else { format!("10^{int_digits}") };
    let detail =
        format!("A field with precision {precision}, scale {scale} must round to an absolute value less than {limit}.");
    Err(to_datafusion(error!(NumericValueOutOfRange, "numeric field overflow").with_detail(detail)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(text: &str) -> ScalarValue {
        parse_literal(text).expect("it is a number")
    }

    #[test]
    fn quotients_match_postgres() {
        // The expected values come from PostgreSQL 15.
        for (left, right, expected) in [
            ("1", "3.0", "0.33333333333333333333"),
            ("10", "4.0", "2.5000000000000000"),
            ("2", "-3.0", "-0.66666666666666666667"),
            ("100000", "7.0", "14285.714285714286"),
            ("0", "3.0", "0.00000000000000000000"),
        ] {
            let quotient = literal_quotient(&number(left), &number(right)).expect("it divides").expect("no null");
            let text = syntax::pgvalue::scalar_text(&quotient, &Arc::default()).expect("it prints");
            assert_eq!(text.as_deref(), Some(expected), "{left} / {right}");
        }
        assert!(literal_quotient(&number("1"), &number("0.0")).is_err());
    }

    #[test]
    fn doubles_cast_to_unconstrained_numeric() {
        assert_eq!(numeric::display_scale(&NumericShape::VARIABLE.arrow()), numeric::DisplayScale::Variable(0));
        let doubles: ArrayRef = Arc::new(arrow::array::Float64Array::from(vec![0.1, 1.0 / 3.0, 2.5]));
        let array = to_numeric(&doubles, &NumericShape::VARIABLE.arrow(), false).expect("they convert");
        let text = |row| syntax::pgvalue::value_text(&array, row, PgType::NUMERIC, &Arc::default()).expect("it prints");
        assert_eq!([text(0), text(1), text(2)].map(Option::unwrap), ["0.1", "0.333333333333333", "2.5"]);
    }
}
