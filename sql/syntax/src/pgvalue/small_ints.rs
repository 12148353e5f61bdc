//! A fast path for adjacent columns of small integers, such as gauges and counts. Their encoded values are copied from
//! a lookup table, row by row.
//!
//! In a large result, most of the time would otherwise go to dispatching on the type of each value. For these columns,
//! that is done once per batch.

use super::encode::ColumnEncoder;
use super::fast::{PREFIX_BYTES, SMALL_INT_CELLS};

/// Adjacent columns that are sent as text and contain only integers from 0 to 255, without NULLs.
pub(super) struct SmallIntColumns {
    /// The number of columns.
    width: usize,
    /// The values in row-major order.
    numbers: Vec<u8>,
}

impl SmallIntColumns {
    /// Collects the leading `columns` that contain only small integers. Returns `None` if there are fewer than two.
    pub(super) fn from_leading(columns: &[ColumnEncoder]) -> Option<Self> {
        let small: Vec<&[i64]> = columns.iter().map_while(ColumnEncoder::small_numbers).collect();
        let [first, _, ..] = small[..] else { return None };
        let width = small.len();
        let mut numbers = vec![0; width * first.len()];
        for (at, column) in small.iter().enumerate() {
            for (row, number) in numbers.chunks_exact_mut(width).zip(*column) {
                row[at] = *number as u8;
            }
        }
        Some(Self { width, numbers })
    }

    /// Returns the number of columns.
    pub(super) const fn width(&self) -> usize {
        self.width
    }

    /// Writes the lengths and values of a row to the start of `cells`. Returns the number of bytes written, or `None`
    /// if the buffer is too small.
    #[inline]
    pub(super) fn write(&self, row: usize, cells: &mut [u8]) -> Option<usize> {
        let mut end = 0;
        for number in &self.numbers[row * self.width..][..self.width] {
            // Always copy eight bytes, which is a single store. The next value overwrites the excess.
            *cells.get_mut(end..)?.first_chunk_mut()? = SMALL_INT_CELLS[usize::from(*number)];
            // The table entry has this length too, but computing it is faster than loading it.
            end += PREFIX_BYTES + 1 + usize::from(*number >= 10) + usize::from(*number >= 100);
        }
        Some(end)
    }
}
