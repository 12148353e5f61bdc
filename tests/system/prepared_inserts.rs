//! Tests prepared INSERTs. The executions of one transaction are merged into one write, which must be observable only
//! by its speed.

use tests::raw::{RawClient, bind, execute, parse, query, statement, sync};
use tests::{Server, column, start_connected};

const INSERT_ONE: &str = "INSERT INTO meters (tbname, ts, a) VALUES ($1, $2, $3)";

async fn start_server() -> Server {
    let (server, admin) = start_connected().await;
    admin.batch_execute("CREATE DATABASE d KEEP 36500 VGROUPS 2").await.expect("a database");
    let client = server.connect("d").await;
    let tables = "CREATE STABLE meters (ts TIMESTAMP, a INT, b VARCHAR(8)) TAGS (g INT);
        CREATE TABLE d1 USING meters TAGS (1) d2 USING meters TAGS (2) d3 USING meters TAGS (3);
        CREATE TABLE n (ts TIMESTAMP, x DOUBLE) WITH (kind = 'series')";
    client.batch_execute(tables).await.expect("tables");
    server
}

/// Builds the messages for one execution of the named statement.
fn bind_execute(name: &str, values: &[&str]) -> Vec<u8> {
    [bind("", name, values), execute("", 0)].concat()
}

/// Sends the messages as one pipeline and returns the responses, without routine acknowledgements.
fn send_pipeline(raw: &mut RawClient, messages: &[Vec<u8>]) -> Vec<String> {
    let mut answers = raw.exchange(&[messages.concat(), sync()].concat());
    answers.retain(|answer| !matches!(answer.as_str(), "bound" | "parsed" | "no data"));
    answers
}

const ROWS: &str = "SELECT concat_ws(' ', tbname, a, b) FROM meters ORDER BY tbname, ts";

#[tokio::test]
async fn a_pipeline_of_executions_is_one_transaction() {
    let server = start_server().await;
    let client = server.connect("d").await;
    let port = server.port;
    let sent = tokio::task::spawn_blocking(move || {
        let mut raw = RawClient::connect(port, "d");
        let both = [parse("one", INSERT_ONE, &[]), parse("n", "INSERT INTO n VALUES ($1, $2)", &[]), sync()].concat();
        assert_eq!(raw.exchange(&both), ["parsed", "parsed", "ready I"]);
        // Two statements alternate. For equal timestamps the later row wins, column by column.
        let b = "INSERT INTO d1 (ts, b) VALUES ($1, $2), ('2026-01-03', 'three')";
        let answers = send_pipeline(
            &mut raw,
            &[
                bind_execute("one", &["d1", "2026-01-01", "1"]),
                bind_execute("n", &["2026-01-01", "0.5"]),
                bind_execute("one", &["d2", "2026-01-02", "2"]),
                bind_execute("n", &["2026-01-02", "1.5"]),
                parse("", b, &[]),
                bind_execute("", &["2026-01-01", "x"]),
                bind_execute("one", &["d2", "2026-01-02", "22"]),
            ],
        );
        let done = "complete INSERT 0 1";
        assert_eq!(answers, [done, done, done, done, "complete INSERT 0 2", done, "ready I"]);
        // A query in the pipeline sees the earlier inserts, and nothing is written if one of them fails.
        let answers = send_pipeline(
            &mut raw,
            &[
                bind_execute("one", &["d3", "2026-01-01", "1"]),
                statement("SELECT count(*) FROM meters"),
                bind_execute("one", &["d3", "2026-01-02", "2"]),
                statement("SELECT count(*) FROM meters"),
                bind_execute("one", &["d3", "2026-01-03", "three"]),
                bind_execute("one", &["d3", "2026-01-04", "4"]),
            ],
        );
        let refused = "error 22P02 invalid input syntax for type integer: \"three\"";
        let counted = "complete SELECT 1";
        assert_eq!(answers, [done, "row 4", counted, done, "row 5", counted, refused, "ready I"]);
        let untagged = send_pipeline(&mut raw, &[bind_execute("one", &["new", "2026-01-01", "1"])]);
        assert_eq!(untagged, [done, "ready I"]);
        assert_eq!(send_pipeline(&mut raw, &[bind_execute("one", &["d3", "2026-01-05", "5"])]), [done, "ready I"]);
    });
    sent.await.expect("the script runs");
    assert_eq!(column(&client, ROWS).await, ["d1 1 x", "d1 three", "d2 22", "d3 5", "new 1"]);
    assert_eq!(column(&client, "SELECT x FROM n ORDER BY ts").await, ["0.5", "1.5"]);
}

