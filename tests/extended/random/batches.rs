//! Tests that each execution in a driver's batch gets the count, rows and error that PostgreSQL gives it.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tests::fixtures::http::metric;
use tests::postgres::Postgres;
use tests::raw::{self, RawClient};
use tests::{Options, Server, wait_for_statement};

const COLUMNS: &str = "id serial, key int, ts timestamptz NOT NULL DEFAULT '2026-01-01Z', n int CHECK (n <> 13), \
                       code int, parent int";
/// The constraints and the options of each table. PostgreSQL does not get the options.
const TABLES: [(&str, &str); 5] = [
    ("UNIQUE (key, ts), PRIMARY KEY (id)", ""),
    ("UNIQUE (key, ts), UNIQUE (code)", ""),
    ("UNIQUE (key, ts), UNIQUE (code), FOREIGN KEY (parent) REFERENCES t (code)", ""),
    ("UNIQUE (key, ts), FOREIGN KEY (parent) REFERENCES parents", ""),
    ("UNIQUE (key, ts)", "WITH (tsdb.hypertable, tsdb.partition_column = 'ts', tsdb.segmentby = 'key')"),
];
const VALUES: [&str; 3] = ["($1, $2, $3, $4)", "($1, $2 + 0, $3, $4)", "($1, $2, $3, $4), ($1 + 7, 1, NULL, NULL)"];
const CONFLICT_CLAUSES: [&str; 9] = [
    "",
    "ON CONFLICT DO NOTHING",
    "ON CONFLICT (key, ts) DO NOTHING",
    "ON CONFLICT (key, ts) DO UPDATE SET n = excluded.n",
    "ON CONFLICT (key, ts) DO UPDATE SET key = excluded.key, n = t.n + excluded.n + 100",
    "ON CONFLICT (key, ts) DO UPDATE SET n = excluded.n WHERE t.n % 2 <> excluded.n % 2",
    "ON CONFLICT (key, ts) DO UPDATE SET code = excluded.code",
    "ON CONFLICT (key, ts) DO UPDATE SET n = $2 + 20",
    "ON CONFLICT (key, ts) DO UPDATE SET n = (SELECT count(*) + 20 FROM t)",
];
const RETURNING_CLAUSES: [&str; 4] = ["", "RETURNING id", "RETURNING id, key, n * 2", "RETURNING id, n, xmax = 0"];
const INTEGER: u32 = 23;

/// Returns the messages of a pipeline that executes one INSERT many times.
fn build_pipeline(random: &mut StdRng, insert: &str) -> Vec<u8> {
    let keys = *[5, 60, 100_000].choose(random).unwrap();
    let codes = *[40, 100_000, 100_000].choose(random).unwrap();
    let fault_rate = *[0.0, 0.0, 0.03].choose(random).unwrap();
    let name = *["", "batch"].choose(random).unwrap();
    let describes = random.random_bool(0.5);

    let mut messages = [raw::close(b'S', name), raw::parse(name, insert, &[INTEGER; 4])].concat();
    for _ in 0..random.random_range(2..40) {
        let n = if random.random_bool(fault_rate) { 13 } else { random.random_range(0..10) };
        let parent = if random.random_bool(fault_rate) { random.random_range(0..codes) } else { -1 };
        let mut values =
            [random.random_range(0..keys), n, random.random_range(0..codes), parent].map(|n| n.to_string());
        if random.random_bool(fault_rate / 3.0) {
            values[1] = "ten".to_owned();
        }
        messages.extend(raw::bind("", name, &values.each_ref().map(String::as_str)));
        if describes {
            messages.extend(raw::describe(b'P', ""));
        }
        messages.extend(raw::execute("", 0));
    }
    messages.extend(raw::sync());
    messages
}

/// Keeps what must be equal in both servers. A failed batch has used more numbers of the sequence, so its ids differ.
fn normalize(responses: Vec<String>) -> Vec<String> {
    let has_failed = responses.iter().any(|line| line.starts_with("error"));
    let shorten = |line: String| match line.split_once(' ') {
        Some(("error", text)) => Some(text[..5].to_owned()),
        Some(("row", values)) if has_failed => Some(values.split_once('|').unwrap_or_default().1.to_owned()),
        // PostgreSQL finds an invalid parameter at Bind, and we at Execute.
        Some(("columns" | "no", _)) => None,
        _ => (line != "bound").then_some(line),
    };
    responses.into_iter().filter_map(shorten).collect()
}

