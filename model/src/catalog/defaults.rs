//! The stored side of `defaults = 2`, which the code calls the safe defaults.
//!
//! A database keeps its value among its session settings. The cluster's own value, which decides about logins without
//! a password, is a mark among the privileges. Backups and WAL archives carry both without a format of their own.

use super::presets::{DatabasePresets, PresetChange, PresetOwner};
use super::{Catalog, CatalogChange};
use crate::access::{AccessChange, EVERYONE, Privileges};
use crate::options::{AWAITS_REPLICAS, DatabaseOptions};

/// The name of the setting.
pub const DEFAULTS: &str = "defaults";
/// Its value for the safe defaults.
pub const SAFE: &str = "2";
/// The database that every cluster has, because PostgreSQL clients expect it.
pub const FIRST_DATABASE: &str = "postgres";

/// Returns the value of the setting.
#[must_use]
pub const fn format_defaults(are_safe: bool) -> &'static str {
    if are_safe { SAFE } else { "1" }
}

/// Returns the changes that set the cluster's value, and then that of [`FIRST_DATABASE`].
#[must_use]
pub fn set_cluster_defaults(are_safe: bool) -> [CatalogChange; 2] {
    let mark = AccessChange::Privileges {
        grants: are_safe,
        privileges: Privileges::SAFE_DEFAULTS,
        object: None,
        condition: None,
        grantee: EVERYONE.to_owned(),
    };
    let owner = PresetOwner::Database(FIRST_DATABASE.to_owned());
    let preset = PresetChange::Set(owner, DEFAULTS.to_owned(), format_defaults(are_safe).to_owned());
    [CatalogChange::Access(vec![mark]), CatalogChange::Preset(preset)]
}

impl DatabasePresets {
    /// Returns whether the database has `defaults = 2`.
    #[must_use]
    pub fn has_safe_defaults(&self) -> bool {
        self.settings.get(DEFAULTS).is_some_and(|value| value == SAFE)
    }
}

impl DatabaseOptions {
    /// Returns the options of a new database that the statement does not choose, apart from its replicas.
    #[must_use]
    pub fn for_defaults(are_safe: bool) -> Self {
        match are_safe {
            true => Self { wal_level: 2, wal_fsync_period_ms: 0, keep_minutes: [36_500 * 1440; 3], ..Self::default() },
            false => Self::default(),
        }
    }

    /// Returns the options with three replicas if the cluster has the dnodes. If it has lost some, the database gets
    /// them later.
    #[must_use]
    pub fn with_replicas_for(self, catalog: &Catalog) -> Self {
        let is_degraded = catalog.databases.values().any(|other| other.options.replica >= 3);
        match catalog.replica_hosts().count() {
            3.. => Self { replica: 3, ..self },
            _ if is_degraded => Self { comment: Some(AWAITS_REPLICAS.to_owned()), ..self },
            _ => self,
        }
    }
}

impl Catalog {
    /// Returns whether the cluster has `defaults = 2`.
    #[must_use]
    pub fn has_safe_defaults(&self) -> bool {
        self.access.roles.get(EVERYONE).is_some_and(|everyone| everyone.everywhere.overlaps(Privileges::SAFE_DEFAULTS))
    }

    /// Returns whether a database has `defaults = 2`. For one that does not exist, [`FIRST_DATABASE`] decides.
    #[must_use]
    pub fn database_has_safe_defaults(&self, name: &str) -> bool {
        let database = self.database(name).or_else(|| self.database(FIRST_DATABASE));
        database
            .and_then(|database| self.presets.databases.get(&database.id))
            .is_some_and(DatabasePresets::has_safe_defaults)
    }
}
