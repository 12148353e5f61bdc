//! Tests that SERIALIZABLE transactions on three dnodes have a serial order, and that REPEATABLE READ covers time
//! series.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tests::fixtures::cluster::Cluster;
use tests::fixtures::statements::{check_two_sessions, run, run_each, wait_for_row};
use tests::{Options, Server, cells, column, wait_for_statement};
use tokio_postgres::Client;

const SCHEMA: &str = "CREATE DATABASE d REPLICA 3 VGROUPS 3; CREATE DATABASE other REPLICA 3 VGROUPS 1; USE d;
    CREATE TABLE a (k int, ts timestamptz, id int); CREATE TABLE b (k int, ts timestamptz, id int);
    CREATE TABLE other.far (k int, ts timestamptz, id int);
    CREATE TABLE sharded (k int, ts timestamptz, id int)
        WITH (tsdb.hypertable, tsdb.segmentby = 'k', placement = 'sharded');
    CREATE STABLE series (ts timestamp, id int) TAGS (k int);
    CREATE TABLE counter (k int PRIMARY KEY, n int); INSERT INTO counter VALUES (0, 0)";
/// A transaction that writes cannot read the first of them, and a snapshot cannot read the last.
const TABLES: [&str; 5] = ["series", "a", "b", "sharded", "other.far"];
const KEYS: u32 = 4;

/// Starts three dnodes with two sessions on each.
async fn start() -> (Cluster, Vec<Client>) {
    let cluster = Cluster::start(3).await;
    run_each(&cluster.servers[0].connect("postgres").await, SCHEMA).await;
    let clients = join_all(cluster.servers.iter().cycle().take(6).map(|server| server.connect("d"))).await;
    (cluster, clients)
}

/// Returns the first column of the result, or `None` after 40001.
async fn try_query(client: &Client, sql: &str) -> Option<Vec<usize>> {
    match client.simple_query(sql).await {
        Ok(messages) => Some(cells(&messages).map(|row| row[0].unwrap().parse().unwrap()).collect()),
        Err(error) => {
            assert_eq!(error.code().map(|code| code.code()), Some("40001"), "{sql}: {error:?}");
            None
        }
    }
}

