//! Queries over rows in memory. RETURNING, ON CONFLICT and constraints evaluate their expressions with them.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::compute::concat_batches;
use datafusion::arrow::datatypes::Field;
use datafusion::execution::memory_pool::MemoryReservation;
use futures::TryStreamExt;
use model::catalog::Database;
use model::scan::cell_bytes;
use model::schema::Relation;
use model::{Error, Precision, Result};
use sqlparser::ast::{self, BinaryOperator, Expr, SelectItem};

use super::StatementContext;
use crate::values::Rows;
use sql_context::error::from_datafusion;
use sql_context::plain_table::{PlainTable, row_values};
use sql_query::plan::PlannedQuery;
use sql_query::tables::PlanContext;
use sql_query::tables::changed_rows::{ChangedRowsTable, ROW_NUMBER};
use sql_query::tables::context::TablePrecision;
use syntax::build;
use syntax::pgtype::PgType;

/// Tables with equally many rows, which a query reads side by side and in order.
pub(crate) struct RowQuery {
    pub(crate) tables: Vec<ChangedRowsTable>,
    pub(crate) precision: Precision,
}

impl RowQuery {
    /// Creates the query for batches of whole rows of `table`, each under its own name.
    pub(crate) fn over_whole_rows(
        context: &StatementContext,
        table: &PlainTable,
        batches: &[(&str, &RecordBatch)],
    ) -> Result<Self> {
        let mut tables = Vec::new();
        for (qualifier, rows) in batches {
            let mut filled = empty_table_like(context, &table.database, &table.relation, qualifier);
            filled.push(row_values(rows), rows.num_rows())?;
            tables.push(filled);
        }
        Ok(Self { tables, precision: table.precision() })
    }

    /// Plans a select list for the rows that satisfy `condition`.
    pub(crate) async fn plan(
        &self,
        context: &StatementContext,
        projection: Vec<SelectItem>,
        condition: Option<Expr>,
        planning: Arc<PlanContext>,
        types: &[Option<PgType>],
    ) -> Result<PlannedQuery> {
        let row_number = |table: &ChangedRowsTable| build::qualified(&table.qualifier, ROW_NUMBER);
        let first = &self.tables[0];
        let mut select = ast::Select { projection, ..build::empty_select() };
        for table in &self.tables {
            let name = vec![build::ident(&table.name())].into();
            select.from.extend(build::from(build::table(name, Some(build::alias(&table.qualifier)))));
        }
        let is_partner = |other| build::binary(row_number(first), BinaryOperator::Eq, row_number(other));
        select.selection = build::all_of(self.tables[1..].iter().map(is_partner).chain(condition).collect());
        let query = Box::new(ast::Query { order_by: first.order_by(), ..build::query(select) });
        let precision = match &first.target {
            Some((_, relation)) => TablePrecision::new(relation, self.precision),
            None => TablePrecision { common: Some(self.precision.number_unit()), ..TablePrecision::default() },
        };
        let mut planning = planning.with_precision(precision);
        Arc::make_mut(&mut planning).changed_rows.extend_from_slice(&self.tables);
        Box::pin(context.planner.plan_query(&query, planning, types)).await
    }
}

/// Creates an in-memory table with the [`stored_column_names`] of a relation.
pub(crate) fn empty_table_like(
    context: &StatementContext,
    database: &Database,
    relation: &Arc<Relation>,
    qualifier: &str,
) -> ChangedRowsTable {
    let layout = context.planner.layouts().get_or_build(relation, database.options.precision);
    let fields = layout.schema.fields().iter().take(stored_column_names(relation).count());
    ChangedRowsTable {
        target: Some((database.name.clone(), Arc::clone(relation))),
        star_columns: relation.columns.len() + relation.tags.len(),
        ..ChangedRowsTable::new(qualifier, fields.map(|field| Field::clone(field)))
    }
}

/// Returns the names of the values that RETURNING can read from a written row: its columns, its tags and `tbname`.
pub(crate) fn stored_column_names(relation: &Relation) -> impl Iterator<Item = &str> {
    let names = relation.columns.iter().chain(&relation.tags).map(|column| column.name.as_str());
    names.chain(relation.is_time_series().then_some("tbname"))
}

/// Converts expressions to a select list with distinct names.
pub(crate) fn numbered_items(values: Vec<Expr>) -> Vec<SelectItem> {
    values.into_iter().enumerate().map(|(index, value)| build::aliased_item(value, format!("__value{index}"))).collect()
}

/// Reads a whole result into one batch, and charges its memory to `reserved`.
pub(crate) async fn collect_batch(mut rows: Rows, reserved: Option<&MemoryReservation>) -> Result<RecordBatch> {
    let mut batches = Vec::new();
    while let Some(batch) = rows.stream.try_next().await? {
        reserved.map_or(Ok(()), |reserved| reserved.try_grow(2 * cell_bytes(&batch))).map_err(from_datafusion)?;
        batches.push(batch);
    }
    concat_batches(&batches.first().map_or(rows.schema, RecordBatch::schema), &batches).map_err(Error::internal)
}
