//! Converts text and binary values into typed columns, for both INSERT and COPY.
//!
//! [`ColumnBuilder`] accepts one value at a time and produces an Arrow array of type [`DataType::arrow`]. Ranges are
//! checked, strings are never truncated, and numbers are parsed without allocating.
//!
//! Start reading at [`ColumnBuilder::append`].

mod array;
mod binary;
mod builder;
mod nan;
mod number;
mod rules;
mod time;
mod wide_numeric;

use model::{DataType, Value};

use crate::pgvalue::{DateOrder, IntervalStyle, TimeZone};

pub use array::to_query_array;
pub use binary::{EPOCH_SECONDS, timestamp as binary_timestamp};
pub use builder::ColumnBuilder;
pub(crate) use builder::ticks_to_array;
pub use nan::normalize_nan;
pub use number::{leading_integer, scale_overflow};
pub(crate) use rules::is_string;
pub use rules::{LiteralRules, radix_to_decimal};
pub use time::read_excess_nanos;
pub use time::{
    TimestampConverter, check_epoch_number, is_in_1970, midnight, now, parse_timestamp, round_nanos, today,
};

/// The session and statement state that affects how a literal is interpreted.
#[derive(Clone, Copy, Debug)]
pub struct LiteralContext {
    /// The session's TimeZone, used for timestamps written without a zone.
    pub timezone: TimeZone,
    /// The statement's start time in nanoseconds since the Unix epoch.
    pub now_nanos: i64,
    /// The order of day, month and year in a date such as `01/02/2024`, as set by DateStyle. `None` if it was not set
    /// explicitly, in which case such dates are rejected as ambiguous.
    pub date_order: Option<DateOrder>,
    /// The session's IntervalStyle, which decides whether a leading minus sign applies to all fields of an interval.
    pub interval_style: IntervalStyle,
    /// Whether a number that falls in 1970 is refused, and rounded keys are reported, as for the rows of a write.
    pub checks_times: bool,
    /// Whether the tags that a row gives are compared with those of its child table.
    pub checks_tags: bool,
    /// Whether the timestamps of plain tables cannot be infinite yet, because an older version must read them.
    pub refuses_infinity: bool,
}

impl LiteralContext {
    /// Creates the context of a session that has not set DateStyle or IntervalStyle.
    #[must_use]
    pub const fn new(timezone: TimeZone, now_nanos: i64) -> Self {
        Self {
            timezone,
            now_nanos,
            date_order: None,
            interval_style: IntervalStyle::Postgres,
            checks_times: false,
            checks_tags: false,
            refuses_infinity: false,
        }
    }
}

/// One input value, in the form in which it was written.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Literal<'a> {
    /// NULL.
    Null,
    /// The value was omitted, so an existing row keeps its current value.
    Absent,
    /// A string literal, a COPY field or a parameter in text format. The column's type determines its meaning.
    Text(&'a str),
    /// A number as written in SQL, including its sign.
    Number(&'a str),
    /// TRUE or FALSE.
    Bool(bool),
    /// A timestamp as milliseconds, microseconds or nanoseconds since 1970, according to the column's precision.
    Ticks(i64),
    /// PostgreSQL's binary format of the column's type.
    Binary(&'a [u8]),
    /// A value of the column's type. An integer for a timestamp counts ticks of the database's precision.
    Value(&'a Value),
}

/// Returns PostgreSQL's name of a type, for use in messages.
#[must_use]
pub const fn pg_type_name(data_type: DataType) -> &'static str {
    match data_type {
        DataType::Timestamp | DataType::TimestampTz(_) => "timestamp with time zone",
        DataType::LocalTimestamp(_) => "timestamp without time zone",
        DataType::Time(_) => "time without time zone",
        DataType::Interval(..) => "interval",
        DataType::Uuid => "uuid",
        DataType::Inet => "inet",
        DataType::Array(_) => "array",
        DataType::Bool => "boolean",
        DataType::TinyInt => "tinyint",
        DataType::SmallInt => "smallint",
        DataType::Int => "integer",
        DataType::BigInt => "bigint",
        DataType::UTinyInt => "tinyint unsigned",
        DataType::USmallInt => "smallint unsigned",
        DataType::UInt => "integer unsigned",
        DataType::UBigInt => "bigint unsigned",
        DataType::Float | DataType::UnsizedFloat => "real",
        DataType::Double => "double precision",
        DataType::Varchar(_) | DataType::CharacterVarying(_) => "character varying",
        DataType::NChar(_) => "nchar",
        DataType::Varbinary(_) | DataType::Geometry(_) => "bytea",
        DataType::Char(_) => "character",
        DataType::Json => "json",
        DataType::Jsonb => "jsonb",
        DataType::Decimal(..) | DataType::WideNumeric => "numeric",
        DataType::Text => "text",
        DataType::Date => "date",
    }
}

/// Shortens a long value so that it can be quoted in an error message.
fn value_excerpt(text: &str) -> String {
    crate::parser::excerpt(text)
}
