//! Opens, initializes and deletes the vnodes of this dnode so that they match the catalog.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::StreamExt;
use model::catalog::{Catalog, Database, Replica as Place, Vgroup, is_recovered_from};
use model::options::FsyncPolicy;
use model::{DatabaseId, VgroupId};
use storage::Halt;
use storage::vnode::{Vnode, VnodeOptions};

use super::VnodeManager;
use super::replica_config::{column_options, vnode_options};
use super::replica_manifest::ManifestEntry;
use super::replica_rebuild::VnodeFault;
use super::witnesses::witness_vgroup;
use crate::clock::stamp_clock::StampClock;
use crate::context::raft_member;
use crate::local_storage::open_files::check_open_files;
use crate::raft::group::{Group, GroupParts};
use crate::raft::log_store::LogStore;
use crate::raft::snapshot_inbox::SnapshotInbox;
use crate::raft::types::Member;
use crate::unsynced_marker::UnsyncedMarker;
use crate::vgroup::{Replica, Shard, VnodeMachine};
use crate::world::{run_blocking, spawn_critical};

/// The time for which scans may keep a closed vnode in use before a warning is logged.
const SCAN_WARNING_DELAY: Duration = Duration::from_secs(60);

/// The timeout for a halted vnode's leader transfer to another voter.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// The most vnodes that open at once. Each takes a thread.
const CONCURRENT_OPENS_MAX: usize = 32;

impl VnodeManager {
    /// Opens and deletes vnodes and witnesses until those on this dnode match the catalog.
    pub(crate) async fn reconcile(self: &Arc<Self>) {
        let _changing = self.change_lock.lock().await;
        let catalog = self.context.catalog();

        let open = self.replicas();
        for replica in open {
            let placement = catalog.vgroups.get(&replica.id());
            let kept = placement.filter(|vgroup| {
                self.assigned_replica(&catalog, vgroup).is_some_and(|assigned| assigned.id == replica.group.replica)
            });
            match kept {
                Some(vgroup) => {
                    replica.set_epoch(vgroup.epoch);
                    self.apply_fsync_policy(&catalog, vgroup, &replica);
                }
                // Forced quorum recovery: reopen the same files under a new replica id.
                None if placement
                    .is_some_and(|vgroup| self.has_forced_successor(&catalog, vgroup, replica.group.replica)) =>
                {
                    self.reopen_replica(replica, None)
                }
                None => self.delete_replica(replica),
            }
        }

        let is_present = |id| self.replicas.read().contains_key(id) || self.closing.lock().contains(id);
        let missing = catalog.vgroups.values().filter(|vgroup| !is_present(&vgroup.id));
        let opening = missing.filter_map(|vgroup| {
            let assigned = self.assigned_replica(&catalog, vgroup)?;
            let database = catalog.database_by_id(vgroup.database)?;
            Some(self.open_or_record_fault(&catalog, database, vgroup, assigned.id))
        });
        let opening: Vec<_> = opening.collect();
        if !opening.is_empty() {
            self.storage.plan_file_share().await;
        }
        // If not all of them fit, each must see which files the previous ones have left.
        let concurrency = if self.storage.has_too_many_vnodes() { 1 } else { CONCURRENT_OPENS_MAX };
        futures::stream::iter(opening).buffer_unordered(concurrency).count().await;

        self.erase_unassigned_broken(&catalog).await;
        self.erase_abandoned_vnodes(&catalog).await;
        self.reconcile_witnesses(&catalog).await;
    }

    /// Removes the files of vnodes that could not be opened and are no longer assigned to this dnode.
    async fn erase_unassigned_broken(&self, catalog: &Catalog) {
        let is_needed = |id: &VgroupId| match witness_vgroup(*id) {
            Some(vgroup) => self.assigned_witness(catalog, vgroup).is_some(),
            None => self.needs_files(catalog, *id) || self.closing.lock().contains(id),
        };
        let unassigned: Vec<VgroupId> = self.broken.lock().keys().filter(|id| !is_needed(id)).copied().collect();
        for vgroup in unassigned {
            let erased = match witness_vgroup(vgroup) {
                Some(vgroup) => self.erase_witness(vgroup).await,
                None => self.erase_vnode(vgroup).await,
            };
            match erased {
                Ok(()) => drop(self.broken.lock().remove(&vgroup)),
                Err(error) => {
                    tracing::warn!(%vgroup, %error, "could not delete a dropped vnode; will retry at startup")
                }
            }
        }
    }

