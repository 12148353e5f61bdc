//! The null tests of a row, which apply to all its fields.

use std::sync::{Arc, LazyLock};

use arrow::array::{ArrayRef, AsArray, BooleanArray};
use arrow::compute::{and, is_not_null, is_null, or};
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::ScalarUDF;

use super::batch_function::{BatchFunction, plain_field};
use super::scalar::Call;

/// `pg_null_fields(row, true)` is `row IS NULL`, and `pg_null_fields(row, false)` is `row IS NOT NULL`.
pub static NULL_FIELDS: LazyLock<Arc<ScalarUDF>> =
    LazyLock::new(|| Arc::new(BatchFunction::udf("pg_null_fields", |_| plain_field(DataType::Boolean), test_fields)));

fn test_fields(_: &Call<'_>, args: &[ArrayRef], count: usize, _: &FieldRef) -> Result<ArrayRef> {
    let (Some(rows), Some(flags)) = (args[0].as_struct_opt(), args[1].as_boolean_opt()) else {
        return plan_err!("pg_null_fields requires a row and a boolean");
    };
    let are_null = flags.true_count() > 0;
    let test = if are_null { is_null } else { is_not_null };

    let mut all_match = BooleanArray::from(vec![true; count]);
    for field in rows.columns() {
        all_match = and(&all_match, &test(field)?)?;
    }
    // The fields of a missing row may hold anything.
    let combine = if are_null { or } else { and };
    Ok(Arc::new(combine(&all_match, &test(rows)?)?))
}
