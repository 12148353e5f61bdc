//! An in-memory directory that simulates the loss of unsynced data, for tests.
//!
//! Every file has the bytes that the process sees and, tracked by sector, the bytes that are durable. Likewise, the
//! directory has visible names and durable names. [`SimulatedFiles::crash_machine`] keeps everything durable, plus a
//! random part of the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{LogFile, LogFiles, SECTOR_BYTES};

/// A simulated directory in memory. Clones share the same files.
#[derive(Clone, Debug, Default)]
pub struct SimulatedFiles(Arc<Mutex<Disk>>);

type Inode = u64;

/// The shared state of a simulated directory.
#[derive(Debug, Default)]
struct Disk {
    /// The number of process crashes so far. Handles opened before the last crash are invalid.
    generation: u64,
    next: Inode,
    contents: BTreeMap<Inode, Content>,
    names: BTreeMap<String, Inode>,
    names_durable: BTreeMap<String, Inode>,
    /// The directory changes since the last directory sync, in order.
    names_pending: Vec<DirectoryChange>,
    fail_sync_after: Option<u64>,
    fail_write_after: Option<u64>,
    syncs: u64,
    writes: u64,
}

/// A change to the names in the directory.
#[derive(Clone, Debug)]
enum DirectoryChange {
    Link(String, Inode),
    Unlink(String),
    Rename(String, String),
}

/// The visible and the durable bytes of one simulated file.
#[derive(Debug, Default)]
struct Content {
    bytes: Vec<u8>,
    durable: Vec<u8>,
    /// Sectors whose bytes differ from the durable ones and would be written by a sync.
    dirty: BTreeSet<usize>,
}

fn apply(names: &mut BTreeMap<String, Inode>, change: &DirectoryChange) {
    match change {
        DirectoryChange::Link(name, inode) => {
            names.insert(name.clone(), *inode);
        }
        DirectoryChange::Unlink(name) => {
            names.remove(name);
        }
        DirectoryChange::Rename(from, to) => {
            if let Some(inode) = names.remove(from) {
                names.insert(to.clone(), inode);
            }
        }
    }
}

/// Writes `bytes` at `offset`, growing `file` as needed. Only the gap between the old end and `offset` is zero-filled,
/// because `resize` is slow in unoptimised test builds.
fn put(file: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    file.resize(file.len().max(offset), 0);
    let (over, beyond) = bytes.split_at(bytes.len().min(file.len() - offset));
    file[offset..][..over.len()].copy_from_slice(over);
    file.extend_from_slice(beyond);
}

impl Content {
    fn write(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        put(&mut self.bytes, offset, bytes);
        self.dirty.extend(offset / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES));
    }

    /// Makes one sector durable, up to the end of the file.
    fn persist_sector(&mut self, sector: usize) {
        let start = sector * SECTOR_BYTES;
        let end = (start + SECTOR_BYTES).min(self.bytes.len());
        put(&mut self.durable, start, &self.bytes[start..end]);
    }
}

impl Disk {
    fn inode(&self, name: &str) -> io::Result<Inode> {
        self.names.get(name).copied().ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, name.to_owned()))
    }

    fn change(&mut self, change: DirectoryChange) {
        apply(&mut self.names, &change);
        self.names_pending.push(change);
    }

    /// Returns whether the current operation must fail. `countdown` holds the number of operations that may still
    /// succeed (`None` for no limit), and is decremented. Once it is zero, all operations fail, as on a broken disk.
    fn count_down_to_failure(countdown: &mut Option<u64>) -> bool {
        match countdown {
            Some(0) => true,
            Some(left) => {
                *left -= 1;
                false
            }
            None => false,
        }
    }

    /// Frees the files that have no name and cannot get one back after a power failure. Call it only after a crash,
    /// when no handles are open.
    fn free_unlinked_files(&mut self) {
        let pending = self.names_pending.iter().filter_map(|change| match change {
            DirectoryChange::Link(_, inode) => Some(inode),
            DirectoryChange::Unlink(_) | DirectoryChange::Rename(..) => None,
        });
        let used: BTreeSet<Inode> =
            self.names.values().chain(self.names_durable.values()).chain(pending).copied().collect();
        self.contents.retain(|inode, _| used.contains(inode));
    }
}

impl SimulatedFiles {
    /// Creates an empty directory.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates a process crash: written data is kept, open handles become invalid, and injected failures end.
    pub fn crash_process(&self) {
        let disk = &mut *self.0.lock();
        disk.generation += 1;
        disk.fail_sync_after = None;
        disk.fail_write_after = None;
        disk.free_unlinked_files();
    }

    /// Simulates a machine crash: a random subset of the unsynced sectors survives, and a random prefix of the unsynced
    /// directory changes. `seed` determines which.
    pub fn crash_machine(&self, seed: u64) {
        {
            let disk = &mut *self.0.lock();
            let mut rng = StdRng::seed_from_u64(seed);
            for content in disk.contents.values_mut() {
                for sector in std::mem::take(&mut content.dirty) {
                    if rng.random_bool(0.5) {
                        content.persist_sector(sector);
                    }
                }
                content.bytes.clone_from(&content.durable);
            }
            let pending = std::mem::take(&mut disk.names_pending);
            let kept = rng.random_range(0..=pending.len());
            for change in &pending[..kept] {
                apply(&mut disk.names_durable, change);
            }
            disk.names = disk.names_durable.clone();
        }
        self.crash_process();
    }

    /// Simulates a machine crash in which all unsynced data is lost.
    pub fn crash_machine_hard(&self) {
        {
            let disk = &mut *self.0.lock();
            for content in disk.contents.values_mut() {
                content.dirty.clear();
                content.bytes.clone_from(&content.durable);
            }
            disk.names_pending.clear();
            disk.names = disk.names_durable.clone();
        }
        self.crash_process();
    }

