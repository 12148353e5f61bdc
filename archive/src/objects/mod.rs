//! The interface to an object store, implemented for a folder, S3, Google Cloud Storage, Azure and memory.

mod bucket;
mod cloud;
mod environment;
mod errors;
mod folder;
mod s3;
mod url;

use std::collections::BTreeMap;
use std::io;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;

pub(crate) use url::open;

/// The interface to the storage for backups and WAL archives, such as an S3 bucket, which must outlast the cluster's
/// machines. A write that returns an error may still have taken effect.
#[async_trait]
pub trait ObjectStorage: Send + Sync {
    /// Stores an object atomically and durably, replacing any object of the same name.
    async fn put(&self, name: &str, bytes: Bytes) -> io::Result<()>;

    /// Creates an object atomically and durably. Returns `false` if the store reports that the name is taken.
    ///
    /// `false` does not prove that another writer was first, so read the object to find out. This call may have written
    /// it and then retried. The store may also report a conflict without storing anything.
    async fn create(&self, name: &str, bytes: Bytes) -> io::Result<bool>;

    /// Returns the content of an object, or `None` if it does not exist.
    async fn get(&self, name: &str) -> io::Result<Option<Bytes>>;

    /// Returns a range of an object, as far as the object reaches, or `None` if it does not exist.
    async fn get_range(&self, name: &str, range: std::ops::Range<u64>) -> io::Result<Option<Bytes>> {
        Ok(self
            .get(name)
            .await?
            .map(|all| all.slice(all.len().min(range.start as usize)..all.len().min(range.end as usize))))
    }

    /// Returns the names and sizes of the objects under `folder` whose names sort after `after`, in any order.
    async fn list(&self, folder: &str, after: &str) -> io::Result<Vec<(String, u64)>>;

    /// Lists a folder without the objects that were moved to a storage class such as Glacier. Reading one of those
    /// fails with [`io::ErrorKind::ResourceBusy`].
    async fn list_readable(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        self.list(folder, "").await
    }

    /// Removes an object if it exists.
    async fn remove(&self, name: &str) -> io::Result<()>;

    /// Returns whether the store is a file system, which turns into an empty folder when it is unmounted.
    fn is_file_system(&self) -> bool {
        false
    }
}

/// An in-memory object store for tests and the simulator.
#[derive(Default)]
pub struct MemoryObjectStore(Mutex<BTreeMap<String, Bytes>>);

#[async_trait]
impl ObjectStorage for MemoryObjectStore {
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
        let all = self.0.lock();
        let folder = format!("{folder}/");
        let wanted = all.iter().filter(|(name, _)| name.starts_with(&folder) && name.as_str() > after);
        Ok(wanted.map(|(name, bytes)| (name.clone(), bytes.len() as u64)).collect())
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        self.0.lock().remove(name);
        Ok(())
    }
}
