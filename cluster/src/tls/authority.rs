//! The cluster's own certificate authority (CA): creates the CA and issues certificates for dnodes.
//!
//! The CA's name in certificates is derived from its key, so `ca.key` alone is enough to sign.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};

use super::{CA_CERTIFICATE, CERTIFICATE, KEY, build_peer_state, invalid_file_error, parse_server_name};

/// The file in a CA's directory with its private key.
pub const CA_KEY: &str = "ca.key";
/// A certificate is backdated by this much, to tolerate clock skew.
const CLOCK_SKEW_MARGIN: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);
/// The lifetime of a self-signed certificate, which nobody renews.
const SELF_SIGNED_DAYS: u32 = 36_500;
/// The file mode for private keys: only the file's owner may read and write them.
const KEY_FILE_MODE: u32 = 0o600;
/// The file mode for certificates: everyone may read them.
const CERTIFICATE_FILE_MODE: u32 = 0o644;

/// The start and end of a certificate's validity period.
type Validity = (SystemTime, SystemTime);

/// Creates a certificate authority in `folder`: the private signing key `ca.key` and the public certificate `ca.crt`.
///
/// # Errors
///
/// `AlreadyExists` if there is already a CA, because replacing it would make it impossible to issue certificates that
/// existing dnodes trust. Otherwise, any I/O error.
pub fn create_ca(folder: &Path, days: u32) -> io::Result<()> {
    let secret = folder.join(CA_KEY);
    let public = folder.join(CA_CERTIFICATE);
    check_files_absent(&[&secret, &public])?;
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(io::Error::other)?;
    let mut params = certificate_params(&ca_name(&key), validity_for_days(days));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let certificate = params.self_signed(&key).map_err(io::Error::other)?;
    fs::create_dir_all(folder)?;
    write_atomically(&secret, &key.serialize_pem(), KEY_FILE_MODE)?;
    write_atomically(&public, &certificate.pem(), CERTIFICATE_FILE_MODE)
}

/// Issues a key and a certificate for a dnode with the names and addresses in `hosts`, and writes them to `folder` for
/// [`super::PeerTls::open`]. Adds the CA to any that the folder's `ca.crt` already trusts. With `renew`, an existing
/// key and certificate are replaced.
///
/// # Errors
///
/// `AlreadyExists` if a key or certificate exists and `renew` is false. Also fails on an invalid host name or an I/O
/// error.
pub fn issue_certificate(authority: &Path, hosts: &[String], days: u32, folder: &Path, renew: bool) -> io::Result<()> {
    let secret = folder.join(KEY);
    let public = folder.join(CERTIFICATE);
    if !renew {
        check_files_absent(&[&secret, &public])?;
    }
    let names = hosts.iter().map(|host| parse_server_name(host)).collect::<io::Result<Vec<_>>>()?;
    let ca_key = authority.join(CA_KEY);
    let ca = read(&authority.join(CA_CERTIFICATE))?;
    let signing = read(&ca_key)?;
    let signing = KeyPair::from_pem(&signing).map_err(|fault| invalid_file_error(&ca_key, fault))?;
    let (key, certificate) = sign(signing, hosts, validity_for_days(days))?;

    // Verify before writing, so that no unusable certificate is left, such as one signed by a key that does not match
    // `ca.crt`.
    let contents = [&ca, &certificate, &key].map(|pem| pem.as_bytes().to_vec());
    for name in &names {
        build_peer_state(&[CA_CERTIFICATE, CERTIFICATE, KEY].map(PathBuf::from), &contents, name)?;
    }

    fs::create_dir_all(folder)?;
    let trusted = folder.join(CA_CERTIFICATE);
    let known = if trusted.exists() { read(&trusted)? } else { String::new() };
    if !known.contains(ca.trim()) {
        write_atomically(&trusted, &(known + &ca), CERTIFICATE_FILE_MODE)?;
    }
    write_atomically(&secret, &key, KEY_FILE_MODE)?;
    write_atomically(&public, &certificate, CERTIFICATE_FILE_MODE)
}

/// Writes a key and a self-signed certificate to `folder`, unless it has them already.
///
/// # Errors
///
/// Any I/O error.
pub fn ensure_self_signed(folder: &Path) -> io::Result<()> {
    let secret = folder.join(KEY);
    let public = folder.join(CERTIFICATE);
    if secret.exists() && public.exists() {
        return Ok(());
    }
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(io::Error::other)?;
    let params = certificate_params("Marigraph", validity_for_days(SELF_SIGNED_DAYS));
    let certificate = params.self_signed(&key).map_err(io::Error::other)?;
    fs::create_dir_all(folder)?;
    write_atomically(&secret, &key.serialize_pem(), KEY_FILE_MODE)?;
    write_atomically(&public, &certificate.pem(), CERTIFICATE_FILE_MODE)
}

/// Generates a key and a certificate that is signed by `authority`. Returns both in PEM format.
pub(super) fn sign(authority: KeyPair, hosts: &[String], valid: Validity) -> io::Result<(String, String)> {
    let first = hosts
        .first()
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "a certificate needs at least one host name"))?;
    let issuer = Issuer::new(certificate_params(&ca_name(&authority), valid), authority);
    let mut params = certificate_params(first, valid);
    params.subject_alt_names = CertificateParams::new(hosts).map_err(io::Error::other)?.subject_alt_names;
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    // A dnode acts as both a TLS server and a TLS client. The same certificate may also be presented to SQL clients.
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(io::Error::other)?;
    let certificate = params.signed_by(&key, &issuer).map_err(io::Error::other)?;
    Ok((key.serialize_pem(), certificate.pem()))
}

/// Returns the name of a CA, which includes part of its key id so that different CAs have different names.
fn ca_name(authority: &KeyPair) -> String {
    let id = CertificateParams::default().key_identifier(authority);
    let id: String = id.iter().take(4).map(|byte| format!("{byte:02x}")).collect();
    format!("Marigraph CA {id}")
}

fn certificate_params(name: &str, (from, until): Validity) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let since = |time: SystemTime| date_time_ymd(1970, 1, 1) + time.duration_since(UNIX_EPOCH).unwrap_or_default();
    (params.not_before, params.not_after) = (since(from), since(until));
    params
}

fn validity_for_days(days: u32) -> Validity {
    let now = SystemTime::now();
    (now - CLOCK_SKEW_MARGIN, now + DAY * days)
}

fn check_files_absent(files: &[&Path]) -> io::Result<()> {
    match files.iter().find(|file| file.exists()) {
        Some(there) => Err(io::Error::new(io::ErrorKind::AlreadyExists, format!("{} already exists", there.display()))),
        None => Ok(()),
    }
}

fn read(file: &Path) -> io::Result<String> {
    fs::read_to_string(file).map_err(|fault| io::Error::new(fault.kind(), format!("{}: {fault}", file.display())))
}

/// Writes a file atomically, because a dnode may be reading it.
fn write_atomically(file: &Path, text: &str, mode: u32) -> io::Result<()> {
    let fresh = file.with_added_extension("new");
    match fs::remove_file(&fresh) {
        Err(fault) if fault.kind() != io::ErrorKind::NotFound => return Err(fault),
        _ => {}
    }
    let mut opened = OpenOptions::new().write(true).create_new(true).mode(mode).open(&fresh)?;
    opened.write_all(text.as_bytes())?;
    opened.sync_all()?;
    fs::rename(&fresh, file)
}
