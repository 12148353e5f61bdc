//! Tracks abandoned replication links, for which this cluster has stopped retaining deletes.
//!
//! The vnodes end such a link, but it stays in the catalog. That way both clusters show why it is interrupted, and
//! copies of plain tables remain read-only.

use model::{Catalog, Result, error};

use super::database_of_link;

/// Fails if the replication link was abandoned, that is, given up because it stalled with too many deletes waiting to
/// be sent.
pub(crate) fn check(catalog: &Catalog, link: u64) -> Result<()> {
    if !catalog.abandoned_links.contains(&link) {
        return Ok(());
    }
    Err(error!(
        ObjectNotInPrerequisiteState,
        "the replication link was abandoned: it made no progress and more than replica_deletes_max deletes \
             were pending"
    )
    .with_hint("Remove the database from the replica, add it again, and run marigraph replica verify --repair"))
}

/// Removes the replication links that no longer exist from the catalog's list of abandoned (permanently stalled) links.
pub(in crate::catalog) fn prune(catalog: &mut Catalog) {
    let mut links = std::mem::take(&mut catalog.abandoned_links);
    links.retain(|link| database_of_link(catalog, *link).is_some());
    catalog.abandoned_links = links;
}
