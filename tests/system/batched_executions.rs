//! Tests that executions which arrive together compute what they would one by one, each with its own time and timeout.

use std::time::Duration;

use tests::fixtures::http::metric;
use tests::fixtures::statements::run_all;
use tests::raw::{self, RawClient};
use tests::{Options, Server};

const INTEGER: u32 = 23;

async fn start_server() -> (Server, RawClient) {
    let server = Server::start_temporary(&Options::default()).await;
    let client = RawClient::connect(server.port, "postgres");
    (server, client)
}

/// Returns the messages that execute a statement with the numbers from 1 to `count`.
fn build_executions(sql: &str, count: usize) -> Vec<u8> {
    let executions = (1..=count).flat_map(|number| [raw::bind("", "", &[&number.to_string()]), raw::execute("", 0)]);
    [raw::parse("", sql, &[INTEGER])].into_iter().chain(executions).flatten().collect()
}

/// Sends messages and a Sync, and returns the rows and errors.
fn exchange(client: &mut RawClient, messages: Vec<u8>) -> Vec<String> {
    let mut responses = client.exchange(&[messages, raw::sync()].concat());
    responses.retain(|line| line.starts_with("row") || line.starts_with("error"));
    responses
}

#[tokio::test]
async fn each_execution_has_its_own_time() {
    let (_server, mut client) = start_server().await;
    run_all(&mut client, "CREATE FUNCTION tick() RETURNS timestamptz LANGUAGE sql AS 'SELECT clock_timestamp()'");
    let series = "(ts TIMESTAMP, at TIMESTAMPTZ, v INT) WITH (kind = 'series')";
    for clock in ["clock_timestamp()", "statement_timestamp()", "tick()"] {
        let keyed = format!("(at timestamptz DEFAULT {clock} PRIMARY KEY, v int)");
        let updated = format!(
            "(at timestamptz DEFAULT {clock}, v int PRIMARY KEY); INSERT INTO t SELECT now(), generate_series(1, 12)"
        );
        for (table, insert) in [
            (keyed.as_str(), "(v) VALUES ($1) ON CONFLICT DO NOTHING".to_owned()),
            (&keyed, format!("VALUES ({clock}, $1) ON CONFLICT DO NOTHING")),
            (&updated, format!("VALUES (NULL, $1) ON CONFLICT (v) DO UPDATE SET at = {clock}")),
            (&updated, "VALUES (NULL, $1) ON CONFLICT (v) DO UPDATE SET at = DEFAULT".to_owned()),
            (series, format!("VALUES (now() + $1 * interval '1 second', {clock}, 1)")),
        ] {
            run_all(&mut client, &format!("DROP TABLE IF EXISTS t; CREATE TABLE t {table}"));
            assert_eq!(exchange(&mut client, build_executions(&format!("INSERT INTO t {insert}"), 12)), [""; 0]);
            assert_eq!(client.query("SELECT count(DISTINCT at) FROM t")[1], "row 12", "{table}: {insert}");
        }
    }
}

#[tokio::test]
async fn each_execution_sees_its_own_sequence_values() {
    let (_server, mut client) = start_server().await;
    let objects = "CREATE SEQUENCE s; CREATE FUNCTION f() RETURNS bigint LANGUAGE sql AS $$ SELECT currval('s') $$";
    run_all(&mut client, objects);
    for (second_default, returning, expected) in
        [("0", "f()", ["1", "2", "3"]), ("f()", "b", ["1", "2", "3"]), ("nextval('s')", "a, b", ["1|2", "3|4", "5|6"])]
    {
        let table = format!("CREATE TABLE t (a bigint DEFAULT nextval('s'), b bigint DEFAULT {second_default}, v int)");
        run_all(&mut client, &format!("DROP TABLE IF EXISTS t; {table}; SELECT setval('s', 1, false)"));
        let insert = format!("INSERT INTO t (v) VALUES ($1) RETURNING {returning}");
        assert_eq!(exchange(&mut client, build_executions(&insert, 3)), expected.map(|row| format!("row {row}")));
    }
}

