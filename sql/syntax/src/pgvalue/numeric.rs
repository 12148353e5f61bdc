//! Represents PostgreSQL numerics as Arrow decimals, and determines how many digits each value displays.
//!
//! Every PostgreSQL numeric value has its own scale, whereas an Arrow decimal has the scale of its type. If one scale
//! fits all values, the type has exactly that scale ([`DisplayScale::Fixed`]). If the scale varies by value, as in a
//! column of `1` and `2.5` or in a division, the type is a Decimal256 with one of two reserved scales, and values print
//! fewer digits than the type has.
//!
//! This information is encoded in the type itself, because metadata does not survive every plan. The type's precision
//! encodes the minimum number of digits to display.
//!
//! Start reading at [`NumericShape`].

use arrow::datatypes::{DataType, i256};
use std::sync::LazyLock;

/// The maximum precision of a Decimal128.
const DECIMAL128_DIGITS: u8 = 38;
/// The maximum precision of a Decimal256.
const DECIMAL256_DIGITS: u8 = 76;
/// A scale reserved as a flag: a Decimal256 type with this scale represents numerics whose number of fractional digits
/// varies by value. They are printed without trailing zeros.
const VARIABLE_SCALE: u8 = 28;
/// A scale reserved as a flag: a Decimal256 type with this scale represents the results of a division. They are printed
/// with at least 16 significant digits, as in PostgreSQL.
const QUOTIENT_SCALE: u8 = 29;
/// The most fractional digits that a type with one of these two scales can be told to always print.
const MIN_DISPLAY_SCALE_MAX: u8 = 20;
/// A precision reserved as a flag: with a scale above [`MIN_DISPLAY_SCALE_MAX`], it marks a *long quotient*, which
/// prints all its digits.
const LONG_QUOTIENT_PRECISION: u8 = 75;
/// The minimum number of significant digits in a quotient, as in PostgreSQL's NUMERIC_MIN_SIG_DIGITS.
const MIN_SIG_DIGITS: i32 = 16;

static POWERS_OF_TEN: LazyLock<Vec<i256>> =
    LazyLock::new(|| std::iter::successors(Some(i256::ONE), |power| power.checked_mul(i256::from_i128(10))).collect());

/// The rule for how many fractional digits the values of a type display.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DisplayScale {
    /// Every value is printed with as many fractional digits as the type's scale: `1.50` at scale 2.
    Fixed,
    /// Trailing zeros are dropped, but at least this many fractional digits are printed.
    Variable(u8),
    /// Values are padded with zeros to about 16 significant digits, like the result of a division in PostgreSQL. At
    /// least the given number of fractional digits is printed.
    Quotient(u8),
}

/// The shape of a numeric type: its integer digits, its scale, and how many fractional digits it displays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NumericShape {
    /// The number of digits before the decimal point.
    pub int_digits: u8,
    /// The number of digits after the decimal point.
    pub scale: u8,
    /// The rule for how many of the fractional digits are displayed.
    pub display: DisplayScale,
}

impl NumericShape {
    /// The numeric type for values whose scale is not known when the query is planned. Its values are printed without
    /// trailing zeros.
    pub const VARIABLE: Self = Self {
        int_digits: DECIMAL256_DIGITS - VARIABLE_SCALE,
        scale: VARIABLE_SCALE,
        display: DisplayScale::Variable(0),
    };

    /// Describes a numeric type with `whole` integer digits and `scale` fractional digits, which is printed with its
    /// trailing zeros.
    #[must_use]
    pub const fn fixed(whole: u8, scale: u8) -> Self {
        Self { int_digits: whole, scale, display: DisplayScale::Fixed }
    }

    /// Like [`NumericShape::fixed`], but reduces the integer digits `whole` until the type fits in a Decimal256.
    ///
    /// The limit is lower for `VARIABLE_SCALE` and `QUOTIENT_SCALE`. At those scales, the highest precisions are
    /// reserved for types that print a varying number of fractional digits.
    #[must_use]
    pub fn fixed_clamped(whole: u8, scale: u8) -> Self {
        let precision = if matches!(scale, VARIABLE_SCALE | QUOTIENT_SCALE) {
            DECIMAL256_DIGITS - MIN_DISPLAY_SCALE_MAX - 1
        } else {
            DECIMAL256_DIGITS
        };
        Self::fixed(whole.min(precision.saturating_sub(scale)), scale)
    }

