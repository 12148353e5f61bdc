//! Room on the disk of a dnode, and how the dnode goes on without.
//!
//! A disk is filled by rows, or by files of others. Some room is kept aside in a file of its own, `reserve`. When there is hardly
//! any left, [`Space::look`] gives it up: with it DROP, votes and flushes go on, while rows are refused. When there is room again,
//! it is taken back and rows are welcome. What the log cannot write meanwhile [waits](Patient): nothing of it has failed.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate, statvfs};

use super::{LogFile, LogFiles};
use crate::halt::Halt;

/// The file that keeps room.
const RESERVE: &str = "reserve";
/// Its least size, or the part of a small disk.
const RESERVE_BYTES: u64 = 32 << 20;
const RESERVE_PART: u64 = 32;
/// It grows in such steps with the rows in memory: a DROP frees nothing before they are flushed.
const RESERVE_STEP: u64 = 8 << 20;
/// Rows are refused when less than this is free beside the reserve, or a part of a small disk.
const FREE_BYTES: u64 = 8 << 20;
const FREE_PART: u64 = 64;
/// Rows in memory take so much less on disk, about.
const SMALLER: u64 = 4;
/// Between two tries to write where there was no room.
const PAUSE: Duration = Duration::from_millis(20);

/// The room on the disk of one data directory.
#[derive(Debug, Default)]
pub struct Space {
    /// None: there is always room.
    directory: Option<PathBuf>,
    full: AtomicBool,
    /// Whether the log waits for room.
    patient: AtomicBool,
}

impl Space {
    /// Of a data directory that exists. A disk that is full gives up its reserve at once, so that a start has room.
    #[must_use]
    pub fn of(directory: &Path) -> Arc<Self> {
        let space = Self { directory: Some(directory.to_owned()), ..Self::default() };
        space.look(0);
        Arc::new(space)
    }

    /// Looks how much is free, and gives up the reserve or takes it back. `unwritten` are bytes in memory that are to go to
    /// disk. Whether rows have become, or ceased to be, unwelcome.
    pub fn look(&self, unwritten: u64) -> bool {
        let Some((directory, (free, total))) = self.directory.as_ref().and_then(|of| Some((of, free(of)?))) else {
            return false;
        };
        let reserve = RESERVE_BYTES.min(total / RESERVE_PART) + unwritten / SMALLER / RESERVE_STEP * RESERVE_STEP;
        let needed = FREE_BYTES.min(total / FREE_PART) + unwritten / SMALLER;
        let path = directory.join(RESERVE);
        if free < needed {
            for kept in [path.with_extension("new"), path] {
                if let Err(fault) = std::fs::remove_file(kept)
                    && fault.kind() != ErrorKind::NotFound
                {
                    tracing::warn!(%fault, "the room that is kept aside cannot be used");
                }
            }
            return !self.full.swap(true, Ordering::AcqRel);
        }
        let kept = match path.metadata().map(|file| file.len()) {
            Ok(bytes) if bytes != reserve && free + bytes > reserve + 2 * needed => resize(&path, reserve),
            Ok(_) => Ok(()),
            Err(_) if free > reserve + 2 * needed => keep(&path, reserve),
            Err(_) => return false,
        };
        if let Err(fault) = kept {
            tracing::debug!(%fault, "no room is kept aside on this disk");
        }
        self.full.swap(false, Ordering::AcqRel)
    }

    /// Whether rows are refused.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.full.load(Ordering::Acquire)
    }

    /// Bytes that are free; None where that is never a question.
    #[must_use]
    pub fn free(&self) -> Option<u64> {
        free(self.directory.as_ref()?).map(|(free, _)| free)
    }

    /// Whether the log waits for room from now on, or fails without.
    pub fn wait(&self, patient: bool) {
        self.patient.store(patient, Ordering::Release);
    }

    /// Refuses to write so many bytes of memory to disk where that has no prospect.
    pub(crate) fn has_room_for(&self, bytes: u64) -> Result<(), Halt> {
        match self.free() {
            Some(free) if free < bytes / SMALLER => {
                Err(Halt::disk(format!("write {bytes} bytes with {free} free"), ErrorKind::StorageFull.into()))
            }
            _ => Ok(()),
        }
    }
}

/// Free and all bytes of the disk.
fn free(directory: &Path) -> Option<(u64, u64)> {
    let disk = statvfs(directory).ok()?;
    Some((disk.f_bavail.saturating_mul(disk.f_frsize), disk.f_blocks.saturating_mul(disk.f_frsize)))
}

