//! Merges the two sorted inputs of an ASOF or WINDOW join. It buffers one batch of the preserved side and the matches
//! of one row.
//!
//! Start reading at [`Merge::step`].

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

use super::{NearestExec, Reach, Side};
use crate::exec::runs::{Run, runs};

/// The read position in one input of the join.
struct Cursor {
    side: Side,
    /// The input stream, or `None` after it has ended.
    input: Option<SendableRecordBatchStream>,
    batch: RecordBatch,
    times: Int64Array,
    /// The unconsumed rows of the current batch, as runs of equal join keys.
    runs: VecDeque<Run>,
}

impl Cursor {
    fn new(side: &Side, input: SendableRecordBatchStream) -> Self {
        let batch = RecordBatch::new_empty(input.schema());
        Self { side: side.clone(), input: Some(input), batch, times: Int64Array::new_null(0), runs: VecDeque::new() }
    }

    /// Advances to the next batch. Returns false at the end of the input.
    async fn read(&mut self) -> Result<bool> {
        while let Some(input) = &mut self.input {
            match input.try_next().await? {
                Some(batch) if batch.num_rows() == 0 => {}
                Some(batch) => {
                    self.times = self.side.times(&batch)?;
                    self.runs = runs(&self.side.keys, &batch)?.into();
                    self.batch = batch;
                    return Ok(true);
                }
                None => self.input = None,
            }
        }
        Ok(false)
    }
}

/// The time and location of a matching row in the join's non-preserved input. Batch numbers start at 1.
#[derive(Clone, Copy)]
struct Partner {
    time: i64,
    batch: usize,
    row: usize,
}

/// The reason why the merge has paused: it needs a batch from one of the sides, or its output batch is full.
enum Need {
    Kept,
    Other,
    Room,
}

/// The execution state of one output partition of the join.
pub(super) struct Merge {
    kept: Cursor,
    other: Cursor,
    reach: Reach,
    /// The key of the last preserved row, its matches in time order, and the number of matches already output for the
    /// current row.
    key: Box<[u8]>,
    partners: VecDeque<Partner>,
    given: usize,
    /// The batches that contain the current matches, and the number of earlier batches that were released.
    held: VecDeque<RecordBatch>,
    dropped: usize,
    reserved: MemoryReservation,
    /// The next output batch: rows of the preserved batch, and the locations of their matches in `held`. Batch numbers
    /// start at 1, and 0 means no match.
    rows: Vec<u32>,
    places: Vec<(usize, usize)>,
    rows_max: usize,
    schema: SchemaRef,
}

impl Merge {
    /// Starts executing partition `at` of both inputs of `join`.
    pub(super) fn new(join: &NearestExec, at: usize, context: &Arc<TaskContext>) -> Result<Self> {
        Ok(Self {
            kept: Cursor::new(&join.sides[0], join.rows(&join.sides[0], at, context)?),
            other: Cursor::new(&join.sides[1], join.rows(&join.sides[1], at, context)?),
            reach: join.reach,
            key: Box::default(),
            partners: VecDeque::new(),
            given: 0,
            held: VecDeque::new(),
            dropped: 0,
            reserved: MemoryConsumer::new("the window of a join").register(context.memory_pool()),
            rows: Vec::new(),
            places: Vec::new(),
            rows_max: context.session_config().batch_size(),
            schema: join.schema(),
        })
    }

    /// Returns the next batch of joined rows, or `None` after the last one.
    pub(super) async fn next(&mut self) -> Result<Option<RecordBatch>> {
        loop {
            match self.step() {
                Need::Kept if self.rows.is_empty() => {
                    if !self.kept.read().await? {
                        return Ok(None);
                    }
                }
                Need::Other if self.rows.is_empty() => {
                    if self.other.read().await? {
                        self.hold()?;
                    }
                }
                _ => {
                    // Wide windows produce many batches without reading any. Yield here, because a query can be
                    // cancelled only while it waits.
                    tokio::task::coop::consume_budget().await;
                    return self.output().map(Some);
                }
            }
        }
    }

