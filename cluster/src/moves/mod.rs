//! Moves the replicas of a vgroup to the dnodes that the catalog assigns. The leader of the vgroup does this step by
//! step.
//!
//! New replicas join as learners and catch up. One joint consensus change then gives them votes and removes the old
//! voters, and the result is reported to the mnode group. A leader that is to be removed first transfers leadership to
//! a replica that stays. Each step depends only on the current membership and is idempotent, so a new leader continues
//! where the previous one stopped.
//!
//! This dnode's catalog and its view of the membership may both be stale. A step therefore reads the membership first,
//! then refreshes the catalog, and makes its change only if the membership is still the same.

mod split;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use model::catalog::{CatalogChange, Replica as Place, is_witness};
use model::plane::MoveStatus;
use model::{Catalog, VgroupId, error};
use supervisor::TaskSet;

use crate::catalog::moves::active_moves;
use crate::changes::ChangeExecutor;
use crate::context::{DnodeContext, Fitness, raft_member};
use crate::raft::group::{Group, Members, MembershipChange};
use crate::raft::types::Member;
use crate::routing::Router;
use crate::vgroup::Replica;
use crate::vnodes::VnodeManager;
use crate::wal_archive::WalArchiver;

/// The interval at which a dnode checks whether its vgroups have a move or split step to run.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// While no vgroup is being moved, the check for membership changes runs only once in this many [`CHECK_INTERVAL`]s.
const IDLE_INTERVALS: u32 = 10;

/// The timeout for one step of a vgroup move or split, after which the step is retried.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of entries that a new replica may lack when it becomes a voter.
const LAG_ENTRIES_MAX: u64 = 64;

/// Carries out the moves and splits that the catalog records for the vgroups on this dnode.
pub(crate) struct ReplicaMover {
    changes: Arc<ChangeExecutor>,
    archiver: Arc<WalArchiver>,
    router: Arc<Router>,
    vnodes: Arc<VnodeManager>,
    context: Arc<DnodeContext>,
}

impl ReplicaMover {
    pub(crate) fn new(
        context: &Arc<DnodeContext>,
        vnodes: &Arc<VnodeManager>,
        router: &Arc<Router>,
        archiver: &Arc<WalArchiver>,
        changes: &Arc<ChangeExecutor>,
    ) -> Arc<Self> {
        Arc::new(Self {
            changes: Arc::clone(changes),
            archiver: Arc::clone(archiver),
            router: Arc::clone(router),
            vnodes: Arc::clone(vnodes),
            context: Arc::clone(context),
        })
    }

