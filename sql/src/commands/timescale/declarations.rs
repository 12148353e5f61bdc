//! Applies the options of hypertables, and enforces the rules that follow from chunks, shards and cold storage.

use datafusion::scalar::ScalarValue;
use model::catalog::Database;
use model::schema::definition::Hypertable;
use model::schema::property::{Index, IndexKey, Property};
use model::schema::{Column, Relation};
use model::{ColumnId, DataType, Result, Suid, error, fail};
use sql_context::catalogs::names::parse_ident;
use syntax::build;
use syntax::statement::{ChunkOption, TargetTable};

use super::arguments::INTERVAL;
use super::is_time;
use crate::commands::streams::evaluate;
use crate::statement::StatementContext;
use crate::statement::resolve::ResolvedObject;

const SHARD_RULES: &str = "commits are atomic only within each vgroup, unique keys must contain the segment columns, \
    these cannot change, and foreign keys and SKIP LOCKED are not supported";

pub(super) fn find_time_column(table: &Relation, name: &str) -> Result<ColumnId> {
    let column = table.column(name).ok_or_else(|| error!(UndefinedColumn, "column \"{name}\" does not exist"))?;
    if !is_time(column) && !column.data_type.is_integer() {
        fail!(InvalidParameterValue, "invalid type for dimension \"{name}\"");
    }
    Ok(column.id)
}

/// Applies `WITH (tsdb.hypertable)` to a new plain table. Its time column defaults to the first timestamp.
pub(crate) fn declare_hypertable(table: &mut Relation, time: Option<&str>) -> Result<()> {
    let first_timestamp = table.columns.iter().find(|column| column.data_type.is_timestamp());
    let time = match time.or(first_timestamp.map(|column| column.name.as_str())) {
        Some(name) => find_time_column(table, name),
        None => Err(error!(InvalidTableDefinition, "a hypertable needs a timestamp column, or tsdb.partition_column")),
    }?;
    table.replace_property(Property::Hypertable(Hypertable { time, ..Hypertable::default() }));
    table.edit_hypertable_options(|options| options.is_only_declared = true);
    table.columns.iter_mut().filter(|column| column.id == time).for_each(|column| column.nullable = false);
    Ok(())
}

/// Fails if ONLY names a hypertable, which in TimescaleDB spares all its rows. pg_restore empties new tables so.
pub(crate) fn check_not_only(context: &StatementContext, target: &TargetTable, found: &ResolvedObject) -> Result<()> {
    if target.is_only
        && found.relation().is_ok_and(|table| table.hypertable().is_some())
        && !context.settings().is_loading_dump()
    {
        return Err(error!(FeatureNotSupported, "cannot use ONLY with hypertable \"{}\"", target.name.name)
            .with_hint("Leave out ONLY to change the rows in its chunks."));
    }
    Ok(())
}

/// Fails if DROP TABLE or DROP VIEW names a continuous aggregate. Only a dump knows it as a table.
pub(crate) fn check_not_aggregate(context: &StatementContext, table: &Relation) -> Result<()> {
    if table.is_continuous_aggregate() && !context.settings().is_loading_dump() {
        return Err(error!(WrongObjectType, "\"{}\" is a continuous aggregate", table.local_name())
            .with_hint("Use DROP MATERIALIZED VIEW."));
    }
    Ok(())
}

/// Applies options to a plain table.
pub(crate) async fn set_chunk_options(
    context: &mut StatementContext,
    table: &mut Relation,
    options: &[ChunkOption],
) -> Result<()> {
    for option in options {
        match option {
            ChunkOption::SegmentBy(names) => {
                let ids = find_columns(table, names.as_deref().unwrap_or_default())?;
                table.edit_hypertable_options(|options| options.segments = ids);
            }
            ChunkOption::Interval(text) => {
                let length = parse_interval(context, table, text.as_deref()).await?;
                table.edit_hypertable_options(|options| options.interval = length);
            }
        }
    }
    Ok(())
}

/// Resolves names that are separated by commas.
fn find_columns(table: &Relation, list: &str) -> Result<Vec<ColumnId>> {
    let mut is_quoted = false;
    let mut ids = Vec::new();
    let is_separator = |letter: char| {
        is_quoted ^= letter == '"';
        letter == ',' && !is_quoted
    };
    for name in list.split(is_separator).map(str::trim).filter(|name| !name.is_empty()) {
        let column = parse_ident(name).and_then(|parts| table.column(&parts.join(".")));
        let id =
            column.ok_or_else(|| error!(UndefinedColumn, "column \"{}\" does not exist", name.trim_matches('"')))?.id;
        if table.time_column().is_some_and(|time| time.id == id) {
            fail!(InvalidParameterValue, "the time column cannot be a segment column");
        }
        ids.extend((!ids.contains(&id)).then_some(id));
    }
    Ok(ids)
}

