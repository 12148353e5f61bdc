//! Reads numbers, booleans and missing values as people and spreadsheets write them.

use std::borrow::Cow;

use model::DataType;

use super::options::DecimalMark;

impl DecimalMark {
    pub(super) const BOTH: [Self; 2] = [Self::Point, Self::Comma];

    pub(super) fn symbol(self) -> &'static str {
        if self == Self::Point { "." } else { "," }
    }
}

pub(super) fn is_any_of(text: &str, words: &[&str]) -> bool {
    words.iter().any(|word| word.eq_ignore_ascii_case(text))
}

/// Returns whether `text` means NULL in a column that does not hold text.
pub(super) fn is_missing(text: &str) -> bool {
    !text.starts_with(|first: char| first.is_ascii_digit())
        && is_any_of(text, &["", "NA", "N/A", "#N/A", "NULL", "None", "\\N", "-"])
}

pub(super) fn is_boolean(text: &str) -> bool {
    is_any_of(text, &["true", "false", "yes", "no"]) || matches!(text, "t" | "f")
}

pub(super) fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns a number in SQL's notation, or `None` if `text` is not a number with this decimal mark.
pub(super) fn normalize_number(text: &str, mark: DecimalMark) -> Option<Cow<'_, str>> {
    let (decimal, other) = if mark == DecimalMark::Point { ('.', ',') } else { (',', '.') };
    if (mark == DecimalMark::Point || !text.contains('.')) && text.parse::<f64>().is_ok() {
        return Some(text.into());
    }
    let negative = text.strip_prefix(['-', '−']).or_else(|| text.strip_suffix('-'));
    let negative = negative.or_else(|| text.strip_prefix('(')?.strip_suffix(')'));
    let unsigned = negative.or_else(|| text.strip_prefix('+')).unwrap_or(text);
    let (whole, fraction) = unsigned.split_at(unsigned.find([decimal, 'e', 'E']).unwrap_or(unsigned.len()));
    let mut number = String::from(if negative.is_some() { "-" } else { "" });
    match whole.chars().find(|next| !next.is_ascii_digit()) {
        None => number.push_str(whole),
        Some(separator) if separator == other || " \u{a0}\u{202f}'’".contains(separator) => {
            for (index, group) in whole.split(separator).enumerate() {
                let has_group_size =
                    if index == 0 { group.len() <= 3 && !group.starts_with('0') } else { group.len() == 3 };
                number.push_str(Some(group).filter(|group| has_group_size && is_digits(group))?);
            }
        }
        Some(_) => return None,
    }
    number.extend(fraction.chars().map(|next| if next == decimal { '.' } else { next }));
    number.parse::<f64>().is_ok().then(|| number.into())
}

/// Removes a fraction that has only zeros, as in `12.0`.
pub(super) fn strip_zero_fraction(number: &str) -> &str {
    number.trim_end_matches('0').strip_suffix('.').unwrap_or(number)
}

/// Returns whether a numeric column would distort `text`: an integer with leading zeros or beyond BIGINT, a telephone
/// number or an IP address.
pub(super) fn is_numeric_code(text: &str) -> bool {
    if !is_digits(text.trim_start_matches(['-', '+'])) {
        return text.parse::<std::net::Ipv4Addr>().is_ok();
    }
    matches!((text.as_bytes()[0], text.len()), (b'0', 2..) | (b'+', 8..)) || text.parse::<i64>().is_err()
}

/// Returns whether a column of this type loses digits of a normalized number.
pub(super) fn is_number_rounded(number: &str, data_type: DataType) -> bool {
    if !matches!(data_type, DataType::Decimal(..) | DataType::Double | DataType::Float | DataType::UnsizedFloat) {
        return false;
    }
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let stored = match data_type {
        DataType::Decimal(_, scale) => {
            let decimals = mantissa.split_once('.').map_or(0, |(_, fraction)| fraction.trim_end_matches('0').len());
            return decimals as i64 - exponent.parse::<i32>().map_or(0, i64::from) > scale.into();
        }
        DataType::Double if mantissa.len() > f64::DIGITS as usize => number.parse::<f64>().ok(),
        DataType::Float | DataType::UnsizedFloat if mantissa.len() > f32::DIGITS as usize => {
            number.parse::<f32>().ok().map(f64::from)
        }
        _ => None,
    };
    stored.filter(|stored| stored.is_finite() && *stored != 0.0).is_some_and(|stored| {
        let digits = mantissa.replace(['+', '-', '.'], "");
        let digits = digits.trim_matches('0');
        let places = digits.len().clamp(1, u8::MAX.into()) - 1;
        // The shortest text that reads as a float need not be the nearest one of its length.
        let shortest = match data_type {
            DataType::Double => format!("{:e}", stored.abs()),
            _ => format!("{:e}", stored.abs() as f32),
        };
        [format!("{:.places$e}", stored.abs()), shortest]
            .iter()
            .all(|text| !text.replace('.', "").starts_with(&format!("{digits}e")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thousands_separators_need_groups_of_three() {
        for (text, expected) in [
            ("1,234", ["1234", "1.234"]),
            ("0,234", ["", "0.234"]),
            ("1234.567", ["1234.567", ""]),
            ("(1.234,5)", ["", "-1234.5"]),
            ("1'234.5-", ["-1234.5", ""]),
            ("−1,5e-3", ["", "-1.5e-3"]),
            ("1.2.3", ["", ""]),
            ("12 34", ["", ""]),
            ("--1", ["", ""]),
        ] {
            assert_eq!(DecimalMark::BOTH.map(|mark| normalize_number(text, mark).unwrap_or_default()), expected);
        }
    }
}
