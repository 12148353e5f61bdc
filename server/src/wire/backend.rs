//! The interface between the protocol and the rest of the process: user lookup, and sessions that run statements.
//!
//! The protocol uses only these two traits, so that its tests need no cluster. [`super::engine`] implements them with
//! `sql` and the catalog. They box their futures by hand, because `#[async_trait]` is slow to compile (see
//! `sql/context/src/asynchronous.rs`).

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use model::catalog::User;
use model::{Result, fail};
use sql::copy::CopyIn;
use sql::session::{NamedStatement, Session};
use sql::statement::Login;
use sql::values::{Notice, Outcome, Parameter, Rows, TransactionStatus};
use sql_context::catalogs::session_objects::CursorInfo;
use sql_context::notifier::Notifier;
use syntax::charset::Charset;
use syntax::pgtype::{OutputColumn, PgType};
use syntax::pgvalue::ValueSettings;
use syntax::statement::ParsedStatement;

use crate::audit::AuditLog;

/// Looks up users and opens sessions for the protocol layer.
pub(crate) trait Backend: Send + Sync + 'static {
    /// The type of session that runs a connection's statements.
    type Session: WireSession;

    /// Returns the user with this name.
    fn user(&self, name: &str) -> Option<User>;

    /// Returns the reason why a user's sessions must end now, if there is one.
    fn session_error(&self, user: &str) -> Option<model::Error> {
        self.user(user)?.check_enabled().err()
    }

    /// Returns the audit log, unless auditing is off.
    fn audit_log(&self) -> Option<Arc<AuditLog>> {
        None
    }

    /// Returns the catalog, for the limits of users and databases.
    fn catalog(&self) -> Arc<model::Catalog> {
        Arc::default()
    }

    /// Opens a session for an authenticated user.
    fn open_session(&self, login: Login) -> BoxFuture<'_, Result<Self::Session>>;
}

/// The parameter types and the result columns of a prepared statement.
#[derive(Clone, Debug)]
pub(crate) struct StatementDescription {
    /// The types of the parameters.
    pub(crate) parameters: Vec<PgType>,
    /// The result columns, or `None` if the statement returns no rows.
    pub(crate) columns: Option<Arc<[OutputColumn]>>,
}

/// One client's session, as the protocol layer uses it. Every future may be dropped at any await, which cancels the
/// statement.
pub(crate) trait WireSession: Send {
    /// One parsed statement of a query text.
    type Parsed: Send;
    /// A statement whose parameter types have been resolved.
    type Prepared: Send + Sync + 'static;

