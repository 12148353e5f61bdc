//! Rewrites OVERLAPS, and casts to ranges of times, into calls.

use model::{Result, fail};
use sql_functions::pg::time::ranges::OVERLAPS;
use sqlparser::ast::{BinaryOperator, DataType, Expr};
use syntax::build::{call, take};

use super::rows::row_fields;
use super::system_name;

/// Returns whether a function makes a range. It is also the name of the type.
pub(crate) fn is_range_constructor(name: &str) -> bool {
    matches!(name, "tstzrange" | "tsrange" | "daterange")
}

pub(super) fn rewrite(expr: &mut Expr) -> Result<()> {
    match expr {
        Expr::BinaryOp { left, op: BinaryOperator::Overlaps, right } => {
            let periods = [left, right].map(|period| row_fields(period).unwrap_or_default());
            if periods.iter().any(|times| times.len() != 2) {
                fail!(SyntaxError, "each side of OVERLAPS must be a pair of a start and an end or length");
            }
            *expr = call(OVERLAPS, periods.concat().into_iter().cloned().collect());
        }
        Expr::Cast { expr: value, data_type: DataType::Custom(name, _), .. }
            if let Some(name) = system_name(name).filter(|name| is_range_constructor(name)) =>
        {
            *expr = call(&name, vec![take(value)]);
        }
        _ => {}
    }
    Ok(())
}
