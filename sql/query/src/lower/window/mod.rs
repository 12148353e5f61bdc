//! Lowers INTERVAL to an inner SELECT that groups by window start, an optional FILL above it, and an outer SELECT that
//! computes the select list.
//!
//! The inner SELECT returns the window start (`_w`), the partition keys (`_p0 …`) and one column for each aggregated
//! output (`_e0 …`). FILL operates on these columns. The name of the derived table identifies the [`FillSpec`] to apply
//! to it.
//!
//! Start reading at [`Lowering::lower_interval`].

pub(crate) mod counters;
pub(crate) mod gapfill;
pub(crate) mod interp;
pub(crate) mod range;
pub(crate) mod row_windows;
pub(crate) mod time_column;
pub(super) mod time_origin;
pub(crate) mod window_boundaries;

use std::ops::ControlFlow;

use model::{Error, Result, error};
use sqlparser::ast::{
    BinaryOperator, DataType, Expr, GroupByExpr, LimitClause, Offset, OrderBy, OrderByKind, Query, Select,
};

use super::expressions::{WINDOW_COLUMNS, at_expr, require_time_column};
use super::group::{Aggregation, aggregates_in, contains_aggregate, is_aggregate, resolve_group_key};
use super::scope::Scope;
use super::select::{Clauses, SelectColumn, finish_select_list};
use super::{Lowering, QueryColumn};
use crate::exec::fill::FillSpec;
use row_windows::{FIRST_TIME, LAST_TIME, WindowNumbering, assign_window_numbers};
use syntax::build;
use syntax::build::fold_ident;
use syntax::parser::markers::{Duration, FillMode, RowWindowClause, Unit, WindowClauses};
use syntax::visit::{VisitMut, VisitorMut, collect_own};
use window_boundaries::{build_boundary_query, needs_boundary_query};

/// The name of the generated column that holds each window's start time.
pub(super) const WINDOW_START: &str = "_w";

