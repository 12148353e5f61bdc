//! Schemaless writes: stores points, and creates the tables, tags and columns that they name.
//!
//! Input is written in rounds. A [`stage::PointStage`] converts points to rows against a draft of each table. The
//! [`PointWriter`] writes the rows if no draft differs from the catalog. Otherwise it commits the drafts, or notes why it
//! cannot, and repeats the round. Only the points that depend on a refused table or column are then rejected.
//!
//! Start reading at [`PointWriter::write`].

mod convert;
mod lines;
mod schema;
mod stage;
mod table;
mod writer;

use futures::future::BoxFuture;
use model::{Error, Result, SqlState};

pub use crate::statement::ingest::memory::IngestPermit;
pub use lines::LineWriter;
pub use writer::PointWriter;

use crate::session::Session;
use crate::statement::ingest::{memory, series_cache};
use sql_context::memory::SqlMemory;

/// The number of rejected points whose reasons are reported.
const REPORTED_ERRORS_MAX: usize = 1000;

/// The state that all schemaless writes of a process share.
pub(crate) struct IngestState {
    series: series_cache::SeriesCache,
    /// The memory for input that has not been converted yet.
    input: memory::MemoryQueue,
    /// The memory for converted rows. It is separate, so that input can always be converted and released.
    rows: memory::MemoryQueue,
    /// Serializes schema changes, which would otherwise invalidate each other's drafts.
    schema_lock: tokio::sync::Mutex<()>,
}

impl IngestState {
    pub(crate) fn new(memory: &SqlMemory) -> Self {
        let staging = memory.staging_max();
        Self {
            series: series_cache::SeriesCache::new(staging / 5),
            input: memory::MemoryQueue::new(staging / 2),
            rows: memory::MemoryQueue::new(staging / 4),
            schema_lock: tokio::sync::Mutex::default(),
        }
    }
}

/// Audits the schema changes of schemaless writes, which have no statement of their own.
pub trait SchemaAuditor: Send + Sync {
    /// Reports that `tables` are about to be created or extended. An error prevents that.
    fn announce_change(&self, session: &Session, tables: Vec<String>) -> BoxFuture<'_, Result<()>>;
    /// Reports the outcome of that change.
    fn record_change(&self, session: &Session, tables: Vec<String>, failure: Option<SqlState>);
}

/// The destination and the options of a schemaless write.
#[derive(Clone, Default)]
pub struct IngestOptions {
    /// The name of the database.
    pub database: String,
    /// The tag whose value names the child table.
    pub table_name_key: Option<String>,
    /// Whether new columns for integers get the type DOUBLE.
    pub integers_as_double: bool,
}

/// The outcome of a schemaless write so far.
#[derive(Debug, Default)]
pub struct IngestReport {
    /// The number of points that were stored.
    pub written: u64,
    /// The number of points that were rejected.
    pub rejected: u64,
    /// The number of points that were rejected for lack of a privilege.
    pub denied: u64,
    /// The number of stored points whose time had more digits than the database keeps.
    pub truncated_times: u64,
    /// The numbers of the first rejected points, with the reasons.
    pub errors: Vec<(u64, Error)>,
}

impl IngestReport {
    fn reject(&mut self, number: u64, error: Error) {
        self.rejected += 1;
        self.denied += u64::from(error.state() == SqlState::InsufficientPrivilege);
        if self.errors.len() < REPORTED_ERRORS_MAX {
            self.errors.push((number, error));
        }
    }

    fn add_round(&mut self, round: Self) {
        self.written += round.written;
        self.rejected += round.rejected;
        self.denied += round.denied;
        self.truncated_times += round.truncated_times;
        self.errors.extend(round.errors);
        self.errors.truncate(REPORTED_ERRORS_MAX);
    }
}
