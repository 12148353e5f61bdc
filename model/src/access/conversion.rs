//! Converts the privileges `open` and `enforced` of earlier releases, as a part of [`crate::catalog::conversion`].
//!
//! With `open`, a user had *default access* to all data until its first grant. Only `strict` checked CONNECT, TEMPORARY
//! and USAGE on schemas. The stored mode is [`Access::enforced`] and a bit in the grant to everyone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::transfer::{ClusterAccess, SourceAccess};
use super::{Access, AccessChange, DatabaseAccess, EVERYONE, Object, Privileges, RoleAccess};
use crate::catalog::{Catalog, Database, User};
use crate::schema::namespace::split_name;
use crate::shared_map::SharedMap;

/// The bits for strict privileges, and for the rule of 2.0 about logins without a password.
const MARKS: Privileges = Privileges::STRICT.with(Privileges::LOCAL_LOGINS);

fn is_strict(enforced: bool, roles: &SharedMap<String, RoleAccess>) -> bool {
    enforced && roles.get(EVERYONE).is_some_and(|everyone| everyone.everywhere.overlaps(Privileges::STRICT))
}

impl RoleAccess {
    /// Turns default access into `ALL ON *.*`. A role that cannot log in gets nothing, because it would pass that on to
    /// its future members.
    fn grant_default_access(&mut self, user: &User) {
        if !user.superuser && !std::mem::replace(&mut self.restricted, true) && user.enabled {
            self.everywhere = self.everywhere.with(Privileges::ALL_EVERYWHERE);
        }
    }
}

impl AccessChange {
    /// Returns the change that ends the default access of a user who has just been created, before the conversion.
    #[must_use]
    pub fn end_default_access(user: &str) -> Self {
        let grantee = user.to_owned();
        Self::Privileges { grants: false, privileges: Privileges::ALL, object: None, condition: None, grantee }
    }
}

impl Access {
    /// Returns whether a user's default access has ended, which it always has after the conversion.
    #[must_use]
    pub fn is_restricted(&self, user: &str) -> bool {
        self.enforced || self.roles.get(user).is_some_and(|role| role.restricted)
    }

    /// Returns whether users need CONNECT, TEMPORARY and USAGE, which they always do after the conversion.
    #[must_use]
    pub fn is_strict(&self) -> bool {
        is_strict(self.enforced, &self.roles)
    }

    /// Returns whether the cluster had `defaults = 2` or is converted. The replay of old changes depends on that.
    #[must_use]
    pub fn has_login_mark(&self) -> bool {
        self.roles.get(EVERYONE).is_some_and(|everyone| everyone.everywhere.overlaps(Privileges::LOCAL_LOGINS))
    }

    /// Stores the mode that backups and partners of 1.2.0 understand as strict.
    pub(crate) fn mark_as_strict(&mut self) {
        self.enforced = true;
        if self.roles.get(EVERYONE).is_none_or(|everyone| everyone.everywhere.within(MARKS) != MARKS) {
            let everyone = self.role_mut(EVERYONE);
            everyone.everywhere = everyone.everywhere.with(MARKS);
        }
    }
}

impl Catalog {
    /// Grants users what they could do under the stored mode.
    pub(crate) fn convert_access(&mut self) {
        for user in self.users.values().filter(|user| !user.superuser && !self.access.enforced).collect::<Vec<_>>() {
            self.access.role_mut(&user.name).grant_default_access(user);
        }
        if self.access.is_strict() {
            return;
        }
        for database in self.databases.values() {
            if let Some(access) = self.access.databases.get_mut(&database.id) {
                Arc::make_mut(access).grant_schemas(database);
            }
        }
    }
}

impl DatabaseAccess {
    /// Gives USAGE on each schema to the roles that own something in it, or have a grant there.
    pub fn grant_schemas(&mut self, database: &Database) {
        let views = database.views.values().map(|view| (view.suid, &view.name));
        let names: BTreeMap<_, _> =
            database.relations.values().map(|record| (record.suid, &record.name)).chain(views).collect();
        let mut needed = BTreeSet::new();
        for (object, acl) in &self.acls {
            let schema = match object {
                Object::Relation(suid) | Object::Sequence(suid, _) => {
                    names.get(suid).and_then(|name| Object::schema(database, split_name(name).0))
                }
                Object::Schema(schema) | Object::Defaults { schema: Some(schema), .. } => Some(Object::Schema(*schema)),
                Object::Database | Object::Contents | Object::Defaults { .. } => None,
            };
            let grantees = acl
                .grants
                .iter()
                .filter(|(_, grant)| grant.privileges.overlaps(Privileges::ALL) || !grant.conditional.is_empty());
            let roles = grantees.map(|(grantee, _)| grantee).chain(&acl.owner);
            needed.extend(roles.filter_map(|role| Some((schema.clone()?, role.clone()))));
        }

        for (schema, role) in needed {
            if !schema.unrevoked_privileges(self.acls.get(&schema)).overlaps(Privileges::USAGE) {
                let grant = self.acls.entry(schema).or_default().grants.entry(role).or_default();
                grant.privileges = grant.privileges.with(Privileges::USAGE);
            }
        }
    }
}

impl ClusterAccess {
    /// Returns whether the source of a backup checked USAGE on schemas.
    #[must_use]
    pub fn is_strict(&self) -> bool {
        is_strict(self.enforced, &self.roles)
    }

    /// Converts saved rights for a restore that brings the accounts `users`. It leaves the mode of its cluster alone.
    pub fn convert<'a>(&mut self, users: impl Iterator<Item = &'a User>) {
        let roles = &mut self.roles;
        for user in users.filter(|_| !self.enforced) {
            roles.entry(user.name.clone()).or_default().grant_default_access(user);
        }
        if let Some(everyone) = roles.get_mut(EVERYONE) {
            everyone.everywhere = everyone.everywhere.without(MARKS);
        }
    }
}

impl SourceAccess {
    /// Converts what a partner sends to a converted cluster, so that its mode has no effect there.
    pub fn convert(&mut self) {
        let (_, was_enforced) = std::mem::take(&mut self.enforced);
        for user in self.users.iter().filter_map(|record| record.state.user.as_ref()).filter(|_| !was_enforced) {
            let role = self.roles.entry(user.name.clone()).or_default();
            role.access.grant_default_access(user);
            role.time_ms = role.time_ms.max(1);
        }
        if let Some(everyone) = self.roles.get_mut(EVERYONE) {
            everyone.access.everywhere = everyone.access.everywhere.with(MARKS);
        }
    }

    /// Keeps the conversion from making a sink of 1.2.0 strict, which would lock out the users that only it has.
    pub fn hide_mode(&mut self) {
        self.enforced = (0, false);
        self.roles.retain(|name, role| name != EVERYONE || role.time_ms > 1);
        for user in self.users.iter().filter_map(|record| record.state.user.as_ref()) {
            self.roles.entry(user.name.clone()).or_default().access.restricted = true;
        }
    }
}
