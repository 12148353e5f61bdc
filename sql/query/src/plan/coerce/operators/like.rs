//! Checks the operands of LIKE, and chooses between Arrow's search and ours.

use datafusion::common::Result;
use datafusion::logical_expr::{Expr, Like};

use super::{call, undefined_operator};
use crate::plan::coerce::Coercer;
use crate::plan::types::{ExprType, category};
use crate::tree::Tree;

/// Checks the operand types of `expr LIKE pattern`. PostgreSQL defines it only for text.
pub(in crate::plan::coerce) fn coerce_like(coercer: &Coercer<'_>, like: Like) -> Result<Expr> {
    let (Some(text_type), Some(pattern)) = (coercer.expr_type(&like.expr), coercer.expr_type(&like.pattern)) else {
        return Ok(Expr::Like(like));
    };
    let other = |side: &ExprType| !side.is_unknown() && matches!(category(side.pg), 'N' | 'B' | 'D' | 'T');
    if other(&text_type) || other(&pattern) {
        let op = match (like.case_insensitive, like.negated) {
            (false, false) => "~~",
            (false, true) => "!~~",
            (true, false) => "~~*",
            (true, true) => "!~~*",
        };
        return Err(undefined_operator(&text_type, op, &pattern));
    }

    let text = coercer.with_padding(*like.expr);
    let is_text = |side: &ExprType| side.is_unknown() || side.arrow.is_string();
    if !is_text(&text_type) || !is_text(&pattern) || is_short_constant(&like.pattern)? {
        return Ok(Expr::Like(Like { expr: Box::new(text), ..like }));
    }
    let args = vec![text, *like.pattern, Expr::Literal(like.case_insensitive.into(), None)];
    let matches = call(sql_functions::pg::like_function(), args);
    Ok(if like.negated { Expr::Not(Box::new(matches)) } else { matches })
}

/// Returns whether a pattern is the same in all rows, and so short that Arrow's search for it ends soon.
fn is_short_constant(pattern: &Expr) -> Result<bool> {
    const PATTERN_BYTES_MAX: usize = 256;
    let may_be_long = pattern.exists(|part| {
        Ok(match part {
            Expr::Literal(value, _) => value.try_as_str().flatten().is_some_and(|text| text.len() > PATTERN_BYTES_MAX),
            other => matches!(other, Expr::Column(_) | Expr::OuterReferenceColumn(..) | Expr::ScalarSubquery(_)),
        })
    })?;
    Ok(!may_be_long && !crate::plan::compiled::is_unbounded(pattern))
}
