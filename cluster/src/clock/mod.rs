//! Estimates the current time in a way that tolerates wrong clocks. Retention depends on it, and deleted rows cannot be
//! recovered.
//!
//! A machine's clock may be wrong by years, because it was not set yet when the process started or because somebody
//! changed it. In a cluster, a time counts as reached once a majority of the dnodes' clocks have reached it.
//!
//! A dnode ignores a forward jump of that time, whether it happens while the dnode runs or since its last log entry. It
//! continues from its previous time until the clocks have run steadily for long enough, or another dnode has accepted
//! the new time. After a jump or a start, nothing is deleted automatically until that period has passed.

pub(crate) mod stamp_clock;

use std::sync::Arc;
use std::time::Duration;

use model::command::COUNTER_BITS;
use model::{AlertKind, DnodeId, Result, error, feature_level};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::context::{AlertCondition, DnodeContext};
use crate::peer_status::{ClockReading, PeerMonitor, joined_peers};

/// The largest difference between two clocks that counts as agreement, in milliseconds.
const SKEW_MAX_MS: i64 = 3_000;

/// At startup, the system clock is trusted only if it is at most this far past the time of the last log entry. A larger
/// gap means that the dnode was down for a long time or that its clock is wrong.
const DOWNTIME_MAX_MS: i64 = 24 * 3_600_000;

/// Returns what a clock shows at `now`, given that it showed `ms` at the instant `at`.
fn extrapolate((at, ms): ClockReading, now: Instant) -> i64 {
    ms.saturating_add(i64::try_from(now.saturating_duration_since(at).as_millis()).unwrap_or(i64::MAX))
}

/// Returns whether the time estimate uses the other dnodes' clocks. Always `true`, except in a simulation test. Without
/// those clocks, one clock that is ahead would expire rows early on all replicas.
fn uses_peer_clocks() -> bool {
    #[cfg(test)]
    return !crate::tests::simulation::rules::SafetyRule::ClocksAreCompared.is_broken();
    #[cfg(not(test))]
    true
}

/// One dnode's estimate of the cluster's time.
pub(crate) struct TimeEstimator(Mutex<ClockState>);

/// The current time estimate and the history of the local clock.
struct ClockState {
    estimate: ClockReading,
    /// Whether a majority of the dnodes agrees on the estimate.
    agreed: bool,
    /// The last reading of the local clock.
    last_reading: ClockReading,
    /// The last time that a majority of the clocks had reached.
    last_majority: ClockReading,
    /// The time since which neither of these has jumped.
    steady_since: Instant,
}

impl TimeEstimator {
    /// Creates an estimate that starts from the local clock.
    pub(crate) fn new(now: Instant, own_ms: i64) -> Self {
        let seen = (now, own_ms);
        Self(Mutex::new(ClockState {
            estimate: seen,
            agreed: false,
            last_reading: seen,
            last_majority: seen,
            steady_since: now,
        }))
    }

    /// Resets the estimate to `last_ms`, the time of the last log entry, if the local clock is far ahead of it at
    /// startup.
    fn reset_if_far_ahead(&self, now: Instant, last_ms: i64) {
        let state = &mut *self.0.lock();
        if extrapolate(state.estimate, now) > last_ms.saturating_add(DOWNTIME_MAX_MS) {
            state.estimate = (now, last_ms);
        }
    }

    /// Sets the estimate to the latest time that a majority of the cluster's clocks have reached. `dnodes` is the
    /// cluster's size, and `others` holds the known times of the other dnodes.
    ///
    /// If that time jumps forward, it is accepted only after the duration `proven` has passed without another jump.
    /// Returns whether it is ignored for that reason.
    fn update(&self, now: Instant, own_ms: i64, others: &[i64], dnodes: usize, proven: Duration) -> bool {
        let (others, dnodes) = if uses_peer_clocks() { (others, dnodes) } else { (&[][..], 1) };
        let mut clocks = [others, &[own_ms]].concat();
        clocks.sort_unstable_by_key(|ms| std::cmp::Reverse(*ms));
        let majority = clocks.get(dnodes / 2).copied();

        let state = &mut *self.0.lock();
        let is_ahead_of = |reading| majority.is_some_and(|ms| ms > extrapolate(reading, now) + SKEW_MAX_MS);
        if own_ms.abs_diff(extrapolate(state.last_reading, now)) > SKEW_MAX_MS.unsigned_abs()
            || is_ahead_of(state.last_majority)
        {
            state.steady_since = now;
        }
        state.last_reading = (now, own_ms);
        state.last_majority = majority.map_or(state.last_majority, |ms| (now, ms));

        let leaps = is_ahead_of(state.estimate) && now.duration_since(state.steady_since) < proven;
        let accepted = majority.filter(|_| !leaps);
        state.estimate = (now, accepted.unwrap_or_else(|| extrapolate(state.estimate, now)));
        state.agreed = accepted.is_some();
        leaps
    }

