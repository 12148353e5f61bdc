//! A simulated dnode and its disk. Each dnode has its own runtime, so that a crash stops all of its tasks at once, and
//! only the disk survives.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::{fs, io};

use model::VgroupId;
use parking_lot::Mutex;
use storage::Halt;
use storage::files::{LogFile, LogFiles, SimulatedFiles, read_small, write_durably};
use storage::kv::{MemoryStores, MetaSnapshot};
use storage::vnode::StorageEnv;
use storage::wal::{Recovery, Stepper, Wal, WalSettings};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tokio::time::{Duration, Instant, sleep, sleep_until};

use super::rules::SafetyRule;
use super::store::SimulatedStore;
use super::system;
use crate::node::StartError;
use crate::peers::Network;
use crate::world::{Clock, Disk, Randomness, SourceConnector, SystemRandomness};
use crate::{Node, Settings, World};

/// The size of a log segment. It is small, so that there are many segments.
const SEGMENT_BYTES: u64 = 128 << 10;

/// The simulated duration of a write and its sync.
const WRITE_LATENCY: Duration = Duration::from_millis(1);

/// The number of times that a dnode runs its tasks in one step: once for messages, and once for expired timers.
const TURNS: usize = 2;

/// The number of tasks that run between two timer checks, which is effectively unlimited.
const TASKS_MAX: u32 = 1 << 20;

/// The state of a dnode that survives a crash.
struct SimulatedDisk {
    directories: Mutex<BTreeMap<PathBuf, SimulatedFiles>>,
    stores: MemoryStores,
    /// The metadata of the vnodes when the process last started.
    metas_at_start: Mutex<MetaSnapshot>,
    /// The number of power losses.
    power_losses: AtomicU64,
    /// The simulated time until which the WAL completes no write.
    hangs_until_ms: Arc<AtomicU64>,
}

impl SimulatedDisk {
    fn new() -> Self {
        let directories = Mutex::default();
        let past = Mutex::default();
        let losses = AtomicU64::new(0);
        Self {
            directories,
            stores: MemoryStores::in_directories(),
            metas_at_start: past,
            power_losses: losses,
            hangs_until_ms: Arc::default(),
        }
    }

    /// Simulates a process crash, or a power loss if `power` is a seed, which decides how much unsynced data survives.
    fn crash(&self, power: Option<u64>) {
        for (number, files) in self.directories.lock().values().enumerate() {
            match power {
                None => files.crash_process(),
                Some(seed) => files.crash_machine(seed.wrapping_add(number as u64)),
            }
        }
        self.power_losses.fetch_add(u64::from(power.is_some()), Ordering::Relaxed);
    }
}

impl Disk for SimulatedDisk {
    fn open_directory(&self, directory: &Path) -> io::Result<Arc<dyn LogFiles>> {
        let files = self.directories.lock().entry(directory.to_owned()).or_default().clone();
        Ok(if SafetyRule::DirectoriesAreSynced.is_broken() {
            Arc::new(NoSyncDirectory(files))
        } else {
            Arc::new(files)
        })
    }

    fn open_wal(&self, files: Arc<dyn LogFiles>, settings: WalSettings) -> Result<(Wal, Recovery), Halt> {
        let settings = WalSettings { segment_bytes: SEGMENT_BYTES, ..settings };
        let (wal, recovery, stepper) = Wal::open_stepped(files, settings)?;
        tokio::spawn(run_wal_writer(stepper, self.hangs_until_ms.clone()));
        Ok((wal, recovery))
    }

    fn create_storage_env(&self, _settings: &Settings) -> Result<Arc<StorageEnv>, Halt> {
        Ok(StorageEnv::with_stores(self.stores.clone()))
    }

    fn boot_id(&self) -> Result<String, Halt> {
        let losses = self.power_losses.load(Ordering::Relaxed);
        // With a constant boot id, power losses go unnoticed and no replica is marked unsynced.
        Ok(if SafetyRule::UnsyncedReplicasDoNotVote.is_broken() {
            "always".to_owned()
        } else {
            format!("boot {losses}")
        })
    }

    fn free_bytes(&self, _directory: &Path) -> io::Result<u64> {
        Ok(u64::MAX)
    }
}

