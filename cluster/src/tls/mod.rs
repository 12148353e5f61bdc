//! Encrypted connections: of dnodes among each other ([`PeerTls`]), and of clients ([`ServerTls`]).
//!
//! Dnodes show each other certificates of the cluster's own authority, which [`authority`] makes. Keys and certificates are
//! files; whoever replaces them need not restart anything. Start reading at [`PeerTls::open`].

pub mod authority;
pub mod outbound;
mod renewed;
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

use renewed::Renewed;

pub use tokio_rustls::server::TlsStream;

/// In a dnode's folder: the authorities that it trusts.
pub const CA_CERTIFICATE: &str = "ca.crt";
/// In a dnode's folder: its certificate, and those between it and the authority.
pub const CERTIFICATE: &str = "tls.crt";
/// In a dnode's folder: the secret key of its certificate.
pub const KEY: &str = "tls.key";

/// Until a peer that does not take the connection is given up.
const CONNECT_MAX: Duration = Duration::from_millis(500);
/// Until one that does not come to an end with the handshake is.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// Before the end of its certificate by so much a dnode begins to warn.
const WARN_BEFORE: Duration = Duration::from_secs(30 * 24 * 3600);
/// 9999-12-31: no certificate is valid any more.
const END_OF_TIME: Duration = Duration::from_secs(253_402_300_799);

/// How a dnode speaks with others: TLS 1.3, in which both show a certificate of the cluster's authority.
pub struct PeerTls {
    parts: Renewed<PeerParts>,
}

struct PeerParts {
    accept: TlsAcceptor,
    connect: TlsConnector,
    /// When this dnode's certificate ends.
    ends: UnixTime,
}

impl PeerTls {
    /// Reads [`CA_CERTIFICATE`], [`CERTIFICATE`] and [`KEY`] of `folder`. The certificate must be one that others take of the
    /// dnode at `endpoint` (`host:port`).
    ///
    /// # Errors
    ///
    /// If a file is missing, damaged, or the certificate is of no use; the message names file and reason.
    pub fn open(folder: &Path, endpoint: &str) -> io::Result<Arc<Self>> {
        let files = [CA_CERTIFICATE, CERTIFICATE, KEY].map(|name| folder.join(name)).to_vec();
        let own = host(endpoint)?;
        let parts = Renewed::open(files, move |files, contents| peer_parts(files, contents, &own))?;
        let tls = Self { parts };
        tls.warn_of_end();
        Ok(Arc::new(tls))
    }

    /// Answers a handshake. Whoever shows no certificate of the authority gets no further.
    pub(crate) async fn accept(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        within(HANDSHAKE_MAX, self.parts.current().accept.accept(stream)).await
    }

    /// Connects to the dnode at `endpoint`, whose certificate must name that host.
    pub(crate) async fn connect(&self, endpoint: &str) -> io::Result<client::TlsStream<TcpStream>> {
        let name = host(endpoint)?;
        let stream = within(CONNECT_MAX, TcpStream::connect(endpoint)).await?;
        stream.set_nodelay(true)?;
        within(HANDSHAKE_MAX, self.parts.current().connect.connect(name, stream)).await
    }

    /// Tells the operator when this dnode's certificate is about to end: then no other dnode takes it.
    pub(crate) fn warn_of_end(&self) {
        let left = self.parts.current().ends.as_secs().saturating_sub(UnixTime::now().as_secs());
        if left < WARN_BEFORE.as_secs() {
            let days = left / (24 * 3600);
            tracing::warn!(days, "the certificate for other dnodes ends soon: `marigraph cert dnode` renews it");
        }
    }
}

/// How a server speaks with clients: TLS 1.2 or 1.3, in which the server shows a certificate.
pub struct ServerTls {
    parts: Renewed<ServerParts>,
}

struct ServerParts {
    accept: TlsAcceptor,
    certificates: Arc<[u8]>,
}

impl ServerTls {
    /// Reads a certificate (PEM, with those between it and its authority) and its key. Clients that name a protocol inside
    /// TLS must name `protocol`.
    ///
    /// # Errors
    ///
    /// If a file is missing or damaged, or the two do not belong together.
    pub fn open(certificate: PathBuf, key: PathBuf, protocol: &'static str) -> io::Result<Self> {
        let files = vec![certificate, key];
        let parts = Renewed::open(files, move |files, contents| {
            let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
            let builder = builder.map_err(io::Error::other)?.with_no_client_auth();
            let chain = certificates(&files[0], &contents[0])?;
            let config = builder.with_single_cert(chain, secret(&files[1], &contents[1])?);
            let mut config = config.map_err(|fault| damaged(&files[1], fault))?;
            config.alpn_protocols = vec![protocol.as_bytes().to_vec()];
            Ok(ServerParts { accept: TlsAcceptor::from(Arc::new(config)), certificates: contents[0].as_slice().into() })
        })?;
        Ok(Self { parts })
    }

