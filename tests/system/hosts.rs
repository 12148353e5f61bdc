//! Tests replication links and the command line as clients: host lists with a hanging host, `sslmode`, and ports that
//! do not speak PostgreSQL's protocol.

use std::path::Path;
use std::process::Command;

use tests::{Options, Server, binary, eventually, free_port, wait_for};

/// Runs `run_cli` and returns its output, or its error message.
fn run_cli(words: &[&str]) -> Result<String, String> {
    let output = Command::new(binary()).args(words).output().expect("the binary can be run");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

fn status(server: &str) -> Result<String, String> {
    run_cli(&["replica", "status", "-t", server])
}

/// Creates the certificate authorities `ca` and `other` in `folder`, and returns the options of a server with a
/// certificate from `ca` for 127.0.0.1.
pub(crate) fn with_certificate(folder: &Path) -> Options {
    let path = |name: &str| folder.join(name).display().to_string();
    run_cli(&["cert", "ca", "--out", &path("ca")]).expect("an authority");
    run_cli(&["cert", "ca", "--out", &path("other")]).expect("an authority");
    run_cli(&["cert", "dnode", "--ca", &path("ca"), "--host", "127.0.0.1", "--out", &path("own")])
        .expect("a certificate");
    let certificate = format!("pg_tls_cert={}", path("own/tls.crt"));
    Options::default().set(&certificate).set(&format!("pg_tls_key={}", path("own/tls.key")))
}

/// Starts three dnodes in `folder` and waits until all of them vote.
pub(crate) async fn start_three_dnodes(folder: &Path) -> Vec<Server> {
    let (ports, mut dnodes) = ([free_port(), free_port(), free_port()], Vec::new());
    for (at, port) in ports.into_iter().enumerate() {
        let options = Options::default().dnode(port, (at > 0).then_some(ports[0]));
        dnodes.push(Server::start(&folder.join(at.to_string()), &options).await);
    }
    let client = dnodes[0].connect("postgres").await;
    wait_for(&client, "SELECT count(*) FROM information_schema.ins_dnodes WHERE status = 'ready'", 3).await;
    wait_for(&client, "SELECT count(*) FROM information_schema.ins_mnodes WHERE role IN ('leader', 'follower')", 3)
        .await;
    dnodes
}

/// Returns `host:port,host:port…`.
pub(crate) fn host_list(servers: &[Server]) -> String {
    servers.iter().map(|server| format!("127.0.0.1:{}", server.port)).collect::<Vec<_>>().join(",")
}

#[tokio::test]
async fn links_and_commands_skip_a_host_that_hangs() {
    let folder = tempfile::tempdir().expect("a directory");
    let source = start_three_dnodes(folder.path()).await;
    let sink = Server::start(&folder.path().join("sink"), &Options::default()).await;
    let writer = source[1].connect("postgres").await;
    for sql in ["CREATE DATABASE d VGROUPS 1 REPLICA 3", "CREATE TABLE d.t (ts TIMESTAMP, v INT)"] {
        writer.batch_execute(sql).await.expect(sql);
    }
    writer.batch_execute("INSERT INTO d.t VALUES (now, 1)").await.expect("a row");
    let (hosts, reader) = (host_list(&source), sink.connect("postgres").await);
    reader.batch_execute(&format!("CREATE REPLICA r FROM '{hosts}' DATABASE d")).await.expect("a link");
    wait_for(&reader, "SELECT max(v) FROM d.t", 1).await;

    source[0].signal("STOP");
    status(&hosts).expect("the second host answers");
    eventually(async || {
        let Err(error) = writer.batch_execute("INSERT INTO d.t VALUES (now, 2)").await else { return Ok(()) };
        assert!(matches!(error.code().map(|code| code.code()), Some("57P03" | "40003")), "{error:?}");
        Err(format!("{error:?}"))
    })
    .await;
    wait_for(&reader, "SELECT max(v) FROM d.t", 2).await;
}

#[tokio::test]
async fn sslmode_and_sslrootcert_match_libpq() {
    let folder = tempfile::tempdir().expect("a directory");
    let options = with_certificate(folder.path()).set("pg_tls=required");
    let server = Server::spawn(&folder.path().join("data"), &options);
    let url = |host: &str, mode: &str, authority: &str| {
        let file = folder.path().join(authority).join("ca.crt");
        let root = if authority.is_empty() { String::new() } else { format!("&sslrootcert={}", file.display()) };
        format!("postgresql://root@{host}:{}/postgres?sslmode={mode}{root}", server.port)
    };
    let sink = Server::start(&folder.path().join("sink"), &Options::default()).await;
    eventually(async || {
        status(&url("127.0.0.1", "prefer", "")).inspect_err(|error| {
            assert!(error.contains("refused") || error.contains("starting"), "{error}");
        })
    })
    .await;
    for (host, mode, authority, complaint) in [
        ("127.0.0.1", "require", "", None),
        ("127.0.0.1", "verify-full", "ca", None),
        ("localhost", "verify-ca", "ca", None),
        ("localhost", "verify-full", "ca", Some("not valid for name")),
        ("127.0.0.1", "require", "other", Some("invalid peer certificate")),
        ("127.0.0.1", "verify-full", "", Some("certificate")),
        ("127.0.0.1", "verify-full", "missing", Some("cannot read sslrootcert")),
        ("127.0.0.1", "disable", "", Some("accepts only encrypted")),
    ] {
        match (status(&url(host, mode, authority)), complaint) {
            (Ok(_), None) => {}
            (Err(said), Some(expected)) if said.contains(expected) => {}
            (outcome, _) => panic!("{host} {mode} {authority}: {outcome:?}"),
        }
    }
    let link = format!("CREATE REPLICA r FROM '{}'", url("127.0.0.1", "verify-full", "ca"));
    sink.connect("postgres").await.batch_execute(&link).await.expect("the link logs in");
}

#[tokio::test]
async fn internal_or_http_port_is_reported_as_wrong_port() {
    let (folder, internal) = (tempfile::tempdir().expect("a directory"), free_port());
    let server = Server::start(folder.path(), &Options::default().dnode(internal, None)).await;
    let own = format!("127.0.0.1:{}", server.port);
    for (port, kind) in [(server.http_port, "speaks HTTP"), (internal, "internal port")] {
        let wrong = format!("127.0.0.1:{port}");
        for complaint in [status(&wrong), run_cli(&["replica", "start", "-f", &wrong, "-t", &own])] {
            let complaint = complaint.expect_err("nobody can log in there");
            assert!(["wrong port", kind, &wrong].iter().all(|part| complaint.contains(part)), "{complaint}");
        }
    }
}
