//! Authentication: SCRAM-SHA-256 for users with a password, and loopback connections only for users without one.
//!
//! An unknown user goes through the same exchange as a known one, with a salt derived from its name, and fails at the
//! end.

use std::sync::LazyLock;

use bytes::Bytes;
use cluster::catalog::passwords::{KEY_BYTES, convert_verifier};
use model::catalog::{ScramVerifier, User};
use model::{Result, error, fail};
use pgwire::api::auth::sasl::scram::{
    SCRAM_ITERATIONS, ScramSecret, ScramServerAuth, ScramServerAuthWaitingForClientFinal, gen_salted_password,
};
use pgwire::messages::startup::{Authentication, PasswordMessageFamily};

use super::encryption::PendingClient;

const MECHANISM: &str = "SCRAM-SHA-256";
/// The mechanism with channel binding to the server's certificate, which prevents man-in-the-middle attacks.
const CHANNEL_BINDING_MECHANISM: &str = "SCRAM-SHA-256-PLUS";

/// A random key from which fake SCRAM salts are derived for users that do not exist. It is generated once, because a
/// salt that changed between logins would reveal that the user is unknown.
static MOCK_SALT_KEY: LazyLock<[u8; 32]> = LazyLock::new(rand::random);

/// The authentication that one login requires.
pub(crate) enum AuthMethod {
    /// No password is required.
    Trusted,
    /// A SCRAM exchange that has not started yet.
    Scram(Box<ScramExchange>),
}

/// The server's state in a SCRAM exchange.
pub(crate) struct ScramExchange {
    user: String,
    server: ScramServerAuth,
    /// Whether channel binding is available.
    channel_binding: bool,
    secret: Option<ScramSecret>,
    awaiting_final: Option<ScramServerAuthWaitingForClientFinal>,
    user_exists: bool,
}

impl AuthMethod {
    /// Chooses the authentication for a client that claims to be the user `name`.
    ///
    /// # Errors
    ///
    /// `InvalidAuthorizationSpecification` if the user has no password and does not connect from loopback.
    pub(crate) fn choose(name: &str, user: Option<&User>, caller: &PendingClient) -> Result<Self> {
        let verifier = match user {
            Some(User { password: Some(verifier), .. }) => Some(verifier.clone()),
            Some(_) if caller.address.ip().to_canonical().is_loopback() => return Ok(Self::Trusted),
            Some(_) => {
                return Err(error!(InvalidAuthorizationSpecification, "user \"{name}\" has no password").with_hint(
                    "A user without a password may connect from loopback only. Set one with ALTER USER … \
                         PASSWORD '…'.",
                ));
            }
            None => None,
        };
        let known = verifier.is_some();
        let verifier = convert_verifier(verifier.unwrap_or_else(|| mock_verifier(name)));
        let (stored_key, server_key) = verifier.salted_password.split_at(KEY_BYTES);
        let mut server = ScramServerAuth::new();
        server.set_iterations(verifier.iterations as usize);
        // Some kinds of certificates have no standard channel binding.
        let bound = caller.server_chain.as_ref().is_some_and(|shown| server.configure_certificate(shown).is_ok());
        Ok(Self::Scram(Box::new(ScramExchange {
            user: name.to_owned(),
            server,
            channel_binding: bound,
            secret: Some(ScramSecret::Verifier {
                salt: verifier.salt,
                iterations: verifier.iterations as usize,
                stored_key: stored_key.to_vec(),
                server_key: server_key.to_vec(),
            }),
            awaiting_final: None,
            user_exists: known,
        })))
    }
}

/// Derives the SCRAM verifier of a password, with a random salt. Rejects an empty password. The result has the older
/// form of [`cluster::catalog::passwords`], which the cluster converts before storing it.
pub(crate) fn derive_verifier(password: &str) -> Result<ScramVerifier> {
    if password.is_empty() {
        fail!(InvalidParameterValue, "a password must not be empty");
    }
    let salt: [u8; 16] = rand::random();
    let salted_password = gen_salted_password(password, &salt, SCRAM_ITERATIONS).map_err(model::Error::internal)?;
    Ok(ScramVerifier { iterations: SCRAM_ITERATIONS as u32, salt: salt.to_vec(), salted_password })
}

