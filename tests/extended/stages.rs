//! Tests that queries with stages on three dnodes return what one dnode returns, or an error, whatever fails.

use futures::{Stream, StreamExt};
use tests::fixtures::cluster::Cluster;
use tests::fixtures::http::{http_get, metric};
use tests::fixtures::large_queries::{Exchange, QUERIES, list_statements};
use tests::fixtures::statements::{log_in, query_lines, run, run_each};
use tests::{MemorySampler, Options, Server, column, sqlstate, wait_until};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, NoTls, Row};

const FALLBACK_LOG: &str = "a query runs again without stages";
const SUM: &str = "SELECT count(*), sum(v * k) FROM m";
/// A query whose tasks compute for a long time before they return a row.
const SLOW: &str = "SELECT max(sin(v * amount + k)) FROM m, orders";
/// A query with more rows than any buffer holds.
const LARGE: &str = "SELECT v * amount FROM m, orders";

/// Starts three dnodes, with the tables of [`QUERIES`] in six vgroups. The options depend on the dnode's index.
async fn start_cluster(replicas: u8, rows: usize, options: impl Fn(usize, Options) -> Options) -> Cluster {
    let cluster = Cluster::start_with(3, |at| options(at, Options::default().set("query_partitions=2"))).await;
    let client = cluster.servers[0].connect("postgres").await;
    run(&client, &format!("CREATE DATABASE d KEEP 36500 VGROUPS 6 REPLICA {replicas}; USE d")).await;
    for sql in list_statements(60, rows) {
        run(&client, &sql).await;
    }
    run(&client, "SET distributed_rows_min = 0").await;
    wait_until("each dnode leads a vgroup", async || explain(&client, SUM).await.contains("dnodes=[1, 2, 3]")).await;
    cluster
}

/// Returns a session in which the tables are large enough for stages.
async fn connect(server: &Server) -> Client {
    let client = server.connect("d").await;
    run(&client, "SET distributed_rows_min = 1000").await;
    client
}

async fn explain(client: &Client, sql: &str) -> String {
    column(client, &format!("EXPLAIN {sql}")).await.join("\n")
}

async fn query_without_stages(client: &Client, sql: &str) -> Vec<String> {
    run(client, "SET distributed = off").await;
    let rows = query_lines(client, sql).await;
    run(client, "RESET distributed").await;
    rows
}

async fn assert_same_rows_with_stages(client: &Client, sql: &str) {
    let plan = explain(client, sql).await;
    assert!(plan.contains("Stage 1: dnodes="), "{sql}\n{plan}");
    assert_eq!(query_lines(client, sql).await, query_without_stages(client, sql).await, "{sql}");
}

async fn wait_for_running_queries(servers: &[Server], count: u32) {
    let line = format!("\nmarigraph_distributed_running {count}\n");
    for server in servers {
        wait_until(&line, async || http_get(server, "/metrics").is_ok_and(|(_, page)| page.contains(&line))).await;
    }
}

/// Starts [`LARGE`] and reads its first row.
async fn start_large_query(client: &Client) -> impl Stream<Item = Result<Row, tokio_postgres::Error>> + Unpin {
    let mut rows = Box::pin(client.query_raw(LARGE, [0; 0]).await.expect("the query starts"));
    rows.next().await.expect("there is a row").expect("the first row arrives");
    rows
}

#[tokio::test]
async fn typical_queries_have_stages_and_the_same_rows() {
    let cluster = start_cluster(1, 30_000, |_, options| options).await;
    for (at, (name, exchange, sql)) in QUERIES.into_iter().enumerate() {
        let client = connect(&cluster.servers[at % 3]).await;
        if exchange == Exchange::PlainTable {
            run(&client, "SET distributed_rows_min = 0").await;
        }
        assert_same_rows_with_stages(&client, sql).await;
        let plan = explain(&client, sql).await;
        assert!(!name.ends_with("by table") || !plan.contains("Shuffle"), "{plan}");
    }
    let client = connect(&cluster.servers[0]).await;
    run(&client, "SET TIME ZONE 'Asia/Kolkata'").await;
    for sql in [
        "SELECT to_char(ts, 'DD HH24'), sum(v * k) FROM m GROUP BY 1 ORDER BY 1",
        "SELECT count(*) FROM m WHERE v * 2 > (SELECT avg(v * k) / 1000 FROM m)",
        "SELECT max(r) FROM (SELECT sum(v) OVER (PARTITION BY k ORDER BY ts, dev) r FROM m) l",
        "SELECT max(concat(s, '-', ts)) FROM m",
        "SELECT count(DISTINCT k), count(DISTINCT dev) FILTER (WHERE v > 990), avg(v) FROM m",
        "SELECT site, count(DISTINCT k), sum(DISTINCT s), count(*) FROM m GROUP BY ROLLUP (site) ORDER BY 1",
        "SELECT dev, count(DISTINCT v), count(DISTINCT ts), max(v) FROM h GROUP BY 1 ORDER BY 1",
        "SELECT id, (SELECT count(*) FROM m WHERE m.k = d.id) FROM devices d ORDER BY 1",
        "SELECT count(*), count(v), count(id) FROM devices FULL JOIN m ON k = id * 50",
        "SELECT count(*), count(v), count(w) FROM e LEFT JOIN m ON k = e.dev * 50 AND m.ts = e.ts",
        "SELECT ts, dev, v * k FROM m WHERE v + k > 100 ORDER BY ts, dev",
    ] {
        assert_same_rows_with_stages(&client, sql).await;
    }
    // The plan is cached from the third run on.
    let statement = client.prepare("SELECT count(*) FROM m WHERE k + s < $1").await.expect("a statement");
    for limit in [0, 10, 500, 70, 3000] {
        let count: i64 = client.query_one(&statement, &[&limit]).await.expect("a row").get(0);
        let expected = query_without_stages(&client, &format!("SELECT count(*) FROM m WHERE k + s < {limit}")).await;
        assert_eq!([count.to_string()], expected[..]);
    }
    assert!(explain(&client, "SELECT count(*) FROM e FULL JOIN m ON k = e.dev").await.contains("Shuffle"));
    assert_eq!(sqlstate(&client, "SELECT sum(1 / (k - 7)) FROM m").await, "22012");
    let analyzed = explain(&client, &format!("ANALYZE {SUM}")).await;
    assert!((1..=3).all(|dnode| analyzed.contains(&format!("dnode {dnode}: rows="))), "{analyzed}");
    assert_eq!(cluster.search_logs(FALLBACK_LOG), [""; 0]);
}

