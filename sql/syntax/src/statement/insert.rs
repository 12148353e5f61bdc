//! INSERT, and the USING clause that it shares with CREATE TABLE.

use model::{ColumnId, Value};
use sqlparser::ast;

use super::{ColumnName, TableName};

/// INSERT as the general parser read it. A statement may name many tables, one after another.
#[derive(Clone, Debug)]
pub struct Insert {
    /// At least one.
    pub targets: Vec<InsertTarget>,
    /// RETURNING was written (refused).
    pub returning: bool,
    /// ON CONFLICT was written: `DO NOTHING` is true.
    pub on_conflict: Option<bool>,
}

/// One table of an INSERT.
#[derive(Clone, Debug)]
pub struct InsertTarget {
    /// Into which table; a super table if `columns` has `tbname`.
    pub table: TableName,
    /// `USING st [(tags)] TAGS (values)`.
    pub using: Option<Using>,
    /// Column list, if given.
    pub columns: Option<Vec<ColumnName>>,
    /// The rows to insert.
    pub source: InsertSource,
}

/// The source of an INSERT's rows.
#[derive(Clone, Debug)]
pub enum InsertSource {
    /// VALUES.
    Values(Vec<InsertRow>),
    /// SELECT.
    Query(Box<ast::Query>),
    /// FILE 'csv' on the server.
    File(String),
    /// DEFAULT VALUES.
    Default,
}

/// One row of VALUES.
#[derive(Clone, Debug)]
pub struct InsertRow {
    /// Where its opening parenthesis stands: characters of the statement, starting at 1.
    pub position: u32,
    /// Its values; `DEFAULT` is the unquoted identifier of that name.
    pub values: Vec<ast::Expr>,
    /// Where each value starts.
    pub positions: Vec<u32>,
}

/// `USING st [(tags)] TAGS (values) [TTL days] [COMMENT text]`.
#[derive(Clone, Debug)]
pub struct Using {
    /// The super table.
    pub stable: TableName,
    /// Names of the tags given, all in order if None.
    pub tags: Option<Vec<ColumnName>>,
    /// Their values: literals or parameters.
    pub values: Vec<ast::Expr>,
    /// Where each value starts: characters of the statement, starting at 1.
    pub positions: Vec<u32>,
    /// Where the opening parenthesis of the values stands.
    pub opens: u32,
    /// TTL of the child; 0 is none.
    pub ttl_days: u32,
    /// COMMENT of the child; empty for none.
    pub comment: String,
    /// These two as the child keeps them. The session fills it in before the rows of an INSERT are read.
    pub hidden_tags: Vec<(ColumnId, Value)>,
}