    /// Matches rows until more input is needed or the output batch is full.
    fn step(&mut self) -> Need {
        while let Some(run) = self.kept.runs.front() {
            if run.key != self.key {
                self.key.clone_from(&run.key);
                self.partners.clear();
            }
            let (mut rows, null) = (run.rows.clone(), run.null);
            if let Err(need) = self.pair(&mut rows, null) {
                self.kept.runs[0].rows = rows;
                return need;
            }
            self.kept.runs.pop_front();
        }
        Need::Kept
    }

    /// Matches the preserved rows of one key. `rows` is advanced past the rows that are finished.
    fn pair(&mut self, rows: &mut Range<usize>, null: bool) -> Result<(), Need> {
        let mut found = !null && self.seek()?;
        while rows.start < rows.end {
            if self.rows.len() >= self.rows_max {
                return Err(Need::Room);
            }
            if self.kept.times.is_valid(rows.start) {
                self.slide(self.kept.times.value(rows.start), &mut found)?;
            } else {
                // Rows with a NULL time sort last within their key.
                self.partners.clear();
            }
            if self.partners.is_empty() {
                self.places.push((0, 0));
            }
            let end = self.partners.len().min(self.given + self.rows_max - self.rows.len());
            self.places.extend(self.partners.range(self.given..end).map(|of| (of.batch - self.dropped, of.row)));
            self.rows.resize(self.places.len(), rows.start as u32);
            self.given = if end < self.partners.len() { end } else { 0 };
            rows.start += usize::from(self.given == 0);
        }
        Ok(())
    }

    /// Skips smaller keys on the other side. Returns whether its next row has the current key.
    fn seek(&mut self) -> Result<bool, Need> {
        while let Some(run) = self.other.runs.front() {
            match run.key.cmp(&self.key) {
                Ordering::Less => self.other.runs.pop_front(),
                order => return Ok(order.is_eq()),
            };
        }
        if self.other.input.is_some() { Err(Need::Other) } else { Ok(false) }
    }

    /// Updates `partners` to the matches of a row at `time`. `found` is the latest result of [`Self::seek`].
    fn slide(&mut self, time: i64, found: &mut bool) -> Result<(), Need> {
        let (first, last, Reach { limit, newest, .. }) = (self.reach.first(time), self.reach.last(time), self.reach);
        while self.partners.pop_front_if(|partner| partner.time < first).is_some() {}
        while *found && (newest || self.partners.len() < limit) {
            let rows = &mut self.other.runs[0].rows;
            let (row, time) = (rows.start, self.other.times.value(rows.start));
            if time > last || self.other.times.is_null(row) {
                break;
            }
            if time >= first {
                self.partners.push_back(Partner { time, batch: self.dropped + self.held.len(), row });
            }
            if self.partners.len() > limit {
                self.partners.pop_front();
            }
            rows.start += 1;
            if rows.start == rows.end {
                self.other.runs.pop_front();
                *found = self.seek()?;
            }
        }
        Ok(())
    }

    /// Retains the new batch of the other side, and releases the batches that no longer contain a match.
    fn hold(&mut self) -> Result<()> {
        let bytes = |batch: &RecordBatch| cell_bytes(batch) + batch.num_rows() * size_of::<Partner>();
        let unused = self.partners.front().map_or(self.held.len(), |oldest| oldest.batch - self.dropped - 1);
        self.reserved.shrink(self.held.drain(..unused).map(|batch| bytes(&batch)).sum());
        self.dropped += unused;
        self.held.push_back(self.other.batch.clone());
        self.reserved.try_grow(bytes(&self.other.batch))
    }

    fn output(&mut self) -> Result<RecordBatch> {
        let mut columns = if self.reach.limit <= 1 {
            self.kept.batch.slice(self.rows[0] as usize, self.rows.len()).columns().to_vec()
        } else {
            take_arrays(self.kept.batch.columns(), &UInt32Array::from(self.rows.clone()), None)?
        };
        for (at, column) in self.other.batch.columns().iter().enumerate() {
            let null = new_null_array(column.data_type(), 1);
            let held = self.held.iter().map(|batch| batch.column(at).as_ref());
            columns.push(interleave(&[null.as_ref()].into_iter().chain(held).collect::<Vec<_>>(), &self.places)?);
        }
        self.rows.clear();
        self.places.clear();
        Ok(RecordBatch::try_new(Arc::clone(&self.schema), columns)?)
    }
}
