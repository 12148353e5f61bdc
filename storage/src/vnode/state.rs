//! The in-memory metadata of a vnode: its tables, tombstones, outcomes for retries, and log position.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use model::{Suid, TimeRange};

use crate::vnode::aliases::Aliases;
use crate::vnode::bookmarks::Bookmarks;
use crate::vnode::pair::ReplicationState;
use crate::vnode::pair::gaps::SkippedPositions;
use crate::vnode::pair::histories::Histories;
use crate::vnode::series::{Series, SeriesId, SeriesList, SeriesRegistry};
use crate::vnode::tombstones::TombstoneRegistry;
use crate::vnode::write::retry::RetryTable;
use crate::wal::Position;

/// The row id of a plain table's first row.
pub(crate) const FIRST_ROW_ID: i64 = 1;

/// The replicated state of a vnode, apart from its rows.
#[derive(Default)]
pub(crate) struct State {
    /// The last entry that was applied.
    pub(crate) applied: Option<Position>,
    /// The last Raft membership, and the position at which it was applied.
    pub(crate) membership: Option<(Position, Bytes)>,
    /// The highest epoch of any applied entry. The epoch rises when the vgroup's range of table name hashes changes, as
    /// in a split, and entries with an older epoch are rejected.
    pub(crate) epoch: u64,
    /// The version of the last applied entry. It increases with every entry.
    pub(crate) clock: u64,
    /// Runs numbered below this come from the vnode that this one was split from.
    pub(crate) inherited: u32,
    pub(crate) aliases: Aliases,
    pub(crate) cold: crate::vnode::cold::ColdState,
    pub(crate) bookmarks: Bookmarks,
    pub(crate) pairing: Option<ReplicationState>,
    pub(crate) histories: Histories,
    pub(crate) skipped_positions: SkippedPositions,
    /// The time bucket and number of each run file that the last flush wrote, as loaded from disk. Opening the vnode
    /// after a crash uses it to detect missing files.
    pub(crate) flushed: Vec<(i32, u32)>,
    /// The series id that the next created table will get.
    pub(crate) next_sid: u32,
    /// The dropped relations. Late writes to them are rejected.
    pub(crate) dropped: BTreeSet<Suid>,
    /// The next row id in chunk 0 of each plain table. Only this tells a plain table from a time series.
    pub(crate) row_ids: BTreeMap<Suid, i64>,
    pub(crate) chunks: BTreeMap<Suid, Arc<super::chunks::TableChunks>>,
    /// The number of buckets that chunks have used up.
    pub(crate) chunk_buckets: u32,
    pub(crate) retries: RetryTable,
    /// The changes that streams and consumer groups have yet to process.
    pub(crate) watchers: crate::vnode::watchers::Watchers,
    /// The parts of the state that changed since the last flush began, and so must be written by the next one.
    pub(crate) dirty: DirtyState,
    pub(crate) series: SeriesRegistry,
    pub(crate) tombstones: TombstoneRegistry,
    /// The relations from which at least one table was dropped. Their stored rows may belong to tables that no longer
    /// exist, and must be filtered by series id.
    gaps: BTreeSet<Suid>,
    /// The number of deletes, and of updates of plain tables, in each relation since the vnode was opened.
    deletes: HashMap<Suid, u64>,
    /// The version of the last range delete or table drop in each relation since the vnode was opened.
    pub(crate) last_removals: HashMap<Suid, u64>,
}

/// Tracks the parts of the state that the next flush must write. The tables, their histories, the tombstones and the
/// retry table track their own changes.
#[derive(Clone, Debug, Default)]
pub(crate) struct DirtyState {
    /// The sids of each relation's tables that were dropped since the last flush began.
    pub(crate) dropped_tables: BTreeMap<Suid, Vec<u32>>,
    pub(crate) dropped: BTreeSet<Suid>,
    pub(crate) row_ids: BTreeSet<Suid>,
    pub(crate) chunks: BTreeSet<Suid>,
    pub(crate) gaps: BTreeSet<Suid>,
    pub(crate) bookmarks: bool,
    pub(crate) pairing: bool,
}

impl State {
    /// Returns the table with this name.
    pub(crate) fn by_name(&self, name: &str) -> Option<&SeriesId> {
        self.series.index.by_name(name)
    }

    /// Returns the table with this series id.
    pub(crate) fn by_sid(&self, sid: u32) -> Option<&SeriesId> {
        self.series.index.by_sid(sid)
    }

    /// Returns a table that the running entry changes, if it exists.
    pub(crate) fn table_to_change(&self, sid: u32) -> Option<Arc<Series>> {
        self.by_sid(sid)?;
        Some(Arc::clone(self.series.resident(sid).expect("the tables that an entry changes are read beforehand")))
    }

