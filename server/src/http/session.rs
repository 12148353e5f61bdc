//! The SQL session of one request. It is listed, cancelled, audited and timed like that of a connection.

use std::sync::Arc;

use arrow::array::RecordBatch;
use model::{Result, SqlState, error, fail};
use sql::session::Session;
use sql::session::summary::StatementClass;
use sql::statement::Login;
use sql::values::{Notice, Outcome, TransactionStatus};
use syntax::statement::ParsedStatement;
use tracing::{Instrument, Span};

use super::ServerComponents;
use super::error::{HttpError, HttpResult};
use super::listener::Peer;
use super::login::Client;
use crate::audit::SessionAuditor;
use crate::statistics::{StatementText, StatementTimer};
use crate::wire::ServerPhase;
use crate::wire::backend::Backend;
use crate::wire::guard::{StatementGuard, WireError};
use crate::wire::registry::ConnectionSlot;

/// The database of a request that names none.
const DEFAULT_DATABASE: &str = "postgres";

/// A session that ends with its request.
///
/// To run a statement, call [`Self::start`], consume its outcome under [`Self::guard`], and call [`Self::finish`].
pub(super) struct HttpSession {
    pub(super) sql: Session,
    pub(super) guard: RequestGuard,
    auditor: Option<SessionAuditor>,
    server: Arc<ServerComponents>,
    seat: ConnectionSlot,
    timer: Option<StatementTimer>,
}

/// Interrupts the work of a request on KILL, `statement_timeout`, a disconnect, a shutdown or a panic.
pub(super) struct RequestGuard {
    statements: StatementGuard,
    peer: Peer,
    span: Span,
}

/// The error of a request's work.
pub(super) trait RequestError: From<model::Error> {
    /// Replaces the error that the client gets.
    fn map_error(self, replace: impl FnOnce(model::Error) -> model::Error) -> Self;
}

impl RequestError for model::Error {
    fn map_error(self, replace: impl FnOnce(Self) -> Self) -> Self {
        replace(self)
    }
}

impl RequestError for HttpError {
    fn map_error(self, replace: impl FnOnce(model::Error) -> model::Error) -> Self {
        Self::new(self.status, replace(self.error))
    }
}

impl RequestGuard {
    pub(super) async fn run<T, E: RequestError>(&mut self, work: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let work = async { Ok(Box::pin(work).await) };
        let outcome = self.statements.run_until(self.peer.until_disconnected(), work).instrument(self.span.clone());
        let result = match outcome.await {
            Ok(result) => result,
            Err(WireError::Statement(error) | WireError::Fatal(error)) => Err(error.into()),
            Err(WireError::Disconnected) => Err(error!(ConnectionFailure, "the client has disconnected").into()),
        };
        result.map_err(|failure| failure.map_error(|error| self.statements.describe_failure(error)))
    }
}

impl Client {
    /// Returns the memory for requests, as it is charged to this user.
    pub(super) fn memory(&self) -> sql_context::memory::SqlMemory {
        self.server.engine.memory().for_user(&self.server.engine.plane().catalog(), &self.user.name)
    }

    /// Opens a session with these settings. The database need not exist, since the request may be about to create it.
    pub(super) async fn open_session(&self, database: Option<&str>, settings: &[(&str, &str)]) -> Result<HttpSession> {
        let server = Arc::clone(&self.server);
        let database = database.unwrap_or(DEFAULT_DATABASE);
        let seat = server.wire.registry.register_request();
        if *server.phase.borrow() >= ServerPhase::Draining {
            fail!(AdminShutdown, "the server is shutting down");
        }
        let mut login = Login {
            user: self.user.name.clone(),
            database: database.to_owned(),
            parameters: settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
            backend: seat.pid,
            address: self.peer.address.to_string(),
            encrypted: self.peer.is_encrypted,
        };
        seat.activity.record_login(&login);
        if server.engine.plane().catalog().database(database).is_none() {
            DEFAULT_DATABASE.clone_into(&mut login.database);
        }
        let mut sql = server.wire.backend.open_session(login).await.map_err(|error| match error.state() {
            SqlState::InvalidCatalogName => error!(CannotConnectNow, "{error}"),
            _ => error,
        })?;
        sql.context.assume_database(database);
        let auditor = server.wire.backend.audit_log().map(|log| SessionAuditor::new(log, self.peer.address, "http"));
        auditor.iter().for_each(|auditor| auditor.record_login(&sql));
        let guard = RequestGuard {
            statements: StatementGuard::new(Arc::clone(&seat.cancel), server.phase.clone()),
            peer: self.peer.clone(),
            span: seat.activity.connection_span(),
        };
        Ok(HttpSession { sql, guard, auditor, server, seat, timer: None })
    }
}

impl HttpSession {
    /// Parses a script into its statements.
    pub(super) async fn parse(&mut self, mut text: String) -> Result<Vec<ParsedStatement>> {
        match self.sql.find_cached_query(&text) {
            Some(cached) => Ok(vec![cached]),
            None => self.guard.run(self.sql.parse_simple_query(&mut text)).await,
        }
    }

