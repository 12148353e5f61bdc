//! Tests a power loss of all machines, after which one of them hangs. The test writes the unsynced markers itself,
//! because it cannot simulate a real power loss for a process.

use std::net::TcpListener;
use std::path::Path;
use std::time::{Duration, Instant};

use tests::fixtures::cluster::wait_until_settled;
use tests::{Options, Server, column, ensure, eventually, free_port, sqlstate};

/// Waits until a query returns the single value `wanted`, tolerating errors until then.
async fn retry_until_value(server: &Server, database: &str, sql: &str, wanted: &str) {
    eventually(async || {
        let describe = |error| format!("{sql}: {error:?}");
        let client = server.try_connect(database).await.map_err(describe)?;
        client.simple_query(sql).await.map_err(describe)?;
        let found = column(&client, sql).await;
        ensure(found == [wanted], || format!("{sql} gives {found:?}, not {wanted}"))
    })
    .await;
}

/// Writes unsynced markers for the vnodes of a stopped dnode, as if they may have lost acknowledged entries.
fn write_unsynced_markers(data: &Path) {
    let boot = data.join("boot");
    let replicas = std::fs::read_to_string(boot.join("replicas")).expect("it has vnodes");
    for line in replicas.lines().filter(|line| line.ends_with("founds") || line.ends_with("follows")) {
        let replica = line.split(' ').nth(1).expect("a number");
        std::fs::write(boot.join(format!("suspect-{replica}")), "suspect\n").expect("written");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_waits_for_hung_dnode_until_data_loss_is_accepted() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let ports = [free_port(), free_port(), free_port()];
    let options = ports.map(|port| {
        let first = (port != ports[0]).then_some(ports[0]);
        Options::default().dnode(port, first).set("leader_wait_ms=2000")
    });
    let data: Vec<_> = (0..3).map(|at| folder.path().join(at.to_string())).collect();
    let mut servers = Vec::new();
    for at in 0..3 {
        servers.push(Server::start(&data[at], &options[at]).await);
    }
    wait_until_settled(&servers).await;
    let client = servers[0].connect("postgres").await;
    let create = "CREATE DATABASE d REPLICA 3 VGROUPS 1 WAL_LEVEL 1; \
                  CREATE TABLE d.t (ts TIMESTAMP, n INT) WITH (kind = 'series'); \
                  INSERT INTO d.t VALUES (now, 1) (now + 1s, 2) (now + 2s, 3)";
    client.batch_execute(create).await.expect("written");
    let vgroup = column(&client, "SELECT vgroup_id FROM information_schema.ins_vgroups WHERE db_name = 'd'").await;
    drop(client);
    servers.clear();
    data.iter().for_each(|data| write_unsynced_markers(data));

    // Two dnodes are back. The third one's port accepts connections but never responds.
    let hangs = TcpListener::bind(("127.0.0.1", ports[2])).expect("its port is free");
    let mut servers: Vec<Server> = (0..2).map(|at| Server::spawn(&data[at], &options[at])).collect();
    let unsynced = "SELECT count(*) FROM information_schema.ins_vnodes WHERE db_name = 'd' AND status = 'unsynced'";
    retry_until_value(&servers[1], "postgres", unsynced, "2").await;
    let client = servers[1].connect("d").await;
    let asked = Instant::now();
    assert_eq!(sqlstate(&client, "SELECT count(*) FROM t").await, "57P03");
    assert!(asked.elapsed() < Duration::from_secs(10), "{:?}", asked.elapsed());
    client.batch_execute(&format!("RESTORE VGROUP {} ACCEPT DATA LOSS", vgroup[0])).await.expect("accepted");
    retry_until_value(&servers[0], "d", "SELECT count(*) FROM t", "3").await;
    client.batch_execute("INSERT INTO t VALUES (now + 3s, 4)").await.expect("it goes on");

    // The third dnode returns after all, and catches up.
    drop(hangs);
    servers.push(Server::start(&data[2], &options[2]).await);
    retry_until_value(&servers[2], "postgres", unsynced, "0").await;
    retry_until_value(&servers[2], "d", "SELECT count(*) FROM t", "4").await;
}
