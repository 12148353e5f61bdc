//! Raises the cluster's initial database to three replicas once there are three dnodes. With a single replica, it would
//! prevent a dead dnode from being dropped. A later change of the replica count by a user is respected.

use model::DatabaseId;
use model::catalog::attributes::Attribute;
use model::catalog::{Catalog, CatalogChange, Database};
use model::options::DatabaseOptions;

use crate::catalog::FIRST_DATABASE;

const REPLICAS: u8 = 3;

/// The state that the mnode leader keeps to decide whether the initial database should get more replicas.
#[derive(Default)]
pub(super) struct InitialDatabase {
    /// Whether the initial database should get more replicas. True if it has one replica for lack of dnodes, rather
    /// than by a user's choice.
    ///
    /// This is derived from the catalog's list of newly joined dnodes. Each rebalance clears that list, so the result
    /// is kept here.
    needs_replicas: bool,
    was_rejected: bool,
}

impl InitialDatabase {
    /// Updates `needs_replicas` from the catalog.
    pub(super) fn update(&mut self, catalog: &Catalog) {
        let old = catalog.replica_hosts().filter(|dnode| !catalog.work.new_dnodes.contains(&dnode.id));
        self.needs_replicas =
            unreplicated_database(catalog).is_some() && (self.needs_replicas || old.count() < usize::from(REPLICAS));
    }

    /// Returns the change that adds replicas to the initial database, or to one that was created while dnodes
    /// were missing, if it is due and there are enough dnodes.
    pub(super) fn plan_replica_increase(&self, catalog: &Catalog) -> Option<CatalogChange> {
        let awaits =
            |database: &&Database| catalog.database_attribute(database.id, Attribute::AwaitsReplicas).is_some();
        let waiting =
            catalog.databases.values().map(AsRef::as_ref).filter(awaits).find(|database| database.options.replica == 1);
        let first = unreplicated_database(catalog).filter(|_| self.needs_replicas);
        let database = first.or(waiting.filter(|_| !self.was_rejected))?;
        let options = DatabaseOptions { replica: REPLICAS, ..database.options.clone() };
        let change = CatalogChange::AlterDatabase { database: database.id, options };
        (catalog.replica_hosts().count() >= usize::from(REPLICAS)).then_some(change)
    }

    /// Records that adding replicas to the initial database was rejected, so that it is not proposed again.
    pub(super) fn record_rejection(&mut self) {
        (self.needs_replicas, self.was_rejected) = (false, true);
    }
}

/// Returns the initial database if it has only one replica.
fn unreplicated_database(catalog: &Catalog) -> Option<&Database> {
    catalog
        .database_by_id(DatabaseId(1))
        .filter(|database| database.name == FIRST_DATABASE && database.options.replica == 1)
        .map(AsRef::as_ref)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(catalog: &mut Catalog, change: &CatalogChange) {
        *catalog = crate::catalog::apply(catalog, change, 0).expect("applies").0;
    }

    fn join(catalog: &mut Catalog, uuid: u128) {
        change(catalog, &CatalogChange::Join { endpoint: format!("d{uuid}:1"), support_vnodes: 8, uuid });
    }

    #[test]
    fn replicas_are_added_even_if_a_rebalance_cleared_the_new_dnodes() {
        let mut catalog = Catalog::default();
        let mut first = InitialDatabase::default();
        change(&mut catalog, &CatalogChange::Found { cluster_id: 1, endpoint: "d1:1".into(), support_vnodes: 8 });
        let options = DatabaseOptions { vgroups: 1, ..DatabaseOptions::default() };
        let name = FIRST_DATABASE.to_owned();
        change(&mut catalog, &CatalogChange::CreateDatabase { name, options, if_not_exists: false });
        join(&mut catalog, 2);
        first.update(&catalog);
        assert!(first.plan_replica_increase(&catalog).is_none(), "two dnodes are too few");

        // The rebalance for the second dnode was in flight when the third one joined.
        join(&mut catalog, 3);
        change(&mut catalog, &CatalogChange::Balance);
        first.update(&catalog);
        let mut grown = catalog.clone();
        change(&mut grown, &first.plan_replica_increase(&catalog).expect("there are three"));
        assert_eq!(grown.database(FIRST_DATABASE).expect("there").options.replica, 3);

        // A user goes back to one replica.
        first.update(&grown);
        first.update(&catalog);
        assert!(first.plan_replica_increase(&catalog).is_none(), "the user's choice is respected");
    }
}
