//! Tests forced quorum recovery after two of three machines are lost permanently, following the procedure in
//! docs/repair.md. The operator inspects the surviving dnode, recovers the metadata and the vgroups from it, and
//! drops the other dnodes.

use std::path::{Path, PathBuf};

use tests::fixtures::cluster::wait_until_settled;
use tests::fixtures::http::http_get;
use tests::fixtures::site::Site;
use tests::fixtures::statements::run;
use tests::fixtures::statements::{run_each, wait_for_row};
use tests::{Options, Server, column, ensure, eventually, free_port, wait_for};
use tokio_postgres::NoTls;

/// Waits until `/health` returns 503 with all of `says` in its body.
async fn wait_for_unhealthy(server: &Server, says: &[&str]) {
    eventually(async || {
        let (status, page) = http_get(server, "/health").map_err(|error| error.to_string())?;
        ensure(status == 503 && says.iter().all(|word| page.contains(word)), || format!("no {says:?} in {page}"))
    })
    .await;
}

/// Returns the SQLSTATE with which a login is refused, or `None` if it succeeds.
async fn login_error(server: &Server, user: &str) -> Option<String> {
    let config = format!("host=127.0.0.1 port={} user={user} password=secret dbname=d", server.port);
    let error = tokio_postgres::connect(&config, NoTls).await.err()?;
    error.code().map(|code| code.code().to_owned())
}

/// Returns a query that counts the voters in a system table. `role` is the name of its column for the role.
fn count_voters(table: &str, role: &str) -> String {
    format!("SELECT count(*) FROM information_schema.{table} WHERE {role} IN ('leader', 'follower')")
}

/// Runs `marigraph restore` on the third dnode.
fn recover_metadata(data: &Path, port: u16) -> Result<String, String> {
    let data = format!("--data-dir={}", data.display());
    let listen = format!("--rpc-listen=127.0.0.1:{port}");
    tests::fixtures::cluster::run_cli(&["restore", "--gone=1", "--gone=2", &data, &listen])
}

