//! The server side of the PostgreSQL wire protocol: connections, authentication and messages. This module owns the
//! dependency on pgwire.
//!
//! A new connection takes a slot in the pre-authentication pool ([`pre_auth`]), negotiates TLS if the client requests
//! it ([`encryption`]), and logs in ([`startup`]). Then [`connection`] handles its messages, while [`guard`] cancels
//! statements when necessary. Statements run in a [`backend::WireSession`], which [`engine`] implements with the `sql`
//! crate.
//!
//! Start reading at [`serve`].

pub(crate) mod auth;
pub(crate) mod backend;
mod connection;
pub(crate) mod connection_limits;
pub(crate) mod encryption;
mod engine;
mod extended;
pub(crate) mod frame;
pub(crate) mod guard;
pub(crate) mod keepalive;
pub(crate) mod local_account;
mod not_ready;
pub(crate) mod output;
pub(crate) mod pre_auth;
pub(crate) mod registry;
pub(crate) mod rows;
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
use tracing::Instrument;

use crate::audit::SessionAuditor;
use backend::{Backend, WireSession};
use connection::Connection;
use encryption::{NegotiatedStream, PendingClient};
use frame::Input;
use guard::{StatementGuard, WireError};
use output::Output;
use pre_auth::PreAuthPool;
use registry::SessionRegistry;
use startup::StartupOutcome;
use throttle::LoginThrottle;

pub(crate) use auth::derive_verifier;
pub(crate) use encryption::Encryption;
pub(crate) use engine::{EngineBackend, STALLED_MESSAGE};
pub(crate) use guard::ServerPhase;
pub(crate) use not_ready::reject_during_startup;

/// The time within which a connection must log in, or it is closed.
pub(crate) const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
/// The time within which a client must send its startup packet, or the connection is closed.
pub(crate) const FIRST_PACKET_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a closing connection tries to send its last message.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// The delay before accepting connections again after `accept` fails, for example because too many files are open.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The interval at which a shutdown checks whether all sessions have ended.
const DRAIN_INTERVAL: Duration = Duration::from_millis(10);
/// The interval at which the server looks for sessions that must end, such as those of disabled users.
const SESSION_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The state that all client connections share.
pub(crate) struct WireState<B> {
    pub(crate) backend: B,
    pub(crate) registry: Arc<SessionRegistry>,
    /// The TLS configuration, or `None` if TLS is disabled.
    pub(crate) encryption: Option<Encryption>,
    pre_auth: Arc<PreAuthPool>,
    pub(crate) throttle: LoginThrottle,
}

impl<B: Backend> WireState<B> {
    /// Creates the shared state for the sessions in `registry`.
    pub(crate) fn new(backend: B, registry: Arc<SessionRegistry>, encryption: Option<Encryption>) -> Arc<Self> {
        Arc::new(Self {
            backend,
            encryption,
            registry,
            pre_auth: PreAuthPool::new(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)),
            throttle: LoginThrottle::default(),
        })
    }

    /// Checks that the open file limit leaves file descriptors for sessions, after the dnode has opened its files.
    pub(crate) fn check_file_limit(&self) -> Result<(), String> {
        self.pre_auth.check_file_limit()
    }
}

