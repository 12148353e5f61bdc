//! Reads a string such as `'\x6162'` as hexadecimal bytes when it is compared with a `bytea`, as INSERT does.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{AggregateUDF, Expr, SortExpr, lit};
use std::sync::Arc;

use super::Coercer;
use super::operands::{any_operand, compares_operands};
use crate::plan::types::ExprType;
use crate::tree::Tree;
use sql_context::error::to_datafusion;
use sql_functions::aggregate::bytea_agg;
use syntax::pgtype::PgType;
use syntax::pgvalue;

impl Coercer<'_> {
    /// Converts the arguments of a `string_agg` of bytea, and returns the aggregate that takes them. Returns `None` for
    /// other calls.
    pub(super) fn coerce_bytea_agg(
        &self,
        name: &str,
        args: &mut [Expr],
        order_by: &mut [SortExpr],
    ) -> Result<Option<Arc<AggregateUDF>>> {
        if name != "string_agg" || args.first().and_then(|value| self.arrow_type(value)) != Some(DataType::Binary) {
            return Ok(None);
        }
        // With DISTINCT, the sort key must stay equal to the argument.
        let keys: Vec<_> = order_by.iter_mut().map(|key| &mut key.expr).filter(|key| **key == args[0]).collect();
        for value in args.iter_mut().chain(keys) {
            let from = self.expr_type(value).unwrap_or_else(ExprType::unknown);
            *value = bytea_agg::to_hex(self.convert(
                std::mem::take(value),
                &from,
                &ExprType::from_arrow(DataType::Binary),
            )?);
        }
        Ok(Some(bytea_agg::function()))
    }

    /// Decodes the hexadecimal literals in a comparison, BETWEEN or IN list that has a `bytea` operand. DataFusion
    /// would compare the characters of the literal instead.
    pub(super) fn decode_hex_operands(&self, expr: Expr) -> Result<Expr> {
        let is_bytea = |operand: &Expr| self.arrow_type(operand) == Some(DataType::Binary);
        if !compares_operands(&expr)
            || !any_operand(&expr, |operand| as_hex(operand).is_some())
            || !any_operand(&expr, is_bytea)
        {
            return Ok(expr);
        }
        let decode = |operand: Expr| {
            let Some(text) = as_hex(&operand) else { return Ok(Transformed::no(operand)) };
            let bytes = pgvalue::decode(PgType::BYTEA, false, text.as_bytes(), &self.context.value_settings());
            Ok(Transformed::yes(lit(bytes.map_err(to_datafusion)?)))
        };
        expr.map_children(decode).data()
    }
}

fn as_hex(expr: &Expr) -> Option<&str> {
    match expr {
        Expr::Literal(ScalarValue::Utf8(Some(text)), _) if text.starts_with("\\x") => Some(text),
        _ => None,
    }
}
