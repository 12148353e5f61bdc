//! Decides who holds each lock and who waits for whom. A release grants the lock to the next requests, and wakes only
//! those.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use model::lock::{LeaseId, Lock, LockMode, LockScope, LockTarget};
use tokio::sync::watch;
use tokio::time::Instant;

use super::holders::Holders;
use super::queues::{QueuePart, Queues, Ticket};
use super::{Admission, QueuePlace};
use crate::peers::locks::LockOwner;

/// The owners of a vgroup's locks, and the indexes of their locks and requests.
#[derive(Default)]
pub(super) struct LockState {
    pub(super) owners: BTreeMap<LockOwner, OwnerLocks>,
    /// The owner of each lease.
    pub(super) leases: BTreeMap<u64, LockOwner>,
    pub(super) waiters: BTreeMap<Ticket, Waiter>,
    holders: Holders,
    queues: Queues,
    next_ticket: Ticket,
    /// No lease expires before this time.
    pub(super) next_expiry: Option<Instant>,
    /// The catalog's log index that covers the changes made under exclusive table locks. It is unknown at first, and
    /// after the holder of such a lock has vanished.
    pub(super) catalog_index: Option<u64>,
    pub(super) is_handed_over: bool,
    /// Whether a task watches over the waiters.
    pub(super) is_watched: bool,
}

pub(super) struct OwnerLocks {
    pub(super) lease: LeaseId,
    pub(super) expires: Instant,
    /// The start of the owner's last request, or the end of its last wait.
    pub(super) last_heard: Instant,
    pub(super) is_closed: bool,
    /// Whether the locks were inherited, and the owner has not asked this leader yet.
    pub(super) is_reserved: bool,
    /// The number of the owner's writes that are proposed but not yet applied.
    pub(super) pins: usize,
    /// Numbers below this were released, so a delayed request for one of them must not be granted.
    pub(super) released_below: u64,
    pub(super) locks: BTreeMap<u64, Lock>,
    /// The waiting requests, by the number of their lock.
    pub(super) tickets: BTreeMap<u64, Ticket>,
    /// The kinds of all locks that the owner has ever held.
    pub(super) kinds: BTreeSet<(LockTarget, LockMode)>,
}

pub(super) struct Waiter {
    pub(super) since: Instant,
    pub(super) owner: LockOwner,
    number: u64,
    pub(super) lock: Lock,
    /// Ends the wait when it sends or is dropped.
    pub(super) wake: watch::Sender<()>,
}

impl Waiter {
    /// Returns whether a request is waiting now. Otherwise its owner is about to ask again, has given up, or is gone.
    pub(super) fn is_present(&self) -> bool {
        !self.wake.is_closed()
    }
}

impl LockState {
    /// Returns an owner's entry. An unknown owner gets `new_lease`.
    pub(super) fn add_owner(&mut self, owner: LockOwner, new_lease: impl FnOnce() -> LeaseId) -> &mut OwnerLocks {
        self.owners.entry(owner).or_insert_with(|| {
            let lease = new_lease();
            self.leases.insert(lease.0, owner);
            OwnerLocks::new(lease)
        })
    }

    /// Sets the time at which an owner's lease expires.
    pub(super) fn set_expiry(&mut self, owner: LockOwner, expires: Instant) {
        self.owners.entry(owner).and_modify(|locks| locks.expires = expires);
        self.next_expiry = self.next_expiry.into_iter().chain([expires]).min();
    }

    /// Removes the owners whose leases have expired. One with a pending write is removed after that write.
    pub(super) fn remove_expired_owners(&mut self) {
        let now = Instant::now();
        if self.next_expiry.is_none_or(|next| now < next) {
            return;
        }
        self.next_expiry = self.owners.values().map(|locks| locks.expires).filter(|expires| now < *expires).min();
        let expired = self.owners.iter().filter(|(_, locks)| locks.expires <= now);
        for owner in expired.map(|(owner, _)| *owner).collect::<Vec<_>>() {
            self.remove_if_ended(owner);
        }
    }

    pub(super) fn remove_if_ended(&mut self, owner: LockOwner) {
        let has_ended = |locks: &&OwnerLocks| locks.pins == 0 && (locks.is_closed || locks.expires <= Instant::now());
        let Some(locks) = self.owners.get(&owner).filter(has_ended) else { return };
        if !locks.is_closed && locks.may_alter_tables() {
            self.catalog_index = None;
        }
        let lease = locks.lease;
        self.release(owner, 0..u64::MAX);
        self.leases.remove(&lease.0);
        self.owners.remove(&owner);
    }

