//! Replicates users between two clusters. For each user name, the latest change wins.

use std::collections::BTreeSet;

use model::Catalog;
use model::catalog::{CatalogChange, User};
use model::replication::UserState;
use model::replication::pair::Site;
use model::replication::partner::UserRecord;

use crate::catalog::ROOT;
use crate::catalog::passwords::convert_user;

/// The number of dropped user names that are remembered, so that the partner cluster does not recreate them.
const DROPPED_MAX: usize = 4096;

/// Records the modification time of every user that `change` has created, altered or dropped, even if the cluster has
/// no partner yet.
pub(super) fn after_change(old: &Catalog, catalog: &mut Catalog, change: &CatalogChange, stamp_ms: i64) {
    // Users from the partner cluster come with their own times, and users from a backup are not new changes.
    let is_imported = matches!(change, CatalogChange::Replication(_) | CatalogChange::Recovery(_));
    if is_imported || (old.users == catalog.users && old.presets.users == catalog.presets.users) {
        return;
    }
    let has_other_settings = |name: &&String| {
        old.presets.users.get(*name) != catalog.presets.users.get(*name) && catalog.users.contains_key(*name)
    };
    let settings = old.presets.users.keys().chain(catalog.presets.users.keys()).filter(has_other_settings);
    let accounts = old.users.differences(&catalog.users).into_iter().map(|change| change.key);
    let changed: BTreeSet<String> = accounts.chain(settings).cloned().collect();
    for name in changed {
        // The user may come from a cluster whose clock is ahead.
        let time_ms = record_change(catalog, &name, stamp_ms.max(user_state(old, &name).time_ms + 1));
        if !catalog.users.contains_key(&name) {
            catalog.partners.users_dropped_ms.insert(name, time_ms);
        }
    }
    if catalog.replication.users_ms.len() > catalog.users.len() + DROPPED_MAX {
        let dropped = catalog.replication.users_ms.iter().filter(|(name, _)| !catalog.users.contains_key(*name));
        if let Some(oldest) = dropped.min_by_key(|(_, time_ms)| **time_ms).map(|(name, _)| name.clone()) {
            catalog.replication.users_ms.remove(&oldest);
            catalog.partners.users_dropped_ms.remove(&oldest);
        }
    }
}

/// Records that a user was changed, and returns the modification time.
pub(super) fn record_change(catalog: &mut Catalog, name: &str, stamp_ms: i64) -> i64 {
    let time_ms = catalog.replication.users_ms.entry(name.to_owned()).or_default();
    *time_ms = stamp_ms.max(*time_ms + 1);
    *time_ms
}

/// Returns the state of every current or dropped user except `root`, which is not replicated.
pub(crate) fn user_states(catalog: &Catalog) -> Vec<UserState> {
    let names: BTreeSet<&String> = catalog.users.keys().chain(catalog.replication.users_ms.keys()).collect();
    names.into_iter().filter(|name| *name != ROOT).map(|name| user_state(catalog, name)).collect()
}

fn user_state(catalog: &Catalog, name: &str) -> UserState {
    let user = catalog.users.get(name).cloned();
    let time_ms = catalog.replication.users_ms.get(name).copied().or(user.as_ref().map(|user| user.created_ms));
    UserState { name: name.to_owned(), time_ms: time_ms.unwrap_or(0), user }
}

/// Returns what is sent to the partner cluster about a user: the account, its session defaults, and when it was last
/// changed or dropped.
pub(crate) fn user_record(catalog: &Catalog, name: &str) -> UserRecord {
    UserRecord {
        state: user_state(catalog, name),
        is_dated: catalog.replication.users_ms.contains_key(name),
        dropped_ms: catalog.partners.users_dropped_ms.get(name).copied().unwrap_or(0),
        settings: catalog.presets.users.get(name).cloned().unwrap_or_default(),
    }
}

fn comparable_user(state: &UserState) -> Option<User> {
    state.user.as_ref().map(|user| User { created_ms: 0, ..convert_user(user) })
}

/// Returns whether two user records differ in anything but their times.
pub(crate) fn records_differ(one: &UserRecord, other: &UserRecord) -> bool {
    comparable_user(&one.state) != comparable_user(&other.state) || one.settings != other.settings
}

/// Returns whether the source cluster changed a user more recently than this cluster did. In a tie, the cluster with
/// the higher id wins. `site` says whether this cluster's id is the lower or the higher one.
fn is_later(catalog: &Catalog, remote: &UserState, site: Site) -> bool {
    let local = user_state(catalog, &remote.name);
    let wins_a_tie = site == Site::Lower && comparable_user(remote) != comparable_user(&local);
    remote.name != ROOT && (remote.time_ms, wins_a_tie) > (local.time_ms, false)
}

/// Returns whether the source's user record is newer than the local one. Older versions did not send settings, so in a
/// tie the record with settings wins.
pub(crate) fn is_later_record(catalog: &Catalog, remote: &UserRecord, site: Site) -> bool {
    let local = user_record(catalog, &remote.state.name);
    let wins_a_tie = site == Site::Lower && records_differ(remote, &local);
    let age = |record: &UserRecord| (record.state.time_ms, !record.settings.is_empty());
    remote.state.name != ROOT && (age(remote), wins_a_tie) > (age(&local), false)
}

/// Replaces a local user with the source cluster's version if that is newer. Only the logs of earlier
/// releases have this change.
pub(super) fn merge_state(catalog: &mut Catalog, remote: &UserState, site: Site) {
    if is_later(catalog, remote, site) {
        replace_user(catalog, remote, false);
    }
}

/// Applies a user and its settings from the source, if they are newer than the local ones.
pub(super) fn merge_record(catalog: &mut Catalog, remote: &UserRecord, site: Site) {
    if !is_later_record(catalog, remote, site) {
        return;
    }
    let name = &remote.state.name;
    let was_dropped = remote.dropped_ms > user_record(catalog, name).dropped_ms;
    if was_dropped {
        catalog.partners.users_dropped_ms.insert(name.clone(), remote.dropped_ms);
    }
    replace_user(catalog, &remote.state, was_dropped);
    catalog.presets.users.insert(name.clone(), remote.settings.clone());
}

/// Replaces the local user with the source cluster's version. The local creation time is kept, because open sessions
/// identify their user by it. If the source dropped and recreated the user (`was_dropped`), the time changes, which
/// ends those sessions.
fn replace_user(catalog: &mut Catalog, remote: &UserState, was_dropped: bool) {
    let local_ms = catalog.users.remove(&remote.name).map(|user| user.created_ms);
    if let Some(user) = &remote.user {
        let created_ms = match local_ms {
            Some(local_ms) if was_dropped => user.created_ms.max(local_ms + 1),
            local_ms => local_ms.unwrap_or(user.created_ms),
        };
        catalog.users.insert(remote.name.clone(), User { created_ms, ..user.clone() });
    }
    catalog.replication.users_ms.insert(remote.name.clone(), remote.time_ms);
}
