//! Tests plain tables with concurrent writers: no update is lost, no deleted row reappears, and no key is duplicated.
//! Also tests the defaults of new rows.

use std::io::Cursor;

use futures::SinkExt;
use futures::future::join_all;
use tests::fixtures::statements::run;
use tests::raw::RawClient;
use tests::{Options, Server, column, start_connected};

/// The number of concurrent sessions.
const WRITERS: usize = 6;

/// Runs the statements of all sessions concurrently. Returns each statement's row count or SQLSTATE.
async fn run_concurrently(server: &Server, sessions: Vec<Vec<String>>) -> Vec<Result<u64, String>> {
    let sessions = sessions.into_iter().map(|statements| async move {
        let client = server.connect("postgres").await;
        let mut told = Vec::new();
        for sql in statements {
            told.push(match client.simple_query(&sql).await {
                Ok(messages) => Ok(messages.iter().map(affected_rows).sum()),
                Err(error) => {
                    let state = error.code().unwrap_or_else(|| panic!("{sql}: {error:?}")).code().to_owned();
                    client.batch_execute("ROLLBACK").await.expect("the session goes on");
                    Err(state)
                }
            });
        }
        told
    });
    join_all(sessions).await.concat()
}

fn affected_rows(message: &tokio_postgres::SimpleQueryMessage) -> u64 {
    match message {
        tokio_postgres::SimpleQueryMessage::CommandComplete(rows) => *rows,
        _ => 0,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_increments_are_not_lost() {
    let (server, client) = start_connected().await;
    client.batch_execute("CREATE TABLE c (id INT PRIMARY KEY, n INT)").await.expect("made");
    client.batch_execute("INSERT INTO c SELECT g, 0 FROM generate_series(1, 4) g").await.expect("filled");
    let session = |number: usize| {
        let one = |n: usize| format!("UPDATE c SET n = n + 1 WHERE id = {}", 1 + (number + n) % 2);
        // Some statements update all rows, and some select rows that other statements change.
        let sql = |n: usize| match n % 10 {
            4 => "UPDATE c SET n = n + 1".to_owned(),
            9 => "UPDATE c SET n = n + 1 WHERE n = (SELECT max(n) FROM c)".to_owned(),
            _ => one(n),
        };
        (0..20).map(sql).collect()
    };
    let told = run_concurrently(&server, (0..WRITERS).map(session).collect()).await;
    let counted: u64 = told.iter().map(|rows| rows.as_ref().expect("updated")).sum();
    assert_eq!(column(&client, "SELECT sum(n) FROM c").await, [counted.to_string()]);
    assert!(counted >= (WRITERS * 18) as u64, "{counted}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_inserts_do_not_duplicate_key() {
    const KEYS: usize = 30;
    let (server, client) = start_connected().await;
    client.batch_execute("CREATE TABLE k (id INT PRIMARY KEY, by INT)").await.expect("made");
    let session = |number: usize| {
        let sql = |n: usize| match (number + n) % 3 {
            0 => format!("BEGIN; INSERT INTO k VALUES ({n}, {number}); COMMIT"),
            1 => format!("INSERT INTO k SELECT {n}, {number}"),
            _ => format!("INSERT INTO k VALUES ({n}, {number})"),
        };
        (0..KEYS).map(sql).collect()
    };
    let told = run_concurrently(&server, (0..WRITERS).map(session).collect()).await;
    let (inserted, refused): (Vec<_>, Vec<_>) = told.into_iter().partition(Result::is_ok);
    assert_eq!(inserted.len(), KEYS);
    assert!(refused.iter().all(|state| *state == Err("23505".to_owned())), "{refused:?}");
    assert_eq!(column(&client, "SELECT count(*) - count(DISTINCT id) FROM k").await, ["0"]);
    assert_eq!(column(&client, "SELECT count(*) FROM k").await, [KEYS.to_string()]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_updates_do_not_resurrect_deleted_rows() {
    const ROWS: usize = 30;
    let (server, client) = start_connected().await;
    client.batch_execute("CREATE TABLE d (id INT PRIMARY KEY, v INT, w TEXT NOT NULL)").await.expect("made");
    for round in 0..2 {
        run(&client, &format!("INSERT INTO d SELECT g, 0, 'x' FROM generate_series(1, {ROWS}) g")).await;
        let session = |number: usize| {
            let sql = |id: usize| match number % 2 {
                0 => format!("UPDATE d SET v = v + 1 WHERE id = {id}"),
                _ => format!("DELETE FROM d WHERE id = {id}"),
            };
            (1..=ROWS).map(sql).collect()
        };
        let told = run_concurrently(&server, (0..WRITERS).map(session).collect()).await;
        assert!(told.iter().all(Result::is_ok), "{told:?}");
        assert_eq!(column(&client, "SELECT id FROM d").await, Vec::<String>::new(), "round {round}");
    }
}

/// When a DELETE retries its read, subqueries that are computed once must be computed again from the current rows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retried_delete_recomputes_subqueries() {
    const DELETE_IF_EVEN: &str = "DELETE FROM c WHERE 0 = \
        (WITH m AS (SELECT max(v) v, random() r FROM c) SELECT a.v % 2 FROM m a JOIN m b ON a.r = b.r)";
    let (server, client) = start_connected().await;
    client.batch_execute("CREATE TABLE c (id INT PRIMARY KEY, v INT)").await.expect("made");
    let other = server.connect("postgres").await;
    for round in 0..tests::scaled(100) {
        client.batch_execute("INSERT INTO c VALUES (1, 0)").await.expect("inserted");
        let updates = async {
            let mut value = 0;
            while value < 40 && other.execute("UPDATE c SET v = v + 1", &[]).await.expect("updated") == 1 {
                value += 1;
            }
            value
        };
        let deletes = async {
            for _ in 0..200 {
                if client.execute(DELETE_IF_EVEN, &[]).await.expect("deleted") == 1 {
                    return;
                }
            }
            panic!("the row stays, round {round}");
        };
        let (last, ()) = tokio::join!(updates, deletes);
        assert_eq!(last % 2, 0, "the row was deleted with the value {last}, round {round}");
    }
}

/// COPY fills omitted columns with their defaults, as INSERT does.
#[tokio::test]
async fn copy_fills_column_defaults() {
    let (_server, client) = start_connected().await;
    let table = "CREATE TABLE t (id SERIAL PRIMARY KEY, a TEXT, b INT DEFAULT 7, c DOUBLE DEFAULT random(), d INT)";
    client.batch_execute(table).await.expect("made");
    let sink = client.copy_in::<_, Cursor<Vec<u8>>>("COPY t (a, d) FROM STDIN").await.expect("COPY");
    let mut sink = std::pin::pin!(sink);
    sink.send(Cursor::new(b"x\t1\ny\t2\nz\t\\N\n".to_vec())).await.expect("data");
    assert_eq!(sink.finish().await.expect("copied"), 3);
    let rows = column(&client, "SELECT concat_ws(' ', id, a, b, d) FROM t ORDER BY id").await;
    assert_eq!(rows, ["1 x 7 1", "2 y 7 2", "3 z 7"]);
    assert_eq!(column(&client, "SELECT count(DISTINCT c) FROM t").await, ["3"]);
}

/// The primary key check keeps a few bytes for each new row, not the whole row.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bulk_primary_key_check_uses_little_memory() {
    let server = Server::start_temporary(&Options::default().set("memory=128MiB")).await;
    let client = server.connect("postgres").await;
    client.batch_execute("CREATE TABLE k (id BIGINT PRIMARY KEY)").await.expect("made");
    let insert = "INSERT INTO k SELECT g FROM generate_series(1, 400000) g";
    assert_eq!(client.execute(insert, &[]).await.expect("inserted"), 400_000);
    assert_eq!(tests::sqlstate(&client, "INSERT INTO k VALUES (0), (399999)").await, "23505");
}

#[tokio::test]
async fn microseconds_are_kept_without_a_warning() {
    let (server, client) = start_connected().await;
    let answers =
        RawClient::connect(server.port, "postgres").query("CREATE TABLE t (id INT PRIMARY KEY, at TIMESTAMP)");
    assert!(!answers.iter().any(|answer| answer.starts_with("warning")), "{answers:?}");
    client.batch_execute("INSERT INTO t VALUES (1, '2024-04-01 12:00:00.123456')").await.expect("a row is inserted");
    assert_eq!(column(&client, "SELECT to_char(at, 'US') FROM t").await, ["123456"]);
}

#[tokio::test]
async fn time_series_sends_notices_about_replaced_rows() {
    let (server, _client) = start_connected().await;
    let mut raw = RawClient::connect(server.port, "postgres");
    let mut told = |statement: &str| {
        let answers = raw.query(statement).into_iter();
        answers.filter(|answer| answer.starts_with("notice")).collect::<Vec<_>>().join("; ")
    };
    for name in ["one", "two"] {
        told(&format!("CREATE TABLE {name} (ts TIMESTAMP, v INT) WITH (kind = 'series')"));
    }
    told("CREATE TABLE all_of_them (at TIMESTAMPTZ, v INT)");
    let now = "now()";
    assert!(told(&format!("INSERT INTO one VALUES ({now}, 1), ({now}, 2), ({now}, 3)")).contains("2 rows"));
    assert_eq!(told("INSERT INTO one VALUES (now(), 1)"), "");
    assert_eq!(told("INSERT INTO one VALUES (now() + 2s, 1), (now() + 1s, 2)"), "");
    let many = "SELECT now() - (i % 900) * interval '1 second', i FROM generate_series(1, 1000) i";
    assert!(told(&format!("INSERT INTO two {many}")).contains("100 rows"));
    assert_eq!(told(&format!("INSERT INTO all_of_them {many}")), "");
    assert!(told(&format!("CREATE TABLE three WITH (kind = 'series') AS {many}")).contains("100 rows"));
}

#[tokio::test]
async fn copy_errors_explain_malformed_files() {
    use tests::raw::{message, query};

    let (server, client) = start_connected().await;
    let tables = "CREATE TABLE p (a INT, b TEXT); CREATE STABLE s (ts TIMESTAMP, v INT) TAGS (g INT)";
    client.batch_execute(tables).await.expect("made");
    for (table, data, expected) in [
        ("s", "tbname,ts,v,g\nc,now,1,1\n\n", "of relation \"s\""),
        ("p", "a,b\n1,x\n\n", "The line is empty"),
        ("p", "a,b\n219.0,x\n", "does not accept a decimal point"),
        ("p", "\"B\",a\n1,2\n", "COPY p (b, a) FROM"),
    ] {
        let sink = client.copy_in(&format!("COPY {table} FROM STDIN CSV HEADER")).await.expect("begun");
        let mut sink = std::pin::pin!(sink);
        futures::SinkExt::send(&mut sink, data.as_bytes()).await.expect("sent");
        let error = sink.finish().await.expect_err("refused");
        let said = error.as_db_error().expect("the server refuses it").to_string();
        assert!(said.contains(expected), "{said}");
    }
    let mut raw = RawClient::connect(server.port, "postgres");
    for header in ["b,note", "\"b,a\",text"] {
        let data = message(b'd', format!("{header}\n1,2\n").as_bytes());
        raw.send(&[query("COPY p FROM STDIN CSV HEADER"), data, message(b'c', b"")].concat());
        assert_eq!(raw.next_response().as_deref(), Some("copy in"));
        assert_eq!(raw.read_until_ready()[0], "complete COPY 1", "{header}");
    }
}

#[tokio::test]
async fn truncate_in_transaction_does_not_claim_to_be_final() {
    let (server, client) = start_connected().await;
    client.batch_execute("CREATE TABLE t (a int); INSERT INTO t VALUES (1)").await.expect("the table is filled");
    let responses = RawClient::connect(server.port, "postgres").query("BEGIN; TRUNCATE t; ROLLBACK");
    assert!(!responses.iter().any(|response| response.starts_with("notice")), "{responses:?}");
    assert_eq!(column(&client, "SELECT count(*) FROM t").await, ["1"]);
}
