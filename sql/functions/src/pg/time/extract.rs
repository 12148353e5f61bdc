//! `EXTRACT(field FROM x)`, which returns an exact numeric, and `date_part`, which returns a double.

use std::sync::Arc;

use arrow::array::{ArrayRef, Decimal128Array, Float64Array};
use arrow::datatypes::{DataType, Field, FieldRef, IntervalMonthDayNano, TimeUnit, i256};
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use model::error;

use super::datetime_ops::{DAY_NS, is_interval_or_time, to_intervals};
use super::{SECOND_NS, Timestamps, is_infinite, parse_unit, split_local, to_timestamps};
use crate::invoke_on_arrays;
use crate::pg::batch_function::{BatchFunction, map_parsed, result_field};
use crate::pg::numeric::{from_unscaled, quotient};
use crate::pg::scalar::Call;
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;
use syntax::pgvalue::calendar::{Date, EPOCH_JULIAN_DAY, Unit, period_number};
use syntax::pgvalue::numeric::{NumericShape, rescale_value};
use syntax::pgvalue::{TimeZone, scalar_type_name};

/// Returns the functions `date_part` and `pg_extract`.
pub(crate) fn functions() -> [ScalarUDF; 2] {
    let date_part = BatchFunction::udf(
        "date_part",
        |fields| result_field("date_part", fields, fields.len() == 2, PgType::FLOAT8),
        |call, args, _, _| Ok(Arc::new(Float64Array::from(extract(call, args, |value| Ok(value.to_double()))?))),
    );
    [date_part, ScalarUDF::from(Extract { signature: Signature::any(2, Volatility::Stable) })]
}

/// A field that can be extracted from a date, time, timestamp or interval.
#[derive(Clone, Copy, PartialEq)]
enum TimeField {
    Unit(Unit),
    Epoch,
    Julian,
    Weekday,
    IsoWeekday,
    DayOfYear,
    IsoYear,
    Offset,
    OffsetHour,
    OffsetMinute,
}

/// The exact value of an extracted field, before its conversion to a numeric or a double.
#[derive(Clone, Copy)]
enum FieldValue {
    Integer(i64),
    /// The value of a field such as `second` or `milliseconds`, which is `nanos / unit_nanos`. `nanos` is the time
    /// since the start of the minute, and `unit_nanos` is the length of the field's unit.
    Seconds {
        nanos: i64,
        unit_nanos: i64,
    },
    Epoch {
        nanos: i128,
    },
    Julian {
        day: i64,
        nanos: i64,
    },
    Infinite {
        sign: i64,
    },
}

impl TimeField {
    fn parse(name: &str, source: PgType) -> model::Result<Self> {
        let field = match name.trim_matches('\'').to_ascii_lowercase().as_str() {
            "epoch" => Self::Epoch,
            "julian" | "j" | "jd" => Self::Julian,
            "dow" => Self::Weekday,
            "isodow" => Self::IsoWeekday,
            "doy" => Self::DayOfYear,
            "isoyear" => Self::IsoYear,
            "timezone" => Self::Offset,
            "timezone_hour" | "timezone_h" => Self::OffsetHour,
            "timezone_minute" | "timezone_m" => Self::OffsetMinute,
            unit => Self::Unit(parse_unit(unit, source)?),
        };
        let supported = match source {
            PgType::INTERVAL | PgType::TIME => field.extract_from_interval(IntervalMonthDayNano::ZERO).is_some(),
            PgType::DATE => {
                !matches!(field, Self::Unit(Unit::Nanos(_)) | Self::Offset | Self::OffsetHour | Self::OffsetMinute)
            }
            _ => true,
        };
        let unsupported =
            || error!(FeatureNotSupported, "unit \"{name}\" not supported for type {}", scalar_type_name(source));
        supported.then_some(field).ok_or_else(unsupported)
    }

    /// Extracts this field from an interval. Returns `None` if intervals do not have the field.
    fn extract_from_interval(self, interval: IntervalMonthDayNano) -> Option<FieldValue> {
        let months = i64::from(interval.months);
        let days = i64::from(interval.days);
        let nanos = interval.nanoseconds;
        Some(FieldValue::Integer(match self {
            Self::Epoch => {
                // A year has 365.25 days, and a month 30.
                let seconds = months / 12 * 31_557_600 + (months % 12 * 30 + days) * 86_400;
                return Some(FieldValue::Epoch {
                    nanos: i128::from(seconds) * i128::from(SECOND_NS) + i128::from(nanos),
                });
            }
            Self::Unit(Unit::HOUR) => nanos / SECOND_NS / 3600,
            Self::Unit(Unit::MINUTE) => nanos / SECOND_NS / 60 % 60,
            Self::Unit(Unit::Nanos(unit_nanos)) => {
                return Some(FieldValue::Seconds { nanos: nanos % (60 * SECOND_NS), unit_nanos });
            }
            Self::Unit(Unit::DAY) => days,
            Self::Unit(Unit::MONTH) => months % 12,
            Self::Unit(Unit::QUARTER) => months % 12 / 3 + 1,
            Self::Unit(Unit::Months(length)) => months / length,
            _ => return None,
        }))
    }