    /// Makes every sync of a file or the directory fail after `count` more syncs, until the next crash. As on Linux, a
    /// failed sync discards the dirty state: the data can still be read, but later syncs do not write it.
    pub fn fail_sync_after(&self, count: u64) {
        self.0.lock().fail_sync_after = Some(count);
    }

    /// Makes every write fail after `count` more writes, until the next crash. A failed write stores the first half of
    /// its bytes.
    pub fn fail_write_after(&self, count: u64) {
        self.0.lock().fail_write_after = Some(count);
    }

    /// Ends the failures injected by [`Self::fail_sync_after`] and [`Self::fail_write_after`], without a crash.
    pub fn heal(&self) {
        let disk = &mut *self.0.lock();
        disk.fail_sync_after = None;
        disk.fail_write_after = None;
    }

    /// Inverts stored bytes, to simulate disk corruption.
    ///
    /// # Panics
    ///
    /// If the file does not exist or the range is outside it.
    pub fn damage(&self, name: &str, offset: usize, bytes: usize) {
        let disk = &mut *self.0.lock();
        let inode = disk.inode(name).expect("the file to damage exists");
        let content = disk.contents.get_mut(&inode).expect("every name refers to a file");
        for side in [&mut content.bytes, &mut content.durable] {
            for byte in &mut side[offset..offset + bytes] {
                *byte = !*byte;
            }
        }
    }

    /// Returns the number of writes and the number of syncs so far.
    #[must_use]
    pub fn counts(&self) -> (u64, u64) {
        let disk = self.0.lock();
        (disk.writes, disk.syncs)
    }

    fn handle(&self, life: u64, inode: Inode) -> Box<dyn LogFile> {
        Box::new(SimulatedFile { files: self.clone(), generation: life, inode })
    }
}

impl LogFiles for SimulatedFiles {
    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.0.lock().names.keys().cloned().collect())
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn LogFile>> {
        let disk = &mut *self.0.lock();
        if disk.names.contains_key(name) {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, name.to_owned()));
        }
        let inode = disk.next;
        disk.next += 1;
        disk.contents.insert(inode, Content::default());
        disk.change(DirectoryChange::Link(name.to_owned(), inode));
        Ok(self.handle(disk.generation, inode))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn LogFile>> {
        let disk = self.0.lock();
        let inode = disk.inode(name)?;
        Ok(self.handle(disk.generation, inode))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let disk = &mut *self.0.lock();
        disk.inode(from)?;
        disk.change(DirectoryChange::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let disk = &mut *self.0.lock();
        disk.inode(name)?;
        disk.change(DirectoryChange::Unlink(name.to_owned()));
        Ok(())
    }

    fn sync_directory(&self) -> io::Result<()> {
        let disk = &mut *self.0.lock();
        disk.syncs += 1;
        if Disk::count_down_to_failure(&mut disk.fail_sync_after) {
            return Err(io::Error::other("simulated failure of a sync"));
        }
        for change in std::mem::take(&mut disk.names_pending) {
            apply(&mut disk.names_durable, &change);
        }
        Ok(())
    }
}

/// An open handle of a simulated file.
#[derive(Debug)]
struct SimulatedFile {
    files: SimulatedFiles,
    generation: u64,
    inode: Inode,
}

impl SimulatedFile {
    /// Runs `action` on the disk and this file's content. Fails if the process has crashed since the file was opened.
    fn with<T>(&self, action: impl FnOnce(&mut Disk, &mut Content) -> io::Result<T>) -> io::Result<T> {
        let disk = &mut *self.files.0.lock();
        if disk.generation != self.generation {
            return Err(io::Error::new(io::ErrorKind::BrokenPipe, "this handle belongs to a process that has died"));
        }
        let mut content = disk.contents.remove(&self.inode).expect("a file exists as long as it has a valid handle");
        let result = action(disk, &mut content);
        disk.contents.insert(self.inode, content);
        result
    }
}

impl LogFile for SimulatedFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        self.with(|disk, content| {
            disk.writes += 1;
            if Disk::count_down_to_failure(&mut disk.fail_write_after) {
                content.write(offset, &bytes[..bytes.len() / 2]);
                return Err(io::Error::other("simulated failure of a write"));
            }
            content.write(offset, bytes);
            Ok(())
        })
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        self.with(|_, content| {
            let stored = content
                .bytes
                .get(offset..offset + buffer.len())
                .ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))?;
            buffer.copy_from_slice(stored);
            Ok(())
        })
    }

    fn sync(&self) -> io::Result<()> {
        self.with(|disk, content| {
            disk.syncs += 1;
            let dirty = std::mem::take(&mut content.dirty);
            if Disk::count_down_to_failure(&mut disk.fail_sync_after) {
                return Err(io::Error::other("simulated failure of a sync"));
            }
            for sector in dirty {
                content.persist_sector(sector);
            }
            Ok(())
        })
    }

    fn length(&self) -> io::Result<u64> {
        self.with(|_, content| Ok(content.bytes.len() as u64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A removed file reappears if the directory was not synced. The cluster simulation depends on this.
    #[test]
    fn unsynced_removal_is_undone_by_power_failure() {
        let files = SimulatedFiles::new();
        let file = files.create("a").expect("made");
        file.write_at(0, b"kept").expect("written");
        file.sync().expect("synced");
        files.sync_directory().expect("synced");
        files.remove("a").expect("removed");
        files.crash_process();
        assert!(files.list().expect("listed").is_empty());
        files.crash_machine_hard();
        assert_eq!(crate::files::read_small(&files, "a").expect("read"), Some(b"kept".to_vec()));
    }
}
