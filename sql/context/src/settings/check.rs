//! Validates setting values, and converts them to the forms in which they are stored and shown, as PostgreSQL 15 does.

use model::quote::quote_name;
use model::{Error, Result, error, fail};
use syntax::scalar::InputRules;

use super::definitions::{MESSAGE_LEVELS, Setting};
use syntax::pgvalue::{DateOrder, DateStyle, TimeZone, canonical_encoding, parse_date_style};

/// The largest value of an integer setting.
pub(super) const INT_MAX: i64 = i32::MAX as i64;

/// The kind of value that a setting accepts, which determines how it is validated and normalized.
#[derive(Clone, Copy)]
pub(super) enum Check {
    /// Any text.
    Text,
    /// on/off in any of PostgreSQL's spellings.
    Bool,
    /// An integer in this range.
    Int(i64, i64),
    /// Any number in this range.
    Real(f64, f64),
    /// A duration with an optional unit, stored in milliseconds.
    Millis,
    /// A duration with an optional unit, stored and shown in seconds.
    Seconds,
    /// A size with an optional unit, stored in kB, with this minimum.
    Kilobytes(i64),
    /// A size with an optional unit, stored in pages of 8 kB, with this minimum.
    Pages(i64),
    /// A boolean in any spelling, or one of the listed words, such as `partition` for `constraint_exclusion`.
    BoolOr(&'static [&'static str]),
    /// One of these words, in the order in which PostgreSQL lists them.
    OneOf(&'static [&'static str]),
    /// A message severity.
    Messages,
    /// A list of names, quoted where necessary.
    Names,
    /// A time zone.
    Zone,
    /// A DateStyle value: an output format, a field order, or both, as in `ISO, MDY`.
    DateStyle,
    /// A client encoding.
    Encoding,
    /// The value of `standard_conforming_strings`. `on` is always accepted. `off` is accepted only if the setting is
    /// already off, as a result of `backslashes = 'escape'`.
    Conforming,
    /// The name of a role, or `none`.
    Role,
    /// Cannot be set.
    ReadOnly,
}

