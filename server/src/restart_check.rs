//! Watches the files that a server loads at its start. It raises alerts for certificates that expire, and for anything
//! that would keep the server from starting again.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use cluster::Node;
use cluster::tls::{CA_CERTIFICATE, CERTIFICATE};
use model::AlertKind;
use pgwire::tokio::tokio_rustls::rustls::pki_types::CertificateDer;
use pgwire::tokio::tokio_rustls::rustls::pki_types::pem::PemObject;
use x509_cert::Certificate;
use x509_cert::der::Decode;

use crate::config::{self, Config, ConfigLayers};
use crate::{http, process};

/// The interval between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

const DAY_S: i64 = 24 * 3600;

/// The time before the expiry of a certificate from which an alert is raised.
const EXPIRY_ALERT_S: i64 = 30 * DAY_S;

/// The sources of this process's configuration.
pub(crate) static CONFIG_LAYERS: OnceLock<ConfigLayers> = OnceLock::new();

/// A file with certificates, and the time at which it stops working.
struct Expiry {
    file: PathBuf,
    date: String,
    unix_s: i64,
}

/// Checks the files of the dnode at `endpoint` periodically. Never returns.
pub(crate) async fn watch_files(node: Arc<Node>, config: Config, endpoint: String) {
    let check = Arc::new(move || {
        report_expiries(&node, &config);
        let obstacle = find_restart_obstacle(&config, &endpoint).err();
        let dnode = node.dnode_id().0;
        node.set_alert(AlertKind::Restart, obstacle.map(|why| format!("dnode {dnode} could not start again: {why}")));
    });
    loop {
        let check = Arc::clone(&check);
        // A panic has been logged, and the next round may succeed.
        let _ = tokio::task::spawn_blocking(move || check()).await;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Loads the configuration and the certificates as a start would.
fn find_restart_obstacle(running: &Config, endpoint: &str) -> Result<(), String> {
    // A pipe cannot be read a second time.
    let is_readable = |file: &PathBuf| file.is_file() || !file.exists();
    let layers = CONFIG_LAYERS.get().filter(|layers| layers.find_file().is_some_and(|file| is_readable(&file)));
    let reloaded = layers.map(config::load).transpose().map_err(|problems| problems.join("; "))?;
    let config = reloaded.as_ref().map_or(running, |(config, _)| config);

    process::load_peer_tls(config, endpoint).map_err(|error| error.to_string())?;
    process::load_client_tls(config).map_err(|error| error.to_string())?;
    http::load_tls(config).map(drop)
}

fn report_expiries(node: &Node, config: &Config) {
    let now_s = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs() as i64);
    let in_peer_folder = |name| (!config.rpc_tls_dir.is_empty()).then(|| Path::new(&config.rpc_tls_dir).join(name));

    // A chain ends with its first certificate to expire. Of several authorities, the older ones are being retired.
    let peer = in_peer_folder(CERTIFICATE).and_then(|file| read_expiries(file).into_iter().next());
    let authority = in_peer_folder(CA_CERTIFICATE).and_then(|file| read_expiries(file).pop());
    let clients =
        [&config.pg_tls_cert, &config.http_tls_cert].map(|file| read_expiries(file.into()).into_iter().next());
    node.set_certificate_expired(peer.as_ref().is_some_and(|expiry| expiry.unix_s < now_s));

    let mut messages = Vec::new();
    for Expiry { file, date, unix_s } in [peer, authority].into_iter().chain(clients).flatten() {
        let file = file.display().to_string();
        if unix_s - now_s < EXPIRY_ALERT_S {
            let verb = if unix_s < now_s { "expired" } else { "expires" };
            messages.push(format!("the certificate {file} {verb} at {date}"));
        }
        metrics::gauge!("marigraph_certificate_expiry_timestamp_seconds", "file" => file).set(unix_s as f64);
    }
    messages.dedup();
    node.set_alert(AlertKind::Certificate, (!messages.is_empty()).then(|| messages.join("; ")));
}

/// Returns the expiry of each certificate in a PEM file, the earliest first. An unreadable file has none.
fn read_expiries(file: PathBuf) -> Vec<Expiry> {
    let read_expiry = |encoded: CertificateDer<'_>| {
        let time = Certificate::from_der(&encoded).ok()?.tbs_certificate().validity().not_after;
        chrono::DateTime::from_timestamp_secs(time.to_unix_duration().as_secs().cast_signed())
    };
    let certificates = CertificateDer::pem_file_iter(&file).into_iter().flatten().map_while(|encoded| encoded.ok());
    let mut times: Vec<_> = certificates.filter_map(read_expiry).collect();
    times.sort_unstable();
    times
        .into_iter()
        .map(|time| Expiry { file: file.clone(), date: time.to_string(), unix_s: time.timestamp() })
        .collect()
}
