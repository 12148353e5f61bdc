//! Tests that a continuous aggregate keeps exactly the buckets from which retention has deleted rows, in any time zone.

use std::collections::BTreeMap;

use tests::fixtures::statements::{query_lines, run_each};
use tests::grammar::random_below;
use tests::{Options, Server};
use tokio_postgres::Client;

/// Their offsets are whole hours, so that each part of a bucket has a row.
const ZONES: [&str; 3] = ["UTC", "Asia/Tokyo", "America/Denver"];

/// Returns the count of each bucket, from a query that selects both.
async fn read_counts(client: &Client, zone: &str, query: &str) -> BTreeMap<String, u64> {
    run_each(client, &format!("SET timezone = '{zone}'")).await;
    let parse_line = |line: &String| {
        let (bucket, count) = line.rsplit_once(['|', ' ']).expect("two columns");
        (bucket.to_owned(), count.parse().expect("a count"))
    };
    query_lines(client, query).await.iter().map(parse_line).collect()
}

async fn check_seed(client: &Client, seed: u64) {
    let mut state = seed;
    let mut pick = |choices: &[&'static str]| choices[random_below(&mut state, choices.len())];
    let time_type = pick(&["timestamptz", "timestamp", "date"]);
    let width = pick(&["1 day", "1 week"]);
    let time = pick(&["ts", "ts", "ts::date"]);
    let [creator_zone, drop_zone, refresh_zone] = [(); 3].map(|()| pick(&ZONES));
    let side = pick(&["older_than", "newer_than"]);
    let interval = pick(&["1 day", "2 days", "7 days"]);
    let day = pick(&["11", "13", "14"]);
    let hour = if time_type == "date" { "" } else { pick(&[" 00:00", " 09:00", " 18:00"]) };

    let rollup = format!("SELECT time_bucket('{width}', {time}) AS bucket, count(*) FROM h GROUP BY 1");
    let creation = format!(
        "SET timezone = '{creator_zone}'; DROP TABLE IF EXISTS h CASCADE;
         CREATE TABLE h (ts {time_type} NOT NULL)
             WITH (tsdb.hypertable, tsdb.partition_column = 'ts', tsdb.chunk_interval = '{interval}');
         INSERT INTO h SELECT generate_series(timestamp '2026-05-01', '2026-05-28', '1 hour');
         CREATE MATERIALIZED VIEW rollup WITH (timescaledb.continuous) AS {rollup}"
    );
    run_each(client, &creation).await;
    let before = read_counts(client, creator_zone, &rollup).await;

    // Every row that remains is doubled, which shows the buckets that a refresh recomputes.
    let change = format!(
        "SET timezone = '{drop_zone}'; SELECT drop_chunks('h', {side} => '2026-05-{day}{hour}');
         INSERT INTO h SELECT * FROM h"
    );
    run_each(client, &change).await;
    let after = read_counts(client, creator_zone, &rollup).await;
    let mut protected = after.clone();
    let has_lost_rows = |(bucket, count): &(String, u64)| after.get(bucket) != Some(&(2 * count));
    protected.extend(before.into_iter().filter(|_| side == "older_than").filter(has_lost_rows));

    for (force, expected) in [(false, protected), (true, after)] {
        let refresh = format!(
            "SET timezone = '{refresh_zone}'; CALL refresh_continuous_aggregate('rollup', NULL, NULL, force => {force})"
        );
        run_each(client, &refresh).await;
        let stored = read_counts(client, creator_zone, "SELECT * FROM rollup").await;
        assert_eq!(stored, expected, "SEED={seed} {creation};\n{change};\n{refresh}");
    }
}

#[tokio::test]
async fn cut_buckets() {
    let server = Server::start_temporary(&Options::default()).await;
    let client = server.connect("postgres").await;
    // A history takes as long as ten queries.
    let seeds = super::read_seeds(1000);
    for seed in seeds.start..seeds.start + (seeds.end - seeds.start).div_ceil(10) {
        check_seed(&client, seed).await;
    }
}
