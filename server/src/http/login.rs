//! Authenticates a request. Each one carries its credentials: there are no cookies for another site to exploit.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use model::catalog::User;
use model::{Error, Result, SqlState, error, fail};
use tokio::time::timeout;

use super::error::{HttpError, HttpResult};
use super::listener::Peer;
use super::passwords::{ClientKey, Token};
use super::{HttpState, ServerComponents};
use crate::audit::SessionAuditor;
use crate::wire::auth::{mock_verifier, wrong_password};
use crate::wire::backend::Backend;
use crate::wire::pre_auth::PendingConnection;

/// The longest wait for one of the `http_requests_max` slots.
const SLOT_TIMEOUT: Duration = Duration::from_secs(3);
/// The time for which a client may send or read nothing in the middle of a request.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The headers that show that a request has passed through a proxy.
const PROXY_HEADERS: [&str; 5] = ["forwarded", "x-forwarded-for", "x-forwarded-host", "x-real-ip", "via"];

/// The claim of a request to come from a user.
pub(super) enum Credentials {
    Password { user: String, password: String },
    Token(Token),
}

impl Credentials {
    /// Reads the credentials from the `Authorization` header, or else from the parameters of the URL.
    fn read(parts: &Parts) -> Result<Self> {
        let from_pair = |pair: &str| {
            pair.split_once(':').map(|(user, password)| Self::Password { user: user.into(), password: password.into() })
        };
        let from_token = |text: &str| from_pair(text).or_else(|| Token::decode(text).map(Self::Token));
        let mut parameters = parse_parameters(parts);
        let credentials = match read_header(&parts.headers, "authorization").and_then(|value| value.split_once(' ')) {
            Some((scheme, value)) if scheme.eq_ignore_ascii_case("basic") => {
                // Python's HTTP libraries send Latin-1.
                let decode = |bytes| {
                    String::from_utf8(bytes)
                        .unwrap_or_else(|fault| fault.as_bytes().iter().copied().map(char::from).collect())
                };
                BASE64_STANDARD.decode(value.trim()).ok().and_then(|bytes| from_pair(&decode(bytes)))
            }
            Some((_, value)) => from_token(value.trim_start()),
            None => match parameters.remove("u") {
                Some(user) => Some(Self::Password { user, password: parameters.remove("p").unwrap_or_default() }),
                None => parameters.get("token").and_then(|token| from_token(token)),
            },
        };
        credentials.ok_or_else(|| {
            error!(InvalidAuthorizationSpecification, "the request has no valid credentials")
                .with_hint("Send a user and a password with Basic authentication, or the token \"user:password\".")
        })
    }

    fn user(&self) -> &str {
        let (Self::Password { user, .. } | Self::Token(Token { user, .. })) = self;
        user
    }
}

/// An authenticated request, without its body. It occupies one of the `http_requests_max` slots.
pub(super) struct Client {
    pub(super) server: Arc<ServerComponents>,
    pub(super) user: User,
    pub(super) peer: Peer,
    pub(super) slot: RequestSlot,
    /// The proof of the password, unless the client sent a token or needs none.
    key: Option<ClientKey>,
    headers: HeaderMap,
    parameters: HashMap<String, String>,
}

impl FromRequestParts<HttpState> for Client {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, state: &HttpState) -> HttpResult<Self> {
        Ok(Self::log_in(state, parts, &Credentials::read(parts)?).await?)
    }
}

impl Client {
    pub(super) async fn log_in(state: &HttpState, parts: &Parts, credentials: &Credentials) -> Result<Self> {
        let server = Arc::clone(state.require_started()?);
        let peer = parts.extensions.get::<Peer>().cloned().ok_or_else(|| Error::internal("a request has no peer"))?;
        let slot = timeout(SLOT_TIMEOUT, state.requests.acquire_slot()).await.map_err(|_| too_many_requests())?;
        let slot = RequestSlot(Arc::new(slot));
        let attempt = LoginAttempt { state, server: &server, parts, peer: &peer, slot: &slot };
        let (user, key) = attempt.authenticate(credentials).await.inspect_err(|error| {
            if let Some(log) = server.wire.backend.audit_log() {
                let known = server.wire.backend.user(credentials.user()).map(|user| user.name);
                SessionAuditor::new(log, peer.address, "http").record_failed_login(known, error.state());
            }
        })?;
        Ok(Self { server, user, peer, slot, key, headers: parts.headers.clone(), parameters: parse_parameters(parts) })
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        read_header(&self.headers, name)
    }

    /// Returns a parameter of the URL, unless it is missing or empty.
    pub(super) fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Returns a token for the user that is valid for `lifetime_s` seconds.
    pub(super) fn issue_token(&self, lifetime_s: i64) -> Result<String> {
        if self.user.password.is_some() && self.key.is_none() {
            fail!(InvalidPassword, "a token cannot be renewed without the password");
        }
        let expiry_s = chrono::Utc::now().timestamp().saturating_add(lifetime_s);
        Ok(Token::issue(&self.user.name, self.user.password.as_ref().zip(self.key), expiry_s).encode())
    }
}

/// A request's place among those in progress. It is released with the last clone.
#[derive(Clone)]
pub(super) struct RequestSlot(Arc<PendingConnection>);

impl RequestSlot {
    /// Waits for the client to send or read. Fails if it stalls, and sooner if other requests are waiting for a slot.
    pub(super) async fn await_client<T>(&self, event: impl Future<Output = T>) -> HttpResult<T> {
        let stalled = |_| {
            let error = error!(QueryCanceled, "the request stalled for {} seconds", STALL_TIMEOUT.as_secs());
            HttpError::new(StatusCode::REQUEST_TIMEOUT, error)
        };
        Ok(timeout(STALL_TIMEOUT, self.0.await_client(event))
            .await
            .map_err(stalled)?
            .map_err(|_| too_many_requests())?)
    }
}

