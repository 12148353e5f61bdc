//! Checks the query of a stream or topic at CREATE, and prepares it to run as its owner.
//!
//! Its result for a range of time must depend only on the rows of one table in that range.

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::logical_expr::LogicalPlan;
use model::access::{Object, Privileges, ROOT};
use model::catalog::Database;
use model::schema::TIME_SERIES_HINT;
use model::schema::{Relation, Table};
use model::stream::SourceQuery;
use model::{Error, Result, error};
use sqlparser::ast::{self, Expr, SelectItem, SetExpr, TableFactor};
use syntax::function_class::{FunctionClass, find_call};

use super::{view_rows, zone_rules};
use crate::commands::objects::definitions::expand_functions;
use crate::statement::resolve::{self, TableOrView};
use crate::statement::{Engine, Login, StatementContext};
use sql_context::access::Need;
use sql_query::plan::PlannedQuery;
use sql_query::tables::SqlOrigin;
use sql_query::tree::Tree;
use syntax::build::{self, fold_ident, fold_name_parts};
use syntax::functions::{Function, FunctionKind};
use syntax::parser::markers::{FillMode, Markers};
use syntax::statement::streams::QueryText;
use syntax::statement::{Statement, TableName};
use syntax::visit::{for_each_expr, visit_expressions};

/// The tag of a target that holds the name of the source's table.
pub(super) const TABLE_NAME_TAG: &str = "tag_tbname";
/// The settings that can change the result of a query.
const STORED_SETTINGS: [&str; 8] = [
    "TimeZone",
    "DateStyle",
    "IntervalStyle",
    "division",
    "functions",
    "results",
    "bytea_output",
    "extra_float_digits",
];
/// Functions that read neighboring windows or the bounds of WHERE, or return several rows.
const NONLOCAL_FUNCTIONS: [&str; 8] =
    ["twa", "rate", "increase", "elapsed", "histogram", "time_bucket_gapfill", "unnest", "generate_series"];

pub(super) fn refuse(what: &str) -> Error {
    error!(FeatureNotSupported, "a stream, materialized view or topic cannot use {what}")
}

fn refuse_plain_table(table: &Relation, noun: &str) -> Error {
    if table.hypertable().is_some() {
        return error!(FeatureNotSupported, "this {noun} cannot read a hypertable").with_hint(
            "Use a continuous aggregate: CREATE MATERIALIZED VIEW … WITH (timescaledb.continuous) AS a query that \
             groups by time_bucket().",
        );
    }
    error!(FeatureNotSupported, "this {noun} cannot read a plain table")
        .with_hint(format!("Use a view, or a time series. {TIME_SERIES_HINT}"))
}

/// A checked query with the table that it reads.
pub(super) struct BoundSource {
    pub(super) database: Arc<Database>,
    pub(super) table: Arc<Relation>,
    pub(super) query: SourceQuery,
    /// The query as it was written.
    pub(super) planned: PlannedQuery,
}

impl BoundSource {
    /// Checks the query of a CREATE statement with the session's rights and settings. `noun` says what it creates.
    pub(super) async fn bind(context: &mut StatementContext, text: &QueryText, noun: &str) -> Result<Self> {
        Self::bind_text(context, &text.text, noun).await.map_err(|error| match context.text.contains(&text.text) {
            true => syntax::message::shift_position(error, text.position - 1),
            false => error.at(text.position),
        })
    }

