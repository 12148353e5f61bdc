//! DESCRIBE. The columns of a view or a system table are found by planning a query.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::DataType as Arrow;
use model::access::Privileges;
use model::catalog::Database;
use model::{DataType, Result};

use crate::commands::ddl::create_as;
use crate::statement::StatementContext;
use crate::statement::internal_queries::{parse_internal_query, quoted_name};
use crate::statement::resolve::{self, TableOrView};
use sql_context::access::Need;
use sql_context::catalogs::names::relation_oid;
use sql_context::catalogs::relations;
use sql_context::catalogs::show::describe;
use sql_query::tables::context::ReadAccess;
use syntax::pgtype::{OutputColumn, PgType};
use syntax::statement::TableName;

/// Returns the result of DESCRIBE for a table, view or system table.
pub(super) async fn describe_columns(context: &StatementContext, name: &TableName) -> Result<RecordBatch> {
    if relations::find(name.qualifier.last().unwrap_or(&context.database), &name.name).is_some() {
        return describe_query(context, &context.database, &format!("SELECT * FROM {}", quoted_name(name)), "").await;
    }
    let found = resolve::table(context.plane(), &context.name_scope(), name, Need::Any(Privileges::ALL)).await?;
    match &found.object {
        TableOrView::Table(table) => describe::describe(table),
        TableOrView::View(view) => describe_query(context, &found.database.name, &view.query, "VIEW COL").await,
    }
}

async fn describe_query(context: &StatementContext, database: &str, query: &str, note: &str) -> Result<RecordBatch> {
    let mut planning = context.committed_context();
    planning.read_access = ReadAccess::Unchecked;
    database.clone_into(&mut planning.database);
    let catalog = Arc::clone(&planning.catalog);
    let planned = context.planner.plan_query(&*parse_internal_query(query)?, Arc::new(planning), &[]).await?;
    let columns = planned.columns.iter().zip(planned.plan.schema().fields()).map(|(column, field)| {
        let declared = catalog.databases.values().find_map(|database| declared_type(database, column));
        (column, declared.or_else(|| computed_type(column, field.data_type())))
    });
    describe::describe_outputs(&columns.collect::<Vec<_>>(), note)
}

/// If a query's output column comes directly from a column or tag of a table in `database`, returns its declared type.
fn declared_type(database: &Database, output: &OutputColumn) -> Option<DataType> {
    let relation = database.relations.values().find(|relation| relation_oid(relation.suid) == output.table_oid)?;
    let index = usize::try_from(output.attnum).ok()?.checked_sub(1)?;
    relation.columns.iter().chain(&relation.tags).nth(index).map(|column| column.data_type)
}

/// Returns the type that DESCRIBE shows for an output column computed by an expression, or `None` if TDengine has no
/// such column type.
fn computed_type(output: &OutputColumn, arrow: &Arrow) -> Option<DataType> {
    // PostgreSQL's type modifier counts a header of four bytes.
    match (arrow, u32::try_from(output.typmod - 4)) {
        (_, Ok(length)) if output.pg_type == PgType::VARCHAR => Some(DataType::Varchar(length)),
        (Arrow::List(_), _) => None,
        _ if matches!(output.pg_type, PgType::UUID | PgType::INET | PgType::TIME | PgType::INTERVAL) => None,
        _ if output.pg_type == PgType::BYTEA => Some(DataType::Varbinary(16_382)),
        (Arrow::Int8, _) => Some(DataType::TinyInt),
        (Arrow::UInt8, _) => Some(DataType::UTinyInt),
        (Arrow::UInt16, _) => Some(DataType::USmallInt),
        (Arrow::UInt32, _) => Some(DataType::UInt),
        _ => create_as::output_column_type(output.pg_type, arrow).ok(),
    }
}
