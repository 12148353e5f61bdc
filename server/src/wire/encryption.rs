//! Negotiates TLS for client connections, before the startup packet.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use cluster::tls::{ServerTls, TlsStream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::keepalive::KeepAlive;
use super::pre_auth::PendingConnection;

pub(super) const SSL_REQUEST: u32 = 80_877_103;
pub(super) const GSS_REQUEST: u32 = 80_877_104;
/// The one-byte response that declines a client's request for TLS or GSS encryption.
pub(super) const ENCRYPTION_DECLINED: &[u8] = b"N";
/// The response that accepts a request for TLS. The handshake follows.
const TLS_ACCEPTED: &[u8] = b"S";
/// The size of a request for encryption: a length and a code. No startup packet is shorter.
const REQUEST_BYTES: usize = 8;
/// The first byte of a TLS handshake. A startup packet is never long enough to begin with it.
const TLS_HANDSHAKE: u8 = 0x16;

/// The TLS configuration for client connections.
pub(crate) struct Encryption {
    pub(crate) tls: ServerTls,
    /// Whether unencrypted connections are refused.
    pub(crate) required: bool,
}

/// A client that has not logged in yet: its address, its pre-authentication slot and its TLS state.
pub(crate) struct PendingClient {
    pub(crate) address: SocketAddr,
    pub(crate) server_address: Option<SocketAddr>,
    /// The client's place among the limited number of connections that may be logging in at the same time.
    pub(crate) pending: PendingConnection,
    /// The certificate chain (PEM) that the server presented, if the connection is encrypted.
    pub(crate) server_chain: Option<Arc<[u8]>>,
    pub(crate) keep_alive: KeepAlive,
}

/// A client connection after encryption has been negotiated.
pub(crate) enum NegotiatedStream {
    /// An unencrypted connection, with the first bytes that were already read from it.
    Plain(TcpStream, [u8; REQUEST_BYTES]),
    /// An established TLS connection, with the certificate chain (PEM) that the server presented.
    Tls(Box<TlsStream<TcpStream>>, Arc<[u8]>),
}

/// Responds to a client's requests for encryption, and performs the TLS handshake if requested. It never reads beyond a
/// request, because the following bytes belong to TLS or to the session.
pub(crate) async fn negotiate_tls(tls: &ServerTls, mut stream: TcpStream) -> io::Result<NegotiatedStream> {
    let mut first = [0];
    if stream.peek(&mut first).await? == 1 && first == [TLS_HANDSHAKE] {
        let (stream, shown) = tls.accept(stream).await?;
        // Without ALPN, this may be a redirected client of another protocol.
        if stream.get_ref().1.alpn_protocol().is_none() {
            return Err(io::Error::other("a direct TLS connection needs the ALPN protocol \"postgresql\""));
        }
        return Ok(NegotiatedStream::Tls(Box::new(stream), shown));
    }
    loop {
        let mut request = [0; REQUEST_BYTES];
        stream.read_exact(&mut request).await?;
        let is = |code: u32| request[..4] == (REQUEST_BYTES as u32).to_be_bytes() && request[4..] == code.to_be_bytes();
        if is(SSL_REQUEST) {
            stream.write_all(TLS_ACCEPTED).await?;
            let (stream, shown) = tls.accept(stream).await?;
            return Ok(NegotiatedStream::Tls(Box::new(stream), shown));
        }
        if !is(GSS_REQUEST) {
            return Ok(NegotiatedStream::Plain(stream, request));
        }
        stream.write_all(ENCRYPTION_DECLINED).await?;
    }
}
