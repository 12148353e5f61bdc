//! Tests that an UPDATE of a plain table does not recreate concurrently deleted rows.

use std::sync::Arc;

use ::tests::wait_until;
use arrow::array::{Float64Array, Int32Array};
use futures::TryStreamExt;
use futures::future::join_all;
use model::command::{ApplyOutcome, Chunk, Operation, Stamp, Target};
use model::options::DatabaseOptions;
use model::schema::{Column, Relation};
use model::write::{Change, Keys, RowBatch, TableRef, Tables, WriteColumn};
use model::{DataPlane, DataType, TimeRange};

use super::dnode::{create_database, create_not_null_table, scan, settings, start, stop, write};
use crate::Node;
use crate::raft::types::ApplyResult;

/// The number of rows in the table in each round.
const ROWS: i64 = 200;

fn batch(relation: &Relation, keys: Keys, columns: Vec<WriteColumn>) -> Change {
    let tables = vec![TableRef { name: relation.name.as_str().into(), create: None }];
    Change::Rows(RowBatch {
        suid: relation.suid,
        version: relation.version,
        tables,
        ordinals: Vec::new(),
        keys,
        columns,
    })
}

pub(super) fn insert(relation: &Relation) -> Change {
    let key = Int32Array::from_iter_values(0..ROWS as i32);
    let value = Float64Array::from(vec![0.0; ROWS as usize]);
    let column =
        |column: &Column, values| WriteColumn { id: column.id, data_type: column.data_type, values, absent: None };
    let columns = vec![column(&relation.columns[0], Arc::new(key)), column(&relation.columns[1], Arc::new(value))];
    batch(relation, Keys::Assigned(ROWS as usize), columns)
}

fn update(relation: &Relation, keys: Vec<i64>) -> Change {
    let values = Arc::new(Float64Array::from(vec![1.0; keys.len()]));
    let column = &relation.columns[1];
    let column = WriteColumn { id: column.id, data_type: column.data_type, values, absent: None };
    batch(relation, Keys::Given(keys), vec![column])
}

async fn count(plane: &dyn DataPlane, relation: &Arc<Relation>) -> i64 {
    let catalog = plane.catalog();
    let (database, _) = catalog.relation(relation.suid).expect("there");
    let batches = scan(plane, relation, catalog.vgroup_of(database, &relation.name).id).await;
    batches.try_fold(0, |rows, batch| async move { Ok(rows + batch.num_rows() as i64) }).await.expect("reads")
}

fn delete(relation: &Relation, keys: Vec<i64>) -> Change {
    let suid = relation.suid;
    let names = vec![relation.name.clone()];
    Change::DeleteKeys { suid, ordinals: vec![0; keys.len()], names, keys, second_keys: Vec::new() }
}

/// Writes new cells without checking that their rows exist, as leaders of older versions did.
async fn update_unchecked(node: &Arc<Node>, relation: &Relation, keys: Vec<i64>) {
    let catalog = node.catalog();
    let (database, _) = catalog.relation(relation.suid).expect("there");
    let vgroup = catalog.vgroup_of(database, &relation.name);
    let replica = node.replica(vgroup.id).expect("here");
    let found = replica.shard.vnode().expect("open").lookup(std::slice::from_ref(&relation.name)).unwrap();
    let table = found[0].as_ref().expect("there");
    let column = &relation.columns[1];
    let chunk = Chunk {
        suid: relation.suid,
        version: relation.version,
        targets: vec![Target::Existing { uid: table.uid, sid: table.sid }],
        ordinals: Vec::new(),
        columns: vec![WriteColumn {
            id: column.id,
            data_type: DataType::Double,
            values: Arc::new(Float64Array::from(vec![9.0; keys.len()])),
            absent: None,
        }],
        keys: Keys::Given(keys),
    };
    let stamp = Stamp { hlc: replica.shard.hlc() + 1, ..Stamp::default() };
    let operations = vec![Operation::Write(chunk)];
    let entry = model::command::Entry { stamp, database: database.id, epoch: vgroup.epoch, operations };
    let pending = replica.group.propose(storage::entry::encode(&entry)).await.expect("proposed");
    let (_, answer) = pending.wait().await.expect("applied");
    assert!(matches!(answer, ApplyResult::Applied(ApplyOutcome::Done(_))), "{answer:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_update_does_not_resurrect_deleted_row() {
    let directory = tempfile::tempdir().expect("a directory");
    let settings = settings(directory.path());
    let node = start(&settings).await;
    let plane: Arc<dyn DataPlane> = node.plane();
    let database = create_database(&*plane, "d", DatabaseOptions::default()).await;
    let table = create_not_null_table(&*plane, database, "t").await;
    // Row ids start at 1 and are never reused.
    for round in 0..4 {
        write(&*plane, database, insert(&table)).await.expect("written");
        let first = 1 + round * ROWS;
        let whole = Change::DeleteRange {
            suid: table.suid,
            tables: Tables::Named(vec![table.name.clone()]),
            range: TimeRange::ALL,
        };
        let updates = (0..ROWS).map(|row| write(&*plane, database, update(&table, vec![first + row, first])));
        let deletes = (0..ROWS).map(|row| match (round, row) {
            (0, 100) => write(&*plane, database, whole.clone()),
            _ => write(&*plane, database, delete(&table, vec![first + row])),
        });
        let (updated, deleted) = futures::join!(join_all(updates), join_all(deletes));
        let refused: Vec<_> = updated.into_iter().chain(deleted).filter_map(Result::err).collect();
        assert!(refused.is_empty(), "{refused:?}");
        assert_eq!(count(&*plane, &table).await, 0, "round {round}");
    }
    write(&*plane, database, insert(&table)).await.expect("written");
    let first = 1 + 4 * ROWS;
    write(&*plane, database, delete(&table, vec![first, first + 1])).await.expect("deleted");
    let late = write(&*plane, database, update(&table, vec![first + 1, first + 2])).await.expect("one is there");
    assert_eq!(late.written, 1);

    // The rows that such UPDATEs left behind are removed after the next start.
    update_unchecked(&node, &table, vec![first, first + 1]).await;
    assert_eq!(count(&*plane, &table).await, ROWS);
    drop(plane);
    stop(node).await;
    let node = start(&crate::Settings { background_ms: 20, ..settings }).await;
    let plane = node.plane();
    wait_until("the rest is done", async || count(&*plane, &table).await == ROWS - 2).await;
    drop(plane);
    stop(node).await;
}
