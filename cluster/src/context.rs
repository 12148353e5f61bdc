//! The state that all services of a dnode share. This is the lowest service layer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use model::catalog::{Catalog, CatalogChange, CatalogOutcome, Replica as Place};
use model::{AlertKind, DnodeId, Error, Result, VgroupId, error, fail};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::Instrument;

use crate::codec::encode;
use crate::definitions::DefinitionNews;
use crate::hlc::UidGenerator;
use crate::identity::Identity;
use crate::mnode::Proposal;
use crate::peers::links::LinkFault;
use crate::peers::{Caller, DnodeReport, PeerStatus, Request, Response};
use crate::process_clocks::ProcessClocks;
use crate::raft::group::{Group, ProposeError};
use crate::raft::types::{ApplyResult, Member};
use crate::readdress::AddressPlan;
use crate::world::spawn_critical;
use crate::{Settings, World, mnode};

/// The starts of the messages with which a dnode outside the caller's cluster rejects it. Peers compare them.
pub(crate) const NOT_JOINED: &str = "this dnode has not joined a cluster yet";
pub(crate) const OTHER_CLUSTER: &str = "this dnode does not belong to cluster";

/// The number of maintenance rounds for which a dnode that was unfit to lead gets no leaders back.
const GIVE_WAY_ROUNDS: u32 = 30;

/// How well a dnode is suited to take over the leadership of a group, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fitness {
    Fit,
    /// It has just been unfit, so it leads only in place of a dnode that must give way.
    Recovering,
    /// It has not responded.
    Unknown,
    Unfit,
}

impl Fitness {
    /// Judges a dnode by its response to [`DnodeContext::fetch_report`].
    pub(crate) fn assess(response: &Result<(PeerStatus, DnodeReport)>, group: VgroupId) -> Self {
        match response {
            Ok((status, report)) if report.is_full || !status.can_lead(group) => Self::Unfit,
            Ok((_, report)) if report.has_given_way => Self::Recovering,
            Ok(_) => Self::Fit,
            Err(error) if error.state() == model::SqlState::CannotConnectNow => Self::Unknown,
            Err(_) => Self::Unfit,
        }
    }
}

/// A problem to alert on: the affected dnode, the kind of alert and the message.
pub(crate) type AlertCondition = (DnodeId, AlertKind, String);

/// Whether a running dnode should be given work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DnodeState {
    Ready,
    /// The dnode still serves, but is about to stop.
    Stopping,
    /// Its disk does not complete writes.
    Stalled,
}

impl DnodeState {
    /// Returns the status as SHOW DNODES displays it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Stopping => "stopping",
            Self::Stalled => "stalled",
        }
    }
}

/// The state that every service of a dnode needs: its settings, identity, catalog and shutdown signal.
pub(crate) struct DnodeContext {
    pub(crate) start_ms: i64,
    pub(crate) process_clocks: ProcessClocks,
    pub(crate) settings: Settings,
    pub(crate) world: World,
    dnode: DnodeId,
    pub(crate) identity: RwLock<Identity>,
    pub(crate) mnode: Arc<Group>,
    pub(crate) catalog: mnode::CatalogMachine,
    pub(crate) definitions: DefinitionNews,
    pub(crate) addresses: AddressPlan,
    /// The log index of the catalog when this process first caught up with the mnode leader, or `u64::MAX` until then.
    pub(crate) startup_index: AtomicU64,
    /// The id that this process puts on its writes, unique across all dnodes and restarts. Together with a sequence
    /// number it identifies a write, so that a retry is not applied twice.
    writer: AtomicU64,
    seq: AtomicU64,
    pub(crate) uids: RwLock<Arc<UidGenerator>>,
    /// Set from the stop signal on. Requests are served until `stopping` is set too.
    pub(crate) draining: AtomicBool,
    pub(crate) stalled: AtomicBool,
    /// Whether writes to the WAL have recently taken seconds.
    pub(crate) has_slow_disk: AtomicBool,
    /// Whether the process has recently been paused for most of the time.
    pub(crate) is_often_paused: AtomicBool,
    /// The last time at which this dnode was unfit to lead.
    gave_way_at: Mutex<Option<Instant>>,
    pub(crate) stopping: AtomicBool,
    pub(crate) stop: watch::Sender<bool>,
    /// The fatal error of this dnode, if one has occurred.
    pub(crate) failure: watch::Sender<Option<String>>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
    /// The file lock that keeps other processes out of the data directory. It outlives all other state of the services:
    /// Rust drops fields in order, and every service has the context as its last field.
    _lock: std::fs::File,
}

