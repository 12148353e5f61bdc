//! Encoders that write one column of a batch row by row. The array's type is examined only once, so each value costs a
//! single indirect call.
//!
//! Start reading at [`column_encoder`].

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, ArrowPrimitiveType, AsArray};
use arrow::buffer::NullBuffer;
use arrow::compute::cast;
use arrow::datatypes::{self, DataType, IntervalUnit, TimeUnit};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use bytes::{BufMut, BytesMut};
use model::{Error, Result, error, fail};
use uuid::Uuid;

use super::fast::FastEncoder;
use super::list;
use super::number::{put_f32, put_f64, put_numeric_binary, put_numeric_text};
use super::settings::ValueSettings;
use super::ticks::unit_nanos;
use super::time::{self, Interval, PG_EPOCH_DAYS, PG_EPOCH_US};
use super::zone::TimeZone;
use crate::pgtype::PgType;
use crate::pgvalue::numeric::{self, DisplayScale};

/// A closure that appends the value in a given row. It is never called for NULL.
pub(super) type CellWriter = Box<dyn Fn(usize, &mut BytesMut) -> Result<()> + Send + Sync>;

/// The format in which a column's values are sent: their PostgreSQL type, text or binary, and the session's settings.
#[derive(Clone)]
pub(super) struct ColumnFormat {
    pub(super) pg_type: PgType,
    pub(super) binary: bool,
    pub(super) settings: Arc<ValueSettings>,
}

/// An encoder for one column of one batch.
pub(super) struct ColumnEncoder {
    nulls: Option<NullBuffer>,
    cell: CellWriter,
    /// A faster encoder for common column types, if one applies. Its output equals that of the general encoder `cell`.
    fast: Option<FastEncoder>,
}

impl ColumnEncoder {
    /// Returns whether the value in `row` is NULL.
    pub(super) fn is_null(&self, row: usize) -> bool {
        self.nulls.as_ref().is_some_and(|nulls| nulls.is_null(row))
    }

    /// Returns the maximum size of an encoded value including its length prefix, if [`ColumnEncoder::write`] supports
    /// this column.
    pub(super) fn max_bytes(&self) -> Option<usize> {
        self.fast.as_ref().map(FastEncoder::max_bytes)
    }

    /// Returns the column's values if they can be encoded by table lookup: they must be integers from 0 to 255, without
    /// NULLs, and sent as text.
    pub(super) fn small_numbers(&self) -> Option<&[i64]> {
        self.fast.as_ref().filter(|_| self.nulls.is_none())?.small_numbers()
    }

    /// Writes the length (-1 for NULL) and the value to the start of `cell`, and returns the number of bytes written.
    /// Returns `None` if this value must be written with [`ColumnEncoder::put_sized`].
    #[inline]
    pub(super) fn write(&self, row: usize, cell: &mut [u8]) -> Option<usize> {
        if self.is_null(row) {
            cell[..4].copy_from_slice(&(-1_i32).to_be_bytes());
            return Some(4);
        }
        self.fast.as_ref()?.write(row, cell)
    }

    /// Appends the non-NULL value in `row`, without a length prefix.
    pub(super) fn put(&self, row: usize, out: &mut BytesMut) -> Result<()> {
        (self.cell)(row, out)
    }

    /// Appends the length and the value in `row`, or a length of -1 for NULL.
    pub(super) fn put_sized(&self, row: usize, out: &mut BytesMut) -> Result<()> {
        if self.is_null(row) {
            out.put_i32(-1);
            return Ok(());
        }
        if self.fast.as_ref().is_some_and(|fast| fast.put_sized(row, out)) {
            return Ok(());
        }
        let at = out.len();
        out.put_i32(0);
        self.put(row, out)?;
        let len = i32::try_from(out.len() - at - 4)
            .map_err(|_| error!(ConfigurationLimitExceeded, "cannot send a value larger than 2 GB"))?;
        out[at..at + 4].copy_from_slice(&len.to_be_bytes());
        Ok(())
    }
}

/// Returns whether this is a string-like type, whose binary wire format is the same as its text format.
pub(super) fn is_text(pg_type: PgType) -> bool {
    matches!(
        pg_type,
        PgType::TEXT
            | PgType::VARCHAR
            | PgType::BPCHAR
            | PgType::NAME
            | PgType::JSON
            | PgType::UNKNOWN
            | PgType::PG_NODE_TREE
            | PgType::ACLITEM
            | PgType::VOID
    )
}

