//! The state transitions of the catalog, which the mnode group replicates. [`apply`] computes the next [`Catalog`] from
//! a [`CatalogChange`].
//!
//! The code is deterministic: the same catalog, change and timestamp give the same result on every replica. All DDL
//! checks that need only metadata are made here, so that the log order alone decides a race between two sessions.

pub(crate) mod access;
pub(crate) mod dnodes;
mod integrity;
mod limits;
pub(crate) mod mnodes;
pub(crate) mod moves;
pub mod passwords;
pub(crate) mod placement;
pub(crate) mod presets;
pub(crate) mod quorum_recovery;
pub(crate) mod recovery;
mod relation;
pub(crate) mod relation_edit;
pub(crate) mod replication;
mod sent_names;
mod serial;
pub(crate) mod split;
mod stream_bindings;
mod streams;
mod users;

use std::sync::Arc;

pub(crate) use model::catalog::defaults::FIRST_DATABASE;
use model::catalog::{CatalogChange, CatalogOutcome, Database, Dnode, Mnode, User, Vgroup, View};
use model::options::DatabaseOptions;
use model::{Catalog, DatabaseId, DnodeId, Result, VgroupId, error, fail};

use crate::identity::FIRST_DNODE;

use dnodes::{not_joined_error, unknown_dnode_error};
pub use model::access::ROOT;

/// The names of the databases that consist of system tables.
pub const SYSTEM_DATABASES: [&str; 3] = ["information_schema", "performance_schema", "pg_catalog"];

/// Applies `change` and returns the new catalog and the result of the change. `stamp_ms` is the leader's time. The new
/// catalog keeps the index of `catalog`; the caller, which knows the log position, must update it.
///
/// # Errors
///
/// The error to report to the client if the change is rejected. The catalog is then unchanged.
pub fn apply(catalog: &Catalog, change: &CatalogChange, stamp_ms: i64) -> Result<(Catalog, CatalogOutcome)> {
    let is_for_new_database = change.is_for_new_database();
    let (creator, change) = change.split_creator();
    if let Some(dropped) = creator.filter(|creator| !catalog.has_role(creator)) {
        fail!(UndefinedObject, "role \"{dropped}\" does not exist");
    }
    recovery::standby::check_change(catalog, change)?;
    recovery::archival::check_drop_lock(catalog, change)?;
    let mut next = catalog.clone();
    let defined = dispatch_change(&mut next, change, stamp_ms)?;
    if matches!((change, &defined), (CatalogChange::CreateDatabase { .. }, CatalogOutcome::Done)) {
        presets::mark_new_database(&mut next, catalog.next.database, is_for_new_database);
    }
    access::adopt_new_objects(catalog, &mut next, change, creator);
    after_change(catalog, &mut next, change, stamp_ms)?;
    Ok((next, defined))
}

