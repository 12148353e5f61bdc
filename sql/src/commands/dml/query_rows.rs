//! Converts the batches of a query into rows of a table, for INSERT … SELECT and CREATE TABLE AS.

use std::collections::HashMap;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType as Arrow, Int64Type};
use model::schema::{Column, Relation, RelationKind, Table};
use model::write::{Keys, RowBatch, TableRef, WriteColumn};
use model::{ColumnId, Error, Precision, Result, Value, error, fail};
use syntax::insert::{InputLosses, name_child_table};
use syntax::literal::{Literal, LiteralContext, read_excess_nanos};
use syntax::pgvalue::unit_nanos;

use super::identity;
use super::insert::InsertTables;
use crate::statement::{StatementContext, resolve};
use syntax::insert::stage::not_null_violation;
use syntax::insert::{InsertBatch, ResolvedTable, TableResolver};
use syntax::statement::{InsertTarget, Overriding};

/// The place where INSERT … SELECT puts one output column of its query: in a column, in a tag, or in `tbname` to choose
/// the child table.
enum Destination<'a> {
    Column(&'a Column),
    Tag(&'a Column),
    TableName,
}

/// Converts `batches` into rows for the table of `target`.
pub(super) fn convert_query_rows(
    context: &StatementContext,
    target: &InsertTarget,
    tables: &InsertTables,
    batches: Vec<RecordBatch>,
) -> Result<Vec<InsertBatch>> {
    let (resolved, relation) = resolve_target(target, tables)?;
    let destinations = resolve_destinations(target, resolved, relation)?;
    let mut converted = Vec::new();
    for batch in batches.into_iter().filter(|batch| batch.num_rows() > 0) {
        // Without a column list, a plain table accepts fewer values than it has columns, as it does with VALUES.
        let accepts_fewer = target.columns.is_none() && relation.kind == RelationKind::Plain;
        if batch.num_columns() > destinations.len() || (batch.num_columns() < destinations.len() && !accepts_fewer) {
            let what = if batch.num_columns() > destinations.len() { "more" } else { "fewer" };
            fail!(SyntaxError, "INSERT has {what} expressions than target columns");
        }
        converted.push(convert_batch(context, &batch, &destinations, target.overriding, resolved, relation)?);
    }
    Ok(converted)
}

fn convert_batch(
    context: &StatementContext,
    batch: &RecordBatch,
    destinations: &[Destination<'_>],
    overriding: Option<Overriding>,
    resolved: &ResolvedTable,
    relation: &Relation,
) -> Result<InsertBatch> {
    let mut keys = Keys::Assigned(batch.num_rows());
    let mut columns = Vec::new();
    let mut tags: Vec<(ColumnId, ArrayRef)> = Vec::new();
    let mut names = None;
    let mut losses = InputLosses::default();
    for (destination, values) in destinations.iter().zip(batch.columns()) {
        match destination {
            Destination::Column(column) if column.id == ColumnId::KEY && relation.is_time_series() => {
                if context.literal_context().checks_times {
                    record_excess_nanos(values, resolved.precision, &mut losses)?;
                }
                let values = context.coerce_to_column(values, column, resolved.precision)?;
                keys = Keys::Given(checked_keys(&values, column, resolved)?);
            }
            Destination::Column(column) if !identity::accepts_value(relation, column, overriding)? => {}
            Destination::Column(column) => {
                let values = context.coerce_to_column(values, column, resolved.precision)?;
                columns.push(WriteColumn { id: column.id, data_type: column.data_type, values, absent: None });
            }
            Destination::Tag(tag) => tags.push((tag.id, context.coerce_to_column(values, tag, resolved.precision)?)),
            Destination::TableName => names = Some(values.clone()),
        }
    }

    if relation.is_time_series() && matches!(keys, Keys::Assigned(_)) {
        return Err(not_null_violation(&relation.columns[0].name, &relation.name));
    }

    // In a super table, each row chooses its child table by `tbname`, or else by its tags.
    let (tables, ordinals) = match (&resolved.table, names) {
        (Table::Child(child), _) => (vec![TableRef { name: child.name.as_str().into(), create: None }], Vec::new()),
        (Table::Relation(table), _) if table.kind != RelationKind::Super => {
            (vec![TableRef { name: table.series().into(), create: None }], Vec::new())
        }
        (Table::Relation(_), names) => {
            let names = names.map_or_else(|| name_tables_by_tags(relation, &tags, batch.num_rows()), Ok)?;
            distinct_tables(&names, &tags, &context.literal_context(), &mut losses)?
        }
    };

    let rows = RowBatch { suid: relation.suid, version: relation.version, tables, ordinals, keys, columns };
    Ok(InsertBatch { database: resolved.database, rows, losses })
}

/// Records the nanoseconds of `times` that lie below a tick of `precision`.
fn record_excess_nanos(times: &ArrayRef, precision: Precision, losses: &mut InputLosses) -> Result<()> {
    let convert = |to| cast(times, &to).map_err(Error::internal);
    match times.data_type() {
        Arrow::Timestamp(unit, _) if unit_nanos(*unit) < precision.nanos_per_tick() => {
            let units_per_tick = precision.nanos_per_tick() / unit_nanos(*unit);
            for (row, time) in convert(Arrow::Int64)?.as_primitive::<Int64Type>().values().iter().enumerate() {
                losses.add_excess(row, time.rem_euclid(units_per_tick) * unit_nanos(*unit));
            }
        }
        given if given.is_string() => {
            for (row, text) in convert(Arrow::Utf8)?.as_string::<i32>().iter().enumerate() {
                losses.add_excess(row, read_excess_nanos(Literal::Text(text.unwrap_or_default()), precision));
            }
        }
        _ => {}
    }
    Ok(())
}

pub(super) fn resolve_target<'t>(
    target: &InsertTarget,
    tables: &'t InsertTables,
) -> Result<(&'t ResolvedTable, &'t Relation)> {
    let Some(resolved) = tables.resolve(&target.table) else {
        return Err(resolve::undefined_table(&target.table));
    };
    if target.using.is_some() {
        return Err(error!(FeatureNotSupported, "INSERT … USING … SELECT is not supported")
            .with_hint("Insert into the super table, and list tbname and the tags as columns.")
            .at(target.table.position));
    }
    let relation = match &resolved.table {
        Table::Relation(relation) => relation,
        Table::Child(child) => &child.parent,
    };
    Ok((resolved, relation))
}

/// Validates the table and column list of INSERT … SELECT. Returns the column or tag that receives each output of the
/// query, in order, with `None` for `tbname`.
pub(super) fn list_target_columns<'t>(
    target: &InsertTarget,
    tables: &'t InsertTables,
) -> Result<impl Iterator<Item = Option<&'t Column>>> {
    let (resolved, relation) = resolve_target(target, tables)?;
    Ok(resolve_destinations(target, resolved, relation)?.into_iter().map(|destination| match destination {
        Destination::Column(column) | Destination::Tag(column) => Some(column),
        Destination::TableName => None,
    }))
}

