//! Tests that queries for the latest row of each device read only one row per table, and return the same rows as a full
//! scan.

use std::cell::Cell;

use tests::fixtures::http::metric;
use tests::grammar::Query;
use tests::postgres::Postgres;
use tests::{Options, Server, column};
use tokio_postgres::Client;

use super::comparison::fetch_result;
use super::{DATABASES, read_number, with_setup};

const COLUMNS: &str = "v INT, s VARCHAR(8), f DOUBLE PRECISION, b BOOL, m DECIMAL(9, 2)";
const DEVICES: &str = "CREATE TABLE devices (id INT PRIMARY KEY, d_dev BIGINT, d_site TEXT, d_tbname TEXT);
    INSERT INTO devices SELECT n, nullif(n % 13, 2), 'site' || nullif(n % 5, 1), 't' || n \
    FROM generate_series(0, 14) g(n);
    CREATE VIEW readings AS SELECT tbname, dev, site, ts, v, s FROM r";
const CONDITIONS: [&str; 5] =
    ["true", "ts BETWEEN '2026-01-03' AND '2026-01-08'", "site <> 'site1'", "v < 5", "v IS NOT NULL"];

/// Returns an INSERT for tables that share tags and times, and have NULLs in tags and columns.
fn insert_rows(last_table: usize, steps: &str) -> String {
    format!(
        "INSERT INTO r (tbname, dev, site, ts, v, s, f, b, m)
        SELECT 't' || d, nullif(d % 9, 4), 'site' || nullif(d % 4, 0), timestamptz '2026-01-01' + (n + d % 5) * \
        interval '12 hours',
            nullif((n * 3 + d) % 8, 6), 's' || nullif((n + d) % 3, 0), nullif(n, d) / 4.0, nullif((n + d) % 3, 1) = 0, \
            nullif(d, 3) * 1.25
        FROM generate_series(0, {last_table}) a(d), generate_series({steps}) b(n)"
    )
}

async fn create_database(server: &Server, name: &str, options: &str) -> Client {
    with_setup(server.connect("postgres").await, &format!("CREATE DATABASE {name} KEEP 36500 DURATION 2d {options}"))
        .await;
    let tables = format!("CREATE STABLE r (ts TIMESTAMP, {COLUMNS}) TAGS (dev INT, site VARCHAR(8)); {DEVICES}");
    with_setup(server.connect(name).await, &tables).await
}

/// Returns a variant of each query of this round, and whether its scan should be narrowed to one row per table. The
/// values 0 to 29 of `SEED` cover all variants.
fn list_queries(round: usize) -> Vec<(String, bool)> {
    let lines = include_str!("latest_queries.txt").lines().filter(|line| !line.starts_with('#')).enumerate();
    let lines = lines.filter(|(at, line)| line.starts_with('+') || at / 3 % DATABASES.len() == round);
    let fill_in = |(at, line): (usize, &str)| {
        let variant = at + round + read_number("SEED", 0) as usize;
        let sql =
            line[2..].replace("KEY", ["tbname", "dev", "site"][variant % 3]).replace("COND", CONDITIONS[variant % 5]);
        let sql = match variant % 2 {
            0 => sql.replace("LATER ", "> "),
            _ => sql.replace("LATER ", "< ").replace("DESC", "ASC").replace("max(", "min("),
        };
        (sql, line.starts_with('+'))
    };
    tests::sample(lines, round).map(fill_in).collect()
}

async fn fetch_rows(client: &Client, sql: &str) -> Result<Vec<String>, String> {
    fetch_result(client, &Query { sql: sql.to_owned(), is_ordered: false, is_tdengine: false }).await
}

async fn is_narrowed(client: &Client, sql: &str) -> bool {
    fetch_rows(client, &format!("EXPLAIN {sql}")).await.is_ok_and(|plan| plan.concat().contains("row of each table"))
}

async fn execute_on(clients: &[&Client], sql: &str) {
    for client in clients {
        client.batch_execute(sql).await.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
    }
}

