//! Imports privileges from a backup or a WAL archive into the catalog.

use std::sync::Arc;

use model::access::transfer::ClusterAccess;
use model::access::{DatabaseAccess, Object, Privileges};
use model::catalog::presets::DatabasePresets;
use model::catalog::{CatalogOutcome, User};
use model::recovery::Restore;
use model::{Catalog, Result};

use super::{import_users, restore, restores};

/// Starts a restore, and stores its owners and grants under the new ids, so that they hold once the database appears.
pub(super) fn begin_restore(
    catalog: &mut Catalog,
    wanted: &Restore,
    presets: &DatabasePresets,
    saved: &DatabaseAccess,
    stamp_ms: i64,
) -> Result<CatalogOutcome> {
    let id = catalog.next.database;
    let outcome = restore::begin(
        catalog,
        wanted.clone(),
        Some(presets).filter(|presets| **presets != DatabasePresets::default()),
        stamp_ms,
    )?;
    let begun = restores(catalog).map(|(_, restore)| restore).find(|restore| restore.slice.database.id == id);
    let translate = |object: &Object| match wanted.follow {
        Some(_) => Some(object.clone()),
        None => object.translate(|suid| begun?.suids.get(&suid).copied()),
    };
    let acls = saved.acls.iter().filter_map(|(object, acl)| Some((translate(object)?, acl.clone()))).collect();
    catalog.access.databases.insert(id, Arc::new(DatabaseAccess { acls }));
    Ok(outcome)
}

/// Imports users together with their cluster-wide rights. A standby takes the rights as they are. A restore gives them
/// only to users who have none.
pub(super) fn import(catalog: &mut Catalog, users: Option<&[User]>, saved: &ClusterAccess, time_ms: i64) {
    if let Some(users) = users {
        import_users(catalog, users, time_ms);
    }
    let knows_mark = catalog.level >= model::feature_level::RELEASE_1_1;
    let had_mark = knows_mark && catalog.access.has_login_mark();
    if !catalog.is_standby() {
        // A restore never weakens the rule for logins, or the privileges that come with it.
        let kept = if knows_mark { Privileges::LOCAL_LOGINS.with(Privileges::STRICT) } else { Privileges::NONE };
        catalog.access.enforced = saved.enforced || catalog.access.enforced && had_mark;
        for (name, role) in saved.roles.iter() {
            let local_role = catalog.access.role_mut(name);
            if local_role.member_of.is_empty() && !local_role.everywhere.overlaps(Privileges::ALL) {
                local_role.member_of.clone_from(&role.member_of);
                local_role.everywhere = role.everywhere.with(local_role.everywhere.within(kept));
            }
            local_role.everywhere = local_role.everywhere.with(role.everywhere.within(kept.with(Privileges::STRICT)));
        }
    } else if time_ms >= catalog.access_times.standby_ms {
        let followed = standby_access(catalog, saved, users.is_some());
        (catalog.access.enforced, catalog.access.roles) = (followed.enforced, followed.roles);
        catalog.access_times.standby_ms = time_ms;
    }
    if knows_mark
        && !had_mark
        && catalog.access.has_login_mark()
        && let Some(first) = catalog
            .databases
            .values()
            .find(|database| super::is_empty_initial_database(database))
            .map(|database| database.id)
    {
        catalog.presets.databases.entry(first).or_default().mark_as_new();
    }
    saved.restricted_users().for_each(|name| catalog.access.role_mut(name).restricted = true);
}

/// Returns the rights that a standby has after copying `saved`. Unless it copies the accounts too, a user that the
/// source has dropped still exists here, and must stay restricted.
pub(crate) fn standby_access(catalog: &Catalog, saved: &ClusterAccess, with_users: bool) -> ClusterAccess {
    let mut followed = saved.clone();
    if !with_users {
        followed.restrict(
            catalog.users.keys().filter(|name| catalog.access.roles.get(*name).is_some_and(|role| role.restricted)),
        );
    }
    followed
}