fn resolve_destinations<'a>(
    target: &InsertTarget,
    resolved: &ResolvedTable,
    relation: &'a Relation,
) -> Result<Vec<Destination<'a>>> {
    let is_super = matches!(&resolved.table, Table::Relation(table) if table.kind == RelationKind::Super);
    let Some(names) = &target.columns else {
        if is_super {
            return Err(missing_tbname(relation).at(target.table.position));
        }
        return Ok(relation.columns.iter().map(Destination::Column).collect());
    };

    let mut destinations: Vec<Destination<'a>> = Vec::with_capacity(names.len());
    for (index, name) in names.iter().enumerate() {
        if names[..index].iter().any(|earlier| earlier.name == name.name) {
            return Err(error!(DuplicateColumn, "column \"{}\" specified more than once", name.name).at(name.position));
        }
        destinations.push(if let Some(column) = relation.column(&name.name) {
            Destination::Column(column)
        } else if is_super && name.name == "tbname" {
            Destination::TableName
        } else if let (true, Some(tag)) = (is_super, relation.tag(&name.name)) {
            Destination::Tag(tag)
        } else {
            return Err(error!(
                UndefinedColumn,
                "column \"{}\" of relation \"{}\" does not exist", name.name, target.table.name
            )
            .at(name.position));
        });
    }

    // A row of a super table needs a child table. Tags can choose it too, except with `functions = 'tdengine'`.
    let chooses_child = |destination: &Destination<'_>| match destination {
        Destination::TableName => true,
        Destination::Tag(_) => !resolved.rules.is_lenient,
        Destination::Column(_) => false,
    };
    if is_super && !destinations.iter().any(chooses_child) {
        return Err(missing_tbname(relation).at(target.table.position));
    }
    Ok(destinations)
}