impl Lowering<'_> {
    /// Rewrites a SELECT with INTERVAL. Grouping by window and FILL move into a subquery, and the clauses in `parts`
    /// are changed to read from it.
    pub(super) fn lower_interval(
        &mut self,
        mut list: Vec<SelectColumn>,
        mut parts: Clauses<'_>,
        windowing: &WindowClauses,
        scope: &Scope,
    ) -> Result<Vec<QueryColumn>> {
        let window = self.resolve_window(windowing, &mut parts, scope)?;
        if let Some(having) = &mut parts.select.having {
            replace_exprs(having, &|name| {
                matches!(name, Expr::Identifier(_)).then(|| resolve_group_key(name, &list, scope))
            });
        }
        let mut aggregation = Aggregation::new(scope, windowing.partition.clone(), &list)?;
        let mut columns = AggregateColumns::default();
        // An aggregate that appears twice gets two filled columns, if FILL has a value for each.
        let fills_each =
            fill_values(windowing).count() >= list.iter().filter(|listed| contains_aggregate(&listed.expr)).count();
        for listed in &mut list {
            listed.expr = match fills_each && columns.0.contains(&listed.expr) {
                true => columns.add(listed.expr.clone()),
                false => window.rewrite_for_outer(listed.expr.clone(), &mut aggregation, &mut columns)?,
            };
        }
        let listed = columns.0.len();
        let is_filled = windowing.fill.as_ref().is_some_and(|fill| fill.mode != FillMode::None);
        let names: Vec<String> = list.iter().map(|listed| listed.name.clone()).collect();
        for expr in parts.order_exprs() {
            if !is_output(expr, &names) {
                // Like HAVING, a sort key is computed from the filled columns.
                let convert =
                    if is_filled { WindowClause::extract_aggregates } else { WindowClause::rewrite_for_outer };
                *expr = convert(&window, expr.clone(), &mut aggregation, &mut columns)?;
            }
        }
        let mut having = parts.select.having.take();
        // HAVING is evaluated after FILL.

        let after_fill = having
            .take_if(|_| is_filled)
            .map(|condition| window.extract_aggregates(condition, &mut aggregation, &mut columns));
        let after_fill = after_fill.transpose()?;
        if let Some(having) = &mut having {
            aggregation.resolve_ungrouped(having)?;
        }
        let neighbours = columns.0.iter().any(|c| needs_boundary_query(c, false))
            || having.iter().any(|h| needs_boundary_query(h, true));
        let inner = if neighbours {
            let name = self.unique_name("windows");
            build_boundary_query(&mut parts, &window, &aggregation, columns.0, having, &name)?
        } else {
            grouped_select(&mut parts, window.start(), &aggregation.groups, columns.into_named().collect(), having)
        };
        let groups = aggregation.groups.len();
        let derived = match self.resolve_fill(windowing, groups, listed)? {
            FillSpec { mode: FillMode::None, .. } => build::derived(inner, &self.unique_name("window")),
            spec => self.wrap_in_fill(inner, spec, fill_values(windowing)),
        };
        let partition = partition_columns(groups);
        let start = build::column(WINDOW_START);
        apply_default_order(&mut parts, &partition, std::slice::from_ref(&start));
        parts.select.from = build::from(derived);
        parts.select.selection = after_fill;
        apply_partition_limits(&mut parts, &list, &partition, &PartitionRange::from_windowing(windowing), &[start]);
        Ok(finish_select_list(list, parts.select))
    }

    /// Validates the window clause of a SELECT, and finds its time column and time bounds. For windows other than
    /// INTERVAL, also wraps FROM in a subquery that gives each row a window number.
    pub(super) fn resolve_window(
        &self,
        windowing: &WindowClauses,
        parts: &mut Clauses<'_>,
        scope: &Scope,
    ) -> Result<WindowClause> {
        check_interval(windowing, self.context.tdengine_functions)?;
        let key = match (&windowing.row_window, windowing.partition.first()) {
            (Some(RowWindowClause::Session(time, _)), _)
                if scope.resolve(time).is_some_and(|(_, column)| !column.is_time) =>
            {
                return Err(at_expr(
                    error!(DatatypeMismatch, "first argument of SESSION must be a timestamp column"),
                    time,
                ));
            }
            (Some(RowWindowClause::Session(time, _)), _) => *time.clone(),
            (_, Some(first)) => require_time_column(scope, first)?,
            _ => {
                require_time_column(scope, &build::column(WINDOW_START)).map_err(|error| at_clause(error, windowing))?
            }
        };
        let bounds = range::extract_time_bounds(parts.select.selection.as_ref(), &key, scope);
        let numbers =
            windowing.row_window.as_ref().map(|other| assign_window_numbers(other, windowing, parts, scope, &key));
        let numbers = numbers.transpose().map_err(|error| at_clause(error, windowing))?;
        Ok(WindowClause { spec: self.interval_spec(windowing), numbering: numbers, key, bounds })
    }

    fn interval_spec(&self, windowing: &WindowClauses) -> IntervalSpec {
        let text = |duration: Option<Duration>| duration.map_or_else(String::new, |duration| duration.to_string());
        IntervalSpec {
            width: text(windowing.interval),
            offset: text(windowing.offset),
            sliding: text(windowing.sliding.filter(|sliding| Some(*sliding) != windowing.interval)),
            zone: self.context.timezone.name(),
            anchored: windowing.auto_offset,
        }
    }

    /// Validates the FILL and SURROUND clauses and returns their specification. `listed` is the number of aggregated
    /// columns in the select list.
    pub(super) fn resolve_fill(&self, windowing: &WindowClauses, groups: usize, listed: usize) -> Result<FillSpec> {
        let IntervalSpec { width, offset, sliding, zone, anchored } = self.interval_spec(windowing);
        let mode = windowing.fill.as_ref().map_or(FillMode::None, |fill| fill.mode);
        let given = fill_values(windowing).count();
        if let Some(value) = fill_values(windowing).find(|value| !is_constant(value)) {
            return Err(error!(InvalidParameterValue, "FILL value must be a constant, but is {value}"));
        }
        // TDengine ignores surplus values.
        if given > 0 && (given < listed || given > listed && !self.context.tdengine_functions) {
            let error = error!(InvalidParameterValue, "FILL(VALUE) has {given} values for {listed} columns");
            return Err(error.with_hint("specify one value for each aggregated column of the SELECT list"));
        }
        let surround = windowing.surround.as_ref().map(|(length, _)| length.to_string());
        Ok(FillSpec {
            mode,
            constants: given.min(listed),
            width,
            offset,
            sliding,
            zone,
            groups,
            anchored,
            surround,
            needs_sample: self.context.tdengine_results,
            calls: 0,
            counts_millis: self.context.counts_millis_of_finer_times(),
            gap_fills: None,
        })
    }

    /// Turns the query `inner` into a named subquery, and records that the planner must fill its gaps according to
    /// `spec`. `constants`, such as the values of FILL(VALUE, …), are appended as columns so that the planner evaluates
    /// them.
    pub(super) fn wrap_in_fill<'e>(
        &mut self,
        mut inner: Query,
        spec: FillSpec,
        constants: impl Iterator<Item = &'e Expr>,
    ) -> sqlparser::ast::TableFactor {
        if let sqlparser::ast::SetExpr::Select(select) = inner.body.as_mut() {
            let constants = constants.take(spec.constants).enumerate();
            select
                .projection
                .extend(constants.map(|(n, constant)| build::aliased_item(constant.clone(), format!("_v{n}"))));
        }
        let name = self.unique_name("fill");
        self.fills.insert(name.clone(), spec);
        build::derived(inner, &name)
    }
}

