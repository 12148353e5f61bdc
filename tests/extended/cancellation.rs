//! Interrupts each kind of operator and slow planning, and checks by the CPU time of the servers that the work ends.

use std::time::Duration;

use tests::fixtures::cluster::Cluster;
use tests::fixtures::statements::{run, run_each};
use tests::raw::{self, RawClient};
use tests::{Server, column, start_connected, wait_until};
use tokio_postgres::Client;

const TABLES: &str = "CREATE TABLE n AS SELECT g AS x, g % 2 AS k FROM generate_series(1, 60000) g; \
    CREATE STABLE m (ts timestamptz, v int) TAGS (k int); \
    INSERT INTO m (tbname, ts, v, k) SELECT 't' || x % 6, now() - x * interval '1 s', x, x % 6 FROM n";

/// The CPU time after which a statement is interrupted on one server. A cluster takes longer to start its stages.
const WORK_BEFORE: Duration = Duration::from_millis(600);
/// The CPU time that the servers may use after that.
const WORK_AFTER_MAX: Duration = Duration::from_secs(1);

const NESTED_LOOP: &str = "SELECT count(*) FROM n a, n b WHERE a.x + b.x < 0";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Interruption {
    Cancel,
    Timeout,
    Kill,
    Disconnect,
}

fn sum_cpu_time(servers: &[Server]) -> Duration {
    servers.iter().map(Server::cpu_time).sum()
}

/// Runs `sql` in a new session of the first server, interrupts it, and checks that all servers become idle.
async fn check_stops(servers: &[Server], observer: &Client, sql: &str, interruption: Interruption) {
    let case = format!("{interruption:?} of {sql:.120}");
    let mut client = RawClient::connect(servers[0].port, &column(observer, "SELECT current_database()").await[0]);
    let answers = client.query("SELECT pg_backend_pid()");
    let pid = answers.iter().find_map(|line| line.strip_prefix("row ")).expect("a row");
    if interruption == Interruption::Timeout {
        client.query("SET statement_timeout = '2s'");
    }

    let start = sum_cpu_time(servers);
    client.send(&raw::query(sql));
    if interruption != Interruption::Timeout {
        wait_until(&format!("work before the {case}"), async || {
            sum_cpu_time(servers) > start + WORK_BEFORE * servers.len().pow(2) as u32
        })
        .await;
    }
    match interruption {
        Interruption::Cancel => run(observer, &format!("SELECT pg_cancel_backend({pid})")).await,
        Interruption::Kill => {
            let running = "SELECT kill_id FROM performance_schema.perf_queries WHERE \"sql\" NOT LIKE '%kill_id%'";
            run(observer, &format!("KILL QUERY '{}'", column(observer, running).await[0])).await;
        }
        Interruption::Timeout | Interruption::Disconnect => {}
    }
    if interruption != Interruption::Disconnect {
        let answers = client.read_until_ready();
        assert!(answers.iter().any(|line| line.starts_with("error 57014")), "{case}: {answers:?}");
    }
    // A session that stays must not keep the work alive either.
    let _session = (interruption != Interruption::Disconnect).then_some(client);

    let interrupted = sum_cpu_time(servers);
    wait_until(&format!("idle threads after the {case}"), async || {
        assert!(sum_cpu_time(servers) < interrupted + WORK_AFTER_MAX, "the work goes on after the {case}");
        !servers.iter().any(is_computing)
    })
    .await;
}

/// Returns whether a query thread runs or waits for a core. On a busy machine, it may get no CPU time for long.
fn is_computing(server: &Server) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{}/task", server.pid())).expect("the server runs");
    let mut states = threads.flatten().filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
    states.any(|state| state.contains("(query) R "))
}

async fn check_all_stop(statements: &[&str], interruptions: &[Interruption]) {
    let (server, observer) = start_connected().await;
    run_each(&observer, TABLES).await;
    let servers = [server];
    for sql in statements {
        for interruption in interruptions {
            check_stops(&servers, &observer, sql, *interruption).await;
        }
    }
}

#[tokio::test]
async fn every_interruption_stops_a_join_and_slow_planning() {
    use Interruption::{Cancel, Disconnect, Kill, Timeout};
    let keys: Vec<_> = (0..3000).map(|number| format!("k + {number}")).collect();
    let slow_to_plan = format!("SELECT {0} FROM n GROUP BY {0} ORDER BY {0}", keys.join(", "));
    check_all_stop(&[NESTED_LOOP, &slow_to_plan], &[Cancel, Timeout, Kill, Disconnect]).await;
}

#[tokio::test]
async fn joins_stop() {
    let joins = [
        "SELECT count(*) FROM n a, n b, n c",
        "SELECT count(*) FROM n a JOIN n b USING (k) JOIN n c USING (k)",
        "SELECT count(*) FROM n a FULL JOIN n b ON a.k = b.k AND a.x + b.x < 0",
        "SELECT count(*) FROM n a WHERE NOT EXISTS (SELECT FROM n b WHERE a.k = b.k AND a.x + b.x < 0)",
        "SELECT count(*) FROM n a WHERE EXISTS (SELECT FROM n b WHERE a.k = b.k)",
        "SET enable_hashjoin = off; SELECT count(*) FROM n a JOIN n b USING (k)",
        "SET enable_hashjoin = off; SELECT count(*) FROM n a JOIN n b ON a.k = b.k AND a.x + b.x < 0",
        "SELECT count(*) FROM m a, m b, m c WHERE a.ts < b.ts AND b.ts < c.ts",
        "SELECT count(*) FROM m a LEFT WINDOW JOIN m b WINDOW_OFFSET(-1d, 1d)",
        "UPDATE n SET k = 1 FROM n b WHERE n.x + b.x < 0",
    ];
    check_all_stop(&joins, &[Interruption::Cancel]).await;
}

