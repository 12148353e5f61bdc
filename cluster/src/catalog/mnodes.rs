//! Spreads mnodes over zones. The first dnodes to join become mnodes, so an mnode moves when a dnode in a better zone
//! appears.

use model::catalog::CatalogOutcome;
use model::{Catalog, DnodeId, Result};

use super::dnodes;
use super::placement::count_in_zone;

/// Finds an mnode move that spreads the mnodes better over zones, and returns its dnodes as `(from, to)`.
///
/// `can_vote` reports whether a dnode can vote now. Nothing moves unless all mnodes can, because a move needs a quorum
/// of both the old and the new members. Among equally good choices, the mnode on `leader` is not the one to move.
pub(crate) fn find_mnode_move(
    catalog: &Catalog,
    leader: DnodeId,
    can_vote: impl Fn(DnodeId) -> bool,
) -> Option<(DnodeId, DnodeId)> {
    let work = &catalog.work;
    let mnodes = catalog.mnodes.keys().copied().collect::<Vec<_>>();
    let stays = |dnode: DnodeId| can_vote(dnode) && work.drain_transaction(dnode).is_none();
    if !mnodes.iter().all(|dnode| stays(*dnode)) {
        return None;
    }

    let from = *mnodes.iter().max_by_key(|dnode| (count_in_zone(catalog, **dnode, &mnodes), **dnode != leader))?;
    let others: Vec<DnodeId> = mnodes.iter().copied().filter(|dnode| *dnode != from).collect();
    // Skip dnodes without a zone, which may be about to report one. An arbitrator is assumed to be in a separate zone.
    let places = catalog.dnodes.values().filter(|to| work.zones.contains_key(&to.id) || to.is_arbitrator());
    let free = places.filter(|to| stays(to.id) && !mnodes.contains(&to.id) && !work.without_mnode.contains(&to.id));
    let (zone_peers, _, to) =
        free.map(|to| (count_in_zone(catalog, to.id, &others), to.is_arbitrator(), to.id)).min()?;
    (zone_peers < count_in_zone(catalog, from, &others)).then_some((from, to))
}

/// Moves an mnode in one step, so that the number of mnodes never drops. Unlike DROP MNODE, this does not exclude
/// `from` from getting an mnode again.
pub(super) fn relocate(catalog: &mut Catalog, from: DnodeId, to: DnodeId, stamp_ms: i64) -> Result<CatalogOutcome> {
    if catalog.mnodes.remove(&from).is_none() {
        return Ok(CatalogOutcome::Existed);
    }
    dnodes::create_mnode(catalog, to, stamp_ms)
}
