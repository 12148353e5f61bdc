//! ALTER DATABASE … RENAME TO. The catalog refers to databases by id, so only the name and the text of views change.
//!
//! A database is found in an object store by the name in its backups. An archived database therefore starts a new base
//! backup in the same step. Its timeline continues without a gap.

use std::sync::Arc;

use model::catalog::{CatalogOutcome, Database};
use model::recovery::Backup;
use model::recovery::backup::{BackupOptions, DatabaseRename};
use model::{Catalog, DatabaseId, Result, error, fail};

use super::{backups, begin_backup, standby};
use crate::catalog::{FIRST_DATABASE, check_database_name, database};

/// Returns the transaction id of a running backup that includes the database.
///
/// A rename must wait for that backup, which has the old name. Otherwise that backup could finish last, and the object
/// store would show the old name as current.
pub(crate) fn running_backup(catalog: &Catalog, id: DatabaseId) -> Option<u64> {
    let includes = |backup: &Backup| backup.databases.is_empty() || backup.databases.contains(&id);
    backups(catalog).find(|(_, backup)| includes(backup)).map(|(transaction, _)| transaction)
}

/// Checks that the database may be renamed and that the new name is valid and free. It does not check for a running
/// backup, which only delays a rename.
pub(crate) fn check(catalog: &Catalog, rename: &DatabaseRename) -> Result<()> {
    if catalog.is_standby() {
        return Err(standby::read_only_error());
    }
    let name = &database(catalog, rename.database)?.name;
    if name == FIRST_DATABASE {
        fail!(ObjectInUse, "database \"{name}\" cannot be renamed: clients connect to it by default");
    }
    if catalog.replication.pairs.contains_key(&rename.database) {
        return Err(error!(
            ObjectInUse,
            "database \"{name}\" cannot be renamed: it is replicated with another cluster"
        )
        .with_hint(
            "On both clusters, stop replicating it with ALTER REPLICA … DROP DATABASE, rename it, and then run \
             ALTER REPLICA … ADD DATABASE",
        ));
    }
    check_database_name(catalog, &rename.name, false)
}

/// Renames a database. If the database has a WAL archive, also starts a base backup under the new name, and returns the
/// backup's transaction. `base` is the id for that backup.
pub(super) fn apply(
    catalog: &mut Catalog,
    rename: &DatabaseRename,
    base: &str,
    stamp_ms: i64,
) -> Result<CatalogOutcome> {
    check(catalog, rename)?;
    let mut renamed = Database::clone(database(catalog, rename.database)?);
    let old = std::mem::replace(&mut renamed.name, rename.name.clone());
    if let Some(transaction) = running_backup(catalog, rename.database) {
        return Err(error!(ObjectInUse, "database \"{old}\" cannot be renamed while it is being backed up")
            .with_hint(format!("Try again when transaction {transaction} has ended: see SHOW TRANSACTIONS")));
    }
    for view in renamed.views.values_mut() {
        let Some(query) = rename.views.get(&view.suid) else {
            return Err(error!(
                SerializationFailure,
                "cannot rename database \"{old}\": view \"{}\" was created in it concurrently", view.name
            )
            .with_hint("Run the statement again"));
        };
        Arc::make_mut(view).query.clone_from(query);
    }
    if catalog.level >= model::feature_level::RELEASE_1_1 {
        // This includes materialized views.
        for (suid, _, query) in renamed.view_queries_mut() {
            rename.views.get(&suid).inspect(|rewritten| query.clone_from(rewritten));
        }
    }
    catalog.databases.remove(&old);
    catalog.databases.insert(rename.name.clone(), Arc::new(renamed));
    let Some(archiving) = catalog.recovery.archives.get(&rename.database) else { return Ok(CatalogOutcome::Done) };
    let options = BackupOptions { url: archiving.url.clone(), ..BackupOptions::default() };
    begin_backup(catalog, &Backup { id: base.to_owned(), databases: vec![rename.database], options }, stamp_ms)
}
