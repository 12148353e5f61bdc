//! The client side of locks. An owner remembers its locks, renews one lease per vgroup, and reclaims the locks of a
//! lease that a failover or split has ended.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use model::catalog::CatalogChange;
use model::catalog::relations::RelationEdit;
use model::lock::{Grant, LeaseId, Lock, LockAddress, LockHolder, LockTarget, WaitPolicy, WriteGuard};
use model::shard::{SHARDS, routing_hash};
use model::{DatabaseId, Error, Result, VgroupId, error};
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::shards::{divide_lock, join_parts};
use super::{LockService, POLL_TIMEOUT, RENEWAL_INTERVAL};
use crate::peers::locks::{LockAction, LockOutcome, LockOwner, LockReply, LockRequest};
use crate::routing::find_database;
use crate::vgroup::replica::locks_lost;
use crate::world::spawn_critical;

/// The wait after which an owner with locks in another vgroup assumes a deadlock, because no leader sees such a cycle.
/// It exceeds the lease of a crashed owner.
const CROSS_VGROUP_WAIT_MAX: Duration = Duration::from_secs(15);
/// The longest time for which a session waits until its release is confirmed.
const RELEASE_WAIT_MAX: Duration = Duration::from_secs(1);

/// A [`LockHolder`] whose leases are renewed by a background task.
pub(super) struct LeasedLocks {
    client: Arc<LockClient>,
}

/// The holders that have no renewal task yet. Most end long before their first renewal, and starting and aborting a
/// task for each would wake other threads.
#[derive(Default)]
pub(super) struct NewHolders(Mutex<Vec<Weak<LockClient>>>);

impl NewHolders {
    fn add(client: &Arc<LockClient>) {
        let mut waiting = client.service.new_holders.0.lock();
        waiting.push(Arc::downgrade(client));
        if waiting.len() == 1 {
            let service = Arc::clone(&client.service);
            spawn_critical("lock renewal", async move {
                tokio::time::sleep(RENEWAL_INTERVAL / 2).await;
                let waiting = std::mem::take(&mut *service.new_holders.0.lock());
                waiting.iter().filter_map(Weak::upgrade).for_each(LockClient::start_renewals);
            });
        }
    }
}

#[derive(Default)]
enum Renewals {
    #[default]
    NotStarted,
    Running(JoinHandle<()>),
    Stopped,
}

/// The part of [`LeasedLocks`] that its background tasks share.
struct LockClient {
    service: Arc<LockService>,
    owner: LockOwner,
    created_at: Instant,
    renewals: Mutex<Renewals>,
    state: Mutex<ClientState>,
    /// Allows one request for a lock at a time.
    acquiring: tokio::sync::Mutex<()>,
    /// Allows one recovery at a time.
    recovering: tokio::sync::Mutex<()>,
}

/// The number of a lock, and the shard of one of its parts. An undivided lock has only shard 0.
type PartId = (u64, u8);

#[derive(Default)]
struct ClientState {
    next_number: u64,
    locks: BTreeMap<PartId, HeldLock>,
    leases: BTreeMap<VgroupId, Lease>,
    was_interrupted: bool,
    /// The reason why the locks are lost for good.
    failure: Option<Error>,
}

#[derive(Clone)]
struct HeldLock {
    address: LockAddress,
    vgroup: VgroupId,
    lock: Lock,
    /// For a table lock, the table's version when it was granted.
    table_version: Option<u32>,
}

#[derive(Clone, Default)]
struct Lease {
    database: DatabaseId,
    /// `None` until the leader has replied.
    id: Option<LeaseId>,
    /// The vnode's clock up to which the locks are known to have been held.
    clock: u64,
    /// Releases that the leader has not confirmed. Every request repeats them.
    released: Vec<Range<u64>>,
    /// The start of an unanswered request for a lock. While that waits, it replaces the renewals.
    requested_at: Option<Instant>,
    is_lost: bool,
}

impl Lease {
    fn needs_renewal(&self) -> bool {
        self.requested_at.is_none_or(|start| start.elapsed() > POLL_TIMEOUT)
    }
}

/// Withdraws a request that is cancelled or fails, because the leader may have queued or granted it.
struct PendingRequest<'a> {
    holder: &'a LeasedLocks,
    number: u64,
    is_granted: bool,
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        if !self.is_granted {
            drop(self.holder.release(self.number..self.number + 1));
        }
    }
}

