//! Stores files and log entries as blobs, which are objects named by the hash of their content. A blob is uploaded only
//! if it is missing, and it is verified on every read.

use std::collections::HashMap;
use std::fs::File;
use std::io::{BufReader, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use model::{Error, Result, SqlState};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::envelope::content_hash;
use crate::{Archive, Chunking, run_blocking};

/// The maximum size of a blob's content. It bounds memory use, and an interrupted upload resumes after its last
/// complete blob.
pub const BLOB_BYTES: usize = 8 << 20;

/// A reference to a blob: an object whose name ends in the hash of its content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blob {
    /// The name of the object.
    pub name: String,
    /// The size of the object in the store, including its header and any encryption overhead.
    pub bytes: u64,
}

/// Returns the total stored size of the given blobs.
pub fn total_blob_bytes<'a>(blobs: impl IntoIterator<Item = &'a Blob>) -> u64 {
    blobs.into_iter().map(|blob| blob.bytes).sum()
}

/// An index of the blobs that were in the object store when it was listed, with a count of the bytes uploaded since.
#[derive(Default)]
pub struct BlobIndex {
    pub(crate) sizes: HashMap<String, u64>,
    uploaded_bytes: AtomicU64,
}

impl BlobIndex {
    /// Returns whether the listing contained this blob with the expected size.
    #[must_use]
    pub fn contains(&self, blob: &Blob) -> bool {
        self.sizes.get(&blob.name) == Some(&blob.bytes)
    }

    /// Returns the number of bytes uploaded since the listing.
    #[must_use]
    pub fn uploaded_bytes(&self) -> u64 {
        self.uploaded_bytes.load(Ordering::Relaxed)
    }
}

/// Limits the memory and the read rate of all backups on one dnode together.
pub struct Throttle {
    concurrency: usize,
    slots: Semaphore,
    bytes_per_second: u64,
    /// The time at which the rate limit allows the next read.
    due: Mutex<Instant>,
}

impl Throttle {
    /// Creates a throttle that allows `at_once` blobs in memory and reads `bytes_per_second`. A rate of 0 means no
    /// limit.
    #[must_use]
    pub fn new(at_once: usize, bytes_per_second: u64) -> Self {
        Self { concurrency: at_once, slots: Semaphore::new(at_once), bytes_per_second, due: Mutex::new(Instant::now()) }
    }

    /// Returns the bytes that a transfer may hold in memory.
    #[must_use]
    pub const fn memory_bytes(&self) -> usize {
        self.concurrency * BLOB_BYTES
    }

    /// Waits until `bytes` may be read and held in memory.
    pub(crate) async fn admit(&self, bytes: u64) -> Option<tokio::sync::SemaphorePermit<'_>> {
        let slot = self.slots.acquire().await.ok();
        tokio::time::sleep_until(self.schedule_read(bytes)).await;
        slot
    }

    /// Reserves `bytes` of the backup's read rate limit, and returns the time until which the caller must wait before
    /// it reads them.
    fn schedule_read(&self, bytes: u64) -> Instant {
        let mut due = self.due.lock();
        let turn = Instant::now().max(*due);
        *due = turn + Duration::from_micros((bytes * 1_000_000).checked_div(self.bytes_per_second).unwrap_or(0));
        turn
    }
}

/// Returns a function that converts an I/O error on the local file `path` into a SQL error.
pub(crate) fn local_io_error(path: &Path) -> impl Fn(std::io::Error) -> Error + use<> {
    let path = path.display().to_string();
    move |fault| {
        let state = if matches!(fault.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) {
            SqlState::DiskFull
        } else {
            SqlState::IoError
        };
        Error::new(state, format!("I/O error on local file {path}: {fault}"))
    }
}

impl Archive {
    /// Lists the backup blobs that are in the object store.
    pub async fn list_blobs(&self) -> Result<BlobIndex> {
        Ok(BlobIndex { sizes: self.list("piece", "").await?.into_iter().collect(), ..BlobIndex::default() })
    }