    /// Returns the digit counts and the printing rule of an Arrow integer or decimal type, or `None` for any other
    /// type.
    #[must_use]
    pub fn from_arrow(data_type: &DataType) -> Option<Self> {
        Some(match data_type {
            DataType::Int8 | DataType::UInt8 => Self::fixed(3, 0),
            DataType::Int16 | DataType::UInt16 => Self::fixed(5, 0),
            DataType::Int32 | DataType::UInt32 => Self::fixed(10, 0),
            DataType::Int64 => Self::fixed(19, 0),
            DataType::UInt64 => Self::fixed(20, 0),
            DataType::Decimal256(precision, scale) => {
                let shown = display_scale(data_type);
                let whole = if shown == DisplayScale::Fixed {
                    precision.saturating_sub(scale_digits(*scale))
                } else {
                    DECIMAL256_DIGITS
                };
                Self {
                    int_digits: whole.min(DECIMAL256_DIGITS - scale_digits(*scale)),
                    scale: scale_digits(*scale),
                    display: shown,
                }
            }
            DataType::Decimal32(precision, scale)
            | DataType::Decimal64(precision, scale)
            | DataType::Decimal128(precision, scale) => {
                let whole = i16::from(*precision) - i16::from(*scale);
                Self {
                    display: display_scale(data_type),
                    ..Self::fixed(u8::try_from(whole).unwrap_or(0), scale_digits(*scale))
                }
            }
            _ => return None,
        })
    }

    /// Returns the Arrow decimal type that comes closest to these digit counts and this printing rule.
    #[must_use]
    pub fn arrow(self) -> DataType {
        match self.display {
            DisplayScale::Variable(least) if self.scale == VARIABLE_SCALE => {
                DataType::Decimal256(DECIMAL256_DIGITS - least, VARIABLE_SCALE as i8)
            }
            DisplayScale::Quotient(least) if self.scale == QUOTIENT_SCALE => {
                DataType::Decimal256(DECIMAL256_DIGITS - least, QUOTIENT_SCALE as i8)
            }
            _ if self.is_long_quotient() => DataType::Decimal256(LONG_QUOTIENT_PRECISION, self.scale as i8),
            _ => {
                let scale = self.scale.min(DECIMAL256_DIGITS);
                match self.int_digits.saturating_add(scale).clamp(1, DECIMAL256_DIGITS) {
                    precision @ ..=DECIMAL128_DIGITS => DataType::Decimal128(precision, scale as i8),
                    LONG_QUOTIENT_PRECISION => DataType::Decimal256(DECIMAL256_DIGITS, scale as i8),
                    precision => DataType::Decimal256(precision, scale as i8),
                }
            }
        }
    }

