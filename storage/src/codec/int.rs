//! Encodes integers of up to 64 bits: differences of order 0, 1 or 2 are bit-packed, and the few large ones are stored
//! as patches.
//!
//! ```text
//! mode u8, low 4 bits; bit 4: offsets are zigzag around `base` instead of above it
//!   0 CONSTANT    value zigzag
//!   1 FRAME       base zigzag | packed                      v[i] = base + offset[i]
//!   2 DELTA       base, v[0] zigzag | packed                v[i] - v[i-1] = base + offset[i]
//!   3 DELTA2      base, v[0], v[1]-v[0] zigzag | packed     DELTA applied to the differences
//!   4 RUNS        runs varint | values | lengths            both in modes 0 to 3
//!   5 DICTIONARY  entries varint | entries | codes          both in modes 0 to 3
//!   6 PCO         length varint | pco standalone file       from column format 2 on
//!   7 SCALED      factor zigzag | quotients                 in modes 0 to 5; from column format 6 on
//! packed = width u8 | patches varint | position u16 × patches | high bits varint × patches | bit-packed offsets
//! ```
//!
//! All arithmetic wraps, so unsigned 64-bit values are stored as the signed values with the same bits. An empty vector
//! takes no bytes.

use num_integer::Integer;
use pco::ChunkConfig;
use pco::standalone::{simple_compress, simple_decompress_into};

use crate::codec::bytes::{Reader, put_varint, put_zigzag, unzigzag, zigzag};
use crate::codec::coding::LightEncoding;
use crate::codec::column::Width;
use crate::codec::simd::vectorize;
use crate::codec::{Coding, Corrupt, VECTOR_ROWS, packing};

const CONSTANT: u8 = 0;
const FRAME: u8 = 1;
const DELTA: u8 = 2;
const DELTA2: u8 = 3;
const RUNS: u8 = 4;
const DICTIONARY: u8 = 5;
pub(super) const PCO: u8 = 6;
pub(super) const SCALED: u8 = 7;
const CENTRED: u8 = 0x10;

/// The maximum number of distinct values for dictionary-encoding integers. With more, an index into the dictionary
/// takes nearly as many bits as a bit-packed value.
const DICTIONARY_MAX: usize = 64;
/// The estimated overhead of one patch, in bits. A patch stores the high bits of a value that does not fit the
/// bit-packing width. The overhead consists of that value's index and the unused bits of a varint.
const PATCH_BITS: usize = 20;

/// The chosen mode, base and bit width for packing a vector, with the estimated size in bits.
#[derive(Clone, Copy)]
struct PackingPlan {
    mode: u8,
    centred: bool,
    base: i64,
    width: u32,
    bits: usize,
}

/// Encodes at most [`VECTOR_ROWS`] integers in the smallest mode and appends them to `out`.
pub(crate) fn encode(values: &[i64], out: &mut Vec<u8>) {
    let changes = values.windows(2).filter(|pair| pair[0] != pair[1]).count();
    if values.is_empty() || changes == 0 {
        return encode_plain(values, out);
    }
    let plan = plan(values);
    let start = out.len();
    // Another mode is used only if it ends before this offset.
    let limit = start + plan.bits / 8 + 8;
    if (changes + 1) * 4 <= values.len() {
        encode_runs(values, changes + 1, out);
        if out.len() < limit {
            return;
        }
        out.truncate(start);
    }
    if plan.bits >= values.len() * 8
        && let Some(entries) = distinct(values)
    {
        encode_dictionary(values, &entries, out);
        if out.len() < limit {
            return;
        }
        out.truncate(start);
    }
    encode_plan(values, plan, out);
}

