//! COMPACT DATABASE and KILL COMPACT.

use model::plane::Command;
use model::{Precision, Result, TimeRange, error};

use crate::session::Session;
use crate::statement::resolve;
use syntax::statement::TimeBound;

impl Session {
    /// Runs COMPACT DATABASE on all data, or on the buckets that overlap the given time range. Returns when the
    /// compaction has finished.
    pub(crate) async fn compact(
        &mut self,
        name: &str,
        start: Option<&TimeBound>,
        end: Option<&TimeBound>,
    ) -> Result<String> {
        let database = resolve::database(self.plane(), name).await?;
        let precision = database.options.precision;
        let all = TimeRange::ALL;
        let range = TimeRange {
            min: start.map_or(Ok(all.min), |bound| self.parse_time_bound(bound, precision))?,
            max: end.map_or(Ok(all.max), |bound| self.parse_time_bound(bound, precision))?,
        };
        if let (true, Some(end)) = (range.is_empty(), end) {
            return Err(error!(InvalidParameterValue, "END WITH is earlier than START WITH").at(end.position));
        }
        self.engine.plane.admin(Command::Compact { database: database.id, range }).await?;
        Ok("COMPACT DATABASE".to_owned())
    }

    /// Runs KILL COMPACT.
    pub(crate) async fn kill_compact(&mut self, id: u64) -> Result<String> {
        self.engine.plane.admin(Command::KillCompact(id)).await?;
        Ok("KILL COMPACT".to_owned())
    }

    /// Parses a time written in a statement into milliseconds, microseconds or nanoseconds since the epoch, according
    /// to `precision`. Uses the session's time zone.
    pub(super) fn parse_time_bound(&self, bound: &TimeBound, precision: Precision) -> Result<i64> {
        syntax::literal::parse_timestamp(&bound.text, precision, &self.literal_context())
            .map_err(|error| error.at(bound.position))
    }
}