    /// Returns a common numeric type for the values of `self` and `other`. As far as possible, each value is still
    /// printed with the same number of fractional digits.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        if self.is_long_quotient() || other.is_long_quotient() {
            return Self::new_long_quotient(self.scale.max(other.scale));
        }
        let whole = self.int_digits.max(other.int_digits);
        if self.display == DisplayScale::Fixed && other.display == DisplayScale::Fixed && self.scale == other.scale {
            return Self::fixed(whole, self.scale);
        }
        match (self.display, other.display) {
            (DisplayScale::Quotient(a), DisplayScale::Quotient(b)) => Self::new_quotient(a.min(b)),
            // Integers combined with quotients are displayed like quotients, although PostgreSQL would omit their
            // zeros.
            (DisplayScale::Quotient(a), _) | (_, DisplayScale::Quotient(a)) => Self::new_quotient(a),
            _ => Self::new_variable(
                whole,
                self.min_display_scale().min(other.min_display_scale()),
                self.scale.max(other.scale),
            ),
        }
    }

    /// Returns the minimum number of fractional digits that every value displays.
    #[must_use]
    pub fn min_display_scale(self) -> u8 {
        match self.display {
            DisplayScale::Fixed => self.scale,
            DisplayScale::Variable(least) | DisplayScale::Quotient(least) => least,
        }
    }

    fn new_variable(whole: u8, least: u8, scale: u8) -> Self {
        if scale > VARIABLE_SCALE || whole > DECIMAL256_DIGITS - VARIABLE_SCALE {
            return Self::fixed(whole, scale);
        }
        Self {
            int_digits: whole,
            scale: VARIABLE_SCALE,
            display: DisplayScale::Variable(least.min(MIN_DISPLAY_SCALE_MAX)),
        }
    }

    fn new_quotient(least: u8) -> Self {
        Self {
            int_digits: DECIMAL256_DIGITS - QUOTIENT_SCALE,
            scale: QUOTIENT_SCALE,
            display: DisplayScale::Quotient(least.min(MIN_DISPLAY_SCALE_MAX)),
        }
    }

    fn new_long_quotient(least: u8) -> Self {
        let is_reserved = matches!(least, VARIABLE_SCALE | QUOTIENT_SCALE);
        let scale = if is_reserved { QUOTIENT_SCALE + 1 } else { least.min(LONG_QUOTIENT_PRECISION) };
        Self { int_digits: DECIMAL256_DIGITS - scale, scale, display: DisplayScale::Quotient(scale) }
    }

    fn is_long_quotient(self) -> bool {
        matches!(self.display, DisplayScale::Quotient(least) if least > MIN_DISPLAY_SCALE_MAX)
    }

    /// Returns the numeric result type of adding or subtracting values of the types `self` and `other`.
    #[must_use]
    pub fn sum(self, other: Self) -> Self {
        let whole = self.int_digits.max(other.int_digits).saturating_add(1).min(DECIMAL256_DIGITS);
        let scale = self.scale.max(other.scale);
        self.combine(other, whole, scale, self.min_display_scale().max(other.min_display_scale()))
    }

    /// Returns the numeric result type of multiplying values of the types `self` and `other`.
    #[must_use]
    pub fn product(self, other: Self) -> Self {
        let whole = self.int_digits.saturating_add(other.int_digits).min(DECIMAL256_DIGITS);
        let scale = self.scale.saturating_add(other.scale);
        self.combine(other, whole, scale, self.min_display_scale().saturating_add(other.min_display_scale()))
    }

    /// Returns the numeric result type of `a % b`, where `a` has the type `self` and `b` the type `other`.
    #[must_use]
    pub fn remainder(self, other: Self) -> Self {
        let whole = self.int_digits.max(other.int_digits);
        let scale = self.scale.max(other.scale);
        self.combine(other, whole, scale, self.min_display_scale().max(other.min_display_scale()))
    }

    /// Returns the numeric result type of `a / b`, where `a` has the type `self` and `b` the type `other`.
    #[must_use]
    pub fn quotient(self, other: Self) -> Self {
        let least = self.min_display_scale().max(other.min_display_scale());
        if least > MIN_DISPLAY_SCALE_MAX { Self::new_long_quotient(least) } else { Self::new_quotient(least) }
    }

    fn combine(self, other: Self, whole: u8, scale: u8, least: u8) -> Self {
        match (self.display, other.display) {
            (DisplayScale::Fixed, DisplayScale::Fixed) => {
                let scale = scale.min(DECIMAL256_DIGITS - 1);
                Self::fixed(whole.min(DECIMAL256_DIGITS - scale), scale)
            }
            _ if self.is_long_quotient() || other.is_long_quotient() => Self::new_long_quotient(least),
            (DisplayScale::Quotient(_), _) | (_, DisplayScale::Quotient(_)) => Self::new_quotient(least),
            _ if least > MIN_DISPLAY_SCALE_MAX => {
                Self::fixed(DECIMAL256_DIGITS - least.min(DECIMAL256_DIGITS - 1), least)
            }
            _ => Self {
                int_digits: DECIMAL256_DIGITS - VARIABLE_SCALE,
                scale: VARIABLE_SCALE,
                display: DisplayScale::Variable(least),
            },
        }
    }
}