/// Makes `error` point to the SELECT's first TDengine-specific clause, such as PARTITION BY or INTERVAL, unless it
/// already has a position in the SQL text.
pub(super) fn at_clause(error: Error, windowing: &WindowClauses) -> Error {
    if windowing.position == 0 { error } else { error.or_at(windowing.position) }
}

/// Returns references to the first `count` partition key columns, `_p0 …`.
pub(super) fn partition_columns(count: usize) -> Vec<Expr> {
    (0..count).map(|n| build::column(&format!("_p{n}"))).collect()
}

/// The range of partitions that SLIMIT and SOFFSET select.
pub(super) struct PartitionRange {
    limit: Option<u64>,
    offset: u64,
}

impl PartitionRange {
    /// Returns the range of partitions given by the SLIMIT and SOFFSET clauses.
    pub(super) fn from_windowing(windowing: &WindowClauses) -> Self {
        Self { limit: windowing.slimit, offset: windowing.soffset.unwrap_or(0) }
    }
}

/// The width, offset, SLIDING step and time zone of INTERVAL, as strings such as `10m` for passing to `__window_start`
/// and related functions. An omitted value is empty.
struct IntervalSpec {
    width: String,
    offset: String,
    sliding: String,
    zone: String,
    /// Whether the windows are aligned to the lower time bound of WHERE.
    anchored: bool,
}

/// The resolved window clause of one SELECT.
pub(super) struct WindowClause {
    spec: IntervalSpec,
    /// The rule that assigns rows to the windows of SESSION, STATE_WINDOW, EVENT_WINDOW or COUNT_WINDOW. `None` for
    /// INTERVAL.
    numbering: Option<WindowNumbering>,
    /// The time column of the rows.
    pub(super) key: Expr,
    /// The bounds that WHERE sets on the time column. They define `_qstart` and `_qend`.
    bounds: Vec<(BinaryOperator, Expr)>,
}

/// The aggregate expressions that a generated subquery computes for each window. It returns them as `_e0`, `_e1` and so
/// on.
#[derive(Default)]
pub(super) struct AggregateColumns(pub(super) Vec<Expr>);

impl AggregateColumns {
    /// Pairs each aggregate expression with its generated column name: `_e0`, `_e1` and so on.
    pub(super) fn into_named(self) -> impl Iterator<Item = (Expr, String)> {
        self.0.into_iter().enumerate().map(|(n, column)| (column, format!("_e{n}")))
    }

    fn find(&self, expr: &Expr) -> Option<Expr> {
        self.0.iter().position(|known| known == expr).map(|at| build::column(&format!("_e{at}")))
    }

    /// Appends a column and returns a reference to it.
    pub(super) fn add(&mut self, expr: Expr) -> Expr {
        self.0.push(expr);
        build::column(&format!("_e{}", self.0.len() - 1))
    }

