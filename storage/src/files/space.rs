//! Monitors free disk space, and keeps the dnode working when the disk is full.
//!
//! Some space is reserved in a file named `reserve`. When the disk is nearly full, [`DiskSpace::refresh`] deletes that
//! file. Writes of rows are then rejected, while DROP, votes and flushes use the freed space. Once there is enough
//! space again, the file is recreated and writes resume. Log writes on a full disk [wait and retry](RetryOnDiskFull)
//! instead of failing.
//!
//! A copy or a restore of a vnode first takes a [`SpaceClaim`], so that it never fills the disk.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate, statvfs};

use super::{LogFile, LogFiles};
use crate::halt::{Halt, is_out_of_space};

/// The name of the file that reserves disk space.
const RESERVE: &str = "reserve";
/// The base size of the reserve file, which is deleted to free space when the disk fills up. It is capped at the disk
/// size divided by `RESERVE_DIVISOR`.
const RESERVE_BYTES: u64 = 32 << 20;
const RESERVE_DIVISOR: u64 = 32;
/// The file that reserves emergency disk space grows in steps of this many bytes. It must reserve enough to flush the
/// rows in memory, because a DROP frees no space until they are flushed.
const RESERVE_STEP: u64 = 8 << 20;
/// The free disk space below which writes of rows are rejected. The reserve file does not count as free. The threshold
/// is capped at the disk size divided by `FREE_DIVISOR`.
const FREE_BYTES: u64 = 8 << 20;
const FREE_DIVISOR: u64 = 64;
/// The space that all claims together must leave for other writes. It is capped at the disk size divided by
/// `HEADROOM_DIVISOR`.
const HEADROOM_BYTES: u64 = 256 << 20;
const HEADROOM_DIVISOR: u64 = 16;
/// The estimated ratio between the size of rows in memory and their size on disk.
const COMPRESSION_RATIO: u64 = 4;
/// The delay before retrying a write that failed because the disk was full.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Tracks the free space on the disk of one data directory, and manages its reserve file.
#[derive(Debug, Default)]
pub struct DiskSpace {
    /// The data directory. `None` means that space is unlimited.
    directory: Option<PathBuf>,
    full: AtomicBool,
    /// The free space below which the disk counts as full.
    needed_bytes: AtomicU64,
    /// The bytes that all claims are still going to write.
    claimed_bytes: AtomicU64,
    /// Whether log writes wait and retry when the disk is full.
    retry_when_full: AtomicBool,
}

impl DiskSpace {
    /// Starts tracking the free space of an existing data directory. If the disk is full, the file that reserves
    /// emergency space is deleted at once, so that the dnode can start.
    #[must_use]
    pub fn new(directory: &Path) -> Arc<Self> {
        let space = Self { directory: Some(directory.to_owned()), ..Self::default() };
        space.refresh(0);
        Arc::new(space)
    }

    /// Deletes the file that reserves emergency space if the disk is nearly full, and recreates it once there is room.
    /// `unwritten` is the size of the rows in memory that still have to be flushed. Returns whether
    /// [`DiskSpace::is_full`] changed.
    pub fn refresh(&self, unwritten: u64) -> bool {
        let Some((directory, (free, total))) =
            self.directory.as_ref().and_then(|directory| Some((directory, free_and_total_bytes(directory)?)))
        else {
            return false;
        };
        let reserve =
            RESERVE_BYTES.min(total / RESERVE_DIVISOR) + unwritten / COMPRESSION_RATIO / RESERVE_STEP * RESERVE_STEP;
        let needed = FREE_BYTES.min(total / FREE_DIVISOR) + unwritten / COMPRESSION_RATIO;
        self.needed_bytes.store(needed, Ordering::Relaxed);
        let path = directory.join(RESERVE);
        if free < needed {
            for kept in [path.with_extension("new"), path] {
                if let Err(fault) = std::fs::remove_file(kept)
                    && fault.kind() != ErrorKind::NotFound
                {
                    tracing::warn!(%fault, "disk is nearly full, and the reserve file could not be deleted");
                }
            }
            return !self.full.swap(true, Ordering::AcqRel);
        }
        let kept = match path.metadata().map(|file| file.len()) {
            Ok(bytes) if bytes != reserve && free + bytes > reserve + 2 * needed => resize(&path, reserve),
            Ok(_) => Ok(()),
            Err(_) if free > reserve + 2 * needed => create_reserve(&path, reserve),
            Err(_) => return false,
        };
        if let Err(fault) = kept {
            tracing::debug!(%fault, "could not reserve disk space");
        }
        self.full.swap(false, Ordering::AcqRel)
    }

