//! Polls the status of all dnodes, to learn which groups lack replicas and which links of this dnode are cut.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use model::catalog::moves::Alert;
use model::catalog::{Catalog, Replica, Vgroup};
use model::plane::Status;
use model::redundancy::{GroupRedundancy, Redundancy, Voter, name_groups};
use model::{AlertKind, DnodeId, VgroupId};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::StatusReporter;
use super::quorum::list_voting_mnodes;
use super::survey::Survey;
use crate::context::{AlertCondition, DnodeContext};
use crate::peers::links::LinkFault;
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
    /// The dnodes that run, but that this one cannot reach directly.
    cut_links: BTreeMap<DnodeId, CutLink>,
    /// The dnodes at whose endpoint another cluster responds.
    foreign_dnodes: Vec<DnodeId>,
    /// The active alerts of all dnodes.
    alerts: Vec<Alert>,
}

/// The consequence of a faulty link to a running dnode.
#[derive(Clone, Copy)]
enum CutLink {
    /// Requests go through this dnode.
    Relayed(DnodeId),
    /// Requests fail. That matters to clients if the dnode leads a vgroup.
    Unusable { leads: bool },
}

impl CutLink {
    fn describe(self, dnode: DnodeId) -> String {
        match self {
            Self::Relayed(relay) => format!(
                "this dnode reaches dnode {} only through dnode {}. Check the network between the two",
                dnode.0, relay.0
            ),
            Self::Unusable { .. } => format!(
                "this dnode cannot reach dnode {}, although it is running. Check the network between the two, and \
                 its MTU",
                dnode.0
            ),
        }
    }
}

impl HealthMonitor {
    /// Returns the state of the dnodes and groups at the last poll.
    pub(super) fn redundancy(&self) -> Redundancy {
        self.polls.lock()[1].redundancy.clone()
    }

    /// Returns the alerts of all dnodes at the last poll.
    pub(super) fn cluster_alerts(&self) -> Vec<Alert> {
        self.polls.lock()[1].alerts.clone()
    }

    /// Returns whether either of the last two polls has found a replica of a vgroup missing or behind.
    pub(super) fn lacks_replicas(&self, vgroup: VgroupId) -> bool {
        let polls = self.polls.lock();
        let mut groups = polls.iter().flat_map(|poll| &poll.redundancy.groups).filter(|group| group.id == vgroup);
        groups.any(|group| group.missing_voters() > 0 || !group.changing.is_empty())
    }

    fn cut_links(&self) -> Vec<(DnodeId, CutLink)> {
        let [older, newer] = &*self.polls.lock();
        newer.cut_links.clone().into_iter().filter(|(dnode, _)| older.cut_links.contains_key(dnode)).collect()
    }

    /// Returns the alerts for cut links, wiped dnodes, stalled disks and lost redundancy.
    pub(super) fn alerts(&self, local_dnode: DnodeId) -> Vec<AlertCondition> {
        let links = self.cut_links().into_iter().map(|(dnode, link)| (dnode, AlertKind::Link, link.describe(dnode)));
        let mut alerts: Vec<AlertCondition> = links.collect();
        let [older, newer] = &*self.polls.lock();
        for (dnode, _) in newer.redundancy.dnodes.iter().filter(|(_, status)| *status == "stalled") {
            let message = format!("the disk of dnode {} does not complete writes. Check or replace it", dnode.0);
            alerts.push((*dnode, AlertKind::Stalled, message));
        }
        for dnode in &newer.foreign_dnodes {
            let message = format!(
                "another cluster responds at the endpoint of dnode {0}, which has probably lost its data. Stop it, and \
                 run DROP DNODE {0} FORCE",
                dnode.0
            );
            alerts.push((*dnode, AlertKind::Foreign, message));
        }

        // Lost redundancy is reported only if two polls in a row have seen it.
        let degraded = older.redundancy.groups.iter().filter(|group| group.missing_voters() > 0);
        let degraded: BTreeSet<VgroupId> = degraded.map(|group| group.id).collect();
        let names = newer.redundancy.name_groups(|group| group.missing_voters() > 0 && degraded.contains(&group.id));
        let describe = |names| format!("replicas of {names} are missing, down or catching up. See SHOW REDUNDANCY");
        alerts.extend(names.map(|names| (local_dnode, AlertKind::Redundancy, describe(names))));
        alerts
    }
}

