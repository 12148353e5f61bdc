//! CREATE TABLE … AS. The query runs to completion before the table is created, so a failed query leaves nothing
//! behind.

use std::sync::Arc;

use datafusion::arrow::datatypes::DataType as Arrow;
use model::access::Privileges;
use model::catalog::CatalogChange;
use model::schema::property::Property;
use model::schema::{Column, Relation, RelationKind, Table};
use model::types::{ElementType, IntervalFields};
use model::{ColumnId, DataType, Result, error};
use sql_functions::pg::casts::type_label::TypeLabel;
use sql_query::plan::PlannedQuery;
use sql_query::tables::context::ReadAccess;
use syntax::statement::{Constraint, ConstraintKind};

use super::column_types::{relation_kind, resolve_column_types};
use super::{create_table, create_table_in, skip_if_exists};
use crate::commands::dml::bulk_write::{stage_query, write_staged};
use crate::commands::dml::insert::{InsertTables, table_with_rules};
use crate::commands::objects;
use crate::statement::{StatementContext, resolve};
use crate::values::group_by_database;
use sql_context::access::Need;
use syntax::pgtype::{OutputColumn, PgType};
use syntax::pgvalue::numeric::DisplayScale;
use syntax::statement::{CreateTable, CreateTableAs, InsertSource, InsertTarget};

/// Runs CREATE TABLE … AS and returns its command tag.
pub(crate) async fn create_table_as(context: &mut StatementContext, statement: CreateTableAs) -> Result<String> {
    let CreateTableAs { mut create, names, query, no_data: empty } = statement;
    let tag = "CREATE TABLE AS".to_owned();
    objects::place_table(context, &mut create).await?;
    if skip_if_exists(context, &create.table, create.if_not_exists).await? {
        return Ok(tag);
    }

    // Only a materialized view comes with constraints. Its sources need not be populated yet.
    let access = if create.constraints.is_empty() { ReadAccess::Checked } else { ReadAccess::Deferred };
    let planned = context.planner.plan_query(&query, context.plan_context().with_read_access(access), &[]).await?;

    // The query's outputs become the columns. The catalog assigns their ids later.
    let fields = planned.plan.schema().fields().iter().zip(planned.columns.iter());
    create.columns = fields
        .map(|(field, column)| {
            Ok(Column::new(ColumnId::KEY, &column.name, output_column_type(column.pg_type, field.data_type())?))
        })
        .collect::<Result<_>>()?;
    if let Some(name) = names.get(create.columns.len()) {
        return Err(error!(SyntaxError, "too many column names were specified").at(name.position));
    }
    create.columns.iter_mut().zip(names).for_each(|(column, name)| column.name = name.name);
    let is_plain = relation_kind(context, &create)? == RelationKind::Plain;
    if is_plain {
        keep_text_types(&mut create.columns, &planned.columns)?;
    }

    let properties = list_column_properties(&planned).into_iter();
    create.constraints.extend(properties.map(|property| Constraint::new(ConstraintKind::Property(Box::new(property)))));
    if empty {
        create_table(context, create).await?;
        return Ok(tag);
    }

    // The rows are staged before the table exists, so that a query that fails leaves no table behind.
    let table = create.table.clone();
    let (provisional, series) = provisional_table(context, &create).await?;
    let source = InsertSource::Query(query.clone());
    let target =
        InsertTarget { alias: None, table: table.clone(), using: None, columns: None, overriding: None, source };
    let mut staged = stage_query(context, &target, &provisional, &query, &crate::values::BoundParameters::NONE).await?;
    let count = staged.rows();

    let start = supervisor::UndoPoint::now();
    create_table_in(context, create, series).await?;
    let found = resolve::table(context.plane(), &context.name_scope(), &table, Need::Any(Privileges::INSERT)).await?;
    let relation = found.relation()?;
    staged.assign_relation(relation.suid, relation.version)?;
    if context.has_created(relation.suid) {
        // No other session sees the table yet, so its rows need not wait for COMMIT.
        let mut group = Some(staged.take_memory_batches());
        let mut spilled = staged.read_spilled();
        while let Some(batches) = group {
            for batch in group_by_database(batches) {
                supervisor::untracked(context.write_under_locks(batch, false)).await?;
            }
            group = spilled.next().await?;
        }
    } else if let Err(error) = write_staged(context, staged, false).await {
        context.engine.plane.change_catalog(CatalogChange::DropRelation { suid: relation.suid }).await?;
        start.record_undo();
        return Err(error);
    }
    Ok(format!("SELECT {count}"))
}

