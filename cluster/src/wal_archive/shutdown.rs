//! Archives all acknowledged writes during a clean shutdown of a dnode.
//!
//! An ordinary segment needs leaders for the mnode group and for every vgroup, which a cluster that is shutting down
//! soon lacks. Each dnode therefore writes a *final segment*, which needs only the object store. It adds the entries
//! that the dnode's own replicas have applied, and leaves the other vgroups unchanged.
//!
//! A write is applied on some dnode before it is acknowledged, so it is in the object store once that dnode has shut
//! down.

use std::time::Duration;

use archive::{Archive, ArchiveSegment, ConsistentPoint, LogRange};
use futures::future::join_all;
use model::catalog::Vgroup;
use model::recovery::archival::ArchivalChange;
use model::recovery::{ArchiveHealth, ArchiveState, TimelinePosition};
use model::{Catalog, DatabaseId, Error, Result, SqlState, fail};
use tokio::time::{Instant, timeout, timeout_at};

use super::WalArchiver;
use super::archiver::{archived_position, has_new_metadata, metadata_segment};
use super::log_shipping::has_data_changes;
use crate::peers::recovery::LogBound;
use crate::vgroup::halt_to_error;

/// The maximum time that a shutdown waits for the mnode leader to write regular archive segments.
const REGULAR_SEGMENTS_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum time that a shutdown waits for an up-to-date catalog.
const CATALOG_WAIT: Duration = Duration::from_millis(500);

/// The number of retries if writing the final archive segment at shutdown fails.
const RETRIES: u32 = 3;

/// The delay before each retry of the final archive segment.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Returns the WAL archives that may lack acknowledged writes, which excludes remote WALs and withheld stores.
fn async_archives(catalog: &Catalog) -> impl Iterator<Item = (DatabaseId, &ArchiveState)> {
    let archives = catalog.recovery.archives.iter().map(|(id, state)| (*id, state));
    archives.filter(|(id, state)| {
        !catalog.remote_wals.contains_key(id) && !catalog.store_ownership.withheld.contains_key(&state.url)
    })
}

impl WalArchiver {
    fn shutdown_author(&self) -> u64 {
        *self.stop_author.get_or_init(|| self.context.world.randomness.id())
    }

    /// Returns whether [`Self::register_shutdown_author`] still has to run. Returns `false` if no WAL archive needs a
    /// final segment at shutdown.
    pub(crate) fn needs_shutdown_author(&self, catalog: &Catalog) -> bool {
        async_archives(catalog).next().is_some() && !catalog.archival.is_stop_author(self.shutdown_author())
    }

    /// Records this process's author id in the catalog. The archive segments that the process writes at shutdown carry
    /// this id. A segment with an unregistered id would be mistaken for one from a copy of the cluster.
    pub(crate) async fn register_shutdown_author(&self) {
        let change = ArchivalChange::RegisterStopAuthor(self.context.dnode(), self.shutdown_author());
        while self.needs_shutdown_author(&self.context.catalog())
            && self.router.apply_recovery_change(change.clone().into()).await.is_err()
        {
            tokio::time::sleep(self.context.job_interval()).await;
        }
    }

    /// Asks the mnode leader to archive pending writes while this dnode still serves requests. A restore can then
    /// target any time up to the shutdown. If archiving fails, [`Self::write_final_segments`] still saves the writes.
    ///
    /// `shutdown_timeout` is the timeout of the entire shutdown. This step uses at most a third of it.
    pub(crate) async fn archive_before_shutdown(&self, shutdown_timeout: Duration) {
        let catalog = self.context.catalog();
        if self.context.mnode.leader().is_none() || self.context.removal_reason().is_some() {
            return;
        }
        let working = async_archives(&catalog).filter(|(_, state)| !matches!(state.health, ArchiveHealth::Failing(_)));
        let requests = working.map(async |(database, _)| {
            if self.request_segment(database).await.is_ok() {
                self.await_base_backup(database).await;
            }
        });
        let _ =
            timeout(REGULAR_SEGMENTS_TIMEOUT.min(shutdown_timeout / 3), join_all(requests.collect::<Vec<_>>())).await;
    }

