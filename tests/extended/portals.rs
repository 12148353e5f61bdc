//! Compares with PostgreSQL 15 what drivers rely on besides rows: portals used from SQL, and the fields of errors.

use tests::postgres::Postgres;
use tests::raw::{RawClient, bind, close, execute, parse, sync};
use tests::{Options, Server};
use tokio_postgres::Client;

/// Moves, fetches and closes a portal from SQL by its name, before its first Execute and between two.
fn use_portal_from_sql(port: u16) -> Vec<String> {
    let mut raw = RawClient::connect(port, "postgres");
    let mut answers = raw.query("BEGIN");
    answers.extend(raw.exchange(&[parse("s", "SELECT n FROM generate_series(1, 12) AS n", &[]), sync()].concat()));
    answers.extend(raw.exchange(&[bind("p", "s", &[]), bind("q", "s", &[]), sync()].concat()));
    answers.extend(raw.query("MOVE FORWARD 3 \"p\""));
    answers.extend(raw.exchange(&[execute("p", 2), sync()].concat()));
    answers.extend(raw.query("FETCH 1 FROM p"));
    answers.extend(raw.exchange(&[execute("q", 2), sync()].concat()));
    answers.extend(raw.query("MOVE 4 IN q"));
    answers.extend(raw.exchange(&[execute("q", 0), sync()].concat()));
    answers.extend(raw.query("CLOSE p"));
    answers.extend(raw.query("FETCH 1 FROM p"));
    answers
}

/// Returns what the catalogs list while statements, cursors and portals come and go.
fn list_session_objects(port: u16) -> Vec<String> {
    let statements =
        "SELECT name, statement, parameter_types, from_sql, generic_plans, custom_plans, prepare_time IS NULL
        FROM pg_prepared_statements ORDER BY 1";
    let cursors = "SELECT name, statement, is_holdable, is_binary, is_scrollable FROM pg_cursors ORDER BY 1";
    let mut raw = RawClient::connect(port, "postgres");
    let mut answers = raw.query("BEGIN");
    raw.exchange(&[parse("s", "SELECT $1::int", &[]), bind("p", "s", &["1"]), bind("q", "s", &["2"]), sync()].concat());
    raw.exchange(&[parse("closed", "SELECT 1", &[]), close(b'S', "closed"), sync()].concat());
    for step in [
        "PREPARE a (bigint) AS SELECT $1, $2::text",
        "PREPARE b AS SELECT 1",
        "EXECUTE b",
        "DECLARE held BINARY NO SCROLL CURSOR WITH HOLD FOR SELECT 1",
        "DECLARE short NO SCROLL CURSOR FOR SELECT 2",
        "FETCH 1 FROM p",
        "CLOSE p",
        "COMMIT",
        "DEALLOCATE s",
        "DISCARD ALL",
    ] {
        answers.extend([step, statements, cursors].into_iter().flat_map(|sql| raw.query(sql)));
    }
    answers.retain(|answer| !answer.starts_with("status"));
    answers
}

#[tokio::test]
async fn portals_are_cursors() {
    compare_with_postgres(use_portal_from_sql).await;
}

#[tokio::test]
async fn catalogs_list_the_statements_and_cursors_of_the_session() {
    compare_with_postgres(list_session_objects).await;
}

async fn compare_with_postgres(script: fn(u16) -> Vec<String>) {
    let server = Server::start_temporary(&Options::default()).await;
    let postgres = Postgres::start().await;
    let ours = server.port;
    let theirs = postgres.port;
    let answers = tokio::task::spawn_blocking(move || [script(ours), script(theirs)]);
    let [ours, theirs] = answers.await.expect("both answer");
    assert_eq!(ours, theirs);
}

/// Returns the SQLSTATE and the object fields of a statement's error.
async fn error_fields(client: &Client, sql: &str) -> [Option<String>; 6] {
    let error = client.batch_execute(sql).await.expect_err("it is refused");
    let error = error.as_db_error().expect("the server refuses it");
    let to_owned = |text: Option<&str>| text.map(str::to_owned);
    let detail = to_owned(error.detail()).filter(|detail| detail.starts_with("Key"));
    let parts = [error.schema(), error.table(), error.column(), error.constraint()].map(to_owned);
    let [schema, table, column, constraint] = parts;
    [Some(error.code().code().to_owned()), schema, table, column, constraint, detail]
}

#[tokio::test]
async fn error_fields_name_the_object() {
    let server = Server::start_temporary(&Options::default()).await;
    let postgres = Postgres::start().await;
    let clients = [server.connect("postgres").await, postgres.connect().await];
    for client in &clients {
        let made = "CREATE TABLE t (id INT, part VARCHAR(9), v TEXT NOT NULL, PRIMARY KEY (id, part));
             INSERT INTO t VALUES (1, 'one', 'x')";
        client.batch_execute(made).await.expect("a table");
    }
    let statements = [
        "INSERT INTO t VALUES (1, 'one', 'y')",
        "INSERT INTO t VALUES (2, 'two', NULL)",
        "INSERT INTO t (id, part) VALUES (2, 'two')",
        "INSERT INTO t SELECT 3, 'three', NULL",
    ];
    for sql in statements {
        assert_eq!(error_fields(&clients[0], sql).await, error_fields(&clients[1], sql).await, "{sql}");
    }
    for client in &clients {
        let prepared = client.prepare("SELECT * FROM t").await.expect("a query");
        client.batch_execute("ALTER TABLE t ADD COLUMN more INT").await.expect("a column");
        let error = client.query(&prepared, &[]).await.expect_err("its result is another");
        let error = error.as_db_error().expect("the server refuses it");
        assert_eq!((error.code().code(), error.routine()), ("0A000", Some("RevalidateCachedQuery")));
    }
}
