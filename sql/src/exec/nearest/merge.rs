//! The merge of two sorted sides. It holds a batch of the kept side, and the partners of one row. Start reading at [`Merge::step`].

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

/// A place in the rows of one side.
struct Cursor {
    side: Side,
    /// None behind its end.
    input: Option<SendableRecordBatchStream>,
    batch: RecordBatch,
    times: Int64Array,
    /// What is left of the batch.
    runs: VecDeque<Run>,
}

impl Cursor {
    fn new(side: &Side, input: SendableRecordBatchStream) -> Self {
        let batch = RecordBatch::new_empty(input.schema());
        Self { side: side.clone(), input: Some(input), batch, times: Int64Array::new_null(0), runs: VecDeque::new() }
    }

    /// Goes to the next batch; false if there is none.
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

/// A row of the other side; its batch is counted from 1.
#[derive(Clone, Copy)]
struct Partner {
    time: i64,
    batch: usize,
    row: usize,
}

/// What the merge cannot go on without.
enum Need {
    Kept,
    Other,
    Room,
}

/// One thread of the operator at work.
pub(super) struct Merge {
    kept: Cursor,
    other: Cursor,
    reach: Reach,
    /// The key of the last kept row, its partners by time, and how many of these the current row has been given.
    key: Box<[u8]>,
    partners: VecDeque<Partner>,
    given: usize,
    /// The batches that partners are in, and how many came before these.
    held: VecDeque<RecordBatch>,
    dropped: usize,
    reserved: MemoryReservation,
    /// The next output: rows of the kept batch, and places in `held`, counted from 1; 0 for no partner.
    rows: Vec<u32>,
    places: Vec<(usize, usize)>,
    rows_max: usize,
    schema: SchemaRef,
}

impl Merge {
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
                    // Wide windows make many batches without reading any, and a query is stopped only where it waits.
                    tokio::task::coop::consume_budget().await;
                    return self.output().map(Some);
                }
            }
        }
    }

    /// Pairs rows for as long as it can.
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

    /// Pairs kept rows of one key; `rows` is what is left of them.
    fn pair(&mut self, rows: &mut Range<usize>, null: bool) -> Result<(), Need> {
        let mut found = !null && self.seek()?;
        while rows.start < rows.end {
            if self.rows.len() >= self.rows_max {
                return Err(Need::Room);
            }
            if self.kept.times.is_valid(rows.start) {
                self.slide(self.kept.times.value(rows.start), &mut found)?;
            } else {
                // Such rows are the last ones of their key.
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

    /// Passes over lesser keys of the other side. Whether its next row has the current one.
    fn seek(&mut self) -> Result<bool, Need> {
        while let Some(run) = self.other.runs.front() {
            match run.key.cmp(&self.key) {
                Ordering::Less => self.other.runs.pop_front(),
                order => return Ok(order.is_eq()),
            };
        }
        if self.other.input.is_some() { Err(Need::Other) } else { Ok(false) }
    }

    /// Makes `partners` those of a row at `time`. `found` is what [`Self::seek`] says.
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

    /// Keeps the new batch of the other side, and lets those go that have no partner in them.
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