/// Creates the encoder that writes `array` in the format `target`.
pub(super) fn column_encoder(array: &ArrayRef, target: &ColumnFormat) -> Result<ColumnEncoder> {
    let array = match array.data_type() {
        DataType::Dictionary(_, value) => cast_array(array, value)?,
        DataType::RunEndEncoded(_, value) => cast_array(array, value.data_type())?,
        _ => Arc::clone(array),
    };
    let nulls = array.logical_nulls().filter(|nulls| nulls.null_count() > 0);
    Ok(ColumnEncoder { nulls, cell: cell_writer(&array, target)?, fast: FastEncoder::for_column(&array, target) })
}

fn cast_array(array: &ArrayRef, data_type: &DataType) -> Result<ArrayRef> {
    cast(array, data_type)
        .map_err(|fault| Error::internal(format!("cannot send {} as {data_type}: {fault}", array.data_type())))
}

fn cell_writer(array: &ArrayRef, target: &ColumnFormat) -> Result<CellWriter> {
    if let Some(cast_type) = required_cast(array.data_type(), target.pg_type) {
        return cell_writer(&cast_array(array, &cast_type)?, target);
    }

    match array.data_type() {
        DataType::Null => Ok(Box::new(|_, _| Ok(()))),
        DataType::Boolean => Ok(bool_writer(array, target)),
        DataType::Int8 => integer_writer::<datatypes::Int8Type>(array, target),
        DataType::Int16 => integer_writer::<datatypes::Int16Type>(array, target),
        DataType::Int32 => integer_writer::<datatypes::Int32Type>(array, target),
        DataType::Int64 => integer_writer::<datatypes::Int64Type>(array, target),
        DataType::UInt8 => integer_writer::<datatypes::UInt8Type>(array, target),
        DataType::UInt16 => integer_writer::<datatypes::UInt16Type>(array, target),
        DataType::UInt32 => integer_writer::<datatypes::UInt32Type>(array, target),
        DataType::UInt64 => integer_writer::<datatypes::UInt64Type>(array, target),
        DataType::Float16 => cell_writer(&cast_array(array, &DataType::Float32)?, target),
        DataType::Float32 => Ok(float_writer::<datatypes::Float32Type>(array, target, |value| value)),
        DataType::Float64 => Ok(float_writer::<datatypes::Float64Type>(array, target, |value| value as f32)),
        DataType::Decimal32(_, scale) => {
            Ok(decimal_writer::<datatypes::Decimal32Type>(array, *scale, target, Into::into))
        }
        DataType::Decimal64(_, scale) => {
            Ok(decimal_writer::<datatypes::Decimal64Type>(array, *scale, target, Into::into))
        }
        DataType::Decimal128(_, scale) => {
            Ok(decimal_writer::<datatypes::Decimal128Type>(array, *scale, target, datatypes::i256::from_i128))
        }
        DataType::Decimal256(_, scale) => {
            Ok(decimal_writer::<datatypes::Decimal256Type>(array, *scale, target, |value| value))
        }
        DataType::Utf8 => text_writer(array.as_string::<i32>().clone(), target, |array, row| array.value(row)),
        DataType::LargeUtf8 => text_writer(array.as_string::<i64>().clone(), target, |array, row| array.value(row)),
        DataType::Utf8View => text_writer(array.as_string_view().clone(), target, |array, row| array.value(row)),
        DataType::Binary => Ok(bytes_writer(array.as_binary::<i32>().clone(), target, |array, row| array.value(row))),
        DataType::LargeBinary => {
            Ok(bytes_writer(array.as_binary::<i64>().clone(), target, |array, row| array.value(row)))
        }
        DataType::BinaryView => Ok(bytes_writer(array.as_binary_view().clone(), target, |array, row| array.value(row))),
        DataType::FixedSizeBinary(_) => {
            Ok(bytes_writer(array.as_fixed_size_binary().clone(), target, |array, row| array.value(row)))
        }
        DataType::Date32 => Ok(date_writer(array, target)),
        DataType::Date64 => cell_writer(&cast_array(array, &DataType::Date32)?, target),
        DataType::Time32(unit) => time_writer::<i32>(array, *unit, target),
        DataType::Time64(unit) => time_writer::<i64>(array, *unit, target),
        DataType::Timestamp(unit, zone) => Ok(timestamp_writer(array, *unit, zone.is_some(), target)),
        DataType::Interval(unit) => Ok(interval_writer(array, *unit, target)),
        DataType::Duration(unit) => Ok(duration_writer(array, *unit, target)),
        DataType::List(_) | DataType::LargeList(_) | DataType::FixedSizeList(..) => list::list_writer(array, target),
        range if crate::pgtype::bound_type(range).is_some() => super::range::range_writer(array, target),
        DataType::Struct(_) => super::record::record_writer(array, target),
        _ => Ok(fallback_writer(array)),
    }
}

