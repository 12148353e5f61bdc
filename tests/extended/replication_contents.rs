//! Tests that the clusters of an active-active pair converge to the same contents or report why not, and that
//! `marigraph replica verify` finds differences.

use tests::fixtures::pair::{ClusterPair, converged_rows, wait_caught_up};
use tests::fixtures::statements::{query_lines, run};
use tests::{Options, column, sqlstate, wait_for};
use tokio_postgres::Client;

const METERS: &str = "CREATE STABLE m (ts TIMESTAMP, v INT) TAGS (x INT)";
const COUNTS: &str = "SELECT tbname, count(*) FROM m GROUP BY tbname ORDER BY 1";

/// Returns an INSERT of `rows` rows, one per millisecond from the start of 1970, spread over `children` child tables.
fn insert_sql(children: u32, rows: u32) -> String {
    format!(
        "INSERT INTO m (tbname, x, ts, v) SELECT 'c' || g % {children}, 1, g::timestamp, g \
         FROM generate_series(1, {rows}) g"
    )
}

/// Returns the exit code of `marigraph replica verify` at the second cluster, and its findings about single tables.
fn verify(two: &ClusterPair, options: &str) -> (i32, Vec<String>) {
    let (code, said) = two.try_cli(1, format!("verify {options}").trim_end());
    let rows = said.lines().map(|line| line.split('|').map(str::trim).collect::<Vec<_>>());
    let findings = rows.filter(|cells| cells.len() == 6 && cells[1] == "d" && !cells[2].is_empty());
    (code, findings.map(|cells| cells[2..5].join(": ")).collect())
}

/// Creates `d` with a one-way link into the second cluster, and returns a session on each.
async fn link_one_way(two: &ClusterPair, schema: &str) -> [Client; 2] {
    run(&two.servers[0].connect("postgres").await, "CREATE DATABASE d VGROUPS 2 KEEP 36500").await;
    let source = two.servers[0].connect("d").await;
    run(&source, schema).await;
    two.link(1, "d");
    let both = [source, two.servers[1].connect("d").await];
    wait_caught_up(&both[1..]).await;
    both
}

#[tokio::test]
async fn replicated_child_drop_spares_new_relation_with_same_name() {
    let two = ClusterPair::start(&Options::default()).await;
    let both = two.link_both_ways(&format!("{METERS}; {}", insert_sql(3, 6))).await;
    two.run_on_both("stop");
    run(
        &both[1],
        "DROP TABLE c1; CREATE TABLE c1 (ts TIMESTAMP, w INT) WITH (kind = 'series'); \
         INSERT INTO c1 VALUES (1::timestamp, 7)",
    )
    .await;
    run(&both[0], "DROP TABLE c0, c1; CREATE VIEW c0 AS SELECT 1 AS v").await;
    two.run_on_both("restart");
    assert_eq!(converged_rows(&both, &format!("{COUNTS}; SELECT w FROM c1")).await, ["c2|2", "7"]);
}

#[tokio::test]
async fn rows_larger_than_log_entry_are_replicated() {
    let two = ClusterPair::start(&Options::default()).await;
    let schema = "CREATE TABLE docs (ts TIMESTAMP, a TEXT, b TEXT) WITH (kind = 'series');
        INSERT INTO docs (ts, a) SELECT g::timestamp, repeat('x', 1000) FROM generate_series(1, 1800) g;
        INSERT INTO docs (ts, a) SELECT 2000::timestamp, repeat('y', 15500000);
        INSERT INTO docs (ts, b) SELECT 2000::timestamp, repeat('z', 5000000)";
    let both = link_one_way(&two, schema).await;
    assert_eq!(
        query_lines(&both[1], "SELECT count(*), sum(length(a)), sum(length(b)) FROM docs").await,
        ["1801|17300000|5000000"]
    );
}

