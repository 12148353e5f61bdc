//! Idle vgroups stop their timers and still serve every kind of request. Faults are tested in `simulation/run/idle.rs`.

use std::sync::Arc;
use std::time::Duration;

use ::tests::wait_until;
use model::VgroupId;
use model::catalog::CatalogChange;
use model::options::DatabaseOptions;
use model::schema::RelationKind;

use super::cluster::Cluster;
use super::dnode::{create, create_database, read, rows, write};
use crate::Node;
use crate::peers::local::LocalNetwork;

/// Creates the database `d` with one vgroup.
pub(super) async fn create_vgroup(node: &Arc<Node>, replica: u8) -> VgroupId {
    create_database(&*node.plane(), "d", DatabaseOptions { replica, vgroups: 1, ..DatabaseOptions::default() }).await;
    node.catalog().database("d").expect("created").vgroups[0]
}

pub(super) fn is_quiescent(node: &Node, vgroup: VgroupId) -> bool {
    node.replica(vgroup).is_some_and(|replica| replica.group.quiescence.is_quiescent())
}

/// Waits until all three replicas are quiescent and the lease has expired. Returns the index of the leader's dnode.
async fn await_quiescence(cluster: &Cluster, vgroup: VgroupId) -> usize {
    wait_until("the vgroup is quiet", async || (0..3).all(|at| is_quiescent(cluster.node(at), vgroup))).await;
    tokio::time::sleep(Duration::from_millis(2 * cluster.settings[0].election_max_ms)).await;
    let leads = |at: &usize| cluster.node(*at).replica(vgroup).is_some_and(|replica| replica.group.is_leader());
    (0..3).find(leads).expect("a quiet vgroup has a leader")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quiescent_leader_accepts_first_proposal_and_transfers_leadership() {
    let cluster = Cluster::start_with(None, |_| {}).await;
    let vgroup = create_vgroup(cluster.node(0), 3).await;

    let node = cluster.node(await_quiescence(&cluster, vgroup).await);
    let leader = node.replica(vgroup).expect("open");
    let catalog = node.catalog();
    let described = &catalog.vgroups[&vgroup];
    leader.begin_epoch(described, described.epoch, node.context.deadline()).await.expect("it needs no retry");
    assert!(!is_quiescent(node, vgroup));

    let leader = await_quiescence(&cluster, vgroup).await;
    let heir = (leader + 1) % 3;
    let replica = cluster.node(heir).replica(vgroup).expect("open").group.replica;
    cluster
        .node(leader)
        .mover
        .transfer_leadership(vgroup, replica)
        .await
        .expect("a quiet follower counts as caught up");
    assert_eq!(await_quiescence(&cluster, vgroup).await, heir);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sole_replica_works_without_timers_and_can_be_moved() {
    let cluster = Cluster::start_with(Some(LocalNetwork::new()), |settings| settings.balance = false).await;
    let plane = cluster.plane(0);
    let vgroup = create_vgroup(cluster.node(0), 1).await;
    let database = plane.catalog().vgroups[&vgroup].database;
    let relation = create(&*plane, database, "s", RelationKind::Super).await;
    let from = cluster.leader(vgroup).await;
    wait_until("the timers stop", async || is_quiescent(cluster.node(from), vgroup)).await;
    write(&*plane, database, rows(&relation, &["t"], 0, 5)).await.expect("written");
    assert!(is_quiescent(cluster.node(from), vgroup));

    let to = cluster.node((from + 1) % 3);
    plane
        .change_catalog(CatalogChange::Redistribute { vgroup, dnodes: vec![to.dnode()] })
        .await
        .expect("the move begins");
    wait_until("it has moved", async || cluster.node(from).replica(vgroup).is_none() && is_quiescent(to, vgroup)).await;
    assert_eq!(read(&*plane, &relation).await.len(), 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_read_of_quiescent_vgroup_sees_all_older_writes() {
    let cluster = Cluster::start_with(Some(LocalNetwork::new()), |_| {}).await;
    let plane = cluster.plane(0);
    let vgroup = create_vgroup(cluster.node(0), 3).await;
    let database = plane.catalog().vgroups[&vgroup].database;
    let relation = create(&*plane, database, "s", RelationKind::Super).await;
    for (table, total) in [("a", 5), ("b", 10)] {
        write(&*plane, database, rows(&relation, &[table], 0, 5)).await.expect("written");
        let follower = (await_quiescence(&cluster, vgroup).await + 1) % 3;
        let staleness = Duration::from_millis(cluster.settings[0].election_max_ms);
        let near = cluster.plane(follower).with_follower_reads(staleness).expect("a cluster has replicas");
        assert_eq!(read(&*near, &relation).await.len(), total);
    }
}
