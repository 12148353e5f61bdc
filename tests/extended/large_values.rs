//! Tests very large values. An expression that would create one fails before allocating it, and wide rows are processed
//! in small batches.

use std::io::Cursor;

use futures::SinkExt;
use tests::raw::{self, RawClient};
use tests::{MemorySampler, Options, Server, column, sqlstate};

use crate::memory::{rss_limit, splitmix64};

/// The server's `memory` setting.
const BUDGET: u64 = 256 << 20;
/// The number of rows, which together take three times the query memory.
const ROWS: u64 = 3_000;
/// The size of each row in bytes, close to the limit of a VARCHAR.
const WIDTH: usize = 60_000;

async fn start_server(folder: &std::path::Path) -> Server {
    Server::start(folder, &Options::default().set(&format!("memory={BUDGET}"))).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_strings_are_rejected_before_allocation() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let server = start_server(folder.path()).await;
    let client = server.connect("postgres").await;
    let watch = MemorySampler::start(server.pid());
    for (sql, state) in [
        ("SELECT length(repeat('x', 2000000000))", "54000"),
        ("SELECT length(lpad('x', 2000000000))", "54000"),
        ("SELECT length(replace(repeat('x', 1000000), 'x', repeat('y', 5000)))", "54000"),
        ("SELECT length(regexp_replace(repeat('x', 1000000), 'x', repeat('y', 5000), 'g'))", "54000"),
        ("SELECT length(repeat('x', 500000000))", "53200"),
        ("SELECT length(format('%1$s%1$s%1$s%1$s%1$s%1$s', repeat('x', 10000000)))", "53200"),
        ("SELECT array_length(array_repeat(1, 100000000), 1)", "53200"),
    ] {
        assert_eq!(sqlstate(&client, sql).await, state, "{sql}");
    }
    // A batch of the usual number of these rows would take 8 GB.
    let sum = "SELECT sum(length(repeat('x', 100000 + a))) FROM generate_series(1, 2000) AS g(a)";
    assert_eq!(column(&client, sum).await, ["202001000"]);
    let peak = watch.take_peak();
    assert!(peak <= rss_limit(BUDGET), "{} MiB", peak >> 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wide_rows_are_processed_in_small_batches() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let server = start_server(folder.path()).await;
    let client = server.connect("postgres").await;
    client
        .batch_execute("CREATE TABLE w (ts TIMESTAMP, v VARCHAR(60000)) WITH (kind = 'series')")
        .await
        .expect("a table");
    let watch = MemorySampler::start(server.pid());
    let sink = client.copy_in::<_, Cursor<Vec<u8>>>("COPY w (ts, v) FROM STDIN").await.expect("COPY");
    let mut sink = std::pin::pin!(sink);
    for n in 0..ROWS {
        let text = format!("{:016x}", splitmix64(n)).repeat(WIDTH / 16);
        sink.send(Cursor::new(format!("{}\t{text}\n", 1_766_400_000_000 + n).into_bytes())).await.expect("data");
    }
    assert_eq!(sink.finish().await.expect("COPY takes rows of any width"), ROWS);
    assert_eq!(column(&client, "SELECT count(*) FROM w WHERE v LIKE '%nothing%'").await, ["0"]);
    assert_eq!(column(&client, "SELECT sum(length(v)) FROM w").await, [(ROWS * WIDTH as u64).to_string()]);
    let mut unread: Vec<RawClient> = (0..12).map(|_| RawClient::connect(server.port, "postgres")).collect();
    for connection in &mut unread {
        connection.send(&raw::query("SELECT * FROM w"));
    }
    // Other clients are served in the meantime.
    assert_eq!(column(&client, "SELECT count(v) FROM w").await, [ROWS.to_string()]);
    let peak = watch.take_peak();
    assert!(peak <= rss_limit(BUDGET), "{} MiB", peak >> 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_lists_use_little_memory_per_value() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let server = start_server(folder.path()).await;
    let client = server.connect("postgres").await;
    let fill = "CREATE TABLE l (id INT PRIMARY KEY, v TEXT); INSERT INTO l SELECT g, 'v' || g \
        FROM generate_series(1, 1000) AS g";
    client.batch_execute(fill).await.expect("a table");
    let watch = MemorySampler::start(server.pid());
    let numbers = (501..100_501).map(|n| n.to_string()).collect::<Vec<_>>().join(",");
    let texts = (501..10_501).map(|n| format!("'v{n}'")).collect::<Vec<_>>().join(",");
    for condition in [
        format!("id IN ({numbers})"),
        format!("id NOT IN ({numbers})"),
        format!("id = ANY('{{{numbers}}}')"),
        format!("id <> ALL('{{{numbers}}}')"),
        format!("v IN ({texts})"),
        format!("v NOT IN ({texts})"),
    ] {
        let found = column(&client, &format!("SELECT count(*) FROM l WHERE {condition}")).await;
        assert_eq!(found, ["500"], "{}", &condition[..20]);
    }
    assert_eq!(column(&client, &format!("SELECT count(*) FROM l WHERE id NOT IN ({numbers}, NULL)")).await, ["0"]);
    assert_eq!(sqlstate(&client, &format!("SELECT count(*) FROM l WHERE v IN ({numbers})")).await, "42883");
    let peak = watch.take_peak();
    assert!(peak <= rss_limit(BUDGET), "{} MiB", peak >> 20);
}
