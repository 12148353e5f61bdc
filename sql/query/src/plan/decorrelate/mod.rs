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
mod members;
mod operands;
mod outer_joins;
mod predicates;
mod retype;

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::common::alias::AliasGenerator;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, JoinConstraint, NullEquality, Result, ScalarValue, internal_err};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::logical_plan::{Projection, SubqueryAlias};
use datafusion::logical_expr::utils::{conjunction, merge_schema, split_conjunction, split_conjunction_owned};
use datafusion::logical_expr::{
    BinaryExpr, Distinct, Expr, ExprSchemable as _, Filter, Join, JoinType, LogicalPlan, LogicalPlanBuilder, Operator,
    Subquery, lit, when,
};

use crate::exec::end_rows::SeriesEnd;
use crate::exec::guarded_subquery::defer_errors;
use crate::exec::work_table::{reads_outer_work_table, share_work_tables};
use crate::plan::sharing::{Barrier, is_volatile, make_repeatable};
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
    if !has_subqueries(&plan)? {
        return share_work_tables(plan);
    }
    let plan = defer_errors(plan, can_fail_alone, names)?;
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
        Expr::ScalarSubquery(subquery) => Some(subquery),
        Expr::Exists(exists) => Some(&exists.subquery),
        Expr::InSubquery(in_subquery) => Some(&in_subquery.subquery),
        Expr::SetComparison(comparison) => Some(&comparison.subquery),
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
    let is_outer = |expr: &Expr| {
        expr.exists(|expr| Ok(matches!(expr, Expr::OuterReferenceColumn(..)) || as_subquery(expr).is_some()))
            .unwrap_or(true)
    };
    let is_simple_correlation = |expr: &Expr| match expr {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) => {
            // DataFusion can group only by a plain column here.
            let is_key = |operand: &Expr| !aggregated || matches!(operand, Expr::Column(_));
            let separates_sides = |operand: &Expr, other: &Expr| {
                is_key(operand) && !is_outer(operand) && is_outer(other) && other.column_refs().is_empty()
            };
            let has_inner_column = !left.column_refs().is_empty() || !right.column_refs().is_empty();
            has_inner_column && (separates_sides(left, right) || separates_sides(right, left))
        }
        _ => false,
    };
    if is_volatile(plan) {
        return false;
    }

    // Walk down to the table. All projections and the aggregation must lie above the filters.
    let mut node = plan;
    let mut has_aggregate = false;
    let mut has_filter = false;
    let mut finds_extremes = false;
    // DataFusion adds the columns of the condition to each select list, where no other value may have their names.
    let mut taken_names = Vec::new();
    loop {
        node = match node {
            LogicalPlan::Projection(projection) if !has_filter && !projection.expr.iter().any(is_outer) => {
                let outputs = projection.expr.iter().zip(projection.schema.fields());
                let computed = outputs.filter(|(value, _)| !matches!(value, Expr::Column(_)));
                taken_names.extend(computed.map(|(_, field)| field.name()));
                &projection.input
            }
            // Allow `min` or `max` over a view or CTE, as in a search for the latest time. The alias is required,
            // because DataFusion could otherwise confuse inner and outer columns.
            LogicalPlan::SubqueryAlias(aliased)
                if has_filter
                    && finds_extremes
                    && outer_columns(&aliased.input).is_ok_and(|columns| columns.is_empty())
                    && is_filtered_scan(&aliased.input) =>
            {
                return aggregated;
            }
            LogicalPlan::Aggregate(aggregate) if !has_filter && !has_aggregate && aggregate.group_expr.is_empty() => {
                if aggregate.aggr_expr.iter().any(is_outer) {
                    return false;
                }
                has_aggregate = true;
                finds_extremes = aggregate.aggr_expr.iter().all(is_min_or_max);
                &aggregate.input
            }
            LogicalPlan::Filter(filter)
                if split_conjunction(&filter.predicate)
                    .into_iter()
                    .all(|part| !is_outer(part) || is_simple_correlation(part) && !reads_any(part, &taken_names)) =>
            {
                has_filter = true;
                &filter.input
            }
            // DataFusion loses the columns of a correlated condition that lies below an alias.
            LogicalPlan::SubqueryAlias(aliased)
                if outer_columns(&aliased.input).is_ok_and(|columns| columns.is_empty()) =>
            {
                &aliased.input
            }
            LogicalPlan::TableScan(_) => return has_aggregate == aggregated,
            _ if Barrier::find(node).is_some() && outer_columns(node).is_ok_and(|columns| columns.is_empty()) => {
                return has_aggregate == aggregated;
            }
            _ => return false,
        }
    }
}

