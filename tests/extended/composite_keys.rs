//! Tests time series with a second key against PostgreSQL, and through flushes, restores, splits and pairs.

use tests::fixtures::pair::{ClusterPair, converged_rows};
use tests::fixtures::site::Site;
use tests::fixtures::statements::{query_lines, run, run_each};
use tests::grammar::random_below;
use tests::postgres::Postgres;
use tests::{Options, column};

/// Queries whose `$w` is a random condition, each with PostgreSQL's spelling if that differs.
const QUERIES: [(&str, &str); 8] = [
    ("SELECT tbname, extract(epoch FROM ts)::int, k, a, b FROM t WHERE $w ORDER BY 1, 2, 3", ""),
    ("SELECT count(*), count(a), sum(a), min(b) FROM t", ""),
    ("SELECT sum(b), count(*) FROM t WHERE $w GROUP BY tbname, ts ORDER BY tbname, ts", ""),
    ("SELECT a FROM t WHERE tbname = 'c0' ORDER BY ts DESC, k DESC LIMIT 150", ""),
    ("SELECT DISTINCT ON (tbname) a FROM t WHERE $w ORDER BY tbname, ts DESC, a", ""),
    ("SELECT a FROM t WHERE $w ORDER BY ts, a LIMIT 7", ""),
    ("SELECT count(*) FROM t x WHERE ts = (SELECT max(ts) FROM t WHERE tbname = x.tbname)", ""),
    (
        "SELECT first(a), last_row(b) FROM t WHERE $w GROUP BY tbname ORDER BY tbname",
        "SELECT (array_agg(a ORDER BY a IS NULL, ts, k))[1], (array_agg(b ORDER BY ts DESC, k DESC))[1] \
         FROM t WHERE $w GROUP BY tbname ORDER BY tbname",
    ),
];

fn generate_condition(seed: &mut u64) -> String {
    let time = random_below(seed, 4);
    let number = random_below(seed, 400);
    match random_below(seed, 5) {
        0 => format!("ts = to_timestamp({time}) AND tbname = 'c0'"),
        1 => format!("ts >= to_timestamp({time}) AND k > '{number}'"),
        2 => format!("k = '{number}'"),
        3 => format!("a % 3 = {time}"),
        _ => format!("b < {number}"),
    }
}

/// Returns a write, and the clause with which PostgreSQL merges rows.
fn generate_write(seed: &mut u64, key_type: &str) -> (String, String) {
    match random_below(seed, 6) {
        0 => (format!("DELETE FROM t WHERE {}", generate_condition(seed)), String::new()),
        1 => (format!("UPDATE t SET a = b + 1 WHERE {}", generate_condition(seed)), String::new()),
        kind => {
            let [times, shift, rows] = [3, 100, 900].map(|bound| 1 + random_below(seed, bound));
            let name = ["a", "b"][kind % 2];
            let table = random_below(seed, 3) / 2;
            let values = format!(
                "to_timestamp(n % {times} + {kind} / 5), (n * 7 % 907 - {shift})::{key_type}, nullif(n, {shift})"
            );
            (
                format!(
                    "INSERT INTO t (tbname, ts, k, {name}) SELECT 'c{table}', {values} \
                     FROM generate_series(1, {rows}) n"
                ),
                format!("ON CONFLICT (tbname, ts, k) DO UPDATE SET {name} = excluded.{name}"),
            )
        }
    }
}

/// `STATEMENTS` sets the number of writes for each type of key.
#[tokio::test]
async fn random_writes_and_queries_equal_postgres() {
    let site = Site::new();
    let postgres = Postgres::start().await;
    let mut seed = 1;
    let mut server = site.start("a", &[]).await;
    let oracle = postgres.connect().await;
    run(
        &server.connect("postgres").await,
        "CREATE DATABASE d KEEP 36500 VGROUPS 1 MINROWS 10 MAXROWS 200 CACHEMODEL 'both'",
    )
    .await;
    let mut client = server.connect("d").await;
    let url = site.url();
    for key_type in ["int", "varchar(8)"] {
        run_each(
            &client,
            &format!(
                "DROP STABLE IF EXISTS t; CREATE STABLE t (ts TIMESTAMP, k {key_type} COMPOSITE \
                 KEY, a INT, b INT) TAGS (g INT)"
            ),
        )
        .await;
        run(
            &oracle,
            &format!(
                "DROP TABLE IF EXISTS t; CREATE TABLE t (tbname text, ts timestamptz, k {key_type}, a \
                 int, b int, PRIMARY KEY (tbname, ts, k))"
            ),
        )
        .await;
        for step in 0..std::env::var("STATEMENTS").map_or(36, |count| count.parse().unwrap()) {
            let (write, merge) = generate_write(&mut seed, key_type);
            run(&client, &write).await;
            run(&oracle, &format!("{write} {merge}")).await;
            match step % 36 {
                _ if step == 19 => {
                    run(&client, &format!("SPLIT VGROUP {}", column(&client, "SHOW VGROUPS").await[0])).await
                }
                13 => run(&client, "COMPACT DATABASE d").await,
                25 => {
                    run_each(
                        &client,
                        &format!("BACKUP DATABASE d TO '{url}'; DROP STABLE t; RESTORE TABLE d.t FROM '{url}'"),
                    )
                    .await
                }
                11 | 32 => {
                    server.kill();
                    server = site.start("a", &[]).await;
                    client = server.connect("d").await;
                }
                step if step % 3 == 0 => run(&client, "FLUSH DATABASE d").await,
                _ => {}
            }
            for (ours, theirs) in tests::sample(QUERIES, step) {
                let condition = generate_condition(&mut seed);
                let [ours, theirs] =
                    [ours, if theirs.is_empty() { ours } else { theirs }].map(|sql| sql.replace("$w", &condition));
                assert_eq!(
                    query_lines(&client, &ours).await,
                    query_lines(&oracle, &theirs).await,
                    "{ours} after step {step}: {write}"
                );
            }
        }
    }
}

