//! Keeps the owner of a stream's target from giving a group a second result, in another child table with the same tags.

use std::collections::HashMap;
use std::sync::Arc;

use futures::TryStreamExt;
use model::scan::{Order, Output, RowsRequest, ScanRequest, Series, TagsRequest};
use model::stream::{ChildNaming, Stream};
use model::write::RowBatch;
use model::{ColumnId, DataPlane, Name, Result, TimeRange, Value, error};

use super::StatementContext;
use super::internal_queries::{to_strings, to_ticks};
use super::stream_checks::given_keys;
use crate::values::coerce::value_at;

/// Fails if one of `rows` has the time and the tags of a row in another child table, be it stored or buffered. Other
/// sessions cannot write to the target until the transaction ends.
pub(super) async fn check_unique_results(context: &StatementContext, stream: &Stream, rows: &RowBatch) -> Result<()> {
    let Some(keys) = given_keys(rows).filter(|_| !stream.target.tags.is_empty()) else { return Ok(()) };
    context.locks.lock_target(stream).await?;

    // Only child tables that have the same tags as another one can conflict.
    let plane = context.plane();
    let groups = list_groups(plane, stream, rows).await?;
    let mut sizes = HashMap::<&Name, usize>::new();
    groups.values().for_each(|group| *sizes.entry(group).or_default() += 1);
    let twins: Arc<[String]> =
        groups.iter().filter(|(_, group)| sizes[group] > 1).map(|(name, _)| name.clone()).collect();
    if twins.is_empty() {
        return Ok(());
    }

    let conflict = |table: &str| {
        error!(UniqueViolation, "child table \"{table}\" already has a result with this time and these tags")
            .with_hint("Update that row.")
    };

    // First compare the new rows with each other.
    let mut written = HashMap::new();
    for (row, key) in keys.iter().enumerate() {
        let name = &*rows.tables[rows.table_of(row)].name;
        if let Some(other) =
            groups.get(name).and_then(|group| written.insert((group, *key), name)).filter(|other| *other != name)
        {
            return Err(conflict(other));
        }
    }

    // Then compare them with the stored rows and those that the transaction has buffered.
    let request = RowsRequest {
        relation: Arc::clone(&stream.target),
        precision: stream.database.options.precision,
        output: vec![Output::TableName, Output::Column(ColumnId::KEY)],
        series: Series::Named(twins),
        range: TimeRange::covering(keys.iter().copied()),
        filters: Vec::new(),
        conditions: Vec::new(),
        order: Order::Any,
        limit: None,
        overlay: context.transaction.overlay(rows.suid),
        cachemodel: stream.database.options.cachemodel,
    };

    for vgroup in &stream.database.vgroups {
        let mut batches = plane.scan(*vgroup, ScanRequest::Rows(request.clone())).await?;
        while let Some(batch) = batches.try_next().await? {
            for (name, key) in to_strings(batch.column(0))?.iter().zip(to_ticks(batch.column(1))?.values()) {
                if written.get(&(&groups[name], *key)).is_some_and(|other| other != name) {
                    return Err(conflict(name));
                }
            }
        }
    }
    Ok(())
}

/// Maps the stored child tables, and those that `rows` would create, to a hash of their tags.
async fn list_groups(plane: &dyn DataPlane, stream: &Stream, rows: &RowBatch) -> Result<HashMap<String, Name>> {
    let mut groups = HashMap::new();
    let mut new_tables = HashMap::new();
    let naming = ChildNaming::default();
    let tags: Vec<ColumnId> = stream.target.tags.iter().map(|tag| tag.id).collect();
    for table in &rows.tables {
        let Some(given) = &table.create else { continue };
        let find = |id: &ColumnId| {
            given.iter().find(|(tag_id, _)| tag_id == id).map_or(Value::Null, |(_, value)| value.clone())
        };
        let values: Vec<_> = tags.iter().map(find).collect();
        new_tables.insert(table.name.as_str(), values.clone());
        groups.insert(table.name.to_string(), naming.name_child(&values)?);
    }

    let relation = Arc::clone(&stream.target);
    let precision = stream.database.options.precision;
    let request = TagsRequest { relation, precision, tags, series: Series::All, bare: false };
    for vgroup in &stream.database.vgroups {
        let mut batches = plane.scan(*vgroup, ScanRequest::Tags(request.clone())).await?;
        while let Some(batch) = batches.try_next().await? {
            let tags = &batch.columns()[batch.num_columns() - request.tags.len()..];
            for (row, name) in to_strings(batch.column(1))?.into_iter().enumerate() {
                let values = tags.iter().map(|tag| value_at(tag, row)).collect::<Result<Vec<_>>>()?;
                new_tables.remove(name.as_str());
                groups.insert(name, naming.name_child(&values)?);
            }
        }
    }

    new_tables.iter().try_for_each(|(name, tags)| check_child_name(&stream.definition.naming, name, tags))?;
    Ok(groups)
}

/// Fails if SUBTABLE would give the name of a child table to a group with other tags.
pub(crate) fn check_child_name(naming: &ChildNaming, name: &str, tags: &[Value]) -> Result<()> {
    let source = naming.affixes.as_ref().and_then(|(prefix, suffix)| name.strip_prefix(prefix)?.strip_suffix(suffix));
    match source.filter(|source| !tags.contains(&Value::Text((*source).to_owned()))) {
        Some(source) => Err(error!(
            InvalidName,
            "child table \"{name}\" must have the tag '{source}', because SUBTABLE gives that group its name"
        )),
        None => Ok(()),
    }
}
