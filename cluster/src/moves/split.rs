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

use std::io;
use std::sync::Arc;
use std::time::Duration;

use model::catalog::moves::Split;
use model::catalog::{Catalog, CatalogChange, Vgroup};

use super::{LAG_ENTRIES_MAX, ReplicaMover};
use crate::catalog::split::{EPOCHS, can_finish};
use crate::vgroup::Replica;
use crate::world::{run_blocking, spawn_task};

/// The number of memtable rows above which a vnode is flushed before a split pauses writes. This keeps the pause short.
const UNFLUSHED_ROWS_MAX: u64 = 10_000;

/// The maximum time that a split may block writers before it is aborted, as a multiple of `leader_wait_ms`.
const WRITE_PAUSE_FACTOR: u32 = 3;

/// The maximum time that a split waits for the WAL archive to catch up. After a timeout, the archive has a gap.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(3);

impl ReplicaMover {
    /// Performs this dnode's next step in splitting a vgroup of which it has a replica.
    pub(super) async fn run_split_step(&self, replica: &Arc<Replica>, catalog: &Catalog) -> io::Result<()> {
        let Some((transaction, split)) = catalog.split_of(replica.id()) else { return Ok(()) };
        let Some(placement) = catalog.vgroups.get(&replica.id()) else { return Ok(()) };
        let vgroup = placement.id;
        if replica.shard.vnode()?.epoch() <= placement.epoch {
            return self.pause_writes(replica, (catalog, placement)).await;
        }

        let leader_wait = Duration::from_millis(self.context.settings.leader_wait_ms);
        if replica.group.is_leader() && replica.split_wait_time(transaction) > leader_wait * WRITE_PAUSE_FACTOR {
            tracing::warn!(%vgroup, transaction, ready = ?split.ready, "aborting a vgroup split that timed out");
            return self
                .changes
                .define(CatalogChange::KillTransaction(transaction))
                .await
                .map(drop)
                .map_err(io::Error::other);
        }

        if !split.ready.contains(&replica.group.replica) {
            // Run in a separate task, so that the work finishes even if this step times out.
            let vnodes = self.vnodes.clone();
            let source = replica.clone();
            let split = split.clone();
            let build = spawn_task(async move { vnodes.build_split_vnodes(&source, &split).await });
            build.await.map_err(io::Error::other)??;
            let ready = CatalogChange::SplitReady { vgroup, transaction, replica: replica.group.replica };
            self.changes.define(ready).await.map_err(io::Error::other)?;
        }

        let catalog = self.context.catalog();
        let ready = |split: &Split| can_finish(&catalog, vgroup, &split.ready);
        let is_complete =
            catalog.split_of(vgroup).is_some_and(|(current, split)| current == transaction && ready(split));
        if is_complete && replica.group.is_leader() {
            self.archiver.archive_before_move(vgroup, ARCHIVE_TIMEOUT).await;
            replica.begin_epoch(placement, placement.epoch + EPOCHS, self.context.deadline()).await?;
            tracing::info!(%vgroup, transaction, "completing a vgroup split");
            self.changes.define(CatalogChange::MoveDone { vgroup, transaction }).await.map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Runs the first step of a split, which pauses writes to the vgroup.
    ///
    /// Every replica flushes its memtable if that is large. Once enough replicas are nearly caught up, the leader
    /// appends a log entry that makes the vgroup reject later writes.
    async fn pause_writes(&self, replica: &Replica, (catalog, vgroup): (&Catalog, &Vgroup)) -> io::Result<()> {
        // Flush first, so that less is left to flush while writers wait.
        if replica.shard.vnode()?.memtable_rows() > UNFLUSHED_ROWS_MAX {
            let vnode = replica.shard.vnode()?;
            run_blocking(move || vnode.flush()).await.map_err(io::Error::other)??;
        }
        let mut caught_up = replica.group.caught_up_replicas(LAG_ENTRIES_MAX);
        caught_up.insert(replica.group.replica);
        if replica.group.is_leader() && can_finish(catalog, vgroup.id, &caught_up) {
            self.archiver.archive_before_move(vgroup.id, ARCHIVE_TIMEOUT).await;
            tracing::info!(vgroup = %vgroup.id, "pausing writes to split a vgroup");
            replica.begin_epoch(vgroup, vgroup.epoch + 1, self.context.deadline()).await?;
        }
        Ok(())
    }
}
