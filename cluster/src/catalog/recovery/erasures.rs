//! Keeps the [`DestructiveDdl`]s of archived databases until they are written to an archive segment.

use std::sync::Arc;

use model::recovery::ddl_log::{DestructiveDdl, PendingDestructiveDdl};
use model::{Catalog, DatabaseId};

/// The maximum number of DROP TABLE and TRUNCATE statements per database that wait to be listed in the WAL archive.
/// Further ones still run, but are not listed.
const PENDING_MAX: usize = 10_000;

/// Records a DROP of child tables or a TRUNCATE that is about to run, so that SHOW ARCHIVED DDL can list it. It is
/// dated `stamp_ms + 1`, the earliest time at which it can take effect.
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

/// Forgets the recorded DROP TABLE and TRUNCATE statements that are now in the WAL archive, and those whose archive was
/// turned off or has started over.
pub(super) fn prune(catalog: &mut Catalog) {
    catalog.erasures.retain(|database, pending| {
        let Some(archiving) = catalog.recovery.archives.get(database) else { return false };
        pending.retain(|entry| entry.timeline == archiving.timeline && entry.cut + 1 >= archiving.segments);
        !pending.is_empty()
    });
}

/// Returns the recorded DROP TABLE and TRUNCATE statements to include in a database's next archive segment.
pub(crate) fn pending(catalog: &Catalog, database: DatabaseId) -> Vec<DestructiveDdl> {
    catalog.erasures.get(&database).into_iter().flatten().map(|entry| entry.erasure.clone()).collect()
}
