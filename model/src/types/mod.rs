//! Column types: those of TDengine, and a few more that PostgreSQL users need for plain tables.
//!
//! Ranges and literals follow TDengine. In memory and between crates, every column is an Arrow array of type
//! [`DataType::arrow`].

mod element;
pub mod interval;
pub mod widening;

use std::sync::Arc;

use arrow::datatypes::{DataType as Arrow, IntervalUnit, TimeUnit};
use serde::{Deserialize, Serialize};

use crate::feature_level;
use crate::time::Precision;
pub use element::ElementType;
pub use interval::IntervalFields;

/// The type of a column or tag. Lengths of strings are in bytes for VARCHAR and VARBINARY, in characters for NCHAR.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum DataType {
    /// `TIMESTAMP`: milliseconds, microseconds or nanoseconds since the epoch, depending on the database's precision.
    Timestamp,
    /// `BOOL`.
    Bool,
    /// `TINYINT`.
    TinyInt,
    /// `SMALLINT`.
    SmallInt,
    /// `INT`.
    Int,
    /// `BIGINT`.
    BigInt,
    /// `TINYINT UNSIGNED`.
    UTinyInt,
    /// `SMALLINT UNSIGNED`.
    USmallInt,
    /// `INT UNSIGNED`.
    UInt,
    /// `BIGINT UNSIGNED`.
    UBigInt,
    /// `FLOAT`: 4 bytes.
    Float,
    /// `DOUBLE`: 8 bytes.
    Double,
    /// `VARCHAR(n)` and `BINARY(n)`: text of at most n bytes.
    Varchar(u32),
    /// `NCHAR(n)`: text of at most n characters.
    NChar(u32),
    /// `VARBINARY(n)`: at most n bytes.
    Varbinary(u32),
    /// `GEOMETRY(n)`: well-known binary of at most n bytes, kept as bytes.
    Geometry(u32),
    /// `JSON`. Allowed only for a tag, or for a column of a plain table.
    Json,
    /// `DECIMAL(precision, scale)`: at most 38 digits.
    Decimal(u8, i8),
    /// PostgreSQL's `text`, without a length limit. Used in plain tables, and for `VARCHAR` without a length.
    Text,
    /// PostgreSQL's `date`. Used in plain tables.
    Date,
    /// PostgreSQL's `character(n)`: text of at most n characters, stored without trailing spaces. Used in plain tables.
    Char(u32),
    /// PostgreSQL's `jsonb`, stored in a normalized form so that equal values have equal text.
    Jsonb,
    /// PostgreSQL's `uuid`, stored as its canonical text. This and the following types are used in plain tables.
    Uuid,
    /// PostgreSQL's `time(n)`: microseconds since midnight, rounded to n fractional digits if n is given.
    Time(Option<u8>),
    /// PostgreSQL's `interval fields(n)`: months, days and microseconds.
    Interval(IntervalFields, Option<u8>),
    /// PostgreSQL's `timestamp(n) with time zone`. Its unit is given by [`DataType::precision`].
    TimestampTz(Option<u8>),
    /// PostgreSQL's `timestamp(n) without time zone`. Its unit is given by [`DataType::precision`].
    LocalTimestamp(Option<u8>),
    /// PostgreSQL's `character varying(n)`: text of at most n characters. n may be [`DataType::UNLIMITED`].
    CharacterVarying(u32),
    /// A one-dimensional array. It is stored as bytes, and becomes an Arrow list in queries.
    Array(ElementType),
    /// `FLOAT` without a size, as it was parsed. The table's kind and the dialect decide whether the column becomes
    /// [`DataType::Float`] or [`DataType::Double`].
    UnsizedFloat,
    /// PostgreSQL's `numeric` without a precision, with 48 digits before the point and 28 after it. It is stored as
    /// bytes that sort like the numbers, and becomes a 256-bit decimal in queries.
    WideNumeric,
    /// PostgreSQL's `inet`, stored as its canonical text.
    Inet,
}

