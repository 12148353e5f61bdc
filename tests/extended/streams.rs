//! Tests that the targets of random streams equal their queries after random writes and failures. `SEED` chooses
//! others.

use tests::fixtures::cluster::Cluster;
use tests::fixtures::http::metric;
use tests::fixtures::pair::{ClusterPair, converged_rows};
use tests::fixtures::site::Site;
use tests::fixtures::statements::run;
use tests::grammar::random_below;
use tests::{Options, column, wait_for};
use tokio_postgres::Client;

const SCHEMA: &str = "CREATE STABLE m (ts TIMESTAMP, v INT, kind INT) TAGS (site VARCHAR(8), floor INT)";
/// Two days before the clocks of Berlin went back in 2025.
const START_MS: usize = 1_761_264_000_000;

/// The expression for a window's start, and the clause that defines it if that is not GROUP BY.
const WINDOWS: [(&str, &str); 12] = [
    ("_wstart", "INTERVAL(1h)"),
    ("_wstart", "INTERVAL(7h, 20m)"),
    ("_wstart", "INTERVAL(5h) SLIDING(2h)"),
    ("_wstart", "INTERVAL(1d)"),
    ("_wstart", "INTERVAL(2d) SLIDING(1d)"),
    ("_wstart", "INTERVAL(1n)"),
    ("time_bucket('5 hours', ts)", ""),
    ("time_bucket('2 hours', ts, 'Europe/Berlin')", ""),
    ("date_bin('90 minutes', ts, timestamptz '2001-01-01 00:07+00')", ""),
    ("date_trunc('hour', ts)", ""),
    ("date_trunc('day', ts)", ""),
    ("date_trunc('month', ts)", ""),
];

/// Seeded streams over the table `m`, and writes to it.
struct Workload {
    state: u64,
    /// The statement that creates each stream, and one that counts the differences between its target and its query.
    streams: Vec<(String, String)>,
}

impl Workload {
    /// Makes a stream for every third kind of window, from number `first` on.
    fn new(first: usize) -> Self {
        let seed: u64 = std::env::var("SEED").map_or(0, |seed| seed.parse().expect("a number"));
        let mut workload = Self { state: seed * 3 + first as u64, streams: Vec::new() };
        for (at, (start, interval)) in WINDOWS.iter().enumerate().skip(first).step_by(3) {
            let key = workload.pick(&["tbname", "site", "floor", "kind", "upper(site)"]);
            // A target stores an average as a double, which lacks the last digits of the numeric.
            let value =
                workload.pick(&["sum(v)", "round(avg(v), 9)", "max(v) - min(v)", "count(DISTINCT v)", "max(ts)"]);
            let filter = workload.pick(&["", "", "WHERE v > 20 OR kind = 0", "WHERE floor <> 1"]);
            let having = workload.pick(&["", "", "HAVING count(*) > 1"]);
            let groups =
                if interval.is_empty() { "GROUP BY 1, 4".to_owned() } else { format!("PARTITION BY {key} {interval}") };
            let query = format!(
                "SELECT {start} AS w, {value} AS x, count(*) AS n, {key} AS k FROM m {filter} {groups} {having}"
            );
            let create = match workload.below(2) {
                0 => format!("CREATE STREAM s{at} FILL_HISTORY 1 INTO r{at} AS {query}"),
                _ => format!("CREATE MATERIALIZED VIEW r{at} WITH (continuous) AS {query} WITH NO DATA"),
            };
            let stored = format!("SELECT * FROM r{at}");
            let query = format!("SELECT * FROM ({query}) AS q");
            workload.streams.push((
                create,
                format!("SELECT count(*) FROM (({stored} EXCEPT {query}) UNION ALL ({query} EXCEPT {stored})) AS d"),
            ));
        }
        workload
    }

    fn below(&mut self, bound: usize) -> usize {
        random_below(&mut self.state, bound)
    }

