//! Writes and reads the arrays of a log entry. They are written in their in-memory layout, and read as slices of the
//! entry's bytes.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayData, ArrayRef, ArrowPrimitiveType, AsArray, BinaryArray, BooleanArray, GenericByteArray, StringArray,
    make_array,
};
use arrow::buffer::{BooleanBuffer, Buffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use arrow::datatypes::{
    ByteArrayType, DataType as Arrow, Int16Type, Int32Type, Int64Type, TimeUnit, UInt16Type, UInt32Type, UInt64Type,
};
use bytes::Bytes;
use model::write::WriteColumn;
use model::{DataType, Precision};

use super::ERROR_CONTEXT;
use super::head::HeadColumn;
use crate::Corrupt;

/// Every buffer starts at a multiple of this many bytes.
const ALIGN: usize = 8;

/// Builds the metadata (type, width, size) that describes `column` in the header of a log entry. `picked` lists the
/// indices of the rows to be encoded; `None` means all rows.
pub(super) fn column_head(column: &WriteColumn, picked: Option<&[u32]>) -> HeadColumn {
    let values = &column.values;
    let precision = match values.data_type() {
        Arrow::Timestamp(TimeUnit::Microsecond, _) => Precision::Micro,
        Arrow::Timestamp(TimeUnit::Nanosecond, _) => Precision::Nano,
        _ => Precision::Milli,
    };
    let array_width = native_width(values.data_type());
    let fits = integer_type(column.data_type, precision, array_width).as_ref() == Some(values.data_type())
        || *values.data_type() == column.data_type.arrow(precision);
    assert!(fits, "column {} of type {} has an array of type {}", column.id, column.data_type, values.data_type());
    let some = |mut is: Box<dyn FnMut(usize) -> bool + '_>| match picked {
        Some(rows) => rows.iter().any(|row| is(*row as usize)),
        None => (0..values.len()).any(is),
    };
    HeadColumn {
        id: column.id,
        data_type: column.data_type,
        precision,
        nulls: values.null_count() > 0 && some(Box::new(|row| values.is_null(row))),
        absent: column
            .absent
            .as_ref()
            .is_some_and(|absent| picked.is_none() || some(Box::new(|row| absent.value(row)))),
        bytes: text_bytes(values, picked) as u64,
        width: match integer_type(column.data_type, precision, array_width) {
            Some(_) => narrow_width(values, picked),
            None => array_width,
        },
    }
}

/// Returns the total size of the text or binary values in the `picked` rows. Returns 0 for other types.
fn text_bytes(values: &ArrayRef, picked: Option<&[u32]>) -> usize {
    fn of<T: ByteArrayType<Offset = i32>>(values: &GenericByteArray<T>, picked: Option<&[u32]>) -> usize {
        match picked {
            None => value_bytes(values).1.len(),
            Some(rows) => rows.iter().map(|row| values.value_length(*row as usize) as usize).sum(),
        }
    }
    match values.data_type() {
        Arrow::Utf8 => of(values.as_string::<i32>(), picked),
        Arrow::Binary => of(values.as_binary::<i32>(), picked),
        _ => 0,
    }
}

/// Returns the byte offset at which the values of a text or binary array start in its data buffer, and the bytes of
/// these values. The offset can be nonzero if the array is a slice of another.
fn value_bytes<T: ByteArrayType<Offset = i32>>(values: &GenericByteArray<T>) -> (i32, &[u8]) {
    let offsets = values.value_offsets();
    let first = offsets[0];
    let last = offsets[offsets.len() - 1];
    (first, &values.value_data()[first as usize..last as usize])
}

/// Returns the byte width of a numeric type, or 0 for text, binary and boolean types.
pub(super) fn native_width(arrow: &Arrow) -> u8 {
    match arrow {
        Arrow::Boolean | Arrow::Utf8 | Arrow::Binary => 0,
        other => other.primitive_width().and_then(|width| u8::try_from(width).ok()).unwrap_or(0),
    }
}

/// Returns the Arrow integer type of `width` bytes in which an integer column can be stored. Returns `None` for other
/// columns, or if `width` exceeds the width of the column's type.
fn integer_type(data_type: DataType, precision: Precision, width: u8) -> Option<Arrow> {
    let native_type = data_type.arrow(precision);
    let signed = match native_type {
        Arrow::Int8 | Arrow::Int16 | Arrow::Int32 | Arrow::Int64 => true,
        Arrow::UInt8 | Arrow::UInt16 | Arrow::UInt32 | Arrow::UInt64 => false,
        _ => return None,
    };
    if width > native_width(&native_type) {
        return None;
    }
    Some(match (width, signed) {
        (1, true) => Arrow::Int8,
        (2, true) => Arrow::Int16,
        (4, true) => Arrow::Int32,
        (8, true) => Arrow::Int64,
        (1, false) => Arrow::UInt8,
        (2, false) => Arrow::UInt16,
        (4, false) => Arrow::UInt32,
        (8, false) => Arrow::UInt64,
        _ => return None,
    })
}

