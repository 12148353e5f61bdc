//! Tests valid and invalid client input. Invalid input gets a clear error, the session continues, and nothing is
//! partially written.

use std::io::{Read, Write};
use std::net::TcpStream;

use futures::{SinkExt, StreamExt};
use tests::fixtures::statements::run;
use tests::{Server, column, sqlstate, start_connected, wait_for_statement, wait_timeout};
use tokio_postgres::Client;
use tokio_postgres::types::private::BytesMut;
use tokio_postgres::types::{IsNull, ToSql, Type, to_sql_checked};

async fn start_server() -> (Server, Client) {
    let (server, admin) = start_connected().await;
    admin.batch_execute("CREATE DATABASE bad").await.expect("a database");
    let client = server.connect("bad").await;
    run(
        &client,
        "CREATE STABLE meters (ts TIMESTAMP, current FLOAT, voltage INT, note VARCHAR(8)) TAGS (place VARCHAR(16));
             CREATE TABLE d1 USING meters TAGS ('here')",
    )
    .await;
    (server, client)
}

async fn rows(client: &Client) -> String {
    column(client, "SELECT count(*) FROM meters").await.remove(0)
}

#[tokio::test]
async fn invalid_values_are_rejected_and_nothing_is_written() {
    let (_server, client) = start_server().await;
    for (sql, state) in [
        ("INSERT INTO d1 VALUES (now(), 1.5, 'abc', 'x')", "22P02"),
        ("INSERT INTO d1 VALUES (now(), 1.5, 2147483648, 'x')", "22003"),
        ("INSERT INTO d1 VALUES (now(), 1.5, 1, 'nine bytes')", "22001"),
        ("INSERT INTO d1 VALUES (now(), 1.5, 1, 'x')(now() + 1a, 1.5, 'oops', 'x')", "22P02"),
        ("INSERT INTO nowhere VALUES (now(), 1)", "42P01"),
        ("INSERT INTO d1 VALUES ('1870-01-01 00:00:00', 1, 1, 'x')", "22008"),
        ("INSERT INTO d1 VALUES ('3000-01-01 00:00:00', 1, 1, 'x')", "22008"),
        ("INSERT INTO d1 VALUES (NULL, 1, 1, 'x')", "23502"),
        ("INSERT INTO d1 (ts, nosuch) VALUES (now(), 1)", "42703"),
        ("INSERT INTO d1 VALUES (now(), 1)", "42601"),
        ("SELECT * FROM nowhere", "42P01"),
        ("SELECT nosuch FROM d1", "42703"),
        ("SELECT nosuch(1)", "42883"),
        ("SELECT 1 / 0", "22012"),
        ("SELEC 1", "42601"),
        ("SELECT 'open", "42601"),
    ] {
        assert_eq!(sqlstate(&client, sql).await, state, "{sql}");
        assert_eq!(rows(&client).await, "0", "{sql}");
    }
}

#[tokio::test]
async fn error_reports_position() {
    let (_server, client) = start_server().await;
    for (sql, position) in [("SELECT 1 FROM FROM d1", 15), ("INSERT INTO d1 VALUES (now(), 1.5, 'abc', 'x')", 36)] {
        let error = client.simple_query(sql).await.map(|_| ()).expect_err(sql);
        let db = error.as_db_error().expect("the server answers");
        let found = db.position().cloned();
        assert_eq!(found, Some(tokio_postgres::error::ErrorPosition::Original(position)), "{sql}: {db:?}");
    }
}

#[tokio::test]
async fn deep_nesting_is_rejected() {
    let (_server, client) = start_server().await;
    for depth in [1_000, 100_000] {
        let sql = format!("SELECT {}1{}", "(".repeat(depth), ")".repeat(depth));
        assert_eq!(sqlstate(&client, &sql).await, "54001", "{depth}");
    }
    let chain = format!("SELECT 1{}", " + 1".repeat(5_000));
    // A long chain is a deep expression too. It may succeed or fail, but the session must continue.
    let _ = client.simple_query(&chain).await;
    assert_eq!(column(&client, "SELECT 1").await, ["1"]);
}

