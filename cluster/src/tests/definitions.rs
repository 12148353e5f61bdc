//! Tests that a dnode whose catalog lags knows it, and deletes nothing by it.

use ::tests::wait_until;
use model::catalog::CatalogChange;
use model::options::DatabaseOptions;
use model::plane::Command;
use model::schema::RelationKind;
use model::{SqlState, VgroupId};

use super::cluster::Cluster;
use super::dnode::{create, create_database};
use crate::peers::Maintenance;
use crate::peers::local::LocalNetwork;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dnode_that_misses_ddl_hears_of_it_and_deletes_nothing() {
    let network = LocalNetwork::new();
    let cluster = Cluster::start_with(Some(network.clone()), |settings| settings.leader_wait_ms = 3000).await;
    let options = DatabaseOptions { replica: 1, vgroups: 3, ..DatabaseOptions::default() };
    let database = create_database(&*cluster.plane(0), "d", options.clone()).await;
    let lagging = (1..3).find(|at| !cluster.node(*at).mnode().is_leader()).expect("one leader at most");
    let plane = cluster.plane(lagging);
    let node = cluster.node(lagging);
    let is_led = |vgroup: &VgroupId| plane.is_leader(*vgroup);
    let vgroup = plane.catalog().databases["d"].vgroups.iter().copied().find(is_led).expect("one on each dnode");

    network.withhold_catalog(&cluster.settings[lagging].endpoint);
    let options = DatabaseOptions { keep_minutes: options.keep_minutes.map(|minutes| 2 * minutes), ..options };
    cluster.plane(0).change_catalog(CatalogChange::AlterDatabase { database, options }).await.expect("altered");
    assert!(plane.is_catalog_behind());
    let refused = node.maintenance.maintain(vgroup, Maintenance::Trim).await.expect_err("its KEEP is old");
    assert_eq!(refused.state(), SqlState::CannotConnectNow, "{refused}");

    network.heal(&cluster.settings[lagging].endpoint);
    wait_until("it has caught up", async || !plane.is_catalog_behind()).await;
    plane.admin(Command::Trim(database)).await.expect("trimmed");

    // A dnode that was cut off hears of the change from the reports of the others.
    network.partition(&cluster.settings[lagging].endpoint);
    create(&*cluster.plane(0), database, "s", RelationKind::Super).await;
    assert!(!plane.is_catalog_behind());
    network.withhold_catalog(&cluster.settings[lagging].endpoint);
    network.reconnect(&cluster.settings[lagging].endpoint);
    wait_until("it has heard of the change", async || plane.is_catalog_behind()).await;

    network.heal(&cluster.settings[lagging].endpoint);
    drop(plane);
    cluster.shutdown().await;
}