    /// Moves the estimate forward to a time that another dnode has accepted.
    fn advance(&self, now: Instant, agreed_ms: i64) {
        let state = &mut *self.0.lock();
        state.estimate = (now, agreed_ms.max(extrapolate(state.estimate, now)));
    }

    /// Returns the estimated time, even if no majority of the dnodes agrees on it.
    pub(crate) fn now_ms(&self, now: Instant) -> i64 {
        extrapolate(self.0.lock().estimate, now)
    }

    /// Returns the estimated time, or `None` unless a majority of the dnodes agrees on it. Statements such as TRIM
    /// DATABASE use it to decide which rows have expired.
    pub(crate) fn agreed_ms(&self, now: Instant) -> Option<i64> {
        let state = self.0.lock();
        state.agreed.then(|| extrapolate(state.estimate, now))
    }

    /// Returns the estimated time, or `None` unless a majority of the dnodes agrees on it and the local clock has not
    /// jumped for the duration `proven`. Background deletion of expired rows uses this time.
    pub(crate) fn trusted_ms(&self, now: Instant, proven: Duration) -> Option<i64> {
        let state = self.0.lock();
        (state.agreed && now.duration_since(state.steady_since) >= proven).then(|| extrapolate(state.estimate, now))
    }
}

/// Provides the time that a majority of the dnodes agree on.
pub(crate) struct ClusterClock {
    estimator: TimeEstimator,
    /// Notified after each comparison with the clocks of the other dnodes.
    compared: tokio::sync::Notify,
    peers: Arc<PeerMonitor>,
    context: Arc<DnodeContext>,
}

impl ClusterClock {
    pub(crate) fn new(context: &Arc<DnodeContext>, peers: &Arc<PeerMonitor>) -> Arc<Self> {
        Arc::new(Self {
            estimator: TimeEstimator::new(Instant::now(), context.world.clock.now_ms()),
            compared: tokio::sync::Notify::default(),
            peers: Arc::clone(peers),
            context: Arc::clone(context),
        })
    }

    /// Guards against a wrong clock at startup. If the system time is over a day past `last`, the timestamp of this
    /// dnode's newest log entry, the time estimate starts from `last` instead.
    pub(crate) fn check_clock_at_startup(&self, last: Option<u64>) {
        // The entries that start a replication link have no timestamp.
        if let Some(last_ms) = last.and_then(|stamp| i64::try_from(stamp >> COUNTER_BITS).ok()).filter(|ms| *ms > 0) {
            self.estimator.reset_if_far_ahead(Instant::now(), last_ms);
        }
    }

    /// Updates the time estimate from the latest reading of each dnode's clock. Returns whether it ignores a jump.
    fn update_cluster_clock(&self) -> bool {
        let catalog = self.context.catalog();
        let dnodes = joined_peers(&catalog, self.context.dnode()).count() + 1;
        // A dnode that has been down for long could not learn the time from peers of 1.2.0.
        let can_ask_peers = dnodes == 1 || catalog.level >= feature_level::RELEASE_2_0;
        let proven = if can_ask_peers { self.context.settings.clock_proven() } else { Duration::ZERO };
        let now = Instant::now();
        let own_ms = self.context.world.clock.now_ms();
        let others: Vec<i64> =
            self.peers.peer_clocks().into_iter().map(|(_, reading)| extrapolate(reading, now)).collect();
        self.estimator.update(now, own_ms, &others, dnodes, proven)
    }

    /// Returns the majority-agreed time, if there is one.
    pub(crate) fn agreed_ms(&self) -> Option<i64> {
        self.estimator.agreed_ms(Instant::now())
    }

    /// Returns the majority-agreed time, for an explicit request to delete expired data. Fails with 55000 if there is
    /// no agreement.
    pub(crate) async fn agreed_time(&self) -> Result<i64> {
        if self.agreed_ms().is_none() {
            self.compare_with_peers().await;
        }
        let doubted = || {
            error!(
                ObjectNotInPrerequisiteState,
                "cannot delete expired data: dnode {} cannot verify the current time",
                self.context.dnode().0
            )
            .with_detail("The clocks have jumped forward, or no majority of dnodes has reported its time")
            .with_hint("Check SHOW ALERTS and correct the system clocks")
        };
        self.agreed_ms().ok_or_else(doubted)
    }

    /// Returns how many milliseconds the local clock is ahead of the estimated time, or 0 if it is within tolerance.
    pub(crate) fn ahead_ms(&self) -> i64 {
        let ahead = self.context.world.clock.now_ms() - self.estimator.now_ms(Instant::now());
        if ahead.abs() > SKEW_MAX_MS { ahead } else { 0 }
    }

