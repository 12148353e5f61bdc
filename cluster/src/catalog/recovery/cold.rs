//! The catalog state of cold storage: the options of databases, and the roots that this cluster maintains.

use model::DatabaseId;
use model::catalog::Catalog;
use model::cold::{ColdCatalog, ColdChange, ColdOptions, ColdRoot};

/// A former mnode leader may still complete an update that it has announced.
const TOKENS_MAX: usize = 8;

pub(super) fn apply(catalog: &mut Catalog, change: &ColdChange, stamp_ms: i64) {
    let cold = &mut catalog.cold;
    match change {
        ColdChange::Configure(database, None) => drop(cold.databases.remove(database)),
        ColdChange::Attach(database, options) if cold.roots_of(*database).any(|(_, root)| root.url == options.url) => {}
        ColdChange::Configure(database, Some(options)) | ColdChange::Attach(database, options) => {
            configure(cold, *database, options, stamp_ms)
        }
        ColdChange::Announce(id, tokens) => {
            if let Some(root) = cold.roots.get_mut(id) {
                root.tokens.retain(|token| !tokens.contains(token));
                root.tokens.extend(tokens);
                root.tokens.drain(..root.tokens.len().saturating_sub(TOKENS_MAX));
            }
        }
        ColdChange::Fork(old, new) => {
            if let Some(root) = cold.roots.remove(old) {
                cold.roots.insert(*new, ColdRoot { tokens: vec![*new], ..root });
                cold.databases
                    .values_mut()
                    .filter(|options| options.root == *old)
                    .for_each(|options| options.root = *new);
            }
        }
        ColdChange::Collected(id, garbage_bytes, damage) => {
            if let Some(root) = cold.roots.get_mut(id) {
                (root.collected_ms, root.garbage_bytes, root.damage) = (stamp_ms, *garbage_bytes, damage.clone());
            }
        }
        ColdChange::Forget(id) => drop(cold.roots.remove(id)),
    }
}

fn configure(cold: &mut ColdCatalog, database: DatabaseId, options: &ColdOptions, stamp_ms: i64) {
    match cold.databases.get_mut(&database).filter(|old| old.url == options.url) {
        Some(old) => old.after_minutes = options.after_minutes,
        // A concurrent statement has retired this root, which may be closed by now. That statement counts as the later.
        None if cold.roots.contains_key(&options.root) => {}
        None => {
            let url = options.url.clone();
            let tokens = vec![options.root];
            cold.roots.insert(
                options.root,
                ColdRoot { database, url, tokens, collected_ms: stamp_ms, garbage_bytes: 0, damage: None },
            );
            cold.databases.insert(database, options.clone());
        }
    }
}

/// Records the `rows` that a backup lacks. A whole one clears the record of its store, and of those no longer in use.
pub(super) fn record_partial_backup(catalog: &mut Catalog, database: DatabaseId, url: &str, rows: Option<&str>) {
    let mut stores = catalog.partial_backups.remove(&database).unwrap_or_default();
    stores.retain(|known, _| known != url && catalog.list_configured_stores().contains(known.as_str()));
    stores.extend(rows.map(|rows| (url.to_owned(), rows.to_owned())));
    if !stores.is_empty() && catalog.database_by_id(database).is_some() {
        catalog.partial_backups.insert(database, stores);
    }
}

/// Returns whether a restore is building this database.
pub(crate) fn is_being_restored(catalog: &Catalog, database: DatabaseId) -> bool {
    super::restores(catalog).any(|(_, restore)| restore.slice.database.id == database)
}

/// Removes the options of databases that are gone. Their roots stay until the garbage is deleted.
pub(super) fn prune(catalog: &mut Catalog) {
    let mut databases = std::mem::take(&mut catalog.cold.databases);
    databases.retain(|id, _| catalog.database_by_id(*id).is_some() || is_being_restored(catalog, *id));
    catalog.cold.databases = databases;
}
