//! Encodes floats. Most measurements are decimals with few digits, so `d = round(v · 10^k)` can be stored as an
//! integer, and `d / 10^k` restores the same bits because a single division is correctly rounded. Every value is
//! verified bit by bit. Values that do not round-trip (NaN, infinity, -0.0, more digits) are stored raw as patches.
//!
//! ```text
//! encoding u8
//!   0 CONSTANT  bits
//!   1 DECIMAL   k u8 | patches varint | position u16 × patches | bits × patches | integers
//!   2 PCO       length varint | pco standalone file
//!   3 RAW       bits × values
//!   4 PACKED    rotation u8 | integers      rotl(bits, rotation) xor (rotation << 63); column format 4
//! ```

use pco::ChunkConfig;
use pco::standalone::{simple_compress, simple_decompress_into};

use crate::codec::bytes::{Reader, put_varint};
use crate::codec::coding::{GeneralCompression, LightEncoding};
use crate::codec::{Coding, Corrupt, VECTOR_ROWS, int};

const CONSTANT: u8 = 0;
const DECIMAL: u8 = 1;
pub(super) const PCO: u8 = 2;
const RAW: u8 = 3;
pub(super) const PACKED: u8 = 4;

const POWERS: [f64; 15] = [1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14];
/// The pco compression level. Levels above 4 are much slower and gain little on 1,024 values.
const PCO_LEVEL: usize = 4;

/// A floating-point type that can be encoded: `f32` for FLOAT, or `f64` for DOUBLE.
pub(super) trait Float: Copy + pco::data_types::Number {
    /// The size of one value in bytes.
    const BYTES: usize;
    /// Converts the value to `f64`. This is exact except for the payload of a NaN.
    fn widen(self) -> f64;
    /// Rounds an `f64` to this type.
    fn narrow(value: f64) -> Self;
    /// Returns the IEEE 754 bits, zero-extended to 64 bits.
    fn bits(self) -> u64;
    /// Builds a value from the result of [`Float::bits`].
    fn from_bits(bits: u64) -> Self;
}

impl Float for f64 {
    const BYTES: usize = 8;
    fn widen(self) -> f64 {
        self
    }
    fn narrow(value: f64) -> Self {
        value
    }
    fn bits(self) -> u64 {
        self.to_bits()
    }
    fn from_bits(bits: u64) -> Self {
        Self::from_bits(bits)
    }
}

impl Float for f32 {
    const BYTES: usize = 4;
    fn widen(self) -> f64 {
        f64::from(self)
    }
    fn narrow(value: f64) -> Self {
        value as Self
    }
    fn bits(self) -> u64 {
        u64::from(self.to_bits())
    }
    fn from_bits(bits: u64) -> Self {
        Self::from_bits(bits as u32)
    }
}

/// Encodes at most [`VECTOR_ROWS`] floats and appends them to `out`. If pco gains too little on noisy values, it is
/// switched off in `coding`, for the rest of the column.
pub(super) fn encode<T: Float>(values: &[T], coding: &mut Coding, out: &mut Vec<u8>) {
    let start = out.len();
    let raw_bytes = values.len() * T::BYTES;
    let uses_light_encoding = coding.light != LightEncoding::Off;
    if uses_light_encoding
        && let Some(first) = values.first()
        && values.iter().all(|value| value.bits() == first.bits())
    {
        out.push(CONSTANT);
        put_bits(*first, out);
        return;
    }

    let is_decimal =
        uses_light_encoding && choose_power(values).is_some_and(|power| encode_decimal(values, power, out));
    // If the decimal encoding saves little, the values are noisy and pco may compress their bits better.
    let level = coding.pco_level();
    if is_decimal && level.is_none() && out.len() - start <= raw_bytes / 2 {
        return;
    }

    // Values that are not decimals are packed, unless the settings ask for pco or zstd.
    let may_pack = uses_light_encoding
        && coding.packs_floats
        && !matches!(coding.general, GeneralCompression::Pco | GeneralCompression::Zstd(_));
    let is_packed = !is_decimal && may_pack;
    if is_packed {
        encode_packed(values, out);
    }

    // Use pco if it saves enough over the encoding in `out`. Otherwise keep that, unless raw values are smaller.
    let best_bytes = if is_decimal || is_packed { out.len() - start } else { raw_bytes };
    let is_worthwhile = |bytes: usize| {
        if is_packed {
            bytes * 4 <= best_bytes * 3
        } else {
            coding.is_worthwhile(bytes, best_bytes) || best_bytes >= raw_bytes / 2 && bytes < best_bytes
        }
    };
    let config = ChunkConfig::default().with_compression_level(level.unwrap_or(PCO_LEVEL));
    if values.len() >= 64
        && coding.general != GeneralCompression::Off
        && (uses_light_encoding || level.is_some())
        && let Ok(file) = simple_compress(values, &config)
        && is_worthwhile(file.len() + 4)
    {
        out.truncate(start);
        out.push(PCO);
        put_varint(out, file.len() as u64);
        out.extend_from_slice(&file);
    } else if is_packed && best_bytes <= raw_bytes {
        coding.general = GeneralCompression::Off;
    } else if !is_decimal || best_bytes > raw_bytes {
        out.truncate(start);
        out.push(RAW);
        values.iter().for_each(|value| put_bits(*value, out));
    }
}

