//! Tests retention while another session creates or refreshes a continuous aggregate.

use tests::fixtures::statements::{run, run_each, wait_for_row};
use tests::{column, sqlstate, start_connected, wait_until};
use tokio_postgres::Client;

const SETUP: &str = "CREATE TABLE h (time timestamptz, v int) WITH (tsdb.hypertable, tsdb.chunk_interval = '1 day');
    INSERT INTO h SELECT timestamptz '2020-01-01' + i * interval '1 day', 1 FROM generate_series(0, 19) i";
const DROP: &str = "SELECT drop_chunks('h', timestamptz '2020-01-08')";
const CREATE: &str = "CREATE MATERIALIZED VIEW days WITH (timescaledb.continuous) AS
    SELECT time_bucket('1 day', time), sum(v) FROM h GROUP BY 1";

async fn check_buckets(client: &Client, count: &str) {
    assert_eq!(column(client, "SELECT count(*) FROM days").await, [count]);
    run(client, "CALL refresh_continuous_aggregate('days', NULL, NULL)").await;
    assert_eq!(column(client, "SELECT count(*) FROM days").await, [count]);
}

#[tokio::test]
async fn new_aggregate_waits_for_uncommitted_retention() {
    let (server, first) = start_connected().await;
    let second = server.connect("postgres").await;
    run_each(&first, &format!("{SETUP}; BEGIN; {DROP}")).await;
    run(&second, "SET lock_timeout = 50").await;
    for data in ["", "WITH NO DATA"] {
        assert_eq!(sqlstate(&second, &format!("{CREATE} {data}")).await, "55P03");
    }
    run(&second, "RESET lock_timeout").await;
    let commit = async {
        wait_for_row(&first, "SHOW ALERTS", " holds").await;
        run_each(&first, &format!("{DROP}; COMMIT")).await;
    };
    tokio::join!(run(&second, CREATE), commit);
    check_buckets(&second, "13").await;
}

#[tokio::test]
async fn retention_waits_for_an_uncommitted_aggregate() {
    let check = async |retention: &str| {
        let (server, first) = start_connected().await;
        let second = server.connect("postgres").await;
        run_each(&first, &format!("{SETUP}; BEGIN; {CREATE}")).await;
        let commit = async {
            wait_for_row(&first, "SHOW ALERTS", " holds").await;
            run(&first, "COMMIT").await;
        };
        tokio::join!(run(&second, retention), commit);
        wait_until("rows are deleted", async || column(&second, "SELECT count(*) < 14 FROM h").await == ["t"]).await;
        check_buckets(&second, "20").await;
    };
    tokio::join!(check(DROP), check("SELECT add_retention_policy('h', interval '1 day')"));
}

#[tokio::test]
async fn refresh_waits_for_retention_that_has_not_locked_its_aggregate() {
    let (server, first) = start_connected().await;
    let second = server.connect("postgres").await;
    let drop = "SELECT drop_chunks('h', newer_than => timestamptz '2020-01-14')";
    run_each(&first, &format!("{SETUP}; {CREATE} WITH NO DATA; BEGIN; {drop}")).await;
    run(&second, "SET lock_timeout = 50").await;
    assert_eq!(sqlstate(&second, "CALL refresh_continuous_aggregate('days', NULL, NULL)").await, "55P03");
}

#[tokio::test]
async fn new_aggregate_omits_the_rows_that_were_dropped_after_its_snapshot() {
    let (server, first) = start_connected().await;
    let second = server.connect("postgres").await;
    run_each(&first, &format!("{SETUP}; BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1 FROM pg_class")).await;
    run(&second, DROP).await;
    run_each(&first, &format!("{CREATE}; COMMIT")).await;
    check_buckets(&second, "13").await;
}