fn scale_digits(scale: i8) -> u8 {
    u8::try_from(scale).unwrap_or(0)
}

/// Returns the rule for how many fractional digits the values of a decimal type display.
#[must_use]
pub fn display_scale(data_type: &DataType) -> DisplayScale {
    match data_type {
        DataType::Decimal256(precision, scale) if *precision >= DECIMAL256_DIGITS - MIN_DISPLAY_SCALE_MAX => {
            match scale_digits(*scale) {
                VARIABLE_SCALE => DisplayScale::Variable(DECIMAL256_DIGITS - precision),
                QUOTIENT_SCALE => DisplayScale::Quotient(DECIMAL256_DIGITS - precision),
                long if long > MIN_DISPLAY_SCALE_MAX && *precision == LONG_QUOTIENT_PRECISION => {
                    DisplayScale::Quotient(long)
                }
                _ => DisplayScale::Fixed,
            }
        }
        _ if is_unconstrained(data_type) => DisplayScale::Variable(0),
        _ => DisplayScale::Fixed,
    }
}

/// Returns whether this is the column type for PostgreSQL's `numeric` without precision and scale, in which each value
/// has its own scale.
#[must_use]
pub fn is_unconstrained(data_type: &DataType) -> bool {
    const ANY: model::DataType = model::DataType::NUMERIC;
    matches!((data_type, ANY), (DataType::Decimal128(p, s), model::DataType::Decimal(q, t)) if (*p, *s) == (q, t))
}

/// Returns the number of fractional digits that one value displays, given its unscaled digits without a sign.
#[must_use]
pub fn displayed_digits(shown: DisplayScale, unscaled: &str, scale: usize) -> usize {
    let least = match shown {
        DisplayScale::Fixed => return scale,
        DisplayScale::Variable(least) => usize::from(least),
        DisplayScale::Quotient(least) => {
            let by_weight = MIN_SIG_DIGITS - 4 * weight(unscaled.trim_start_matches('0').len(), scale);
            usize::from(least).max(usize::try_from(by_weight).unwrap_or(0))
        }
    };
    let zeros = unscaled.bytes().rev().take_while(|digit| *digit == b'0').count();
    let needed = if zeros == unscaled.len() { 0 } else { scale.saturating_sub(zeros) };
    needed.max(least).min(scale)
}

/// Returns the power of 10,000 at which a number starts, which PostgreSQL calls its weight: 0 for 1 to 9999, 1 for
/// 10,000, and -1 for 0.5. The number has `digits` digits before it is divided by `10^scale`.
fn weight(digits: usize, scale: usize) -> i32 {
    // Zero counts as less than one.
    if digits == 0 { -1 } else { (digits as i32 - scale as i32 - 1).div_euclid(4) }
}

/// Returns 10 to the power of `exponent`, or `None` on overflow.
#[must_use]
pub fn power_of_ten(exponent: u32) -> Option<i256> {
    POWERS_OF_TEN.get(exponent as usize).copied()
}

/// Converts an unscaled value to another scale, rounding halves away from zero as PostgreSQL does. Returns `None` on
/// overflow.
#[must_use]
pub fn rescale_value(value: i256, from: u8, to: u8) -> Option<i256> {
    if to >= from {
        return value.checked_mul(power_of_ten(u32::from(to - from))?);
    }
    divide_rounded(value, power_of_ten(u32::from(from - to))?)
}

/// Divides in 128 bits if possible, which is much faster.
#[must_use]
pub fn divide(value: i256, by: i256) -> Option<i256> {
    let narrow = value.to_i128().zip(by.to_i128()).and_then(|(value, by)| value.checked_div(by));
    narrow.map(i256::from_i128).or_else(|| value.checked_div(by))
}

/// Returns `value / by`, rounded half away from zero, or `None` if `by` is zero.
#[must_use]
pub fn divide_rounded(value: i256, by: i256) -> Option<i256> {
    let whole = divide(value, by)?;
    let rest = value.wrapping_sub(whole.wrapping_mul(by));
    let distance = rest.checked_abs()?;
    // The remainder is smaller than the divisor, so this cannot overflow if the division did not.
    let up = distance >= by.checked_abs()?.checked_sub(distance)?;
    if !up {
        return Some(whole);
    }
    let negative = (value < i256::ZERO) != (by < i256::ZERO);
    if negative { whole.checked_sub(i256::ONE) } else { whole.checked_add(i256::ONE) }
}