/// Encodes integers like [`encode`], with the given compression settings. These may allow the modes [`PCO`] and
/// [`SCALED`], which need newer column formats.
pub(super) fn encode_as(values: &[i64], width: Width, coding: Coding, out: &mut Vec<u8>) {
    let start = out.len();
    match coding.light {
        _ if values.is_empty() => {}
        LightEncoding::Any => encode(values, out),
        LightEncoding::Off => encode_full_width(values, width, out),
        LightEncoding::Frame => encode_plan(values, plan_mode(values, FRAME, 0), out),
        LightEncoding::Delta => encode_plan(values, plan_differences(values), out),
    }

    // Scaling costs a multiplication for each value that is read, so it must save a good part of a large vector.
    let unscaled = out.len() - start;
    if coding.scales_integers
        && coding.light == LightEncoding::Any
        && unscaled * 2 > values.len()
        && let Some(scaled) = encode_scaled(values).filter(|scaled| scaled.len() * 8 <= unscaled * 7)
    {
        out.truncate(start);
        out.extend_from_slice(&scaled);
    }

    if let Some(level) = coding.pco_level().filter(|_| values.len() >= 64)
        && let Ok(file) = simple_compress(values, &ChunkConfig::default().with_compression_level(level))
        && coding.is_worthwhile(file.len() + 4, out.len() - start)
    {
        out.truncate(start);
        out.push(PCO);
        put_varint(out, file.len() as u64);
        out.extend_from_slice(&file);
    }
}

/// Encodes integers as multiples of their greatest common divisor, such as 1,000 for times in microseconds from a clock
/// with milliseconds. Returns `None` if they have none above 1.
fn encode_scaled(values: &[i64]) -> Option<Vec<u8>> {
    let mut factor = 0_u64;
    for value in values.iter().map(|value| value.unsigned_abs()) {
        if !value.is_multiple_of(factor) {
            factor = factor.gcd(&value);
        }
        if factor == 1 {
            return None;
        }
    }
    let factor = i64::try_from(factor).ok().filter(|factor| *factor > 1)?;

    let mut out = vec![SCALED];
    put_zigzag(&mut out, factor);
    encode(&Vec::from_iter(values.iter().map(|value| value / factor)), &mut out);
    Some(out)
}

/// Reads the start of a vector in the mode [`SCALED`], up to its quotients.
fn read_factor(reader: &mut Reader<'_>) -> Result<i64, Corrupt> {
    reader.u8()?;
    let factor = reader.zigzag()?;
    if reader.rest().first() == Some(&SCALED) {
        return Err(reader.damaged("a vector is scaled twice"));
    }
    Ok(factor)
}

fn decode_scaled(reader: &mut Reader<'_>, total: usize, values: &mut [i64]) -> Result<(), Corrupt> {
    let factor = read_factor(reader)?;
    decode_first(reader, total, values)?;
    vectorize(
        #[inline(always)]
        move || values.iter_mut().for_each(|value| *value = value.wrapping_mul(factor)),
    );
    Ok(())
}

/// Stores every value with the full bit width of its type.
fn encode_full_width(values: &[i64], width: Width, out: &mut Vec<u8>) {
    let base = if width.signed && width.bits < 64 { -(1 << (width.bits - 1)) } else { 0 };
    encode_plan(values, PackingPlan { mode: FRAME, centred: false, base, width: width.bits, bits: 0 }, out);
}

/// Returns the plan for delta or delta-of-delta encoding, whichever is smaller.
fn plan_differences(values: &[i64]) -> PackingPlan {
    let count = values.len();
    if count < 3 {
        return plan_mode(values, FRAME, 0);
    }
    let mut first = [0; VECTOR_ROWS];
    let mut second = [0; VECTOR_ROWS];
    differences(values, &mut first[..count]);
    differences(&first[..count], &mut second[..count]);
    let delta = plan_mode(&first[1..count], DELTA, 32);
    let delta2 = plan_mode(&second[2..count], DELTA2, 48);
    if delta2.bits < delta.bits { delta2 } else { delta }
}

fn decode_pco(reader: &mut Reader<'_>, values: &mut [i64]) -> Result<(), Corrupt> {
    reader.u8()?;
    let length = reader.varint_up_to(reader.rest().len())?;
    let file = reader.take(length)?;
    let progress = simple_decompress_into(file, values).map_err(|_| reader.damaged("pco decompression failed"))?;
    if progress.n_processed == values.len() && progress.finished {
        return Ok(());
    }
    Err(reader.damaged("pco data has the wrong number of values"))
}

/// Encodes at most [`VECTOR_ROWS`] integers as a constant, or as bit-packed values or differences. It never uses
/// run-length encoding, a dictionary or pco.
pub(crate) fn encode_plain(values: &[i64], out: &mut Vec<u8>) {
    let Some(first) = values.first() else { return };
    if values.iter().all(|value| value == first) {
        out.push(CONSTANT);
        put_zigzag(out, *first);
    } else {
        encode_plan(values, plan(values), out);
    }
}

