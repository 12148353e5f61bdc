//! Fetches the sizes and row estimates of tables and databases from their vgroups.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::AsArray as _;
use arrow::datatypes::Int64Type;
use futures::TryStreamExt as _;
use model::scan::{ScanRequest, StatisticsRequest};
use model::schema::Relation;
use model::time::TimeRange;
use model::{DatabaseId, Result, VgroupId};

use super::tdengine::fetch_status;
use super::{CatalogContext, latest_catalog, names, visibility};

/// The time after which a vgroup counts as unavailable. Catalog queries must work without it.
const VGROUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The estimated size of a table. Overwritten and deleted rows count until they are compacted.
#[derive(Clone, Copy, Debug, Default)]
pub struct TableSize {
    /// The number of rows.
    pub rows: i64,
    /// The bytes that one replica has flushed to disk.
    pub bytes: i64,
}

/// The sizes of tables by oid. A size is `None` if a vgroup of the table is unavailable, or the user may not know it.
pub(crate) type TableSizes = HashMap<u32, Option<TableSize>>;

/// Fetches the sizes of the current database's tables whose oids pass `is_needed`.
pub async fn fetch_table_sizes(context: &CatalogContext, is_needed: impl Fn(u32) -> bool) -> TableSizes {
    let Some(planned) = context.current_database() else { return TableSizes::new() };
    let (catalog, database) = latest_catalog(context.plane.as_ref(), &context.catalog, planned);
    let mut sizes = TableSizes::new();
    let mut by_vgroup: HashMap<VgroupId, Vec<Arc<Relation>>> = HashMap::new();
    for table in planned.tables().filter(|table| is_needed(names::relation_oid(table.suid))) {
        if !visibility::can_measure_table(context, planned, table) {
            sizes.insert(names::relation_oid(table.suid), None);
            continue;
        }
        for vgroup in catalog.list_vgroups(&database, table) {
            by_vgroup.entry(vgroup).or_default().push(Arc::clone(table));
        }
    }
    let requests = by_vgroup.into_iter().map(|(vgroup, tables)| fetch_from_vgroup(context, vgroup, tables));

    for (oid, part) in futures::future::join_all(requests).await.into_iter().flatten() {
        let sum = sizes.entry(oid).or_insert(Some(TableSize::default()));
        *sum = sum.zip(part).map(|(sum, part)| TableSize { rows: sum.rows + part.rows, bytes: sum.bytes + part.bytes });
    }
    sizes
}

async fn fetch_from_vgroup(context: &CatalogContext, vgroup: VgroupId, tables: Vec<Arc<Relation>>) -> TableSizes {
    let mut sizes: TableSizes = tables.iter().map(|table| (names::relation_oid(table.suid), None)).collect();
    for relation in tables {
        let oid = names::relation_oid(relation.suid);
        let request = ScanRequest::Statistics(StatisticsRequest { relation, range: TimeRange::ALL });
        let reply = async { context.plane.scan(vgroup, request).await?.try_next().await };
        let Ok(Ok(Some(counts))) = tokio::time::timeout(VGROUP_TIMEOUT, reply).await else { break };
        let count = |at: usize| counts.column(at).as_primitive::<Int64Type>().value(0);
        sizes.insert(oid, Some(TableSize { rows: count(1), bytes: count(2) }));
    }
    sizes
}

/// Fetches the bytes on disk of each database, counting the largest replica of each vgroup.
pub async fn fetch_database_sizes(context: &CatalogContext) -> Result<HashMap<DatabaseId, i64>> {
    let mut largest: HashMap<VgroupId, i64> = HashMap::new();
    for vnode in fetch_status(context.plane.as_ref()).await?.vnodes {
        let bytes = largest.entry(vnode.vgroup).or_default();
        *bytes = (vnode.disk_bytes as i64).max(*bytes);
    }
    let databases =
        context.catalog.databases.values().filter(|database| visibility::can_measure_database(context, database));
    Ok(databases
        .map(|database| (database.id, database.vgroups.iter().filter_map(|vgroup| largest.get(vgroup)).sum()))
        .collect())
}
