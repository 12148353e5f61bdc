//! Active-active replication in a vnode. The database is paired with a database in a partner cluster (see
//! [`model::replication::pair`]), so versions can arrive out of order.
//!
//! Start reading at [`ReplicationState::horizon`]. Above the horizon, every version of a cell and every tombstone is
//! kept separately, because the partner may still send a version in between, or may not have received it yet. The
//! source therefore finds what the sink lacks by comparing versions, however long the sink was unreachable, and the
//! sink can apply those changes in any order.

pub(super) mod apply;
mod export;
pub(super) mod gaps;
pub(super) mod histories;
mod initial_merge;

use std::collections::BTreeMap;

use model::replication::pair::{Direction, HashRange, ReplicationOp, ReplicationPosition, SITE_BITS, Site};
use serde::{Deserialize, Serialize};

use crate::vnode::Vnode;
use crate::vnode::state::State;
pub use export::{Cursor, ExportedPage, PullRequest};

/// The active-active replication state of a vnode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationState {
    /// Identifies this cluster within the pair.
    pub site: Site,
    /// The row version that the vnode had reached when active-active replication began. In every higher row version,
    /// the low bits tell which of the two clusters made the change.
    pub paired_at: u64,
    /// The version up to which both clusters have all changes, so that replication can deliver no further change this
    /// old. It never decreases.
    pub horizon: u64,
    /// The greatest version that either cluster is known to have assigned to a change.
    pub latest: u64,
    /// The version of the last change made by a client of this cluster.
    pub written: u64,
    /// The version of the last delete made by a client of this cluster.
    deleted: u64,
    /// The link over which this vnode receives changes.
    pub inbound: Option<VnodeLink>,
    /// The link over which this vnode sends changes.
    pub outbound: Option<VnodeLink>,
}

/// A vnode's state for one replication link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VnodeLink {
    /// The id of the link.
    pub link: u64,
    /// The version above which this link replicates individual changes. Older data is transferred as whole rows, in the
    /// initial copy. It starts as the value of [`ReplicationState::horizon`] when the link is created.
    pub floor: u64,
    /// The number of rows received over the link.
    pub rows: u64,
    /// The point up to which the receiving cluster has replicated each range of table name hashes (`None` until the
    /// initial copy is complete). A map key is the first hash of its range, which extends up to the next map key.
    positions: BTreeMap<u32, Option<ReplicationPosition>>,
}

impl VnodeLink {
    /// Returns the position up to which the receiving cluster has the changes to all tables whose name hashes are in
    /// `hashes`, or `None` until their initial copy is complete.
    #[must_use]
    pub fn position(&self, hashes: HashRange) -> Option<ReplicationPosition> {
        let first = self.positions.range(..=hashes.first).next_back();
        first.into_iter().chain(self.positions.range(hashes.first..=hashes.last)).map(|(_, mark)| *mark).min().flatten()
    }

    /// Returns the version up to which the receiving cluster has the changes to all tables whose name hashes are in
    /// `hashes`. During the initial copy, it returns the link's starting version.
    #[must_use]
    pub fn reached_version(&self, hashes: HashRange) -> u64 {
        self.position(hashes).map_or(self.floor, |mark| mark.version)
    }

    /// Returns the version under which the receiver stores the pre-existing rows that a new link copies. It is just
    /// above the link's starting version, so that every later change overrides these rows.
    const fn initial_copy_version(&self) -> u64 {
        self.floor + 1
    }

    fn advance(&mut self, hashes: HashRange, mark: Option<ReplicationPosition>) {
        for edge in [Some(hashes.first), hashes.last.checked_add(1)].into_iter().flatten() {
            self.positions.insert(edge, self.position(HashRange { first: edge, last: edge }));
        }
        self.positions.range_mut(hashes.first..=hashes.last).for_each(|(_, known)| *known = mark.max(*known));
    }
}

impl ReplicationState {
    /// Returns the link in the given direction, if there is one.
    #[must_use]
    pub const fn link(&self, direction: Direction) -> Option<&VnodeLink> {
        match direction {
            Direction::In => self.inbound.as_ref(),
            Direction::Out => self.outbound.as_ref(),
        }
    }