impl LeasedLocks {
    pub(super) fn new(service: Arc<LockService>, owner: LockOwner) -> Self {
        let (renewals, state, acquiring, recovering) = Default::default();
        let client =
            Arc::new(LockClient { service, owner, created_at: Instant::now(), renewals, state, acquiring, recovering });
        NewHolders::add(&client);
        Self { client }
    }
}

impl Drop for LeasedLocks {
    fn drop(&mut self) {
        drop(self.close());
    }
}

impl LockHolder for LeasedLocks {
    fn acquire(&self, address: LockAddress, lock: Lock, policy: WaitPolicy) -> BoxFuture<'_, Result<Option<Grant>>> {
        Box::pin(async move {
            let _turn = self.client.acquiring.lock().await;
            let mut request = PendingRequest { holder: self, number: self.next_number(), is_granted: false };
            self.client.state.lock().next_number += 1;
            let grant = self.client.acquire(request.number, address, lock, policy).await?;
            request.is_granted = grant.is_some();
            Ok(grant)
        })
    }

    fn read_clock(&self, address: LockAddress) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async move {
            loop {
                let vgroup = self.client.open_lease(address)?;
                if let Some(reply) = self.client.call(vgroup, LockAction::Renew).await? {
                    return Ok(reply.clock);
                }
            }
        })
    }

    fn next_number(&self) -> u64 {
        self.client.state.lock().next_number
    }

    fn release(&self, numbers: Range<u64>) -> BoxFuture<'static, ()> {
        if numbers.is_empty() {
            return std::future::ready(()).boxed();
        }
        let mut state = self.client.state.lock();
        state.locks.extract_if((numbers.start, 0)..(numbers.end, 0), |_, _| true).for_each(drop);
        state.leases.values_mut().for_each(|lease| lease.released.push(numbers.clone()));
        drop(state);
        let client = Arc::clone(&self.client);
        // After a failure, the next renewal repeats the release.
        run_detached(async move { drop(client.renew_all().await) }.boxed())
    }

    fn close(&self) -> BoxFuture<'static, ()> {
        if let Renewals::Running(task) = std::mem::replace(&mut *self.client.renewals.lock(), Renewals::Stopped) {
            task.abort();
        }
        self.client.close()
    }

    fn verify(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.client.renew_all())
    }

    fn guards(&self) -> Result<Vec<WriteGuard>> {
        let state = self.client.state.lock();
        state.check_failure()?;
        let guard = |(vgroup, lease): (&VgroupId, &Lease)| {
            Some(WriteGuard { database: lease.database, vgroup: *vgroup, lease: lease.id? })
        };
        Ok(state.leases.iter().filter_map(guard).collect())
    }

    fn was_interrupted(&self) -> bool {
        self.client.state.lock().was_interrupted
    }
}

