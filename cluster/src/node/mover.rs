//! Makes the replicas of a vgroup those that the catalog wants: the leader of the vgroup does it, step by step.
//!
//! A step is chosen by what the group's membership is now, so whoever leads next goes on where the last one stopped, and
//! no step harms when it is repeated: new replicas follow, catch up, are given votes while the old ones lose theirs
//! (jointly), and then the mnode group is told. A leader that has to go has one that stays lead before.
//!
//! The catalog of this dnode may be old, and so may its view of the membership. So the membership is looked at first, the
//! catalog is brought up to date then, and the change is made only if the membership is still that one.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use model::catalog::{CatalogChange, Replica as Place, is_witness};
use model::plane::MoveStatus;
use model::{Catalog, VgroupId, error};
use tokio::task::JoinSet;

use super::Node;
use super::place::member;
use crate::catalog::moves::under_way;
use crate::peers::{Request, Response};
use crate::raft::group::{Change, Members};
use crate::raft::types::Member;
use crate::vgroup::Replica;

/// Between two looks at a vgroup.
const LOOK: Duration = Duration::from_millis(100);

/// Between two looks while nothing moves.
const IDLE_LOOKS: u32 = 10;

/// How long one step may take; it is tried again.
const STEP_MAX: Duration = Duration::from_secs(10);

/// Entries that a new replica may lack when it is given its vote.
pub(super) const LAG_ENTRIES_MAX: u64 = 64;

/// Runs until the shutdown.
pub(super) async fn run(node: Arc<Node>) {
    let mut stop = node.stop.subscribe();
    let mut look = tokio::time::interval(LOOK);
    look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut steps: JoinSet<VgroupId> = JoinSet::new();
    let mut at_work = BTreeSet::new();
    let mut looks = 0_u32;
    loop {
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => break,
            Some(done) = steps.join_next() => {
                match done {
                    Ok(vgroup) => drop(at_work.remove(&vgroup)),
                    Err(error) => {
                        tracing::error!(%error, "a step of a move has failed");
                        at_work.clear();
                    }
                }
                continue;
            }
            _ = look.tick() => {}
        }
        looks = looks.wrapping_add(1);
        if node.catalog().work.moves.is_empty() && !looks.is_multiple_of(IDLE_LOOKS) {
            continue;
        }
        let catalog = node.catalog();
        // A split is everybody's work.
        let works = |own: &&Arc<Replica>| own.group.is_leader() || catalog.split_of(own.id()).is_some();
        let all: Vec<Arc<Replica>> = node.replicas.read().values().filter(works).cloned().collect();
        for replica in all {
            if at_work.contains(&replica.id()) || node.as_wanted(&replica) {
                continue;
            }
            at_work.insert(replica.id());
            let node = node.clone();
            steps.spawn(async move {
                match tokio::time::timeout(STEP_MAX, node.step(&replica)).await {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => {
                        tracing::debug!(vgroup = %replica.id(), %error, "a step of a move is tried again")
                    }
                    Err(_) => tracing::warn!(vgroup = %replica.id(), "a step of a move takes long and is tried again"),
                }
                replica.id()
            });
        }
    }
    steps.shutdown().await;
}

/// The replica ids of places.
fn ids(places: &[Place]) -> BTreeSet<u64> {
    places.iter().map(|place| place.id).collect()
}

/// What is to be done next with a group whose members are `members`.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// End the change of voters that somebody has begun.
    Finish,
    /// Have these follow.
    Follow(BTreeSet<u64>),
    /// New replicas catch up.
    Wait,
    /// Give these votes too, so that one of them can lead.
    Vote(BTreeSet<u64>),
    /// Have this one lead.
    HandOver(u64),
    /// Let these vote and nobody else.
    Settle(BTreeSet<u64>),
    /// These are no longer of the group.
    Forget(BTreeSet<u64>),
    /// It is done.
    Done,
}

