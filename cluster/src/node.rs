//! Runs one dnode: opens or initializes its data directory, runs its Raft groups and background tasks, and shuts them
//! down cleanly.
//!
//! Every dnode has a replica of the mnode group, from which it reads the catalog. The catalog assigns vnodes and
//! witnesses to the dnode, and background tasks open, move, split, rebuild and delete them to match it. Other tasks
//! flush memtables, enforce retention, track the health of peers and run disaster recovery jobs.
//!
//! Sessions reach the dnode through the [`DataPlane`] interface, and other dnodes through peer requests.

mod admission;
mod alerts;
mod alone;
mod arbitrator;
mod background;
mod clocks;
pub(crate) mod compact;
mod connections;
mod contact;
mod controller;
mod expiry;
mod first_database;
mod gauges;
mod join;
mod leftovers;
mod members;
pub(crate) mod mover;
mod near;
mod occupants;
mod original;
mod place;
mod quiet;
mod recovery;
mod renewal;
mod restore;
mod roster;
mod service;
mod space;
mod splitter;
mod stamp_clock;
pub(crate) mod start;
mod status;
mod waiting;
mod witnesses;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use model::catalog::{Catalog, CatalogChange, Defined};
use model::connection::Connections;
use model::{DataPlane, DatabaseId, DnodeId, Error, Result, SqlState, VgroupId, error};
use parking_lot::{Mutex, RwLock};
use storage::files::{LogFiles, Space};
use storage::vnode::StorageEnv;
use storage::wal::Wal;
use tokio::sync::{SemaphorePermit, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::hlc::Uids;
use crate::identity::Identity;
use crate::peers::{Maintenance, Request, Response};
use crate::plane::{Leaders, Marks, Plane, define};
use crate::raft::group::{Group, Lost};
use crate::raft::types::Member;
use crate::vgroup::Replica;
use crate::{Settings, World, mnode};
pub use gauges::{Gauges, VnodeGauges};
pub(crate) use place::member;
pub(crate) use recovery::WriteGuard;
pub use restore::restore;
pub use waiting::Waiting;

/// The reason why a dnode could not start. Each one needs action by the operator, and the process exits with code 2.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Another process holds the data directory.
    #[error("{0} is in use by another process")]
    InUse(String),
    /// The data directory was written by a newer version.
    #[error("{0}")]
    NewerFormat(String),
    /// A setting is invalid.
    #[error("{0}")]
    Setting(String),
    /// Stored bytes fail their checksum.
    #[error("{0}")]
    Damaged(String),
    /// A read or write failed.
    #[error("{what}: {source}")]
    Io {
        /// The operation that failed, including the path.
        what: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The mnode group lost its leader during startup.
    #[error("{0}")]
    NoLeader(String),
    /// The cluster rejected this dnode.
    #[error("{0}")]
    NotJoined(String),
}

/// The interval at which a dnode without an mnode leader asks its peers whether it still belongs to the cluster.
const ASK_AGAIN: Duration = Duration::from_secs(5);

/// The timeout for leader transfers to other dnodes at shutdown.
const HAND_OVER_MAX: Duration = Duration::from_secs(1);

/// A running dnode.
pub struct Node {
    pub(crate) settings: Settings,
    pub(crate) world: World,
    pub(crate) stopping: AtomicBool,
    wal: Wal,
    env: Arc<StorageEnv>,
    space: Arc<Space>,
    boot: start::Boot,
    identity: RwLock<Identity>,
    marks: Arc<dyn LogFiles>,
    mnode: Arc<Group>,
    catalog: mnode::Machine,
    replicas: RwLock<BTreeMap<VgroupId, Arc<Replica>>>,
    witnesses: RwLock<BTreeMap<VgroupId, Arc<witnesses::Witness>>>,
    /// The replica manifest, which records the replica that each vnode's files belong to.
    occupants: occupants::Occupants,
    /// Vnodes that are being closed or deleted. Their scans may keep them open for a long time.
    leaving: Mutex<BTreeSet<VgroupId>>,
    /// Notified when the deletion of a vnode has finished.
    left: tokio::sync::Notify,
    /// The reason why each vnode that should be on this dnode is not open.
    broken: Mutex<BTreeMap<VgroupId, renewal::Fault>>,
    /// Vnodes that are being rebuilt from their peers, with the reason.
    renewing: Mutex<BTreeMap<VgroupId, String>>,
    /// The writer id of this process, which no other run of any dnode has used. With the sequence number, it identifies
    /// a write so that retries are applied exactly once.
    writer: AtomicU64,
    seq: AtomicU64,
    admission: admission::Admission,
    /// Vgroups on which a write is waiting for a split to finish, with their databases.
    pub(crate) splitting: Mutex<BTreeMap<VgroupId, DatabaseId>>,
    /// The cached leaders of the vgroups that have no replica on this dnode.
    pub(crate) leaders: Leaders,
    /// The read indexes that a replica must have applied to serve a follower read.
    pub(crate) read_marks: Marks,
    uids: RwLock<Arc<Uids>>,
    start_ms: i64,
    /// The catalog index at the time this process first caught up with the catalog.
    began: AtomicU64,
    tasks: Mutex<Vec<JoinHandle<()>>>,
    stop: watch::Sender<bool>,
    /// Tracks whether the mnode group has a leader.
    contact: contact::Contact,
    /// The fatal error of this dnode, if one has occurred.
    failure: watch::Sender<Option<String>>,
    pub(crate) compacts: compact::Compacts,
    /// The status that the other dnodes last reported.
    roster: roster::Roster,
    pub(crate) alerts: alerts::Alerts,
    clocks: clocks::Clocks,
    recovery: recovery::Recovery,
    /// Vgroups whose local replica is waiting for other replicas after a power loss, with the replicas that it waits
    /// for.
    awaited: Mutex<BTreeMap<VgroupId, Vec<Member>>>,
    /// The sessions of this process, if it serves any.
    sessions: OnceLock<Arc<dyn Connections>>,
    /// Held while vnodes are opened and closed.
    changing: tokio::sync::Mutex<()>,
    /// Keeps other processes out of the data directory.
    _lock: std::fs::File,
}

impl Node {
    /// Starts a dnode on its data directory. With an empty directory, founds or joins a cluster. Returns once the mnode
    /// group has a leader, the catalog is loaded and every vnode of this dnode is open.
    ///
    /// # Errors
    ///
    /// See [`StartError`].
    pub async fn start(world: World, settings: Settings) -> Result<Arc<Self>, StartError> {
        Self::start_telling(world, settings, Waiting::default()).await
    }

    /// Starts a dnode and reports in `waiting` what the startup is waiting for. The future may be dropped at any time,
    /// which leaves the data directory consistent.
    ///
    /// # Errors
    ///
    /// See [`StartError`].
    pub fn start_telling(
        world: World,
        settings: Settings,
        waiting: Waiting,
    ) -> BoxFuture<'static, Result<Arc<Self>, StartError>> {
        // Boxed because an `async fn` is compiled in the crate that awaits it, and this one pulls in all of Raft.
        Box::pin(start::start(world, settings, waiting))
    }

    /// Returns the data plane through which sessions use this dnode.
    #[must_use]
    pub fn plane(self: &Arc<Self>) -> Arc<dyn DataPlane> {
        Arc::new(Plane { node: self.clone() })
    }

    /// Waits until this dnode has a fatal error, such as a failed WAL or mnode replica, and returns the reason. No
    /// acknowledged write is lost. Writes are rejected until a restart recovers the dnode.
    pub async fn failed(&self) -> String {
        let mut failure = self.failure.subscribe();
        let known = failure.wait_for(Option::is_some).await.map(|why| why.clone());
        known.ok().flatten().unwrap_or_else(|| "the dnode has stopped".to_owned())
    }

    /// Waits until this dnode is dropped from its cluster, which makes its data useless. Returns a message with advice
    /// for the operator.
    pub async fn dismissed(&self) -> String {
        let mut catalog = self.catalog.watch();
        loop {
            if let Some(why) = self.dropped() {
                return why;
            }
            // A dnode that was unreachable when it was dropped receives no more catalog updates, so it must ask.
            if self.mnode.leader().is_none()
                && let Some(why) = self.told_dropped().await
            {
                return why;
            }
            // The sender of the catalog watch outlives this call.
            let _ = tokio::time::timeout(ASK_AGAIN, catalog.changed()).await;
        }
    }

    /// Shuts the dnode down cleanly. Rejects new proposals, transfers leadership, completes the WAL archives, flushes
    /// every vnode, syncs the WAL and writes the clean-shutdown marker. Data that is not flushed within `deadline` is
    /// replayed from the WAL at the next start, so no acknowledged write is lost.
    ///
    /// # Errors
    ///
    /// If the WAL cannot be synced.
    pub fn shutdown(&self, deadline: Duration) -> BoxFuture<'_, std::io::Result<()>> {
        // Boxed so that the future is compiled in this crate and not in the caller's.
        Box::pin(self.stop_in_order(deadline))
    }

    async fn stop_in_order(&self, deadline: Duration) -> std::io::Result<()> {
        let (whole, deadline) = (deadline, Instant::now() + deadline);
        if !self.stopping.load(Ordering::Acquire) {
            self.cut_before_stop(whole).await;
        }
        if self.stopping.swap(true, Ordering::AcqRel) {
            return Ok(());
        }
        self.stop.send_replace(true);
        self.space.wait(false);
        self.compacts.end();
        let replicas: Vec<Arc<Replica>> = self.replicas.read().values().cloned().collect();
        let led = replicas.iter().map(|replica| replica.group.hand_over(HAND_OVER_MAX));
        tokio::join!(futures::future::join_all(led), self.mnode.hand_over(HAND_OVER_MAX));
        let tasks: Vec<JoinHandle<()>> = std::mem::take(&mut *self.tasks.lock());
        for task in tasks {
            // Each task ends when it next checks the stop signal, after finishing any flush in progress.
            if tokio::time::timeout_at(deadline, task).await.is_err() {
                tracing::warn!("a background task did not finish before the shutdown deadline");
            }
        }
        let replicas: Vec<Arc<Replica>> = self.replicas.read().values().cloned().collect();
        let flushes = replicas.iter().map(|replica| replica.flush());
        let flushes = tokio::time::timeout_at(deadline, futures::future::join_all(flushes));
        let (clean, ()) = tokio::join!(flushes, self.make_stop_cuts(deadline));
        match &clean {
            Ok(flushed) => {
                for error in flushed.iter().filter_map(|result| result.as_ref().err()) {
                    tracing::warn!(%error, "could not flush a vnode; its WAL will be replayed at the next start");
                }
            }
            Err(_) => tracing::warn!("timed out flushing the vnodes; the WAL will be replayed at the next start"),
        }
        if let Err(error) = self.mnode.flushed().await {
            tracing::warn!(%error, "could not write the catalog; its WAL will be replayed at the next start");
        }
        for replica in &replicas {
            replica.stop().await;
        }
        let mut lasts = self.stop_witnesses().await;
        self.mnode.stop().await;
        self.env.stop();
        lasts.extend(replicas.iter().map(|replica| (replica.id(), replica.group.last())));
        lasts.insert(VgroupId::MNODE, self.mnode.last());
        self.wal.sync().await?;
        self.wal.close().await?;
        self.boot.leave(&lasts)
    }

    /// Simulates a process crash: stops without a flush, a sync or a clean-shutdown marker.
    #[cfg(test)]
    pub(crate) async fn abandon(&self) {
        self.stopping.store(true, Ordering::Release);
        self.stop.send_replace(true);
        let tasks: Vec<JoinHandle<()>> = std::mem::take(&mut *self.tasks.lock());
        for task in tasks {
            task.await.expect("the background task does not panic");
        }
        let replicas: Vec<Arc<Replica>> = self.replicas.read().values().cloned().collect();
        for replica in replicas {
            replica.stop().await;
        }
        self.stop_witnesses().await;
        self.mnode.stop().await;
        self.env.stop();
    }

    /// Returns the groups that have records in the WAL.
    #[cfg(test)]
    pub(crate) fn log_groups(&self) -> Vec<VgroupId> {
        self.wal.groups()
    }

    /// Returns the latest catalog that this dnode has applied.
    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        self.catalog.catalog()
    }

    /// Returns this dnode's replica of the mnode group.
    pub(crate) fn mnode(&self) -> &Group {
        &self.mnode
    }

    /// Returns this dnode's replica of a vgroup, if it has an open one.
    pub(crate) fn replica(&self, vgroup: VgroupId) -> Option<Arc<Replica>> {
        self.replicas.read().get(&vgroup).cloned()
    }

    /// Returns the identity of this dnode. Its cluster id is 0 until the cluster is founded.
    pub(crate) fn identity(&self) -> Identity {
        *self.identity.read()
    }

    /// Returns the id of this dnode.
    pub(crate) fn dnode(&self) -> DnodeId {
        self.boot.dnode
    }

    /// Returns the writer id of this process and its next sequence number, which together identify a write.
    pub(crate) fn next_seq(&self) -> (u128, u64) {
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
    pub(crate) async fn define(&self, change: CatalogChange) -> Result<(Result<Defined>, u64), Lost> {
        let proposed = self.mnode.propose(define::proposal(change, self.world.clock.now_ms())).await?;
        let (index, answer) = self.mnode.answer_to(proposed, self.deadline()).await?;
        Ok((define::defined(answer), index))
    }

    /// Runs FLUSH or TRIM on this dnode's replica of a vgroup.
    pub(crate) async fn maintain(&self, vgroup: VgroupId, work: Maintenance) -> Result<()> {
        let Some(replica) = self.replica(vgroup) else { return Ok(()) };
        let deadline = self.deadline();
        let may_pass = |error: &Error| {
            error.state() == SqlState::CannotConnectNow && replica.group.running() && Instant::now() < deadline
        };
        loop {
            match self.maintain_once(&replica, work).await {
                // Retry if the leader is changing or a snapshot is replacing the vnode. A flush on the leader can cause
                // such a snapshot.
                Err(error) if may_pass(&error) => tokio::time::sleep(Duration::from_millis(20)).await,
                done => return done,
            }
        }
    }

    async fn maintain_once(&self, replica: &Replica, work: Maintenance) -> Result<()> {
        if work == Maintenance::Trim {
            self.trim(replica).await?;
        }
        // Deleted rows are removed from disk after the flush.
        replica.flush().await
    }

    /// Sends a maintenance request to another dnode and waits until the work is done. Fails with 57P03 if the dnode is
    /// unreachable.
    pub(crate) async fn maintain_there(&self, catalog: &Catalog, dnode: DnodeId, request: Request) -> Result<()> {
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

    /// Returns the current memory use of this dnode's storage.
    #[must_use]
    pub fn memory(&self) -> MemoryUse {
        MemoryUse {
            memtables: self.env.memtables().held(),
            block_cache: self.env.block_cache_bytes(),
            headers: self.env.header_bytes(),
            log: self.wal.memory_bytes(),
        }
    }

    /// Waits until a write of `bytes` fits within the limit on writes in flight to other dnodes. The bytes count until
    /// the permit is dropped.
    pub(crate) async fn passage(&self, bytes: u64) -> Option<SemaphorePermit<'_>> {
        self.admission.pass(bytes).await
    }

    /// Waits until a write of `bytes` fits in the memtable budget. The space is reserved until the result is dropped.
    ///
    /// # Errors
    ///
    /// 53200 if there is still no space at `deadline`.
    pub(crate) async fn room(&self, bytes: u64, deadline: Instant) -> Result<admission::Admitted<'_>> {
        self.admission.enter(self.env.memtables(), bytes, deadline).await
    }
}

/// The memory use of a dnode's storage in bytes, by category.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUse {
    /// Rows that have not been flushed yet.
    pub memtables: u64,
    /// The block cache, with RocksDB's write buffers and indices.
    pub block_cache: u64,
    /// Cached block headers.
    pub headers: u64,
    /// WAL entries held in memory.
    pub log: u64,
}
