//! A session's connection to a server: TLS, the login, and the restoration of the session's state.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures::FutureExt;
use model::quote::quote_with_backticks;
use model::{Error, SqlState, error};
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use postgres_protocol::message::frontend;
use syntax::pgtype::PgType;

use super::action::PreparedStatement;
use super::host::Host;
use super::login::Login;
use super::state::SessionState;
use crate::client::channel::MessageChannel;
use crate::client::message::{Message, reply, request};
use crate::client::stream::{open_stream, send_cancel_request};
use crate::client::{ClientError, connection_error};

/// The maximum time for the proxy's login to a server. The attempt ends sooner if a liveness probe of that server times
/// out.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The code in PostgreSQL's Authentication message that reports a successful login.
const AUTHENTICATION_OK: i32 = 0;
const SASL: i32 = 10;
const SASL_CONTINUE: i32 = 11;
const SASL_FINAL: i32 = 12;

/// The proxy's connection to a server, on behalf of one client session.
pub(super) struct ServerConnection {
    pub(super) channel: MessageChannel,
    host: Arc<Host>,
    /// The session's prepared statements that could not be recreated on this server after a failover, each with its
    /// error.
    pub(super) unrestored: Vec<(String, Error)>,
}

/// Identifies a session on a server, for cancel requests.
#[derive(Clone)]
pub(super) struct BackendKey {
    host: Arc<Host>,
    pub(super) pid: i32,
    secret: i32,
}

impl BackendKey {
    /// Asks the server to cancel the running statement, and waits until it has read the request.
    pub(super) async fn cancel(&self) {
        let send = send_cancel_request(&self.host.address, &self.host.tls, (self.pid, self.secret));
        let _ = tokio::time::timeout(self.host.timeout, send).await;
    }
}

impl ServerConnection {
    /// Logs in at `host`, and recreates the session's database, settings and prepared statements from `state`.
    pub(super) async fn connect(host: &Arc<Host>, login: &Login, state: &SessionState) -> Result<Self, ClientError> {
        // Skip a host whose last probe timed out, instead of waiting for another timeout. The monitor notices when it
        // responds again.
        let opened = tokio::select! {
            biased;
            () = host.until_probe_timeout() => return Err(connection_error(host.timeout_message())),
            opened = tokio::time::timeout(LOGIN_TIMEOUT, Self::log_in(host, login)) => opened,
        };
        let mut server = match opened
            .map_err(|_| connection_error(format_args!("login timed out after {} s", LOGIN_TIMEOUT.as_secs())))?
        {
            // The probe recognizes a wrong port.
            Err(ClientError::Connection(reason)) => {
                return Err(host
                    .address
                    .probe(host.timeout)
                    .await
                    .map_or_else(connection_error, |()| connection_error(reason)));
            }
            other => other?,
        };
        server.check_leader().await?;
        server.restore(state).await?;
        Ok(server)
    }

    async fn log_in(host: &Arc<Host>, login: &Login) -> Result<Self, ClientError> {
        let channel = MessageChannel::new(open_stream(&host.address, &host.tls).await?.0, BytesMut::new());
        let mut server = Self { channel, host: Arc::clone(host), unrestored: Vec::new() };
        let parameters = login.parameters.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        frontend::startup_message(parameters, server.channel.buffer()).map_err(connection_error)?;
        server.authenticate(login).await?;
        server.until_ready().await?.map_or(Ok(server), |error| Err(ClientError::Rejected(error)))
    }

