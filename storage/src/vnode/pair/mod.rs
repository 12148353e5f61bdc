//! A vnode whose database is paired with one of another cluster ([`model::pair`]), so that versions arrive out of order.
//!
//! Start reading at [`Pairing::horizon`]. Above it every version of a cell and every delete is kept by itself: the other cluster may
//! bring one that lies in between, or may not have it yet. So `give.rs` finds what the sink lacks by comparing versions, however long it
//! was away, and `take.rs` applies that in any order. `histories.rs` keeps the versions of tables and tags; `sift.rs` decides between
//! rows that both had before. `gaps.rs` notices that the source has lost what the sink has.

pub(super) mod gaps;
mod give;
pub(super) mod histories;
mod sift;
pub(super) mod take;

use std::collections::BTreeMap;

use model::pair::{Direction, Hashes, Mark, Pair, SITE_BITS, Site};
use serde::{Deserialize, Serialize};

use crate::vnode::Vnode;
use crate::vnode::state::State;
pub use give::{Cursor, Given, Wish};

/// Where a paired vnode stands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pairing {
    /// Which of the two this cluster is.
    pub site: Site,
    /// Versions above this one say whose they are.
    pub born: u64,
    /// Up to this version nothing can arrive any more, and the other cluster has everything. It never goes back.
    pub horizon: u64,
    /// The greatest version that either cluster is known to have given to a change.
    pub latest: u64,
    /// That of the last change by a client of this cluster.
    pub written: u64,
    /// That of the last delete among these.
    deleted: u64,
    /// What it takes.
    pub inbound: Option<Flow>,
    /// What it gives.
    pub outbound: Option<Flow>,
}

/// One link as a vnode knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flow {
    /// Its name.
    pub link: u64,
    /// The horizon when it began. What lies below travels as whole rows, in the first copy.
    pub floor: u64,
    /// Rows that came over it.
    pub rows: u64,
    /// How far the sink is with the hashes from each of these to the next.
    marks: BTreeMap<u32, Option<Mark>>,
}

impl Flow {
    /// How far the sink is with all of these tables; None until it has a first copy of them.
    #[must_use]
    pub fn mark(&self, hashes: Hashes) -> Option<Mark> {
        let first = self.marks.range(..=hashes.first).next_back();
        first.into_iter().chain(self.marks.range(hashes.first..=hashes.last)).map(|(_, mark)| *mark).min().flatten()
    }

    /// The version up to which it needs nothing more of them.
    #[must_use]
    pub fn reached(&self, hashes: Hashes) -> u64 {
        self.mark(hashes).map_or(self.floor, |mark| mark.version)
    }

    /// The version that rows of a first copy get at the sink: above all that it has settled, below all that it has not.
    const fn copied(&self) -> u64 {
        self.floor + 1
    }

    fn advance(&mut self, hashes: Hashes, mark: Option<Mark>) {
        for edge in [Some(hashes.first), hashes.last.checked_add(1)].into_iter().flatten() {
            self.marks.insert(edge, self.mark(Hashes { first: edge, last: edge }));
        }
        self.marks.range_mut(hashes.first..=hashes.last).for_each(|(_, known)| *known = mark.max(*known));
    }
}

impl Pairing {
    /// The link of a direction.
    #[must_use]
    pub const fn flow(&self, direction: Direction) -> Option<&Flow> {
        match direction {
            Direction::In => self.inbound.as_ref(),
            Direction::Out => self.outbound.as_ref(),
        }
    }

    /// Whether the floor of the inbound link may still be raised: the pairing is as old as the link, and nothing has arrived.
    #[must_use]
    pub fn may_raise_floor(&self) -> bool {
        let is_new =
            |flow: &Flow| flow.floor == self.born && flow.rows == 0 && flow.marks.values().all(Option::is_none);
        self.inbound.as_ref().is_some_and(is_new)
    }

    /// Whether every row here came from the other cluster: the vnode was new when it was paired, and no client has written to it.
    const fn is_mere_copy(&self) -> bool {
        self.born == SITE_BITS && self.written == 0
    }

    /// Whether the other cluster's value wins over another one here of the same version, which only changes from before the pairing
    /// can have. The first source wins; if both are sources at once, the higher site.
    fn yields(&self) -> bool {
        self.outbound.is_none() || self.site == Site::Lower
    }
}

impl State {
    /// Up to this version the vnode has all changes that it will ever have, and nobody needs them one by one.
    pub(crate) fn horizon(&self) -> u64 {
        self.pairing.as_ref().map_or(self.clock, |pairing| pairing.horizon)
    }

    /// The version of an entry that is stamped `hlc`: greater than all before, so that a client's write wins over all that it may have
    /// seen. Only what a client has asked for is `shared` with the other cluster.
    pub(crate) fn next_version(&self, hlc: u64, shared: bool) -> u64 {
        let Some(pairing) = &self.pairing else { return hlc.max(self.clock + 1) };
        let step = hlc.max((self.clock | SITE_BITS) + 1).next_multiple_of(SITE_BITS + 1);
        step | if shared { pairing.site as u64 } else { SITE_BITS }
    }

    /// Whether the change of this version is to reach the other cluster.
    pub(crate) fn shares(&self, version: u64) -> bool {
        self.pairing.as_ref().is_some_and(|pairing| pairing.site.made(version))
    }

