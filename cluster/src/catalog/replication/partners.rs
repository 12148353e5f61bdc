//! Maintains the records of [`model::replication::partner`], and creates replication links together with them.

use std::sync::Arc;

use model::catalog::CatalogChange;
use model::replication::partner::{ContentCheck, LinkStart, Ownership, Partner, PartnerChange, TableRole};
use model::replication::{Inbound, RemoteDatabase, ReplicationChange};
use model::{Catalog, DatabaseId, Result};

use super::{
    access, add_inbound_link, database_of_link, ensure_paired, lineage, link_ended_error, merge, ownership, users,
};

/// Applies a change to the record of a partner cluster.
pub(super) fn apply(catalog: &mut Catalog, change: &PartnerChange, stamp_ms: i64) -> Result<()> {
    match change {
        PartnerChange::Begin(start) => start_links(catalog, start)?,
        // Conflicts are reported by the dnode that proposed the change.
        PartnerChange::MergeSchema(link, changes) => drop(merge::apply(catalog, *link, changes, stamp_ms)?),
        PartnerChange::Seen(database, position) => {
            lineage::record_position(partner_mut(catalog, *database)?, *position)
        }
        PartnerChange::Transfer(database, transfers) => ownership::apply(catalog, *database, transfers)?,
        PartnerChange::SuspendSync(database, suspended) => {
            partner_mut(catalog, *database)?.sync_suspended = *suspended;
            if *suspended {
                ownership::raise_local_table_terms(catalog, *database);
            }
        }
        PartnerChange::Users(records, site) => records.iter().for_each(|one| users::merge_record(catalog, one, *site)),
        PartnerChange::ReverseReplica(name, reverse_name) => {
            drop(catalog.partners.reverse_replicas.insert(name.clone(), reverse_name.clone()))
        }
        PartnerChange::MergeAccess(theirs) => drop(access::merge(catalog, theirs)),
        PartnerChange::MergeSchemaWithAccess(link, step) => drop(access::merge_schema(catalog, *link, step, stamp_ms)?),
        PartnerChange::SinkLevel(cluster, level) => _ = catalog.sink_levels.insert(*cluster, *level),
        PartnerChange::LostRows(link) => linked_partner(catalog, *link)?.has_lost_rows = true,
        PartnerChange::Checked(link, check) => linked_partner(catalog, *link)?.check = check.clone(),
    }
    Ok(())
}

/// Returns, for modification, the record about the remote database with which `database` is or was replicated. Fails if
/// there is none.
pub(super) fn partner_mut(catalog: &mut Catalog, database: DatabaseId) -> Result<&mut Partner> {
    catalog.partners.databases.get_mut(&database).map(Arc::make_mut).ok_or_else(link_ended_error)
}

fn linked_partner(catalog: &mut Catalog, link: u64) -> Result<&mut Partner> {
    partner_mut(catalog, database_of_link(catalog, link).ok_or_else(link_ended_error)?)
}

/// Returns the record about `other`, the remote database with which `database` is replicated. Starts an empty record if
/// there was none, or if it was about another remote database.
fn ensure_partner(catalog: &mut Catalog, database: DatabaseId, other: RemoteDatabase) -> &mut Partner {
    let (has_taken, has_given, sync_suspended, seen, tables, has_lost_rows, check) = Default::default();
    let new = Arc::new(Partner {
        other,
        had_inbound: has_taken,
        had_outbound: has_given,
        sync_suspended,
        seen,
        tables,
        has_lost_rows,
        check,
    });
    let known = catalog.partners.databases.entry(database).or_insert_with(|| Arc::clone(&new));
    if known.other != other {
        *known = new;
    }
    Arc::make_mut(known)
}

