//! Lowers SELECTs that use TDengine's functions or windows but return individual rows rather than aggregates. These
//! have a *row function* such as TOP or DIFF, or select plain columns together with a window clause.
//!
//! Such a SELECT becomes three nested ones:
//!
//! - The inner SELECT reads the referenced columns (`_c0 …`), the partition keys (`_p0 …`), the time (`_t`) and the
//!   window start (`_w`). It returns a row once for each window that contains it.
//! - The middle SELECT computes the outputs (`_e0 …`) and filters rows.
//! - The outer SELECT applies LIMIT and SLIMIT to the remaining rows.
//!
//! Start reading at [`Lowering::lower_row_functions`].

use std::cell::RefCell;

use model::{Cause, Error, Result, error};
use sqlparser::ast::{
    BinaryOperator, Distinct, Expr, GroupByExpr, OrderBy, OrderByExpr, OrderByKind, WindowSpec, WindowType,
};

use super::calls::integer_in_range;
use super::expressions::{at_expr, function_name, plain_args, require_time_column};
use super::group::{Aggregation, contains_aggregate, is_aggregate, resolve_group_key};
use super::scope::{ColumnRole, Scope};
use super::select::{Clauses, SelectColumn, finish_select_list, reject_window_columns};
use super::subquery_order::SortKey;
use super::window::range::{extract_time_bounds, replace_range_columns};
use super::window::row_windows::{FIRST_TIME, LAST_TIME, state_exprs};
use super::window::{
    PartitionRange, WINDOW_START, WindowClause, apply_default_order, apply_partition_limits, columns_in, is_output,
    partition_columns, replace_exprs,
};
use super::{Lowering, QueryColumn};
use syntax::build;
use syntax::functions::{Function, FunctionKind};
use syntax::parser::markers::{FillMode, WindowClauses};

/// The name of the timestamp column in the subqueries generated for functions such as TOP and DIFF.
const TIME_COLUMN: &str = "_t";

/// The name of the second key in the subqueries, if the key is composite.
const SECOND_KEY_COLUMN: &str = "_s";
/// The name of the column with the random number by which SAMPLE chooses rows.
const RANDOM_COLUMN: &str = "_r";

/// Returns the kind, name and arguments of `expr` if it calls a row function: one such as TOP or DIFF, which returns
/// several rows from a time series. LAG and LEAD without OVER also count.
fn as_row_function(expr: &Expr) -> Option<(FunctionKind, String, Vec<&Expr>)> {
    let Expr::Function(function @ sqlparser::ast::Function { over: None, .. }) = expr else { return None };
    let name = function_name(function)?;
    let kind = match name.as_str() {
        "lag" | "lead" => FunctionKind::Streaming,
        name => {
            Function::lookup(name)
                .filter(|known| known.returns_rows() || known.kind == FunctionKind::Interpolation)?
                .kind
        }
    };
    Some((kind, name, plain_args(function).filter(|args| !args.is_empty())?))
}

/// Returns the calls of row functions, such as TOP or DIFF, in `expr`, excluding those in subqueries.
fn find_row_functions(expr: &Expr) -> Vec<Expr> {
    let found = RefCell::new(Vec::new());
    replace_exprs(&mut expr.clone(), &|candidate| {
        as_row_function(candidate)?;
        found.borrow_mut().push(candidate.clone());
        Some(candidate.clone())
    });
    found.into_inner()
}

/// Returns whether `expr` calls a row function, such as TOP or DIFF.
pub(super) fn has_row_function(expr: &Expr) -> bool {
    !find_row_functions(expr).is_empty()
}

fn is_call_of(call: &Expr, names: &[&str]) -> bool {
    as_row_function(call).is_some_and(|(_, name, _)| names.contains(&name.as_str()))
}

/// Returns the time column that orders the input rows for `calls`, such as DIFF.
///
/// Some functions, such as TOP, also work without a time column. If there is none and all calls are of that kind,
/// returns `row_number()` instead.
fn choose_time(calls: &[Expr], first: &Expr, scope: &Scope) -> Result<Expr> {
    let is_unordered = |call: &Expr| {
        is_call_of(call, &["top", "bottom", "sample"])
            || columns_in(call).is_empty() && !is_call_of(call, &["stateduration"])
    };
    let source_time =
        super::join::asof_join::window_side_time(first, scope).or_else(|| scope.source_table_key(calls, false));
    match source_time.map_or_else(|| require_time_column(scope, first), Ok) {
        Err(_) if !calls.is_empty() && calls.iter().all(is_unordered) => {
            Ok(build::over("row_number", Vec::new(), Vec::new(), Vec::new()))
        }
        time => time,
    }
}

