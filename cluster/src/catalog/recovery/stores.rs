//! Keeps the record of the stores that this cluster has written to.

use model::recovery::Health;
use model::stores::MarkedStore;
use model::{Catalog, level};

/// The number of stores that are remembered. A job that backs up to a new prefix every day must not grow the catalog for ever.
const STORES_MAX: usize = 256;

/// Records that a store holds the cluster's mark. Beyond the limit, forgets the oldest store that no archive uses.
pub(super) fn mark(catalog: &mut Catalog, store: &MarkedStore) {
    let (stores, archives) = (&mut catalog.stores, &catalog.recovery.archives);
    stores.abandoned.remove(&store.url);
    stores.marked.retain(|known| known.url != store.url);
    let is_unused = |known: &MarkedStore| archives.values().all(|archive| archive.url != known.url);
    if stores.marked.len() >= STORES_MAX
        && let Some(oldest) = stores.marked.iter().position(is_unused)
    {
        stores.marked.remove(oldest);
    }
    stores.marked.push(store.clone());
}

/// Notes the stores whose failing archive a change has ended. A later cut shows that the store is back, and withdraws the note.
pub(super) fn note_abandoned(old: &Catalog, catalog: &mut Catalog) {
    if catalog.level < level::STORE_MARKS {
        return;
    }
    for (database, before) in &old.recovery.archives {
        match catalog.recovery.archives.get(database) {
            None if matches!(before.health, Health::Failing(_)) => catalog.stores.abandoned.insert(before.url.clone()),
            Some(now) if now.cuts > before.cuts => catalog.stores.abandoned.remove(&now.url),
            _ => continue,
        };
    }
}
