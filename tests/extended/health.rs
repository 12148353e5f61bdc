//! Tests that health checks, alerts and metrics tell what a cluster can do, and that a planned stop loses no work.

use std::process::Command;

use tests::fixtures::cluster::{Cluster, host_list};
use tests::fixtures::http::{http_get, metric};
use tests::fixtures::statements::run;
use tests::{Options, Server, column, root, sqlstate, wait_for, wait_until};
use tokio_postgres::Client;

const STOPPABLE: &str = "SELECT string_agg(dnode_id::text, ' ' ORDER BY dnode_id) \
    FROM information_schema.ins_health WHERE safe_to_stop";
const TOLERATED: &str = "SELECT failures_tolerated FROM information_schema.ins_redundancy WHERE db_name = 'postgres'";
const LEADER: &str =
    "SELECT dnode_id FROM information_schema.ins_vnodes WHERE db_name = 'postgres' AND status = 'leader'";

async fn wait_for_alerts(client: &Client, name: &str, count: usize) {
    wait_for(client, &format!("SELECT count(*) FROM information_schema.ins_alerts WHERE name = '{name}'"), count).await;
}

async fn wait_for_page(server: &Server, path: &str, code: u16, text: &str) {
    wait_until(text, async || http_get(server, path).is_ok_and(|page| page.0 == code && page.1.contains(text))).await;
}

/// Returns the index of the dnode that leads the initial database.
async fn find_leader(cluster: &Cluster) -> usize {
    column(&cluster.servers[0].connect("postgres").await, LEADER).await[0].parse::<usize>().unwrap() - 1
}

#[tokio::test]
async fn replica_counts_only_once_it_has_caught_up() {
    let options = Options::default().set("move_bytes_per_second=1").set("flush_rows=100").set("archive_log_bytes=1");
    let mut cluster = Cluster::start_with(3, |_| options.clone()).await;
    let client = cluster.servers[0].connect("postgres").await;
    wait_for(&client, STOPPABLE, "1 2 3").await;
    wait_for(&client, TOLERATED, 1).await;
    cluster.servers[2].stop().await;
    run(&client, "CREATE TABLE t (ts TIMESTAMP, v VARCHAR(16000)) WITH (kind = 'series')").await;
    let insert = "INSERT INTO t SELECT now() + g * interval '1 ms', repeat('x', 16000) FROM generate_series(1, 300) g";
    let released = format!("SELECT 1 FROM information_schema.ins_alerts WHERE name = 'log' AND dnode_id IN ({LEADER})");
    wait_until("the leader has given up the log", async || {
        if metric(&cluster.servers[0], "marigraph_log_retained_bytes") == 0.0 {
            run(&client, insert).await;
        }
        !column(&client, &released).await.is_empty()
    })
    .await;
    wait_for_alerts(&client, "redundancy", 1).await;
    wait_for_page(&cluster.servers[0], "/metrics", 200, "\nmarigraph_dnodes_offline 1\n").await;

    // The snapshot for the restarted dnode takes hours.
    cluster.servers[2] = cluster.start_dnode(2).await;
    wait_for_page(&cluster.servers[0], "/metrics", 200, "\nmarigraph_replicas_missing 1\n").await;
    assert_eq!(column(&client, "SELECT restored FROM information_schema.ins_vnodes WHERE dnode_id = 3").await, ["f"]);
    wait_for(&client, STOPPABLE, 3).await;
    wait_for(&client, TOLERATED, 0).await;
    wait_for_page(&cluster.servers[2], "/health", 200, "ok").await;

    let leader = find_leader(&cluster).await;
    [1 - leader, 2].into_iter().for_each(|at| cluster.servers[at].kill());
    for line in ["role=\"candidate\"} 1", "{vgroup=\"0\"} -1", "\nmarigraph_healthy 0", "alert{name=\"redundancy\""] {
        wait_for_page(&cluster.servers[leader], "/metrics", 200, line).await;
    }
}

