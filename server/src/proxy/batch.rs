//! Tracks a batch: the messages of a client up to a Sync or a Query, and the server's replies to them.
//!
//! Only one batch is in flight at a time. It records whether its requests can be retried on another server
//! ([`Batch::is_retryable`]), and whether they may have written anything ([`Batch::may_have_written`]).

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use model::{Error, Result, fail};
use sql::values::TransactionStatus;
use syntax::charset::Charset;

use super::action::{Action, PreparedStatement, classify};
use super::state::SessionState;
use crate::client::message::{Message, reply, request};

/// A client message to which the server sends a reply.
pub(super) struct Request {
    pub(super) message: Message,
    pub(super) kind: RequestKind,
}

/// The type of a client's protocol message, with the effect (such as a read or a write) of the SQL statement that it
/// refers to.
pub(super) enum RequestKind {
    Parse(String, Arc<PreparedStatement>),
    Bind(Action),
    Describe(Action),
    /// A Close message, with its effect on the session: it deallocates a prepared statement or closes a cursor.
    Close(Action),
    Execute(Action),
    /// A simple Query message, with the effect of each of its SQL statements that has not completed yet.
    Query(VecDeque<Action>),
    Sync,
}

impl RequestKind {
    /// Returns the effect of the SQL statement that this request refers to, or `None` for Close and Sync. For a Query
    /// with several statements, it is that of the first unfinished one.
    pub(super) fn action(&self) -> Option<&Action> {
        match self {
            Self::Parse(_, statement) => Some(&statement.action),
            Self::Bind(action) | Self::Describe(action) | Self::Execute(action) => Some(action),
            Self::Query(actions) => actions.front(),
            Self::Close(_) | Self::Sync => None,
        }
    }

    /// Returns whether the server replies to this request with ReadyForQuery.
    pub(super) fn ends_batch(&self) -> bool {
        matches!(self, Self::Query(_) | Self::Sync)
    }
}

/// The encoding and the escape rules with which the server reads the client's text.
#[derive(Clone, Copy, Default)]
pub(super) struct TextFormat {
    pub(super) charset: Charset,
    /// Backslashes are escapes in strings.
    pub(super) escapes: bool,
}

/// The requests of a client up to the next Sync or Query, and the progress of their replies.
#[derive(Default)]
pub(super) struct Batch {
    /// The requests whose answers the client has not received in full, oldest first.
    pending: VecDeque<Request>,
    /// The statements that this batch prepares, which it may use before the server has confirmed them.
    prepared: HashMap<String, Arc<PreparedStatement>>,
    transaction: Transaction,
    /// The batch has at least one request.
    pub(super) started: bool,
    /// Whether the client has ended this batch of requests with a Sync or Query message.
    pub(super) closed: bool,
    /// The number of unanswered requests that precede the client's last Flush message. The client may be waiting for
    /// their replies.
    flushed: usize,
    /// Whether a request has failed, so that further ones are discarded until the client sends Sync.
    pub(super) skipping: bool,
    /// Whether the server is waiting for the client to send the data of a COPY FROM.
    pub(super) copying: bool,
    /// Whether the client has received a reply that rules out a transparent retry, such as a row, an error or
    /// BindComplete.
    answered: bool,
    /// Whether the client has received a Describe's ParameterDescription, but not yet its RowDescription or NoData.
    half_described: bool,
    /// Whether a request in this batch may have made a durable change, or may make one when the batch ends. Such a
    /// batch must not be retried.
    may_have_written: bool,
    /// An error that occurred while the client had no request outstanding. It is sent in reply to the next request.
    pub(super) deferred_error: Option<Error>,
}

/// The proxy's prediction of the server's transaction state, assuming that all requests sent so far succeed. Inside a
/// transaction block, it carries over from one batch of requests to the next.
#[derive(Default)]
struct Transaction {
    in_block: bool,
    holds_writes: bool,
    portals: HashMap<String, Action>,
}

impl Batch {
    /// Decodes a message and adds it to the pending requests. A malformed message is left for the server to reject.
    ///
    /// # Errors
    ///
    /// 08P01 for an unknown message type.
    pub(super) fn push(&mut self, message: Message, state: &SessionState, format: TextFormat) -> Result<()> {
        let unknown = Action::Immediate;
        let kind = match message.kind() {
            request::SYNC => RequestKind::Sync,
            request::FUNCTION_CALL => RequestKind::Query([unknown].into()),
            request::QUERY => self.decode_query(&message, state, format),
            request::PARSE | request::BIND | request::DESCRIBE | request::CLOSE | request::EXECUTE => {
                self.decode_extended(&message, state, format).unwrap_or(RequestKind::Execute(unknown))
            }
            other => fail!(ProtocolViolation, "invalid frontend message type {other}"),
        };
        match &kind {
            RequestKind::Execute(action) => self.assume_success(action),
            RequestKind::Query(actions) => actions.iter().for_each(|action| self.assume_success(action)),
            _ => {}
        }
        self.skipping &= matches!(kind, RequestKind::Sync);
        (self.started, self.closed) = (true, kind.ends_batch());
        self.pending.push_back(Request { message, kind });
        Ok(())
    }

