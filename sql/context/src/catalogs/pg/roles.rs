//! Lists the built-in roles, and generates the catalogs of memberships.

use model::access::{BUILT_IN_ROLES, Object};

use crate::catalogs::rows::RowsBuilder;
use crate::catalogs::static_rows::OWNER;
use crate::catalogs::{CatalogContext, names};

/// The role that stands for the owner of the current database.
pub(crate) const DATABASE_OWNER: &str = "pg_database_owner";

/// Returns the roles that have no user record.
pub(crate) fn list_built_in(context: &CatalogContext) -> impl Iterator<Item = &str> {
    std::iter::once(DATABASE_OWNER).chain(BUILT_IN_ROLES).filter(|name| !context.catalog.users.contains_key(*name))
}

/// Returns the names of all users and roles.
pub fn list_roles(context: &CatalogContext) -> impl Iterator<Item = &str> {
    context.catalog.users.keys().map(String::as_str).chain(list_built_in(context))
}

/// Returns whether `user` has the privileges of `role`.
pub fn has_role(context: &CatalogContext, user: &str, role: &str) -> bool {
    let principal = context.catalog.principal(user);
    let is_implied = role == DATABASE_OWNER
        && context.current_database().is_some_and(|database| principal.owns(database.id, &Object::Database));
    is_implied || user == role || principal.is_member_of(role)
}

/// Returns each direct membership as a role and its member.
pub(crate) fn list_memberships(context: &CatalogContext) -> impl Iterator<Item = (&str, &str)> {
    let members = context.catalog.access.roles.iter();
    members.flat_map(|(member, roles)| roles.member_of.iter().map(move |role| (role.as_str(), member.as_str())))
}

/// Generates `pg_auth_members`.
pub(crate) fn add_members(context: &CatalogContext, rows: &mut RowsBuilder) {
    for (role, member) in list_memberships(context) {
        rows.add([
            ("roleid", names::user_oid(role).into()),
            ("member", names::user_oid(member).into()),
            ("grantor", OWNER.into()),
        ]);
    }
}

/// Generates `information_schema.applicable_roles`.
pub(crate) fn add_applicable_roles(context: &CatalogContext, rows: &mut RowsBuilder) {
    let principal = context.principal();
    for (role, member) in list_memberships(context).filter(|(_, member)| principal.is_member_of(member)) {
        rows.add([("grantee", member.into()), ("role_name", role.into()), ("is_grantable", "NO".into())]);
    }
}

/// Generates `information_schema.enabled_roles`.
pub(crate) fn add_enabled_roles(context: &CatalogContext, rows: &mut RowsBuilder) {
    let is_superuser = context.principal().is_superuser();
    let is_listed = |role: &&str| {
        if is_superuser { context.catalog.users.contains_key(*role) } else { has_role(context, &context.user, role) }
    };
    list_roles(context).filter(is_listed).for_each(|role| rows.add([("role_name", role.into())]));
}
