//! Runs the witnesses on this dnode. A witness is a replica of a vgroup that votes but stores no rows.
//!
//! During a move, a dnode may have both a vnode and the witness of the same vgroup. A witness therefore has its own
//! group id in the WAL and in the replica manifest: see [`witness_log_id`].

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use model::VgroupId;
use model::catalog::{Catalog, Replica as Place};
use model::options::FsyncPolicy;
use model::plane::VnodeStatus;

use super::replica_manifest::ManifestEntry;
use super::replica_rebuild::VnodeFault;
use super::{PINNED_SEGMENTS_MAX, VnodeManager};
use crate::raft::group::{Group, GroupParts};
use crate::raft::log_store::LogStore;
use crate::raft::snapshot_inbox::SnapshotInbox;
use crate::unsynced_marker::UnsyncedMarker;
use crate::vgroup::witness::WitnessMachine;

/// The number of entries that a witness applies before it writes its state file and purges its log.
const FLUSH_ENTRIES: u64 = 4096;

/// The bit that is set in a vgroup id to form the WAL group id of its witness.
const WITNESS_BIT: u32 = 1 << 31;

/// A running witness: its Raft group and its state machine.
pub(crate) struct Witness {
    pub(crate) group: Arc<Group>,
    machine: WitnessMachine,
    start_ms: i64,
}

/// Returns the WAL group id of a vgroup's witness.
fn witness_log_id(vgroup: VgroupId) -> VgroupId {
    VgroupId(vgroup.0 | WITNESS_BIT)
}

/// Returns the vgroup of a witness, or `None` if `id` is not the WAL group id of a witness.
pub(super) fn witness_vgroup(id: VgroupId) -> Option<VgroupId> {
    (id.0 & WITNESS_BIT != 0).then_some(VgroupId(id.0 & !WITNESS_BIT))
}

/// Returns the vgroup that a WAL group id belongs to, whether the id is that of a vnode or of a witness.
pub(crate) fn vgroup_of_log(id: VgroupId) -> VgroupId {
    witness_vgroup(id).unwrap_or(id)
}

fn state_file_name(vgroup: VgroupId) -> String {
    format!("witness-{}", vgroup.0)
}

impl VnodeManager {
    /// Returns the witness of `vgroup` that the catalog assigns to this dnode, if any.
    pub(super) fn assigned_witness(&self, catalog: &Catalog, vgroup: VgroupId) -> Option<Place> {
        catalog.vgroups.get(&vgroup).and_then(|vgroup| catalog.witness_at(vgroup, self.context.dnode()))
    }

    /// Opens and deletes witnesses until those on this dnode match the catalog, and reopens any that have stopped.
    pub(super) async fn reconcile_witnesses(&self, catalog: &Catalog) {
        let open: Vec<(VgroupId, Arc<Witness>)> =
            self.witnesses.read().iter().map(|(vgroup, witness)| (*vgroup, witness.clone())).collect();
        for (vgroup, witness) in open {
            let is_assigned =
                self.assigned_witness(catalog, vgroup).is_some_and(|place| place.id == witness.group.replica);
            if is_assigned && witness.group.is_running() {
                continue;
            }
            self.witnesses.write().remove(&vgroup);
            witness.group.stop().await;
            if !is_assigned && let Err(error) = self.erase_witness(vgroup).await {
                tracing::warn!(%vgroup, %error, "could not delete a removed witness; will retry at startup");
            }
        }

        let assigned = catalog.vgroups.keys().filter_map(|id| Some((*id, self.assigned_witness(catalog, *id)?)));
        for (vgroup, place) in assigned {
            if self.witnesses.read().contains_key(&vgroup) {
                continue;
            }
            match self.open_witness(vgroup, place.id).await {
                Ok(witness) => {
                    self.broken.lock().remove(&witness_log_id(vgroup));
                    self.witnesses.write().insert(vgroup, Arc::new(witness));
                }
                Err(error) => {
                    let known = self.broken.lock().insert(witness_log_id(vgroup), VnodeFault::from(&error));
                    if known.is_none() {
                        tracing::error!(%vgroup, %error, "could not open a witness");
                    }
                }
            }
        }
    }

