//! Keeps the [`DestructiveDdl`]s of archived databases until they are written to an archive segment.

use std::sync::Arc;

use model::ddl_log::{DestructiveDdl, PendingDestructiveDdl};
use model::{Catalog, DatabaseId};

/// The maximum number of erasures per database that wait for the next archive segment.
const PENDING_MAX: usize = 10_000;

/// Records a destructive statement that is about to run, so that the WAL archive can list it. The statement runs no
/// earlier than the millisecond after `stamp_ms`.
pub(super) fn record(catalog: &mut Catalog, database: DatabaseId, statement: &str, stamp_ms: i64) {
    let Some(archiving) = catalog.recovery.archives.get(&database) else { return };
    let pending = catalog.erasures.entry(database).or_default();
    let statement = match pending.len() {
        PENDING_MAX.. => return,
        count if count + 1 == PENDING_MAX => {
            format!("{statement} -- further statements before the next archive segment are not listed")
        }
        _ => statement.to_owned(),
    };
    let erasure = DestructiveDdl { time_ms: stamp_ms + 1, statement };
    pending.push(Arc::new(PendingDestructiveDdl { timeline: archiving.timeline, cut: archiving.segments, erasure }));
}

/// Removes the erasures that are already archived, and those whose timeline has ended.
pub(super) fn prune(catalog: &mut Catalog) {
    catalog.erasures.retain(|database, pending| {
        let Some(archiving) = catalog.recovery.archives.get(database) else { return false };
        pending.retain(|of| of.timeline == archiving.timeline && of.cut + 1 >= archiving.segments);
        !pending.is_empty()
    });
}

/// Returns the erasures to include in the next archive segment of a database.
pub(crate) fn pending(catalog: &Catalog, database: DatabaseId) -> Vec<DestructiveDdl> {
    catalog.erasures.get(&database).into_iter().flatten().map(|of| of.erasure.clone()).collect()
}
