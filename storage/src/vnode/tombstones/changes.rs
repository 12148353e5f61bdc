//! Writes the changes to tombstones as part of a flush.
//!
//! The flush takes the changes while writes wait, encodes them while writes continue, and installs its new lists once
//! they are durable. Nothing else changes stored tombstones, so every copy of a vnode has those that its runs need.
//!
//! Ranges are stored in the record `T`. So are a few deleted rows, with those of composite keys in `U`. All others
//! get one list for each bucket.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::second_key::SecondKey;
use model::{Suid, TimeRange};
use serde::{Deserialize, Serialize};

use super::list::{DeleteList, PageStore};
use super::page::PAGE_ROWS;
use super::ranges::RangeDeletes;
use super::{DeletedRow, FIRST_PLACE, LAST_PLACE, RowPlace, TombstoneRegistry, TombstoneUsers, Tombstones};
use crate::halt::Halt;
use crate::kv::MetaBatch;
use crate::vnode::chunks::BucketMap;
use crate::vnode::meta::put_or_delete;

/// The number of deleted rows of a relation that stay in memory.
const RESIDENT_ROWS_MAX: usize = PAGE_ROWS;

/// The number of stored tombstones of a relation that one flush may merge into its new lists.
const MERGED_ROWS_MAX: usize = if cfg!(test) { 24 } else { 1 << 19 };

/// The record `T`: the ranges, and the version of each deleted row without a second key.
#[derive(Serialize, Deserialize)]
pub(crate) struct ResidentRecord(Arc<RangeDeletes>, Vec<(RowPlace, u64)>);

/// The record `U`: the second keys and versions of the deleted rows at each place.
pub(crate) type CompositeRecord = Vec<(RowPlace, Vec<(SecondKey, u64)>)>;

/// What a flush must know about a relation to write its tombstones.
pub(crate) struct FlushContext {
    pub(crate) buckets: BucketMap,
    pub(crate) users: TombstoneUsers,
}

/// The changes to tombstones that one flush writes.
pub(crate) struct TombstoneChanges {
    relations: Vec<(Suid, Arc<Tombstones>, FlushContext)>,
    /// The retired lists, each with whether a scan still holds it.
    retired: Vec<(Arc<DeleteList>, bool)>,
    /// Whether the vnode had stored lists when the flush began.
    had_pages: bool,
    /// Whether a relation that this flush does not write has a record `U`.
    keeps_composite_records: bool,
    next_list: u64,
}

/// The lists that a flush has written.
pub(crate) struct WrittenTombstones {
    relations: Vec<(Suid, ListChanges)>,
    next_list: u64,
    /// Whether the metadata may have records `M`.
    pub(crate) has_pages: bool,
    /// Whether the metadata has records `U`.
    pub(crate) has_composite_records: bool,
}

/// The new lists of a relation, and the stored ones that they replace. They also replace all lists in memory.
#[derive(Default)]
struct ListChanges {
    added: Vec<Arc<DeleteList>>,
    merged: Vec<Arc<DeleteList>>,
}

impl TombstoneRegistry {
    /// Returns the relations that the next flush writes. They include those that an earlier release has left in memory.
    pub(crate) fn list_relations_to_write(&self) -> Vec<Suid> {
        let needs_pages = |tombstones: &Tombstones| {
            tombstones.resident_flushed_lists().map(|list| list.summary.rows).sum::<usize>() > RESIDENT_ROWS_MAX
        };
        let unchanged = self.iter().filter(|(suid, _)| !self.changed.contains(suid));
        let converted = unchanged.filter(|(_, tombstones)| needs_pages(tombstones));
        converted.map(|(suid, _)| suid).chain(self.changed.iter().copied()).collect()
    }

