//! Classifies statements by what they change, using the server's own parser.
//!
//! A statement counts as a read only when that is certain. Anything that the parser rejects or that this module does
//! not list is assumed to write.

use std::collections::VecDeque;
use std::sync::Arc;

use syntax::insert::is_insert;
use syntax::parser::{self, split::split};
use syntax::pgtype::PgType;
use syntax::side_effects::{Argument, SetConfig, SideEffects, side_effects};
use syntax::statement::{ChannelCommand, ParserOptions, Statement};

/// The effect of a statement. The proxy uses it to decide whether a retry is safe, and which session state to restore
/// after a failover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// An empty query.
    Empty,
    /// A statement without lasting effects on data or session state, such as a plain SELECT or SET LOCAL.
    Read,
    /// INSERT, UPDATE, DELETE, TRUNCATE or NOTIFY. Inside a transaction block, they take effect only at COMMIT.
    WriteRows,
    /// COPY FROM, which writes rows that the client sends.
    CopyIn,
    /// A statement that may make a durable change without waiting for COMMIT: DDL, administration, and anything that
    /// the proxy does not recognize.
    Immediate,
    /// A query that takes an advisory lock for the session.
    LockSession,
    Begin,
    Commit {
        chain: bool,
    },
    Rollback {
        chain: bool,
    },
    Savepoint(String),
    Release(String),
    RollbackTo(String),
    /// Changes settings for the session.
    Set(Vec<Setting>),
    /// A query that calls `set_config`.
    SetConfig(Vec<SetConfig>),
    ResetAll,
    DiscardAll,
    Use(String),
    Listen(String),
    /// Stops listening on the named channel, or on all of them for `None`.
    Unlisten(Option<String>),
    Prepare(String, Arc<PreparedStatement>),
    Execute(String),
    /// Deallocates the named prepared statement, or all of them for `None`.
    Deallocate(Option<String>),
    /// Creates a temporary table, view or sequence.
    CreateTemporary,
    /// Declares a cursor WITH HOLD.
    HoldCursor(String),
    /// Closes the named cursor, or all of them for `None`.
    CloseCursor(Option<String>),
}

/// A session setting and the values that SET gave it. `None` as the values means RESET.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Setting {
    pub(super) name: String,
    pub(super) values: Option<Vec<String>>,
    /// Whether the value was given to `set_config` instead of SET. A list is then one string, `'a, b'`, instead of
    /// separate values.
    pub(super) joined: bool,
}

/// A statement prepared by a Parse message or by PREPARE. Both use the same namespace.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PreparedStatement {
    pub(super) text: String,
    /// The OIDs of the parameters' types; 0 lets the server infer one.
    pub(super) types: Vec<u32>,
    pub(super) action: Action,
}

impl PreparedStatement {
    /// Creates the proxy's record of a prepared statement, and parses `text` to find out what it changes. A text with
    /// several statements is assumed to write.
    pub(super) fn new(text: String, types: Vec<u32>, escapes: bool) -> Arc<Self> {
        let mut actions = classify(&text, escapes);
        let action = actions.pop_front().filter(|_| actions.is_empty()).unwrap_or(Action::Immediate);
        Arc::new(Self { text, types, action })
    }
}

/// Determines what each SQL statement in `text` changes. The result has at least one entry. `escapes` specifies whether
/// backslashes are escapes in strings.
pub(super) fn classify(text: &str, escapes: bool) -> VecDeque<Action> {
    // Servers do not report `double_quotes`, so both of its values are tried. TDengine's dialect sets it together with
    // escapes.
    let [likely, unlikely] = [escapes, !escapes].map(|double_quotes_are_strings| ParserOptions {
        double_quotes_are_strings,
        backslash_escapes: escapes,
        written_names: false,
    });
    let pieces = split(text, likely);
    let classify_one = |text: &str| {
        if is_insert(text) {
            return Action::WriteRows;
        }
        let statement = parser::parse_statement(text, &likely).or_else(|_| parser::parse_statement(text, &unlikely));
        statement.map_or(Action::Immediate, |statement| classify_statement(statement, escapes))
    };
    let mut actions: VecDeque<Action> = pieces.iter().map(|piece| classify_one(piece.text)).collect();
    if likely.may_have_escapes(text) && split(text, unlikely) != pieces {
        actions.push_back(Action::Immediate);
    }
    if actions.is_empty() {
        actions.push_back(Action::Empty);
    }
    actions
}

