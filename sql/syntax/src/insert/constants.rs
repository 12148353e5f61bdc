//! Expressions of VALUES and TAGS that are read without the planner: literals, and times with durations added to them.

use model::{DataType, Precision, Result, Value};
use sqlparser::ast::{BinaryOperator, Expr, Function, FunctionArguments, UnaryOperator, Value as Sql, ValueWithSpan};

use super::fast::shifted;
use crate::literal::{Literal, LiteralRules, Reading, is_string, now, today};
use crate::parser::markers::{Duration, duration_of};
use crate::pgtype::PgType;
use crate::pgvalue::{ValueSettings, decode};

/// Reads such expressions for one table.
#[derive(Clone, Copy)]
pub struct ConstantReader {
    /// The length of a tick in the table's database.
    pub precision: Precision,
    /// The time and the zone of the statement.
    pub reading: Reading,
    /// TDengine's rules, as far as they apply.
    pub rules: LiteralRules,
}

impl ConstantReader {
    /// Returns the value of `expr` in a type, or None if it has to be evaluated.
    #[must_use]
    pub fn read_expr(&self, expr: &Expr, data_type: DataType) -> Option<Result<Value>> {
        let mut scratch = String::new();
        let literal = self.find_literal(expr, Some(data_type), &mut scratch)?;
        Some(self.read_literal(literal, data_type))
    }

    /// Returns the value of `literal` in a type.
    ///
    /// # Errors
    ///
    /// As [`LiteralRules::read_value`].
    pub fn read_literal(&self, literal: Literal<'_>, data_type: DataType) -> Result<Value> {
        self.rules.read_value(literal, data_type, self.precision, &self.reading)
    }

    /// Returns the literal that `expr` is, or None if it has to be evaluated. `scratch` holds a number with its sign.
    pub(super) fn find_literal<'e>(
        &self,
        expr: &'e Expr,
        data_type: Option<DataType>,
        scratch: &'e mut String,
    ) -> Option<Literal<'e>> {
        match (expr, data_type) {
            (_, Some(DataType::Timestamp)) => self.find_time(expr, scratch),
            // TDengine stores the bare words NOW and TODAY in a text column.
            (Expr::Identifier(_), Some(data_type)) if self.rules.is_lenient && is_string(data_type) => {
                clock_word(expr).map(Literal::Text)
            }
            _ => plain_literal(expr, scratch),
        }
    }

    fn find_time<'e>(&self, expr: &'e Expr, scratch: &'e mut String) -> Option<Literal<'e>> {
        let (start, steps) = split_durations(expr)?;
        if let Some(word) = clock_word(start) {
            let clock = if word == "now" { now } else { today };
            return shifted(clock(self.precision, &self.reading), &steps, self.precision).map(Literal::Ticks);
        }
        let literal = plain_literal(start, scratch)?;
        if steps.is_empty() {
            return Some(literal);
        }
        if !is_literal_with_durations(expr) {
            return None;
        }
        // The column refuses a start that is no time in its own words.
        let Ok(Value::Int(start)) = self.read_literal(literal, DataType::Timestamp) else { return Some(literal) };
        let nanos = steps.iter().map(|step| Some(i128::from(step.count) * i128::from(step.unit.nanos()?)));
        let tick = i128::from(self.precision.nanos_per_tick());
        let ticks = i128::from(start) + (nanos.sum::<Option<i128>>()? + tick / 2).div_euclid(tick);
        i64::try_from(ticks).ok().map(Literal::Ticks)
    }
}

/// Returns whether `expr` adds durations of a fixed length to a literal, as `1767225600000 + 1h` does.
#[must_use]
pub fn is_literal_with_durations(expr: &Expr) -> bool {
    split_durations(expr).is_some_and(|(start, steps)| {
        !steps.is_empty()
            && steps.iter().all(|step| step.unit.nanos().is_some())
            && plain_literal(start, &mut String::new()).is_some_and(may_be_time)
    })
}

/// Returns whether a literal beside a duration stands for a time. A string such as `'1 hour'` is an interval, as in PostgreSQL.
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

/// Splits a sum into its durations and the one term that is none. Returns None if it has another shape.
fn split_durations(expr: &Expr) -> Option<(&Expr, Vec<Duration>)> {
    let (mut rest, mut steps) = (expr, Vec::new());
    while let Expr::BinaryOp { left, op, right } = rest {
        let (other, step) = match (op, duration_of(right)) {
            (BinaryOperator::Plus, Some(step)) => (left, step),
            (BinaryOperator::Minus, Some(step)) => (left, Duration { count: -step.count, ..step }),
            (BinaryOperator::Plus, None) => (right, duration_of(left)?),
            _ => return None,
        };
        steps.insert(0, step);
        rest = other;
    }
    Some((rest, steps))
}

/// Returns "now" or "today" if `expr` is that word, with or without parentheses.
fn clock_word(expr: &Expr) -> Option<&'static str> {
    let name = match expr {
        Expr::Identifier(name) => name.to_string(),
        Expr::Function(Function { name, args, .. }) if no_arguments(args) => name.to_string(),
        _ => return None,
    };
    ["now", "today"].into_iter().find(|word| name.eq_ignore_ascii_case(word))
}

fn no_arguments(args: &FunctionArguments) -> bool {
    match args {
        FunctionArguments::None => true,
        FunctionArguments::List(list) => list.args.is_empty(),
        FunctionArguments::Subquery(_) => false,
    }
}
