//! Lists grants with their conditions on tags: `ins_user_privileges` and `pg_policy`.

use std::collections::HashMap;

use model::access::{EVERYONE, Grant, Object, Privileges};
use model::catalog::Database;
use model::schema::Relation;
use model::schema::namespace::PUBLIC;
use syntax::statement::GrantStatement;

use crate::access::tags;
use crate::catalogs::pg::{dump, roles};
use crate::catalogs::rows::{Cell, RowsBuilder};
use crate::catalogs::{CatalogContext, names, visibility};

/// The privileges that a policy can have, with their `polcmd` and keyword.
const POLICY_COMMANDS: [(Privileges, &str, &str); 4] = [
    (Privileges::SELECT, "r", "SELECT"),
    (Privileges::INSERT, "a", "INSERT"),
    (Privileges::UPDATE, "w", "UPDATE"),
    (Privileges::DELETE, "d", "DELETE"),
];

fn display_grantee(grantee: &str) -> &str {
    if grantee == EVERYONE { "public" } else { grantee }
}

/// Returns the grants on an object that the user may see. The conditions of other users reveal their tags.
fn list_grants<'a>(context: &'a CatalogContext, database: &Database, object: &Object) -> Vec<(&'a String, &'a Grant)> {
    let Some(acl) = context.catalog.access.acl(database.id, object) else { return Vec::new() };
    let principal = context.principal();
    let sees_all = visibility::can_monitor(context) || principal.owns(database.id, object);
    acl.grants.iter().filter(|(grantee, _)| sees_all || principal.is_member_of(grantee)).collect()
}

/// Names a set of privileges, with `read` and `write` for the parts that TDengine calls so.
fn name_privileges(held: Privileges, object: &Object) -> Vec<String> {
    let write = match object {
        Object::Contents => Privileges::WRITE.with(Privileges::CREATE).with(Privileges::MANAGE),
        _ => Privileges::WRITE,
    };
    let mut words = Vec::new();
    let mut rest = held;
    for (group, word) in [(Privileges::SELECT, "read"), (write, "write")] {
        if held.within(group) == group {
            words.push(word.to_owned());
            rest = rest.without(group);
        }
    }
    words.extend(rest.iter().map(|(_, keyword)| keyword.to_lowercase()));
    words
}

/// Generates `ins_user_privileges`.
pub(crate) fn add_user_privileges(context: &CatalogContext, rows: &mut RowsBuilder) {
    let catalog = &context.catalog;
    let principal = context.principal();
    let sees_all = visibility::can_monitor(context);
    let mut add = |user: &str, privilege: &str, notes: Option<&str>| {
        if sees_all || principal.is_member_of(user) {
            rows.add([
                ("user_name", display_grantee(user).into()),
                ("privilege", privilege.into()),
                ("db_name", "all".into()),
                ("notes", notes.into()),
            ]);
        }
    };
    for user in catalog.users.values() {
        if user.superuser {
            add(&user.name, "all", None);
        } else if !catalog.access.is_restricted(&user.name)
            && catalog.principal(&user.name).has_all_everywhere(&user.name)
        {
            // The conversion has yet to store this grant.
            let privileges = name_privileges(Privileges::ALL_EVERYWHERE, &Object::Contents);
            privileges.iter().for_each(|privilege| add(&user.name, privilege, None));
        }
    }
    roles::list_memberships(context).for_each(|(role, member)| add(member, "member", Some(role)));
    for (user, user_roles) in catalog.access.roles.iter() {
        name_privileges(user_roles.everywhere, &Object::Contents)
            .iter()
            .for_each(|privilege| add(user, privilege, None));
    }
    catalog.databases.values().for_each(|database| add_database_grants(context, database, rows));
}