#[tokio::test]
async fn executions_keep_their_outcomes() {
    let server = Server::start_temporary(&Options::default()).await;
    let postgres = Postgres::start().await;
    let mut ours = RawClient::connect(server.port, "postgres");
    let mut theirs = RawClient::connect(postgres.port, "postgres");
    for client in [&mut ours, &mut theirs] {
        client.query("CREATE TABLE parents (id int PRIMARY KEY); INSERT INTO parents VALUES (-1)");
    }

    for seed in super::read_seeds(400) {
        let mut random = StdRng::seed_from_u64(seed);
        let (constraints, options) = *TABLES.choose(&mut random).unwrap();
        let [values, conflict, returning] =
            [&VALUES[..], &CONFLICT_CLAUSES, &RETURNING_CLAUSES].map(|choices| *choices.choose(&mut random).unwrap());
        let insert = format!("INSERT INTO t (key, n, code, parent) VALUES {values} {conflict} {returning}");
        let pipeline = build_pipeline(&mut random, &insert);
        let [begin, end] = *[["", ""], ["BEGIN", "COMMIT"], ["BEGIN; SAVEPOINT s", "ROLLBACK TO s; COMMIT"]]
            .choose(&mut random)
            .unwrap();

        let run = |client: &mut RawClient, options: &str| {
            client.query("DROP TABLE IF EXISTS t");
            client.query(&format!("CREATE TABLE t ({COLUMNS}, {constraints}) {options}"));
            let filled =
                client.query("INSERT INTO t (key, n, code) VALUES (-1, 0, -1), (1, 1, 1), (2, 2, 2), (3, 3, 3)");
            assert_eq!(filled, ["complete INSERT 0 4", "ready I"]);
            client.query(begin);
            let responses = normalize(client.exchange(&pipeline));
            client.query(end);
            (responses, normalize(client.query("SELECT id, key, n, code, parent FROM t ORDER BY key")))
        };
        assert_eq!(run(&mut ours, options), run(&mut theirs, ""), "SEED={seed} {constraints} {options}; {insert}");
    }
    assert!(metric(&server, "marigraph_pg_batched_executions_total") > 0.0);
}

#[tokio::test]
async fn batch_waits_for_locks_in_the_order_of_its_executions() {
    let server = Server::start_temporary(&Options::default()).await;
    let observer = server.connect("postgres").await;
    let [mut first, mut second] = [0, 1].map(|_| RawClient::connect(server.port, "postgres"));
    first.query("CREATE TABLE t (key int PRIMARY KEY, n int); INSERT INTO t SELECT generate_series(2, 50), 0");
    let sql = "INSERT INTO t VALUES ($1, 1) ON CONFLICT (key) DO UPDATE SET n = t.n + 1";
    let upsert = |keys: std::ops::Range<i32>| {
        let executions = keys.map(|key| [raw::bind("", "", &[&key.to_string()]), raw::execute("", 0)].concat());
        [raw::parse("", sql, &[]), executions.flatten().collect(), raw::sync()].concat()
    };

    // One statement would lock the stored rows first, and hold them while it waits for the new key 1.
    first.query("BEGIN");
    first.exchange(&upsert(1..2));
    second.send(&upsert(1..51));
    wait_for_statement(&observer, sql, 1).await;
    let responses = [first.exchange(&upsert(2..51)), first.query("COMMIT"), second.read_until_ready()].concat();
    assert_eq!(responses.iter().filter(|line| *line == "complete INSERT 0 1").count(), 99, "{responses:?}");
    assert_eq!(first.query("SELECT count(*) FROM t WHERE n = 2")[1], "row 50");
}

#[tokio::test]
async fn only_equal_statements_share_a_batch() {
    let server = Server::start_temporary(&Options::default()).await;
    let mut client = RawClient::connect(server.port, "postgres");
    client.query("CREATE TABLE t (id serial, n int)");
    let statements = [("a", "$1"), ("b", "$1"), ("c", "$1 + 10")];
    let prepare = |(name, value)| raw::parse(name, &format!("INSERT INTO t (n) VALUES ({value})"), &[INTEGER]);
    let execute = |(name, _)| [raw::bind("", name, &["1"]), raw::execute("", 0)].concat();
    client.exchange(&[statements.map(prepare).concat(), statements.map(execute).concat(), raw::sync()].concat());

    assert_eq!(client.query("SELECT array_agg(n ORDER BY id) FROM t")[1], "row {1,1,11}");
    assert_eq!(metric(&server, "marigraph_pg_batched_executions_total") as u64, 2);
}
