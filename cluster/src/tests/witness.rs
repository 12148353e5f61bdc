//! Tests vgroups with two replicas and a witness: the failure of each member, with the replicas in sync or not, and
//! changes to and from this layout.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ::tests::{eventually, wait_timeout, wait_until};
use model::catalog::{CatalogChange, is_witness};
use model::options::DatabaseOptions;
use model::schema::{Relation, RelationKind};
use model::{DatabaseId, DnodeId, SqlState, VgroupId};

use super::cluster::Cluster;
use super::corruption::flip_bit;
use super::dnode::{create, create_database, read, rows, write};
use super::moves::{Writers, no_balancing};
use crate::Settings;
use crate::node::StartError;
use crate::peers::local::LocalNetwork;

/// The index of the arbitrator in `Cluster::nodes`.
const ARBITRATOR: usize = 2;

/// Configures two ordinary dnodes and a third as their arbitrator, which waits to be invited.
fn with_arbitrator(settings: &mut Settings) {
    settings.balance = false;
    // Use long timeouts. Otherwise a busy machine could make a replica seem unreachable, and the witness would get
    // entries that the surviving replica lacks.
    (settings.election_min_ms, settings.election_max_ms) = (1_500, 2_500);
    if settings.endpoint == "d3:6030" {
        settings.support_vnodes = 0;
        settings.first_ep.clear();
    } else {
        settings.arbitrator = "d3:6030".to_owned();
    }
}

/// A cluster with one vgroup of two replicas.
struct WitnessCluster {
    cluster: Cluster,
    network: LocalNetwork,
    database: DatabaseId,
    meters: Arc<Relation>,
    vgroup: VgroupId,
    /// The number of acknowledged rows.
    rows: i64,
}

impl WitnessCluster {
    async fn start() -> Self {
        let network = LocalNetwork::new();
        let cluster = Cluster::start_with(Some(network.clone()), with_arbitrator).await;
        let options = DatabaseOptions { vgroups: 1, replica: 2, ..DatabaseOptions::default() };
        let database = create_database(&*cluster.plane(0), "d", options).await;
        let meters = create(&*cluster.plane(0), database, "s", RelationKind::Super).await;
        let vgroup = cluster.plane(0).catalog().database("d").expect("there").vgroups[0];
        let mut pair = Self { cluster, network, database, meters, vgroup, rows: 0 };
        pair.write(0).await;
        pair.wait_for_sync().await;
        pair
    }

    /// Writes ten rows through a dnode, and retries until they are acknowledged. Returns the time taken.
    async fn write(&mut self, at: usize) -> Duration {
        let begin = Instant::now();
        loop {
            let plane = self.cluster.plane(at);
            let known = plane.refresh().await.is_ok();
            let written = write(&*plane, self.database, rows(&self.meters, &["a"], self.rows, 10)).await;
            match written {
                Ok(_) => break,
                Err(error) => {
                    let away = [SqlState::CannotConnectNow, SqlState::StatementCompletionUnknown];
                    assert!(!known || away.contains(&error.state()), "{error}");
                }
            }
            assert!(begin.elapsed() < wait_timeout(), "nobody takes a write");
        }
        self.rows += 10;
        begin.elapsed()
    }

    /// Waits for a leader, and asserts that exactly the acknowledged rows exist.
    async fn assert_all_rows(&self, at: usize) {
        let found = async {
            let plane = self.cluster.plane(at);
            while plane.lookup(self.database, &["a".to_owned()]).await.is_err() {}
            read(&*plane, &self.meters).await.len() as i64
        };
        let found = tokio::time::timeout(wait_timeout(), found).await.expect("somebody leads");
        assert_eq!(found, self.rows, "through dnode {}", at + 1);
    }

    /// Returns the indexes of the leader and the follower.
    async fn roles(&self) -> (usize, usize) {
        let leads = |at: usize| {
            let replica = self.cluster.nodes[at].as_ref().and_then(|node| node.replica(self.vgroup));
            async move {
                match replica {
                    Some(replica) => replica.group.read_barrier().await.is_ok(),
                    None => false,
                }
            }
        };
        eventually(async || {
            for at in 0..2 {
                if leads(at).await {
                    return Ok((at, 1 - at));
                }
            }
            Err("neither replica is the leader".into())
        })
        .await
    }

