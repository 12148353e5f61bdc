//! A natural merge sort by keys and time, for the inputs of ASOF and WINDOW joins.
//!
//! The rows of a table arrive in time order, so this sort compares whole ascending ranges, where DataFusion's sort
//! would compare single rows.
//!
//! Start reading at [`Sorter::sort`].

use std::cmp::{Ordering, Reverse};
use std::collections::{BinaryHeap, HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, Int64Array, RecordBatch};
use arrow::compute::interleave_record_batch;
use datafusion::common::Result;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::execution::{SpillFile, TaskContext};
use datafusion::physical_plan::metrics::SpillMetrics;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{SendableRecordBatchStream, SpillManager};
use futures::{TryFutureExt, TryStreamExt};
use model::scan::cell_bytes;

use super::JoinInput;
use crate::exec::key_runs::split_into_runs;

/// The approximate size in bytes of a batch in a spill file. A merge holds one batch of each file in memory.
const BATCH_BYTES: usize = 128 << 10;

/// Sorts one partition of a join input by keys and time.
pub(super) fn sort_partition(
    rows: SendableRecordBatchStream,
    side: &JoinInput,
    context: &TaskContext,
    metrics: SpillMetrics,
) -> SendableRecordBatchStream {
    let schema = rows.schema();
    let sorter = Sorter {
        side: side.clone(),
        heap: BinaryHeap::new(),
        readers: Vec::new(),
        files: VecDeque::new(),
        files_max: context.runtime_env().disk_manager.max_spill_merge_fan_in().max(2),
        spills: SpillManager::new(context.runtime_env(), metrics, Arc::clone(&schema)),
        reserved: MemoryConsumer::new("the sort of a join").with_can_spill(true).register(context.memory_pool()),
        rows_max: context.session_config().batch_size(),
    };
    let batches = sorter.sort(rows).map_ok(|sorter| {
        futures::stream::try_unfold(sorter, |mut sorter| async move {
            Ok(sorter.next().await?.map(|batch| (batch, sorter)))
        })
    });
    Box::pin(RecordBatchStreamAdapter::new(schema, batches.try_flatten_stream()))
}

/// A batch together with its evaluated time column.
struct TimedBatch {
    batch: RecordBatch,
    times: Int64Array,
}

impl TimedBatch {
    /// Returns the sort key for the time of a row. NULL sorts last.
    fn time(&self, row: usize) -> (bool, i64) {
        if self.times.is_null(row) { (true, 0) } else { (false, self.times.value(row)) }
    }
}

/// A range of rows in one batch that have the same key and ascending times.
struct SortedRange {
    key: Box<[u8]>,
    /// The time of the range's first row, as `(is_null, time)` so that NULL sorts last.
    time: (bool, i64),
    source: Arc<TimedBatch>,
    rows: Range<usize>,
    /// If this range is the last of a batch that was read from a spill file, the index of that file's reader. Its next
    /// batch is loaded once the range is consumed.
    refill_reader: Option<usize>,
}

impl Ord for SortedRange {
    fn cmp(&self, other: &Self) -> Ordering {
        (&self.key, self.time).cmp(&(&other.key, other.time))
    }
}

