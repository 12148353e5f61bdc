//! Runs the rounds of one stream: decides when a round starts and how much it takes, and recovers from errors.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use model::replication::pair::HashRange;
use model::stream::{Stream, Trigger};
use model::watch::{Backlog, RunnerFailure, SliceLimits, StreamClaim, WatchAction};
use model::{Error, Result, SqlState, TimeRange};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::missed_rows::MissedRowsReporter;
use super::recompute::Recomputer;
use super::regions::plan_regions;
use crate::background::set_aside::SetAside;
use crate::commands::streams::{final_ends, now_ms};
use crate::statement::Engine;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// After this long without a round, a stream polls only once per [`ROUND_PAUSE`].
const IDLE_AFTER: Duration = Duration::from_secs(30);
/// A stream that has caught up rests this long, or [`PAUSE_FACTOR`] times as long as its last round took.
const ROUND_PAUSE: Duration = Duration::from_secs(1);
const PAUSE_FACTOR: u32 = 4;
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);
/// Failovers and splits cause errors, which are reported only after this many in a row.
const TRANSIENT_FAILURES_MAX: u32 = 4;
/// The range of the number of rows that a round reads from each vgroup.
const ROUND_ROWS: std::ops::RangeInclusive<u64> = 1000..=1_000_000;
/// Rounds take fewer rows while they have more results than this.
const ROUND_RESULTS_MAX: u64 = 100_000;

/// The state shared by the stream runners of a dnode.
pub(crate) struct RunnerPool {
    pub(crate) engine: Arc<Engine>,
    /// The permits to run a round.
    pub(crate) rounds: Semaphore,
    /// The number of results that were computed.
    pub(crate) results: AtomicU64,
}

/// The runner of one definition of a stream.
pub(crate) struct Runner {
    pool: Arc<RunnerPool>,
    stream: Stream,
    limits: SliceLimits,
    /// The earliest start of the next round, unless a REFRESH waits.
    next_round: Instant,
    /// When the open windows of MAX_DELAY are computed next.
    next_early_results: Instant,
    failures: u32,
    /// The index of the catalog with which the query was last analyzed.
    catalog_index: u64,
    set_aside: SetAside,
    missed_rows: MissedRowsReporter,
    /// Whether the windows that an earlier runner has set aside are pending again.
    has_recovered: bool,
    /// Whether the stream has a stored error that is not resolved.
    is_reported: bool,
    /// Whether the ends of final windows are known to be out of the comments of the target's child tables.
    has_moved_ends: bool,
}

impl Runner {
    pub(crate) fn new(pool: Arc<RunnerPool>, stream: Stream) -> Self {
        let limits =
            SliceLimits { due: TimeRange::ALL, rows: ROUND_RESULTS_MAX, reads_all_tables: true, is_newest_first: true };
        Self {
            pool,
            stream,
            limits,
            next_round: Instant::now(),
            next_early_results: Instant::now(),
            failures: 0,
            catalog_index: 0,
            set_aside: SetAside::default(),
            missed_rows: MissedRowsReporter::default(),
            has_recovered: false,
            is_reported: false,
            has_moved_ends: false,
        }
    }

    /// Runs until the task is aborted.
    pub(crate) async fn run(mut self) {
        loop {
            let Err(error) = Box::pin(self.run_claimed()).await;
            self.failures += 1;
            if error.state() == SqlState::OutOfMemory {
                self.limits.rows = (self.limits.rows / 4).max(*ROUND_ROWS.start());
            }
            // A table may have been renamed under the query.
            let is_outdated = self.pool.engine.plane.catalog().index != self.catalog_index;
            if self.failures >= TRANSIENT_FAILURES_MAX || !(is_outdated || is_transient(&error)) {
                // If this fails too, the status is `unavailable`.
                let _ = self.report(Some(error)).await;
            }
            sleep(POLL_INTERVAL.saturating_mul(1 << self.failures.min(8)).min(RETRY_DELAY_MAX)).await;
        }
    }

