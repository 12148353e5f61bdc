//! Rewrites the number literals that DataFusion would read as another type than PostgreSQL does.

use sqlparser::ast::{DataType, Expr};
use syntax::build::{cast, text};

/// The most digits of a literal that is a numeric.
const DIGITS_MAX: i64 = 70;

/// Writes a number without its exponent: `1e3` becomes `1000.`, which is still a numeric. DataFusion would give it a
/// negative scale, which no other part of the planner expects.
///
/// Returns a cast to double precision if the number has more digits than a numeric supports.
pub(super) fn rewrite_literal(digits: &mut String) -> Option<Expr> {
    let (mantissa, exponent) = digits.split_once(['e', 'E']).unwrap_or((digits, "0"));
    let exponent: i64 = exponent.parse().unwrap_or(i64::MAX);
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let count = |part: &str| i64::try_from(part.len()).unwrap_or(i64::MAX);
    let point = count(whole).saturating_add(exponent);
    let scale = count(fraction).saturating_sub(exponent).max(0);
    if point.max(0).saturating_add(scale) > DIGITS_MAX {
        return Some(cast(text(digits), DataType::DoublePrecision));
    }

    if mantissa.len() < digits.len() {
        let leading_zeros = "0".repeat(point.min(0).unsigned_abs() as usize);
        let point = point.max(0) as usize;
        *digits = format!("{:0<point$}", [&leading_zeros, whole, fraction].concat());
        digits.insert(point, '.');
    }
    None
}
