//! Catalog changes for replication between clusters: REPLICA objects and the replication links of databases. The data
//! is replicated by `crate::replication`.

pub(crate) mod abandoned;
pub(crate) mod access;
pub(super) mod access_times;
mod column_conflicts;
pub(crate) mod definitions;
pub(crate) mod lifetimes;
pub(crate) mod lineage;
pub(crate) mod merge;
mod modification_times;
pub(crate) mod ownership;
mod partners;
mod properties;
pub(crate) mod schema_mapping;
pub(super) mod streams;
pub(crate) mod users;

use std::sync::Arc;

use model::catalog::{CatalogChange, CatalogOutcome, User};
use model::replication::{Alteration, DatabaseLinks, Inbound, RemoteDatabase, Replica, ReplicationChange};
use model::{Catalog, DatabaseId, Error, Result, VgroupId, error, fail, feature_level};

use super::recovery::standby;
use super::{database, limits};

/// The status message for replication that was stopped because the server was started from a copy of a data directory
/// ([`stop_in_copy`]). The text is stored in the catalog and compared, so it must not change.
const STOPPED_IN_COPY: &str = "this is a copy of the data directory, started under another endpoint. \
    If it replaces the original for good, say ALTER REPLICA ALL RESTART";

/// Like [`STOPPED_IN_COPY`], for a copy whose source has found the original running.
pub(crate) const STOPPED_BY_ORIGINAL: &str = "this is a copy of the data directory, and its original is running. \
    If it replaces the original for good, stop the original and run ALTER REPLICA ALL RESTART";

/// Returns the status message of a replica that was stopped because this cluster is a copy.
pub(crate) fn copy_note(replica: &Replica) -> Option<&str> {
    replica.note.as_deref().filter(|note| [STOPPED_IN_COPY, STOPPED_BY_ORIGINAL].contains(note))
}

/// Applies a catalog change for replication between clusters, such as CREATE REPLICA or the start of a link. A standby
/// rejects all such changes.
pub(super) fn apply(catalog: &mut Catalog, change: &ReplicationChange, stamp_ms: i64) -> Result<CatalogOutcome> {
    if catalog.is_standby() {
        return Err(standby::read_only_error());
    }

    match change {
        ReplicationChange::Create(name, replica) => {
            limits::check_name("replica", name, limits::DATABASE_NAME_BYTES)?;
            if catalog.replication.replicas.contains_key(name) {
                fail!(DuplicateObject, "replica \"{name}\" already exists");
            }
            catalog.replication.replicas.insert(name.clone(), replica.clone());
        }
        ReplicationChange::Alter(name, alteration) => {
            alter(catalog.replication.replicas.get_mut(name).ok_or_else(|| unknown_replica_error(name))?, alteration);
        }
        ReplicationChange::Drop(name) => {
            if inbound_links(catalog, name).next().is_some() {
                fail!(ObjectInUse, "cannot drop replica \"{name}\": a database was added to it concurrently");
            }
            catalog.replication.replicas.remove(name);
        }
        ReplicationChange::Link(database, other, link, replica) => {
            add_inbound_link(catalog, *database, *other, *link, replica)?
        }
        ReplicationChange::Subscribe(database, other, outbound) => {
            ensure_paired(catalog, *database, *other)?.outbound = Some(outbound.clone());
        }
        ReplicationChange::Lifetimes(database, theirs) => lifetimes::apply_newer(catalog, *database, theirs)?,
        ReplicationChange::Abandon(link) => _ = catalog.abandoned_links.insert(*link),
        ReplicationChange::Mode(link, mode) => {
            link_state_mut(catalog, *link)?.outbound.iter_mut().for_each(|outbound| outbound.mode = *mode);
        }
        ReplicationChange::Unlink(link) => {
            if let Ok(paired) = link_state_mut(catalog, *link) {
                paired.inbound.take_if(|inbound| inbound.link == *link);
                paired.outbound.take_if(|outbound| outbound.link == *link);
            }
            catalog.replication.pairs.retain(|_, paired| paired.inbound.is_some() || paired.outbound.is_some());
        }
        ReplicationChange::Stop(link, stopped) => {
            let inbound = inbound_mut(catalog, *link)?;
            inbound.stopped = *stopped;
            inbound.notes.clear();
        }
        ReplicationChange::Note(link, vgroup, note) => {
            let notes = &mut inbound_mut(catalog, *link)?.notes;
            notes.remove(vgroup);
            notes.extend(note.clone().map(|note| (*vgroup, note)));
        }
        ReplicationChange::MergeSchema(link, index, joined) => {
            schema_mapping::apply(catalog, *link, *index, joined, stamp_ms)?
        }
        ReplicationChange::Users(states, site) => {
            states.iter().for_each(|state| users::merge_state(catalog, state, *site))
        }
        ReplicationChange::Partner(change) => partners::apply(catalog, change, stamp_ms)?,
    }
    Ok(CatalogOutcome::Done)
}