    /// Returns the tables of a relation.
    pub(crate) fn relation(&self, suid: Suid) -> SeriesList {
        self.series.relation(suid)
    }

    /// Returns the relations that have tables, in ascending order.
    pub(crate) fn relations(&self) -> Vec<Suid> {
        self.series.count_tables().map(|(suid, _)| suid).collect()
    }

    /// Returns the bucket of a plain table, or `None` for a time series.
    pub(crate) fn plain_bucket(&self, suid: Suid) -> Option<i32> {
        self.row_ids.get(&suid)?;
        let series = self.relation(suid).sids().first().and_then(|sid| self.series.resident(*sid));
        Some(series.map_or(super::keys::PLAIN_BUCKET, |series| super::keys::plain_bucket_of(&series.name, series.sid)))
    }

    /// Returns the number of tables.
    pub(crate) fn table_count(&self) -> usize {
        self.series.index.len()
    }

    /// Returns whether any table of the relation was ever dropped, in which case stored rows may belong to no table.
    pub(crate) fn has_dropped_tables(&self, suid: Suid) -> bool {
        self.gaps.contains(&suid)
    }

    /// Returns the number of deletes in this relation since the vnode was opened.
    pub(crate) fn delete_count(&self, suid: Suid) -> u64 {
        self.deletes.get(&suid).copied().unwrap_or(0)
    }

    /// Increments the number of deletes in a relation.
    pub(crate) fn count_delete(&mut self, suid: Suid) {
        *self.deletes.entry(suid).or_default() += 1;
    }

    /// Marks relation `suid` as having had a table dropped. It is called while loading stored metadata, so the next
    /// flush need not write the mark.
    pub(crate) fn load_table_drop(&mut self, suid: Suid) {
        self.gaps.insert(suid);
    }

    /// Adds a table, or replaces the table with the same sid, and marks it for the next flush.
    pub(crate) fn put_series(&mut self, series: Series) {
        if let Some(old) = self.table_to_change(series.sid).filter(|old| old.visible_tags().ne(series.visible_tags())) {
            self.watchers.record_tag_change(&old);
        }
        self.next_sid = self.next_sid.max(series.sid + 1);
        self.series.put(series);
    }

    /// Removes the table with this sid, if it exists, and marks the drop for the next flush.
    pub(crate) fn remove_series(&mut self, sid: u32) {
        let Some(series) = self.table_to_change(sid) else { return };
        self.watchers.record_former_table(&series);
        self.series.remove(&series);
        self.dirty.dropped_tables.entry(series.suid).or_default().push(sid);
        self.record_table_drop(series.suid);
        self.last_removals.insert(series.suid, self.clock + 1);
    }

    fn record_table_drop(&mut self, suid: Suid) {
        if self.gaps.insert(suid) {
            self.dirty.gaps.insert(suid);
        }
    }

    /// Drops all tables of a relation and rejects further writes to it. Returns the number of dropped tables.
    pub(crate) fn drop_relation(&mut self, suid: Suid) -> u64 {
        self.watchers.remove_source(suid);
        let sids = self.series.remove_relation(suid).sids();
        self.dirty.dropped_tables.entry(suid).or_default().extend_from_slice(&sids);
        self.record_table_drop(suid);
        if self.dropped.insert(suid) {
            self.dirty.dropped.insert(suid);
        }
        self.deletes.remove(&suid);
        self.last_removals.remove(&suid);
        if self.row_ids.remove(&suid).is_some() {
            self.dirty.row_ids.insert(suid);
        }
        if self.chunks.remove(&suid).is_some() {
            self.dirty.chunks.insert(suid);
        }
        self.tombstones.drop_relation(suid);
        sids.len() as u64
    }

    /// Adds a tombstone for `range` in the given series, or in all series of the relation for `None`.
    pub(crate) fn delete_range(&mut self, suid: Suid, sids: Option<&[u32]>, range: TimeRange, version: u64) {
        // A delete that is not replicated must not replace tombstones that the partner cluster has yet to receive.
        let replaces =
            self.pairing.as_ref().filter(|_| !self.must_replicate(version)).map_or(version, |pairing| pairing.horizon);
        self.tombstones.delete_range(suid, sids, range, (version, replaces));
        self.last_removals.insert(suid, version.max(self.clock + 1));
    }

    /// Returns whether a flush would store or delete tombstones or pages, even if no entry was applied since the last.
    pub(crate) fn has_deletes_to_flush(&self) -> bool {
        self.tombstones.has_changes() || self.series.has_unused_pages() || self.series.has_pages_to_erase()
    }
}
