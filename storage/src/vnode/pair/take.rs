//! Applies a page of the other cluster's changes. Of each tag, cell and delete the greater version counts, so a page that comes twice
//! changes nothing.
//!
//! A DROP takes a table with all that was done to it by whoever had not heard of that DROP.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::AsArray;
use arrow::datatypes::{DataType as Arrow, UInt64Type};
use model::command::{COUNTER_BITS, Chunk, Operation, Rejection, Target};
use model::pair::{Delete, Living, Page, TableState, VERSIONS};
use model::write::Keys;
use model::{ColumnId, Value};

use crate::vnode::pair::Pairing;
use crate::vnode::pair::histories::History;
use crate::vnode::state::{FIRST_ROW_ID, State};
use crate::vnode::write::memtable::{MemChunk, as_type};
use crate::vnode::write::registry::Series;
use crate::vnode::{Inner, VnodeOptions};

/// The versions of a page's rows; None if they lack them.
pub(super) fn versions(chunk: &Chunk) -> Option<Vec<u64>> {
    let column = chunk.columns.iter().find(|column| column.id == VERSIONS)?;
    Some(as_type(&column.values, &Arrow::UInt64).as_primitive::<UInt64Type>().values().to_vec())
}

/// The names of the tables that a page's rows go to.
pub(super) fn names(chunk: &Chunk) -> impl Iterator<Item = &str> {
    chunk.targets.iter().map(|target| match target {
        Target::Create(table) => table.name.as_str(),
        Target::Existing { .. } => "",
    })
}

/// The rows of a page, if it is the turn of that page and all of it can be applied.
pub(crate) fn check(
    state: &State,
    options: &VnodeOptions,
    page: &Page,
    rows: &[Operation],
) -> Result<Vec<Chunk>, Rejection> {
    let flow = state.pairing.as_ref().and_then(|pairing| pairing.inbound.as_ref());
    if !flow.is_some_and(|flow| flow.link == page.link && flow.mark(page.hashes) == page.after) {
        return Err(Rejection::Stale);
    }
    if !options.hashes().covers(page.hashes) || page.tables.iter().any(|table| !page.hashes.has(&table.name)) {
        return Err(Rejection::WrongVgroup);
    }
    for table in &page.tables {
        let Some((living, known)) = table.living.as_ref().zip(state.by_name(&table.name)) else { continue };
        if living.suid != known.suid && !state.drops(page, table) && !state.outlives(page, &table.name, table.dropped) {
            return Err(Rejection::OtherRelation(table.name.clone()));
        }
    }
    let chunk = |operation: &Operation| match operation {
        Operation::Write(chunk) if matches!(chunk.keys, Keys::Given(_)) && versions(chunk).is_some() => {
            Ok(chunk.clone())
        }
        _ => Err(Rejection::Stale),
    };
    // A standby's copy of the entry says where that stood.
    rows.iter().filter(|operation| !operation.is_bookmark()).map(chunk).collect()
}

impl State {
    /// Whether the source says that it has dropped a table, and that is news.
    fn drops(&self, page: &Page, table: &TableState) -> bool {
        let reached = self.pairing.iter().flat_map(|pairing| &pairing.inbound).map(|flow| flow.reached(page.hashes));
        table.dropped > reached.fold(self.histories.dropped(&table.name), u64::max) && !self.shares(table.dropped)
    }

    /// Whether a DROP here has yet to reach the source, whose last one of that name is `dropped`: it takes all that the page says of it.
    fn outlives(&self, page: &Page, name: &str, dropped: u64) -> bool {
        let own = self.histories.dropped(name);
        let outbound = self.pairing.as_ref().and_then(|pairing| pairing.outbound.as_ref());
        outbound.is_some_and(|flow| own > dropped.max(page.seen).max(flow.floor)) && self.shares(own)
    }

    fn take_table(&mut self, page: &Page, table: &TableState) {
        if self.outlives(page, &table.name, table.dropped) {
            return;
        }
        if self.drops(page, table) {
            if let Some(sid) = self.by_name(&table.name).map(|series| series.sid) {
                self.remove_series(sid);
            }
            self.histories.put(&table.name, History { dropped: table.dropped, ..History::default() }, 0);
        }
        let Some(theirs) = table.living.as_ref().filter(|living| !self.dropped.contains(&living.suid)) else { return };
        let known = self.by_name(&table.name).cloned();
        let yields = self.pairing.as_ref().is_some_and(Pairing::yields);
        let joined = known.as_ref().map_or_else(|| theirs.clone(), |known| join(&self.living(known), theirs, yields));
        let (sid, uid) = known.as_ref().map_or((self.next_sid, theirs.uid), |known| (known.sid, known.uid));
        let (name, created_ms) = (Arc::from(table.name.as_str()), (joined.created >> COUNTER_BITS) as i64);
        let mut series = Series { sid, suid: theirs.suid, uid, name, tags: Vec::new(), created_ms };
        joined.tags.into_iter().for_each(|(id, value)| series.set_tag(id, value));
        if known.is_none_or(|known| *known != series) {
            self.put_series(series);
        }
        let set = joined.set.into_iter().collect();
        let history = History { created: joined.created, set, ..self.histories.of(&table.name) };
        self.histories.put(&table.name, history, self.horizon());
    }