    async fn authenticate(&mut self, login: &Login) -> Result<(), ClientError> {
        let user = &login.user;
        let address = self.host().address.clone();
        match self.read_authentication().await?.0 {
            // The server may trust the proxy's loopback address, which must not extend to clients on other machines.
            AUTHENTICATION_OK if !login.is_local => Err(ClientError::Rejected(
                error!(InvalidAuthorizationSpecification, "user \"{user}\" has no password")
                    .with_hint("A user without a password may connect from loopback only."),
            )),
            AUTHENTICATION_OK => Ok(()),
            SASL => {
                let password = login.server_password(&address).map_err(ClientError::Rejected)?;
                let mut scram = ScramSha256::new(password.as_bytes(), ChannelBinding::unsupported());
                frontend::sasl_initial_response(SCRAM_SHA_256, scram.message(), self.channel.buffer())
                    .map_err(connection_error)?;
                scram.update(&self.expect_authentication(SASL_CONTINUE).await?).map_err(connection_error)?;
                frontend::sasl_response(scram.message(), self.channel.buffer()).map_err(connection_error)?;
                scram.finish(&self.expect_authentication(SASL_FINAL).await?).map_err(connection_error)?;
                self.expect_authentication(AUTHENTICATION_OK).await.map(drop)
            }
            _ => Err(connection_error("the server requested an authentication method other than SCRAM-SHA-256")),
        }
    }

    /// Reads an Authentication message, and returns its code and its data.
    async fn read_authentication(&mut self) -> Result<(i32, Vec<u8>), ClientError> {
        let message = self.receive().await?;
        match (message.kind(), message.body().split_first_chunk()) {
            (reply::AUTHENTICATION, Some((code, data))) => Ok((i32::from_be_bytes(*code), data.to_vec())),
            (reply::ERROR, _) => Err(ClientError::Rejected(message.error())),
            _ => Err(connection_error("unexpected message during authentication")),
        }
    }

    async fn expect_authentication(&mut self, expected: i32) -> Result<Vec<u8>, ClientError> {
        let (code, data) = self.read_authentication().await?;
        if code == expected { Ok(data) } else { Err(connection_error("unexpected message during authentication")) }
    }

    /// Fails if the server is fenced or has lost contact with its cluster. Such a server may still open a read-only
    /// session, and reveals the problem only in a warning (57P03) at the first statement. An empty query triggers it.
    async fn check_leader(&mut self) -> Result<(), ClientError> {
        if self.channel.is_on("default_transaction_read_only") {
            frontend::query("", self.channel.buffer()).map_err(connection_error)?;
            self.until_ready().await?;
        }
        Ok(())
    }

    async fn restore(&mut self, state: &SessionState) -> Result<(), ClientError> {
        if state.is_fresh() {
            return Ok(());
        }
        let (statements, encoding) = state.restoring_statements();
        for statement in ["SET client_encoding = 'UTF8'"].into_iter().chain(statements.iter().map(String::as_str)) {
            frontend::query(statement, self.channel.buffer()).map_err(connection_error)?;
        }
        for _ in 0..=statements.len() {
            if let Some(error) = self.until_ready().await? {
                let context = format!("The proxy was restoring the session on {}.", self.host().address);
                return Err(ClientError::Rejected(error.with_detail(context)));
            }
        }
        let named: Vec<_> = state.statements.iter().filter(|(name, _)| !name.is_empty()).collect();
        for (name, statement) in &named {
            self.send_parse(name, statement)?;
        }
        let mut refused = Vec::new();
        for (name, statement) in named {
            refused.extend(self.until_ready().await?.map(|error| (name, statement, error)));
        }
        // Fall back to PREPARE with a name in backticks, which needs no tables. If a table is missing here, the client
        // gets the error when it runs the statement.
        for (name, statement, error) in refused {
            frontend::query(&prepare_statement(name, statement), self.channel.buffer()).map_err(connection_error)?;
            if self.until_ready().await?.is_some() {
                self.unrestored.push((name.clone(), error));
            }
        }
        self.restore_unnamed(state.statements.get(""), &encoding).await
    }

