//! Tests that a busy cluster restores its replicas, and that every dnode reports what keeps it from doing so.

use tests::fixtures::cluster::{Cluster, host_list, run_cli};
use tests::fixtures::http::http_get;
use tests::fixtures::statements::{run, run_each, wait_for_row};
use tests::{Options, Server, column, wait_for, wait_until};
use tokio_postgres::Client;

const READY: &str = "SELECT min(replicas_ready) FROM information_schema.ins_redundancy WHERE db_name = 'd'";
const STOPPABLE: &str = "SELECT count(*) FROM information_schema.ins_health WHERE safe_to_stop";
const TRANSACTIONS: &str = "SELECT count(*) FROM information_schema.ins_transactions";

/// Creates the database `d`, whose only vgroup is number 3.
async fn create_database(server: &Server, replicas: usize) -> Client {
    run(&server.connect("postgres").await, &format!("CREATE DATABASE d VGROUPS 1 REPLICA {replicas}")).await;
    let client = server.connect("d").await;
    run_each(&client, "CREATE STABLE m (ts TIMESTAMP, v DOUBLE) TAGS (k INT); CREATE TABLE c USING m TAGS (1)").await;
    client
}

async fn insert(client: &Client, rows: usize) {
    let select = format!("SELECT now() + g * interval '1 ms', random() FROM generate_series(1, {rows}) g");
    run(client, &format!("INSERT INTO c {select}")).await;
}

async fn wait_for_alert(client: &Client, name: &str, text: &str) {
    wait_for_row(client, &format!("SELECT message FROM information_schema.ins_alerts WHERE name = '{name}'"), text)
        .await;
}

async fn find_dnode(client: &Client, role: &str) -> usize {
    let query = format!("SELECT dnode_id FROM information_schema.ins_vnodes WHERE db_name = 'd' AND status = '{role}'");
    wait_until(role, async || !column(client, &query).await.is_empty()).await;
    column(client, &query).await[0].parse().unwrap()
}

fn count_copy_folders(cluster: &Cluster) -> usize {
    let entries = (0..cluster.servers.len()).flat_map(|at| cluster.directory(at).join("vnode").read_dir().unwrap());
    entries.filter(|entry| entry.as_ref().unwrap().path().extension().is_some()).count()
}

/// Starts a cluster that copies this slowly, and begins to move a vnode of about 80 kB. Returns a client of the source
/// and one of the receiver.
async fn begin_slow_move(settings: &[&str]) -> (Cluster, Client, Client) {
    let options =
        settings.iter().fold(Options::default().set("flush_rows=10"), |options, setting| options.set(setting));
    let cluster = Cluster::start_with(2, |_| options.clone()).await;
    let client = create_database(&cluster.servers[0], 1).await;
    insert(&client, 10_000).await;
    run(&client, "FLUSH DATABASE d").await;
    let from = find_dnode(&client, "leader").await;
    let source = cluster.servers[from - 1].connect("d").await;
    let receiver = cluster.servers[2 - from].connect("d").await;
    run(&client, &format!("REDISTRIBUTE VGROUP 3 DNODE {}", 3 - from)).await;
    wait_until("the copy has begun", async || count_copy_folders(&cluster) == 2).await;
    (cluster, source, receiver)
}

#[tokio::test]
async fn absent_replica_catches_up_from_the_log_of_any_leader() {
    let mut cluster =
        Cluster::start_with(3, |_| Options::default().set("move_bytes_per_second=1").set("flush_rows=100")).await;
    let client = create_database(&cluster.servers[0], 3).await;
    wait_for(&client, READY, 3).await;
    cluster.servers[2].stop().await;
    for _ in 0..5 {
        insert(&client, 200).await;
    }
    // Both others flush, and at least one of them restarts as the leader.
    for at in 0..2 {
        cluster.servers[at].stop().await;
        cluster.servers[at] = cluster.start_dnode(at).await;
    }
    cluster.servers[2] = cluster.start_dnode(2).await;
    wait_for(&cluster.servers[2].connect("d").await, READY, 3).await;
}

