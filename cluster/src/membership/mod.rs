//! Manages the membership of the mnode group. Its leader adds every dnode that has joined as a learner, promotes mnodes
//! to voters, and removes dropped dnodes. It also detects unreachable dnodes and starts rebalancing.
//!
//! Every dnode replicates the catalog, but only up to `num_of_mnodes` of them vote. There are never exactly two voters,
//! because such a group loses its quorum if either fails. With two mnodes, one therefore has no vote until there is a
//! third.

mod admission;
pub(crate) mod arbitrator;
mod leader_balance;
mod replica_increases;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use model::catalog::moves::TransactionKind;
use model::catalog::{Catalog, CatalogChange, Dnode, Vgroup};
use model::plane::VnodeStatus;
use model::{DnodeId, Result, VgroupId};
use tokio::time::Instant;

use crate::catalog::{mnode_replica, mnodes, moves, placement};
use crate::context::DnodeContext;
use crate::identity::ABANDONED_UUID;
use crate::moves::ReplicaMover;
use crate::peer_status::PeerMonitor;
use crate::raft::group::{Members, MembershipChange};
use crate::raft::types::Member;
use crate::status::StatusReporter;
use replica_increases::ReplicaIncreases;

/// The interval between two membership checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The number of entries that a replica may lack and still count as caught up.
const LAG_ENTRIES_MAX: u64 = 16;

/// The time without a response after which a dnode counts as unreachable.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(5);

/// The delay before retrying the automatic drop of an unreachable dnode after it was rejected.
const DROP_RETRY_DELAY: Duration = Duration::from_secs(60);

/// The number of maintenance rounds between two comparisons of the dnodes' disk usage.
const REBALANCE_ROUNDS: u32 = 30;

/// The timeout for collecting the dnodes' disk usage.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for one membership change. The change is then retried, after checking again which dnodes are reachable.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// The time for which a dropped dnode keeps receiving the log, so that it learns that it was dropped.
const REMOVAL_GRACE_PERIOD: Duration = Duration::from_secs(2);

/// The state that the mnode leader keeps for managing membership. It is reset when leadership is lost.
#[derive(Default)]
struct MembershipState {
    /// The time of each dnode's last response, or of the first check if it has not responded.
    last_response: BTreeMap<DnodeId, Instant>,
    /// The time at which the automatic drop of each unreachable dnode was last rejected.
    drop_rejected_at: BTreeMap<DnodeId, Instant>,
    /// The mnode group's replicas whose dnodes were dropped, each with the time at which the leader noticed the drop.
    /// They are removed from the group after [`REMOVAL_GRACE_PERIOD`].
    pending_removals: BTreeMap<u64, Instant>,
    /// The time at which the arbitrator was last asked to join the cluster.
    invited_at: Option<Instant>,
    /// The time at which the dnodes' disk usage was last compared.
    usage_checked_at: Option<Instant>,
    replica_increases: ReplicaIncreases,
    /// Whether a dnode has joined since the leaders were last balanced, or `None` before the first check.
    has_join: Option<bool>,
}

/// Adds and removes dnodes, detects unreachable ones, and balances replicas and leaders.
pub(crate) struct MembershipService {
    status: Arc<StatusReporter>,
    mover: Arc<ReplicaMover>,
    peers: Arc<PeerMonitor>,
    context: Arc<DnodeContext>,
}

impl MembershipService {
    pub(crate) fn new(
        context: &Arc<DnodeContext>,
        peers: &Arc<PeerMonitor>,
        mover: &Arc<ReplicaMover>,
        status: &Arc<StatusReporter>,
    ) -> Arc<Self> {
        Arc::new(Self {
            status: Arc::clone(status),
            mover: Arc::clone(mover),
            peers: Arc::clone(peers),
            context: Arc::clone(context),
        })
    }

