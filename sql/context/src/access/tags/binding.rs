//! Converts the WITH clause of GRANT and REVOKE to a [`TagCondition`].

use model::access::{TagCondition, TagTest};
use model::schema::{Column, Relation};
use model::{DataType, Error, Precision, Result, Value, error, fail};
use sqlparser::ast::{self, BinaryOperator, Expr, UnaryOperator};
use syntax::build::strip_parentheses;
use syntax::build::{as_string_literal, fold_ident};
use syntax::literal::{Literal, LiteralContext, LiteralRules};

use super::evaluation::comparison_type;

/// The maximum length of a formatted condition.
const CONDITION_BYTES_MAX: usize = 4096;
/// The maximum nesting of AND, OR and NOT. A chain of one operator is one level.
const DEPTH_MAX: usize = 16;

/// Resolves the tags of a condition in `stable`, and converts its constants to their types.
///
/// # Errors
///
/// For anything but tests of tags against constants, for a constant that its tag cannot hold, or past a limit.
pub fn bind(expr: &Expr, stable: &Relation, precision: Precision, literals: &LiteralContext) -> Result<TagCondition> {
    if stable.tags.is_empty() {
        fail!(WrongObjectType, "a condition on tags needs a super table, but \"{}\" is not one", stable.name);
    }
    let condition = ConditionBinder { stable, precision, literals }.bind_expr(expr, 0)?;
    if super::format(&condition, stable, precision).len() > CONDITION_BYTES_MAX {
        fail!(ProgramLimitExceeded, "a condition on tags can have at most {CONDITION_BYTES_MAX} bytes");
    }
    Ok(condition)
}

struct ConditionBinder<'a> {
    stable: &'a Relation,
    precision: Precision,
    literals: &'a LiteralContext,
}

