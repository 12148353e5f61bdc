//! Tests that a write does not reach the log after its sender has reported an error.

use std::time::Duration;

use ::tests::wait_until;
use model::SqlState;
use model::lock::{LeaseId, WriteGuard};
use model::options::DatabaseOptions;
use model::schema::RelationKind;
use model::write::WriteBatch;

use super::cluster::Cluster;
use super::dnode::{create, create_database, read, rows, write};
use crate::peers::local::LocalNetwork;

/// Returns another dnode than `leader`, once it knows that one's clock and can set deadlines by it.
async fn find_sender(cluster: &Cluster, leader: usize) -> usize {
    let sender = (leader + 1) % 3;
    let clocks = &cluster.node(sender).context.process_clocks;
    let knows_clock = async || clocks.predict(&cluster.settings[leader].endpoint, Duration::ZERO).is_some();
    wait_until("the leader has reported its clock", knows_clock).await;
    sender
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_that_was_given_up_expires_on_its_way() {
    let network = LocalNetwork::new();
    let cluster = Cluster::start_with(Some(network.clone()), |settings| settings.leader_wait_ms = 3000).await;
    let options = DatabaseOptions { replica: 1, vgroups: 1, ..DatabaseOptions::default() };
    let database = create_database(&*cluster.plane(0), "d", options).await;
    let meters = create(&*cluster.plane(0), database, "s", RelationKind::Super).await;
    let leader = cluster.leader(cluster.plane(0).catalog().databases["d"].vgroups[0]).await;
    let sender = find_sender(&cluster, leader).await;

    let plane = cluster.plane(sender);
    network.hold_writes();
    let error = write(&*plane, database, rows(&meters, &["a"], 0, 5)).await.expect_err("no answer");
    assert_eq!(error.state(), SqlState::StatementCompletionUnknown, "{error}");
    assert!(network.release_writes().await > 0);
    assert_eq!(read(&*plane, &meters).await, []);

    write(&*plane, database, rows(&meters, &["a"], 0, 3)).await.expect("written");
    assert_eq!(read(&*plane, &meters).await.len(), 3);
    drop(plane);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_without_its_locks_fails_before_a_lost_attempt_expires() {
    let network = LocalNetwork::new();
    let cluster = Cluster::start_with(Some(network.clone()), |settings| settings.leader_wait_ms = 600_000).await;
    let options = DatabaseOptions { replica: 1, vgroups: 1, ..DatabaseOptions::default() };
    let database = create_database(&*cluster.plane(0), "d", options).await;
    let meters = create(&*cluster.plane(0), database, "s", RelationKind::Super).await;
    let vgroup = cluster.plane(0).catalog().databases["d"].vgroups[0];
    let leader = cluster.leader(vgroup).await;
    let sender = find_sender(&cluster, leader).await;

    // The leader does not know this lease, as after a failover.
    let guards = [WriteGuard { database, vgroup, lease: LeaseId(1) }];
    let batch = WriteBatch { database, changes: vec![rows(&meters, &["a"], 0, 5)] };
    let plane = cluster.plane(sender);
    network.hold_writes();
    let writer = tokio::spawn(async move { plane.write_guarded(batch, &guards).await?.total() });
    wait_until("an attempt is lost", async || network.has_held_writes()).await;
    network.release_writes().await;

    wait_until("the write has ended", async || writer.is_finished()).await;
    let error = writer.await.expect("no panic").expect_err("no locks");
    assert_eq!(error.state(), SqlState::SerializationFailure, "{error}");
    assert_eq!(read(&*cluster.plane(sender), &meters).await, []);
    cluster.shutdown().await;
}