impl LockClient {
    /// Takes the parts of a lock in the order of their vgroups, so that two such requests cannot deadlock.
    async fn acquire(
        &self,
        number: u64,
        address: LockAddress,
        lock: Lock,
        policy: WaitPolicy,
    ) -> Result<Option<Grant>> {
        let started = Instant::now();
        // No write detects a stolen advisory lock, so its previous holder always goes first.
        let mut yields = matches!(lock.target, LockTarget::Advisory { .. });

        let shards = divide_lock(&self.service.context.catalog(), &lock);
        let is_sharded = shards.is_some();
        let locate =
            |shard: u8| if is_sharded { LockAddress { hash: routing_hash(shard), ..address } } else { address };
        let mut grant =
            Grant { number, ids: Arc::clone(&lock.ids), is_stale: false, clocks: lock.shard_clocks.clone() };
        grant.clocks.resize(if is_sharded { SHARDS.into() } else { 1 }, 0);
        let mut parts = shards.unwrap_or_else(|| vec![(0, lock)]);

        while let Some((first, _)) = parts.first() {
            // One request carries all of the next parts that are in the same vgroup.
            let vgroup = self.open_lease(locate(*first))?;
            let part_count = 1 + parts[1..]
                .partition_point(|(shard, _)| self.find_vgroup(locate(*shard)).is_ok_and(|found| found == vgroup));
            let lock = join_parts(parts[..part_count].iter().map(|(_, part)| part));

            let remaining_policy = match policy {
                WaitPolicy::Wait(Some(limit)) => WaitPolicy::Wait(Some(limit.saturating_sub(started.elapsed()))),
                other => other,
            };
            yields &= self.service.context.catalog().dnodes.len() > 1;
            let action = LockAction::Acquire { number, lock: lock.clone(), policy: remaining_policy, yields };
            self.state.lock().leases.entry(vgroup).and_modify(|lease| lease.requested_at = Some(Instant::now()));
            let Some(reply) = self.call(vgroup, action).await? else {
                // The lease has ended, as after a failover. Other owners may still have locks to reclaim.
                yields = true;
                continue;
            };

            match (reply.outcome, policy) {
                (LockOutcome::Granted { chosen, is_stale }, _) => {
                    self.wait_for_catalog(reply.catalog_index).await?;
                    self.fence_announced_edit(&lock).await?;
                    let table_version = self.table_version(&lock);

                    // If the lease was lost meanwhile, the parts stay in the list and are requested again.
                    let mut state = self.state.lock();
                    if state.valid_lease(vgroup, reply.lease).is_some() {
                        for (shard, part) in parts.drain(..part_count) {
                            let lock = Lock { ids: chosen.clone().unwrap_or(part.ids), ..part };
                            state.locks.insert(
                                (number, shard),
                                HeldLock { address: locate(shard), vgroup, table_version, lock },
                            );
                            grant.clocks[usize::from(shard)] = reply.clock;
                        }
                        grant =
                            Grant { ids: chosen.unwrap_or(grant.ids), is_stale: grant.is_stale || is_stale, ..grant };
                    }
                }
                (LockOutcome::Deadlock, _) => {
                    return Err(error!(DeadlockDetected, "deadlock detected")
                        .with_detail("This transaction and another one were waiting for each other's locks."));
                }
                (LockOutcome::Busy, WaitPolicy::Wait(limit)) if limit.is_none_or(|limit| started.elapsed() < limit) => {
                    self.check_cross_vgroup_wait(vgroup, started)?;
                }
                (LockOutcome::Busy, _) => return Ok(None),
            }
        }
        Ok(Some(grant))
    }

    fn check_cross_vgroup_wait(&self, vgroup: VgroupId, started: Instant) -> Result<()> {
        if started.elapsed() < CROSS_VGROUP_WAIT_MAX
            || self.state.lock().locks.values().all(|held| held.vgroup == vgroup)
        {
            return Ok(());
        }
        let seconds = CROSS_VGROUP_WAIT_MAX.as_secs();
        Err(error!(DeadlockDetected, "possible deadlock between vgroups").with_detail(format!(
            "The transaction waited {seconds} s for a lock while it held locks in another vgroup."
        )))
    }

    fn find_vgroup(&self, address: LockAddress) -> Result<VgroupId> {
        let catalog = self.service.context.catalog();
        let vgroups = &find_database(&catalog, address.database)?.vgroups;
        Ok(vgroups[vgroups.partition_point(|id| catalog.vgroups[id].hash_end < address.hash)])
    }

    /// Returns the vgroup at `address`, and remembers to close the lease that it is about to grant.
    fn open_lease(&self, address: LockAddress) -> Result<VgroupId> {
        let vgroup = self.find_vgroup(address)?;
        let mut state = self.state.lock();
        state.check_failure()?;
        state.leases.entry(vgroup).or_default().database = address.database;
        Ok(vgroup)
    }

    fn table_version(&self, lock: &Lock) -> Option<u32> {
        let LockTarget::Table(suid) = lock.target else { return None };
        self.service.context.catalog().relation(suid).map(|(_, relation)| relation.version)
    }

    /// If an edit of the locked table has been announced, returns a change that raises the table's version.
    fn build_fence(&self, lock: &Lock) -> Option<CatalogChange> {
        let LockTarget::Table(suid) = lock.target else { return None };
        let catalog = self.service.context.catalog();
        catalog.integrity.announced_edits.get(&suid)?;
        let (database, table) = catalog.relation(suid)?;
        let edit = RelationEdit { relations: vec![(**table).clone()], ..RelationEdit::default() };
        Some(CatalogChange::PutRelations { database: database.id, edit })
    }

