//! The catalog state of RESTORE. A restored database gets new ids and replica placements, and becomes visible once its
//! replicas are built.

use std::collections::BTreeSet;
use std::sync::Arc;

use model::catalog::conversion::convert_database;
use model::catalog::moves::TransactionKind;
use model::catalog::presets::DatabasePresets;
use model::catalog::{CatalogOutcome, Database, Replica, Vgroup};
use model::recovery::{DatabaseMetadata, IdCounters, Restore};
use model::{Catalog, Error, Result, Suid, error, fail, feature_level};

use super::{finish_job, restores, standby};
use crate::catalog::split::EPOCHS;
use crate::catalog::{FIRST_DATABASE, check_database_name, drop_database, limits, moves, placement};

/// Returns whether a database is the initial `postgres` database and is still empty.
pub(crate) fn is_empty_initial_database(database: &Database) -> bool {
    database.name == FIRST_DATABASE && database.relations.is_empty() && database.views.is_empty()
}

/// Returns whether a database may be restored under `name`. The name must be free or belong to the empty initial
/// `postgres` database, except on a standby, which replaces existing databases.
fn can_take_name(catalog: &Catalog, name: &str) -> bool {
    catalog.is_standby() || catalog.database(name).is_none_or(|database| is_empty_initial_database(database))
}

fn add_hint(hint: &str) -> impl Fn(Error) -> Error {
    move |error| error.with_hint(hint)
}

/// Starts a restore: assigns new ids, places the vgroups and returns the transaction.
pub(super) fn begin(
    catalog: &mut Catalog,
    mut restore: Restore,
    presets: Option<&DatabasePresets>,
    stamp_ms: i64,
) -> Result<CatalogOutcome> {
    let name = &restore.slice.database.name;
    if !can_take_name(catalog, name) {
        check_database_name(catalog, name, false)
            .map_err(add_hint("Use RESTORE DATABASE … AS to restore it under another name"))?;
    }
    check_database_name(catalog, name, true)?;
    match restore.follow {
        Some(_) => standby::standby_mut(catalog).map(|_| ())?,
        None if catalog.is_standby() => return Err(standby::read_only_error()),
        None => reassign_suids(catalog, &mut restore),
    }

    let database = &mut restore.slice.database;
    let vgroups = &mut restore.slice.vgroups;
    let options = &mut database.options;
    let mut presets = presets.cloned();
    // A KEEP in the statement holds as it is written, so the conversion comes first.
    if catalog.is_converted() {
        convert_database(options, presets.get_or_insert_default(), stamp_ms);
    }
    options.replica = restore.options.replica.unwrap_or(options.replica);
    options.keep_minutes = restore.options.keep_minutes.unwrap_or(options.keep_minutes);
    options.vgroups = u32::try_from(vgroups.len()).unwrap_or(u32::MAX);
    limits::check_options(options, catalog.level)?;

    database.id = catalog.next.database;
    catalog.next.database = database.id.next();
    // The epoch must exceed all that the vnodes have seen. It must not be 1, which would initialize an empty group.
    vgroups.iter_mut().for_each(|vgroup| vgroup.epoch += EPOCHS);
    let id = database.id;
    place_vgroups(catalog, &mut restore.slice, |_, _| true)
        .map_err(add_hint("Start more dnodes, or request fewer replicas: WITH (REPLICA = 1)"))?;

    // A standby keeps the relation ids of its source. Any other restore has assigned new ones.
    if let Some(DatabasePresets { settings, lifetimes }) = presets {
        let renamed = |suid| if restore.follow.is_some() { Some(suid) } else { restore.suids.get(&suid).copied() };
        let lifetimes = lifetimes.into_iter().filter_map(|(suid, lifetime)| Some((renamed(suid)?, lifetime))).collect();
        catalog.presets.databases.insert(id, DatabasePresets { settings, lifetimes });
    }

    Ok(CatalogOutcome::Transaction(moves::begin_transaction(
        catalog,
        TransactionKind::Restore(Arc::new(restore)),
        stamp_ms,
    )))
}

/// Gives new ids to the vgroups of a restore for which `is_chosen` is true, and places their replicas on dnodes. Leaves
/// the catalog unchanged on failure.
fn place_vgroups(
    catalog: &mut Catalog,
    slice: &mut DatabaseMetadata,
    is_chosen: impl Fn(&Catalog, &Vgroup) -> bool,
) -> Result<()> {
    // Placement counts only visible vgroups, so add the pending ones to a copy of the catalog.
    let mut shown = catalog.clone();
    shown.vgroups.extend(catalog.pending_vgroups().map(|part| (part.id, part.clone())));
    for vgroup in slice.vgroups.iter_mut().filter(|vgroup| is_chosen(catalog, vgroup)) {
        let replicas = placement::place_vgroup(&mut shown, slice.database.options.replica)?;
        let id = shown.next.vgroup;
        *vgroup = Vgroup { id, database: slice.database.id, replicas, ..*vgroup };
        shown.next.vgroup = id.next();
        shown.vgroups.insert(id, vgroup.clone());
    }
    slice.database.vgroups = slice.vgroups.iter().map(|vgroup| vgroup.id).collect();
    if let Some(why) = catalog.restore_obstacle(slice).filter(|_| catalog.level >= feature_level::RESTORES) {
        fail!(CannotConnectNow, "database \"{}\" cannot be restored now: {why}", slice.database.name);
    }
    catalog.next = shown.next;
    Ok(())
}

