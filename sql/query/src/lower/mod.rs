//! Lowers TDengine's SELECT to plain SQL, by rewriting the AST before DataFusion's planner reads it.
//!
//! Every SELECT, at any depth, goes through the same steps ([`select`]). Its tables get unique names, `*` is expanded,
//! pseudo-columns and TDengine's functions are replaced with equivalent expressions, and each output column gets the
//! name that PostgreSQL would give it. Duplicate names get a suffix that starts with `\u{1}` and is not sent to
//! clients.
//!
//! Lowering is a pure function of the query, the resolved names and the [`PlanContext`].
//!
//! Start reading at [`lower`].

mod calls;
mod dialect;
mod expand;
mod expressions;
mod group;
pub(crate) mod ignored_clauses;
mod join;
mod json;
mod mistakes;
mod naming;
mod order;
mod results;
mod row_functions;
mod scope;
mod select;
pub(crate) mod sets;
mod subquery_order;
pub mod user_objects;
pub mod view_text;
mod window;

pub use {group::is_aggregate, mistakes::mark_as_stored, naming::default_column_name};

use std::collections::{HashMap, HashSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::datasource::TableProvider;
use model::{DataPlane, Result, error, fail};
use sqlparser::ast::{
    Cte, CteAsMaterialized, Ident, LimitClause, Query, Select, SetExpr, SetOperator, TableAlias, TableAliasColumnDef,
};

use crate::copies::CopyMark;
use crate::exec::fill::FillSpec;
use crate::lower::window::time_origin::TimeOrigin;
use crate::tables::PlanContext;
use crate::tables::SqlOrigin;
use crate::tables::names::{ResolvedNames, SESSION_SCOPE};
use crate::tables::table::RelationTable;
use sql_context::catalogs::CatalogContext;
use syntax::build::{self, fold_ident, fold_name_parts};

use scope::FromItem;
use subquery_order::SortKey;

use scope::{aliases, schemas};
use syntax::visit::visit_relations;

/// The separator between a generated or duplicate name and the suffix that makes it unique. Clients never see the
/// suffix.
pub const SUFFIX_MARKER: char = '\u{1}';

/// The result of lowering: a query in plain SQL, and the information needed to plan it.
pub struct LoweredQuery {
    /// The query in plain SQL.
    pub query: Query,
    /// The tables that the query reads, by their unique names.
    pub tables: HashMap<String, Arc<dyn TableProvider>>,
    /// The FILL clauses, by the name of the derived table to which each applies.
    pub fills: HashMap<String, FillSpec>,
    /// For each output, the column of a table or view that it returns unchanged.
    pub sources: Vec<Option<SourceColumn>>,
}

/// A column of a table or view, as a RowDescription names it. Clients look up the keys of a result by it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SourceColumn {
    /// The OID of the table or view.
    pub table_oid: u32,
    /// The number of the column, from 1.
    pub attnum: i16,
}

impl SourceColumn {
    fn new(table: model::Suid, index: usize) -> Option<Self> {
        Some(Self { table_oid: crate::tables::system::table_oid(table), attnum: i16::try_from(index + 1).ok()? })
    }
}

/// Lowers `query` to plain SQL.
///
/// # Errors
///
/// 42P01 if a table does not exist, and 0A000 if a clause is not supported. Each clause can also fail with its own
/// errors.
pub fn lower(
    query: &Query,
    names: &ResolvedNames,
    context: &PlanContext,
    catalogs: &Arc<CatalogContext>,
) -> Result<LoweredQuery> {
    let mut lowering = Lowering::new(names, context, catalogs);
    let (mut query, outputs) = lowering.lower_statement(query)?;
    lowering.aliases.rename_in(&mut query);
    let mut tables = lowering.tables;
    for (name, table) in lowering.stored_tables {
        tables.insert(name, Arc::new(table));
    }
    Ok(LoweredQuery {
        query,
        tables,
        fills: lowering.fills,
        sources: outputs.iter().map(|output| output.source).collect(),
    })
}

