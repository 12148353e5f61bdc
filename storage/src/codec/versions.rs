//! Encodes row versions. A version is an HLC timestamp: milliseconds << 16 | counter.
//!
//! ```text
//! format u8 = 3 | byte length of the milliseconds varint | milliseconds | counters     both as columns
//! format u8 = 5 | ranks in the run's dictionary of versions                           as a column
//! ```
//!
//! The two parts are stored separately because the counters are all 0 when rows arrive one by one, and would otherwise
//! add two bytes to each delta. The older format 1, a single column of whole timestamps, can still be read.

use std::ops::Range;

use model::command::COUNTER_BITS;

use crate::codec::bytes::{Reader, put_varint};
use crate::codec::{Corrupt, decode_longs, encode_longs};

const FORMAT_SPLIT: u8 = 3;
pub(crate) const FORMAT_RANKS: u8 = 5;
const ERROR_CONTEXT: &str = "versions";

/// Encodes at most [`crate::codec::ROWS_MAX`] row versions and appends them to `out`.
///
/// # Panics
///
/// If there are more versions.
pub(crate) fn encode_versions(versions: &[u64], out: &mut Vec<u8>) {
    let part = |extract: fn(u64) -> u64| {
        let part: Vec<i64> = versions.iter().map(|version| extract(*version) as i64).collect();
        let mut bytes = Vec::new();
        encode_longs(&part, &mut bytes);
        bytes
    };
    let millis = part(|version| version >> COUNTER_BITS);
    out.push(FORMAT_SPLIT);
    put_varint(out, millis.len() as u64);
    out.extend_from_slice(&millis);
    out.extend_from_slice(&part(|version| version & ((1 << COUNTER_BITS) - 1)));
}

/// Encodes the positions of row versions in a dictionary.
pub(crate) fn encode_ranks(ranks: &[i64]) -> Vec<u8> {
    let mut column = Vec::new();
    encode_longs(ranks, &mut column);
    [&[FORMAT_RANKS], &column[..]].concat()
}

/// Decodes `rows` of the `total` numbers that [`encode_versions`] or [`encode_ranks`] wrote.
///
/// # Errors
///
/// If the bytes are not versions in a supported format.
///
/// # Panics
///
/// If `rows` extends past `total`, or `total` exceeds [`crate::codec::ROWS_MAX`].
pub(crate) fn decode_versions(bytes: &[u8], total: usize, rows: Range<usize>) -> Result<Vec<u64>, Corrupt> {
    if bytes.first() != Some(&FORMAT_SPLIT) {
        return Ok(decode_longs(bytes.strip_prefix(&[FORMAT_RANKS]).unwrap_or(bytes), total, rows)?
            .into_iter()
            .map(|version| version as u64)
            .collect());
    }
    let mut reader = Reader::new(&bytes[1..], ERROR_CONTEXT);
    let length = reader.varint_up_to(bytes.len())?;
    let millis = decode_longs(reader.take(length)?, total, rows.clone())?;
    let counters = decode_longs(reader.rest(), total, rows)?;
    let joined = |(millis, counter): (i64, i64)| (millis as u64) << COUNTER_BITS | counter as u64;
    Ok(millis.into_iter().zip(counters).map(joined).collect())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn versions_round_trip(
            steps in prop::collection::vec(prop_oneof![Just(0_u64), Just(1), (0..9_u64).prop_map(|ms| ms << 16),
                any::<u64>()], 1..3000),
            cut in 0..3000_usize,
        ) {
            let mut version = 1_451_606_400_000 << COUNTER_BITS;
            let next = |step: &u64| {
                version = u64::wrapping_add(version, *step);
                version
            };
            let versions: Vec<u64> = steps.iter().map(next).collect();
            let rows = cut.min(versions.len() / 2)..versions.len();
            let mut bytes = Vec::new();
            encode_versions(&versions, &mut bytes);
            let found = decode_versions(&bytes, versions.len(), rows.clone());
            prop_assert_eq!(found.expect("they were written"), &versions[rows.clone()]);
            // The older format must still be readable.
            let whole: Vec<i64> = versions.iter().map(|version| *version as i64).collect();
            bytes.clear();
            encode_longs(&whole, &mut bytes);
            let found = decode_versions(&bytes, versions.len(), rows.clone());
            prop_assert_eq!(found.expect("they were written"), &versions[rows]);
        }

        #[test]
        fn arbitrary_bytes_never_panic(mut bytes in prop::collection::vec(any::<u8>(), 0..60), total in 1..2000_usize) {
            let _ = decode_versions(&bytes, total, 0..total);
            bytes.insert(0, FORMAT_SPLIT);
            let _ = decode_versions(&bytes, total, 0..total);
        }
    }

    /// Models the rows of one series that arrived every ten seconds, or in large batches.
    #[test]
    fn millisecond_steps_take_few_bits() {
        for (every, step, most) in [(1, 10_000, 900), (3, 4, 600)] {
            let version_at = |row: u64| (1_451_606_400_000 + row / every * step + row * row % 5) << COUNTER_BITS;
            let mut bytes = Vec::new();
            encode_versions(&(0..1024).map(version_at).collect::<Vec<_>>(), &mut bytes);
            assert!(bytes.len() <= most, "{} bytes", bytes.len());
        }
    }
}
