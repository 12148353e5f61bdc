//! Tests that statements, REPEATABLE READ and pg_dump each see one moment.

use std::cell::Cell;

use futures::future::join_all;
use tests::fixtures::cluster::Cluster;
use tests::fixtures::site::Site;
use tests::fixtures::statements::{check_two_sessions, run, run_each};
use tests::postgres::{Postgres, find_program};
use tests::raw::RawClient;
use tests::{Options, Server, cells, column, eventually};
use tokio_postgres::Client;

const ACCOUNTS: &str = "DROP TABLE IF EXISTS b, a;
    CREATE TABLE a (k int PRIMARY KEY, v int); CREATE TABLE b (k int REFERENCES a, v int);
    INSERT INTO a VALUES (0, 0), (1, 0), (2, 0); INSERT INTO b VALUES (0, 0), (1, 0)";
const REPORTS: [&str; 5] = [
    "BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT sum(v) FROM a; SELECT sum(v) FROM b; COMMIT",
    "BEGIN ISOLATION LEVEL SERIALIZABLE READ ONLY; SELECT sum(v) FROM a; SELECT sum(v) FROM b; COMMIT",
    "SELECT sum(a.v + b.v) FROM a JOIN b USING (k)",
    "WITH s AS MATERIALIZED (SELECT k, v FROM a) SELECT count(*) FROM s x JOIN s y USING (k) WHERE x.v <> y.v",
    "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT sum(v) FROM a; SELECT v FROM b WHERE k = 0; \
     SELECT v FROM b WHERE k = 1; COMMIT",
];

/// Returns the sum of all results.
async fn try_sum(client: &Client, sql: &str) -> Result<i64, String> {
    let outcome = client.simple_query(sql).await;
    run(client, "ROLLBACK").await;
    Ok(cells(&outcome.map_err(|error| format!("{error:?}"))?).filter_map(|row| row[0]?.parse::<i64>().ok()).sum())
}

