//! Tests replica moves, changes of the replica count, and joining and dropping dnodes, while rows are written through
//! every dnode.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use ::tests::{eventually, wait_timeout, wait_until};
use arrow::array::Float64Array;
use model::catalog::{CatalogChange, CatalogOutcome};
use model::options::DatabaseOptions;
use model::plane::Command;
use model::schema::{Relation, RelationKind};
use model::write::Change;
use model::{DataPlane, DatabaseId, DnodeId, SqlState, VgroupId};
use tokio::task::JoinHandle;

use super::cluster::Cluster;
use super::dnode::{create, create_database, read, rows, write};
use crate::Settings;
use crate::node::StartError;
use crate::peers::local::LocalNetwork;

/// The number of rows per table in each write of [`Writers`].
const ROWS: i64 = 5;
const TABLES: usize = 6;

/// Background sessions that each write their own rows through one dnode. No write may fail.
pub(super) struct Writers {
    stop: Arc<AtomicBool>,
    /// The number of acknowledged writes of all tasks.
    acknowledged: Arc<AtomicUsize>,
    /// Each task returns its number of writes and the duration of the slowest.
    tasks: Vec<JoinHandle<(i64, Duration)>>,
}

impl Writers {
    pub(super) fn start(
        planes: Vec<Arc<dyn DataPlane>>,
        database: DatabaseId,
        relation: &Arc<Relation>,
        from: i64,
    ) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::new(AtomicUsize::new(0));
        let write = |(number, plane): (usize, Arc<dyn DataPlane>)| {
            let stop = stop.clone();
            let acknowledged = acknowledged.clone();
            let relation = relation.clone();
            tokio::spawn(async move {
                let names: Vec<String> = (0..TABLES).map(|table| format!("w{number}t{table}")).collect();
                let names: Vec<&str> = names.iter().map(String::as_str).collect();
                let mut writes = 0;
                let mut longest = Duration::ZERO;
                while !stop.load(Ordering::Acquire) {
                    let begin = Instant::now();
                    let change = rows(&relation, &names, from + writes * ROWS, ROWS);
                    let effect = write(&*plane, database, change).await.expect("no write fails");
                    assert_eq!(effect.written, ROWS as u64 * TABLES as u64);
                    longest = longest.max(begin.elapsed());
                    writes += 1;
                    acknowledged.fetch_add(1, Ordering::Relaxed);
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                (writes, longest)
            })
        };
        let tasks = planes.into_iter().enumerate().map(write).collect();
        Self { stop, acknowledged, tasks }
    }

    /// Waits for five more acknowledged writes per writer, on average.
    pub(super) async fn wait_for_progress(&self) {
        let target = self.acknowledged.load(Ordering::Relaxed) + 5 * self.tasks.len();
        wait_until("the writers make progress", async || self.acknowledged.load(Ordering::Relaxed) >= target).await;
    }

    /// Stops like [`Writers::stop`], but ignores writer `at`, which may have failed because its dnode is gone.
    async fn stop_ignoring(mut self, at: usize) -> (usize, Duration) {
        let gone = self.tasks.remove(at);
        gone.abort();
        let _ = gone.await;
        self.stop().await
    }

    /// Stops the writers. Returns the number of acknowledged rows and the duration of the slowest write.
    pub(super) async fn stop(self) -> (usize, Duration) {
        self.stop.store(true, Ordering::Release);
        let mut rows = 0;
        let mut longest = Duration::ZERO;
        for task in self.tasks {
            let (writes, stall) = task.await.expect("no write fails");
            rows += writes as usize * ROWS as usize * TABLES;
            longest = longest.max(stall);
        }
        (rows, longest)
    }
}

impl Cluster {
    pub(super) async fn define(&self, at: usize, change: CatalogChange) -> model::Result<CatalogOutcome> {
        self.plane(at).change_catalog(change).await
    }

    /// Changes the number of replicas of a database.
    pub(super) async fn set_replicas(&self, at: usize, name: &str, replica: u8) -> model::Result<CatalogOutcome> {
        let catalog = self.plane(at).refresh().await?;
        let database = catalog.database(name).expect("there");
        let options = DatabaseOptions { replica, ..database.options.clone() };
        self.define(at, CatalogChange::AlterDatabase { database: database.id, options }).await
    }

