//! Decorrelates subqueries, by rewriting them as joins.
//!
//! DataFusion can decorrelate a subquery only if it compares one of its own columns with an outer column by `=`. This
//! module handles all other cases. The subquery is computed once for all distinct values of its outer columns, each
//! result row carries the values that it belongs to, and a join matches it with the outer rows.
//!
//! [`predicates`] first expands IN, ANY, ALL and EXISTS where they are not plain filter conditions. [`domain`] rewrites
//! the plan inside a subquery.
//!
//! Start reading at [`rewrite_as_joins`].

mod domain;
mod guarded;
mod outer_joins;
mod predicates;
mod retype;

use std::sync::Arc;

use datafusion::common::alias::AliasGenerator;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, JoinConstraint, NullEquality, Result, ScalarValue};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::logical_plan::{Projection, SubqueryAlias};
use datafusion::logical_expr::utils::{conjunction, merge_schema, split_conjunction, split_conjunction_owned};
use datafusion::logical_expr::{
    BinaryExpr, Distinct, Expr, ExprSchemable as _, Filter, Join, JoinType, LogicalPlan, LogicalPlanBuilder, Operator,
    Subquery, lit, when,
};

use crate::exec::end_rows::SeriesEnd;
use crate::exec::guarded_subquery::defer_errors;
use crate::exec::materialized_cte::materialize_ctes;
use crate::exec::work_table::{reads_outer_work_table, share_work_tables};
use crate::tree::{PlanTree, Tree};
use domain::OuterDomain;
pub(crate) use predicates::expand_predicates;
pub(crate) use retype::{is_lateral, retype_references};
use sql_context::error::{to_datafusion, unsupported_subquery};

/// Rewrites the correlated subqueries of `plan` that DataFusion cannot decorrelate into joins.
///
/// # Errors
///
/// 0A000 if a subquery has an outer reference in a position that no join can handle.
pub(crate) fn rewrite_as_joins(plan: LogicalPlan, names: &AliasGenerator) -> Result<LogicalPlan> {
    let plan = materialize_ctes(plan, |query| Ok(outer_columns(query)?.is_empty()))?;
    if !has_subqueries(&plan)? {
        return share_work_tables(plan);
    }
    let plan = defer_errors(plan, can_fail_alone)?;
    let joined = plan.rewrite_nodes_down(filter_before_lateral)?.data.rewrite_nodes_up(|node| match node {
        LogicalPlan::Join(join) => match decorrelate_lateral(&join, names)? {
            Some(plan) => Ok(Transformed::yes(plan)),
            None => decorrelate_node(LogicalPlan::Join(join), names),
        },
        other => decorrelate_node(other, names),
    })?;
    share_work_tables(joined.data)
}

/// Returns whether a subquery runs once for the whole statement, has no side effects, and can fail.
fn can_fail_alone(query: &LogicalPlan) -> bool {
    let can_fail = query.max_rows().is_none_or(|rows| rows > 1)
        || query.any_node(|node| node.any_expr(super::coerce::is_division_or_cast));
    can_fail
        && outer_columns(query).is_ok_and(|outer| outer.is_empty())
        && !is_volatile(query)
        && !reads_outer_work_table(query)
}

/// Returns whether a plan has any subquery, other than an uncorrelated derived table in FROM.
pub(super) fn has_subqueries(plan: &LogicalPlan) -> Result<bool> {
    plan.exists(|node| Ok(matches!(node, LogicalPlan::Subquery(_)) || node_has_subqueries(node)))
}

/// Returns whether the expressions of one plan node contain a subquery.
pub(super) fn node_has_subqueries(node: &LogicalPlan) -> bool {
    node.any_expr(|expr| as_subquery(expr).is_some())
}

/// Returns the subquery of a scalar subquery, EXISTS, IN, ANY or ALL expression.
pub(super) fn as_subquery(expr: &Expr) -> Option<&Subquery> {
    match expr {
        Expr::ScalarSubquery(of) => Some(of),
        Expr::Exists(of) => Some(&of.subquery),
        Expr::InSubquery(of) => Some(&of.subquery),
        Expr::SetComparison(of) => Some(&of.subquery),
        _ => None,
    }
}