#[tokio::test]
async fn move_outlasts_flushes_and_its_receiver_serves() {
    let (cluster, source, receiver) = begin_slow_move(&["move_bytes_per_second=25000", "leader_wait_ms=2000"]).await;
    wait_until("the move ends", async || {
        insert(&receiver, 20).await;
        let broken = column(&source, "SELECT message FROM information_schema.ins_alerts WHERE name = 'broken'").await;
        assert_eq!(broken, [""; 0]);
        column(&source, TRANSACTIONS).await == ["0"]
    })
    .await;
    wait_until("the copy is cleared away", async || count_copy_folders(&cluster) == 0).await;
}

#[tokio::test]
async fn stuck_move_is_reported_and_leaves_no_files() {
    let (cluster, source, receiver) = begin_slow_move(&["move_bytes_per_second=1", "background_ms=50"]).await;
    wait_for_alert(&receiver, "stuck", "the move of vgroup 3").await;
    let transaction = column(&source, "SELECT id FROM information_schema.ins_transactions").await.remove(0);
    run(&source, &format!("KILL TRANSACTION {transaction}")).await;
    wait_until("the copy is cleared away", async || count_copy_folders(&cluster) == 0).await;
    wait_for(&receiver, "SELECT count(*) FROM information_schema.ins_alerts WHERE name = 'stuck'", 0).await;
}

#[tokio::test]
async fn log_for_an_absent_replica_is_bounded() {
    let mut cluster =
        Cluster::start_with(3, |_| Options::default().set("archive_log_bytes=1").set("flush_rows=100")).await;
    let client = create_database(&cluster.servers[0], 3).await;
    run(&client, "CREATE TABLE wide (ts TIMESTAMP, v VARCHAR(16000)) WITH (kind = 'series')").await;
    wait_for(&client, READY, 3).await;
    cluster.servers[2].stop().await;

    let insert =
        "INSERT INTO wide SELECT now() + g * interval '1 ms', repeat('x', 16000) FROM generate_series(1, 300) g";
    let alerts = "SELECT count(*) FROM information_schema.ins_alerts WHERE name = 'log'";
    wait_until("the log is released", async || {
        let (_, page) = http_get(&cluster.servers[0], "/metrics").unwrap();
        if page.contains("\nmarigraph_log_retained_bytes 0\n") {
            run(&client, insert).await;
        }
        column(&client, alerts).await != ["0"]
    })
    .await;
    cluster.servers[2] = cluster.start_dnode(2).await;
    wait_for(&client, READY, 3).await;
    wait_for(&client, alerts, 0).await;
}

#[tokio::test]
async fn leaders_are_balanced_after_a_join() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.servers[0].connect("postgres").await;
    run(&client, "CREATE DATABASE d VGROUPS 7 REPLICA 3").await;
    cluster.options.push(Options::default().dnode(tests::free_port(), cluster.options[0].rpc_port));
    let fourth = cluster.start_dnode(3).await;
    let leaders = "SELECT count(*) FROM information_schema.ins_vnodes WHERE dnode_id = 4 AND status = 'leader'";
    wait_for(&fourth.connect("d").await, leaders, 2).await;
}

#[tokio::test]
async fn databases_without_a_stated_replica_grow_with_the_cluster() {
    let mut cluster = Cluster::start_with(1, |_| Options::default().set("support_vnodes=32")).await;
    let client = cluster.servers[0].connect("postgres").await;
    // The new dnodes have too little room for `big`, whose name comes first.
    for statement in [
        "CREATE DATABASE big VGROUPS 8",
        "CREATE DATABASE early VGROUPS 1",
        "CREATE DATABASE later VGROUPS 1",
        "ALTER DATABASE later REPLICA 1",
        "CREATE DATABASE stated VGROUPS 1 REPLICA 1",
    ] {
        run(&client, statement).await;
    }
    for _ in 0..2 {
        let options = Options::default().set("support_vnodes=7").dnode(tests::free_port(), cluster.options[0].rpc_port);
        cluster.options.push(options);
    }
    let joined: [_; 2] = tokio::join!(cluster.start_dnode(1), cluster.start_dnode(2)).into();
    cluster.servers.extend(joined);
    let replicas = "SELECT string_agg(name || replica, ' ' ORDER BY name) FROM information_schema.ins_databases \
                    WHERE replica IS NOT NULL";
    wait_for(&client, replicas, "big1 early3 later1 postgres3 stated1").await;
}

