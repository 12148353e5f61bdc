//! Decodes the keys of a block. Measurements usually arrive at a fixed interval, in which case keys are computed
//! instead of decoded.
//!
//! Start reading at [`decode_keys`].

use std::borrow::Cow;
use std::ops::{Range, RangeInclusive};

use crate::codec::column::{CellBitmaps, ERROR_CONTEXT, Vector, decompress_column, fill_fixed, vectors_of};
use crate::codec::{Corrupt, int};

/// The keys of some or all rows of a block, indexed by row number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Keys {
    /// Evenly spaced keys.
    Even {
        /// The key of the first row.
        first: i64,
        /// The difference between consecutive keys. It is never negative.
        step: i64,
        /// The number of rows.
        rows: usize,
    },
    /// Individually decoded keys.
    Decoded {
        /// The row number of the first decoded key.
        start: usize,
        /// The keys of row `start` and the following rows.
        keys: Vec<i64>,
    },
}

/// The default holds no keys.
impl Default for Keys {
    fn default() -> Self {
        Self::Decoded { start: 0, keys: Vec::new() }
    }
}

impl Keys {
    /// Returns the range of rows whose keys are available.
    #[must_use]
    pub fn rows(&self) -> Range<usize> {
        match self {
            Self::Even { rows, .. } => 0..*rows,
            Self::Decoded { start, keys } => *start..*start + keys.len(),
        }
    }

    /// Returns the key of a row.
    ///
    /// # Panics
    ///
    /// If the key of that row was not decoded.
    #[must_use]
    pub fn at(&self, row: usize) -> i64 {
        match self {
            Self::Even { first, step, rows } => {
                assert!(row < *rows, "row {row} is outside a block of {rows} rows");
                // This can wrap only if the stored bytes are damaged.
                first.wrapping_add(step.wrapping_mul(row as i64))
            }
            Self::Decoded { start, keys } => keys[row - start],
        }
    }

    /// Returns the first of `rows` whose key makes `before` false, by binary search. The keys must ascend. If only a
    /// range of keys was decoded, `before` counts as true below that range and as false above it.
    pub fn partition_point(&self, rows: Range<usize>, before: impl Fn(i64) -> bool) -> usize {
        let known = self.rows();
        let mut low = rows.start.max(known.start);
        let mut high = rows.end.min(known.end);
        if low >= high {
            return rows.start.max(known.start.min(rows.end));
        }
        while low < high {
            let middle = low + (high - low) / 2;
            if before(self.at(middle)) { low = middle + 1 } else { high = middle }
        }
        low
    }

    /// Returns the first row after `at` whose key is greater than `last`, or `end` if there is none before `end`. The
    /// keys must ascend. The search starts near `at`.
    #[must_use]
    pub fn first_row_after(&self, at: usize, end: usize, last: i64) -> usize {
        match self {
            Self::Even { step, .. } => {
                let ahead = last.saturating_sub(self.at(at));
                let more = ahead.checked_div(*step).map_or(end, |more| usize::try_from(more).unwrap_or(0));
                at.saturating_add(1).saturating_add(more).min(end)
            }
            Self::Decoded { start, keys } => at + 1 + run_length(&keys[at + 1 - start..end - start], last),
        }
    }

    /// Returns the keys of `rows`.
    ///
    /// # Panics
    ///
    /// If the keys of these rows were not decoded.
    #[must_use]
    pub fn slice(&self, rows: Range<usize>) -> Cow<'_, [i64]> {
        match self {
            Self::Even { first, step, rows: total } => {
                assert!(rows.end <= *total, "rows {rows:?} are outside a block of {total} rows");
                Cow::Owned(rows.map(|row| first.wrapping_add(step.wrapping_mul(row as i64))).collect())
            }
            Self::Decoded { start, keys } => Cow::Borrowed(&keys[rows.start - start..rows.end - start]),
        }
    }
}

