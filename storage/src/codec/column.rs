//! Encodes Arrow arrays as columns of vectors. NULL and absent cells are recorded in bitsets, and only the remaining
//! values are stored.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayData, ArrayRef, AsArray, BinaryArray, BooleanArray, StringArray, make_array};
use arrow::buffer::{BooleanBuffer, Buffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use arrow::datatypes::ArrowNativeType;
use model::types::interval;
use model::{DataType, Precision, binary_types, text_types, timestamp_types};

use crate::codec::bytes::{Reader, put_varint};
use crate::codec::coding::{GeneralCompression, LightEncoding};
use crate::codec::numbers::spread_values;
use crate::codec::{Coding, Corrupt, ROWS_MAX, VECTOR_ROWS, bitset, float, int, text, wide};

/// The format version written at the start of an encoded column that needs none of the additions of [`FORMAT_GENERAL`]
/// (zstd on whole vectors, pco on integers).
const FORMAT: u8 = 1;
/// The format that allows compressing whole vectors with zstd, and integers with pco.
const FORMAT_GENERAL: u8 = 2;
/// The format that also allows packed floats. The numbers 3 and 5 mark columns of row versions.
const FORMAT_PACKED: u8 = 4;
/// The newest format, which also allows scaled integers.
const FORMAT_SCALED: u8 = 6;
pub(super) const ERROR_CONTEXT: &str = "column";

const HAS_NULLS: u8 = 1;
const HAS_ABSENT: u8 = 2;
const ZSTD: u8 = 4;
/// The minimum size of a vector for which a zstd frame is worth its overhead.
const ZSTD_BYTES_MIN: usize = 64;
/// The maximum uncompressed size of a vector of numbers or booleans, including its bitsets.
const PLAIN_BYTES_MAX: usize = 64 << 10;

/// Encodes a column of at most [`ROWS_MAX`] cells and appends it to `out`.
///
/// A cell has no value if it is null in `values` or marked in `absent`. The values of absent cells are discarded.
///
/// # Panics
///
/// If `values` does not have an Arrow type of `data_type`, or the lengths differ or are too large.
pub fn encode_column(values: &dyn Array, data_type: DataType, absent: Option<&BooleanBuffer>, out: &mut Vec<u8>) {
    encode_column_as(values, data_type, absent, Coding::default(), out);
}

/// Encodes a column like [`encode_column`], with the given compression settings.
pub(crate) fn encode_column_as(
    values: &dyn Array,
    data_type: DataType,
    absent: Option<&BooleanBuffer>,
    mut coding: Coding,
    out: &mut Vec<u8>,
) {
    assert!(values.len() <= ROWS_MAX, "too many rows for a column: {}", values.len());
    assert!(absent.is_none_or(|absent| absent.len() == values.len()), "a column and its absent cells differ in length");
    let valid = valid_cells(values, absent);
    encode_vectors(values.len(), out, |rows, out| {
        let valid = valid.as_ref().map(|valid| valid.slice(rows.start, rows.len()));
        let absent = absent.map(|absent| absent.slice(rows.start, rows.len()));
        let start = out.len();
        encode_cells(valid.as_ref(), absent.as_ref(), out);
        let rows = Rows { start: rows.start, len: rows.len(), valid };
        let first_value = out.len();
        let format = encode_values(values, data_type, &rows, &mut coding, out);
        match out.get(first_value).copied().filter(|_| data_type.is_float()) {
            Some(float::PACKED) => FORMAT_PACKED,
            Some(float::PCO) => FORMAT,
            // The text encoding applies zstd itself.
            _ if is_text(data_type) => format,
            _ => try_zstd(start, format, &mut coding, out),
        }
    });
}

/// Encodes at most [`ROWS_MAX`] non-null integers as a column and appends it to `out`.
///
/// # Panics
///
/// If there are more values.
pub fn encode_longs(values: &[i64], out: &mut Vec<u8>) {
    encode_longs_as(values, Coding::default(), out);
}

/// Encodes integers like [`encode_longs`], with the given compression settings.
pub(crate) fn encode_longs_as(values: &[i64], mut coding: Coding, out: &mut Vec<u8>) {
    assert!(values.len() <= ROWS_MAX, "too many rows for a column: {}", values.len());
    encode_vectors(values.len(), out, |rows, out| {
        let start = out.len();
        out.push(0);
        let format = encode_integers(&values[rows], LONG, coding, out);
        try_zstd(start, format, &mut coding, out)
    });
}

/// Encodes a vector of integers, and returns the column format that it needs.
fn encode_integers(values: &[i64], width: Width, coding: Coding, out: &mut Vec<u8>) -> u8 {
    let start = out.len();
    int::encode_as(values, width, coding, out);
    match out.get(start) {
        Some(&int::PCO) => FORMAT_GENERAL,
        Some(&int::SCALED) => FORMAT_SCALED,
        _ => FORMAT,
    }
}

/// Compresses a vector that needs `format`, unless pco has done so, and returns the format that it needs then. If zstd
/// gains nothing either, the rest of the column skips both.
fn try_zstd(start: usize, format: u8, coding: &mut Coding, out: &mut Vec<u8>) -> u8 {
    if format == FORMAT_GENERAL {
        return format;
    }
    let is_compressed = coding.zstd_level().is_some_and(|level| compress_vector(start, level, *coding, out));
    // A constant or empty vector says nothing about the others.
    if !is_compressed && out.len() - start >= VECTOR_ROWS / 8 && coding.general == GeneralCompression::Best {
        coding.general = GeneralCompression::Needed;
    }
    if is_compressed { format.max(FORMAT_GENERAL) } else { format }
}

/// Decodes `rows` of a column that has `total` cells.
///
/// Returns an array of type `data_type.arrow(precision)`, which is null where a cell is NULL or absent, and a bitmap of
/// the absent cells (`None` if there are none).
///
/// # Errors
///
/// If the bytes are not such a column in a supported format.
///
/// # Panics
///
/// If `rows` extends past `total`, or `total` exceeds [`ROWS_MAX`].
pub fn decode_column(
    bytes: &[u8],
    data_type: DataType,
    precision: Precision,
    total: usize,
    rows: Range<usize>,
) -> Result<(ArrayRef, Option<BooleanBuffer>), Corrupt> {
    let bytes = decompress_column(bytes, total, &rows)?;
    let vectors = vectors_of(&bytes, total, &rows)?;
    let mut cells = CellBitmaps::default();
    let values = decode_values(&vectors, data_type, &mut cells)?;
    let nulls = cells.valid().map(NullBuffer::new);
    let array = build_array(values, nulls, data_type, precision)?;
    let from = rows.start - vectors.first().map_or(rows.start, |vector| vector.rows.start);
    let absent = cells.absent().map(|absent| absent.slice(from, rows.len()));
    Ok((array.slice(from, rows.len()), absent.filter(|absent| absent.count_set_bits() > 0)))
}

/// Decodes `rows` of a column of `total` integers that [`encode_longs`] wrote.
///
/// # Errors
///
/// If the bytes are not such a column in a supported format.
///
/// # Panics
///
/// If `rows` extends past `total`, or `total` exceeds [`ROWS_MAX`].
pub fn decode_longs(bytes: &[u8], total: usize, rows: Range<usize>) -> Result<Vec<i64>, Corrupt> {
    let bytes = decompress_column(bytes, total, &rows)?;
    let vectors = vectors_of(&bytes, total, &rows)?;
    let mut cells = CellBitmaps::default();
    let mut longs = decode_fixed(&vectors, &mut cells, int::decode_first)?;
    if cells.valid().is_some() {
        return Err(Corrupt::damaged(ERROR_CONTEXT, "a key is NULL"));
    }
    let from = rows.start - vectors.first().map_or(rows.start, |vector| vector.rows.start);
    longs.truncate(from + rows.len());
    longs.drain(..from);
    Ok(longs)
}

/// Returns a human-readable description of the encoding and size of each vector in a column of `total` cells.
///
/// # Errors
///
/// If the bytes are not a column in a supported format.
pub fn describe_column(bytes: &[u8], data_type: DataType, total: usize) -> Result<Vec<String>, Corrupt> {
    let mut described = Vec::new();
    let stored = vectors_of(bytes, total, &(0..total))?;
    let bytes = decompress_column(bytes, total, &(0..total))?;
    for (mut vector, stored) in vectors_of(&bytes, total, &(0..total))?.into_iter().zip(stored) {
        let stored = stored.reader.rest();
        let size = stored.len();
        let zstd = if stored.first().is_some_and(|cells| cells & ZSTD != 0) { "+zstd" } else { "" };
        let (count, _, _) = decode_cells(&mut vector)?;
        let rest = vector.reader.rest();
        let encoding = match data_type {
            _ if count == 0 => "nothing".to_owned(),
            DataType::Bool => bitset::describe(rest),
            DataType::Float | DataType::Double => float::describe(rest),
            DataType::Decimal(..) | DataType::Interval(..) => wide::describe(rest),
            text_types!() | binary_types!() => text::describe(rest),
            _ => int::describe(rest.first().copied().unwrap_or(0xff)).to_owned(),
        };
        described.push(format!("{encoding}{zstd} {size}B"));
    }
    Ok(described)
}

/// A range of rows in the array being encoded, with a mask of the rows that have a value (`None` if all do).
struct Rows {
    start: usize,
    len: usize,
    valid: Option<BooleanBuffer>,
}

impl Rows {
    /// Returns the values of this row range, skipping rows without a value and applying `convert` to the rest. `all`
    /// holds the values of the whole array.
    fn pick<T: Copy, U>(&self, all: &[T], convert: impl Fn(T) -> U) -> Vec<U> {
        let all = &all[self.start..self.start + self.len];
        match &self.valid {
            None => all.iter().map(|value| convert(*value)).collect(),
            Some(valid) => valid.set_indices().map(|row| convert(all[row])).collect(),
        }
    }

    /// Returns the array indices of the rows that have a value.
    fn indices(&self) -> Vec<usize> {
        match &self.valid {
            None => (self.start..self.start + self.len).collect(),
            Some(valid) => valid.set_indices().map(|row| self.start + row).collect(),
        }
    }
}

/// Returns a bitmap of the cells that are neither NULL nor absent, or `None` if all cells have a value.
pub(crate) fn valid_cells(values: &dyn Array, absent: Option<&BooleanBuffer>) -> Option<BooleanBuffer> {
    let valid = values.nulls().filter(|nulls| nulls.null_count() > 0).map(|nulls| nulls.inner().clone());
    match (valid, absent.filter(|absent| absent.count_set_bits() > 0)) {
        (Some(valid), Some(absent)) => Some(&valid & &!absent),
        (None, Some(absent)) => Some(!absent),
        (valid, None) => valid,
    }
}

/// Appends a column's format byte, vector lengths and vectors. `encode` encodes one vector, and returns the format that
/// it needs.
fn encode_vectors(total: usize, out: &mut Vec<u8>, mut encode: impl FnMut(Range<usize>, &mut Vec<u8>) -> u8) {
    let mut format = FORMAT;
    let mut vectors = Vec::new();
    let mut ends = Vec::with_capacity(ROWS_MAX / VECTOR_ROWS);
    for start in (0..total).step_by(VECTOR_ROWS) {
        format = format.max(encode(start..total.min(start + VECTOR_ROWS), &mut vectors));
        ends.push(vectors.len());
    }
    out.push(format);
    let mut start = 0;
    for end in ends {
        put_varint(out, (end - start) as u64);
        start = end;
    }
    out.extend_from_slice(&vectors);
}

fn encode_cells(valid: Option<&BooleanBuffer>, absent: Option<&BooleanBuffer>, out: &mut Vec<u8>) {
    let valid = valid.filter(|valid| valid.count_set_bits() < valid.len());
    let absent = absent.filter(|absent| absent.count_set_bits() > 0);
    out.push((u8::from(valid.is_some()) * HAS_NULLS) | (u8::from(absent.is_some()) * HAS_ABSENT));
    if let Some(valid) = valid {
        bitset::encode(valid, out);
    }
    if let Some(absent) = absent {
        bitset::encode(absent, out);
    }
}

/// Returns the native value buffer of an array, including the slots of nulls.
pub(crate) fn native_values<T: ArrowNativeType>(values: &dyn Array) -> ScalarBuffer<T> {
    let data = values.to_data();
    ScalarBuffer::new(data.buffers()[0].clone(), data.offset(), data.len())
}

/// The bit width and signedness of an unencoded integer.
#[derive(Clone, Copy)]
pub(super) struct Width {
    pub(super) bits: u32,
    pub(super) signed: bool,
}

const LONG: Width = Width { bits: 64, signed: true };

fn signed(bits: u32) -> Width {
    Width { bits, signed: true }
}

fn unsigned(bits: u32) -> Width {
    Width { bits, signed: false }
}

fn is_text(data_type: DataType) -> bool {
    data_type.is_text() || matches!(data_type, binary_types!() | DataType::Json)
}

/// Encodes the non-null `values` of `rows` and appends them to `out`. Returns the column format that they need if
/// they are integers, and otherwise [`FORMAT`].
fn encode_values(values: &dyn Array, data_type: DataType, rows: &Rows, coding: &mut Coding, out: &mut Vec<u8>) -> u8 {
    let has_no_values = rows.valid.as_ref().is_some_and(|valid| valid.count_set_bits() == 0);
    if has_no_values {
        return FORMAT;
    }

    let mut ints = |values: &[i64], width: Width| encode_integers(values, width, *coding, out);
    match data_type {
        timestamp_types!() | DataType::Time(_) | DataType::BigInt => {
            return ints(&rows.pick(&native_values::<i64>(values), |v| v), LONG);
        }
        DataType::TinyInt => return ints(&rows.pick(&native_values::<i8>(values), i64::from), signed(8)),
        DataType::SmallInt => return ints(&rows.pick(&native_values::<i16>(values), i64::from), signed(16)),
        DataType::Int | DataType::Date => {
            return ints(&rows.pick(&native_values::<i32>(values), i64::from), signed(32));
        }
        DataType::UTinyInt => return ints(&rows.pick(&native_values::<u8>(values), i64::from), unsigned(8)),
        DataType::USmallInt => return ints(&rows.pick(&native_values::<u16>(values), i64::from), unsigned(16)),
        DataType::UInt => return ints(&rows.pick(&native_values::<u32>(values), i64::from), unsigned(32)),
        DataType::UBigInt => return ints(&rows.pick(&native_values::<u64>(values), |v| v as i64), LONG),
        DataType::Float | DataType::UnsizedFloat => {
            float::encode(&rows.pick(&native_values::<f32>(values), |v| v), coding, out)
        }
        DataType::Double => float::encode(&rows.pick(&native_values::<f64>(values), |v| v), coding, out),
        DataType::Decimal(..) => {
            wide::encode(&rows.pick(&native_values::<i128>(values), |v| v), coding.light == LightEncoding::Off, out);
        }
        DataType::Interval(..) => {
            wide::encode(&rows.pick(&native_values(values), interval::pack), coding.light == LightEncoding::Off, out);
        }
        DataType::Bool => {
            let bits = values.as_boolean().values().slice(rows.start, rows.len);
            let bits = match &rows.valid {
                None => bits,
                Some(valid) => valid.set_indices().map(|row| bits.value(row)).collect(),
            };
            if coding.light == LightEncoding::Off {
                bitset::encode_plain(&bits, out)
            } else {
                bitset::encode(&bits, out)
            }
        }
        text_types!() => {
            let texts = values.as_string::<i32>();
            let picked: Vec<&[u8]> = rows.indices().into_iter().map(|row| texts.value(row).as_bytes()).collect();
            text::encode(&picked, *coding, out);
        }
        binary_types!() => {
            let blobs = values.as_binary::<i32>();
            let picked: Vec<&[u8]> = rows.indices().into_iter().map(|row| blobs.value(row)).collect();
            text::encode(&picked, *coding, out);
        }
    }
    FORMAT
}

/// Replaces the encoded vector in `out[start..]` with its zstd-compressed form, if that saves at least a sixteenth and
/// as much as `coding` demands. Returns whether it was replaced.
fn compress_vector(start: usize, level: i32, coding: Coding, out: &mut Vec<u8>) -> bool {
    let rest = &out[start + 1..];
    let length = rest.len();
    if !(ZSTD_BYTES_MIN..=PLAIN_BYTES_MAX).contains(&length) {
        return false;
    }
    let pays = |packed: usize| packed < length - length / 16 && coding.is_worthwhile(packed, length);
    let Some(packed) = text::compress(rest, level).filter(|packed| pays(packed.len() + 3)) else {
        return false;
    };
    out[start] |= ZSTD;
    out.truncate(start + 1);
    put_varint(out, length as u64);
    out.extend_from_slice(&packed);
    true
}

/// Undoes the zstd stage of an encoded column, and returns bytes that are still in the column format. Only the vectors
/// (groups of 1,024 rows) that overlap `rows` are sure to be kept; the others may be empty.
pub(super) fn decompress_column<'a>(
    bytes: &'a [u8],
    total: usize,
    rows: &Range<usize>,
) -> Result<Cow<'a, [u8]>, Corrupt> {
    if bytes.first() == Some(&FORMAT) {
        return Ok(Cow::Borrowed(bytes));
    }
    let stored = vectors_of(bytes, total, rows)?;
    if !stored.iter().any(|vector| vector.reader.rest().first().is_some_and(|cells| cells & ZSTD != 0)) {
        return Ok(Cow::Borrowed(bytes));
    }

    let mut vectors = Vec::new();
    let mut ends = Vec::with_capacity(ROWS_MAX / VECTOR_ROWS);
    let mut stored = stored.into_iter().peekable();
    for start in (0..total).step_by(VECTOR_ROWS) {
        if let Some(vector) = stored.next_if(|vector| vector.rows.start == start) {
            decompress_vector(vector.reader, &mut vectors)?;
        }
        ends.push(vectors.len());
    }
    let mut out = vec![FORMAT_GENERAL];
    let mut start = 0;
    for end in ends {
        put_varint(&mut out, (end - start) as u64);
        start = end;
    }
    out.extend_from_slice(&vectors);
    Ok(Cow::Owned(out))
}

