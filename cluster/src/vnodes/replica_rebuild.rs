//! Rebuilds a replica whose files are lost or damaged from the other replicas of its vgroup.
//!
//! The files stay untouched until another replica leads that has every entry this one acknowledged. Otherwise the
//! damaged files may be the only copy, and an operator must decide. The rebuilt replica keeps its id, which requires
//! three precautions:
//! - It keeps its vote, so that it cannot vote twice in one term.
//! - It has lost entries that it acknowledged. It is therefore marked as unsynced, and grants no votes until it has
//!   caught up.
//! - Its old files are moved aside, and are deleted only when the new copy has caught up with the leader.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use model::VgroupId;
use model::catalog::is_witness;
use storage::Halt;
use storage::files::{read_small, write_durably};
use tokio::time::Instant;

use super::replica_manifest::ManifestEntry;
use super::witnesses::{vgroup_of_log, witness_vgroup};
use super::{VnodeManager, files};
use crate::peers::{Request, Response};
use crate::raft::log_store::LogStore;
use crate::raft::recovery_election::{RebuildSource, find_rebuild_source};
use crate::unsynced_marker::UnsyncedMarker;
use crate::world::run_blocking;

/// The extension of a damaged vnode's directory while the replica is being rebuilt.
pub(super) const DAMAGED_EXTENSION: &str = "damaged";

/// The interval between checks for rebuilds that can start or have finished.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The interval between attempts to open a vnode that failed to open. Its disk may have been freed or repaired since.
const REOPEN_INTERVAL: Duration = Duration::from_secs(30);

/// The reason why a vnode that is assigned to this dnode is unavailable.
#[derive(Clone, Debug)]
pub(crate) struct VnodeFault {
    pub(crate) reason: String,
    /// A hint for the operator: how the dnode will recover automatically, or what to do.
    pub(crate) hint: String,
    /// Whether the files are damaged or missing, so that reopening cannot succeed.
    pub(super) is_permanent: bool,
}

impl VnodeFault {
    /// Creates a transient fault, which a retry may resolve.
    pub(super) fn transient(why: String) -> Self {
        Self { reason: why, hint: "The dnode retries automatically".to_owned(), is_permanent: false }
    }

    /// Creates a permanent fault, which only a rebuild from other replicas can resolve.
    pub(super) fn permanent(why: String) -> Self {
        Self {
            reason: why,
            hint: "The replica will be rebuilt from the other replicas, if there are any".to_owned(),
            is_permanent: true,
        }
    }
}

impl From<&io::Error> for VnodeFault {
    fn from(error: &io::Error) -> Self {
        let halt = error.get_ref().and_then(|inner| inner.downcast_ref::<Halt>());
        let fault = if matches!(halt, Some(Halt::Corrupt { .. })) { Self::permanent } else { Self::transient };
        fault(error.to_string())
    }
}

