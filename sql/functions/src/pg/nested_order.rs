//! Orders arrays and records as PostgreSQL does: a NULL inside them is greater than any value. For DataFusion's
//! operators and its `greatest`, it is the least.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, BooleanArray, DynComparator, Int8Array, make_comparator};
use arrow::compute::SortOptions;
use arrow::compute::kernels::zip::zip;
use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::{ScalarUDF, TypeSignature};

use super::arrays::same_type;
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

/// Returns the greater of two values, or the one that is not NULL.
pub static GREATER: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    Arc::new(BatchFunction::immutable("pg_greater_nested", TypeSignature::Comparable(2), same_type, |_, args, _, _| {
        select_greater(&args[0], &args[1])
    }))
});

fn compare_values(left: &ArrayRef, right: &ArrayRef) -> Result<ArrayRef> {
    let compare = build_comparator(left, right)?;
    let compare_row = |row| (left.is_valid(row) && right.is_valid(row)).then(|| compare(row, row) as i8);
    Ok(Arc::new((0..left.len()).map(compare_row).collect::<Int8Array>()))
}

fn select_greater(left: &ArrayRef, right: &ArrayRef) -> Result<ArrayRef> {
    let compare = build_comparator(left, right)?;
    let keeps_left = |row| Some(right.is_null(row) || left.is_valid(row) && compare(row, row).is_ge());
    Ok(zip(&(0..left.len()).map(keeps_left).collect::<BooleanArray>(), left, right)?)
}

fn build_comparator(left: &ArrayRef, right: &ArrayRef) -> Result<DynComparator> {
    let nulls_last = SortOptions { descending: false, nulls_first: false };
    Ok(make_comparator(&normalize_values(left), &normalize_values(right), nulls_last)?)
}
