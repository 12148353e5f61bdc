//! A runner without SQL that sums a table by tag and window, and a cluster client that delays and loses its writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arrow::array::Float64Array;
use futures::TryStreamExt;
use futures::future::BoxFuture;
use model::scan::{Output, ScanRequest};
use model::schema::Relation;
use model::stream::Stream;
use model::watch::{SliceLimits, StreamClaim, TableChange};
use model::write::{Change, Outcome, Tables, WriteBatch};
use model::{DataPlane, Result, TimeRange, Value, error};

use super::system;
use crate::tests::dnode::{START, full_scan_request, rows, tuples};

pub(super) const WINDOW_MS: i64 = 2000;
/// The longest that a write of a runner is under way.
pub(super) const DELAY_MS_MAX: u64 = 900;

/// Returns the sums of a super table for each tag and window. For the target, these are just its rows.
pub(super) async fn read_sums(plane: &dyn DataPlane, table: &Arc<Relation>) -> Result<BTreeMap<(String, i64), f64>> {
    let catalog = plane.catalog();
    let mut request = full_scan_request(table);
    let mut sums = BTreeMap::new();
    if let ScanRequest::Rows(rows) = &mut request {
        rows.output[0] = Output::Tag(table.tags[0].id);
    }
    for vgroup in &catalog.relation(table.suid).expect("it is never dropped").0.vgroups {
        let batches: Vec<_> = plane.scan(*vgroup, request.clone()).await?.try_collect().await?;
        for (tag, key, value) in batches.iter().flat_map(tuples) {
            *sums.entry((tag, key - key % WINDOW_MS)).or_default() += value;
        }
    }
    Ok(sums)
}

async fn pause(most_ms: u64) {
    tokio::time::sleep(Duration::from_millis(rand::random_range(most_ms / 10..most_ms))).await;
}

/// Runs the cluster's stream, whether or not another runner does.
pub(super) async fn keep_running(inner: Arc<dyn DataPlane>, is_unreliable: Arc<AtomicBool>) {
    let plane: Arc<dyn DataPlane> = Arc::new(UnreliablePlane { inner, is_unreliable });
    loop {
        let stream = plane.catalog().streams().remove(0);
        if let Ok(mut claim) = StreamClaim::acquire(&plane, &stream, system::epoch_ms()).await {
            while run_round(&*plane, &stream, &mut claim).await.is_ok() {
                pause(120).await;
            }
        }
        pause(2_500).await;
    }
}

async fn run_round(plane: &dyn DataPlane, stream: &Stream, claim: &mut StreamClaim) -> Result<()> {
    let catalog = plane.catalog();
    stream.check_current(&catalog)?;
    let rows_max = if rand::random_ratio(1, 4) { 2 } else { u64::MAX };
    let limits =
        SliceLimits { due: TimeRange::ALL, rows: rows_max, reads_all_tables: true, is_newest_first: rand::random() };
    let Some(backlog) = claim.poll(limits).await? else { return Ok(()) };
    let changes = claim.take(&backlog).await?;
    let wanted = read_sums(plane, stream.source(&catalog)?.1).await?;
    let stored = read_sums(plane, &stream.target).await?;
    for id in wanted.keys().chain(stored.keys()).collect::<BTreeSet<_>>() {
        if wanted.get(id) != stored.get(id) && changes.iter().any(|change| affects(change, id)) {
            claim.write(store_sum(&stream.target, id, wanted.get(id))).await?;
        }
    }
    claim.confirm(&backlog).await
}

fn affects(change: &TableChange, (tag, start): &(String, i64)) -> bool {
    let window = TimeRange { min: *start, max: start + WINDOW_MS - 1 };
    (change.name.is_none() || change.tags[0].1 == Value::Text(tag.clone()))
        && change.ranges.iter().any(|range| range.overlaps(window))
}

fn store_sum(target: &Relation, (tag, start): &(String, i64), sum: Option<&f64>) -> Change {
    let name = format!("sum_{tag}");
    match (sum, rows(target, &[tag], (start - START) / 1000, 1)) {
        (Some(sum), Change::Rows(mut row)) => {
            row.tables[0].name = name.into();
            row.columns[0].values = Arc::new(Float64Array::from(vec![*sum]));
            Change::Rows(row)
        }
        _ => Change::DeleteRange {
            suid: target.suid,
            tables: Tables::Named(vec![name]),
            range: TimeRange { min: *start, max: *start },
        },
    }
}

/// Delays some writes. Others end with an unknown outcome, and then arrive late or never.
struct UnreliablePlane {
    inner: Arc<dyn DataPlane>,
    is_unreliable: Arc<AtomicBool>,
}

impl DataPlane for UnreliablePlane {
    fn inner(&self) -> Option<&dyn DataPlane> {
        Some(&*self.inner)
    }

    fn write(&self, batch: WriteBatch) -> BoxFuture<'_, Result<Outcome>> {
        Box::pin(async move {
            let has_results = !matches!(batch.changes.last(), Some(Change::Watch(_)));
            if !self.is_unreliable.load(Ordering::Relaxed) || !rand::random_bool(if has_results { 0.6 } else { 0.04 }) {
                return self.inner.write(batch).await;
            }
            let inner = Arc::clone(&self.inner);
            let delayed = tokio::spawn(async move {
                pause(DELAY_MS_MAX).await;
                inner.write(batch).await
            });
            match rand::random_range(0..5) {
                0 => delayed.abort(),
                1 | 2 => {}
                _ => return delayed.await.map_err(model::Error::internal)?,
            }
            Err(error!(StatementCompletionUnknown, "the answer was lost"))
        })
    }
}
