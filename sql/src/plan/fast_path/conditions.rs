//! Converts the conjuncts of a fast-path query's WHERE into scan predicates. Each must compare a column with literals.

use std::borrow::Cow;

use datafusion::arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::{Column, ScalarValue};
use datafusion::logical_expr::expr::InList;
use datafusion::logical_expr::{Between, BinaryExpr, Expr, Operator};
use sqlparser::ast::{self, BinaryOperator, FunctionArguments, UnaryOperator, Value};

use super::shape::QueryShape;
use crate::plan::literal_type::LiteralType;
use crate::tables::PlanContext;
use syntax::build::{fold_ident, fold_name_parts};
use syntax::parser::markers::{Unit, as_duration};
use syntax::pgvalue::TimeZone;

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
                let column = self.resolve_column(expr)?;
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
            (None, DataType::Timestamp(_, zone @ Some(_))) => {
                ScalarValue::TimestampMicrosecond(Some(self.evaluate_relative_time(expr)?), zone.clone())
            }
            _ => return None,
        };
        Some(Expr::Literal(value, None))
    }

    /// Evaluates `now()`, `now() - 1h` and similar expressions to microseconds since the epoch.
    fn evaluate_relative_time(&self, expr: &ast::Expr) -> Option<i64> {
        match expr {
            ast::Expr::Nested(inner) => self.evaluate_relative_time(inner),
            ast::Expr::BinaryOp { left, op, right } => {
                let length = as_duration(right)?;
                // Outside UTC, a day does not always have 24 hours.
                let fixed = length.unit < Unit::Day || self.context.timezone == TimeZone::UTC;
                let nanos = length.unit.nanos().filter(|_| fixed)?.checked_mul(length.count)?;
                let micros = (nanos % 1000 == 0).then_some(nanos / 1000)?;
                match op {
                    BinaryOperator::Minus => self.evaluate_relative_time(left)?.checked_sub(micros),
                    BinaryOperator::Plus => self.evaluate_relative_time(left)?.checked_add(micros),
                    _ => None,
                }
            }
            _ => is_now(expr).then(|| self.context.now()),
        }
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

/// Returns whether `expr` is `now()` or TDengine's `now`.
fn is_now(expr: &ast::Expr) -> bool {
    match expr {
        ast::Expr::Identifier(ident) => ident.quote_style.is_none() && fold_ident(ident) == "now",
        ast::Expr::Function(function) => {
            let bare = function.filter.is_none() && function.over.is_none() && function.within_group.is_empty();
            let none = matches!(&function.args, FunctionArguments::List(list)
                if list.args.is_empty() && list.clauses.is_empty() && list.duplicate_treatment.is_none());
            bare && none && fold_name_parts(&function.name) == ["now"]
        }
        _ => false,
    }
}
