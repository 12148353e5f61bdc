//! The message loop of one client, from its first ReadyForQuery until it disconnects.
//!
//! Start reading at [`Connection::run`]. The simple query protocol is here, and the extended one is in
//! [`super::extended`].

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use model::notification::{Inbox, Notification};
use model::{Result, SqlState, error, fail};
use pgwire::messages::PgWireFrontendMessage as Message;
use pgwire::messages::response::{EmptyQueryResponse, NotificationResponse};
use sql::copy::CopyIn;
use sql::session::Session;
use sql::values::{Notice, Outcome, TransactionStatus};
use sql_context::notifier::Notifier;
use syntax::charset::Charset;
use syntax::statement::ParsedStatement;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;
use tracing::{Instrument, Span};

use super::backend::WireSession;
use super::extended::{Portal, Statement, UnnamedColumns};
use super::frame::{Disconnected, Input};
use super::guard::{ServerPhase, StatementGuard, WireError};
use super::output::Output;
use super::registry::{Activity, ConnectionSlot, SessionRegistry};
use super::rows::{self, FetchOutcome, ResultCursor};
use crate::audit::SessionAuditor;
use crate::statistics::{StatementText, StatementTimer, count_rows};

/// The buffered output size, in bytes, at which the results so far are sent while a multi-statement Query is still
/// running.
const STATEMENT_FLUSH_BYTES: usize = 8 << 10;

/// An authenticated client connection, with its session and its protocol state.
pub(crate) struct Connection<S: WireSession, R, W> {
    pub(super) session: S,
    pub(super) input: Input<R>,
    pub(super) output: Output<W>,
    pub(super) guard: StatementGuard,
    activity: Arc<Activity>,
    auditor: Option<SessionAuditor>,
    registry: Arc<SessionRegistry>,
    /// The timer of the running statement.
    pub(super) timer: Option<StatementTimer>,
    /// The timers of the suspended portals, by name.
    pub(super) paused_timers: HashMap<String, StatementTimer>,
    /// The counter of started statements.
    statement_counter: metrics::Counter,
    /// Prepared statements by name; the unnamed one is the empty name.
    pub(super) statements: HashMap<String, Arc<Statement<S>>>,
    /// Whether the columns of the unnamed statement can still change without the client noticing.
    pub(super) unnamed_columns: UnnamedColumns,
    /// Portals by name; the unnamed one is the empty name.
    pub(super) portals: HashMap<String, Portal<S>>,
    /// An implicit transaction is open, to be ended by Sync.
    pub(super) implicit: bool,
    /// Whether an error has occurred, so that messages of the extended protocol are skipped until Sync.
    pub(super) skipping: bool,
    /// The command tag of the last INSERT, while the tags of its batch are unchecked. Drivers expect an error in its
    /// place, and not at Sync.
    held_completion: Option<String>,
    /// An entry for each of the next Execute messages that a batch has covered: its outcome, or `None` if the batch
    /// has failed and it must run by itself.
    pub(super) batch_outcomes: VecDeque<Option<Outcome>>,
    /// The time at which the connection is closed for being idle. `None` if there is no idle timeout, or if the client
    /// has sent data since the last ReadyForQuery.
    idle_deadline: Option<Instant>,
}