impl Lowering<'_> {
    /// Rewrites a SELECT that calls a function such as TOP or DIFF, or that has a window clause but returns individual
    /// rows. Returns its output columns, or `None` for any other SELECT.
    pub(super) fn lower_row_functions(
        &mut self,
        list: &mut Vec<SelectColumn>,
        parts: &mut Clauses<'_>,
        windowing: &WindowClauses,
        scope: &Scope,
    ) -> Result<Option<Vec<QueryColumn>>> {
        reject_misplaced_calls(parts)?;
        let mut exprs: Vec<&Expr> = list.iter().map(|listed| &listed.expr).collect();
        let order_exprs: Vec<Expr> = parts.order_exprs().into_iter().map(|expr| expr.clone()).collect();
        exprs.extend(&order_exprs);
        let calls: Vec<Expr> = exprs.iter().flat_map(|expr| find_row_functions(expr)).collect();

        // Without a row function, a plain column beside a window clause also makes the query return rows.
        let first = match calls.first() {
            Some(call) => call.clone(),
            None => match find_plain_column(&exprs, windowing, scope)? {
                Some(column) => column,
                None => return Ok(None),
            },
        };
        let partition = validate_clauses(&first, &exprs, list, parts, windowing, scope)?;

        // The direction matters only for TDengine's results: TAIL returns the newest row first, and so do the functions
        // that follow an input which is sorted that way.
        let time = choose_time(&calls, &first, scope)?;
        let sort_key = scope.resolve(&time).and_then(|(_, column)| column.sort_key);
        let follows_input =
            !calls.is_empty() && calls.iter().all(|call| is_call_of(call, &["diff", "csum", "mavg", "statecount"]));
        let is_descending =
            is_call_of(&first, &["tail"]) || follows_input && sort_key.is_some_and(SortKey::leads_descending);

        let bounds = extract_time_bounds(parts.select.selection.as_ref(), &time, scope);
        let window = windowing.has_window().then(|| self.resolve_window(windowing, parts, scope)).transpose()?;
        let builder = RowQueryBuilder {
            scope,
            window,
            bounds,
            partition: partition.len(),
            second_key: scope.second_key(&time),
            counts_millis: self.context.counts_millis_of_finer_times(),
            skips_first: self.context.tdengine_results,
            newest_first: self.context.tdengine_results && is_descending,
            columns: RefCell::default(),
            failure: RefCell::default(),
        };
        let (mut middle, hidden) = builder.build_middle(list, parts, &calls)?;

        // Nest the three SELECTs, and make the outer one read the outputs of the middle one.
        let inner = builder.build_inner(parts, partition, time, &calls)?;
        middle.from = build::from(build::derived(build::query(inner), &self.unique_name("rows")));
        parts.select.from = build::from(build::derived(build::query(middle), &self.unique_name("rows")));
        for (n, listed) in list.iter_mut().enumerate() {
            listed.expr = output_column(n);
        }
        for (expr, n) in parts.ordering_exprs().into_iter().zip(hidden) {
            if let Some(n) = n {
                *expr = output_column(n);
            }
        }

        let partition_columns = builder.partition_columns();
        let is_unordered = parts.order_by.is_none();
        apply_default_order(parts, &builder.row_set_keys(), &[]);
        if is_unordered && let Some(OrderBy { kind: OrderByKind::Expressions(keys), .. }) = parts.order_by {
            keys.extend(builder.order());
        }
        apply_partition_limits(
            parts,
            list,
            &partition_columns,
            &PartitionRange::from_windowing(windowing),
            &builder.time_columns(),
        );
        Ok(Some(finish_select_list(std::mem::take(list), parts.select)))
    }
}

