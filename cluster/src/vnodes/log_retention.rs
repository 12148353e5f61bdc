//! Limits the log that a dnode keeps for replicas that are behind. [`crate::raft::log_holds`] says what they need.
//!
//! An absent replica is waited for as long as an unreachable archive. One that advances is limited only by the disk and
//! the memory. Start reading at [`LogRetention::run`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use model::VgroupId;
use parking_lot::Mutex;
use storage::wal::Backlog;

use super::VnodeManager;
use crate::context::DnodeContext;
use crate::local_storage::LocalStorage;
use crate::raft::group::Group;
use crate::raft::log_holds::KeepFor;
use crate::world::run_blocking;

/// The maximum number of log entries that a dnode keeps for absent replicas, and for WAL archives that lag.
pub(crate) const RETAINED_ENTRIES_MAX: u64 = 1_000_000;

/// The approximate memory that the log needs for each entry on disk.
const ENTRY_MEMORY_BYTES: u64 = 100;

/// The time for which the files of an interrupted copy wait for the next attempt.
const ABANDONED_COPY_AGE: Duration = Duration::from_secs(60);

/// Purges the logs of this dnode's vnodes.
pub(crate) struct LogRetention {
    /// The vgroups whose log was purged although a replica needed it, each with the reason.
    released: Mutex<BTreeMap<VgroupId, &'static str>>,
    retained_bytes: AtomicU64,
    vnodes: Arc<VnodeManager>,
    storage: Arc<LocalStorage>,
    context: Arc<DnodeContext>,
}

/// Returns the size of a group's log if it is kept for `members`.
fn measure_log(group: &Group, members: KeepFor) -> Backlog {
    group.store.log().backlog(group.first_index_kept_for(members).saturating_sub(1))
}

impl LogRetention {
    pub(crate) fn new(
        context: &Arc<DnodeContext>,
        storage: &Arc<LocalStorage>,
        vnodes: &Arc<VnodeManager>,
    ) -> Arc<Self> {
        Arc::new(Self {
            released: Mutex::default(),
            retained_bytes: AtomicU64::default(),
            vnodes: Arc::clone(vnodes),
            storage: Arc::clone(storage),
            context: Arc::clone(context),
        })
    }

    /// Purges the logs and deletes abandoned copies, until shutdown.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            tokio::time::sleep(self.context.job_interval()).await;
            let groups: Vec<Arc<Group>> = self.vnodes.replicas().iter().map(|replica| replica.group.clone()).collect();
            self.purge_logs(&groups).await;

            let inboxes: Vec<_> = groups.into_iter().map(|group| Arc::clone(&group.inbox)).collect();
            let discard = move || inboxes.iter().for_each(|inbox| inbox.discard_if_idle(ABANDONED_COPY_AGE));
            let _ = run_blocking(discard).await;
        }
    }

    async fn purge_logs(&self, groups: &[Arc<Group>]) {
        let mut logs: Vec<_> = groups
            .iter()
            .map(|group| (group, measure_log(group, KeepFor::AllMembers), measure_log(group, KeepFor::Nobody)))
            .collect();
        // If the entries are too many, the largest logs give way.
        logs.sort_by_key(|(_, held, unflushed)| held.entries.saturating_sub(unflushed.entries));

        let settings = &self.context.settings;
        let advancing_entries_max = RETAINED_ENTRIES_MAX.max(settings.memtable_bytes / ENTRY_MEMORY_BYTES);
        let is_disk_low = self.storage.is_nearly_low();
        let mut entries = 0;
        let mut retained_bytes = 0;
        for (group, held, unflushed) in logs {
            entries += held.entries.saturating_sub(unflushed.entries);
            // All logs share their segments, so their bytes do not add up.
            let bytes = held.bytes.saturating_sub(unflushed.bytes);
            retained_bytes = retained_bytes.max(bytes);

            let purged = if bytes > 0 && is_disk_low {
                self.release_log(group, KeepFor::Nobody, "its disk is nearly full").await
            } else if entries > advancing_entries_max {
                self.release_log(group, KeepFor::Nobody, "its entries take too much memory").await
            } else if entries > RETAINED_ENTRIES_MAX {
                self.release_log(group, KeepFor::AdvancingMembers, "it has more than a million entries").await
            } else if bytes > settings.archive_log_bytes {
                self.release_log(group, KeepFor::AdvancingMembers, "it is larger than archive_log_bytes").await
            } else {
                group.purge_log(KeepFor::AllMembers).await
            };
            // A replica that has stopped is reported and reopened elsewhere.
            drop(purged);
        }
        self.retained_bytes.store(retained_bytes, Ordering::Relaxed);
    }

    /// Keeps a group's log only for `members`, and records it if that leaves another member behind.
    async fn release_log(&self, group: &Group, members: KeepFor, reason: &'static str) -> std::io::Result<()> {
        if group.first_index_kept_for(KeepFor::AllMembers) < group.first_index_kept_for(members) {
            self.released.lock().insert(group.id, reason);
        }
        group.purge_log(members).await
    }

    /// Returns the disk space that the log takes only for replicas that are behind.
    pub(crate) fn retained_bytes(&self) -> u64 {
        self.retained_bytes.load(Ordering::Relaxed)
    }

    /// Describes the released logs of the vgroups that `lacks_replicas` selects, and forgets the others.
    pub(crate) fn describe_released(&self, lacks_replicas: impl Fn(VgroupId) -> bool) -> Option<String> {
        let mut released = self.released.lock();
        released.retain(|vgroup, _| lacks_replicas(*vgroup));
        let reason = released.values().next()?;
        let vgroups = model::redundancy::name_groups(released.keys().copied())?;
        Some(format!(
            "dnode {} has released the log of {vgroups}, because {reason}. A replica that is behind needs a full copy",
            self.context.dnode().0
        ))
    }
}