/// Decodes a vector that [`encode`] wrote into `values`.
pub(crate) fn decode(reader: &mut Reader<'_>, values: &mut [i64]) -> Result<(), Corrupt> {
    decode_first(reader, values.len(), values)
}

/// Decodes the first `values.len()` (at least one) of the `total` integers that [`encode`] wrote. If they are constant
/// or bit-packed, the remaining values are skipped at no cost.
pub(super) fn decode_first(reader: &mut Reader<'_>, total: usize, values: &mut [i64]) -> Result<(), Corrupt> {
    if total == 0 {
        return Ok(());
    }
    let decode = match reader.rest().first() {
        Some(&RUNS) => decode_runs,
        Some(&DICTIONARY) => decode_dictionary,
        Some(&PCO) => decode_pco,
        Some(&SCALED) => return decode_scaled(reader, total, values),
        _ => return decode_plain(reader, total, values),
    };
    if values.len() == total {
        return decode(reader, values);
    }
    let mut all = [0; VECTOR_ROWS];
    let all = all.get_mut(..total).ok_or_else(|| reader.damaged("a vector is too long"))?;
    decode(reader, all)?;
    values.copy_from_slice(&all[..values.len()]);
    Ok(())
}

/// Returns the first value and the step, if the encoding shows without decoding that the values are evenly spaced.
pub(super) fn even_spacing(bytes: &[u8]) -> Option<(i64, i64)> {
    let mut reader = Reader::new(bytes, "integer vector");
    match reader.u8().ok()? & !CENTRED {
        CONSTANT => Some((reader.zigzag().ok()?, 0)),
        DELTA => {
            let step = reader.zigzag().ok()?;
            let first = reader.zigzag().ok()?;
            // The bit width is zero and there are no patches.
            (reader.rest() == [0, 0]).then_some((first, step))
        }
        _ => None,
    }
}

/// Returns the first integer of an encoded vector without decoding it. Only the constant and delta encodings allow
/// this; others give `None`.
pub(super) fn first(bytes: &[u8]) -> Option<i64> {
    let mut reader = Reader::new(bytes, "integer vector");
    let factor = if bytes.first() == Some(&SCALED) { read_factor(&mut reader).ok()? } else { 1 };
    let mode = reader.u8().ok()? & !CENTRED;
    let base = reader.zigzag().ok()?;
    match mode {
        CONSTANT => base.checked_mul(factor),
        DELTA | DELTA2 => reader.zigzag().ok()?.checked_mul(factor),
        _ => None,
    }
}

/// Returns the name of an integer encoding mode.
pub(super) fn describe(mode: u8) -> &'static str {
    match (mode & !CENTRED, mode & CENTRED != 0) {
        (CONSTANT, _) => "constant",
        (FRAME, false) => "frame",
        (FRAME, true) => "frame±",
        (DELTA, false) => "delta",
        (DELTA, true) => "delta±",
        (DELTA2, false) => "delta2",
        (DELTA2, true) => "delta2±",
        (RUNS, _) => "runs",
        (DICTIONARY, _) => "dictionary",
        (PCO, _) => "pco",
        (SCALED, _) => "scaled",
        _ => "unknown",
    }
}

fn bit_width(value: u64) -> u32 {
    64 - value.leading_zeros()
}

/// Writes the difference between each value and its predecessor to `out`. The first difference is 0.
fn differences(values: &[i64], out: &mut [i64]) {
    out[0] = 0;
    for (target, pair) in out[1..].iter_mut().zip(values.windows(2)) {
        *target = pair[1].wrapping_sub(pair[0]);
    }
}

/// Chooses whether to bit-pack the values, their deltas or their deltas of deltas, whichever is estimated to be
/// smallest. Deltas of deltas are tried only if deltas beat the plain values.
fn plan(values: &[i64]) -> PackingPlan {
    let mut best = plan_mode(values, FRAME, 0);
    let count = values.len();
    if count > 2 && best.width > 0 {
        let mut first = [0; VECTOR_ROWS];
        let mut second = [0; VECTOR_ROWS];
        differences(values, &mut first[..count]);
        let delta = plan_mode(&first[1..count], DELTA, 32);
        if delta.bits < best.bits {
            best = delta;
            if delta.width > 0 {
                differences(&first[..count], &mut second[..count]);
                let delta2 = plan_mode(&second[2..count], DELTA2, 48);
                if delta2.bits < best.bits {
                    best = delta2;
                }
            }
        }
    }
    best
}

