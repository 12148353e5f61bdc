//! Evaluates the simple expressions of VALUES and TAGS without the planner: literals, and timestamps with durations
//! added to them.

use model::{DataType, Precision, Result, Value};
use sqlparser::ast::{BinaryOperator, Expr, Function, FunctionArguments, UnaryOperator, Value as Sql, ValueWithSpan};

use super::fast::add_durations;
use crate::literal::{Literal, LiteralContext, LiteralRules, is_string, now, today};
use crate::parser::markers::{Duration, as_duration};
use crate::pgtype::PgType;
use crate::pgvalue::{ValueSettings, decode};

/// Evaluates the constant expressions of VALUES and TAGS for one table.
#[derive(Clone, Copy)]
pub struct ConstantReader {
    /// The timestamp precision of the table's database.
    pub precision: Precision,
    /// The statement's current time and time zone.
    pub context: LiteralContext,
    /// The subset of TDengine's additional literal formats that is accepted, beyond those of PostgreSQL.
    pub rules: LiteralRules,
}

impl ConstantReader {
    /// Converts `expr` to a value of `data_type`. Returns `None` if the expression must be evaluated by the planner.
    #[must_use]
    pub fn read_expr(&self, expr: &Expr, data_type: DataType) -> Option<Result<Value>> {
        let mut scratch = String::new();
        let literal = self.find_literal(expr, Some(data_type), &mut scratch)?;
        Some(self.read_literal(literal, data_type))
    }

    /// Converts `literal` to a value of `data_type`.
    ///
    /// # Errors
    ///
    /// The same as for [`LiteralRules::read_value`].
    pub fn read_literal(&self, literal: Literal<'_>, data_type: DataType) -> Result<Value> {
        self.rules.read_value(literal, data_type, self.precision, &self.context)
    }

    /// Returns `expr` as a literal, or `None` if it must be evaluated by the planner. `scratch` provides storage for
    /// the text of a signed number.
    pub(super) fn find_literal<'e>(
        &self,
        expr: &'e Expr,
        data_type: Option<DataType>,
        scratch: &'e mut String,
    ) -> Option<Literal<'e>> {
        match (expr, data_type) {
            (_, Some(data_type)) if data_type.is_timestamp() => self.find_time(expr, data_type, scratch),
            // TDengine stores the bare words NOW and TODAY in a text column.
            (Expr::Identifier(_), Some(data_type)) if self.rules.is_lenient && is_string(data_type) => {
                clock_word(expr).map(Literal::Text)
            }
            _ => plain_literal(expr, scratch),
        }
    }

    fn find_time<'e>(&self, expr: &'e Expr, data_type: DataType, scratch: &'e mut String) -> Option<Literal<'e>> {
        let (start, steps) = split_durations(expr)?;
        let precision = data_type.precision(self.precision);
        if let Some(word) = clock_word(start) {
            let clock = if word == "now" { now } else { today };
            return add_durations(clock(precision, &self.context), &steps, precision).map(Literal::Ticks);
        }
        let literal = plain_literal(start, scratch)?;
        if steps.is_empty() {
            return Some(literal);
        }
        if !is_literal_with_durations(expr) {
            return None;
        }
        let is_like_series = data_type == DataType::Timestamp || precision == self.precision;
        let instant = if is_like_series { DataType::Timestamp } else { DataType::TimestampTz(None) };
        // If the base value is not a timestamp, pass it on so that the column reports the error.
        let Ok(Value::Int(start)) = self.read_literal(literal, instant) else { return Some(literal) };
        let nanos = steps.iter().map(|step| Some(i128::from(step.count) * i128::from(step.unit.nanos()?)));
        let tick = i128::from(precision.nanos_per_tick());
        let ticks = i128::from(start) + (nanos.sum::<Option<i128>>()? + tick / 2).div_euclid(tick);
        i64::try_from(ticks).ok().map(Literal::Ticks)
    }
}

