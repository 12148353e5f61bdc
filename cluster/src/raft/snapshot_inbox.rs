//! Collects the parts of an incoming snapshot on disk until the snapshot is complete.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use storage::files::{DiskSpace, SpaceClaim};
use tokio::time::Instant;

use crate::peers::{SnapshotFile, SnapshotPart};

/// The number of parts after which a file is synced. One sync of a whole vnode would hold up the WAL for seconds.
const SYNC_PARTS: u64 = 16;

/// A directory that is removed when this value is dropped.
#[derive(Debug)]
pub(crate) struct TemporaryDirectory(pub(crate) PathBuf);

impl TemporaryDirectory {
    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TemporaryDirectory {
    fn drop(&mut self) {
        discard_directory(&self.0);
    }
}

/// Receives snapshots for one replica, one transfer at a time. Parts must arrive in order, so a completed transfer has
/// no gaps. A new transfer discards the previous one, except for the files that both have in common.
pub(crate) struct SnapshotInbox {
    directory: PathBuf,
    space: Arc<DiskSpace>,
    state: Mutex<InboxState>,
}

#[derive(Default)]
struct InboxState {
    /// The id of the current transfer, and the number of its parts that have arrived. An offer counts as a part.
    transfer: Option<(u64, u64)>,
    /// The replica that has offered the files in the directory, and those files.
    offer: Option<(u64, Vec<SnapshotFile>)>,
    /// The disk space for the offered bytes that have not arrived yet.
    claim: Option<SpaceClaim>,
    /// The time at which the directory was last written, if it exists.
    written_at: Option<Instant>,
    is_closed: bool,
}

impl SnapshotInbox {
    /// Creates an inbox that stores parts in `directory`, and deletes any previous contents.
    pub(crate) fn new(directory: PathBuf) -> io::Result<Self> {
        remove_directory(&directory)?;
        Ok(Self { directory, space: Arc::default(), state: Mutex::default() })
    }

    /// Makes the inbox refuse the offers that do not fit in `space`.
    pub(crate) fn with_space(self, space: Arc<DiskSpace>) -> Self {
        Self { space, ..self }
    }

    /// Begins transfer `id` of `files` from the replica `sender`. Returns how many bytes of each are here already.
    /// Fails with `StorageFull`, and keeps no files, if the rest does not fit.
    pub(crate) fn accept_offer(&self, id: u64, sender: u64, files: Vec<SnapshotFile>) -> io::Result<Vec<u64>> {
        let paths = files.iter().map(|file| self.resolve_name(&file.name)).collect::<io::Result<Vec<_>>>()?;
        let mut state = self.state.lock();
        state.begin_write()?;
        (state.transfer, state.claim) = (None, None);

        match state.offer.take().filter(|(previous, _)| *previous == sender) {
            None => remove_directory(&self.directory)?,
            Some((_, previous)) => {
                let unchanged: BTreeSet<&SnapshotFile> = files.iter().filter(|file| file.origin.is_some()).collect();
                for file in previous.iter().filter(|file| !unchanged.contains(file)) {
                    ignore_missing(fs::remove_file(self.directory.join(&file.name)))?;
                }
            }
        }

        let received: Vec<u64> = paths.iter().map(|path| path.metadata().map_or(0, |file| file.len())).collect();
        let missing = files.iter().zip(&received).map(|(file, received)| file.bytes.saturating_sub(*received));
        let claim = self.space.claim(missing.fold(0, u64::saturating_add)).inspect_err(|_| self.discard(&mut state))?;
        state.claim = Some(claim);
        state.transfer = Some((id, 1));
        state.offer = Some((sender, files));
        Ok(received)
    }

