//! Named prepared statements. PREPARE and the protocol's Parse message share one namespace.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use datafusion::common::ScalarValue;
use model::{Result, error, fail};
use sqlparser::ast::{self, Expr, UnaryOperator};

use super::{NAMES_MAX, Session};
use crate::statement::internal_queries::internal_select;
use crate::statement::{StatementContext, wall_clock_us};
use crate::values::{Outcome, Parameter};
use sql_context::catalogs::session_objects::{SessionObjects, StatementInfo};
use syntax::pgtype::PgType;

/// A named prepared statement, created by PREPARE or by a Parse message.
#[derive(Clone, Debug)]
pub struct NamedStatement {
    /// The text of the statement.
    pub text: String,
    /// The declared oids of the parameter types, with 0 for an unspecified type.
    pub types: Vec<u32>,
    /// A number that is unique within the session, unlike the name, which can be reused.
    pub number: u64,
    /// The statement's row in `pg_prepared_statements`.
    pub info: Arc<StatementInfo>,
}

/// The named prepared statements of a session.
pub struct NamedStatements {
    prepared: HashMap<String, NamedStatement>,
    /// The count of named statements prepared in this session. Each takes the new count as its unique id.
    statements_prepared: u64,
    objects: Arc<SessionObjects>,
}

impl NamedStatements {
    pub(super) fn new(context: &StatementContext) -> Self {
        Self { prepared: HashMap::new(), statements_prepared: 0, objects: Arc::clone(&context.objects) }
    }

    /// Stores a named statement from a Parse message, and returns an id that is unique in the session. `types` are the
    /// type oids that the client declared. `parameters` are the final types of all parameters, including inferred ones.
    ///
    /// # Errors
    ///
    /// `DuplicatePreparedStatement`, or `ConfigurationLimitExceeded` beyond [`NAMES_MAX`].
    pub fn add(&mut self, name: &str, text: &str, types: &[u32], parameters: &[PgType]) -> Result<u64> {
        self.insert(name, text, types, parameters, None)
    }

    /// Stores a prepared statement. `command` is the full text of the PREPARE statement, if it was created by one.
    pub(super) fn insert(
        &mut self,
        name: &str,
        text: &str,
        types: &[u32],
        parameters: &[PgType],
        command: Option<Arc<str>>,
    ) -> Result<u64> {
        if self.prepared.contains_key(name) {
            fail!(DuplicatePreparedStatement, "prepared statement \"{name}\" already exists");
        }
        if self.prepared.len() >= NAMES_MAX {
            return Err(error!(
                ConfigurationLimitExceeded,
                "a session can have at most {NAMES_MAX} prepared statements"
            )
            .with_hint("DEALLOCATE the statements that are no longer needed."));
        }
        self.statements_prepared += 1;
        let number = self.statements_prepared;
        let info = self.objects.statements.add(StatementInfo {
            name: name.to_owned(),
            from_sql: command.is_some(),
            statement: command.unwrap_or_else(|| Arc::from(text)),
            parameter_types: parameters.iter().map(|pg_type| i64::from(pg_type.oid)).collect(),
            created_us: wall_clock_us(),
            executions: 0.into(),
        });
        self.prepared
            .insert(name.to_owned(), NamedStatement { text: text.to_owned(), types: types.to_vec(), number, info });
        Ok(number)
    }

    /// Returns the prepared statement of this name, whether PREPARE or Parse created it.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&NamedStatement> {
        self.prepared.get(name)
    }

    /// Removes a prepared statement, if it exists.
    pub fn remove(&mut self, name: &str) {
        self.prepared.remove(name);
    }

    /// Runs DEALLOCATE for the named statement, or for all statements if `name` is `None`.
    pub(super) fn deallocate(&mut self, name: Option<&str>) -> Result<String> {
        match name {
            None => {
                self.prepared.clear();
                Ok("DEALLOCATE ALL".to_owned())
            }
            Some(name) => {
                self.prepared.remove(name).ok_or_else(|| undefined_statement(name))?;
                Ok("DEALLOCATE".to_owned())
            }
        }
    }

    pub(super) fn require(&self, name: &str) -> Result<NamedStatement> {
        self.get(name).cloned().ok_or_else(|| undefined_statement(name))
    }
}

