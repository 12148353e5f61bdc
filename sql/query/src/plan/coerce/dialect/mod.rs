//! Coerces operands that TDengine can combine but PostgreSQL cannot: numbers, text, booleans and timestamps.
//!
//! The operands are converted to types that PostgreSQL's rules accept, and those rules are then applied. [`branches`]
//! does the same for CASE, GREATEST and IN.
//!
//! Start reading at [`Coercer::convert_operands`].

mod branches;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::{Expr, Operator, lit};

use super::operators::is_comparison;
use super::{Coercer, as_integer_literal, cast_to};
use crate::plan::types::{ExprType, category};
use sql_functions::floats;
use sql_functions::pg::{as_decimal, as_double};
use sql_functions::window::{from_ticks, to_ticks};
use syntax::pgtype::PgType;

/// The groups of types between which TDengine converts implicitly.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TypeFamily {
    Boolean,
    Number,
    Time,
    Text,
    /// A quoted literal, whose type PostgreSQL infers from the other operand.
    Literal,
    Other,
}

impl Coercer<'_> {
    fn family(&self, expr: &Expr) -> TypeFamily {
        match self.expr_type(expr) {
            Some(expr_type) if expr_type.is_unknown() && expr.as_literal().is_some_and(|value| !value.is_null()) => {
                TypeFamily::Literal
            }
            Some(expr_type) if expr_type.is_unknown() || super::operators::is_oid_name(&expr_type) => TypeFamily::Other,
            Some(expr_type) if expr_type.arrow == DataType::Boolean => TypeFamily::Boolean,
            Some(expr_type) if expr_type.arrow.is_numeric() => TypeFamily::Number,
            Some(expr_type) if matches!(expr_type.arrow, DataType::Timestamp(..)) => TypeFamily::Time,
            Some(expr_type) if category(expr_type.pg) == 'S' => TypeFamily::Text,
            _ => TypeFamily::Other,
        }
    }

    /// Converts a value to a number as TDengine does: a boolean to 0 or 1, a timestamp to its ms, µs or ns since the
    /// epoch, and text to the number that it starts with.
    pub(super) fn to_number(&self, expr: Expr) -> Expr {
        match self.family(&expr) {
            TypeFamily::Boolean => cast_to(expr, DataType::Int32),
            TypeFamily::Text | TypeFamily::Literal => as_double().call(vec![expr]),
            TypeFamily::Time => {
                let time = self.time_type(&expr);
                to_ticks(expr, &time)
            }
            TypeFamily::Number | TypeFamily::Other => expr,
        }
    }

    /// Converts a value to a number for a comparison with type `other`. Text is parsed with the precision of that type.
    fn to_comparable(&self, expr: Expr, other: &DataType) -> Expr {
        match (self.family(&expr), other) {
            (TypeFamily::Text | TypeFamily::Literal, DataType::Int64 | DataType::UInt64) => {
                as_decimal().call(vec![expr])
            }
            (TypeFamily::Text | TypeFamily::Literal, DataType::Float32) => {
                cast_to(self.to_number(expr), DataType::Float32)
            }
            _ => self.to_number(expr),
        }
    }

    /// Returns the timestamp type whose unit (ms, µs or ns) applies when `time` is converted to or from an integer. An
    /// expression that reads columns keeps its own unit. A constant uses the database's.
    pub(super) fn time_type(&self, time: &Expr) -> DataType {
        match self.arrow_type(time).unwrap_or(DataType::Null) {
            DataType::Timestamp(_, zone) if !time.any_column_refs() => {
                DataType::Timestamp(self.context.precision().unit(), zone)
            }
            time_type => self.tick_type(time, time_type),
        }
    }

    /// Builds `timestamp + number` or `timestamp - number`, where the number counts the timestamp's units (ms, µs or
    /// ns). Returns `None` if the expression is left to the general coercion rules.
    pub(super) fn shift_time(&self, left: &Expr, op: Operator, right: &Expr) -> Result<Option<Expr>> {
        use TypeFamily::{Boolean, Number, Time};
        let (time, ticks) = match (self.family(left), op, self.family(right)) {
            // The general rules add a literal to a column in a form that scans can evaluate.
            _ if left.any_column_refs() && as_integer_literal(right).is_some() => return Ok(None),
            (Time, Operator::Plus | Operator::Minus, Number | Boolean) => (left, right),
            (Number | Boolean, Operator::Plus, Time) => (right, left),
            _ => return Ok(None),
        };
        let ticks = cast_to(self.to_number(ticks.clone()), DataType::Int64);
        Ok(Some(from_ticks(self.coerce_binary(self.to_number(time.clone()), op, ticks)?, &self.time_type(time))))
    }

    /// Converts the operands of a comparison or an arithmetic operator as TDengine does.
    pub(super) fn convert_operands(&self, left: Expr, op: Operator, right: Expr) -> Result<(Expr, Expr)> {
        use TypeFamily::{Boolean, Literal, Number, Other, Text, Time};
        let (Some(left_type), Some(other)) = (self.expr_type(&left), self.expr_type(&right)) else {
            return Ok((left, right));
        };
        let compares = is_comparison(op);
        let adds = matches!(op, Operator::Plus | Operator::Minus);
        if adds && other.pg == PgType::INTERVAL {
            return self.convert_before_duration((left, left_type), (right, other));
        }
        let is_unreadable = |literal: &Expr, to| self.convert(literal.clone(), &ExprType::unknown(), to).is_err();
        let needs_numbers = match (self.family(&left), self.family(&right)) {
            _ if matches!(op, Operator::And | Operator::Or | Operator::StringConcat) => false,
            (Boolean, Number) | (Number, Boolean) => true,
            _ if !compares && !op.is_numerical_operators() => false,
            (Other, _) | (_, Other) => false,
            (Time, Number) | (Number, Time) if compares => !left_type.arrow.is_integer() && !other.arrow.is_integer(),
            (Number, Time) => true,
            (Time, _) | (_, Time) => !compares && !adds,
            (Number, Literal) => is_unreadable(&right, &left_type),
            (Literal, Number) => is_unreadable(&left, &other),
            (Text, Number | Boolean) | (Number | Boolean, Text) => true,
            _ => !compares,
        };
        let (left, right) = match needs_numbers {
            true if compares => (self.to_comparable(left, &other.arrow), self.to_comparable(right, &left_type.arrow)),
            true => (self.to_number(left), self.to_number(right)),
            false => (left, right),
        };
        Ok(match op {
            _ if compares => (self.round_to_float(left, &other), self.round_to_float(right, &left_type)),
            Operator::Plus | Operator::Minus | Operator::Multiply => self.widen_integers(left, right),
            _ => (left, right),
        })
    }

    /// Converts the operands of an expression such as `x + 5s`. An integer literal `x` becomes a timestamp. So does a
    /// string literal that is not a duration. If `x` is another integer, such as a column, `5s` becomes an integer in
    /// the database's time unit.
    fn convert_before_duration(
        &self,
        (left, left_type): (Expr, ExprType),
        (right, duration): (Expr, ExprType),
    ) -> Result<(Expr, Expr)> {
        let is_text = left_type.is_unknown() && left.as_literal().is_some();
        if as_integer_literal(&left).is_some() || is_text && self.convert(left.clone(), &left_type, &duration).is_err()
        {
            return Ok((self.coerce_time_operand(&self.ticks_to_timestamp(lit(0)), left)?, right));
        }
        Ok((left, self.interval_to_ticks(&left_type, &right).unwrap_or(right)))
    }

    /// Rounds a literal or parameter that is compared with a FLOAT, just as it would be rounded when stored in the
    /// column.
    fn round_to_float(&self, expr: Expr, beside: &ExprType) -> Expr {
        match &expr {
            _ if beside.arrow != DataType::Float32 => expr,
            Expr::Literal(value, _) => floats::nearest_literal(value, &beside.arrow).map_or(expr, lit),
            Expr::Placeholder(_)
                if self
                    .arrow_type(&expr)
                    .is_some_and(|data_type| data_type == DataType::Float64 || data_type.is_decimal()) =>
            {
                cast_to(expr, DataType::Float32)
            }
            _ => expr,
        }
    }

    /// Casts `left` to a wider type in integer arithmetic, because such arithmetic does not overflow in TDengine.
    ///
    /// This changes the result type, which programs rely on. Without `results = 'tdengine'`, the cast is therefore
    /// added only if an operand is a large literal: at least half of its type's maximum.
    fn widen_integers(&self, left: Expr, right: Expr) -> (Expr, Expr) {
        let bytes = |expr| {
            self.expr_type(expr).filter(|expr_type| expr_type.arrow.is_signed_integer())?.arrow.primitive_width()
        };
        let Some(bytes) = bytes(&left).zip(bytes(&right)).map(|(left, right)| left.max(right)) else {
            return (left, right);
        };
        let is_large =
            |expr| as_integer_literal(expr).is_some_and(|value| value.unsigned_abs() >= 1 << (8 * bytes - 2));
        let has_large_literal = is_large(&left) || is_large(&right);
        let wider = match bytes {
            8 if has_large_literal && self.context.tdengine_results => DataType::Decimal128(19, 0),
            ..8 if has_large_literal || self.context.tdengine_results => DataType::Int64,
            _ => return (left, right),
        };
        (cast_to(left, wider), right)
    }

    /// Converts a number, text or timestamp that is used as a condition to `value <> 0`, as TDengine does. Returns
    /// `None` for booleans and other types, which PostgreSQL's rules handle.
    pub(super) fn to_condition(&self, expr: &Expr) -> Option<Result<Expr>> {
        let is_boolean =
            || self.convert(expr.clone(), &ExprType::unknown(), &ExprType::from_arrow(DataType::Boolean)).is_ok();
        match self.family(expr) {
            TypeFamily::Boolean | TypeFamily::Other => None,
            TypeFamily::Literal if is_boolean() => None,
            _ => Some(self.coerce_binary(self.to_number(expr.clone()), Operator::NotEq, lit(0))),
        }
    }
}