    /// Drives the moves and splits of this dnode's vgroups until shutdown.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut ticker = tokio::time::interval(CHECK_INTERVAL);
        ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut steps = TaskSet::new("move step");
        let mut ticks = 0_u32;
        while self.context.unless_stopping(ticker.tick()).await.is_some() {
            ticks = ticks.wrapping_add(1);
            if self.context.catalog().work.moves.is_empty() && !ticks.is_multiple_of(IDLE_INTERVALS) {
                continue;
            }

            let catalog = self.context.catalog();
            // Only the leader drives a move, but every replica takes part in a split.
            let has_work =
                |replica: &Arc<Replica>| replica.group.is_leader() || catalog.split_of(replica.id()).is_some();
            let replicas: Vec<Arc<Replica>> = self.vnodes.replicas().into_iter().filter(has_work).collect();
            for replica in replicas {
                if steps.is_running(&replica.id()) || self.matches_target(&replica) {
                    continue;
                }
                let mover = self.clone();
                steps.start(replica.id(), || async move {
                    match tokio::time::timeout(STEP_TIMEOUT, mover.run_move_step(&replica)).await {
                        Ok(Ok(())) => {}
                        Ok(Err(error)) => {
                            tracing::debug!(vgroup = %replica.id(), %error, "move or split step failed; will retry")
                        }
                        Err(_) => tracing::warn!(vgroup = %replica.id(), "move or split step timed out; will retry"),
                    }
                });
            }
        }
        steps.shut_down().await;
    }

    /// Returns whether a vgroup already has the members, endpoints and leader zone that the local catalog prescribes,
    /// so that there is nothing to move. Sends no requests.
    fn matches_target(&self, replica: &Replica) -> bool {
        let catalog = self.context.catalog();
        let Some((target, transaction)) = target_replicas(&catalog, replica.id()) else { return true };
        let members = replica.group.membership();
        let target_ids = replica_ids(target);
        let is_settled =
            transaction.is_none() && !members.joint && members.voters == target_ids && members.all == target_ids;
        is_settled
            && changed_endpoints(&catalog, &replica.group).is_empty()
            && self.list_preferred_leaders(&catalog, replica).is_empty()
    }

    /// Returns the caught-up replicas in the database's preferred leader zone, if this dnode is outside that zone.
    fn list_preferred_leaders(&self, catalog: &Catalog, replica: &Replica) -> BTreeSet<u64> {
        let Some(vgroup) = catalog.vgroups.get(&replica.id()) else { return BTreeSet::new() };
        let elsewhere = |dnode| catalog.is_outside_leader_zone(vgroup.database, dnode);
        if !elsewhere(self.context.dnode()) {
            return BTreeSet::new();
        }
        let ready = replica.group.caught_up_replicas(LAG_ENTRIES_MAX);
        let able = |place: &&Place| !elsewhere(place.dnode) && ready.contains(&place.id);
        vgroup.vnodes().filter(able).map(|place| place.id).collect()
    }

    /// Returns the one of `replicas` whose dnode is best suited to lead the group. A dnode that is full or shutting
    /// down still responds to Raft, but could not serve clients as the leader.
    async fn choose_leader(&self, group: &Group, replicas: &BTreeSet<u64>) -> Option<(Fitness, u64)> {
        let mut best = None;
        for (replica, member) in group.list_successors().into_iter().filter(|(replica, _)| replicas.contains(replica)) {
            let fitness = Fitness::assess(&self.context.fetch_report(&member.endpoint).await, group.id);
            best = best.into_iter().chain([(fitness, replica)]).min();
        }
        best
    }

    /// Performs the next step of moving or splitting one vgroup.
    async fn run_move_step(&self, replica: &Arc<Replica>) -> io::Result<()> {
        let group = &replica.group;
        // The membership is read before the catalog, and each change below fails if it is no longer current.
        let members = group.membership();
        let catalog = self.router.refresh().await.map_err(io::Error::other)?;
        let Some((target, transaction)) = target_replicas(&catalog, replica.id()) else { return Ok(()) };
        if catalog.split_of(replica.id()).is_some() {
            return self.run_split_step(replica, &catalog).await;
        }
        let moved = changed_endpoints(&catalog, &replica.group);
        if !moved.is_empty() {
            return group.change_membership(MembershipChange::SetEndpoints(moved), &members).await;
        }

        let step =
            choose_step(&members, &replica_ids(target), group.replica, &group.caught_up_replicas(LAG_ENTRIES_MAX));
        if !matches!(step, MoveStep::Wait) {
            tracing::info!(vgroup = %replica.id(), transaction, ?step, "running the next step of a vgroup move");
        }
        if matches!(step, MoveStep::Vote(_) | MoveStep::Settle(_)) {
            // Archive the log first, because new replicas lack the entries from before their snapshots.
            self.archiver.archive_before_move(replica.id(), STEP_TIMEOUT * 3 / 4).await;
        }

        match step {
            MoveStep::Wait => Ok(()),
            MoveStep::Finish => group.change_membership(MembershipChange::FinishJoint, &members).await,
            MoveStep::Follow(new) => {
                let new = target.iter().filter(|place| new.contains(&place.id));
                let new = new.filter_map(|place| raft_member(&catalog, place));
                group.change_membership(MembershipChange::AddLearners(new.collect()), &members).await
            }
            MoveStep::Vote(voters) => group.change_membership(MembershipChange::AddVoters(voters), &members).await,
            MoveStep::Settle(voters) => group.change_membership(MembershipChange::SetVoters(voters), &members).await,
            MoveStep::Forget(gone) => group.change_membership(MembershipChange::RemoveLearners(gone), &members).await,
            MoveStep::HandOver(heir) => {
                let best = self.choose_leader(group, &replica_ids(target)).await;
                group.transfer_leadership(best.map_or(heir, |(_, replica)| replica)).await
            }
            MoveStep::Done => {
                let Some(transaction) = transaction else {
                    return match self.choose_leader(group, &self.list_preferred_leaders(&catalog, replica)).await {
                        Some((Fitness::Fit, heir)) => group.transfer_leadership(heir).await,
                        _ => Ok(()),
                    };
                };
                // Confirm leadership first. If this leader was deposed, the membership that it sees may not be in
                // effect.
                group.read_barrier().await.map_err(io::Error::other)?;
                let change = CatalogChange::MoveDone { vgroup: replica.id(), transaction };
                self.changes.define(change).await.map(drop).map_err(io::Error::other)
            }
        }
    }

    /// Transfers leadership of a vgroup to replica `heir`, if this dnode is the leader and `heir` is a caught-up voter.
    pub(crate) async fn transfer_leadership(&self, vgroup: VgroupId, heir: u64) -> model::Result<()> {
        let Some(replica) = self.vnodes.replica(vgroup).filter(|replica| replica.group.is_leader()) else {
            return Ok(());
        };
        let is_eligible = !is_witness(heir)
            && replica.group.voters().contains(&heir)
            && replica.group.caught_up_replicas(LAG_ENTRIES_MAX).contains(&heir);
        if heir != replica.group.replica && is_eligible {
            replica.group.transfer_leadership(heir).await.map_err(|why| {
                error!(CannotConnectNow, "could not transfer the leadership of vgroup {}: {why}", vgroup.0)
                    .with_hint("Check SHOW DNODES for offline dnodes, then retry")
            })?;
        }
        Ok(())
    }

    /// Returns the progress of the moves of the vgroups that this dnode leads.
    pub(crate) fn move_statuses(&self) -> Vec<MoveStatus> {
        let catalog = self.context.catalog();
        let replicas = catalog.work.moves.keys().filter_map(|vgroup| self.vnodes.replica(*vgroup));
        let led = replicas.filter(|replica| replica.group.is_leader());
        led.map(|replica| self.move_status(&catalog, &replica)).collect()
    }

    fn move_status(&self, catalog: &Catalog, replica: &Replica) -> MoveStatus {
        let group = &replica.group;
        let target_ids =
            target_replicas(catalog, replica.id()).map_or_else(BTreeSet::new, |(target, _)| replica_ids(target));
        let members = group.membership();
        let new = target_ids.difference(&members.voters).filter(|replica| !is_witness(**replica));
        let new: BTreeSet<u64> = new.copied().collect();
        let size = replica.shard.vnode().map_or(0, |vnode| vnode.disk_bytes());
        let sent: BTreeMap<u64, (u64, u64)> = group.transfers.in_progress();
        let lags = group.lags();
        let ready = group.caught_up_replicas(LAG_ENTRIES_MAX);

        let mut bytes = 0;
        let mut done = 0;
        for id in &new {
            let (total, delivered) = sent.get(id).copied().unwrap_or((size, 0));
            bytes += total;
            done += if ready.contains(id) { total } else { delivered };
        }

        let stage = match () {
            () if catalog.split_of(replica.id()).is_some() => "split",
            () if target_ids.is_empty() => "wait",
            () if !new.is_empty() && !new.is_subset(&ready) => "copy",
            () if members.joint || members.voters != target_ids => "vote",
            () => "remove",
        };
        let lag = new.iter().map(|id| lags.get(id).copied().unwrap_or(u64::MAX)).max().unwrap_or(0);
        MoveStatus { vgroup: replica.id(), stage: stage.to_owned(), bytes, done, lag }
    }
}