/// A file that has its blocks, and nothing in them. It has its name only with them: a process that dies before must not leave
/// one that keeps nothing.
fn keep(path: &Path, bytes: u64) -> io::Result<()> {
    let unfinished = path.with_extension("new");
    File::create(&unfinished)?;
    match resize(&unfinished, bytes) {
        Err(fault) if fault.kind() == ErrorKind::StorageFull => std::fs::remove_file(unfinished).and(Err(fault)),
        // A file system that cannot allocate ahead leaves the file empty.
        kept => std::fs::rename(unfinished, path).and(kept),
    }
}

/// Gives a file the blocks for so many bytes, and no more.
fn resize(path: &Path, bytes: u64) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
    file.set_len(bytes)
}

/// Files whose writes wait for room while [`Space::wait`] says so. Nobody has been told of such a write, and the same bytes go to
/// the same place: unlike after a failed sync, it is known what is on disk.
#[derive(Debug)]
pub struct Patient {
    files: Arc<dyn LogFiles>,
    space: Arc<Space>,
}

impl Patient {
    /// These files on this disk.
    #[must_use]
    pub fn new(files: Arc<dyn LogFiles>, space: Arc<Space>) -> Self {
        Self { files, space }
    }

    fn file(&self, file: Box<dyn LogFile>) -> Box<dyn LogFile> {
        Box::new(PatientFile { file, space: Arc::clone(&self.space) })
    }
}

/// Does it until it does not fail for want of room, or nobody wants to wait any more.
fn patiently<T>(space: &Space, mut work: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut told = false;
    loop {
        match work() {
            Err(fault) if fault.kind() == ErrorKind::StorageFull && space.patient.load(Ordering::Acquire) => {
                if !std::mem::replace(&mut told, true) {
                    tracing::warn!("the log waits for room on the disk");
                }
                std::thread::park_timeout(PAUSE);
            }
            done => return done,
        }
    }
}

impl LogFiles for Patient {
    fn list(&self) -> io::Result<Vec<String>> {
        self.files.list()
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn LogFile>> {
        patiently(&self.space, || self.files.create(name)).map(|file| self.file(file))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn LogFile>> {
        self.files.open(name).map(|file| self.file(file))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        patiently(&self.space, || self.files.rename(from, to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.files.remove(name)
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.files.sync_directory()
    }
}

#[derive(Debug)]
struct PatientFile {
    file: Box<dyn LogFile>,
    space: Arc<Space>,
}

impl LogFile for PatientFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        patiently(&self.space, || self.file.write_at(offset, bytes))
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
    fn room_is_kept_aside_and_given_up_when_there_is_none() {
        let folder = tempfile::tempdir().expect("a folder");
        let reserve = folder.path().join(RESERVE);
        let space = Space::of(folder.path());
        assert!(!space.is_full());
        let kept = reserve.metadata().expect("it is kept").len();
        assert!(kept > 0 && kept <= RESERVE_BYTES, "{kept}");
        for steps in [2, 1, 0] {
            assert!(!space.look(steps * RESERVE_STEP * SMALLER));
            assert_eq!(reserve.metadata().expect("it is kept").len(), kept + steps * RESERVE_STEP);
        }
        // More is to be written than any disk takes.
        assert!(space.look(u64::MAX) && space.is_full() && !reserve.exists());
        assert!(!space.look(u64::MAX), "that is known");
        assert!(space.has_room_for(u64::MAX).is_err());
        assert!(space.look(0) && !space.is_full() && reserve.exists());
        // What a process has left that died while it took room.
        let unfinished = reserve.with_extension("new");
        std::fs::write(&unfinished, "part").expect("a file");
        assert!(space.look(u64::MAX) && !reserve.exists() && !unfinished.exists());
        assert!(!Space::default().look(u64::MAX) && Space::default().has_room_for(u64::MAX).is_ok());
    }

    /// A file that has no room at first.
    #[derive(Debug)]
    struct Tight(AtomicU32);

    impl LogFile for Tight {
        fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
            let left = self.0.fetch_update(Ordering::AcqRel, Ordering::Acquire, |left| left.checked_sub(1));
            left.map_or(Ok(()), |_| Err(ErrorKind::StorageFull.into()))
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
    fn a_write_waits_for_room_if_somebody_makes_it() {
        let space = Arc::new(Space::default());
        let file = PatientFile { file: Box::new(Tight(AtomicU32::new(3))), space: Arc::clone(&space) };
        assert_eq!(file.write_at(0, b"x").expect_err("nobody waits").kind(), ErrorKind::StorageFull);
        space.wait(true);
        file.write_at(0, b"x").expect("there is room by and by");
    }
}
