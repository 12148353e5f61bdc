//! The key-value store for a vnode's blocks and metadata. This is the only module that uses RocksDB.
//!
//! Start reading at [`BlockStore`]. It has two key spaces. *Data* is written only as whole files of ascending keys, and
//! removed only file by file. *Meta* is written in atomic, durable batches. There is one implementation on RocksDB and
//! one in memory, and a contract test runs on both.

pub(crate) mod cache_only;
#[cfg(test)]
mod contract;
mod memory;
mod records;
mod rocks;

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::halt::Halt;
pub use memory::{MemoryStore, MemoryStores, MetaSnapshot};
pub use rocks::{RocksShared, RocksStore};

/// A callback that receives a key and its value, and returns whether to continue.
pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> Result<bool, Halt> + 'a;

/// Stores the blocks (the data space) and the metadata (the meta space) of one vnode.
pub trait BlockStore: Send + Sync {
    /// Starts writing a data file. `name` must be unique in the vnode. A file of that name left by a crash is replaced.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    fn create(&self, name: &str) -> Result<Box<dyn FileWriter + '_>, Halt>;

    /// Adds finished files to the data space, atomically and durably. Their key ranges must not overlap existing data.
    ///
    /// # Errors
    ///
    /// If the disk fails. It is then unknown whether the files were added.
    fn ingest(&self, files: &[FinishedFile]) -> Result<(), Halt>;

    /// Deletes finished files that will not be ingested. This is best effort.
    fn discard(&self, files: &[FinishedFile]);

    /// Removes the data files whose keys all lie in `from..to`. No file may overlap that range only partly.
    ///
    /// # Errors
    ///
    /// If the disk fails. Some of the files may then remain.
    fn remove(&self, from: &[u8], to: &[u8]) -> Result<(), Halt>;

    /// Returns the value of a key in the data space.
    ///
    /// # Errors
    ///
    /// If the disk fails or the file is damaged.
    fn get(&self, key: &[u8]) -> Result<Option<StoredValue<'_>>, Halt>;

    /// Calls `visit` for the data keys in `from..to` in ascending order, until it returns false.
    ///
    /// # Errors
    ///
    /// If the disk fails, a file is damaged, or `visit` fails.
    fn visit(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Halt>;

    /// Returns the value of a metadata key.
    ///
    /// # Errors
    ///
    /// The same as for [`BlockStore::get`].
    fn get_meta(&self, key: &[u8]) -> Result<Option<StoredValue<'_>>, Halt>;

    /// Calls `visit` for all metadata keys in ascending order, until it returns false. It sees no later changes.
    ///
    /// # Errors
    ///
    /// The same as for [`BlockStore::visit`].
    fn visit_meta(&self, visit: &mut Visit<'_>) -> Result<(), Halt>;

    /// Applies a batch of metadata changes atomically. They are durable when this returns.
    ///
    /// # Errors
    ///
    /// If the disk fails. It is then unknown whether the changes were applied.
    fn write_meta(&self, batch: MetaBatch) -> Result<(), Halt>;

    /// Returns the size of the metadata on disk. The default suits a store without files.
    fn measure_meta(&self) -> MetaSize {
        MetaSize::default()
    }

    /// Rewrites the metadata, so that no file has a deleted or overwritten value.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    fn compact_meta(&self) -> Result<(), Halt> {
        Ok(())
    }

    /// Writes a copy of all data and metadata into the new directory `dir`.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    fn checkpoint(&self, dir: &Path) -> Result<(), Halt>;

    /// Hard-links into the directory `dir` the data files whose first key satisfies `wanted`. The caller must ensure
    /// that these files are not removed meanwhile.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    fn link_files(&self, dir: &Path, wanted: &dyn Fn(&[u8]) -> bool) -> Result<Vec<LinkedFile>, Halt>;

    /// Moves the data file at `path` into this store under `name`, ready for [`BlockStore::ingest`]. The file must come
    /// from [`BlockStore::link_files`] of this or another store.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    fn import_file(&self, path: &Path, name: &str) -> Result<FinishedFile, Halt>;

    /// Returns the size of the store on disk in bytes.
    fn bytes(&self) -> u64;
}

/// The size of a store's metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MetaSize {
    /// The bytes of its sorted files.
    pub bytes: u64,
    /// An estimate of the bytes that were deleted since it was opened or compacted.
    pub deleted_bytes: u64,
}

/// Tells a store that is being opened whether it may discard unreadable records at the end of RocksDB's log of metadata
/// changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogTail {
    /// The log is complete. An unreadable record is treated as damage.
    Intact,
    /// The last records are unreadable and may be dropped, because their changes can be recovered from elsewhere.
    Torn,
}

/// A value borrowed from the store without copying. It may pin a part of the block cache until it is dropped.
pub enum StoredValue<'a> {
    /// A value pinned in RocksDB's block cache.
    Pinned(rocksdb::DBPinnableSlice<'a>),
    /// A value of the in-memory store.
    Shared(Arc<[u8]>),
    /// A value borrowed from a read-ahead buffer, into which several values were copied from the store at once.
    Copied(&'a [u8]),
    /// A part of a page from cold storage.
    Cold(bytes::Bytes),
}

impl Deref for StoredValue<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Pinned(value) => value,
            Self::Shared(value) => value,
            Self::Copied(value) => value,
            Self::Cold(value) => value,
        }
    }
}

/// Writes one data file of a [`BlockStore`].
pub trait FileWriter {
    /// Adds a key and its value. The key must be greater than all previous keys.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Halt>;

    /// Finishes the file, which must have at least one key.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    fn finish(self: Box<Self>) -> Result<FinishedFile, Halt>;
}

/// A completely written data file that has not been ingested yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FinishedFile {
    /// The name of the file.
    pub name: String,
    /// The size of the file in bytes.
    pub bytes: u64,
}

/// A data file that was hard-linked outside its store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkedFile {
    /// The smallest key in the file.
    pub key: Vec<u8>,
    /// The path of the link.
    pub path: PathBuf,
    /// Identifies the underlying data file, so that a caller can recognise a file that it has linked before. File names
    /// cannot do that, because they are reused. `None` for the in-memory store.
    pub origin: Option<String>,
}

/// A batch of metadata changes that is applied atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetaBatch {
    /// The keys with their new values. `None` deletes the key.
    pub changes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl MetaBatch {
    /// Sets a key.
    pub fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.changes.push((key, Some(value)));
    }

    /// Removes a key.
    pub fn delete(&mut self, key: Vec<u8>) {
        self.changes.push((key, None));
    }
}