/// Returns whether an expression reads a column with one of these names, with or without its table's.
fn reads_any(expr: &Expr, names: &[&String]) -> bool {
    expr.column_refs().into_iter().any(|column| names.contains(&&column.name) || names.contains(&&column.flat_name()))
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
    let input_schema = merge_schema(&node.inputs());
    let mut needs_rewrite = false;
    node.visit_exprs(|expr| {
        expr.apply(|expr| {
            needs_rewrite = needs_rewrite || needs_decorrelation(expr, &node, &input_schema)?;
            Ok(if needs_rewrite { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
        })
    })?;
    // DataFusion converts IN and EXISTS to joins only in a filter, not in a join condition.
    if let LogicalPlan::Join(Join { join_type: JoinType::Inner, filter: Some(on), .. }) = &node
        && !needs_rewrite
    {
        needs_rewrite = on.exists(|part| Ok(matches!(part, Expr::InSubquery(_) | Expr::Exists(_))))?
            && !super::asof_join::has_asof_join(&node);
    }
    if !needs_rewrite {
        return Ok(Transformed::no(node));
    }

    // The condition of an inner join can move into a filter above it. That of an outer join cannot.
    let node = match node {
        LogicalPlan::Join(ref join @ Join { join_type: JoinType::Inner, filter: Some(ref condition), .. }) => {
            let condition = condition.clone();
            let join = LogicalPlan::Join(Join { filter: None, ..join.clone() });
            LogicalPlan::Filter(Filter::try_new(condition, Arc::new(join))?)
        }
        LogicalPlan::Join(join) => return outer_joins::decorrelate_condition(join, names).map(Transformed::yes),
        other => other,
    };
    let node = filter_input_first(node)?;

    let [input] = node.inputs()[..] else { return Err(to_datafusion(unsupported_subquery())) };
    let input = Arc::new(input.clone());
    let mut joiner = SubqueryJoiner::new(&input, names);
    let output_schema = Arc::clone(node.schema());
    let plan = match node {
        LogicalPlan::Filter(filter) => {
            let mut remaining = Vec::new();
            for part in split_conjunction_owned(filter.predicate) {
                remaining.extend(joiner.rewrite_conjunct(part)?);
            }
            match conjunction(remaining) {
                Some(condition) => LogicalPlan::Filter(Filter::try_new(condition, joiner.rows)?),
                None => Arc::unwrap_or_clone(joiner.rows),
            }
        }
        other => {
            let preserver = NamePreserver::new(&other);
            let rewritten = other.clone().rewrite_exprs(|expr| {
                let name = preserver.save(&expr);
                Ok(Transformed::yes(name.restore(joiner.rewrite_value(expr, &other, &input_schema)?)))
            })?;
            let rows = joiner.rows;
            rewritten
                .data
                .map_children(|_| Ok(Transformed::yes(Arc::unwrap_or_clone(Arc::clone(&rows)))))?
                .data
                .recompute_schema()?
        }
    };

    drop_added_columns(plan, &output_schema).map(Transformed::yes)
}

/// Reduces a rewritten plan to the columns of its `original` schema.
fn drop_added_columns(plan: LogicalPlan, original: &DFSchema) -> Result<LogicalPlan> {
    if plan.schema().fields().len() == original.fields().len() {
        return Ok(plan);
    }
    let columns = original.columns().into_iter().map(Expr::Column).collect();
    Projection::try_new(columns, Arc::new(plan)).map(LogicalPlan::Projection)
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
                    .all(|column| join.left.schema().has_column(column) && !join.right.schema().has_column(column))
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
    /// The domains that have been built so far. Copies of a subquery can share rows only within one domain.
    domains: Vec<OuterDomain<'a>>,
    /// The column of each scalar subquery that has been joined.
    values: HashMap<Subquery, Expr>,
}

impl<'a> SubqueryJoiner<'a> {
    fn new(input: &Arc<LogicalPlan>, names: &'a AliasGenerator) -> Self {
        Self { input: Arc::clone(input), rows: Arc::clone(input), names, domains: Vec::new(), values: HashMap::new() }
    }

    /// Decorrelates one conjunct of WHERE. Returns the remaining predicate, or `None` if a join has replaced it
    /// entirely.
    fn rewrite_conjunct(&mut self, part: Expr) -> Result<Option<Expr>> {
        let node = LogicalPlan::Filter(Filter::try_new(lit(true), Arc::clone(&self.input))?);
        let schema = Arc::clone(self.input.schema());
        if let Expr::Exists(exists) = &part
            && needs_decorrelation(&part, &node, &schema)?
        {
            let kind = if exists.negated { JoinType::LeftAnti } else { JoinType::LeftSemi };
            if self.try_semi_join(&exists.subquery.subquery, kind)? {
                return Ok(None);
            }
            let outside = self.outer_domain(&exists.subquery.subquery)?;
            if !outside.is_empty() {
                let inside = outside.decorrelate_subquery(&exists.subquery.subquery)?;
                let keys = inside.keys.iter().cloned().map(Expr::Column).collect();
                let keys = Arc::new(LogicalPlan::Projection(Projection::try_new(keys, Arc::new(inside.plan))?));
                self.add_join(keys, outside.join_keys(&inside.keys), kind)?;
                return Ok(None);
            }
            return self
                .rewrite_value(predicates::exists_as_count(&exists.subquery, exists.negated)?, &node, &schema)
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
        let has_subqueries = filter.predicate.exists(|expr| Ok(as_subquery(expr).is_some()))?;
        if has_subqueries || !outer_columns(&filter.input)?.is_empty() {
            return Ok(false);
        }

        // Rename the subquery's columns, so that they cannot be confused with those of the outer query in the
        // condition.
        let inner_columns = filter.input.schema().columns();
        let names: Vec<String> = inner_columns.iter().map(|_| self.names.next("__column")).collect();
        let renamed =
            inner_columns.iter().zip(&names).map(|(column, name)| Expr::Column(column.clone()).alias(name)).collect();
        let rows = LogicalPlan::Projection(Projection::try_new(renamed, Arc::clone(&filter.input))?);
        let outer_schema = self.input.schema();
        let condition = filter.predicate.clone().transform_up(|expr| {
            Ok(match expr {
                Expr::Column(column) => match inner_columns.iter().position(|known| *known == column) {
                    Some(at) => Transformed::yes(Expr::Column(Column::new_unqualified(&names[at]))),
                    None => Transformed::no(Expr::Column(column)),
                },
                Expr::OuterReferenceColumn(_, column) if outer_schema.has_column(&column) => {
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
        let rewritten = expr.transform_up(|expr| {
            if !needs_decorrelation(&expr, node, near)? {
                return Ok(Transformed::no(expr));
            }
            let query = match &expr {
                Expr::ScalarSubquery(query) => query.clone(),
                Expr::Exists(exists) => {
                    return self
                        .rewrite_value(predicates::exists_as_count(&exists.subquery, exists.negated)?, node, near)
                        .map(Transformed::yes);
                }
                _ => return Err(to_datafusion(unsupported_subquery())),
            };
            if let Some(known) = self.values.get(&query) {
                return Ok(Transformed::yes(known.clone()));
            }

            let outside = self.outer_domain(&query.subquery)?;
            let inside = outside.decorrelate_subquery(&query.subquery)?;
            let name = self.names.next("__value");
            let result = Column::from(query.subquery.schema().qualified_field(0));
            let columns =
                inside.keys.iter().cloned().map(Expr::Column).chain([Expr::Column(result).alias(&name)]).collect();
            let rows = LogicalPlan::Projection(Projection::try_new(columns, Arc::new(inside.plan))?);
            self.add_join(Arc::new(rows), outside.join_keys(&inside.keys), JoinType::Left)?;
            let value = Expr::Column(Column::new_unqualified(name));
            // Equal subqueries with volatile calls may have been written separately.
            if !is_volatile(&query.subquery) {
                self.values.insert(query, value.clone());
            }
            Ok(Transformed::yes(value))
        })?;
        Ok(rewritten.data)
    }

    /// Returns the values of the input's columns that `query` refers to.
    fn outer_domain(&mut self, query: &LogicalPlan) -> Result<OuterDomain<'a>> {
        let mut columns = outer_columns(query)?;
        columns.retain(|column| self.input.schema().has_column(column));
        let is_per_row = !columns.is_empty() && is_volatile(query);
        if let Some(known) = self.domains.iter().find(|known| known.is_for(&columns, is_per_row)) {
            return Ok(known.clone());
        }

        if !columns.is_empty() {
            self.make_input_repeatable()?;
        }
        let domain = OuterDomain::new(columns, &self.input, is_per_row.then_some(&mut self.rows), self.names)?;
        self.domains.push(domain.clone());
        Ok(domain)
    }

    /// Prepares the input for being copied, also where it lies at the far left below the joins so far.
    fn make_input_repeatable(&mut self) -> Result<()> {
        let repeatable = make_repeatable(&self.input, self.names);
        if Arc::ptr_eq(&repeatable, &self.input) {
            return Ok(());
        }
        let rows = self.rows.as_ref().clone().transform_down(|node| match node == *self.input {
            true => Ok(Transformed::new(repeatable.as_ref().clone(), true, TreeNodeRecursion::Stop)),
            false => Ok(Transformed::no(node)),
        })?;
        if !rows.transformed {
            return internal_err!("the outer query of a subquery is missing from its plan");
        }
        (self.input, self.rows) = (repeatable, Arc::new(rows.data));
        Ok(())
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
    for (left_key, right_key) in pairs {
        if left_key.get_type(left.schema())?.is_null() {
            continue;
        }
        if left_key.nullable(left.schema())? || right_key.nullable(right.schema())? {
            let any = Expr::Literal(ScalarValue::new_default(&left_key.get_type(left.schema())?)?, None);
            let known = |side: Expr| when(side.clone().is_not_null(), side).otherwise(any.clone());
            on.push((left_key.clone().is_null(), right_key.clone().is_null()));
            on.push((known(left_key)?, known(right_key)?));
        } else {
            on.push((left_key, right_key));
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

    let mut left = SubqueryJoiner::new(&join.left, names);
    let domain = left.outer_domain(query)?;
    let mut decorrelated = domain.decorrelate(query)?;
    if let Some(alias) = alias {
        decorrelated = decorrelated.with_alias(alias)?;
    }

    let equal = join.on.iter().map(|(left, right)| left.clone().eq(right.clone()));
    let condition = conjunction(equal.chain(join.filter.clone()));
    let on = domain.join_keys(&decorrelated.keys);
    let rows = null_safe_join(left.rows, Arc::new(decorrelated.plan), on, condition, join.join_type)?;
    let columns = join.schema.columns().into_iter().map(Expr::Column).collect();
    Ok(Some(LogicalPlan::Projection(Projection::try_new(columns, Arc::new(rows))?)))
}

/// Removes duplicate rows from a plan.
fn distinct(plan: LogicalPlan) -> Arc<LogicalPlan> {
    Arc::new(LogicalPlan::Distinct(Distinct::All(Arc::new(plan))))
}
