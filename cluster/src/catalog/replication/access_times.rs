//! Records when each owner, grant and membership changed, even if the cluster has no partner yet.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use model::access::transfer::AclKey;
use model::access::{DatabaseAccess, EVERYONE, list_affected_keys};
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
    for change in before.roles.differences(&after.roles) {
        let [was, is] = [change.old, change.new].map(|role| role.cloned().unwrap_or_default());
        if (was.member_of, was.everywhere) != (is.member_of, is.everywhere) {
            advance(times.roles.entry(change.key.clone()).or_default());
        }
    }
    for id in before.databases.keys().chain(after.databases.keys()).collect::<BTreeSet<_>>() {
        let [was, is] = [before, after].map(|access| access.databases.get(id).cloned().unwrap_or_default());
        if !Arc::ptr_eq(&was, &is) {
            for key in changed_keys(&was, &is) {
                advance(times.databases.entry(*id).or_default().entry(key).or_default());
            }
        }
    }
}

/// Returns the keys of the owners and grants that differ.
pub(super) fn changed_keys(before: &DatabaseAccess, after: &DatabaseAccess) -> BTreeSet<AclKey> {
    let mut keys = BTreeSet::new();
    for change in before.acls.differences(&after.acls) {
        let [was, is] = [change.old, change.new].map(|acl| acl.cloned().unwrap_or_default());
        keys.extend((was.owner != is.owner).then(|| (change.key.clone(), None)));
        for grant in was.grants.differences(&is.grants) {
            keys.insert((change.key.clone(), Some(grant.key.clone())));
        }
    }
    keys
}

/// Forgets the times of the objects and users that were dropped since `old`.
pub(super) fn prune(old: &Catalog, catalog: &mut Catalog) {
    let mut times = std::mem::take(&mut catalog.access_times);
    let has_lost_users = catalog.has_lost_users_of(old);
    let exists = |name: &String| name == EVERYONE || catalog.has_role(name);
    if has_lost_users {
        times.roles.retain(|name, _| exists(name));
    }
    times.databases.retain(|id, entry_times| {
        let Some(database) = catalog.database_by_id(*id) else { return false };
        let known = entry_times.clone();
        let keys = match old.database_by_id(*id).filter(|_| !has_lost_users) {
            Some(before) => list_affected_keys(&known, before, database, |object| (object, None)),
            None => known.keys().collect(),
        };
        let views = LazyCell::new(|| database.views.values().map(|view| view.suid).collect::<BTreeSet<Suid>>());
        for key in keys {
            let (object, grantee) = key;
            if !(grantee.as_ref().is_none_or(exists) && object.exists_in(database, &|suid| views.contains(&suid))) {
                entry_times.remove(key);
            }
        }
        !entry_times.is_empty()
    });
    catalog.access_times = times;
}
