//! Tests kill -9 during concurrent inserts. After a restart, every acknowledged row must exist, and no row that was
//! never sent.
//!
//! The server is killed from outside at arbitrary moments, and by failpoints inside flush, compaction, drop and purge.
//! A memtable of 1,000 rows makes all of these run constantly.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tests::{Options, Server, column, wait_for};
use tokio_postgres::Client;

/// The number of concurrent writers.
const WRITERS: u64 = 4;
/// Rows in one INSERT.
const BATCH: u64 = 50;
/// First timestamp, in milliseconds.
const START_MS: u64 = 1_700_000_000_000;

const POLICIES: [(&str, &str); 3] = [
    ("never", "WAL_LEVEL 1"),
    ("every", "WAL_LEVEL 2 WAL_FSYNC_PERIOD 3000"),
    ("always", "WAL_LEVEL 2 WAL_FSYNC_PERIOD 0"),
];

fn small_memtable() -> Options {
    Options::default().set("flush_rows=1000")
}

/// A writer's progress: the rows that were acknowledged, and the rows that were sent, including a batch with an unknown
/// outcome.
#[derive(Default)]
struct WriterProgress {
    acknowledged: u64,
    sent: u64,
}

/// Inserts consecutive rows for `writer` until the connection breaks. Each row of a writer has its own timestamp.
async fn write_until_broken(client: Client, writer: u64, first: u64, stop: Arc<AtomicBool>) -> WriterProgress {
    let mut heard = WriterProgress { acknowledged: first, sent: first };
    while !stop.load(Ordering::Relaxed) {
        let rows: Vec<String> =
            (heard.acknowledged..heard.acknowledged + BATCH).map(|n| format!("({}, {n})", START_MS + n)).collect();
        heard.sent = heard.acknowledged + BATCH;
        let insert = format!("INSERT INTO w{writer} USING writers TAGS ({writer}) VALUES {}", rows.join(" "));
        match client.batch_execute(&insert).await {
            Ok(()) => heard.acknowledged = heard.sent,
            Err(error) => {
                // Only a broken connection may end a write here: anything else is a defect.
                assert!(error.code().is_none(), "writer {writer}: {error:?}");
                break;
            }
        }
    }
    heard
}

/// Asserts that every acknowledged row exists, and no row that was never sent.
async fn assert_rows(server: &Server, writer: u64, heard: &WriterProgress) {
    let client = server.connect("crash").await;
    let values = column(&client, &format!("SELECT n FROM writers WHERE id = {writer} ORDER BY ts")).await;
    let found: BTreeSet<u64> = values.iter().map(|n| n.parse().expect("n is a number")).collect();
    assert_eq!(found.len(), values.len(), "writer {writer}: a row is there twice");
    let lost: Vec<u64> = (0..heard.acknowledged).filter(|n| !found.contains(n)).collect();
    assert!(
        lost.is_empty(),
        "writer {writer}: {} acknowledged rows are lost, the first is {:?}",
        lost.len(),
        lost.first()
    );
    assert!(found.last().is_none_or(|last| *last < heard.sent), "writer {writer}: a row is there that was never sent");
}

async fn create_database(server: &Server, policy: &str) {
    let admin = server.connect("postgres").await;
    let sql = format!("CREATE DATABASE crash {policy} KEEP 36500 VGROUPS 2");
    admin.batch_execute(&sql).await.expect("the database can be created");
    let client = server.connect("crash").await;
    client
        .batch_execute("CREATE STABLE writers (ts TIMESTAMP, n BIGINT) TAGS (id BIGINT)")
        .await
        .expect("the super table can be created");
}

/// Resumes the writers and runs them until `end` has stopped the server.
async fn run_writers<F: AsyncFnOnce(&mut Server)>(server: &mut Server, heard: &mut [WriterProgress], end: F) {
    let stop = Arc::new(AtomicBool::new(false));
    let mut writers = Vec::new();
    for (writer, heard) in heard.iter().enumerate() {
        let client = server.connect("crash").await;
        writers.push(tokio::spawn(write_until_broken(client, writer as u64, heard.acknowledged, stop.clone())));
    }
    end(server).await;
    stop.store(true, Ordering::Relaxed);
    for (heard, writer) in heard.iter_mut().zip(writers) {
        let now = writer.await.expect("a writer does not panic");
        // A batch whose response was lost may have been stored. Sending it again just updates the same rows.
        *heard = WriterProgress { acknowledged: now.acknowledged, sent: now.sent.max(heard.sent) };
    }
}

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

