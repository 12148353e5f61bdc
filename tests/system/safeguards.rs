//! Tests the errors and warnings for likely mistakes, and SHOW RISKS. `extended/traps.rs` compares with PostgreSQL.

use tests::fixtures::cluster::Cluster;
use tests::fixtures::http::{metric, send_request};
use tests::fixtures::site::{Site, assert_cli};
use tests::fixtures::statements::{check_script, query_lines, run, run_each, run_raw};
use tests::raw::RawClient;
use tests::{Options, column, ensure, eventually, wait_for};

/// Runs a script in the format that the header of `safeguards.txt` describes.
pub(crate) async fn check_statements(script: &str) {
    let site = Site::new();
    let server = site.start("data", &[]).await;
    let mut client = RawClient::connect(server.port, "postgres");
    check_script(script, |sql, expected| {
        let answer = run_raw(&mut client, sql).join("\n") + "\n";
        let is_clean = !answer.lines().any(|line| line.starts_with("error") || line.starts_with("warning"));
        ensure(expected.first().map_or(is_clean, |part| answer.contains(&part.replace('$', "\n"))), || answer)
    });
}

#[tokio::test]
async fn statements_that_would_lose_data_fail_or_warn() {
    check_statements(include_str!("safeguards.txt")).await;
}

#[tokio::test]
async fn likely_mistakes_run_with_a_warning() {
    check_statements(include_str!("mistakes.txt")).await;
}

#[tokio::test]
async fn collectors_rest_and_imports_keep_names_and_times() {
    let site = Site::new();
    let server = site.start("data", &["console=false"]).await;
    let post = |path: &str, body: &str| send_request(&server, "POST", path, body).unwrap();
    for (database, options, tables) in [("a", "", 2), ("b", "&dots=merged", 1)] {
        assert_eq!(post(&format!("/write?db={database}{options}"), "a.b v=1\na_b v=2").0, 204);
        assert_eq!(column(&server.connect(database).await, "SHOW STABLES").await.len(), tables);
    }
    assert_eq!(post("/write?db=a", "m v=1 1798000000").0, 400);
    let (_, answer) = post("/rest/sql?conn_tz=Asia/Tokyo", "SELECT '2026-01-01 00:00+00'::timestamptz");
    assert!(answer.contains("T09"), "{answer}");
    run_each(&server.connect("a").await, "CREATE TABLE p (at timestamp); INSERT INTO p VALUES ('2026-01-01 01:00')")
        .await;
    let (_, answer) = post("/rest/sql?tz=Asia/Tokyo", "SELECT at FROM a.p");
    assert!(answer.contains("T01:00:00.000000000+09:00"), "{answer}");

    let client = server.connect("postgres").await;
    let time = column(&client, "SELECT date_trunc('second', now() - INTERVAL '28 days')").await.remove(0);
    std::fs::write(site.path("old.csv"), format!("ts,v\n{time},1\n")).unwrap();
    let import = |table| format!("import {} --into {table} --yes", site.path("old.csv").display());
    assert_cli(&server, &import("archive.t"), 0, "KEEP 36500;");
    run(&client, "CREATE DATABASE short KEEP 30").await;
    assert_cli(&server, &import("short.t"), 0, "the oldest rows expire at");
}

