//! The catalog state of a standby: a read-only cluster that replays the WAL archives of a source cluster.

use std::collections::BTreeMap;

use model::catalog::CatalogChange;
use model::options::DatabaseOptions;
use model::recovery::backup::RestoreOptions;
use model::recovery::{DdlEdit, IdCounters, ReplayState, Standby};
use model::{Catalog, DatabaseId, Error, Result, error, fail};

use super::restore::{advance_counters, is_empty_initial_database};
use super::{finish_job, restores};
use crate::catalog::split::EPOCHS;
use crate::catalog::{ROOT, database, database_mut, drop_database};

/// Returns error 25006 for a write on a standby.
pub(crate) fn read_only_error() -> Error {
    error!(ReadOnlySqlTransaction, "this cluster is a standby and does not accept writes")
        .with_hint("Run PROMOTE STANDBY to make it writable")
}

/// Returns error 55000 for a standby command on a cluster that is not a standby.
pub(crate) fn not_standby_error() -> Error {
    error!(ObjectNotInPrerequisiteState, "this cluster is not a standby")
}

/// Rejects changes that would make a standby differ from its source. A standby still manages its own dnodes and
/// replicas.
pub(in crate::catalog) fn check_change(catalog: &Catalog, change: &CatalogChange) -> Result<()> {
    use CatalogChange::{
        AlterRelation, CreateDatabase, CreateRelation, CreateView, DropDatabase, DropRelation, DropView, Split,
    };
    let differs = matches!(change, CreateDatabase { .. } | DropDatabase { .. } | Split(_))
        || matches!(change, CreateRelation { .. } | AlterRelation { .. } | DropRelation { .. })
        || matches!(change, CreateView { .. } | DropView { .. } | CatalogChange::PutRelations { .. })
        || matches!(change, CatalogChange::ChangeCounter { .. } | CatalogChange::Access(_));
    if differs && catalog.is_standby() { Err(read_only_error()) } else { Ok(()) }
}

/// Rejects a change to a user on a standby that copies its users from the source, which would overwrite the change.
/// This is checked before the change is proposed, not when it is applied, because dnodes of older versions lack the
/// check and their catalogs would diverge.
pub(crate) fn check_user_change(catalog: &Catalog, name: &str) -> Result<()> {
    let follows_users = catalog.recovery.standby.as_ref().is_some_and(|standby| standby.users_ms > 0);
    if follows_users && name != ROOT {
        return Err(error!(
            ReadOnlySqlTransaction,
            "cannot change user \"{name}\": a standby copies its users from its source"
        )
        .with_hint("Run the statement on the source, or after PROMOTE STANDBY"));
    }
    Ok(())
}

/// Returns the standby state for modification, or an error if the cluster is not a standby.
pub(super) fn standby_mut(catalog: &mut Catalog) -> Result<&mut Standby> {
    catalog.recovery.standby.as_mut().ok_or_else(not_standby_error)
}

/// Makes this cluster a standby of the source `cluster`. This cluster must be empty, because replayed log entries refer
/// to relations by the source's ids (suids), which must not be in use here.
pub(super) fn begin(catalog: &mut Catalog, options: &RestoreOptions, cluster: u64) -> Result<()> {
    if catalog.is_standby() {
        return Err(read_only_error());
    }
    if cluster == catalog.cluster_id {
        fail!(
            ObjectNotInPrerequisiteState,
            "cannot become a standby: the newest backup in {} was made by this cluster",
            options.url
        );
    }
    let restored = restores(catalog).map(|(_, restore)| &restore.slice.database);
    if let Some(database) = catalog
        .databases
        .values()
        .map(|database| &**database)
        .filter(|database| !is_empty_initial_database(database))
        .chain(restored)
        .next()
    {
        return Err(error!(ObjectNotInPrerequisiteState, "only an empty cluster can become a standby")
            .with_detail(format!("Database \"{}\" is in use on this cluster.", database.name))
            .with_hint("Create a new cluster for the standby"));
    }
    let standby = Standby { options: options.clone(), cluster, databases: BTreeMap::new(), users_ms: 0, error: None };
    catalog.recovery.standby = Some(standby);
    Ok(())
}

fn database_state_mut(catalog: &mut Catalog, id: DatabaseId) -> Result<&mut ReplayState> {
    let name = database(catalog, id)?.name.clone();
    standby_mut(catalog)?.databases.get_mut(&name).ok_or_else(not_standby_error)
}

/// Applies a schema change from the source cluster to a standby database. The REPLICA and VGROUPS options keep their
/// local values. Also advances the id and SERIAL counters to `numbers`, and the vgroups' epochs to `epoch`.
pub(super) fn apply_source_schema(
    catalog: &mut Catalog,
    id: DatabaseId,
    edit: Option<&DdlEdit>,
    numbers: &IdCounters,
    epoch: u64,
) -> Result<()> {
    let keep = standby_mut(catalog)?.options.keep_minutes;
    if let Some((link, edit)) =
        database_state_mut(catalog, id)?.link.as_mut().zip(edit).filter(|(link, edit)| link.edited < edit.number)
    {
        link.edited = edit.number;
        let database = database_mut(catalog, id)?;
        let DatabaseOptions { replica, vgroups, .. } = database.options;
        edit.apply(database);
        (database.options.replica, database.options.vgroups) = (replica, vgroups);
        database.options.keep_minutes = keep.unwrap_or(database.options.keep_minutes);
    }
    advance_counters(catalog, numbers);
    let vgroups = catalog.vgroups.values_mut().filter(|vgroup| vgroup.database == id);
    vgroups.for_each(|vgroup| vgroup.epoch = vgroup.epoch.max(epoch + EPOCHS));
    Ok(())
}

/// Records how far a standby database has replayed its archive. Drops the database if the source has `dropped` it.
pub(super) fn record_replay_progress(
    catalog: &mut Catalog,
    id: DatabaseId,
    segment_number: u64,
    until_ms: i64,
    dropped: bool,
) -> Result<()> {
    let state = database_state_mut(catalog, id)?;
    state.until_ms = state.until_ms.max(until_ms);
    state.link.iter_mut().for_each(|link| link.cut = link.cut.max(segment_number));
    if dropped {
        let name = database(catalog, id)?.name.clone();
        standby_mut(catalog)?.databases.remove(&name);
        drop_database(catalog, id)?;
    }
    Ok(())
}

/// Changes the standby's source to the cluster with the id `heir`. Each database is then restored again from the new
/// source. An empty `postgres` database is left out, because the new source may have no backup of it.
pub(super) fn switch_source(catalog: &mut Catalog, heir: u64) -> Result<()> {
    let empty = catalog
        .databases
        .values()
        .find(|database| is_empty_initial_database(database))
        .map(|database| database.name.clone());
    let standby = standby_mut(catalog)?;
    standby.cluster = heir;
    standby.databases.retain(|name, _| Some(name) != empty.as_ref());
    Ok(())
}

/// Applies PROMOTE STANDBY: makes the cluster writable and cancels its restores.
pub(super) fn promote(catalog: &mut Catalog) -> Result<()> {
    catalog.recovery.standby.take().ok_or_else(not_standby_error)?;
    for id in restores(catalog).map(|(id, _)| id).collect::<Vec<_>>() {
        finish_job(catalog, id, Err(error!(QueryCanceled, "the restore was canceled by PROMOTE STANDBY")));
    }
    Ok(())
}
