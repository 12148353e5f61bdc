//! Reads from a vgroup on behalf of the leaf operators, and collects the statistics that EXPLAIN ANALYZE reports per
//! dnode.

use std::sync::Arc;
use std::time::{Duration, Instant};

use datafusion::arrow::array::{AsArray, RecordBatch};
use datafusion::arrow::datatypes::Int64Type;
use datafusion::common::{DataFusionError, Result};
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, MetricBuilder, MetricValue, MetricsSet};
use futures::{Stream, StreamExt, TryStreamExt};
use model::scan::{ScanRequest, StatisticsRequest};
use model::schema::Relation;
use model::{DataPlane, TimeRange, VgroupId};

use sql_context::error::to_datafusion;

/// The name of the operator metric for the bytes read from a vgroup.
const BYTES_METRIC: &str = "bytes_read";
/// The name of the operator metric for the time spent waiting for a vgroup.
const WAIT_METRIC: &str = "waited";

/// Streams the response of a vgroup as partition `partition` of a leaf operator. Records the bytes read and the time
/// spent waiting.
/// The request is computed when the first batch is polled. If it is `None`, nothing is read.
pub(super) fn read_vgroup(
    plane: Arc<dyn DataPlane>,
    vgroup: VgroupId,
    request: impl Future<Output = Result<Option<ScanRequest>>> + Send + 'static,
    metrics: &ExecutionPlanMetricsSet,
    partition: usize,
) -> impl Stream<Item = Result<RecordBatch>> + Send + 'static {
    let bytes = MetricBuilder::new(metrics).counter(BYTES_METRIC, partition);
    let waited = MetricBuilder::new(metrics).subset_time(WAIT_METRIC, partition);
    // EXPLAIN shows this as the time of the operator, whose work the vgroup does.
    let elapsed = MetricBuilder::new(metrics).elapsed_compute(partition);
    let start_scan = async move {
        let Some(request) = request.await? else { return Ok(futures::stream::empty().boxed()) };
        let batches = plane.scan(vgroup, request).await.map_err(to_datafusion)?;
        Ok::<_, DataFusionError>(batches.map_err(to_datafusion).boxed())
    };
    let batches = futures::stream::once(start_scan).try_flatten().boxed();
    futures::stream::unfold((batches, bytes, [waited, elapsed]), |(mut batches, bytes, times)| async move {
        let since = Instant::now();
        let batch = batches.next().await;
        let duration = since.elapsed();
        times.iter().for_each(|time| time.add_duration(duration));
        let batch = batch?;
        bytes.add(batch.as_ref().map_or(0, model::scan::cell_bytes));
        Some((batch, (batches, bytes, times)))
    })
}

/// Statistics of the data that a leaf operator has read from one vgroup.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReadStats {
    pub(crate) rows: usize,
    pub(crate) bytes: usize,
    pub(crate) waited: Duration,
}

/// Extracts the read statistics for each of `vgroups` from the metrics of a leaf operator.
pub(crate) fn collect_read_stats(vgroups: &[VgroupId], metrics: &MetricsSet) -> Vec<(VgroupId, ReadStats)> {
    let mut totals: Vec<(VgroupId, ReadStats)> = vgroups.iter().map(|vgroup| (*vgroup, ReadStats::default())).collect();
    for metric in metrics.iter() {
        let Some((_, stats)) = metric.partition().and_then(|partition| totals.get_mut(partition)) else { continue };
        match metric.value() {
            MetricValue::OutputRows(count) => stats.rows += count.value(),
            MetricValue::Count { name, count } if name == BYTES_METRIC => stats.bytes += count.value(),
            MetricValue::Time { name, time } if name == WAIT_METRIC => {
                stats.waited += Duration::from_nanos(time.value() as u64)
            }
            _ => {}
        }
    }
    totals
}

/// Returns the number of a relation's tables in one vgroup, and an estimate of their rows in `range`.
pub(crate) async fn fetch_statistics(
    plane: &dyn DataPlane,
    vgroup: VgroupId,
    relation: Arc<Relation>,
    range: TimeRange,
) -> model::Result<(usize, usize)> {
    let mut batches = plane.scan(vgroup, ScanRequest::Statistics(StatisticsRequest { relation, range })).await?;
    let counts = batches.try_next().await?.ok_or_else(|| model::Error::internal("a vgroup sent no statistics"))?;
    let count = |at: usize| counts.column(at).as_primitive::<Int64Type>().value(0) as usize;
    Ok((count(0), count(1)))
}
