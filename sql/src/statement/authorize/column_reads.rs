//! Finds out whether a statement reads the columns of the table that it changes.

use std::ops::ControlFlow;
use std::sync::Arc;

use model::schema::Relation;
use sqlparser::ast::{Expr, Ident, Query, TableFactor};

use crate::statement::StatementContext;
use sql_query::tables::names::{CatalogMatch, ResolvedTable, lookup_in_catalog};
use syntax::build::{fold_ident, fold_name_parts};
use syntax::visit::VisitorMut;

/// Stops at anything that may read a column of the changed table. In doubt, it stops.
pub(super) struct ColumnFinder<'a> {
    context: &'a StatementContext,
    table: &'a Relation,
    qualifier: &'a str,
    /// For each enclosing subquery, its only table. The columns of that table hide those of the changed one.
    subqueries: Vec<Option<Arc<Relation>>>,
    /// Whether a WITH clause was seen, so that a name may not stand for the stored table.
    has_common_tables: bool,
}

impl<'a> ColumnFinder<'a> {
    pub(super) fn new(context: &'a StatementContext, table: &'a Relation, qualifier: &'a str) -> Self {
        Self { context, table, qualifier, subqueries: Vec::new(), has_common_tables: false }
    }

    fn find_only_table(&self, query: &Query) -> Option<Arc<Relation>> {
        let [from] = &query.body.as_select()?.from[..] else { return None };
        let TableFactor::Table { name, alias, args: None, .. } = &from.relation else { return None };
        let planning = self.context.plan_context();
        let parts = fold_name_parts(name);
        let is_stored = !self.has_common_tables && planning.find_step_result(&parts).is_none();
        let is_simple = from.joins.is_empty() && alias.as_ref().is_none_or(|alias| alias.columns.is_empty());
        match lookup_in_catalog(&planning.catalog, &planning.database, &parts, &planning.search_path).ok()? {
            CatalogMatch::Table(ResolvedTable::Relation(_, table)) if is_stored && is_simple => Some(table),
            _ => None,
        }
    }

    /// Returns whether a name may stand for the table. Aliases that the planner makes up contain `#`.
    fn is_table(&self, name: &Ident) -> bool {
        fold_ident(name) == self.qualifier || name.value.contains('#')
    }

    fn is_column(&self, name: &Ident) -> bool {
        let stored = self.table.columns.iter().chain(&self.table.tags).map(|column| column.name.as_str());
        let mut names = stored.chain(["tbname"]);
        let folded = fold_ident(name);
        let is_hidden = self.subqueries.iter().flatten().any(|table| table.column(&folded).is_some());
        !is_hidden && (folded.starts_with('_') || names.any(|known| known.eq_ignore_ascii_case(&folded)))
    }
}

impl VisitorMut for ColumnFinder<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        self.has_common_tables |= query.with.is_some();
        self.subqueries.push(self.find_only_table(query));
        if query.to_string().contains(".*") { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.subqueries.pop();
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, item: &mut TableFactor) -> ControlFlow<()> {
        if item.to_string().contains(".*") { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        let reads = match expr {
            Expr::Identifier(name) => self.is_table(name) || self.is_column(name),
            Expr::CompoundIdentifier(parts) => {
                self.is_column(&parts[0]) || parts.iter().any(|part| self.is_table(part))
            }
            Expr::Wildcard(_) | Expr::QualifiedWildcard(..) => true,
            Expr::Function(call) => {
                let text = call.to_string().to_lowercase();
                text != "count(*)" && ["*)", "*,", "tbname"].iter().any(|part| text.contains(part))
            }
            _ => false,
        };
        if reads { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}
