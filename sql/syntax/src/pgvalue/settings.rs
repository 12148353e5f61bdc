//! The session settings that affect how values are printed and parsed, such as TimeZone, DateStyle and IntervalStyle.

use std::sync::Arc;

use model::{Result, error};

use super::zone::TimeZone;
use crate::pgtype::PgType;

/// The settings with which one session prints and parses values.
#[derive(Clone)]
pub struct ValueSettings {
    /// The session's `TimeZone` setting, in which timestamps are printed and parsed.
    pub time_zone: TimeZone,
    /// The output format, which is the first part of `DateStyle`.
    pub date_style: DateStyle,
    /// The field order, which is the second part of `DateStyle`.
    pub date_order: DateOrder,
    /// The session's `IntervalStyle` setting, which selects the text format of intervals.
    pub interval_style: IntervalStyle,
    /// `extra_float_digits`, from -15 to 3. Above 0, floats are printed with the fewest digits that parse back to the
    /// same value.
    pub extra_float_digits: i32,
    /// Whether `bytea_output` is `escape` instead of `hex`.
    pub bytea_escape: bool,
    /// Resolves the OIDs of `regclass` and similar types to names. Without it, they are printed as numbers.
    pub oid_names: Option<Arc<dyn OidNames>>,
}

impl Default for ValueSettings {
    fn default() -> Self {
        Self {
            time_zone: TimeZone::UTC,
            date_style: DateStyle::Iso,
            date_order: DateOrder::Mdy,
            interval_style: IntervalStyle::Postgres,
            extra_float_digits: 1,
            bytea_escape: false,
            oid_names: None,
        }
    }
}

/// Translates between the OIDs and names of `regclass`, `regtype`, `regproc` and `regnamespace` values.
pub trait OidNames: Send + Sync {
    /// Returns the name to print for `oid` as a value of the type `kind`, or `None` to print the number.
    fn name(&self, kind: PgType, oid: u32) -> Option<String>;

    /// Returns the OID of the object called `name`. `kind` says what to look for, such as `regclass` for a table.
    ///
    /// # Errors
    ///
    /// If there is no such object, the error for that kind of object, such as `UndefinedTable`.
    fn oid(&self, kind: PgType, name: &str) -> Result<u32>;
}

/// The output format of dates, which is the first part of `DateStyle`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DateStyle {
    /// Prints timestamps like `2017-01-31 00:00:00+00`.
    Iso,
    /// Prints timestamps like `01/31/2017 00:00:00 UTC`.
    Sql,
    /// Prints timestamps like `Tue Jan 31 00:00:00 2017 UTC`.
    Postgres,
    /// Prints timestamps like `31.01.2017 00:00:00 UTC`.
    German,
}

/// The order of the fields of a date, which is the second part of `DateStyle`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DateOrder {
    /// Month, day, year.
    Mdy,
    /// Day, month, year.
    Dmy,
    /// Year, month, day.
    Ymd,
}

impl DateStyle {
    /// Returns the name that `SHOW DateStyle` prints.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Iso => "ISO",
            Self::Sql => "SQL",
            Self::Postgres => "Postgres",
            Self::German => "German",
        }
    }
}

impl DateOrder {
    /// Returns the name that `SHOW DateStyle` prints.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Mdy => "MDY",
            Self::Dmy => "DMY",
            Self::Ymd => "YMD",
        }
    }
}

/// Parses a value of `DateStyle`, such as `ISO, MDY`, `iso` or `German`. A part that the text does not specify keeps
/// its value from `old`.
///
/// # Errors
///
/// `InvalidParameterValue` for an unknown or conflicting keyword.
pub fn parse_date_style(text: &str, old: (DateStyle, DateOrder)) -> Result<(DateStyle, DateOrder)> {
    let mut style = None;
    let mut order = None;
    for word in text.split(',').map(|word| word.trim().to_ascii_lowercase()).filter(|word| !word.is_empty()) {
        let (this_style, this_order) = match word.as_str() {
            "iso" => (Some(DateStyle::Iso), None),
            "sql" => (Some(DateStyle::Sql), None),
            "german" => (Some(DateStyle::German), None),
            word if word.starts_with("postgres") => (Some(DateStyle::Postgres), None),
            "ymd" => (None, Some(DateOrder::Ymd)),
            word if word == "dmy" || word.starts_with("euro") => (None, Some(DateOrder::Dmy)),
            word if word == "mdy" || word == "us" || word.starts_with("noneuro") => (None, Some(DateOrder::Mdy)),
            "default" => (Some(DateStyle::Iso), Some(DateOrder::Mdy)),
            word => {
                let detail = format!("Unrecognized key word: \"{word}\".");
                return Err(bad_date_style(text).with_detail(detail));
            }
        };
        let clash = |old: bool, new: bool| old && new;
        if clash(style.is_some() && style != this_style, this_style.is_some())
            || clash(order.is_some() && order != this_order, this_order.is_some())
        {
            return Err(bad_date_style(text).with_detail("Conflicting \"datestyle\" specifications."));
        }
        style = this_style.or(style);
        order = this_order.or(order);
    }
    if style == Some(DateStyle::German) && order.is_none() {
        order = Some(DateOrder::Dmy);
    }
    Ok((style.unwrap_or(old.0), order.unwrap_or(old.1)))
}

/// Returns the canonical name of a supported client encoding, given any of its names.
pub fn canonical_encoding(value: &str) -> Option<&'static str> {
    let bare: String = value.chars().filter(char::is_ascii_alphanumeric).collect();
    Some(match bare.to_ascii_lowercase().as_str() {
        "utf8" | "unicode" => "UTF8",
        "sqlascii" => "SQL_ASCII",
        "latin1" | "iso88591" => "LATIN1",
        "win1252" | "windows1252" => "WIN1252",
        _ => return None,
    })
}

fn bad_date_style(text: &str) -> model::Error {
    error!(InvalidParameterValue, "invalid value for parameter \"DateStyle\": \"{text}\"")
}

/// The output format of intervals, set by `IntervalStyle`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IntervalStyle {
    /// Prints intervals like `1 year 2 mons 3 days 04:05:06`.
    Postgres,
    /// Prints intervals like `@ 1 year 2 mons 3 days 4 hours 5 mins 6 secs`.
    PostgresVerbose,
    /// Prints intervals like `+1-2 +3 +4:05:06`: years and months, days, then the time.
    SqlStandard,
    /// Prints intervals like `P1Y2M3DT4H5M6S`.
    Iso8601,
}

impl IntervalStyle {
    /// Returns the name that `SHOW IntervalStyle` prints.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::PostgresVerbose => "postgres_verbose",
            Self::SqlStandard => "sql_standard",
            Self::Iso8601 => "iso_8601",
        }
    }

    /// Parses a value of `IntervalStyle`.
    ///
    /// # Errors
    ///
    /// `InvalidParameterValue` if no style has this name.
    pub fn parse(text: &str) -> Result<Self> {
        let styles = [Self::Postgres, Self::PostgresVerbose, Self::SqlStandard, Self::Iso8601];
        match styles.into_iter().find(|style| style.name().eq_ignore_ascii_case(text.trim())) {
            Some(style) => Ok(style),
            None => Err(error!(InvalidParameterValue, "invalid value for parameter \"IntervalStyle\": \"{text}\"")
                .with_hint("Available values: postgres, postgres_verbose, sql_standard, iso_8601.")),
        }
    }
}
