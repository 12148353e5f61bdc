//! Replicates privileges between two clusters, in the same catalog change as the users or objects that they concern.
//!
//! The last change wins, separately for each owner, for each grantee on each object, and for each user's cluster-wide
//! rights. A user that is restricted on one cluster becomes restricted on both.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::access::transfer::{AclEntry, AclKey, DatedRole, SchemaWithAccess, SourceAccess};
use model::access::{DatabaseAccess, EVERYONE, Grant, Object, Privileges, REPLICATION, RoleAccess};
use model::catalog::Database;
use model::replication::RelationMapping;
use model::replication::pair::Site;
use model::replication::partner::UserRecord;
use model::{Catalog, ColumnId, DatabaseId, Result, Suid, feature_level};

use super::{access_times, database_of_link, link_ended_error, users};
use crate::catalog::database;

/// The time of a privilege that came from a backup. It wins only where the partner has never had one.
const RESTORED_MS: i64 = 1;

/// The owner of an arriving view whose real owner is restricted and not known here. It may read no table, so the view
/// cannot show more than it does at the source.
const PLACEHOLDER_OWNER: &str = REPLICATION;

/// Returns the users and privileges to send to the cluster with the id `sink`.
pub(crate) fn export(catalog: &Catalog, sink: u64) -> SourceAccess {
    let names = catalog.access.roles.keys().chain(catalog.access_times.roles.keys());
    let pairs = catalog.replication.pairs.iter().filter(|(_, paired)| paired.other.cluster == sink);
    let links = pairs.filter_map(|(id, paired)| {
        Some((paired.outbound.as_ref()?.link, export_database(catalog, catalog.database_by_id(*id)?)))
    });
    let mut access = SourceAccess {
        cluster: catalog.cluster_id,
        users: users::user_states(catalog).iter().map(|state| users::user_record(catalog, &state.name)).collect(),
        enforced: (catalog.access_times.enforced_ms, catalog.access.enforced),
        roles: names.map(|name| (name.clone(), dated_role(catalog, name))).collect(),
        links: links.collect(),
    };
    if catalog.is_converted() && catalog.sink_levels.get(&sink) < Some(&feature_level::RELEASE_2_0) {
        access.hide_mode();
    }
    access
}

fn export_database(catalog: &Catalog, database: &Database) -> Vec<(Object, AclEntry, i64)> {
    let mut keys =
        access_times::changed_keys(&DatabaseAccess::default(), &catalog.access.for_backup(database.id).database);
    keys.extend(catalog.access_times.databases.get(&database.id).into_iter().flat_map(|times| times.keys().cloned()));
    keys.extend(database.views.values().map(|view| (Object::Relation(view.suid), None)));
    let entries = keys.into_iter().map(|key| (dated_entry(catalog, database.id, &key), key.0));
    entries.map(|((entry, time_ms), object)| (object, entry, time_ms)).collect()
}

/// Returns the views of a database whose owners may read everything.
pub(crate) fn unrestricted_views(catalog: &Catalog, database: &Database) -> BTreeSet<Suid> {
    let owner = |suid: Suid| catalog.access.owner(database.id, &Object::Relation(suid));
    database.views.values().map(|view| view.suid).filter(|suid| !is_restricted(catalog, owner(*suid))).collect()
}

/// Returns whether a role is no superuser, and has no default access either.
fn is_restricted(catalog: &Catalog, role: &str) -> bool {
    catalog.users.get(role).is_none_or(|user| !user.superuser && catalog.access.is_restricted(role))
}

fn dropped_ms(catalog: &Catalog, name: &str) -> i64 {
    catalog.partners.users_dropped_ms.get(name).copied().unwrap_or(0)
}

/// Returns whether `name` exists, and is still the role that a change at `time_ms` meant.
fn is_same_role(catalog: &Catalog, name: &str, time_ms: i64) -> bool {
    name == EVERYONE || (catalog.has_role(name) && (time_ms <= RESTORED_MS || time_ms >= dropped_ms(catalog, name)))
}

fn dated_role(catalog: &Catalog, name: &str) -> DatedRole {
    let access = catalog.access.roles.get(name).cloned().unwrap_or_default();
    let undated = if access.member_of.is_empty() && access.everywhere == Privileges::NONE { 0 } else { RESTORED_MS };
    let time_ms = catalog.access_times.roles.get(name).copied().unwrap_or(undated);
    DatedRole { access, time_ms, dropped_ms: dropped_ms(catalog, name) }
}

