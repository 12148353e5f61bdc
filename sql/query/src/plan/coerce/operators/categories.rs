//! Compares two values of known types, by the categories of these types.

use datafusion::common::Result;
use datafusion::logical_expr::{Expr, Operator};

use super::{binary, operator_symbol, undefined_operator};
use crate::plan::coerce::{Coercer, mistakes, times};
use crate::plan::types::{ExprType, category, common_type};

/// Converts the operands to a common type, or fails if PostgreSQL has no such operator.
pub(super) fn compare_by_category(
    coercer: &Coercer<'_>,
    left: (Expr, ExprType),
    op: Operator,
    right: (Expr, ExprType),
) -> Result<Expr> {
    let (left, left_type) = left;
    let (right, right_type) = right;
    let categories = (category(left_type.pg), category(right_type.pg));

    // The categories are those of `pg_type.typcategory`: `D` for dates and times, `N` for numbers, and `U` for other
    // types.
    let mismatch = |_: &ExprType, _: &ExprType| undefined_operator(&left_type, operator_symbol(op), &right_type);
    match categories {
        ('D', 'N') => mistakes::check_compared_number(coercer, &left, &right, &mismatch)?,
        ('N', 'D') => mistakes::check_compared_number(coercer, &right, &left, &mismatch)?,
        _ => {}
    }

    match categories {
        _ if let Some(to) = times::common_time_type(&left_type, &right_type) => {
            Ok(binary(coercer.convert(left, &left_type, &to)?, op, coercer.convert(right, &right_type, &to)?))
        }
        ('N', 'N') => {
            let [left, right] = coercer.unify_numbers([(left, left_type), (right, right_type)])?;
            Ok(binary(left, op, right))
        }
        ('D', 'D') if left_type.pg != right_type.pg => {
            match common_type("", &[left_type.clone(), right_type.clone()]) {
                Ok(to) => {
                    let left = coercer.convert(left, &left_type, &to)?;
                    let right = coercer.convert(right, &right_type, &to)?;
                    Ok(binary(left, op, right))
                }
                Err(_) => Err(undefined_operator(&left_type, &op.to_string(), &right_type)),
            }
        }
        ('D', 'N') if coercer.has_coarser_ticks(&left) => {
            coercer.coerce_binary(coercer.at_session_zone(left), op, right)
        }
        ('N', 'D') if coercer.has_coarser_ticks(&right) => {
            coercer.coerce_binary(left, op, coercer.at_session_zone(right))
        }
        // DataFusion compares ticks with timestamps, and the types that PostgreSQL does not have.
        ('D', 'N') | ('N', 'D') | ('U', _) | (_, 'U') => Ok(binary(left, op, right)),
        (a, b) if a == b => Ok(binary(left, op, right)),
        _ => Err(undefined_operator(&left_type, operator_symbol(op), &right_type)),
    }
}