/// Returns the Arrow type that values of `data_type` must be cast to before they can be sent as `pg_type`, or `None` if
/// no cast is needed.
fn required_cast(data_type: &DataType, pg_type: PgType) -> Option<DataType> {
    let fits = match data_type {
        _ if is_text(pg_type) => true,
        DataType::Null => true,
        DataType::Boolean => pg_type == PgType::BOOL,
        data_type if data_type.is_integer() => {
            matches!(pg_type, PgType::INT2 | PgType::INT4 | PgType::INT8 | PgType::OID | PgType::XID)
                || matches!(pg_type, PgType::NUMERIC | PgType::FLOAT4 | PgType::FLOAT8 | PgType::CHAR)
                || pg_type.is_oid_alias()
        }
        DataType::Float16 | DataType::Float32 | DataType::Float64 => {
            matches!(pg_type, PgType::FLOAT4 | PgType::FLOAT8)
        }
        DataType::Decimal32(..) | DataType::Decimal64(..) => pg_type == PgType::NUMERIC,
        DataType::Decimal128(..) | DataType::Decimal256(..) => pg_type == PgType::NUMERIC,
        DataType::Date32 | DataType::Date64 => pg_type == PgType::DATE,
        DataType::Time32(_) | DataType::Time64(_) => pg_type == PgType::TIME,
        DataType::Timestamp(..) => matches!(pg_type, PgType::TIMESTAMP | PgType::TIMESTAMPTZ),
        DataType::Interval(_) | DataType::Duration(_) => pg_type == PgType::INTERVAL,
        // A string is assumed to be the text form of the target type, except for the types below. Lists and other types
        // have their own encoders.
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => {
            !matches!(pg_type, PgType::BOOL | PgType::INT2 | PgType::INT4 | PgType::INT8 | PgType::OID | PgType::XID)
                && !matches!(pg_type, PgType::FLOAT4 | PgType::FLOAT8 | PgType::DATE | PgType::TIME)
                && !matches!(pg_type, PgType::TIMESTAMP | PgType::TIMESTAMPTZ | PgType::NUMERIC | PgType::INTERVAL)
        }
        _ => true,
    };
    (!fits).then(|| pg_type.arrow()).filter(|better| better != data_type)
}

fn bool_writer(array: &ArrayRef, target: &ColumnFormat) -> CellWriter {
    let array = array.as_boolean().clone();
    if target.binary && target.pg_type == PgType::BOOL {
        return Box::new(move |row, out| {
            out.put_u8(u8::from(array.value(row)));
            Ok(())
        });
    }
    Box::new(move |row, out| {
        out.put_u8(if array.value(row) { b't' } else { b'f' });
        Ok(())
    })
}