#[tokio::test]
async fn a_pair_keeps_the_neighbors_of_changed_rows() {
    let pair = ClusterPair::start(&Options::default()).await;
    // These rows of one timestamp fill several pages, and the last one is split by columns.
    let schema = "CREATE TABLE t (ts TIMESTAMP, k INT COMPOSITE KEY, a TEXT, b TEXT);
        CREATE TABLE logs (ts TIMESTAMP, k BIGSERIAL COMPOSITE KEY, v INT);
        INSERT INTO t (ts, k, a) SELECT 1::timestamp, n, repeat('x', 300) FROM generate_series(1, 20000) n;
        COMMIT; FLUSH DATABASE d;
        INSERT INTO t (ts, k, a) SELECT 1::timestamp, 50000, repeat('y', 12000000);
        INSERT INTO t (ts, k, b) SELECT 1::timestamp, 50000, repeat('z', 6000000)";
    let both = pair.link_both_ways(schema).await;
    assert_eq!(
        converged_rows(&both, "SELECT count(*), sum(length(a)), sum(length(b)) FROM t").await,
        ["20001|18000000|6000000"]
    );
    pair.run_on_both("stop");
    run_each(&both[0], "DELETE FROM t WHERE k = 1 OR k > 3; INSERT INTO logs (ts, v) VALUES ('2026-01-01', 1)").await;
    run_each(&both[1], "UPDATE t SET b = 'new' WHERE k IN (2, 3); INSERT INTO logs (ts, v) VALUES ('2026-01-01', 2)")
        .await;
    pair.run_on_both("restart");
    assert_eq!(
        converged_rows(&both, "SELECT k, length(a), b FROM t; SELECT sum(v) FROM logs").await,
        ["2|300|new", "3|300|new", "3"]
    );
    pair.run_cli(1, "verify");
}

#[tokio::test]
async fn the_initial_merge_of_a_pair_compares_second_keys() {
    let pair = ClusterPair::start(&Options::default()).await;
    let both = pair.create_unlinked().await;
    for (client, rows) in both.iter().zip(["($t, 1, 10) ($t, 2, 10)", "($t, 2, 20) ($t, 3, 20)"]) {
        let rows = rows.replace("$t", "'2026-01-01'");
        run_each(
            client,
            &format!("CREATE TABLE t (ts TIMESTAMP, k INT COMPOSITE KEY, v INT); INSERT INTO t VALUES {rows}"),
        )
        .await;
    }
    pair.link(1, "d");
    pair.link(0, "d");
    assert_eq!(converged_rows(&both, "SELECT k, v FROM t").await, ["1|10", "2|20", "3|20"]);
}

#[tokio::test]
async fn only_equal_second_keys_are_reported_as_duplicates() {
    let site = Site::new();
    let server = site.start("a", &[]).await;
    run_each(
        &server.connect("postgres").await,
        "CREATE DATABASE d KEEP 36500; CREATE TABLE d.t (ts TIMESTAMP, k INT COMPOSITE KEY, v INT)",
    )
    .await;
    let insert = |rows| tests::fixtures::statements::notices(&server, &format!("INSERT INTO d.t VALUES {rows}"));
    assert!(!insert("('2026-01-01', 2, 0) ('2026-01-01', 1, 0)").contains("replaced"));
    assert!(insert("('2026-01-02', 1, 0) ('2026-01-02', 1, 0)").contains("composite key"));
}