/// Expands to a pattern that matches all types whose values are text.
#[macro_export]
macro_rules! text_types {
    () => {
        $crate::DataType::Varchar(_)
            | $crate::DataType::NChar(_)
            | $crate::DataType::Json
            | $crate::DataType::Text
            | $crate::DataType::Char(_)
            | $crate::DataType::Jsonb
            | $crate::DataType::Uuid
            | $crate::DataType::Inet
            | $crate::DataType::CharacterVarying(_)
    };
}

/// Expands to a pattern that matches all types whose values are stored as bytes.
#[macro_export]
macro_rules! binary_types {
    () => {
        $crate::DataType::Varbinary(_)
            | $crate::DataType::Geometry(_)
            | $crate::DataType::Array(_)
            | $crate::DataType::WideNumeric
    };
}

/// Expands to a pattern that matches all timestamp types.
#[macro_export]
macro_rules! timestamp_types {
    () => {
        $crate::DataType::Timestamp | $crate::DataType::TimestampTz(_) | $crate::DataType::LocalTimestamp(_)
    };
}

impl DataType {
    /// The type used for PostgreSQL's `numeric` without a precision. It has 19 digits on each side of the decimal
    /// point, so every BIGINT fits. Values with more digits are rejected.
    pub const NUMERIC: Self = Self::Decimal(38, 19);

    /// The length of a `varchar` or `bytea` that has no limit.
    pub const UNLIMITED: u32 = u32::MAX;

    /// PostgreSQL's `bytea`, without a length limit.
    pub const BYTEA: Self = Self::Varbinary(Self::UNLIMITED);

    /// The maximum declared length of a string: the maximum row length in bytes minus the row header.
    pub const STRING_LENGTH_MAX: u32 = 65_517;

    /// Returns the TDengine type that stands in for a PostgreSQL type in time-series tables. A type that has no
    /// substitute, or needs none, is returned unchanged.
    #[must_use]
    pub const fn fallback_type(self) -> Self {
        match self {
            Self::CharacterVarying(Self::UNLIMITED) => Self::Text,
            Self::Char(n) | Self::CharacterVarying(n) => Self::Varchar(n),
            Self::BYTEA => Self::Varbinary(Self::STRING_LENGTH_MAX),
            Self::Jsonb => Self::Json,
            Self::WideNumeric => Self::NUMERIC,
            Self::UnsizedFloat => Self::Float,
            timestamp_types!() => Self::Timestamp,
            other => other,
        }
    }

    /// Returns the feature level from which plain tables can have this type. Returns `None` for TDengine's types and
    /// others that every table can have.
    #[must_use]
    pub const fn feature_level(self) -> Option<u32> {
        match self {
            Self::Char(_) | Self::Jsonb => Some(feature_level::TEXTS),
            Self::WideNumeric => Some(feature_level::DEFINITIONS),
            Self::Inet => Some(feature_level::RELEASE_1_1),
            Self::Uuid
            | Self::Time(_)
            | Self::Interval(..)
            | Self::TimestampTz(_)
            | Self::LocalTimestamp(_)
            | Self::CharacterVarying(_)
            | Self::Array(_)
            | Self::UnsizedFloat
            | Self::BYTEA => Some(feature_level::COLUMN_TYPES),
            _ => None,
        }
    }

    /// Returns the unit in which a timestamp column is stored, given the precision of its database. PostgreSQL's
    /// timestamp types keep at least microseconds.
    #[must_use]
    pub const fn precision(self, database: Precision) -> Precision {
        match (self, database) {
            (Self::TimestampTz(_) | Self::LocalTimestamp(_), Precision::Milli) => Precision::Micro,
            _ => database.stored_unit(),
        }
    }

    /// Returns the Arrow type under which queries see a column. It differs from [`Self::arrow`] only for arrays and
    /// wide numerics.
    #[must_use]
    pub fn query_arrow(self, precision: Precision) -> Arrow {
        match self {
            Self::Array(element) => Arrow::new_list(element.data_type().arrow(precision), true),
            Self::WideNumeric => Arrow::Decimal256(76, 28),
            other => other.arrow(precision),
        }
    }

