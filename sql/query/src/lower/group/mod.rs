//! Lowers select lists that mix aggregates with ungrouped columns, which TDengine allows and standard SQL does not.
//!
//! Over a time series, a tag next to an aggregate is added to the group key if each group is a single table. Any other
//! column is allowed next to exactly one selection function (`max`, `min`, `first`, `last` or `last_row`) and takes its
//! value from the selected row. Such a *companion* column becomes, for example, `__at_max(column, value, key)`.
//!
//! Start reading at [`Lowering::lower_grouping`].

pub(crate) mod dependent_columns;
pub(crate) mod empty_groups;
pub(crate) mod histogram;

use model::schema::RelationKind;
use model::{Result, fail};
use sqlparser::ast::{BinaryOperator, Expr, GroupByExpr, OrderBy, OrderByKind};

use super::expressions::{function_name, plain_args, require_time_column};
use super::scope::{ColumnRole, FromItem, Scope, ScopeColumn};
use super::select::{Clauses, SelectColumn, reject_window_columns};
use super::window::range::as_range_column;
use super::window::{
    PartitionRange, apply_default_order, apply_partition_limits, columns_in, is_output, replace_exprs,
};
use super::{Lowering, has_group_by};
pub(super) use crate::compat::aggregates::is_aggregate_name;
use sql_functions::pg::AS_NULLABLE;
use syntax::build;
use syntax::build::fold_ident;
use syntax::parser::markers::WindowClauses;
use syntax::visit::collect_own;

/// The grouping keys of one SELECT, and the information needed to resolve ungrouped columns next to its aggregates.
pub(super) struct Aggregation<'s> {
    scope: &'s Scope,
    /// The GROUP BY keys. If each group is a single table, ungrouped tags that the query reads are appended, which does
    /// not change the groups.
    pub(super) groups: Vec<Expr>,
    /// Whether all rows of a group come from one table, so that tags are constant within the group.
    by_table: bool,
    /// The select list's call of `max`, `min`, `first`, `last` or `last_row`, if there is exactly one. Ungrouped
    /// columns take their values from the row that it selects.
    selection: Option<Expr>,
}

impl<'s> Aggregation<'s> {
    /// Analyzes a SELECT that groups by `groups`. Searches the select list for an aggregate that picks one row, such as
    /// `max` or `last`, from which ungrouped columns can take their values.
    pub(super) fn new(scope: &'s Scope, groups: Vec<Expr>, list: &[SelectColumn]) -> Result<Self> {
        let tbname = |expr: &Expr| scope.resolve(expr).is_some_and(|(_, column)| column.name == "tbname");
        let single =
            scope.single_source().is_some_and(|(_, source)| source.child || source.kind == RelationKind::Normal);
        let by_table = single || groups.iter().any(tbname);
        let mut selections: Vec<Expr> = Vec::new();
        for call in list.iter().flat_map(|listed| aggregates_in(&strip_spread_and_elapsed(&listed.expr))) {
            if companion_function(&call).is_some() && !selections.contains(&call) {
                selections.push(call);
            }
        }
        // All LAST_ROW calls select the same row.
        let same = selections.iter().all(|call| companion_function(call) == Some("__at_last_row"));
        let selection = if selections.len() == 1 || same { selections.pop() } else { None };
        Ok(Self { scope, groups, by_table, selection })
    }

    /// Returns the position of `expr` among the grouping keys.
    pub(super) fn group_position(&self, expr: &Expr) -> Option<usize> {
        let canonical = self.canonical_text(expr);
        self.groups.iter().position(|group| self.canonical_text(group) == canonical)
    }

    /// Returns whether two expressions refer to the same column.
    pub(super) fn is_same_column(&self, left: &Expr, right: &Expr) -> bool {
        self.canonical_text(left) == self.canonical_text(right)
    }

    fn canonical_text(&self, expr: &Expr) -> String {
        match self.scope.resolve(expr) {
            Some((item, column)) => format!("{}\u{1}{}", item.qualifier, column.name),
            None => expr.to_string(),
        }
    }

    /// Rewrites the ungrouped columns in `expr` into valid SQL. Each becomes a grouping key, or takes its value from
    /// the row that a selection function such as `max` selects.
    pub(super) fn resolve_ungrouped(&mut self, expr: &mut Expr) -> Result<()> {
        self.replace_companions(expr, &mut |_, companion| companion, false)
    }

