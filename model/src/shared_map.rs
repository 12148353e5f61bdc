//! An ordered map whose copies share what they have in common, so that a change does not copy the whole catalog.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, btree_map};
use std::fmt;
use std::ops::{Bound, Index, RangeBounds};
use std::sync::Arc;

use serde::ser::SerializeMap as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The number of entries at which a page is split.
const PAGE_ENTRIES_MAX: usize = 64;

/// A map with the order and the encoding of a [`BTreeMap`]. A copy is one pointer. Its first change copies the list of
/// pages and one page, and a comparison with the original skips the pages that both still share.
#[derive(Clone)]
pub struct SharedMap<K, V> {
    pages: Arc<Vec<Arc<Page<K, V>>>>,
}

#[derive(Clone)]
struct Page<K, V> {
    /// Smaller keys belong to the page before, if there is one.
    start: K,
    entries: BTreeMap<K, V>,
}

/// An entry that was added, changed or removed between two versions of a map.
#[derive(Debug, PartialEq)]
pub struct Difference<'a, K, V> {
    /// The key.
    pub key: &'a K,
    /// The value in the older version.
    pub old: Option<&'a V>,
    /// The value in the newer version.
    pub new: Option<&'a V>,
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    /// Creates an empty map.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Counts the entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.pages.iter().map(|page| page.entries.len()).sum()
    }

    /// Returns whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.pages.iter().all(|page| page.entries.is_empty())
    }

    /// Returns the position of the page to which a key belongs.
    fn locate<Q: Ord + ?Sized>(&self, key: &Q) -> usize
    where
        K: Borrow<Q>,
    {
        self.pages.partition_point(|page| key.cmp(page.start.borrow()).is_ge()).saturating_sub(1)
    }

    fn page_mut(&mut self, at: usize) -> &mut Page<K, V> {
        Arc::make_mut(&mut Arc::make_mut(&mut self.pages)[at])
    }

    /// Returns the value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.pages.get(self.locate(key))?.entries.get(key)
    }

    /// Returns whether a key has a value.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    /// Returns the value of a key for modification.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.get(key)?;
        let at = self.locate(key);
        self.page_mut(at).entries.get_mut(key)
    }

    /// Returns the place of a key for modification.
    pub fn entry(&mut self, key: K) -> btree_map::Entry<'_, K, V> {
        if self.pages.is_empty() {
            self.pages = Arc::new(vec![Arc::new(Page { start: key.clone(), entries: BTreeMap::new() })]);
        }
        let mut at = self.locate::<K>(&key);
        if self.pages[at].entries.len() >= PAGE_ENTRIES_MAX {
            self.split_page(at);
            at = self.locate::<K>(&key);
        }
        self.page_mut(at).entries.entry(key)
    }

    fn split_page(&mut self, at: usize) {
        let page = self.page_mut(at);
        let mut starts = page.entries.keys().step_by(PAGE_ENTRIES_MAX / 2).cloned();
        let (Some(first), Some(middle)) = (starts.next(), starts.next()) else { return };
        page.start = first;
        let entries = page.entries.split_off::<K>(&middle);
        Arc::make_mut(&mut self.pages).insert(at + 1, Arc::new(Page { start: middle, entries }));
    }

    /// Sets the value of a key, and returns its previous value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.entry(key) {
            btree_map::Entry::Occupied(mut entry) => Some(entry.insert(value)),
            btree_map::Entry::Vacant(entry) => {
                entry.insert(value);
                None
            }
        }
    }

    /// Removes a key, and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.get(key)?;
        let at = self.locate(key);
        let value = self.page_mut(at).entries.remove(key);
        if self.pages[at].entries.is_empty() {
            Arc::make_mut(&mut self.pages).remove(at);
        }
        value
    }

    /// Removes the entries for which `keep` returns false.
    pub fn retain(&mut self, mut keep: impl FnMut(&K, &V) -> bool) {
        let mut removed = Vec::new();
        for (key, value) in self.iter() {
            if !keep(key, value) {
                removed.push(key.clone());
            }
        }
        for key in removed {
            self.remove::<K>(&key);
        }
    }

    /// Returns the entries in the order of their keys.
    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter { current: Default::default(), pages: self.pages.iter(), last: Default::default() }
    }

    /// Returns the entries in a range of keys.
    pub fn range<Q: Ord + ?Sized, R: RangeBounds<Q>>(&self, range: R) -> Iter<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let start = range.start_bound();
        let end = range.end_bound();
        let locate = |bound: Bound<&Q>, unbounded: usize| match bound {
            Bound::Included(key) | Bound::Excluded(key) => self.locate::<Q>(key),
            Bound::Unbounded => unbounded,
        };
        let pages = self.pages.get(locate(start, 0)..=locate(end, self.pages.len().saturating_sub(1)));
        let Some((first, others)) = pages.and_then(|pages| pages.split_first()) else {
            return Iter { pages: Default::default(), ..self.iter() };
        };
        let current = first.entries.range::<Q, _>((start, end));
        match others.split_last() {
            Some((last, middle)) => {
                Iter { current, pages: middle.iter(), last: last.entries.range::<Q, _>((start, end)) }
            }
            None => Iter { current, pages: others.iter(), last: Default::default() },
        }
    }

    /// Returns the keys in order.
    pub fn keys(&self) -> Keys<'_, K, V> {
        Keys(self.iter())
    }

    /// Returns the values in the order of their keys.
    pub fn values(&self) -> Values<'_, K, V> {
        Values(self.iter())
    }

    /// Returns the values for modification, which copies all pages.
    pub fn values_mut(&mut self) -> std::vec::IntoIter<&mut V> {
        let pages = Arc::make_mut(&mut self.pages).iter_mut();
        pages.flat_map(|page| Arc::make_mut(page).entries.values_mut()).collect::<Vec<_>>().into_iter()
    }

    /// Returns the entries that are different in `newer`, in the order of their keys.
    #[must_use]
    pub fn differences<'a>(&'a self, newer: &'a Self) -> Vec<Difference<'a, K, V>>
    where
        V: PartialEq,
    {
        self.differences_by(newer, |old, new| old == new)
    }

    /// Like [`Self::differences`], with `is_same` in place of `==`. It must hold between a value and its copy.
    #[must_use]
    pub fn differences_by<'a>(
        &'a self,
        newer: &'a Self,
        is_same: impl Fn(&V, &V) -> bool,
    ) -> Vec<Difference<'a, K, V>> {
        let [old, new] = self.list_unshared(newer);
        compare_entries(old.into_iter(), new.into_iter(), is_same)
    }

    /// Returns the entries of both maps, without those of the pages that they share.
    fn list_unshared<'a>(&'a self, newer: &'a Self) -> [Vec<(&'a K, &'a V)>; 2] {
        let mut old_entries: Vec<(&K, &V)> = Vec::new();
        let mut new_entries: Vec<(&K, &V)> = Vec::new();
        if Arc::ptr_eq(&self.pages, &newer.pages) {
            return [old_entries, new_entries];
        }
        let [mut old_at, mut new_at] = [0_usize; 2];
        loop {
            let order = match (self.pages.get(old_at), newer.pages.get(new_at)) {
                (Some(old), Some(new)) if Arc::ptr_eq(old, new) => Ordering::Equal,
                (Some(old), Some(new)) if old.start <= new.start => Ordering::Less,
                (Some(_), None) => Ordering::Less,
                (_, Some(_)) => Ordering::Greater,
                (None, None) => break,
            };
            match order {
                Ordering::Less => old_entries.extend(self.pages[old_at].entries.iter()),
                Ordering::Greater => new_entries.extend(newer.pages[new_at].entries.iter()),
                Ordering::Equal => {}
            }
            old_at += usize::from(order.is_le());
            new_at += usize::from(order.is_ge());
        }
        [old_entries, new_entries]
    }
}

