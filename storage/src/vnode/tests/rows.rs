//! Tests finding the rows of plain tables by id, and finding the incomplete rows that an UPDATE after a DELETE leaves.

use std::path::Path;
use std::sync::Arc;

use model::command::{Chunk, Operation, Target};
use model::schema::{Column, Relation, RelationKind};
use model::write::{Change, Keys};
use model::{ColumnId, Name, Suid, TimeRange};

use crate::vnode::StorageEnv;
use crate::vnode::read::overlay;
use crate::vnode::tests::{Cell, TestVnode, chunk, columns, creation, relation};

const SUID: u32 = 5;

fn to_table() -> Vec<Target> {
    vec![Target::Create(creation("t", 0).into())]
}

fn insert(bench: &mut TestVnode, rows: i32) {
    let rows: Vec<[Cell; 3]> =
        (0..rows).map(|a| [Cell::Int(a), Cell::Text("x".to_owned()), Cell::Float(0.5)]).collect();
    let keys = Keys::Assigned(rows.len());
    let columns = columns(&rows);
    let chunk = Chunk { suid: Suid(SUID), version: 1, targets: to_table(), ordinals: Vec::new(), keys, columns };
    bench.apply(vec![Operation::Write(chunk)]);
}

/// Writes a new value of `c` to the rows with these keys.
fn update(bench: &mut TestVnode, keys: &[i64]) {
    let rows = vec![[Cell::Absent, Cell::Absent, Cell::Float(2.0)]; keys.len()];
    bench.apply(vec![chunk(SUID, to_table(), Vec::new(), keys.to_vec(), &rows)]);
}

fn delete(bench: &mut TestVnode, keys: &[i64]) -> u64 {
    let found = bench.vnode().resolve_keys(Suid(SUID), &[Name::from("t")], &[], keys).expect("resolved");
    let counted = found.counted;
    bench.apply(vec![Operation::DeleteKeys {
        suid: Suid(SUID),
        sids: found.sids,
        keys: found.keys,
        counted,
        second_keys: Vec::new(),
    }]);
    counted
}

#[test]
fn deleted_rows_are_detected_in_memtables_and_runs() {
    let mut bench = TestVnode::new(StorageEnv::in_memory(), Path::new("/memory/vnode"));
    let exist = |bench: &TestVnode, keys: &[i64]| bench.vnode().rows_exist(Suid(SUID), keys).expect("found");
    assert!(!bench.vnode().assigns_row_ids(Suid(SUID)));
    insert(&mut bench, 1000);
    assert!(bench.vnode().assigns_row_ids(Suid(SUID)));
    for round in 0..3_i64 {
        let first = 1 + 300 * round;
        update(&mut bench, &[first, first + 200]);
        assert_eq!(delete(&mut bench, &[first + 100, first, first + 100]), 2);
        assert_eq!(delete(&mut bench, &[first, first + 1]), 1, "one of them was gone");
        let asked = [first + 200, first, 1001, first + 2, first + 1, 0, first + 200];
        assert_eq!(exist(&bench, &asked), [true, false, false, true, false, false, true], "{round}");
        match round {
            0 => drop(bench.vnode().flush().expect("flushed")),
            1 => bench.vnode().compact().expect("merged"),
            _ => bench.reopen(),
        }
        assert_eq!(exist(&bench, &asked), [true, false, false, true, false, false, true], "{round}");
    }
    bench.apply(vec![Operation::DeleteRange { suid: Suid(SUID), sids: None, range: TimeRange::ALL, counted: 0 }]);
    assert_eq!(exist(&bench, &[500, 600]), [false, false]);
}

#[test]
fn update_after_delete_leaves_torn_row() {
    let strict =
        |columns: Vec<Column>| columns.into_iter().map(|column| Column { nullable: column.name != "a", ..column });
    let relation = relation(SUID, RelationKind::Plain).as_ref().clone();
    let relation = Arc::new(Relation { columns: strict(relation.columns.clone()).collect(), ..relation });
    assert_eq!(relation.columns[0].id, ColumnId(1));
    let mut bench = TestVnode::new(StorageEnv::in_memory(), Path::new("/memory/vnode"));
    insert(&mut bench, 500);
    update(&mut bench, &[3, 4, 499]);
    let torn = |bench: &TestVnode| bench.vnode().torn_rows(&relation).expect("read");
    assert!(torn(&bench).is_empty(), "these rows are whole");
    delete(&mut bench, &[4, 7, 499]);
    update(&mut bench, &[4, 5, 499]);
    assert_eq!(torn(&bench), [4, 499]);
    bench.vnode().flush().expect("flushed");
    assert_eq!(torn(&bench), [4, 499]);
    // Compaction turns the absent cell into a NULL.
    bench.vnode().compact().expect("merged");
    assert_eq!(torn(&bench), [4, 499]);
    delete(&mut bench, &[4, 499]);
    assert!(torn(&bench).is_empty());
}

/// Uncommitted deletes must be indexed by row, because there may be one for every row, and each scanned row is checked
/// against them.
#[test]
fn uncommitted_deletes_are_indexed_by_row() {
    let mut bench = TestVnode::new(StorageEnv::in_memory(), Path::new("/memory/vnode"));
    insert(&mut bench, 10);
    let suid = Suid(SUID);
    let names = vec!["t".to_owned()];
    let held = [Arc::new(Change::DeleteKeys {
        suid,
        ordinals: vec![0; 3],
        names,
        keys: vec![3, 1, 7],
        second_keys: Vec::new(),
    })];
    let vnode = bench.vnode();
    let table = vnode.inner.read().state.by_name("t").map(|table| table.sid);
    let overlaid = overlay::build(&vnode.view(suid), &held.into_iter().collect(), &[table], &|_| true);
    let deleted = overlaid.tombstones.list_from(None, 0).map(|tombstone| tombstone.unwrap().range);
    assert_eq!(deleted.collect::<Vec<_>>(), [1, 3, 7].map(|key| TimeRange { min: key, max: key }));
    assert_eq!(overlaid.tombstones.count_resident(), 0, "they are not kept as ranges");
}