    /// Manages the membership of the mnode group whenever this dnode leads it, until shutdown.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut look = tokio::time::interval(CHECK_INTERVAL);
        look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut watch = MembershipState::default();
        loop {
            look.tick().await;
            if !self.context.mnode.is_leader() {
                watch = MembershipState::default();
                continue;
            }
            let minding = async {
                self.detect_failures(&mut watch).await?;
                match tokio::time::timeout(STEP_TIMEOUT, self.reconcile_members(&mut watch)).await {
                    Ok(minded) => minded,
                    Err(_) => Err(model::Error::internal("the membership change timed out")),
                }
            };
            if let Err(error) = minding.await {
                tracing::warn!(%error, "could not update the membership of the mnode group; will retry");
            }
        }
    }

    /// Takes one step to align the membership of the mnode group with the catalog, and proposes the catalog changes
    /// that are due.
    async fn reconcile_members(&self, state: &mut MembershipState) -> Result<()> {
        let catalog = self.context.catalog();
        let members = self.context.mnode.membership();
        self.invite_arbitrator(&catalog, &mut state.invited_at);

        // Every dnode follows the catalog, so each one is at least a learner.
        let is_member =
            |dnode: &&Dnode| catalog.has_joined(dnode.id) && catalog.joined.get(&dnode.id) != Some(&ABANDONED_UUID);
        for dnode in catalog.dnodes.values().filter(is_member) {
            let replica = mnode_replica(dnode.id);
            if !members.all.contains(&replica) {
                let member = Member { dnode: dnode.id, endpoint: dnode.endpoint.clone() };
                let change = MembershipChange::AddLearners(BTreeMap::from([(replica, member)]));
                self.context.mnode.change_membership(change, &members).await.map_err(internal_error)?;
                tracing::info!(dnode = dnode.id.0, "added a dnode to the mnode group as a learner");
                return Ok(());
            }
        }

        if members.joint {
            return self
                .context
                .mnode
                .change_membership(MembershipChange::FinishJoint, &members)
                .await
                .map_err(internal_error);
        }
        let moved = crate::moves::changed_endpoints(&catalog, &self.context.mnode);
        if !moved.is_empty() {
            let change = MembershipChange::SetEndpoints(moved);
            return self.context.mnode.change_membership(change, &members).await.map_err(internal_error);
        }

        let ready = self.context.mnode.caught_up_replicas(LAG_ENTRIES_MAX);
        // If leadership has moved in the meantime, the new leader repeats these checks.
        let mut changes = Vec::from_iter(self.peers.next_feature_level(&catalog).await);
        changes.extend(self.context.addresses.pending_change(&catalog));
        changes.extend(self.plan_catalog_changes(&catalog, &members, &ready, &state.replica_increases));
        if state.usage_checked_at.is_none_or(|at| {
            at.elapsed() > Duration::from_millis(self.context.settings.background_ms) * REBALANCE_ROUNDS
        }) {
            state.usage_checked_at = Some(Instant::now());
            changes.extend(self.plan_rebalance(&catalog).await);
        }

        for change in changes {
            let increased = match change {
                CatalogChange::AlterDatabase { database, .. } => Some(database),
                _ => None,
            };
            match self.context.propose_change(change).await {
                Err(_) => return Ok(()),
                Ok((Err(error), _)) if let Some(database) = increased => {
                    state.replica_increases.record_rejection(database);
                    tracing::warn!(%error, %database, "could not add replicas to a database; will retry");
                }
                // Postpone the rebalance. It skips vgroups that are moving, and would overlook a dnode that has only
                // just reported its zone.
                Ok(_) if increased.is_some() && !catalog.work.zones.is_empty() => break,
                Ok((outcome, _)) => {
                    outcome?;
                }
            }
        }

        self.reconcile_voters(&self.context.catalog(), &ready, state).await?;
        self.balance_leaders_after_join(&catalog, state).await
    }

    /// Balances the leaders once, when the replicas have moved to a new dnode.
    async fn balance_leaders_after_join(&self, catalog: &Catalog, watch: &mut MembershipState) -> Result<()> {
        let work = &catalog.work;
        let is_rebalancing = work.transactions.values().any(|running| running.purpose == TransactionKind::Balance);
        // A rebalance that the previous leader of the mnodes has begun may be that of a join.
        let has_join = watch.has_join.get_or_insert(is_rebalancing);
        if !work.new_dnodes.is_empty() {
            *has_join = self.context.settings.balance;
        } else if *has_join && work.moves.is_empty() {
            let balanced = self.balance_leaders(None).await;
            *has_join = false;
            balanced?;
        }
        Ok(())
    }

    /// Records in the catalog which dnodes have become unreachable or reachable again. This is separate from membership
    /// changes, which unreachable dnodes can delay for a long time.
    async fn detect_failures(&self, watch: &mut MembershipState) -> Result<()> {
        for change in self.plan_liveness_changes(&self.context.catalog(), watch) {
            let dropped = match &change {
                CatalogChange::DropDnode { dnode, automatic: true, .. } => Some(*dnode),
                _ => None,
            };
            match (self.context.propose_change(change).await, dropped) {
                (Err(_), _) => return Ok(()),
                (Ok((Err(error), _)), Some(dnode)) => {
                    watch.drop_rejected_at.insert(dnode, Instant::now());
                    tracing::warn!(dnode = dnode.0, %error, "could not drop a dnode that has been offline too long");
                }
                (Ok((defined, _)), _) => {
                    defined?;
                }
            }
        }
        Ok(())
    }

    /// Returns the catalog changes that are due now: creating, moving and dropping mnodes, removing drained dnodes, and
    /// rebalancing.
    fn plan_catalog_changes(
        &self,
        catalog: &Catalog,
        members: &Members,
        ready: &BTreeSet<u64>,
        increases: &ReplicaIncreases,
    ) -> Vec<CatalogChange> {
        let mut changes = Vec::new();
        let grown = choose_new_mnodes(catalog, ready, self.context.settings.num_of_mnodes as usize);
        for dnode in draining_dnodes(catalog) {
            if catalog.mnodes.contains_key(&dnode) {
                if catalog.mnodes.len() > 1 {
                    changes.push(CatalogChange::DropMnode(dnode));
                } else if let Some(heir) = choose_heir(catalog, ready) {
                    changes.push(CatalogChange::CreateMnode { dnode: heir.id });
                }
            } else if moves::is_drained(catalog, dnode) && !members.voters.contains(&mnode_replica(dnode)) {
                changes.push(CatalogChange::DnodeGone(dnode));
            }
        }
        changes.extend(grown.into_iter().map(|dnode| CatalogChange::CreateMnode { dnode }));
        // The jobs of the cluster need an mnode that is not on an arbitrator.
        let is_arbitrator = |dnode: &DnodeId| catalog.dnodes.get(dnode).is_some_and(Dnode::is_arbitrator);
        if changes.is_empty() && catalog.mnodes.keys().all(is_arbitrator) {
            let heir = choose_heir(catalog, ready).filter(|heir| !heir.is_arbitrator());
            changes.extend(heir.map(|heir| CatalogChange::CreateMnode { dnode: heir.id }));
        }
        let at_rest = changes.is_empty() && members.voters == mnode_replicas(catalog.mnodes.keys());
        if self.context.settings.balance && at_rest {
            let better =
                mnodes::find_mnode_move(catalog, self.context.dnode(), |dnode| ready.contains(&mnode_replica(dnode)));
            changes.extend(better.map(|(from, to)| CatalogChange::MoveMnode { from, to }));
        }
        let new = &catalog.work.new_dnodes;
        if self.context.settings.balance && mnode_replicas(new).is_subset(ready) && catalog.work.moves.is_empty() {
            changes.extend(increases.plan(catalog));
            changes.extend((!new.is_empty()).then_some(CatalogChange::Balance));
        }
        changes
    }

    /// Returns a change that moves a vgroup off a dnode that stores much more data than another. Returns `None` while
    /// other moves are in progress.
    async fn plan_rebalance(&self, catalog: &Catalog) -> Option<CatalogChange> {
        let work = &catalog.work;
        let is_idle = work.transactions.is_empty() && work.unreachable.is_empty() && work.new_dnodes.is_empty();
        if !self.context.settings.balance || !is_idle || catalog.dnodes.len() < 2 {
            return None;
        }
        let status = tokio::time::timeout(STATUS_TIMEOUT, self.status.cluster_status()).await.ok()?;
        // A vnode that has not reported its size must not be counted as empty.
        let has_reported = |vgroup: &Vgroup, dnode| {
            let is_report =
                |vnode: &VnodeStatus| (vnode.vgroup, vnode.dnode) == (vgroup.id, dnode) && vnode.role != "offline";
            status.vnodes.iter().any(is_report)
        };
        if !catalog.vgroups.values().all(|vgroup| vgroup.vnodes().all(|replica| has_reported(vgroup, replica.dnode))) {
            return None;
        }

        let mut sizes: BTreeMap<VgroupId, u64> = BTreeMap::new();
        for vnode in status.vnodes {
            let size = sizes.entry(vnode.vgroup).or_default();
            *size = vnode.disk_bytes.max(*size);
        }
        let (vgroup, dnodes) = placement::plan_move_by_size(catalog, &sizes, self.context.settings.balance_bytes)?;
        tracing::info!(%vgroup, ?dnodes, "moving a vgroup to balance disk usage");
        Some(CatalogChange::Redistribute { vgroup, dnodes })
    }

    /// Returns the catalog changes for dnodes that have become unreachable, are reachable again, or have been
    /// unreachable for long enough to be dropped.
    fn plan_liveness_changes(&self, catalog: &Catalog, watch: &mut MembershipState) -> Vec<CatalogChange> {
        let now = Instant::now();
        let ages = self.context.mnode.contact_ages();
        let threshold = Duration::from_secs(self.context.settings.offline_threshold_s);
        let mut changes = Vec::new();
        let others =
            catalog.dnodes.keys().filter(|dnode| **dnode != self.context.dnode() && catalog.has_joined(**dnode));
        for dnode in others {
            let last = watch.last_response.entry(*dnode).or_insert(now);
            if let Some(age) = ages.get(&mnode_replica(*dnode)) {
                *last = (*last).max(now.checked_sub(*age).unwrap_or(*last));
            }
            let silent = last.elapsed() > UNREACHABLE_AFTER;
            match catalog.work.unreachable.get(dnode) {
                None if silent => changes.push(CatalogChange::DnodeSilent(*dnode)),
                Some(_) if !silent && ages.contains_key(&mnode_replica(*dnode)) => {
                    changes.push(CatalogChange::DnodeHeard(*dnode));
                }
                Some(_) => {
                    // Use the monotonic clock of the current leader, so that changing a system clock cannot cause a
                    // drop.
                    let over = last.elapsed() > threshold;
                    let again = watch.drop_rejected_at.get(dnode).is_none_or(|at| at.elapsed() > DROP_RETRY_DELAY);
                    if over && again && catalog.work.drain_transaction(*dnode).is_none() {
                        changes.push(CatalogChange::DropDnode { dnode: *dnode, force: true, automatic: true });
                    }
                }
                None => {}
            }
        }
        changes
    }

    /// Makes at most one membership change in the catalog's Raft group: gives votes to the dnodes that the catalog
    /// lists as mnodes, takes them from other dnodes, or removes dropped dnodes. `ready` holds the caught-up replicas.
    async fn reconcile_voters(
        &self,
        catalog: &Catalog,
        ready: &BTreeSet<u64>,
        state: &mut MembershipState,
    ) -> Result<()> {
        let members = self.context.mnode.membership();
        let target = target_voters(catalog, self.context.mnode.replica);
        let missing: BTreeSet<u64> = target.difference(&members.voters).copied().collect();
        let promotable: BTreeSet<u64> = missing.intersection(ready).copied().collect();
        let surplus: BTreeSet<u64> = members.voters.difference(&target).copied().collect();

        // If only some of the missing voters are ready, promote them only if that makes the number of voters odd, or if
        // there are voters to replace.
        if !promotable.is_empty()
            && (promotable == missing || (members.voters.len() + promotable.len()) % 2 == 1 || !surplus.is_empty())
        {
            self.context
                .mnode
                .change_membership(MembershipChange::AddVoters(promotable.clone()), &members)
                .await
                .map_err(internal_error)?;
            tracing::info!(replicas = ?promotable, "added voters to the mnode group");
            return Ok(());
        }

        // Votes are taken away only after all new voters have theirs. A leader that is to lose its own hands over
        // first.
        if !surplus.is_empty() && missing.is_empty() {
            if surplus.contains(&self.context.mnode.replica) {
                let Some(heir) = target.iter().find(|replica| ready.contains(replica)) else { return Ok(()) };
                return self.context.mnode.transfer_leadership(*heir).await.map_err(internal_error);
            }
            self.context
                .mnode
                .change_membership(MembershipChange::DemoteVoters(surplus.clone()), &members)
                .await
                .map_err(internal_error)?;
            tracing::info!(replicas = ?surplus, "removed voters from the mnode group");
            return Ok(());
        }

        // A dropped dnode remains a learner for a while, so that it learns from the log that it was dropped.
        let registered = mnode_replicas(catalog.dnodes.keys());
        let dropped: BTreeSet<u64> = members.all.difference(&registered).copied().collect();
        state.pending_removals.retain(|replica, _| dropped.contains(replica));
        for replica in &dropped {
            state.pending_removals.entry(*replica).or_insert_with(Instant::now);
        }
        let is_overdue = |replica: &u64| {
            state.pending_removals.get(replica).is_some_and(|since| since.elapsed() > REMOVAL_GRACE_PERIOD)
        };
        let removable: BTreeSet<u64> = dropped.into_iter().filter(is_overdue).collect();
        if !removable.is_empty() && removable.is_disjoint(&members.voters) {
            self.context
                .mnode
                .change_membership(MembershipChange::RemoveLearners(removable), &members)
                .await
                .map_err(internal_error)?;
        }
        Ok(())
    }
}

