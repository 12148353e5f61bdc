//! Records how the dnode last stopped, in order to detect replicas that may have lost unsynced log entries.

use std::io;
use std::sync::Arc;

use model::VgroupId;
use model::options::FsyncPolicy;
use parking_lot::Mutex;
use storage::Halt;
use storage::files::{LogFiles, boot};
use storage::wal::GroupLog;

/// The on-disk record of whether this dnode last shut down cleanly and which fsync policy it used. At startup, it shows
/// whether acknowledged log entries may have been lost.
pub(crate) struct BootState {
    record: Mutex<boot::Boot>,
}

impl BootState {
    /// Returns whether the last process has shut down cleanly.
    pub(crate) fn was_shut_down(&self) -> bool {
        self.record.lock().clean
    }

    /// Returns whether the machine has crashed while the log may have had unsynced entries.
    pub(crate) fn may_have_lost_entries(&self) -> bool {
        self.record.lock().may_have_lost_entries(FsyncPolicy::Never)
    }

    /// Returns `true` if the operating system has not rebooted since the dnode's previous start. Writes that were not
    /// fsynced have then survived in the page cache.
    pub(crate) fn is_same_machine_boot(&self) -> bool {
        self.record.lock().same_machine_boot
    }

    /// Reads the record of the last shutdown, and logs if it was not clean. `boot_id` identifies the current boot of
    /// the operating system.
    pub(crate) fn open(files: &Arc<dyn LogFiles>, boot_id: &str) -> Result<Self, Halt> {
        let marks = boot::Boot::open(files.clone(), boot_id)?;
        if !marks.clean {
            tracing::info!(same_machine_boot = marks.same_machine_boot, "the dnode was not shut down cleanly");
        }
        Ok(Self { record: Mutex::new(marks) })
    }

    /// Returns whether a Raft group may have lost acknowledged log entries since the dnode last ran, for example in a
    /// power failure. Also records the group's fsync `policy` for the same check at the next start.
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

    /// Records on disk that a Raft group is about to use the fsync `policy`, so that a start after a crash can tell
    /// whether acknowledged writes may be lost.
    pub(crate) fn record_policy(&self, policy: FsyncPolicy) -> Result<(), Halt> {
        self.record.lock().record_policy(policy)
    }

    /// Clears the dnode-wide record of the last crash. Call it once every replica that may have lost log entries has
    /// recorded that for itself. `weakest` is the least durable fsync policy now in use.
    pub(crate) fn mark_recovered(&self, weakest: FsyncPolicy) -> Result<(), Halt> {
        self.record.lock().clear_crash(weakest)
    }

    /// Writes the clean-shutdown marker with the last position of each log. Everything must already be synced.
    pub(crate) fn mark_clean_shutdown(&self, lasts: &boot::LastPositions) -> io::Result<()> {
        Ok(self.record.lock().mark_clean(lasts)?)
    }
}
