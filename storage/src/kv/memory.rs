//! An in-memory block store, for tests and the simulator. Its contents last as long as its [`MemoryStores`].

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::halt::Halt;
use crate::kv::{BlockStore, FileWriter, FinishedFile, LinkedFile, MetaBatch, StoredValue, Visit};

type Map = BTreeMap<Vec<u8>, Arc<[u8]>>;

/// A simulated disk that holds the in-memory stores of many vnodes, by directory.
#[derive(Clone, Default)]
pub struct MemoryStores {
    stores: Arc<Mutex<HashMap<PathBuf, Arc<Mutex<Content>>>>>,
    /// The number of changes left before an injected disk failure. After that, all changes fail until `heal` is called.
    changes_until_failure: Arc<Mutex<Option<u32>>>,
    /// Whether the simulated disk is too full for another file.
    full: Arc<AtomicBool>,
    /// Whether each store also has a directory in the real file system.
    in_directories: bool,
}

/// The name of the file that holds a checkpoint in the real file system.
const CHECKPOINT: &str = "checkpoint";

/// The contents of one in-memory store.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Content {
    /// The ingested files, by name.
    files: BTreeMap<String, Arc<Map>>,
    /// The completely written files that [`BlockStore::ingest`] has not yet made readable, by name.
    pending: BTreeMap<String, Arc<Map>>,
    /// The keys and values of all ingested files.
    data: Map,
    meta: Map,
}

/// A copy of the metadata of all in-memory stores at one point in time.
#[derive(Clone, Default)]
pub struct MetaSnapshot(HashMap<PathBuf, Map>);

/// The in-memory block store of one vnode.
pub struct MemoryStore {
    content: Arc<Mutex<Content>>,
    stores: MemoryStores,
}

impl MemoryStores {
    /// Creates in-memory stores that are each tied to an empty real directory, so that code that manages directories
    /// works on them. Deleting the directory discards the store, and a checkpoint is written as a real file that can be
    /// transferred.
    #[must_use]
    pub fn in_directories() -> Self {
        Self { in_directories: true, ..Self::default() }
    }

    /// Opens the store of a directory, creating an empty one if there is none.
    ///
    /// # Errors
    ///
    /// If the directory cannot be created.
    pub fn open(&self, dir: &Path) -> Result<Arc<dyn BlockStore>, Halt> {
        if self.in_directories && !dir.exists() {
            self.stores.lock().remove(dir);
            fs::create_dir_all(dir).map_err(Halt::disk_at(format!("create {}", dir.display())))?;
        }
        let content = Arc::clone(self.stores.lock().entry(dir.to_path_buf()).or_default());
        content.lock().pending.clear();
        Ok(Arc::new(MemoryStore { content, stores: self.clone() }))
    }

    /// Makes every change fail after `changes` more changes, as if the process had died.
    pub fn fail_after(&self, changes: u32) {
        *self.changes_until_failure.lock() = Some(changes);
    }

    /// Ends the injected failure, so that changes succeed again.
    pub fn heal(&self) {
        *self.changes_until_failure.lock() = None;
    }

    /// Sets whether the simulated disk is full. A full disk rejects new data files, and other operations still succeed.
    pub fn set_full(&self, full: bool) {
        self.full.store(full, Ordering::Release);
    }

    /// Counts a change, and fails if an injected failure is due.
    fn count_change(&self) -> Result<(), Halt> {
        match &mut *self.changes_until_failure.lock() {
            None => Ok(()),
            Some(0) => Err(Halt::disk("modify an in-memory store", std::io::Error::other("simulated disk failure"))),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
        }
    }

    /// Returns a copy of the current metadata of all stores.
    #[must_use]
    pub fn snapshot_meta(&self) -> MetaSnapshot {
        let stores = self.stores.lock();
        MetaSnapshot(stores.iter().map(|(dir, content)| (dir.clone(), content.lock().meta.clone())).collect())
    }

