//! The start of a connection: encryption requests, the startup packet, authentication, the first ReadyForQuery.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use model::catalog::User;
use model::{Result, SqlState, error, fail};
use pgwire::messages::PgWireFrontendMessage as Message;
use pgwire::messages::startup::{Authentication, BackendKeyData, NegotiateProtocolVersion, SecretKey};
use sql::session::{Login, TransactionStatus};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

use super::backend::{Backend, WireSession};
use super::encryption::{Caller, GSS_REQUEST, REFUSED, SSL_REQUEST};
use super::frame::{Gone, Input};
use super::guard::Stop;
use super::output::Output;
use super::registry::Seat;
use super::throttle::LoginThrottle;
use super::{Shared, auth};

const CANCEL_REQUEST: u32 = 80_877_102;
/// The newest supported protocol version, 3.0, in the encoding of the startup packet.
const PROTOCOL: i32 = 3 << 16;
/// The log shows this much of the user name in a failed login.
const LOGGED_NAME_BYTES_MAX: usize = 64;

/// The result of a connection's startup.
pub(crate) enum Opened<S> {
    /// A session that is ready for queries.
    Session(Box<S>, Seat),
    /// The connection was a cancel request, which has been handled.
    Cancel,
}

/// The protocol version and the parameters of a startup packet.
pub(crate) struct Startup {
    minor: u16,
    pub(crate) parameters: Vec<(String, String)>,
}

impl Startup {
    /// Sends NegotiateProtocolVersion if the client requested a newer minor version or protocol options.
    pub(crate) fn negotiate<W: AsyncWrite + Unpin>(&self, output: &mut Output<W>) {
        let unsupported: Vec<_> =
            self.parameters.iter().map(|(name, _)| name.clone()).filter(|name| name.starts_with("_pq_.")).collect();
        if self.minor > 0 || !unsupported.is_empty() {
            output.put(&NegotiateProtocolVersion::new(PROTOCOL, unsupported));
        }
    }
}

/// Handles a connection's startup and authentication, up to its first ReadyForQuery.
pub(crate) async fn open<B: Backend, R, W>(
    shared: &Shared<B>,
    caller: &Caller,
    input: &mut Input<R>,
    output: &mut Output<W>,
) -> std::result::Result<Opened<B::Session>, Stop>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let packet = startup_packet(|pid, secret| shared.registry.cancel(pid, secret), caller, input, output);
    let packet = tokio::time::timeout(super::SILENCE_MAX, packet).await;
    let Some(startup) = packet.unwrap_or_else(|_| Err(super::too_late()))? else { return Ok(Opened::Cancel) };
    let fatal = Stop::Fatal;
    if caller.shown.is_none() && shared.encryption.as_ref().is_some_and(|offered| offered.required) {
        let error = error!(InvalidAuthorizationSpecification, "this server accepts only encrypted (TLS) connections");
        return Err(fatal(error.with_hint("Connect with sslmode=require.")));
    }
    startup.negotiate(output);
    let mut login = login_of(startup.parameters, caller).map_err(fatal)?;
    let user =
        authenticate(|name| shared.backend.user(name), &shared.throttle, caller, &login.user, input, output).await?;
    // Take a slot only after authentication, so that unauthenticated clients cannot use up the connection limit.
    let seat = shared.registry.enter(user.superuser, caller.guest.may_stay()).map_err(fatal)?;
    login.backend = seat.pid;
    let activity = Arc::clone(&seat.activity);
    let session = shared.backend.open(login.clone()).await.map_err(fatal)?;
    activity.logged_in(&login);
    activity.rests(TransactionStatus::Idle, session.database());
    output.put(&Authentication::Ok);
    output.parameters(session.reported());
    output.put(&BackendKeyData::new(seat.pid, SecretKey::I32(seat.secret)));
    output.ready(TransactionStatus::Idle);
    output.flush().await?;
    Ok(Opened::Session(Box::new(session), seat))
}

/// Reads the startup packet, and declines any requests for encryption before it. For a cancel request, passes its key
/// to `cancel` and returns `None`.
pub(crate) async fn startup_packet<R, W>(
    cancel: impl FnOnce(i32, i32),
    caller: &Caller,
    input: &mut Input<R>,
    output: &mut Output<W>,
) -> std::result::Result<Option<Startup>, Stop>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let (mut ssl, mut gss) = (false, false);
    loop {
        let mut packet = loop {
            match input.startup_packet().map_err(Stop::Fatal)? {
                Some(packet) => break packet,
                None => caller.guest.hears(input.fill()).await??,
            }
        };
        match packet.get_u32() {
            SSL_REQUEST if !ssl => ssl = true,
            GSS_REQUEST if !gss => gss = true,
            CANCEL_REQUEST if packet.len() == 8 => {
                cancel(packet.get_i32(), packet.get_i32());
                return Ok(None);
            }
            // A longer secret belongs to a newer protocol version, which was not negotiated.
            CANCEL_REQUEST => return Ok(None),
            version => return startup_of(version, packet).map(Some).map_err(Stop::Fatal),
        }
        // Data sent before the response to an encryption request could be mistaken for encrypted data.
        if !input.is_empty() {
            return Err(Stop::Fatal(error!(
                ProtocolViolation,
                "received unencrypted data after an encryption request"
            )));
        }
        output.buffer().extend_from_slice(REFUSED);
        output.flush().await?;
    }
}

