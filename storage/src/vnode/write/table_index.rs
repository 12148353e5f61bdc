//! Finds tables by name and by sid. Every written row needs such a lookup.
//!
//! With a million tables, most lookups miss the processor's caches. The index is therefore compact (8 bytes per name
//! and 8 per sid), and [`TableIndex::find_all`] looks up many names in independent steps, so that the processor can
//! overlap the memory accesses.

use std::hash::BuildHasher;
use std::sync::Arc;

use model::Name;
use model::fast_hash::FastHashState;

use crate::vnode::write::registry::Series;

/// The number of consecutive series ids in one separately allocated part (page) of the array that maps ids to tables.
const PAGE_SIDS: usize = 1024;
/// The number of table names that are looked up together, so that their memory accesses overlap. It is small enough
/// that what one stage of the lookup fetches is still in the CPU cache for the next stage.
const LOOKUP_BATCH: usize = 128;
/// The series id that means "no table", for example in an empty hash slot. A vnode never creates enough tables to reach
/// it.
const NO_SID: u32 = u32::MAX;

/// All tables of a vnode, indexed by name and by sid.
#[derive(Default)]
pub(crate) struct TableIndex {
    names: NameIndex,
    /// The tables indexed by series id, in pages of [`PAGE_SIDS`] ids. A page is freed (`None`) when all its tables are
    /// dropped, because ids are never reused.
    pages: Vec<Option<Page>>,
    len: usize,
}

/// The tables of one range of consecutive sids.
struct Page {
    series: Box<[Option<Arc<Series>>]>,
    len: usize,
}

impl TableIndex {
    /// Returns the number of tables.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the table with this sid.
    pub(crate) fn by_sid(&self, sid: u32) -> Option<&Arc<Series>> {
        let page = self.pages.get(sid as usize / PAGE_SIDS)?.as_ref()?;
        page.series[sid as usize % PAGE_SIDS].as_ref()
    }

    /// Returns the table with this name.
    pub(crate) fn by_name(&self, name: &str) -> Option<&Arc<Series>> {
        self.find(self.names.hash(name), name)
    }

    fn find(&self, hash: u32, name: &str) -> Option<&Arc<Series>> {
        self.names.candidates(hash).find_map(|sid| self.by_sid(sid).filter(|series| &*series.name == name))
    }

    /// Looks up many names, and calls `found` with the result for each name in order.
    pub(crate) fn find_all<'a>(&'a self, mut names: &[Name], mut found: impl FnMut(Option<&'a Series>)) {
        let mut next = NO_SID;
        while !names.is_empty() {
            // Batches often list tables in creation order, so try the next sid first. Those tables are also adjacent in
            // memory.
            while let Some((name, rest)) = names.split_first()
                && let Some(series) = self.by_sid(next).filter(|series| *series.name == **name)
            {
                found(Some(series));
                (names, next) = (rest, next + 1);
            }
            let (some, rest) = names.split_at(names.len().min(LOOKUP_BATCH));
            self.find_batch(some, |series| {
                next = series.map_or(NO_SID, |series| series.sid + 1);
                found(series);
            });
            names = rest;
        }
    }

    /// Looks up at most [`LOOKUP_BATCH`] table names together, so that their memory accesses overlap. Calls `found`
    /// with the result for each name, in order.
    fn find_batch<'a>(&'a self, names: &[Name], mut found: impl FnMut(Option<&'a Series>)) {
        let mut hashes = [0; LOOKUP_BATCH];
        let mut slots = [Slot::EMPTY; LOOKUP_BATCH];
        let mut series: [Option<&Series>; LOOKUP_BATCH] = [None; LOOKUP_BATCH];
        let hashes = &mut hashes[..names.len()];
        hashes.iter_mut().zip(names).for_each(|(hash, name)| *hash = self.names.hash(name));
        // Each step fetches the data for the next one, and no step branches on the data that it fetches itself.
        slots.iter_mut().zip(&*hashes).for_each(|(slot, hash)| *slot = self.names.first_slot(*hash));
        for ((series, slot), hash) in series.iter_mut().zip(&slots).zip(&*hashes) {
            let sid = if slot.hash == *hash { slot.sid } else { self.names.candidates(*hash).next().unwrap_or(NO_SID) };
            *series = self.by_sid(sid).map(|series| &**series);
        }
        for ((name, series), hash) in names.iter().zip(&series).zip(&*hashes) {
            let same = series.filter(|series| *series.name == **name);
            found(same.or_else(|| self.find(*hash, name).map(|series| &**series)));
        }
    }

