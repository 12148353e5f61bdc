//! Records when each owner, grant and membership changed, even if the cluster has no partner yet.

use std::collections::BTreeSet;
use std::sync::Arc;

use model::access::transfer::AclKey;
use model::access::{Acl, DatabaseAccess, EVERYONE};
use model::catalog::CatalogChange;
use model::{Catalog, Suid};

/// Dates the privileges that `change` has altered, and forgets the times of dropped objects and users.
pub(in crate::catalog) fn after_change(old: &Catalog, catalog: &mut Catalog, change: &CatalogChange, stamp_ms: i64) {
    // Privileges from the partner come with their own times. Those from a backup or from the conversion are not new
    // changes.
    if !matches!(change, CatalogChange::Replication(_) | CatalogChange::Recovery(_) | CatalogChange::RaiseLevel { .. })
    {
        record_changes(old, catalog, stamp_ms);
    }
    prune(old, catalog);
}

fn record_changes(old: &Catalog, catalog: &mut Catalog, stamp_ms: i64) {
    let before = &old.access;
    let after = &catalog.access;
    let times = &mut catalog.access_times;
    // The previous change may come from a cluster whose clock is ahead.
    let advance = |time_ms: &mut i64| *time_ms = stamp_ms.max(*time_ms + 1);
    if before.enforced != after.enforced {
        advance(&mut times.enforced_ms);
    }
    if !Arc::ptr_eq(&before.roles, &after.roles) {
        for name in before.roles.keys().chain(after.roles.keys()).collect::<BTreeSet<_>>() {
            let [was, is] = [before, after].map(|access| access.roles.get(name).cloned().unwrap_or_default());
            if (was.member_of, was.everywhere) != (is.member_of, is.everywhere) {
                advance(Arc::make_mut(&mut times.roles).entry(name.clone()).or_default());
            }
        }
    }
    for id in before.databases.keys().chain(after.databases.keys()).collect::<BTreeSet<_>>() {
        let [was, is] = [before, after].map(|access| access.databases.get(id).cloned().unwrap_or_default());
        if !Arc::ptr_eq(&was, &is) {
            for key in changed_keys(&was, &is) {
                advance(Arc::make_mut(times.databases.entry(*id).or_default()).entry(key).or_default());
            }
        }
    }
}

/// Returns the keys of the owners and grants that differ.
pub(super) fn changed_keys(before: &DatabaseAccess, after: &DatabaseAccess) -> BTreeSet<AclKey> {
    let mut keys = BTreeSet::new();
    let empty = Acl::default();
    for (one, other) in [(before, after), (after, before)] {
        for (object, acl) in &one.acls {
            let other = other.acls.get(object).unwrap_or(&empty);
            keys.extend((acl.owner != other.owner).then(|| (object.clone(), None)));
            let changed = acl.grants.iter().filter(|(name, grant)| other.grants.get(*name) != Some(grant));
            keys.extend(changed.map(|(name, _)| (object.clone(), Some(name.clone()))));
        }
    }
    keys
}

/// Forgets the times of the objects and users that were dropped since `old`.
pub(super) fn prune(old: &Catalog, catalog: &mut Catalog) {
    let mut times = std::mem::take(&mut catalog.access_times);
    let has_other_users = old.users.keys().ne(catalog.users.keys());
    let exists = |name: &String| name == EVERYONE || catalog.has_role(name);
    if has_other_users {
        Arc::make_mut(&mut times.roles).retain(|name, _| exists(name));
    }
    times.databases.retain(|id, entry_times| {
        let Some(database) = catalog.database_by_id(*id) else { return false };
        if has_other_users || old.database_by_id(*id).is_none_or(|before| !Arc::ptr_eq(before, database)) {
            let views: BTreeSet<Suid> = database.views.values().map(|view| view.suid).collect();
            Arc::make_mut(entry_times).retain(|(object, grantee), _| {
                grantee.as_ref().is_none_or(exists) && object.exists_in(database, &|suid| views.contains(&suid))
            });
        }
        !entry_times.is_empty()
    });
    catalog.access_times = times;
}