/// Returns the ids of the given dnodes' replicas in the mnode group.
fn mnode_replicas<'a>(dnodes: impl IntoIterator<Item = &'a DnodeId>) -> BTreeSet<u64> {
    dnodes.into_iter().map(|dnode| mnode_replica(*dnode)).collect()
}

/// Returns the replicas that should vote in the mnode group: normally all mnodes. Of exactly two mnodes only one votes,
/// because two voters would lose their quorum if either failed. That is the leader, unless it is an arbitrator.
fn target_voters(catalog: &Catalog, leader: u64) -> BTreeSet<u64> {
    let mnodes = mnode_replicas(catalog.mnodes.keys());
    if !mnodes.contains(&leader) || mnodes.len() != 2 {
        return mnodes;
    }
    let rank = |dnode: &&DnodeId| {
        (catalog.dnodes.get(*dnode).is_none_or(Dnode::is_arbitrator), mnode_replica(**dnode) != leader)
    };
    mnode_replicas(catalog.mnodes.keys().min_by_key(rank))
}

/// Chooses a caught-up dnode for an mnode that the cluster cannot do without. Arbitrators come last.
fn choose_heir<'a>(catalog: &'a Catalog, ready: &BTreeSet<u64>) -> Option<&'a Dnode> {
    let is_able =
        |dnode: &&Dnode| ready.contains(&mnode_replica(dnode.id)) && catalog.work.drain_transaction(dnode.id).is_none();
    let rank = |dnode: &&Dnode| (dnode.is_arbitrator(), catalog.work.without_mnode.contains(&dnode.id));
    catalog.dnodes.values().filter(is_able).min_by_key(rank)
}

