//! Tests which TLS connections are accepted and rejected, and the errors that the operator sees.

use std::os::unix::fs::PermissionsExt;

use rcgen::KeyPair;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::authority::{CA_KEY, create_ca, issue_certificate, sign};
use super::*;

const DAYS: u32 = 30;

/// Creates a directory with one CA for each name.
fn create_authorities(names: &[&str]) -> tempfile::TempDir {
    let folder = tempfile::tempdir().expect("a directory");
    for name in names {
        create_ca(&folder.path().join(name), DAYS).expect("made");
    }
    folder
}

/// Issues a certificate for a dnode at `host`, and returns its directory.
fn issue_for_dnode(top: &Path, authority: &str, folder: &str, host: &str) -> PathBuf {
    let folder = top.join(folder);
    issue_certificate(&top.join(authority), &[host.to_owned()], DAYS, &folder, false).expect("made");
    folder
}

/// Connects one dnode to another, and returns the result on each side.
async fn handshake(caller: &PeerTls, called: &PeerTls) -> (Result<(), String>, Result<(), String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let endpoint = listener.local_addr().expect("bound").to_string();
    let accept = async {
        let (stream, _) = listener.accept().await.expect("somebody calls");
        let mut stream = called.accept(stream).await.map_err(|fault| fault.to_string())?;
        stream.write_all(b"x").await.expect("written");
        stream.shutdown().await.map_err(|fault| fault.to_string())
    };
    let connect = async {
        let stream = TcpStream::connect(&endpoint).await.map_err(|fault| fault.to_string())?;
        let mut stream = caller.connect(&endpoint, stream).await.map_err(|fault| fault.to_string())?;
        stream.read_u8().await.map(|_| ()).map_err(|fault| describe_failure(&fault))
    };
    tokio::join!(connect, accept)
}

fn open(folder: &Path, host: &str) -> Arc<PeerTls> {
    PeerTls::open(folder, &format!("{host}:6030")).expect("of use")
}

#[tokio::test]
async fn only_dnodes_of_same_ca_connect() {
    let top = create_authorities(&["ca", "other"]);
    let one = open(&issue_for_dnode(top.path(), "ca", "one", "127.0.0.1"), "127.0.0.1");
    let two = open(&issue_for_dnode(top.path(), "ca", "two", "db2.example.org"), "db2.example.org");
    let stranger = open(&issue_for_dnode(top.path(), "other", "stranger", "127.0.0.1"), "127.0.0.1");
    assert_eq!(handshake(&two, &one).await, (Ok(()), Ok(())));

    // The server's certificate must be valid for the requested host.
    let (caller, called) = handshake(&one, &two).await;
    let said = caller.unwrap_err();
    assert!(said.contains("not valid for name \"127.0.0.1\"") && said.contains("db2.example.org"), "{said}");
    assert_eq!(called.unwrap_err(), "the peer rejected the handshake: BadCertificate");

    let (caller, called) = handshake(&one, &stranger).await;
    assert_eq!(caller.unwrap_err(), "the certificate is signed by an untrusted authority");
    assert_eq!(called.unwrap_err(), "the peer rejected the handshake: UnknownCA");
}

#[tokio::test]
async fn server_verifies_client_certificate() {
    let top = create_authorities(&["ca"]);
    let folder = issue_for_dnode(top.path(), "ca", "one", "127.0.0.1");
    let called = open(&folder, "127.0.0.1");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let endpoint = listener.local_addr().expect("bound");
    let answer = async || {
        let (stream, _) = listener.accept().await.expect("somebody calls");
        called.accept(stream).await.map(|_| ()).unwrap_err().to_string()
    };

    // Without TLS.
    let plain = async {
        let mut stream = TcpStream::connect(endpoint).await.expect("connected");
        stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.expect("written");
        let _ = stream.read_to_end(&mut Vec::new()).await;
    };
    assert_eq!(tokio::join!(answer(), plain).0, "the peer does not use TLS");

    // With TLS: no certificate, a certificate from another CA, and an expired certificate.
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_file_iter(folder.join(CA_CERTIFICATE)).expect("read") {
        roots.add(certificate.expect("a certificate")).expect("an authority");
    }
    let hosts = ["127.0.0.1".to_owned()];
    let ours = std::fs::read_to_string(top.path().join("ca").join(CA_KEY)).expect("read");
    let now = std::time::SystemTime::now();
    let hour = Duration::from_secs(3600);
    let day = Duration::from_secs(24 * 3600);
    let other = sign(KeyPair::generate().expect("a key"), &hosts, (now - hour, now + hour)).expect("signed");
    let ended = sign(KeyPair::from_pem(&ours).expect("a key"), &hosts, (now - 2 * day, now - day)).expect("signed");
    for (shown, expected) in [
        (None, "the peer presented no certificate"),
        (Some(other), "the certificate is signed by an untrusted authority"),
        (Some(ended), "the certificate has expired"),
    ] {
        let config = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let config = config.expect("versions").with_root_certificates(roots.clone());
        let config = match shown {
            None => config.with_no_client_auth(),
            Some((key, certificate)) => {
                let chain = parse_certificates(Path::new("x"), certificate.as_bytes()).expect("a certificate");
                config
                    .with_client_auth_cert(chain, parse_private_key(Path::new("x"), key.as_bytes()).expect("a key"))
                    .expect("fit")
            }
        };
        let call = async {
            let stream = TcpStream::connect(endpoint).await.expect("connected");
            let connector = TlsConnector::from(Arc::new(config));
            // The client completes its handshake before the server has checked it, and learns of the rejection at its
            // first read.
            if let Ok(mut stream) =
                connector.connect(endpoint_server_name("127.0.0.1:1").expect("a name"), stream).await
            {
                assert!(stream.read_u8().await.is_err(), "it was let in");
            }
        };
        let said = tokio::join!(answer(), call).0;
        assert!(said.contains(expected), "{said}");
    }
}

