//! The inner loops of conditions and sums, written so that the compiler vectorizes them.

use arrow::buffer::{BooleanBuffer, Buffer};

use crate::codec::simd::vectorize;

/// The number of rows in one word of a bitmap.
const WORD_ROWS: usize = 64;

/// Returns a bitmap of the values that pass `test`.
pub(crate) fn test_values<T: Copy>(values: &[T], test: impl Fn(T) -> bool) -> BooleanBuffer {
    let (chunks, rest) = values.as_chunks::<WORD_ROWS>();
    let mut words = Vec::with_capacity(chunks.len() + 1);
    vectorize(
        #[inline(always)]
        || {
            for chunk in chunks {
                words.push(test_word(chunk, &test).to_le());
            }
        },
    );
    words.push(test_word(rest, &test).to_le());
    BooleanBuffer::new(Buffer::from_vec(words), 0, values.len())
}

#[inline(always)]
fn test_word<T: Copy>(values: &[T], test: &impl Fn(T) -> bool) -> u64 {
    let mut word = 0;
    for (bit, value) in values.iter().enumerate() {
        word |= u64::from(test(*value)) << bit;
    }
    word
}

/// Returns the exact sum of the values that are set in `mask`, or of all. There must be fewer than 2^32.
pub(crate) fn sum_longs(values: &[i64], mask: Option<&BooleanBuffer>) -> i128 {
    vectorize(
        #[inline(always)]
        || {
            let mut sum = SplitSum::default();
            match mask {
                None => values.iter().for_each(|value| sum.add(*value)),
                Some(mask) => {
                    for (chunk, word) in values.chunks(WORD_ROWS).zip(mask.bit_chunks().iter_padded()) {
                        for (bit, value) in chunk.iter().enumerate() {
                            sum.add(value & -((word >> bit & 1) as i64));
                        }
                    }
                }
            }
            sum.finish(values.len())
        },
    )
}

/// A sum of signed values that is kept in two halves, because vectors have no 128-bit addition. Each value counts as
/// its distance from `i64::MIN`.
#[derive(Default)]
struct SplitSum {
    high: u64,
    low: u64,
}

impl SplitSum {
    #[inline(always)]
    fn add(&mut self, value: i64) {
        let distance = (value as u64) ^ (1 << 63);
        self.high += distance >> 32;
        self.low += distance & 0xffff_ffff;
    }

    #[inline]
    fn finish(self, count: usize) -> i128 {
        (i128::from(self.high) << 32) + i128::from(self.low) - ((count as i128) << 63)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::simd::FORCE_PORTABLE;
    use crate::codec::{decode_longs, encode_longs};

    #[test]
    fn portable_and_avx2_kernels_agree_with_plain_loops() {
        for (is_portable, shift) in (0..64).flat_map(|shift| [(true, shift), (false, shift)]) {
            FORCE_PORTABLE.set(is_portable);
            let scramble = |row: i64| row.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_pow(3) >> shift;
            let (values, mut bytes): (Vec<i64>, _) = ((0..1024 + 7 * shift).map(scramble).collect(), Vec::new());
            encode_longs(&values, &mut bytes);
            assert_eq!(decode_longs(&bytes, values.len(), 0..values.len()).expect("valid bytes"), values);
            let mask = test_values(&values, |value| value < 0);
            assert!(mask.iter().eq(values.iter().map(|value| *value < 0)));
            let (values, mask) = (&values[3..], mask.slice(3, values.len() - 3));
            let wide = values.iter().map(|value| i128::from(*value));
            assert_eq!(sum_longs(values, None), wide.clone().sum::<i128>());
            assert_eq!(sum_longs(values, Some(&mask)), wide.filter(|value| *value < 0).sum::<i128>());
        }
    }
}
