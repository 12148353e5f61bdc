//! Finds the windows and the grouping keys of a stream's query, and which of its columns holds what.

use model::Result;
use model::catalog::Database;
use model::schema::{Relation, RelationKind};
use model::stream::SourceQuery;
use sqlparser::ast::{self, Expr, GroupByExpr, SelectItem};

use super::grid::{Grid, list_arguments};
use super::source::{column_name, is_wildcard, load_select, refuse};
use crate::statement::StatementContext;
use syntax::build::{self, fold_ident, fold_name_parts};
use syntax::parser::markers::Markers;

/// The only tag of a target whose query has no grouping keys.
const CONSTANT_TAG: &str = "group_id";

/// The kind of time grouping in a query.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Windowing {
    Interval,
    Buckets,
    /// Not at all: it filters and copies them.
    None,
}

/// A stream's query, arranged for its target.
pub(crate) struct QueryShape {
    /// The query. If it did not select the window's start or a key, they are appended.
    pub(crate) select: ast::Select,
    /// The number of columns before those.
    pub(super) written_columns: usize,
    /// For each column of the target, its position in the result. The window's start is the first.
    pub(crate) columns: Vec<usize>,
    /// The same for each tag.
    pub(crate) tags: Vec<usize>,
    pub(super) windowing: Windowing,
    pub(crate) grid: Grid,
}

impl QueryShape {
    pub(crate) async fn analyze(
        context: &StatementContext,
        query: &SourceQuery,
        database: &Database,
        source: &Relation,
    ) -> Result<Self> {
        let (mut select, precision) = (load_select(query, database, source)?, database.options.precision);
        expand_wildcards(&mut select, query, source);
        let mut unmarked = select.clone();
        let clauses = Markers::take(&mut unmarked).unwrap_or_default();
        let GroupByExpr::Expressions(grouped, _) = &unmarked.group_by else { return Err(refuse("GROUP BY ALL")) };
        let mut keys: Vec<Expr> =
            clauses.partition.iter().chain(grouped).map(|key| resolve_key(key, &select, source)).collect();
        let bucket = keys.iter().find_map(|key| as_bucket(key, source));
        let (windowing, start, grid) = match (clauses.interval, bucket) {
            (Some(width), _) => {
                let grid = Grid::of_interval(width, &clauses, context.settings().zone(), precision)?;
                (Windowing::Interval, Expr::Identifier("_wstart".into()), grid)
            }
            (None, Some(call)) => (
                Windowing::Buckets,
                Expr::Function(call.clone()),
                Box::pin(Grid::of_buckets(context, call, precision)).await?,
            ),
            (None, None) => {
                keys.push(Expr::Identifier("tbname".into()));
                (Windowing::None, build::column(&source.columns[0].name), Grid::of_rows(precision))
            }
        };
        let written_columns = select.projection.len();
        let (start, mut tags) = (find_or_append(&mut select, start), Vec::new());
        for key in keys {
            let at = find_or_append(&mut select, key);
            if at != start && !tags.contains(&at) {
                tags.push(at);
            }
        }
        if tags.is_empty() {
            tags.push(select.projection.len());
            select.projection.push(build::aliased_item(build::number(0), CONSTANT_TAG));
        }
        let values = (0..written_columns).filter(|at| *at != start && !tags.contains(at));
        let columns = [start].into_iter().chain(values).collect();
        Ok(Self { select, written_columns, columns, tags, windowing, grid })
    }

    /// Returns the source's column that the result has unchanged at this position.
    pub(crate) fn source_column(&self, at: usize) -> Option<String> {
        column_name(item_expr(&self.select.projection[at])?)
    }
}

/// Replaces `*` with the columns that it meant at CREATE, because the target does not get new ones.
fn expand_wildcards(select: &mut ast::Select, query: &SourceQuery, source: &Relation) {
    let has_tags = source.kind == RelationKind::Super && query.child.is_none();
    let names = || query.columns.iter().filter(|name| has_tags || source.tag(name).is_none());
    let expand = |item| match is_wildcard(&item) {
        true => names().map(|name| SelectItem::UnnamedExpr(build::column(name))).collect(),
        false => vec![item],
    };
    select.projection = std::mem::take(&mut select.projection).into_iter().flat_map(expand).collect();
}

const fn item_expr(item: &SelectItem) -> Option<&Expr> {
    if let SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } = item { Some(expr) } else { None }
}

/// Returns the expression that a grouping key stands for, which may be the number or the name of a selected one.
fn resolve_key(key: &Expr, select: &ast::Select, source: &Relation) -> Expr {
    let item = match column_name(key) {
        Some(name) if name == "tbname" || source.column(&name).or(source.tag(&name)).is_some() => None,
        Some(name) => select.projection.iter().find(|item| match item {
            SelectItem::ExprWithAlias { alias, .. } => fold_ident(alias) == name,
            SelectItem::UnnamedExpr(Expr::Function(call)) => fold_name_parts(&call.name).last() == Some(&name),
            _ => false,
        }),
        None => key.to_string().parse::<usize>().ok().and_then(|number| select.projection.get(number.checked_sub(1)?)),
    };
    item.and_then(item_expr).unwrap_or(key).clone()
}

/// Returns the call if `key` rounds the source's timestamp down.
fn as_bucket(key: &Expr, source: &Relation) -> Option<ast::Function> {
    let mut call = match key {
        Expr::Nested(inner) => return as_bucket(inner, source),
        Expr::Function(call) => call.clone(),
        _ => return None,
    };
    let (name, time) = (fold_name_parts(&call.name).pop()?, column_name(list_arguments(&mut call).get(1)?)?);
    let is_bucket = ["time_bucket", "date_bin", "date_trunc"].contains(&name.as_str());
    (is_bucket && [source.columns[0].name.as_str(), "_rowts", "_c0"].contains(&time.as_str())).then_some(call)
}

/// Returns the position of an expression in the select list, to which it is appended if necessary.
fn find_or_append(select: &mut ast::Select, wanted: Expr) -> usize {
    let spell = |expr: &Expr| column_name(expr).ok_or_else(|| expr.to_string());
    select.projection.iter().position(|item| item_expr(item).map(spell) == Some(spell(&wanted))).unwrap_or_else(|| {
        select.projection.push(SelectItem::UnnamedExpr(wanted));
        select.projection.len() - 1
    })
}
