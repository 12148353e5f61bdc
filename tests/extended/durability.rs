//! Tests that acknowledged rows survive a crash inside a flush, compaction, drop or purge. The server must be built
//! with the feature `failpoints`.

use std::path::Path;

use tests::Server;
use tests::fixtures::crash::{
    START_MS, WRITERS, WriterProgress, assert_rows, create_database, run_writers, small_memtable,
};
use tokio_postgres::Client;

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
    let dropper = server.connect("crash").await;
    run_writers(&mut server, &mut heard, async |server| {
        // A failpoint that is never hit leaves the server running, and the wait fails.
        let (status, ()) = tokio::join!(server.wait(), drop_and_create(dropper));
        assert!(!status.success(), "{failpoint}: the server ended in peace");
    })
    .await;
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
