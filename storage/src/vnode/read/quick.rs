//! Answers small scans from memory on the caller's thread. Switching to a blocking thread would take longer than they
//! do.

use arrow::array::RecordBatch;
use model::aggregate::AggregateRequest;
use model::options::CacheModel;
use model::scan::{Order, RowsRequest, ScanRequest, cell_bytes};

use crate::kv::cache_only;
use crate::vnode::Vnode;

/// The most series that a small scan selects.
const SERIES_MAX: usize = 8;
/// The most keys that it looks up.
const KEYS_MAX: usize = 64;
/// The most memtable rows, or tables with their tags, that it is expected to examine.
const EXAMINED_ROWS_MAX: usize = 16_384;
/// The most reads from the block cache, and the most batches.
const READS_MAX: usize = 48;
/// The largest result, in bytes.
const RESULT_BYTES_MAX: usize = 512 << 10;

impl Vnode {
    /// Returns the whole result of a scan, if that takes little work and no read from disk. Otherwise, and after any
    /// error, the caller must use [`Vnode::scan`].
    #[must_use]
    pub fn try_quick_scan(&self, request: &ScanRequest, point: &crate::vnode::ReadPoint) -> Option<Vec<RecordBatch>> {
        if !self.is_small_request(request) {
            return None;
        }
        let mut request = request.clone();
        if let ScanRequest::Aggregate(aggregate) = &mut request {
            // The last-value cache may have to be filled for all tables, or be locked by a thread that fills it.
            aggregate.rows.cachemodel = CacheModel::None;
            aggregate.options.window_cache = false;
        }
        Self::read_from_cache(|| {
            let mut batches = Vec::new();
            let mut bytes = 0;
            for batch in self.scan_at(request, point).ok()? {
                bytes += batches.last().map_or(0, cell_bytes);
                batches.push(batch.ok().filter(|_| bytes <= RESULT_BYTES_MAX && batches.len() < READS_MAX)?);
            }
            Some(batches)
        })
    }

    /// Runs `work`, whose reads fail unless they are few and cached.
    pub fn read_from_cache<T>(work: impl FnOnce() -> T) -> T {
        cache_only::run(READS_MAX, work)
    }

    fn is_small_request(&self, request: &ScanRequest) -> bool {
        match request {
            ScanRequest::Statistics(_) => true,
            ScanRequest::Tags(tags) | ScanRequest::TagLookup(tags, _) => {
                tags.series.count().unwrap_or_else(|| self.view(tags.relation.suid).list.len()) <= EXAMINED_ROWS_MAX
            }
            ScanRequest::Keyed(keyed) => keyed.keys.len() <= KEYS_MAX && has_small_overlay(&keyed.rows),
            ScanRequest::Rows(rows)
            | ScanRequest::Top(rows, _)
            | ScanRequest::AnyOf(rows, _)
            | ScanRequest::Aggregate(AggregateRequest { rows, .. }) => self.has_few_rows(rows),
            ScanRequest::Chunks(..)
            | ScanRequest::Watchers(_)
            | ScanRequest::Taken(_)
            | ScanRequest::Snapshot(..)
            | ScanRequest::AtSnapshot(..) => false,
            ScanRequest::Reserved(never) => match *never {},
        }
    }

    fn has_few_rows(&self, request: &RowsRequest) -> bool {
        let Some(series) = request.series.count().filter(|count| *count <= SERIES_MAX && has_small_overlay(request))
        else {
            return false;
        };
        if request.count_indexed_keys().is_some_and(|keys| keys <= KEYS_MAX)
            || request.order == Order::TimeDescending && request.limit == Some(1) && request.conditions.is_empty()
        {
            return true;
        }
        let view = self.view(request.relation.suid);
        let chunks = view.chunks.iter().filter(|chunk| chunk.key_range.overlaps(request.range));
        chunks.map(|chunk| chunk.rows()).sum::<usize>() * series / view.list.len().max(1) <= EXAMINED_ROWS_MAX
    }
}

fn has_small_overlay(request: &RowsRequest) -> bool {
    request.overlay.len() <= READS_MAX
        && request.overlay.iter().map(|change| change.bytes()).sum::<usize>() <= RESULT_BYTES_MAX
}
