//! Converts the conjuncts of a fast-path query's WHERE into scan predicates. Each must compare a column with literals.

use std::borrow::Cow;

use datafusion::arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::{Column, ScalarValue};
use datafusion::logical_expr::expr::InList;
use datafusion::logical_expr::{Between, BinaryExpr, Expr, Operator};
use sqlparser::ast::{self, BinaryOperator, FunctionArguments, UnaryOperator, Value};

use super::shape::Shape;
use crate::plan::constant::Constant;
use crate::tables::PlanContext;
use syntax::build::{folded, parts_of};
use syntax::parser::markers::{Unit, duration_of};
use syntax::pgvalue::TimeZone;

/// Converts the WHERE conditions of one fast-path query.
pub(super) struct Conditions<'a> {
    pub(super) shape: &'a Shape<'a>,
    pub(super) schema: &'a Schema,
    pub(super) context: &'a PlanContext,
}

impl Conditions<'_> {
    /// Converts one conjunct. Returns `None` unless it compares a column with values that are known without planning.
    pub(super) fn read(&self, conjunct: &ast::Expr) -> Option<Expr> {
        match conjunct {
            ast::Expr::BinaryOp { left, op, right } => {
                let op = operator(op)?;
                if let Some(column) = self.column(left) {
                    return Some(compared(reference(column), op, self.value(column, right)?));
                }
                let column = self.column(right)?;
                Some(compared(self.value(column, left)?, op, reference(column)))
            }
            ast::Expr::Between { expr, negated: false, low, high } => {
                let column = self.column(expr)?;
                let [low, high] = [low, high].map(|bound| self.value(column, bound).map(Box::new));
                Some(Expr::Between(Between::new(Box::new(reference(column)), false, low?, high?)))
            }
            ast::Expr::InList { expr, list, negated: false } => {
                let column = self.column(expr)?;
                let list = list.iter().map(|item| self.value(column, item)).collect::<Option<Vec<_>>>()?;
                Some(Expr::InList(InList::new(Box::new(reference(column)), list, false)))
            }
            _ => None,
        }
    }

    fn column(&self, expr: &ast::Expr) -> Option<&Field> {
        self.schema.field_with_name(&self.shape.column(expr)?).ok()
    }

    fn value(&self, column: &Field, expr: &ast::Expr) -> Option<Expr> {
        let value = match (written(expr), column.data_type()) {
            (Some((text, quoted)), _) => Constant::beside(column, quoted)?.value(&text, self.context)?,
            (None, DataType::Timestamp(_, zone @ Some(_))) => {
                ScalarValue::TimestampMicrosecond(Some(self.relative(expr)?), zone.clone())
            }
            _ => return None,
        };
        Some(Expr::Literal(value, None))
    }

    /// Evaluates `now()`, `now() - 1h` and similar expressions to microseconds since the epoch.
    fn relative(&self, expr: &ast::Expr) -> Option<i64> {
        match expr {
            ast::Expr::Nested(inner) => self.relative(inner),
            ast::Expr::BinaryOp { left, op, right } => {
                let length = duration_of(right)?;
                // Outside UTC, a day does not always have 24 hours.
                let fixed = length.unit < Unit::Day || self.context.timezone == TimeZone::UTC;
                let nanos = length.unit.nanos().filter(|_| fixed)?.checked_mul(length.count)?;
                let micros = (nanos % 1000 == 0).then_some(nanos / 1000)?;
                match op {
                    BinaryOperator::Minus => self.relative(left)?.checked_sub(micros),
                    BinaryOperator::Plus => self.relative(left)?.checked_add(micros),
                    _ => None,
                }
            }
            _ => is_now(expr).then(|| self.context.now()),
        }
    }
}

fn reference(column: &Field) -> Expr {
    Expr::Column(Column::new_unqualified(column.name()))
}

fn compared(left: Expr, op: Operator, right: Expr) -> Expr {
    Expr::BinaryExpr(BinaryExpr::new(Box::new(left), op, Box::new(right)))
}

fn operator(op: &BinaryOperator) -> Option<Operator> {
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
fn written(expr: &ast::Expr) -> Option<(Cow<'_, str>, bool)> {
    match expr {
        ast::Expr::Value(value) => match &value.value {
            Value::SingleQuotedString(text) => Some((text.into(), true)),
            Value::Number(digits, false) => Some((digits.into(), false)),
            _ => None,
        },
        ast::Expr::UnaryOp { op: UnaryOperator::Minus, expr } => match written(expr)? {
            (digits, false) if !digits.starts_with('-') => Some((format!("-{digits}").into(), false)),
            _ => None,
        },
        _ => None,
    }
}

/// Returns whether `expr` is `now()` or TDengine's `now`.
fn is_now(expr: &ast::Expr) -> bool {
    match expr {
        ast::Expr::Identifier(ident) => ident.quote_style.is_none() && folded(ident) == "now",
        ast::Expr::Function(function) => {
            let bare = function.filter.is_none() && function.over.is_none() && function.within_group.is_empty();
            let none = matches!(&function.args, FunctionArguments::List(list)
                if list.args.is_empty() && list.clauses.is_empty() && list.duplicate_treatment.is_none());
            bare && none && parts_of(&function.name) == ["now"]
        }
        _ => false,
    }
}
