//! Merges the two sorted inputs of an ASOF or WINDOW join. It buffers one batch of the preserved side and the matches
//! of one row.
//!
//! Start reading at [`MergeJoinStream::step`].

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, Int64Array, RecordBatch, UInt32Array, new_null_array};
use arrow::compute::{interleave, take_arrays};
use arrow::datatypes::SchemaRef;
use datafusion::common::Result;
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::physical_plan::{ExecutionPlan, SendableRecordBatchStream};
use futures::TryStreamExt;
use model::scan::cell_bytes;

use super::{JoinInput, MatchRange, NearestExec};
use crate::exec::key_runs::{KeyRun, split_into_runs};

/// The read position in one input of the join.
struct Cursor {
    side: JoinInput,
    /// The input stream, or `None` after it has ended.
    input: Option<SendableRecordBatchStream>,
    batch: RecordBatch,
    times: Int64Array,
    /// The unconsumed rows of the current batch, as runs of equal join keys.
    runs: VecDeque<KeyRun>,
}

impl Cursor {
    fn new(side: &JoinInput, input: SendableRecordBatchStream) -> Self {
        let batch = RecordBatch::new_empty(input.schema());
        Self { side: side.clone(), input: Some(input), batch, times: Int64Array::new_null(0), runs: VecDeque::new() }
    }

    /// Advances to the next batch. Returns false at the end of the input.
    async fn read_batch(&mut self) -> Result<bool> {
        while let Some(input) = &mut self.input {
            match input.try_next().await? {
                Some(batch) if batch.num_rows() == 0 => {}
                Some(batch) => {
                    self.times = self.side.evaluate_times(&batch)?;
                    self.runs = split_into_runs(&self.side.keys, &batch)?.into();
                    self.batch = batch;
                    return Ok(true);
                }
                None => self.input = None,
            }
        }
        Ok(false)
    }
}

/// A row of the join's inner input that matches an outer row: its time, the 1-based number of its batch in that input,
/// and its index in the batch.
#[derive(Clone, Copy)]
struct MatchedRow {
    time: i64,
    batch: usize,
    row: usize,
}

/// The step that the caller must take before the merge join can continue: read a batch from the outer (preserved)
/// input, read one from the other input, or emit the full output batch.
enum PauseReason {
    NeedsPreserved,
    NeedsOther,
    OutputFull,
}

/// The execution state of one output partition of the join.
pub(super) struct MergeJoinStream {
    preserved: Cursor,
    other: Cursor,
    match_range: MatchRange,
    /// The encoded join key of the outer row that is being matched.
    key: Box<[u8]>,
    /// The inner rows that match the current outer row, in time order.
    matches: VecDeque<MatchedRow>,
    /// The number of the current outer row's matches that earlier output batches already included.
    emitted: usize,
    /// The batches of the join's inner input that may still contain matches, oldest first.
    buffered: VecDeque<RecordBatch>,
    /// The number of batches of the inner input that have been released from the front of `buffered`.
    dropped: usize,
    reserved: MemoryReservation,
    /// For each row of the output batch being built, the index of its outer row in the current input batch.
    rows: Vec<u32>,
    /// For each row of the output batch being built, its matching inner row as `(batch, row)`. `batch` is a 1-based
    /// index into `buffered`, or 0 if there is no match.
    match_locations: Vec<(usize, usize)>,
    rows_max: usize,
    schema: SchemaRef,
}

impl MergeJoinStream {
    /// Starts executing partition `at` of both inputs of `join`.
    pub(super) fn new(join: &NearestExec, at: usize, context: &Arc<TaskContext>) -> Result<Self> {
        Ok(Self {
            preserved: Cursor::new(&join.sides[0], join.execute_input(&join.sides[0], at, context)?),
            other: Cursor::new(&join.sides[1], join.execute_input(&join.sides[1], at, context)?),
            match_range: join.match_range,
            key: Box::default(),
            matches: VecDeque::new(),
            emitted: 0,
            buffered: VecDeque::new(),
            dropped: 0,
            reserved: MemoryConsumer::new("the window of a join").register(context.memory_pool()),
            rows: Vec::new(),
            match_locations: Vec::new(),
            rows_max: context.session_config().batch_size(),
            schema: join.schema(),
        })
    }

    /// Returns the next batch of joined rows, or `None` after the last one.
    pub(super) async fn next(&mut self) -> Result<Option<RecordBatch>> {
        loop {
            match self.step() {
                PauseReason::NeedsPreserved if self.rows.is_empty() => {
                    if !self.preserved.read_batch().await? {
                        return Ok(None);
                    }
                }
                PauseReason::NeedsOther if self.rows.is_empty() => {
                    if self.other.read_batch().await? {
                        self.buffer_batch()?;
                    }
                }
                _ => {
                    // Wide windows produce many batches without reading any. Yield here, because a query can be
                    // cancelled only while it waits.
                    tokio::task::coop::consume_budget().await;
                    return self.build_output().map(Some);
                }
            }
        }
    }

