//! Makes comparisons, keys and casts to text ignore the spaces that pad a CHAR(n). Table columns are stored without
//! padding, but casts add it, so a union can contain both forms.
//!
//! This knows the types of columns and casts. With `postgres_chars`, [`super::chars`] has already resolved the
//! comparisons, also those of computed values.

use std::sync::Arc;

use arrow::datatypes::{Field, FieldRef};
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Result, ScalarValue};
use datafusion::functions::string::expr_fn::rtrim;
use datafusion::functions::unicode::expr_fn::rpad;
use datafusion::logical_expr::{Expr, LogicalPlan, Operator, Projection, lit};

use super::Coercer;
use super::fields::field_of;
use super::json::{build_ordering_key, read_label};
use super::operands::{any_operand, compares_operands};
use super::operators::is_comparison;
use crate::plan::types::ExprType;
use crate::tables::PlanContext;
use crate::tables::layout::ATTNUM;
use crate::tree::Tree;
use sql_functions::pg::casts::type_label::{TypeLabel, attach_label};
use sql_functions::pg::{BPCHAR_ARRAY_CAST, text_function};
use syntax::pgtype::{PG_TYPMOD, PgType};

/// Returns whether a CHAR(n) keeps its type in expressions.
pub(super) fn follows_postgres(context: &PlanContext) -> bool {
    context.postgres_chars && !context.tdengine_functions
}

/// Returns whether `expr` is a cast to CHAR(n).
pub(super) fn is_char_cast(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if call.name() == "pg_bpchar")
}

/// Returns the label of a cast to CHAR(n).
pub(super) fn find_cast_label(expr: &Expr) -> Option<TypeLabel> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let length = match call.args.get(1).and_then(Expr::as_literal) {
        Some(ScalarValue::Int64(Some(length))) => u32::try_from(*length).ok(),
        _ => None,
    };
    is_char_cast(expr).then_some(TypeLabel::Char(length))
}

/// Returns the label of a field that is a CHAR(n), or an array of them.
pub(super) fn find_char_label(field: &Field) -> Option<TypeLabel> {
    let is_array = PgType::from_field(field).element == PgType::BPCHAR.oid;
    (is_array || is_char(field)).then(|| TypeLabel::Char(find_length(field)))
}

/// Returns whether a field is a CHAR(n).
pub(super) fn is_char(field: &Field) -> bool {
    field.data_type().is_string() && PgType::from_field(field) == PgType::BPCHAR
}

fn find_length(field: &Field) -> Option<u32> {
    // A type modifier exceeds the length by four.
    field.metadata().get(PG_TYPMOD)?.parse::<u32>().ok()?.checked_sub(4).filter(|length| *length > 0)
}

/// Returns whether a field is a CHAR(n) that may have padding.
pub(super) fn is_padded(field: &Field) -> bool {
    is_char(field) && !field.metadata().contains_key(ATTNUM)
}

/// Converts a CHAR(n) to text by removing its padding.
pub(super) fn unpad(value: Expr) -> Expr {
    attach_label(rtrim(vec![value]), TypeLabel::TEXT)
}

/// Pads a CHAR(n) to its length.
pub(super) fn pad(value: Expr, length: u32) -> Expr {
    rpad(vec![value, lit(i64::from(length))])
}

/// Pads the elements of an array, if its field has their length.
pub(super) fn pad_elements(array: Expr, field: &Field) -> Expr {
    match find_length(field) {
        Some(length) => resize_elements(array, length),
        None => array,
    }
}

/// Cuts or pads the elements of an array to a length.
pub(super) fn resize_elements(array: Expr, length: u32) -> Expr {
    BPCHAR_ARRAY_CAST.call(vec![array, lit(i64::from(length))])
}

/// Returns whether [`super::chars`] is to resolve a comparison of these operands.
pub(super) fn compares_char(coercer: &Coercer<'_>, left: &Expr, op: Operator, right: &Expr) -> bool {
    let is_char = |operand| coercer.expr_type(operand).is_some_and(|known| known.pg == PgType::BPCHAR);
    follows_postgres(coercer.context) && is_comparison(op) && (is_char(left) || is_char(right))
}

impl Coercer<'_> {
    fn char_field(&self, expr: &Expr) -> Option<FieldRef> {
        if let Expr::Alias(alias) = expr {
            return self.char_field(&alias.expr);
        }
        let may_be_char = matches!(expr, Expr::Column(_) | Expr::OuterReferenceColumn(..))
            || matches!(TypeLabel::from_expr(expr), Some(TypeLabel::Char(_)))
            || is_char_cast(expr);
        may_be_char.then(|| field_of(expr, self.schema))?.ok().filter(|field| is_char(field))
    }

    /// Removes the trailing spaces of `value` if it is a CHAR(n) that may be padded, or from those in an array or a
    /// row. Returns other expressions unchanged.
    pub(super) fn without_padding(&self, value: Expr) -> Expr {
        if self.char_field(&value).is_some_and(|field| is_padded(&field)) {
            return unpad(value);
        }
        match read_label(&value, self.schema).filter(TypeLabel::contains_char) {
            Some(label) => build_ordering_key(value, &label),
            None => value,
        }
    }

    /// Pads a stored CHAR(n) to its length, because patterns match the padding. Returns other expressions unchanged.
    pub(super) fn with_padding(&self, value: Expr) -> Expr {
        match self.char_field(&value).and_then(|field| find_length(&field)) {
            Some(length) => pad(value, length),
            None => value,
        }
    }

    /// Removes CHAR(n) padding from the operands of a comparison, a length function or a cast to text.
    pub(super) fn ignore_padding(&self, mut expr: Expr) -> Result<Expr> {
        match &mut expr {
            other if compares_operands(other) => {}
            Expr::ScalarFunction(call) if matches!(call.name(), "pg_text" | "length" | "character_length") => {}
            // DataFusion evaluates `x < ALL(array)` with these.
            Expr::ScalarFunction(call) if matches!(call.name(), "array_min" | "array_max") => {
                return expr.map_children(|array| Ok(Transformed::yes(self.without_padding(array)))).data();
            }
            Expr::InSubquery(test) => {
                let rows = Arc::clone(&test.subquery.subquery);
                let [field] = &rows.schema().fields()[..] else { return Ok(expr) };
                let row_type = field.data_type().is_string().then(|| PgType::from_field(field));
                let meets_char = self.context.postgres_chars && self.char_field(&test.expr).is_some();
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
        if !any_operand(&expr, |operand| self.char_field(operand).is_some()) {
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
            _ if self.context.postgres_chars
                && self.expr_type(&operand).is_some_and(|operand_type| operand_type.pg == PgType::VARCHAR) =>
            {
                unpad(operand)
            }
            other => self.without_padding(other),
        }
    }
}
