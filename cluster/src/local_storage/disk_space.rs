//! Handles a full disk. The dnode logs the condition and rejects writes that need more space, while reads, deletes and
//! drops continue. See [`storage::files::DiskSpace`].

use std::sync::Arc;
use std::time::Duration;

use model::command::Operation;
use model::{Error, Result, error};

use super::LocalStorage;
use crate::vgroup::entry_batch::BatchStep;
use crate::world::run_blocking;

/// The interval between two checks of the free disk space.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the free space below which a disk of this size raises an alert.
fn low_space_bytes(total: u64) -> u64 {
    (total / 10).min(5 << 30).max(total / 50)
}

impl LocalStorage {
    /// Monitors the free disk space until shutdown.
    pub(crate) async fn monitor_space(self: Arc<Self>) {
        while self.space.free_bytes().is_some() && self.context.sleep_unless_stopping(CHECK_INTERVAL).await {
            let space = Arc::clone(&self.space);
            let env = Arc::clone(&self.env);
            let refresh = move || {
                let has_changed = space.refresh(env.memtables().used_bytes());
                if let Some(free_bytes) = space.free_bytes() {
                    env.memtables().set_free_disk_bytes(free_bytes);
                    if let Some(cache) = env.cold().get() {
                        cache.adapt_to_free_space(free_bytes, space.is_full());
                    }
                }
                has_changed
            };
            if !run_blocking(refresh).await.unwrap_or(false) {
                continue;
            }
            if self.space.is_full() {
                tracing::error!(why = %self.disk_full_error(), "the disk is full: rejecting writes until space is \
                    freed");
            } else {
                tracing::warn!("disk space is available again: accepting writes");
            }
        }
    }

    /// Returns an alert if less than 2% of the disk is free, or less than both 10% and 5 GiB.
    pub(crate) fn describe_low_space(&self) -> Option<String> {
        let (free, total) = self.space.free_and_total_bytes()?;
        (self.space.is_full() || free < low_space_bytes(total)).then(|| {
            format!(
                "the disk of the data has {} of {} MiB free, and refuses writes when it is full. Enlarge it, lower \
                 KEEP, or move old rows to cold storage",
                free >> 20,
                total >> 20
            )
        })
    }

    /// Returns whether the free space is less than one and a half times that at which the alert is raised.
    pub(crate) fn is_nearly_low(&self) -> bool {
        let is_near = |(free, total)| free < low_space_bytes(total) / 2 * 3;
        self.space.is_full() || self.space.free_and_total_bytes().is_some_and(is_near)
    }

    /// Checks that the disk is not full if `steps` add rows or tables.
    ///
    /// # Errors
    ///
    /// 53100 if the disk is full.
    pub(crate) fn check_disk_space(&self, steps: &[BatchStep]) -> Result<()> {
        let adds = |step: &BatchStep| matches!(step.operation, Operation::Write(_) | Operation::CreateTables { .. });
        if self.space.is_full() && steps.iter().any(adds) { Err(self.disk_full_error()) } else { Ok(()) }
    }

    /// Fails with 53100 if the disk is full.
    pub(crate) fn check_not_full(&self) -> Result<()> {
        if self.space.is_full() { Err(self.disk_full_error()) } else { Ok(()) }
    }

    /// Checks that there are enough disk space and file descriptors for the given number of new vnodes.
    ///
    /// # Errors
    ///
    /// 53100 if the disk is full, and 53400 if the open file limit is too low.
    pub(crate) fn check_vnode_capacity(&self, vnodes: u32) -> Result<()> {
        self.check_not_full()?;
        super::open_files::check_open_files(vnodes)
    }

    /// Returns the 53100 error of this dnode.
    pub(crate) fn disk_full_error(&self) -> Error {
        let dnode = self.context.dnode().0;
        let free = self.space.free_bytes().unwrap_or(0) >> 20;
        error!(DiskFull, "the disk of dnode {dnode} is full: the last {free} MiB are reserved for deletes and drops")
            .with_hint(
                "DROP or DELETE unneeded data, shorten KEEP, or remove other files. Writes resume automatically.",
            )
    }
}
