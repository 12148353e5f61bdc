//! Reads only the rows of a vgroup that can reach the result of ORDER BY … LIMIT.
//!
//! The vgroup does not know the conditions above the scan. So it is asked for more and more of its best rows, until
//! enough of them match. Each attempt starts afresh, so the rows that are passed on come from one snapshot.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use arrow::array::{ArrayRef, RecordBatch};
use arrow::compute::filter_record_batch;
use datafusion::common::Result;
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExprRef, ScalarFunctionExpr};
use datafusion::physical_plan::SendableRecordBatchStream;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use model::ColumnId;
use model::scan::{Ranking, cell_bytes};
use parking_lot::Mutex;
use sql_functions::pg::NORMALIZE_FLOAT;

use super::ordinals::to_ordinals;

/// The most rows that are ranked. For more, all rows are read.
pub(crate) const RANKED_ROWS_MAX: usize = 1 << 18;
/// The first attempt succeeds if one in so many rows matches.
const ROWS_PER_MATCH: usize = 16;
/// The most bytes of matches that an attempt holds back.
const HELD_BYTES_MAX: usize = 1 << 20;

type Batches = BoxStream<'static, Result<RecordBatch>>;

/// The first sort key and the limit of a sort, and the conditions between it and the scan.
#[derive(Clone)]
pub(crate) struct TopRows {
    pub(crate) ranking: Ranking,
    pub(crate) conditions: Vec<PhysicalExprRef>,
    /// Set if joins lie between the sort and the scan. The operator above them then repeats the scan.
    pub(crate) cutoffs: Option<Arc<Cutoffs>>,
}

/// Records where the vgroups of one ranked scan have stopped.
pub(crate) struct Cutoffs {
    /// The position of the ranked column in the scan's output.
    pub(crate) column: usize,
    /// For each vgroup, the worst score that it has returned, or the least integer while it has omitted no row.
    scores: Mutex<Vec<Arc<AtomicI64>>>,
}

impl Cutoffs {
    pub(crate) fn new(column: usize) -> Arc<Self> {
        Arc::new(Self { column, scores: Mutex::default() })
    }

    /// Returns the score down to which the scan has returned all rows, or `None` if it has omitted none. Forgets it.
    pub(crate) fn take_threshold(&self) -> Option<i64> {
        let scores = std::mem::take(&mut *self.scores.lock());
        scores.iter().map(|score| score.load(Ordering::Acquire)).max().filter(|score| *score > i64::MIN)
    }

    fn observe(&self, batches: Batches, ranking: Ranking) -> Batches {
        let cutoff = Arc::new(AtomicI64::new(i64::MIN));
        self.scores.lock().push(Arc::clone(&cutoff));

        let column = self.column;
        let mut rows = 0;
        let mut worst = i64::MAX;
        let observe_batch = move |batch: Result<RecordBatch>| {
            let batch = batch?;
            rows += batch.num_rows();
            worst = to_scores(batch.column(column), ranking)?.into_iter().fold(worst, i64::min);
            if rows >= ranking.rows {
                cutoff.store(worst, Ordering::Release);
            }
            Ok(batch)
        };
        batches.map(observe_batch).boxed()
    }
}

/// Returns all rows of a stream, or `None` as soon as they have more than `bytes_max`.
pub(crate) async fn collect_few_rows(
    mut stream: SendableRecordBatchStream,
    bytes_max: usize,
) -> Result<Option<Vec<RecordBatch>>> {
    let mut batches = Vec::new();
    let mut bytes = 0;
    while let Some(batch) = stream.try_next().await? {
        bytes += cell_bytes(&batch);
        if bytes > bytes_max {
            return Ok(None);
        }
        batches.push(batch);
    }
    Ok(Some(batches))
}

/// Returns the value that a sort key ranks, without the call that makes -0 equal to 0.
pub(crate) fn unwrap_sort_key(key: &PhysicalExprRef) -> &PhysicalExprRef {
    let normalized = key.downcast_ref::<ScalarFunctionExpr>().filter(|call| call.name() == NORMALIZE_FLOAT);
    normalized.map_or(key, |call| &call.args()[0])
}

/// Returns a *score* for each value, which is the greater the better the value ranks.
pub(crate) fn to_scores(values: &ArrayRef, ranking: Ranking) -> Result<Vec<i64>> {
    let null_score = if ranking.nulls_first { i64::MAX } else { i64::MIN };
    let to_score = |ordinal: i64| if ranking.descending { ordinal } else { !ordinal };
    Ok(to_ordinals(values)?.iter().map(|ordinal| ordinal.map_or(null_score, to_score)).collect())
}

impl TopRows {
    pub(crate) const fn new(ranking: Ranking, conditions: Vec<PhysicalExprRef>) -> Self {
        Self { ranking, conditions, cutoffs: None }
    }

    /// Returns the rows for the sort. `scan` starts a scan of the best rows, or of all. Its output has the ranked
    /// column at `position`.
    pub(super) async fn read(
        self,
        position: Option<usize>,
        scan: impl Fn(Option<Ranking>) -> Batches,
    ) -> Result<Batches> {
        if let Some(cutoffs) = &self.cutoffs {
            return Ok(cutoffs.observe(scan(Some(self.ranking)), self.ranking));
        }
        if self.conditions.is_empty() {
            return Ok(scan(Some(self.ranking)));
        }

        // Conditions on the ranked column usually continue from the previous page, and then most rows match.
        let reads_ranked_column =
            |condition| collect_columns(condition).iter().any(|read| Some(read.index()) == position);
        let usual_rows = self.ranking.rows.max(ROWS_PER_MATCH) * ROWS_PER_MATCH;
        let is_paging = self.conditions.iter().all(reads_ranked_column);
        let mut requested = if is_paging { 2 * self.ranking.rows.max(1) } else { usual_rows };
        'attempts: while requested <= RANKED_ROWS_MAX {
            let mut batches = scan(Some(Ranking { rows: requested, ..self.ranking })).fuse();
            let mut held = Vec::new();
            let mut held_bytes = 0;
            let mut matches = 0;
            let mut rows = 0;
            while matches < self.ranking.rows
                && let Some(batch) = batches.try_next().await?
            {
                rows += batch.num_rows();
                match self.select_matches(batch) {
                    Ok(batch) if rows <= 2 * RANKED_ROWS_MAX && held_bytes <= HELD_BYTES_MAX => {
                        matches += batch.num_rows();
                        held_bytes += cell_bytes(&batch);
                        held.extend((batch.num_rows() > 0).then_some(Ok(batch)));
                    }
                    // The filter above the scan decides whether an error counts.
                    _ => break 'attempts,
                }
            }
            if matches >= self.ranking.rows || rows < requested {
                return Ok(futures::stream::iter(held).chain(batches).boxed());
            }
            // Unlike the newest rows, the greatest values can be in every block.
            if matches == 0 && self.ranking.column != ColumnId::KEY && requested >= usual_rows {
                break;
            }
            requested = usual_rows.max(rows.saturating_mul(4 * self.ranking.rows) / (matches + 1));
        }
        Ok(scan(None))
    }

    fn select_matches(&self, batch: RecordBatch) -> Result<RecordBatch> {
        self.conditions.iter().try_fold(batch, |batch, condition| {
            let holds = condition.evaluate(&batch)?.into_array(batch.num_rows())?;
            Ok(filter_record_batch(&batch, datafusion::common::cast::as_boolean_array(&holds)?)?)
        })
    }
}
