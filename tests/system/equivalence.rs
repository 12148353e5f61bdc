//! Tests that a query means the same however it is written or stored. `extended/random` has generated cases.

use tests::column;
use tests::fixtures::site::Site;
use tests::fixtures::statements::run;

use crate::safeguards::check_statements;

#[tokio::test]
async fn equivalent_queries_agree() {
    check_statements(include_str!("equivalence.txt")).await;
}

#[tokio::test]
async fn a_prepared_insert_draws_serial_keys() {
    let site = Site::new();
    let server = site.start("data", &[]).await;
    let client = server.connect("postgres").await;
    run(&client, "CREATE TABLE logs (ts TIMESTAMP, id BIGSERIAL COMPOSITE KEY, line TEXT)").await;
    let insert = client.prepare("INSERT INTO logs (ts, line) VALUES ($1, $2)").await.unwrap();
    let time = std::time::SystemTime::now();
    for line in ["a", "b", "c"] {
        client.execute(&insert, &[&time, &line]).await.unwrap();
    }
    assert_eq!(column(&client, "SELECT line FROM logs").await, ["a", "b", "c"]);
}

#[tokio::test]
async fn planning_a_function_is_limited_and_obeys_the_timeout() {
    let site = Site::new();
    let server = site.start("data", &[]).await;
    let client = server.connect("postgres").await;
    let body = "CASE WHEN s = '' THEN NULL WHEN s LIKE ' %' THEN trim(s) ELSE s END";
    run(&client, &format!("CREATE FUNCTION clean(s text) RETURNS text LANGUAGE sql STRICT RETURN {body}")).await;
    for (bytes, timeout, code) in [(1_000_000, 0, "54001"), (60_000, 20, "57014")] {
        run(&client, &format!("SET statement_timeout = {timeout}")).await;
        let error =
            client.batch_execute(&format!("SELECT clean(clean(clean('{}')))", "x".repeat(bytes))).await.unwrap_err();
        assert_eq!(error.code().unwrap().code(), code);
    }
}
