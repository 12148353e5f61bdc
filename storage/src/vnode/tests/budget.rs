//! Tests the memtable budget that several vnodes share, and the last-value cache's use of the header cache budget.

use std::sync::Arc;

use model::ColumnId;
use model::aggregate::{Aggregate, AggregateOptions, AggregateRequest, Function, SeriesKey};
use model::command::{Operation, Target};
use model::options::CacheModel;
use model::scan::{Order, ScanRequest};
use model::schema::RelationKind;

use crate::vnode::tests::concurrency::{entry, position};
use crate::vnode::tests::{Cell, chunk, creation, lines, options, relation, request};
use crate::vnode::{EnvOptions, StorageEnv, Vnode, VnodeOptions};

const LIMIT: u64 = 400_000;

/// Builds a write of a thousand rows to one table.
fn rows(number: u64) -> Vec<Operation> {
    let keys: Vec<i64> = (0..1000).map(|row| (number * 1000 + row) as i64).collect();
    let cells: Vec<[Cell; 3]> = keys.iter().map(|key| [Cell::Int(*key as i32), Cell::Absent, Cell::Absent]).collect();
    vec![chunk(7, vec![Target::Create(creation("t", 0).into())], vec![0; keys.len()], keys, &cells)]
}

#[test]
fn committed_entries_stall_when_memtables_exceed_budget() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let options_of_env = EnvOptions { workers: 2, memtable_bytes_max: LIMIT, ..EnvOptions::default() };
    let env = StorageEnv::new(&options_of_env).expect("environment");
    // No single vnode reaches its own limit, only all of them together.
    let open = |name: &str| {
        Vnode::open(&root.path().join(name), VnodeOptions { duration_ticks: 1_000_000, ..options() }, Arc::clone(&env))
    };
    let vnodes = [open("a").expect("open"), open("b").expect("open"), open("c").expect("open")];
    let before = env.memtables().used_bytes();
    vnodes[0].apply(position(1), &entry(1, rows(1))).expect("apply");
    let one = env.memtables().used_bytes() - before;
    assert!(one > 10_000, "{one}");
    vnodes[1].apply(position(1), &entry(1, rows(1))).expect("apply");
    let held = |vnode: &Arc<Vnode>| vnode.memtable_bytes();
    assert_eq!(env.memtables().used_bytes(), vnodes.iter().map(held).sum::<u64>());
    let mut most = 0;
    for number in 2..=150 {
        for vnode in &vnodes {
            vnode.apply(position(number), &entry(number, rows(number))).expect("apply");
            most = most.max(env.memtables().used_bytes());
        }
    }
    assert!(most > LIMIT, "{most}: nothing was held back");
    // An empty memtable always takes an entry, and each vnode has an active memtable and one that is being flushed.
    assert!(most <= LIMIT + LIMIT / 4 + 3 * 2 * one, "{most}");
    for vnode in &vnodes {
        vnode.flush().expect("flush");
    }
    assert_eq!(env.memtables().used_bytes(), 0);
    vnodes[1].apply(position(151), &entry(151, rows(151))).expect("apply");
    assert_eq!(env.memtables().used_bytes(), held(&vnodes[1]));
    env.stop();
    drop(vnodes);
    assert_eq!(env.memtables().used_bytes(), 0, "a vnode that goes gives its share back");
}

#[test]
fn last_values_are_cached_if_memory_allows() {
    let root = tempfile::tempdir().expect("a temporary directory");
    // One table takes one cell per column, which is a few hundred bytes including the arrays.
    for (header_bytes_max, kept) in [(1 << 20, true), (64, false)] {
        let options_of_env = EnvOptions { workers: 0, header_bytes_max, ..EnvOptions::default() };
        let env = StorageEnv::new(&options_of_env).expect("environment");
        let vnode = Vnode::open(&root.path().join(kept.to_string()), options(), Arc::clone(&env)).expect("open");
        let newest = || {
            let mut rows = request(&relation(7, RelationKind::Super), Order::Any);
            rows.cachemodel = CacheModel::Both;
            let aggregates = vec![Aggregate { function: Function::LastRow, column: ColumnId(1) }];
            let series = vec![SeriesKey::TableName];
            let windows = None;
            let newest = None;
            let statistics = true;
            let request = AggregateRequest {
                rows,
                series,
                windows,
                aggregates,
                newest,
                statistics,
                options: AggregateOptions::with_last_cache(true),
            };
            let batches = vnode.scan(ScanRequest::Aggregate(request)).expect("scan");
            batches.flat_map(|batch| lines(&batch.expect("batch"))).collect::<Vec<_>>()
        };
        for number in 1..=3 {
            vnode.apply(position(number), &entry(number, rows(number))).expect("apply");
            let last = (number * 1000 + 999).to_string();
            assert_eq!(newest(), [["t".to_owned(), last.clone(), last]]);
            assert_eq!(env.header_bytes() > 0, kept);
        }
        drop(vnode);
        assert_eq!(env.header_bytes(), 0, "what a vnode keeps goes with it");
    }
}
