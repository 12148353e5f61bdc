//! Applies a page of changes from the partner cluster. For each tag, cell and delete the greater version wins, so
//! applying a page twice changes nothing.
//!
//! A DROP removes a child table together with all changes that were made to it without knowledge of that DROP. Every
//! item of a page therefore belongs to one *incarnation* of its table, identified by the last DROP that the source
//! knew. See [`State::is_stale_incarnation`].

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::AsArray;
use arrow::datatypes::{DataType as Arrow, UInt64Type};
use model::command::{COUNTER_BITS, Chunk, Operation, Rejection, Target};
use model::replication::pair::{Delete, LiveTable, Page, ReplicationOp, TableState, VERSIONS};
use model::write::Keys;
use model::{ColumnId, Suid, Value};

use crate::vnode::pair::ReplicationState;
use crate::vnode::pair::histories::{History, MARGIN};
use crate::vnode::series::Series;
use crate::vnode::state::State;
use crate::vnode::tombstones::DeletedRow;
use crate::vnode::write::memtable::{MemChunk, as_type};
use crate::vnode::{Inner, VnodeOptions};

/// A batch (page) of changes replicated from the partner cluster, as read from this vnode's log, with the lookup tables
/// needed to apply it.
pub(crate) struct IncomingPage {
    page: Box<Page>,
    /// Whether the changes were logged as [`ReplicationOp::ApplyChecked`], which enables extra checks for dropped
    /// tables. Entries logged by older releases must still be applied without these checks.
    checked: bool,
    /// The sorted ids of the relations in these changes that are single tables rather than super tables. A replicated
    /// DROP of a child table with the same name does not affect them.
    standalone: Vec<Suid>,
    /// Maps a table name in the received changes to the version of its last DROP, as known to the sending cluster.
    dropped: BTreeMap<String, u64>,
}

impl IncomingPage {
    /// Returns the names of the tables that the page may create, change or drop.
    pub(crate) fn table_names(&self) -> impl Iterator<Item = &str> {
        self.page.tables.iter().map(|table| table.name.as_str())
    }
    /// Extracts the batch of replicated changes from an `Apply` or `ApplyChecked` operation. Returns `None` for other
    /// operations.
    pub(crate) fn from_op(change: &ReplicationOp) -> Option<Self> {
        let (page, checked, standalone) = match change {
            ReplicationOp::Apply(page) => (page, false, Vec::new()),
            ReplicationOp::ApplyChecked { page, standalone } => (page, true, standalone.clone()),
            _ => return None,
        };
        let drops = page.tables.iter().filter(|table| table.dropped > 0);
        let dropped = drops.map(|table| (table.name.clone(), table.dropped)).collect();
        Some(Self { page: page.clone(), checked, standalone, dropped })
    }

    fn is_standalone(&self, suid: Suid) -> bool {
        self.standalone.binary_search(&suid).is_ok()
    }

    /// Returns whether these replicated changes are too old to apply safely. A local DROP that their sender had not
    /// seen must override them, but this vnode remembers DROPs only for a limited time.
    fn is_outdated(&self, pairing: &ReplicationState) -> bool {
        self.checked && pairing.outbound.is_some() && self.page.seen.saturating_add(MARGIN) < pairing.horizon
    }
}

/// Returns the version of each row in a batch received from the partner cluster, or `None` if the batch has no version
/// column.
pub(super) fn row_versions(chunk: &Chunk) -> Option<Vec<u64>> {
    let column = chunk.columns.iter().find(|column| column.id == VERSIONS)?;
    Some(as_type(&column.values, &Arrow::UInt64).as_primitive::<UInt64Type>().values().to_vec())
}

/// Returns the names of the target tables of a received chunk.
pub(super) fn table_names(chunk: &Chunk) -> impl Iterator<Item = &str> {
    chunk.targets.iter().map(|target| match target {
        Target::Create(table) => table.name.as_str(),
        Target::Existing { .. } => "",
    })
}