/// Plans how to bit-pack `values` as offsets from a base: their minimum, or their median if there are a few outliers.
/// `extra` is the overhead of the encoding `mode` in bits, and is added to the estimated size.
fn plan_mode(values: &[i64], mode: u8, extra: usize) -> PackingPlan {
    let mut min = i64::MAX;
    let mut max = i64::MIN;
    for value in values {
        min = min.min(*value);
        max = max.max(*value);
    }
    let spread = bit_width(max.wrapping_sub(min) as u64);
    let (width, bits) = match unpatched_bits(values, min, spread) {
        Some(bits) => (spread, bits),
        None => best_width(values.iter().map(|value| value.wrapping_sub(min) as u64), spread, values.len()),
    };
    let mut plan = PackingPlan { mode, centred: false, base: min, width, bits: bits + extra };
    if width <= 3 {
        return plan;
    }
    let (middle, usual) = sample(values);
    if usual + 3 < width {
        let offsets = values.iter().map(|value| zigzag(value.wrapping_sub(middle)));
        let (width, bits) = best_width(offsets, 64, values.len());
        if bits + extra < plan.bits {
            plan = PackingPlan { mode, centred: true, base: middle, width, bits: bits + extra };
        }
    }
    plan
}

/// Returns the size in bits of packing every `value - min` at the full width, `spread` bits. Returns `None` if a
/// narrower width with patches for the outliers might be smaller. The caller must then compare the widths.
///
/// Usually so many values need the full width that this check saves the comparison.
fn unpatched_bits(values: &[i64], min: i64, spread: u32) -> Option<usize> {
    let Some(highest) = spread.checked_sub(1) else { return Some(0) };
    let high: usize = values.iter().map(|value| (value.wrapping_sub(min) as u64 >> highest) as usize).sum();
    let width = spread as usize;
    (high * (PATCH_BITS + width) >= values.len() * width).then_some(values.len() * width)
}

/// Returns the median of a small sample of `values`, and the bit width of the sample's interquartile range.
fn sample(values: &[i64]) -> (i64, u32) {
    let mut some = [0; 32];
    let step = (values.len() / some.len()).max(1);
    let mut count = 0;
    for (target, value) in some.iter_mut().zip(values.iter().step_by(step)) {
        *target = *value;
        count += 1;
    }
    let some = &mut some[..count];
    some.sort_unstable();
    match some.len() {
        0 => (0, 64),
        n => (some[n / 2], bit_width(some[n * 3 / 4].wrapping_sub(some[n / 4]) as u64)),
    }
}

/// Returns the bit-packing width, at most `max`, that stores `offsets` in the fewest bits, and that number of bits. It
/// includes the cost of separately storing the outliers that exceed the width.
fn best_width(offsets: impl Iterator<Item = u64>, max: u32, count: usize) -> (u32, usize) {
    // Use four counters for each width. Neighbouring values often have the same width, and consecutive increments of
    // one counter would stall the processor.
    let mut counters = [[0_u16; 4]; 65];
    for (index, offset) in offsets.enumerate() {
        counters[bit_width(offset) as usize][index % 4] += 1;
    }
    let histogram = counters.map(|counters| counters.iter().map(|count| usize::from(*count)).sum::<usize>());
    let mut best = 64;
    let mut best_bits = usize::MAX;
    // The number of patches needed at the current width, and their total bits.
    let mut patches = 0;
    let mut high = 0;
    for width in (0..=max as usize).rev() {
        let bits = count * width + patches * PATCH_BITS + high - patches * width;
        if bits < best_bits {
            (best, best_bits) = (width as u32, bits);
        }
        patches += histogram[width];
        high += histogram[width] * width;
    }
    (best, best_bits)
}

