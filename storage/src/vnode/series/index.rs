//! Finds the identities of tables by name and by sid. Every written row needs such a lookup, so it reads no disk.
//!
//! Names are not kept. Two names count as equal if they have the same 96-bit hash under the vnode's random key. Among
//! ten million tables, the chance of any collision is below 10⁻¹⁵, and no client can choose names that collide.
//!
//! With a million tables, most lookups miss the processor's caches. [`TableIndex::find_all`] therefore looks up many
//! names in independent steps, so that the processor can overlap the memory accesses.

use model::{Name, Suid};
use serde::{Deserialize, Serialize};
use siphasher::sip128::SipHasher13;

use super::Series;

/// The number of consecutive sids in a [`Bucket`].
const BUCKET_SIDS: usize = 1024;
/// The number of identities by which a bucket grows.
const BUCKET_STEP: usize = 128;
/// The number of table names that are looked up together, so that their memory accesses overlap. It is small enough
/// that what one stage of the lookup fetches is still in the CPU cache for the next stage.
const LOOKUP_BATCH: usize = 128;
/// The series id that means "no table", for example in an empty hash slot. Leaders refuse new tables before it.
const NO_SID: u32 = u32::MAX;

type NameHash = [u32; 3];

/// The ids of a table, which always stay in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SeriesId {
    pub(crate) sid: u32,
    pub(crate) suid: Suid,
    pub(crate) uid: u64,
    /// The hash of the name that decides the vgroup.
    pub(crate) routing_hash: u32,
    pub(super) name_hash: NameHash,
}

/// The key under which a vnode hashes the names of its tables.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct NameKey([u8; 16]);

impl Default for NameKey {
    fn default() -> Self {
        Self(rand::random())
    }
}

impl NameKey {
    fn hash(&self, name: &str) -> NameHash {
        let hash = SipHasher13::new_with_key(&self.0).hash(name.as_bytes());
        [hash.h1 as u32, (hash.h1 >> 32) as u32, hash.h2 as u32]
    }

    pub(super) fn identify(&self, series: &Series) -> SeriesId {
        let routing_hash = model::hash::table_hash(&series.name);
        let name_hash = self.hash(&series.name);
        SeriesId { sid: series.sid, suid: series.suid, uid: series.uid, routing_hash, name_hash }
    }
}

/// The identities of all tables of a vnode, indexed by name and by sid.
#[derive(Default)]
pub(crate) struct TableIndex {
    pub(super) key: NameKey,
    names: NameIndex,
    /// A bucket is freed when all its tables are dropped, because sids are never reused.
    buckets: Vec<Option<Box<Bucket>>>,
}

/// The tables of one range of consecutive sids. A sid without a table, as after a split, takes two bytes.
struct Bucket {
    ids: Vec<SeriesId>,
    /// The index in `ids` for each sid, or `u16::MAX`.
    indexes: [u16; BUCKET_SIDS],
}

impl TableIndex {
    /// Returns the number of tables.
    pub(crate) fn len(&self) -> usize {
        self.names.len
    }

    /// Returns the table with this sid.
    pub(crate) fn by_sid(&self, sid: u32) -> Option<&SeriesId> {
        let bucket = self.buckets.get(sid as usize / BUCKET_SIDS)?.as_ref()?;
        bucket.ids.get(usize::from(bucket.indexes[sid as usize % BUCKET_SIDS]))
    }

    /// Returns the table with this name.
    pub(crate) fn by_name(&self, name: &str) -> Option<&SeriesId> {
        self.find(self.key.hash(name))
    }

    fn find(&self, hash: NameHash) -> Option<&SeriesId> {
        self.names.candidates(hash[0]).find_map(|sid| self.by_sid(sid).filter(|id| id.name_hash == hash))
    }

    /// Looks up many names, and calls `found` with the result for each name in order.
    pub(crate) fn find_all(&self, mut names: &[Name], mut found: impl FnMut(Option<&SeriesId>)) {
        let mut next = NO_SID;
        while !names.is_empty() {
            // Batches often list tables in creation order, so try the next sid first. Those tables are also adjacent in
            // memory.
            while let Some((name, rest)) = names.split_first()
                && let Some(id) = self.by_sid(next).filter(|id| id.name_hash == self.key.hash(name))
            {
                found(Some(id));
                (names, next) = (rest, next + 1);
            }
            let (some, rest) = names.split_at(names.len().min(LOOKUP_BATCH));
            self.find_batch(some, |id| {
                next = id.map_or(NO_SID, |id| id.sid + 1);
                found(id);
            });
            names = rest;
        }
    }

