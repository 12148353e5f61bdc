//! The environment of a dnode: disk, network, clock and randomness. Tests replace these with simulated versions.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use futures::future::BoxFuture;
use model::replication::Url;
use storage::Halt;
use storage::files::{DiskSpace, LogFiles, RealFiles};
use storage::vnode::{EnvOptions, StorageEnv};
use storage::wal::{Recovery, Wal, WalSettings};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::JoinHandle;

use crate::Settings;
use crate::peers::Network;

/// A source of wall-clock time.
pub trait Clock: Send + Sync {
    /// Returns the milliseconds since the epoch. The value may jump backward, so a caller that needs monotonic time
    /// must track the maximum itself.
    fn now_ms(&self) -> i64;
}

/// The machine's clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn now_ms(&self) -> i64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        since.map_or(0, |elapsed| i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX))
    }
}

/// A source of random numbers.
pub trait Randomness: Send + Sync {
    /// Returns a random non-zero number.
    fn id(&self) -> u64;
}

/// The operating system's random number generator.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemRandomness;

impl Randomness for SystemRandomness {
    fn id(&self) -> u64 {
        rand::random::<u64>().max(1)
    }
}

/// The storage on which a dnode keeps its data.
pub trait Disk: Send + Sync {
    /// Opens a flat directory of files, and creates the directory if it does not exist.
    ///
    /// # Errors
    ///
    /// If the directory cannot be created.
    fn open_directory(&self, directory: &Path) -> io::Result<Arc<dyn LogFiles>>;

    /// Recovers the write-ahead log in `files` and opens it for writing. Blocks.
    ///
    /// # Errors
    ///
    /// See [`Wal::open`].
    fn open_wal(&self, files: Arc<dyn LogFiles>, settings: WalSettings) -> Result<(Wal, Recovery), Halt> {
        Wal::open(files, settings)
    }

    /// Returns the tracker of disk space for a data directory, which must exist.
    fn space(&self, _directory: &Path) -> Arc<DiskSpace> {
        Arc::default()
    }

    /// Creates the storage environment that all vnodes of a dnode share.
    ///
    /// # Errors
    ///
    /// If the block store cannot start.
    fn create_storage_env(&self, settings: &Settings) -> Result<Arc<StorageEnv>, Halt>;

    /// Returns the operating system's boot id, which changes whenever the machine restarts, for example after a power
    /// loss.
    ///
    /// # Errors
    ///
    /// If the operating system does not report it.
    fn boot_id(&self) -> Result<String, Halt>;

    /// Returns the free space under `directory`, in bytes.
    ///
    /// # Errors
    ///
    /// If the operating system does not report it.
    fn free_bytes(&self, directory: &Path) -> io::Result<u64>;
}

/// The real file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn open_directory(&self, directory: &Path) -> io::Result<Arc<dyn LogFiles>> {
        Ok(Arc::new(RealFiles::new(directory)?))
    }

    fn space(&self, directory: &Path) -> Arc<DiskSpace> {
        DiskSpace::new(directory)
    }

    fn create_storage_env(&self, settings: &Settings) -> Result<Arc<StorageEnv>, Halt> {
        let bytes = |value: u64| usize::try_from(value).unwrap_or(usize::MAX);
        StorageEnv::new(&EnvOptions {
            block_cache_bytes: bytes(settings.cache_bytes),
            header_bytes_max: bytes(settings.header_bytes),
            memtable_bytes_max: settings.memtable_bytes,
            series_bytes: settings.series_bytes,
            workers: settings.worker_threads,
            merge_workers: settings.merge_threads,
            merge_bytes_per_second: settings.merge_bytes_per_second,
        })
    }

    fn boot_id(&self) -> Result<String, Halt> {
        storage::files::boot::machine_boot_id()
    }

    fn free_bytes(&self, directory: &Path) -> io::Result<u64> {
        let disk = rustix::fs::statvfs(directory)?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
    }
}

/// Connects to the source clusters of replication links.
pub trait SourceConnector: Send + Sync {
    /// Returns the hosts of a URL for display, without the password.
    ///
    /// # Errors
    ///
    /// 22023 if the URL is invalid.
    fn hosts(&self, url: &Url) -> model::Result<String>;

    /// Returns whether a connection string contains a password.
    fn has_password(&self, _url: &Url) -> bool {
        false
    }

    /// Connects and logs in to the cluster at `url`.
    ///
    /// # Errors
    ///
    /// 57P03 if no host responds, or the error with which the server rejects the login.
    fn connect<'a>(&'a self, url: &'a Url) -> BoxFuture<'a, model::Result<Box<dyn SourceConnection>>>;
}

/// A session on the source cluster of a replication link.
pub trait SourceConnection: Send + Sync {
    /// Sends an encoded request with `SUBSCRIBE` and returns the encoded response.
    ///
    /// # Errors
    ///
    /// See [`SourceConnector::connect`].
    fn request(&self, question: Vec<u8>) -> BoxFuture<'_, model::Result<Vec<u8>>>;
}

/// The external dependencies of a dnode, which tests can replace.
#[derive(Clone)]
pub struct World {
    /// The storage for the dnode's data.
    pub disk: Arc<dyn Disk>,
    /// The network to the other dnodes.
    pub network: Arc<dyn Network>,
    /// The wall clock.
    pub clock: Arc<dyn Clock>,
    /// The source of random ids.
    pub randomness: Arc<dyn Randomness>,
    /// If set, every backup URL resolves to this object store instead of the one that the URL refers to.
    pub objects: Option<Arc<dyn archive::ObjectStorage>>,
    /// The connector to the source clusters of replication links, if there is one.
    pub sources: Option<Arc<dyn SourceConnector>>,
    /// The newest feature level that this version supports ([`model::feature_level`]). Tests lower it to simulate an
    /// older dnode.
    pub feature_level: u32,
    /// The release of the time zone rules with which this dnode runs queries.
    pub tzdata_version: Option<&'static str>,
}

impl World {
    /// Returns the environment of the real machine, with the given network to other dnodes.
    #[must_use]
    pub fn real(network: Arc<dyn Network>) -> Self {
        Self {
            disk: Arc::new(RealDisk),
            network,
            clock: Arc::new(SystemClock),
            randomness: Arc::new(SystemRandomness),
            objects: None,
            sources: None,
            feature_level: model::feature_level::NEWEST,
            tzdata_version: None,
        }
    }
}

/// Spawns a task whose result nobody checks. If it panics, the process exits.
pub(crate) fn spawn_critical(name: &'static str, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    tokio::spawn(supervisor::run_critical(name, Box::pin(task) as BoxFuture<'static, ()>))
}

/// Spawns a task that the caller awaits. Boxing the future lets all tasks with the same output type share one copy of
/// tokio's task code.
pub(crate) fn spawn_task<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(Box::pin(task) as BoxFuture<'static, T>)
}

/// Runs blocking `work` on the blocking thread pool.
///
/// On a single-threaded runtime, which only the simulation uses, `work` runs as an ordinary task instead. A second
/// thread would make the order of events nondeterministic.
pub(crate) fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    run_boxed(Box::new(work))
}

fn run_boxed<T: Send + 'static>(work: Box<dyn FnOnce() -> T + Send>) -> JoinHandle<T> {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::CurrentThread => spawn_task(async move { work() }),
        _ => tokio::task::spawn_blocking(work),
    }
}
