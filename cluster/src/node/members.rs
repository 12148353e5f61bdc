//! The members of the mnode group: whoever leads it has every dnode that has joined follow it, makes it grow, and has
//! those leave that are dropped.
//!
//! A dnode follows without a vote, so that it knows the catalog; as many as `num_of_mnodes` have one. Never two: a group of two is
//! lost with either of them. So of two mnodes one has no vote until there is a third.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use model::catalog::{Catalog, CatalogChange, Dnode, Vgroup};
use model::moves::Purpose;
use model::plane::VnodeStatus;
use model::{DnodeId, Result, VgroupId, level};
use tokio::time::Instant;

use super::Node;
use super::first_database::FirstDatabase;
use crate::catalog::{FIRST_DATABASE, has_joined, mnode_replica, mnodes, moves, placement};
use crate::identity::GIVEN_UP;
use crate::raft::group::{Change, Members};
use crate::raft::types::Member;

/// Between two looks at the members.
const LOOK: Duration = Duration::from_millis(200);

/// Entries that a replica may lack and still count as caught up.
const LAG_ENTRIES_MAX: u64 = 16;

/// After so long without an answer a dnode counts as silent.
const SILENCE: Duration = Duration::from_secs(5);

/// Between two tries to drop a dnode that is silent for too long, after one was refused.
const DROP_AGAIN: Duration = Duration::from_secs(60);

/// Rounds of background work between two looks at what dnodes hold, and how long these may take to say so.
const WEIGH: u32 = 30;
const STATUS_MAX: Duration = Duration::from_secs(2);

/// How long a change of the members may take; it is tried again, and meanwhile somebody looks who answers.
const STEP_MAX: Duration = Duration::from_secs(10);

/// How long a dnode that was dropped still follows, so that it learns of it.
const FAREWELL: Duration = Duration::from_secs(2);

/// What the leader of the mnode group remembers, as long as it leads.
#[derive(Default)]
struct Watch {
    /// When each dnode was last heard, or first missed.
    heard: BTreeMap<DnodeId, Instant>,
    /// When dropping a silent one was last refused.
    refused: BTreeMap<DnodeId, Instant>,
    /// Replicas that are to go, and since when.
    farewell: BTreeMap<u64, Instant>,
    /// When the arbitrator was invited last.
    invited: Option<Instant>,
    /// When it was looked at last what dnodes hold.
    weighed: Option<Instant>,
    first: FirstDatabase,
}

/// Runs until the shutdown.
pub(super) async fn run(node: Arc<Node>) {
    let mut stop = node.stop.subscribe();
    let mut look = tokio::time::interval(LOOK);
    look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut watch = Watch::default();
    loop {
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return,
            _ = look.tick() => {}
        }
        if !node.mnode.is_leader() {
            watch = Watch::default();
            continue;
        }
        let minding = async {
            node.call_roll(&mut watch).await?;
            match tokio::time::timeout(STEP_MAX, node.mind(&mut watch)).await {
                Ok(minded) => minded,
                Err(_) => Err(model::Error::internal("a change takes long and is tried again")),
            }
        };
        tokio::select! {
            biased;
            minded = minding => if let Err(error) = minded {
                tracing::warn!(%error, "the members of the mnode group are not as they should be yet");
            },
            _ = stop.wait_for(|stop| *stop) => return,
        }
    }
}

/// The replica ids of dnodes.
fn replicas<'a>(dnodes: impl IntoIterator<Item = &'a DnodeId>) -> BTreeSet<u64> {
    dnodes.into_iter().map(|dnode| mnode_replica(*dnode)).collect()
}

/// Who is to vote: those with an mnode; of two the one that leads.
fn electorate(catalog: &Catalog, leader: u64) -> BTreeSet<u64> {
    let all = replicas(catalog.mnodes.keys());
    match all.contains(&leader) && all.len() == 2 {
        true => BTreeSet::from([leader]),
        false => all,
    }
}