/// Appends a vector to `out`, undoing the compression of [`compress_vector`] if it was applied.
fn decompress_vector(mut reader: Reader<'_>, out: &mut Vec<u8>) -> Result<(), Corrupt> {
    let all = reader.rest();
    let cells = reader.u8()?;
    if cells & ZSTD == 0 {
        out.extend_from_slice(all);
        return Ok(());
    }
    let length = reader.varint_up_to(PLAIN_BYTES_MAX)?;
    let plain = text::decompress(reader.rest(), length).filter(|plain| plain.len() == length);
    out.push(cells & !ZSTD);
    out.extend_from_slice(&plain.ok_or_else(|| reader.damaged("zstd decompression of a vector failed"))?);
    Ok(())
}

/// An independently encoded part of a column, of up to 1,024 rows: its row range and a reader of its bytes.
pub(super) struct Vector<'a> {
    pub(super) rows: Range<usize>,
    reader: Reader<'a>,
}

impl<'a> Vector<'a> {
    /// Returns the bytes of the vector's encoded values if every row has a value. Returns `None` if some cell is NULL
    /// or was not written.
    pub(super) fn plain_values(&self) -> Option<&'a [u8]> {
        self.reader.rest().strip_prefix(&[0])
    }
}

/// Returns the encoded vectors that contain `rows`.
pub(super) fn vectors_of<'a>(bytes: &'a [u8], total: usize, rows: &Range<usize>) -> Result<Vec<Vector<'a>>, Corrupt> {
    assert!(
        rows.start <= rows.end && rows.end <= total && total <= ROWS_MAX,
        "rows {rows:?} are invalid for a column of {total} rows"
    );
    let mut reader = Reader::new(bytes, ERROR_CONTEXT);
    let format = reader.u8()?;
    if ![FORMAT, FORMAT_GENERAL, FORMAT_PACKED, FORMAT_SCALED].contains(&format) {
        return Err(Corrupt::Format { place: ERROR_CONTEXT, found: format, known: FORMAT_SCALED });
    }
    let starts = (0..total).step_by(VECTOR_ROWS);
    let mut lengths = [0; ROWS_MAX / VECTOR_ROWS];
    for length in &mut lengths[..starts.len()] {
        *length = reader.varint_up_to(bytes.len())?;
    }
    let mut vectors = Vec::with_capacity(starts.len());
    for (start, length) in starts.zip(lengths) {
        let vector = reader.take(length)?;
        let end = total.min(start + VECTOR_ROWS);
        if start < rows.end && rows.start < end {
            vectors.push(Vector { rows: start..end, reader: Reader::new(vector, "vector") });
        }
    }
    reader.expect_end()?;
    Ok(vectors)
}

