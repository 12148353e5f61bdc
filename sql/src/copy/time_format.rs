//! The TIME_FORMAT option of COPY, which `marigraph import` also uses.

use std::fmt::Write;

use model::time::DAY_SECONDS;
use model::{Result, error};

use sql_functions::pg::format::strict::StrictPattern;
use syntax::parser::excerpt;
use syntax::pgvalue::calendar::Date;
use syntax::pgvalue::{DateTimeFields, TimeZone};

const SECOND_NANOS: i128 = 1_000_000_000;
/// The years 1 to 9999, in seconds since 1970.
const EPOCH_SECONDS: std::ops::Range<i64> = -62_135_596_800..253_402_300_800;

/// The notation of the dates and timestamps in a file.
pub struct TimeFormat {
    name: String,
    notation: Notation,
}

enum Notation {
    /// A number of units since 1970. A unit has 10 to the power of `digits` nanoseconds.
    Epoch {
        digits: u32,
    },
    Pattern(StrictPattern),
}

impl TimeFormat {
    /// Parses `epoch s`, `epoch ms`, `epoch us`, `epoch ns` or a pattern of `to_timestamp`.
    ///
    /// # Errors
    ///
    /// 22023 for any other text.
    pub fn parse(name: &str) -> Result<Self> {
        let notation = match name.to_ascii_lowercase().as_str() {
            "epoch s" => Notation::Epoch { digits: 9 },
            "epoch ms" => Notation::Epoch { digits: 6 },
            "epoch us" => Notation::Epoch { digits: 3 },
            "epoch ns" => Notation::Epoch { digits: 0 },
            _ => Notation::Pattern(StrictPattern::parse(name).ok_or_else(|| {
                error!(InvalidParameterValue, "invalid time format \"{name}\"").with_hint(
                    "Use a pattern with a year, such as 'DD.MM.YYYY HH24:MI', or 'epoch s', 'epoch ms', 'epoch us' \
                     or 'epoch ns'.",
                )
            })?),
        };
        Ok(Self { name: name.to_owned(), notation })
    }

    /// Reads a date or timestamp.
    ///
    /// # Errors
    ///
    /// 22007 or 22008 if the text does not match the format.
    pub fn read(&self, text: &str) -> Result<DateTimeFields> {
        let read = match &self.notation {
            Notation::Epoch { digits } => read_epoch(text.trim_ascii(), *digits)
                .ok_or_else(|| error!(InvalidDatetimeFormat, "expected a number for a time before the year 10000")),
            Notation::Pattern(pattern) => pattern.read(text.trim_ascii()),
        };
        read.map_err(|cause| {
            let message = format!("\"{}\" does not match the time format '{}': {cause}", excerpt(text), self.name);
            model::Error::new(cause.state(), message)
        })
    }
}

fn read_epoch(text: &str, digits: u32) -> Option<DateTimeFields> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let fraction = fraction.trim_end_matches('0');
    let scale = 10_i128.pow(digits.checked_sub(u32::try_from(fraction.len()).ok()?)?);
    let fraction = fraction.chars().try_fold(0, |sum, digit| Some(sum * 10 + i128::from(digit.to_digit(10)?)))?;
    let sign = if whole.starts_with('-') { -1 } else { 1 };
    let nanos = i128::from(whole.parse::<i64>().ok()?) * 10_i128.pow(digits) + sign * fraction * scale;
    let seconds =
        i64::try_from(nanos.div_euclid(SECOND_NANOS)).ok().filter(|seconds| EPOCH_SECONDS.contains(seconds))?;
    Some(DateTimeFields {
        days: seconds.div_euclid(DAY_SECONDS),
        seconds: seconds.rem_euclid(DAY_SECONDS),
        nanos: nanos.rem_euclid(SECOND_NANOS) as i64,
        zone: Some(TimeZone::UTC),
    })
}

/// Appends a time to `out` in ISO 8601, without a time zone. `seconds` counts from 1970.
pub fn write_iso_time(out: &mut String, seconds: i64, nanos: i64) {
    let seconds = seconds + nanos / SECOND_NANOS as i64;
    let nanos = nanos % SECOND_NANOS as i64;
    let date = Date::from_days(seconds.div_euclid(DAY_SECONDS));
    let time = seconds.rem_euclid(DAY_SECONDS);
    let _ = write!(out, "{:04}", date.year);
    for (separator, field) in
        [('-', date.month), ('-', date.day), (' ', time / 3600), (':', time / 60 % 60), (':', time % 60)]
    {
        out.extend([separator, char::from(b'0' + field as u8 / 10), char::from(b'0' + field as u8 % 10)]);
    }
    if nanos > 0 {
        let _ = write!(out, ".{nanos:09}");
        out.truncate(out.trim_end_matches('0').len());
    }
}