impl StatusReporter {
    /// Asks all dnodes now how many failures each group survives.
    pub(crate) async fn redundancy(&self) -> Redundancy {
        assess_redundancy(&self.context, &self.survey().await)
    }

    /// Returns a message if this dnode cannot serve a vgroup that other dnodes can.
    pub(super) fn describe_partition(&self) -> Option<String> {
        let mut links = self.health.cut_links().into_iter();
        let to_leader = links.find(|(_, link)| matches!(link, CutLink::Unusable { leads: true }));
        let is_alone = self.context.catalog().dnodes.len() == 1;
        to_leader
            .map(|(dnode, link)| link.describe(dnode))
            .or_else(|| describe_minority(&self.context))
            .or_else(|| self.peers.describe_foreign_calls().filter(|_| is_alone))
    }

    /// Updates the [`HealthMonitor`] until shutdown.
    pub(crate) async fn monitor_health(self: Arc<Self>) {
        loop {
            let survey = self.survey().await;
            let redundancy = assess_redundancy(&self.context, &survey);
            self.storage.series.set_free_on_peers(ask_for_free_series(&self.context, &redundancy).await);
            self.record_progress(&survey.status).await;

            let mut cut_links = find_cut_links(&self.context, &redundancy).await;
            cut_links.extend(list_faulty_links(&self.context, &survey.status));
            let foreign_dnodes = survey.list_foreign_dnodes();
            let newest = Poll { redundancy, cut_links, foreign_dnodes, alerts: survey.status.alerts };
            {
                let [older, newer] = &mut *self.health.polls.lock();
                *older = std::mem::replace(newer, newest);
            }
            if self.describe_partition().is_some() {
                self.context.give_way();
            }
            self.health.polled.notify_one();
            tokio::time::sleep(self.context.job_interval() * POLL_ROUNDS).await;
        }
    }
}