/// Collects, while a column is decoded vector by vector, which cells have a value and which are absent (not written).
#[derive(Default)]
pub(super) struct CellBitmaps {
    /// The number of cells decoded before the first vector with a NULL or unwritten cell. They need no bitmaps. Usually
    /// this covers the whole column.
    plain: usize,
    /// The (row count, validity bitmap, absence bitmap) of each vector after the first `plain` cells. The validity
    /// bitmap is `None` if all cells have a value. The absence bitmap is `None` if all cells were written.
    rest: Vec<(usize, Bits, Bits)>,
}

type Bits = Option<BooleanBuffer>;

/// Reads the bitsets of a vector, leaving the reader at its values. Returns the number of values, the validity bitmap
/// and the absence bitmap.
fn decode_cells(vector: &mut Vector<'_>) -> Result<(usize, Bits, Bits), Corrupt> {
    let reader = &mut vector.reader;
    let flags = reader.u8()?;
    if flags & !(HAS_NULLS | HAS_ABSENT) != 0 {
        return Err(Corrupt::Encoding { place: "cells", found: flags });
    }
    let rows = vector.rows.len();
    let valid = if flags & HAS_NULLS != 0 { Some(bitset::decode(reader, rows)?) } else { None };
    let absent = if flags & HAS_ABSENT != 0 { Some(bitset::decode(reader, rows)?) } else { None };
    if let Some(absent) = &absent {
        let both = valid.as_ref().map_or(absent.count_set_bits(), |valid| (valid & absent).count_set_bits());
        if both > 0 {
            return Err(reader.damaged("a cell is marked both as not written and as having a value"));
        }
    }
    let count = valid.as_ref().map_or(rows, BooleanBuffer::count_set_bits);
    Ok((count, valid, absent))
}