impl Clauses<'_> {
    /// Returns the expressions of DISTINCT ON and ORDER BY.
    fn ordering_exprs(&mut self) -> Vec<&mut Expr> {
        let on = match &mut self.select.distinct {
            Some(Distinct::On(exprs)) => exprs.iter_mut().collect(),
            _ => Vec::new(),
        };
        let by = match self.order_by {
            Some(OrderBy { kind: OrderByKind::Expressions(by), .. }) => by.iter_mut().map(|by| &mut by.expr).collect(),
            _ => Vec::new(),
        };
        on.into_iter().chain::<Vec<&mut Expr>>(by).collect()
    }
}

/// Returns a reference to `_e<n>`, result column `n` of the generated subquery that evaluates functions such as TOP and
/// DIFF.
fn output_column(n: usize) -> Expr {
    build::column(&format!("_e{n}"))
}

/// Returns an ungrouped column such as `v` in `SELECT _wstart, v FROM t INTERVAL(1m)`. Such a SELECT returns each row
/// of a window, not one row per window. Returns `None` if the SELECT has aggregates or no window clause.
fn find_plain_column(exprs: &[&Expr], windowing: &WindowClauses, scope: &Scope) -> Result<Option<Expr>> {
    if !windowing.has_window() || exprs.iter().any(|expr| contains_aggregate(expr)) {
        return Ok(None);
    }
    let grouped = Aggregation::new(scope, [&windowing.partition, state_exprs(windowing)].concat(), &[])?;
    let mut free = exprs.iter().flat_map(|expr| grouped.ungrouped_columns(expr));
    Ok(free.find(|column| {
        let class = scope.resolve(column).map(|(_, column)| column.role);
        matches!(class, Some(ColumnRole::Key | ColumnRole::SecondKey | ColumnRole::Data))
    }))
}

/// Rejects row function calls in WHERE, HAVING and GROUP BY.
fn reject_misplaced_calls(parts: &Clauses<'_>) -> Result<()> {
    let mut clauses: Vec<(&str, &Expr)> = Vec::new();
    clauses.extend(parts.select.selection.as_ref().map(|expr| ("WHERE", expr)));
    clauses.extend(parts.select.having.as_ref().map(|expr| ("HAVING", expr)));
    if let GroupByExpr::Expressions(keys, _) = &parts.select.group_by {
        clauses.extend(keys.iter().map(|key| ("GROUP BY", key)));
    }
    for (clause, expr) in clauses {
        if let Some(call) = find_row_functions(expr).first()
            && let Some((_, name, _)) = as_row_function(call)
        {
            let error =
                error!(GroupingError, "{name} is not allowed in {clause}").with_cause(Cause::MisplacedCall(clause));
            return Err(at_expr(error.with_hint("compute the function in a subquery"), call));
        }
    }
    Ok(())
}

/// Checks that the other clauses of the SELECT can be combined with row functions, and returns its partition keys.
fn validate_clauses(
    first: &Expr,
    exprs: &[&Expr],
    list: &[SelectColumn],
    parts: &mut Clauses<'_>,
    windowing: &WindowClauses,
    scope: &Scope,
) -> Result<Vec<Expr>> {
    let name = as_row_function(first).map_or_else(|| "a non-aggregated column".to_owned(), |(_, name, _)| name);
    if windowing.extend > Some(0) {
        return Err(at_expr(error!(FeatureNotSupported, "EXTEND cannot be used together with {name}"), first));
    }
    if !windowing.has_window() {
        reject_window_columns(list, scope)?;
    }
    if exprs.iter().any(|expr| contains_aggregate(expr)) || parts.select.having.is_some() {
        let error = error!(
            GroupingError,
            "{name} returns multiple rows and cannot be used together with an aggregate function or HAVING"
        );
        return Err(at_expr(
            error.with_hint("compute the rows in a subquery, and aggregate them in the outer query"),
            first,
        ));
    }
    if windowing.fill.as_ref().is_some_and(|fill| fill.mode != FillMode::None) {
        return Err(at_expr(error!(FeatureNotSupported, "FILL cannot be used together with {name}"), first));
    }

    let keys = match &mut parts.select.group_by {
        GroupByExpr::Expressions(keys, modifiers) if modifiers.is_empty() => std::mem::take(keys),
        _ => return Err(error!(FeatureNotSupported, "{name} cannot be used with GROUP BY ALL or GROUP BY ... WITH")),
    };
    if keys.is_empty() {
        return Ok(windowing.partition.clone());
    }
    if matches!(as_row_function(first), Some((FunctionKind::Streaming, ..))) {
        let error = error!(GroupingError, "{name} returns multiple rows and cannot be used together with GROUP BY");
        return Err(at_expr(error.with_hint("use PARTITION BY instead of GROUP BY"), first));
    }
    Ok(keys.iter().map(|key| resolve_group_key(key, list, scope)).collect())
}