fn start_links(catalog: &mut Catalog, start: &LinkStart) -> Result<()> {
    let LinkStart { database, other, restarts, own_loss, partner_loss, .. } = *start;
    let paired = ensure_paired(catalog, database, other)?;
    paired.outbound = start.outbound.clone().or(paired.outbound.take());

    // Both clusters may create the same links concurrently.
    let current_link = paired.inbound.as_ref().map(|inbound| inbound.link);
    let new_inbound = start.inbound.as_ref().filter(|(link, _)| Some(*link) != current_link);
    match (new_inbound, paired.inbound.as_mut().filter(|_| restarts)) {
        (Some((link, _)), Some(inbound)) => {
            // A cluster that has lost changes reuses their suids, so the old mappings are invalid.
            let mappings =
                if own_loss || partner_loss { Default::default() } else { std::mem::take(&mut inbound.mappings) };
            let replica = inbound.replica.clone();
            let stopped = inbound.stopped;
            *inbound = Inbound { link: *link, replica, stopped, mappings, ..Inbound::default() };
        }
        (Some((link, replica)), None) => add_inbound_link(catalog, database, other, *link, replica)?,
        (None, _) => {}
    }

    let partner = ensure_partner(catalog, database, other);
    if partner_loss {
        (partner.seen, partner.has_lost_rows) = (None, false);
    }
    if new_inbound.is_some() {
        partner.check = if start.needs_check { ContentCheck::Pending(None) } else { ContentCheck::Done };
    } else if start.outbound.is_some() && partner.check != ContentCheck::Done {
        // The rows that only this cluster has are replicated now, so the contents must be compared again.
        partner.check = ContentCheck::Pending(None);
    }

    for record in partner.tables.values_mut() {
        match record.role {
            // The copy may have rows that the original has lost.
            TableRole::Copy | TableRole::Stale(_) if partner_loss => {
                (record.role, record.inherited) = (TableRole::Unchecked, None)
            }
            // The initial copy does not replicate deletes.
            TableRole::Copy if new_inbound.is_some() => record.role = TableRole::Stale(0),
            _ => {}
        }
    }

    ownership::apply(catalog, database, &start.transfers)
}

/// Runs after every catalog change. Adds a [`Partner`] record for each replicated database that lacks one, as happens
/// when an older release created the link. Also removes the records of dropped objects.
pub(super) fn after_change(catalog: &mut Catalog, change: &CatalogChange) {
    let is_older_join =
        matches!(change, CatalogChange::Replication(change) if matches!(**change, ReplicationChange::MergeSchema(..)));
    for (id, paired) in catalog.replication.pairs.clone() {
        let takes = paired.inbound.is_some();
        let gives = paired.outbound.is_some();
        let is_current =
            |known: &Partner| known.other == paired.other && known.had_inbound >= takes && known.had_outbound >= gives;
        if catalog.partner(id).is_some_and(is_current) && !is_older_join {
            continue;
        }
        let copies = paired.inbound.iter().flat_map(|inbound| inbound.mappings.values()).filter(|twin| twin.copy);
        let copies: Vec<_> = copies.map(|twin| twin.local).filter(|suid| catalog.relation(*suid).is_some()).collect();
        let partner = ensure_partner(catalog, id, paired.other);
        (partner.had_inbound, partner.had_outbound) = (partner.had_inbound || takes, partner.had_outbound || gives);
        for suid in copies {
            partner.tables.entry(suid).or_insert(Ownership::new(paired.other.cluster, TableRole::Copy));
        }
    }
    if let CatalogChange::CreateRelation { database, .. } | CatalogChange::PutRelations { database, .. } = change
        && catalog.is_sync_suspended(*database)
    {
        ownership::raise_local_table_terms(catalog, *database);
    }
    let Catalog { partners, replication, databases, .. } = catalog;
    partners.reverse_replicas.retain(|replica, _| replication.replicas.contains_key(replica));
    partners.databases.retain(|id, _| databases.values().any(|database| database.id == *id));
    for (id, partner) in &mut partners.databases {
        if partner.sync_suspended && replication.pairs.get(id).is_none_or(|paired| paired.outbound.is_none()) {
            Arc::make_mut(partner).sync_suspended = false;
        }
        for suid in change.dropped_relations() {
            if partner.tables.contains_key(suid) {
                Arc::make_mut(partner).tables.remove(suid);
            }
        }
    }
}