    /// Adds a table, or replaces the table with the same sid, which must have the same name.
    pub(crate) fn put(&mut self, series: Arc<Series>) {
        let (page, at) = (series.sid as usize / PAGE_SIDS, series.sid as usize % PAGE_SIDS);
        if page >= self.pages.len() {
            self.pages.resize_with(page + 1, || None);
        }
        let page = self.pages[page].get_or_insert_with(Page::empty);
        let name = Arc::clone(&series.name);
        let sid = series.sid;
        if page.series[at].replace(series).is_none() {
            page.len += 1;
            self.len += 1;
            let hash = self.names.hash(&name);
            self.names.insert(hash, sid);
        }
    }

    /// Removes and returns the table with this sid.
    pub(crate) fn remove(&mut self, sid: u32) -> Option<Arc<Series>> {
        let place = self.pages.get_mut(sid as usize / PAGE_SIDS)?;
        let page = place.as_mut()?;
        let series = page.series[sid as usize % PAGE_SIDS].take()?;
        page.len -= 1;
        self.len -= 1;
        if page.len == 0 {
            *place = None;
        }
        let hash = self.names.hash(&series.name);
        self.names.remove(hash, sid);
        Some(series)
    }
}

impl Page {
    fn empty() -> Self {
        Self { series: (0..PAGE_SIDS).map(|_| None).collect(), len: 0 }
    }
}

/// A hash table from the hash of a name to sids. The caller must compare the names. It uses linear probing and is at
/// most half full.
#[derive(Default)]
struct NameIndex {
    /// The slots. Their number is zero or a power of two.
    slots: Vec<Slot>,
    len: usize,
    state: FastHashState,
}

/// A slot of the hash table, with the hash of a table's name and its sid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Slot {
    hash: u32,
    sid: u32,
}

impl Slot {
    const EMPTY: Self = Self { hash: 0, sid: NO_SID };
}

impl NameIndex {
    fn hash(&self, name: &str) -> u32 {
        (self.state.hash_one(name) >> 32) as u32
    }

    /// Returns the first slot that is probed for a hash.
    fn first_slot(&self, hash: u32) -> Slot {
        let mask = self.slots.len().wrapping_sub(1);
        self.slots.get(hash as usize & mask).copied().unwrap_or(Slot::EMPTY)
    }

    /// Returns all sids with this hash.
    fn candidates(&self, hash: u32) -> impl Iterator<Item = u32> {
        let mask = self.slots.len().wrapping_sub(1);
        let probed = (0..self.slots.len()).map(move |step| self.slots[(hash as usize).wrapping_add(step) & mask]);
        probed.take_while(|slot| slot.sid != NO_SID).filter(move |slot| slot.hash == hash).map(|slot| slot.sid)
    }

    fn insert(&mut self, hash: u32, sid: u32) {
        self.len += 1;
        if self.len * 2 > self.slots.len() {
            let slots = vec![Slot::EMPTY; (self.len * 4).next_power_of_two()];
            for slot in std::mem::replace(&mut self.slots, slots).into_iter().filter(|slot| slot.sid != NO_SID) {
                self.insert_slot(slot);
            }
        }
        self.insert_slot(Slot { hash, sid });
    }

    fn insert_slot(&mut self, slot: Slot) {
        let mask = self.slots.len() - 1;
        let mut at = slot.hash as usize & mask;
        while self.slots[at].sid != NO_SID {
            at = (at + 1) & mask;
        }
        self.slots[at] = slot;
    }

