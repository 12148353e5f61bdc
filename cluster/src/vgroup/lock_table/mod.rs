//! The locks that the leader of a vgroup has granted in one term, and the queue of owners that wait for them.
//!
//! An owner's locks end when it closes or fails to renew its lease, but never while one of its writes is between the
//! log and the vnode ([`WritePin`]).
//!
//! Locks that are handed over by the previous leader are only reservations. Their owners reclaim them as after a crash,
//! so a missing or outdated handover costs time, but is never wrong.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use model::lock::{LeaseId, Lock, LockMode, LockScope, LockTarget};
use model::multiset::{Multiset, overlap};
use parking_lot::Mutex;
use tokio::sync::{Notify, OnceCell};
use tokio::time::Instant;

use crate::peers::locks::{LockAction, LockHandover, LockOwner, LockRequest};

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
    released: Notify,
}

#[derive(Default)]
struct LockState {
    owners: BTreeMap<LockOwner, OwnerLocks>,
    /// The waiting requests, oldest first.
    queue: Vec<Waiter>,
    /// The catalog's log index that covers the changes made under exclusive table locks. It is unknown at first, and
    /// after the holder of such a lock has vanished.
    catalog_index: Option<u64>,
    is_handed_over: bool,
}

struct OwnerLocks {
    lease: LeaseId,
    expires: Instant,
    is_closed: bool,
    /// Whether the locks were inherited, and the owner has not asked this leader yet.
    is_reserved: bool,
    /// The number of the owner's writes that are proposed but not yet applied.
    pins: usize,
    /// Numbers below this were released, so a delayed request for one of them must not be granted.
    released_below: u64,
    locks: BTreeMap<u64, Lock>,
    /// The ids of `locks`, indexed for conflict checks.
    ids: BTreeMap<(LockTarget, LockMode), Multiset<i64>>,
}

struct Waiter {
    since: Instant,
    owner: LockOwner,
    number: u64,
    lock: Lock,
}

/// Keeps an owner's locks until its write has been applied or can no longer be.
pub(crate) struct WritePin(Arc<LockTable>, LockOwner);

impl Drop for WritePin {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.owners.entry(self.1).and_modify(|locks| locks.pins -= 1);
        self.0.remove_ended_owners(&mut state);
    }
}