fn integer_writer<T>(array: &ArrayRef, target: &ColumnFormat) -> Result<CellWriter>
where
    T: ArrowPrimitiveType,
    T::Native: Into<i128> + itoa::Integer,
{
    let array = array.as_primitive::<T>().clone();
    let pg_type = target.pg_type;
    let settings = Arc::clone(&target.settings);
    let out_of_range = move || error!(NumericValueOutOfRange, "{} out of range", scalar_type_name(pg_type));
    macro_rules! binary {
        ($wire:ty) => {
            Box::new(move |row, out: &mut BytesMut| {
                let value = <$wire>::try_from(array.value(row).into()).map_err(|_| out_of_range())?;
                out.put_slice(&value.to_be_bytes());
                Ok(())
            })
        };
    }

    if pg_type.is_oid_alias() && !target.binary {
        return Ok(Box::new(move |row, out| {
            let oid = u32::try_from(array.value(row).into()).map_err(|_| out_of_range())?;
            put_oid_alias(out, pg_type, oid, &settings);
            Ok(())
        }));
    }
    // A "char" is the same single byte in both formats.
    if pg_type == PgType::CHAR {
        return Ok(Box::new(move |row, out| {
            out.put_u8(array.value(row).into() as u8);
            Ok(())
        }));
    }
    if !target.binary || is_text(pg_type) {
        return Ok(Box::new(move |row, out| {
            out.put_slice(itoa::Buffer::new().format(array.value(row)).as_bytes());
            Ok(())
        }));
    }

    // In the binary format, the value is converted to the type that the client expects.
    Ok(match pg_type {
        PgType::INT2 => binary!(i16),
        PgType::INT4 => binary!(i32),
        PgType::INT8 => binary!(i64),
        PgType::FLOAT4 => Box::new(move |row, out| {
            out.put_f32(array.value(row).into() as f32);
            Ok(())
        }),
        PgType::FLOAT8 => Box::new(move |row, out| {
            out.put_f64(array.value(row).into() as f64);
            Ok(())
        }),
        PgType::NUMERIC => Box::new(move |row, out| {
            put_numeric_binary(out, itoa::Buffer::new().format(array.value(row)), 0);
            Ok(())
        }),
        PgType::OID | PgType::XID => binary!(u32),
        reg if reg.is_oid_alias() => binary!(u32),
        other => fail!(InternalError, "cannot send Arrow type {} as PostgreSQL type {}", array.data_type(), other.name),
    })
}

/// Returns the SQL name of a scalar type, for use in messages.
#[must_use]
pub fn scalar_type_name(pg_type: PgType) -> &'static str {
    match pg_type {
        PgType::INT2 => "smallint",
        PgType::INT4 => "integer",
        PgType::INT8 => "bigint",
        PgType::FLOAT4 => "real",
        PgType::FLOAT8 => "double precision",
        PgType::BOOL => "boolean",
        PgType::TIMESTAMP => "timestamp",
        PgType::TIMESTAMPTZ => "timestamp with time zone",
        PgType::VARCHAR => "character varying",
        PgType::BPCHAR => "character",
        PgType::CHAR => "\"char\"",
        other => other.name,
    }
}

/// Appends a value of `regclass` or another OID alias type: the name of the object, or `-` for OID 0.
fn put_oid_alias(out: &mut BytesMut, pg_type: PgType, oid: u32, settings: &ValueSettings) {
    if oid == 0 {
        return out.put_u8(b'-');
    }
    match settings.oid_names.as_ref().and_then(|names| names.name(pg_type, oid)) {
        Some(name) => out.put_slice(name.as_bytes()),
        None => out.put_slice(itoa::Buffer::new().format(oid).as_bytes()),
    }
}

fn float_writer<T>(
    array: &ArrayRef,
    target: &ColumnFormat,
    narrow: impl Fn(T::Native) -> f32 + Send + Sync + 'static,
) -> CellWriter
where
    T: datatypes::ArrowPrimitiveType<Native: Into<f64>>,
{
    let array = array.as_primitive::<T>().clone();
    let digits = target.settings.extra_float_digits;
    let (is_binary, is_narrow) = match target.pg_type {
        PgType::FLOAT4 => (target.binary, true),
        PgType::FLOAT8 => (target.binary, false),
        _ => (false, T::DATA_TYPE == DataType::Float32),
    };
    match (is_binary, is_narrow) {
        (true, false) => Box::new(move |row, out| {
            out.put_f64(array.value(row).into());
            Ok(())
        }),
        (true, true) => Box::new(move |row, out| {
            out.put_f32(narrow(array.value(row)));
            Ok(())
        }),
        (false, true) => Box::new(move |row, out| {
            put_f32(out, narrow(array.value(row)), digits);
            Ok(())
        }),
        (false, false) => Box::new(move |row, out| {
            put_f64(out, array.value(row).into(), digits);
            Ok(())
        }),
    }
}

