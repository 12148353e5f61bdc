//! Decides what a user may do, from its own grants and those of its roles.

use std::collections::BTreeSet;

use super::{Access, EVERYONE, Grant, Object, Privileges, READ_ALL_DATA, TagCondition, WRITE_ALL_DATA};
use crate::catalog::Catalog;
use crate::id::DatabaseId;

/// The extent to which a user has a privilege on an object.
#[derive(Clone, Debug, PartialEq)]
pub enum Permission {
    /// Not at all.
    Denied,
    /// On the child tables whose tags satisfy the condition.
    Conditional(TagCondition),
    /// On the whole object.
    Full,
}

/// A user with all its roles, in one version of the catalog.
pub struct Principal<'a> {
    access: &'a Access,
    /// The user, its direct and indirect roles, and [`EVERYONE`]. Empty for a superuser.
    grantees: BTreeSet<&'a str>,
    /// The roles of which the user is a member. A user from an earlier release may be named like a built-in role.
    roles: BTreeSet<&'a str>,
    is_superuser: bool,
    /// Whether the user will get `ALL ON *.*` from the conversion, which has not run yet.
    has_default_access: bool,
}

impl Catalog {
    /// Returns the rights of a user. An unknown user has only those of [`EVERYONE`].
    #[must_use]
    pub fn principal<'a>(&'a self, user: &'a str) -> Principal<'a> {
        let access = &self.access;
        let record = self.users.get(user);
        let is_superuser = record.is_some_and(|user| user.superuser);
        let has_default_access =
            record.is_some_and(|user| user.enabled) && !is_superuser && !access.is_restricted(user);
        let mut roles = BTreeSet::new();
        let mut grantees = BTreeSet::new();
        if !is_superuser {
            roles = access.roles_of(user);
            grantees = roles.iter().copied().chain([user, EVERYONE]).collect();
        }
        Principal { access, grantees, roles, is_superuser, has_default_access }
    }
}

impl Access {
    /// Returns the roles of which a user is a direct or indirect member.
    #[must_use]
    pub fn roles_of<'a>(&'a self, user: &'a str) -> BTreeSet<&'a str> {
        let mut found = BTreeSet::new();
        let mut pending = vec![user];
        while let Some(member) = pending.pop() {
            let direct = self.roles.get(member).into_iter().flat_map(|role| &role.member_of);
            pending.extend(direct.map(String::as_str).filter(|role| found.insert(*role)));
        }
        found
    }
}