    /// Parses a query text into statements. The result is empty if the text has only spaces and comments.
    fn parse(&mut self, text: &str) -> Result<Vec<Self::Parsed>>;
    /// Parses a query text that will run immediately and without parameters. If it is a single statement, the text may
    /// be moved out of `text`.
    fn parse_to_run<'a>(&'a mut self, text: &'a mut String) -> BoxFuture<'a, Result<Vec<Self::Parsed>>> {
        Box::pin(async move { self.parse(text) })
    }
    /// Looks up a single-statement text in the plan cache, ignoring its literals. Returns `None` if the text must be
    /// parsed.
    fn find_cached(&mut self, _text: &str) -> Option<Self::Parsed> {
        None
    }
    /// Runs work that was postponed so as not to delay the response, such as caching the last query's plan. Called
    /// after ReadyForQuery is sent.
    fn run_deferred(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {})
    }
    /// Prepares a statement and resolves its parameter types. `types` are the OIDs that the client specified, with 0
    /// for unknown.
    fn prepare<'a>(&'a mut self, parsed: Self::Parsed, types: &'a [u32]) -> BoxFuture<'a, Result<Self::Prepared>>;
    /// Parses and prepares a text with a single statement. Returns `None` if the text has only spaces and comments.
    fn prepare_text<'a>(
        &'a mut self,
        text: &'a str,
        types: &'a [u32],
    ) -> BoxFuture<'a, Result<Option<Self::Prepared>>> {
        Box::pin(async move {
            let mut parsed = self.parse(text)?;
            if parsed.len() > 1 {
                fail!(SyntaxError, "cannot insert multiple commands into a prepared statement");
            }
            match parsed.pop() {
                Some(parsed) => self.prepare(parsed, types).await.map(Some),
                None => Ok(None),
            }
        })
    }
    /// Returns the parameter types and the result columns of a prepared statement.
    fn describe(&self, prepared: &Self::Prepared) -> StatementDescription;
    /// Executes a prepared statement.
    fn execute<'a>(
        &'a mut self,
        prepared: &'a Self::Prepared,
        parameters: Vec<Parameter>,
    ) -> BoxFuture<'a, Result<Outcome>>;
    /// Executes a prepared statement synchronously, if that is fast and needs no waiting. Otherwise returns `None`, and
    /// the caller must use [`WireSession::execute`].
    fn try_execute_sync(&mut self, _prepared: &Self::Prepared, _parameters: &[Parameter]) -> Option<Result<Outcome>> {
        None
    }
    /// Returns the most executions that [`WireSession::execute_batch`] takes, or 0 if the statement allows no batches.
    fn batch_limit(_prepared: &Self::Prepared) -> usize {
        0
    }
    /// Returns whether an execution of `other` can join a batch of `prepared`.
    fn shares_batches(_prepared: &Self::Prepared, _other: &Self::Prepared) -> bool {
        false
    }
    /// Executes a prepared statement once for each list of parameters. Returns `None`, without an effect, if the caller
    /// must use [`WireSession::execute`] for each. It observes the statement timeout by itself.
    fn execute_batch<'a>(
        &'a mut self,
        _prepared: &'a Self::Prepared,
        _executions: Vec<Vec<Parameter>>,
    ) -> BoxFuture<'a, Result<Option<Vec<Outcome>>>> {
        Box::pin(async { Ok(None) })
    }
    /// Prepares a statement without parameters and runs it.
    fn run_once(&mut self, parsed: Self::Parsed) -> BoxFuture<'_, Result<Outcome>> {
        Box::pin(async move {
            let prepared = self.prepare(parsed, &[]).await?;
            self.execute(&prepared, Vec::new()).await
        })
    }
    /// Finishes a COPY FROM whose data is complete, and returns its command tag.
    fn finish_copy(&mut self, copy: CopyIn) -> BoxFuture<'_, Result<String>>;

    /// See [`Session::begin_message`].
    fn begin_message(&mut self) {}
    /// Makes the next statement part of an implicit transaction, unless it is inside an explicit one. Called before
    /// each statement of a multi-statement query or a pipeline, so that they commit together.
    fn begin_implicit(&mut self);
    /// Ends the transaction that [`WireSession::begin_implicit`] started, and commits it if `ok`.
    fn end_implicit(&mut self, ok: bool) -> BoxFuture<'_, Result<()>>;
    /// See [`Session::check_pending_tags`].
    fn check_pending_tags(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { Ok(()) })
    }
    /// Records that a statement failed or was cancelled, which aborts an open transaction block.
    fn fail(&mut self);

    /// Returns the underlying SQL session. A session without one is not audited.
    fn sql_session(&self) -> Option<&Session> {
        None
    }
    /// Returns the syntax of a parsed statement, for the audit log.
    fn parsed_syntax(_parsed: &Self::Parsed) -> Option<&ParsedStatement> {
        None
    }
    /// Returns the syntax of a prepared statement, for the audit log.
    fn prepared_syntax(_prepared: &Self::Prepared) -> Option<&ParsedStatement> {
        None
    }

    /// Returns the transaction status.
    fn status(&self) -> TransactionStatus;
    /// Returns the name of the current database.
    fn database(&self) -> &str;
    /// Returns the settings that control how values are formatted.
    fn settings(&self) -> Arc<ValueSettings>;
    /// Returns the client's text encoding.
    fn charset(&self) -> Charset {
        Charset::Utf8
    }
    /// Returns the `statement_timeout`, or `None` if it is zero.
    fn statement_timeout(&self) -> Option<Duration>;
    /// Returns how long the client may be idle before it is disconnected, or `None` for no limit. The timeout depends
    /// on whether a transaction is open.
    fn idle_timeout(&self) -> Option<Duration>;

    /// Returns whether the transaction has lasted longer than `transaction_timeout`.
    fn has_transaction_expired(&self) -> bool {
        false
    }
    /// Returns all parameters that are reported to the client at the start of the session.
    fn reported_parameters(&self) -> Vec<(String, String)>;
    /// Returns the settings that changed since the last call and must be sent to the client in ParameterStatus
    /// messages.
    fn take_parameter_changes(&mut self) -> Vec<(String, String)>;
    /// Returns the notices that were raised since the last call.
    fn take_notices(&mut self) -> Vec<Notice>;
    /// Returns the state of LISTEN and NOTIFY, if the session supports them.
    fn notifier(&self) -> Option<&Notifier> {
        None
    }

    /// Stores a named statement in the same namespace as PREPARE. Returns a serial number that distinguishes it from
    /// other statements that have had this name.
    fn store_statement(&mut self, name: &str, text: &str, types: &[u32], parameters: &[PgType]) -> Result<u64>;
    /// Returns a named statement, unless DEALLOCATE or [`WireSession::remove_statement`] has removed it.
    fn stored_statement(&self, name: &str) -> Option<&NamedStatement>;
    /// Removes a named statement.
    fn remove_statement(&mut self, name: &str);

    /// Returns the columns of the SQL cursor `name` and whether it was declared BINARY, or `None` if it does not exist.
    /// Protocol messages can address such a cursor as a portal.
    fn cursor(&self, name: &str) -> Option<(Arc<[OutputColumn]>, bool)>;
    /// Fetches the next rows of the named cursor, at most `limit`.
    fn fetch_portal<'a>(&'a mut self, name: &'a str, limit: Option<u64>) -> BoxFuture<'a, Result<Rows>>;
    /// Closes the named cursor, if it exists.
    fn close_portal(&mut self, name: &str);
    /// Returns the cursor that a FETCH, MOVE or CLOSE statement refers to.
    fn referenced_cursor(_parsed: &Self::Parsed) -> Option<&str> {
        None
    }
    /// Turns the remaining rows of a portal into an SQL cursor with this name.
    fn open_cursor(&mut self, _name: &str, _rows: Rows, _info: Option<Arc<CursorInfo>>) {}
    /// Lists a portal in `pg_cursors` until the returned handle is dropped.
    fn register_portal(&self, _name: &str, _statement: &str) -> Option<Arc<CursorInfo>> {
        None
    }
}