    /// Rewrites `expr` to read from the subquery that does the grouping. `expr` must not contain aggregates.
    ///
    /// Grouping keys become the subquery's columns `_p0`, `_p1` and so on. Ungrouped columns are replaced using `take`,
    /// as in [`Self::replace_companions`].
    pub(super) fn rewrite_references(&mut self, expr: &mut Expr, take: &mut dyn FnMut(Expr) -> Expr) -> Result<()> {
        self.replace_companions(expr, &mut |_, companion| take(companion), true)
    }

    /// Replaces the ungrouped columns in `expr`, such as `ts` in `SELECT max(v), ts`. Each becomes `take(aggregate)`,
    /// where the aggregate reads the column from the selected row (here, that of the maximum).
    ///
    /// Set `is_outer` if `expr` is evaluated above the subquery that groups. Grouping keys then become that subquery's
    /// columns `_p0`, `_p1` and so on. Aggregates and generated columns are left alone.
    fn replace_companions(
        &mut self,
        expr: &mut Expr,
        take: &mut dyn FnMut(&Self, Expr) -> Expr,
        is_outer: bool,
    ) -> Result<()> {
        let mut replacements: Vec<(Expr, Expr)> = Vec::new();
        for column in self.ungrouped_columns(expr) {
            let Some((item, resolved)) = self.scope.resolve(&column) else { continue };
            if self.group_position(&column).is_some() {
                continue;
            }
            if self.is_constant_in_group(item, resolved) {
                // Adding such a column to the keys does not change the groups.
                self.groups.push(column);
            } else if let Some(companion) =
                self.selection.as_ref().and_then(|selection| companion_aggregate(selection, &column, self.scope))
            {
                let stand_in = take(self, companion);
                replacements.push((column, stand_in));
            } else {
                let name = &resolved.name;
                let error = model::error!(
                    GroupingError,
                    "column \"{name}\" must appear in the GROUP BY clause or be used in an aggregate function"
                );
                let is_time = resolved.is_time || self.scope.is_key(&column);
                let error =
                    if is_time { error.with_hint("With INTERVAL or another window, select _wstart.") } else { error };
                return Err(super::expressions::at_expr(error, &column));
            }
        }

        // Replacing an expression with itself keeps its subexpressions from being replaced.
        let this = &*self;
        replace_exprs(expr, &|candidate| {
            if is_aggregate(candidate) {
                return Some(candidate.clone());
            }
            if is_outer && let Some(at) = this.group_position(candidate) {
                return Some(build::column(&format!("_p{at}")));
            }
            if !is_outer && this.group_position(candidate).is_some() {
                return Some(candidate.clone());
            }
            replacements.iter().find(|(column, _)| column == candidate).map(|(_, stand_in)| stand_in.clone())
        });
        Ok(())
    }

    /// Returns the columns of `expr` that are neither inside an aggregate nor part of a grouping key.
    pub(super) fn ungrouped_columns(&self, expr: &Expr) -> Vec<Expr> {
        let mut rest = expr.clone();
        replace_exprs(&mut rest, &|candidate| {
            (is_aggregate(candidate) || self.group_position(candidate).is_some()).then(|| build::number(0))
        });
        columns_in(&rest)
    }

    /// Returns whether a column has the same value in all rows of a group.
    fn is_constant_in_group(&self, item: &FromItem, column: &ScopeColumn) -> bool {
        let ours = item.relation.is_some();
        ours && self.by_table && (column.role == ColumnRole::Tag || column.name == "tbname")
    }
}

/// Returns an aggregate that yields the value of `column` in the row that the function `selection` selects.
pub(super) fn companion_aggregate(selection: &Expr, column: &Expr, scope: &Scope) -> Option<Expr> {
    let Expr::Function(function) = selection else { return None };
    let name = companion_function(selection)?;
    let mut args = vec![column.clone()];
    args.extend(plain_args(function)?.into_iter().cloned());
    if matches!(name, "__at_max" | "__at_min") {
        args.push(scope.key().or_else(|| scope.only_time_column())?);
    }
    let mut call = build::function(name, args);
    call.filter.clone_from(&function.filter);
    Some(Expr::Function(call))
}