/// Asks the other dnodes that have responded how many more series they accept.
async fn ask_for_free_series(context: &DnodeContext, seen: &Redundancy) -> BTreeMap<DnodeId, u64> {
    let catalog = context.catalog();
    let is_asked = |id| seen.dnodes.get(&id).is_some_and(|status| status == "ready");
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

/// Returns a message if most dnodes are silent, and have the quorum of a vgroup among them. They may well be serving it
/// beyond a partition. Dnodes that refuse connections do not count, because their processes have ended.
fn describe_minority(context: &DnodeContext) -> Option<String> {
    let catalog = context.catalog();
    let faults = context.world.network.link_faults();
    let is_silent = |dnode: &DnodeId| {
        let fault = catalog.dnodes.get(dnode).and_then(|peer| faults.get(&peer.endpoint));
        matches!(fault, Some(LinkFault::Unreachable { is_confirmed: true, is_silent: true, .. }))
    };
    let silent = catalog.dnodes.keys().filter(|dnode| is_silent(dnode)).count();
    if 2 * silent <= catalog.dnodes.len() {
        return None;
    }

    let has_silent_quorum = |vgroup: &&Vgroup| {
        2 * vgroup.replicas.iter().filter(|replica| is_silent(&replica.dnode)).count() > vgroup.replicas.len()
    };
    let vgroups = name_groups(catalog.vgroups.values().filter(has_silent_quorum).map(|vgroup| vgroup.id))?;
    Some(format!(
        "this dnode is cut off from {silent} of {} dnodes, which may be serving {vgroups}",
        catalog.dnodes.len()
    ))
}

/// Returns the links that have failed their checks, although their dnodes have reported their status.
fn list_faulty_links(context: &DnodeContext, status: &Status) -> BTreeMap<DnodeId, CutLink> {
    let catalog = context.catalog();
    let find_dnode =
        |endpoint: &str| catalog.dnodes.values().find(|dnode| dnode.endpoint == endpoint).map(|dnode| dnode.id);
    let to_link = |(endpoint, fault): (String, LinkFault)| {
        let dnode = find_dnode(&endpoint)?;
        let link = match fault {
            LinkFault::Relayed(relay) => CutLink::Relayed(find_dnode(&relay)?),
            LinkFault::Unreachable { .. } => CutLink::Unusable {
                leads: status.vnodes.iter().any(|vnode| vnode.dnode == dnode && vnode.role == "leader"),
            },
        };
        status.dnodes.iter().any(|peer| peer.dnode == dnode && peer.status != "offline").then_some((dnode, link))
    };
    context.world.network.link_faults().into_iter().filter_map(to_link).collect()
}

/// Asks other dnodes for the status of those that have not responded.
async fn find_cut_links(context: &DnodeContext, seen: &Redundancy) -> BTreeMap<DnodeId, CutLink> {
    let catalog = context.catalog();
    let peers = seen.dnodes.keys().filter(|dnode| **dnode != context.dnode()).filter_map(|id| catalog.dnodes.get(id));
    let (offline, relays): (Vec<_>, Vec<_>) = peers.partition(|peer| seen.dnodes[&peer.id] == "offline");
    let mut requests = Vec::new();
    for peer in offline {
        for relay in relays.iter().take(RELAYS_MAX) {
            requests.push(async move {
                let response = context.world.network.call(&relay.endpoint, Request::StatusOf(peer.id)).await;
                let Ok(Response::Status(status)) = response else { return None };
                let leads = status.vnodes.iter().any(|vnode| vnode.role == "leader");
                Some((peer.id, CutLink::Unusable { leads }))
            });
        }
    }
    join_all(requests).await.into_iter().flatten().collect()
}

/// Compares the reported status with the replicas that the catalog prescribes.
fn assess_redundancy(context: &DnodeContext, survey: &Survey) -> Redundancy {
    let status = &survey.status;
    let catalog = context.catalog();
    let joined = status.dnodes.iter().filter(|dnode| catalog.has_joined(dnode.dnode));
    let dnodes: BTreeMap<DnodeId, String> = joined.map(|dnode| (dnode.dnode, dnode.status.clone())).collect();
    let is_up = |dnode: DnodeId| dnodes.get(&dnode).is_some_and(|status| status == "ready");

    // A replica is ready if its dnode is up, it has caught up, and its role lets it vote.
    let mut led_vgroups = BTreeSet::new();
    let mut ready = BTreeSet::new();
    for vnode in &status.vnodes {
        led_vgroups.extend((vnode.role == "leader").then_some(vnode.vgroup));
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
            let dnode = replica.dnode;
            let is_witness = replica.is_witness();
            Voter { dnode, is_witness, is_ready: ready.contains(&(vgroup.id, dnode, is_witness)) }
        };
        GroupRedundancy {
            id: vgroup.id,
            replicas_wanted: catalog
                .database_by_id(vgroup.database)
                .map_or(0, |database| database.options.replica.into()),
            has_leader: led_vgroups.contains(&vgroup.id),
            voters: vgroup.replicas.iter().map(to_voter).collect(),
            changing: list_changing_dnodes(&catalog, vgroup),
        }
    });

    Redundancy {
        groups: std::iter::once(mnodes).chain(vgroups).collect(),
        dnodes,
        restart_obstacles: survey.list_restart_obstacles(),
    }
}

fn list_changing_dnodes(catalog: &Catalog, vgroup: &Vgroup) -> Vec<DnodeId> {
    let is_changing = catalog.work.moves.contains_key(&vgroup.id) || catalog.split_of(vgroup.id).is_some();
    let replicas = vgroup.replicas.iter().chain(catalog.target_replicas(vgroup));
    replicas.filter(|_| is_changing).map(|replica| replica.dnode).collect()
}
