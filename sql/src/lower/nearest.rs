//! Lowers ASOF and WINDOW joins in all their syntax variants, by determining which times are compared and how.
//!
//! The result is an outer join on equal keys, with a [`NEAREST`] marker call in its condition.
//!
//! Start reading at [`Lowering::nearest`].

use model::{Result, error, fail};
use sqlparser::ast::{BinaryOperator, Expr, GroupByExpr, JoinOperator};

use super::group::{Aggregation, contains_aggregate};
use super::scope::{Class, Left, Scope};
use super::select::{Listed, Parts};
use super::walk::{key, name_of, placed};
use super::window::{columns_in, default_order};
use super::{Env, Lowering, has_group_by};
use crate::functions::nearest::NEAREST;
use syntax::build;
use syntax::parser::markers::{Nearest, Spelling, Windowing};

/// The maximum number of matches per row that JLIMIT allows.
const LIMIT_MAX: u64 = 1024;

/// The information about an ASOF or WINDOW join that is needed to lower the rest of the SELECT.
#[derive(Clone, Debug)]
pub(super) struct Joined {
    /// The index of the first table of the preserved side.
    kept: usize,
    /// The join keys of the preserved side, if this is a WINDOW join.
    window: Option<Vec<Expr>>,
    /// The condition that only matched rows satisfy, if unmatched rows must be dropped.
    matched: Option<Expr>,
}

/// A comparison with the preserved side's operand on the left and the other side's on the right.
type Compared = (Expr, BinaryOperator, Expr);

impl Lowering<'_> {
    /// Lowers an ASOF or WINDOW join. Returns the join condition that replaces the parser's marker `at`.
    pub(super) fn nearest(
        &mut self,
        mut join: Nearest,
        at: &Expr,
        kind: &JoinOperator,
        scope: &mut Scope,
        left: Left,
        env: &Env,
    ) -> Result<Expr> {
        let mut sides = [left.items.0..left.items.1, left.items.1..scope.items.len()];
        if matches!(kind, JoinOperator::Right(_)) {
            sides.reverse();
        }
        let kept = sides[0].start;
        let sides = sides.map(|items| scope.among(items));
        let mut conditions = Vec::new();
        if let Some(mut condition) = join.condition.take() {
            self.walk(&mut condition, scope, env)?;
            conditions.extend(build::conjuncts(&condition).into_iter().cloned());
        }
        for (n, name) in join.shared.iter().chain(&join.time).enumerate() {
            let (left, right, _) = scope.merge(&build::folded(name), left, n, kind)?;
            let (own, theirs) = if is_of(&left, &sides[0]) { (left, right) } else { (right, left) };
            let op = if n < join.shared.len() { BinaryOperator::Eq } else { BinaryOperator::GtEq };
            conditions.push(build::binary(own, op, theirs));
        }
        let window = join.spelling == Spelling::Window;
        let written = comparison(&conditions, &sides).filter(|_| !window);
        let (own, op, theirs) = match written.and_then(|at| compared(&conditions.remove(at), &sides)) {
            Some(times) => times,
            None => (time(&sides[0], at)?, BinaryOperator::GtEq, time(&sides[1], at)?),
        };
        let keys = conditions.iter().filter_map(|condition| compared(condition, &sides)).map(|(own, ..)| own);
        let matched = (join.spelling == Spelling::Bare && written.is_some() && op != BinaryOperator::Eq)
            .then(|| build::not_null(theirs.clone()));
        let has_no_rows = self.context.tdengine_results && join.limit == Some(0);
        let matched = if has_no_rows { Some(build::boolean(false)) } else { matched };
        scope.nearest.push(Joined { kept, window: window.then(|| keys.collect()), matched });
        let marker = marker(&join, (own, op, theirs)).map_err(|error| placed(error, at))?;
        Ok(conditions.into_iter().fold(marker, |all, one| build::binary(all, BinaryOperator::And, one)))
    }
}

fn marker(join: &Nearest, (own, op, theirs): Compared) -> Result<Expr> {
    if join.limit > Some(LIMIT_MAX) {
        fail!(InvalidParameterValue, "JLIMIT must be an integer from 0 to {LIMIT_MAX}");
    }
    let asof = join.spelling != Spelling::Window;
    let (from, to) = join.within.unzip();
    let [mut from, mut to] = [from, to].map(|end| end.map_or_else(build::null, |end| build::text(&end.to_string())));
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
    Ok(build::call(NEAREST, vec![own, theirs, from, to, limit, build::boolean(newest)]))
}

fn is_of(expr: &Expr, side: &Scope) -> bool {
    let columns = columns_in(expr);
    !columns.is_empty() && columns.iter().all(|column| side.resolve(column).is_some())
}

