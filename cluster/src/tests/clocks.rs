//! Tests retention with clocks that are wrong by more than KEEP. A wrong clock deletes nothing, and expired data is
//! deleted on all replicas.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Instant;

use ::tests::wait_until;
use model::catalog::CatalogChange;
use model::catalog::presets::{Lifetime, PresetChange, PresetOwner, Ttl};
use model::options::DatabaseOptions;
use model::plane::Command;
use model::recovery::backup::{BackupCommand, RestoreCommand};
use model::schema::{Relation, RelationKind};
use model::time::DAY_MS;
use model::write::{Change, WriteBatch};
use model::{DataPlane, DatabaseId, DnodeId, SqlState};

use super::dnode::{START, create, create_database, read, read_vnode, rows, settings, stop, write};
use crate::peers::local::LocalNetwork;
use crate::peers::{Maintenance, Request};
use crate::world::Clock;
use crate::{Node, Settings, World};

/// The correct and the wrong clock reading, in days after the rows were written. KEEP is ten days.
const CORRECT_DAY: i64 = 2;
const WRONG_DAY: i64 = 32;

/// A clock that can be set to a number of days after the rows were written.
struct TestClock {
    days: AtomicI64,
    started_at: Instant,
}

impl TestClock {
    fn new() -> Arc<Self> {
        Arc::new(Self { days: AtomicI64::new(CORRECT_DAY), started_at: Instant::now() })
    }

    fn set(&self, days: i64) {
        self.days.store(days, Ordering::Relaxed);
    }
}

impl Clock for TestClock {
    fn now_ms(&self) -> i64 {
        START + self.days.load(Ordering::Relaxed) * DAY_MS + self.started_at.elapsed().as_millis() as i64
    }
}

async fn start(network: &LocalNetwork, settings: Settings, watch: &Arc<TestClock>) -> Arc<Node> {
    let world = World { clock: watch.clone(), ..network.world(&settings) };
    Node::start(world, settings).await.expect("starts")
}

/// Returns the settings of dnode `number`. Dnode 1 creates the cluster.
fn dnode_settings(directory: &Path, number: usize) -> Settings {
    let first_ep = if number == 1 { String::new() } else { "d1:6030".to_owned() };
    let config = settings(&directory.join(number.to_string()));
    Settings { endpoint: format!("d{number}:6030"), first_ep, background_ms: 20, ..config }
}

/// Returns the settings of a dnode that accepts a jump of most clocks at once.
fn trusting_settings(directory: &Path, number: usize) -> Settings {
    Settings { clock_proven_s: 0, ..dnode_settings(directory, number) }
}

