//! Tests the ids that the rows of a hypertable get, and the chunks that scans skip. The column `a` is the time.

use std::path::Path;
use std::sync::Arc;

use model::chunk::{ChunkLayout, LAST_CHUNK, chunk_ids, chunk_of};
use model::command::{Chunk, Operation, Target};
use model::scan::{ColumnFilter, Order, RowsRequest, ScanRequest};
use model::schema::RelationKind;
use model::write::Keys;
use model::{ColumnId, Suid, TimeRange};

use crate::vnode::StorageEnv;
use crate::vnode::tests::{Cell, TestVnode, chunk, columns, creation, relation, request};

const SUID: Suid = Suid(5);

fn open_vnode() -> TestVnode {
    TestVnode::new(StorageEnv::in_memory(), Path::new("/memory/vnode"))
}

fn to_table() -> Vec<Target> {
    vec![Target::Create(creation("t", 0).into())]
}

/// Inserts rows into windows of length 10, which get chunks of eight rows from their third row on.
fn insert(vnode: &mut TestVnode, times: impl IntoIterator<Item = i32>) {
    let rows: Vec<_> =
        times.into_iter().map(|time| [Cell::Int(time), Cell::Text((time % 2).to_string()), Cell::Float(0.5)]).collect();
    let time = ColumnId(1);
    let segments = vec![ColumnId(2)];
    let layout =
        ChunkLayout { suid: SUID, time, width: Some(10), segments, number_bits: 3, rows_min: 3, uses_chunk_zero: true };
    let keys = Keys::Assigned(rows.len());
    let columns = columns(&rows);
    let rows = Chunk { suid: SUID, version: 1, targets: to_table(), ordinals: Vec::new(), keys, columns };
    vnode.apply(vec![Operation::Layout(layout), Operation::Write(rows)]);
}

fn read_rows(vnode: &TestVnode, times: TimeRange) -> Vec<Vec<String>> {
    let conditions = vec![ColumnFilter::within(ColumnId(1), times)];
    let mut rows = RowsRequest { conditions, ..request(&relation(SUID.0, RelationKind::Plain), Order::SeriesTime) };
    let all = vnode.scan(ScanRequest::Rows(rows.clone()));
    // Without their ids, the rows of a block get invented keys.
    rows.output.remove(1);
    assert_eq!(vnode.scan_with_pauses(ScanRequest::Rows(rows)).len(), all.len());
    all
}

fn list_chunks_of_rows(vnode: &TestVnode) -> Vec<u32> {
    read_rows(vnode, TimeRange::ALL).iter().map(|row| chunk_of(row[1].parse().unwrap())).collect()
}

#[test]
fn ids_do_not_depend_on_flushes_restarts_or_snapshots() {
    let mut steady = open_vnode();
    let mut disturbed = open_vnode();
    for step in 0..24 {
        // More windows wait than are counted.
        let times = (0..150).map(|row| (step * 150 + row) * 7919 % 1300 * 10).chain([step, step * 3, 5]);
        insert(&mut steady, times.clone());
        insert(&mut disturbed, times);
        match step % 5 {
            0 | 3 => drop(disturbed.vnode().flush().unwrap()),
            1 => disturbed.reopen(),
            2 => disturbed.move_to_snapshot(),
            _ => disturbed.vnode().compact().unwrap(),
        }
    }
    assert_eq!(read_rows(&steady, TimeRange::ALL), read_rows(&disturbed, TimeRange::ALL));
    let chunks = list_chunks_of_rows(&steady);
    assert_eq!(chunks.len(), 24 * 153);
    assert!((5..100).contains(chunks.last().unwrap()), "the evicted windows get no chunks");
}

#[test]
fn a_deleted_chunk_frees_its_runs_but_not_its_number() {
    let mut vnode = open_vnode();
    insert(&mut vnode, [1, 2, 3]);
    vnode.vnode().flush().unwrap();
    vnode.reopen();
    assert!(vnode.vnode().assigns_row_ids(SUID), "although chunk 0 is empty");
    vnode.apply(vec![Operation::DeleteRange { suid: SUID, sids: None, range: chunk_ids(1), counted: 0 }]);
    vnode.vnode().flush().unwrap();
    vnode.vnode().run_due_compactions().unwrap();
    assert_eq!(vnode.vnode().view(SUID).runs.iter().count(), 0);
    insert(&mut vnode, [1, 2]);
    insert(&mut vnode, [3]);
    assert_eq!(list_chunks_of_rows(&vnode), [0, 0, 2]);
}

#[test]
fn an_entry_that_runs_out_of_ids_changes_nothing() {
    let mut vnode = open_vnode();
    insert(&mut vnode, [1]);
    {
        let state = &mut vnode.vnode().inner.write().state;
        Arc::make_mut(state.chunks.get_mut(&SUID).unwrap()).last_number = LAST_CHUNK - 1;
        state.row_ids.insert(SUID, chunk_ids(0).max);
    }
    insert(&mut vnode, 0..9);
    insert(&mut vnode, [20, 30]);
    assert_eq!(list_chunks_of_rows(&vnode), [0]);
    insert(&mut vnode, [2, 3, 20]);
    assert_eq!(list_chunks_of_rows(&vnode), [0, 0, LAST_CHUNK, LAST_CHUNK]);
}

#[test]
fn scans_skip_chunks_unless_an_update_has_moved_a_time_into_range() {
    let mut vnode = open_vnode();
    let recent = TimeRange { min: 398, max: 999 };
    insert(&mut vnode, 0..400);
    vnode.vnode().flush().unwrap();
    vnode.reopen();
    assert_eq!(read_rows(&vnode, recent).len(), 2);
    let few_headers = vnode.env.header_bytes();
    let id = read_rows(&vnode, TimeRange::ALL)[0][1].parse().unwrap();
    assert!(few_headers * 20 < vnode.env.header_bytes());
    vnode.apply(vec![chunk(SUID.0, to_table(), Vec::new(), vec![id], &[[Cell::Int(500), Cell::Absent, Cell::Absent]])]);
    for _ in 0..2 {
        let moved = &read_rows(&vnode, recent)[0];
        assert_eq!([&moved[2], &moved[4]], ["500", "0.5"]);
        assert_eq!(read_rows(&vnode, TimeRange { min: 0, max: 9 }).len(), 9);
        vnode.vnode().flush().unwrap();
    }
}