    /// Stops the Raft groups of the vnodes and writes a final segment for each archived database. Logs each archive
    /// that may be incomplete.
    pub(crate) async fn write_final_segments(&self, deadline: Instant) {
        let catalog = self.context.catalog();
        let has_vnodes = catalog.dnodes.get(&self.context.dnode()).is_some_and(|dnode| !dnode.is_arbitrator());
        if !has_vnodes || async_archives(&catalog).next().is_none() {
            return;
        }

        let replicas = self.vnodes.replicas();
        join_all(replicas.iter().map(|replica| replica.group.stop())).await;

        // The entries may refer to tables that are not in the local catalog yet. Without an mnode leader this times
        // out.
        let _ = timeout(CATALOG_WAIT, self.router.sync_catalog()).await;
        let catalog = self.context.catalog();
        let writes = async_archives(&catalog)
            .map(|(database, state)| FinalSegmentWriter { archiver: self, database }.write(state, deadline));
        join_all(writes.collect::<Vec<_>>()).await;
    }
}

/// The writer of one database's final archive segment at shutdown.
struct FinalSegmentWriter<'a> {
    archiver: &'a WalArchiver,
    database: DatabaseId,
}

impl FinalSegmentWriter<'_> {
    async fn write(self, state: &ArchiveState, deadline: Instant) {
        let reason = match timeout_at(deadline, self.write_with_retries()).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the object store did not respond in time".to_owned(),
        };
        let catalog = self.archiver.context.catalog();
        let name = catalog.database_by_id(self.database).map_or("", |database| database.name.as_str());
        tracing::error!(
            "the WAL archive of database \"{name}\" in {} may lack acknowledged writes until this dnode is \
             started again: {reason}",
            state.url
        );
    }

    async fn write_with_retries(&self) -> Result<()> {
        let mut failures = 0;
        loop {
            match self.try_write().await {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(error) if failures == RETRIES => return Err(error),
                Err(_) => {
                    failures += 1;
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Tries to write the final segment. Returns `true` if everything is archived, or `false` if another dnode wrote
    /// the next segment first.
    async fn try_write(&self) -> Result<bool> {
        let catalog = self.archiver.context.catalog();
        let author = self.archiver.shutdown_author();
        let Some(state) = catalog.recovery.archives.get(&self.database) else { return Ok(true) };
        let archive = self.archiver.stores.open_store(&state.url)?;
        let last = read_last_segment(&archive, &catalog, state).await?;
        if last.dropped || last.ended {
            return Ok(true);
        }

        // This dnode's catalog may be older than the one in the last segment, whose metadata is then repeated.
        let is_newer = catalog.index > last.catalog_index && state.edited >= last.edited;
        let mut next = if is_newer {
            self.next_segment(&archive, &catalog, state, &last)?
        } else {
            last.clone().empty_successor()
        };

        // A failure of one vgroup must not keep the others from being archived.
        let uploads =
            join_all(next.stretches.iter_mut().map(|range| self.upload_range(&archive, state, last.number + 1, range)))
                .await;
        let upload_result = uploads.into_iter().collect::<Result<()>>().map(|()| true);
        let has_entries = next.stretches.iter().any(|stretch| !stretch.log.is_empty());
        if !(has_entries || is_newer && has_new_metadata(&archive, &catalog, self.database, &last)) {
            return upload_result;
        }

        if !catalog.archival.is_stop_author(author) {
            fail!(
                ObjectNotInPrerequisiteState,
                "cannot write the final archive segment: this dnode has only just started"
            );
        }

        // Other dnodes may have acknowledged more writes, so do not advance the time up to which the archive is
        // complete.
        let began_ms = archive.idle_until(state.timeline, last.number).await?.unwrap_or(last.moment.began_ms);
        let offered = ArchiveSegment {
            author,
            moment: ConsistentPoint { began_ms, ended_ms: self.archiver.tasks.clock.archive_time_ms() },
            ..next
        };
        if archive.create_segment(state.timeline, offered.clone()).await? == offered {
            upload_result
        } else {
            Ok(false)
        }
    }

    /// Returns the successor of the segment `last`, with the metadata of `catalog` and no entries yet.
    fn next_segment(
        &self,
        archive: &Archive,
        catalog: &Catalog,
        state: &ArchiveState,
        last: &ArchiveSegment,
    ) -> Result<ArchiveSegment> {
        let mut next = metadata_segment(archive, catalog, self.database);
        next.number = last.number + 1;
        next.edits.retain(|edit| edit.number > last.edited);
        if last.edited + next.edits.len() as u64 != state.edited {
            fail!(ObjectNotInPrerequisiteState, "too many DDL changes to buffer during an object store outage");
        }
        for id in catalog.database_by_id(self.database).iter().flat_map(|database| &database.vgroups) {
            let vgroup = Vgroup { replicas: Vec::new(), ..catalog.vgroups[id] };
            let end = archived_position(last, &vgroup)
                .map_err(|gap| Error::new(SqlState::ObjectNotInPrerequisiteState, gap))?;
            let before = last.stretches.iter().find(|stretch| stretch.vgroup.id == *id);
            let heirs = before.map(|stretch| stretch.heirs.clone()).unwrap_or_default();
            next.stretches.push(LogRange { vgroup, log: Vec::new(), end, heirs });
        }
        Ok(next)
    }

    /// Uploads the entries that the local replica of a vgroup has applied but the archive lacks. `stretch` is that
    /// vgroup's log range in the new segment, and is extended to include them. Does nothing without a local replica.
    async fn upload_range(
        &self,
        archive: &Archive,
        state: &ArchiveState,
        number: u64,
        stretch: &mut LogRange,
    ) -> Result<()> {
        let Some(replica) = self.archiver.vnodes.replica(stretch.vgroup.id) else { return Ok(()) };
        let applied = replica.shard.vnode().map_err(halt_to_error)?.applied();
        let Some(applied) = applied.filter(|applied| applied.index > stretch.end.index) else { return Ok(()) };
        if has_data_changes(&replica, stretch.end, applied).await? {
            let bound = LogBound { vgroup: stretch.vgroup.id, lower: applied.index, upper: applied, time_ms: i64::MAX };
            let put = |content| archive.put_entries(state.timeline, number, content);
            (stretch.log, stretch.end) =
                self.archiver.shipper.upload_applied_log(&replica, stretch.end, bound, put).await?;
        }
        Ok(())
    }
}

/// Returns the last segment in the object store, which may be newer than the catalog records. Fails if another cluster
/// has continued the timeline.
async fn read_last_segment(archive: &Archive, catalog: &Catalog, state: &ArchiveState) -> Result<ArchiveSegment> {
    let Some(last_recorded) = state.segments.checked_sub(1).filter(|_| state.bases_ms.is_some()) else {
        fail!(ObjectNotInPrerequisiteState, "the WAL archive has no base backup yet");
    };
    archive.join_timeline(state.timeline, last_recorded).await?;
    let mut last = archive.read_segment(state.timeline, last_recorded).await?;
    for number in
        archive.segments_after(TimelinePosition { timeline: state.timeline, cut: last_recorded, edited: 0 }).await?
    {
        last = archive.read_segment(state.timeline, number).await?;
        if !state.authors.contains(&last.author) && !catalog.archival.is_stop_author(last.author) {
            fail!(ObjectInUse, "archive segment {number} was written by an unknown process, perhaps a cluster copy");
        }
    }
    Ok(last)
}
