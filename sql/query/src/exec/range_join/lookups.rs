//! Reads the inner rows of a range join: with one scan for all outer rows, or with a *lookup* for each of them.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::common::metadata::FieldMetadata;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{DataFusionError, Result, ScalarValue};
use datafusion::execution::TaskContext;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::PhysicalExprRef;
use datafusion::physical_expr::expressions::{BinaryExpr, Column, Literal, in_list, lit};
use datafusion::physical_plan::execution_plan::reset_plan_states;
use datafusion::physical_plan::metrics::Count;
use datafusion::physical_plan::{ExecutionPlan, SendableRecordBatchStream, execute_stream};
use futures::{StreamExt, TryStreamExt};
use model::scan::Ranking;
use sql_context::error::to_datafusion;

use super::intervals::Entry;
use super::matcher::{InnerRows, OuterRows};
use super::{MatchColumns, Plan, RangeJoin};
use crate::exec::key_sets::KEYS_MAX;
use crate::exec::scan::VgroupScanExec;
use crate::exec::top_rows::{TopRows, collect_few_rows};
use crate::exec::vgroup_read::fetch_statistics;
use crate::tree::Tree;

/// A lookup takes about as long as scanning and joining this many rows.
const ROWS_PER_LOOKUP: f64 = 2000.0;
/// So few lookups are never slow, whatever the size of the table.
const FREE_LOOKUPS_MAX: usize = 4;
/// One scan is better if the intervals cover more than this share of what it would read.
const COVERED_SHARE_MAX: f64 = 0.25;
/// A scan that is tried in place of lookups may return this much for each of them, and at most this in all.
const TRIAL_BYTES_PER_LOOKUP: usize = 16 << 10;
const TRIAL_BYTES_MAX: usize = 4 << 20;
/// The number of lookups that are under way at a time.
const CONCURRENT_LOOKUPS: usize = 4;

/// The condition of a join, in terms of the columns of the scan on its right side.
pub(crate) struct ScanAccess {
    pub(crate) columns: MatchColumns,
    /// The AND terms of the whole condition and of the filters above the scan. The columns of the outer row follow
    /// those of the scan. `None` if the values of one row would not let the scan skip much.
    pub(crate) row_conditions: Option<Vec<PhysicalExprRef>>,
    /// Set if only the best partners of each outer row are needed.
    pub(crate) ranking: Option<Ranking>,
}

impl ScanAccess {
    const fn has_both_bounds(&self) -> bool {
        self.columns.lower.is_some() && self.columns.upper.is_some()
    }
}

/// Starts to read those rows of `input` that `outer` needs. `lookups` counts the lookups.
pub(super) async fn read_inner_rows(
    input: Plan,
    join: &Arc<RangeJoin>,
    outer: &Arc<OuterRows>,
    lookups: Count,
    context: Arc<TaskContext>,
) -> Result<InnerRows> {
    let without_partner = |rows: SendableRecordBatchStream| rows.map_ok(|batch| (None, batch)).boxed();
    let Some((access, scan)) = join.access.as_ref().zip(find_scan(&input)) else {
        return execute_stream(input, context).map(without_partner);
    };
    if outer.index.entries().is_empty() {
        return Ok(futures::stream::empty().boxed());
    }

    let scan_for_all = || {
        let narrowed = scan.with_late_conditions(cover_outer_rows(outer, &join.left, &access.columns, &scan)?);
        execute_stream(reset_plan_states(replace_scan(Arc::clone(&input), narrowed)?)?, Arc::clone(&context))
    };
    let conditions = match &access.row_conditions {
        Some(conditions) if prefers_lookups(outer, access, &scan).await? => conditions.clone(),
        _ => return scan_for_all().map(without_partner),
    };

    // Ranking pays only in long intervals, and statistics do not tell how many rows the scan's conditions leave. So
    // where one scan would read little else, try it for about as long as the lookups would take.
    let lookup_count = outer.index.entries().len();
    if lookup_count > FREE_LOOKUPS_MAX && covers_much(outer, access) {
        let bytes_max = (lookup_count * TRIAL_BYTES_PER_LOOKUP).min(TRIAL_BYTES_MAX);
        if let Some(batches) = collect_few_rows(scan_for_all()?, bytes_max).await? {
            return Ok(futures::stream::iter(batches).map(|batch| Ok((None, batch))).boxed());
        }
    }

    let ranking = access.ranking;
    let entries = outer.index.entries().to_vec();
    let outer = Arc::clone(outer);
    let look_up = move |entry: Entry| {
        lookups.add(1);
        let rows = narrow_to_row(&scan, &conditions, ranking, &outer.batch, entry.row)
            .and_then(|scan| reset_plan_states(replace_scan(Arc::clone(&input), scan)?))
            .and_then(|plan| execute_stream(plan, Arc::clone(&context)));
        // Waiting for the first batch is what the concurrent lookups share.
        async move {
            let mut rows = rows?.fuse();
            let first = rows.next().await;
            Ok::<_, DataFusionError>(futures::stream::iter(first).chain(rows).map_ok(move |batch| (Some(entry), batch)))
        }
    };
    Ok(futures::stream::iter(entries).map(look_up).buffered(CONCURRENT_LOOKUPS).try_flatten().boxed())
}

