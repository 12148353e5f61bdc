//! Makes a transaction's uncommitted changes (its overlay) visible to its own scans, as if they were newer than all
//! stored data.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use model::scan::RowsRequest;
use model::shard::ShardDivider;
use model::types::Value;
use model::write::WriteColumn;
use model::write::{Change, Keys, Overlay, RowBatch, Tables, UNCOMMITTED_ROW_ID};

use crate::vnode::read::view::View;
use crate::vnode::series::Series;
use crate::vnode::tombstones::{DeletedRow, Tombstones};
use crate::vnode::write::memtable::MemChunk;

/// A transaction's uncommitted changes, converted to memtable chunks and tombstones so that its own scans can merge
/// them with the stored data.
#[derive(Clone, Default)]
pub(crate) struct OverlayData {
    /// The uncommitted rows, oldest first.
    pub(crate) chunks: Vec<Arc<MemChunk>>,
    pub(crate) tombstones: Tombstones,
    /// The tables that the transaction will create. They get temporary sids that no existing table uses.
    pub(crate) tables: Vec<Arc<Series>>,
}

/// Returns the uncommitted changes of a request, addressed to the series that will store them.
pub(crate) fn divide_by_shard(request: &RowsRequest) -> Cow<'_, Overlay> {
    let Some(mut divider) = ShardDivider::new(&request.relation) else { return Cow::Borrowed(&request.overlay) };
    let mut changes = request.overlay.clone();
    changes.iter_mut().for_each(|change| divider.divide(Arc::make_mut(change)));
    Cow::Owned(changes)
}

/// Returns the names of the tables of relation `suid` that a transaction's uncommitted changes (`overlay`) write to or
/// delete from.
pub(crate) fn names(overlay: &Overlay, suid: model::Suid) -> Vec<&str> {
    let mut names = Vec::new();
    for change in overlay {
        match &**change {
            Change::Rows(rows) if rows.suid == suid => {
                names.extend(rows.tables.iter().map(|table| table.name.as_str()))
            }
            Change::DeleteRange { suid: target, tables: Tables::Named(list), .. } if *target == suid => {
                names.extend(list.iter().map(String::as_str));
            }
            Change::DeleteKeys { suid: target, names: list, .. } if *target == suid => {
                names.extend(list.iter().map(String::as_str));
            }
            _ => {}
        }
    }
    names
}

/// Converts a transaction's uncommitted changes, one by one, into the [`OverlayData`] that its scans read.
struct Builder<'a> {
    view: &'a View,
    /// Tells whether a table name belongs to this vnode. It is needed because every vgroup receives all uncommitted
    /// changes, including those to the tables of other vgroups.
    is_ours: &'a dyn Fn(&str) -> bool,
    sids: HashMap<&'a str, u32>,
    next_row_id: i64,
    out: OverlayData,
}

/// Converts a transaction's uncommitted changes (`overlay`) into rows and tombstones for a scan of `view`. `named` has
/// the existing sid, if any, for each name that [`names`] returns. A table that the transaction creates is included
/// only if `is_ours` says that it belongs to this vnode.
pub(crate) fn build(
    view: &View,
    overlay: &Overlay,
    named: &[Option<u32>],
    is_ours: &dyn Fn(&str) -> bool,
) -> OverlayData {
    let known = names(overlay, view.suid).into_iter().zip(named).filter_map(|(name, sid)| Some((name, (*sid)?)));
    let mut builder =
        Builder { view, is_ours, sids: known.collect(), next_row_id: UNCOMMITTED_ROW_ID, out: OverlayData::default() };
    let first = u64::MAX - overlay.len() as u64;
    for (change, version) in overlay.iter().zip(first..) {
        builder.add_change(change, version);
    }
    builder.out
}

impl<'a> Builder<'a> {
    fn add_change(&mut self, change: &'a Change, version: u64) {
        let suid = self.view.suid;
        match change {
            Change::Rows(rows) if rows.suid == suid => self.add_rows(rows, version),
            Change::DeleteRange { suid: target, tables, range, .. } if *target == suid => {
                let sids: Option<Vec<u32>> = match tables {
                    Tables::All => None,
                    Tables::Named(names) => {
                        Some(names.iter().filter_map(|name| self.sids.get(name.as_str()).copied()).collect())
                    }
                };
                self.out.tombstones.delete_range(sids.as_deref(), *range, version, version);
            }
            Change::DeleteKeys { suid: target, ordinals, names, keys, second_keys } if *target == suid => {
                let delete_row = |(row, key): (usize, &i64)| {
                    let name = names.get(ordinals.get(row).map_or(0, |ordinal| *ordinal as usize))?;
                    let second_key = second_keys.get(row).cloned().unwrap_or_default();
                    Some(DeletedRow::new(*self.sids.get(name.as_str())?, *key, second_key, version))
                };
                self.out.tombstones.delete_rows(keys.iter().enumerate().filter_map(delete_row).collect());
            }
            _ => {}
        }
    }

    fn add_rows(&mut self, rows: &'a RowBatch, version: u64) {
        let mut sids = Vec::with_capacity(rows.tables.len());
        for table in &rows.tables {
            let sid = match (self.sids.get(table.name.as_str()), &table.create) {
                (Some(sid), _) => Some(*sid),
                (None, Some(tags)) if (self.is_ours)(&table.name) => Some(self.create_table(&table.name, tags)),
                (None, _) => None,
            };
            sids.push(sid);
        }
        let count = rows.rows();
        let keys: Vec<i64> = match &rows.keys {
            Keys::Given(keys) => keys.clone(),
            Keys::Assigned(_) => {
                let first = self.next_row_id;
                self.next_row_id += count as i64;
                (first..self.next_row_id).collect()
            }
        };
        let nobody = u32::MAX;
        let sids: Vec<u32> =
            (0..count).map(|row| sids.get(rows.table_of(row)).copied().flatten().unwrap_or(nobody)).collect();
        if sids.is_empty() {
            return;
        }
        let columns = rows.columns.iter().map(|column| WriteColumn {
            id: column.id,
            data_type: column.data_type,
            values: Arc::clone(&column.values),
            absent: column.absent.clone(),
        });
        let strangers = sids.contains(&nobody);
        let chunk = MemChunk::new(sids, keys, version, columns.collect());
        let chunk = if strangers { chunk.retain(|row| chunk.sids[row] != nobody) } else { Some(chunk) };
        self.out.chunks.extend(chunk.map(Arc::new));
    }

    fn create_table(&mut self, name: &'a str, tags: &[(model::ColumnId, Value)]) -> u32 {
        let sid = self.view.next_sid + self.out.tables.len() as u32;
        let mut series =
            Series { sid, suid: self.view.suid, uid: 0, name: Arc::from(name), tags: Vec::new(), created_ms: 0 };
        for (id, value) in tags {
            series.set_tag(*id, value.clone());
        }
        self.sids.insert(name, sid);
        self.out.tables.push(Arc::new(series));
        sid
    }
}
