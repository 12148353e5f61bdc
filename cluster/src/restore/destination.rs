//! Checks where RESTORE TABLE is to put its table, before anything is downloaded.

use std::sync::Arc;

use model::catalog::Database;
use model::recovery::backup::TableRestore;
use model::{Result, error};

use super::finer_ticks::FinerTicks;
use crate::routing::Router;

/// Checks the name and the database of the new table. Returns that database, and the conversion of times for it.
pub(super) async fn check_destination(
    router: &Router,
    source: &Database,
    into: &str,
    table: &TableRestore,
) -> Result<(Arc<Database>, FinerTicks)> {
    let Some(database) = router.refresh().await?.database(into).cloned() else {
        return Err(error!(InvalidCatalogName, "database \"{into}\" does not exist")
            .with_hint("Create it, or name another one: RESTORE TABLE … AS database.table"));
    };
    if source.views.contains_key(&table.name) {
        return Err(
            error!(WrongObjectType, "\"{}\" is a view", table.name).with_hint("Use RESTORE DATABASE to restore views")
        );
    }
    let old = source.options.precision;
    let new = database.options.precision;
    let Some(finer) = FinerTicks::new(old, new) else {
        return Err(error!(DatatypeMismatch, "database \"{into}\" has PRECISION '{}', unlike the backup", new.name())
            .with_hint(format!("Restore the table into a database with PRECISION '{}'", old.name())));
    };
    let found = router.lookup(database.id, std::slice::from_ref(&table.new_name)).await?;
    if found.iter().any(Option::is_some) || database.views.contains_key(&table.new_name) {
        return Err(error!(DuplicateTable, "relation \"{}\" already exists", table.new_name)
            .with_hint("Drop it first, or restore under another name with RESTORE TABLE … AS"));
    }
    Ok((database, finer))
}
