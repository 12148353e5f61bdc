//! Converts INSERT … VALUES, given as text or as an AST, into typed rows.
//!
//! [`FastInsertParser`] reads the text in one pass. A statement that it does not recognize takes the general path,
//! through [`crate::parser::parse_insert`] and [`from_ast`]. Both feed the same staging code, so they agree on rows and
//! errors.

mod constants;
mod fast;
#[cfg(test)]
pub(crate) mod fixtures;
mod general;
mod key_range;
mod losses;
pub mod stage;
mod tags;
pub mod template;
#[cfg(test)]
mod tests;

use arrow::array::ArrayRef;
use model::schema::{Column, Table};
use model::types::Value;
use model::write::RowBatch;
use model::{ColumnId, DataType, DatabaseId, Error, Precision, Result, TimeRange};
use sqlparser::ast;

use crate::literal::{ColumnBuilder, LiteralContext, LiteralRules};
use crate::statement::TableName;
pub use constants::{ConstantReader, is_literal};
pub use fast::{FastInsertParser, is_insert, scan_tables};
pub use general::{constant_array, from_ast};
pub use losses::{InputLosses, check_distinct_times, differs_from_tag, ignored_tags_error, merged_times_error};
pub use tags::name_child_table;

/// A resolved table, with the properties of its database that apply to inserted rows.
#[derive(Clone, Debug)]
pub struct ResolvedTable {
    /// The table's database.
    pub database: DatabaseId,
    /// The timestamp precision of the database.
    pub precision: Precision,
    /// The timestamps that may be inserted: from the oldest that retention (KEEP) allows to the latest that the
    /// database's precision supports.
    pub keep: TimeRange,
    /// The rules for reading literals inserted into the table.
    pub rules: LiteralRules,
    /// The table.
    pub table: Table,
}

/// Gives the INSERT parser the definitions of the tables that a statement names. [`scan_tables`] tells the caller in
/// advance which tables are needed.
pub trait TableResolver {
    /// Returns the table with this name, or `None` if it does not exist.
    fn resolve(&self, name: &TableName) -> Option<&ResolvedTable>;

    /// Returns the database that a qualified name refers to, even if the table does not exist.
    fn database_of(&self, name: &TableName) -> Option<DatabaseId> {
        self.resolve(name).map(|table| table.database)
    }
}

/// Rows for one relation of one database.
#[derive(Clone, Debug)]
pub struct InsertBatch {
    /// The database.
    pub database: DatabaseId,
    /// The rows.
    pub rows: RowBatch,
    /// The rounded keys and ignored tags of these rows.
    pub losses: InputLosses,
}

/// The result of evaluating one non-literal expression in VALUES or TAGS, such as a parameter. The session passes it to
/// [`from_ast`].
#[derive(Clone, Debug, PartialEq)]
pub enum CellValue {
    /// NULL.
    Null,
    /// DEFAULT for a column that has no default. The column is omitted from the row.
    Absent,
    /// A parameter in text format, to be parsed as the column's type.
    Text(Vec<u8>),
    /// A parameter in PostgreSQL's binary format for the column's type.
    Binary(Vec<u8>),
    /// A value of the column's type. Timestamps are ticks in the database's precision.
    Value(Value),
}

/// A callback that evaluates a non-literal expression for the given column or tag.
pub type Evaluate<'a> = dyn FnMut(&ast::Expr, &Column) -> Result<CellValue> + 'a;

/// Builds an array of the column's type from values that the session has evaluated.
///
/// # Errors
///
/// For a value that does not fit the column.
pub fn cells_to_array(
    cells: &[CellValue],
    column: &Column,
    precision: Precision,
    reading: &LiteralContext,
) -> Result<ArrayRef> {
    let mut builder = ColumnBuilder::for_column(column, precision);
    cells.iter().try_for_each(|cell| general::with_cell_literal(cell, |literal| builder.append(literal, reading)))?;
    Ok(builder.finish().0)
}

/// Returns a definition of the pseudocolumn `tbname`, so that a child table's name can be evaluated like a column
/// value.
fn tbname_column() -> Column {
    Column::new(ColumnId(0), "tbname", DataType::Text)
}

fn too_many_values() -> Error {
    model::error!(SyntaxError, "INSERT has more expressions than target columns")
}

fn too_few_values() -> Error {
    model::error!(SyntaxError, "INSERT has more target columns than expressions")
        .with_hint("list the target columns explicitly: INSERT INTO t (a, b) VALUES (…)")
}

/// Returns whether a column is GENERATED ALWAYS AS an expression.
#[must_use]
pub fn is_generated(relation: &model::schema::Relation, column: model::ColumnId) -> bool {
    relation.generated_columns().any(|generated| generated.column == column)
}

/// Returns whether a column gets a value if an INSERT omits it.
fn has_default(relation: &model::schema::Relation, column: &model::schema::Column) -> bool {
    column.default.is_some() || is_generated(relation, column.id)
}