    /// Returns the replica of `vgroup` that the catalog assigns to this dnode, if any.
    pub(super) fn assigned_replica(&self, catalog: &Catalog, vgroup: &Vgroup) -> Option<Place> {
        catalog.replica_at(vgroup, self.context.dnode())
    }

    /// Returns whether a forced quorum recovery has given this dnode's replica a new id. `before` is the old id. If so,
    /// the replica's files must be reused and not deleted.
    fn has_forced_successor(&self, catalog: &Catalog, vgroup: &Vgroup, before: u64) -> bool {
        self.assigned_replica(catalog, vgroup).is_some_and(|assigned| is_recovered_from(assigned.id, before))
    }

    /// Returns whether the catalog assigns a vnode of this vgroup to this dnode, so that its files must be kept.
    /// Includes vgroups that a split or restore is still creating.
    pub(super) fn needs_files(&self, catalog: &Catalog, id: VgroupId) -> bool {
        let parts = catalog.pending_vgroups().filter(|part| part.id == id);
        catalog.vgroups.get(&id).into_iter().chain(parts).any(|vgroup| self.assigned_replica(catalog, vgroup).is_some())
    }

    /// Returns whether RESTORE VGROUP … ACCEPT DATA LOSS was run for a vgroup since this dnode started. An earlier
    /// statement does not count: a power failure since then may have lost data that the operator did not know about.
    pub(crate) fn is_loss_accepted(&self, vgroup: VgroupId) -> bool {
        let startup_index = self.context.startup_index.load(Ordering::Acquire);
        self.context
            .catalog()
            .work
            .accepted_losses
            .get(&vgroup)
            .is_some_and(|accepted_index| *accepted_index >= startup_index)
    }

    /// Records `replica` as the owner of a vgroup's local files, and deletes any files left by an earlier replica.
    /// Returns whether it is one of the vgroup's original members, which may initialize the Raft group.
    async fn claim_directory(&self, vgroup: &Vgroup, replica: u64) -> io::Result<bool> {
        // A vgroup created by a split has no founders. Its rows are already here or come from the other replicas.
        let founder = vgroup.epoch == 1 && vgroup.replicas.iter().any(|member| member.id == replica);
        match self.manifest.get(vgroup.id) {
            Some(entry) if entry.replica == replica => return Ok(entry.founder),
            // The files are taken over in a forced quorum recovery, when the vnode is opened.
            Some(entry) if is_recovered_from(replica, entry.replica) => return Ok(false),
            Some(_) => self.erase_vnode(vgroup.id).await?,
            // The vnode is new, or from a version that had no replica manifest and never moved replicas.
            None if founder => {}
            None if storage::vnode::exists(&self.vnode_directory(vgroup.id)) => {
                let place = self.vnode_directory(vgroup.id);
                return Err(Halt::corrupt(format!("{}: not listed in the replica manifest", place.display())).into());
            }
            None => self.erase_vnode(vgroup.id).await?,
        }
        self.manifest.put(vgroup.id, ManifestEntry { replica, founder })?;
        Ok(founder)
    }

    /// Completes a forced quorum recovery, which has given the surviving replica the new id `replica`. Makes that id
    /// the only voter and the owner of the existing files. Returns `false` if no such recovery is pending.
    async fn finish_quorum_recovery(
        &self,
        vgroup: VgroupId,
        replica: u64,
        store: &LogStore,
        shard: &Shard,
    ) -> io::Result<bool> {
        if !self.manifest.get(vgroup).is_some_and(|entry| is_recovered_from(replica, entry.replica)) {
            return Ok(false);
        }
        let member = Member { dnode: self.context.dnode(), endpoint: self.context.settings.endpoint.clone() };
        store.force_single_voter(replica, member, shard.vnode()?.applied()).await?;
        self.manifest.put(vgroup, ManifestEntry { replica, founder: false })?;
        tracing::warn!(%vgroup, "forced quorum recovery: this replica is now the only voter");
        Ok(true)
    }

