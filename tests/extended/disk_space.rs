//! Tests that deleted, dropped and expired data frees disk space, during concurrent reads and after a restart. Also
//! tests that a long COMPACT can be monitored and killed.

use std::path::Path;

use futures::StreamExt as _;
use tests::fixtures::cluster::Cluster;
use tests::fixtures::statements::run;
use tests::{Options, Server, column, ensure, eventually, sqlstate, wait_until};
use tokio_postgres::Client;

/// Returns the size of all vnodes' files with rows or metadata. RocksDB's own log and option files are excluded,
/// because they never shrink.
fn data_bytes(folder: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(folder) else { return 0 };
    let size = |entry: std::io::Result<std::fs::DirEntry>| {
        // Files may be created and deleted during the scan.
        let Ok(entry) = entry else { return 0 };
        let path = entry.path();
        match path.extension() {
            _ if path.is_dir() => data_bytes(&path),
            Some(extension) if extension == "sst" => entry.metadata().map_or(0, |file| file.len()),
            _ => 0,
        }
    };
    entries.map(size).sum()
}

/// Returns statements that create a child table with 60,000 rows of about 16 random bytes each, over 60 days.
fn fill_table_sql(table: &str, stable: &str) -> String {
    format!(
        "CREATE TABLE {table} USING {stable} TAGS (1); INSERT INTO {table} SELECT '2026-01-01'::timestamptz + \
         n * interval '86400 milliseconds', random(), random() FROM generate_series(0, 59999) AS x(n)"
    )
}

async fn create_database(server: &Server, options: &str) -> Client {
    let admin = server.connect("postgres").await;
    run(&admin, &format!("CREATE DATABASE space {options}")).await;
    let client = server.connect("space").await;
    run(&client, "CREATE STABLE a (ts TIMESTAMP, x DOUBLE, y DOUBLE) TAGS (g INT)").await;
    run(&client, "CREATE STABLE b (ts TIMESTAMP, x DOUBLE, y DOUBLE) TAGS (g INT)").await;
    run(&client, &fill_table_sql("a1", "a")).await;
    run(&client, &fill_table_sql("b1", "b")).await;
    run(&client, "FLUSH DATABASE space").await;
    client
}

