//! The start of a connection: encryption requests, the startup packet, authentication, the first ReadyForQuery.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use cluster::catalog::passwords::convert_user;
use model::catalog::User;
use model::{Result, SqlState, error, fail};
use pgwire::messages::PgWireFrontendMessage as Message;
use pgwire::messages::startup::{Authentication, BackendKeyData, NegotiateProtocolVersion, SecretKey};
use sql::statement::Login;
use sql::values::TransactionStatus;
use syntax::charset::check_utf8;
use tokio::io::{AsyncRead, AsyncWrite};

use super::backend::{Backend, WireSession};
use super::encryption::{ENCRYPTION_DECLINED, GSS_REQUEST, PendingClient, SSL_REQUEST};
use super::frame::{Disconnected, Input};
use super::guard::WireError;
use super::output::Output;
use super::registry::ConnectionSlot;
use super::throttle::LoginThrottle;
use super::{WireState, auth};
use crate::wire::local_account::LocalAccount;

const CANCEL_REQUEST: u32 = 80_877_102;
/// The newest supported protocol version, 3.0, in the encoding of the startup packet.
const PROTOCOL_VERSION: i32 = 3 << 16;

/// The result of a connection's startup.
pub(crate) enum StartupOutcome<S> {
    /// A session that is ready for queries.
    Session(Box<S>, ConnectionSlot),
    /// The connection was a cancel request, which has been handled.
    Cancel,
}

/// The protocol version and the parameters of a startup packet.
pub(crate) struct StartupPacket {
    minor: u16,
    pub(crate) parameters: Vec<(String, String)>,
}

impl StartupPacket {
    /// Sends NegotiateProtocolVersion if the client requested a newer minor version or protocol options.
    pub(crate) fn negotiate<W: AsyncWrite + Unpin>(&self, output: &mut Output<W>) {
        let unsupported: Vec<_> =
            self.parameters.iter().map(|(name, _)| name.clone()).filter(|name| name.starts_with("_pq_.")).collect();
        if self.minor > 0 || !unsupported.is_empty() {
            output.put(&NegotiateProtocolVersion::new(PROTOCOL_VERSION, unsupported));
        }
    }
}

/// Handles a connection's startup and authentication, up to its first ReadyForQuery. Sets `claimed_user` as soon as
/// the client has named a user.
pub(crate) async fn open_session<B: Backend, R, W>(
    shared: &WireState<B>,
    caller: &PendingClient,
    claimed_user: &mut Option<String>,
    input: &mut Input<R>,
    output: &mut Output<W>,
) -> std::result::Result<StartupOutcome<B::Session>, WireError>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let packet = read_startup_packet(|pid, secret| shared.registry.cancel(pid, secret), caller, input, output);
    let packet = tokio::time::timeout(super::FIRST_PACKET_TIMEOUT, packet).await;
    let Some(startup) = packet.unwrap_or_else(|_| Err(super::login_timeout_error()))? else {
        return Ok(StartupOutcome::Cancel);
    };
    *claimed_user = startup.parameters.iter().rfind(|(name, _)| name == "user").map(|(_, user)| user.clone());

    let fatal = WireError::Fatal;
    if caller.server_chain.is_none() && shared.encryption.as_ref().is_some_and(|encryption| encryption.required) {
        let error = error!(InvalidAuthorizationSpecification, "this server accepts only encrypted (TLS) connections");
        return Err(fatal(error.with_hint("Connect with sslmode=require.")));
    }
    startup.negotiate(output);

    let mut login = build_login(startup.parameters, caller).map_err(fatal)?;
    let user =
        authenticate(|name| shared.backend.user(name), &shared.throttle, caller, &login.user, input, output).await?;
    let catalog = shared.backend.catalog();
    catalog.check_password_expiry(&user.name, chrono::Utc::now().timestamp_millis()).map_err(fatal)?;
    let proxied = LocalAccount::take_proxied(&mut login.parameters);
    // A login without a password depends on the client's account on this machine. Behind a proxy, both the client's
    // and the proxy's account must be allowed.
    if user.password.is_none() {
        let direct = LocalAccount::find(caller.address, caller.server_address).await;
        proxied.into_iter().chain([direct]).try_for_each(|account| account.check_login(&user.name)).map_err(fatal)?;
    }

    let applicant = super::connection_limits::Applicant::new(&catalog, &user, &login.database);
    // Take a slot only after authentication, so that unauthenticated clients cannot use up the connection limit.
    let slot = shared.registry.register(applicant, caller.pending.check_file_limit()).map_err(fatal)?;
    login.backend = slot.pid;
    let activity = Arc::clone(&slot.activity);
    let mut session = shared.backend.open_session(login.clone()).await.map_err(fatal)?;
    activity.record_login(&login);
    activity.set_idle(TransactionStatus::Idle, session.database());

    output.put(&Authentication::Ok);
    output.put_parameters(session.reported_parameters());
    output.put(&BackendKeyData::new(slot.pid, SecretKey::I32(slot.secret)));
    output.put_notices(session.take_notices());
    output.put_ready(TransactionStatus::Idle);
    output.flush().await?;
    Ok(StartupOutcome::Session(Box::new(session), slot))
}