    /// Returns whether the disk is so full that writes of rows are rejected.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.full.load(Ordering::Acquire)
    }

    /// Makes a disk with unlimited space count as full, or no longer. Simulations use this.
    pub fn simulate_full(&self, is_full: bool) {
        self.full.store(is_full, Ordering::Release);
    }

    /// Returns the free bytes on the disk, or `None` if space is unlimited or unknown.
    #[must_use]
    pub fn free_bytes(&self) -> Option<u64> {
        free_and_total_bytes(self.directory.as_ref()?).map(|(free, _)| free)
    }

    /// Returns the free bytes and the size of the disk, or `None` if space is unlimited or unknown.
    #[must_use]
    pub fn free_and_total_bytes(&self) -> Option<(u64, u64)> {
        free_and_total_bytes(self.directory.as_ref()?)
    }

    /// Sets whether log writes on a full disk wait and retry (`true`) or fail (`false`).
    pub fn set_retry_when_full(&self, patient: bool) {
        self.retry_when_full.store(patient, Ordering::Release);
    }

    /// Claims the space for files of this size.
    ///
    /// # Errors
    ///
    /// `StorageFull` if they and the other claims would leave too little space for other writes.
    pub fn claim(self: &Arc<Self>, bytes: u64) -> io::Result<SpaceClaim> {
        self.claimed_bytes.fetch_add(bytes, Ordering::AcqRel);
        let claim = SpaceClaim { space: Arc::clone(self), bytes };
        self.check_claims(|headroom| headroom).map(|()| claim)
    }

    /// Checks that all claims leave the part of the headroom that `required` chooses.
    fn check_claims(&self, required: impl FnOnce(u64) -> u64) -> io::Result<()> {
        if self.is_full() {
            return Err(io::Error::new(ErrorKind::StorageFull, "the disk is full"));
        }
        let Some((free, total)) = self.free_and_total_bytes() else { return Ok(()) };
        let claimed = self.claimed_bytes.load(Ordering::Acquire);
        let kept = self.needed_bytes.load(Ordering::Relaxed) + required(HEADROOM_BYTES.min(total / HEADROOM_DIVISOR));
        if claimed.saturating_add(kept) <= free {
            return Ok(());
        }
        let message = format!(
            "the disk has {} MiB free, but needs {} MiB for the incoming files and {} MiB for other writes",
            free >> 20,
            claimed.div_ceil(1 << 20),
            kept.div_ceil(1 << 20)
        );
        Err(io::Error::new(ErrorKind::StorageFull, message))
    }

    /// Fails if the disk is unlikely to have enough space for flushing `bytes` of in-memory rows.
    pub(crate) fn check_flush_space(&self, bytes: u64) -> Result<(), Halt> {
        match self.free_bytes() {
            Some(free) if free < bytes / COMPRESSION_RATIO => {
                Err(Halt::disk(format!("write {bytes} bytes with {free} bytes free"), ErrorKind::StorageFull.into()))
            }
            _ => Ok(()),
        }
    }
}

/// The disk space for files that are still to be written, which no other claim gets until this one is dropped.
#[derive(Debug)]
pub struct SpaceClaim {
    space: Arc<DiskSpace>,
    bytes: u64,
}

impl SpaceClaim {
    /// Records that `bytes` of the files were written.
    ///
    /// # Errors
    ///
    /// `StorageFull` if other writes have meanwhile used half of the space that was left for them. The caller must then
    /// delete its files.
    pub fn spend(&mut self, bytes: u64) -> io::Result<()> {
        let spent = bytes.min(self.bytes);
        self.bytes -= spent;
        self.space.claimed_bytes.fetch_sub(spent, Ordering::AcqRel);
        self.space.check_claims(|headroom| headroom / 2)
    }
}

impl Drop for SpaceClaim {
    fn drop(&mut self) {
        self.space.claimed_bytes.fetch_sub(self.bytes, Ordering::AcqRel);
    }
}

/// Returns the free and the total bytes of the disk that holds `directory`.
fn free_and_total_bytes(directory: &Path) -> Option<(u64, u64)> {
    let disk = statvfs(directory).ok()?;
    Some((disk.f_bavail.saturating_mul(disk.f_frsize), disk.f_blocks.saturating_mul(disk.f_frsize)))
}

/// Creates the file that reserves `bytes` of disk space. It is renamed to `path` only after the space is allocated, so
/// that a crash cannot leave a file that reserves nothing.
fn create_reserve(path: &Path, bytes: u64) -> io::Result<()> {
    let unfinished = path.with_extension("new");
    File::create(&unfinished)?;
    match resize(&unfinished, bytes) {
        Err(fault) if is_out_of_space(&fault) => std::fs::remove_file(unfinished).and(Err(fault)),
        // If the file system does not support preallocation, the file stays empty.
        kept => std::fs::rename(unfinished, path).and(kept),
    }
}

/// Allocates exactly `bytes` for an existing file.
fn resize(path: &Path, bytes: u64) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
    file.set_len(bytes)
}