    /// Applies the database's fsync policy to a replica, because ALTER DATABASE may have changed it.
    fn apply_fsync_policy(&self, catalog: &Catalog, vgroup: &Vgroup, replica: &Replica) {
        if let Some(database) = catalog.database_by_id(vgroup.database) {
            let policy = database.options.fsync_policy();
            match self.storage.boot.record_policy(policy) {
                Ok(()) => replica.group.store.set_policy(policy),
                Err(error) => tracing::error!(vgroup = %vgroup.id, %error, "could not apply the new WAL_LEVEL"),
            }
        }
    }

    async fn open_or_record_fault(&self, catalog: &Catalog, database: &Database, vgroup: &Vgroup, replica: u64) {
        match self.open_replica(catalog, database, vgroup, replica).await {
            Ok(opened) => {
                self.broken.lock().remove(&vgroup.id);
                self.replicas.write().insert(vgroup.id, opened.clone());
                // The catalog may have changed while the vnode was being opened.
                if let Some(database) = self.context.catalog().database_by_id(vgroup.database) {
                    opened.shard.column_options().set(column_options(database));
                    opened.shard.column_options().set_feature_level(self.context.catalog().level);
                }
                self.watch_flushes(&opened);
            }
            Err(error) => {
                let fault = VnodeFault::from(&error);
                let known = self.broken.lock().insert(vgroup.id, fault.clone());
                if known.is_none_or(|known| known.reason != fault.reason) {
                    tracing::error!(vgroup = %vgroup.id, database = database.name, %error, "could not open a vnode");
                }
            }
        }
    }

    /// Opens the vnode and starts its Raft replica.
    async fn open_replica(
        &self,
        catalog: &Catalog,
        database: &Database,
        vgroup: &Vgroup,
        replica: u64,
    ) -> io::Result<Arc<Replica>> {
        // The remaining files let somebody log in and drop a database.
        if self.storage.has_too_many_vnodes() {
            check_open_files(1).map_err(io::Error::other)?;
        }

        let directory = self.vnode_directory(vgroup.id);
        let policy = database.options.fsync_policy();
        let is_founder = self.claim_directory(vgroup, replica).await?;
        let store = LogStore::open(&self.storage.wal, vgroup.id, policy)?;
        // An empty vnode could be refilled only from a complete log, so opening one here would hide the loss.
        if let Some(purged) = store.log().state().purged
            && !storage::vnode::exists(&directory)
        {
            let place = format!("{} is missing, and its WAL was purged up to {purged}", directory.display());
            return Err(Halt::corrupt(place).into());
        }
        self.restore_vote(replica, &store).await?;
        self.resume_rebuild(vgroup.id);

        let log = Some(store.log().state());
        let options = VnodeOptions { log, ..vnode_options(&self.context.settings, database, vgroup) };
        let path = directory.clone();
        let env = self.storage.env.clone();
        let opened = run_blocking(move || Shard::open(path, options, env)).await;
        let shard = opened.map_err(io::Error::other)??;

        let may_have_lost_entries = self.storage.boot.check_unsynced(vgroup.id, policy, store.log())?;
        let is_sole_survivor = self.finish_quorum_recovery(vgroup.id, replica, &store, &shard).await?;
        let parts = GroupParts {
            id: vgroup.id,
            replica,
            store: store.with_reader_watermark(shard.reader_watermark()),
            machine: Arc::new(VnodeMachine::new(shard.clone())),
            network: self.context.world.network.clone(),
            // After a forced quorum recovery there is no other replica from which to recover unsynced entries.
            unsynced: UnsyncedMarker::load(
                self.storage.boot_files.clone(),
                replica,
                may_have_lost_entries && !is_sole_survivor,
            )?,
            inbox: SnapshotInbox::new(directory.with_extension("incoming"))?.with_space(self.storage.space.clone()),
        };
        let group = Group::start(parts, &self.context.settings).await?;
        if is_founder {
            let members = vgroup.replicas.iter().filter_map(|place| raft_member(catalog, place));
            let replicas_ahead = vgroup.vnodes().filter(|other| other.id > replica).count();
            group.bootstrap(members.collect::<BTreeMap<_, _>>(), replicas_ahead as u32).await?;
        }

        let clock = Arc::new(StampClock::new(&self.clock, database.id));
        let replica = Replica::new(group, shard, clock, self.context.uids.read().clone());
        replica.set_epoch(vgroup.epoch);
        Ok(replica)
    }

