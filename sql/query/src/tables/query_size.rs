//! Measures the size of a query with all its views and CTEs expanded, which is the form in which it is planned.
//!
//! The size is checked before planning starts, because a query of twenty lines can expand to a million table
//! references.
//!
//! Start reading at [`QuerySize::measure`].

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::ControlFlow;

use model::{Result, error};
use sqlparser::ast::{Expr, Query, Select, SetExpr, TableFactor};

use super::names::ScopedName;
use crate::compat::subtotals::CUBE_MAX;
use syntax::build::{fold_ident, fold_name_parts};
use syntax::visit::{Visit, Visitor, collect_own};

/// The maximum number of table references in a query. Those of a view or CTE count once for each reference to it.
pub(crate) const TABLES_MAX: u64 = 4096;

/// The maximum nesting depth of queries, with views and CTEs expanded.
const LEVELS_MAX: u64 = 1024;

/// The factor by which `x IN (SELECT …)` in a select list counts towards the query's size. The rewrite that gives it
/// correct NULL handling repeats the subquery this many times.
const IN_SUBQUERY_COPIES: u64 = 3;

/// The number of expressions that take as long to plan as one table.
const EXPRS_PER_TABLE: u64 = 16;

/// An expression counts once more for this many levels above it, because each of them computes its type and name again.
const DEPTH_PER_EXPR: u64 = 12;

/// The query size from which planning moves to a separate thread pool. It is measured in table references, with
/// [`EXPRS_PER_TABLE`] expressions counting as one. Planning such a query takes a hundred times longer than the
/// handoff.
const LARGE_QUERY_TABLES: u64 = 16;

/// The size of a query with its views and CTEs expanded, as a measure of the planning work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct QuerySize {
    pub(crate) tables: u64,
    pub(crate) exprs: u64,
    /// The maximum nesting depth of queries.
    pub(crate) levels: u64,
}

impl QuerySize {
    /// Computes the size of a query from its `counts`. `views` maps the name of each referenced view to its database
    /// and its own counts.
    ///
    /// # Errors
    ///
    /// 54001 if the size exceeds [`TABLES_MAX`] or [`LEVELS_MAX`].
    pub(crate) fn measure(
        database: &str,
        counts: &ReferenceCounts,
        views: &HashMap<ScopedName, (String, ReferenceCounts)>,
    ) -> Result<Self> {
        let extent = ViewExpander { views, sizes: HashMap::new() }.measure_query(database, counts);
        if extent.tables > TABLES_MAX {
            return Err(error!(
                StatementTooComplex,
                "query reads more than {TABLES_MAX} tables after its views and WITH queries are expanded"
            )
            .with_hint("Refer to a WITH query or view less often, or store its result with CREATE TABLE … AS."));
        }
        if extent.levels > LEVELS_MAX {
            return Err(error!(
                StatementTooComplex,
                "subqueries, views and WITH queries are nested more than {LEVELS_MAX} levels deep"
            )
            .with_hint("Store the result of an inner query with CREATE TABLE … AS, and query that table."));
        }
        Ok(extent)
    }

    /// Returns whether planning the query would noticeably delay the other clients of the thread.
    pub(crate) fn is_large(self) -> bool {
        self.tables + self.exprs / EXPRS_PER_TABLE >= LARGE_QUERY_TABLES || self.levels >= LARGE_QUERY_TABLES
    }

    fn add(&mut self, other: Self, times: u64) {
        self.tables = self.tables.saturating_add(other.tables.saturating_mul(times));
        self.exprs = self.exprs.saturating_add(other.exprs.saturating_mul(times));
        self.levels = self.levels.max(other.levels);
    }
}

/// Computes the size of a query by expanding its views recursively.
struct ViewExpander<'a> {
    views: &'a HashMap<ScopedName, (String, ReferenceCounts)>,
    /// The sizes of the views measured so far. A view is entered with size zero while it is being measured, so that a
    /// cycle of views cannot recurse forever.
    sizes: HashMap<ScopedName, QuerySize>,
}

impl ViewExpander<'_> {
    fn measure_query(&mut self, database: &str, counts: &ReferenceCounts) -> QuerySize {
        let mut extent = QuerySize { exprs: counts.exprs, ..QuerySize::default() };
        for (name, times) in &counts.tables {
            let table_size = match self.views.get_key_value(&(database.to_owned(), name.clone())) {
                Some((written, (owner, counts))) => self.measure_view(written, owner, counts),
                None => QuerySize { tables: 1, ..QuerySize::default() },
            };
            extent.add(table_size, *times);
        }
        extent.levels += counts.levels;
        extent
    }

    fn measure_view(&mut self, written: &ScopedName, database: &str, counts: &ReferenceCounts) -> QuerySize {
        if let Some(known) = self.sizes.get(written) {
            return *known;
        }
        self.sizes.insert(written.clone(), QuerySize::default());
        let extent = self.measure_query(database, counts);
        self.sizes.insert(written.clone(), extent);
        extent
    }
}

/// The number of table references and expressions in a query, with its CTEs expanded but not its views.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReferenceCounts {
    tables: BTreeMap<Vec<String>, u64>,
    exprs: u64,
    /// The nesting depth of queries, including this one.
    levels: u64,
}