/// Returns an owner or a grant with its time. That is 0 if it was never set, and even lower for a placeholder.
fn dated_entry(catalog: &Catalog, id: DatabaseId, key: &AclKey) -> (AclEntry, i64) {
    let acl = catalog.access.acl(id, &key.0);
    let (entry, undated) = match &key.1 {
        Some(name) => {
            let grant = acl.and_then(|acl| acl.grants.get(name));
            (AclEntry::Grant(name.clone(), grant.cloned().unwrap_or_default()), grant.map_or(0, |_| RESTORED_MS))
        }
        None => {
            let stored = acl.and_then(|acl| acl.owner.as_deref());
            let undated = stored.map_or(0, |owner| if owner == PLACEHOLDER_OWNER { -1 } else { RESTORED_MS });
            (AclEntry::Owner(catalog.access.owner(id, &key.0).to_owned()), undated)
        }
    };
    (entry, catalog.access_times.databases.get(&id).and_then(|times| times.get(key)).copied().unwrap_or(undated))
}

/// Returns whether the source's value replaces the local one. In a tie, the cluster with the higher id wins.
fn is_later<T: PartialEq>((remote, remote_ms): (&T, i64), (local, local_ms): (&T, i64), site: Site) -> bool {
    remote_ms > local_ms || (remote_ms == local_ms && local_ms > 0 && site == Site::Lower && remote != local)
}

/// Merges schema changes and the privileges on them. Returns the part of the privileges that had an effect.
pub(crate) fn merge_schema(
    catalog: &mut Catalog,
    link: u64,
    step: &SchemaWithAccess,
    stamp_ms: i64,
) -> Result<SourceAccess> {
    let id = database_of_link(catalog, link).ok_or_else(link_ended_error)?;
    let before = Arc::clone(database(catalog, id)?);
    super::merge::apply(catalog, link, &step.changes, stamp_ms)?;
    let after = Arc::clone(database(catalog, id)?);
    for view in after.views.values().filter(|view| before.views.get(&view.name) != Some(view)) {
        let object = Object::Relation(view.suid);
        let acl = catalog.access.acl_mut(id, object.clone());
        if let Some(replaced) = step.replaced_views.get(&view.name) {
            acl.clone_from(replaced);
            acl.owner.take_if(|owner| owner == PLACEHOLDER_OWNER);
        }
        if step.restricted_views.contains(&view.name) {
            acl.owner = Some(PLACEHOLDER_OWNER.to_owned());
            catalog.access_times.databases.entry(id).or_default().remove(&(object, None));
        }
    }
    Ok(merge(catalog, &step.access))
}

/// Merges the source's users and privileges. Returns the part of them that had an effect, which is all that the log
/// needs, or the default value if none had.
pub(crate) fn merge(catalog: &mut Catalog, remote: &SourceAccess) -> SourceAccess {
    let site = Site::from_cluster_ids(catalog.cluster_id, remote.cluster);
    let mut merged = SourceAccess { users: merge_users(catalog, &remote.users, site), ..SourceAccess::default() };
    if remote.enforced > (catalog.access_times.enforced_ms, catalog.access.enforced) {
        (catalog.access_times.enforced_ms, catalog.access.enforced) = remote.enforced;
        merged.enforced = remote.enforced;
    }
    let arrived: BTreeSet<&String> = merged.users.iter().map(|record| &record.state.name).collect();
    for (name, role) in &remote.roles {
        let is_same_user = arrived.contains(name)
            || role.dropped_ms >= dropped_ms(catalog, name)
            || role.time_ms >= dropped_ms(catalog, name);
        if is_same_user && (name == EVERYONE || catalog.has_role(name)) && merge_role(catalog, name, role, site) {
            merged.roles.insert(name.clone(), role.clone());
        }
    }
    for (id, paired) in catalog.replication.pairs.clone() {
        let Some((inbound, database)) = paired.inbound.as_ref().zip(catalog.database_by_id(id).cloned()) else {
            continue;
        };
        let views = database.views.values().map(|view| view.suid).collect();
        let merger = AclMerger { database: &database, views, mappings: &inbound.mappings, site };
        for dated in remote.links.get(&inbound.link).into_iter().flatten() {
            if merger.merge_entry(catalog, dated) {
                merged.links.entry(inbound.link).or_default().push(dated.clone());
            }
        }
    }
    if merged == SourceAccess::default() { merged } else { SourceAccess { cluster: remote.cluster, ..merged } }
}

/// Merges the newer ones of the source's users, and returns them. A user that the source has dropped and created again
/// loses the rights of its predecessor.
fn merge_users(catalog: &mut Catalog, remote: &[UserRecord], site: Site) -> Vec<UserRecord> {
    let newer: Vec<_> = remote.iter().filter(|record| users::is_later_record(catalog, record, site)).cloned().collect();
    let before = catalog.clone();
    for record in newer.iter().filter(|record| record.dropped_ms > dropped_ms(&before, &record.state.name)) {
        catalog.users.remove(&record.state.name);
    }
    crate::catalog::access::prune(&before, catalog);
    access_times::prune(&before, catalog);
    catalog.users = before.users;
    newer.iter().for_each(|record| users::merge_record(catalog, record, site));
    newer
}

