//! Collects the parts of an incoming snapshot on disk until the snapshot is complete.

use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Component, Path, PathBuf};

use parking_lot::Mutex;

use crate::peers::SnapshotPart;

/// Receives snapshots for one replica, one transfer at a time. The first part of a new transfer discards the previous
/// one. Parts must arrive in order, so a completed transfer has no gaps.
pub(crate) struct SnapshotInbox {
    directory: PathBuf,
    transfer: Mutex<Option<IncomingTransfer>>,
}

/// The id of the current snapshot transfer, and the number of parts received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct IncomingTransfer {
    id: u64,
    parts: u64,
}

impl SnapshotInbox {
    /// Creates an inbox that stores parts in `directory`, and deletes any previous contents.
    pub(crate) fn new(directory: PathBuf) -> io::Result<Self> {
        remove_directory(&directory)?;
        Ok(Self { directory, transfer: Mutex::new(None) })
    }

    /// Verifies a snapshot part and writes it to its file.
    pub(crate) fn receive_part(&self, part: &SnapshotPart) -> io::Result<()> {
        if crc32c::crc32c(&part.bytes) != part.checksum {
            let message = format!("checksum mismatch in a received part of snapshot file {}", part.file);
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        let name = Path::new(&part.file);
        if !name.components().all(|component| matches!(component, Component::Normal(_))) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("invalid snapshot file name {}", part.file),
            ));
        }
        let mut transfer = self.transfer.lock();
        if part.number == 0 {
            // Accept no further parts until the first one is written.
            *transfer = None;
            remove_directory(&self.directory)?;
        } else if *transfer != Some(IncomingTransfer { id: part.transfer, parts: part.number }) {
            let message = format!("snapshot part {} arrived out of order", part.number);
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        let path = self.directory.join(name);
        fs::create_dir_all(path.parent().unwrap_or(&self.directory))?;
        let file = fs::OpenOptions::new().create(true).write(true).truncate(false).open(&path)?;
        file.write_all_at(&part.bytes, part.offset)?;
        *transfer = Some(IncomingTransfer { id: part.transfer, parts: part.number + 1 });
        Ok(())
    }

    /// Completes transfer `id` if all of its `parts` have arrived. Returns the directory with the files, which the
    /// caller now owns.
    pub(crate) fn complete(&self, id: u64, parts: u64) -> io::Result<PathBuf> {
        let mut own = self.transfer.lock();
        if *own != Some(IncomingTransfer { id, parts }) {
            return Err(io::Error::other(
                "the snapshot is incomplete: parts are missing, or another transfer has replaced it",
            ));
        }
        *own = None;
        let complete = self.directory.with_extension("complete");
        remove_directory(&complete)?;
        fs::rename(&self.directory, &complete)?;
        Ok(complete)
    }
}

fn remove_directory(directory: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory) {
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
        assert_eq!(fs::read(complete.join("a/b")).expect("reads"), [[0; 8], [1; 8], [2; 8]].concat());

        // A late part of an old transfer neither damages the current transfer nor completes it.
        inbox.receive_part(&part(2, 0)).expect("the first");
        inbox.receive_part(&part(1, 5)).expect_err("of a transfer that is over");
        inbox.receive_part(&part(2, 1)).expect("the next");
        assert_eq!(inbox.complete(2, 2).expect("all are there"), complete);
        inbox.receive_part(&part(3, 0)).expect("the first");
        inbox.receive_part(&part(1, 0)).expect("another one begins");
        inbox.receive_part(&part(3, 1)).expect_err("its beginning is gone");
        inbox.complete(3, 2).expect_err("its beginning is gone");
        // A restart discards the transfer in progress.
        let again = SnapshotInbox::new(directory.path().join("2.incoming")).expect("cleared");
        again.receive_part(&part(1, 1)).expect_err("its beginning is gone");
    }
}