/// Returns the ids of the given replicas.
fn replica_ids(places: &[Place]) -> BTreeSet<u64> {
    places.iter().map(|place| place.id).collect()
}

/// The next step in moving a vgroup to its target replicas.
#[derive(Debug, PartialEq, Eq)]
enum MoveStep {
    /// Complete a joint consensus change that is in progress.
    Finish,
    /// Add these replicas as learners.
    Follow(BTreeSet<u64>),
    /// Wait for replicas to catch up.
    Wait,
    /// Add these replicas as voters, so that one of them can become the leader.
    Vote(BTreeSet<u64>),
    /// Transfer leadership to this replica.
    HandOver(u64),
    /// Make these replicas the only voters.
    Settle(BTreeSet<u64>),
    /// Remove these learners from the group.
    Forget(BTreeSet<u64>),
    /// The membership matches the target.
    Done,
}

/// Chooses the next membership change that moves a vgroup to the `target` replicas. `leader` is a replica id, and
/// `ready` holds the replicas that are reachable and caught up.
///
/// The voters change only when a majority of the target data replicas is ready. Witnesses do not count toward that
/// majority, because they store no rows.
fn choose_step(members: &Members, target: &BTreeSet<u64>, leader: u64, ready: &BTreeSet<u64>) -> MoveStep {
    if members.joint {
        return MoveStep::Finish;
    }
    let is_ready = |replica: &u64| *replica == leader || ready.contains(replica);
    if members.voters == *target {
        let extra: BTreeSet<u64> = members.all.difference(target).copied().collect();
        return if extra.is_empty() { MoveStep::Done } else { MoveStep::Forget(extra) };
    }

    let missing: BTreeSet<u64> = target.difference(&members.all).copied().collect();
    if !missing.is_empty() {
        return MoveStep::Follow(missing);
    }
    let new = target.difference(&members.voters);
    let data_replicas: Vec<&u64> = target.iter().filter(|replica| !is_witness(**replica)).collect();
    let has_majority = data_replicas.iter().filter(|replica| is_ready(replica)).count() > data_replicas.len() / 2;
    if !new.clone().all(is_ready) || !has_majority {
        return MoveStep::Wait;
    }

    if target.contains(&leader) {
        return MoveStep::Settle(target.clone());
    }
    match data_replicas.into_iter().find(|replica| members.voters.contains(replica) && is_ready(replica)) {
        Some(heir) => MoveStep::HandOver(*heir),
        None => MoveStep::Vote(target.clone()),
    }
}