    async fn recover_set_aside(&mut self) -> Result<()> {
        let plane = &self.pool.engine.plane;
        if !self.has_recovered
            && let Some(span) = self.stream.last_failure(plane).await?.and_then(|failure| failure.set_aside())
        {
            self.stream.source_client(plane)?.send(&[HashRange::ALL], WatchAction::Invalidate(span)).await?;
        }
        self.has_recovered = true;
        Ok(())
    }

    /// Replaces the stream's stored error, without losing track of the windows that are set aside.
    async fn report(&mut self, error: Option<Error>) -> Result<()> {
        self.recover_set_aside().await?;
        let error = error.map(|error| self.set_aside.span().into_iter().fold(error, RunnerFailure::attach_set_aside));
        self.is_reported = error.is_some();
        self.stream.report(&self.pool.engine.plane, error).await
    }

    async fn report_set_aside(&mut self, recomputer: &Recomputer) -> Result<()> {
        let key_name = recomputer.key.as_ref().map_or("", |key| &key.source_name);
        self.report(self.set_aside.describe(key_name, self.stream.database.options.precision)).await
    }

    /// Claims the stream, and runs rounds until the first error.
    async fn run_claimed(&mut self) -> Result<std::convert::Infallible> {
        let engine = Arc::clone(&self.pool.engine);
        let mut claim = StreamClaim::acquire(&engine.plane, &self.stream, now_ms()).await?;
        self.recover_set_aside().await?;
        self.is_reported = self.stream.last_failure(&engine.plane).await?.is_some_and(|failure| !failure.is_resolved);
        let mut has_failed = self.is_reported;
        loop {
            // Names, owners and options may change while the definition stays the same.
            let catalog = engine.plane.catalog();
            self.catalog_index = catalog.index;
            self.stream.check_current(&catalog)?;
            let current = catalog.stream(self.stream.target.suid).unwrap_or_else(|| self.stream.clone());
            let recomputer = Box::pin(Recomputer::new(&engine, current.clone())).await?;
            if !self.has_moved_ends && recomputer.shape.row_window.is_some() {
                let moved = final_ends::move_out_of_comments(&*engine.plane, &current.database, &current.target);
                self.has_moved_ends = Box::pin(moved).await?;
            }
            if self.stream.definition.trigger != Trigger::Manual {
                Box::pin(recomputer.settle_definition()).await?;
            }
            self.limits.reads_all_tables = recomputer.key.as_ref().is_none_or(|key| key.tag.is_some());
            loop {
                let has_caught_up = match self.find_work(&claim, &recomputer).await? {
                    Some(backlog) => Box::pin(self.run_round(&mut claim, &recomputer, backlog)).await?,
                    None => true,
                };
                self.failures = 0;
                if has_caught_up {
                    if std::mem::take(&mut has_failed) {
                        self.report_set_aside(&recomputer).await?;
                    }
                    sleep(if self.next_round.elapsed() > IDLE_AFTER { ROUND_PAUSE } else { POLL_INTERVAL }).await;
                }
                if engine.plane.catalog().index != catalog.index {
                    break;
                }
            }
        }
    }

    /// Returns the changes to process now, according to the trigger.
    async fn find_work(&mut self, claim: &StreamClaim, recomputer: &Recomputer) -> Result<Option<Backlog>> {
        let definition = &self.stream.definition;
        let now = Instant::now();
        let watermark = self.stream.database.options.precision.ms_to_ticks(now_ms() - definition.watermark_ms);
        let closed = || recomputer.shape.grid.closed_at(watermark);
        self.limits.due = if definition.trigger == Trigger::WindowClose { closed()? } else { TimeRange::ALL };
        let Some(backlog) = claim.poll(self.limits).await? else { return Ok(None) };
        match definition.trigger {
            _ if backlog.is_requested || self.failures > 0 && definition.trigger != Trigger::Manual => {}
            Trigger::Manual => return Ok(None),
            _ if now < self.next_round => return Ok(None),
            Trigger::MaxDelay(_) if now < self.next_early_results => {
                self.limits.due = closed()?;
                return claim.poll(self.limits).await;
            }
            _ => {}
        }
        Ok(Some(backlog))
    }

