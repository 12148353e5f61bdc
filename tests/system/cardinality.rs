//! Tests the limits on child tables, and tables whose tags are on disk.

use tests::fixtures::cluster::Cluster;
use tests::fixtures::http::metric;
use tests::fixtures::site::Site;
use tests::fixtures::statements::{log_in, query_lines, run_each};
use tests::{Options, column, sqlstate, wait_for, wait_until};

const STABLE: &str = "CREATE STABLE d.m (ts timestamp, v int) TAGS (id varchar(40), kind int)";
const ALERTS: &str = "SELECT count(*) FROM information_schema.ins_alerts WHERE name = 'series'";

fn insert(first: u32, last: u32) -> String {
    format!(
        "INSERT INTO d.m (tbname, ts, v, id, kind) SELECT 't' || g, now(), g, 'id' || g, g % 3 \
         FROM generate_series({first}, {last}) g"
    )
}

#[tokio::test]
async fn a_full_dnode_refuses_only_new_series() {
    let site = Site::new();
    let mut server = site.start("a", &["series_bytes=224000"]).await;
    let root = server.connect("postgres").await;
    run_each(&root, &format!("CREATE DATABASE d VGROUPS 1; {STABLE}; {}; FLUSH DATABASE d", insert(1, 3000))).await;
    assert!(metric(&server, "marigraph_memory_bytes{part=\"series\"}") < 224_000.0);
    for refused in [&insert(3000, 3001), "CREATE TABLE d.x USING d.m TAGS ('x', 1)"] {
        assert_eq!(sqlstate(&root, refused).await, "53200");
    }
    wait_for(&root, ALERTS, 1).await;
    let changes =
        "CREATE TABLE IF NOT EXISTS d.t1 USING d.m TAGS ('x', 1); ALTER TABLE d.t7 SET TAG id = 'id8'; DROP TABLE d.t9";
    run_each(&root, &format!("{}; {changes}; {}", insert(1, 2), insert(3001, 3001))).await;
    run_each(&root, "CREATE TABLE d.plain (v int); INSERT INTO d.plain VALUES (1)").await;

    let vgroup =
        column(&root, "SELECT vgroup_id FROM information_schema.ins_vgroups WHERE db_name = 'd'").await.remove(0);
    let url = site.url();
    run_each(
        &root,
        &format!("SPLIT VGROUP {vgroup}; BACKUP DATABASE d TO '{url}'; RESTORE DATABASE d FROM '{url}' AS e"),
    )
    .await;
    server.kill();
    let server = site.start("a", &["series_bytes=1000"]).await;
    for database in ["d", "e"] {
        let client = server.connect(database).await;
        assert_eq!(
            query_lines(&client, "SELECT count(*), count(DISTINCT id), count(DISTINCT tbname) FROM m").await,
            ["3002|2999|3000"]
        );
        assert_eq!(
            column(&client, "SELECT tbname FROM m WHERE id IN ('id7', 'id8', 'id9') ORDER BY 1").await,
            ["t7", "t8"]
        );
    }
}

#[tokio::test]
async fn the_leader_obeys_its_fullest_replica() {
    let options = |at: usize| Options::default().set(["zone=a", "series_bytes=1000", "zone=c"][at]);
    let cluster = Cluster::start_with(3, options).await;
    let root = cluster.servers[0].connect("postgres").await;
    run_each(&root, &format!("CREATE DATABASE d VGROUPS 1 REPLICA 3 LEADER_ZONE 'a'; {STABLE}")).await;
    wait_for(&root, "SELECT dnode_id FROM information_schema.ins_vnodes WHERE db_name = 'd' AND status = 'leader'", 1)
        .await;
    let mut first = 0;
    wait_until("dnode 2 is reported as full", async || {
        first += 10;
        let error = root.batch_execute(&insert(first, first + 9)).await.err();
        error.is_some_and(|error| format!("{error:?}").contains("dnode 2 has no memory for more series"))
    })
    .await;
}

#[tokio::test]
async fn a_quota_holds_against_concurrent_writers() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    let root = cluster.servers[0].connect("postgres").await;
    run_each(&root, &format!("CREATE USER ann; CREATE DATABASE d OWNER ann VGROUPS 1 MAX_TABLES 20; {STABLE}")).await;
    let write = async |first| server.connect("d").await.batch_execute(&insert(first, first + 9)).await.is_ok();
    let written: [bool; 4] = tokio::join!(write(10), write(20), write(30), write(40)).into();
    assert_eq!(written.iter().filter(|is_written| **is_written).count(), 2);
    assert_eq!(sqlstate(&root, &insert(1, 1)).await, "53400");
    wait_for(&root, ALERTS, 1).await;
    assert_eq!(query_lines(&root, "SHOW CARDINALITY").await, ["d|m|20|20|1120"]);
    assert_eq!(query_lines(&root, "SHOW CARDINALITY FOR d.m").await, ["id|20", "kind|3"]);
    assert!(query_lines(&root, "SHOW CREATE DATABASE d").await[0].ends_with(" MAX_TABLES 20"));

    let ann = log_in(server, "ann", "").await.unwrap();
    assert_eq!(sqlstate(&ann, "ALTER DATABASE d MAX_TABLES 0").await, "42501");
    run_each(&root, &format!("ALTER DATABASE d MAX_TABLES 0; {}", insert(1, 1))).await;
    wait_for(&root, ALERTS, 0).await;
}

#[tokio::test]
async fn concurrent_drops_skip_the_tables_that_are_gone() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    run_each(&server.connect("postgres").await, &format!("CREATE DATABASE d VGROUPS 2; {STABLE}")).await;
    let one = server.connect("d").await;
    let other = server.connect("d").await;
    let format_drop = |first: u32| {
        format!("DROP TABLE IF EXISTS {}", (first..first + 30).map(|n| format!("t{n}")).collect::<Vec<_>>().join(", "))
    };
    let drops = [1, 21].map(format_drop);
    for _ in 0..20 {
        run_each(&one, &insert(1, 50)).await;
        tokio::join!(run_each(&one, &drops[0]), run_each(&other, &drops[1]));
        assert_eq!(query_lines(&one, "SELECT count(*) FROM m").await, ["0"]);
    }
}