/// Returns the smallest byte width (1, 2, 4 or 8) that holds the integers in the `picked` rows, or in all rows for
/// `None`. Whatever the array stores behind a null must fit too.
fn narrow_width(values: &ArrayRef, picked: Option<&[u32]>) -> u8 {
    // Visit the selected rows individually only if they are few. Otherwise it is faster to scan all rows.
    let picked = picked.filter(|picked| picked.len() * 4 < values.len());
    fn all<T: ArrowPrimitiveType>(values: &ArrayRef, picked: Option<&[u32]>, bits: impl Fn(T::Native) -> u64) -> u64 {
        let values = values.as_primitive::<T>().values();
        match picked {
            None => values.iter().fold(0, |seen, value| seen | bits(*value)),
            Some(rows) => rows.iter().fold(0, |seen, row| seen | bits(values[*row as usize])),
        }
    }
    // A signed number needs the bits that differ from its sign, plus one bit for the sign.
    let signed = |value: i64| ((value ^ value >> 63) as u64) << 1;
    let seen = match values.data_type() {
        Arrow::Int16 => all::<Int16Type>(values, picked, |value| signed(value.into())),
        Arrow::Int32 => all::<Int32Type>(values, picked, |value| signed(value.into())),
        Arrow::Int64 => {
            // Shifting left to make space for the sign bit could overflow 64 bits.
            let seen = all::<Int64Type>(values, picked, |value| (value ^ value >> 63) as u64);
            if seen >> 62 > 0 { u64::MAX } else { seen << 1 }
        }
        Arrow::UInt16 => all::<UInt16Type>(values, picked, u64::from),
        Arrow::UInt32 => all::<UInt32Type>(values, picked, u64::from),
        Arrow::UInt64 => all::<UInt64Type>(values, picked, |value| value),
        _ => 0,
    };
    match seen {
        0..=0xff => 1,
        0x100..=0xffff => 2,
        0x1_0000..=0xffff_ffff => 4,
        _ => 8,
    }
}

/// Appends aligned buffers to an entry that is being encoded.
#[derive(Debug)]
pub(super) struct BufferWriter {
    out: Vec<u8>,
}

impl BufferWriter {
    /// Creates a writer that appends to `out`, after padding it to the alignment.
    pub(super) fn new(out: Vec<u8>) -> Self {
        let mut target = Self { out };
        target.pad();
        target
    }

    /// Returns the encoded entry.
    pub(super) fn finish(self) -> Vec<u8> {
        self.out
    }

    fn pad(&mut self) {
        self.out.resize(self.out.len().next_multiple_of(ALIGN), 0);
    }

    fn put(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
        self.pad();
    }

    /// Appends each of `numbers` as an unsigned offset that is `bytes` bytes wide. `distance` computes the offset, for
    /// example by subtracting the smallest number.
    pub(super) fn put_deltas<T>(&mut self, numbers: &[T], bytes: u8, distance: impl Fn(&T) -> u64) {
        let low = |number: &T| distance(number).to_le_bytes();
        match bytes {
            1 => self.put_numbers(numbers, |number| [low(number)[0]]),
            2 => {
                self.put_numbers(numbers, |number| *low(number).first_chunk::<2>().expect("a u64 has at least 2 bytes"))
            }
            4 => {
                self.put_numbers(numbers, |number| *low(number).first_chunk::<4>().expect("a u64 has at least 4 bytes"))
            }
            8 => self.put_numbers(numbers, low),
            _ => {}
        }
    }

    /// Appends numbers, little-endian.
    fn put_numbers<T, const N: usize>(&mut self, numbers: &[T], bytes: impl Fn(&T) -> [u8; N]) {
        let start = self.out.len();
        self.out.resize(start + numbers.len() * N, 0);
        for (target, number) in self.out[start..].as_chunks_mut::<N>().0.iter_mut().zip(numbers) {
            *target = bytes(number);
        }
        self.pad();
    }

    fn put_bits(&mut self, bits: &BooleanBuffer, picked: Option<&[u32]>) {
        match picked {
            None => self.put(&bits.sliced()[..bits.len().div_ceil(8)]),
            Some(rows) => {
                let picked = BooleanBuffer::collect_bool(rows.len(), |at| bits.value(rows[at] as usize));
                self.put(&picked.values()[..rows.len().div_ceil(8)]);
            }
        }
    }

