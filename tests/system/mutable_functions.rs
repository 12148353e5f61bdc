//! Tests definitions that call functions whose value changes.

use tests::fixtures::site::Site;
use tests::fixtures::statements::{notices, run, run_each};
use tests::{column, sqlstate, wait_for};

const SCHEMA: &str = "CREATE STABLE m (ts timestamp, v int) TAGS (site int); CREATE TABLE p (id int, born timestamptz);
    CREATE FUNCTION r() RETURNS float8 RETURN random(); CREATE FUNCTION this_day() RETURNS date RETURN current_date";

/// Definitions that version 1.0.0 accepts, each with the function that it should not call.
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
async fn definitions_that_a_release_accepts_warn_and_keep_running() {
    let site = Site::new();
    let mut server = site.start("data", &["defaults=1"]).await;
    run_each(&server.connect("postgres").await, SCHEMA).await;
    let strict = server.connect("postgres").await;
    run(&strict, "SET defaults = 2").await;
    for (sql, function) in DEFINITIONS {
        assert_eq!(sqlstate(&strict, sql).await, if sql.contains("FROM m") { "0A000" } else { "42P17" });
        let messages = notices(&server, sql);
        assert!(
            messages.lines().any(|line| line.starts_with("warning") && line.contains(function)),
            "{sql}: {messages}"
        );
    }
    assert!(!notices(&server, "CREATE INDEX ON p (age(born, born))").contains("warning"));
    server.kill();
    let server = site.start("data", &["defaults=1"]).await;
    let client = server.connect("postgres").await;
    run_each(&client, "INSERT INTO m1 USING m TAGS (1) VALUES (now(), 7); INSERT INTO p VALUES (1, now())").await;
    wait_for(&client, "SELECT total FROM sums", 7).await;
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
