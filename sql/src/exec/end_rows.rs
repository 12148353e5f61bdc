//! Reads the newest or the oldest row of each table, by asking a vgroup for the last or first value of each column.
//!
//! A vgroup with very many tables may return further rows of a table. They are stored rows, and each comes once, so the operators
//! above discard them as they would in a full scan.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::compute::kernels::cmp::distinct;
use datafusion::arrow::compute::nullif;
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::MemoryConsumer;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use model::aggregate::{Aggregate, AggregateRequest, Function, SeriesKey};
use model::scan::{Output, RowsRequest};
use model::{ColumnId, VgroupId};
use parking_lot::Mutex;

use super::once::{Made, collect_reserved};
use crate::settings::Pushdown;

type Batches = BoxStream<'static, Result<RecordBatch>>;

/// An end of a table's rows in the order of time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Oldest,
    Newest,
}

impl End {
    /// Returns the end whose time this aggregate function finds.
    pub(crate) fn of_function(name: &str) -> Option<Self> {
        match name {
            "min" => Some(Self::Oldest),
            "max" => Some(Self::Newest),
            _ => None,
        }
    }
}

/// Restricts a scan to one row of each table.
#[derive(Clone, Debug)]
pub(crate) struct EndRows {
    pub(crate) end: End,
    /// Scans with the same name here have the same columns and conditions, and share one read of each vgroup.
    pub(crate) shared_as: Option<String>,
}

impl EndRows {
    /// Returns the request, and the position of each output of `rows` in its answer.
    pub(crate) fn build_request(&self, rows: RowsRequest, pushdown: Pushdown) -> (AggregateRequest, Vec<usize>) {
        let function = if self.end == End::Newest { Function::LastRow } else { Function::First };
        let as_key = |output: &Output| match output {
            Output::Column(_) => None,
            Output::Tag(id) => Some(SeriesKey::Tag(*id)),
            _ => Some(SeriesKey::TableName),
        };
        let mut series: Vec<_> = rows.output.iter().filter_map(as_key).collect();
        // Any key makes each table a group of its own.
        if series.is_empty() {
            series.push(SeriesKey::TableName);
        }
        let mut aggregates = vec![Aggregate { function, column: ColumnId::KEY }];
        let mut keys = 0;
        // The answer has the keys, and then a time and a value for each aggregate.
        let locate = |output: &Output| match *output {
            Output::Column(ColumnId::KEY) => series.len() + 1,
            Output::Column(column) => {
                aggregates.push(Aggregate { function, column });
                series.len() + 2 * aggregates.len() - 1
            }
            _ => {
                keys += 1;
                keys - 1
            }
        };
        let positions = rows.output.iter().map(locate).collect();
        let Pushdown { statistics, last_cache, .. } = pushdown;
        (AggregateRequest { rows, series, windows: None, aggregates, newest: None, statistics, last_cache }, positions)
    }

    /// Turns a vgroup's answer into rows. If another scan has begun the same read, `answer` is never polled.
    pub(super) fn read_rows(
        &self,
        mut answer: Batches,
        vgroup: VgroupId,
        request: &AggregateRequest,
        context: &TaskContext,
    ) -> Batches {
        if self.end == End::Oldest {
            let keys = request.series.len();
            answer = answer.map(move |batch| clear_later_values(&batch?, keys)).boxed();
        }
        let Some((name, reads)) = self.shared_as.clone().zip(context.session_config().get_extension::<SharedReads>())
        else {
            return answer;
        };
        let read = Arc::clone(reads.0.lock().entry((name, vgroup)).or_default());
        let reserved = MemoryConsumer::new("one row of each table").register(context.memory_pool());
        let batches = async move {
            let (batches, _) = read.get_or_try_init(|| collect_reserved(answer, reserved)).await?;
            Ok::<_, DataFusionError>(futures::stream::iter(batches.clone()).map(Ok))
        };
        futures::stream::once(batches).try_flatten().boxed()
    }
}

/// `first` skips NULLs, so a value with another time than the first row's stands for a NULL in that row.
fn clear_later_values(batch: &RecordBatch, keys: usize) -> Result<RecordBatch> {
    let mut columns = batch.columns().to_vec();
    for time in (keys + 2..columns.len()).step_by(2) {
        columns[time + 1] = nullif(&columns[time + 1], &distinct(&columns[time], &columns[keys])?)?;
    }
    Ok(RecordBatch::try_new(batch.schema(), columns)?)
}

/// The reads that scans share during one run of a plan.
#[derive(Default)]
pub(crate) struct SharedReads(Mutex<HashMap<(String, VgroupId), Made>>);