/// Which dnodes are to get an mnode now, so that their number grows towards `wanted` and stays odd. Two are wanted as three.
fn chosen(catalog: &Catalog, ready: &BTreeSet<u64>, wanted: usize) -> Vec<DnodeId> {
    let wanted = if wanted == 2 { 3 } else { wanted };
    let may = |dnode: &DnodeId| catalog.work.draining(*dnode).is_none() && !catalog.work.without_mnode.contains(dnode);
    let free = |dnode: &&DnodeId| !catalog.mnodes.contains_key(dnode) && ready.contains(&mnode_replica(**dnode));
    let mut free: Vec<DnodeId> = catalog.dnodes.keys().filter(free).filter(|dnode| may(dnode)).copied().collect();
    let have = catalog.mnodes.len();
    let most = wanted.min(have + free.len());
    let odd = if most.is_multiple_of(2) { most.saturating_sub(1) } else { most };
    let mut all: Vec<DnodeId> = catalog.mnodes.keys().copied().collect();
    while all.len() < odd {
        // In zones alike a dnode that carries vnodes is the better place.
        free.sort_by_key(|dnode| {
            (placement::in_zone_of(catalog, *dnode, &all), catalog.dnodes[dnode].is_arbitrator(), *dnode)
        });
        all.push(free.remove(0));
    }
    all.split_off(have)
}

/// The dnodes that are being dropped.
fn draining(catalog: &Catalog) -> Vec<DnodeId> {
    let drops = |purpose: &Purpose| match purpose {
        Purpose::DropDnode { dnode, .. } => Some(*dnode),
        _ => None,
    };
    let all = catalog.work.transactions.values().filter(|own| !own.killed);
    all.filter_map(|own| drops(&own.purpose)).collect()
}

fn failed(error: std::io::Error) -> model::Error {
    model::Error::internal(error)
}

impl Node {
    /// One step towards the members that the catalog wants, and towards the catalog that the members want.
    async fn mind(&self, watch: &mut Watch) -> Result<()> {
        let catalog = self.catalog();
        let members = self.mnode.membership();
        self.invite(&catalog, &mut watch.invited);
        let belongs = |of: &&Dnode| has_joined(&catalog, of.id) && catalog.joined.get(&of.id) != Some(&GIVEN_UP);
        for dnode in catalog.dnodes.values().filter(belongs) {
            let replica = mnode_replica(dnode.id);
            if !members.all.contains(&replica) {
                let member = Member { dnode: dnode.id, endpoint: dnode.endpoint.clone() };
                let follow = Change::Follow(BTreeMap::from([(replica, member)]));
                self.mnode.change(follow, &members).await.map_err(failed)?;
                tracing::info!(dnode = dnode.id.0, "follows the mnode group");
                return Ok(());
            }
        }
        if members.joint {
            return self.mnode.change(Change::Finish, &members).await.map_err(failed);
        }
        let ready = self.mnode.caught_up(LAG_ENTRIES_MAX);
        // Somebody else may lead by now: it looks for itself.
        let risen = self.risen(&catalog).await;
        watch.first.look(&catalog, risen.is_some() && catalog.level == level::FIRST);
        let mut changes: Vec<CatalogChange> = risen.into_iter().collect();
        changes.extend(self.due(&catalog, &members, &ready, &watch.first));
        if watch.weighed.is_none_or(|at| at.elapsed() > Duration::from_millis(self.settings.background_ms) * WEIGH) {
            watch.weighed = Some(Instant::now());
            changes.extend(self.lighter(&catalog).await);
        }
        for change in changes {
            let may_fail = matches!(change, CatalogChange::AlterDatabase { .. });
            match self.define(change).await {
                Err(_) => return Ok(()),
                Ok((Err(error), _)) if may_fail => {
                    watch.first.refused();
                    tracing::warn!(%error, database = FIRST_DATABASE, "a database gets no more replicas by itself");
                }
                // A balance passes over what moves, and would forget a dnode that has said its zone this moment.
                Ok(_) if may_fail && !catalog.work.zones.is_empty() => break,
                Ok((defined, _)) => {
                    defined?;
                }
            }
        }
        self.mind_voters(&self.catalog(), &ready, watch).await
    }

    /// Says in the catalog who does not answer any more, and who does again. It waits for nothing else: a membership may take long
    /// to change because of those who are away.
    async fn call_roll(&self, watch: &mut Watch) -> Result<()> {
        for change in self.roll_call(&self.catalog(), watch) {
            let dropped = match &change {
                CatalogChange::DropDnode { dnode, automatic: true, .. } => Some(*dnode),
                _ => None,
            };
            match (self.define(change).await, dropped) {
                (Err(_), _) => return Ok(()),
                (Ok((Err(error), _)), Some(dnode)) => {
                    watch.refused.insert(dnode, Instant::now());
                    tracing::warn!(dnode = dnode.0, %error, "a dnode that is silent for too long is not dropped");
                }
                (Ok((defined, _)), _) => {
                    defined?;
                }
            }
        }
        Ok(())
    }

