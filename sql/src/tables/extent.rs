//! How much a query is once its views and WITH queries stand wherever they are named, which is how it is planned.
//!
//! Said before anything is planned: a query of twenty lines can name a million tables. Start reading at [`Extent::of`].

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::ControlFlow;

use model::{Result, error};
use sqlparser::ast::{Expr, Query, Select, SetExpr, TableFactor};

use super::names::Written;
use syntax::build::{folded, parts_of};
use syntax::visit::{Visit, Visitor};

/// Most tables that a query may name, those of its views and WITH queries counted wherever these are named.
pub(crate) const TABLES_MAX: u64 = 4096;

/// Most queries that may be inside each other, where their views and WITH queries stand where they are named.
const LEVELS_MAX: u64 = 1024;

/// How often DataFusion is asked for the rows of a query whose `IN` is a value, see [`crate::compat`].
const ASKED: u64 = 3;

/// Most elements of CUBE, as in PostgreSQL: there are twice as many sets of rows with each.
pub(crate) const CUBE_MAX: usize = 12;

/// Expressions that take as long to plan as one table.
const EXPRS_PER_TABLE: u64 = 16;

/// Tables, or what takes as long, from which on a query is large: planning it takes longer than handing it to another thread
/// by a hundred times.
const LARGE: u64 = 16;

/// How much is to be planned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Extent {
    pub(crate) tables: u64,
    pub(crate) exprs: u64,
    /// Queries inside each other, at most.
    pub(crate) levels: u64,
}

impl Extent {
    /// Of a query with these counts; `views` has each view's database and counts, by the name that it was called by.
    ///
    /// # Errors
    ///
    /// 54001 beyond [`TABLES_MAX`] and [`LEVELS_MAX`].
    pub(crate) fn of(database: &str, counts: &Counts, views: &HashMap<Written, (String, Counts)>) -> Result<Self> {
        let extent = Expansion { views, known: HashMap::new() }.of(database, counts);
        if extent.tables > TABLES_MAX {
            return Err(error!(
                StatementTooComplex,
                "the query reads more than {TABLES_MAX} tables once its views and WITH queries stand where they are named"
            )
            .with_hint("Name a WITH query or view less often, or keep its rows: CREATE TABLE … AS."));
        }
        if extent.levels > LEVELS_MAX {
            return Err(error!(
                StatementTooComplex,
                "queries, views and WITH queries go deeper than {LEVELS_MAX} levels"
            )
            .with_hint("Keep the rows of some of them: CREATE TABLE … AS."));
        }
        Ok(extent)
    }

    /// Whether planning it would hold up whoever else the thread serves.
    pub(crate) fn is_large(self) -> bool {
        self.tables + self.exprs / EXPRS_PER_TABLE >= LARGE || self.levels >= LARGE
    }

    fn add(&mut self, other: Self, times: u64) {
        self.tables = self.tables.saturating_add(other.tables.saturating_mul(times));
        self.exprs = self.exprs.saturating_add(other.exprs.saturating_mul(times));
        self.levels = self.levels.max(other.levels);
    }
}

struct Expansion<'a> {
    views: &'a HashMap<Written, (String, Counts)>,
    /// Views that were counted; one that is being counted is there too, with nothing.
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

/// What a query names how often, where its WITH queries stand where they are named.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counts {
    tables: BTreeMap<Vec<String>, u64>,
    exprs: u64,
    /// Queries inside each other, itself too.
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

/// The names of a query at any depth.
#[derive(Default)]
pub(crate) struct Collected {
    pub(crate) tables: BTreeSet<Vec<String>>,
    pub(crate) ctes: BTreeSet<String>,
    pub(crate) counts: Counts,
    /// The queries around the place that is visited.
    around: Vec<Around>,
    /// Queries in `x IN (…)` among the results of a SELECT, by their places in memory: each is asked [`ASKED`] times.
    asked: HashSet<usize>,
}

/// A query that is being visited.
#[derive(Default)]
struct Around {
    counts: Counts,
    /// Its WITH queries that are still to come, the next one last, and those that were counted: they are visited first.
    coming: Vec<String>,
    ctes: HashMap<String, Counts>,
}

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
            // Each of its sets is planned.
            let sets = if let Expr::Cube(sets) = expr { 1 << sets.len().min(CUBE_MAX) } else { 0 };
            query.counts.exprs += 1 + sets;
        }
        ControlFlow::Continue(())
    }
}

fn place(query: &Query) -> usize {
    std::ptr::from_ref(query).addr()
}

/// Finds `x IN (…)` in a SELECT list, but not inside its subqueries.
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
    /// `TABLE t` is no table factor. What reads no table gives rows by itself, and counts as one.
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
