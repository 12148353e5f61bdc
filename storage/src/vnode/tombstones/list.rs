//! An immutable, sorted list of the tombstones of single rows. Its pages are in memory, or in the vnode's metadata.
//!
//! ```text
//! M list           ListInfo
//! Z list D number  a page
//! ```
//!
//! A list is retired by clearing the relation in its M. Its pages remain until no scan can read them.

use std::ops::RangeInclusive;
use std::sync::Arc;

use model::second_key::{SecondKey, SecondKeys};
use model::{Suid, TimeRange};
use serde::{Deserialize, Serialize};

use super::page::{DeletedRow, PAGE_ROWS, RowPlace, Summary, decode_page, encode_page};
use super::{StoredRow, measure_overlap};
use crate::halt::Halt;
use crate::kv::{BlockStore, MetaBatch};
use crate::vnode::runs::header_cache::{CacheId, HeaderCache};
use crate::vnode::{keys, meta};

/// The description of a stored list.
#[derive(Serialize, Deserialize)]
pub(crate) struct ListInfo {
    /// The relation, unless the list is retired.
    pub(crate) suid: Option<Suid>,
    pages: Vec<Summary>,
}

/// The place of stored pages, and the cache of decoded ones.
#[derive(Clone)]
pub(crate) struct PageStore {
    pub(crate) store: Arc<dyn BlockStore>,
    cache: Arc<HeaderCache>,
}

impl PageStore {
    pub(crate) fn new(store: &Arc<dyn BlockStore>, cache: &Arc<HeaderCache>) -> Self {
        Self { store: Arc::clone(store), cache: Arc::clone(cache) }
    }
}

/// Tombstones of single rows, with at most one for each row.
pub(super) struct DeleteList {
    pub(super) summary: Summary,
    /// Whether the list is in memory and has second keys.
    pub(super) has_second_keys: bool,
    pages: Vec<Summary>,
    contents: Contents,
}

enum Contents {
    Resident(Vec<Arc<[DeletedRow]>>),
    Stored { id: u64, pages: PageStore, cache_id: CacheId },
}

impl std::fmt::Debug for DeleteList {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.summary.fmt(formatter)
    }
}

/// Sorts tombstones, and keeps the newest one of each row.
fn sort_rows(rows: &mut Vec<DeletedRow>) {
    rows.sort();
    rows.dedup_by(|newer, older| {
        let is_same_row = newer.place() == older.place() && newer.second_key() == older.second_key();
        if is_same_row {
            older.version = newer.version;
        }
        is_same_row
    });
}

impl DeleteList {
    /// Builds a list in memory. Returns `None` if there are no rows.
    pub(super) fn from_rows(mut rows: Vec<DeletedRow>) -> Option<Arc<Self>> {
        sort_rows(&mut rows);
        let pages = rows.chunks(PAGE_ROWS).filter_map(Summary::from_rows).collect();
        Self::new(pages, Contents::Resident(rows.chunks(PAGE_ROWS).map(Arc::from).collect()))
    }

    /// Adds a new list to `batch`, and returns it unless there are no rows. It is readable once the batch is written.
    pub(super) fn write(
        (id, suid): (u64, Suid),
        mut rows: Vec<DeletedRow>,
        pages: &PageStore,
        batch: &mut MetaBatch,
    ) -> Option<Arc<Self>> {
        sort_rows(&mut rows);
        let info =
            ListInfo { suid: Some(suid), pages: rows.chunks(PAGE_ROWS).filter_map(Summary::from_rows).collect() };
        let record = meta::encode(&info);
        let list = Self::open(id, info, pages)?;
        batch.put(info_key(id), record);
        for (number, page) in rows.chunks(PAGE_ROWS).enumerate() {
            batch.put(page_key(id, number), encode_page(page));
        }
        Some(list)
    }

    /// Opens a stored list, without reading its pages.
    pub(super) fn open(id: u64, info: ListInfo, pages: &PageStore) -> Option<Arc<Self>> {
        Self::new(info.pages, Contents::Stored { id, pages: pages.clone(), cache_id: pages.cache.allocate_id() })
    }

    fn new(pages: Vec<Summary>, contents: Contents) -> Option<Arc<Self>> {
        let summary = pages.iter().copied().reduce(Summary::append)?;
        let mut list = Self { summary, has_second_keys: false, pages, contents };
        let has_second_keys = list.resident_rows().any(|row| row.second_key() != SecondKey::Absent);
        list.has_second_keys = has_second_keys;
        Some(Arc::new(list))
    }

