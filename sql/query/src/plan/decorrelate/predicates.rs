//! Expands IN, ANY, ALL and EXISTS according to PostgreSQL's three-valued logic, wherever they are not a plain WHERE
//! condition.
//!
//! DataFusion's joins treat NULL as false, which is correct only where the result merely decides whether a row is kept.
//!
//! Start reading at [`expand_predicates`].

use std::sync::Arc;

use arrow::datatypes::Field;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, Result, ScalarValue, Spans};
use datafusion::functions_aggregate::array_agg::array_agg_udaf;
use datafusion::functions_aggregate::expr_fn::{count, max, min};
use datafusion::logical_expr::expr::{
    AggregateFunction, Exists, InSubquery, ScalarFunction, SetComparison, SetQuantifier,
};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::logical_plan::{Aggregate, Projection, SubqueryAlias};
use datafusion::logical_expr::utils::{conjunction, merge_schema};
use datafusion::logical_expr::{
    BinaryExpr, Expr, Filter, JoinType, LogicalPlan, LogicalPlanBuilder, Operator, Subquery, binary_expr, lit, when,
};

use super::{datafusion_can_decorrelate, has_subqueries, is_min_or_max, node_has_subqueries, outer_columns};
use crate::tables::layout::ATTNUM;
use crate::tree::{PlanTree, Tree};
use sql_functions::pg::single_element_function;
use syntax::pgtype::PgType;

/// Expands the IN, ANY, ALL and EXISTS subqueries of `plan` that DataFusion would evaluate incorrectly, at every level.
///
/// # Errors
///
/// Fails if DataFusion rejects the rewritten plan.
pub(crate) fn expand_predicates(plan: LogicalPlan) -> Result<LogicalPlan> {
    if !has_subqueries(&plan)? {
        return Ok(plan);
    }
    let has_chars = crate::plan::coerce::has_chars(&plan);
    let spelled = plan.rewrite_nodes_up(|node| {
        if !node_has_subqueries(&node) {
            return Ok(Transformed::no(node));
        }
        let speller = SubqueryRewriter { schema: merge_schema(&node.inputs()), has_chars };
        // Only these conditions end up in a filter, where DataFusion can turn IN and EXISTS into joins.
        let condition = match &node {
            LogicalPlan::Join(join) => {
                join.join_type == JoinType::Inner || crate::plan::asof_join::has_asof_join(&node)
            }
            other => matches!(other, LogicalPlan::Filter(_)),
        };
        let names = NamePreserver::new(&node);
        let node = node.rewrite_exprs(|expr| {
            let name = names.save(&expr);
            let expr = super::guarded::copy_guards(expr, &speller.schema)?;
            let spelled =
                if condition { speller.rewrite_condition(expr, true)? } else { speller.rewrite_value(expr)? };
            Ok(Transformed::yes(name.restore(spelled)))
        })?;
        node.map_data(LogicalPlan::recompute_schema)
    })?;
    Ok(spelled.data)
}

/// Rewrites `EXISTS (…)` as `(SELECT count(1) > 0 FROM …)`.
pub(super) fn exists_as_count(query: &Subquery, negated: bool) -> Result<Expr> {
    let query = match outer_columns(&query.subquery)?.is_empty() {
        true => to_subquery(LogicalPlanBuilder::from(Arc::clone(&query.subquery)).limit(0, Some(1))?.build()?),
        false => query.clone(),
    };
    aggregate_subquery(&query, vec![count(lit(1_i64))], |columns| {
        let [count] = columns else { return lit(true) };
        if negated { count.clone().eq(lit(0_i64)) } else { count.clone().gt(lit(0_i64)) }
    })
}

/// Builds the scalar subquery `(SELECT value FROM (SELECT aggregates FROM …))` over `query`.
fn aggregate_subquery(query: &Subquery, aggregates: Vec<Expr>, value: impl Fn(&[Expr]) -> Expr) -> Result<Expr> {
    let groups = Aggregate::try_new(Arc::clone(&query.subquery), Vec::new(), aggregates)?;
    let columns: Vec<Expr> = groups.schema.columns().into_iter().map(Expr::Column).collect();
    let value = value(&columns).alias("value");
    let plan = LogicalPlan::Projection(Projection::try_new(vec![value], Arc::new(LogicalPlan::Aggregate(groups)))?);
    Ok(Expr::ScalarSubquery(to_subquery(plan)))
}