fn too_many_requests() -> Error {
    error!(TooManyConnections, "the server is busy: too many requests are in progress")
        .with_hint("Retry, or raise http_requests_max.")
}

/// The circumstances of one login.
struct LoginAttempt<'a> {
    state: &'a HttpState,
    server: &'a ServerComponents,
    parts: &'a Parts,
    peer: &'a Peer,
    slot: &'a RequestSlot,
}

impl LoginAttempt<'_> {
    async fn authenticate(&self, credentials: &Credentials) -> Result<(User, Option<ClientKey>)> {
        check_transport(self.peer.address.ip(), self.peer.is_encrypted || self.state.config.http_plain_logins == 1)?;
        let name = credentials.user();
        let plane = self.server.engine.plane();
        let known = self.server.wire.backend.user(name);
        let mut verdict = self.verify(known.clone(), credentials).await;
        // The user may just have been created or changed through another dnode.
        if verdict.is_err()
            && let Ok(Ok(newest)) = timeout(SLOT_TIMEOUT, plane.refresh()).await
            && newest.users.get(name) != known.as_ref()
        {
            verdict = self.verify(newest.users.get(name).cloned(), credentials).await;
        }
        let is_wrong = verdict.as_ref().is_err_and(|error| error.state() == SqlState::InvalidPassword);
        if matches!(credentials, Credentials::Password { .. })
            && let Some(answer_at) = self.server.wire.throttle.record_attempt(self.peer.address, name, !is_wrong)
        {
            self.slot.await_client(tokio::time::sleep_until(answer_at)).await.map_err(|failure| failure.error)?;
        }
        verdict
    }

    async fn verify(&self, user: Option<User>, credentials: &Credentials) -> Result<(User, Option<ClientKey>)> {
        let name = credentials.user();
        // An unknown user takes as long as a wrong password.
        let verifier = user.as_ref().map_or_else(|| Some(mock_verifier(name)), |user| user.password.clone());
        let key = match (&verifier, credentials) {
            (None, _) => self.check_passwordless(name).await.map(|()| None)?,
            (Some(verifier), Credentials::Password { password, .. }) => {
                Some(self.state.passwords.check(verifier, password).await.ok_or_else(|| wrong_password(name))?)
            }
            (Some(verifier), Credentials::Token(token)) if token.is_valid(verifier, chrono::Utc::now().timestamp()) => {
                None
            }
            (Some(_), Credentials::Token(_)) => fail!(InvalidPassword, "the token is invalid or has expired"),
        };
        let user = user.ok_or_else(|| wrong_password(name))?;
        self.server.engine.plane().catalog().check_password_expiry(name, chrono::Utc::now().timestamp_millis())?;
        user.check_enabled().map(|()| (user, key))
    }

    /// Admits a user without a password only if the request cannot come from another machine or web site.
    async fn check_passwordless(&self, name: &str) -> Result<()> {
        let headers = &self.parts.headers;
        let reason = if !is_local_request(self.parts) {
            "from other machines, proxies and web sites"
        } else if read_header(headers, "authorization").is_none_or(|value| !value.contains(' ')) {
            // Any web page can make a browser request a URL, but it cannot add this header.
            "for credentials in the URL"
        } else {
            return self.peer.find_account().await.check_login(name);
        };
        Err(error!(InvalidAuthorizationSpecification, "user \"{name}\" has no password, which HTTP requires {reason}")
            .with_hint("Set one with ALTER USER … PASSWORD '…'."))
    }
}

fn check_transport(address: IpAddr, is_trusted: bool) -> Result<()> {
    if is_trusted || address.to_canonical().is_loopback() {
        return Ok(());
    }
    Err(error!(InvalidAuthorizationSpecification, "logins from other machines require HTTPS")
        .with_hint("Set http_tls_cert and http_tls_key, or http_plain_logins = 1 on a trusted network."))
}

/// Returns whether a request cannot come from another machine or web site.
pub(super) fn is_local_request(parts: &Parts) -> bool {
    parts.extensions.get::<Peer>().is_some_and(|peer| peer.address.ip().to_canonical().is_loopback())
        && is_direct_local_request(&parts.headers)
}

/// Returns whether the headers rule out a proxy, DNS rebinding and a page of another origin.
fn is_direct_local_request(headers: &HeaderMap) -> bool {
    let Some(host) = read_header(headers, "host").and_then(|host| host.parse::<Authority>().ok()) else { return false };
    let address = host.host().trim_matches(['[', ']']).parse::<IpAddr>();
    let is_own = |origin: &str| origin.split_once("://").is_some_and(|(_, origin)| host == origin);
    (host.host().eq_ignore_ascii_case("localhost") || address.is_ok_and(|address| address.is_loopback()))
        && headers.get("origin").is_none_or(|origin| origin.to_str().is_ok_and(is_own))
        && !PROXY_HEADERS.iter().any(|name| headers.contains_key(*name))
}

fn read_header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    std::str::from_utf8(headers.get(name)?.as_bytes()).ok()
}

fn parse_parameters(parts: &Parts) -> HashMap<String, String> {
    form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes()).into_owned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_machines_need_a_trusted_transport() {
        let check = |address: &str, is_trusted| check_transport(address.parse().unwrap(), is_trusted).is_ok();
        assert!(check("::ffff:127.0.0.1", false) && check("192.0.2.1", true));
        assert!(!check("192.0.2.1", false));
    }
}
