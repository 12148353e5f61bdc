//! Compares sessions, settings and transactions with PostgreSQL 15, message by message.
//!
//! Each script is sent to both servers, and all responses must be identical. The scripts under `tests/data/session` are
//! simple queries. A line `-- what` starts a script, with its own connection and a fresh table `t (a int)`, and each
//! further line is one message. Pipelines are defined in this file.

use tests::postgres::Postgres;
use tests::raw::{RawClient, bind, close, describe, execute, message, parse, query, statement, sync};
use tests::{Options, Server, root};

/// A sequence of messages. The responses to each are read up to ReadyForQuery.
struct Script {
    name: String,
    messages: Vec<Vec<u8>>,
}

fn script(what: &str, messages: Vec<Vec<u8>>) -> Script {
    Script { name: what.to_owned(), messages }
}

/// Reads the scripts of a file.
fn read_scripts(name: &str) -> Vec<Script> {
    let text = std::fs::read_to_string(root().join("tests/data/session").join(name)).expect("the scripts are there");
    let mut scripts: Vec<Script> = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match line.strip_prefix("-- ") {
            Some(what) => scripts.push(script(what, Vec::new())),
            None => scripts.last_mut().expect("a script has begun").messages.push(query(line)),
        }
    }
    scripts
}

/// Sends the scripts to both servers and asserts that the responses are equal.
async fn compare_with_postgres(scripts: Vec<Script>) {
    let server = Server::start_temporary(&Options::default()).await;
    let postgres = Postgres::start().await;
    let done = tokio::task::spawn_blocking(move || {
        let mut wrong = Vec::new();
        for Script { name: what, messages } in scripts {
            let mut ours = RawClient::connect(server.port, "postgres");
            let mut theirs = RawClient::connect(postgres.port, "postgres");
            for raw in [&mut ours, &mut theirs] {
                let made =
                    raw.query("DROP TABLE IF EXISTS t; CREATE TABLE t (a int); SET client_min_messages = notice");
                assert!(made.iter().all(|answer| !answer.starts_with("error")), "{made:?}");
            }
            for (at, message) in messages.iter().enumerate() {
                let ours = ours.exchange(message);
                let theirs = theirs.exchange(message);
                if ours != theirs {
                    let sent = String::from_utf8_lossy(message).replace(|c: char| c.is_control(), " ");
                    wrong.push(format!(
                        "{what}, message {}: {sent}\n  ours   {}\n  theirs {}\n",
                        at + 1,
                        ours.join("\n         "),
                        theirs.join("\n         ")
                    ));
                }
            }
        }
        wrong
    });
    let wrong = done.await.expect("the scripts run");
    assert!(wrong.is_empty(), "{} differ\n{}", wrong.len(), wrong.join("\n"));
}

#[tokio::test]
async fn transactions() {
    compare_with_postgres(read_scripts("transactions.txt")).await;
}

#[tokio::test]
async fn read_only_transactions() {
    compare_with_postgres(read_scripts("read_only.txt")).await;
}

#[tokio::test]
async fn settings() {
    compare_with_postgres(read_scripts("settings.txt")).await;
}

#[tokio::test]
async fn encodings() {
    let bytes = |sql: &[u8]| message(b'Q', &[sql, &[0]].concat());
    let with = |sql: &[u8], value: &[u8]| {
        let mut bound = [&[0, 0, 0, 0, 0, 1][..], &(value.len() as u32).to_be_bytes(), value].concat();
        bound.extend([0, 0]);
        [message(b'P', &[&[0], sql, &[0, 0, 0]].concat()), message(b'B', &bound), execute("", 0), sync()].concat()
    };
    let scripts = ["LATIN1", "WIN1252"].map(|name| {
        let messages = vec![
            query(&format!("SET client_encoding = '{name}'; SHOW client_encoding")),
            bytes(b"SELECT 'f\xfcr' AS gr\xf6\xdfe, octet_length('f\xfcr'), chr(252) = '\xfc'"),
            with(b"SELECT $1::text, length($1::text)", b"\xe9t\xe9"),
            bytes(b"SELECT chr(8364)"),
            bytes(b"SELECT octet_length('\x80'), octet_length('\x9f')"),
            bytes(b"SELECT octet_length('\x81')"),
            bytes(b"SELECT \xe9t\xe9"),
            query("COPY (SELECT chr(233), 1) TO STDOUT"),
            query("COPY (SELECT chr(233) AS a) TO STDOUT (FORMAT csv, HEADER)"),
            query("SET client_encoding = 'UTF8'"),
            query("SELECT 'für'"),
        ];
        script(name, messages)
    });
    let ascii = vec![
        query("SET NAMES 'sql_ascii'"),
        query("SELECT 'für'"),
        bytes(b"SELECT 'f\xfcr'"),
        with(b"SELECT $1::text", "\u{e9}t\u{e9}".as_bytes()),
        query("RESET client_encoding"),
    ];
    compare_with_postgres(scripts.into_iter().chain([script("SQL_ASCII", ascii)]).collect()).await;
}

