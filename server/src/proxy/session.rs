//! Relays one client's messages to its server and back, and moves the session when the server fails.
//!
//! Replies are [held back](HeldReplies) until the client waits for them. Each direction stops reading when its receiver
//! stops accepting data, and this backpressure bounds the memory.
//!
//! Start reading at [`Session::run`]; [`Session::handle_server_loss`] decides what a failure means for the client.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use model::{Error, SqlState, error};
use pgwire::messages::startup::{BackendKeyData, SecretKey};
use sql::values::Notice;
use syntax::charset::Charset;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::Instant;

use super::Proxy;
use super::action::Action;
use super::batch::{Batch, RequestKind, TextFormat};
use super::cancel::CancelTarget;
use super::login::Login;
use super::server::ServerConnection;
use super::state::SessionState;
use crate::client::message::{Message, MessageReader, reply, request};
use crate::wire::CLOSE_TIMEOUT;
use crate::wire::frame::READ_AHEAD_BYTES_MAX;
use crate::wire::guard::shutting_down;
use crate::wire::keepalive::KeepAlive;
use crate::wire::output::Output;

/// The maximum bytes of server replies that the proxy withholds from the client. As long as the client has seen no
/// reply, its requests can be retried on another server.
const HELD_BYTES_MAX: usize = 16 << 10;
/// The maximum bytes of requests that may pile up while the proxy withholds replies from the client. The requests are
/// kept for a possible retry. At the limit, the proxy forwards the replies and frees the answered requests.
const RETAINED_BYTES_MAX: usize = 1 << 20;
/// The maximum bytes queued for the client or the server. Above it, the proxy stops reading from the sending side.
const UNSENT_BYTES_MAX: usize = 256 << 10;
/// The maximum number of times that the same requests are retried after a server failure. There is a limit because the
/// requests themselves may be what crashes the servers.
const RETRIES_MAX: u32 = 3;
/// The minimum time between two attempts to move a session from a working server to a preferred one.
const MOVE_INTERVAL: Duration = Duration::from_secs(1);

/// The reason why a session ends.
enum SessionEnd {
    /// The client has disconnected, or has already been sent the fatal error.
    Closed,
    Fatal(Error),
}

impl From<Error> for SessionEnd {
    fn from(error: Error) -> Self {
        Self::Fatal(error)
    }
}

/// Server replies that the proxy withholds from the client, so that it can discard them if the server fails.
///
/// While the requests can still be retried, all replies are withheld, up to a small limit. The client then gets all of
/// a short result or none of it.
///
/// Once a retry is impossible, only the latest reply is withheld. If a pipeline's commit fails, the proxy can then
/// still report the error for the last statement. psycopg cannot handle an error in reply to Sync.
#[derive(Default)]
struct HeldReplies {
    replies: Vec<Message>,
    reply_bytes: usize,
    /// The bytes of requests sent to the server since the proxy began to withhold these replies. They stay in memory
    /// for a possible retry.
    request_bytes: usize,
}

/// The proxy's session for one client, which outlives its connections to servers.
pub(super) struct Session {
    proxy: Arc<Proxy>,
    login: Login,
    cancel: Arc<CancelTarget>,
    input: MessageReader<OwnedReadHalf>,
    /// Client messages to handle before any more are taken from `input`: requests to retry, or one that had to wait.
    queue: VecDeque<Message>,
    output: Output<OwnedWriteHalf>,
    /// The settings that the client was last told in ParameterStatus messages. After a failover, only the differences
    /// are sent.
    parameters: BTreeMap<String, String>,
    state: SessionState,
    batch: Batch,
    held: HeldReplies,
    /// The number of times that the current batch has been retried.
    retries: u32,
    /// The connection to the current server. After a failure it is `None` until a request needs a server again. A
    /// transaction that was open at the failure is lost.
    server: Option<ServerConnection>,
    /// Whether the server has reported an error that suggests that it is partitioned from its cluster.
    maybe_partitioned: bool,
    /// The earliest time for the next attempt to move this session from a working server to a preferred one.
    next_move: Instant,
    /// A description of the last server failure, sent to the client in the DETAIL field of errors.
    failure: String,
    /// Whether the client has already received the error that its open transaction was lost in a server failure.
    loss_reported: bool,
}

