//! Orders arrays and records as PostgreSQL does: a NULL inside them is greater than any value. For DataFusion's
//! operators, it is the least.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, Int8Array, make_comparator};
use arrow::compute::SortOptions;
use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::{ScalarUDF, TypeSignature};

use super::batch_function::{BatchFunction, plain_field};
use crate::normal_form::normalize_values;

/// Returns -1, 0 or 1 if the first of two values is less than, equal to or greater than the second.
pub static COMPARE: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    Arc::new(BatchFunction::immutable(
        "pg_compare_nested",
        TypeSignature::Comparable(2),
        |_| plain_field(DataType::Int8),
        |_, args, _, _| compare_values(&args[0], &args[1]),
    ))
});

fn compare_values(left: &ArrayRef, right: &ArrayRef) -> Result<ArrayRef> {
    let nulls_last = SortOptions { descending: false, nulls_first: false };
    let compare = make_comparator(&normalize_values(left), &normalize_values(right), nulls_last)?;
    let compare_row = |row| (left.is_valid(row) && right.is_valid(row)).then(|| compare(row, row) as i8);
    Ok(Arc::new((0..left.len()).map(compare_row).collect::<Int8Array>()))
}
