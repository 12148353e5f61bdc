//! RESTORE: a database gets new ids and places, and is shown when its replicas are built.

use std::collections::BTreeSet;
use std::sync::Arc;

use model::catalog::{Database, Defined, Replica, Vgroup};
use model::moves::Purpose;
use model::presets::DatabasePresets;
use model::recovery::{Numbers, Restore, Slice};
use model::{Catalog, Error, Result, Suid, error, fail, level};

use super::{end, restores, standby};
use crate::catalog::split::EPOCHS;
use crate::catalog::{FIRST_DATABASE, drop_database, free_name, limits, moves, placement};

/// Whether a database is the one that every cluster is founded with, and as empty.
pub(crate) fn is_untouched(database: &Database) -> bool {
    database.name == FIRST_DATABASE && database.relations.is_empty() && database.views.is_empty()
}

/// Whether the database that has a name may give way to a restored one.
fn gives_way(catalog: &Catalog, name: &str) -> bool {
    catalog.is_standby() || catalog.database(name).is_none_or(|database| is_untouched(database))
}

fn hint(hint: &str) -> impl Fn(Error) -> Error {
    move |error| error.with_hint(hint)
}

pub(super) fn begin(
    catalog: &mut Catalog,
    mut restore: Restore,
    presets: Option<&DatabasePresets>,
    stamp_ms: i64,
) -> Result<Defined> {
    let name = &restore.slice.database.name;
    if !gives_way(catalog, name) {
        free_name(catalog, name, false).map_err(hint("RESTORE DATABASE … AS another name puts it beside"))?;
    }
    free_name(catalog, name, true)?;
    match restore.follow {
        Some(_) => standby::of(catalog).map(|_| ())?,
        None if catalog.is_standby() => return Err(standby::read_only()),
        None => rename(catalog, &mut restore),
    }
    let (database, vgroups) = (&mut restore.slice.database, &mut restore.slice.vgroups);
    let options = &mut database.options;
    options.replica = restore.options.replica.unwrap_or(options.replica);
    options.keep_minutes = restore.options.keep_minutes.unwrap_or(options.keep_minutes);
    options.vgroups = u32::try_from(vgroups.len()).unwrap_or(u32::MAX);
    limits::options(options)?;
    database.id = catalog.next.database;
    catalog.next.database = database.id.next();
    // Above all that their vnodes have seen, and never 1, which would found an empty group.
    vgroups.iter_mut().for_each(|vgroup| vgroup.epoch += EPOCHS);
    let id = database.id;
    place(catalog, &mut restore.slice, |_, _| true)
        .map_err(hint("Start more dnodes, or ask for fewer replicas: WITH (REPLICA = 1)"))?;
    if let Some(DatabasePresets { settings, lifetimes }) = presets.cloned() {
        let renamed = |suid| if restore.follow.is_some() { Some(suid) } else { restore.suids.get(&suid).copied() };
        let lifetimes = lifetimes.into_iter().filter_map(|(suid, own)| Some((renamed(suid)?, own))).collect();
        catalog.presets.databases.insert(id, DatabasePresets { settings, lifetimes });
    }
    Ok(Defined::Transaction(moves::begin(catalog, Purpose::Restore(Arc::new(restore)), stamp_ms)))
}

/// Gives the chosen vgroups of a restore new ids and replicas. The catalog stays as it is if that fails.
fn place(catalog: &mut Catalog, slice: &mut Slice, is_chosen: impl Fn(&Catalog, &Vgroup) -> bool) -> Result<()> {
    // Placing counts what the catalog shows.
    let mut shown = catalog.clone();
    shown.vgroups.extend(catalog.parts().map(|part| (part.id, part.clone())));
    for vgroup in slice.vgroups.iter_mut().filter(|vgroup| is_chosen(catalog, vgroup)) {
        let replicas = placement::place(&mut shown, slice.database.options.replica)?;
        let id = shown.next.vgroup;
        *vgroup = Vgroup { id, database: slice.database.id, replicas, ..*vgroup };
        shown.next.vgroup = id.next();
        shown.vgroups.insert(id, vgroup.clone());
    }
    slice.database.vgroups = slice.vgroups.iter().map(|vgroup| vgroup.id).collect();
    if let Some(why) = catalog.restore_obstacle(slice).filter(|_| catalog.level >= level::RESTORES) {
        fail!(CannotConnectNow, "database \"{}\" cannot be restored now: {why}", slice.database.name);
    }
    catalog.next = shown.next;
    Ok(())
}

/// Places the vgroups of a restore again that wait for a dnode, if others can take them. Their replicas are built from the start.
fn relocate(catalog: &mut Catalog, transaction: u64, restore: &Restore) {
    let mut moved = restore.clone();
    if place(catalog, &mut moved.slice, |catalog, vgroup| !catalog.awaited_dnodes(vgroup).is_empty()).is_err() {
        return;
    }
    let replicas: BTreeSet<u64> =
        moved.slice.vgroups.iter().flat_map(Vgroup::vnodes).map(|replica| replica.id).collect();
    moved.built.retain(|replica, _| replicas.contains(replica));
    if let Some(own) = catalog.work.transactions.get_mut(&transaction) {
        own.purpose = Purpose::Restore(Arc::new(moved));
    }
}

