//! Comparison of intervals. PostgreSQL compares them by length, counting 30 days per month and 24 hours per day.

use std::sync::{Arc, LazyLock};

use arrow::array::Decimal128Array;
use arrow::datatypes::{DataType, FieldRef};
use datafusion::logical_expr::ScalarUDF;
use datafusion::logical_expr::TypeSignature;
use model::types::interval::length_nanos;

use super::datetime_ops::to_intervals;
use crate::pg::batch_function::{BatchFunction, plain_field};

static LENGTH: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    let returns = |_: &[FieldRef]| plain_field(DataType::Decimal128(38, 0));
    Arc::new(BatchFunction::immutable("interval_length", TypeSignature::Any(1), returns, |_, arrays, _, _| {
        let lengths: Decimal128Array =
            to_intervals(&arrays[0])?.iter().map(|length| length.map(length_nanos)).collect();
        Ok(Arc::new(lengths.with_precision_and_scale(38, 0)?))
    }))
});

/// Returns the function that computes an interval's sort key, so that intervals are ordered as in PostgreSQL.
pub fn length_function() -> &'static Arc<ScalarUDF> {
    &LENGTH
}