/// Reads the startup packet, and declines any requests for encryption before it. For a cancel request, passes its key
/// to `cancel` and returns `None`.
pub(crate) async fn read_startup_packet<R, W>(
    cancel: impl FnOnce(i32, i32),
    caller: &PendingClient,
    input: &mut Input<R>,
    output: &mut Output<W>,
) -> std::result::Result<Option<StartupPacket>, WireError>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let mut has_requested_ssl = false;
    let mut has_requested_gss = false;

    loop {
        let mut packet = loop {
            match input.startup_packet().map_err(WireError::Fatal)? {
                Some(packet) => break packet,
                None => caller.pending.await_client(input.fill()).await??,
            }
        };

        // Each kind of encryption may be requested once. A second request is taken for an unsupported protocol version.
        match packet.get_u32() {
            SSL_REQUEST if !has_requested_ssl => has_requested_ssl = true,
            GSS_REQUEST if !has_requested_gss => has_requested_gss = true,
            CANCEL_REQUEST if packet.len() == 8 => {
                cancel(packet.get_i32(), packet.get_i32());
                return Ok(None);
            }
            // A longer secret belongs to a newer protocol version, which was not negotiated.
            CANCEL_REQUEST => return Ok(None),
            version => return parse_startup_packet(version, packet).map(Some).map_err(WireError::Fatal),
        }

        // Data sent before the response to an encryption request could be mistaken for encrypted data.
        if !input.is_empty() {
            return Err(WireError::Fatal(error!(
                ProtocolViolation,
                "received unencrypted data after an encryption request"
            )));
        }
        output.buffer().extend_from_slice(ENCRYPTION_DECLINED);
        output.flush().await?;
    }
}

fn parse_startup_packet(version: u32, packet: Bytes) -> Result<StartupPacket> {
    let major = version >> 16;
    let minor = version as u16;
    if major != 3 {
        fail!(FeatureNotSupported, "unsupported frontend protocol {major}.{minor}: server supports 3.0 to 3.0");
    }

    let invalid_layout =
        || error!(ProtocolViolation, "invalid startup packet layout: expected terminator as last byte");
    let body = packet.strip_suffix(&[0]).ok_or_else(invalid_layout)?;
    let mut texts = Vec::new();
    for text in body.split(|byte| *byte == 0) {
        texts.push(check_utf8(text)?.to_owned());
    }
    // Each string ends in a NUL, so the split leaves an empty string at the end.
    if texts.last().is_some_and(String::is_empty) {
        texts.pop();
    }
    if texts.len() % 2 != 0 {
        return Err(invalid_layout());
    }

    let mut parameters = Vec::with_capacity(texts.len() / 2);
    let mut texts = texts.into_iter();
    while let (Some(name), Some(value)) = (texts.next(), texts.next()) {
        parameters.push((name, value));
    }
    Ok(StartupPacket { minor, parameters })
}

/// Builds a login from the startup parameters, separating the user and the database from session settings.
pub(crate) fn build_login(parameters: Vec<(String, String)>, caller: &PendingClient) -> Result<Login> {
    let address = caller.address.to_string();
    let encrypted = caller.server_chain.is_some();
    let mut login = Login { address, encrypted, ..Login::default() };
    for (name, value) in parameters {
        match name.as_str() {
            "user" => login.user = value,
            "database" => login.database = value,
            "options" => login.parameters.extend(parse_options(&value)?),
            "replication" if matches!(value.as_str(), "false" | "off" | "no" | "0") => {}
            "replication" => fail!(FeatureNotSupported, "the replication protocol is not supported"),
            protocol if protocol.starts_with("_pq_.") => {}
            _ => login.parameters.push((name, value)),
        }
    }

    if login.user.is_empty() {
        fail!(InvalidAuthorizationSpecification, "no PostgreSQL user name specified in startup packet");
    }
    if login.database.is_empty() {
        login.database.clone_from(&login.user);
    }
    Ok(login)
}

