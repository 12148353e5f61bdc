//! The server side of the PostgreSQL wire protocol: connections, authentication and messages. This module owns the
//! dependency on pgwire.
//!
//! A new connection takes a slot in the pre-authentication pool ([`lobby`]), negotiates TLS if the client requests it
//! ([`encryption`]), and logs in ([`startup`]). Then [`connection`] handles its messages, while [`guard`] cancels
//! statements when necessary. Statements run in a [`backend::WireSession`], which [`engine`] implements with the `sql`
//! crate.
//!
//! Start reading at [`serve`].

mod auth;
pub(crate) mod backend;
pub(crate) mod charset;
mod connection;
mod early;
pub(crate) mod encryption;
mod engine;
mod extended;
pub(crate) mod frame;
pub(crate) mod guard;
pub(crate) mod lobby;
pub(crate) mod output;
mod registry;
mod rows;
pub(crate) mod startup;
#[cfg(test)]
mod tests;
pub(crate) mod throttle;

use std::sync::Arc;
use std::time::Duration;

use model::error;
use rustix::process::{Resource, getrlimit};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use backend::Backend;
use connection::Connection;
use encryption::{Asked, Caller};
use frame::Input;
use guard::{Guard, Stop};
use lobby::Lobby;
use output::Output;
use registry::Registry;
use startup::Opened;
use throttle::LoginThrottle;

pub(crate) use auth::verifier;
pub(crate) use early::turn_away;
pub(crate) use encryption::Encryption;
pub(crate) use engine::EngineBackend;
pub(crate) use guard::Phase;

/// The time within which a connection must log in, or it is closed.
pub(crate) const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
/// The time within which a client must send its startup packet, or the connection is closed.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(10);
/// How long a closing connection tries to send its last message.
pub(crate) const FAREWELL: Duration = Duration::from_millis(500);
/// Pause after a failure to accept, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Time between two searches for sessions of disabled users.
const DISABLED_USERS_INTERVAL: Duration = Duration::from_millis(500);

/// The state that all client connections share.
pub(crate) struct Shared<B> {
    pub(crate) backend: B,
    pub(crate) registry: Arc<Registry>,
    /// The TLS configuration, or `None` if TLS is disabled.
    pub(crate) encryption: Option<Encryption>,
    lobby: Arc<Lobby>,
    throttle: LoginThrottle,
}

impl<B: Backend> Shared<B> {
    /// Creates the shared state for at most `connections_max` concurrent sessions.
    pub(crate) fn new(backend: B, connections_max: usize, encryption: Option<Encryption>) -> Arc<Self> {
        Arc::new(Self {
            backend,
            encryption,
            registry: Arc::new(Registry::new(connections_max)),
            lobby: Lobby::new(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)),
            throttle: LoginThrottle::default(),
        })
    }

    /// Checks that the open file limit leaves file descriptors for sessions, after the dnode has opened its files.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.lobby.check()
    }
}

