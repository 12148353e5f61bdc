//! Comparison of intervals. PostgreSQL compares them by length, counting 30 days per month and 24 hours per day.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, Decimal128Array, IntervalMonthDayNanoArray};
use arrow::datatypes::{DataType, IntervalMonthDayNano};
use datafusion::common::Result;
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};
use model::types::interval::length_nanos;

use super::datetime_ops::{INTERVAL, to_intervals};
use crate::invoke_on_arrays;

/// The function `interval_length(interval)`, which returns the length in nanoseconds.
#[derive(Debug, PartialEq, Eq, Hash)]
struct IntervalLength {
    signature: Signature,
}

static LENGTH: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    let signature = Signature::any(1, Volatility::Immutable);
    Arc::new(ScalarUDF::from(IntervalLength { signature }))
});

/// Returns the function that computes an interval's sort key, so that intervals are ordered as in PostgreSQL.
pub fn length_function() -> &'static Arc<ScalarUDF> {
    &LENGTH
}

impl ScalarUDFImpl for IntervalLength {
    fn name(&self) -> &'static str {
        "interval_length"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Decimal128(38, 0))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        invoke_on_arrays(&args, |arrays, _| {
            let lengths: Decimal128Array =
                to_intervals(&arrays[0])?.iter().map(|length| length.map(length_nanos)).collect();
            Ok(Arc::new(lengths.with_precision_and_scale(38, 0)?))
        })
    }
}

/// The functions `greatest` and `least` for intervals.
#[derive(Debug, PartialEq, Eq, Hash)]
struct IntervalExtreme {
    greatest: bool,
    signature: Signature,
}

/// Returns the function that selects the longest or shortest of its non-NULL interval arguments. On a tie it selects
/// the first.
pub fn extreme_function(greatest: bool) -> Arc<ScalarUDF> {
    Arc::new(ScalarUDF::from(IntervalExtreme { greatest, signature: Signature::variadic_any(Volatility::Immutable) }))
}

impl ScalarUDFImpl for IntervalExtreme {
    fn name(&self) -> &'static str {
        if self.greatest { "longest" } else { "shortest" }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(INTERVAL)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        invoke_on_arrays(&args, |arrays, count| {
            let all = arrays.iter().map(to_intervals).collect::<Result<Vec<_>>>()?;
            let better = |one: IntervalMonthDayNano, other: IntervalMonthDayNano| match self.greatest {
                true => length_nanos(other) > length_nanos(one),
                false => length_nanos(other) < length_nanos(one),
            };
            let of_row = |row: usize| {
                let given = all.iter().filter(|of| of.is_valid(row)).map(|of| of.value(row));
                given.reduce(|one, other| if better(one, other) { other } else { one })
            };
            Ok(Arc::new((0..count).map(of_row).collect::<IntervalMonthDayNanoArray>()))
        })
    }
}
