//! Tests the cost of compaction and the space that it frees. The tests use counters and disk sizes, never timing.

use std::path::Path;
use std::sync::Arc;

use model::command::{Chunk, Operation, Target};
use model::scan::{Order, ScanRequest};
use model::schema::{Compression, RelationKind};
use model::write::Keys;
use model::{ColumnId, Suid, TimeRange};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::halt::Halt;
use crate::vnode::runs::policy;
use crate::vnode::tests::concurrency::{entry, position};
use crate::vnode::tests::{Cell, TestVnode, chunk, columns, creation, lines, options, relation, request};
use crate::vnode::{Compaction, EnvOptions, StorageEnv, Vnode, VnodeOptions, WriteStats};

const SUID: u32 = 7;

/// A test vnode that is written entry by entry.
struct CompactionFixture {
    vnode: Arc<Vnode>,
    number: u64,
    random: StdRng,
}

impl CompactionFixture {
    fn open(env: &Arc<StorageEnv>, dir: &Path, options: VnodeOptions) -> Self {
        let vnode = Vnode::open(dir, options, Arc::clone(env)).expect("open");
        let number = vnode.applied().map_or(0, |position| position.index);
        Self { vnode, number, random: StdRng::seed_from_u64(5) }
    }

    fn apply(&mut self, operation: Operation) {
        self.number += 1;
        self.vnode.apply(position(self.number), &entry(self.number, vec![operation])).expect("apply");
    }

    /// Writes one row of incompressible values for each key in each of `tables` tables.
    fn write(&mut self, suid: u32, tables: u32, keys: &[i64]) {
        let targets: Vec<Target> =
            (0..tables).map(|table| Target::Create(creation(&format!("s{suid}t{table}"), 0).into())).collect();
        let ordinals = (0..tables).flat_map(|table| keys.iter().map(move |_| table)).collect();
        let mut row = || {
            let text: String = (0..20).map(|_| char::from(self.random.random_range(b' '..b'~'))).collect();
            [Cell::Int(self.random.random()), Cell::Text(text), Cell::Float(self.random.random())]
        };
        let rows: Vec<[Cell; 3]> = (0..tables as usize * keys.len()).map(|_| row()).collect();
        let keys = (0..tables).flat_map(|_| keys.iter().copied()).collect();
        self.apply(chunk(suid, targets, ordinals, keys, &rows));
    }

    fn flush(&self) {
        self.vnode.flush().expect("flush");
    }

    fn max_runs_per_bucket(&self) -> usize {
        self.vnode.inner.read().runs.values().map(Vec::len).max().unwrap_or(0)
    }

    fn rows(&self, suid: u32) -> usize {
        let request = ScanRequest::Rows(request(&relation(suid, RelationKind::Super), Order::Any));
        self.vnode.scan(request).expect("scan").map(|batch| batch.expect("batch").num_rows()).sum()
    }
}

/// Runs 300 flushes of 100 rows each over ten buckets. `late` percent of the rows have a random key in the past.
fn ingest(late: i64) -> WriteStats {
    let options = VnodeOptions { duration_ticks: 1000, merge_trigger: 4, ..options() };
    let mut bench = CompactionFixture::open(&StorageEnv::in_memory(), Path::new("/memory/vnode"), options);
    for flush in 0..300_i64 {
        let now = flush * 32;
        let key = |at: i64, random: &mut StdRng| {
            if at % 100 < late { random.random_range(0..=now) } else { now + at % 32 }
        };
        let keys: Vec<i64> = (0..25).map(|at| key(at * 4, &mut bench.random)).collect();
        bench.write(SUID, 4, &keys);
        bench.flush();
        assert!(bench.max_runs_per_bucket() <= policy::runs_max(4), "{} runs", bench.max_runs_per_bucket());
        bench.vnode.run_due_compactions().expect("merge");
    }
    bench.vnode.write_stats()
}

