//! Checks the LIMIT and OFFSET of a query with PARTITION BY, which are planned as conditions on the numbers of rows.

use datafusion::logical_expr::ScalarUDF;
use model::error;
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;

use super::scalar::{Cell, RowFunction, int, text};

/// Returns `__row_count(count, clause)`, which returns the count and fails if it is negative.
pub(super) fn function() -> ScalarUDF {
    RowFunction::new("__row_count", "it", PgType::INT8, |_, args| match (int(&args[0])?, text(&args[1])?) {
        (count @ 0.., _) => Ok(Cell::Int(count)),
        (_, "OFFSET") => Err(to_datafusion(error!(InvalidRowCountInOffset, "OFFSET must not be negative"))),
        _ => Err(to_datafusion(error!(InvalidRowCountInLimit, "LIMIT must not be negative"))),
    })
    .udf()
}