/// A unit suffix, with the factor that converts it to the unit in which the setting is stored: `("s", 1000.0)` for a
/// setting in milliseconds.
type Unit = (&'static str, f64);

/// The units of durations, from the largest to the smallest.
const TIME_UNITS: &[Unit] =
    &[("d", 86_400_000.0), ("h", 3_600_000.0), ("min", 60_000.0), ("s", 1000.0), ("ms", 1.0), ("us", 0.001)];
const SECOND_UNITS: &[Unit] = &[("d", 86_400.0), ("h", 3600.0), ("min", 60.0), ("s", 1.0), ("ms", 1e-3), ("us", 1e-6)];
const SIZE_UNITS: &[Unit] =
    &[("TB", 1_073_741_824.0), ("GB", 1_048_576.0), ("MB", 1024.0), ("kB", 1.0), ("B", 1.0 / 1024.0)];
const PAGE_UNITS: &[Unit] =
    &[("TB", 134_217_728.0), ("GB", 131_072.0), ("MB", 128.0), ("kB", 0.125), ("B", 1.0 / 8192.0)];
/// The hint that lists the units of durations.
const TIME_UNITS_HINT: &str = "Valid units for this parameter are \"us\", \"ms\", \"s\", \"min\", \"h\", and \"d\".";
const SIZE_UNITS_HINT: &str = "Valid units for this parameter are \"B\", \"kB\", \"MB\", \"GB\", and \"TB\".";

/// Returns the error for an invalid setting value.
pub(super) fn invalid_value(name: &str, value: &str) -> Error {
    error!(InvalidParameterValue, "invalid value for parameter \"{name}\": \"{value}\"")
}

/// Validates `value` and returns it in its stored form. `old` is the current value, which supplies the omitted part
/// when a setting such as DateStyle is only partly specified.
///
/// # Errors
///
/// `InvalidParameterValue`, or `CantChangeRuntimeParam` for a read-only setting.
pub(super) fn validate_value(setting: &Setting, value: &str, old: &str) -> Result<String> {
    let invalid = || invalid_value(setting.name, value);
    Ok(match setting.check {
        Check::Text | Check::Names => value.to_owned(),
        Check::Bool => parse_boolean(setting.name, value)?.to_owned(),
        Check::Conforming => match parse_boolean(setting.name, value)? {
            "on" => "on".to_owned(),
            off if off == old => off.to_owned(),
            _ => {
                return Err(error!(FeatureNotSupported, "{} cannot be turned off", setting.name)
                    .with_hint("To use backslash escapes in strings, write E'…' or SET backslashes = 'escape'."));
            }
        },
        Check::Int(min, max) => parse_integer(setting.name, value, (min, max), &[], "")?,
        Check::Millis => parse_integer(setting.name, value, (0, INT_MAX), TIME_UNITS, TIME_UNITS_HINT)?,
        Check::Seconds => parse_integer(setting.name, value, (0, INT_MAX), SECOND_UNITS, TIME_UNITS_HINT)?,
        Check::Kilobytes(min) => parse_integer(setting.name, value, (min, INT_MAX), SIZE_UNITS, SIZE_UNITS_HINT)?,
        Check::Pages(min) => parse_integer(setting.name, value, (min, INT_MAX), PAGE_UNITS, SIZE_UNITS_HINT)?,
        Check::Real(min, max) => match parse_number(value.trim()) {
            Some((number, "")) if (min..=max).contains(&number) => number.to_string(),
            Some((_, "")) => fail!(
                InvalidParameterValue,
                "{value} is outside the valid range for parameter \"{}\" ({min:?} .. {max:?})",
                setting.name
            ),
            _ => return Err(invalid()),
        },
        Check::BoolOr(words) => parse_enum(setting.name, words, parse_boolean(setting.name, value).unwrap_or(value))?,
        Check::OneOf(words) => parse_enum(setting.name, words, value)?,
        // PostgreSQL accepts these spellings but does not list them.
        Check::Messages if value.eq_ignore_ascii_case("debug") => "debug2".to_owned(),
        Check::Messages if value.eq_ignore_ascii_case("info") => "info".to_owned(),
        Check::Messages => parse_enum(setting.name, MESSAGE_LEVELS, value)?,
        Check::Zone => canonical_zone(value)?,
        Check::DateStyle => {
            let old = parse_date_style(old, (DateStyle::Iso, DateOrder::Mdy))?;
            let (style, order) = parse_date_style(value, old)?;
            format!("{}, {}", style.name(), order.name())
        }
        Check::Encoding => canonical_encoding(value)
            .ok_or_else(|| invalid().with_hint("Available values: UTF8, SQL_ASCII, LATIN1, WIN1252."))?
            .to_owned(),
        Check::Role if value.eq_ignore_ascii_case("none") => "none".to_owned(),
        Check::Role => value.to_owned(),
        Check::ReadOnly => fail!(CantChangeRuntimeParam, "parameter \"{}\" cannot be changed", setting.name),
    })
}

/// Returns whether the setting is read-only.
pub(super) fn is_read_only(setting: &Setting) -> bool {
    matches!(setting.check, Check::ReadOnly)
}

/// Formats a stored value as SHOW prints it, in the largest unit that gives a whole number.
pub(super) fn format_value(setting: &Setting, value: &str) -> String {
    let units = match setting.check {
        Check::Millis => TIME_UNITS,
        Check::Kilobytes(_) => SIZE_UNITS,
        Check::Pages(_) => PAGE_UNITS,
        _ => return value.to_owned(),
    };
    let Ok(number) = value.parse::<f64>() else { return value.to_owned() };
    let whole = |unit: &&Unit| number % unit.1 == 0.0;
    match units.iter().find(whole) {
        Some((unit, factor)) if number != 0.0 => format!("{}{unit}", number / factor),
        _ => value.to_owned(),
    }
}

/// Joins the values of a SET statement into one. Only list settings accept several values.
///
/// # Errors
///
/// `InvalidParameterValue` for several values of a setting that is not a list.
pub(super) fn join_values(name: &str, setting: Option<&Setting>, values: &[String]) -> Result<String> {
    match (setting.map(|setting| setting.check), values) {
        (Some(Check::Names), names) => Ok(names.iter().map(|name| quote_name(name)).collect::<Vec<_>>().join(", ")),
        (Some(Check::DateStyle), words) => Ok(words.join(", ")),
        (_, [value]) => Ok(value.clone()),
        _ => Err(error!(InvalidParameterValue, "SET {name} takes only one argument")),
    }
}

/// Parses a boolean, which may be any unambiguous prefix of true, false, yes, no, on or off.
fn parse_boolean(name: &str, value: &str) -> Result<&'static str> {
    match InputRules::CAST.parse_bool(value) {
        Ok(is_on) => Ok(if is_on { "on" } else { "off" }),
        Err(_) => Err(error!(InvalidParameterValue, "parameter \"{name}\" requires a Boolean value")),
    }
}