async fn try_sum_of_dump(server: &Server) -> Result<i64, String> {
    let url = format!("postgresql://root@127.0.0.1:{}/d", server.port);
    let dump =
        tokio::process::Command::new(find_program("pg_dump")).args(["--data-only", &url]).output().await.unwrap();
    let values: Vec<i64> = String::from_utf8_lossy(&dump.stdout)
        .lines()
        .filter_map(|line| line.split_once('\t')?.1.parse().ok())
        .collect();
    if dump.status.success() && values.len() == 5 { Ok(values.iter().sum()) } else { Err(format!("{dump:?}")) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfers_keep_their_sum_through_a_failover() {
    let mut cluster = Cluster::start(3).await;
    let admin = cluster.servers[0].connect("postgres").await;
    run_each(&admin, &format!("CREATE DATABASE d REPLICA 3 VGROUPS 1; USE d; {ACCOUNTS}")).await;
    let leader =
        column(&admin, "SELECT dnode_id FROM information_schema.ins_vnodes WHERE db_name = 'd' AND status = 'leader'")
            .await;
    let mut leader = cluster.servers.remove(leader[0].parse::<usize>().unwrap() - 1);
    let is_done = Cell::new(false);
    let transfers = Cell::new(0);
    let writers = join_all(cluster.servers.iter().enumerate().map(async |(k, server)| {
        let client = server.connect("d").await;
        let transfer =
            format!("BEGIN; UPDATE a SET v = v - 5 WHERE k = {k}; UPDATE b SET v = v + 5 WHERE k = {k}; COMMIT");
        while !is_done.get() {
            let has_committed = try_sum(&client, &transfer).await.is_ok();
            transfers.set(transfers.get() + usize::from(has_committed));
        }
    }));
    let reader = async {
        let client = cluster.servers[0].connect("d").await;
        let rounds_before_failover = tests::scaled(8).max(2);
        for round in 0..2 * rounds_before_failover {
            if round == rounds_before_failover {
                leader.kill();
                transfers.set(0);
            }
            run(&client, ["SET distributed_rows_min = 0", "RESET distributed_rows_min"][round % 2]).await;
            for report in REPORTS {
                assert_eq!(eventually(async || try_sum(&client, report).await).await, 0, "{report}");
            }
            if round % rounds_before_failover == 1 {
                assert_eq!(eventually(async || try_sum_of_dump(&cluster.servers[1]).await).await, 0);
            }
        }
        tests::wait_until("a transfer after the failover", async || transfers.get() > 0).await;
        is_done.set(true);
    };
    tokio::join!(writers, reader);
}

/// Statements of one transaction, between those of another session, which start with `>`.
const SCHEDULES: [&str; 11] = [
    "SELECT count(*) FROM a; > INSERT INTO a VALUES (5, 0); SELECT count(*) FROM a; SELECT v FROM a WHERE k = 5",
    "> UPDATE b SET v = 1; SELECT count(*) FROM a; > DELETE FROM b; SELECT sum(v) FROM b",
    "SELECT count(*) FROM a; > UPDATE a SET v = 1 WHERE k = 0; UPDATE a SET v = v + 2 WHERE k = 0",
    "SELECT count(*) FROM a; > UPDATE a SET v = 1 WHERE k = 0; UPDATE a SET v = 2 WHERE k = 1; SELECT sum(v) FROM a",
    "SELECT count(*) FROM a; > DELETE FROM a WHERE k = 2; SELECT v FROM a WHERE k = 2 FOR UPDATE",
    "SELECT count(*) FROM a; > INSERT INTO b VALUES (2, 0); DELETE FROM b",
    "SELECT count(*) FROM a; > INSERT INTO a VALUES (5, 0); INSERT INTO a VALUES (5, 1)",
    "SELECT count(*) FROM a; > INSERT INTO a VALUES (5, 0); INSERT INTO a \
     VALUES (5, 1) ON CONFLICT (k) DO UPDATE SET v = 3",
    "SELECT count(*) FROM a; > INSERT INTO b VALUES (2, 0); DELETE FROM a WHERE k = 2",
    "SELECT v FROM a WHERE k = 2 FOR UPDATE; > INSERT INTO b VALUES (2, 0)",
    "SELECT v FROM a WHERE k = 2 FOR NO KEY UPDATE; > INSERT INTO b VALUES (2, 0)",
];

#[tokio::test(flavor = "multi_thread")]
async fn interleaved_transactions_behave_as_in_postgres() {
    let site = Site::new();
    let server = site.start("a", &[]).await;
    let postgres = Postgres::start().await;
    for (schedule, level) in
        SCHEDULES.iter().flat_map(|schedule| [(schedule, "READ COMMITTED"), (schedule, "REPEATABLE READ")])
    {
        let [ours, theirs] = [server.port, postgres.port].map(|port| {
            let mut sessions = [0, 1].map(|_| RawClient::connect(port, "postgres"));
            sessions[1].query(ACCOUNTS);
            sessions[1].query("SET lock_timeout = 200");
            let script =
                format!("BEGIN ISOLATION LEVEL {level}; {schedule}; COMMIT; SELECT count(*), sum(a.v + b.v) FROM a, b");
            script
                .split("; ")
                .flat_map(|step| sessions[usize::from(step.starts_with('>'))].query(step.trim_start_matches('>')))
                .filter(|message| !message.starts_with("columns"))
                .collect::<Vec<_>>()
        });
        assert_eq!(ours, theirs, "{level}: {schedule}");
    }
}

const TIME_SERIES_SCRIPT: &str = "
# A transaction reads the time series that it has created, and no others that are newer than its snapshot.
BEGIN ISOLATION LEVEL REPEATABLE READ; CREATE STABLE own (ts timestamp, v int) TAGS (k int)
> CREATE STABLE d (ts timestamp, v int) TAGS (k int)
SELECT count(*) FROM own; SELECT count(*) FROM d => 0 40001

# A name finds the child table of the snapshot, even if another session has dropped or replaced it.
> INSERT INTO d1 USING d TAGS (1) VALUES ('2026-01-01', 1) d2 USING d TAGS (2) VALUES ('2026-01-01', 2)
ROLLBACK; BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT sum(v) FROM d => 3
> DROP TABLE d1, d2
> INSERT INTO d2 USING d TAGS (4) VALUES ('2026-01-01', 4) d3 USING d TAGS (8) VALUES ('2026-01-01', 8)
SELECT v FROM d WHERE tbname = 'd1'; SELECT sum(v) FROM d WHERE tbname IN ('d1', 'd2', 'd3') AND k > 0 => 1 3
SELECT v FROM d2; SELECT k FROM d2; SELECT count(*) FROM d3 => 2 2 0

# Of the newer child tables, only its own are listed.
INSERT INTO d4 USING d TAGS (16) VALUES ('2026-01-01', 16); CREATE TABLE d5 USING d TAGS (32)
SELECT TAGS k FROM d ORDER BY k; SELECT sum(v) FROM d => 1 2 16 32 19
INSERT INTO d2 VALUES ('2026-01-02', 64); SELECT sum(v) FROM d => 40001
ROLLBACK; BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM d3 => 1
> DROP TABLE d3
SELECT count(*) FROM d3 => 42P01

# A column may be added, but not replaced.
ROLLBACK; BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT v FROM d2 => 4
> ALTER STABLE d ADD COLUMN w int
SELECT v FROM d2 => 4
> ALTER STABLE d DROP COLUMN v, ADD COLUMN v int
SELECT v FROM d2 => 40001
";

#[tokio::test]
async fn repeatable_read_keeps_time_series_beside_ddl() {
    let server = Server::start_temporary(&Options::default()).await;
    check_two_sessions(server.port, TIME_SERIES_SCRIPT);
}
