//! The message loop of one client, from its first ReadyForQuery until it disconnects.
//!
//! Start reading at [`Connection::run`]. The simple query protocol is here, and the extended one is in
//! [`super::extended`].

use std::collections::HashMap;
use std::sync::Arc;

use model::{Result, SqlState, error, fail};
use pgwire::messages::PgWireFrontendMessage as Message;
use pgwire::messages::response::EmptyQueryResponse;
use sql::copy::CopyIn;
use sql::session::{Outcome, TransactionStatus};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

use super::backend::WireSession;
use super::charset::Charset;
use super::extended::{Portal, Statement};
use super::frame::{Gone, Input};
use super::guard::{Guard, Phase, Stop};
use super::output::Output;
use super::registry::Activity;
use super::rows::{self, Cursor, Fetched};

/// The bytes of output that are buffered between the statements of one Query message before they are sent.
const ANSWER_BYTES: usize = 8 << 10;

/// An authenticated client connection, with its session and its protocol state.
pub(crate) struct Connection<S: WireSession, R, W> {
    pub(super) session: S,
    pub(super) input: Input<R>,
    pub(super) output: Output<W>,
    pub(super) guard: Guard,
    activity: Arc<Activity>,
    /// The counter of started statements.
    begun: metrics::Counter,
    /// Prepared statements by name; the unnamed one is the empty name.
    pub(super) statements: HashMap<String, Arc<Statement<S>>>,
    /// Portals by name; the unnamed one is the empty name.
    pub(super) portals: HashMap<String, Portal<S>>,
    /// An implicit transaction is open, to be ended by Sync.
    pub(super) implicit: bool,
    /// Whether an error has occurred, so that messages of the extended protocol are skipped until Sync.
    pub(super) skipping: bool,
    /// The deadline of the idle timeout. Set only while nothing has been read since ReadyForQuery.
    idle_until: Option<Instant>,
}