    fn find_or_add(&mut self, expr: Expr) -> Expr {
        self.find(&expr).unwrap_or_else(|| self.add(expr))
    }
}

impl WindowClause {
    /// Returns the arguments for a function such as `__window_start`: `time`, followed by the window parameters.
    fn call_arguments(&self, time: Expr) -> Vec<Expr> {
        let IntervalSpec { width, offset, sliding, zone, anchored } = &self.spec;
        let offset = if *anchored { range::build_range_bound(&self.bounds, true, &time) } else { build::text(offset) };
        vec![time, build::text(width), offset, build::text(sliding), build::text(zone)]
    }

    /// Returns the conditions that a window must satisfy to be returned, such as the minimum length from TRUE_FOR.
    /// INTERVAL has none.
    pub(super) fn conditions(&self) -> &[Expr] {
        self.numbering.as_ref().map_or(&[], |numbers| &numbers.conditions)
    }

    /// Returns the expression that identifies a row's window: its start time for INTERVAL, and otherwise its number. If
    /// windows overlap, it is an `unnest` that repeats the row for each window containing it.
    pub(super) fn start(&self) -> Expr {
        if let Some(numbers) = &self.numbering {
            return numbers.number.clone();
        }
        let args = self.call_arguments(self.key.clone());
        if self.spec.sliding.is_empty() {
            build::call("__window_start", args)
        } else {
            build::call("unnest", vec![build::call("__window_starts", args)])
        }
    }

    /// Returns the expression for the exclusive end time of an INTERVAL window. It reads the [`WINDOW_START`] column,
    /// which must be in scope.
    pub(super) fn end(&self) -> Expr {
        build::call("__window_end", self.call_arguments(build::column(WINDOW_START)))
    }

    /// Rewrites a select list expression to read from the subquery that groups by window. The parts with aggregates are
    /// added to `columns`, for that subquery to compute.
    pub(super) fn rewrite_for_outer(
        &self,
        expr: Expr,
        aggregation: &mut Aggregation<'_>,
        columns: &mut AggregateColumns,
    ) -> Result<Expr> {
        let pseudo = columns_in(&expr).iter().any(is_pseudo_column);
        if contains_aggregate(&expr) && !pseudo {
            let mut expr = expr;
            aggregation.resolve_ungrouped(&mut expr)?;
            return Ok(columns.find_or_add(expr));
        }
        self.extract_aggregates(expr, aggregation, columns)
    }

    /// Moves each aggregate call in `expr` into `columns`, for the subquery that groups by window to compute. Returns
    /// `expr` with references to those columns: `max(v) - min(v)` becomes `_e0 - _e1`.
    fn extract_aggregates(
        &self,
        mut expr: Expr,
        aggregation: &mut Aggregation<'_>,
        columns: &mut AggregateColumns,
    ) -> Result<Expr> {
        replace_exprs(&mut expr, &|candidate| {
            columns.find(candidate).or_else(|| is_aggregate(candidate).then(|| candidate.clone()))
        });
        for call in aggregates_in(&expr) {
            let column = columns.find_or_add(call.clone());
            replace_exprs(&mut expr, &|candidate| (*candidate == call).then(|| column.clone()));
        }
        self.replace_pseudo_columns(&mut expr);
        aggregation.rewrite_references(&mut expr, &mut |companion| columns.find_or_add(companion))?;
        Ok(expr)
    }

    /// Replaces pseudo-columns such as `_wstart` and `_wend` in `expr` with expressions over the generated window
    /// columns, such as [`WINDOW_START`]. Those columns must be in scope where `expr` is used.
    pub(super) fn replace_pseudo_columns(&self, expr: &mut Expr) {
        let numbered = self.numbering.is_some();
        let start = build::column(if numbered { FIRST_TIME } else { WINDOW_START });
        range::replace_range_columns(expr, &self.bounds, &start);
        replace_exprs(expr, &|candidate| {
            Some(match window_column(candidate)?.as_str() {
                "_wstart" => start.clone(),
                "_wend" if numbered => build::column(LAST_TIME),
                "_wduration" if numbered => {
                    let ticks = build::call("__query_ticks", vec![start.clone(), build::column(LAST_TIME)]);
                    Expr::Nested(Box::new(build::binary(ticks, BinaryOperator::Minus, build::number(1))))
                }
                "_wend" => self.end(),
                "_wduration" => build::call("__window_ticks", self.call_arguments(start.clone())),
                _ => return None,
            })
        });
    }
}

