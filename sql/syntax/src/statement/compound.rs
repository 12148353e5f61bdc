//! The parsed form of statements that run in several steps, and of LOCK TABLE.

use std::ops::ControlFlow;

use model::lock::LockMode;
use sqlparser::ast::Expr;

use super::{InsertSource, MergeAction, RowAction, Statement, TableName};
use crate::visit::{VisitMut, VisitorMut};

/// A statement that locks rows with FOR UPDATE or FOR SHARE, or that combines WITH and a write.
#[derive(Clone, Debug)]
pub struct CompoundStatement {
    /// The items of the WITH clause, in order.
    pub common_tables: Vec<CommonTable>,
    /// The statement after the WITH clause.
    pub body: Statement,
    /// The command name under which a read-only transaction rejects the statement.
    pub command: &'static str,
}

/// One item of the WITH clause of a [`CompoundStatement`].
#[derive(Clone, Debug)]
pub struct CommonTable {
    /// The name by which later parts read the result.
    pub name: String,
    /// New names for the first columns of the result.
    pub columns: Vec<String>,
    /// Whether MATERIALIZED was given.
    pub is_materialized: bool,
    /// A query, INSERT, UPDATE or DELETE.
    pub statement: Statement,
}

/// A LOCK TABLE statement.
#[derive(Clone, Debug)]
pub struct LockTables {
    /// The tables to lock.
    pub tables: Vec<TableName>,
    /// The mode, or `None` for ACCESS SHARE, because readers take no locks.
    pub mode: Option<LockMode>,
    /// Whether NOWAIT was given.
    pub nowait: bool,
}

impl Statement {
    /// Passes all syntax trees of a query or a write to `visitor`, until it breaks.
    pub fn visit_trees(&mut self, visitor: &mut dyn VisitorMut<Break = ()>) -> ControlFlow<()> {
        match self {
            Self::Query(query) | Self::Declare { query, .. } => query.visit_dyn(visitor),
            Self::Procedure(call) => call.query.visit_dyn(visitor),
            Self::Compound(compound) => {
                compound.common_tables.iter_mut().try_for_each(|table| table.statement.visit_trees(visitor))?;
                compound.body.visit_trees(visitor)
            }
            Self::CreateTableAs(create) => create.query.visit_dyn(visitor),
            Self::Copy(copy) => visit_all(&mut copy.query, visitor),
            Self::Insert(insert) => {
                for target in &mut insert.targets {
                    visit_all(target.using.iter_mut().flat_map(|using| &mut using.values), visitor)?;
                    match &mut target.source {
                        InsertSource::Values(rows) => {
                            visit_all(rows.iter_mut().flat_map(|row| &mut row.values), visitor)?
                        }
                        InsertSource::Query(query) => query.visit_dyn(visitor)?,
                        InsertSource::File(_) | InsertSource::Default => {}
                    }
                }
                if let Some(conflict) = &mut insert.on_conflict {
                    visit_all(assigned_values(&mut conflict.assignments).chain(&mut conflict.condition), visitor)?;
                }
                insert.returning.visit_dyn(visitor)
            }
            Self::Modify(modification) => {
                if let RowAction::Update(assignments) = &mut modification.action {
                    visit_all(assigned_values(assignments), visitor)?;
                }
                visit_all(&mut modification.sources, visitor)?;
                modification.condition.visit_dyn(visitor)?;
                modification.returning.visit_dyn(visitor)
            }
            Self::Merge(merge) => {
                for clause in &mut merge.clauses {
                    clause.condition.visit_dyn(visitor)?;
                    match &mut clause.action {
                        MergeAction::Update(assignments) => visit_all(assigned_values(assignments), visitor)?,
                        MergeAction::Insert(_, values) => visit_all(values, visitor)?,
                        MergeAction::Delete | MergeAction::Nothing => {}
                    }
                }
                merge.source.visit_dyn(visitor)?;
                merge.condition.visit_dyn(visitor)
            }
            _ => ControlFlow::Continue(()),
        }
    }
}

fn assigned_values(assignments: &mut [(String, Expr)]) -> impl Iterator<Item = &mut Expr> {
    assignments.iter_mut().map(|(_, value)| value)
}

fn visit_all<'a, T: VisitMut + 'a>(
    trees: impl IntoIterator<Item = &'a mut T>,
    visitor: &mut dyn VisitorMut<Break = ()>,
) -> ControlFlow<()> {
    trees.into_iter().try_for_each(|tree| tree.visit_dyn(visitor))
}