    fn take_delete(&mut self, page: &Page, delete: &Delete, options: &VnodeOptions) {
        let Delete { suid, range, version, .. } = *delete;
        let sids: Option<Vec<u32>> = match &delete.table {
            Some(name) => Some(self.by_name(name).filter(|of| of.suid == suid).map(|of| of.sid).into_iter().collect()),
            None if page.hashes.covers(options.hashes()) => None,
            // The source's other vgroups have deletes of their own, with other versions.
            None => Some(self.relation(suid).iter().filter(|of| page.hashes.has(&of.name)).map(|of| of.sid).collect()),
        };
        self.count_delete(suid);
        self.change_tombstones(suid, |tombstones| match sids.as_deref() {
            Some([sid]) if range.min == range.max => tombstones.delete_key(*sid, range.min, version),
            sids => tombstones.delete_range(sids, range, version, version),
        });
    }
}

/// One table of what two clusters have: each tag as it was set last.
fn join(own: &Living, theirs: &Living, yields: bool) -> Living {
    let version = |of: &Living, id: ColumnId| {
        of.set.iter().find(|(tag, _)| *tag == id).map_or(of.created, |(_, version)| of.created.max(*version))
    };
    let wins = |id: ColumnId| (version(theirs, id), yields) > (version(own, id), false);
    let tags = own.tags.iter().filter(|(id, _)| !wins(*id)).chain(theirs.tags.iter().filter(|(id, _)| wins(*id)));
    let tags: Vec<(ColumnId, Value)> = tags.cloned().collect();
    let set = own.set.iter().chain(&theirs.set).map(|(id, _)| (*id, version(own, *id).max(version(theirs, *id))));
    Living { created: own.created.max(theirs.created), tags, set: set.collect(), ..own.clone() }
}

impl Inner {
    /// Applies what [`check`] has let pass.
    pub(crate) fn take(&mut self, page: &Page, rows: Vec<Chunk>, options: &VnodeOptions) {
        let state = &mut self.state;
        page.tables.iter().for_each(|table| state.take_table(page, table));
        let dropped: BTreeMap<&str, u64> =
            page.tables.iter().map(|table| (table.name.as_str(), table.dropped)).collect();
        let (mut taken, mut latest) = (0, page.latest());
        for chunk in rows {
            let Some(rows) = state.rows_of(page, &chunk, &dropped) else { continue };
            if page.plain.contains(&chunk.suid) {
                // It may be written to when the link has ended.
                let next = state.row_ids.get(&chunk.suid).copied().unwrap_or(FIRST_ROW_ID);
                let more = rows.key_range.max.saturating_add(1).saturating_sub(next);
                state.assign_row_ids(chunk.suid, usize::try_from(more).unwrap_or(0));
            }
            (taken, latest) = (taken + rows.rows() as u64, latest.max(rows.version_max));
            self.active.push(chunk.suid, rows, options.precision);
        }
        for delete in &page.deletes {
            if !state.dropped.contains(&delete.suid) {
                state.take_delete(page, delete, options);
            }
        }
        if let Some(flow) = state.pairing.as_mut().and_then(|pairing| pairing.inbound.as_mut()) {
            flow.rows += taken;
            flow.advance(page.hashes, page.end);
        }
        state.observe(latest);
        state.settle(options.hashes());
    }
}

impl State {
    /// The rows of a chunk whose tables are here.
    fn rows_of(&self, page: &Page, chunk: &Chunk, dropped: &BTreeMap<&str, u64>) -> Option<MemChunk> {
        const NOBODY: u32 = u32::MAX;
        let (Keys::Given(keys), least) = (&chunk.keys, self.pairing.as_ref()?.inbound.as_ref()?.copied()) else {
            return None;
        };
        let sid = |name: &str| {
            let lives = !self.outlives(page, name, dropped.get(name).copied().unwrap_or(0));
            self.by_name(name).filter(|series| series.suid == chunk.suid && lives).map_or(NOBODY, |series| series.sid)
        };
        let tables: Vec<u32> = names(chunk).map(sid).collect();
        let sids = (0..keys.len()).map(|row| tables[chunk.ordinals.get(row).map_or(0, |at| *at as usize)]).collect();
        let versions = versions(chunk)?.into_iter().map(|version| version.max(least)).collect();
        let columns = chunk.columns.iter().filter(|column| column.id != VERSIONS).cloned().collect();
        let rows = MemChunk::of_versions(sids, keys.clone(), versions, columns);
        if tables.contains(&NOBODY) || keys.is_empty() { rows.retain(|sid, _| sid != NOBODY) } else { Some(rows) }
    }
}
