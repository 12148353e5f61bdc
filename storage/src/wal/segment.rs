//! Segment files, and the pool of free ones.
//!
//! A sync is much cheaper if the file system has no blocks to allocate. Segment files are therefore reused, and a log
//! that syncs writes some zeros ahead of its end. New files are sparse, so that a log that rarely syncs does not write
//! everything twice.
//!
//! A free file is named `*.free`. It is renamed to a segment only after its header and opening are synced, so a `*.wal`
//! file always starts with a complete header.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;

use super::format::segment_name;
use crate::files::{LogFile, LogFiles};
use crate::halt::Halt;

/// An open segment.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) sequence: u64,
    pub(crate) seed: u32,
    pub(crate) file: Box<dyn LogFile>,
    /// The size of the file in bytes.
    pub(crate) length: u64,
}

impl Segment {
    /// Returns the file name of the segment.
    pub(crate) fn name(&self) -> String {
        segment_name(self.sequence)
    }
}

/// A free file that is ready to become a segment.
#[derive(Debug)]
pub(crate) struct FreeFile {
    pub(crate) name: String,
    pub(crate) file: Box<dyn LogFile>,
    pub(crate) length: u64,
    /// The offset up to which the file's blocks are known to be allocated.
    pub(crate) allocated: u64,
}

/// The pool of free segment files.
#[derive(Debug)]
pub(crate) struct SegmentPool {
    files: Arc<dyn LogFiles>,
    segment_bytes: u64,
    free_max: usize,
    free: Mutex<Vec<FreeFile>>,
    next: AtomicU64,
    preparing: AtomicBool,
}

impl SegmentPool {
    /// Opens the pool with the free files left by an earlier run. Files of a different size, and those beyond the
    /// maximum number, are removed.
    pub(crate) fn open(files: Arc<dyn LogFiles>, segment_bytes: u64, free_max: usize) -> Result<Self, Halt> {
        let pool = Self {
            files,
            segment_bytes,
            free_max,
            free: Mutex::default(),
            next: AtomicU64::new(0),
            preparing: AtomicBool::new(false),
        };
        let disk = |name: &str| Halt::disk_at(format!("open {name}"));
        for name in pool.files.list().map_err(Halt::disk_at("list the log directory"))? {
            let Some(stem) = name.strip_suffix(".free") else { continue };
            if let Some(number) = stem.strip_prefix('p').and_then(|digits| u64::from_str_radix(digits, 16).ok()) {
                pool.next.fetch_max(number + 1, Ordering::Relaxed);
            }
            let file = pool.files.open(&name).map_err(disk(&name))?;
            let length = file.length().map_err(disk(&name))?;
            pool.recycle(FreeFile { name, file, length, allocated: 0 })?;
        }
        Ok(pool)
    }

    /// Takes a free file of the standard size from the pool, if there is one.
    pub(crate) fn take(&self) -> Option<FreeFile> {
        self.free.lock().pop()
    }

    /// Puts an unused segment file into the pool for reuse. It is deleted instead if the pool is full or the file does
    /// not have the standard size.
    pub(crate) fn recycle(&self, file: FreeFile) -> Result<(), Halt> {
        {
            let mut free = self.free.lock();
            if file.length == self.segment_bytes && free.len() < self.free_max {
                free.push(file);
                return Ok(());
            }
        }
        self.files.remove(&file.name).map_err(Halt::disk_at(format!("remove {}", file.name)))
    }

    /// Deletes all free files, which still have the records of their last use.
    pub(crate) fn clear(&self) -> Result<(), Halt> {
        while let Some(file) = self.take() {
            self.files.remove(&file.name).map_err(Halt::disk_at(format!("remove {}", file.name)))?;
        }
        Ok(())
    }

    /// Returns the number of free files.
    pub(crate) fn len(&self) -> usize {
        self.free.lock().len()
    }

    /// Creates and syncs a free file of `length` zero bytes.
    pub(crate) fn create(&self, length: u64) -> Result<FreeFile, Halt> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let name = format!("p{number:016x}.free");
        let disk = || Halt::disk_at(format!("prepare {name}"));
        let file = self.files.create(&name).map_err(disk())?;
        if let Some(last) = length.checked_sub(1) {
            file.write_at(last, &[0]).map_err(disk())?;
        }
        file.sync().map_err(disk())?;
        Ok(FreeFile { name, file, length, allocated: 0 })
    }

    /// Creates a free file on a background thread if the pool is empty, so that the writer need not wait when its
    /// segment is full. A failure is only logged, because the writer will run into it too.
    pub(crate) fn prepare_ahead(self: &Arc<Self>) {
        if self.len() > 0 || self.free_max == 0 || self.preparing.swap(true, Ordering::AcqRel) {
            return;
        }
        let pool = Arc::clone(self);
        let prepare = move || {
            let _critical = supervisor::CriticalSection::enter("WAL segments");

            if let Err(halt) = pool.create(pool.segment_bytes).and_then(|file| pool.recycle(file)) {
                tracing::warn!(%halt, "could not create a spare write-ahead log segment: will retry when needed");
            }
            pool.preparing.store(false, Ordering::Release);
        };
        if let Err(error) = std::thread::Builder::new().name("wal-prepare".into()).spawn(prepare) {
            tracing::warn!(%error, "could not start the thread that creates write-ahead log segments in advance: \
                 the next segment will be created when it is needed");
            self.preparing.store(false, Ordering::Release);
        }
    }
}