    /// Settles an edit whose session has lost the table's lock. Afterwards the edit is in this dnode's catalog, or can
    /// no longer commit.
    async fn fence_announced_edit(&self, lock: &Lock) -> Result<()> {
        if let Some(fence) = self.build_fence(lock)
            && let Err(error) = supervisor::untracked(Box::pin(self.service.router.commit_change(fence))).await
        {
            self.service.router.sync_catalog().await?;
            if self.build_fence(lock).is_some() {
                return Err(error!(SerializationFailure, "could not cancel an interrupted schema change: {error}"));
            }
        }
        Ok(())
    }

    async fn wait_for_catalog(&self, index: u64) -> Result<()> {
        if self.service.context.catalog().index < index {
            self.service.router.sync_catalog().await?;
        }
        Ok(())
    }

    async fn send(&self, vgroup: VgroupId, lease: &Lease, action: LockAction) -> Result<Option<LockReply>> {
        let released = lease.released.clone();
        let catalog_index = self.service.context.catalog().index;
        let request = LockRequest { owner: self.owner, lease: lease.id, released, catalog_index, action };
        Box::pin(self.service.send(vgroup, &request)).await
    }

    /// Sends an action under the lease for `vgroup`. If that has ended, reclaims its locks and returns `None`.
    async fn call(&self, vgroup: VgroupId, action: LockAction) -> Result<Option<LockReply>> {
        let Some(sent) = self.state.lock().leases.get(&vgroup).cloned() else { return Ok(None) };
        if let Some(reply) = self.send(vgroup, &sent, action).await?
            && let Some(lease) = self.state.lock().valid_lease(vgroup, reply.lease)
        {
            lease.clock = lease.clock.max(reply.clock);
            lease.requested_at = None;
            lease.released.retain(|numbers| !sent.released.contains(numbers));
            return Ok(Some(reply));
        }
        Box::pin(self.recover(vgroup, sent.id)).await?;
        Ok(None)
    }

    fn start_renewals(self: Arc<Self>) {
        let mut renewals = self.renewals.lock();
        if matches!(*renewals, Renewals::NotStarted) {
            *renewals = Renewals::Running(spawn_critical("lock renewal", Arc::clone(&self).keep_renewing()));
        }
    }

    async fn keep_renewing(self: Arc<Self>) {
        let mut renewed_at = self.created_at;
        while self.state.lock().failure.is_none() {
            tokio::time::sleep_until(renewed_at + RENEWAL_INTERVAL).await;
            if self.service.context.check_running().is_err() {
                return;
            }
            if let Err(error) = self.renew(Lease::needs_renewal).await {
                tracing::debug!(%error, "could not renew locks");
            }
            renewed_at = Instant::now();
        }
        // The transaction can only roll back now, so others need not wait for its remaining locks.
        self.close().await;
    }

    async fn renew_all(&self) -> Result<()> {
        self.renew(|_| true).await
    }

    async fn renew(&self, is_due: fn(&Lease) -> bool) -> Result<()> {
        let vgroups: Vec<VgroupId> =
            self.state.lock().leases.iter().filter(|(_, lease)| is_due(lease)).map(|(vgroup, _)| *vgroup).collect();
        for renewed in join_all(vgroups.into_iter().map(|vgroup| self.call(vgroup, LockAction::Renew))).await {
            renewed?;
        }
        self.state.lock().check_failure()
    }

    /// Reclaims the locks of a lease that has ended, unless another task has done so. Can be cancelled and repeated.
    async fn recover(&self, old_vgroup: VgroupId, ended_lease: Option<LeaseId>) -> Result<()> {
        let _turn = self.recovering.lock().await;
        let mut lost = self.state.lock().mark_lost(old_vgroup, ended_lease);

        // The locks of a dropped database are not needed any more.
        while let Some(vgroup) = lost.values().find_map(|held| self.find_vgroup(held.address).ok()) {
            let is_in_vgroup = |held: &HeldLock| self.find_vgroup(held.address).is_ok_and(|found| found == vgroup);
            let locks: Vec<(PartId, Lock)> =
                lost.iter().filter(|(_, held)| is_in_vgroup(held)).map(|(id, held)| (*id, held.lock.clone())).collect();
            let join = |parts: &[(PartId, Lock)]| (parts[0].0.0, join_parts(parts.iter().map(|(_, part)| part)));
            let action = LockAction::Reclaim(
                locks.chunk_by(|(previous, _), (next, _)| previous.0 == next.0).map(join).collect(),
            );
            let Some(reply) = self.send(vgroup, &Lease::default(), action).await? else { continue };

            // The locks count as held throughout only if neither the rows nor the tables have changed.
            self.wait_for_catalog(reply.catalog_index).await?;
            let is_intact = matches!(reply.outcome, LockOutcome::Granted { is_stale: false, .. })
                && locks.iter().all(|(_, lock)| self.build_fence(lock).is_none())
                && locks.iter().all(|(number, lock)| lost[number].table_version == self.table_version(lock));
            if !is_intact || !self.state.lock().move_locks(old_vgroup, vgroup, &locks, &reply) {
                let error = locks_lost(old_vgroup)
                    .add_detail("Meanwhile, another transaction locked or changed the same data.");
                self.state.lock().failure = Some(error.clone());
                self.state.lock().leases.entry(vgroup).or_default();
                return Err(error);
            }
            locks.iter().for_each(|(number, _)| drop(lost.remove(number)));
        }

        let mut state = self.state.lock();
        state.leases.retain(|vgroup, lease| *vgroup != old_vgroup || !lease.is_lost || lease.id != ended_lease);
        state.check_failure()
    }