/// Chooses the dnodes that get an mnode now, so that the number of mnodes grows towards `target` and stays odd. A
/// target of two is treated as three.
fn choose_new_mnodes(catalog: &Catalog, ready: &BTreeSet<u64>, target: usize) -> Vec<DnodeId> {
    let target = if target == 2 { 3 } else { target };
    let is_eligible = |dnode: &DnodeId| {
        catalog.work.drain_transaction(*dnode).is_none() && !catalog.work.without_mnode.contains(dnode)
    };
    let free = |dnode: &&DnodeId| !catalog.mnodes.contains_key(dnode) && ready.contains(&mnode_replica(**dnode));
    let mut free: Vec<DnodeId> =
        catalog.dnodes.keys().filter(free).filter(|dnode| is_eligible(dnode)).copied().collect();

    let current_count = catalog.mnodes.len();
    let attainable = target.min(current_count + free.len());
    let odd_count = if attainable.is_multiple_of(2) { attainable.saturating_sub(1) } else { attainable };
    let mut mnodes: Vec<DnodeId> = catalog.mnodes.keys().copied().collect();
    while mnodes.len() < odd_count {
        // Prefer zones with fewer mnodes, and then dnodes that are not arbitrators.
        free.sort_by_key(|dnode| {
            (placement::count_in_zone(catalog, *dnode, &mnodes), catalog.dnodes[dnode].is_arbitrator(), *dnode)
        });
        mnodes.push(free.remove(0));
    }
    mnodes.split_off(current_count)
}

