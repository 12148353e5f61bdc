//! Opens, initializes and deletes the vnodes of this dnode so that they match the catalog.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use model::catalog::{Catalog, Database, Replica as Place, Vgroup, outlives};
use model::options::FsyncPolicy;
use model::{DatabaseId, VgroupId};
use storage::Halt;
use storage::vnode::{Vnode, VnodeOptions};

use super::Node;
use super::occupants::Occupant;
use super::place::{column_options, member, vnode_options};
use super::renewal::{DAMAGED, Fault};
use super::splitter::COPY;
use super::witnesses::witnessed;
use crate::raft::group::{Group, Parts};
use crate::raft::inbox::Inbox;
use crate::raft::log_store::LogStore;
use crate::raft::types::Member;
use crate::suspect::Suspicion;
use crate::vgroup::{Machine, Replica, Shard};
use crate::world::blocking;

/// The time for which scans may keep a closed vnode in use before a warning is logged.
const SCANS_WAIT: Duration = Duration::from_secs(60);

/// The number of attempts to remove a dropped vnode's directory while its files are still being closed.
const REMOVALS_MAX: usize = 100;

/// The timeout for a halted vnode's leader transfer to another voter.
const HAND_OVER_MAX: Duration = Duration::from_secs(1);

impl Node {
    /// Starts the background tasks, which run until shutdown.
    pub(super) fn run(self: &Arc<Self>) {
        self.space.wait(true);
        let mut tasks = self.tasks.lock();
        tasks.push(tokio::spawn(super::space::run(self.clone())));
        tasks.push(tokio::spawn(follow(self.clone())));
        tasks.push(tokio::spawn(super::background::run(self.clone())));
        tasks.push(tokio::spawn(super::contact::run(self.clone())));
        tasks.push(tokio::spawn(super::members::run(self.clone())));
        tasks.push(tokio::spawn(super::mover::run(self.clone())));
        tasks.push(tokio::spawn(super::quiet::run(self.clone())));
        tasks.push(tokio::spawn(super::recovery::run(self.clone())));
        tasks.push(tokio::spawn(super::renewal::run(self.clone())));
        tasks.push(tokio::spawn(super::roster::run(self.clone())));
    }

    /// Opens and deletes vnodes and witnesses until those on this dnode match the catalog.
    pub(super) async fn reconcile(self: &Arc<Self>) {
        let _changing = self.changing.lock().await;
        let catalog = self.catalog();
        let open: Vec<Arc<Replica>> = self.replicas.read().values().cloned().collect();
        for replica in open {
            let own = catalog.vgroups.get(&replica.id());
            let kept = own.filter(|of| self.wanted(&catalog, of).is_some_and(|own| own.id == replica.group.replica));
            match kept {
                Some(vgroup) => {
                    replica.follow_epoch(vgroup.epoch);
                    self.follow_options(&catalog, vgroup, &replica);
                }
                // Forced quorum recovery: reopen the same files under a new replica id.
                None if own.is_some_and(|of| self.outlives(&catalog, of, replica.group.replica)) => {
                    self.revive(replica, None)
                }
                None => self.delete(replica),
            }
        }
        let here = |id| self.replicas.read().contains_key(id) || self.leaving.lock().contains(id);
        let missing = catalog.vgroups.values().filter(|vgroup| !here(&vgroup.id));
        let opening = missing.filter_map(|vgroup| {
            let own = self.wanted(&catalog, vgroup)?;
            let database = catalog.database_by_id(vgroup.database)?;
            Some(self.open_or_note(&catalog, database, vgroup, own.id))
        });
        futures::future::join_all(opening.collect::<Vec<_>>()).await;
        self.forget_broken(&catalog).await;
        self.erase_parts(&catalog).await;
        self.reconcile_witnesses(&catalog).await;
    }