/// Decodes the first `values.len()` (at least one) of the `total` floats that [`encode`] wrote.
pub(super) fn decode<T: Float>(reader: &mut Reader<'_>, total: usize, values: &mut [T]) -> Result<(), Corrupt> {
    match reader.u8()? {
        CONSTANT => {
            let bits = take_bits::<T>(reader)?;
            values.fill(T::from_bits(bits));
        }
        DECIMAL => decode_decimal(reader, total, values)?,
        PACKED => {
            let rotation = u32::from(reader.u8()?);
            let mut patterns = [0; VECTOR_ROWS];
            let patterns = patterns.get_mut(..values.len()).ok_or_else(|| reader.damaged("a vector is too long"))?;
            int::decode_first(reader, total, patterns)?;
            values.iter_mut().zip(patterns).for_each(|(value, bits)| {
                *value = T::from_bits((bits.cast_unsigned() ^ (u64::from(rotation) << 63)).rotate_right(rotation))
            });
        }
        PCO => {
            let length = reader.varint_up_to(reader.rest().len())?;
            let file = reader.take(length)?;
            if values.len() == total {
                return decompress(reader, file, values);
            }
            let mut all = vec![T::from_bits(0); total];
            decompress(reader, file, &mut all)?;
            values.copy_from_slice(&all[..values.len()]);
        }
        RAW => {
            let mut raw = Reader::new(reader.take(total * T::BYTES)?, "float vector");
            for value in values {
                *value = T::from_bits(take_bits::<T>(&mut raw)?);
            }
        }
        found => return Err(Corrupt::Encoding { place: "float vector", found }),
    }
    Ok(())
}

/// Appends the bit patterns as integers. If doubles differ in sign, that bit moves to the end, where it widens them
/// least.
fn encode_packed<T: Float>(values: &[T], out: &mut Vec<u8>) {
    let rotation = u8::from(values.iter().any(|value| (value.bits() ^ values[0].bits()) >> 63 == 1));
    out.extend([PACKED, rotation]);
    // The exponents around 1 then lie around 2^63, so that is made zero.
    int::encode(
        &values
            .iter()
            .map(|value| (value.bits().rotate_left(rotation.into()) ^ (u64::from(rotation) << 63)).cast_signed())
            .collect::<Vec<_>>(),
        out,
    );
}

fn decompress<T: Float>(reader: &Reader<'_>, file: &[u8], values: &mut [T]) -> Result<(), Corrupt> {
    let progress = simple_decompress_into(file, values).map_err(|_| reader.damaged("pco decompression failed"))?;
    if progress.n_processed == values.len() && progress.finished {
        return Ok(());
    }
    Err(reader.damaged("pco data has the wrong number of values"))
}

/// Returns the name of the encoding that `bytes` use.
pub(super) fn describe(bytes: &[u8]) -> String {
    match bytes {
        [CONSTANT, ..] => "constant".to_owned(),
        [DECIMAL, power, ..] => format!("decimal {power}"),
        [PCO, ..] => "pco".to_owned(),
        [PACKED, ..] => "packed".to_owned(),
        [RAW, ..] => "raw".to_owned(),
        _ => "unknown".to_owned(),
    }
}

fn put_bits<T: Float>(value: T, out: &mut Vec<u8>) {
    out.extend_from_slice(&value.bits().to_le_bytes()[..T::BYTES]);
}

fn take_bits<T: Float>(reader: &mut Reader<'_>) -> Result<u64, Corrupt> {
    let mut bits = [0; 8];
    bits[..T::BYTES].copy_from_slice(reader.take(T::BYTES)?);
    Ok(u64::from_le_bytes(bits))
}

