//! Measures the size of a query with all its views and CTEs expanded, which is the form in which it is planned.
//!
//! The size is checked before planning starts, because a query of twenty lines can expand to a million table
//! references.
//!
//! Start reading at [`Extent::of`].

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::ControlFlow;

use model::{Result, error};
use sqlparser::ast::{Expr, Query, Select, SetExpr, TableFactor};

use super::names::Written;
use syntax::build::{folded, parts_of};
use syntax::visit::{Visit, Visitor};

/// The maximum number of table references in a query. Those of a view or CTE count once for each reference to it.
pub(crate) const TABLES_MAX: u64 = 4096;

/// The maximum nesting depth of queries, with views and CTEs expanded.
const LEVELS_MAX: u64 = 1024;

/// The number of times that a subquery is planned if its `IN` is used as a value; see [`crate::compat`].
const ASKED: u64 = 3;

/// The maximum number of elements in a CUBE, as in PostgreSQL. Each element doubles the number of grouping sets.
pub(crate) const CUBE_MAX: usize = 12;

/// The number of expressions that take as long to plan as one table.
const EXPRS_PER_TABLE: u64 = 16;

/// The size from which a query is planned on the planner pool, in table references or the equivalent number of
/// expressions. Planning then takes a hundred times longer than the handoff to another thread.
const LARGE: u64 = 16;

/// The size of a query with its views and CTEs expanded, as a measure of the planning work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Extent {
    pub(crate) tables: u64,
    pub(crate) exprs: u64,
    /// The maximum nesting depth of queries.
    pub(crate) levels: u64,
}

impl Extent {
    /// Computes the size of a query from its `counts`. `views` maps the name of each referenced view to its database
    /// and its own counts.
    ///
    /// # Errors
    ///
    /// 54001 if the size exceeds [`TABLES_MAX`] or [`LEVELS_MAX`].
    pub(crate) fn of(database: &str, counts: &Counts, views: &HashMap<Written, (String, Counts)>) -> Result<Self> {
        let extent = Expansion { views, known: HashMap::new() }.of(database, counts);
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
            .with_hint("Store the results of some of them with CREATE TABLE … AS."));
        }
        Ok(extent)
    }

    /// Returns whether planning the query would noticeably delay the other clients of the thread.
    pub(crate) fn is_large(self) -> bool {
        self.tables + self.exprs / EXPRS_PER_TABLE >= LARGE || self.levels >= LARGE
    }

    fn add(&mut self, other: Self, times: u64) {
        self.tables = self.tables.saturating_add(other.tables.saturating_mul(times));
        self.exprs = self.exprs.saturating_add(other.exprs.saturating_mul(times));
        self.levels = self.levels.max(other.levels);
    }
}

/// Computes the size of a query by expanding its views recursively.
struct Expansion<'a> {
    views: &'a HashMap<Written, (String, Counts)>,
    /// The sizes of the views expanded so far. A view that is currently being expanded has size zero.
    known: HashMap<Written, Extent>,
}

impl Expansion<'_> {
    fn of(&mut self, database: &str, counts: &Counts) -> Extent {
        let mut extent = Extent { exprs: counts.exprs, ..Extent::default() };
        for (name, times) in &counts.tables {
            let one = match self.views.get_key_value(&(database.to_owned(), name.clone())) {
                Some((written, (owner, counts))) => self.view(written, owner, counts),
                None => Extent { tables: 1, ..Extent::default() },
            };
            extent.add(one, *times);
        }
        extent.levels += counts.levels;
        extent
    }

    fn view(&mut self, written: &Written, database: &str, counts: &Counts) -> Extent {
        if let Some(known) = self.known.get(written) {
            return *known;
        }
        self.known.insert(written.clone(), Extent::default());
        let extent = self.of(database, counts);
        self.known.insert(written.clone(), extent);
        extent
    }
}

/// The number of table references and expressions in a query, with its CTEs expanded but not its views.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counts {
    tables: BTreeMap<Vec<String>, u64>,
    exprs: u64,
    /// The nesting depth of queries, including this one.
    levels: u64,
}

impl Counts {
    fn add(&mut self, other: &Self, times: u64) {
        self.levels = self.levels.max(other.levels);
        self.exprs = self.exprs.saturating_add(other.exprs.saturating_mul(times));
        for (name, named) in &other.tables {
            self.name(name.clone(), named.saturating_mul(times));
        }
    }

    fn name(&mut self, name: Vec<String>, times: u64) {
        let known = self.tables.entry(name).or_default();
        *known = known.saturating_add(times);
    }
}

