//! Maintains the records of [`model::partner`], and creates replication links together with them.

use std::sync::Arc;

use model::catalog::CatalogChange;
use model::partner::{Beginning, ContentCheck, Ownership, Partner, PartnerChange, Role};
use model::replication::{Inbound, Other, ReplicationChange};
use model::{Catalog, DatabaseId, Result};

use super::{ended, lineage, link_in, linked, merge, ownership, pair, users};

/// Applies a change to the record of a partner cluster.
pub(super) fn apply(catalog: &mut Catalog, change: &PartnerChange, stamp_ms: i64) -> Result<()> {
    match change {
        PartnerChange::Begin(beginning) => begin(catalog, beginning)?,
        // Conflicts are reported by the dnode that proposed the change.
        PartnerChange::Join(link, changes) => drop(merge::apply(catalog, *link, changes, stamp_ms)?),
        PartnerChange::Seen(database, position) => lineage::see(partner_mut(catalog, *database)?, *position),
        PartnerChange::Transfer(database, transfers) => ownership::apply(catalog, *database, transfers)?,
        PartnerChange::SuspendSync(database, suspended) => {
            partner_mut(catalog, *database)?.sync_suspended = *suspended;
            if *suspended {
                ownership::outrank_namesakes(catalog, *database);
            }
        }
        PartnerChange::Users(records, site) => records.iter().for_each(|one| users::take_record(catalog, one, *site)),
        PartnerChange::Opposite(own, theirs) => drop(catalog.partners.opposites.insert(own.clone(), theirs.clone())),
        PartnerChange::LostRows(link) => linked_partner(catalog, *link)?.has_lost_rows = true,
        PartnerChange::Checked(link, check) => linked_partner(catalog, *link)?.check = check.clone(),
    }
    Ok(())
}

/// Returns the partner record of a database for modification, or an error if it has none.
pub(super) fn partner_mut(catalog: &mut Catalog, database: DatabaseId) -> Result<&mut Partner> {
    catalog.partners.databases.get_mut(&database).map(Arc::make_mut).ok_or_else(ended)
}

fn linked_partner(catalog: &mut Catalog, link: u64) -> Result<&mut Partner> {
    partner_mut(catalog, linked(catalog, link).ok_or_else(ended)?)
}

/// Returns the partner record of a database. Creates an empty record if the database had no partner, or a different
/// one.
fn remember(catalog: &mut Catalog, database: DatabaseId, other: Other) -> &mut Partner {
    let (has_taken, has_given, sync_suspended, seen, tables, has_lost_rows, check) = Default::default();
    let new = Arc::new(Partner { other, has_taken, has_given, sync_suspended, seen, tables, has_lost_rows, check });
    let known = catalog.partners.databases.entry(database).or_insert_with(|| Arc::clone(&new));
    if known.other != other {
        *known = new;
    }
    Arc::make_mut(known)
}

fn begin(catalog: &mut Catalog, beginning: &Beginning) -> Result<()> {
    let Beginning { database, other, restarts, own_loss, partner_loss, .. } = *beginning;
    let paired = pair(catalog, database, other)?;
    paired.outbound = beginning.outbound.clone().or(paired.outbound.take());
    // Both clusters may create the same links concurrently.
    let known = paired.inbound.as_ref().map(|inbound| inbound.link);
    let new = beginning.inbound.as_ref().filter(|(link, _)| Some(*link) != known);
    match (new, paired.inbound.as_mut().filter(|_| restarts)) {
        (Some((link, _)), Some(inbound)) => {
            // A cluster that has lost changes reuses their suids, so the old mappings are invalid.
            let twins = if own_loss || partner_loss { Default::default() } else { std::mem::take(&mut inbound.twins) };
            let (replica, stopped) = (inbound.replica.clone(), inbound.stopped);
            *inbound = Inbound { link: *link, replica, stopped, twins, ..Inbound::default() };
        }
        (Some((link, replica)), None) => link_in(catalog, database, other, *link, replica)?,
        (None, _) => {}
    }
    let partner = remember(catalog, database, other);
    if partner_loss {
        (partner.seen, partner.has_lost_rows) = (None, false);
    }
    if new.is_some() {
        partner.check = if beginning.needs_check { ContentCheck::Pending(None) } else { ContentCheck::Done };
    } else if beginning.outbound.is_some() && partner.check != ContentCheck::Done {
        // The rows that only this cluster has are replicated now, so the contents must be compared again.
        partner.check = ContentCheck::Pending(None);
    }
    for record in partner.tables.values_mut() {
        match record.role {
            // The copy may have rows that the original has lost.
            Role::Copy | Role::Stale(_) if partner_loss => (record.role, record.inherited) = (Role::Unchecked, None),
            // The initial copy does not replicate deletes.
            Role::Copy if new.is_some() => record.role = Role::Stale(0),
            _ => {}
        }
    }
    ownership::apply(catalog, database, &beginning.transfers)
}

/// Keeps the partner records consistent with the replication links, including links that an older version created.
pub(super) fn follow(catalog: &mut Catalog, change: &CatalogChange) {
    let is_older_join =
        matches!(change, CatalogChange::Replication(change) if matches!(**change, ReplicationChange::Join(..)));
    for (id, paired) in catalog.replication.pairs.clone() {
        let (takes, gives) = (paired.inbound.is_some(), paired.outbound.is_some());
        let is_current =
            |known: &Partner| known.other == paired.other && known.has_taken >= takes && known.has_given >= gives;
        if catalog.partner(id).is_some_and(is_current) && !is_older_join {
            continue;
        }
        let copies = paired.inbound.iter().flat_map(|inbound| inbound.twins.values()).filter(|twin| twin.copy);
        let copies: Vec<_> = copies.map(|twin| twin.own).filter(|own| catalog.relation(*own).is_some()).collect();
        let partner = remember(catalog, id, paired.other);
        (partner.has_taken, partner.has_given) = (partner.has_taken || takes, partner.has_given || gives);
        for suid in copies {
            partner.tables.entry(suid).or_insert(Ownership::new(paired.other.cluster, Role::Copy));
        }
    }
    if let CatalogChange::CreateRelation { database, .. } = change
        && catalog.is_sync_suspended(*database)
    {
        ownership::outrank_namesakes(catalog, *database);
    }
    let Catalog { partners, replication, databases, .. } = catalog;
    partners.opposites.retain(|replica, _| replication.replicas.contains_key(replica));
    partners.databases.retain(|id, _| databases.values().any(|database| database.id == *id));
    for (id, partner) in &mut partners.databases {
        if partner.sync_suspended && replication.pairs.get(id).is_none_or(|paired| paired.outbound.is_none()) {
            Arc::make_mut(partner).sync_suspended = false;
        }
        if let CatalogChange::DropRelation { suid } = change
            && partner.tables.contains_key(suid)
        {
            Arc::make_mut(partner).tables.remove(suid);
        }
    }
}