    /// Removes the files of vnodes that could not be opened and are no longer assigned to this dnode.
    async fn forget_broken(&self, catalog: &Catalog) {
        let wanted = |id: &VgroupId| match witnessed(*id) {
            Some(vgroup) => self.wanted_witness(catalog, vgroup).is_some(),
            None => self.keeps(catalog, *id) || self.leaving.lock().contains(id),
        };
        let gone: Vec<VgroupId> = self.broken.lock().keys().filter(|id| !wanted(id)).copied().collect();
        for vgroup in gone {
            let erased = match witnessed(vgroup) {
                Some(vgroup) => self.erase_witness(vgroup).await,
                None => self.erase(vgroup).await,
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
    pub(super) fn wanted(&self, catalog: &Catalog, vgroup: &Vgroup) -> Option<Place> {
        catalog.replica_at(vgroup, self.dnode())
    }

    /// Returns whether the replica assigned to this dnode succeeds replica `before` after a forced quorum recovery.
    fn outlives(&self, catalog: &Catalog, vgroup: &Vgroup, before: u64) -> bool {
        self.wanted(catalog, vgroup).is_some_and(|own| outlives(own.id, before))
    }

    /// Returns whether this dnode must keep the files of a vgroup, which either exists or is being created by a split.
    pub(super) fn keeps(&self, catalog: &Catalog, id: VgroupId) -> bool {
        let parts = catalog.parts().filter(|part| part.id == id);
        catalog.vgroups.get(&id).into_iter().chain(parts).any(|vgroup| self.wanted(catalog, vgroup).is_some())
    }

    /// Returns whether an operator has accepted data loss in a vgroup since this dnode started. An acceptance from
    /// before the last power loss does not count.
    pub(super) fn accepts_loss(&self, vgroup: VgroupId) -> bool {
        let began = self.began.load(Ordering::Acquire);
        self.catalog().work.accepted_losses.get(&vgroup).is_some_and(|said| *said >= began)
    }

    /// Returns the current and the target replicas of a vgroup, with their dnodes.
    pub(crate) fn carriers(&self, vgroup: VgroupId) -> BTreeMap<u64, Member> {
        let catalog = self.catalog();
        let Some(own) = catalog.vgroups.get(&vgroup) else { return BTreeMap::new() };
        let places = own.replicas.iter().chain(catalog.target(own));
        places.filter_map(|place| member(&catalog, place)).collect()
    }

    /// Ensures that the local files of a vgroup belong to `replica`, and deletes those of any other replica. Returns
    /// whether the replica may write the first log entry of its group.
    async fn settle_in(&self, vgroup: &Vgroup, replica: u64) -> io::Result<bool> {
        // A vgroup created by a split has no founders. Its rows are already here or come from the other replicas.
        let founder = vgroup.epoch == 1 && vgroup.replicas.iter().any(|own| own.id == replica);
        match self.occupants.get(vgroup.id) {
            Some(own) if own.replica == replica => return Ok(own.founder),
            // The files are taken over in a forced quorum recovery, when the vnode is opened.
            Some(own) if outlives(replica, own.replica) => return Ok(false),
            Some(_) => self.erase(vgroup.id).await?,
            // The vnode is new, or from a version that had no replica manifest and never moved replicas.
            None if founder => {}
            None if storage::vnode::exists(&self.vnode_directory(vgroup.id)) => {
                let place = self.vnode_directory(vgroup.id);
                return Err(Halt::corrupt(format!("{}: not listed in the replica manifest", place.display())).into());
            }
            None => self.erase(vgroup.id).await?,
        }
        self.occupants.put(vgroup.id, Occupant { replica, founder })?;
        Ok(founder)
    }

    /// Completes a forced quorum recovery: takes over the files of the predecessor of `replica`, and makes `replica`
    /// the only member of its group. Returns whether there was a predecessor.
    async fn go_on_alone(&self, vgroup: VgroupId, replica: u64, store: &LogStore, shard: &Shard) -> io::Result<bool> {
        if !self.occupants.get(vgroup).is_some_and(|own| outlives(replica, own.replica)) {
            return Ok(false);
        }
        let own = Member { dnode: self.dnode(), endpoint: self.settings.endpoint.clone() };
        store.leave_to(replica, own, shard.vnode()?.applied()).await?;
        self.occupants.put(vgroup, Occupant { replica, founder: false })?;
        tracing::warn!(%vgroup, "forced quorum recovery: this replica is now the only voter");
        Ok(true)
    }

    /// Applies the database's fsync policy to a replica, because ALTER DATABASE may have changed it.
    fn follow_options(&self, catalog: &Catalog, vgroup: &Vgroup, replica: &Replica) {
        if let Some(database) = catalog.database_by_id(vgroup.database) {
            let policy = database.options.fsync_policy();
            match self.boot.note(policy) {
                Ok(()) => replica.group.store.set_policy(policy),
                Err(error) => tracing::error!(vgroup = %vgroup.id, %error, "could not apply the new WAL_LEVEL"),
            }
        }
    }

    async fn open_or_note(self: &Arc<Self>, catalog: &Catalog, database: &Database, vgroup: &Vgroup, replica: u64) {
        match self.open(catalog, database, vgroup, replica).await {
            Ok(opened) => {
                self.broken.lock().remove(&vgroup.id);
                self.replicas.write().insert(vgroup.id, opened.clone());
                // The catalog may have changed while the vnode was being opened.
                if let Some(database) = self.catalog().database_by_id(vgroup.database) {
                    opened.shard.columns().set(column_options(database));
                }
                super::background::watch_flushes(self, &opened);
            }
            Err(error) => {
                let fault = Fault::from(&error);
                let known = self.broken.lock().insert(vgroup.id, fault.clone());
                if known.is_none_or(|known| known.why != fault.why) {
                    tracing::error!(vgroup = %vgroup.id, database = database.name, %error, "could not open a vnode");
                }
            }
        }
    }

    /// Opens the vnode and starts its Raft replica.
    async fn open(
        self: &Arc<Self>,
        catalog: &Catalog,
        database: &Database,
        vgroup: &Vgroup,
        replica: u64,
    ) -> io::Result<Arc<Replica>> {
        let directory = self.vnode_directory(vgroup.id);
        let policy = database.options.fsync_policy();
        let founder = self.settle_in(vgroup, replica).await?;
        let store = LogStore::open(&self.wal, vgroup.id, policy)?;
        if let Some(purged) = store.log().state().purged
            && !storage::vnode::exists(&directory)
        {
            let place = format!("{} is missing, and its WAL was purged up to {purged}", directory.display());
            return Err(Halt::corrupt(place).into());
        }
        self.restore_vote(replica, &store).await?;
        self.remember_renewal(vgroup.id);
        let log = Some(store.log().state());
        let options = VnodeOptions { log, ..vnode_options(&self.settings, database, vgroup) };
        let (path, env) = (directory.clone(), self.env.clone());
        let opened = blocking(move || Shard::open(path, options, env)).await;
        let shard = opened.map_err(io::Error::other)??;
        let doubtful = self.boot.doubtful(vgroup.id, policy, store.log())?;
        let alone = self.go_on_alone(vgroup.id, replica, &store, &shard).await?;
        let parts = Parts {
            id: vgroup.id,
            replica,
            store: store.keeping(shard.floor()),
            machine: Arc::new(Machine::new(shard.clone())),
            network: self.world.network.clone(),
            // After a forced quorum recovery there is no other replica from which to recover unsynced entries.
            suspicion: Suspicion::load(self.marks.clone(), replica, doubtful && !alone)?,
            inbox: Inbox::new(directory.with_extension("incoming"))?,
        };
        let group = Group::start(parts, &self.settings).await?;
        if founder {
            let members = vgroup.replicas.iter().filter_map(|place| member(catalog, place));
            let before = vgroup.vnodes().filter(|other| other.id > replica).count();
            group.found(members.collect::<BTreeMap<_, _>>(), before as u32).await?;
        }
        let clock = Arc::new(super::stamp_clock::StampClock::new(self, database.id));
        let replica = Replica::new(group, shard, clock, self.uids.read().clone());
        replica.follow_epoch(vgroup.epoch);
        Ok(replica)
    }

    /// Stops and deletes a vnode that is no longer assigned to this dnode. Does not wait, because scans may still be
    /// using it.
    fn delete(self: &Arc<Self>, replica: Arc<Replica>) {
        let vgroup = replica.id();
        self.leaving.lock().insert(vgroup);
        self.replicas.write().remove(&vgroup);
        self.compacts.leave(vgroup);
        let node = self.clone();
        self.spawn(async move {
            let vnode = close(&replica).await;
            drop(replica);
            // Drop the log now, even if scans are still reading the files, so that it does not pin WAL segments.
            if let Err(error) = node.drop_log(vgroup).await {
                tracing::warn!(%vgroup, %error, "could not delete the WAL of a dropped vnode; will retry at startup");
            }
            if !node.released(vgroup, &vnode).await {
                // The dnode is shutting down. The next start removes the files.
                return;
            }
            if let Err(error) = node.erase(vgroup).await {
                tracing::warn!(%vgroup, %error, "could not delete a dropped vnode; will retry at startup");
            }
            node.leaving.lock().remove(&vgroup);
            // The vgroup may have been assigned to this dnode again in the meantime.
            node.left.notify_one();
        });
    }

    /// Closes a halted replica and reopens it in the background, so that it recovers from its log as after a restart.
    /// If `lost` gives a permanent reason, the replica stays closed until it is rebuilt from its peers.
    pub(super) fn revive(self: &Arc<Self>, replica: Arc<Replica>, lost: Option<String>) {
        let vgroup = replica.id();
        if !self.leaving.lock().insert(vgroup) {
            return;
        }
        let node = self.clone();
        self.spawn(async move {
            tracing::warn!(%vgroup, "closing and reopening a vnode");
            replica.group.hand_over(HAND_OVER_MAX).await;
            if node.take_out(&replica).await {
                let vnode = close(&replica).await;
                drop(replica);
                if !node.released(vgroup, &vnode).await {
                    return;
                }
            }
            if let (Some(why), Some(fault)) = (&lost, node.broken.lock().get_mut(&vgroup)) {
                *fault = Fault::lost(why.clone());
            }
            node.leaving.lock().remove(&vgroup);
            if lost.is_none() && !node.stopping.load(Ordering::Acquire) {
                node.reconcile().await;
            }
        });
    }

    /// Removes a halted replica from the open replicas. Returns `false` if it was already removed or replaced.
    async fn take_out(&self, replica: &Arc<Replica>) -> bool {
        let _changing = self.changing.lock().await;
        let mut replicas = self.replicas.write();
        let vgroup = replica.id();
        if replicas.get(&vgroup).is_none_or(|current| !Arc::ptr_eq(current, replica)) {
            return false;
        }
        replicas.remove(&vgroup);
        self.broken.lock().insert(vgroup, Fault::passing("the vnode halted and is reopening".to_owned()));
        true
    }

    /// Waits until the last reference to a closed vnode is dropped. Returns `false` if the dnode shuts down first.
    async fn released(&self, vgroup: VgroupId, vnode: &Weak<Vnode>) -> bool {
        let mut stop = self.stop.subscribe();
        let released = async {
            let begun = tokio::time::Instant::now();
            let mut told = false;
            while vnode.strong_count() > 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
                if !told && begun.elapsed() > SCANS_WAIT {
                    told = true;
                    tracing::warn!(%vgroup, "still waiting for the scans of a closed vnode to finish");
                }
            }
        };
        tokio::select! {
            biased;
            () = released => true,
            _ = stop.wait_for(|stop| *stop) => false,
        }
    }

    /// Spawns a task that shutdown waits for.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.tasks.lock();
        tasks.retain(|task| !task.is_finished());
        tasks.push(tokio::spawn(task));
    }

    /// Removes the files and the log of a vnode that is not open.
    pub(super) async fn erase(&self, vgroup: VgroupId) -> io::Result<()> {
        let directory = self.vnode_directory(vgroup);
        let all = [directory.with_extension(COPY), directory.with_extension(DAMAGED), directory];
        let removed = blocking(move || all.iter().try_for_each(|directory| remove(directory)));
        removed.await.map_err(io::Error::other)??;
        self.renewing.lock().remove(&vgroup);
        self.drop_log(vgroup).await?;
        self.occupants.remove(vgroup)
    }

    /// Drops the WAL records of a group that is not open.
    pub(super) async fn drop_log(&self, vgroup: VgroupId) -> io::Result<()> {
        let (done, dropped) = tokio::sync::oneshot::channel();
        self.wal.drop_group(vgroup, Box::new(move |result| drop(done.send(result))));
        Ok(dropped.await.map_err(io::Error::other)??)
    }

    /// Removes orphaned vnode files and logs, such as those left by a crash during a drop. The catalog must be up to
    /// date.
    pub(super) async fn clear_leftovers(&self) -> Result<(), super::StartError> {
        let catalog = self.catalog();
        let directory = self.settings.data_dir.join("vnode");
        let failed =
            |source| super::StartError::Io { what: format!("could not clean up {}", directory.display()), source };
        std::fs::create_dir_all(&directory).map_err(failed)?;
        let wanted = |id: &VgroupId| match witnessed(*id) {
            Some(vgroup) => self.wanted_witness(&catalog, vgroup).is_some(),
            None => self.keeps(&catalog, *id),
        };
        let mut gone: Vec<VgroupId> = self.wal.groups();
        for entry in std::fs::read_dir(&directory).map_err(failed)? {
            let path = entry.map_err(failed)?.path();
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            match name.parse::<u32>() {
                Ok(id) => gone.push(VgroupId(id)),
                Err(_) => {
                    let Some((id, what)) = name.split_once('.') else { continue };
                    let Ok(id) = id.parse::<u32>() else { continue };
                    // Remove the directories left by snapshots, such as `2.incoming` and `2.outgoing-…`. Keep a state
                    // that a snapshot was about to replace: it may be the only one, and opening the vnode restores it.
                    // For the same reason, keep a damaged state that a rebuild is to replace.
                    if ![storage::vnode::REPLACED, DAMAGED].contains(&what) || !wanted(&VgroupId(id)) {
                        std::fs::remove_dir_all(&path).map_err(failed)?;
                    }
                }
            }
        }
        gone.retain(|id| *id != VgroupId::MNODE && !wanted(id));
        gone.sort_unstable();
        gone.dedup();
        for vgroup in gone {
            tracing::info!(%vgroup, "deleting the orphaned files of a dropped vnode");
            let erased = match witnessed(vgroup) {
                Some(vgroup) => self.erase_witness(vgroup).await,
                None => self.erase(vgroup).await,
            };
            erased.map_err(failed)?;
        }
        Ok(())
    }

    /// Returns the directory that holds this dnode's vnode of a vgroup.
    pub(super) fn vnode_directory(&self, vgroup: VgroupId) -> PathBuf {
        self.settings.data_dir.join("vnode").join(vgroup.0.to_string())
    }
}

/// Stops a replica and closes its vnode. Returns a weak reference to the vnode, which scans may still be using.
async fn close(replica: &Replica) -> Weak<Vnode> {
    let vnode = replica.shard.vnode().map_or_else(|_| Weak::new(), |vnode| Arc::downgrade(&vnode));
    replica.stop().await;
    vnode
}

/// Removes a directory if it exists. Retries while the last user of its vnode may still be closing files.
pub(super) fn remove(directory: &Path) -> io::Result<()> {
    for _ in 0..REMOVALS_MAX {
        match std::fs::remove_dir_all(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {
                std::thread::park_timeout(Duration::from_millis(20));
            }
            removed => return removed,
        }
    }
    std::fs::remove_dir_all(directory)
}

/// This dnode's assignment for one vgroup: the vgroup id, its epoch, and the vnode and the witness to host, if any.
type Wanted = (VgroupId, u64, [Option<Place>; 2]);

/// Reconciles the vnodes whenever the catalog changes, until shutdown.
async fn follow(node: Arc<Node>) {
    let mut catalog = node.catalog.watch();
    let mut stop = node.stop.subscribe();
    let (mut vgroups, mut level) = (None, None);
    let mut seen: BTreeMap<DatabaseId, Arc<Database>> = BTreeMap::new();
    loop {
        let now: (Vec<Wanted>, Vec<FsyncPolicy>) = {
            let catalog = catalog.borrow_and_update();
            if level.replace(catalog.level) != Some(catalog.level) {
                node.introduce();
            }
            let policies = catalog.databases.values().map(|database| database.options.fsync_policy());
            let both = |of: &Vgroup| [node.wanted(&catalog, of), node.wanted_witness(&catalog, of.id)];
            let wanted = catalog.vgroups.values().map(|vgroup| (vgroup.id, vgroup.epoch, both(vgroup)));
            let parts = catalog.parts().map(|part| (part.id, part.epoch, [None; 2]));
            (wanted.chain(parts).collect(), policies.collect())
        };
        if vgroups.as_ref() != Some(&now) {
            node.reconcile().await;
            vgroups = Some(now);
        }
        follow_columns(&node, &mut seen);
        if let Some(why) = node.dropped() {
            tracing::error!(why, "stopping this dnode");
            node.failure.send_replace(Some(why));
        }
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return,
            changed = catalog.changed() => if changed.is_err() { return },
            () = node.left.notified() => vgroups = None,
        }
    }
}

/// Passes the column encoding options of each changed database to its vnodes.
fn follow_columns(node: &Node, seen: &mut BTreeMap<DatabaseId, Arc<Database>>) {
    let catalog = node.catalog();
    for database in catalog.databases.values() {
        if seen.get(&database.id).is_some_and(|known| Arc::ptr_eq(known, database)) {
            continue;
        }
        let options = column_options(database);
        for replica in database.vgroups.iter().filter_map(|vgroup| node.replica(*vgroup)) {
            replica.shard.columns().set(options.clone());
        }
    }
    *seen = catalog.databases.values().map(|database| (database.id, Arc::clone(database))).collect();
}
