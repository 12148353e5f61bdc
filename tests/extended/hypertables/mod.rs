//! Tests hypertables with concurrent sessions, crashes, cold storage and dumps.

mod retention;
mod shards;
mod upgrade;

use std::cell::Cell;
use std::process::Command;

use tests::fixtures::site::Site;
use tests::fixtures::statements::{query_lines, run, run_each};
use tests::postgres::find_program;
use tests::{Options, Server, column, sqlstate, wait_for, wait_until};

const TABLE: &str = "CREATE TABLE r (ts timestamptz, device int, n int, PRIMARY KEY (device, ts))";
const SHARDED: &str = "WITH (tsdb.hypertable, tsdb.segmentby = 'device', placement = 'sharded')";
const ROWS_WITH_IDS: &str = "SELECT _rowid, * FROM r ORDER BY 1";

fn with_small_chunks() -> Options {
    Options::default().env("FAILPOINTS", "chunks.small=return(24)")
}

fn with_store(site: &Site, options: Options) -> Options {
    options.set(&format!("backup_dir={}", site.path("store").display()))
}

/// Returns a statement that adds 1 to the row of each of 100 devices at a time.
fn upsert(time: &str) -> String {
    format!(
        "INSERT INTO r SELECT {time}, i, 1 FROM generate_series(1, 100) i
         ON CONFLICT (device, ts) DO UPDATE SET n = r.n + 1"
    )
}

#[tokio::test]
async fn commits_stay_whole_during_cluster_and_a_crash() {
    let site = Site::new();
    let options = with_store(&site, Options::default());
    let mut server = Server::start(&site.path("data"), &options).await;
    let [admin, writer, reader] =
        [server.connect("postgres").await, server.connect("postgres").await, server.connect("postgres").await];
    let setup = "CREATE TABLE r (ts timestamptz, device int, n int, padding text); CREATE TABLE total AS SELECT 0 AS n;
        INSERT INTO r SELECT '2025-01-01', i % 10, 0, repeat('x', 1000) FROM generate_series(1, 12000) i;
        SELECT create_hypertable('r', 'ts', 'device', 2)";
    run_each(&admin, setup).await;
    let check = "SELECT count(*), sum(n) - 1200 * (SELECT n FROM total) FROM r";
    let commits = Cell::new(0);
    let write = async {
        while writer
            .batch_execute("BEGIN; UPDATE r SET n = n + 1 WHERE device = 3; UPDATE total SET n = n + 1; COMMIT")
            .await
            .is_ok()
        {
            commits.set(commits.get() + 1);
        }
    };
    let cluster = async {
        tokio::select! {
                    () = run(&admin, "CLUSTER r") => {}
                    () = async { loop { assert_eq!(query_lines(&reader, check).await, ["12000|0"]); } } => {}
        }
        let seen = commits.get();
        wait_until("the writer goes on", async || commits.get() > seen).await;
        server.kill();
    };
    tokio::join!(write, cluster);
    let server = Server::start(&site.path("data"), &options).await;
    let client = server.connect("postgres").await;
    assert_eq!(query_lines(&client, check).await, ["12000|0"]);
    assert_eq!(column(&client, "SELECT count(*) < 4096 FROM r WHERE _rowid < 2 ^ 40").await, ["t"]);
}

#[tokio::test]
async fn the_vgroup_computes_the_windows_of_grafana_for_any_time() {
    let site = Site::new();
    let server = Server::start(&site.path("data"), &Options::default()).await;
    let client = server.connect("postgres").await;
    let setup = "CREATE TABLE r (ts timestamptz); INSERT INTO r VALUES (NULL);
        INSERT INTO r SELECT to_timestamp(era * 3e9 + i * 100) \
        FROM generate_series(-1, 2) era, generate_series(0, 2) i";
    run_each(&client, setup).await;
    let panel = "SELECT floor(extract(epoch FROM ts) / 300) * 300, count(*) FROM r GROUP BY 1 ORDER BY 1";
    assert!(column(&client, &format!("EXPLAIN {panel}")).await.concat().contains("VgroupAggregateExec"));
    assert_eq!(query_lines(&client, panel).await, ["-3000000000|3", "0|3", "3000000000|3", "6000000000|3", "NULL|1"]);
}

#[tokio::test]
async fn retention_does_not_wait_for_an_open_transaction() {
    let site = Site::new();
    let server = Server::start(&site.path("data"), &with_small_chunks()).await;
    let admin = server.connect("postgres").await;
    let other = server.connect("postgres").await;
    run_each(&admin, &format!("{TABLE} WITH (tsdb.hypertable); {}", upsert("'2020-01-01'"))).await;
    run_each(&other, &format!("BEGIN; {}", upsert("now()"))).await;
    run(&admin, "SELECT drop_chunks('r', interval '1 day')").await;
    run(&other, "COMMIT").await;
    assert_eq!(query_lines(&admin, "SELECT count(*), min(ts) > '2021-01-01' FROM r").await, ["100|t"]);
}