#[tokio::test]
async fn ordinary_defaults_stay_batched() {
    let (server, mut client) = start_server().await;
    let table = "CREATE TABLE t (id serial PRIMARY KEY, n int GENERATED ALWAYS AS IDENTITY, \
        code text DEFAULT 'A' || nextval('s'), u uuid DEFAULT gen_random_uuid(), r float8 DEFAULT random(), \
        at timestamptz DEFAULT now(), given timestamptz DEFAULT clock_timestamp(), who text DEFAULT current_user, \
        v int CHECK (twice(v) > 0))";
    let function = "CREATE FUNCTION twice(n int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT 2 * n'";
    run_all(&mut client, &format!("CREATE SEQUENCE s; {function}; {table}; SET statement_timeout = '1min'"));
    let insert = "INSERT INTO t (given, v) VALUES (NULL, $1) RETURNING id, code, twice(v)";
    assert_eq!(exchange(&mut client, build_executions(insert, 3)), ["row 1|A1|2", "row 2|A2|4", "row 3|A3|6"]);
    assert_eq!(metric(&server, "marigraph_pg_batched_executions_total") as u64, 3);
}

#[tokio::test]
async fn statement_timestamp_advances_within_a_transaction() {
    let (_server, mut client) = start_server().await;
    run_all(&mut client, "CREATE TABLE t (k int PRIMARY KEY, at timestamptz); INSERT INTO t VALUES (1, now())");
    assert_eq!(client.query("SELECT statement_timestamp() = now() FROM t")[1], "row t");

    // Each of these is repeated until its plan is cached.
    run_all(&mut client, "BEGIN; PREPARE p AS SELECT statement_timestamp() FROM t WHERE k = $1");
    for sql in [
        "SELECT statement_timestamp() FROM t WHERE k = 1",
        "EXECUTE p(1)",
        "UPDATE t SET at = statement_timestamp() WHERE k = 1 RETURNING at",
    ] {
        let simple = [0; 6].map(|_| client.query(sql).swap_remove(1));
        let extended = [0; 6].map(|_| exchange(&mut client, raw::statement(sql)).swap_remove(0));
        assert!([simple, extended].concat().is_sorted_by(|time, next| time < next), "{sql}");
    }
    let comparison = "SELECT statement_timestamp() > now(), transaction_timestamp() = now()";
    assert_eq!(client.query(comparison)[1], "row t|t");
}

#[tokio::test]
async fn each_execution_has_its_own_timeout() {
    let (_server, mut client) = start_server().await;
    run_all(
        &mut client,
        "CREATE TABLE t (v int, pause text DEFAULT pg_sleep(0.3)::text); SET statement_timeout = '2s'",
    );
    assert_eq!(exchange(&mut client, build_executions("INSERT INTO t (v) VALUES ($1)", 8)), [""; 0]);
}

#[tokio::test]
async fn timeout_gives_one_error() {
    let (server, mut client) = start_server().await;
    let mut holder = RawClient::connect(server.port, "postgres");
    run_all(&mut holder, "CREATE TABLE t (k int PRIMARY KEY); BEGIN; INSERT INTO t VALUES (2)");
    run_all(&mut client, "SET statement_timeout = '300ms'");
    for begin in ["ROLLBACK", "BEGIN"] {
        client.query(begin);
        let responses = exchange(&mut client, build_executions("INSERT INTO t VALUES ($1)", 3));
        assert_eq!(responses, ["error 57014 canceling statement due to statement timeout"]);
    }
}

#[tokio::test]
async fn timeouts_do_not_run_while_the_client_is_idle() {
    let (_server, mut client) = start_server().await;
    let pause = Duration::from_millis(1200);
    run_all(&mut client, "CREATE TABLE t (k int); SET statement_timeout = '1s'");
    client.send(&[build_executions("INSERT INTO t VALUES ($1)", 2), raw::message(b'H', b"")].concat());
    let responses = [0; 5].map(|_| client.next_response().unwrap());
    assert_eq!(responses[4], "complete INSERT 0 1");
    tokio::time::sleep(pause).await;
    assert_eq!(client.exchange(&raw::sync()), ["ready I"]);

    run_all(&mut client, "RESET statement_timeout; SET transaction_timeout = '1s'");
    tokio::time::sleep(pause).await;
    assert_eq!(client.query("SELECT count(*) FROM t")[1], "row 2");
}
