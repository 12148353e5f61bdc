//! Handles the start of a client's connection: the startup packet, authentication, and the connection to its first
//! server.
//!
//! SCRAM cannot be replayed, so the proxy checks the client against the password file and logs in to each server
//! itself. It reuses the server's authentication code, with the same limits on idle clients and wrong passwords.

use std::net::SocketAddr;
use std::sync::Arc;

use model::catalog::User;
use model::{Error, Result, error};
use pgwire::messages::startup::Authentication;
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::timeout;

use super::Proxy;
use super::session::Session;
use super::state::SessionState;
use crate::client::Address;
use crate::client::message::MessageReader;
use crate::client::passfile::{Passfile, Passwords};
use crate::wire::encryption::PendingClient;
use crate::wire::frame::{Input, MESSAGE_BYTES_MAX};
use crate::wire::guard::WireError;
use crate::wire::keepalive::KeepAlive;
use crate::wire::local_account::LocalAccount;
use crate::wire::output::Output;
use crate::wire::pre_auth::PendingConnection;
use crate::wire::{self, FIRST_PACKET_TIMEOUT, STARTUP_TIMEOUT, startup};

/// A client that has been authenticated.
pub(super) struct Login {
    pub(super) user: String,
    database: String,
    /// The client's startup parameters and local account, which every server gets.
    pub(super) parameters: Vec<(String, String)>,
    /// The client connects from loopback.
    pub(super) is_local: bool,
    /// The client has proved that it knows a password.
    has_password: bool,
    passfile: Passfile,
}

impl Login {
    /// Looks up the password with which the proxy logs in to `server` on behalf of this client. Fails if the password
    /// file has none, or if the client logged in without one.
    pub(super) fn server_password(&self, server: &Address) -> Result<String> {
        let passwords = read_passwords(&self.passfile)?;
        // A password that was added to the file later must not be used for a client that logged in without one.
        let password = passwords.find(server, &self.database, &self.user).filter(|_| self.has_password);
        password.filter(|password| !password.is_empty()).map(str::to_owned).ok_or_else(|| {
            error!(InvalidPassword, "the proxy has no password for user \"{}\" on {server}", self.user)
                .with_hint("Add a line for this user to the proxy's password file (--passfile), and connect again.")
        })
    }
}

/// Reads the password file. The reason for a failure goes to the log only, since the client may not have logged in.
fn read_passwords(passfile: &Passfile) -> Result<Passwords> {
    passfile.read().map_err(|reason| {
        tracing::error!("{reason}");
        error!(IoError, "the proxy cannot use its password file").with_hint("See the proxy's log for the reason.")
    })
}

/// Handles one client of the proxy: authenticates it, connects to a server, and relays messages until the session ends.
pub(super) async fn serve(proxy: Arc<Proxy>, stream: TcpStream, address: SocketAddr, guest: PendingConnection) {
    let _ = stream.set_nodelay(true);
    let server_address = stream.local_addr().ok();
    let keep_alive = KeepAlive::new(&stream);
    let (reader, writer) = stream.into_split();
    let mut input = Input::new(reader);
    let mut output = Output::new(writer);
    let caller =
        PendingClient { address, server_address, pending: guest, server_chain: None, keep_alive: Default::default() };
    let admitted = timeout(STARTUP_TIMEOUT, authenticate_client(&proxy, &caller, &mut input, &mut output)).await;
    // Release the pre-authentication slot, so that waiting for a server does not block clients that have yet to log in.
    drop(caller);
    let login = match admitted.unwrap_or_else(|_| Err(wire::login_timeout_error())) {
        Ok(Some(login)) => login,
        Ok(None) | Err(WireError::Disconnected) => return,
        Err(WireError::Statement(error) | WireError::Fatal(error)) => {
            return reject_client(address, &mut output, &error).await;
        }
    };
    let state = SessionState::new();
    let connected = tokio::select! {
        connected = proxy.router.connect(&login, &state) => connected,
        _ = input.until_disconnected() => return,
    };
    match connected {
        Ok(server) => {
            output.put(&Authentication::Ok);
            let (reader, buffer) = input.into_parts();
            Session::new(proxy, login, MessageReader::new(reader, buffer, MESSAGE_BYTES_MAX), output, server)
                .run(keep_alive)
                .await;
        }
        Err(error) => reject_client(address, &mut output, &error).await,
    }
}

/// Reads the startup packet and authenticates the client. Returns `None` if the connection carried a cancel request
/// instead of a login.
async fn authenticate_client(
    proxy: &Proxy,
    caller: &PendingClient,
    input: &mut Input<OwnedReadHalf>,
    output: &mut Output<OwnedWriteHalf>,
) -> Result<Option<Login>, WireError> {
    let mut cancel_key = None;
    let packet = startup::read_startup_packet(|pid, secret| cancel_key = Some((pid, secret)), caller, input, output);
    let Some(packet) =
        timeout(FIRST_PACKET_TIMEOUT, packet).await.unwrap_or_else(|_| Err(wire::login_timeout_error()))?
    else {
        if let Some(key) = cancel_key {
            proxy.cancels.cancel(key).await;
        }
        return Ok(None);
    };
    caller.pending.check_file_limit()?;
    packet.negotiate(output);
    let mut parameters = packet.parameters;
    parameters.retain(|(name, _)| !name.starts_with("_pq_."));
    let sql::statement::Login { user, database, .. } = startup::build_login(parameters.clone(), caller)?;
    let account = user_from_passfile(proxy, &database, &user)?;
    startup::authenticate(|_| Some(account.clone()), &proxy.throttle, caller, &user, input, output).await?;
    let is_local = caller.address.ip().to_canonical().is_loopback();
    let has_password = account.password.is_some();
    if is_local {
        parameters.push(LocalAccount::find(caller.address, caller.server_address).await.to_parameter());
    }
    Ok(Some(Login { user, database, parameters, is_local, has_password, passfile: proxy.passfile.clone() }))
}

/// Builds the account against which the proxy authenticates a client. If the password file has passwords for several
/// servers, that of the first configured server is used. An unlisted user gets a random password, so that the failure
/// looks like any wrong password.
fn user_from_passfile(proxy: &Proxy, database: &str, user: &str) -> Result<User> {
    let passwords = read_passwords(&proxy.passfile)?;
    let found: Vec<&str> =
        proxy.router.hosts().iter().filter_map(|host| passwords.find(&host.address, database, user)).collect();
    let password = match found.iter().find(|password| !password.is_empty()) {
        Some(password) => Some(wire::derive_verifier(password)?),
        None if found.is_empty() => Some(wire::derive_verifier(&rand::random::<u128>().to_string())?),
        None => None,
    };
    let name = user.to_owned();
    Ok(User { name, password, superuser: false, enabled: true, sysinfo: false, createdb: false, created_ms: 0 })
}

async fn reject_client(peer: SocketAddr, output: &mut Output<OwnedWriteHalf>, error: &Error) {
    tracing::info!(%peer, sqlstate = error.state().code(), %error, "connection refused");
    output.put_fatal(error);
    let _ = timeout(wire::CLOSE_TIMEOUT, output.flush()).await;
}
