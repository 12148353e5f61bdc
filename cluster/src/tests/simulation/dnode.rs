//! One dnode of a simulation: a runtime of its own, so that its death takes every task at once, wherever it is; and what
//! survives that, its disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::{fs, io};

use model::VgroupId;
use parking_lot::Mutex;
use storage::Halt;
use storage::files::{LogFile, LogFiles, SimulatedFiles, read_small, write_durably};
use storage::kv::{MemoryStores, Metas};
use storage::vnode::StorageEnv;
use storage::wal::{Recovery, Stepper, Wal, WalSettings};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tokio::time::{Duration, Instant, sleep, sleep_until};

use super::rules::Rule;
use super::store::Store;
use super::system;
use crate::node::StartError;
use crate::peers::Network;
use crate::world::{Clock, Disk, Randomness, Sources, SystemRandomness};
use crate::{Node, Settings, World};

/// Bytes of a segment of the log: few, so that there are many.
const SEGMENT_BYTES: u64 = 128 << 10;

/// What a write and a sync take.
const WRITE: Duration = Duration::from_millis(1);

/// How often a dnode turns to its tasks in one step: for messages, and for timers that have run out by then.
const TURNS: usize = 2;

/// Tasks between two looks at the timers: all that can run.
const TASKS_MAX: u32 = 1 << 20;

/// What a dnode keeps over its death.
struct SimulatedDisk {
    directories: Mutex<BTreeMap<PathBuf, SimulatedFiles>>,
    stores: MemoryStores,
    /// What the metas of the vnodes were when the process was started last.
    past: Mutex<Metas>,
    /// Power losses.
    losses: AtomicU64,
}

impl SimulatedDisk {
    fn new() -> Self {
        let (directories, past, losses) = (Mutex::default(), Mutex::default(), AtomicU64::new(0));
        Self { directories, stores: MemoryStores::in_directories(), past, losses }
    }

    /// The process dies; or the machine, where a seed says what is left of what was not synced.
    fn crash(&self, power: Option<u64>) {
        for (number, files) in self.directories.lock().values().enumerate() {
            match power {
                None => files.crash_process(),
                Some(seed) => files.crash_machine(seed.wrapping_add(number as u64)),
            }
        }
        self.losses.fetch_add(u64::from(power.is_some()), Ordering::Relaxed);
    }
}

impl Disk for SimulatedDisk {
    fn files(&self, directory: &Path) -> io::Result<Arc<dyn LogFiles>> {
        let files = self.directories.lock().entry(directory.to_owned()).or_default().clone();
        Ok(if Rule::NamesAreSynced.is_broken() { Arc::new(Forgetful(files)) } else { Arc::new(files) })
    }

    fn log(&self, files: Arc<dyn LogFiles>, settings: WalSettings) -> Result<(Wal, Recovery), Halt> {
        let settings = WalSettings { segment_bytes: SEGMENT_BYTES, ..settings };
        let (wal, recovery, stepper) = Wal::open_stepped(files, settings)?;
        tokio::spawn(write(stepper));
        Ok((wal, recovery))
    }

    fn vnodes(&self, _settings: &Settings) -> Result<Arc<StorageEnv>, Halt> {
        Ok(StorageEnv::over(self.stores.clone()))
    }

    fn boot_id(&self) -> Result<String, Halt> {
        let losses = self.losses.load(Ordering::Relaxed);
        // Who does not notice a power loss suspects nobody.
        Ok(if Rule::SuspectsDoNotVote.is_broken() { "always".to_owned() } else { format!("boot {losses}") })
    }

    fn free_bytes(&self, _directory: &Path) -> io::Result<u64> {
        Ok(u64::MAX)
    }
}

/// In place of the log's own thread.
async fn write(mut stepper: Stepper) {
    let begun = Instant::now();
    loop {
        let due = stepper.turn(begun.elapsed().as_millis() as u64);
        let due = due.map(|due| begun + Duration::from_millis(due));
        tokio::select! {
            biased;
            () = stepper.filled() => {}
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
        }
        sleep(WRITE).await;
    }
}

/// A directory that says it has synced its names, and has not.
#[derive(Debug)]
struct Forgetful(SimulatedFiles);

impl LogFiles for Forgetful {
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
struct Watch {
    ahead_ms: AtomicI64,
}

impl Clock for Watch {
    fn now_ms(&self) -> i64 {
        system::epoch_ms() + self.ahead_ms.load(Ordering::Relaxed)
    }
}

/// A copy of the data directory of a dnode that was down.
pub(super) struct DirectoryCopy {
    disk: SimulatedDisk,
    /// The directories of its vnodes, which exist in the real file system too.
    vnodes: Vec<PathBuf>,
}

/// What became of a start.
type Started = Result<Arc<Node>, StartError>;

/// One dnode, running or not.
pub(super) struct Dnode {
    pub(super) number: usize,
    settings: Settings,
    disk: Arc<SimulatedDisk>,
    watch: Arc<Watch>,
    network: Arc<dyn Network>,
    store: Arc<Store>,
    sources: Option<Arc<dyn Sources>>,
    life: Option<Life>,
}

struct Life {
    /// Empty while it starts. Dropped before the runtime.
    node: Arc<Mutex<Option<Started>>>,
    runtime: Runtime,
}

impl Dnode {
    pub(super) fn new(number: usize, settings: Settings, network: Arc<dyn Network>, store: Arc<Store>) -> Self {
        Self {
            number,
            settings,
            disk: Arc::new(SimulatedDisk::new()),
            watch: Arc::default(),
            network,
            store,
            sources: None,
            life: None,
        }
    }

