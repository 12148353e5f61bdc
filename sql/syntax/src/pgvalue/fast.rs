//! Fast encoders for the column types that make up most large results: integers, doubles, text, and ISO-style
//! timestamps that lie close together. They write the length and the value in one step, without an indirect call.
//!
//! Start reading at [`FastEncoder::for_column`]. All other values are written by the closures in `encode.rs`, which
//! produce the same bytes.

use arrow::array::{Array, ArrayRef, AsArray, StringArray};
use arrow::buffer::ScalarBuffer;
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type, Int64Type, TimeUnit};
use bytes::BytesMut;

use super::encode::{ColumnFormat, is_text};
use super::settings::DateStyle;
use super::ticks::unit_nanos;
use super::time::{DAY_S, civil_from_days};
use super::zone::TimeZone;
use crate::pgtype::PgType;

/// The maximum number of days that a batch's timestamps may span to use the fast encoder, which formats every date in
/// that span in advance.
const DAYS_MAX: i64 = 400;
/// The size of the length prefix of a value, in bytes.
pub(super) const PREFIX_BYTES: usize = 4;
/// The maximum size of an encoded non-text value in bytes, including its length prefix.
const CELL_MAX: usize = PREFIX_BYTES + 36;

/// A fast encoder for one column of one batch.
pub(super) enum FastEncoder {
    /// Integers in text format.
    IntegerText(ScalarBuffer<i64>),
    /// BIGINT in binary format.
    BigintBinary(ScalarBuffer<i64>),
    /// Doubles in text format, with the shortest exact representation.
    Double(ScalarBuffer<f64>),
    /// Strings, whose bytes are the same in PostgreSQL's text and binary formats.
    Text(StringArray),
    /// Timestamps in text format.
    Timestamp(TimestampEncoder),
}

/// The timestamps of a batch, prepared for printing at a fixed UTC offset.
pub(super) struct TimestampEncoder {
    values: ScalarBuffer<i64>,
    /// The unit of the timestamps in `values`, in nanoseconds: for example, 1,000,000 for milliseconds.
    tick_nanos: i64,
    /// The offset in seconds east of UTC.
    east_s: i64,
    /// Whether each timestamp is printed with its UTC offset in whole hours, such as `+02`.
    zoned: bool,
    /// The first day in `dates`, as days since 1970-01-01.
    first_day: i64,
    /// The text of each day in the batch's span, such as `2016-01-01`.
    dates: Vec<[u8; 10]>,
}

impl FastEncoder {
    /// Returns a fast encoder for the column, or `None` if there is none for its type and format.
    pub(super) fn for_column(array: &ArrayRef, target: &ColumnFormat) -> Option<Self> {
        let longs =
            |array: &ArrayRef| cast(array, &DataType::Int64).ok().map(|l| l.as_primitive::<Int64Type>().clone());
        let numeric = matches!(target.pg_type, PgType::INT2 | PgType::INT4 | PgType::INT8);
        match array.data_type() {
            DataType::Int16 | DataType::Int32 | DataType::Int64 if numeric && !target.binary => {
                Some(Self::IntegerText(longs(array)?.values().clone()))
            }
            DataType::Int64 if target.pg_type == PgType::INT8 => {
                Some(Self::BigintBinary(longs(array)?.values().clone()))
            }
            DataType::Float64 if target.pg_type == PgType::FLOAT8 => {
                let shortest = !target.binary && target.settings.extra_float_digits > 0;
                shortest.then(|| Self::Double(array.as_primitive::<Float64Type>().values().clone()))
            }
            DataType::Utf8 if is_text(target.pg_type) => Some(Self::Text(array.as_string::<i32>().clone())),
            DataType::Timestamp(unit, _) if !target.binary => {
                TimestampEncoder::for_column(array, *unit, target).map(Self::Timestamp)
            }
            _ => None,
        }
    }

