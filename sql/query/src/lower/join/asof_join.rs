//! Lowers ASOF and WINDOW joins in all their syntax variants, by determining which times are compared and how.
//!
//! The result is an outer join on equal keys, with a [`ASOF_MARKER`] marker call in its condition.
//!
//! Start reading at [`Lowering::lower_asof_join`].

use model::{Result, error, fail};
use sqlparser::ast::{BinaryOperator, Expr, GroupByExpr, JoinOperator};

use crate::lower::expressions::{at_expr, function_name, require_time_column};
use crate::lower::group::{Aggregation, contains_aggregate};
use crate::lower::scope::{ColumnRole, LeftSide, Scope};
use crate::lower::select::{Clauses, SelectColumn};
use crate::lower::window::{apply_default_order, columns_in};
use crate::lower::{Env, Lowering, has_group_by};
use sql_functions::asof_marker::ASOF_MARKER;
use syntax::build;
use syntax::parser::markers::{Duration, JoinSyntax, TimeJoinClause, Unit, WindowClauses};

/// The largest value allowed for JLIMIT, the clause that limits how many rows an ASOF or WINDOW join matches to one
/// row.
const JLIMIT_MAX: u64 = 1024;

/// The information about an ASOF or WINDOW join that is needed to lower the rest of the SELECT.
#[derive(Clone, Debug)]
pub(crate) struct AsofJoinInfo {
    /// The index, among the tables in FROM, of the first table on the side whose rows look for matches: the right side
    /// in a RIGHT join, and otherwise the left.
    preserved: usize,
    /// For a WINDOW join, the join keys of the side whose rows look for matches (the left in a LEFT join). Aggregates
    /// are grouped by them. `None` for an ASOF join.
    window_keys: Option<Vec<Expr>>,
    /// A condition to add to WHERE that drops the rows without a match, since the join always runs as an outer join.
    /// `None` if those rows are kept.
    matched: Option<Expr>,
}

/// A comparison between the two sides of a join, such as `a.ts >= b.ts`. The first operand belongs to the side whose
/// rows look for matches (the left in a LEFT join).
type SideComparison = (Expr, BinaryOperator, Expr);

impl Lowering<'_> {
    /// Builds the ON condition for an ASOF or WINDOW join. It consists of the ordinary conditions and a call of
    /// [`ASOF_MARKER`], which tells the planner how to match times. Errors point to `at` in the SQL text.
    pub(crate) fn lower_asof_join(
        &mut self,
        mut join: TimeJoinClause,
        at: &Expr,
        kind: &JoinOperator,
        scope: &mut Scope,
        left: LeftSide,
        env: &Env,
    ) -> Result<Expr> {
        // The outer side, whose rows are preserved, comes first.
        let mut sides = [left.items.0..left.items.1, left.items.1..scope.items.len()];
        if matches!(kind, JoinOperator::Right(_)) {
            sides.reverse();
        }
        let preserved = sides[0].start;
        let sides = sides.map(|items| scope.subscope(items));

        // Collect the conditions. USING columns are compared for equality, and a named time column with `>=`.
        let mut conditions = Vec::new();
        if let Some(mut condition) = join.condition.take() {
            self.lower_expr(&mut condition, scope, env)?;
            conditions.extend(build::conjuncts(&condition).into_iter().cloned());
        }
        for (n, name) in join.using_columns.iter().chain(&join.time).enumerate() {
            let (left, right, _) = scope.merge_column(&build::fold_ident(name), left, n, kind)?;
            let (outer, inner) = if reads_only_side(&left, &sides[0]) { (left, right) } else { (right, left) };
            let op = if n < join.using_columns.len() { BinaryOperator::Eq } else { BinaryOperator::GtEq };
            conditions.push(build::binary(outer, op, inner));
        }

        // Take out the comparison of the times. If there is none, the time columns of the two sides are compared.
        let is_window_join = join.syntax == JoinSyntax::Window;
        let comparison_index = find_time_comparison(&conditions, &sides).filter(|_| !is_window_join);
        let (outer, op, inner) = match comparison_index.and_then(|at| orient_comparison(&conditions.remove(at), &sides))
        {
            Some(times) => times,
            None => (side_time_column(&sides[0], at)?, BinaryOperator::GtEq, side_time_column(&sides[1], at)?),
        };

        // Record what `finish_asof_joins` must add to the other clauses.
        let keys =
            conditions.iter().filter_map(|condition| orient_comparison(condition, &sides)).map(|(outer, ..)| outer);
        let matched = (join.syntax == JoinSyntax::Bare && comparison_index.is_some() && op != BinaryOperator::Eq)
            .then(|| build::not_null(inner.clone()));
        let has_no_rows = self.context.tdengine_results && join.limit == Some(0);
        let matched = if has_no_rows { Some(build::boolean(false)) } else { matched };
        scope.asof_joins.push(AsofJoinInfo { preserved, window_keys: is_window_join.then(|| keys.collect()), matched });

        let second_key = scope.second_key(&inner);
        let counts_millis = self.context.counts_millis_of_finer_times();
        let marker =
            build_marker(&join, (outer, op, inner), second_key, counts_millis).map_err(|error| at_expr(error, at))?;
        Ok(conditions.into_iter().fold(marker, |chain, condition| build::binary(chain, BinaryOperator::And, condition)))
    }
}

