//! The parsed form of UPDATE, DELETE and MERGE.

use sqlparser::ast;

use super::TableName;

/// An UPDATE or DELETE statement.
#[derive(Clone, Debug)]
pub struct Modification {
    /// The table whose rows are changed.
    pub table: TargetTable,
    /// Whether the matching rows are updated or deleted.
    pub action: RowAction,
    /// The other tables of `UPDATE … FROM` or `DELETE … USING`.
    pub sources: Vec<ast::TableWithJoins>,
    /// The WHERE clause.
    pub condition: Option<ast::Expr>,
    /// The items of the RETURNING clause. Empty if there is no such clause.
    pub returning: Vec<ast::SelectItem>,
}

/// The change that a statement makes to each matching row.
#[derive(Clone, Debug)]
pub enum RowAction {
    /// Sets each named column to the value of its expression.
    Update(Vec<(String, ast::Expr)>),
    /// Deletes the row.
    Delete,
}

/// The target table of an UPDATE or DELETE.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetTable {
    /// The table's name.
    pub name: TableName,
    /// The alias by which the rest of the statement refers to the table.
    pub alias: Option<String>,
    /// Whether ONLY precedes the name.
    pub is_only: bool,
}

impl Modification {
    /// Returns a DELETE of all rows of a table.
    #[must_use]
    pub fn delete_all(name: TableName) -> Self {
        let table = TargetTable { name, alias: None, is_only: false };
        Self { table, action: RowAction::Delete, sources: Vec::new(), condition: None, returning: Vec::new() }
    }

    /// Returns `UPDATE` or `DELETE`, for command tags and messages.
    #[must_use]
    pub const fn command(&self) -> &'static str {
        match self.action {
            RowAction::Update(_) => "UPDATE",
            RowAction::Delete => "DELETE",
        }
    }
}

impl TargetTable {
    /// Returns the name with which the statement qualifies this table's columns.
    #[must_use]
    pub fn qualifier(&self) -> &str {
        self.alias.as_ref().unwrap_or(&self.name.name)
    }
}

/// A MERGE statement.
#[derive(Clone, Debug)]
pub struct Merge {
    /// The table whose rows are changed.
    pub table: TargetTable,
    /// The rows after USING.
    pub source: ast::TableWithJoins,
    /// The join condition after ON.
    pub condition: ast::Expr,
    /// The WHEN clauses. The first one that applies to a row counts.
    pub clauses: Vec<MergeClause>,
}

/// One WHEN clause of MERGE.
#[derive(Clone, Debug)]
pub struct MergeClause {
    /// Whether the clause is for source rows that have a partner in the table.
    pub is_matched: bool,
    /// The condition after AND.
    pub condition: Option<ast::Expr>,
    /// The action after THEN.
    pub action: MergeAction,
}

/// The action of a WHEN clause of MERGE.
#[derive(Clone, Debug)]
pub enum MergeAction {
    /// UPDATE SET.
    Update(Vec<(String, ast::Expr)>),
    /// DELETE.
    Delete,
    /// INSERT, with its column list and values. Both may be empty.
    Insert(Vec<String>, Vec<ast::Expr>),
    /// DO NOTHING.
    Nothing,
}