#[tokio::test]
async fn errors_and_commands_guide_a_newcomer() {
    let site = Site::new();
    let server = site.start("data", &[]).await;
    let client = server.connect("postgres").await;
    run(&client, "CREATE TABLE r (ts timestamp, v float)").await;
    run(&client, "CREATE TABLE s (ts timestamptz NOT NULL, station int) WITH (tsdb.hypertable)").await;
    for (sql, hint) in [
        ("SELECT staton FROM s", r#"Perhaps you meant to reference the column \"station\""#),
        ("CREATE STABLE t (ts timestamp, v int)", "needs TAGS"),
        ("SELECT avg(v) FROM r GROUP BY time(5m)", "INTERVAL(5m)"),
        ("CREATE STREAM o INTO o AS SELECT _wstart, count(*) FROM s INTERVAL(1h)", "this stream cannot read a hyper"),
        ("SELECT now() - 500msec", "500a"),
        ("SELECT avg(v) FROM r SAMPLE BY 1h", "INTERVAL(1h)"),
        ("SELECT ts, avg(v) FROM r INTERVAL(1d)", "_wstart"),
        ("SELECT tbname FROM r", "kind = 'series'"),
        ("SELECT _rowts FROM r", "kind = 'series'"),
        ("CREATE TOPIC t AS SELECT * FROM r", "kind = 'series'"),
    ] {
        let error = format!("{:?}", client.batch_execute(sql).await);
        assert!(error.contains(hint), "{sql}: {error}");
    }
    assert_cli(&server, "help", 0, "Usage");
    assert_cli(&server, "restore file:///backups", 2, "marigraph backup restore");
    assert_cli(&server, r"sql -c \l", 0, "postgres");
    assert_cli(&server, r"sql -c \x -c \dt", 0, "-[ RECORD 1 ]\nschema | public\nname   | r\n");
    let plan = column(&client, "EXPLAIN ANALYZE SELECT * FROM r").await;
    assert!(plan.iter().any(|line| line.contains("VgroupScanExec") && !line.contains("time=0.000")), "{plan:?}");
}

#[tokio::test]
async fn risks_end_with_their_remedies() {
    let site = Site::new();
    let server = site.start("data", &[]).await;
    let client = server.connect("postgres").await;
    let risks = "SELECT risk, detail FROM information_schema.ins_risks WHERE name IN ('d', 'u')";
    run_each(&client, "CREATE DATABASE d VGROUPS 1 WAL_LEVEL 1; CREATE USER u; GRANT ALL ON *.* TO u").await;
    assert_eq!(column(&client, risks).await, ["dnode", "disk", "power", "password", "access"]);
    for remedy in column(&client, "SELECT remedy FROM information_schema.ins_risks WHERE risk = 'power'").await {
        run(&client, &remedy).await;
    }
    run_each(&client, "ALTER USER u PASSWORD 'a long one'; REVOKE ALL ON *.* FROM u; GRANT SELECT ON d.* TO u").await;
    site.enable_archive(&client).await;
    assert_eq!(column(&client, risks).await, ["dnode", "disk"]);
    assert!(query_lines(&client, risks).await[1].ends_with("Its WAL archive is on the same disk as the data."));
    assert!(metric(&server, "marigraph_disk_free_bytes") < metric(&server, "marigraph_disk_size_bytes"));
    assert!(query_lines(&client, "SHOW RISKS").await.concat().contains("The server's account and root"));
}

#[tokio::test]
async fn a_plainly_created_database_survives_any_dnode() {
    let mut cluster = Cluster::start_with(3, |_| Options::default().set("leader_wait_ms=3000")).await;
    let client = cluster.servers[1].connect("postgres").await;
    run_each(&client, "CREATE DATABASE d; USE d; CREATE TABLE t (n int PRIMARY KEY)").await;
    run_each(&client, "CREATE DATABASE single VGROUPS 1 REPLICA 1; CREATE TABLE single.t (n int)").await;
    let mut errors = Vec::new();
    for lost in 0..3 {
        let client = cluster.servers[(lost + 1) % 3].connect("d").await;
        wait_for(&client, "SELECT DISTINCT name FROM information_schema.ins_risks WHERE kind = 'database'", "single")
            .await;
        cluster.servers[lost].kill();
        let insert = format!("INSERT INTO t VALUES ({lost}) ON CONFLICT DO NOTHING");
        eventually(async || client.batch_execute(&insert).await.map_err(|error| format!("{error:?}"))).await;
        assert_eq!(column(&client, "SELECT n FROM t").await.len(), lost + 1);
        errors.extend(client.batch_execute("SELECT * FROM single.t").await.err().map(|error| format!("{error:?}")));
        cluster.servers[lost] = cluster.start_dnode(lost).await;
    }
    assert!(errors.concat().contains("restore a backup"), "{errors:?}");
}

#[tokio::test]
async fn only_one_of_two_sessions_gives_a_new_child_its_tags() {
    let site = Site::new();
    let server = site.start("data", &[]).await;
    let one = server.connect("postgres").await;
    let two = server.connect("postgres").await;
    run(&one, "CREATE STABLE m (ts timestamp, v int) TAGS (g int)").await;
    for child in 0..30 {
        let [a, b] = [1, 2].map(|n| format!("INSERT INTO c{child} USING m TAGS ({n}) VALUES (now - {n}h, {n})"));
        let (a, b) = tokio::join!(one.batch_execute(&a), two.batch_execute(&b));
        assert_ne!(a.is_ok(), b.is_ok());
    }
    assert_eq!(query_lines(&one, "SELECT g = v, count(*) FROM m GROUP BY 1").await, ["t|30"]);
}