/// Merges the cluster-wide rights of one user, and returns whether anything changed.
fn merge_role(catalog: &mut Catalog, name: &str, remote: &DatedRole, site: Site) -> bool {
    let local = dated_role(catalog, name);
    let mut access = RoleAccess { restricted: local.access.restricted, ..remote.access.clone() };
    access.member_of.retain(|role| is_same_role(catalog, role, remote.time_ms));
    let wins = is_later((&access, remote.time_ms), (&local.access, local.time_ms), site);
    if wins {
        *catalog.access.role_mut(name) = access;
        catalog.access_times.roles.insert(name.to_owned(), remote.time_ms);
    }
    let restricts = remote.access.restricted && !local.access.restricted;
    if restricts {
        catalog.access.role_mut(name).restricted = true;
    }
    wins || restricts
}

/// Merges the source's owners and grants into one database.
struct AclMerger<'a> {
    database: &'a Database,
    views: BTreeSet<Suid>,
    mappings: &'a BTreeMap<Suid, RelationMapping>,
    site: Site,
}

impl AclMerger<'_> {
    /// Returns an entry with local ids, or `None` if its object does not exist here.
    fn translate(&self, (remote, entry, time_ms): &(Object, AclEntry, i64)) -> Option<(Object, AclEntry, i64)> {
        let mut object = remote.translate(|suid| Some(self.mappings.get(&suid)?.local))?;
        let mut entry = entry.clone();
        let mut is_incomplete = false;
        if let (Object::Relation(suid) | Object::Sequence(suid, _), AclEntry::Grant(_, grant)) = (remote, &mut entry) {
            let mut mapping = self.mappings.get(suid)?;
            if let Some(topic) =
                self.database.relations.get_by_suid(mapping.local).filter(|record| record.topic().is_some())
            {
                mapping =
                    self.mappings.values().find(|source| source.local == self.database.tagged_table(topic).suid)?;
            }
            let columns = &mapping.columns;
            if let Object::Sequence(_, column) = &mut object {
                *column = *columns.get(column)?;
            }
            // A condition on an unknown tag matches nothing. It is backdated, to be merged again if the tag arrives.
            for tag in grant.conditional.iter_mut().flat_map(|(condition, _)| condition.tags_mut()) {
                is_incomplete |= !columns.contains_key(tag);
                *tag = columns.get(tag).copied().unwrap_or(ColumnId::KEY);
            }
        }
        let exists = object.exists_in(self.database, &|suid| self.views.contains(&suid));
        exists.then(|| (object, entry, time_ms - i64::from(is_incomplete && *time_ms > RESTORED_MS)))
    }

    /// Merges one owner or grant, and returns whether anything changed.
    fn merge_entry(&self, catalog: &mut Catalog, remote: &(Object, AclEntry, i64)) -> bool {
        let Some((object, entry, time_ms)) = self.translate(remote) else { return false };
        let (AclEntry::Owner(name) | AclEntry::Grant(name, _)) = &entry;
        let id = self.database.id;
        let key = (object, matches!(entry, AclEntry::Grant(..)).then(|| name.clone()));
        let (local, local_ms) = dated_entry(catalog, id, &key);
        let lacks_creator =
            matches!(&key.0, Object::Defaults { creator, .. } if !is_same_role(catalog, creator, time_ms));
        if lacks_creator
            || !is_same_role(catalog, name, time_ms)
            || !is_later((&entry, time_ms), (&local, local_ms), self.site)
        {
            return false;
        }
        if let (Object::Database, AclEntry::Owner(previous)) = (&key.0, &local)
            && local != entry
            && is_restricted(catalog, previous)
        {
            // The views of the previous owner must not start to read as the new one.
            for suid in &self.views {
                catalog.access.acl_mut(id, Object::Relation(*suid)).owner.get_or_insert_with(|| previous.clone());
            }
        }
        let acl = catalog.access.acl_mut(id, key.0.clone());
        match entry {
            AclEntry::Owner(owner) => acl.owner = Some(owner),
            AclEntry::Grant(name, grant) if grant == Grant::default() => drop(acl.grants.remove(&name)),
            AclEntry::Grant(name, grant) => drop(acl.grants.insert(name, grant)),
        }
        catalog.access_times.databases.entry(id).or_default().insert(key, time_ms);
        true
    }
}
