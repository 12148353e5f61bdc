//! Encodes text and binary values. A vector with few distinct values uses a dictionary, and long text is compressed
//! with zstd.
//!
//! ```text
//! encoding u8
//!   0 CONSTANT    length varint | bytes
//!   1 DICTIONARY  entries varint | lengths as integers | blob | codes as integers
//!   2 PLAIN       lengths as integers | blob
//! blob = kind u8 (0 uncompressed, 1 zstd) | stored length varint | bytes
//! ```

use std::cell::RefCell;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

use zstd::bulk::{Compressor, Decompressor};

use crate::codec::bytes::{Reader, put_varint};
use crate::codec::coding::LightEncoding;
use crate::codec::{Coding, Corrupt, VECTOR_BYTES_MAX, VECTOR_ROWS, int};

const CONSTANT: u8 = 0;
const DICTIONARY: u8 = 1;
const PLAIN: u8 = 2;

const STORED: u8 = 0;
const ZSTD: u8 = 1;
/// The minimum size of a blob for which a zstd frame is worth its overhead.
const ZSTD_BYTES_MIN: usize = 256;
/// The maximum number of entries in a text dictionary.
const DICTIONARY_MAX: usize = 256;

thread_local! {
    // A zstd context takes several hundred kilobytes, so create one per thread rather than per vector.
    static COMPRESSOR: RefCell<Option<(i32, Compressor<'static>)>> = const { RefCell::new(None) };
    static DECOMPRESSOR: RefCell<Option<Decompressor<'static>>> = const { RefCell::new(None) };
}

/// Variable-length values in Arrow's layout: value i is `bytes[offsets[i]..offsets[i + 1]]`.
#[derive(Debug)]
pub(super) struct Values {
    /// The start of each value, followed by the end of the last one.
    pub(super) offsets: Vec<i32>,
    /// The concatenated values.
    pub(super) bytes: Vec<u8>,
}

impl Values {
    /// Creates an empty list with capacity for `count` values.
    pub(super) fn with_capacity(count: usize) -> Self {
        let mut offsets = Vec::with_capacity(count + 1);
        offsets.push(0);
        Self { offsets, bytes: Vec::new() }
    }

    /// Appends one value.
    pub(super) fn push(&mut self, value: &[u8]) {
        self.bytes.extend_from_slice(value);
        self.offsets.push(self.bytes.len() as i32);
    }

    /// Returns the number of values.
    pub(super) fn count(&self) -> usize {
        self.offsets.len() - 1
    }

    /// Returns the position of a value in `bytes`.
    #[inline]
    pub(super) fn range(&self, index: usize) -> std::ops::Range<usize> {
        self.offsets[index] as usize..self.offsets[index + 1] as usize
    }

    /// Appends the entries with these `codes`. Returns `None` if they are too large for that many `vectors`.
    pub(super) fn push_entries(&mut self, mut entries: Self, codes: &[i64], vectors: usize) -> Option<()> {
        /// Values up to this size are copied with one move of fixed size, whose excess the next value overwrites.
        const SHORT_BYTES: usize = 32;
        let total: usize = codes.iter().map(|code| entries.range(*code as usize).len()).sum();
        if total > vectors * VECTOR_BYTES_MAX {
            return None;
        }
        let mut end = self.bytes.len();
        self.bytes.resize(end + total + SHORT_BYTES, 0);
        entries.bytes.extend([0; SHORT_BYTES]);
        let bytes = &mut self.bytes[..];
        self.offsets.extend(codes.iter().map(|code| {
            let entry = entries.range(*code as usize);
            bytes[end..end + SHORT_BYTES].copy_from_slice(&entries.bytes[entry.start..entry.start + SHORT_BYTES]);
            if entry.len() > SHORT_BYTES {
                bytes[end..end + entry.len()].copy_from_slice(&entries.bytes[entry.clone()]);
            }
            end += entry.len();
            end as i32
        }));
        self.bytes.truncate(end);
        Some(())
    }
}

/// Encodes at most [`VECTOR_ROWS`] text or binary values and appends them to `out`.
pub(super) fn encode(values: &[&[u8]], coding: Coding, out: &mut Vec<u8>) {
    let total: usize = values.iter().map(|value| value.len()).sum();
    assert!(total <= VECTOR_BYTES_MAX, "a vector has {total} bytes of text: the block should have been split");
    let level = coding.text_zstd_level();
    if coding.light == LightEncoding::Off {
        out.push(PLAIN);
        return encode_list(values, level, out);
    }
    if let Some(first) = values.first()
        && values.iter().all(|value| value == first)
    {
        out.push(CONSTANT);
        put_varint(out, first.len() as u64);
        out.extend_from_slice(first);
        return;
    }
    if let Some((entries, codes)) = build_dictionary(values) {
        let bytes: usize = entries.iter().map(|entry| entry.len() + 1).sum();
        if bytes + values.len() < total + values.len() / 2 {
            out.push(DICTIONARY);
            put_varint(out, entries.len() as u64);
            encode_list(&entries, level, out);
            int::encode(&codes, out);
            return;
        }
    }
    out.push(PLAIN);
    encode_list(values, level, out);
}

/// Decodes `count` values that [`encode`] wrote, and appends them to `values`.
pub(super) fn decode(reader: &mut Reader<'_>, count: usize, values: &mut Values) -> Result<(), Corrupt> {
    if reader.rest().first() == Some(&PLAIN) {
        reader.u8()?;
        return decode_list(reader, count, values);
    }
    let mut entries = Values::with_capacity(1);
    let mut codes = [0; VECTOR_ROWS];
    let codes = codes.get_mut(..count).ok_or_else(|| reader.damaged("a vector is too long"))?;
    decode_codes(reader, &mut entries, codes)?;
    values.push_entries(entries, codes, 1).ok_or_else(|| reader.damaged("a vector of text is too large"))
}

/// Appends the dictionary of a vector to `entries`, and fills `codes` with the index of each value in `entries`.
pub(super) fn decode_codes(reader: &mut Reader<'_>, entries: &mut Values, codes: &mut [i64]) -> Result<(), Corrupt> {
    let first = entries.count() as i64;
    match reader.u8()? {
        CONSTANT => {
            let length = reader.varint_up_to(VECTOR_BYTES_MAX)?;
            entries.push(reader.take(length)?);
            codes.fill(first);
        }
        DICTIONARY => {
            let count = reader.varint_up_to(DICTIONARY_MAX)?;
            decode_list(reader, count, entries)?;
            int::decode(reader, codes)?;
            if codes.iter().fold(0, |signs, code| signs | code | (count as i64 - 1).wrapping_sub(*code)) < 0 {
                return Err(reader.damaged("a dictionary code is out of range"));
            }
            codes.iter_mut().for_each(|code| *code += first);
        }
        PLAIN => {
            decode_list(reader, codes.len(), entries)?;
            codes.iter_mut().zip(first..).for_each(|(code, index)| *code = index);
        }
        found => return Err(Corrupt::Encoding { place: "text vector", found }),
    }
    Ok(())
}

/// Returns the name of the encoding that `bytes` use.
pub(super) fn describe(bytes: &[u8]) -> String {
    match bytes {
        [CONSTANT, ..] => "constant".to_owned(),
        [DICTIONARY, ..] => "dictionary".to_owned(),
        [PLAIN, ..] => "plain".to_owned(),
        _ => "unknown".to_owned(),
    }
}

/// A fast, non-cryptographic hasher. Deliberate collisions are harmless, because the table has at most
/// [`DICTIONARY_MAX`] entries.
#[derive(Default)]
struct FoldHasher(u64);

impl Hasher for FoldHasher {
    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks::<8>();
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        for word in words.iter().chain([&last]) {
            let product = u128::from(self.0 ^ u64::from_le_bytes(*word)) * 0x9e37_79b9_7f4a_7c15;
            self.0 = product as u64 ^ (product >> 64) as u64;
        }
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// Returns the distinct values in order of appearance and the code of each value, or `None` if there are too many
/// distinct values.
fn build_dictionary<'a>(values: &[&'a [u8]]) -> Option<(Vec<&'a [u8]>, Vec<i64>)> {
    let most = DICTIONARY_MAX.min(values.len() / 2);
    let mut index: HashMap<&[u8], i64, BuildHasherDefault<FoldHasher>> = HashMap::default();
    let mut entries = Vec::new();
    let mut codes = Vec::with_capacity(values.len());
    for value in values {
        let next = entries.len() as i64;
        let code = *index.entry(value).or_insert(next);
        if code == next {
            if entries.len() == most {
                return None;
            }
            entries.push(*value);
        }
        codes.push(code);
    }
    Some((entries, codes))
}