/// Starts three dnodes, and waits until all of them vote.
async fn start_dnodes(folder: &Path, ports: [u16; 3]) -> (Vec<Server>, [PathBuf; 3], [Options; 3]) {
    let options = ports.map(|port| Options::default().dnode(port, (port != ports[0]).then_some(ports[0])));
    let data = ["0", "1", "2"].map(|name| folder.join(name));
    let mut servers = Vec::new();
    for at in 0..3 {
        servers.push(Server::start(&data[at], &options[at]).await);
    }
    wait_until_settled(&servers).await;
    (servers, data, options)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_leader_reports_the_lost_quorum() {
    const LEADER: &str = "SELECT id FROM information_schema.ins_mnodes WHERE role = 'leader'";
    const ALERTS: &str = "SELECT count(*) FROM information_schema.ins_alerts WHERE name = 'quorum'";
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let (mut servers, data, options) = start_dnodes(folder.path(), [free_port(), free_port(), free_port()]).await;
    // The first dnode has founded the cluster, and still leads it.
    let client = servers[0].connect("postgres").await;
    client.batch_execute("CREATE DATABASE d REPLICA 3 VGROUPS 1").await.expect("create");
    servers[1].kill();
    servers[2].kill();
    assert!(column(&client, LEADER).await.is_empty());
    wait_for(&client, &format!("{ALERTS} AND message LIKE '%the mnodes, vgroup % from dnode 2, dnode 3.%'"), 1).await;

    servers[1] = Server::start(&data[1], &options[1]).await;
    wait_for(&client, ALERTS, 0).await;
    wait_for(&client, &format!("SELECT count(*) FROM ({LEADER}) AS leaders"), 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_dnode_recovers_after_permanent_loss_of_majority() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let ports = [free_port(), free_port(), free_port()];
    let (mut servers, data, options) = start_dnodes(folder.path(), ports).await;
    let client = servers[0].connect("postgres").await;
    let create = "CREATE USER reader PASSWORD 'secret'; CREATE DATABASE d REPLICA 3 VGROUPS 1";
    client.batch_execute(create).await.expect("made");
    wait_for(&client, &count_voters("ins_vnodes", "status"), 6).await;
    // With the second dnode stopped, every acknowledged write must be on the third.
    assert_eq!(servers[1].stop().await.code(), Some(0), "{}", servers[1].log());
    let write = "CREATE TABLE d.t (ts TIMESTAMP, n INT) WITH (kind = 'series');
        INSERT INTO d.t VALUES (now, 1) (now + 1s, 2) (now + 2s, 3)";
    client.batch_execute(write).await.expect("written");
    drop(client);

    // Superusers may still log in to inspect. Other users are refused, so that they try the next host.
    servers[0].kill();
    let last = &mut servers[2];
    wait_for_unhealthy(last, &["no leader", &format!("dnode 1 (127.0.0.1:{})", ports[0])]).await;
    assert_eq!(login_error(last, "reader").await.as_deref(), Some("57P03"));
    let client = last.connect("root").await;
    wait_for(&client, "SELECT count(*) FROM information_schema.ins_dnodes WHERE status = 'offline'", 2).await;
    assert_eq!(tests::column(&client, "SHOW d.ALIVE").await, ["0"]);
    assert_eq!(tests::column(&client, "SELECT server_status()").await, ["0"]);
    assert_eq!(tests::column(&client, "SHOW default_transaction_read_only").await, ["on"]);
    drop(client);

    // After a restart the dnode waits for the others, and can still be stopped.
    assert_eq!(last.stop().await.code(), Some(0), "{}", last.log());
    *last = Server::spawn(&data[2], &options[2]);
    wait_for_unhealthy(last, &["starting", &format!("dnode 2 (127.0.0.1:{})", ports[1])]).await;
    assert_eq!(login_error(last, "root").await.as_deref(), Some("57P03"));
    assert_eq!(last.stop().await.code(), Some(0), "{}", last.log());

    // A dnode with other TLS settings accepts connections and answers nothing.
    let listener = std::net::TcpListener::bind(("127.0.0.1", ports[0])).expect("the port is free");
    assert!(recover_metadata(&data[2], ports[2]).expect_err("a refusal").contains("still running"));
    drop(listener);
    recover_metadata(&data[2], ports[2]).expect("the metadata is recovered");
    *last = Server::start(&data[2], &options[2]).await;
    let client = last.connect("postgres").await;
    wait_for(&client, "SELECT count(*) FROM information_schema.ins_alerts WHERE name = 'offline' AND dnode_id < 3", 2)
        .await;
    wait_for(&client, &count_voters("ins_mnodes", "role"), 1).await;
    let vgroups = column(&client, "SELECT vgroup_id FROM information_schema.ins_vgroups").await.join(", ");
    client.batch_execute(&format!("RESTORE VGROUP {vgroups} ACCEPT DATA LOSS")).await.expect("accepted");
    wait_for(&client, "SELECT count(*) FROM d.t", 3).await;
    run(&client, "DROP DNODE 1 FORCE; DROP DNODE 2 FORCE; INSERT INTO d.t VALUES (now, 4)").await;
    wait_for(&client, "SELECT count(*) FROM information_schema.ins_dnodes", 1).await;
}

#[tokio::test]
async fn intact_dnodes_ignore_a_new_cluster_at_the_address_of_a_peer() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let (servers, data, options) = start_dnodes(folder.path(), [free_port(), free_port(), free_port()]).await;
    drop(servers);
    let _empty = Server::start(&folder.path().join("empty"), &options[0]).await;
    let second = Server::spawn(&data[1], &options[1]);
    wait_for_unhealthy(&second, &["\"empty\":false", "dnode 3"]).await;
    let third = Server::start(&data[2], &options[2]).await;
    wait_for(&third.connect("postgres").await, &count_voters("ins_mnodes", "role"), 2).await;
}

/// Lets the third dnode miss a row and the statement `missed`, loses the others, and recovers its metadata. Returns
/// that dnode and a standby that has everything.
async fn lose_quorum_behind_the_archive(site: &Site, missed: &str) -> [Server; 2] {
    let mut servers = site.start_three_dnodes().await;
    let standby = site.start("standby", &[]).await;
    let client = servers[0].connect("postgres").await;
    let copy = standby.connect("postgres").await;
    run_each(&client, "CREATE DATABASE d REPLICA 3 VGROUPS 1; CREATE TABLE d.t (id serial PRIMARY KEY)").await;
    site.enable_archive(&client).await;
    run_each(&copy, "RESTORE CLUSTER FROM '' FOLLOW WITH (REPLICA = 1)").await;
    let endpoint = column(&client, "SELECT endpoint FROM information_schema.ins_dnodes WHERE id = 3").await.remove(0);
    let port = endpoint["127.0.0.1:".len()..].parse().expect("a port");
    servers[2].stop().await;
    run_each(&client, &format!("{missed}; INSERT INTO d.t DEFAULT VALUES")).await;
    wait_for(&copy, "SELECT count(*) FROM d.t", 1).await;
    // These changes are in later segments of the archive.
    run_each(&client, "UPDATE d.t SET id = -1").await;
    wait_for(&copy, "SELECT id FROM d.t", -1).await;
    run_each(&client, "UPDATE d.t SET id = 1").await;
    wait_for(&copy, "SELECT id FROM d.t", 1).await;
    drop(servers);
    recover_metadata(&site.path("dnode3"), port).expect("the metadata is recovered");
    let options = Options::default().dnode(port, None).set(&format!("backup_dir={}", site.path("store").display()));
    let survivor = Server::start(&site.path("dnode3"), &options).await;
    let offline = "SELECT count(*) FROM information_schema.ins_alerts WHERE name = 'offline' AND dnode_id < 3";
    wait_for(&survivor.connect("postgres").await, offline, 2).await;
    [survivor, standby]
}

#[tokio::test]
async fn the_survivor_receives_the_archived_rows() {
    let site = Site::new();
    let servers = lose_quorum_behind_the_archive(&site, "").await;
    run_each(&servers[0].connect("d").await, "RESTORE VGROUP 2, 3 ACCEPT DATA LOSS; INSERT INTO t DEFAULT VALUES")
        .await;
    for server in &servers {
        wait_for(&server.connect("d").await, "SELECT count(*) FROM t", 2).await;
    }
}

#[tokio::test]
async fn a_standby_keeps_the_rows_that_its_source_gives_up() {
    let site = Site::new();
    let [survivor, standby] = lose_quorum_behind_the_archive(&site, "CREATE TABLE d.newer (v int)").await;
    let client = survivor.connect("d").await;
    let copy = standby.connect("d").await;
    assert_eq!(tests::sqlstate(&client, "RESTORE VGROUP 3 ACCEPT DATA LOSS").await, "55000");
    run_each(&client, "ALTER DATABASE d WAL_ARCHIVE ''; RESTORE VGROUP 2, 3 ACCEPT DATA LOSS").await;
    site.enable_archive(&client).await;
    wait_for_row(&copy, "SHOW ALERTS", "keeps its copy").await;
    run_each(&copy, "PROMOTE STANDBY").await;
    assert_eq!(column(&copy, "SELECT count(*) FROM t").await, ["1"]);
}
