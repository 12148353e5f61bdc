//! Tests a single dnode: cluster creation, DDL, writes, scans and restarts. Also has the helpers that other tests use.

use std::sync::Arc;
use std::time::Duration;

use ::tests::{eventually, wait_until};
use arrow::array::{Array, AsArray, Float64Array, Int64Array, RecordBatch};
use arrow::datatypes::{Float64Type, Int64Type, TimestampMillisecondType};
use futures::TryStreamExt;
use model::catalog::{CatalogChange, CatalogOutcome};
use model::options::DatabaseOptions;
use model::plane::{Command, Reply};
use model::scan::{Order, Output, RowStream, RowsRequest, ScanRequest, Series};
use model::schema::{Column, Relation, RelationKind, Table};
use model::write::{Change, Effect, Keys, NewTable, RowBatch, TableRef, Tables, WriteBatch, WriteColumn};
use model::{ColumnId, DataPlane, DataType, DatabaseId, Precision, SqlState, Suid, TimeRange, Value, VgroupId};
use storage::vnode::Vnode;

use crate::peers::local::LocalNetwork;
use crate::{Node, Settings, StartError, World};

/// The first timestamp of test rows. It is recent, so that KEEP does not delete them.
pub(super) const START: i64 = 1_767_225_600_000;
/// In a table with a composite key, the rows of such a period share a timestamp. The second key is the rest of the
/// time.
const SHARED_TIMESTAMP_MS: i64 = 300_000;

/// Starts a dnode once its data directory is free. A peer request in progress keeps a stopped dnode alive a little
/// longer.
pub(super) async fn start_when_released(world: &World, settings: &Settings) -> Result<Arc<Node>, StartError> {
    eventually(async || match Node::start(world.clone(), settings.clone()).await {
        Err(error @ StartError::InUse(_)) => Err(error.to_string()),
        started => Ok(started),
    })
    .await
}

pub(super) fn settings(directory: &std::path::Path) -> Settings {
    Settings { data_dir: directory.to_owned(), worker_threads: 1, ..Settings::default() }
}

pub(super) async fn start(settings: &Settings) -> Arc<Node> {
    let world = LocalNetwork::new().world(settings);
    Node::start(world, settings.clone()).await.expect("the dnode starts")
}

pub(super) async fn stop(node: Arc<Node>) {
    node.shutdown(Duration::from_secs(60)).await.expect("the dnode stops");
    drop(node);
}

fn column(name: &str, data_type: DataType) -> Column {
    Column::new(ColumnId(0), name, data_type)
}

pub(super) async fn create_database(plane: &dyn DataPlane, name: &str, options: DatabaseOptions) -> DatabaseId {
    let change = CatalogChange::CreateDatabase { name: name.to_owned(), options, if_not_exists: false };
    plane.change_catalog(change).await.expect("created");
    plane.catalog().database(name).expect("there").id
}

pub(super) async fn create(
    plane: &dyn DataPlane,
    database: DatabaseId,
    name: &str,
    kind: RelationKind,
) -> Arc<Relation> {
    let key = if kind == RelationKind::Plain { DataType::Int } else { DataType::Timestamp };
    create_with_keys(plane, database, name, kind, vec![column("ts", key)]).await
}

/// Creates a super table with a composite key, which [`rows`] and [`read`] treat like any other.
pub(super) async fn create_composite(plane: &dyn DataPlane, database: DatabaseId, name: &str) -> Arc<Relation> {
    let second_key = Column { id: ColumnId::SECOND_KEY, ..column("offset_ms", DataType::BigInt) };
    create_with_keys(plane, database, name, RelationKind::Super, vec![column("ts", DataType::Timestamp), second_key])
        .await
}

async fn create_with_keys(
    plane: &dyn DataPlane,
    database: DatabaseId,
    name: &str,
    kind: RelationKind,
    keys: Vec<Column>,
) -> Arc<Relation> {
    let tags = if kind == RelationKind::Super { vec![column("site", DataType::Varchar(16))] } else { Vec::new() };
    let change = CatalogChange::CreateRelation {
        database,
        name: name.to_owned(),
        kind,
        columns: keys.into_iter().chain([column("v", DataType::Double)]).collect(),
        tags,
        primary_key: Vec::new(),
        comment: None,
        if_not_exists: false,
    };
    let defined = plane.change_catalog(change).await.expect("created");
    let CatalogOutcome::Relation(suid) = defined else { panic!("{defined:?}") };
    relation(plane, suid)
}