fn decimal_writer<T: ArrowPrimitiveType>(
    array: &ArrayRef,
    scale: i8,
    target: &ColumnFormat,
    widen: fn(T::Native) -> datatypes::i256,
) -> CellWriter {
    let shown = numeric::display_scale(array.data_type());
    let array = array.as_primitive::<T>().clone();
    let binary = target.binary && target.pg_type == PgType::NUMERIC;
    Box::new(move |row, out| {
        let mut unscaled = numeric::format_unscaled(widen(array.value(row)));
        let mut scale = scale;
        if shown != DisplayScale::Fixed {
            let digits = unscaled.trim_start_matches('-');
            let kept = numeric::displayed_digits(shown, digits, scale.unsigned_abs().into());
            let cut = usize::from(scale.unsigned_abs()) - kept;
            // Only trailing zeros are removed. The value 0 has none to remove.
            unscaled.truncate(if digits == "0" { unscaled.len() } else { unscaled.len() - cut });
            scale = kept as i8;
        }
        if binary {
            put_numeric_binary(out, &unscaled, scale);
        } else {
            put_numeric_text(out, &unscaled, scale);
        }
        Ok(())
    })
}

fn text_writer<A: Send + Sync + 'static>(
    array: A,
    target: &ColumnFormat,
    value: fn(&A, usize) -> &str,
) -> Result<CellWriter> {
    // These types are stored as text, but their binary format is not the text itself.
    if target.binary {
        match target.pg_type {
            PgType::JSONB => {
                return Ok(Box::new(move |row, out| {
                    // The version of the format.
                    out.put_u8(1);
                    out.put_slice(value(&array, row).as_bytes());
                    Ok(())
                }));
            }
            PgType::INET => {
                return Ok(Box::new(move |row, out| {
                    out.put_slice(&super::inet::Inet::parse(value(&array, row))?.encode());
                    Ok(())
                }));
            }
            PgType::UUID => {
                return Ok(Box::new(move |row, out| {
                    out.put_slice(&super::decode::parse_uuid(value(&array, row))?);
                    Ok(())
                }));
            }
            PgType::BYTEA | PgType::INT2VECTOR | PgType::OIDVECTOR => {
                return list::text_to_binary_writer(array, target, value);
            }
            reg if reg.is_oid_alias() => {
                return Ok(Box::new(move |row, out| {
                    let text = value(&array, row);
                    let oid = if text == "-" { Ok(0) } else { text.parse::<u32>() };
                    let no_oid = |_| {
                        error!(
                            FeatureNotSupported,
                            "cannot send a {} value in binary format: its OID is unknown; cast it to text", reg.name
                        )
                    };
                    out.put_u32(oid.map_err(no_oid)?);
                    Ok(())
                }));
            }
            array_type if array_type.element != 0 => return list::text_to_binary_writer(array, target, value),
            _ => {}
        }
    }

    let is_char = target.pg_type == PgType::CHAR;
    let is_binary = target.binary;
    Ok(Box::new(move |row, out| {
        let text = value(&array, row).as_bytes();
        // "char" holds one byte. An empty string represents the zero byte, which prints as nothing.
        match (is_char, text.len()) {
            (false, _) | (true, 1) => out.put_slice(text),
            (true, 0) if is_binary => out.put_u8(0),
            (true, 0) => {}
            // A byte above 127 is stored as `\ooo`.
            (true, 4) if text[0] == b'\\' => match is_binary {
                true => out.put_u8(text[1..].iter().fold(0, |byte, digit| (byte << 3) | (digit & 7))),
                false => out.put_slice(text),
            },
            (true, _) => out.put_u8(text[0]),
        }
        Ok(())
    }))
}

fn bytes_writer<A: Send + Sync + 'static>(
    array: A,
    target: &ColumnFormat,
    value: fn(&A, usize) -> &[u8],
) -> CellWriter {
    let escape = target.settings.bytea_escape;
    match (target.binary && !is_text(target.pg_type), target.pg_type) {
        (false, PgType::UUID) => Box::new(move |row, out| {
            let uuid = Uuid::from_slice(value(&array, row)).map_err(Error::internal)?;
            out.put_slice(uuid.hyphenated().encode_lower(&mut Uuid::encode_buffer()).as_bytes());
            Ok(())
        }),
        (true, _) => Box::new(move |row, out| {
            out.put_slice(value(&array, row));
            Ok(())
        }),
        _ => Box::new(move |row, out| {
            put_bytea(out, value(&array, row), escape);
            Ok(())
        }),
    }
}

const HEX: &[u8; 16] = b"0123456789abcdef";