/// Returns the scale that PostgreSQL's `select_div_scale` chooses for the quotient of two unscaled values.
#[must_use]
pub fn division_scale(left: (i256, NumericShape), right: (i256, NumericShape)) -> usize {
    // The weight of a value, and its first digit in base 10,000.
    let first = |(value, shape): (i256, NumericShape)| {
        let weight = if value == i256::ZERO { 0 } else { weight(count_digits(value).into(), shape.scale.into()) };
        let size = value.wrapping_abs();
        let excess = i32::from(shape.scale) + 4 * weight;
        (
            weight,
            power_of_ten(excess.unsigned_abs())
                .and_then(|power| if excess < 0 { size.checked_mul(power) } else { divide(size, power) }),
        )
    };
    let displayed = |(value, shape): (i256, NumericShape)| match shape.display {
        DisplayScale::Fixed => shape.scale.into(),
        display => displayed_digits(display, &format_unscaled(value.wrapping_abs()), shape.scale.into()),
    };
    let (left_weight, left_first) = first(left);
    let (right_weight, right_first) = first(right);
    let weight = left_weight - right_weight - i32::from(left_first <= right_first);
    usize::try_from(MIN_SIG_DIGITS - 4 * weight).unwrap_or(0).max(displayed(left)).max(displayed(right))
}

/// Converts a float to the integer that stores it in a decimal of type [`NumericShape::VARIABLE`], which is
/// `value * 10^28`. Like PostgreSQL, it keeps 15 significant digits, or 6 if `single` is set. Returns `None` if the
/// value is too large or not finite.
#[must_use]
pub fn from_float(value: f64, single: bool) -> Option<i256> {
    if !value.is_finite() {
        return None;
    }
    // Most readings are short decimals. If such a decimal converts to the same float, printing would yield its digits.
    let (scale, factor, limit) = if single { (2, 1e2, 1e6) } else { (6, 1e6, 1e15) };
    let digits = (value * factor + 0.5_f64.copysign(value)) as i64;
    let restored = digits as f64 / factor;
    if (digits as f64).abs() < limit && value == if single { f64::from(restored as f32) } else { restored } {
        return rescale_value(i256::from(digits), scale, VARIABLE_SCALE);
    }
    let text = if single { format!("{value:.5e}") } else { format!("{value:.14e}") };
    let (mantissa, exponent) = text.split_once('e')?;
    let exponent: i32 = exponent.parse().ok()?;
    let fraction = mantissa.split_once('.').map_or(0, |(_, fraction)| fraction.len()) as i32;
    let unscaled = i256::from_i128(mantissa.replace('.', "").parse().ok()?);
    let shift = i32::from(VARIABLE_SCALE) + exponent - fraction;
    if shift >= 0 {
        let value = unscaled.checked_mul(power_of_ten(shift as u32)?)?;
        let bound = power_of_ten(u32::from(DECIMAL256_DIGITS))?;
        return (value < bound && value > bound.wrapping_neg()).then_some(value);
    }
    match power_of_ten(shift.unsigned_abs()) {
        Some(by) => divide_rounded(unscaled, by),
        None => Some(i256::ZERO),
    }
}

/// Parses decimal text such as `-12.50e3` into its unscaled value and scale. Returns `None` if the text is not a number
/// or has too many digits.
#[must_use]
pub fn parse(text: &str) -> Option<(i256, u8)> {
    use datafusion_common::ScalarValue;
    match crate::pgvalue::decode(crate::pgtype::PgType::NUMERIC, false, text.as_bytes(), &Default::default()).ok()? {
        ScalarValue::Decimal128(Some(value), _, scale) => Some((i256::from_i128(value), scale_digits(scale))),
        ScalarValue::Decimal256(Some(value), _, scale) => Some((value, scale_digits(scale))),
        _ => None,
    }
}

