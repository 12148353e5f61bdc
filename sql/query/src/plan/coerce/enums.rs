//! Orders the values of an enum by their positions in its list of labels.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::logical_expr::{Expr, Operator};
use model::error;
use model::schema::definition::EnumType;
use sql_context::error::to_datafusion;
use sql_functions::pg::casts::enums;
use sql_functions::pg::casts::type_label::TypeLabel;

use super::Coercer;
use crate::tree::Tree;

impl Coercer<'_> {
    /// Returns the enum in a value, row or array. After label inference, only columns and label functions have one.
    pub(super) fn enum_type(&self, expr: &Expr) -> Option<Arc<EnumType>> {
        match expr {
            Expr::Alias(alias) => self.enum_type(&alias.expr),
            Expr::Cast(cast) => self.enum_type(&cast.expr),
            Expr::Column(column) => {
                find_enum(&TypeLabel::from_field(self.schema.field(self.schema.maybe_index_of_column(column)?))?)
            }
            other => find_enum(TypeLabel::from_expr(other)?),
        }
    }

    /// Makes an expression compare positions if it orders the values of an enum.
    pub(super) fn compare_enums(&self, expr: Expr) -> Result<Expr> {
        let mut found = None;
        expr.apply_children(|operand| {
            found = found.take().or_else(|| self.enum_type(operand));
            Ok(TreeNodeRecursion::Continue)
        })?;
        let Some(enum_type) = found else { return Ok(expr) };
        let by_position = |expr: Expr| {
            expr.map_children(|operand| Ok(Transformed::yes(enums::call(enums::POSITION, operand, &enum_type)))).data()
        };
        let is_enum = |value: Option<&Expr>| value.is_some_and(|value| self.enum_type(value).is_some());
        let is_ordering = |argument: &Expr| {
            matches!(argument.as_literal().and_then(|text| text.try_as_str()?), Some("<" | "<=" | ">" | ">="))
        };
        let refused = match &expr {
            Expr::BinaryExpr(binary)
                if matches!(binary.op, Operator::Lt | Operator::LtEq | Operator::Gt | Operator::GtEq) =>
            {
                return by_position(expr);
            }
            Expr::Between(_) => return by_position(expr),
            Expr::ScalarFunction(call) if matches!(call.name(), "greatest" | "least") => {
                return Ok(enums::call(enums::LABEL, by_position(expr)?, &enum_type));
            }
            Expr::ScalarFunction(call) if call.name() == "pg_any" && call.args.iter().any(is_ordering) => {
                "ANY or ALL with this operator"
            }
            Expr::ScalarFunction(call) if call.name().contains("percentile") => "a percentile",
            Expr::WindowFunction(call)
                if matches!(call.fun.name(), "min" | "max") && is_enum(call.params.args.first()) =>
            {
                "min or max with OVER"
            }
            Expr::AggregateFunction(call)
                if call.params.distinct && is_enum(call.params.order_by.first().map(|key| &key.expr)) =>
            {
                "an aggregate with DISTINCT and ORDER BY"
            }
            Expr::ScalarFunction(call) if matches!(call.name(), "array_append" | "array_prepend") => {
                return check_literals(&expr, &enum_type).map(|_| expr);
            }
            other if super::bytea::compares_operands(other) => return check_literals(other, &enum_type).map(|_| expr),
            _ => return Ok(expr),
        };
        Err(to_datafusion(error!(FeatureNotSupported, "{refused} is not supported for enum {}", enum_type.name)))
    }
}

fn find_enum(label: &TypeLabel) -> Option<Arc<EnumType>> {
    match label {
        TypeLabel::Enum(enum_type) => Some(Arc::clone(enum_type)),
        TypeLabel::Row { fields, .. } => fields.iter().flatten().find_map(find_enum),
        TypeLabel::Scalar(_) => None,
    }
}

fn check_literals(comparison: &Expr, enum_type: &EnumType) -> Result<TreeNodeRecursion> {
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