/// The table and CTE names that a query refers to at any depth, with their counts.
#[derive(Default)]
pub(crate) struct Collected {
    pub(crate) tables: BTreeSet<Vec<String>>,
    pub(crate) ctes: BTreeSet<String>,
    pub(crate) counts: Counts,
    /// The queries that enclose the current node.
    around: Vec<Around>,
    /// The addresses of the `x IN (…)` subqueries in select lists. Each is planned [`ASKED`] times.
    asked: HashSet<usize>,
}

/// The traversal state of a query that is being visited.
#[derive(Default)]
struct Around {
    counts: Counts,
    /// The CTEs that are still to be visited, in reverse order, and the counts of those already visited. CTEs are
    /// visited before the query body.
    coming: Vec<String>,
    ctes: HashMap<String, Counts>,
}

/// Collects the table and CTE names in `query`, and counts its table references and expressions.
pub(crate) fn collect(query: &Query) -> Collected {
    let mut collected = Collected::default();
    let _ = query.visit(&mut collected);
    collected
}

impl Visitor for Collected {
    type Break = ();

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        let with = query.with.iter().flat_map(|with| &with.cte_tables);
        let coming: Vec<String> = with.rev().map(|cte| folded(&cte.alias.name)).collect();
        self.ctes.extend(coming.iter().cloned());
        self.around.push(Around { coming, ..Around::default() });
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        self.bodies(&query.body);
        let mut counts = self.around.pop().unwrap_or_default().counts;
        counts.levels += 1;
        match self.around.last_mut() {
            Some(outer) => match outer.coming.pop() {
                Some(name) => drop(outer.ctes.insert(name, counts)),
                None => outer.counts.add(&counts, if self.asked.remove(&place(query)) { ASKED } else { 1 }),
            },
            None => self.counts = counts,
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<()> {
        let mut values = Values { asked: &mut self.asked, inside: 0 };
        let _ = select.projection.visit(&mut values);
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<()> {
        if let TableFactor::Table { name, args: None, .. } = factor {
            self.table(parts_of(name));
        }
        if let Some(name) = crate::compat::populated_table(factor) {
            self.table(parts_of(name));
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        if let Some(query) = self.around.last_mut() {
            // Each grouping set of a CUBE is planned separately.
            let sets = if let Expr::Cube(sets) = expr { 1 << sets.len().min(CUBE_MAX) } else { 0 };
            query.counts.exprs += 1 + sets;
        }
        ControlFlow::Continue(())
    }
}

fn place(query: &Query) -> usize {
    std::ptr::from_ref(query).addr()
}

/// A visitor that finds `x IN (SELECT …)` in a select list, but not inside its subqueries.
struct Values<'a> {
    asked: &'a mut HashSet<usize>,
    inside: usize,
}

impl Visitor for Values<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, _: &Query) -> ControlFlow<()> {
        self.inside += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &Query) -> ControlFlow<()> {
        self.inside -= 1;
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        if self.inside == 0
            && let Expr::InSubquery { subquery, .. } = expr
        {
            self.asked.insert(place(subquery));
        }
        ControlFlow::Continue(())
    }
}

impl Collected {
    /// Counts the parts of a query body that have no FROM item. `TABLE t` refers to a table, and VALUES or a SELECT
    /// without FROM counts as one table.
    fn bodies(&mut self, body: &SetExpr) {
        let mut open = vec![body];
        while let Some(body) = open.pop() {
            match body {
                SetExpr::SetOperation { left, right, .. } => open.extend([left.as_ref(), right.as_ref()]),
                SetExpr::Select(select) if !select.from.is_empty() => {}
                SetExpr::Select(_) | SetExpr::Values(_) => {
                    if let Some(query) = self.around.last_mut() {
                        query.counts.name(Vec::new(), 1);
                    }
                }
                SetExpr::Table(table) => {
                    let parts = [&table.schema_name, &table.table_name];
                    self.table(parts.into_iter().flatten().map(|part| part.to_lowercase()).collect());
                }
                _ => {}
            }
        }
    }

    fn table(&mut self, name: Vec<String>) {
        let cte = match name.as_slice() {
            [single] => self.around.iter().rev().find_map(|query| query.ctes.get(single)).cloned(),
            _ => None,
        };
        if let Some(query) = self.around.last_mut() {
            match cte {
                Some(cte) => query.counts.add(&cte, 1),
                None => query.counts.name(name.clone(), 1),
            }
        }
        self.tables.insert(name);
    }
}