/// Chooses the step. `own` leads; `ready` answer and have what it has. A witness counts as a vote, and never as a copy.
fn choose(members: &Members, wanted: &BTreeSet<u64>, own: u64, ready: &BTreeSet<u64>) -> Step {
    if members.joint {
        return Step::Finish;
    }
    let up = |replica: &u64| *replica == own || ready.contains(replica);
    if members.voters == *wanted {
        let extra: BTreeSet<u64> = members.all.difference(wanted).copied().collect();
        return if extra.is_empty() { Step::Done } else { Step::Forget(extra) };
    }
    let missing: BTreeSet<u64> = wanted.difference(&members.all).copied().collect();
    if !missing.is_empty() {
        return Step::Follow(missing);
    }
    let new = wanted.difference(&members.voters);
    let copies: Vec<&u64> = wanted.iter().filter(|replica| !is_witness(**replica)).collect();
    let majority = copies.iter().filter(|replica| up(replica)).count() > copies.len() / 2;
    if !new.clone().all(up) || !majority {
        return Step::Wait;
    }
    if wanted.contains(&own) {
        return Step::Settle(wanted.clone());
    }
    match copies.into_iter().find(|replica| members.voters.contains(replica) && up(replica)) {
        Some(heir) => Step::HandOver(*heir),
        None => Step::Vote(wanted.clone()),
    }
}

/// Who is to carry a vgroup by the catalog as it is, and on behalf of which transaction that changes. None: wait.
fn aim(catalog: &Catalog, vgroup: VgroupId) -> Option<(&[Place], Option<u64>)> {
    let own = catalog.vgroups.get(&vgroup)?;
    match catalog.work.moves.get(&vgroup) {
        Some(_) if !under_way(catalog).contains(&vgroup) => None,
        Some(under_way) => Some((&under_way.target, Some(under_way.transaction))),
        None => Some((&own.replicas, None)),
    }
}

/// Members of a vgroup whose dnodes are known by other endpoints by now.
fn moved(catalog: &Catalog, replica: &Replica) -> BTreeMap<u64, Member> {
    let now = |(id, known): (u64, Member)| {
        let endpoint = &catalog.dnodes.get(&known.dnode)?.endpoint;
        (*endpoint != known.endpoint).then(|| (id, Member { endpoint: endpoint.clone(), ..known }))
    };
    replica.group.members().into_iter().filter_map(now).collect()
}

impl Node {
    /// Whether there is nothing to do for a vgroup, as far as is known here: the usual case.
    fn as_wanted(&self, replica: &Replica) -> bool {
        let catalog = self.catalog();
        let Some((target, transaction)) = aim(&catalog, replica.id()) else { return true };
        let members = replica.group.membership();
        let wanted = ids(target);
        let settled = transaction.is_none() && !members.joint && members.voters == wanted && members.all == wanted;
        settled && moved(&catalog, replica).is_empty() && self.better_leader(&catalog, replica).is_none()
    }

    /// A replica that can lead a vgroup in the zone where its database wants leaders, if this dnode is in another one.
    fn better_leader(&self, catalog: &Catalog, replica: &Replica) -> Option<u64> {
        let vgroup = catalog.vgroups.get(&replica.id())?;
        let elsewhere = |dnode| catalog.leads_elsewhere(vgroup.database, dnode);
        if !elsewhere(self.dnode()) {
            return None;
        }
        let ready = replica.group.caught_up(LAG_ENTRIES_MAX);
        let able = |place: &&Place| !elsewhere(place.dnode) && ready.contains(&place.id);
        vgroup.vnodes().find(able).map(|place| place.id)
    }

    /// Whether the dnode of a replica says that it follows: one that is stopping still hears its group, and would serve nobody.
    async fn follows(&self, catalog: &Catalog, vgroup: VgroupId, replica: u64) -> bool {
        let place = catalog.vgroups.get(&vgroup).and_then(|own| own.vnodes().find(|place| place.id == replica));
        let Some(peer) = place.and_then(|place| catalog.dnodes.get(&place.dnode)) else { return false };
        match self.world.network.call(&peer.endpoint, Request::Status).await {
            Ok(Response::Status(said)) => said.vnodes.iter().any(|own| own.vgroup == vgroup && own.role == "follower"),
            _ => false,
        }
    }