#[tokio::test]
async fn windows_stop() {
    let windows = [
        "SELECT max(w) FROM (SELECT median(x) OVER (ORDER BY x ROWS 30000 PRECEDING) w FROM n) q",
        "SELECT max(w) FROM (SELECT median(x) FILTER (WHERE k = 1) OVER \
         (ORDER BY x ROWS BETWEEN 1 PRECEDING AND UNBOUNDED FOLLOWING) w FROM n) q",
        "SELECT max(w) FROM (SELECT nth_value(nullif(k, k), 2) IGNORE NULLS OVER \
         (ORDER BY x ROWS BETWEEN 1 PRECEDING AND UNBOUNDED FOLLOWING) w FROM n) q",
        "SELECT max(w) FROM (SELECT lead(nullif(k, k), 2) IGNORE NULLS OVER (ORDER BY x) w FROM n) q",
    ];
    check_all_stop(&windows, &[Interruption::Cancel]).await;
}

#[tokio::test]
async fn generators_sorts_and_functions_stop() {
    let statements = [
        "WITH RECURSIVE r(x) AS (SELECT 1::bigint UNION ALL SELECT x + 1 FROM r) SELECT count(*) FROM r",
        "SELECT sum(g) FROM generate_series(1, 1000000000000) g",
        "SELECT count(*) FROM n, generate_series(1, x)",
        "SELECT g FROM generate_series(1, 1000000000) g ORDER BY g % 1000, g DESC OFFSET 1000000000",
        "SELECT max(md5(repeat(a::text, 50))) FROM (SELECT avg(v) a FROM m \
         WHERE ts > now() - interval '1 hour' AND ts < now() INTERVAL(1a) FILL(LINEAR)) q",
        "SELECT max(md5(repeat(a::text, 50))) FROM (SELECT time_bucket_gapfill('1 ms', ts), locf(avg(v)) a FROM m \
         WHERE ts > now() - interval '1 hour' AND ts < now() GROUP BY 1) q",
        "SELECT max(md5(repeat(x::text, 10000))) FROM n",
        "SELECT count(*) FROM n GROUP BY CUBE (k, k + 1, k + 2, k + 3, k + 4, k + 5, k + 6, k + 7, k + 8, k + 9)",
        "SELECT levenshtein(repeat('a', 100000), repeat('b', 100000))",
        "SELECT j @> j FROM (SELECT jsonb_agg(x) j FROM n) q",
        "SELECT regexp_replace(repeat('a', 200000), 'a*b|a', 'x', 'g')",
    ];
    check_all_stop(&statements, &[Interruption::Cancel]).await;
}

#[tokio::test]
async fn calls_with_long_arguments_stop() {
    let patterns: Vec<_> = (0..3000).map(|number| format!("'%a{number}%'")).collect();
    let long_literal = "_".repeat(20_000);
    let statements: [&str; _] = [
        "SELECT max(btrim(repeat('a', 100000) || x, repeat('b', 100000) || 'a')) FROM n",
        "SELECT repeat('a', 3000000) ILIKE '%' || repeat('_', 20000) || 'b%'",
        &format!("SELECT repeat('a', 3000000) LIKE '%{long_literal}b%'"),
        &format!("SELECT count(*) FROM n WHERE repeat(x::text, 40) ILIKE ANY (ARRAY[{}])", patterns.join(", ")),
        "SELECT repeat('ab', 2000000) SIMILAR TO '%a' || repeat('_', 5000) || '%c'",
        "SELECT repeat('ab', 2000000) ~ ('a' || repeat('.', 5000) || '.*[cd]')",
        "SELECT count(*) FROM n WHERE (SELECT array_agg(x) FROM n) @> array_append((SELECT array_agg(x) FROM n), k)",
        "SELECT max(array_position((SELECT array_agg(x) FROM n), a.x + b.x)) FROM n a, n b",
        "SELECT jsonb_agg(x::text) - array_agg(x::text) FROM n",
        "SELECT max(to_char(ts, repeat('YYYY', 10000))) FROM m",
        "SELECT to_char(now(), repeat('YYYY', 2000000))",
    ];
    check_all_stop(&statements, &[Interruption::Cancel]).await;
}

#[tokio::test]
async fn stages_stop_on_all_dnodes() {
    let cluster = Cluster::start(3).await;
    let observer = cluster.servers[0].connect("postgres").await;
    run_each(&observer, &format!("CREATE DATABASE d VGROUPS 6; USE d; {TABLES}; SET distributed_rows_min = 0")).await;
    let joins = [
        "SELECT count(*) FROM m, n WHERE v + x < 0",
        "SELECT max(v + x) FROM m, n",
        "SELECT count(*) FROM m a JOIN m b ON a.k = b.k AND a.v + b.v < 0",
    ];
    for join in tests::sample(joins, 2) {
        let plan = column(&observer, &format!("EXPLAIN {join}")).await.join("\n");
        assert!(plan.contains("dnodes=[1, 2, 3]"), "{plan}");
        let sql = format!("SET distributed_rows_min = 0; {join}");
        check_stops(&cluster.servers, &observer, &sql, Interruption::Cancel).await;
    }
}