    /// Returns the Arrow type of arrays of this type.
    #[must_use]
    pub fn arrow(self, precision: Precision) -> Arrow {
        match self {
            Self::Timestamp | Self::TimestampTz(_) => {
                Arrow::Timestamp(self.precision(precision).unit(), Some(Arc::from("UTC")))
            }
            Self::LocalTimestamp(_) => Arrow::Timestamp(self.precision(precision).unit(), None),
            Self::Time(_) => Arrow::Time64(TimeUnit::Microsecond),
            Self::Interval(..) => Arrow::Interval(IntervalUnit::MonthDayNano),
            Self::Bool => Arrow::Boolean,
            Self::TinyInt => Arrow::Int8,
            Self::SmallInt => Arrow::Int16,
            Self::Int => Arrow::Int32,
            Self::BigInt => Arrow::Int64,
            Self::UTinyInt => Arrow::UInt8,
            Self::USmallInt => Arrow::UInt16,
            Self::UInt => Arrow::UInt32,
            Self::UBigInt => Arrow::UInt64,
            Self::Float | Self::UnsizedFloat => Arrow::Float32,
            Self::Double => Arrow::Float64,
            text_types!() => Arrow::Utf8,
            binary_types!() => Arrow::Binary,
            Self::Decimal(precision, scale) => Arrow::Decimal128(precision, scale),
            Self::Date => Arrow::Date32,
        }
    }

    /// Returns the type name as DESCRIBE and `ins_columns` print it, without the length.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            timestamp_types!() => "TIMESTAMP",
            Self::Bool => "BOOL",
            Self::TinyInt => "TINYINT",
            Self::SmallInt => "SMALLINT",
            Self::Int => "INT",
            Self::BigInt => "BIGINT",
            Self::UTinyInt => "TINYINT UNSIGNED",
            Self::USmallInt => "SMALLINT UNSIGNED",
            Self::UInt => "INT UNSIGNED",
            Self::UBigInt => "BIGINT UNSIGNED",
            Self::Float | Self::UnsizedFloat => "FLOAT",
            Self::Double => "DOUBLE",
            Self::Varchar(_) | Self::CharacterVarying(_) => "VARCHAR",
            Self::NChar(_) => "NCHAR",
            Self::Varbinary(_) => "VARBINARY",
            Self::Geometry(_) => "GEOMETRY",
            Self::Json => "JSON",
            Self::Decimal(..) => "DECIMAL",
            Self::Text => "TEXT",
            Self::Date => "DATE",
            Self::Char(_) => "CHAR",
            Self::Jsonb => "JSONB",
            Self::Uuid => "UUID",
            Self::Inet => "INET",
            Self::Time(_) => "TIME",
            Self::Interval(..) => "INTERVAL",
            Self::Array(_) => "ARRAY",
            Self::WideNumeric => "NUMERIC",
        }
    }

    /// Returns the length that DESCRIBE prints: the size in bytes of a fixed-size type, or the declared length of a
    /// string.
    #[must_use]
    pub const fn length(self) -> u32 {
        match self {
            Self::Bool | Self::TinyInt | Self::UTinyInt => 1,
            Self::SmallInt | Self::USmallInt => 2,
            Self::Int | Self::UInt | Self::Float | Self::UnsizedFloat | Self::Date => 4,
            timestamp_types!() | Self::Time(_) | Self::BigInt | Self::UBigInt | Self::Double => 8,
            Self::Uuid | Self::Interval(..) => 16,
            Self::Text | Self::Inet | Self::Array(_) | Self::BYTEA | Self::CharacterVarying(Self::UNLIMITED) => 0,
            Self::Varchar(n)
            | Self::NChar(n)
            | Self::Varbinary(n)
            | Self::Geometry(n)
            | Self::Char(n)
            | Self::CharacterVarying(n) => n,
            Self::Json | Self::Jsonb => 4095,
            Self::WideNumeric => 32,
            Self::Decimal(precision, _) => {
                if precision <= 18 {
                    8
                } else {
                    16
                }
            }
        }
    }

    /// Returns [`Self::length`], or [`Self::UNLIMITED`] for a type whose values can have any length.
    #[must_use]
    pub const fn length_limit(self) -> u32 {
        if self.length() == 0 { Self::UNLIMITED } else { self.length() }
    }

    /// Returns whether values are text.
    #[must_use]
    pub const fn is_text(self) -> bool {
        matches!(self, text_types!())
    }

    /// Returns whether a column of this type accepts arbitrary text.
    #[must_use]
    pub const fn is_plain_text(self) -> bool {
        matches!(self, Self::Varchar(_) | Self::NChar(_) | Self::Text | Self::CharacterVarying(_))
    }

    /// Returns whether values are timestamps, with or without a time zone.
    #[must_use]
    pub const fn is_timestamp(self) -> bool {
        matches!(self, timestamp_types!())
    }

    /// Returns whether values are integers.
    #[must_use]
    pub const fn is_integer(self) -> bool {
        matches!(
            self,
            Self::TinyInt
                | Self::SmallInt
                | Self::Int
                | Self::BigInt
                | Self::UTinyInt
                | Self::USmallInt
                | Self::UInt
                | Self::UBigInt
        )
    }

    /// Returns whether values are floating-point numbers.
    #[must_use]
    pub const fn is_float(self) -> bool {
        matches!(self, Self::Float | Self::Double)
    }
}