fn parse_enum(name: &str, words: &'static [&'static str], value: &str) -> Result<String> {
    let is = |word: &str| word.eq_ignore_ascii_case(value);
    match words.iter().find(|word| is(word)) {
        Some(word) => Ok((*word).to_owned()),
        None => Err(invalid_value(name, value).with_hint(format!("Available values: {}.", words.join(", ")))),
    }
}

/// Parses a number with an optional unit, converts it to the base unit, rounds it and checks its range.
fn parse_integer(name: &str, value: &str, range: (i64, i64), units: &[Unit], hint: &str) -> Result<String> {
    let bad = || invalid_value(name, value);
    let (number, rest) = parse_number(value.trim()).ok_or_else(bad)?;
    let factor = match rest.trim() {
        "" => 1.0,
        unit => {
            let known = units.iter().find(|(name, _)| *name == unit);
            let wrong = || if units.is_empty() { bad() } else { bad().with_hint(hint) };
            known.ok_or_else(wrong)?.1
        }
    };
    let rounded = (number * factor).round_ties_even();
    if rounded.abs() > f64::from(i32::MAX) || rounded.is_nan() {
        return Err(bad().with_hint("Value exceeds integer range."));
    }
    let (min, max) = range;
    let rounded = rounded as i64;
    if !(min..=max).contains(&rounded) {
        let unit = units.iter().find(|(_, factor)| (*factor - 1.0).abs() < f64::EPSILON).map_or("", |(unit, _)| unit);
        let shown = format!("{rounded} {unit}");
        fail!(
            InvalidParameterValue,
            "{} is outside the valid range for parameter \"{name}\" ({min} .. {max})",
            shown.trim_end()
        );
    }
    Ok(rounded.to_string())
}

/// Parses the decimal or `0x…` number at the start of a value. Returns it with the remaining text.
fn parse_number(value: &str) -> Option<(f64, &str)> {
    let unsigned = value.trim_start_matches(['+', '-']);
    if value.len() - unsigned.len() > 1 {
        return None;
    }
    let sign = if value.starts_with('-') { -1.0 } else { 1.0 };
    if let Some(hex) = unsigned.strip_prefix("0x").or_else(|| unsigned.strip_prefix("0X")) {
        let end = hex.find(|next: char| !next.is_ascii_hexdigit()).unwrap_or(hex.len());
        return Some((sign * i64::from_str_radix(&hex[..end], 16).ok()? as f64, &hex[end..]));
    }
    let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
    let mut end = digits(unsigned);
    if unsigned[end..].starts_with('.') {
        end += 1 + digits(&unsigned[end + 1..]);
    }
    if unsigned[end..].starts_with(['e', 'E']) {
        let exponent = &unsigned[end + 1..];
        let signs = usize::from(exponent.starts_with(['+', '-']));
        let count = digits(&exponent[signs..]);
        end += if count > 0 { 1 + signs + count } else { 0 };
    }
    Some((sign * unsigned[..end].parse::<f64>().ok()?, &unsigned[end..]))
}

/// Returns the canonical name of a time zone. A POSIX-style specification is kept as written.
fn canonical_zone(value: &str) -> Result<String> {
    let zone = TimeZone::parse(value)?;
    let as_posix = !matches!(zone, TimeZone::Named(_)) && TimeZone::parse(&zone.name()) == Ok(zone);
    let number = value.trim().parse::<f64>().is_ok() || value.trim().to_ascii_lowercase().starts_with("interval");
    Ok(if as_posix && !number { value.trim().to_owned() } else { zone.name() })
}