/// Accepts connections until the process reaches [`ServerPhase::Draining`], then waits until all have ended.
pub(crate) async fn serve<B: Backend>(
    listener: TcpListener,
    shared: Arc<WireState<B>>,
    mut phase: watch::Receiver<ServerPhase>,
) {
    let mut connections = JoinSet::new();
    let mut user_checks = tokio::time::interval(SESSION_CHECK_INTERVAL);
    user_checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    loop {
        let accepted = tokio::select! {
            biased;
            _ = phase.wait_for(|now| *now >= ServerPhase::Draining) => break,
            Some(_) = connections.join_next(), if !connections.is_empty() => continue,
            _ = user_checks.tick() => {
                // A user may be disabled on any dnode or by a partner cluster, so the catalog must be polled.
                shared.registry.end_sessions(|name| shared.backend.session_error(name));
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

        // Wait for a slot in the pre-authentication pool. No further connection is accepted meanwhile.
        let slot = tokio::select! {
            biased;
            _ = phase.wait_for(|now| *now >= ServerPhase::Draining) => break,
            slot = shared.pre_auth.acquire(&stream) => slot,
        };

        let _ = stream.set_nodelay(true);
        let shared = Arc::clone(&shared);
        let phase = phase.clone();
        let caller = PendingClient {
            address: peer,
            server_address: stream.local_addr().ok(),
            server_chain: None,
            keep_alive: keepalive::KeepAlive::new(&stream),
            pending: slot,
        };
        connections.spawn(async move { negotiate_and_serve(&shared, stream, caller, phase).await });
    }

    drop(listener);
    while connections.join_next().await.is_some() {}
    // The remaining sessions belong to HTTP requests.
    while shared.registry.len() > 0 {
        tokio::time::sleep(DRAIN_INTERVAL).await;
    }
    tracing::info!("the PostgreSQL port is closed");
}

/// Serves a new connection, after negotiating TLS if it is enabled and the client requests it.
async fn negotiate_and_serve<B: Backend>(
    shared: &Arc<WireState<B>>,
    stream: TcpStream,
    mut caller: PendingClient,
    phase: watch::Receiver<ServerPhase>,
) {
    let Some(client_tls) = &shared.encryption else {
        let (reader, writer) = stream.into_split();
        return serve_connection(shared, caller, Input::new(Box::new(reader)), Box::new(writer), phase).await;
    };

    // Until the client has sent something, it can still be sent an unencrypted error.
    let first_input = tokio::time::timeout(FIRST_PACKET_TIMEOUT, caller.pending.await_client(stream.readable())).await;
    if let Err(WireError::Fatal(error)) = first_input.unwrap_or_else(|_| Err(login_timeout_error())) {
        return reject_client(&caller, &mut Output::new(stream), &error).await;
    }

    let mut shutdown = phase.clone();
    let negotiation = tokio::select! {
        negotiation = caller.pending.await_client(encryption::negotiate_tls(&client_tls.tls, stream)) => negotiation,
        () = tokio::time::sleep(STARTUP_TIMEOUT) => return,
        _ = shutdown.wait_for(|now| *now >= ServerPhase::Draining) => return,
    };

    match negotiation {
        Ok(Ok(NegotiatedStream::Plain(stream, prefix))) => {
            let (reader, writer) = stream.into_split();
            serve_connection(
                shared,
                caller,
                Input::new(Box::new(reader) as _).with_prefix(&prefix),
                Box::new(writer),
                phase,
            )
            .await;
        }
        Ok(Ok(NegotiatedStream::Tls(stream, server_chain))) => {
            let (reader, writer) = tokio::io::split(stream);
            caller.server_chain = Some(server_chain);
            serve_connection(shared, caller, Input::new(Box::new(reader)), Box::new(writer), phase).await;
        }
        Ok(Err(fault)) => tracing::info!(peer = %caller.address, %fault, "could not negotiate TLS with a client"),
        Err(_) => {}
    }
}

/// Returns the fatal error for a client that did not log in before the timeout.
pub(crate) fn login_timeout_error() -> WireError {
    WireError::Fatal(error!(QueryCanceled, "canceling authentication due to timeout"))
}

/// Sends a client the error that refuses its connection, and closes the connection.
async fn reject_client<W: AsyncWrite + Unpin>(caller: &PendingClient, output: &mut Output<W>, error: &model::Error) {
    tracing::info!(peer = %caller.address, sqlstate = error.state().code(), %error, "connection refused");
    output.put_fatal(error);
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, output.flush()).await;
    output.close().await;
}

/// Serves one connection, from its startup packet until it closes. The streams are boxed, so that the protocol is not
/// compiled a second time for TLS.
async fn serve_connection<B: Backend>(
    shared: &Arc<WireState<B>>,
    mut caller: PendingClient,
    mut input: Input<Box<dyn AsyncRead + Unpin + Send>>,
    writer: Box<dyn AsyncWrite + Unpin + Send>,
    phase: watch::Receiver<ServerPhase>,
) {
    let mut output = Output::new(writer);
    let peer = caller.address;
    let mut shutdown = phase.clone();
    let auditor = shared.backend.audit_log().map(|log| SessionAuditor::new(log, peer, "postgres"));
    let mut claimed_user = None;

    let opened = tokio::select! {
        opened = startup::open_session(shared, &caller, &mut claimed_user, &mut input, &mut output) => opened,
        () = tokio::time::sleep(STARTUP_TIMEOUT) => Err(login_timeout_error()),
        _ = shutdown.wait_for(|now| *now >= ServerPhase::Draining) => Err(WireError::Fatal(guard::shutting_down())),
    };

    match opened {
        Ok(StartupOutcome::Session(session, slot)) => {
            let keep_alive = std::mem::take(&mut caller.keep_alive);
            // The client has logged in, so its slot in the pre-authentication pool is free again.
            drop(caller);
            tracing::debug!(%peer, pid = slot.pid, "connected");

            if let Some(memory) = session.sql_session().map(|session| session.context.planner.memory().clone()) {
                input = input.with_reserve(Arc::new(move |bytes| memory.reserve_message(bytes)));
            }
            let guard = StatementGuard::new(Arc::clone(&slot.cancel), phase);
            let span = slot.activity.connection_span();
            let locks = session.sql_session().map(|session| Arc::downgrade(&session.context.locks)).unwrap_or_default();
            let holds_locks = move || locks.upgrade().is_some_and(|locks| locks.holds_any());

            tokio::select! {
                biased;
                () = Connection::new(*session, input, output, guard, &slot, auditor).run().instrument(span) => {}
                never = keep_alive.watch(holds_locks) => match never {},
            }
            tracing::debug!(%peer, pid = slot.pid, "disconnected");
        }
        // Without the closing alert of TLS, libpq reports that the cancel request has failed.
        Ok(StartupOutcome::Cancel) => _ = tokio::time::timeout(CLOSE_TIMEOUT, output.close()).await,
        Err(WireError::Disconnected) => {}
        Err(WireError::Statement(error) | WireError::Fatal(error)) => {
            if let (Some(auditor), Some(name)) = (auditor, claimed_user) {
                auditor.record_failed_login(shared.backend.user(&name).map(|_| name), error.state());
            }
            reject_client(&caller, &mut output, &error).await;
        }
    }
}
