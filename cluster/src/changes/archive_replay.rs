//! Brings the survivor of a lost quorum up to the end of its WAL archive, before it becomes the only voter. The archive
//! and its standbys then continue without a gap.

use std::io;

use archive::{Archive, ArchiveSegment};
use bytes::Bytes;
use model::catalog::counter::{Counter, CounterChange};
use model::catalog::{Catalog, CatalogChange, Replica, Vgroup};
use model::recovery::{ArchiveEvent, ArchiveState, RecoveryChange, TimelinePosition};
use model::{Result, error, fail};
use storage::wal::Position;

use super::ChangeExecutor;
use crate::raft::log_repair::append_committed;
use crate::vgroup::halt_to_error;
use crate::vnodes::files::INITIAL_POSITION;
use crate::wal_archive::log_shipping::split_log_blob;

/// The replay of one vgroup's archived entries into one replica.
pub(super) struct ArchiveReplay<'a> {
    pub(super) changes: &'a ChangeExecutor,
    pub(super) catalog: &'a Catalog,
    pub(super) vgroup: &'a Vgroup,
    pub(super) survivor: Replica,
}

impl ArchiveReplay<'_> {
    /// Replays what the survivor lacks. Fails if archived changes would be lost, or if that cannot be ruled out.
    pub(super) async fn run(&self) -> Result<()> {
        let id = self.vgroup.database;
        let catalog = self.catalog;
        let Some((state, database)) = catalog.recovery.archives.get(&id).zip(catalog.database_by_id(id)) else {
            return Ok(());
        };
        if state.segments == 0 {
            return Ok(());
        }
        self.replay(state).await.map_err(|error| {
            let name = &database.name;
            let url = &state.url;
            let hint = format!(
                "RESTORE DATABASE \"{name}\" AS another_name FROM '{url}' has everything that was archived. \
                 To continue without that, first run ALTER DATABASE \"{name}\" WAL_ARCHIVE ''"
            );
            let why = format!("its WAL archive cannot be replayed: {error}");
            super::quorum_recovery::cannot_restore(self.vgroup.id, &why, hint)
        })
    }

    async fn replay(&self, state: &ArchiveState) -> Result<()> {
        let archive = self.changes.remote_wal.stores.open_store(&state.url)?;
        let timeline = state.timeline;
        let end =
            *archive.segments_after(TimelinePosition { timeline, cut: state.segments - 1, edited: 0 }).await?.end();
        let last = archive.read_segment(timeline, end).await?;
        let replayed = match last.edited > state.edited {
            true => Err(error!(ObjectNotInPrerequisiteState, "it has definitions that the surviving metadata lacks")),
            false => self.replay_entries(&archive, timeline, end).await,
        };
        if replayed.is_err() {
            archive.record_divergence(timeline, end).await?;
        }
        replayed?;
        // The archiver would take segments that the surviving metadata has missed for those of a copy of this cluster.
        for number in state.segments..=end {
            let event = ArchiveEvent::Segment {
                number,
                until_ms: last.moment.began_ms,
                edited: last.edited,
                author: last.author,
            };
            self.changes.router.apply_recovery_change(RecoveryChange::Archived(timeline, event)).await?;
        }
        self.advance_sequences(&last).await
    }

    /// Goes back to the last segment that the survivor has in full, and appends the entries of the later ones.
    async fn replay_entries(&self, archive: &Archive, timeline: u64, end: u64) -> Result<()> {
        let mut missed = Vec::new();
        for number in (0..=end).rev() {
            let segment = archive.read_segment(timeline, number).await?;
            let range = segment.range_continuing(self.vgroup.id, self.vgroup.hash_begin);
            if range.is_some_and(|range| range.vgroup.id != self.vgroup.id) {
                fail!(ObjectNotInPrerequisiteState, "the vgroup was split after the surviving metadata was written");
            }
            let mut previous = range.map_or(INITIAL_POSITION, |range| range.end);
            if !self.append(previous, &[]).await? {
                missed.extend(range.iter().flat_map(|range| range.log.iter().rev().cloned()));
                continue;
            }
            while let Some(blob) = missed.pop() {
                let entries: Vec<_> =
                    split_log_blob(archive.read_blob(&blob).await?).collect::<Result<_, _>>().map_err(halt_to_error)?;
                if !self.append(previous, &entries).await? {
                    fail!(SerializationFailure, "the survivor's log has changed meanwhile");
                }
                previous = entries.last().map_or(previous, |(position, _)| *position);
            }
            return Ok(());
        }
        fail!(ObjectNotInPrerequisiteState, "the survivor is older than its first segment")
    }

    async fn append(&self, previous: Position, entries: &[(Position, Bytes)]) -> Result<bool> {
        let call = |call| self.changes.call_replica(self.catalog, self.vgroup.id, &self.survivor, call);
        append_committed(call, previous, entries).await.map_err(|why: io::Error| error!(IoError, "{why}"))
    }

    /// Keeps sequences from repeating the values in the replayed rows.
    async fn advance_sequences(&self, last: &ArchiveSegment) -> Result<()> {
        for ((suid, column), archived) in Counter::load_all(&last.numbers.serials) {
            let exists = self.catalog.relation(suid).is_some_and(|(_, table)| table.column_by_id(column).is_some());
            if exists
                && Counter::load(&self.catalog.serials, (suid, column))
                    .is_none_or(|current| archived.is_newer_than(current))
            {
                self.changes
                    .router
                    .commit_change(CatalogChange::ChangeCounter { suid, column, change: CounterChange::Set(archived) })
                    .await?;
            }
        }
        Ok(())
    }
}
