//! Lists the chunks of hypertables, and generates the views of `timescaledb_information`.

use std::ops::ControlFlow;

use futures::TryStreamExt;
use model::access::Object;
use model::catalog::{Database, View};
use model::chunk::{ChunkSummary, unit_nanos};
use model::scan::ScanRequest;
use model::schema::namespace::stored_name;
use model::schema::{Column, Relation};
use model::{ColumnId, DataPlane, Result, VgroupId};
use syntax::statement::Statement;

use crate::catalogs::provider::EqualityFilters;
use crate::catalogs::rows::{Cell, RowsBuilder};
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

/// Returns the table of a chunk, given its name with or without the schema.
#[must_use]
pub fn parse_chunk_name(text: &str) -> Option<(model::Suid, String)> {
    let mut parts = super::names::parse_ident(text)?;
    let name = parts.pop().filter(|_| parts.is_empty() || parts == [CHUNK_SCHEMA])?;
    Some((model::Suid(name.strip_prefix("_hyper_")?.split('_').next()?.parse().ok()?), name))
}

/// Returns the value of the option `segmentby`.
pub(super) fn format_segments(table: &Relation) -> Option<String> {
    list_segments(table)
        .map(|column| super::names::quote_ident(&column.name).to_string())
        .reduce(|list, next| format!("{list}, {next}"))
}

pub(super) async fn add_rows(
    context: &CatalogContext,
    view: &str,
    filters: &EqualityFilters,
    rows: &mut RowsBuilder,
) -> Result<()> {
    let Some(database) = context.current_database() else { return Ok(()) };
    if view.starts_with("job") {
        return super::jobs::add_rows(context, database, view, rows).await;
    }
    for relation in database.tables().collect::<Vec<_>>() {
        let (Some(time), Some(table)) = (relation.time_column(), PlainTable::new(database, relation)) else { continue };
        let object = Object::Relation(relation.suid);
        if !visibility::is_listed(context, &object) {
            continue;
        }
        match (view, relation.as_view()) {
            ("continuous_aggregates", Some(query)) => add_aggregate(context, &table, &query, rows),
            ("dimensions", None) => add_dimensions(relation, time, rows),
            (_, None) if view.ends_with("_settings") => add_settings(relation, view, rows),
            ("hypertables" | "chunks", None) if filters.allows("hypertable_name", relation.local_name()) => {
                add_hypertable(context, &table, time, rows).await?
            }
            _ => {}
        }
    }
    Ok(())
}

/// Adds the rows of a table to the view `hypertables` or `chunks`.
async fn add_hypertable(
    context: &CatalogContext,
    table: &PlainTable,
    time: &Column,
    rows: &mut RowsBuilder,
) -> Result<()> {
    let PlainTable { database, relation } = table;
    let object = Object::Relation(table.relation.suid);
    // The bounds are values of rows.
    let chunks = match visibility::read_permission(context, database, relation) {
        model::access::Permission::Full => Some(fetch_chunks(context.plane.as_ref(), table, time.id).await?),
        _ => None,
    };
    if rows.relation().name == "chunks" {
        chunks.into_iter().flatten().for_each(|(vgroup, chunk)| add_chunk(table, time, vgroup, chunk, rows));
        return Ok(());
    }
    rows.add([
        ("hypertable_schema", relation.schema_name().into()),
        ("hypertable_name", relation.local_name().into()),
        ("owner", context.catalog.access.owner(database.id, &object).into()),
        ("num_dimensions", (1 + list_shard_columns(relation).count() as i64).into()),
        ("num_chunks", chunks.map(|chunks| chunks.len() as i64).into()),
        ("compression_enabled", true.into()),
        ("primary_dimension", time.name.as_str().into()),
        ("primary_dimension_type", name_type(time)),
        ("segmentby", format_segments(relation).into()),
        ("is_distributed", relation.is_sharded().into()),
    ]);
    Ok(())
}

fn list_segments(table: &Relation) -> impl Iterator<Item = &Column> {
    table.segments().iter().filter_map(|id| table.column_by_id(*id))
}

fn list_shard_columns(table: &Relation) -> impl Iterator<Item = &Column> {
    list_segments(table).filter(|_| table.is_sharded())
}