impl DnodeContext {
    pub(crate) fn new(
        settings: Settings,
        world: World,
        identity: Identity,
        mnode: Arc<Group>,
        catalog: mnode::CatalogMachine,
        addresses: AddressPlan,
        lock: std::fs::File,
    ) -> Arc<Self> {
        let start_ms = world.clock.now_ms();
        Arc::new(Self {
            start_ms,
            process_clocks: ProcessClocks::new(start_ms),
            settings,
            world,
            dnode: identity.dnode,
            identity: RwLock::new(identity),
            mnode,
            catalog,
            definitions: DefinitionNews::default(),
            addresses,
            startup_index: AtomicU64::new(u64::MAX),
            writer: AtomicU64::default(),
            seq: AtomicU64::default(),
            uids: RwLock::new(Arc::new(UidGenerator::new(0))),
            draining: AtomicBool::default(),
            stalled: AtomicBool::default(),
            has_slow_disk: AtomicBool::default(),
            is_often_paused: AtomicBool::default(),
            gave_way_at: Mutex::default(),
            stopping: AtomicBool::default(),
            stop: watch::Sender::new(false),
            failure: watch::Sender::new(None),
            tasks: Mutex::default(),
            _lock: lock,
        })
    }

    /// Returns the latest catalog that this dnode has applied.
    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        self.catalog.catalog()
    }

    /// Returns this dnode's replica of the mnode group.
    pub(crate) fn mnode(&self) -> &Group {
        &self.mnode
    }

    /// Returns the identity of this dnode. Its cluster id is 0 until the cluster has been created.
    pub(crate) fn identity(&self) -> Identity {
        *self.identity.read()
    }

    /// Returns the id of this dnode.
    pub(crate) fn dnode(&self) -> DnodeId {
        self.dnode
    }

    /// Returns the id that distinguishes this process from all others of the cluster.
    pub(crate) fn writer_id(&self) -> u64 {
        self.writer.load(Ordering::Acquire)
    }

    /// Returns the writer id of this process and its next sequence number, which together identify a write.
    pub(crate) fn next_write_id(&self) -> (u128, u64) {
        let cluster = u128::from(self.catalog().cluster_id) << 64;
        let writer = cluster | u128::from(self.writer.load(Ordering::Acquire));
        (writer, self.seq.fetch_add(1, Ordering::Relaxed) + 1)
    }

    /// Returns the deadline for a request that starts now and waits for a leader or a quorum.
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + Duration::from_millis(self.settings.leader_wait_ms)
    }

    /// Proposes a catalog change, which succeeds only if this dnode leads the mnode group. Returns the outcome of the
    /// change and its log index.
    pub(crate) async fn propose_change(
        &self,
        change: CatalogChange,
    ) -> Result<(Result<CatalogOutcome>, u64), ProposeError> {
        let proposed = self.mnode.propose(encode_proposal(change, self.world.clock.now_ms())).await?;
        let (index, answer) = self.mnode.await_proposal(proposed, self.deadline()).await?;
        Ok((catalog_result(answer), index))
    }

    /// Sends a maintenance request to another dnode and waits until the work is done. Fails with 57P03 if the dnode is
    /// unreachable.
    pub(crate) async fn request_maintenance(&self, catalog: &Catalog, dnode: DnodeId, request: Request) -> Result<()> {
        // The last leader known to a replica may have been dropped from the cluster since.
        let Some(peer) = catalog.dnodes.get(&dnode) else {
            return Err(error!(CannotConnectNow, "dnode {} is not in the cluster", dnode.0));
        };
        match self.world.network.call(&peer.endpoint, request).await {
            Ok(Response::Maintained) => Ok(()),
            Ok(Response::Failed(refusal)) => Err(refusal.into()),
            Ok(other) => Err(Error::internal(format!("unexpected response from {}: {other:?}", peer.endpoint))),
            Err(unreachable) => Err(error!(CannotConnectNow, "dnode {}: {unreachable}", dnode.0)),
        }
    }

    /// Asks the dnode at `endpoint` for its status and its problems. Fails with 57P03 if it is unreachable.
    pub(crate) async fn fetch_report(&self, endpoint: &str) -> Result<(PeerStatus, DnodeReport)> {
        match self.world.network.call(endpoint, Request::Report).await {
            Ok(Response::Report(status, mut report)) => {
                self.definitions.announce(report.definitions_index);
                self.process_clocks.record_reading(endpoint, report.time);
                // A short response can arrive over a link that loses large packets.
                let faults = self.world.network.link_faults();
                report.has_given_way |= matches!(faults.get(endpoint), Some(LinkFault::Unreachable { .. }));
                Ok((status, report))
            }
            Ok(Response::Failed(refusal)) => Err(refusal.into()),
            Ok(other) => Err(Error::internal(format!("unexpected response from {endpoint}: {other:?}"))),
            Err(unreachable) => Err(error!(CannotConnectNow, "{unreachable}")),
        }
    }

    /// Returns whether this dnode is an arbitrator, which has no access to object stores and other clusters.
    pub(crate) fn is_arbitrator(&self) -> bool {
        self.catalog().dnodes.get(&self.dnode).is_some_and(|dnode| dnode.is_arbitrator())
    }

    /// Returns whether this dnode runs the jobs of the whole cluster. They wait while an arbitrator leads the mnodes.
    pub(crate) fn runs_cluster_jobs(&self) -> bool {
        self.mnode.is_leader() && !self.is_arbitrator()
    }

    /// Returns the message of an alert if this dnode works, but too slowly to lead.
    pub(crate) fn describe_slowness(&self) -> Option<&'static str> {
        if self.is_often_paused.load(Ordering::Acquire) {
            Some("the process is paused for most of the time. Check its share of the processors, and whether it swaps")
        } else {
            self.has_slow_disk
                .load(Ordering::Acquire)
                .then_some("the disk takes seconds for a write. Check or replace it")
        }
    }

    /// Records that this dnode is unfit to lead now.
    pub(crate) fn give_way(&self) {
        *self.gave_way_at.lock() = Some(Instant::now());
    }

    /// Returns whether this dnode has recently been unfit to lead.
    pub(crate) fn has_given_way(&self) -> bool {
        self.gave_way_at.lock().is_some_and(|time| time.elapsed() < self.job_interval() * GIVE_WAY_ROUNDS)
    }

    /// Returns the dnode and endpoint of each replica of a vgroup, by replica id. Includes the replicas that a move in
    /// progress is adding.
    pub(crate) fn replica_hosts(&self, vgroup: VgroupId) -> BTreeMap<u64, Member> {
        let catalog = self.catalog();
        let Some(placement) = catalog.vgroups.get(&vgroup) else { return BTreeMap::new() };
        let places = placement.replicas.iter().chain(catalog.target_replicas(placement));
        places.filter_map(|place| raft_member(&catalog, place)).collect()
    }

    /// Spawns a task that shutdown cancels. If it panics, the process exits.
    pub(crate) fn spawn_service(self: &Arc<Self>, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let context = Arc::clone(self);
        self.spawn_to_completion(name, async move { context.unless_stopping(task).await.unwrap_or_default() });
    }

    /// Like [`Self::spawn_service`], but shutdown waits for the task, which chooses where to stop with
    /// [`Self::unless_stopping`].
    pub(crate) fn spawn_to_completion(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.tasks.lock();
        tasks.retain(|task| !task.is_finished());
        tasks.push(spawn_critical(name, task.instrument(tracing::warn_span!(parent: None, "task", name))));
    }

    /// Sets the identity and the feature levels that this dnode sends with its requests to peers.
    pub(crate) fn update_caller(&self) {
        let identity = self.identity();
        let knows = self.world.feature_level;
        let speaks = self.catalog().level;
        let token = Some(self.settings.token_digest());
        self.world.network.set_caller(Caller { identity, supported_level: knows, cluster_level: speaks, token });
    }

    /// Returns the message for the operator if the local catalog shows that this dnode was dropped.
    pub(crate) fn removal_reason(&self) -> Option<String> {
        let catalog = self.catalog();
        catalog.work.dropped.contains_key(&self.dnode()).then(|| format_with_hint(&dropped_error(self.dnode())))
    }

    /// Returns whether this dnode should be given work.
    pub(crate) fn state(&self) -> DnodeState {
        match (self.stalled.load(Ordering::Acquire), self.draining.load(Ordering::Acquire)) {
            (true, _) => DnodeState::Stalled,
            (_, true) => DnodeState::Stopping,
            _ => DnodeState::Ready,
        }
    }

    /// Runs `work` until it ends or this dnode shuts down. Returns `None` in the second case.
    pub(crate) async fn unless_stopping<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut stop = self.stop.subscribe();
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => None,
            result = work => Some(result),
        }
    }

    /// Sleeps between two rounds of a background task. Returns `false` as soon as this dnode shuts down.
    pub(crate) async fn sleep_unless_stopping(&self, duration: Duration) -> bool {
        self.unless_stopping(tokio::time::sleep(duration)).await.is_some()
    }

    /// Fails if this dnode is shutting down or was dropped from the cluster.
    pub(crate) fn check_running(&self) -> Result<()> {
        if self.stopping.load(Ordering::Acquire) {
            fail!(AdminShutdown, "the server is shutting down");
        }
        match self.removal_reason() {
            Some(why) => Err(error!(AdminShutdown, "{why}")),
            None => Ok(()),
        }
    }

    /// Waits until the catalog satisfies `holds`, and returns it.
    pub(crate) async fn await_catalog(&self, holds: impl Fn(&Catalog) -> bool) -> Arc<Catalog> {
        let mut changes = self.catalog.watch();
        changes.wait_for(|catalog| holds(catalog)).await.map_or_else(|_| self.catalog(), |catalog| Arc::clone(&catalog))
    }

    /// Returns the interval at which jobs check for work.
    pub(crate) fn job_interval(&self) -> Duration {
        Duration::from_millis(self.settings.background_ms)
    }

    /// Returns the system time in milliseconds, without correcting it by the other dnodes' clocks. The times in WAL
    /// archives come from the same clock.
    pub(crate) fn wall_clock_ms(&self) -> i64 {
        self.world.clock.now_ms()
    }

    /// Sets the unique id that the catalog assigned to this process at startup. Write ids and new table uids are
    /// derived from it.
    pub(crate) fn set_writer(&self, writer: u64) {
        self.writer.store(writer, Ordering::Release);
        *self.uids.write() = Arc::new(UidGenerator::new(writer));
    }

    /// Removes and returns the background tasks, so that a shutdown can wait for them.
    pub(crate) fn take_tasks(&self) -> Vec<JoinHandle<()>> {
        std::mem::take(&mut *self.tasks.lock())
    }
}