/// Creates a plain table whose first column is NOT NULL.
pub(super) async fn create_not_null_table(plane: &dyn DataPlane, database: DatabaseId, name: &str) -> Arc<Relation> {
    let change = CatalogChange::CreateRelation {
        database,
        name: name.to_owned(),
        kind: RelationKind::Plain,
        columns: vec![Column { nullable: false, ..column("id", DataType::Int) }, column("v", DataType::Double)],
        tags: Vec::new(),
        primary_key: Vec::new(),
        comment: None,
        if_not_exists: false,
    };
    let CatalogOutcome::Relation(suid) = plane.change_catalog(change).await.expect("created") else {
        panic!("no relation")
    };
    relation(plane, suid)
}

fn relation(plane: &dyn DataPlane, suid: Suid) -> Arc<Relation> {
    plane.catalog().relation(suid).expect("there").1.clone()
}

/// Builds `rows` rows for each table, one second apart and with increasing values.
pub(super) fn rows(relation: &Relation, tables: &[&str], from: i64, rows: i64) -> Change {
    let count = tables.len() as i64 * rows;
    let table = |name: &&str| {
        let create =
            (relation.kind == RelationKind::Super).then(|| vec![(tag(relation), Value::Text((*name).to_owned()))]);
        TableRef { name: (*name).into(), create }
    };
    let mut times: Vec<i64> = (0..count).map(|row| START + (from + row / tables.len() as i64) * 1000).collect();
    let mut columns = Vec::new();
    if let Some(key) = relation.second_key() {
        let values = Arc::new(Int64Array::from_iter_values(times.iter().map(|time| time % SHARED_TIMESTAMP_MS)));
        columns.push(WriteColumn { id: key.id, data_type: key.data_type, values, absent: None });
        times.iter_mut().for_each(|time| *time -= *time % SHARED_TIMESTAMP_MS);
    }
    let values = Arc::new(Float64Array::from_iter_values((0..count).map(|row| (from * 100 + row) as f64)));
    columns.push(WriteColumn { id: value_column(relation), data_type: DataType::Double, values, absent: None });
    Change::Rows(RowBatch {
        suid: relation.suid,
        version: relation.version,
        tables: tables.iter().map(table).collect(),
        ordinals: (0..count).map(|row| (row % tables.len() as i64) as u32).collect(),
        keys: Keys::Given(times),
        columns,
    })
}

fn value_column(relation: &Relation) -> ColumnId {
    relation.columns[1 + usize::from(relation.second_key().is_some())].id
}

fn tag(relation: &Relation) -> ColumnId {
    relation.tags[0].id
}

pub(super) async fn write(plane: &dyn DataPlane, database: DatabaseId, change: Change) -> model::Result<Effect> {
    plane.write(WriteBatch { database, changes: vec![change] }).await?.total()
}

/// Builds a request that scans the table name, key and value of all rows.
pub(super) fn full_scan_request(relation: &Arc<Relation>) -> ScanRequest {
    let mut output = vec![Output::TableName, Output::Column(ColumnId::KEY), Output::Column(value_column(relation))];
    output.extend(relation.second_key().map(|key| Output::Column(key.id)));
    ScanRequest::Rows(RowsRequest {
        relation: relation.clone(),
        precision: Precision::Milli,
        output,
        series: Series::All,
        range: TimeRange::ALL,
        filters: Vec::new(),
        conditions: Vec::new(),
        order: Order::Any,
        limit: None,
        overlay: Vec::new(),
        cachemodel: model::options::CacheModel::None,
    })
}

/// Scans the table name, key and value of all rows of a relation in one vgroup.
pub(super) async fn scan(plane: &dyn DataPlane, relation: &Arc<Relation>, vgroup: VgroupId) -> RowStream {
    plane.scan(vgroup, full_scan_request(relation)).await.expect("scans")
}

