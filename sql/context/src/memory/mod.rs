//! Memory limits for running queries and statements, and the temporary files to which they spill.
//!
//! [`admission`] decides how much memory each query gets.

pub mod admission;
pub mod query_context;
mod temp_files;
pub mod unread;
mod users;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use datafusion::error::Result;
use datafusion::execution::disk_manager::DEFAULT_MAX_TEMP_DIRECTORY_SIZE;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryPool, MemoryReservation};
use datafusion::execution::runtime_env::{RuntimeEnv, RuntimeEnvBuilder};
use datafusion::physical_plan::ExecutionPlan;
use tokio::runtime::Handle;

use admission::{Admission, QueryPool};
use temp_files::{FileFactory, TempFolder};
use unread::UnreadResults;

/// The bytes of read buffer for each temporary file that a sort merges. They are not included in the memory that the
/// merge reserves for its batches.
const READER_BYTES: usize = 384 << 10;
/// The number of sorts assumed to merge their temporary files at the same time in each parallel partition of a query.
/// It is 2 because a join sorts both of its inputs.
const MERGES_PER_PARTITION: usize = 2;
/// The lowest limit on how many temporary files a sort merges in one pass. With fewer, the data would be rewritten too
/// many times.
const FAN_IN_MIN: usize = 8;

/// The part of a query's quota that each of its partitions needs. Every partition has its own sorts, merges and
/// aggregations, and each of those holds some batches that it cannot spill.
const PARTITION_BYTES_MIN: usize = 32 << 20;

/// The number of partitions to which a lack of memory can reduce a query. Sort-merge joins need two.
pub const PARTITIONS_MIN: usize = 2;

/// Settings of query execution.
#[derive(Clone, Debug)]
pub struct PlannerSettings {
    /// The parallelism of one query, as the number of partitions that data is repartitioned into.
    pub target_partitions: usize,
    /// The number of rows in a batch.
    pub batch_rows: usize,
    /// The memory limit of all running queries together, in bytes. Beyond it, sorts and aggregates spill and other
    /// operators fail with 53200.
    pub memory_bytes: usize,
    /// The memory limit, in bytes, for the rows that all running statements and open transactions buffer before writing
    /// them.
    pub staging_bytes: usize,
    /// The location and limit of temporary files. `None` means the system's temporary directory.
    pub temp: Option<TempFiles>,
    /// The Tokio runtime that executes queries. A separate one keeps long computations from blocking other tasks.
    /// `None` means the caller's runtime.
    pub threads: Option<Handle>,
}

impl Default for PlannerSettings {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        Self {
            target_partitions: cores,
            batch_rows: 8192,
            memory_bytes: 1 << 30,
            staging_bytes: 256 << 20,
            temp: None,
            threads: None,
        }
    }
}

/// The location of temporary files, and how much disk space they may use.
#[derive(Clone, Debug)]
pub struct TempFiles {
    /// An empty directory that nothing else uses.
    pub folder: PathBuf,
    /// The limit on the total size of the files, in bytes.
    pub bytes_max: u64,
}

/// The current memory and temporary file usage of queries and running statements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueryMemory {
    /// Bytes that running queries have reserved.
    pub queries: u64,
    /// The number of running queries that hold one of the few permits to use much memory.
    pub large: u64,
    /// The number of queries that are waiting for a permit to use much memory.
    pub waiting: u64,
    /// Bytes of rows that running statements and open transactions have buffered but not yet written.
    pub staging: u64,
    /// Bytes of temporary files.
    pub spilled: u64,
    /// The limit on the bytes of temporary files.
    pub spilled_max: u64,
    /// The number of temporary files.
    pub files: u64,
    /// Bytes that queries have written to temporary files since the start.
    pub spilled_total: u64,
}

