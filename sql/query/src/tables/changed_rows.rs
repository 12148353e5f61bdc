//! In-memory tables of the rows that a statement changes or has computed in an earlier step. RETURNING, constraints and
//! the later steps read them.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, Int64Array, RecordBatch};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use model::schema::Relation;
use model::{Error, Result};
use sqlparser::ast;

use syntax::build;
use syntax::literal::to_query_array;

/// The name of the hidden column that numbers the changed rows. RETURNING sorts by it. It also links each changed row
/// to the matching rows of the tables in FROM or USING.
pub const ROW_NUMBER: &str = "\u{1}row";

/// An in-memory table that RETURNING reads, with one row for each changed row. It stands for either the written table
/// or a table in FROM or USING.
#[derive(Clone, Debug)]
pub struct ChangedRowsTable {
    /// The name or alias that the table has in the statement.
    pub qualifier: String,
    /// The database name and the definition of the written table. `None` for the tables of FROM or USING.
    pub target: Option<(String, Arc<Relation>)>,
    /// The number of leading columns that `*` expands to.
    pub star_columns: usize,
    /// The table's columns, followed by [`ROW_NUMBER`].
    pub schema: SchemaRef,
    /// The rows.
    pub batches: Vec<RecordBatch>,
    /// The number of rows in all batches.
    pub rows: usize,
    /// The column names, if this is the result of an earlier step. Queries then read it like a view called `qualifier`.
    pub result_names: Option<Vec<String>>,
}

impl ChangedRowsTable {
    /// Creates a table without rows. Its columns are nullable, because constraints are checked only later.
    pub fn new(qualifier: &str, fields: impl Iterator<Item = Field>) -> Self {
        let mut fields: Vec<Field> = fields.map(|field| field.with_nullable(true)).collect();
        let star_columns = fields.len();
        fields.push(Field::new(ROW_NUMBER, DataType::Int64, false));
        let schema = Arc::new(Schema::new(fields));
        Self {
            qualifier: qualifier.to_owned(),
            target: None,
            star_columns,
            schema,
            batches: Vec::new(),
            rows: 0,
            result_names: None,
        }
    }

    /// Returns the internal table name under which RETURNING reads these rows. It differs from the stored table's name,
    /// so that subqueries can still read the stored table.
    pub fn name(&self) -> String {
        format!("\u{1}{}{}", self.qualifier, if self.result_names.is_some() { "\u{1}" } else { "" })
    }

    /// Builds the query that returns the result of an earlier step, with its names and in its order.
    pub fn result_query(&self) -> ast::Query {
        let mut select = build::select_star(vec![build::ident(&self.name())]);
        let columns = self.schema.fields().iter().zip(self.result_names.iter().flatten());
        select.projection =
            columns.map(|(field, name)| build::aliased_item(build::column(field.name()), name)).collect();
        ast::Query { order_by: self.order_by(), ..build::query(select) }
    }

    /// Returns the ORDER BY clause that keeps the order of the rows, if one is needed.
    pub fn order_by(&self) -> Option<ast::OrderBy> {
        let row_number = build::ordered(build::qualified(&self.qualifier, ROW_NUMBER), true);
        (self.rows > 1)
            .then(|| ast::OrderBy { kind: ast::OrderByKind::Expressions(vec![row_number]), interpolate: None })
    }

    /// Returns the number of columns, not counting [`ROW_NUMBER`].
    pub fn width(&self) -> usize {
        self.schema.fields().len() - 1
    }

    /// Appends `rows` rows, given as one array for each column. Returns their size in bytes.
    pub fn push(&mut self, columns: &[ArrayRef], rows: usize) -> Result<usize> {
        let typed =
            columns.iter().zip(self.schema.fields()).map(|(values, field)| to_query_array(values, field.data_type()));
        let mut columns = typed.collect::<Result<Vec<_>>>()?;
        columns.push(Arc::new(Int64Array::from_iter_values(self.rows as i64..(self.rows + rows) as i64)));
        let batch = RecordBatch::try_new(Arc::clone(&self.schema), columns).map_err(Error::internal)?;
        let bytes = model::scan::cell_bytes(&batch);
        self.batches.push(batch);
        self.rows += rows;
        Ok(bytes)
    }
}