    /// Takes the changes since the last call. `contexts` has the relations of [`Self::list_relations_to_write`].
    pub(crate) fn take_changes(&mut self, contexts: BTreeMap<Suid, FlushContext>) -> TombstoneChanges {
        let has_stored_list =
            |(_, tombstones): (Suid, &Arc<Tombstones>)| tombstones.flushed.iter().any(|list| list.is_stored());
        let had_pages = !self.retired.is_empty() || self.iter().any(has_stored_list);
        let keeps_composite_records = self
            .iter()
            .filter(|(suid, _)| !contexts.contains_key(suid))
            .flat_map(|(_, tombstones)| tombstones.resident_flushed_lists())
            .any(|list| list.has_second_keys);

        let mut retired = Vec::new();
        self.retired.retain(|list| {
            let is_held = Arc::strong_count(list) > 1;
            retired.push((Arc::clone(list), is_held));
            is_held
        });

        self.changed.clear();
        let freeze_relation = |(suid, context)| {
            if let Some(tombstones) = self.relations.get_mut(&suid).map(Arc::make_mut) {
                tombstones.flushing.append(&mut tombstones.unflushed);
            }
            (suid, self.relations.get(&suid).cloned().unwrap_or_default(), context)
        };
        let relations = contexts.into_iter().map(freeze_relation).collect();
        TombstoneChanges { relations, retired, had_pages, keeps_composite_records, next_list: self.next_list }
    }

    /// Starts to use the lists that a flush has made durable, and releases the memory of those that they replace.
    pub(crate) fn install(&mut self, written: WrittenTombstones) {
        self.next_list = written.next_list;
        for (suid, ListChanges { added, merged }) in written.relations {
            // The relation was dropped meanwhile, or no run needs its tombstones any more.
            let Some(tombstones) = self.relations.get_mut(&suid).map(Arc::make_mut) else {
                self.retired.extend(added.into_iter().filter(|list| list.is_stored()));
                continue;
            };
            let flushed = Arc::make_mut(&mut tombstones.flushed);
            self.retired.extend(flushed.extract_if(.., |list| merged.iter().any(|old| Arc::ptr_eq(old, list))));
            flushed.retain(|list| list.is_stored());
            flushed.extend(added);
            tombstones.flushing.clear();
            self.remove_if_empty(suid);
        }
    }

    /// Restores the record `T` of a relation.
    pub(crate) fn load_resident(&mut self, suid: Suid, ResidentRecord(ranges, rows): ResidentRecord) {
        self.edit(suid).ranges = ranges;
        let rows = rows.into_iter().map(|((sid, key), version)| DeletedRow::new(sid, key, SecondKey::Absent, version));
        Arc::make_mut(&mut self.edit(suid).flushed).extend(DeleteList::from_rows(rows.collect()));
    }

    /// Restores the record `U` of a relation.
    pub(crate) fn load_composite(&mut self, suid: Suid, record: CompositeRecord) {
        let rows = record.into_iter().flat_map(|((sid, key), rows)| {
            rows.into_iter().map(move |(second_key, version)| DeletedRow::new(sid, key, second_key, version))
        });
        Arc::make_mut(&mut self.edit(suid).flushed).extend(DeleteList::from_rows(rows.collect()));
    }
}

impl TombstoneChanges {
    /// Adds the changes to `batch`.
    pub(crate) fn encode(self, pages: &PageStore, batch: &mut MetaBatch) -> Result<WrittenTombstones, Halt> {
        for (list, is_held) in self.retired {
            if is_held { list.retire(batch) } else { list.delete(batch) }
        }

        let mut writer = ListWriter { pages, batch, next_list: self.next_list };
        let mut has_composite_records = self.keeps_composite_records;
        let mut relations = Vec::new();
        for (suid, tombstones, context) in self.relations {
            let buckets = collect_needed_rows(&tombstones, &context);
            let changes = if buckets.values().map(Vec::len).sum::<usize>() > RESIDENT_ROWS_MAX {
                writer.write_lists(suid, buckets, &tombstones, &context)?
            } else {
                let added = DeleteList::from_rows(buckets.into_values().flatten().collect());
                ListChanges { added: added.into_iter().collect(), merged: Vec::new() }
            };
            has_composite_records |= put_records(writer.batch, suid, &tombstones.ranges, &changes.added);
            relations.push((suid, changes));
        }
        let has_pages = self.had_pages || writer.next_list > self.next_list;
        Ok(WrittenTombstones { relations, next_list: writer.next_list, has_pages, has_composite_records })
    }
}

