//! Text and binary values into typed columns, for INSERT and COPY alike.
//!
//! [`ColumnBuilder`] takes one value after another and ends as an Arrow array of [`DataType::arrow`]. Ranges are
//! checked, strings are never cut, and numbers are read without allocating. Start reading at [`ColumnBuilder::append`].

mod binary;
mod builder;
mod number;
mod rules;
mod time;

use model::{DataType, Value};

use crate::pgvalue::{DateOrder, TimeZone};

pub use binary::timestamp as binary_timestamp;
pub use builder::ColumnBuilder;
pub use number::{leading_integer, too_fine};
pub(crate) use rules::is_string;
pub use rules::{LiteralRules, radix_to_decimal};
pub use time::{midnight, now, timestamp, today};

/// What reading a value depends on besides its type.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    /// The session's TimeZone: for times without a zone.
    pub timezone: TimeZone,
    /// The statement's time: nanoseconds since the epoch.
    pub now_nanos: i64,
    /// The order of day, month and year in dates of numbers alone, if somebody said it: the default is no answer to that.
    pub date_order: Option<DateOrder>,
}

/// One value as it was written.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Literal<'a> {
    /// NULL.
    Null,
    /// Left out: the row keeps what it has.
    Absent,
    /// A string literal, a COPY field or a parameter in text format: the column's type decides what it means.
    Text(&'a str),
    /// A number as it stands in SQL, with its sign.
    Number(&'a str),
    /// TRUE or FALSE.
    Bool(bool),
    /// A time in ticks of the database's precision.
    Ticks(i64),
    /// PostgreSQL's binary format of the column's type.
    Binary(&'a [u8]),
    /// A value of the column's type.
    Value(&'a Value),
}

/// PostgreSQL's name of a type, for messages.
#[must_use]
pub const fn pg_name(data_type: DataType) -> &'static str {
    match data_type {
        DataType::Timestamp => "timestamp with time zone",
        DataType::Bool => "boolean",
        DataType::TinyInt => "tinyint",
        DataType::SmallInt => "smallint",
        DataType::Int => "integer",
        DataType::BigInt => "bigint",
        DataType::UTinyInt => "tinyint unsigned",
        DataType::USmallInt => "smallint unsigned",
        DataType::UInt => "integer unsigned",
        DataType::UBigInt => "bigint unsigned",
        DataType::Float => "real",
        DataType::Double => "double precision",
        DataType::Varchar(_) => "character varying",
        DataType::NChar(_) => "nchar",
        DataType::Varbinary(_) | DataType::Geometry(_) => "bytea",
        DataType::Char(_) => "character",
        DataType::Json => "json",
        DataType::Jsonb => "jsonb",
        DataType::Decimal(..) => "numeric",
        DataType::Text => "text",
        DataType::Date => "date",
    }
}

/// The part of a value that a message shows.
fn shown(text: &str) -> String {
    crate::parser::excerpt(text)
}
