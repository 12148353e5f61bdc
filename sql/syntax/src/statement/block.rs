//! The body of DO, in the part of PL/pgSQL that migration scripts use. Each expression is kept as a SELECT.

use sqlparser::ast::DataType;

use super::{ParsedStatement, Statement};

/// `[DECLARE …] BEGIN … [EXCEPTION …] END`.
#[derive(Clone, Debug)]
pub struct Block {
    /// The variables for loops, with their types. A record has none.
    pub variables: Vec<(String, Option<DataType>)>,
    /// The body.
    pub steps: Vec<Step>,
    /// The handlers, each with the starts of the SQLSTATEs that it catches.
    pub handlers: Vec<(Vec<String>, Vec<Step>)>,
}

/// A statement of a block.
#[derive(Clone, Debug)]
pub enum Step {
    /// An SQL statement without a result.
    Sql(ParsedStatement),
    /// A query whose result is discarded.
    Perform(ParsedStatement),
    /// The conditions with their branches, and the ELSE branch.
    If(Vec<(ParsedStatement, Vec<Step>)>, Vec<Step>),
    /// A loop that assigns each row of a query to these variables.
    For(Vec<String>, ParsedStatement, Vec<Step>),
    /// RAISE with a message.
    Raise(Raise),
    /// RAISE alone, which repeats the error that is being handled.
    RaiseAgain,
    /// A nested block.
    Block(Block),
}

/// `RAISE [severity] ['format' [, value …]] [USING option = value, …]`.
#[derive(Clone, Debug)]
pub struct Raise {
    /// EXCEPTION, or the severity of a notice.
    pub severity: &'static str,
    /// The parts of the format before, between and after its placeholders.
    pub pieces: Vec<String>,
    /// The names of the options.
    pub options: Vec<&'static str>,
    /// Selects the values of the placeholders and then those of the options.
    pub values: Vec<ParsedStatement>,
}

impl Block {
    /// Lists all statements and expressions, whether or not they will run.
    #[must_use]
    pub fn list_statements(&self) -> Vec<&Statement> {
        let handlers = self.handlers.iter().flat_map(|(_, steps)| steps);
        let (mut pending, mut found): (Vec<_>, _) = (self.steps.iter().chain(handlers).collect(), Vec::new());
        while let Some(step) = pending.pop() {
            match step {
                Step::Sql(parsed) | Step::Perform(parsed) => found.push(&parsed.statement),
                Step::If(branches, otherwise) => {
                    found.extend(branches.iter().map(|(condition, _)| &condition.statement));
                    pending.extend(branches.iter().flat_map(|(_, steps)| steps).chain(otherwise));
                }
                Step::For(_, query, steps) => {
                    found.push(&query.statement);
                    pending.extend(steps);
                }
                Step::Raise(raise) => found.extend(raise.values.iter().map(|value| &value.statement)),
                Step::Block(block) => found.extend(block.list_statements()),
                Step::RaiseAgain => {}
            }
        }
        found
    }
}

/// Returns the SQLSTATE of a condition such as `duplicate_object`, or the start of those in its class.
#[must_use]
pub fn find_condition(name: &str) -> Option<&'static str> {
    Some(match name {
        "others" => "",
        "data_exception" => "22",
        "integrity_constraint_violation" => "23",
        "syntax_error_or_access_rule_violation" => "42",
        "undefined_file" => "58P01",
        "no_data_found" => "P0002",
        _ => model::SqlState::ALL
            .iter()
            .find(|state| format!("{state:?}").to_lowercase() == name.replace('_', ""))?
            .code(),
    })
}
