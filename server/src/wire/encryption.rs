//! Connections that are encrypted when their clients ask for it, before the startup packet.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use cluster::tls::{ServerTls, TlsStream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::lobby::Guest;

pub(super) const SSL_REQUEST: u32 = 80_877_103;
pub(super) const GSS_REQUEST: u32 = 80_877_104;
/// Answer to a request for encryption that is refused.
pub(super) const REFUSED: &[u8] = b"N";
/// Answer to a request for TLS: the handshake comes next.
const TAKEN: &[u8] = b"S";
/// Length and code of a request for encryption; no startup packet is shorter.
const REQUEST_BYTES: usize = 8;

/// What clients are offered.
pub(crate) struct Encryption {
    pub(crate) tls: ServerTls,
    /// Whether those who do not take it are refused.
    pub(crate) required: bool,
}

/// Who connects, and how.
pub(crate) struct Caller {
    pub(crate) address: SocketAddr,
    /// Its place until it has logged in.
    pub(crate) guest: Guest,
    /// The certificates that it was shown (PEM), if the connection is encrypted.
    pub(crate) shown: Option<Arc<[u8]>>,
}

/// What a client has asked for.
pub(crate) enum Asked {
    /// No encryption: these are its first bytes.
    Nothing(TcpStream, [u8; REQUEST_BYTES]),
    /// TLS, which is there; and the certificates that it was shown (PEM).
    Tls(Box<TlsStream<TcpStream>>, Arc<[u8]>),
}

/// Reads no further than the requests go: what follows them belongs to TLS or to the session.
pub(crate) async fn asked(tls: &ServerTls, mut stream: TcpStream) -> io::Result<Asked> {
    loop {
        let mut request = [0; REQUEST_BYTES];
        stream.read_exact(&mut request).await?;
        let is = |code: u32| request[..4] == (REQUEST_BYTES as u32).to_be_bytes() && request[4..] == code.to_be_bytes();
        if is(SSL_REQUEST) {
            stream.write_all(TAKEN).await?;
            let (stream, shown) = tls.accept(stream).await?;
            return Ok(Asked::Tls(Box::new(stream), shown));
        }
        if !is(GSS_REQUEST) {
            return Ok(Asked::Nothing(stream, request));
        }
        stream.write_all(REFUSED).await?;
    }
}
