//! Records the object stores that this cluster has written to.

use model::recovery::ArchiveHealth;
use model::recovery::stores::MarkedStore;
use model::{Catalog, feature_level};

/// The number of object stores that are remembered. A job that backs up to a new prefix every day must not grow the
/// catalog without bound.
const STORES_MAX: usize = 256;

/// Records that this cluster has written its marker object to an object store, so that an unmounted or emptied store
/// can be detected later. At [`STORES_MAX`] stores, forgets the oldest that is not in use.
pub(super) fn record_marker(catalog: &mut Catalog, store: &MarkedStore) {
    let stores = &mut catalog.stores;
    let archives = &catalog.recovery.archives;
    stores.abandoned.remove(&store.url);
    stores.marked.retain(|known| known.url != store.url);
    let is_unused = |known: &MarkedStore| {
        archives.values().all(|archive| archive.url != known.url)
            && catalog.cold.roots.values().all(|root| root.url != known.url)
    };
    if stores.marked.len() >= STORES_MAX
        && let Some(oldest) = stores.marked.iter().position(is_unused)
    {
        stores.marked.remove(oldest);
    }
    stores.marked.push(store.clone());
}

/// Notes the object stores whose WAL archive was turned off while it was failing, so that a new archive there may start
/// from scratch. The note is removed when a segment is written to that store again.
pub(super) fn record_abandoned(old: &Catalog, catalog: &mut Catalog) {
    if catalog.level < feature_level::STORE_MARKERS {
        return;
    }
    for (database, before) in &old.recovery.archives {
        match catalog.recovery.archives.get(database) {
            None if matches!(before.health, ArchiveHealth::Failing(_)) => {
                catalog.stores.abandoned.insert(before.url.clone())
            }
            Some(now) if now.segments > before.segments => catalog.stores.abandoned.remove(&now.url),
            _ => continue,
        };
    }
}