/// The SQL engine's share of the process's memory. Cheap to clone.
#[derive(Clone, Debug)]
pub struct SqlMemory {
    /// DataFusion's runtime for queries, which also manages the temporary files.
    runtime: Arc<RuntimeEnv>,
    staging: Arc<dyn MemoryPool>,
    pool: Arc<users::StagingPool>,
    staging_max: usize,
    partitions: usize,
    admission: Arc<Admission>,
    unread: Arc<UnreadResults>,
    spilled: Arc<AtomicU64>,
    temp: Arc<TempFolder>,
}

/// A guard that, when dropped, adds the bytes that a query spilled to the total.
pub struct SpillGuard {
    plan: Arc<dyn ExecutionPlan>,
    admission: Arc<Admission>,
    rejections: u64,
    total: Arc<AtomicU64>,
}

impl SpillGuard {
    /// Returns whether a request for memory has been denied since the query started. Nothing spills before that.
    #[must_use]
    pub fn may_have_spilled(&self) -> bool {
        self.admission.rejections() != self.rejections
    }
}

impl Drop for SpillGuard {
    fn drop(&mut self) {
        if self.may_have_spilled() {
            self.total.fetch_add(total_spilled_bytes(&self.plan), Ordering::Relaxed);
        }
    }
}

/// Returns how many temporary files one merge may read at once, so that the readers' buffers stay within the query's
/// quota.
fn merge_fan_in(partitions: usize, quota: usize) -> usize {
    (quota / (MERGES_PER_PARTITION * partitions * READER_BYTES)).max(FAN_IN_MIN)
}

fn total_spilled_bytes(plan: &Arc<dyn ExecutionPlan>) -> u64 {
    let spilled_bytes = plan.metrics().and_then(|metrics| metrics.spilled_bytes()).unwrap_or(0) as u64;
    spilled_bytes + plan.children().into_iter().map(total_spilled_bytes).sum::<u64>()
}

impl SqlMemory {
    /// Creates the memory pools and the manager of temporary files.
    pub fn new(settings: &PlannerSettings) -> Result<Self> {
        let admission = Admission::new(settings.memory_bytes);
        let partitions =
            settings.target_partitions.clamp(1, (admission.quota() / PARTITION_BYTES_MIN).max(PARTITIONS_MIN));
        query_context::install_propagator();
        let in_system_folder =
            || TempFiles { folder: std::env::temp_dir(), bytes_max: DEFAULT_MAX_TEMP_DIRECTORY_SIZE };
        let temp = settings.temp.clone().unwrap_or_else(in_system_folder);
        let temp = Arc::new(TempFolder { settings: temp, bytes: AtomicU64::new(0), files: AtomicU64::new(0) });
        let files = FileFactory { folder: Arc::clone(&temp), user_limit: None };
        let disk = files.into_builder(merge_fan_in(partitions, admission.quota()));
        // Each running query gets its own pool.
        let planning = Arc::new(QueryPool::without_slot(&admission));
        let runtime = RuntimeEnvBuilder::new().with_memory_pool(planning).with_disk_manager_builder(disk);
        let staging_max = settings.staging_bytes;
        let pool = users::StagingPool::new(staging_max);
        let runtime = runtime.build_arc()?;
        let staging = pool.open_account(model::access::ROOT, true);
        let unread = Arc::new(UnreadResults::new(settings.memory_bytes));
        Ok(Self { runtime, staging, pool, staging_max, partitions, admission, unread, spilled: Arc::default(), temp })
    }

    /// Returns a handle to the same memory that charges staged rows and temporary files to `user`.
    #[must_use]
    pub fn for_user(&self, catalog: &model::Catalog, user: &str) -> Self {
        let account = self.pool.open_account(user, catalog.is_superuser(user));
        let mut memory = Self { staging: account.clone(), ..self.clone() };
        if let Some(megabytes_max) = catalog.user_limit(user, model::catalog::attributes::Attribute::MaxTempMb) {
            let files = FileFactory { folder: Arc::clone(&self.temp), user_limit: Some((account, megabytes_max)) };
            let limited = files.into_builder(self.runtime.disk_manager.max_spill_merge_fan_in());
            Arc::make_mut(&mut memory.runtime).disk_manager =
                Arc::new(limited.build().expect("no directory is created"));
        }
        memory
    }