fn add_database_grants(context: &CatalogContext, database: &Database, rows: &mut RowsBuilder) {
    let Some(access) = context.catalog.access.databases.get(&database.id) else { return };
    let views: HashMap<_, _> = database.views.values().map(|view| (view.suid, view.name.as_str())).collect();
    let sequences: HashMap<_, _> = database.sequences().map(|sequence| (sequence.key(), sequence.name)).collect();

    for object in access.acls.keys() {
        let record = match object {
            Object::Relation(suid) | Object::Schema(Some(suid)) => database.relations.get_by_suid(*suid),
            _ => None,
        };
        let (name, notes) = match object {
            Object::Contents => (None, None),
            Object::Database => (None, Some("database")),
            Object::Schema(_) => (Some(record.map_or(PUBLIC, |schema| schema.schema_name())), Some("schema")),
            Object::Relation(suid) if record.is_none() => (views.get(suid).copied(), Some("view")),
            Object::Relation(_) => (record.map(|table| table.name.as_str()), None),
            Object::Sequence(suid, column) => (sequences.get(&(*suid, *column)).map(String::as_str), Some("sequence")),
            Object::Defaults { .. } => continue,
        };

        // A grant gives one row for each privilege: first the unconditional ones, then those of each tag condition.
        for (grantee, grant) in list_grants(context, database, object) {
            let conditional = grant.conditional.iter().map(|(condition, held)| {
                (
                    record
                        .map(|table| tags::format(condition, database.tagged_table(table), database.options.precision)),
                    *held,
                )
            });
            for (condition, held) in std::iter::once((None, grant.privileges)).chain(conditional) {
                for privilege in name_privileges(held, object) {
                    rows.push(vec![
                        display_grantee(grantee).into(),
                        privilege.into(),
                        (&database.name).into(),
                        name.into(),
                        condition.as_ref().into(),
                        notes.into(),
                    ]);
                }
            }
        }
    }
}

/// Returns whether the catalogs show row security for a table of the current database.
pub(crate) fn has_policies(context: &CatalogContext, table: &Relation) -> bool {
    let acl = context
        .current_database()
        .and_then(|database| context.catalog.access.acl(database.id, &Object::Relation(table.suid)));
    // In PostgreSQL, row security would hide all rows from the users whose grants have no condition.
    acl.is_some_and(|acl| acl.grants.values().any(|grant| !grant.conditional.is_empty())) && !dump::is_dumping(context)
}

/// Generates `pg_policy` or `pg_policies`, with one policy for each grantee, condition and command.
pub(crate) fn add_policies(context: &CatalogContext, rows: &mut RowsBuilder) {
    let Some(database) = context.current_database() else { return };
    for table in database.tables() {
        let grants = list_grants(context, database, &Object::Relation(table.suid));
        let conditional =
            grants.iter().flat_map(|(grantee, grant)| grant.conditional.iter().map(move |entry| (grantee, entry)));
        for (number, (grantee, (condition, held))) in (1..).zip(conditional) {
            let text = Cell::from(tags::format(condition, table, database.options.precision));
            for (privilege, code, keyword) in POLICY_COMMANDS.into_iter().filter(|command| held.overlaps(command.0)) {
                let name = format!("{}{number}_{}", GrantStatement::POLICY_PREFIX, keyword.to_lowercase()).into();
                let mut cells = if rows.relation().name == "pg_policy" {
                    let oid = i64::from(names::FIRST_OID) + rows.count() as i64;
                    let roles = Cell::Ints(vec![names::user_oid(grantee).into()]);
                    vec![oid.into(), name, names::relation_oid(table.suid).into(), code.into(), true.into(), roles]
                } else {
                    let schema = table.schema_name().into();
                    let table = table.local_name().into();
                    let roles = Cell::Texts(vec![display_grantee(grantee).to_owned()]);
                    vec![schema, table, name, "PERMISSIVE".into(), roles, keyword.into()]
                };
                cells.extend(match privilege {
                    Privileges::INSERT => [Cell::Null, text.clone()],
                    _ => [text.clone(), Cell::Null],
                });
                rows.push(cells);
            }
        }
    }
}

/// Adds one row to `ins_user_limits` for each limit that is set.
pub(crate) fn add_user_limits(context: &CatalogContext, rows: &mut RowsBuilder) {
    for user in context.catalog.users.keys() {
        for limit in model::catalog::attributes::Attribute::LIMITS {
            let Some(value) = context.catalog.user_attribute(user, limit) else { continue };
            rows.add([("user_name", user.into()), ("name", limit.keyword().into()), ("value", value.into())]);
        }
    }
}