    /// Extracts this field from a timestamp, in the local time of `zone`. For an infinite timestamp, fields that keep
    /// growing (such as year and epoch) are infinite, and those that repeat (such as month) are `None`.
    fn extract_from_timestamp(self, zone: TimeZone, ticks: i64, per_second: i64) -> Option<FieldValue> {
        if is_infinite(ticks) {
            let grows = matches!(self, Self::Epoch | Self::Julian | Self::IsoYear | Self::Unit(Unit::Months(12..)));
            return grows.then_some(FieldValue::Infinite { sign: ticks.signum() });
        }
        let local = || split_local(zone, ticks, per_second);
        let date = || Date::from_days(local().0);
        let offset = || i64::from(zone.offset_at(ticks.div_euclid(per_second)));
        Some(FieldValue::Integer(match self {
            Self::Epoch => {
                return Some(FieldValue::Epoch { nanos: i128::from(ticks) * i128::from(SECOND_NS / per_second) });
            }
            Self::Julian => return Some(FieldValue::Julian { day: local().0 + EPOCH_JULIAN_DAY, nanos: local().1 }),
            Self::Unit(Unit::Nanos(_)) => {
                return self.extract_from_interval(IntervalMonthDayNano::new(0, 0, local().1));
            }
            Self::Unit(Unit::WEEK) => date().iso_week().1,
            Self::Unit(Unit::Days(_)) => date().day,
            Self::Unit(Unit::MONTH) => date().month,
            Self::Unit(Unit::QUARTER) => (date().month + 2) / 3,
            Self::Unit(Unit::DECADE) => date().year.div_euclid(10),
            Self::Unit(Unit::Months(length)) => period_number(date().year, length / 12),
            Self::Weekday => date().iso_weekday() % 7,
            Self::IsoWeekday => date().iso_weekday(),
            Self::DayOfYear => date().day_of_year(),
            Self::IsoYear => period_number(date().iso_week().0, 1),
            Self::Offset => offset(),
            Self::OffsetHour => offset() / 3600,
            Self::OffsetMinute => offset() / 60 % 60,
        }))
    }

    /// Returns the numeric type of this field, with the scale that PostgreSQL prints.
    fn numeric_type(self, source: &DataType) -> DataType {
        let scale = match self {
            _ if *source == DataType::Date32 => 0,
            Self::Julian => return julian_shape().arrow(),
            Self::Unit(Unit::SECOND) if matches!(source, DataType::Timestamp(TimeUnit::Nanosecond, _)) => 9,
            Self::Epoch | Self::Unit(Unit::SECOND) => 6,
            Self::Unit(Unit::MILLISECOND) => 3,
            _ => 0,
        };
        DataType::Decimal128(30, scale)
    }
}

/// Returns the precision and scale of the result of `EXTRACT(julian …)`. The fraction of the day is the result of a
/// numeric division, so it has at least 20 digits.
fn julian_shape() -> NumericShape {
    NumericShape::fixed(0, 20).quotient(NumericShape::fixed(0, 0))
}

impl FieldValue {
    fn to_double(self) -> f64 {
        let in_unit = |nanos: i64, unit: i64| {
            (nanos / SECOND_NS * (SECOND_NS / unit)) as f64 + (nanos % SECOND_NS) as f64 / unit as f64
        };
        match self {
            Self::Integer(value) => value as f64,
            Self::Seconds { nanos, unit_nanos } => in_unit(nanos, unit_nanos),
            Self::Epoch { nanos } if nanos % 1_000_000 == 0 => (nanos / 1_000_000) as f64 / 1e3,
            Self::Epoch { nanos } if nanos % 1000 == 0 => (nanos / 1000) as f64 / 1e6,
            Self::Epoch { nanos } => nanos as f64 / 1e9,
            Self::Julian { day, nanos } => day as f64 + in_unit(nanos, SECOND_NS) / 86_400.0,
            Self::Infinite { sign } => sign as f64 * f64::INFINITY,
        }
    }

