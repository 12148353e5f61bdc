//! Tests cold storage with replicas that flush, compact and restart at different times.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use model::cold::{ColdLocation, ColdOp, ColdRunId, PageRange};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::vnode::{ColdAccess, ColdCacheOptions, ColdPolicy, ColdStep, ColdStore};

const SUID: u32 = 5;

#[derive(Default)]
struct MemoryPages {
    pages: Mutex<BTreeMap<PageRange, Bytes>>,
    is_down: AtomicBool,
}

impl ColdStore for MemoryPages {
    fn read(&self, _: &str, ranges: Vec<PageRange>, _: &AtomicBool) -> Vec<model::Result<Vec<Bytes>>> {
        let read = |range: PageRange| {
            if self.is_down.load(Ordering::Relaxed) {
                model::fail!(IoError, "the store is down");
            }
            let [start, end] =
                [0, range.length].map(|length| PageRange { offset: range.offset + length, length: 0, ..range });
            Ok(self.pages.lock().range(start..end).map(|(_, page)| page.clone()).collect())
        };
        ranges.into_iter().map(read).collect()
    }

    fn write(
        &self,
        _: &str,
        (run, object): (ColdRunId, u32),
        pages: Vec<Bytes>,
        _: &AtomicBool,
    ) -> model::Result<Vec<PageRange>> {
        let mut range = PageRange { run, object, offset: 0, length: 0 };
        let store = |page: Bytes| {
            range = PageRange { offset: range.offset + range.length, length: page.len() as u32, ..range };
            self.pages.lock().insert(range, page);
            range
        };
        Ok(pages.into_iter().map(store).collect())
    }
}

/// Three replicas, and a vnode that keeps the same rows in its memtable.
struct Group {
    replicas: Vec<TestVnode>,
    reference: TestVnode,
    store: Arc<MemoryPages>,
    cache: tempfile::TempDir,
    rng: StdRng,
}

impl Group {
    fn new(seed: u64, disk_bytes: u64) -> Self {
        let store = Arc::<MemoryPages>::default();
        let cache = tempfile::tempdir().unwrap();
        let open = |_| {
            let env = StorageEnv::in_memory();
            env.connect_cold_storage(ColdCacheOptions {
                directory: cache.path().into(),
                disk_bytes,
                store: store.clone(),
            });
            TestVnode::new(env, Path::new("/memory/vnode"))
        };
        Self {
            replicas: (0..3).map(open).collect(),
            reference: open(3),
            store,
            cache,
            rng: StdRng::seed_from_u64(seed),
        }
    }

    fn apply(&mut self, operation: &Operation) {
        let reference = (!matches!(operation, Operation::Cold(_))).then_some(&mut self.reference);
        for replica in self.replicas.iter_mut().chain(reference) {
            replica.apply(vec![operation.clone()]);
        }
    }

    fn write(&mut self, table: u32, keys: Vec<i64>) {
        let rng = &mut self.rng;
        let value = self.reference.log.len() as i32;
        let cells = [Cell::Int(value), Cell::Text(value.to_string()), Cell::Float(value.into())];
        let rows: Vec<_> =
            keys.iter().map(|_| cells.clone().map(|cell| if rng.random() { cell } else { Cell::Absent })).collect();
        self.apply(&chunk(
            SUID,
            vec![Target::Create(creation(&format!("t{table}"), 0).into())],
            Vec::new(),
            keys,
            &rows,
        ));
    }

    /// Changes some rows, and lets one replica do local work.
    fn take_random_step(&mut self) {
        let table = self.rng.random_range(0..3);
        let min = self.rng.random_range(96..104);
        let suid = Suid(SUID);
        let max = min + self.rng.random_range(0..4);
        match self.rng.random_range(0..12) {
            0 => self.apply(&Operation::DropTables { suid, names: vec![format!("t{table}")] }),
            1..3 => self.apply(&Operation::DeleteRange { suid, sids: None, range: TimeRange { min, max }, counted: 0 }),
            _ => self.write(table, (min..=max).collect()),
        }
        let replica = &mut self.replicas[self.rng.random_range(0..3)];
        match self.rng.random_range(0..11) {
            0 => replica.reopen(),
            1 => replica.compact().unwrap(),
            2 => drop(replica.vnode().run_due_compactions().unwrap()),
            3 => replica.vnode().delete_offloaded_runs().unwrap(),
            4 => drop(replica.vnode().download_cold_run().unwrap()),
            5 | 6 => drop(replica.begin_compaction()),
            7 => replica.end_compaction(self.rng.random_range(0..9)).unwrap(),
            _ => drop(replica.vnode().flush().unwrap()),
        }
    }

    /// Lets a replica take its next step as the leader. Returns whether it had one.
    fn offload(&mut self, leader: usize, steps_before_publish: usize) -> bool {
        let location = ColdLocation { url: String::new(), is_encrypted: false };
        let policy = ColdPolicy {
            tables: Default::default(),
            location,
            before: i64::MAX,
            includes_current: false,
            quiet_ms: i64::MAX,
            compacted: TimeRange::NONE,
        };
        let operation = match self.replicas[leader].vnode().plan_cold_step(Some(&policy), &BTreeSet::new()) {
            None => return false,
            Some(ColdStep::Propose(operation)) => operation,
            Some(ColdStep::Upload(plan)) => {
                let id = ColdRunId { root: 1, number: self.rng.random() };
                self.apply(&Operation::Cold(ColdOp::Begin(id, plan.bucket)));
                self.replicas[leader].end_compactions().unwrap();
                self.replicas[leader].vnode().upload_cold_run(plan, id, policy.location).unwrap()
            }
        };
        (0..steps_before_publish).for_each(|_| self.take_random_step());
        self.apply(&Operation::Cold(operation));
        true
    }