#[tokio::test]
async fn invalid_copy_line_writes_nothing_and_reports_line_number() {
    let (_server, client) = start_server().await;
    let mut sink = Box::pin(client.copy_in("COPY d1 FROM STDIN WITH (FORMAT csv)").await.expect("COPY starts"));
    let data = "2025-01-01 00:00:00,1.5,1,a\n2025-01-01 00:00:01,1.5,1,b\n2025-01-01 00:00:02,1.5,oops,c\n";
    sink.send(bytes(data)).await.expect("data is taken");
    let error = sink.close().await.expect_err("the third line is bad");
    let db = error.as_db_error().expect("the server answers");
    assert_eq!(db.code().code(), "22P02");
    let place = db.where_().unwrap_or_default();
    assert!(place.contains("line 3") && place.contains("voltage"), "{place}");
    drop(sink);
    assert_eq!(rows(&client).await, "0");
}

fn bytes(text: &str) -> std::io::Cursor<Vec<u8>> {
    std::io::Cursor::new(text.as_bytes().to_vec())
}

#[tokio::test]
async fn copy_round_trips() {
    let (_server, client) = start_server().await;
    let data = "2025-01-01 00:00:00+00,1.5,1,a\n2025-01-01 00:00:01+00,,2,\"b,c\"\n";
    let mut sink = Box::pin(client.copy_in("COPY d1 FROM STDIN WITH (FORMAT csv)").await.expect("COPY starts"));
    sink.send(bytes(data)).await.expect("data is taken");
    assert_eq!(sink.as_mut().finish().await.expect("COPY ends"), 2);
    let stream =
        client.copy_out("COPY (SELECT * FROM d1 ORDER BY ts) TO STDOUT WITH (FORMAT csv)").await.expect("COPY starts");
    let parts: Vec<_> = stream.map(|part| part.expect("data").to_vec()).collect().await;
    assert_eq!(String::from_utf8(parts.concat()).expect("UTF-8"), data);
}

#[tokio::test]
async fn two_gigabyte_message_is_rejected_immediately() {
    let (server, client) = start_server().await;
    let before = server.resident_bytes();
    let mut socket = TcpStream::connect(("127.0.0.1", server.port)).expect("the server listens");
    socket.set_read_timeout(Some(wait_timeout())).expect("a timeout can be set");
    let mut startup = vec![0, 3, 0, 0];
    startup.extend(b"user\0root\0database\0bad\0\0");
    let mut message = u32::try_from(startup.len() + 4).expect("short").to_be_bytes().to_vec();
    message.extend(startup);
    socket.write_all(&message).expect("startup");
    let mut answer = [0_u8; 4096];
    let _ = socket.read(&mut answer).expect("the server greets");
    socket.write_all(b"Q\x7f\xff\xff\xffSELECT").expect("the header is sent");
    let mut said = Vec::new();
    let timed_out = socket.read_to_end(&mut said).is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock);
    assert!(!timed_out, "the server waits for two gigabytes");
    let said = String::from_utf8_lossy(&said);
    assert!(said.contains("08P01"), "{said}");
    assert!(server.resident_bytes() < before + (64 << 20), "memory was taken for it");
    assert_eq!(column(&client, "SELECT 1").await, ["1"]);
}

#[tokio::test]
async fn rows_are_sent_before_next_statement_fails() {
    let (_server, client) = start_server().await;
    let mut seen = Vec::new();
    let mut stream = Box::pin(client.simple_query_raw("SELECT 1; SELECT nosuch; SELECT 3").await.expect("it starts"));
    let error = loop {
        match stream.next().await.expect("an error comes") {
            Ok(tokio_postgres::SimpleQueryMessage::Row(row)) => seen.push(row.get(0).unwrap_or_default().to_owned()),
            Ok(_) => {}
            Err(error) => break error,
        }
    };
    assert_eq!(seen, ["1"]);
    assert_eq!(error.code().expect("the server answers").code(), "42703");
}

#[tokio::test]
async fn cancel_and_statement_timeout_stop_the_work() {
    let (server, client) = start_server().await;
    let long = "SELECT count(*) FROM generate_series(1, 1000000000) a, generate_series(1, 1000000) b";
    let token = client.cancel_token();
    let (state, cancelled) = tokio::join!(sqlstate(&client, long), async {
        wait_for_statement(&server.connect("postgres").await, long, 1).await;
        token.cancel_query(tokio_postgres::NoTls).await
    });
    cancelled.expect("the cancel is taken");
    assert_eq!(state, "57014");
    client.batch_execute("SET statement_timeout = '500ms'").await.expect("a setting");
    assert_eq!(sqlstate(&client, long).await, "57014");
    client.batch_execute("RESET statement_timeout").await.expect("a setting");
    assert_eq!(column(&client, "SELECT 1").await, ["1"]);
}