    /// What is to be said in the catalog now.
    fn due(
        &self,
        catalog: &Catalog,
        members: &Members,
        ready: &BTreeSet<u64>,
        first: &FirstDatabase,
    ) -> Vec<CatalogChange> {
        let mut changes = Vec::new();
        let grown = chosen(catalog, ready, self.settings.num_of_mnodes as usize);
        for dnode in draining(catalog) {
            if catalog.mnodes.contains_key(&dnode) {
                if catalog.mnodes.len() > 1 {
                    changes.push(CatalogChange::DropMnode(dnode));
                } else if let Some(heir) = catalog.dnodes.keys().find(|other| {
                    **other != dnode
                        && ready.contains(&mnode_replica(**other))
                        && catalog.work.draining(**other).is_none()
                }) {
                    changes.push(CatalogChange::CreateMnode { dnode: *heir });
                }
            } else if moves::is_empty(catalog, dnode) && !members.voters.contains(&mnode_replica(dnode)) {
                changes.push(CatalogChange::DnodeGone(dnode));
            }
        }
        changes.extend(grown.into_iter().map(|dnode| CatalogChange::CreateMnode { dnode }));
        let at_rest = changes.is_empty() && members.voters == replicas(catalog.mnodes.keys());
        if self.settings.balance && at_rest && catalog.level >= level::ZONED_VOTES {
            let better = mnodes::better_place(catalog, self.dnode(), |dnode| ready.contains(&mnode_replica(dnode)));
            changes.extend(better.map(|(from, to)| CatalogChange::MoveMnode { from, to }));
        }
        let new = &catalog.work.newcomers;
        if self.settings.balance && replicas(new).is_subset(ready) && catalog.work.moves.is_empty() {
            changes.extend(first.grown(catalog));
            changes.extend((!new.is_empty()).then_some(CatalogChange::Balance));
        }
        changes
    }

    /// The move of a vgroup away from a dnode that holds much more than another, if nothing else moves.
    async fn lighter(&self, catalog: &Catalog) -> Option<CatalogChange> {
        let work = &catalog.work;
        let rests = work.transactions.is_empty() && work.silent.is_empty() && work.newcomers.is_empty();
        if !self.settings.balance || !rests || catalog.dnodes.len() < 2 {
            return None;
        }
        let status = tokio::time::timeout(STATUS_MAX, self.cluster_status()).await.ok()?;
        // What is not told is not nothing.
        let told = |vgroup: &Vgroup, dnode| {
            let is_it = |of: &VnodeStatus| (of.vgroup, of.dnode) == (vgroup.id, dnode) && of.role != "offline";
            status.vnodes.iter().any(is_it)
        };
        if !catalog.vgroups.values().all(|vgroup| vgroup.vnodes().all(|replica| told(vgroup, replica.dnode))) {
            return None;
        }
        let mut sizes: BTreeMap<VgroupId, u64> = BTreeMap::new();
        for vnode in status.vnodes {
            let size = sizes.entry(vnode.vgroup).or_default();
            *size = vnode.disk_bytes.max(*size);
        }
        let (vgroup, dnodes) = placement::lighten(catalog, &sizes, self.settings.balance_bytes)?;
        tracing::info!(%vgroup, ?dnodes, "moves, so that dnodes hold more alike");
        Some(CatalogChange::Redistribute { vgroup, dnodes })
    }

