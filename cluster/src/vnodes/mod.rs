//! Manages the vnodes and witnesses of this dnode. Start reading at [`VnodeManager::reconcile`].

mod catch_up;
pub(crate) mod compaction;
pub(crate) mod files;
mod follower_read;
mod heartbeats;
pub(crate) mod log_retention;
mod reconcile;
pub(crate) mod replica_config;
pub(crate) mod replica_manifest;
mod replica_rebuild;
pub(crate) mod scratch;
pub(crate) mod witnesses;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::{Result, VgroupId, error};
use parking_lot::{Mutex, RwLock};

use crate::clock::ClusterClock;
use crate::context::DnodeContext;
use crate::local_storage::LocalStorage;
use crate::raft::types::Member;
use crate::vgroup::Replica;
use compaction::CompactionRegistry;
use replica_manifest::ReplicaManifest;
use replica_rebuild::VnodeFault;
use witnesses::Witness;

/// A vgroup is flushed once it pins more than this many WAL segments. A pinned segment cannot be reused, because the
/// vgroup still needs entries in it.
pub(crate) const PINNED_SEGMENTS_MAX: u64 = 16;

/// Owns the vnodes and witnesses of this dnode, and keeps them in line with the catalog.
pub(crate) struct VnodeManager {
    replicas: RwLock<BTreeMap<VgroupId, Arc<Replica>>>,
    witnesses: RwLock<BTreeMap<VgroupId, Arc<Witness>>>,
    /// The replica manifest, which records the replica that each vnode's files belong to.
    manifest: ReplicaManifest,
    /// Vnodes that are being closed or deleted. Their scans may keep them open for a long time.
    closing: Mutex<BTreeSet<VgroupId>>,
    /// Notified when the deletion of a vnode has finished.
    deletion_finished: tokio::sync::Notify,
    /// The reason why each vnode that should be on this dnode is not open.
    broken: Mutex<BTreeMap<VgroupId, VnodeFault>>,
    /// Vnodes that are being rebuilt from their peers, with the reason.
    rebuilding: Mutex<BTreeMap<VgroupId, String>>,
    /// Vgroups whose local replica is waiting for other replicas after a power loss, with the replicas that it waits
    /// for.
    awaited: Mutex<BTreeMap<VgroupId, Vec<Member>>>,
    pub(crate) compactions: CompactionRegistry,
    /// Held while vnodes are opened and closed.
    change_lock: tokio::sync::Mutex<()>,
    clock: Arc<ClusterClock>,
    storage: Arc<LocalStorage>,
    context: Arc<DnodeContext>,
}

impl VnodeManager {
    pub(crate) fn new(
        context: &Arc<DnodeContext>,
        storage: &Arc<LocalStorage>,
        clock: &Arc<ClusterClock>,
        occupants: ReplicaManifest,
    ) -> Arc<Self> {
        Arc::new(Self {
            replicas: RwLock::default(),
            witnesses: RwLock::default(),
            manifest: occupants,
            closing: Mutex::default(),
            deletion_finished: tokio::sync::Notify::default(),
            broken: Mutex::default(),
            rebuilding: Mutex::default(),
            awaited: Mutex::default(),
            compactions: CompactionRegistry::default(),
            change_lock: tokio::sync::Mutex::default(),
            clock: Arc::clone(clock),
            storage: Arc::clone(storage),
            context: Arc::clone(context),
        })
    }

    /// Returns this dnode's replica of a vgroup, if it has an open one.
    pub(crate) fn replica(&self, vgroup: VgroupId) -> Option<Arc<Replica>> {
        self.replicas.read().get(&vgroup).cloned()
    }

    /// Returns this dnode's replica of a vgroup. Fails with 57P03 if it has no open one.
    pub(crate) fn require_replica(&self, vgroup: VgroupId) -> Result<Arc<Replica>> {
        self.replica(vgroup).ok_or_else(|| {
            error!(CannotConnectNow, "vgroup {} is not open on dnode {}", vgroup.0, self.context.dnode().0)
        })
    }

    /// Returns the open replicas of this dnode, ordered by vgroup.
    pub(crate) fn replicas(&self) -> Vec<Arc<Replica>> {
        self.replicas.read().values().cloned().collect()
    }

    /// Returns the vgroups whose vnode or witness belongs on this dnode but is not open.
    pub(crate) fn broken_vgroups(&self) -> Vec<VgroupId> {
        self.broken.lock().keys().copied().collect()
    }

    /// Returns the vgroups that wait for unreachable replicas after a power loss, with those replicas.
    pub(crate) fn awaited_replicas(&self) -> BTreeMap<VgroupId, Vec<Member>> {
        self.awaited.lock().clone()
    }

    /// Records which replicas each vgroup waits for after a power loss, so that an alert can name them.
    pub(crate) fn set_awaited_replicas(&self, awaited: BTreeMap<VgroupId, Vec<Member>>) {
        *self.awaited.lock() = awaited;
    }

    /// Keeps vnodes from being opened or closed until the guard is dropped.
    pub(crate) async fn lock_changes(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.change_lock.lock().await
    }
}
