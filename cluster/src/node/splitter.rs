//! Splits a vgroup in two, as `catalog/split.rs` wants it, without a row on its way between dnodes.
//!
//! 1. The leader puts an entry of the next epoch into the vgroup's log. From there on writes are refused, and whoever has one
//!    waits for the catalog (`plane/write.rs`); reads go on.
//! 2. Nothing changes any more, so each replica makes its part of both new vgroups when it can, of its own files, and says so.
//! 3. When enough have, the leader puts one more epoch into the log, from which on nobody reads from the old vgroup, and has the
//!    catalog put the new ones in its place. Only then are they opened.
//!
//! Each step is seen from the log, the files and the catalog, so it goes on whoever dies. Start reading at
//! [`Node::split_step`].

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

/// Where the log of a new vgroup begins: in front of everything that its leaders write.
pub(super) const BEGIN: Position = Position { term: 0, node: 0, index: 1 };

/// What the copy of a vnode is called that becomes a new one.
pub(super) const COPY: &str = "copy";

/// Rows in memory that may be written while writers wait.
const ROWS_LEFT_MAX: u64 = 10_000;

/// How long writers wait before the vgroup stays whole, in times that they wait for a leader.
const FROZEN_MAX: u32 = 3;

/// How long a split waits for an archive of the log, which has a gap otherwise.
const ARCHIVE_MAX: Duration = Duration::from_secs(3);

impl Node {
    /// Does what can be done here for the split of a vgroup, which this dnode carries.
    pub(super) async fn split_step(self: &Arc<Self>, replica: &Arc<Replica>, catalog: &Catalog) -> io::Result<()> {
        let Some((transaction, split)) = catalog.split_of(replica.id()) else { return Ok(()) };
        let Some(own) = catalog.vgroups.get(&replica.id()) else { return Ok(()) };
        let (vgroup, plane) = (own.id, self.plane());
        if replica.shard.vnode()?.epoch() <= own.epoch {
            return self.refuse_writes(replica, (catalog, own)).await;
        }
        let patience = Duration::from_millis(self.settings.leader_wait_ms);
        if replica.group.is_leader() && replica.waited_for(transaction) > patience * FROZEN_MAX {
            tracing::warn!(%vgroup, transaction, ready = ?split.ready, "a split takes too long and is given up");
            return plane.define(CatalogChange::KillTransaction(transaction)).await.map(drop).map_err(io::Error::other);
        }
        if !split.ready.contains(&replica.group.replica) {
            // It comes to its end, whoever waits for it.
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
            tracing::info!(%vgroup, transaction, "split");
            plane.define(CatalogChange::MoveDone { vgroup, transaction }).await.map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Begins the epoch in which the vgroup takes no rows, if this dnode leads it and no other replica has to be waited for long.
    async fn refuse_writes(self: &Arc<Self>, replica: &Replica, (catalog, own): (&Catalog, &Vgroup)) -> io::Result<()> {
        // What is on disk by then need not be written while writers wait.
        if replica.shard.vnode()?.memtable_rows() > ROWS_LEFT_MAX {
            let vnode = replica.shard.vnode()?;
            blocking(move || vnode.flush()).await.map_err(io::Error::other)??;
        }
        let mut near = replica.group.caught_up(LAG_ENTRIES_MAX);
        near.insert(replica.group.replica);
        if replica.group.is_leader() && are_ready(catalog, own.id, &near) {
            self.cut_before_leaving(own.id, ARCHIVE_MAX).await;
            tracing::info!(vgroup = %own.id, "splitting: writes wait");
            replica.begin_epoch(own, own.epoch + 1, self.deadline()).await?;
        }
        Ok(())
    }

    /// Makes the vnodes that this dnode is to have of the new vgroups, if they are still wanted and not there yet.
    async fn make_parts(&self, whole: &Replica, split: &Split) -> io::Result<()> {
        // Nobody opens or erases them meanwhile.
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
        // Both come to an end, whatever becomes of the other one.
        futures::future::join_all(parts).await.into_iter().collect()
    }

    /// Has the replica made that this dnode is to have of a vgroup which begins with rows, unless it is there. `make` gets its
    /// directory and the first entry of its log, and may block. The caller has `changing`.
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
        // What a crash has left.
        self.erase(part.id).await?;
        // Nobody's, until it is whole: so it is found if it is not wanted any more.
        self.occupants.put(part.id, Occupant { replica: 0, founder: false })?;
        let members: BTreeMap<_, _> = part.replicas.iter().filter_map(|place| member(catalog, place)).collect();
        let directory = self.vnode_directory(part.id);
        blocking(move || make(&directory, (BEGIN, founding(members)))).await.map_err(io::Error::other)??;
        let log = LogStore::open(&self.wal, part.id, database.options.fsync_policy())?;
        log.log().purge(BEGIN)?;
        log.sync().await?;
        self.occupants.put(part.id, occupant)
    }

    /// Erases parts of vgroups whose splits or restores came to nothing. The caller has `changing`.
    pub(super) async fn erase_parts(&self, catalog: &Catalog) {
        let open = |id: &VgroupId| self.replicas.read().contains_key(id) || self.leaving.lock().contains(id);
        for id in self.occupants.all() {
            if witnessed(id).is_none()
                && !self.keeps(catalog, id)
                && !open(&id)
                && let Err(error) = self.erase(id).await
            {
                tracing::warn!(vgroup = %id, %error, "what is left of a split goes at the next start");
            }
        }
    }
}
