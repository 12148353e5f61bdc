//! Implements the protocol's backend traits with the SQL engine, and with the users in the catalog.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use model::Result;
use model::catalog::User;
use sql::copy::CopyIn;
use sql::session::{NamedStatement, Session};
use sql::statement::transaction_time_left;
use sql::statement::{Engine, Login, PreparedStatement};
use sql::values::{Notice, Outcome, Parameter, Rows, TransactionStatus};
use sql_context::catalogs::session_objects::CursorInfo;
use sql_context::notifier::Notifier;
use syntax::charset::Charset;
use syntax::pgtype::{OutputColumn, PgType};
use syntax::pgvalue::ValueSettings;
use syntax::statement::{ParsedStatement, Statement};

use super::backend::{Backend, StatementDescription, WireSession};
use crate::audit::AuditLog;

/// The production backend, which opens sessions on one SQL engine.
pub(crate) struct EngineBackend {
    pub(crate) engine: Arc<Engine>,
    pub(crate) node: Arc<cluster::Node>,
    pub(crate) audit: Option<Arc<AuditLog>>,
}

impl EngineBackend {
    /// Returns an error if this dnode's disk has stalled and its clients have another dnode to go to.
    fn stall_error(&self) -> Option<model::Error> {
        self.node.stall_error().filter(|_| self.engine.plane().catalog().dnodes.len() > 1)
    }
}

/// The start of the FATAL error by which the proxy tells a stalled dnode from `pg_terminate_backend`.
pub(crate) const STALLED_MESSAGE: &str = "terminating connection because the server has stalled";

impl Backend for EngineBackend {
    type Session = Session;

    fn user(&self, name: &str) -> Option<User> {
        self.engine.plane().catalog().users.get(name).cloned()
    }

    fn session_error(&self, user: &str) -> Option<model::Error> {
        match self.stall_error() {
            // Not 57P03, which would promise that a running write has had no effect.
            Some(stall) => Some(model::error!(AdminShutdown, "{STALLED_MESSAGE}: {stall}")),
            None => match self.user(user) {
                Some(known) => known.check_enabled().err(),
                None => Some(model::error!(InvalidAuthorizationSpecification, "role \"{user}\" does not exist")),
            },
        }
    }

    fn audit_log(&self) -> Option<Arc<AuditLog>> {
        self.audit.clone()
    }

    fn catalog(&self) -> Arc<model::Catalog> {
        self.engine.plane().catalog()
    }

    fn open_session(&self, login: Login) -> BoxFuture<'_, Result<Session>> {
        match self.stall_error() {
            Some(error) => Box::pin(std::future::ready(Err(error))),
            None => Session::open(&self.engine, login),
        }
    }
}

impl WireSession for Session {
    type Parsed = ParsedStatement;
    type Prepared = Arc<PreparedStatement>;

    fn parse(&mut self, text: &str) -> Result<Vec<ParsedStatement>> {
        self.context.parse(text)
    }

    fn parse_to_run<'a>(&'a mut self, text: &'a mut String) -> BoxFuture<'a, Result<Vec<ParsedStatement>>> {
        Self::parse_simple_query(self, text)
    }

    fn find_cached(&mut self, text: &str) -> Option<ParsedStatement> {
        Self::find_cached_query(self, text)
    }

