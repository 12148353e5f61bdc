//! `pg_like_any(text, patterns, ignores_case, is_negated, needs_all)`, which implements LIKE ANY and LIKE ALL.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, StringArray};
use arrow::compute::kernels::comparison::{ilike, like};
use arrow::compute::{cast, not};
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::common::utils::base_type;
use datafusion::logical_expr::ScalarUDF;
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;

use crate::pg::ArrayLiteral;
use crate::pg::batch_function::{BatchFunction, is_text, result_field};
use sql_context::memory::query_context::check_cancelled;

pub(in crate::pg) fn function() -> ScalarUDF {
    let returns = |fields: &[FieldRef]| {
        let is_text_or_null = |data_type: DataType| data_type.is_string() || data_type.is_null();
        let accepted = matches!(fields, [text, patterns, _, _, _]
            if is_text(text) && is_text_or_null(base_type(patterns.data_type())));
        result_field("like", &fields[..fields.len().min(2)], accepted, PgType::BOOL)
    };
    BatchFunction::udf("pg_like_any", returns, |_, args, rows, _| {
        let texts = cast(&args[0], &DataType::Utf8)?;
        let results = (0..rows).map(|row| {
            check_cancelled()?;
            let Some(patterns) = read_patterns(&args[1], row)? else { return Ok(None) };
            let [ignores_case, is_negated, needs_all] = [2, 3, 4].map(|at| args[at].as_boolean().value(row));
            let text = arrow::array::Scalar::new(texts.slice(row, 1));
            let matches = if ignores_case { ilike(&text, &patterns)? } else { like(&text, &patterns)? };
            let tests = if is_negated { not(&matches)? } else { matches };

            let is_decided = if needs_all { tests.false_count() > 0 } else { tests.true_count() > 0 };
            Ok(if is_decided { Some(!needs_all) } else { (tests.null_count() == 0).then_some(needs_all) })
        });
        Ok(Arc::new(results.collect::<Result<BooleanArray>>()?))
    })
}

/// Returns the patterns of a row. A literal or a parameter is still text.
fn read_patterns(column: &ArrayRef, row: usize) -> Result<Option<ArrayRef>> {
    if column.data_type().is_null() || column.is_null(row) {
        return Ok(None);
    }
    if let Some(lists) = column.as_list_opt::<i32>() {
        return Ok(Some(cast(&lists.value(row), &DataType::Utf8)?));
    }
    let text = cast(&column.slice(row, 1), &DataType::Utf8)?;
    let literal = ArrayLiteral::parse(text.as_string::<i32>().value(0)).map_err(to_datafusion)?;
    Ok(Some(Arc::new(StringArray::from(literal.elements))))
}