    fn put_text<T: ByteArrayType<Offset = i32>>(&mut self, values: &GenericByteArray<T>, picked: Option<&[u32]>) {
        let (first, bytes) = value_bytes(values);
        let Some(rows) = picked else {
            self.put_numbers(values.value_offsets(), |offset| (offset - first).to_le_bytes());
            return self.put(bytes);
        };
        let mut end = 0;
        let ends = rows.iter().map(|row| {
            end += values.value_length(*row as usize);
            end
        });
        let offsets: Vec<i32> = std::iter::once(0).chain(ends).collect();
        self.put_numbers(&offsets, |offset| offset.to_le_bytes());
        let offsets = values.value_offsets();
        let data = values.value_data();
        for row in rows {
            let row = *row as usize;
            self.out.extend_from_slice(&data[offsets[row] as usize..offsets[row + 1] as usize]);
        }
        self.pad();
    }

    /// Appends `F`-byte numbers, truncated to their low `T` bytes.
    fn put_truncated<const F: usize, const T: usize>(&mut self, numbers: &[u8], picked: Option<&[u32]>) {
        let numbers = numbers.as_chunks::<F>().0;
        let low =
            |number: &[u8; F]| *number.first_chunk::<T>().expect("the stored width never exceeds the original width");
        match picked {
            None if F == T => self.put(numbers.as_flattened()),
            None => self.put_numbers(numbers, low),
            Some(rows) => self.put_numbers(rows, |row| low(&numbers[*row as usize])),
        }
    }

    /// Appends the buffers of one column, in the layout that [`BufferReader::take_column`] reads.
    pub(super) fn put_column(&mut self, column: &WriteColumn, head: &HeadColumn, picked: Option<&[u32]>) {
        let values = &column.values;
        if let Some(nulls) = values.nulls().filter(|_| head.nulls) {
            self.put_bits(nulls.inner(), picked);
        }
        if let Some(absent) = column.absent.as_ref().filter(|_| head.absent) {
            assert_eq!(absent.len(), values.len(), "column {} and its absent cells differ in length", column.id);
            self.put_bits(absent, picked);
        }
        match values.data_type() {
            Arrow::Utf8 => self.put_text(values.as_string::<i32>(), picked),
            Arrow::Binary => self.put_text(values.as_binary::<i32>(), picked),
            Arrow::Boolean => self.put_bits(values.as_boolean().values(), picked),
            arrow => {
                let array_width = native_width(arrow);
                let data = values.to_data();
                let width = usize::from(array_width);
                let start = data.offset() * width;
                let numbers = &data.buffers()[0].as_slice()[start..start + data.len() * width];
                match (array_width, head.width) {
                    (16, _) => self.put_truncated::<16, 16>(numbers, picked),
                    (8, 8) => self.put_truncated::<8, 8>(numbers, picked),
                    (8, 4) => self.put_truncated::<8, 4>(numbers, picked),
                    (8, 2) => self.put_truncated::<8, 2>(numbers, picked),
                    (8, _) => self.put_truncated::<8, 1>(numbers, picked),
                    (4, 4) => self.put_truncated::<4, 4>(numbers, picked),
                    (4, 2) => self.put_truncated::<4, 2>(numbers, picked),
                    (4, _) => self.put_truncated::<4, 1>(numbers, picked),
                    (2, 2) => self.put_truncated::<2, 2>(numbers, picked),
                    (2, _) => self.put_truncated::<2, 1>(numbers, picked),
                    _ => self.put_truncated::<1, 1>(numbers, picked),
                }
            }
        }
    }
}

/// Reads the aligned buffers of an encoded entry in sequence.
#[derive(Debug)]
pub(super) struct BufferReader {
    bytes: Buffer,
    at: usize,
}

impl BufferReader {
    /// Creates a reader of the buffers that follow the first `head` bytes.
    pub(super) fn new(bytes: Bytes, head: usize) -> Self {
        Self { bytes: Buffer::from(bytes), at: head.next_multiple_of(ALIGN) }
    }

    /// Fails unless all bytes have been read.
    pub(super) fn expect_end(&self) -> Result<(), Corrupt> {
        let end = self.bytes.len().next_multiple_of(ALIGN);
        if self.at == end { Ok(()) } else { Err(Corrupt::damaged(ERROR_CONTEXT, "unexpected trailing bytes")) }
    }

    /// Returns the next `count * width` bytes without copying them.
    fn take(&mut self, count: usize, width: usize) -> Result<Buffer, Corrupt> {
        let end = count.checked_mul(width).and_then(|length| self.at.checked_add(length));
        match end {
            Some(end) if end <= self.bytes.len() => {
                let taken = self.bytes.slice_with_length(self.at, end - self.at);
                self.at = end.next_multiple_of(ALIGN);
                Ok(taken)
            }
            _ => Err(Corrupt::damaged(ERROR_CONTEXT, "unexpected end of data")),
        }
    }

