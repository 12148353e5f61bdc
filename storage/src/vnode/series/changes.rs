//! Writes the changes to tables as part of a flush, and moves tables from memory to pages.
//!
//! The flush takes the changes while writes wait, encodes them while writes continue, and installs its new pages once
//! they are durable. A table that has changed in the meantime stays in memory.

use std::sync::Arc;

use model::Suid;

use super::index::NameKey;
use super::list::{PART_MAX, find_sid};
use super::page::Page;
use super::source::read_tables;
use super::{Series, SeriesPart, SeriesRegistry};
use crate::halt::Halt;
use crate::kv::{BlockStore, MetaBatch};
use crate::vnode::meta::put_or_delete;

/// The number of tables that a flush may write to pages in addition to the changed ones. It bounds the memory of
/// converting the vnode of an earlier release.
const EXTRA_TABLES_MAX: usize = 32 * PART_MAX;

/// The changes to tables that one flush writes.
pub(crate) struct SeriesChanges {
    key: NameKey,
    /// The records of single tables. `None` deletes one.
    records: Vec<(u32, Option<Arc<Series>>)>,
    /// The parts that get a new page, each with the id of that page.
    rewritten: Vec<(u64, Arc<SeriesPart>)>,
    shrunk: Vec<Arc<SeriesPart>>,
    /// The retired pages, each with whether a scan still holds it.
    retired: Vec<(Arc<Page>, bool)>,
}

/// A page that a flush has written, with the part as it was then.
pub(crate) struct WrittenPage(Arc<Page>, Arc<SeriesPart>);

impl SeriesRegistry {
    /// Takes the changes since the last call. Parts with at least `resident_min` tables in memory get a new page.
    pub(crate) fn take_changes(&mut self, resident_min: Option<usize>) -> SeriesChanges {
        let parts = resident_min.map(|least| self.choose_parts(least)).unwrap_or_default();
        let mut moved: Vec<u32> = parts.iter().flat_map(|part| &part.resident).map(|(sid, _)| *sid).collect();
        moved.sort_unstable();
        let changed = std::mem::take(&mut self.changed).into_iter().filter(|sid| find_sid(&moved, *sid).is_none());
        let records = changed.map(|sid| (sid, self.resident(sid).cloned())).chain(moved.iter().map(|sid| (*sid, None)));
        let records: Vec<_> = records.filter(|(sid, series)| series.is_some() || *sid < self.unstored_sid).collect();
        self.unstored_sid = records.iter().map(|(sid, _)| sid + 1).fold(self.unstored_sid, u32::max);

        let shrunk = std::mem::take(&mut self.shrunk).into_iter().filter_map(|(suid, start)| {
            let index = self.find_part(suid, start)?;
            Some(Arc::clone(&self.relations[&suid].parts()[index]))
        });
        let shrunk = shrunk.collect();
        let mut retired = Vec::new();
        self.retired.retain(|page| {
            let is_held = Arc::strong_count(page) > 1;
            retired.push((Arc::clone(page), is_held));
            is_held
        });
        let rewritten: Vec<_> = (self.next_page..).zip(parts).collect();
        self.next_page += rewritten.len() as u64;
        self.is_paged |= !rewritten.is_empty();
        SeriesChanges { key: self.index.key, records, rewritten, shrunk, retired }
    }

    /// Starts or stops rewriting the present pages that have dropped tables or former tags.
    pub(crate) fn set_erasing(&mut self, is_erasing: bool) {
        self.erase_below = if is_erasing { self.next_page } else { 0 };
    }

    fn must_erase(&self, part: &SeriesPart) -> bool {
        let current_tables = part.sids.len() - part.resident.len();
        part.page.as_ref().is_some_and(|page| page.id < self.erase_below && current_tables < page.sids.len())
    }

    /// Returns whether [`Self::set_erasing`] has left work for a flush.
    pub(crate) fn has_pages_to_erase(&self) -> bool {
        self.erase_below > 0 && self.relations.values().flat_map(|list| list.parts()).any(|part| self.must_erase(part))
    }

    /// Returns whether the next flush deletes a page.
    pub(crate) fn has_unused_pages(&self) -> bool {
        self.retired.iter().any(|page| Arc::strong_count(page) == 1)
    }

    /// Returns whether a scan keeps a page that no table needs.
    pub(crate) fn has_held_pages(&self) -> bool {
        self.retired.iter().any(|page| Arc::strong_count(page) > 1)
    }

    /// Chooses the parts that must be erased, those with the most tables in memory, and then those whose pages are
    /// mostly dropped tables.
    fn choose_parts(&self, resident_min: usize) -> Vec<Arc<SeriesPart>> {
        let is_sparse =
            |part: &SeriesPart| part.page.as_ref().is_some_and(|page| part.sids.len() * 3 < page.sids.len());
        let parts = self.relations.values().flat_map(|list| list.parts());
        let mut parts: Vec<_> = parts
            .filter(|part| part.resident.len() >= resident_min || is_sparse(part) || self.must_erase(part))
            .collect();
        parts.sort_by_key(|part| std::cmp::Reverse((self.must_erase(part), part.resident.len())));
        let mut tables = 0;
        let fits = |part: &&Arc<SeriesPart>| {
            tables += part.sids.len();
            tables <= self.changed.len() + EXTRA_TABLES_MAX
        };
        parts.into_iter().take_while(fits).cloned().collect()
    }

    fn find_part(&self, suid: Suid, start: u32) -> Option<usize> {
        let list = self.relations.get(&suid)?;
        list.find_part(start).filter(|index| list.parts()[*index].start == start)
    }

    /// Starts to use a page, and releases the memory of the tables that it has unchanged.
    pub(crate) fn install_page(&mut self, WrittenPage(page, written): &WrittenPage) {
        let Some(index) = self.find_part(page.info.suid, written.start) else {
            return self.retired.push(Arc::clone(page));
        };
        let part = self.relations.entry(page.info.suid).or_default().part_mut(index);
        part.resident.retain(|(sid, series)| {
            let is_written = written.find_resident(*sid).is_ok_and(|at| Arc::ptr_eq(&written.resident[at].1, series));
            self.resident_bytes -= if is_written { series.bytes() } else { 0 };
            !is_written
        });
        part.resident.shrink_to_fit();
        if part.sids == page.sids {
            part.sids = Arc::clone(&page.sids);
        }
        self.retired.extend(part.page.replace(Arc::clone(page)));
    }
}

impl SeriesChanges {
    /// Adds the changes to `batch`, and returns the new pages.
    pub(crate) fn encode(self, store: &Arc<dyn BlockStore>, batch: &mut MetaBatch) -> Result<Vec<WrittenPage>, Halt> {
        for (sid, series) in self.records {
            put_or_delete(batch, b'S', &sid.to_be_bytes(), series.as_deref());
        }
        for part in self.shrunk {
            part.page.iter().for_each(|page| page.write_drops(&part.sids, batch));
        }
        for (page, is_held) in self.retired {
            if is_held { page.retire(batch) } else { page.delete(batch) }
        }
        if !self.rewritten.is_empty() {
            put_or_delete(batch, b'H', &[], Some(&self.key));
        }
        let write = |(id, part): (u64, Arc<SeriesPart>)| {
            part.page.iter().for_each(|old| old.retire(batch));
            let page = Page::write(id, &read_tables(part.sources())?, &self.key, store, batch);
            Ok(WrittenPage(Arc::new(page), part))
        };
        self.rewritten.into_iter().map(write).collect()
    }
}