/// Builds the two subqueries for a SELECT with functions such as TOP or DIFF. The inner one reads the input columns,
/// and the one around it evaluates the functions and filters the rows.
struct RowQueryBuilder<'a> {
    scope: &'a Scope,
    window: Option<WindowClause>,
    bounds: Vec<(BinaryOperator, Expr)>,
    /// The number of partition keys.
    partition: usize,
    second_key: Option<Expr>,
    /// Whether the default unit of a duration is a millisecond, even if the times are finer.
    counts_millis: bool,
    /// Whether DIFF returns no row for the first row of a partition, as in TDengine.
    skips_first: bool,
    /// Whether the rows are read and returned from the newest to the oldest.
    newest_first: bool,
    /// The columns of FROM that the query has referred to so far. The innermost generated subquery returns them as
    /// `_c0`, `_c1` and so on.
    columns: RefCell<Vec<Expr>>,
    failure: RefCell<Option<Error>>,
}

impl RowQueryBuilder<'_> {
    fn partition_columns(&self) -> Vec<Expr> {
        partition_columns(self.partition)
    }

    /// Returns the columns that order the rows within a partition.
    fn time_columns(&self) -> Vec<Expr> {
        let start = self.window.as_ref().map(|_| build::column(WINDOW_START));
        start.into_iter().chain(self.key_columns()).collect()
    }

    fn key_columns(&self) -> impl Iterator<Item = Expr> {
        [TIME_COLUMN].into_iter().chain(self.second_key.as_ref().map(|_| SECOND_KEY_COLUMN)).map(build::column)
    }

    fn order(&self) -> Vec<OrderByExpr> {
        self.key_columns().map(|column| build::ordered(column, !self.newest_first)).collect()
    }

    /// Returns the PARTITION BY keys and the window start. A function such as DIFF or TOP starts afresh for each
    /// combination of their values.
    fn row_set_keys(&self) -> Vec<Expr> {
        let start = self.window.as_ref().map(|_| build::column(WINDOW_START));
        self.partition_columns().into_iter().chain(start).collect()
    }

    /// Builds the innermost subquery, which takes over the FROM and WHERE of `parts`. It returns each row's window
    /// start, partition keys, time and the columns that the query uses.
    fn build_inner(
        &self,
        parts: &mut Clauses<'_>,
        partition: Vec<Expr>,
        time: Expr,
        calls: &[Expr],
    ) -> Result<sqlparser::ast::Select> {
        let mut inner = build::empty_select();
        if let Some(second_key) = &self.second_key {
            inner.projection.push(build::aliased_item(second_key.clone(), SECOND_KEY_COLUMN));
            inner.qualify =
                keep_smallest_keys(calls, [&partition[..], std::slice::from_ref(&time)].concat(), second_key)?;
        }
        inner.projection.extend(self.window.as_ref().map(|window| build::aliased_item(window.start(), WINDOW_START)));
        let partition = partition.into_iter().enumerate().map(|(n, expr)| build::aliased_item(expr, format!("_p{n}")));
        inner.projection.extend(partition);
        inner.projection.push(build::aliased_item(time, TIME_COLUMN));
        let columns = self.columns.take().into_iter().enumerate();
        inner.projection.extend(columns.map(|(n, column)| build::aliased_item(column, format!("_c{n}"))));
        if calls.first().is_some_and(|call| is_call_of(call, &["sample"])) {
            inner.projection.push(build::aliased_item(build::call("random", Vec::new()), RANDOM_COLUMN));
        }

        inner.from = std::mem::take(&mut parts.select.from);
        inner.selection = parts.select.selection.take();
        Ok(inner)
    }

    /// Builds the subquery that evaluates functions such as TOP and DIFF and keeps only their result rows.
    ///
    /// Also returns one entry per DISTINCT ON and ORDER BY key. It is the index of the subquery column added for that
    /// key, or `None` if the key already names an output.
    fn build_middle(
        &self,
        list: &[SelectColumn],
        parts: &mut Clauses<'_>,
        calls: &[Expr],
    ) -> Result<(sqlparser::ast::Select, Vec<Option<usize>>)> {
        let mut middle = build::empty_select();
        for name in self.partition_columns().into_iter().chain(self.time_columns()) {
            middle.projection.push(build::aliased_item(name.clone(), name.to_string().trim_matches('"')));
        }

        let mut outputs: Vec<Expr> = Vec::new();
        for listed in list {
            outputs.push(self.rewrite(listed.expr.clone())?);
        }
        let names: Vec<String> = list.iter().map(|listed| listed.name.clone()).collect();
        let mut hidden = Vec::new();
        for expr in parts.ordering_exprs() {
            hidden.push(if is_output(expr, &names) {
                None
            } else {
                outputs.push(self.rewrite(expr.clone())?);
                Some(outputs.len() - 1)
            });
        }
        let named = outputs.into_iter().enumerate().map(|(n, expr)| build::aliased_item(expr, format!("_e{n}")));
        middle.projection.extend(named);

        let mut conditions = self.row_conditions(calls)?;
        for condition in
            self.window.iter().flat_map(WindowClause::conditions).cloned().chain(parts.select.qualify.take())
        {
            conditions.push(self.rewrite(condition)?);
        }
        middle.qualify = build::all_of(conditions);
        Ok((middle, hidden))
    }

    /// Rewrites a select list expression to read from the generated subquery that wraps FROM. Aggregates and functions
    /// such as DIFF become SQL window functions.
    fn rewrite(&self, mut expr: Expr) -> Result<Expr> {
        match &self.window {
            Some(window) => window.replace_pseudo_columns(&mut expr),
            None => replace_range_columns(&mut expr, &self.bounds, &build::column(TIME_COLUMN)),
        }
        replace_exprs(&mut expr, &|candidate| {
            let lowered = match candidate {
                _ if as_row_function(candidate).is_some() => self.lower_call(candidate),
                Expr::Function(call) if is_aggregate(candidate) => self.lower_aggregate(call),
                _ => return self.inner_column(candidate).or_else(|| self.lower_window_edge(candidate)),
            };
            lowered.map_err(|error| self.failure.replace(Some(error))).ok()
        });
        self.failure.take().map_or(Ok(expr), Err)
    }

    /// If `candidate` is a column of FROM, returns its alias (`_c0`, `_c1`, …) in the generated subquery that wraps
    /// FROM. The column is added to that subquery on first use.
    fn inner_column(&self, candidate: &Expr) -> Option<Expr> {
        if !matches!(candidate, Expr::Identifier(_) | Expr::CompoundIdentifier(_)) {
            return None;
        }
        self.scope.resolve(candidate)?;
        let mut columns = self.columns.borrow_mut();
        let at = columns.iter().position(|known| known == candidate).unwrap_or_else(|| {
            columns.push(candidate.clone());
            columns.len() - 1
        });
        Some(build::column(&format!("_c{at}")))
    }

    /// Rewrites an aggregate call so that it is computed over the window that contains the row.
    fn lower_aggregate(&self, call: &sqlparser::ast::Function) -> Result<Expr> {
        let window = WindowSpec {
            window_name: None,
            partition_by: self.row_set_keys(),
            order_by: Vec::new(),
            window_frame: None,
        };
        let over = Some(WindowType::WindowSpec(window));
        self.rewrite(Expr::Function(sqlparser::ast::Function { over, ..call.clone() }))
    }

    /// Replaces the generated column `_first` with the earliest time in the row's window, and `_last` with the latest.
    /// They stand for `_wstart` and `_wend` in windows such as SESSION. Returns `None` for other expressions.
    fn lower_window_edge(&self, candidate: &Expr) -> Option<Expr> {
        let (_, end) = [(FIRST_TIME, "min"), (LAST_TIME, "max")]
            .into_iter()
            .find(|(name, _)| *candidate == build::column(name))?;
        Some(build::over(end, vec![build::column(TIME_COLUMN)], self.row_set_keys(), Vec::new()))
    }

    /// Returns the expression that replaces a row function call.
    fn lower_call(&self, call: &Expr) -> Result<Expr> {
        let Some((kind, name, args)) = as_row_function(call) else {
            return Err(Error::internal("expression is not a row function call"));
        };
        if let Some((_, inner, _)) =
            args.iter().flat_map(|arg| find_row_functions(arg)).next().as_ref().and_then(as_row_function)
        {
            return Err(at_expr(
                error!(GroupingError, "{inner} cannot be nested inside {name} without a subquery"),
                call,
            ));
        }
        let mut args = args.into_iter().map(|arg| self.rewrite(arg.clone())).collect::<Result<Vec<_>>>()?;
        let by_time = |name: &str, args| build::over(name, args, self.row_set_keys(), self.order());
        match kind {
            FunctionKind::Interpolation => Err(at_expr(
                error!(SyntaxError, "interp requires a RANGE clause")
                    .with_hint("add RANGE(from, to) EVERY(1s) FILL(LINEAR)"),
                call,
            )),
            FunctionKind::Selection => Ok(args.swap_remove(0)),
            _ if matches!(name.as_str(), "lag" | "lead") => Ok(by_time(&name, args)),
            _ => {
                let mut arguments = streaming_arguments(&name, args, self.counts_millis)?;
                arguments.extend(self.second_key.as_ref().map(|_| build::text("ties")));
                Ok(by_time(&format!("__{name}"), arguments))
            }
        }
    }

    /// Returns the filters that keep only the result rows of `calls`, such as the three largest for `top(v, 3)`.
    fn row_conditions(&self, calls: &[Expr]) -> Result<Vec<Expr>> {
        if let Some(call) =
            calls.iter().find(|call| matches!(as_row_function(call), Some((FunctionKind::Selection, ..))))
        {
            if let Some(other) = calls.iter().find(|other| *other != call) {
                let error = error!(
                    FeatureNotSupported,
                    "a SELECT can have only one call of TOP, BOTTOM, TAIL, SAMPLE or UNIQUE"
                );
                return Err(at_expr(error.with_hint("use a separate subquery for each call"), other));
            }
            return self.selection_conditions(call);
        }
        // A row is dropped only if every call is NULL in it and drops its NULL rows.
        let conditions = calls.iter().map(|call| self.output_condition(call)).collect::<Result<Vec<_>>>()?;
        Ok(Vec::from_iter(conditions.into_iter().collect::<Option<_>>().and_then(build::any_of)))
    }

    /// Returns the filter that drops the input rows for which a call such as DIFF or MAVG has no result, or `None` if
    /// every input row has one.
    fn output_condition(&self, call: &Expr) -> Result<Option<Expr>> {
        if drops_nulls(call) {
            return self.lower_call(call).map(build::not_null).map(Some);
        }
        let number = build::over("row_number", Vec::new(), self.row_set_keys(), self.order());
        Ok((self.skips_first && is_call_of(call, &["diff"]))
            .then(|| build::binary(number, BinaryOperator::Gt, build::number(1))))
    }

    /// Returns the conditions that select the rows of TOP, BOTTOM, TAIL, SAMPLE or UNIQUE. Among equal values, the
    /// earlier row wins.
    fn selection_conditions(&self, call: &Expr) -> Result<Vec<Expr>> {
        let Some((_, name, args)) = as_row_function(call) else {
            return Err(Error::internal("expression is not a row function call"));
        };
        let count_max = if name == "sample" { 1000 } else { 100 };
        let count = args
            .get(1)
            .map_or(Ok(1), |count| integer_in_range(count, 1..=count_max, &format!("the second argument of {name}")))?;
        let skipped =
            args.get(2).map_or(Ok(0), |skipped| integer_in_range(skipped, 0..=100, "the third argument of tail"))?;
        let value = self.rewrite(args[0].clone())?;

        // Number the rows of each set from the best to the worst, and keep the first ones. For UNIQUE, each value is a
        // set of its own.
        let mut set_keys = self.row_set_keys();
        let best = match name.as_str() {
            "top" | "bottom" => Some(value.clone()),
            "sample" => Some(build::case(build::not_null(value.clone()), build::column(RANDOM_COLUMN), build::null())),
            _ => None,
        };
        set_keys.extend((name == "unique").then(|| value.clone()));
        let mut conditions = Vec::from_iter(best.as_ref().map(|_| build::not_null(value)));
        let mut order = Vec::from_iter(best.map(|best| build::ordered(best, name == "bottom")));
        order.extend(self.key_columns().map(|column| build::ordered(column, name != "tail")));
        order[0].options.nulls_first = Some(false);
        let rank = build::over("row_number", Vec::new(), set_keys, order);

        conditions
            .extend((skipped > 0).then(|| build::binary(rank.clone(), BinaryOperator::Gt, build::number(skipped))));
        conditions.push(build::binary(rank, BinaryOperator::LtEq, build::number(skipped + count)));
        Ok(conditions)
    }
}