    /// One step of one vgroup that is led here.
    async fn step(self: &Arc<Self>, replica: &Arc<Replica>) -> io::Result<()> {
        let group = &replica.group;
        let members = group.membership();
        let plane = self.plane();
        let catalog = plane.refresh().await.map_err(io::Error::other)?;
        let Some((target, transaction)) = aim(&catalog, replica.id()) else { return Ok(()) };
        if catalog.split_of(replica.id()).is_some() {
            return self.split_step(replica, &catalog).await;
        }
        let moved = moved(&catalog, replica);
        if !moved.is_empty() {
            return group.change(Change::Rename(moved), &members).await;
        }
        let step = choose(&members, &ids(target), group.replica, &group.caught_up(LAG_ENTRIES_MAX));
        if !matches!(step, Step::Wait) {
            tracing::info!(vgroup = %replica.id(), transaction, ?step, "moving");
        }
        if matches!(step, Step::Vote(_) | Step::Settle(_)) {
            // New replicas have no log from before their snapshots.
            self.cut_before_leaving(replica.id(), STEP_MAX * 3 / 4).await;
        }
        match step {
            Step::Wait => Ok(()),
            Step::Finish => group.change(Change::Finish, &members).await,
            Step::Follow(new) => {
                let new = target.iter().filter(|place| new.contains(&place.id));
                let new = new.filter_map(|place| member(&catalog, place));
                group.change(Change::Follow(new.collect()), &members).await
            }
            Step::Vote(voters) => group.change(Change::AddVoters(voters), &members).await,
            Step::Settle(voters) => group.change(Change::Voters(voters), &members).await,
            Step::Forget(gone) => group.change(Change::Forget(gone), &members).await,
            Step::HandOver(heir) => group.lead_instead(heir).await,
            Step::Done => {
                let Some(transaction) = transaction else {
                    return match self.better_leader(&catalog, replica) {
                        Some(heir) if self.follows(&catalog, replica.id(), heir).await => {
                            group.lead_instead(heir).await
                        }
                        _ => Ok(()),
                    };
                };
                // They would be voters for nothing if this one had been deposed meanwhile.
                group.barrier().await.map_err(|lost| io::Error::other(format!("{lost:?}")))?;
                let done = CatalogChange::MoveDone { vgroup: replica.id(), transaction };
                plane.define(done).await.map(drop).map_err(io::Error::other)
            }
        }
    }

    /// Has another replica of a vgroup lead, if the one here does and that one has all it needs.
    pub(crate) async fn hand_over(&self, vgroup: VgroupId, heir: u64) -> model::Result<()> {
        let Some(own) = self.replica(vgroup).filter(|own| own.group.is_leader()) else { return Ok(()) };
        let able = !is_witness(heir)
            && own.group.voters().contains(&heir)
            && own.group.caught_up(LAG_ENTRIES_MAX).contains(&heir);
        if heir != own.group.replica && able {
            own.group.lead_instead(heir).await.map_err(|why| {
                error!(CannotConnectNow, "vgroup {} keeps its leader: {why}", vgroup.0)
                    .with_hint("See SHOW DNODES for a dnode that is offline, and try again")
            })?;
        }
        Ok(())
    }

    /// How far the moves are of vgroups that this dnode leads.
    pub(crate) fn moving(&self) -> Vec<MoveStatus> {
        let catalog = self.catalog();
        let replicas = catalog.work.moves.keys().filter_map(|vgroup| self.replica(*vgroup));
        let led = replicas.filter(|replica| replica.group.is_leader());
        led.map(|replica| self.progress(&catalog, &replica)).collect()
    }