    /// Resets the metadata of the store in `dir` to the copy in `then`, simulating a disk that lost synced data.
    /// Returns whether the store existed at both times.
    #[must_use]
    pub fn roll_back_meta(&self, dir: &Path, then: &MetaSnapshot) -> bool {
        let stores = self.stores.lock();
        let (Some(content), Some(meta)) = (stores.get(dir), then.0.get(dir)) else { return false };
        content.lock().meta.clone_from(meta);
        true
    }

    /// Replaces the store in `to` with the store in `from`.
    ///
    /// # Errors
    ///
    /// If `from` has no store.
    pub fn install(&self, from: &Path, to: &Path) -> Result<(), Halt> {
        let missing = || Halt::corrupt(format!("no readable store to install in {}", from.display()));
        let content = if self.in_directories {
            let bytes = fs::read(from.join(CHECKPOINT)).map_err(|_| missing())?;
            let replaced = fs::remove_dir_all(from).and_then(|()| fs::create_dir_all(to));
            replaced.map_err(Halt::disk_at(format!("replace {}", to.display())))?;
            Arc::new(Mutex::new(postcard::from_bytes(&bytes).map_err(|_| missing())?))
        } else {
            self.stores.lock().remove(from).ok_or_else(missing)?
        };
        self.stores.lock().insert(to.to_path_buf(), content);
        Ok(())
    }
}

/// Collects the keys of one data file of a [`MemoryStore`].
struct MemoryWriter<'a> {
    store: &'a MemoryStore,
    name: String,
    keys: Map,
}

impl FileWriter for MemoryWriter<'_> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Halt> {
        if self.keys.last_key_value().is_some_and(|(last, _)| last.as_slice() >= key) {
            return Err(Halt::corrupt(format!("keys of file {} are not in ascending order", self.name)));
        }
        self.keys.insert(key.to_vec(), Arc::from(value));
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<FinishedFile, Halt> {
        if self.store.stores.full.load(Ordering::Acquire) {
            return Err(Halt::disk("write to an in-memory store", std::io::ErrorKind::StorageFull.into()));
        }
        self.store.stores.count_change()?;
        let bytes = self.keys.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum();
        self.store.content.lock().pending.insert(self.name.clone(), Arc::new(self.keys));
        Ok(FinishedFile { name: self.name, bytes })
    }
}

