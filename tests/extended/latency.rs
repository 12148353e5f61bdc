//! Tests that bound how long a client waits. They depend on the machine's load, so `.config/nextest.toml` runs each of
//! them alone.

use std::io::Read;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use tests::fixtures::cluster::Cluster;
use tests::raw::{RawClient, query};
use tests::{Options, Server, column, sqlstate, start_connected, wait_for, wait_for_statement};
use tokio_postgres::{Client, NoTls};

/// A join that no index can help and that returns its only row at the end, so it does not yield for a long time.
const JOIN: &str = "SELECT count(*) FROM generate_series(1, 300000) a (x) JOIN generate_series(1, 300000) b (y)
                    ON a.x * b.y % 1000003 = 7 AND a.x + b.y < 0";
/// The longest allowed time between a cancel request and the response.
const CANCEL_MAX: Duration = Duration::from_secs(1);
/// The longest allowed time between SIGTERM and the exit.
const SHUTDOWN_MAX: Duration = Duration::from_secs(15);

/// Asserts that `work` takes less than `limit`, and returns its result.
async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> T {
    let start = Instant::now();
    let result = work.await;
    assert!(start.elapsed() < limit, "took {:?}, the limit is {limit:?}", start.elapsed());
    result
}

/// Measures how long `SELECT 1` takes.
async fn measure_latency(client: &Client) -> Duration {
    let began = Instant::now();
    assert_eq!(column(client, "SELECT 1").await, ["1"]);
    began.elapsed()
}

#[tokio::test]
async fn cpu_bound_joins_are_cancellable_and_starve_no_client() {
    let (server, bystander) = start_connected().await;
    let mut joins = Vec::new();
    for _ in 0..16 {
        let client = server.connect("postgres").await;
        let cancel = client.cancel_token();
        let running = tokio::spawn(async move { client.simple_query(JOIN).await.map(|_| ()) });
        joins.push((cancel, running));
    }
    wait_for_statement(&bystander, JOIN, joins.len()).await;
    // Planning is over by then, and the joins keep every query thread busy.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let mut times = Vec::new();
    for _ in 0..20 {
        times.push(measure_latency(&bystander).await);
    }
    times.sort_unstable();
    assert!(times[times.len() / 2] < CANCEL_MAX, "SELECT 1 beside 16 joins takes {times:?}");
    println!("SELECT 1 beside 16 joins: least {:?}, median {:?}, most {:?}", times[0], times[10], times[19]);
    for (cancel, running) in joins {
        assert!(!running.is_finished(), "the join is too short for this test");
        let began = Instant::now();
        cancel.cancel_query(NoTls).await.expect("the request is taken");
        let error = running.await.expect("the client ends").expect_err("it was cancelled");
        assert_eq!(error.code().map(|code| code.code()), Some("57014"), "{error:?}");
        assert!(began.elapsed() < CANCEL_MAX, "cancelled after {:?}", began.elapsed());
    }
    assert!(measure_latency(&bystander).await < CANCEL_MAX);
}