/// The reads and writes of a committed transaction. Each row that it inserts has its id.
#[derive(Debug, Default)]
struct Observations {
    is_read_only: bool,
    /// The tables and keys that it has read, with the ids that it saw.
    reads: Vec<((&'static str, u32), Vec<usize>)>,
    inserts: BTreeSet<(&'static str, u32)>,
    /// The values to which it has raised the counter.
    counts: Vec<usize>,
}

/// Runs a random transaction. Returns `None` if it fails with 40001.
async fn run_transaction(client: &Client, id: usize) -> Option<Observations> {
    let mut random = StdRng::seed_from_u64(id as u64);
    let mut seen = Observations { is_read_only: random.random_bool(0.3), ..Observations::default() };
    let mode = if seen.is_read_only && random.random() { "READ ONLY" } else { "" };
    run(client, &format!("BEGIN ISOLATION LEVEL SERIALIZABLE {mode}")).await;
    for _ in 0..random.random_range(2..5) {
        let key = random.random_range(0..KEYS);
        if seen.is_read_only || random.random_bool(0.45) {
            let table = TABLES[random.random_range(0..4) + usize::from(!seen.is_read_only)];
            let mut sql = format!("SELECT id FROM {table} WHERE k = {key}");
            if random.random_bool(0.2) {
                sql = format!("SAVEPOINT s; {sql}; ROLLBACK TO s");
            }
            let ids = try_query(client, &sql).await?;
            assert_eq!(ids.contains(&id), seen.inserts.contains(&(table, key)), "{sql}");
            seen.reads.push(((table, key), ids));
        } else if random.random_bool(0.15) {
            seen.counts.extend(try_query(client, "UPDATE counter SET n = n + 1 WHERE k = 0 RETURNING n").await?);
        } else {
            let table = TABLES[random.random_range(0..TABLES.len())];
            let time = format!("'2026-01-01'::timestamptz + interval '{id} seconds'");
            let sql = match table {
                "series" => format!("INSERT INTO series_{key} USING series TAGS ({key}) VALUES ({time}, {id})"),
                _ => format!("INSERT INTO {table} VALUES ({key}, {time}, {id})"),
            };
            try_query(client, &sql).await?;
            seen.inserts.insert((table, key));
        }
    }
    try_query(client, "COMMIT").await.map(|_| seen)
}

/// Returns the pairs of transactions of which the first must precede the second.
fn list_dependencies(history: &BTreeMap<usize, Observations>) -> BTreeSet<(usize, usize)> {
    let mut edges = BTreeSet::new();
    for (reader, seen) in history {
        for (place, ids) in &seen.reads {
            assert!(ids.iter().all(|id| history.contains_key(id)), "{reader} saw an aborted row among {ids:?}");
            for (writer, _) in history.iter().filter(|(_, other)| other.inserts.contains(place)) {
                edges.insert(if ids.contains(writer) { (*writer, *reader) } else { (*reader, *writer) });
            }
        }
    }
    let mut counts: Vec<_> = history.iter().flat_map(|(id, seen)| seen.counts.iter().map(|n| (*n, *id))).collect();
    counts.sort_unstable();
    assert!(counts.iter().map(|(n, _)| *n).eq(1..=counts.len()), "an update was lost: {counts:?}");
    edges.extend(counts.array_windows().map(|[first, second]| (first.1, second.1)));
    edges.retain(|(first, second)| first != second);
    edges
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_histories_have_a_serial_order() {
    let (_cluster, clients) = start().await;
    let rounds = tests::scaled(100).max(25);
    let sessions = clients.iter().enumerate().map(async |(session, client)| {
        let mut committed = Vec::new();
        for id in session * rounds..(session + 1) * rounds {
            match run_transaction(client, id).await {
                Some(seen) => committed.push((id, seen)),
                None => run(client, "ROLLBACK").await,
            }
        }
        committed
    });
    let history: BTreeMap<_, _> = join_all(sessions).await.into_iter().flatten().collect();

    // Remove the transactions that nothing precedes, until only cycles remain.
    let mut edges = list_dependencies(&history);
    while !edges.is_empty() {
        let later: BTreeSet<usize> = edges.iter().map(|(_, second)| *second).collect();
        let count = edges.len();
        edges.retain(|(first, _)| later.contains(first));
        assert!(edges.len() < count, "{} transactions have no serial order", later.len());
    }
    let total = clients.len() * rounds;
    println!("{} of {total} transactions have committed", history.len());
    assert!(history.values().filter(|seen| !seen.is_read_only).count() > total / 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_two_conflicting_transactions_commits() {
    let (_cluster, clients) = start().await;
    for (room, tables) in
        [["a", "a"], ["a", "b"], ["sharded", "sharded"], ["a", "sharded"], ["a", "other.far"]].iter().enumerate()
    {
        for (client, table) in clients.iter().zip(tables) {
            run(client, &format!("BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT count(*) FROM {table} WHERE k = {room}"))
                .await;
        }
        let bookings = clients.iter().zip(tables.iter().rev()).map(async |(client, table)| {
            let is_booked = try_query(client, &format!("INSERT INTO {table} VALUES ({room}, now(), 0); COMMIT")).await;
            run(client, "ROLLBACK").await;
            is_booked
        });
        assert_eq!(join_all(bookings).await.iter().flatten().count(), 1, "{tables:?}");
    }

    // A writer waits for a transaction that may write, but not for a READ ONLY one.
    let insert = "INSERT INTO sharded VALUES (9, now(), 1)";
    run(&clients[0], "BEGIN ISOLATION LEVEL SERIALIZABLE READ ONLY; SELECT * FROM sharded").await;
    run(&clients[1], "BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT * FROM sharded").await;
    tokio::join!(run(&clients[2], insert), async {
        wait_for_statement(&clients[5], insert, 1).await;
        assert_eq!(column(&clients[1], "SELECT count(*) FROM sharded WHERE k = 9; COMMIT").await, ["0"]);
    });
    assert_eq!(column(&clients[0], "SELECT count(*) FROM sharded WHERE k = 9").await, ["0"]);
}

/// Statements with their rows or their SQLSTATE. Those that start with `>` run in a second session.
const SCRIPT: &str = "
CREATE STABLE s (ts timestamp, v int) TAGS (k int); CREATE TABLE p (v int); CREATE VIEW recent AS SELECT * FROM s
INSERT INTO c1 USING s TAGS (1) VALUES ('2026-01-01', 1); SET lock_timeout = 50; CREATE DATABASE other
> SET lock_timeout = 50; CREATE TABLE other.far (v int)

# A snapshot has neither the rows nor the tags that follow it, but it has the transaction's own rows.
BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM p => 0
> INSERT INTO c1 VALUES ('2026-01-02', 2); INSERT INTO c2 USING s TAGS (2) VALUES ('2026-01-01', 4)
> ALTER TABLE c1 SET TAG k = 7; FLUSH DATABASE postgres
SELECT sum(v) FROM s; SELECT last(v) FROM c1; SELECT sum(v) FROM recent WHERE k = 1; SELECT count(*) FROM c2 => 1 1 1 0
INSERT INTO c2 VALUES ('2026-01-02', 8); INSERT INTO c3 USING s TAGS (3) VALUES ('2026-01-01', 16)
SELECT sum(v) FROM s; SELECT sum(v) FROM s WHERE k > 1; SELECT max(k) FROM s WHERE v > 0; SELECT v FROM c3 => 25 24 3 16
CREATE TABLE later (ts timestamp, v int) WITH (kind = 'series')
SELECT count(*) FROM later => 0
> INSERT INTO later VALUES ('2026-01-01', 1)
SELECT count(*) FROM later => 0
COMMIT; DELETE FROM c1 WHERE v = 1; SELECT v FROM c1 => 2
BEGIN ISOLATION LEVEL REPEATABLE READ; UPDATE c1 SET v = v + 1 => 0A000
ROLLBACK; BEGIN ISOLATION LEVEL REPEATABLE READ; ALTER TABLE c1 SET TAG k = 1 => 0A000
ROLLBACK; BEGIN ISOLATION LEVEL REPEATABLE READ; DELETE FROM c1 WHERE v = 2 => 0A000
ROLLBACK; BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM p => 0
> CREATE TABLE newer (ts timestamp, v int) WITH (kind = 'series')
SELECT count(*) FROM newer => 40001

# A deferred drop takes nothing along that another session has created meanwhile.
ROLLBACK; BEGIN; DROP TABLE c3
> DROP TABLE c3
> INSERT INTO c3 USING s TAGS (9) VALUES ('2026-01-01', 32)
COMMIT => 40001
SELECT v FROM c3 => 32
BEGIN; DROP TABLE newer
> CREATE VIEW reader AS SELECT v FROM newer
COMMIT => 2BP01
SELECT count(*) FROM reader => 0

# A time series cannot take the name of a plain table that ROLLBACK must bring back.
BEGIN; DROP TABLE p; CREATE STABLE p (ts timestamp, v int) TAGS (k int) => 42P07

# Time series have no locks.
ROLLBACK; SELECT * FROM s FOR UPDATE => 0A000
SELECT * FROM c1 FOR SHARE => 0A000
SELECT * FROM recent FOR UPDATE => 0A000
SELECT s.v FROM p JOIN s USING (v) FOR UPDATE OF p; LOCK s IN ACCESS SHARE MODE
SELECT 1; LOCK s => 1 0A000
LOCK p => 25P01
BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT count(*) FROM c1 => 1
> INSERT INTO c1 VALUES ('2026-01-03', 3); INSERT INTO p VALUES (1)
SELECT count(*) FROM c1; SELECT count(*) FROM p => 1 0
INSERT INTO p VALUES (2) => 0A000
ROLLBACK; BEGIN ISOLATION LEVEL SERIALIZABLE; INSERT INTO p VALUES (2); SELECT * FROM s => 0A000
ROLLBACK; BEGIN ISOLATION LEVEL SERIALIZABLE READ ONLY; SELECT * FROM p; SELECT * FROM other.far => 1 0A000

# A single statement has the default level, and keeps no lock.
ROLLBACK; SET default_transaction_isolation = serializable
> BEGIN; INSERT INTO p VALUES (3)
INSERT INTO other.far SELECT count(*) FROM p => 55P03
> COMMIT
SELECT count(*) FROM p => 2
> DELETE FROM p
";

/// Like [`SCRIPT`], for the writes to time series that a transaction buffers.
const BUFFERED_WRITES: &str = "
CREATE STABLE s (ts timestamp, v int) TAGS (g int); CREATE TABLE n (ts timestamp, v int) WITH (kind = 'series')
INSERT INTO c1 USING s TAGS (1) VALUES ('2026-01-05', 1); INSERT INTO n VALUES ('2026-01-05', 1)

# A DELETE or TRUNCATE leaves the rows that follow it.
BEGIN; DELETE FROM s WHERE ts < '2027-01-01'; TRUNCATE n
> INSERT INTO c1 VALUES ('2026-01-01', 2) ('2026-01-09', 4); INSERT INTO c2 USING s TAGS (2) VALUES ('2026-01-05', 8)
> INSERT INTO n VALUES ('2026-01-01', 2)
SELECT sum(v) FROM s; COMMIT; SELECT sum(v) FROM s; SELECT v FROM n => 14 14 2

# A large one leaves newer rows, and does not commit if its range has gained rows.
INSERT INTO c2 SELECT '2026-02-01'::timestamptz + i * interval '1 second', 0 FROM generate_series(1, 100001) i
BEGIN; DELETE FROM c2
> INSERT INTO c2 VALUES ('2026-01-01', 16)
COMMIT => 40001
BEGIN; SAVEPOINT a; DELETE FROM c2; ROLLBACK TO a
> INSERT INTO c2 VALUES ('2026-01-02', 16)
COMMIT; SELECT sum(v) FROM c2 => 40
BEGIN; DELETE FROM s WHERE g = 2
> INSERT INTO c2 VALUES ('2026-03-01', 32)
COMMIT; SELECT v FROM c2 => 32

# REPEATABLE READ appends, but it neither deletes rows nor replaces them.
BEGIN ISOLATION LEVEL REPEATABLE READ; DELETE FROM c1 WHERE ts = '2026-01-01' => 0A000
ROLLBACK; BEGIN ISOLATION LEVEL REPEATABLE READ; INSERT INTO c1 SELECT ts, v + 1 FROM c1 => 0A000
ROLLBACK; BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT v FROM n; INSERT INTO n VALUES ('2026-01-01', 3) => 2 0A000
ROLLBACK; BEGIN ISOLATION LEVEL REPEATABLE READ; TRUNCATE n; INSERT INTO n VALUES ('2026-01-01', 3)
SELECT sum(v) FROM s => 38
INSERT INTO c1 VALUES ('2025-12-01', 1) ('2026-03-01', 1) c2 VALUES ('2026-01-01', 1)
INSERT INTO c3 USING s TAGS (3) VALUES ('2026-01-01', 1); COMMIT; SELECT sum(v) FROM s; SELECT v FROM n => 42 3
CREATE TABLE keyed (ts timestamp, k int COMPOSITE KEY, v int); INSERT INTO keyed VALUES ('2026-01-01', 1, 1)
BEGIN ISOLATION LEVEL REPEATABLE READ; INSERT INTO keyed SELECT ts, k + 1, v FROM keyed
INSERT INTO keyed VALUES ('2026-01-01', 1, 2) => 0A000

# A drop is a write for SERIALIZABLE.
ROLLBACK; BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT v FROM c3; DROP TABLE c3 => 1 0A000
ROLLBACK; BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT v FROM c3; DROP STABLE s => 1 0A000
ROLLBACK; BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT v FROM keyed; ALTER TABLE keyed DROP COLUMN v => 1 0A000
ROLLBACK; BEGIN ISOLATION LEVEL SERIALIZABLE; DROP TABLE n; SELECT v FROM c3 => 0A000

# A change does not reach the successor of its child table, unless the transaction itself has created that.
ROLLBACK; BEGIN; INSERT INTO c3 USING s TAGS (3) VALUES ('2026-01-02', 1)
> DROP TABLE c3
> INSERT INTO c3 USING s TAGS (77) VALUES ('2026-01-01', 5)
COMMIT => 40001
BEGIN; DELETE FROM c3
> DROP TABLE c3
> INSERT INTO c3 USING s TAGS (78) VALUES ('2026-01-01', 6)
COMMIT => 40001
SELECT v FROM c3 => 6
BEGIN; INSERT INTO c3 VALUES ('2026-01-02', 1); DROP TABLE c3; INSERT INTO c3 USING s TAGS (4) VALUES ('2026-01-03', 7)
COMMIT; SELECT v FROM c3 => 7
";

#[tokio::test]
async fn each_level_keeps_its_promise_or_refuses() {
    let server = Server::start_temporary(&Options::default()).await;
    check_two_sessions(server.port, SCRIPT);
}

#[tokio::test]
async fn buffered_writes_spare_those_of_other_sessions() {
    let server = Server::start_temporary(&Options::default()).await;
    check_two_sessions(server.port, BUFFERED_WRITES);
}

#[tokio::test]
async fn implicit_transactions_spare_the_writes_of_other_sessions() {
    let server = Server::start_temporary(&Options::default()).await;
    let first = server.connect("postgres").await;
    let second = server.connect("postgres").await;
    let setup =
        "CREATE STABLE s (ts timestamp, v int) TAGS (g int); INSERT INTO c USING s TAGS (1) VALUES ('2026-01-05', 1)";
    run_each(&first, setup).await;

    // The message waits for a lock after its write, until the other session has made its own.
    let interleave = async |write: &str, other: &str| {
        run_each(&second, "SELECT pg_advisory_lock(1)").await;
        let message = format!("{write}; SELECT pg_advisory_xact_lock(2); SELECT pg_advisory_xact_lock(1)");
        let interfere = async {
            wait_for_row(&second, "SELECT pg_try_advisory_xact_lock(2)", "f").await;
            run_each(&second, &format!("{other}; SELECT pg_advisory_unlock(1)")).await;
        };
        tokio::join!(first.batch_execute(&message), interfere).0
    };
    interleave("DELETE FROM c", "INSERT INTO c VALUES ('2026-01-01', 2)").await.unwrap();
    assert_eq!(column(&first, "SELECT v FROM c").await, ["2"]);
    let replace = "DROP TABLE c; CREATE TABLE c USING s TAGS (77)";
    let refused = interleave("INSERT INTO c USING s TAGS (1) VALUES ('2026-01-02', 3)", replace).await.unwrap_err();
    assert_eq!(refused.code().unwrap().code(), "40001");
}
