//! The locks that the leader of a vgroup has granted in one term, and the requests that wait for them. This file has
//! the leases. [`state`] grants the locks, with the indexes in [`holders`] and [`queues`].
//!
//! An owner's locks end when it closes or fails to renew its lease, but never while one of its writes is between the
//! log and the vnode ([`WritePin`]).
//!
//! Locks that are handed over by the previous leader are only reservations. Their owners reclaim them as after a crash,
//! so a missing or outdated handover costs time, but is never wrong.

mod holders;
mod queues;
mod state;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use model::lock::{LeaseId, Lock, LockMode, LockTarget};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OnceCell, watch};
use tokio::time::Instant;

use crate::peers::locks::{LockAction, LockHandover, LockOwner, LockRequest};
use state::{LockState, OwnerLocks, Waiter};

/// The time after an owner's last request at which its locks are released.
pub(crate) const LEASE_DURATION: Duration = Duration::from_secs(10);

/// The time for which a new leader reserves locks for their previous holders.
const RECLAIM_PERIOD: Duration = Duration::from_secs(1);

/// The locks of one vgroup during one term of its leader.
pub(crate) struct LockTable {
    pub(crate) term: u64,
    created: Instant,
    /// The time until which unknown owners may reclaim locks. It is set once the previous leader has been asked.
    reclaim_until: OnceCell<Instant>,
    state: Mutex<LockState>,
}

/// The immediate result of a request for a lock.
pub(crate) enum Admission {
    Granted,
    /// The request may not wait, or its number or lease has ended.
    Refused,
    /// The request would wait for its own owner.
    Deadlock,
    /// The request keeps its place until it is granted or its number is released.
    Queued(QueuePlace),
}

/// A queued request, for [`LockTable::wait`].
pub(crate) struct QueuePlace {
    owner: LockOwner,
    number: u64,
    woken: watch::Receiver<()>,
}

/// Keeps an owner's locks until its write has been applied or can no longer be.
pub(crate) struct WritePin(Arc<LockTable>, LockOwner);

impl Drop for WritePin {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.owners.entry(self.1).and_modify(|locks| locks.pins -= 1);
        state.remove_if_ended(self.1);
    }
}

impl LockTable {
    pub(crate) fn new(term: u64) -> Arc<Self> {
        Arc::new(Self { term, created: Instant::now(), reclaim_until: OnceCell::new(), state: Mutex::default() })
    }

    /// Reserves the locks of the previous leader for their owners. Only the first call awaits `handover`.
    pub(crate) async fn inherit(
        &self,
        handover: impl Future<Output = Option<LockHandover>>,
        new_lease: impl Fn() -> LeaseId,
    ) {
        let reserve = || async {
            let Some(handover) = handover.await else { return self.created + RECLAIM_PERIOD };
            let now = Instant::now();
            let mut state = self.state.lock();
            for (owner, locks) in handover.owners {
                state.add_owner(owner, &new_lease).is_reserved = true;
                state.set_expiry(owner, now + RECLAIM_PERIOD);
                for (number, lock) in locks {
                    state.hold(owner, number, lock);
                }
            }
            now + Duration::from_millis(handover.reclaim_ms).min(RECLAIM_PERIOD)
        };
        self.reclaim_until.get_or_init(reserve).await;
    }

    /// Returns the time from which no unknown owner is expected to reclaim a lock.
    pub(crate) fn reclaim_deadline(&self) -> Instant {
        self.reclaim_until.get().copied().unwrap_or(self.created + RECLAIM_PERIOD)
    }

    /// Ends all leases and waits for good, and returns the locks. Returns `None` if that has been done before.
    pub(crate) fn hand_over(&self) -> Option<LockHandover> {
        let mut state = self.current_state();
        let old = std::mem::take(&mut *state);
        state.is_handed_over = true;
        let open = old.owners.into_iter().filter(|(_, held)| !held.is_closed);
        (!old.is_handed_over).then(|| LockHandover {
            owners: open.map(|(owner, held)| (owner, held.locks.into_iter().collect())).collect(),
            reclaim_ms: self.reclaim_deadline().saturating_duration_since(Instant::now()).as_millis() as u64,
        })
    }