    /// Waits until no move is in progress, and every dnode hosts exactly the replicas that the catalog lists.
    pub(super) async fn wait_for_moves(&self, at: usize) {
        eventually(async || {
            let catalog = self.plane(at).refresh().await.expect("the mnode group has a leader");
            let wanted: usize = catalog.vgroups.values().map(|vgroup| vgroup.replicas.len()).sum();
            let open: usize = self.nodes.iter().flatten().map(|node| node.status.local_status().vnodes.len()).sum();
            if catalog.work.transactions.is_empty() && catalog.work.moves.is_empty() && open == wanted {
                return Ok(());
            }
            Err(format!("{open} of {wanted} vnodes are open: {:#?}\n{:#?}", catalog.work, catalog.vgroups))
        })
        .await;
    }

    /// Counts the replicas of a database on each dnode.
    fn replica_counts(&self, at: usize, name: &str) -> BTreeMap<u32, usize> {
        let catalog = self.plane(at).catalog();
        let mut spread = BTreeMap::new();
        for vgroup in &catalog.database(name).expect("there").vgroups {
            for replica in &catalog.vgroups[vgroup].replicas {
                *spread.entry(replica.dnode.0).or_default() += 1;
            }
        }
        spread
    }

    /// Returns the index in `nodes` of the dnode that leads the mnode group.
    fn mnode_leader(&self) -> usize {
        let leads = |node: &Option<Arc<crate::Node>>| node.as_ref().is_some_and(|node| node.mnode().is_leader());
        self.nodes.iter().position(leads).expect("somebody leads")
    }

    pub(super) fn planes(&self) -> Vec<Arc<dyn DataPlane>> {
        (0..self.nodes.len()).filter(|at| self.nodes[*at].is_some()).map(|at| self.plane(at)).collect()
    }

    pub(super) async fn create_database(&self, vgroups: u32, replica: u8) -> (DatabaseId, Arc<Relation>) {
        let options = DatabaseOptions { vgroups, replica, ..DatabaseOptions::default() };
        let database = create_database(&*self.plane(0), "d", options).await;
        let meters = create(&*self.plane(0), database, "s", RelationKind::Super).await;
        for plane in self.planes() {
            plane.refresh().await.expect("the mnode group has a leader");
        }
        (database, meters)
    }
}