    pub(super) const fn is_stored(&self) -> bool {
        matches!(self.contents, Contents::Stored { .. })
    }

    /// Removes a stored list from the stored vnode, but keeps it readable.
    pub(super) fn retire(&self, batch: &mut MetaBatch) {
        if let Contents::Stored { id, .. } = self.contents {
            batch.put(info_key(id), meta::encode(&ListInfo { suid: None, pages: self.pages.clone() }));
        }
    }

    /// Deletes all records of a stored list.
    pub(super) fn delete(&self, batch: &mut MetaBatch) {
        if let Contents::Stored { id, .. } = self.contents {
            batch.delete(info_key(id));
            (0..self.pages.len()).for_each(|number| batch.delete(page_key(id, number)));
        }
    }

    /// Returns the tombstones that are in memory: all of them, or none.
    pub(super) fn resident_rows(&self) -> impl Iterator<Item = &DeletedRow> {
        let pages = if let Contents::Resident(pages) = &self.contents { &pages[..] } else { &[] };
        pages.iter().flat_map(|page| page.iter())
    }

    fn read_page(&self, number: usize) -> Result<Arc<[DeletedRow]>, Halt> {
        match &self.contents {
            Contents::Resident(pages) => Ok(Arc::clone(&pages[number])),
            Contents::Stored { id, pages, cache_id } => pages.cache.find_tombstone_page(*cache_id, number, || {
                let bytes = pages.store.get_meta(&page_key(*id, number))?;
                let rows = bytes.and_then(|bytes| decode_page(&bytes, &self.pages[number]));
                rows.ok_or_else(|| Halt::corrupt(format!("page {number} of the tombstone list {id} is damaged")))
            }),
        }
    }

    /// Returns the number and summary of each page that may have tombstones from `first` to `last`.
    fn find_pages(&self, first: RowPlace, last: RowPlace) -> impl Iterator<Item = (usize, &Summary)> {
        let start = self.pages.partition_point(|page| page.last < first);
        (start..).zip(&self.pages[start..]).take_while(move |(_, page)| page.first <= last)
    }

    /// Returns the end of the first page that reaches `place` and has tombstones newer than `version`.
    pub(super) fn find_page_end(&self, place: RowPlace, version: u64) -> Option<RowPlace> {
        let mut pages = self.find_pages(place, self.summary.last).map(|(_, page)| page);
        pages.find(|page| version < page.version_max).map(|page| page.last)
    }

    /// Calls `visit` with the tombstones from `first` to `last` that are newer than `version`.
    pub(super) fn visit_rows(
        &self,
        (first, last): (RowPlace, RowPlace),
        version: u64,
        mut visit: impl FnMut(&DeletedRow),
    ) -> Result<(), Halt> {
        for (number, _) in self.find_pages(first, last).filter(|(_, page)| version < page.version_max) {
            let page = self.read_page(number)?;
            select_between(&page, first, last).iter().filter(|row| version < row.version).for_each(&mut visit);
        }
        Ok(())
    }

    /// Returns the number of tombstones that are newer than `version`. A page that cannot be read counts whole.
    pub(super) fn count_above(&self, version: u64) -> usize {
        let count_in_page = |(number, page): (usize, &Summary)| {
            let rows = (page.version_min <= version).then(|| self.read_page(number).ok()).flatten();
            rows.map_or(page.rows, |rows| rows.iter().filter(|row| version < row.version).count())
        };
        self.pages.iter().enumerate().filter(|(_, page)| version < page.version_max).map(count_in_page).sum()
    }

    /// Estimates the number of tombstones in `keys` with these versions, as if they were spread evenly in each page.
    pub(super) fn estimate_rows(&self, keys: TimeRange, versions: &RangeInclusive<u64>) -> f64 {
        let estimate_page = |page: &Summary| {
            let key_share = measure_overlap(page.keys.min..=page.keys.max, keys.min..=keys.max);
            page.rows as f64 * key_share * measure_overlap(page.version_min..=page.version_max, versions.clone())
        };
        if estimate_page(&self.summary) > 0.0 { self.pages.iter().map(estimate_page).sum() } else { 0.0 }
    }

