//! Builds a typed column from literals, one value at a time.

mod convert;
mod postgres_types;

use std::sync::Arc;

use arrow::array::{
    ArrayRef, BinaryArray, BooleanArray, BooleanBufferBuilder, Date32Array, Decimal128Array, PrimitiveArray,
    StringArray,
};
use arrow::buffer::{BooleanBuffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use arrow::datatypes::{
    ArrowPrimitiveType, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type, IntervalMonthDayNanoType,
    UInt8Type, UInt16Type, UInt32Type, UInt64Type,
};
use model::schema::Column;
use model::types::interval;
use model::{ColumnId, DataType, Precision, Result, Value, error, timestamp_types};

use super::{Literal, LiteralContext, binary, number, pg_type_name};

/// The maximum number of bytes of text in one column of a batch, because Arrow's offsets have 32 bits.
const TEXT_BYTES_MAX: usize = i32::MAX as usize;

/// The values of a column, stored in a vector of the matching type with one entry per row.
#[derive(Debug)]
enum Store {
    Bool(Vec<bool>),
    I8(Vec<i8>),
    I16(Vec<i16>),
    I32(Vec<i32>),
    I64(Vec<i64>),
    U8(Vec<u8>),
    U16(Vec<u16>),
    U32(Vec<u32>),
    U64(Vec<u64>),
    F32(Vec<f32>),
    F64(Vec<f64>),
    I128(Vec<i128>),
    Bytes { offsets: Vec<i32>, data: Vec<u8> },
}

/// A builder that converts literals to one data type and collects them in an Arrow array.
#[derive(Debug)]
pub struct ColumnBuilder {
    data_type: DataType,
    precision: Precision,
    store: Store,
    /// A bit for each row, set if the row has a value. Allocated at the first NULL.
    valid: Option<BooleanBufferBuilder>,
    /// A bit for each row, set if the row omits this column and so leaves it unchanged. Allocated at the first such
    /// row.
    absent: Option<BooleanBufferBuilder>,
    rows: usize,
    /// Whether this is the primary timestamp column of a time series. There, a short digit string such as `'2024'` is
    /// read as an integer time since 1970, whereas other timestamp columns reject it.
    is_key: bool,
}

/// Matches on a [`Store`], running `$do` if it holds fixed-width values and `$bytes` if it holds strings or bytes.
macro_rules! each {
    ($store:expr, $vector:ident => $do:expr, $offsets:ident, $data:ident => $bytes:expr) => {
        match $store {
            Store::Bool($vector) => $do,
            Store::I8($vector) => $do,
            Store::I16($vector) => $do,
            Store::I32($vector) => $do,
            Store::I64($vector) => $do,
            Store::U8($vector) => $do,
            Store::U16($vector) => $do,
            Store::U32($vector) => $do,
            Store::U64($vector) => $do,
            Store::F32($vector) => $do,
            Store::F64($vector) => $do,
            Store::I128($vector) => $do,
            Store::Bytes { offsets: $offsets, data: $data } => $bytes,
        }
    };
}

impl ColumnBuilder {
    /// Creates an empty builder for values of `data_type`.
    #[must_use]
    pub fn new(data_type: DataType, precision: Precision) -> Self {
        let store = match data_type {
            DataType::Bool => Store::Bool(Vec::new()),
            DataType::TinyInt => Store::I8(Vec::new()),
            DataType::SmallInt => Store::I16(Vec::new()),
            DataType::Int | DataType::Date => Store::I32(Vec::new()),
            DataType::BigInt | timestamp_types!() | DataType::Time(_) => Store::I64(Vec::new()),
            DataType::UTinyInt => Store::U8(Vec::new()),
            DataType::USmallInt => Store::U16(Vec::new()),
            DataType::UInt => Store::U32(Vec::new()),
            DataType::UBigInt => Store::U64(Vec::new()),
            DataType::Float => Store::F32(Vec::new()),
            DataType::Double => Store::F64(Vec::new()),
            DataType::Decimal(..) | DataType::Interval(..) => Store::I128(Vec::new()),
            _ => Store::Bytes { offsets: vec![0], data: Vec::new() },
        };
        Self { data_type, precision, store, valid: None, absent: None, rows: 0, is_key: false }
    }

    /// Creates an empty builder for the timestamp key of a time series.
    #[must_use]
    pub fn for_key(precision: Precision) -> Self {
        Self { is_key: true, ..Self::new(DataType::Timestamp, precision) }
    }

    /// Creates an empty builder for the values of `column`.
    #[must_use]
    pub fn for_column(column: &Column, precision: Precision) -> Self {
        Self { is_key: column.id == ColumnId::KEY, ..Self::new(column.data_type, precision) }
    }

    /// Returns whether the value in `row` is `other`, without copying a text.
    pub(crate) fn has_value(&self, row: usize, other: &Value) -> bool {
        match (&self.store, other) {
            (Store::Bytes { offsets, data }, Value::Text(text)) => {
                data[offsets[row] as usize..offsets[row + 1] as usize] == *text.as_bytes()
            }
            _ => self.value(row) == *other,
        }
    }

    /// Preallocates memory for `rows` rows.
    #[must_use]
    pub fn with_capacity(mut self, rows: usize) -> Self {
        each!(&mut self.store, v => v.reserve_exact(rows), offsets, _data => offsets.reserve_exact(rows));
        self
    }

    /// Returns the number of rows appended so far.
    #[must_use]
    pub fn len(&self) -> usize {
        self.rows
    }

    /// Returns whether no rows have been appended.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows == 0
    }

    /// Returns the column's data type.
    #[must_use]
    pub fn data_type(&self) -> DataType {
        self.data_type
    }

    /// Returns the approximate memory used by the values, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        fn slice_bytes<T>(vector: &[T]) -> usize {
            size_of_val(vector)
        }
        let bitmaps = usize::from(self.valid.is_some()) + usize::from(self.absent.is_some());
        let value_bytes = each!(&self.store, v => slice_bytes(v), offsets, data => data.len() + slice_bytes(offsets));
        value_bytes + bitmaps * self.rows / 8
    }

    /// Converts a literal to the column's type and appends it. On an error, the column is left unchanged.
    ///
    /// # Errors
    ///
    /// 22P02 or 22007 for text that is not a valid value, 22003 or 22008 for a value that is out of range, 22001 for a
    /// string that is too long, 22P03 for invalid binary data, and 42804 for a kind of literal that the type does not
    /// accept.
    pub fn append(&mut self, literal: Literal<'_>, reading: &LiteralContext) -> Result<()> {
        if self.push_plain(literal) {
            self.finish_row();
            return Ok(());
        }

        if reading.checks_times {
            self.check_epoch_number(literal, reading)?;
        }

        match literal {
            // `push_empty` and `append_value` finish the row themselves.
            Literal::Null => self.push_empty(true, false),
            Literal::Absent => self.push_empty(true, true),
            _ if postgres_types::includes(self.data_type) => {
                self.append_postgres_type(literal, reading)?;
                self.finish_row();
            }
            Literal::Text(text) => {
                self.append_text(text, reading)?;
                self.finish_row();
            }
            Literal::Number(digits) => {
                self.append_number(digits)?;
                self.finish_row();
            }
            Literal::Bool(value) => {
                self.append_bool(value)?;
                self.finish_row();
            }
            Literal::Ticks(ticks) => {
                if self.data_type != DataType::Timestamp {
                    return Err(self.type_mismatch("timestamp with time zone"));
                }
                self.push_integer(i128::from(ticks));
                self.finish_row();
            }
            Literal::Binary(bytes) => {
                let value = binary::decode_value(bytes, self.data_type, self.precision)?;
                match (&value, self.data_type) {
                    (Value::Int(ticks), DataType::Timestamp) => self.append(Literal::Ticks(*ticks), reading)?,
                    _ => self.append_value(&value)?,
                }
            }
            Literal::Value(value) => self.append_value(value)?,
        }
        Ok(())
    }

    /// A faster [`Self::push_number`] for BIGINT values of up to seven digits. Returns the bytes consumed from `text`.
    /// Appends nothing and returns `None` for any other value, or if `row` is not the column's next row.
    #[inline]
    pub fn push_short_bigint(&mut self, row: usize, text: &[u8], ends: [u8; 2]) -> Option<usize> {
        let (Store::I64(v), DataType::BigInt) = (&mut self.store, self.data_type) else { return None };
        let (value, length) = number::parse_short_digits(*text.first_chunk()?)?;
        if self.rows != row || !text.get(length).is_some_and(|byte| ends.contains(byte)) {
            return None;
        }
        v.push(value);
        self.finish_row();
        Some(length)
    }

    /// Appends the number at the start of `text` to a numeric column, if it fits the type and one of the delimiters
    /// `ends` follows. Returns its length in bytes, or `None` if nothing was appended.
    pub fn push_number(&mut self, text: &[u8], ends: [u8; 2]) -> Option<usize> {
        let is_delimited = |length: usize| text.get(length).is_some_and(|byte| ends.contains(byte));
        let length = match &mut self.store {
            Store::F64(v) => {
                let (value, length) = fast_float2::parse_partial::<f64, _>(text).ok()?;
                v.push(Some(value).filter(|value| value.is_finite() && is_delimited(length))?);
                length
            }
            Store::F32(v) => {
                let (value, length) = fast_float2::parse_partial::<f32, _>(text).ok()?;
                v.push(Some(value).filter(|value| value.is_finite() && is_delimited(length))?);
                length
            }
            _ => {
                let (value, length) = number::leading_integer(text).filter(|(_, length)| is_delimited(*length))?;
                self.push_if_fits(value)?;
                length
            }
        };
        self.finish_row();
        Some(length)
    }

    /// Returns the size of a value in PostgreSQL's binary format, for the numeric types that are stored without
    /// conversion.
    pub const fn binary_width(data_type: DataType) -> Option<usize> {
        match data_type {
            DataType::BigInt | DataType::Double => Some(8),
            DataType::Int | DataType::Float => Some(4),
            _ => None,
        }
    }

    /// Appends one big-endian number for each row in `data`. `starts` has the rows' byte offsets, and `offset` locates
    /// the number within a row. The column's type must have a [`ColumnBuilder::binary_width`].
    pub fn extend_binary(&mut self, data: &[u8], starts: &[usize], offset: usize) {
        fn extend<T, const N: usize>(
            values: &mut Vec<T>,
            bytes: impl Iterator<Item = [u8; N]>,
            value: fn([u8; N]) -> T,
        ) {
            values.extend(bytes.map(value));
        }
        fn each<const N: usize>(data: &[u8], starts: &[usize], offset: usize) -> impl Iterator<Item = [u8; N]> {
            starts.iter().map(move |start| data[start + offset..].first_chunk().copied().unwrap_or([0; N]))
        }
        match &mut self.store {
            Store::I64(v) => extend(v, each(data, starts, offset), i64::from_be_bytes),
            Store::F64(v) => extend(v, each(data, starts, offset), f64::from_be_bytes),
            Store::I32(v) => extend(v, each(data, starts, offset), i32::from_be_bytes),
            Store::F32(v) => extend(v, each(data, starts, offset), f32::from_be_bytes),
            _ => unreachable!("only types with a fixed binary width are appended in bulk"),
        }
        self.rows += starts.len();
        self.valid.iter_mut().for_each(|valid| valid.append_n(starts.len(), true));
        self.absent.iter_mut().for_each(|absent| absent.append_n(starts.len(), false));
    }

    /// Appends a binary number if it has exactly the column's width. Returns whether it was appended.
    #[inline]
    fn push_same_width(&mut self, bytes: &[u8]) -> bool {
        fn push<T, const N: usize>(values: &mut Vec<T>, bytes: &[u8], value: impl Fn([u8; N]) -> T) -> bool {
            bytes.try_into().is_ok_and(|bytes| {
                values.push(value(bytes));
                true
            })
        }
        match (&mut self.store, self.data_type) {
            (Store::I64(v), DataType::BigInt) => push(v, bytes, i64::from_be_bytes),
            (Store::F64(v), _) => push(v, bytes, f64::from_be_bytes),
            (Store::I32(v), DataType::Int) => push(v, bytes, i32::from_be_bytes),
            (Store::F32(v), _) => push(v, bytes, f32::from_be_bytes),
            _ => false,
        }
    }

    /// Appends an integer to an integer column. Returns `None` if the column has another type or the value is out of
    /// range.
    fn push_if_fits(&mut self, value: i64) -> Option<()> {
        match (&mut self.store, self.data_type) {
            (Store::I64(v), DataType::BigInt) => v.push(value),
            (Store::I32(v), DataType::Int) => v.push(i32::try_from(value).ok()?),
            (Store::I16(v), _) => v.push(i16::try_from(value).ok()?),
            (Store::I8(v), _) => v.push(i8::try_from(value).ok()?),
            (Store::U64(v), _) => v.push(u64::try_from(value).ok()?),
            (Store::U32(v), _) => v.push(u32::try_from(value).ok()?),
            (Store::U16(v), _) => v.push(u16::try_from(value).ok()?),
            (Store::U8(v), _) => v.push(u8::try_from(value).ok()?),
            _ => return None,
        }
        Some(())
    }

    /// Pads the column to `row` rows. The added rows are marked as omitting this column, which differs from NULL.
    pub fn pad_absent(&mut self, row: usize) {
        while self.rows < row {
            self.push_empty(true, true);
        }
    }

    /// Returns the value in `row` if it is stored as a signed integer, as timestamps are, and `None` otherwise.
    #[must_use]
    pub fn integer(&self, row: usize) -> Option<i64> {
        match self.value(row) {
            Value::Int(value) => Some(value),
            _ => None,
        }
    }

    /// Returns the value in `row`.
    #[must_use]
    pub fn value(&self, row: usize) -> Value {
        if self.valid.as_ref().is_some_and(|valid| !valid.get_bit(row)) {
            return Value::Null;
        }
        match &self.store {
            Store::Bool(v) => Value::Bool(v[row]),
            Store::I8(v) => Value::Int(v[row].into()),
            Store::I16(v) => Value::Int(v[row].into()),
            Store::I32(v) => Value::Int(v[row].into()),
            Store::I64(v) => Value::Int(v[row]),
            Store::U8(v) => Value::UInt(v[row].into()),
            Store::U16(v) => Value::UInt(v[row].into()),
            Store::U32(v) => Value::UInt(v[row].into()),
            Store::U64(v) => Value::UInt(v[row]),
            Store::F32(v) => Value::Float(v[row].into()),
            Store::F64(v) => Value::Float(v[row]),
            Store::I128(v) if matches!(self.data_type, DataType::Interval(..)) => {
                Value::Decimal(interval::length_nanos(interval::unpack(v[row])))
            }
            Store::I128(v) => Value::Decimal(v[row]),
            Store::Bytes { offsets, data } => {
                let bytes = &data[offsets[row] as usize..offsets[row + 1] as usize];
                if self.data_type.is_text() {
                    Value::Text(String::from_utf8_lossy(bytes).into_owned())
                } else {
                    Value::Bytes(bytes.to_vec())
                }
            }
        }
    }

    /// Removes all but the first `rows` rows.
    pub fn truncate(&mut self, rows: usize) {
        if rows >= self.rows {
            return;
        }
        each!(&mut self.store, v => v.truncate(rows), offsets, data => {
            offsets.truncate(rows + 1);
            data.truncate(offsets[rows] as usize);
        });
        self.valid.iter_mut().chain(&mut self.absent).for_each(|bits| bits.truncate(rows));
        self.rows = rows;
    }

    /// Removes all rows.
    pub fn clear(&mut self) {
        each!(&mut self.store, v => v.clear(), offsets, data => {
            offsets.truncate(1);
            data.clear();
        });
        (self.valid, self.absent, self.rows) = (None, None, 0);
    }

    /// Returns the Arrow array and, if any rows omitted this column (which differs from NULL), a mask of those rows.
    ///
    /// # Panics
    ///
    /// Does not panic, because every value was validated when it was appended.
    #[must_use]
    pub fn finish(self) -> (ArrayRef, Option<BooleanBuffer>) {
        fn primitive<T: ArrowPrimitiveType>(values: Vec<T::Native>, nulls: Option<NullBuffer>) -> ArrayRef {
            Arc::new(PrimitiveArray::<T>::new(ScalarBuffer::from(values), nulls))
        }

        let nulls = self.valid.map(|mut valid| NullBuffer::new(valid.finish()));
        let absent = self.absent.map(|mut absent| absent.finish());
        let array: ArrayRef = match (self.store, self.data_type) {
            (Store::Bool(v), _) => Arc::new(BooleanArray::new(BooleanBuffer::from(v), nulls)),
            (Store::I8(v), _) => primitive::<Int8Type>(v, nulls),
            (Store::I16(v), _) => primitive::<Int16Type>(v, nulls),
            (Store::I32(v), DataType::Date) => Arc::new(Date32Array::new(v.into(), nulls)),
            (Store::I32(v), _) => primitive::<Int32Type>(v, nulls),
            (Store::I64(v), timestamp_types!() | DataType::Time(_)) => {
                ticks_to_array(v, nulls, self.data_type.arrow(self.precision))
            }
            (Store::I128(v), DataType::Interval(..)) => {
                primitive::<IntervalMonthDayNanoType>(v.into_iter().map(interval::unpack).collect(), nulls)
            }
            (Store::I64(v), _) => primitive::<Int64Type>(v, nulls),
            (Store::U8(v), _) => primitive::<UInt8Type>(v, nulls),
            (Store::U16(v), _) => primitive::<UInt16Type>(v, nulls),
            (Store::U32(v), _) => primitive::<UInt32Type>(v, nulls),
            (Store::U64(v), _) => primitive::<UInt64Type>(v, nulls),
            (Store::F32(v), _) => primitive::<Float32Type>(v, nulls),
            (Store::F64(v), _) => primitive::<Float64Type>(v, nulls),
            (Store::I128(v), data_type) => {
                let array = Decimal128Array::new(v.into(), nulls);
                Arc::new(array.with_data_type(data_type.arrow(self.precision)))
            }
            (Store::Bytes { offsets, data }, data_type) => {
                let offsets = OffsetBuffer::new(offsets.into());
                if data_type.is_text() {
                    Arc::new(StringArray::new(offsets, data.into(), nulls))
                } else {
                    Arc::new(BinaryArray::new(offsets, data.into(), nulls))
                }
            }
        };
        (array, absent)
    }

    /// Returns an array with the value of one row.
    pub(crate) fn copy_row(&self, row: usize) -> ArrayRef {
        if self.valid.as_ref().is_some_and(|valid| !valid.get_bit(row)) {
            return arrow::array::new_null_array(&self.data_type.arrow(self.precision), 1);
        }
        let store = match &self.store {
            Store::Bool(v) => Store::Bool(vec![v[row]]),
            Store::I8(v) => Store::I8(vec![v[row]]),
            Store::I16(v) => Store::I16(vec![v[row]]),
            Store::I32(v) => Store::I32(vec![v[row]]),
            Store::I64(v) => Store::I64(vec![v[row]]),
            Store::U8(v) => Store::U8(vec![v[row]]),
            Store::U16(v) => Store::U16(vec![v[row]]),
            Store::U32(v) => Store::U32(vec![v[row]]),
            Store::U64(v) => Store::U64(vec![v[row]]),
            Store::F32(v) => Store::F32(vec![v[row]]),
            Store::F64(v) => Store::F64(vec![v[row]]),
            Store::I128(v) => Store::I128(vec![v[row]]),
            Store::Bytes { offsets, data } => {
                let start = offsets[row];
                let end = offsets[row + 1];
                Store::Bytes { offsets: vec![0, end - start], data: data[start as usize..end as usize].to_vec() }
            }
        };
        Self { store, valid: None, absent: None, rows: 1, ..*self }.finish().0
    }

    // ---- Conversion of each kind of literal ----

    /// Appends the most common literals without further checks: binary numbers of the column's width, and short
    /// integers. Returns whether the literal was appended.
    fn push_plain(&mut self, literal: Literal<'_>) -> bool {
        match (literal, &mut self.store, self.data_type) {
            (Literal::Binary(bytes), ..) => self.push_same_width(bytes),
            (Literal::Number(text) | Literal::Text(text), Store::I64(v), DataType::BigInt) => {
                number::parse_short_integer(text).is_some_and(|value| {
                    v.push(value);
                    true
                })
            }
            (Literal::Number(text) | Literal::Text(text), Store::I32(v), DataType::Int) => {
                number::parse_short_integer(text).and_then(|value| i32::try_from(value).ok()).is_some_and(|value| {
                    v.push(value);
                    true
                })
            }
            _ => false,
        }
    }

    fn type_mismatch(&self, what: &str) -> model::Error {
        let name = pg_type_name(self.data_type);
        error!(DatatypeMismatch, "column is of type {name} but expression is of type {what}")
            .with_hint("write the value as a string literal of the column's type, or cast it")
    }

    fn is_integer(&self) -> bool {
        !matches!(self.store, Store::Bool(_) | Store::F32(_) | Store::F64(_) | Store::I128(_) | Store::Bytes { .. })
    }

    /// Returns the minimum and maximum of the column's integer type.
    fn bounds(&self) -> (i128, i128) {
        match self.store {
            Store::I8(_) => (i8::MIN.into(), i8::MAX.into()),
            Store::I16(_) => (i16::MIN.into(), i16::MAX.into()),
            Store::I32(_) => (i32::MIN.into(), i32::MAX.into()),
            Store::U8(_) => (0, u8::MAX.into()),
            Store::U16(_) => (0, u16::MAX.into()),
            Store::U32(_) => (0, u32::MAX.into()),
            Store::U64(_) => (0, u64::MAX.into()),
            _ => (i64::MIN.into(), i64::MAX.into()),
        }
    }

    // ---- Storing values ----

    /// Updates the row count and the bitmaps after a value was stored.
    #[inline]
    fn finish_row(&mut self) {
        self.rows += 1;
        if let Some(valid) = &mut self.valid {
            valid.append(true);
        }
        if let Some(absent) = &mut self.absent {
            absent.append(false);
        }
    }

    fn push_empty(&mut self, is_null: bool, is_absent: bool) {
        each!(&mut self.store, v => v.push(Default::default()), offsets, data => offsets.push(data.len() as i32));

        // A bitmap is allocated when a row first needs it, and is then filled in for the earlier rows.
        let rows = self.rows;
        let new_bitmap = |value| {
            let mut bits = BooleanBufferBuilder::new(rows + 1);
            bits.append_n(rows, value);
            bits
        };
        if is_null || self.valid.is_some() {
            self.valid.get_or_insert_with(|| new_bitmap(true)).append(!is_null);
        }
        if is_absent || self.absent.is_some() {
            self.absent.get_or_insert_with(|| new_bitmap(false)).append(is_absent);
        }
        self.rows += 1;
    }

    /// Stores an integer, which must be within [`Self::bounds`].
    fn push_integer(&mut self, value: i128) {
        match &mut self.store {
            Store::Bool(v) => v.push(value != 0),
            Store::I8(v) => v.push(value as i8),
            Store::I16(v) => v.push(value as i16),
            Store::I32(v) => v.push(value as i32),
            Store::I64(v) => v.push(value as i64),
            Store::U8(v) => v.push(value as u8),
            Store::U16(v) => v.push(value as u16),
            Store::U32(v) => v.push(value as u32),
            Store::U64(v) => v.push(value as u64),
            Store::I128(v) => v.push(value),
            _ => unreachable!("push_integer is called only for integer columns"),
        }
    }

    fn push_float4(&mut self, value: f32) {
        if let Store::F32(v) = &mut self.store {
            v.push(value);
        }
    }

    fn push_float(&mut self, value: f64) {
        if let Store::F64(v) = &mut self.store {
            v.push(value);
        }
    }

    fn push_decimal(&mut self, value: i128) -> Result<()> {
        let DataType::Decimal(precision, scale) = self.data_type else { return Err(self.type_mismatch("numeric")) };
        if value.unsigned_abs() >= 10_u128.pow(u32::from(precision)) {
            return Err(error!(NumericValueOutOfRange, "numeric field overflow").with_detail(format!(
                "A field with precision {precision}, scale {scale} must round to an absolute value less than 10^{}.",
                i32::from(precision) - i32::from(scale)
            )));
        }
        if let Store::I128(v) = &mut self.store {
            v.push(value);
        }
        Ok(())
    }

    fn push_bytes(&mut self, bytes: &[u8]) -> Result<()> {
        // Clients may send a character(n) value with its padding, which is not stored.
        let bytes = match self.data_type {
            DataType::Char(_) => &bytes[..bytes.iter().rposition(|byte| *byte != b' ').map_or(0, |last| last + 1)],
            // Spaces beyond the limit are dropped.
            DataType::CharacterVarying(max) if bytes.len() > max as usize => {
                let excess = crate::parser::scan::count_chars(bytes).saturating_sub(max as usize);
                &bytes[..bytes.len() - bytes.iter().rev().take(excess).take_while(|byte| **byte == b' ').count()]
            }
            _ => bytes,
        };

        // `Varchar` and the binary types limit bytes. The other types limit characters.
        let too_long =
            |type_name: String| Err(error!(StringDataRightTruncation, "value too long for type {type_name}"));
        match self.data_type {
            DataType::Varchar(max) if bytes.len() > max as usize => {
                return too_long(format!("character varying({max})"));
            }
            DataType::CharacterVarying(max) if crate::parser::scan::count_chars(bytes) > max as usize => {
                return too_long(format!("character varying({max})"));
            }
            DataType::NChar(max) if crate::parser::scan::count_chars(bytes) > max as usize => {
                return too_long(format!("nchar({max})"));
            }
            DataType::Char(max) if crate::parser::scan::count_chars(bytes) > max as usize => {
                return too_long(format!("character({max})"));
            }
            DataType::Varbinary(max) if bytes.len() > max as usize => return too_long(format!("varbinary({max})")),
            DataType::Geometry(max) if bytes.len() > max as usize => return too_long(format!("geometry({max})")),
            _ => {}
        }

        if let Store::Bytes { offsets, data } = &mut self.store {
            if data.len() + bytes.len() > TEXT_BYTES_MAX {
                return Err(error!(
                    OutOfMemory,
                    "statement has more than {TEXT_BYTES_MAX} bytes of text in one column"
                )
                .with_hint("send the rows in several statements"));
            }
            data.extend_from_slice(bytes);
            offsets.push(data.len() as i32);
        }
        Ok(())
    }
}

/// Returns an array of timestamps or times of day.
pub(crate) fn ticks_to_array(
    ticks: Vec<i64>,
    nulls: Option<NullBuffer>,
    data_type: arrow::datatypes::DataType,
) -> ArrayRef {
    let ticks = PrimitiveArray::<Int64Type>::new(ticks.into(), nulls);
    arrow::compute::cast(&ticks, &data_type).expect("times are stored as integers")
}