    /// Matches rows until more input is needed or the output batch is full.
    fn step(&mut self) -> PauseReason {
        while let Some(run) = self.preserved.runs.front() {
            if run.key != self.key {
                self.key.clone_from(&run.key);
                self.matches.clear();
            }
            let mut rows = run.rows.clone();
            let null = run.has_null;
            if let Err(need) = self.match_run(&mut rows, null) {
                self.preserved.runs[0].rows = rows;
                return need;
            }
            self.preserved.runs.pop_front();
        }
        PauseReason::NeedsPreserved
    }

    /// Finds the matches for `rows`, a range of outer rows with the same key. Finished rows are removed from the range.
    /// `null` is true if the key has a NULL and so matches nothing.
    ///
    /// `Err` is a pause, not a failure. The caller must read input or emit output, and then call again.
    fn match_run(&mut self, rows: &mut Range<usize>, null: bool) -> Result<(), PauseReason> {
        let mut found = !null && self.seek_key()?;
        while rows.start < rows.end {
            if self.rows.len() >= self.rows_max {
                return Err(PauseReason::OutputFull);
            }
            if self.preserved.times.is_valid(rows.start) {
                self.update_matches(self.preserved.times.value(rows.start), &mut found)?;
            } else {
                // Rows with a NULL time sort last within their key.
                self.matches.clear();
            }
            if self.matches.is_empty() {
                self.match_locations.push((0, 0));
            }
            let end = self.matches.len().min(self.emitted + self.rows_max - self.rows.len());
            self.match_locations.extend(
                self.matches.range(self.emitted..end).map(|matched| (matched.batch - self.dropped, matched.row)),
            );
            self.rows.resize(self.match_locations.len(), rows.start as u32);
            self.emitted = if end < self.matches.len() { end } else { 0 };
            rows.start += usize::from(self.emitted == 0);
        }
        Ok(())
    }

    /// Advances the join's inner input past all keys smaller than the current outer row's, and returns whether it is
    /// now at an equal key. Returns `Err` if another batch must be read first.
    fn seek_key(&mut self) -> Result<bool, PauseReason> {
        while let Some(run) = self.other.runs.front() {
            match run.key.cmp(&self.key) {
                Ordering::Less => self.other.runs.pop_front(),
                order => return Ok(order.is_eq()),
            };
        }
        if self.other.input.is_some() { Err(PauseReason::NeedsOther) } else { Ok(false) }
    }

    /// Slides `self.matches` forward so that it holds the inner rows that match an outer row at `time`. `found` tracks
    /// whether the inner input has more rows with the current key. Returns `Err` if another batch must be read first.
    fn update_matches(&mut self, time: i64, found: &mut bool) -> Result<(), PauseReason> {
        let (first, last, MatchRange { limit, newest, .. }) =
            (self.match_range.earliest_match(time), self.match_range.latest_match(time), self.match_range);
        while self.matches.pop_front_if(|partner| partner.time < first).is_some() {}
        while *found && (newest || self.matches.len() < limit) {
            let rows = &mut self.other.runs[0].rows;
            let row = rows.start;
            let time = self.other.times.value(rows.start);
            if time > last || self.other.times.is_null(row) {
                break;
            }
            if time >= first {
                self.matches.push_back(MatchedRow { time, batch: self.dropped + self.buffered.len(), row });
            }
            if self.matches.len() > limit {
                self.matches.pop_front();
            }
            rows.start += 1;
            if rows.start == rows.end {
                self.other.runs.pop_front();
                *found = self.seek_key()?;
            }
        }
        Ok(())
    }

    /// Buffers the batch just read from the join's inner input, and releases the older batches that no longer contain a
    /// match.
    fn buffer_batch(&mut self) -> Result<()> {
        let bytes = |batch: &RecordBatch| cell_bytes(batch) + batch.num_rows() * size_of::<MatchedRow>();
        let unused = self.matches.front().map_or(self.buffered.len(), |oldest| oldest.batch - self.dropped - 1);
        self.reserved.shrink(self.buffered.drain(..unused).map(|batch| bytes(&batch)).sum());
        self.dropped += unused;
        self.buffered.push_back(self.other.batch.clone());
        self.reserved.try_grow(bytes(&self.other.batch))
    }

    fn build_output(&mut self) -> Result<RecordBatch> {
        let mut columns = if self.match_range.limit <= 1 {
            self.preserved.batch.slice(self.rows[0] as usize, self.rows.len()).columns().to_vec()
        } else {
            take_arrays(self.preserved.batch.columns(), &UInt32Array::from(self.rows.clone()), None)?
        };
        for (at, column) in self.other.batch.columns().iter().enumerate() {
            let null = new_null_array(column.data_type(), 1);
            let held = self.buffered.iter().map(|batch| batch.column(at).as_ref());
            columns
                .push(interleave(&[null.as_ref()].into_iter().chain(held).collect::<Vec<_>>(), &self.match_locations)?);
        }
        self.rows.clear();
        self.match_locations.clear();
        Ok(RecordBatch::try_new(Arc::clone(&self.schema), columns)?)
    }
}