    /// Does the work of [`Tombstones::may_hide_any`](super::Tombstones::may_hide_any).
    pub(super) fn may_hide_any(&self, sids: (u32, u32), keys: TimeRange, version: u64) -> bool {
        let first = (sids.0, keys.min);
        let last = (sids.1, keys.max);
        let has_match = |(number, page): (usize, &Summary)| {
            let is_inside = first <= page.first && page.last <= last && page.keys.intersect(keys) == page.keys;
            let is_match = |row: &DeletedRow| version < row.version && keys.contains(row.key);
            // If the page cannot be read, the scan goes on to read the rows, and reports that.
            is_inside
                || self.read_page(number).map_or(true, |rows| select_between(&rows, first, last).iter().any(is_match))
        };
        self.summary.may_hide(keys, version)
            && self.find_pages(first, last).filter(|(_, page)| page.may_hide(keys, version)).any(has_match)
    }

    /// Marks those of the ascending `rows` that a tombstone hides. `keys` and `version` bound the rows.
    pub(super) fn mark_hidden_rows(
        &self,
        mut rows: &mut [StoredRow],
        second_keys: &SecondKeys,
        (keys, version): (TimeRange, u64),
    ) -> Result<(), Halt> {
        let Some((first, last)) = rows.first().map(StoredRow::place).zip(rows.last().map(StoredRow::place)) else {
            return Ok(());
        };
        for (number, page) in self.find_pages(first, last).filter(|(_, page)| page.may_hide(keys, version)) {
            let skipped = count_leading(rows, |row| row.place() < page.first);
            rows = &mut rows[skipped..];
            if rows.first().is_some_and(|row| row.place() <= page.last) {
                mark_by_page(rows, second_keys, &self.read_page(number)?);
            }
        }
        Ok(())
    }
}

impl Drop for DeleteList {
    fn drop(&mut self) {
        if let Contents::Stored { pages, cache_id, .. } = &self.contents {
            pages.cache.remove_tombstone_pages(*cache_id, self.pages.len());
        }
    }
}

/// Walks along rows and tombstones together. Either may be much sparser than the other, so both skip ahead.
fn mark_by_page(mut rows: &mut [StoredRow], second_keys: &SecondKeys, mut tombstones: &[DeletedRow]) {
    while let Some(place) = rows.first().map(StoredRow::place) {
        tombstones = &tombstones[count_leading(tombstones, |tombstone| tombstone.place() < place)..];
        let Some(next_place) = tombstones.first().map(DeletedRow::place) else { return };
        if next_place == place {
            let find_version = |second_key: SecondKey<&str>| {
                let target = (place, second_key);
                let index = count_leading(tombstones, |tombstone| (tombstone.place(), tombstone.second_key()) < target);
                tombstones
                    .get(index)
                    .filter(|tombstone| (tombstone.place(), tombstone.second_key()) == target)
                    .map(|tombstone| tombstone.version)
            };
            let second_key = second_keys.get(rows[0].index as usize);
            let version = find_version(SecondKey::Absent)
                .max(second_keys.is_present().then(|| find_version(second_key)).flatten());
            rows[0].is_hidden |= Some(rows[0].version) < version;
        }
        let skipped = count_leading(rows, |row| row.place() < next_place).max(1);
        rows = &mut rows[skipped..];
    }
}

/// Returns how many items at the start satisfy `is_before`, in time that is logarithmic in the result.
fn count_leading<T>(items: &[T], is_before: impl Fn(&T) -> bool) -> usize {
    let mut end = 1;
    while items.get(end - 1).is_some_and(&is_before) {
        end *= 2;
    }
    end / 2 + items[end / 2..items.len().min(end - 1)].partition_point(is_before)
}

fn select_between(rows: &[DeletedRow], first: RowPlace, last: RowPlace) -> &[DeletedRow] {
    let rows = &rows[rows.partition_point(|row| row.place() < first)..];
    &rows[..rows.partition_point(|row| row.place() <= last)]
}

fn info_key(id: u64) -> Vec<u8> {
    keys::meta(b'M', &id.to_be_bytes())
}

fn page_key(id: u64, number: usize) -> Vec<u8> {
    [&b"Z"[..], &id.to_be_bytes(), b"D", &(number as u32).to_be_bytes()].concat()
}
