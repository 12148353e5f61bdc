//! Tests forced quorum recovery after two of three machines are lost permanently, following the procedure in
//! docs/operations.md. The operator inspects the surviving dnode, recovers the metadata and the vgroups from it, and
//! drops the other dnodes.

use std::process::Command;
use std::time::{Duration, Instant};

use tests::{Options, Server, binary, column, free_port, wait_for};
use tokio_postgres::NoTls;

/// The timeout for every step of this test.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until `/health` returns 503 with all of `says` in its body.
async fn wait_for_unhealthy(server: &Server, says: &[&str]) {
    let address = format!("http://127.0.0.1:{}/health", server.http_port);
    let start = Instant::now();
    loop {
        let output = Command::new("curl").args(["-sS", "--max-time", "5", "-w", "\n%{http_code}", &address]).output();
        let page = String::from_utf8_lossy(&output.expect("curl can be run").stdout).into_owned();
        if page.ends_with("503") && says.iter().all(|word| page.contains(word)) {
            return;
        }
        assert!(start.elapsed() < TIMEOUT, "{says:?} in {page}\n{}", server.log());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Returns the SQLSTATE with which a login is refused, or `None` if it succeeds.
async fn login_error(server: &Server, user: &str) -> Option<String> {
    let config = format!("host=127.0.0.1 port={} user={user} password=secret dbname=d", server.port);
    let error = tokio_postgres::connect(&config, NoTls).await.err()?;
    error.code().map(|code| code.code().to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_dnode_recovers_after_permanent_loss_of_majority() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let ports = [free_port(), free_port(), free_port()];
    let options = ports.map(|port| Options::default().dnode(port, (port != ports[0]).then_some(ports[0])));
    let data: Vec<_> = (0..3).map(|at| folder.path().join(at.to_string())).collect();
    let mut servers = Vec::new();
    for at in 0..3 {
        servers.push(Server::start(&data[at], &options[at]).await);
    }
    let client = servers[0].connect("postgres").await;
    let voting = |view: &str, role: &str| {
        format!("SELECT count(*) FROM information_schema.{view} WHERE {role} IN ('leader', 'follower')")
    };
    wait_for(&client, &voting("ins_vnodes", "status"), 3).await;
    wait_for(&client, &voting("ins_mnodes", "role"), 3).await;
    let create = "CREATE USER reader PASSWORD 'secret'; CREATE DATABASE d REPLICA 3 VGROUPS 1";
    client.batch_execute(create).await.expect("made");
    wait_for(&client, &voting("ins_vnodes", "status"), 6).await;
    // With the second dnode stopped, every acknowledged write must be on the third.
    assert_eq!(servers[1].stop().await.code(), Some(0), "{}", servers[1].log());
    let write = "CREATE TABLE d.t (ts TIMESTAMP, n INT); INSERT INTO d.t VALUES (now, 1) (now + 1s, 2) (now + 2s, 3)";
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

    let restored = Command::new(binary())
        .args(["restore", "--gone", "1", "--gone", "2", "--data-dir"])
        .arg(&data[2])
        .args(["--rpc-listen", &format!("127.0.0.1:{}", ports[2])])
        .output()
        .expect("it can be run");
    assert!(restored.status.success(), "{restored:?}");
    *last = Server::start(&data[2], &options[2]).await;
    let client = last.connect("postgres").await;
    wait_for(&client, "SELECT count(*) FROM information_schema.ins_alerts WHERE name = 'offline' AND dnode_id < 3", 2)
        .await;
    let vgroups = column(&client, "SELECT vgroup_id FROM information_schema.ins_vgroups").await.join(", ");
    client.batch_execute(&format!("RESTORE VGROUP {vgroups} ACCEPT DATA LOSS")).await.expect("accepted");
    wait_for(&client, "SELECT count(*) FROM d.t", 3).await;
    client
        .batch_execute("DROP DNODE 1 FORCE; DROP DNODE 2 FORCE; INSERT INTO d.t VALUES (now, 4)")
        .await
        .expect("done");
    wait_for(&client, "SELECT count(*) FROM information_schema.ins_dnodes", 1).await;
}
