//! Logs in with tokio-postgres, but keeps the stream. A [`super::raw::RawConnection`] thus has the same startup
//! parameters, authentication methods and channel binding as the other connections.

use std::cell::Cell;
use std::future::{Ready, ready};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::BytesMut;
use model::error;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::config::{SslMode, SslNegotiation};
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};

use super::stream::{Stream, open_stream};
use super::{Address, ClientConfig, ClientError};

/// The end of the error for a login without the password that the server asks for.
pub(super) const NEEDS_PASSWORD: &str = "needs a password";

/// Logs in at `address`. Returns the stream and all that the server has sent, which includes the session's parameters
/// and its key for cancel requests.
pub(super) async fn log_in(
    config: &ClientConfig,
    address: &Address,
) -> Result<(Box<dyn Stream>, BytesMut), ClientError> {
    let (mut stream, binding) = open_stream(address, &config.tls).await?;
    let mut settings = config.for_address(address);
    let mut received = BytesMut::new();
    // `open_stream` has applied `sslmode`. With these settings, tokio-postgres does not ask the server for TLS again.
    settings.ssl_mode(SslMode::Require).ssl_negotiation(SslNegotiation::Direct);
    let recording = RecordingStream { stream: &mut stream, received: &mut received, binding: Cell::new(binding) };
    let outcome = settings.connect_raw(recording, NegotiatedTls).await.map(drop);
    match outcome.map_err(|fault| ClientError::from(&fault)) {
        Ok(()) => Ok((stream, received)),
        Err(ClientError::Connection(reason)) if reason.ends_with("password missing") => Err(ClientError::Rejected(
            error!(InvalidPassword, "user \"{}\" {NEEDS_PASSWORD}", settings.get_user().unwrap_or_default())
                .with_hint("Set PGPASSWORD, or put the password in the URL of --server."),
        )),
        Err(fault) => Err(fault),
    }
}

/// A borrowed stream that keeps a copy of what is read from it.
struct RecordingStream<'a> {
    stream: &'a mut Box<dyn Stream>,
    received: &'a mut BytesMut,
    /// It cannot be cloned, and a login asks for it once.
    binding: Cell<ChannelBinding>,
}

/// The TLS connector for a stream that needs no further negotiation.
struct NegotiatedTls;

impl<S: TlsStream + Unpin> TlsConnect<S> for NegotiatedTls {
    type Stream = S;
    type Error = io::Error;
    type Future = Ready<io::Result<S>>;

    fn connect(self, stream: S) -> Self::Future {
        ready(Ok(stream))
    }
}

impl TlsStream for RecordingStream<'_> {
    fn channel_binding(&self) -> ChannelBinding {
        self.binding.replace(ChannelBinding::none())
    }
}

impl AsyncRead for RecordingStream<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        let poll = Pin::new(&mut self.stream).poll_read(context, buffer);
        self.received.extend_from_slice(&buffer.filled()[start..]);
        poll
    }
}

impl AsyncWrite for RecordingStream<'_> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
