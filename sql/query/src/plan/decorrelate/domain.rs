//! Rewrites a correlated subquery so that it is computed for all outer rows at once. Each result row carries the values
//! of the outer columns that it belongs to.
//!
//! A subplan without outer references is cross-joined with the distinct outer values. Every operator above it then
//! keeps these values separate: it groups by them, partitions by them, or joins on them.
//!
//! Start reading at [`OuterDomain::decorrelate`].

use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::alias::AliasGenerator;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Column, Result, TableReference};
use datafusion::functions::expr_fn::coalesce;
use datafusion::functions_aggregate::expr_fn::{count, grouping};
use datafusion::functions_window::row_number::row_number;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::logical_plan::{Aggregate, DistinctOn, Projection, SubqueryAlias, Unnest, Window};
use datafusion::logical_expr::utils::{conjunction, grouping_set_to_exprlist};
use datafusion::logical_expr::{
    Distinct, Expr, ExprFunctionExt, Filter, Join, JoinType, Limit, LogicalPlan, LogicalPlanBuilder, Sort, SortExpr,
    Union, cast, lit,
};

use super::{distinct, null_safe_join, outer_columns};
use crate::plan::sharing::Barrier;
use crate::tree::Tree;
use crate::tree::has_subquery;
use sql_context::error::{to_datafusion, unsupported_subquery};

/// The distinct values of the outer columns for which a subquery is computed.
#[derive(Clone)]
pub(super) struct OuterDomain<'a> {
    /// The columns of the enclosing query that the subquery refers to.
    columns: Vec<Column>,
    /// A plan that returns the distinct combinations of the outer query's values that the subquery refers to. Its
    /// columns have generated names.
    rows: Arc<LogicalPlan>,
    /// Whether the last column numbers the rows that have equal values in the others.
    is_per_row: bool,
    names: &'a AliasGenerator,
}

/// A correlated subquery, rewritten to run once for all rows of the enclosing query. In each result row, the columns
/// `keys` hold the enclosing query's values for which that row was computed.
pub(super) struct DecorrelatedPlan {
    pub(super) plan: LogicalPlan,
    pub(super) keys: Vec<Column>,
}

impl DecorrelatedPlan {
    /// Wraps the plan in the table alias `alias`.
    pub(super) fn with_alias(self, alias: &TableReference) -> Result<Self> {
        let plan = LogicalPlan::SubqueryAlias(SubqueryAlias::try_new(Arc::new(self.plan), alias.clone())?);
        let keys = self.keys.into_iter().map(|key| Column::new(Some(alias.clone()), key.name)).collect();
        Ok(Self { plan, keys })
    }

    /// Returns references to the output columns that carry the enclosing query's values. They tell which outer rows a
    /// subquery result belongs to.
    fn key_exprs(&self) -> Vec<Expr> {
        self.keys.iter().cloned().map(Expr::Column).collect()
    }
}

impl<'a> OuterDomain<'a> {
    /// Builds a plan for the distinct values of some `columns` of the enclosing query's input, `around`, which must be
    /// repeatable.
    ///
    /// A volatile subquery must run once for each row. `outer_rows` are then the rows of `around` to which its results
    /// will be joined. Rows with equal values are numbered, in both plans, and the number counts as one more column.
    pub(super) fn new(
        mut columns: Vec<Column>,
        around: &Arc<LogicalPlan>,
        outer_rows: Option<&mut Arc<LogicalPlan>>,
        names: &'a AliasGenerator,
    ) -> Result<Self> {
        let mut around = Arc::clone(around);
        let is_per_row = outer_rows.is_some();
        if let Some(outer_rows) = outer_rows {
            let name = names.next("__copy");
            let number =
                row_number().partition_by(columns.iter().cloned().map(Expr::Column).collect()).build()?.alias(&name);
            for plan in [&mut around, outer_rows] {
                *plan = Arc::new(LogicalPlan::Window(Window::try_new(vec![number.clone()], Arc::clone(plan))?));
            }
            columns.push(Column::new_unqualified(name));
        }
        let renamed = columns.iter().map(|column| Expr::Column(column.clone()).alias(names.next("__outer"))).collect();
        let rows = distinct(LogicalPlan::Projection(Projection::try_new(renamed, around)?));
        Ok(Self { columns, rows, is_per_row, names })
    }

    /// Returns whether this domain was built for these columns, in the same way.
    pub(super) fn is_for(&self, columns: &[Column], is_per_row: bool) -> bool {
        self.is_per_row == is_per_row && self.columns[..self.columns.len() - usize::from(is_per_row)] == *columns
    }

