//! Compares RETURNING, UPDATE … FROM and DELETE … USING with PostgreSQL 15, and tests them with concurrent sessions.

use futures::future::join_all;
use tests::postgres::Postgres;
use tests::{Options, Server};
use tokio_postgres::types::ToSql;
use tokio_postgres::{Client, SimpleQueryMessage};

use crate::uncommitted_rows::Random;

const SCHEMA: &str = "
    CREATE TABLE t (id serial PRIMARY KEY, name varchar(8) NOT NULL DEFAULT 'new', n int, price numeric(6, 2));
    CREATE TABLE u (id int, note text, extra jsonb);
    CREATE TABLE k (a int, b int, v int, PRIMARY KEY (a, b));
    INSERT INTO u VALUES (1, 'one', '{\"a\": 1}'), (2, 'two', NULL), (2, 'two', NULL), (9, 'nine', '[]');
    INSERT INTO k VALUES (1, 1, 0), (1, 2, 0), (2, 1, 0)";

const STATEMENTS: &[&str] = &[
    "INSERT INTO t (n) VALUES (1) RETURNING id",
    "INSERT INTO t (name, price) VALUES ('b', 1.005), (DEFAULT, NULL) RETURNING *",
    "INSERT INTO t DEFAULT VALUES RETURNING t.id, t.id, public.t.name, n IS NULL, upper(name) AS loud",
    "INSERT INTO t AS x (n) SELECT g FROM generate_series(1, 3) g ORDER BY g DESC RETURNING x.*",
    "INSERT INTO t (n) SELECT id FROM u WHERE false RETURNING id",
    "INSERT INTO u SELECT a + 20 FROM k RETURNING id, (SELECT count(*) FROM u)",
    "INSERT INTO u SELECT 30 RETURNING note",
    "INSERT INTO t (id) VALUES (1) RETURNING id",
    "INSERT INTO t (id, name) VALUES (50, NULL) RETURNING name",
    "INSERT INTO t (id, n) VALUES (50, 0) RETURNING 1 / n",
    "INSERT INTO t (id) VALUES (50) RETURNING missing",
    "INSERT INTO t (id) VALUES (50) RETURNING count(*)",
    "INSERT INTO t (id) VALUES (50) RETURNING row_number() OVER ()",
    "INSERT INTO t (id) VALUES (50) RETURNING generate_series(1, 2)",
    "INSERT INTO t (id) VALUES (50) RETURNING",
    "UPDATE t SET n = 2.5, price = 1.239 WHERE id < 3 RETURNING id, n, price, n + 1",
    "UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n, (SELECT n FROM t o WHERE o.id = t.id)",
    "UPDATE t SET (name, n) = (DEFAULT, 7) WHERE id = 2 RETURNING row_to_json(t)",
    "UPDATE t SET (name, n) = ('a', 1, 2)",
    "UPDATE t SET n = 0 WHERE id < 0 RETURNING *",
    "UPDATE t SET n = 0 RETURNING 1 / n",
    "UPDATE t SET name = u.note FROM u WHERE u.id = t.id",
    "UPDATE t x SET n = n + 1 FROM u WHERE u.id = x.id RETURNING *",
    "UPDATE t SET n = 1 FROM u WHERE u.id = t.id RETURNING id",
    "UPDATE t SET n = 1 FROM t",
    "UPDATE t SET n = v.n FROM (VALUES (1, 10), (3, 30)) v (id, n) WHERE v.id = t.id RETURNING t.n, v.*",
    "UPDATE t SET n = 5 FROM t old WHERE old.id = t.id RETURNING t.id, old.n, t.n",
    "UPDATE t SET n = k.b FROM u LEFT JOIN k ON k.b = u.id AND k.a = 2 WHERE u.id = t.id RETURNING n, extra -> 'a', a",
    "UPDATE t SET n = g FROM generate_series(2, 3) g WHERE g = id RETURNING id, g",
    "UPDATE t SET n = x FROM unnest(ARRAY[4, 5]) x WHERE x = id RETURNING id, x",
    "UPDATE k SET b = 3 WHERE a = 2 RETURNING *",
    "UPDATE k SET b = 2 WHERE a = 1 AND b = 1",
    "DELETE FROM t USING u WHERE u.id = t.id AND note = 'two' RETURNING t.id, note",
    "DELETE FROM t WHERE id > 5 RETURNING *",
    "DELETE FROM k USING u WHERE false",
    "DELETE FROM k USING u",
    "DELETE FROM u RETURNING id",
];

/// A session on Marigraph and one on PostgreSQL, with the same tables.
pub(crate) struct Comparison {
    pub(crate) clients: [Client; 2],
    _servers: (Server, Postgres, tempfile::TempDir),
}

impl Comparison {
    pub(crate) async fn start(schema: &str) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let server = Server::start(folder.path(), &Options::default()).await;
        let postgres = Postgres::start().await;
        let clients = [server.connect("postgres").await, postgres.connect().await];
        for client in &clients {
            client.batch_execute(schema).await.expect("the tables are created");
        }
        Self { clients, _servers: (server, postgres, folder) }
    }

    /// Runs a statement on both servers, and describes the difference between their results if there is one.
    pub(crate) async fn difference(&self, sql: &str) -> Option<String> {
        let actual = run(&self.clients[0], sql).await;
        let expected = run(&self.clients[1], sql).await;
        let is_equal = match (&actual, &expected) {
            (Ok(actual), Ok(expected)) => actual == expected,
            (Err(actual), Err(expected)) => actual.code() == expected.code(),
            _ => false,
        };
        (!is_equal).then(|| format!("{sql}\n  Marigraph: {actual:?}\n  PostgreSQL: {expected:?}"))
    }
}