#[tokio::test]
async fn stalled_clients_do_not_block_others() {
    let mut server = Server::start_temporary(&Options::default()).await;
    let port = server.port;
    // One client sends nothing, one stops in the middle of a message, and several never read their results.
    let silent = std::net::TcpStream::connect(("127.0.0.1", port)).expect("the server listens");
    let mut halfway = RawClient::connect(port, "postgres");
    halfway.send(&query("SELECT 1")[..7]);
    let deaf: Vec<RawClient> = (0..8)
        .map(|_| {
            let mut raw = RawClient::connect(port, "postgres");
            raw.send(&query("SELECT repeat('x', 1000) FROM generate_series(1, 10000000)"));
            raw
        })
        .collect();
    tokio::time::sleep(Duration::from_secs(1)).await;
    let memory = server.resident_bytes();
    let client = server.connect("postgres").await;
    for _ in 0..20 {
        let began = Instant::now();
        assert_eq!(column(&client, "SELECT 1").await, ["1"]);
        assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    let grown = server.resident_bytes().saturating_sub(memory);
    assert!(grown < 200 << 20, "rows that nobody reads take {} MiB", grown >> 20);
    drop(client);
    let status = within(SHUTDOWN_MAX, server.stop()).await;
    assert_eq!(status.code(), Some(0), "{}", server.log());
    drop((silent, halfway, deaf));
}

#[tokio::test]
async fn cancel_timeout_and_sigterm_stop_a_statement_promptly() {
    let mut server = Server::start_temporary(&Options::default()).await;
    let client = server.connect("postgres").await;
    let observer = server.connect("postgres").await;
    let long = "SELECT count(*) FROM generate_series(1, 1000000000) a, generate_series(1, 1000000) b";
    let limit = Duration::from_secs(5);
    let cancel = async {
        wait_for_statement(&observer, long, 1).await;
        client.cancel_token().cancel_query(NoTls).await.expect("the request is sent");
    };
    assert_eq!(tokio::join!(within(limit, sqlstate(&client, long)), cancel).0, "57014");

    client.batch_execute("SET statement_timeout = '500ms'").await.expect("a setting");
    assert_eq!(within(limit, sqlstate(&client, long)).await, "57014");

    client.batch_execute("RESET statement_timeout").await.expect("a setting");
    let stop = async {
        wait_for_statement(&observer, long, 1).await;
        assert!(within(SHUTDOWN_MAX, server.stop()).await.success());
    };
    tokio::join!(sqlstate(&client, long), stop);
}

#[tokio::test]
async fn oversized_message_is_refused_promptly() {
    let server = Server::start_temporary(&Options::default()).await;
    let mut client = RawClient::connect(server.port, "postgres");
    let responses = within(Duration::from_secs(5), async { client.exchange(b"Q\x7f\xff\xff\xffSELECT") }).await;
    assert!(responses[0].contains("08P01") && responses[1] == "end", "{responses:?}");
}

#[tokio::test]
async fn catalogs_do_not_wait_for_vgroups_without_a_leader() {
    let mut cluster = Cluster::start(2).await;
    let client = cluster.servers[0].connect("postgres").await;
    client.batch_execute("CREATE DATABASE d VGROUPS 1").await.expect("a database");
    let host = "SELECT dnode_id FROM information_schema.ins_vnodes WHERE db_name = 'd'";
    wait_for(&client, host, 2).await;
    for sql in [
        "USE d",
        "CREATE STABLE meters (ts TIMESTAMP, v INT) TAGS (k INT)",
        "CREATE TABLE d1 USING meters TAGS (1)",
        "CREATE VIEW of_all AS SELECT ts FROM meters",
        "CREATE VIEW of_one AS SELECT ts FROM d1",
    ] {
        client.batch_execute(sql).await.expect(sql);
    }
    cluster.servers[1].kill();
    let listed = "SELECT table_name FROM information_schema.columns WHERE table_name LIKE 'of%' ORDER BY 1";
    assert_eq!(within(Duration::from_secs(3), column(&client, listed)).await, ["of_all"]);
}

#[tokio::test]
async fn silent_clients_do_not_block_logins() {
    let folder = tempfile::tempdir().expect("a folder");
    let options = crate::resource_exhaustion::limit_open_files(Options::default(), folder.path(), 2048);
    let server = Server::start_temporary(&options).await;
    let address = ("127.0.0.1", server.port);
    // Each kind of connection is twice as many as the pre-authentication pool holds.
    let mut silent: Vec<TcpStream> = (0..256).map(|_| TcpStream::connect(address).expect("it listens")).collect();
    let _stalled: Vec<_> = (0..256).map(|_| RawClient::begin_login(server.port, "nobody", "postgres")).collect();
    let began = Instant::now();
    let client = server.connect("postgres").await;
    assert_eq!(column(&client, "SELECT 1").await, ["1"]);
    assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
    // The oldest connection was evicted, and received the reason.
    let mut told = Vec::new();
    silent[0].set_read_timeout(Some(Duration::from_secs(10))).expect("a time can be set");
    silent[0].read_to_end(&mut told).expect("it ends");
    assert!(String::from_utf8_lossy(&told).contains("C53300"), "{told:?}");
    server.wait_for_log("too many are waiting to log in").await;
}