#[tokio::test]
async fn reverse_link_does_not_echo_initial_copy() {
    let two = ClusterPair::start(&Options::default()).await;
    let both = link_one_way(&two, &format!("{METERS}; {}", insert_sql(5, 100))).await;
    run(&both[1], "INSERT INTO c0 VALUES (1000::timestamp, 1)").await;
    two.link(0, "d");
    assert_eq!(converged_rows(&both, "SELECT count(*) FROM m").await, ["101"]);
    assert_eq!(column(&both[0], "SELECT sum(rows_taken) FROM information_schema.ins_replica_vgroups").await, ["1"]);
}

#[tokio::test]
async fn latest_ttl_change_wins_on_both_sides() {
    let two = ClusterPair::start(&Options::default()).await;
    let both = two
        .link_both_ways(&format!(
            "{METERS} KEEP 400d; CREATE TABLE n (ts TIMESTAMP, v INT) WITH (kind = 'series') TTL 5"
        ))
        .await;
    let ttl = "SELECT coalesce(ttl, 0) FROM information_schema.ins_tables WHERE table_name = 'n'";
    wait_for(&both[1], ttl, 5).await;
    assert!(query_lines(&both[1], "SHOW CREATE STABLE m").await[0].ends_with("KEEP 576000m"));
    two.run_on_both("stop");
    run(&both[0], "ALTER TABLE n TTL 9").await;
    run(&both[1], "ALTER TABLE n TTL 0").await;
    two.run_on_both("restart");
    wait_for(&both[0], ttl, 0).await;
    assert_eq!(column(&both[1], ttl).await, ["0"]);
}

#[tokio::test]
async fn link_retaining_too_many_deletes_is_reported_as_abandoned() {
    let two = ClusterPair::start(&Options::default().set("replica_deletes_max=20").set("background_ms=50")).await;
    let both = link_one_way(&two, &format!("{METERS}; {}", insert_sql(1, 100))).await;
    two.run_cli(1, "stop");
    run(&both[0], "DELETE FROM m WHERE v % 2 = 0").await;
    let abandoned = "SELECT count(*) FROM information_schema.ins_replicas WHERE note LIKE '%abandoned%'";
    wait_for(&both[0], abandoned, 1).await;
    wait_for(&both[0], "SELECT count(*) FROM information_schema.ins_alerts WHERE message LIKE '%abandoned%'", 1).await;
    two.run_cli(1, "restart");
    wait_for(&both[1], &format!("{abandoned} AND status = 'interrupted'"), 1).await;

    run(&both[1], "ALTER REPLICA a DROP DATABASE d; ALTER REPLICA a ADD DATABASE d").await;
    assert_eq!(verify(&two, "--repair").0, 0);
    assert_eq!(query_lines(&both[1], COUNTS).await, ["c0|50"]);
    assert_eq!(column(&both[0], abandoned).await, ["0"]);
}

#[tokio::test]
async fn verify_reports_and_repairs_changes_at_sink() {
    let two = ClusterPair::start(&Options::default()).await;
    let others = "CREATE TABLE n (ts TIMESTAMP, v INT) WITH (kind = 'series'); INSERT INTO n VALUES (1::timestamp, 1); \
                  CREATE TABLE p (v TEXT); \
        INSERT INTO p VALUES ('x')";
    let both = link_one_way(&two, &format!("{METERS}; {others}; {}", insert_sql(3, 90_000))).await;
    assert_eq!(verify(&two, ""), (0, Vec::new()));
    let changes = "DROP TABLE n; DROP TABLE c0; CREATE TABLE extra USING m TAGS (1); ALTER TABLE c1 SET TAG x = 2;
        DELETE FROM c2 WHERE ts = 2::timestamptz; INSERT INTO c2 VALUES (5::timestamp, NULL) (6::timestamp, 6)";
    run(&both[1], changes).await;
    let (code, mut findings) = verify(&two, "a d");
    findings.sort();
    let rows = "rows from 1970-01-01 00:00:00.002+00 to 1970-01-01 00:00:00.006+00";
    let expected = [
        "c0: different: it exists only at the source".to_owned(),
        "c1: different: its comment, its tags or its TTL differ".to_owned(),
        format!("c2: different: {rows}: 1 only here, 1 only at the source, 1 with other values"),
        "extra: different: it exists only here".to_owned(),
        "n: different: it exists only at the source".to_owned(),
    ];
    assert_eq!((code, findings), (1, expected.to_vec()));

    let (code, findings) = verify(&two, "--repair");
    assert!(code == 0 && findings.iter().all(|finding| finding.contains(": repaired: ")), "{findings:?}");
    let all = "SELECT tbname, x, count(*), sum(v) FROM m GROUP BY 1, 2 ORDER BY 1; SELECT * FROM n";
    assert_eq!(query_lines(&both[0], all).await, query_lines(&both[1], all).await);
    assert_eq!(verify(&two, ""), (0, Vec::new()));
    assert_eq!(verify(&two, "nothing").0, 2);
}