/// Returns the name of the window pseudo-column that `expr` refers to, if any.
fn window_column(expr: &Expr) -> Option<String> {
    let Expr::Identifier(ident) = expr else { return None };
    let name = fold_ident(ident);
    (ident.quote_style.is_none() && WINDOW_COLUMNS.contains(&name.as_str())).then_some(name)
}

/// Returns whether `expr` is a pseudo-column of the window or of the query's time range.
pub(super) fn is_pseudo_column(expr: &Expr) -> bool {
    window_column(expr).is_some() || range::as_range_column(expr).is_some()
}

/// Returns `SELECT _w, _p0, _p1, …`, which passes on a subquery's window start and partition keys. `groups` is the
/// number of keys. The caller adds FROM and further columns.
pub(super) fn passthrough_select(groups: usize) -> Select {
    let mut select = build::empty_select();
    let names = std::iter::once(WINDOW_START.to_owned()).chain((0..groups).map(|n| format!("_p{n}")));
    select.projection = names.map(|name| build::aliased_item(build::column(&name), &name)).collect();
    select
}

/// Builds the subquery that groups by the window `start` and the partition keys `groups`, and computes the aggregates
/// `columns`. FROM and WHERE are moved into it from `parts`.
pub(super) fn grouped_select(
    parts: &mut Clauses<'_>,
    start: Expr,
    groups: &[Expr],
    columns: Vec<(Expr, String)>,
    having: Option<Expr>,
) -> Query {
    let mut keys = vec![start.clone()];
    keys.extend(groups.iter().cloned());
    let mut inner = build::empty_select();
    inner.projection.push(build::aliased_item(start, WINDOW_START));
    inner
        .projection
        .extend(groups.iter().enumerate().map(|(n, group)| build::aliased_item(group.clone(), format!("_p{n}"))));
    inner.projection.extend(columns.into_iter().map(|(column, name)| build::aliased_item(column, name)));
    inner.from = std::mem::take(&mut parts.select.from);
    inner.selection = parts.select.selection.take();
    inner.having = having;
    inner.group_by = GroupByExpr::Expressions(keys, Vec::new());
    build::query(inner)
}

/// Returns whether an ORDER BY expression is a position or the name of an output column.
pub(super) fn is_output(expr: &Expr, names: &[String]) -> bool {
    match expr {
        Expr::Value(_) => true,
        Expr::Identifier(ident) => names.contains(&fold_ident(ident)),
        _ => false,
    }
}

/// Orders the result by partition and time, unless the query has ORDER BY or DISTINCT.
pub(super) fn apply_default_order(parts: &mut Clauses<'_>, partition: &[Expr], times: &[Expr]) {
    if parts.order_by.is_some() || parts.select.distinct.is_some() {
        return;
    }
    let exprs = partition.iter().chain(times).cloned().map(|expr| build::ordered(expr, true)).collect();
    *parts.order_by = Some(OrderBy { kind: OrderByKind::Expressions(exprs), interpolate: None });
}

