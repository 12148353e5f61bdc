//! The databases and replicas that a cluster has without being asked.

use super::Catalog;

/// The database that every cluster has, because PostgreSQL clients expect it.
pub const FIRST_DATABASE: &str = "postgres";

impl Catalog {
    /// Returns the replicas of a new database whose statement does not choose them, and whether it must get
    /// [`Attribute::AwaitsReplicas`](super::attributes::Attribute::AwaitsReplicas) because dnodes were lost.
    #[must_use]
    pub fn choose_replicas(&self) -> (u8, bool) {
        match self.replica_hosts().count() {
            3.. => (3, false),
            _ => (1, self.databases.values().any(|other| other.options.replica >= 3)),
        }
    }
}
