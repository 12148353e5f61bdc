//! Keeps the views of several relations from one moment, for statements and transactions that scan more than once.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use model::snapshot::{SNAPSHOT_LEASE, SnapshotId};
use model::{Suid, error};
use parking_lot::Mutex;

use crate::halt::Halt;
use crate::vnode::Vnode;
use crate::vnode::read::view::View;
use crate::vnode::series::source::read_tables;
use crate::vnode::write::budget::MemtableBudget;

/// The longest life of a snapshot. Meanwhile the files that compactions have replaced stay on disk.
const AGE_MAX: Duration = Duration::from_secs(24 * 3600);

/// The state that a scan reads. The default is the newest one.
#[derive(Clone, Default)]
pub struct ReadPoint(Option<Arc<BTreeMap<Suid, View>>>);

impl ReadPoint {
    /// Returns the kept view of a relation, if there is one.
    pub(crate) fn view(&self, suid: Suid) -> Option<&View> {
        self.0.as_ref()?.get(&suid)
    }
}

struct KeptSnapshot {
    views: Arc<BTreeMap<Suid, View>>,
    clock: u64,
    opened_at: Instant,
    used_at: Instant,
}

/// The open snapshots of a vnode.
pub struct ReadSnapshots {
    open: Mutex<BTreeMap<SnapshotId, KeptSnapshot>>,
    budget: Arc<MemtableBudget>,
    /// The flushed rows that only snapshots keep in memory, as last reported to the budget.
    retained_bytes: Mutex<u64>,
}

impl ReadSnapshots {
    pub(crate) fn new(budget: &Arc<MemtableBudget>) -> Self {
        Self { open: Mutex::default(), budget: Arc::clone(budget), retained_bytes: Mutex::default() }
    }

    /// Returns an open snapshot, and renews its lease.
    pub fn find(&self, id: SnapshotId, now: Instant) -> Option<ReadPoint> {
        let mut open = self.open.lock();
        let snapshot = open.get_mut(&id)?;
        snapshot.used_at = now;
        Some(ReadPoint(Some(Arc::clone(&snapshot.views))))
    }

    /// Releases a snapshot. Its running scans continue.
    pub fn close(&self, id: SnapshotId) {
        self.open.lock().remove(&id);
    }
}

impl Drop for ReadSnapshots {
    fn drop(&mut self) {
        self.budget.change_retained(*self.retained_bytes.get_mut(), 0);
    }
}

impl Vnode {
    /// Returns the open snapshots.
    #[must_use]
    pub fn snapshots(&self) -> &ReadSnapshots {
        &self.snapshots
    }

    /// Keeps the present state of `relations`, unless the snapshot is already open. Returns the clock of its moment.
    pub fn open_snapshot(&self, id: SnapshotId, relations: &[Suid], now: Instant) -> u64 {
        let inner = self.inner.read();
        let views = Arc::new(relations.iter().map(|suid| (*suid, inner.view(*suid))).collect());
        let snapshot = KeptSnapshot { views, clock: inner.state.clock, opened_at: now, used_at: now };
        drop(inner);
        self.snapshots.open.lock().entry(id).or_insert(snapshot).clock
    }

    /// Adds a relation to a snapshot that lacks it, and its tables `names` without their rows, so that a transaction
    /// can read its own rows. A lost snapshot is left for the next scan to report.
    ///
    /// # Errors
    ///
    /// If a page cannot be read. The inner error is 40001 if the snapshot has another table of one of these names.
    pub fn extend_snapshot(&self, id: SnapshotId, suid: Suid, names: &[String]) -> Result<model::Result<()>, Halt> {
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let (newest, sids) = self.view_with_tables(suid, &names, &ReadPoint::default())?;
        let mut open = self.snapshots.open.lock();
        let Some(snapshot) = open.get_mut(&id) else { return Ok(Ok(())) };
        let kept = Arc::make_mut(&mut snapshot.views).entry(suid).or_insert_with(|| newest.clone());
        let missing = sids.into_iter().flatten().filter(|sid| kept.list.get(*sid).is_none());
        let created = read_tables(missing.filter_map(|sid| newest.list.get(sid)))?;
        if created.is_empty() {
            return Ok(Ok(()));
        }

        let dropped = kept.list.find_dropped(&newest.list)?;
        kept.next_sid = kept.next_sid.max(newest.next_sid);
        for table in created {
            if dropped.contains_key(&table.name) {
                return Ok(Err(error!(
                    SerializationFailure,
                    "table \"{}\" was dropped and created again after the transaction took its snapshot", table.name
                )));
            }
            kept.list.put(table);
        }
        Ok(Ok(()))
    }

    /// Closes the snapshots that have expired, and the oldest ones that exceed the memory budget.
    pub fn expire_snapshots(&self, now: Instant) {
        let mut open = self.snapshots.open.lock();
        let mut reported = self.snapshots.retained_bytes.lock();
        open.retain(|_, kept| now < kept.used_at + SNAPSHOT_LEASE && now < kept.opened_at + AGE_MAX);
        let mut newest_first: Vec<_> = open.iter().map(|(id, kept)| (std::cmp::Reverse(kept.clock), *id)).collect();
        newest_first.sort_unstable();
        let mut counted = HashSet::new();
        let mut bytes = 0;
        let allowed = self.snapshots.budget.retention_room() + *reported;
        let durable = if open.is_empty() { 0 } else { self.inner.read().durable_clock };
        for (_, id) in newest_first {
            let flushed =
                open[&id].views.values().flat_map(|view| &view.chunks).filter(|chunk| chunk.version_max <= durable);
            let uncounted: Vec<_> = flushed.filter(|chunk| !counted.contains(&Arc::as_ptr(chunk))).collect();
            let total = bytes + uncounted.iter().map(|chunk| chunk.bytes() as u64).sum::<u64>();
            if total > allowed {
                open.remove(&id);
            } else {
                counted.extend(uncounted.into_iter().map(Arc::as_ptr));
                bytes = total;
            }
        }
        self.snapshots.budget.change_retained(std::mem::replace(&mut *reported, bytes), bytes);
    }
}