/// Applies LIMIT to the rows of each PARTITION BY partition, and SLIMIT to the number of partitions. The expressions
/// `times` break ties in ORDER BY.
pub(super) fn apply_partition_limits(
    parts: &mut Clauses<'_>,
    list: &[SelectColumn],
    partition: &[Expr],
    slices: &PartitionRange,
    times: &[Expr],
) {
    if partition.is_empty() {
        return;
    }

    // Both limits become conditions in QUALIFY: LIMIT on a row's number within its partition, and SLIMIT on the rank of
    // the partition.
    let mut conditions: Vec<Expr> = parts.select.qualify.take().into_iter().collect();
    let add_bounds = |rank: Expr, offset: Expr, limit: Option<Expr>, conditions: &mut Vec<Expr>| {
        let rank = build::cast(rank, DataType::BigInt(None));
        if let Some(limit) = limit {
            let last = build::binary(offset.clone(), BinaryOperator::Plus, limit);
            conditions.push(build::binary(rank.clone(), BinaryOperator::LtEq, last));
        }
        if offset != build::number(0) {
            conditions.push(build::binary(rank, BinaryOperator::Gt, offset));
        }
    };
    let ascending = |exprs: &[Expr]| exprs.iter().cloned().map(|expr| build::ordered(expr, true)).collect::<Vec<_>>();

    if !parts.has_global_limit
        && let Some((limit, offset)) = take_limit(parts.limit)
    {
        let mut order = match parts.order_by {
            Some(OrderBy { kind: OrderByKind::Expressions(exprs), .. }) => exprs.clone(),
            _ => Vec::new(),
        };
        // A window's ORDER BY cannot refer to output columns.
        for by in &mut order {
            if let Some(output) = resolve_output(&by.expr, list) {
                by.expr = output.clone();
            }
        }
        order.extend(ascending(times));
        let rank = build::over("row_number", Vec::new(), partition.to_vec(), order);
        let offset = offset.map_or_else(|| build::number(0), |offset| limit_as_bigint(offset, "OFFSET", 0));
        add_bounds(rank, offset, limit.map(|limit| limit_as_bigint(limit, "LIMIT", i64::MAX / 2)), &mut conditions);
    }

    if slices.limit.is_some() || slices.offset > 0 {
        let rank = build::over("dense_rank", Vec::new(), Vec::new(), ascending(partition));
        let to_number = |n: u64| build::number(i64::try_from(n).unwrap_or(i64::MAX / 2));
        add_bounds(rank, to_number(slices.offset), slices.limit.map(to_number), &mut conditions);
    }

    parts.select.qualify = build::all_of(conditions);
}

/// Converts the expression of `clause`, LIMIT or OFFSET, to a bigint that fails if it is negative. NULL becomes
/// `absent`, as if the clause were omitted.
fn limit_as_bigint(expr: Expr, clause: &str, absent: i64) -> Expr {
    match &expr {
        Expr::Value(value) if matches!(value.value, sqlparser::ast::Value::Number(..)) => expr,
        _ => {
            let count =
                build::call("__row_count", vec![build::cast(expr, DataType::BigInt(None)), build::text(clause)]);
            build::call("coalesce", vec![count, build::number(absent)])
        }
    }
}

/// Returns the select list expression that an ORDER BY key refers to by position or name.
fn resolve_output<'l>(expr: &Expr, list: &'l [SelectColumn]) -> Option<&'l Expr> {
    let listed = match expr {
        Expr::Value(value) => {
            let position = value.value.to_string().parse::<usize>().ok()?;
            list.get(position.checked_sub(1)?)?
        }
        Expr::Identifier(ident) => {
            let name = fold_ident(ident);
            list.iter().find(|listed| listed.name == name)?
        }
        _ => return None,
    };
    Some(&listed.expr)
}

/// Removes the LIMIT clause and returns its limit and offset.
fn take_limit(limit: &mut Option<LimitClause>) -> Option<(Option<Expr>, Option<Expr>)> {
    match limit.take()? {
        LimitClause::LimitOffset { limit: None, offset: None, .. } => None,
        LimitClause::LimitOffset { limit, offset, .. } => Some((limit, offset.map(|Offset { value, .. }| value))),
        LimitClause::OffsetCommaLimit { offset, limit } => Some((Some(limit), Some(offset))),
    }
}