impl VnodeManager {
    /// Rebuilds lost replicas and retries opening failed vnodes, until shutdown.
    pub(crate) async fn rebuild_lost_replicas(self: Arc<Self>) {
        let mut reconciled_at = Instant::now();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let lost: Vec<VgroupId> = {
                let broken = self.broken.lock();
                broken.iter().filter(|(_, fault)| fault.is_permanent).map(|(vgroup, _)| *vgroup).collect()
            };
            let mut has_new_rebuild = false;
            for vgroup in lost {
                match self.try_start_rebuild(vgroup).await {
                    Ok(has_started) => has_new_rebuild |= has_started,
                    Err(error) => tracing::warn!(%vgroup, %error, "could not start rebuilding a lost replica"),
                }
            }
            if has_new_rebuild || (reconciled_at.elapsed() > REOPEN_INTERVAL && !self.broken.lock().is_empty()) {
                self.reconcile().await;
                reconciled_at = Instant::now();
            }
            self.finish_rebuilds().await;
        }
    }

    /// Returns the reason why this dnode's replica of a vgroup is unavailable, if it is.
    pub(crate) fn vnode_fault(&self, vgroup: VgroupId) -> Option<VnodeFault> {
        self.broken.lock().get(&vgroup).cloned()
    }

    /// Records what the rebuild of a lost replica is waiting for, and logs it if it has changed.
    fn set_fault_hint(&self, vgroup: VgroupId, way_out: String) {
        if let Some(fault) = self.broken.lock().get_mut(&vgroup) {
            if fault.hint != way_out {
                tracing::info!(%vgroup, hint = way_out, "a lost replica cannot be rebuilt yet");
            }
            fault.hint = way_out;
        }
    }

    /// Starts rebuilding a damaged replica or witness: empties it, so that the leader sends the data again. Returns
    /// `false` if the rebuild must wait, for example for a leader with every entry that this replica acknowledged.
    async fn try_start_rebuild(&self, id: VgroupId) -> io::Result<bool> {
        #[cfg(test)]
        if crate::tests::simulation::rules::SafetyRule::LostReplicasAreRebuilt.is_broken() {
            return Ok(false);
        }

        let catalog = self.context.catalog();
        let vgroup = vgroup_of_log(id);
        let Some(placement) = catalog.vgroups.get(&vgroup) else { return Ok(false) };
        let assigned = if id == vgroup {
            self.assigned_replica(&catalog, placement)
        } else {
            self.assigned_witness(&catalog, vgroup)
        };
        let Some(replica) = assigned else { return Ok(false) };

        let mut others = self.context.replica_hosts(vgroup);
        others.remove(&replica.id);
        if others.keys().all(|replica| is_witness(*replica)) {
            let directory = self.vnode_directory(vgroup);
            self.set_fault_hint(
                id,
                format!(
                    "No other replica has this vgroup's rows, so its files are left in place. Restore a copy of the \
                     data directory that was made while the server was stopped, or drop the database. `marigraph \
                     inspect vnode {}` shows what can still be read",
                    directory.display()
                ),
            );
            return Ok(false);
        }

        // The replica is emptied only if a leader has everything that it acknowledged.
        let log = self.storage.wal.group(id).ok().map(|log| log.state());
        let Some(source) = find_rebuild_source(&self.context.world.network, vgroup, (replica.id, log), &others).await?
        else {
            self.set_fault_hint(
                id,
                "The replica will be rebuilt once the vgroup has a leader with all its rows".to_owned(),
            );
            return Ok(false);
        };
        if !is_witness(replica.id) && !self.has_space_for_rebuild(&source, vgroup).await? {
            return Ok(false);
        }

        // The replica may have been reopened or dropped while the peers were asked, so check again under the lock.
        let _changing = self.change_lock.lock().await;
        let permanent_fault = self.vnode_fault(id).filter(|fault| fault.is_permanent);
        let Some(fault) = permanent_fault.filter(|_| !self.closing.lock().contains(&id)) else { return Ok(false) };
        tracing::warn!(%vgroup, leader = source.endpoint, why = fault.reason, "rebuilding a lost replica");
        self.reset_replica(id, replica.id, &source).await?;
        if !is_witness(replica.id) {
            self.rebuilding.lock().insert(id, fault.reason);
        }
        Ok(true)
    }

    /// Returns whether the disk has space for a new copy next to the damaged files.
    async fn has_space_for_rebuild(&self, source: &RebuildSource, vgroup: VgroupId) -> io::Result<bool> {
        let needed = match self.context.world.network.call(&source.endpoint, Request::Status).await {
            Ok(Response::Status(status)) => {
                let vnodes = status.vnodes.iter().filter(|vnode| vnode.vgroup == vgroup);
                vnodes.map(|vnode| vnode.disk_bytes).max().unwrap_or(0)
            }
            _ => 0,
        };
        let free = self.context.world.disk.free_bytes(&self.context.settings.data_dir)?;
        if needed > free {
            let needed = needed >> 20;
            let free = free >> 20;
            let directory = self.vnode_directory(vgroup);
            self.set_fault_hint(
                vgroup,
                format!(
                    "Rebuilding the replica needs {needed} MiB of disk space, but only {free} MiB are free. Free some \
                     space, or remove the damaged files in {}",
                    directory.display()
                ),
            );
        }
        Ok(needed <= free)
    }

    /// Empties a damaged replica for a rebuild. First bars the replica from voting until it has caught up, and saves
    /// its Raft vote. Then moves its files aside and drops its log.
    ///
    /// A crash partway through is safe. The replica still fails to open afterwards, so the reset runs again.
    async fn reset_replica(&self, id: VgroupId, replica: u64, heir: &RebuildSource) -> io::Result<()> {
        UnsyncedMarker::load(self.storage.boot_files.clone(), replica, true)?;
        if let Some(vote) = &heir.vote {
            let bytes = [&crc32c::crc32c(vote).to_le_bytes()[..], vote].concat();
            write_durably(self.storage.boot_files.as_ref(), &vote_file_name(replica), &bytes)?;
        }
        if let Some(vgroup) = witness_vgroup(id) {
            return self.reset_witness(vgroup).await;
        }
        // The rebuilt replica must get its first entries from the leader, so it is not a founder.
        self.manifest.put(id, ManifestEntry { replica, founder: false })?;
        let directory = self.vnode_directory(id);
        run_blocking(move || quarantine_directory(&directory)).await.map_err(io::Error::other)??;
        self.drop_log(id).await
    }

    /// Restores the saved vote of a replica into its log after the log was reset.
    pub(super) async fn restore_vote(&self, replica: u64, store: &LogStore) -> io::Result<()> {
        let name = vote_file_name(replica);
        let Some(bytes) = read_small(self.storage.boot_files.as_ref(), &name)? else { return Ok(()) };
        if store.log().state().vote.is_none() {
            let kept =
                bytes.split_first_chunk::<4>().filter(|(sum, vote)| u32::from_le_bytes(**sum) == crc32c::crc32c(vote));
            let (_, vote) = kept.ok_or_else(|| Halt::corrupt(format!("the file {name:?}")))?;
            store.save_encoded_vote(vote.to_vec().into()).await?;
        }
        self.storage.boot_files.remove(&name)
    }

    /// Finishes the rebuilds of replicas that have caught up, by deleting their damaged files.
    async fn finish_rebuilds(&self) {
        let renewing: Vec<VgroupId> = self.rebuilding.lock().keys().copied().collect();
        for vgroup in renewing {
            let Some(replica) =
                self.replica(vgroup).filter(|replica| replica.group.is_running() && !replica.group.is_unsynced())
            else {
                continue;
            };
            let aside = self.vnode_directory(vgroup).with_extension(DAMAGED_EXTENSION);
            let removed = run_blocking(move || files::remove_directory(&aside)).await;
            match removed.map_err(io::Error::other).flatten() {
                Ok(()) => {
                    self.rebuilding.lock().remove(&vgroup);
                    tracing::info!(%vgroup, replica = replica.group.replica, "finished rebuilding a replica");
                }
                Err(error) => tracing::warn!(%vgroup, %error, "could not delete a rebuilt replica's damaged files"),
            }
        }
    }

    /// Resumes tracking a rebuild that an earlier run of this dnode started, if its damaged files still exist.
    pub(super) fn resume_rebuild(&self, vgroup: VgroupId) {
        let aside = self.vnode_directory(vgroup).with_extension(DAMAGED_EXTENSION);
        if aside.exists() {
            let why = format!("its damaged files were moved to {}", aside.display());
            self.rebuilding.lock().entry(vgroup).or_insert(why);
        }
    }

    /// Returns all unhealthy vnodes of this dnode, each with the reason.
    pub(crate) fn vnode_faults(&self) -> BTreeMap<VgroupId, String> {
        let anew = |why: &String| format!("the replica is being rebuilt from the other replicas: {why}");
        let mut faults: BTreeMap<_, _> = self.rebuilding.lock().iter().map(|(id, why)| (*id, anew(why))).collect();
        let stopped = |replica: &Arc<crate::vgroup::Replica>| Some((replica.id(), replica.stop_reason()?));
        faults.extend(self.replicas.read().values().filter_map(stopped));
        let broken = |(id, fault): (&VgroupId, &VnodeFault)| (*id, format!("{}. {}", fault.reason, fault.hint));
        faults.extend(self.broken.lock().iter().map(broken));
        faults
    }
}

/// Returns the name of the file that preserves a replica's vote while its log is reset.
fn vote_file_name(replica: u64) -> String {
    format!("vote-{replica}")
}

/// Renames a damaged vnode's directory, to keep its files until the rebuild is done. If an earlier attempt has already
/// done so, `directory` holds only an incomplete rebuild and is deleted instead.
fn quarantine_directory(directory: &Path) -> io::Result<()> {
    let aside: PathBuf = directory.with_extension(DAMAGED_EXTENSION);
    if aside.exists() {
        files::remove_directory(directory)?;
    } else if directory.exists() {
        std::fs::rename(directory, &aside)?;
    }
    match directory.parent() {
        Some(parent) => std::fs::File::open(parent)?.sync_all(),
        None => Ok(()),
    }
}
