//! Keeps the views of several relations from one moment, for statements and transactions that scan more than once.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use model::Suid;
use model::snapshot::{SNAPSHOT_LEASE, SnapshotId};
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

    /// Keeps the present state of `relations`, and returns the clock of its moment. A snapshot that is already open
    /// keeps its rows, and gets the relations and tables that it lacks, so that a transaction can read its own rows.
    ///
    /// # Errors
    ///
    /// If the page of such a table cannot be read.
    pub fn open_snapshot(&self, id: SnapshotId, relations: &[Suid], now: Instant) -> Result<u64, Halt> {
        let inner = self.inner.read();
        let views: BTreeMap<_, _> = relations.iter().map(|suid| (*suid, inner.view(*suid))).collect();
        let clock = inner.state.clock;
        drop(inner);

        let mut open = self.snapshots.open.lock();
        let empty = || KeptSnapshot { views: Arc::default(), clock, opened_at: now, used_at: now };
        let snapshot = open.entry(id).or_insert_with(empty);
        for (suid, newest) in views {
            match Arc::make_mut(&mut snapshot.views).entry(suid) {
                Entry::Vacant(place) => {
                    place.insert(newest);
                }
                Entry::Occupied(kept) => add_new_tables(kept.into_mut(), &newest)?,
            }
        }
        Ok(snapshot.clock)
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

/// Adds the tables that were created after `kept`, without their rows.
fn add_new_tables(kept: &mut View, newest: &View) -> Result<(), Halt> {
    let sids = newest.list.sids();
    let created = &sids[sids.partition_point(|sid| *sid < kept.next_sid)..];
    for table in read_tables(created.iter().filter_map(|sid| newest.list.get(*sid)))? {
        kept.list.put(table);
    }
    kept.next_sid = kept.next_sid.max(newest.next_sid);
    Ok(())
}
