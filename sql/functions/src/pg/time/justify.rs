//! `justify_hours`, `justify_days` and `justify_interval`, which carry 24 hours into a day and 30 days into a month.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, FieldRef, IntervalMonthDayNano, IntervalMonthDayNanoType};
use datafusion::common::Result;
use datafusion::logical_expr::ScalarUDF;
use model::error;
use model::time::DAY_NANOS;
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;

use crate::pg::batch_function::{BatchFunction, result_field};
use crate::pg::scalar::Call;

const MONTH_DAYS: i128 = 30;

/// Months, days and nanoseconds.
type Fields = [i128; 3];

pub(in crate::pg) fn functions() -> Vec<ScalarUDF> {
    vec![
        BatchFunction::udf(
            "justify_hours",
            |fields| describe("justify_hours", fields),
            |call, args, _, _| apply(call, &args[0], carry_hours),
        ),
        BatchFunction::udf(
            "justify_days",
            |fields| describe("justify_days", fields),
            |call, args, _, _| apply(call, &args[0], carry_days),
        ),
        BatchFunction::udf(
            "justify_interval",
            |fields| describe("justify_interval", fields),
            |call, args, _, _| {
                apply(call, &args[0], |[months, days, nanos]| {
                    carry_days(carry_hours([0, months * MONTH_DAYS + days, nanos]))
                })
            },
        ),
    ]
}

fn describe(name: &str, fields: &[FieldRef]) -> Result<FieldRef> {
    use DataType::{Duration, Interval, Null, Utf8};
    let accepted = matches!(fields, [only] if matches!(only.data_type(), Interval(_) | Duration(_) | Null | Utf8));
    result_field(name, fields, accepted, PgType::INTERVAL)
}

fn carry_hours([months, days, nanos]: Fields) -> Fields {
    let total = days * DAY_NANOS + nanos;
    [months, total / DAY_NANOS, total % DAY_NANOS]
}

fn carry_days([months, days, nanos]: Fields) -> Fields {
    let total = months * MONTH_DAYS + days;
    [total / MONTH_DAYS, total % MONTH_DAYS, nanos]
}

fn apply(call: &Call<'_>, values: &ArrayRef, carry: fn(Fields) -> Fields) -> Result<ArrayRef> {
    let values = &if values.data_type().is_string() {
        Arc::new(super::buckets::read_intervals(call, values)?)
    } else {
        Arc::clone(values)
    };
    let values =
        cast_with_options(values, &PgType::INTERVAL.arrow(), &CastOptions { safe: false, ..CastOptions::default() })?;
    let justify = |value: IntervalMonthDayNano| {
        let [months, days, nanos] = carry([value.months.into(), value.days.into(), value.nanoseconds.into()]);
        Ok::<_, std::num::TryFromIntError>(IntervalMonthDayNano::new(
            months.try_into()?,
            days.try_into()?,
            nanos.try_into()?,
        ))
    };
    let justified =
        values.as_primitive::<IntervalMonthDayNanoType>().try_unary::<_, IntervalMonthDayNanoType, _>(justify);
    Ok(Arc::new(justified.map_err(|_| to_datafusion(error!(DatetimeFieldOverflow, "interval out of range")))?))
}
