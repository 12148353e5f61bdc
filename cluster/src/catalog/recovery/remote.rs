//! WAL_REMOTE: an archive of the log that writers wait for.

use model::catalog::CatalogChange;
use model::presets::{Owner, PresetChange};
use model::recovery::one_replica;
use model::{Catalog, DatabaseId, Result, error};

use super::standby;
use crate::catalog::database;

pub(super) fn set(catalog: &mut Catalog, id: DatabaseId, linger_ms: Option<u32>) -> Result<()> {
    database(catalog, id)?;
    match linger_ms {
        Some(_) if catalog.is_standby() => return Err(standby::read_only()),
        Some(linger_ms) => catalog.remote_logs.insert(id, linger_ms),
        None => catalog.remote_logs.remove(&id),
    };
    Ok(())
}

/// Refuses any change that has made `catalog` of `old`, if a remote log could not go on as it is.
pub(in crate::catalog) fn check(old: &Catalog, catalog: &Catalog) -> Result<()> {
    for id in catalog.remote_logs.keys() {
        let own = database(catalog, *id)?;
        if own.options.replica != 1 {
            return Err(one_replica());
        }
        let number = |of: &Catalog| of.recovery.archives.get(id).map(|archive| archive.number);
        if number(catalog).is_none() || number(catalog) != number(old) {
            let name = &own.name;
            return Err(error!(ObjectInUse, "the remote log of database \"{name}\" needs its archive as it is")
                .with_hint("Another session has changed it meanwhile: see SHOW WAL ARCHIVE"));
        }
    }
    Ok(())
}

/// Whose cuts have what a change does.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Concern {
    /// Those of one database.
    Database(DatabaseId),
    /// All that are encrypted.
    Users,
    /// None, or the step sees to that itself.
    Nobody,
}

impl Concern {
    /// By the catalog before it.
    pub(crate) fn of(catalog: &Catalog, change: &CatalogChange) -> Self {
        use CatalogChange::{
            AlterDatabase, AlterRelation, CreateRelation, CreateView, DropRelation, DropUser, DropView, Preset, PutUser,
        };
        let database = match change {
            AlterDatabase { database, .. }
            | CreateRelation { database, .. }
            | CreateView { database, .. }
            | DropView { database, .. } => Some(*database),
            AlterRelation { suid, .. } | DropRelation { suid } | Preset(PresetChange::Lifetime(suid, _)) => {
                catalog.relation(*suid).map(|(database, _)| database.id)
            }
            Preset(PresetChange::Set(Owner::Database(name), ..) | PresetChange::Reset(Owner::Database(name), _)) => {
                catalog.database(name).map(|database| database.id)
            }
            PutUser { .. } | CatalogChange::AlterUser { .. } | DropUser { .. } | Preset(_) => return Self::Users,
            _ => None,
        };
        database.map_or(Self::Nobody, Self::Database)
    }
}