impl Session {
    /// Runs PREPARE.
    pub(super) async fn prepare_sql(&mut self, name: String, types: &[String], text: String) -> Result<String> {
        let catalog = self.context.plane().catalog();
        let path = self.context.search_path();
        let is_enum = |name: &String| {
            catalog
                .database(&self.context.database)
                .is_some_and(|database| database.find_enum(&path, std::slice::from_ref(name)).is_some())
        };
        if types.iter().any(|name| type_oid(name).is_err() && is_enum(name)) {
            return Err(error!(FeatureNotSupported, "an enum in the type list of PREPARE is not supported")
                .with_hint("Cast the parameter in the statement."));
        }
        let types: Vec<u32> = types.iter().map(|name| type_oid(name)).collect::<Result<_>>()?;
        let command = Arc::clone(&self.context.text);
        // The proxy restores statements in this form, on a server that may not have their tables yet.
        let is_restored = command.starts_with("PREPARE `");
        let parsed = self.context.parse_one(&text)?;
        let parameters = match self.prepare(parsed, &types).await {
            Ok(prepared) if text.contains('$') => prepared.parameters,
            // As in PostgreSQL, privileges count when the statement is executed.
            Err(error) if !is_restored && error.state() != model::SqlState::InsufficientPrivilege => return Err(error),
            _ => types.iter().map(|oid| PgType::from_oid(*oid).unwrap_or(PgType::UNKNOWN)).collect(),
        };
        self.statements.insert(&name, &text, &types, &parameters, Some(command))?;
        Ok("PREPARE".to_owned())
    }

    pub(super) async fn execute_named(&mut self, name: &str, arguments: Vec<ast::Expr>) -> Result<Outcome> {
        let kept = self.statements.require(name)?;
        let (prepared, known) = Box::pin(self.prepare_named(&kept)).await?;
        // Keep timing the EXECUTE statement itself.
        prepared.plan.set_planning_time(Duration::ZERO);
        if arguments.len() != prepared.parameters.len() {
            return Err(error!(SyntaxError, "wrong number of parameters for prepared statement \"{name}\"")
                .with_detail(format!(
                    "Expected {} parameters but got {}.",
                    prepared.parameters.len(),
                    arguments.len()
                )));
        }
        self.context.begin_data_access(&prepared.parsed.statement)?;
        let parameters = evaluate_arguments(&self.context, arguments).await?;
        kept.info.count_execution();
        Box::pin(self.run(&prepared, parameters, !known)).await
    }
}

/// Evaluates constant expressions and returns their values as text parameters.
async fn evaluate_arguments(context: &StatementContext, arguments: Vec<ast::Expr>) -> Result<Vec<Parameter>> {
    // Most arguments are simple literals, which need no query to evaluate.
    if let Some(plain) = arguments.iter().map(literal_to_parameter).collect() {
        return Ok(plain);
    }
    let mut select = internal_select("SELECT 1")?;
    select.projection = arguments.into_iter().map(ast::SelectItem::UnnamedExpr).collect();
    let batches = context.run_internal(select, Vec::new()).await?;
    let Some(batch) = batches.iter().find(|batch| batch.num_rows() > 0) else { return Ok(Vec::new()) };
    let settings = Arc::new(context.value_settings());
    let values = batch.columns().iter().map(|array| {
        let value = ScalarValue::try_from_array(array, 0).map_err(model::Error::internal)?;
        let text = syntax::pgvalue::scalar_text(&value, &settings)?;
        Ok(Parameter { value: text.map(bytes::Bytes::from), binary: false })
    });
    values.collect()
}

/// Returns the error for a prepared statement that does not exist.
fn undefined_statement(name: &str) -> model::Error {
    error!(InvalidSqlStatementName, "prepared statement \"{name}\" does not exist")
}

/// Returns the oid of a type by one of its common names, or 0 for `unknown`.
fn type_oid(name: &str) -> Result<u32> {
    match PgType::from_name(name) {
        Some(PgType::UNKNOWN) => Ok(0),
        Some(pg_type) => Ok(pg_type.oid),
        None => Err(error!(UndefinedObject, "type \"{name}\" does not exist")),
    }
}

/// Converts an argument of EXECUTE into a text parameter without evaluating it, if it is a string, a short integer or
/// NULL. For these literals, parsing the text gives the same value for any parameter type. Returns `None` for other
/// expressions.
fn literal_to_parameter(expr: &Expr) -> Option<Parameter> {
    let text = |text: String| Parameter { value: Some(Bytes::from(text)), binary: false };
    match expr {
        Expr::Value(value) => match &value.value {
            ast::Value::SingleQuotedString(string) => Some(text(string.clone())),
            ast::Value::Number(digits, false) if is_canonical_integer(digits) => Some(text(digits.clone())),
            ast::Value::Null => Some(Parameter { value: None, binary: false }),
            _ => None,
        },
        Expr::UnaryOp { op: UnaryOperator::Minus, expr } => match expr.as_ref() {
            Expr::Value(value) => match &value.value {
                ast::Value::Number(digits, false) if is_canonical_integer(digits) && digits != "0" => {
                    Some(text(format!("-{digits}")))
                }
                _ => None,
            },
            _ => None,
        },
        _ => None,
    }
}

/// Returns whether `digits` is an integer of at most 18 digits without leading zeros, so that parsing and printing it
/// would give the same text.
fn is_canonical_integer(digits: &str) -> bool {
    let leading = digits.len() > 1 && digits.starts_with('0');
    digits.len() <= 18 && !leading && digits.bytes().all(|digit| digit.is_ascii_digit())
}