impl BlockStore for MemoryStore {
    fn create(&self, name: &str) -> Result<Box<dyn FileWriter + '_>, Halt> {
        Ok(Box::new(MemoryWriter { store: self, name: name.to_owned(), keys: Map::new() }))
    }

    fn ingest(&self, files: &[FinishedFile]) -> Result<(), Halt> {
        self.stores.count_change()?;
        let mut content = self.content.lock();
        for file in files {
            let keys = content
                .pending
                .remove(&file.name)
                .ok_or_else(|| Halt::corrupt(format!("cannot ingest {}: the file is incomplete", file.name)))?;
            let entries: Vec<_> = keys.iter().map(|(key, value)| (key.clone(), Arc::clone(value))).collect();
            content.data.extend(entries);
            content.files.insert(file.name.clone(), keys);
        }
        Ok(())
    }

    fn discard(&self, files: &[FinishedFile]) {
        let mut content = self.content.lock();
        files.iter().for_each(|file| drop(content.pending.remove(&file.name)));
    }

    fn remove(&self, from: &[u8], to: &[u8]) -> Result<(), Halt> {
        self.stores.count_change()?;
        let mut content = self.content.lock();
        let inside = |keys: &Map| {
            let first = keys.first_key_value().is_some_and(|(key, _)| key.as_slice() >= from);
            first && keys.last_key_value().is_some_and(|(key, _)| key.as_slice() < to)
        };
        let gone: Vec<_> =
            content.files.iter().filter(|(_, keys)| inside(keys)).map(|(name, _)| name.clone()).collect();
        for name in gone {
            if let Some(keys) = content.files.remove(&name) {
                for key in keys.keys() {
                    content.data.remove(key);
                }
            }
        }
        Ok(())
    }

    fn get(&self, key: &[u8]) -> Result<Option<StoredValue<'_>>, Halt> {
        Ok(self.content.lock().data.get(key).map(|value| StoredValue::Shared(Arc::clone(value))))
    }

    fn visit(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Halt> {
        if from >= to {
            return Ok(());
        }
        // Release the lock for each key, so that `visit` can call this store.
        let mut bound = Bound::Included(from.to_vec());
        loop {
            let next = {
                let content = self.content.lock();
                let range = (bound.as_ref().map(Vec::as_slice), Bound::Excluded(to));
                content.data.range::<[u8], _>(range).next().map(|(key, value)| (key.clone(), Arc::clone(value)))
            };
            let Some((key, value)) = next else { return Ok(()) };
            if !visit(&key, &value)? {
                return Ok(());
            }
            bound = Bound::Excluded(key);
        }
    }

    fn get_meta(&self, key: &[u8]) -> Result<Option<StoredValue<'_>>, Halt> {
        Ok(self.content.lock().meta.get(key).cloned().map(StoredValue::Shared))
    }

    fn visit_meta(&self, visit: &mut Visit<'_>) -> Result<(), Halt> {
        let meta = self.content.lock().meta.clone();
        for (key, value) in &meta {
            if !visit(key, value)? {
                break;
            }
        }
        Ok(())
    }

    fn write_meta(&self, batch: MetaBatch) -> Result<(), Halt> {
        self.stores.count_change()?;
        let mut content = self.content.lock();
        for (key, value) in batch.changes {
            match value {
                Some(value) => content.meta.insert(key, Arc::from(value)),
                None => content.meta.remove(&key),
            };
        }
        Ok(())
    }

    fn checkpoint(&self, dir: &Path) -> Result<(), Halt> {
        let mut copy = self.content.lock().clone();
        copy.pending.clear();
        if self.stores.in_directories {
            let bytes = postcard::to_vec(&copy).expect("a map of bytes is always serializable");
            let written = fs::create_dir_all(dir).and_then(|()| fs::write(dir.join(CHECKPOINT), bytes));
            return written.map_err(Halt::disk_at(format!("write {}", dir.display())));
        }
        self.stores.stores.lock().insert(dir.to_path_buf(), Arc::new(Mutex::new(copy)));
        Ok(())
    }

    fn link_files(&self, dir: &Path, wanted: &dyn Fn(&[u8]) -> bool) -> Result<Vec<LinkedFile>, Halt> {
        let mut linked = Vec::new();
        for (name, keys) in &self.content.lock().files {
            let Some(key) = keys.keys().next().filter(|key| wanted(key)) else { continue };
            let path = dir.join(name);
            let bytes = postcard::to_vec(keys).expect("a map of bytes is always serializable");
            fs::write(&path, bytes).map_err(Halt::disk_at(format!("write {}", path.display())))?;
            linked.push(LinkedFile { key: key.clone(), path, origin: None });
        }
        Ok(linked)
    }

    fn import_file(&self, path: &Path, name: &str) -> Result<FinishedFile, Halt> {
        let bytes = fs::read(path).and_then(|bytes| fs::remove_file(path).map(|()| bytes));
        let bytes = bytes.map_err(Halt::disk_at(format!("move {}", path.display())))?;
        let keys = postcard::from_bytes(&bytes).map_err(|_| Halt::corrupt(path.display().to_string()))?;
        Box::new(MemoryWriter { store: self, name: name.to_owned(), keys }).finish()
    }

    fn bytes(&self) -> u64 {
        let content = self.content.lock();
        let count_bytes = |map: &Map| map.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum::<u64>();
        count_bytes(&content.data) + count_bytes(&content.meta)
    }
}
