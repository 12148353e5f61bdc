//! Compares UUIDs. They are held as canonical text, so a literal in another spelling must be normalized first.

use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{Expr, lit};

use super::Coercer;
use super::bytea::{any_operand, compares_operands};
use crate::tree::Tree;
use sql_context::error::to_datafusion;
use sql_functions::pg::casts::type_label::TypeLabel;
use syntax::pgtype::PgType;
use syntax::pgvalue::{ValueSettings, decode};

impl Coercer<'_> {
    /// Normalizes the literals in a comparison, CASE, IN list or array function that has a `uuid` operand. Also
    /// removes casts from literals and parameters, so that a scan can look up the values.
    pub(super) fn normalize_uuid_operands(&self, mut expr: Expr) -> Result<Expr> {
        if let Expr::Case(case) = &mut expr
            && case.expr.as_ref().is_some_and(|operand| self.is_uuid(operand))
        {
            for (when, _) in &mut case.when_then_expr {
                **when = self.normalize_uuid(std::mem::take(when), PgType::UUID)?;
            }
        }
        // For each operand in turn, whether it is an array.
        let arrays: &[bool] = match &expr {
            Expr::ScalarFunction(call) => match call.name() {
                "pg_any" | "array_prepend" => &[false, true],
                "array_append" | "array_position" | "array_positions" | "array_replace_all" | "pg_array_remove" => {
                    &[true]
                }
                "nullif" => &[],
                _ => return Ok(expr),
            },
            other if compares_operands(other) => &[],
            _ => return Ok(expr),
        };
        if !any_operand(
            &expr,
            |operand| if arrays.is_empty() { self.is_uuid(operand) } else { self.holds_uuids(operand) },
        )? {
            return Ok(expr);
        }
        let mut arrays = arrays.iter();
        let mut next_type =
            || PgType::UUID.array_type().filter(|_| arrays.next() == Some(&true)).unwrap_or(PgType::UUID);
        expr.map_children(|operand| self.normalize_uuid(operand, next_type()).map(Transformed::yes)).data()
    }

    fn normalize_uuid(&self, operand: Expr, pg_type: PgType) -> Result<Expr> {
        Ok(match without_uuid_casts(&operand) {
            Expr::Literal(ScalarValue::Utf8(Some(text)), _) => {
                lit(decode(pg_type, false, text.as_bytes(), &ValueSettings::default()).map_err(to_datafusion)?)
            }
            value @ (Expr::Placeholder(_) | Expr::Literal(..)) if self.holds_uuids(value) => value.clone(),
            _ => operand,
        })
    }

    fn is_uuid(&self, expr: &Expr) -> bool {
        self.holds_uuids(expr) && self.arrow_type(expr).is_some_and(|arrow| arrow.is_string())
    }

    /// Returns whether `expr` is a `uuid` or an array of them.
    fn holds_uuids(&self, expr: &Expr) -> bool {
        match expr {
            Expr::Column(_) | Expr::Placeholder(_) | Expr::Literal(_, Some(_)) => {
                self.expr_type(expr).is_some_and(|of| [of.pg.oid, of.pg.element].contains(&PgType::UUID.oid))
            }
            _ => TypeLabel::from_expr(expr) == Some(&TypeLabel::UUID),
        }
    }
}

fn without_uuid_casts(expr: &Expr) -> &Expr {
    match expr {
        Expr::ScalarFunction(call) if call.name().starts_with("pg_uuid") => match call.args.as_slice() {
            [Expr::Cast(cast)] => without_uuid_casts(&cast.expr),
            [operand] => without_uuid_casts(operand),
            _ => expr,
        },
        Expr::ScalarFunction(call) if TypeLabel::from_expr(expr) == Some(&TypeLabel::UUID) => {
            without_uuid_casts(&call.args[0])
        }
        _ => expr,
    }
}
