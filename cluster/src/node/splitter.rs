//! Splits a vgroup in two, as the catalog directs, without sending any rows between dnodes.
//!
//! 1. The leader appends an entry that starts the next epoch to the vgroup's log. From then on writes are rejected, and
//!    writers wait for the catalog to change. Reads continue.
//! 2. The data no longer changes, so each replica builds its vnodes of both new vgroups from its own files and reports
//!    that it is ready.
//! 3. When enough replicas are ready, the leader starts one more epoch, which ends reads from the old vgroup. It then
//!    replaces that vgroup with the new ones in the catalog. Only then are they opened.
//!
//! The current step is derived from the log, the files and the catalog, so a split continues after any dnode fails.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use model::VgroupId;
use model::catalog::{Catalog, CatalogChange, Database, Vgroup};
use model::moves::Split;
use storage::Halt;
use storage::vnode::Vnode;
use storage::wal::Position;

use super::Node;
use super::mover::LAG_ENTRIES_MAX;
use super::occupants::Occupant;
use super::place::{member, vnode_options};
use super::witnesses::witnessed;
use crate::catalog::split::{EPOCHS, are_ready};
use crate::raft::log_store::LogStore;
use crate::raft::types::founding;
use crate::vgroup::Replica;
use crate::world::blocking;

/// The position at which the log of a new vgroup starts. It precedes every entry that its leaders write.
pub(super) const BEGIN: Position = Position { term: 0, node: 0, index: 1 };

/// The extension of the temporary copy of a vnode from which a new vnode is built.
pub(super) const COPY: &str = "copy";

/// The number of memtable rows above which a vnode is flushed before a split pauses writes. This keeps the pause short.
const ROWS_LEFT_MAX: u64 = 10_000;

/// The maximum time that a split may block writers before it is aborted, as a multiple of `leader_wait_ms`.
const FROZEN_MAX: u32 = 3;

/// The maximum time that a split waits for the WAL archive to catch up. After a timeout, the archive has a gap.
const ARCHIVE_MAX: Duration = Duration::from_secs(3);