    /// Who has fallen silent, who is back, and who is silent for so long that it is dropped.
    fn roll_call(&self, catalog: &Catalog, watch: &mut Watch) -> Vec<CatalogChange> {
        let (now, ages) = (Instant::now(), self.mnode.heard());
        let threshold = Duration::from_secs(self.settings.offline_threshold_s);
        let mut changes = Vec::new();
        let others = catalog.dnodes.keys().filter(|dnode| **dnode != self.dnode() && has_joined(catalog, **dnode));
        for dnode in others {
            let last = watch.heard.entry(*dnode).or_insert(now);
            if let Some(age) = ages.get(&mnode_replica(*dnode)) {
                *last = (*last).max(now.checked_sub(*age).unwrap_or(*last));
            }
            let silent = last.elapsed() > SILENCE;
            match catalog.work.silent.get(dnode) {
                None if silent => changes.push(CatalogChange::DnodeSilent(*dnode)),
                Some(_) if !silent && ages.contains_key(&mnode_replica(*dnode)) => {
                    changes.push(CatalogChange::DnodeHeard(*dnode));
                }
                Some(_) => {
                    // As long as this dnode leads: by no clock that somebody can set.
                    let over = last.elapsed() > threshold;
                    let again = watch.refused.get(dnode).is_none_or(|at| at.elapsed() > DROP_AGAIN);
                    if over && again && catalog.work.draining(*dnode).is_none() {
                        changes.push(CatalogChange::DropDnode { dnode: *dnode, force: true, automatic: true });
                    }
                }
                None => {}
            }
        }
        changes
    }

    /// Has those vote that have an mnode, and nobody else; those that were dropped follow no more.
    async fn mind_voters(&self, catalog: &Catalog, ready: &BTreeSet<u64>, watch: &mut Watch) -> Result<()> {
        let members = self.mnode.membership();
        let wanted = electorate(catalog, self.mnode.replica);
        let missing: BTreeSet<u64> = wanted.difference(&members.voters).copied().collect();
        let able: BTreeSet<u64> = missing.intersection(ready).copied().collect();
        let surplus: BTreeSet<u64> = members.voters.difference(&wanted).copied().collect();
        // Some of them only if that leaves no even number.
        if !able.is_empty() && (able == missing || (members.voters.len() + able.len()) % 2 == 1 || !surplus.is_empty())
        {
            self.mnode.change(Change::AddVoters(able.clone()), &members).await.map_err(failed)?;
            tracing::info!(?able, "the mnode group has grown");
            return Ok(());
        }
        if !surplus.is_empty() && missing.is_empty() {
            if surplus.contains(&self.mnode.replica) {
                let Some(heir) = wanted.iter().find(|replica| ready.contains(replica)) else { return Ok(()) };
                return self.mnode.lead_instead(*heir).await.map_err(failed);
            }
            self.mnode.change(Change::FollowersOnly(surplus.clone()), &members).await.map_err(failed)?;
            tracing::info!(?surplus, "the mnode group has shrunk");
            return Ok(());
        }
        let known = replicas(catalog.dnodes.keys());
        let gone: BTreeSet<u64> = members.all.difference(&known).copied().collect();
        watch.farewell.retain(|replica, _| gone.contains(replica));
        for replica in &gone {
            watch.farewell.entry(*replica).or_insert_with(Instant::now);
        }
        let over = |replica: &u64| watch.farewell.get(replica).is_some_and(|since| since.elapsed() > FAREWELL);
        let gone: BTreeSet<u64> = gone.into_iter().filter(over).collect();
        if !gone.is_empty() && gone.is_disjoint(&members.voters) {
            self.mnode.change(Change::Forget(gone), &members).await.map_err(failed)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mnodes_grow_from_one_to_three_at_once() {
        let mut catalog = Catalog::default();
        let found = CatalogChange::Found { cluster_id: 1, endpoint: "a:1".into(), support_vnodes: 1 };
        let change = |catalog: &mut Catalog, change| {
            *catalog = crate::catalog::apply(catalog, &change, 0).expect("applies").0;
        };
        change(&mut catalog, found);
        for (number, endpoint) in ["b:1", "c:1", "d:1"].into_iter().enumerate() {
            let join = CatalogChange::Join { endpoint: endpoint.into(), support_vnodes: 1, uuid: number as u128 + 1 };
            change(&mut catalog, join);
        }
        let all = replicas(catalog.dnodes.keys());
        assert_eq!(chosen(&catalog, &BTreeSet::new(), 3), []);
        assert_eq!(chosen(&catalog, &replicas(&[DnodeId(3)]), 3), [], "two are worse than one");
        assert_eq!(chosen(&catalog, &all, 3), [DnodeId(2), DnodeId(3)]);
        assert_eq!(chosen(&catalog, &all, 1), []);
        for dnode in [DnodeId(2), DnodeId(3)] {
            change(&mut catalog, CatalogChange::CreateMnode { dnode });
        }
        assert_eq!(chosen(&catalog, &all, 3), []);
    }
}