/// Returns the differences between two sequences of entries that are ordered by their keys.
pub(crate) fn compare_entries<'a, K: Ord, V, I: Iterator<Item = (&'a K, &'a V)>>(
    old: I,
    new: I,
    is_same: impl Fn(&V, &V) -> bool,
) -> Vec<Difference<'a, K, V>> {
    let mut old = old.peekable();
    let mut new = new.peekable();
    let mut differences = Vec::new();
    loop {
        let key: &'a K = match (old.peek().copied(), new.peek().copied()) {
            (Some((one, _)), Some((other, _))) => std::cmp::min(one, other),
            (Some((key, _)), None) | (None, Some((key, _))) => key,
            (None, None) => return differences,
        };
        match (old.next_if(|entry| entry.0 == key), new.next_if(|entry| entry.0 == key)) {
            (Some((_, was)), Some((_, is))) if is_same(was, is) => {}
            (was, is) => {
                differences.push(Difference { key, old: was.map(|entry| entry.1), new: is.map(|entry| entry.1) });
            }
        }
    }
}

/// The entries of a [`SharedMap`].
#[derive(Clone)]
pub struct Iter<'a, K, V> {
    current: btree_map::Range<'a, K, V>,
    /// The whole pages between `current` and `last`.
    pages: std::slice::Iter<'a, Arc<Page<K, V>>>,
    last: btree_map::Range<'a, K, V>,
}

