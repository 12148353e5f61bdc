//! Tests splitting a vnode into two, each with a part of the tables and its own log.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use model::VgroupId;
use model::command::{ApplyOutcome, Entry, Operation, Rejection, Target};
use model::scan::{Order, ScanRequest};
use model::schema::RelationKind;

use crate::vnode::tests::concurrency::{entry, position};
use crate::vnode::tests::window_cache::check_panels;
use crate::vnode::tests::{Cell, chunk, creation, lines, options, relation, request};
use crate::vnode::{EnvOptions, StorageEnv, Vnode, VnodeOptions};
use crate::wal::Position;

pub(super) const SUID: u32 = 7;
const TABLES: u32 = 12;
/// The position at which the logs of the new vnodes start. The runs of the original have greater positions.
const BEGIN: Position = Position { term: 0, node: 0, index: 1 };

/// Builds a write of one row to each table, with `number` as both key and value.
pub(super) fn rows(number: u64) -> Vec<Operation> {
    let targets =
        (0..TABLES).map(|table| Target::Create(creation(&format!("t{table}"), i64::from(table)).into())).collect();
    let keys = vec![number as i64; TABLES as usize];
    let cells = vec![[Cell::Int(number as i32), Cell::Absent, Cell::Absent]; TABLES as usize];
    vec![chunk(SUID, targets, (0..TABLES).collect(), keys, &cells)]
}

fn all(vnode: &Vnode) -> Vec<Vec<String>> {
    all_of(vnode, SUID)
}

pub(super) fn all_of(vnode: &Vnode, suid: u32) -> Vec<Vec<String>> {
    let relation = relation(suid, RelationKind::Super);
    let batches = vnode.scan(ScanRequest::Rows(request(&relation, Order::Any))).expect("scan");
    let mut all: Vec<Vec<String>> = batches.flat_map(|batch| lines(&batch.expect("batch"))).collect();
    all.sort();
    all
}

fn split(env: &Arc<StorageEnv>, root: &Path) {
    let whole = Vnode::open(&root.join("2"), options(), Arc::clone(env)).expect("open");
    let apply = |number: u64, entry: Entry| whole.apply(position(number), &entry).expect("apply");
    for number in 1..=60 {
        assert!(matches!(apply(number, entry(number, rows(number))), ApplyOutcome::Done(_)));
        check_panels(&whole, number);
        if number.is_multiple_of(9) {
            whole.flush().expect("flush");
            whole.run_due_compactions().expect("merge");
        }
    }
    apply(61, entry(61, vec![Operation::DropTables { suid: model::Suid(SUID), names: vec!["t3".to_owned()] }]));
    apply(62, Entry { epoch: 1, ..entry(62, Vec::new()) });
    let expected = all(&whole);
    assert_eq!(expected.len(), 60 * (TABLES as usize - 1));
    assert_eq!(apply(63, entry(63, rows(63))), ApplyOutcome::Rejected(Rejection::WrongVgroup));
    assert_eq!((whole.epoch(), whole.applied()), (1, Some(position(63))));
    whole.flush().expect("flush");
    let mut together = Vec::new();
    for (id, hash_begin, hash_end) in [(3, 0, u32::MAX / 2), (4, u32::MAX / 2 + 1, u32::MAX)] {
        let part = VnodeOptions { vgroup: VgroupId(id), hash_begin, hash_end, ..options() };
        let copy = root.join(format!("{id}.copy"));
        let dir = root.join(id.to_string());
        whole.checkpoint(&copy).expect("checkpoint");
        let begin = (BEGIN, Bytes::from_static(b"members"));
        Vnode::split_off(&copy, &dir, &part, begin.clone(), env).expect("split off");
        let open = || Vnode::open(&dir, part.clone(), Arc::clone(env)).expect("open");
        let vnode = open();
        assert_eq!((vnode.applied(), vnode.durable(), vnode.membership()), (Some(BEGIN), Some(BEGIN), Some(begin)));
        let is_owned = |line: &&Vec<String>| part.owns(&line[0]);
        let expected: Vec<Vec<String>> = expected.iter().filter(is_owned).cloned().collect();
        assert!(!expected.is_empty());
        assert_eq!(all(&vnode), expected);
        (0..3).for_each(|seed| check_panels(&vnode, seed));
        // The new vnode remembers the original's requests, and its flushed and compacted data survives a crash.
        let next = |index| Position { term: 1, node: 9, index };
        let known = vnode.apply(next(2), &Entry { epoch: 1, ..entry(5, Vec::new()) }).expect("apply");
        assert!(matches!(known, ApplyOutcome::Done(outcome) if outcome.written == u64::from(TABLES)));
        let name = expected[0][0].clone();
        let target = vec![Target::Create(creation(&name, 0).into())];
        let cells = [[Cell::Int(5), Cell::Absent, Cell::Absent]];
        let later = Entry { epoch: 1, ..entry(99, vec![chunk(SUID, target, Vec::new(), vec![1000], &cells)]) };
        assert!(
            matches!(vnode.apply(next(3), &later).expect("apply"), ApplyOutcome::Done(outcome) if outcome.written == 1)
        );
        (0..3).for_each(|seed| check_panels(&vnode, seed));
        let after = all(&vnode);
        assert_eq!(after.len(), expected.len() + 1);
        vnode.compact().expect("compact");
        drop(vnode);
        let vnode = open();
        assert_eq!((vnode.applied(), vnode.epoch()), (Some(next(3)), 1));
        assert_eq!(all(&vnode), after);
        together.extend(expected);
    }
    together.sort();
    assert_eq!(together, expected);
}

#[test]
fn split_preserves_all_data() {
    split(&StorageEnv::in_memory(), Path::new("/memory"));
    let root = tempfile::tempdir().expect("a temporary directory");
    let env = StorageEnv::new(&EnvOptions { workers: 0, ..EnvOptions::default() }).expect("environment");
    split(&env, root.path());
}