/// Returns the id and the Raft membership entry of a replica, or `None` if its dnode is no longer in the catalog.
pub(crate) fn raft_member(catalog: &Catalog, place: &Place) -> Option<(u64, Member)> {
    let endpoint = catalog.dnodes.get(&place.dnode)?.endpoint.clone();
    Some((place.id, Member { dnode: place.dnode, endpoint }))
}

/// Returns the 42501 error for a dnode that reconnects after it was dropped.
pub(crate) fn dropped_error(dnode: DnodeId) -> Error {
    error!(InsufficientPrivilege, "dnode {} was dropped from the cluster", dnode.0).with_hint(
        "Wipe its data directory, run CREATE DNODE 'host:port' on another dnode, and start it with --first-ep",
    )
}

/// Returns the 42501 error for a dnode that reconnects after the metadata was forcibly recovered without it.
pub(crate) fn declared_lost_error(dnode: DnodeId) -> Error {
    error!(InsufficientPrivilege, "dnode {} was given up when the metadata were restored", dnode.0).with_hint(
        "When DROP DNODE n FORCE is done, wipe its data directory, run CREATE DNODE 'host:port', and start it with \
         --first-ep",
    )
}

/// Formats an error together with its hint.
pub(crate) fn format_with_hint(error: &model::Error) -> String {
    let hint = error.fields().hint.as_deref().map(|hint| format!(". {hint}")).unwrap_or_default();
    format!("{error}{hint}")
}

/// Encodes a catalog change as an entry for the mnode group's log.
pub(crate) fn encode_proposal(change: CatalogChange, stamp_ms: i64) -> bytes::Bytes {
    encode(&Proposal { change, stamp_ms })
}

/// Extracts the result of a catalog change from the mnode group's response.
pub(crate) fn catalog_result(answer: ApplyResult) -> Result<CatalogOutcome> {
    match answer {
        ApplyResult::Defined(defined) => defined.map_err(Error::from),
        other => Err(Error::internal(format!("unexpected response from the mnode group: {other:?}"))),
    }
}