#[tokio::test]
async fn recent_rows_do_not_need_the_cold_store() {
    let site = Site::new();
    let options = with_store(&site, with_small_chunks());
    let server = Server::start(&site.path("data"), &options).await;
    let client = server.connect("postgres").await;
    let old = upsert("'2020-01-01'");
    let recent = upsert("'2100-01-01'");
    let setup = format!(
        "CREATE DATABASE d VGROUPS 1; USE d; ALTER DATABASE d COLD_STORAGE '{}';
         {TABLE} WITH (tsdb.hypertable); SELECT add_tiering_policy('r', interval '30 days'); {old}; {recent};
         CREATE MATERIALIZED VIEW days WITH (timescaledb.continuous, timescaledb.materialized_only = false)
             AS SELECT time_bucket('1 day', ts) AS day, sum(n) AS n FROM r GROUP BY 1;
         OFFLOAD DATABASE d",
        site.url()
    );
    run_each(&client, &setup).await;
    assert_eq!(
        column(&client, "SELECT is_cold FROM timescaledb_information.chunks ORDER BY range_start").await,
        ["t", "f"]
    );
    assert_eq!(sqlstate(&client, "CREATE UNIQUE INDEX ON r (device, n)").await, "0A000");

    std::fs::rename(site.path("store"), site.path("away")).unwrap();
    run_each(&client, &format!("{recent}; CALL refresh_continuous_aggregate('days', '2099-01-01', '2101-01-01')"))
        .await;
    run(&client, &upsert("'2100-01-02'")).await;
    let queries = "SELECT sum(n) FROM r WHERE ts > now(); SELECT n FROM days ORDER BY day;
        SELECT n FROM r ORDER BY ts DESC LIMIT 1";
    assert_eq!(column(&client, queries).await, ["300", "100", "200", "100", "1"]);
    for sql in [&old, "INSERT INTO r VALUES ('2020-01-01', 1, 0)"] {
        assert_eq!(sqlstate(&client, sql).await, "58030");
    }
    run_each(&client, "DROP MATERIALIZED VIEW days; SELECT drop_chunks('r', interval '30 days')").await;
    wait_for(&client, "SELECT count(*) FROM r", 200).await;
}