fn encode_list(values: &[&[u8]], level: Option<i32>, out: &mut Vec<u8>) {
    let lengths: Vec<i64> = values.iter().map(|value| value.len() as i64).collect();
    int::encode(&lengths, out);
    let blob = values.concat();
    if blob.len() >= ZSTD_BYTES_MIN
        && let Some(packed) = level.and_then(|level| compress_smallest(&blob, level))
        && packed.len() < blob.len() - blob.len() / 8
    {
        out.push(ZSTD);
        put_varint(out, packed.len() as u64);
        out.extend_from_slice(&packed);
    } else {
        out.push(STORED);
        put_varint(out, blob.len() as u64);
        out.extend_from_slice(&blob);
    }
}

fn decode_list(reader: &mut Reader<'_>, count: usize, values: &mut Values) -> Result<(), Corrupt> {
    let mut lengths = [0; VECTOR_ROWS];
    let lengths = lengths.get_mut(..count).ok_or_else(|| reader.damaged("a vector is too long"))?;
    int::decode(reader, lengths)?;
    let base = values.bytes.len();
    let mut total = 0;
    for length in lengths {
        let length = usize::try_from(*length).ok().filter(|length| *length <= VECTOR_BYTES_MAX);
        total += length.ok_or_else(|| reader.damaged("the length of a text value is out of range"))?;
        if total > VECTOR_BYTES_MAX {
            return Err(reader.damaged("a vector of text is too large"));
        }
        values.offsets.push((base + total) as i32);
    }
    let kind = reader.u8()?;
    let stored = reader.varint_up_to(VECTOR_BYTES_MAX)?;
    let stored = reader.take(stored)?;
    match kind {
        STORED => values.bytes.extend_from_slice(stored),
        ZSTD => {
            let plain = decompress(stored, total).ok_or_else(|| reader.damaged("zstd decompression failed"))?;
            values.bytes.extend_from_slice(&plain);
        }
        found => return Err(Corrupt::Encoding { place: "text blob", found }),
    }
    if values.bytes.len() == base + total {
        Ok(())
    } else {
        Err(reader.damaged("text size does not match the stored value lengths"))
    }
}