fn missing_tbname(relation: &Relation) -> model::Error {
    error!(SyntaxError, "INSERT into super table \"{}\" needs the column tbname", relation.name)
        .with_hint(format!("Use INSERT INTO {} (tbname, …) to specify the child table of each row.", relation.name))
}

fn checked_keys(values: &ArrayRef, column: &Column, resolved: &ResolvedTable) -> Result<Vec<i64>> {
    if values.null_count() > 0 {
        let relation = match &resolved.table {
            Table::Relation(relation) => relation,
            Table::Child(child) => &child.parent,
        };
        return Err(not_null_violation(&column.name, &relation.name));
    }
    let ticks = cast(values, &Arrow::Int64).map_err(Error::internal)?;
    let ticks = ticks.as_primitive::<Int64Type>();
    if let Some(outside) = ticks.values().iter().find(|tick| !resolved.keep.contains(**tick)) {
        return Err(error!(DatetimeFieldOverflow, "timestamp {outside} is outside the range that the database keeps")
            .with_detail(format!(
                "The allowed range is {} to {} ({}).",
                resolved.keep.min,
                resolved.keep.max,
                resolved.precision.stored_unit().name()
            ))
            .with_hint("To accept older timestamps, increase the retention period with ALTER DATABASE … KEEP."));
    }
    Ok(ticks.values().to_vec())
}

/// Returns the tags of one row that are not NULL.
fn read_tags(tags: &[(ColumnId, ArrayRef)], row: usize) -> Result<Vec<(ColumnId, Value)>> {
    let values = tags.iter().map(|(id, values)| Ok((*id, crate::values::coerce::value_at(values, row)?)));
    values.filter(|tag| !matches!(tag, Ok((_, Value::Null)))).collect()
}

fn name_tables_by_tags(relation: &Relation, tags: &[(ColumnId, ArrayRef)], rows: usize) -> Result<ArrayRef> {
    let find_tag = |(id, value)| Some((relation.tags.iter().find(|tag| tag.id == id)?, value));
    let names = (0..rows)
        .map(|row| Ok(Some(name_child_table(relation, read_tags(tags, row)?.into_iter().filter_map(find_tag)))));
    Ok(std::sync::Arc::new(names.collect::<Result<datafusion::arrow::array::StringArray>>()?))
}

/// Groups rows by their `tbname` values in `names`. Returns the distinct child tables, and each row's index into that
/// list. A table that does not exist will be created with the `tags` of its first row.
fn distinct_tables(
    names: &ArrayRef,
    tags: &[(ColumnId, ArrayRef)],
    context: &LiteralContext,
    losses: &mut InputLosses,
) -> Result<(Vec<TableRef>, Vec<u32>)> {
    let names = datafusion::arrow::compute::cast(names, &datafusion::arrow::datatypes::DataType::Utf8)
        .map_err(model::Error::internal)?;
    if names.null_count() > 0 {
        fail!(NotNullViolation, "tbname must not be null");
    }
    let mut index: HashMap<&str, u32> = HashMap::new();
    let mut tables = Vec::new();
    let mut ordinals = Vec::with_capacity(names.len());
    for (row, name) in names.as_string::<i32>().iter().enumerate() {
        let name = name.unwrap_or_default();
        let next = tables.len() as u32;
        let ordinal = *index.entry(name).or_insert(next);
        if ordinal == next {
            tables.push(TableRef { name: name.into(), create: Some(read_tags(tags, row)?) });
        } else if let Some(first) = tables[ordinal as usize].create.as_ref().filter(|_| context.checks_tags) {
            losses.compare_tags(name, first, &read_tags(tags, row)?, context)?;
        }
        ordinals.push(ordinal);
    }
    Ok((tables, ordinals))
}
