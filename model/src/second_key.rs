//! The second part of a composite key, which tells the rows of one table and timestamp apart.
//!
//! It is stored as an ordinary column with the id [`ColumnId::SECOND_KEY`], so code without a schema recognizes it too.

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, StringArray, UInt32Array, UInt64Array};
use arrow::datatypes::DataType as Arrow;
use serde::{Deserialize, Serialize};

use crate::schema::{Column, Relation};
use crate::write::WriteColumn;
use crate::{ColumnId, DataType, Result, error};

/// The maximum length of a text key, in bytes.
pub const TEXT_BYTES_MAX: u32 = 1024;

/// The default of a BIGSERIAL key. It is never evaluated here, but gives similar numbers if PostgreSQL restores a dump.
pub const SERIAL_DEFAULT: &str = "(date_part('epoch', clock_timestamp()) * 2000000)::bigint";

/// The second key of one row. `T` is owned or borrowed text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum SecondKey<T = String> {
    /// The table has no composite key.
    #[default]
    Absent,
    /// A signed or unsigned integer.
    Integer(i128),
    /// Text, which is compared by bytes.
    Text(T),
}

impl SecondKey {
    /// Returns the key without copying its text.
    #[must_use]
    pub fn borrowed(&self) -> SecondKey<&str> {
        match self {
            Self::Absent => SecondKey::Absent,
            Self::Integer(number) => SecondKey::Integer(*number),
            Self::Text(text) => SecondKey::Text(text),
        }
    }

    /// Returns the size in memory, which is at least the encoded size.
    #[must_use]
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + if let Self::Text(text) = self { text.len() } else { 0 }
    }
}

impl SecondKey<&str> {
    /// Copies the key.
    #[must_use]
    pub fn into_owned(self) -> SecondKey {
        match self {
            Self::Absent => SecondKey::Absent,
            Self::Integer(number) => SecondKey::Integer(number),
            Self::Text(text) => SecondKey::Text(text.to_owned()),
        }
    }

    /// Replaces `out` with a *row key*: bytes that sort like the pair of `time` and this key. The time takes the first
    /// eight.
    pub fn encode_row_key(self, time: i64, out: &mut Vec<u8>) {
        out.clear();
        out.extend_from_slice(&(time ^ i64::MIN).to_be_bytes());
        match self {
            Self::Absent => {}
            Self::Integer(number) => out.extend_from_slice(&(number ^ i128::MIN).to_be_bytes()),
            Self::Text(text) => out.extend(text.bytes().chain([0])),
        }
    }
}

/// Returns the time in a row key.
#[must_use]
pub fn decode_time(row_key: &[u8]) -> Option<i64> {
    Some(i64::from_be_bytes(*row_key.first_chunk()?) ^ i64::MIN)
}

/// The second keys of a batch of rows.
#[derive(Clone, Debug, Default)]
pub enum SecondKeys {
    /// The table has no composite key.
    #[default]
    Absent,
    /// Integers of any type but BIGINT UNSIGNED.
    Signed(Int64Array),
    /// BIGINT UNSIGNED.
    Unsigned(UInt64Array),
    /// Text.
    Text(StringArray),
}

impl SecondKeys {
    /// Wraps the values of a key column.
    ///
    /// # Panics
    ///
    /// If they are neither integers nor text.
    #[must_use]
    pub fn new(values: &dyn Array) -> Self {
        let convert =
            |to: Arrow| -> ArrayRef { arrow::compute::cast(values, &to).expect("a key is an integer or text") };
        match values.data_type() {
            Arrow::UInt64 => Self::Unsigned(values.as_primitive().clone()),
            other if other.is_integer() => Self::Signed(convert(Arrow::Int64).as_primitive().clone()),
            _ => Self::Text(convert(Arrow::Utf8).as_string().clone()),
        }
    }

    /// Returns the second keys among written columns.
    #[must_use]
    pub fn find(columns: &[WriteColumn]) -> Self {
        let column = columns.iter().find(|column| column.id == ColumnId::SECOND_KEY);
        column.map_or(Self::Absent, |column| Self::new(&column.values))
    }

    /// Returns whether the rows have a composite key.
    #[must_use]
    pub const fn is_present(&self) -> bool {
        !matches!(self, Self::Absent)
    }

    /// Returns the key of one row.
    #[inline]
    #[must_use]
    pub fn get(&self, row: usize) -> SecondKey<&str> {
        match self {
            Self::Absent => SecondKey::Absent,
            Self::Signed(numbers) => SecondKey::Integer(numbers.value(row).into()),
            Self::Unsigned(numbers) => SecondKey::Integer(numbers.value(row).into()),
            Self::Text(texts) => SecondKey::Text(texts.value(row)),
        }
    }

    /// Returns the keys of the given rows.
    ///
    /// # Panics
    ///
    /// If a row does not exist.
    #[must_use]
    pub fn select(&self, rows: &[u32]) -> Self {
        let values: &dyn Array = match self {
            Self::Absent => return Self::Absent,
            Self::Signed(numbers) => numbers,
            Self::Unsigned(numbers) => numbers,
            Self::Text(texts) => texts,
        };
        Self::new(&arrow::compute::take(values, &UInt32Array::from(rows.to_vec()), None).expect("the rows exist"))
    }
}

impl Relation {
    /// Returns the second column if it is part of a composite key.
    #[must_use]
    pub fn second_key(&self) -> Option<&Column> {
        self.columns.get(1).filter(|column| column.id == ColumnId::SECOND_KEY)
    }
}

impl Column {
    /// Returns whether this is a BIGSERIAL COMPOSITE KEY.
    #[must_use]
    pub fn is_serial_key(&self) -> bool {
        self.id == ColumnId::SECOND_KEY && self.default.as_deref() == Some(SERIAL_DEFAULT)
    }
}

/// Checks that a column's type suits a second key.
///
/// # Errors
///
/// 42P16 if it does not.
pub fn check_type(column: &Column) -> Result<()> {
    match column.data_type {
        DataType::Varchar(bytes) if bytes <= TEXT_BYTES_MAX => Ok(()),
        DataType::NChar(characters) if characters <= TEXT_BYTES_MAX / 4 => Ok(()),
        other if other.is_integer() => Ok(()),
        other => Err(error!(InvalidTableDefinition, "composite key \"{}\" cannot have type {other}", column.name)
            .with_hint(format!("Use an integer type, or VARCHAR of at most {TEXT_BYTES_MAX} bytes."))),
    }
}
