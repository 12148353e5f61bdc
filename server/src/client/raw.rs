//! A connection whose user reads the protocol's messages. tokio-postgres hides what a shell must show: command tags,
//! the column types of a simple query, the transaction status, and the order of notices and rows.

use std::collections::BTreeMap;

use bytes::BytesMut;
use model::{Error, Result, error};
use sql::values::TransactionStatus;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::task::JoinHandle;
use tokio_postgres::config::TargetSessionAttrs;

use super::message::{Message, MessageReader, REPLY_BYTES_MAX, reply, request};
use super::stream::{Stream, send_cancel_request};
use super::{
    Address, COMMAND_PROBE_TIMEOUT, ClientConfig, ClientError, FailedHosts, PROBE_TIMEOUT, TlsConfig, await_login,
    connection_error, explain_login_failure, handshake, try_hosts,
};
use crate::wire::charset::Charset;
use crate::wire::output::Output;

/// A logged-in connection that uses the simple query protocol.
pub(crate) struct RawConnection {
    reader: MessageReader<ReadHalf<Box<dyn Stream>>>,
    output: Output<WriteHalf<Box<dyn Stream>>>,
    tls: TlsConfig,
    cancel_key: (i32, i32),
    parameters: BTreeMap<String, String>,
    pub(crate) address: Address,
    pub(crate) status: TransactionStatus,
    /// Whether all queued messages have been sent.
    pub(crate) is_flushed: bool,
    /// Whether the connection has failed or has been closed.
    pub(crate) is_lost: bool,
}

impl RawConnection {
    /// Logs in at the first suitable host.
    pub(crate) async fn connect(config: &ClientConfig) -> Result<Self> {
        let log_in = |address| await_login(config, address, Self::connect_to(config, address));
        let is_degraded =
            |server: &Self| server.is_on("default_transaction_read_only") && !server.is_on("in_hot_standby");
        try_hosts(config, &FailedHosts::default(), log_in, is_degraded).await.map_err(explain_login_failure)
    }

    async fn connect_to(config: &ClientConfig, address: &Address) -> Result<Self, ClientError> {
        let (stream, received) = handshake::log_in(config, address).await?;
        let (reader, writer) = tokio::io::split(stream);
        let mut server = Self {
            reader: MessageReader::new(reader, received, REPLY_BYTES_MAX),
            output: Output::new(writer),
            tls: config.tls.clone(),
            cancel_key: (0, 0),
            parameters: BTreeMap::new(),
            address: address.clone(),
            status: TransactionStatus::Idle,
            is_flushed: true,
            is_lost: false,
        };
        while server.next_message().map_err(connection_error)?.is_some_and(|message| message.kind() != reply::READY) {}
        let is_read_only = server.is_on("default_transaction_read_only") || server.is_on("in_hot_standby");
        match config.login.get_target_session_attrs() {
            TargetSessionAttrs::ReadWrite if is_read_only => Err(connection_error("the session is read-only")),
            TargetSessionAttrs::ReadOnly if !is_read_only => Err(connection_error("the session is not read-only")),
            _ => Ok(server),
        }
    }

    /// Returns whether the server has reported a setting as `on`.
    pub(crate) fn is_on(&self, setting: &str) -> bool {
        self.parameters.get(setting).is_some_and(|value| value == "on")
    }

    /// Returns the session's `client_encoding`.
    pub(crate) fn charset(&self) -> Charset {
        self.output.charset
    }

    /// Queues a message for [`RawConnection::exchange`].
    pub(crate) fn send(&mut self, kind: u8, body: &[u8]) {
        self.output.buffer().extend_from_slice(Message::new(kind, body).bytes());
        self.is_flushed = false;
    }

    /// Queues a statement. Fails if the session's encoding lacks one of its characters.
    pub(crate) fn send_query(&mut self, statement: &str) -> Result<()> {
        let mut body = BytesMut::from(statement);
        self.charset().convert_text(&mut body, 0)?;
        body.extend_from_slice(&[0]);
        self.send(request::QUERY, &body);
        Ok(())
    }

    /// Takes the next message if it is complete, and records what it says about the session. An error means that the
    /// connection is lost.
    pub(crate) fn next_message(&mut self) -> Result<Option<Message>> {
        let Some(message) = self.reader.next().map_err(|error| self.close(error))? else { return Ok(None) };
        let mut fields = message.fields(self.charset());
        match message.kind() {
            reply::ERROR if message.is_fatal() => return Err(self.close(message.error())),
            reply::BACKEND_KEY => self.cancel_key = fields.int32().zip(fields.int32()).unwrap_or_default(),
            reply::PARAMETER_STATUS => {
                self.parameters.extend(message.parameter(self.charset()));
                self.output.charset =
                    Charset::from_name(self.parameters.get("client_encoding").map_or("", String::as_str));
            }
            reply::READY => {
                self.status = match fields.byte() {
                    Some(b'T') => TransactionStatus::InBlock,
                    Some(b'E') => TransactionStatus::Failed,
                    _ => TransactionStatus::Idle,
                };
            }
            _ => {}
        }
        Ok(Some(message))
    }

    /// Waits until the queued messages are sent or more bytes have arrived. It is cancel-safe. An error means that the
    /// connection is lost.
    pub(crate) async fn exchange(&mut self) -> Result<()> {
        tokio::select! {
            biased;
            // After a failed write, reading returns the server's last replies and then fails too.
            _ = self.output.flush(), if !self.is_flushed => self.is_flushed = true,
            filled = self.reader.fill() => filled.map_err(|fault| self.close(fault))?,
            silent = self.address.until_probe_timeout(COMMAND_PROBE_TIMEOUT) => return Err(self.close(silent)),
        }
        Ok(())
    }

    /// Closes the socket, and returns the error that reports the loss.
    pub(crate) fn close(&mut self, reason: impl std::fmt::Display) -> Error {
        let (reader, writer) = tokio::io::split(Box::new(tokio::io::empty()) as Box<dyn Stream>);
        self.reader = MessageReader::new(reader, BytesMut::new(), 0);
        self.output = Output::new(writer);
        self.is_lost = true;
        error!(ConnectionFailure, "lost the connection to {}: {reason}", self.address)
    }

    /// Runs a query with a small result, and returns all replies.
    pub(crate) async fn query(&mut self, statement: &str) -> Result<Vec<Message>> {
        self.send_query(statement)?;
        let mut replies = Vec::new();
        loop {
            match self.next_message()? {
                Some(message) if message.kind() == reply::READY => break,
                Some(message) => replies.push(message),
                None => self.exchange().await?,
            }
        }
        replies.iter().find(|message| message.kind() == reply::ERROR).map(Message::error).map_or(Ok(replies), Err)
    }

    /// Starts a task that asks the server to cancel the running statement.
    pub(crate) fn spawn_cancel_request(&self) -> JoinHandle<()> {
        let (address, tls, key) = (self.address.clone(), self.tls.clone(), self.cancel_key);
        tokio::spawn(async move {
            let _ = tokio::time::timeout(PROBE_TIMEOUT, send_cancel_request(&address, &tls, key)).await;
        })
    }
}