fn classify_statement(statement: Statement, escapes: bool) -> Action {
    let setting = |name, values| Setting { name, values, joined: false };
    match statement {
        Statement::Empty => Action::Empty,
        _ if statement.creates_temporary_object() => Action::CreateTemporary,
        Statement::Query(query) => classify_query(side_effects(&query)),
        Statement::Explain { analyze: true, statement, .. } => {
            read_without_rows(classify_statement(*statement, escapes))
        }
        Statement::Declare { name, hold, query, .. } => match classify_statement(Statement::Query(query), escapes) {
            Action::Read if hold => Action::HoldCursor(name),
            action => read_without_rows(action),
        },

        Statement::Copy(copy) if copy.is_from => Action::CopyIn,
        Statement::Copy(copy) => copy
            .query
            .map_or(Action::Read, |query| read_without_rows(classify_statement(Statement::Query(query), escapes))),
        Statement::Explain { analyze: false, .. }
        | Statement::Describe(_)
        | Statement::Show(_)
        | Statement::ShowSetting(_)
        | Statement::Fetch { .. }
        | Statement::Accepted(_)
        | Statement::Lock(_)
        | Statement::SetConstraints(..)
        | Statement::Set { local: true, .. }
        | Statement::SetTransaction { session: false, .. } => Action::Read,
        Statement::Compound(compound) if compound.common_tables.is_empty() => {
            classify_statement(compound.body, escapes)
        }
        Statement::Compound(_)
        | Statement::Merge(_)
        | Statement::Insert(_)
        | Statement::Modify(_)
        | Statement::Truncate { .. } => Action::WriteRows,
        Statement::Do(block) => classify_block(&block, escapes),

        Statement::Begin { .. } => Action::Begin,
        Statement::Commit { chain } => Action::Commit { chain },
        Statement::Rollback { chain } => Action::Rollback { chain },
        Statement::Savepoint(name) => Action::Savepoint(name),
        Statement::Release(name) => Action::Release(name),
        Statement::RollbackTo(name) => Action::RollbackTo(name),

        Statement::Set { name, values, .. } => Action::Set(vec![setting(name, values)]),
        Statement::SetTransaction { modes, .. } => {
            let default =
                |(name, value): (&str, &str)| setting(format!("default_{name}"), Some(vec![value.to_owned()]));
            Action::Set(modes.into_iter().map(default).collect())
        }
        Statement::Reset(name) if name == "all" => Action::ResetAll,
        Statement::Reset(name) => Action::Set(vec![setting(name, None)]),
        Statement::Discard(what) if what.eq_ignore_ascii_case("all") => Action::DiscardAll,
        Statement::Discard(_) => Action::Read,

        Statement::Channel(ChannelCommand::Listen(name)) => Action::Listen(name),
        Statement::Channel(ChannelCommand::Unlisten(name)) => Action::Unlisten(name),
        Statement::Channel(ChannelCommand::Notify(..)) => Action::WriteRows,
        Statement::Use(database) => Action::Use(database),

        Statement::Prepare { name, types, text } => {
            let oid = |name: &String| {
                PgType::from_name(name).filter(|pg_type| *pg_type != PgType::UNKNOWN).map_or(0, |pg_type| pg_type.oid)
            };
            Action::Prepare(name, PreparedStatement::new(text, types.iter().map(oid).collect(), escapes))
        }
        Statement::Execute { name, arguments } if !arguments.iter().any(syntax::side_effects::has_side_effects) => {
            Action::Execute(name)
        }
        Statement::Deallocate(name) => Action::Deallocate(name),
        Statement::Close(name) => Action::CloseCursor(name),
        _ => Action::Immediate,
    }
}