impl Session {
    /// Creates a session, and sends the client the messages that complete its login.
    pub(super) fn new(
        proxy: Arc<Proxy>,
        login: Login,
        input: MessageReader<OwnedReadHalf>,
        output: Output<OwnedWriteHalf>,
        server: ServerConnection,
    ) -> Self {
        let mut session = Self {
            cancel: proxy.cancels.register(&server.backend()),
            proxy,
            login,
            input,
            queue: VecDeque::new(),
            output,
            parameters: BTreeMap::new(),
            state: SessionState::new(),
            batch: Batch::default(),
            held: HeldReplies::default(),
            retries: 0,
            server: None,
            maybe_partitioned: false,
            next_move: Instant::now(),
            failure: String::new(),
            loss_reported: false,
        };
        session.attach_server(server);
        let (pid, secret) = session.cancel.key;
        session.output.put(&BackendKeyData::new(pid, SecretKey::I32(secret)));
        session.send_ready();
        session
    }

    /// Serves the client until it leaves, an administrator ends its session, or the proxy stops. The proxy's machine
    /// answers the server's probes, so only `keep_alive` can notice that a client with locks has vanished.
    pub(super) async fn run(mut self, keep_alive: KeepAlive) {
        let may_hold_locks = AtomicBool::new(false);
        let relay = async {
            loop {
                if let Err(end) = self.step(&may_hold_locks).await {
                    break end;
                }
            }
        };
        let end = tokio::select! {
            biased;
            end = relay => end,
            never = keep_alive.watch(|| may_hold_locks.load(Ordering::Relaxed)) => match never {},
        };
        self.server = None;
        if let SessionEnd::Fatal(error) = end {
            self.output.put_fatal(&error);
        }
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.output.flush()).await;
    }

    /// Handles all complete messages, updates `may_hold_locks`, and then waits until a socket is ready.
    async fn step(&mut self, may_hold_locks: &AtomicBool) -> Result<(), SessionEnd> {
        self.handle_replies().await?;
        if self.server.is_none() && self.state.is_listening() {
            return Err(notifications_lost(&self.failure).into());
        }

        // All at once: the server treats an Execute differently if its Sync has not arrived yet.
        while let Some(message) = self.next_request()? {
            self.handle_request(message).await?;
        }

        if self.batch.is_awaited() {
            self.release_replies();
            // A reply may have allowed the next request.
            if self.queue.front().is_some_and(|message| self.accepts(message)) {
                return Ok(());
            }
        }

        // Stop reading while too much is waiting to be sent, so that the slower side holds back the faster one.
        let unsent_bytes = self.output.buffer().len();
        let can_read_server = unsent_bytes < UNSENT_BYTES_MAX;
        let can_read_client = can_read_server
            && self.server.as_mut().is_none_or(|server| server.channel.unsent_bytes() < UNSENT_BYTES_MAX)
            && (self.queue.is_empty() || self.input.buffered() < READ_AHEAD_BYTES_MAX);
        let is_in_transaction = self.batch.started || self.state.in_block();
        may_hold_locks.store(is_in_transaction || self.state.may_hold_locks, Ordering::Relaxed);
        let is_idle = unsent_bytes == 0 && !is_in_transaction;
        let server = &mut self.server;
        let mut stopping = self.proxy.stopping.subscribe();
        let exchange = async move {
            match server {
                Some(server) => server.exchange(can_read_server).await,
                None => std::future::pending().await,
            }
        };

        let exchanged = tokio::select! {
            biased;
            sent = self.output.flush(), if unsent_bytes > 0 => return sent.map_err(|_| SessionEnd::Closed),
            exchanged = exchange => exchanged,
            _ = stopping.wait_for(|stopping| *stopping), if is_idle => return Err(shutting_down().into()),
            read = self.input.fill(), if can_read_client => return read.map_err(|_| SessionEnd::Closed),
        };
        if let Err(reason) = exchanged {
            self.handle_server_loss(&reason);
        }
        Ok(())
    }

    /// Returns the client's next message, or `None` if it is incomplete or cannot be handled yet.
    fn next_request(&mut self) -> Result<Option<Message>, SessionEnd> {
        if self.queue.is_empty() {
            self.queue.extend(self.input.next()?);
        }
        let accepted = self.queue.front().is_some_and(|message| self.accepts(message));
        Ok(if accepted { self.queue.pop_front() } else { None })
    }

    /// Returns whether a client message can be handled now. COPY data must wait until the server asks for it. Requests
    /// that follow a Sync or Query must wait until that message has been answered.
    fn accepts(&self, message: &Message) -> bool {
        match message.kind() {
            _ if self.batch.copying => true,
            request::COPY_DATA | request::COPY_DONE | request::COPY_FAIL => !self.batch.expects_copy(),
            _ => !self.batch.closed,
        }
    }

    async fn handle_request(&mut self, message: Message) -> Result<(), SessionEnd> {
        match message.kind() {
            request::TERMINATE => return Err(SessionEnd::Closed),
            // The server ignores these during a COPY, unless the COPY has just failed. The proxy could not know which.
            request::SYNC | request::FLUSH if self.batch.copying => {}
            kind if self.batch.copying => {
                self.batch.copying = kind == request::COPY_DATA;
                self.send(&message);
            }
            // These are the rest of a COPY that has failed.
            request::COPY_DATA | request::COPY_DONE | request::COPY_FAIL => {}
            request::FLUSH => {
                self.batch.record_flush();
                self.send(&message);
            }
            kind if self.batch.skipping && !matches!(kind, request::SYNC | request::QUERY) => {}
            _ => {
                if !self.batch.started {
                    self.start_batch().await;
                }
                self.batch.push(message.clone(), &self.state, self.text_format())?;
                if let Some(error) = self.batch.deferred_error.take() {
                    self.reject(&error);
                } else if self.server.is_some() || (!self.answer_without_server() && self.reconnect().await?) {
                    self.send(&message);
                }
            }
        }
        Ok(())
    }

    fn send(&mut self, message: &Message) {
        if let Some(server) = &mut self.server {
            server.channel.send(message);
            if !self.held.replies.is_empty() {
                self.held.request_bytes += message.bytes().len();
            }
        }
    }

    /// Switches servers, if needed, before the first request after ReadyForQuery. The session leaves a server that may
    /// be cut off from its cluster. It also moves if the router prefers another server. It never switches if that would
    /// lose session state.
    async fn start_batch(&mut self) {
        if self.retries == 0 {
            self.cancel.clear();
        }
        let Some(server) = self.server.as_ref().filter(|_| self.state.is_movable()) else { return };
        if self.maybe_partitioned {
            self.server = None;
        } else if self.proxy.router.prefers_other_than(server) && Instant::now() >= self.next_move {
            if let Ok(server) = self.proxy.router.try_sites(&self.login, &self.state, false).await {
                self.attach_server(server);
            }
            self.next_move = Instant::now() + MOVE_INTERVAL;
        }
    }

    /// Connects to a server for the pending request. If that fails, sends the client an error and returns false.
    async fn reconnect(&mut self) -> Result<bool, SessionEnd> {
        if let Some(loss) = self.state.find_fatal_loss() {
            return Err(
                error!(ConnectionFailure, "terminating connection because its server and {loss} were lost").into()
            );
        }
        let connected = tokio::select! {
            biased;
            () = self.cancel.until_requested() => Err(error!(QueryCanceled, "canceling statement due to user request")),
            connected = self.proxy.router.connect(&self.login, &self.state) => connected,
            () = self.input.until_closed(READ_AHEAD_BYTES_MAX) => return Err(SessionEnd::Closed),
        };
        match connected {
            Ok(server) => self.attach_server(server),
            Err(error) => self.reject(&error),
        }
        Ok(self.server.is_some())
    }

    /// Makes `server` the session's server, and notifies the client of changed parameters and lost session state.
    fn attach_server(&mut self, mut server: ServerConnection) {
        tracing::debug!(user = self.login.user, server = %server.host().address, "connected");
        for (name, value) in &server.channel.parameters {
            if self.parameters.get(name) != Some(value) {
                self.record_parameter(name.clone(), value.clone());
                self.output.put_parameters(vec![(name.clone(), value.clone())]);
            }
        }
        let mut losses = self.state.take_losses();
        for (name, error) in server.unrestored.drain(..) {
            self.state.statements.remove(&name);
            losses.push(format!("prepared statement \"{name}\" could not be restored on the new server: {error}"));
        }
        let warning = |message| Notice { severity: "WARNING", code: "01000", message };
        self.output.put_notices(losses.into_iter().map(warning).collect());
        self.cancel.move_to(&server.backend());
        (self.server, self.maybe_partitioned) = (Some(server), false);
    }

    /// Answers the pending request from the proxy itself while no server is connected. That is possible for Sync,
    /// Close, and statements in a transaction that was lost with its server. Returns false if the caller must reconnect
    /// and forward the request.
    fn answer_without_server(&mut self) -> bool {
        let Some(request) = self.batch.current_request() else { return true };
        let action = request.kind.action();
        let is_single = !matches!(&request.kind, RequestKind::Query(actions) if actions.len() > 1);
        let is_rollback = action == Some(&Action::Rollback { chain: false });
        let is_allowed = is_rollback || matches!(action, Some(Action::Empty | Action::Commit { .. }));

        let replies: &[(u8, &str)] = match &request.kind {
            RequestKind::Sync => &[],
            RequestKind::Close(_) => &[(reply::CLOSE_COMPLETE, "")],
            _ if !self.state.in_block() => return false,
            RequestKind::Parse(..) if is_allowed => &[(reply::PARSE_COMPLETE, "")],
            RequestKind::Bind(_) if is_allowed => &[(reply::BIND_COMPLETE, "")],
            RequestKind::Describe(_) if is_allowed && request.message.body().starts_with(&[request::STATEMENT]) => {
                &[(reply::PARAMETER_DESCRIPTION, "\0\0"), (reply::NO_DATA, "")]
            }
            RequestKind::Describe(_) if is_allowed => &[(reply::NO_DATA, "")],
            _ if action == Some(&Action::Empty) => &[(reply::EMPTY_QUERY, "")],
            _ if is_rollback && is_single => &[(reply::COMMAND_COMPLETE, "ROLLBACK\0")],
            // The statements after the ROLLBACK need a server, which only warns that there is no transaction.
            _ if is_rollback => {
                self.state.abort(false);
                return false;
            }
            _ => {
                let is_end =
                    matches!(action, Some(Action::Commit { .. } | Action::Rollback { .. } | Action::RollbackTo(_)));
                let error =
                    if self.loss_reported && !is_end { transaction_aborted() } else { transaction_lost(&self.failure) };
                self.loss_reported = true;
                self.reject(&error);
                return true;
            }
        };

        for (kind, body) in replies {
            self.deliver(&Message::new(*kind, body.as_bytes()));
        }
        if self.batch.closed {
            self.send_ready();
        }
        true
    }

    async fn handle_replies(&mut self) -> Result<(), SessionEnd> {
        while let Some(server) = &mut self.server {
            let Some(message) = server.channel.next()? else { break };
            if message.is_fatal() {
                return self.handle_fatal(&message).await;
            }
            let state = (message.kind() == reply::ERROR).then(|| message.error().state());
            if matches!(state, Some(SqlState::CannotConnectNow | SqlState::StatementCompletionUnknown)) {
                server.host().record_cut_off();
                self.maybe_partitioned = self.proxy.router.hosts().len() > 1;
                if self.maybe_partitioned && self.retries == 0 && self.batch.is_retryable() && self.state.is_movable() {
                    self.handle_server_loss(&message.error().to_string());
                    break;
                }
            }
            self.hold_or_deliver(message);
        }
        Ok(())
    }

    /// Handles a FATAL error from the server. If the server stops or stalls, the session fails over. Otherwise, as
    /// after `pg_terminate_backend`, the error is forwarded and the session ends.
    async fn handle_fatal(&mut self, message: &Message) -> Result<(), SessionEnd> {
        let error = message.error();
        if error.fields().message.starts_with(crate::wire::STALLED_MESSAGE) {
            self.handle_server_loss("the server has stalled");
            return Ok(());
        }
        // pg_terminate_backend sends the same error as a stopping server, but that one has closed its port before.
        if let (Some(server), SqlState::AdminShutdown | SqlState::CannotConnectNow) = (&self.server, error.state())
            && server.host().address.probe(server.host().timeout).await.is_err()
        {
            self.handle_server_loss("the server is stopping");
            return Ok(());
        }
        self.release_replies();
        self.output.buffer().extend_from_slice(message.bytes());
        Err(SessionEnd::Closed)
    }

    fn hold_or_deliver(&mut self, message: Message) {
        if self.batch.is_awaited() || matches!(message.kind(), reply::READY | reply::ERROR | reply::COPY_IN) {
            self.release_replies();
            return self.deliver(&message);
        }
        let is_full = self.held.reply_bytes >= HELD_BYTES_MAX || self.held.request_bytes >= RETAINED_BYTES_MAX;
        if is_full || !self.batch.is_retryable() {
            self.release_replies();
        }
        self.held.reply_bytes += message.bytes().len();
        self.held.replies.push(message);
    }

    fn release_replies(&mut self) {
        for message in std::mem::take(&mut self.held).replies {
            self.deliver(&message);
        }
    }

    /// Queues a server reply for the client, and updates the proxy's view of the session accordingly.
    fn deliver(&mut self, message: &Message) {
        let charset = self.output.charset;
        match message.kind() {
            reply::PARAMETER_STATUS => {
                message.parameter(charset).into_iter().for_each(|(name, value)| self.record_parameter(name, value));
            }
            reply::READY => self.retries = 0,
            _ => {}
        }
        self.batch.record(message, &mut self.state, charset);
        self.output.buffer().extend_from_slice(message.bytes());
    }

    fn record_parameter(&mut self, name: String, value: String) {
        if name == "client_encoding" {
            self.output.charset = Charset::from_name(&value);
        }
        self.parameters.insert(name, value);
    }

    fn text_format(&self) -> TextFormat {
        let escapes = self.parameters.get("standard_conforming_strings").is_some_and(|value| value == "off");
        TextFormat { charset: self.output.charset, escapes }
    }

    /// Handles the loss of the server connection. The requests in flight are queued for a retry if they cannot have
    /// written anything and the client has seen no results. Otherwise the client gets an error.
    ///
    /// An open transaction block is always lost. If its requests are queued for a retry, they do not reach a server:
    /// [`Session::answer_without_server`] tells the client of the lost transaction instead.
    fn handle_server_loss(&mut self, reason: &str) {
        let Some(server) = self.server.take() else { return };
        tracing::info!(user = self.login.user, server = %server.host().address, reason, "a session lost the connection \
            to its server");
        self.failure = format!("The connection to {} failed: {reason}.", server.host().address);
        (self.held, self.loss_reported) = (HeldReplies::default(), false);
        if self.batch.is_retryable() && self.retries < RETRIES_MAX {
            self.state.abort(self.state.in_block());
            self.retries += u32::from(self.batch.started);
            for message in self.batch.rewind(&self.state).into_iter().rev() {
                self.queue.push_front(message);
            }
            return;
        }
        let was_in_block = self.state.in_block();
        self.state.abort(self.batch.ends_in_block());
        if self.batch.skipping {
            // The client has already received an error for this batch.
            if self.batch.closed {
                self.send_ready();
            }
            return;
        }
        let error = if self.batch.may_have_written() {
            outcome_unknown(&self.failure)
        } else if was_in_block || self.state.in_block() {
            transaction_lost(&self.failure)
        } else {
            read_interrupted(&self.failure)
        };
        self.loss_reported = true;
        self.reject(&error);
    }

    /// Answers the pending request with an error, as a server would. If none is pending, the next one gets the error.
    fn reject(&mut self, error: &Error) {
        if self.batch.current_request().is_none() {
            self.batch.deferred_error = Some(error.clone());
            return;
        }
        self.output.put_error(error);
        self.batch.record_error(&mut self.state);
        if self.batch.closed {
            self.send_ready();
        }
    }

    /// Ends the batch by sending the client a ReadyForQuery from the proxy itself, for use when no server is connected.
    fn send_ready(&mut self) {
        let status = self.state.status();
        self.output.put_ready(status);
        self.batch.finish(status, &mut self.state);
        self.retries = 0;
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.proxy.cancels.remove(&self.cancel);
    }
}

fn outcome_unknown(failure: &str) -> Error {
    error!(StatementCompletionUnknown, "the server failed during a write, which may or may not have taken effect")
        .with_detail(failure)
        .with_hint(
            "Check whether the write took effect, or retry it if a timestamp key or primary key prevents duplicate \
                 rows. The connection is still usable.",
        )
}

fn transaction_lost(failure: &str) -> Error {
    error!(SerializationFailure, "the transaction was rolled back because its server failed")
        .with_detail(failure)
        .with_hint("End the transaction with ROLLBACK, and retry it on this connection.")
}

fn read_interrupted(failure: &str) -> Error {
    error!(SerializationFailure, "the server failed before the result was complete")
        .with_detail(failure)
        .with_hint("Retry the statement on this connection.")
}

fn notifications_lost(failure: &str) -> Error {
    error!(AdminShutdown, "terminating connection because its server failed and notifications may be lost")
        .with_detail(failure)
        .with_hint("Reconnect and run LISTEN again.")
}

fn transaction_aborted() -> Error {
    error!(InFailedSqlTransaction, "current transaction is aborted, commands ignored until end of transaction block")
}
