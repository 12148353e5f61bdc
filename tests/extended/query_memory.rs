//! Tests that queries with little memory give right answers, and fail only if they cannot spill.

use tempfile::TempDir;
use tests::fixtures::statements::{query_lines, run};
use tests::{Options, Server, column, sqlstate};
use tokio_postgres::Client;

/// Starts a server whose super table `m` has `rows` rows in one vgroup, dealt out to `tables` child tables.
async fn start_with_rows(options: &Options, tables: u32, rows: u32) -> (TempDir, Server, Client) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server = Server::start(folder.path(), options).await;
    let client = server.connect("postgres").await;
    run(&client, "CREATE DATABASE d VGROUPS 1 KEEP 36500; USE d").await;
    run(&client, "CREATE STABLE m (ts TIMESTAMP, v INT, s VARCHAR(32)) TAGS (k INT, site VARCHAR(32))").await;
    let insert = format!(
        "INSERT INTO m (tbname, k, site, ts, v, s) SELECT 't' || k, k, md5(k::text), g::timestamp, g / {tables}, \
         md5(g::text) FROM (SELECT g, g % {tables} AS k FROM generate_series(0, {}) g) q",
        rows - 1
    );
    run(&client, &insert).await;
    (folder, server, client)
}

#[tokio::test]
async fn a_group_that_storage_emits_twice_is_returned_once() {
    let options = Options::default()
        .set("query_partitions=4")
        .set("query_batch_rows=2")
        .env("FAILPOINTS", "aggregate.emit_early=return");
    let (_folder, _server, client) = start_with_rows(&options, 51, 102).await;
    run(&client, "INSERT INTO m (tbname, ts, v) SELECT tbname, ts + 100d, v + 2 FROM m; FLUSH DATABASE d").await;
    let groups = "SELECT count(*), sum(l) FROM (SELECT max(v) l FROM m GROUP BY tbname) q";
    assert_eq!(query_lines(&client, groups).await, ["51|153"]);
}

#[tokio::test]
async fn functions_of_whole_groups_spill() {
    let options = Options::default().set("query_memory_bytes=16MiB");
    let (_folder, _server, client) = start_with_rows(&options, 600, 600_000).await;
    for call in ["percentile(v, 50)", "twa(v)"] {
        let sql = format!("SELECT count(*) FROM (SELECT {call} x FROM m GROUP BY tbname) q WHERE x = 499.5");
        assert_eq!(column(&client, &sql).await, ["600"]);
    }
    let largest = "SELECT count(*) FROM (SELECT s, max(s) OVER (PARTITION BY k) x FROM m) q WHERE s = x";
    assert_eq!(column(&client, largest).await, ["600"]);
}

#[tokio::test]
async fn a_condition_concatenates_many_tags() {
    let (_folder, _server, client) = start_with_rows(&Options::default().set("memory=256MiB"), 5000, 5000).await;
    let sql = format!("SELECT k FROM m WHERE {} = repeat(md5('7'), 18)", ["site"; 18].join(" || "));
    assert_eq!(column(&client, &sql).await, ["7"]);
}

#[tokio::test]
async fn a_nested_loop_join_that_cannot_spill_says_so() {
    let options = Options::default().set("query_memory_bytes=16MiB").set("query_partitions=2");
    let (_folder, _server, client) = start_with_rows(&options, 10, 20_000).await;
    let wide = "(SELECT repeat(s, 64) AS s FROM m GROUP BY m.s)";
    let sql = format!("SELECT count(*) FROM {wide} a JOIN {wide} b ON a.s < b.s");
    assert_eq!(sqlstate(&client, &sql).await, "53200");
}