    /// Stops and deletes a vnode that is no longer assigned to this dnode. Does not wait, because scans may still be
    /// using it.
    fn delete_replica(self: &Arc<Self>, replica: Arc<Replica>) {
        let vgroup = replica.id();
        self.closing.lock().insert(vgroup);
        self.replicas.write().remove(&vgroup);
        self.compactions.stop_vgroup(vgroup);
        let manager = self.clone();
        self.context.spawn_to_completion("vnode deletion", async move {
            let vnode = close_replica(&replica).await;
            drop(replica);
            // Drop the log now, even if scans are still reading the files, so that it does not pin WAL segments.
            if let Err(error) = manager.drop_log(vgroup).await {
                tracing::warn!(%vgroup, %error, "could not delete the WAL of a dropped vnode; will retry at startup");
            }
            if !manager.wait_until_released(vgroup, &vnode).await {
                // The dnode is shutting down. The next start removes the files.
                return;
            }
            if let Err(error) = manager.erase_vnode(vgroup).await {
                tracing::warn!(%vgroup, %error, "could not delete a dropped vnode; will retry at startup");
            }
            manager.closing.lock().remove(&vgroup);
            // The vgroup may have been assigned to this dnode again in the meantime.
            manager.deletion_finished.notify_one();
        });
    }

    /// Closes a halted replica and reopens it in the background. It then recovers from its log, as after a restart.
    ///
    /// If reopening cannot help, pass the reason in `lost`. The replica then stays closed until it is rebuilt from its
    /// peers.
    pub(crate) fn reopen_replica(self: &Arc<Self>, replica: Arc<Replica>, lost: Option<String>) {
        let vgroup = replica.id();
        if !self.closing.lock().insert(vgroup) {
            return;
        }
        let manager = self.clone();
        self.context.spawn_to_completion("vnode reopening", async move {
            tracing::warn!(%vgroup, "closing and reopening a vnode");
            if let Some(successor) = replica.group.list_successors().into_keys().next() {
                // If the transfer fails, the group elects a leader as usual.
                let _ =
                    tokio::time::timeout(LEADER_TRANSFER_TIMEOUT, replica.group.transfer_leadership(successor)).await;
            }
            if manager.unregister_replica(&replica).await {
                let vnode = close_replica(&replica).await;
                drop(replica);
                if !manager.wait_until_released(vgroup, &vnode).await {
                    return;
                }
            }
            if let (Some(why), Some(fault)) = (&lost, manager.broken.lock().get_mut(&vgroup)) {
                *fault = VnodeFault::permanent(why.clone());
            }
            manager.closing.lock().remove(&vgroup);
            if lost.is_none() && !manager.context.stopping.load(Ordering::Acquire) {
                manager.reconcile().await;
            }
        });
    }

    /// Removes a halted replica from the open replicas. Returns `false` if it was already removed or replaced.
    async fn unregister_replica(&self, replica: &Arc<Replica>) -> bool {
        let _changing = self.change_lock.lock().await;
        let mut replicas = self.replicas.write();
        let vgroup = replica.id();
        if replicas.get(&vgroup).is_none_or(|current| !Arc::ptr_eq(current, replica)) {
            return false;
        }
        replicas.remove(&vgroup);
        self.broken.lock().insert(vgroup, VnodeFault::transient("the vnode halted and is reopening".to_owned()));
        true
    }