fn dispatch_change(next: &mut Catalog, change: &CatalogChange, stamp_ms: i64) -> Result<CatalogOutcome> {
    Ok(match change {
        CatalogChange::Found { cluster_id, endpoint, support_vnodes } => {
            create_cluster(next, *cluster_id, endpoint, *support_vnodes, stamp_ms)?
        }
        CatalogChange::CreateDatabase { name, options, if_not_exists } => {
            create_database(next, name, options, *if_not_exists, stamp_ms)?
        }
        CatalogChange::AlterDatabase { database, options } => alter_database(next, *database, options, stamp_ms)?,
        CatalogChange::DropDatabase { database } => drop_database(next, *database)?,
        CatalogChange::CreateRelation { .. } => relation::create(next, change, stamp_ms)?,
        CatalogChange::AlterRelation { suid, version, change } => {
            relation::alter(next, *suid, *version, change, stamp_ms)?
        }
        CatalogChange::PutRelations { database, edit } => relation_edit::apply(next, *database, edit, stamp_ms)?,
        CatalogChange::DropRelation { suid } => relation::drop(next, *suid)?,
        CatalogChange::CreateView { database, name, query, or_replace } => {
            create_view(next, *database, name, query, *or_replace, stamp_ms)?
        }
        CatalogChange::DropView { database, name } => drop_view(next, *database, name)?,
        CatalogChange::PutUser { user, create } => users::put(next, user, *create, stamp_ms)?,
        CatalogChange::AlterUser { name, created_ms, fields } => users::alter(next, name, *created_ms, fields)?,
        CatalogChange::DropUser { name } => users::drop(next, name)?,
        CatalogChange::TakeWriter => allocate_writer(next),
        CatalogChange::CreateDnode { endpoint, support_vnodes } => {
            dnodes::create(next, endpoint, *support_vnodes, stamp_ms)?
        }
        CatalogChange::CreateMnode { dnode } => dnodes::create_mnode(next, *dnode, stamp_ms)?,
        CatalogChange::Join { endpoint, support_vnodes, uuid } => {
            dnodes::join(next, endpoint, *support_vnodes, *uuid, stamp_ms)?
        }
        CatalogChange::TakeSerials { suid, column, floor, count } => {
            serial::allocate(next, *suid, *column, *floor, *count)?
        }
        CatalogChange::ChangeCounter { suid, column, change } => serial::change(next, (*suid, *column), change)?,
        CatalogChange::Redistribute { vgroup, dnodes } => moves::redistribute(next, *vgroup, dnodes, stamp_ms)?,
        CatalogChange::Balance => moves::balance(next, stamp_ms),
        CatalogChange::MoveDone { vgroup, transaction } => moves::finish_move(next, *vgroup, *transaction, stamp_ms),
        CatalogChange::KillTransaction(id) => moves::kill_transaction(next, *id)?,
        CatalogChange::DropDnode { dnode, force, automatic } => {
            dnodes::begin_drop(next, *dnode, *force, *automatic, stamp_ms)?
        }
        CatalogChange::DnodeGone(dnode) => dnodes::finish_drop(next, *dnode, stamp_ms)?,
        CatalogChange::DropMnode(dnode) => dnodes::drop_mnode(next, *dnode)?,
        CatalogChange::MoveMnode { from, to } => mnodes::relocate(next, *from, *to, stamp_ms)?,
        CatalogChange::DnodeSilent(dnode) => dnodes::mark_unreachable(next, *dnode, stamp_ms),
        CatalogChange::DnodeHeard(dnode) => dnodes::mark_reachable(next, *dnode, stamp_ms),
        CatalogChange::SetZone { dnode, zone } => dnodes::set_zone(next, *dnode, zone)?,
        CatalogChange::SetCapacity { dnode, support_vnodes } => dnodes::set_capacity(next, *dnode, *support_vnodes)?,
        CatalogChange::AcceptLoss(vgroup) => moves::accept_loss(next, *vgroup, stamp_ms)?,
        CatalogChange::LeaderZone { database, zone } => dnodes::set_leader_zone(next, *database, zone)?,
        CatalogChange::Split(vgroup) => split::begin(next, *vgroup, stamp_ms)?,
        CatalogChange::SplitReady { vgroup, transaction, replica } => {
            split::record_ready(next, *vgroup, *transaction, *replica)
        }
        CatalogChange::RaiseLevel { level, known_by } => dnodes::raise_feature_level(next, *level, known_by)?,
        CatalogChange::Outlive { vgroup, replica } => quorum_recovery::begin(next, *vgroup, *replica, stamp_ms)?,
        CatalogChange::Recovery(change) => recovery::apply(next, change, stamp_ms)?,
        CatalogChange::Preset(change) => presets::apply(next, change)?,
        CatalogChange::SetEndpoints { endpoints, is_copy } => dnodes::set_endpoints(next, endpoints, *is_copy),
        CatalogChange::Integrity(change) => integrity::apply(next, change),
        CatalogChange::Replication(change) => replication::apply(next, change, stamp_ms)?,
        CatalogChange::Access(changes) => next.change_access(changes).map(|()| CatalogOutcome::Done)?,
        CatalogChange::MissedRows(message) => moves::record_missed_rows(next, message, stamp_ms),
        CatalogChange::As(..) | CatalogChange::ForNewDatabase(_) => {
            fail!(InternalError, "a catalog change names its creator twice")
        }
    })
}

