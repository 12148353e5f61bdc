//! Bit-packing: stores integers with a fixed number of bits each, dropping the leading zeros.
//!
//! A full vector is packed as 16 interleaved lanes: value i is in lane i % 16, and each lane is a stream of 64 values.
//! Every step then applies the same shift to 16 adjacent values, which the compiler vectorises. A shorter vector is a
//! single stream of bits.

use crate::codec::bytes::Reader;
use crate::codec::{Corrupt, VECTOR_ROWS};

const LANES: usize = 16;

/// Packs at most [`VECTOR_ROWS`] values, each less than 2^`width`, into `ceil(len * width / 8)` bytes appended to
/// `out`.
pub(super) fn pack(values: &[u64], width: u32, out: &mut Vec<u8>) {
    if width == 0 {
        return;
    }
    match <&[u64; VECTOR_ROWS]>::try_from(values) {
        Ok(full) => pack_lanes(full, width as usize, out),
        Err(_) => pack_stream(values, width, out),
    }
}

/// Unpacks the first `values.len()` of the `total` values that [`pack`] wrote, reinterpreting their bits as signed
/// integers.
#[inline(always)]
pub(super) fn unpack(reader: &mut Reader<'_>, width: u32, total: usize, values: &mut [i64]) -> Result<(), Corrupt> {
    debug_assert!(values.len() <= total);
    if width > 64 || total > VECTOR_ROWS {
        return Err(reader.damaged("a bit width exceeds 64"));
    }
    if width == 0 {
        values.fill(0);
        return Ok(());
    }
    let packed = reader.take((total * width as usize).div_ceil(8))?;
    if total == VECTOR_ROWS {
        unpack_lanes(packed, width as usize, values);
    } else {
        unpack_stream(packed, width, values);
    }
    Ok(())
}

fn pack_lanes(values: &[u64; VECTOR_ROWS], width: usize, out: &mut Vec<u8>) {
    let mut words = [0_u64; VECTOR_ROWS];
    for (step, source) in values.as_chunks::<LANES>().0.iter().enumerate() {
        let word = step * width / 64;
        let shift = step * width % 64;
        let (low, high) = words[word * LANES..].split_at_mut(LANES);
        for (target, value) in low.iter_mut().zip(source) {
            *target |= value << shift;
        }
        if shift + width > 64 {
            for (target, value) in high[..LANES].iter_mut().zip(source) {
                *target |= value >> (64 - shift);
            }
        }
    }
    out.extend(words[..LANES * width].iter().flat_map(|word| word.to_le_bytes()));
}

#[inline(always)]
fn unpack_lanes(packed: &[u8], width: usize, values: &mut [i64]) {
    let words = packed.as_chunks::<8>().0.as_chunks::<LANES>().0;
    let (steps, rest) = values.as_chunks_mut::<LANES>();
    for (step, target) in steps.iter_mut().enumerate() {
        *target = unpack_step(words, width, step);
    }
    if !rest.is_empty() {
        rest.copy_from_slice(&unpack_step(words, width, steps.len())[..rest.len()]);
    }
}

/// Unpacks the 16 values that start at index `16 * step`. `words` holds 16 interleaved bit streams (lanes), and each
/// lane supplies one value. The result is built locally, because stores that might overlap `words` are not vectorized.
#[inline(always)]
fn unpack_step(words: &[[[u8; 8]; LANES]], width: usize, step: usize) -> [i64; LANES] {
    let mask = u64::MAX >> (64 - width);
    let word = step * width / 64;
    let shift = step * width % 64;
    let mut values = [0; LANES];
    for (value, low) in values.iter_mut().zip(&words[word]) {
        *value = (u64::from_le_bytes(*low) >> shift & mask) as i64;
    }
    if shift + width > 64 {
        for (value, high) in values.iter_mut().zip(&words[word + 1]) {
            *value |= (u64::from_le_bytes(*high) << (64 - shift) & mask) as i64;
        }
    }
    values
}

fn pack_stream(values: &[u64], width: u32, out: &mut Vec<u8>) {
    let mut pending = 0_u128;
    let mut bits = 0;
    for value in values {
        pending |= u128::from(*value) << bits;
        bits += width;
        if bits >= 64 {
            out.extend_from_slice(&(pending as u64).to_le_bytes());
            pending >>= 64;
            bits -= 64;
        }
    }
    out.extend_from_slice(&pending.to_le_bytes()[..bits.div_ceil(8) as usize]);
}

/// The largest bit width at which one eight-byte load always contains a whole packed value, which may start up to 7
/// bits into a byte.
const LOAD_WIDTH_MAX: u32 = 57;

#[inline(always)]
fn unpack_stream(packed: &[u8], width: u32, values: &mut [i64]) {
    if width > LOAD_WIDTH_MAX {
        return unpack_wide(packed, width, values);
    }
    let done = if width <= 8 { unpack_eights(packed, width as usize, values) } else { 0 };
    let packed = &packed[done / 8 * width as usize..];
    let values = &mut values[done..];
    let mask = u64::MAX >> (64 - width);
    let width = width as usize;
    // Count the leading values from whose first byte a full eight-byte load is possible.
    let whole = packed.len().checked_sub(8).map_or(0, |last| (last * 8 + 7) / width + 1).min(values.len());
    for (index, value) in values[..whole].iter_mut().enumerate() {
        let bit = index * width;
        let load = packed[bit / 8..].first_chunk::<8>().map_or(0, |bytes| u64::from_le_bytes(*bytes));
        *value = (load >> (bit % 8) & mask) as i64;
    }
    // The other values lie within the last eight bytes.
    let tail_start = packed.len().saturating_sub(8);
    let tail = packed[tail_start..].iter().rfold(0, |word, byte| word << 8 | u64::from(*byte));
    for (index, value) in values.iter_mut().enumerate().skip(whole) {
        *value = (tail >> (index * width - tail_start * 8) & mask) as i64;
    }
}

/// Unpacks values of at most eight bits in groups of eight, since each group is byte-aligned and fits in one load.
/// Returns the number of values unpacked, which is all but the last few.
#[inline(always)]
fn unpack_eights(packed: &[u8], width: usize, values: &mut [i64]) -> usize {
    let mask = u64::MAX >> (64 - width);
    let mut done = 0;
    for target in values.as_chunks_mut::<8>().0 {
        let Some(load) = packed[done / 8 * width..].first_chunk::<8>() else { break };
        let load = u64::from_le_bytes(*load);
        for (place, value) in target.iter_mut().enumerate() {
            *value = (load >> (place * width) & mask) as i64;
        }
        done += 8;
    }
    done
}

fn unpack_wide(packed: &[u8], width: u32, values: &mut [i64]) {
    // Pad the input, so that a full load is possible at the last bit.
    let mut padded = [0_u8; VECTOR_ROWS * 8 + 16];
    padded[..packed.len()].copy_from_slice(packed);
    let mask = u128::from(u64::MAX >> (64 - width));
    for (index, value) in values.iter_mut().enumerate() {
        let bit = index * width as usize;
        let load = padded[bit / 8..].first_chunk::<16>().map_or(0, |bytes| u128::from_le_bytes(*bytes));
        *value = (load >> (bit % 8) & mask) as i64;
    }
}