    /// Returns whether the subquery refers to none of the enclosing query's columns.
    pub(super) fn is_empty(&self) -> bool {
        self.columns.is_empty()
    }

    /// Pairs each outer column with the column in `keys` that holds its value inside the subquery.
    pub(super) fn join_keys(&self, keys: &[Column]) -> Vec<(Expr, Expr)> {
        self.columns.iter().cloned().map(Expr::Column).zip(keys.iter().cloned().map(Expr::Column)).collect()
    }

    /// Returns whether `plan` refers to any of the outer columns.
    fn is_referenced_by(&self, plan: &LogicalPlan) -> Result<bool> {
        Ok(outer_columns(plan)?.iter().any(|column| self.columns.contains(column)))
    }

    /// Replaces the outer references in `expr` with the corresponding columns in `keys`.
    fn bind_expr(&self, expr: &Expr, keys: &[Column]) -> Result<Expr> {
        let here = expr.clone().transform_up(|expr| {
            let Expr::OuterReferenceColumn(_, column) = &expr else { return Ok(Transformed::no(expr)) };
            match self.columns.iter().position(|known| known == column) {
                Some(at) => Ok(Transformed::yes(Expr::Column(keys[at].clone()))),
                None => Ok(Transformed::no(expr)),
            }
        })?;
        Ok(here.data)
    }

    /// Replaces references to the enclosing query in `expr` with the corresponding columns in `keys`. The expression
    /// keeps its output column name.
    fn bind_named(&self, expr: &Expr, keys: &[Column]) -> Result<Expr> {
        let name = NamePreserver::new_for_projection().save(expr);
        Ok(name.restore(self.bind_expr(expr, keys)?))
    }

    fn bind_all_named(&self, exprs: &[Expr], keys: &[Column]) -> Result<Vec<Expr>> {
        exprs.iter().map(|expr| self.bind_named(expr, keys)).collect()
    }

    fn bind_sorts(&self, sorts: &[SortExpr], keys: &[Column]) -> Result<Vec<SortExpr>> {
        sorts.iter().map(|sort| Ok(sort.with_expr(self.bind_expr(&sort.expr, keys)?))).collect()
    }

    /// Decorrelates a subquery for a join with the outer rows. Its keys get names of their own, because the outer rows
    /// may have been joined with another subquery of this domain.
    pub(super) fn decorrelate_subquery(&self, query: &LogicalPlan) -> Result<DecorrelatedPlan> {
        self.rename_keys(self.decorrelate(query)?)
    }

