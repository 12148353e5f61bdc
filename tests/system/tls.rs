//! Tests TLS: certificates created as the manual describes, dnodes that refuse peers without one, and psql with and
//! without TLS.

use std::path::Path;
use std::process::Command;

use tests::{Options, Server, binary, column, eventually, free_port};

/// Runs `marigraph cert …` and returns its output, or its error message.
fn run_cert_command(folder: &Path, words: &str) -> Result<String, String> {
    let output = Command::new(binary()).current_dir(folder).arg("cert").args(words.split(' ')).output();
    let output = output.expect("the server's binary can be run");
    let told = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(told(&output.stdout)) } else { Err(told(&output.stderr)) }
}

/// Runs a query with psql and returns its output, or its error message.
fn psql(server: &Server, how: &str, query: &str) -> Result<String, String> {
    let to = format!("port={} dbname=postgres {how}", server.port);
    let output = Command::new("psql").env("PGPASSWORD", "Long-secret1").args(["-XAt", "-d", &to, "-c", query]).output();
    let output = output.expect("psql can be run");
    let told = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(told(&output.stdout)) } else { Err(told(&output.stderr)) }
}

#[tokio::test]
async fn psql_connects_according_to_sslmode() {
    let folder = tempfile::tempdir().expect("a directory");
    let top = folder.path();
    run_cert_command(top, "ca --out ca").expect("made");
    run_cert_command(top, "ca --out other").expect("made");
    let told = run_cert_command(top, "dnode --ca ca --host localhost --out one").expect("made");
    assert!(told.contains("one/tls.crt and tls.key are valid for localhost"), "{told}");
    let again = run_cert_command(top, "dnode --ca ca --host localhost --out one").unwrap_err();
    assert!(again.contains("one/tls.key already exists: use --renew to replace it"), "{again}");

    let file = |name: &str| top.join(name).display().to_string();
    let shown = [format!("pg_tls_cert={}", file("one/tls.crt")), format!("pg_tls_key={}", file("one/tls.key"))];
    let mut options = shown.iter().fold(Options::default(), |options, setting| options.set(setting));
    let mut server = Server::start(&top.join("data"), &options).await;
    server.connect("postgres").await.batch_execute("CREATE USER u PASS 'Long-secret1'").await.expect("created");
    let encrypted = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
    let root = |name: &str| format!("host=localhost user=u sslrootcert={}", file(name));
    for (how, expected) in [
        ("host=127.0.0.1 user=root sslmode=disable".to_owned(), "f"),
        ("host=127.0.0.1 user=root sslmode=prefer".to_owned(), "t"),
        ("host=127.0.0.1 user=root sslmode=require".to_owned(), "t"),
        ("host=127.0.0.1 user=u sslmode=disable".to_owned(), "f"),
        (format!("{} sslmode=verify-full", root("ca/ca.crt")), "t"),
        (format!("{} sslmode=verify-full channel_binding=require", root("ca/ca.crt")), "t"),
        (format!("{} sslmode=require ssl_max_protocol_version=TLSv1.2", root("ca/ca.crt")), "t"),
    ] {
        assert_eq!(psql(&server, &how, encrypted).as_deref(), Ok(expected), "{how}");
    }
    // More than one buffer of TLS, in both directions.
    let long = format!(
        "SELECT length(string_agg(repeat('x', 1000), '')), '{}' FROM generate_series(1, 5000)",
        "y".repeat(100_000)
    );
    let answer = psql(&server, "host=127.0.0.1 user=u sslmode=require", &long).expect("answered");
    assert!(answer.starts_with("5000000|yyy") && answer.len() == 100_008, "{} bytes", answer.len());

    let other = psql(&server, &format!("{} sslmode=verify-full", root("other/ca.crt")), encrypted).unwrap_err();
    assert!(other.contains("certificate verify failed"), "{other}");
    let named = format!("{} hostaddr=127.0.0.1 sslmode=verify-full", root("ca/ca.crt").replace("localhost", "db9"));
    let named = psql(&server, &named, encrypted).unwrap_err();
    assert!(named.contains("does not match host name \"db9\""), "{named}");

    server.stop().await;
    options = options.set("pg_tls=required");
    // The test's own connections are not encrypted, so poll with psql instead.
    let server = Server::spawn(&top.join("data"), &options);
    eventually(async || psql(&server, "host=127.0.0.1 user=root sslmode=require", encrypted)).await;
    let plain = psql(&server, "host=127.0.0.1 user=root sslmode=disable", encrypted).unwrap_err();
    assert!(plain.contains("this server accepts only encrypted (TLS) connections"), "{plain}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dnodes_require_peer_certificates() {
    let folder = tempfile::tempdir().expect("a directory");
    let top = folder.path();
    run_cert_command(top, "ca --out ca").expect("made");
    run_cert_command(top, "ca --out other").expect("made");
    for (authority, name) in [("ca", "1"), ("ca", "2"), ("other", "3")] {
        run_cert_command(top, &format!("dnode --ca {authority} --host 127.0.0.1 --out tls{name}")).expect("made");
    }
    let first = free_port();
    let dnode = |number: usize, port: u16| {
        let options = Options::default().dnode(port, (number > 1).then_some(first)).set("join_token=t");
        options.set(&format!("rpc_tls_dir={}", top.join(format!("tls{number}")).display()))
    };
    let one = Server::start(&top.join("1"), &dnode(1, first)).await;
    let two = Server::start(&top.join("2"), &dnode(2, free_port())).await;
    two.connect("postgres").await.batch_execute("CREATE DATABASE d").await.expect("created");
    let dnodes = column(&one.connect("d").await, "SELECT count(*) FROM information_schema.ins_dnodes").await;
    assert_eq!(dnodes, ["2"]);

    // Each side logs why it refuses the other.
    let stranger = Server::spawn(&top.join("3"), &dnode(3, free_port()));
    let plain = Options::default().dnode(free_port(), Some(first)).set("join_token=t");
    let plain = Server::spawn(&top.join("4"), &plain);
    let told = [
        (&one, "UnknownCA"),
        (&one, "the peer does not use TLS"),
        (&stranger, "the certificate is signed by an untrusted authority"),
        (&plain, "waiting to join"),
    ];
    for (server, line) in told {
        server.wait_for_log(line).await;
    }
}