    /// Returns whether the inbound link's starting version ([`VnodeLink::floor`]) may still be raised. The link must
    /// have delivered nothing yet, and its starting version must equal [`ReplicationState::paired_at`].
    #[must_use]
    pub fn may_raise_floor(&self) -> bool {
        let is_new = |flow: &VnodeLink| {
            flow.floor == self.paired_at && flow.rows == 0 && flow.positions.values().all(Option::is_none)
        };
        self.inbound.as_ref().is_some_and(is_new)
    }

    /// Returns whether every row came from the partner cluster: the vnode was empty when it was paired, and no client
    /// has written to it.
    const fn has_only_partner_rows(&self) -> bool {
        self.paired_at == SITE_BITS && self.written == 0
    }

    /// Returns whether the partner cluster's value overrides a local value with the same version, which can happen only
    /// for writes from before replication began. The partner wins if this vnode only receives changes. If it also sends
    /// them, the cluster with the higher id wins.
    fn partner_wins_ties(&self) -> bool {
        self.outbound.is_none() || self.site == Site::Lower
    }
}

impl State {
    /// Returns the version up to which the versions of a row may be merged. The partner cluster will neither send nor
    /// need a change this old. Without active-active replication, this is the vnode's newest version.
    pub(crate) fn horizon(&self) -> u64 {
        self.pairing.as_ref().map_or(self.clock, |pairing| pairing.horizon)
    }

    /// Returns the version to assign to a log entry whose clock timestamp is `hlc`. The result exceeds all earlier
    /// versions, so a write overrides everything that its client may have seen. Set `shared` for a change made by a
    /// client: this marks the version for replication to the partner cluster.
    pub(crate) fn next_version(&self, hlc: u64, shared: bool) -> u64 {
        let Some(pairing) = &self.pairing else { return hlc.max(self.clock + 1) };
        let step = hlc.max((self.clock | SITE_BITS) + 1).next_multiple_of(SITE_BITS + 1);
        step | if shared { pairing.site as u64 } else { SITE_BITS }
    }

    /// Returns whether the change with this version must be replicated to the partner cluster.
    pub(crate) fn must_replicate(&self, version: u64) -> bool {
        self.pairing.as_ref().is_some_and(|pairing| pairing.site.originated(version))
    }

    /// Records a local change in the replication state. `deletes` is true if the change deletes rows.
    pub(crate) fn record_local_change(&mut self, version: u64, deletes: bool) {
        let Some(pairing) = &mut self.pairing else { return };
        self.skipped_positions.advance(std::mem::replace(&mut pairing.latest, version), version);
        if pairing.site.originated(version) {
            pairing.written = version;
            pairing.deleted = if deletes { version } else { pairing.deleted };
        }
        self.dirty.pairing = true;
    }

    /// Applies a control operation that starts, ends or confirms a replication link. `vnode_hashes` is this vnode's
    /// range of table name hashes.
    pub(crate) fn apply_link_op(&mut self, change: &ReplicationOp, vnode_hashes: HashRange) {
        match *change {
            ReplicationOp::Begin { direction, link, site } => self.start_link(direction, link, site),
            ReplicationOp::End(link) => {
                let Some(pairing) = &mut self.pairing else { return };
                for flow in [&mut pairing.inbound, &mut pairing.outbound] {
                    flow.take_if(|flow| flow.link == link);
                }
            }
            ReplicationOp::Confirm { link, hashes, mark, above } => {
                let Some(pairing) = &mut self.pairing else { return };
                if let Some(flow) = pairing.outbound.as_mut().filter(|flow| flow.link == link) {
                    flow.advance(hashes, mark);
                    self.skipped_positions.forget_before(flow.reached_version(vnode_hashes));
                    self.observe_version(above);
                }
            }
            ReplicationOp::RaiseFloor { link, floor } => self.raise_floor(link, floor),
            ReplicationOp::AcceptClockLead(version) => self.observe_version(version),
            ReplicationOp::Apply(_) | ReplicationOp::ApplyChecked { .. } => {}
        }
        self.advance_horizon(vnode_hashes);
    }