#[tokio::test]
async fn clients_and_leaders_leave_a_dnode_whose_disk_hangs() {
    let folder = tempfile::tempdir().unwrap();
    let switch = |at: usize| folder.path().join(at.to_string());
    let failpoint = |at| format!("wal_stall=return({})", switch(at).display());
    let options = |at| Options::default().set("disk_stall_ms=4000").env("FAILPOINTS", &failpoint(at));
    let mut cluster = Cluster::start_with(3, options).await;
    let leader = find_leader(&cluster).await;
    cluster.servers.rotate_left(leader);
    let proxy = Server::start_proxy(&["--primary", &host_list(&cluster.servers)]).await;
    let client = proxy.connect("postgres").await;
    let other = cluster.servers[1].connect("postgres").await;
    run(&client, "CREATE TABLE t (ts TIMESTAMP, v INT) WITH (kind = 'series')").await;

    std::fs::write(switch(leader), "").unwrap();
    // A change of the catalog is synced on every dnode. It may time out if the stalled one leads the mnodes.
    wait_until("the catalog changes", async || {
        other.simple_query("ALTER USER root SET timezone = 'UTC'").await.is_ok()
    })
    .await;
    wait_for_page(&cluster.servers[0], "/health", 503, "stalled").await;
    assert_eq!(http_get(&cluster.servers[0], "/live").unwrap().0, 200);
    wait_for_alerts(&other, "stalled", 1).await;
    wait_for(&other, &format!("SELECT count(*) FROM ({LEADER} AND dnode_id <> {}) l", leader + 1), 1).await;
    wait_until("the proxy moves on", async || client.simple_query("INSERT INTO t VALUES (now, 1)").await.is_ok()).await;
    wait_for(&other, STOPPABLE, leader + 1).await;

    std::fs::remove_file(switch(leader)).unwrap();
    wait_for_page(&cluster.servers[0], "/health", 200, "ok").await;
    wait_for(&other, STOPPABLE, "1 2 3").await;
    wait_for_alerts(&other, "stalled", 0).await;
}

#[tokio::test]
async fn planned_stop_keeps_locks_and_lets_transactions_commit() {
    let mut cluster = Cluster::start_with(3, |_| Options::default().set("drain_ms=6000")).await;
    let leader = find_leader(&cluster).await;
    cluster.servers.rotate_left(leader);
    let holder = cluster.servers[0].connect("postgres").await;
    let idle = cluster.servers[0].connect("postgres").await;
    let rival = cluster.servers[1].connect("postgres").await;
    run(&rival, "CREATE TABLE p (id int PRIMARY KEY, v int); INSERT INTO p VALUES (1, 0)").await;
    wait_for(&rival, STOPPABLE, "1 2 3").await;
    run(&holder, "BEGIN; UPDATE p SET v = 7 WHERE id = 1").await;

    cluster.servers[0].signal("TERM");
    wait_until("the idle session is closed", async || idle.is_closed()).await;
    assert_eq!(sqlstate(&rival, "SELECT * FROM p FOR UPDATE NOWAIT").await, "55P03");
    run(&holder, "COMMIT").await;
    assert!(cluster.servers[0].wait().await.success());
    assert_eq!(column(&rival, "SELECT v FROM p").await, ["7"]);
}

#[tokio::test]
async fn row_locks_of_a_crashed_dnode_end_before_their_lease() {
    let mut cluster = Cluster::start(3).await;
    let leader = find_leader(&cluster).await;
    cluster.servers.rotate_left(leader);
    let rival = cluster.servers[0].connect("postgres").await;
    let holder = cluster.servers[1].connect("postgres").await;
    run(&rival, "CREATE TABLE p (id int PRIMARY KEY, v int); INSERT INTO p VALUES (1, 0)").await;
    run(&holder, "BEGIN; UPDATE p SET v = 7 WHERE id = 1").await;
    cluster.servers[1].kill();
    run(&rival, "SET lock_timeout = '8s'; UPDATE p SET v = v + 1 WHERE id = 1").await;
    assert_eq!(column(&rival, "SELECT v FROM p").await, ["1"]);
}

