//! Tests vgroup splits during writes and reads through every dnode, and during crashes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ::tests::{wait_timeout, wait_until};
use model::catalog::CatalogChange;
use model::options::DatabaseOptions;
use model::schema::{Relation, RelationKind, Table};
use model::{DataPlane, DatabaseId, SqlState, VgroupId};

use super::cluster::Cluster;
use super::dnode::{create, create_database, read, read_vnode, rows, write};
use super::moves::{Writers, no_balancing};
use crate::peers::local::LocalNetwork;

async fn start(replica: u8) -> (Cluster, DatabaseId, Arc<Relation>) {
    let cluster = Cluster::start_with(Some(LocalNetwork::new()), no_balancing).await;
    let options = DatabaseOptions { replica, vgroups: 1, ..DatabaseOptions::default() };
    let database = create_database(&*cluster.plane(0), "power", options).await;
    let meters = create(&*cluster.plane(0), database, "meters", RelationKind::Super).await;
    (cluster, database, meters)
}

impl Cluster {
    fn vgroups(&self, at: usize) -> Vec<VgroupId> {
        self.plane(at).catalog().database("power").expect("there").vgroups.clone()
    }

    /// Asserts that every dnode returns the same rows, and that every replica has the rows of its vgroup.
    async fn assert_consistent(&self, meters: &Arc<Relation>, expected: usize) {
        let all = read(&*self.plane(0), meters).await;
        assert_eq!(all.len(), expected);
        for at in 1..3 {
            self.plane(at).refresh().await.expect("a catalog");
            assert!(read(&*self.plane(at), meters).await == all, "dnode {}", at + 1);
        }
        for vgroup in self.vgroups(0) {
            let leader = self.node(self.leader(vgroup).await).replica(vgroup).expect("leads");
            let last = leader.group.read_barrier().await.expect("leads");
            let expected = read_vnode(&leader.shard.vnode().expect("open"), meters).expect("reads");
            for node in self.nodes.iter().flatten() {
                let Some(replica) = node.replica(vgroup) else { continue };
                assert!(replica.group.wait_applied(last, wait_timeout()).await, "it catches up");
                let same = read_vnode(&replica.shard.vnode().expect("open"), meters).expect("reads") == expected;
                assert!(same, "{vgroup} on dnode {}", node.dnode());
            }
        }
    }
}

/// Reads all rows repeatedly, and asserts that their number never decreases.
async fn check_monotonic_reads(plane: Arc<dyn DataPlane>, meters: Arc<Relation>, stop: Arc<AtomicBool>) -> usize {
    plane.refresh().await.expect("a catalog");
    let mut known = 0;
    let mut reads = 0;
    while !stop.load(Ordering::Acquire) {
        let vgroups = plane.catalog().relation(meters.suid).expect("there").0.vgroups.clone();
        let mut found = 0;
        for vgroup in vgroups {
            let request = super::dnode::full_scan_request(&meters);
            match plane.scan(vgroup, request).await {
                Ok(stream) => {
                    let batches: Vec<_> = futures::TryStreamExt::try_collect(stream).await.expect("reads");
                    found += batches.iter().map(arrow::array::RecordBatch::num_rows).sum::<usize>();
                }
                Err(error) => {
                    assert_eq!(error.state(), SqlState::SerializationFailure, "{error}");
                    found = usize::MAX;
                    break;
                }
            }
        }
        if found != usize::MAX {
            assert!(found >= known, "{found} rows where {known} had been");
            (known, reads) = (found, reads + 1);
        }
    }
    reads
}