fn build_marker(
    join: &TimeJoinClause,
    (outer, op, inner): SideComparison,
    second_key: Option<Expr>,
    counts_millis: bool,
) -> Result<Expr> {
    if join.limit > Some(JLIMIT_MAX) {
        fail!(InvalidParameterValue, "JLIMIT must be an integer from 0 to {JLIMIT_MAX}");
    }
    let asof = join.syntax != JoinSyntax::Window;
    let (from, to) = join.within.unzip();
    // A unit after a space applies only if the join's times are timestamps, which is not known yet.
    let format_end =
        |end: Duration| if counts_millis && end.unit == Unit::Tick { format!("{end} a") } else { end.to_string() };
    let [mut from, mut to] = [from, to].map(|end| end.map_or_else(build::null, |end| build::text(&format_end(end))));
    match op {
        _ if !asof => {}
        BinaryOperator::Eq => [from, to] = ["0"; 2].map(build::text),
        BinaryOperator::Gt => to = build::text("-1"),
        BinaryOperator::GtEq => to = build::text("0"),
        BinaryOperator::Lt => from = build::text("1"),
        _ => from = build::text("0"),
    }
    let limit = join.limit.or(asof.then_some(1)).map_or_else(build::null, |limit| build::number(limit.cast_signed()));
    let newest = asof && matches!(op, BinaryOperator::Gt | BinaryOperator::GtEq);
    Ok(build::call(
        ASOF_MARKER,
        [outer, inner, from, to, limit, build::boolean(newest)].into_iter().chain(second_key).collect(),
    ))
}

fn reads_only_side(expr: &Expr, side: &Scope) -> bool {
    let columns = columns_in(expr);
    !columns.is_empty() && columns.iter().all(|column| side.resolve(column).is_some())
}

fn orient_comparison(condition: &Expr, [kept, other]: &[Scope; 2]) -> Option<SideComparison> {
    let Expr::BinaryOp { left, op, right } = condition else { return None };
    let both = [(left, op.clone(), right), (right, crate::lower::window::range::swap_operator(op)?, left)];
    let (outer, op, inner) =
        both.into_iter().find(|(outer, _, inner)| reads_only_side(outer, kept) && reads_only_side(inner, other))?;
    Some((*outer.clone(), op, *inner.clone()))
}

/// Returns the index of the condition that compares the times of an ASOF join's two sides.
///
/// The first inequality between the sides is chosen, such as `a.ts >= b.ts`. Without one, it is the first equality in
/// which each operand is a timestamp key column or a `timetruncate` call.
fn find_time_comparison(conditions: &[Expr], sides: &[Scope; 2]) -> Option<usize> {
    let is_time = |expr: &Expr, side: &Scope| match expr {
        Expr::Function(call) => function_name(call).as_deref() == Some("timetruncate"),
        column => side.resolve(column).is_some_and(|(_, column)| column.role == ColumnRole::Key),
    };
    let comparisons = || conditions.iter().map(|condition| orient_comparison(condition, sides));
    let unequal = comparisons().position(|comparison| comparison.is_some_and(|(_, op, _)| op != BinaryOperator::Eq));
    unequal.or_else(|| {
        comparisons().position(|comparison| {
            comparison.is_some_and(|(outer, _, inner)| is_time(&outer, &sides[0]) && is_time(&inner, &sides[1]))
        })
    })
}