    /// Returns the time for backups, archive segments and archived log entries: the local clock, unless a majority of
    /// the dnodes contradicts it.
    ///
    /// An ignored jump is not corrected, because it may have been right. A restore to a time would then include later
    /// entries.
    pub(crate) fn archive_time_ms(&self) -> i64 {
        let own_ms = self.context.world.clock.now_ms();
        let contradicts =
            |agreed_ms: &i64| (own_ms - agreed_ms).abs() > SKEW_MAX_MS && !self.peers.peer_clocks().is_empty();
        self.agreed_ms().filter(contradicts).unwrap_or(own_ms)
    }

    /// Returns how many milliseconds each other dnode's clock is ahead of the local clock.
    pub(crate) fn peer_clock_offsets(&self) -> Vec<(DnodeId, i64)> {
        let now = Instant::now();
        let own_ms = self.context.world.clock.now_ms();
        self.peers
            .peer_clocks()
            .into_iter()
            .map(|(dnode, reading)| (dnode, extrapolate(reading, now) - own_ms))
            .collect()
    }

    /// Returns an alert for each dnode whose clock differs too much from the estimated time.
    pub(crate) fn clock_alerts(&self) -> Vec<AlertCondition> {
        let now = Instant::now();
        let own_clock = (self.context.dnode(), (now, self.context.world.clock.now_ms()));
        let others = self.peers.peer_clocks();
        let estimated_ms = self.estimator.now_ms(now);
        let proven_ms = self.context.settings.clock_proven_s * 1000;
        let advice = match others.is_empty() || self.agreed_ms().is_none() {
            true => format!(
                "the expected time: if the clock is wrong, correct it within {}, before KEEP uses it to delete rows",
                format_duration(proven_ms)
            ),
            false => "the other dnodes: correct its system time".to_owned(),
        };
        let to_alert = |(dnode, reading): (DnodeId, ClockReading)| {
            let ahead = extrapolate(reading, now) - estimated_ms;
            let side = if ahead > 0 { "ahead of" } else { "behind" };
            let message =
                format!("the clock of dnode {} is {} {side} {advice}", dnode.0, format_duration(ahead.unsigned_abs()));
            (ahead.abs() > SKEW_MAX_MS).then_some((dnode, AlertKind::Clock, message))
        };
        others.into_iter().chain([own_clock]).filter_map(to_alert).collect()
    }

    /// Periodically reads the other dnodes' clocks and updates the time estimate, until shutdown.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut round = tokio::time::interval(self.peers.poll_interval());
        round.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            round.tick().await;
            self.compare_with_peers().await;
        }
    }

    /// Reads the clocks of all other dnodes and updates the time estimate.
    async fn compare_with_peers(&self) {
        self.peers.poll().await;
        if self.update_cluster_clock()
            && let Some(agreed_ms) = self.peers.fetch_agreed_time().await
        {
            self.estimator.advance(Instant::now(), agreed_ms);
            self.update_cluster_clock();
        }
        self.compared.notify_one();
    }

    /// Waits for the next comparison of the dnodes' clocks, or returns at once if one has finished since the previous
    /// call. Only one task may wait at a time.
    pub(crate) async fn wait_for_comparison(&self) {
        self.compared.notified().await;
    }

    /// Returns the majority-agreed time, provided that the local clock has not jumped within `clock_proven_s`.
    pub(crate) fn stable_time_ms(&self) -> Option<i64> {
        self.estimator.trusted_ms(Instant::now(), self.context.settings.clock_proven())
    }

    /// Returns the time for a background deletion in an object store.
    pub(crate) fn deletion_time(&self) -> archive::DeletionTime {
        archive::DeletionTime { now_ms: self.context.wall_clock_ms(), proven_ms: self.stable_time_ms() }
    }
}

