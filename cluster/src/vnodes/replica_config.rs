//! Derives the storage options of a vnode from the catalog and the dnode's settings.

use std::collections::BTreeMap;

use model::catalog::{Database, Vgroup};
use model::schema::Compression;
use model::{ColumnId, Suid};
use storage::vnode::VnodeOptions;

/// Returns the options of a vnode: those of its database, capped by the limits of the dnode.
pub(crate) fn vnode_options(settings: &crate::Settings, database: &Database, vgroup: &Vgroup) -> VnodeOptions {
    let options = &database.options;
    let limit = |value: u64| usize::try_from(value).unwrap_or(usize::MAX);
    let buffer = u64::from(options.buffer_mb) << 20;
    VnodeOptions {
        duration_ticks: options.duration_ticks(),
        hash_begin: vgroup.hash_begin,
        hash_end: vgroup.hash_end,
        maxrows: options.maxrows as usize,
        flush_rows_max: limit(settings.flush_rows),
        flush_bytes_max: limit(buffer.min(settings.memtable_bytes / 4)),
        merge_trigger: (options.stt_trigger as usize).max(2),
        comp: options.comp,
        ..VnodeOptions::new(vgroup.id, database.id, options.precision)
    }
}

/// Returns the `ENCODE`, `COMPRESS` and `LEVEL` options of all columns in a database that set any of them.
pub(super) fn column_options(database: &Database) -> BTreeMap<(Suid, ColumnId), Compression> {
    let columns =
        database.relations.values().flat_map(|relation| relation.columns.iter().map(|column| (relation.suid, column)));
    let customized = columns.filter(|(_, column)| column.compression != Compression::default());
    customized.map(|(suid, column)| ((suid, column.id), column.compression.clone())).collect()
}
