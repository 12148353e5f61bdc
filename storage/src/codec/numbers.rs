//! Decodes numeric columns directly into reusable buffers, for aggregation. No Arrow array is built, and integers of
//! every width are returned as 64-bit values, as they are encoded.
//!
//! Start reading at [`NumberBuffer`].

use std::ops::Range;

use arrow::buffer::BooleanBuffer;
use model::DataType;

use crate::codec::bytes::Reader;
use crate::codec::column::{CellBitmaps, decompress_column, fill_fixed, vectors_of};
use crate::codec::{Corrupt, float, int};

/// A reusable buffer with the decoded values of some rows of one column. Cells without a value hold arbitrary data.
#[derive(Debug, Default)]
pub(crate) struct NumberBuffer<T> {
    /// The decoded values. Decoding works in groups of 1,024 rows, so this may hold more rows than [`decode_numbers`]
    /// was asked for.
    buffer: Vec<T>,
    /// The index range in `buffer` of the rows that [`decode_numbers`] was asked for.
    rows: Range<usize>,
    valid: Option<BooleanBuffer>,
}

impl<T> NumberBuffer<T> {
    /// Returns one value for each row that the last call of [`decode_numbers`] was asked for.
    pub(crate) fn values(&self) -> &[T] {
        &self.buffer[self.rows.clone()]
    }

    /// Returns a bitmap of the cells that have a value, or `None` if all do.
    pub(crate) fn valid(&self) -> Option<&BooleanBuffer> {
        self.valid.as_ref()
    }
}

/// A numeric type that a column can be decoded to.
pub(crate) trait Number: Copy + Default {
    /// Returns whether columns of `data_type` can be decoded to this type.
    fn supports(data_type: DataType) -> bool;
    /// Decodes the first `values.len()` of the `total` values in a vector.
    fn decode(reader: &mut Reader<'_>, total: usize, values: &mut [Self]) -> Result<(), Corrupt>;
}

/// Integer, timestamp and date columns can be decoded to `i64`, except BIGINT UNSIGNED, whose values may not fit.
impl Number for i64 {
    fn supports(data_type: DataType) -> bool {
        data_type.is_integer() && data_type != DataType::UBigInt
            || data_type.is_timestamp()
            || matches!(data_type, DataType::Date | DataType::Time(_))
    }
    fn decode(reader: &mut Reader<'_>, total: usize, values: &mut [Self]) -> Result<(), Corrupt> {
        int::decode_first(reader, total, values)
    }
}

impl Number for f32 {
    fn supports(data_type: DataType) -> bool {
        data_type == DataType::Float
    }
    fn decode(reader: &mut Reader<'_>, total: usize, values: &mut [Self]) -> Result<(), Corrupt> {
        float::decode(reader, total, values)
    }
}

impl Number for f64 {
    fn supports(data_type: DataType) -> bool {
        data_type == DataType::Double
    }
    fn decode(reader: &mut Reader<'_>, total: usize, values: &mut [Self]) -> Result<(), Corrupt> {
        float::decode(reader, total, values)
    }
}

/// Decodes `rows` of a column of `total` cells into `numbers`.
///
/// # Errors
///
/// If the bytes are not such a column in a supported format.
///
/// # Panics
///
/// If `rows` extends past `total`, or `total` exceeds [`crate::codec::ROWS_MAX`].
pub(crate) fn decode_numbers<T: Number>(
    bytes: &[u8],
    total: usize,
    rows: Range<usize>,
    numbers: &mut NumberBuffer<T>,
) -> Result<(), Corrupt> {
    let bytes = decompress_column(bytes, total, &rows)?;
    let vectors = vectors_of(&bytes, total, &rows)?;
    let many = vectors.iter().map(|vector| vector.rows.len()).sum();
    if numbers.buffer.len() < many {
        numbers.buffer.resize(many, T::default());
    }
    let mut cells = CellBitmaps::default();
    let from = rows.start - vectors.first().map_or(rows.start, |vector| vector.rows.start);
    fill_fixed(&vectors, &mut cells, T::decode, (&mut numbers.buffer[..many], from + rows.len()))?;
    numbers.rows = from..from + rows.len();
    numbers.valid = cells.valid().map(|valid| valid.slice(from, rows.len()));
    Ok(())
}

/// Copies `values` to the rows of `target` that are set in `valid`.
pub(super) fn spread_values<T: Copy>(mut values: &[T], valid: &BooleanBuffer, target: &mut [T]) {
    // With many NULLs, the stretches between them are too short to copy as slices.
    if values.len() < valid.len() - valid.len() / 8 {
        return valid.set_indices().zip(values).for_each(|(row, value)| target[row] = *value);
    }
    for (start, end) in valid.set_slices() {
        target[start..end].copy_from_slice(&values[..end - start]);
        values = &values[end - start..];
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, Float64Array, Int64Array};
    use proptest::prelude::*;

    use super::*;
    use crate::codec::encode_column;

    /// Generates values that suit each integer mode: constant, runs, few distinct, clustered, increasing, and random.
    fn generate_value(shape: usize, row: usize, noise: i64) -> i64 {
        let row = row as i64;
        match shape {
            0 => 7,
            1 => row / 90,
            2 => [7, -1_000_000_007, 123_456_789_012][noise.rem_euclid(3) as usize],
            3 => noise % 100 + if noise % 97 == 0 { 1 << 40 } else { 0 },
            4 => row * 1000 + noise % 5,
            5 => row * row + noise % 3,
            _ => noise,
        }
    }

    proptest! {
        /// Decoding a range of rows returns the original values, even though vectors are decoded only in part.
        #[test]
        fn partial_decode_matches_original_values(
            shape in 0..7_usize, noise in prop::collection::vec(any::<i64>(), 1..2500), null in 0..3_usize,
            (from, to) in (0..2500_usize, 0..2500_usize), digits in prop::bool::ANY,
        ) {
            let total = noise.len();
            let rows = from.min(to).min(total - 1)..from.max(to).min(total - 1) + 1;
            let longs: Vec<i64> =
                noise.iter().enumerate().map(|(row, noise)| generate_value(shape, row, *noise)).collect();
            let has = |row: usize| null == 0 || !row.is_multiple_of(50);
            let some = |row: usize| has(row).then(|| longs[row]);
            let array: ArrayRef = Arc::new((0..total).map(some).collect::<Int64Array>());
            let mut bytes = Vec::new();
            encode_column(&array, DataType::BigInt, None, &mut bytes);
            let mut numbers = NumberBuffer::<i64>::default();
            decode_numbers(&bytes, total, rows.clone(), &mut numbers).unwrap();
            for (row, found) in rows.clone().zip(numbers.values()) {
                prop_assert!(!has(row) || *found == longs[row], "row {row} of {total}: {found}");
            }

            let double = |row: usize|
                if digits { longs[row] as f64 / 100.0 } else { f64::from_bits(noise[row] as u64) };
            let array: ArrayRef =
                Arc::new((0..total).map(|row| has(row).then(|| double(row))).collect::<Float64Array>());
            let mut bytes = Vec::new();
            encode_column(&array, DataType::Double, None, &mut bytes);
            let mut numbers = NumberBuffer::<f64>::default();
            decode_numbers(&bytes, total, rows.clone(), &mut numbers).unwrap();
            for (row, found) in rows.zip(numbers.values()) {
                prop_assert!(!has(row) || found.to_bits() == double(row).to_bits(), "row {row} of {total}: {found}");
            }
        }
    }
}