#[tokio::test]
async fn new_certificates_are_reloaded() {
    let top = create_authorities(&["old", "new"]);
    let hosts = ["127.0.0.1".to_owned()];
    let folders = ["one", "two"].map(|name| issue_for_dnode(top.path(), "old", name, "127.0.0.1"));
    let [one, two] = [0, 1].map(|at| open(&folders[at], "127.0.0.1"));
    assert_eq!(handshake(&one, &two).await, (Ok(()), Ok(())));

    // Rotate the CA: first trust the new one, then present certificates from it, and finally remove the old one.
    let new = std::fs::read_to_string(top.path().join("new").join(CA_CERTIFICATE)).expect("read");
    for folder in &folders {
        let trusted = folder.join(CA_CERTIFICATE);
        let both = std::fs::read_to_string(&trusted).expect("read") + &new;
        std::fs::write(&trusted, both).expect("written");
    }
    let look = || tokio::time::sleep(reload::RELOAD_INTERVAL);
    look().await;
    let authority = top.path().join("new");
    for folder in &folders {
        assert_eq!(handshake(&one, &two).await, (Ok(()), Ok(())));
        assert_eq!(handshake(&two, &one).await, (Ok(()), Ok(())));
        issue_certificate(&authority, &hosts, DAYS, folder, true).expect("renewed");
        look().await;
    }
    std::fs::write(folders[0].join(CA_CERTIFICATE), &new).expect("written");
    look().await;
    assert_eq!(handshake(&one, &two).await, (Ok(()), Ok(())));
    assert_eq!(handshake(&two, &one).await, (Ok(()), Ok(())));

    // An invalid certificate file is ignored.
    std::fs::write(folders[0].join(CERTIFICATE), "half a").expect("written");
    look().await;
    assert_eq!(handshake(&one, &two).await, (Ok(()), Ok(())));
}

#[test]
fn existing_files_are_kept_and_keys_are_private() {
    let top = create_authorities(&["ca", "other"]);
    let ca = top.path().join("ca");
    assert_eq!(create_ca(&ca, DAYS).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
    let folder = issue_for_dnode(top.path(), "ca", "one", "::1");
    let hosts = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
    let again = issue_certificate(&ca, &hosts(&["::1"]), DAYS, &folder, false);
    assert_eq!(again.unwrap_err().kind(), io::ErrorKind::AlreadyExists);
    for key in [ca.join(CA_KEY), folder.join(KEY)] {
        assert_eq!(std::fs::metadata(key).expect("there").permissions().mode() & 0o777, 0o600);
    }

    let named = PeerTls::open(&folder, "db1:6030").map(|_| ()).unwrap_err().to_string();
    assert!(named.contains("tls.crt: ") && named.contains("not valid for name \"db1\""), "{named}");
    let wrong = issue_certificate(&ca, &hosts(&["db1", "db1:6030"]), DAYS, &folder, true).unwrap_err().to_string();
    assert_eq!(wrong, "\"db1:6030\" is not a valid host name or IP address");
    std::fs::copy(top.path().join("other").join(CA_KEY), ca.join(CA_KEY)).expect("copied");
    let mixed = issue_certificate(&ca, &hosts(&["db1"]), DAYS, &folder, true).unwrap_err().to_string();
    assert_eq!(mixed, "tls.crt: the certificate is signed by an untrusted authority");
    assert!(PeerTls::open(&folder, "[::1]:6030").is_ok(), "nothing was replaced");
}
