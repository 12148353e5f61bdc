//! Tests lookups by primary key and by tag through each of three dnodes, two of which must send them to the leader.

use tests::fixtures::cluster::wait_until_settled;
use tests::{Options, Server, column, free_port, sqlstate, wait_for};
use tokio_postgres::Client;

async fn explain(client: &Client, from: &str) -> String {
    column(client, &format!("EXPLAIN SELECT v FROM {from}")).await.join("\n")
}

async fn check_plans(client: &Client) {
    for (from, keys) in [
        ("n WHERE id = 7", 1),
        ("n WHERE id IN (1, 2)", 2),
        ("n WHERE id = ANY('{1,2,3,4,5}')", 5),
        ("t WHERE id = 1 AND site IN ('a', 'b', 'c', 'd')", 4),
        ("t WHERE (site, id) IN (('a', 1), ('b', 2))", 2),
    ] {
        let plan = explain(client, from).await;
        assert!(plan.contains(&format!("keys={keys}")), "{from}: {plan}");
    }
    client.batch_execute("SET use_keys = off").await.expect("set");
    assert!(!explain(client, "n WHERE id = 7").await.contains("keys="));
}

async fn check_lookups(client: &Client) {
    let by_id = client.prepare("SELECT v FROM n WHERE id = $1").await.expect("prepare");
    let by_list = client.prepare("SELECT v FROM t WHERE site = $1 AND id = ANY($2)").await.expect("prepare");
    for id in 1..6 {
        assert_eq!(client.query_one(&by_id, &[&id]).await.expect("a row").get::<_, i32>(0), id);
        let row = client.query_one(&by_list, &[&format!("s{id}"), &vec![id, 50]]).await.expect("a row");
        assert_eq!(row.get::<_, i32>(0), id);
        assert_eq!(column(client, &format!("SELECT v FROM n WHERE id = {id}")).await, [id.to_string()]);
    }
    let change = "BEGIN; UPDATE t SET site = 'new', id = 1 WHERE site = 's7' AND id = 7";
    client.batch_execute(change).await.expect(change);
    assert_eq!(column(client, "SELECT v FROM t WHERE site = 'new' AND id = 1").await, ["7"]);
    assert_eq!(sqlstate(client, "INSERT INTO t VALUES ('new', 1, 0)").await, "23505");
    client.batch_execute("ROLLBACK").await.expect("roll back");
    assert_eq!(sqlstate(client, "INSERT INTO t VALUES ('s7', 7, 0)").await, "23505");
}

async fn check_tag_lookups(client: &Client) {
    let find = async |condition: &str| {
        column(client, &format!("SELECT v FROM s WHERE {condition} ORDER BY v")).await.join(" ")
    };
    for (condition, expected) in [
        ("id = 7", "7"),
        ("id = 7.5 OR id = 70000", ""),
        ("id IN (9, NULL, 8, 9, 5000, 1)", "1 8 9"),
        ("id = 2 OR host = 'h3'", "2 3"),
        ("odd AND host = ANY('{h1,h2,h3,h4,h5}')", "1 3 5"),
        ("(id = 1 AND host = 'h2') OR (id = 4 AND host = 'h4')", "4"),
        ("half = 1.5", "3"),
        ("half = '-0'::float8 OR half = 0", "0"),
        ("host = 'h5' AND tbname LIKE 'c%'", "5"),
        ("host = 'h5' AND tbname IN ('c5', 'c6')", "5"),
        // This divides by zero if it is evaluated for every table.
        ("(1 / (id - 3) = 0 AND id = 70) OR id = 71", "70 71"),
    ] {
        assert_eq!(find(condition).await, expected, "{condition}");
    }
    for (host, expected) in [("h7", "6 7"), ("h6", "7")] {
        client.batch_execute(&format!("ALTER TABLE c6 SET TAG host = '{host}'")).await.expect("alter");
        assert_eq!(find("host = 'h7'").await, expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_dnode_looks_up_keys_before_and_after_a_split() {
    let data = tempfile::tempdir().expect("a directory");
    let ports = [free_port(), free_port(), free_port()];
    let mut servers = Vec::new();
    for (index, port) in ports.into_iter().enumerate() {
        let options = Options::default().dnode(port, (index > 0).then_some(ports[0]));
        servers.push(Server::start(&data.path().join(index.to_string()), &options).await);
    }
    let client = servers[0].connect("postgres").await;
    wait_until_settled(&servers).await;
    for statement in [
        "CREATE DATABASE d REPLICA 3 VGROUPS 1",
        "USE d",
        "CREATE TABLE n (id INT PRIMARY KEY, v INT)",
        "CREATE TABLE t (site TEXT, id INT, v INT, PRIMARY KEY (site, id))",
        "INSERT INTO n SELECT g, g FROM generate_series(1, 100) g",
        "INSERT INTO t SELECT 's' || id, id, v FROM n",
        "CREATE STABLE s (ts TIMESTAMP, v INT) TAGS (id SMALLINT, host VARCHAR(8), odd BOOL, half DOUBLE)",
        "INSERT INTO s (tbname, ts, v, id, host, odd, half)
         SELECT 'c' || g, now(), g, g, 'h' || g, g % 2 = 1, g / 2.0 FROM generate_series(0, 999) g",
    ] {
        client.batch_execute(statement).await.expect(statement);
    }
    check_plans(&client).await;
    for server in &servers {
        check_lookups(&server.connect("d").await).await;
        check_tag_lookups(&server.connect("d").await).await;
    }
    let vgroups = "FROM information_schema.ins_vgroups WHERE db_name = 'd'";
    let vgroup = column(&client, &format!("SELECT vgroup_id {vgroups}")).await.remove(0);
    client.batch_execute(&format!("SPLIT VGROUP {vgroup}")).await.expect("split");
    for server in &servers {
        let client = server.connect("d").await;
        wait_for(&client, &format!("SELECT count(*) {vgroups} AND vgroup_id <> {vgroup}"), 2).await;
        check_lookups(&client).await;
        check_tag_lookups(&client).await;
    }
}