/// Returns the deleted rows in memory that are still needed, by the first key of their bucket.
fn collect_needed_rows(tombstones: &Tombstones, context: &FlushContext) -> BTreeMap<i64, Vec<DeletedRow>> {
    let mut buckets: BTreeMap<i64, Vec<DeletedRow>> = BTreeMap::new();
    for row in tombstones.lists().flat_map(|list| list.resident_rows()) {
        buckets.entry(context.buckets.find_keys(row.key).min).or_default().push(row.clone());
    }
    buckets.retain(|first_key, rows| {
        retain_needed(rows, &context.users.restrict_to(context.buckets.find_keys(*first_key)));
        !rows.is_empty()
    });
    buckets
}

fn retain_needed(rows: &mut Vec<DeletedRow>, users: &TombstoneUsers) {
    rows.retain(|row| users.need(TimeRange { min: row.key, max: row.key }, row.version));
}

/// Writes the records `T` and `U` with the ranges, and with the rows of the list in memory, if there is one. Returns
/// whether there is a record `U`.
fn put_records(batch: &mut MetaBatch, suid: Suid, ranges: &Arc<RangeDeletes>, lists: &[Arc<DeleteList>]) -> bool {
    let mut simple = Vec::new();
    let mut composite = CompositeRecord::new();
    for row in lists.iter().flat_map(|list| list.resident_rows()) {
        match (row.second_key().into_owned(), composite.last_mut()) {
            (SecondKey::Absent, _) => simple.push((row.place(), row.version)),
            (second_key, Some((place, rows))) if *place == row.place() => rows.push((second_key, row.version)),
            (second_key, _) => composite.push((row.place(), vec![(second_key, row.version)])),
        }
    }

    let is_empty = ranges.is_empty() && simple.is_empty() && composite.is_empty();
    let key = suid.0.to_be_bytes();
    put_or_delete(batch, b'T', &key, (!is_empty).then(|| ResidentRecord(Arc::clone(ranges), simple)).as_ref());
    put_or_delete(batch, b'U', &key, Some(&composite).filter(|rows| !rows.is_empty()));
    !composite.is_empty()
}

/// Adds new lists to the batch of a flush.
struct ListWriter<'a> {
    pages: &'a PageStore,
    batch: &'a mut MetaBatch,
    next_list: u64,
}

impl ListWriter<'_> {
    /// Writes one list for each bucket. It absorbs the stored lists of the bucket that are not much larger.
    fn write_lists(
        &mut self,
        suid: Suid,
        buckets: BTreeMap<i64, Vec<DeletedRow>>,
        tombstones: &Tombstones,
        context: &FlushContext,
    ) -> Result<ListChanges, Halt> {
        let mut stored: Vec<_> = tombstones.flushed.iter().filter(|list| list.is_stored()).collect();
        stored.sort_by_key(|list| list.summary.rows);
        let mut budget = MERGED_ROWS_MAX;
        let mut changes = ListChanges::default();
        for (first_key, mut rows) in buckets {
            let keys = context.buckets.find_keys(first_key);
            for list in stored.iter().filter(|list| keys.contains(list.summary.keys.min)) {
                if list.summary.rows > budget.min(2 * rows.len()) {
                    break;
                }
                budget -= list.summary.rows;
                list.visit_rows((FIRST_PLACE, LAST_PLACE), 0, |row| rows.push(row.clone()))?;
                list.retire(self.batch);
                changes.merged.push(Arc::clone(list));
            }

            retain_needed(&mut rows, &context.users.restrict_to(keys));
            changes.added.extend(DeleteList::write((self.next_list, suid), rows, self.pages, self.batch));
            self.next_list += 1;
        }
        Ok(changes)
    }
}
