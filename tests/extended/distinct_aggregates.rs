//! Tests aggregates with DISTINCT whose values exceed the memory of their query, and the files that a spill keeps open.

use tests::fixtures::http::metric;
use tests::fixtures::statements::{query_lines, run};
use tests::{Options, Server, column, wait_until};
use tokio_postgres::Client;

use crate::memory::count_files;

/// Starts a server whose queries have 12 MiB, with a table `hits`. Its 10,000 clients have 320 bytes each.
async fn start_with_hits(rows: usize) -> (Server, Client) {
    let options = Options::default().set("query_memory_bytes=16MiB").set("query_partitions=2");
    let server = Server::start_temporary(&options).await;
    let client = server.connect("postgres").await;
    let table = format!(
        "CREATE TABLE hits AS SELECT g AS id, g / 12000 AS day,
             repeat(md5(n::text), 10) AS client, nullif(g % 1000, 0) AS path
         FROM (SELECT g, g % 10000 AS n FROM generate_series(0, {rows} - 1) g) s"
    );
    run(&client, &table).await;
    (server, client)
}

async fn assert_spills(server: &Server, client: &Client, sql: &str, expected: &[&str]) {
    let before = metric(server, "marigraph_spilled_bytes_total");
    assert_eq!(query_lines(client, sql).await, expected, "{sql}");
    wait_until(sql, async || metric(server, "marigraph_spilled_bytes_total") > before).await;
}

#[tokio::test]
async fn distinct_aggregates_spill_beside_others() {
    let (server, client) = start_with_hits(15_000).await;
    let calls = "count(DISTINCT client), sum(DISTINCT path), count(DISTINCT client) FILTER (WHERE path < 11), count(*)";
    let total = "10000|499500|100|15000";
    let days = ["10000|499500|100|12000", "3000|499500|30|3000"];
    for (sql, expected) in [
        (format!("SELECT {calls} FROM hits"), &[total][..]),
        (format!("SELECT {calls} FROM hits GROUP BY day ORDER BY day"), &days),
        (format!("SELECT {calls} FROM hits GROUP BY ROLLUP (day) ORDER BY day"), &[days[0], days[1], total]),
        // The input counts as sorted by a constant key.
        (format!("SELECT {calls} FROM hits WHERE day = 0 GROUP BY day"), &days[..1]),
        (
            "SELECT count(DISTINCT client), string_agg(id::text, ',' ORDER BY id DESC) FILTER (WHERE id % 7000 = 0)
             FROM hits"
                .to_owned(),
            &["10000|14000,7000,0"],
        ),
    ] {
        assert_spills(&server, &client, &sql, expected).await;
    }

    run(&client, "CREATE SEQUENCE calls").await;
    let volatile = "SELECT count(DISTINCT client), count(DISTINCT nextval('calls')) FROM hits";
    assert_spills(&server, &client, volatile, &["10000|15000"]).await;
    assert_eq!(column(&client, "SELECT currval('calls')").await, ["15000"]);
    wait_until("the files are deleted", async || count_files(&server.data.join("temp")) == 0).await;
}

#[tokio::test]
async fn devices_of_each_hour_are_counted_beyond_memory() {
    let server = Server::start_temporary(&Options::default().set("query_memory_bytes=8MiB")).await;
    let client = server.connect("postgres").await;
    let rows = "SELECT to_timestamp(1800000000 + n / 500 * 3600), md5((n % 500)::text)::uuid, n % 2
                FROM generate_series(0, 119999) n";
    let table = "r (ts timestamptz, device uuid, v float8) WITH (tsdb.hypertable, tsdb.segmentby = 'device')";
    run(&client, &format!("CREATE TABLE {table}")).await;
    run(&client, &format!("INSERT INTO r {rows}")).await;
    let sql = "SELECT count(*), min(devices), max(devices), max(v)
               FROM (SELECT count(DISTINCT device) AS devices, avg(v) AS v FROM r GROUP BY date_trunc('hour', ts)) h";
    assert_spills(&server, &client, sql, &["240|500|500|0.5"]).await;
}

#[tokio::test]
async fn waiting_spill_keeps_no_file_open() {
    let (server, client) = start_with_hits(60_000).await;
    let temp = server.data.join("temp");
    let count_open_files = || {
        let descriptors = std::fs::read_dir(format!("/proc/{}/fd", server.pid())).expect("the server runs");
        descriptors.flatten().flat_map(|entry| entry.path().read_link()).filter(|path| path.starts_with(&temp)).count()
    };
    for query in ["SELECT client FROM hits ORDER BY client", "SELECT client, count(*) FROM hits GROUP BY client, id"] {
        run(&client, &format!("BEGIN; DECLARE c CURSOR FOR {query}; FETCH 1 FROM c")).await;
        wait_until("the reading pauses", async || count_open_files() == 0).await;
        assert!(count_files(&temp) > 1, "{query}");
        run(&client, "COMMIT").await;
    }
}
