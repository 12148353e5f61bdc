//! Finds the windows and the grouping keys of a stream's query, and which of its columns holds what.

use model::catalog::Database;
use model::schema::{Relation, RelationKind};
use model::stream::{Annotation, SourceQuery};
use model::{Precision, Result, TimeRange};
use sqlparser::ast::{self, Expr, GroupByExpr, SelectItem};
use syntax::parser::markers::RowWindowClause;

use super::border::format_ticks;
use super::buckets::{as_bucket, derive_bucket, is_time};
use super::grid::{Grid, list_arguments, take_clauses};
use super::source::{column_name, is_wildcard, load_select, refuse};
use crate::statement::StatementContext;
use crate::statement::internal_queries::to_ticks;
use crate::statement::row_query::numbered_items;
use syntax::build::{self, fold_ident, fold_name_parts, item_expr};
use syntax::visit::visit_expressions_mut;

/// The only tag of a target whose query has no grouping keys.
const CONSTANT_TAG: &str = "group_id";

/// The kind of time grouping in a query.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Windowing {
    Interval,
    Buckets,
    /// State, event or session windows.
    ByRows,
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
    pub(crate) row_window: Option<RowWindowClause>,
    pub(crate) grid: Grid,
    /// The call that computes the start of a bucket.
    bucket: Option<ast::Function>,
    /// The name of the source's timestamp key.
    time_column: String,
}

