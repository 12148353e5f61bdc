//! TLS for connections between dnodes ([`PeerTls`]) and from clients ([`ServerTls`]).
//!
//! Dnodes authenticate each other with certificates from the cluster's own certificate authority (CA), which
//! [`authority`] creates. Keys and certificates are files, and are reloaded without a restart when they change. Start
//! reading at [`PeerTls::open`].

pub mod authority;
pub mod outbound;
mod reload;
#[cfg(test)]
mod tests;

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::client::{Resumption, WebPkiServerVerifier};
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{self, CertificateError, ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector, client};

use reload::Reloadable;

pub use tokio_rustls::server::TlsStream;

/// The file in a dnode's TLS directory with the CA certificates that the dnode trusts.
pub const CA_CERTIFICATE: &str = "ca.crt";
/// The file in a dnode's TLS directory with its certificate and any intermediate certificates.
pub const CERTIFICATE: &str = "tls.crt";
/// The file in a dnode's TLS directory with the private key of its certificate.
pub const KEY: &str = "tls.key";

/// The timeout for a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The TLS configuration for connections between dnodes: TLS 1.3, in which both sides present a certificate from the
/// cluster's CA.
pub struct PeerTls {
    state: Reloadable<PeerTlsState>,
}

/// The acceptor and connector that are built from a dnode's certificate files.
struct PeerTlsState {
    acceptor: TlsAcceptor,
    connector: TlsConnector,
}

impl PeerTls {
    /// Loads [`CA_CERTIFICATE`], [`CERTIFICATE`] and [`KEY`] from `folder`. The certificate must be valid for the dnode
    /// at `endpoint` (`host:port`).
    ///
    /// # Errors
    ///
    /// If a file is missing or corrupt, or the certificate is invalid. The message gives the file and the reason.
    pub fn open(folder: &Path, endpoint: &str) -> io::Result<Arc<Self>> {
        let files = [CA_CERTIFICATE, CERTIFICATE, KEY].map(|name| folder.join(name)).to_vec();
        let server_name = endpoint_server_name(endpoint)?;
        let state = Reloadable::open(files, move |files, contents| build_peer_state(files, contents, &server_name))?;
        Ok(Arc::new(Self { state }))
    }

    /// Performs the server side of a handshake. Fails unless the peer presents a certificate from a trusted CA.
    pub(crate) async fn accept(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        with_timeout(HANDSHAKE_TIMEOUT, self.state.current().acceptor.accept(stream)).await
    }

    /// Performs the client side of a handshake. The peer's certificate must be valid for the host of `endpoint`.
    pub(crate) async fn connect(&self, endpoint: &str, stream: TcpStream) -> io::Result<client::TlsStream<TcpStream>> {
        let name = endpoint_server_name(endpoint)?;
        with_timeout(HANDSHAKE_TIMEOUT, self.state.current().connector.connect(name, stream)).await
    }
}

/// The TLS configuration for client connections: TLS 1.2 or 1.3, in which only the server presents a certificate.
pub struct ServerTls {
    state: Reloadable<ServerTlsState>,
}

/// The acceptor that is built from the server's certificate files, and the certificates in PEM format.
struct ServerTlsState {
    acceptor: TlsAcceptor,
    certificates: Arc<[u8]>,
}

impl ServerTls {
    /// Loads a certificate chain in PEM format and its private key. Clients that use ALPN must offer `protocol`.
    ///
    /// # Errors
    ///
    /// If a file is missing or corrupt, or the key does not match the certificate.
    pub fn open(certificate: PathBuf, key: PathBuf, protocol: &'static str) -> io::Result<Self> {
        let files = vec![certificate, key];
        let parts = Reloadable::open(files, move |files, contents| {
            let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
            let builder = builder.map_err(io::Error::other)?.with_no_client_auth();
            let chain = parse_certificates(&files[0], &contents[0])?;
            let config = builder.with_single_cert(chain, parse_private_key(&files[1], &contents[1])?);
            let mut config = config.map_err(|fault| match fault {
                tokio_rustls::rustls::Error::InvalidCertificate(_) => {
                    let remedy =
                        "it must be of version 3: sign it with a subjectAltName, as with openssl x509 -extfile";
                    invalid_file_error(&files[0], format!("{fault}; {remedy}"))
                }
                _ => invalid_file_error(&files[1], fault),
            })?;
            config.alpn_protocols = vec![protocol.as_bytes().to_vec()];
            Ok(ServerTlsState {
                acceptor: TlsAcceptor::from(Arc::new(config)),
                certificates: contents[0].as_slice().into(),
            })
        })?;
        Ok(Self { state: parts })
    }

    /// Performs the server side of a handshake. Also returns the certificates that were presented to the client, in PEM
    /// format.
    ///
    /// # Errors
    ///
    /// If the handshake fails or times out.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<(TlsStream<TcpStream>, Arc<[u8]>)> {
        let parts = self.state.current();
        Ok((with_timeout(HANDSHAKE_TIMEOUT, parts.acceptor.accept(stream)).await?, Arc::clone(&parts.certificates)))
    }
}