fn compared(condition: &Expr, [kept, other]: &[Scope; 2]) -> Option<Compared> {
    let Expr::BinaryOp { left, op, right } = condition else { return None };
    let both = [(left, op.clone(), right), (right, super::range::swapped(op)?, left)];
    let (own, op, theirs) = both.into_iter().find(|(own, _, theirs)| is_of(own, kept) && is_of(theirs, other))?;
    Some((*own.clone(), op, *theirs.clone()))
}

/// Returns the index of the condition that compares the times. This is an inequality if there is one, and otherwise an
/// equality of the timestamp keys, which may be truncated.
fn comparison(conditions: &[Expr], sides: &[Scope; 2]) -> Option<usize> {
    let is_time = |expr: &Expr, side: &Scope| match expr {
        Expr::Function(call) => name_of(call).as_deref() == Some("timetruncate"),
        column => side.resolve(column).is_some_and(|(_, column)| column.class == Class::Key),
    };
    let all = || conditions.iter().map(|condition| compared(condition, sides));
    let unequal = all().position(|of| of.is_some_and(|(_, op, _)| op != BinaryOperator::Eq));
    unequal.or_else(|| {
        all().position(|of| of.is_some_and(|(own, _, theirs)| is_time(&own, &sides[0]) && is_time(&theirs, &sides[1])))
    })
}

/// Returns the time column of one side, qualified so that it is unambiguous in the join.
fn time(side: &Scope, at: &Expr) -> Result<Expr> {
    let time = key(side, at)?;
    Ok(side.resolve(&time).map_or(time, |(item, column)| build::qualified(&item.qualifier, &column.name)))
}

/// Returns the time column of the non-preserved side of a WINDOW join, if `value` reads that side. FIRST and similar
/// functions order `value` by this column.
pub(super) fn searched_time(value: &Expr, scope: &Scope) -> Option<Expr> {
    let join = scope.nearest.iter().find(|join| join.window.is_some() && scope.items.len() == 2)?;
    let other = scope.among(1 - join.kept..2 - join.kept);
    columns_in(value).iter().any(|column| other.resolve(column).is_some()).then(|| time(&other, value).ok())?
}

/// Finishes the ASOF and WINDOW joins of a SELECT. Drops unmatched rows if the join syntax requires it. For a WINDOW
/// join with aggregates, forms one group per preserved row, in time order.
pub(super) fn complete(list: &[Listed], parts: &mut Parts<'_>, windowing: &Windowing, scope: &Scope) -> Result<()> {
    for Joined { kept, window, matched } in &scope.nearest {
        let item = &scope.items[*kept];
        let in_subquery = |what: &str| {
            Err(error!(FeatureNotSupported, "{what} is not supported").with_hint("move the join into a subquery"))
        };
        match matched {
            Some(_) if item.optional => return in_subquery("an inner ASOF JOIN inside an outer join"),
            Some(matched) => build::restrict(&mut parts.select.selection, matched.clone()),
            None => {}
        }
        let mut exprs: Vec<Expr> = parts.order_exprs().into_iter().map(|expr| expr.clone()).collect();
        exprs.extend(list.iter().map(|listed| &listed.expr).chain(&parts.select.having).cloned());
        let grouped = has_group_by(parts.select) || windowing.has_window() || !windowing.partition.is_empty();
        let Some(keys) = window.as_ref().filter(|_| !grouped && exprs.iter().any(contains_aggregate)) else { continue };
        let Some(source) = item.relation.as_ref().filter(|_| scope.items.len() == 2) else {
            return in_subquery(
                "an aggregate without GROUP BY over a WINDOW JOIN that does not join exactly two tables",
            );
        };
        let alone = source.child || source.kind == model::schema::RelationKind::Normal;
        let identity =
            item.columns.iter().filter(|column| column.class == Class::Key || column.class == Class::Hidden && !alone);
        let identity: Vec<Expr> = identity.map(|column| scope.reference(item, &column.name)).collect();
        default_order(parts, &[], &identity);
        let mut rows = Aggregation::new(scope, keys.clone(), &[])?;
        let own = |column: &Expr| scope.resolve(column).is_some_and(|(of, _)| of.qualifier == item.qualifier);
        let named: Vec<Expr> = exprs.iter().flat_map(|expr| rows.free_columns(expr)).filter(own).collect();
        for column in identity.into_iter().chain(named) {
            if rows.group(&column).is_none() {
                rows.groups.push(column);
            }
        }
        parts.select.group_by = GroupByExpr::Expressions(rows.groups, Vec::new());
    }
    Ok(())
}
