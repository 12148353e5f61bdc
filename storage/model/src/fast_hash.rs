//! A fast hasher for maps that are accessed for every row: names to series, sids to series, and names within a batch.
//!
//! The standard library's SipHash takes about twenty nanoseconds for a name of ten bytes, and this one takes two.
//! Clients choose the names, so the hash is keyed with a secret random seed for each process. As with the standard
//! hasher, nothing may depend on the order of a map's entries.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::OnceLock;

/// A hash map with a fast hasher, for hot paths.
pub type FastMap<K, V> = HashMap<K, V, FastHashState>;

/// Builds [`FastHasher`]s. All hashers of a process share one random seed.
#[derive(Clone, Copy, Debug)]
pub struct FastHashState {
    seed: u64,
}

impl Default for FastHashState {
    fn default() -> Self {
        static SEED: OnceLock<u64> = OnceLock::new();
        Self { seed: *SEED.get_or_init(|| RandomState::new().hash_one(0_u8)) }
    }
}

impl BuildHasher for FastHashState {
    type Hasher = FastHasher;

    #[inline]
    fn build_hasher(&self) -> FastHasher {
        FastHasher { state: self.seed, seed: self.seed }
    }
}

/// A hasher that folds 16 bytes at a time with one wide multiplication, as wyhash and foldhash do.
#[derive(Clone, Copy, Debug)]
pub struct FastHasher {
    state: u64,
    seed: u64,
}

/// An odd constant without a pattern (the first bits of the golden ratio) that mixes the input's length into the hash.
const LENGTH_KEY: u64 = 0x9e37_79b9_7f4a_7c15;
/// An odd constant without a pattern (the first bits of pi) that is mixed into the hash of an integer.
const NUMBER_KEY: u64 = 0x243f_6a88_85a3_08d3;

/// Returns the XOR of both halves of the 128-bit product, so that every bit of either factor affects every bit of the
/// result.
#[inline]
fn fold(a: u64, b: u64) -> u64 {
    let product = u128::from(a) * u128::from(b);
    product as u64 ^ (product >> 64) as u64
}

#[inline]
fn read_u64(bytes: &[u8], at: usize) -> u64 {
    bytes.get(at..).and_then(|rest| rest.first_chunk()).map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

#[inline]
fn read_u32(bytes: &[u8], at: usize) -> u64 {
    bytes.get(at..).and_then(|rest| rest.first_chunk()).map_or(0, |bytes| u32::from_le_bytes(*bytes).into())
}

impl Hasher for FastHasher {
    #[inline]
    fn finish(&self) -> u64 {
        self.state
    }

    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        let length = bytes.len();
        let mut state = self.state ^ (length as u64).wrapping_mul(LENGTH_KEY);
        let mut at = 0;
        while length - at > 16 {
            state = fold(read_u64(bytes, at) ^ state, read_u64(bytes, at + 8) ^ self.seed);
            at += 16;
        }
        // Hash the remaining bytes, at most 16. The two reads may overlap.
        let (low, high) = match length - at {
            0 => (0, 0),
            1..=3 => {
                let (first, middle, last) = (bytes[at], bytes[at + (length - at) / 2], bytes[length - 1]);
                (u64::from(first) | u64::from(middle) << 8, u64::from(last))
            }
            4..=7 => (read_u32(bytes, at), read_u32(bytes, length - 4)),
            _ => (read_u64(bytes, at), read_u64(bytes, length - 8)),
        };
        self.state = fold(low ^ state, high ^ self.seed ^ LENGTH_KEY);
    }

    #[inline]
    fn write_u8(&mut self, number: u8) {
        self.write_u64(number.into());
    }

    #[inline]
    fn write_u32(&mut self, number: u32) {
        self.write_u64(number.into());
    }

    #[inline]
    fn write_u64(&mut self, number: u64) {
        self.state = fold(self.state ^ number, self.seed ^ NUMBER_KEY);
    }

    #[inline]
    fn write_usize(&mut self, number: usize) {
        self.write_u64(number as u64);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn every_byte_affects_the_hash() {
        let state = FastHashState::default();
        let mut hashes = HashSet::new();
        let mut names = 0;
        for length in 0..40 {
            let name = vec![b'a'; length];
            assert!(hashes.insert(state.hash_one(&name)));
            names += 1;
            for at in 0..length {
                for byte in [b'b', b'A', 0, 0xff] {
                    let mut other = name.clone();
                    other[at] = byte;
                    assert!(hashes.insert(state.hash_one(&other)), "{length} {at} {byte}");
                    names += 1;
                }
            }
        }
        assert_eq!(hashes.len(), names);
    }

    #[test]
    fn sequential_names_spread_over_all_bits() {
        let state = FastHashState::default();
        let mut low = vec![0_u32; 1024];
        let mut high = vec![0_u32; 128];
        for number in 0..100_000 {
            let hash = state.hash_one(format!("host_{number}").as_str());
            low[hash as usize % 1024] += 1;
            high[(hash >> 57) as usize] += 1;
        }
        assert!(low.iter().all(|count| (40..200).contains(count)), "{low:?}");
        assert!(high.iter().all(|count| (600..1000).contains(count)), "{high:?}");
        let sids: HashSet<u64> = (0..100_000_u32).map(|sid| state.hash_one(sid) >> 32).collect();
        assert!(sids.len() > 99_000, "{}", sids.len());
    }
}
