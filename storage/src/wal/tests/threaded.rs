//! Tests the log with its writer thread on real files.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use model::VgroupId;
use model::options::FsyncPolicy;
use tokio::sync::oneshot;

use crate::files::RealFiles;
use crate::halt::Halt;
use crate::wal::{GroupLog, Position, Record, Wal, WalSettings};

fn settings() -> WalSettings {
    WalSettings { segment_bytes: 64 << 10, queue_bytes_max: 8 << 10, cache_bytes_max: 16 << 10, ..Default::default() }
}

fn record(index: u64, bytes: usize) -> Record {
    let payload = Bytes::from(vec![u8::try_from(index % 251).unwrap(); bytes]);
    Record { position: Position { term: 1, node: 7, index }, kind: 3, payload }
}

async fn append(log: &GroupLog, record: Record, policy: FsyncPolicy) -> Result<(), Halt> {
    let (sender, receiver) = oneshot::channel();
    log.append(vec![record], policy, Box::new(|result| sender.send(result).unwrap())).await;
    receiver.await.unwrap()
}

/// Eight groups write and purge concurrently, with more data than the queue and the cache hold. After reopening, each
/// group has exactly its entries, and only a few segments are on disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_share_the_log_and_its_segments() {
    let directory = tempfile::tempdir().unwrap();
    let files = Arc::new(RealFiles::new(directory.path()).unwrap());
    let (wal, _) = Wal::open(files.clone(), settings()).unwrap();
    let acknowledged = Arc::new(AtomicU64::new(0));
    let tasks: Vec<_> = (0..8)
        .map(|id| {
            let log = wal.group(VgroupId(id)).unwrap();
            let acknowledged = Arc::clone(&acknowledged);
            tokio::spawn(async move {
                for index in 1..=200_u64 {
                    let policy = [FsyncPolicy::Always, FsyncPolicy::Never, FsyncPolicy::Every { period_ms: 1 }]
                        [usize::try_from(index % 3).unwrap()];
                    append(&log, record(index, 700), policy).await.unwrap();
                    acknowledged.fetch_add(1, Ordering::Relaxed);
                    if index % 20 == 0 {
                        log.purge(Position { term: 1, node: 7, index: index - 10 }).unwrap();
                    }
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    assert_eq!(acknowledged.load(Ordering::Relaxed), 1600);
    wal.close().await.unwrap();
    assert!(matches!(
        append(&wal.group(VgroupId(0)).unwrap(), record(201, 1), FsyncPolicy::Never).await,
        Err(Halt::Closed)
    ));
    assert!(wal.disk_bytes() <= 10 * (64 << 10), "{} bytes", wal.disk_bytes());

    let (wal, recovery) = Wal::open(files, settings()).unwrap();
    assert_eq!(recovery.groups.len(), 8);
    assert_eq!(recovery.torn, None);
    for id in wal.groups() {
        let log = wal.group(id).unwrap();
        let expected: Vec<_> = (191..=200).map(|index| record(index, 700)).collect();
        assert_eq!(log.read(0..u64::MAX, usize::MAX).unwrap(), expected);
        assert_eq!(log.synced().unwrap().index, 200);
    }
}

/// An entry that is larger than a segment gets its own segment, which is released when the entry is purged.
#[tokio::test]
async fn an_entry_may_be_larger_than_a_segment() {
    let directory = tempfile::tempdir().unwrap();
    let files = Arc::new(RealFiles::new(directory.path()).unwrap());
    let (wal, _) = Wal::open(files.clone(), settings()).unwrap();
    let log = wal.group(VgroupId(1)).unwrap();
    for index in 1..=3 {
        append(&log, record(index, 200 << 10), FsyncPolicy::Always).await.unwrap();
    }
    assert_eq!(log.read(1..4, 250 << 10).unwrap(), [record(1, 200 << 10)], "as much as was asked for");
    assert_eq!(wal.pinning_groups(), [(VgroupId(1), 2)]);
    log.purge(record(3, 0).position).unwrap();
    append(&log, record(4, 10), FsyncPolicy::Always).await.unwrap();
    wal.sync().await.unwrap();
    drop((wal, log));
    let (wal, _) = Wal::open(files, settings()).unwrap();
    assert_eq!(wal.group(VgroupId(1)).unwrap().read(0..9, 0).unwrap(), [record(4, 10)]);
}

#[tokio::test]
#[should_panic(expected = "must have consecutive indices")]
async fn append_with_index_gap_panics() {
    let directory = tempfile::tempdir().unwrap();
    let (wal, _) = Wal::open(Arc::new(RealFiles::new(directory.path()).unwrap()), settings()).unwrap();
    let log = wal.group(VgroupId(1)).unwrap();
    append(&log, record(5, 1), FsyncPolicy::Never).await.unwrap();
    append(&log, record(7, 1), FsyncPolicy::Never).await.unwrap();
}

/// If the writer thread panics, waiting callers get an error.
#[tokio::test]
async fn writer_panic_fails_waiting_callers() {
    let directory = tempfile::tempdir().unwrap();
    let (wal, _) = Wal::open(Arc::new(RealFiles::new(directory.path()).unwrap()), settings()).unwrap();
    let log = wal.group(VgroupId(1)).unwrap();
    log.save_vote(Bytes::new(), Box::new(|_| panic!("a callback with a defect")));
    let refused = append(&log, record(1, 1), FsyncPolicy::Never).await;
    assert!(refused.is_err() || append(&log, record(2, 1), FsyncPolicy::Never).await.is_err());
    assert!(matches!(wal.close().await, Err(Halt::Disk { .. })));
}

#[tokio::test]
async fn callers_write_only_small_unsynced_appends_themselves() {
    let directory = tempfile::tempdir().unwrap();
    let files = Arc::new(RealFiles::new(directory.path()).unwrap());
    let (wal, _) = Wal::open(files.clone(), WalSettings::default()).unwrap();
    let log = wal.group(VgroupId(2)).unwrap();
    let mut count = 0;
    let mut is_written_inline = async |bytes, policy| {
        let (sender, receiver) = oneshot::channel();
        count += 1;
        assert!(count < 100_000, "the writer thread made every write");
        let done = |result: Result<(), Halt>| sender.send(result.map(|()| std::thread::current().id())).unwrap();
        log.append(vec![record(count, bytes)], policy, Box::new(done)).await;
        receiver.await.unwrap().unwrap() == std::thread::current().id()
    };
    while !is_written_inline(100, FsyncPolicy::Never).await {}
    assert!(!is_written_inline(100, FsyncPolicy::Always).await);
    assert!(!is_written_inline(100_000, FsyncPolicy::Never).await);
    // The thread must start the timer.
    assert!(!is_written_inline(100, FsyncPolicy::Every { period_ms: 1000 }).await);
    wal.close().await.unwrap();
    let (wal, _) = Wal::open(files, WalSettings::default()).unwrap();
    assert_eq!(wal.group(VgroupId(2)).unwrap().state().last.unwrap().index, count);
}