/// Validates INTERVAL, its offset and SLIDING, as far as that is possible without knowing the database's precision.
fn check_interval(windowing: &WindowClauses, months_slide_by_days: bool) -> Result<()> {
    let at = |error| at_clause(error, windowing);
    let refuse = |message: String| Err(at(error!(InvalidParameterValue, "{message}")));
    let Some(width) = windowing.interval else { return Ok(()) };
    let calendar = |d: Duration| matches!(d.unit, Unit::Month | Unit::Year);
    if width.count <= 0 {
        return refuse(format!("INTERVAL({width}) must be a positive duration"));
    }
    let is_mixed = |s: Duration| calendar(s) != calendar(width) && (calendar(s) || !months_slide_by_days);
    if let Some(sliding) = windowing.sliding.filter(|s| s.count > 0 && is_mixed(*s)) {
        return refuse(format!("SLIDING({sliding}) and INTERVAL({width}) cannot mix months or years with other units"));
    }
    let slides = |s: &Duration| s.count <= 0 || is_longer(*s, width) == Some(true);
    if let Some(sliding) = windowing.sliding.filter(slides) {
        return refuse(format!("SLIDING({sliding}) must be positive and no longer than INTERVAL({width})"));
    }
    if let Some(offset) = windowing.offset {
        let fits = match (calendar(width), calendar(offset)) {
            (true, false) => true,
            (false, true) => false,
            _ => is_longer(width, offset) != Some(false),
        };
        if offset.count < 0 || !fits {
            return refuse(format!("window offset {offset} must be non-negative and shorter than INTERVAL({width})"));
        }
    }
    let fill = windowing.fill.as_ref().filter(|fill| fill.mode != FillMode::None);
    if fill.is_some_and(|fill| fill.mode == FillMode::Near) {
        return Err(at(error!(FeatureNotSupported, "FILL(NEAR) is supported only with INTERP")));
    }
    Ok(())
}

/// Returns whether `a` is longer than `b`, or `None` if that depends on the database's precision.
fn is_longer(a: Duration, b: Duration) -> Option<bool> {
    let nanos = |d: Duration| d.unit.nanos().map(|n| i128::from(n) * i128::from(d.count));
    match (a.months(), b.months()) {
        (Some(a), Some(b)) => Some(a > b),
        _ if a.unit == b.unit => Some(a.count > b.count),
        _ => Some(nanos(a)? > nanos(b)?),
    }
}

/// Returns the constants that the query supplies for filling gaps: those of `FILL(VALUE, …)`, followed by those of the
/// SURROUND clause.
pub(super) fn fill_values(windowing: &WindowClauses) -> impl Iterator<Item = &Expr> {
    let values = windowing.fill.iter().flat_map(|fill| &fill.values);
    values.chain(windowing.surround.iter().flat_map(|(_, values)| values))
}

/// Returns whether `expr` can be evaluated without reading rows.
pub(super) fn is_constant(expr: &Expr) -> bool {
    columns_in(expr).is_empty() && !contains_aggregate(expr) && !super::order::has_subquery(expr)
}

/// Returns all column references in `expr`, excluding those in subqueries.
pub(super) fn columns_in(expr: &Expr) -> Vec<Expr> {
    collect_own(expr, |part| matches!(part, Expr::Identifier(_) | Expr::CompoundIdentifier(_)).then(|| part.clone()))
}

/// Replaces the subexpressions of `expr` for which `with` returns a value, from the top down. Does not descend into
/// replacements or subqueries.
pub(super) fn replace_exprs(expr: &mut Expr, with: &dyn Fn(&Expr) -> Option<Expr>) {
    /// The visitor that implements [`replace_exprs`].
    struct Replacer<'f> {
        with: &'f dyn Fn(&Expr) -> Option<Expr>,
        queries: usize,
        /// The visitor's depth inside an expression that it has just substituted. Nothing is replaced
        /// unless this is 0.
        inside: usize,
    }
    impl VisitorMut for Replacer<'_> {
        type Break = ();
        fn pre_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
            self.queries += 1;
            ControlFlow::Continue(())
        }
        fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
            self.queries -= 1;
            ControlFlow::Continue(())
        }
        fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
            if self.inside > 0 {
                self.inside += 1;
            } else if self.queries == 0
                && let Some(new) = (self.with)(expr)
            {
                *expr = new;
                self.inside = 1;
            }
            ControlFlow::Continue(())
        }
        fn post_visit_expr(&mut self, _: &mut Expr) -> ControlFlow<()> {
            self.inside = self.inside.saturating_sub(1);
            ControlFlow::Continue(())
        }
    }
    let _ = expr.visit(&mut Replacer { with, queries: 0, inside: 0 });
}