/// Names every output column as PostgreSQL does, and then rewrites syntax that DataFusion does not support.
fn prepare_query(query: &mut Query, scope: &str, context: &PlanContext, counter: &mut usize) -> Result<()> {
    // These two see the query as it was written. The first decides how many outputs there are to name.
    if context.tdengine_functions {
        dialect::expand_multi_column_calls(query);
    }
    let is_new_text = scope == SESSION_SCOPE && context.origin == SqlOrigin::Client;
    if is_new_text {
        crate::compat::tables::reject_conditional_sets(query)?;
    }

    // An output is named after its expression, which all later passes may change.
    naming::name_output_columns(query);
    if context.tdengine_results {
        results::rewrite(query);
    }
    if context.tdengine_functions {
        dialect::rewrite(query);
    }

    // The bodies of user functions can have any syntax, so they are expanded before that is rewritten.
    if let Some(database) = context.catalog.database(if scope == SESSION_SCOPE { &context.database } else { scope }) {
        let path = if scope == SESSION_SCOPE { &context.search_path } else { &context.search_path.for_views() };
        user_objects::expand_query(query, database, path, context, is_new_text, counter)?;
    }
    calls::lower_unit_arguments(query)?;
    crate::compat::rewrite(query, context.postgres_chars, counter)?;
    if !context.tdengine_functions {
        crate::compat::timescale::rewrite_first_and_last(query);
    }
    Ok(())
}

/// One output column of a query.
#[derive(Clone, Debug, PartialEq)]
struct QueryColumn {
    /// The column's name in the plan.
    name: String,
    /// Whether the column carries the timestamp key of its row. If this query is a subquery, the outer query's windows
    /// and functions such as FIRST order the rows by this column.
    is_key: bool,
    /// Whether the column is the second one of a composite key.
    is_second_key: bool,
    /// Whether the column is a timestamp. If a subquery returns no timestamp key but exactly one such column, the outer
    /// query's windows order the rows by it.
    is_time: bool,
    /// Whether the column has type NCHAR.
    is_nchar: bool,
    /// The column's index and direction in the subquery's ORDER BY, or `None` if it is not a sort key.
    sort_key: Option<SortKey>,
    time_origin: TimeOrigin,
    source: Option<SourceColumn>,
}

/// The context in which a query resolves table names.
#[derive(Clone, Debug)]
struct Env {
    /// The database of the enclosing view, or [`SESSION_SCOPE`].
    name_scope: String,
    /// The visible CTEs, with the innermost last.
    ctes: Vec<CteBinding>,
    /// The tables that enclosing queries make visible, with the innermost last.
    outer_tables: Arc<Vec<scope::FromItem>>,
}

/// A CTE that the current query can refer to.
#[derive(Clone, Debug)]
struct CteBinding {
    name: String,
    /// The CTE's name in the rewritten query, which is unique and has a [`CopyMark`].
    plan_name: String,
    columns: Vec<QueryColumn>,
    recursion: Recursion,
}

/// The place of the current query, relative to the definition of a CTE.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Recursion {
    Outside,
    InRecursiveTerm,
    /// In a subquery of an expression of the recursive term.
    InSubquery,
    /// In another recursive query inside the recursive term.
    InNestedQuery,
}

impl Env {
    fn new(name_scope: &str) -> Self {
        Self { name_scope: name_scope.to_owned(), ctes: Vec::new(), outer_tables: Arc::default() }
    }

    /// Returns the context for a subquery that can refer to the columns of `scope`.
    fn with_outer_columns(mut self, scope: &scope::Scope) -> Self {
        Arc::make_mut(&mut self.outer_tables).extend_from_slice(&scope.items);
        self
    }

    /// Returns the context for a `place` from which the enclosing recursive queries cannot be read.
    fn forbid_recursion(&self, place: Recursion) -> Self {
        let mut env = self.clone();
        env.ctes
            .iter_mut()
            .filter(|cte| cte.recursion == Recursion::InRecursiveTerm)
            .for_each(|cte| cte.recursion = place);
        env
    }
}