/// 1.5 · 2^52. In a float of this magnitude the lowest bit has the value 1. Adding it to a number below 2^51 therefore
/// rounds that number to an integer and leaves the integer in the low bits. This conversion vectorises on every
/// processor.
const ROUND: f64 = 6_755_399_441_055_744.0;
/// The limit on the magnitude of a float after multiplication by a power of ten. Larger products cannot be converted to
/// integers exactly by adding [`ROUND`].
const PRODUCT_MAX: f64 = 2.2e15;

/// Returns `value · scale` rounded to an integer, or 0 if the product is too large to be exact.
#[inline]
fn scaled(value: f64, scale: f64) -> i64 {
    let product = value * scale;
    let digits = (product + ROUND).to_bits().wrapping_sub(ROUND.to_bits()) as i64;
    if product.abs() < PRODUCT_MAX { digits } else { 0 }
}

/// Returns `digits / scale`, reversing [`scaled`].
#[inline]
fn unscaled<T: Float>(digits: i64, scale: f64) -> T {
    let digits = f64::from_bits(ROUND.to_bits().wrapping_add_signed(digits)) - ROUND;
    T::narrow(digits / scale)
}

/// Chooses the exponent `k` for storing floats as the integers `round(value · 10^k)`. Returns the `k` that restores the
/// most sampled values exactly, or `None` if even that fails for over a quarter of them.
fn choose_power<T: Float>(values: &[T]) -> Option<usize> {
    let step = (values.len() / 32).max(1);
    let mut best = 0;
    let mut fewest = usize::MAX;
    let sampled = values.len().div_ceil(step);
    for (power, scale) in POWERS.iter().enumerate() {
        let lost = |value: &&T| unscaled::<T>(scaled(value.widen(), *scale), *scale).bits() != value.bits();
        let lost = values.iter().step_by(step).filter(lost).count();
        if lost < fewest {
            (best, fewest) = (power, lost);
        }
        if lost == 0 {
            break;
        }
    }
    (fewest * 4 <= sampled).then_some(best)
}

/// Appends `values` as integers scaled by 10^`power`, such as 125 for 1.25 with power 2. Returns false and appends
/// nothing if too many values could not be restored exactly from their integers.
fn encode_decimal<T: Float>(values: &[T], power: usize, out: &mut Vec<u8>) -> bool {
    let scale = POWERS[power];
    let mut digits = [0_i64; VECTOR_ROWS];
    let digits = &mut digits[..values.len()];
    let mut lost = 0;
    for (digits, value) in digits.iter_mut().zip(values) {
        *digits = scaled(value.widen(), scale);
        lost += usize::from(unscaled::<T>(*digits, scale).bits() != value.bits());
    }
    if lost * 8 > values.len() + 8 {
        return false;
    }
    out.push(DECIMAL);
    out.push(power as u8);
    put_varint(out, lost as u64);
    if lost > 0 {
        let mut patches = Vec::with_capacity(lost);
        let mut last = 0;
        for (position, (digits, value)) in digits.iter_mut().zip(values).enumerate() {
            if unscaled::<T>(*digits, scale).bits() == value.bits() {
                last = *digits;
            } else {
                patches.push((position as u16, *value));
                // Repeat the previous value as a placeholder, because it compresses well.
                *digits = last;
            }
        }
        patches.iter().for_each(|(position, _)| out.extend_from_slice(&position.to_le_bytes()));
        patches.iter().for_each(|(_, value)| put_bits(*value, out));
    }
    int::encode(digits, out);
    true
}

fn decode_decimal<T: Float>(reader: &mut Reader<'_>, total: usize, values: &mut [T]) -> Result<(), Corrupt> {
    let power = usize::from(reader.u8()?);
    let scale = *POWERS.get(power).ok_or_else(|| reader.damaged("the decimal scale of floats is too large"))?;
    let patches = reader.varint_up_to(total)?;
    let positions = reader.take(patches * 2)?;
    let mut raw = Reader::new(reader.take(patches * T::BYTES)?, "float patches");
    let mut digits = [0_i64; VECTOR_ROWS];
    let digits = digits.get_mut(..values.len()).ok_or_else(|| reader.damaged("a vector is too long"))?;
    int::decode_first(reader, total, digits)?;
    let pairs = values.iter_mut().zip(digits);
    super::simd::vectorize(
        #[inline(always)]
        move || pairs.for_each(|(value, digits)| *value = unscaled(*digits, scale)),
    );
    for position in positions.as_chunks::<2>().0 {
        let bits = take_bits::<T>(&mut raw)?;
        let position = usize::from(u16::from_le_bytes(*position));
        match values.get_mut(position) {
            Some(value) => *value = T::from_bits(bits),
            None if position < total => {}
            None => return Err(reader.damaged("the index of an outlier exceeds the number of values")),
        }
    }
    Ok(())
}