/// Decodes a column of `total` keys that [`crate::codec::encode_longs`] wrote. If `range` is given, the keys must
/// ascend over the whole column, and keys outside the range may be left undecoded.
///
/// # Errors
///
/// If the bytes are not such a column in a supported format.
///
/// # Panics
///
/// If `total` exceeds [`crate::codec::ROWS_MAX`].
pub(crate) fn decode_keys(bytes: &[u8], total: usize, range: Option<RangeInclusive<i64>>) -> Result<Keys, Corrupt> {
    let bytes = decompress_column(bytes, total, &(0..total))?;
    let vectors = vectors_of(&bytes, total, &(0..total))?;
    if let Some((first, step)) = even_spacing(&vectors) {
        return Ok(Keys::Even { first, step, rows: total });
    }
    let some = range.map_or(0..vectors.len(), |range| overlapping_vectors(&vectors, &range));
    let vectors = &vectors[some];
    let mut keys = vec![0; vectors.iter().map(|vector| vector.rows.len()).sum()];
    let mut cells = CellBitmaps::default();
    let all = keys.len();
    fill_fixed(vectors, &mut cells, int::decode_first, (&mut keys, all))?;
    if cells.valid().is_some() {
        return Err(Corrupt::damaged(ERROR_CONTEXT, "a key is NULL"));
    }
    Ok(Keys::Decoded { start: vectors.first().map_or(0, |vector| vector.rows.start), keys })
}