    /// Parses a text that must be exactly one statement.
    pub(super) async fn parse_one(&mut self, text: String) -> Result<ParsedStatement> {
        match <[_; 1]>::try_from(self.parse(text).await?) {
            Ok([parsed]) => Ok(parsed),
            Err(statements) => fail!(SyntaxError, "the request must contain one statement, not {}", statements.len()),
        }
    }

    /// Runs a statement until it has rows to send or needs data.
    pub(super) async fn start(&mut self, parsed: ParsedStatement) -> Result<Outcome> {
        self.start_timers(&parsed.text, StatementText::new(&self.sql, &parsed));
        if let Some(record) = self.auditor.as_mut().and_then(|auditor| auditor.begin(&self.sql, &parsed)) {
            self.guard.run(record).await?;
        }
        self.guard.run(self.sql.run_once(parsed)).await
    }

    /// Starts a write that has no SQL text. `action` stands for it in the monitoring views and the audit log.
    pub(super) async fn start_write(&mut self, action: &'static str) -> Result<()> {
        self.start_timers(action, Arc::new(StatementText::from_label(action)));
        match self
            .auditor
            .as_mut()
            .and_then(|auditor| auditor.begin_action(&self.sql, StatementClass::Write, action, ""))
        {
            Some(record) => self.guard.run(record).await,
            None => Ok(()),
        }
    }

    fn start_timers(&mut self, shown: &str, text: Arc<StatementText>) {
        self.sql.begin_message();
        self.seat.activity.set_active(shown);
        self.timer = Some(StatementTimer::start(text));
        self.guard.statements.begin_statement(self.sql.context.settings().statement_timeout());
    }

    /// Ends the current statement with its row count or error, and returns its notices.
    pub(super) async fn finish(&mut self, outcome: Result<u64, SqlState>) -> Vec<Notice> {
        self.record_time(outcome);
        match (&mut self.auditor, outcome) {
            (Some(auditor), Ok(_)) => auditor.succeed(&self.sql),
            (Some(auditor), Err(state)) => auditor.fail(&self.sql, state),
            (None, _) => {}
        }
        if outcome.is_err() {
            self.sql.abort_transaction();
        }
        // This also releases the statement's locks.
        self.sql.take_parameter_changes();
        if self.sql.context.status() == TransactionStatus::Idle {
            self.guard.statements.end_transaction();
            self.auditor.iter_mut().for_each(SessionAuditor::end_transaction);
        }
        self.guard.statements.begin_statement(None);
        self.seat.activity.set_idle(self.sql.context.status(), self.sql.context.database());
        let mut notices = self.sql.context.take_notices();
        if let Some(delivery) = self.sql.context.notifier().take_delivery() {
            notices.extend(delivery.await.into_iter().map(|message| Notice {
                severity: "WARNING",
                code: "01000",
                message,
            }));
        }
        crate::wire::backend::WireSession::run_deferred(&mut self.sql).await;
        notices
    }

    fn record_time(&mut self, outcome: Result<u64, SqlState>) {
        if let Some(timer) = self.timer.take() {
            self.server.wire.registry.statements.record(&self.sql, timer, outcome);
        }
    }

    /// Runs one statement of the server's own, whose result is small, and returns the text of its first column.
    pub(super) async fn run(&mut self, text: String) -> HttpResult<Vec<String>> {
        let settings = Arc::new(self.sql.context.value_settings());
        let mut values = Vec::new();
        self.read_batches(text, |batch| {
            let pg_type = syntax::pgtype::PgType::from_field(batch.schema().field(0));
            values.extend(
                syntax::pgvalue::column_text(batch.column(0), pg_type, &settings)?.iter().flatten().map(str::to_owned),
            );
            Ok(())
        })
        .await?;
        Ok(values)
    }

    /// Runs one statement of the server's own, and passes its result to `consume`.
    pub(super) async fn read_batches(
        &mut self,
        text: String,
        mut consume: impl FnMut(&RecordBatch) -> Result<()>,
    ) -> Result<()> {
        let result: Result<u64> = async {
            let parsed = self.parse_one(text).await?;
            let mut count = 0;
            let Outcome::Rows(mut rows) = self.start(parsed).await? else { return Ok(0) };
            while let Some(batch) = self.guard.run(futures::TryStreamExt::try_next(&mut rows.stream)).await? {
                count += batch.num_rows() as u64;
                consume(&batch)?;
            }
            Ok(count)
        }
        .await;
        self.finish(result.as_ref().copied().map_err(model::Error::state)).await;
        result.map(drop)
    }
}

impl Drop for HttpSession {
    fn drop(&mut self) {
        self.record_time(Err(SqlState::ConnectionFailure));
        if let Some(auditor) = &mut self.auditor {
            auditor.disconnect(&self.sql, SqlState::ConnectionFailure);
        }
    }
}