fn put_bytea(out: &mut BytesMut, bytes: &[u8], escape: bool) {
    if !escape {
        out.reserve(2 + bytes.len() * 2);
        out.put_slice(b"\\x");
        for byte in bytes {
            out.put_slice(&[HEX[usize::from(byte >> 4)], HEX[usize::from(byte & 15)]]);
        }
        return;
    }
    for &byte in bytes {
        match byte {
            b'\\' => out.put_slice(b"\\\\"),
            0x20..=0x7e => out.put_u8(byte),
            _ => out.put_slice(&[b'\\', b'0' + (byte >> 6), b'0' + (byte >> 3 & 7), b'0' + (byte & 7)]),
        }
    }
}

fn date_writer(array: &ArrayRef, target: &ColumnFormat) -> CellWriter {
    let array = array.as_primitive::<datatypes::Date32Type>().clone();
    let settings = Arc::clone(&target.settings);
    if target.binary && target.pg_type == PgType::DATE {
        return Box::new(move |row, out| {
            out.put_i32(match array.value(row) {
                infinite @ (i32::MIN | i32::MAX) => infinite,
                days => {
                    days.checked_sub(PG_EPOCH_DAYS).ok_or_else(|| error!(DatetimeFieldOverflow, "date out of range"))?
                }
            });
            Ok(())
        });
    }
    Box::new(move |row, out| {
        time::put_date(out, array.value(row), &settings);
        Ok(())
    })
}

fn time_writer<N>(array: &ArrayRef, unit: TimeUnit, target: &ColumnFormat) -> Result<CellWriter> {
    let wide = if size_of::<N>() == 4 { cast_array(array, &DataType::Int32)? } else { Arc::clone(array) };
    let array = cast_array(&wide, &DataType::Int64)?.as_primitive::<datatypes::Int64Type>().clone();
    let tick = unit_nanos(unit);
    if target.binary && target.pg_type == PgType::TIME {
        return Ok(Box::new(move |row, out| {
            out.put_i64(round_div(array.value(row).saturating_mul(tick), 1000));
            Ok(())
        }));
    }
    Ok(Box::new(move |row, out| {
        time::put_time(out, array.value(row).saturating_mul(tick));
        Ok(())
    }))
}

/// Divides and rounds to the nearest integer, with halves away from zero. PostgreSQL rounds fractional seconds this
/// way.
fn round_div(value: i64, by: i64) -> i64 {
    let quotient = value / by;
    let rest = value % by;
    if rest.abs() * 2 >= by { quotient + value.signum() } else { quotient }
}

fn timestamp_writer(array: &ArrayRef, unit: TimeUnit, zoned: bool, target: &ColumnFormat) -> CellWriter {
    let values = match unit {
        TimeUnit::Second => array.as_primitive::<datatypes::TimestampSecondType>().values().clone(),
        TimeUnit::Millisecond => array.as_primitive::<datatypes::TimestampMillisecondType>().values().clone(),
        TimeUnit::Microsecond => array.as_primitive::<datatypes::TimestampMicrosecondType>().values().clone(),
        TimeUnit::Nanosecond => array.as_primitive::<datatypes::TimestampNanosecondType>().values().clone(),
    };
    let tick_nanos = unit_nanos(unit);
    let per_second = 1_000_000_000 / tick_nanos;
    // The extreme values represent PostgreSQL's infinities.
    let is_infinite = |value: i64| matches!(value, i64::MIN | i64::MAX);

    // The binary format counts microseconds since 2000-01-01.
    if target.binary && !is_text(target.pg_type) {
        return Box::new(move |row, out| {
            let value = values[row];
            if is_infinite(value) {
                out.put_i64(value);
                return Ok(());
            }
            let micros =
                if tick_nanos >= 1000 { value.checked_mul(tick_nanos / 1000) } else { Some(round_div(value, 1000)) };
            let micros = micros.and_then(|micros| micros.checked_sub(PG_EPOCH_US));
            out.put_i64(micros.ok_or_else(|| error!(DatetimeFieldOverflow, "timestamp out of range"))?);
            Ok(())
        });
    }

    let settings = Arc::clone(&target.settings);
    let zone = match target.pg_type {
        PgType::TIMESTAMP => None,
        PgType::TIMESTAMPTZ => Some(settings.time_zone),
        _ => zoned.then_some(settings.time_zone),
    };
    let zone = zone.map(|zone| if zone == TimeZone::UTC { TimeZone::UTC } else { zone });
    Box::new(move |row, out| {
        let value = values[row];
        if is_infinite(value) {
            out.put_slice(if value > 0 { b"infinity" } else { b"-infinity" });
            return Ok(());
        }
        let nanos = value.rem_euclid(per_second) * tick_nanos;
        time::put_timestamp(out, value.div_euclid(per_second), nanos as u32, zone, &settings);
        Ok(())
    })
}