/// A [`LogFiles`] wrapper that retries writes while the disk is full, if [`DiskSpace::set_retry_when_full`] has enabled
/// that. Retrying is safe because the write has not been acknowledged and repeats the same bytes at the same offset.
/// Unlike after a failed sync, the disk contents are known.
#[derive(Debug)]
pub struct RetryOnDiskFull {
    files: Arc<dyn LogFiles>,
    space: Arc<DiskSpace>,
}

impl RetryOnDiskFull {
    /// Wraps `files`, which are on the disk that `space` tracks.
    #[must_use]
    pub fn new(files: Arc<dyn LogFiles>, space: Arc<DiskSpace>) -> Self {
        Self { files, space }
    }

    fn wrap_file(&self, file: Box<dyn LogFile>) -> Box<dyn LogFile> {
        Box::new(RetryingFile { file, space: Arc::clone(&self.space) })
    }
}

/// Repeats `work` until it no longer fails with a full disk, or waiting is disabled.
fn retry_while_full<T>(space: &DiskSpace, mut work: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut told = false;
    loop {
        match work() {
            Err(fault) if is_out_of_space(&fault) && space.retry_when_full.load(Ordering::Acquire) => {
                if !std::mem::replace(&mut told, true) {
                    tracing::warn!("disk is full: the write-ahead log is waiting for free space");
                }
                std::thread::park_timeout(RETRY_DELAY);
            }
            done => return done,
        }
    }
}

impl LogFiles for RetryOnDiskFull {
    fn list(&self) -> io::Result<Vec<String>> {
        self.files.list()
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn LogFile>> {
        retry_while_full(&self.space, || self.files.create(name)).map(|file| self.wrap_file(file))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn LogFile>> {
        self.files.open(name).map(|file| self.wrap_file(file))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        retry_while_full(&self.space, || self.files.rename(from, to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.files.remove(name)
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.files.sync_directory()
    }
}

/// An open file whose writes are retried while the disk is full.
#[derive(Debug)]
struct RetryingFile {
    file: Box<dyn LogFile>,
    space: Arc<DiskSpace>,
}

impl LogFile for RetryingFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        retry_while_full(&self.space, || self.file.write_at(offset, bytes))
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_at(offset, buffer)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn length(&self) -> io::Result<u64> {
        self.file.length()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;

    use super::*;

    #[test]
    fn reserve_is_released_when_disk_is_full() {
        let folder = tempfile::tempdir().expect("a folder");
        let reserve = folder.path().join(RESERVE);
        let space = DiskSpace::new(folder.path());
        assert!(!space.is_full());
        let kept = reserve.metadata().expect("it is kept").len();
        assert!(kept > 0 && kept <= RESERVE_BYTES, "{kept}");
        for steps in [2, 1, 0] {
            assert!(!space.refresh(steps * RESERVE_STEP * COMPRESSION_RATIO));
            assert_eq!(reserve.metadata().expect("it is kept").len(), kept + steps * RESERVE_STEP);
        }
        // Claim more unflushed data than any disk can hold.
        assert!(space.refresh(u64::MAX) && space.is_full() && !reserve.exists());
        assert!(!space.refresh(u64::MAX), "that is known");
        assert!(space.check_flush_space(u64::MAX).is_err());
        assert!(space.refresh(0) && !space.is_full() && reserve.exists());
        // Simulate the file left by a process that crashed while creating the reserve.
        let unfinished = reserve.with_extension("new");
        std::fs::write(&unfinished, "part").expect("a file");
        assert!(space.refresh(u64::MAX) && !reserve.exists() && !unfinished.exists());
        assert!(!DiskSpace::default().refresh(u64::MAX) && DiskSpace::default().check_flush_space(u64::MAX).is_ok());
    }

    /// A file whose first few writes fail with a full disk.
    #[derive(Debug)]
    struct FullDiskFile(AtomicU32);

    impl LogFile for FullDiskFile {
        fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
            let left = self.0.try_update(Ordering::AcqRel, Ordering::Acquire, |left| left.checked_sub(1));
            left.map_or(
                Ok(()),
                |left| Err([ErrorKind::QuotaExceeded, ErrorKind::StorageFull][left as usize % 2].into()),
            )
        }

        fn read_at(&self, _: u64, _: &mut [u8]) -> io::Result<()> {
            Ok(())
        }

        fn sync(&self) -> io::Result<()> {
            Ok(())
        }

        fn length(&self) -> io::Result<u64> {
            Ok(0)
        }
    }

    #[test]
    fn write_retries_on_full_disk_if_enabled() {
        let space = Arc::new(DiskSpace::default());
        let file = RetryingFile { file: Box::new(FullDiskFile(AtomicU32::new(3))), space: Arc::clone(&space) };
        assert_eq!(file.write_at(0, b"x").expect_err("nobody waits").kind(), ErrorKind::StorageFull);
        space.set_retry_when_full(true);
        file.write_at(0, b"x").expect("there is room by and by");
    }
}
