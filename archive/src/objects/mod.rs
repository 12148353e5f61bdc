//! The seam to a store: a folder, a bucket, or memory.

mod bucket;
mod folder;
mod place;

use std::collections::BTreeMap;
use std::io;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;

pub(crate) use place::open;

/// A store of objects, which outlives every machine of the cluster. A write that fails may have taken place.
#[async_trait]
pub trait Objects: Send + Sync {
    /// Stores an object, whole and durably or not at all. What has its name is replaced.
    async fn put(&self, name: &str, bytes: Bytes) -> io::Result<()>;

    /// The same if nothing has its name. `false` does not say who was first: it may be an earlier try of this call, or nobody.
    async fn create(&self, name: &str, bytes: Bytes) -> io::Result<bool>;

    /// What an object holds; None if there is none.
    async fn get(&self, name: &str) -> io::Result<Option<Bytes>>;

    /// Names and sizes of the objects below a folder whose names sort behind `after`, in any order.
    async fn list(&self, folder: &str, after: &str) -> io::Result<Vec<(String, u64)>>;

    /// Removes an object, if it is there.
    async fn remove(&self, name: &str) -> io::Result<()>;

    /// Returns whether the store is a file system, which turns into an empty folder when it is unmounted.
    fn is_mounted(&self) -> bool {
        false
    }
}

/// Objects in memory, for tests and the simulator.
#[derive(Default)]
pub struct Memory(Mutex<BTreeMap<String, Bytes>>);

#[async_trait]
impl Objects for Memory {
    async fn put(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.0.lock().insert(name.to_owned(), bytes);
        Ok(())
    }

    async fn create(&self, name: &str, bytes: Bytes) -> io::Result<bool> {
        let mut all = self.0.lock();
        Ok(!all.contains_key(name) && all.insert(name.to_owned(), bytes).is_none())
    }

    async fn get(&self, name: &str) -> io::Result<Option<Bytes>> {
        Ok(self.0.lock().get(name).cloned())
    }

    async fn list(&self, folder: &str, after: &str) -> io::Result<Vec<(String, u64)>> {
        let (all, folder) = (self.0.lock(), format!("{folder}/"));
        let wanted = all.iter().filter(|(name, _)| name.starts_with(&folder) && name.as_str() > after);
        Ok(wanted.map(|(name, bytes)| (name.clone(), bytes.len() as u64)).collect())
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        self.0.lock().remove(name);
        Ok(())
    }
}
