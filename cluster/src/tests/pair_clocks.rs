//! Tests an active-active pair whose clocks are wrong or pass the expiry of a TTL, or whose versions differ.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Weak};

use ::tests::wait_until;
use futures::future::BoxFuture;
use model::catalog::CatalogChange;
use model::catalog::attributes::Attribute;
use model::catalog::presets::{Lifetime, PresetChange, Ttl};
use model::feature_level::RELEASE_1_1;
use model::options::DatabaseOptions;
use model::plane::{Command, Reply};
use model::replication::pair::{Direction, HashRange};
use model::replication::{Action, ReplicationCommand, Url};
use model::schema::{Relation, RelationKind};
use model::time::DAY_MS;
use model::write::{Change, Tables};
use model::{DatabaseId, Result, TimeRange, Value, error};
use parking_lot::Mutex;

use super::dnode::{create, create_database, read, rows, settings, stop, write};
use crate::peers::local::LocalNetwork;
use crate::world::{Clock, SourceConnection, SourceConnector, SystemClock};
use crate::{Node, Settings, World};

const HOUR_MS: i64 = 3_600_000;

// The numbers of requests in the protocol of 1.2.0.
const PARTNER_REQUEST: u8 = 8;
const LEVEL: u8 = 9;
const CLAIM: u8 = 13;
const CHECK_SOLE_SINK: u8 = 14;

/// The machine of one cluster: its clock, and the node to which the partner cluster connects.
#[derive(Default)]
struct Machine {
    ahead_ms: AtomicI64,
    node: Mutex<Weak<Node>>,
    is_partitioned: AtomicBool,
    /// Whether the machine speaks like version 1.1.0 to its partner.
    is_old: AtomicBool,
}

impl Clock for Machine {
    fn now_ms(&self) -> i64 {
        SystemClock.now_ms() + self.ahead_ms.load(Ordering::Relaxed)
    }
}

/// A connection to the first machine from the second.
struct Connection(Arc<Machine>, Arc<Machine>);

impl SourceConnector for Connection {
    fn hosts(&self, url: &Url) -> Result<String> {
        Ok(url.0.clone())
    }

    fn connect<'a>(&'a self, _url: &'a Url) -> BoxFuture<'a, Result<Box<dyn SourceConnection>>> {
        Box::pin(async move { Ok(Box::new(Self(Arc::clone(&self.0), Arc::clone(&self.1))) as _) })
    }
}

impl SourceConnection for Connection {
    fn request(&self, mut question: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>>> {
        Box::pin(async move {
            match &mut question[..] {
                [1, PARTNER_REQUEST, CLAIM | CHECK_SOLE_SINK, ..] if self.0.is_old.load(Ordering::Relaxed) => {
                    return Err(error!(FeatureNotSupported, "unknown request"));
                }
                [1, PARTNER_REQUEST, LEVEL, .., level] if self.1.is_old.load(Ordering::Relaxed) => {
                    *level = RELEASE_1_1 as u8
                }
                _ => {}
            }
            let reach = || {
                let node = self.0.node.lock().upgrade().filter(|_| !self.0.is_partitioned.load(Ordering::Relaxed));
                node.ok_or_else(|| error!(CannotConnectNow, "the link is cut"))
            };
            let Reply::Subscribed(answer) =
                reach()?.plane().admin(Command::Subscribe { request: question, is_superuser: true }).await?
            else {
                panic!("SUBSCRIBE gives an answer")
            };
            reach().map(|_| answer)
        })
    }
}

/// An active-active pair of single-dnode clusters. They replicate the database `d`, which has the super table `s` and
/// the normal table `n`.
struct Pair {
    directory: tempfile::TempDir,
    machines: [Arc<Machine>; 2],
    clock_proven_s: u64,
    nodes: Vec<Arc<Node>>,
}

impl Pair {
    async fn new(clock_proven_s: u64) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let mut pair = Self { directory, machines: Default::default(), clock_proven_s, nodes: Vec::new() };
        pair.nodes = vec![pair.start(0).await, pair.start(1).await];
        let plane = pair.nodes[0].plane();
        let database =
            create_database(&*plane, "d", DatabaseOptions { vgroups: 1, ..DatabaseOptions::default() }).await;
        create(&*plane, database, "s", RelationKind::Super).await;
        create(&*plane, database, "n", RelationKind::Normal).await;
        pair.write(0, "first").await;
        for sink in [1, 0] {
            let url = Url("other".to_owned());
            let databases = vec!["d".to_owned()];
            pair.run_command(sink, ReplicationCommand::Create { name: None, url, databases, options: Vec::new() })
                .await;
        }
        pair.wait_for_rows(1).await;
        pair
    }