/// Builds a pipeline of these statements, ending with Sync.
fn pipeline(texts: &[&str]) -> Vec<u8> {
    let statements: Vec<u8> = texts.iter().flat_map(|text| statement(text)).collect();
    [statements, sync()].concat()
}

#[tokio::test]
async fn pipelines() {
    compare_with_postgres(vec![
        script(
            "a pipeline is one transaction up to Sync",
            vec![
                pipeline(&["INSERT INTO t VALUES (1)", "SELECT nosuch"]),
                query("SELECT a FROM t"),
                pipeline(&["INSERT INTO t VALUES (1)", "COMMIT", "INSERT INTO t VALUES (2)"]),
                pipeline(&[
                    "INSERT INTO t VALUES (3)",
                    "COMMIT",
                    "INSERT INTO t VALUES (4)",
                    "SELECT nosuch",
                    "INSERT INTO t VALUES (5)",
                ]),
                query("SELECT a FROM t ORDER BY a"),
                pipeline(&["INSERT INTO t VALUES (6)", "ROLLBACK", "INSERT INTO t VALUES (7)"]),
                query("SELECT a FROM t ORDER BY a"),
            ],
        ),
        script(
            "BEGIN in a pipeline",
            vec![
                pipeline(&["INSERT INTO t VALUES (6)", "BEGIN", "INSERT INTO t VALUES (7)"]),
                query("ROLLBACK"),
                query("SELECT a FROM t ORDER BY a"),
                pipeline(&["BEGIN", "INSERT INTO t VALUES (8)", "COMMIT"]),
                query("SELECT a FROM t ORDER BY a"),
                pipeline(&["BEGIN", "INSERT INTO t VALUES (9)", "SELECT nosuch", "COMMIT"]),
                pipeline(&["SELECT 1"]),
                pipeline(&["ROLLBACK"]),
                query("SELECT a FROM t ORDER BY a"),
            ],
        ),
    ])
    .await;
}

#[tokio::test]
async fn names_are_shared_by_sql_and_protocol() {
    let fetch = |name: &str, limit| [describe(b'P', name), execute(name, limit), sync()].concat();
    let unnamed = |name: &str, values: &[&str]| [bind("", name, values), execute("", 0), sync()].concat();
    compare_with_postgres(vec![
        script(
            "a cursor is a portal",
            vec![
                query("INSERT INTO t VALUES (1), (2), (3), (4), (5)"),
                query("BEGIN; DECLARE c CURSOR FOR SELECT a FROM t ORDER BY a"),
                fetch("c", 2),
                query("FETCH 1 FROM c"),
                fetch("c", 0),
                fetch("c", 0),
                query("COMMIT"),
                fetch("c", 0),
                query("BEGIN; DECLARE c CURSOR FOR SELECT 1"),
                [parse("", "SELECT 2", &[]), bind("c", "", &[]), sync()].concat(),
                query("ROLLBACK"),
                query("BEGIN; DECLARE c CURSOR FOR SELECT 1"),
                [close(b'P', "c"), close(b'P', "nosuch"), sync()].concat(),
                query("FETCH c"),
                query("ROLLBACK"),
                query("BEGIN; DECLARE c BINARY CURSOR FOR SELECT 'x'::text; FETCH c; COMMIT"),
            ],
        ),
        script(
            "statements of PREPARE and of Parse",
            vec![
                [parse("s", "SELECT $1::int + 1", &[]), sync()].concat(),
                query("EXECUTE s(4)"),
                query("PREPARE s AS SELECT 1"),
                query("DEALLOCATE s"),
                unnamed("s", &["1"]),
                query("PREPARE s (int) AS SELECT $1 * 2"),
                [parse("s", "SELECT 1", &[]), sync()].concat(),
                [describe(b'S', "s"), sync()].concat(),
                unnamed("s", &["21"]),
                query("DEALLOCATE ALL"),
                [parse("s", "SELECT 'again'", &[]), sync()].concat(),
                unnamed("s", &[]),
                [close(b'S', "s"), sync()].concat(),
                query("EXECUTE s"),
            ],
        ),
        script(
            "rows without columns",
            vec![
                query("SELECT"),
                query("INSERT INTO t VALUES (1), (2); SELECT FROM t"),
                [parse("", "SELECT", &[]), describe(b'S', ""), bind("", "", &[]), execute("", 0), sync()].concat(),
                query("SELECT WHERE false"),
                query("SELECT count(*) FROM (SELECT) x"),
                query("SELECT EXISTS (SELECT WHERE true), EXISTS (SELECT FROM t WHERE a > 5)"),
                query(""),
                query(";"),
            ],
        ),
    ])
    .await;
}