#[test]
fn write_amplification_is_bounded() {
    for late in [0, 30] {
        let written = ingest(late);
        let rewrites = written.merged_rows as f64 / written.ingested_rows as f64;
        // The bound is the number of tiers. A bucket gets 300 / 10 flushes if rows arrive in order, and all 300 if rows
        // are late.
        let bound = if late == 0 { 3.0 } else { 5.0 };
        assert!(rewrites <= bound, "{late} % late: rows were rewritten {rewrites:.2} times");
        assert!(written.merges > 20 && written.merging == 0);
        let bytes = (written.flushed_bytes + written.merged_bytes) as f64;
        assert!((written.rewrites() - bytes / written.flushed_bytes as f64).abs() < 1e-9);
        assert!((written.amplification() - bytes / written.ingested_bytes as f64).abs() < 1e-9);
        assert!(written.rewrites() < 1.0 + bound + 1.0, "{written:?}");
    }
}

#[test]
fn cold_bucket_gets_final_compaction() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let dir = root.path().join("vnode");
    let env = StorageEnv::new(&EnvOptions { workers: 0, ..EnvOptions::default() }).expect("environment");
    let options = VnodeOptions { cold_rounds: 3, merge_trigger: 4, ..options() };
    let mut bench = CompactionFixture::open(&env, &dir, options.clone());
    let runs = |bench: &CompactionFixture| -> Vec<(i32, usize, bool)> {
        let inner = bench.vnode.inner.read();
        inner
            .runs
            .iter()
            .map(|(bucket, runs)| (*bucket, runs.len(), runs.iter().all(|run| run.header.is_final)))
            .collect()
    };
    for keys in [0..50, 50..100, 100..150] {
        bench.write(SUID, 2, &keys.collect::<Vec<i64>>());
        bench.flush();
    }
    let rows = bench.rows(SUID);
    let tend = |bench: &CompactionFixture| {
        bench.vnode.schedule_compactions();
        bench.vnode.run_due_compactions().expect("merge")
    };
    assert_eq!((tend(&bench), tend(&bench)), (0, 0));
    bench.write(SUID, 2, &[151]);
    bench.flush();
    assert_eq!(tend(&bench), 1);
    assert_eq!(runs(&bench), [(0, 1, true), (1, 2, false)]);
    assert_eq!((tend(&bench), tend(&bench)), (0, 1));
    assert_eq!(runs(&bench), [(0, 1, true), (1, 1, true)]);
    assert_eq!(bench.rows(SUID), rows + 2);
    // A late row does not cause the bucket to be rewritten, not even after a restart.
    bench.write(SUID, 1, &[3]);
    bench.flush();
    assert_eq!((0..9).map(|_| tend(&bench)).sum::<usize>(), 0);
    assert_eq!(runs(&bench), [(0, 2, false), (1, 1, true)]);
    drop(bench);
    let bench = CompactionFixture::open(&env, &dir, options);
    assert_eq!(runs(&bench), [(0, 2, false), (1, 1, true)]);
    assert_eq!((0..9).map(|_| tend(&bench)).sum::<usize>(), 0);
    assert_eq!(bench.rows(SUID), rows + 2);
}

/// Returns the total size of all files under a directory.
fn bytes(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry"));
    entries
        .map(|entry| if entry.path().is_dir() { bytes(&entry.path()) } else { entry.metadata().expect("a file").len() })
        .sum()
}

fn scan_all(bench: &CompactionFixture) -> Vec<Vec<String>> {
    let request = ScanRequest::Rows(request(&relation(SUID, RelationKind::Super), Order::SeriesTime));
    bench.vnode.scan(request).expect("scan").flat_map(|batch| lines(&batch.expect("batch"))).collect()
}

