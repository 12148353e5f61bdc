//! Keeps a replica that may have lost unsynced log entries out of elections until it has recovered them.
//!
//! With WAL_LEVEL 1, or WAL_LEVEL 2 with a sync period, a power loss can remove the end of the log. If such a replica
//! voted, it could elect a candidate that lacks entries which the replica had acknowledged. So a durable *unsynced
//! marker* is set when a dnode starts after a machine reboot without a clean shutdown. A marked replica accepts
//! entries, but does not vote or campaign until its synced log reaches the position that the leader reported. A group
//! with a single replica needs no marker.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use storage::files::{LogFiles, write_durably};

/// Records that a replica may have lost unsynced log entries. The marker is a file, so that it survives a second crash.
pub(crate) struct UnsyncedMarker {
    files: Arc<dyn LogFiles>,
    name: String,
    is_set: AtomicBool,
}

impl UnsyncedMarker {
    /// Loads the on-disk flag that says whether `replica` may have lost log entries. Pass `doubtful` to set the flag,
    /// for example after a power failure.
    pub(crate) fn load(files: Arc<dyn LogFiles>, replica: u64, doubtful: bool) -> io::Result<Arc<Self>> {
        let name = format!("suspect-{replica}");
        let marked = files.list()?.contains(&name);
        if doubtful && !marked {
            write_durably(files.as_ref(), &name, b"suspect\n")?;
        }
        Ok(Arc::new(Self { files, name, is_set: AtomicBool::new(marked || doubtful) }))
    }

    /// Returns whether the marker is set, in which case the replica must not vote.
    pub(crate) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Acquire)
    }

    /// Removes the marker durably.
    pub(crate) fn clear(&self) -> io::Result<()> {
        match self.files.remove(&self.name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => self.files.sync_directory()?,
        }
        self.is_set.store(false, Ordering::Release);
        Ok(())
    }
}