/// Runs after every catalog change, with `old` as the previous catalog. Records the modification times that replication
/// between clusters needs, and removes its records about objects that no longer exist.
pub(super) fn after_change(old: &Catalog, catalog: &mut Catalog, change: &CatalogChange, stamp_ms: i64) {
    if catalog.level >= feature_level::PARTNERS {
        partners::after_change(catalog, change);
        modification_times::after_change(old, catalog, change, stamp_ms);
        lineage::record_start(old, catalog, stamp_ms);
        users::after_change(old, catalog, change, stamp_ms);
    } else if catalog.replication.pairs.is_empty() && catalog.replication.replicas.is_empty() {
        catalog.replication.users_ms = Default::default();
    } else if let CatalogChange::PutUser { user: User { name, .. }, .. }
    | CatalogChange::AlterUser { name, .. }
    | CatalogChange::DropUser { name } = change
    {
        users::record_change(catalog, name, stamp_ms);
    }
    lifetimes::after_change(catalog, change, stamp_ms);
    abandoned::prune(catalog);
    let replication = &mut catalog.replication;
    // Remove the notes of vgroups that were split.
    let is_gone = |vgroup: &VgroupId| *vgroup != VgroupId::MNODE && !catalog.vgroups.contains_key(vgroup);
    for paired in replication.pairs.values_mut() {
        if paired.inbound.iter().any(|inbound| inbound.notes.keys().any(is_gone)) {
            Arc::make_mut(paired)
                .inbound
                .iter_mut()
                .for_each(|inbound| inbound.notes.retain(|vgroup, _| !is_gone(vgroup)));
        }
    }
}

/// Returns error 42704 for a replica that does not exist.
pub(crate) fn unknown_replica_error(name: &str) -> Error {
    error!(UndefinedObject, "replica \"{name}\" does not exist").with_hint("Use SHOW REPLICAS to list the replicas")
}

/// Returns error 55000 for a replication link that no longer exists.
pub(crate) fn link_ended_error() -> Error {
    error!(ObjectNotInPrerequisiteState, "the replication link to the other cluster no longer exists")
}

/// Returns the databases that the named REPLICA object (CREATE REPLICA) replicates from its source cluster, each with
/// its inbound link.
pub(crate) fn inbound_links<'a>(
    catalog: &'a Catalog,
    replica: &'a str,
) -> impl Iterator<Item = (DatabaseId, &'a Inbound)> {
    let all = catalog.replication.pairs.iter().filter_map(|(id, paired)| Some((*id, paired.inbound.as_ref()?)));
    all.filter(move |(_, inbound)| inbound.replica == replica)
}

/// Returns the database that an inbound or outbound link belongs to.
pub(crate) fn database_of_link(catalog: &Catalog, link: u64) -> Option<DatabaseId> {
    let has = |paired: &DatabaseLinks| {
        paired
            .inbound
            .iter()
            .map(|inbound| inbound.link)
            .chain(paired.outbound.iter().map(|outbound| outbound.link))
            .any(|id| id == link)
    };
    catalog.replication.pairs.iter().find(|(_, paired)| has(paired)).map(|(id, _)| *id)
}