/// Validates a batch (page) of changes from the partner cluster: it must start at this vnode's replication position and
/// be applicable as a whole. Returns the row batches contained in the operations `rows`.
pub(crate) fn check_page(
    state: &State,
    options: &VnodeOptions,
    incoming: &IncomingPage,
    rows: &[Operation],
) -> Result<Vec<Chunk>, Rejection> {
    let page = &*incoming.page;
    if state.pairing.as_ref().is_some_and(|pairing| incoming.is_outdated(pairing)) {
        return Err(Rejection::Stale);
    }
    let flow = state.pairing.as_ref().and_then(|pairing| pairing.inbound.as_ref());
    if !flow.is_some_and(|flow| flow.link == page.link && flow.position(page.hashes) == page.after) {
        return Err(Rejection::Stale);
    }
    if !options.hashes().covers(page.hashes) || page.tables.iter().any(|table| !page.hashes.contains_table(&table.name))
    {
        return Err(Rejection::WrongVgroup);
    }
    for table in &page.tables {
        let Some((living, known)) = table.live.as_ref().zip(state.by_name(&table.name)) else { continue };
        let is_removed = state.has_new_drop(page, table) && !incoming.is_standalone(known.suid);
        if living.suid != known.suid && !is_removed && !state.is_stale_incarnation(incoming, living.suid, &table.name) {
            return Err(Rejection::OtherRelation(table.name.clone()));
        }
    }
    let chunk = |operation: &Operation| match operation {
        Operation::Write(chunk) if matches!(chunk.keys, Keys::Given(_)) && row_versions(chunk).is_some() => {
            Ok(chunk.clone())
        }
        _ => Err(Rejection::Stale),
    };
    // A standby's copy of the entry also has a bookmark with the entry's original position.
    rows.iter().filter(|operation| !operation.is_bookmark()).map(chunk).collect()
}

impl State {
    /// Returns whether the changes received in `page` include a DROP of `table` by the partner cluster that this vnode
    /// has not applied yet.
    fn has_new_drop(&self, page: &Page, table: &TableState) -> bool {
        let reached =
            self.pairing.iter().flat_map(|pairing| &pairing.inbound).map(|flow| flow.reached_version(page.hashes));
        table.dropped > reached.fold(self.histories.drop_version(&table.name), u64::max)
            && !self.must_replicate(table.dropped)
    }

    /// Returns whether the received changes to table `name` must be ignored, because this cluster dropped the table and
    /// the partner cluster did not know that when it sent them.
    fn is_stale_incarnation(&self, incoming: &IncomingPage, suid: Suid, name: &str) -> bool {
        let dropped_at = self.histories.drop_version(name);
        let known = || incoming.dropped.get(name).copied().unwrap_or(0).max(incoming.page.seen);
        let outbound = self.pairing.as_ref().and_then(|pairing| pairing.outbound.as_ref());
        self.must_replicate(dropped_at)
            && !incoming.is_standalone(suid)
            && outbound.is_some_and(|flow| dropped_at > known().max(flow.floor))
    }

    /// Returns the local series id of table `name`, for applying replicated rows or deletes to it. Returns `None` if it
    /// does not exist, or this cluster dropped it without the sender's knowledge.
    fn target_sid(&self, incoming: &IncomingPage, suid: Suid, name: &str) -> Option<u32> {
        let series = self.by_name(name).filter(|series| series.suid == suid)?;
        (!self.is_stale_incarnation(incoming, suid, name)).then_some(series.sid)
    }

    fn apply_drop(&mut self, incoming: &IncomingPage, table: &TableState) {
        let mut history = History::default();
        match self.by_name(&table.name).map(|series| (series.suid, series.sid)) {
            Some((suid, _)) if incoming.is_standalone(suid) => history = self.histories.get(&table.name),
            Some((_, sid)) => self.remove_series(sid),
            None => {}
        }
        self.histories.put(&table.name, History { dropped: table.dropped, ..history }, 0);
    }

    fn apply_table(&mut self, incoming: &IncomingPage, table: &TableState) {
        if self.has_new_drop(&incoming.page, table) {
            self.apply_drop(incoming, table);
        }
        let Some(theirs) = &table.live else { return };
        if self.dropped.contains(&theirs.suid) || self.is_stale_incarnation(incoming, theirs.suid, &table.name) {
            return;
        }
        let known = self.by_name(&table.name).and_then(|known| self.table_to_change(known.sid));
        let yields = self.pairing.as_ref().is_some_and(ReplicationState::partner_wins_ties);
        let joined = known
            .as_ref()
            .map_or_else(|| theirs.clone(), |known| merge_tables(&self.live_table(known), theirs, yields));
        let (sid, uid) = known.as_ref().map_or((self.next_sid, theirs.uid), |known| (known.sid, known.uid));
        let name = Arc::from(table.name.as_str());
        let created_ms = (joined.created >> COUNTER_BITS) as i64;
        let mut series = Series { sid, suid: theirs.suid, uid, name, tags: Vec::new(), created_ms };
        joined.tags.into_iter().for_each(|(id, value)| series.set_tag(id, value));
        if known.is_none_or(|known| *known != series) {
            self.put_series(series);
        }
        let set = joined.tag_versions.into_iter().collect();
        let history = History { created: joined.created, tag_versions: set, ..self.histories.get(&table.name) };
        self.histories.put(&table.name, history, self.horizon());
    }

