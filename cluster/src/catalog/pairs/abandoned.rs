//! Links for which this cluster has stopped keeping deletes. Such a link stays in the catalog, so that both clusters show why it is
//! interrupted and copies of plain tables stay read-only, but the vnodes end it.

use model::{Catalog, Result, error};

use super::linked;

/// Refuses to use a link that was abandoned.
pub(crate) fn check(catalog: &Catalog, link: u64) -> Result<()> {
    if !catalog.abandoned_links.contains(&link) {
        return Ok(());
    }
    Err(error!(
        ObjectNotInPrerequisiteState,
        "the link was abandoned: more than replica_deletes_max deletes were kept for it while it made no progress"
    )
    .with_hint("Remove the database from the replica, add it again, and run marigraph replica verify --repair"))
}

/// Forgets the abandoned links that were removed.
pub(in crate::catalog) fn follow(catalog: &mut Catalog) {
    let mut links = std::mem::take(&mut catalog.abandoned_links);
    links.retain(|link| linked(catalog, *link).is_some());
    catalog.abandoned_links = links;
}
