//! The queue of each locked id.
//!
//! An exclusive request conflicts with all others in its queue, so it stands for those on its far side. That keeps the
//! work for a request independent of the length of the queue.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use model::lock::{Lock, LockMode, LockTarget};
use model::multiset::overlap;

use super::conflicting_modes;

/// The most ids of a request that joins the queue of each. A larger one is compared with the other locks instead.
const QUEUED_IDS_MAX: usize = 64;

/// The place of a waiting request in all of its queues. Earlier requests have lower tickets.
pub(super) type Ticket = u64;

/// The waiting requests of a vgroup.
#[derive(Default)]
pub(super) struct Queues {
    by_id: BTreeMap<(LockTarget, i64), Queue>,
    large: BTreeMap<(LockTarget, Ticket), Lock>,
}

#[derive(Default)]
struct Queue(BTreeSet<(LockMode, Ticket)>);

/// The part of a queue that stands for all requests before a ticket.
#[derive(Clone, Copy)]
pub(super) enum QueuePart {
    /// Up to the first exclusive request. The rest waits for whatever that one waits for.
    Front,
    /// From the last exclusive request, which waits for the rest.
    Back,
}

impl Queues {
    pub(super) fn insert(&mut self, ticket: Ticket, lock: &Lock) {
        if lock.ids.len() > QUEUED_IDS_MAX {
            self.large.insert((lock.target, ticket), lock.clone());
            return;
        }
        for id in lock.ids.iter() {
            self.by_id.entry((lock.target, *id)).or_default().0.insert((lock.mode, ticket));
        }
    }

    pub(super) fn remove(&mut self, ticket: Ticket, lock: &Lock) {
        if self.large.remove(&(lock.target, ticket)).is_some() {
            return;
        }
        for id in lock.ids.iter() {
            let Some(queue) = self.by_id.get_mut(&(lock.target, *id)) else { continue };
            queue.0.remove(&(lock.mode, ticket));
            if queue.0.is_empty() {
                self.by_id.remove(&(lock.target, *id));
            }
        }
    }

    /// Returns the requests before `ticket` that conflict with `lock`, from one part of each queue.
    pub(super) fn ahead(&self, lock: &Lock, ticket: Ticket, part: QueuePart) -> impl Iterator<Item = Ticket> {
        let queued = self.queued_ids(lock).into_iter().flat_map(move |id| {
            let queue = &self.by_id[&(lock.target, id)];
            let mut exclusive = queue.with_mode(LockMode::Exclusive, 0..ticket);
            let tickets = match part {
                QueuePart::Front => 0..exclusive.next().map_or(ticket, |first| first + 1),
                QueuePart::Back => exclusive.next_back().unwrap_or(0)..ticket,
            };
            conflicting_modes(lock.mode).flat_map(move |mode| queue.with_mode(mode, tickets.clone()))
        });
        queued.chain(self.large_conflicts(lock, ticket))
    }

    /// Returns the ids of `lock` that have a queue.
    pub(super) fn queued_ids(&self, lock: &Lock) -> Vec<i64> {
        if lock.ids.len() <= self.by_id.len() {
            return lock.ids.iter().copied().filter(|id| self.by_id.contains_key(&(lock.target, *id))).collect();
        }
        let queues = self.by_id.range((lock.target, i64::MIN)..=(lock.target, i64::MAX));
        queues.map(|((_, id), _)| *id).filter(|id| lock.ids.binary_search(id).is_ok()).collect()
    }

    /// Returns the first request in the queue of `id`, from the ticket `start` on, that conflicts with `lock`.
    pub(super) fn next_conflict(&self, lock: &Lock, id: i64, start: Ticket) -> Option<(Ticket, LockMode)> {
        let queue = self.by_id.get(&(lock.target, id))?;
        let first_with = |mode| Some((queue.with_mode(mode, start..Ticket::MAX).next()?, mode));
        conflicting_modes(lock.mode).filter_map(first_with).min()
    }

    /// Returns the requests before `end` that conflict with `lock`, and are too large to be in the queues of their ids.
    pub(super) fn large_conflicts(&self, lock: &Lock, end: Ticket) -> impl Iterator<Item = Ticket> {
        let earlier = self.large.range((lock.target, 0)..(lock.target, end));
        let conflicting =
            earlier.filter(move |(_, other)| other.mode.conflicts_with(lock.mode) && overlap(&other.ids, &lock.ids));
        conflicting.map(|((_, ticket), _)| *ticket)
    }
}

impl Queue {
    fn with_mode(&self, mode: LockMode, tickets: Range<Ticket>) -> impl DoubleEndedIterator<Item = Ticket> {
        self.0.range((mode, tickets.start)..(mode, tickets.end)).map(|(_, ticket)| *ticket)
    }
}