    fn decode_query(&mut self, message: &Message, state: &SessionState, format: TextFormat) -> RequestKind {
        // A Query runs even if earlier requests of its batch have failed, so nothing that they prepare can be relied
        // on.
        self.may_have_written |= self.started;
        let Some(text) = message.fields(format.charset).string() else {
            return RequestKind::Query([Action::Immediate].into());
        };
        let actions = classify(&text, format.escapes);
        RequestKind::Query(actions.into_iter().map(|action| self.resolve(action, state)).collect())
    }

    fn decode_extended(&mut self, message: &Message, state: &SessionState, format: TextFormat) -> Option<RequestKind> {
        let mut fields = message.fields(format.charset);
        let names_statement =
            matches!(message.kind(), request::DESCRIBE | request::CLOSE) && fields.byte()? == request::STATEMENT;
        let name = fields.string()?;
        // A portal that was not created by Bind is a cursor.
        let portal = self.transaction.portals.get(&name).cloned().unwrap_or(Action::Read);
        Some(match message.kind() {
            request::PARSE => {
                let text = fields.string()?;
                let types = fields.list(|fields| fields.int32().map(i32::cast_unsigned))?;
                let statement = PreparedStatement::new(text, types, format.escapes);
                self.prepared.insert(name.clone(), Arc::clone(&statement));
                RequestKind::Parse(name, statement)
            }
            request::BIND => {
                let action = self.action_of(&fields.string()?, state).bind(|| {
                    let formats = fields.list(|fields| fields.int16());
                    formats.and_then(|_| fields.values()).unwrap_or_default()
                });
                self.transaction.portals.insert(name, action.clone());
                RequestKind::Bind(action)
            }
            request::DESCRIBE if names_statement => RequestKind::Describe(self.action_of(&name, state)),
            request::DESCRIBE => RequestKind::Describe(portal),
            request::CLOSE if names_statement => RequestKind::Close(Action::Deallocate(Some(name))),
            request::CLOSE => {
                self.transaction.portals.remove(&name);
                RequestKind::Close(Action::CloseCursor(Some(name)))
            }
            _ => RequestKind::Execute(self.resolve(portal, state)),
        })
    }

    /// Returns the effect of executing the prepared statement `name`. An unknown statement is assumed to write.
    fn action_of(&self, name: &str, state: &SessionState) -> Action {
        let statement = self.prepared.get(name).or_else(|| state.statements.get(name));
        statement.map_or(Action::Immediate, |statement| statement.action.clone())
    }

    /// Returns the actual effect of a statement: for EXECUTE, that of the prepared statement it names. A PREPARE is
    /// remembered, so that a later EXECUTE in the same batch can be resolved.
    fn resolve(&mut self, action: Action, state: &SessionState) -> Action {
        let action = match action {
            Action::Execute(name) => self.action_of(&name, state),
            other => other,
        };
        if let Action::Prepare(name, statement) = &action {
            self.prepared.insert(name.clone(), Arc::clone(statement));
        }
        action
    }

    /// Updates the transaction state on the assumption that a statement that is being sent will succeed.
    fn assume_success(&mut self, action: &Action) {
        let transaction = &mut self.transaction;
        match action {
            Action::WriteRows | Action::CopyIn if transaction.in_block => transaction.holds_writes = true,
            Action::WriteRows
            | Action::CopyIn
            | Action::Immediate
            | Action::LockSession
            | Action::Execute(_)
            | Action::CreateTemporary => self.may_have_written = true,
            Action::Begin => transaction.in_block = true,
            Action::Commit { chain } => {
                self.may_have_written |= std::mem::take(&mut transaction.holds_writes);
                transaction.in_block = *chain;
            }
            Action::Rollback { chain } => (transaction.in_block, transaction.holds_writes) = (*chain, false),
            _ => {}
        }
    }

