//! The catalog state of WAL_REMOTE. A remote WAL is a WAL archive that writers wait for before they are acknowledged.

use model::catalog::CatalogChange;
use model::catalog::presets::{PresetChange, PresetOwner};
use model::recovery::remote_wal_replica_error;
use model::{Catalog, DatabaseId, Result, error};

use super::standby;
use crate::catalog::database;

/// Enables the remote WAL of a database, with `linger_ms` as the minimum time between two uploads. `None` disables it.
pub(super) fn configure(catalog: &mut Catalog, id: DatabaseId, linger_ms: Option<u32>) -> Result<()> {
    database(catalog, id)?;
    match linger_ms {
        Some(_) if catalog.is_standby() => return Err(standby::read_only_error()),
        Some(linger_ms) => catalog.remote_wals.insert(id, linger_ms),
        None => catalog.remote_wals.remove(&id),
    };
    Ok(())
}

/// Rejects a change from `old` to `catalog` that would break a remote WAL, by adding replicas or by replacing its
/// archive.
pub(in crate::catalog) fn check(old: &Catalog, catalog: &Catalog) -> Result<()> {
    for id in catalog.remote_wals.keys() {
        let entry = database(catalog, *id)?;
        if entry.options.replica != 1 {
            return Err(remote_wal_replica_error());
        }
        let number = |catalog: &Catalog| catalog.recovery.archives.get(id).map(|archive| archive.number);
        if number(catalog).is_none() || number(catalog) != number(old) {
            let name = &entry.name;
            return Err(error!(
                ObjectInUse,
                "cannot change the WAL archive of database \"{name}\": its remote WAL depends on it"
            )
            .with_hint("Another session changed the archive concurrently; see SHOW WAL ARCHIVE"));
        }
    }
    Ok(())
}

/// Identifies the WAL archives that must record a catalog change.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AffectedArchives {
    /// The archive of one database.
    Database(DatabaseId),
    /// The change concerns user accounts. It goes to every encrypted WAL archive, because only those store users.
    Users,
    /// The change concerns privileges. Every archive stores those, and any GRANT can end a user's default access.
    Access,
    /// No WAL archive needs an update. Either this kind of change is never archived, or its statement has a separate
    /// archiving step.
    None,
}

impl AffectedArchives {
    /// Returns the archives that `change` affects. `catalog` is the state before the change.
    pub(crate) fn for_change(catalog: &Catalog, change: &CatalogChange) -> Self {
        use CatalogChange::{
            AlterDatabase, AlterRelation, CreateRelation, CreateView, DropRelation, DropUser, DropView, Preset, PutUser,
        };
        let database = match change {
            AlterDatabase { database, .. }
            | CreateRelation { database, .. }
            | CreateView { database, .. }
            | CatalogChange::PutRelations { database, .. }
            | DropView { database, .. } => Some(*database),
            AlterRelation { suid, .. }
            | DropRelation { suid }
            | CatalogChange::ChangeCounter { suid, .. }
            | Preset(PresetChange::Lifetime(suid, _)) => catalog.relation(*suid).map(|(database, _)| database.id),
            Preset(
                PresetChange::Set(PresetOwner::Database(name), ..)
                | PresetChange::Reset(PresetOwner::Database(name), _),
            ) => catalog.database(name).map(|database| database.id),
            DropUser { .. } if catalog.access != model::access::Access::default() => return Self::Access,
            PutUser { .. } | CatalogChange::AlterUser { .. } | DropUser { .. } | Preset(_) => return Self::Users,
            CatalogChange::Access(_) => return Self::Access,
            _ => None,
        };
        database.map_or(Self::None, Self::Database)
    }
}
