//! Tests that a statement beside DDL sees the old definitions and rows, or the new ones, and never a mixture.

use std::sync::atomic::{AtomicBool, Ordering};

use tests::fixtures::cluster::Cluster;
use tests::fixtures::statements::run_all;
use tests::raw::{self, RawClient};
use tests::{Options, Server, scaled};

/// DDL that is repeated, and a query whose result is right before and after each of its statements.
struct Migration {
    setup: &'static str,
    /// The statements of one round. `#` stands for its number, and `@` for the previous one.
    round: &'static str,
    /// It returns true, unless it is `SELECT *`. That must have more columns than rows.
    query: &'static str,
}

const RETYPE: &str = "ALTER TABLE t ALTER COLUMN v TYPE numeric(12); INSERT INTO t VALUES (now(), 1);
    ALTER TABLE t ALTER COLUMN v TYPE int; INSERT INTO t VALUES (now(), 1)";
const HAS_NO_NULL: &str = "SELECT count(v) = count(*) AS ok FROM t";
const HAS_ONE_ROW: &str = "SELECT count(*) = 1 AS ok FROM t";
const PLAIN_TABLE: &str = "CREATE TABLE t (at timestamptz, v int); INSERT INTO t VALUES (now(), 1)";

const MIGRATIONS: [Migration; 12] = [
    Migration { setup: PLAIN_TABLE, round: RETYPE, query: HAS_NO_NULL },
    Migration {
        setup: "CREATE TABLE t (at timestamptz NOT NULL, v int) WITH (tsdb.hypertable, tsdb.partition_column = 'at')",
        round: RETYPE,
        query: "SELECT count(a.v) = count(*) AS ok FROM t a JOIN t b USING (at)",
    },
    Migration {
        setup: PLAIN_TABLE,
        round: "BEGIN; ALTER TABLE t ALTER COLUMN v TYPE bigint USING v + 1; INSERT INTO t VALUES (now(), 1); COMMIT",
        query: HAS_NO_NULL,
    },
    Migration {
        setup: PLAIN_TABLE,
        round: "BEGIN; CREATE TABLE n (at timestamptz, v int); INSERT INTO n VALUES (now(), 1); DROP TABLE t;
            ALTER TABLE n RENAME TO t; COMMIT",
        query: HAS_ONE_ROW,
    },
    Migration {
        setup: PLAIN_TABLE,
        round: "ALTER TABLE t ALTER COLUMN v SET NOT NULL; ALTER TABLE t ALTER COLUMN v DROP NOT NULL;
            INSERT INTO t VALUES (now(), NULL); DELETE FROM t WHERE v IS NULL",
        query: "SELECT sum(v) = count(*) FILTER (WHERE v IS NOT NULL) AS ok FROM t",
    },
    Migration {
        setup: "CREATE TABLE r (v int); INSERT INTO r VALUES (0); CREATE VIEW t AS SELECT v FROM r WHERE v = 0",
        round: "BEGIN; TRUNCATE r; INSERT INTO r VALUES (#); CREATE OR REPLACE VIEW t AS SELECT v FROM r WHERE v = #;
            COMMIT",
        // As in PostgreSQL, an older snapshot is read through the newest view.
        query: "SELECT count(*) = 1 OR current_setting('transaction_isolation') <> 'read committed' AS ok FROM t",
    },
    Migration {
        setup: "CREATE TABLE r (v int); INSERT INTO r VALUES (0); CREATE TABLE t (v int); INSERT INTO t VALUES (0)",
        round: "BEGIN; ALTER TABLE t ADD COLUMN c# int; UPDATE t SET v = #; UPDATE r SET v = #; COMMIT",
        query: "SELECT count(*) = 1 AS ok FROM t JOIN r USING (v)",
    },
    Migration {
        setup: "CREATE TABLE r (v int); INSERT INTO r VALUES (0); CREATE TABLE t (v int); INSERT INTO t VALUES (0)",
        round: "BEGIN; COMMENT ON TABLE t IS '#'; UPDATE t SET v = #; UPDATE r SET v = #; COMMIT",
        query: "SELECT count(*) = 1 AS ok FROM t JOIN r USING (v)",
    },
    Migration {
        setup: "CREATE STABLE m0 (ts TIMESTAMP, v INT) TAGS (g INT); INSERT INTO c0 USING m0 TAGS (1) VALUES (now, 1);
            CREATE VIEW t AS SELECT v FROM m0",
        round: "CREATE STABLE m# (ts TIMESTAMP, v INT) TAGS (g INT); INSERT INTO c# USING m# TAGS (1) VALUES (now, 1);
            CREATE OR REPLACE VIEW t AS SELECT v FROM m#; DROP STABLE m@",
        query: HAS_ONE_ROW,
    },
    Migration {
        setup: "CREATE TABLE t (v int); INSERT INTO t VALUES (0);
            CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT 0'",
        round: "CREATE OR REPLACE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT #'; UPDATE t SET v = #",
        query: "SELECT max(v) <= f() AS ok FROM t",
    },
    Migration {
        setup: PLAIN_TABLE,
        round: "ALTER TABLE t ADD COLUMN c# int; INSERT INTO t (v) VALUES (1)",
        query: "SELECT * FROM t",
    },
    Migration {
        setup: "CREATE TABLE t (ts TIMESTAMP, v INT) WITH (kind = 'series'); INSERT INTO t VALUES (now, 1)",
        round: "ALTER TABLE t ADD COLUMN c# INT; INSERT INTO t (ts, v) VALUES (now + #s, 1)",
        query: "SELECT * FROM t",
    },
];