#[tokio::test]
async fn waiter_of_a_crashed_dnode_leaves_the_queue_before_its_lease_ends() {
    let mut cluster = Cluster::start(3).await;
    let leader = find_leader(&cluster).await;
    cluster.servers.rotate_left(leader);
    let holder = cluster.servers[0].connect("postgres").await;
    let rival = cluster.servers[0].connect("postgres").await;
    let waiter = cluster.servers[1].connect("postgres").await;
    run(&holder, "CREATE TABLE p (id int PRIMARY KEY, v int); INSERT INTO p VALUES (1, 0)").await;
    run(&holder, "BEGIN; SELECT * FROM p FOR SHARE").await;

    // A shared lock is refused only once the writer is in the queue.
    let update = tokio::spawn(async move { waiter.batch_execute("UPDATE p SET v = 7 WHERE id = 1").await });
    let is_queued = async || rival.batch_execute("SELECT * FROM p FOR SHARE NOWAIT").await.is_err();
    wait_until("the writer is queued", is_queued).await;
    cluster.servers[1].kill();
    assert!(update.await.unwrap().is_err());

    run(&rival, "SET lock_timeout = '8s'").await;
    assert_eq!(column(&rival, "SELECT v FROM p FOR SHARE").await, ["0"]);
}

#[tokio::test]
async fn server_fails_its_health_check_before_it_refuses_clients() {
    let mut cluster = Cluster::start_with(1, |_| Options::default().set("stop_delay_ms=4000")).await;
    let server = &mut cluster.servers[0];
    server.signal("TERM");
    wait_for_page(server, "/health", 503, "stopping").await;
    assert!(server.try_connect("postgres").await.is_ok());
    assert!(server.wait().await.success());
}

#[test]
fn alert_rules_are_valid_and_use_documented_metrics() {
    let rules = root().join("docs/prometheus/alerts.yaml");
    let unpacked = root().join("target/peers/usr/bin/promtool");
    let program = if unpacked.exists() { unpacked } else { "promtool".into() };
    let checked = Command::new(program).args(["check", "rules"]).arg(&rules).output().expect("promtool runs");
    assert!(checked.status.success(), "{checked:?}");
    let [rules, reference] =
        [rules, root().join("docs/reference.md")].map(|path| std::fs::read_to_string(path).unwrap());
    for name in rules.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| word.starts_with("marigraph_")) {
        assert!(reference.contains(&format!("`{name}`")), "{name} is no metric");
    }
}

#[tokio::test]
async fn metrics_of_a_dropped_vgroup_disappear() {
    let site = tests::fixtures::site::Site::new();
    let server = site.start("one", &[]).await;
    server.connect("postgres").await.batch_execute("CREATE DATABASE d; DROP DATABASE d").await.unwrap();
    let count = || tests::fixtures::http::http_get(&server, "/metrics").unwrap().1.matches("storage_runs{").count();
    tests::wait_until("one vgroup is left", async || count() == 1).await;
}

#[tokio::test]
async fn leader_that_is_paused_most_of_the_time_gives_way() {
    // No pause is long enough for an election.
    let options = Options::default().set("election_min_ms=2000").set("election_max_ms=3000");
    let cluster = Cluster::start_with(3, |_| options.clone()).await;
    let leader = find_leader(&cluster).await;
    let other = cluster.servers[(leader + 1) % 3].connect("postgres").await;
    let stutter = async {
        loop {
            cluster.servers[leader].signal("STOP");
            tokio::time::sleep(std::time::Duration::from_millis(600)).await;
            cluster.servers[leader].signal("CONT");
            tokio::time::sleep(std::time::Duration::from_millis(60)).await;
        }
    };
    let noticed = async {
        wait_for(&other, &format!("SELECT count(*) FROM ({LEADER} AND dnode_id <> {}) l", leader + 1), 1).await;
        wait_for_alerts(&other, "slow", 1).await;
    };
    tokio::select! {
        () = stutter => {}
        () = noticed => {}
    }
}

#[tokio::test]
async fn slow_disk_has_an_alert_long_before_it_stalls() {
    let folder = tempfile::tempdir().unwrap();
    let switch = folder.path().join("stall");
    let options = Options::default().env("FAILPOINTS", &format!("wal_stall=return({})", switch.display()));
    let server = Server::start_temporary(&options.set("disk_stall_ms=10000")).await;
    let client = server.connect("postgres").await;
    std::fs::write(&switch, "").unwrap();
    let release = async {
        server.wait_for_log("the disk takes seconds for a write").await;
        std::fs::remove_file(&switch).unwrap();
    };
    tokio::join!(run(&client, "CREATE USER u"), release);
    wait_for_alerts(&client, "slow", 1).await;
    assert!(!server.log().contains("has not completed a write"), "{}", server.log());
}
