//! Guards the cost of queries that need few rows, by the number of values that they decode at two sizes.

use tests::fixtures::http::sum_metrics;
use tests::fixtures::selective::Dataset;
use tests::fixtures::site::Site;
use tests::fixtures::statements::run_all;
use tests::raw::RawClient;
use tests::{Options, Server};

/// Returns the number of values that one execution of `sql` decodes.
fn count_once(server: &Server, client: &mut RawClient, sql: &str) -> i64 {
    let [before] = sum_metrics(server, ["storage_decoded_values_total"]);
    run_all(client, sql);
    sum_metrics(server, ["storage_decoded_values_total"])[0] - before
}

/// Returns the number of values that each query decodes, if it needs few rows.
async fn count_decoded_values(dataset: Dataset) -> Vec<(String, i64)> {
    let server = Server::start_temporary(&Options::default().set("query_partitions=2").set("memory=4GiB")).await;
    let mut client = RawClient::connect(server.port, "postgres");
    run_all(&mut client, "CREATE DATABASE d VGROUPS 2 KEEP 36500; USE d; SET aggregate_cache = off");
    for statement in dataset.list_statements(false, "FLUSH DATABASE d") {
        run_all(&mut client, &statement);
    }

    // The first run builds indexes, and a compaction may disturb another.
    let queries = dataset.list_queries().into_iter().filter(|query| query.needs_few_rows);
    queries
        .map(|query| (query.name, (0..3).map(|_| count_once(&server, &mut client, &query.sql)).min().unwrap()))
        .collect()
}

#[tokio::test]
async fn selective_queries_decode_no_more_of_a_longer_history() {
    /// A few blocks more or less depend on where the rows lie.
    const SLACK_VALUES: i64 = 20_000;
    let short = count_decoded_values(Dataset { devices: 50, minutes: 900 }).await;
    let long = count_decoded_values(Dataset { devices: 50, minutes: 4500 }).await;

    let grown: Vec<_> =
        short.iter().zip(&long).filter(|((_, short), (_, long))| *long > 2 * short + SLACK_VALUES).collect();
    assert!(grown.is_empty(), "{grown:#?}");
}

#[tokio::test]
async fn cached_plan_of_a_join_reads_only_the_partners() {
    const ROWS: i64 = 40_000;
    let server = Server::start_temporary(&Options::default()).await;
    let mut client = RawClient::connect(server.port, "postgres");
    let statements = format!(
        "CREATE TABLE customers (id int PRIMARY KEY, email text UNIQUE);
        CREATE TABLE orders (id int PRIMARY KEY, customer int, total int); CREATE INDEX ON orders (customer);
        INSERT INTO customers SELECT n, 'user' || n FROM generate_series(1, 1000) g (n);
        INSERT INTO orders SELECT n, n / 40, n * 7919 % 1009 FROM generate_series(1, {ROWS}) g (n);
        FLUSH DATABASE postgres"
    );
    statements.split(';').for_each(|statement| run_all(&mut client, statement));

    let query =
        "SELECT o.id, total FROM customers c JOIN orders o ON customer = c.id WHERE email = 'user77' ORDER BY 1";
    // The first run builds the indexes.
    run_all(&mut client, query);
    let decoded: Vec<i64> = (0..5).map(|_| count_once(&server, &mut client, query)).collect();
    assert!(decoded.iter().all(|values| *values < ROWS), "{decoded:?}");
}

#[tokio::test]
async fn a_few_deleted_rows_do_not_make_a_filter_decode_all_columns() {
    const ROWS: i64 = 60_000;
    let server = Server::start_temporary(&Options::default()).await;
    let mut client = RawClient::connect(server.port, "postgres");
    run_all(
        &mut client,
        &format!(
            "CREATE TABLE t (id int PRIMARY KEY, a int, b int, c int, d int, e int);
            INSERT INTO t SELECT n, n::bigint * 7919 % {ROWS}, n % 7, n % 11, n % 13, n % 17
            FROM generate_series(1, {ROWS}) g (n)"
        ),
    );
    run_all(&mut client, "FLUSH DATABASE postgres");
    run_all(&mut client, "DELETE FROM t WHERE id % 200 = 0");

    let decoded = count_once(&server, &mut client, "SELECT * FROM t WHERE a = 77");
    assert!(decoded < 3 * ROWS, "{decoded}");
}

#[tokio::test]
async fn few_rows_of_a_cold_history_are_read_without_an_index_or_a_scan() {
    const ROWS: i64 = 120_000;
    let site = Site::new();
    let server = site.start("data", &[]).await;
    let mut client = RawClient::connect(server.port, "postgres");
    // Device 0 fell silent after its first readings.
    let statements = format!(
        "CREATE DATABASE d VGROUPS 1 KEEP 36500 COLD_STORAGE '{url}' COLD_AFTER 10d; USE d;
        CREATE TABLE r (ts timestamptz NOT NULL, device int NOT NULL, serial int, v int);
        SELECT create_hypertable('r', 'ts', chunk_time_interval => interval '10 days');
        ALTER TABLE r SET (timescaledb.compress, timescaledb.compress_segmentby = 'device');
        CREATE INDEX ON r (serial); SELECT add_tiering_policy('r', interval '10 days');
        INSERT INTO r SELECT timestamptz '2020-01-01Z' + n * interval '1 min', n % 5, n, n % 97
            FROM generate_series(1, {ROWS}) g (n) WHERE n % 5 > 0 OR n < 100;
        CREATE TABLE chosen (n int); INSERT INTO chosen VALUES (0), (1), (2); FLUSH DATABASE d; OFFLOAD DATABASE d",
        url = site.url(),
    );
    statements.split(';').for_each(|statement| run_all(&mut client, statement));
    let sizes = client.query("SELECT cold_bytes > 10 * local_bytes FROM information_schema.ins_cold_storage");
    assert!(sizes.iter().any(|line| line == "row t"), "{sizes:?}");

    // An index would be built from a whole column, at the first execution.
    for query in [
        "SELECT r.* FROM chosen c JOIN r ON r.serial = c.n",
        "SELECT * FROM r WHERE serial BETWEEN 500 AND 503",
        "SELECT l.* FROM chosen c, LATERAL (SELECT ts, v FROM r WHERE device = c.n ORDER BY ts DESC LIMIT 2) l",
    ] {
        let decoded = count_once(&server, &mut client, query);
        assert!(decoded < ROWS * 2 / 3, "{query}: {decoded}");
    }
}

#[tokio::test]
async fn short_adjacent_windows_share_one_scan() {
    let server = Server::start_temporary(&Options::default()).await;
    let mut client = RawClient::connect(server.port, "postgres");
    run_all(
        &mut client,
        "CREATE TABLE r (n int, v int); INSERT INTO r SELECT n, n % 97 FROM generate_series(1, 250000) g (n)",
    );
    run_all(&mut client, "FLUSH DATABASE postgres");

    let peaks = "SELECT s, max(v) FROM generate_series(10, 1000, 10) s LEFT JOIN r ON n >= s AND n < s + 10 GROUP BY 1";
    let decoded = count_once(&server, &mut client, peaks);
    assert!(decoded < 50_000, "{decoded}");
}
