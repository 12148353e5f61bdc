//! Decodes a text column without expanding its dictionaries. A condition or a group is then decided once for each
//! distinct value, and only the rows that pass are copied.

use std::cell::RefCell;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, StringArray};
use arrow::buffer::{BooleanBuffer, NullBuffer, OffsetBuffer};

use crate::codec::bytes::Reader;
use crate::codec::column::{CellBitmaps, decompress_column, fill_fixed, vectors_of};
use crate::codec::{Corrupt, text};

/// Some rows of a text column.
pub(crate) struct CodedTexts {
    /// The dictionaries of all vectors, after an empty entry.
    entries: text::Values,
    /// The entry of each row. That of a NULL is arbitrary.
    codes: Vec<i64>,
    valid: Option<BooleanBuffer>,
}

impl CodedTexts {
    /// Decodes `rows` of a column of `total` cells.
    pub(crate) fn decode(bytes: &[u8], total: usize, rows: Range<usize>) -> Result<Self, Corrupt> {
        let bytes = decompress_column(bytes, total, &rows)?;
        let vectors = vectors_of(&bytes, total, &rows)?;
        let count = vectors.iter().map(|vector| vector.rows.len()).sum();
        let mut codes = vec![0; count];
        let mut cells = CellBitmaps::default();
        let entries = RefCell::new(text::Values::with_capacity(1));
        entries.borrow_mut().push(&[]);
        let decode = |reader: &mut Reader<'_>, _, codes: &mut [i64]| {
            text::decode_codes(reader, &mut entries.borrow_mut(), codes)
        };
        fill_fixed(&vectors, &mut cells, decode, (&mut codes, count))?;
        let from = rows.start - vectors.first().map_or(rows.start, |vector| vector.rows.start);
        codes.truncate(from + rows.len());
        codes.drain(..from);
        Ok(Self {
            entries: entries.into_inner(),
            codes,
            valid: cells.valid().map(|valid| valid.slice(from, rows.len())),
        })
    }

    /// Gives each stretch of equal texts in an array an entry.
    pub(crate) fn from_array(texts: &StringArray) -> Self {
        Self::from_values(texts.iter().map(Option::unwrap_or_default), texts.nulls().map(NullBuffer::inner))
    }

    /// Treats each integer as the text of its eight bytes, in little-endian order.
    pub(crate) fn from_integers(values: &[i64], valid: Option<&BooleanBuffer>) -> Self {
        let model::TimeRange { min, max } = model::TimeRange::covering(values.iter().copied());
        if max.abs_diff(min) >= values.len() as u64 {
            return Self::from_values(values.iter().map(|value| value.to_le_bytes()), valid);
        }
        Self {
            codes: values.iter().map(|value| value - min + 1).collect(),
            ..Self::from_values((min..=max).map(i64::to_le_bytes), valid)
        }
    }

    fn from_values<T: AsRef<[u8]> + Copy + PartialEq>(
        values: impl Iterator<Item = T>,
        valid: Option<&BooleanBuffer>,
    ) -> Self {
        let mut entries = text::Values::with_capacity(1);
        let mut last = None;
        entries.push(&[]);
        let encode = |value: T| {
            if last.replace(value) != Some(value) {
                entries.push(value.as_ref());
            }
            entries.count() as i64 - 1
        };
        let codes = values.map(encode).collect();
        Self { entries, codes, valid: valid.cloned() }
    }

    /// Returns the number of entries. Several of them may have the same value.
    pub(crate) fn count_entries(&self) -> usize {
        self.entries.count()
    }

    /// Returns the number of a row's entry, which is 0 for NULL.
    #[inline]
    pub(crate) fn code(&self, row: usize) -> usize {
        if self.valid.as_ref().is_none_or(|valid| valid.value(row)) { self.codes[row] as usize } else { 0 }
    }

    /// Returns the value of an entry.
    pub(crate) fn entry(&self, code: usize) -> Option<&[u8]> {
        (code > 0).then(|| &self.entries.bytes[self.entries.range(code)])
    }

    /// Returns a bitmap of the rows whose value passes `test`.
    pub(crate) fn test(&self, test: impl Fn(&[u8]) -> bool) -> BooleanBuffer {
        let passes: Vec<bool> =
            (0..self.entries.count()).map(|code| test(&self.entries.bytes[self.entries.range(code)])).collect();
        let mask = BooleanBuffer::collect_bool(self.codes.len(), |row| passes[self.codes[row] as usize]);
        self.valid.iter().fold(mask, |mask, valid| &mask & valid)
    }

    /// Returns the values of these rows.
    pub(crate) fn select(self, rows: impl Iterator<Item = usize> + Clone) -> Result<ArrayRef, Corrupt> {
        let nulls: Option<NullBuffer> =
            self.valid.as_ref().map(|valid| rows.clone().map(|row| valid.value(row)).collect());
        let codes: Vec<i64> = rows.map(|row| self.code(row) as i64).collect();
        let (mut values, invalid) =
            (text::Values::with_capacity(codes.len()), || Corrupt::damaged("text column", "invalid values"));
        values
            .push_entries(self.entries, &codes, self.codes.len().div_ceil(super::VECTOR_ROWS) + 1)
            .ok_or_else(invalid)?;
        let array = StringArray::try_new(OffsetBuffer::new(values.offsets.into()), values.bytes.into(), nulls);
        Ok(Arc::new(array.map_err(|_| invalid())?))
    }
}