#[tokio::test]
async fn wiped_first_dnode_is_reported_on_both_sides() {
    let mut cluster = Cluster::start(3).await;
    cluster.servers[0].kill();
    std::fs::remove_dir_all(cluster.directory(0)).unwrap();
    cluster.servers[0] = cluster.start_dnode(0).await;
    wait_for_alert(&cluster.servers[0].connect("postgres").await, "foreign", "second cluster").await;
    assert_eq!(http_get(&cluster.servers[0], "/health").unwrap().0, 503);
    wait_for_alert(&cluster.servers[1].connect("postgres").await, "foreign", "DROP DNODE 1 FORCE").await;
}

#[tokio::test]
async fn certificate_problems_of_one_dnode_show_on_all() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    run_cli(&["cert", "ca", "--out", &path("ca")]).unwrap();
    run_cli(&["cert", "dnode", "--ca", &path("ca"), "--host", "127.0.0.1", "--out", &path("tls"), "--days", "2"])
        .unwrap();
    let with_tls = Options::default().set(&format!("pg_tls_cert={}", path("tls/tls.crt")));
    let with_tls = with_tls.set(&format!("pg_tls_key={}", path("tls/tls.key")));
    let cluster = Cluster::start_with(3, |at| if at == 2 { with_tls.clone() } else { Options::default() }).await;

    let client = cluster.servers[0].connect("postgres").await;
    wait_for_alert(&client, "certificate", "tls.crt expires at").await;
    wait_for(&client, STOPPABLE, 3).await;
    let line = "marigraph_cluster_alert{name=\"certificate\",dnode=\"3\"} 1";
    wait_until(line, async || http_get(&cluster.servers[0], "/metrics").unwrap().1.contains(line)).await;

    std::fs::remove_file(path("tls/tls.key")).unwrap();
    wait_for_row(&client, "SHOW HEALTH", "dnode 3 could not start again").await;
    assert_eq!(column(&client, STOPPABLE).await, ["2"]);
}

#[tokio::test]
async fn child_tables_are_created_without_the_mnodes() {
    let mut cluster = Cluster::start_with(2, |_| Options::default().set("leader_wait_ms=1000")).await;
    create_database(&cluster.servers[0], 1).await;
    let client = cluster.servers[1].connect("d").await;
    assert_eq!(find_dnode(&client, "leader").await, 2);
    cluster.servers[0].kill();
    wait_until("the mnodes are missed", async || http_get(&cluster.servers[1], "/health").unwrap().0 == 503).await;
    run(&client, "INSERT INTO c2 USING m TAGS (2) VALUES (now, 1)").await;
    assert_eq!(column(&client, "SELECT k FROM m").await, ["2"]);
}

#[tokio::test]
async fn proxy_leaves_a_server_that_cannot_reach_a_leader() {
    let mut cluster = Cluster::start_with(2, |_| Options::default().set("leader_wait_ms=1000")).await;
    assert_eq!(find_dnode(&create_database(&cluster.servers[0], 1).await, "leader").await, 2);
    let working = Cluster::start(1).await;
    insert(&create_database(&working.servers[0], 1).await, 7).await;
    let hosts = format!("{},{}", host_list(&cluster.servers[..1]), host_list(&working.servers));
    let proxy = Server::start_proxy(&["--primary", &hosts]).await;

    let client = proxy.connect("d").await;
    cluster.servers[1].kill();
    assert_eq!(column(&client, "SELECT count(*) FROM m").await, ["7"]);
}

#[tokio::test]
async fn held_compaction_raises_an_alert_and_stops_no_write() {
    let folder = tempfile::tempdir().unwrap();
    let environment = vec![("FAILPOINTS".to_owned(), "merge.block=pause".to_owned())];
    let server = Server::start(folder.path(), &Options { environment, ..Options::default() }).await;
    let client = create_database(&server, 1).await;
    for _ in 0..70 {
        insert(&client, 1).await;
        run(&client, "FLUSH DATABASE d").await;
    }
    wait_for_alert(&client, "backpressure", "slows its writers, because compaction is behind").await;
}
