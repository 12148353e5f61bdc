//! Owns the tables of a vnode, and tracks what the next flush must write of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::Suid;

use super::index::{NameKey, TableIndex};
use super::page::{Page, PageInfo};
use super::source::{TableSource, read_tables};
use super::{Series, SeriesList};
use crate::halt::Halt;
use crate::kv::BlockStore;

/// The tables of a vnode. Which of them are in memory differs between replicas, and never affects a result.
#[derive(Default)]
pub(crate) struct SeriesRegistry {
    pub(crate) index: TableIndex,
    pub(super) relations: BTreeMap<Suid, SeriesList>,
    /// The memory of the names and tags that are not only in pages.
    pub(crate) resident_bytes: usize,
    /// Whether the vnode has ever had a page, and so stores its [`NameKey`].
    pub(crate) is_paged: bool,
    /// The tables in memory that were created, changed or dropped since the last flush began.
    pub(super) changed: BTreeSet<u32>,
    /// The relation and the start of each part that has lost a table since then.
    pub(super) shrunk: BTreeSet<(Suid, u32)>,
    /// No table from this sid on has a record of its own on disk.
    pub(super) unstored_sid: u32,
    /// The pages that no table needs any more. A flush deletes them once no scan does either.
    pub(super) retired: Vec<Arc<Page>>,
    pub(super) next_page: u64,
    /// A page with a lower id is rewritten if it has a dropped table, or an older state of a table.
    pub(super) erase_below: u64,
}

impl SeriesRegistry {
    /// Returns the tables of a relation.
    pub(crate) fn relation(&self, suid: Suid) -> SeriesList {
        self.relations.get(&suid).cloned().unwrap_or_default()
    }

    /// Returns the relations that have tables in ascending order, each with their number.
    pub(crate) fn count_tables(&self) -> impl Iterator<Item = (Suid, usize)> {
        self.relations.iter().map(|(suid, list)| (*suid, list.len())).filter(|(_, tables)| *tables > 0)
    }

    fn find(&self, sid: u32) -> Option<TableSource<'_>> {
        self.relations.get(&self.index.by_sid(sid)?.suid)?.get(sid)
    }

    /// Returns a table if it is in memory.
    pub(crate) fn resident(&self, sid: u32) -> Option<&Arc<Series>> {
        match self.find(sid)? {
            TableSource::Memory(series) => Some(series),
            TableSource::Page(..) => None,
        }
    }

    /// Reads those of the tables `sids` that exist, in the same order.
    pub(crate) fn read(&self, sids: impl IntoIterator<Item = u32>) -> Result<Vec<Arc<Series>>, Halt> {
        read_tables(sids.into_iter().filter_map(|sid| self.find(sid)))
    }

    /// Reads those of the named tables that exist, in the same order.
    pub(crate) fn read_named<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> Result<Vec<Arc<Series>>, Halt> {
        self.read(names.into_iter().filter_map(|name| Some(self.index.by_name(name)?.sid)))
    }

    /// Keeps tables that were just read in memory, so that changing them cannot fail.
    pub(crate) fn make_resident(&mut self, tables: Vec<Arc<Series>>) {
        for table in tables {
            if self.resident(table.sid).is_none() {
                self.insert(table);
            }
        }
    }

    /// Adds a table, or replaces the one with the same sid and name.
    pub(crate) fn put(&mut self, series: Series) {
        self.changed.insert(series.sid);
        self.insert(Arc::new(series));
    }

    fn insert(&mut self, series: Arc<Series>) {
        self.resident_bytes += series.bytes();
        self.resident_bytes -= self.resident(series.sid).map_or(0, |old| old.bytes());
        if self.index.by_sid(series.sid).is_none() {
            self.index.insert(self.index.key.identify(&series));
        }
        self.relations.entry(series.suid).or_default().put(series);
    }

    /// Removes a table that is in memory.
    pub(crate) fn remove(&mut self, series: &Series) {
        let list = self.relations.entry(series.suid).or_default();
        self.shrunk.extend(list.find_part(series.sid).map(|index| (series.suid, list.parts()[index].start)));
        self.retired.extend(list.remove(series.sid));
        self.index.remove(series.sid);
        self.changed.insert(series.sid);
        self.resident_bytes -= series.bytes();
    }

    /// Removes and returns all tables of a relation. It reads no page.
    pub(crate) fn remove_relation(&mut self, suid: Suid) -> SeriesList {
        let list = self.relations.remove(&suid).unwrap_or_default();
        for part in list.parts() {
            part.sids.iter().for_each(|sid| _ = self.index.remove(*sid));
            self.retired.extend(part.page.clone());
            for (sid, series) in &part.resident {
                self.changed.insert(*sid);
                self.resident_bytes -= series.bytes();
            }
        }
        list
    }

    /// Adopts the stored key. It must be loaded first, then the pages, and then the single tables.
    pub(crate) fn load_key(&mut self, key: NameKey) {
        (self.index.key, self.is_paged) = (key, true);
    }

    /// Adds a stored page. One without identities is retired.
    pub(crate) fn load_page(
        &mut self,
        id: u64,
        info: PageInfo,
        identities: Option<&[u8]>,
        store: &Arc<dyn BlockStore>,
    ) -> Result<(), Halt> {
        let tables = identities.map(|bytes| info.decode_identities(bytes)).transpose()?.unwrap_or_default();
        let sids = Arc::new(tables.iter().map(|(table, _)| table.sid).collect::<Vec<u32>>());
        let mut live = Vec::new();
        for (table, _) in tables.into_iter().filter(|(_, exists)| *exists) {
            self.index.insert(table);
            live.push(table.sid);
        }
        let live = if live == *sids { Arc::clone(&sids) } else { Arc::new(live) };
        let page = Arc::new(Page { id, info, sids, store: Arc::clone(store) });
        self.next_page = self.next_page.max(id + 1);
        if live.is_empty() {
            self.retired.push(page);
        } else {
            self.relations.entry(page.info.suid).or_default().add_page(page, live);
        }
        Ok(())
    }

    /// Adds a table that is stored in a record of its own. It overrides the pages.
    pub(crate) fn load_table(&mut self, series: Series) {
        self.unstored_sid = self.unstored_sid.max(series.sid + 1);
        self.insert(Arc::new(series));
    }
}