/// Returns the columns of enclosing queries that a plan refers to.
pub(super) fn outer_columns(plan: &LogicalPlan) -> Result<Vec<Column>> {
    let mut found: Vec<Column> = Vec::new();
    let mut add = |column: &Column| {
        if !found.contains(column) {
            found.push(column.clone());
        }
    };
    plan.apply(|node| {
        node.visit_exprs(|expr| {
            expr.apply(|expr| {
                if let Expr::OuterReferenceColumn(_, column) = expr {
                    add(column);
                } else if let Some(query) = as_subquery(expr) {
                    // A column that the subquery's parent does not have belongs to a query further out.
                    let near = merge_schema(&node.inputs());
                    outer_columns(&query.subquery)?.iter().filter(|column| !near.has_column(column)).for_each(&mut add);
                }
                Ok(TreeNodeRecursion::Continue)
            })
        })
    })?;
    Ok(found)
}

/// Returns whether DataFusion decorrelates a subquery correctly. It must read one table and be correlated only by
/// `inner expression = outer expression`.
///
/// If `aggregated` is set, the subquery must aggregate all its rows. Otherwise it must not aggregate.
fn datafusion_can_decorrelate(plan: &LogicalPlan, aggregated: bool) -> bool {
    let outer = |expr: &Expr| {
        expr.exists(|expr| Ok(matches!(expr, Expr::OuterReferenceColumn(..)) || as_subquery(expr).is_some()))
    };
    let outer = |expr: &Expr| outer(expr).unwrap_or(true);
    let equal = |expr: &Expr| match expr {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) => {
            // DataFusion can group only by a plain column here.
            let is_key = |own: &Expr| !aggregated || matches!(own, Expr::Column(_));
            let apart =
                |own: &Expr, other: &Expr| is_key(own) && !outer(own) && outer(other) && other.column_refs().is_empty();
            let own = !left.column_refs().is_empty() || !right.column_refs().is_empty();
            own && (apart(left, right) || apart(right, left))
        }
        _ => false,
    };
    if is_volatile(plan) {
        return false;
    }
    let mut node = plan;
    let mut aggregates = false;
    let mut filtered = false;
    let mut finds_extremes = false;
    loop {
        node = match node {
            LogicalPlan::Projection(of) if !filtered && !of.expr.iter().any(outer) => &of.input,
            // Allow `min` or `max` over a view or CTE, as in a search for the latest time. The alias is required,
            // because DataFusion could otherwise confuse inner and outer columns.
            LogicalPlan::SubqueryAlias(of)
                if filtered
                    && finds_extremes
                    && outer_columns(&of.input).is_ok_and(|columns| columns.is_empty())
                    && is_filtered_scan(&of.input) =>
            {
                return aggregated;
            }
            LogicalPlan::Aggregate(of) if !filtered && !aggregates && of.group_expr.is_empty() => {
                if of.aggr_expr.iter().any(outer) {
                    return false;
                }
                aggregates = true;
                finds_extremes = of.aggr_expr.iter().all(is_min_or_max);
                &of.input
            }
            LogicalPlan::Filter(of)
                if split_conjunction(&of.predicate).into_iter().all(|part| !outer(part) || equal(part)) =>
            {
                filtered = true;
                &of.input
            }
            // DataFusion loses the columns of a correlated condition that lies below an alias.
            LogicalPlan::SubqueryAlias(of) if outer_columns(&of.input).is_ok_and(|columns| columns.is_empty()) => {
                &of.input
            }
            LogicalPlan::TableScan(_) => return aggregates == aggregated,
            _ => return false,
        }
    }
}

/// Returns whether a plan calls a function whose result differs between calls.
fn is_volatile(plan: &LogicalPlan) -> bool {
    !super::scans::all_nodes(plan, |node| !node.expressions().iter().any(Expr::is_volatile))
}

