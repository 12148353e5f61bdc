//! Orders the values that are held as text but do not sort as text: enums, IP addresses and `ctid`.

use datafusion::common::Result;
use datafusion::logical_expr::{Expr, Operator};
use model::error;
use sql_context::error::to_datafusion;
use sql_functions::pg::NORMALIZE_FLOAT;
use sql_functions::pg::casts::type_label::TypeLabel;

use super::Coercer;
use super::keys::build_sort_key;
use super::operands::{any_operand, compares_operands, list_operands, map_compared};

impl Coercer<'_> {
    /// Returns the label of a value, row or array with such a type. After label inference, only columns and label
    /// functions have one.
    pub(super) fn find_ordered_label(&self, expr: &Expr) -> Option<TypeLabel> {
        let label = match expr {
            Expr::Alias(alias) => return self.find_ordered_label(&alias.expr),
            Expr::Cast(cast) => return self.find_ordered_label(&cast.expr),
            Expr::ScalarFunction(call) if call.name() == NORMALIZE_FLOAT => self.find_ordered_label(call.args.first()?),
            Expr::Column(column) => {
                TypeLabel::from_field(self.schema.field(self.schema.maybe_index_of_column(column)?))
            }
            other => TypeLabel::from_expr(other).cloned(),
        };
        label.filter(|label| label.find_ordered().is_some())
    }

    /// Makes an expression compare sort keys if it orders such values.
    pub(super) fn compare_by_keys(&self, expr: Expr) -> Result<Expr> {
        let label = list_operands(&expr).into_iter().find_map(|operand| self.find_ordered_label(operand));
        let Some(order) = label else { return Ok(expr) };

        let with_keys = |expr: Expr| map_compared(expr, |operand| build_sort_key(operand, &order));
        let has_order = |value: Option<&Expr>| value.is_some_and(|value| self.find_ordered_label(value).is_some());
        let is_ordering = |argument: &Expr| {
            matches!(argument.as_literal().and_then(|text| text.try_as_str()?), Some("<" | "<=" | ">" | ">="))
        };
        let is_other_text = |value: &Expr| {
            !has_order(Some(value))
                && self
                    .expr_type(value)
                    .is_some_and(|known| !known.is_unknown() && known.pg != syntax::pgtype::PgType::INET)
                && value.as_literal().is_none()
        };

        // Each case either returns its result, or names a use that is not supported.
        let refused = match &expr {
            Expr::BinaryExpr(binary)
                if matches!(binary.op, Operator::Lt | Operator::LtEq | Operator::Gt | Operator::GtEq) =>
            {
                return with_keys(expr);
            }
            Expr::Between(_) => return with_keys(expr),
            // A text can spell the same address in another way.
            other if order == TypeLabel::INET && compares_operands(other) && any_operand(other, is_other_text) => {
                return with_keys(expr);
            }
            Expr::ScalarFunction(call) if call.name() == "pg_any" && call.args.iter().any(is_ordering) => {
                "ANY or ALL with this operator"
            }
            Expr::ScalarFunction(call) if call.name().contains("percentile") => "a percentile",
            Expr::AggregateFunction(call) if call.func.name() == "mode" && order == TypeLabel::INET => "mode",
            Expr::AggregateFunction(call)
                if call.params.distinct && has_order(call.params.order_by.first().map(|key| &key.expr)) =>
            {
                "an aggregate with DISTINCT and ORDER BY"
            }
            Expr::ScalarFunction(call) if matches!(call.name(), "array_append" | "array_prepend") => {
                return check_literals(&expr, &order).map(|()| expr);
            }
            other if compares_operands(other) => return check_literals(other, &order).map(|()| expr),
            _ => return Ok(expr),
        };

        let name = match order.find_ordered() {
            Some(TypeLabel::Enum(enum_type)) => format!("enum {}", enum_type.name),
            Some(TypeLabel::Ctid) => "ctid".to_owned(),
            _ => "inet".to_owned(),
        };
        Err(to_datafusion(error!(FeatureNotSupported, "{refused} is not supported for {name}")))
    }
}

/// Fails if a literal among the operands is no label of the enum.
fn check_literals(comparison: &Expr, order: &TypeLabel) -> Result<()> {
    let TypeLabel::Enum(enum_type) = order else { return Ok(()) };
    let mut labels = list_operands(comparison).into_iter().filter_map(|operand| operand.as_literal()?.try_as_str()?);
    labels.try_for_each(|label| enum_type.position(label).map(drop)).map_err(to_datafusion)
}
