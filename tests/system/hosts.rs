//! Tests replication links and the command line as clients: host lists with a hanging host, `sslmode`, and ports that
//! do not speak PostgreSQL's protocol.

use tests::fixtures::cluster::{host_list, run_cli, start_three_dnodes, with_certificate};
use tests::{Options, Server, eventually, free_port, wait_for};

fn status(server: &str) -> Result<String, String> {
    run_cli(&["replica", "status", "-t", server])
}

#[tokio::test]
async fn links_and_commands_skip_a_host_that_hangs() {
    let folder = tempfile::tempdir().expect("a directory");
    let source = start_three_dnodes(folder.path()).await;
    let sink = Server::start(&folder.path().join("sink"), &Options::default()).await;
    let writer = source[1].connect("postgres").await;
    for sql in
        ["CREATE DATABASE d VGROUPS 1 REPLICA 3", "CREATE TABLE d.t (ts TIMESTAMP, v INT) WITH (kind = 'series')"]
    {
        writer.batch_execute(sql).await.expect(sql);
    }
    writer.batch_execute("INSERT INTO d.t VALUES (now, 1)").await.expect("a row");
    let hosts = host_list(&source);
    let reader = sink.connect("postgres").await;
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
    let folder = tempfile::tempdir().expect("a directory");
    let internal = free_port();
    let server = Server::start(folder.path(), &Options::default().dnode(internal, None)).await;
    let our_address = format!("127.0.0.1:{}", server.port);
    for (port, kind) in [(server.http_port, "speaks HTTP"), (internal, "internal port")] {
        let wrong = format!("127.0.0.1:{port}");
        for complaint in [status(&wrong), run_cli(&["replica", "start", "-f", &wrong, "-t", &our_address])] {
            let complaint = complaint.expect_err("nobody can log in there");
            assert!(["wrong port", kind, &wrong].iter().all(|part| complaint.contains(part)), "{complaint}");
        }
    }
}