#[tokio::test]
async fn savepoints_separate_merged_executions() {
    let server = start_server().await;
    let client = server.connect("d").await;
    let port = server.port;
    let sent = tokio::task::spawn_blocking(move || {
        let mut raw = RawClient::connect(port, "d");
        raw.exchange(&[parse("one", INSERT_ONE, &[]), sync()].concat());
        raw.exchange(&query("BEGIN"));
        send_pipeline(
            &mut raw,
            &[bind_execute("one", &["d1", "2026-01-01", "1"]), bind_execute("one", &["d1", "2026-01-02", "2"])],
        );
        raw.exchange(&query("SAVEPOINT s"));
        send_pipeline(&mut raw, &[bind_execute("one", &["d1", "2026-01-03", "3"])]);
        let failed = send_pipeline(&mut raw, &[bind_execute("one", &["d1", "2026-01-04", "9999999999"])]);
        assert_eq!(failed.last().map(String::as_str), Some("ready E"), "{failed:?}");
        raw.exchange(&query("ROLLBACK TO s"));
        send_pipeline(&mut raw, &[bind_execute("one", &["d1", "2026-01-05", "5"])]);
        // A DELETE runs between two executions.
        raw.exchange(&query("DELETE FROM d1 WHERE ts = '2026-01-02'"));
        send_pipeline(&mut raw, &[bind_execute("one", &["d1", "2026-01-06", "6"])]);
        assert_eq!(raw.exchange(&query("COMMIT")), ["complete COMMIT", "ready I"]);
        raw.exchange(&query("BEGIN"));
        send_pipeline(&mut raw, &[bind_execute("one", &["d1", "2026-01-07", "7"])]);
        raw.exchange(&query("ROLLBACK"));
        send_pipeline(&mut raw, &[bind_execute("one", &["d1", "2026-01-08", "8"])]);
        // A change of the transaction's mode applies to the next execution.
        raw.exchange(&query("BEGIN"));
        send_pipeline(
            &mut raw,
            &[bind_execute("one", &["d2", "2026-01-01", "1"]), bind_execute("one", &["d2", "2026-01-02", "2"])],
        );
        raw.exchange(&query("SAVEPOINT s; SET TRANSACTION READ ONLY"));
        let refused = send_pipeline(&mut raw, &[bind_execute("one", &["d2", "2026-01-03", "3"])]);
        assert_eq!(refused, ["error 25006 cannot execute INSERT in a read-only transaction", "ready E"]);
        raw.exchange(&query("ROLLBACK TO s"));
        send_pipeline(&mut raw, &[bind_execute("one", &["d2", "2026-01-04", "4"])]);
        raw.exchange(&query("COMMIT"));
    });
    sent.await.expect("the script runs");
    assert_eq!(column(&client, ROWS).await, ["d1 1", "d1 5", "d1 6", "d1 8", "d2 1", "d2 2", "d2 4"]);
}