    /// Updates the pending requests and the session `state` for a server reply that is being forwarded to the client.
    /// ReadyForQuery ends this batch of requests and starts the next.
    pub(super) fn record(&mut self, message: &Message, state: &mut SessionState, charset: Charset) {
        let kind = message.kind();
        match (kind, self.pending.front_mut().map(|request| &mut request.kind)) {
            (reply::NOTICE | reply::NOTIFICATION | reply::PARAMETER_STATUS, _) => {}
            (reply::READY, _) => {
                let status = match message.body() {
                    b"I" => TransactionStatus::Idle,
                    b"T" => TransactionStatus::InBlock,
                    _ => TransactionStatus::Failed,
                };
                self.finish(status, state);
            }
            (reply::ERROR, _) => self.record_error(state),
            (reply::PARAMETER_DESCRIPTION, _) => self.half_described = true,
            (reply::COPY_IN, running) => {
                (self.answered, self.copying) = (true, true);
                // The server ignores a Sync that was sent before the data, and waits for another one.
                if matches!(running, Some(RequestKind::Execute(_))) {
                    self.pending.retain(|request| !matches!(request.kind, RequestKind::Sync));
                    self.closed = false;
                }
            }
            (reply::COMMAND_COMPLETE | reply::EMPTY_QUERY, Some(RequestKind::Query(actions))) => {
                self.answered = true;
                actions.pop_front().into_iter().for_each(|action| state.record_success(action));
            }
            (reply::ROW_DESCRIPTION | reply::NO_DATA, Some(RequestKind::Describe(_)))
            | (reply::PARSE_COMPLETE | reply::BIND_COMPLETE | reply::CLOSE_COMPLETE, _)
            | (reply::COMMAND_COMPLETE | reply::EMPTY_QUERY | reply::PORTAL_SUSPENDED, _) => {
                self.complete_request(state)
            }
            (_, running) => {
                self.answered = true;
                if let (reply::DATA_ROW, Some(Action::SetConfig(calls))) =
                    (kind, running.and_then(|request| request.action()))
                {
                    state.record_row(calls, &message.fields(charset).values().unwrap_or_default());
                }
            }
        }
    }

    fn complete_request(&mut self, state: &mut SessionState) {
        self.flushed = self.flushed.saturating_sub(1);
        match self.pending.pop_front().map(|request| request.kind) {
            Some(RequestKind::Parse(name, statement)) => state.record_success(Action::Prepare(name, statement)),
            Some(RequestKind::Describe(_)) => self.half_described = false,
            Some(RequestKind::Close(action)) => state.record_success(action),
            Some(RequestKind::Execute(action)) => {
                self.answered = true;
                state.record_success(action);
            }
            _ => self.answered = true,
        }
    }

    /// Records that the current request has failed. Like the server, it discards the pending requests before the next
    /// Sync or Query.
    pub(super) fn record_error(&mut self, state: &mut SessionState) {
        let failed = self.pending.front().map(|request| &request.kind);
        let runs = matches!(failed, Some(RequestKind::Execute(_) | RequestKind::Query(_)));
        let ends_block = runs && matches!(failed.and_then(RequestKind::action), Some(Action::Commit { .. }));
        if matches!(failed, Some(RequestKind::Parse(name, _)) if name.is_empty()) {
            state.statements.remove("");
        }
        state.record_error(ends_block);
        // The COMMIT or ROLLBACK that was anticipated may have been discarded.
        self.transaction.in_block = state.in_block();
        self.transaction.holds_writes = state.in_block();
        self.pending.retain(|request| request.kind.ends_batch());
        self.prepared.clear();
        (self.answered, self.skipping, self.copying) = (true, true, false);
    }

    /// Records ReadyForQuery and starts the next batch.
    pub(super) fn finish(&mut self, status: TransactionStatus, state: &mut SessionState) {
        if self.pending.back().is_some_and(|request| request.message.kind() == request::QUERY) {
            state.statements.remove("");
        }
        state.record_ready(status);
        let transaction = if state.in_block() { std::mem::take(&mut self.transaction) } else { Transaction::default() };
        *self = Self { transaction: Transaction { in_block: state.in_block(), ..transaction }, ..Self::default() };
    }

    /// Records a Flush message from the client.
    pub(super) fn record_flush(&mut self) {
        self.flushed = self.pending.len();
    }

    /// Returns whether the next reply must be forwarded immediately, because the client may wait for it before it sends
    /// its Sync.
    pub(super) fn is_awaited(&self) -> bool {
        self.pending.is_empty() || (self.flushed > 0 && !self.closed)
    }

    /// Returns the oldest request that has not been answered.
    pub(super) fn current_request(&self) -> Option<&Request> {
        self.pending.front()
    }

    /// Returns whether a pending statement will ask for COPY data.
    pub(super) fn expects_copy(&self) -> bool {
        self.pending.iter().any(|request| match &request.kind {
            RequestKind::Execute(action) => *action == Action::CopyIn,
            RequestKind::Query(actions) => actions.contains(&Action::CopyIn),
            _ => false,
        })
    }

    /// Returns whether the pending requests can be retried from the start without the client noticing.
    pub(super) fn is_retryable(&self) -> bool {
        !self.answered && !self.half_described && !self.may_have_written
    }

    /// Returns whether a request of the batch may have made a durable change.
    pub(super) fn may_have_written(&self) -> bool {
        self.may_have_written
    }

    /// Returns whether the client expects to be in a transaction block at the end of the batch.
    pub(super) fn ends_in_block(&self) -> bool {
        self.transaction.in_block
    }

    /// Resets the batch for a retry, and returns the messages that must be handled again.
    pub(super) fn rewind(&mut self, state: &SessionState) -> Vec<Message> {
        let flush = (self.flushed > 0 && !self.closed).then(|| Message::new(request::FLUSH, &[]));
        let messages = self.pending.drain(..).map(|request| request.message).chain(flush).collect();
        *self = Self {
            transaction: Transaction { in_block: state.in_block(), ..Transaction::default() },
            ..Self::default()
        };
        messages
    }
}