/// Returns the dnodes that are being dropped.
fn draining_dnodes(catalog: &Catalog) -> Vec<DnodeId> {
    let drops = |purpose: &TransactionKind| match purpose {
        TransactionKind::DropDnode { dnode, .. } => Some(*dnode),
        _ => None,
    };
    let running = catalog.work.transactions.values().filter(|transaction| !transaction.killed);
    running.filter_map(|transaction| drops(&transaction.purpose)).collect()
}

fn internal_error(error: std::io::Error) -> model::Error {
    model::Error::internal(error)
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
        let all = mnode_replicas(catalog.dnodes.keys());
        assert_eq!(choose_new_mnodes(&catalog, &BTreeSet::new(), 3), []);
        assert_eq!(choose_new_mnodes(&catalog, &mnode_replicas(&[DnodeId(3)]), 3), [], "two are worse than one");
        assert_eq!(choose_new_mnodes(&catalog, &all, 3), [DnodeId(2), DnodeId(3)]);
        assert_eq!(choose_new_mnodes(&catalog, &all, 1), []);
        for dnode in [DnodeId(2), DnodeId(3)] {
            change(&mut catalog, CatalogChange::CreateMnode { dnode });
        }
        assert_eq!(choose_new_mnodes(&catalog, &all, 3), []);
    }
}
