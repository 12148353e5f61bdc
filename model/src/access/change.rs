//! GRANT, REVOKE and changes of owners, as pure functions on the catalog. The session checks who may make them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Access, BUILT_IN_ROLES, EVERYONE, Grant, MONITOR, Object, Privileges, SIGNAL_BACKEND, TagCondition};
use crate::catalog::Catalog;
use crate::id::DatabaseId;
use crate::shared_map::SharedMap;
use crate::{Result, fail};

/// The most pairs of an object and a grantee in a cluster.
const GRANTS_MAX: usize = 100_000;
/// The most conditions for one grantee on one table.
const CONDITIONS_MAX: usize = 64;
/// The longest chain of memberships.
const ROLE_DEPTH_MAX: usize = 16;

/// One change of [`Access`]. New variants go at the end.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AccessChange {
    /// GRANT or REVOKE of privileges. Either ends the grantee's default access.
    Privileges {
        /// Whether this is a GRANT.
        grants: bool,
        /// The privileges.
        privileges: Privileges,
        /// The object, or `None` for `*.*`.
        object: Option<(DatabaseId, Object)>,
        /// The condition on tags. A REVOKE without one also removes the conditional grants.
        condition: Option<TagCondition>,
        /// A user, a role or [`EVERYONE`].
        grantee: String,
    },
    /// GRANT or REVOKE of a role. Except for the roles that give no access to data, a GRANT ends the default access of
    /// both, because the member can switch to the role.
    Membership {
        /// Whether this is a GRANT.
        grants: bool,
        /// The role.
        role: String,
        /// The member.
        member: String,
    },
    /// OWNER TO.
    Owner(DatabaseId, Object, String),
    /// Sets [`Access::enforced`]. Only the logs of earlier releases have it.
    Enforce(bool),
}

impl AccessChange {
    /// Returns the database that the change concerns, or `None` if it concerns the cluster.
    #[must_use]
    pub const fn database(&self) -> Option<DatabaseId> {
        match self {
            Self::Privileges { object: Some((database, _)), .. } | Self::Owner(database, ..) => Some(*database),
            _ => None,
        }
    }
}

impl Catalog {
    /// Applies changes of privileges. After an error, the catalog must be discarded.
    ///
    /// # Errors
    ///
    /// If a role or object does not exist, if memberships would form a cycle, or past a limit.
    pub fn change_access(&mut self, changes: &[AccessChange]) -> Result<()> {
        let before = self.access.clone();
        changes.iter().try_for_each(|change| self.apply_access_change(change))?;
        let count = self.access.count_grants();
        if count > GRANTS_MAX && count > before.count_grants() {
            fail!(ProgramLimitExceeded, "a cluster can have at most {GRANTS_MAX} grants");
        }
        let adds_member = changes.iter().any(|change| matches!(change, AccessChange::Membership { grants: true, .. }));
        if adds_member && self.access.has_long_role_chain() {
            fail!(ProgramLimitExceeded, "roles can be nested at most {ROLE_DEPTH_MAX} deep");
        }
        Ok(())
    }

    fn apply_access_change(&mut self, change: &AccessChange) -> Result<()> {
        match change {
            AccessChange::Privileges { grants, privileges, object, condition, grantee } => {
                if grantee != EVERYONE {
                    self.check_role_exists(grantee)?;
                    self.access.role_mut(grantee).restricted = true;
                }
                let Some((database, object)) = object else {
                    let held = &mut self.access.role_mut(grantee).everywhere;
                    *held = if *grants { held.with(*privileges) } else { held.without(*privileges) };
                    return Ok(());
                };
                self.check_object_exists(*database, object)?;
                let all = &mut self.access.acl_mut(*database, object.clone()).grants;
                match grants {
                    true => all.entry(grantee.clone()).or_default().add(*privileges, condition.as_ref())?,
                    false => revoke(all, grantee, *privileges, condition.as_ref()),
                }
            }
            AccessChange::Membership { grants, role, member } => self.change_membership(*grants, role, member)?,
            AccessChange::Owner(database, object, owner) => {
                self.check_role_exists(owner)?;
                self.check_object_exists(*database, object)?;
                if *object == Object::Database {
                    self.record_implied_owners(*database);
                }
                self.access.acl_mut(*database, object.owned_with()).owner = Some(owner.clone());
            }
            AccessChange::Enforce(enforced) => self.access.enforced = *enforced,
        }
        Ok(())
    }

    fn change_membership(&mut self, grants: bool, role: &str, member: &str) -> Result<()> {
        self.check_role_exists(role)?;
        self.check_role_exists(member)?;
        if !grants {
            self.access.role_mut(member).member_of.remove(role);
            return Ok(());
        }
        if BUILT_IN_ROLES.contains(&member) {
            fail!(ReservedName, "built-in role \"{member}\" cannot be a member of another role");
        }
        if role == member || self.access.roles_of(role).contains(member) {
            fail!(InvalidGrantOperation, "role \"{role}\" is a member of role \"{member}\"");
        }
        self.access.role_mut(member).member_of.insert(role.to_owned());
        if ![MONITOR, SIGNAL_BACKEND].contains(&role) {
            self.access.role_mut(member).restricted = true;
            self.access.role_mut(role).restricted = true;
        }
        Ok(())
    }

    fn check_role_exists(&self, name: &str) -> Result<()> {
        if !self.has_role(name) {
            fail!(UndefinedObject, "role \"{name}\" does not exist");
        }
        Ok(())
    }

    fn check_object_exists(&self, database: DatabaseId, object: &Object) -> Result<()> {
        let exists = self.database_by_id(database).is_some_and(|database| {
            object.exists_in(database, &|suid| database.views.values().any(|view| view.suid == suid))
        });
        if !exists {
            fail!(SerializationFailure, "another session has dropped or replaced the object");
        }
        Ok(())
    }
}

impl Access {
    fn count_grants(&self) -> usize {
        self.databases.values().flat_map(|database| database.acls.values()).map(|acl| acl.grants.len()).sum()
    }

    fn has_long_role_chain(&self) -> bool {
        let mut level: BTreeSet<&String> = self.roles.values().flat_map(|role| &role.member_of).collect();
        for _ in 0..ROLE_DEPTH_MAX {
            level = level.iter().filter_map(|role| self.roles.get(*role)).flat_map(|role| &role.member_of).collect();
        }
        !level.is_empty()
    }
}

impl Grant {
    fn add(&mut self, privileges: Privileges, condition: Option<&TagCondition>) -> Result<()> {
        match (condition, self.conditional.iter_mut().find(|(known, _)| Some(known) == condition)) {
            (None, _) => self.privileges = self.privileges.with(privileges),
            (_, Some((_, held))) => *held = held.with(privileges),
            (Some(condition), None) => self.conditional.push((condition.clone(), privileges)),
        }
        if self.conditional.len() > CONDITIONS_MAX {
            fail!(ProgramLimitExceeded, "a user can have at most {CONDITIONS_MAX} conditions on one table");
        }
        Ok(())
    }
}

fn revoke(grants: &mut SharedMap<String, Grant>, grantee: &str, privileges: Privileges, only: Option<&TagCondition>) {
    let Some(grant) = grants.get_mut(grantee) else { return };
    if only.is_none() {
        grant.privileges = grant.privileges.without(privileges);
    }
    grant.conditional.retain_mut(|(condition, held)| {
        if only.is_none_or(|only| only == condition) {
            *held = held.without(privileges);
        }
        *held != Privileges::NONE
    });
    if *grant == Grant::default() {
        grants.remove(grantee);
    }
}
