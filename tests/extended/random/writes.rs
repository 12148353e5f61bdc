//! Tests that random writes and maintenance leave a hypertable with the rows of an ordinary table in PostgreSQL.

use tests::fixtures::site::Site;
use tests::fixtures::statements::{query_lines, run_each};
use tests::postgres::Postgres;
use tests::{Options, Server};
use tokio_postgres::{Client, SimpleQueryMessage};

const TABLE: &str = "CREATE TABLE h (id int, ts timestamptz, device text, n int, UNIQUE (device, ts))";
const ALL_ROWS: &str = "SELECT * FROM h ORDER BY 1, 2, 3, 4";

/// Returns the rows, the row counts and the SQLSTATEs of some statements.
async fn record(client: &Client, statements: &str) -> Vec<String> {
    let describe = |message| match message {
        SimpleQueryMessage::Row(row) => Some(format!("{:?}", Vec::from_iter((0..row.len()).map(|at| row.get(at))))),
        SimpleQueryMessage::CommandComplete(rows) => Some(rows.to_string()),
        _ => None,
    };
    let mut lines = Vec::new();
    for sql in statements.split(|letter| letter == ';' && !statements.starts_with("DO")) {
        match client.simple_query(sql).await {
            Ok(messages) => lines.extend(messages.into_iter().filter_map(describe)),
            Err(error) => lines.push(format!("{:?}", error.code())),
        }
    }
    lines
}

async fn check_writes(table_options: &str, chunk_bits: u8) {
    let site = Site::new();
    let postgres = Postgres::start().await;
    let options = Options::default().set(&format!("backup_dir={}", site.path("store").display()));
    let options = options.env("FAILPOINTS", &format!("chunks.small=return({chunk_bits})"));
    let mut server = Server::start(&site.path("data"), &options).await;
    let mut ours = server.connect("postgres").await;
    let theirs = postgres.connect().await;
    let setup = format!(
        "CREATE DATABASE d VGROUPS 2; USE d; ALTER DATABASE d COLD_STORAGE '{}';
         {TABLE} WITH (tsdb.hypertable, tsdb.chunk_interval = '1 day' {table_options});
         ALTER TABLE h ALTER ts DROP NOT NULL; SELECT add_tiering_policy('h', interval '1 day')",
        site.url()
    );
    let their_setup = format!("{TABLE}; CREATE TABLE chunks AS SELECT interval '1 day' AS width");
    tokio::join!(run_each(&ours, &setup), run_each(&theirs, &their_setup));
    for seed in super::read_seeds(300) {
        let [step, equivalent, query] = tests::grammar::hypertables::generate(seed);
        if step != equivalent {
            tokio::join!(run_each(&ours, &step), run_each(&theirs, &equivalent));
        } else if !(table_options.contains("sharded") && step.contains("SET device")) {
            assert_eq!(record(&ours, &step).await, record(&theirs, &step).await, "step {seed}: {step}");
        }
        if seed % 40 == 39 {
            let with_ids = "SELECT _rowid, * FROM h ORDER BY 1";
            let before = query_lines(&ours, with_ids).await;
            server.kill();
            server = Server::start(&site.path("data"), &options).await;
            ours = server.connect("d").await;
            assert_eq!(query_lines(&ours, with_ids).await, before, "restart after step {seed}");
        }
        for sql in [ALL_ROWS, &query] {
            assert_eq!(query_lines(&ours, sql).await, query_lines(&theirs, sql).await, "step {seed}: {step}; {sql}");
        }
    }
}

#[tokio::test]
async fn chunks_that_fill_up() {
    check_writes("", 5).await;
}

#[tokio::test]
async fn chunks_in_the_order_of_devices() {
    check_writes(", tsdb.segmentby = 'device'", 24).await;
}

#[tokio::test]
async fn shards() {
    check_writes(", tsdb.segmentby = 'device', placement = 'sharded'", 24).await;
}
