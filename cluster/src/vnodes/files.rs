//! Creates and deletes the directories and logs of vnodes that are not open.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use model::catalog::moves::Split;
use model::catalog::{Catalog, Database, Vgroup};
use model::{Error, Result, VgroupId};
use storage::Halt;
use storage::vnode::Vnode;
use storage::wal::Position;

use super::VnodeManager;
use super::replica_config::vnode_options;
use super::replica_manifest::ManifestEntry;
use super::replica_rebuild::DAMAGED_EXTENSION;
use super::witnesses::witness_vgroup;
use crate::context::raft_member;
use crate::raft::log_store::LogStore;
use crate::raft::types::encode_initial_membership;
use crate::vgroup::{Replica, halt_to_error};
use crate::world::run_blocking;

/// The number of attempts to remove a dropped vnode's directory while its files are still being closed.
const REMOVE_ATTEMPTS_MAX: usize = 100;

/// The position at which the log of a new vgroup starts. It precedes every entry that its leaders write.
pub(crate) const INITIAL_POSITION: Position = Position { term: 0, node: 0, index: 1 };

/// The extension of the temporary copy of a vnode from which a new vnode is built.
const COPY_EXTENSION: &str = "copy";

impl VnodeManager {
    /// Removes the files and the log of a vnode that is not open.
    pub(super) async fn erase_vnode(&self, vgroup: VgroupId) -> io::Result<()> {
        let directory = self.vnode_directory(vgroup);
        let directories =
            [directory.with_extension(COPY_EXTENSION), directory.with_extension(DAMAGED_EXTENSION), directory];
        let removed = run_blocking(move || directories.iter().try_for_each(|directory| remove_directory(directory)));
        removed.await.map_err(io::Error::other)??;
        self.rebuilding.lock().remove(&vgroup);
        self.drop_log(vgroup).await?;
        self.manifest.remove(vgroup)
    }

    /// Drops the WAL records of a group that is not open.
    pub(super) async fn drop_log(&self, vgroup: VgroupId) -> io::Result<()> {
        let (sender, dropped) = tokio::sync::oneshot::channel();
        self.storage.wal.drop_group(vgroup, Box::new(move |result| drop(sender.send(result))));
        Ok(dropped.await.map_err(io::Error::other)??)
    }

    /// Removes orphaned vnode files and logs, such as those left by a crash during a drop. The catalog must be up to
    /// date.
    pub(crate) async fn remove_orphan_files(&self) -> io::Result<()> {
        let catalog = self.context.catalog();
        let directory = self.context.settings.data_dir.join("vnode");
        std::fs::create_dir_all(&directory)?;
        let is_needed = |id: &VgroupId| match witness_vgroup(*id) {
            Some(vgroup) => self.assigned_witness(&catalog, vgroup).is_some(),
            None => self.needs_files(&catalog, *id),
        };
        let mut orphans: Vec<VgroupId> = self.storage.wal.groups();
        for entry in std::fs::read_dir(&directory)? {
            let path = entry?.path();
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            match name.parse::<u32>() {
                Ok(id) => orphans.push(VgroupId(id)),
                Err(_) => {
                    let Some((id, what)) = name.split_once('.') else { continue };
                    let Ok(id) = id.parse::<u32>() else { continue };
                    // Remove the directories left by snapshots, such as `2.incoming` and `2.outgoing-…`. Keep a state
                    // that a snapshot was about to replace: it may be the only one, and opening the vnode restores it.
                    // For the same reason, keep a damaged state that a rebuild is to replace.
                    if ![storage::vnode::REPLACED, DAMAGED_EXTENSION].contains(&what) || !is_needed(&VgroupId(id)) {
                        std::fs::remove_dir_all(&path)?;
                    }
                }
            }
        }

        orphans.retain(|id| *id != VgroupId::MNODE && !is_needed(id));
        orphans.sort_unstable();
        orphans.dedup();
        for vgroup in orphans {
            tracing::info!(%vgroup, "deleting the orphaned files of a dropped vnode");
            let erased = match witness_vgroup(vgroup) {
                Some(vgroup) => self.erase_witness(vgroup).await,
                None => self.erase_vnode(vgroup).await,
            };
            erased?;
        }
        Ok(())
    }

    /// Returns the directory that holds this dnode's vnode of a vgroup.
    pub(super) fn vnode_directory(&self, vgroup: VgroupId) -> PathBuf {
        self.context.settings.data_dir.join("vnode").join(vgroup.0.to_string())
    }