    /// Returns the maximum number of bytes that [`FastEncoder::write`] needs for any row.
    pub(super) fn max_bytes(&self) -> usize {
        match self {
            Self::Text(texts) => {
                let lengths = texts.value_offsets().windows(2).map(|pair| pair[1] - pair[0]);
                PREFIX_BYTES + lengths.max().unwrap_or(0) as usize
            }
            _ => CELL_MAX,
        }
    }

    /// Writes the length and the non-NULL value in `row` to the start of `cell`, which must have
    /// [`FastEncoder::max_bytes`] bytes. Returns the number of bytes written, or `None` if the general encoder must
    /// write this value.
    #[inline]
    pub(super) fn write(&self, row: usize, cell: &mut [u8]) -> Option<usize> {
        Some(match self {
            Self::IntegerText(values) => write_integer(values[row], cell),
            Self::BigintBinary(values) => {
                cell[..PREFIX_BYTES].copy_from_slice(&8_u32.to_be_bytes());
                cell[PREFIX_BYTES..PREFIX_BYTES + 8].copy_from_slice(&values[row].to_be_bytes());
                PREFIX_BYTES + 8
            }
            Self::Double(values) => return write_double(values[row], cell),
            Self::Text(texts) => {
                let at = texts.value_offsets()[row] as usize;
                let length = texts.value_length(row) as usize;
                write_text(texts.value_data(), at, length, cell)
            }
            Self::Timestamp(times) => times.write(row, cell),
        })
    }

    /// Returns the column's integers if they all lie between 0 and 255.
    pub(super) fn small_numbers(&self) -> Option<&[i64]> {
        let Self::IntegerText(values) = self else { return None };
        let bits = values.iter().fold(0, |bits, value| bits | *value as u64);
        (bits < SMALL_INT_CELLS.len() as u64).then_some(values)
    }

    /// Appends the length and the non-NULL value in `row`. Returns false, and appends nothing, if the general encoder
    /// must write this value.
    pub(super) fn put_sized(&self, row: usize, out: &mut BytesMut) -> bool {
        if let Self::Text(texts) = self {
            let text = texts.value(row);
            out.extend_from_slice(&(text.len() as u32).to_be_bytes());
            out.extend_from_slice(text.as_bytes());
            return true;
        }
        let mut cell = [0; CELL_MAX];
        let Some(length) = self.write(row, &mut cell) else { return false };
        out.extend_from_slice(&cell[..length]);
        true
    }
}

/// A lookup table with the text wire encoding of the numbers 0 to 255: a four-byte length, then the digits, padded to
/// eight bytes.
pub(super) const SMALL_INT_CELLS: [[u8; 8]; 256] = {
    let mut cells = [[0; 8]; 256];
    let mut value = 0;
    while value < 256 {
        let digits = [b'0' + (value / 100) as u8, b'0' + (value / 10 % 10) as u8, b'0' + (value % 10) as u8];
        cells[value] = match (value, digits) {
            (..10, [.., ones]) => [0, 0, 0, 1, ones, 0, 0, 0],
            (..100, [_, tens, ones]) => [0, 0, 0, 2, tens, ones, 0, 0],
            (_, [hundreds, tens, ones]) => [0, 0, 0, 3, hundreds, tens, ones, 0],
        };
        value += 1;
    }
    cells
};

#[inline]
fn write_integer(value: i64, cell: &mut [u8]) -> usize {
    if let Some(small) = usize::try_from(value).ok().and_then(|value| SMALL_INT_CELLS.get(value)) {
        // Always copy eight bytes, which is a single store. The next value overwrites the excess.
        cell[..8].copy_from_slice(small);
        return PREFIX_BYTES + usize::from(small[3]);
    }
    write_bytes(itoa::Buffer::new().format(value).as_bytes(), cell)
}

