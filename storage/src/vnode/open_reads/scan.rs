//! Wraps a running scan so that its memory can be released between two batches.

use std::sync::Arc;

use arrow::array::RecordBatch;

use super::queue::{BatchQueue, QueuedBatch};
use super::{Reader, ReaderHandle, TemporaryFolder};
use crate::halt::Halt;
use crate::vnode::read::scan::RowsScan;
use crate::vnode::read::segment::SeriesFilter;
use crate::vnode::read::view::View;
use crate::vnode::{Batches, Vnode};

/// The memory that a merge needs for each memtable row, apart from its cells.
const MERGED_ROW_BYTES: usize = 24;

/// A scan that has not ended.
pub(crate) struct OpenScan {
    /// The output that was read in order to suspend the scan.
    queue: BatchQueue,
    rest: UnreadRows,
}

enum UnreadRows {
    /// A scan that can stop between two rows, and go on from there.
    Resumable(Box<RowsScan>),
    /// A scan that is suspended by reading it to its end, with the view that it reads.
    Other(Batches, Option<Box<View>>),
    Ended,
}

impl OpenScan {
    pub(in crate::vnode) fn resumable(scan: RowsScan) -> Self {
        Self { queue: BatchQueue::default(), rest: UnreadRows::Resumable(Box::new(scan)) }
    }

    /// Wraps any scan. `view` is a copy of its view, if it reads rows.
    pub(in crate::vnode) fn new(batches: Batches, view: Option<View>) -> Self {
        Self { queue: BatchQueue::default(), rest: UnreadRows::Other(batches, view.map(Box::new)) }
    }

    /// Lists the scan among the open reads, and returns its batches.
    pub(in crate::vnode) fn register(self, vnode: &Vnode) -> Batches {
        let handle = vnode.open_reads().register(self, vnode.weak_self.clone());
        Box::new(PinnedScan { handle: Some(handle), _vnode: vnode.weak_self.upgrade() })
    }

    fn next_batch(&mut self) -> Result<Option<RecordBatch>, Halt> {
        match self.queue.pop() {
            Some(QueuedBatch::Ready(batch)) => Ok(Some(batch)),
            Some(QueuedBatch::Stored(batch)) => batch.read().map(Some),
            None => self.read_batch(),
        }
    }

    fn read_batch(&mut self) -> Result<Option<RecordBatch>, Halt> {
        let batch = match &mut self.rest {
            UnreadRows::Resumable(scan) => scan.next(),
            UnreadRows::Other(batches, _) => batches.next(),
            UnreadRows::Ended => None,
        };
        if batch.is_none() {
            self.rest = UnreadRows::Ended;
        }
        batch.transpose()
    }
}

impl Reader for OpenScan {
    fn views(&mut self) -> Vec<&mut View> {
        match &mut self.rest {
            UnreadRows::Resumable(scan) => vec![&mut scan.prepared.view],
            UnreadRows::Other(_, view) => view.as_deref_mut().into_iter().collect(),
            UnreadRows::Ended => Vec::new(),
        }
    }

    fn series(&self) -> SeriesFilter {
        match &self.rest {
            UnreadRows::Resumable(scan) => scan.prepared.series.clone(),
            UnreadRows::Other(..) | UnreadRows::Ended => SeriesFilter::All,
        }
    }

    fn working_bytes(&self) -> usize {
        match &self.rest {
            UnreadRows::Resumable(scan) => scan.working_bytes(),
            UnreadRows::Other(_, view) => {
                view.iter().flat_map(|view| &view.chunks).map(|chunk| chunk.rows() * MERGED_ROW_BYTES).sum()
            }
            UnreadRows::Ended => 0,
        }
    }

    fn can_resume(&self) -> bool {
        matches!(self.rest, UnreadRows::Resumable(_))
    }

    fn suspend(&mut self, folder: &TemporaryFolder<'_>) -> Result<bool, Halt> {
        let is_suspended = match &mut self.rest {
            UnreadRows::Resumable(scan) => scan.suspend(),
            UnreadRows::Other(..) => false,
            UnreadRows::Ended => true,
        };
        if !is_suspended {
            let batch = self.read_batch()?;
            self.queue.ready.extend(batch.filter(|batch| batch.num_rows() > 0));
            self.queue.store(folder)?;
        }
        Ok(is_suspended)
    }

    fn abandon(&mut self) {
        *self = Self { queue: BatchQueue::default(), rest: UnreadRows::Ended };
    }
}

/// A scan that keeps its vnode alive. Code that waits until all references to the vnode are gone therefore also waits
/// for the scan to end.
struct PinnedScan {
    /// `None` after the last batch or an error.
    handle: Option<ReaderHandle<OpenScan>>,
    /// It is declared after `handle`, so that the scan is dropped first.
    _vnode: Option<Arc<Vnode>>,
}

impl Iterator for PinnedScan {
    type Item = Result<RecordBatch, Halt>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = self.handle.as_ref()?.with(OpenScan::next_batch).and_then(|batch| batch).transpose();
        if !matches!(next, Some(Ok(_))) {
            self.handle = None;
        }
        next
    }
}