    async fn bind_text(context: &mut StatementContext, text: &str, noun: &str) -> Result<Self> {
        let select = parse_select(text)?;
        let found = resolve::table(
            context.plane(),
            &context.name_scope(),
            &source_name(&select)?,
            Need::Any(Privileges::SELECT),
        )
        .await?;
        let (table, child) = match &found.object {
            TableOrView::Table(Table::Relation(table)) if table.is_time_series() => (table, None),
            TableOrView::Table(Table::Relation(table)) => return Err(refuse_plain_table(table, noun)),
            TableOrView::Table(Table::Child(child)) => (&child.parent, Some(child.name.clone())),
            TableOrView::View(view) => {
                (found.database.materialized_table(&view.name).ok_or_else(|| refuse("a view"))?, None)
            }
        };

        let settings = context.settings();
        let mut query = SourceQuery {
            statement: context.text.trim().to_owned(),
            text: text.to_owned(),
            database: found.database.name.clone(),
            table: table.name.clone(),
            child,
            reads_view: matches!(found.object, TableOrView::View(_)),
            columns: list_used_columns(&select, table),
            settings: STORED_SETTINGS
                .iter()
                .filter_map(|name| Some(((*name).to_owned(), settings.get(name)?.to_owned())))
                .collect(),
        };
        if zone_rules::are_outdated(&query) {
            zone_rules::record(&mut query, None);
        }

        // A window must get the same result whenever it is computed.
        let planned = plan(context, select.clone()).await?;
        let is_volatile = |node: &LogicalPlan| Ok(node.expressions().iter().any(|expr| expr.is_volatile()));
        if planned.context.embeds_now() || planned.plan.exists(is_volatile).unwrap_or(true) {
            return Err(refuse("now(), random() or another function whose value changes"));
        }
        if !planned.parameters.is_empty() {
            return Err(refuse("parameters"));
        }
        context.planner.check_clauses(&mut Statement::Query(Box::new(build::query(select.clone()))))?;
        check_stable_calls(context, select)?;
        Ok(Self { table: Arc::clone(table), database: found.database, query, planned })
    }

    pub(super) fn is_aggregate(&self) -> bool {
        self.planned.plan.exists(|node| Ok(matches!(node, LogicalPlan::Aggregate(_)))).unwrap_or(true)
    }
}

/// Checks that a new query reads neither the clock nor the session, also within users' functions.
fn check_stable_calls(context: &StatementContext, select: ast::Select) -> Result<()> {
    let expanded = expand_functions(context, build::query(select))?;
    match find_call(&expanded, |_, class| matches!(class, FunctionClass::Clock | FunctionClass::Session)) {
        Some(name) => Err(refuse(&format!("{name}(), whose value changes"))),
        None => Ok(()),
    }
}

/// Plans a query that reads committed rows from leaders, whatever the session's `max_staleness` is.
pub(super) async fn plan(context: &StatementContext, select: ast::Select) -> Result<PlannedQuery> {
    Box::pin(context.planner.plan_query(
        &build::query(select),
        Arc::new(context.committed_context()).with_findings(),
        &[],
    ))
    .await
}

/// Parses a query, and refuses the clauses that cannot be maintained. ORDER BY has no meaning here and is dropped.
pub(super) fn parse_select(text: &str) -> Result<ast::Select> {
    let Statement::Query(mut query) = syntax::parser::parse_statement(text, &Default::default())? else {
        return Err(refuse("a statement other than a plain SELECT"));
    };
    while let ast::Query { body, with: None, limit_clause: None, fetch: None, .. } = &*query
        && let SetExpr::Query(inner) = &**body
    {
        query = inner.clone();
    }
    let SetExpr::Select(select) = *query.body else { return Err(refuse("UNION or VALUES")) };
    let clauses = Markers::take(&mut select.clone()).unwrap_or_default();
    let refused = [
        (query.with.is_some(), "WITH"),
        (query.limit_clause.is_some() || query.fetch.is_some() || clauses.slimit.is_some(), "LIMIT, SLIMIT or OFFSET"),
        (select.distinct.is_some() || clauses.tags, "SELECT DISTINCT or SELECT TAGS"),
        (clauses.fill.is_some_and(|fill| fill.mode != FillMode::None), "FILL"),
        (clauses.range.is_some() || clauses.extend > Some(0), "RANGE or EXTEND"),
        (clauses.auto_offset, "the offset AUTO"),
        (matches!(select.group_by, ast::GroupByExpr::All(_)), "GROUP BY ALL"),
    ];
    if let Some((_, what)) = refused.iter().find(|(is_used, _)| *is_used) {
        return Err(refuse(what));
    }
    match visit_expressions(&*select, |expr| find_refusal(expr).map_or(ControlFlow::Continue(()), ControlFlow::Break)) {
        ControlFlow::Break(what) => Err(refuse(&what)),
        ControlFlow::Continue(()) => Ok(*select),
    }
}

