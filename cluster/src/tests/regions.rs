//! Tests one cluster across regions: the placement of replicas, witnesses and mnodes, follower reads, and the sudden
//! loss of a region.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ::tests::{wait_timeout, wait_until};
use model::catalog::{Catalog, CatalogChange};
use model::options::DatabaseOptions;
use model::schema::{Relation, Table};
use model::{DataPlane, DnodeId, SqlState, VgroupId, feature_level};

use super::cluster::Cluster;
use super::dnode::{read, rows, try_read, write};
use super::moves::no_balancing;
use crate::catalog::{apply, mnode_replica, mnodes};
use crate::peers::local::LocalNetwork;
use crate::peers::{FollowerReadTarget, Request, Response};

/// A staleness bound that is longer than any test.
const HOUR: Duration = Duration::from_secs(3600);

/// A staleness bound that is short enough for a test to wait out.
const SHORT_STALENESS: Duration = Duration::from_millis(20);

/// Counts these dnodes by zone, in descending order.
fn count_by_zone(catalog: &Catalog, dnodes: impl IntoIterator<Item = DnodeId>) -> Vec<usize> {
    let mut zones: BTreeMap<&str, usize> = BTreeMap::new();
    for dnode in dnodes {
        *zones.entry(&catalog.work.zones[&dnode]).or_default() += 1;
    }
    let mut counts: Vec<usize> = zones.into_values().collect();
    counts.sort_unstable_by(|a, b| b.cmp(a));
    counts
}

/// Counts the voters of each group by zone. The mnode group comes first.
fn voters_by_zone(catalog: &Catalog) -> Vec<Vec<usize>> {
    let vgroups =
        catalog.vgroups.values().map(|vgroup| count_by_zone(catalog, vgroup.replicas.iter().map(|place| place.dnode)));
    [count_by_zone(catalog, catalog.mnodes.keys().copied())].into_iter().chain(vgroups).collect()
}

fn apply_change(catalog: &mut Catalog, change: CatalogChange) {
    *catalog = apply(catalog, &change, 0).unwrap_or_else(|error| panic!("{change:?}: {error}")).0;
}

fn create(catalog: &mut Catalog, replica: u8) {
    let name = format!("d{}", catalog.databases.len());
    let options = DatabaseOptions::default();
    let options = DatabaseOptions { replica, vgroups: 2, ..options };
    apply_change(catalog, CatalogChange::CreateDatabase { name, options, if_not_exists: false });
}

/// Simulates the rebalancing that the leaders do after a dnode has joined.
fn simulate_rebalance(catalog: &mut Catalog) {
    apply_change(catalog, CatalogChange::Balance);
    while let Some((vgroup, pending)) = catalog.work.moves.clone().pop_first() {
        apply_change(catalog, CatalogChange::MoveDone { vgroup, transaction: pending.transaction });
    }
    while let Some((from, to)) = mnodes::find_mnode_move(catalog, DnodeId(1), |_| true) {
        apply_change(catalog, CatalogChange::MoveMnode { from, to });
    }
}

/// Builds the catalog of a cluster whose dnodes joined in this order of zones. Databases with 2 to 5 replicas are
/// created whenever there are enough dnodes.
fn build_catalog(zones: &[usize], level: u32) -> Catalog {
    let mut catalog = Catalog::default();
    for (number, zone) in (1..).zip(zones) {
        let endpoint = format!("d{number}:1");
        let support_vnodes = 100;
        let dnode = DnodeId(number);
        match number {
            1 => apply_change(&mut catalog, CatalogChange::Found { cluster_id: 1, endpoint, support_vnodes }),
            _ => apply_change(&mut catalog, CatalogChange::Join { endpoint, support_vnodes, uuid: number.into() }),
        }
        catalog.level = level;
        // A dnode may be given vnodes before it has reported its zone.
        simulate_rebalance(&mut catalog);
        apply_change(&mut catalog, CatalogChange::SetZone { dnode, zone: zone.to_string() });
        if matches!(number, 2 | 3) {
            apply_change(&mut catalog, CatalogChange::CreateMnode { dnode });
        }
        simulate_rebalance(&mut catalog);
        (2..=5).filter(|replica| u32::from(replica | 1) <= number).for_each(|replica| create(&mut catalog, replica));
    }
    catalog
}

#[test]
fn no_zone_holds_majority_for_any_join_order() {
    let orders = (0..3_usize.pow(6)).map(|order| (0..6).map(|at| order / 3_usize.pow(at) % 3).collect::<Vec<_>>());
    let two_each = |zones: &Vec<usize>| (0..3).all(|zone| zones.iter().filter(|other| **other == zone).count() == 2);
    // Skip orders that differ only in the names of the zones.
    let named = |zones: &Vec<usize>| zones[0] == 0 && zones.iter().find(|zone| **zone != 0) == Some(&1);
    for zones in orders.filter(two_each).filter(named) {
        let catalog = build_catalog(&zones, feature_level::NEWEST);
        for voters in voters_by_zone(&catalog) {
            assert!(voters == [1, 1, 1] || voters == [2, 2, 1], "{voters:?} after {zones:?}");
        }
    }
    let before = build_catalog(&[0, 0, 1, 1, 2, 2], feature_level::ZONED_VOTES - 1);
    assert!(voters_by_zone(&before)[1..].contains(&vec![2, 1]), "an old log must replay to the same witnesses");
}