/// Returns `expr` with its SPREAD and ELAPSED calls replaced by 0, to hide the MAX and MIN that implement them. Only a
/// MAX or MIN that the user wrote may pick the row for ungrouped columns, as in `SELECT max(v), ts`.
fn strip_spread_and_elapsed(expr: &Expr) -> Expr {
    let mut rest = expr.clone();
    replace_exprs(&mut rest, &|candidate| {
        let Expr::Function(function) = candidate else { return None };
        matches!(function_name(function)?.as_str(), "__spread" | "__elapsed").then(|| build::number(0))
    });
    rest
}

/// Returns the name of the aggregate that reads another column from the row that `call` selects, such as `__at_max` for
/// `max`.
fn companion_function(call: &Expr) -> Option<&'static str> {
    let Expr::Function(function) = call else { return None };
    let count = plain_args(function)?.len();
    match (function_name(function)?.as_str(), count) {
        ("max", 1) => Some("__at_max"),
        ("min", 1) => Some("__at_min"),
        ("first", 2) => Some("__at_first"),
        ("last", 2) => Some("__at_last"),
        ("__first_row", 2) => Some("__at_first_row"),
        ("last_row", 2) => Some("__at_last_row"),
        _ => None,
    }
}

impl Lowering<'_> {
    /// Rewrites the grouping of a SELECT without INTERVAL as standard SQL. With aggregates, PARTITION BY becomes GROUP
    /// BY. Ungrouped columns, such as `ts` in `SELECT max(v), ts`, become aggregates or grouping keys.
    pub(super) fn lower_grouping(
        &mut self,
        list: &mut [SelectColumn],
        parts: &mut Clauses<'_>,
        windowing: &WindowClauses,
        scope: &Scope,
    ) -> Result<()> {
        reject_window_columns(list, scope)?;
        if windowing.partition.is_empty() {
            force_single_group(list, parts);
        }
        let aggregates = has_aggregates(list, parts);
        let grouped = has_group_by(parts.select);
        if !aggregates && !grouped {
            return lower_range_columns(list, parts, scope, &|key| key);
        }
        let keys = match &parts.select.group_by {
            GroupByExpr::Expressions(keys, modifiers) if modifiers.is_empty() => keys.clone(),
            _ => return Ok(()),
        };
        if keys.iter().any(is_grouping_set) {
            disambiguate_duplicates(list);
            return Ok(());
        }
        let mut groups: Vec<Expr> = keys.iter().map(|key| resolve_group_key(key, list, scope)).collect();
        if scope.key().is_none() && windowing.partition.is_empty() && !has_companions(list, &groups, scope) {
            return lower_range_columns(list, parts, scope, &|key| build::call("min", vec![key]));
        }
        groups.extend(windowing.partition.iter().cloned());
        let known = groups.len();
        let mut aggregation = Aggregation::new(scope, groups, list)?;
        for listed in list.iter_mut() {
            aggregation.resolve_ungrouped(&mut listed.expr)?;
        }
        let names: Vec<String> = list.iter().map(|listed| listed.name.clone()).collect();
        for expr in parts.order_exprs() {
            let named = matches!(&*expr, Expr::Identifier(ident) if names.contains(&fold_ident(ident)));
            let is_of_rows = |column: &Expr| scope.resolve(column).is_some() && !is_output(column, &names);
            if !named && contains_aggregate(expr) {
                aggregation.resolve_ungrouped(expr)?;
            } else if self.context.tdengine_functions && aggregation.ungrouped_columns(expr).iter().any(is_of_rows) {
                // The result is a single row, so the sort key does not matter.
                if known == 0 {
                    *expr = build::number(1);
                } else {
                    aggregation.resolve_ungrouped(expr)?;
                }
            }
        }
        if let Some(having) = &mut parts.select.having {
            aggregation.resolve_ungrouped(having)?;
        }
        lower_range_columns(list, parts, scope, &|key| build::call("min", vec![key]))?;

        if known > keys.len() || aggregation.groups.len() > known {
            parts.select.group_by = GroupByExpr::Expressions(aggregation.groups.clone(), Vec::new());
        }
        Ok(())
    }

    /// Applies LIMIT to the rows of each partition, and SLIMIT to the number of partitions.
    ///
    /// PARTITION BY defines the partitions. Without it, GROUP BY does, but only if the query has SLIMIT or the session
    /// has `results = 'tdengine'`.
    pub(super) fn lower_partition_limits(
        &mut self,
        list: &[SelectColumn],
        parts: &mut Clauses<'_>,
        windowing: &WindowClauses,
        scope: &Scope,
    ) -> Result<()> {
        let has_slimit = windowing.slimit.or(windowing.soffset).is_some();
        let limits_each_group = self.context.tdengine_results
            && scope.key().is_some()
            && parts.limit.is_some()
            && !parts.has_global_limit
            && parts.select.distinct.is_none();
        let partition = match &windowing.partition[..] {
            [] if has_slimit || limits_each_group => parts.group_keys(list, scope),
            written => written.to_vec(),
        };
        let Some(first) = partition.first() else {
            if has_slimit {
                fail!(FeatureNotSupported, "SLIMIT and SOFFSET are not supported with grouping sets");
            }
            return Ok(());
        };
        let is_grouped = has_group_by(parts.select) || has_aggregates(list, parts);
        let times =
            scope.key().filter(|_| !is_grouped).map_or_else(|| vec![first.clone()], |key| scope.key_columns(&key));
        apply_default_order(parts, &partition, &times);
        apply_partition_limits(parts, list, &partition, &PartitionRange::from_windowing(windowing), &times);
        Ok(())
    }
}

