//! Handles a full disk. The dnode logs the condition and rejects writes that need more space, while reads, deletes and
//! drops continue. See [`storage::files::Space`].

use std::sync::Arc;
use std::time::Duration;

use model::command::Operation;
use model::{Error, Result, error};
use storage::files::open_files;

use super::LocalStorage;
use crate::vgroup::part::Step;
use crate::world::blocking;

/// The interval between two checks of the free disk space.
const LOOK: Duration = Duration::from_millis(250);

/// The approximate number of files that an empty vnode keeps open.
const FILES_OF_VNODE: u64 = 8;

impl LocalStorage {
    /// Monitors the free disk space until shutdown.
    pub(crate) async fn monitor_space(self: Arc<Self>) {
        let mut stop = self.context.stop.subscribe();
        while self.space.free().is_some() {
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => return,
                () = tokio::time::sleep(LOOK) => {}
            }
            let (space, unwritten) = (Arc::clone(&self.space), self.env.memtables().held());
            if !blocking(move || space.look(unwritten)).await.unwrap_or(false) {
                continue;
            }
            if self.space.is_full() {
                tracing::error!(why = %self.full(), "the disk is full: rejecting writes until space is freed");
            } else {
                tracing::warn!("disk space is available again: accepting writes");
            }
        }
    }

    /// Checks that the disk is not full if `steps` add rows or tables.
    ///
    /// # Errors
    ///
    /// 53100 if the disk is full.
    pub(crate) fn has_space(&self, steps: &[Step]) -> Result<()> {
        let adds = |step: &Step| matches!(step.operation, Operation::Write(_) | Operation::CreateTables { .. });
        if self.space.is_full() && steps.iter().any(adds) { Err(self.full()) } else { Ok(()) }
    }

    /// Checks that there are enough disk space and file descriptors for the given number of new vnodes.
    ///
    /// # Errors
    ///
    /// 53100 if the disk is full, and 53400 if the open file limit is too low.
    pub(crate) fn has_space_for_vnodes(&self, vnodes: u32) -> Result<()> {
        if self.space.is_full() {
            return Err(self.full());
        }
        let needed = u64::from(vnodes) * FILES_OF_VNODE;
        match open_files() {
            // Leave an eighth of the limit for clients and for future runs.
            Some((open, most)) if open + needed > most - most / 8 => Err(error!(
                ConfigurationLimitExceeded,
                "open file limit too low for this database: {open} of {most} in use, about {needed} more needed"
            )
            .with_hint("Raise the limit (ulimit -n, LimitNOFILE) and restart the server, or drop a database.")),
            _ => Ok(()),
        }
    }

    fn full(&self) -> Error {
        let (dnode, free) = (self.context.dnode().0, self.space.free().unwrap_or(0) >> 20);
        error!(DiskFull, "the disk of dnode {dnode} is full: the last {free} MiB are reserved for deletes and drops")
            .with_hint(
                "DROP or DELETE unneeded data, shorten KEEP, or remove other files. Writes resume automatically.",
            )
    }
}
