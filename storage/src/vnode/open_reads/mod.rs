//! Keeps the memory of open scans and snapshots within the budget, however long their clients leave them unread.
//!
//! Each is a [`Reader`] that [`OpenReads`] lists. [`StorageEnv::limit_open_reads`] charges the memtable budget for what
//! they hold. Above their share, it suspends the oldest, and moves their memtable rows to [temporary runs](runs).

mod queue;
mod runs;
mod scan;
mod temporary_file;

use std::collections::{BTreeMap, HashSet};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use crate::halt::Halt;
use crate::vnode::read::segment::SeriesFilter;
use crate::vnode::read::view::View;
use crate::vnode::write::budget::{MemtableBudget, RetainedBytes};
use crate::vnode::{ColdAccess, StorageEnv, Vnode};
pub use queue::{QueuedBatch, ReadAhead, StoredBatch};
pub(crate) use scan::OpenScan;
pub(crate) use temporary_file::{StoredValues, TemporaryFolder};

/// The age at which a reader is first charged, and the pause after which it counts as idle.
pub const READ_GRACE: Duration = Duration::from_millis(200);

/// The number of batches that one attempt to suspend a scan may read.
const SUSPEND_BATCHES_MAX: usize = 32;

/// Something that holds rows in memory between the requests of a client.
pub(crate) trait Reader: Send + 'static {
    /// Returns the views that it may still read.
    fn views(&mut self) -> Vec<&mut View>;

    /// Returns the series that it may still read.
    fn series(&self) -> SeriesFilter {
        SeriesFilter::All
    }

    /// Estimates the memory that it holds apart from its views.
    fn working_bytes(&self) -> usize {
        0
    }

    /// Returns whether suspending it is cheap enough to be done while it is in use.
    fn can_resume(&self) -> bool {
        true
    }

    /// Works towards freeing its working memory. Once it returns true, the contents of its views may be replaced.
    fn suspend(&mut self, _folder: &TemporaryFolder<'_>) -> Result<bool, Halt> {
        Ok(true)
    }

    /// Frees its memory, because it will not be read again.
    fn abandon(&mut self) {
        self.views().into_iter().for_each(|view| view.chunks.clear());
    }
}

/// The open readers of a dnode, oldest first.
#[derive(Default)]
pub struct OpenReads {
    readers: Mutex<BTreeMap<u64, ListedReader>>,
    next_id: AtomicU64,
}

#[derive(Clone)]
struct ListedReader {
    reader: Weak<SharedReader<dyn Reader>>,
    vnode: Weak<Vnode>,
}

struct SharedReader<T: ?Sized> {
    opened_at: Instant,
    activity: Mutex<Activity>,
    /// The reason why it had to be abandoned.
    failure: OnceLock<Halt>,
    state: Mutex<T>,
}

struct Activity {
    used_at: Instant,
    /// The pause after which the reader may be suspended. It doubles each time, because resuming repeats work.
    patience: Duration,
    /// The working memory, while the reader is idle.
    charge: Option<RetainedBytes>,
}

/// The owner's access to a listed reader.
pub(crate) struct ReaderHandle<T> {
    id: u64,
    shared: Arc<SharedReader<T>>,
    reads: Arc<OpenReads>,
}

impl<T> ReaderHandle<T> {
    /// Runs `work` on the reader. Fails if the reader was abandoned.
    pub(crate) fn with<R>(&self, work: impl FnOnce(&mut T) -> R) -> Result<R, Halt> {
        let mut state = self.shared.state.lock();
        if let Some(halt) = self.shared.failure.get() {
            return Err(halt.clone());
        }
        let result = work(&mut state);
        let mut activity = self.shared.activity.lock();
        (activity.used_at, activity.charge) = (Instant::now(), None);
        Ok(result)
    }
}

impl<T> Drop for ReaderHandle<T> {
    fn drop(&mut self) {
        self.reads.readers.lock().remove(&self.id);
    }
}

impl OpenReads {
    /// Lists a reader until its handle is dropped. Its views belong to `vnode`.
    pub(crate) fn register<T: Reader>(self: &Arc<Self>, reader: T, vnode: Weak<Vnode>) -> ReaderHandle<T> {
        let now = Instant::now();
        let shared = Arc::new(SharedReader {
            opened_at: now,
            activity: Mutex::new(Activity { used_at: now, patience: READ_GRACE, charge: None }),
            failure: OnceLock::new(),
            state: Mutex::new(reader),
        });
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let reader: Weak<SharedReader<T>> = Arc::downgrade(&shared);
        self.readers.lock().insert(id, ListedReader { reader, vnode });
        ReaderHandle { id, shared, reads: Arc::clone(self) }
    }

    /// Returns whether no scan or snapshot is open.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.readers.lock().is_empty()
    }

    /// Calls `visit` for each reader that is not new, oldest first.
    fn for_each(&self, age_min: Duration, mut visit: impl FnMut(&SharedReader<dyn Reader>, Option<&Vnode>)) {
        let listed: Vec<ListedReader> = self.readers.lock().values().cloned().collect();
        for ListedReader { reader, vnode } in listed {
            // A vnode must outlive its readers.
            let vnode = vnode.upgrade();
            if let Some(reader) = reader.upgrade().filter(|reader| reader.opened_at.elapsed() >= age_min) {
                visit(&reader, vnode.as_deref());
            }
        }
    }
}