/// Returns a verifier for an unknown user, which no password matches.
pub(crate) fn mock_verifier(name: &str) -> ScramVerifier {
    let key = hex::encode(MOCK_SALT_KEY.as_slice());
    let salt = gen_salted_password(name, key.as_bytes(), 1).expect("one iteration is allowed");
    ScramVerifier {
        iterations: SCRAM_ITERATIONS as u32,
        salt: salt[..16].to_vec(),
        salted_password: rand::random::<[u8; 32]>().to_vec(),
    }
}

impl ScramExchange {
    /// Returns the message that lists the supported SASL mechanisms.
    pub(crate) fn offer_mechanisms(&self) -> Authentication {
        Authentication::SASL(self.mechanisms().map(str::to_owned).collect())
    }

    fn mechanisms(&self) -> impl Iterator<Item = &'static str> {
        self.channel_binding.then_some(CHANNEL_BINDING_MECHANISM).into_iter().chain([MECHANISM])
    }

    fn password_error(&self) -> model::Error {
        wrong_password(&self.user)
    }

    /// Processes the client's next message. Returns the response, and whether the client is now authenticated.
    ///
    /// # Errors
    ///
    /// `InvalidPassword` for a wrong password, and `ProtocolViolation` for a malformed message.
    pub(crate) fn step(&mut self, message: PasswordMessageFamily) -> Result<(Authentication, bool)> {
        let PasswordMessageFamily::Raw(body) = message else {
            fail!(ProtocolViolation, "expected SASL response");
        };
        let body = body.freeze();
        if let Some(waiting) = &self.awaiting_final {
            let answer = waiting.on_client_final_message(&body).map_err(|fault| match fault {
                pgwire::error::PgWireError::InvalidPassword(_) => self.password_error(),
                other => malformed_message(&other),
            })?;
            if !self.user_exists {
                return Err(self.password_error());
            }
            return Ok((Authentication::SASLFinal(Bytes::from(answer)), true));
        }
        let first = self.initial_response(&body)?;
        let secret = self.secret.take().ok_or_else(|| self.password_error())?;
        let (answer, waiting) = self
            .server
            .on_client_first_message_with_secret(&first, secret)
            .map_err(|fault| malformed_message(&fault))?;
        self.awaiting_final = Some(waiting);
        Ok((Authentication::SASLContinue(Bytes::from(answer)), false))
    }

    /// Extracts the data from a SASLInitialResponse, which consists of the mechanism, a length and the data.
    fn initial_response(&self, body: &Bytes) -> Result<Bytes> {
        let bad = || error!(ProtocolViolation, "malformed SCRAM message");
        let end = memchr::memchr(0, body).ok_or_else(bad)?;
        if !self.mechanisms().any(|offered| offered.as_bytes() == &body[..end]) {
            fail!(ProtocolViolation, "client selected an invalid SASL authentication mechanism");
        }
        let rest = body.slice(end + 1..);
        let length = rest.first_chunk::<4>().map(|length| u32::from_be_bytes(*length) as usize).ok_or_else(bad)?;
        if rest.len() != length + 4 {
            return Err(bad());
        }
        Ok(rest.slice(4..))
    }
}

/// Returns the error for a wrong password, which is also the one for an unknown user.
pub(crate) fn wrong_password(user: &str) -> model::Error {
    error!(InvalidPassword, "password authentication failed for user \"{user}\"")
}

fn malformed_message(fault: &pgwire::error::PgWireError) -> model::Error {
    error!(ProtocolViolation, "malformed SCRAM message").with_detail(fault.to_string())
}