    fn offload_all(&mut self) {
        self.replicas.iter_mut().for_each(|replica| replica.end_compactions().unwrap());
        self.replicas[0].vnode().flush().unwrap();
        while self.offload(0, 0) {}
        self.replicas.iter().for_each(|replica| replica.vnode().delete_offloaded_runs().unwrap());
    }

    /// Compares a replica with the reference, and returns the number of requests.
    fn check(&self, replica: usize, order: Order) -> u64 {
        let access = Arc::<ColdAccess>::default();
        let [found, wanted] = [&self.replicas[replica], &self.reference].map(|vnode| {
            let mut rows =
                access.run(|| vnode.scan(ScanRequest::Rows(request(&relation(SUID, RelationKind::Super), order))));
            rows.sort();
            rows
        });
        assert_eq!(found, wanted);
        access.requests()
    }
}

#[test]
fn runs_are_merged_during_an_upload_and_outlast_it_while_they_are_reserved() {
    let mut group = Group::new(0, 0);
    let write_runs = |group: &mut Group| {
        for key in 0..3 {
            group.write(0, vec![key]);
            group.replicas.iter().for_each(|replica| _ = replica.vnode().flush().unwrap());
        }
    };
    let count_runs = |replica: &TestVnode| replica.vnode().inner.read().runs.values().flatten().count();
    write_runs(&mut group);
    assert!(group.replicas[1].begin_compaction());
    group.offload(0, 0);
    group.replicas[1].vnode().delete_offloaded_runs().unwrap();
    assert_eq!(count_runs(&group.replicas[1]), 3);
    group.offload_all();
    assert_eq!(count_runs(&group.replicas[1]), 0);

    write_runs(&mut group);
    group.apply(&Operation::Cold(ColdOp::Begin(ColdRunId { root: 1, number: 1 }, 0)));
    assert_eq!(group.replicas[1].vnode().run_due_compactions().unwrap(), 0);
    write_runs(&mut group);
    assert_eq!((group.replicas[1].vnode().run_due_compactions().unwrap(), count_runs(&group.replicas[1])), (1, 4));
    group.check(1, Order::Any);
}

#[test]
fn replicas_with_different_files_return_the_same_rows() {
    for seed in 0..std::env::var("SEEDS").map_or(12, |count| count.parse().unwrap()) {
        println!("seed {seed}");
        let mut group = Group::new(seed, 0);
        for round in 0..60 {
            group.take_random_step();
            match group.rng.random_range(0..40) {
                0 => group.apply(&Operation::Cold(ColdOp::Recall)),
                choice @ 1..20 => drop(group.offload(choice % 3, choice % 5)),
                _ => {}
            }
            for replica in 0..3 {
                group.check(replica, [Order::Any, Order::SeriesTime, Order::TimeDescending][round % 3]);
            }
        }
        assert!(!group.store.pages.lock().is_empty());
    }
}

#[test]
fn late_rows_leave_no_local_run_and_at_most_four_cold_ones() {
    let mut group = Group::new(0, 0);
    for key in 0..12 {
        group.write(0, vec![key]);
        group.offload_all();
        let usage = group.replicas[1].vnode().cold_usage(None);
        assert!(usage.local_bytes == 0 && usage.runs[""].len() <= 4, "{usage:?}");
    }
    group.check(1, Order::Any);
}

#[test]
fn cache_serves_repeated_scans_and_replaces_damaged_files() {
    let mut group = Group::new(0, 1 << 20);
    (0..6).for_each(|table| group.write(table, (0..300).collect()));
    group.offload_all();
    let pages = group.store.pages.lock().len() as u64;
    assert!((1..pages).contains(&group.check(1, Order::Any)), "adjacent pages share requests");
    assert_eq!(group.check(1, Order::Any), 0);
    for file in std::fs::read_dir(group.cache.path()).unwrap() {
        std::fs::write(file.unwrap().path(), "damaged").unwrap();
    }
    assert!(group.check(1, Order::Any) > 0);
}

#[test]
fn only_old_rows_need_the_store() {
    let mut group = Group::new(0, 0);
    group.write(0, (0..300).collect());
    group.offload_all();
    group.store.is_down.store(true, Ordering::Relaxed);
    group.write(0, vec![5, 400]);
    group.replicas[1].reopen();
    let vnode = Arc::clone(group.replicas[1].vnode());
    let rows = request(&relation(SUID, RelationKind::Super), Order::TimeDescending);
    assert_eq!(group.replicas[1].scan(ScanRequest::Rows(RowsRequest { limit: Some(1), ..rows.clone() }))[0][1], "400");
    assert!(vnode.scan(ScanRequest::Rows(rows)).unwrap().any(|batch| matches!(batch, Err(crate::Halt::Cold(_)))));
    vnode.compact().unwrap();
    vnode.retention_deletes(1000).iter().for_each(|delete| group.apply(delete));
    group.offload_all();
    assert!(vnode.cold_usage(None).runs.is_empty(), "expired runs are removed unread");
}