/// Prints an unscaled value, in 128 bits if possible. Arrow prints every `i256` by way of a big integer.
#[must_use]
pub fn format_unscaled(value: i256) -> String {
    value.to_i128().map_or_else(|| value.to_string(), |narrow| itoa::Buffer::new().format(narrow).to_owned())
}

/// Returns the number of decimal digits of a value. Zero has one digit.
#[must_use]
pub fn count_digits(value: i256) -> u8 {
    match value.to_i128() {
        Some(narrow) => narrow.unsigned_abs().checked_ilog10().map_or(1, |log| log as u8 + 1),
        None => POWERS_OF_TEN.partition_point(|power| value.checked_abs().is_none_or(|size| *power <= size)) as u8,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_decimals_convert_as_if_printed() {
        let printed =
            |text: String| parse(&text).and_then(|(value, scale)| rescale_value(value, scale, VARIABLE_SCALE));
        for value in (-9..12).flat_map(|exponent| (-300..300).map(move |n| f64::from(n * 3343) * 10_f64.powi(exponent)))
        {
            assert_eq!(from_float(value, false), printed(format!("{value:.14e}")));
            assert_eq!(from_float((value as f32).into(), true), printed(format!("{:.5e}", value as f32)));
        }
    }

    #[test]
    fn quotients_have_postgres_scales() {
        // The scales that PostgreSQL 15 shows for 1 / 3.0, 10 / 4.0, 10000 / 3.0, 3 / 3.0, 0 / 3.0 and
        // 1.000000000000000000001 / 1.
        let number = |digits: &str, scale| (digits.parse().unwrap(), NumericShape::fixed(5, scale));
        let scale_of = |a, a_scale, b, b_scale| division_scale(number(a, a_scale), number(b, b_scale));
        assert_eq!(scale_of("1", 0, "30", 1), 20);
        assert_eq!(scale_of("10", 0, "40", 1), 16);
        assert_eq!(scale_of("10000", 0, "30", 1), 16);
        assert_eq!(scale_of("3", 0, "30", 1), 20);
        assert_eq!(scale_of("0", 0, "30", 1), 20);
        assert_eq!(scale_of("1000000000000000000001", 21, "1", 0), 21);
    }

    #[test]
    fn variable_scale_omits_trailing_zeros() {
        assert_eq!(displayed_digits(DisplayScale::Variable(0), "250", 2), 1);
        assert_eq!(displayed_digits(DisplayScale::Variable(2), "250", 2), 2);
        assert_eq!(displayed_digits(DisplayScale::Variable(0), "0", 2), 0);
        assert_eq!(displayed_digits(DisplayScale::Quotient(0), "25", 1), 1);
        assert_eq!(displayed_digits(DisplayScale::Quotient(0), &format!("25{}", "0".repeat(28)), 29), 16);
        assert_eq!(displayed_digits(DisplayScale::Quotient(0), &format!("5{}", "0".repeat(28)), 29), 20);
    }

    #[test]
    fn types_preserve_display_scale() {
        let shape = NumericShape::fixed(1, 0).union(NumericShape::fixed(1, 1));
        assert_eq!(display_scale(&shape.arrow()), DisplayScale::Variable(0));
        assert_eq!(NumericShape::fixed(1, 1).union(NumericShape::fixed(3, 1)).arrow(), DataType::Decimal128(4, 1));
        assert_eq!(
            display_scale(&NumericShape::fixed(5, 2).quotient(NumericShape::fixed(10, 0)).arrow()),
            DisplayScale::Quotient(2)
        );
        assert_eq!(NumericShape::fixed(10, 0).product(NumericShape::fixed(1, 1)).arrow(), DataType::Decimal128(12, 1));
    }

    #[test]
    fn halves_round_away_from_zero() {
        let wide = |n| i256::from_i128(n);
        assert_eq!(rescale_value(wide(25), 1, 0), Some(wide(3)));
        assert_eq!(rescale_value(wide(-25), 1, 0), Some(wide(-3)));
        assert_eq!(rescale_value(wide(24), 1, 0), Some(wide(2)));
        assert_eq!(from_float(0.1, false), Some(wide(10).checked_pow(27).unwrap()));
    }
}