#[test]
fn deletes_drops_and_expiry_free_the_disk() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let dir = root.path().join("vnode");
    let env = StorageEnv::new(&EnvOptions { workers: 0, ..EnvOptions::default() }).expect("environment");
    let options = VnodeOptions { duration_ticks: 1000, merge_trigger: 4, maxrows: 4096, ..options() };
    let mut bench = CompactionFixture::open(&env, &dir, options.clone());
    for bucket in 0..4 {
        let keys: Vec<i64> = (bucket * 1000..bucket * 1000 + 1000).step_by(2).collect();
        bench.write(SUID, 8, &keys);
        bench.write(8, 8, &keys);
        bench.flush();
    }
    // About 32 bytes a row: 16,000 rows of each of two super tables.
    let full = bytes(&dir);
    assert!(full > 900_000, "{full} bytes");

    // Delete half of one super table and COMPACT it. A running scan keeps the runs that it reads.
    let range = TimeRange { min: 0, max: 1999 };
    bench.apply(Operation::DeleteRange { suid: Suid(SUID), sids: None, range, counted: 8000 });
    let rest = scan_all(&bench);
    let all = ScanRequest::Rows(request(&relation(8, RelationKind::Super), Order::SeriesTime));
    let mut reader = bench.vnode.scan(all).expect("scan");
    let mut read = reader.next().expect("rows").expect("a batch").num_rows();
    bench.vnode.compact().expect("compact");
    assert_eq!(scan_all(&bench), rest);
    read += reader.map(|batch| batch.expect("a batch").num_rows()).sum::<usize>();
    assert_eq!(read, 16_000, "the reader has lost rows");
    bench.vnode.run_due_compactions().expect("what nobody reads goes");
    let deleted = bytes(&dir);
    assert!(deleted < full * 8 / 10, "{deleted} of {full} bytes");

    // The space of a dropped super table is freed without COMPACT.
    bench.apply(Operation::DropRelation { suid: Suid(8) });
    bench.vnode.run_due_compactions().expect("not yet: the drop is not on disk");
    assert!(bytes(&dir) > deleted * 9 / 10 && bench.vnode.needs_early_flush());
    bench.flush();
    assert!(!bench.vnode.needs_early_flush());
    assert!(bench.vnode.run_due_compactions().expect("merge") > 0);
    let dropped = bytes(&dir);
    assert!(dropped < full * 4 / 10, "{dropped} of {full} bytes");
    assert_eq!(scan_all(&bench), rest);

    // Expire a bucket by retention, and check that it stays deleted after a restart.
    let expired = bench.vnode.retention_deletes(3000);
    assert!(matches!(expired[..], [Operation::DeleteRange { range: TimeRange { max: 2999, .. }, .. }]), "{expired:?}");
    expired.into_iter().for_each(|delete| bench.apply(delete));
    assert!(bench.vnode.retention_deletes(3000).is_empty(), "once is enough");
    bench.flush();
    assert!(bench.vnode.run_due_compactions().expect("merge") > 0);
    let expired = bytes(&dir);
    assert!(expired < full * 3 / 10, "{expired} of {full} bytes");
    let rest = scan_all(&bench);
    drop(bench);
    let mut bench = CompactionFixture::open(&env, &dir, options);
    assert_eq!(scan_all(&bench), rest);
    assert!(bytes(&dir) < full * 3 / 10, "{} of {full} bytes after a start", bytes(&dir));

    // Deleting all rows frees their space without COMPACT too.
    bench.apply(Operation::DeleteRange { suid: Suid(SUID), sids: None, range: TimeRange::ALL, counted: 4000 });
    bench.flush();
    assert!(bench.vnode.run_due_compactions().expect("merge") > 0);
    assert_eq!(bench.vnode.store.bytes() / 100_000, 0, "{} bytes", bench.vnode.store.bytes());
    assert!(bench.vnode.inner.read().runs.is_empty() && scan_all(&bench).is_empty());
}

#[test]
fn compaction_reports_progress_and_can_be_cancelled() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let dir = root.path().join("vnode");
    let env = StorageEnv::new(&EnvOptions { workers: 0, ..EnvOptions::default() }).expect("environment");
    let mut bench = CompactionFixture::open(&env, &dir, VnodeOptions { merge_trigger: 4, ..options() });
    for _ in 0..2 {
        bench.write(SUID, 2, &(0..500).collect::<Vec<i64>>());
        bench.flush();
    }
    let rest = scan_all(&bench);
    let stopped = Arc::new(Compaction::new(TimeRange::ALL));
    stopped.stop();
    assert!(matches!(bench.vnode.compact_with_progress(&stopped), Err(Halt::Closed)));
    bench.vnode.check_running().expect("the vnode goes on");
    assert_eq!((stopped.progress().buckets, stopped.progress().finished), (5, 0));

    let some = Arc::new(Compaction::new(TimeRange { min: 250, max: 320 }));
    bench.vnode.compact_with_progress(&some).expect("compact");
    let progress = some.progress();
    assert_eq!((progress.buckets, progress.finished, progress.percent()), (2, 2, 100));
    assert_eq!(progress.bytes, progress.done);
    let runs = |bench: &CompactionFixture| bench.vnode.inner.read().runs.values().map(Vec::len).collect::<Vec<usize>>();
    assert_eq!(runs(&bench), [2, 2, 1, 1, 2]);

    let all = Arc::new(Compaction::new(TimeRange::ALL));
    bench.vnode.compact_with_progress(&all).expect("compact");
    assert_eq!((all.progress().buckets, all.progress().percent()), (3, 100));
    assert_eq!(runs(&bench), [1; 5]);
    assert_eq!(scan_all(&bench), rest);
    assert_eq!(std::fs::read_dir(dir.join("incoming")).expect("a directory").count(), 0);
    let again = Arc::new(Compaction::new(TimeRange::ALL));
    bench.vnode.compact_with_progress(&again).expect("compact");
    assert_eq!((again.progress().buckets, again.progress().percent()), (0, 100));
}

