//! Keeps the vnodes of this dnode as the catalog wants them: opens, initializes, and deletes.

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

/// How long scans of a vnode that is closed may go on before somebody is told.
const SCANS_WAIT: Duration = Duration::from_secs(60);

/// How often the files of a dropped vnode are tried to be removed while they are being closed.
const REMOVALS_MAX: usize = 100;

/// How long a halted vnode waits for another voter to lead its group.
const HAND_OVER_MAX: Duration = Duration::from_secs(1);

impl Node {
    /// Starts the tasks that run until the shutdown.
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

    /// Compares the catalog with the vnodes that are open here, and makes them agree.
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
                // It goes on alone, as another replica with the same files.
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

    /// Removes what is here of vnodes that could not be opened and are no longer wanted.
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
                Err(error) => tracing::warn!(%vgroup, %error, "the files of a dropped vnode go at the next start"),
            }
        }
    }

    /// The replica of a vgroup that this dnode has to keep.
    pub(super) fn wanted(&self, catalog: &Catalog, vgroup: &Vgroup) -> Option<Place> {
        catalog.replica_at(vgroup, self.dnode())
    }

    /// Whether the replica that this dnode has to keep is a later life of `before`.
    fn outlives(&self, catalog: &Catalog, vgroup: &Vgroup, before: u64) -> bool {
        self.wanted(catalog, vgroup).is_some_and(|own| outlives(own.id, before))
    }

    /// Whether this dnode has to keep the files of a vgroup: of one that is there, or is to take the place of another.
    pub(super) fn keeps(&self, catalog: &Catalog, id: VgroupId) -> bool {
        let parts = catalog.parts().filter(|part| part.id == id);
        catalog.vgroups.get(&id).into_iter().chain(parts).any(|vgroup| self.wanted(catalog, vgroup).is_some())
    }

    /// Whether an operator has accepted that a vgroup loses rows, since this dnode was started: what was said before the last power
    /// cut does not count.
    pub(super) fn accepts_loss(&self, vgroup: VgroupId) -> bool {
        let began = self.began.load(Ordering::Acquire);
        self.catalog().work.accepted_losses.get(&vgroup).is_some_and(|said| *said >= began)
    }

    /// Where the replicas of a vgroup are, and those that it is to have.
    pub(crate) fn carriers(&self, vgroup: VgroupId) -> BTreeMap<u64, Member> {
        let catalog = self.catalog();
        let Some(own) = catalog.vgroups.get(&vgroup) else { return BTreeMap::new() };
        let places = own.replicas.iter().chain(catalog.target(own));
        places.filter_map(|place| member(&catalog, place)).collect()
    }

    /// Sees to it that what lies here of a vgroup is of this replica, or nothing. Whether it may make the group's first
    /// entry.
    async fn settle_in(&self, vgroup: &Vgroup, replica: u64) -> io::Result<bool> {
        // What came of a split has rows that are here already, or come from the others.
        let founder = vgroup.epoch == 1 && vgroup.replicas.iter().any(|own| own.id == replica);
        match self.occupants.get(vgroup.id) {
            Some(own) if own.replica == replica => return Ok(own.founder),
            // See `go_on_alone`.
            Some(own) if outlives(replica, own.replica) => return Ok(false),
            Some(_) => self.erase(vgroup.id).await?,
            // New, or of a version that wrote none of this down and moved nothing.
            None if founder => {}
            None if storage::vnode::exists(&self.vnode_directory(vgroup.id)) => {
                let place = self.vnode_directory(vgroup.id);
                return Err(Halt::corrupt(format!("{}: nothing says which replica it is", place.display())).into());
            }
            None => self.erase(vgroup.id).await?,
        }
        self.occupants.put(vgroup.id, Occupant { replica, founder })?;
        Ok(founder)
    }

    /// Makes what an earlier life of `replica` has left its own: it is the only member of its group from then on. Whether there was
    /// one.
    async fn go_on_alone(&self, vgroup: VgroupId, replica: u64, store: &LogStore, shard: &Shard) -> io::Result<bool> {
        if !self.occupants.get(vgroup).is_some_and(|own| outlives(replica, own.replica)) {
            return Ok(false);
        }
        let own = Member { dnode: self.dnode(), endpoint: self.settings.endpoint.clone() };
        store.leave_to(replica, own, shard.vnode()?.applied()).await?;
        self.occupants.put(vgroup, Occupant { replica, founder: false })?;
        tracing::warn!(%vgroup, "this replica goes on alone: the others were given up");
        Ok(true)
    }

    /// ALTER DATABASE may have changed when the log is synced.
    fn follow_options(&self, catalog: &Catalog, vgroup: &Vgroup, replica: &Replica) {
        if let Some(database) = catalog.database_by_id(vgroup.database) {
            let policy = database.options.fsync_policy();
            match self.boot.note(policy) {
                Ok(()) => replica.group.store.set_policy(policy),
                Err(error) => tracing::error!(vgroup = %vgroup.id, %error, "the WAL level stays as it was"),
            }
        }
    }

    async fn open_or_note(self: &Arc<Self>, catalog: &Catalog, database: &Database, vgroup: &Vgroup, replica: u64) {
        match self.open(catalog, database, vgroup, replica).await {
            Ok(opened) => {
                self.broken.lock().remove(&vgroup.id);
                self.replicas.write().insert(vgroup.id, opened.clone());
                // The catalog may have gone on since.
                if let Some(database) = self.catalog().database_by_id(vgroup.database) {
                    opened.shard.columns().set(column_options(database));
                }
                super::background::watch_flushes(self, &opened);
            }
            Err(error) => {
                let fault = Fault::from(&error);
                let known = self.broken.lock().insert(vgroup.id, fault.clone());
                if known.is_none_or(|known| known.why != fault.why) {
                    tracing::error!(vgroup = %vgroup.id, database = database.name, %error, "a vnode cannot be opened");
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
            let place = format!("{} is gone, and the log up to {purged} is not kept", directory.display());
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
            // What one lacks that goes on alone is nowhere.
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

    /// Stops and deletes a vnode that the catalog wants here no more, without waiting for it: scans of it may go on.
    fn delete(self: &Arc<Self>, replica: Arc<Replica>) {
        let vgroup = replica.id();
        self.leaving.lock().insert(vgroup);
        self.replicas.write().remove(&vgroup);
        self.compacts.leave(vgroup);
        let node = self.clone();
        self.spawn(async move {
            let vnode = close(&replica).await;
            drop(replica);
            // Nobody needs its log, whoever still reads its files: it must not keep segments from being used again.
            if let Err(error) = node.drop_log(vgroup).await {
                tracing::warn!(%vgroup, %error, "the log of a dropped vnode goes at the next start");
            }
            if !node.released(vgroup, &vnode).await {
                // The dnode stops: its next start finds the files.
                return;
            }
            if let Err(error) = node.erase(vgroup).await {
                tracing::warn!(%vgroup, %error, "the files of a dropped vnode go at the next start");
            }
            node.leaving.lock().remove(&vgroup);
            // It may be wanted again meanwhile.
            node.left.notify_one();
        });
    }

    /// Closes a replica that has halted and opens it again, as after a start: it recovers from its log. Does not wait. One that is
    /// `lost` for a reason that stays is left to `renewal.rs`.
    pub(super) fn revive(self: &Arc<Self>, replica: Arc<Replica>, lost: Option<String>) {
        let vgroup = replica.id();
        if !self.leaving.lock().insert(vgroup) {
            return;
        }
        let node = self.clone();
        self.spawn(async move {
            tracing::warn!(%vgroup, "a vnode is closed and opened again");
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

    /// Nobody finds a halted replica any more. Whether it was the one that is here.
    async fn take_out(&self, replica: &Arc<Replica>) -> bool {
        let _changing = self.changing.lock().await;
        let mut replicas = self.replicas.write();
        let vgroup = replica.id();
        if replicas.get(&vgroup).is_none_or(|current| !Arc::ptr_eq(current, replica)) {
            return false;
        }
        replicas.remove(&vgroup);
        self.broken.lock().insert(vgroup, Fault::passing("it halted and is being opened again".to_owned()));
        true
    }

    /// Waits until nobody holds a vnode that was closed; `false` if the dnode stops before.
    async fn released(&self, vgroup: VgroupId, vnode: &Weak<Vnode>) -> bool {
        let mut stop = self.stop.subscribe();
        let released = async {
            let begun = tokio::time::Instant::now();
            let mut told = false;
            while vnode.strong_count() > 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
                if !told && begun.elapsed() > SCANS_WAIT {
                    told = true;
                    tracing::warn!(%vgroup, "scans of a vnode that is closed do not end");
                }
            }
        };
        tokio::select! {
            biased;
            () = released => true,
            _ = stop.wait_for(|stop| *stop) => false,
        }
    }

    /// A task that the shutdown waits for.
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

    /// Forgets what the log holds of a group that is not open.
    pub(super) async fn drop_log(&self, vgroup: VgroupId) -> io::Result<()> {
        let (done, dropped) = tokio::sync::oneshot::channel();
        self.wal.drop_group(vgroup, Box::new(move |result| drop(done.send(result))));
        Ok(dropped.await.map_err(io::Error::other)??)
    }

    /// Erases what a crash in the middle of a drop has left. Only with a catalog that is up to date.
    pub(super) async fn clear_leftovers(&self) -> Result<(), super::StartError> {
        let catalog = self.catalog();
        let directory = self.settings.data_dir.join("vnode");
        let failed = |source| super::StartError::Io { what: format!("clear {}", directory.display()), source };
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
                    // What a snapshot has left: `2.incoming`, `2.outgoing-…`. The state that it was going to replace may be
                    // the only one there is: it is put back when the vnode is opened. So may be what a new copy is to replace.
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
            tracing::info!(%vgroup, "erasing what is left of a dropped vnode");
            let erased = match witnessed(vgroup) {
                Some(vgroup) => self.erase_witness(vgroup).await,
                None => self.erase(vgroup).await,
            };
            erased.map_err(failed)?;
        }
        Ok(())
    }

    pub(super) fn vnode_directory(&self, vgroup: VgroupId) -> PathBuf {
        self.settings.data_dir.join("vnode").join(vgroup.0.to_string())
    }
}

/// Stops a replica and closes its vnode, which others may still hold.
async fn close(replica: &Replica) -> Weak<Vnode> {
    let vnode = replica.shard.vnode().map_or_else(|_| Weak::new(), |vnode| Arc::downgrade(&vnode));
    replica.stop().await;
    vnode
}

/// Removes a directory, if it is there. Whoever held its vnode last may still be closing its files.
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

/// A vgroup, its epoch, and what this dnode has to keep of it: a vnode, a witness.
type Wanted = (VgroupId, u64, [Option<Place>; 2]);

/// Follows the catalog until the shutdown.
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
            tracing::error!(why, "this dnode stops");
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

/// Tells the vnodes of databases that have changed how their columns are to be encoded.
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
