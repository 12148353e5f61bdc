//! Tests permanently lost dnodes, single dnodes and dnodes that wait for each other. Some cases recover automatically,
//! and others need an operator.

use std::sync::Arc;

use ::tests::{eventually, wait_timeout, wait_until};
use model::catalog::{CatalogChange, CatalogOutcome, is_recovered_from};
use model::options::DatabaseOptions;
use model::schema::RelationKind;
use model::{Catalog, DnodeId, SqlState, VgroupId};
use tokio::time::timeout;

use super::cluster::Cluster;
use super::dnode::{create, create_database, read, rows, write};
use super::moves::no_balancing;
use crate::node::{StartError, force_metadata_recovery};
use crate::peers::local::LocalNetwork;
use crate::{Node, Settings, StartupStatus};

/// Disables automatic balancing and shortens the wait for a leader.
fn fail_fast(settings: &mut Settings) {
    no_balancing(settings);
    settings.leader_wait_ms = 3_000;
}

impl Cluster {
    /// Waits until the catalog of dnode `at` satisfies `holds`.
    async fn wait_for_catalog(&self, at: usize, what: &str, holds: impl Fn(&Catalog) -> bool) -> Arc<Catalog> {
        eventually(async || match self.plane(at).refresh().await {
            Ok(catalog) if holds(&catalog) => Ok(catalog),
            _ => Err(format!("{what}: {:#?}", self.plane(at).catalog().work)),
        })
        .await
    }

    /// Waits until the replica on dnode `at` has the same last entry as the one on `other`.
    async fn wait_caught_up(&self, at: usize, other: usize, vgroup: VgroupId) {
        let last = |at| self.node(at).replica(vgroup).and_then(|replica| replica.group.last_position());
        wait_until("the replica has caught up", async || last(at).is_some() && last(at) == last(other)).await;
    }

    async fn wait_unreachable(&self, at: usize, dnodes: &[u32]) {
        let all = |catalog: &Catalog| dnodes.iter().all(|id| catalog.work.unreachable.contains_key(&DnodeId(*id)));
        self.wait_for_catalog(at, "they are missed", all).await;
    }

