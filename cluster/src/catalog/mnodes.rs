//! Mnodes in different zones: whoever joins first gets one, so they move when there are better places.

use model::catalog::Defined;
use model::{Catalog, DnodeId, Result};

use super::dnodes;
use super::placement::in_zone_of;

/// An mnode that shares its zone, and a dnode where it would share it with fewer. `able` says who could vote now: all mnodes
/// must, since a move needs a majority of the old and the new. Of equals the one of `leader` stays.
pub(crate) fn better_place(
    catalog: &Catalog,
    leader: DnodeId,
    able: impl Fn(DnodeId) -> bool,
) -> Option<(DnodeId, DnodeId)> {
    let (work, all) = (&catalog.work, catalog.mnodes.keys().copied().collect::<Vec<_>>());
    let stays = |dnode: DnodeId| able(dnode) && work.draining(dnode).is_none();
    if !all.iter().all(|dnode| stays(*dnode)) {
        return None;
    }
    let from = *all.iter().max_by_key(|dnode| (in_zone_of(catalog, **dnode, &all), **dnode != leader))?;
    let others: Vec<DnodeId> = all.iter().copied().filter(|dnode| *dnode != from).collect();
    // A dnode without a zone may be about to say it. An arbitrator stands apart by its purpose.
    let places = catalog.dnodes.values().filter(|to| work.zones.contains_key(&to.id) || to.is_arbitrator());
    let free = places.filter(|to| stays(to.id) && !all.contains(&to.id) && !work.without_mnode.contains(&to.id));
    let (company, _, to) = free.map(|to| (in_zone_of(catalog, to.id, &others), to.is_arbitrator(), to.id)).min()?;
    (company < in_zone_of(catalog, from, &others)).then_some((from, to))
}

/// In one step, so that there are never fewer, and without exempting `from`.
pub(super) fn relocate(catalog: &mut Catalog, from: DnodeId, to: DnodeId, stamp_ms: i64) -> Result<Defined> {
    if catalog.mnodes.remove(&from).is_none() {
        return Ok(Defined::Existed);
    }
    dnodes::create_mnode(catalog, to, stamp_ms)
}
