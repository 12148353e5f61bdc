//! Operands that TDengine takes and PostgreSQL refuses: a truth value beside a number, and a literal time before a duration.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::{Expr, Operator, lit};

use super::{Rewriter, cast_to, whole_number};
use crate::plan::types::Typed;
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
            _ => expr,
        };
        Ok((counted(left, &one, &other), counted(right, &other, &one)))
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