    async fn force_drop(&self, at: usize, dnode: u32) {
        let drop = CatalogChange::DropDnode { dnode: DnodeId(dnode), force: true, automatic: false };
        self.define(at, drop).await.expect("begun");
        self.wait_for_catalog(at, "it is gone", |catalog| !catalog.dnodes.contains_key(&DnodeId(dnode))).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_quorum_recovery_restores_vgroup() {
    let network = LocalNetwork::new();
    let mut cluster = Cluster::start_with(Some(network.clone()), fail_fast).await;
    cluster.add_dnode(fail_fast).await;
    let (database, meters) = cluster.create_database(1, 3).await;
    let vgroup = cluster.plane(0).catalog().database("d").expect("there").vgroups[0];
    let dnodes = [1, 3, 4].map(DnodeId).to_vec();
    cluster.define(0, CatalogChange::Redistribute { vgroup, dnodes }).await.expect("begun");
    cluster.wait_for_moves(0).await;
    write(&*cluster.plane(0), database, rows(&meters, &["a", "b"], 0, 10)).await.expect("written");
    // The other two replicas are a majority, and may have acknowledged the write without this one.
    cluster.wait_caught_up(0, 2, vgroup).await;
    let before = cluster.node(0).replica(vgroup).expect("here").group.replica;

    // Two of the three replicas are running but partitioned.
    let away = [2, 3].map(|at: usize| cluster.settings[at].endpoint.clone());
    away.iter().for_each(|endpoint| network.partition(endpoint));
    let accept = || CatalogChange::AcceptLoss(vgroup);
    let early = cluster.define(0, accept()).await.expect_err("they may be back in a moment");
    assert_eq!(early.state(), SqlState::ObjectNotInPrerequisiteState, "{early}");
    cluster.wait_unreachable(0, &[3, 4]).await;
    let drop = CatalogChange::DropDnode { dnode: DnodeId(4), force: true, automatic: false };
    let refused = cluster.define(0, drop).await.expect_err("rows may be lost");
    let way_out = format!("RESTORE VGROUP {} ACCEPT DATA LOSS", vgroup.0);
    assert!(refused.fields().hint.as_ref().is_some_and(|hint| hint.contains(&way_out)), "{refused:?}");
    let unread = cluster.plane(1).lookup(database, &["a".to_owned()]).await.expect_err("nobody leads");
    assert!(unread.to_string().contains("dnode 3 (d3:6030), dnode 4 (d4:6030) are unreachable"), "{unread}");
    assert!(unread.fields().hint.as_ref().is_some_and(|hint| hint.contains(&way_out)), "{unread:?}");

    assert_eq!(cluster.define(1, accept()).await.expect("accepted"), CatalogOutcome::Done);
    write(&*cluster.plane(1), database, rows(&meters, &["a", "b"], 10, 10)).await.expect("it goes on");
    assert_eq!(read(&*cluster.plane(0), &meters).await.len(), 40);
    let alone = cluster.node(0).replica(vgroup).expect("here").group.replica;
    assert!(is_recovered_from(alone, before), "{alone} after {before}");
    // The other surviving dnode gets a new replica.
    cluster.wait_for_catalog(0, "two copies", |catalog| catalog.vgroups[&vgroup].vnodes().count() == 2).await;
    let twice = cluster.define(1, accept()).await.expect_err("it is led");
    assert!(twice.to_string().contains("has a quorum and a leader"), "{twice}");

    // One dnode returns. Its old replica is ignored and then removed.
    network.heal(&away[0]);
    wait_until("the old replica is removed", async || cluster.node(2).replica(vgroup).is_none()).await;
    assert_eq!(read(&*cluster.plane(2), &meters).await.len(), 40);
    // The other dnode never returns.
    cluster.kill(3).await;
    cluster.force_drop(0, 4).await;
    network.heal(&away[1]);
    let Err(StartError::NotJoined(why)) = cluster.start_dnode(3).await else { panic!("it was taken back") };
    assert!(why.contains("was dropped"), "{why}");
    cluster.define(0, CatalogChange::Balance).await.expect("begun");
    cluster.wait_for_moves(0).await;
    assert_eq!(cluster.plane(0).catalog().vgroups[&vgroup].replicas.len(), 3);
    for at in 0..3 {
        cluster.restart(at).await;
    }
    for at in 0..3 {
        assert_eq!(read(&*cluster.plane(at), &meters).await.len(), 40, "through {at}");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_quorum_recovery_restores_metadata() {
    let network = LocalNetwork::new();
    let mut cluster = Cluster::start_with(Some(network.clone()), fail_fast).await;
    let (database, meters) = cluster.create_database(1, 3).await;
    write(&*cluster.plane(0), database, rows(&meters, &["a", "b"], 0, 10)).await.expect("written");
    let vgroup = cluster.plane(2).catalog().database("d").expect("there").vgroups[0];
    cluster.wait_caught_up(2, 0, vgroup).await;
    cluster.stop_dnode(0).await;
    cluster.kill(1).await;
    let why = eventually(async || cluster.node(2).gauges().leaderless.ok_or("no lost quorum is reported".into())).await;
    assert!(why.contains("dnode 1 (d1:6030), dnode 2 (d2:6030) are unreachable"), "{why}");

    let settings = cluster.settings[2].clone();
    let left = network.world(&settings);
    let Err(StartError::InUse(_)) = force_metadata_recovery(left.clone(), &settings, &[1, 2]).await else {
        panic!("it runs")
    };
    cluster.stop_dnode(2).await;
    let refused = async |gone: &[u32], why: &str| {
        let refused = force_metadata_recovery(left.clone(), &settings, gone).await.expect_err(why).to_string();
        assert!(refused.contains(why), "{refused}");
    };
    refused(&[1], "forced recovery is not needed").await;
    refused(&[1, 3], "dnode 3, which is not another member").await;
    // The recovery is rejected if a supposedly lost dnode responds.
    let first = cluster.settings[0].clone();
    let waiting = StartupStatus::default();
    let one = network.world(&first);
    let told = waiting.clone();
    let alive = tokio::spawn(async move { Node::start_with_status(one, first, told).await.map(drop) });
    wait_until("it waits for the others", async || waiting.reason().is_some()).await;
    refused(&[1, 2], "dnode 1 (d1:6030) is listed in --gone but is still running").await;
    alive.abort();
    let _ = alive.await;
    let next = force_metadata_recovery(left, &settings, &[1, 2]).await.expect("restored");
    assert!(next.contains("RESTORE VGROUP") && next.contains("DROP DNODE"), "{next}");

    cluster.start_dnode(2).await.expect("starts alone");
    let Err(StartError::NotJoined(why)) = cluster.start_dnode(1).await else { panic!("it was taken back") };
    assert!(why.contains("was given up"), "{why}");
    cluster.wait_unreachable(2, &[1, 2]).await;
    cluster.define(2, CatalogChange::AcceptLoss(vgroup)).await.expect("accepted");
    assert_eq!(read(&*cluster.plane(2), &meters).await.len(), 20);
    write(&*cluster.plane(2), database, rows(&meters, &["a", "b"], 10, 10)).await.expect("it goes on");
    // The built-in database had its only replica on the first dnode.
    let first = cluster.plane(2).catalog().database("postgres").expect("there").id;
    cluster.define(2, CatalogChange::DropDatabase { database: first }).await.expect("dropped");
    cluster.force_drop(2, 1).await;
    cluster.force_drop(2, 2).await;
    let Err(StartError::NotJoined(why)) = cluster.start_dnode(0).await else { panic!("it was taken back") };
    assert!(why.contains("was dropped"), "{why}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_dnode_adopts_new_endpoint_and_accepts_joins() {
    let network = LocalNetwork::new();
    let mut cluster = Cluster::start_single(Some(network.clone()), no_balancing).await;
    let options = DatabaseOptions { vgroups: 1, ..DatabaseOptions::default() };
    let database = create_database(&*cluster.plane(0), "d", options).await;
    let meters = create(&*cluster.plane(0), database, "s", RelationKind::Super).await;
    write(&*cluster.plane(0), database, rows(&meters, &["a"], 0, 10)).await.expect("written");
    // Change the endpoint once after a crash, when the catalog is only in the log, and once after a clean shutdown.
    cluster.kill(0).await;
    for endpoint in ["second:6030", "third:6030"] {
        cluster.settings[0].endpoint = endpoint.to_owned();
        cluster.start_dnode(0).await.expect("starts");
        assert_eq!(cluster.plane(0).catalog().dnodes[&DnodeId(1)].endpoint, endpoint);
        assert_eq!(read(&*cluster.plane(0), &meters).await.len(), 10);
        cluster.stop_dnode(0).await;
    }
    cluster.start_dnode(0).await.expect("starts");
    cluster.add_dnode(no_balancing).await;
    let vgroup: VgroupId = cluster.plane(1).refresh().await.expect("led").database("d").expect("there").vgroups[0];
    let redistribute = CatalogChange::Redistribute { vgroup, dnodes: vec![DnodeId(2)] };
    cluster.define(1, redistribute).await.expect("begun");
    cluster.wait_for_moves(1).await;
    assert_eq!(read(&*cluster.plane(1), &meters).await.len(), 10);

    // Another dnode now knows the endpoint, so it can no longer change.
    cluster.stop_dnode(0).await;
    cluster.settings[0].endpoint = "fourth:6030".to_owned();
    let Err(StartError::Setting(why)) = cluster.start_dnode(0).await else { panic!("nobody would find it") };
    assert!(why.contains("registered in the cluster as third:6030"), "{why}");
    cluster.settings[0].endpoint = "third:6030".to_owned();
    cluster.start_dnode(0).await.expect("starts");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_dnode_reports_missing_peers() {
    let network = LocalNetwork::new();
    let mut cluster = Cluster::start_with(Some(network.clone()), fail_fast).await;
    for at in 0..3 {
        cluster.stop_dnode(at).await;
    }
    let settings = cluster.settings[0].clone();
    let waiting = StartupStatus::default();
    let world = network.world(&settings);
    let starting = tokio::spawn(Node::start_with_status(world, settings, waiting.clone()));
    let why = eventually(async || waiting.reason().ok_or("the dnode reports no reason".into())).await;
    assert!(why.contains("dnode 2 (d2:6030), dnode 3 (d3:6030) are unreachable"), "{why}");
    cluster.start_dnode(1).await.expect("starts");
    let node = timeout(wait_timeout(), starting).await.expect("in time").expect("no panic").expect("starts");
    assert_eq!(waiting.reason(), None);
    cluster.nodes[0] = Some(node);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_mnodes_have_one_vote_and_the_first_database_three_replicas() {
    let mut cluster = Cluster::start_with(Some(LocalNetwork::new()), |settings| settings.num_of_mnodes = 2).await;
    let grown = |catalog: &Catalog| {
        let first = catalog.database("postgres").expect("there");
        catalog.vgroups[&first.vgroups[0]].vnodes().count() == 3
    };
    cluster.wait_for_catalog(0, "three replicas", grown).await;
    cluster.define(0, CatalogChange::DropMnode(DnodeId(3))).await.expect("dropped");
    let votes = |cluster: &Cluster| cluster.node(0).mnode().voters().len();
    // A group of two would lose its quorum with either of them.
    wait_until("one mnode is left", async || votes(&cluster) == 1).await;
    let leader = cluster.node(0).mnode().leader().expect("led").dnode.0 as usize - 1;
    let (other, left) = if leader == 0 { (1, 0) } else { (0, leader) };
    cluster.kill(other).await;
    cluster.define(left, CatalogChange::TakeWriter).await.expect("it needs nobody");
    let mnodes = cluster.node(left).status.cluster_status().await.mnodes;
    assert!(mnodes.iter().any(|mnode| mnode.role == "leader"), "{mnodes:?}");
    cluster.shutdown().await;
}