    /// Rewrites the correlated subquery `plan` to run once instead of once per outer row. Each result row gains columns
    /// with the outer query's values for which it was computed.
    pub(super) fn decorrelate(&self, plan: &LogicalPlan) -> Result<DecorrelatedPlan> {
        syntax::budget::spend(1);
        if self.is_empty() {
            return Ok(DecorrelatedPlan { plan: plan.clone(), keys: Vec::new() });
        }

        // A plan without outer references has the same rows for all outer values.
        if !self.is_referenced_by(plan)? {
            let keys = self.rows.schema().columns();
            let plan = match plan {
                LogicalPlan::EmptyRelation(empty) if empty.produce_one_row => self.rows.as_ref().clone(),
                _ => LogicalPlanBuilder::from(Arc::clone(&self.rows)).cross_join(plan.clone())?.build()?,
            };
            return Ok(DecorrelatedPlan { plan, keys });
        }

        match plan {
            LogicalPlan::Projection(projection) => self.rewrite_projection(projection),
            LogicalPlan::Filter(filter) => {
                let DecorrelatedPlan { plan, keys } = self.decorrelate(&filter.input)?;
                let condition = self.bind_expr(&filter.predicate, &keys)?;
                Ok(DecorrelatedPlan { plan: LogicalPlan::Filter(Filter::try_new(condition, Arc::new(plan))?), keys })
            }
            LogicalPlan::SubqueryAlias(aliased) => self.decorrelate(&aliased.input)?.with_alias(&aliased.alias),
            LogicalPlan::Subquery(subquery) => self.decorrelate(&subquery.subquery),
            LogicalPlan::Sort(sort @ Sort { fetch: None, .. }) => {
                let DecorrelatedPlan { plan, keys } = self.decorrelate(&sort.input)?;
                let sort = Sort { expr: self.bind_sorts(&sort.expr, &keys)?, input: Arc::new(plan), fetch: None };
                Ok(DecorrelatedPlan { plan: LogicalPlan::Sort(sort), keys })
            }
            LogicalPlan::Distinct(Distinct::All(input)) => {
                let DecorrelatedPlan { plan, keys } = self.decorrelate(input)?;
                Ok(DecorrelatedPlan { plan: LogicalPlan::Distinct(Distinct::All(Arc::new(plan))), keys })
            }
            LogicalPlan::Distinct(Distinct::On(distinct)) => self.rewrite_distinct_on(distinct),
            LogicalPlan::Unnest(unnest) => {
                let DecorrelatedPlan { plan, keys } = self.decorrelate(&unnest.input)?;
                let unnest = Unnest::try_new(Arc::new(plan), unnest.exec_columns.clone(), unnest.options.clone())?;
                Ok(DecorrelatedPlan { plan: LogicalPlan::Unnest(unnest), keys })
            }
            LogicalPlan::Aggregate(aggregate) => self.rewrite_aggregate(aggregate),
            LogicalPlan::Window(window) => self.rewrite_window(window),
            LogicalPlan::Limit(limit) => self.rewrite_limit(limit),
            LogicalPlan::Union(union) => self.rewrite_union(union),
            // Each row may have outer references of its own, so VALUES is treated as a union of single rows.
            LogicalPlan::Values(values) => {
                let schema = values.schema.iter().map(|(qualifier, field)| (qualifier.cloned(), field.name().clone()));
                let names: Vec<_> = schema.collect();
                let rows = values.values.iter().map(|row| {
                    let named = row.iter().zip(&names);
                    let named =
                        named.map(|(expr, (table, name))| expr.clone().alias_qualified(table.clone(), name)).collect();
                    let one_row = LogicalPlanBuilder::empty(true).build()?;
                    Ok(Arc::new(LogicalPlan::Projection(Projection::try_new(named, Arc::new(one_row))?)))
                });
                let inputs: Vec<_> = rows.collect::<Result<_>>()?;
                match inputs.as_slice() {
                    [row] => self.decorrelate(row),
                    _ => self.rewrite_union(&Union { inputs, schema: Arc::clone(&values.schema) }),
                }
            }
            LogicalPlan::Join(join) => self.rewrite_join(join),
            _ if let Some(barrier) = Barrier::find(plan) => {
                let DecorrelatedPlan { plan, keys } = self.decorrelate(&barrier.input)?;
                // The generated name of a column identifies this domain.
                Ok(DecorrelatedPlan { plan: barrier.wrap_decorrelated(plan, self.rows.schema().field(0).name()), keys })
            }
            _ => Err(to_datafusion(unsupported_subquery())),
        }
    }

    fn rewrite_projection(&self, projection: &Projection) -> Result<DecorrelatedPlan> {
        let below = self.decorrelate(&projection.input)?;
        let mut exprs = below.key_exprs();
        exprs.extend(self.bind_all_named(&projection.expr, &below.keys)?);
        let plan = LogicalPlan::Projection(Projection::try_new(exprs, Arc::new(below.plan))?);
        Ok(DecorrelatedPlan { plan, keys: below.keys })
    }

    fn rewrite_distinct_on(&self, distinct: &DistinctOn) -> Result<DecorrelatedPlan> {
        let below = self.decorrelate(&distinct.input)?;
        let with_keys = |exprs: &[Expr]| {
            let bound = self.bind_all_named(exprs, &below.keys)?;
            Ok::<_, datafusion::error::DataFusionError>(below.key_exprs().into_iter().chain(bound).collect::<Vec<_>>())
        };
        let sorts = match &distinct.sort_expr {
            Some(sorts) => {
                let keys = below.key_exprs().into_iter().map(|key| key.sort(true, false));
                Some(keys.chain(self.bind_sorts(sorts, &below.keys)?).collect())
            }
            None => None,
        };
        let on = with_keys(&distinct.on_expr)?;
        let select = with_keys(&distinct.select_expr)?;
        let plan = DistinctOn::try_new(on, select, sorts, Arc::new(below.plan))?;
        Ok(DecorrelatedPlan { plan: LogicalPlan::Distinct(Distinct::On(plan)), keys: below.keys })
    }

