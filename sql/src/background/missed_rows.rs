//! Reports the changes that a stream will never process, because KEEP has made their windows final first.

use std::sync::Arc;
use std::time::Duration;

use model::catalog::CatalogChange;
use model::stream::Stream;
use model::watch::Backlog;
use model::{DataPlane, Result, TimeRange, feature_level};
use tokio::time::Instant;

use crate::commands::streams::border::format_ticks;
use crate::commands::streams::grid::Grid;
use crate::commands::streams::now_ms;

/// The shortest time between two alerts of a runner, unless a REFRESH waits. The catalog keeps only a few.
const ALERT_INTERVAL: Duration = Duration::from_secs(600);

/// Returns the last time that the source of a stream may no longer have.
fn find_last_expired(plane: &dyn DataPlane, stream: &Stream) -> i64 {
    stream.source_cutoff(now_ms() - plane.clock_lead_ms()).saturating_sub(1)
}

/// Returns a range with the missed changes up to `last_expired`, if there are any.
async fn find_missed(plane: &Arc<dyn DataPlane>, stream: &Stream, last_expired: i64) -> Result<Option<TimeRange>> {
    if plane.catalog().level < feature_level::RELEASE_2_0 {
        return Ok(None);
    }
    let expired = stream.source_client(plane)?.find_expired(last_expired, now_ms()).await?;
    let wanted = TimeRange { min: stream.definition.since.unwrap_or(i64::MIN), ..TimeRange::ALL };
    Ok(Some(expired.intersect(wanted)).filter(|times| !times.is_empty()))
}

fn describe(stream: &Stream, times: TimeRange) -> String {
    let [from, to] = [times.min, times.max].map(|ticks| format_ticks(ticks, stream.database.options.precision));
    format!(
        "{} in {} has missed rows between {from} and {to}, because KEEP made their windows final before it read them",
        stream.describe(),
        stream.database.name
    )
}

/// Describes what a stream has missed so far. This needs no runner.
pub(super) async fn describe_missed(plane: &Arc<dyn DataPlane>, stream: &Stream) -> Result<Option<String>> {
    let missed = find_missed(plane, stream, find_last_expired(&**plane, stream)).await?;
    Ok(missed.map(|times| describe(stream, times)))
}

/// Records the alert `missed` for a runner, before a round forgets the changes.
#[derive(Default)]
pub(super) struct MissedRowsReporter {
    last_alert: Option<(TimeRange, Instant)>,
}

impl MissedRowsReporter {
    pub(super) async fn report(
        &mut self,
        plane: &Arc<dyn DataPlane>,
        stream: &Stream,
        grid: &Grid,
        backlog: &Backlog,
    ) -> Result<()> {
        let last = find_last_expired(&**plane, stream);
        // The later rows of a final window are missed too.
        let last =
            grid.affected_starts(TimeRange { min: last, max: last }).max.min(last.saturating_add(grid.extent.length));
        let is_too_soon = !backlog.is_requested && self.last_alert.is_some_and(|(_, at)| at.elapsed() < ALERT_INTERVAL);
        if backlog.oldest > last || is_too_soon {
            return Ok(());
        }
        let is_new = |times: &TimeRange| self.last_alert.is_none_or(|(known, _)| known.hull(*times) != known);
        if let Some(times) = find_missed(plane, stream, last).await?.filter(is_new) {
            let message = describe(stream, times);
            plane.change_catalog(CatalogChange::MissedRows(message)).await?;
            self.last_alert = Some((times, Instant::now()));
        }
        Ok(())
    }
}