impl LockTable {
    pub(crate) fn new(term: u64) -> Arc<Self> {
        Arc::new(Self {
            term,
            created: Instant::now(),
            reclaim_until: OnceCell::new(),
            state: Mutex::default(),
            released: Notify::new(),
        })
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
                let mut reserved =
                    OwnerLocks { expires: now + RECLAIM_PERIOD, is_reserved: true, ..OwnerLocks::new(new_lease()) };
                for (number, lock) in locks {
                    reserved.insert(number, lock);
                }
                state.owners.insert(owner, reserved);
            }
            now + Duration::from_millis(handover.reclaim_ms).min(RECLAIM_PERIOD)
        };
        self.reclaim_until.get_or_init(reserve).await;
    }

    /// Returns the time from which no unknown owner is expected to reclaim a lock.
    pub(crate) fn reclaim_deadline(&self) -> Instant {
        self.reclaim_until.get().copied().unwrap_or(self.created + RECLAIM_PERIOD)
    }

    /// Ends all leases for good, and returns their locks. Returns `None` if that has been done before.
    pub(crate) fn hand_over(&self) -> Option<LockHandover> {
        let mut state = self.state.lock();
        self.remove_ended_owners(&mut state);
        let old = std::mem::replace(&mut *state, LockState { is_handed_over: true, ..LockState::default() });
        self.released.notify_waiters();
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

    /// Returns the owners that hold `lock` or are queued for it before `waiter`, and have sent nothing for `silence`.
    /// Holders of advisory locks are left out, because only the full lease protects what they do outside the database.
    pub(crate) fn find_silent_blockers(&self, waiter: LockOwner, lock: &Lock, silence: Duration) -> Vec<LockOwner> {
        let mut state = self.state.lock();
        self.remove_ended_owners(&mut state);
        let is_silent = |held: &OwnerLocks| {
            held.expires + silence <= Instant::now() + LEASE_DURATION
                && !held.ids.keys().any(|(target, _)| matches!(target, LockTarget::Advisory { .. }))
        };
        let blockers = state.holders(waiter, lock).chain(state.earlier_waiters(waiter, lock));
        blockers.filter(|owner| is_silent(&state.owners[owner])).collect()
    }

    /// Lets an owner's lease expire now.
    pub(crate) fn expire(&self, owner: LockOwner) {
        let mut state = self.state.lock();
        state.owners.entry(owner).and_modify(|locks| locks.expires = Instant::now());
        self.remove_ended_owners(&mut state);
    }

    /// Renews the lease of a request and releases the locks that it lists. An owner without a lease gets `new_lease`.
    /// Returns `None` if the lease has ended.
    pub(crate) fn renew(&self, request: &LockRequest, new_lease: impl FnOnce() -> LeaseId) -> Option<LeaseId> {
        let mut state = self.state.lock();
        self.remove_ended_owners(&mut state);
        let locks = match request.lease {
            Some(lease) => state.owners.get_mut(&request.owner).filter(|locks| locks.lease == lease)?,
            None if state.is_handed_over => return None,
            None => state.owners.entry(request.owner).or_insert_with(|| OwnerLocks::new(new_lease())),
        };
        if std::mem::take(&mut locks.is_reserved) {
            // The owner may not know of all its locks, if a response of the previous leader was lost.
            let known = if let LockAction::Reclaim(known) = &request.action { &known[..] } else { &[] };
            locks.keep_only(&known.iter().map(|(number, _)| *number).collect());
            self.released.notify_waiters();
        }
        locks.expires = Instant::now() + LEASE_DURATION;
        locks.released_below = request.released.iter().map(|numbers| numbers.end).fold(locks.released_below, u64::max);
        let lease = (!locks.is_closed).then_some(locks.lease)?;
        state.record_catalog(request.owner, request.catalog_index);
        drop(state);
        request.released.iter().for_each(|numbers| self.release(request.owner, numbers.clone()));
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
        self.remove_ended_owners(&mut state);
    }

    /// Releases an owner's locks with these numbers, and withdraws its requests for them.
    pub(crate) fn release(&self, owner: LockOwner, numbers: Range<u64>) {
        let mut state = self.state.lock();
        state.queue.retain(|waiter| waiter.owner != owner || !numbers.contains(&waiter.number));
        state.owners.entry(owner).and_modify(|locks| locks.remove(numbers));
        self.released.notify_waiters();
    }

    /// Grants a lock, waiting in the queue for at most `limit`. Returns whether it was granted. Without a limit, the
    /// request does not join the queue.
    pub(crate) async fn acquire(&self, owner: LockOwner, number: u64, lock: &Lock, limit: Option<Duration>) -> bool {
        let deadline = Instant::now() + limit.unwrap_or_default();
        loop {
            let released = self.released.notified();
            if let Some(is_granted) = self.state.lock().grant_or_enqueue(owner, number, lock, limit.is_some()) {
                return is_granted;
            }
            if tokio::time::timeout_at(deadline, released).await.is_err() {
                return false;
            }
        }
    }

    /// Grants the first `count` ids of a lock that are free, and returns them in ascending order.
    pub(crate) fn acquire_free(&self, owner: LockOwner, number: u64, lock: &Lock, count: usize) -> Arc<Vec<i64>> {
        let mut state = self.state.lock();
        let is_free = |id: &i64| state.holders(owner, &Lock::single(lock.target, lock.mode, *id)).next().is_none();
        let mut ids: Vec<i64> = lock.ids.iter().copied().filter(is_free).take(count).collect();
        ids.sort_unstable();
        match state.owners.get_mut(&owner).filter(|locks| number >= locks.released_below) {
            Some(locks) => Arc::clone(&locks.insert(number, Lock { ids: Arc::new(ids), ..lock.clone() }).ids),
            None => Arc::default(),
        }
    }

    /// Grants all of `locks` ahead of the queue, or none if another owner holds one.
    pub(crate) fn reclaim(&self, owner: LockOwner, locks: &[(u64, Lock)]) -> bool {
        let mut state = self.state.lock();
        let is_free = locks.iter().all(|(_, lock)| state.holders(owner, lock).next().is_none());
        let Some(held) = state.owners.get_mut(&owner).filter(|_| is_free) else { return false };
        for (number, lock) in locks {
            held.insert(*number, lock.clone());
        }
        true
    }

    /// Returns whether `owner` waits in a cycle. If so, it leaves the queue, so that the cycle has only one victim.
    pub(crate) fn break_deadlock(&self, owner: LockOwner) -> bool {
        let mut state = self.state.lock();
        let is_deadlocked = state.waits_for(owner, owner, false);
        if is_deadlocked {
            state.queue.retain(|waiter| waiter.owner != owner);
        } else if state
            .queue
            .iter()
            .any(|waiter| waiter.owner == owner && matches!(waiter.lock.target, LockTarget::Table(_)))
        {
            // This wait may let another request overtake the queue.
            self.released.notify_waiters();
        }
        is_deadlocked
    }

    /// Returns the duration of the longest current wait, with the waiting owner and the holder of its lock.
    pub(crate) fn longest_wait(&self) -> Option<(Duration, LockOwner, LockOwner)> {
        let mut state = self.state.lock();
        self.remove_ended_owners(&mut state);
        let describe = |waiter: &Waiter| {
            Some((waiter.since.elapsed(), waiter.owner, state.holders(waiter.owner, &waiter.lock).next()?))
        };
        state.queue.iter().find_map(describe)
    }

    /// Keeps the locks of a lease until the pin is dropped. Returns `None` if the lease has ended.
    pub(crate) fn pin(self: &Arc<Self>, lease: LeaseId) -> Option<WritePin> {
        let mut state = self.state.lock();
        let (owner, locks) = state.owners.iter_mut().find(|(_, locks)| locks.lease == lease)?;
        locks.pins += 1;
        Some(WritePin(Arc::clone(self), *owner))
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

    fn remove_ended_owners(&self, state: &mut LockState) {
        let now = Instant::now();
        let has_ended = |locks: &OwnerLocks| locks.pins == 0 && (locks.is_closed || locks.expires <= now);
        for (owner, locks) in state.owners.extract_if(.., |_, locks| has_ended(locks)) {
            if !locks.is_closed && locks.may_alter_tables() {
                state.catalog_index = None;
            }
            state.queue.retain(|waiter| waiter.owner != owner);
            self.released.notify_waiters();
        }
    }
}

impl LockState {
    fn record_catalog(&mut self, owner: LockOwner, index: u64) {
        if self.owners.get(&owner).is_some_and(OwnerLocks::may_alter_tables) {
            self.catalog_index = self.catalog_index.map(|known| known.max(index));
        }
    }

    /// Returns whether the lock is granted, or `None` if the request is now in the queue.
    fn grant_or_enqueue(&mut self, owner: LockOwner, number: u64, lock: &Lock, may_wait: bool) -> Option<bool> {
        match self.owners.get(&owner) {
            Some(locks) if locks.locks.contains_key(&number) => return Some(true),
            Some(locks) if number >= locks.released_below => {}
            _ => return Some(false),
        }
        let is_this_request = |waiter: &Waiter| waiter.owner == owner && waiter.number == number;
        // A request may overtake those that wait for its owner, or the queue itself would cause a deadlock.
        let is_free = self.holders(owner, lock).next().is_none()
            && self.earlier_waiters(owner, lock).all(|earlier| self.waits_for(earlier, owner, true));
        if is_free {
            self.queue.retain(|waiter| !is_this_request(waiter));
            self.owners.get_mut(&owner)?.insert(number, lock.clone());
        } else if may_wait {
            if !self.queue.iter().any(is_this_request) {
                self.queue.push(Waiter { since: Instant::now(), owner, number, lock: lock.clone() });
            }
            return None;
        }
        Some(is_free)
    }

    /// Returns the owners whose locks conflict with a request of `owner`.
    fn holders(&self, owner: LockOwner, lock: &Lock) -> impl Iterator<Item = LockOwner> {
        let blocks = move |(other, locks): &(&LockOwner, &OwnerLocks)| {
            let mut modes = locks.ids.range((lock.target, LockMode::Intent)..=(lock.target, LockMode::Exclusive));
            !is_same_client(owner, **other)
                && modes.any(|((_, mode), ids)| mode.conflicts_with(lock.mode) && ids.contains_any(&lock.ids))
        };
        self.owners.iter().filter(blocks).map(|(other, _)| *other)
    }

    /// Returns the owners that are ahead of `owner` in the queue, with requests that conflict with its own.
    fn earlier_waiters(&self, owner: LockOwner, lock: &Lock) -> impl Iterator<Item = LockOwner> {
        let conflicts = move |other: &Lock| {
            other.target == lock.target && other.mode.conflicts_with(lock.mode) && overlap(&other.ids, &lock.ids)
        };
        let earlier = self.queue.iter().take_while(move |waiter| waiter.owner != owner);
        earlier.filter(move |waiter| conflicts(&waiter.lock)).map(|waiter| waiter.owner)
    }

    /// Returns whether `start` waits for `goal`, directly or through others. With `follows_queue`, an owner also waits
    /// for those ahead of it in the queue.
    fn waits_for(&self, start: LockOwner, goal: LockOwner, follows_queue: bool) -> bool {
        let mut pending = vec![start];
        let mut visited = BTreeSet::new();
        while let Some(current) = pending.pop() {
            for Waiter { owner, lock, .. } in self.queue.iter().filter(|waiter| is_same_client(waiter.owner, current)) {
                let ahead = follows_queue.then(|| self.earlier_waiters(*owner, lock));
                for blocker in self.holders(*owner, lock).chain(ahead.into_iter().flatten()) {
                    if is_same_client(blocker, goal) {
                        return true;
                    }
                    pending.extend(visited.insert(blocker).then_some(blocker));
                }
            }
        }
        false
    }
}

/// Returns whether two owners act as one. Two transactions of a session do not, because the write of the first may
/// still be under way.
fn is_same_client(left: LockOwner, right: LockOwner) -> bool {
    left == right || (left.session == right.session && left.scope.max(right.scope) == LockScope::Session)
}

impl OwnerLocks {
    fn new(lease: LeaseId) -> Self {
        let (locks, ids) = Default::default();
        Self {
            lease,
            expires: Instant::now(),
            is_closed: false,
            is_reserved: false,
            pins: 0,
            released_below: 0,
            locks,
            ids,
        }
    }

    /// Adds a lock unless its number is taken, and returns the lock with that number.
    fn insert(&mut self, number: u64, lock: Lock) -> &Lock {
        self.locks.entry(number).or_insert_with(|| {
            self.ids.entry((lock.target, lock.mode)).or_default().insert(&lock.ids);
            lock
        })
    }

    fn remove(&mut self, numbers: Range<u64>) {
        for (_, lock) in self.locks.extract_if(numbers, |_, _| true) {
            self.ids.entry((lock.target, lock.mode)).and_modify(|ids| ids.remove(&lock.ids));
        }
    }

    fn keep_only(&mut self, numbers: &BTreeSet<u64>) {
        let others: Vec<u64> = self.locks.keys().copied().filter(|number| !numbers.contains(number)).collect();
        others.into_iter().for_each(|number| self.remove(number..number + 1));
    }

    /// Returns whether the owner has ever locked a table exclusively.
    fn may_alter_tables(&self) -> bool {
        self.ids.keys().any(|kind| matches!(kind, (LockTarget::Table(_), LockMode::Exclusive)))
    }
}

#[cfg(test)]
mod tests;