/// Returns whether a subquery over a time series supplies a time, and a column that is selected but not grouped.
fn has_companions(list: &[SelectColumn], groups: &[Expr], scope: &Scope) -> bool {
    let is_grouped = |column: &Expr| groups.iter().any(|key| scope.normalize(key) == scope.normalize(column));
    scope.reads_time_series
        && scope.items.len() == 1
        && scope.only_time_column().is_some()
        && list.iter().any(|listed| scope.resolve(&listed.expr).is_some() && !is_grouped(&listed.expr))
}

/// Makes all rows form one group for `GROUP BY ()` and for HAVING without GROUP BY. DataFusion does so only if the
/// query has an aggregate.
fn force_single_group(list: &[SelectColumn], parts: &mut Clauses<'_>) {
    let GroupByExpr::Expressions(keys, _) = &mut parts.select.group_by else { return };
    let is_grouped = !keys.is_empty() || parts.select.having.is_some();
    keys.retain(|key| *key != Expr::Tuple(Vec::new()));
    if is_grouped
        && keys.is_empty()
        && !list.iter().map(|listed| &listed.expr).chain(&parts.select.having).any(contains_aggregate)
    {
        let count = build::call("count", vec![build::number(1)]);
        build::add_condition(&mut parts.select.having, build::binary(count, BinaryOperator::GtEq, build::number(0)));
    }
}

fn has_aggregates(list: &[SelectColumn], parts: &mut Clauses<'_>) -> bool {
    list.iter().any(|listed| contains_aggregate(&listed.expr))
        || parts.select.having.is_some()
        || parts.order_exprs().into_iter().any(|expr| contains_aggregate(expr))
}

/// Returns whether a GROUP BY key is ROLLUP, CUBE or GROUPING SETS.
pub(super) fn is_grouping_set(key: &Expr) -> bool {
    matches!(key, Expr::Rollup(_) | Expr::Cube(_) | Expr::GroupingSets(_))
}

/// Wraps repeated select list expressions in an identity function, so that the planner tells them apart. In
/// `SELECT i AS a, i AS b … GROUP BY a, ROLLUP (b)`, subtotal rows must keep `a` but have NULL for `b`.
fn disambiguate_duplicates(list: &mut [SelectColumn]) {
    for at in 1..list.len() {
        let (before, rest) = list.split_at_mut(at);
        let twin = before.iter().any(|other| other.expr == rest[0].expr && other.name != rest[0].name);
        if twin && !contains_aggregate(&rest[0].expr) {
            rest[0].expr = build::call(AS_NULLABLE, vec![rest[0].expr.clone()]);
        }
    }
}