    /// Restores the session's unnamed prepared statement on a new server, and then its `client_encoding`.
    ///
    /// `encoding` is the SQL that sets the encoding. It runs as a named prepared statement, because a simple Query
    /// message would discard the unnamed statement again.
    async fn restore_unnamed(
        &mut self,
        unnamed: Option<&Arc<PreparedStatement>>,
        encoding: &str,
    ) -> Result<(), ClientError> {
        const NAME: &str = "marigraph proxy";
        if let Some(statement) = unnamed {
            self.send_parse("", statement)?;
            // Drivers rarely reuse the unnamed statement, so a failure is left for the server to report if they do.
            self.until_ready().await?;
        }
        frontend::parse(NAME, encoding, [], self.channel.buffer()).map_err(connection_error)?;
        self.channel.send(&Message::new(request::BIND, format!("\0{NAME}\0\0\0\0\0\0\0").as_bytes()));
        frontend::execute("", 0, self.channel.buffer()).map_err(connection_error)?;
        frontend::close(request::STATEMENT, NAME, self.channel.buffer()).map_err(connection_error)?;
        frontend::sync(self.channel.buffer());
        self.until_ready().await?.map_or(Ok(()), |error| Err(ClientError::Rejected(error)))
    }

    fn send_parse(&mut self, name: &str, statement: &PreparedStatement) -> Result<(), ClientError> {
        frontend::parse(name, &statement.text, statement.types.iter().copied(), self.channel.buffer())
            .map_err(connection_error)?;
        frontend::sync(self.channel.buffer());
        Ok(())
    }

    /// Reads the server's replies up to ReadyForQuery. Returns `Ok(None)` on success, and `Ok(Some(error))` if the
    /// statement failed.
    ///
    /// Returns `Err` if the server is unusable. That is the case after a broken connection, a fatal error, or any
    /// message with SQLSTATE 57P03 (cannot connect now), even a warning.
    async fn until_ready(&mut self) -> Result<Option<Error>, ClientError> {
        let mut error = None;
        loop {
            let message = self.receive().await?;
            match message.kind() {
                reply::READY => return Ok(error),
                reply::ERROR | reply::NOTICE
                    if message.is_fatal() || message.error().state() == SqlState::CannotConnectNow =>
                {
                    return Err(ClientError::Rejected(message.error()));
                }
                reply::ERROR => error = Some(message.error()),
                _ => {}
            }
        }
    }

    async fn receive(&mut self) -> Result<Message, ClientError> {
        loop {
            match self.channel.next().map_err(connection_error)? {
                Some(message) => return Ok(message),
                None => self.exchange(true).await.map_err(connection_error)?,
            }
        }
    }

    /// Waits until the queued messages are sent or, if `read`, more bytes have arrived. It is cancel-safe.
    ///
    /// # Errors
    ///
    /// The reason why the connection is lost.
    pub(super) async fn exchange(&mut self, read: bool) -> Result<(), String> {
        let host = &self.host;
        let last_received = self.channel.last_received;
        self.channel.exchange(read, host.until_dead(last_received).map(|()| host.timeout_message())).await
    }

    /// Returns the host that this connection leads to.
    pub(super) fn host(&self) -> &Host {
        &self.host
    }

    /// Returns the identity of the session on the server, for cancel requests.
    pub(super) fn backend(&self) -> BackendKey {
        let (pid, secret) = self.channel.cancel_key;
        BackendKey { host: Arc::clone(&self.host), pid, secret }
    }

    /// Returns whether the server reports that its cluster is a standby.
    pub(super) fn is_standby(&self) -> bool {
        self.channel.is_on("in_hot_standby")
    }
}

/// Returns the SQL text of a PREPARE that recreates `statement` under `name`.
fn prepare_statement(name: &str, statement: &PreparedStatement) -> String {
    let type_name =
        |oid: &u32| match PgType::from_oid(*oid).map(|pg_type| (pg_type.name, PgType::from_oid(pg_type.element))) {
            Some((_, Some(element))) => format!("{}[]", element.name),
            Some((name, None)) => name.to_owned(),
            None => "unknown".to_owned(),
        };
    let types = statement.types.iter().map(type_name).collect::<Vec<_>>().join(", ");
    let types = if types.is_empty() { types } else { format!("({types})") };
    format!("PREPARE {} {types} AS {}", quote_with_backticks(name), statement.text)
}
