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
        let (type_name, value) = parameters[index];
        if !used.contains(&index) {
            used.push(index);
            statement.values.push(value);
        }
        let number = 1 + used.iter().take_while(|other| **other != index).count();
        statement.bare_sql += &format!("${number}");
        statement.cast_sql += &format!("${number}::{type_name}");
    }
    statement
}

impl Grammar {
    /// Generates a literal, or a parameter with its value.
    pub(super) fn constant(&mut self, value_type: Type) -> String {
        let literal = self.pick(value_type.literals());
        if self.parameters.is_none() {
            return literal.to_owned();
        }
        let unquoted = || literal.trim_end_matches("::float8").trim_matches(['(', ')']);
        self.parameter(value_type.name(), literal.split('\'').nth(1).unwrap_or_else(unquoted))
    }

    fn parameter(&mut self, type_name: &'static str, value: &'static str) -> String {
        let parameters = self.parameters.get_or_insert_default();
        parameters.push((type_name, value));
        format!("{MARK}{}{MARK}", parameters.len() - 1)
    }

    fn range_query(&mut self) -> String {
        const RANGES: [&str; 5] =
            ["empty", "(,)", "[2024-02-29,2024-03-10]", "(2024-03-10,infinity)", "[-infinity,2024-11-03)"];
        let (value_type, type_name) =
            self.pick(&[(Type::Date, "daterange"), (Type::Timestamp, "tsrange"), (Type::Timestamptz, "tstzrange")]);
        let time = self.expression(value_type, &["w".to_owned()], 1);
        let value = self.pick(&RANGES);
        format!("SELECT k FROM w WHERE {time} <@ {}", self.parameter(type_name, value))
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
        match self.below(10) {
            0..3 => format!("INSERT INTO w ({column}) VALUES ({})", self.expression(value_type, &[], 2)),
            3..6 => format!(
                "UPDATE w SET {column} = {} WHERE {}",
                self.expression(value_type, &scope, 2),
                self.condition(&scope, 1)
            ),
            6..9 => self.query(),
            _ => self.range_query(),
        }
    }
}