/// Accepts connections until the process leaves [`Phase::Serving`], then waits until all connections have ended.
pub(crate) async fn serve<B: Backend>(
    listener: TcpListener,
    shared: Arc<Shared<B>>,
    mut phase: watch::Receiver<Phase>,
) {
    let mut connections = JoinSet::new();
    let mut user_checks = tokio::time::interval(DISABLED_USERS_INTERVAL);
    user_checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let accepted = tokio::select! {
            biased;
            _ = phase.wait_for(|now| *now > Phase::Serving) => break,
            Some(_) = connections.join_next(), if !connections.is_empty() => continue,
            _ = user_checks.tick() => {
                // A user may be disabled on any dnode or by a partner cluster, so the catalog must be polled.
                shared.registry.end_sessions(|name| shared.backend.user(name)?.check_enabled().err());
                continue;
            }
            accepted = listener.accept() => accepted,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(fault) => {
                tracing::warn!(%fault, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let guest = tokio::select! {
            biased;
            _ = phase.wait_for(|now| *now > Phase::Serving) => break,
            guest = shared.lobby.enter(&stream) => guest,
        };
        let _ = stream.set_nodelay(true);
        let (shared, phase) = (Arc::clone(&shared), phase.clone());
        let caller = Caller { address: peer, shown: None, guest };
        connections.spawn(async move { welcome(&shared, stream, caller, phase).await });
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
    tracing::info!(connections = shared.registry.len(), "the PostgreSQL port is closed");
}

/// Serves a new connection, after negotiating TLS if it is enabled and the client requests it.
async fn welcome<B: Backend>(
    shared: &Arc<Shared<B>>,
    stream: TcpStream,
    mut caller: Caller,
    phase: watch::Receiver<Phase>,
) {
    let Some(offered) = &shared.encryption else {
        let (reader, writer) = stream.into_split();
        return connection(shared, caller, Input::new(reader), Output::new(writer), phase).await;
    };
    // Until the client has sent something, it can still be sent an unencrypted error.
    let begins = tokio::time::timeout(SILENCE_MAX, caller.guest.hears(stream.readable())).await;
    if let Err(Stop::Fatal(error)) = begins.unwrap_or_else(|_| Err(too_late())) {
        return refuse(&caller, &mut Output::new(stream), &error).await;
    }
    let mut waiting = phase.clone();
    let asked = tokio::select! {
        asked = caller.guest.hears(encryption::asked(&offered.tls, stream)) => asked,
        () = tokio::time::sleep(STARTUP_TIMEOUT) => return,
        _ = waiting.wait_for(|now| *now > Phase::Serving) => return,
    };
    match asked {
        Ok(Ok(Asked::Nothing(stream, first))) => {
            let (reader, writer) = stream.into_split();
            connection(shared, caller, Input::new(reader).after(&first), Output::new(writer), phase).await;
        }
        Ok(Ok(Asked::Tls(stream, shown))) => {
            let (reader, writer) = tokio::io::split(stream);
            caller.shown = Some(shown);
            connection(shared, caller, Input::new(reader), Output::new(writer), phase).await;
        }
        Ok(Err(fault)) => tracing::info!(peer = %caller.address, %fault, "could not negotiate TLS with a client"),
        Err(_) => {}
    }
}

/// Returns the fatal error for a client that did not log in before the timeout.
pub(crate) fn too_late() -> Stop {
    Stop::Fatal(error!(QueryCanceled, "canceling authentication due to timeout"))
}

/// Sends a client the error that refuses its connection, and closes the connection.
async fn refuse<W: AsyncWrite + Unpin>(caller: &Caller, output: &mut Output<W>, error: &model::Error) {
    tracing::info!(peer = %caller.address, sqlstate = error.state().code(), %error, "connection refused");
    output.fatal(error);
    let _ = tokio::time::timeout(FAREWELL, output.flush()).await;
    output.close().await;
}

/// Serves one connection, from its startup packet until it closes.
async fn connection<B: Backend, R, W>(
    shared: &Arc<Shared<B>>,
    caller: Caller,
    mut input: Input<R>,
    mut output: Output<W>,
    phase: watch::Receiver<Phase>,
) where
    R: AsyncRead + Unpin + Send,
    W: AsyncWrite + Unpin + Send,
{
    let peer = caller.address;
    let mut waiting = phase.clone();
    let opened = tokio::select! {
        opened = startup::open(shared, &caller, &mut input, &mut output) => opened,
        () = tokio::time::sleep(STARTUP_TIMEOUT) => Err(too_late()),
        _ = waiting.wait_for(|now| *now > Phase::Serving) => Err(Stop::Fatal(guard::shutting_down())),
    };
    match opened {
        Ok(Opened::Session(session, seat)) => {
            drop(caller);
            tracing::debug!(%peer, pid = seat.pid, "connected");
            let keeper = Arc::clone(shared);
            let input = input.reserving(Arc::new(move |bytes| keeper.backend.room(bytes)));
            let guard = Guard { cancel: Arc::clone(&seat.cancel), phase, deadline: None };
            Connection::new(*session, input, output, guard, Arc::clone(&seat.activity)).run().await;
            tracing::debug!(%peer, pid = seat.pid, "disconnected");
        }
        Ok(Opened::Cancel) | Err(Stop::Gone) => {}
        Err(Stop::Error(error) | Stop::Fatal(error)) => refuse(&caller, &mut output, &error).await,
    }
}