    fn start_link(&mut self, direction: Direction, link: u64, site: Site) {
        let horizon = self.clock | SITE_BITS;
        let inbound = None;
        let outbound = None;
        let new = ReplicationState {
            site,
            paired_at: horizon,
            horizon,
            latest: 0,
            written: 0,
            deleted: 0,
            inbound,
            outbound,
        };
        let pairing = self.pairing.get_or_insert(new);
        let flow = VnodeLink { link, floor: pairing.horizon, rows: 0, positions: BTreeMap::from([(0, None)]) };
        let copied = flow.initial_copy_version();
        match direction {
            Direction::In => pairing.inbound.get_or_insert(flow),
            Direction::Out => pairing.outbound.get_or_insert(flow),
        };
        self.observe_version(copied);
    }

    fn raise_floor(&mut self, link: u64, floor: u64) {
        let Some(pairing) = self.pairing.as_mut().filter(|pairing| pairing.may_raise_floor()) else { return };
        let Some(flow) = pairing.inbound.as_mut().filter(|flow| flow.link == link) else { return };
        flow.floor = flow.floor.max(floor | SITE_BITS);
        let copied = flow.initial_copy_version();
        self.observe_version(copied);
    }

    /// Advances the clock past a version that the partner cluster has reached.
    fn observe_version(&mut self, version: u64) {
        self.clock = self.clock.max(version | SITE_BITS);
        if let Some(pairing) = self.pairing.as_mut().filter(|pairing| pairing.latest < version) {
            self.skipped_positions.advance(std::mem::replace(&mut pairing.latest, version), version);
        }
    }

    /// Recomputes the version up to which both clusters have all changes ([`ReplicationState::horizon`]) from the
    /// progress of the links. `vnode_hashes` is this vnode's range of table name hashes. If no link is left, the
    /// replication state is removed.
    fn advance_horizon(&mut self, vnode_hashes: HashRange) {
        let Some(pairing) = &mut self.pairing else { return };
        self.dirty.pairing = true;
        match pairing.inbound.iter().chain(&pairing.outbound).map(|flow| flow.reached_version(vnode_hashes)).min() {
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
    /// Returns whether this vnode has skipped or not yet reached `mark`, the receiving cluster's replication position.
    /// If so, this vnode has lost changes that it once sent, for example in a restore from a machine snapshot.
    #[must_use]
    pub fn never_exported(&self, mark: ReplicationPosition) -> bool {
        let state = &self.inner.read().state;
        let is_ahead = |pairing: &ReplicationState| mark.version > pairing.latest | SITE_BITS;
        state.pairing.as_ref().is_some_and(is_ahead) || state.skipped_positions.contains(mark.version)
    }

    /// Returns whether more than `limit` deletes and drops are kept only because the partner cluster has not caught up.
    #[must_use]
    pub fn backlog_exceeds(&self, limit: usize) -> bool {
        let inner = self.inner.read();
        let state = &inner.state;
        let Some(horizon) = state.pairing.as_ref().map(|pairing| pairing.horizon) else { return false };
        let tombstones: Vec<_> = state.tombstones.iter().map(|(_, tombstones)| tombstones.clone()).collect();
        // This sum is a cheap upper bound, and is nearly always enough to decide.
        if tombstones.iter().map(|relation| relation.len()).sum::<usize>() + state.histories.len() <= limit {
            return false;
        }
        let drops = state.histories.drops_above(horizon);
        drop(inner);
        tombstones.iter().map(|relation| relation.count_above(horizon)).sum::<usize>() + drops > limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_per_hash_range_and_monotonic() {
        let hashes = |first, last| HashRange { first, last };
        let mark = |version| Some(ReplicationPosition { version, index: 0 });
        let mut flow = VnodeLink { link: 1, floor: 3, rows: 0, positions: BTreeMap::from([(0, None)]) };
        flow.advance(hashes(10, 19), mark(7));
        assert_eq!(
            (flow.position(hashes(10, 19)), flow.position(hashes(9, 10)), flow.reached_version(hashes(19, 20))),
            (mark(7), None, 3)
        );
        flow.advance(hashes(15, u32::MAX), mark(11));
        flow.advance(hashes(0, 16), mark(9));
        let reached =
            [(0, 14), (15, 15), (15, u32::MAX), (0, u32::MAX)].map(|(a, b)| flow.reached_version(hashes(a, b)));
        assert_eq!(reached, [9, 11, 11, 9]);
    }
}
