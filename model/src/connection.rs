//! Describes the client sessions of a dnode and their statements, so that other dnodes can list and cancel them.

use serde::{Deserialize, Serialize};

use crate::id::DnodeId;
use crate::statements::{StatementStatistics, StatisticsRequest};

/// One session of a PostgreSQL client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connection {
    /// The dnode that the client is connected to.
    pub dnode: DnodeId,
    /// The backend process id that the client sees, unique on its dnode.
    pub backend: i32,
    /// The user name.
    pub user: String,
    /// The current database.
    pub database: String,
    /// The `application_name` that the client has set.
    pub application: String,
    /// The client's address.
    pub address: String,
    /// Whether the connection is encrypted.
    pub encrypted: bool,
    /// The login time, in milliseconds since the epoch.
    pub login_ms: i64,
    /// The start time of the last statement, in milliseconds since the epoch.
    pub query_ms: i64,
    /// The text of the running or last statement, truncated if it is long.
    pub query: String,
    /// The number of statements that the session has started.
    pub statement: u64,
    /// The session's current activity.
    pub state: State,
}

/// The current activity of a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// The session is waiting for its client.
    #[default]
    Idle,
    /// A statement is running.
    Active,
    /// The session is waiting for its client inside a transaction block.
    InTransaction,
    /// The session is waiting for its client to end a failed transaction block.
    Failed,
}

impl State {
    /// Returns the state as `pg_stat_activity` shows it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Active => "active",
            Self::InTransaction => "idle in transaction",
            Self::Failed => "idle in transaction (aborted)",
        }
    }
}

/// The target of a cancel request: a statement or the whole session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CancelScope {
    /// The statement that is currently running.
    Running,
    /// Cancels the session's statement with this sequence number ([`Connection::statement`]) if it is still running. A
    /// later statement is not affected.
    Statement(u64),
    /// The whole session.
    Session,
}

/// Lists and cancels the sessions of one dnode.
pub trait Connections: Send + Sync {
    /// Returns the sessions that have logged in, oldest first. The caller fills in [`Connection::dnode`].
    fn connections(&self) -> Vec<Connection>;

    /// Asks a session to cancel its statement or to terminate, without waiting. Returns false if there is no such
    /// session or statement.
    fn stop(&self, backend: i32, what: CancelScope) -> bool;

    /// Returns or resets the statistics of the statements that these sessions have run.
    fn statistics(&self, request: StatisticsRequest) -> StatementStatistics;
}