#[tokio::test]
async fn explain_says_why_a_query_has_no_stages() {
    let cluster = start_cluster(1, 3000, |_, options| options).await;
    for (setting, sql, reason) in [
        ("RESET distributed_rows_min", SUM, "its scans return fewer than distributed_rows_min rows"),
        ("SET distributed = off", SUM, "distributed is off"),
        ("", "SELECT * FROM m", "other dnodes would only pass the rows on"),
        ("", "SELECT sum(v * random()) FROM m", "random"),
    ] {
        let client = connect(&cluster.servers[0]).await;
        run(&client, setting).await;
        let plan = explain(&client, sql).await;
        let line = plan.lines().find(|line| line.starts_with("Stages: none, because "));
        assert!(line.is_some_and(|line| line.contains(reason)), "{plan}");
    }
}

#[tokio::test]
async fn tenants_and_transactions_see_their_own_rows() {
    let cluster = start_cluster(1, 6000, |_, options| options.set("join_token=a-shared-secret-of-the-dnodes")).await;
    let client = connect(&cluster.servers[0]).await;
    run(&client, "BEGIN; INSERT INTO m7 (ts, v, k) VALUES (now(), 0.5, -4); DELETE FROM m8").await;
    let uncommitted = query_lines(&client, SUM).await;
    run(&client, "COMMIT").await;
    assert!(uncommitted[0].starts_with("5901|"), "{uncommitted:?}");
    assert_eq!(query_lines(&client, SUM).await, uncommitted);

    let visible = query_lines(&client, &format!("{SUM} WHERE site = 3")).await;
    run_each(&client, "CREATE USER tenant PASS 'Tenant-123!'; GRANT SELECT ON d.m WITH site = 3 TO tenant").await;
    let tenant = log_in(&cluster.servers[0], "tenant", "Tenant-123!").await.expect("the user exists");
    run(&tenant, "USE d; SET distributed_rows_min = 0").await;
    assert_same_rows_with_stages(&tenant, SUM).await;
    assert_eq!(query_lines(&tenant, SUM).await, visible);
    assert_eq!(cluster.search_logs(FALLBACK_LOG), [""; 0]);
}

#[tokio::test]
async fn a_worker_lost_before_the_first_row_does_not_change_the_result() {
    for signal in ["KILL", "STOP"] {
        let failpoints =
            |at, options: Options| options.env("FAILPOINTS", if at == 2 { "query.task=pause" } else { "" });
        let cluster = start_cluster(3, 6000, failpoints).await;
        let client = connect(&cluster.servers[0]).await;
        let expected = query_without_stages(&client, SUM).await;
        let lose_worker = async {
            wait_for_running_queries(&cluster.servers, 1).await;
            cluster.servers[2].signal(signal);
        };
        assert_eq!(tokio::join!(query_lines(&client, SUM), lose_worker).0, expected);
        assert_eq!(metric(&cluster.servers[0], "marigraph_distributed_fallbacks_total{reason=\"unavailable\"}"), 1.0);
        assert_eq!(cluster.search_logs(FALLBACK_LOG).len(), 1);
        wait_for_running_queries(&cluster.servers[..2], 0).await;
    }
}