/// Returns an interval in microseconds, or a number as it is.
async fn parse_interval(context: &StatementContext, table: &Relation, text: Option<&str>) -> Result<Option<i64>> {
    let Some(text) = text else { return Ok(None) };
    let length = match text.trim().parse() {
        Ok(number) => Some(number),
        Err(_) if table.time_column().is_some_and(|time| time.data_type.is_integer()) => {
            fail!(InvalidParameterValue, "the chunk interval of an integer column must be an integer")
        }
        Err(_) => match evaluate(context, build::cast(build::text(text), INTERVAL)).await? {
            ScalarValue::IntervalMonthDayNano(Some(length)) => {
                i64::try_from(model::types::interval::length_nanos(length) / 1000).ok()
            }
            _ => None,
        },
    };
    length
        .filter(|length| *length > 0)
        .map(Some)
        .ok_or_else(|| error!(InvalidParameterValue, "the chunk interval must be positive"))
}

/// Removes the tiering policy of a dumped table if its new database has no cold storage.
pub(crate) fn omit_impossible_tiering(context: &mut StatementContext, database: &Database, table: &mut Relation) {
    if table.hypertable_options().cold_after_ms.is_some()
        && !context.plane().catalog().cold.databases.contains_key(&database.id)
    {
        context.notice("00000", "skipped the tiering policy, because the database has no COLD_STORAGE".to_owned());
        table.edit_hypertable_options(|options| options.cold_after_ms = None);
    }
}

/// Fails if a column decides the shard of a row.
pub(crate) fn check_not_shard_key(table: &Relation, column: &Column) -> Result<()> {
    if table.is_sharded() && table.segments().contains(&column.id) { Err(fixed_segments_error(table)) } else { Ok(()) }
}

/// Fails if a sharded table needs a column.
pub(crate) fn check_droppable(table: &Relation, column: &Column) -> Result<()> {
    if table.is_sharded() && table.time_column() == Some(column) {
        fail!(FeatureNotSupported, "cannot drop the time column of sharded table \"{}\"", table.name);
    }
    check_not_shard_key(table, column)
}

fn fixed_segments_error(table: &Relation) -> model::Error {
    error!(FeatureNotSupported, "cannot change the segment columns of sharded table \"{}\"", table.name)
        .with_hint("Copy the rows into a new table, and rename that.")
}

/// Checks the new definition of any plain table.
pub(crate) fn check_rules(context: &mut StatementContext, before: &Relation, table: &Relation) -> Result<()> {
    if table.is_sharded() {
        check_shard_rules(before, table)?;
        if table.suid == Suid::NEW {
            context.notice("00000", format!("table \"{}\" is sharded: {SHARD_RULES}", table.local_name()));
        }
    }
    let is_tiered = |relation: &Relation| relation.hypertable_options().cold_after_ms.is_some();
    let is_new = |key: &Index| !is_tiered(before) || before.unique_keys().iter().all(|old| old.keys != key.keys);
    let ascends = |id: &ColumnId| {
        table.column_by_id(*id).is_some_and(|column| table.time_column() == Some(column) || is_serial(table, column))
    };
    if is_tiered(table)
        && let Some(key) =
            table.unique_keys().iter().find(|key| is_new(key) && !key.columns().iter().flatten().any(ascends))
    {
        return Err(error!(
            FeatureNotSupported,
            "with a tiering policy, unique key \"{}\" needs the time column or a serial column", key.name
        )
        .with_detail("Otherwise every INSERT would search cold storage."));
    }
    Ok(())
}

fn is_serial(table: &Relation, column: &Column) -> bool {
    table
        .properties
        .iter()
        .any(|property| matches!(property, Property::Sequence(sequence) if sequence.column == column.id))
        || column.data_type.is_integer()
            && column.default.as_ref().is_some_and(|default| default.starts_with("nextval("))
}

fn check_shard_rules(before: &Relation, table: &Relation) -> Result<()> {
    if table.suid != Suid::NEW && before.segments() != table.segments() {
        return Err(fixed_segments_error(table));
    } else if table.segments().is_empty() || table.hypertable().is_none() {
        fail!(InvalidTableDefinition, "a sharded table needs a time column and tsdb.segmentby");
    }
    for Column { id, name, data_type, .. } in table.segments().iter().filter_map(|id| table.column_by_id(*id)) {
        // The labels of an enum can be renamed.
        if !(data_type.is_integer() || data_type.is_plain_text() || *data_type == DataType::Uuid)
            || table.enum_of(*id).is_some()
        {
            fail!(FeatureNotSupported, "segment column \"{name}\" of a sharded table must be an integer, text or uuid");
        }
        if let Some(key) = table.unique_keys().iter().find(|key| !key.keys.contains(&IndexKey::Column(*id))) {
            fail!(
                FeatureNotSupported,
                "unique key \"{}\" of a sharded table must contain segment column \"{name}\"",
                key.name
            );
        }
    }
    Ok(())
}