/// Nothing tells which branches have run, so their effects on the session cannot be restored, like a temporary table.
fn classify_block(block: &syntax::statement::block::Block, escapes: bool) -> Action {
    let mut actions = block.list_statements().into_iter().map(|inner| classify_statement(inner.clone(), escapes));
    let keeps_session = actions.all(|action| matches!(action, Action::Read | Action::WriteRows | Action::Immediate));
    if keeps_session { Action::Immediate } else { Action::CreateTemporary }
}

fn classify_query(effects: SideEffects) -> Action {
    match effects {
        _ if effects.locks_session => Action::LockSession,
        _ if effects.writes => Action::Immediate,
        _ if effects.settings.is_empty() => Action::Read,
        _ => Action::SetConfig(effects.settings),
    }
}

/// Classifies a statement that runs a query without returning its rows, such as EXPLAIN ANALYZE. `query` is the effect
/// of the inner query. Without the rows, the proxy cannot see the values that `set_config` calls return.
fn read_without_rows(query: Action) -> Action {
    match query {
        Action::Read => Action::Read,
        Action::SetConfig(calls) => {
            Action::SetConfig(calls.into_iter().map(|call| SetConfig { column: None, ..call }).collect())
        }
        _ => Action::Immediate,
    }
}

impl Action {
    /// Returns this action with the placeholders in its `set_config` calls replaced by their bound values. `parameters`
    /// supplies the values, and is called only if they are needed.
    pub(super) fn bind(&self, parameters: impl FnOnce() -> Vec<Option<String>>) -> Self {
        let Self::SetConfig(calls) = self else { return self.clone() };
        let parameters = parameters();
        let bound = |argument: &Argument| match argument {
            Argument::Parameter(at) => {
                parameters.get(*at).cloned().flatten().map_or(Argument::Computed, Argument::Literal)
            }
            other => other.clone(),
        };
        let bind = |call: &SetConfig| SetConfig { name: bound(&call.name), is_local: bound(&call.is_local), ..*call };
        Self::SetConfig(calls.iter().map(bind).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uncertain_statements_count_as_writes() {
        for text in [
            "/* INSERT */ SELECT 'DELETE; DROP TABLE t'",
            "WITH a AS (SELECT 1) SELECT * FROM a",
            "SELECT avg(v) FROM m PARTITION BY tbname INTERVAL(1m)",
            "EXPLAIN ANALYZE SELECT 1",
            "COPY t TO STDOUT",
            "SHOW STABLES",
            "SELECT set_config('a.b', 'c', true)",
        ] {
            assert_eq!(classify(text, false), [Action::Read], "{text}");
        }
        for text in [
            "SELECT 1 INTO t",
            "SELECT (SELECT pg_catalog.PG_TERMINATE_BACKEND(7))",
            "COPY (SELECT pg_cancel_backend(7)) TO STDOUT",
            "EXECUTE p(pg_cancel_backend(7))",
            "FLUSH DATABASE d",
            "A STATEMENT OF A LATER VERSION",
        ] {
            assert_eq!(classify(text, false), [Action::Immediate], "{text}");
        }
        assert_eq!(classify("WITH a AS (DELETE FROM t RETURNING 1) SELECT * FROM a", false), [Action::WriteRows]);
    }

    #[test]
    fn statements_are_split_as_the_server_splits_them() {
        let text = r"SELECT 'a\'; DELETE FROM t; --'";
        assert_eq!(classify(text, false), [Action::Read, Action::WriteRows]);
        assert_eq!(classify(text, true), [Action::Read]);
        let ambiguous = r#"SELECT "a\"; DELETE FROM t; --""#;
        assert_eq!(classify(ambiguous, true), [Action::Read, Action::Immediate]);
        assert_eq!(classify("-- ping", false), [Action::Empty]);
    }
}
