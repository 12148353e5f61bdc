//! Tests failures of a single vnode on a running dnode: a crash during a snapshot, a failed flush, an endless scan and
//! an unreachable quorum.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ::tests::{wait_timeout, wait_until};
use futures::StreamExt;
use model::catalog::CatalogChange;
use model::options::DatabaseOptions;
use model::plane::Command;
use model::schema::{Relation, RelationKind};
use model::{DataPlane, DatabaseId, DnodeId, SqlState, TimeRange, VgroupId};
use tokio::time::{Instant, timeout};

use super::cluster::Cluster;
use super::dnode::{create, create_database, read, read_vnode, rows, scan, settings, start, stop, write};
use crate::Settings;
use crate::peers::Maintenance;
use crate::peers::local::LocalNetwork;

fn one_vgroup(replica: u8) -> DatabaseOptions {
    DatabaseOptions { vgroups: 1, replica, ..DatabaseOptions::default() }
}

/// Creates a database with one vgroup and a super table.
async fn create_meters(plane: &dyn DataPlane, name: &str, replica: u8) -> (DatabaseId, VgroupId, Arc<Relation>) {
    let database = create_database(plane, name, one_vgroup(replica)).await;
    let meters = create(plane, database, "s", RelationKind::Super).await;
    (database, plane.catalog().database(name).expect("there").vgroups[0], meters)
}

fn vnode_directory(settings: &Settings, vgroup: VgroupId) -> PathBuf {
    settings.data_dir.join("vnode").join(vgroup.0.to_string())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn crash_during_snapshot_install_loses_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    let settings = settings(directory.path());
    let node = start(&settings).await;
    let plane = node.plane();
    let (database, vgroup, relation) = create_meters(&*plane, "d", 1).await;
    write(&*plane, database, rows(&relation, &["a", "b"], 0, 10)).await.expect("written");
    plane.admin(Command::Flush(database)).await.expect("flushed");
    let replica = node.replica(vgroup).expect("here");
    wait_until("the log is purged", async || replica.group.last_purged().is_some()).await;
    drop((replica, plane));
    stop(node).await;

    // Simulate a crash after the old state was moved aside but before the new one was moved in.
    let path = vnode_directory(&settings, vgroup);
    std::fs::rename(&path, path.with_extension("replaced")).expect("moved");
    let new = path.with_extension("complete");
    std::fs::create_dir(&new).expect("made");
    // The leftovers of a dropped vgroup must be removed.
    let gone = path.with_file_name("999.replaced");
    std::fs::create_dir(&gone).expect("made");
    let node = start(&settings).await;
    assert_eq!(read(&*node.plane(), &relation).await.len(), 20);
    assert!(path.exists() && !path.with_extension("replaced").exists() && !new.exists() && !gone.exists());
    stop(node).await;
}