fn is_min_or_max(expr: &Expr) -> bool {
    matches!(expr.clone().unalias(), Expr::AggregateFunction(call)
        if SeriesEnd::from_function(call.func.name()).is_some())
}

/// Returns whether a plan only filters and projects one table, without subqueries.
fn is_filtered_scan(plan: &LogicalPlan) -> bool {
    use LogicalPlan::{Filter, Projection, SubqueryAlias, TableScan};
    let does_more = |node: &LogicalPlan| {
        Ok(!matches!(node, Projection(_) | Filter(_) | SubqueryAlias(_) | TableScan(_)) || node_has_subqueries(node))
    };
    !plan.exists(does_more).unwrap_or(true)
}

/// Returns whether `expr`, an expression of `node`, is a correlated subquery that we must decorrelate because
/// DataFusion cannot.
fn needs_decorrelation(expr: &Expr, node: &LogicalPlan, near: &DFSchema) -> Result<bool> {
    let Some(query) = as_subquery(expr) else { return Ok(false) };
    let outer = outer_columns(&query.subquery)?;
    let scalar = matches!(expr, Expr::ScalarSubquery(_));
    // DataFusion would run such a subquery before the first step of the recursion.
    if scalar && outer.is_empty() && reads_outer_work_table(&query.subquery) {
        let has_one_row = query.subquery.max_rows().is_some_and(|rows| rows <= 1);
        return if has_one_row { Ok(true) } else { Err(to_datafusion(unsupported_subquery())) };
    }
    let known = match node {
        LogicalPlan::Filter(_) => true,
        LogicalPlan::Projection(_) => scalar,
        _ => false,
    };
    let plain = || {
        known
            && outer.iter().all(|column| near.has_column(column))
            && datafusion_can_decorrelate(&query.subquery, scalar)
    };
    Ok(!outer.is_empty() && !plain())
}

