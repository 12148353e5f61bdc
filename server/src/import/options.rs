//! The options that override detection, and the questions that ask for one.

use std::collections::BTreeMap;

use clap::{Args, ValueEnum};
use model::Result;
use serde::{Deserialize, Serialize};
use syntax::pgvalue::TimeZone;

/// The options for reading a CSV file. Those that are not given are detected.
#[derive(Args, Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ImportOptions {
    /// The time zone of times that have no offset, such as Europe/Berlin. Defaults to UTC.
    #[arg(long, value_name = "ZONE", allow_hyphen_values = true)]
    pub(crate) timezone: Option<String>,
    /// The time zone that the console uses if neither `timezone` nor the file names one.
    #[arg(skip)]
    pub(crate) default_timezone: Option<String>,
    /// The notation of dates: dmy, mdy, ymd, compact, spreadsheet, iso, "epoch s" (or ms, us, ns), or a pattern such as
    /// "DD.MM.YYYY HH24:MI".
    #[arg(long, value_name = "FORMAT")]
    pub(crate) time_format: Option<String>,
    /// The column of the file that holds the timestamp key. Defaults to the first column with times.
    #[arg(long, value_name = "COLUMN")]
    pub(crate) time_column: Option<String>,
    /// The column with the time of day for a column of dates, written like 08:30, 08.30.00, 0830, 083000, or 8 for the
    /// hour.
    #[arg(long, value_name = "COLUMN")]
    pub(crate) time_of_day: Option<String>,
    /// The decimal mark.
    #[arg(long, value_name = "MARK")]
    pub(crate) decimal: Option<DecimalMark>,
    /// The character between fields, "tab", or "spaces" for runs of spaces and tabs.
    #[arg(long, value_name = "CHARACTER")]
    pub(crate) delimiter: Option<String>,
    /// The character around quoted fields: " or '.
    #[arg(long, value_name = "CHARACTER")]
    pub(crate) quote: Option<char>,
    /// The character with which comment lines start.
    #[arg(long, value_name = "CHARACTER")]
    pub(crate) comment: Option<char>,
    /// Another spelling of NULL, such as "unavailable" or -9999. Can be repeated.
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub(crate) null: Vec<String>,
    /// A unit to remove after numbers, such as %. Can be repeated.
    #[arg(long, value_name = "TEXT")]
    pub(crate) unit: Vec<String>,
    /// Read the fields that are missing at the end of a row as NULL.
    #[arg(long)]
    pub(crate) short_rows: bool,
    /// A tag to add to every row, in whose value {file} is the file's name without extensions. Can be repeated.
    #[arg(long, value_name = "NAME=VALUE")]
    pub(crate) constant: Vec<String>,
    /// The columns with the year and month, and optionally the day, hour, minute and second.
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',')]
    pub(crate) time_parts: Vec<String>,
    /// The encoding of a file without a byte order mark, such as windows-1252 or utf-16le. Defaults to UTF-8.
    #[arg(long, value_name = "NAME")]
    pub(crate) encoding: Option<String>,
    /// The number of lines before the header, or before the first row if there is no header.
    #[arg(long, value_name = "LINES")]
    pub(crate) skip: Option<u64>,
    /// Whether the file has a line with column names.
    #[arg(long, value_name = "BOOLEAN")]
    pub(crate) header: Option<bool>,
    /// The columns that become the tags of a new table, or "" for none.
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',')]
    pub(crate) tags: Option<Vec<String>>,
    /// The columns of a new table that stay text, whatever their values look like.
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',')]
    pub(crate) text: Vec<String>,
    /// The treatment of rows that have the same time and tags.
    #[arg(long, value_name = "ACTION")]
    pub(crate) duplicates: Option<DuplicatePolicy>,
    /// The treatment of columns that the table does not have.
    #[arg(long, value_name = "ACTION")]
    pub(crate) unknown_columns: Option<UnknownColumns>,
    /// The changes and assumptions to accept without a question.
    #[arg(long, value_name = "CHANGES", value_delimiter = ',')]
    pub(crate) accept: Vec<Change>,
    /// Skip up to this many invalid lines.
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) max_errors: u64,
    /// Read CSV as `marigraph export` writes it: detect nothing, and keep spaces and empty rows.
    #[arg(long, conflicts_with_all = ["time_format", "decimal", "delimiter", "encoding", "skip", "header"])]
    pub(crate) exact: bool,
    /// The columns, if the file states them.
    #[arg(skip)]
    #[serde(skip)]
    pub(crate) stated: Vec<StatedColumn>,
}

/// A column in the schema of a Parquet file.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StatedColumn {
    /// The type to propose, or the name of one that cannot be imported.
    pub(super) data_type: Result<model::DataType, String>,
    /// Whether the files are divided into folders by this column.
    pub(super) is_partition: bool,
}