    async fn open_witness(&self, vgroup: VgroupId, replica: u64) -> io::Result<Witness> {
        let id = witness_log_id(vgroup);
        match self.manifest.get(id) {
            Some(entry) if entry.replica == replica => {}
            _ => {
                self.erase_witness(vgroup).await?;
                self.manifest.put(id, ManifestEntry { replica, founder: false })?;
            }
        }

        // Always sync, whatever the database's policy is. A witness's vote depends on its log, and it receives few
        // entries.
        let policy = FsyncPolicy::Always;
        let store = LogStore::open(&self.storage.wal, id, policy)?;
        self.restore_vote(replica, &store).await?;
        let machine = WitnessMachine::open(self.storage.boot_files.clone(), state_file_name(vgroup), store.clone())?;
        let may_have_lost_entries = self.storage.boot.check_unsynced(id, policy, store.log())?;
        let parts = GroupParts {
            id: vgroup,
            replica,
            store,
            machine: Arc::new(machine.clone()),
            network: self.context.world.network.clone(),
            unsynced: UnsyncedMarker::load(self.storage.boot_files.clone(), replica, may_have_lost_entries)?,
            inbox: SnapshotInbox::new(
                self.context.settings.data_dir.join("vnode").join(format!("{}.witness", vgroup.0)),
            )?,
        };
        let group = Group::start(parts, &self.context.settings).await?;
        let start_ms = self.context.world.clock.now_ms();
        group.record_role_change(start_ms);
        Ok(Witness { group, machine, start_ms })
    }

    /// Deletes a witness that is not open, including its entry in the replica manifest.
    pub(super) async fn erase_witness(&self, vgroup: VgroupId) -> io::Result<()> {
        self.reset_witness(vgroup).await?;
        self.manifest.remove(witness_log_id(vgroup))
    }

    /// Deletes the log and the state file of a witness that is not open.
    pub(super) async fn reset_witness(&self, vgroup: VgroupId) -> io::Result<()> {
        self.drop_log(witness_log_id(vgroup)).await?;
        match self.storage.boot_files.remove(&state_file_name(vgroup)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns this dnode's witness of a vgroup, if it has an open one.
    pub(crate) fn witness(&self, vgroup: VgroupId) -> Option<Arc<Witness>> {
        self.witnesses.read().get(&vgroup).cloned()
    }

    /// Returns the index of the last entry in the log of this dnode's witness of a vgroup.
    #[cfg(test)]
    pub(crate) fn witness_last_index(&self, vgroup: VgroupId) -> Option<u64> {
        self.witness(vgroup).and_then(|witness| witness.group.last_position()).map(|last| last.index)
    }

    /// Runs the periodic maintenance of witnesses. Reopens any witness that has stopped. Purges a witness's log if it
    /// is long or keeps too many WAL segments from being reused. Recovers any witness that may have lost unsynced
    /// entries.
    pub(crate) async fn maintain_witnesses(&self, pinning: &BTreeMap<VgroupId, u64>) {
        let witnesses: Vec<Arc<Witness>> = self.witnesses.read().values().cloned().collect();
        if witnesses.iter().any(|witness| !witness.group.is_running()) {
            let _changing = self.change_lock.lock().await;
            self.reconcile_witnesses(&self.context.catalog()).await;
        }
        for witness in witnesses {
            let vgroup = witness.group.id;
            let unstored = witness.machine.unsaved_entries();
            let pins_wal = pinning.get(&witness_log_id(vgroup)).is_some_and(|segments| *segments > PINNED_SEGMENTS_MAX);
            if (unstored >= FLUSH_ENTRIES || (unstored > 0 && pins_wal))
                && let Err(error) = witness.group.notify_flushed().await
            {
                tracing::warn!(%vgroup, %error, "could not purge the WAL of a witness");
            }
            let accepted = self.is_loss_accepted(vgroup);
            witness
                .group
                .recover_unsynced(&self.context.world.network, || self.context.replica_hosts(vgroup), accepted)
                .await;
        }
    }

    /// Stops all witnesses and returns the last position of each log.
    pub(crate) async fn stop_witnesses(&self) -> storage::files::boot::LastPositions {
        let witnesses = std::mem::take(&mut *self.witnesses.write());
        let mut lasts = storage::files::boot::LastPositions::new();
        for (vgroup, witness) in witnesses {
            witness.group.stop().await;
            lasts.insert(witness_log_id(vgroup), witness.group.last_position());
        }
        lasts
    }

    /// Returns the SHOW VNODES rows of this dnode's witnesses.
    pub(crate) fn witness_status(&self) -> Vec<VnodeStatus> {
        let status = |witness: &Arc<Witness>| VnodeStatus {
            dnode: self.context.dnode(),
            vgroup: witness.group.id,
            role: witness.group.role().to_owned(),
            role_ms: witness.group.role_ms(),
            start_ms: witness.start_ms,
            restored: true,
            tables: 0,
            memtable_rows: 0,
            disk_bytes: 0,
            applied: witness.group.last_position().map_or(0, |last| last.index),
            fault: None,
        };
        self.witnesses.read().values().map(status).collect()
    }
}