impl<S, R, W> Connection<S, R, W>
where
    S: WireSession,
    R: AsyncRead + Unpin + Send,
    W: AsyncWrite + Unpin + Send,
{
    pub(crate) fn new(session: S, input: Input<R>, output: Output<W>, guard: Guard, activity: Arc<Activity>) -> Self {
        let mut connection = Self {
            activity,
            begun: metrics::counter!("marigraph_pg_statements_total"),
            session,
            input,
            output,
            guard,
            statements: HashMap::new(),
            portals: HashMap::new(),
            implicit: false,
            skipping: false,
            idle_until: None,
        };
        connection.follow_charset();
        connection
    }

    /// Applies the session's `client_encoding`. A change takes effect at the end of the statement that made it.
    fn follow_charset(&mut self) {
        let charset = self.session.charset();
        (self.input.charset, self.output.charset) = (charset, charset);
    }

    /// Serves the client until it leaves or the process ends.
    pub(crate) async fn run(mut self) {
        self.begin_idling();
        loop {
            match self.turn().await {
                Ok(true) => {}
                Ok(false) | Err(Stop::Gone) => break,
                Err(Stop::Error(error) | Stop::Fatal(error)) => {
                    self.output.fatal(&error);
                    // The client may never read it.
                    let _ = tokio::time::timeout(super::FAREWELL, self.output.flush()).await;
                    self.output.close().await;
                    break;
                }
            }
        }
    }

    /// Handles one message. Returns false if the client sent Terminate.
    async fn turn(&mut self) -> Result<bool, Stop> {
        let (kind, message) = self.next_message().await?;
        let simple = matches!(kind, b'Q' | b'F');
        let done = match message {
            Err(error) => Err(Stop::Error(error)),
            Ok(Message::Terminate(_)) => return Ok(false),
            Ok(Message::Query(query)) => self.simple(query.query).await,
            Ok(Message::Sync(_)) => return self.sync().await.map(|()| true),
            Ok(Message::PasswordMessageFamily(_)) => {
                return Err(Stop::Fatal(error!(ProtocolViolation, "unexpected password message")));
            }
            // Ignore the remaining messages of a COPY that failed.
            Ok(Message::CopyData(_) | Message::CopyDone(_) | Message::CopyFail(_)) => return Ok(true),
            Ok(_) if self.skipping => return Ok(true),
            Ok(message) => self.extended(message).await,
        };
        match done {
            Ok(()) => {}
            Err(Stop::Error(error)) => {
                self.failed(&error);
                self.skipping = !simple;
            }
            Err(stop) => return Err(stop),
        }
        if simple {
            self.skipping = false;
            self.ready().await?;
        }
        Ok(true)
    }

    /// Waits for the next message, and sends the buffered output before waiting.
    async fn next_message(&mut self) -> Result<(u8, Result<Message>), Stop> {
        loop {
            if let Some(message) = self.input.message().map_err(Stop::Fatal)? {
                self.idle_until = None;
                return Ok(message);
            }
            self.flush().await?;
            let idle_until = self.idle_until;
            let too_long = async move {
                match idle_until {
                    Some(until) => tokio::time::sleep_until(until).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                // Discard a cancel request that arrived while nothing was running.
                read = self.input.fill() => { read?; self.idle_until = None; self.guard.cancel.clear(); },
                () = self.guard.ended(Phase::Draining) => return Err(Stop::Fatal(self.guard.cancel.termination_error())),
                () = too_long => return Err(Stop::Fatal(self.idle_too_long())),
            }
        }
    }

    /// Starts the idle timeout.
    fn begin_idling(&mut self) {
        self.idle_until = self.session.idle_timeout().map(|timeout| Instant::now() + timeout);
    }

    fn idle_too_long(&self) -> model::Error {
        match self.session.status() {
            TransactionStatus::Idle => {
                error!(IdleSessionTimeout, "terminating connection due to idle-session timeout")
            }
            _ => error!(IdleInTransactionSessionTimeout, "terminating connection due to idle-in-transaction timeout"),
        }
    }

    /// Sends the buffered output, unless the process stops first.
    pub(super) async fn flush(&mut self) -> Result<(), Stop> {
        tokio::select! {
            biased;
            sent = self.output.flush() => Ok(sent?),
            () = self.guard.ended(Phase::Stopping) => Err(Stop::Gone),
        }
    }

    /// Reports an error to the client, and aborts the open transaction, if there is one.
    pub(super) fn failed(&mut self, error: &model::Error) {
        metrics::counter!("marigraph_pg_errors_total", "sqlstate" => error.state().code()).increment(1);
        match error.state() {
            // A syntax error quotes the statement, which may contain a password.
            state @ SqlState::SyntaxError => tracing::debug!(sqlstate = state.code(), "statement failed"),
            state => tracing::debug!(sqlstate = state.code(), %error, "statement failed"),
        }
        self.session.fail();
        self.side_messages();
        self.output.error(error);
    }

    /// Queues the session's pending notices for the client.
    pub(super) fn side_messages(&mut self) {
        self.output.notices(self.session.take_notices());
    }

    /// Queues a ParameterStatus for each changed setting. As in PostgreSQL, this happens once for each Query message or
    /// pipeline.
    fn report_settings(&mut self) {
        let changes = self.session.take_parameter_changes();
        if let Some((_, name)) = changes.iter().find(|(name, _)| name == "application_name") {
            self.activity.renamed(name);
        }
        if changes.iter().any(|(name, _)| name == "client_encoding") {
            self.follow_charset();
        }
        self.output.parameters(changes);
    }

    /// Sends ReadyForQuery and flushes the output.
    pub(super) async fn ready(&mut self) -> Result<(), Stop> {
        self.side_messages();
        self.report_settings();
        let status = self.session.status();
        if status == TransactionStatus::Idle {
            self.portals.clear();
        }
        self.output.ready(status);
        self.activity.rests(status, self.session.database());
        self.flush().await?;
        // From here on, a cancel request applies to the client's next statement, or to nothing.
        self.guard.cancel.clear();
        self.guard.deadline = None;
        self.session.rest().await;
        self.begin_idling();
        Ok(())
    }

    /// Records the start of a statement, and starts its timeout.
    pub(super) fn begin_statement(&mut self, text: &str) {
        self.activity.works(text);
        self.begun.increment(1);
        self.begin_time();
    }

    /// Starts the `statement_timeout`.
    pub(super) fn begin_time(&mut self) {
        self.guard.deadline = self.session.statement_timeout().map(|timeout| Instant::now() + timeout);
    }

    /// Handles a Query message. Its statements run in order, and the rows of each are sent before the next one runs.
    async fn simple(&mut self, mut text: String) -> Result<(), Stop> {
        self.portals.remove("");
        self.statements.remove("");
        if std::mem::take(&mut self.implicit) {
            self.guard.run(&mut self.input, self.session.end_implicit(!self.skipping)).await?;
        }
        self.begin_statement(&text);
        let session = &mut self.session;
        let read = async {
            match session.recall(&text) {
                Some(known) => Ok(vec![known]),
                None => session.parse_to_run(&mut text).await,
            }
        };
        let parsed = self.guard.run(&mut self.input, read).await?;
        if parsed.is_empty() {
            self.output.put(&EmptyQueryResponse::new());
            return Ok(());
        }
        if parsed.len() == 1 {
            for statement in parsed {
                let tag = self.simple_statement(statement).await?;
                self.completed(tag);
            }
            return Ok(());
        }
        match self.simple_statements(&text, parsed).await {
            // Roll back, and report the original error rather than one from the rollback.
            Err(Stop::Error(error)) => {
                self.session.fail();
                self.guard.deadline = None;
                let _ = self.guard.run(&mut self.input, self.session.end_implicit(false)).await;
                Err(Stop::Error(error))
            }
            done => done,
        }
    }

    /// Runs several statements in one implicit transaction, which is committed before the last CommandComplete is sent.
    /// The statements after a COMMIT or ROLLBACK form a new transaction.
    async fn simple_statements(&mut self, text: &str, parsed: Vec<S::Parsed>) -> Result<(), Stop> {
        let mut tag = None;
        for statement in parsed {
            if let Some(tag) = tag {
                self.completed(tag);
            }
            // A client that sent thousands of statements gets the first results while the others still run.
            if self.output.buffer().len() >= ANSWER_BYTES {
                self.flush().await?;
            }
            self.begin_statement(text);
            self.session.begin_implicit();
            tag = Some(self.simple_statement(statement).await?);
        }
        self.guard.run(&mut self.input, self.session.end_implicit(true)).await?;
        if let Some(tag) = tag {
            self.completed(tag);
        }
        Ok(())
    }

    /// Queues pending notices, followed by CommandComplete, or by EmptyQueryResponse if there is no tag.
    pub(super) fn completed(&mut self, tag: Option<String>) {
        self.side_messages();
        match tag {
            Some(tag) => {
                if tag == "SET" {
                    self.follow_charset();
                }
                self.output.complete(&tag);
            }
            None => self.output.put(&EmptyQueryResponse::new()),
        }
    }

    /// Runs one statement of the simple protocol, and returns its command tag.
    async fn simple_statement(&mut self, statement: S::Parsed) -> Result<Option<String>, Stop> {
        self.share_portal(S::names_cursor(&statement).map(str::to_owned)).await?;
        let outcome = self.guard.run(&mut self.input, self.session.run_once(statement)).await?;
        let rows = match outcome {
            Outcome::Rows(rows) => rows,
            other => return self.without_rows(other).await,
        };
        let binary = rows.binary;
        self.output.row_description(&rows.columns, |_| binary);
        let mut cursor = Cursor::new(rows, |_| binary, self.session.settings());
        match self.guard.run(&mut self.input, cursor.fetch(&mut self.output, None)).await? {
            Fetched::End(tag) => Ok(Some(tag)),
            Fetched::Suspended => Err(Stop::Error(model::Error::internal("a fetch without limit was suspended"))),
        }
    }

    /// Handles any outcome other than rows. Returns the command tag, or `None` for an empty statement.
    pub(super) async fn without_rows(&mut self, outcome: Outcome) -> Result<Option<String>, Stop> {
        match outcome {
            Outcome::Empty => Ok(None),
            Outcome::Command(tag) => Ok(Some(tag)),
            Outcome::CopyIn(copy) => self.copy_in(*copy).await.map(Some),
            Outcome::CopyOut(rows, format, encoding) => {
                let charset = encoding.map_or(self.output.charset, Charset::of);
                let copy = rows::copy_out(rows, (format, charset), self.session.settings(), &mut self.output);
                self.guard.run(&mut self.input, copy).await.map(Some)
            }
            Outcome::Rows(_) => Err(Stop::Error(model::Error::internal("a statement unexpectedly returned rows"))),
        }
    }

    /// Handles COPY FROM STDIN: reads data until CopyDone, and returns the command tag.
    async fn copy_in(&mut self, mut copy: CopyIn) -> Result<String, Stop> {
        let charset = copy.encoding().map_or(self.input.charset, Charset::of);
        if copy.is_binary() && charset != Charset::Utf8 {
            return Err(error!(FeatureNotSupported, "COPY FROM in binary format requires client_encoding UTF8")
                .with_hint("SET client_encoding = 'UTF8', or send text or CSV.")
                .into());
        }
        self.output.copy_in(copy.columns(), copy.is_binary());
        self.flush().await?;
        loop {
            let message = self.copy_message().await?;
            match message {
                Message::CopyData(data) => {
                    let copy = &mut copy;
                    let data = charset.read(&data.data)?;
                    self.guard.watch(async move { copy.feed(&data).await.map_err(Stop::from) }).await?;
                }
                Message::CopyDone(_) => break,
                Message::CopyFail(why) => {
                    return Err(error!(QueryCanceled, "COPY from stdin failed: {}", why.message).into());
                }
                // A pipelining client sends these before it knows that the server expects COPY data.
                Message::Flush(_) | Message::Sync(_) => {}
                Message::Terminate(_) => return Err(Gone.into()),
                _ => return Err(unexpected().into()),
            }
        }
        self.guard.run(&mut self.input, self.session.finish_copy(copy)).await
    }

    async fn copy_message(&mut self) -> Result<Message, Stop> {
        loop {
            if let Some((_, message)) = self.input.message().map_err(Stop::Fatal)? {
                return Ok(message?);
            }
            let input = &mut self.input;
            self.guard.watch(async { Ok(input.fill().await?) }).await?;
        }
    }

    /// Handles Sync, which ends the pipeline and its implicit transaction.
    async fn sync(&mut self) -> Result<(), Stop> {
        let ok = !std::mem::take(&mut self.skipping);
        if std::mem::take(&mut self.implicit) {
            match self.guard.run(&mut self.input, self.session.end_implicit(ok)).await {
                Err(Stop::Error(error)) => self.failed(&error),
                done => done?,
            }
        }
        self.ready().await
    }
}

fn unexpected() -> model::Error {
    error!(ProtocolViolation, "unexpected message type during COPY from stdin")
}

/// The maximum number of prepared statements, and of portals, on one connection.
pub(super) const NAMES_MAX: usize = 10_000;

/// Fails if `count` has reached [`NAMES_MAX`]. `what` is the kind of object, for the message.
pub(super) fn room_for_more(count: usize, what: &str) -> Result<()> {
    if count >= NAMES_MAX {
        fail!(ConfigurationLimitExceeded, "too many {what} on this connection: the limit is {NAMES_MAX}");
    }
    Ok(())
}