/// Writes a double that is printed without an exponent. Returns `None` for any other double.
fn write_double(value: f64, cell: &mut [u8]) -> Option<usize> {
    let mut buffer = ryu::Buffer::new();
    let text = super::number::plain_f64(&mut buffer, value)?;
    Some(write_bytes(text.as_bytes(), cell))
}

fn write_bytes(bytes: &[u8], cell: &mut [u8]) -> usize {
    let end = PREFIX_BYTES + bytes.len();
    cell[..PREFIX_BYTES].copy_from_slice(&(bytes.len() as u32).to_be_bytes());
    cell[PREFIX_BYTES..end].copy_from_slice(bytes);
    end
}

/// The maximum length of a string that is copied with a single load and store.
const SHORT_TEXT_BYTES: usize = 16;

/// Writes a length prefix and the `length` bytes at `all[at..]` to `cell`, and returns their total size. Short strings
/// are copied at a fixed width for speed, which may overwrite `cell` beyond that size.
#[inline]
fn write_text(texts: &[u8], at: usize, length: usize, cell: &mut [u8]) -> usize {
    if length <= SHORT_TEXT_BYTES
        && let Some(text) = texts[at..].first_chunk::<SHORT_TEXT_BYTES>()
        && let Some(target) = cell[PREFIX_BYTES..].first_chunk_mut::<SHORT_TEXT_BYTES>()
    {
        *target = *text;
        cell[..PREFIX_BYTES].copy_from_slice(&(length as u32).to_be_bytes());
        return PREFIX_BYTES + length;
    }
    write_bytes(&texts[at..at + length], cell)
}

/// The two digits of each number from 0 to 99.
const DIGIT_PAIRS: [[u8; 2]; 100] = {
    let mut pairs = [[0; 2]; 100];
    let mut value = 0;
    while value < 100 {
        pairs[value] = [b'0' + (value / 10) as u8, b'0' + (value % 10) as u8];
        value += 1;
    }
    pairs
};

/// Writes a number below 100 as two digits.
#[inline]
fn write_two_digits(target: &mut [u8], value: u32) {
    target[..2].copy_from_slice(&DIGIT_PAIRS[value as usize]);
}

impl TimestampEncoder {
    fn for_column(array: &ArrayRef, unit: TimeUnit, target: &ColumnFormat) -> Option<Self> {
        let zone = match target.pg_type {
            PgType::TIMESTAMP => None,
            PgType::TIMESTAMPTZ => Some(target.settings.time_zone),
            _ => return None,
        };
        let east_s = match zone {
            None | Some(TimeZone::UTC) => 0,
            Some(TimeZone::Fixed(east)) if east % 3600 == 0 => i64::from(east),
            Some(_) => return None,
        };
        if target.settings.date_style != DateStyle::Iso {
            return None;
        }
        let longs = cast(array, &DataType::Int64).ok()?;
        let values = longs.as_primitive::<Int64Type>().values().clone();
        let tick = unit_nanos(unit);
        let day_of = |value: i64| Some(value.div_euclid(1_000_000_000 / tick).checked_add(east_s)?.div_euclid(DAY_S));
        // The slots of NULL values are included. They usually hold zero, which widens the span and disables the fast
        // path.
        let least = values.iter().min()?;
        let greatest = values.iter().max()?;
        let first_day = day_of(*least)?;
        let last_day = day_of(*greatest)?;
        let has_infinity = *least == i64::MIN || *greatest == i64::MAX;
        if has_infinity || last_day - first_day > DAYS_MAX {
            return None;
        }
        let dates = (first_day..=last_day).map(format_date).collect::<Option<Vec<_>>>()?;
        Some(Self { values, tick_nanos: tick, east_s, zoned: zone.is_some(), first_day, dates })
    }