    fn pick(&mut self, choices: &[&'static str]) -> &'static str {
        choices[self.below(choices.len())]
    }

    fn time(&mut self) -> usize {
        START_MS + self.below(9 * 48) * 1_800_000 - self.below(2)
    }

    async fn create_streams(&self, client: &Client) {
        run(client, "SET TIME ZONE 'Europe/Berlin'").await;
        for (create, _) in &self.streams {
            run(client, create).await;
        }
    }

    /// Inserts rows into `count` tables, and changes or deletes some of their rows or tags.
    async fn write(&mut self, client: &Client, count: usize) {
        for _ in 0..count {
            let table = self.below(6);
            let site = self.pick(&["'a'", "'A'", "'it''s'", "NULL"]);
            let floor = self.below(3);
            let from = self.time();
            let rows: Vec<_> = (0..=self.below(3) * count)
                .map(|_| format!("({}, {}, {})", self.time(), self.below(100), self.below(3)))
                .collect();
            // A table that exists keeps its tags, and an INSERT with other ones would fail.
            run(client, &format!("CREATE TABLE IF NOT EXISTS m{table} USING m TAGS ({site}, {floor})")).await;
            run(client, &format!("INSERT INTO m{table} VALUES {}", rows.join(" "))).await;
            let range = format!("ts BETWEEN {from} AND {}", from + self.below(20) * 3_600_000);
            let change = match self.below(14) {
                0 => format!("DROP TABLE m{table}"),
                1 => format!("ALTER TABLE m{table} SET TAG site = {site}"),
                2 => format!("ALTER TABLE m{table} SET TAG floor = {floor}"),
                3 => format!("DELETE FROM m WHERE {range}"),
                4 | 5 => format!("DELETE FROM m{table} WHERE {range} AND v > 30"),
                6 | 7 => format!("UPDATE m{table} SET v = v + 1, kind = {floor} WHERE {range}"),
                _ => continue,
            };
            run(client, &change).await;
        }
    }

    async fn check(&self, client: &Client) {
        run(client, "SET TIME ZONE 'Europe/Berlin'").await;
        let is_behind = "status <> 'running' OR oldest_pending IS NOT NULL";
        wait_for(client, &format!("SELECT count(*) FROM information_schema.ins_streams WHERE {is_behind}"), 0).await;
        assert_ne!(column(client, "SELECT count(*) FROM m").await, ["0"]);
        for (_, differences) in &self.streams {
            wait_for(client, differences, 0).await;
        }
    }
}

#[tokio::test]
async fn targets_survive_kills_a_restore_and_a_promotion() {
    let site = Site::new();
    let mut workload = Workload::new(0);
    let (mut server, standby) = tokio::join!(site.start("one", &[]), site.start("two", &[]));
    run(
        &server.connect("postgres").await,
        &format!("CREATE DATABASE d WAL_ARCHIVE '{}' ARCHIVE_INTERVAL 1", site.url()),
    )
    .await;
    let mut client = server.connect("d").await;
    run(&client, SCHEMA).await;
    workload.write(&client, 20).await;
    workload.create_streams(&client).await;
    for before_kill in ["SELECT 1", "FLUSH DATABASE d", "SELECT 1"] {
        workload.write(&client, 3).await;
        run(&client, before_kill).await;
        server.kill();
        server = site.start("one", &[]).await;
        client = server.connect("d").await;
        workload.check(&client).await;
    }
    let follower = standby.connect("postgres").await;
    run(&follower, "RESTORE CLUSTER FROM '' FOLLOW").await;
    wait_for(&follower, "SELECT DISTINCT status FROM information_schema.ins_streams", "standby").await;
    workload.write(&client, 5).await;
    run(&client, "RESTORE DATABASE d FROM '' AS copy").await;
    let copy = server.connect("copy").await;
    workload.write(&copy, 3).await;
    workload.check(&copy).await;
    workload.check(&client).await;
    run(&follower, "PROMOTE STANDBY").await;
    let promoted = standby.connect("d").await;
    workload.write(&promoted, 3).await;
    workload.check(&promoted).await;
}

#[tokio::test]
async fn targets_survive_a_split_and_failovers() {
    let mut cluster = Cluster::start(3).await;
    let mut workload = Workload::new(1);
    run(&cluster.servers[0].connect("postgres").await, "CREATE DATABASE d VGROUPS 2 REPLICA 3").await;
    let client = cluster.servers[0].connect("d").await;
    run(&client, SCHEMA).await;
    workload.create_streams(&client).await;
    workload.write(&client, 20).await;
    let vgroups = "FROM information_schema.ins_vgroups WHERE db_name = 'd'";
    run(&client, &format!("SPLIT VGROUP {}", column(&client, &format!("SELECT vgroup_id {vgroups}")).await[0])).await;
    wait_for(&client, &format!("SELECT count(*) {vgroups}"), 3).await;
    for victim in 0..2 {
        let client = cluster.servers[victim + 1].connect("d").await;
        workload.write(&client, 4).await;
        cluster.servers[victim].kill();
        workload.check(&client).await;
        cluster.servers[victim] = cluster.start_dnode(victim).await;
    }
}

#[tokio::test]
async fn both_sites_of_a_pair_agree_after_a_cut_link() {
    let pair = ClusterPair::start(&Options::default()).await;
    let mut workload = Workload::new(2);
    let both = pair.link_both_ways(SCHEMA).await;
    workload.write(&both[0], 20).await;
    workload.create_streams(&both[0]).await;
    converged_rows(&both, "SELECT count(*) FROM information_schema.tables WHERE table_schema = 'public'").await;
    workload.create_streams(&both[1]).await;
    pair.run_on_both("stop");
    for client in &both {
        workload.write(client, 5).await;
        workload.check(client).await;
    }
    pair.run_on_both("restart");
    converged_rows(&both, "SELECT sum(v) FROM m").await;
    for client in &both {
        workload.check(client).await;
    }
}

#[tokio::test]
async fn a_stream_that_fails_or_loses_its_source_raises_an_alert() {
    let site = Site::new();
    let server = site.start("one", &[]).await;
    let client = server.connect("postgres").await;
    let alerts = "SELECT count(*) FROM information_schema.ins_alerts WHERE message LIKE 'stream s in %'";
    let status = "SELECT status FROM information_schema.ins_streams";
    let setup = "CREATE DATABASE rollup; CREATE TABLE t (ts TIMESTAMP, v INT) WITH (kind = 'series');
        INSERT INTO t VALUES ('2026-01-01', 0);
        CREATE STREAM s FILL_HISTORY 1 INTO rollup.r AS SELECT _wstart, 6 / sum(v) AS x FROM t INTERVAL(1h)";
    for sql in setup.split(';') {
        run(&client, sql).await;
    }
    wait_for(&client, alerts, 1).await;
    assert_eq!(column(&client, status).await, ["failing"]);
    assert_eq!(metric(&server, "marigraph_streams_unhealthy"), 1.0);
    run(&client, "UPDATE t SET v = 2").await;
    wait_for(&client, alerts, 0).await;
    for sql in [
        "BACKUP DATABASE rollup TO ''",
        "DROP DATABASE rollup",
        "UPDATE t SET v = 3",
        "RESTORE DATABASE rollup FROM ''",
    ] {
        run(&client, sql).await;
    }
    wait_for(&client, alerts, 1).await;
    assert_eq!(
        [column(&client, status).await, column(&client, "SELECT x FROM rollup.r").await],
        [["suspended"], ["3"]]
    );
    run(&client, "RESUME STREAM s").await;
    wait_for(&client, "SELECT x FROM rollup.r", 2).await;
}

#[tokio::test]
async fn the_clock_closes_the_last_window_of_a_silent_device() {
    let site = Site::new();
    let server = site.start("one", &[]).await;
    let client = server.connect("postgres").await;
    run(&client, "CREATE TABLE t (ts TIMESTAMP, v INT) WITH (kind = 'series')").await;
    run(
        &client,
        "CREATE STREAM s WATERMARK 1s INTO r AS SELECT _wstart, _wend, sum(v) AS x FROM t INTERVAL(2s) SLIDING(1s)",
    )
    .await;
    run(&client, "INSERT INTO t VALUES (now, 1) (now + 1d, 100)").await;
    run(&client, "RECALCULATE STREAM s").await;
    wait_for(&client, "SELECT coalesce(sum(x), 0) FROM r", 2).await;
    assert_eq!(column(&client, "SELECT count(*) FROM r WHERE _wend + 1s > now()").await, ["0"]);
}

#[tokio::test]
async fn a_window_with_more_results_than_fit_in_memory_is_divided_by_key() {
    let site = Site::new();
    let server = site.start("one", &[]).await;
    let client = server.connect("postgres").await;
    run(&client, SCHEMA).await;
    let rows = "SELECT chr(65 + (n % 2)::int * 32) || n, timestamptz '2026-01-01', n, nullif(n - 9, 0) \
        FROM generate_series(1, 700) AS g (n)";
    run(&client, &format!("INSERT INTO m (tbname, ts, v, floor) {rows}")).await;
    for (view, key) in [("by_name", "tbname"), ("by_tag", "floor")] {
        let query = format!(
            "SELECT date_trunc('day', ts) AS w, repeat('x', 30000) || sum(v) AS x, {key} AS k FROM m GROUP BY 1, 3"
        );
        run(&client, &format!("CREATE MATERIALIZED VIEW {view} AS {query} WITH NO DATA")).await;
        wait_for(
            &client,
            "SELECT count(*) FROM information_schema.ins_streams WHERE oldest_pending = to_timestamp(0)",
            1,
        )
        .await;
        run(&client, &format!("REFRESH MATERIALIZED VIEW {view}")).await;
        run(&client, "DELETE FROM m WHERE v % 50 = 1; UPDATE m SET v = v + 1").await;
        run(&client, &format!("REFRESH MATERIALIZED VIEW {view}")).await;
        assert_eq!(
            column(&client, &format!("SELECT concat(k, ' ', right(x, -30000)) FROM {view} ORDER BY 1")).await,
            column(&client, &format!("SELECT concat({key}, ' ', v) FROM m ORDER BY 1")).await
        );
        run(&client, &format!("DROP MATERIALIZED VIEW {view}")).await;
    }
}