    fn progress(&self, catalog: &Catalog, replica: &Replica) -> MoveStatus {
        let group = &replica.group;
        let wanted = aim(catalog, replica.id()).map_or_else(BTreeSet::new, |(target, _)| ids(target));
        let members = group.membership();
        let new = wanted.difference(&members.voters).filter(|replica| !is_witness(**replica));
        let new: BTreeSet<u64> = new.copied().collect();
        let size = replica.shard.vnode().map_or(0, |vnode| vnode.disk_bytes());
        let sent: BTreeMap<u64, (u64, u64)> = group.transfers.under_way();
        let (lags, ready) = (group.lags(), group.caught_up(LAG_ENTRIES_MAX));
        let (mut bytes, mut done) = (0, 0);
        for id in &new {
            let (total, have) = sent.get(id).copied().unwrap_or((size, 0));
            bytes += total;
            done += if ready.contains(id) { total } else { have };
        }
        let stage = match () {
            () if catalog.split_of(replica.id()).is_some() => "split",
            () if wanted.is_empty() => "wait",
            () if !new.is_empty() && !new.is_subset(&ready) => "copy",
            () if members.joint || members.voters != wanted => "vote",
            () => "remove",
        };
        let lag = new.iter().map(|id| lags.get(id).copied().unwrap_or(u64::MAX)).max().unwrap_or(0);
        MoveStatus { vgroup: replica.id(), stage: stage.to_owned(), bytes, done, lag }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(ids: &[u64]) -> BTreeSet<u64> {
        ids.iter().copied().collect()
    }

    /// Steps until the group is as wanted; `own` leads first. Every step is tried twice, as after a lost answer.
    fn walk(from: &[u64], to: &[u64]) -> Vec<String> {
        let mut members = Members { at: None, voters: set(from), all: set(from), joint: false };
        let mut own = from[0];
        let mut steps = Vec::new();
        loop {
            let ready: BTreeSet<u64> = members.all.iter().copied().filter(|id| *id != own).collect();
            let step = choose(&members, &set(to), own, &ready);
            assert_eq!(step, choose(&members, &set(to), own, &ready));
            steps.push(format!("{step:?}"));
            assert!(steps.len() < 10, "{steps:?}");
            match step {
                Step::Done => return steps,
                Step::Follow(new) => members.all.extend(new),
                Step::Vote(new) => members.voters.extend(new),
                Step::HandOver(heir) => own = heir,
                Step::Settle(voters) => {
                    members.all.retain(|id| voters.contains(id) || !members.voters.contains(id));
                    members.voters = voters;
                }
                Step::Forget(gone) => members.all.retain(|id| !gone.contains(id)),
                other => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn every_change_of_replicas_ends() {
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
        // Two votes of three, but one copy: whoever holds the other one is not sent away.
        let three = Members { at: None, voters: set(&[1, 2, 3]), all: set(&[1, 2, 3, W]), joint: false };
        assert_eq!(choose(&three, &set(&[1, 2, W]), 1, &set(&[3, W])), Step::Wait);
        assert_eq!(choose(&three, &set(&[1, 2, W]), 1, &set(&[2, W])), Step::Settle(set(&[1, 2, W])));
    }

    #[test]
    fn nothing_is_taken_away_before_the_new_ones_are_there() {
        let members =
            |voters: &[u64], all: &[u64], joint| Members { at: None, voters: set(voters), all: set(all), joint };
        let one = members(&[1], &[1, 2], false);
        assert_eq!(choose(&one, &set(&[2]), 1, &set(&[])), Step::Wait);
        // A dead replica that goes is not waited for; one that comes is.
        let three = members(&[1, 2, 3], &[1, 2, 3, 4], false);
        assert_eq!(choose(&three, &set(&[1, 2, 4]), 1, &set(&[2, 4])), Step::Settle(set(&[1, 2, 4])));
        assert_eq!(choose(&three, &set(&[1, 2, 4]), 1, &set(&[2])), Step::Wait);
        // Nor do voters change to a set without a majority.
        assert_eq!(choose(&three, &set(&[1, 2, 3, 4, 5]), 1, &set(&[4])), Step::Follow(set(&[5])));
        assert_eq!(choose(&members(&[1, 2, 3], &[1, 2, 3], false), &set(&[1, 2]), 1, &set(&[3])), Step::Wait);
        // A killed move: who was only following goes.
        assert_eq!(choose(&one, &set(&[1]), 1, &set(&[2])), Step::Forget(set(&[2])));
        assert_eq!(choose(&members(&[1, 2], &[1, 2], true), &set(&[2]), 1, &set(&[2])), Step::Finish);
    }
}