/// Compresses `blob` at both `level` and level 1, and returns the smaller result. On text with little repetition, a
/// higher level can produce more bytes.
fn compress_smallest(blob: &[u8], level: i32) -> Option<Vec<u8>> {
    let wanted = compress(blob, level)?;
    if level <= 1 {
        return Some(wanted);
    }
    let quick = compress(blob, 1).filter(|quick| quick.len() < wanted.len());
    Some(quick.unwrap_or(wanted))
}

/// Compresses `bytes` with zstd. Returns `None` on failure, in which case the caller stores them uncompressed.
pub(super) fn compress(bytes: &[u8], level: i32) -> Option<Vec<u8>> {
    COMPRESSOR.with_borrow_mut(|compressor| {
        match compressor {
            Some((current_level, compressor)) if *current_level != level => {
                compressor.set_compression_level(level).ok()?;
                *current_level = level;
            }
            Some(_) => {}
            None => *compressor = Some((level, Compressor::new(level).ok()?)),
        }
        compressor.as_mut()?.1.compress(bytes).ok()
    })
}

/// Decompresses `bytes` to at most `length` bytes. Returns `None` if zstd rejects them.
pub(super) fn decompress(bytes: &[u8], length: usize) -> Option<Vec<u8>> {
    DECOMPRESSOR.with_borrow_mut(|decompressor| {
        if decompressor.is_none() {
            *decompressor = Decompressor::new().ok();
        }
        decompressor.as_mut()?.decompress(bytes, length).ok()
    })
}