    pub(super) fn record_catalog(&mut self, owner: LockOwner, index: u64) {
        if self.owners.get(&owner).is_some_and(OwnerLocks::may_alter_tables) {
            self.catalog_index = self.catalog_index.map(|known| known.max(index));
        }
    }

    /// Gives an owner a lock unless its number is taken, and returns the lock with that number.
    pub(super) fn hold(&mut self, owner: LockOwner, number: u64, lock: Lock) -> Option<&Lock> {
        let held = self.owners.get_mut(&owner)?;
        Some(held.locks.entry(number).or_insert_with(|| {
            held.kinds.insert((lock.target, lock.mode));
            self.holders.insert(held.lease, &lock);
            lock
        }))
    }

    /// Releases an owner's locks with these numbers, and withdraws its requests for them.
    pub(super) fn release(&mut self, owner: LockOwner, numbers: Range<u64>) {
        let Some(held) = self.owners.get_mut(&owner) else { return };
        let mut ended: Vec<Lock> = held.locks.extract_if(numbers.clone(), |_, _| true).map(|(_, lock)| lock).collect();
        ended.iter().for_each(|lock| self.holders.remove(held.lease, lock));
        let tickets: Vec<Ticket> = held.tickets.extract_if(numbers, |_, _| true).map(|(_, ticket)| ticket).collect();
        ended.extend(tickets.into_iter().filter_map(|ticket| Some(self.dequeue(ticket)?.lock)));
        ended.iter().for_each(|lock| self.serve_queues(lock));
    }

    /// Grants a lock, or else queues the request if it `may_wait`. A repeated request keeps its place.
    pub(super) fn request(&mut self, owner: LockOwner, number: u64, lock: &Lock, may_wait: bool) -> Admission {
        let queued = match self.owners.get(&owner) {
            Some(held) if held.locks.contains_key(&number) => return Admission::Granted,
            Some(held) if number >= held.released_below => held.tickets.get(&number).copied(),
            _ => return Admission::Refused,
        };
        let ticket = queued.unwrap_or(self.next_ticket);
        if self.is_free(owner, lock, ticket) {
            self.dequeue(ticket);
            self.hold(owner, number, lock.clone());
            return Admission::Granted;
        }
        if !may_wait {
            return Admission::Refused;
        }
        if queued.is_none() {
            self.enqueue(owner, number, lock);
        }

        // A cycle can only begin with a wait. Its last request leaves the queue, so that there is only one victim.
        let blockers = self.find_blockers(ticket, false, |_| false);
        if blockers.iter().any(|blocker| is_same_client(*blocker, owner)) {
            self.release(owner, number..number + 1);
            return Admission::Deadlock;
        }
        let woken = self.waiters[&ticket].wake.subscribe();
        self.let_overtake(&blockers);
        Admission::Queued(QueuePlace { owner, number, woken })
    }

    /// Returns the other clients' owners that hold any of `ids` in a way that conflicts with `lock`. They may repeat.
    pub(super) fn holders(&self, owner: LockOwner, lock: &Lock, ids: &[i64]) -> impl Iterator<Item = LockOwner> {
        let holders = self.holders.conflicting(lock.target, lock.mode, ids).map(|lease| self.leases[&lease.0]);
        holders.filter(move |holder| !is_same_client(owner, *holder))
    }

    fn enqueue(&mut self, owner: LockOwner, number: u64, lock: &Lock) {
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        self.queues.insert(ticket, lock);
        self.owners.entry(owner).and_modify(|held| _ = held.tickets.insert(number, ticket));
        let wake = watch::Sender::new(());
        self.waiters.insert(ticket, Waiter { since: Instant::now(), owner, number, lock: lock.clone(), wake });
    }

    fn dequeue(&mut self, ticket: Ticket) -> Option<Waiter> {
        let waiter = self.waiters.remove(&ticket)?;
        self.queues.remove(ticket, &waiter.lock);
        self.owners.entry(waiter.owner).and_modify(|held| _ = held.tickets.remove(&waiter.number));
        Some(waiter)
    }

    /// Returns whether a request with this ticket can be granted. The owner of locks may overtake those that wait for
    /// it, or the queue itself would cause a deadlock.
    fn is_free(&self, owner: LockOwner, lock: &Lock, ticket: Ticket) -> bool {
        let is_owner = |other: LockOwner| is_same_client(other, owner);
        let may_overtake = |earlier: Ticket| {
            is_owner(self.waiters[&earlier].owner)
                || (self.client(owner).any(|held| !held.locks.is_empty())
                    && self.find_blockers(earlier, true, is_owner).into_iter().any(is_owner))
        };
        self.holders(owner, lock, &lock.ids).next().is_none()
            && self.queues.ahead(lock, ticket, QueuePart::Front).all(may_overtake)
    }