#[tokio::test]
async fn all_query_variants_match_postgres() {
    let server = Server::start_temporary(&Options::default().set("query_partitions=2")).await;
    let postgres = Postgres::start().await;
    let tables = format!(
        "SET timezone = 'UTC'; SET jit = off; CREATE TABLE r (ts TIMESTAMPTZ, {COLUMNS}, dev INT, site TEXT, tbname \
         TEXT); {DEVICES};
        CREATE VIEW t3 AS SELECT * FROM r WHERE tbname = 't3'"
    );
    let oracle = with_setup(postgres.connect().await, &tables).await;
    let mut failures = Vec::new();
    for (round, (name, options, flushes)) in DATABASES.into_iter().enumerate() {
        let client = create_database(&server, name, options).await;
        let plain = with_setup(server.connect(name).await, "SET push_aggregates = off").await;
        execute_on(&[&oracle], "TRUNCATE r").await;
        for (steps, is_flushed) in ["0, 20, 2", "1, 20, 2"].into_iter().zip(flushes) {
            execute_on(&[&client, &oracle], &insert_rows(11, steps)).await;
            if is_flushed {
                execute_on(&[&client], &format!("FLUSH DATABASE {name}")).await;
            }
        }
        execute_on(&[&client, &oracle], "DELETE FROM r WHERE tbname = 't3' AND ts > '2026-01-07'").await;
        for (sql, narrows) in list_queries(round) {
            let expected = fetch_rows(&oracle, &sql).await;
            for client in [&client].into_iter().chain((narrows && round == 0).then_some(&plain)) {
                let actual = fetch_rows(client, &sql).await;
                if actual != expected || actual.is_err() {
                    failures.push(format!("{name}: {sql}\n  got {actual:?}\n  expected {expected:?}"));
                    break;
                }
            }
            if is_narrowed(&client, &sql).await != narrows {
                failures.push(format!("narrowing should be {narrows}: {sql}"));
            }
        }
        let changes =
            format!("BEGIN; {}; DELETE FROM r WHERE tbname = 't9' AND ts > '2026-01-05'", insert_rows(6, "-1, 22, 23"));
        execute_on(&[&client, &oracle], &changes).await;
        for (sql, _) in
            list_queries(round).into_iter().filter(|(_, narrows)| *narrows).skip(round).step_by(DATABASES.len())
        {
            if fetch_rows(&client, &sql).await != fetch_rows(&oracle, &sql).await {
                failures.push(format!("{name}, in a transaction: {sql}"));
            }
        }
        execute_on(&[&client, &oracle], "ROLLBACK").await;
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[tokio::test]
async fn cached_plans_see_new_rows_tables_and_parameters() {
    let server = Server::start_temporary(&Options::default()).await;
    let client = create_database(&server, "d", "VGROUPS 2").await;
    let plain = with_setup(server.connect("d").await, "SET optimizer = off").await;
    let queries = include_str!("latest_queries.txt").lines().filter_map(|line| line.strip_prefix("+ "));
    let queries = queries.step_by(4).chain([
        "SELECT ts, v FROM r WHERE COND QUALIFY rank() OVER (PARTITION BY KEY ORDER BY ts DESC) = 1",
        "SELECT ts, v FROM r WHERE COND PARTITION BY tbname ORDER BY ts DESC LIMIT 1",
    ]);
    let queries: Vec<_> = queries.map(|sql| sql.replace("KEY", "dev").replace("LATER ", "> ")).collect();
    for (at, sql) in queries.iter().enumerate() {
        let sql = sql.replace("COND", "v < $1 AND site <> $2");
        execute_on(&[&client, &plain], &format!("PREPARE q{at} (int, text) AS {sql}")).await;
    }
    let count_hits = || metric(&server, "marigraph_plan_cache_hits_total") as u64;
    // The first table with a NULL in `dev` is created after the plans have been cached.
    for (step, last_table) in [3, 3, 3, 3, 11].into_iter().enumerate() {
        execute_on(&[&client], &insert_rows(last_table, &format!("{0}, {0} + 1", 2 * step))).await;
        execute_on(&[&client], "UPDATE devices SET d_dev = (d_dev + 1) % 13").await;
        for (at, sql) in queries.iter().enumerate() {
            let sql = sql.replace("COND", "v < 7");
            assert!(step > 0 || is_narrowed(&client, &sql).await && !is_narrowed(&plain, &sql).await, "{sql}");
            let hits = count_hits();
            for text in [&sql, &format!("EXECUTE q{at} ({}, 'site{}')", step + 2, step % 4)] {
                let expected = fetch_rows(&plain, text).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
                assert_eq!(fetch_rows(&client, text).await, Ok(expected), "step {step}: {text}: {sql}");
            }
            assert!(step < 3 || count_hits() == hits + 2, "planned again in step {step}: {sql}");
        }
    }
}

#[tokio::test]
async fn a_device_that_reports_during_a_self_join_is_not_lost() {
    let server = Server::start_temporary(&Options::default()).await;
    let client = with_setup(create_database(&server, "d", "VGROUPS 2").await, &insert_rows(0, "0, 1")).await;
    let writer = server.connect("d").await;
    let is_done = Cell::new(false);
    let write = async {
        for time in (1_768_000_000_000_i64..).take_while(|_| !is_done.get()) {
            execute_on(&[&writer], &format!("INSERT INTO t0 (ts, v) VALUES ({time}, 1)")).await;
        }
    };
    let read = async {
        for condition in ["true", "dev = a.dev"].repeat(25) {
            let sql = format!("SELECT tbname FROM r a WHERE ts = (SELECT max(ts) FROM r WHERE {condition})");
            assert_eq!(column(&client, &sql).await, ["t0"], "{sql}");
        }
        is_done.set(true);
    };
    tokio::join!(write, read);
}

#[tokio::test]
async fn time_predicates_avoid_full_scans() {
    let server = Server::start_temporary(&Options::default()).await;
    let client = create_database(&server, "d", "VGROUPS 2").await;
    let plain = with_setup(server.connect("d").await, "SET optimizer = off").await;
    let conditions = [
        ("ts::date = '2026-01-20'", true),
        ("ts::date BETWEEN '2026-01-20' AND '2026-01-21'", true),
        ("'2026-01-03' >= ts::date", true),
        ("ts > (SELECT max(ts) FROM t2) - interval '1 day'", true),
        ("(SELECT min(ts) + interval '1 day' FROM t2) >= ts AND v > 0", true),
        ("ts > (SELECT max(ts) FROM t2) AND ts < '2026-01-04'", true),
        ("ts IN (SELECT max(ts) FROM r WHERE dev = a.dev)", true),
        ("ts = (SELECT last(ts) FROM r WHERE dev = a.dev)", true),
        ("ts = (SELECT first(ts) FROM r WHERE dev = a.dev)", true),
        ("ts::date <> '2026-01-20'", false),
        ("ts > (SELECT max(ts) FROM t2) OR v = 1", false),
        ("ts IS DISTINCT FROM (SELECT max(ts) FROM t2 WHERE v = 99)", false),
    ];
    let mut failures = Vec::new();
    for (round, zone) in ["UTC", "Pacific/Kiritimati", "Pacific/Pago_Pago"].into_iter().enumerate() {
        execute_on(&[&client], &insert_rows(2, &format!("{0}, {0} + 99", round * 100))).await;
        execute_on(&[&client, &plain], &format!("SET timezone = '{zone}'")).await;
        for (condition, reads_few) in conditions {
            let sql = format!("SELECT tbname, ts, v FROM r a WHERE {condition}");
            let expected = fetch_rows(&plain, &sql).await.expect("the query runs");
            assert_eq!(fetch_rows(&client, &sql).await, Ok(expected), "{zone}: {sql}");
            let plan = fetch_rows(&client, &format!("EXPLAIN ANALYZE {sql}")).await.expect("the query runs");
            let count_rows = |line: &String| {
                let (_, rest) = line.split_once("rows=").expect("a scan counts its rows");
                rest.split([',', ' ', ']', ')']).next().and_then(|rows| rows.parse::<usize>().ok()).expect("a number")
            };
            let rows = plan.iter().filter(|line| line.contains("VgroupScanExec: r,")).map(count_rows).max();
            if rows.is_none_or(|rows| (rows < 50) != reads_few) {
                failures.push(format!("{zone}: {sql}: {plan:#?}"));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