async fn check_splits_under_load(replica: u8) {
    let (mut cluster, database, meters) = start(replica).await;
    let planes = || (0..3).map(|at| cluster.plane(at)).collect::<Vec<_>>();
    let writers = Writers::start(planes(), database, &meters, 0);
    let stop = Arc::new(AtomicBool::new(false));
    let readers: Vec<_> = planes()
        .into_iter()
        .map(|plane| tokio::spawn(check_monotonic_reads(plane, meters.clone(), stop.clone())))
        .collect();
    for round in 0..2 {
        writers.wait_for_progress().await;
        let first = cluster.vgroups(round)[0];
        cluster.define(round, CatalogChange::Split(first)).await.expect("begun");
        cluster.wait_for_moves(round).await;
        assert_eq!(cluster.vgroups(round).len(), round + 2);
    }
    writers.wait_for_progress().await;
    let (written, longest) = writers.stop().await;
    stop.store(true, Ordering::Release);
    for reader in readers {
        assert!(reader.await.expect("it never sees fewer rows") > 0);
    }
    println!("{written} rows written, the longest write took {longest:?}");
    cluster.assert_consistent(&meters, written).await;
    let names = ["w0t0", "w1t3", "w2t5", "w9"].map(str::to_owned);
    for at in 0..3 {
        let found = cluster.plane(at).lookup(database, &names).await.expect("looked up");
        let there: Vec<bool> = found.iter().map(|table| matches!(table, Some(Table::Child(_)))).collect();
        assert_eq!(there, [true, true, true, false]);
        cluster.restart(at).await;
    }
    cluster.wait_for_moves(0).await;
    cluster.assert_consistent(&meters, written).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vgroups_are_split_while_rows_are_written() {
    check_splits_under_load(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_replica_is_split_while_rows_are_written() {
    check_splits_under_load(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_replicas_with_a_witness_are_split_while_rows_are_written() {
    check_splits_under_load(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn split_survives_any_crash_or_is_aborted() {
    let (mut cluster, database, meters) = start(3).await;
    write(&*cluster.plane(0), database, rows(&meters, &["a", "b", "c", "d"], 0, 50)).await.expect("written");
    // After an aborted split, the vgroup accepts writes as before.
    let whole = cluster.vgroups(0)[0];
    cluster.define(0, CatalogChange::Split(whole)).await.expect("begun");
    let busy = cluster.define(1, CatalogChange::Split(whole)).await.expect_err("once at a time");
    assert_eq!(busy.state(), SqlState::ObjectInUse);
    let transaction = cluster.plane(0).catalog().work.last_transaction;
    let killed = cluster.define(0, CatalogChange::KillTransaction(transaction)).await;
    cluster.wait_for_moves(0).await;
    assert_eq!(cluster.vgroups(0).len(), if killed.is_ok() { 1 } else { 2 });
    write(&*cluster.plane(1), database, rows(&meters, &["a", "b"], 50, 50)).await.expect("written");
    cluster.assert_consistent(&meters, 300).await;
    // Kill the leader at various points of the split.
    for (round, wait) in [0, 60, 150].into_iter().enumerate() {
        let first = cluster.vgroups(0)[0];
        let before = cluster.vgroups(0).len();
        let leader = cluster.leader(first).await;
        let other = (leader + 1) % 3;
        cluster.define(other, CatalogChange::Split(first)).await.expect("begun");
        tokio::time::sleep(std::time::Duration::from_millis(wait)).await;
        cluster.kill(leader).await;
        let from = 200 + 50 * round as i64;
        write(&*cluster.plane(other), database, rows(&meters, &["a", "e"], from, 50)).await.expect("written");
        cluster.start_dnode(leader).await.expect("starts again");
        cluster.wait_for_moves(other).await;
        cluster.plane(0).refresh().await.expect("a catalog");
        assert_eq!(cluster.vgroups(0).len(), before + 1);
        cluster.assert_consistent(&meters, 300 + 100 * (round + 1)).await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stuck_split_does_not_block_writers_forever() {
    let soon = |settings: &mut crate::Settings| {
        no_balancing(settings);
        settings.leader_wait_ms = 2_000;
    };
    let cluster = Cluster::start_with(Some(LocalNetwork::new()), soon).await;
    let options = DatabaseOptions { replica: 3, vgroups: 1, ..DatabaseOptions::default() };
    let database = create_database(&*cluster.plane(0), "power", options).await;
    let meters = create(&*cluster.plane(0), database, "meters", RelationKind::Super).await;
    write(&*cluster.plane(0), database, rows(&meters, &["a", "b"], 0, 50)).await.expect("written");
    let whole = cluster.vgroups(0);
    let other = (cluster.leader(whole[0]).await + 1) % 3;
    // One replica is reachable but cannot create its copy of a new vgroup.
    let part = cluster.plane(0).refresh().await.expect("a catalog").next.vgroup;
    let copy = cluster.settings[other].data_dir.join("vnode").join(format!("{}.copy", part.0));
    std::fs::write(copy, b"in the way").expect("written");
    // The write needed only a quorum, so this replica may not exist yet.
    wait_until("the replica is open", async || cluster.node(other).replica(whole[0]).is_some()).await;
    let epoch = || cluster.node(other).replica(whole[0]).expect("it has one").shard.vnode().expect("open").epoch();
    // Read the epoch from the catalog, because the replica may not have applied its first entry yet.
    let before = cluster.node(0).catalog().vgroups[&whole[0]].epoch;
    cluster.define(0, CatalogChange::Split(whole[0])).await.expect("begun");
    wait_until("the vgroup refuses writes", async || epoch() > before).await;
    write(&*cluster.plane(1), database, rows(&meters, &["a", "b"], 50, 50)).await.expect("written in the end");
    let catalog = cluster.plane(1).refresh().await.expect("a catalog");
    assert!(catalog.split_of(whole[0]).is_none(), "it had to wait until the split was given up");
    assert_eq!(cluster.vgroups(1), whole);
    cluster.assert_consistent(&meters, 200).await;
    cluster.shutdown().await;
}