/// Gives relations and views new suids: the old ones may be in use here.
fn rename(catalog: &mut Catalog, restore: &mut Restore) {
    let Restore { slice, suids, .. } = restore;
    let mut renew = |suid: &mut Suid| {
        suids.insert(std::mem::replace(suid, catalog.next.suid), catalog.next.suid);
        catalog.next.suid = suid.next();
    };
    slice.database.relations.values_mut().for_each(|relation| renew(&mut Arc::make_mut(relation).suid));
    slice.database.views.values_mut().for_each(|view| renew(&mut Arc::make_mut(view).suid));
    let serials =
        slice.numbers.serials.iter().filter_map(|(suid, column, next)| Some((*suids.get(suid)?, *column, *next)));
    slice.numbers = Numbers { suid: catalog.next.suid, serials: serials.collect() };
}

pub(super) fn built(catalog: &mut Catalog, transaction: u64, replica: u64, damaged: &[String]) {
    if let Some(Purpose::Restore(restore)) = catalog.work.transactions.get_mut(&transaction).map(|own| &mut own.purpose)
    {
        Arc::make_mut(restore).built.entry(replica).or_insert_with(|| damaged.to_vec());
    }
}

/// Ends the restores that are done, and those that never will be.
pub(super) fn settle(catalog: &mut Catalog) {
    let all: Vec<_> = restores(catalog).map(|(id, restore)| (id, Arc::clone(restore))).collect();
    for (id, restore) in all {
        match check(catalog, &restore) {
            Ok(()) if catalog.level >= level::RESTORES && catalog.restore_obstacle(&restore.slice).is_some() => {
                relocate(catalog, id, &restore);
            }
            Ok(()) if !restore.slice.vgroups.iter().all(|vgroup| is_built(catalog, &restore, vgroup)) => {}
            checked => {
                let outcome = checked.and_then(|()| show(catalog, &restore));
                end(catalog, id, outcome);
            }
        }
    }
}

/// Whether most replicas are, and nobody else answers. Those get theirs from the rest.
fn is_built(catalog: &Catalog, restore: &Restore, vgroup: &Vgroup) -> bool {
    let (built, rest): (Vec<&Replica>, Vec<_>) = vgroup.vnodes().partition(|of| restore.built.contains_key(&of.id));
    built.len() > rest.len() && rest.iter().all(|replica| catalog.work.silent.contains_key(&replica.dnode))
}

fn check(catalog: &Catalog, restore: &Restore) -> Result<()> {
    let name = &restore.slice.database.name;
    for vgroup in &restore.slice.vgroups {
        if let Some(leaves) = vgroup.replicas.iter().find(|replica| catalog.work.draining(replica.dnode).is_some()) {
            return Err(error!(
                SerializationFailure,
                "dnode {} was dropped while \"{name}\" was restored", leaves.dnode.0
            )
            .with_hint("Run the statement again"));
        }
        if vgroup.vnodes().filter_map(|replica| restore.built.get(&replica.id)).collect::<BTreeSet<_>>().len() > 1 {
            fail!(
                DataCorrupted,
                "the replicas of \"{name}\" would differ: the store does not give all of them the same"
            );
        }
    }
    if !gives_way(catalog, name) {
        fail!(DuplicateDatabase, "database \"{name}\" has got tables while it was restored");
    }
    Ok(())
}

/// Gives what is damaged.
fn show(catalog: &mut Catalog, restore: &Restore) -> Result<Vec<String>> {
    let database = &restore.slice.database;
    if let Some(old) = catalog.database(&database.name).map(|old| old.id) {
        drop_database(catalog, old)?;
    }
    catalog.databases.insert(database.name.clone(), Arc::new(database.clone()));
    catalog.vgroups.extend(restore.slice.vgroups.iter().map(|vgroup| (vgroup.id, vgroup.clone())));
    take_numbers(catalog, &restore.slice.numbers);
    if let Some((standby, followed)) = catalog.recovery.standby.as_mut().zip(restore.follow.clone()) {
        standby.databases.insert(database.name.clone(), followed);
    }
    Ok(restore.built.values().flatten().cloned().collect::<BTreeSet<_>>().into_iter().collect())
}

/// None below these is given out from now on.
pub(super) fn take_numbers(catalog: &mut Catalog, numbers: &Numbers) {
    catalog.next.suid = catalog.next.suid.max(numbers.suid);
    for (suid, column, next) in &numbers.serials {
        catalog.serials.entry((*suid, *column)).and_modify(|known| *known = (*known).max(*next)).or_insert(*next);
    }
}
