//! Guards the cost of queries that need few rows, by the number of values that they decode at two sizes.

use tests::fixtures::http::sum_metrics;
use tests::fixtures::selective::Dataset;
use tests::fixtures::statements::run_all;
use tests::raw::RawClient;
use tests::{Options, Server};

/// Returns the number of values that each query decodes, if it needs few rows.
async fn count_decoded_values(dataset: Dataset) -> Vec<(String, i64)> {
    let server = Server::start_temporary(&Options::default().set("query_partitions=2").set("memory=4GiB")).await;
    let mut client = RawClient::connect(server.port, "postgres");
    run_all(&mut client, "CREATE DATABASE d VGROUPS 2 KEEP 36500; USE d; SET aggregate_cache = off");
    for statement in dataset.list_statements(false, "FLUSH DATABASE d") {
        run_all(&mut client, &statement);
    }

    let mut count_once = |sql: &str| {
        let [before] = sum_metrics(&server, ["storage_decoded_values_total"]);
        run_all(&mut client, sql);
        sum_metrics(&server, ["storage_decoded_values_total"])[0] - before
    };
    // The first run builds indexes, and a compaction may disturb another.
    let queries = dataset.list_queries().into_iter().filter(|query| query.needs_few_rows);
    queries.map(|query| (query.name, (0..3).map(|_| count_once(&query.sql)).min().unwrap())).collect()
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