/// The state of lowering one query, including its subqueries and views.
struct Lowering<'a> {
    names: &'a ResolvedNames,
    context: &'a PlanContext,
    catalogs: &'a Arc<CatalogContext>,
    plane: &'a Arc<dyn DataPlane>,
    tables: HashMap<String, Arc<dyn TableProvider>>,
    /// The user tables that the query reads, by their unique names. They are not stored as `dyn TableProvider`, because
    /// [`Self::use_tags_scan`] may still change them.
    stored_tables: HashMap<String, RelationTable>,
    fills: HashMap<String, FillSpec>,
    /// The counter for generating unique names.
    counter: usize,
    /// The owners of the views that are being expanded, outermost first.
    view_owners: Vec<String>,
    /// The origin of the innermost of these views, or else of the statement.
    origin: SqlOrigin,
    /// The number of references to time-series tables seen so far. Comparing the count before and after a FROM clause
    /// tells whether the clause reads such a table.
    time_series: usize,
    /// The names of all columns and aliases seen so far. Any other bare word may be `today` or the row of a table.
    column_names: HashSet<String>,
    aliases: aliases::AliasConflicts,
    /// The position and scope of each SELECT outside views, if [`view_text`] needs them.
    scopes: Option<Vec<(u64, scope::Scope)>>,
}

const VIEW_DEPTH_MAX: usize = 32;

impl<'a> Lowering<'a> {
    fn new(names: &'a ResolvedNames, context: &'a PlanContext, catalogs: &'a Arc<CatalogContext>) -> Self {
        Self {
            names,
            context,
            catalogs,
            plane: &catalogs.plane,
            tables: HashMap::new(),
            stored_tables: HashMap::new(),
            fills: HashMap::new(),
            counter: 0,
            view_owners: Vec::new(),
            origin: context.origin,
            time_series: 0,
            column_names: HashSet::new(),
            aliases: aliases::AliasConflicts::default(),
            scopes: None,
        }
    }

    /// Returns the lowered form of a statement's outermost query, and its output columns.
    fn lower_statement(&mut self, query: &Query) -> Result<(Query, Vec<QueryColumn>)> {
        let mut query = query.clone();
        mistakes::check_statement(&mut query, self.context)?;
        schemas::shorten_references(&mut query, SESSION_SCOPE, self.names, self.context)?;
        prepare_query(&mut query, SESSION_SCOPE, self.context, &mut self.counter)?;
        let outputs = self.lower_query(&mut query, &Env::new(SESSION_SCOPE))?;
        Ok((query, outputs))
    }

    fn unique_name(&mut self, stem: &str) -> String {
        self.counter += 1;
        format!("{stem}#{}", self.counter)
    }

    /// Makes the scan of `table` return one row per child table, without reading any data rows.
    fn use_tags_scan(&mut self, table: &str) {
        if let Some(stored) = self.stored_tables.remove(table) {
            self.stored_tables.insert(table.to_owned(), stored.with_tags_only());
        }
    }

    /// Lowers a query in place and returns its output columns.
    fn lower_query(&mut self, query: &mut Query, outer: &Env) -> Result<Vec<QueryColumn>> {
        let mut env = outer.clone();
        if let Some(with) = &mut query.with {
            for (at, cte) in with.cte_tables.iter().enumerate() {
                let name = fold_ident(&cte.alias.name);
                if with.cte_tables[..at].iter().any(|before| fold_ident(&before.alias.name) == name) {
                    let error = error!(DuplicateAlias, "WITH query name \"{name}\" specified more than once");
                    return Err(expressions::at_expr(error, &sqlparser::ast::Expr::Identifier(cte.alias.name.clone())));
                }
            }
            for cte in &mut with.cte_tables {
                let known = self.lower_cte(cte, with.recursive, &env)?;
                env.ctes.push(known);
            }
        }
        sets::check_limit(&mut query.limit_clause)?;
        if let SetExpr::Select(select) = query.body.as_mut() {
            return self.lower_select(select, &mut query.order_by, &mut query.limit_clause, &env);
        }
        let set = matches!(query.body.as_ref(), SetExpr::SetOperation { .. });
        let outs = self.lower_body(&mut query.body, &env)?;
        if set {
            sets::check_order(&query.order_by, &outs)?;
        }
        Ok(outs)
    }

