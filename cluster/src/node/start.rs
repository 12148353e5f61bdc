//! Starts a dnode: locks and opens its data directory, recovers the WAL, joins the mnode group and opens the vnodes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use model::catalog::{CatalogChange, Defined};
use model::options::{DatabaseOptions, FsyncPolicy};
use model::{DnodeId, SqlState, VgroupId, level};
use parking_lot::{Mutex, RwLock};
use storage::Halt;
use storage::files::{LogFiles, Patient, boot};
use storage::wal::{GroupLog, GroupRecovery, Recovery, Wal, WalSettings};
use tokio::sync::watch;

use super::occupants::Occupants;
use super::{Node, StartError, Waiting};
use crate::catalog::{FIRST_DATABASE, mnode_replica};
use crate::hlc::Uids;
use crate::identity::FOUNDER;
use crate::peers::{Caller, Request, Response};
use crate::plane::Plane;
use crate::raft::group::{Group, Parts};
use crate::raft::inbox::Inbox;
use crate::raft::log_store::LogStore;
use crate::raft::types::Member;
use crate::suspect::Suspicion;
use crate::world::{Disk, blocking};
use crate::{Settings, World, mnode};

/// The interval at which startup reports the dnodes it is waiting for. An election normally finishes within it.
const TELL: Duration = Duration::from_secs(2);

/// The delay before retrying a startup step that needs the mnode leader.
const TRY_AGAIN: Duration = Duration::from_millis(100);

/// The timeout for asking a peer whether this dnode still belongs to the cluster.
const ASK_MAX: Duration = Duration::from_millis(500);

/// The id of this dnode and the on-disk record of how its last run ended.
pub(super) struct Boot {
    pub(super) dnode: DnodeId,
    marks: Mutex<boot::Boot>,
}

impl Boot {
    fn enter(files: &Arc<dyn LogFiles>, boot_id: &str, dnode: DnodeId) -> Result<Self, StartError> {
        let marks = boot::Boot::open(files.clone(), boot_id)?;
        if !marks.clean {
            tracing::info!(same_machine_boot = marks.same_machine_boot, "the dnode was not shut down cleanly");
        }
        Ok(Self { dnode, marks: Mutex::new(marks) })
    }

    /// Returns whether a group's log may have lost entries that were acknowledged under `policy`. Also records that
    /// `policy` is now in use.
    pub(super) fn doubtful(&self, group: VgroupId, policy: FsyncPolicy, log: &GroupLog) -> Result<bool, Halt> {
        let mut marks = self.marks.lock();
        let moved =
            marks.lasts.as_ref().and_then(|lasts| lasts.get(&group)).is_some_and(|last| *last != log.state().last);
        let doubtful = marks.suspects(policy) || moved;
        marks.note_policy(policy)?;
        Ok(doubtful)
    }

    /// Records that a group is about to acknowledge writes under `policy`.
    pub(super) fn note(&self, policy: FsyncPolicy) -> Result<(), Halt> {
        self.marks.lock().note_policy(policy)
    }

    /// Records that every replica that may have lost unsynced entries has been marked. `weakest` is the weakest fsync
    /// policy now in use.
    fn settle(&self, weakest: FsyncPolicy) -> Result<(), Halt> {
        self.marks.lock().settle(weakest)
    }

    /// Writes the clean-shutdown marker with the last position of each log. Everything must already be synced.
    pub(super) fn leave(&self, lasts: &boot::Lasts) -> io::Result<()> {
        Ok(self.marks.lock().mark_clean(lasts)?)
    }
}

impl From<Halt> for StartError {
    fn from(halt: Halt) -> Self {
        match halt {
            Halt::Newer { .. } => Self::NewerFormat(halt.to_string()),
            Halt::Corrupt { .. } => Self::Damaged(halt.to_string()),
            Halt::Disk { place, error } => {
                Self::Io { what: format!("disk I/O failed at {place}"), source: io::Error::new(error.kind(), error) }
            }
            Halt::Closed => Self::Io { what: "could not open the data directory".to_owned(), source: halt.into() },
        }
    }
}

/// Returns a function that converts an I/O error into a [`StartError`] with the message "could not `what` `path`".
pub(super) fn failed(what: &str, path: &Path) -> impl FnOnce(io::Error) -> StartError {
    let what = format!("could not {what} {}", path.display());
    move |source| StartError::Io { what, source }
}

