//! Lists the chunks of hypertables, and generates the views of `timescaledb_information`.

use futures::TryStreamExt;
use model::access::Object;
use model::chunk::{ChunkSummary, unit_nanos};
use model::scan::ScanRequest;
use model::schema::{Column, Relation};
use model::{ColumnId, DataPlane, Result, VgroupId, feature_level};

use crate::catalogs::provider::EqualityFilters;
use crate::catalogs::rows::RowsBuilder;
use crate::catalogs::{CatalogContext, visibility};
use crate::plain_table::PlainTable;

/// The schema of the views. A user's schema of this name takes precedence.
pub const SCHEMA: &str = "timescaledb_information";
/// The schema in the names of chunks.
pub const CHUNK_SCHEMA: &str = "_timescaledb_internal";

/// Lists the chunks of a table in each vgroup, with the bounds of the column `time`.
pub async fn fetch_chunks(
    plane: &dyn DataPlane,
    table: &PlainTable,
    time: ColumnId,
) -> Result<Vec<(VgroupId, ChunkSummary)>> {
    if plane.catalog().level < feature_level::RELEASE_1_1 {
        return Err(feature_level::upgrade_required("has no chunks"));
    }
    let mut chunks = Vec::new();
    for vgroup in table.list_vgroups(plane) {
        let batches: Vec<_> =
            plane.scan(vgroup, ScanRequest::Chunks(table.relation.suid, time)).await?.try_collect().await?;
        chunks.extend(ChunkSummary::decode(&batches).into_iter().map(|chunk| (vgroup, chunk)));
    }
    Ok(chunks)
}

/// Returns the name of a chunk. Each vgroup of a sharded table numbers its own.
#[must_use]
pub fn name_chunk(table: &Relation, vgroup: VgroupId, number: u32) -> String {
    let vgroup = if table.is_sharded() { format!("_{vgroup}") } else { String::new() };
    format!("_hyper_{}{vgroup}_{number}_chunk", table.suid.0)
}

/// Returns the value of the option `segmentby`.
pub(super) fn format_segments(table: &Relation) -> Option<String> {
    let names = table.segments().iter().filter_map(|id| table.column_by_id(*id));
    names
        .map(|column| super::names::quote_ident(&column.name).to_string())
        .reduce(|list, next| format!("{list}, {next}"))
}

pub(super) async fn add_rows(
    context: &CatalogContext,
    view: &str,
    wanted: &EqualityFilters,
    rows: &mut RowsBuilder,
) -> Result<()> {
    let Some(database) = context.current_database() else { return Ok(()) };
    for relation in database.tables().collect::<Vec<_>>() {
        let (Some(time), Some(table)) = (relation.time_column(), PlainTable::new(database, relation)) else { continue };
        let object = Object::Relation(relation.suid);
        if relation.materialized_query().is_some()
            || !wanted.allows("hypertable_name", relation.local_name())
            || !visibility::is_listed(context, &object)
        {
            continue;
        }
        // The bounds are values of rows.
        let chunks = match visibility::read_permission(context, database, relation) {
            model::access::Permission::Full => Some(fetch_chunks(context.plane.as_ref(), &table, time.id).await?),
            _ => None,
        };
        if view == "chunks" {
            chunks.into_iter().flatten().for_each(|(vgroup, chunk)| add_chunk(&table, time, vgroup, chunk, rows));
            continue;
        }
        rows.add([
            ("hypertable_schema", relation.schema_name().into()),
            ("hypertable_name", relation.local_name().into()),
            ("owner", context.catalog.access.owner(database.id, &object).into()),
            ("num_dimensions", (1 + i64::from(relation.is_sharded())).into()),
            ("num_chunks", chunks.map(|chunks| chunks.len() as i64).into()),
            ("compression_enabled", true.into()),
            ("primary_dimension", time.name.as_str().into()),
            ("segmentby", format_segments(relation).into()),
            ("is_distributed", relation.is_sharded().into()),
        ]);
    }
    Ok(())
}

fn add_chunk(table: &PlainTable, time: &Column, vgroup: VgroupId, chunk: ChunkSummary, rows: &mut RowsBuilder) {
    let is_integer = time.data_type.is_integer();
    let to_micros = |value: i64| {
        i64::try_from((i128::from(value) * i128::from(unit_nanos(time.data_type, table.precision()))).div_euclid(1000))
            .ok()
    };
    let convert = |value: i64| {
        if chunk.values.is_empty() || value == i64::MIN {
            None
        } else if is_integer {
            Some(value)
        } else {
            to_micros(value)
        }
    };
    rows.add([
        ("hypertable_schema", table.relation.schema_name().into()),
        ("hypertable_name", table.relation.local_name().into()),
        ("chunk_schema", CHUNK_SCHEMA.into()),
        ("chunk_name", name_chunk(&table.relation, vgroup, chunk.number).into()),
        ("primary_dimension", time.name.as_str().into()),
        (if is_integer { "range_start_integer" } else { "range_start" }, convert(chunk.values.min).into()),
        (
            if is_integer { "range_end_integer" } else { "range_end" },
            chunk.values.max.checked_add(1).and_then(convert).into(),
        ),
        ("is_compressed", true.into()),
        ("vgroup_id", vgroup.0.into()),
        ("stored_rows", (chunk.rows as i64).into()),
        ("total_bytes", (chunk.bytes as i64).into()),
        ("is_cold", chunk.is_cold.into()),
    ]);
}