    fn rewrite_aggregate(&self, aggregate: &Aggregate) -> Result<DecorrelatedPlan> {
        if matches!(aggregate.group_expr.as_slice(), [] | [Expr::GroupingSet(_)]) {
            return self.rewrite_scalar_aggregate(aggregate);
        }
        let below = self.decorrelate(&aggregate.input)?;
        let mut groups = below.key_exprs();
        groups.extend(self.bind_all_named(&aggregate.group_expr, &below.keys)?);
        let aggregates = self.bind_all_named(&aggregate.aggr_expr, &below.keys)?;
        let plan = LogicalPlan::Aggregate(Aggregate::try_new(Arc::new(below.plan), groups, aggregates)?);
        Ok(DecorrelatedPlan { plan, keys: below.keys })
    }

    /// Decorrelates an aggregation that returns a row even for empty input, such as `count(*)` without GROUP BY. Every
    /// row of the enclosing query needs a result. Where no input row matches, a left join supplies a placeholder row,
    /// which the aggregates ignore.
    fn rewrite_scalar_aggregate(&self, aggregate: &Aggregate) -> Result<DecorrelatedPlan> {
        // Join the input to the outer values. A marker column is true in the input's rows, and NULL in a placeholder
        // row.
        let present = self.names.next("__present");
        let add_marker = |plan: &LogicalPlan| {
            let columns = plan.schema().columns().into_iter().map(Expr::Column);
            Projection::try_new(columns.chain([lit(true).alias(&present)]).collect(), Arc::new(plan.clone()))
        };
        let (condition, input) = match aggregate.input.as_ref() {
            LogicalPlan::Filter(filter) => (Some(&filter.predicate), &filter.input),
            _ => (None, &aggregate.input),
        };
        let keys = self.rows.schema().columns();
        let rows = if self.is_referenced_by(input)? || condition.is_some_and(has_subquery) {
            let below = self.rename_keys(self.decorrelate(&aggregate.input)?)?;
            let marked = LogicalPlan::Projection(add_marker(&below.plan)?);
            let on = keys.iter().cloned().map(Expr::Column).zip(below.key_exprs()).collect();
            null_safe_join(Arc::clone(&self.rows), Arc::new(marked), on, None, JoinType::Left)?
        } else {
            let condition = condition.map(|condition| self.bind_expr(condition, &keys)).transpose()?;
            let marked = LogicalPlan::Projection(add_marker(input)?);
            let condition = condition.unwrap_or_else(|| lit(true));
            LogicalPlanBuilder::from(Arc::clone(&self.rows)).join_on(marked, JoinType::Left, [condition])?.build()?
        };

        // Each aggregate counts only the rows that have the marker.
        let present = Expr::Column(Column::new_unqualified(present));
        let mut aggregates = Vec::new();
        for call in &aggregate.aggr_expr {
            let name = NamePreserver::new_for_projection().save(call);
            let filtered = self.bind_expr(call, &keys)?.transform_down(|expr| match expr {
                Expr::AggregateFunction(mut call) => {
                    let filter =
                        conjunction([present.clone()].into_iter().chain(call.params.filter.map(|filter| *filter)));
                    call.params.filter = filter.map(Box::new);
                    Ok(Transformed::new(Expr::AggregateFunction(call), true, TreeNodeRecursion::Jump))
                }
                other => Ok(Transformed::no(other)),
            })?;
            aggregates.push(name.restore(filtered.data));
        }

        let mut groups: Vec<_> = keys.iter().cloned().map(Expr::Column).collect();
        let Some(sets) = aggregate.group_expr.first() else {
            return Ok(DecorrelatedPlan {
                plan: LogicalPlan::Aggregate(Aggregate::try_new(Arc::new(rows), groups, aggregates)?),
                keys,
            });
        };

        // With grouping sets, only the grand total may consist of just the placeholder row.
        let sets = [sets.clone().map_children(|key| self.bind_named(&key, &keys).map(Transformed::yes))?.data];
        let mut is_positive = |call: Expr| {
            let name = self.names.next("__total");
            aggregates.push(call.alias(&name));
            Expr::Column(Column::new_unqualified(name)).gt(lit(0))
        };
        let is_total =
            conjunction(grouping_set_to_exprlist(&sets)?.into_iter().map(|key| is_positive(grouping(key.clone()))));
        let is_kept = is_positive(count(present)).or(is_total.unwrap_or_else(|| lit(true)));
        groups.extend(sets);
        let plan = LogicalPlan::Aggregate(Aggregate::try_new(Arc::new(rows), groups, aggregates)?);
        Ok(DecorrelatedPlan { plan: LogicalPlan::Filter(Filter::try_new(is_kept, Arc::new(plan))?), keys })
    }

