//! Generates the views of `timescaledb_information`.

use std::ops::ControlFlow;

use model::access::Object;
use model::catalog::{Database, View};
use model::schema::namespace::stored_name;
use model::schema::{Column, Relation};
use model::{Result, TimeRange};
use syntax::statement::Statement;

use crate::catalogs::chunks::{CHUNK_SCHEMA, Chunk, ChunkLister};
use crate::catalogs::filters::EqualityFilters;
use crate::catalogs::rows::{Cell, RowsBuilder};
use crate::catalogs::{CatalogContext, visibility};
use crate::plain_table::PlainTable;

/// The schema of the views. A user's schema of this name takes precedence.
pub const SCHEMA: &str = "timescaledb_information";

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
    let lists_chunks = rows.relation().name == "chunks";
    // The intervals tell about the values of rows.
    let may_read = matches!(visibility::read_permission(context, database, relation), model::access::Permission::Full);
    let chunks = match ChunkLister::new(context.plane.as_ref(), table, Vec::new()) {
        Some(lister) if may_read && (lists_chunks || context.fetched.counts_chunks) => {
            Some(lister.list(TimeRange::ALL).await?)
        }
        _ => None,
    };
    if lists_chunks {
        chunks.into_iter().flatten().for_each(|chunk| add_chunk(relation, time, chunk, rows));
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
    let source = find_source(database, &view.query);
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

/// Returns the first hypertable or continuous aggregate that the stored query of a view reads.
#[must_use]
pub fn find_source<'a>(database: &'a Database, query: &str) -> Option<&'a Relation> {
    let Statement::Query(query) = syntax::parser::parse_statement(query, &Default::default()).ok()? else {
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

fn add_chunk(table: &Relation, time: &Column, chunk: Chunk, rows: &mut RowsBuilder) {
    // The interval of an infinite time has no bounds.
    let bounds = table.chunk_interval().and_then(|interval| {
        let start = chunk.number.checked_mul(interval)?;
        Some((start, start.checked_add(interval)?))
    });
    let (start, end) = bounds.unzip();
    let is_integer = time.data_type.is_integer();
    rows.add([
        ("hypertable_schema", table.schema_name().into()),
        ("hypertable_name", table.local_name().into()),
        ("chunk_schema", CHUNK_SCHEMA.into()),
        ("chunk_name", chunk.name.into()),
        ("primary_dimension", time.name.as_str().into()),
        ("primary_dimension_type", name_type(time)),
        (if is_integer { "range_start_integer" } else { "range_start" }, start.into()),
        (if is_integer { "range_end_integer" } else { "range_end" }, end.into()),
        ("is_compressed", chunk.is_flushed.into()),
        ("vgroup_id", chunk.vgroup.0.into()),
        ("stored_rows", (chunk.rows as i64).into()),
        ("total_bytes", (chunk.bytes as i64).into()),
        ("is_cold", chunk.is_cold.into()),
    ]);
}
