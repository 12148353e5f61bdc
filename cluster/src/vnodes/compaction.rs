//! Runs COMPACT DATABASE on this dnode's vnodes, and tracks the running compactions so that they can be listed and
//! killed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use model::plane::CompactStatus;
use model::{DatabaseId, DnodeId, Result, TimeRange, VgroupId, error};
use parking_lot::Mutex;
use storage::vnode::Compaction;

use super::VnodeManager;

/// The size of the range of COMPACT ids that each dnode assigns from.
const IDS_PER_DNODE: u64 = 1_000_000;

/// The COMPACT statements that this dnode takes part in, with one entry for each vgroup.
#[derive(Default)]
pub(crate) struct CompactionRegistry {
    ids_assigned: AtomicU64,
    running: Mutex<BTreeMap<(u64, VgroupId), RunningCompaction>>,
}

/// The state of one COMPACT statement on one vgroup.
struct RunningCompaction {
    database: DatabaseId,
    start_ms: i64,
    started: bool,
    compaction: Arc<Compaction>,
    /// The number of live [`CompactionGuard`]s. When it reaches 0, the compaction is stopped and unregistered.
    guards: usize,
}

/// Keeps the compaction of one vgroup registered. Dropping the last guard stops the compaction, because no session is
/// waiting for it.
pub(crate) struct CompactionGuard<'a> {
    registry: &'a CompactionRegistry,
    key: (u64, VgroupId),
    compaction: Arc<Compaction>,
}

impl Drop for CompactionGuard<'_> {
    fn drop(&mut self) {
        let mut running = self.registry.running.lock();
        let Some(entry) = running.get_mut(&self.key) else { return };
        entry.guards -= 1;
        if entry.guards == 0 {
            running.remove(&self.key);
            self.compaction.stop();
        }
    }
}

impl CompactionRegistry {
    /// Assigns an id to a COMPACT statement that this dnode coordinates.
    pub(crate) fn next_id(&self, dnode: DnodeId) -> u64 {
        let given = self.ids_assigned.fetch_add(1, Ordering::Relaxed) % (IDS_PER_DNODE - 1) + 1;
        u64::from(dnode.0).saturating_sub(1) * IDS_PER_DNODE + given
    }

    /// Registers the compaction of a vgroup under a COMPACT id, or returns another guard if it is already registered.
    ///
    /// # Errors
    ///
    /// 55006 while another COMPACT is running on the same vgroup.
    pub(crate) fn register(
        &self,
        (id, vgroup): (u64, VgroupId),
        database: DatabaseId,
        range: TimeRange,
        start_ms: i64,
    ) -> Result<CompactionGuard<'_>> {
        let mut running = self.running.lock();
        if let Some((other, _)) = running.keys().find(|(other, other_vgroup)| *other_vgroup == vgroup && *other != id) {
            return Err(already_compacting(*other));
        }
        let entry = running.entry((id, vgroup)).or_insert_with(|| RunningCompaction {
            database,
            start_ms,
            started: false,
            compaction: Arc::new(Compaction::new(range)),
            guards: 0,
        });
        entry.guards += 1;
        Ok(CompactionGuard { registry: self, key: (id, vgroup), compaction: Arc::clone(&entry.compaction) })
    }

    /// Signals this dnode's compactions for COMPACT `id` to stop.
    pub(crate) fn kill(&self, id: u64) {
        self.stop_matching(|(other, _)| *other == id);
    }

    /// Signals any compaction of `vgroup` to stop.
    pub(crate) fn stop_vgroup(&self, vgroup: VgroupId) {
        self.stop_matching(|(_, compacted)| *compacted == vgroup);
    }

    /// Signals all compactions to stop, for shutdown.
    pub(crate) fn stop_all(&self) {
        self.stop_matching(|_| true);
    }

    fn stop_matching(&self, is_match: impl Fn(&(u64, VgroupId)) -> bool) {
        let running = self.running.lock();
        running.iter().filter(|(key, _)| is_match(key)).for_each(|(_, entry)| entry.compaction.stop());
    }

    /// Returns this dnode's rows for SHOW COMPACTS.
    pub(crate) fn status(&self, dnode: DnodeId) -> Vec<CompactStatus> {
        let running = self.running.lock();
        let status = |((id, vgroup), entry): (&(u64, VgroupId), &RunningCompaction)| {
            let progress = entry.compaction.progress();
            CompactStatus {
                id: *id,
                database: entry.database,
                dnode,
                vgroup: *vgroup,
                start_ms: entry.start_ms,
                buckets: progress.buckets,
                finished: progress.finished,
                bytes: progress.bytes,
                done: progress.done,
                started: entry.started,
            }
        };
        running.iter().map(status).collect()
    }
}

/// Returns the 55006 error which reports that COMPACT `id` is already running.
pub(crate) fn already_compacting(id: u64) -> model::Error {
    error!(ObjectInUse, "the database is already being compacted")
        .with_detail(format!("The running compaction has id {id}"))
        .with_hint(format!("Check its progress with SHOW COMPACTS, or cancel it with KILL COMPACT {id}"))
}

impl VnodeManager {
    /// Compacts this dnode's replica of a vgroup as part of COMPACT `id`.
    pub(crate) async fn compact(&self, id: u64, vgroup: VgroupId, range: TimeRange) -> Result<()> {
        let catalog = self.context.catalog();
        let Some(placement) = catalog.vgroups.get(&vgroup) else { return Ok(()) };
        let hold =
            self.compactions.register((id, vgroup), placement.database, range, self.context.world.clock.now_ms())?;
        if let Some(running) = self.compactions.running.lock().get_mut(&(id, vgroup)) {
            running.started = true;
        }

        let Some(replica) = self.await_caught_up_replica(vgroup).await else { return Ok(()) };
        let compaction = Arc::clone(&hold.compaction);
        let stopped = || error!(QueryCanceled, "compaction {id} was canceled").with_detail("Completed work is kept");
        if compaction.is_stopped() {
            return Err(stopped());
        }
        let result = replica.compact(Arc::clone(&compaction)).await;
        if result.is_err() && compaction.is_stopped() { Err(stopped()) } else { result }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compaction_is_exclusive_and_stops_with_its_last_guard() {
        let compacts = CompactionRegistry::default();
        let a = VgroupId(2);
        let b = VgroupId(3);
        let first = compacts.next_id(DnodeId(1));
        let other = compacts.next_id(DnodeId(2));
        assert_eq!((first, other), (1, 1_000_002));
        let hold = |id, vgroup| compacts.register((id, vgroup), DatabaseId(1), TimeRange::ALL, 5);
        let coordinator = hold(first, a).expect("free");
        let worker = hold(first, a).expect("the same");
        assert!(Arc::ptr_eq(&coordinator.compaction, &worker.compaction));
        let refused = hold(other, a).err().expect("busy");
        assert_eq!(refused.state(), model::SqlState::ObjectInUse);
        assert!(hold(other, b).is_ok());
        drop(worker);
        assert_eq!(compacts.status(DnodeId(1)).len(), 1);
        assert!(!coordinator.compaction.is_stopped());
        compacts.kill(first);
        assert!(coordinator.compaction.is_stopped());
        let compaction = Arc::clone(&hold(other, b).expect("free again").compaction);
        assert!(compaction.is_stopped());
        drop(coordinator);
        assert!(compacts.status(DnodeId(1)).is_empty());
    }
}
