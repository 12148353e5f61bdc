//! Points: rows that name their own table, tags and columns, as metrics collectors send them.
//!
//! A [`PointSource`] yields the points of a piece of input. [`lines`] reads line protocol, and [`samples`] holds the
//! samples of Prometheus and OpenTelemetry.

pub mod lines;
pub mod names;
pub mod samples;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use md5::{Digest, Md5};
use model::{DataType, Result, Value};

/// The maximum size of a measurement's name and its tags together, in bytes.
pub const SERIES_BYTES_MAX: usize = 16 << 10;
/// The maximum length of the input that an error message quotes, in bytes.
const QUOTED_BYTES_MAX: usize = 48;

/// One named value of a point.
#[derive(Clone, Debug, PartialEq)]
pub struct Field<'a> {
    /// The name of the column.
    pub name: Cow<'a, str>,
    /// The type that a new column gets.
    pub data_type: DataType,
    /// A value of that type, or NULL.
    pub value: Value,
}

/// The values of one series at one time.
#[derive(Debug, Default)]
pub struct Point<'a> {
    /// The number of the line or sample in the whole input, starting at 1.
    pub number: u64,
    /// The number of the OTLP data point that a sample is part of. It is 0 in other formats.
    pub data_point: u64,
    /// The measurement and the tags, still encoded. They are decoded only for a series that is not cached.
    pub series_key: &'a [u8],
    /// The time in nanoseconds since 1970, or `None` for the server's time.
    pub time_ns: Option<i128>,
    /// The values.
    pub fields: Vec<Field<'a>>,
}

/// A measurement with its tags.
#[derive(Debug, PartialEq, Eq)]
pub struct Series<'a> {
    /// The name of the measurement or metric.
    pub measurement: Cow<'a, str>,
    /// The names and values of the tags, in any order.
    pub tags: Vec<(Cow<'a, str>, Cow<'a, str>)>,
}

/// A place in a [`PointSource`] from which reading can continue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The number of bytes or samples of the current piece that have been read.
    pub offset: usize,
    /// The number of lines or samples of the whole input that have been read.
    pub number: u64,
    /// Set while the rest of a line that was too long is skipped.
    skipping: Option<lines::SkipState>,
}

/// A piece of input that can be read repeatedly.
pub trait PointSource: Send + Sync {
    /// Reads the next point into `point` and advances `position`. Returns `None` at the end of the piece. An error
    /// concerns only the point with the number `point.number`.
    fn read_point<'a>(&'a self, position: &mut Position, point: &mut Point<'a>) -> Option<Result<()>>;

    /// Decodes the series key of a point.
    ///
    /// # Errors
    ///
    /// If the key is malformed.
    fn decode_series<'a>(&self, key: &'a [u8]) -> Result<Series<'a>>;

    /// Returns the approximate size of the piece in bytes.
    fn bytes(&self) -> usize;
}

/// Returns the name of the child table for a set of tags, as TDengine computes it. Empty values count as absent.
#[must_use]
pub fn child_table_name(measurement: &str, tags: &[(&str, &str)]) -> String {
    let mut tags: Vec<_> = tags.iter().filter(|(_, value)| !value.is_empty()).collect();
    tags.sort_unstable();
    // With TDengine's separators, the tag `a` with the value `1,b=2` would share its table with the tags `a=1,b=2`.
    let is_ambiguous = measurement.contains([',', '='])
        || tags.iter().any(|(name, value)| name.contains([',', '=']) || (value.contains(',') && value.contains('=')));
    let (comma, equals) = if is_ambiguous { ("\0", "\0") } else { (",", "=") };
    let mut digest = Md5::new_with_prefix(measurement);
    for (name, value) in tags {
        [comma, name, equals, value].into_iter().for_each(|part| digest.update(part));
    }
    format!("t_{:032x}", u128::from_be_bytes(digest.finalize().into()))
}

/// Quotes the beginning of a client's text for an error message.
#[must_use]
pub fn quote_input(text: &str) -> String {
    let shown = &text[..text.floor_char_boundary(QUOTED_BYTES_MAX)];
    format!("{shown:?}{}", if shown.len() < text.len() { "..." } else { "" })
}
