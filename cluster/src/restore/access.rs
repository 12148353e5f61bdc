//! Decides which of the saved privileges a restore brings back, and reports what it leaves out.

use std::collections::BTreeSet;
use std::sync::Arc;

use model::access::transfer::ClusterAccess;
use model::access::{Access, AccessChange, Acl, DatabaseAccess, EVERYONE, Object, Permission, Privileges};
use model::catalog::User;
use model::recovery::backup::RestoreCommand;
use model::schema::Relation;
use model::{Catalog, ColumnId, DatabaseId};

/// Returns the cluster-wide rights that `command` imports together with the accounts `users`.
pub(super) fn select_cluster_access(
    catalog: &Catalog,
    command: &RestoreCommand,
    saved: &ClusterAccess,
    users: &[User],
) -> ClusterAccess {
    let new_users = || users.iter().filter(|user| !catalog.has_role(&user.name));
    let mut selected = ClusterAccess::default();
    if command.database.is_none() && !command.skip_privileges {
        selected = saved.clone();
        selected.convert(new_users());
    }
    // Until the conversion, this cluster would give them default access.
    selected.restrict(new_users().map(|user| &user.name));
    ClusterAccess { enforced: catalog.access.enforced, ..selected }
}

/// Gives users the conditions of the roles that they had in the backup but lack here, as far as those narrowed a grant
/// on the whole database. That grant would otherwise open the tables of other tenants.
pub(super) fn keep_narrowing_conditions(catalog: &Catalog, saved: &ClusterAccess, restored: &mut Arc<DatabaseAccess>) {
    let source = Access { roles: saved.roles.clone(), ..Access::default() };
    let id = catalog.next.database;
    let mut target = catalog.clone();
    target.access.databases.insert(id, Arc::clone(restored));
    for user in saved.roles.keys() {
        let principal = target.principal(user);
        let is_wide =
            |privilege: &Privileges| principal.permission(*privilege, id, &Object::Contents) == Permission::Full;
        let wide = Privileges::ALL
            .iter()
            .map(|(privilege, _)| privilege)
            .filter(is_wide)
            .fold(Privileges::NONE, Privileges::with);
        for role in
            source.roles_of(user).into_iter().filter(|role| wide != Privileges::NONE && !principal.is_member_of(role))
        {
            for acl in Arc::make_mut(restored).acls.values_mut() {
                let conditional = acl.grants.get(role).map(|grant| grant.conditional.clone()).unwrap_or_default();
                for (condition, held) in conditional.into_iter().filter(|(_, held)| held.overlaps(wide)) {
                    acl.grants.entry(user.clone()).or_default().conditional.push((condition, held.within(wide)));
                }
            }
        }
    }
}

/// Returns the owners and grantees in these lists.
pub(crate) fn named_roles<'a>(acls: impl Iterator<Item = &'a Acl>) -> BTreeSet<String> {
    acls.flat_map(|acl| acl.owner.iter().chain(acl.grants.keys())).cloned().collect()
}

fn list_names<'a>(names: impl Iterator<Item = &'a String>) -> Option<String> {
    let quoted: Vec<_> = names.map(|name| format!("\"{name}\"")).collect();
    (!quoted.is_empty()).then(|| quoted.join(", "))
}

/// Returns the notice about the roles in `named` that an import had rights for, but that `catalog` lacks.
pub(crate) fn describe_missing_roles(catalog: &Catalog, named: &BTreeSet<String>) -> Option<String> {
    let missing = list_names(named.iter().filter(|name| *name != EVERYONE && !catalog.has_role(name)))?;
    Some(format!("skipped the grants and ownerships of users that do not exist here: {missing}"))
}

/// Returns the changes that give the restored table `target` the saved owner and grants of `source`, and the roles that
/// those name.
pub(super) fn table_changes(
    catalog: &Catalog,
    saved: &DatabaseAccess,
    source: &Relation,
    (database, target): (DatabaseId, &Relation),
) -> (Vec<AccessChange>, BTreeSet<String>) {
    let translate = |id: ColumnId| {
        let name = &source.columns.iter().chain(&source.tags).find(|column| column.id == id)?.name;
        target.columns.iter().chain(&target.tags).find(|column| column.name == *name).map(|column| column.id)
    };

    // A table without an owner of its own gets the owner of its database.
    let old = Object::Relation(source.suid);
    let new = Object::Relation(target.suid);
    let owner = [&old, &Object::Database].into_iter().find_map(|object| saved.acls.get(object)?.owner.clone());
    let mut named: BTreeSet<String> = owner.iter().cloned().collect();
    let owner = owner.filter(|owner| catalog.has_role(owner));
    let mut changes = Vec::from_iter(owner.map(|owner| AccessChange::Owner(database, new.clone(), owner)));

    let sequences = source.columns.iter().filter_map(|column| {
        Some((Object::Sequence(source.suid, column.id), Object::Sequence(target.suid, translate(column.id)?)))
    });
    for (old, new) in sequences.chain([(old, new)]) {
        // Creating the table has given it the default privileges.
        for grantee in catalog.access.acl(database, &new).into_iter().flat_map(|acl| acl.grants.keys()).cloned() {
            let privileges = Privileges::ALL;
            let object = Some((database, new.clone()));
            changes.push(AccessChange::Privileges { grants: false, privileges, object, condition: None, grantee });
        }

        let grants = saved.acls.get(&old).map(|acl| acl.grants.clone()).unwrap_or_default();
        named.extend(grants.keys().cloned());
        for (grantee, grant) in grants.into_iter().filter(|(name, _)| name == EVERYONE || catalog.has_role(name)) {
            let unconditional = (grant.privileges != Privileges::NONE).then_some((None, grant.privileges));
            for (mut condition, privileges) in
                grant.conditional.into_iter().map(|(condition, held)| (Some(condition), held)).chain(unconditional)
            {
                // No tag has the id of the key, so a condition on a dropped tag still matches nothing.
                condition
                    .iter_mut()
                    .flat_map(|condition| condition.tags_mut())
                    .for_each(|tag| *tag = translate(*tag).unwrap_or(ColumnId::KEY));
                let object = Some((database, new.clone()));
                let grantee = grantee.clone();
                changes.push(AccessChange::Privileges { grants: true, privileges, object, condition, grantee });
            }
        }
    }

    (changes, named)
}
