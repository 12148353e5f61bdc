//! Polls the status of all dnodes, to learn which groups lack replicas and which links of this dnode are cut.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use model::catalog::{Catalog, Replica, Vgroup};
use model::plane::Status;
use model::redundancy::{GroupRedundancy, Redundancy, Voter};
use model::{AlertKind, DnodeId, VgroupId, feature_level};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::StatusReporter;
use super::quorum::list_voting_mnodes;
use crate::context::{AlertCondition, DnodeContext};
use crate::peers::{Request, Response};

/// The number of maintenance rounds between two polls.
const POLL_ROUNDS: u32 = 2;
/// The number of dnodes that are asked about an unreachable one.
const RELAYS_MAX: usize = 2;

/// The results of the last two polls. A problem is reported only if both saw it, which an election does not cause.
#[derive(Default)]
pub(crate) struct HealthMonitor {
    /// The older poll comes first.
    polls: Mutex<[Poll; 2]>,
    pub(super) polled: Notify,
}

#[derive(Default)]
struct Poll {
    redundancy: Redundancy,
    /// The dnodes that others can reach but this one cannot, each with whether it leads a vgroup.
    cut_links: BTreeMap<DnodeId, bool>,
}

impl HealthMonitor {
    /// Returns the state of the dnodes and groups at the last poll.
    pub(super) fn redundancy(&self) -> Redundancy {
        self.polls.lock()[1].redundancy.clone()
    }

    /// Returns a message if a cut link separates this dnode from the leader of a vgroup.
    pub(super) fn describe_partition(&self) -> Option<String> {
        self.cut_links().into_iter().find(|(_, leads)| *leads).map(|(dnode, _)| describe_cut_link(dnode))
    }

    fn cut_links(&self) -> Vec<(DnodeId, bool)> {
        let [older, newer] = &*self.polls.lock();
        newer.cut_links.clone().into_iter().filter(|(dnode, _)| older.cut_links.contains_key(dnode)).collect()
    }

    /// Returns the alerts for cut links, stalled disks and lost redundancy.
    pub(super) fn alerts(&self, own: DnodeId) -> Vec<AlertCondition> {
        let links = self.cut_links().into_iter().map(|(dnode, _)| (dnode, AlertKind::Link, describe_cut_link(dnode)));
        let mut alerts: Vec<AlertCondition> = links.collect();
        let [older, newer] = &*self.polls.lock();
        for (dnode, _) in newer.redundancy.dnodes.iter().filter(|(_, status)| *status == "stalled") {
            let message = format!("the disk of dnode {} does not complete writes. Check or replace it", dnode.0);
            alerts.push((*dnode, AlertKind::Stalled, message));
        }
        let degraded = older.redundancy.groups.iter().filter(|group| group.missing_voters() > 0);
        let degraded: BTreeSet<VgroupId> = degraded.map(|group| group.id).collect();
        let names = newer.redundancy.name_groups(|group| group.missing_voters() > 0 && degraded.contains(&group.id));
        let describe = |names| format!("replicas of {names} are missing, down or catching up. See SHOW REDUNDANCY");
        alerts.extend(names.map(|names| (own, AlertKind::Redundancy, describe(names))));
        alerts
    }
}

fn describe_cut_link(dnode: DnodeId) -> String {
    format!("this dnode cannot reach dnode {}, although others can. Check the network between the two", dnode.0)
}

impl StatusReporter {
    /// Asks all dnodes now how many failures each group survives.
    pub(crate) async fn redundancy(&self) -> Redundancy {
        assess_redundancy(&self.context, &self.cluster_status().await)
    }

    /// Updates the [`HealthMonitor`] until shutdown.
    pub(crate) async fn monitor_health(self: Arc<Self>) {
        loop {
            let redundancy = self.redundancy().await;
            self.storage.series.set_free_on_peers(ask_for_free_series(&self.context, &redundancy).await);
            let newest = Poll { cut_links: find_cut_links(&self.context, &redundancy).await, redundancy };
            {
                let [older, newer] = &mut *self.health.polls.lock();
                *older = std::mem::replace(newer, newest);
            }
            self.health.polled.notify_one();
            tokio::time::sleep(self.context.job_interval() * POLL_ROUNDS).await;
        }
    }
}

