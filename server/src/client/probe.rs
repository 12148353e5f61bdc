//! Checks that a PostgreSQL port answers, without logging in.
//!
//! The kernel accepts connections and acknowledges data for a process that hangs, so TCP cannot tell a hung server from
//! a long statement. A probe on a second connection can: a live server answers a request for GSS encryption at once,
//! with one byte.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::Address;

/// The pause between two probes of one server.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// PostgreSQL's GSSENCRequest message. It serves as a liveness probe, because a server answers it at once, without a
/// login.
const GSS_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x30];
/// A CancelRequest that matches no session. A probe sends it last, so that the server closes the connection without
/// logging anything.
const EMPTY_CANCEL_REQUEST: [u8; 16] = [0, 0, 0, 16, 0x04, 0xd2, 0x16, 0x2e, 0, 0, 0, 0, 0, 0, 0, 0];

const WRONG_PORT: &str = "use the server's PostgreSQL port (pg_listen, 5433 by default)";

/// The reason why a probe failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProbeError {
    #[error("no response within {} ms", .0.as_millis())]
    TimedOut(Duration),
    #[error("{0}")]
    Unreachable(io::Error),
    #[error("the connection was closed without a response; if this is the wrong port, {WRONG_PORT}")]
    Closed,
    #[error("wrong port: it speaks HTTP; {WRONG_PORT}")]
    HttpPort,
    #[error(
        "wrong port: it does not speak the PostgreSQL protocol, and may be the internal port for dnodes; {WRONG_PORT}"
    )]
    OtherPort,
}

impl Address {
    /// Opens a TCP connection.
    pub(crate) async fn connect_tcp(&self) -> io::Result<TcpStream> {
        let stream = match self.ip {
            Some(ip) => TcpStream::connect((ip, self.port)).await?,
            None => TcpStream::connect((self.host.as_str(), self.port)).await?,
        };
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    /// Checks that a PostgreSQL server answers here within `timeout`. Unix sockets are not checked.
    pub(crate) async fn probe(&self, timeout: Duration) -> Result<(), ProbeError> {
        if self.is_unix() {
            return Ok(());
        }
        let exchange = async {
            let mut stream = self.connect_tcp().await.map_err(ProbeError::Unreachable)?;
            stream.write_all(&GSS_REQUEST).await.map_err(|_| ProbeError::Closed)?;
            match stream.read_u8().await.map_err(|_| ProbeError::Closed)? {
                b'N' => _ = stream.write_all(&EMPTY_CANCEL_REQUEST).await,
                b'G' | b'E' => {}
                b'H' => return Err(ProbeError::HttpPort),
                _ => return Err(ProbeError::OtherPort),
            }
            Ok(())
        };
        tokio::time::timeout(timeout, exchange).await.unwrap_or(Err(ProbeError::TimedOut(timeout)))
    }

    /// Completes when the server appears to hang, that is, when a periodic probe gets no response within `timeout`. A
    /// refused connection does not count: a stopping server may still finish its statements, and then closes their
    /// connections itself.
    pub(super) async fn until_probe_timeout(&self, timeout: Duration) -> ProbeError {
        loop {
            tokio::time::sleep(2 * PROBE_INTERVAL).await;
            if let Err(silent @ ProbeError::TimedOut(_)) = self.probe(timeout).await {
                return silent;
            }
        }
    }
}
