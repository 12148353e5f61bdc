//! Asks all dnodes for their status and their problems, and merges the responses into one view of the cluster.

use std::collections::BTreeMap;

use futures::future::join_all;
use model::catalog::moves::Alert;
use model::plane::{DnodeStatus, MnodeStatus, Status, VnodeStatus};
use model::{AlertKind, DnodeId, Result, VgroupId};

use super::{StatusReporter, quorum};
use crate::context::{Fitness, OTHER_CLUSTER};
use crate::peers::{DnodeReport, PeerStatus, Request, Response};

/// The responses of all dnodes.
pub(crate) struct Survey {
    /// A dnode that has not responded is `offline` here.
    pub(crate) status: Status,
    responses: BTreeMap<DnodeId, Result<(PeerStatus, DnodeReport)>>,
}

impl Survey {
    /// Returns how well a dnode is suited to take over the leadership of a group.
    pub(crate) fn assess_fitness(&self, dnode: DnodeId, group: VgroupId) -> Fitness {
        self.responses.get(&dnode).map_or(Fitness::Unknown, |response| Fitness::assess(response, group))
    }

    /// Returns the dnodes at whose endpoint another cluster responds.
    pub(super) fn list_foreign_dnodes(&self) -> Vec<DnodeId> {
        let failures = self.responses.iter().filter_map(|(dnode, response)| Some((*dnode, response.as_ref().err()?)));
        failures.filter(|(_, error)| is_from_other_cluster(error)).map(|(dnode, _)| dnode).collect()
    }

    /// Returns the reason for each dnode that could not start and rejoin if it were stopped now.
    pub(super) fn list_restart_obstacles(&self) -> BTreeMap<DnodeId, String> {
        let reports =
            || self.responses.iter().filter_map(|(dnode, response)| Some((*dnode, &response.as_ref().ok()?.1)));
        let expired = reports().find(|(_, report)| report.has_expired_certificate);
        let find_obstacle = |(dnode, report): (DnodeId, &DnodeReport)| {
            let alert = report.alerts.iter().find(|alert| alert.name == AlertKind::Restart.name());
            let of_peer = |(peer, _): (DnodeId, _)| {
                format!("it could not reconnect to dnode {}, whose certificate has expired", peer.0)
            };
            Some((dnode, alert.map(|alert| alert.message.clone()).or_else(|| expired.map(of_peer))?))
        };
        reports().filter_map(find_obstacle).collect()
    }
}

fn is_from_other_cluster(error: &model::Error) -> bool {
    error.to_string().starts_with(OTHER_CLUSTER)
}

impl StatusReporter {
    /// Collects the status of all dnodes.
    pub(crate) async fn cluster_status(&self) -> Status {
        self.survey().await.status
    }

    /// Asks all dnodes now.
    pub(crate) async fn survey(&self) -> Survey {
        let catalog = self.context.catalog();
        let peers = || catalog.dnodes.values().filter(|peer| peer.id != self.context.dnode());
        let requests: Vec<_> = peers().map(|peer| self.context.fetch_report(&peer.endpoint)).collect();
        let mut responses: BTreeMap<_, _> =
            join_all(requests).await.into_iter().zip(peers()).map(|(response, peer)| (peer.id, response)).collect();

        let local = self.local_status();
        let mut status = Status { alerts: self.alerts(), ..local.clone() };
        for (dnode, response) in &responses {
            add_response(&mut status, *dnode, response);
        }
        mark_unsynced(&mut status.vnodes);
        quorum::mark_leaders_without_quorum(&mut status, &self.context);

        if !catalog.work.moves.is_empty() {
            let online = peers().filter(|peer| responses[&peer.id].is_ok());
            let requests: Vec<_> =
                online.map(|peer| self.context.world.network.call(&peer.endpoint, Request::Moving)).collect();
            for response in join_all(requests).await {
                if let Ok(Response::Moving(moves)) = response {
                    status.moves.extend(moves);
                }
            }
        }
        responses.insert(self.context.dnode(), Ok((local.into(), self.local_report())));
        Survey { status, responses }
    }
}