/// The failpoints at which the server kills itself.
const FAILPOINTS: [&str; 8] = [
    "flush.start",
    "flush.sst_written",
    "flush.ingested",
    "flush.meta_written",
    "merge.ingested",
    "merge.removed",
    "drop.relation",
    "purge",
];

#[tokio::test]
async fn acknowledged_rows_survive_crash_at_each_failpoint() {
    for failpoint in FAILPOINTS {
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        crash_at_failpoint(failpoint, &folder.path().join("data")).await;
    }
}

async fn crash_at_failpoint(failpoint: &str, data: &Path) {
    let mut heard: Vec<WriterProgress> = (0..WRITERS).map(|_| WriterProgress::default()).collect();
    // The first few hits are skipped, so that there is data to lose.
    let armed = small_memtable().env("FAILPOINTS", &format!("{failpoint}=3*off->return"));
    let mut server = Server::start(data, &armed).await;
    create_database(&server, "WAL_LEVEL 1").await;
    let dropper = tokio::spawn(drop_and_create(server.connect("crash").await));
    run_writers(&mut server, &mut heard, async |server| {
        // A failpoint that is never hit leaves the server running, and this fails.
        let status = server.wait().await;
        assert!(!status.success(), "{failpoint}: the server ended in peace");
    })
    .await;
    dropper.await.expect("the dropper does not panic");
    let server = Server::start(data, &small_memtable()).await;
    for (writer, heard) in heard.iter().enumerate() {
        assert_rows(&server, writer as u64, heard).await;
    }
    println!(
        "{failpoint}: hit, {} acknowledged rows, none lost",
        heard.iter().map(|heard| heard.acknowledged).sum::<u64>()
    );
}

/// Repeatedly creates and drops a super table with rows, to reach the failpoint in the drop of a relation.
async fn drop_and_create(client: Client) {
    for n in 0_u64.. {
        let sql = [
            "CREATE STABLE gone (ts TIMESTAMP, n BIGINT) TAGS (id BIGINT)".to_owned(),
            format!("INSERT INTO g{n} USING gone TAGS (1) VALUES ({}, 1)", START_MS + n),
            "FLUSH DATABASE crash".to_owned(),
            "DROP STABLE gone".to_owned(),
        ];
        for sql in sql {
            if client.batch_execute(&sql).await.is_err() {
                return;
            }
        }
    }
}

#[tokio::test]
async fn a_clean_stop_and_start_keeps_everything() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let mut server = Server::start(folder.path(), &Options::default()).await;
    create_database(&server, "WAL_LEVEL 1").await;
    let client = server.connect("crash").await;
    client
        .batch_execute("INSERT INTO a USING writers TAGS (7) VALUES (1700000000000, 1)(1700000000001, 2)")
        .await
        .expect("rows");
    assert!(server.stop().await.success());
    let server = Server::start(folder.path(), &Options::default()).await;
    let client = server.connect("crash").await;
    assert_eq!(column(&client, "SELECT n FROM writers WHERE id = 7 ORDER BY ts").await, ["1", "2"]);
}

/// Regression test for a block whose keys do not compress. The keys fill a whole chunk and the row versions are in the
/// next chunk, which was once misread as corruption.
#[tokio::test]
async fn blocks_with_incompressible_keys_are_readable() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let server = Server::start(folder.path(), &Options::default()).await;
    let admin = server.connect("postgres").await;
    admin.batch_execute("CREATE DATABASE wide PRECISION 'ns' KEEP 36500 VGROUPS 1").await.expect("a database");
    let client = server.connect("wide").await;
    client.batch_execute("CREATE TABLE t (ts TIMESTAMP, v INT)").await.expect("a table");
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
