//! Tests retention with clocks that are wrong by more than KEEP. A wrong clock deletes nothing, and expired data is
//! deleted on all replicas.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Instant;

use model::backup::{Order, RestoreOrder};
use model::catalog::CatalogChange;
use model::options::DatabaseOptions;
use model::plane::Command;
use model::presets::{Lifetime, Owner, PresetChange, Ttl};
use model::schema::{Relation, RelationKind};
use model::write::{Change, WriteBatch};
use model::{DataPlane, DatabaseId, DnodeId, SqlState};

use super::dnode::{START, create, create_database, read, read_vnode, rows, settings, stop, until, write};
use crate::peers::local::LocalNetwork;
use crate::peers::{Maintenance, Request};
use crate::world::Clock;
use crate::{Node, Settings, World};

const DAY_MS: i64 = 24 * 3_600_000;

/// The correct and the wrong clock reading, in days after the rows were written. KEEP is ten days.
const RIGHT: i64 = 2;
const WRONG: i64 = 32;

/// A clock that can be set to a number of days after the rows were written.
struct Watch {
    days: AtomicI64,
    begun: Instant,
}

impl Watch {
    fn new() -> Arc<Self> {
        Arc::new(Self { days: AtomicI64::new(RIGHT), begun: Instant::now() })
    }

    fn set(&self, days: i64) {
        self.days.store(days, Ordering::Relaxed);
    }
}

impl Clock for Watch {
    fn now_ms(&self) -> i64 {
        START + self.days.load(Ordering::Relaxed) * DAY_MS + self.begun.elapsed().as_millis() as i64
    }
}

async fn start(network: &LocalNetwork, settings: Settings, watch: &Arc<Watch>) -> Arc<Node> {
    let world = World { clock: watch.clone(), ..network.world(&settings) };
    Node::start(world, settings).await.expect("starts")
}

/// Returns the settings of dnode `number`. Dnode 1 creates the cluster.
fn member(directory: &Path, number: usize) -> Settings {
    let first_ep = if number == 1 { String::new() } else { "d1:6030".to_owned() };
    let own = settings(&directory.join(number.to_string()));
    Settings { endpoint: format!("d{number}:6030"), first_ep, background_ms: 20, ..own }
}