pub(super) fn to_subquery(plan: LogicalPlan) -> Subquery {
    let outer_ref_columns = plan.all_out_ref_exprs();
    Subquery { subquery: Arc::new(plan), outer_ref_columns, spans: Spans::new() }
}

/// Returns whether a field may be a VARCHAR. Only a table's columns have their final types yet.
fn may_be_varchar(field: &Field) -> bool {
    let is_stored = field.metadata().contains_key(ATTNUM);
    field.data_type().is_string() && (!is_stored || PgType::from_field(field) == PgType::VARCHAR)
}

/// Returns the only output column of a subquery.
fn only_column(query: &Subquery) -> Expr {
    Expr::Column(Column::from(query.subquery.schema().qualified_field(0)))
}

/// Returns the fields of `expr` if it is a row constructor, such as the `(a, b)` in `(a, b) IN (SELECT …)`.
fn row_fields(expr: &Expr) -> Option<&[Expr]> {
    match expr {
        Expr::Alias(alias) => row_fields(&alias.expr),
        Expr::ScalarFunction(call) if call.name() == "struct" => Some(&call.args),
        _ => None,
    }
}

/// Returns whether a plan is `SELECT max(…)` or `SELECT min(…)` without GROUP BY or HAVING.
fn is_scalar_min_max(plan: &LogicalPlan) -> bool {
    let LogicalPlan::Projection(projection) = plan else { return false };
    let LogicalPlan::Aggregate(aggregate) = &*projection.input else { return false };
    projection.expr.len() == 1 && aggregate.group_expr.is_empty() && aggregate.aggr_expr.iter().all(is_min_or_max)
}

fn is_column(expr: &Expr) -> bool {
    match expr {
        Expr::Column(_) => true,
        Expr::Cast(cast) => is_column(&cast.expr),
        _ => false,
    }
}

/// Rewrites the IN, ANY, ALL and EXISTS subqueries of one plan node into forms that handle NULL as PostgreSQL does.
struct SubqueryRewriter {
    schema: DFSchema,
    /// Whether the plan has a value of the type CHAR(n).
    has_chars: bool,
}

impl SubqueryRewriter {
    /// Rewrites the subqueries in a filter condition, where NULL may be treated as false. `is_conjunct` is true if
    /// `expr`
    /// is the entire condition or one of its AND terms, and false below an OR.
    fn rewrite_condition(&self, expr: Expr, is_conjunct: bool) -> Result<Expr> {
        match expr {
            Expr::BinaryExpr(BinaryExpr { left, op: op @ (Operator::And | Operator::Or), right }) => {
                let is_conjunct = is_conjunct && op == Operator::And;
                Ok(binary_expr(
                    self.rewrite_condition(*left, is_conjunct)?,
                    op,
                    self.rewrite_condition(*right, is_conjunct)?,
                ))
            }
            Expr::Not(inner) => match *inner {
                Expr::Exists(Exists { subquery, negated }) => {
                    self.rewrite_condition(Expr::Exists(Exists { subquery, negated: !negated }), is_conjunct)
                }
                Expr::InSubquery(InSubquery { expr, subquery, negated }) => self
                    .rewrite_condition(Expr::InSubquery(InSubquery { expr, subquery, negated: !negated }), is_conjunct),
                other => self.rewrite_value(Expr::Not(Box::new(other))),
            },
            Expr::Exists(exists) if is_conjunct || datafusion_can_decorrelate(&exists.subquery.subquery, false) => {
                Ok(Expr::Exists(exists))
            }
            Expr::SetComparison(SetComparison { expr, subquery, op, quantifier }) => {
                let negated = match (&quantifier, op) {
                    (SetQuantifier::Any, Operator::Eq) => false,
                    (SetQuantifier::All, Operator::NotEq) => true,
                    _ => {
                        return self.rewrite_value(Expr::SetComparison(SetComparison {
                            expr,
                            subquery,
                            op,
                            quantifier,
                        }));
                    }
                };
                self.rewrite_condition(Expr::InSubquery(InSubquery { expr, subquery, negated }), is_conjunct)
            }
            Expr::InSubquery(in_subquery) => self.rewrite_in(in_subquery, is_conjunct),
            other => self.rewrite_value(other),
        }
    }

