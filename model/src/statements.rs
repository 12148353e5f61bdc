//! The statistics of statements that each dnode keeps, for `pg_stat_statements` and `perf_slow_queries`.

use serde::{Deserialize, Serialize};

/// A request for the statistics of a dnode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StatisticsRequest {
    /// Returns the totals of each statement.
    Totals,
    /// Returns the most recent slow statements.
    Slow,
    /// Discards the totals.
    Reset,
}

/// The answer of a dnode to a [`StatisticsRequest`]. Only the requested list is filled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatementStatistics {
    /// The totals of each statement.
    pub totals: Vec<StatementTotals>,
    /// The slow statements, oldest first.
    pub slow: Vec<SlowStatement>,
}

/// The totals of all executions of a statement by one user in one database. Times are in nanoseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatementTotals {
    /// The user who logged in.
    pub user: String,
    /// The session's current database.
    pub database: String,
    /// A hash of the text without literals, which is the same on all dnodes.
    pub query_id: i64,
    /// The beginning of that text.
    pub query: String,
    /// The number of executions, including failed ones.
    pub calls: u64,
    /// The number of failed executions.
    pub errors: u64,
    /// The number of rows that were returned or changed.
    pub rows: u64,
    /// The sum of the times.
    pub total_ns: u64,
    /// The shortest time.
    pub min_ns: u64,
    /// The longest time.
    pub max_ns: u64,
    /// The standard deviation of the times.
    pub stddev_ns: u64,
    /// The time within which 99% of the executions ended.
    pub p99_ns: u64,
}

/// One execution that took longer than the setting `slow_ms`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowStatement {
    /// The user who logged in.
    pub user: String,
    /// The session's current database.
    pub database: String,
    /// The same hash as in [`StatementTotals`].
    pub query_id: i64,
    /// The beginning of the text, with its literals but without a password.
    pub query: String,
    /// The start, in milliseconds since the epoch.
    pub start_ms: i64,
    /// The time in nanoseconds.
    pub duration_ns: u64,
    /// The number of rows that were returned or changed.
    pub rows: u64,
    /// The SQLSTATE, which is 00000 after a success.
    pub sqlstate: String,
}
