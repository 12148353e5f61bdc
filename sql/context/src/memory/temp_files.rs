//! Temporary files, which are open only during a single read or write.
//!
//! One query can have thousands of them. DataFusion's own would each hold a file descriptor until they are deleted.

use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use datafusion::common::Result;
use datafusion::execution::disk_manager::{DiskManager, DiskManagerBuilder};
use datafusion::execution::{SpillFile, SpillWriter, TempFileFactory};
use futures::Stream;
use model::error;
use tempfile::{NamedTempFile, TempPath};

use super::TempFiles;
use super::users::UserAccount;

/// The bytes that a reader or a writer transfers at once.
const BUFFER_BYTES: usize = 128 << 10;

/// The temporary files of a dnode.
#[derive(Debug)]
pub(super) struct TempFolder {
    pub(super) settings: TempFiles,
    pub(super) bytes: AtomicU64,
    pub(super) files: AtomicU64,
}

/// Creates the temporary files of one user's statements.
#[derive(Clone)]
pub(super) struct FileFactory {
    pub(super) folder: Arc<TempFolder>,
    /// The account and the MAX_TEMP_MB of the user, if there is such a limit.
    pub(super) user_limit: Option<(Arc<UserAccount>, u64)>,
}

impl FileFactory {
    /// Returns the builder of a manager that has these files, and merges up to `fan_in` of them at once.
    pub(super) fn into_builder(self, fan_in: usize) -> DiskManagerBuilder {
        DiskManager::builder().with_max_spill_merge_fan_in(fan_in).with_temp_file_factory(Arc::new(self))
    }

    /// Counts further bytes, even if it then fails because they exceed a limit.
    fn charge(&self, bytes: u64) -> model::Result<()> {
        let total = self.folder.bytes.fetch_add(bytes, Relaxed) + bytes;
        if let Some((account, megabytes_max)) = &self.user_limit
            && account.spilled.fetch_add(bytes, Relaxed) + bytes > megabytes_max << 20
        {
            return Err(error!(
                ConfigurationLimitExceeded,
                "the temporary files of this user exceed its MAX_TEMP_MB of {megabytes_max}"
            ));
        }
        let bytes_max = self.folder.settings.bytes_max;
        if total <= bytes_max {
            return Ok(());
        }
        Err(error!(ConfigurationLimitExceeded, "the query exceeded the size limit for temporary files")
            .with_detail(format!("All temporary files together may have {bytes_max} bytes"))
            .with_hint(
                "Narrow the time range, select fewer columns, or raise the limit for temporary files \
                 (the server setting \"temp_bytes\")",
            ))
    }

    fn refund(&self, bytes: u64) {
        self.folder.bytes.fetch_sub(bytes, Relaxed);
        if let Some((account, _)) = &self.user_limit {
            account.spilled.fetch_sub(bytes, Relaxed);
        }
    }
}

impl TempFileFactory for FileFactory {
    fn create_temp_file(&self, _: &str) -> Result<Arc<dyn SpillFile>> {
        let path = NamedTempFile::new_in(&self.folder.settings.folder)?.into_temp_path();
        self.folder.files.fetch_add(1, Relaxed);
        Ok(Arc::new(TempFile(Arc::new(StoredFile { path, bytes: AtomicU64::new(0), factory: self.clone() }))))
    }
}

/// A file that is deleted when it is dropped.
struct StoredFile {
    path: TempPath,
    bytes: AtomicU64,
    factory: FileFactory,
}

impl Drop for StoredFile {
    fn drop(&mut self) {
        self.factory.refund(*self.bytes.get_mut());
        self.factory.folder.files.fetch_sub(1, Relaxed);
    }
}

/// The handle that a file's owner, its writer and its readers each have.
#[derive(Clone)]
struct TempFile(Arc<StoredFile>);

impl TempFile {
    fn read_at(&self, offset: u64) -> io::Result<Bytes> {
        let mut file = File::open(&self.0.path)?;
        file.seek(SeekFrom::Start(offset))?;
        let mut bytes = vec![0; (self.0.bytes.load(Relaxed) - offset).min(BUFFER_BYTES as u64) as usize];
        file.read_exact(&mut bytes)?;
        Ok(bytes.into())
    }
}

impl SpillFile for TempFile {
    fn path(&self) -> Option<&Path> {
        Some(&*self.0.path)
    }

    fn size(&self) -> Option<u64> {
        Some(self.0.bytes.load(Relaxed))
    }

    fn read_stream(&self) -> Result<Pin<Box<dyn Stream<Item = Result<Bytes>> + Send>>> {
        Ok(Box::pin(futures::stream::try_unfold((self.clone(), 0), |(file, offset)| read_next(file, offset))))
    }

    fn open_writer(&self) -> Result<Box<dyn SpillWriter>> {
        Ok(Box::new(BufferedWriter(BufWriter::with_capacity(BUFFER_BYTES, self.clone()))))
    }
}

/// Returns the bytes at `offset`, and the place at which to continue.
async fn read_next(file: TempFile, offset: u64) -> Result<Option<(Bytes, (TempFile, u64))>> {
    if offset == file.0.bytes.load(Relaxed) {
        return Ok(None);
    }
    let reader = file.clone();
    let bytes = tokio::task::spawn_blocking(move || reader.read_at(offset)).await.map_err(io::Error::other)??;
    let next = offset + bytes.len() as u64;
    Ok(Some((bytes, (file, next))))
}

impl Write for TempFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = bytes.len() as u64;
        let charged = self.0.factory.charge(length).map_err(io::Error::other);
        charged
            .and_then(|()| File::options().append(true).open(&self.0.path)?.write_all(bytes))
            .inspect_err(|_| self.0.factory.refund(length))?;
        self.0.bytes.fetch_add(length, Relaxed);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct BufferedWriter(BufWriter<TempFile>);

impl Write for BufferedWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl SpillWriter for BufferedWriter {
    fn finish(&mut self) -> Result<()> {
        Ok(self.flush()?)
    }
}