    fn run_deferred(&mut self) -> BoxFuture<'_, ()> {
        Self::cache_last_plan(self)
    }

    fn prepare<'a>(
        &'a mut self,
        parsed: ParsedStatement,
        types: &'a [u32],
    ) -> BoxFuture<'a, Result<Arc<PreparedStatement>>> {
        Box::pin(async move { Self::prepare(self, parsed, types).await.map(Arc::new) })
    }

    fn prepare_text<'a>(
        &'a mut self,
        text: &'a str,
        types: &'a [u32],
    ) -> BoxFuture<'a, Result<Option<Arc<PreparedStatement>>>> {
        Self::prepare_text(self, text, types)
    }

    fn describe(&self, prepared: &Arc<PreparedStatement>) -> StatementDescription {
        StatementDescription { parameters: prepared.parameters.clone(), columns: prepared.columns.clone() }
    }

    fn execute<'a>(
        &'a mut self,
        prepared: &'a Arc<PreparedStatement>,
        parameters: Vec<Parameter>,
    ) -> BoxFuture<'a, Result<Outcome>> {
        Self::execute(self, prepared, parameters)
    }

    fn try_execute_sync(
        &mut self,
        prepared: &Arc<PreparedStatement>,
        parameters: &[Parameter],
    ) -> Option<Result<Outcome>> {
        Self::try_execute_sync(self, prepared, parameters)
    }

    fn batch_limit(prepared: &Arc<PreparedStatement>) -> usize {
        prepared.batch_limit()
    }

    fn shares_batches(prepared: &Arc<PreparedStatement>, other: &Arc<PreparedStatement>) -> bool {
        Arc::ptr_eq(prepared, other) || prepared.shares_batches(other)
    }

    fn execute_batch<'a>(
        &'a mut self,
        prepared: &'a Arc<PreparedStatement>,
        executions: Vec<Vec<Parameter>>,
    ) -> BoxFuture<'a, Result<Option<Vec<Outcome>>>> {
        let timeout = self.statement_timeout();
        Self::execute_batch(self, prepared, executions, timeout)
    }

    fn run_once(&mut self, parsed: ParsedStatement) -> BoxFuture<'_, Result<Outcome>> {
        Self::run_once(self, parsed)
    }

    fn finish_copy(&mut self, copy: CopyIn) -> BoxFuture<'_, Result<String>> {
        Self::finish_copy(self, copy)
    }

    fn begin_message(&mut self) {
        Self::begin_message(self);
    }

    fn begin_implicit(&mut self) {
        Self::begin_implicit(self);
    }

    fn end_implicit(&mut self, ok: bool) -> BoxFuture<'_, Result<()>> {
        if ok {
            return Self::end_implicit(self);
        }
        Box::pin(async move {
            Self::abort_transaction(self);
            Ok(())
        })
    }

    fn check_pending_tags(&mut self) -> BoxFuture<'_, Result<()>> {
        Self::check_pending_tags(self)
    }

    fn fail(&mut self) {
        Self::abort_transaction(self);
    }

    fn sql_session(&self) -> Option<&Session> {
        Some(self)
    }

    fn parsed_syntax(parsed: &ParsedStatement) -> Option<&ParsedStatement> {
        Some(parsed)
    }

    fn prepared_syntax(prepared: &Arc<PreparedStatement>) -> Option<&ParsedStatement> {
        Some(&prepared.parsed)
    }

    fn status(&self) -> TransactionStatus {
        self.context.status()
    }

    fn database(&self) -> &str {
        self.context.database()
    }

    fn settings(&self) -> Arc<ValueSettings> {
        self.context.shared_value_settings()
    }

    fn charset(&self) -> Charset {
        Charset::from_name(self.context.settings().get("client_encoding").unwrap_or_default())
    }

    fn statement_timeout(&self) -> Option<Duration> {
        self.context.settings().statement_timeout().into_iter().chain(transaction_time_left(&self.context)).min()
    }

    fn idle_timeout(&self) -> Option<Duration> {
        let is_in_block = self.context.status() != TransactionStatus::Idle;
        let left = transaction_time_left(&self.context).filter(|_| is_in_block);
        self.context.settings().idle_timeout(is_in_block).into_iter().chain(left).min()
    }

    fn has_transaction_expired(&self) -> bool {
        transaction_time_left(&self.context).is_some_and(|left| left.is_zero())
    }

    fn reported_parameters(&self) -> Vec<(String, String)> {
        self.context.settings().reported()
    }

    fn take_parameter_changes(&mut self) -> Vec<(String, String)> {
        Self::take_parameter_changes(self)
    }

    fn take_notices(&mut self) -> Vec<Notice> {
        self.context.take_notices()
    }

    fn notifier(&self) -> Option<&Notifier> {
        Some(self.context.notifier())
    }

    fn store_statement(&mut self, name: &str, text: &str, types: &[u32], parameters: &[PgType]) -> Result<u64> {
        self.statements.add(name, text, types, parameters)
    }

    fn stored_statement(&self, name: &str) -> Option<&NamedStatement> {
        self.statements.get(name)
    }

    fn remove_statement(&mut self, name: &str) {
        self.statements.remove(name);
    }

    fn cursor(&self, name: &str) -> Option<(Arc<[OutputColumn]>, bool)> {
        self.cursors.describe(name)
    }

    fn fetch_portal<'a>(&'a mut self, name: &'a str, limit: Option<u64>) -> BoxFuture<'a, Result<Rows>> {
        self.cursors.fetch_portal(&self.context, name, limit)
    }

    fn close_portal(&mut self, name: &str) {
        self.cursors.close_portal(name);
    }

    fn referenced_cursor(parsed: &ParsedStatement) -> Option<&str> {
        match &parsed.statement {
            Statement::Fetch { cursor, .. } => Some(cursor),
            Statement::Close(cursor) => cursor.as_deref(),
            _ => None,
        }
    }

    fn open_cursor(&mut self, name: &str, rows: Rows, info: Option<Arc<CursorInfo>>) {
        self.cursors.open(name, rows, info);
    }

    fn register_portal(&self, name: &str, statement: &str) -> Option<Arc<CursorInfo>> {
        Some(self.cursors.register(name, Arc::from(statement), false, false))
    }
}