fn encode_plan(values: &[i64], plan: PackingPlan, out: &mut Vec<u8>) {
    let count = values.len();
    let mut first = [0; VECTOR_ROWS];
    let mut second = [0; VECTOR_ROWS];
    out.push(if plan.centred { plan.mode | CENTRED } else { plan.mode });
    put_zigzag(out, plan.base);
    let skip = usize::from(plan.mode - FRAME);
    let source = match plan.mode {
        FRAME => values,
        DELTA => {
            differences(values, &mut first[..count]);
            put_zigzag(out, values[0]);
            &first[..count]
        }
        _ => {
            differences(values, &mut first[..count]);
            differences(&first[..count], &mut second[..count]);
            put_zigzag(out, values[0]);
            put_zigzag(out, first[1]);
            &second[..count]
        }
    };
    let mut offsets = [0_u64; VECTOR_ROWS];
    for (offset, value) in offsets[skip..count].iter_mut().zip(&source[skip..]) {
        let distance = value.wrapping_sub(plan.base);
        *offset = if plan.centred { zigzag(distance) } else { distance as u64 };
    }
    encode_packed(&mut offsets[..count], plan.width, out);
}

fn encode_packed(offsets: &mut [u64], width: u32, out: &mut Vec<u8>) {
    out.push(width as u8);
    let mask = u64::MAX.checked_shr(64 - width).unwrap_or(0);
    let mut patches = Vec::new();
    for (position, offset) in offsets.iter_mut().enumerate() {
        if *offset > mask {
            patches.push((position as u16, *offset >> width));
            *offset &= mask;
        }
    }
    put_varint(out, patches.len() as u64);
    for (position, _) in &patches {
        out.extend_from_slice(&position.to_le_bytes());
    }
    for (_, high) in &patches {
        put_varint(out, *high);
    }
    packing::pack(offsets, width, out);
}

/// Decodes the first `values.len()` of `total` integers that are stored as a constant, or as bit-packed values or
/// differences.
fn decode_plain(reader: &mut Reader<'_>, total: usize, values: &mut [i64]) -> Result<(), Corrupt> {
    let mode = reader.u8()?;
    let centred = mode & CENTRED != 0;
    match mode & !CENTRED {
        CONSTANT if !centred => values.fill(reader.zigzag()?),
        FRAME => {
            let base = reader.zigzag()?;
            decode_packed(reader, (centred, base), total, values)?;
        }
        DELTA => {
            let base = reader.zigzag()?;
            let first = reader.zigzag()?;
            decode_packed(reader, (centred, base), total, values)?;
            values[0] = first;
            prefix_sum(values);
        }
        DELTA2 => {
            let base = reader.zigzag()?;
            let first = reader.zigzag()?;
            let step = reader.zigzag()?;
            decode_packed(reader, (centred, base), total, values)?;
            if values.len() > 1 {
                values[1] = step;
                prefix_sum(&mut values[1..]);
            }
            values[0] = first;
            prefix_sum(values);
        }
        _ => return Err(Corrupt::Encoding { place: "integer vector", found: mode }),
    }
    Ok(())
}

/// Replaces each value with the prefix sum up to and including it.
fn prefix_sum(values: &mut [i64]) {
    let mut sum = 0_i64;
    for value in values {
        sum = sum.wrapping_add(*value);
        *value = sum;
    }
}

fn decode_packed(
    reader: &mut Reader<'_>,
    (centred, base): (bool, i64),
    total: usize,
    values: &mut [i64],
) -> Result<(), Corrupt> {
    let width = u32::from(reader.u8()?);
    let patches = reader.varint_up_to(total)?;
    let positions = reader.take(patches * 2)?;
    let mut highs = reader.clone();
    for _ in 0..patches {
        reader.varint()?;
    }
    vectorize(
        #[inline(always)]
        || packing::unpack(reader, width, total, values),
    )?;
    for position in positions.as_chunks::<2>().0 {
        let high =
            highs.varint()?.checked_shl(width).ok_or_else(|| highs.damaged("a packed integer exceeds 64 bits"))?;
        let position = usize::from(u16::from_le_bytes(*position));
        match values.get_mut(position) {
            Some(offset) => *offset |= high as i64,
            None if position < total => {}
            None => return Err(highs.damaged("the index of an outlier exceeds the number of values")),
        }
    }
    vectorize(
        #[inline(always)]
        move || {
            if centred {
                values.iter_mut().for_each(|value| *value = base.wrapping_add(unzigzag(*value as u64)));
            } else if base != 0 {
                values.iter_mut().for_each(|value| *value = base.wrapping_add(*value));
            }
        },
    );
    Ok(())
}

