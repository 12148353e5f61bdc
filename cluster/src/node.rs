//! One dnode: opens or founds a data directory, runs its Raft groups, and stops them in order.
//!
//! `start.rs` is the start, `controller.rs` keeps the vnodes as the catalog wants them, `mover.rs` the members of their
//! groups, `members.rs` those of the mnode group, `splitter.rs` makes two vgroups of one, `background.rs` flushes and expires,
//! `renewal.rs` makes lost replicas anew, `space.rs` does without room on the disk, `alone.rs` and `restore.rs` change the metadata where nobody else is left to
//! agree, `contact.rs` knows whether the metadata have a leader, `roster.rs` what the others run, `clocks.rs` what time it is, `compact.rs` is COMPACT DATABASE,
//! `arbitrator.rs` gets one into the cluster, `recovery/` is backups, archives of the log and the standby,
//! `admission.rs` holds writers back, `service.rs` answers other dnodes, `near.rs` those that read replicas which need not lead,
//! `witnesses.rs` keeps replicas that only vote, `quiet.rs` sends the heartbeats of idle vgroups; `status.rs`, `gauges.rs`, `alerts.rs` and
//! `connections.rs` say what goes on.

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

/// Why a dnode does not start. Every one is for the operator: exit code 2.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Another process holds the data directory.
    #[error("{0} is in use by another process")]
    InUse(String),
    /// The data directory was written by a newer version.
    #[error("{0}")]
    NewerFormat(String),
    /// A setting makes no sense.
    #[error("{0}")]
    Setting(String),
    /// Stored bytes fail their checksum.
    #[error("{0}")]
    Damaged(String),
    /// Reading or writing failed.
    #[error("{what}: {source}")]
    Io {
        /// What was tried, with the path.
        what: String,
        /// Why it failed.
        source: std::io::Error,
    },
    /// The metadata have lost their leader in the middle of the start.
    #[error("{0}")]
    NoLeader(String),
    /// The cluster does not take this dnode.
    #[error("{0}")]
    NotJoined(String),
}

/// Between two questions whether this dnode still belongs to its cluster, while nothing is heard of that.
const ASK_AGAIN: Duration = Duration::from_secs(5);

/// How long a stop waits for others to lead what this dnode led.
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
    /// Which replicas the files of the vnodes are of.
    occupants: occupants::Occupants,
    /// Vnodes that are being deleted: their scans may go on for long.
    leaving: Mutex<BTreeSet<VgroupId>>,
    /// One of them is gone.
    left: tokio::sync::Notify,
    /// Why a vnode that should be here is not open.
    broken: Mutex<BTreeMap<VgroupId, renewal::Fault>>,
    /// Vnodes that are made anew from their peers, and why.
    renewing: Mutex<BTreeMap<VgroupId, String>>,
    /// The incarnation of this process, half of the key of exactly-once writes.
    writer: AtomicU64,
    seq: AtomicU64,
    admission: admission::Admission,
    /// Vgroups that take no rows, to the knowledge of a write that waits for their splits, with their databases.
    pub(crate) splitting: Mutex<BTreeMap<VgroupId, DatabaseId>>,
    /// Who leads the vgroups that have no replica here.
    pub(crate) leaders: Leaders,
    /// How far near replicas must be to be read.
    pub(crate) read_marks: Marks,
    uids: RwLock<Arc<Uids>>,
    start_ms: i64,
    /// The index of the catalog when this process had brought it up to date.
    began: AtomicU64,
    tasks: Mutex<Vec<JoinHandle<()>>>,
    stop: watch::Sender<bool>,
    /// Whether the metadata have a leader.
    contact: contact::Contact,
    /// Why this dnode cannot go on.
    failure: watch::Sender<Option<String>>,
    pub(crate) compacts: compact::Compacts,
    /// What the other dnodes say of themselves.
    roster: roster::Roster,
    pub(crate) alerts: alerts::Alerts,
    clocks: clocks::Clocks,
    recovery: recovery::Recovery,
    /// After a loss of power: vgroups whose replica here waits for others, and for whom.
    awaited: Mutex<BTreeMap<VgroupId, Vec<Member>>>,
    /// The sessions of this process, if it serves any.
    sessions: OnceLock<Arc<dyn Connections>>,
    /// Held while vnodes are opened and closed.
    changing: tokio::sync::Mutex<()>,
    /// Keeps other processes out of the data directory.
    _lock: std::fs::File,
}