    async fn start(&self, at: usize) -> Arc<Node> {
        let config = settings(&self.directory.path().join(at.to_string()));
        let config = Settings { background_ms: 20, clock_proven_s: self.clock_proven_s, ..config };
        let sources: Arc<dyn SourceConnector> =
            Arc::new(Connection(Arc::clone(&self.machines[1 - at]), Arc::clone(&self.machines[at])));
        let world =
            World { clock: self.machines[at].clone(), sources: Some(sources), ..LocalNetwork::new().world(&config) };
        let node = Node::start(world, config).await.expect("starts");
        *self.machines[at].node.lock() = Arc::downgrade(&node);
        node
    }

    /// Restarts the first cluster with its clock `ahead_ms` ahead.
    async fn restart(&mut self, ahead_ms: i64) {
        let node = self.nodes.remove(0);
        let lock = std::fs::File::open(node.context.settings.data_dir.join("lock")).expect("the lock file exists");
        *self.machines[0].node.lock() = Weak::new();
        stop(node).await;
        wait_until("the other cluster has let go of it", async || lock.try_lock().is_ok()).await;
        drop(lock);
        self.machines[0].ahead_ms.store(ahead_ms, Ordering::Relaxed);
        let node = self.start(0).await;
        self.nodes.insert(0, node);
    }

    /// Sets the clock of a running cluster, and waits until the cluster trusts it.
    async fn set_clock(&self, at: usize, ahead_ms: i64) {
        self.machines[at].ahead_ms.store(ahead_ms, Ordering::Relaxed);
        wait_until("the clock is believed", async || self.nodes[at].clock.ahead_ms() == 0).await;
    }

    fn set_partitioned(&self, is_cut: bool) {
        self.machines.iter().for_each(|machine| machine.is_partitioned.store(is_cut, Ordering::Relaxed));
    }

    fn database(&self, at: usize) -> DatabaseId {
        self.nodes[at].catalog().databases["d"].id
    }

    fn relation(&self, at: usize, name: &str) -> Arc<Relation> {
        Arc::clone(&self.nodes[at].catalog().databases["d"].relations[name])
    }

    async fn run_command(&self, at: usize, order: ReplicationCommand) {
        self.nodes[at].plane().admin(Command::Replication(order)).await.expect("accepted");
    }

    /// Writes one row to a new child table.
    async fn write(&self, at: usize, child: &str) {
        let change = rows(&self.relation(at, "s"), &[child], 0, 1);
        write(&*self.nodes[at].plane(), self.database(at), change).await.expect("written");
    }

    async fn wait_for_rows(&self, count: usize) {
        for (at, node) in self.nodes.iter().enumerate() {
            let meters = self.relation(at, "s");
            wait_until("both have all rows", async || read(&*node.plane(), &meters).await.len() == count).await;
        }
    }

    /// Sets the TTL of the child `first` and of the normal table.
    async fn set_ttl(&self, at: usize, days: u32) {
        let plane = self.nodes[at].plane();
        let ttl = Ttl::new(days, self.machines[at].now_ms());
        let values = vec![(Ttl::TAG, ttl.map_or(Value::Null, Ttl::value))];
        let change = Change::SetTags { suid: self.relation(at, "s").suid, name: "first".to_owned(), values };
        write(&*plane, self.database(at), change).await.expect("set");
        let change = PresetChange::Lifetime(self.relation(at, "n").suid, ttl.map(Lifetime::Ttl));
        plane.change_catalog(CatalogChange::Preset(change)).await.expect("set");
    }

