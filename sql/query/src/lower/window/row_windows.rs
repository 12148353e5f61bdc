//! Lowers the row-based windows: SESSION, STATE_WINDOW, EVENT_WINDOW and COUNT_WINDOW. A streaming window function
//! assigns a window number to each row, and the query then groups by that number.
//!
//! FROM becomes a derived table with the same name and columns, plus the window number ([`number`]). The SELECT above
//! it returns one row per window, as in [`crate::lower::window`]. HAVING is evaluated last, because EXTEND also uses
//! the windows that HAVING rejects.
//!
//! Start reading at [`Lowering::lower_row_windows`].

use model::schema::RelationKind;
use model::{Result, error, fail};
use sqlparser::ast::{BinaryOperator, Expr, Query};

use super::{
    AggregateColumns, PartitionRange, WINDOW_START, apply_default_order, apply_partition_limits, grouped_select,
    is_output, partition_columns, passthrough_select, replace_exprs,
};
use crate::lower::calls::integer_in_range;
use crate::lower::expressions::at_expr;
use crate::lower::group::{Aggregation, is_aggregate, resolve_group_key};
use crate::lower::scope::Scope;
use crate::lower::select::{Clauses, SelectColumn, finish_select_list};
use crate::lower::{Lowering, QueryColumn, SUFFIX_MARKER};
use sql_functions::grid::COUNT_WINDOWS_PER_ROW_MAX;
use syntax::build;
use syntax::parser::markers::{RowWindowClause, WindowClauses};

/// The name of the generated column that holds the time of a window's first row.
pub(crate) const FIRST_TIME: &str = "_first";
/// The name of the generated column that holds the time of a window's last row.
pub(crate) const LAST_TIME: &str = "_last";

/// Describes how to form the windows of SESSION, STATE_WINDOW, EVENT_WINDOW or COUNT_WINDOW: the expression to group
/// the rows by, and the conditions for keeping a window.
pub(crate) struct WindowNumbering {
    /// The expression that yields the number of the window to which a row belongs.
    pub(crate) number: Expr,
    /// Conditions, evaluated like HAVING, that a window must satisfy to be returned, such as the minimum length from
    /// TRUE_FOR.
    pub(crate) conditions: Vec<Expr>,
}

/// Moves FROM and WHERE of `parts` into a subquery that assigns a window number to each row.
pub(crate) fn assign_window_numbers(
    clause: &RowWindowClause,
    windowing: &WindowClauses,
    parts: &mut Clauses<'_>,
    scope: &Scope,
    key: &Expr,
) -> Result<WindowNumbering> {
    let [item] = scope.items.as_slice() else {
        fail!(FeatureNotSupported, "SESSION, STATE_WINDOW, EVENT_WINDOW and COUNT_WINDOW require a FROM clause");
    };

    // WHERE moves into the subquery. In its place, the SELECT drops the rows that belong to no window.
    let name = format!("{SUFFIX_MARKER}window");
    let mut numbers = WindowNumbering {
        number: build::column(&name),
        conditions: Vec::from_iter(true_for_condition(windowing, key)),
    };
    let mut rows = build::empty_select();
    rows.from = std::mem::take(&mut parts.select.from);
    rows.selection = parts.select.selection.replace(build::not_null(numbers.number.clone()));
    if item.relation.as_ref().is_none_or(|source| source.kind == RelationKind::Plain) {
        build::add_condition(&mut rows.selection, build::not_null(key.clone()));
    }

    let (function, arguments) = match clause {
        RowWindowClause::Session(_, gap) if gap.count < 0 => {
            fail!(InvalidParameterValue, "gap of SESSION must not be negative")
        }
        RowWindowClause::Session(_, gap) => ("__session", vec![shift_time(key.clone(), &gap.to_string())]),
        RowWindowClause::Event(start, end) => {
            numbers.conditions.push(build::call("bool_or", vec![*end.clone()]));
            (
                "__event_window",
                [start, end].map(|condition| Expr::IsTrue(Box::new(Expr::Nested(condition.clone())))).into(),
            )
        }
        RowWindowClause::State(states) => {
            numbers.conditions.extend(zeroth_state_condition(states, &windowing.zeroth)?);
            let extend @ 0..=2 = windowing.extend.unwrap_or(0) else {
                fail!(InvalidParameterValue, "EXTEND must be 0, 1 or 2")
            };
            ("__state_window", [&[build::number(extend.cast_signed())], &states[..]].concat())
        }
        RowWindowClause::Count(arguments) => {
            ("__count_window", vec![lower_count_window(arguments, &mut numbers.number, &mut rows.selection)?])
        }
    };

    // Order rows with equal timestamps by table name, so that the result does not depend on the vgroups.
    let has_several_tables =
        item.relation.as_ref().is_some_and(|source| source.kind == RelationKind::Super && !source.child);
    let order = scope.key_columns(key).into_iter().chain(has_several_tables.then(|| build::column("tbname")));
    let order = order.map(|by| build::ordered(by, true)).collect();
    let window_number =
        build::over(function, [vec![key.clone()], arguments].concat(), windowing.partition.clone(), order);

    rows.projection =
        item.columns.iter().map(|column| build::aliased_item(build::column(&column.name), &column.name)).collect();
    rows.projection.push(build::aliased_item(window_number, name));
    parts.select.from = build::from(build::derived(build::query(rows), &item.qualifier));
    Ok(numbers)
}