impl std::fmt::Display for DataType {
    /// Formats the type as it is written in CREATE TABLE: `VARCHAR(16)`, `DECIMAL(10,2)`, `INT UNSIGNED`.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let suffix = |digits: Option<u8>| digits.map(|digits| format!("({digits})")).unwrap_or_default();
        match *self {
            Self::BYTEA => f.write_str("BYTEA"),
            Self::CharacterVarying(Self::UNLIMITED) => f.write_str("VARCHAR"),
            Self::Array(ElementType::Float) => f.write_str("REAL[]"),
            Self::Array(element) => write!(f, "{}[]", element.data_type()),
            Self::Time(digits) | Self::LocalTimestamp(digits) => write!(f, "{}{}", self.name(), suffix(digits)),
            Self::TimestampTz(digits) => write!(f, "TIMESTAMPTZ{}", suffix(digits)),
            Self::Interval(fields, digits) => match fields.name() {
                Some(fields) => write!(f, "INTERVAL {fields}{}", suffix(digits)),
                None => write!(f, "INTERVAL{}", suffix(digits)),
            },
            Self::CharacterVarying(n)
            | Self::Varchar(n)
            | Self::NChar(n)
            | Self::Varbinary(n)
            | Self::Geometry(n)
            | Self::Char(n) => {
                write!(f, "{}({n})", self.name())
            }
            Self::Decimal(precision, scale) => write!(f, "DECIMAL({precision},{scale})"),
            _ => f.write_str(self.name()),
        }
    }
}

/// A single scalar value, such as a tag value, a default or a bound of a filter. Only values of the same kind have a
/// meaningful order.
#[derive(Clone, Debug, PartialEq, PartialOrd, Serialize, Deserialize)]
pub enum Value {
    /// NULL.
    Null,
    /// A boolean.
    Bool(bool),
    /// A signed integer of any size. Also holds a timestamp in its column's precision, a time in microseconds, or a
    /// date as days since the epoch.
    Int(i64),
    /// Any unsigned integer.
    UInt(u64),
    /// A DOUBLE, or a FLOAT converted to 64 bits.
    Float(f64),
    /// The unscaled digits of a DECIMAL, or the [length](interval::length_nanos) of an interval.
    Decimal(i128),
    /// Text of any kind.
    Text(String),
    /// Bytes of any kind.
    Bytes(Vec<u8>),
}
