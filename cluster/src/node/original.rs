//! Tells a data directory from a copy of it: its lock file holds that file's own inode number and time of creation.

use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::UNIX_EPOCH;

/// Returns the text that the lock file must hold, or None if it does.
fn missing_text(directory: &Path) -> Option<String> {
    let path = directory.join("lock");
    let metadata = std::fs::metadata(&path).ok()?;
    let created = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
    let text = format!("{:020} {:030}\n", metadata.ino(), created.as_nanos());
    Some(text).filter(|text| std::fs::read_to_string(&path).ok().as_ref() != Some(text))
}

/// Whether the directory was copied since its last start, or that start was of an older version.
pub(super) fn is_copy(directory: &Path) -> bool {
    missing_text(directory).is_some()
}

/// Makes the directory an original. If that fails, as on a full disk, it goes on counting as a copy.
pub(super) fn mark(directory: &Path, lock: &File) {
    if let Some(Err(error)) = missing_text(directory).map(|text| lock.write_all_at(text.as_bytes(), 0)) {
        tracing::warn!(%error, "the lock file could not be written");
    }
}