/// Decoded values, one for each cell. Cells without a value hold arbitrary data.
enum DecodedValues {
    Fixed(Buffer, usize),
    Bits(BooleanBuffer),
    Text(text::Values),
}

fn fixed<T: ArrowNativeType>(values: Vec<T>) -> DecodedValues {
    let count = values.len();
    DecodedValues::Fixed(Buffer::from_vec(values), count)
}

fn decode_values(
    vectors: &[Vector<'_>],
    data_type: DataType,
    cells: &mut CellBitmaps,
) -> Result<DecodedValues, Corrupt> {
    Ok(match data_type {
        timestamp_types!() | DataType::Time(_) | DataType::BigInt => {
            fixed(decode_fixed(vectors, cells, int::decode_first)?)
        }
        DataType::TinyInt => fixed(decode_ints(vectors, cells, |value| value as i8)?),
        DataType::SmallInt => fixed(decode_ints(vectors, cells, |value| value as i16)?),
        DataType::Int | DataType::Date => fixed(decode_ints(vectors, cells, |value| value as i32)?),
        DataType::UTinyInt => fixed(decode_ints(vectors, cells, |value| value as u8)?),
        DataType::USmallInt => fixed(decode_ints(vectors, cells, |value| value as u16)?),
        DataType::UInt => fixed(decode_ints(vectors, cells, |value| value as u32)?),
        DataType::UBigInt => fixed(decode_ints(vectors, cells, |value| value as u64)?),
        DataType::Float | DataType::UnsizedFloat => fixed(decode_fixed(vectors, cells, float::decode::<f32>)?),
        DataType::Double => fixed(decode_fixed(vectors, cells, float::decode::<f64>)?),
        DataType::Decimal(..) => fixed(decode_fixed(vectors, cells, |reader, _, values| wide::decode(reader, values))?),
        DataType::Interval(..) => {
            let packed = decode_fixed(vectors, cells, |reader, _, values| wide::decode(reader, values))?;
            fixed(packed.into_iter().map(interval::unpack).collect())
        }
        DataType::Bool => DecodedValues::Bits(decode_bools(vectors, cells)?),
        text_types!() => DecodedValues::Text(decode_texts(vectors, cells)?),
        binary_types!() => DecodedValues::Text(decode_texts(vectors, cells)?),
    })
}

/// Decodes vectors of fixed-size values. `decode` is called for each vector with the number of values stored in it.
fn decode_fixed<T: Copy + Default>(
    vectors: &[Vector<'_>],
    cells: &mut CellBitmaps,
    decode: impl Fn(&mut Reader<'_>, usize, &mut [T]) -> Result<(), Corrupt>,
) -> Result<Vec<T>, Corrupt> {
    let rows = vectors.iter().map(|vector| vector.rows.len()).sum();
    let mut all = vec![T::default(); rows];
    fill_fixed(vectors, cells, decode, (&mut all, rows))?;
    Ok(all)
}

/// Decodes vectors of fixed-size values into the caller's buffer `all`, which has a slot for each of their rows. Only
/// the first `end` slots are sure to be filled.
pub(super) fn fill_fixed<T: Copy + Default>(
    vectors: &[Vector<'_>],
    cells: &mut CellBitmaps,
    decode: impl Fn(&mut Reader<'_>, usize, &mut [T]) -> Result<(), Corrupt>,
    (all, end): (&mut [T], usize),
) -> Result<(), Corrupt> {
    let mut rest = all;
    let mut left = end;
    for vector in vectors {
        let mut vector = Vector { rows: vector.rows.clone(), reader: vector.reader.clone() };
        let (target, after) = std::mem::take(&mut rest).split_at_mut(vector.rows.len());
        rest = after;
        let (count, valid, absent) = decode_cells(&mut vector)?;
        match &valid {
            _ if count == 0 => {}
            None => decode(&mut vector.reader, count, &mut target[..left.clamp(1, count)])?,
            Some(valid) => {
                let mut some = [T::default(); VECTOR_ROWS];
                decode(&mut vector.reader, count, &mut some[..count])?;
                spread_values(&some[..count], valid, target);
            }
        }
        left = left.saturating_sub(vector.rows.len());
        cells.push(&vector, valid, absent)?;
    }
    Ok(())
}

fn decode_ints<T: Copy + Default>(
    vectors: &[Vector<'_>],
    cells: &mut CellBitmaps,
    narrow: impl Fn(i64) -> T,
) -> Result<Vec<T>, Corrupt> {
    decode_fixed(vectors, cells, |reader, _, values: &mut [T]| {
        let mut longs = [0; VECTOR_ROWS];
        let longs = &mut longs[..values.len()];
        int::decode(reader, longs)?;
        values.iter_mut().zip(longs).for_each(|(value, long)| *value = narrow(*long));
        Ok(())
    })
}

fn decode_bools(vectors: &[Vector<'_>], cells: &mut CellBitmaps) -> Result<BooleanBuffer, Corrupt> {
    let mut all = arrow::array::BooleanBufferBuilder::new(ROWS_MAX);
    for vector in vectors {
        let mut vector = Vector { rows: vector.rows.clone(), reader: vector.reader.clone() };
        let (count, valid, absent) = decode_cells(&mut vector)?;
        match &valid {
            _ if count == 0 => all.append_n(vector.rows.len(), false),
            None => all.append_buffer(&bitset::decode(&mut vector.reader, count)?),
            Some(valid) => {
                let some = bitset::decode(&mut vector.reader, count)?;
                let mut next = 0;
                for cell in valid {
                    all.append(cell && some.value(next));
                    next += usize::from(cell);
                }
            }
        }
        cells.push(&vector, valid, absent)?;
    }
    Ok(all.finish())
}

fn decode_texts(vectors: &[Vector<'_>], cells: &mut CellBitmaps) -> Result<text::Values, Corrupt> {
    let mut all = text::Values::with_capacity(vectors.iter().map(|vector| vector.rows.len()).sum());
    for vector in vectors {
        let mut vector = Vector { rows: vector.rows.clone(), reader: vector.reader.clone() };
        let (count, valid, absent) = decode_cells(&mut vector)?;
        match &valid {
            _ if count == 0 => (0..vector.rows.len()).for_each(|_| all.push(&[])),
            None => text::decode(&mut vector.reader, count, &mut all)?,
            Some(valid) => {
                // Expand the offsets of the valid cells to all cells. Cells without a value become empty strings.
                let start = all.offsets.len();
                text::decode(&mut vector.reader, count, &mut all)?;
                let some = all.offsets.split_off(start);
                let mut next = 0;
                let mut end = all.offsets.last().copied().unwrap_or(0);
                for cell in valid {
                    if cell {
                        end = some[next];
                        next += 1;
                    }
                    all.offsets.push(end);
                }
            }
        }
        cells.push(&vector, valid, absent)?;
    }
    Ok(all)
}

impl CellBitmaps {
    /// Records the bitmaps of a vector. Fails unless the vector has been read to its end.
    fn push(&mut self, vector: &Vector<'_>, valid: Bits, absent: Bits) -> Result<(), Corrupt> {
        vector.reader.expect_end()?;
        if self.rest.is_empty() && valid.is_none() && absent.is_none() {
            self.plain += vector.rows.len();
        } else {
            self.rest.push((vector.rows.len(), valid, absent));
        }
        Ok(())
    }

    /// Returns a bitmap of the cells that have a value, or `None` if all do.
    pub(super) fn valid(&self) -> Bits {
        self.concat(|(_, valid, _)| valid.as_ref(), true)
    }

    /// Returns a bitmap of the absent cells, or `None` if there are none.
    fn absent(&self) -> Bits {
        self.concat(|(.., absent)| absent.as_ref(), false)
    }

    /// Builds a bitmap for all decoded rows by concatenating the bitmap that `bits` selects from each vector. A vector
    /// without one contributes `default` for each row. Returns `None` if no vector has one.
    fn concat(&self, bits: impl Fn(&(usize, Bits, Bits)) -> Option<&BooleanBuffer>, default: bool) -> Bits {
        if self.rest.iter().all(|vector| bits(vector).is_none()) {
            return None;
        }
        let mut all = arrow::array::BooleanBufferBuilder::new(ROWS_MAX);
        all.append_n(self.plain, default);
        for vector in &self.rest {
            match bits(vector) {
                Some(bits) => all.append_buffer(bits),
                None => all.append_n(vector.0, default),
            }
        }
        Some(all.finish())
    }
}

fn build_array(
    values: DecodedValues,
    nulls: Option<NullBuffer>,
    data_type: DataType,
    precision: Precision,
) -> Result<ArrayRef, Corrupt> {
    let refused = |_| Corrupt::damaged(ERROR_CONTEXT, "invalid text or binary values");
    Ok(match values {
        DecodedValues::Fixed(buffer, count) => {
            let arrow = data_type.arrow(precision);
            let data = ArrayData::builder(arrow).len(count).add_buffer(buffer).nulls(nulls).build();
            make_array(data.map_err(|_| Corrupt::damaged(ERROR_CONTEXT, "values do not form a valid Arrow array"))?)
        }
        DecodedValues::Bits(bits) => Arc::new(BooleanArray::new(bits, nulls)),
        DecodedValues::Text(text) => {
            let offsets = OffsetBuffer::new(ScalarBuffer::from(text.offsets));
            let bytes = Buffer::from_vec(text.bytes);
            if matches!(data_type, binary_types!()) {
                Arc::new(BinaryArray::try_new(offsets, bytes, nulls).map_err(refused)?)
            } else {
                Arc::new(StringArray::try_new(offsets, bytes, nulls).map_err(refused)?)
            }
        }
    })
}