/// The character before the fraction of a number.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, ValueEnum)]
pub(crate) enum DecimalMark {
    #[serde(rename = ".")]
    #[value(name = ".")]
    Point,
    #[serde(rename = ",")]
    #[value(name = ",")]
    Comma,
}

/// The treatment of rows that would replace each other in a time series.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum DuplicatePolicy {
    /// Keep the last of them.
    Replace,
    /// Keep all of them, in a plain table.
    Keep,
}

/// The treatment of a file's columns that the table lacks.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum UnknownColumns {
    /// Leave them out.
    Skip,
}

/// A way in which the stored rows may differ from what the file means. Each needs the user's consent.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Change {
    /// Round numbers and times to the precision of their columns.
    Rounding,
    /// Drop the leading zeros of numbers.
    LeadingZeros,
    /// Store empty tags as NULL.
    EmptyTags,
    /// Place the unclear times of a clock change by the order of the rows, or else in standard time.
    ClockChanges,
    /// Leave the times as they are, although another column says PM.
    SeparatePm,
    /// Skip the lines above the header, although they look like rows.
    TitleRows,
    /// Match columns that have similar names by their position.
    ColumnOrder,
}

impl Change {
    fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }
}

/// An ambiguity that the user must settle by setting an option.
#[derive(Debug, Serialize)]
pub(crate) struct Question {
    pub(super) option: AskedOption,
    pub(crate) message: String,
    pub(super) choices: Vec<Choice>,
}

/// The options that a [`Question`] can ask for.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum AskedOption {
    Accept,
    Decimal,
    Duplicates,
    Encoding,
    TimeFormat,
    Timezone,
    UnknownColumns,
}

/// A possible answer: the value of the option, and its effect.
#[derive(Debug, Serialize)]
pub(super) struct Choice {
    pub(super) value: String,
    pub(super) label: String,
}

impl Choice {
    pub(super) fn new(value: impl Into<String>, label: impl Into<String>) -> Self {
        Self { value: value.into(), label: label.into() }
    }
}

impl Question {
    /// Returns the values of the option that settle the question.
    pub(crate) fn list_answers(&self) -> impl Iterator<Item = &str> {
        self.choices.iter().map(|choice| choice.value.as_str())
    }
}

impl AskedOption {
    pub(super) fn flag(self) -> &'static str {
        match self {
            Self::Accept => "--accept",
            Self::Timezone => "--timezone",
            Self::Decimal => "--decimal",
            Self::Duplicates => "--duplicates",
            Self::Encoding => "--encoding",
            Self::TimeFormat => "--time-format",
            Self::UnknownColumns => "--unknown-columns",
        }
    }
}

impl ImportOptions {
    /// Returns the time zone of times without an offset. An offset counts eastwards, as in ISO 8601.
    pub(crate) fn parse_timezone(&self) -> Result<TimeZone> {
        self.timezone_name().map_or(Ok(TimeZone::UTC), super::zones::parse_zone)
    }

    pub(super) fn timezone_name(&self) -> Option<&str> {
        self.timezone.as_deref().or(self.default_timezone.as_deref())
    }

    /// Returns one question about all changes that are not accepted yet. Each comes with its first example.
    pub(crate) fn ask_consent(&self, changes: impl IntoIterator<Item = (Change, String)>) -> Option<Question> {
        let mut open = BTreeMap::new();
        for (change, example) in changes.into_iter().filter(|(change, _)| !self.accept.contains(change)) {
            open.entry(change).or_insert(example);
        }
        let names: Vec<String> = self.accept.iter().chain(open.keys()).map(|change| change.name()).collect();
        let effects = open.keys().filter_map(|change| Some(change.to_possible_value()?.get_help()?.to_string()));
        let choices = vec![Choice::new(names.join(","), effects.collect::<Vec<_>>().join(". "))];
        let message = open.into_values().reduce(|first, second| format!("{first}; {second}"))?;
        Some(Question { option: AskedOption::Accept, message, choices })
    }

    /// Returns the type of a column, if the file states one that can be imported.
    pub(super) fn stated_type(&self, index: usize) -> Option<model::DataType> {
        self.stated.get(index)?.data_type.as_ref().ok().copied()
    }

    /// Sets the option that a question asked for.
    pub(super) fn apply_answer(&mut self, option: AskedOption, value: &str) {
        match option {
            AskedOption::Accept => {
                self.accept = value.split(',').filter_map(|name| Change::from_str(name, false).ok()).collect();
            }
            AskedOption::Timezone => self.timezone = Some(value.to_owned()),
            AskedOption::Decimal => self.decimal = DecimalMark::from_str(value, false).ok(),
            AskedOption::Duplicates => self.duplicates = DuplicatePolicy::from_str(value, false).ok(),
            AskedOption::Encoding => self.encoding = Some(value.to_owned()),
            AskedOption::TimeFormat => self.time_format = Some(value.to_owned()),
            AskedOption::UnknownColumns => self.unknown_columns = Some(UnknownColumns::Skip),
        }
    }
}
