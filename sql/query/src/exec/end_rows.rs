//! Reads the newest or oldest row of each table by requesting the last or first value of each column from a vgroup.
//!
//! A vgroup with very many tables may return additional rows of a table. These are stored rows and each appears once,
//! so the operators above discard them as they would in a full scan.

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::compute::kernels::cmp::distinct;
use datafusion::arrow::compute::nullif;
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::MemoryConsumer;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use model::aggregate::{Aggregate, AggregateOptions, AggregateRequest, Function, SeriesKey};
use model::scan::{Output, RowsRequest};
use model::{ColumnId, VgroupId};
use serde::{Deserialize, Serialize};

use super::shared_rows::{SharedReads, collect_reserved};
use sql_context::settings::Pushdown;

type Batches = BoxStream<'static, Result<RecordBatch>>;

/// Selects the oldest or the newest row of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SeriesEnd {
    Oldest,
    Newest,
}

impl SeriesEnd {
    /// Maps the aggregate `name`, applied to the timestamp, to the row that it selects: the oldest for `min` and the
    /// newest for `max`.
    pub(crate) fn from_function(name: &str) -> Option<Self> {
        match name {
            "min" => Some(Self::Oldest),
            "max" => Some(Self::Newest),
            _ => None,
        }
    }
}

/// Restricts a scan to the newest or the oldest row of each table.
#[derive(Clone, Debug)]
pub(crate) struct EndRows {
    pub(crate) end: SeriesEnd,
    /// If set, the scans of a query that have this same name share one read of each vgroup, and so see identical rows.
    /// They must have the same columns and predicates.
    pub(crate) shared_as: Option<String>,
}

impl EndRows {
    /// Converts the scan request `rows` into a request for each table's first or last value of every column. Also
    /// returns where each column of `rows.output` is found in the response.
    pub(crate) fn build_request(&self, rows: RowsRequest, pushdown: Pushdown) -> (AggregateRequest, Vec<usize>) {
        let function = if self.end == SeriesEnd::Newest { Function::LastRow } else { Function::First };

        let as_key = |output: &Output| match output {
            Output::Column(_) => None,
            Output::Tag(id) => Some(SeriesKey::Tag(*id)),
            _ => Some(SeriesKey::TableName),
        };
        let mut series: Vec<_> = rows.output.iter().filter_map(as_key).collect();
        // Grouping by any series key makes each table a separate group.
        if series.is_empty() {
            series.push(SeriesKey::TableName);
        }

        let mut aggregates = vec![Aggregate { function, column: ColumnId::KEY }];
        let mut key_count = 0;
        // The response has the keys, followed by a time and a value for each aggregate.
        let locate = |output: &Output| match *output {
            Output::Column(ColumnId::KEY) => series.len() + 1,
            Output::Column(column) => {
                aggregates.push(Aggregate { function, column });
                series.len() + 2 * aggregates.len() - 1
            }
            _ => {
                key_count += 1;
                key_count - 1
            }
        };
        let positions = rows.output.iter().map(locate).collect();

        let Pushdown { statistics, last_cache, .. } = pushdown;
        (
            AggregateRequest {
                rows,
                series,
                windows: None,
                aggregates,
                newest: None,
                statistics,
                options: AggregateOptions::with_last_cache(last_cache),
            },
            positions,
        )
    }

    /// Returns each table's oldest or newest row. `answer` is the vgroup's response to `request`.
    ///
    /// Scans with the same [`Self::shared_as`] share one response. Only the first of them polls its `answer`.
    pub(super) fn read_rows(
        &self,
        mut answer: Batches,
        vgroup: VgroupId,
        request: &AggregateRequest,
        context: &TaskContext,
    ) -> Batches {
        if self.end == SeriesEnd::Oldest {
            let keys = request.series.len();
            answer = answer.map(move |batch| clear_later_values(&batch?, keys)).boxed();
        }
        let Some((name, reads)) = self.shared_as.clone().zip(context.session_config().get_extension::<SharedReads>())
        else {
            return answer;
        };
        let read = reads.find_end_rows(name, vgroup);
        let reserved = MemoryConsumer::new("one row of each table").register(context.memory_pool());
        let batches = async move {
            let (batches, _) = read.get_or_try_init(|| collect_reserved(answer, reserved)).await?;
            Ok::<_, DataFusionError>(futures::stream::iter(batches.clone()).map(Ok))
        };
        futures::stream::once(batches).try_flatten().boxed()
    }
}

/// Reconstructs each table's oldest row from the result of `first` for each column. The batch starts with `keys`
/// grouping columns.
///
/// Where the oldest row has a NULL, `first` returns a value from a later row. Such values are reset to NULL.
fn clear_later_values(batch: &RecordBatch, keys: usize) -> Result<RecordBatch> {
    let mut columns = batch.columns().to_vec();
    for time in (keys + 2..columns.len()).step_by(2) {
        columns[time + 1] = nullif(&columns[time + 1], &distinct(&columns[time], &columns[keys])?)?;
    }
    Ok(RecordBatch::try_new(batch.schema(), columns)?)
}