/// Returns the time column of one side, qualified so that it is unambiguous in the join.
fn side_time_column(side: &Scope, at: &Expr) -> Result<Expr> {
    let time = require_time_column(side, at)?;
    Ok(side.resolve(&time).map_or(time, |(item, column)| build::qualified(&item.qualifier, &column.name)))
}

/// Returns the time column by which an aggregate such as `first(value)` orders the matched rows of a WINDOW join:
/// `b.ts` for `first(b.v)` over `a LEFT WINDOW JOIN b`. Returns `None` unless `value` reads that side of such a join.
pub(crate) fn window_side_time(value: &Expr, scope: &Scope) -> Option<Expr> {
    let join = scope.asof_joins.iter().find(|join| join.window_keys.is_some() && scope.items.len() == 2)?;
    let other = scope.subscope(1 - join.preserved..2 - join.preserved);
    columns_in(value)
        .iter()
        .any(|column| other.resolve(column).is_some())
        .then(|| side_time_column(&other, value).ok())?
}

/// Adds the WHERE, GROUP BY and ORDER BY clauses that a SELECT's ASOF and WINDOW joins imply. An inner ASOF join drops
/// unmatched rows. Aggregates over `a LEFT WINDOW JOIN b` are computed once for each row of `a`, in time order.
/// Functions such as CSUM start afresh for each of those rows.
pub(crate) fn finish_asof_joins(
    list: &[SelectColumn],
    parts: &mut Clauses<'_>,
    windowing: &mut WindowClauses,
    scope: &Scope,
) -> Result<()> {
    for AsofJoinInfo { preserved, window_keys, matched } in &scope.asof_joins {
        let item = &scope.items[*preserved];
        let unsupported = |what: &str| {
            Err(error!(FeatureNotSupported, "{what} is not supported").with_hint("move the join into a subquery"))
        };
        // An inner join is planned as an outer join, whose unmatched rows WHERE removes.
        match matched {
            Some(_) if item.nullable => return unsupported("an inner ASOF JOIN inside an outer join"),
            Some(matched) => build::add_condition(&mut parts.select.selection, matched.clone()),
            None => {}
        }

        // The rest applies only to a WINDOW join with aggregates or row functions, and without a grouping of its own.
        let mut exprs: Vec<Expr> = parts.order_exprs().into_iter().map(|expr| expr.clone()).collect();
        exprs.extend(list.iter().map(|listed| &listed.expr).chain(&parts.select.having).cloned());
        let is_grouped = has_group_by(parts.select) || windowing.has_window() || !windowing.partition.is_empty();
        let returns_rows = exprs.iter().any(crate::lower::row_functions::has_row_function);
        let Some(keys) =
            window_keys.as_ref().filter(|_| !is_grouped && (returns_rows || exprs.iter().any(contains_aggregate)))
        else {
            continue;
        };
        let Some(source) = item.relation.as_ref().filter(|_| scope.items.len() == 2) else {
            return unsupported(
                "an aggregate without GROUP BY over a WINDOW JOIN that does not join exactly two tables",
            );
        };

        // A row of the outer table is identified by its key, and in a super table also by its table name.
        let is_single_table = source.child || source.kind == model::schema::RelationKind::Normal;
        let identity = item.columns.iter().filter(|column| {
            matches!(column.role, ColumnRole::Key | ColumnRole::SecondKey)
                || column.role == ColumnRole::Hidden && !is_single_table
        });
        let identity: Vec<Expr> = identity.map(|column| scope.reference(item, &column.name)).collect();
        parts.has_global_limit = true;
        if returns_rows {
            windowing.partition = identity;
            continue;
        }
        apply_default_order(parts, &[], &identity);

        // Group by that identity, and by the other columns of the outer table that the query reads.
        let mut aggregation = Aggregation::new(scope, keys.clone(), &[])?;
        let is_from_item =
            |column: &Expr| scope.resolve(column).is_some_and(|(owner, _)| owner.qualifier == item.qualifier);
        let outer_columns: Vec<Expr> =
            exprs.iter().flat_map(|expr| aggregation.ungrouped_columns(expr)).filter(is_from_item).collect();
        for column in identity.into_iter().chain(outer_columns) {
            if aggregation.group_position(&column).is_none() {
                aggregation.groups.push(column);
            }
        }
        parts.select.group_by = GroupByExpr::Expressions(aggregation.groups, Vec::new());
    }
    Ok(())
}