/// Formats a duration in the largest unit that gives a count of at least two, such as "36 hours" or "3 days".
fn format_duration(ms: u64) -> String {
    let units = [("days", 86_400_000), ("hours", 3_600_000), ("minutes", 60_000)];
    let unit = units.into_iter().find(|(_, length)| ms >= 2 * length);
    unit.map_or_else(|| format!("{} s", ms / 1000), |(name, length)| format!("{} {name}", ms / length))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);
    const DAY_MS: i64 = 86_400_000;

    /// Simulates one clock update per minute for `time`, with clocks that are ahead by the given milliseconds.
    fn pass(
        clocks: &TimeEstimator,
        from: ClockReading,
        time: Duration,
        ahead: i64,
        others: &[i64],
        dnodes: usize,
    ) -> ClockReading {
        let mut at = from;
        for _ in 0..time.as_secs() / 60 {
            let now = at.0 + Duration::from_secs(60);
            at = (now, extrapolate(at, now));
            let others: Vec<i64> = others.iter().map(|ahead| at.1 + ahead).collect();
            clocks.update(at.0, at.1 + ahead, &others, dnodes, HOUR);
        }
        at
    }

    #[test]
    fn single_dnode_trusts_a_steady_clock() {
        let begun = (Instant::now(), 1000 * DAY_MS);
        let clocks = TimeEstimator::new(begun.0, begun.1);
        let at = pass(&clocks, begun, HOUR / 2, 0, &[], 1);
        assert_eq!(
            (clocks.now_ms(at.0), clocks.trusted_ms(at.0, HOUR)),
            (at.1, None),
            "a start may be with a wrong clock"
        );
        let at = pass(&clocks, at, HOUR, 0, &[], 1);
        assert_eq!(clocks.trusted_ms(at.0, HOUR), Some(at.1));

        let at = pass(&clocks, at, HOUR / 2, 30 * DAY_MS, &[], 1);
        assert_eq!((clocks.now_ms(at.0), clocks.trusted_ms(at.0, HOUR)), (at.1, None), "it leaps ahead");
        let at = pass(&clocks, at, HOUR / 2, 0, &[], 1);
        assert_eq!((clocks.now_ms(at.0), clocks.trusted_ms(at.0, HOUR)), (at.1, None), "and back");
        let at = pass(&clocks, at, HOUR * 2, 30 * DAY_MS, &[], 1);
        assert_eq!(clocks.trusted_ms(at.0, HOUR), Some(at.1 + 30 * DAY_MS), "it stays there: it was wrong before");
    }

    #[test]
    fn cluster_ignores_a_jump_of_most_clocks_until_it_is_proven() {
        let begun = (Instant::now(), 1000 * DAY_MS);
        let ahead = 365 * DAY_MS;
        for own_offset in [ahead, 0] {
            let clocks = TimeEstimator::new(begun.0, begun.1);
            let at = pass(&clocks, begun, HOUR * 2, 0, &[0, 0], 3);
            let at = pass(&clocks, at, HOUR / 2, own_offset, &[ahead, ahead], 3);
            assert_eq!((clocks.now_ms(at.0), clocks.agreed_ms(at.0)), (at.1, None), "{own_offset}");
            let at = pass(&clocks, at, HOUR, own_offset, &[ahead, ahead], 3);
            assert_eq!(clocks.trusted_ms(at.0, HOUR), Some(at.1 + ahead), "{own_offset}");
        }
    }

    #[test]
    fn clock_far_ahead_of_last_entry_is_not_trusted_at_startup() {
        let begun = (Instant::now(), 1000 * DAY_MS);
        for (last_ms, believed) in [(999 * DAY_MS, begun.1), (970 * DAY_MS, 970 * DAY_MS), (1030 * DAY_MS, begun.1)] {
            let clocks = TimeEstimator::new(begun.0, begun.1);
            clocks.reset_if_far_ahead(begun.0, last_ms);
            clocks.update(begun.0, begun.1, &[], 1, HOUR);
            assert_eq!(clocks.now_ms(begun.0), believed, "{last_ms}");
            let at = pass(&clocks, begun, HOUR, 0, &[], 1);
            assert_eq!(clocks.now_ms(at.0), at.1, "it goes evenly");
        }
    }

    #[test]
    fn estimate_is_the_time_a_majority_has_reached() {
        let start = (Instant::now(), 1000 * DAY_MS);
        let ahead = 30 * DAY_MS;
        for (own_offset, others, dnodes, expected) in [
            (ahead, &[0, 0][..], 3, Some(0)),
            (0, &[ahead, 5], 3, Some(5)),
            (ahead, &[0], 2, Some(0)),
            (-ahead, &[0, 0], 3, Some(0)),
            (ahead, &[0, ahead], 5, Some(0)),
            (0, &[], 2, None),
            (0, &[0], 4, None),
        ] {
            let clocks = TimeEstimator::new(start.0, start.1 + own_offset);
            let at = pass(&clocks, start, HOUR * 2, own_offset, others, dnodes);
            let found = clocks.trusted_ms(at.0, HOUR).map(|ms| ms - at.1);
            assert_eq!(found, expected, "{own_offset}, {others:?} of {dnodes}");
        }
    }

    #[test]
    fn durations_are_formatted_in_the_largest_unit() {
        let cases = [(4_999, "4 s"), (119_999, "119 s"), (7_200_000, "2 hours"), (2_592_000_000, "30 days")];
        cases.into_iter().for_each(|(ms, text)| assert_eq!(format_duration(ms), text));
    }
}
