//! Tells a scan about the sort and the limit above it.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::sorts::sort::SortExec;
use model::ColumnId;
use model::scan::{Output, Ranking, ScanRequest, ValueTest};

use super::input::ScanInput;
use crate::exec::scan::VgroupScanExec;
use crate::exec::top_rows::{RANKED_ROWS_MAX, TopRows, unwrap_sort_key};
use crate::plan::origin::replace_scan;

/// Returns the input of `sort`, with a scan that omits rows beyond the limit if possible.
pub(super) fn push_down_limit(sort: &SortExec, input: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    match ScanInput::find(&input).and_then(|found| limit_scan(sort, &found)) {
        Some(scan) => replace_scan(&input, scan),
        None => Ok(input),
    }
}

fn limit_scan(sort: &SortExec, input: &ScanInput<'_>) -> Option<VgroupScanExec> {
    let scan = input.scan;
    let first = sort.expr().first();
    let limit = sort.fetch()?;
    let key = input.inline(&first.expr)?;
    let key: &Column = unwrap_sort_key(&key).downcast_ref()?;
    let (Output::Column(column), ScanRequest::Rows(rows)) = (scan.output(key.index())?, &scan.requests().first()?.1)
    else {
        return None;
    };

    let descending = first.options.descending;
    let conditions = input.other_conditions.clone();
    let is_useful = match column {
        ColumnId::KEY if sort.expr().len() == 1 && conditions.is_empty() => {
            return scan.with_time_order(descending, Some(limit));
        }
        ColumnId::KEY => true,
        // Filters skip blocks too, and probably more of them.
        _ if Ranking::supports(rows.relation.column_by_id(column)?.data_type) => rows.filters.is_empty(),
        // Only an index can rank text. It starts at the filters' bounds, which must cover most of the conditions.
        _ => {
            rows.relation.has_ordered_index(column)
                && rows.filters.iter().all(|filter| filter.column == column && filter.test == ValueTest::Range)
                && (conditions.is_empty() || !rows.filters.is_empty())
        }
    };

    let ranking = Ranking { column, descending, nulls_first: first.options.nulls_first, rows: limit };
    (is_useful && rows.limit.is_none() && limit <= RANKED_ROWS_MAX)
        .then(|| scan.with_top_rows(Some(TopRows::new(ranking, conditions))))
}