/// Reassigns the vgroups whose restore is blocked by unreachable dnodes to other dnodes, if possible. Their restore
/// then starts over.
fn relocate_waiting_vgroups(catalog: &mut Catalog, transaction: u64, restore: &Restore) {
    let mut moved = restore.clone();
    if place_vgroups(catalog, &mut moved.slice, |catalog, vgroup| !catalog.awaited_dnodes(vgroup).is_empty()).is_err() {
        return;
    }
    let replicas: BTreeSet<u64> =
        moved.slice.vgroups.iter().flat_map(Vgroup::vnodes).map(|replica| replica.id).collect();
    moved.built.retain(|replica, _| replicas.contains(replica));
    if let Some(record) = catalog.work.transactions.get_mut(&transaction) {
        record.purpose = TransactionKind::Restore(Arc::new(moved));
    }
}

/// Assigns new suids to the restored relations and views, because the old ones may be in use in this cluster.
fn reassign_suids(catalog: &mut Catalog, restore: &mut Restore) {
    let Restore { slice, suids, .. } = restore;
    let mut renew = |suid: &mut Suid| {
        suids.insert(std::mem::replace(suid, catalog.next.suid), catalog.next.suid);
        catalog.next.suid = suid.next();
    };
    slice.database.relations.values_mut().for_each(|relation| renew(&mut Arc::make_mut(relation).suid));
    slice.database.views.values_mut().for_each(|view| renew(&mut Arc::make_mut(view).suid));
    crate::catalog::streams::remap_sources(&mut slice.database, suids);
    let serials =
        slice.numbers.serials.iter().filter_map(|(suid, column, next)| Some((*suids.get(suid)?, *column, *next)));
    slice.numbers = IdCounters { suid: catalog.next.suid, serials: serials.collect() };
}

/// Records that a replica has finished restoring. `damaged` describes the data that it skipped because of damage in the
/// object store.
pub(super) fn record_built_replica(catalog: &mut Catalog, transaction: u64, replica: u64, damaged: &[String]) {
    if let Some(TransactionKind::Restore(restore)) =
        catalog.work.transactions.get_mut(&transaction).map(|record| &mut record.purpose)
    {
        Arc::make_mut(restore).built.entry(replica).or_insert_with(|| damaged.to_vec());
    }
}

/// Ends the restores that have finished or can no longer succeed.
pub(in crate::catalog) fn finish_restores(catalog: &mut Catalog) {
    let all: Vec<_> = restores(catalog).map(|(id, restore)| (id, Arc::clone(restore))).collect();
    for (id, restore) in all {
        match check(catalog, &restore) {
            Ok(())
                if catalog.level >= feature_level::RESTORES && catalog.restore_obstacle(&restore.slice).is_some() =>
            {
                relocate_waiting_vgroups(catalog, id, &restore);
            }
            Ok(()) if !restore.slice.vgroups.iter().all(|vgroup| is_built(catalog, &restore, vgroup)) => {}
            checked => {
                let outcome = checked.and_then(|()| publish_database(catalog, &restore));
                finish_job(catalog, id, outcome);
            }
        }
    }
}

/// Returns whether a vgroup counts as restored: a majority of its replicas have finished, and all others are
/// unreachable. The unreachable ones copy the data from the majority later.
fn is_built(catalog: &Catalog, restore: &Restore, vgroup: &Vgroup) -> bool {
    let (built, rest): (Vec<&Replica>, Vec<_>) =
        vgroup.vnodes().partition(|replica| restore.built.contains_key(&replica.id));
    built.len() > rest.len() && rest.iter().all(|replica| catalog.work.unreachable.contains_key(&replica.dnode))
}

fn check(catalog: &Catalog, restore: &Restore) -> Result<()> {
    let name = &restore.slice.database.name;
    for vgroup in &restore.slice.vgroups {
        if let Some(leaves) =
            vgroup.replicas.iter().find(|replica| catalog.work.drain_transaction(replica.dnode).is_some())
        {
            return Err(error!(
                SerializationFailure,
                "cannot restore database \"{name}\": dnode {}, which was to host it, is being dropped", leaves.dnode.0
            )
            .with_hint("Run the statement again"));
        }
        if vgroup.vnodes().filter_map(|replica| restore.built.get(&replica.id)).collect::<BTreeSet<_>>().len() > 1 {
            fail!(
                DataCorrupted,
                "the restored replicas of database \"{name}\" differ: the object store returned different \
                     data to different dnodes"
            );
        }
    }
    if !can_take_name(catalog, name) {
        fail!(DuplicateDatabase, "cannot restore over database \"{name}\": tables were created in it meanwhile");
    }
    Ok(())
}

/// Makes a restored database visible in the catalog. Returns descriptions of the damaged data that the restore found.
fn publish_database(catalog: &mut Catalog, restore: &Restore) -> Result<Vec<String>> {
    let database = &restore.slice.database;
    if let Some(old) = catalog.database(&database.name).map(|old| old.id) {
        drop_database(catalog, old)?;
    }
    catalog.databases.insert(database.name.clone(), Arc::new(database.clone()));
    catalog.vgroups.extend(restore.slice.vgroups.iter().map(|vgroup| (vgroup.id, vgroup.clone())));
    advance_counters(catalog, &restore.slice.numbers);
    if let Some((standby, followed)) = catalog.recovery.standby.as_mut().zip(restore.follow.clone()) {
        standby.databases.insert(database.name.clone(), followed);
    }
    Ok(restore.built.values().flatten().cloned().collect::<BTreeSet<_>>().into_iter().collect())
}

/// Advances the suid and SERIAL counters to at least `numbers`, so that lower values are never allocated again.
pub(super) fn advance_counters(catalog: &mut Catalog, numbers: &IdCounters) {
    catalog.next.suid = catalog.next.suid.max(numbers.suid);
    model::catalog::counter::Counter::merge_all(&mut catalog.serials, &numbers.serials);
}
