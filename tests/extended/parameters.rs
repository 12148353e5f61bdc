//! Compares parameter handling with PostgreSQL 15: the types inferred for undeclared parameters, and the values stored
//! when the declared type differs from the column's.

use tests::postgres::Postgres;
use tests::raw::{RawClient, bind, execute, parse, sync};
use tests::{Options, Server};
use tests::{cells, column};
use tokio_postgres::Client;
use tokio_postgres::types::{ToSql, Type};

/// Statements, each with a value for `$1`. The session's time zone is Asia/Kolkata.
const STATEMENTS: [(&str, &str); 22] = [
    ("SELECT count(*) FROM d1 x WHERE x.ts::date = $1", "2024-04-02"),
    ("SELECT count(*) FROM d1 x JOIN d2 y ON x.id = y.id WHERE x.ts::date = $1", "2024-04-02"),
    ("SELECT count(*) FROM d1 x JOIN d2 y ON x.id = y.id AND y.ts::timestamp = $1", "2024-04-02 01:30"),
    (
        "SELECT count(*) FROM d1 x WHERE EXISTS (SELECT 1 FROM d2 y WHERE y.id = x.id AND y.ts::date <= $1)",
        "2024-04-01",
    ),
    ("SELECT count(*) FROM d1 x WHERE x.id IN (SELECT y.id FROM d2 y WHERE y.ts::date > $1)", "2024-04-01"),
    ("SELECT id FROM d1 WHERE ts::date = $1 UNION SELECT 99 ORDER BY id", "2024-04-02"),
    ("SELECT DISTINCT id FROM d1 WHERE ts::date = $1 ORDER BY id", "2024-04-02"),
    ("SELECT id FROM d1 WHERE ts::date = $1 ORDER BY id OFFSET 0", "2024-04-02"),
    ("SELECT count(*) FROM d1 x JOIN d2 y ON x.id = y.id WHERE x.ts::date BETWEEN $1 AND '2024-04-02'", "2024-04-02"),
    ("SELECT count(*) FROM d1 x JOIN d2 y ON x.id = y.id WHERE x.ts::date IN ($1, '2020-01-01')", "2024-04-02"),
    ("SELECT count(*) FROM d1 x JOIN d2 y ON x.id = y.id WHERE x.ts = $1", "2024-04-02 01:30"),
    (
        "SELECT count(*) FROM d1 x JOIN d2 y ON x.id = y.id WHERE CASE WHEN x.id > 0 THEN x.ts::date END = $1",
        "2024-04-02",
    ),
    ("SELECT coalesce($1, ts::date)::text FROM d1 ORDER BY id", "2024-04-02"),
    ("SELECT $1::varchar(3)", "abcdef"),
    ("SELECT '<' || $1::char(4) || '>'", "abcdef"),
    ("SELECT $1::timestamp(0)::text", "2024-04-01 12:00:00.5"),
    ("SELECT $1::timestamptz(3)::text", "2024-04-01 12:00:00.123456"),
    ("SELECT $1::time(1)::text", "12:00:00.45"),
    ("SELECT count(*) FROM pg_attribute WHERE attrelid = $1::regclass AND attnum > 0", "d1"),
    ("SELECT $1::regclass::oid", "pg_catalog.pg_class"),
    ("SELECT $1::regproc::oid", "int4in"),
    ("SELECT $1::uuid", "A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11"),
];

/// Returns a statement's parameter types and the rows that it returns for the value.
async fn describe_and_run(client: &Client, (sql, value): (&str, &str)) -> String {
    let types = match client.prepare(sql).await {
        Ok(statement) => format!("{:?}", statement.params()),
        Err(error) => format!("{error:?}"),
    };
    let run = format!("PREPARE p AS {sql}; EXECUTE p('{value}'); DEALLOCATE p");
    let messages = match client.simple_query(&run).await {
        Ok(messages) => messages,
        Err(error) => return format!("{types} {error:?}"),
    };
    let rows = cells(&messages).map(|row| row[0].unwrap_or("NULL"));
    format!("{types} {:?}", rows.collect::<Vec<_>>())
}

