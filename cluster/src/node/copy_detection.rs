//! Detects whether a data directory is a copy. The lock file of an original directory contains that file's own inode
//! number and creation time.

use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::UNIX_EPOCH;

/// Returns the fingerprint to write to the directory's lock file. Returns `None` if the file already contains it or
/// cannot be accessed.
///
/// The fingerprint is the lock file's inode number and creation time. A copy of the file has a different one.
fn missing_fingerprint(directory: &Path) -> Option<String> {
    read_fingerprint(directory)
        .filter(|text| std::fs::read_to_string(directory.join("lock")).ok().as_ref() != Some(text))
}

/// Returns a hash that differs between the copies of a data directory. Those on disk snapshots need another `label`.
pub(super) fn identify_copy(directory: &Path, label: &str) -> [u8; 4] {
    crc32c::crc32c((read_fingerprint(directory).unwrap_or_default() + label).as_bytes()).to_le_bytes()
}

fn read_fingerprint(directory: &Path) -> Option<String> {
    let metadata = std::fs::metadata(directory.join("lock")).ok()?;
    let created = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
    Some(format!("{:020} {:030}\n", metadata.ino(), created.as_nanos()))
}

/// Returns whether the data directory is a copy of the one that the dnode last ran on. Also returns `true` if it last
/// ran an older version, which left no fingerprint in the lock file.
pub(super) fn is_copy(directory: &Path) -> bool {
    missing_fingerprint(directory).is_some()
}

/// Writes the lock file's inode number and creation time into it, so that [`is_copy`] returns `false` for this
/// directory. If the write fails, for example on a full disk, the directory still counts as a copy.
pub(super) fn mark_as_original(directory: &Path, lock: &File) {
    if let Some(Err(error)) = missing_fingerprint(directory).map(|text| lock.write_all_at(text.as_bytes(), 0)) {
        tracing::warn!(%error, "could not write the lock file; the data directory may be mistaken for a copy");
    }
}
