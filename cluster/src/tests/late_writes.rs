//! Tests that a write does not reach the log after its sender has reported an unknown outcome.

use std::time::Duration;

use ::tests::wait_until;
use model::SqlState;
use model::options::DatabaseOptions;
use model::schema::RelationKind;

use super::cluster::Cluster;
use super::dnode::{create, create_database, read, rows, write};
use crate::peers::local::LocalNetwork;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_that_was_given_up_expires_on_its_way() {
    let network = LocalNetwork::new();
    let cluster = Cluster::start_with(Some(network.clone()), |settings| settings.leader_wait_ms = 3000).await;
    let options = DatabaseOptions { replica: 1, vgroups: 1, ..DatabaseOptions::default() };
    let database = create_database(&*cluster.plane(0), "d", options).await;
    let meters = create(&*cluster.plane(0), database, "s", RelationKind::Super).await;
    let leader = cluster.leader(cluster.plane(0).catalog().databases["d"].vgroups[0]).await;
    let sender = (leader + 1) % 3;
    let clocks = &cluster.node(sender).context.process_clocks;
    let knows_clock = async || clocks.predict(&cluster.settings[leader].endpoint, Duration::ZERO).is_some();
    wait_until("the leader has reported its clock", knows_clock).await;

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
