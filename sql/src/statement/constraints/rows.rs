//! Whole rows of a plain table, and the rules that apply to each row alone: NOT NULL, CHECK and generated columns.
//!
//! A batch of whole rows has every column of the table in its stored type, and then the row id. The id of a new row is
//! NULL, and so is a column that nothing needs.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, RecordBatch, new_null_array};
use datafusion::arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef};
use model::schema::Column;
use model::write::{Keys, RowBatch, TableRef, WriteColumn};
use model::{ColumnId, Error, Precision, Result, fail};
use sqlparser::ast::Expr;

use super::violations::check_violation;
use crate::session::Session;
use crate::statement::row_query::{RowQuery, collect_batch};
use sql_context::locks::PlainTable;
use syntax::insert::stage::not_null_violation;
use syntax::insert::{InsertBatch, is_generated};
use syntax::parser::parse_expression;
use syntax::statement::ColumnName;

impl PlainTable {
    pub(crate) fn precision(&self) -> Precision {
        self.database.options.precision
    }

    /// Returns the position of a column in a batch of whole rows.
    pub(crate) fn position(&self, id: ColumnId) -> Result<usize> {
        let position = self.relation.columns.iter().position(|column| column.id == id);
        position.ok_or_else(|| Error::internal(format!("table \"{}\" has no column {id}", self.relation.name)))
    }

    /// Returns the schema of whole rows.
    pub(crate) fn row_schema(&self) -> SchemaRef {
        let field = |column: &Column| Field::new(&column.name, column.data_type.arrow(self.precision()), true);
        let fields = self.relation.columns.iter().map(field).chain([Field::new("_rowid", DataType::Int64, true)]);
        Arc::new(Schema::new(fields.collect::<Vec<_>>()))
    }

    /// Builds `count` whole rows from the columns that `find` returns. The row id is [`ColumnId::KEY`].
    pub(crate) fn build_rows(&self, count: usize, find: &dyn Fn(ColumnId) -> Option<ArrayRef>) -> Result<RecordBatch> {
        let (schema, ids) = (self.row_schema(), self.relation.columns.iter().map(|column| column.id));
        let columns = ids.chain([ColumnId::KEY]).zip(schema.fields());
        let columns = columns.map(|(id, field)| find(id).unwrap_or_else(|| new_null_array(field.data_type(), count)));
        RecordBatch::try_new(Arc::clone(&schema), columns.collect()).map_err(Error::internal)
    }

    /// Converts the rows of an INSERT to whole rows.
    pub(crate) fn rows_from_write(&self, rows: &RowBatch) -> Result<RecordBatch> {
        self.build_rows(rows.rows(), &|id| Some(Arc::clone(&rows.columns.iter().find(|given| given.id == id)?.values)))
    }

    /// Converts the output of a query, which has an array for each column, to whole rows.
    pub(crate) fn rows_from_query(
        &self,
        session: &Session,
        row_ids: &ArrayRef,
        arrays: &[ArrayRef],
    ) -> Result<RecordBatch> {
        let to_stored = |(values, column): (&ArrayRef, &Column)| match *values.data_type()
            == column.data_type.arrow(self.precision())
        {
            true => Ok(Arc::clone(values)),
            false => session.coerce_to_column(values, column, self.precision()),
        };
        let columns = arrays.iter().zip(&self.relation.columns).map(to_stored).chain([Ok(Arc::clone(row_ids))]);
        RecordBatch::try_new(self.row_schema(), columns.collect::<Result<_>>()?).map_err(Error::internal)
    }

    /// Converts whole rows to a write: an update of the `updated` columns, or an insert for `None`.
    pub(crate) fn rows_to_write(&self, rows: &RecordBatch, updated: Option<&[ColumnId]>) -> InsertBatch {
        let columns = self.relation.columns.iter().zip(rows.columns());
        let columns = columns.filter(|(column, _)| updated.is_none_or(|updated| updated.contains(&column.id)));
        let keys = updated.map_or(Keys::Assigned(rows.num_rows()), |_| Keys::Given(row_ids(rows).to_vec()));
        self.build_write(keys, columns.map(|(column, values)| write_column(column, Arc::clone(values))).collect())
    }

    pub(crate) fn build_write(&self, keys: Keys, columns: Vec<WriteColumn>) -> InsertBatch {
        let (suid, version) = (self.relation.suid, self.relation.version);
        let tables = vec![TableRef { name: self.relation.series().into(), create: None }];
        let rows = RowBatch { suid, version, tables, ordinals: Vec::new(), keys, columns };
        InsertBatch { database: self.database.id, rows }
    }