fn add_response(status: &mut Status, dnode: DnodeId, response: &Result<(PeerStatus, DnodeReport)>) {
    let (peer, report) = match response {
        Ok(response) => response,
        Err(error) => {
            let note = if is_from_other_cluster(error) { "another cluster responds" } else { "status not received" };
            status.dnodes.push(DnodeStatus {
                dnode,
                status: "offline".to_owned(),
                reboot_ms: 0,
                note: note.to_owned(),
            });
            return;
        }
    };

    let state = peer.state().to_owned();
    status.dnodes.push(DnodeStatus { dnode, status: state, reboot_ms: peer.reboot_ms, note: String::new() });
    if let Some((role, state, role_ms)) = peer.mnode.clone() {
        status.mnodes.push(MnodeStatus { dnode, role, status: state, role_ms });
    }
    status.compacts.extend_from_slice(&peer.compacts);
    for vnode in &peer.vnodes {
        let fault = report.vnode_faults.iter().find(|(vgroup, _)| *vgroup == vnode.vgroup && vnode.role != "arb");
        status.vnodes.push(VnodeStatus {
            dnode,
            fault: fault.map(|(_, reason)| reason.clone()),
            ..vnode.clone().into()
        });
    }
    add_alerts(&mut status.alerts, dnode, &report.alerts);
}

/// Adds the alerts of the dnode `reporter`, except for those that are listed already.
fn add_alerts(listed: &mut Vec<Alert>, reporter: DnodeId, alerts: &[Alert]) {
    use AlertKind::{Archive, Backup, Quorum, Redundancy, Replica, Restore, Schedule, Standby, Stuck};
    use AlertKind::{Constraint, Fenced, Owner, Partial, Store, Subscriber, Unarchived};
    // Several dnodes see these problems of the cluster, and each raises the alert under its own id.
    const SHARED: [AlertKind; 16] = [
        Archive, Backup, Constraint, Fenced, Owner, Partial, Quorum, Redundancy, Replica, Restore, Schedule, Standby,
        Store, Stuck, Subscriber, Unarchived,
    ];

    for alert in alerts {
        let is_shared = SHARED.iter().any(|kind| kind.name() == alert.name);
        let is_repeated = |known: &Alert| {
            let has_same_text = || mask_seconds(&known.message).ends_with(&mask_seconds(&alert.message));
            known.name == alert.name && if is_shared { has_same_text() } else { known.dnode == alert.dnode }
        };
        if !listed.iter().any(is_repeated) {
            listed.push(Alert { message: format!("dnode {} reports: {}", reporter.0, alert.message), ..alert.clone() });
        }
    }
}

/// Returns the words of a message without the numbers of seconds, which differ from one dnode to the next.
fn mask_seconds(message: &str) -> Vec<&str> {
    let words: Vec<&str> = message.split([' ', ';']).collect();
    let is_seconds = |at: usize| words.get(at + 1) == Some(&"s");
    (0..words.len()).filter(|at| !is_seconds(*at)).map(|at| words[at]).collect()
}

/// Changes a follower's displayed role to `unsynced` if it is behind the log of its vgroup's witness. The witness would
/// not vote for that follower, so it cannot become the leader yet.
fn mark_unsynced(vnodes: &mut [VnodeStatus]) {
    let witness_indexes: Vec<(VgroupId, u64)> =
        vnodes.iter().filter(|vnode| vnode.role == "arb").map(|witness| (witness.vgroup, witness.applied)).collect();
    for (vgroup, witness_index) in witness_indexes {
        let is_behind = |vnode: &&mut VnodeStatus| {
            vnode.vgroup == vgroup && vnode.role == "follower" && vnode.applied < witness_index
        };
        vnodes.iter_mut().filter(is_behind).for_each(|vnode| "unsynced".clone_into(&mut vnode.role));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_problem_is_listed_once() {
        let alert = |dnode, name: &str, message: &str| Alert {
            time_ms: 0,
            dnode: DnodeId(dnode),
            name: name.to_owned(),
            message: message.to_owned(),
        };
        let mut listed = vec![alert(1, "disk", "low"), alert(3, "clock", "5 s ahead")];
        for (reporter, name, dnode, message, is_new) in [
            (2, "disk", 2, "low", true),
            (2, "clock", 3, "6 s ahead", false),
            (2, "archive", 2, "d is 70 s behind", true),
            (3, "archive", 3, "d is 71 s behind", false),
            (3, "archive", 3, "e is 71 s behind", true),
        ] {
            let before = listed.len();
            add_alerts(&mut listed, DnodeId(reporter), &[alert(dnode, name, message)]);
            assert_eq!(listed.len() > before, is_new, "{name} of dnode {reporter}: {message}");
        }
        assert_eq!(listed[2].message, "dnode 2 reports: low");
    }
}