    /// Answers a handshake; also gives the certificates (PEM) that the client was shown.
    ///
    /// # Errors
    ///
    /// Why there was none.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<(TlsStream<TcpStream>, Arc<[u8]>)> {
        let parts = self.parts.current();
        Ok((within(HANDSHAKE_MAX, parts.accept.accept(stream)).await?, Arc::clone(&parts.certificates)))
    }
}

fn peer_parts(files: &[PathBuf], contents: &[Vec<u8>], own: &ServerName<'static>) -> io::Result<PeerParts> {
    let (provider, other) = (provider(), io::Error::other::<Box<dyn std::error::Error + Send + Sync>>);
    let mut roots = RootCertStore::empty();
    for authority in certificates(&files[0], &contents[0])? {
        roots.add(authority).map_err(|fault| damaged(&files[0], fault))?;
    }
    let roots = Arc::new(roots);
    let (chain, key) = (certificates(&files[1], &contents[1])?, secret(&files[2], &contents[2])?);
    let callers = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider)).build();
    let callers = callers.map_err(|fault| other(fault.into()))?;
    let called = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider)).build();
    let called = called.map_err(|fault| other(fault.into()))?;

    // As others will look at it: a dnode that nobody takes had better not start.
    let refused = |fault| damaged(&files[1], why(&io::Error::other(fault)));
    called.verify_server_cert(&chain[0], &chain[1..], own, &[], UnixTime::now()).map_err(refused)?;
    callers.verify_client_cert(&chain[0], &chain[1..], UnixTime::now()).map_err(refused)?;
    // When it ends is said of a certificate that has ended.
    let at_last = UnixTime::since_unix_epoch(END_OF_TIME);
    let ends = match called.verify_server_cert(&chain[0], &chain[1..], own, &[], at_last) {
        Err(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => not_after,
        _ => at_last,
    };

    // Sessions are not resumed: each connection looks at the certificates as they are then.
    let accept = ServerConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(&[&TLS13]);
    let accept = accept.map_err(io::Error::other)?.with_client_cert_verifier(callers);
    let accept = accept.with_single_cert(chain.clone(), key.clone_key());
    let mut accept = accept.map_err(|fault| damaged(&files[2], fault))?;
    accept.send_tls13_tickets = 0;
    accept.alpn_protocols = vec![b"h2".to_vec()];
    let connect = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13]);
    let connect = connect.map_err(io::Error::other)?.with_webpki_verifier(called).with_client_auth_cert(chain, key);
    let mut connect = connect.map_err(|fault| damaged(&files[2], fault))?;
    connect.resumption = Resumption::disabled();
    connect.alpn_protocols = vec![b"h2".to_vec()];
    Ok(PeerParts { accept: Arc::new(accept).into(), connect: Arc::new(connect).into(), ends })
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn damaged(file: &Path, fault: impl Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{}: {fault}", file.display()))
}

/// At least one certificate.
fn certificates(file: &Path, pem: &[u8]) -> io::Result<Vec<CertificateDer<'static>>> {
    let all = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    let all = all.map_err(|fault| damaged(file, fault))?;
    if all.is_empty() { Err(damaged(file, "there is no certificate in it")) } else { Ok(all) }
}

fn secret(file: &Path, pem: &[u8]) -> io::Result<PrivateKeyDer<'static>> {
    PrivateKeyDer::from_pem_slice(pem).map_err(|fault| damaged(file, fault))
}

/// A host as certificates name it.
fn name(host: &str) -> io::Result<ServerName<'static>> {
    let wrong =
        |_| io::Error::new(io::ErrorKind::InvalidInput, format!("{host:?} is neither a host's name nor its address"));
    ServerName::try_from(host.to_owned()).map_err(wrong)
}

/// The host of `host:port`.
fn host(endpoint: &str) -> io::Result<ServerName<'static>> {
    let host = endpoint.rsplit_once(':').map_or(endpoint, |(host, _)| host);
    name(host.trim_start_matches('[').trim_end_matches(']'))
}

async fn within<T>(longest: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no connection within {} ms", longest.as_millis()));
    tokio::time::timeout(longest, work).await.map_err(late)?.map_err(|fault| io::Error::new(fault.kind(), why(&fault)))
}

/// Why a connection was not made, for an operator who knows certificates and not this library.
fn why(fault: &io::Error) -> String {
    let Some(error) = fault.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) else {
        return fault.to_string();
    };
    match error {
        rustls::Error::InvalidMessage(_) => "it does not speak TLS".to_owned(),
        rustls::Error::NoCertificatesPresented => "it shows no certificate".to_owned(),
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "the certificate is of another authority".to_owned()
        }
        // Said without the time, so that it stays the same.
        rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { .. }) => {
            "the certificate has ended".to_owned()
        }
        rustls::Error::InvalidCertificate(CertificateError::NotValidYetContext { .. }) => {
            "the certificate is not valid yet: do the clocks agree?".to_owned()
        }
        rustls::Error::InvalidCertificate(fault) => fault.to_string(),
        rustls::Error::AlertReceived(alert) => format!("the other side refuses: {alert:?}"),
        other => other.to_string(),
    }
}
