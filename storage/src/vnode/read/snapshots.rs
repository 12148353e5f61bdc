//! Keeps the views of several relations from one moment, for statements and transactions that scan more than once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use model::snapshot::{SNAPSHOT_LEASE, SnapshotId};
use model::{Suid, error};
use parking_lot::Mutex;

use crate::halt::Halt;
use crate::vnode::Vnode;
use crate::vnode::open_reads::{OpenReads, Reader, ReaderHandle};
use crate::vnode::read::view::View;
use crate::vnode::series::source::read_tables;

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

struct KeptViews(Arc<BTreeMap<Suid, View>>);

impl Reader for KeptViews {
    fn views(&mut self) -> Vec<&mut View> {
        Arc::make_mut(&mut self.0).values_mut().collect()
    }
}

struct KeptSnapshot {
    views: ReaderHandle<KeptViews>,
    clock: u64,
    opened_at: Instant,
    used_at: Instant,
}

/// The open snapshots of a vnode.
#[derive(Default)]
pub struct ReadSnapshots {
    open: Mutex<BTreeMap<SnapshotId, KeptSnapshot>>,
}

impl ReadSnapshots {
    /// Returns an open snapshot, and renews its lease.
    pub fn find(&self, id: SnapshotId, now: Instant) -> Option<ReadPoint> {
        let mut open = self.open.lock();
        let snapshot = open.get_mut(&id)?;
        snapshot.used_at = now;
        snapshot.views.with(|views| ReadPoint(Some(Arc::clone(&views.0)))).ok()
    }

    /// Releases a snapshot. Its running scans continue.
    pub fn close(&self, id: SnapshotId) {
        self.open.lock().remove(&id);
    }

    /// Closes the snapshots that have expired.
    pub fn expire(&self, now: Instant) {
        self.open.lock().retain(|_, kept| now < kept.used_at + SNAPSHOT_LEASE && now < kept.opened_at + AGE_MAX);
    }
}

impl Vnode {
    /// Returns the open scans and snapshots of the whole dnode.
    #[must_use]
    pub fn open_reads(&self) -> &Arc<OpenReads> {
        self.env.open_reads()
    }

    /// Returns the open snapshots.
    #[must_use]
    pub fn snapshots(&self) -> &ReadSnapshots {
        &self.snapshots
    }

    /// Keeps the present state of `relations`, unless the snapshot is already open. Returns the clock of its moment.
    pub fn open_snapshot(&self, id: SnapshotId, relations: &[Suid], now: Instant) -> u64 {
        let inner = self.inner.read();
        let views = Arc::new(relations.iter().map(|suid| (*suid, inner.view(*suid))).collect());
        let views = self.open_reads().register(KeptViews(views), self.weak_self.clone());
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
        let open = self.snapshots.open.lock();
        let extended = open.get(&id).and_then(|snapshot| snapshot.views.with(|views| views.extend(&newest, sids)).ok());
        extended.unwrap_or(Ok(Ok(())))
    }
}

impl KeptViews {
    /// Adds the relation of `newest` if it is missing, and its tables `sids`.
    fn extend(&mut self, newest: &View, sids: Vec<Option<u32>>) -> Result<model::Result<()>, Halt> {
        let kept = Arc::make_mut(&mut self.0).entry(newest.suid).or_insert_with(|| newest.clone());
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
}