fn encode_runs(values: &[i64], runs: usize, out: &mut Vec<u8>) {
    let mut heads = Vec::with_capacity(runs);
    let mut lengths = Vec::with_capacity(runs);
    for run in values.chunk_by(|a, b| a == b) {
        heads.push(run[0]);
        lengths.push(run.len() as i64);
    }
    out.push(RUNS);
    put_varint(out, heads.len() as u64);
    encode_plain(&heads, out);
    encode_plain(&lengths, out);
}

fn decode_runs(reader: &mut Reader<'_>, values: &mut [i64]) -> Result<(), Corrupt> {
    /// Runs up to this length are written without a loop, and the next run overwrites the excess.
    const SHORT_RUN: usize = 8;
    reader.u8()?;
    let runs = reader.varint_up_to(values.len())?;
    if runs == 0 {
        return Err(reader.damaged("a run-length encoded vector has no runs"));
    }
    let mut heads = [0; VECTOR_ROWS];
    let mut lengths = [0; VECTOR_ROWS];
    if runs > VECTOR_ROWS {
        return Err(reader.damaged("a vector is too long"));
    }
    decode_plain(reader, runs, &mut heads[..runs])?;
    decode_plain(reader, runs, &mut lengths[..runs])?;
    let mut rest = values;
    for (head, length) in heads.iter().zip(&lengths[..runs]) {
        let taken = std::mem::take(&mut rest);
        let length = usize::try_from(*length).ok().filter(|length| *length <= taken.len());
        let Some(length) = length else { return Err(reader.damaged("run lengths exceed the vector length")) };
        match taken.first_chunk_mut::<SHORT_RUN>() {
            Some(run) if length <= SHORT_RUN => run.fill(*head),
            _ => taken[..length].fill(*head),
        }
        rest = &mut taken[length..];
    }
    if rest.is_empty() { Ok(()) } else { Err(reader.damaged("run lengths add up to less than the vector length")) }
}

/// Returns the distinct values in ascending order, or `None` if there are too many for a dictionary.
fn distinct(values: &[i64]) -> Option<Vec<i64>> {
    let mut entries: Vec<i64> = Vec::with_capacity(DICTIONARY_MAX);
    for value in values {
        if let Err(at) = entries.binary_search(value) {
            if entries.len() == DICTIONARY_MAX {
                return None;
            }
            entries.insert(at, *value);
        }
    }
    Some(entries)
}

fn encode_dictionary(values: &[i64], entries: &[i64], out: &mut Vec<u8>) {
    out.push(DICTIONARY);
    put_varint(out, entries.len() as u64);
    encode_plain(entries, out);
    let code = |value: &i64| entries.binary_search(value).unwrap_or_default() as i64;
    let codes: Vec<i64> = values.iter().map(code).collect();
    encode_plain(&codes, out);
}

fn decode_dictionary(reader: &mut Reader<'_>, values: &mut [i64]) -> Result<(), Corrupt> {
    reader.u8()?;
    let count = reader.varint_up_to(DICTIONARY_MAX)?;
    if count == 0 {
        return Err(reader.damaged("a dictionary is empty"));
    }
    let mut entries = [0; DICTIONARY_MAX];
    decode_plain(reader, count, &mut entries[..count])?;
    decode_plain(reader, values.len(), values)?;
    let entries = &entries[..count];
    for value in values {
        let entry = usize::try_from(*value).ok().and_then(|code| entries.get(code));
        *value = *entry.ok_or_else(|| reader.damaged("a dictionary code is out of range"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// The shortcut that skips the histogram must choose the same width as the histogram.
        #[test]
        fn shortcut_width_matches_histogram(
            values in prop::collection::vec(
                prop_oneof![0..200_i64, Just(0_i64), Just(1000), any::<i64>(), -3..3_i64], 1..300,
            ),
            shift in 0..60_u32,
        ) {
            let values: Vec<i64> = values.into_iter().map(|value| value >> shift).collect();
            let (min, max) = (values.iter().min().copied().unwrap_or(0), values.iter().max().copied().unwrap_or(0));
            let spread = bit_width(max.wrapping_sub(min) as u64);
            if let Some(bits) = unpatched_bits(&values, min, spread) {
                let offsets = values.iter().map(|value| value.wrapping_sub(min) as u64);
                prop_assert_eq!((spread, bits), best_width(offsets, spread, values.len()));
            }
        }
    }
}