    /// Returns the next `count * width` bytes, copying them if their address is not a multiple of `align`.
    fn take_aligned(&mut self, count: usize, width: usize, align: usize) -> Result<Buffer, Corrupt> {
        let taken = self.take(count, width)?;
        // Arrow's own buffers are aligned for every type.
        Ok(if taken.as_ptr().align_offset(align) == 0 { taken } else { Buffer::from(taken.as_slice()) })
    }

    /// Reads `count` unsigned integers of `bytes` bytes each, and converts them with `number`.
    pub(super) fn take_deltas<T>(
        &mut self,
        count: usize,
        bytes: u8,
        number: impl Fn(u64) -> T,
    ) -> Result<Vec<T>, Corrupt> {
        match bytes {
            1 => self.take_numbers(count, |bytes: [u8; 1]| number(bytes[0].into())),
            2 => self.take_numbers(count, |bytes| number(u16::from_le_bytes(bytes).into())),
            4 => self.take_numbers(count, |bytes| number(u32::from_le_bytes(bytes).into())),
            8 => self.take_numbers(count, |bytes| number(u64::from_le_bytes(bytes))),
            _ => Err(Corrupt::damaged(ERROR_CONTEXT, "invalid integer width")),
        }
    }

    /// Reads `count` numbers of `N` bytes each.
    fn take_numbers<T, const N: usize>(
        &mut self,
        count: usize,
        number: impl Fn([u8; N]) -> T,
    ) -> Result<Vec<T>, Corrupt> {
        let bytes = self.take(count, N)?;
        Ok(bytes.as_slice().as_chunks::<N>().0.iter().map(|bytes| number(*bytes)).collect())
    }

    fn take_bits(&mut self, count: usize) -> Result<BooleanBuffer, Corrupt> {
        Ok(BooleanBuffer::new(self.take(count.div_ceil(8), 1)?, 0, count))
    }

    fn take_offsets(&mut self, rows: usize, bytes: usize) -> Result<OffsetBuffer<i32>, Corrupt> {
        let buffer = self.take_aligned(rows + 1, 4, 4)?;
        let offsets = ScalarBuffer::<i32>::new(buffer, 0, rows + 1);
        let ascend = offsets.windows(2).all(|pair| pair[0] <= pair[1]);
        if !ascend || offsets[0] != 0 || offsets[rows] as usize != bytes {
            return Err(Corrupt::damaged(ERROR_CONTEXT, "text offsets are inconsistent"));
        }
        Ok(OffsetBuffer::new(offsets))
    }

    /// Reads the next column, and returns its values and its bitmap of absent cells.
    pub(super) fn take_column(
        &mut self,
        column: &HeadColumn,
        rows: usize,
    ) -> Result<(ArrayRef, Option<BooleanBuffer>), Corrupt> {
        let refused = |_| Corrupt::damaged(ERROR_CONTEXT, "text is not valid UTF-8");
        let nulls = if column.nulls { Some(NullBuffer::new(self.take_bits(rows)?)) } else { None };
        let absent = if column.absent { Some(self.take_bits(rows)?) } else { None };
        let arrow = column.data_type.arrow(column.precision);
        let bytes = usize::try_from(column.bytes).unwrap_or(usize::MAX);
        let values: ArrayRef = match &arrow {
            Arrow::Utf8 => {
                let offsets = self.take_offsets(rows, bytes)?;
                Arc::new(StringArray::try_new(offsets, self.take(bytes, 1)?, nulls).map_err(refused)?)
            }
            Arrow::Binary => {
                let offsets = self.take_offsets(rows, bytes)?;
                Arc::new(BinaryArray::try_new(offsets, self.take(bytes, 1)?, nulls).map_err(refused)?)
            }
            Arrow::Boolean => Arc::new(BooleanArray::new(self.take_bits(rows)?, nulls)),
            native_type => {
                let arrow = match column.width {
                    same if same == native_width(native_type) && same > 0 => native_type.clone(),
                    other => integer_type(column.data_type, column.precision, other)
                        .ok_or_else(|| Corrupt::damaged(ERROR_CONTEXT, "invalid number width for the column type"))?,
                };
                let width = usize::from(column.width);
                let buffer = self.take_aligned(rows, width, width)?;
                let data = ArrayData::builder(arrow).len(rows).add_buffer(buffer).nulls(nulls).build();
                make_array(data.map_err(|_| Corrupt::damaged(ERROR_CONTEXT, "values do not form a valid Arrow array"))?)
            }
        };
        Ok((values, absent))
    }
}