fn find_refusal(expr: &Expr) -> Option<String> {
    match expr {
        Expr::Subquery(_)
        | Expr::InSubquery { .. }
        | Expr::Exists { .. }
        | Expr::Function(ast::Function { args: ast::FunctionArguments::Subquery(_), .. }) => {
            Some("a subquery".to_owned())
        }
        Expr::GroupingSets(_) | Expr::Rollup(_) | Expr::Cube(_) => Some("grouping sets".to_owned()),
        Expr::Identifier(name) => {
            Some(fold_ident(name)).filter(|name| ["_qstart", "_qend", "_qduration"].contains(&name.as_str()))
        }
        Expr::Function(call) if call.over.is_some() => Some("a window function".to_owned()),
        Expr::Function(call) => {
            let name = fold_name_parts(&call.name).pop()?;
            let reads_other_rows = Function::lookup(&name)
                .is_some_and(|known| known.returns_rows() || known.kind == FunctionKind::Interpolation);
            (reads_other_rows || NONLOCAL_FUNCTIONS.contains(&name.as_str()))
                .then(|| format!("{name}(), which reads neighboring rows or returns several"))
        }
        _ => None,
    }
}

/// Returns the only table in FROM.
pub(super) fn source_name(select: &ast::Select) -> Result<TableName> {
    match &select.from[..] {
        [] => Err(refuse("a query without FROM")),
        [from] if from.joins.is_empty() => match &from.relation {
            TableFactor::Table { name, args: None, sample: None, alias, .. }
                if alias.iter().all(|alias| alias.columns.is_empty()) =>
            {
                let mut qualifier = fold_name_parts(name);
                Ok(TableName { name: qualifier.pop().unwrap_or_default(), qualifier, position: 0 })
            }
            _ => Err(refuse("a subquery, a function, a sample or column aliases in FROM")),
        },
        _ => Err(refuse("a join")),
    }
}

/// Returns the name by which expressions refer to the table in FROM.
pub(super) fn source_alias(select: &ast::Select) -> Result<String> {
    match select.from.first().map(|from| &from.relation) {
        Some(TableFactor::Table { alias: Some(alias), .. }) => Ok(fold_ident(&alias.name)),
        _ => Ok(source_name(select)?.name),
    }
}

/// Returns the name of the column that an expression consists of.
pub(super) fn column_name(expr: &Expr) -> Option<String> {
    match expr {
        Expr::Identifier(name) => Some(fold_ident(name)),
        Expr::CompoundIdentifier(parts) => parts.last().map(fold_ident),
        Expr::Nested(inner) => column_name(inner),
        _ => None,
    }
}

pub(super) const fn is_wildcard(item: &SelectItem) -> bool {
    matches!(item, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..))
}

fn list_used_columns(select: &ast::Select, table: &Relation) -> Vec<String> {
    let mut names = std::collections::BTreeSet::new();
    for_each_expr(select, |expr| names.extend(column_name(expr)));
    table.columns.iter().chain(&table.tags).filter_map(|column| names.take(&column.name)).collect()
}

/// Returns a FROM clause for a table in the schema `public`.
pub(crate) fn from_table(database: &str, table: &str, alias: &str) -> Vec<ast::TableWithJoins> {
    let name = [database, model::schema::namespace::PUBLIC, table].map(build::ident).to_vec();
    build::from(build::table(name.into(), Some(build::alias(alias))))
}

/// Parses a stored query, and points it to the current name of its source.
pub(super) fn load_select(query: &SourceQuery, database: &Database, table: &Relation) -> Result<ast::Select> {
    let mut select = parse_select(&query.text)?;
    let alias = source_alias(&select)?;
    select.from = from_table(&database.name, query.child.as_ref().unwrap_or(&table.name), &alias);
    if query.reads_view {
        view_rows::bind_to_table(&mut select, &alias, database, table)?;
    }
    Ok(select)
}

/// Opens a session with the rights of the owner of `object`, and with the settings under which `query` was written.
pub(crate) async fn open_owner_session(
    engine: &Arc<Engine>,
    database: &Database,
    object: &Relation,
    query: &SourceQuery,
) -> Result<StatementContext> {
    let owner = engine.plane.catalog().access.owner(database.id, &Object::Relation(object.suid)).to_owned();
    let fixed = [("role".to_owned(), owner.clone()), ("statement_timeout".to_owned(), "0".to_owned())];
    let parameters = query.settings.iter().cloned().chain(fixed).collect();
    let mut context = StatementContext::open(
        engine,
        Login { user: ROOT.to_owned(), database: database.name.clone(), parameters, ..Login::default() },
    )
    .await?;
    if context.current_user() != owner {
        return Err(error!(InsufficientPrivilege, "cannot run as role \"{owner}\""));
    }
    context.origin = SqlOrigin::of_relation(&engine.plane.catalog(), database.id, object);
    Ok(context)
}