/// Returns the column names, rows and row count of a statement. Only the rows of an INSERT keep their order.
async fn run(client: &Client, sql: &str) -> Result<Vec<String>, tokio_postgres::Error> {
    let describe = |message: &SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => format!("{:?}", (0..row.len()).map(|index| row.get(index)).collect::<Vec<_>>()),
        other => format!("{other:?}"),
    };
    let mut lines: Vec<String> = client.simple_query(sql).await?.iter().map(describe).collect();
    if !sql.starts_with("INSERT") {
        lines.sort();
    }
    Ok(lines)
}

#[tokio::test]
async fn statements_match_postgres() {
    let comparison = Comparison::start(SCHEMA).await;
    let mut differences = Vec::new();
    for statement in STATEMENTS {
        differences.extend(comparison.difference(statement).await);
    }
    for table in ["t", "u", "k"] {
        differences.extend(comparison.difference(&format!("SELECT * FROM {table}")).await);
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

fn random_statement(random: &mut Random) -> String {
    let a = random.below(4);
    let b = random.below(4);
    let v = random.below(20);
    match random.below(16) {
        0..4 => format!("INSERT INTO k VALUES ({a}, {b}, {v}) RETURNING *"),
        4 => format!("UPDATE k SET v = v + {v} WHERE a = {a} RETURNING b, v"),
        5 => format!("UPDATE k SET b = {} WHERE a = {a} AND b = {b} RETURNING *", v % 4),
        6 => format!("UPDATE k SET v = v + id FROM u WHERE id = a AND b <= {b} RETURNING k.*, note"),
        7 => "UPDATE k SET v = o.v FROM k o WHERE o.a = k.b AND o.b = k.a RETURNING k.*, o.a".to_owned(),
        8 => format!("DELETE FROM k WHERE v > {v} AND a = {a} RETURNING *"),
        9 => format!("DELETE FROM k USING u WHERE id = b AND a = {a} RETURNING v, note"),
        10 => "BEGIN; SAVEPOINT s".to_owned(),
        11 | 12 => "ROLLBACK TO s".to_owned(),
        13 => "COMMIT".to_owned(),
        _ => "SELECT * FROM k".to_owned(),
    }
}

#[tokio::test]
async fn seeded_history_matches_postgres() {
    let comparison = Comparison::start(SCHEMA).await;
    let mut random = Random(1);
    for step in 0..500 {
        assert_eq!(comparison.difference(&random_statement(&mut random)).await, None, "step {step}");
    }
}

#[tokio::test]
async fn prepared_statements_match_postgres_on_every_execution() {
    let comparison = Comparison::start(SCHEMA).await;
    for sql in [
        "INSERT INTO t (n) VALUES ($1) RETURNING n + $2, name, price",
        "UPDATE t SET n = n + $1 WHERE id = $2 RETURNING n, t.*",
        "UPDATE t SET n = $1 + (WITH m AS (SELECT n FROM t) SELECT max(m.n) FROM m, m o) WHERE id = $2 RETURNING n",
        "UPDATE t SET n = $1 FROM u WHERE t.id = $2 AND u.id = 1 RETURNING n, u.*",
        "DELETE FROM t WHERE id = $1 RETURNING n * $2",
    ] {
        let mut results = Vec::new();
        for client in &comparison.clients {
            let statement = client.prepare(sql).await.expect(sql);
            let columns: Vec<_> = statement.columns().iter().map(|column| column.type_().clone()).collect();
            let mut values: Vec<i32> = Vec::new();
            for value in 1..=3_i32 {
                let parameters: [&(dyn ToSql + Sync); 2] = [&value, &value];
                values.push(client.query_one(&statement, &parameters).await.expect(sql).get(0));
            }
            results.push((statement.params().to_vec(), columns, values));
        }
        assert_eq!(results[0], results[1], "{sql}");
    }
}

#[tokio::test]
async fn concurrent_deletes_return_each_row_once() {
    const JOBS: i32 = 40;
    let server = Server::start_temporary(&Options::default()).await;
    let fill = format!("CREATE TABLE jobs (id int); INSERT INTO jobs SELECT * FROM generate_series(1, {JOBS})");
    server.connect("postgres").await.batch_execute(&fill).await.expect("the table is filled");
    let workers = (0..4).map(async |_| {
        let client = server.connect("postgres").await;
        let mut taken = Vec::new();
        for id in 1..=JOBS {
            let row = client.query_opt("DELETE FROM jobs WHERE id = $1 RETURNING id", &[&id]).await.expect("deleted");
            taken.extend(row.map(|row| row.get::<_, i32>(0)));
        }
        taken
    });
    let mut taken = join_all(workers).await.concat();
    taken.sort_unstable();
    assert_eq!(taken, (1..=JOBS).collect::<Vec<_>>());
}
