//! Tests kill -9 during concurrent inserts. After a restart, every acknowledged row must exist, and no row that was
//! never sent.
//!
//! The server is killed from outside at arbitrary moments. The extended tests also kill it at failpoints.
//! A memtable of 1,000 rows makes all of these run constantly.

use tests::fixtures::crash::{WRITERS, WriterProgress, assert_rows, create_database, run_writers, small_memtable};
use tests::fixtures::statements::run;
use tests::{Options, Server, column, start_connected, wait_for};

const POLICIES: [(&str, &str); 3] = [
    ("never", "WAL_LEVEL 1"),
    ("every", "WAL_LEVEL 2 WAL_FSYNC_PERIOD 3000"),
    ("always", "WAL_LEVEL 2 WAL_FSYNC_PERIOD 0"),
];

async fn run_kill_rounds(policy: &str, rounds: u32) {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let data = folder.path().join("data");
    let mut heard: Vec<WriterProgress> = (0..WRITERS).map(|_| WriterProgress::default()).collect();
    let mut server = Server::start(&data, &small_memtable()).await;
    create_database(&server, policy).await;
    for round in 0..rounds {
        // Each round ends at another distance from a flush.
        let target = heard.iter().map(|writer| writer.sent).sum::<u64>() + 2500 + 1700 * u64::from(round);
        run_writers(&mut server, &mut heard, async |server| {
            wait_for(&server.connect("crash").await, &format!("SELECT count(*) >= {target} FROM writers"), "t").await;
            server.kill();
        })
        .await;
        server = Server::start(&data, &small_memtable()).await;
        for (writer, heard) in heard.iter().enumerate() {
            assert_rows(&server, writer as u64, heard).await;
        }
    }
    let rows: u64 = heard.iter().map(|heard| heard.acknowledged).sum();
    assert!(rows > 1000, "only {rows} rows were acknowledged: the load was no load");
    println!("{policy}: {rows} acknowledged rows over {rounds} kills, none lost");
}

#[tokio::test]
async fn every_acknowledged_row_survives_kills_under_each_policy() {
    for (_, policy) in POLICIES {
        run_kill_rounds(policy, 3).await;
    }
}

#[tokio::test]
async fn a_clean_stop_and_start_keeps_everything() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let mut server = Server::start(folder.path(), &Options::default()).await;
    create_database(&server, "WAL_LEVEL 1").await;
    let client = server.connect("crash").await;
    run(&client, "INSERT INTO a USING writers TAGS (7) VALUES (1700000000000, 1)(1700000000001, 2)").await;
    assert!(server.stop().await.success());
    let server = Server::start(folder.path(), &Options::default()).await;
    let client = server.connect("crash").await;
    assert_eq!(column(&client, "SELECT n FROM writers WHERE id = 7 ORDER BY ts").await, ["1", "2"]);
}

/// Regression test for a block whose keys do not compress. The keys fill a whole chunk and the row versions are in the
/// next chunk, which was once misread as corruption.
#[tokio::test]
async fn blocks_with_incompressible_keys_are_readable() {
    let (server, admin) = start_connected().await;
    admin.batch_execute("CREATE DATABASE wide PRECISION 'ns' KEEP 36500 VGROUPS 1").await.expect("a database");
    let client = server.connect("wide").await;
    client.batch_execute("CREATE TABLE t (ts TIMESTAMP, v INT) WITH (kind = 'series')").await.expect("a table");
    let mut time = 1_700_000_000_000_000_000_u64;
    for _ in 0..50 {
        let rows: Vec<String> = (0..100)
            .map(|n| {
                // A multiplicative hash: steps that no encoding packs well.
                time += time.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 17;
                format!("({}, {n})", time % 400_000_000_000_000 + 1_700_000_000_000_000_000)
            })
            .collect();
        client.batch_execute(&format!("INSERT INTO t VALUES {}", rows.join(","))).await.expect("rows");
    }
    let question = "SELECT count(*)::text || '/' || sum(v)::text FROM t";
    let before = column(&client, question).await;
    client.batch_execute("FLUSH DATABASE wide").await.expect("flushed");
    assert_eq!(column(&client, question).await, before);
    assert!(before[0].starts_with("5000/"), "{before:?}");
}
