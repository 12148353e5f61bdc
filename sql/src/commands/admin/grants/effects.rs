//! Tells the client about the effects of privileges that its statements do not spell out.

use crate::statement::StatementContext;
use model::access::{Object, Permission, Privileges};
use model::catalog::relations::RelationGroup;
use model::{Catalog, DatabaseId};
use std::cell::LazyCell;
use std::collections::BTreeSet;

pub(super) fn report(context: &mut StatementContext, before: &Catalog, grantees: &BTreeSet<String>) {
    let after = context.plane().catalog();
    grantees.iter().for_each(|name| report_grantee(context, before, name));
    let conditioned = list_conditioned(&after);
    let users = (!conditioned.is_empty()).then(|| after.users.keys());
    for user in users.into_iter().flatten() {
        let principal = after.principal(user);
        if !principal.is_superuser() && grantees.iter().any(|grantee| principal.is_member_of(grantee)) {
            report_narrowing(context, before, &after, user, &conditioned);
        }
    }
    report_widened_views(context, before, &after);
    let streams = after
        .streams()
        .into_iter()
        .filter(|stream| stream.check_source(before).is_ok())
        .map(|stream| stream.check_source(&after));
    let topics = after
        .topics()
        .into_iter()
        .filter(|topic| topic.check_source(before).is_ok())
        .map(|topic| topic.check_source(&after));
    for why in streams.chain(topics).filter_map(Result::err) {
        context.warn("01000", &format!("{why}. {}", why.fields().hint.as_deref().unwrap_or_default()));
    }
}

/// Warns about each materialized view whose next refresh can show rows that its owner's condition on tags has hidden.
fn report_widened_views(context: &mut StatementContext, before: &Catalog, after: &Catalog) {
    let databases = after.databases.values();
    let sources = LazyCell::new(|| {
        let tables = after.databases.values().flat_map(|database| database.tables());
        tables.filter(|table| !table.tags.is_empty()).collect::<Vec<_>>()
    });
    for view in databases.flat_map(|database| database.tables_of(RelationGroup::Materialized)) {
        let widened = sources.iter().find(|source| {
            let [old, new] = [before, after].map(|catalog| catalog.digest_owner_condition(view.suid, source.suid));
            old.zip(new).is_some_and(|(old, new)| old != 0 && old != new)
        });
        if let Some(source) = widened {
            let change = format!("its owner's condition on the tags of {} has changed", source.name);
            context
                .warn("01000", &format!("materialized view {} may show other rows after REFRESH: {change}", view.name));
        }
    }
}

/// Returns the objects that have a grant with a condition on tags.
fn list_conditioned(catalog: &Catalog) -> Vec<(DatabaseId, &Object)> {
    let mut objects = Vec::new();
    for (id, access) in &catalog.access.databases {
        let acls = access.acls.iter().filter(|(_, acl)| acl.grants.values().any(|grant| !grant.conditional.is_empty()));
        objects.extend(acls.map(|(object, _)| (*id, object)));
    }
    objects
}

/// Warns about each of the tables `objects` of which a user had all rows, and now has only some.
fn report_narrowing(
    context: &mut StatementContext,
    before: &Catalog,
    after: &Catalog,
    user: &str,
    objects: &[(DatabaseId, &Object)],
) {
    let old = before.principal(user);
    let new = after.principal(user);
    for &(id, object) in objects {
        let is_narrowed = |privileges| {
            old.permission(privileges, id, object) == Permission::Full
                && matches!(new.permission(privileges, id, object), Permission::Conditional(_))
        };
        if let Object::Relation(suid) = object
            && [Privileges::SELECT, Privileges::INSERT, Privileges::UPDATE, Privileges::DELETE]
                .into_iter()
                .any(is_narrowed)
            && let Some((_, table)) = after.relation(*suid)
        {
            context.warn(
                "01000",
                &format!("a condition on tags now narrows the access of \"{user}\" to \"{}\"", table.name),
            );
        }
    }
}

fn report_grantee(context: &mut StatementContext, before: &Catalog, name: &str) {
    let after = context.plane().catalog();
    let old = before.principal(name);
    let new = after.principal(name);
    if new.has_narrowed_grant() && !old.has_narrowed_grant() {
        let risk =
            "it reaches all rows through other users' views, in copies of the table, and once the condition is revoked";
        context.warn(
            "01000",
            &format!("\"{name}\" has both a condition on tags and a grant on the whole database: {risk}"),
        );
    }
}