    /// Gives the dnode a way to other clusters.
    pub(super) fn with_sources(self, sources: Arc<dyn Sources>) -> Self {
        Self { sources: Some(sources), ..self }
    }

    /// Begins to start the process.
    pub(super) fn start(&mut self) {
        *self.disk.past.lock() = self.disk.stores.metas();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().event_interval(TASKS_MAX).build();
        let runtime = runtime.expect("a runtime without I/O needs nothing");
        let node = Arc::new(Mutex::new(None));
        let randomness: Arc<dyn Randomness> = Arc::new(SystemRandomness);
        let (disk, network, clock) = (self.disk.clone(), self.network.clone(), self.watch.clone());
        let (world, settings) = (
            World {
                disk,
                network,
                clock,
                randomness,
                objects: Some(self.store.clone()),
                sources: self.sources.clone(),
                level: model::level::NEWEST,
            },
            self.settings.clone(),
        );
        let started = node.clone();
        runtime.spawn(async move {
            let outcome = Node::start(world, settings).await;
            *started.lock() = Some(outcome);
        });
        self.life = Some(Life { node, runtime });
    }

    /// Ends the process where it is; or the machine, where a seed says what is left of what was not synced.
    pub(super) fn crash(&mut self, power: Option<u64>) {
        if let Some(life) = self.life.take() {
            drop(life.node.lock().take());
            drop(life.runtime);
        }
        self.disk.crash(power);
    }

    /// The disk has lost what a vnode synced of its meta since the process was started, which must be dead now. Whether it had any.
    pub(super) fn forget(&self, vgroup: VgroupId) -> bool {
        let directory = self.settings.data_dir.join("vnode").join(vgroup.0.to_string());
        self.disk.stores.forget(&directory, &self.disk.past.lock())
    }

    /// Copies the data directory. The process must have ended.
    pub(super) fn copy_directory(&self) -> DirectoryCopy {
        let disk = SimulatedDisk::new();
        disk.losses.store(self.disk.losses.load(Ordering::Relaxed), Ordering::Relaxed);
        for (directory, files) in self.disk.directories.lock().iter() {
            let copy = SimulatedFiles::new();
            for name in files.list().expect("a directory in memory can be listed") {
                let bytes = read_small(files, &name).ok().flatten().expect("a listed file can be read");
                write_durably(&copy, &name, &bytes).expect("a file in memory can be written");
            }
            disk.directories.lock().insert(directory.clone(), copy);
        }
        let entries = fs::read_dir(self.settings.data_dir.join("vnode")).expect("a dnode that has run has vnodes");
        let mut vnodes: Vec<PathBuf> = entries.map(|entry| entry.expect("its directory can be read").path()).collect();
        vnodes.sort();
        let transit = self.settings.data_dir.join("copy");
        for vnode in &vnodes {
            let copied = self.disk.stores.open(vnode).and_then(|store| store.checkpoint(&transit));
            copied.and_then(|()| disk.stores.install(&transit, vnode)).expect("a store in memory can be copied");
        }
        DirectoryCopy { disk, vnodes }
    }

    /// Replaces the data directory with a copy. The process must have ended.
    pub(super) fn put_back(&mut self, copy: DirectoryCopy) {
        fs::remove_dir_all(&self.settings.data_dir).expect("the data directory can be removed");
        copy.vnodes.iter().try_for_each(fs::create_dir_all).expect("directories can be created");
        self.disk = Arc::new(copy.disk);
    }

    /// The clock is wrong by so much from now on.
    pub(super) fn misjudge(&self, ahead_ms: i64) {
        self.watch.ahead_ms.store(ahead_ms, Ordering::Relaxed);
    }

    /// Whether there is a process, ready or not.
    pub(super) fn is_alive(&self) -> bool {
        self.life.is_some()
    }

    /// The dnode, once it is ready.
    pub(super) fn node(&self) -> Option<Arc<Node>> {
        self.life.as_ref()?.node.lock().as_ref()?.as_ref().ok().cloned()
    }

    /// Why it did not start.
    pub(super) fn failure(&self) -> Option<StartError> {
        self.life.as_ref()?.node.lock().take_if(|outcome| outcome.is_err())?.err()
    }

    /// Does all that can be done by now.
    pub(super) fn turn(&self) {
        if let Some(life) = &self.life {
            let _own = tracing::error_span!("dnode", number = self.number).entered();
            life.runtime.block_on(async {
                for _ in 0..TURNS {
                    tokio::task::yield_now().await;
                }
            });
        }
    }

    /// A task of the process. None if there is no process.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Option<JoinHandle<T>> {
        self.life.as_ref().map(|life| life.runtime.spawn(task))
    }
}
