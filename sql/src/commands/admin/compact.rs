//! COMPACT DATABASE and KILL COMPACT.

use model::plane::Command;
use model::{Precision, Result, TimeRange, error};

use crate::statement::{StatementContext, resolve};
use syntax::statement::TimeBound;

/// Runs COMPACT DATABASE on all data, or on the buckets that overlap the given time range. Returns when the
/// compaction has finished.
pub(crate) async fn compact_database(
    context: &mut StatementContext,
    name: &str,
    start: Option<&TimeBound>,
    end: Option<&TimeBound>,
) -> Result<String> {
    let database = resolve::database(context.plane(), name).await?;
    let precision = database.options.precision;
    let unbounded = TimeRange::ALL;
    let range = TimeRange {
        min: start.map_or(Ok(unbounded.min), |bound| parse_time_bound(context, bound, precision))?,
        max: end.map_or(Ok(unbounded.max), |bound| parse_time_bound(context, bound, precision))?,
    };
    if let (true, Some(end)) = (range.is_empty(), end) {
        return Err(error!(InvalidParameterValue, "END WITH is earlier than START WITH").at(end.position));
    }
    context.engine.plane.admin(Command::Compact { database: database.id, range }).await?;
    Ok("COMPACT DATABASE".to_owned())
}

/// Runs KILL COMPACT.
pub(crate) async fn kill_compact(context: &mut StatementContext, id: u64) -> Result<String> {
    context.engine.plane.admin(Command::KillCompact(id)).await?;
    Ok("KILL COMPACT".to_owned())
}

/// Parses a time written in a statement into milliseconds, microseconds or nanoseconds since the epoch, according
/// to `precision`. Uses the session's time zone.
pub(super) fn parse_time_bound(context: &StatementContext, bound: &TimeBound, precision: Precision) -> Result<i64> {
    syntax::literal::parse_timestamp(&bound.text, precision, &context.literal_context())
        .map_err(|error| error.at(bound.position))
}
