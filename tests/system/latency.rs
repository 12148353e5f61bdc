//! Tests that bound how long a client waits while others load the server. They depend on the machine's load, so `make
//! test` runs them one at a time, after all other tests.

use std::time::{Duration, Instant};

use tests::raw::{RawClient, query};
use tests::{Options, Server, column};
use tokio_postgres::{Client, NoTls};

/// A join that no index can help and that returns its only row at the end, so it does not yield for a long time.
const JOIN: &str = "SELECT count(*) FROM generate_series(1, 300000) a (x) JOIN generate_series(1, 300000) b (y)
                    ON a.x * b.y % 1000003 = 7 AND a.x + b.y < 0";
/// The longest allowed time between a cancel request and the response.
const CANCEL_MAX: Duration = Duration::from_secs(1);

/// Measures how long `SELECT 1` takes.
async fn measure_latency(client: &Client) -> Duration {
    let began = Instant::now();
    assert_eq!(column(client, "SELECT 1").await, ["1"]);
    began.elapsed()
}

#[tokio::test]
async fn cpu_bound_joins_are_cancellable_and_starve_no_client() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let server = Server::start(folder.path(), &Options::default()).await;
    let bystander = server.connect("postgres").await;
    let mut joins = Vec::new();
    for _ in 0..16 {
        let client = server.connect("postgres").await;
        let cancel = client.cancel_token();
        let running = tokio::spawn(async move { client.simple_query(JOIN).await.map(|_| ()) });
        joins.push((cancel, running));
    }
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
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let mut server = Server::start(folder.path(), &Options::default()).await;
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
    let status = server.stop().await;
    assert_eq!(status.code(), Some(0), "{}", server.log());
    drop((silent, halfway, deaf));
}