    fn lower_body(&mut self, body: &mut SetExpr, env: &Env) -> Result<Vec<QueryColumn>> {
        match body {
            SetExpr::Select(select) => self.lower_select(select, &mut None, &mut None, env),
            SetExpr::Query(query) => self.lower_query(query, env),
            SetExpr::SetOperation { .. } => self.lower_set_operation(body, env),
            SetExpr::Values(values) => {
                let width = values.rows.first().map_or(0, |row| row.content.len());
                for row in &mut values.rows {
                    for expr in &mut row.content {
                        self.lower_expr(expr, &scope::Scope::default(), env)?;
                    }
                }
                Ok((1..=width)
                    .map(|n| QueryColumn {
                        name: format!("column{n}"),
                        is_key: false,
                        is_second_key: false,
                        is_time: false,
                        is_nchar: false,
                        sort_key: None,
                        time_origin: TimeOrigin::Unrelated,
                        source: None,
                    })
                    .collect())
            }
            SetExpr::Table(table) => {
                let parts = [&table.schema_name, &table.table_name].into_iter().flatten();
                let name: Vec<Ident> = parts.map(|part| Ident::new(part.clone())).collect();
                let mut select = build::select_star(name);
                let outs = self.lower_select(&mut select, &mut None, &mut None, env)?;
                *body = SetExpr::Select(Box::new(select));
                Ok(outs)
            }
            other => Err(error!(FeatureNotSupported, "a data-modifying statement inside a query is not supported")
                .with_detail(format!("{other}").chars().take(80).collect::<String>())),
        }
    }

    /// Lowers a UNION, INTERSECT or EXCEPT and returns its output columns. A chain such as `a UNION b UNION c` is
    /// handled as one operation.
    fn lower_set_operation(&mut self, body: &mut SetExpr, env: &Env) -> Result<Vec<QueryColumn>> {
        let mut chain = sets::SetOpChain::flatten(std::mem::replace(body, placeholder_body()));
        let (first, others) = chain.sides.split_at_mut(1);
        let outs = self.lower_body(&mut first[0], env)?;
        for side in others {
            let other = self.lower_body(side, env)?;
            sets::check_width(chain.op, &outs, &other, side)?;
        }
        *body = chain.combine(&outs);
        Ok(outs.into_iter().map(|output| QueryColumn { source: None, ..output }).collect())
    }

    fn lower_cte(&mut self, cte: &mut Cte, recursive: bool, env: &Env) -> Result<CteBinding> {
        let mut inner = env.clone();
        let name = fold_ident(&cte.alias.name);
        let is_materialized = cte.materialized == Some(CteAsMaterialized::Materialized);
        self.counter += 1;
        let called =
            if is_materialized { CopyMark::Materialized } else { CopyMark::SameRows }.build_name(&name, self.counter);
        cte.alias.name = build::ident(&called);
        if recursive && is_recursive(&cte.query) {
            check_recursion(&cte.query, &name)?;
            // The recursive term sees the columns of the non-recursive term.
            let mut first = cte.query.clone();
            if let SetExpr::SetOperation { left, .. } = first.body.as_ref() {
                first.body = left.clone();
            }
            let outs = self.lower_query(&mut first, env)?;
            let outs = apply_column_aliases(outs, &mut cte.alias)?;
            if reads_table(&cte.query, &name) {
                inner = inner.forbid_recursion(Recursion::InNestedQuery);
            }
            inner.ctes.push(CteBinding {
                name: name.clone(),
                plan_name: called.clone(),
                columns: outs,
                recursion: Recursion::InRecursiveTerm,
            });
        }
        let outs = self.lower_derived_table(&mut cte.query, &inner)?;
        let outs = apply_column_aliases(outs, &mut cte.alias)?;
        Ok(CteBinding { name, plan_name: called, columns: outs, recursion: Recursion::Outside })
    }

    /// Lowers the query of a view, resolving its names in the view's own database.
    fn lower_view(
        &mut self,
        database: &str,
        owner: &str,
        origin: SqlOrigin,
        query: &Query,
    ) -> Result<(Query, Vec<QueryColumn>)> {
        if self.view_owners.len() == VIEW_DEPTH_MAX {
            fail!(StatementTooComplex, "views are nested more than {VIEW_DEPTH_MAX} levels deep");
        }
        self.view_owners.push(owner.to_owned());
        let mut query = query.clone();
        schemas::shorten_references(&mut query, database, self.names, self.context)?;
        prepare_query(&mut query, database, self.context, &mut self.counter)?;
        let outer_origin = std::mem::replace(&mut self.origin, origin);
        let outs = self.lower_derived_table(&mut query, &Env::new(database));
        self.origin = outer_origin;
        self.view_owners.pop();

        // This comes last, because the other passes know functions by their names.
        if origin != outer_origin {
            let _ = syntax::visit::visit_expressions_mut(&mut query, |expr| {
                origin.bind_function(expr, outer_origin);
                ControlFlow::<()>::Continue(())
            });
        }
        Ok((query, outs?))
    }
}

