//! Tests LISTEN and NOTIFY on one server, between dnodes and through the proxy.

use tests::fixtures::cluster::{host_list, start_three_dnodes};
use tests::postgres::Postgres;
use tests::raw::{RawClient, statement, sync};
use tests::{Options, Server};

/// Sends 7 MB of notifications, so that the third time overflows a queue.
const FLOOD: &str = "SELECT pg_notify('a', g || repeat('x', 7000)) FROM generate_series(1, 1000) g";

fn listen(server: &Server) -> RawClient {
    let mut client = RawClient::connect(server.port, "postgres");
    assert_eq!(client.query("LISTEN a"), ["complete LISTEN", "ready I"]);
    client
}

fn expect_payload(listener: &mut RawClient, payload: impl std::fmt::Display) {
    assert_eq!(listener.next_response(), Some(format!("notification a {payload}")));
}

fn expect_termination(listener: &mut RawClient, sqlstate: &str) {
    let last = std::iter::from_fn(|| listener.next_response()).last().expect("an error");
    assert!(last.starts_with(&format!("fatal {sqlstate}")), "{last}");
}

#[tokio::test]
async fn commands_follow_transactions_as_in_postgres() {
    let data = tempfile::tempdir().expect("a directory");
    let options = Options::default();
    let (server, postgres) = tokio::join!(Server::start(data.path(), &options), Postgres::start());
    let mut ours = RawClient::connect(server.port, "postgres");
    let mut theirs = RawClient::connect(postgres.port, "postgres");
    for sql in [
        "NOTIFY a, 'before'; LISTEN A; LISTEN a",
        "NOTIFY \"A\"; NOTIFY a",
        "BEGIN; NOTIFY a, '1'; NOTIFY a, '2'; NOTIFY a, '1'",
        "SAVEPOINT s; NOTIFY a, '3'; NOTIFY a, '4'; UNLISTEN *; SAVEPOINT s; RELEASE s; ROLLBACK TO s; NOTIFY a, '4'",
        "COMMIT",
        "BEGIN; NOTIFY a; LISTEN b; ROLLBACK; NOTIFY b",
        "NOTIFY a, 'kept'; COMMIT; NOTIFY a, 'dropped'; SAVEPOINT outside",
        "SELECT pg_notify('a', g::text) FROM generate_series(1, 3) g",
        "SELECT pg_notify('a', NULL)",
        "SELECT pg_notify('a', NULL)",
        "SELECT pg_notify('a', NULL)",
        "SELECT pg_notify('a', 'no row') WHERE false",
        "SELECT pg_notify(NULL, '')",
        "SELECT pg_notify(repeat('a', 64), '')",
        "SELECT pg_notify('a', ''), pg_notify('a', repeat('x', 8000))",
        "LISTEN b; UNLISTEN a; NOTIFY a",
        "SELECT * FROM pg_listening_channels()",
        "DISCARD ALL",
        "NOTIFY b; LISTEN a",
    ] {
        assert_eq!(ours.query(sql), theirs.query(sql), "{sql}");
    }
    let pipeline = [statement("NOTIFY a, 'x'"), statement("SELECT pg_notify('a', 'y')"), sync()].concat();
    assert_eq!(ours.exchange(&pipeline), theirs.exchange(&pipeline));
}

#[tokio::test]
async fn listener_that_falls_behind_is_disconnected() {
    let server = Server::start_temporary(&Options::default()).await;
    let mut listener = listen(&server);
    let mut sender = RawClient::connect(server.port, "postgres");
    assert!(sender.query(&FLOOD.replace("1000", "2000")).concat().contains("error 54000"));
    listener.query("BEGIN");
    for _ in 0..3 {
        sender.query(FLOOD);
    }
    assert_eq!(listener.query("SAVEPOINT s"), ["complete SAVEPOINT", "ready T"]);
    assert!(listener.query("COMMIT").len() > 2000);
    expect_termination(&mut listener, "54000");
}

#[tokio::test]
async fn idle_sessions_of_all_dnodes_are_notified_in_order() {
    let data = tempfile::tempdir().expect("a directory");
    let dnodes = start_three_dnodes(data.path()).await;
    let mut listeners: Vec<_> = dnodes.iter().map(listen).collect();
    let mut senders: Vec<_> = dnodes.iter().map(|dnode| RawClient::connect(dnode.port, "postgres")).collect();
    senders[0].query("CREATE DATABASE other VGROUPS 1");
    RawClient::connect(dnodes[0].port, "other").query("NOTIFY a, 'another database'");
    for number in 0..30 {
        assert_eq!(senders[number % 3].query(&format!("NOTIFY a, '{number}'")), ["complete NOTIFY", "ready I"]);
    }
    for listener in &mut listeners {
        (0..30).for_each(|number| expect_payload(listener, number));
    }
    let mut listener = listeners.swap_remove(2);
    drop(listeners);
    dnodes[2].signal("STOP");
    assert!(senders[0].query("NOTIFY a, 'late'").concat().contains("warning 01000"));
    dnodes[2].signal("CONT");
    senders[0].query("NOTIFY a, 'next'");
    expect_payload(&mut listener, "late");
    expect_payload(&mut listener, "next");
    dnodes[2].signal("STOP");
    for _ in 0..3 {
        senders[0].query(FLOOD);
    }
    dnodes[2].signal("CONT");
    expect_termination(&mut listener, "54000");
}

#[tokio::test]
async fn proxy_relays_notifications_and_ends_listeners_with_their_server() {
    let data = tempfile::tempdir().expect("a directory");
    let mut dnodes = start_three_dnodes(data.path()).await;
    let proxy = Server::start_proxy(&["--primary", &host_list(&dnodes)]).await;
    let mut listener = listen(&proxy);
    let mut former = listen(&proxy);
    listener.query("RESET ALL; BEGIN; UNLISTEN a; ROLLBACK");
    former.query("UNLISTEN *; NOTIFY a, 'relayed'");
    expect_payload(&mut listener, "relayed");
    dnodes[0].kill();
    expect_termination(&mut listener, "57P01");
    assert!(former.query("SELECT 1").contains(&"row 1".to_owned()));
}