impl Cluster {
    /// Starts dnodes that join in this order of zones.
    async fn start_in_zones(network: Option<LocalNetwork>, zones: &str, change: impl Fn(&mut crate::Settings)) -> Self {
        let change = &change;
        let mut all = zones.chars().map(|zone| {
            move |settings: &mut crate::Settings| {
                change(settings);
                settings.zone = zone.to_string();
            }
        });
        let mut cluster = Self::start_single(network, all.next().expect("a zone")).await;
        for next in all {
            cluster.add_dnode(next).await;
        }
        let risen = |node: &Arc<crate::Node>| node.catalog().level == feature_level::NEWEST;
        wait_until("all know the level", async || cluster.nodes.iter().flatten().all(risen)).await;
        cluster
    }

    /// Creates a database with one vgroup and ten rows. The vgroup is hosted by `dnodes` and led by the first.
    async fn create_vgroup_on(&self, dnodes: &[u32]) -> (VgroupId, Arc<Relation>) {
        let (database, meters) = self.create_database(1, dnodes.len() as u8).await;
        let vgroup = self.plane(0).catalog().database("d").expect("there").vgroups[0];
        let moved = CatalogChange::Redistribute { vgroup, dnodes: dnodes.iter().copied().map(DnodeId).collect() };
        self.define(0, moved).await.expect("begun");
        self.wait_for_moves(0).await;
        let first = self.node(dnodes[0] as usize - 1).replica(vgroup).expect("is there");
        wait_until("the first leads", async || {
            for node in self.nodes.iter().flatten() {
                let _ = node.mover.transfer_leadership(vgroup, first.group.replica).await;
            }
            first.group.read_barrier().await.is_ok()
        })
        .await;
        write(&*self.plane(0), database, rows(&meters, &["a"], 0, 10)).await.expect("written");
        (vgroup, meters)
    }

    /// Runs a follower read through dnode `at`. Returns the number of rows and the dnode that served them.
    async fn follower_read(&self, at: usize, meters: &Arc<Relation>, staleness: Duration) -> (usize, Option<u32>) {
        let near = self.plane(at).with_follower_reads(staleness).expect("a cluster has replicas");
        (read(&*near, meters).await.len(), near.follower_read_dnodes().into_values().next().map(|dnode| dnode.0))
    }

    /// Waits until dnode `at` reads the first ten rows from the replica on `dnode`.
    async fn wait_for_reads_from(&self, at: usize, meters: &Arc<Relation>, dnode: u32) {
        wait_until("the near replica answers", async || {
            self.follower_read(at, meters, HOUR).await == (10, Some(dnode))
        })
        .await;
    }
}

