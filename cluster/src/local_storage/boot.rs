//! Records how the dnode last stopped, in order to detect replicas that may have lost unsynced log entries.

use std::io;
use std::sync::Arc;

use model::VgroupId;
use model::options::FsyncPolicy;
use parking_lot::Mutex;
use storage::Halt;
use storage::files::{LogFiles, boot};
use storage::wal::GroupLog;

/// The id of this dnode and the on-disk record of how its last run ended.
pub(crate) struct BootState {
    record: Mutex<boot::Boot>,
}

impl BootState {
    /// Returns whether the machine has kept running since the dnode last started, so that unsynced writes survived.
    pub(crate) fn is_same_machine_boot(&self) -> bool {
        self.record.lock().same_machine_boot
    }

    pub(crate) fn open(files: &Arc<dyn LogFiles>, boot_id: &str) -> Result<Self, Halt> {
        let marks = boot::Boot::open(files.clone(), boot_id)?;
        if !marks.clean {
            tracing::info!(same_machine_boot = marks.same_machine_boot, "the dnode was not shut down cleanly");
        }
        Ok(Self { record: Mutex::new(marks) })
    }

    /// Returns whether a group's log may have lost entries that were acknowledged under `policy`. Also records that
    /// `policy` is now in use.
    pub(crate) fn check_unsynced(&self, group: VgroupId, policy: FsyncPolicy, log: &GroupLog) -> Result<bool, Halt> {
        let mut marks = self.record.lock();
        let moved = marks
            .last_positions
            .as_ref()
            .and_then(|lasts| lasts.get(&group))
            .is_some_and(|last| *last != log.state().last);
        let doubtful = marks.may_have_lost_entries(policy) || moved;
        marks.record_policy(policy)?;
        Ok(doubtful)
    }

    /// Records that a group is about to acknowledge writes under `policy`.
    pub(crate) fn record_policy(&self, policy: FsyncPolicy) -> Result<(), Halt> {
        self.record.lock().record_policy(policy)
    }

    /// Records that every replica that may have lost unsynced entries has been marked. `weakest` is the weakest fsync
    /// policy now in use.
    pub(crate) fn mark_recovered(&self, weakest: FsyncPolicy) -> Result<(), Halt> {
        self.record.lock().clear_crash(weakest)
    }

    /// Writes the clean-shutdown marker with the last position of each log. Everything must already be synced.
    pub(crate) fn mark_clean_shutdown(&self, lasts: &boot::LastPositions) -> io::Result<()> {
        Ok(self.record.lock().mark_clean(lasts)?)
    }
}