/// Does the work of the log's writer thread.
async fn run_wal_writer(mut stepper: Stepper, hangs_until_ms: Arc<AtomicU64>) {
    let begun = Instant::now();
    loop {
        let due = stepper.step(begun.elapsed().as_millis() as u64);
        let due = due.map(|due| begun + Duration::from_millis(due));
        tokio::select! {
            biased;
            () = stepper.wait_for_work() => {}
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
        }
        let hang_ms = hangs_until_ms.load(Ordering::Relaxed).saturating_sub(super::system::now_ms());
        sleep(WRITE_LATENCY + Duration::from_millis(hang_ms)).await;
    }
}

/// A directory that ignores requests to sync its entries.
#[derive(Debug)]
struct NoSyncDirectory(SimulatedFiles);

impl LogFiles for NoSyncDirectory {
    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn LogFile>> {
        self.0.create(name)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn LogFile>> {
        self.0.open(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn sync_directory(&self) -> io::Result<()> {
        Ok(())
    }
}

/// A clock that may be wrong.
#[derive(Default)]
struct SkewedClock {
    ahead_ms: AtomicI64,
}

impl Clock for SkewedClock {
    fn now_ms(&self) -> i64 {
        system::epoch_ms() + self.ahead_ms.load(Ordering::Relaxed)
    }
}

/// A copy of the data directory of a dnode that was down.
pub(super) struct DirectoryCopy {
    disk: SimulatedDisk,
    /// The directories of the dnode's vnodes, which also exist in the real file system.
    vnodes: Vec<PathBuf>,
}

/// The result of starting a dnode.
type StartResult = Result<Arc<Node>, StartError>;

/// A simulated dnode, which may be running or down.
pub(super) struct Dnode {
    pub(super) number: usize,
    settings: Settings,
    disk: Arc<SimulatedDisk>,
    clock: Arc<SkewedClock>,
    network: Arc<dyn Network>,
    store: Arc<SimulatedStore>,
    sources: Option<Arc<dyn SourceConnector>>,
    process: Option<Process>,
}

/// The running process of a simulated dnode.
struct Process {
    /// Empty while the dnode is starting. Dropped before the runtime.
    node: Arc<Mutex<Option<StartResult>>>,
    runtime: Runtime,
}

impl Dnode {
    pub(super) fn new(
        number: usize,
        settings: Settings,
        network: Arc<dyn Network>,
        store: Arc<SimulatedStore>,
    ) -> Self {
        Self {
            number,
            settings,
            disk: Arc::new(SimulatedDisk::new()),
            clock: Arc::default(),
            network,
            store,
            sources: None,
            process: None,
        }
    }

    /// Sets the dnode's connector to other clusters.
    pub(super) fn with_sources(self, sources: Arc<dyn SourceConnector>) -> Self {
        Self { sources: Some(sources), ..self }
    }

    /// Starts the process, without waiting until it is ready.
    pub(super) fn start(&mut self) {
        *self.disk.metas_at_start.lock() = self.disk.stores.snapshot_meta();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().event_interval(TASKS_MAX).build();
        let runtime = runtime.expect("a runtime without I/O needs nothing");
        let node = Arc::new(Mutex::new(None));
        let randomness: Arc<dyn Randomness> = Arc::new(SystemRandomness);
        let disk = self.disk.clone();
        let network = self.network.clone();
        let clock = self.clock.clone();
        let world = World {
            disk,
            network,
            clock,
            randomness,
            objects: Some(self.store.clone()),
            sources: self.sources.clone(),
            feature_level: model::feature_level::NEWEST,
            tzdata_version: None,
        };
        let settings = self.settings.clone();
        let started = node.clone();
        runtime.spawn(async move {
            let outcome = Node::start(world, settings).await;
            *started.lock() = Some(outcome);
        });
        self.process = Some(Process { node, runtime });
    }

    /// Kills the process. If `power` is a seed, also simulates a power loss, and the seed decides how much unsynced
    /// data survives.
    pub(super) fn crash(&mut self, power: Option<u64>) {
        if let Some(life) = self.process.take() {
            drop(life.node.lock().take());
            drop(life.runtime);
        }
        self.disk.crash(power);
    }

    /// Makes the disk lose the metadata that a vnode has synced since the process started. The process must have ended.
    /// Returns whether anything was lost.
    pub(super) fn lose_metadata(&self, vgroup: VgroupId) -> bool {
        let directory = self.settings.data_dir.join("vnode").join(vgroup.0.to_string());
        self.disk.stores.roll_back_meta(&directory, &self.disk.metas_at_start.lock())
    }

    /// Copies the data directory, for use by `target`. The process must have ended.
    pub(super) fn copy_directory(&self, target: &Self) -> DirectoryCopy {
        let relocate = |path: &PathBuf| {
            target.settings.data_dir.join(path.strip_prefix(&self.settings.data_dir).expect("it is inside"))
        };
        let disk = SimulatedDisk::new();
        disk.power_losses.store(self.disk.power_losses.load(Ordering::Relaxed), Ordering::Relaxed);
        for (directory, files) in self.disk.directories.lock().iter() {
            let copy = SimulatedFiles::new();
            for name in files.list().expect("a directory in memory can be listed") {
                let bytes = read_small(files, &name).ok().flatten().expect("a listed file can be read");
                write_durably(&copy, &name, &bytes).expect("a file in memory can be written");
            }
            disk.directories.lock().insert(relocate(directory), copy);
        }
        let entries = fs::read_dir(self.settings.data_dir.join("vnode")).expect("a dnode that has run has vnodes");
        let mut vnodes: Vec<PathBuf> = entries.map(|entry| entry.expect("its directory can be read").path()).collect();
        vnodes.sort();
        let transit = self.settings.data_dir.join("copy");
        fs::create_dir_all(target.settings.data_dir.join("vnode")).expect("directories can be created");
        for vnode in &vnodes {
            let copied = self.disk.stores.open(vnode).and_then(|store| store.checkpoint(&transit));
            copied
                .and_then(|()| disk.stores.install(&transit, &relocate(vnode)))
                .expect("a store in memory can be copied");
        }
        DirectoryCopy { disk, vnodes: vnodes.iter().map(relocate).collect() }
    }

    /// Replaces the data directory with a copy. The process must have ended.
    pub(super) fn restore_directory(&mut self, copy: DirectoryCopy) {
        fs::remove_dir_all(&self.settings.data_dir).expect("the data directory can be removed");
        copy.vnodes.iter().try_for_each(fs::create_dir_all).expect("directories can be created");
        self.disk = Arc::new(copy.disk);
    }

    /// Sets the dnode's clock `ahead_ms` ahead of the true time.
    pub(super) fn set_clock_skew(&self, ahead_ms: i64) {
        self.clock.ahead_ms.store(ahead_ms, Ordering::Relaxed);
    }

    /// Makes a running dnode take its disk for full, or no longer. A restart frees it.
    pub(super) fn set_disk_full(&self, is_full: bool) {
        self.node().inspect(|node| node.storage.space.simulate_full(is_full));
    }

    /// Lets the writes to the WAL hang for `duration_ms`.
    pub(super) fn hang_disk(&self, duration_ms: u64) {
        self.disk.hangs_until_ms.store(super::system::now_ms() + duration_ms, Ordering::Relaxed);
    }

    /// Returns whether the process is running, even if it is not ready yet.
    pub(super) fn is_alive(&self) -> bool {
        self.process.is_some()
    }

    /// Returns the node, if it is ready.
    pub(super) fn node(&self) -> Option<Arc<Node>> {
        self.process.as_ref()?.node.lock().as_ref()?.as_ref().ok().cloned()
    }

    /// Takes the error with which the start failed, if there is one.
    pub(super) fn take_start_error(&self) -> Option<StartError> {
        self.process.as_ref()?.node.lock().take_if(|outcome| outcome.is_err())?.err()
    }

    /// Runs all tasks that are ready at the current time.
    pub(super) fn run_ready_tasks(&self) {
        if let Some(life) = &self.process {
            let _own = tracing::error_span!("dnode", number = self.number).entered();
            life.runtime.block_on(async {
                for _ in 0..TURNS {
                    tokio::task::yield_now().await;
                }
            });
        }
    }

    /// Spawns a task in the process. Returns `None` if the dnode is down.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Option<JoinHandle<T>> {
        self.process.as_ref().map(|life| life.runtime.spawn(task))
    }
}