/// Validates `COUNT_WINDOW(size [, step] [, columns …])`. Returns how many consecutive rows are to share one value of
/// the counter `number`.
///
/// If the windows do not overlap, returns `size`, so that `number` counts windows. Otherwise returns 1, so that it
/// counts rows. `number` is then wrapped in a call that yields every window containing the row.
fn lower_count_window(arguments: &[Expr], number: &mut Expr, selection: &mut Option<Expr>) -> Result<Expr> {
    let size = integer_in_range(&arguments[0], 1..=i32::MAX.into(), "the size of COUNT_WINDOW")?;
    let (step, columns) = match &arguments[1..] {
        [step @ (Expr::Value(_) | Expr::UnaryOp { .. }), columns @ ..] => {
            (integer_in_range(step, 1..=size, "the step of COUNT_WINDOW")?, columns)
        }
        columns => (size, columns),
    };
    if size > step * COUNT_WINDOWS_PER_ROW_MAX as i64 {
        fail!(
            ConfigurationLimitExceeded,
            "step of COUNT_WINDOW is too small: a row would be in more than {COUNT_WINDOWS_PER_ROW_MAX} windows"
        );
    }
    if let Some(counts) = build::any_of(columns.iter().cloned().map(build::not_null).collect()) {
        build::add_condition(selection, counts);
    }
    if step == size {
        return Ok(build::number(size));
    }
    let windows = build::call("__count_windows", vec![build::take(number), build::number(size), build::number(step)]);
    *number = build::call("unnest", vec![windows]);
    Ok(build::number(1))
}

fn zeroth_state_condition(states: &[Expr], zeroth: &[Expr]) -> Result<Option<Expr>> {
    if let Some(first) = zeroth.first().filter(|_| zeroth.len() != states.len()) {
        return Err(at_expr(
            error!(InvalidParameterValue, "ZEROTH_STATE requires one value for each state expression"),
            first,
        ));
    }
    let equal =
        states.iter().zip(zeroth).map(|(state, zero)| build::binary(state.clone(), BinaryOperator::Eq, zero.clone()));
    Ok(build::all_of(equal.collect()).map(|is_match| Expr::IsNotTrue(Box::new(build::call("bool_or", vec![is_match])))))
}

fn true_for_condition(windowing: &WindowClauses, key: &Expr) -> Option<Expr> {
    let least = windowing.true_for?;
    let [start, end] = ["_wstart", "_wend"].map(|name| Expr::Identifier(name.into()));
    let length = least.length.map(|length| (end, shift_time(start, &length.to_string())));
    let rows = least
        .rows
        .map(|rows| (build::call("count", vec![key.clone()]), build::number(rows.try_into().unwrap_or(i64::MAX))));
    let both = length.into_iter().chain(rows).map(|(has, needs)| build::binary(has, BinaryOperator::GtEq, needs));
    if least.either { build::any_of(both.collect()) } else { build::all_of(both.collect()) }
}

fn shift_time(time: Expr, length: &str) -> Expr {
    build::call("__shifted", vec![time, build::text(length)])
}

/// Returns the state expressions of STATE_WINDOW, or an empty slice for other windows.
pub(crate) fn state_exprs(windowing: &WindowClauses) -> &[Expr] {
    if let Some(RowWindowClause::State(states)) = &windowing.row_window { states } else { &[] }
}