    /// Removes the hash table entry of `sid`. Following entries are shifted back into the freed slot where needed,
    /// because linear probing stops at the first empty slot.
    fn remove(&mut self, hash: u32, sid: u32) {
        if self.slots.is_empty() {
            return;
        }
        let mask = self.slots.len() - 1;
        let mut hole = hash as usize & mask;
        while self.slots[hole] != (Slot { hash, sid }) {
            if self.slots[hole].sid == NO_SID {
                return;
            }
            hole = (hole + 1) & mask;
        }
        self.len -= 1;
        let mut at = hole;
        loop {
            at = (at + 1) & mask;
            let slot = self.slots[at];
            if slot.sid == NO_SID {
                break;
            }
            // An entry may move into the hole unless its home slot is after the hole.
            let home = slot.hash as usize & mask;
            if at.wrapping_sub(home) & mask >= at.wrapping_sub(hole) & mask {
                self.slots[hole] = slot;
                hole = at;
            }
        }
        self.slots[hole] = Slot::EMPTY;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, HashMap};

    use model::Suid;
    use proptest::prelude::*;

    use super::*;

    fn series(sid: u32, name: &str) -> Arc<Series> {
        let (suid, tags) = (Suid(1), Vec::new());
        Arc::new(Series { sid, suid, uid: u64::from(sid) + 7, name: Arc::from(name), tags, created_ms: 0 })
    }

    #[test]
    fn tables_are_found_by_name_and_sid_as_in_a_map() {
        let mut tables = TableIndex::default();
        let (mut by_name, mut seed) = (HashMap::<String, u32>::new(), 11_u64);
        for sid in 0..6000_u32 {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let name = format!("t{}", (seed >> 33) % 900);
            // As in apply, an existing name is dropped first and then gets a new sid.
            if let Some(old) = by_name.remove(&name) {
                assert_eq!(tables.remove(old).map(|series| series.sid), Some(old));
            }
            if (seed >> 20) % 5 > 0 {
                tables.put(series(sid, &name));
                by_name.insert(name, sid);
            }
        }
        assert_eq!(tables.len(), by_name.len());
        let names: Vec<Name> = (0..1000).map(|number| format!("t{number}").into()).collect();
        let mut in_order = names.clone();
        in_order.sort_by_key(|name| by_name.get(name.as_str()));
        let mut found = Vec::new();
        for names in [&names, &in_order] {
            tables.find_all(names, |series| found.push(series.map(|series| series.sid)));
        }
        assert_eq!(found.len(), 2000);
        for (name, found) in names.iter().chain(&in_order).zip(found) {
            assert_eq!(found, by_name.get(name.as_str()).copied(), "{name}");
            assert_eq!(tables.by_name(name).map(|series| series.sid), found);
        }
        assert!((0..6000).all(|sid| tables.by_sid(sid).is_some() == by_name.values().any(|other| *other == sid)));
        by_name.into_values().for_each(|sid| drop(tables.remove(sid)));
        assert!(tables.len() == 0 && tables.pages.iter().all(Option::is_none));
        assert!(tables.names.slots.iter().all(|slot| *slot == Slot::EMPTY));
    }

    proptest! {
        /// With hashes that collide and wrap around, every inserted sid is found and no removed sid is.
        #[test]
        fn colliding_hashes(steps in prop::collection::vec((any::<bool>(), 0..24_u32), 1..200)) {
            let hash = |sid: u32| [0, 1, 2, 3, u32::MAX, u32::MAX - 1][sid as usize % 6] ^ (sid / 12) << 20;
            let (mut names, mut model) = (NameIndex::default(), BTreeMap::new());
            for (add, sid) in steps {
                if add && model.insert(sid, hash(sid)).is_none() {
                    names.insert(hash(sid), sid);
                } else if !add {
                    model.remove(&sid);
                    names.remove(hash(sid), sid);
                }
                for sid in 0..24 {
                    prop_assert_eq!(names.candidates(hash(sid)).any(|other| other == sid), model.contains_key(&sid));
                }
                prop_assert_eq!(names.len, model.len());
            }
        }
    }
}