impl<S, R, W> Connection<S, R, W>
where
    S: WireSession,
    R: AsyncRead + Unpin + Send,
    W: AsyncWrite + Unpin + Send,
{
    pub(crate) fn new(
        session: S,
        input: Input<R>,
        output: Output<W>,
        guard: StatementGuard,
        slot: &ConnectionSlot,
        auditor: Option<SessionAuditor>,
    ) -> Self {
        let mut connection = Self {
            activity: Arc::clone(&slot.activity),
            registry: Arc::clone(&slot.registry),
            timer: None,
            paused_timers: HashMap::new(),
            auditor,
            statement_counter: metrics::counter!("marigraph_pg_statements_total"),
            session,
            input,
            output,
            guard,
            statements: HashMap::new(),
            unnamed_columns: UnnamedColumns::Fixed,
            portals: HashMap::new(),
            implicit: false,
            skipping: false,
            held_completion: None,
            batch_outcomes: VecDeque::new(),
            idle_deadline: None,
        };
        connection.apply_charset();
        connection
    }

    /// Applies the session's `client_encoding`. A change takes effect at the end of the statement that made it.
    fn apply_charset(&mut self) {
        let charset = self.session.charset();
        (self.input.charset, self.output.charset) = (charset, charset);
    }

    /// Serves the client until it leaves or the process ends.
    pub(crate) async fn run(mut self) {
        self.audit(|auditor, session| auditor.record_login(session));
        self.start_idle_timeout();
        let error = loop {
            match self.handle_message().await {
                Ok(true) => {}
                Ok(false) | Err(WireError::Disconnected) => break None,
                Err(WireError::Statement(error) | WireError::Fatal(error)) => break Some(error),
            }
        };

        let state = error.as_ref().map_or(SqlState::ConnectionFailure, model::Error::state);
        self.stop_timer(Err(state));
        self.audit(|auditor, session| auditor.disconnect(session, state));
        if let Some(error) = error {
            self.output.put_fatal(&error);
            // The client may never read it.
            let _ = tokio::time::timeout(super::CLOSE_TIMEOUT, self.output.flush()).await;
            self.output.close().await;
        }
    }

    /// Reports an event to the auditor, unless auditing is off.
    pub(super) fn audit(&mut self, report: impl FnOnce(&mut SessionAuditor, &Session)) {
        if let (Some(auditor), Some(session)) = (&mut self.auditor, self.session.sql_session()) {
            report(auditor, session);
        }
    }

    /// Reports the start of a statement to the auditor. Fails if its record is required and cannot be written.
    pub(super) async fn audit_statement(&mut self, parsed: Option<&ParsedStatement>) -> Result<(), WireError> {
        let write = self.auditor.as_mut().and_then(|auditor| auditor.begin(self.session.sql_session()?, parsed?));
        match write {
            Some(write) => self.guard.run(&mut self.input, write).await,
            None => Ok(()),
        }
    }

    /// Returns the text under which the statistics count a statement.
    pub(super) fn normalize_text(&self, parsed: Option<&ParsedStatement>) -> Option<Arc<StatementText>> {
        Some(StatementText::new(self.session.sql_session()?, parsed?))
    }

    fn stop_timer(&mut self, outcome: Result<u64, SqlState>) {
        if let Some(timer) = self.timer.take() {
            self.record_time(timer, outcome);
        }
    }

    /// Adds an execution to the statistics, with its row count or its error.
    pub(super) fn record_time(&self, timer: StatementTimer, outcome: Result<u64, SqlState>) {
        if let Some(session) = self.session.sql_session() {
            self.registry.statements.record(session, timer, outcome);
        }
    }

    /// Ends the implicit transaction, and commits it if `should_commit`. The commit has a timeout of its own.
    async fn end_implicit(&mut self, should_commit: bool) -> Result<(), WireError> {
        if !should_commit {
            // The client has its error, so nothing may interrupt the rollback and cause a second one.
            return Ok(self.session.end_implicit(false).await?);
        }
        self.audit(|auditor, _| auditor.watch(Some("COMMIT"), ""));
        self.guard.set_timeout(self.session.statement_timeout());
        self.guard.run(&mut self.input, self.session.end_implicit(true)).await?;
        self.audit(SessionAuditor::succeed);
        Ok(())
    }

    /// Handles one message. Returns false if the client sent Terminate.
    async fn handle_message(&mut self) -> Result<bool, WireError> {
        let (kind, message) = self.next_message().await?;
        // No timeout outlasts its message, and an error tells only of its own message's changes.
        self.guard.begin_statement(None);
        if let Some(tag) = self.held_completion.take() {
            self.complete_insert(&tag, kind).await?;
        }
        let span = if matches!(kind, b'Q' | b'E') { self.activity.statement_span() } else { Span::none() };
        // The future is large, so it is not moved.
        std::pin::pin!(self.dispatch_message(kind, message)).instrument(span).await
    }

    /// Sends a held CommandComplete. Unless the `next` message continues the batch, checks its tags first.
    async fn complete_insert(&mut self, tag: &str, next: u8) -> Result<(), WireError> {
        if !matches!(next, b'B' | b'P' | b'X') {
            self.start_statement_timeout();
            match self.guard.run(&mut self.input, self.session.check_pending_tags()).await {
                Err(WireError::Statement(error)) => {
                    self.report_error(error);
                    self.skipping = true;
                    return Ok(());
                }
                checked => checked?,
            }
            self.queue_notices();
        }
        self.output.put_complete(tag);
        Ok(())
    }

    async fn dispatch_message(&mut self, kind: u8, message: Result<Message>) -> Result<bool, WireError> {
        let is_simple = matches!(kind, b'Q' | b'F');

        // Large futures are boxed, so that the Bind, Describe and Execute of each row of a batch copy a small one.
        let result = match message {
            Err(error) => Err(WireError::Statement(error)),
            Ok(Message::Terminate(_)) => return Ok(false),
            Ok(Message::Query(query)) => Box::pin(self.handle_query(query.query)).await,
            Ok(Message::Sync(_)) => return Box::pin(self.handle_sync()).await.map(|()| true),
            Ok(Message::PasswordMessageFamily(_)) => {
                return Err(WireError::Fatal(error!(ProtocolViolation, "unexpected password message")));
            }
            // Ignore the remaining messages of a COPY that failed.
            Ok(Message::CopyData(_) | Message::CopyDone(_) | Message::CopyFail(_)) => return Ok(true),
            Ok(_) if self.skipping => return Ok(true),
            Ok(message) => self.handle_extended(message).await,
        };

        match result {
            Ok(()) => self.audit(SessionAuditor::succeed),
            Err(WireError::Statement(error)) if error.state() != SqlState::ConnectionFailure => {
                self.report_error(error);
                self.skipping = !is_simple;
            }
            Err(stop) => return Err(stop),
        }

        // A simple query or a function call is not followed by Sync, so it ends with its own ReadyForQuery.
        if is_simple {
            self.skipping = false;
            self.send_ready().await?;
        }
        Ok(true)
    }

    /// Waits for the next message, and sends the buffered output before waiting.
    async fn next_message(&mut self) -> Result<(u8, Result<Message>), WireError> {
        loop {
            if let Some(message) = self.input.next_message().map_err(WireError::Fatal)? {
                self.idle_deadline = None;
                return Ok(message);
            }

            self.queue_notifications().await?;
            self.flush().await?;
            let inbox = self.idle_inbox();
            let notified = async move {
                match inbox {
                    Some(inbox) => inbox.wait().await,
                    None => std::future::pending().await,
                }
            };
            // A shutdown ends an idle session at once, but lets an open transaction continue until statements are
            // cancelled.
            let last_phase = if self.is_between_transactions() { ServerPhase::Draining } else { ServerPhase::Stopping };
            let idle_until = self.idle_deadline;
            let idle_timeout = async move {
                match idle_until {
                    Some(until) => tokio::time::sleep_until(until).await,
                    None => std::future::pending().await,
                }
            };

            tokio::select! {
                biased;
                // Discard a cancel request that arrived while nothing was running.
                read = self.input.fill() => { read?; self.idle_deadline = None; self.guard.cancel.clear(); },
                () = self.guard.until_phase_or_terminated(last_phase) =>
                    return Err(WireError::Fatal(self.guard.cancel.termination_error())),
                () = idle_timeout => return Err(WireError::Fatal(self.idle_timeout_error())),
                () = notified => {}
            }
        }
    }

    fn is_between_transactions(&self) -> bool {
        !self.implicit && self.session.status() == TransactionStatus::Idle
    }

    /// Returns the session's inbox, unless a transaction is open. Clients are notified only between transactions.
    fn idle_inbox(&self) -> Option<Arc<Inbox>> {
        self.session.notifier()?.inbox().filter(|_| self.is_between_transactions()).cloned()
    }

    /// Queues the notifications that have arrived for the client.
    async fn queue_notifications(&mut self) -> Result<(), WireError> {
        let Some(inbox) = self.idle_inbox() else { return Ok(()) };
        for notification in inbox.take().map_err(WireError::Fatal)? {
            let Notification { channel, payload, backend } = Arc::unwrap_or_clone(notification);
            self.output.put(&NotificationResponse::new(backend, channel.name, payload));
            if self.output.buffer().len() >= super::output::FLUSH_BYTES {
                self.flush().await?;
            }
        }
        Ok(())
    }

    /// Starts the idle timeout.
    fn start_idle_timeout(&mut self) {
        self.idle_deadline = self.session.idle_timeout().map(|timeout| Instant::now() + timeout);
    }

    fn idle_timeout_error(&self) -> model::Error {
        match self.session.status() {
            TransactionStatus::Idle => {
                error!(IdleSessionTimeout, "terminating connection due to idle-session timeout")
            }
            _ if self.session.has_transaction_expired() => {
                error!(TransactionTimeout, "terminating connection due to transaction timeout")
            }
            _ => error!(IdleInTransactionSessionTimeout, "terminating connection due to idle-in-transaction timeout"),
        }
    }

    /// Sends the buffered output, unless the process stops first.
    pub(super) async fn flush(&mut self) -> Result<(), WireError> {
        tokio::select! {
            biased;
            sent = self.output.flush() => Ok(sent?),
            () = self.guard.until_phase_or_terminated(ServerPhase::Stopping) => Err(WireError::Disconnected),
        }
    }

    /// Reports an error to the client, and aborts the open transaction, if there is one.
    fn report_error(&mut self, error: model::Error) {
        let error = &self.guard.describe_failure(error);
        metrics::counter!("marigraph_pg_errors_total", "sqlstate" => error.state().code()).increment(1);
        match error.state() {
            // A syntax error quotes the statement, which may contain a password.
            state @ SqlState::SyntaxError => tracing::debug!(sqlstate = state.code(), "statement failed"),
            state => tracing::debug!(sqlstate = state.code(), %error, "statement failed"),
        }

        self.stop_timer(Err(error.state()));
        self.audit(|auditor, session| auditor.fail(session, error.state()));
        self.session.fail();
        self.batch_outcomes.clear();
        self.queue_notices();
        self.output.put_error(error);
    }

    /// Queues the session's pending notices for the client.
    pub(super) fn queue_notices(&mut self) {
        self.audit(SessionAuditor::note_warnings);
        self.output.put_notices(self.session.take_notices());
    }

    /// Queues a ParameterStatus for each changed setting. As in PostgreSQL, this happens once for each Query message or
    /// pipeline.
    fn report_settings(&mut self) {
        let changes = self.session.take_parameter_changes();
        if let Some((_, name)) = changes.iter().find(|(name, _)| name == "application_name") {
            self.activity.set_application(name);
        }
        if changes.iter().any(|(name, _)| name == "client_encoding") {
            self.apply_charset();
        }
        self.output.put_parameters(changes);
    }

    /// Sends ReadyForQuery and flushes the output.
    pub(super) async fn send_ready(&mut self) -> Result<(), WireError> {
        self.queue_notices();
        self.report_settings();
        self.unnamed_columns = UnnamedColumns::Fixed;
        let status = self.session.status();
        if status == TransactionStatus::Idle {
            self.guard.end_transaction();
            self.portals.clear();
            std::mem::take(&mut self.paused_timers).into_values().for_each(|timer| self.record_time(timer, Ok(0)));
            self.audit(|auditor, _| auditor.end_transaction());
        }

        // Waiting here keeps the order of notifications from consecutive commits on different dnodes.
        if let Some(delivery) = self.session.notifier().and_then(Notifier::take_delivery) {
            let warnings =
                delivery.await.into_iter().map(|message| Notice { severity: "WARNING", code: "01000", message });
            self.output.put_notices(warnings.collect());
        }

        self.queue_notifications().await?;
        self.output.put_ready(status);
        self.activity.set_idle(status, self.session.database());
        self.flush().await?;

        // From here on, a cancel request applies to the client's next statement, or to nothing.
        self.guard.cancel.clear();
        self.session.run_deferred().await;
        self.start_idle_timeout();
        Ok(())
    }

    /// Records the start of a statement, and starts its timeout.
    pub(super) fn begin_statement(&mut self, text: &str) {
        self.activity.set_active(text);
        self.statement_counter.increment(1);
        self.start_statement_timeout();
    }

    /// Starts the `statement_timeout`.
    pub(super) fn start_statement_timeout(&mut self) {
        self.guard.begin_statement(self.session.statement_timeout());
    }

    /// Handles a Query message. Its statements run in order, and the rows of each are sent before the next one runs.
    async fn handle_query(&mut self, mut text: String) -> Result<(), WireError> {
        // A Query message replaces the unnamed portal and statement, and ends a pipeline that has had no Sync.
        self.portals.remove("");
        self.statements.remove("");
        if std::mem::take(&mut self.implicit) {
            self.end_implicit(!self.skipping).await?;
        }

        self.session.begin_message();
        self.begin_statement(&text);
        let session = &mut self.session;
        let parsing = async {
            match session.find_cached(&text) {
                Some(cached) => Ok(vec![cached]),
                None => session.parse_to_run(&mut text).await,
            }
        };
        let parsed = self.guard.run(&mut self.input, parsing).await?;

        if parsed.is_empty() {
            self.output.put(&EmptyQueryResponse::new());
            return Ok(());
        }
        // A single statement commits by itself, and needs no implicit transaction.
        if parsed.len() == 1 {
            for statement in parsed {
                let tag = self.run_statement(statement).await?;
                self.queue_completion(tag);
            }
            return Ok(());
        }

        match self.run_statements(&text, parsed).await {
            // Roll back, and report the original error rather than one from the rollback.
            Err(WireError::Statement(error)) => {
                self.session.fail();
                let _ = self.end_implicit(false).await;
                Err(WireError::Statement(error))
            }
            result => result,
        }
    }

    /// Runs several statements in one implicit transaction, which is committed before the last CommandComplete is sent.
    /// The statements after a COMMIT or ROLLBACK form a new transaction.
    async fn run_statements(&mut self, text: &str, parsed: Vec<S::Parsed>) -> Result<(), WireError> {
        let mut tag = None;
        for statement in parsed {
            if let Some(tag) = tag {
                self.queue_completion(tag);
            }
            // A client that sent thousands of statements gets the first results while the others still run.
            if self.output.buffer().len() >= STATEMENT_FLUSH_BYTES {
                self.flush().await?;
            }
            self.begin_statement(text);
            self.session.begin_implicit();
            tag = Some(self.run_statement(statement).await?);
            self.audit(SessionAuditor::succeed);
        }

        self.end_implicit(true).await?;
        if let Some(tag) = tag {
            self.queue_completion(tag);
        }
        Ok(())
    }

    /// Queues pending notices, followed by CommandComplete, or by EmptyQueryResponse if there is no tag.
    pub(super) fn queue_completion(&mut self, tag: Option<String>) {
        self.stop_timer(Ok(tag.as_deref().map_or(0, count_rows)));
        self.queue_notices();
        match tag {
            Some(tag) if self.session.sql_session().is_some_and(Session::has_pending_tags) => {
                self.held_completion = Some(tag)
            }
            Some(tag) => {
                if tag == "SET" {
                    self.apply_charset();
                }
                self.output.put_complete(&tag);
            }
            None => self.output.put(&EmptyQueryResponse::new()),
        }
    }

    /// Runs one statement of the simple protocol, and returns its command tag.
    async fn run_statement(&mut self, statement: S::Parsed) -> Result<Option<String>, WireError> {
        if let Some(name) = S::referenced_cursor(&statement).map(str::to_owned) {
            Box::pin(self.convert_portal_to_cursor(Some(name))).await?;
        }
        self.timer = self.normalize_text(S::parsed_syntax(&statement)).map(StatementTimer::start);
        self.audit_statement(S::parsed_syntax(&statement)).await?;
        let outcome = self.guard.run(&mut self.input, self.session.run_once(statement)).await?;

        let rows = match outcome {
            Outcome::Rows(rows) => rows,
            other => return self.handle_non_row_outcome(other).await,
        };
        let binary = rows.binary;
        self.output.put_row_description(&rows.columns, |_| binary);
        let mut cursor = ResultCursor::new(rows, |_| binary, self.session.settings());
        match self.guard.run(&mut self.input, cursor.fetch(&mut self.output, None)).await? {
            FetchOutcome::End(tag) => Ok(Some(tag)),
            FetchOutcome::Suspended => {
                Err(WireError::Statement(model::Error::internal("a fetch without a row limit stopped early")))
            }
        }
    }

    /// Completes a statement that has no result set, which for COPY includes transferring its data. Returns the command
    /// tag, or `None` for an empty statement.
    pub(super) async fn handle_non_row_outcome(&mut self, outcome: Outcome) -> Result<Option<String>, WireError> {
        match outcome {
            Outcome::Empty => Ok(None),
            Outcome::Command(tag) => Ok(Some(tag)),
            // The futures of COPY are boxed, because their size would add to that of every message.
            Outcome::CopyIn(copy) => Box::pin(self.copy_in(*copy)).await.map(Some),
            Outcome::CopyOut(rows, format, encoding) => {
                let charset = encoding.map_or(self.output.charset, Charset::from_name);
                let copy = rows::copy_out(rows, (format, charset), self.session.settings(), &mut self.output);
                Box::pin(self.guard.run(&mut self.input, copy)).await.map(Some)
            }
            Outcome::Rows(_) => {
                Err(WireError::Statement(model::Error::internal("a statement unexpectedly returned rows")))
            }
        }
    }

    /// Handles COPY FROM STDIN: reads data until CopyDone, and returns the command tag.
    async fn copy_in(&mut self, mut copy: CopyIn) -> Result<String, WireError> {
        let charset = copy.encoding().map_or(self.input.charset, Charset::from_name);
        if copy.is_binary() && charset != Charset::Utf8 {
            return Err(error!(FeatureNotSupported, "COPY FROM in binary format requires client_encoding UTF8")
                .with_hint("SET client_encoding = 'UTF8', or send text or CSV.")
                .into());
        }

        self.output.put_copy_in(copy.columns(), copy.is_binary());
        self.flush().await?;

        loop {
            let message = self.next_copy_message().await?;
            match message {
                Message::CopyData(data) => {
                    let copy = &mut copy;
                    let data = charset.decode(&data.data)?;
                    self.guard.run_with_io(async move { copy.feed(&data).await.map_err(WireError::from) }).await?;
                }
                Message::CopyDone(_) => break,
                Message::CopyFail(why) => {
                    return Err(error!(QueryCanceled, "COPY from stdin failed: {}", why.message).into());
                }
                // A pipelining client sends these before it knows that the server expects COPY data.
                Message::Flush(_) | Message::Sync(_) => {}
                Message::Terminate(_) => return Err(Disconnected.into()),
                _ => return Err(unexpected_message().into()),
            }
        }

        self.guard.run(&mut self.input, self.session.finish_copy(copy)).await
    }

    async fn next_copy_message(&mut self) -> Result<Message, WireError> {
        loop {
            if let Some((_, message)) = self.input.next_message().map_err(WireError::Fatal)? {
                return Ok(message?);
            }
            let input = &mut self.input;
            self.guard.run_with_io(async { Ok(input.fill().await?) }).await?;
        }
    }

    /// Handles Sync, which ends the pipeline and its implicit transaction.
    async fn handle_sync(&mut self) -> Result<(), WireError> {
        let should_commit = !std::mem::take(&mut self.skipping);
        if std::mem::take(&mut self.implicit) {
            match self.end_implicit(should_commit).await {
                Err(WireError::Statement(error)) => self.report_error(error),
                result => result?,
            }
        }
        self.send_ready().await
    }
}

fn unexpected_message() -> model::Error {
    error!(ProtocolViolation, "unexpected message type during COPY from stdin")
}

/// The maximum number of prepared statements, and of portals, on one connection.
pub(super) const NAMES_MAX: usize = 10_000;

/// Fails if `count` has reached [`NAMES_MAX`]. `what` is the kind of object, for the message.
pub(super) fn check_name_limit(count: usize, what: &str) -> Result<()> {
    if count >= NAMES_MAX {
        fail!(ConfigurationLimitExceeded, "too many {what} on this connection: the limit is {NAMES_MAX}");
    }
    Ok(())
}