/// Creates a database with flushed rows.
async fn create_filled_database(plane: &dyn DataPlane, replica: u8) -> (DatabaseId, Arc<Relation>) {
    let keep_minutes = [10 * 24 * 60; 3];
    let options =
        DatabaseOptions { replica, vgroups: 1, duration_minutes: 24 * 60, keep_minutes, ..DatabaseOptions::default() };
    let database = create_database(plane, "d", options).await;
    let meters = create(plane, database, "s", RelationKind::Super).await;
    write(plane, database, rows(&meters, &["a", "b"], 0, 50)).await.expect("written");
    plane.admin(Command::Flush(database)).await.expect("flushed");
    (database, meters)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_with_clock_ahead_deletes_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    let watch = TestClock::new();
    let config = dnode_settings(directory.path(), 1);
    let node = start(&LocalNetwork::new(), config.clone(), &watch).await;
    let (database, meters) = create_filled_database(&*node.plane(), 1).await;
    stop(node).await;

    watch.set(WRONG_DAY);
    let node = start(&LocalNetwork::new(), config.clone(), &watch).await;
    assert!(node.plane().clock_lead_ms() > 29 * DAY_MS, "what is read is as before");
    assert_eq!(read(&*node.plane(), &meters).await.len(), 100);
    let refused = node.plane().admin(Command::Trim(database)).await.expect_err("in doubt");
    assert_eq!(refused.state(), SqlState::ObjectNotInPrerequisiteState, "{refused}");
    assert_eq!(read(&*node.plane(), &meters).await.len(), 100);
    wait_until("an alert is raised", async || !node.status.alerts().is_empty()).await;
    let message = node.status.alerts().remove(0).message;
    assert!(message.starts_with("the clock of dnode 1 is 30 days ahead of the expected time"), "{message}");
    stop(node).await;

    // The clock has now run without jumps for long enough.
    let proven = Settings { clock_proven_s: 0, ..config };
    let node = start(&LocalNetwork::new(), proven, &watch).await;
    let vgroup = node.catalog().database("d").expect("there").vgroups[0];
    let vnode = node.replica(vgroup).expect("here").shard.vnode().expect("open");
    wait_until("the rows are erased", async || read_vnode(&vnode, &meters).expect("reads").is_empty()).await;
    drop(vnode);
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_expire_same_rows_when_majority_of_clocks_agree() {
    let directory = tempfile::tempdir().expect("a directory");
    let network = LocalNetwork::new();
    let watches = [TestClock::new(), TestClock::new(), TestClock::new()];
    let mut nodes = Vec::new();
    for (at, watch) in watches.iter().enumerate() {
        nodes.push(start(&network, trusting_settings(directory.path(), at + 1), watch).await);
    }
    let plane = nodes[0].plane();
    let (database, meters) = create_filled_database(&*plane, 3).await;
    let vgroup = plane.catalog().database("d").expect("there").vgroups[0];
    let left = |node: &Arc<Node>| {
        let vnode = node.replica(vgroup).and_then(|replica| replica.shard.vnode().ok());
        vnode.and_then(|vnode| read_vnode(&vnode, &meters).ok()).map_or(0, |rows| rows.len())
    };
    wait_until("all have the rows", async || nodes.iter().all(|node| left(node) == 100)).await;

    watches[0].set(WRONG_DAY);
    wait_until("it knows that its clock is ahead", async || nodes[0].clock.ahead_ms() > 29 * DAY_MS).await;
    plane.admin(Command::Trim(database)).await.expect("trimmed");
    assert_eq!(nodes.iter().map(left).collect::<Vec<_>>(), [100; 3]);
    wait_until("the others say so", async || {
        nodes[1].status.alerts().iter().any(|alert| alert.message.contains("dnode 1 is 30 days ahead"))
    })
    .await;

    watches[1].set(WRONG_DAY);
    wait_until("the third one is the odd one", async || {
        nodes[0].clock.ahead_ms() == 0 && nodes[1].clock.ahead_ms() == 0 && nodes[2].clock.ahead_ms() < -29 * DAY_MS
    })
    .await;
    plane.admin(Command::Trim(database)).await.expect("trimmed");
    wait_until("all have erased the rows", async || nodes.iter().all(|node| left(node) == 0)).await;
    drop(plane);
    for node in nodes {
        stop(node).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dnode_takes_over_a_time_that_another_has_accepted() {
    let directory = tempfile::tempdir().expect("a directory");
    let network = LocalNetwork::new();
    let watch = TestClock::new();
    let first = start(&network, trusting_settings(directory.path(), 1), &watch).await;
    let second = start(&network, dnode_settings(directory.path(), 2), &watch).await;
    wait_until("the level has risen", async || second.catalog().is_converted() && second.clock.agreed_ms().is_some())
        .await;
    watch.set(WRONG_DAY);
    wait_until("the second dnode has the new time", async || second.clock.ahead_ms() == 0).await;
    assert_eq!(second.clock.stable_time_ms(), None, "it deletes nothing yet");
    futures::future::join_all([first, second].map(stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trim_finds_the_next_leader() {
    let directory = tempfile::tempdir().expect("a directory");
    let network = LocalNetwork::new();
    let watch = TestClock::new();
    let mut nodes = Vec::new();
    for number in 1..=3 {
        nodes.push(start(&network, trusting_settings(directory.path(), number), &watch).await);
    }
    let (_, meters) = create_filled_database(&*nodes[0].plane(), 3).await;
    let vgroup = nodes[0].catalog().databases["d"].vgroups[0];
    let group = |node: &Node| node.replica(vgroup).map(|replica| Arc::clone(&replica.group));
    wait_until("all know a leader", async || {
        nodes.iter().all(|node| group(node).is_some_and(|group| group.leader().is_some()))
    })
    .await;
    watch.set(WRONG_DAY);
    let leader = nodes.iter().position(|node| group(node).is_some_and(|group| group.is_leader()));
    stop(nodes.remove(leader.unwrap_or(0))).await;
    wait_until("both take the time for right", async || nodes.iter().all(|node| node.clock.ahead_ms() == 0)).await;

    let follower = nodes.iter().find(|node| group(node).is_some_and(|group| !group.is_leader())).expect("one of two");
    follower.maintenance.maintain(vgroup, Maintenance::Trim).await.expect("trimmed");
    assert_eq!(read(&*follower.plane(), &meters).await.len(), 0);
    futures::future::join_all(nodes.into_iter().map(stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trim_is_not_reported_done_for_unreachable_dnode() {
    let directory = tempfile::tempdir().expect("a directory");
    let node = start(&LocalNetwork::new(), dnode_settings(directory.path(), 1), &TestClock::new()).await;
    create_filled_database(&*node.plane(), 1).await;
    let catalog = node.catalog();
    let request = Request::Maintain { vgroup: catalog.databases["d"].vgroups[0], work: Maintenance::Trim };
    let refused = node.context.request_maintenance(&catalog, DnodeId(2), request).await.expect_err("nobody was asked");
    assert_eq!(refused.state(), SqlState::CannotConnectNow);
    stop(node).await;
}

/// Timestamps must increase in log order, or the state as of a given time would not be well defined.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timestamps_increase_after_clean_restart_with_clock_set_back() {
    let directory = tempfile::tempdir().expect("a directory");
    let watch = TestClock::new();
    let config = dnode_settings(directory.path(), 1);
    let node = start(&LocalNetwork::new(), config.clone(), &watch).await;
    create_filled_database(&*node.plane(), 1).await;
    let vgroup = node.catalog().databases.values().next().expect("there").vgroups[0];
    let stamp = |node: &Node| node.replica(vgroup).expect("it is open").shard.hlc();
    let before = stamp(&node);
    assert!(before > 0);
    stop(node).await;
    watch.set(0);
    let node = start(&LocalNetwork::new(), config, &watch).await;
    wait_until("the vnode is open", async || node.replica(vgroup).is_some()).await;
    assert!(stamp(&node) >= before, "{} is not above {before}", stamp(&node));
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archive_gets_daily_base_backup_and_automatic_retention_spares_restored_rows() {
    let directory = tempfile::tempdir().expect("a directory");
    let watch = TestClock::new();
    let config = Settings { backup_dir: directory.path().join("store"), ..dnode_settings(directory.path(), 1) };
    let url = format!("file://{}", config.backup_dir.display());
    let node = start(&LocalNetwork::new(), config, &watch).await;
    let (database, _) = create_filled_database(&*node.plane(), 1).await;
    let archive =
        |url| node.jobs.execute_backup_command(BackupCommand::Archive { database, url: Some(url), interval_s: None });
    archive(url).await.expect("begun");
    let bases = || node.catalog().recovery.archives[&database].bases_ms;
    wait_until("the archive has a base", async || bases().is_some()).await;
    watch.set(CORRECT_DAY + 1);
    wait_until("it has one of a day later", async || bases().is_some_and(|(first, newest)| newest - first >= DAY_MS))
        .await;
    archive(String::new()).await.expect("ended");
    let floor = node.replica(node.catalog().databases["d"].vgroups[0]).expect("it is open").shard.reader_watermark();
    wait_until("the log is let go", async || floor.load(Ordering::Acquire) == u64::MAX).await;

    watch.set(WRONG_DAY);
    let mut order = RestoreCommand { database: Some(("d".to_owned(), "e".to_owned())), ..RestoreCommand::default() };
    let refused = node
        .jobs
        .execute_backup_command(BackupCommand::Restore(order.clone()))
        .await
        .expect_err("its rows are too old");
    assert!(refused.fields().hint.as_ref().is_some_and(|hint| hint.contains("KEEP = 34d")), "{refused:?}");
    order.options.keep_minutes = Some([34 * 24 * 60; 3]);
    node.jobs.execute_backup_command(BackupCommand::Restore(order)).await.expect("restored");
    assert_eq!(read(&*node.plane(), &node.catalog().databases["e"].relations["s"]).await.len(), 100);
    stop(node).await;
}

/// Gives the child table `a` and the normal table `n` a TTL of three days, and the super table of `c` a KEEP of four
/// days.
async fn set_lifetimes(plane: &dyn DataPlane, database: DatabaseId, meters: &Relation) -> Arc<Relation> {
    let ttl = Ttl::new(3, START + CORRECT_DAY * DAY_MS).expect("some days");
    let change = Change::SetTags { suid: meters.suid, name: "a".to_owned(), values: vec![(Ttl::TAG, ttl.value())] };
    plane.write(WriteBatch { database, changes: vec![change] }).await.and_then(|all| all.total()).expect("set");
    let normal = create(plane, database, "n", RelationKind::Normal).await;
    let short = create(plane, database, "short", RelationKind::Super).await;
    write(plane, database, rows(&short, &["c"], 0, 50)).await.expect("written");
    plane.admin(Command::Flush(database)).await.expect("flushed");
    for (suid, lifetime) in [(normal.suid, Lifetime::Ttl(ttl)), (short.suid, Lifetime::KeepMinutes(4 * 1440))] {
        plane.change_catalog(CatalogChange::Preset(PresetChange::Lifetime(suid, Some(lifetime)))).await.expect("set");
    }
    short
}

/// Returns the names of the tables that still exist.
async fn existing_tables(plane: &dyn DataPlane, database: DatabaseId) -> String {
    plane.refresh().await.expect("a leader");
    let names = ["a", "b", "c", "n"].map(str::to_owned);
    let found = plane.lookup(database, &names).await.expect("looked up");
    names.into_iter().zip(found).filter_map(|(name, table)| table.and(Some(name))).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lifetimes_expire_by_majority_of_clocks() {
    let directory = tempfile::tempdir().expect("a directory");
    let network = LocalNetwork::new();
    let mut nodes = Vec::new();
    let watches = [(); 3].map(|()| TestClock::new());
    for (number, watch) in (1..).zip(&watches) {
        nodes.push(start(&network, trusting_settings(directory.path(), number), watch).await);
    }
    let plane = nodes[0].plane();
    let (database, meters) = create_filled_database(&*plane, 3).await;
    let short = set_lifetimes(&*plane, database, &meters).await;
    let vgroup = plane.catalog().databases["d"].vgroups[0];
    let leads = |node: &Arc<Node>| node.replica(vgroup).is_some_and(|replica| replica.group.leading_term().is_some());
    let leader = nodes.iter().position(leads).unwrap_or(0);

    watches[leader].set(7);
    wait_until("the leader knows that its clock is ahead", async || nodes[leader].clock.ahead_ms() > 4 * DAY_MS).await;
    plane.admin(Command::Trim(database)).await.expect("trimmed");
    assert_eq!((&*existing_tables(&*plane, database).await, read(&*plane, &short).await.len()), ("abcn", 50));

    watches.iter().for_each(|watch| watch.set(7));
    wait_until("all clocks agree", async || nodes.iter().all(|node| node.clock.ahead_ms() == 0)).await;
    plane.admin(Command::Trim(database)).await.expect("trimmed");
    assert_eq!((&*existing_tables(&*plane, database).await, read(&*plane, &short).await.len()), ("bc", 0));
    assert_eq!(read(&*plane, &meters).await.len(), 50, "another super table keeps its rows");
    assert_eq!(plane.catalog().presets.databases[&database].lifetimes.len(), 1);
    drop(plane);
    futures::future::join_all(nodes.into_iter().map(stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lifetimes_expire_automatically_but_spare_restored_data_for_a_day() {
    let directory = tempfile::tempdir().expect("a directory");
    let watch = TestClock::new();
    let config = Settings {
        backup_dir: directory.path().join("store"),
        clock_proven_s: 0,
        ..dnode_settings(directory.path(), 1)
    };
    let node = start(&LocalNetwork::new(), config, &watch).await;
    let plane = node.plane();
    let (database, meters) = create_filled_database(&*plane, 1).await;
    set_lifetimes(&*plane, database, &meters).await;
    let set = PresetChange::Set(PresetOwner::Database("d".to_owned()), "dialect".to_owned(), "tdengine".to_owned());
    plane.change_catalog(CatalogChange::Preset(set)).await.expect("set");
    node.jobs
        .execute_backup_command(BackupCommand::BackUp { databases: vec![database], options: Default::default() })
        .await
        .expect("saved");

    watch.set(7);
    wait_until("the tables are dropped", async || existing_tables(&*plane, database).await == "bc").await;

    let order = RestoreCommand { database: Some(("d".to_owned(), "e".to_owned())), ..RestoreCommand::default() };
    node.jobs.execute_backup_command(BackupCommand::Restore(order)).await.expect("restored");
    let restored = Arc::clone(&node.catalog().databases["e"]);
    assert_eq!(node.catalog().presets.databases[&restored.id].settings["dialect"], "tdengine");
    for (days, tables, rows) in [(7, "abcn", 50), (9, "bc", 0)] {
        watch.set(days);
        wait_until("the time is taken for right", async || node.clock.ahead_ms() == 0).await;
        plane.admin(Command::Trim(restored.id)).await.expect("trimmed");
        assert_eq!(existing_tables(&*plane, restored.id).await, tables);
        assert_eq!(read(&*plane, &restored.relations["short"]).await.len(), rows);
    }
    drop(plane);
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_tables_are_dropped_only_on_request() {
    let directory = tempfile::tempdir().expect("a directory");
    let watch = TestClock::new();
    let settings = Settings { clock_proven_s: 0, ..dnode_settings(directory.path(), 1) };
    let node = start(&LocalNetwork::new(), settings, &watch).await;
    let plane = node.plane();
    let (database, meters) = create_filled_database(&*plane, 1).await;
    set_lifetimes(&*plane, database, &meters).await;
    watch.set(7);
    wait_until("the new time is trusted", async || !node.catalog().databases["d"].relations.contains_key("n")).await;
    let trim = async || {
        plane.admin(Command::Trim(database)).await.expect("trimmed");
        node.replica(node.catalog().databases["d"].vgroups[0]).unwrap().shard.vnode().unwrap().compact().unwrap();
        existing_tables(&*plane, database).await
    };
    assert_eq!([trim().await, trim().await], ["bc", "bc"]);
    let option = (model::catalog::attributes::Attribute::DropEmptyTables.key().to_owned(), Some("1".to_owned()));
    let change = PresetChange::Attributes(PresetOwner::Database("d".to_owned()), vec![option]);
    plane.change_catalog(CatalogChange::Preset(change)).await.expect("set");
    assert_eq!(trim().await, "b");
    drop(plane);
    stop(node).await;
}