impl PartialOrd for SortedRange {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for SortedRange {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for SortedRange {}

/// An external merge sort, which spills to temporary files when it runs out of memory.
struct Sorter {
    side: JoinInput,
    /// The sorted ranges of rows that are being merged, with the smallest key and time on top.
    heap: BinaryHeap<Reverse<SortedRange>>,
    /// The readers of the spill files that are being merged.
    readers: Vec<SendableRecordBatchStream>,
    /// The sorted spill files that have yet to be merged.
    files: VecDeque<Arc<dyn SpillFile>>,
    /// The maximum number of spill files that are merged at once.
    files_max: usize,
    spills: SpillManager,
    reserved: MemoryReservation,
    rows_max: usize,
}

impl Sorter {
    /// Consumes the input, spilling to files when memory runs out, and merges the files until one merge pass remains.
    /// Returns the sorter, from which [`Self::next`] then reads the sorted rows.
    async fn sort(mut self, mut rows: SendableRecordBatchStream) -> Result<Self> {
        while let Some(batch) = rows.try_next().await? {
            let Some(width) = cell_bytes(&batch).checked_div(batch.num_rows()) else { continue };
            self.rows_max = self.rows_max.min(BATCH_BYTES.div_ceil(width.max(1)));
            let bytes = self.push(batch, None)?;
            if self.reserved.try_grow(bytes).is_err() {
                self.spill().await?;
            }
        }
        while !self.files.is_empty() {
            self.spill().await?;
            // Rewrite only as many files as necessary to leave one full merge.
            let beyond = self.files.len().saturating_sub(self.files_max);
            let count = if beyond == 0 { self.files.len() } else { self.files_max.min(beyond + 1) };
            let readers = self.files.drain(..count).map(|file| self.spills.read_spill_as_stream_unbuffered(file, None));
            self.readers = readers.collect::<Result<_>>()?;
            self.reserved.grow(count * BATCH_BYTES);
            for reader in 0..count {
                self.read_spilled_batch(reader).await?;
            }
        }
        Ok(self)
    }

    /// Adds a batch to the merge. Returns the number of bytes that it occupies.
    fn push(&mut self, batch: RecordBatch, reader: Option<usize>) -> Result<usize> {
        let mut bytes = cell_bytes(&batch);
        let timed = Arc::new(TimedBatch { times: self.side.evaluate_times(&batch)?, batch });
        for run in split_into_runs(&self.side.keys, &timed.batch)? {
            let falls = (run.rows.start + 1..run.rows.end).filter(|row| timed.time(*row) < timed.time(row - 1));
            let mut start = run.rows.start;
            for end in falls.chain([run.rows.end]) {
                let key = run.key.clone();
                let ends = reader.filter(|_| end == timed.batch.num_rows());
                bytes += size_of::<SortedRange>() + key.len();
                self.heap.push(Reverse(SortedRange {
                    key,
                    time: timed.time(start),
                    source: Arc::clone(&timed),
                    rows: start..end,
                    refill_reader: ends,
                }));
                start = end;
            }
        }
        Ok(bytes)
    }

    async fn read_spilled_batch(&mut self, reader: usize) -> Result<()> {
        if let Some(batch) = self.readers[reader].try_next().await? {
            self.push(batch, Some(reader))?;
        }
        Ok(())
    }

    /// Writes the remaining rows of the current merge to a spill file.
    async fn spill(&mut self) -> Result<()> {
        let mut file = self.spills.create_in_progress_file("the sort of a join")?;
        while let Some(batch) = self.next().await? {
            file.append_batch(&batch)?;
        }
        self.files.extend(file.finish()?);
        self.reserved.free();
        Ok(())
    }

    /// Returns the next batch of merged rows.
    async fn next(&mut self) -> Result<Option<RecordBatch>> {
        tokio::task::coop::consume_budget().await;
        let mut used = Vec::new();
        let mut numbers = HashMap::new();
        let mut places = Vec::with_capacity(self.rows_max);
        while places.len() < self.rows_max
            && let Some(Reverse(mut least)) = self.heap.pop()
        {
            let number = *numbers.entry(Arc::as_ptr(&least.source).addr()).or_insert_with(|| {
                used.push(Arc::clone(&least.source));
                used.len() - 1
            });
            let until = self.heap.peek().filter(|next| next.0.key == least.key).map(|next| next.0.time);
            let mut rows = least.rows.start..least.rows.end.min(least.rows.start + self.rows_max - places.len());
            rows.end =
                until.and_then(|until| rows.clone().find(|row| least.source.time(*row) > until)).unwrap_or(rows.end);
            least.rows.start = rows.end;
            places.extend(rows.map(|row| (number, row)));
            if !least.rows.is_empty() {
                least.time = least.source.time(least.rows.start);
                self.heap.push(Reverse(least));
            } else if let Some(reader) = least.refill_reader {
                self.read_spilled_batch(reader).await?;
            }
        }
        let batches: Vec<&RecordBatch> = used.iter().map(|timed| &timed.batch).collect();
        Ok((!places.is_empty()).then(|| interleave_record_batch(&batches, &places)).transpose()?)
    }
}
