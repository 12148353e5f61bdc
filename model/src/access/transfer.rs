//! The forms in which owners and grants reach backups, standbys and the partner of a pair.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Access, Acl, DatabaseAccess, Grant, Object, RoleAccess};
use crate::id::{DatabaseId, Suid};
use crate::replication::partner::{SchemaChanges, UserRecord};
use crate::shared_map::SharedMap;

/// The part of [`Access`] that belongs to no database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterAccess {
    /// See [`Access::enforced`].
    pub enforced: bool,
    /// See [`Access::roles`].
    pub roles: SharedMap<String, RoleAccess>,
}

/// The privileges that a backup or an archive segment stores with a database.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SavedAccess {
    /// The rights on the cluster.
    pub cluster: ClusterAccess,
    /// The owners and grants in the database.
    pub database: Arc<DatabaseAccess>,
}

/// Identifies the grant of one grantee on an object, or with `None` the owner of the object.
pub type AclKey = (Object, Option<String>);

/// The times at which privileges last changed, in milliseconds since the epoch. Revoked grants keep theirs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessTimes {
    /// The time as of which a standby has its source's [`ClusterAccess`].
    pub standby_ms: i64,
    /// The time of [`Access::enforced`].
    pub enforced_ms: i64,
    /// The time of each user's memberships and grants on `*.*`.
    pub roles: SharedMap<String, i64>,
    /// The time of each owner and grant.
    pub databases: BTreeMap<DatabaseId, SharedMap<AclKey, i64>>,
}

/// One part of an access control list. Between two clusters, the last change of each part wins.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AclEntry {
    /// The owner.
    Owner(String),
    /// The privileges of a grantee, which are empty after a REVOKE.
    Grant(String, Grant),
}

/// The cluster-wide rights of one user, as a replication source sends them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatedRole {
    /// The rights.
    pub access: RoleAccess,
    /// The time of their last change.
    pub time_ms: i64,
    /// The time at which a user of this name was last dropped, or 0.
    pub dropped_ms: i64,
}

/// The users and privileges of a replication source, from one version of its catalog and with its ids.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SourceAccess {
    /// The id of the source cluster.
    pub cluster: u64,
    /// The present and dropped users.
    pub users: Vec<UserRecord>,
    /// The time and the value of [`Access::enforced`].
    pub enforced: (i64, bool),
    /// The cluster-wide rights, by user.
    pub roles: BTreeMap<String, DatedRole>,
    /// The owners and grants with their times, by the id of their database's replication link.
    pub links: BTreeMap<u64, Vec<(Object, AclEntry, i64)>>,
}

/// Schema changes from a replication source, with the privileges that must take effect at the same moment.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SchemaWithAccess {
    /// The schema changes.
    pub changes: SchemaChanges,
    /// The names of the arriving views whose owner at the source may not read everything.
    pub restricted_views: BTreeSet<String>,
    /// The local lists of the views that the arriving ones replace, by name.
    pub replaced_views: BTreeMap<String, Acl>,
    /// The source's privileges. Empty unless users are replicated.
    pub access: SourceAccess,
}

impl Access {
    /// Returns the privileges to save to an object store together with a database.
    #[must_use]
    pub fn for_backup(&self, database: DatabaseId) -> SavedAccess {
        let cluster = ClusterAccess { enforced: self.enforced, roles: self.roles.clone() };
        SavedAccess { cluster, database: self.databases.get(&database).cloned().unwrap_or_default() }
    }
}

impl ClusterAccess {
    /// Returns the users whose default access was ended individually.
    pub fn restricted_users(&self) -> impl Iterator<Item = &String> {
        self.roles.iter().filter(|(_, role)| role.restricted).map(|(name, _)| name)
    }

    /// Ends the default access of these users.
    pub fn restrict<'a>(&mut self, users: impl IntoIterator<Item = &'a String>) {
        for name in users {
            self.roles.entry(name.clone()).or_default().restricted = true;
        }
    }
}

impl Object {
    /// Returns the same object under other relation ids, or `None` if `translate` does not know its id.
    #[must_use]
    pub fn translate(&self, translate: impl FnOnce(Suid) -> Option<Suid>) -> Option<Self> {
        let mut object = self.clone();
        match &mut object {
            Self::Relation(suid)
            | Self::Sequence(suid, _)
            | Self::Schema(Some(suid))
            | Self::Defaults { schema: Some(Some(suid)), .. } => *suid = translate(*suid)?,
            Self::Database | Self::Contents | Self::Schema(None) | Self::Defaults { .. } => {}
        }
        Some(object)
    }
}