    /// Waits until the last reference to a closed vnode is dropped. Returns `false` if the dnode shuts down first.
    async fn wait_until_released(&self, vgroup: VgroupId, vnode: &Weak<Vnode>) -> bool {
        let released = async {
            let started_at = tokio::time::Instant::now();
            let mut has_warned = false;
            while vnode.strong_count() > 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
                if !has_warned && started_at.elapsed() > SCAN_WARNING_DELAY {
                    has_warned = true;
                    tracing::warn!(%vgroup, "still waiting for the scans of a closed vnode to finish");
                }
            }
        };
        vnode.strong_count() == 0 || self.context.unless_stopping(released).await.is_some()
    }

    /// Reconciles the vnodes whenever the catalog changes, until shutdown.
    pub(crate) async fn follow_catalog(self: Arc<Self>) {
        let mut catalog = self.context.catalog.watch();
        let mut reconciled = None;
        let mut level = None;
        let mut seen_databases: BTreeMap<DatabaseId, Arc<Database>> = BTreeMap::new();
        loop {
            // Most catalog changes affect neither the placement nor the sync policies, and need no reconciliation.
            let desired: (Vec<VgroupAssignment>, Vec<FsyncPolicy>) = {
                // The borrow is a read lock and must end here: `update_caller` reads the catalog too, and would
                // deadlock with a writer that arrives in between.
                let catalog = Arc::clone(&catalog.borrow_and_update());
                if level.replace(catalog.level) != Some(catalog.level) {
                    self.context.update_caller();
                }
                let policies = catalog.databases.values().map(|database| database.options.fsync_policy());
                let assigned_places = |vgroup: &Vgroup| {
                    [self.assigned_replica(&catalog, vgroup), self.assigned_witness(&catalog, vgroup.id)]
                };
                let assignments =
                    catalog.vgroups.values().map(|vgroup| (vgroup.id, vgroup.epoch, assigned_places(vgroup)));
                let parts = catalog.pending_vgroups().map(|part| (part.id, part.epoch, [None; 2]));
                (assignments.chain(parts).collect(), policies.collect())
            };
            if reconciled.as_ref() != Some(&desired) {
                self.reconcile().await;
                reconciled = Some(desired);
            }

            self.apply_column_options(&mut seen_databases);
            if let Some(why) = self.context.removal_reason() {
                tracing::error!(why, "stopping this dnode");
                self.context.failure.send_replace(Some(why));
            }

            // A finished deletion also needs a reconciliation, because a replica cannot open while its predecessor
            // closes.
            let change = async {
                tokio::select! {
                    biased;
                    Ok(()) = catalog.changed() => {}
                    () = self.deletion_finished.notified() => reconciled = None,
                }
            };
            if self.context.unless_stopping(change).await.is_none() {
                return;
            }
        }
    }

    /// Passes the feature level to all vnodes, and the column encoding options of each changed database to its vnodes.
    fn apply_column_options(&self, seen: &mut BTreeMap<DatabaseId, Arc<Database>>) {
        let catalog = self.context.catalog();
        for replica in self.replicas.read().values() {
            replica.shard.column_options().set_feature_level(catalog.level);
        }
        for database in catalog.databases.values() {
            if seen.get(&database.id).is_some_and(|known| Arc::ptr_eq(known, database)) {
                continue;
            }
            let options = column_options(database);
            for replica in database.vgroups.iter().filter_map(|vgroup| self.replica(*vgroup)) {
                replica.shard.column_options().set(options.clone());
            }
        }
        *seen = catalog.databases.values().map(|database| (database.id, Arc::clone(database))).collect();
    }

    /// Subscribes to the role changes and flushes of a replica. Every flush is followed by a purge of the log.
    fn watch_flushes(&self, replica: &Arc<Replica>) {
        let weak = Arc::downgrade(replica);
        let clock = self.context.world.clock.clone();
        replica.group.on_role_change(move || {
            let weak = weak.clone();
            let now = clock.now_ms();
            async move {
                if let Some(replica) = weak.upgrade() {
                    replica.group.record_role_change(now);
                }
            }
        });
        spawn_critical("log purge", forward_flushes(Arc::downgrade(replica)));
    }
}

/// Stops a replica and closes its vnode. Returns a weak reference to the vnode, which scans may still be using.
async fn close_replica(replica: &Replica) -> Weak<Vnode> {
    let vnode = replica.shard.vnode().map_or_else(|_| Weak::new(), |vnode| Arc::downgrade(&vnode));
    replica.stop().await;
    vnode
}

/// This dnode's assignment for one vgroup: the vgroup id, its epoch, and the vnode and the witness to host, if any.
type VgroupAssignment = (VgroupId, u64, [Option<Place>; 2]);

/// Notifies the Raft group of each flush until the replica is gone. Subscribes again when a snapshot replaces the
/// vnode.
async fn forward_flushes(replica: Weak<Replica>) {
    loop {
        let mut durable = {
            let Some(replica) = replica.upgrade() else { return };
            if !replica.group.is_running() {
                return;
            }
            replica.shard.vnode().ok().map(|vnode| vnode.watch_durable())
        };
        match &mut durable {
            Some(durable) => {
                while durable.changed().await.is_ok() {
                    let Some(replica) = replica.upgrade() else { return };
                    let group = Arc::clone(&replica.group);
                    drop(replica);
                    let index = durable.borrow_and_update().map_or(0, |position| position.index);
                    if group.purge_after_flush(index).await.is_err() {
                        return;
                    }
                }
            }
            None => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}