#[tokio::test]
async fn a_worker_lost_after_the_first_row_fails_the_query() {
    let cluster = start_cluster(1, 30_000, |_, options| options).await;
    for signal in ["STOP", "KILL"] {
        let client = connect(&cluster.servers[0]).await;
        wait_until("the query has stages", async || {
            let plan = client.query(&format!("EXPLAIN ANALYZE {SUM}"), &[]).await.unwrap_or_default();
            plan.iter().any(|line| line.get::<_, &str>(0).contains("dnodes=[1, 2, 3]"))
        })
        .await;
        let rows = start_large_query(&client).await;
        cluster.servers[2].signal(signal);
        let error = rows.filter_map(|row| std::future::ready(row.err())).next().await.expect("the query fails");
        let error = error.as_db_error().expect("the server reports the error");
        assert_eq!(error.code(), &SqlState::T_R_SERIALIZATION_FAILURE, "{error}");
        assert!(error.message().contains("dnode 3") && !error.to_string().contains("External"), "{error}");
        wait_for_running_queries(&cluster.servers[..2], 0).await;
        if signal == "STOP" {
            cluster.servers[2].signal("CONT");
            wait_for_running_queries(&cluster.servers[2..], 0).await;
        }
    }
}

#[tokio::test]
async fn a_join_with_an_unreachable_vgroup_fails_while_it_is_planned() {
    let mut cluster = start_cluster(1, 3000, |_, options| options).await;
    let client = connect(&cluster.servers[0]).await;
    run(&client, "SET distributed = off").await;
    cluster.servers[2].kill();
    assert_eq!(sqlstate(&client, "EXPLAIN SELECT count(*) FROM m JOIN e ON k = e.dev").await, "57P03");
}

#[tokio::test]
async fn workers_stop_when_the_query_ends_early() {
    let mut cluster = start_cluster(1, 30_000, |_, options| options).await;
    let client = connect(&cluster.servers[0]).await;
    let cancel = async {
        wait_for_running_queries(&cluster.servers, 1).await;
        client.cancel_token().cancel_query(NoTls).await.expect("the request is sent");
    };
    assert_eq!(tokio::join!(sqlstate(&client, SLOW), cancel).0, "57014");
    wait_for_running_queries(&cluster.servers, 0).await;

    assert_eq!(column(&client, &format!("{LARGE} LIMIT 5")).await.len(), 5);
    wait_for_running_queries(&cluster.servers, 0).await;

    let _rows = start_large_query(&client).await;
    wait_for_running_queries(&cluster.servers, 1).await;
    cluster.servers[0].kill();
    wait_for_running_queries(&cluster.servers[1..], 0).await;
}

#[tokio::test]
async fn a_failing_shuffle_of_many_partitions_does_not_disturb_another() {
    let cluster = start_cluster(1, 6000, |_, options| options.set("query_partitions=48").set("memory=32GiB")).await;
    let client = cluster.servers[0].connect("d").await;
    run(&client, "SET distributed_rows_min = 0").await;
    let sql = "SELECT max(a) FROM (SELECT k, avg(v / k) a FROM m GROUP BY k) g";
    let failing = async {
        for _ in 0..2 {
            assert_eq!(sqlstate(&client, sql).await, "22012");
        }
    };
    let other = connect(&cluster.servers[1]).await;
    let counting = async {
        for _ in 0..2 {
            assert_eq!(column(&other, "SELECT count(DISTINCT k) FROM m").await, ["400"]);
        }
    };
    tokio::join!(failing, counting);
    assert_eq!(cluster.search_logs(FALLBACK_LOG), [""; 0]);
}

#[tokio::test]
async fn large_groups_spill_in_stages() {
    let cluster = start_cluster(1, 60_000, |_, options| options.set("query_memory_bytes=16MiB")).await;
    let client = connect(&cluster.servers[0]).await;
    for key in ["tbname", "dev"] {
        let sql = format!("SELECT percentile(v * 0 + id, 50) FROM m, devices WHERE id < 40 GROUP BY {key}");
        assert_eq!(column(&client, &sql).await, ["19.5"; 60]);
    }
    assert_eq!(metric(&cluster.servers[0], "marigraph_distributed_queries_total"), 2.0);
    assert_eq!(cluster.search_logs(FALLBACK_LOG), [""; 0]);
}

#[tokio::test]
async fn eight_large_queries_share_little_memory() {
    let cluster = start_cluster(1, 150_000, |_, options| options.set("memory=256MiB")).await;
    let samplers: Vec<_> = cluster.servers.iter().map(|server| MemorySampler::start(server.pid())).collect();
    let sql = "SELECT count(*), max(t) FROM (SELECT md5(ts::text || dev) || repeat('x', 300) t FROM m GROUP BY 1) g";
    let run_query = async |at: usize| query_lines(&connect(&cluster.servers[at % 3]).await, sql).await;
    let results = futures::future::join_all((0..8).map(run_query)).await;
    assert!(results.iter().all(|rows| *rows == results[0] && rows[0].starts_with("150000|")), "{results:?}");
    assert_eq!(cluster.search_logs(FALLBACK_LOG), [""; 0]);
    for sampler in samplers {
        let peak = sampler.take_peak();
        assert!(peak <= (256 << 20) / 5 * 6, "{peak} bytes exceed the budget by more than 20%");
    }
}