/// Creates a database with flushed rows.
async fn fill(plane: &dyn DataPlane, replica: u8) -> (DatabaseId, Arc<Relation>) {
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
async fn a_start_with_the_clock_ahead_erases_nothing() {
    let (directory, watch) = (tempfile::tempdir().expect("a directory"), Watch::new());
    let own = member(directory.path(), 1);
    let node = start(&LocalNetwork::new(), own.clone(), &watch).await;
    let (database, meters) = fill(&*node.plane(), 1).await;
    stop(node).await;

    watch.set(WRONG);
    let node = start(&LocalNetwork::new(), own.clone(), &watch).await;
    assert!(node.plane().ahead_ms() > 29 * DAY_MS, "what is read is as before");
    assert_eq!(read(&*node.plane(), &meters).await.len(), 100);
    let refused = node.plane().admin(Command::Trim(database)).await.expect_err("in doubt");
    assert_eq!(refused.state(), SqlState::ObjectNotInPrerequisiteState, "{refused}");
    assert_eq!(read(&*node.plane(), &meters).await.len(), 100);
    until("an alert is raised", async || !node.status.alerts().is_empty()).await;
    let message = node.status.alerts().remove(0).message;
    assert!(message.starts_with("the clock of dnode 1 is 30 days ahead of the expected time"), "{message}");
    stop(node).await;

    // The clock has now run without jumps for long enough.
    let proven = Settings { clock_proven_s: 0, ..own };
    let node = start(&LocalNetwork::new(), proven, &watch).await;
    let vgroup = node.catalog().database("d").expect("there").vgroups[0];
    let vnode = node.replica(vgroup).expect("here").shard.vnode().expect("open");
    until("the rows are erased", async || read_vnode(&vnode, &meters).expect("reads").is_empty()).await;
    drop(vnode);
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_lose_the_same_when_a_majority_says_that_the_time_has_come() {
    let (directory, network) = (tempfile::tempdir().expect("a directory"), LocalNetwork::new());
    let watches = [Watch::new(), Watch::new(), Watch::new()];
    let mut nodes = Vec::new();
    for (at, watch) in watches.iter().enumerate() {
        nodes.push(start(&network, member(directory.path(), at + 1), watch).await);
    }
    let plane = nodes[0].plane();
    let (database, meters) = fill(&*plane, 3).await;
    let vgroup = plane.catalog().database("d").expect("there").vgroups[0];
    let left = |node: &Arc<Node>| {
        let vnode = node.replica(vgroup).and_then(|replica| replica.shard.vnode().ok());
        vnode.and_then(|vnode| read_vnode(&vnode, &meters).ok()).map_or(0, |rows| rows.len())
    };
    until("all have the rows", async || nodes.iter().all(|node| left(node) == 100)).await;

    watches[0].set(WRONG);
    until("it knows that its clock is ahead", async || nodes[0].clock.ahead_ms() > 29 * DAY_MS).await;
    plane.admin(Command::Trim(database)).await.expect("trimmed");
    assert_eq!(nodes.iter().map(left).collect::<Vec<_>>(), [100; 3]);
    until("the others say so", async || {
        nodes[1].status.alerts().iter().any(|alert| alert.message.contains("dnode 1 is 30 days ahead"))
    })
    .await;

    watches[1].set(WRONG);
    until("the third one is the odd one", async || {
        nodes[0].clock.ahead_ms() == 0 && nodes[1].clock.ahead_ms() == 0 && nodes[2].clock.ahead_ms() < -29 * DAY_MS
    })
    .await;
    plane.admin(Command::Trim(database)).await.expect("trimmed");
    until("all have erased the rows", async || nodes.iter().all(|node| left(node) == 0)).await;
    drop(plane);
    for node in nodes {
        stop(node).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trim_finds_the_next_leader() {
    let (directory, network, watch) = (tempfile::tempdir().expect("a directory"), LocalNetwork::new(), Watch::new());
    let mut nodes = Vec::new();
    for number in 1..=3 {
        nodes.push(start(&network, member(directory.path(), number), &watch).await);
    }
    let (_, meters) = fill(&*nodes[0].plane(), 3).await;
    let vgroup = nodes[0].catalog().databases["d"].vgroups[0];
    let group = |node: &Node| node.replica(vgroup).map(|replica| Arc::clone(&replica.group));
    until("all know a leader", async || {
        nodes.iter().all(|node| group(node).is_some_and(|group| group.leader().is_some()))
    })
    .await;
    watch.set(WRONG);
    let leader = nodes.iter().position(|node| group(node).is_some_and(|group| group.is_leader()));
    stop(nodes.remove(leader.unwrap_or(0))).await;
    until("both take the time for right", async || nodes.iter().all(|node| node.clock.ahead_ms() == 0)).await;

    let follower = nodes.iter().find(|node| group(node).is_some_and(|group| !group.is_leader())).expect("one of two");
    follower.maintenance.maintain(vgroup, Maintenance::Trim).await.expect("trimmed");
    assert_eq!(read(&*follower.plane(), &meters).await.len(), 0);
    futures::future::join_all(nodes.into_iter().map(stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trim_is_not_done_by_a_dnode_that_is_gone() {
    let directory = tempfile::tempdir().expect("a directory");
    let node = start(&LocalNetwork::new(), member(directory.path(), 1), &Watch::new()).await;
    fill(&*node.plane(), 1).await;
    let catalog = node.catalog();
    let request = Request::Maintain { vgroup: catalog.databases["d"].vgroups[0], work: Maintenance::Trim };
    let refused = node.context.maintain_there(&catalog, DnodeId(2), request).await.expect_err("nobody was asked");
    assert_eq!(refused.state(), SqlState::CannotConnectNow);
    stop(node).await;
}

/// Timestamps must increase in log order, or the state as of a given time would not be well defined.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stamps_go_on_after_a_stop_in_order_though_the_clock_is_set_back() {
    let (directory, watch) = (tempfile::tempdir().expect("a directory"), Watch::new());
    let own = member(directory.path(), 1);
    let node = start(&LocalNetwork::new(), own.clone(), &watch).await;
    fill(&*node.plane(), 1).await;
    let vgroup = node.catalog().databases.values().next().expect("there").vgroups[0];
    let stamp = |node: &Node| node.replica(vgroup).expect("it is open").shard.hlc();
    let before = stamp(&node);
    assert!(before > 0);
    stop(node).await;
    watch.set(0);
    let node = start(&LocalNetwork::new(), own, &watch).await;
    until("the vnode is open", async || node.replica(vgroup).is_some()).await;
    assert!(stamp(&node) >= before, "{} is not above {before}", stamp(&node));
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_archive_gets_a_base_each_day_and_keep_takes_no_restored_row_unasked() {
    let (directory, watch) = (tempfile::tempdir().expect("a directory"), Watch::new());
    let own = Settings { backup_dir: directory.path().join("store"), ..member(directory.path(), 1) };
    let url = format!("file://{}", own.backup_dir.display());
    let node = start(&LocalNetwork::new(), own, &watch).await;
    let (database, _) = fill(&*node.plane(), 1).await;
    let archive = |url| node.jobs.carry_out(Order::Archive { database, url: Some(url), interval_s: None });
    archive(url).await.expect("begun");
    let bases = || node.catalog().recovery.archives[&database].bases_ms;
    until("the archive has a base", async || bases().is_some()).await;
    watch.set(RIGHT + 1);
    until("it has one of a day later", async || bases().is_some_and(|(first, newest)| newest - first >= DAY_MS)).await;
    archive(String::new()).await.expect("ended");
    let floor = node.replica(node.catalog().databases["d"].vgroups[0]).expect("it is open").shard.floor();
    until("the log is let go", async || floor.load(Ordering::Acquire) == u64::MAX).await;

    watch.set(WRONG);
    let mut order = RestoreOrder { database: Some(("d".to_owned(), "e".to_owned())), ..RestoreOrder::default() };
    let refused = node.jobs.carry_out(Order::Restore(order.clone())).await.expect_err("its rows are too old");
    assert!(refused.fields().hint.as_ref().is_some_and(|hint| hint.contains("KEEP = 34d")), "{refused:?}");
    order.options.keep_minutes = Some([34 * 24 * 60; 3]);
    node.jobs.carry_out(Order::Restore(order)).await.expect("restored");
    assert_eq!(read(&*node.plane(), &node.catalog().databases["e"].relations["s"]).await.len(), 100);
    stop(node).await;
}

/// Gives the child table `a` and the normal table `n` a TTL of three days, and the super table of `c` a KEEP of four
/// days.
async fn limit_lives(plane: &dyn DataPlane, database: DatabaseId, meters: &Relation) -> Arc<Relation> {
    let ttl = Ttl::new(3, START + RIGHT * DAY_MS).expect("some days");
    let change = Change::SetTags { suid: meters.suid, name: "a".to_owned(), values: vec![(Ttl::TAG, ttl.value())] };
    plane.write(WriteBatch { database, changes: vec![change] }).await.and_then(|all| all.total()).expect("set");
    let normal = create(plane, database, "n", RelationKind::Normal).await;
    let short = create(plane, database, "short", RelationKind::Super).await;
    write(plane, database, rows(&short, &["c"], 0, 50)).await.expect("written");
    plane.admin(Command::Flush(database)).await.expect("flushed");
    for (suid, lifetime) in [(normal.suid, Lifetime::Ttl(ttl)), (short.suid, Lifetime::KeepMinutes(4 * 1440))] {
        plane.define(CatalogChange::Preset(PresetChange::Lifetime(suid, Some(lifetime)))).await.expect("set");
    }
    short
}

/// Returns the names of the tables that still exist.
async fn living(plane: &dyn DataPlane, database: DatabaseId) -> String {
    plane.refresh().await.expect("a leader");
    let names = ["a", "b", "c", "n"].map(str::to_owned);
    let found = plane.lookup(database, &names).await.expect("looked up");
    names.into_iter().zip(found).filter_map(|(name, table)| table.and(Some(name))).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lifetimes_end_by_the_clocks_of_a_majority() {
    let (directory, network) = (tempfile::tempdir().expect("a directory"), LocalNetwork::new());
    let (mut nodes, watches) = (Vec::new(), [(); 3].map(|()| Watch::new()));
    for (number, watch) in (1..).zip(&watches) {
        nodes.push(start(&network, member(directory.path(), number), watch).await);
    }
    let plane = nodes[0].plane();
    let (database, meters) = fill(&*plane, 3).await;
    let short = limit_lives(&*plane, database, &meters).await;
    let vgroup = plane.catalog().databases["d"].vgroups[0];
    let leads = |node: &Arc<Node>| node.replica(vgroup).is_some_and(|of| of.group.leading_term().is_some());
    let leader = nodes.iter().position(leads).unwrap_or(0);

    watches[leader].set(7);
    until("the leader knows that its clock is ahead", async || nodes[leader].clock.ahead_ms() > 4 * DAY_MS).await;
    plane.admin(Command::Trim(database)).await.expect("trimmed");
    assert_eq!((&*living(&*plane, database).await, read(&*plane, &short).await.len()), ("abcn", 50));

    watches.iter().for_each(|watch| watch.set(7));
    until("all clocks agree", async || nodes.iter().all(|node| node.clock.ahead_ms() == 0)).await;
    plane.admin(Command::Trim(database)).await.expect("trimmed");
    assert_eq!((&*living(&*plane, database).await, read(&*plane, &short).await.len()), ("bc", 0));
    assert_eq!(read(&*plane, &meters).await.len(), 50, "another super table keeps its rows");
    assert_eq!(plane.catalog().presets.databases[&database].lifetimes.len(), 1);
    drop(plane);
    futures::future::join_all(nodes.into_iter().map(stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lifetimes_end_unasked_and_spare_what_was_restored_for_a_day() {
    let (directory, watch) = (tempfile::tempdir().expect("a directory"), Watch::new());
    let own = Settings { backup_dir: directory.path().join("store"), clock_proven_s: 0, ..member(directory.path(), 1) };
    let node = start(&LocalNetwork::new(), own, &watch).await;
    let plane = node.plane();
    let (database, meters) = fill(&*plane, 1).await;
    limit_lives(&*plane, database, &meters).await;
    let set = PresetChange::Set(Owner::Database("d".to_owned()), "dialect".to_owned(), "tdengine".to_owned());
    plane.define(CatalogChange::Preset(set)).await.expect("set");
    node.jobs.carry_out(Order::BackUp { databases: vec![database], options: Default::default() }).await.expect("saved");

    watch.set(7);
    until("the table is dropped", async || !node.catalog().databases["d"].relations.contains_key("n")).await;
    assert_eq!(living(&*plane, database).await, "bc");

    let order = RestoreOrder { database: Some(("d".to_owned(), "e".to_owned())), ..RestoreOrder::default() };
    node.jobs.carry_out(Order::Restore(order)).await.expect("restored");
    let restored = Arc::clone(&node.catalog().databases["e"]);
    assert_eq!(node.catalog().presets.databases[&restored.id].settings["dialect"], "tdengine");
    for (days, tables, rows) in [(7, "abcn", 50), (9, "bc", 0)] {
        watch.set(days);
        until("the time is taken for right", async || node.clock.ahead_ms() == 0).await;
        plane.admin(Command::Trim(restored.id)).await.expect("trimmed");
        assert_eq!(living(&*plane, restored.id).await, tables);
        assert_eq!(read(&*plane, &restored.relations["short"]).await.len(), rows);
    }
    drop(plane);
    stop(node).await;
}