/// Makes the next flush of a vnode fail.
fn break_flush(vnode: &Path) {
    std::fs::remove_dir_all(vnode.join("incoming")).expect("removed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vnode_recovers_from_failed_flush() {
    let directory = tempfile::tempdir().expect("a directory");
    let settings = Settings { background_ms: 20, ..settings(directory.path()) };
    let node = start(&settings).await;
    let plane = node.plane();
    let (database, vgroup, relation) = create_meters(&*plane, "d", 1).await;
    // Fail repeatedly. The backoff before reopening grows each time.
    for round in 0..2 {
        write(&*plane, database, rows(&relation, &["a", "b"], round * 10, 10)).await.expect("written");
        break_flush(&vnode_directory(&settings, vgroup));
        plane.admin(Command::Flush(database)).await.expect_err("the disk has failed");
        wait_until(&format!("writes resume in round {round}"), async || {
            write(&*plane, database, rows(&relation, &["c"], round * 10, 10)).await.is_ok()
        })
        .await;
        assert_eq!(read(&*plane, &relation).await.len() as i64, 30 * (round + 1));
        plane.admin(Command::Flush(database)).await.expect("flushed");
    }
    drop(plane);
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_failed_flush_transfers_leadership_and_recovers() {
    let change = |settings: &mut Settings| settings.background_ms = 20;
    let cluster = Cluster::start_with(Some(LocalNetwork::new()), change).await;
    let (database, vgroup, relation) = create_meters(&*cluster.plane(0), "d", 3).await;
    write(&*cluster.plane(0), database, rows(&relation, &["a", "b"], 0, 10)).await.expect("written");
    let leader = cluster.leader(vgroup).await;
    break_flush(&vnode_directory(&cluster.settings[leader], vgroup));
    let broken = cluster.node(leader).replica(vgroup).expect("here");
    broken.flush().await.expect_err("the disk has failed");
    // There are no writes, so Raft does not notice the failure.
    wait_until("the vnode is reopened", async || {
        cluster.node(leader).replica(vgroup).is_some_and(|now| !Arc::ptr_eq(&now, &broken))
    })
    .await;
    drop(broken);
    for at in 0..3 {
        assert_eq!(read(&*cluster.plane(at), &relation).await.len(), 20, "through {at}");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scan_of_dropped_database_blocks_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    let settings = Settings { background_ms: 20, ..settings(directory.path()) };
    let node = start(&settings).await;
    let plane = node.plane();
    let (database, vgroup, relation) = create_meters(&*plane, "d", 1).await;
    // More rows than a scan reads ahead.
    write(&*plane, database, rows(&relation, &["a", "b"], 0, 100_000)).await.expect("written");
    let mut cursor = scan(&*plane, &relation, vgroup).await;
    let mut read_rows = cursor.next().await.expect("some").expect("reads").num_rows();
    plane.change_catalog(CatalogChange::DropDatabase { database }).await.expect("dropped");
    let others = async {
        for name in ["e", "f"] {
            create_database(&*plane, name, one_vgroup(1)).await;
        }
    };
    timeout(leader_wait(&settings) / 2, others).await.expect("others are not held up");
    // The scan keeps the vgroup's files alive, but not its log.
    wait_until("the log is gone", async || !node.storage.log_groups().contains(&vgroup)).await;
    assert!(vnode_directory(&settings, vgroup).exists());
    while let Some(batch) = cursor.next().await {
        match batch {
            Ok(batch) => read_rows += batch.num_rows(),
            Err(error) => assert_eq!(error.state(), SqlState::CannotConnectNow, "{error}"),
        }
    }
    assert!(read_rows > 0);
    drop(cursor);
    wait_until("the files are gone", async || !vnode_directory(&settings, vgroup).exists()).await;
    drop(plane);
    stop(node).await;
}

fn leader_wait(settings: &Settings) -> Duration {
    Duration::from_millis(settings.leader_wait_ms)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_without_quorum_times_out_with_40003() {
    let network = LocalNetwork::new();
    let change = |settings: &mut Settings| settings.leader_wait_ms = 3_000;
    let cluster = Cluster::start_with(Some(network.clone()), change).await;
    let (database, vgroup, relation) = create_meters(&*cluster.plane(0), "d", 3).await;
    write(&*cluster.plane(0), database, rows(&relation, &["a"], 0, 10)).await.expect("written");
    let leader = cluster.leader(vgroup).await;
    let others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
    let plane = cluster.plane(leader);
    // The table was created through dnode 0, so the leader's catalog replica may not have it yet.
    plane.refresh().await.expect("the current catalog");
    others.iter().for_each(|at| network.partition(&cluster.settings[*at].endpoint));
    let written = timeout(Duration::from_secs(20), write(&*plane, database, rows(&relation, &["a"], 10, 10))).await;
    let unknown = written.expect("answered in time").expect_err("nobody can know");
    assert_eq!(unknown.state(), SqlState::StatementCompletionUnknown, "{unknown}");
    // DDL fails too, because the mnode group has lost the same two dnodes.
    let created = CatalogChange::CreateDatabase { name: "e".to_owned(), options: one_vgroup(1), if_not_exists: false };
    let defined = timeout(Duration::from_secs(20), plane.change_catalog(created)).await.expect("answered in time");
    let state = defined.expect_err("nobody can know").state();
    assert!(matches!(state, SqlState::StatementCompletionUnknown | SqlState::CannotConnectNow), "{state:?}");
    others.iter().for_each(|at| network.heal(&cluster.settings[*at].endpoint));
    let begun = Instant::now();
    while let Err(error) = write(&*plane, database, rows(&relation, &["a"], 20, 10)).await {
        assert!(begun.elapsed() < wait_timeout(), "{error}");
    }
    let found = read(&*plane, &relation).await.len();
    assert!(found == 20 || found == 30, "{found}: a part of a write");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_waiting_for_flush_block_no_thread() {
    let directory = tempfile::tempdir().expect("a directory");
    let settings = Settings { flush_rows: 10, ..settings(directory.path()) };
    let node = start(&settings).await;
    let plane = node.plane();
    let options = DatabaseOptions { vgroups: 3, ..DatabaseOptions::default() };
    let database = create_database(&*plane, "d", options).await;
    let relation = create(&*plane, database, "s", RelationKind::Super).await;
    let tables: Vec<String> = (0..30).map(|table| format!("t{table}")).collect();
    storage::failpoint("flush.start", "pause").expect("the action is valid");
    let writing = tokio::spawn({
        let plane = plane.clone();
        let relation = relation.clone();
        let tables = tables.clone();
        async move {
            let tables: Vec<&str> = tables.iter().map(String::as_str).collect();
            for round in 0..5 {
                write(&*plane, database, rows(&relation, &tables, round * 10, 10)).await.expect("written");
            }
        }
    });
    let ticks = Arc::new(AtomicU64::new(0));
    let ticking = tokio::spawn({
        let ticks = ticks.clone();
        async move {
            loop {
                tokio::time::sleep(Duration::from_millis(10)).await;
                ticks.fetch_add(1, Ordering::Relaxed);
            }
        }
    });
    // This thread is not a runtime worker. Give the writes a second to fill the memtables, then check that tasks still
    // run, however busy the machine is.
    let filled = Instant::now() + Duration::from_secs(1);
    let mut before = 0;
    while ticks.load(Ordering::Relaxed) < before + 10 && filled.elapsed() < wait_timeout() {
        std::thread::park_timeout(Duration::from_millis(100));
        if Instant::now() < filled {
            before = ticks.load(Ordering::Relaxed);
        }
    }
    let ticked = ticks.load(Ordering::Relaxed) - before;
    let waits = !writing.is_finished();
    storage::failpoint("flush.start", "off").expect("off");
    assert!(waits, "there was room for everything");
    assert!(ticked >= 10, "only {ticked} ticks in {:?}", wait_timeout());
    writing.await.expect("no panic");
    ticking.abort();
    assert_eq!(read(&*plane, &relation).await.len(), 30 * 50);
    drop(plane);
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dnodes_writing_to_each_other_do_not_deadlock() {
    let small = |settings: &mut Settings| (settings.memtable_bytes, settings.background_ms) = (1 << 20, 50);
    let cluster = Cluster::start_with(Some(LocalNetwork::new()), small).await;
    // Find one table on each of two dnodes.
    let mut tables: BTreeMap<usize, (DatabaseId, Arc<Relation>)> = BTreeMap::new();
    for number in 0..6 {
        let (database, vgroup, relation) = create_meters(&*cluster.plane(0), &format!("d{number}"), 1).await;
        tables.entry(cluster.leader(vgroup).await).or_insert((database, relation));
    }
    let ends: Vec<usize> = tables.keys().copied().take(2).collect();
    let mut writing = Vec::new();
    for (from, to) in [(ends[0], ends[1]), (ends[1], ends[0])] {
        let (database, relation) = tables[&to].clone();
        cluster.plane(from).refresh().await.expect("known there");
        for session in 0..4 {
            let plane = cluster.plane(from);
            let relation = relation.clone();
            writing.push(tokio::spawn(async move {
                let table = format!("t{from}_{session}");
                for round in 0..6 {
                    // About a quarter of the memtables.
                    let change = rows(&relation, &[&table], round * 20_000, 20_000);
                    write(&*plane, database, change).await.expect("written");
                }
            }));
        }
    }
    for writing in writing {
        timeout(wait_timeout(), writing).await.expect("none waits for ever").expect("none is refused");
    }
    for at in ends {
        assert_eq!(read(&*cluster.plane(at), &tables[&at].1).await.len(), 4 * 6 * 20_000);
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compact_can_be_killed_despite_unreachable_dnode() {
    let network = LocalNetwork::new();
    let cluster = Cluster::start_with(Some(network.clone()), |_| {}).await;
    let (database, _) = cluster.create_database(1, 3).await;
    let vgroup = cluster.plane(0).catalog().database("d").expect("there").vgroups[0];
    wait_until("the third has its vnode", async || cluster.node(2).replica(vgroup).is_some()).await;
    network.partition(&cluster.settings[1].endpoint);
    for (id, other, answer) in [(1, DnodeId(9), Ok(())), (2, DnodeId(2), Err(SqlState::CannotConnectNow))] {
        let third = cluster.node(2);
        let _running =
            third.vnodes.compactions.register((id, vgroup), database, TimeRange::ALL, 0).expect("none is under way");
        let killed = cluster.node(0).maintenance.kill_compact(id, &[other, DnodeId(3)].into()).await;
        assert_eq!(killed.map_err(|error| error.state()), answer);
        let ended = third.vnodes.compact(id, vgroup, TimeRange::ALL).await.expect_err("it was ended");
        assert_eq!(ended.state(), SqlState::QueryCanceled);
    }
    network.heal(&cluster.settings[1].endpoint);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flush_and_compact_wait_for_a_follower_to_catch_up() {
    let network = LocalNetwork::new();
    let cluster = Cluster::start_with(Some(network.clone()), |_| {}).await;
    let (database, vgroup, meters) = create_meters(&*cluster.plane(0), "d", 3).await;
    let follower = (cluster.leader(vgroup).await + 1) % 3;
    let endpoint = &cluster.settings[follower].endpoint;
    wait_until("the follower has its vnode", async || cluster.node(follower).replica(vgroup).is_some()).await;

    let node = cluster.node(follower);
    for (round, compacts) in [false, true].into_iter().enumerate() {
        network.set_starved(endpoint, true);
        write(&*cluster.plane(0), database, rows(&meters, &["a"], 10 * round as i64, 10)).await.expect("written");
        network.set_starved(endpoint, false);
        match compacts {
            true => node.vnodes.compact(1, vgroup, TimeRange::ALL).await.expect("compacted"),
            false => node.maintenance.maintain(vgroup, Maintenance::Flush).await.expect("flushed"),
        }

        let vnode = node.replica(vgroup).expect("running").shard.vnode().expect("open");
        assert_eq!(read_vnode(&vnode, &meters).expect("readable").len(), 10 * (round + 1));
        assert_eq!(vnode.memtable_rows(), 0);
    }
    cluster.shutdown().await;
}
