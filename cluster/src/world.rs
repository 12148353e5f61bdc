//! All that a dnode knows of the outside: disk, network, clock and randomness. Tests give it another world.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use model::replication::Url;
use storage::Halt;
use storage::files::{LogFiles, RealFiles, Space};
use storage::vnode::{EnvOptions, StorageEnv};
use storage::wal::{Recovery, Wal, WalSettings};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::JoinHandle;

use crate::Settings;
use crate::peers::Network;

/// What time it is.
pub trait Clock: Send + Sync {
    /// Milliseconds since the epoch. May jump back; whoever needs more keeps its own maximum.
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

/// Where random numbers come from.
pub trait Randomness: Send + Sync {
    /// Any number but zero.
    fn id(&self) -> u64;
}

/// The operating system's randomness.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemRandomness;

impl Randomness for SystemRandomness {
    fn id(&self) -> u64 {
        rand::random::<u64>().max(1)
    }
}

/// Where a dnode keeps its data.
pub trait Disk: Send + Sync {
    /// The flat files of a directory, which is made if it is not there.
    ///
    /// # Errors
    ///
    /// If the directory cannot be made.
    fn files(&self, directory: &Path) -> io::Result<Arc<dyn LogFiles>>;

    /// Reads the log that lies in `files`, and begins to write to it. Blocks.
    ///
    /// # Errors
    ///
    /// As [`Wal::open`].
    fn log(&self, files: Arc<dyn LogFiles>, settings: WalSettings) -> Result<(Wal, Recovery), Halt> {
        Wal::open(files, settings)
    }

    /// The room on the disk of a data directory, which is there.
    fn space(&self, _directory: &Path) -> Arc<Space> {
        Arc::default()
    }

    /// What the vnodes of a dnode share.
    ///
    /// # Errors
    ///
    /// If the block store cannot start.
    fn vnodes(&self, settings: &Settings) -> Result<Arc<StorageEnv>, Halt>;

    /// The system's name for the time since the machine was last started: another one after a power loss.
    ///
    /// # Errors
    ///
    /// If the system does not tell.
    fn boot_id(&self) -> Result<String, Halt>;

    /// Bytes that can still be written below `directory`.
    ///
    /// # Errors
    ///
    /// If the system does not tell.
    fn free_bytes(&self, directory: &Path) -> io::Result<u64>;
}

/// The file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn files(&self, directory: &Path) -> io::Result<Arc<dyn LogFiles>> {
        Ok(Arc::new(RealFiles::new(directory)?))
    }

    fn space(&self, directory: &Path) -> Arc<Space> {
        Space::of(directory)
    }

    fn vnodes(&self, settings: &Settings) -> Result<Arc<StorageEnv>, Halt> {
        let bytes = |value: u64| usize::try_from(value).unwrap_or(usize::MAX);
        StorageEnv::new(&EnvOptions {
            block_cache_bytes: bytes(settings.cache_bytes),
            header_bytes_max: bytes(settings.header_bytes),
            memtable_bytes_max: settings.memtable_bytes,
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

/// The way to other clusters, whose changes this one takes.
#[async_trait]
pub trait Sources: Send + Sync {
    /// Where a URL leads, for people: without a password.
    ///
    /// # Errors
    ///
    /// 22023 if it is none.
    fn hosts(&self, url: &Url) -> model::Result<String>;

    /// Logs in there.
    ///
    /// # Errors
    ///
    /// 57P03 if nobody answers; what the server refuses.
    async fn connect(&self, url: &Url) -> model::Result<Box<dyn Source>>;
}

/// One session in another cluster.
#[async_trait]
pub trait Source: Send + Sync {
    /// `SUBSCRIBE`.
    ///
    /// # Errors
    ///
    /// As [`Sources::connect`].
    async fn ask(&self, question: Vec<u8>) -> model::Result<Vec<u8>>;
}

/// The outside of one dnode.
#[derive(Clone)]
pub struct World {
    /// Where it keeps its data.
    pub disk: Arc<dyn Disk>,
    /// How it reaches other dnodes.
    pub network: Arc<dyn Network>,
    /// What time it is.
    pub clock: Arc<dyn Clock>,
    /// Where ids that nobody gives out come from.
    pub randomness: Arc<dyn Randomness>,
    /// The store that every URL of a backup means, if not the one that it names.
    pub objects: Option<Arc<dyn archive::Objects>>,
    /// How it reaches other clusters, if it does.
    pub sources: Option<Arc<dyn Sources>>,
    /// The newest level that this version knows ([`model::level`]): a test may make a dnode older.
    pub level: u32,
}

impl World {
    /// The machine itself, and this way to other dnodes.
    #[must_use]
    pub fn real(network: Arc<dyn Network>) -> Self {
        Self {
            disk: Arc::new(RealDisk),
            network,
            clock: Arc::new(SystemClock),
            randomness: Arc::new(SystemRandomness),
            objects: None,
            sources: None,
            level: model::level::NEWEST,
        }
    }
}

/// Runs `work`, which may block, where it holds nothing up. On a runtime of one thread, which only the simulation has, it
/// is a task like any other: with a second thread the order of what happens would be chance.
pub(crate) fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::CurrentThread => tokio::spawn(async move { work() }),
        _ => tokio::task::spawn_blocking(work),
    }
}