    fn rewrite_window(&self, window: &Window) -> Result<DecorrelatedPlan> {
        let below = self.decorrelate(&window.input)?;
        let mut windows = Vec::new();
        for window in &window.window_expr {
            let name = NamePreserver::new_for_projection().save(window);
            let apart = self.bind_expr(window, &below.keys)?.transform_down(|expr| match expr {
                Expr::WindowFunction(mut call) => {
                    call.params.partition_by.extend(below.key_exprs());
                    Ok(Transformed::new(Expr::WindowFunction(call), true, TreeNodeRecursion::Jump))
                }
                other => Ok(Transformed::no(other)),
            })?;
            windows.push(name.restore(apart.data));
        }
        let plan = LogicalPlan::Window(Window::try_new(windows, Arc::new(below.plan))?);
        Ok(DecorrelatedPlan { plan, keys: below.keys })
    }

    /// Rewrites LIMIT and OFFSET in a correlated subquery as a filter on `row_number()`, so that they apply separately
    /// to each combination of the outer query's values.
    fn rewrite_limit(&self, limit: &Limit) -> Result<DecorrelatedPlan> {
        // Move the limit below a projection, so that it sees the sort.
        if let LogicalPlan::Projection(above) = limit.input.as_ref()
            && matches!(above.input.as_ref(), LogicalPlan::Sort(_))
        {
            let limit = Limit { skip: limit.skip.clone(), fetch: limit.fetch.clone(), input: Arc::clone(&above.input) };
            return self
                .rewrite_projection(&Projection::try_new(above.expr.clone(), Arc::new(LogicalPlan::Limit(limit)))?);
        }

        let (sorts, input) = match limit.input.as_ref() {
            LogicalPlan::Sort(sort) => (sort.expr.as_slice(), &sort.input),
            _ => (&[][..], &limit.input),
        };
        let below = self.decorrelate(input)?;
        let columns = below.plan.schema().columns().into_iter().map(Expr::Column).collect();
        let number = row_number().partition_by(below.key_exprs());
        let number =
            if sorts.is_empty() { number } else { number.order_by(self.bind_sorts(sorts, &below.keys)?) }.build()?;
        let name = self.names.next("__row");
        let numbered = Window::try_new(vec![number.alias(&name)], Arc::new(below.plan))?;

        let row_position = || cast(Expr::Column(Column::new_unqualified(name.clone())), DataType::Int64);
        // NULL is the same as leaving the clause out.
        let count = |expr: &Expr, absent: i64| {
            self.bind_expr(expr, &below.keys).map(|rows| coalesce(vec![cast(rows, DataType::Int64), lit(absent)]))
        };
        let skip = limit.skip.as_deref().map(|rows| count(rows, 0)).transpose()?;
        let fetch = limit.fetch.as_deref().map(|rows| count(rows, i64::MAX)).transpose()?;
        let first = skip.clone().map(|skip| row_position().gt(skip));
        let last = fetch.map(|fetch| skip.map_or_else(row_position, |skip| row_position() - skip).lt_eq(fetch));

        let mut plan = LogicalPlan::Window(numbered);
        if let Some(condition) = conjunction(first.into_iter().chain(last)) {
            plan = LogicalPlan::Filter(Filter::try_new(condition, Arc::new(plan))?);
        }
        let plan = LogicalPlan::Projection(Projection::try_new(columns, Arc::new(plan))?);
        Ok(DecorrelatedPlan { plan, keys: below.keys })
    }

    fn rewrite_union(&self, union: &Union) -> Result<DecorrelatedPlan> {
        let names: Vec<String> = self.columns.iter().map(|_| self.names.next("__outer")).collect();
        let places: Vec<String> = union.schema.fields().iter().map(|_| self.names.next("__column")).collect();
        let mut inputs = Vec::new();
        for input in &union.inputs {
            let below = self.decorrelate(input)?;
            let input_columns = input.schema().columns();
            let columns = below.keys.iter().chain(&input_columns).cloned().zip(names.iter().chain(&places));
            let columns = columns.map(|(column, name)| Expr::Column(column).alias(name)).collect();
            inputs.push(Arc::new(LogicalPlan::Projection(Projection::try_new(columns, Arc::new(below.plan))?)));
        }
        let united = LogicalPlan::Union(Union::try_new_with_loose_types(inputs)?);
        let bare = |name: &String| Expr::Column(Column::new_unqualified(name));
        let mut columns: Vec<Expr> = names.iter().map(bare).collect();
        for (place, (table, field)) in places.iter().zip(union.schema.iter()) {
            columns.push(bare(place).alias_qualified(table.cloned(), field.name()));
        }
        let plan = LogicalPlan::Projection(Projection::try_new(columns, Arc::new(united))?);
        Ok(DecorrelatedPlan { plan, keys: names.into_iter().map(Column::new_unqualified).collect() })
    }