/// Validates the arguments of a function such as DIFF or MAVG. Returns the arguments for the internal window function
/// that implements it: the time, the value and any options.
fn streaming_arguments(name: &str, args: Vec<Expr>, counts_millis: bool) -> Result<Vec<Expr>> {
    let or_zero = |at: usize| args.get(at).cloned().unwrap_or_else(|| build::number(0));
    let checked = |at: usize, range| {
        let place = if at == 1 { "second" } else { "third" };
        integer_in_range(&or_zero(at), range, &format!("the {place} argument of {name}")).map(build::number)
    };
    let time = build::column(TIME_COLUMN);
    let value = args[0].clone();
    Ok(match name {
        "diff" => vec![time, value, checked(1, 0..=3)?],
        "mavg" => vec![time, value, checked(1, 1..=1000)?],
        "derivative" => vec![time, value, or_zero(1), checked(2, 0..=1)?],
        "statecount" | "stateduration" => {
            let unit_nanos =
                args.get(3).cloned().unwrap_or_else(|| build::number(if counts_millis { 1_000_000 } else { 0 }));
            vec![time, build::binary(value, parse_operator(&args[1])?, or_zero(2)), unit_nanos]
        }
        _ => vec![time, value],
    })
}

fn parse_operator(name: &Expr) -> Result<BinaryOperator> {
    Ok(match build::as_string_literal(name).unwrap_or_default().to_ascii_uppercase().as_str() {
        "LT" => BinaryOperator::Lt,
        "LE" => BinaryOperator::LtEq,
        "GT" => BinaryOperator::Gt,
        "GE" => BinaryOperator::GtEq,
        "EQ" => BinaryOperator::Eq,
        "NE" => BinaryOperator::NotEq,
        _ => {
            return Err(at_expr(
                error!(InvalidParameterValue, "comparison operator must be 'LT', 'LE', 'GT', 'GE', 'EQ' or 'NE'"),
                name,
            ));
        }
    })
}

