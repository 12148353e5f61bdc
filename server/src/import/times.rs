//! The notations of dates and times that an import recognizes.

use std::sync::Arc;

use model::Result;
use model::time::DAY_MS;
use regex::Regex;
use sql::copy::TimeFormat;
use syntax::pgtype::PgType;
use syntax::pgvalue::{DateOrder, DateTimeFields, has_month_name};

use super::numbers::is_digits;

/// The serial number of 1970-01-01 in spreadsheets.
const SPREADSHEET_EPOCH_DAYS: i64 = 25_569;
/// The serial numbers that are taken for dates: the years 1927 to 2119.
const SPREADSHEET_DAYS: std::ops::Range<f64> = 10_000.0..80_000.0;
/// The seconds since 1970 that are detected as times: the years 1989 to 2103.
const EPOCH_SECONDS: std::ops::Range<f64> = 6e8..4.2e9;

/// One way to read dates. Each also accepts the unambiguous dates that start with the year or name the month.
#[derive(Clone)]
pub(super) struct TimeNotation {
    /// The value of the option `time_format` that selects it.
    pub(super) name: &'static str,
    pub(super) label: &'static str,
    rule: Rule,
}

#[derive(Clone)]
enum Rule {
    Unambiguous,
    Ordered(DateOrder),
    Compact,
    Spreadsheet,
    Epoch { format: Arc<TimeFormat>, per_second: f64 },
    Given(Arc<TimeFormat>),
}

impl TimeNotation {
    pub(super) const ISO: Self =
        Self { name: "iso", label: "year first, or the name of the month", rule: Rule::Unambiguous };

    /// Returns the notations to try. The first is the one that the user has `given`, or else [`Self::ISO`].
    pub(super) fn list_candidates(given: Option<&str>) -> Result<Vec<Self>> {
        let mut candidates = vec![
            Self::ISO,
            Self { name: "dmy", label: "day first", rule: Rule::Ordered(DateOrder::Dmy) },
            Self { name: "mdy", label: "month first", rule: Rule::Ordered(DateOrder::Mdy) },
            Self { name: "ymd", label: "year first", rule: Rule::Ordered(DateOrder::Ymd) },
            Self { name: "compact", label: "a date without separators", rule: Rule::Compact },
            Self { name: "spreadsheet", label: "a spreadsheet's days since 1900", rule: Rule::Spreadsheet },
        ];
        if let Some(given) = given {
            return Ok(vec![match candidates.into_iter().find(|notation| notation.name.eq_ignore_ascii_case(given)) {
                Some(named) => named,
                None => Self {
                    name: "",
                    label: "the given time format",
                    rule: Rule::Given(TimeFormat::parse(given)?.into()),
                },
            }]);
        }
        for (name, label, per_second) in [
            ("epoch s", "seconds since 1970", 1.0),
            ("epoch ms", "milliseconds since 1970", 1e3),
            ("epoch us", "microseconds since 1970", 1e6),
            ("epoch ns", "nanoseconds since 1970", 1e9),
        ] {
            candidates.push(Self {
                name,
                label,
                rule: Rule::Epoch { format: TimeFormat::parse(name)?.into(), per_second },
            });
        }
        Ok(candidates)
    }

    /// Returns whether ordinary numbers look like this notation, so that the user must confirm it.
    pub(super) fn needs_confirmation(&self) -> bool {
        matches!(self.rule, Rule::Spreadsheet)
    }

    /// Reads a date with an optional time and zone.
    pub(super) fn read(&self, text: &str) -> Option<DateTimeFields> {
        let specific = match &self.rule {
            Rule::Unambiguous => None,
            Rule::Ordered(order) => is_ordered_date(text, *order).then(|| parse_fields(text, *order)).flatten(),
            Rule::Compact => read_compact(text),
            Rule::Spreadsheet => read_spreadsheet(text),
            Rule::Epoch { format, per_second } => {
                let is_plausible = text.parse::<f64>().is_ok_and(|units| EPOCH_SECONDS.contains(&(units / per_second)));
                is_plausible.then(|| format.read(text).ok()).flatten()
            }
            Rule::Given(format) => format.read(text).ok(),
        };
        specific
            .or_else(|| is_unambiguous_date(text).then(|| parse_fields(text, DateOrder::Ymd)).flatten())
            .or_else(|| read_regional(text))
    }
}