    /// Lists the backup blobs that can be read without thawing them. A new backup may reuse only these.
    pub async fn list_readable_blobs(&self) -> Result<BlobIndex> {
        let sizes = self.objects.list_readable("piece").await.map_err(self.store_error("list objects in"))?;
        Ok(BlobIndex { sizes: sizes.into_iter().collect(), ..BlobIndex::default() })
    }

    /// Stores `content` as a blob of a backup. Skips the upload if `known` already lists it.
    pub async fn put_blob(&self, content: Vec<u8>, known: &BlobIndex) -> Result<Blob> {
        self.put_named(content, known, |hash| format!("piece/{}/{hash}", &hash[..2])).await
    }

    /// Uploads `content` unless `known` shows that the object store already has it. The function `name` turns the
    /// content's hash into the object name.
    pub(crate) async fn put_named(
        &self,
        content: Vec<u8>,
        known: &BlobIndex,
        name: impl FnOnce(String) -> String,
    ) -> Result<Blob> {
        let key = self.key.clone();
        let (hash, content) = run_blocking(move || Ok((content_hash(key.as_deref(), &content), content))).await?;
        let blob = Blob { name: name(hash), bytes: self.sealed_bytes(content.len()) as u64 };
        if !known.contains(&blob) {
            let archive = self.clone();
            let name = blob.name.clone();
            let sealed = run_blocking(move || Ok(archive.seal(&name, &content))).await?;
            match self.topic().filter(|_| crate::timeline::is_log_object(&blob.name)) {
                Some(topic) => drop(topic.append(self, &blob.name, &sealed).await?),
                None => self.write_checked(crate::protected::put_or_keep(&*self.objects, &blob.name, sealed)).await?,
            }
            known.uploaded_bytes.fetch_add(blob.bytes, Ordering::Relaxed);
        }
        Ok(blob)
    }

    /// Splits a file into blobs and uploads those that `known` does not list. Adds the bytes processed to `done_bytes`.
    pub async fn put_file(
        &self,
        path: &Path,
        chunking: Chunking,
        known: &BlobIndex,
        throttle: &Throttle,
        done_bytes: &AtomicU64,
    ) -> Result<Vec<Blob>> {
        let file = &Arc::new(File::open(path).map_err(local_io_error(path))?);
        let length = file.metadata().map_err(local_io_error(path))?.len();
        let reader = BufReader::new(Arc::clone(file));
        let failed = local_io_error(path);
        let ranges = run_blocking(move || chunking.split(reader, length).map_err(failed)).await?;
        let put = |range: Range<u64>| async move {
            let file = Arc::clone(file);
            let failed = local_io_error(path);
            let offset = range.start;
            let bytes = range.end - range.start;
            let _slot = throttle.admit(bytes).await;
            let mut content = vec![0; bytes as usize];
            let content =
                run_blocking(move || file.read_exact_at(&mut content, offset).map(|()| content).map_err(failed));
            let blob = self.put_blob(content.await?, known).await?;
            done_bytes.fetch_add(bytes, Ordering::Relaxed);
            Ok(blob)
        };
        stream::iter(ranges).map(put).buffered(throttle.concurrency).try_collect().await
    }

    /// Reads a blob, and verifies that its content matches the hash in its name.
    pub async fn read_blob(&self, blob: &Blob) -> Result<Bytes> {
        let archive = self.clone();
        let name = blob.name.clone();
        let sealed = self.get(&name).await?.ok_or_else(|| self.corruption_error(&name, "is missing"))?;
        run_blocking(move || {
            // Decryption authenticates the name, so an encrypted blob needs no hash check.
            let is_authenticated = archive.is_encrypted() && archive.has_own_key(&sealed);
            let content = archive.unseal(&name, sealed)?;
            if is_authenticated || name.ends_with(&content_hash(None, &content)) {
                Ok(content)
            } else {
                Err(archive.corruption_error(&name, "is damaged"))
            }
        })
        .await
    }
}