/// Runs a DELETE with a parameter and returns the remaining ids.
async fn ids_after_delete(client: &Client, table: &str) -> String {
    let run = format!("PREPARE q AS DELETE FROM {table} WHERE ts::date = $1; EXECUTE q('2024-04-02'); DEALLOCATE q");
    client.simple_query(&run).await.expect("rows go");
    column(client, &format!("SELECT id FROM {table} ORDER BY id")).await.join(" ")
}

#[tokio::test]
async fn parameter_types_are_inferred_from_casts() {
    let server = Server::start_temporary(&Options::default()).await;
    let postgres = Postgres::start().await;
    server.connect("postgres").await.batch_execute("CREATE DATABASE d KEEP 36500").await.expect("a database");
    let ours = server.connect("d").await;
    let theirs = postgres.connect().await;
    for (client, options) in [(&ours, "WITH (kind = 'series')"), (&theirs, "")] {
        for table in ["d1", "d2"] {
            let made = format!(
                "SET TIME ZONE 'Asia/Kolkata'; CREATE TABLE {table} (ts TIMESTAMPTZ, id INT) {options};
                 INSERT INTO {table} VALUES ('2024-03-31 23:30', 1), ('2024-04-01 12:00', 2), ('2024-04-02 01:30', 3)"
            );
            client.batch_execute(&made).await.expect("a table");
        }
    }
    let mut wrong = Vec::new();
    for statement in STATEMENTS {
        let ours = describe_and_run(&ours, statement).await;
        let theirs = describe_and_run(&theirs, statement).await;
        if ours != theirs {
            wrong.push(format!("{}\n  ours   {ours}\n  theirs {theirs}", statement.0));
        }
    }
    assert_eq!(wrong, Vec::<String>::new());
    assert_eq!(ids_after_delete(&ours, "d1").await, ids_after_delete(&theirs, "d1").await);
}

/// The columns of the table `w`, with their types in Marigraph and in PostgreSQL.
const COLUMNS: [(&str, &str, &str); 8] = [
    ("d", "DOUBLE", "FLOAT8"),
    ("f", "REAL", "REAL"),
    ("n", "DECIMAL(10, 2)", "NUMERIC(10, 2)"),
    ("i", "INT", "INT4"),
    ("s", "SMALLINT", "INT2"),
    ("l", "BIGINT", "INT8"),
    ("v", "VARCHAR(30)", "VARCHAR(30)"),
    ("b", "BOOL", "BOOL"),
];

/// Text parameters, each with the oid of its type.
const TEXTS: [(u32, &str); 15] = [
    (701, "2.5"),
    (701, "-3.5"),
    (701, "1e2"),
    (701, "1e10"),
    (701, "0.12345678901234567"),
    (700, "0.1"),
    (700, "2.5"),
    (1700, "2.5"),
    (1700, "1.455"),
    (1700, "99999"),
    (23, "7"),
    (20, "-70000"),
    (20, "1234567"),
    (16, "t"),
    (16, "false"),
];

async fn start_with_tables() -> (tempfile::TempDir, Server, Postgres) {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let server = Server::start(folder.path(), &Options::default()).await;
    let postgres = Postgres::start().await;
    let list = |at: usize| COLUMNS.map(|(name, ours, theirs)| format!("{name} {}", [ours, theirs][at])).join(", ");
    let ours =
        format!("CREATE TABLE w (ts TIMESTAMP, {0}); CREATE TABLE p (k INT, {0}) WITH (kind = 'plain')", list(0));
    let theirs = format!("CREATE TABLE w (ts TIMESTAMPTZ, {0}); CREATE TABLE p (k INT, {0})", list(1));
    server.connect("postgres").await.batch_execute(&ours).await.expect("tables");
    postgres.connect().await.batch_execute(&theirs).await.expect("tables");
    (folder, server, postgres)
}