/// Rejects DROP DATABASE of a replicated database. Otherwise the partner cluster would keep retaining deletes for it,
/// or would recreate it.
pub(super) fn check_droppable(catalog: &Catalog, id: DatabaseId) -> Result<()> {
    let name = &database(catalog, id)?.name;
    let way_out = match (catalog.inbound(id), catalog.outbound(id)) {
        (Some(inbound), _) => {
            format!("Stop replicating it first with ALTER REPLICA {} DROP DATABASE {name}", inbound.replica)
        }
        (_, Some(outbound)) => {
            format!(
                "Remove it from replica {} on {}, or run DROP SUBSCRIBER OF DATABASE {name}",
                outbound.replica, outbound.sink
            )
        }
        (None, None) => return Ok(()),
    };
    Err(error!(ObjectInUse, "cannot drop database \"{name}\": it is replicated with another cluster")
        .with_hint(way_out))
}

/// Stops replication from all source clusters, for a server started from a copy of another server's data directory.
/// Otherwise the copy would confirm changes to the source, and the original server would never receive them.
pub(crate) fn stop_in_copy(catalog: &mut Catalog) {
    for replica in catalog.replication.replicas.values_mut() {
        (replica.stopped, replica.note) = (true, Some(STOPPED_IN_COPY.to_owned()));
    }
    for inbound in catalog.replication.pairs.values_mut().filter_map(|paired| Arc::make_mut(paired).inbound.as_mut()) {
        inbound.stopped = true;
        inbound.notes.clear();
    }
}

/// Applies one ALTER REPLICA action to the definition of a replica.
pub(crate) fn alter(replica: &mut Replica, alteration: &Alteration) {
    match alteration.clone() {
        Alteration::Source(url, source) => (replica.url, replica.source) = (url, source),
        Alteration::Sink(sink) => replica.sink = sink,
        Alteration::Mode(mode) => replica.mode = mode,
        Alteration::Users(users) => replica.users = users,
        Alteration::NewDatabases(seconds) => replica.new_databases_s = seconds,
        Alteration::Unwanted(name) => drop(replica.excluded.insert(name)),
        Alteration::Stopped(stopped) => (replica.stopped, replica.note) = (stopped, None),
        Alteration::Note(note) => replica.note = note,
        Alteration::Reverse(_) => {}
    }
}

fn add_inbound_link(
    catalog: &mut Catalog,
    id: DatabaseId,
    other: RemoteDatabase,
    link: u64,
    replica: &str,
) -> Result<()> {
    let name = database(catalog, id)?.name.clone();
    catalog.replication.replicas.get_mut(replica).ok_or_else(|| unknown_replica_error(replica))?.excluded.remove(&name);
    match &mut ensure_paired(catalog, id, other)?.inbound {
        Some(known) => fail!(DuplicateObject, "database \"{name}\" already belongs to replica \"{}\"", known.replica),
        free => *free = Some(Inbound { link, replica: replica.to_owned(), ..Inbound::default() }),
    }
    Ok(())
}

/// Returns the replication state that pairs a database with `other`, and creates it if necessary. Fails if the database
/// has a different partner.
fn ensure_paired(catalog: &mut Catalog, id: DatabaseId, other: RemoteDatabase) -> Result<&mut DatabaseLinks> {
    let name = database(catalog, id)?.name.clone();
    let has_new_partner = catalog.partner(id).is_some_and(|partner| partner.other != other);
    if has_new_partner && catalog.level >= feature_level::RELEASE_1_2 {
        streams::adopt_remote_groups(super::database_mut(catalog, id)?);
    }

    let new = || Arc::new(DatabaseLinks { other, inbound: None, outbound: None });
    let paired = catalog.replication.pairs.entry(id).or_insert_with(new);
    if paired.other != other {
        return Err(error!(
            ObjectInUse,
            "database \"{name}\" is already replicated with another database, and can have only one partner"
        )
        .with_hint(format!(
            "If the old partner is permanently lost, run DROP REPLICA … FORCE and DROP SUBSCRIBER OF \
                 DATABASE {name} on the surviving cluster"
        )));
    }
    Ok(Arc::make_mut(paired))
}

fn link_state_mut(catalog: &mut Catalog, link: u64) -> Result<&mut DatabaseLinks> {
    let paired = database_of_link(catalog, link).and_then(|id| catalog.replication.pairs.get_mut(&id));
    paired.map(Arc::make_mut).ok_or_else(link_ended_error)
}

fn inbound_mut(catalog: &mut Catalog, link: u64) -> Result<&mut Inbound> {
    link_state_mut(catalog, link)?.inbound.as_mut().filter(|inbound| inbound.link == link).ok_or_else(link_ended_error)
}