/// Updates the state that depends on the rest of the catalog, after `change` has turned `catalog` into `next`.
fn after_change(catalog: &Catalog, next: &mut Catalog, change: &CatalogChange, stamp_ms: i64) -> Result<()> {
    streams::after_change(catalog, next, change, stamp_ms)?;
    recovery::finish_restores(next);
    // The WAL archives must record what these two change.
    model::catalog::conversion::convert(catalog, next, stamp_ms);
    sent_names::after_change(catalog, next);
    recovery::after_change(catalog, next, stamp_ms);
    next.successors.retain(|url, _| next.recovery.archives.values().any(|archive| archive.url == *url));
    streams::after_restores(catalog, next, stamp_ms)?;
    recovery::remote_wal::check(catalog, next)?;
    presets::after_change(catalog, next, stamp_ms);
    replication::after_change(catalog, next, change, stamp_ms);
    integrity::after_change(catalog, next, change);
    passwords::convert_stored(next);
    access::prune(catalog, next);
    replication::access_times::after_change(catalog, next, change, stamp_ms);
    if !next.serials.is_empty() {
        serial::prune_counters(next, change);
    }
    Ok(())
}

fn create_cluster(
    catalog: &mut Catalog,
    cluster_id: u64,
    endpoint: &str,
    support_vnodes: u32,
    stamp_ms: i64,
) -> Result<CatalogOutcome> {
    if catalog.cluster_id != 0 {
        fail!(DuplicateObject, "the cluster is already initialized");
    }
    let dnode = catalog.next.dnode;
    let replica = catalog.next.replica;
    catalog.next.dnode = dnode.next();
    catalog.next.replica += 1;
    catalog.cluster_id = cluster_id;
    catalog.created_ms = stamp_ms;
    catalog
        .dnodes
        .insert(dnode, Dnode { id: dnode, endpoint: endpoint.to_owned(), support_vnodes, created_ms: stamp_ms });
    catalog.mnodes.insert(dnode, Mnode { replica, created_ms: stamp_ms });
    let root = User {
        name: ROOT.to_owned(),
        password: None,
        superuser: true,
        enabled: true,
        sysinfo: true,
        createdb: true,
        created_ms: stamp_ms,
    };
    catalog.users.insert(root.name.clone(), root);
    Ok(CatalogOutcome::Done)
}

const fn allocate_writer(catalog: &mut Catalog) -> CatalogOutcome {
    catalog.next.writer += 1;
    CatalogOutcome::Writer(catalog.next.writer - 1)
}

/// Returns a dnode's Raft node id in the mnode group, which replicates the catalog. Every dnode is a member of that
/// group, but only mnodes vote.
///
/// The dnode that created the cluster has id 1. Any other has 2^32 plus its dnode id, which is never reused and does
/// not collide with the replica ids that the catalog allocates.
pub(crate) fn mnode_replica(dnode: DnodeId) -> u64 {
    if dnode == FIRST_DNODE { 1 } else { 1 << 32 | u64::from(dnode.0) }
}

fn create_database(
    catalog: &mut Catalog,
    name: &str,
    options: &DatabaseOptions,
    if_not_exists: bool,
    stamp_ms: i64,
) -> Result<CatalogOutcome> {
    if if_not_exists && catalog.databases.contains_key(name) {
        return Ok(CatalogOutcome::Existed);
    }
    check_database_name(catalog, name, false)?;
    limits::check_options(options, catalog.level)?;
    let id = catalog.next.database;
    catalog.next.database = id.next();
    let mut vgroups = Vec::new();
    for (hash_begin, hash_end) in model::hash::hash_ranges(options.vgroups) {
        let vgroup = catalog.next.vgroup;
        let replicas = placement::place_vgroup(catalog, options.replica)?;
        catalog.next.vgroup = vgroup.next();
        catalog.vgroups.insert(vgroup, Vgroup { id: vgroup, database: id, hash_begin, hash_end, replicas, epoch: 1 });
        vgroups.push(vgroup);
    }
    let database = Database {
        id,
        name: name.to_owned(),
        options: options.clone(),
        created_ms: stamp_ms,
        relations: Default::default(),
        views: std::collections::BTreeMap::new(),
        vgroups,
    };
    catalog.databases.insert(name.to_owned(), Arc::new(database));
    Ok(CatalogOutcome::Done)
}

