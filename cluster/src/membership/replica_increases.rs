//! Gives three replicas to the databases that have one only for lack of dnodes, once there are enough.

use std::collections::BTreeMap;
use std::time::Duration;

use model::DatabaseId;
use model::catalog::attributes::Attribute;
use model::catalog::{Catalog, CatalogChange};
use model::options::DatabaseOptions;
use tokio::time::Instant;

/// The delay before an increase that was rejected is proposed again.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// The state that the mnode leader keeps about the databases with [`Attribute::AwaitsReplicas`].
#[derive(Default)]
pub(super) struct ReplicaIncreases {
    rejected_at: BTreeMap<DatabaseId, Instant>,
}

impl ReplicaIncreases {
    /// Returns the changes that are due.
    pub(super) fn plan(&self, catalog: &Catalog) -> Vec<CatalogChange> {
        let (replica, false) = catalog.choose_replicas() else { return Vec::new() };
        let due = catalog.databases.values().filter(|database| {
            database.options.replica == 1
                && catalog.database_attribute(database.id, Attribute::AwaitsReplicas).is_some()
                && self.rejected_at.get(&database.id).is_none_or(|at| at.elapsed() >= RETRY_DELAY)
        });
        due.map(|database| {
            let options = DatabaseOptions { replica, ..database.options.clone() };
            CatalogChange::AlterDatabase { database: database.id, options }
        })
        .collect()
    }

    pub(super) fn record_rejection(&mut self, database: DatabaseId) {
        self.rejected_at.insert(database, Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use model::{DnodeId, feature_level};

    use super::*;

    #[test]
    fn first_database_of_an_earlier_release_still_gets_its_replicas() {
        let raise = |level| CatalogChange::RaiseLevel { level, known_by: [DnodeId(1)].into() };
        let create = |name: &str| CatalogChange::CreateDatabase {
            name: name.to_owned(),
            options: DatabaseOptions { vgroups: 1, ..DatabaseOptions::default() },
            if_not_exists: false,
        };
        let join = |uuid| CatalogChange::Join { endpoint: format!("d{uuid}:1"), support_vnodes: 8, uuid };
        let mut catalog = Catalog::default();
        for change in [
            CatalogChange::Found { cluster_id: 1, endpoint: "d1:1".into(), support_vnodes: 8 },
            raise(feature_level::RELEASE_1_2),
            create("postgres"),
            create("unchanged"),
            raise(feature_level::RELEASE_2_0),
            join(2),
            join(3),
        ] {
            assert_eq!(ReplicaIncreases::default().plan(&catalog), []);
            catalog = crate::catalog::apply(&catalog, &change, 0).expect("applies").0;
        }
        let options = DatabaseOptions { replica: 3, ..catalog.databases["postgres"].options.clone() };
        let increase = CatalogChange::AlterDatabase { database: DatabaseId(1), options };
        assert_eq!(ReplicaIncreases::default().plan(&catalog), [increase]);
    }
}