/// Waits until the vnodes' files are smaller than `below` bytes.
async fn wait_for_size_below(vnodes: &Path, below: u64, why: &str) {
    eventually(async || {
        let bytes = data_bytes(vnodes);
        ensure(bytes < below, || format!("{why}: still {bytes} bytes, not less than {below}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deletes_drops_and_expiry_free_the_disk() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let vnodes = folder.path().join("vnode");
    let mut server = Server::start(folder.path(), &Options::default()).await;
    let client = create_database(&server, "VGROUPS 1 DURATION 5 KEEP 36500").await;
    let full = data_bytes(&vnodes);
    assert!(full > 1_500_000, "{full} bytes of two million random ones");

    // A running query keeps seeing its rows, and their space is freed after it ends.
    let reader = server.connect("space").await;
    let mut rows = Box::pin(reader.query_raw("SELECT ts, x FROM a", Vec::<String>::new()).await.expect("a query"));
    rows.next().await.expect("a row").expect("a row");
    run(&client, "DELETE FROM a WHERE ts < '2026-02-15'").await;
    run(&client, "COMPACT DATABASE space").await;
    let mut read = 1;
    while let Some(row) = rows.next().await {
        row.expect("a row");
        read += 1;
    }
    assert_eq!(read, 60_000);
    assert_eq!(column(&client, "SELECT count(*) FROM a").await, ["15000"]);
    wait_for_size_below(&vnodes, full * 7 / 10, "COMPACT after DELETE").await;

    // The space is freed without a COMPACT.
    run(&client, "DROP STABLE b").await;
    wait_for_size_below(&vnodes, full * 3 / 10, "DROP STABLE").await;

    run(&client, "ALTER DATABASE space KEEP 20; TRIM DATABASE space").await;
    drop(client);
    assert!(server.stop().await.success());
    let server = Server::start(folder.path(), &Options::default()).await;
    let client = server.connect("space").await;
    assert_eq!(column(&client, "SELECT count(*) FROM a").await, ["0"]);
    wait_for_size_below(&vnodes, full / 10, "TRIM after KEEP, and a restart").await;

    run(&client, &fill_table_sql("a2", "a").replace("'2026-01-01'::timestamptz", "now()")).await;
    drop(client);
    let admin = server.connect("postgres").await;
    run(&admin, "DROP DATABASE space").await;
    wait_for_size_below(&vnodes, 100_000, "DROP DATABASE").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn compact_can_be_monitored_and_killed() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let slow = Options::default().set("merge_bytes_per_second=4000");
    let server = Server::start(folder.path(), &slow).await;
    let client = create_database(&server, "VGROUPS 2 DURATION 5 KEEP 36500").await;
    let compacting = server.connect("space").await;
    let compact = tokio::spawn(async move { compacting.batch_execute("COMPACT DATABASE space").await });
    let done = "SELECT compact_id, sum(number_fileset), sum(bytes), sum(bytes_done) \
                FROM information_schema.ins_compact_details GROUP BY compact_id HAVING sum(bytes_done) > 0";
    let id = eventually(async || match column(&client, done).await.as_slice() {
        [id] => Ok(id.clone()),
        ids => Err(format!("expected one running COMPACT, found {ids:?}")),
    })
    .await;
    assert_eq!(column(&client, "SHOW COMPACTS").await, [id.as_str()]);
    let details = client.simple_query(&format!("SHOW COMPACT {id}")).await.expect("details");
    let rows = details.iter().filter(|message| matches!(message, tokio_postgres::SimpleQueryMessage::Row(_))).count();
    assert_eq!(rows, 2, "one for each vnode");
    assert_eq!(sqlstate(&client, "COMPACT DATABASE space").await, "55006");
    // Reads and writes continue during the compaction.
    assert_eq!(column(&client, "SELECT count(*) FROM a").await, ["60000"]);
    run(&client, "INSERT INTO a1 VALUES ('2026-11-01', 1, 2)").await;
    run(&client, &format!("KILL COMPACT {id}")).await;
    let ended = compact.await.expect("the session goes on").expect_err("it was ended");
    assert_eq!(ended.code().map(|code| code.code()), Some("57014"));
    assert!(column(&client, "SHOW COMPACTS").await.is_empty());
    assert_eq!(sqlstate(&client, &format!("KILL COMPACT {id}")).await, "42704");
    assert_eq!(column(&client, "SELECT count(*) FROM a").await, ["60001"]);

    // Cancelling the statement stops its COMPACT, and so does dropping the database.
    let cancelled = server.connect("space").await;
    let token = cancelled.cancel_token();
    let compact = tokio::spawn(async move { cancelled.batch_execute("COMPACT DATABASE space").await });
    wait_until("the COMPACT starts", async || !column(&client, "SHOW COMPACTS").await.is_empty()).await;
    token.cancel_query(tokio_postgres::NoTls).await.expect("asked");
    compact.await.expect("the session goes on").expect_err("cancelled");
    wait_until("the COMPACT ends", async || column(&client, "SHOW COMPACTS").await.is_empty()).await;
    let last = server.connect("space").await;
    let compact = tokio::spawn(async move { last.batch_execute("COMPACT DATABASE space").await });
    wait_until("the COMPACT starts", async || !column(&client, "SHOW COMPACTS").await.is_empty()).await;
    let admin = server.connect("postgres").await;
    run(&admin, "DROP DATABASE space").await;
    compact.await.expect("the session goes on").expect_err("its database is gone");
    wait_for_size_below(&folder.path().join("vnode"), 100_000, "DROP DATABASE").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn compact_works_on_all_replicas_of_a_vgroup_at_once() {
    let cluster = Cluster::start_with(3, |_| Options::default().set("merge_bytes_per_second=4000")).await;
    let client = create_database(&cluster.servers[0], "VGROUPS 1 REPLICA 3 DURATION 5 KEEP 36500").await;
    let compacting = cluster.servers[0].connect("space").await;
    let compact = tokio::spawn(async move { compacting.batch_execute("COMPACT DATABASE space").await });
    let working = "SELECT count(*) FROM information_schema.ins_compact_details WHERE bytes_done > 0";
    tests::wait_for(&client, working, 3).await;

    let id = column(&client, "SHOW COMPACTS").await.remove(0);
    run(&client, &format!("KILL COMPACT {id}")).await;
    let ended = compact.await.expect("the session goes on").expect_err("it was ended");
    assert_eq!(ended.code().map(|code| code.code()), Some("57014"));
    wait_until("all replicas stop", async || column(&client, "SHOW COMPACTS").await.is_empty()).await;
}
