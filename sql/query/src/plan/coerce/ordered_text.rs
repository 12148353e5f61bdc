//! Orders the values that are held as text but do not sort as text: enums, IP addresses and `ctid`.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::logical_expr::{Expr, Operator};
use model::error;
use model::schema::definition::EnumType;
use sql_context::error::to_datafusion;
use sql_functions::pg::casts::enums;
use sql_functions::pg::casts::type_label::TypeLabel;
use sql_functions::pg::{NORMALIZE_FLOAT, ctid_from_sort_key, ctid_to_sort_key, inet};

use super::Coercer;
use super::bytea::{any_operand, compares_operands};
use super::json::read_label;
use super::keys::order_elements;
use crate::tree::Tree;

/// A type with an order of its own.
pub(super) enum TextOrder {
    Enum(Arc<EnumType>),
    Inet,
    Ctid,
}

impl TextOrder {
    fn from_label(label: &TypeLabel) -> Option<Self> {
        match label {
            TypeLabel::Enum(enum_type) => Some(Self::Enum(Arc::clone(enum_type))),
            TypeLabel::Ctid => Some(Self::Ctid),
            TypeLabel::Row { fields, .. } => {
                fields.iter().flatten().filter(|field| **field != TypeLabel::Ctid).find_map(Self::from_label)
            }
            TypeLabel::Scalar(_) | TypeLabel::Char(_) => (*label == TypeLabel::INET).then_some(Self::Inet),
        }
    }

    pub(super) fn encode_key(&self, value: Expr) -> Expr {
        match self {
            Self::Enum(enum_type) => {
                let value = order_elements(value, &TypeLabel::Enum(Arc::clone(enum_type)));
                enums::call(enums::POSITION, value, enum_type)
            }
            Self::Inet => inet::to_sort_key().call(vec![order_elements(value, &TypeLabel::INET)]),
            Self::Ctid => ctid_to_sort_key().call(vec![value]),
        }
    }

    fn decode_key(&self, key: Expr) -> Expr {
        match self {
            Self::Enum(enum_type) => enums::call(enums::LABEL, key, enum_type),
            Self::Inet => inet::from_sort_key().call(vec![key]),
            Self::Ctid => ctid_from_sort_key().call(vec![key]),
        }
    }
}

impl Coercer<'_> {
    /// Returns such a type in a value, row or array. After label inference, only columns and label functions have one.
    pub(super) fn text_order(&self, expr: &Expr) -> Option<TextOrder> {
        match expr {
            Expr::Alias(alias) => self.text_order(&alias.expr),
            Expr::Cast(cast) => self.text_order(&cast.expr),
            Expr::ScalarFunction(call) if call.name() == NORMALIZE_FLOAT => self.text_order(call.args.first()?),
            Expr::Column(column) => TextOrder::from_label(&TypeLabel::from_field(
                self.schema.field(self.schema.maybe_index_of_column(column)?),
            )?),
            other => TextOrder::from_label(TypeLabel::from_expr(other)?),
        }
    }

    /// Makes an expression compare sort keys if it orders such values.
    pub(super) fn compare_by_keys(&self, expr: Expr) -> Result<Expr> {
        let mut text_order = None;
        expr.apply_children(|operand| {
            text_order = text_order.take().or_else(|| self.text_order(operand));
            Ok(TreeNodeRecursion::Continue)
        })?;
        let Some(order) = text_order else { return Ok(expr) };

        let with_keys =
            |expr: Expr| expr.map_children(|operand| Ok(Transformed::yes(order.encode_key(operand)))).data();
        let has_order = |value: Option<&Expr>| value.is_some_and(|value| self.text_order(value).is_some());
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
            other
                if matches!(order, TextOrder::Inet)
                    && compares_operands(other)
                    && any_operand(other, is_other_text)? =>
            {
                return with_keys(expr);
            }
            Expr::ScalarFunction(call) if matches!(call.name(), "greatest" | "least") => {
                return Ok(order.decode_key(with_keys(expr)?));
            }
            Expr::ScalarFunction(call) if call.name() == "pg_any" && call.args.iter().any(is_ordering) => {
                "ANY or ALL with this operator"
            }
            Expr::ScalarFunction(call) if call.name().contains("percentile") => "a percentile",
            // Its keys cover neither a `ctid` nor the fields of a row.
            Expr::ScalarFunction(call)
                if call.name() == "pg_distinct_elements"
                    && (matches!(order, TextOrder::Ctid)
                        || matches!(read_label(&call.args[0], self.schema), Some(TypeLabel::Row { .. }))) =>
            {
                "an aggregate with DISTINCT"
            }
            Expr::AggregateFunction(call) if call.func.name() == "mode" && matches!(order, TextOrder::Inet) => "mode",
            Expr::WindowFunction(call)
                if matches!(call.fun.name(), "min" | "max") && has_order(call.params.args.first()) =>
            {
                "min or max with OVER"
            }
            Expr::AggregateFunction(call)
                if call.params.distinct && has_order(call.params.order_by.first().map(|key| &key.expr)) =>
            {
                "an aggregate with DISTINCT and ORDER BY"
            }
            Expr::ScalarFunction(call) if matches!(call.name(), "array_append" | "array_prepend") => {
                return check_literals(&expr, &order).map(|_| expr);
            }
            other if compares_operands(other) => return check_literals(other, &order).map(|_| expr),
            _ => return Ok(expr),
        };

        let name = match &order {
            TextOrder::Enum(enum_type) => format!("enum {}", enum_type.name),
            TextOrder::Inet => "inet".to_owned(),
            TextOrder::Ctid => "ctid".to_owned(),
        };
        Err(to_datafusion(error!(FeatureNotSupported, "{refused} is not supported for {name}")))
    }
}

fn check_literals(comparison: &Expr, order: &TextOrder) -> Result<TreeNodeRecursion> {
    let TextOrder::Enum(enum_type) = order else { return Ok(TreeNodeRecursion::Continue) };
    comparison.apply_children(|operand| {
        operand
            .as_literal()
            .and_then(|text| text.try_as_str()?)
            .map(|label| enum_type.position(label))
            .transpose()
            .map_err(to_datafusion)?;
        Ok(TreeNodeRecursion::Continue)
    })
}
