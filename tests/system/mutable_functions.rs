//! Tests definitions that call functions whose value changes.

use tests::fixtures::site::Site;
use tests::fixtures::statements::{notices, run, run_each};
use tests::{column, sqlstate};

const SCHEMA: &str = "CREATE STABLE m (ts timestamp, v int) TAGS (site int); CREATE TABLE p (id int, born timestamptz);
    CREATE FUNCTION r() RETURNS float8 RETURN random(); CREATE FUNCTION this_day() RETURNS date RETURN current_date";

/// Definitions, each with the function that it must not call.
const DEFINITIONS: [(&str, &str); 5] = [
    (
        "CREATE STREAM a TRIGGER AT_ONCE INTO sums AS SELECT _wstart, sum(v) AS total FROM m
         WHERE ts > transaction_timestamp() - INTERVAL '1 day' INTERVAL(1d)",
        "transaction_timestamp",
    ),
    ("CREATE TOPIC b AS SELECT ts, v FROM m WHERE ts > this_day()", "current_date"),
    ("CREATE UNIQUE INDEX ON p ((id + r()))", "random"),
    ("CREATE INDEX ON p (id) WHERE age(born) > INTERVAL '1 year'", "age"),
    ("ALTER TABLE p ADD g float8 GENERATED ALWAYS AS (r()) STORED", "random"),
];

#[tokio::test]
async fn definitions_with_mutable_functions_are_refused() {
    let (server, client) = tests::start_connected().await;
    run_each(&client, SCHEMA).await;
    for (sql, function) in DEFINITIONS {
        assert_eq!(sqlstate(&client, sql).await, if sql.contains("FROM m") { "0A000" } else { "42P17" });
        let error = format!("{:?}", client.batch_execute(sql).await);
        assert!(error.contains(function), "{sql}: {error}");
    }
    assert!(!notices(&server, "CREATE INDEX ON p (age(born, born))").contains("warning"));
    assert_eq!(sqlstate(&client, "CREATE INDEX ON p ((id + random()))").await, "42P17");
}

#[tokio::test]
async fn volatile_arguments_are_never_evaluated_twice() {
    let site = Site::new();
    let server = site.start("data", &[]).await;
    let client = server.connect("postgres").await;
    run_each(&client, SCHEMA).await;
    run(&client, "CREATE FUNCTION same(x text DEFAULT r()::text) RETURNS bool RETURN x = x").await;
    for call in ["same(uuid())", "same(r()::text)", "same()"] {
        assert_eq!(sqlstate(&client, &format!("SELECT {call}")).await, "0A000");
    }
    run(&client, "CREATE FUNCTION measure(x text) RETURNS int STRICT RETURN length(x)").await;
    assert_eq!(column(&client, "SELECT measure(uuid())").await, ["36"]);
}