/// Returns whether a lookup for each outer row is cheaper than one scan.
async fn prefers_lookups(outer: &OuterRows, access: &ScanAccess, scan: &VgroupScanExec) -> Result<bool> {
    let entries = outer.index.entries();
    if entries.len() <= FREE_LOOKUPS_MAX {
        return Ok(true);
    }
    if access.ranking.is_none() && covers_much(outer, access) {
        return Ok(false);
    }

    let mut scanned_rows = 0.0;
    for (vgroup, request) in scan.unlimited_requests().unwrap_or_default() {
        let statistics = fetch_statistics(scan.plane().as_ref(), vgroup, Arc::clone(&request.relation), request.range);
        scanned_rows += statistics.await.map_err(to_datafusion)?.1 as f64;
    }
    // Without both bounds, each scanned row is also paired with the outer rows of its key.
    let rows_per_key = entries.len() as f64 / outer.index.count_groups() as f64;
    let scan_cost = scanned_rows * if access.has_both_bounds() { 1.0 } else { rows_per_key };
    Ok(entries.len() as f64 * ROWS_PER_LOOKUP < scan_cost)
}

/// Returns whether the intervals cover much of what one scan would read.
fn covers_much(outer: &OuterRows, access: &ScanAccess) -> bool {
    access.has_both_bounds() && measure_covered_share(outer) > COVERED_SHARE_MAX
}

/// Returns the share of the keys and the range of all outer rows that their intervals cover.
fn measure_covered_share(outer: &OuterRows) -> f64 {
    let intervals =
        || outer.index.entries().iter().map(|entry| (entry.interval.lower as f64, entry.interval.upper as f64));
    let least = intervals().map(|(lower, _)| lower).fold(f64::MAX, f64::min);
    let greatest = intervals().map(|(_, upper)| upper).fold(f64::MIN, f64::max);
    let covered: f64 = intervals().map(|(lower, upper)| (upper - lower).max(0.0)).sum();
    covered / ((greatest - least).max(1.0) * outer.index.count_groups() as f64)
}

/// Returns conditions on the scan that the partners of all outer rows satisfy: the list of keys, and the widest bounds.
fn cover_outer_rows(
    outer: &OuterRows,
    outer_columns: &MatchColumns,
    scan_columns: &MatchColumns,
    scan: &VgroupScanExec,
) -> Result<Vec<PhysicalExprRef>> {
    let entries = outer.index.entries();
    let evaluate = |expr: &PhysicalExprRef, entry: &Entry| {
        let value = expr.evaluate(&outer.batch.slice(entry.row as usize, 1))?.into_array(1)?;
        ScalarValue::try_from_array(&value, 0).map(lit)
    };

    let mut conditions = Vec::new();
    if outer.index.count_groups() <= KEYS_MAX {
        for (outer_key, scan_key) in outer_columns.keys.iter().zip(&scan_columns.keys) {
            let groups = entries.chunk_by(|entry, other| entry.group == other.group);
            let keys = groups.map(|group| evaluate(outer_key, &group[0])).collect::<Result<_>>()?;
            conditions.push(in_list(Arc::clone(scan_key), keys, &false, &scan.schema())?);
        }
    }

    let first = entries.iter().min_by_key(|entry| entry.interval.lower).filter(|entry| entry.interval.lower > i64::MIN);
    let last = entries.iter().max_by_key(|entry| entry.interval.upper).filter(|entry| entry.interval.upper < i64::MAX);
    let bounds = [
        (&scan_columns.upper, Operator::GtEq, &outer_columns.lower, first),
        (&scan_columns.lower, Operator::LtEq, &outer_columns.upper, last),
    ];
    for bound in bounds {
        if let (Some(column), op, Some(limit), Some(entry)) = bound {
            conditions.push(Arc::new(BinaryExpr::new(Arc::clone(column), op, evaluate(limit, entry)?)));
        }
    }
    Ok(conditions)
}

/// Returns the scan for the partners of one outer row, whose values become literals in `conditions`.
fn narrow_to_row(
    scan: &VgroupScanExec,
    conditions: &[PhysicalExprRef],
    ranking: Option<Ranking>,
    outer: &RecordBatch,
    row: u32,
) -> Result<Option<VgroupScanExec>> {
    let scan_columns = scan.schema().fields().len();
    let bind_column = |expr: PhysicalExprRef| {
        let position = expr.downcast_ref::<Column>().and_then(|column| column.index().checked_sub(scan_columns));
        let Some(position) = position else { return Ok(Transformed::no(expr)) };
        let value = ScalarValue::try_from_array(outer.column(position), row as usize)?;
        let metadata = FieldMetadata::from(outer.schema_ref().field(position));
        Ok(Transformed::yes(Arc::new(Literal::new_with_metadata(value, Some(metadata))) as PhysicalExprRef))
    };
    let bind = |condition: &PhysicalExprRef| Arc::clone(condition).transform_up(bind_column).data();
    let conditions = conditions.iter().map(bind).collect::<Result<Vec<_>>>()?;

    let top_rows = ranking.map(|ranking| TopRows::new(ranking, conditions.clone()));
    Ok(scan.with_late_conditions(conditions).map(|scan| scan.with_top_rows(top_rows)))
}

/// Returns the leaf of a chain of operators, if it is a scan.
fn find_scan(plan: &Plan) -> Option<VgroupScanExec> {
    match plan.children()[..] {
        [input] => find_scan(input),
        _ => plan.downcast_ref().cloned(),
    }
}

/// Replaces the leaf of a chain of operators, if there is a new one.
fn replace_scan(plan: Plan, mut scan: Option<VgroupScanExec>) -> Result<Plan> {
    // The first node that is visited is the leaf.
    plan.transform_up(|node| {
        Ok(scan.take().map_or(Transformed::no(node), |scan| Transformed::yes(Arc::new(scan) as Plan)))
    })
    .data()
}