    /// Renames the columns that carry the outer query's values, so that two decorrelated plans can be joined without a
    /// name conflict.
    fn rename_keys(&self, decorrelated: DecorrelatedPlan) -> Result<DecorrelatedPlan> {
        let mut keys = Vec::new();
        let columns = decorrelated.plan.schema().columns().into_iter().map(|column| {
            match decorrelated.keys.iter().position(|key| *key == column) {
                Some(at) => {
                    let name = self.names.next("__outer");
                    keys.push((at, Column::new_unqualified(&name)));
                    Expr::Column(column).alias(name)
                }
                None => Expr::Column(column),
            }
        });
        let plan =
            LogicalPlan::Projection(Projection::try_new(columns.collect(), Arc::new(decorrelated.plan.clone()))?);
        keys.sort_by_key(|(at, _)| *at);
        Ok(DecorrelatedPlan { plan, keys: keys.into_iter().map(|(_, key)| key).collect() })
    }

    fn rewrite_join(&self, join: &Join) -> Result<DecorrelatedPlan> {
        use JoinType::{Full, Inner, Left, LeftAnti, LeftMark, LeftSemi, Right, RightAnti, RightMark, RightSemi};
        let is_left_correlated = self.is_referenced_by(&join.left)?;
        let is_right_correlated = self.is_referenced_by(&join.right)?;

        // A preserved side must carry the outer values, even if it has no outer references itself.
        let (left_has_keys, right_has_keys) = match join.join_type {
            Inner => (is_left_correlated || !is_right_correlated, is_right_correlated),
            Left | LeftSemi | LeftAnti | LeftMark => (true, is_right_correlated),
            Right | RightSemi | RightAnti | RightMark => (is_left_correlated, true),
            Full => (true, true),
        };
        let rewrite_side = |has_keys: bool, plan: &Arc<LogicalPlan>| match has_keys {
            true => self.decorrelate(plan),
            false => Ok(DecorrelatedPlan { plan: plan.as_ref().clone(), keys: Vec::new() }),
        };
        let first = rewrite_side(left_has_keys, &join.left)?;
        let second = rewrite_side(right_has_keys, &join.right)?;
        let second = if left_has_keys && right_has_keys { self.rename_keys(second)? } else { second };

        // If both sides carry the outer values, those must also be equal.
        let keys = if matches!(join.join_type, Right | RightSemi | RightAnti | RightMark) || !left_has_keys {
            &second
        } else {
            &first
        };
        let keys = keys.keys.clone();
        let on = first.key_exprs().into_iter().zip(second.key_exprs()).collect();
        let equal =
            join.on.iter().map(|(left_key, right_key)| self.bind_expr(&left_key.clone().eq(right_key.clone()), &keys));
        let mut conditions = equal.collect::<Result<Vec<_>>>()?;
        conditions.extend(join.filter.as_ref().map(|filter| self.bind_expr(filter, &keys)).transpose()?);
        let join_columns = join.schema.columns();
        let plan =
            null_safe_join(Arc::new(first.plan), Arc::new(second.plan), on, conjunction(conditions), join.join_type)?;
        if join.join_type != Full {
            return Ok(DecorrelatedPlan { plan, keys });
        }

        // In a full join either side may be missing, so each outer value is taken from the side that has it.
        let names: Vec<String> = keys.iter().map(|_| self.names.next("__outer")).collect();
        let sides = first.keys.into_iter().zip(second.keys).zip(&names);
        let either = |((left_key, right_key), name): ((Column, Column), &String)| {
            coalesce(vec![Expr::Column(left_key), Expr::Column(right_key)]).alias(name)
        };
        let columns = sides.map(either).chain(join_columns.into_iter().map(Expr::Column)).collect();
        let plan = LogicalPlan::Projection(Projection::try_new(columns, Arc::new(plan))?);
        Ok(DecorrelatedPlan { plan, keys: names.into_iter().map(Column::new_unqualified).collect() })
    }
}
