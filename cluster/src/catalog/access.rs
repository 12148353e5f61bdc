//! Records the owners of new objects, and removes the owners and grants of dropped objects and users.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::access::{EVERYONE, Object, ROOT, RoleAccess};
use model::catalog::CatalogChange;
use model::recovery::RecoveryChange;
use model::replication::ReplicationChange;
use model::replication::partner::PartnerChange;
use model::shared_map::SharedMap;
use model::{Catalog, feature_level};

use super::recovery::restores;

/// Gives owners and grants to the objects that `change` has created.
pub(super) fn adopt_new_objects(old: &Catalog, catalog: &mut Catalog, change: &CatalogChange, creator: Option<&str>) {
    let creator = creator.unwrap_or(ROOT);
    let mut replaced = BTreeMap::new();
    let id = match change {
        _ if catalog.level < feature_level::PRIVILEGES => return,
        CatalogChange::CreateDatabase { name, .. } if old.database(name).is_none() => {
            return catalog.access.set_creator(old.next.database, Object::Database, creator);
        }
        CatalogChange::CreateRelation { database, .. } => database,
        CatalogChange::CreateView { database, name, .. } => {
            let before = old.database_by_id(*database).and_then(|database| database.views.get(name));
            replaced.extend(before.map(|view| (name.clone(), view.suid)));
            database
        }
        CatalogChange::PutRelations { database, edit } => {
            replaced.clone_from(&edit.replaced_views);
            database
        }
        _ => return,
    };
    if let Some((before, after)) = old.database_by_id(*id).zip(catalog.database_by_id(*id).cloned()) {
        catalog.access.adopt_new_objects(before, &after, creator, &replaced);
    }
}

/// Removes what refers to dropped users and objects, so that a later one of the same name inherits nothing.
///
/// A standby keeps all that its source has, because its users may be created later. The name of a restricted user
/// whose account a restore could not bring back stays restricted.
pub(super) fn prune(old: &Catalog, catalog: &mut Catalog) {
    let is_standby = catalog.is_standby();
    // A dropped user can leave entries anywhere. Otherwise only what has changed needs a look.
    let was_pruned = !old.is_standby() && !catalog.has_lost_users_of(old);
    let mut access = std::mem::take(&mut catalog.access);
    if !is_standby {
        let old_roles = if was_pruned { old.access.roles.clone() } else { SharedMap::new() };
        let new_roles = access.roles.clone();
        for change in old_roles.differences(&new_roles) {
            let name = change.key;
            let Some(role_access) = access.roles.get_mut(name) else { continue };
            role_access.member_of.retain(|role| catalog.has_role(role));
            if name != EVERYONE && !catalog.has_role(name) {
                *role_access =
                    RoleAccess { restricted: role_access.restricted && !old.has_role(name), ..RoleAccess::default() };
            }
            if *role_access == RoleAccess::default() {
                access.roles.remove(name);
            }
        }
    }

    access.databases.retain(|id, database_access| {
        let Some(database) = catalog.database_by_id(*id) else {
            return restores(catalog).any(|(_, restore)| restore.slice.database.id == *id);
        };
        let pruned = old.database_by_id(*id).zip(old.access.databases.get(id)).filter(|_| was_pruned);
        let is_unchanged =
            pruned.is_some_and(|(before, lists)| Arc::ptr_eq(before, database) && Arc::ptr_eq(lists, database_access));
        if !is_standby && !is_unchanged {
            let pruned = pruned.map(|(before, lists)| (&**before, &**lists));
            Arc::make_mut(database_access).prune(database, catalog, pruned);
        }
        !database_access.acls.is_empty()
    });
    catalog.access = access;
}

/// Returns whether `change` copies enforced privileges from another cluster, which matters before the conversion.
pub(crate) fn enforces_privileges(change: &CatalogChange) -> bool {
    match change {
        CatalogChange::Recovery(change) => {
            matches!(&**change, RecoveryChange::UsersWithAccess(_, saved, _) if saved.enforced)
        }
        CatalogChange::Replication(change) => match &**change {
            ReplicationChange::Partner(PartnerChange::MergeAccess(partner_access)) => partner_access.enforced.1,
            ReplicationChange::Partner(PartnerChange::MergeSchemaWithAccess(_, step)) => step.access.enforced.1,
            _ => false,
        },
        _ => false,
    }
}
