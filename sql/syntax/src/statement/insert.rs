//! The parsed form of INSERT, and of the USING clause that it shares with CREATE TABLE.

use model::{ColumnId, Value};
use sqlparser::ast;

use super::{ColumnName, TableName};

/// An INSERT statement as read by the general parser. It may insert into several tables, one after another.
#[derive(Clone, Debug)]
pub struct Insert {
    /// The target tables with their rows. There is at least one.
    pub targets: Vec<InsertTarget>,
    /// The items of the RETURNING clause. Empty if there is no such clause.
    pub returning: Vec<ast::SelectItem>,
    /// The ON CONFLICT clause, if any.
    pub on_conflict: Option<OnConflict>,
}

/// The ON CONFLICT clause of an INSERT.
#[derive(Clone, Debug)]
pub struct OnConflict {
    /// The unique keys that the clause applies to.
    pub target: ConflictTarget,
    /// The assignments of DO UPDATE. Empty for DO NOTHING.
    pub assignments: Vec<(String, ast::Expr)>,
    /// The WHERE clause of DO UPDATE.
    pub condition: Option<ast::Expr>,
}

/// The unique keys that an ON CONFLICT clause applies to.
#[derive(Clone, Debug)]
pub enum ConflictTarget {
    /// All of them.
    Any,
    /// Those with these columns or expressions, and with the predicate if they are partial.
    Keys(Vec<ast::Expr>, Option<Box<ast::Expr>>),
    /// The constraint with this name.
    Constraint(String),
}

/// One target table of an INSERT, with the rows for it.
#[derive(Clone, Debug)]
pub struct InsertTarget {
    /// The table to insert into. It is a super table if `columns` includes `tbname`.
    pub table: TableName,
    /// The name given to the table with `AS`, by which RETURNING refers to it.
    pub alias: Option<String>,
    /// The clause `USING st [(tags)] TAGS (values)`, which creates the child table if it does not exist.
    pub using: Option<Using>,
    /// Column list, if given.
    pub columns: Option<Vec<ColumnName>>,
    /// The OVERRIDING clause, if any.
    pub overriding: Option<super::Overriding>,
    /// The rows to insert.
    pub source: InsertSource,
}

/// The source of an INSERT's rows.
#[derive(Clone, Debug)]
pub enum InsertSource {
    /// The rows listed after VALUES.
    Values(Vec<InsertRow>),
    /// The query of INSERT … SELECT.
    Query(Box<ast::Query>),
    /// `FILE 'path'`: the rows come from a CSV file on the server.
    File(String),
    /// DEFAULT VALUES.
    Default,
}

/// One row of VALUES.
#[derive(Clone, Debug)]
pub struct InsertRow {
    /// The 1-based character position of the row's opening parenthesis in the statement.
    pub position: u32,
    /// The row's values. `DEFAULT` is represented as an unquoted identifier.
    pub values: Vec<ast::Expr>,
    /// The 1-based character position of each value in the SQL text, for error reports.
    pub positions: Vec<u32>,
}

/// The clause `USING st [(tags)] TAGS (values) [TTL days] [COMMENT text]`, which defines a child table.
#[derive(Clone, Debug)]
pub struct Using {
    /// The super table.
    pub stable: TableName,
    /// The names of the listed tags, or `None` for all tags in order.
    pub tags: Option<Vec<ColumnName>>,
    /// The tag values, as literals or parameters.
    pub values: Vec<ast::Expr>,
    /// The 1-based character position of each value in the statement.
    pub positions: Vec<u32>,
    /// The 1-based character position of the `(` after TAGS in the SQL text, for error reports.
    pub values_position: u32,
    /// The child table's TTL in days, or 0 for none.
    pub ttl_days: u32,
    /// The child table's COMMENT, or an empty string for none.
    pub comment: String,
    /// The child table's TTL and COMMENT, converted to the internal tags in which they are stored. The parser leaves
    /// this empty, and the session fills it in before it reads the rows of an INSERT.
    pub hidden_tags: Vec<(ColumnId, Value)>,
    /// The parameter that names the child table in `INSERT INTO $1 USING`. Preparing the statement removes it.
    pub name_parameter: Option<ast::Expr>,
}