/// Returns a placeholder for a query body that is moved out of the AST.
fn placeholder_body() -> SetExpr {
    SetExpr::Select(Box::new(build::empty_select()))
}

fn reads_table(query: &Query, name: &str) -> bool {
    visit_relations(query, |table| {
        if fold_name_parts(table) == [name] { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })
    .is_break()
}

fn is_recursive(query: &Query) -> bool {
    matches!(query.body.as_ref(), SetExpr::SetOperation { op: SetOperator::Union, .. })
}

/// Rejects ORDER BY, OFFSET, LIMIT and row locks on a recursive query with 0A000. They would apply to all its rows,
/// which may be infinite.
fn check_recursion(query: &Query, name: &str) -> Result<()> {
    let (limit, offset) = match &query.limit_clause {
        Some(LimitClause::LimitOffset { limit, offset, .. }) => (limit.is_some(), offset.is_some()),
        Some(LimitClause::OffsetCommaLimit { .. }) => (true, true),
        None => (false, false),
    };
    let clauses = [
        ("ORDER BY", query.order_by.is_some()),
        ("OFFSET", offset),
        ("LIMIT", limit || query.fetch.is_some()),
        ("FOR UPDATE/SHARE", !query.locks.is_empty()),
    ];
    match clauses.into_iter().find(|(_, there)| *there) {
        Some((clause, _)) if reads_table(query, name) => {
            let error = error!(FeatureNotSupported, "{clause} in a recursive query is not implemented");
            Err(error.with_hint("Move the clause to the SELECT that reads the recursive query."))
        }
        _ => Ok(()),
    }
}

/// Renames the output columns according to the column list of `alias`. If that list is shorter than the output, it is
/// extended with the remaining names.
fn apply_column_aliases(mut outs: Vec<QueryColumn>, alias: &mut TableAlias) -> Result<Vec<QueryColumn>> {
    if alias.columns.len() > outs.len() {
        let has = outs.len();
        let given = alias.columns.len();
        fail!(
            InvalidColumnReference,
            "table \"{}\" has {has} columns available but {given} columns specified",
            sql_context::error::strip_name_suffix(&alias.name.value)
        );
    }
    for (out, column) in outs.iter_mut().zip(&alias.columns) {
        out.name = fold_ident(&column.name);
    }
    if !alias.columns.is_empty() {
        let rest = outs.iter().skip(alias.columns.len());
        let rest = rest.map(|out| TableAliasColumnDef { name: build::ident(&out.name), data_type: None });
        alias.columns.extend(rest.collect::<Vec<_>>());
    }
    Ok(outs)
}

/// Builds a FROM item from the output columns of a query.
fn derived_item(qualifier: String, outs: &[QueryColumn]) -> FromItem {
    let columns = outs.iter().map(|out| scope::ScopeColumn {
        name: out.name.clone(),
        role: if out.is_key {
            scope::ColumnRole::Key
        } else if out.is_second_key {
            scope::ColumnRole::SecondKey
        } else {
            scope::ColumnRole::Data
        },
        is_time: out.is_time,
        is_nchar: out.is_nchar,
        in_star: out.sort_key.is_none_or(|sorted| !sorted.hidden),
        sort_key: out.sort_key,
        time_origin: out.time_origin.clone(),
        source: out.source,
    });
    FromItem { qualifier, columns: columns.collect(), relation: None, view: None, oid: None, nullable: false }
}

/// Returns whether a SELECT has a GROUP BY clause.
fn has_group_by(select: &Select) -> bool {
    match &select.group_by {
        sqlparser::ast::GroupByExpr::All(_) => true,
        sqlparser::ast::GroupByExpr::Expressions(keys, _) => !keys.is_empty(),
    }
}
