//! Tests that cursors and snapshots which clients leave open stay within the memory budget, and remain readable.

use tests::fixtures::http::metric;
use tests::{Options, Server, cells, column, wait_until};
use tokio_postgres::Client;

use crate::memory::count_files;

const SCANS: &str = "marigraph_memory_bytes{part=\"scans\"}";
const MEMTABLE_BYTES: u64 = 6 << 20;

/// Each kind of table, as its definition and the columns that an INSERT names.
const TABLES: [(&str, &str); 4] = [
    ("CREATE TABLE t0 (ts timestamptz, n int, body text)", "ts, n, body"),
    ("CREATE TABLE t1 (ts timestamptz, n int, body text) WITH (kind = 'series')", "ts, n, body"),
    ("CREATE STABLE t2 (ts timestamp, n int, body varchar(200)) TAGS (id int)", "ts, n, body, tbname, id"),
    (
        "CREATE TABLE t3 (ts timestamptz NOT NULL, n int, body text); SELECT create_hypertable('t3', 'ts')",
        "ts, n, body",
    ),
];

async fn start(folder: &std::path::Path, options: Options) -> (Server, Client) {
    let server = Server::start(folder, &options.set("background_ms=100")).await;
    server.connect("postgres").await.batch_execute("CREATE DATABASE d VGROUPS 1 WAL_LEVEL 1").await.unwrap();
    let client = server.connect("d").await;
    (server, client)
}

/// Returns the sorted values of the first column.
async fn read_numbers(client: &Client, sql: &str) -> Vec<u32> {
    let messages = client.simple_query(sql).await.unwrap();
    let mut numbers: Vec<u32> = cells(&messages).map(|row| row[0].unwrap().parse().unwrap()).collect();
    numbers.sort_unstable();
    numbers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_cursors_and_snapshots_move_to_disk_and_keep_their_rows() {
    const ROWS: u32 = 30_000;
    let folder = tempfile::tempdir().unwrap();
    let options = Options::default().set(&format!("memtable_bytes={MEMTABLE_BYTES}")).set("query_batch_rows=1024");
    let (server, writer) = start(folder.path(), options).await;

    let mut readers = Vec::new();
    for (number, (definition, columns)) in TABLES.iter().enumerate() {
        writer.batch_execute(definition).await.unwrap();
        let tags = if columns.contains("tbname") { ", 'c' || g % 7, g % 7" } else { "" };
        let insert = format!(
            "INSERT INTO t{number} ({columns}) SELECT now() - g * interval '1 ms', g, repeat('x', 60) || g{tags} \
             FROM generate_series(1, {ROWS}) g"
        );
        writer.batch_execute(&insert).await.unwrap();

        let reader = server.connect("d").await;
        let open = format!(
            "BEGIN ISOLATION LEVEL REPEATABLE READ; DECLARE unordered CURSOR FOR SELECT n, body FROM t{number}; \
             DECLARE newest CURSOR FOR SELECT n, body FROM t{number} ORDER BY ts DESC"
        );
        reader.batch_execute(&open).await.unwrap();
        let first = read_numbers(&reader, "FETCH 10 FROM unordered").await;
        assert_eq!(read_numbers(&reader, "FETCH 10 FROM newest").await, Vec::from_iter(1..=10));
        readers.push((reader, first));

        // The flushed run has none of the rows that the readers must see.
        writer.batch_execute(&format!("DELETE FROM t{number}")).await.unwrap();
        writer.batch_execute("FLUSH DATABASE d").await.unwrap();
    }

    let temp = folder.path().join("temp");
    wait_until("the readers are within their share", async || {
        count_files(&temp) > 0 && (1.0..=MEMTABLE_BYTES as f64 * 2.0 / 3.0).contains(&metric(&server, SCANS))
    })
    .await;

    for (number, (reader, mut numbers)) in readers.into_iter().enumerate() {
        numbers.extend(read_numbers(&reader, "FETCH ALL FROM unordered").await);
        numbers.sort_unstable();
        assert!(numbers.into_iter().eq(1..=ROWS), "t{number}");
        let newest = reader.simple_query("FETCH ALL FROM newest").await.unwrap();
        assert!(cells(&newest).map(|row| row[0].unwrap().parse::<u32>().unwrap()).eq(11..=ROWS), "t{number}");
        let sum = column(&reader, &format!("SELECT sum(n) FROM t{number}")).await;
        assert_eq!(sum, [(ROWS * (ROWS + 1) / 2).to_string()], "t{number}");
        reader.batch_execute("COMMIT").await.unwrap();
    }
    wait_until("nothing is held", async || count_files(&temp) == 0 && metric(&server, SCANS) == 0.0).await;
}