/// Decorrelates the subqueries in the expressions of one node, by joining them to its input.
fn decorrelate_node(node: LogicalPlan, names: &AliasGenerator) -> Result<Transformed<LogicalPlan>> {
    let near = merge_schema(&node.inputs());
    let mut some = false;
    node.visit_exprs(|expr| {
        expr.apply(|expr| {
            some = some || needs_decorrelation(expr, &node, &near)?;
            Ok(if some { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
        })
    })?;
    // DataFusion converts IN and EXISTS to joins only in a filter, not in a join condition.
    if let LogicalPlan::Join(Join { join_type: JoinType::Inner, filter: Some(on), .. }) = &node
        && !some
    {
        some = on.exists(|part| Ok(matches!(part, Expr::InSubquery(_) | Expr::Exists(_))))?
            && !super::asof_join::has_asof_join(&node);
    }
    if !some {
        return Ok(Transformed::no(node));
    }
    let node = match node {
        LogicalPlan::Join(join) if join.join_type == JoinType::Inner && join.filter.is_some() => {
            let condition = join.filter.clone().unwrap_or_else(|| lit(true));
            let join = LogicalPlan::Join(Join { filter: None, ..join });
            LogicalPlan::Filter(Filter::try_new(condition, Arc::new(join))?)
        }
        LogicalPlan::Join(join) => return outer_joins::decorrelate_condition(join, names).map(Transformed::yes),
        other => other,
    };
    let node = filter_input_first(node)?;
    let [input] = node.inputs()[..] else { return Err(to_datafusion(unsupported_subquery())) };
    let input = Arc::new(input.clone());
    let mut work = SubqueryJoiner { rows: Arc::clone(&input), input, names };
    let wanted = Arc::clone(node.schema());
    let plan = match node {
        LogicalPlan::Filter(filter) => {
            let mut left = Vec::new();
            for part in split_conjunction_owned(filter.predicate) {
                left.extend(work.rewrite_conjunct(part)?);
            }
            match conjunction(left) {
                Some(condition) => LogicalPlan::Filter(Filter::try_new(condition, work.rows)?),
                None => Arc::unwrap_or_clone(work.rows),
            }
        }
        other => {
            let preserver = NamePreserver::new(&other);
            let schema = near;
            let done = other.clone().rewrite_exprs(|expr| {
                let name = preserver.save(&expr);
                Ok(Transformed::yes(name.restore(work.rewrite_value(expr, &other, &schema)?)))
            })?;
            let rows = work.rows;
            done.data
                .map_children(|_| Ok(Transformed::yes(Arc::unwrap_or_clone(Arc::clone(&rows)))))?
                .data
                .recompute_schema()?
        }
    };
    if plan.schema().fields().len() == wanted.fields().len() {
        return Ok(Transformed::yes(plan));
    }
    let columns = wanted.columns().into_iter().map(Expr::Column).collect();
    Ok(Transformed::yes(LogicalPlan::Projection(Projection::try_new(columns, Arc::new(plan))?)))
}

/// Moves the simple conditions of a filter into its input, so that its subqueries are computed only for the rows that
/// satisfy them. These conditions also connect the tables of a FROM list.
fn filter_input_first(node: LogicalPlan) -> Result<LogicalPlan> {
    let LogicalPlan::Filter(filter) = &node else { return Ok(node) };
    let (simple, rest): (Vec<_>, Vec<_>) =
        split_conjunction_owned(filter.predicate.clone()).into_iter().partition(is_simple_condition);
    let (Some(simple), Some(rest)) = (conjunction(simple), conjunction(rest)) else { return Ok(node) };
    let input = LogicalPlan::Filter(Filter::try_new(simple, Arc::clone(&filter.input))?);
    Filter::try_new(rest, Arc::new(input)).map(LogicalPlan::Filter)
}

fn is_simple_condition(part: &Expr) -> bool {
    !part.is_volatile() && !part.contains_outer() && !crate::tree::has_subquery(part)
}

/// Moves conditions on the left side of a join below it, so that LATERAL is computed only for the rows that pass.
fn filter_before_lateral(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if let LogicalPlan::Filter(filter) = &node
        && let LogicalPlan::Join(join @ Join { join_type: JoinType::Inner | JoinType::Left, .. }) = &*filter.input
        && filter.input.exists(|part| Ok(matches!(part, LogicalPlan::Subquery(_))))?
        && !super::asof_join::has_asof_join(&filter.input)
    {
        let is_left = |part: &Expr| {
            is_simple_condition(part)
                && part
                    .column_refs()
                    .iter()
                    .all(|own| join.left.schema().has_column(own) && !join.right.schema().has_column(own))
        };
        let (early, rest): (Vec<_>, Vec<_>) =
            split_conjunction_owned(filter.predicate.clone()).into_iter().partition(is_left);
        if let Some(early) = conjunction(early) {
            let left = Arc::new(LogicalPlan::Filter(Filter::try_new(early, Arc::clone(&join.left))?));
            let join = LogicalPlan::Join(Join { left, ..join.clone() });
            return Ok(Transformed::yes(match conjunction(rest) {
                Some(rest) => LogicalPlan::Filter(Filter::try_new(rest, Arc::new(join))?),
                None => join,
            }));
        }
    }
    Ok(Transformed::no(node))
}

/// Builds the new input of a plan node, by joining each of its subqueries to the original input.
struct SubqueryJoiner<'a> {
    input: Arc<LogicalPlan>,
    rows: Arc<LogicalPlan>,
    names: &'a AliasGenerator,
}

impl<'a> SubqueryJoiner<'a> {
    /// Decorrelates one conjunct of WHERE. Returns the remaining predicate, or `None` if a join has replaced it
    /// entirely.
    fn rewrite_conjunct(&mut self, part: Expr) -> Result<Option<Expr>> {
        let node = LogicalPlan::Filter(Filter::try_new(lit(true), Arc::clone(&self.input))?);
        let schema = Arc::clone(self.input.schema());
        if let Expr::Exists(of) = &part
            && needs_decorrelation(&part, &node, &schema)?
        {
            let kind = if of.negated { JoinType::LeftAnti } else { JoinType::LeftSemi };
            if self.try_semi_join(&of.subquery.subquery, kind)? {
                return Ok(None);
            }
            let outside = self.outer_domain(&of.subquery)?;
            if !outside.is_empty() {
                let inside = outside.decorrelate(&of.subquery.subquery)?;
                let keys = inside.keys.iter().cloned().map(Expr::Column).collect();
                let keys = Arc::new(LogicalPlan::Projection(Projection::try_new(keys, Arc::new(inside.plan))?));
                self.add_join(keys, outside.join_keys(&inside.keys), kind)?;
                return Ok(None);
            }
            return self
                .rewrite_value(predicates::exists_as_count(&of.subquery, of.negated)?, &node, &schema)
                .map(Some);
        }
        self.rewrite_value(part, &node, &schema).map(Some)
    }

    /// Converts an EXISTS to a semi or anti join on its WHERE condition, if only that condition has outer references.
    /// Returns whether it did.
    fn try_semi_join(&mut self, mut plan: &LogicalPlan, kind: JoinType) -> Result<bool> {
        while let LogicalPlan::Projection(Projection { input, .. }) | LogicalPlan::Distinct(Distinct::All(input)) = plan
        {
            plan = input;
        }
        let LogicalPlan::Filter(filter) = plan else { return Ok(false) };
        let subqueries = filter.predicate.exists(|expr| Ok(as_subquery(expr).is_some()))?;
        if subqueries || !outer_columns(&filter.input)?.is_empty() {
            return Ok(false);
        }
        let own = filter.input.schema().columns();
        let names: Vec<String> = own.iter().map(|_| self.names.next("__column")).collect();
        let renamed = own.iter().zip(&names).map(|(column, name)| Expr::Column(column.clone()).alias(name)).collect();
        let rows = LogicalPlan::Projection(Projection::try_new(renamed, Arc::clone(&filter.input))?);
        let near = self.input.schema();
        let condition = filter.predicate.clone().transform_up(|expr| {
            Ok(match expr {
                Expr::Column(column) => match own.iter().position(|known| *known == column) {
                    Some(at) => Transformed::yes(Expr::Column(Column::new_unqualified(&names[at]))),
                    None => Transformed::no(Expr::Column(column)),
                },
                Expr::OuterReferenceColumn(_, column) if near.has_column(&column) => {
                    Transformed::yes(Expr::Column(column))
                }
                other => Transformed::no(other),
            })
        })?;
        let joined = LogicalPlanBuilder::from(Arc::clone(&self.rows)).join_on(rows, kind, [condition.data])?;
        self.rows = Arc::new(joined.build()?);
        Ok(true)
    }

    /// Replaces the correlated subqueries in `expr` with columns of new joins.
    fn rewrite_value(&mut self, expr: Expr, node: &LogicalPlan, near: &DFSchema) -> Result<Expr> {
        let done = expr.transform_up(|expr| {
            if !needs_decorrelation(&expr, node, near)? {
                return Ok(Transformed::no(expr));
            }
            let query = match &expr {
                Expr::ScalarSubquery(query) => query.clone(),
                Expr::Exists(of) => {
                    return self
                        .rewrite_value(predicates::exists_as_count(&of.subquery, of.negated)?, node, near)
                        .map(Transformed::yes);
                }
                _ => return Err(to_datafusion(unsupported_subquery())),
            };
            let outside = self.outer_domain(&query)?;
            let inside = outside.decorrelate(&query.subquery)?;
            let name = self.names.next("__value");
            let result = Column::from(query.subquery.schema().qualified_field(0));
            let columns =
                inside.keys.iter().cloned().map(Expr::Column).chain([Expr::Column(result).alias(&name)]).collect();
            let rows = LogicalPlan::Projection(Projection::try_new(columns, Arc::new(inside.plan))?);
            self.add_join(Arc::new(rows), outside.join_keys(&inside.keys), JoinType::Left)?;
            Ok(Transformed::yes(Expr::Column(Column::new_unqualified(name))))
        })?;
        Ok(done.data)
    }

    fn outer_domain(&mut self, query: &Subquery) -> Result<OuterDomain<'a>> {
        OuterDomain::new(&query.subquery, &self.input, &mut self.rows, self.names)
    }

    fn add_join(&mut self, right: Arc<LogicalPlan>, on: Vec<(Expr, Expr)>, kind: JoinType) -> Result<()> {
        self.rows = Arc::new(null_safe_join(Arc::clone(&self.rows), right, on, None, kind)?);
        Ok(())
    }
}

