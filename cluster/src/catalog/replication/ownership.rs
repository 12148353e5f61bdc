//! Decides which cluster may write a plain table. Each cluster has its own ownership record for the table, and adopts
//! the partner's record if that has a higher term.
//!
//! ```text
//! Original --transfers ownership--> Copy         Copy --receives ownership--> Offered --has all rows--> Original
//! Original --is overruled--> Unchecked --would lose no rows--> Stale --rows are replaced--> Copy
//!                            Unchecked --has local changes--> Diverged --is emptied--> Stale
//! ```
//!
//! A forced takeover makes a table the original in a new term, whatever its role. So does the first write after its
//! replica was removed.

use std::sync::Arc;

use model::replication::partner::{Ownership, OwnershipTransfer, TableRole};
use model::{Catalog, DatabaseId, Result, Suid, fail};

use super::partners::partner_mut;

/// Updates the records of which cluster may write each plain table. Afterwards, only the tables that are read-only
/// copies here accept replicated rows.
pub(super) fn apply(catalog: &mut Catalog, database: DatabaseId, transfers: &[OwnershipTransfer]) -> Result<()> {
    for OwnershipTransfer { suid, from, to } in transfers {
        let Some(name) = catalog.relation(*suid).map(|(_, relation)| relation.name.clone()) else { continue };
        if ![from, to].contains(&&catalog.ownership(database, *suid)) {
            fail!(
                SerializationFailure,
                "cannot change which cluster writes plain table \"{name}\": another operation changed that first"
            );
        }
        partner_mut(catalog, database)?.tables.insert(*suid, *to);
    }
    let (Some(partner), Some(paired)) =
        (catalog.partners.databases.get(&database), catalog.replication.pairs.get_mut(&database))
    else {
        return Ok(());
    };
    for twin in Arc::make_mut(paired).inbound.iter_mut().flat_map(|inbound| inbound.mappings.values_mut()) {
        let was_copy = twin.copy;
        twin.copy = partner.tables.get(&twin.local).is_some_and(Ownership::accepts_partner_rows);
        // Merge the definition again, because a copy takes the properties of its original.
        if twin.copy && !was_copy && catalog.level >= model::feature_level::TABLE_PROPERTIES {
            twin.version = 0;
        }
    }
    Ok(())
}

/// Strengthens this cluster's ownership of the plain tables that it created, after TAKE OVER FORCE.
///
/// Each plain table without an ownership record gets one with term 1. The higher term wins a conflict. So this cluster
/// remains the writer if the lost cluster returns with a table of the same name.
pub(super) fn raise_local_table_terms(catalog: &mut Catalog, database: DatabaseId) {
    let relations = catalog.database_by_id(database).into_iter().flat_map(|database| database.relations.values());
    let plain: Vec<Suid> =
        relations.filter(|relation| !relation.is_time_series()).map(|relation| relation.suid).collect();
    let first = Ownership { term: 1, ..Ownership::new(catalog.cluster_id, TableRole::Original) };
    let Ok(partner) = partner_mut(catalog, database) else { return };
    for suid in plain {
        partner.tables.entry(suid).or_insert(first);
    }
}

/// Decides which cluster may write a plain table, and returns the new local ownership record.
///
/// `local` is the local record, and `remote` is the source cluster's. Each has a term, a counter that grows when the
/// table changes owner. The higher term wins. If both clusters write the table and the terms are equal, the source wins
/// only if `yields` is true.
pub(super) fn reconcile(cluster: u64, local: Ownership, remote: Ownership, yields: bool) -> Ownership {
    if local.writer == remote.writer {
        let dispute = match (local.role, remote.role) {
            (TableRole::Original, TableRole::Diverged) => Some(TableRole::Diverged),
            // The source still claims the table until it has compared its rows.
            (TableRole::Original, TableRole::Unchecked) => Some(TableRole::Original),
            _ => None,
        };
        let inherited = if remote.term > local.term { remote.inherited } else { local.inherited };
        return Ownership { term: local.term.max(remote.term), inherited, dispute, ..local };
    }
    let both_write = local.role == TableRole::Original && remote.role == TableRole::Original;
    let wins_a_tie = if both_write { yields } else { remote.writer > local.writer };
    if (remote.term, wins_a_tie) <= (local.term, false) {
        return Ownership { dispute: both_write.then_some(TableRole::Original), ..local };
    }
    let role = match local.role {
        _ if remote.writer == cluster => TableRole::Offered,
        TableRole::Original => TableRole::Unchecked,
        _ => TableRole::Stale(0),
    };
    Ownership { role, dispute: None, ..remote }
}

/// Returns whether a plain table is in conflict: this cluster writes it, but the partner cluster keeps its own version
/// and discards those writes.
pub(crate) fn is_disputed(catalog: &Catalog, database: DatabaseId, suid: Suid) -> bool {
    // Only an inbound link keeps the records up to date.
    catalog.inbound(database).is_some() && catalog.ownership(database, suid).dispute.is_some()
}

/// Returns the ownership record for a table that this cluster takes over by force. `checksum` is the checksum of its
/// rows.
pub(crate) fn claim(cluster: u64, local: Ownership, checksum: u64) -> Ownership {
    // By keeping a diverged table, the operator has chosen to ignore the other cluster's deletes.
    let inherited = (local.role != TableRole::Diverged).then_some(checksum);
    Ownership {
        term: local.term + 1,
        writer: cluster,
        inherited,
        role: TableRole::Original,
        dispute: Some(TableRole::Original),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets clusters 1 and 2 read each other's record at the same moment, until neither changes.
    fn exchange(mut records: [Ownership; 2]) -> [Ownership; 2] {
        for _ in 0..4 {
            let [one, two] = records;
            records = [reconcile(1, one, two, false), reconcile(2, two, one, true)];
        }
        records
    }

    #[test]
    fn any_two_records_converge_to_one_writer() {
        let records = |cluster: u64| {
            let roles = [
                (cluster, TableRole::Original),
                (cluster, TableRole::Offered),
                (3 - cluster, TableRole::Copy),
                (3 - cluster, TableRole::Diverged),
            ];
            roles
                .into_iter()
                .flat_map(|(writer, role)| (0..2).map(move |term| Ownership { term, ..Ownership::new(writer, role) }))
        };
        for before in records(1).flat_map(|one| records(2).map(move |two| [one, two])) {
            let after = exchange(before);
            assert_eq!((after[0].writer, after[0].term), (after[1].writer, after[1].term), "{before:?}");
            for ((cluster, before), after) in [1, 2].into_iter().zip(before).zip(after) {
                assert_eq!(
                    matches!(after.role, TableRole::Original | TableRole::Offered),
                    after.writer == cluster,
                    "{before:?}"
                );
                let is_overruled = before.role == TableRole::Original && after.writer != cluster;
                assert!(!is_overruled || after.role == TableRole::Unchecked, "its rows are compared first: {before:?}");
            }
        }
    }
}