/// Statements whose inferred parameter types are compared with PostgreSQL's.
const PARAMETERS: &[&str] = &[
    "SELECT $1",
    "SELECT $1::int + 1",
    "SELECT $1::timestamptz, $2::date, $3::text[] AS texts, $4::numeric(10,2), $5::double precision, $6::bool",
    "SELECT CAST($1 AS bigint), $2::varchar(5), $3::oid, $4::interval, $5::bytea, $6::smallint, $7::real",
    "SELECT 5 + $1, $2 - 1.5::float8, $3 || 'x', $4 = 5",
    "SELECT now() + $1, now() - $2, now() > $3",
    "SELECT a FROM t WHERE a = $1 AND a > $2",
    "SELECT a FROM t WHERE a = ANY($1)",
    "SELECT a FROM t WHERE a IN ($1, $2) OR a BETWEEN $3 AND $4",
    "SELECT a FROM t WHERE $1",
    "SELECT a FROM t WHERE NOT $1 AND $2",
    "SELECT a FROM t LIMIT $1 OFFSET $2",
    "SELECT a FROM t ORDER BY a FETCH FIRST $1 ROWS ONLY",
    "SELECT coalesce($1, 5) > 1, nullif($2, 5) > 1",
    "SELECT CASE WHEN $1 THEN $2 ELSE 3 END",
    "SELECT CASE a WHEN $1 THEN 'x' ELSE $2 END FROM t",
    "SELECT $1 UNION SELECT 5",
    "SELECT count(*) FROM (VALUES ($1, 1), (2, $2)) v",
    "SELECT * FROM (VALUES ($1::int, $2::text)) v (a, b)",
    "SELECT date_trunc($1, now()), to_char(now(), $2), left('abc', $3), repeat('x', $4), substr('abc', $5) AS rest",
    "SELECT $1 LIKE $2",
    "SELECT lag(a, $1) OVER () FROM t",
    "SELECT count(*) FILTER (WHERE $1) FROM t",
    "SELECT sum(a) FROM t HAVING sum(a) > $1",
    "INSERT INTO t VALUES ($1)",
    "INSERT INTO t (a) SELECT $1",
    "UPDATE t SET a = $1 WHERE a = $2",
    "UPDATE t SET a = a + $1",
    "DELETE FROM t WHERE a = $1",
    "WITH x AS (SELECT a FROM t WHERE a = $1) SELECT * FROM x WHERE a < $2",
    "SELECT EXISTS (SELECT 1 FROM t WHERE a = $1)",
    "SELECT ARRAY[$1, 5] IS NULL",
    "SELECT current_setting($1, $2), set_config($3, $4, $5)",
];

#[tokio::test]
async fn parameter_types_are_inferred_from_context() {
    let described = |sql: &&str| [parse("", sql, &[]), describe(b'S', ""), sync()].concat();
    compare_with_postgres(vec![script("types of parameters", PARAMETERS.iter().map(described).collect())]).await;
}