/// Asks the other dnodes that have responded how many more series they accept.
async fn ask_for_free_series(context: &DnodeContext, seen: &Redundancy) -> BTreeMap<DnodeId, u64> {
    let catalog = context.catalog();
    let is_asked = |id| {
        catalog.level >= feature_level::SERIES_PAGES && seen.dnodes.get(&id).is_some_and(|status| status == "ready")
    };
    let mut requests = Vec::new();
    for peer in catalog.dnodes.values().filter(|peer| peer.id != context.dnode() && is_asked(peer.id)) {
        requests.push(async move {
            let Ok(Response::Index(free)) = context.world.network.call(&peer.endpoint, Request::FreeSeries).await
            else {
                return None;
            };
            Some((peer.id, free))
        });
    }
    join_all(requests).await.into_iter().flatten().collect()
}

/// Asks other dnodes for the status of those that have not responded.
async fn find_cut_links(context: &DnodeContext, seen: &Redundancy) -> BTreeMap<DnodeId, bool> {
    let catalog = context.catalog();
    if catalog.level < feature_level::STATUS_RELAY {
        return BTreeMap::new();
    }
    let peers = seen.dnodes.keys().filter(|dnode| **dnode != context.dnode()).filter_map(|id| catalog.dnodes.get(id));
    let (offline, relays): (Vec<_>, Vec<_>) = peers.partition(|peer| seen.dnodes[&peer.id] == "offline");
    let mut requests = Vec::new();
    for peer in offline {
        for relay in relays.iter().take(RELAYS_MAX) {
            requests.push(async move {
                let response = context.world.network.call(&relay.endpoint, Request::StatusOf(peer.id)).await;
                let Ok(Response::Status(status)) = response else { return None };
                Some((peer.id, status.vnodes.iter().any(|vnode| vnode.role == "leader")))
            });
        }
    }
    join_all(requests).await.into_iter().flatten().collect()
}

/// Compares the reported status with the replicas that the catalog prescribes.
fn assess_redundancy(context: &DnodeContext, status: &Status) -> Redundancy {
    let catalog = context.catalog();
    let joined = status.dnodes.iter().filter(|dnode| catalog.has_joined(dnode.dnode));
    let dnodes: BTreeMap<DnodeId, String> = joined.map(|dnode| (dnode.dnode, dnode.status.clone())).collect();
    let is_up = |dnode: DnodeId| dnodes.get(&dnode).is_some_and(|status| status == "ready");
    let (mut led, mut ready) = (BTreeSet::new(), BTreeSet::new());
    for vnode in &status.vnodes {
        led.extend((vnode.role == "leader").then_some(vnode.vgroup));
        if is_up(vnode.dnode)
            && vnode.restored
            && matches!(vnode.role.as_str(), "leader" | "follower" | "candidate" | "arb")
        {
            ready.insert((vnode.vgroup, vnode.dnode, vnode.role == "arb"));
        }
    }
    let to_voter = |dnode| Voter { dnode, is_witness: false, is_ready: is_up(dnode) };
    let voters: Vec<Voter> = list_voting_mnodes(context).into_iter().map(to_voter).collect();
    let mnodes = GroupRedundancy {
        id: VgroupId::MNODE,
        replicas_wanted: voters.len(),
        has_leader: status.mnodes.iter().any(|mnode| mnode.role == "leader"),
        voters,
        changing: Vec::new(),
    };
    let vgroups = catalog.vgroups.values().map(|vgroup| {
        let to_voter = |replica: &Replica| {
            let (dnode, is_witness) = (replica.dnode, replica.is_witness());
            Voter { dnode, is_witness, is_ready: ready.contains(&(vgroup.id, dnode, is_witness)) }
        };
        GroupRedundancy {
            id: vgroup.id,
            replicas_wanted: catalog.database_by_id(vgroup.database).map_or(0, |own| own.options.replica.into()),
            has_leader: led.contains(&vgroup.id),
            voters: vgroup.replicas.iter().map(to_voter).collect(),
            changing: list_changing_dnodes(&catalog, vgroup),
        }
    });
    Redundancy { groups: std::iter::once(mnodes).chain(vgroups).collect(), dnodes }
}

fn list_changing_dnodes(catalog: &Catalog, vgroup: &Vgroup) -> Vec<DnodeId> {
    let is_changing = catalog.work.moves.contains_key(&vgroup.id) || catalog.split_of(vgroup.id).is_some();
    let replicas = vgroup.replicas.iter().chain(catalog.target_replicas(vgroup));
    replicas.filter(|_| is_changing).map(|replica| replica.dnode).collect()
}