impl Migration {
    /// Returns the messages of each way to run the query.
    fn list_readings(&self) -> Vec<Vec<u8>> {
        let query = self.query;
        let unnamed = [
            raw::parse("", query, &[]),
            raw::bind("", "", &[]),
            raw::describe(b'P', ""),
            raw::execute("", 0),
            raw::sync(),
        ];
        let mut readings = vec![raw::query(query), unnamed.concat()];
        if query != "SELECT * FROM t" {
            readings.push(raw::query(&format!("INSERT INTO answers {query} RETURNING ok")));
            readings.push(raw::query(&format!("BEGIN ISOLATION LEVEL REPEATABLE READ; {query}; COMMIT")));
        }
        readings
    }

    /// Repeats a reading until the migration is done.
    fn read_until(&self, is_done: &AtomicBool, mut client: RawClient, messages: &[u8]) {
        while !is_done.load(Ordering::Relaxed) {
            let responses = client.exchange(messages);
            // DDL can come between a transaction's snapshot and its plan.
            if responses.last().unwrap() == "ready E" && responses.iter().any(|line| line.starts_with("error 40001")) {
                client.query("ROLLBACK");
                continue;
            }
            let rows: Vec<_> = responses.iter().filter_map(|line| line.strip_prefix("row ")).collect();
            let width = responses.iter().find_map(|line| Some(line.strip_prefix("columns ")?.split(' ').count()));
            let fits = |row: &&str| Some(row.split('|').count()) == width;
            let is_right = rows == ["t"] || !rows.is_empty() && Some(rows.len()) < width && rows.iter().all(fits);
            assert!(is_right, "{} beside {}: {responses:?}", String::from_utf8_lossy(messages), self.round);
        }
    }

    /// Migrates through the first server, and reads through the others too.
    fn race(&self, servers: &[Server], database: &str, settings: &str) {
        let create = format!("CREATE DATABASE {database} VGROUPS 2 REPLICA 1");
        run_all(&mut RawClient::connect(servers[0].port, "postgres"), &create);
        let mut author = RawClient::connect(servers[0].port, database);
        run_all(&mut author, &format!("CREATE TABLE answers (ok bool); {}", self.setup));

        let is_done = &AtomicBool::new(false);
        std::thread::scope(|scope| {
            for (messages, server) in self.list_readings().into_iter().zip(servers.iter().rev().cycle()) {
                let mut client = RawClient::connect(server.port, database);
                run_all(&mut client, settings);
                scope.spawn(move || self.read_until(is_done, client, &messages));
            }
            let migrated = scope.spawn(move || {
                for round in 1..=scaled(50) {
                    let previous = (round - 1).to_string();
                    run_all(&mut author, &self.round.replace('#', &round.to_string()).replace('@', &previous));
                }
            });
            let outcome = migrated.join();
            is_done.store(true, Ordering::Relaxed);
            outcome.expect("the migration succeeds");
        });
    }
}

#[tokio::test]
async fn reads_beside_ddl_on_one_dnode() {
    let servers = [Server::start_temporary(&Options::default()).await];
    for (number, migration) in MIGRATIONS.iter().enumerate() {
        migration.race(&servers, &format!("d{number}"), "SET plan_cache = on");
    }
}

#[tokio::test]
async fn reads_beside_ddl_on_three_dnodes() {
    let cluster = Cluster::start(3).await;
    for (number, migration) in tests::sample(MIGRATIONS.iter().enumerate(), 1) {
        migration.race(&cluster.servers, &format!("d{number}"), "SET plan_cache = on");
    }
    MIGRATIONS[0].race(&cluster.servers, "stages", "SET distributed_rows_min = 0");
}

#[tokio::test]
async fn snapshot_refuses_a_table_that_another_session_has_created_since() {
    let server = Server::start_temporary(&Options::default()).await;
    let [mut reader, mut author] = [0, 1].map(|_| RawClient::connect(server.port, "postgres"));
    run_all(&mut reader, "BEGIN ISOLATION LEVEL REPEATABLE READ; CREATE TABLE own AS SELECT 1 AS v; SELECT * FROM own");
    run_all(&mut author, "CREATE TABLE t AS SELECT 1 AS v");
    assert!(reader.query("SELECT * FROM t").iter().any(|line| line.starts_with("error 40001")));
}

#[tokio::test]
async fn unnamed_statement_gets_the_columns_of_its_execution() {
    let server = Server::start_temporary(&Options::default()).await;
    let [mut reader, mut author] = [0, 1].map(|_| RawClient::connect(server.port, "postgres"));
    run_all(&mut author, "CREATE TABLE t (a int); INSERT INTO t VALUES (1)");
    let flush = raw::message(b'H', b"");
    let [bind, execute] = [raw::bind("", "", &[]), [raw::execute("", 0), raw::sync()].concat()];

    reader.send(&[raw::parse("", "SELECT * FROM t", &[]), flush.clone()].concat());
    assert_eq!(reader.next_response().unwrap(), "parsed");
    run_all(&mut author, "ALTER TABLE t ADD COLUMN b int DEFAULT 2");
    let responses = reader.exchange(&[bind.clone(), raw::describe(b'P', ""), execute.clone()].concat());
    assert_eq!(responses, ["bound", "columns a:23:0 b:23:0", "row 1|2", "complete SELECT 1", "ready I"]);

    // A description that the client has received is binding.
    reader.send(&[raw::parse("", "SELECT * FROM t", &[]), bind, raw::describe(b'P', ""), flush].concat());
    assert!([0; 3].map(|_| reader.next_response().unwrap())[2].starts_with("columns"));
    run_all(&mut author, "ALTER TABLE t ADD COLUMN c int");
    assert!(reader.exchange(&execute)[0].starts_with("error 0A000"));
}