    /// Rewrites `x IN (SELECT …)` in a filter condition.
    fn rewrite_in(&self, mut in_subquery: InSubquery, is_conjunct: bool) -> Result<Expr> {
        let is_uncorrelated = outer_columns(&in_subquery.subquery.subquery)?.is_empty();
        // A `min` or `max` without GROUP BY returns exactly one row, so IN is the same as `=`.
        if !is_uncorrelated
            && !in_subquery.negated
            && row_fields(&in_subquery.expr).is_none()
            && is_scalar_min_max(&in_subquery.subquery.subquery)
        {
            return self.rewrite_value(binary_expr(
                *in_subquery.expr,
                Operator::Eq,
                Expr::ScalarSubquery(in_subquery.subquery),
            ));
        }

        // Leave the IN to DataFusion where its conversion to a join is correct.
        let is_joinable = is_uncorrelated && (is_conjunct || !in_subquery.negated)
            || !in_subquery.negated && datafusion_can_decorrelate(&in_subquery.subquery.subquery, false);
        // An anti join treats a computed NULL as a value that matches nothing. Any operand other than a column may turn
        // out to be such a NULL.
        let is_joinable = is_joinable && (!in_subquery.negated || is_column(&in_subquery.expr));
        if is_joinable && row_fields(&in_subquery.expr).is_none() {
            // Below an OR, DataFusion would select an unqualified column of the subquery twice.
            let output = in_subquery.subquery.subquery.head_output_expr()?;
            if is_uncorrelated
                && !is_conjunct
                && output.is_some_and(|output| output.column_refs().iter().any(|column| column.relation.is_none()))
            {
                in_subquery.subquery = to_subquery(LogicalPlan::SubqueryAlias(SubqueryAlias::try_new(
                    in_subquery.subquery.subquery,
                    "__members",
                )?));
            }
            return Ok(Expr::InSubquery(InSubquery {
                expr: Box::new(self.rewrite_value(*in_subquery.expr)?),
                ..in_subquery
            }));
        }

        // Otherwise IN becomes EXISTS. NOT IN depends on NULLs, so it is computed as a value.
        if in_subquery.negated {
            return self.rewrite_value(Expr::InSubquery(in_subquery));
        }
        self.rewrite_condition(
            Expr::Exists(self.exists_matching(*in_subquery.expr, Operator::Eq, &in_subquery.subquery)?),
            is_conjunct,
        )
    }

    /// Rewrites an expression whose result is used as a value, so that NULL and false must be distinguished.
    fn rewrite_value(&self, expr: Expr) -> Result<Expr> {
        let spelled = expr.transform_up(|expr| {
            Ok(match expr {
                Expr::Exists(exists) => Transformed::yes(exists_as_count(&exists.subquery, exists.negated)?),
                Expr::InSubquery(InSubquery { expr, subquery, negated }) => {
                    let any = self.expand_any(*expr, Operator::Eq, &subquery)?;
                    Transformed::yes(if negated { Expr::Not(Box::new(any)) } else { any })
                }
                Expr::SetComparison(SetComparison { expr, subquery, op, quantifier }) => {
                    let every = matches!(quantifier, SetQuantifier::All);
                    let Some(op) = (if every { op.negate() } else { Some(op) }) else {
                        return Err(super::to_datafusion(super::unsupported_subquery()));
                    };
                    let any = self.expand_any(*expr, op, &subquery)?;
                    Transformed::yes(if every { Expr::Not(Box::new(any)) } else { any })
                }
                Expr::ScalarSubquery(query) => match self.enforce_single_row(&query)? {
                    Some(only) => Transformed::yes(only),
                    None => Transformed::no(Expr::ScalarSubquery(query)),
                },
                other => Transformed::no(other),
            })
        })?;
        Ok(spelled.data)
    }