impl Principal<'_> {
    /// Returns whether the user is a superuser.
    #[must_use]
    pub const fn is_superuser(&self) -> bool {
        self.is_superuser
    }

    /// Returns whether the user, who is not a superuser, has `ALL ON *.*` itself.
    #[must_use]
    pub fn has_all_everywhere(&self, user: &str) -> bool {
        let granted = self.access.roles.get(user).map_or(Privileges::NONE, |role| role.everywhere);
        self.has_default_access
            || !self.is_superuser && granted.within(Privileges::ALL_EVERYWHERE) == Privileges::ALL_EVERYWHERE
    }

    /// Returns whether the user is this role, a member of it, or a superuser.
    #[must_use]
    pub fn is_member_of(&self, role: &str) -> bool {
        let known = if super::BUILT_IN_ROLES.contains(&role) { &self.roles } else { &self.grantees };
        self.is_superuser || known.contains(role)
    }

    /// Returns whether the user may act as the owner of an object.
    #[must_use]
    pub fn owns(&self, database: DatabaseId, object: &Object) -> bool {
        self.is_member_of(self.access.owner(database, object))
    }

    /// Returns whether the user has one of the `privileges` on at least a part of an object.
    #[must_use]
    pub fn has_any(&self, privileges: Privileges, database: DatabaseId, object: &Object) -> bool {
        self.permission(privileges, database, object) != Permission::Denied
    }

    /// Returns the extent to which the user has at least one of the `privileges`.
    #[must_use]
    pub fn permission(&self, privileges: Privileges, database: DatabaseId, object: &Object) -> Permission {
        if self.owns(database, object) || self.held(database, object).with(self.built_in()).overlaps(privileges) {
            return Permission::Full;
        }
        // As in TDengine, a condition on a table narrows the grants on its database.
        let conditional = || self.grants(database, object).flat_map(|grant| &grant.conditional);
        // MANAGE would let a tenant retag the tables of others.
        let inheritable =
            if conditional().next().is_some() { privileges.without(Privileges::MANAGE) } else { privileges };
        let conditions =
            conditional().filter(|(_, held)| held.overlaps(privileges)).map(|(condition, _)| condition.clone());
        match conditions.collect::<Vec<_>>() {
            conditions if !conditions.is_empty() => Permission::Conditional(TagCondition::Any(conditions)),
            _ if self.inherited(database, object).overlaps(inheritable) => Permission::Full,
            _ => Permission::Denied,
        }
    }

    /// Returns whether the user has a privilege on a whole object other than through `d.*` or a built-in role.
    #[must_use]
    pub fn has_directly(&self, privileges: Privileges, database: DatabaseId, object: &Object) -> bool {
        self.owns(database, object) || self.held(database, object).overlaps(privileges)
    }

    /// Returns whether the user has CONNECT or TEMPORARY on a database, or USAGE on a schema. Any grant on all tables
    /// of a database includes the use of its schemas. Before the conversion, a cluster may check none of this.
    #[must_use]
    pub fn may_enter(&self, privileges: Privileges, database: DatabaseId, object: &Object) -> bool {
        let covers_tables = || self.inherited(database, object).with(self.built_in()).overlaps(Privileges::ALL);
        !self.access.is_strict()
            || self.owns(database, object)
            || self
                .held(database, object)
                .with(self.access.remaining_initial_privileges(database, object))
                .overlaps(privileges)
            || (matches!(object, Object::Schema(_)) && covers_tables())
    }

    /// Returns whether the user has both a grant on a whole database and a condition on one of its tables.
    #[must_use]
    pub fn has_narrowed_grant(&self) -> bool {
        self.access.databases.iter().any(|(id, database_access)| {
            self.inherited(*id, &Object::Contents).overlaps(Privileges::ALL)
                && database_access
                    .acls
                    .keys()
                    .flat_map(|object| self.grants(*id, object))
                    .any(|grant| !grant.conditional.is_empty())
        })
    }

    fn grants(&self, database: DatabaseId, object: &Object) -> impl Iterator<Item = &Grant> {
        let acl = self.access.acl(database, object);
        self.grantees.iter().filter_map(move |grantee| acl?.grants.get(*grantee))
    }

    /// Returns the privileges that were granted on the whole object itself.
    fn held(&self, database: DatabaseId, object: &Object) -> Privileges {
        self.grants(database, object).map(|grant| grant.privileges).fold(Privileges::NONE, Privileges::with)
    }

    /// Returns the privileges that come from grants on something that contains the object.
    fn inherited(&self, database: DatabaseId, object: &Object) -> Privileges {
        let everywhere = self.grantees.iter().filter_map(|grantee| Some(self.access.roles.get(*grantee)?.everywhere));
        let mut held = everywhere.fold(self.held(database, &Object::Contents), Privileges::with);
        if self.has_default_access {
            held = held.with(Privileges::ALL_EVERYWHERE);
        }
        if let Object::Sequence(table, _) = object {
            held = held.with(self.held(database, &Object::Relation(*table)).within(Privileges::USAGE));
        }
        held
    }

    /// Returns the privileges that come from built-in roles. No condition narrows them.
    fn built_in(&self) -> Privileges {
        let mut held = Privileges::NONE;
        if self.roles.contains(READ_ALL_DATA) {
            held = held.with(Privileges::SELECT);
        }
        if self.roles.contains(WRITE_ALL_DATA) {
            held = held.with(Privileges::INSERT).with(Privileges::UPDATE).with(Privileges::DELETE);
        }
        held
    }
}