/// Returns a column's value after an INSERT, or the INSERT's error. Empties the table afterwards.
async fn take_stored_value(client: &Client, table: &str, name: &str, refused: Option<String>) -> String {
    let rows = column(client, &format!("SELECT {name} FROM {table}")).await;
    client.batch_execute(&format!("DELETE FROM {table}")).await.expect("rows go");
    match refused {
        // PostgreSQL rejects these because of the type, and Marigraph because of the value.
        Some(state) if ["22P02", "42804"].contains(&state.as_str()) => "refused".to_owned(),
        refused => refused.unwrap_or_else(|| rows.join(" ")),
    }
}

fn insert_sql(table: &str, name: &str) -> String {
    match table {
        "w" => format!("INSERT INTO w (ts, {name}) VALUES ('2024-01-01', $1)"),
        _ => format!("INSERT INTO p (k, {name}) VALUES (1, $1)"),
    }
}

fn record_mismatch(wrong: &mut Vec<String>, what: String, both: [String; 2]) {
    if both[0] != both[1] {
        wrong.push(format!("{what}: ours {}, theirs {}", both[0], both[1]));
    }
}

#[tokio::test]
async fn text_of_another_type_is_converted() {
    let (_folder, server, postgres) = start_with_tables().await;
    let clients = [server.connect("postgres").await, postgres.connect().await];
    let ports = [server.port, postgres.port];
    let mut wrong = Vec::new();
    for (at, (name, ..)) in COLUMNS.into_iter().enumerate() {
        for (oid, value) in TEXTS {
            for table in tests::sample(["w", "p"], at % 2) {
                let mut both = [String::new(), String::new()];
                for (at, client) in clients.iter().enumerate() {
                    let port = ports[at];
                    let sql = insert_sql(table, name);
                    let answers = tokio::task::spawn_blocking(move || {
                        let sent = [parse("", &sql, &[oid]), bind("", "", &[value]), execute("", 0), sync()].concat();
                        RawClient::connect(port, "postgres").exchange(&sent)
                    });
                    let answers = answers.await.expect("the statement runs");
                    let refused =
                        answers.iter().find_map(|answer| Some(answer.strip_prefix("error ")?[..5].to_owned()));
                    both[at] = take_stored_value(client, table, name, refused).await;
                }
                record_mismatch(&mut wrong, format!("{value} of type {oid} in {table}.{name}"), both);
            }
        }
    }
    assert_eq!(wrong, Vec::<String>::new());
}

#[tokio::test]
async fn binary_numbers_of_another_type_are_converted() {
    let (_folder, server, postgres) = start_with_tables().await;
    let clients = [server.connect("postgres").await, postgres.connect().await];
    let values: [(Type, Box<dyn ToSql + Sync>); 10] = [
        (Type::INT2, Box::new(5_i16)),
        (Type::INT4, Box::new(-5_i32)),
        (Type::INT4, Box::new(123_456_789_i32)),
        (Type::INT8, Box::new(16_777_217_i64)),
        (Type::INT8, Box::new(9_007_199_254_740_993_i64)),
        (Type::FLOAT8, Box::new(2.5_f64)),
        (Type::FLOAT8, Box::new(1e300_f64)),
        (Type::FLOAT4, Box::new(0.1_f32)),
        (Type::FLOAT4, Box::new(-3.5_f32)),
        (Type::BOOL, Box::new(true)),
    ];
    let mut wrong = Vec::new();
    for (name, ..) in COLUMNS {
        for (value_type, value) in &values {
            for table in ["w", "p"] {
                let mut both = [String::new(), String::new()];
                for (client, answer) in clients.iter().zip(&mut both) {
                    let done =
                        match client.prepare_typed(&insert_sql(table, name), std::slice::from_ref(value_type)).await {
                            Ok(statement) => client.execute(&statement, &[value.as_ref()]).await.map(|_| ()),
                            Err(error) => Err(error),
                        };
                    let refused = done.err().map(|error| error.code().map_or("?", |code| code.code()).to_owned());
                    *answer = take_stored_value(client, table, name, refused).await;
                }
                record_mismatch(&mut wrong, format!("{value:?} of type {value_type} in {table}.{name}"), both);
            }
        }
    }
    assert_eq!(wrong, Vec::<String>::new());
}