    /// Returns whether a change of all times, such as DROP TABLE, waits for windows to close. It would never be
    /// finished, so a round replaces it with the times that have rows.
    async fn has_endless_change(&self, claim: &StreamClaim) -> Result<bool> {
        let end_of_time = SliceLimits { due: TimeRange { min: i64::MAX, max: i64::MAX }, ..self.limits };
        Ok(self.stream.definition.trigger == Trigger::WindowClose && claim.poll(end_of_time).await?.is_some())
    }

    /// Runs one round. Returns whether it took all changes that were due.
    async fn run_round(
        &mut self,
        claim: &mut StreamClaim,
        recomputer: &Recomputer,
        mut backlog: Backlog,
    ) -> Result<bool> {
        Box::pin(recomputer.settle_definition()).await?;
        let pool = Arc::clone(&self.pool);
        let _permit = pool.rounds.acquire().await.map_err(Error::internal)?;
        let started = Instant::now();
        let grid = &recomputer.shape.grid;
        Box::pin(self.missed_rows.report(&pool.engine.plane, &self.stream, grid, &backlog)).await?;
        backlog.slice = grid.widen_slice(backlog.slice).intersect(self.limits.due);
        let due = self.limits.due;
        let has_caught_up = backlog.slice == self.limits.due;
        let takes_future = backlog.slice.max == due.max && self.has_endless_change(claim).await?;
        if takes_future {
            backlog.slice.max = i64::MAX;
        }
        let mut regions = plan_regions(&claim.take(&backlog).await?, grid, recomputer.key.as_ref(), backlog.tables);
        regions.iter_mut().for_each(|region| region.starts = region.starts.intersect(due));
        let results = recomputer.run(claim, regions, &mut self.set_aside).await?;
        // Once the changes are confirmed, only the report remembers what is missing.
        if self.is_reported || self.set_aside.span().is_some() {
            self.report_set_aside(recomputer).await?;
        }
        if takes_future && let Some(newest) = recomputer.find_newest_row(due.max).await? {
            let open_windows = WatchAction::Invalidate(TimeRange { min: due.max + 1, max: newest });
            self.stream.source_client(&self.pool.engine.plane)?.send(&[HashRange::ALL], open_windows).await?;
        }
        claim.confirm(&backlog).await?;

        self.pool.results.fetch_add(results, Ordering::Relaxed);

        if has_caught_up {
            self.next_round = Instant::now() + ROUND_PAUSE.max(started.elapsed() * PAUSE_FACTOR);
        } else {
            let rows = if results > ROUND_RESULTS_MAX { self.limits.rows / 2 } else { self.limits.rows * 3 / 2 };
            self.limits.rows = rows.clamp(*ROUND_ROWS.start(), *ROUND_ROWS.end());
            // Neither history nor the present may starve the other.
            self.limits.is_newest_first ^= true;
            self.next_round = started;
        }
        if let (Trigger::MaxDelay(delay_ms), TimeRange::ALL) = (self.stream.definition.trigger, backlog.slice) {
            self.next_early_results = started + Duration::from_millis(delay_ms.unsigned_abs());
        }
        Ok(has_caught_up)
    }
}

fn is_transient(error: &Error) -> bool {
    use SqlState::{
        AdminShutdown, CannotConnectNow, ConnectionFailure, OutOfMemory, SerializationFailure,
        StatementCompletionUnknown,
    };
    matches!(
        error.state(),
        AdminShutdown
            | CannotConnectNow
            | ConnectionFailure
            | OutOfMemory
            | SerializationFailure
            | StatementCompletionUnknown
    )
}