    /// Grants and wakes a waiting request if it can go on.
    fn try_grant(&mut self, ticket: Ticket) -> bool {
        let can_go_on = |waiter: &Waiter| waiter.is_present() && self.is_free(waiter.owner, &waiter.lock, ticket);
        if self.waiters.get(&ticket).is_some_and(can_go_on)
            && let Some(Waiter { owner, number, lock, .. }) = self.dequeue(ticket)
        {
            return self.hold(owner, number, lock).is_some();
        }
        false
    }

    /// Grants the requests that only a lock or request which has just ended was holding back.
    fn serve_queues(&mut self, ended: &Lock) {
        for id in self.queues.queued_ids(ended) {
            let mut start = 0;
            while let Some((ticket, mode)) = self.queues.next_conflict(ended, id, start) {
                start = ticket + 1;
                let is_granted = self.try_grant(ticket);
                if mode != LockMode::Exclusive {
                    continue;
                }
                if !is_granted && self.queues.next_conflict(ended, id, start).is_some() {
                    let blockers = self.find_blockers(ticket, true, |_| false);
                    self.let_overtake(&blockers);
                }
                break;
            }
        }
        for ticket in self.queues.large_conflicts(ended, Ticket::MAX).collect::<Vec<_>>() {
            self.try_grant(ticket);
        }
    }

    /// Grants those requests of `blockers` that stand only behind requests which wait for them.
    fn let_overtake(&mut self, blockers: &BTreeSet<LockOwner>) {
        for ticket in blockers.iter().flat_map(|blocker| self.tickets(*blocker)).collect::<Vec<_>>() {
            self.try_grant(ticket);
        }
    }

    /// Returns the owners that a request waits for, directly or through others. With `follows_queues`, a request also
    /// waits for those ahead of it. The search ends early at an owner that `is_goal`.
    fn find_blockers(
        &self,
        start: Ticket,
        follows_queues: bool,
        is_goal: impl Fn(LockOwner) -> bool,
    ) -> BTreeSet<LockOwner> {
        let mut blockers = BTreeSet::new();
        let mut pending = vec![start];
        while let Some(ticket) = pending.pop() {
            let Some(Waiter { owner, lock, .. }) = self.waiters.get(&ticket) else { continue };
            let ahead = follows_queues.then(|| self.queues.ahead(lock, ticket, QueuePart::Back));
            let ahead = ahead.into_iter().flatten().map(|earlier| self.waiters[&earlier].owner);
            for blocker in self.holders(*owner, lock, &lock.ids).chain(ahead) {
                if blockers.insert(blocker) {
                    pending.extend(self.tickets(blocker));
                }
                if is_goal(blocker) {
                    return blockers;
                }
            }
        }
        blockers
    }

    /// Returns the waiting requests of an owner's client.
    fn tickets(&self, owner: LockOwner) -> impl Iterator<Item = Ticket> {
        self.client(owner).flat_map(|held| held.tickets.values().copied())
    }

    /// Returns the entries of the owners that act as one with `owner`.
    fn client(&self, owner: LockOwner) -> impl Iterator<Item = &OwnerLocks> {
        let first = LockOwner { number: 0, scope: LockScope::Transaction, ..owner };
        let last = LockOwner { number: u64::MAX, scope: LockScope::Session, ..owner };
        self.owners.range(first..=last).filter(move |(other, _)| is_same_client(owner, **other)).map(|(_, held)| held)
    }
}

/// Returns whether two owners act as one. Two transactions of a session do not, because the write of the first may
/// still be under way.
fn is_same_client(left: LockOwner, right: LockOwner) -> bool {
    left == right || (left.session == right.session && left.scope.max(right.scope) == LockScope::Session)
}

impl OwnerLocks {
    fn new(lease: LeaseId) -> Self {
        let (locks, tickets, kinds) = Default::default();
        let now = Instant::now();
        Self {
            lease,
            expires: now,
            last_heard: now,
            is_closed: false,
            is_reserved: false,
            pins: 0,
            released_below: 0,
            locks,
            tickets,
            kinds,
        }
    }

    /// Returns whether the owner has ever locked a table exclusively.
    fn may_alter_tables(&self) -> bool {
        self.kinds.iter().any(|kind| matches!(kind, (LockTarget::Table(_), LockMode::Exclusive)))
    }
}
