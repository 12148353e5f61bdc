//! A connection whose user reads the protocol's messages. tokio-postgres hides what a shell must show: command tags,
//! the column types of a simple query, the transaction status, and the order of notices and rows.

use bytes::BytesMut;
use model::{Error, Result, error};
use sql::values::TransactionStatus;
use tokio::task::JoinHandle;
use tokio_postgres::config::TargetSessionAttrs;

use super::channel::MessageChannel;
use super::message::{Message, reply, request};
use super::stream::send_cancel_request;
use super::{
    Address, COMMAND_PROBE_TIMEOUT, ClientConfig, ClientError, FailedHosts, PROBE_TIMEOUT, TlsConfig, await_login,
    connection_error, explain_login_failure, handshake, try_hosts,
};

/// A logged-in connection that uses the simple query protocol.
pub(crate) struct RawConnection {
    pub(crate) channel: MessageChannel,
    tls: TlsConfig,
    pub(crate) address: Address,
    pub(crate) status: TransactionStatus,
    /// Whether the connection has failed or has been closed.
    pub(crate) is_lost: bool,
}

impl RawConnection {
    /// Logs in at the first suitable host.
    pub(crate) async fn connect(config: &ClientConfig) -> Result<Self> {
        Self::connect_any(config, &FailedHosts::default()).await.map_err(explain_login_failure)
    }

    /// Like [`Self::connect`], but tries the `failed` hosts last.
    pub(super) async fn connect_any(config: &ClientConfig, failed: &FailedHosts) -> Result<Self, ClientError> {
        let log_in = |address| await_login(config, address, Self::connect_to(config, address));
        let is_degraded = |server: &Self| {
            server.channel.is_on("default_transaction_read_only") && !server.channel.is_on("in_hot_standby")
        };
        try_hosts(config, failed, log_in, is_degraded).await
    }

    async fn connect_to(config: &ClientConfig, address: &Address) -> Result<Self, ClientError> {
        let (stream, received) = handshake::log_in(config, address).await?;
        let mut server = Self {
            channel: MessageChannel::new(stream, received),
            tls: config.tls.clone(),
            address: address.clone(),
            status: TransactionStatus::Idle,
            is_lost: false,
        };
        while server.next_message().map_err(connection_error)?.is_some_and(|message| message.kind() != reply::READY) {}
        let is_read_only =
            server.channel.is_on("default_transaction_read_only") || server.channel.is_on("in_hot_standby");
        match config.login.get_target_session_attrs() {
            TargetSessionAttrs::ReadWrite if is_read_only => Err(connection_error("the session is read-only")),
            TargetSessionAttrs::ReadOnly if !is_read_only => Err(connection_error("the session is not read-only")),
            _ => Ok(server),
        }
    }

    /// Queues a statement. Fails if the session's encoding lacks one of its characters.
    pub(crate) fn send_query(&mut self, statement: &str) -> Result<()> {
        let mut body = BytesMut::from(statement);
        self.channel.charset().convert_text(&mut body, 0)?;
        body.extend_from_slice(&[0]);
        self.channel.send(&Message::new(request::QUERY, &body));
        Ok(())
    }

    /// Takes the next message if it is complete, and records what it says about the session. An error means that the
    /// connection is lost.
    pub(crate) fn next_message(&mut self) -> Result<Option<Message>> {
        let Some(message) = self.channel.next().map_err(|error| self.close(error))? else { return Ok(None) };
        match message.kind() {
            reply::ERROR if message.is_fatal() => return Err(self.close(message.error())),
            reply::READY => {
                self.status = match message.fields(self.channel.charset()).byte() {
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
        let timeout = async { self.address.until_probe_timeout(COMMAND_PROBE_TIMEOUT).await.to_string() };
        self.channel.exchange(true, timeout).await.map_err(|reason| self.close(reason))
    }

    /// Closes the socket, and returns the error that reports the loss.
    pub(crate) fn close(&mut self, reason: impl std::fmt::Display) -> Error {
        self.channel.close();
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
        let address = self.address.clone();
        let tls = self.tls.clone();
        let key = self.channel.cancel_key;
        tokio::spawn(async move {
            let _ = tokio::time::timeout(PROBE_TIMEOUT, send_cancel_request(&address, &tls, key)).await;
        })
    }
}
