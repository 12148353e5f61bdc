//! Finds the values that their columns cannot store with all digits.

use arrow::array::AsArray;
use model::{DataType, Precision};
use syntax::pgtype::PgType;
use syntax::pgvalue::{IntervalQualifier, IntervalStyle, ValueSettings, decode};

use super::numbers::is_number_rounded;
use super::times::{TimeNotation, read_time_of_day};

/// Returns whether a column of this type loses digits of a valid value in SQL's notation.
pub(super) fn is_rounded(text: &str, data_type: DataType, database: Precision) -> bool {
    let text = text.trim_ascii();
    let nanos = match data_type {
        DataType::Array(element) => return has_rounded_element(text, element.data_type(), database) == Some(true),
        DataType::Interval(fields, digits) => {
            return is_interval_rounded(text, fields.name().unwrap_or("SECOND"), digits) == Some(true);
        }
        DataType::Time(_) => read_time_of_day(text).map(|time| time.nanos),
        _ if data_type.is_timestamp() => match text.parse::<i64>() {
            Ok(number) => number.rem_euclid(1_000_000_000).checked_mul(database.number_unit().nanos_per_tick()),
            Err(_) => TimeNotation::ISO.read(text).map(|time| time.nanos),
        },
        _ => return is_number_rounded(text, data_type),
    };
    nanos.is_some_and(|nanos| is_fraction_rounded(nanos, data_type, database))
}

/// Returns whether a column of timestamps or times of day loses digits of this fraction of a second.
pub(super) fn is_fraction_rounded(nanos: i64, data_type: DataType, database: Precision) -> bool {
    let (unit, digits) = match data_type {
        DataType::Time(digits) => (Precision::Micro, digits),
        DataType::TimestampTz(digits) | DataType::LocalTimestamp(digits) => (data_type.precision(database), digits),
        _ => (database, None),
    };
    nanos % unit.nanos_per_tick() != 0
        || digits.is_some_and(|digits| syntax::literal::round_nanos(nanos.into(), digits) != i128::from(nanos))
}

fn has_rounded_element(text: &str, element: DataType, database: Precision) -> Option<bool> {
    let list = decode(PgType::TEXT.array_type()?, false, text.as_bytes(), &ValueSettings::default()).ok()?;
    let list = list.to_array().ok()?;
    let elements = list.as_list_opt::<i32>()?.values().as_string_opt::<i32>()?;
    Some(elements.iter().flatten().any(|text| is_rounded(text, element, database)))
}

fn is_interval_rounded(text: &str, fields: &str, digits: Option<u8>) -> Option<bool> {
    let parse = |qualifier: IntervalQualifier, text: &str| qualifier.parse(text, IntervalStyle::Postgres).ok();
    let stored = parse(IntervalQualifier::new(fields, Some(digits.unwrap_or(6).into()))?, text)?;
    let ends_with_number = text.rsplit(' ').next()?.parse::<f64>().is_ok();
    let exact = match fields.rsplit(' ').next()? {
        "SECOND" => parse(IntervalQualifier::new(fields, None)?, text),
        // A number without a unit counts the column's last field.
        unit if ends_with_number => parse(IntervalQualifier::NONE, &format!("{text} {}", unit.to_lowercase())),
        _ => parse(IntervalQualifier::NONE, text),
    };
    // The parser has already rounded both values to microseconds.
    let has_finer_digit =
        |fraction: &str| fraction.bytes().take_while(u8::is_ascii_digit).skip(6).any(|digit| digit != b'0');
    Some(text.split('.').skip(1).any(has_finer_digit) || stored != exact?)
}