    /// Waits until both replicas have the same log, and the witness is not ahead of them.
    async fn wait_for_sync(&self) {
        let last =
            |at: usize| self.cluster.node(at).replica(self.vgroup).and_then(|replica| replica.group.last_position());
        let told = || self.witness_last_index();
        wait_until("both have everything", async || {
            last(0).is_some() && last(0) == last(1) && told() <= last(0).map(|last| last.index)
        })
        .await;
    }

    /// Returns the index of the witness's last entry, if the witness is running.
    fn witness_last_index(&self) -> Option<u64> {
        self.cluster.nodes[ARBITRATOR].as_ref().and_then(|node| node.vnodes.witness_last_index(self.vgroup))
    }

    fn role(&self, at: usize) -> Option<&'static str> {
        self.cluster.nodes[at].as_ref().and_then(|node| node.replica(self.vgroup)).map(|replica| replica.group.role())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn arbitrator_may_fail_but_is_rejected_after_losing_its_state() {
    let mut pair = WitnessCluster::start().await;
    let catalog = pair.cluster.plane(0).catalog();
    let replicas = &catalog.vgroups[&pair.vgroup].replicas;
    assert_eq!(
        replicas.iter().map(|replica| (replica.dnode.0, replica.is_witness())).collect::<Vec<_>>()[2],
        (3, true)
    );
    assert_eq!(replicas.len(), 3);
    let status = pair.cluster.status(1).await;
    let status_on =
        |dnode: u32| status.vnodes.iter().find(|vnode| vnode.vgroup == pair.vgroup && vnode.dnode == DnodeId(dnode));
    assert_eq!(status_on(3).expect("shown").role, "arb");

    pair.cluster.kill(ARBITRATOR).await;
    for at in [0, 1] {
        pair.write(at).await;
        pair.assert_all_rows(at).await;
    }
    pair.cluster.start_dnode(ARBITRATOR).await.expect("it knows the cluster now");
    pair.write(0).await;

    // The arbitrator returns with an empty directory, so it has lost its votes.
    pair.cluster.kill(ARBITRATOR).await;
    std::fs::remove_dir_all(&pair.cluster.settings[ARBITRATOR].data_dir).expect("wiped");
    let Err(StartError::NotJoined(why)) = pair.cluster.start_dnode(ARBITRATOR).await else {
        panic!("it was taken back")
    };
    assert!(why.contains("already joined with a different data directory"), "{why}");
    pair.write(1).await;
    pair.assert_all_rows(0).await;
    pair.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn either_in_sync_replica_may_fail() {
    let mut pair = WitnessCluster::start().await;
    // Kill the follower first, and then the leader.
    for leader in [false, true] {
        let (leads, follows) = pair.roles().await;
        pair.wait_for_sync().await;
        let (away, stays) = if leader { (leads, follows) } else { (follows, leads) };
        pair.cluster.kill(away).await;
        let took = pair.write(stays).await;
        println!("{} died: the next write took {took:?}", if leader { "the leader" } else { "the other replica" });
        pair.write(stays).await;
        pair.assert_all_rows(stays).await;
        pair.cluster.start_dnode(away).await.expect("starts again");
        pair.wait_for_sync().await;
        pair.write(away).await;
        pair.assert_all_rows(away).await;
    }
    // Kill both. The one that returns has all rows.
    pair.wait_for_sync().await;
    pair.cluster.kill(0).await;
    pair.cluster.kill(1).await;
    pair.cluster.start_dnode(1).await.expect("starts again");
    pair.assert_all_rows(1).await;
    pair.write(1).await;
    pair.cluster.start_dnode(0).await.expect("starts again");
    pair.assert_all_rows(0).await;
    pair.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_continues_after_failed_transfer() {
    let mut pair = WitnessCluster::start().await;
    let (leads, follows) = pair.roles().await;
    let group_on = |at: usize| pair.cluster.node(at).replica(pair.vgroup).expect("open").group.clone();
    let leader = group_on(leads);
    let heir = group_on(follows).replica;
    pair.network.partition(&pair.cluster.settings[follows].endpoint);
    let late = leader.transfer_leadership(heir).await.expect_err("it cannot be asked");
    assert!(late.to_string().contains("timed out"), "{late}");
    pair.write(leads).await;
    pair.network.heal(&pair.cluster.settings[follows].endpoint);
    pair.wait_for_sync().await;
    // A second leader transfer succeeds.
    leader.transfer_leadership(heir).await.expect("it leads");
    drop(leader);
    pair.write(follows).await;
    pair.assert_all_rows(leads).await;
    pair.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_lacks_rows_never_leads() {
    let mut pair = WitnessCluster::start().await;
    let (leads, follows) = pair.roles().await;
    pair.cluster.kill(follows).await;
    pair.write(leads).await;
    // Only the leader has these rows. Kill it, and restart the other replica.
    pair.cluster.kill(leads).await;
    pair.cluster.settings[follows].leader_wait_ms = 3_000;
    pair.cluster.start_dnode(follows).await.expect("starts again");
    let plane = pair.cluster.plane(follows);
    let refused = write(&*plane, pair.database, rows(&pair.meters, &["a"], pair.rows, 10)).await;
    assert_eq!(refused.expect_err("rows are missing").state(), SqlState::CannotConnectNow);
    assert_ne!(pair.role(follows), Some("leader"));
    pair.cluster.start_dnode(leads).await.expect("starts again");
    pair.assert_all_rows(follows).await;
    pair.write(follows).await;
    pair.assert_all_rows(leads).await;
    pair.cluster.shutdown().await;
}

/// Writes a row while the follower responds but receives no entries, and then kills the leader. Returns whether the row
/// was acknowledged, and whether the follower became the leader.
async fn kill_leader_of_slow_replica(gate: bool) -> (bool, bool) {
    let mut pair = WitnessCluster::start().await;
    let (leads, follows) = pair.roles().await;
    if !gate {
        pair.cluster.node(leads).replica(pair.vgroup).expect("open").group.disable_witness_gate();
    }
    let slow = pair.cluster.settings[follows].endpoint.clone();
    pair.network.set_starved(&slow, true);
    let plane = pair.cluster.plane(leads);
    let change = rows(&pair.meters, &["a"], pair.rows, 10);
    let database = pair.database;
    let writing = tokio::spawn(async move { write(&*plane, database, change).await.is_ok() });
    let patience = if gate { Duration::from_millis(500) } else { wait_timeout() };
    let acknowledged = tokio::time::timeout(patience, writing).await.is_ok_and(|written| written.expect("no panic"));
    pair.cluster.kill(leads).await;
    pair.network.set_starved(&slow, false);
    let patience = if gate { wait_timeout() } else { Duration::from_secs(8) };
    let led = async {
        while pair.role(follows) != Some("leader") {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let led = tokio::time::timeout(patience, led).await.is_ok();
    if led {
        pair.assert_all_rows(follows).await;
        pair.write(follows).await;
    }
    pair.cluster.shutdown().await;
    (acknowledged, led)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn witness_gate_prevents_data_loss_on_single_failure() {
    assert_eq!(kill_leader_of_slow_replica(true).await, (false, true));
    // Without the gate, the witness acknowledges a row that only the lost leader has.
    assert_eq!(kill_leader_of_slow_replica(false).await, (true, false));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn returning_witness_catches_up_past_purged_log() {
    let mut pair = WitnessCluster::start().await;
    pair.cluster.kill(ARBITRATOR).await;
    let (leads, follows) = pair.roles().await;
    for _ in 0..3 {
        pair.write(leads).await;
        let flush = model::plane::Command::Flush(pair.database);
        pair.cluster.plane(leads).admin(flush).await.expect("flushed");
    }
    let leader = pair.cluster.node(leads).replica(pair.vgroup).expect("open");
    wait_until("the log is purged without the witness", async || {
        leader.group.notify_flushed().await.expect("told");
        leader.group.last_purged().is_some()
    })
    .await;
    drop(leader);
    pair.cluster.start_dnode(ARBITRATOR).await.expect("starts again");
    pair.wait_for_sync().await;
    pair.cluster.kill(follows).await;
    pair.write(leads).await;
    pair.assert_all_rows(leads).await;
    // The witness keeps its position across a restart.
    let heard = pair.witness_last_index();
    pair.cluster.restart(ARBITRATOR).await;
    assert!(pair.witness_last_index() >= heard);
    pair.write(leads).await;
    pair.cluster.start_dnode(follows).await.expect("starts again");
    pair.wait_for_sync().await;
    pair.assert_all_rows(follows).await;
    // If its state file is corrupt, the witness is rebuilt and votes again.
    pair.cluster.stop_dnode(ARBITRATOR).await;
    let state = pair.cluster.settings[ARBITRATOR].data_dir.join("boot").join(format!("witness-{}", pair.vgroup.0));
    flip_bit(&state, 9, 3);
    pair.cluster.start_dnode(ARBITRATOR).await.expect("starts again");
    wait_until("the witness is made anew", async || {
        pair.cluster.node(ARBITRATOR).status.local_status().vnodes.iter().any(|vnode| vnode.role == "arb")
    })
    .await;
    pair.cluster.kill(leads).await;
    pair.write(follows).await;
    pair.assert_all_rows(follows).await;
    pair.cluster.start_dnode(leads).await.expect("starts again");
    pair.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_counts_from_one_to_five_work() {
    let mut cluster = Cluster::start_with(Some(LocalNetwork::new()), no_balancing).await;
    let (database, meters) = cluster.create_database(2, 1).await;
    let writers = Writers::start(cluster.planes(), database, &meters, 0);
    let witnesses = |cluster: &Cluster| {
        let catalog = cluster.plane(0).catalog();
        let vgroups = catalog.vgroups.values().filter(|vgroup| vgroup.database == database);
        for vgroup in vgroups.clone() {
            let dnodes: std::collections::BTreeSet<DnodeId> =
                vgroup.replicas.iter().map(|replica| replica.dnode).collect();
            assert_eq!(dnodes.len(), vgroup.replicas.len(), "{vgroup:?}");
        }
        vgroups.flat_map(|vgroup| &vgroup.replicas).filter(|replica| is_witness(replica.id)).count()
    };
    // With three dnodes, all of them are needed, so a vnode must replace a witness and vice versa.
    for (replica, expected) in [(2, 2), (3, 0), (2, 2)] {
        cluster.set_replicas(1, "d", replica).await.expect("begun");
        cluster.wait_for_moves(2).await;
        assert_eq!(witnesses(&cluster), expected, "REPLICA {replica}");
    }
    let refused = cluster.set_replicas(1, "d", 4).await.expect_err("three dnodes");
    assert!(refused.to_string().contains("more dnodes are needed"), "{refused}");
    cluster.add_dnode(no_balancing).await;
    // A replica can move to the dnode that hosts the witness.
    let catalog = cluster.plane(0).refresh().await.expect("led");
    let vgroups = catalog.vgroups.values().filter(|vgroup| vgroup.database == database);
    let host = vgroups.flat_map(|vgroup| &vgroup.replicas).find(|replica| replica.is_witness()).expect("two").dnode;
    let dnodes = catalog
        .vgroups
        .values()
        .find(|vgroup| vgroup.replicas.iter().any(|replica| replica.is_witness() && replica.dnode == host));
    let vgroup = dnodes.expect("it has one").id;
    let mut rows_on: Vec<DnodeId> = catalog.vgroups[&vgroup].vnodes().map(|replica| replica.dnode).collect();
    rows_on[0] = host;
    let redistribute = CatalogChange::Redistribute { vgroup, dnodes: rows_on };
    cluster.define(3, redistribute).await.expect("the witness makes room");
    cluster.wait_for_moves(3).await;
    assert_eq!(witnesses(&cluster), 2);
    cluster.add_dnode(no_balancing).await;
    for (replica, expected) in [(4, 2), (5, 0), (4, 2), (1, 0)] {
        cluster.set_replicas(1, "d", replica).await.expect("begun");
        cluster.wait_for_moves(2).await;
        assert_eq!(witnesses(&cluster), expected, "REPLICA {replica}");
    }
    let (written, longest) = writers.stop().await;
    println!("{written} rows, the longest write took {longest:?}");
    for at in 0..5 {
        assert_eq!(read(&*cluster.plane(at), &meters).await.len(), written, "through gateway {at}");
    }
    cluster.shutdown().await;
}
