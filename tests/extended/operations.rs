//! Tests the operations on whole dnodes: new addresses, and the replacement of a lost disk.

use tests::fixtures::cluster::{Cluster, run_cli};
use tests::fixtures::statements::run;
use tests::{Options, Server, column, free_port, wait_for};

const TOLERATED: &str = "SELECT min(failures_tolerated) FROM information_schema.ins_redundancy";

fn readdress(cluster: &Cluster, at: usize, ports: &[u16]) -> Result<String, String> {
    let mut words = vec!["readdress".to_owned(), format!("--data-dir={}", cluster.directory(at).display())];
    words.extend(ports.iter().zip(1..).map(|(port, dnode)| format!("--dnode={dnode}=127.0.0.1:{port}")));
    run_cli(&words.iter().map(String::as_str).collect::<Vec<_>>())
}

#[tokio::test]
async fn cluster_moves_to_new_addresses_and_frees_the_old_ones() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.servers[0].connect("postgres").await;
    run(&client, "CREATE DATABASE d REPLICA 2 VGROUPS 1").await;
    run(&client, "CREATE TABLE d.t (v int); INSERT INTO d.t VALUES (1)").await;
    let old = [0, 1, 2].map(|at| cluster.options[at].rpc_port.unwrap());
    let new = [(); 3].map(|()| free_port());
    assert!(readdress(&cluster, 0, &new).unwrap_err().contains("in use"));
    cluster.servers.iter_mut().for_each(Server::kill);
    for (ports, reason) in [
        (&new[..2], "name each dnode once"),
        (&[new[0], new[0], new[2]], "given to two dnodes"),
        (&[old[1], old[0], new[2]], "still belongs to dnode 2"),
    ] {
        assert!(readdress(&cluster, 0, ports).unwrap_err().contains(reason), "{reason}");
    }
    for (at, port) in new.into_iter().enumerate() {
        readdress(&cluster, at, &new).unwrap();
        cluster.options[at] = Options::default().dnode(port, None);
    }
    let servers: [Server; 3] =
        tokio::join!(cluster.start_dnode(0), cluster.start_dnode(1), cluster.start_dnode(2)).into();
    let client = servers[1].connect("postgres").await;
    wait_for(
        &client,
        "SELECT endpoint FROM information_schema.ins_dnodes WHERE id = 3",
        format!("127.0.0.1:{}", new[2]),
    )
    .await;
    wait_for(&client, TOLERATED, 1).await;

    let fourth = Server::start(&cluster.directory(3), &Options::default().dnode(old[0], Some(new[0]))).await;
    let client = fourth.connect("d").await;
    run(&client, "INSERT INTO t VALUES (2)").await;
    assert_eq!(column(&client, "SELECT sum(v) FROM t").await, ["3"]);
    wait_for(&client, TOLERATED, 1).await;
}

#[tokio::test]
async fn first_dnode_is_replaced_and_all_databases_regain_their_replicas() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.servers[1].connect("postgres").await;
    let port = cluster.options[0].rpc_port.unwrap();
    cluster.servers[0].kill();
    std::fs::remove_dir_all(cluster.directory(0)).unwrap();
    cluster.options[0] = Options::default().dnode(port, cluster.options[1].rpc_port);
    let mut refused = Server::spawn(&cluster.directory(0), &cluster.options[0]);
    refused.wait_for_log("run DROP DNODE 1 FORCE").await;
    refused.kill();

    run(&client, "DROP DNODE 1 FORCE").await;
    run(&client, &format!("CREATE DNODE '127.0.0.1:{port}'")).await;
    wait_for(&client, "SELECT count(*) FROM information_schema.ins_alerts WHERE name = 'redundancy'", 1).await;
    let url = format!("http://127.0.0.1:{}/write?db=metrics", cluster.servers[1].http_port);
    let written = std::process::Command::new("curl")
        .args(["-sf", "--noproxy", "*", "-u", "root:", "-d", "cpu v=1", &url])
        .status();
    assert!(written.unwrap().success());

    cluster.servers[0] = cluster.start_dnode(0).await;
    wait_for(&client, TOLERATED, 1).await;
}

#[test]
fn secrets_gain_an_added_host_and_keep_their_token() {
    let folder = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(tests::binary(), folder.path().join("marigraph")).unwrap();
    let create = |hosts: &[&str]| {
        let mut command = std::process::Command::new(tests::root().join("containers/entrypoint"));
        command.env("PATH", format!("{}:{}", folder.path().display(), std::env::var("PATH").unwrap()));
        assert!(command.env("SECRETS_DIR", folder.path()).arg("secrets").args(hosts).status().unwrap().success());
        ["tls.crt", "join-token", "hosts"].map(|name| std::fs::read_to_string(folder.path().join(name)).unwrap())
    };
    let first = create(&["db1", "db2"]);
    assert_eq!(create(&["db2", "db1"]), first);
    let [certificate, token, hosts] = create(&["db1", "db3"]);
    assert_ne!(certificate, first[0]);
    assert_eq!((&token, hosts.as_str()), (&first[1], "db3\ndb1\ndb2\n"));
}