/// Checks that `name` is valid for a new database and not in use. With `replace`, an existing database may have the
/// name.
fn check_database_name(catalog: &Catalog, name: &str, replace: bool) -> Result<()> {
    limits::check_name("database", name, limits::DATABASE_NAME_BYTES)?;
    if SYSTEM_DATABASES.contains(&name) {
        fail!(DuplicateDatabase, "database name \"{name}\" is reserved for system tables");
    }
    if catalog.databases.contains_key(name) && !replace {
        fail!(DuplicateDatabase, "database \"{name}\" already exists");
    }
    match recovery::restores(catalog).find(|(_, restore)| restore.slice.database.name == name) {
        Some((id, _)) => Err(error!(DuplicateDatabase, "database \"{name}\" is being restored").with_hint(format!(
            "Use SHOW TRANSACTIONS to see the progress of the restore, or KILL TRANSACTION {id} to cancel it"
        ))),
        None => Ok(()),
    }
}

/// Checks that `name` is a valid table name.
pub(crate) fn check_table_name(name: &str) -> Result<()> {
    limits::check_name("table", name, limits::TABLE_NAME_BYTES)
}

fn alter_database(
    catalog: &mut Catalog,
    id: DatabaseId,
    options: &DatabaseOptions,
    stamp_ms: i64,
) -> Result<CatalogOutcome> {
    let old = database(catalog, id)?.options.clone();
    limits::check_options(options, catalog.level)?;
    limits::check_alterable(&old, options)?;
    if options.replica != old.replica {
        moves::set_replica_count(catalog, id, old.replica, options.replica, stamp_ms)?;
    }
    database_mut(catalog, id)?.options = options.clone();
    Ok(CatalogOutcome::Done)
}

fn drop_database(catalog: &mut Catalog, id: DatabaseId) -> Result<CatalogOutcome> {
    replication::check_droppable(catalog, id)?;
    let name = database(catalog, id)?.name.clone();
    catalog.databases.remove(&name);
    catalog.vgroups.retain(|_, vgroup| vgroup.database != id);
    recovery::remove_database_state(catalog, id);
    moves::prune_dropped(catalog);
    Ok(CatalogOutcome::Done)
}

fn create_view(
    catalog: &mut Catalog,
    id: DatabaseId,
    name: &str,
    query: &str,
    or_replace: bool,
    stamp_ms: i64,
) -> Result<CatalogOutcome> {
    limits::check_name("view", name, limits::TABLE_NAME_BYTES)?;
    let suid = catalog.next.suid;
    let database = database_mut(catalog, id)?;
    if database.relations.contains_key(name) || (database.views.contains_key(name) && !or_replace) {
        fail!(DuplicateTable, "relation \"{name}\" already exists");
    }
    let view = View { suid, name: name.to_owned(), query: query.to_owned(), created_ms: stamp_ms };
    database.views.insert(name.to_owned(), Arc::new(view));
    catalog.next.suid = suid.next();
    Ok(CatalogOutcome::Relation(suid))
}

fn drop_view(catalog: &mut Catalog, id: DatabaseId, name: &str) -> Result<CatalogOutcome> {
    match database_mut(catalog, id)?.views.remove(name) {
        Some(_) => Ok(CatalogOutcome::Done),
        None => Err(error!(UndefinedTable, "view \"{name}\" does not exist")),
    }
}

/// Returns the database with this id, or error 3D000.
fn database(catalog: &Catalog, id: DatabaseId) -> Result<&Arc<Database>> {
    catalog.database_by_id(id).ok_or_else(|| database_dropped_error(id))
}

/// Returns the database with this id for modification, and copies it first if it is shared.
fn database_mut(catalog: &mut Catalog, id: DatabaseId) -> Result<&mut Database> {
    let found = catalog.databases.values_mut().find(|database| database.id == id);
    found.map(Arc::make_mut).ok_or_else(|| database_dropped_error(id))
}

fn database_dropped_error(id: DatabaseId) -> model::Error {
    error!(InvalidCatalogName, "database {id} does not exist")
        .with_detail("It was dropped while the statement was running")
}

/// Returns the vgroup with this id, or error 42704.
fn vgroup(catalog: &Catalog, id: VgroupId) -> Result<&Vgroup> {
    catalog.vgroups.get(&id).ok_or_else(|| {
        error!(UndefinedObject, "vgroup {} does not exist", id.0)
            .with_hint("Use SHOW VGROUPS to list the vgroups of a database")
    })
}

#[cfg(test)]
mod conversion_tests;
#[cfg(test)]
mod tests;
