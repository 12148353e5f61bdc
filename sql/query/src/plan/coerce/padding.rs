//! Makes comparisons ignore the spaces that pad a CHAR(n). Table columns are stored without padding, but casts add it,
//! so a union can contain both forms.

use std::sync::Arc;

use arrow::datatypes::{Field, FieldRef};
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Result, ScalarValue};
use datafusion::functions::string::expr_fn::rtrim;
use datafusion::functions::unicode::expr_fn::rpad;
use datafusion::logical_expr::{Expr, LogicalPlan, Projection, lit};

use super::Coercer;
use super::bytea::any_operand;
use super::fields::field_of;
use super::operators::is_comparison;
use crate::plan::types::ExprType;
use crate::tables::layout::ATTNUM;
use crate::tree::Tree;
use sql_functions::pg::casts::type_label::{TypeLabel, attach_label};
use sql_functions::pg::text_function;
use syntax::pgtype::{PG_TYPMOD, PgType};

/// Returns whether a field is a CHAR(n) that may have padding.
pub(super) fn is_padded(field: &Field) -> bool {
    field.data_type().is_string()
        && PgType::from_field(field) == PgType::BPCHAR
        && !field.metadata().contains_key(ATTNUM)
}

/// Converts a CHAR(n) to text by removing its padding.
pub(super) fn unpad(value: Expr) -> Expr {
    attach_label(rtrim(vec![value]), TypeLabel::TEXT)
}

impl Coercer<'_> {
    fn char_field(&self, expr: &Expr) -> Option<FieldRef> {
        let may_be_char = match expr {
            Expr::ScalarFunction(call) => call.name() == "pg_bpchar",
            other => matches!(other, Expr::Column(_) | Expr::OuterReferenceColumn(..)),
        };
        let field = may_be_char.then(|| field_of(expr, self.schema))?.ok()?;
        (field.data_type().is_string() && PgType::from_field(&field) == PgType::BPCHAR).then_some(field)
    }

    /// Removes the trailing spaces of `value` if it is a CHAR(n) that may be padded. Returns other expressions
    /// unchanged.
    pub(super) fn without_padding(&self, value: Expr) -> Expr {
        if self.char_field(&value).is_some_and(|field| is_padded(&field)) { unpad(value) } else { value }
    }

    /// Pads a stored CHAR(n) to its length, because patterns match the padding. Returns other expressions unchanged.
    pub(super) fn with_padding(&self, value: Expr) -> Expr {
        let typmod = self.char_field(&value).and_then(|field| field.metadata().get(PG_TYPMOD)?.parse::<i64>().ok());
        // A type modifier exceeds the length by four.
        match typmod {
            Some(typmod @ 5..) => rpad(vec![value, lit(typmod - 4)]),
            _ => value,
        }
    }

    /// Removes CHAR(n) padding from the operands of a comparison, a length function or a cast to text.
    pub(super) fn ignore_padding(&self, mut expr: Expr) -> Result<Expr> {
        match &mut expr {
            Expr::BinaryExpr(binary) if is_comparison(binary.op) => {}
            Expr::ScalarFunction(call) if matches!(call.name(), "pg_text" | "length" | "character_length") => {}
            // Unlike the other lengths, this one counts the padding.
            Expr::ScalarFunction(call) if call.name() == "octet_length" && self.context.postgres_values => {
                if !self.context.tdengine_functions {
                    call.args = call.args.drain(..).map(|text| self.with_padding(text)).collect();
                }
                return Ok(expr);
            }
            Expr::Between(_) | Expr::InList(_) => {}
            Expr::InSubquery(test) => {
                let rows = Arc::clone(&test.subquery.subquery);
                let [field] = &rows.schema().fields()[..] else { return Ok(expr) };
                let row_type = Some(PgType::from_field(field)).filter(|_| field.data_type().is_string());
                let meets_char = self.context.postgres_values && self.char_field(&test.expr).is_some();
                if row_type == Some(PgType::BPCHAR) {
                    *test.expr = self.trim_operand(std::mem::take(&mut *test.expr));
                }
                if is_padded(field) || meets_char && row_type == Some(PgType::VARCHAR) {
                    let texts = rows.schema().columns().into_iter().map(Expr::Column).map(unpad).collect();
                    test.subquery.subquery = Arc::new(LogicalPlan::Projection(Projection::try_new(texts, rows)?));
                }
            }
            _ => return Ok(expr),
        }
        if !any_operand(&expr, |operand| self.char_field(operand).is_some())? {
            return Ok(expr);
        }
        expr.map_children(|operand| Ok(Transformed::yes(self.trim_operand(operand)))).data()
    }

    /// Converts an operand for a comparison in which one side is a CHAR(n).
    pub(super) fn char_operand(&self, operand: Expr, operand_type: &ExprType) -> Expr {
        let is_char = operand_type.pg == PgType::BPCHAR && !matches!(operand, Expr::Placeholder(_));
        if is_char { text_function().call(vec![operand]) } else { self.trim_operand(operand) }
    }

    /// Removes the trailing spaces of a literal, parameter or CHAR(n) that is compared with a CHAR(n).
    fn trim_operand(&self, operand: Expr) -> Expr {
        match operand {
            Expr::Literal(ScalarValue::Utf8(Some(text)), None) => lit(text.trim_end_matches(' ')),
            Expr::Placeholder(_) if self.arrow_type(&operand).is_some_and(|data_type| data_type.is_string()) => {
                unpad(operand)
            }
            _ if self.context.postgres_values
                && self.expr_type(&operand).is_some_and(|operand_type| operand_type.pg == PgType::VARCHAR) =>
            {
                unpad(operand)
            }
            other => self.without_padding(other),
        }
    }
}
