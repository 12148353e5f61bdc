//! Reads blobs in order while prefetching the next ones, so that many small blobs do not cost one round trip each.

use std::collections::VecDeque;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;
use futures::{FutureExt, StreamExt};
use model::Result;

use crate::blobs::local_io_error;
use crate::{Archive, Blob, REQUESTS_MAX, run_blocking};

/// The delays before a blob is requested again.
const RETRY_DELAYS_MS: [u64; 4] = [250, 500, 1000, 2000];

/// A reader for a sequence of blobs that prefetches up to a limit in bytes.
pub struct ReadAhead<'a> {
    archive: &'a Archive,
    waiting: VecDeque<&'a Blob>,
    /// The requests in flight. Each yields the size and the content of its blob.
    requests: FuturesOrdered<BoxFuture<'a, (u64, Result<Bytes>)>>,
    requested_bytes: u64,
    bytes_max: u64,
}

impl Archive {
    /// Returns a reader for the given blobs. It prefetches at most `bytes_max`, or a single blob if that is larger.
    pub fn read_ahead<'a>(&'a self, blobs: impl IntoIterator<Item = &'a Blob>, bytes_max: usize) -> ReadAhead<'a> {
        let waiting = blobs.into_iter().collect();
        let requests = FuturesOrdered::new();
        ReadAhead { archive: self, waiting, requests, requested_bytes: 0, bytes_max: bytes_max as u64 }
    }
}

impl ReadAhead<'_> {
    /// Returns the content of the next blob. An error affects only that blob.
    ///
    /// # Panics
    ///
    /// If all blobs have already been read.
    pub async fn next_blob(&mut self) -> Result<Bytes> {
        while let Some(&blob) = self.waiting.front()
            && self.can_prefetch(blob)
        {
            let archive = self.archive;
            self.waiting.pop_front();
            self.requested_bytes += blob.bytes;
            self.requests.push_back(async move { (blob.bytes, read_with_retries(archive, blob).await) }.boxed());
        }
        let (bytes, content) = self.requests.next().await.expect("the caller reads no more blobs than it has listed");
        self.requested_bytes -= bytes;
        content
    }

    fn can_prefetch(&self, blob: &Blob) -> bool {
        self.requests.is_empty()
            || self.requests.len() < REQUESTS_MAX && self.requested_bytes.saturating_add(blob.bytes) <= self.bytes_max
    }

    /// Writes the next `count` blobs to a file and adds their size to `done_bytes`. After an error, skips the file's
    /// remaining blobs.
    pub async fn next_file(&mut self, count: usize, path: &Path, done_bytes: &AtomicU64) -> Result<()> {
        let left_after = self.requests.len() + self.waiting.len() - count;
        let written = self.write_file(count, path, done_bytes).await;
        let unread = self.requests.len() + self.waiting.len() - left_after;
        let requested = unread.min(self.requests.len());
        self.waiting.drain(..unread - requested);
        for _ in 0..requested {
            self.requested_bytes -= self.requests.next().await.map_or(0, |(bytes, _)| bytes);
        }
        written
    }

    async fn write_file(&mut self, count: usize, path: &Path, done_bytes: &AtomicU64) -> Result<()> {
        let mut file = File::create(path).map_err(local_io_error(path))?;
        for _ in 0..count {
            let content = self.next_blob().await?;
            let failed = local_io_error(path);
            done_bytes.fetch_add(content.len() as u64, Ordering::Relaxed);
            file = run_blocking(move || file.write_all(&content).map(|()| file).map_err(failed)).await?;
        }
        Ok(())
    }
}

/// Reads a blob through a short outage. After an error, a restore downloads the whole vgroup again.
async fn read_with_retries(archive: &Archive, blob: &Blob) -> Result<Bytes> {
    for delay_ms in RETRY_DELAYS_MS {
        match archive.read_blob(blob).await {
            Err(error) if error.state() == model::SqlState::IoError => {
                tokio::time::sleep(std::time::Duration::from_millis(delay_ms)).await
            }
            read => return read,
        }
    }
    archive.read_blob(blob).await
}
