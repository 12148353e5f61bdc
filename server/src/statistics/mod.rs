//! Times each statement from its start to its last row, for `pg_stat_statements` and the slow log.
//!
//! A connection starts a [`StatementTimer`] for the [`StatementText`], and passes it to [`StatementLog::record`].

mod normalize;
mod totals;

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::{Duration, Instant};

use model::SqlState;
use model::fast_hash::{FastHashState, FastMap};
use model::statements::{SlowStatement, StatementStatistics, StatisticsRequest};
use parking_lot::Mutex;
use sql::session::Session;

pub(crate) use normalize::StatementText;
use totals::Totals;

const SHARDS: usize = 16;
/// The maximum number of statements whose totals a dnode keeps.
const ENTRIES_MAX: usize = 5000;
/// The number of slow statements that a dnode keeps.
const SLOW_MAX: usize = 1000;

/// Measures one execution of a statement.
pub(crate) struct StatementTimer {
    text: Arc<StatementText>,
    /// The start of the current fetch, or `None` while the statement is suspended.
    started: Option<Instant>,
    /// The time of the earlier fetches.
    elapsed: Duration,
    rows: u64,
}

impl StatementTimer {
    pub(crate) fn start(text: Arc<StatementText>) -> Self {
        Self { text, started: Some(Instant::now()), elapsed: Duration::ZERO, rows: 0 }
    }

    /// Stops the clock after `rows` further rows.
    pub(crate) fn pause(mut self, rows: u64) -> Self {
        self.elapsed += self.started.take().map_or(Duration::ZERO, |started| started.elapsed());
        self.rows += rows;
        self
    }

    pub(crate) fn resume(self) -> Self {
        Self { started: Some(Instant::now()), ..self }
    }
}

/// Returns the row count at the end of a command tag such as `INSERT 0 3`, or 0 if it has none.
pub(crate) fn count_rows(tag: &str) -> u64 {
    tag.rsplit_once(' ').and_then(|(_, count)| count.parse().ok()).unwrap_or(0)
}

/// The totals and the slow statements of this dnode.
#[derive(Default)]
pub(crate) struct StatementLog {
    /// The totals, by a hash of the user, the database and the statement.
    shards: [Mutex<FastMap<u64, Box<Totals>>>; SHARDS],
    hasher: FastHashState,
    slow: Mutex<VecDeque<SlowStatement>>,
    slow_threshold: Option<Duration>,
}

impl StatementLog {
    /// Creates a log in which statements are slow from `slow_ms` on. With 0, none is.
    pub(crate) fn new(slow_ms: u64) -> Self {
        Self { slow_threshold: (slow_ms > 0).then(|| Duration::from_millis(slow_ms)), ..Self::default() }
    }

    /// Records the end of a statement, with its row count or its error.
    pub(crate) fn record(&self, session: &Session, timer: StatementTimer, outcome: Result<u64, SqlState>) {
        let user = session.context.login().user.as_str();
        let database = session.context.database();
        let StatementTimer { text, elapsed, rows, .. } = timer.pause(outcome.unwrap_or(0));
        let duration_ns = u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX);
        self.update_totals(user, database, &text, |totals| totals.add(duration_ns, rows, outcome.is_err()));
        if text.waits_for_data || self.slow_threshold.is_none_or(|threshold| elapsed < threshold) {
            return;
        }
        let duration_ms = duration_ns / 1_000_000;
        let sqlstate = outcome.err().map_or("00000", SqlState::code);
        // The server's log has other readers than the database, so it gets no literals.
        tracing::warn!(target: "slow_query", duration_ms, user, database, rows, sqlstate, query = text.normalized,
            "slow statement");
        let mut slow = self.slow.lock();
        if slow.len() == SLOW_MAX {
            slow.pop_front();
        }
        slow.push_back(SlowStatement {
            user: user.to_owned(),
            database: database.to_owned(),
            query_id: text.id,
            query: text.original.clone(),
            start_ms: chrono::Utc::now().timestamp_millis().saturating_sub_unsigned(duration_ms),
            duration_ns,
            rows,
            sqlstate: sqlstate.to_owned(),
        });
    }

    fn update_totals(&self, user: &str, database: &str, text: &StatementText, update: impl FnOnce(&mut Totals)) {
        let key = self.hasher.hash_one((user, database, text.id));
        let mut shard = self.shards[key as usize % SHARDS].lock();
        if shard.len() >= ENTRIES_MAX / SHARDS && !shard.contains_key(&key) {
            // Evict the least used tenth. Usage decays, so that yesterday's statements make room for today's.
            let mut ranked: Vec<_> = shard.iter_mut().map(|(key, totals)| (totals.decay_usage(), *key)).collect();
            ranked.sort_unstable_by(|first, other| first.0.total_cmp(&other.0));
            ranked[..ranked.len() / 10].iter().for_each(|(_, key)| drop(shard.remove(key)));
        }
        update(shard.entry(key).or_insert_with(|| Box::new(Totals::new(user, database, text))));
    }

    /// Returns or resets the statistics.
    pub(crate) fn handle_request(&self, request: StatisticsRequest) -> StatementStatistics {
        let mut answer = StatementStatistics::default();
        match request {
            StatisticsRequest::Totals => {
                self.shards
                    .iter()
                    .for_each(|shard| answer.totals.extend(shard.lock().values().map(|totals| totals.summarize())));
            }
            StatisticsRequest::Slow => answer.slow.extend(self.slow.lock().iter().cloned()),
            StatisticsRequest::Reset => self.shards.iter().for_each(|shard| shard.lock().clear()),
        }
        answer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frequent_statement_survives_many_rare_ones() {
        let log = StatementLog::new(0);
        let run = |text: &str, nanos| {
            log.update_totals("u", "d", &StatementText::from_label(text), |totals| totals.add(nanos, 1, false))
        };
        (1..=1000).for_each(|micros| run("frequent", micros * 1000));
        (0..3 * ENTRIES_MAX).for_each(|number| run(&format!("rare{number}"), 1));
        let entries = log.handle_request(StatisticsRequest::Totals).totals;
        assert!(entries.len() <= ENTRIES_MAX);
        let frequent = entries.iter().find(|totals| totals.query == "frequent").unwrap();
        assert_eq!((frequent.calls, frequent.min_ns, frequent.stddev_ns / 1000), (1000, 1000, 288));
        assert!((990_000..=1_000_000).contains(&frequent.p99_ns));
    }
}