    /// Returns whether the locks have been passed to the next leader.
    pub(crate) fn is_handed_over(&self) -> bool {
        self.state.lock().is_handed_over
    }

    /// Returns the owners that are not waiting and have sent nothing for `silence`, in ascending order. Holders of
    /// advisory locks are left out, because only the full lease protects what they do outside the database.
    pub(crate) fn find_silent_owners(&self, silence: Duration) -> Vec<LockOwner> {
        let state = self.current_state();
        let now = Instant::now();
        let is_silent = |held: &OwnerLocks| {
            (held.is_reserved || held.last_heard + silence <= now)
                && !held.tickets.values().any(|ticket| state.waiters[ticket].is_present())
                && !held.kinds.iter().any(|(target, _)| matches!(target, LockTarget::Advisory { .. }))
        };
        state.owners.iter().filter(|(_, held)| is_silent(held)).map(|(owner, _)| *owner).collect()
    }

    /// Lets an owner's lease expire now.
    pub(crate) fn expire(&self, owner: LockOwner) {
        let mut state = self.state.lock();
        state.owners.entry(owner).and_modify(|locks| locks.expires = Instant::now());
        state.remove_if_ended(owner);
    }

    /// Renews the lease of a request and releases the locks that it lists. An owner without a lease gets `new_lease`.
    /// Returns `None` if the lease has ended.
    pub(crate) fn renew(&self, request: &LockRequest, new_lease: impl FnOnce() -> LeaseId) -> Option<LeaseId> {
        let mut state = self.current_state();
        let locks = match request.lease {
            Some(lease) => state.owners.get_mut(&request.owner).filter(|locks| locks.lease == lease)?,
            None if state.is_handed_over => return None,
            None => state.add_owner(request.owner, new_lease),
        };
        let mut released = request.released.clone();
        locks.released_below = released.iter().map(|numbers| numbers.end).fold(locks.released_below, u64::max);
        if std::mem::take(&mut locks.is_reserved) {
            // The owner may not know of all its locks, if a response of the previous leader was lost.
            let known = if let LockAction::Reclaim(known) = &request.action { &known[..] } else { &[] };
            let known: BTreeSet<u64> = known.iter().map(|(number, _)| *number).collect();
            let unknown = locks.locks.keys().filter(|number| !known.contains(number));
            released.extend(unknown.map(|number| *number..number + 1));
        }
        let now = Instant::now();
        locks.last_heard = now;
        let lease = (!locks.is_closed).then_some(locks.lease)?;
        state.set_expiry(request.owner, now + LEASE_DURATION);
        state.record_catalog(request.owner, request.catalog_index);
        released.into_iter().for_each(|numbers| state.release(request.owner, numbers));
        Some(lease)
    }

    /// Returns whether an owner still has this lease.
    pub(crate) fn has_lease(&self, owner: LockOwner, lease: LeaseId) -> bool {
        self.state.lock().owners.get(&owner).is_some_and(|locks| locks.lease == lease)
    }

    /// Ends an owner's lease. `catalog_index` covers the catalog changes that it has made.
    pub(crate) fn close(&self, owner: LockOwner, catalog_index: u64) {
        let mut state = self.state.lock();
        state.record_catalog(owner, catalog_index);
        state.owners.entry(owner).and_modify(|locks| locks.is_closed = true);
        state.remove_if_ended(owner);
    }

    /// Releases an owner's locks with these numbers, and withdraws its requests for them.
    pub(crate) fn release(&self, owner: LockOwner, numbers: Range<u64>) {
        self.state.lock().release(owner, numbers);
    }

    /// Grants a lock, or else queues the request if it `may_wait`.
    pub(crate) fn request(&self, owner: LockOwner, number: u64, lock: &Lock, may_wait: bool) -> Admission {
        self.state.lock().request(owner, number, lock, may_wait)
    }