/// A cancelled compaction leaves its input runs unchanged, and no temporary file.
#[test]
fn cancelled_compaction_leaves_no_files() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let dir = root.path().join("vnode");
    let env = StorageEnv::new(&EnvOptions { workers: 0, ..EnvOptions::default() }).expect("environment");
    let mut bench = CompactionFixture::open(&env, &dir, VnodeOptions { duration_ticks: 1 << 20, ..options() });
    for _ in 0..2 {
        bench.write(SUID, 40, &(0..100).collect::<Vec<i64>>());
        bench.flush();
    }
    let rest = scan_all(&bench);
    // Cancel the compaction as soon as its progress shows that blocks were read.
    let compaction = Arc::new(Compaction::new(TimeRange::ALL));
    let result = std::thread::scope(|scope| {
        scope.spawn(|| {
            while compaction.progress().done == 0 {
                std::thread::yield_now();
            }
            compaction.stop();
        });
        bench.vnode.compact_with_progress(&compaction)
    });
    // The compaction may finish before it is cancelled.
    assert!(result.is_ok() || compaction.is_stopped(), "{result:?}");
    assert_eq!(std::fs::read_dir(dir.join("incoming")).expect("a directory").count(), 0);
    bench.vnode.check_running().expect("the vnode goes on");
    assert_eq!(scan_all(&bench), rest);
    bench.vnode.compact().expect("compact");
    assert_eq!(scan_all(&bench), rest);
}

#[test]
fn small_series_share_blocks() {
    const SERIES: u32 = 100_000;
    let options = VnodeOptions { duration_ticks: 1 << 40, maxrows: 4096, ..options() };
    let mut bench = CompactionFixture::open(&StorageEnv::in_memory(), Path::new("/memory/vnode"), options);
    let targets: Vec<Target> = (0..SERIES).map(|at| Target::Create(creation(&format!("t{at}"), 0).into())).collect();
    for flush in 0..3_i64 {
        let ordinals: Vec<u32> = (0..SERIES).collect();
        let keys: Vec<i64> = (0..SERIES).map(|at| flush * 60_000 + i64::from(at % 1000)).collect();
        let row = |at: u32| [Cell::Int((at % 7) as i32), Cell::Absent, Cell::Float(f64::from(at % 1000) / 10.0)];
        let rows: Vec<[Cell; 3]> = (0..SERIES).map(row).collect();
        bench.apply(chunk(SUID, targets.clone(), ordinals, keys, &rows));
        bench.flush();
        let inner = bench.vnode.inner.read();
        let run = inner.runs.values().flatten().last().expect("a run");
        let blocks = run.blocks(Suid(SUID)).expect("blocks").len();
        assert!(blocks <= SERIES as usize / 4096 + 1, "{blocks} blocks");
        let per_row = run.bytes() as f64 / run.header.rows as f64;
        assert!(per_row < 6.5, "{per_row:.2} bytes a row");
    }
    bench.vnode.compact().expect("compact");
    let inner = bench.vnode.inner.read();
    let run = inner.runs.values().flatten().next().expect("a run");
    assert_eq!(run.header.rows, u64::from(SERIES) * 3);
    let blocks = run.blocks(Suid(SUID)).expect("blocks").len();
    // A block holds only whole series, so it may be a few rows short of full.
    assert!(blocks <= SERIES as usize * 3 / 4093 + 1, "{blocks} blocks");
    let per_row = run.bytes() as f64 / run.header.rows as f64;
    assert!(per_row < 6.0, "{per_row:.2} bytes a row");
}