    /// Builds this dnode's vnodes for the vgroups that a split creates, from the files of the replica being split
    /// (`whole`). Does nothing if they already exist or the split was cancelled.
    pub(crate) async fn build_split_vnodes(&self, whole: &Replica, split: &Split) -> io::Result<()> {
        // Keep the vnodes from being opened or deleted in the meantime.
        let _changing = self.change_lock.lock().await;
        let catalog = self.context.catalog();
        if catalog.split_of(split.vgroup).is_none_or(|(_, now)| now.parts != split.parts) {
            return Ok(());
        }
        let Some(vgroup) = catalog.vgroups.get(&split.vgroup) else { return Ok(()) };
        let Some(database) = catalog.database_by_id(vgroup.database) else { return Ok(()) };
        let parts = split.parts.iter().map(|part| async {
            let vnode = whole.shard.vnode()?;
            let options = vnode_options(&self.context.settings, database, part);
            let env = self.storage.env.clone();
            let make = move |directory: &Path, begin| {
                let copy = directory.with_extension(COPY_EXTENSION);
                vnode.flush()?;
                vnode.checkpoint(&copy)?;
                Vnode::split_off(&copy, directory, &options, begin, &env)
            };
            self.build_seeded_vnode((&catalog, database, part), make).await
        });
        // Let both finish, even if one of them fails.
        futures::future::join_all(parts).await.into_iter().collect()
    }

    /// Creates this dnode's replica of a new vgroup, filled with data from a split or restore. Does nothing if the
    /// replica already exists. The caller must hold [`Self::lock_changes`].
    ///
    /// `make` writes the vnode's files on a blocking thread. It receives the directory, the initial log position and
    /// the encoded Raft membership.
    pub(crate) async fn build_seeded_vnode(
        &self,
        (catalog, database, part): (&Catalog, &Database, &Vgroup),
        make: impl FnOnce(&Path, (Position, Bytes)) -> Result<(), Halt> + Send + 'static,
    ) -> io::Result<()> {
        let place = part.vnodes().find(|place| place.dnode == self.context.dnode());
        let occupant = place.map(|place| ManifestEntry { replica: place.id, founder: true });
        let Some(occupant) = occupant.filter(|entry| self.manifest.get(part.id) != Some(*entry)) else {
            return Ok(());
        };
        self.storage.check_vnode_capacity(1).map_err(io::Error::other)?;

        // Remove any files left by a crash.
        self.erase_vnode(part.id).await?;
        // Record the files under replica 0 until they are complete, so that cleanup finds them if the work is
        // cancelled.
        self.manifest.put(part.id, ManifestEntry { replica: 0, founder: false })?;
        let members: BTreeMap<_, _> = part.replicas.iter().filter_map(|place| raft_member(catalog, place)).collect();
        let directory = self.vnode_directory(part.id);
        run_blocking(move || make(&directory, (INITIAL_POSITION, encode_initial_membership(members))))
            .await
            .map_err(io::Error::other)??;

        let log = LogStore::open(&self.storage.wal, part.id, database.options.fsync_policy())?;
        log.log().purge(INITIAL_POSITION)?;
        log.sync().await?;
        self.manifest.put(part.id, occupant)
    }

    /// Deletes the vnodes that were built for splits or restores that were aborted. The caller must hold the lock for
    /// opening and closing vnodes.
    pub(super) async fn erase_abandoned_vnodes(&self, catalog: &Catalog) {
        let open = |id: &VgroupId| self.replicas.read().contains_key(id) || self.closing.lock().contains(id);
        for id in self.manifest.vgroups() {
            if witness_vgroup(id).is_none()
                && !self.needs_files(catalog, id)
                && !open(&id)
                && let Err(error) = self.erase_vnode(id).await
            {
                tracing::warn!(vgroup = %id, %error, "could not delete an unused vnode; will retry at startup");
            }
        }
    }
}

/// Removes a directory if it exists. Retries while the last user of its vnode may still be closing files.
pub(super) fn remove_directory(directory: &Path) -> io::Result<()> {
    for _ in 0..REMOVE_ATTEMPTS_MAX {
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

/// Runs blocking disk work on a separate thread, and converts its failure into a SQL error.
pub(crate) async fn run_disk_io<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Halt> + Send + 'static,
) -> Result<T> {
    run_blocking(work).await.map_err(Error::internal)?.map_err(halt_to_error)
}
