//! Rounds a timestamp without time zone down to borders that are instants, as in `date_trunc('day', ts, 'Asia/Tokyo')`.
//!
//! As in PostgreSQL, such a timestamp is a time in the session's zone.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::Expr;
use datafusion::logical_expr::expr::ScalarFunction;

use super::Coercer;

/// Returns whether `call` rounds a timestamp without time zone, and names a zone or has an origin with one.
///
/// With three arguments, `time_bucket` converts the time itself if the third turns out to be a zone. Without a zone,
/// its buckets are in UTC and independent of the session, which continuous aggregates rely on.
pub(super) fn has_zoned_borders(coercer: &Coercer<'_>, call: &ScalarFunction) -> bool {
    let is_local = |time| matches!(coercer.arrow_type(time), Some(DataType::Timestamp(_, None)));
    let is_instant = |time| matches!(coercer.arrow_type(time), Some(DataType::Timestamp(_, Some(_))));
    match (call.name(), &call.args[..]) {
        ("date_trunc", [_, time, _]) | ("time_bucket", [_, time, _, _, ..]) => is_local(time),
        ("date_bin", [_, time, origin]) => is_local(time) && is_instant(origin),
        _ => false,
    }
}

/// Converts the time of such a call to an instant. `time_bucket` returns the type of its time, so its result is
/// converted back.
pub(super) fn round_in_session_zone(coercer: &Coercer<'_>, mut call: ScalarFunction) -> Result<Expr> {
    call.args[1] = coercer.at_session_zone(std::mem::take(&mut call.args[1]));
    let keeps_type = call.name() == "time_bucket";
    let instant = coercer.coerce_call(call)?;
    Ok(if keeps_type { coercer.at_session_zone(instant) } else { instant })
}