#[test]
fn column_compression_options_are_applied() {
    let sizes: Vec<u64> = [(0, None), (1, None), (1, Some("disabled"))]
        .into_iter()
        .map(|(comp, encode): (u8, Option<&str>)| {
            let options = VnodeOptions { duration_ticks: 1 << 40, maxrows: 4096, comp, ..options() };
            if let Some(encode) = encode {
                let wish = Compression { encode: Some(encode.to_owned()), ..Compression::default() };
                options.columns.set([((Suid(SUID), ColumnId(1)), wish)].into());
            }
            let mut bench = CompactionFixture::open(&StorageEnv::in_memory(), Path::new("/memory/vnode"), options);
            let rows = vec![[Cell::Int(7), Cell::Absent, Cell::Float(0.5)]; 4096];
            let targets = vec![Target::Create(creation("t", 0).into())];
            bench.apply(chunk(SUID, targets, Vec::new(), (0..4096).collect(), &rows));
            bench.flush();
            let inner = bench.vnode.inner.read();
            inner.runs.values().flatten().map(|run| run.bytes()).sum()
        })
        .collect();
    // The expected sizes are 8 + 4 + 8 bytes per row, a few hundred bytes in total, and 4 bytes per row.
    assert!((81_920..83_000).contains(&sizes[0]), "{sizes:?}");
    assert!(sizes[1] < 600, "{sizes:?}");
    assert!((16_384..17_500).contains(&sizes[2]), "{sizes:?}");
}

#[test]
fn times_are_scaled_only_once_all_dnodes_can_read_that() {
    let [old, new] = [model::feature_level::RELEASE_1_2, model::feature_level::RELEASE_2_0].map(|level| {
        let options = VnodeOptions { duration_ticks: 1 << 40, maxrows: 4096, ..options() };
        options.columns.set_feature_level(level);
        let mut bench = CompactionFixture::open(&StorageEnv::in_memory(), Path::new("/memory/vnode"), options);
        let rows = vec![[Cell::Int(7), Cell::Absent, Cell::Absent]; 4096];
        let times = (0..4096).map(|row| (row * 1000 + row * row * row % 101) * 1000).collect();
        bench.apply(chunk(SUID, vec![Target::Create(creation("t", 0).into())], Vec::new(), times, &rows));
        bench.flush();
        let inner = bench.vnode.inner.read();
        inner.runs.values().flatten().map(|run| run.bytes()).sum::<u64>()
    });
    // A factor of 1,000 is worth ten bits.
    assert!(old > new + 4096, "{old} and {new} bytes");
}

#[test]
fn a_backfill_is_flushed_early_and_merged_once_it_has_ended() {
    let mut bench = TestVnode::new(StorageEnv::in_memory(), Path::new("/memory/vnode"));
    let to_table = || vec![Target::Create(creation("t", 0).into())];
    let rows = |count: usize| vec![[Cell::Int(1), Cell::Null, Cell::Null]; count];
    let update = |ids: std::ops::Range<i64>| {
        let values = rows(ids.clone().count());
        vec![chunk(SUID, to_table(), Vec::new(), ids.collect(), &values)]
    };
    let count_merges = |bench: &TestVnode, rounds: usize| {
        bench.vnode().flush().unwrap();
        (0..rounds).for_each(|_| bench.vnode().schedule_compactions());
        bench.vnode().run_due_compactions().unwrap()
    };
    let insert = || {
        let keys = Keys::Assigned(2000);
        let columns = columns(&rows(2000));
        vec![Operation::Write(Chunk {
            suid: Suid(SUID),
            version: 1,
            targets: to_table(),
            ordinals: Vec::new(),
            keys,
            columns,
        })]
    };

    for _ in 0..2 {
        bench.apply(insert());
        assert!(!bench.vnode().needs_early_flush());
        assert_eq!(count_merges(&bench, 20), 0, "new rows are no updates");
    }
    bench.vnode().compact().unwrap();

    bench.apply(update(1..1100));
    assert!(bench.vnode().needs_early_flush());
    assert_eq!((count_merges(&bench, 10), count_merges(&bench, 10)), (0, 1));
    bench.apply(update(1..900));
    assert_eq!(count_merges(&bench, 20), 0, "less than a quarter is updated");
}
