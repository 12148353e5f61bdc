//! The catalog state of a standby: a read-only cluster that replays the WAL archives of a source cluster.

use std::collections::BTreeMap;

use model::backup::RestoreOptions;
use model::catalog::CatalogChange;
use model::options::DatabaseOptions;
use model::recovery::{Edit, Followed, Numbers, Standby};
use model::{Catalog, DatabaseId, Error, Result, error, fail};

use super::restore::{is_untouched, take_numbers};
use super::{end, restores};
use crate::catalog::split::EPOCHS;
use crate::catalog::{ROOT, database, database_mut, drop_database};

/// Returns error 25006 for a write on a standby.
pub(crate) fn read_only() -> Error {
    error!(ReadOnlySqlTransaction, "this cluster is a standby and does not accept writes")
        .with_hint("Run PROMOTE STANDBY to make it writable")
}

/// Returns error 55000 for a standby command on a cluster that is not a standby.
pub(crate) fn none() -> Error {
    error!(ObjectNotInPrerequisiteState, "this cluster is not a standby")
}

/// Rejects changes that would make a standby differ from its source. A standby still manages its own dnodes and
/// replicas.
pub(in crate::catalog) fn admit(catalog: &Catalog, change: &CatalogChange) -> Result<()> {
    use CatalogChange::{
        AlterRelation, CreateDatabase, CreateRelation, CreateView, DropDatabase, DropRelation, DropView, Split,
    };
    let differs = matches!(change, CreateDatabase { .. } | DropDatabase { .. } | Split(_))
        || matches!(change, CreateRelation { .. } | AlterRelation { .. } | DropRelation { .. })
        || matches!(change, CreateView { .. } | DropView { .. });
    if differs && catalog.is_standby() { Err(read_only()) } else { Ok(()) }
}

/// Rejects a change to a user that the next archive segment would undo. The dnode that receives the statement checks
/// this, not the state machine, because older versions would apply the change.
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
pub(super) fn of(catalog: &mut Catalog) -> Result<&mut Standby> {
    catalog.recovery.standby.as_mut().ok_or_else(none)
}

/// Makes this cluster a standby of the source `cluster`. This cluster must be empty, because replayed log entries refer
/// to relations by the source's ids (suids), which must not be in use here.
pub(super) fn begin(catalog: &mut Catalog, options: &RestoreOptions, cluster: u64) -> Result<()> {
    if catalog.is_standby() {
        return Err(read_only());
    }
    if cluster == catalog.cluster_id {
        fail!(
            ObjectNotInPrerequisiteState,
            "cannot become a standby: the newest backup in {} was made by this cluster",
            options.url
        );
    }
    let restored = restores(catalog).map(|(_, restore)| &restore.slice.database);
    if let Some(own) =
        catalog.databases.values().map(|own| &**own).filter(|own| !is_untouched(own)).chain(restored).next()
    {
        return Err(error!(ObjectNotInPrerequisiteState, "only an empty cluster can become a standby")
            .with_detail(format!("Database \"{}\" is in use on this cluster.", own.name))
            .with_hint("Create a new cluster for the standby"));
    }
    let standby = Standby { options: options.clone(), cluster, databases: BTreeMap::new(), users_ms: 0, trouble: None };
    catalog.recovery.standby = Some(standby);
    Ok(())
}

fn state(catalog: &mut Catalog, id: DatabaseId) -> Result<&mut Followed> {
    let name = database(catalog, id)?.name.clone();
    of(catalog)?.databases.get_mut(&name).ok_or_else(none)
}

/// Applies a schema change from the source to a standby database, and advances its counters and vgroup epochs. The
/// standby keeps its own REPLICA and VGROUPS.
pub(super) fn redefine(
    catalog: &mut Catalog,
    id: DatabaseId,
    edit: Option<&Edit>,
    numbers: &Numbers,
    epoch: u64,
) -> Result<()> {
    let keep = of(catalog)?.options.keep_minutes;
    if let Some((link, edit)) =
        state(catalog, id)?.link.as_mut().zip(edit).filter(|(link, edit)| link.edited < edit.number)
    {
        link.edited = edit.number;
        let own = database_mut(catalog, id)?;
        let DatabaseOptions { replica, vgroups, .. } = own.options;
        edit.apply(own);
        (own.options.replica, own.options.vgroups) = (replica, vgroups);
        own.options.keep_minutes = keep.unwrap_or(own.options.keep_minutes);
    }
    take_numbers(catalog, numbers);
    let own = catalog.vgroups.values_mut().filter(|vgroup| vgroup.database == id);
    own.for_each(|vgroup| vgroup.epoch = vgroup.epoch.max(epoch + EPOCHS));
    Ok(())
}

/// Records how far a standby database has replayed its archive. Drops the database if the source has `dropped` it.
pub(super) fn followed(catalog: &mut Catalog, id: DatabaseId, cut: u64, until_ms: i64, dropped: bool) -> Result<()> {
    let own = state(catalog, id)?;
    own.until_ms = own.until_ms.max(until_ms);
    own.link.iter_mut().for_each(|link| link.cut = link.cut.max(cut));
    if dropped {
        let name = database(catalog, id)?.name.clone();
        of(catalog)?.databases.remove(&name);
        drop_database(catalog, id)?;
    }
    Ok(())
}

/// Switches the standby to the source cluster `heir`. Each database is restored again from the new source, which need
/// not have an empty `postgres` database.
pub(super) fn follow_heir(catalog: &mut Catalog, heir: u64) -> Result<()> {
    let empty = catalog.databases.values().find(|own| is_untouched(own)).map(|own| own.name.clone());
    let standby = of(catalog)?;
    standby.cluster = heir;
    standby.databases.retain(|name, _| Some(name) != empty.as_ref());
    Ok(())
}

/// Applies PROMOTE STANDBY: makes the cluster writable and cancels its restores.
pub(super) fn promote(catalog: &mut Catalog) -> Result<()> {
    catalog.recovery.standby.take().ok_or_else(none)?;
    for id in restores(catalog).map(|(id, _)| id).collect::<Vec<_>>() {
        end(catalog, id, Err(error!(QueryCanceled, "the standby was promoted")));
    }
    Ok(())
}