    /// Returns `rows` with other values in some columns.
    pub(crate) fn replace_columns(&self, rows: &RecordBatch, new: &[WriteColumn]) -> Result<RecordBatch> {
        let mut columns = rows.columns().to_vec();
        for column in new {
            columns[self.position(column.id)?] = Arc::clone(&column.values);
        }
        RecordBatch::try_new(rows.schema(), columns).map_err(Error::internal)
    }

    /// Evaluates stored expressions for whole rows. The session's dialect does not affect them.
    pub(crate) async fn evaluate(
        &self,
        session: &Session,
        expressions: Vec<Expr>,
        rows: &RecordBatch,
    ) -> Result<Vec<ArrayRef>> {
        if expressions.is_empty() {
            return Ok(Vec::new());
        }
        let mut context = session.committed_context();
        (context.double_division, context.tdengine_functions, context.tdengine_results) = (false, false, false);
        let query = RowQuery::over_whole_rows(session, self, &[(&self.relation.name, rows)])?;
        let planned = query.plan_values(session, expressions, None, Arc::new(context), &[]).await?;
        Ok(collect_batch(session.run_planned(&planned, Vec::new()).await?, None).await?.columns().to_vec())
    }

    /// Computes the generated columns of whole rows.
    pub(crate) async fn generate(&self, session: &Session, rows: &RecordBatch) -> Result<Vec<WriteColumn>> {
        let generated: Vec<_> = self.relation.generated_columns().collect();
        let expressions = generated.iter().map(|column| parse_expression(&column.expression)).collect::<Result<_>>()?;
        let mut columns = Vec::new();
        for (values, generated) in self.evaluate(session, expressions, rows).await?.iter().zip(generated) {
            let column = &self.relation.columns[self.position(generated.column)?];
            columns.push(write_column(column, session.coerce_to_column(values, column, self.precision())?));
        }
        Ok(columns)
    }

    /// Adds the generated columns to new rows. Fails if the statement has given values for one.
    pub(crate) async fn add_generated_columns(&self, session: &Session, rows: &mut RowBatch) -> Result<()> {
        for given in rows.columns.extract_if(.., |given| is_generated(&self.relation, given.id)) {
            if given.absent.is_none_or(|absent| absent.count_set_bits() < absent.len()) {
                let name = &self.relation.columns[self.position(given.id)?].name;
                fail!(GeneratedAlways, "cannot insert a non-DEFAULT value into generated column \"{name}\"");
            }
        }
        let generated = self.generate(session, &self.rows_from_write(rows)?).await?;
        rows.columns.extend(generated);
        Ok(())
    }

    /// Returns the columns of a COPY without a column list, or `None` if these are all columns.
    pub(crate) fn copied_columns(&self) -> Option<Vec<ColumnName>> {
        self.relation.generated_columns().next()?;
        let given = self.relation.columns.iter().filter(|column| !is_generated(&self.relation, column.id));
        Some(given.map(|column| ColumnName { name: column.name.clone(), position: 0 }).collect())
    }

    /// Checks the CHECK constraints of whole rows, and NOT NULL for the `updated` columns, or for all.
    pub(crate) async fn check_rows(
        &self,
        session: &Session,
        rows: &RecordBatch,
        updated: Option<&[ColumnId]>,
    ) -> Result<()> {
        for (column, values) in self.relation.columns.iter().zip(rows.columns()) {
            if !column.nullable && values.null_count() > 0 && updated.is_none_or(|ids| ids.contains(&column.id)) {
                return Err(not_null_violation(&column.name, &self.relation.name));
            }
        }
        let mut checks: Vec<_> = self.relation.checks().filter(|_| rows.num_rows() > 0).collect();
        checks.sort_by_key(|check| &check.name);
        let is_false = |text: &str| Ok(Expr::IsFalse(Box::new(Expr::Nested(Box::new(parse_expression(text)?)))));
        let failures = checks.iter().map(|check| is_false(&check.expression)).collect::<Result<_>>()?;
        for (fails, check) in self.evaluate(session, failures, rows).await?.iter().zip(checks) {
            if let Some(row) = fails.as_boolean().values().set_indices().next() {
                return Err(session.authorizer().hide_values(self, check_violation(self, &check.name, rows, row)));
            }
        }
        Ok(())
    }
}

/// Returns the ids of whole rows that are not new.
pub(crate) fn row_ids(rows: &RecordBatch) -> &[i64] {
    rows.column(rows.num_columns() - 1).as_primitive::<Int64Type>().values()
}

/// Returns the columns of whole rows, without the row id.
pub(crate) fn row_values(rows: &RecordBatch) -> &[ArrayRef] {
    &rows.columns()[..rows.num_columns() - 1]
}

pub(crate) fn write_column(column: &Column, values: ArrayRef) -> WriteColumn {
    WriteColumn { id: column.id, data_type: column.data_type, values, absent: None }
}
