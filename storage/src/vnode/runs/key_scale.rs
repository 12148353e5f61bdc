//! Gives keys 64-bit codes that keep their order.
//!
//! The first bytes of a key would be a poor code, because keys such as URLs share long prefixes. So a sample of the
//! keys divides them into intervals. A code has the number of the key's interval, and then its position within it.

/// The most keys that a scale has besides the least and the greatest. The number of an interval must fit in a byte.
const SAMPLES_MAX: usize = 250;
/// A scale has at most one sample for so many rows, which keeps it small beside its index.
const ROWS_PER_SAMPLE: usize = if cfg!(test) { 16 } else { 1024 };
/// Keys that agree in so many bytes get the same code.
const KEY_BYTES_MAX: usize = 128;

/// Maps keys, which are compared as bytes, to codes. A greater key never gets a smaller code.
#[derive(Debug, Default)]
pub(crate) struct KeyScale {
    /// The ascending keys at which the intervals start.
    boundaries: Vec<Box<[u8]>>,
}

impl KeyScale {
    /// Returns the code of a key.
    pub(crate) fn encode(&self, key: &[u8]) -> u64 {
        let key = truncate(key);
        let interval = self.boundaries.partition_point(|boundary| **boundary <= *key);
        let Some(low) = interval.checked_sub(1).map(|previous| &self.boundaries[previous]) else { return 0 };
        let Some(high) = self.boundaries.get(interval) else { return u64::MAX };

        // The key lies between the boundaries, so it has their common prefix.
        let prefix = low.iter().zip(high).take_while(|(low, high)| low == high).count();
        let [low, key, high] = [low, key, high].map(|bytes| read_number(&bytes[prefix..]));
        let position = (key - low).unbounded_shl((high - low).leading_zeros());
        (interval as u64) << 56 | (position >> 72) as u64
    }
}

/// Collects the keys for a [`KeyScale`].
pub(crate) struct KeySampler {
    /// The number of keys from one sample to the next.
    stride: usize,
    count: usize,
    samples: Vec<Box<[u8]>>,
    least: Vec<u8>,
    greatest: Vec<u8>,
}

impl KeySampler {
    /// Creates a sampler for up to `rows` keys.
    pub(crate) fn new(rows: usize) -> Self {
        let stride = rows.div_ceil(SAMPLES_MAX).max(ROWS_PER_SAMPLE);
        Self { stride, count: 0, samples: Vec::new(), least: Vec::new(), greatest: Vec::new() }
    }

    pub(crate) fn add(&mut self, key: &[u8]) {
        let key = truncate(key);
        if self.count == 0 || *key < *self.least {
            key.clone_into(&mut self.least);
        }
        if *key > *self.greatest {
            key.clone_into(&mut self.greatest);
        }
        self.count += 1;
        if self.count.is_multiple_of(self.stride) && self.samples.len() < SAMPLES_MAX {
            self.samples.push(key.into());
        }
    }

    pub(crate) fn finish(self) -> KeyScale {
        let mut boundaries = self.samples;
        boundaries.extend([self.least.into(), self.greatest.into()]);
        boundaries.sort_unstable();
        boundaries.dedup();
        KeyScale { boundaries }
    }
}

fn truncate(key: &[u8]) -> &[u8] {
    &key[..key.len().min(KEY_BYTES_MAX)]
}

/// Reads up to 16 bytes as the leading digits of a number.
fn read_number(bytes: &[u8]) -> u128 {
    let mut digits = [0; 16];
    let length = bytes.len().min(digits.len());
    digits[..length].copy_from_slice(&bytes[..length]);
    u128::from_be_bytes(digits)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn build_scale(keys: &[Vec<u8>]) -> KeyScale {
        let mut sampler = KeySampler::new(keys.len());
        keys.iter().for_each(|key| sampler.add(key));
        sampler.finish()
    }

    fn keys() -> impl Strategy<Value = Vec<Vec<u8>>> {
        vec(vec(prop_oneof![Just(0), Just(1), Just(255)], 0..20), 0..100)
    }

    proptest! {
        #[test]
        fn codes_keep_the_order_of_any_keys(indexed in keys(), mut probes in keys()) {
            let scale = build_scale(&indexed);
            probes.extend(indexed);
            probes.sort();
            prop_assert!(probes.iter().map(|key| scale.encode(key)).is_sorted());
        }
    }

    #[test]
    fn an_outlier_does_not_hide_a_long_prefix() {
        let mut keys: Vec<_> =
            (0..2000).map(|n| format!("https://example.com/{}", n * 7 % 2000).into_bytes()).collect();
        keys.push(b"about:blank".to_vec());
        let scale = build_scale(&keys);
        let codes: std::collections::HashSet<_> = keys.iter().map(|key| scale.encode(key) >> 20).collect();
        assert!(codes.len() > 1900, "{} codes", codes.len());
    }
}