fn name_type(column: &Column) -> Cell {
    syntax::pgvalue::type_name(syntax::pgtype::PgType::from_column_type(column.data_type).0).into()
}

fn add_dimensions(table: &Relation, time: &Column, rows: &mut RowsBuilder) {
    let interval = table.hypertable_options().interval;
    for (column, number) in std::iter::once(time).chain(list_shard_columns(table)).zip(1_i64..) {
        let (kind, size) = match number {
            1 if time.data_type.is_integer() => ("Time", ("integer_interval", interval.into())),
            1 => ("Time", ("time_interval", Cell::Int(interval.unwrap_or(model::chunk::DEFAULT_INTERVAL_US)))),
            _ => ("Space", ("num_partitions", (table.list_series().len() as i64).into())),
        };
        rows.add([
            ("hypertable_schema", table.schema_name().into()),
            ("hypertable_name", table.local_name().into()),
            ("dimension_number", number.into()),
            ("column_name", column.name.as_str().into()),
            ("column_type", name_type(column)),
            ("dimension_type", kind.into()),
            size,
        ]);
    }
}

/// `orderby` stays NULL, because the rows of a device are kept in the order of their arrival.
fn add_settings(table: &Relation, view: &str, rows: &mut RowsBuilder) {
    if view != "compression_settings" {
        return rows.add([
            ("hypertable", super::names::relation_oid(table.suid).into()),
            ("segmentby", format_segments(table).into()),
        ]);
    }
    for (column, number) in list_segments(table).zip(1_i64..) {
        rows.add([
            ("hypertable_schema", table.schema_name().into()),
            ("hypertable_name", table.local_name().into()),
            ("attname", column.name.as_str().into()),
            ("segmentby_column_index", number.into()),
        ]);
    }
}

fn add_aggregate(
    context: &CatalogContext,
    PlainTable { database, relation }: &PlainTable,
    view: &View,
    rows: &mut RowsBuilder,
) {
    let source = find_source(database, view);
    rows.add([
        ("hypertable_schema", source.map(Relation::schema_name).into()),
        ("hypertable_name", source.map(Relation::local_name).into()),
        ("view_schema", relation.schema_name().into()),
        ("view_name", relation.local_name().into()),
        ("view_owner", context.catalog.access.owner(database.id, &Object::Relation(relation.suid)).into()),
        ("materialized_only", (!relation.hypertable_options().is_real_time).into()),
        ("compression_enabled", true.into()),
        ("materialization_hypertable_schema", relation.schema_name().into()),
        ("materialization_hypertable_name", relation.local_name().into()),
        ("view_definition", super::pg::definitions::format_view(context, view).into()),
        ("finalized", true.into()),
    ]);
}

/// Returns the first hypertable or continuous aggregate that a view reads.
fn find_source<'a>(database: &'a Database, view: &View) -> Option<&'a Relation> {
    let Statement::Query(query) = syntax::parser::parse_statement(&view.query, &Default::default()).ok()? else {
        return None;
    };
    let found = syntax::visit::visit_relations(&query, |name| {
        let mut parts = syntax::build::fold_name_parts(name);
        let table = parts.pop().unwrap_or_default();
        let schema = parts.pop().filter(|schema| *schema != database.name);
        let source = database.relations.get(&*stored_name(schema.as_deref().unwrap_or("public"), &table));
        source
            .filter(|source| source.hypertable().is_some())
            .map_or(ControlFlow::Continue(()), |source| ControlFlow::Break(&**source))
    });
    found.break_value()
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
        ("primary_dimension_type", name_type(time)),
        (if is_integer { "range_start_integer" } else { "range_start" }, convert(chunk.values.min).into()),
        (
            if is_integer { "range_end_integer" } else { "range_end" },
            chunk.values.max.checked_add(1).and_then(convert).into(),
        ),
        ("is_compressed", chunk.is_flushed.into()),
        ("vgroup_id", vgroup.0.into()),
        ("stored_rows", (chunk.rows as i64).into()),
        ("total_bytes", (chunk.bytes as i64).into()),
        ("is_cold", chunk.is_cold.into()),
    ]);
}