/// Returns whether `expr` adds durations of a fixed length to a literal, as `1767225600000 + 1h` does.
#[must_use]
fn is_literal_with_durations(expr: &Expr) -> bool {
    split_durations(expr).is_some_and(|(start, steps)| {
        !steps.is_empty()
            && steps.iter().all(|step| step.unit.nanos().is_some())
            && plain_literal(start, &mut String::new()).is_some_and(may_be_time)
    })
}

/// Returns whether the literal in `literal + duration` can be read as a timestamp. It cannot if it is a string such as
/// `'1 hour'`, which is an interval, as in PostgreSQL.
fn may_be_time(literal: Literal<'_>) -> bool {
    match literal {
        Literal::Text(text) => {
            text.parse::<i64>().is_ok()
                || decode(PgType::INTERVAL, false, text.as_bytes(), &ValueSettings::default()).is_err()
        }
        other => matches!(other, Literal::Number(_)),
    }
}

fn plain_literal<'e>(expr: &'e Expr, scratch: &'e mut String) -> Option<Literal<'e>> {
    match expr {
        Expr::Value(ValueWithSpan { value, .. }) => match value {
            Sql::Null => Some(Literal::Null),
            Sql::Boolean(value) => Some(Literal::Bool(*value)),
            Sql::Number(digits, _) => Some(Literal::Number(digits)),
            Sql::SingleQuotedString(text) | Sql::DoubleQuotedString(text) => Some(Literal::Text(text)),
            _ => None,
        },
        Expr::UnaryOp { op: op @ (UnaryOperator::Minus | UnaryOperator::Plus), expr } => match &**expr {
            Expr::Value(ValueWithSpan { value: Sql::Number(digits, _), .. }) => {
                scratch.push(if *op == UnaryOperator::Minus { '-' } else { '+' });
                scratch.push_str(digits);
                Some(Literal::Number(scratch))
            }
            _ => None,
        },
        _ => None,
    }
}

/// Splits an expression such as `now + 1h - 5m` into its base (`now`) and the signed durations added to it. Returns
/// `None` if it has a binary operation other than adding or subtracting a duration.
fn split_durations(expr: &Expr) -> Option<(&Expr, Vec<Duration>)> {
    let mut rest = expr;
    let mut steps = Vec::new();
    while let Expr::BinaryOp { left, op, right } = rest {
        let (other, step) = match (op, as_duration(right)) {
            (BinaryOperator::Plus, Some(step)) => (left, step),
            (BinaryOperator::Minus, Some(step)) => (left, Duration { count: -step.count, ..step }),
            (BinaryOperator::Plus, None) => (right, as_duration(left)?),
            _ => return None,
        };
        steps.insert(0, step);
        rest = other;
    }
    Some((rest, steps))
}

/// Returns "now" or "today" if `expr` is that word, with or without parentheses.
pub(super) fn clock_word(expr: &Expr) -> Option<&'static str> {
    let name = match expr {
        Expr::Identifier(name) => name.to_string(),
        Expr::Function(Function { name, args, .. }) if has_no_arguments(args) => name.to_string(),
        _ => return None,
    };
    ["now", "today"].into_iter().find(|word| name.eq_ignore_ascii_case(word))
}

fn has_no_arguments(args: &FunctionArguments) -> bool {
    match args {
        FunctionArguments::None => true,
        FunctionArguments::List(list) => list.args.is_empty(),
        FunctionArguments::Subquery(_) => false,
    }
}

/// Returns whether `expr` is a literal or parameter that [`super::from_ast`] can read without evaluating a query.
#[must_use]
pub fn is_literal(expr: &Expr) -> bool {
    match expr {
        Expr::Value(_) => true,
        Expr::UnaryOp { op: UnaryOperator::Minus | UnaryOperator::Plus, expr } => {
            is_literal(expr) && !crate::build::is_placeholder(expr)
        }
        Expr::Identifier(name) => ["now", "today", "default"].contains(&name.value.to_ascii_lowercase().as_str()),
        _ => is_literal_with_durations(expr),
    }
}