#[tokio::test]
async fn parameters_accept_any_format_and_type() {
    let server = start_server().await;
    let client = server.connect("d").await;
    let insert =
        client.prepare("INSERT INTO meters (tbname, ts, a, b) VALUES ($1, $2, $3, $4)").await.expect("prepares");
    let time = std::time::UNIX_EPOCH + std::time::Duration::from_millis(1500);
    for (name, a, b) in [("d1", Some(7_i32), Some("x")), ("d2", None, None)] {
        assert_eq!(client.execute(&insert, &[&name, &time, &a, &b]).await.expect("a row"), 1);
    }
    // Use a parameter type that differs from the column's, and alter the table between executions.
    use tokio_postgres::types::Type;
    let typed = client.prepare_typed(INSERT_ONE, &[Type::TEXT, Type::TIMESTAMPTZ, Type::INT8]).await.expect("prepares");
    assert_eq!(client.execute(&typed, &[&"d3", &time, &5_i64]).await.expect("a row"), 1);
    client.batch_execute("ALTER STABLE meters DROP COLUMN b").await.expect("alters");
    assert_eq!(client.execute(&typed, &[&"d1", &time, &6_i64]).await.expect("a row"), 1);
    let gone =
        client.execute(&insert, &[&"d1", &time, &Some(1_i32), &Some("x")]).await.expect_err("the column is gone");
    assert_eq!(gone.code().map(tokio_postgres::error::SqlState::code), Some("42703"));
    let rows = "SELECT concat_ws(' ', tbname, a) FROM meters ORDER BY tbname";
    assert_eq!(column(&client, rows).await, ["d1 6", "d2", "d3 5"]);
}

#[tokio::test]
async fn batch_with_tags_creates_missing_tables_and_refuses_other_tags() {
    let server = start_server().await;
    let client = server.connect("d").await;
    let mut raw = RawClient::connect(server.port, "d");
    send_pipeline(&mut raw, &[parse("tags", "INSERT INTO meters (tbname, g, ts, a) VALUES ($1, $2, $3, 1)", &[])]);
    let mut send = |rows: [[&str; 3]; 3]| send_pipeline(&mut raw, &rows.map(|row| bind_execute("tags", &row))).concat();
    let [first, second, third, fourth] = ["1798000000001", "1798000000002", "1798000000003", "1798000000004"];
    assert!(!send([["d1", "1", first], ["d4", "4", first], ["d4", "4", second]]).contains("error"));
    client.batch_execute("DROP TABLE d4").await.unwrap();
    assert!(send([["d1", "1", second], ["d4", "5", third], ["d4", "6", fourth]]).contains("error 23514"));
    assert!(!send([["d1", "1", second], ["d4", "5", third], ["d4", "5", fourth]]).contains("error"));
    assert_eq!(column(&client, "SELECT g FROM meters ORDER BY ts").await, ["1", "1", "5", "5"]);
}

#[tokio::test]
async fn rejected_tags_fail_an_execution_instead_of_sync() {
    let server = start_server().await;
    let mut raw = RawClient::connect(server.port, "d");
    tests::fixtures::statements::run_all(
        &mut raw,
        "CREATE USER one; GRANT ALL ON meters WITH g = 1 TO one; SET ROLE one",
    );
    send_pipeline(&mut raw, &[parse("tags", "INSERT INTO meters (tbname, g, ts) VALUES ($1, $2, now)", &[])]);
    for start in ["", "BEGIN"] {
        raw.query(start);
        let answers = send_pipeline(&mut raw, &[["d8", "2"], ["d1", "1"]].map(|row| bind_execute("tags", &row)));
        assert!(answers.len() == 3 && answers[1].starts_with("error 42501"), "{answers:?}");
    }
    let answers = raw.query("ROLLBACK; BEGIN; EXECUTE tags ('d8', 2)");
    assert!(answers[2].starts_with("error 42501"), "{answers:?}");
}

#[tokio::test]
async fn parameter_names_the_child_table() {
    let server = start_server().await;
    let mut raw = RawClient::connect(server.port, "d");
    let messages = [
        parse("", "INSERT INTO $1 USING meters TAGS ($2) (ts, a) VALUES ($3, $4)", &[]),
        bind_execute("", &["d1", "1", "2026-01-01", "5"]),
        bind_execute("", &["new child", "7", "2026-01-01", "6"]),
    ];
    assert_eq!(send_pipeline(&mut raw, &messages)[..2], ["complete INSERT 0 1"; 2]);

    let rows = column(&server.connect("d").await, "SELECT concat(tbname, ':', g, ':', a) FROM meters ORDER BY a").await;
    assert_eq!(rows, ["d1:1:5", "new child:7:6"]);
}