/// Reads all rows of a relation as sorted (table, key, value) tuples.
pub(super) async fn read(plane: &dyn DataPlane, relation: &Arc<Relation>) -> Vec<(String, i64, f64)> {
    try_read(plane, relation).await.expect("reads")
}

/// Reads all rows like [`read`], but returns errors instead of panicking.
pub(super) async fn try_read(
    plane: &dyn DataPlane,
    relation: &Arc<Relation>,
) -> model::Result<Vec<(String, i64, f64)>> {
    let catalog = plane.catalog();
    let (database, _) = catalog.relation(relation.suid).expect("there");
    let mut found = Vec::new();
    for vgroup in &database.vgroups {
        let batches: Vec<RecordBatch> = plane.scan(*vgroup, full_scan_request(relation)).await?.try_collect().await?;
        found.extend(batches.iter().flat_map(tuples));
    }
    found.sort_by(|a, b| (&a.0, a.1).cmp(&(&b.0, b.1)));
    Ok(found)
}

/// Reads all rows like [`read`], but from a single vnode.
pub(super) fn read_vnode(vnode: &Vnode, relation: &Arc<Relation>) -> Result<Vec<(String, i64, f64)>, storage::Halt> {
    let batches = vnode.scan(full_scan_request(relation))?.collect::<Result<Vec<RecordBatch>, _>>()?;
    let mut found: Vec<_> = batches.iter().flat_map(tuples).collect();
    found.sort_by(|a, b| (&a.0, a.1).cmp(&(&b.0, b.1)));
    Ok(found)
}