/// Parses the `options` parameter: `-c name=value` and `--name=value`, with spaces escaped by backslashes.
fn parse_options(text: &str) -> Result<Vec<(String, String)>> {
    let mut words = vec![String::new()];
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        let last = words.len() - 1;
        match character {
            '\\' => words[last].extend(characters.next()),
            space if space.is_ascii_whitespace() => words.push(String::new()),
            other => words[last].push(other),
        }
    }
    let mut settings = Vec::new();
    let mut words = words.into_iter().filter(|word| !word.is_empty());
    while let Some(word) = words.next() {
        let setting = match word.strip_prefix("-c") {
            Some("") => words.next().unwrap_or_default(),
            Some(rest) => rest.to_owned(),
            None => word.strip_prefix("--").unwrap_or_default().to_owned(),
        };
        let Some((name, value)) = setting.split_once('=').filter(|(name, _)| !name.is_empty()) else {
            fail!(SyntaxError, "invalid command-line argument for server process: {word}");
        };
        settings.push((name.replace('-', "_"), value.to_owned()));
    }
    Ok(settings)
}

/// Authenticates the client as the user `name`, and checks that this user may log in.
pub(crate) async fn authenticate<R, W>(
    find_user: impl Fn(&str) -> Option<User>,
    throttle: &LoginThrottle,
    caller: &PendingClient,
    name: &str,
    input: &mut Input<R>,
    output: &mut Output<W>,
) -> std::result::Result<User, WireError>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let user = find_user(name);
    let method = auth::AuthMethod::choose(name, user.as_ref(), caller).map_err(WireError::Fatal)?;

    if let auth::AuthMethod::Scram(mut exchange) = method {
        let mut challenge = exchange.offer_mechanisms();
        let verdict = loop {
            output.put(&challenge);
            output.flush().await?;
            let Message::PasswordMessageFamily(message) = next_message(caller, input).await? else {
                return Err(WireError::Fatal(error!(ProtocolViolation, "expected SASL response")));
            };
            match exchange.step(message) {
                Ok((answer, false)) => challenge = answer,
                Ok((answer, true)) => break Ok(answer),
                Err(error) if error.state() == SqlState::InvalidPassword => break Err(error),
                Err(error) => return Err(WireError::Fatal(error)),
            }
        };
        throttle_login(throttle, caller, name, verdict.is_ok()).await?;
        output.put(&verdict.map_err(WireError::Fatal)?);
    }

    // The client controls how long the exchange takes, so the user may have changed meanwhile.
    let user = find_user(name)
        .filter(|current| user.is_some_and(|user| convert_user(&user).password == convert_user(current).password));
    let user = user.ok_or_else(|| WireError::Fatal(auth::wrong_password(name)))?;
    user.check_enabled().map_err(WireError::Fatal)?;
    Ok(user)
}

/// Delays the response to a login after wrong passwords, to slow down guessing. Also logs the attempt if it failed.
async fn throttle_login(
    throttle: &LoginThrottle,
    caller: &PendingClient,
    name: &str,
    accepted: bool,
) -> std::result::Result<(), WireError> {
    match throttle.record_attempt(caller.address, name, accepted) {
        // A delayed connection counts as waiting for its client, so that a new connection can evict it from the
        // pre-authentication pool.
        Some(answer_at) => caller.pending.await_client(tokio::time::sleep_until(answer_at)).await,
        None => Ok(()),
    }
}

async fn next_message<R: AsyncRead + Unpin>(
    caller: &PendingClient,
    input: &mut Input<R>,
) -> std::result::Result<Message, WireError> {
    loop {
        match input.next_message().map_err(WireError::Fatal)? {
            Some((_, Ok(Message::Terminate(_)))) => return Err(Disconnected.into()),
            Some((_, message)) => return message.map_err(WireError::Fatal),
            None => caller.pending.await_client(input.fill()).await??,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_parameter_is_parsed_into_settings() {
        let parsed = parse_options(r"-c statement_timeout=5s --search-path=a\ b -cTimeZone=UTC").unwrap();
        let pairs: Vec<_> = parsed.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        assert_eq!(pairs, [("statement_timeout", "5s"), ("search_path", "a b"), ("TimeZone", "UTC")]);
        assert!(parse_options("-x").is_err());
    }
}
