//! Checks the width of a continuous aggregate's buckets against its source and its refresh policy.

use datafusion::arrow::datatypes::IntervalMonthDayNano;
use datafusion::scalar::ScalarValue;
use model::catalog::Database;
use model::chunk::{AGGREGATE_INTERVAL_FACTOR, DAY_US};
use model::schema::Relation;
use model::schema::definition::Hypertable;
use model::types::interval::length_nanos;
use model::{Result, error, fail};
use sql_context::catalogs::hypertables::find_source;
use syntax::build;

use super::arguments::INTERVAL;
use crate::commands::streams::evaluate;
use crate::statement::StatementContext;

/// Checks that the buckets of a new aggregate consist of those of its source. Returns its chunk interval.
pub(crate) async fn check_source(
    context: &StatementContext,
    database: &Database,
    query: &str,
    buckets: &Hypertable,
) -> Result<Option<i64>> {
    let (Some(source), Some(width)) = (find_source(database, query), &buckets.bucket_width) else { return Ok(None) };
    if source.time_column().is_none_or(|time| time.data_type.is_integer() != width.parse::<i64>().is_ok()) {
        return Ok(None);
    }
    let Some(inner_width) = find_width(source) else {
        return Ok(source.chunk_interval().map(|interval| interval.saturating_mul(AGGREGATE_INTERVAL_FACTOR)));
    };

    let outer = parse_length(context, width).await?;
    let inner = parse_length(context, inner_width).await?;
    let remainder = match (outer.months, inner.months) {
        (0, 0) => length_nanos(outer).checked_rem(length_nanos(inner)),
        // A month can start on any day.
        (_, 0) => (i128::from(DAY_US) * 1000).checked_rem(length_nanos(inner)),
        (0, _) => None,
        (outer, inner) => outer.checked_rem(inner).map(i128::from),
    };
    if remainder != Some(0) {
        let name = source.local_name();
        return Err(error!(FeatureNotSupported, "cannot create continuous aggregate with incompatible bucket width")
            .with_detail(format!(
                "A bucket of {width} does not consist of the buckets of {inner_width} in \"{name}\"."
            )));
    }
    Ok(source.chunk_interval())
}

/// Fails unless the window of a refresh policy always covers a whole bucket.
pub(super) async fn check_policy_window(
    context: &StatementContext,
    view: &Relation,
    offsets: &[Option<String>; 2],
) -> Result<()> {
    let ([Some(start), Some(end)], Some(width)) = (offsets, find_width(view)) else { return Ok(()) };
    let window = length_nanos(parse_length(context, start).await?) - length_nanos(parse_length(context, end).await?);
    if window < 2 * length_nanos(parse_length(context, width).await?) {
        return Err(error!(InvalidParameterValue, "policy refresh window too small")
            .with_detail(format!("The start and end offsets must cover at least two buckets of {width}.")));
    }
    Ok(())
}

fn find_width(view: &Relation) -> Option<&String> {
    view.hypertable()?.bucket_width.as_ref()
}

/// Parses an interval. A number counts as nanoseconds.
async fn parse_length(context: &StatementContext, text: &str) -> Result<IntervalMonthDayNano> {
    if let Ok(number) = text.parse() {
        return Ok(IntervalMonthDayNano::new(0, 0, number));
    }
    match evaluate(context, build::cast(build::text(text), INTERVAL)).await? {
        ScalarValue::IntervalMonthDayNano(Some(length)) => Ok(length),
        _ => fail!(InvalidParameterValue, "invalid interval \"{text}\""),
    }
}