#[tokio::test]
async fn verify_ignores_lag_and_retention() {
    let two = ClusterPair::start(&Options::default()).await;
    let both = two.link_both_ways(&format!("{METERS}; {}; CREATE USER ann PASS 'Secret-123'", insert_sql(2, 10))).await;
    two.run_on_both("stop");
    run(&both[0], "INSERT INTO c0 VALUES (now, 1)").await;
    assert_eq!(verify(&two, ""), (3, Vec::new()));
    two.run_on_both("restart");

    let writer = two.servers[0].connect("d").await;
    let writing = tokio::spawn(async move {
        loop {
            run(
                &writer,
                "INSERT INTO c0 VALUES (now, 1) c1 VALUES (1::timestamp, 1); \
                 UPDATE c1 SET v = v + 1 WHERE ts = 3::timestamptz",
            )
            .await;
        }
    });
    let statuses = query_lines(&both[1], "VERIFY REPLICA a").await;
    assert!(statuses.iter().all(|row| row.contains("|equal|") || row.contains("|changing|")), "{statuses:?}");
    writing.abort();

    wait_caught_up(&both).await;
    run(&both[0], "ALTER DATABASE d KEEP 3650; TRIM DATABASE d").await;
    assert_eq!(verify(&two, ""), (0, Vec::new()));

    // The rows that KEEP has erased on one side count again when both keep them, and are copied back.
    run(&both[0], "ALTER DATABASE d KEEP 36500").await;
    let (code, findings) = verify(&two, "");
    assert!(code == 1 && findings.iter().all(|finding| finding.ends_with(": 5 only here")), "{findings:?}");
    assert_eq!(verify(&two, "--repair").0, 0);
    assert_eq!(converged_rows(&both, "SELECT count(*) FROM m WHERE ts < 100::timestamptz").await, ["10"]);

    let ann = format!("host=127.0.0.1 port={} user=ann password=Secret-123 dbname=d", two.servers[0].port);
    let (ann, connection) = tokio_postgres::connect(&ann, tokio_postgres::NoTls).await.expect("she logs in");
    tokio::spawn(connection);
    assert_eq!(sqlstate(&ann, "VERIFY REPLICA ALL").await, "42501");
}

#[tokio::test]
async fn comments_of_children_are_replicated_verified_and_repaired() {
    let two = ClusterPair::start(&Options::default()).await;
    let both = link_one_way(&two, &format!("{METERS}; CREATE TABLE c USING m TAGS (1) COMMENT 'first'")).await;
    let comment = "SELECT coalesce(table_comment, 'none') FROM information_schema.ins_tables WHERE table_name = 'c'";
    wait_for(&both[1], comment, "first").await;
    run(&both[0], "ALTER TABLE c COMMENT ''").await;
    wait_for(&both[1], comment, "none").await;
    run(&both[1], "ALTER TABLE c COMMENT 'only here'").await;
    assert_eq!(verify(&two, "").0, 1);
    assert_eq!(verify(&two, "--repair").0, 0);
    assert_eq!(column(&both[1], comment).await, ["none"]);
}