/// Lets a query with `STATE_WINDOW(s)` select `s` although it is not a grouping key. Each use of `s` outside an
/// aggregate becomes an aggregate that returns its first non-NULL value in the window.
fn aggregate_states(expr: &mut Expr, states: &[Expr], key: &Expr, aggregation: &Aggregation<'_>) {
    replace_exprs(expr, &|candidate| {
        if is_aggregate(candidate) {
            return Some(candidate.clone());
        }
        let state = states.iter().find(|state| aggregation.is_same_column(state, candidate))?;
        let mut first = build::function("__at_first", vec![state.clone(), key.clone(), key.clone()]);
        first.filter = build::all_of(states.iter().cloned().map(build::not_null).collect()).map(Box::new);
        Some(Expr::Function(first))
    });
}

impl Lowering<'_> {
    /// Rewrites a SELECT that aggregates over SESSION, STATE_WINDOW, EVENT_WINDOW or COUNT_WINDOW. The grouping moves
    /// into a subquery, and the clauses in `parts` are changed to read from it.
    pub(crate) fn lower_row_windows(
        &mut self,
        mut list: Vec<SelectColumn>,
        mut parts: Clauses<'_>,
        windowing: &WindowClauses,
        scope: &Scope,
    ) -> Result<Vec<QueryColumn>> {
        let window = self.resolve_window(windowing, &mut parts, scope)?;
        let mut having = build::all_of(window.conditions().iter().cloned().chain(parts.select.having.take()).collect());
        if let Some(having) = &mut having {
            replace_exprs(having, &|name| {
                matches!(name, Expr::Identifier(_)).then(|| resolve_group_key(name, &list, scope))
            });
        }

        // Collect the aggregates, and make the select list, ORDER BY and HAVING read the subquery's columns.
        let mut aggregation = Aggregation::new(scope, windowing.partition.clone(), &list)?;
        let mut columns = AggregateColumns::default();
        let names: Vec<String> = list.iter().map(|listed| listed.name.clone()).collect();
        let order = parts.order_exprs().into_iter().filter(|expr| !is_output(expr, &names));
        for expr in list.iter_mut().map(|listed| &mut listed.expr).chain(order).chain(&mut having) {
            aggregate_states(expr, state_exprs(windowing), &window.key, &aggregation);
            *expr = window.rewrite_for_outer(build::take(expr), &mut aggregation, &mut columns)?;
        }

        // The subquery returns one row for each window, with the times of its first and last row.
        let group_count = aggregation.groups.len();
        let output_count = columns.0.len();
        let ends = [("min", FIRST_TIME), ("max", LAST_TIME)]
            .map(|(end, name)| (build::call(end, vec![window.key.clone()]), name.to_owned()));
        let mut windows = grouped_select(
            &mut parts,
            window.start(),
            &aggregation.groups,
            columns.into_named().chain(ends).collect(),
            None,
        );
        if let Some(extend @ 1..) = windowing.extend {
            windows = self.extend_windows(windows, extend == 1, group_count, output_count);
        }

        parts.select.from = build::from(build::derived(windows, &self.unique_name("window")));
        parts.select.selection = having;
        let partition = partition_columns(group_count);
        let order = [FIRST_TIME, WINDOW_START].map(build::column);
        apply_default_order(&mut parts, &partition, &order);
        apply_partition_limits(&mut parts, &list, &partition, &PartitionRange::from_windowing(windowing), &order);
        Ok(finish_select_list(list, parts.select))
    }

    /// Applies EXTEND. Each window is extended up to the start of the next one if `forward` is set, and otherwise back
    /// to the end of the previous one.
    fn extend_windows(&mut self, windows: Query, forward: bool, groups: usize, outputs: usize) -> Query {
        let (moved, stays, look, tick) =
            if forward { (LAST_TIME, FIRST_TIME, "lead", "-1") } else { (FIRST_TIME, LAST_TIME, "lag", "1") };
        let order = vec![build::ordered(build::column(WINDOW_START), true)];
        let neighbour =
            shift_time(build::over(look, vec![build::column(stays)], partition_columns(groups), order), tick);
        let mut select = passthrough_select(groups);
        let same = (0..outputs).map(|n| format!("_e{n}")).chain([stays.to_owned()]);
        select.projection.extend(same.map(|name| build::aliased_item(build::column(&name), name)));
        select
            .projection
            .push(build::aliased_item(build::call("coalesce", vec![neighbour, build::column(moved)]), moved));
        select.from = build::from(build::derived(windows, &self.unique_name("windows")));
        build::query(select)
    }
}