/// Replaces `_qstart`, `_qend` and `_qduration` with the time range that WHERE selects, in a query without windows.
///
/// The replacements contain `time(timestamp column)`. In a grouped query, the callback `time` must wrap the column in
/// an aggregate.
fn lower_range_columns(
    list: &mut [SelectColumn],
    parts: &mut Clauses<'_>,
    scope: &Scope,
    time: &dyn Fn(Expr) -> Expr,
) -> Result<()> {
    let selection = parts.select.selection.clone();
    let mut exprs: Vec<&mut Expr> = list.iter_mut().map(|listed| &mut listed.expr).collect();
    exprs.extend(parts.select.having.as_mut());
    if let Some(OrderBy { kind: OrderByKind::Expressions(by), .. }) = parts.order_by {
        exprs.extend(by.iter_mut().map(|by| &mut by.expr));
    }
    for expr in exprs {
        let Some(column) = columns_in(expr).into_iter().find(|column| as_range_column(column).is_some()) else {
            continue;
        };
        if scope.resolve(&column).is_some() {
            continue;
        }
        let key = require_time_column(scope, &column)?;
        let bounds = super::window::range::extract_time_bounds(selection.as_ref(), &key, scope);
        super::window::range::replace_range_columns(expr, &bounds, &time(key));
    }
    Ok(())
}

/// Resolves a GROUP BY key. A position or an alias is replaced with the select list expression that it refers to.
pub(super) fn resolve_group_key(key: &Expr, list: &[SelectColumn], scope: &Scope) -> Expr {
    let found = match key {
        Expr::Value(value) => {
            let position = value.value.to_string().parse::<usize>().ok();
            position.and_then(|n| list.get(n.checked_sub(1)?))
        }
        Expr::Identifier(ident) if scope.resolve(key).is_none() => {
            let name = fold_ident(ident);
            list.iter().find(|listed| listed.name == name)
        }
        _ => None,
    };
    found.map_or_else(|| key.clone(), |listed| listed.expr.clone())
}

/// Replaces the positions in ROLLUP, CUBE and GROUPING SETS with the expressions of the select list.
pub(super) fn resolve_positions(group_by: &mut GroupByExpr, list: &[SelectColumn], scope: &Scope) -> Result<()> {
    let GroupByExpr::Expressions(keys, _) = group_by else { return Ok(()) };
    if !keys.iter().any(is_grouping_set) {
        return Ok(());
    }
    for key in keys {
        let (Expr::Rollup(sets) | Expr::Cube(sets) | Expr::GroupingSets(sets)) = key else { continue };
        for member in sets.iter_mut().flatten().filter(|member| matches!(member, Expr::Value(_))) {
            super::select::check_position(member, list.len(), "GROUP BY")?;
            *member = resolve_group_key(member, list, scope);
        }
    }
    crate::compat::subtotals::flatten_keys(group_by)
}

/// Returns whether `expr` itself is an aggregate call without OVER.
pub fn is_aggregate(expr: &Expr) -> bool {
    let Expr::Function(function) = expr else { return false };
    function.over.is_none() && function_name(function).is_some_and(|name| is_aggregate_name(&name))
}

/// Returns whether `expr` contains an aggregate call outside of its subqueries.
pub(super) fn contains_aggregate(expr: &Expr) -> bool {
    !aggregates_in(expr).is_empty()
}

/// Returns the outermost aggregate calls in `expr`, excluding those in subqueries.
pub(super) fn aggregates_in(expr: &Expr) -> Vec<Expr> {
    // The calls inside a call are visited right after it.
    let mut inner_calls = 0;
    collect_own(expr, |part| {
        if !is_aggregate(part) {
            return None;
        }
        let is_outermost = inner_calls == 0;
        if is_outermost {
            inner_calls = collect_own(part, |inner| is_aggregate(inner).then_some(())).len();
        }
        inner_calls -= 1;
        is_outermost.then(|| part.clone())
    })
}

/// Makes HAVING filter rows in a query with PARTITION BY that has neither aggregates nor windows.
pub(super) fn move_having_to_where(
    list: &[SelectColumn],
    parts: &mut Clauses<'_>,
    windowing: &WindowClauses,
    scope: &Scope,
) {
    if windowing.partition.is_empty() || windowing.has_window() || windowing.range.is_some() {
        return;
    }
    let combines_rows = |expr: &Expr| contains_aggregate(expr) || super::row_functions::has_row_function(expr);
    if !list.iter().any(|listed| combines_rows(&listed.expr))
        && !parts.output_exprs().into_iter().any(|expr| combines_rows(expr))
        && let Some(mut condition) = parts.select.having.take()
    {
        replace_exprs(&mut condition, &|part| {
            matches!(part, Expr::Identifier(_)).then(|| resolve_group_key(part, list, scope))
        });
        build::add_condition(&mut parts.select.selection, condition);
    }
}