impl ConditionBinder<'_> {
    fn bind_expr(&self, expr: &Expr, depth: usize) -> Result<TagCondition> {
        if depth > DEPTH_MAX {
            fail!(ProgramLimitExceeded, "a condition on tags can be nested at most {DEPTH_MAX} deep");
        }
        let test_null = |tag| self.find_tag(tag).map(|tag| TagCondition::Test(tag.id, TagTest::IsNull));
        Ok(match strip_parentheses(expr) {
            Expr::BinaryOp { op: op @ BinaryOperator::And, .. } => TagCondition::All(self.bind_chain(expr, op, depth)?),
            Expr::BinaryOp { op: op @ BinaryOperator::Or, .. } => TagCondition::Any(self.bind_chain(expr, op, depth)?),
            Expr::BinaryOp { left, op, right } => self.bind_comparison(left, op, right)?,
            Expr::UnaryOp { op: UnaryOperator::Not, expr } => negate_if(true, self.bind_expr(expr, depth + 1)?),
            Expr::IsNull(tag) => test_null(tag)?,
            Expr::IsNotNull(tag) => negate_if(true, test_null(tag)?),
            Expr::InList { expr, list, negated } if !list.is_empty() => {
                let tag = self.find_tag(expr)?;
                let values = list.iter().map(|item| self.read_constant(item, tag)).collect::<Result<_>>()?;
                negate_if(*negated, TagCondition::Test(tag.id, TagTest::In(values)))
            }
            Expr::Between { expr, negated, low, high } => {
                let low = self.bind_comparison(expr, &BinaryOperator::GtEq, low)?;
                let high = self.bind_comparison(expr, &BinaryOperator::LtEq, high)?;
                negate_if(*negated, TagCondition::All(vec![low, high]))
            }
            Expr::Like { negated, any: false, expr, pattern, escape_char: None } => {
                negate_if(*negated, self.bind_like(expr, pattern)?)
            }
            // A test of a dropped tag is formatted as NULL, and a dump that contains it must be restorable.
            Expr::Value(literal) if literal.value == ast::Value::Null => {
                TagCondition::Test(self.stable.tags[0].id, TagTest::In(vec![Value::Null]))
            }
            _ => return Err(unsupported_expression()),
        })
    }

    /// Binds the operands of a chain such as `a OR b OR c`, without recursing for each.
    fn bind_chain(&self, chain: &Expr, operator: &BinaryOperator, depth: usize) -> Result<Vec<TagCondition>> {
        let mut operands = Vec::new();
        let mut pending = vec![chain];
        while let Some(expr) = pending.pop() {
            match strip_parentheses(expr) {
                Expr::BinaryOp { left, op, right } if op == operator => pending.extend([&**right, &**left]),
                operand => match (self.bind_expr(operand, depth + 1)?, operator) {
                    (TagCondition::All(parts), BinaryOperator::And)
                    | (TagCondition::Any(parts), BinaryOperator::Or) => operands.extend(parts),
                    (other, _) => operands.push(other),
                },
            }
        }
        Ok(operands)
    }

    fn bind_comparison(&self, left: &Expr, operator: &BinaryOperator, right: &Expr) -> Result<TagCondition> {
        use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
        let is_tag_first = matches!(strip_parentheses(left), Expr::Identifier(_));
        let (tag, constant) = if is_tag_first { (left, right) } else { (right, left) };
        let tag = self.find_tag(tag)?;
        let value = self.read_constant(constant, tag);
        let test = match (operator, is_tag_first) {
            (Eq | NotEq, _) => TagTest::In(vec![value?]),
            (Lt | GtEq, true) | (Gt | LtEq, false) => TagTest::Less(value?),
            (Gt | LtEq, true) | (Lt | GtEq, false) => TagTest::Greater(value?),
            _ => return Err(unsupported_expression()),
        };
        Ok(negate_if(matches!(operator, NotEq | LtEq | GtEq), TagCondition::Test(tag.id, test)))
    }

    fn bind_like(&self, tag: &Expr, pattern: &Expr) -> Result<TagCondition> {
        let tag = self.find_tag(tag)?;
        if !tag.data_type.is_text() {
            fail!(UndefinedFunction, "LIKE needs text, but tag \"{}\" is of type {}", tag.name, tag.data_type);
        }
        match self.read_constant(pattern, tag)? {
            Value::Text(pattern) => Ok(TagCondition::Test(tag.id, TagTest::Like(pattern))),
            _ => Err(unsupported_expression()),
        }
    }

    fn find_tag(&self, expr: &Expr) -> Result<&Column> {
        let Expr::Identifier(name) = strip_parentheses(expr) else { return Err(unsupported_expression()) };
        let name = fold_ident(name);
        match self.stable.tag(&name) {
            Some(tag) if matches!(tag.data_type, DataType::Json | DataType::Geometry(_)) => {
                fail!(FeatureNotSupported, "a condition cannot test tag \"{name}\" of type {}", tag.data_type)
            }
            Some(tag) => Ok(tag),
            None if name == "tbname" || self.stable.column(&name).is_some() => {
                fail!(FeatureNotSupported, "a condition can test only tags, but \"{name}\" is not a tag")
            }
            None => fail!(UndefinedColumn, "tag \"{name}\" of relation \"{}\" does not exist", self.stable.name),
        }
    }

    fn read_constant(&self, expr: &Expr, tag: &Column) -> Result<Value> {
        let (sign, unsigned) = match strip_parentheses(expr) {
            Expr::UnaryOp { op: UnaryOperator::Minus, expr } => ("-", &**expr),
            other => ("", other),
        };
        let Expr::Value(literal) = unsigned else { return Err(unsupported_expression()) };
        let text = match (&literal.value, sign) {
            (ast::Value::Null, "") => return Ok(Value::Null),
            (ast::Value::Number(..) | ast::Value::Boolean(_), _) if tag.data_type.is_text() => {
                fail!(UndefinedFunction, "tag \"{}\" can be compared only with a string", tag.name)
            }
            (ast::Value::Number(digits, _), _) => format!("{sign}{digits}"),
            (ast::Value::Boolean(value), "") => value.to_string(),
            (ast::Value::DoubleQuotedString(text), "") => text.clone(),
            _ => as_string_literal(expr).ok_or_else(unsupported_expression)?.to_owned(),
        };
        let is_ticks = tag.data_type.is_timestamp() && text.parse::<i64>().is_ok();
        let literal = if is_ticks { Literal::Number(&text) } else { Literal::Text(&text) };
        let value = LiteralRules::default().read_value(literal, comparison_type(tag), self.precision, self.literals)?;
        let scale = match tag.data_type {
            DataType::Decimal(_, scale) => i64::from(scale),
            DataType::Timestamp => i64::from(9 - self.precision.nanos_per_tick().ilog10()),
            _ => i64::MAX,
        };
        // A rounded constant would select other tables than the written one.
        if count_fractional_digits(&text) > scale {
            fail!(InvalidParameterValue, "\"{text}\" has more fractional digits than tag \"{}\"", tag.name);
        }
        Ok(value)
    }
}

/// Counts the digits after the decimal point of a number or timestamp, without trailing zeros.
fn count_fractional_digits(text: &str) -> i64 {
    let fraction = text.rsplit_once('.').and_then(|(_, rest)| rest.split(|next: char| !next.is_ascii_digit()).next());
    let exponent = text.split_once(['e', 'E']).and_then(|(_, exponent)| exponent.trim().parse().ok());
    (fraction.unwrap_or_default().trim_end_matches('0').len() as i64).saturating_sub(exponent.unwrap_or(0))
}

fn negate_if(negated: bool, condition: TagCondition) -> TagCondition {
    match condition {
        _ if !negated => condition,
        TagCondition::Not(inner) => *inner,
        other => TagCondition::Not(Box::new(other)),
    }
}

fn unsupported_expression() -> Error {
    error!(FeatureNotSupported, "a condition can only compare tags with constants")
        .with_hint("Use =, <>, <, <=, >, >=, BETWEEN, IN, LIKE and IS NULL, combined with AND, OR and NOT.")
}