/// Disables automatic balancing.
pub(super) fn no_balancing(settings: &mut Settings) {
    settings.balance = false;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_move_and_resize_during_writes() {
    let mut cluster = Cluster::start_with(Some(LocalNetwork::new()), no_balancing).await;
    cluster.add_dnode(no_balancing).await;
    let (database, meters) = cluster.create_database(3, 1).await;
    let writers = Writers::start(cluster.planes(), database, &meters, 0);
    let begin = Instant::now();
    cluster.set_replicas(1, "d", 3).await.expect("begun");
    let refused = cluster.set_replicas(1, "d", 1).await.expect_err("one at a time");
    assert_eq!(refused.state(), SqlState::ObjectInUse);
    cluster.wait_for_moves(2).await;
    assert_eq!(cluster.replica_counts(2, "d").values().sum::<usize>(), 9);
    let grown = begin.elapsed();

    // Move one replica to the dnode that does not host the vgroup.
    let catalog = cluster.plane(0).refresh().await.expect("led");
    let vgroup = catalog.vgroups[&catalog.database("d").expect("there").vgroups[0]].clone();
    let absent = (1..=4).map(DnodeId).find(|dnode| vgroup.replicas.iter().all(|replica| replica.dnode != *dnode));
    let absent = absent.expect("three of four");
    let mut dnodes: Vec<DnodeId> = vgroup.replicas.iter().map(|replica| replica.dnode).collect();
    dnodes[0] = absent;
    let redistribute = CatalogChange::Redistribute { vgroup: vgroup.id, dnodes: dnodes.clone() };
    assert_eq!(cluster.define(3, redistribute.clone()).await.expect("begun"), CatalogOutcome::Done);
    cluster.wait_for_moves(0).await;
    assert_eq!(cluster.define(3, redistribute).await.expect("nothing to do"), CatalogOutcome::Existed);

    cluster.set_replicas(3, "d", 1).await.expect("begun");
    cluster.wait_for_moves(1).await;
    assert_eq!(cluster.replica_counts(1, "d").values().sum::<usize>(), 3);
    let (written, longest) = writers.stop().await;
    println!("1 to 3 replicas of 3 vgroups: {grown:?}; {written} rows, the longest write took {longest:?}");
    for at in 0..4 {
        assert_eq!(read(&*cluster.plane(at), &meters).await.len(), written, "through gateway {at}");
    }
    // Removed replicas do not reappear after a restart.
    for at in 0..4 {
        cluster.restart(at).await;
    }
    cluster.wait_for_moves(0).await;
    assert_eq!(read(&*cluster.plane(3), &meters).await.len(), written);
    cluster.shutdown().await;
}

/// Moves a vgroup with a purged log back and forth, so that later moves go to a dnode that hosted it before.
async fn check_moves_by_snapshot(network: Option<LocalNetwork>) {
    let mut cluster = Cluster::start_with(network, no_balancing).await;
    let (database, meters) = cluster.create_database(1, 1).await;
    let mut expected = 0;
    for turn in 0..3_i64 {
        for step in 0..4 {
            let change = rows(&meters, &["a", "b", "c"], turn * 1000 + step * 100, 100);
            write(&*cluster.plane(0), database, change).await.expect("written");
            expected += 300;
        }
        cluster.plane(0).admin(Command::Flush(database)).await.expect("flushed");
        let catalog = cluster.plane(0).refresh().await.expect("led");
        let vgroup = &catalog.vgroups[&catalog.database("d").expect("there").vgroups[0]];
        let from = vgroup.replicas[0];
        let source = cluster.nodes[from.dnode.0 as usize - 1].as_ref().expect("runs").replica(vgroup.id).expect("open");
        wait_until("the log is purged", async || {
            source.group.notify_flushed().await.expect("told");
            source.group.last_purged().is_some()
        })
        .await;
        drop(source);
        // Add a few rows that are only in the log.
        write(&*cluster.plane(1), database, rows(&meters, &["a"], turn * 1000 + 500, 10)).await.expect("written");
        expected += 10;
        let to = DnodeId(from.dnode.0 % 2 + 1);
        let redistribute = CatalogChange::Redistribute { vgroup: vgroup.id, dnodes: vec![to] };
        let id = vgroup.id;
        let begin = Instant::now();
        cluster.define(2, redistribute).await.expect("begun");
        cluster.wait_for_moves(2).await;
        println!("moved by snapshot in {:?}", begin.elapsed());
        let old = cluster.settings[from.dnode.0 as usize - 1].data_dir.join("vnode").join(id.0.to_string());
        wait_until("what moved away is wiped", async || !old.exists()).await;
        assert_eq!(read(&*cluster.plane(2), &meters).await.len(), expected);
        cluster.restart(to.0 as usize - 1).await;
        assert_eq!(read(&*cluster.plane(2), &meters).await.len(), expected);
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vgroup_with_purged_log_moves_by_snapshot() {
    check_moves_by_snapshot(Some(LocalNetwork::new())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_is_sent_over_tcp() {
    check_moves_by_snapshot(None).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn move_survives_crash_of_any_dnode() {
    let mut cluster = Cluster::start_with(Some(LocalNetwork::new()), no_balancing).await;
    cluster.add_dnode(no_balancing).await;
    cluster.add_dnode(no_balancing).await;
    let (database, meters) = cluster.create_database(2, 3).await;
    let mut written = 0;
    for (turn, who) in ["controller", "source", "target"].into_iter().enumerate() {
        let catalog = cluster.plane(0).refresh().await.expect("led");
        let vgroup = catalog.vgroups[&catalog.database("d").expect("there").vgroups[0]].clone();
        let mut dnodes: Vec<DnodeId> = vgroup.replicas.iter().map(|replica| replica.dnode).collect();
        let source = dnodes[0];
        let absent = (1..=5).map(DnodeId).rfind(|dnode| !dnodes.contains(dnode)).expect("three of five");
        dnodes[0] = absent;
        let victim = match who {
            "controller" => cluster.mnode_leader(),
            "source" => source.0 as usize - 1,
            _ => absent.0 as usize - 1,
        };
        let others: Vec<Arc<dyn DataPlane>> = (0..5).filter(|at| *at != victim).map(|at| cluster.plane(at)).collect();
        let gateway = (victim + 1) % 5;
        let writers = Writers::start(others, database, &meters, turn as i64 * 100_000);
        writers.wait_for_progress().await;
        let redistribute = CatalogChange::Redistribute { vgroup: vgroup.id, dnodes };
        cluster.define(gateway, redistribute).await.expect("begun");
        // These pauses choose the moment of the crash and the length of the outage.
        tokio::time::sleep(Duration::from_millis(turn as u64 * 60)).await;
        cluster.kill(victim).await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        cluster.start_dnode(victim).await.expect("starts again");
        cluster.wait_for_moves(gateway).await;
        let (rows, longest) = writers.stop().await;
        println!("{who} killed: {rows} rows, the longest write took {longest:?}");
        written += rows;
        for at in 0..5 {
            assert_eq!(read(&*cluster.plane(at), &meters).await.len(), written, "{who} killed, through gateway {at}");
        }
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_transaction_is_rolled_back() {
    let network = LocalNetwork::new();
    let cluster = Cluster::start_with(Some(network.clone()), no_balancing).await;
    let (database, meters) = cluster.create_database(2, 1).await;
    write(&*cluster.plane(0), database, rows(&meters, &["a", "b", "c", "d"], 0, 10)).await.expect("written");
    let before = cluster.plane(0).catalog().vgroups.clone();
    // Partition the third dnode, so that the move cannot finish before it is killed.
    let on_three = |vgroup: &model::catalog::Vgroup| vgroup.replicas.iter().any(|replica| replica.dnode == DnodeId(3));
    let vgroup =
        before.values().find(|vgroup| vgroup.database == database && !on_three(vgroup)).expect("two on three").id;
    network.partition(&cluster.settings[2].endpoint);
    let redistribute = CatalogChange::Redistribute { vgroup, dnodes: vec![DnodeId(3)] };
    let gateway = (0..2).find(|at| *at != 2).expect("one");
    cluster.define(gateway, redistribute).await.expect("begun");
    let has_added_a_member =
        |at: usize| cluster.node(at).replica(vgroup).is_some_and(|replica| replica.group.members().len() > 1);
    wait_until("the move begins", async || (0..2).any(has_added_a_member)).await;
    let catalog = cluster.plane(gateway).refresh().await.expect("led");
    let transaction = *catalog.work.transactions.keys().next().expect("under way");
    let unknown = cluster.define(gateway, CatalogChange::KillTransaction(99)).await.expect_err("there is none");
    assert_eq!(unknown.state(), SqlState::UndefinedObject);
    cluster.define(gateway, CatalogChange::KillTransaction(transaction)).await.expect("killed");
    network.heal(&cluster.settings[2].endpoint);
    cluster.wait_for_moves(gateway).await;
    assert_eq!(cluster.plane(gateway).catalog().vgroups, before);
    assert_eq!(read(&*cluster.plane(gateway), &meters).await.len(), 40);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_are_rebalanced_on_join_and_drop() {
    let mut cluster = Cluster::start_with(Some(LocalNetwork::new()), |_| {}).await;
    let (database, meters) = cluster.create_database(4, 3).await;
    let writers = Writers::start(cluster.planes(), database, &meters, 0);
    cluster.add_dnode(|_| {}).await;
    wait_until("the new dnode is given vgroups", async || {
        cluster.replica_counts(3, "d").get(&4).is_some_and(|vnodes| *vnodes >= 2)
    })
    .await;
    cluster.wait_for_moves(3).await;

    // Drop the dnode that created the cluster, which leads the most groups.
    let begin = Instant::now();
    let drop = |force| CatalogChange::DropDnode { dnode: DnodeId(1), force, automatic: false };
    cluster.define(1, drop(false)).await.expect("begun");
    let twice = cluster.define(1, drop(false)).await;
    assert!(twice.is_err(), "{twice:?}");
    wait_until("it is drained", async || {
        !cluster.plane(1).refresh().await.expect("led").dnodes.contains_key(&DnodeId(1))
    })
    .await;
    println!("drained in {:?}", begin.elapsed());
    let why = tokio::time::timeout(wait_timeout(), cluster.nodes[0].as_ref().expect("runs").wait_until_failed())
        .await
        .expect("told");
    assert!(why.contains("was dropped"), "{why}");
    let (written, longest) = writers.stop_ignoring(0).await;
    println!("{written} rows, the longest write took {longest:?}");
    cluster.stop_dnode(0).await;
    let Err(StartError::NotJoined(why)) = cluster.start_dnode(0).await else { panic!("it was taken back") };
    assert!(why.contains("was dropped") && why.contains("CREATE DNODE"), "{why}");
    assert!(read(&*cluster.plane(1), &meters).await.len() >= written);
    // Three dnodes host three replicas, so no further dnode can be dropped.
    let refused =
        cluster.define(1, CatalogChange::DropDnode { dnode: DnodeId(2), force: false, automatic: false }).await;
    let refused = refused.expect_err("no room");
    assert!(refused.to_string().contains("more dnodes are needed"), "{refused}");

    // With a wiped directory, the dnode is rejected until CREATE DNODE, and then joins with a new id.
    std::fs::remove_dir_all(&cluster.settings[0].data_dir).expect("wiped");
    cluster.settings[0].first_ep = cluster.settings[1].endpoint.clone();
    let Err(StartError::NotJoined(why)) = cluster.start_dnode(0).await else { panic!("it was taken") };
    assert!(why.contains("CREATE DNODE 'd1:6030'"), "{why}");
    let create = CatalogChange::CreateDnode { endpoint: "d1:6030".to_owned(), support_vnodes: 64 };
    cluster.define(1, create).await.expect("authorised");
    cluster.start_dnode(0).await.expect("joins");
    assert_eq!(cluster.nodes[0].as_ref().expect("runs").dnode(), DnodeId(5));
    assert!(read(&*cluster.plane(0), &meters).await.len() >= written);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_unreachable_dnode_is_dropped_and_replicas_are_rebuilt() {
    let short = |settings: &mut Settings| settings.offline_threshold_s = 1;
    let mut cluster = Cluster::start_with(Some(LocalNetwork::new()), short).await;
    cluster.add_dnode(short).await;
    let (database, meters) = cluster.create_database(2, 3).await;
    write(&*cluster.plane(0), database, rows(&meters, &["a", "b", "c", "d"], 0, 10)).await.expect("written");
    cluster.kill(2).await;
    let catalog = eventually(async || {
        let catalog = cluster.plane(0).refresh().await.expect("led");
        if catalog.dnodes.contains_key(&DnodeId(3)) { Err("dnode 3 is not dropped".into()) } else { Ok(catalog) }
    })
    .await;
    let names: Vec<&str> = catalog.work.alerts.iter().map(|alert| alert.name.as_str()).collect();
    assert_eq!(names, ["offline", "dropped"]);
    cluster.wait_for_moves(0).await;
    assert_eq!(cluster.replica_counts(0, "d"), BTreeMap::from([(1, 2), (2, 2), (4, 2)]));
    let Err(StartError::NotJoined(why)) = cluster.start_dnode(2).await else { panic!("it was taken back") };
    assert!(why.contains("was dropped"), "{why}");

    // The next unreachable dnode is not dropped, because no other dnode can take its replicas.
    cluster.kill(3).await;
    wait_until("it is noticed", async || cluster.plane(0).catalog().work.unreachable.contains_key(&DnodeId(4))).await;
    // The leader proposes the same change when the threshold has passed.
    let automatic = CatalogChange::DropDnode { dnode: DnodeId(4), force: true, automatic: true };
    let refused = cluster.define(0, automatic).await.expect_err("no dnode can take its replicas");
    assert_eq!(refused.state(), SqlState::ConfigurationLimitExceeded, "{refused}");
    let catalog = cluster.plane(0).refresh().await.expect("led");
    assert!(catalog.dnodes.contains_key(&DnodeId(4)) && catalog.work.unreachable.contains_key(&DnodeId(4)));
    assert_eq!(catalog.work.drain_transaction(DnodeId(4)), None);
    assert_eq!(read(&*cluster.plane(1), &meters).await.len(), 40);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_are_balanced_on_request() {
    let cluster = Cluster::start_with(Some(LocalNetwork::new()), no_balancing).await;
    let (database, meters) = cluster.create_database(6, 3).await;
    write(&*cluster.plane(0), database, rows(&meters, &["a", "b", "c", "d"], 0, 10)).await.expect("written");
    let options = DatabaseOptions { vgroups: 3, replica: 3, ..DatabaseOptions::default() };
    create_database(&*cluster.plane(0), "other", options).await;
    let catalog = cluster.plane(0).catalog();
    let vgroups: Vec<VgroupId> = catalog.database("d").expect("there").vgroups.clone();
    let leaders = |cluster: &Cluster| {
        let mut led = BTreeMap::new();
        for node in cluster.nodes.iter().flatten() {
            for vgroup in &vgroups {
                if node.replica(*vgroup).is_some_and(|replica| replica.group.is_leader()) {
                    *led.entry(node.dnode().0).or_insert(0) += 1;
                }
            }
        }
        led
    };
    let even = async {
        while leaders(&cluster).values().copied().collect::<Vec<i32>>() != [2, 2, 2] {
            let _ = cluster.plane(1).admin(Command::BalanceLeaders(Some(database))).await;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    // First move all leaders to one dnode. Another dnode leads all vgroups of a second database, which must not affect
    // the balance of this one.
    let other = catalog.database("other").expect("there").vgroups.clone();
    let uneven = async {
        for (vgroups, at) in [(&vgroups, 0), (&other, 2)] {
            let dnode = cluster.nodes[at].as_ref().expect("running").dnode();
            for vgroup in vgroups {
                let to =
                    catalog.vgroups[vgroup].replicas.iter().find(|replica| replica.dnode == dnode).expect("on each").id;
                while cluster.leader(*vgroup).await != at {
                    for node in cluster.nodes.iter().flatten() {
                        let _ = node.mover.transfer_leadership(*vgroup, to).await;
                    }
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            }
        }
    };
    tokio::time::timeout(wait_timeout(), uneven).await.expect("one leads all");
    tokio::time::timeout(wait_timeout(), even).await.expect("two each");
    assert_eq!(read(&*cluster.plane(2), &meters).await.len(), 40);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vgroups_move_off_dnode_with_much_more_data() {
    // The threshold exceeds the size of empty vnodes, which would otherwise be moved too.
    let soon = |settings: &mut Settings| (settings.background_ms, settings.balance_bytes) = (20, 100_000);
    let cluster = Cluster::start_with(Some(LocalNetwork::new()), soon).await;
    wait_until("the balance for new dnodes is over", async || cluster.plane(0).catalog().work.new_dnodes.is_empty())
        .await;
    let (database, meters) = cluster.create_database(3, 1).await;
    cluster.wait_for_moves(0).await;
    for vgroup in cluster.plane(0).catalog().database("d").expect("there").vgroups.clone() {
        cluster.define(0, CatalogChange::Redistribute { vgroup, dnodes: vec![DnodeId(1)] }).await.expect("begun");
    }
    cluster.wait_for_moves(0).await;
    assert_eq!(cluster.replica_counts(0, "d"), BTreeMap::from([(1, 3)]));
    let names: Vec<String> = (0..60).map(|table| format!("t{table}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let Change::Rows(mut batch) = rows(&meters, &names, 0, 1_000) else { unreachable!("they are rows") };
    // Use values that do not compress well.
    batch.columns[0].values = Arc::new(Float64Array::from_iter_values((0..60_000).map(|row| f64::from(row).sin())));
    write(&*cluster.plane(0), database, Change::Rows(batch)).await.expect("written");
    cluster.plane(0).admin(Command::Flush(database)).await.expect("flushed");
    wait_until("each holds a third", async || {
        cluster.replica_counts(0, "d") == BTreeMap::from([(1, 1), (2, 1), (3, 1)])
    })
    .await;
    cluster.wait_for_moves(0).await;
    assert_eq!(read(&*cluster.plane(1), &meters).await.len(), 60_000);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_move_to_leader_zone() {
    let mut cluster = Cluster::start_with(Some(LocalNetwork::new()), |settings| {
        no_balancing(settings);
        let zone = if settings.endpoint.starts_with("d2") { "north" } else { "south" };
        zone.clone_into(&mut settings.zone);
    })
    .await;
    let (database, meters) = cluster.create_database(3, 3).await;
    write(&*cluster.plane(0), database, rows(&meters, &["a", "b", "c"], 0, 10)).await.expect("written");
    let nowhere = CatalogChange::LeaderZone { database, zone: "west".to_owned() };
    assert_eq!(cluster.define(0, nowhere).await.expect_err("no dnode is there").state(), SqlState::UndefinedObject);
    cluster.define(0, CatalogChange::LeaderZone { database, zone: "north".to_owned() }).await.expect("done");
    let vgroups = cluster.plane(0).catalog().database("d").expect("there").vgroups.clone();
    for round in 0..2 {
        for vgroup in &vgroups {
            wait_until("the leader is in that zone", async || cluster.leader(*vgroup).await == 1).await;
        }
        // Balancing leaders does not move any out of the zone, and the dnode leads again after a restart.
        cluster.plane(0).admin(Command::BalanceLeaders(Some(database))).await.expect("done");
        if round == 0 {
            cluster.restart(1).await;
        }
    }
    assert_eq!(read(&*cluster.plane(2), &meters).await.len(), 30);
    cluster.shutdown().await;
}