/// Gives each column the type CHAR(n) or VARCHAR of its output, because those compare differently from TEXT. A VARCHAR
/// does not keep its length, so it accepts all that TEXT would.
fn keep_text_types(columns: &mut [Column], outputs: &[OutputColumn]) -> Result<()> {
    for (column, output) in columns.iter_mut().zip(outputs) {
        // A type modifier exceeds the length by four.
        match (output.pg_type, u32::try_from(output.typmod - 4)) {
            (PgType::BPCHAR, Ok(length @ 1..)) => column.data_type = DataType::Char(length),
            (PgType::VARCHAR, _) => column.data_type = DataType::CharacterVarying(DataType::UNLIMITED),
            (pg_type, _) if [pg_type.oid, pg_type.element].contains(&PgType::BPCHAR.oid) => {
                return Err(error!(
                    FeatureNotSupported,
                    "column \"{}\" would have type bpchar without a length", column.name
                )
                .with_hint("Cast it to char(n) or text."));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Returns what the types of a query's columns do not show: which of them are enums.
fn list_column_properties(planned: &PlannedQuery) -> Vec<Property> {
    let fields = planned.plan.schema().fields().iter().zip((1..).map(ColumnId));
    let properties = fields.filter_map(|(field, id)| match TypeLabel::from_field(field)? {
        TypeLabel::Enum(enum_type) if field.data_type().is_string() => Some(Property::EnumColumn((id, enum_type))),
        _ => None,
    });
    properties.collect()
}

/// Builds the schema that the table of CREATE TABLE AS will have, so that the query's rows can be converted and
/// buffered before the table is created. Also returns the series name of a plain table.
async fn provisional_table(context: &StatementContext, create: &CreateTable) -> Result<(InsertTables, Option<String>)> {
    let kind = relation_kind(context, create)?;
    let database = resolve::database_of(context.plane(), &context.name_scope(), &create.table).await?;
    // Number the columns as the catalog will.
    let mut id = if kind == RelationKind::Plain { ColumnId::KEY.next() } else { ColumnId::KEY };
    let mut columns = create.columns.clone();
    resolve_column_types(context, kind, &mut columns)?;
    for column in &mut columns {
        column.id = id;
        id = id.next();
    }
    let series = super::plain::create::choose_series(context, database.id, create, kind);
    let properties = series.iter().cloned().map(Property::Series).collect();
    let relation = Relation { columns, next_column: id, properties, ..Relation::new(&create.table.name, kind) };
    let table = table_with_rules(context, &database, Table::Relation(Arc::new(relation)));
    Ok((InsertTables::single(&create.table, table), series))
}

/// Returns the column type that stores the values of a query's output column.
pub(crate) fn output_column_type(pg_type: PgType, arrow: &Arrow) -> Result<DataType> {
    Ok(match pg_type {
        PgType::BOOL => DataType::Bool,
        PgType::INT2 => DataType::SmallInt,
        PgType::INT4 => DataType::Int,
        PgType::INT8 | PgType::OID => DataType::BigInt,
        PgType::FLOAT4 => DataType::Float,
        PgType::FLOAT8 => DataType::Double,
        PgType::TIMESTAMPTZ => DataType::TimestampTz(None),
        PgType::TIMESTAMP => DataType::LocalTimestamp(None),
        PgType::TIME => DataType::Time(None),
        PgType::INTERVAL => DataType::Interval(IntervalFields::ALL, None),
        PgType::UUID => DataType::Uuid,
        PgType::INET => DataType::Inet,
        PgType::DATE => DataType::Date,
        PgType::BYTEA => DataType::BYTEA,
        PgType::JSON => DataType::Json,
        PgType::JSONB => DataType::Jsonb,
        PgType::NUMERIC => numeric_column_type(arrow),
        PgType::TEXT | PgType::VARCHAR | PgType::NAME | PgType::BPCHAR | PgType::UNKNOWN => DataType::Text,
        _ if let Some(element) = element_type(pg_type, arrow) => DataType::Array(element),
        other => {
            return Err(error!(FeatureNotSupported, "a column cannot have the type {}", other.name)
                .with_hint("Cast the expression to another type."));
        }
    })
}

/// Returns the element type for an output that is an array, if a column can store it.
fn element_type(pg_type: PgType, arrow: &Arrow) -> Option<ElementType> {
    let elements = datafusion::common::utils::base_type(arrow);
    ElementType::new(output_column_type(PgType::from_oid(pg_type.element)?, &elements).ok()?)
}

/// Returns the column type for a numeric output. Values with a fixed scale keep it, so that they print the same. Others
/// get an unconstrained NUMERIC.
fn numeric_column_type(arrow: &Arrow) -> DataType {
    match arrow {
        Arrow::UInt64 => DataType::UBigInt,
        Arrow::Decimal128(_, scale) | Arrow::Decimal256(_, scale)
            if syntax::pgvalue::numeric::display_scale(arrow) == DisplayScale::Fixed && (0..=28).contains(scale) =>
        {
            DataType::Decimal(38, *scale)
        }
        _ => DataType::NUMERIC,
    }
}