#[tokio::test]
async fn dumps_keep_the_options_and_archives_keep_the_ids() {
    let site = Site::new();
    let server = Server::start(&site.path("data"), &with_store(&site, with_small_chunks())).await;
    let client = server.connect("postgres").await;
    let url = site.url();
    let setup = format!(
        "CREATE DATABASE dumped; CREATE DATABASE d VGROUPS 2; USE d; {TABLE} {SHARDED};
         INSERT INTO r VALUES ('2020-01-02', 1, 1); BACKUP DATABASE d TO '{url}'; ALTER DATABASE d WAL_ARCHIVE '{url}';
         {}; {}; FLUSH DATABASE d",
        upsert("'2020-01-01'"),
        upsert("'2021-01-01'")
    );
    run_each(&client, &setup).await;
    let rows = query_lines(&client, ROWS_WITH_IDS).await;
    wait_until("the archive has all rows", async || {
        let restore = format!(
            "USE d; DROP DATABASE IF EXISTS replayed; RESTORE DATABASE d FROM '{url}' AS replayed; USE replayed"
        );
        run_each(&client, &restore).await;
        query_lines(&client, ROWS_WITH_IDS).await == rows
    })
    .await;

    for (program, database) in [("pg_dump", "d"), ("psql", "dumped")] {
        let target = format!("host=127.0.0.1 port={} user=root dbname={database}", server.port);
        let output = Command::new(find_program(program)).arg("-f").arg(site.path("dump")).arg(target).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    let contents = "SELECT segmentby, is_distributed FROM timescaledb_information.hypertables; SELECT sum(n) FROM r";
    assert_eq!(query_lines(&server.connect("dumped").await, contents).await, ["device|t", "201"]);
}

#[tokio::test]
async fn a_hanging_store_holds_up_no_other_writer() {
    let site = Site::new();
    let options = Options::default().env("FAILPOINTS", "chunks.small=return(24);cold.fetch=pause");
    let server = Server::start(&site.path("data"), &with_store(&site, options)).await;
    let client = server.connect("postgres").await;
    let old = upsert("'2020-01-01'");
    let setup = format!(
        "CREATE DATABASE d VGROUPS 1; USE d; ALTER DATABASE d COLD_STORAGE '{}'; {TABLE} WITH (tsdb.hypertable);
        SELECT add_tiering_policy('r', interval '30 days'); {old}; OFFLOAD DATABASE d",
        site.url()
    );
    run_each(&client, &setup).await;
    let stuck = server.connect("d").await;
    let write = async {
        tests::wait_for_statement(&client, &old, 1).await;
        for _ in 0..10 {
            run(&client, &upsert("'2100-01-01'")).await;
        }
        run_each(&client, "CREATE TABLE other AS SELECT 1 AS n; UPDATE other SET n = 2; FLUSH DATABASE d").await;
    };
    tokio::select! {
        outcome = stuck.batch_execute(&old) => panic!("the old keys did not need the store: {outcome:?}"),
        () = write => {}
    }
    assert_eq!(column(&client, "SELECT sum(n) FROM r WHERE ts > now()").await, ["1000"]);
}

#[tokio::test]
async fn a_restored_copy_shows_its_own_sequence() {
    let site = Site::new();
    let server = Server::start(&site.path("data"), &with_store(&site, Options::default())).await;
    let client = server.connect("postgres").await;
    let setup = "CREATE TABLE r (id serial, ts timestamptz) WITH (tsdb.hypertable); BACKUP DATABASE postgres TO '$url';
        RESTORE TABLE postgres.r FROM '$url' AS twin";
    run_each(&client, &setup.replace("$url", &site.url())).await;
    let sequence = column(&client, "SELECT split_part(pg_get_serial_sequence('twin', 'id'), '.', 2)").await.remove(0);
    assert_ne!(sequence, "r_id_seq");
    assert!(query_lines(&client, "SHOW CREATE TABLE twin").await[0].contains(&sequence));
}

#[tokio::test]
async fn every_dnode_reports_the_runs_of_a_job() {
    let cluster = tests::fixtures::cluster::Cluster::start(2).await;
    let client = cluster.servers[0].connect("postgres").await;
    let setup = format!(
        "{TABLE} WITH (tsdb.hypertable); INSERT INTO r VALUES ('2025-01-01', 1, 0);
         CREATE MATERIALIZED VIEW daily WITH (timescaledb.continuous) AS
             SELECT time_bucket('1 day', ts), sum(6 / n) FROM r GROUP BY 1 WITH NO DATA;
         SELECT add_continuous_aggregate_policy('daily', NULL, NULL, interval '1 day')"
    );
    run_each(&client, &setup).await;
    for server in &cluster.servers {
        let errors = "SELECT DISTINCT sqlerrcode FROM timescaledb_information.job_errors";
        wait_for(&server.connect("postgres").await, errors, 22012).await;
    }
    let repair = "UPDATE r SET n = 2; SELECT alter_job(job_id, next_start => now()) FROM timescaledb_information.jobs";
    run_each(&client, repair).await;
    let state = "SELECT last_run_status FROM timescaledb_information.job_stats WHERE next_start > now() + '23 hours'";
    wait_for(&client, state, "Success").await;
    assert_eq!(column(&client, "SELECT sum FROM daily").await, ["3"]);
}

#[tokio::test]
async fn lost_chunk_is_named_and_its_drop_is_listed() {
    let site = Site::new();
    let mut server = site.start("one", &[]).await;
    let url = site.url();
    let create = format!(
        "CREATE DATABASE d COLD_STORAGE '{url}' WAL_ARCHIVE '{url}/archive'; BACKUP DATABASE d TO '{url}/archive'"
    );
    run_each(&server.connect("postgres").await, &create).await;
    let setup = "CREATE TABLE h (time timestamptz NOT NULL, v int)
            WITH (tsdb.hypertable, tsdb.chunk_interval = '1 day');
        SELECT add_tiering_policy('h', interval '30 days');
        INSERT INTO h SELECT timestamptz '2020-03-04 00:00+00' + i * interval '1 second', i
            FROM generate_series(1, 5000) i;
        OFFLOAD DATABASE d; CREATE TABLE p AS SELECT 1 AS v; ALTER TABLE p ALTER v TYPE text";
    run_each(&server.connect("d").await, setup).await;
    server.stop().await;
    std::fs::remove_dir_all(site.path("store").join("cold/run")).expect("the chunk is cold");

    let server = site.start("one", &[]).await;
    let client = server.connect("d").await;
    let error = client.simple_query("SELECT sum(v) FROM h WHERE v % 2 = 0").await.expect_err("the object is lost");
    let error = error.as_db_error().expect("the server has answered");
    let rows = "The rows of \"h\" from 2020-03-04 00:00:01.000+00 to 2020-03-04 01:23:20.000+00 are in cold storage.";
    assert_eq!(error.detail(), Some(rows));
    assert!(error.hint().is_some_and(|hint| hint.contains("drop_chunks")), "{error}");

    run(&client, "SELECT drop_chunks('h', timestamptz '2020-03-05 00:00+00')").await;
    assert_eq!(column(&client, "SELECT count(*) FROM h").await, ["0"]);
    let listed = query_lines(&client, "SHOW ARCHIVED DDL").await.concat();
    assert!(listed.contains("|SELECT drop_chunks('h')|") && listed.contains("ALTER COLUMN v TYPE|"), "{listed}");
}