fn interval_writer_with(
    target: &ColumnFormat,
    value: impl Fn(usize) -> Interval + Send + Sync + 'static,
) -> CellWriter {
    let style = target.settings.interval_style;
    if target.binary && target.pg_type == PgType::INTERVAL {
        return Box::new(move |row, out| {
            let value = value(row);
            out.put_i64(round_div(value.nanos, 1000));
            out.put_i32(value.days);
            out.put_i32(value.months);
            Ok(())
        });
    }
    Box::new(move |row, out| {
        value(row).put(out, style);
        Ok(())
    })
}

fn interval_writer(array: &ArrayRef, unit: IntervalUnit, target: &ColumnFormat) -> CellWriter {
    match unit {
        IntervalUnit::YearMonth => {
            let array = array.as_primitive::<datatypes::IntervalYearMonthType>().clone();
            interval_writer_with(target, move |row| Interval { months: array.value(row), ..Interval::default() })
        }
        IntervalUnit::DayTime => {
            let array = array.as_primitive::<datatypes::IntervalDayTimeType>().clone();
            interval_writer_with(target, move |row| {
                let value = array.value(row);
                Interval { months: 0, days: value.days, nanos: i64::from(value.milliseconds) * 1_000_000 }
            })
        }
        IntervalUnit::MonthDayNano => {
            let array = array.as_primitive::<datatypes::IntervalMonthDayNanoType>().clone();
            interval_writer_with(target, move |row| {
                let value = array.value(row);
                Interval { months: value.months, days: value.days, nanos: value.nanoseconds }
            })
        }
    }
}

/// Returns a writer that sends Arrow durations as PostgreSQL intervals. Whole days are split off, as when PostgreSQL
/// subtracts timestamps: 25 hours become `1 day 01:00:00`.
fn duration_writer(array: &ArrayRef, unit: TimeUnit, target: &ColumnFormat) -> CellWriter {
    let values = match unit {
        TimeUnit::Second => array.as_primitive::<datatypes::DurationSecondType>().values().clone(),
        TimeUnit::Millisecond => array.as_primitive::<datatypes::DurationMillisecondType>().values().clone(),
        TimeUnit::Microsecond => array.as_primitive::<datatypes::DurationMicrosecondType>().values().clone(),
        TimeUnit::Nanosecond => array.as_primitive::<datatypes::DurationNanosecondType>().values().clone(),
    };
    let tick = unit_nanos(unit);
    let per_day = time::DAY_S * (1_000_000_000 / tick);
    interval_writer_with(target, move |row| {
        let days = values[row] / per_day;
        let rest = values[row] % per_day;
        Interval { months: 0, days: days.clamp(i64::from(i32::MIN), i64::from(i32::MAX)) as i32, nanos: rest * tick }
    })
}

/// Returns a writer that uses Arrow's text form, for maps and other types that PostgreSQL does not have.
fn fallback_writer(array: &ArrayRef) -> CellWriter {
    let array = Arc::clone(array);
    Box::new(move |row, out| {
        let options = FormatOptions::default();
        let formatter = ArrayFormatter::try_new(array.as_ref(), &options).map_err(Error::internal)?;
        out.put_slice(formatter.value(row).to_string().as_bytes());
        Ok(())
    })
}

/// Returns the full SQL name of any type, including arrays, for use in messages.
#[must_use]
pub fn type_name(pg: PgType) -> String {
    match PgType::from_oid(pg.element).filter(|_| pg.element != 0) {
        Some(element) => format!("{}[]", scalar_type_name(element)),
        None if pg == PgType::TIMESTAMP => "timestamp without time zone".to_owned(),
        None if pg == PgType::TIME => "time without time zone".to_owned(),
        None => scalar_type_name(pg).to_owned(),
    }
}