impl Node {
    /// Opens the data directory, or founds or joins a cluster with an empty one, and returns when the mnode group has a leader,
    /// the catalog is loaded and every vnode of this dnode is open.
    ///
    /// # Errors
    ///
    /// See [`StartError`].
    pub async fn start(world: World, settings: Settings) -> Result<Arc<Self>, StartError> {
        Self::start_telling(world, settings, Waiting::default()).await
    }

    /// The same; `waiting` tells meanwhile what it waits for. It may be dropped at any time: what is on the disk by then is whole.
    ///
    /// # Errors
    ///
    /// See [`StartError`].
    pub fn start_telling(
        world: World,
        settings: Settings,
        waiting: Waiting,
    ) -> BoxFuture<'static, Result<Arc<Self>, StartError>> {
        // An `async fn` is compiled in the crate that awaits it, and this one reaches all of Raft.
        Box::pin(start::start(world, settings, waiting))
    }

    /// The data plane, as sessions use it.
    #[must_use]
    pub fn plane(self: &Arc<Self>) -> Arc<dyn DataPlane> {
        Arc::new(Plane { node: self.clone() })
    }

    /// Returns when this dnode cannot go on: its log or its mnode replica has failed. Nothing acknowledged is lost; a
    /// new start recovers. Until then writes are refused.
    pub async fn failed(&self) -> String {
        let mut failure = self.failure.subscribe();
        let known = failure.wait_for(Option::is_some).await.map(|why| why.clone());
        known.ok().flatten().unwrap_or_else(|| "the dnode is gone".to_owned())
    }

    /// Returns when this dnode was dropped from its cluster, with what an operator may do: nothing here is of use any more.
    pub async fn dismissed(&self) -> String {
        let mut catalog = self.catalog.watch();
        loop {
            if let Some(why) = self.dropped() {
                return why;
            }
            // One that was away when it was dropped hears nothing of the catalog any more.
            if self.mnode.leader().is_none()
                && let Some(why) = self.told_dropped().await
            {
                return why;
            }
            // The catalog lives as long as this.
            let _ = tokio::time::timeout(ASK_AGAIN, catalog.changed()).await;
        }
    }

    /// Stops: refuses new proposals, hands over what it leads, completes the archives, flushes every vnode, syncs the log and leaves the
    /// clean-shutdown marker. What is not flushed within `deadline` is replayed from the log at the next start; nothing acknowledged is lost.
    ///
    /// # Errors
    ///
    /// If the log cannot be synced.
    pub fn shutdown(&self, deadline: Duration) -> BoxFuture<'_, std::io::Result<()>> {
        // Boxed for the same reason as the start.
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
            // Each ends at its next look at `stop`, after the flush that it may be in.
            if tokio::time::timeout_at(deadline, task).await.is_err() {
                tracing::warn!("background work goes on while the dnode stops");
            }
        }
        let replicas: Vec<Arc<Replica>> = self.replicas.read().values().cloned().collect();
        let flushes = replicas.iter().map(|replica| replica.flush());
        let flushes = tokio::time::timeout_at(deadline, futures::future::join_all(flushes));
        let (clean, ()) = tokio::join!(flushes, self.make_stop_cuts(deadline));
        match &clean {
            Ok(flushed) => {
                for error in flushed.iter().filter_map(|result| result.as_ref().err()) {
                    tracing::warn!(%error, "a vnode was not flushed; its log is replayed at the next start");
                }
            }
            Err(_) => tracing::warn!("not every vnode was flushed in time; the log is replayed at the next start"),
        }
        if let Err(error) = self.mnode.flushed().await {
            tracing::warn!(%error, "the catalog was not written; its log is replayed at the next start");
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

    /// Stops without a flush, a sync or a marker, as a process that dies.
    #[cfg(test)]
    pub(crate) async fn abandon(&self) {
        self.stopping.store(true, Ordering::Release);
        self.stop.send_replace(true);
        let tasks: Vec<JoinHandle<()>> = std::mem::take(&mut *self.tasks.lock());
        for task in tasks {
            task.await.expect("ends");
        }
        let replicas: Vec<Arc<Replica>> = self.replicas.read().values().cloned().collect();
        for replica in replicas {
            replica.stop().await;
        }
        self.stop_witnesses().await;
        self.mnode.stop().await;
        self.env.stop();
    }

    /// Groups of which the log holds something.
    #[cfg(test)]
    pub(crate) fn log_groups(&self) -> Vec<VgroupId> {
        self.wal.groups()
    }

    /// The newest catalog that is applied here.
    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        self.catalog.catalog()
    }

    /// The replica of the mnode group on this dnode.
    pub(crate) fn mnode(&self) -> &Group {
        &self.mnode
    }

    /// The replica of a vgroup on this dnode.
    pub(crate) fn replica(&self, vgroup: VgroupId) -> Option<Arc<Replica>> {
        self.replicas.read().get(&vgroup).cloned()
    }

    /// Who this dnode is; of cluster 0 before the cluster is founded.
    pub(crate) fn identity(&self) -> Identity {
        *self.identity.read()
    }

    /// Which dnode this is.
    pub(crate) fn dnode(&self) -> DnodeId {
        self.boot.dnode
    }

    /// The writer and its next number.
    pub(crate) fn next_seq(&self) -> (u128, u64) {
        let cluster = u128::from(self.catalog().cluster_id) << 64;
        let writer = cluster | u128::from(self.writer.load(Ordering::Acquire));
        (writer, self.seq.fetch_add(1, Ordering::Relaxed) + 1)
    }

    /// When to give up waiting for a leader, or for those that it waits for.
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + Duration::from_millis(self.settings.leader_wait_ms)
    }

    /// One step of DDL, if this dnode leads the mnode group: what it gave, and the index it stands at.
    pub(crate) async fn define(&self, change: CatalogChange) -> Result<(Result<Defined>, u64), Lost> {
        let proposed = self.mnode.propose(define::proposal(change, self.world.clock.now_ms())).await?;
        let (index, answer) = self.mnode.answer_to(proposed, self.deadline()).await?;
        Ok((define::defined(answer), index))
    }

    /// FLUSH or TRIM of one vnode of this dnode.
    pub(crate) async fn maintain(&self, vgroup: VgroupId, work: Maintenance) -> Result<()> {
        let Some(replica) = self.replica(vgroup) else { return Ok(()) };
        let deadline = self.deadline();
        let may_pass = |error: &Error| {
            error.state() == SqlState::CannotConnectNow && replica.group.running() && Instant::now() < deadline
        };
        loop {
            match self.maintain_once(&replica, work).await {
                // The leader changes, or a snapshot takes the vnode's place, which a flush of the leader may bring about.
                Err(error) if may_pass(&error) => tokio::time::sleep(Duration::from_millis(20)).await,
                done => return done,
            }
        }
    }

    async fn maintain_once(&self, replica: &Replica, work: Maintenance) -> Result<()> {
        if work == Maintenance::Trim {
            self.trim(replica).await?;
        }
        // What is deleted leaves the disk after the flush.
        replica.flush().await
    }

    /// Asks another dnode for something that it answers when it is done. 57P03 if it cannot be asked.
    pub(crate) async fn maintain_there(&self, catalog: &Catalog, dnode: DnodeId, request: Request) -> Result<()> {
        // The last leader that a replica heard of may have been dropped since.
        let Some(peer) = catalog.dnodes.get(&dnode) else {
            return Err(error!(CannotConnectNow, "dnode {} is not in the cluster", dnode.0));
        };
        match self.world.network.call(&peer.endpoint, request).await {
            Ok(Response::Maintained) => Ok(()),
            Ok(Response::Failed(refusal)) => Err(refusal.into()),
            Ok(other) => Err(Error::internal(format!("{} answered {other:?}", peer.endpoint))),
            Err(unreachable) => Err(error!(CannotConnectNow, "dnode {}: {unreachable}", dnode.0)),
        }
    }

    /// What this dnode holds in memory.
    #[must_use]
    pub fn memory(&self) -> MemoryUse {
        MemoryUse {
            memtables: self.env.memtables().held(),
            block_cache: self.env.block_cache_bytes(),
            headers: self.env.header_bytes(),
            log: self.wal.memory_bytes(),
        }
    }

    /// Waits until a write of `bytes` may be on its way to other dnodes, as it is until this is dropped.
    pub(crate) async fn passage(&self, bytes: u64) -> Option<SemaphorePermit<'_>> {
        self.admission.pass(bytes).await
    }

    /// Waits until the memtables have room for a write of `bytes` under the budget, which it has until it is dropped.
    ///
    /// # Errors
    ///
    /// 53200 at `deadline`.
    pub(crate) async fn room(&self, bytes: u64, deadline: Instant) -> Result<admission::Admitted<'_>> {
        self.admission.enter(self.env.memtables(), bytes, deadline).await
    }
}

/// Bytes that a dnode holds in memory, by what they are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUse {
    /// Rows that are not on disk yet.
    pub memtables: u64,
    /// The block cache, with RocksDB's write buffers and indices.
    pub block_cache: u64,
    /// Headers of blocks.
    pub headers: u64,
    /// Log entries.
    pub log: u64,
}
