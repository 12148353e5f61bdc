//! The state that schemaless writes keep between requests.

pub(crate) mod memory;
mod rejections;
pub(crate) mod series_cache;

use futures::future::BoxFuture;
use model::{Result, SqlState};

use super::StatementContext;
use sql_context::memory::SqlMemory;

/// The state that all schemaless writes of a process share.
pub(crate) struct IngestState {
    pub(crate) series: series_cache::SeriesCache,
    /// The memory for input that has not been converted yet.
    pub(crate) input: memory::MemoryQueue,
    /// The memory for converted rows. It is separate, so that input can always be converted and released.
    pub(crate) rows: memory::MemoryQueue,
    pub(crate) rejections: rejections::RecentRejections,
    /// Serializes schema changes, which would otherwise invalidate each other's drafts.
    pub(crate) schema_lock: tokio::sync::Mutex<()>,
}

impl IngestState {
    pub(crate) fn new(memory: &SqlMemory) -> Self {
        let staging = memory.staging_max();
        Self {
            series: series_cache::SeriesCache::new(staging / 5),
            input: memory::MemoryQueue::new(staging / 2),
            rows: memory::MemoryQueue::new(staging / 4),
            schema_lock: tokio::sync::Mutex::default(),
            rejections: Default::default(),
        }
    }
}

/// Audits what no answer to a client shows: the schema changes of schemaless writes, and denials that are caught.
pub trait SchemaAuditor: Send + Sync {
    /// Reports that `tables` are about to be created or extended. An error prevents that.
    fn announce_change(&self, context: &StatementContext, tables: Vec<String>) -> BoxFuture<'_, Result<()>>;
    /// Reports the outcome of that change.
    fn record_change(&self, context: &StatementContext, tables: Vec<String>, failure: Option<SqlState>);
    /// Reports that the handler of a DO block has caught a 42501 from a statement that names `objects`.
    fn record_caught_denial(&self, context: &StatementContext, objects: Vec<String>);
}
