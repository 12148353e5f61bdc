//! Renames and widens the columns of time series. Neither rewrites any rows.

use std::sync::Arc;

use futures::TryStreamExt;
use model::catalog::relations::RelationEdit;
use model::catalog::{CatalogChange, Database};
use model::scan::{ColumnFilter, Order, Output, RowsRequest, ScanRequest, Series};
use model::schema::property::Property;
use model::schema::{Column, Relation};
use model::types::widening::{EXACT_INTEGER_MAX, has_inexact_integer};
use model::{ColumnId, DataPlane, DataType, Result, TimeRange, Value, error, fail};

use crate::commands::streams::source_columns::{ColumnRename, check_readers};
use crate::statement::StatementContext;

/// Returns the change that renames a column, also in the streams and topics that read it.
pub(super) async fn plan_rename(
    context: &StatementContext,
    database: &Database,
    before: &Relation,
    column: &Column,
    new: &str,
) -> Result<CatalogChange> {
    if let Some(writer) = before.stream() {
        fail!(
            DependentObjectsStillExist,
            "cannot alter table {} because {} {} writes it",
            before.name,
            writer.kind.noun(),
            writer.name
        );
    }
    if before.column(new).or(before.tag(new)).is_some() {
        fail!(DuplicateColumn, "column \"{new}\" of relation \"{}\" already exists", before.name);
    }
    let mut after = before.clone();
    after
        .columns
        .iter_mut()
        .filter(|other| other.id == column.id)
        .for_each(|renamed| new.clone_into(&mut renamed.name));
    let mut relations =
        ColumnRename { database, before, after: &after, old: &column.name, new }.rewrite_readers(context).await?;
    relations.push(after);
    Ok(CatalogChange::PutRelations {
        database: database.id,
        edit: RelationEdit { relations, ..RelationEdit::default() },
    })
}

/// Gives a column of a table's definition a wider type.
pub(crate) fn widen_column(table: &mut Relation, column: &Column, wider: DataType) -> Result<()> {
    let Column { id, name, data_type, compression, .. } = column;
    let found = table.columns.iter_mut().find(|other| other.id == *id && *id != ColumnId::SECOND_KEY);
    let found =
        found.ok_or_else(|| error!(InvalidTableDefinition, "\"{name}\" is a key, so its type cannot change"))?;
    if !data_type.widens_to(wider) {
        fail!(InvalidTableDefinition, "cannot change column \"{name}\" from type {data_type} to {wider}");
    }
    *found = Column { data_type: wider, ..column.clone() };
    if compression.check(name, wider).is_err() {
        found.compression.encode = None;
    }
    table.replace_property(Property::Widened);
    Ok(())
}

/// Stores the definition `after`, unless its wider types would change a value or break a stream.
pub(crate) async fn store_widened(
    context: &StatementContext,
    database: &Database,
    before: &Arc<Relation>,
    after: Relation,
) -> Result<()> {
    let plane = &context.engine.plane;
    Box::pin(check_readers(context, database, &after)).await?;
    check_stored_values(&**plane, database, before, &after).await?;
    plane.change_catalog(CatalogChange::put_relation(database.id, after)).await.map(drop)
}

/// Fails if a column becomes DOUBLE and has an integer that this would round. Only blocks with huge values are read.
pub(crate) async fn check_stored_values(
    plane: &dyn DataPlane,
    database: &Database,
    before: &Arc<Relation>,
    after: &Relation,
) -> Result<()> {
    for (old, new) in before.columns.iter().zip(&after.columns) {
        let ranges = match old.data_type {
            narrow if !narrow.may_round_as(new.data_type) => continue,
            DataType::UBigInt => vec![(Some(Value::UInt(EXACT_INTEGER_MAX.unsigned_abs())), None)],
            _ => vec![(Some(Value::Int(EXACT_INTEGER_MAX)), None), (None, Some(Value::Int(-EXACT_INTEGER_MAX)))],
        };
        for (min, max) in ranges {
            let request = RowsRequest {
                relation: Arc::clone(before),
                precision: database.options.precision,
                output: vec![Output::Column(old.id)],
                series: Series::All,
                range: TimeRange::ALL,
                filters: Vec::new(),
                conditions: vec![ColumnFilter::between(old.id, min, max)],
                order: Order::Any,
                limit: None,
                overlay: Vec::new(),
                cachemodel: database.options.cachemodel,
            };
            for vgroup in plane.catalog().list_vgroups(database, before) {
                let batches = plane.scan(vgroup, ScanRequest::Rows(request.clone())).await?;
                if batches.try_any(|batch| std::future::ready(has_inexact_integer(batch.column(0)))).await? {
                    fail!(NumericValueOutOfRange, "column \"{}\" has an integer that DOUBLE cannot hold", old.name);
                }
            }
        }
    }
    Ok(())
}