impl StorageEnv {
    /// Charges open scans and snapshots for their memory, and moves what exceeds their share to files in `directory`.
    /// Call it every [`READ_GRACE`]. Blocks.
    pub fn limit_open_reads(&self, directory: &Path) {
        let budget = self.memtables();
        self.open_reads().for_each(READ_GRACE, |reader, vnode| reader.charge(vnode, budget));
        if budget.retains_too_much() {
            let folder = TemporaryFolder { directory, env: self };
            self.open_reads().for_each(READ_GRACE, |reader, vnode| {
                if budget.retains_too_much() && reader.is_worth_releasing() {
                    reader.release_or_abandon(vnode, &folder);
                }
            });
        }
    }

    /// Releases the memory of all readers, as if their rows had been flushed and no memory were left.
    #[cfg(test)]
    pub(crate) fn release_open_reads(&self, directory: &Path) {
        self.open_reads().for_each(Duration::ZERO, |reader, vnode| {
            for chunk in reader.state.lock().views().into_iter().flat_map(|view| &view.chunks) {
                chunk.charge_as_retained(self.memtables());
            }
            reader.release_or_abandon(vnode, &TemporaryFolder { directory, env: self });
        });
    }
}

impl SharedReader<dyn Reader> {
    /// Charges the chunks that have left the memtable, and the working memory of an idle reader.
    fn charge(&self, vnode: Option<&Vnode>, budget: &Arc<MemtableBudget>) {
        let Some(mut state) = self.state.try_lock() else { return };
        let mut activity = self.activity.lock();
        if activity.charge.is_none() && activity.used_at.elapsed() >= READ_GRACE {
            activity.charge = Some(budget.retain(state.working_bytes()));
        }
        drop(activity);

        let views = state.views().into_iter().filter(|view| !view.chunks.iter().all(|chunk| chunk.is_retained()));
        let held: Vec<_> = views.map(|view| (view.suid, view.chunks.clone())).collect();
        drop(state);
        let Some(vnode) = vnode else { return };
        for (suid, chunks) in held {
            let unflushed = vnode.inner.read().unflushed_chunks(suid);
            let unflushed: HashSet<_> = unflushed.iter().map(Arc::as_ptr).collect();
            for chunk in chunks.iter().filter(|chunk| !unflushed.contains(&Arc::as_ptr(chunk))) {
                chunk.charge_as_retained(budget);
            }
        }
    }

    fn is_worth_releasing(&self) -> bool {
        let Some(mut state) = self.state.try_lock_for(READ_GRACE / 10) else { return false };
        let activity = self.activity.lock();
        let is_idle = activity.used_at.elapsed() >= activity.patience;
        if state.views().iter().any(|view| view.has_retained_chunks()) {
            is_idle || state.can_resume()
        } else {
            is_idle && state.working_bytes() > 0
        }
    }

    fn release_or_abandon(&self, vnode: Option<&Vnode>, folder: &TemporaryFolder<'_>) {
        if let Err(halt) = Arc::<ColdAccess>::default().run(|| self.release(vnode, folder)) {
            tracing::warn!(%halt, "ended an open scan or snapshot whose rows could not be moved to a temporary file");
            let mut state = self.state.lock();
            self.failure.get_or_init(|| halt);
            state.abandon();
        }
        self.activity.lock().charge = None;
    }

    /// Frees the working memory, and replaces flushed chunks with temporary runs.
    fn release(&self, vnode: Option<&Vnode>, folder: &TemporaryFolder<'_>) -> Result<(), Halt> {
        let Some(mut state) = self.suspend(folder)? else { return Ok(()) };
        let mut activity = self.activity.lock();
        activity.patience = activity.patience.saturating_mul(2);
        drop(activity);

        let series = state.series();
        let views = state.views().into_iter().filter(|view| view.has_retained_chunks());
        let views: Vec<View> = views.map(|view| view.clone()).collect();
        // The owner may go on reading while the runs are written.
        drop(state);
        let Some(vnode) = vnode.filter(|_| !views.is_empty()) else { return Ok(()) };
        let mut written = BTreeMap::new();
        for view in views {
            written.insert(view.suid, runs::write_chunks(vnode, &view, &series, folder)?);
        }

        let Some(mut state) = self.suspend(folder)? else { return Ok(()) };
        for view in state.views() {
            if let Some(runs) = written.get(&view.suid) {
                view.replace_chunks(runs);
            }
        }
        Ok(())
    }

    /// Returns the suspended reader, or `None` if it must read further first.
    fn suspend(&self, folder: &TemporaryFolder<'_>) -> Result<Option<MutexGuard<'_, dyn Reader>>, Halt> {
        let mut state = self.state.lock();
        for _ in 0..SUSPEND_BATCHES_MAX {
            if state.suspend(folder)? {
                return Ok(Some(state));
            }
        }
        Ok(None)
    }
}
