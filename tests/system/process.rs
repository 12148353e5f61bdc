//! Tests starting and stopping: one process per data directory, clear errors with exit code 2, and a clean shutdown on
//! SIGTERM.

use std::net::TcpListener;
use std::process::{Command, Stdio};

use tests::fixtures::http::http_get;
use tests::{
    Options, Server, binary, broken_pipe, free_port, sqlstate, start_connected, wait_for_statement, wait_until,
};

/// Runs a server that is expected to fail at startup, and returns its exit code and stderr.
fn run_failing_server(arguments: &[&str]) -> (Option<i32>, String) {
    let output = Command::new(binary())
        .arg("serve")
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .expect("the server's binary can be run");
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

fn listen_flags() -> [String; 6] {
    let listen = |_| format!("127.0.0.1:{}", free_port());
    let [pg, rpc, http] = [0, 1, 2].map(listen);
    ["--pg-listen".into(), pg, "--rpc-listen".into(), rpc, "--http-listen".into(), http]
}

#[tokio::test]
async fn one_process_per_data_directory() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let _server = Server::start(folder.path(), &Options::default()).await;
    let listens = listen_flags();
    let mut arguments = vec!["--data-dir", folder.path().to_str().expect("a temporary path is UTF-8")];
    arguments.extend(listens.iter().map(String::as_str));
    let (code, said) = run_failing_server(&arguments);
    assert_eq!(code, Some(2), "{said}");
    assert!(said.contains("in use"), "{said}");
}

#[test]
fn a_port_in_use_is_a_clear_error() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let taken = TcpListener::bind("127.0.0.1:0").expect("there is a free port");
    let address = taken.local_addr().expect("a listener has an address").to_string();
    let mut listens = listen_flags();
    listens[1].clone_from(&address);
    let mut arguments = vec!["--data-dir", folder.path().to_str().expect("a temporary path is UTF-8")];
    arguments.extend(listens.iter().map(String::as_str));
    let (code, said) = run_failing_server(&arguments);
    assert_eq!(code, Some(2), "{said}");
    assert!(said.contains(&address), "{said}");
}

#[tokio::test]
async fn server_survives_broken_log_pipe() {
    let unheard = Options { broken_pipes: true, ..Options::default() }.set("log=debug");
    let mut server = Server::start_temporary(&unheard).await;
    let client = server.connect("postgres").await;
    assert_eq!(sqlstate(&client, "SELECT nosuch").await, "42703");
    client.batch_execute("SELECT 1").await.expect("it goes on");
    drop(client);
    assert_eq!(server.stop().await.code(), Some(0));
}

#[tokio::test]
async fn every_metric_is_described() {
    let (server, client) = start_connected().await;
    client
        .batch_execute("CREATE TABLE t (ts TIMESTAMP, v INT) WITH (kind = 'series'); INSERT INTO t VALUES (now, 1)")
        .await
        .expect("a row");
    client.batch_execute("SELECT * FROM t; FLUSH DATABASE postgres").await.expect("flushed");
    assert_eq!(sqlstate(&client, "SELECT nosuch").await, "42703");
    let (_, page) = http_get(&server, "/metrics").expect("the server answers");
    let names: Vec<&str> = page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()).collect();
    let unsaid: Vec<_> = names.iter().filter(|name| !page.contains(&format!("# HELP {name} "))).collect();
    assert!(unsaid.is_empty() && names.len() > 30, "{unsaid:?} of\n{page}");
    for name in ["wal_writes", "marigraph_wal_writes_total"] {
        assert!(names.contains(&name), "{name} is not in\n{page}");
    }
}

#[test]
fn commands_exit_quietly_on_broken_pipe() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let ca = folder.path().join("ca");
    for arguments in [&["config"][..], &["cert", "ca", "--out", ca.to_str().expect("UTF-8")], &["--help"]] {
        let output = Command::new(binary()).args(arguments).stdout(broken_pipe()).output();
        let output = output.expect("the server's binary can be run");
        assert!(output.status.success() && output.stderr.is_empty(), "{arguments:?}: {output:?}");
    }
    assert!(ca.join("ca.crt").exists());
}

#[test]
fn unknown_settings_are_reported_together() {
    let (code, said) = run_failing_server(&["--set", "nosuch=1", "--set", "flush_rows=many"]);
    assert_eq!(code, Some(2), "{said}");
    assert!(said.contains("nosuch") && said.contains("flush_rows"), "{said}");
}

#[tokio::test]
async fn health_and_metrics_endpoints_respond() {
    let server = Server::start_temporary(&Options::default()).await;
    let (status, health) = http_get(&server, "/health").expect("the server answers");
    assert_eq!(status, 200, "{health}");
    let (_, metrics) = http_get(&server, "/metrics").expect("the server answers");
    let told = |line: &str| assert!(metrics.contains(line), "{line} in\n{metrics}");
    told("marigraph_pg_connections ");
    told(r#"marigraph_vnode_role{vgroup="2",database="postgres",role="leader"} 1"#);
    let empty_queue = r#"marigraph_vnode_queue_entries{vgroup="2",database="postgres"} 0"#;
    wait_until(empty_queue, async || http_get(&server, "/metrics").is_ok_and(|page| page.1.contains(empty_queue)))
        .await;
}

#[tokio::test]
async fn sigterm_cancels_statements_and_exits() {
    let (mut server, client) = start_connected().await;
    let sql = "SELECT count(*) FROM generate_series(1, 1000000000) a, generate_series(1, 1000000) b";
    let long = tokio::spawn(async move { sqlstate(&client, sql).await });
    wait_for_statement(&server.connect("postgres").await, sql, 1).await;
    let status = server.stop().await;
    assert_eq!(status.code(), Some(0), "{}", server.log());
    let state = long.await.expect("the statement ends");
    assert!(["57P01", "57014"].contains(&state.as_str()), "{state}");
}

#[tokio::test]
async fn the_service_manager_is_told_when_a_dnode_only_waits_for_others() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("notify");
    let manager = tokio::net::UnixDatagram::bind(&path).unwrap();
    let receive = async || {
        let mut message = [0; 4096];
        let received = tokio::time::timeout(std::time::Duration::from_secs(60), manager.recv(&mut message)).await;
        let length = received.expect("a notification").unwrap();
        String::from_utf8_lossy(&message[..length]).into_owned()
    };

    let first_port = free_port();
    let first_options = Options::default().dnode(first_port, None);
    let options = Options::default().dnode(free_port(), Some(first_port)).env("NOTIFY_SOCKET", path.to_str().unwrap());
    let mut second = Server::spawn(&folder.path().join("2"), &options);
    assert!(receive().await.starts_with("READY=1\nSTATUS=waiting to join"));
    let mut first = Server::start(&folder.path().join("1"), &first_options).await;
    while !receive().await.contains("STATUS=accepting clients") {}

    first.kill();
    second.kill();
    let _second = Server::spawn(&folder.path().join("2"), &options);
    let message = receive().await;
    assert!(message.starts_with("READY=1\nSTATUS=") && message.contains("leader"), "{message}");
}