fn startup_of(version: u32, packet: Bytes) -> Result<Startup> {
    let (major, minor) = (version >> 16, version as u16);
    if major != 3 {
        fail!(FeatureNotSupported, "unsupported frontend protocol {major}.{minor}: server supports 3.0 to 3.0");
    }
    let bad = || error!(ProtocolViolation, "invalid startup packet layout: expected terminator as last byte");
    let body = packet.strip_suffix(&[0]).ok_or_else(bad)?;
    let mut texts = Vec::new();
    for text in body.split(|byte| *byte == 0) {
        let text = std::str::from_utf8(text).map_err(|_| {
            error!(CharacterNotInRepertoire, "invalid byte sequence for encoding \"UTF8\" in startup packet")
        })?;
        texts.push(text.to_owned());
    }
    // Each string ends in a NUL, so the split leaves an empty string at the end.
    if texts.last().is_some_and(String::is_empty) {
        texts.pop();
    }
    if texts.len() % 2 != 0 {
        return Err(bad());
    }
    let mut parameters = Vec::with_capacity(texts.len() / 2);
    let mut texts = texts.into_iter();
    while let (Some(name), Some(value)) = (texts.next(), texts.next()) {
        parameters.push((name, value));
    }
    Ok(Startup { minor, parameters })
}

/// Builds a login from the startup parameters, separating the user and the database from session settings.
pub(crate) fn login_of(parameters: Vec<(String, String)>, caller: &Caller) -> Result<Login> {
    let (address, encrypted) = (caller.address.to_string(), caller.shown.is_some());
    let mut login = Login { address, encrypted, ..Login::default() };
    for (name, value) in parameters {
        match name.as_str() {
            "user" => login.user = value,
            "database" => login.database = value,
            "options" => login.parameters.extend(options(&value)?),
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
fn options(text: &str) -> Result<Vec<(String, String)>> {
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
    caller: &Caller,
    name: &str,
    input: &mut Input<R>,
    output: &mut Output<W>,
) -> std::result::Result<User, Stop>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let user = find_user(name);
    let login = auth::Login::begin(name, user.as_ref(), caller).map_err(Stop::Fatal)?;
    if let auth::Login::Scram(mut exchange) = login {
        let mut challenge = exchange.offer();
        let verdict = loop {
            output.put(&challenge);
            output.flush().await?;
            let Message::PasswordMessageFamily(message) = next_message(caller, input).await? else {
                return Err(Stop::Fatal(error!(ProtocolViolation, "expected SASL response")));
            };
            match exchange.step(message) {
                Ok((answer, false)) => challenge = answer,
                Ok((answer, true)) => break Ok(answer),
                Err(error) if error.state() == SqlState::InvalidPassword => break Err(error),
                Err(error) => return Err(Stop::Fatal(error)),
            }
        };
        delay_verdict(throttle, caller, name, verdict.is_ok()).await?;
        output.put(&verdict.map_err(Stop::Fatal)?);
    }
    // The client controls how long the exchange takes, so the user may have changed meanwhile.
    let user = find_user(name).filter(|current| user.is_some_and(|user| user.password == current.password));
    let user = user.ok_or_else(|| Stop::Fatal(auth::wrong_password(name)))?;
    user.check_enabled().map_err(Stop::Fatal)?;
    Ok(user)
}

/// Logs a wrong password, and waits until the client may be told whether its password was right.
async fn delay_verdict(
    throttle: &LoginThrottle,
    caller: &Caller,
    name: &str,
    accepted: bool,
) -> std::result::Result<(), Stop> {
    let (address, now) = (caller.address.ip().to_canonical(), Instant::now());
    let answer_at = if accepted {
        throttle.record_success(address, name, now)
    } else {
        let failures = throttle.record_failure(address, name, now);
        let user = &name[..name.floor_char_boundary(LOGGED_NAME_BYTES_MAX)];
        tracing::warn!(?user, peer = %caller.address, failures = failures.count, "password authentication failed");
        metrics::counter!("marigraph_pg_login_failures_total").increment(1);
        Some(failures.answer_at)
    };
    match answer_at {
        // A delayed connection counts as waiting for its client, so that a new connection can evict it from the
        // pre-authentication pool.
        Some(answer_at) => caller.guest.hears(tokio::time::sleep_until(answer_at)).await,
        None => Ok(()),
    }
}

async fn next_message<R: AsyncRead + Unpin>(
    caller: &Caller,
    input: &mut Input<R>,
) -> std::result::Result<Message, Stop> {
    loop {
        match input.message().map_err(Stop::Fatal)? {
            Some((_, Ok(Message::Terminate(_)))) => return Err(Gone.into()),
            Some((_, message)) => return message.map_err(Stop::Fatal),
            None => caller.guest.hears(input.fill()).await??,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_settings() {
        let parsed = options(r"-c statement_timeout=5s --search-path=a\ b -cTimeZone=UTC").unwrap();
        let pairs: Vec<_> = parsed.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        assert_eq!(pairs, [("statement_timeout", "5s"), ("search_path", "a b"), ("TimeZone", "UTC")]);
        assert!(options("-x").is_err());
    }
}
