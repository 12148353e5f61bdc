//! Tests `max_staleness` on three dnodes: which statements use follower reads, and which never do.

use tests::fixtures::cluster::wait_until_settled;
use tests::fixtures::http::metric;
use tests::{Options, Server, column, free_port, sqlstate, wait_until};
use tokio_postgres::Client;

/// Returns how many scans of a server's sessions were served by follower reads.
fn follower_scans(server: &Server) -> u64 {
    metric(server, "marigraph_near_scans_total ") as u64
}

/// Checks that a query uses follower reads exactly when `max_staleness` is set. Runs it often enough to be cached, and
/// switches the setting twice.
async fn check_max_staleness(server: &Server, client: &Client, what: &str, run: impl AsyncFn()) {
    for _ in 0..2 {
        client.batch_execute("RESET max_staleness").await.expect("reset");
        let before = follower_scans(server);
        for _ in 0..4 {
            run().await;
        }
        assert_eq!(follower_scans(server), before, "{what}");
        client.batch_execute("SET max_staleness = '1h'").await.expect("set");
        // On a busy machine the leader occasionally serves the read instead.
        let mut near = 0;
        wait_until(&format!("a near replica answers {what}"), async || {
            let before = follower_scans(server);
            run().await;
            near += u32::from(follower_scans(server) > before);
            near == 4
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_reads_serve_queries_but_not_writes() {
    let data = tempfile::tempdir().expect("a directory");
    let ports = [free_port(), free_port(), free_port()];
    let mut servers = Vec::new();
    for (at, port) in ports.into_iter().enumerate() {
        let options = Options::default().dnode(port, (at > 0).then_some(ports[0]));
        servers.push(Server::start(&data.path().join(at.to_string()), &options).await);
    }
    let server = &servers[2];
    let client = servers[2].connect("postgres").await;
    wait_until_settled(&servers).await;
    for statement in [
        "CREATE DATABASE d REPLICA 3 VGROUPS 1",
        "USE d",
        "CREATE STABLE m (ts TIMESTAMP, v INT) TAGS (k INT)",
        "CREATE TABLE p (id INT PRIMARY KEY, n INT)",
        "INSERT INTO c USING m TAGS (1) VALUES (now, 1)",
        "INSERT INTO p VALUES (1, 1), (2, 2)",
        "PREPARE kept AS SELECT v FROM m WHERE k = 1",
    ] {
        client.batch_execute(statement).await.expect(statement);
    }
    for query in [
        "SELECT v FROM c WHERE v > 0",
        "SELECT count(*) FROM m JOIN p ON v = n",
        "EXECUTE kept",
        "BEGIN; DECLARE rows CURSOR FOR SELECT * FROM p; FETCH ALL FROM rows; COMMIT",
    ] {
        check_max_staleness(server, &client, query, async || client.batch_execute(query).await.expect(query)).await;
    }
    let prepared = client.prepare("SELECT v FROM c WHERE v > $1").await.expect("prepared");
    check_max_staleness(server, &client, "a prepared query", async || {
        drop(client.query_one(&prepared, &[&0]).await.expect("a row"))
    })
    .await;
    assert_eq!(column(&client, "SHOW max_staleness").await, ["1h"]);
    let is_near = |line: &String| line.starts_with("Near Replicas: vgroup ") && line.ends_with(" on dnode 3");
    wait_until("EXPLAIN ANALYZE names the near replica", async || {
        column(&client, "EXPLAIN ANALYZE SELECT * FROM m").await.iter().any(is_near)
    })
    .await;

    let before = follower_scans(server);
    for statement in [
        "UPDATE p SET n = n + 1 WHERE id IN (SELECT v FROM m)",
        "INSERT INTO p SELECT id + 10, n FROM p",
        "INSERT INTO p VALUES (3, 3)",
        "DELETE FROM p WHERE n = 3",
        "DELETE FROM m WHERE k = 2",
        "CREATE TABLE q AS SELECT * FROM p",
        "BEGIN; INSERT INTO p VALUES (4, 4); SELECT * FROM p; COMMIT",
    ] {
        client.batch_execute(statement).await.expect(statement);
        assert_eq!(follower_scans(server), before, "{statement}");
    }
    assert_eq!(sqlstate(&client, "INSERT INTO p VALUES (4, 4)").await, "23505");
    assert_eq!(follower_scans(server), before);
    assert_eq!(sqlstate(&client, "SET max_staleness = '-1s'").await, "22023");
}
