//! The databases and replicas that a cluster has without being asked.

use super::Catalog;
use super::attributes::Attribute;
use crate::DatabaseId;

/// The database that every cluster has, because PostgreSQL clients expect it.
pub const FIRST_DATABASE: &str = "postgres";

impl Catalog {
    /// Returns the replicas of a new database whose statement does not choose them, and whether it must get
    /// [`Attribute::AwaitsReplicas`] because there are too few dnodes.
    #[must_use]
    pub fn choose_replicas(&self) -> (u8, bool) {
        if self.replica_hosts().count() >= 3 { (3, false) } else { (1, true) }
    }

    /// Gives [`Attribute::AwaitsReplicas`] to the database that the cluster was created with, if that has one replica.
    pub fn await_replicas_for_first_database(&mut self) {
        let id = DatabaseId(1);
        if self.database(FIRST_DATABASE).is_some_and(|first| first.id == id && first.options.replica == 1) {
            let settings = &mut self.presets.databases.entry(id).or_default().settings;
            settings.insert(Attribute::AwaitsReplicas.key().to_owned(), "1".to_owned());
        }
    }
}