    /// Notes a change of this vnode's own, which `deletes` rows or does not.
    pub(crate) fn note_change(&mut self, version: u64, deletes: bool) {
        let Some(pairing) = &mut self.pairing else { return };
        self.skipped_marks.advance(std::mem::replace(&mut pairing.latest, version), version);
        if pairing.site.made(version) {
            pairing.written = version;
            pairing.deleted = if deletes { version } else { pairing.deleted };
        }
        self.dirty.pairing = true;
    }

    /// Begins, ends or confirms a link. `own` are the hashes of this vnode.
    pub(crate) fn pair(&mut self, change: &Pair, own: Hashes) {
        match *change {
            Pair::Begin { direction, link, site } => self.begin(direction, link, site),
            Pair::End(link) => {
                let Some(pairing) = &mut self.pairing else { return };
                for flow in [&mut pairing.inbound, &mut pairing.outbound] {
                    flow.take_if(|flow| flow.link == link);
                }
            }
            Pair::Confirm { link, hashes, mark, above } => {
                let Some(pairing) = &mut self.pairing else { return };
                if let Some(flow) = pairing.outbound.as_mut().filter(|flow| flow.link == link) {
                    flow.advance(hashes, mark);
                    self.skipped_marks.forget_before(flow.reached(own));
                    self.observe(above);
                }
            }
            Pair::RaiseFloor { link, floor } => self.raise_floor(link, floor),
            Pair::AcceptLead(version) => self.observe(version),
            Pair::Take(_) | Pair::TakeChecked { .. } => {}
        }
        self.settle(own);
    }

    fn begin(&mut self, direction: Direction, link: u64, site: Site) {
        let horizon = self.clock | SITE_BITS;
        let (inbound, outbound) = (None, None);
        let new = Pairing { site, born: horizon, horizon, latest: 0, written: 0, deleted: 0, inbound, outbound };
        let pairing = self.pairing.get_or_insert(new);
        let flow = Flow { link, floor: pairing.horizon, rows: 0, marks: BTreeMap::from([(0, None)]) };
        let copied = flow.copied();
        match direction {
            Direction::In => pairing.inbound.get_or_insert(flow),
            Direction::Out => pairing.outbound.get_or_insert(flow),
        };
        self.observe(copied);
    }

    fn raise_floor(&mut self, link: u64, floor: u64) {
        let Some(pairing) = self.pairing.as_mut().filter(|pairing| pairing.may_raise_floor()) else { return };
        let Some(flow) = pairing.inbound.as_mut().filter(|flow| flow.link == link) else { return };
        flow.floor = flow.floor.max(floor | SITE_BITS);
        let copied = flow.copied();
        self.observe(copied);
    }

    /// The other cluster has come as far as this version.
    fn observe(&mut self, version: u64) {
        self.clock = self.clock.max(version | SITE_BITS);
        if let Some(pairing) = self.pairing.as_mut().filter(|pairing| pairing.latest < version) {
            self.skipped_marks.advance(std::mem::replace(&mut pairing.latest, version), version);
        }
    }

    /// Moves the horizon as far as the links allow.
    fn settle(&mut self, own: Hashes) {
        let Some(pairing) = &mut self.pairing else { return };
        self.dirty.pairing = true;
        match pairing.inbound.iter().chain(&pairing.outbound).map(|flow| flow.reached(own)).min() {
            Some(reached) => {
                pairing.horizon = pairing.horizon.max(reached);
                self.histories.forget_before(pairing.horizon);
            }
            None => {
                self.pairing = None;
                self.histories.forget_before(u64::MAX);
            }
        }
    }
}

impl Vnode {
    /// Whether it is certain that this vnode, as it is now, has never given a mark to its sink.
    #[must_use]
    pub fn has_never_given(&self, mark: Mark) -> bool {
        let state = &self.inner.read().state;
        let is_ahead = |pairing: &Pairing| mark.version > pairing.latest | SITE_BITS;
        state.pairing.as_ref().is_some_and(is_ahead) || state.skipped_marks.contains(mark.version)
    }

    /// Whether more than `limit` deletes and drops are kept in memory only because the other cluster has not caught up.
    #[must_use]
    pub fn backlog_exceeds(&self, limit: usize) -> bool {
        let state = &self.inner.read().state;
        let Some(horizon) = state.pairing.as_ref().map(|pairing| pairing.horizon) else { return false };
        let tombstones = || state.all_tombstones().map(|(_, tombstones)| tombstones);
        // The first sum is cheap, and nearly always decides.
        tombstones().map(|of| of.len()).sum::<usize>() + state.histories.len() > limit
            && tombstones().map(|of| of.count_above(horizon)).sum::<usize>() + state.histories.drops_above(horizon)
                > limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_are_kept_by_hash_and_never_go_back() {
        let (hashes, mark) = (|first, last| Hashes { first, last }, |version| Some(Mark { version, index: 0 }));
        let mut flow = Flow { link: 1, floor: 3, rows: 0, marks: BTreeMap::from([(0, None)]) };
        flow.advance(hashes(10, 19), mark(7));
        assert_eq!(
            (flow.mark(hashes(10, 19)), flow.mark(hashes(9, 10)), flow.reached(hashes(19, 20))),
            (mark(7), None, 3)
        );
        flow.advance(hashes(15, u32::MAX), mark(11));
        flow.advance(hashes(0, 16), mark(9));
        let reached = [(0, 14), (15, 15), (15, u32::MAX), (0, u32::MAX)].map(|(a, b)| flow.reached(hashes(a, b)));
        assert_eq!(reached, [9, 11, 11, 9]);
    }
}