impl<'a, K: Ord, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(entry) = self.current.next() {
                return Some(entry);
            }
            let Some(page) = self.pages.next() else { return self.last.next() };
            self.current = page.entries.range::<K, _>(..);
        }
    }
}

/// The keys of a [`SharedMap`].
#[derive(Clone)]
pub struct Keys<'a, K, V>(Iter<'a, K, V>);

impl<'a, K: Ord, V> Iterator for Keys<'a, K, V> {
    type Item = &'a K;

    fn next(&mut self) -> Option<&'a K> {
        Some(self.0.next()?.0)
    }
}

/// The values of a [`SharedMap`].
#[derive(Clone)]
pub struct Values<'a, K, V>(Iter<'a, K, V>);

impl<'a, K: Ord, V> Iterator for Values<'a, K, V> {
    type Item = &'a V;

    fn next(&mut self) -> Option<&'a V> {
        Some(self.0.next()?.1)
    }
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self { pages: Arc::default() }
    }
}

impl<K: Ord + Clone, V: Clone + PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        let [own, others] = self.list_unshared(other);
        own == others
    }
}

impl<K: Ord + Clone, V: Clone + Eq> Eq for SharedMap<K, V> {}

impl<K: Ord + Clone + fmt::Debug, V: Clone + fmt::Debug> fmt::Debug for SharedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: Ord + Clone + Borrow<Q>, Q: Ord + ?Sized, V: Clone> Index<&Q> for SharedMap<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get::<Q>(key).expect("the key is in the map")
    }
}

impl<K: Ord + Clone, V: Clone> Extend<(K, V)> for SharedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for SharedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

impl<'a, K: Ord + Clone, V: Clone> IntoIterator for &'a SharedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<K: Ord + Clone, V: Clone> IntoIterator for SharedMap<K, V> {
    type Item = (K, V);
    type IntoIter = std::vec::IntoIter<(K, V)>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter().map(|(key, value)| (key.clone(), value.clone())).collect::<Vec<_>>().into_iter()
    }
}

impl<K: Ord + Clone + Serialize, V: Clone + Serialize> Serialize for SharedMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.len()))?;
        self.iter().try_for_each(|(key, value)| map.serialize_entry(key, value))?;
        map.end()
    }
}

impl<'de, K: Ord + Clone + Deserialize<'de>, V: Clone + Deserialize<'de>> Deserialize<'de> for SharedMap<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(BTreeMap::<K, V>::deserialize(deserializer)?.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn behaves_like_a_btree_map_and_leaves_its_copies_alone() {
        const KEYS: u32 = 500;
        let draw = |purpose: &str, step: u32| crate::hash::table_hash(&format!("{purpose} {step}")) % KEYS;
        let mut map = SharedMap::<u32, u32>::new();
        let mut expected = BTreeMap::<u32, u32>::new();
        for round in 0..200 {
            let copy = map.clone();
            let copied = expected.clone();
            for step in round * 20..round * 20 + round % 20 {
                let key = draw("key", step);
                if step % 4 == 0 {
                    assert_eq!(map.remove(&key), expected.remove(&key));
                } else {
                    assert_eq!(map.insert(key, step % 3), expected.insert(key, step % 3));
                }
            }
            let start = draw("start", round);
            let range = start..start + draw("length", round);
            assert!(map.range(range.clone()).eq(expected.range(range.clone())));
            assert!(map.range(start..).eq(expected.range(start..)));
            if round % 30 == 29 {
                map.retain(|key, _| !range.contains(key));
                expected.retain(|key, _| !range.contains(key));
            }

            assert!(map.iter().eq(&expected) && copy.iter().eq(&copied));
            assert!((0..KEYS).all(|key| map.get(&key) == expected.get(&key)));
            assert_eq!(map == copy, expected == copied);
            let changed = (0..KEYS).map(|key| (key, copied.get(&key), expected.get(&key)));
            let found = copy.differences(&map).into_iter().map(|found| (*found.key, found.old, found.new));
            assert!(found.eq(changed.filter(|(_, old, new)| old != new)));
        }
        let bytes = postcard::to_vec(&map).expect("encodes");
        assert_eq!(bytes, postcard::to_vec(&expected).expect("encodes"));
        assert_eq!(postcard::from_bytes::<SharedMap<u32, u32>>(&bytes).expect("decodes"), map);
    }

    #[test]
    fn comparison_skips_shared_pages() {
        let old: SharedMap<u32, u32> = (0..10_000).map(|key| (key, 0)).collect();
        let mut new = old.clone();
        new.insert(5_000, 1);
        assert!(old.list_unshared(&new).iter().all(|entries| (1..=PAGE_ENTRIES_MAX).contains(&entries.len())));
    }
}
