//! Generates statements whose literals are parameters.

use super::Grammar;
use super::types::{ALL, Type};

/// Encloses the index of a parameter until the statement is complete, because some expressions are discarded.
const MARK: char = '\u{1}';

/// A generated query, or an INSERT or UPDATE of the table `w`, which has the columns of `x`.
pub struct Statement {
    /// The text with bare parameters. PostgreSQL may be unable to infer their types.
    pub bare_sql: String,
    /// The text with a cast after each parameter.
    pub cast_sql: String,
    /// The values of the parameters.
    pub values: Vec<&'static str>,
}

/// Returns the statement of a seed.
#[must_use]
pub fn generate_with_parameters(seed: u64) -> Statement {
    let mut grammar = Grammar { parameters: Some(Vec::new()), ..Grammar::new(seed) };
    let marked = grammar.read_or_write();
    let parameters = grammar.parameters.unwrap_or_default();
    let mut used = Vec::new();
    let mut statement = Statement { bare_sql: String::new(), cast_sql: String::new(), values: Vec::new() };
    let mut parts = marked.split(MARK);
    while let Some(text) = parts.next() {
        statement.bare_sql += text;
        statement.cast_sql += text;
        let Some(index) = parts.next().and_then(|index| index.parse::<usize>().ok()) else { break };
        let (value_type, value) = parameters[index];
        if !used.contains(&index) {
            used.push(index);
            statement.values.push(value);
        }
        let number = 1 + used.iter().take_while(|other| **other != index).count();
        statement.bare_sql += &format!("${number}");
        statement.cast_sql += &format!("${number}::{}", value_type.name());
    }
    statement
}

impl Grammar {
    /// Generates a literal, or a parameter with its value.
    pub(super) fn constant(&mut self, value_type: Type) -> String {
        let literal = self.pick(value_type.literals());
        let Some(parameters) = &mut self.parameters else { return literal.to_owned() };
        let unquoted = || literal.trim_end_matches("::float8").trim_matches(['(', ')']);
        parameters.push((value_type, literal.split('\'').nth(1).unwrap_or_else(unquoted)));
        format!("{MARK}{}{MARK}", parameters.len() - 1)
    }

    fn read_or_write(&mut self) -> String {
        let value_type = self.pick(&ALL);
        let column = self.pick(match value_type {
            Type::Int | Type::Numeric | Type::Double => &["i", "n", "f"][..],
            Type::Date | Type::Timestamp | Type::Timestamptz => &["d", "z"],
            Type::Text => &["s"],
            Type::Bool => &["b"],
        });
        let scope = ["w".to_owned()];
        match self.below(3) {
            0 => format!("INSERT INTO w ({column}) VALUES ({})", self.expression(value_type, &[], 2)),
            1 => format!(
                "UPDATE w SET {column} = {} WHERE {}",
                self.expression(value_type, &scope, 2),
                self.condition(&scope, 1)
            ),
            _ => self.query(),
        }
    }
}