    #[inline]
    fn write(&self, row: usize, cell: &mut [u8]) -> usize {
        let value = self.values[row];
        // Each branch divides by a constant, which compiles without a division instruction.
        let (seconds, fraction) = match self.tick_nanos {
            1 => split_seconds::<1_000_000_000>(value),
            1_000 => split_seconds::<1_000_000>(value),
            1_000_000 => split_seconds::<1_000>(value),
            _ => (value, 0),
        };
        let local = seconds + self.east_s;
        let fraction = fraction * self.tick_nanos;
        let day = local.div_euclid(DAY_S) - self.first_day;
        let seconds = local.rem_euclid(DAY_S) as u32;

        // `2016-01-01 00:00:00.123456789+00`
        cell[4..14].copy_from_slice(&self.dates[day as usize]);
        cell[14] = b' ';
        write_two_digits(&mut cell[15..17], seconds / 3600);
        cell[17] = b':';
        write_two_digits(&mut cell[18..20], seconds / 60 % 60);
        cell[20] = b':';
        write_two_digits(&mut cell[21..23], seconds % 60);

        // The fraction has no trailing zeros.
        let mut end = 23;
        if fraction > 0 {
            cell[end] = b'.';
            end += 1;
            let mut rest = fraction;
            let mut unit = 100_000_000;
            while rest > 0 {
                cell[end] = b'0' + (rest / unit) as u8;
                rest %= unit;
                unit /= 10;
                end += 1;
            }
        }

        if self.zoned {
            cell[end] = if self.east_s < 0 { b'-' } else { b'+' };
            write_two_digits(&mut cell[end + 1..end + 3], (self.east_s.unsigned_abs() / 3600) as u32);
            end += 3;
        }

        cell[..PREFIX_BYTES].copy_from_slice(&((end - PREFIX_BYTES) as u32).to_be_bytes());
        end
    }
}

/// Splits a timestamp with `PER_SECOND` units per second into whole seconds and the remaining units.
const fn split_seconds<const PER_SECOND: i64>(value: i64) -> (i64, i64) {
    (value.div_euclid(PER_SECOND), value.rem_euclid(PER_SECOND))
}

