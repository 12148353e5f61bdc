//! Tests cold storage together with replicas, splits, moves, standbys, pairs, streams and retention.

use tests::fixtures::cold::{STATUS, assert_equals_twin, count_bytes, create_history, read_history, run_on_both};
use tests::fixtures::pair::{ClusterPair, converged_rows};
use tests::fixtures::site::Site;
use tests::fixtures::statements::{query_lines, run, run_each, wait_for_row};
use tests::{Options, column, wait_for, wait_until};

#[tokio::test]
async fn new_replicas_and_split_vgroups_share_the_objects() {
    let site = Site::new();
    let mut servers = site.start_three_dnodes().await;
    let client = servers[0].connect("postgres").await;
    let runs = site.path("store/cold/run");
    create_history(&client, &site.url(), "VGROUPS 1").await;
    let bytes = count_bytes(&runs);
    let expected = read_history(&client, "twin").await;
    let wait_until_done =
        async || wait_until("it is done", async || query_lines(&client, "SHOW TRANSACTIONS").await.is_empty()).await;
    run(&client, "ALTER DATABASE d REPLICA 3").await;
    wait_until_done().await;
    assert_eq!(query_lines(&client, STATUS).await, ["idle|f|t"]);
    assert_eq!(count_bytes(&runs), bytes);

    let vgroup = column(&client, "SELECT vgroup_id FROM information_schema.ins_vgroups WHERE db_name = 'd'").await;
    run(&client, &format!("SPLIT VGROUP {}", vgroup[0])).await;
    wait_until_done().await;
    assert_eq!(read_history(&client, "d").await, expected);
    servers[0].kill();
    assert_eq!(read_history(&servers[1].connect("d").await, "d").await, expected);
}

#[tokio::test]
async fn standby_attaches_cold_rows_and_outlives_their_rewrite() {
    let site = Site::new();
    let primary = site.start("primary", &["cold_delete_delay=0"]).await;
    let standby = site.start("standby", &[]).await;
    let client = primary.connect("postgres").await;
    let follower = standby.connect("postgres").await;
    create_history(&client, &site.url(), "VGROUPS 1").await;
    site.enable_archive(&client).await;
    run(&follower, &format!("RESTORE CLUSTER FROM '{}' FOLLOW", site.url())).await;
    wait_for_row(&follower, STATUS, "idle|f|t").await;
    run_on_both(
        &client,
        "DELETE FROM $db.t1; COMPACT DATABASE $db; FLUSH DATABASE $db; TRIM DATABASE $db; DELETE FROM $db.t2",
    )
    .await;
    wait_for(&follower, "SELECT count(*) FROM d.m", 400).await;
    let expected = read_history(&client, "twin").await;
    run(&follower, "PROMOTE STANDBY").await;
    assert_eq!(read_history(&follower, "d").await, expected);
}

#[tokio::test]
async fn pair_copies_and_changes_cold_rows() {
    let pair = ClusterPair::start(&Options::default()).await;
    let client = pair.servers[0].connect("postgres").await;
    create_history(&client, &format!("file://{}/backups", pair.folder.path().display()), "VGROUPS 1").await;
    pair.link(1, "d");
    pair.link(0, "d");
    let both = [pair.servers[0].connect("d").await, pair.servers[1].connect("d").await];
    assert_eq!(converged_rows(&both, "SELECT count(*) FROM m").await, ["600"]);
    let changes = "DELETE FROM $db.t1; INSERT INTO $db.t0 (ts, v) VALUES ('2020-01-01', -2)";
    run_each(&both[1], &changes.replace("$db", "d")).await;
    run_each(&client, &changes.replace("$db", "twin")).await;
    assert_eq!(converged_rows(&both, "SELECT count(*), min(v) FROM m").await, ["500|-2"]);
    run(&client, "OFFLOAD DATABASE d").await;
    assert_equals_twin(&client, "d").await;
}

#[tokio::test]
async fn streams_read_cold_rows_and_retention_deletes_them() {
    let site = Site::new();
    let server = site.start("first", &["cold_delete_delay=0", &site.write_key()]).await;
    create_history(&server.connect("postgres").await, &site.url(), "VGROUPS 1").await;
    let client = server.connect("d").await;
    run_each(
        &client,
        "CREATE MATERIALIZED VIEW days WITH (continuous) AS SELECT time_bucket('1 day', ts) AS t, count(*) AS n FROM m \
         GROUP BY 1;
        INSERT INTO t1 VALUES ('2020-01-02 00:00:01', -1, 'late')",
    )
    .await;
    wait_for(&client, "SELECT sum(n) FROM days", 601).await;
    run(&client, "ALTER DATABASE d KEEP 100").await;
    wait_until("the objects are deleted", async || {
        run(&client, "TRIM DATABASE d").await;
        count_bytes(&site.path("store/cold/run")) == 0
    })
    .await;
    assert_eq!(query_lines(&client, "SELECT count(*) FROM m").await, ["0"]);
}