    /// Ends all leases. Later requests fail.
    fn close(self: &Arc<Self>) -> BoxFuture<'static, ()> {
        let mut state = self.state.lock();
        state.failure.get_or_insert_with(|| error!(ObjectNotInPrerequisiteState, "the locks were already released"));
        let mut remote = Vec::new();
        for vgroup in std::mem::take(&mut state.leases).into_keys() {
            match self.service.vnodes.replica(vgroup).and_then(|replica| replica.current_locks()) {
                Some(table) => table.close(self.owner, self.service.context.catalog().index),
                None => remote.push(vgroup),
            }
        }
        drop(state);

        if remote.is_empty() {
            return std::future::ready(()).boxed();
        }
        let client = Arc::clone(self);
        // After a failure, the leases expire.
        run_detached(Box::pin(async move {
            let any_lease = Lease::default();
            join_all(remote.into_iter().map(|vgroup| client.send(vgroup, &any_lease, LockAction::Close))).await;
        }))
    }
}

impl ClientState {
    fn check_failure(&self) -> Result<()> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// Returns the lease for `vgroup` if a reply with `id` belongs to it. The first reply sets the id.
    fn valid_lease(&mut self, vgroup: VgroupId, id: LeaseId) -> Option<&mut Lease> {
        let lease = self.leases.get_mut(&vgroup).filter(|lease| !lease.is_lost)?;
        (*lease.id.get_or_insert(id) == id).then_some(lease)
    }

    /// Marks a lease as lost and returns its locks. Returns none if it has been replaced or cannot be.
    fn mark_lost(&mut self, vgroup: VgroupId, id: Option<LeaseId>) -> BTreeMap<PartId, HeldLock> {
        let lease = self.leases.get_mut(&vgroup).filter(|lease| lease.id == id && self.failure.is_none());
        let Some(lease) = lease else { return BTreeMap::new() };
        lease.is_lost = true;
        let lost = self.locks.iter().filter(|(_, held)| held.vgroup == vgroup);
        let mut locks: BTreeMap<_, _> = lost.map(|(number, held)| (*number, held.clone())).collect();
        locks.values_mut().for_each(|held| held.lock.read_at = lease.clock);
        self.was_interrupted |= !locks.is_empty();
        locks
    }

    /// Records that `new` has granted locks of `old` again. Returns false if another lease for `new` was lost too.
    fn move_locks(&mut self, old: VgroupId, new: VgroupId, locks: &[(PartId, Lock)], reply: &LockReply) -> bool {
        let Some(Lease { database, released, .. }) = self.leases.get(&old).cloned() else { return false };
        if old == new {
            self.leases.remove(&old);
        }
        self.leases.entry(new).or_default().database = database;
        let Some(lease) = self.valid_lease(new, reply.lease) else { return false };
        lease.clock = lease.clock.max(reply.clock);
        lease.released.extend(released);
        for (number, _) in locks {
            self.locks.entry(*number).and_modify(|held| held.vgroup = new);
        }
        true
    }
}

/// Runs `work` in the background, and returns a future that waits a short time for its end.
fn run_detached(work: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
    let task = tokio::runtime::Handle::try_current().map(|runtime| runtime.spawn(work));
    Box::pin(async move {
        if let Ok(task) = task {
            tokio::time::timeout(RELEASE_WAIT_MAX, task).await.ok();
        }
    })
}