    /// Returns the message of an alert if the memory for staged rows is nearly full.
    #[must_use]
    pub fn describe_pressure(&self) -> Option<String> {
        self.pool.describe_pressure()
    }

    /// Returns the parallelism of a query: the configured one, or less if its memory would not suffice.
    #[must_use]
    pub const fn partitions(&self) -> usize {
        self.partitions
    }

    /// Returns a guard for a query that is starting. Dropping the guard counts the bytes that the query spilled.
    pub fn track_spills(&self, plan: &Arc<dyn ExecutionPlan>) -> SpillGuard {
        let admission = Arc::clone(&self.admission);
        let total = Arc::clone(&self.spilled);
        SpillGuard { plan: Arc::clone(plan), rejections: admission.rejections(), admission, total }
    }

    /// Returns the admission control, which decides which queries may run and how much memory they get.
    pub fn admission(&self) -> &Arc<Admission> {
        &self.admission
    }

    /// Returns the limits on results that clients have not read.
    pub fn unread(&self) -> &UnreadResults {
        &self.unread
    }

    /// Returns DataFusion's runtime environment for queries.
    pub fn runtime(&self) -> &Arc<RuntimeEnv> {
        &self.runtime
    }

    /// Creates an empty memory reservation for rows that a statement buffers before writing them. `who` names the
    /// statement in errors.
    pub fn staging_reservation(&self, who: &'static str) -> MemoryReservation {
        MemoryConsumer::new(who).register(&self.staging)
    }

    /// Creates a reservation in query memory, for a consumer that holds query results and cannot spill them.
    pub fn query_reservation(&self, who: &'static str) -> MemoryReservation {
        MemoryConsumer::new(who).register(&(Arc::new(QueryPool::without_slot(&self.admission)) as _))
    }

    /// Reserves memory for a client message until the returned guard is dropped.
    ///
    /// # Errors
    ///
    /// `OutOfMemory` (53200) if there is not enough.
    pub fn reserve_message(&self, bytes: usize) -> model::Result<Box<dyn Send>> {
        let room = self.staging_reservation("a client message");
        room.try_grow(bytes).map_err(|fault| {
            model::error!(OutOfMemory, "not enough memory for a client message of this size")
                .with_detail(fault.strip_backtrace())
                .with_hint("Send fewer rows in one statement, or raise the server setting \"memory\"")
        })?;
        Ok(Box::new(room))
    }

    /// Returns the memory limit, in bytes, for the rows that all statements together buffer before writing them.
    #[must_use]
    pub fn staging_max(&self) -> usize {
        self.staging_max
    }

    /// Returns the current usage.
    #[must_use]
    pub fn usage(&self) -> QueryMemory {
        let (large, waiting) = self.admission.large_query_counts();
        QueryMemory {
            queries: self.admission.reserved() as u64,
            large: large as u64,
            waiting: waiting as u64,
            staging: self.pool.used() as u64,
            spilled: self.temp.bytes.load(Ordering::Relaxed),
            spilled_max: self.temp.settings.bytes_max,
            files: self.temp.files.load(Ordering::Relaxed),
            spilled_total: self.spilled.load(Ordering::Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_fan_in_scales_with_memory() {
        let files = |memory_bytes: usize, target_partitions: usize| merge_fan_in(target_partitions, memory_bytes);
        assert_eq!(files(1 << 20, 2), FAN_IN_MIN);
        assert_eq!(files(48 << 20, 2), 32);
        assert_eq!(files(48 << 20, 4), 16);
        let settings = PlannerSettings::default();
        let memory = SqlMemory::new(&settings).expect("a pool");
        let fan_in = memory.runtime().disk_manager.max_spill_merge_fan_in();
        assert_eq!(fan_in, merge_fan_in(memory.partitions(), memory.admission().quota()));
    }
}