/// Returns the first key and the step, if the encodings of the vectors show that all keys are evenly spaced.
fn even_spacing(vectors: &[Vector<'_>]) -> Option<(i64, i64)> {
    let mut known: Option<(i64, i64)> = None;
    for vector in vectors {
        let (first, step) = int::even_spacing(vector.plain_values()?)?;
        match known {
            None => known = Some((first, step)),
            Some((start, steps)) => {
                let rows = i64::try_from(vector.rows.start).ok()?;
                let goes_on = start.checked_add(steps.checked_mul(rows)?)? == first;
                if !goes_on || (step != steps && vector.rows.len() > 1) {
                    return None;
                }
            }
        }
    }
    let last = i64::try_from(vectors.last()?.rows.end - 1).ok()?;
    known.filter(|(first, step)| {
        *step >= 0 && step.checked_mul(last).is_some_and(|way| first.checked_add(way).is_some())
    })
}

/// Returns the indices of the vectors that may hold keys in `range`. The keys must ascend.
fn overlapping_vectors(vectors: &[Vector<'_>], range: &RangeInclusive<i64>) -> Range<usize> {
    let firsts: Option<Vec<i64>> = vectors.iter().map(|vector| int::first(vector.plain_values()?)).collect();
    let Some(firsts) = firsts else { return 0..vectors.len() };
    // The last key of a vector may equal the first key of the next.
    let start = firsts.partition_point(|first| first < range.start()).saturating_sub(1);
    start..firsts.partition_point(|first| first <= range.end()).max(start)
}

/// Returns how many of the ascending `keys` are at most `last`. The search gallops from the start, because time windows
/// are usually short.
fn run_length(keys: &[i64], last: i64) -> usize {
    let mut step = 8;
    let mut low = 0;
    loop {
        let high = (low + step).min(keys.len());
        if high == keys.len() || keys[high - 1] > last {
            return low + keys[low..high].partition_point(|key| *key <= last);
        }
        low = high;
        step *= 2;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_runs_are_found() {
        let keys: Vec<i64> = (0..1000).collect();
        for last in [-1, 0, 6, 7, 8, 9, 100, 998, 999, 5000] {
            assert_eq!(run_length(&keys, last) as i64, (last + 1).clamp(0, 1000), "up to {last}");
        }
    }

    /// Encodes `keys` as a column.
    fn encode_keys(keys: &[i64]) -> Vec<u8> {
        let mut bytes = Vec::new();
        crate::codec::encode_longs(keys, &mut bytes);
        bytes
    }

    #[test]
    fn even_spacing_is_detected() {
        for rows in [1, 2, 3, 5, 1000, 1024, 1025, 1026, 4096] {
            for step in [0, 1, 10_000] {
                let keys: Vec<i64> = (0..rows).map(|row| 1_451_606_400_000 + row * step).collect();
                let found = decode_keys(&encode_keys(&keys), keys.len(), None).expect("keys");
                assert_eq!(found.slice(0..keys.len()), keys, "{rows} rows, {step} ticks");
                let even = matches!(found, Keys::Even { .. });
                // For very few keys, the encoder may not choose delta encoding.
                assert!(even || rows < 10 || rows == 1026, "{rows} rows, {step} ticks");
                for at in [0, keys.len() / 2, keys.len() - 1] {
                    let mut keys = keys.clone();
                    keys[at..].iter_mut().for_each(|key| *key += 1);
                    let found = decode_keys(&encode_keys(&keys), keys.len(), None).expect("keys");
                    assert_eq!(found.slice(0..keys.len()), keys, "{rows} rows, {step} ticks, off at {at}");
                }
            }
        }
        for odd in [vec![i64::MIN, -1, i64::MAX - 1], vec![9, 8, 7, 6], vec![i64::MAX; 1025]] {
            let found = decode_keys(&encode_keys(&odd), odd.len(), None).expect("keys");
            assert_eq!(found.slice(0..odd.len()), odd);
        }
    }

    #[test]
    fn only_vectors_of_the_range_are_decoded() {
        // The keys are unevenly spaced, and repeat across vector boundaries.
        let keys: Vec<i64> = (0..4096_i64).map(|row| row / 2 * 10 + row * row % 7).collect();
        let mut keys = keys;
        keys.sort_unstable();
        let bytes = encode_keys(&keys);
        for (min, max) in
            [(0, 0), (5115, 5125), (5120, 5120), (10_230, 10_250), (-9, -1), (30_000, 40_000), (0, 1 << 40)]
        {
            let found = decode_keys(&bytes, keys.len(), Some(min..=max)).expect("keys");
            let start = found.partition_point(0..keys.len(), |key| key < min);
            let end = found.partition_point(0..keys.len(), |key| key <= max);
            let expected = keys.partition_point(|key| *key < min)..keys.partition_point(|key| *key <= max);
            if expected.is_empty() {
                assert!(end <= start, "{min} to {max}");
            } else {
                assert_eq!((start, end), (expected.start, expected.end), "{min} to {max}");
                assert_eq!(*found.slice(expected.clone()), keys[expected], "{min} to {max}");
            }
            let vectors = found.rows().len().div_ceil(1024);
            assert!(vectors <= 2 || max - min > 100, "{min} to {max} takes {vectors} vectors");
        }
    }

    #[test]
    fn computed_keys_match_decoded_keys() {
        for (first, step) in [(-50, 7), (1_451_606_400_000, 10_000), (5, 1), (9, 0)] {
            let keys: Vec<i64> = (0..100).map(|row| first + row * step).collect();
            let even = Keys::Even { first, step, rows: 100 };
            let each = Keys::Decoded { start: 0, keys: keys.clone() };
            assert_eq!(*even.slice(3..100), keys[3..]);
            for bound in (-3..110 * step.max(1)).step_by(3).map(|ahead| first + ahead) {
                let before = |key| key < bound;
                assert_eq!(
                    even.partition_point(10..90, before),
                    each.partition_point(10..90, before),
                    "{bound} of {first}+{step}"
                );
                for at in [0, 1, 57, 98, 99] {
                    if keys[at] <= bound {
                        assert_eq!(
                            even.first_row_after(at, 100, bound),
                            each.first_row_after(at, 100, bound),
                            "{bound} of {first}+{step}"
                        );
                    }
                }
            }
        }
    }

    #[test]
    fn undecoded_keys_count_as_out_of_range() {
        let some = Keys::Decoded { start: 40, keys: (40..60).collect() };
        assert_eq!(some.partition_point(0..100, |key| key < 45), 45);
        assert_eq!(some.partition_point(0..100, |key| key < 40), 40);
        assert_eq!(some.partition_point(0..100, |key| key <= 59), 60);
        assert_eq!(some.partition_point(0..30, |key| key < 45), 30);
        assert_eq!(some.partition_point(70..80, |key| key < 45), 70);
        let none = Keys::Decoded { start: 40, keys: Vec::new() };
        assert_eq!((none.partition_point(0..100, |_| true), none.partition_point(0..100, |_| false)), (40, 40));
    }
}
