//! Temporary files for the rows of open scans. A file is open only while it is read or written.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::ops::Bound;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::halt::Halt;
use crate::kv::{FileWriter, FinishedFile, StoredValue, Visit, cache_only};
use crate::vnode::StorageEnv;

static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);

/// The place for temporary files.
pub(crate) struct TemporaryFolder<'a> {
    pub(super) directory: &'a Path,
    pub(super) env: &'a StorageEnv,
}

/// A file that is deleted when it is dropped.
pub(super) struct TemporaryFile {
    path: PathBuf,
    length: AtomicU64,
}

/// The place of a value in a [`TemporaryFile`].
#[derive(Clone, Copy)]
pub(super) struct Extent {
    offset: u64,
    length: usize,
    checksum: u32,
}

impl TemporaryFile {
    pub(super) fn create(folder: &TemporaryFolder<'_>) -> Result<Arc<Self>, Halt> {
        let path = folder.directory.join(format!("scan-{}", NEXT_NUMBER.fetch_add(1, Ordering::Relaxed)));
        let file = Self { path, length: AtomicU64::new(0) };
        let created = std::fs::create_dir_all(folder.directory).and_then(|()| File::create(&file.path));
        created.map_err(|error| file.describe_failure("create", error))?;
        Ok(Arc::new(file))
    }

    /// Appends a value. Only one thread at a time may write.
    pub(super) fn append(&self, value: &[u8], folder: &TemporaryFolder<'_>) -> Result<Extent, Halt> {
        let written = if folder.env.has_room_for(value.len() as u64) {
            File::options().append(true).open(&self.path).and_then(|mut file| file.write_all(value))
        } else {
            Err(io::ErrorKind::StorageFull.into())
        };
        written.map_err(|error| self.describe_failure("write", error))?;
        let offset = self.length.fetch_add(value.len() as u64, Ordering::Relaxed);
        Ok(Extent { offset, length: value.len(), checksum: crc32c::crc32c(value) })
    }

    pub(super) fn read(&self, extent: Extent) -> Result<Vec<u8>, Halt> {
        cache_only::check_may_block()?;
        let mut value = vec![0; extent.length];
        let read = File::open(&self.path).and_then(|file| file.read_exact_at(&mut value, extent.offset));
        read.map_err(|error| self.describe_failure("read", error))?;
        if crc32c::crc32c(&value) != extent.checksum {
            return Err(Halt::corrupt(format!("{} at offset {}", self.path.display(), extent.offset)));
        }
        Ok(value)
    }

    fn describe_failure(&self, action: &str, error: io::Error) -> Halt {
        Halt::disk(format!("{action} {}", self.path.display()), error)
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // The next start removes what remains.
        _ = std::fs::remove_file(&self.path);
    }
}

/// The keys and values of a temporary run. The keys stay in memory.
pub(crate) struct StoredValues {
    file: Arc<TemporaryFile>,
    extents: BTreeMap<Vec<u8>, Extent>,
}

impl StoredValues {
    pub(super) fn new(file: &Arc<TemporaryFile>) -> Self {
        Self { file: Arc::clone(file), extents: BTreeMap::new() }
    }

    /// Returns a writer that adds values.
    pub(super) fn writer<'a>(&'a mut self, folder: &'a TemporaryFolder<'a>) -> Box<dyn FileWriter + 'a> {
        Box::new(ValueWriter { values: self, folder })
    }

    /// Returns the value of a key.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<StoredValue<'_>>, Halt> {
        self.extents.get(key).map(|extent| Ok(StoredValue::Shared(self.file.read(*extent)?.into()))).transpose()
    }

    /// Calls `visit` for the keys in `from..to` in ascending order, until it returns false.
    pub(crate) fn visit(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Halt> {
        let later = self.extents.range::<[u8], _>((Bound::Included(from), Bound::Unbounded));
        for (key, extent) in later.take_while(|(key, _)| key.as_slice() < to) {
            if !visit(key, &self.file.read(*extent)?)? {
                break;
            }
        }
        Ok(())
    }
}

struct ValueWriter<'a> {
    values: &'a mut StoredValues,
    folder: &'a TemporaryFolder<'a>,
}

impl FileWriter for ValueWriter<'_> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Halt> {
        self.values.extents.insert(key.to_vec(), self.values.file.append(value, self.folder)?);
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<FinishedFile, Halt> {
        let file = &self.values.file;
        Ok(FinishedFile { name: file.path.display().to_string(), bytes: file.length.load(Ordering::Relaxed) })
    }
}
