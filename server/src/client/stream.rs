//! Opens the socket to a server and negotiates TLS, for a login or for a cancel request.

use bytes::BytesMut;
use postgres_protocol::message::frontend;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio_postgres::config::SslMode;
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};

use super::{Address, ClientError, TlsConfig, connection_error};

/// A connection to a server, with or without TLS.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Stream for T {}

/// Opens a connection, and encrypts it according to `sslmode`. As in libpq, a Unix socket is never encrypted.
pub(crate) async fn open_stream(
    address: &Address,
    tls: &TlsConfig,
) -> Result<(Box<dyn Stream>, ChannelBinding), ClientError> {
    if address.is_unix() {
        let path = format!("{}/.s.PGSQL.{}", address.host, address.port);
        return Ok((Box::new(UnixStream::connect(path).await.map_err(connection_error)?), ChannelBinding::none()));
    }
    let mut stream = address.connect_tcp().await.map_err(connection_error)?;
    if tls.ssl_mode() == SslMode::Disable {
        return Ok((Box::new(stream), ChannelBinding::none()));
    }
    let mut request = BytesMut::new();
    frontend::ssl_request(&mut request);
    stream.write_all(&request).await.map_err(connection_error)?;
    match stream.read_u8().await.map_err(connection_error)? {
        b'S' => {
            let mut connector = tls.connector().map_err(connection_error)?;
            let Ok(tls) = MakeTlsConnect::<TcpStream>::make_tls_connect(&mut connector, &address.host);
            let stream = tls.connect(stream).await.map_err(connection_error)?;
            let binding = stream.channel_binding();
            Ok((Box::new(stream), binding))
        }
        b'N' if tls.ssl_mode() == SslMode::Prefer => Ok((Box::new(stream), ChannelBinding::none())),
        _ => Err(connection_error("the server does not offer TLS")),
    }
}

/// Asks a server to cancel the running statement of a session, and waits until it has read the request. The protocol
/// does not report whether that worked.
pub(crate) async fn send_cancel_request(address: &Address, tls: &TlsConfig, (pid, secret): (i32, i32)) {
    let Ok((mut stream, _)) = open_stream(address, tls).await else { return };
    let mut request = BytesMut::new();
    frontend::cancel_request(pid, secret, &mut request);
    if stream.write_all(&request).await.is_ok() && stream.flush().await.is_ok() {
        let _ = stream.read_u8().await;
    }
}