fn build_peer_state(
    files: &[PathBuf],
    contents: &[Vec<u8>],
    server_name: &ServerName<'static>,
) -> io::Result<PeerTlsState> {
    let provider = provider();
    let other = io::Error::other::<Box<dyn std::error::Error + Send + Sync>>;
    let mut roots = RootCertStore::empty();
    for authority in parse_certificates(&files[0], &contents[0])? {
        roots.add(authority).map_err(|fault| invalid_file_error(&files[0], fault))?;
    }
    let roots = Arc::new(roots);
    let chain = parse_certificates(&files[1], &contents[1])?;
    let key = parse_private_key(&files[2], &contents[2])?;
    let callers = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider)).build();
    let callers = callers.map_err(|fault| other(fault.into()))?;
    let called = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider)).build();
    let called = called.map_err(|fault| other(fault.into()))?;

    // Verify the certificate as peers will, because a dnode that all peers would reject should not start.
    let refused = |fault| invalid_file_error(&files[1], describe_failure(&io::Error::other(fault)));
    called.verify_server_cert(&chain[0], &chain[1..], server_name, &[], UnixTime::now()).map_err(refused)?;
    callers.verify_client_cert(&chain[0], &chain[1..], UnixTime::now()).map_err(refused)?;

    // Session resumption is disabled, so that every connection checks the current certificates.
    let accept = ServerConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(&[&TLS13]);
    let accept = accept.map_err(io::Error::other)?.with_client_cert_verifier(callers);
    let accept = accept.with_single_cert(chain.clone(), key.clone_key());
    let mut accept = accept.map_err(|fault| invalid_file_error(&files[2], fault))?;
    accept.send_tls13_tickets = 0;
    accept.alpn_protocols = vec![b"h2".to_vec()];
    let connect = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13]);
    let connect = connect.map_err(io::Error::other)?.with_webpki_verifier(called).with_client_auth_cert(chain, key);
    let mut connect = connect.map_err(|fault| invalid_file_error(&files[2], fault))?;
    connect.resumption = Resumption::disabled();
    connect.alpn_protocols = vec![b"h2".to_vec()];
    Ok(PeerTlsState { acceptor: Arc::new(accept).into(), connector: Arc::new(connect).into() })
}

#[expect(deprecated, reason = "ring has no post-quantum algorithms, but the other provider adds a large C build")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn invalid_file_error(file: &Path, fault: impl Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{}: {fault}", file.display()))
}

/// Parses the certificates in a PEM file. Fails if there are none.
fn parse_certificates(file: &Path, pem: &[u8]) -> io::Result<Vec<CertificateDer<'static>>> {
    let certificates = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    let certificates = certificates.map_err(|fault| invalid_file_error(file, fault))?;
    if certificates.is_empty() {
        Err(invalid_file_error(file, "the file contains no certificate"))
    } else {
        Ok(certificates)
    }
}

fn parse_private_key(file: &Path, pem: &[u8]) -> io::Result<PrivateKeyDer<'static>> {
    PrivateKeyDer::from_pem_slice(pem).map_err(|fault| invalid_file_error(file, fault))
}

/// Converts a host name or IP address to the form that certificates use.
fn parse_server_name(host: &str) -> io::Result<ServerName<'static>> {
    let wrong =
        |_| io::Error::new(io::ErrorKind::InvalidInput, format!("{host:?} is not a valid host name or IP address"));
    ServerName::try_from(host.to_owned()).map_err(wrong)
}

/// Returns the host part of `host:port` as a server name.
fn endpoint_server_name(endpoint: &str) -> io::Result<ServerName<'static>> {
    let host = endpoint.rsplit_once(':').map_or(endpoint, |(host, _)| host);
    parse_server_name(host.trim_start_matches('[').trim_end_matches(']'))
}

async fn with_timeout<T>(longest: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late =
        |_| io::Error::new(io::ErrorKind::TimedOut, format!("connection timed out after {} ms", longest.as_millis()));
    tokio::time::timeout(longest, work)
        .await
        .map_err(late)?
        .map_err(|fault| io::Error::new(fault.kind(), describe_failure(&fault)))
}

/// Describes a TLS failure in terms of certificates, for an operator who does not know rustls.
fn describe_failure(fault: &io::Error) -> String {
    let Some(error) = fault.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) else {
        return fault.to_string();
    };
    match error {
        rustls::Error::InvalidMessage(_) => "the peer does not use TLS".to_owned(),
        rustls::Error::NoCertificatesPresented => "the peer presented no certificate".to_owned(),
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "the certificate is signed by an untrusted authority".to_owned()
        }
        // Omit the current time, so that repeated messages are identical.
        rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { .. }) => {
            "the certificate has expired".to_owned()
        }
        rustls::Error::InvalidCertificate(CertificateError::NotValidYetContext { .. }) => {
            "the certificate is not valid yet: check that the clocks are synchronized".to_owned()
        }
        rustls::Error::InvalidCertificate(fault) => fault.to_string(),
        rustls::Error::AlertReceived(alert) => format!("the peer rejected the handshake: {alert:?}"),
        other => other.to_string(),
    }
}