    fn apply_delete(&mut self, incoming: &IncomingPage, delete: &Delete, options: &VnodeOptions) {
        let Delete { suid, range, version, .. } = *delete;
        let page = &incoming.page;
        let sids: Option<Vec<u32>> = match &delete.table {
            Some(name) if incoming.checked => Some(self.target_sid(incoming, suid, name).into_iter().collect()),
            Some(name) => Some(
                self.by_name(name).filter(|series| series.suid == suid).map(|series| series.sid).into_iter().collect(),
            ),
            None if page.hashes.covers(options.hashes()) => None,
            // Limit the delete to the page's hash range. The source's other vgroups send their own deletes, with
            // different versions.
            None => {
                let is_covered =
                    |sid: &u32| self.by_sid(*sid).is_some_and(|id| page.hashes.contains_hash(id.routing_hash));
                Some(self.relation(suid).sids().iter().copied().filter(is_covered).collect())
            }
        };
        self.count_delete(suid);
        self.watchers.record_range(suid, sids.as_deref(), range);
        match sids.as_deref() {
            Some([sid]) if range.min == range.max => {
                let row = DeletedRow::new(*sid, range.min, delete.second_key.clone(), version);
                self.tombstones.delete_rows(suid, vec![row]);
            }
            sids => self.tombstones.delete_range(suid, sids, range, (version, version)),
        }
    }
}

/// Merges this cluster's and the partner cluster's metadata of one table. Each tag gets the value that was set last. On
/// a tie, the partner's value wins if `yields` is true.
fn merge_tables(ours: &LiveTable, theirs: &LiveTable, yields: bool) -> LiveTable {
    let version = |table: &LiveTable, id: ColumnId| {
        table
            .tag_versions
            .iter()
            .find(|(tag, _)| *tag == id)
            .map_or(table.created, |(_, version)| table.created.max(*version))
    };
    let wins = |id: ColumnId| (version(theirs, id), yields) > (version(ours, id), false);
    let tags = ours.tags.iter().filter(|(id, _)| !wins(*id)).chain(theirs.tags.iter().filter(|(id, _)| wins(*id)));
    let tags: Vec<(ColumnId, Value)> = tags.cloned().collect();
    let set = ours
        .tag_versions
        .iter()
        .chain(&theirs.tag_versions)
        .map(|(id, _)| (*id, version(ours, *id).max(version(theirs, *id))));
    LiveTable { created: ours.created.max(theirs.created), tags, tag_versions: set.collect(), ..ours.clone() }
}

impl Inner {
    /// Applies a batch (page) of table changes, rows and deletes from the partner cluster, which [`check_page`] must
    /// have accepted.
    pub(crate) fn apply_page(&mut self, incoming: &IncomingPage, rows: Vec<Chunk>, options: &VnodeOptions) {
        let state = &mut self.state;
        let page = &incoming.page;
        page.tables.iter().for_each(|table| state.apply_table(incoming, table));
        let mut taken = 0;
        let mut latest = page.max_version();
        for chunk in rows {
            let Some(rows) = state.build_mem_chunk(incoming, &chunk) else { continue };
            if page.plain.contains(&chunk.suid) {
                state.reserve_row_ids(chunk.suid, &rows);
            }
            state.admit_rows(chunk.suid, &rows);
            (taken, latest) = (taken + rows.rows() as u64, latest.max(rows.version_max));
            state.watchers.record_rows(chunk.suid, &rows);
            self.active.push(chunk.suid, rows, options.precision, true);
        }
        for delete in &page.deletes {
            if !state.dropped.contains(&delete.suid) {
                state.apply_delete(incoming, delete, options);
            }
        }
        if let Some(flow) = state.pairing.as_mut().and_then(|pairing| pairing.inbound.as_mut()) {
            flow.rows += taken;
            flow.advance(page.hashes, page.end);
        }
        state.observe_version(latest);
        state.advance_horizon(options.hashes());
    }
}

impl State {
    /// Converts a received chunk to a memtable chunk, leaving out the rows of tables that do not exist here.
    fn build_mem_chunk(&self, incoming: &IncomingPage, chunk: &Chunk) -> Option<MemChunk> {
        const NOBODY: u32 = u32::MAX;
        let (Keys::Given(keys), least) = (&chunk.keys, self.pairing.as_ref()?.inbound.as_ref()?.initial_copy_version())
        else {
            return None;
        };
        let sid = |name: &str| self.target_sid(incoming, chunk.suid, name).unwrap_or(NOBODY);
        let tables: Vec<u32> = table_names(chunk).map(sid).collect();
        let sids = (0..keys.len()).map(|row| tables[chunk.ordinals.get(row).map_or(0, |at| *at as usize)]).collect();
        let versions = row_versions(chunk)?.into_iter().map(|version| version.max(least)).collect();
        let columns = chunk.columns.iter().filter(|column| column.id != VERSIONS).cloned().collect();
        let rows = MemChunk::with_versions(sids, keys.clone(), versions, columns);
        if tables.contains(&NOBODY) || keys.is_empty() {
            rows.retain(|row| rows.sids[row] != NOBODY)
        } else {
            Some(rows)
        }
    }
}