/// Returns the target replicas of a vgroup, and the transaction that is moving it if there is one. Returns `None` if
/// the vgroup does not exist or its move is still queued.
fn target_replicas(catalog: &Catalog, vgroup: VgroupId) -> Option<(&[Place], Option<u64>)> {
    let placement = catalog.vgroups.get(&vgroup)?;
    match catalog.work.moves.get(&vgroup) {
        Some(_) if !active_moves(catalog).contains(&vgroup) => None,
        Some(under_way) => Some((&under_way.target, Some(under_way.transaction))),
        None => Some((&placement.replicas, None)),
    }
}

/// Returns the members of a vgroup whose dnodes have changed their endpoints, with the new endpoints.
pub(crate) fn changed_endpoints(catalog: &Catalog, group: &Group) -> BTreeMap<u64, Member> {
    let now = |(id, known): (u64, Member)| {
        let endpoint = &catalog.dnodes.get(&known.dnode)?.endpoint;
        (*endpoint != known.endpoint).then(|| (id, Member { endpoint: endpoint.clone(), ..known }))
    };
    group.members().into_iter().filter_map(now).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(ids: &[u64]) -> BTreeSet<u64> {
        ids.iter().copied().collect()
    }

    /// Returns the steps that move a group from the replicas `from` to `to`. The first of `from` is the initial leader.
    /// Every step is chosen twice, as after a lost response.
    fn walk(from: &[u64], to: &[u64]) -> Vec<String> {
        let mut members = Members { at: None, voters: set(from), all: set(from), joint: false };
        let mut leader = from[0];
        let mut steps = Vec::new();
        loop {
            let ready: BTreeSet<u64> = members.all.iter().copied().filter(|id| *id != leader).collect();
            let step = choose_step(&members, &set(to), leader, &ready);
            assert_eq!(step, choose_step(&members, &set(to), leader, &ready));
            steps.push(format!("{step:?}"));
            assert!(steps.len() < 10, "{steps:?}");
            match step {
                MoveStep::Done => return steps,
                MoveStep::Follow(new) => members.all.extend(new),
                MoveStep::Vote(new) => members.voters.extend(new),
                MoveStep::HandOver(heir) => leader = heir,
                MoveStep::Settle(voters) => {
                    members.all.retain(|id| voters.contains(id) || !members.voters.contains(id));
                    members.voters = voters;
                }
                MoveStep::Forget(gone) => members.all.retain(|id| !gone.contains(id)),
                other => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn every_move_terminates() {
        assert_eq!(walk(&[1], &[2]), ["Follow({2})", "Vote({2})", "HandOver(2)", "Settle({2})", "Done"]);
        assert_eq!(walk(&[1], &[1, 2, 3]), ["Follow({2, 3})", "Settle({1, 2, 3})", "Done"]);
        assert_eq!(walk(&[1, 2, 3], &[3]), ["HandOver(3)", "Settle({3})", "Done"]);
        assert_eq!(walk(&[1, 2, 3], &[2, 3, 4]), ["Follow({4})", "HandOver(2)", "Settle({2, 3, 4})", "Done"]);
        assert_eq!(walk(&[2, 1, 3], &[2, 4, 5]), ["Follow({4, 5})", "Settle({2, 4, 5})", "Done"]);
        assert_eq!(walk(&[1], &[1]), ["Done"]);
    }

    #[test]
    fn a_witness_votes_and_never_leads() {
        const W: u64 = Place::WITNESS | 9;
        let with = |step: &str| step.replace('W', &W.to_string());
        assert_eq!(walk(&[1], &[1, 2, W]), [with("Follow({2, W})"), with("Settle({1, 2, W})"), "Done".to_owned()]);
        assert_eq!(walk(&[1, 2, 3], &[1, 2, W]), [with("Follow({W})"), with("Settle({1, 2, W})"), "Done".to_owned()]);
        assert_eq!(walk(&[1, 2, W], &[2]), ["HandOver(2)", "Settle({2})", "Done"]);
        assert_eq!(walk(&[1, 2, W], &[1, 2, 3]), ["Follow({3})", "Settle({1, 2, 3})", "Done"]);
        // Two of three votes are available but only one copy, so the replica with the other copy is not removed.
        let three = Members { at: None, voters: set(&[1, 2, 3]), all: set(&[1, 2, 3, W]), joint: false };
        assert_eq!(choose_step(&three, &set(&[1, 2, W]), 1, &set(&[3, W])), MoveStep::Wait);
        assert_eq!(choose_step(&three, &set(&[1, 2, W]), 1, &set(&[2, W])), MoveStep::Settle(set(&[1, 2, W])));
    }

    #[test]
    fn old_voters_stay_until_new_replicas_catch_up() {
        let members =
            |voters: &[u64], all: &[u64], joint| Members { at: None, voters: set(voters), all: set(all), joint };
        let one = members(&[1], &[1, 2], false);
        assert_eq!(choose_step(&one, &set(&[2]), 1, &set(&[])), MoveStep::Wait);
        // The move does not wait for a dead replica that is being removed, but it does wait for one that is being
        // added.
        let three = members(&[1, 2, 3], &[1, 2, 3, 4], false);
        assert_eq!(choose_step(&three, &set(&[1, 2, 4]), 1, &set(&[2, 4])), MoveStep::Settle(set(&[1, 2, 4])));
        assert_eq!(choose_step(&three, &set(&[1, 2, 4]), 1, &set(&[2])), MoveStep::Wait);
        // The voters never change to a set that has no quorum.
        assert_eq!(choose_step(&three, &set(&[1, 2, 3, 4, 5]), 1, &set(&[4])), MoveStep::Follow(set(&[5])));
        assert_eq!(choose_step(&members(&[1, 2, 3], &[1, 2, 3], false), &set(&[1, 2]), 1, &set(&[3])), MoveStep::Wait);
        // After a move is killed, its learners are removed.
        assert_eq!(choose_step(&one, &set(&[1]), 1, &set(&[2])), MoveStep::Forget(set(&[2])));
        assert_eq!(choose_step(&members(&[1, 2], &[1, 2], true), &set(&[2]), 1, &set(&[2])), MoveStep::Finish);
    }
}