    /// Returns the extracted value as the integer that a decimal with `scale` fractional digits stores: 1.5 at scale 3
    /// is 1500. The fraction of a Julian day is dropped.
    fn to_decimal(self, scale: u32) -> Result<i128> {
        let (dividend, divisor): (i128, i128) = match self {
            Self::Integer(value) | Self::Julian { day: value, .. } => return Ok(value.into()),
            Self::Seconds { nanos, unit_nanos } => (nanos.into(), unit_nanos.into()),
            Self::Epoch { nanos }
                if scale == 6
                    && let Ok(nanos @ 500..) = i64::try_from(nanos + 500) =>
            {
                return Ok((nanos / 1000).into());
            }
            Self::Epoch { nanos } => (nanos, SECOND_NS.into()),
            Self::Infinite { .. } => {
                let error = error!(
                    FeatureNotSupported,
                    "EXTRACT cannot return infinity, because infinite numeric values are not supported"
                );
                return Err(to_datafusion(error.with_hint("Use date_part(), which returns double precision.")));
            }
        };
        Ok((dividend * 10_i128.pow(scale) + divisor / 2 * dividend.signum()) / divisor)
    }

    /// Returns the Julian day, including its fraction, as the unscaled integer of a decimal with the scale of
    /// [`julian_shape`].
    fn to_julian_decimal(self) -> Result<i256> {
        let day = rescale_value(i256::from_i128(self.to_decimal(0)?), 0, julian_shape().scale).unwrap_or_default();
        let Self::Julian { nanos, .. } = self else { return Ok(day) };
        let micros = |nanos: i64| (i256::from(nanos), NumericShape::fixed(11, 3));
        Ok(day + quotient(micros(nanos), micros(DAY_NS), julian_shape())?)
    }
}

/// Returns the nanoseconds of local time for which a field is constant, or `None` if it has a fraction.
pub(super) fn find_resolution(field: &str) -> Option<i64> {
    match TimeField::parse(field, PgType::TIMESTAMPTZ).ok()? {
        TimeField::Epoch | TimeField::Julian => None,
        TimeField::Unit(Unit::Nanos(length)) => (length > SECOND_NS).then_some(length),
        _ => Some(DAY_NS),
    }
}

/// Extracts the fields named by `args[0]` from the values in `args[1]`.
fn extract<T>(call: &Call<'_>, args: &[ArrayRef], convert: impl Fn(FieldValue) -> Result<T>) -> Result<Vec<Option<T>>> {
    let source = args[1].data_type();
    if is_interval_or_time(source) {
        let parse = |name: &str| TimeField::parse(name, PgType::from_arrow(source));
        return map_parsed(&args[0], parse, &to_intervals(&args[1])?, |field, interval| {
            field.extract_from_interval(interval).map(&convert).transpose()
        });
    }
    let times = match source {
        // A date does not depend on the time zone.
        DataType::Date32 => {
            Timestamps { ticks: super::infinity::dates_to_ticks(&args[1], 1)?, per_second: 1, zoned: false }
        }
        _ => to_timestamps(call, &args[1])?,
    };
    let (zone, source) =
        if times.zoned { (call.zone()?, PgType::TIMESTAMPTZ) } else { (TimeZone::UTC, PgType::TIMESTAMP) };
    map_parsed(
        &args[0],
        |name| TimeField::parse(name, source),
        &times.ticks,
        |field, ticks| field.extract_from_timestamp(zone, ticks, times.per_second).map(&convert).transpose(),
    )
}

/// The function `pg_extract(field, x)`, which implements EXTRACT.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Extract {
    signature: Signature,
}

impl ScalarUDFImpl for Extract {
    fn name(&self) -> &'static str {
        "pg_extract"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        datafusion::common::internal_err!("return_type was called on pg_extract instead of return_field_from_args")
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let given = args.arg_fields[1].data_type();
        let unit = args.scalar_arguments.first().copied().flatten().and_then(|unit| unit.try_as_str().flatten());
        let Some(unit) = unit else { return plan_err!("EXTRACT requires a constant field name") };
        let known =
            given.is_temporal() || given.is_null() || matches!(given, DataType::Interval(_)) || given.is_string();
        if !known {
            let name = syntax::pgvalue::type_name(PgType::from_field(&args.arg_fields[1]));
            let error = error!(UndefinedFunction, "function pg_catalog.extract(unknown, {name}) does not exist");
            return Err(to_datafusion(error));
        }
        let field = TimeField::parse(unit, PgType::from_arrow(given)).map_err(to_datafusion)?;
        Ok(Arc::new(Field::new("extract", field.numeric_type(given), true)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let call = Call::from_args(&args);
        invoke_on_arrays(&args, |arrays, _| match args.return_type() {
            result @ DataType::Decimal128(_, scale) => {
                let values = extract(&call, arrays, |value| value.to_decimal(scale.unsigned_abs().into()))?;
                Ok(Arc::new(Decimal128Array::from(values).with_data_type(result.clone())))
            }
            result => from_unscaled(extract(&call, arrays, FieldValue::to_julian_decimal)?, result),
        })
    }
}