/// Reads the spellings of a time that start with the year, and that PostgreSQL does not know.
fn read_regional(text: &str) -> Option<DateTimeFields> {
    static REWRITES: std::sync::LazyLock<[(Regex, &str); 4]> = std::sync::LazyLock::new(|| {
        [
            (r"^(\d{4})年(\d\d?)月(\d\d?)日", "$1-$2-$3 "),
            (r"^(\d{4}-\d\d-\d\d)[ T](\d\d?)\.(\d\d)\.(\d\d)", "$1 $2:$3:$4"),
            (r"^(\d{4}-\d\d-\d\d[ T]\d\d:\d\d:\d\d):(\d{3})$", "$1.$2"),
            (r"^(\d{4}-\d\d-\d\d [\d:.]+ [+-]\d{4}) [A-Z]+$", "$1"),
        ]
        .map(|(pattern, standard)| (Regex::new(pattern).expect("the pattern is valid"), standard))
    });
    let (pattern, standard) =
        (count_digits(text) == 4).then(|| REWRITES.iter().find(|(pattern, _)| pattern.is_match(text)))??;
    parse_fields(pattern.replace(text, *standard).trim_end(), DateOrder::Ymd)
}

fn parse_fields(text: &str, order: DateOrder) -> Option<DateTimeFields> {
    let parse = |text: &str| DateTimeFields::parse(text, PgType::TIMESTAMPTZ, order).ok();
    // PostgreSQL reads GMT+2 as POSIX does, as two hours west. In a file it means east.
    if let Some((time, offset)) = text.split_once("GMT").or_else(|| text.split_once("UTC"))
        && offset.starts_with(['+', '-'])
        && !time.ends_with("Etc/")
    {
        return parse(&[time, offset].concat().replace(", ", " "));
    }
    // Browsers write a comma between the date and the time.
    parse(text).or_else(|| parse(&text.replace(", ", " ")))
}

fn count_digits(text: &str) -> usize {
    text.bytes().take_while(u8::is_ascii_digit).count()
}

fn is_unambiguous_date(text: &str) -> bool {
    let digits = count_digits(text);
    match (digits, &text.as_bytes()[digits..]) {
        (4, [separator @ (b'-' | b'/' | b'.'), rest @ ..]) => rest.contains(separator),
        (8, [b'T' | b' ', ..]) => true,
        (1 | 2, [b'-' | b'/' | b'.', next, ..]) => next.is_ascii_alphabetic(),
        _ => text.len() >= 8 && has_month_name(text),
    }
}

/// Returns whether `text` starts like `31/01/2024` or `1/31/24`, and not like the version number `1.2.10`.
pub(super) fn is_ordered_date(text: &str, order: DateOrder) -> bool {
    let mut lengths = text.splitn(3, ['-', '/', '.']).map(count_digits);
    let has_points = text[count_digits(text)..].starts_with('.');
    match [(); 3].map(|()| lengths.next().unwrap_or(0)) {
        [2, 2, 2] => true,
        [1 | 2, 1 | 2, 2] => !has_points && order != DateOrder::Ymd,
        [1 | 2, 1 | 2, 4] => order != DateOrder::Ymd,
        _ => false,
    }
}

/// Reads `YYYYMMDD[hh[mm[ss]]]`.
fn read_compact(text: &str) -> Option<DateTimeFields> {
    let fits = matches!(text.len(), 8 | 10 | 12 | 14) && is_digits(text) && matches!(&text[..2], "19" | "20");
    fits.then(|| parse_fields(&format!("{}T{:0<6}", &text[..8], &text[8..]), DateOrder::Ymd)).flatten()
}

/// Reads days since 1900. The time is rounded to seconds, unless the number has enough digits for milliseconds.
fn read_spreadsheet(text: &str) -> Option<DateTimeFields> {
    let fraction_digits = (count_digits(text) == 5).then(|| text.len().saturating_sub(6))?;
    let days = text.replace(',', ".").parse().ok().filter(|days: &f64| SPREADSHEET_DAYS.contains(days))?;
    let step_ms = if fraction_digits >= 8 { 1 } else { 1000 };
    let ms = (days * (DAY_MS / step_ms) as f64).round() as i64 * step_ms;
    let days = ms / DAY_MS - SPREADSHEET_EPOCH_DAYS;
    Some(DateTimeFields { days, seconds: ms % DAY_MS / 1000, nanos: ms % 1000 * 1_000_000, zone: None })
}

/// Reads a time of day without a date, such as `9:30 PM`.
pub(super) fn read_time_of_day(text: &str) -> Option<DateTimeFields> {
    text[count_digits(text)..].starts_with(':').then(|| parse_fields(&format!("1970-01-01 {text}"), DateOrder::Ymd))?
}

/// Reads a time of day without colons: `08.30.00`, `0830`, `083000`, or an hour. Ordinary numbers can look like these.
pub(super) fn read_clock(text: &str) -> Option<DateTimeFields> {
    read_time_of_day(&match text.len() {
        1 | 2 if is_digits(text) => format!("{text}:00"),
        4 | 6 if is_digits(text) => format!("{}:{}:{:0<2}", &text[..2], &text[2..4], &text[4..]),
        _ if text.matches('.').count() == 2 => text.replace('.', ":"),
        _ => return None,
    })
}

/// Returns the nanoseconds since midnight.
pub(super) fn nanos_of_day(fields: &DateTimeFields) -> i64 {
    fields.seconds * 1_000_000_000 + fields.nanos
}