impl QueryShape {
    pub(crate) async fn analyze(
        context: &StatementContext,
        query: &SourceQuery,
        database: &Database,
        source: &Relation,
    ) -> Result<Self> {
        let mut select = load_select(query, database, source)?;
        let precision = database.options.precision;
        expand_wildcards(&mut select, query, source);
        bind_hidden_aliases(&mut select, query, source);

        // Collect the grouping keys from PARTITION BY and GROUP BY.
        let mut unmarked = select.clone();
        let clauses = take_clauses(&mut unmarked, precision);
        let GroupByExpr::Expressions(grouped, _) = &unmarked.group_by else { return Err(refuse("GROUP BY ALL")) };
        let mut keys: Vec<Expr> = clauses
            .partition
            .iter()
            .chain(grouped)
            .flat_map(list_keys)
            .map(|key| resolve_key(key, &select, source))
            .collect();

        if !clauses.has_window() {
            add_derived_bucket(&mut select, &mut keys, source);
        }
        let bucket = keys.iter().find_map(|key| as_bucket(key, source)).filter(|_| !clauses.has_window());

        // The kind of window determines the expression for its start.
        let (windowing, start, grid) = match (clauses.interval, bucket.clone()) {
            _ if let Some(window) = &clauses.row_window => {
                check_row_windows(window, &keys, query, source)?;
                (Windowing::ByRows, Expr::Identifier("_wstart".into()), Grid::of_row_windows(window, precision)?)
            }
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

        // The start and the keys must be selected. The keys become the target's tags, of which it needs at least one.
        let written_columns = select.projection.len();
        let start = find_or_append(&mut select, start);
        let mut tags = Vec::new();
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

        // The other results become columns, after the start and the second key.
        let second_key = source.second_key().filter(|_| windowing == Windowing::None);
        let second_key = second_key.map(|key| find_or_append(&mut select, build::column(&key.name)));
        let values = (0..written_columns).filter(|at| *at != start && !tags.contains(at) && Some(*at) != second_key);
        let mut columns: Vec<usize> = [start].into_iter().chain(second_key).chain(values).collect();
        apply_column_order(query, &mut columns, &mut tags);

        let row_window = clauses.row_window;
        let time_column = source.columns[0].name.clone();
        Ok(Self { select, written_columns, columns, tags, windowing, row_window, grid, bucket, time_column })
    }

    /// Returns the start of the earliest window that contains a time.
    pub(crate) async fn find_window_start(
        &self,
        context: &StatementContext,
        tick: i64,
        precision: Precision,
    ) -> Result<i64> {
        if self.row_window.is_some() {
            return Ok(tick);
        }
        let Some(mut bucket) = self.bucket.clone() else {
            return Ok(self.grid.closed_at(tick).map_or(tick, |closed| closed.max + 1));
        };
        *list_arguments(&mut bucket)[1] = super::cast_to_time(build::text(&format_ticks(tick, precision)));
        Ok(super::evaluate_time(context, Some(&Expr::Function(bucket)), precision).await?.unwrap_or(tick))
    }

    /// Returns whether a window starts at a time.
    pub(super) async fn starts_window(
        &self,
        context: &StatementContext,
        tick: i64,
        precision: Precision,
    ) -> Result<bool> {
        if self.bucket.is_none() {
            return Ok(self.grid.affected_starts(TimeRange { min: tick, max: tick }).min == tick);
        }
        Ok(self.find_window_start(context, tick, precision).await? == tick)
    }

    /// Returns the times of the first and the last of the source's rows that satisfy a condition.
    pub(crate) async fn find_row_times(
        &self,
        context: &StatementContext,
        selection: Option<Expr>,
    ) -> Result<Option<TimeRange>> {
        let ends = ["min", "max"].map(|function| build::call(function, vec![build::column(&self.time_column)]));
        let select = ast::Select {
            projection: numbered_items(ends.into()),
            from: self.select.from.clone(),
            selection,
            ..build::empty_select()
        };
        let mut times = Vec::new();
        for column in Box::pin(context.run_internal(select, Vec::new())).await?.iter().flat_map(|batch| batch.columns())
        {
            times.extend(to_ticks(column)?.iter().flatten());
        }
        Ok((!times.is_empty()).then(|| TimeRange::covering(times)))
    }

    /// Returns the index of the target's tag from which SUBTABLE makes names.
    pub(crate) fn find_naming_tag(&self) -> usize {
        self.tags.iter().position(|at| self.source_column(*at).as_deref() == Some("tbname")).unwrap_or(0)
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

/// Spells out the aliases in GROUP BY and HAVING that a newer column of the source would hide.
fn bind_hidden_aliases(select: &mut ast::Select, query: &SourceQuery, source: &Relation) {
    let is_new = |name: &String| !query.columns.contains(name) && source.column(name).or(source.tag(name)).is_some();
    let bind = |expr: &mut Expr| {
        if let Some(aliased) =
            column_name(expr).filter(is_new).and_then(|name| item_expr(find_named_item(&select.projection, &name)?))
        {
            *expr = aliased.clone();
        }
        std::ops::ControlFlow::<()>::Continue(())
    };
    if let GroupByExpr::Expressions(keys, _) = &mut select.group_by {
        keys.iter_mut().for_each(|key| _ = visit_expressions_mut(key, bind));
    }
    let _ = visit_expressions_mut(&mut select.having, bind);
}

pub(super) fn find_named_item<'a>(items: &'a [SelectItem], name: &str) -> Option<&'a SelectItem> {
    items.iter().find(|item| match item {
        SelectItem::ExprWithAlias { alias, .. } => fold_ident(alias) == name,
        SelectItem::UnnamedExpr(Expr::Function(call)) => {
            fold_name_parts(&call.name).last().is_some_and(|last| last == name)
        }
        _ => false,
    })
}

/// Returns the expression that a grouping key stands for, which may be the number or the name of a selected one.
fn resolve_key(key: &Expr, select: &ast::Select, source: &Relation) -> Expr {
    let item = match column_name(key) {
        Some(name) if name == "tbname" || source.column(&name).or(source.tag(&name)).is_some() => None,
        Some(name) => find_named_item(&select.projection, &name),
        None => key.to_string().parse::<usize>().ok().and_then(|number| select.projection.get(number.checked_sub(1)?)),
    };
    item.and_then(item_expr).unwrap_or(key).clone()
}

/// If no key is a bucket, replaces one that stands for a bucket with it, and groups by both.
fn add_derived_bucket(select: &mut ast::Select, keys: &mut [Expr], source: &Relation) {
    if let GroupByExpr::Expressions(grouped, _) = &mut select.group_by
        && !grouped.is_empty()
        && keys.iter().all(|key| as_bucket(key, source).is_none())
        && let Some((call, key)) = keys.iter_mut().find_map(|key| Some((derive_bucket(key, source)?, key)))
    {
        *key = Expr::Function(call);
        grouped.push(key.clone());
    }
}

/// Arranges the columns and tags as in an adopted target, which may have them in another order.
fn apply_column_order(query: &SourceQuery, columns: &mut [usize], tags: &mut [usize]) {
    let Some(order) = query.annotation::<String>(Annotation::ColumnOrder) else { return };
    let derived = [&*columns, &*tags].concat();
    let arranged = order.split(' ').filter_map(|at| derived.get(at.parse::<usize>().ok()?));
    columns.iter_mut().chain(tags).zip(arranged).for_each(|(place, at)| *place = *at);
}

/// Returns the position of an expression in the select list, to which it is appended if necessary.
fn find_or_append(select: &mut ast::Select, expression: Expr) -> usize {
    let spell = |expr: &Expr| column_name(expr).ok_or_else(|| expr.to_string());
    select.projection.iter().position(|item| item_expr(item).map(spell) == Some(spell(&expression))).unwrap_or_else(
        || {
            select.projection.push(SelectItem::UnnamedExpr(expression));
            select.projection.len() - 1
        },
    )
}

/// Returns the keys in one item of GROUP BY, which may be in parentheses.
fn list_keys(item: &Expr) -> Vec<&Expr> {
    match item {
        Expr::Tuple(parts) => parts.iter().flat_map(list_keys).collect(),
        Expr::Nested(name) if matches!(**name, Expr::Identifier(_)) => vec![name],
        key => vec![key],
    }
}

/// Checks that the windows follow the rows of each table, and that no two of them start at the same time.
fn check_row_windows(window: &RowWindowClause, keys: &[Expr], query: &SourceQuery, source: &Relation) -> Result<()> {
    let names: Vec<_> = keys.iter().map(|key| column_name(key).unwrap_or_default()).collect();
    let is_one_table = source.kind != RelationKind::Super || query.child.is_some();
    if !(is_one_table || names.iter().any(|name| name == "tbname"))
        || names.iter().any(|name| name != "tbname" && source.tag(name).is_none())
    {
        return Err(refuse("state, event or session windows unless they are partitioned by tbname and tags"));
    }
    match window {
        RowWindowClause::Session(time, _) if is_time(time, source) => Ok(()),
        RowWindowClause::Session(..) => Err(refuse("sessions of another column than the first")),
        _ if source.second_key().is_some() => {
            Err(refuse("state, event or count windows of a table with a composite key"))
        }
        _ => Ok(()),
    }
}