    /// Looks up at most [`LOOKUP_BATCH`] table names together, so that their memory accesses overlap. Calls `found`
    /// with the result for each name, in order.
    fn find_batch(&self, names: &[Name], mut found: impl FnMut(Option<&SeriesId>)) {
        let mut hashes = [NameHash::default(); LOOKUP_BATCH];
        let mut slots = [Slot::EMPTY; LOOKUP_BATCH];
        let mut ids: [Option<&SeriesId>; LOOKUP_BATCH] = [None; LOOKUP_BATCH];
        let hashes = &mut hashes[..names.len()];
        hashes.iter_mut().zip(names).for_each(|(hash, name)| *hash = self.key.hash(name));
        // Each step fetches the data for the next one, and no step branches on the data that it fetches itself.
        slots.iter_mut().zip(&*hashes).for_each(|(slot, hash)| *slot = self.names.first_slot(hash[0]));
        for ((id, slot), [hash, ..]) in ids.iter_mut().zip(&slots).zip(&*hashes) {
            let sid = if slot.hash == *hash { slot.sid } else { self.names.candidates(*hash).next().unwrap_or(NO_SID) };
            *id = self.by_sid(sid);
        }
        for (id, hash) in ids.iter().zip(&*hashes) {
            found(id.filter(|id| id.name_hash == *hash).or_else(|| self.find(*hash)));
        }
    }

    /// Adds a table with a new sid.
    pub(super) fn insert(&mut self, id: SeriesId) {
        let number = id.sid as usize / BUCKET_SIDS;
        if number >= self.buckets.len() {
            self.buckets.resize_with(number + 1, || None);
        }
        let empty = || Box::new(Bucket { ids: Vec::new(), indexes: [u16::MAX; BUCKET_SIDS] });
        let bucket = self.buckets[number].get_or_insert_with(empty);
        if bucket.ids.len() == bucket.ids.capacity() {
            bucket.ids.reserve_exact(BUCKET_STEP);
        }
        bucket.indexes[id.sid as usize % BUCKET_SIDS] = bucket.ids.len() as u16;
        bucket.ids.push(id);
        self.names.insert(id.name_hash[0], id.sid);
    }

    /// Removes and returns the table with this sid.
    pub(super) fn remove(&mut self, sid: u32) -> Option<SeriesId> {
        let id = *self.by_sid(sid)?;
        let slot = &mut self.buckets[sid as usize / BUCKET_SIDS];
        let bucket = slot.as_mut()?;
        let index = std::mem::replace(&mut bucket.indexes[sid as usize % BUCKET_SIDS], u16::MAX);
        bucket.ids.swap_remove(index.into());
        if let Some(moved) = bucket.ids.get(usize::from(index)) {
            bucket.indexes[moved.sid as usize % BUCKET_SIDS] = index;
        }
        if bucket.ids.is_empty() {
            *slot = None;
        } else if bucket.ids.len() * 2 < bucket.ids.capacity() {
            bucket.ids.shrink_to_fit();
        }
        self.names.remove(id.name_hash[0], sid);
        Some(id)
    }
}

/// A hash table from the hash of a name to sids. The caller must compare the whole hashes. It uses linear probing and
/// is at most three quarters full.
#[derive(Default)]
struct NameIndex {
    /// The slots. Their number is zero or a power of two.
    slots: Vec<Slot>,
    len: usize,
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
        if self.len * 4 > self.slots.len() * 3 {
            self.resize();
        }
        self.insert_slot(Slot { hash, sid });
    }

    fn resize(&mut self) {
        let slots = vec![Slot::EMPTY; (self.len * 2).next_power_of_two()];
        for slot in std::mem::replace(&mut self.slots, slots).into_iter().filter(|slot| slot.sid != NO_SID) {
            self.insert_slot(slot);
        }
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
        if self.len * 8 < self.slots.len() {
            self.resize();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, HashMap};

    use proptest::prelude::*;

    use super::*;

    fn series(sid: u32, name: &str) -> Series {
        Series { sid, suid: Suid(1), uid: u64::from(sid) + 7, name: name.into(), tags: Vec::new(), created_ms: 0 }
    }

    #[test]
    fn tables_are_found_by_name_and_sid_as_in_a_map() {
        let mut tables = TableIndex::default();
        let mut by_name = HashMap::<String, u32>::new();
        let mut seed = 11_u64;
        for sid in 0..6000_u32 {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let name = format!("t{}", (seed >> 33) % 900);
            // As in apply, an existing name is dropped first and then gets a new sid.
            if let Some(old) = by_name.remove(&name) {
                assert_eq!(tables.remove(old).map(|series| series.sid), Some(old));
            }
            if !(seed >> 20).is_multiple_of(5) {
                tables.insert(tables.key.identify(&series(sid, &name)));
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
        by_name.into_values().for_each(|sid| _ = tables.remove(sid));
        assert!(tables.len() == 0 && tables.buckets.iter().all(Option::is_none));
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
