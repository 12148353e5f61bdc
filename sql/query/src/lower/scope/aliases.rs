//! Renames the table aliases that DataFusion would misread, in a query that has been lowered.
//!
//! DataFusion parses an alias such as `"s.t"` again, and then confuses it with `t`. It also takes the correlated
//! reference `c.a` for a field of the column `c`, if the subquery has one.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use sqlparser::ast::{AccessExpr, Expr, Ident, Query, TableFactor};

use super::Scope;
use crate::lower::SUFFIX_MARKER;
use crate::lower::select::SelectColumn;
use syntax::build::{self, fold_ident};
use syntax::visit::{VisitMut, VisitorMut};

/// Collects the aliases that need another name while a query is lowered.
#[derive(Default)]
pub(crate) struct AliasConflicts {
    /// The names and aliases of all FROM items.
    tables: BTreeSet<String>,
    /// The table names in references to enclosing queries.
    correlated: BTreeSet<String>,
    conflicts: BTreeSet<String>,
}

impl AliasConflicts {
    /// Records the name or alias of a FROM item.
    pub(crate) fn add_table(&mut self, qualifier: &str) {
        self.tables.insert(qualifier.to_owned());
    }

    /// Records `expr` if it refers to a column of a table outside `scope`.
    pub(crate) fn add_reference(&mut self, expr: &mut Expr, scope: &Scope) {
        let table = qualifier_of(expr).map(|table| fold_ident(table));
        self.correlated.extend(table.filter(|table| scope.item(table).is_none() && self.tables.contains(table)));
    }

    /// Records the input and output columns of a SELECT, after its references and those of its subqueries.
    pub(crate) fn add_columns(&mut self, scope: &Scope, list: &[SelectColumn]) {
        let inputs = scope.all_items().flat_map(|item| &item.columns).map(|column| &column.name);
        let names = inputs.chain(list.iter().map(|column| &column.name));
        self.conflicts.extend(names.filter(|name| self.correlated.contains(*name)).cloned());
    }

    /// Renames the conflicting aliases throughout `query`.
    pub(crate) fn rename_in(mut self, query: &mut Query) {
        self.conflicts.extend(self.tables.iter().filter(|name| name.contains('.')).cloned());
        if !self.conflicts.is_empty() {
            let _ = query.visit(&mut self);
        }
    }

    fn rename(&self, ident: &mut Ident) {
        let name = fold_ident(ident);
        if self.conflicts.contains(&name) {
            *ident = Ident { span: ident.span, ..build::ident(&format!("{name}{SUFFIX_MARKER}")) };
        }
    }
}

/// Returns the table name in `t.a` or `t.a[1]`.
fn qualifier_of(expr: &mut Expr) -> Option<&mut Ident> {
    match expr {
        Expr::CompoundIdentifier(parts) => parts.first_mut(),
        Expr::CompoundFieldAccess { root, access_chain } => match (root.as_mut(), access_chain.first()) {
            (Expr::Identifier(table), Some(AccessExpr::Dot(_))) => Some(table),
            _ => None,
        },
        _ => None,
    }
}

impl VisitorMut for AliasConflicts {
    type Break = ();

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::Table { alias: Some(alias), .. }
        | TableFactor::Derived { alias: Some(alias), .. }
        | TableFactor::Function { alias: Some(alias), .. }
        | TableFactor::UNNEST { alias: Some(alias), .. } = factor
        {
            self.rename(&mut alias.name);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Some(table) = qualifier_of(expr) {
            self.rename(table);
        }
        ControlFlow::Continue(())
    }
}