    /// Expands `x op ANY (…)`. The result is true if any comparison is true, otherwise NULL if any is NULL, and
    /// otherwise false.
    fn expand_any(&self, expr: Expr, op: Operator, query: &Subquery) -> Result<Expr> {
        if row_fields(&expr).is_some() {
            let found = self.exists_matching(expr.clone(), op, query)?;
            let unknown = self.exists_where(expr, op, query, Expr::is_null)?;
            return when(exists_as_count(&found.subquery, false)?, lit(true))
                .when(exists_as_count(&unknown.subquery, false)?, Expr::Literal(ScalarValue::Boolean(None), None))
                .otherwise(lit(false));
        }

        // An inequality holds for some value if it holds for the least or the greatest one.
        let extreme = |aggregate: fn(Expr) -> Expr| {
            aggregate_subquery(query, vec![aggregate(only_column(query))], |columns| columns[0].clone())
        };
        // The extreme of a VARCHAR is a TEXT, whose trailing spaces would count beside a CHAR(n).
        let has_extremes = !(self.has_chars && may_be_varchar(query.subquery.schema().field(0)));
        let found = match op {
            Operator::Lt | Operator::LtEq if has_extremes => binary_expr(expr.clone(), op, extreme(max)?),
            Operator::Gt | Operator::GtEq if has_extremes => binary_expr(expr.clone(), op, extreme(min)?),
            Operator::NotEq if has_extremes => {
                let least = extreme(min)?;
                let greatest = extreme(max)?;
                binary_expr(binary_expr(expr.clone(), op, least), Operator::Or, binary_expr(expr.clone(), op, greatest))
            }
            _ => {
                let Exists { subquery, negated } = self.exists_matching(expr.clone(), op, query)?;
                exists_as_count(&subquery, negated)?
            }
        };

        // The state is 0 for no rows, 1 for rows without a NULL, and 2 for rows with a NULL.
        let state = aggregate_subquery(query, vec![count(lit(1_i64)), count(only_column(query))], |columns| {
            let [total, known] = columns else { return lit(0_i64) };
            let has_null = total.clone().gt(known.clone());
            let has_rows = total.clone().gt(lit(0_i64));
            let state = when(has_null, lit(2_i64)).when(has_rows, lit(1_i64)).otherwise(lit(0_i64));
            state.unwrap_or_else(|_| lit(0_i64))
        })?;
        let unknown = binary_expr(expr.is_null(), Operator::Or, state.clone().eq(lit(2_i64)));
        when(found, lit(true))
            .when(state.eq(lit(0_i64)), lit(false))
            .when(unknown, Expr::Literal(ScalarValue::Boolean(None), None))
            .otherwise(lit(false))
    }

    /// Builds `EXISTS (SELECT FROM (…) WHERE x op value)`.
    fn exists_matching(&self, expr: Expr, op: Operator, query: &Subquery) -> Result<Exists> {
        self.exists_where(expr, op, query, |condition| condition)
    }

    /// Builds `EXISTS (SELECT FROM query WHERE holds(expr op column))`, where `column` is the subquery's output.
    /// `holds` can wrap the comparison, for example in IS NULL.
    fn exists_where(&self, expr: Expr, op: Operator, query: &Subquery, holds: fn(Expr) -> Expr) -> Result<Exists> {
        let outside = expr.transform_up(|expr| match expr {
            Expr::Column(column) => {
                let field = Arc::clone(self.schema.qualified_field_from_column(&column)?.1);
                Ok(Transformed::yes(Expr::OuterReferenceColumn(field, column)))
            }
            other => Ok(Transformed::no(other)),
        })?;
        let (condition, rows) = match (row_fields(&outside.data), query.subquery.as_ref()) {
            (Some(ours), LogicalPlan::Projection(Projection { expr, input, .. })) if op == Operator::Eq => {
                let theirs = expr.first().and_then(row_fields).unwrap_or_default();
                let pairs = ours.iter().zip(theirs).map(|(left_key, right_key)| left_key.clone().eq(right_key.clone()));
                (conjunction(pairs).unwrap_or_else(|| lit(true)), input)
            }
            _ => (binary_expr(outside.data, op, only_column(query)), &query.subquery),
        };
        let plan = LogicalPlan::Filter(Filter::try_new(holds(condition), Arc::clone(rows))?);
        Ok(Exists { subquery: to_subquery(plan), negated: false })
    }

    /// Adds a run-time check to a correlated scalar subquery that may return more than one row. Returns `None` if no
    /// check is needed.
    fn enforce_single_row(&self, query: &Subquery) -> Result<Option<Expr>> {
        let plan = &query.subquery;
        if plan.max_rows().is_some_and(|rows| rows <= 1) || outer_columns(plan)?.is_empty() {
            return Ok(None);
        }
        let call =
            AggregateFunction::new_udf(array_agg_udaf(), vec![only_column(query)], false, None, Vec::new(), None);
        let rows = aggregate_subquery(query, vec![Expr::AggregateFunction(call)], |columns| columns[0].clone())?;
        Ok(Some(Expr::ScalarFunction(ScalarFunction::new_udf(Arc::clone(single_element_function()), vec![rows]))))
    }
}