/// Returns whether a call omits the rows in which its result is NULL.
fn drops_nulls(call: &Expr) -> bool {
    as_row_function(call).is_some_and(|(_, name, args)| match name.as_str() {
        "diff" => args.get(1).is_some_and(|option| integer_in_range(option, 2..=3, &name).is_ok()),
        name => matches!(name, "derivative" | "csum" | "mavg"),
    })
}

/// Returns the condition that keeps the row with the smallest second key in each group, if the calls need that.
fn keep_smallest_keys(calls: &[Expr], group: Vec<Expr>, second_key: &Expr) -> Result<Option<Expr>> {
    let (differences, others): (Vec<_>, Vec<_>) =
        calls.iter().partition(|call| is_call_of(call, &["diff", "derivative"]));
    if differences.is_empty() {
        return Ok(None);
    }
    if let Some(other) = others.first() {
        let error = error!(FeatureNotSupported, "with a composite key, diff and derivative need a query of their own");
        return Err(at_expr(
            error.with_detail("They read one row for each timestamp, and this function reads all."),
            other,
        ));
    }
    let rank = build::over("row_number", Vec::new(), group, vec![build::ordered(second_key.clone(), true)]);
    Ok(Some(build::binary(rank, BinaryOperator::Eq, build::number(1))))
}