/// Formats a day like `2016-01-01`. Returns `None` outside the years 1 to 9999.
fn format_date(day: i64) -> Option<[u8; 10]> {
    let (year, month, day_of_month) = civil_from_days(day);
    let year = u32::try_from(year).ok().filter(|year| (1..=9999).contains(year))?;
    let mut text = *b"0000-00-00";
    write_two_digits(&mut text[0..2], year / 100);
    write_two_digits(&mut text[2..4], year % 100);
    write_two_digits(&mut text[5..7], month);
    write_two_digits(&mut text[8..10], day_of_month);
    Some(text)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{Float64Array, Int16Array, Int64Array, TimestampMillisecondArray};
    use arrow::array::{TimestampMicrosecondArray, TimestampNanosecondArray};

    use super::super::encode::column_encoder;
    use super::super::settings::ValueSettings;
    use super::*;

    /// Checks that the fast encoder, if there is one, and the general encoder write every row identically.
    fn assert_encoders_agree(
        array: ArrayRef,
        pg_type: PgType,
        binary: bool,
        settings: ValueSettings,
        expects_fast: bool,
    ) {
        let target = ColumnFormat { pg_type, binary, settings: Arc::new(settings) };
        let fast = FastEncoder::for_column(&array, &target);
        assert_eq!(fast.is_some(), expects_fast, "{array:?}");
        let encoder = column_encoder(&array, &target).expect("an encoder");
        for row in (0..array.len()).filter(|row| array.is_valid(*row)) {
            let mut quick = BytesMut::new();
            let mut slow = BytesMut::new();
            encoder.put_sized(row, &mut quick).expect("a value");
            encoder.put(row, &mut slow).expect("a value");
            assert_eq!(quick[4..], slow[..], "row {row} of {array:?}");
            assert_eq!(quick[..4], (slow.len() as u32).to_be_bytes());
        }
    }

    #[test]
    fn fast_and_general_encoders_agree() {
        let defaults = ValueSettings::default;
        let longs = [0, 7, 10, 42, 99, 100, 12_345, -1, -99, i64::MAX, i64::MIN];
        assert_encoders_agree(Arc::new(Int64Array::from(longs.to_vec())), PgType::INT8, false, defaults(), true);
        assert_encoders_agree(Arc::new(Int64Array::from(longs.to_vec())), PgType::INT8, true, defaults(), true);
        assert_encoders_agree(Arc::new(Int64Array::from(vec![Some(5), None])), PgType::INT8, false, defaults(), true);
        assert_encoders_agree(Arc::new(Int16Array::from(vec![-32768, 3])), PgType::INT2, false, defaults(), true);
        let doubles = [
            0.0,
            -0.0,
            1.0,
            -2.5,
            1e-4,
            9.99e-5,
            1e15,
            999_999_999_999_999.9,
            1e14,
            0.1 + 0.2,
            1e300,
            5e-324,
            123_456.0,
        ];
        let odd = [f64::NAN, f64::INFINITY, f64::NEG_INFINITY];
        let values: Vec<f64> = doubles.into_iter().chain(odd).collect();
        assert_encoders_agree(Arc::new(Float64Array::from(values)), PgType::FLOAT8, false, defaults(), true);
        assert_encoders_agree(
            Arc::new(StringArray::from(vec!["", "ä", "long enough"])),
            PgType::TEXT,
            false,
            defaults(),
            true,
        );
        assert_encoders_agree(Arc::new(StringArray::from(vec!["", "ä"])), PgType::VARCHAR, true, defaults(), true);
    }

    #[test]
    fn timestamp_encoders_agree() {
        let settings_in = |zone| ValueSettings { time_zone: zone, ..ValueSettings::default() };
        let millis =
            |values: Vec<i64>| -> ArrayRef { Arc::new(TimestampMillisecondArray::from(values).with_timezone("UTC")) };
        let near = vec![1_451_606_400_000, 1_451_606_399_999, 1_451_692_800_120, 1_456_704_000_000];
        for zone in [TimeZone::UTC, TimeZone::Fixed(7200), TimeZone::Fixed(-10_800)] {
            assert_encoders_agree(millis(near.clone()), PgType::TIMESTAMPTZ, false, settings_in(zone), true);
            assert_encoders_agree(
                millis(vec![-1, 0, -86_400_001]),
                PgType::TIMESTAMPTZ,
                false,
                settings_in(zone),
                true,
            );
        }
        assert_encoders_agree(millis(near.clone()), PgType::TIMESTAMP, false, settings_in(TimeZone::UTC), true);
        assert_encoders_agree(
            millis(near.clone()),
            PgType::TIMESTAMPTZ,
            false,
            settings_in(TimeZone::Fixed(5400)),
            false,
        );
        let berlin = TimeZone::from_name("Europe/Berlin").expect("a zone");
        assert_encoders_agree(millis(near), PgType::TIMESTAMPTZ, false, settings_in(berlin), false);
        assert_encoders_agree(
            millis(vec![0, 1_451_606_400_000]),
            PgType::TIMESTAMPTZ,
            false,
            settings_in(TimeZone::UTC),
            false,
        );
        assert_encoders_agree(
            millis(vec![-62_135_596_800_001]),
            PgType::TIMESTAMPTZ,
            false,
            settings_in(TimeZone::UTC),
            false,
        );
        let nanos = TimestampNanosecondArray::from(vec![1_451_606_400_123_456_789, 1_451_606_400_100_000_000]);
        assert_encoders_agree(Arc::new(nanos), PgType::TIMESTAMP, false, settings_in(TimeZone::UTC), true);
        let infinite = TimestampMicrosecondArray::from(vec![i64::MAX, i64::MAX]);
        assert_encoders_agree(Arc::new(infinite), PgType::TIMESTAMP, false, settings_in(TimeZone::UTC), false);
    }
}