impl Node {
    /// Performs this dnode's next step in splitting a vgroup of which it has a replica.
    pub(super) async fn split_step(self: &Arc<Self>, replica: &Arc<Replica>, catalog: &Catalog) -> io::Result<()> {
        let Some((transaction, split)) = catalog.split_of(replica.id()) else { return Ok(()) };
        let Some(own) = catalog.vgroups.get(&replica.id()) else { return Ok(()) };
        let (vgroup, plane) = (own.id, self.plane());
        if replica.shard.vnode()?.epoch() <= own.epoch {
            return self.refuse_writes(replica, (catalog, own)).await;
        }
        let patience = Duration::from_millis(self.settings.leader_wait_ms);
        if replica.group.is_leader() && replica.waited_for(transaction) > patience * FROZEN_MAX {
            tracing::warn!(%vgroup, transaction, ready = ?split.ready, "aborting a vgroup split that timed out");
            return plane.define(CatalogChange::KillTransaction(transaction)).await.map(drop).map_err(io::Error::other);
        }
        if !split.ready.contains(&replica.group.replica) {
            // Run in a separate task, so that the work finishes even if this step times out.
            let (node, of, split) = (self.clone(), replica.clone(), split.clone());
            let made = tokio::spawn(async move { node.make_parts(&of, &split).await });
            made.await.map_err(io::Error::other)??;
            let ready = CatalogChange::SplitReady { vgroup, transaction, replica: replica.group.replica };
            plane.define(ready).await.map_err(io::Error::other)?;
        }
        let catalog = self.catalog();
        let ready = |split: &Split| are_ready(&catalog, vgroup, &split.ready);
        let done = catalog.split_of(vgroup).is_some_and(|(now, split)| now == transaction && ready(split));
        if done && replica.group.is_leader() {
            self.cut_before_leaving(vgroup, ARCHIVE_MAX).await;
            replica.begin_epoch(own, own.epoch + EPOCHS, self.deadline()).await?;
            tracing::info!(%vgroup, transaction, "completing a vgroup split");
            plane.define(CatalogChange::MoveDone { vgroup, transaction }).await.map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Starts the epoch in which the vgroup rejects writes, if this dnode leads it and enough replicas are nearly
    /// caught up.
    async fn refuse_writes(self: &Arc<Self>, replica: &Replica, (catalog, own): (&Catalog, &Vgroup)) -> io::Result<()> {
        // Flush first, so that less is left to flush while writers wait.
        if replica.shard.vnode()?.memtable_rows() > ROWS_LEFT_MAX {
            let vnode = replica.shard.vnode()?;
            blocking(move || vnode.flush()).await.map_err(io::Error::other)??;
        }
        let mut near = replica.group.caught_up(LAG_ENTRIES_MAX);
        near.insert(replica.group.replica);
        if replica.group.is_leader() && are_ready(catalog, own.id, &near) {
            self.cut_before_leaving(own.id, ARCHIVE_MAX).await;
            tracing::info!(vgroup = %own.id, "pausing writes to split a vgroup");
            replica.begin_epoch(own, own.epoch + 1, self.deadline()).await?;
        }
        Ok(())
    }

    /// Builds this dnode's vnodes of the new vgroups, unless they already exist or the split was cancelled.
    async fn make_parts(&self, whole: &Replica, split: &Split) -> io::Result<()> {
        // Keep the vnodes from being opened or deleted in the meantime.
        let _changing = self.changing.lock().await;
        let catalog = self.catalog();
        if catalog.split_of(split.vgroup).is_none_or(|(_, now)| now.parts != split.parts) {
            return Ok(());
        }
        let Some(vgroup) = catalog.vgroups.get(&split.vgroup) else { return Ok(()) };
        let Some(database) = catalog.database_by_id(vgroup.database) else { return Ok(()) };
        let parts = split.parts.iter().map(|part| async {
            let (vnode, options, env) =
                (whole.shard.vnode()?, vnode_options(&self.settings, database, part), self.env.clone());
            let make = move |directory: &Path, begin| {
                let copy = directory.with_extension(COPY);
                vnode.flush()?;
                vnode.checkpoint(&copy)?;
                Vnode::split_off(&copy, directory, &options, begin, &env)
            };
            self.make_part((&catalog, database, part), make).await
        });
        // Let both finish, even if one of them fails.
        futures::future::join_all(parts).await.into_iter().collect()
    }

    /// Builds this dnode's replica of a vgroup that starts with existing rows, unless it already exists. `make`
    /// receives the vnode's directory and the first log entry, and may block. The caller must hold the lock for opening
    /// and closing vnodes.
    pub(super) async fn make_part(
        &self,
        (catalog, database, part): (&Catalog, &Database, &Vgroup),
        make: impl FnOnce(&Path, (Position, Bytes)) -> Result<(), Halt> + Send + 'static,
    ) -> io::Result<()> {
        let place = part.vnodes().find(|place| place.dnode == self.dnode());
        let occupant = place.map(|place| Occupant { replica: place.id, founder: true });
        let Some(occupant) = occupant.filter(|wanted| self.occupants.get(part.id) != Some(*wanted)) else {
            return Ok(());
        };
        self.has_space_for_vnodes(1).map_err(io::Error::other)?;
        // Remove any files left by a crash.
        self.erase(part.id).await?;
        // Record the files under replica 0 until they are complete, so that cleanup finds them if the work is
        // cancelled.
        self.occupants.put(part.id, Occupant { replica: 0, founder: false })?;
        let members: BTreeMap<_, _> = part.replicas.iter().filter_map(|place| member(catalog, place)).collect();
        let directory = self.vnode_directory(part.id);
        blocking(move || make(&directory, (BEGIN, founding(members)))).await.map_err(io::Error::other)??;
        let log = LogStore::open(&self.wal, part.id, database.options.fsync_policy())?;
        log.log().purge(BEGIN)?;
        log.sync().await?;
        self.occupants.put(part.id, occupant)
    }

    /// Deletes the vnodes that were built for splits or restores that were aborted. The caller must hold the lock for
    /// opening and closing vnodes.
    pub(super) async fn erase_parts(&self, catalog: &Catalog) {
        let open = |id: &VgroupId| self.replicas.read().contains_key(id) || self.leaving.lock().contains(id);
        for id in self.occupants.all() {
            if witnessed(id).is_none()
                && !self.keeps(catalog, id)
                && !open(&id)
                && let Err(error) = self.erase(id).await
            {
                tracing::warn!(vgroup = %id, %error, "could not delete an unused vnode; will retry at startup");
            }
        }
    }
}