#[tokio::test]
async fn transaction_writes_are_buffered_until_commit() {
    let (server, client) = start_server().await;
    let other = server.connect("bad").await;
    client.batch_execute("BEGIN; INSERT INTO d1 VALUES ('2025-01-01', 1, 1, 'x')").await.expect("held");
    assert_eq!(rows(&client).await, "1", "a transaction sees its own rows");
    assert_eq!(rows(&other).await, "0", "another one does not");
    client.batch_execute("DELETE FROM d1 WHERE ts = '2025-01-01'").await.expect("held");
    assert_eq!(rows(&client).await, "0", "a transaction sees its own deletes");
    client.batch_execute("ROLLBACK").await.expect("rolled back");
    assert_eq!(rows(&client).await, "0");
    client.batch_execute("BEGIN; INSERT INTO d1 VALUES ('2025-01-01', 1, 1, 'x'); COMMIT").await.expect("committed");
    assert_eq!(rows(&other).await, "1");
    // Several statements in one message are one transaction.
    assert_eq!(sqlstate(&client, "INSERT INTO d1 VALUES ('2025-01-02', 1, 1, 'x'); SELECT 1/0").await, "22012");
    assert_eq!(rows(&client).await, "1");
    assert_eq!(sqlstate(&client, "BEGIN; SELECT nosuch").await, "42703");
    assert_eq!(sqlstate(&client, "SELECT 1").await, "25P02");
    client.batch_execute("ROLLBACK").await.expect("rolled back");
}

/// A parameter of any type, given in its binary format.
#[derive(Debug)]
struct BinaryValue(Vec<u8>);

impl ToSql for BinaryValue {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn std::error::Error + Sync + Send>> {
        out.extend_from_slice(&self.0);
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}

#[tokio::test]
async fn range_is_accepted_as_a_binary_parameter() {
    let (_server, client) = start_connected().await;
    run(
        &client,
        "CREATE TABLE t (at timestamptz); INSERT INTO t VALUES ('1999-01-01'), ('2000-01-01'), ('2001-01-01')",
    )
    .await;
    let select = "SELECT count(*) || ' ' || $1::text FROM t WHERE at <@ $1";
    let select = client.prepare_typed(select, &[Type::TSTZ_RANGE]).await.unwrap();
    let epoch = [0, 0, 0, 8, 0, 0, 0, 0, 0, 0, 0, 0];
    // The first byte tells whether the range is empty, which bounds are inclusive, and which are missing.
    for (bytes, expected) in [
        (vec![0b1], "0 empty"),
        (vec![0b1_1000], "3 (,)"),
        ([&[0b1_0010][..], &epoch].concat(), r#"2 ["2000-01-01 00:00:00+00",)"#),
        ([&[0b1000][..], &epoch].concat(), r#"1 (,"2000-01-01 00:00:00+00")"#),
        ([&[0b110][..], &epoch].concat(), "22P03"),
        (vec![0b1, 0], "22P03"),
    ] {
        let outcome = client.query_one(&select, &[&BinaryValue(bytes)]).await;
        assert_eq!(outcome.map_or_else(|error| error.code().unwrap().code().to_owned(), |row| row.get(0)), expected);
    }

    let inferred = client.prepare("SELECT $1::daterange, tsrange(NULL, NULL) && $2").await.unwrap();
    assert_eq!(inferred.params(), [Type::DATE_RANGE, Type::TS_RANGE]);
}

#[tokio::test]
async fn infinite_timestamp_is_accepted_as_a_binary_parameter() {
    let (_server, client) = start_connected().await;
    run(&client, "CREATE TABLE t (at timestamptz, local timestamp)").await;
    let [first, last] = [i64::MIN, i64::MAX].map(|micros| BinaryValue(micros.to_be_bytes().to_vec()));
    client.execute("INSERT INTO t VALUES ($1, $2)", &[&first, &last]).await.unwrap();
    assert_eq!(column(&client, "SELECT at || ' ' || local FROM t").await, ["-infinity infinity"]);
}

#[tokio::test]
async fn enum_column_is_described_with_its_type() {
    let (_server, client) = start_connected().await;
    run(&client, "CREATE TYPE mood AS ENUM ('sad', 'calm'); CREATE TABLE t (m mood)").await;
    for sql in ["SELECT m, m::text FROM t", "INSERT INTO t VALUES ('sad') RETURNING m, m::text"] {
        let statement = client.prepare(sql).await.unwrap();
        let types: Vec<_> = statement.columns().iter().map(|column| column.type_().name()).collect();
        assert_eq!(types, ["mood", "text"], "{sql}");
    }
}
