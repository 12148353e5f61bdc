//! TLS settings for connections to a PostgreSQL port, with the checks of libpq's `sslmode`.

use std::io;
use std::path::Path;
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::{invalid_file_error, parse_certificates, provider};

/// Returns a client configuration that trusts the CAs in the file `authorities`. Without that file, it trusts any
/// certificate. With `check_name`, the certificate must also name the host.
///
/// # Errors
///
/// If the file is missing or damaged.
pub fn client_config(authorities: Option<&Path>, check_name: bool) -> io::Result<ClientConfig> {
    let provider = provider();
    let roots = authorities.map(read_roots).transpose()?;
    let verifier = Verifier { roots, check_name, algorithms: provider.signature_verification_algorithms };
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(io::Error::other)?.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    Ok(builder.with_no_client_auth())
}

/// The certificates of a CA file, as trust anchors and as they are.
type Roots = (RootCertStore, Vec<CertificateDer<'static>>);

fn read_roots(file: &Path) -> io::Result<Roots> {
    let pem = std::fs::read(file).map_err(|fault| invalid_file_error(file, fault))?;
    let mut roots = RootCertStore::empty();
    let authorities = parse_certificates(file, &pem)?;
    for authority in &authorities {
        roots.add(authority.clone()).map_err(|fault| invalid_file_error(file, fault))?;
    }
    Ok((roots, authorities))
}

/// A certificate verifier in which the issuer check and the host name check can each be turned off. rustls's own
/// verifier always does both.
#[derive(Debug)]
struct Verifier {
    roots: Option<Roots>,
    check_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = || ParsedCertificate::try_from(certificate);
        if let Some((roots, listed)) = &self.roots {
            match verify_server_cert_signed_by_trust_anchor(&parsed()?, roots, intermediates, now, self.algorithms.all)
            {
                // `openssl req -x509` makes such certificates, and libpq accepts them. The dates are checked before
                // this error.
                Err(error)
                    if error.to_string().contains("CaUsedAsEndEntity")
                        && listed.iter().any(|known| known[..] == certificate[..]) => {}
                outcome => outcome?,
            }
        }
        if self.check_name {
            verify_server_name(&parsed()?, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