/// Builds a join on key pairs in which NULL equals NULL.
///
/// A nullable key is compared as `key IS NULL` and `coalesce(key, default)`. DataFusion's null-equality option is not
/// used, because it would also apply to ordinary equalities that the optimizer moves into the join.
pub(super) fn null_safe_join(
    left: Arc<LogicalPlan>,
    right: Arc<LogicalPlan>,
    pairs: Vec<(Expr, Expr)>,
    filter: Option<Expr>,
    kind: JoinType,
) -> Result<LogicalPlan> {
    let mut on = Vec::new();
    for (one, other) in pairs {
        if one.get_type(left.schema())?.is_null() {
            continue;
        }
        if one.nullable(left.schema())? || other.nullable(right.schema())? {
            let any = Expr::Literal(ScalarValue::new_default(&one.get_type(left.schema())?)?, None);
            let known = |side: Expr| when(side.clone().is_not_null(), side).otherwise(any.clone());
            on.push((one.clone().is_null(), other.clone().is_null()));
            on.push((known(one)?, known(other)?));
        } else {
            on.push((one, other));
        }
    }
    let filter = if on.is_empty() { Some(filter.unwrap_or_else(|| lit(true))) } else { filter };
    let nulls = NullEquality::NullEqualsNothing;
    Ok(LogicalPlan::Join(Join::try_new(left, right, on, filter, kind, JoinConstraint::On, nulls, false)?))
}

