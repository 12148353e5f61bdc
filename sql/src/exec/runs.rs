//! Runs of rows with equal keys, in batches where these lie together.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, UInt32Array};
use arrow::compute::{SortOptions, partition, take_arrays};
use arrow::row::{RowConverter, SortField};
use datafusion::common::Result;
use datafusion::physical_expr::{PhysicalExpr, PhysicalSortExpr};

/// The order in which keys are asked for, and in which those of runs compare.
const ASCENDING: SortOptions = SortOptions { descending: false, nulls_first: false };

/// Rows of one batch with one key.
pub(super) struct Run {
    pub(super) rows: Range<usize>,
    /// Bytes that compare as the key does.
    pub(super) key: Box<[u8]>,
    /// Whether a NULL is part of it.
    pub(super) null: bool,
}

pub(super) fn ascending(key: &Arc<dyn PhysicalExpr>) -> PhysicalSortExpr {
    PhysicalSortExpr::new(Arc::clone(key), ASCENDING)
}

pub(super) fn evaluate(exprs: &[Arc<dyn PhysicalExpr>], batch: &RecordBatch) -> Result<Vec<ArrayRef>> {
    exprs.iter().map(|expr| expr.evaluate(batch)?.into_array(batch.num_rows())).collect()
}

/// The runs of a batch that has rows; one, if there are no keys.
pub(super) fn runs(keys: &[Arc<dyn PhysicalExpr>], batch: &RecordBatch) -> Result<Vec<Run>> {
    if keys.is_empty() {
        return Ok(vec![Run { rows: 0..batch.num_rows(), key: Box::default(), null: false }]);
    }
    let keys = evaluate(keys, batch)?;
    let ranges = partition(&keys)?.ranges();
    let firsts = take_arrays(&keys, &UInt32Array::from_iter_values(ranges.iter().map(|rows| rows.start as u32)), None)?;
    let fields = firsts.iter().map(|key| SortField::new_with_options(key.data_type().clone(), ASCENDING));
    let bytes = RowConverter::new(fields.collect())?.convert_columns(&firsts)?;
    let run =
        |(at, rows)| Run { rows, key: bytes.row(at).data().into(), null: firsts.iter().any(|key| key.is_null(at)) };
    Ok(ranges.into_iter().enumerate().map(run).collect())
}
