//! Tests the compactions that start by themselves after deletes and updates.

use tests::fixtures::http::sum_metrics;
use tests::fixtures::statements::{query_lines, run, run_each};
use tests::{Options, Server, ensure, eventually, wait_for};
use tokio_postgres::Client;

/// Returns the size of the sorted files of all vnodes, with rows or metadata.
fn measure_files(server: &Server) -> u64 {
    let list = |folder: std::path::PathBuf| std::fs::read_dir(folder).into_iter().flatten().flatten();
    let files = list(server.data.join("vnode")).flat_map(|vnode| list(vnode.path().join("db")));
    let sorted = files.filter(|file| file.path().extension().is_some_and(|extension| extension == "sst"));
    sorted.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
}

async fn start(options: &Options) -> (Server, Client) {
    let server = Server::start_temporary(options).await;
    run(&server.connect("postgres").await, "CREATE DATABASE d VGROUPS 1 KEEP 36500d").await;
    let client = server.connect("d").await;
    (server, client)
}

/// Fills a new database, and waits until `delete` has shrunk its files to `percent` of their size.
async fn check_space_is_freed(fill: &str, delete: &str, percent: u64) {
    let (server, client) = start(&Options::default()).await;
    run_each(&client, &format!("{fill}; FLUSH DATABASE d")).await;
    let before = measure_files(&server);
    run(&client, delete).await;
    eventually(async || {
        // The server would wait ten seconds for each flush.
        run(&client, "FLUSH DATABASE d").await;
        let after = measure_files(&server);
        ensure(after * 100 < before * percent, || format!("{delete} leaves {after} of {before} bytes"))
    })
    .await;
}

#[tokio::test]
async fn deletes_and_drops_free_space_however_the_rows_are_spread() {
    // One of 20 tables has nearly all rows, and these lie in the first minute of ten hours.
    let fill = "CREATE STABLE m (ts TIMESTAMP, v DOUBLE) TAGS (g INT);
        INSERT INTO m (tbname, g, ts, v)
            SELECT 'large', 0, timestamptz '2026-01-01 00:00+00' + n * interval '1 ms', random()
            FROM generate_series(1, 8000) n;
        INSERT INTO m (tbname, g, ts, v)
            SELECT 't' || n, n, timestamptz '2026-01-01 10:00+00', 0.5 FROM generate_series(1, 19) n";
    for delete in ["DELETE FROM m WHERE ts < '2026-01-01 00:01+00'", "DELETE FROM large", "DROP TABLE large"] {
        check_space_is_freed(fill, delete, 30).await;
    }
}

#[tokio::test]
async fn keys_of_deleted_rows_free_their_space() {
    let fill = "CREATE TABLE t (ts TIMESTAMP, id VARCHAR(64) COMPOSITE KEY, v INT);
        INSERT INTO t SELECT timestamptz '2026-01-01' + n * interval '1 s', md5(n::text) || md5((-n)::text), n
            FROM generate_series(1, 24000) n";
    check_space_is_freed(fill, "DELETE FROM t WHERE v % 2 = 0", 70).await;
}

#[tokio::test]
async fn a_backfill_leaves_the_latest_rows_cheap() {
    let (server, client) = start(&Options::default().set("background_ms=50")).await;
    run_each(
        &client,
        "CREATE TABLE devices AS SELECT n AS id FROM generate_series(0, 3) n;
        CREATE TABLE readings (time timestamptz, device int, value float8, quality int)
            WITH (tsdb.hypertable, tsdb.segmentby = 'device');
        INSERT INTO readings SELECT timestamptz '2026-01-02' + n * interval '1 s', n % 4, random(), 0
            FROM generate_series(1, 32000) n;
        FLUSH DATABASE d",
    )
    .await;
    let latest = "SELECT id, time, value FROM devices LEFT JOIN LATERAL
        (SELECT * FROM readings WHERE device = id ORDER BY time DESC LIMIT 1) newest ON true ORDER BY id";
    let measure = async || {
        let [before] = sum_metrics(&server, ["storage_decoded_values_total"]);
        let rows = query_lines(&client, latest).await;
        (rows, sum_metrics(&server, ["storage_decoded_values_total"])[0] - before)
    };
    let (rows, cost) = measure().await;

    run_each(&client, "UPDATE readings SET quality = 1; FLUSH DATABASE d").await;
    wait_for(&client, "SELECT approximate_row_count('readings')", 32000).await;
    let (rows_after, cost_after) = measure().await;
    assert_eq!(rows_after, rows);
    assert!(cost_after <= 3 * cost, "{cost_after} values are decoded, and {cost} were before the backfill");
}
