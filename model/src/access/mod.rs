//! Owners, roles and grants. The catalog stores them in [`Access`], an [`AccessChange`] changes them, and a
//! [`Principal`] answers what one user may do.

mod change;
pub mod condition;
mod conversion;
mod initial;
mod lifecycle;
mod principal;
mod privileges;
pub mod transfer;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::catalog::{Catalog, Database};
use crate::id::{ColumnId, DatabaseId, Suid};
use crate::shared_map::SharedMap;
pub use change::AccessChange;
pub use condition::{TagCondition, TagTest};
pub use lifecycle::list_affected_keys;
pub use principal::{Permission, Principal};
pub use privileges::Privileges;

/// The superuser that every cluster has.
pub const ROOT: &str = "root";
/// The grantee that stands for all users. No user has an empty name.
pub const EVERYONE: &str = "";
/// The built-in role that may read all tables, views and sequences.
pub const READ_ALL_DATA: &str = "pg_read_all_data";
/// The built-in role that may insert, update and delete everywhere.
pub const WRITE_ALL_DATA: &str = "pg_write_all_data";
/// The built-in role that sees other users' statements and the URLs of object stores.
pub const MONITOR: &str = "pg_monitor";
/// The built-in role that may cancel the statements and sessions of other users, except superusers.
pub const SIGNAL_BACKEND: &str = "pg_signal_backend";
/// The built-in role that may make and list backups.
pub const BACKUP: &str = "marigraph_backup";
/// The built-in role under which another cluster may replicate from this one.
pub const REPLICATION: &str = "marigraph_replication";
/// The roles that exist without a user record.
pub const BUILT_IN_ROLES: [&str; 6] = [READ_ALL_DATA, WRITE_ALL_DATA, MONITOR, SIGNAL_BACKEND, BACKUP, REPLICATION];

/// The owners, memberships and grants of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Access {
    /// Whether default access has ended for all users. It is false only before the conversion to 2.0.
    pub enforced: bool,
    /// The cluster-wide rights of users, and of [`EVERYONE`]. Those with only the defaults have no entry.
    pub roles: SharedMap<String, RoleAccess>,
    /// The owners and grants in each database that has any.
    pub databases: BTreeMap<DatabaseId, Arc<DatabaseAccess>>,
}

/// The cluster-wide rights of one user or role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleAccess {
    /// Whether the user's default access has ended.
    pub restricted: bool,
    /// The roles of which the user is a direct member.
    pub member_of: BTreeSet<String>,
    /// The privileges granted `ON *.*`.
    pub everywhere: Privileges,
}

/// The owners and grants of the objects of one database.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DatabaseAccess {
    /// The access control lists that are not empty.
    pub acls: SharedMap<Object, Acl>,
}

/// Something in a database on which privileges can be granted. New variants go at the end.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Object {
    /// The database itself, as in `ON DATABASE d`.
    Database,
    /// All present and future contents of the database, as in `ON d.*`.
    Contents,
    /// A schema, by the id of its record. `None` is `public`.
    Schema(Option<Suid>),
    /// A table or view. For the record of a standalone sequence, only the owner is kept here.
    Relation(Suid),
    /// A sequence, by the key of its counter. It has the owner of that relation.
    Sequence(Suid, ColumnId),
    /// The grants that new objects start with (ALTER DEFAULT PRIVILEGES).
    Defaults {
        /// The user whose new objects get the grants.
        creator: String,
        /// The schema as in [`Object::Schema`], or `None` for all schemas.
        schema: Option<Option<Suid>>,
        /// Whether the grants are for sequences, rather than for tables and views.
        sequences: bool,
    },
}

/// The access control list of one object.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Acl {
    /// The owner. `None` means the owner of the database, or `root` for the database itself.
    pub owner: Option<String>,
    /// The grants, by grantee.
    pub grants: SharedMap<String, Grant>,
}

/// The privileges of one grantee on one object.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Grant {
    /// The privileges on the whole object.
    pub privileges: Privileges,
    /// The privileges on the child tables whose tags satisfy a condition.
    pub conditional: Vec<(TagCondition, Privileges)>,
}

impl Object {
    /// Returns the object for a schema of `database`, if that exists.
    #[must_use]
    pub fn schema(database: &Database, name: &str) -> Option<Self> {
        database.has_schema(name).then(|| Self::Schema(database.schema(name).map(|record| record.suid)))
    }

    /// Returns the object whose list names the owner of this one.
    fn owned_with(&self) -> Self {
        match self {
            Self::Sequence(suid, _) => Self::Relation(*suid),
            other => other.clone(),
        }
    }
}

impl Access {
    /// Returns the access control list of an object, unless it is empty.
    #[must_use]
    pub fn acl(&self, database: DatabaseId, object: &Object) -> Option<&Acl> {
        self.databases.get(&database)?.acls.get(object)
    }

    /// Returns the access control list of an object for modification.
    pub fn acl_mut(&mut self, database: DatabaseId, object: Object) -> &mut Acl {
        Arc::make_mut(self.databases.entry(database).or_default()).acls.entry(object).or_default()
    }

    /// Returns the cluster-wide rights of a user for modification.
    pub fn role_mut(&mut self, name: &str) -> &mut RoleAccess {
        self.roles.entry(name.to_owned()).or_default()
    }

    /// Returns the owner of an object.
    #[must_use]
    pub fn owner(&self, database: DatabaseId, object: &Object) -> &str {
        let stored = |object: &Object| self.acl(database, object)?.owner.as_deref();
        stored(&object.owned_with()).or_else(|| stored(&Object::Database)).unwrap_or(ROOT)
    }
}

impl Catalog {
    /// Returns whether `name` is a user, a role or a built-in role.
    #[must_use]
    pub fn has_role(&self, name: &str) -> bool {
        self.users.contains_key(name) || BUILT_IN_ROLES.contains(&name)
    }

    /// Returns whether a user or role of `old` no longer exists.
    #[must_use]
    pub fn has_lost_users_of(&self, old: &Self) -> bool {
        old.users.differences_by(&self.users, |_, _| true).iter().any(|change| change.new.is_none())
    }
}