/// Decorrelates a join with a lateral subquery. Returns `None` for other joins.
fn decorrelate_lateral(join: &Join, names: &AliasGenerator) -> Result<Option<LogicalPlan>> {
    let reads_left = |column: &Column| join.left.schema().has_column(column);
    let (query, alias) = match join.right.as_ref() {
        LogicalPlan::Subquery(query) => (&query.subquery, None),
        LogicalPlan::SubqueryAlias(SubqueryAlias { input, alias, .. })
            if let LogicalPlan::Subquery(query) = input.as_ref() =>
        {
            (&query.subquery, Some(alias))
        }
        // In `FROM a, LATERAL (…) b JOIN c`, the whole second item depends on the first.
        item @ (LogicalPlan::Join(_) | LogicalPlan::Projection(_) | LogicalPlan::Filter(_))
            if outer_columns(item)?.iter().any(reads_left) =>
        {
            (&join.right, None)
        }
        _ => return Ok(None),
    };
    if !matches!(join.join_type, JoinType::Inner | JoinType::Left) {
        return Err(to_datafusion(unsupported_subquery()));
    }
    let mut left = Arc::clone(&join.left);
    let outside = OuterDomain::new(query, &join.left, &mut left, names)?;
    let mut inside = outside.decorrelate(query)?;
    if let Some(alias) = alias {
        inside = inside.with_alias(alias)?;
    }
    let equal = join.on.iter().map(|(left, right)| left.clone().eq(right.clone()));
    let condition = conjunction(equal.chain(join.filter.clone()));
    let on = outside.join_keys(&inside.keys);
    let rows = null_safe_join(left, Arc::new(inside.plan), on, condition, join.join_type)?;
    let columns = join.schema.columns().into_iter().map(Expr::Column).collect();
    Ok(Some(LogicalPlan::Projection(Projection::try_new(columns, Arc::new(rows))?)))
}

/// Removes duplicate rows from a plan.
fn distinct(plan: LogicalPlan) -> Arc<LogicalPlan> {
    Arc::new(LogicalPlan::Distinct(Distinct::All(Arc::new(plan))))
}