/// Creates the data directory if needed, and locks it against other processes.
pub(super) fn lock(directory: &Path) -> Result<File, StartError> {
    std::fs::create_dir_all(directory).map_err(failed("create", directory))?;
    let path = directory.join("lock");
    let options = File::options().create(true).truncate(false).write(true).open(&path);
    let file = options.map_err(failed("open", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(std::fs::TryLockError::WouldBlock) => Err(StartError::InUse(directory.display().to_string())),
        Err(std::fs::TryLockError::Error(error)) => Err(failed("lock", &path)(error)),
    }
}

fn check(settings: &Settings) -> Result<(), StartError> {
    let wrong = |what: &str| Err(StartError::Setting(what.to_owned()));
    if settings.heartbeat_ms == 0 || settings.heartbeat_ms * 2 > settings.election_min_ms {
        return wrong("election_min_ms must be at least twice heartbeat_ms, and heartbeat_ms must not be 0");
    }
    if settings.election_min_ms >= settings.election_max_ms {
        return wrong("election_max_ms must be greater than election_min_ms");
    }
    if settings.flush_rows == 0 || settings.memtable_bytes == 0 || settings.background_ms == 0 {
        return wrong("flush_rows, memtable_bytes and background_ms must not be 0");
    }
    Ok(())
}

/// Opens and recovers the WAL, and logs any damage that it finds. Fails if the log of the mnode group is damaged.
pub(super) fn open_wal(
    disk: &dyn Disk,
    files: Arc<dyn LogFiles>,
    settings: WalSettings,
) -> Result<(Wal, Recovery), StartError> {
    let (wal, recovery) = disk.log(files, settings)?;
    if let Some((segment, range)) = &recovery.torn {
        tracing::info!(segment, ?range, "truncated an incomplete, unsynced write at the end of the WAL");
    }
    for (group, found) in &recovery.groups {
        if let GroupRecovery::Damaged { place } = found {
            tracing::error!(%group, place, "the WAL of a Raft group is damaged");
            if *group == VgroupId::MNODE {
                return Err(StartError::Damaged(format!("the WAL of the mnode group is damaged: {place}")));
            }
        }
    }
    Ok((wal, recovery))
}

/// Starts the dnode that the data directory belongs to, or a new dnode if the directory is empty.
pub(super) async fn start(world: World, settings: Settings, waiting: Waiting) -> Result<Arc<Node>, StartError> {
    check(&settings)?;
    let recovery = super::recovery::Recovery::new(&settings).map_err(|error| StartError::Setting(explained(&error)))?;
    let directory = settings.data_dir.clone();
    let lock = lock(&directory)?;
    let space = world.disk.space(&directory);
    let marks = world.disk.files(&directory.join("boot")).map_err(failed("create", &directory.join("boot")))?;
    let takeover = super::recovery::remote::takeover::due((&world, &settings, &recovery), &marks).await?;
    let caller = Caller { knows: world.level, ..Caller::default() };
    world.network.introduce(caller);
    let identity = super::join::identity(&world, &settings, &marks, &waiting).await?;
    world.network.introduce(Caller { identity, ..caller });
    let boot = Boot::enter(&marks, &world.disk.boot_id()?, identity.dnode)?;
    let wal_files = world.disk.files(&directory.join("wal")).map_err(failed("create", &directory.join("wal")))?;
    let wal_files = Arc::new(Patient::new(wal_files, Arc::clone(&space)));
    let same_boot = boot.marks.lock().same_machine_boot;
    let (disk, log) = (world.disk.clone(), WalSettings { same_boot, ..WalSettings::within(settings.log_bytes) });
    let opened = blocking(move || open_wal(&*disk, wal_files, log)).await;
    let (wal, _) = opened.map_err(|error| failed("open", &directory)(io::Error::other(error)))??;
    let env = world.disk.vnodes(&settings)?;
    env.lie_on(Arc::clone(&space));
    let (group, catalog) = open_mnode(&world, &settings, &wal, &marks, identity.dnode).await?;
    check_level(&world, catalog.catalog().level)?;
    super::original::mark(&directory, &lock);
    let occupants = Occupants::load(marks.clone()).map_err(failed("read", &directory.join("boot")))?;
    let node = Arc::new(Node {
        start_ms: world.clock.now_ms(),
        began: std::sync::atomic::AtomicU64::new(u64::MAX),
        stopping: AtomicBool::new(false),
        wal,
        admission: super::admission::Admission::new(env.memtables().limit() / 4),
        env,
        space,
        boot,
        identity: RwLock::new(identity),
        marks,
        mnode: group,
        catalog,
        replicas: RwLock::new(BTreeMap::new()),
        witnesses: RwLock::new(BTreeMap::new()),
        occupants,
        leaving: Mutex::new(BTreeSet::new()),
        left: tokio::sync::Notify::new(),
        broken: Mutex::new(BTreeMap::new()),
        renewing: Mutex::new(BTreeMap::new()),
        writer: AtomicU64::new(0),
        seq: AtomicU64::new(0),
        splitting: Mutex::default(),
        uids: RwLock::new(Arc::new(Uids::new(0))),
        tasks: Mutex::new(Vec::new()),
        stop: watch::Sender::new(false),
        contact: super::contact::Contact::default(),
        failure: watch::Sender::new(None),
        compacts: super::compact::Compacts::default(),
        roster: super::roster::Roster::default(),
        alerts: super::alerts::Alerts::default(),
        clocks: super::clocks::Clocks::new(tokio::time::Instant::now(), world.clock.now_ms()),
        awaited: Mutex::default(),
        leaders: crate::plane::Leaders::default(),
        read_marks: crate::plane::Marks::default(),
        recovery,
        sessions: std::sync::OnceLock::new(),
        changing: tokio::sync::Mutex::new(()),
        settings,
        world,
        _lock: lock,
    });
    node.begin(&waiting, takeover).await?;
    Ok(node)
}

/// Fails if the cluster's feature level (`of`) is higher than this version supports, because the data would then be
/// unreadable.
pub(super) fn check_level(world: &World, of: u32) -> Result<(), StartError> {
    if of <= world.level {
        return Ok(());
    }
    Err(StartError::NewerFormat(format!(
        "the cluster's data is at feature level {}, but this version of marigraph supports only up to level {}: \
         install {} or newer",
        of,
        world.level,
        level::version(of).unwrap_or("the version that the other dnodes run")
    )))
}

/// Formats an error together with its hint.
pub(super) fn explained(error: &model::Error) -> String {
    let hint = error.fields().hint.as_deref().map(|hint| format!(". {hint}")).unwrap_or_default();
    format!("{error}{hint}")
}

async fn open_mnode(
    world: &World,
    settings: &Settings,
    wal: &Wal,
    marks: &Arc<dyn LogFiles>,
    dnode: DnodeId,
) -> Result<(Arc<Group>, mnode::Machine), StartError> {
    let directory = settings.data_dir.join("mnode");
    let files = world.disk.files(&directory).map_err(failed("create", &directory))?;
    let own = Member { dnode, endpoint: settings.endpoint.clone() };
    let stored = mnode::Machine::open(files.clone(), None)?.catalog();
    let is_copy = super::original::is_copy(&settings.data_dir);
    super::alone::take_endpoint(&stored, files.clone(), wal, own, is_copy)
        .await
        .map_err(failed("update the endpoint in", &directory))?;
    let replica = mnode_replica(dnode);
    let store = LogStore::open(wal, VgroupId::MNODE, FsyncPolicy::Always)?;
    let machine = mnode::Machine::open(files, Some(&store.log().state()))?;
    // The mnode group syncs before every acknowledgement, so it can never lose unsynced entries.
    let suspicion = Suspicion::load(marks.clone(), replica, false).map_err(failed("read", &directory))?;
    let parts = Parts {
        id: VgroupId::MNODE,
        replica,
        store,
        machine: Arc::new(machine.clone()),
        network: world.network.clone(),
        suspicion,
        inbox: Inbox::new(directory.join("incoming")).map_err(failed("clear", &directory))?,
    };
    let group = Group::start(parts, settings).await.map_err(failed("start the mnode in", &directory))?;
    Ok((group, machine))
}

impl Node {
    /// Brings a fully constructed dnode into service in its cluster. If `takeover` is set, then recovers from the
    /// remote WAL at that URL.
    async fn begin(self: &Arc<Self>, waiting: &Waiting, takeover: Option<String>) -> Result<(), StartError> {
        let own: Arc<dyn crate::peers::Service> = self.clone();
        self.world.network.serve(&self.settings.endpoint, Arc::downgrade(&own));
        if self.dnode() == FOUNDER {
            self.initialize().await?;
        }
        self.found(waiting).await?;
        self.began.store(self.catalog().index, std::sync::atomic::Ordering::Release);
        self.take_writer(waiting).await?;
        self.say_zone(waiting).await?;
        waiting.over();
        self.clear_leftovers().await?;
        self.reconcile().await;
        self.recall_time();
        self.settle()?;
        self.run();
        self.first_database().await?;
        let Some(url) = takeover else { return Ok(()) };
        let taken = self.take_over(&url, waiting).await;
        if taken.is_err() {
            // Stop the background tasks, which are already running. The takeover error is reported even if the shutdown
            // fails.
            let _ = self.shutdown(Duration::from_millis(self.settings.leader_wait_ms)).await;
        }
        taken
    }

    /// Initializes the mnode group with this dnode as its only member, unless the group already exists.
    async fn initialize(&self) -> Result<(), StartError> {
        let failed = |source| StartError::Io { what: "could not start the mnode group".to_owned(), source };
        let own = Member { dnode: FOUNDER, endpoint: self.settings.endpoint.clone() };
        self.mnode.initialize(BTreeMap::from([(mnode_replica(FOUNDER), own)])).await.map_err(failed)
    }

    /// Waits for the mnode group to have a leader, and founds the cluster if it does not exist yet.
    async fn found(self: &Arc<Self>, waiting: &Waiting) -> Result<(), StartError> {
        let plane = self.plane();
        let wait = async {
            loop {
                match plane.refresh().await {
                    Ok(catalog) => return Ok(catalog),
                    // The mnode may have halted on a catalog change from a newer version.
                    Err(error) if !self.mnode.running() => {
                        return check_level(&self.world, self.catalog().level)
                            .and(Err(StartError::Damaged(error.to_string())));
                    }
                    Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
                }
            }
        };
        // A dnode that was dropped would wait forever, so also watch for a rejection.
        let catalog = tokio::select! {
            biased;
            catalog = wait => catalog?,
            refused = self.refused() => return Err(refused),
            never = self.tell(waiting) => never,
        };
        check_level(&self.world, catalog.level)?;
        if catalog.cluster_id == 0 {
            self.must_define(CatalogChange::Found {
                cluster_id: self.world.randomness.id(),
                endpoint: self.settings.endpoint.clone(),
                support_vnodes: self.settings.support_vnodes,
            })
            .await?;
            let (level, known_by) = (self.world.level, BTreeSet::from([FOUNDER]));
            self.must_define(CatalogChange::RaiseLevel { level, known_by }).await?;
        }
        self.remember()
    }

    /// Periodically reports the dnodes that startup is waiting for. Never returns.
    async fn tell(self: &Arc<Self>, waiting: &Waiting) -> ! {
        let plane = Plane { node: self.clone() };
        loop {
            tokio::time::sleep(TELL).await;
            waiting.because(plane.no_leader(VgroupId::MNODE).await.to_string());
        }
    }

    /// Waits until the catalog or a peer shows that this dnode does not belong to the cluster, and returns the reason.
    async fn refused(&self) -> StartError {
        loop {
            if let Some(why) = self.dropped() {
                return StartError::NotJoined(why);
            }
            // Use the membership in the log, because the catalog may not be applied yet.
            for peer in self.mnode.others() {
                let Some(error) = self.refusal_of(&peer).await else { continue };
                if error.state() == SqlState::InsufficientPrivilege {
                    let why = format!("{} rejected this dnode: {}", peer.endpoint, explained(&error));
                    return StartError::NotJoined(why);
                }
            }
            tokio::time::sleep(ASK_MAX).await;
        }
    }

    /// Sends a status request to a peer. Returns the error if the peer rejects it.
    async fn refusal_of(&self, peer: &Member) -> Option<model::Error> {
        let asked = self.world.network.call(&peer.endpoint, Request::Status);
        match tokio::time::timeout(ASK_MAX, asked).await {
            Ok(Ok(Response::Failed(refusal))) => Some(refusal.into()),
            _ => None,
        }
    }

    /// Asks the peers whether this dnode was dropped or declared lost. If so, returns the message for the operator.
    pub(super) async fn told_dropped(&self) -> Option<String> {
        let known = [super::service::dropped(self.dnode()), super::service::given_up(self.dnode())];
        for peer in self.mnode.others() {
            // A dnode of another cluster also rejects this one, so compare the exact message.
            let refusal = self.refusal_of(&peer).await;
            let is_it =
                |error: &&model::Error| refusal.as_ref().is_some_and(|said| said.to_string() == error.to_string());
            if let Some(error) = known.iter().find(is_it) {
                return Some(explained(error));
            }
        }
        None
    }

    /// Returns the message for the operator if the local catalog shows that this dnode was dropped.
    pub(crate) fn dropped(&self) -> Option<String> {
        let catalog = self.catalog();
        catalog.work.dropped.contains_key(&self.dnode()).then(|| explained(&super::service::dropped(self.dnode())))
    }

    /// Checks this dnode's identity against the catalog, and stores the cluster id once the cluster is founded.
    fn remember(&self) -> Result<(), StartError> {
        let mut identity = self.identity.write();
        let catalog = self.catalog();
        let own = catalog.dnodes.get(&identity.dnode).filter(|own| own.endpoint != self.settings.endpoint);
        if let Some(own) = own.filter(|_| catalog.dnodes.len() > 1) {
            return Err(StartError::Setting(format!(
                "this dnode is registered in the cluster as {}, but was started as {}: set endpoint or rpc_listen \
                 to the previous value",
                own.endpoint, self.settings.endpoint
            )));
        }
        let cluster_id = catalog.cluster_id;
        if identity.cluster_id == cluster_id {
            return Ok(());
        }
        if identity.cluster_id != 0 {
            let why = format!(
                "the data belongs to cluster {cluster_id:016x}, but the identity file names cluster {:016x}",
                identity.cluster_id
            );
            return Err(StartError::Damaged(why));
        }
        identity.cluster_id = cluster_id;
        identity.store(&self.marks).map_err(failed("write the identity in", &self.settings.data_dir))
    }

    /// Records that recovery from the previous run is complete, provided that all replicas are open and any that are
    /// unsynced have been marked.
    fn settle(&self) -> Result<(), StartError> {
        let policies =
            self.catalog().databases.values().map(|database| database.options.fsync_policy()).collect::<Vec<_>>();
        let weakest = policies.into_iter().min_by_key(|policy| match policy {
            FsyncPolicy::Never => (0, 0),
            FsyncPolicy::Every { period_ms } => (1, u32::MAX - period_ms),
            FsyncPolicy::Always => (2, 0),
        });
        if self.broken.lock().is_empty() {
            self.boot.settle(weakest.unwrap_or(FsyncPolicy::Always))?;
        }
        Ok(())
    }

    /// Applies a catalog change that startup depends on, and converts a failure into a [`StartError`].
    async fn must_define(self: &Arc<Self>, change: CatalogChange) -> Result<Defined, StartError> {
        self.plane().define(change).await.map_err(|error| match error.state() {
            SqlState::CannotConnectNow | SqlState::StatementCompletionUnknown => {
                StartError::NoLeader(error.to_string())
            }
            _ => StartError::Setting(explained(&error)),
        })
    }

    /// Records this dnode's zone in the catalog if it has changed.
    async fn say_zone(self: &Arc<Self>, waiting: &Waiting) -> Result<(), StartError> {
        let (dnode, zone) = (self.dnode(), self.settings.zone.clone());
        let known = self.catalog().work.zones.get(&dnode).cloned().unwrap_or_default();
        if known != zone {
            self.define_at_last(CatalogChange::SetZone { dnode, zone }, waiting).await?;
        }
        Ok(())
    }

    /// Applies an idempotent catalog change. Retries until it is known to have succeeded, because the leader may fail
    /// at any time.
    async fn define_at_last(self: &Arc<Self>, change: CatalogChange, waiting: &Waiting) -> Result<Defined, StartError> {
        loop {
            match self.must_define(change.clone()).await {
                Err(StartError::NoLeader(why)) if self.mnode.running() => waiting.because(why),
                defined => return defined,
            }
            tokio::time::sleep(TRY_AGAIN).await;
        }
    }

    /// Obtains a writer id that no earlier run of any dnode has used.
    async fn take_writer(self: &Arc<Self>, waiting: &Waiting) -> Result<(), StartError> {
        // A retry may skip an id, which is harmless.
        match self.define_at_last(CatalogChange::TakeWriter, waiting).await? {
            Defined::Writer(writer) => {
                self.writer.store(writer, std::sync::atomic::Ordering::Release);
                *self.uids.write() = Arc::new(Uids::new(writer));
                Ok(())
            }
            other => Err(StartError::Damaged(format!("unexpected result of allocating a writer id: {other:?}"))),
        }
    }

    async fn first_database(self: &Arc<Self>) -> Result<(), StartError> {
        let catalog = self.catalog();
        if catalog.next.database != model::DatabaseId(1) {
            return Ok(());
        }
        let options = DatabaseOptions { vgroups: 1, ..DatabaseOptions::default() };
        let create = CatalogChange::CreateDatabase { name: FIRST_DATABASE.to_owned(), options, if_not_exists: true };
        match self.must_define(create).await {
            // The database exists in the catalog, so startup need not wait for its vgroup to elect a leader.
            Err(StartError::NoLeader(why)) if self.catalog().database(FIRST_DATABASE).is_some() => {
                tracing::warn!(why, database = FIRST_DATABASE, "a new database has no leader yet");
                Ok(())
            }
            defined => defined.map(|_| ()),
        }
    }
}
