//! Converts the conjuncts of a fast-path query's WHERE into scan predicates. Each must compare a column with literals.

use std::borrow::Cow;

use datafusion::arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::{Column, ScalarValue};
use datafusion::logical_expr::expr::InList;
use datafusion::logical_expr::{Between, BinaryExpr, Expr, Operator};
use sqlparser::ast::{self, BinaryOperator, UnaryOperator, Value};

use super::shape::QueryShape;
use crate::plan::template::literal_type::LiteralType;
use crate::plan::template::relative_time::offset_from_now;
use crate::tables::PlanContext;

/// Converts the WHERE conditions of a fast-path query from syntax trees to predicates for the table scan.
pub(super) struct PredicateBinder<'a> {
    pub(super) shape: &'a QueryShape<'a>,
    pub(super) schema: &'a Schema,
    pub(super) context: &'a PlanContext,
}

impl PredicateBinder<'_> {
    /// Converts one AND term of WHERE to a scan predicate. Returns `None` unless it compares a column with literals or
    /// with a time such as `now() - 1h`.
    pub(super) fn bind_conjunct(&self, conjunct: &ast::Expr) -> Option<Expr> {
        match conjunct {
            ast::Expr::BinaryOp { left, op, right } => {
                let op = convert_operator(op)?;
                if let Some(column) = self.resolve_column(left) {
                    return Some(build_comparison(column_expr(column), op, self.bind_value(column, right)?));
                }
                let column = self.resolve_column(right)?;
                Some(build_comparison(self.bind_value(column, left)?, op, column_expr(column)))
            }
            ast::Expr::Between { expr, negated: false, low, high } => {
                let column = self.resolve_column(expr)?;
                let [low, high] = [low, high].map(|bound| self.bind_value(column, bound).map(Box::new));
                Some(Expr::Between(Between::new(Box::new(column_expr(column)), false, low?, high?)))
            }
            ast::Expr::InList { expr, list, negated: false } => {
                // Only the regular planner makes 0 and -0 equal in a list.
                let column = self.resolve_column(expr).filter(|column| !column.data_type().is_floating())?;
                let list = list.iter().map(|item| self.bind_value(column, item)).collect::<Option<Vec<_>>>()?;
                Some(Expr::InList(InList::new(Box::new(column_expr(column)), list, false)))
            }
            _ => None,
        }
    }

    fn resolve_column(&self, expr: &ast::Expr) -> Option<&Field> {
        self.schema.field_with_name(&self.shape.column_name(expr)?).ok()
    }

    fn bind_value(&self, column: &Field, expr: &ast::Expr) -> Option<Expr> {
        let value = match (literal_text(expr), column.data_type()) {
            (Some((text, quoted)), _) => LiteralType::for_column(column, quoted)?.parse(&text, self.context)?,
            (None, DataType::Timestamp(_, zone @ Some(_))) => ScalarValue::TimestampMicrosecond(
                Some(offset_from_now(expr, self.context)?.checked_add(self.context.now())?),
                zone.clone(),
            ),
            _ => return None,
        };
        Some(Expr::Literal(value, None))
    }
}

fn column_expr(column: &Field) -> Expr {
    Expr::Column(Column::new_unqualified(column.name()))
}

fn build_comparison(left: Expr, op: Operator, right: Expr) -> Expr {
    Expr::BinaryExpr(BinaryExpr::new(Box::new(left), op, Box::new(right)))
}

fn convert_operator(op: &BinaryOperator) -> Option<Operator> {
    Some(match op {
        BinaryOperator::Eq => Operator::Eq,
        BinaryOperator::Lt => Operator::Lt,
        BinaryOperator::LtEq => Operator::LtEq,
        BinaryOperator::Gt => Operator::Gt,
        BinaryOperator::GtEq => Operator::GtEq,
        _ => return None,
    })
}

/// Returns the text of a literal without its quotes, and whether it was quoted.
fn literal_text(expr: &ast::Expr) -> Option<(Cow<'_, str>, bool)> {
    match expr {
        ast::Expr::Value(value) => match &value.value {
            Value::SingleQuotedString(text) => Some((text.into(), true)),
            Value::Number(digits, false) => Some((digits.into(), false)),
            _ => None,
        },
        ast::Expr::UnaryOp { op: UnaryOperator::Minus, expr } => match literal_text(expr)? {
            (digits, false) if !digits.starts_with('-') => Some((format!("-{digits}").into(), false)),
            _ => None,
        },
        _ => None,
    }
}
