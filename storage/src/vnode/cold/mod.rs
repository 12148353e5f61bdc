//! Cold runs: rows of old time buckets in an object store, which all replicas share.
//!
//! [`state`] applies the log entries that add and remove them, [`policy`] chooses the leader's next step, and
//! [`transfer`] uploads and downloads. A run consists of [`page`]s, which a [`reader`] gets from the [`cache`] or
//! fetches as its [`access`] directs.
//!
//! Opening, applying, flushing and local compaction never touch the store.

mod access;
mod cache;
mod page;
mod policy;
mod reader;
mod state;
mod transfer;
mod writer;

use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use model::cold::{ColdRunId, PageRange};
use model::{ColumnId, Suid, TimeRange};

pub use access::ColdAccess;
pub use cache::{ColdCache, ColdCacheOptions};
pub use policy::{ColdPolicy, ColdStep, ColdUsage, UploadPlan};
pub(crate) use reader::ColdReader;
pub(crate) use state::{ColdChanges, ColdState, OpenColdRuns};

/// Blocking access to the object stores that hold cold runs. A call ends early once `cancelled` is set.
pub trait ColdStore: Send + Sync {
    /// Reads ranges concurrently, and returns the pages in each.
    fn read(&self, url: &str, ranges: Vec<PageRange>, cancelled: &AtomicBool) -> Vec<model::Result<Vec<Bytes>>>;

    /// Writes pages as one object of a run, reads it back, and returns the range of each page.
    ///
    /// # Errors
    ///
    /// If the store fails.
    fn write(
        &self,
        url: &str,
        object: (ColdRunId, u32),
        pages: Vec<Bytes>,
        cancelled: &AtomicBool,
    ) -> model::Result<Vec<PageRange>>;

    /// Names a hypertable and the times of some of its rows, for an error. `bounds` gives the range of a column.
    fn describe_rows(&self, _table: Suid, _bounds: &dyn Fn(ColumnId) -> TimeRange) -> Option<String> {
        None
    }
}
