//! Operands that TDengine takes and PostgreSQL refuses: a truth value or a text beside a number, a literal beside a FLOAT, and a literal time before a duration.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::{Expr, Operator, lit};

use super::operators::is_comparison;
use super::{Rewriter, cast_to, whole_number};
use crate::functions::floats;
use crate::functions::pg::as_double;
use crate::plan::types::{Typed, category};
use syntax::pgtype::PgType;

impl Rewriter<'_> {
    /// Both sides of `op` with types that it has in PostgreSQL, where TDengine's meaning says which.
    pub(super) fn loosened(&self, left: Expr, op: Operator, right: Expr) -> Result<(Expr, Expr)> {
        if matches!(op, Operator::And | Operator::Or | Operator::StringConcat) {
            return Ok((left, right));
        }
        let (Some(one), Some(other)) = (self.typed(&left), self.typed(&right)) else { return Ok((left, right)) };
        if matches!(op, Operator::Plus | Operator::Minus) && other.pg == PgType::INTERVAL {
            return Ok((self.start(left, &one, &other)?, right));
        }
        let counted = |expr, of: &Typed, beside: &Typed| match of.arrow {
            DataType::Boolean if beside.arrow.is_numeric() && !beside.is_unknown() => cast_to(expr, DataType::Int32),
            _ if category(of.pg) == 'S' && !of.is_unknown() && beside.arrow.is_numeric() && is_of_numbers(op) => {
                as_double().call(vec![expr])
            }
            _ => expr,
        };
        let (left, right) = (counted(left, &one, &other), counted(right, &other, &one));
        Ok(match is_comparison(op) {
            true => (as_written(left, &other), as_written(right, &one)),
            false => (left, right),
        })
    }

    /// What stands before `+ 5s`: ticks, and text that is no length itself, are a time.
    fn start(&self, expr: Expr, of: &Typed, length: &Typed) -> Result<Expr> {
        let text = of.is_unknown() && expr.as_literal().is_some();
        if whole_number(&expr).is_some() || text && self.converted(expr.clone(), of, length).is_err() {
            return self.beside(&self.of_ticks(lit(0)), expr);
        }
        Ok(expr)
    }
}

/// A literal with a fraction that is compared with a FLOAT is rounded as it was when it was written to the column.
fn as_written(expr: Expr, beside: &Typed) -> Expr {
    let literal = expr.as_literal().filter(|_| beside.arrow == DataType::Float32);
    literal.and_then(|value| floats::nearest_literal(value, &beside.arrow)).map_or(expr, lit)
}

fn is_of_numbers(op: Operator) -> bool {
    is_comparison(op) || op.is_numerical_operators()
}
