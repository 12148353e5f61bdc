//! Finds runs of adjacent rows that have equal keys in a batch.

use std::ops::Range;
use std::sync::Arc;

use super::memoized::MemoizedExpr;
use arrow::array::{Array, ArrayRef, RecordBatch, UInt32Array};
use arrow::compute::{SortOptions, take_arrays};
use arrow::datatypes::Int64Type;
use arrow::row::{RowConverter, SortField};
use datafusion::common::Result;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{PhysicalExpr, PhysicalSortExpr};
use sql_functions::equal_runs::add_changes;
use sql_functions::to_numbers;

/// The sort order for join and partition keys: ascending, with NULLs last. It is used both to sort an operator's input
/// and to encode keys as bytes, so that the two agree.
const ASCENDING: SortOptions = SortOptions { descending: false, nulls_first: false };

/// Adjacent rows of one batch that have the same key.
pub(super) struct KeyRun {
    pub(super) rows: Range<usize>,
    /// The key, encoded so that the bytes sort in key order.
    pub(super) key: Box<[u8]>,
    /// Whether any column of the key is NULL.
    pub(super) has_null: bool,
}

/// Returns a sort expression for `key`: ascending, with NULLs last.
pub(super) fn ascending(key: &Arc<dyn PhysicalExpr>) -> PhysicalSortExpr {
    PhysicalSortExpr::new(Arc::clone(key), ASCENDING)
}

/// Evaluates each expression on `batch`.
pub(super) fn evaluate_all(exprs: &[Arc<dyn PhysicalExpr>], batch: &RecordBatch) -> Result<Vec<ArrayRef>> {
    exprs.iter().map(|expr| expr.evaluate(batch)?.into_array(batch.num_rows())).collect()
}

/// Splits a non-empty batch into runs of equal keys. Without keys, the whole batch is one run.
pub(super) fn split_into_runs(keys: &[Arc<dyn PhysicalExpr>], batch: &RecordBatch) -> Result<Vec<KeyRun>> {
    if keys.is_empty() {
        return Ok(vec![KeyRun { rows: 0..batch.num_rows(), key: Box::default(), has_null: false }]);
    }
    let keys = evaluate_all(keys, batch)?;
    let mut starts = vec![0, batch.num_rows() as u32];
    keys.iter().try_for_each(|key| add_changes(key, &mut starts))?;
    starts.sort();
    starts.dedup();
    let ranges: Vec<_> = starts.windows(2).map(|pair| pair[0] as usize..pair[1] as usize).collect();
    let firsts = take_arrays(&keys, &UInt32Array::from_iter_values(ranges.iter().map(|rows| rows.start as u32)), None)?;
    let fields = firsts.iter().map(|key| SortField::new_with_options(key.data_type().clone(), ASCENDING));
    let bytes = RowConverter::new(fields.collect())?.convert_columns(&firsts)?;
    let run = |(at, rows)| KeyRun {
        rows,
        key: bytes.row(at).data().into(),
        has_null: firsts.iter().any(|key| key.is_null(at)),
    };
    Ok(ranges.into_iter().enumerate().map(run).collect())
}

/// Returns the rows of a non-empty batch at which a key may change, without evaluating the keys. None may be volatile.
pub(super) fn find_run_starts(keys: &[Arc<dyn PhysicalExpr>], batch: &RecordBatch) -> Result<Vec<u32>> {
    let mut starts = vec![0];
    let mut pending = Vec::from_iter(keys);
    while let Some(expr) = pending.pop() {
        if let Some(MemoizedExpr { operand, windows: Some(windows), .. }) = expr.downcast_ref()
            && let times = to_numbers::<Int64Type>(&operand.evaluate(batch)?.into_array(batch.num_rows())?)?
            && times.null_count() == 0
        {
            let mut last = None;
            let rows = (0..).zip(windows.list_starts(times.values()));
            starts.extend(rows.filter(|(_, start)| last.replace(*start) != Some(*start)).map(|(row, _)| row));
        } else if let Some(column) = expr.downcast_ref::<Column>() {
            add_changes(batch.column(column.index()), &mut starts)?;
        } else {
            pending.extend(expr.children());
        }
    }
    starts.sort();
    starts.dedup();
    Ok(starts)
}
