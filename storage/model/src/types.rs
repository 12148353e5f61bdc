//! Column types: those of TDengine, and a few more that PostgreSQL users need for plain tables.
//!
//! Ranges and literals follow TDengine. In memory and between crates, every column is an Arrow array of type
//! [`DataType::arrow`].

use std::sync::Arc;

use arrow::datatypes::DataType as Arrow;
use serde::{Deserialize, Serialize};

use crate::time::Precision;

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
    /// PostgreSQL's `jsonb`, stored in a normalized form so that equal values have equal text. Used in plain tables.
    Jsonb,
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
    };
}

impl DataType {
    /// The type used for PostgreSQL's `numeric` without a precision. It has 19 digits on each side of the decimal
    /// point, so every BIGINT fits. Values with more digits are rejected.
    pub const NUMERIC: Self = Self::Decimal(38, 19);

    /// Returns VARCHAR for CHAR, JSON for JSONB, and any other type unchanged. The substitute is used where those two
    /// are not supported: in time-series tables, and in a cluster with older dnodes.
    #[must_use]
    pub const fn fallback_type(self) -> Self {
        match self {
            Self::Char(n) => Self::Varchar(n),
            Self::Jsonb => Self::Json,
            other => other,
        }
    }

    /// Returns the Arrow type of arrays of this type.
    #[must_use]
    pub fn arrow(self, precision: Precision) -> Arrow {
        match self {
            Self::Timestamp => Arrow::Timestamp(precision.unit(), Some(Arc::from("UTC"))),
            Self::Bool => Arrow::Boolean,
            Self::TinyInt => Arrow::Int8,
            Self::SmallInt => Arrow::Int16,
            Self::Int => Arrow::Int32,
            Self::BigInt => Arrow::Int64,
            Self::UTinyInt => Arrow::UInt8,
            Self::USmallInt => Arrow::UInt16,
            Self::UInt => Arrow::UInt32,
            Self::UBigInt => Arrow::UInt64,
            Self::Float => Arrow::Float32,
            Self::Double => Arrow::Float64,
            text_types!() => Arrow::Utf8,
            Self::Varbinary(_) | Self::Geometry(_) => Arrow::Binary,
            Self::Decimal(precision, scale) => Arrow::Decimal128(precision, scale),
            Self::Date => Arrow::Date32,
        }
    }

    /// Returns the type name as DESCRIBE and `ins_columns` print it, without the length.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Timestamp => "TIMESTAMP",
            Self::Bool => "BOOL",
            Self::TinyInt => "TINYINT",
            Self::SmallInt => "SMALLINT",
            Self::Int => "INT",
            Self::BigInt => "BIGINT",
            Self::UTinyInt => "TINYINT UNSIGNED",
            Self::USmallInt => "SMALLINT UNSIGNED",
            Self::UInt => "INT UNSIGNED",
            Self::UBigInt => "BIGINT UNSIGNED",
            Self::Float => "FLOAT",
            Self::Double => "DOUBLE",
            Self::Varchar(_) => "VARCHAR",
            Self::NChar(_) => "NCHAR",
            Self::Varbinary(_) => "VARBINARY",
            Self::Geometry(_) => "GEOMETRY",
            Self::Json => "JSON",
            Self::Decimal(..) => "DECIMAL",
            Self::Text => "TEXT",
            Self::Date => "DATE",
            Self::Char(_) => "CHAR",
            Self::Jsonb => "JSONB",
        }
    }

    /// Returns the length that DESCRIBE prints: the size in bytes of a fixed-size type, or the declared length of a
    /// string.
    #[must_use]
    pub const fn length(self) -> u32 {
        match self {
            Self::Bool | Self::TinyInt | Self::UTinyInt => 1,
            Self::SmallInt | Self::USmallInt => 2,
            Self::Int | Self::UInt | Self::Float | Self::Date => 4,
            Self::Timestamp | Self::BigInt | Self::UBigInt | Self::Double => 8,
            Self::Varchar(n) | Self::NChar(n) | Self::Varbinary(n) | Self::Geometry(n) | Self::Char(n) => n,
            Self::Json | Self::Jsonb => 4095,
            Self::Decimal(precision, _) => {
                if precision <= 18 {
                    8
                } else {
                    16
                }
            }
            Self::Text => 0,
        }
    }

    /// Returns whether values are text.
    #[must_use]
    pub const fn is_text(self) -> bool {
        matches!(self, text_types!())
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
        match self {
            Self::Varchar(n) | Self::NChar(n) | Self::Varbinary(n) | Self::Geometry(n) | Self::Char(n) => {
                write!(f, "{}({n})", self.name())
            }
            Self::Decimal(precision, scale) => write!(f, "DECIMAL({precision},{scale})"),
            _ => f.write_str(self.name()),
        }
    }
}

/// A single scalar value, such as a tag value, a default or a bound of a filter.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Value {
    /// NULL.
    Null,
    /// A boolean.
    Bool(bool),
    /// A signed integer of any size. Also holds a timestamp in the database's precision, or a date as days since the
    /// epoch.
    Int(i64),
    /// Any unsigned integer.
    UInt(u64),
    /// A DOUBLE, or a FLOAT converted to 64 bits.
    Float(f64),
    /// The unscaled digits of a DECIMAL.
    Decimal(i128),
    /// Text of any kind.
    Text(String),
    /// Bytes of any kind.
    Bytes(Vec<u8>),
}