async fn add_rows(plane: &dyn DataPlane, meters: &Relation, table: &str) -> model::Result<()> {
    let database = plane.catalog().database("d").expect("there").id;
    write(plane, database, rows(meters, &[table], 0, 10)).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_replica_serves_reads_within_staleness_bound() {
    let network = LocalNetwork::new();
    let cluster = Cluster::start_in_zones(Some(network.clone()), "abc", no_balancing).await;
    let (vgroup, meters) = cluster.create_vgroup_on(&[1, 2, 3]).await;
    cluster.wait_for_reads_from(2, &meters, 3).await;
    network.set_starved("d3:6030", true);
    add_rows(&*cluster.plane(0), &meters, "b").await.expect("two are a majority");
    cluster.wait_for_reads_from(2, &meters, 3).await;
    assert_eq!(read(&*cluster.plane(2), &meters).await.len(), 20, "without staleness");
    let near = cluster.plane(2).with_follower_reads(HOUR).expect("has replicas");
    let found = near.lookup(near.catalog().vgroups[&vgroup].database, &["a".to_owned(), "b".to_owned()]).await;
    assert!(matches!(found.as_deref(), Ok([Some(Table::Child(_)), Some(Table::Child(_))])), "{found:?}");

    tokio::time::sleep(SHORT_STALENESS * 2).await;
    assert_eq!(cluster.follower_read(2, &meters, SHORT_STALENESS).await, (20, None));
    network.set_starved("d3:6030", false);
    wait_until("it has caught up", async || cluster.follower_read(2, &meters, SHORT_STALENESS).await == (20, Some(3)))
        .await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitioned_leader_serves_reads_until_staleness_bound() {
    let network = LocalNetwork::new();
    let mut cluster = Cluster::start_in_zones(Some(network.clone()), "abc", no_balancing).await;
    cluster.settings[2].leader_wait_ms = 3_000;
    cluster.restart(2).await;
    let (vgroup, meters) = cluster.create_vgroup_on(&[3, 1, 2]).await;
    cluster.wait_for_reads_from(2, &meters, 3).await;
    network.partition("d3:6030");
    add_rows(&*cluster.plane(0), &meters, "b").await.expect("the others elect a leader");
    assert_eq!(cluster.follower_read(2, &meters, HOUR).await, (10, Some(3)));
    let near = cluster.plane(2).with_follower_reads(HOUR).expect("has replicas");
    let found = near.lookup(near.catalog().vgroups[&vgroup].database, &["a".to_owned()]).await;
    assert!(matches!(found.as_deref(), Ok([Some(Table::Child(_))])), "{found:?}");

    tokio::time::sleep(SHORT_STALENESS * 2).await;
    let refused =
        try_read(&*cluster.plane(2).with_follower_reads(SHORT_STALENESS).expect("has replicas"), &meters).await;
    assert_eq!(refused.map_err(|error| error.state()), Err(SqlState::CannotConnectNow));
    network.heal("d3:6030");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn witness_host_reads_from_own_zone_or_leader() {
    let mut cluster = Cluster::start_in_zones(None, "abb", no_balancing).await;
    let (vgroup, meters) = cluster.create_vgroup_on(&[1, 2]).await;
    cluster.wait_for_reads_from(2, &meters, 2).await;
    let places = cluster.plane(0).catalog().vgroups[&vgroup].replicas.clone();
    let witness = places.iter().find(|place| place.is_witness()).expect("two have one").id;
    for at in [1, 2] {
        let names = vec!["a".to_owned()];
        let request = Request::LookupNear { vgroup, reached: FollowerReadTarget { replica: witness, index: 0 }, names };
        let answer = cluster.node(0).context.world.network.call(&cluster.settings[at].endpoint, request).await;
        assert!(matches!(answer, Ok(Response::NotLeader(_))), "it is another replica, or has no rows: {answer:?}");
    }
    cluster.stop_dnode(1).await;
    assert_eq!(cluster.follower_read(2, &meters, HOUR).await, (10, None));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dnode_without_replica_finds_successor_of_hung_leader() {
    let network = LocalNetwork::new();
    let cluster = Cluster::start_in_zones(Some(network.clone()), "abcc", no_balancing).await;
    let (_, meters) = cluster.create_vgroup_on(&[1, 2, 3]).await;
    let plane = cluster.plane(3);
    plane.refresh().await.expect("the mnode group has a leader");
    add_rows(&*plane, &meters, "b").await.expect("written");
    // The test network has no timeout for a dnode that hangs.
    network.hang("d1:6030");
    let both = async {
        add_rows(&*plane, &meters, "c").await.expect("written");
        read(&*plane, &meters).await.len()
    };
    assert_eq!(tokio::time::timeout(wait_timeout(), both).await, Ok(30));
    network.heal("d1:6030");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_mnodes_and_the_first_database_leave_the_zone_that_joined_first() {
    let network = LocalNetwork::new();
    let cluster = Cluster::start_in_zones(Some(network.clone()), "aabc", |_| {}).await;
    let spread = async || {
        let catalog = cluster.node(3).catalog();
        let voters = cluster.node(3).mnode().membership().voters;
        voters == catalog.mnodes.keys().map(|dnode| mnode_replica(*dnode)).collect()
            && voters_by_zone(&catalog) == [[1, 1, 1], [1, 1, 1]]
    };
    wait_until("each zone has one vote of each", spread).await;
    assert!(cluster.node(3).catalog().work.without_mnode.is_empty(), "who gave one away may get one again");
    ["d1:6030", "d2:6030"].into_iter().for_each(|endpoint| network.partition(endpoint));
    let plane = cluster.plane(3);
    let database = plane.refresh().await.expect("two of three vote").database("postgres").expect("there").id;
    let meters = super::dnode::create(&*plane, database, "s", model::schema::RelationKind::Super).await;
    write(&*plane, database, rows(&meters, &["a"], 0, 10)).await.expect("two of three are there");
    cluster.shutdown().await;
}

#[test]
fn rebalance_goes_on_until_its_plan_is_empty() {
    let mut catalog = Catalog::default();
    apply_change(&mut catalog, CatalogChange::Found { cluster_id: 1, endpoint: "d1:1".into(), support_vnodes: 99 });
    apply_change(
        &mut catalog,
        CatalogChange::RaiseLevel { level: model::feature_level::NEWEST, known_by: [DnodeId(1)].into() },
    );
    for number in 2..=15 {
        let endpoint = format!("d{number}:1");
        apply_change(&mut catalog, CatalogChange::Join { endpoint, support_vnodes: 99, uuid: number });
        if number == 3 {
            (0..30).for_each(|_| create(&mut catalog, 3));
        }
    }
    simulate_rebalance(&mut catalog);
    let replicas = || catalog.vgroups.values().flat_map(|vgroup| &vgroup.replicas);
    assert!(catalog.dnodes.keys().all(|dnode| replicas().filter(|replica| replica.dnode == *dnode).count() == 12));
}