impl ReferenceCounts {
    fn add(&mut self, other: &Self, times: u64) {
        self.levels = self.levels.max(other.levels);
        self.exprs = self.exprs.saturating_add(other.exprs.saturating_mul(times));
        for (name, named) in &other.tables {
            self.add_table(name.clone(), named.saturating_mul(times));
        }
    }

    fn add_table(&mut self, name: Vec<String>, times: u64) {
        let known = self.tables.entry(name).or_default();
        *known = known.saturating_add(times);
    }
}

/// The table and CTE names that a query refers to at any depth, with their counts.
#[derive(Default)]
pub(crate) struct TableReferences {
    pub(crate) tables: BTreeSet<Vec<String>>,
    pub(crate) ctes: BTreeSet<String>,
    pub(crate) counts: ReferenceCounts,
    /// The queries that enclose the current node.
    enclosing: Vec<QueryFrame>,
    /// The memory addresses of the syntax nodes of `x IN (SELECT …)` subqueries in select lists. Each counts
    /// [`IN_SUBQUERY_COPIES`] times towards the query's size.
    in_subqueries: HashSet<usize>,
    /// The number of expressions that enclose the current node.
    expr_depth: u64,
}

/// The traversal state of a query that is being visited.
#[derive(Default)]
struct QueryFrame {
    counts: ReferenceCounts,
    /// The names of this query's CTEs that have not been measured yet, with the next one last. CTEs are visited before
    /// the query body.
    pending_ctes: Vec<String>,
    /// The table references and expressions counted in each CTE visited so far, by CTE name.
    ctes: HashMap<String, ReferenceCounts>,
}

/// Collects the table and CTE names in `query`, and counts its table references and expressions.
pub(crate) fn collect_references(query: &Query) -> TableReferences {
    let mut collected = TableReferences::default();
    let _ = query.visit(&mut collected);
    collected
}

impl Visitor for TableReferences {
    type Break = ();

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        let with = query.with.iter().flat_map(|with| &with.cte_tables);
        let coming: Vec<String> = with.rev().map(|cte| fold_ident(&cte.alias.name)).collect();
        self.ctes.extend(coming.iter().cloned());
        self.enclosing.push(QueryFrame { pending_ctes: coming, ..QueryFrame::default() });
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        self.count_body(&query.body);
        let mut counts = self.enclosing.pop().unwrap_or_default().counts;
        counts.levels += 1;
        match self.enclosing.last_mut() {
            Some(outer) => match outer.pending_ctes.pop() {
                Some(name) => drop(outer.ctes.insert(name, counts)),
                None => outer.counts.add(
                    &counts,
                    if self.in_subqueries.remove(&query_address(query)) { IN_SUBQUERY_COPIES } else { 1 },
                ),
            },
            None => self.counts = counts,
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<()> {
        self.in_subqueries.extend(collect_own(&select.projection, |expr| {
            if let Expr::InSubquery { subquery, .. } = expr { Some(query_address(subquery)) } else { None }
        }));
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<()> {
        if let TableFactor::Table { name, args: None, .. } = factor {
            self.record_table(fold_name_parts(name));
        }
        if let Some(name) = crate::compat::populated_table(factor) {
            self.record_table(fold_name_parts(name));
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        if let Some(query) = self.enclosing.last_mut() {
            // Each grouping set of a CUBE is planned separately.
            let sets = if let Expr::Cube(sets) = expr { 1 << sets.len().min(CUBE_MAX) } else { 0 };
            query.counts.exprs += 1 + sets + self.expr_depth / DEPTH_PER_EXPR;
        }
        self.expr_depth += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, _: &Expr) -> ControlFlow<()> {
        self.expr_depth -= 1;
        ControlFlow::Continue(())
    }
}

fn query_address(query: &Query) -> usize {
    std::ptr::from_ref(query).addr()
}

impl TableReferences {
    /// Counts the row sources of a query body that are not in a FROM clause. `TABLE t` counts as a reference to `t`,
    /// and VALUES or a SELECT without FROM counts as one table.
    fn count_body(&mut self, body: &SetExpr) {
        let mut open = vec![body];
        while let Some(body) = open.pop() {
            match body {
                SetExpr::SetOperation { left, right, .. } => open.extend([left.as_ref(), right.as_ref()]),
                SetExpr::Select(select) if !select.from.is_empty() => {}
                SetExpr::Select(_) | SetExpr::Values(_) => {
                    if let Some(query) = self.enclosing.last_mut() {
                        query.counts.add_table(Vec::new(), 1);
                    }
                }
                SetExpr::Table(table) => {
                    let parts = [&table.schema_name, &table.table_name];
                    self.record_table(parts.into_iter().flatten().map(|part| part.to_lowercase()).collect());
                }
                _ => {}
            }
        }
    }

    fn record_table(&mut self, name: Vec<String>) {
        let cte = match name.as_slice() {
            [single] => self.enclosing.iter().rev().find_map(|query| query.ctes.get(single)).cloned(),
            _ => None,
        };
        if let Some(query) = self.enclosing.last_mut() {
            match cte {
                Some(cte) => query.counts.add(&cte, 1),
                None => query.counts.add_table(name.clone(), 1),
            }
        }
        self.tables.insert(name);
    }
}