    /// Waits for at most `limit` until a queued request is granted, and returns whether it was.
    pub(crate) async fn wait(&self, mut place: QueuePlace, limit: Duration) -> bool {
        tokio::time::timeout(limit, place.woken.changed()).await.ok();
        let mut state = self.state.lock();
        let Some(held) = state.owners.get_mut(&place.owner) else { return false };
        held.last_heard = Instant::now();
        held.locks.contains_key(&place.number)
    }

    /// Ends all waits early. The requests keep their places.
    pub(crate) fn interrupt_waits(&self) {
        self.state.lock().waiters.values().for_each(|waiter| waiter.wake.send_replace(()));
    }

    /// Returns whether the caller must watch over the waiters, for as long as [`Self::continue_watch`] says.
    pub(crate) fn begin_watch(&self) -> bool {
        !std::mem::replace(&mut self.state.lock().is_watched, true)
    }

    /// Returns whether any request is queued. If not, the watch has ended.
    pub(crate) fn continue_watch(&self) -> bool {
        let mut state = self.current_state();
        state.is_watched = !state.waiters.is_empty();
        state.is_watched
    }

    /// Grants the first `count` ids of a lock that are free, and returns them in ascending order.
    pub(crate) fn acquire_free(&self, owner: LockOwner, number: u64, lock: &Lock, count: usize) -> Arc<Vec<i64>> {
        let mut state = self.state.lock();
        if state.owners.get(&owner).is_none_or(|locks| number < locks.released_below) {
            return Arc::default();
        }
        let is_free = |id: &i64| state.holders(owner, lock, std::slice::from_ref(id)).next().is_none();
        let mut ids: Vec<i64> = lock.ids.iter().copied().filter(is_free).take(count).collect();
        ids.sort_unstable();
        let held = state.hold(owner, number, Lock { ids: Arc::new(ids), ..lock.clone() });
        held.map(|held| Arc::clone(&held.ids)).unwrap_or_default()
    }

    /// Grants all of `locks` ahead of the queue, or none if another owner holds one.
    pub(crate) fn reclaim(&self, owner: LockOwner, locks: &[(u64, Lock)]) -> bool {
        let mut state = self.state.lock();
        state.owners.contains_key(&owner)
            && locks.iter().all(|(_, lock)| state.holders(owner, lock, &lock.ids).next().is_none())
            && locks.iter().all(|(number, lock)| state.hold(owner, *number, lock.clone()).is_some())
    }

    /// Returns the duration of the longest current wait, with the waiting owner and the holder of its lock.
    pub(crate) fn longest_wait(&self) -> Option<(Duration, LockOwner, LockOwner)> {
        let state = self.current_state();
        let describe = |Waiter { since, owner, lock, .. }: &Waiter| {
            Some((since.elapsed(), *owner, state.holders(*owner, lock, &lock.ids).next()?))
        };
        state.waiters.values().find_map(describe)
    }

    /// Keeps the locks of a lease until the pin is dropped. Returns `None` if the lease has ended.
    pub(crate) fn pin(self: &Arc<Self>, lease: LeaseId) -> Option<WritePin> {
        let mut state = self.state.lock();
        let owner = *state.leases.get(&lease.0)?;
        state.owners.get_mut(&owner)?.pins += 1;
        Some(WritePin(Arc::clone(self), owner))
    }

    /// Returns the catalog's log index that a writer must have applied, if it is known.
    pub(crate) fn catalog_index(&self) -> Option<u64> {
        self.state.lock().catalog_index
    }

    /// Records the log index of an up-to-date catalog.
    pub(crate) fn set_catalog_index(&self, index: u64) {
        let mut state = self.state.lock();
        state.catalog_index = state.catalog_index.max(Some(index));
    }

    /// Returns the state without the owners whose leases have expired.
    fn current_state(&self) -> MutexGuard<'_, LockState> {
        let mut state = self.state.lock();
        state.remove_expired_owners();
        state
    }
}

fn conflicting_modes(mode: LockMode) -> impl Iterator<Item = LockMode> {
    [LockMode::Intent, LockMode::Shared, LockMode::Exclusive]
        .into_iter()
        .filter(move |other| other.conflicts_with(mode))
}

#[cfg(test)]
mod tests;