pub(super) fn tuples(batch: &RecordBatch) -> Vec<(String, i64, f64)> {
    let names = batch.column(0).as_string::<i32>();
    let values = batch.column(2).as_primitive::<Float64Type>();
    let keys = batch.column(1).as_primitive::<TimestampMillisecondType>();
    let value = |row| if values.is_null(row) { f64::NAN } else { values.value(row) };
    let offsets = batch.columns().get(3).map(|second_keys| second_keys.as_primitive::<Int64Type>());
    let time = |row| keys.value(row) + offsets.map_or(0, |offsets| offsets.value(row));
    (0..batch.num_rows()).map(|row| (names.value(row).to_owned(), time(row), value(row))).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_dnode_keeps_everything_over_restarts() {
    let directory = tempfile::tempdir().expect("a directory");
    let settings = settings(directory.path());
    let node = start(&settings).await;
    let plane = node.plane();
    assert!(plane.catalog().database("postgres").is_some(), "a client of PostgreSQL expects it");
    let database = create_database(&*plane, "power", DatabaseOptions::default()).await;
    let meters = create(&*plane, database, "meters", RelationKind::Super).await;
    let effect = write(&*plane, database, rows(&meters, &["a", "b", "c", "d", "e"], 0, 10)).await.expect("written");
    assert_eq!(effect, Effect { written: 50, created: 5, ..Effect::default() });
    let before = read(&*plane, &meters).await;
    assert_eq!(before.len(), 50);

    let names = ["a", "meters", "nothing"].map(str::to_owned);
    let found = plane.lookup(database, &names).await.expect("looked up");
    assert!(matches!(&found[0], Some(Table::Child(child)) if child.tags == [Value::Text("a".to_owned())]));
    assert!(matches!(&found[1], Some(Table::Relation(relation)) if relation.suid == meters.suid));
    assert!(found[2].is_none());
    drop(plane);
    stop(node).await;

    // Restart after a clean shutdown, and then after a simulated crash without a flush or shutdown marker.
    let node = start(&settings).await;
    assert_eq!(read(&*node.plane(), &meters).await, before);
    write(&*node.plane(), database, rows(&meters, &["a", "f"], 100, 3)).await.expect("written");
    let more = read(&*node.plane(), &meters).await;
    assert_eq!(more.len(), 56);
    node.simulate_crash().await;
    drop(node);
    let node = start(&settings).await;
    assert_eq!(read(&*node.plane(), &meters).await, more);
    let status = eventually(async || {
        let Reply::Status(status) = node.plane().admin(Command::Status).await.expect("status") else { panic!() };
        assert_eq!(status.vnodes.len(), 3);
        let ready = status.vnodes.iter().all(|vnode| vnode.role == "leader" && vnode.restored);
        if ready { Ok(status) } else { Err(format!("not all vnodes are ready: {:?}", status.vnodes)) }
    })
    .await;
    assert_eq!(status.vnodes.iter().map(|vnode| vnode.tables).sum::<u64>(), 6);
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tables_are_created_and_dropped() {
    let directory = tempfile::tempdir().expect("a directory");
    let settings = settings(directory.path());
    let node = start(&settings).await;
    let plane = node.plane();
    let database = create_database(&*plane, "d", DatabaseOptions::default()).await;
    let normal = create(&*plane, database, "n", RelationKind::Normal).await;
    let meters = create(&*plane, database, "s", RelationKind::Super).await;
    write(&*plane, database, rows(&normal, &["n"], 0, 4)).await.expect("written");
    write(&*plane, database, rows(&meters, &["a", "b"], 0, 4)).await.expect("written");

    // All kinds of tables share one namespace.
    let refused = write(&*plane, database, rows(&meters, &["n"], 0, 1)).await.expect_err("n is a normal table");
    assert_eq!(refused.state(), SqlState::DuplicateTable);
    let again = CatalogChange::CreateRelation {
        database,
        name: "a".to_owned(),
        kind: RelationKind::Normal,
        columns: vec![column("ts", DataType::Timestamp), column("v", DataType::Double)],
        tags: Vec::new(),
        primary_key: Vec::new(),
        comment: None,
        if_not_exists: true,
    };
    assert_eq!(plane.change_catalog(again).await.expect_err("a is a child").state(), SqlState::DuplicateTable);
    let tables = vec![NewTable { name: "a".to_owned(), tags: Vec::new() }];
    let twice = Change::CreateTables { suid: meters.suid, tables, if_not_exists: false };
    assert_eq!(write(&*plane, database, twice).await.expect_err("is there").state(), SqlState::DuplicateTable);

    // Deletes count only the rows that existed.
    let range = TimeRange { min: START, max: START + 1000 };
    let delete = Change::DeleteRange { suid: meters.suid, tables: Tables::Named(vec!["a".to_owned()]), range };
    assert_eq!(write(&*plane, database, delete).await.expect("deleted").deleted, 2);
    let ordinals = vec![1, 1];
    let names = vec!["a".to_owned(), "b".to_owned()];
    let keys = vec![START, START + 5];
    let delete = Change::DeleteKeys { suid: meters.suid, ordinals, names, keys, second_keys: Vec::new() };
    assert_eq!(write(&*plane, database, delete).await.expect("deleted").deleted, 1);
    assert_eq!(read(&*plane, &meters).await.len(), 5);

    let drop_child = Change::DropTables { suid: meters.suid, names: vec!["a".to_owned()] };
    assert_eq!(write(&*plane, database, drop_child.clone()).await.expect("dropped").dropped, 1);
    assert_eq!(write(&*plane, database, drop_child).await.expect_err("gone").state(), SqlState::UndefinedTable);
    plane.change_catalog(CatalogChange::DropRelation { suid: meters.suid }).await.expect("dropped");
    let late = write(&*plane, database, rows(&meters, &["b"], 9, 1)).await.expect_err("the super table is gone");
    assert_eq!(late.state(), SqlState::UndefinedTable);
    assert!(plane.lookup(database, &["b".to_owned()]).await.expect("looked up")[0].is_none());

    // A dropped database leaves nothing behind.
    let vgroups = plane.catalog().database("d").expect("there").vgroups.clone();
    plane.change_catalog(CatalogChange::DropDatabase { database }).await.expect("dropped");
    for vgroup in vgroups {
        let path = settings.data_dir.join("vnode").join(vgroup.0.to_string());
        wait_until("the files are gone", async || !path.exists()).await;
    }
    let refused = write(&*plane, database, rows(&normal, &["n"], 0, 1)).await.expect_err("gone");
    assert_eq!(refused.state(), SqlState::InvalidCatalogName);
    drop(plane);
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_write_is_split_and_flushes_purge_log() {
    let directory = tempfile::tempdir().expect("a directory");
    let settings = Settings { flush_rows: 1000, ..settings(directory.path()) };
    let node = start(&settings).await;
    let plane = node.plane();
    let options = DatabaseOptions { vgroups: 1, ..DatabaseOptions::default() };
    let database = create_database(&*plane, "d", options).await;
    let meters = create(&*plane, database, "s", RelationKind::Super).await;
    let tables: Vec<String> = (0..50).map(|table| format!("t{table}")).collect();
    let tables: Vec<&str> = tables.iter().map(String::as_str).collect();
    // 20 MiB of keys, values and ordinals: four entries.
    let effect = write(&*plane, database, rows(&meters, &tables, 0, 20_000)).await.expect("written");
    assert_eq!((effect.written, effect.created), (1_000_000, 50));
    plane.admin(Command::Flush(database)).await.expect("flushed");
    let vgroup = plane.catalog().database("d").expect("there").vgroups[0];
    let replica = node.replica(vgroup).expect("here");
    wait_until("the log is purged", async || replica.group.last_purged().is_some()).await;
    assert_eq!(read(&*plane, &meters).await.len(), 1_000_000);
    drop(replica);
    drop(plane);
    stop(node).await;
    let node = start(&settings).await;
    assert_eq!(read(&*node.plane(), &meters).await.len(), 1_000_000);
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directory_is_locked_by_one_process() {
    let directory = tempfile::tempdir().expect("a directory");
    let settings = settings(directory.path());
    let node = start(&settings).await;
    let world = LocalNetwork::new().world(&settings);
    let second = Node::start(world, settings.clone()).await;
    assert!(matches!(second.err(), Some(crate::StartError::InUse(_))));
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operations_interrupted_by_crash_are_completed() {
    let directory = tempfile::tempdir().expect("a directory");
    let settings = Settings { background_ms: 20, ..settings(directory.path()) };
    let node = start(&settings).await;
    let plane = node.plane();
    let database = create_database(&*plane, "d", DatabaseOptions::default()).await;
    let meters = create(&*plane, database, "s", RelationKind::Super).await;
    write(&*plane, database, rows(&meters, &["a", "b", "c"], 0, 4)).await.expect("written");
    // The mnode drops the super table without notifying the vgroups.
    node.context
        .propose_change(CatalogChange::DropRelation { suid: meters.suid })
        .await
        .expect("led")
        .0
        .expect("dropped");
    drop(plane);
    node.simulate_crash().await;
    drop(node);

    let node = start(&settings).await;
    let plane = node.plane();
    let vgroups = plane.catalog().database("d").expect("there").vgroups.clone();
    let left = || {
        let replicas = vgroups.iter().filter_map(|vgroup| node.replica(*vgroup));
        replicas.filter_map(|replica| replica.shard.vnode().ok()).map(|vnode| vnode.relations().len()).sum::<usize>()
    };
    for vgroup in &vgroups {
        let replica = node.replica(*vgroup).expect("here");
        wait_until("the vnode is ready", async || replica.wait_term_ready().await.is_ok()).await;
    }
    wait_until("nothing is left", async || left() == 0).await;
    let again = create(&*plane, database, "s", RelationKind::Super).await;
    write(&*plane, database, rows(&again, &["a", "b", "c"], 0, 4)).await.expect("the names are free");

    // A replica that has halted is reopened.
    let halted = node.replica(vgroups[0]).expect("here");
    halted.group.stop().await;
    drop(halted);
    wait_until("the vnode runs again", async || {
        node.replica(vgroups[0]).is_some_and(|replica| replica.group.is_running())
    })
    .await;
    write(&*plane, database, rows(&again, &["a", "b", "c"], 4, 4)).await.expect("written");
    assert_eq!(read(&*plane, &again).await.len(), 24);
    drop(plane);
    stop(node).await;
}

/// The real disk, but with a simulated log that can be made to fail.
#[derive(Default)]
pub(super) struct FailingLog(pub(super) storage::files::SimulatedFiles);

impl crate::world::Disk for FailingLog {
    fn open_directory(&self, directory: &std::path::Path) -> std::io::Result<Arc<dyn storage::files::LogFiles>> {
        if directory.ends_with("wal") {
            return Ok(Arc::new(self.0.clone()));
        }
        crate::world::RealDisk.open_directory(directory)
    }

    fn create_storage_env(&self, settings: &Settings) -> Result<Arc<storage::vnode::StorageEnv>, storage::Halt> {
        crate::world::RealDisk.create_storage_env(settings)
    }

    fn boot_id(&self) -> Result<String, storage::Halt> {
        crate::world::RealDisk.boot_id()
    }

    fn free_bytes(&self, directory: &std::path::Path) -> std::io::Result<u64> {
        crate::world::RealDisk.free_bytes(directory)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_write_outcome_is_40003_and_later_writes_are_rejected() {
    let directory = tempfile::tempdir().expect("a directory");
    let settings = Settings { leader_wait_ms: 5_000, ..settings(directory.path()) };
    let disk = Arc::new(FailingLog::default());
    let world = World { disk: disk.clone(), ..LocalNetwork::new().world(&settings) };
    let node = Node::start(world.clone(), settings.clone()).await.expect("starts");
    let plane = node.plane();
    let options = DatabaseOptions { vgroups: 1, ..DatabaseOptions::default() };
    let database = create_database(&*plane, "d", options).await;
    let meters = create(&*plane, database, "s", RelationKind::Super).await;
    write(&*plane, database, rows(&meters, &["a"], 0, 3)).await.expect("written");
    disk.0.fail_write_after(0);
    let lost = write(&*plane, database, rows(&meters, &["a"], 3, 3)).await.expect_err("the disk is broken");
    assert_eq!(lost.state(), SqlState::StatementCompletionUnknown);
    let refused = write(&*plane, database, rows(&meters, &["a"], 6, 3)).await.expect_err("the replica has stopped");
    assert_eq!(refused.state(), SqlState::CannotConnectNow);
    assert!(node.wait_until_failed().await.starts_with("the WAL has failed"));
    drop(plane);
    node.simulate_crash().await;
    drop(node);
    disk.0.crash_process();
    disk.0.heal();
    let node = Node::start(world, settings).await.expect("starts again");
    assert_eq!(read(&*node.plane(), &meters).await.len(), 3, "what was acknowledged is there");
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flush_waits_for_a_vnode_that_is_being_replaced() {
    let directory = tempfile::tempdir().expect("a directory");
    let node = start(&settings(directory.path())).await;
    let plane = node.plane();
    let database = create_database(&*plane, "d", DatabaseOptions { vgroups: 1, ..DatabaseOptions::default() }).await;
    let meters = create(&*plane, database, "s", RelationKind::Super).await;
    write(&*plane, database, rows(&meters, &["a"], 0, 10)).await.expect("written");
    plane.admin(Command::Flush(database)).await.expect("flushed");
    let shard = Arc::clone(&node.replica(plane.catalog().databases["d"].vgroups[0]).expect("open").shard);
    // Holding the vnode blocks the snapshot installation, as a scan would.
    let old = shard.vnode().expect("open");
    let snapshot = directory.path().join("snapshot");
    old.checkpoint(&snapshot).expect("made");
    let replaced = Arc::clone(&shard);
    let installed = tokio::spawn(replaced.install(Arc::new(crate::raft::snapshot_inbox::TemporaryDirectory(snapshot))));
    while shard.vnode().is_ok() {
        tokio::task::yield_now().await;
    }
    let (flushed, ()) = tokio::join!(biased; plane.admin(Command::Flush(database)), async { drop(old) });
    flushed.expect("flushed");
    installed.await.expect("ran").expect("installed");
    assert_eq!(read(&*plane, &meters).await.len(), 10);
    drop((plane, shard));
    stop(node).await;
}

/// Shortcuts to the state that most tests inspect.
impl Node {
    pub(super) fn catalog(&self) -> Arc<model::Catalog> {
        self.context.catalog()
    }

    pub(super) fn dnode(&self) -> model::DnodeId {
        self.context.dnode()
    }

    pub(super) fn mnode(&self) -> &crate::raft::group::Group {
        self.context.mnode()
    }

    pub(super) fn replica(&self, vgroup: model::VgroupId) -> Option<Arc<crate::vgroup::Replica>> {
        self.vnodes.replica(vgroup)
    }
}