    /// Returns the TTL in days of `first` and of `n`, for those that exist.
    async fn ttls(&self, at: usize) -> Vec<u32> {
        let catalog = self.nodes[at].catalog();
        let id = self.database(at);
        let tables = self.nodes[at].plane().lookup(id, &["first".to_owned(), "n".to_owned()]).await.expect("found");
        let days = |table| match table {
            model::schema::Table::Child(child) => child.ttl.map_or(0, |ttl| ttl.days),
            model::schema::Table::Relation(relation) => match catalog.presets.lifetime(id, relation.suid) {
                Some(Lifetime::Ttl(ttl)) => ttl.days,
                _ => 0,
            },
        };
        tables.into_iter().flatten().map(days).collect()
    }

    async fn trim(&self, at: usize) {
        self.nodes[at].plane().admin(Command::Trim(self.database(at))).await.expect("trimmed");
    }

    async fn stop(self) {
        for node in self.nodes {
            stop(node).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_with_clock_ahead_leaves_no_future_versions() {
    let mut pair = Pair::new(3_600).await;
    // A clock that is an hour ahead is still trusted, but the link's own entries do not use it.
    pair.restart(HOUR_MS).await;
    pair.write(1, "taken").await;
    pair.wait_for_rows(2).await;
    // A clock that is a month ahead is not trusted, so client writes do not use it either.
    pair.restart(30 * DAY_MS).await;
    pair.write(0, "written").await;
    pair.restart(0).await;
    pair.write(0, "here").await;
    pair.write(1, "there").await;
    pair.wait_for_rows(5).await;
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn future_versions_interrupt_link_until_accepted() {
    let pair = Pair::new(0).await;
    pair.set_clock(0, DAY_MS).await;
    pair.write(0, "ahead").await;
    pair.set_clock(0, 0).await;
    let says_why = || {
        let catalog = pair.nodes[1].catalog();
        catalog
            .inbound(pair.database(1))
            .is_some_and(|inbound| inbound.notes.values().any(|note| note.contains("CLOCK LEAD")))
    };
    wait_until("the link says why it is interrupted", async || says_why()).await;
    pair.run_command(1, ReplicationCommand::Change(None, Action::AcceptClockLead)).await;
    pair.write(1, "later").await;
    pair.wait_for_rows(3).await;
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ttl_expires_on_both_sides_or_neither() {
    let pair = Pair::new(0).await;
    pair.set_ttl(0, 1).await;
    wait_until("the TTL has travelled", async || pair.ttls(1).await == [1, 1]).await;
    pair.set_partitioned(true);
    pair.set_ttl(0, 5).await;
    for at in 0..2 {
        pair.set_clock(at, 2 * DAY_MS).await;
    }
    pair.trim(1).await;
    assert_eq!(pair.ttls(1).await, [1, 1], "the other cluster has not confirmed");
    pair.set_partitioned(false);
    pair.trim(1).await;
    assert_eq!(pair.ttls(1).await, [5, 5]);

    for at in 0..2 {
        pair.set_clock(at, 6 * DAY_MS).await;
    }
    pair.trim(1).await;
    assert_eq!(pair.ttls(1).await, [0; 0]);
    wait_until("the drops have travelled", async || pair.ttls(0).await.is_empty()).await;
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletes_between_the_starts_of_the_two_sides_leave_them_equal() {
    let pair = Pair::new(0).await;
    let alter = |action: fn(Vec<String>) -> Action| ReplicationCommand::Change(None, action(vec!["d".to_owned()]));
    pair.write(0, "second").await;
    pair.wait_for_rows(2).await;
    pair.run_command(1, alter(Action::Remove)).await;
    // The second cluster starts an hour later by its own clock, and the links wait for that hour.
    pair.set_clock(1, HOUR_MS).await;
    pair.write(1, "ahead").await;
    pair.run_command(1, alter(Action::Add)).await;
    let suid = pair.relation(0, "s").suid;
    let changes = [
        Change::DeleteRange { suid, tables: Tables::All, range: TimeRange::ALL },
        Change::DropTables { suid, names: vec!["second".to_owned()] },
    ];
    for change in changes {
        write(&*pair.nodes[0].plane(), pair.database(0), change).await.expect("deleted");
    }
    pair.set_clock(0, HOUR_MS).await;
    pair.wait_for_rows(3).await;
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn links_with_a_cluster_older_than_1_2_wait_for_its_upgrade() {
    let pair = Pair::new(0).await;
    let is_interrupted = |at: usize, reason: &str| {
        pair.nodes[at].catalog().link_failure(pair.database(at)).is_some_and(|note| note.contains(reason))
    };
    // End the connections, as a restart with another version does.
    pair.set_partitioned(true);
    wait_until("the link is cut", async || (0..2).all(|at| is_interrupted(at, "the link is cut"))).await;
    pair.machines[1].is_old.store(true, Ordering::Relaxed);
    pair.write(0, "here").await;
    pair.write(1, "there").await;
    pair.set_partitioned(false);

    let reasons = ["the source runs a version older than 1.2.0", "the sink runs a version older than 1.2.0"];
    for (at, reason) in reasons.into_iter().enumerate() {
        wait_until(reason, async || is_interrupted(at, reason)).await;
        assert_eq!(read(&*pair.nodes[at].plane(), &pair.relation(at, "s")).await.len(), 2);

        let name = format!("for_{at}");
        let options = DatabaseOptions { vgroups: 1, ..DatabaseOptions::default() };
        create_database(&*pair.nodes[1 - at].plane(), &name, options).await;
        let add = Command::Replication(ReplicationCommand::Change(None, Action::Add(vec![name.clone()])));
        let refusal = pair.nodes[at].plane().admin(add).await.expect_err("one cluster is too old");
        assert!(refusal.to_string().contains(reason), "{refusal}");
        assert!(pair.nodes[at].catalog().database(&name).is_none());
    }
    wait_until("the source has an alert", async || {
        pair.nodes[0]
            .status
            .alerts()
            .iter()
            .any(|alert| alert.name == "subscriber" && alert.message.contains("older than 1.2.0"))
    })
    .await;

    pair.machines[1].is_old.store(false, Ordering::Relaxed);
    pair.wait_for_rows(3).await;
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_objects_of_a_source_are_old_at_its_sink() {
    let pair = Pair::new(0).await;
    assert_eq!(pair.nodes[1].catalog().old_before_ms(pair.database(1)), 0);

    let source = pair.nodes[0].plane();
    let database = create_database(&*source, "old", DatabaseOptions { vgroups: 1, ..DatabaseOptions::default() }).await;
    let created_ms = create(&*source, database, "s", RelationKind::Super).await.created_ms;
    source.change_catalog(Attribute::OldBeforeMs.set_for_database("old", created_ms + 1)).await.expect("set");
    wait_until("the border has passed", async || SystemClock.now_ms() > created_ms + 1).await;
    create(&*source, database, "newer", RelationKind::Super).await;
    pair.run_command(1, ReplicationCommand::Change(None, Action::Add(vec!["old".to_owned()]))).await;

    let catalog = pair.nodes[1].catalog();
    let copy = &catalog.databases["old"];
    assert!(catalog.is_old_relation(copy.id, &copy.relations["s"]));
    assert!(!catalog.is_old_relation(copy.id, &copy.relations["newer"]));
    assert!(!catalog.is_old_object(copy.id, SystemClock.now_ms() + HOUR_MS));
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_that_expire_before_the_sink_has_them_raise_an_alert() {
    let pair = Pair::new(0).await;
    for at in [0, 1] {
        // A request that follows the initial copy confirms it.
        let node = &pair.nodes[at];
        let vnode = node.replica(node.catalog().databases["d"].vgroups[0]).expect("here").shard.vnode().expect("open");
        let is_confirmed = |state: storage::vnode::ReplicationState| {
            state.link(Direction::Out).is_some_and(|link| link.reached_version(HashRange::ALL) >= state.written)
        };
        wait_until("the rows are confirmed", async || vnode.pairing().is_some_and(is_confirmed)).await;
    }
    pair.set_partitioned(true);
    pair.write(0, "unsent").await;
    let mut alerts = Vec::new();
    for at in [0, 1] {
        pair.set_clock(at, 40_000 * DAY_MS).await;
        pair.nodes[at].plane().admin(Command::Trim(pair.database(at))).await.expect("trimmed");
        let catalog = pair.nodes[at].catalog();
        alerts.extend(catalog.work.alerts.iter().map(|alert| (at, alert.name.clone(), alert.message.clone())));
    }
    let time = archive::format_time_ms(super::dnode::START);
    let message = format!(
        "the subscriber of \"d\" has missed rows between {time} and {time}, which expired before it received them"
    );
    assert_eq!(alerts, [(0, "missed".to_owned(), message)]);
    pair.stop().await;
}