    /// Verifies a snapshot part and writes it to its file.
    pub(crate) fn receive_part(&self, part: &SnapshotPart) -> io::Result<()> {
        if crc32c::crc32c(&part.bytes) != part.checksum {
            let message = format!("checksum mismatch in a received part of snapshot file {}", part.file);
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        let path = self.resolve_name(&part.file)?;

        let mut state = self.state.lock();
        state.begin_write()?;
        if part.number == 0 {
            // Accept no further parts until the first one is written.
            (state.transfer, state.offer, state.claim) = (None, None, None);
            remove_directory(&self.directory)?;
        } else if state.transfer != Some((part.transfer, part.number)) {
            let message = format!("snapshot part {} arrived out of order", part.number);
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }

        let spend = |claim: &mut SpaceClaim| claim.spend(part.bytes.len() as u64);
        let written = write_part(&path, part).and_then(|()| state.claim.as_mut().map_or(Ok(()), spend));
        // After a failed write or sync the contents are unknown, so no later transfer may build on them.
        written.inspect_err(|_| self.discard(&mut state))?;
        state.transfer = Some((part.transfer, part.number + 1));
        Ok(())
    }

    /// Completes transfer `id` if all of its `parts` have arrived, and returns the directory with the files.
    pub(crate) fn complete(&self, id: u64, parts: u64) -> io::Result<TemporaryDirectory> {
        let mut state = self.state.lock();
        if state.transfer != Some((id, parts)) {
            return Err(io::Error::other(
                "the snapshot is incomplete: parts are missing, or another transfer has replaced it",
            ));
        }
        let complete = TemporaryDirectory(self.directory.with_extension(format!("complete-{id:016x}")));
        fs::rename(&self.directory, complete.path())?;
        *state = InboxState::default();
        Ok(complete)
    }

    /// Deletes the files of a transfer that has received nothing for the time `idle`.
    pub(crate) fn discard_if_idle(&self, idle: Duration) {
        // Whoever holds the lock is writing.
        let Some(mut state) = self.state.try_lock() else { return };
        if state.written_at.is_some_and(|time| time.elapsed() >= idle) {
            self.discard(&mut state);
        }
    }

    /// Ends the current transfer, and deletes its files.
    fn discard(&self, state: &mut InboxState) {
        *state = InboxState::default();
        discard_directory(&self.directory);
    }

    /// Deletes the files of an unfinished transfer, and refuses further parts.
    pub(crate) fn close(&self) {
        let closed = InboxState { is_closed: true, ..InboxState::default() };
        if std::mem::replace(&mut *self.state.lock(), closed).written_at.is_some() {
            discard_directory(&self.directory);
        }
    }

    /// Returns the path of a snapshot file. Fails if it would lie outside the directory.
    fn resolve_name(&self, name: &str) -> io::Result<PathBuf> {
        if Path::new(name).components().all(|component| matches!(component, Component::Normal(_))) {
            return Ok(self.directory.join(name));
        }
        Err(io::Error::new(io::ErrorKind::InvalidInput, format!("invalid snapshot file name {name}")))
    }
}

impl InboxState {
    fn begin_write(&mut self) -> io::Result<()> {
        if self.is_closed {
            return Err(io::Error::other("the replica has stopped"));
        }
        self.written_at = Some(Instant::now());
        Ok(())
    }
}

fn write_part(path: &Path, part: &SnapshotPart) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let file = fs::OpenOptions::new().create(true).write(true).truncate(false).open(path)?;
    file.write_all_at(&part.bytes, part.offset)?;
    if (part.number + 1).is_multiple_of(SYNC_PARTS) { file.sync_data() } else { Ok(()) }
}

/// Removes a directory. If that fails, the next start of the dnode tries again.
fn discard_directory(directory: &Path) {
    if let Err(error) = remove_directory(directory) {
        tracing::warn!(directory = %directory.display(), %error, "could not delete the files of a snapshot");
    }
}

fn remove_directory(directory: &Path) -> io::Result<()> {
    ignore_missing(fs::remove_dir_all(directory))
}

fn ignore_missing(removal: io::Result<()>) -> io::Result<()> {
    match removal {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(transfer: u64, number: u64) -> SnapshotPart {
        let bytes = vec![number as u8; 8];
        let checksum = crc32c::crc32c(&bytes);
        SnapshotPart { transfer, file: "a/b".to_owned(), offset: number * 8, bytes, checksum, number }
    }

    #[test]
    fn transfer_completes_only_with_all_parts() {
        let directory = tempfile::tempdir().expect("a directory");
        let inbox = SnapshotInbox::new(directory.path().join("2.incoming")).expect("cleared");
        inbox.receive_part(&part(1, 0)).expect("the first");
        inbox.receive_part(&part(1, 1)).expect("the next");
        inbox.complete(1, 3).expect_err("one is missing");
        inbox.receive_part(&part(1, 3)).expect_err("one is left out");
        inbox.receive_part(&part(1, 2)).expect("the last");
        let complete = inbox.complete(1, 3).expect("all are there");
        assert_eq!(fs::read(complete.path().join("a/b")).expect("reads"), [[0; 8], [1; 8], [2; 8]].concat());

        // A late part of an old transfer neither damages the current transfer nor completes it.
        inbox.receive_part(&part(2, 0)).expect("the first");
        inbox.receive_part(&part(1, 5)).expect_err("of a transfer that is over");
        inbox.receive_part(&part(2, 1)).expect("the next");
        inbox.complete(2, 2).expect("all are there");
        inbox.receive_part(&part(3, 0)).expect("the first");
        inbox.receive_part(&part(1, 0)).expect("another one begins");
        inbox.receive_part(&part(3, 1)).expect_err("its beginning is gone");
        inbox.complete(3, 2).expect_err("its beginning is gone");
        // A restart discards the transfer in progress.
        let again = SnapshotInbox::new(directory.path().join("2.incoming")).expect("cleared");
        again.receive_part(&part(1, 1)).expect_err("its beginning is gone");
    }

    #[test]
    fn new_transfer_reuses_only_unchanged_files_of_the_same_sender() {
        let directory = tempfile::tempdir().unwrap();
        let inbox = SnapshotInbox::new(directory.path().join("2.incoming")).unwrap();
        let files = |origin| vec![SnapshotFile { name: "a/b".to_owned(), bytes: 64, origin }];
        for (id, sender, origin, kept) in [
            (1, 1, Some((7, 0, 0)), 0),
            (2, 1, Some((7, 0, 0)), 16),
            (3, 2, Some((7, 0, 0)), 0),
            (4, 2, None, 0),
            (5, 2, None, 0),
        ] {
            assert_eq!(inbox.accept_offer(id, sender, files(origin)).unwrap(), [kept], "transfer {id}");
            inbox.receive_part(&part(id, 1)).unwrap();
        }
    }

    #[test]
    fn transfers_share_the_disk_and_keep_no_files_when_it_fills() {
        let directory = tempfile::tempdir().unwrap();
        let space = DiskSpace::new(directory.path());
        let open = |name| SnapshotInbox::new(directory.path().join(name)).unwrap().with_space(Arc::clone(&space));
        let [first, second] = ["2.incoming", "3.incoming"].map(open);
        let bytes = space.free_bytes().unwrap() / 5 * 3;
        let files = || vec![SnapshotFile { name: "a/b".to_owned(), bytes, origin: None }];
        first.accept_offer(1, 1, files()).unwrap();
        first.receive_part(&part(1, 1)).unwrap();
        assert_eq!(second.accept_offer(2, 1, files()).unwrap_err().kind(), io::ErrorKind::StorageFull);

        space.simulate_full(true);
        assert_eq!(first.receive_part(&part(1, 2)).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert!(!directory.path().join("2.incoming").exists());
        space.simulate_full(false);
        second.accept_offer(3, 1, files()).expect("the first has released its space");
    }

    #[test]
    fn abandoned_transfer_leaves_no_files() {
        let directory = tempfile::tempdir().unwrap();
        let inbox = SnapshotInbox::new(directory.path().join("2.incoming")).unwrap();
        let count_files = || fs::read_dir(directory.path()).unwrap().count();
        let endings: [&dyn Fn(); 3] =
            [&|| drop(inbox.complete(1, 1)), &|| inbox.discard_if_idle(Duration::ZERO), &|| inbox.close()];
        for abandon in endings {
            inbox.receive_part(&part(1, 0)).unwrap();
            inbox.discard_if_idle(Duration::MAX);
            assert_eq!(count_files(), 1);
            abandon();
            assert_eq!(count_files(), 0);
        }
        inbox.receive_part(&part(2, 0)).expect_err("it is closed");
    }
}
