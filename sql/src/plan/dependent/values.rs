//! Expands IN, ANY, ALL and EXISTS according to PostgreSQL's three-valued logic, wherever they are not a plain WHERE
//! condition.
//!
//! DataFusion's joins treat NULL as false, which is correct only where the result merely decides whether a row is kept.
//!
//! Start reading at [`spell`].

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Column, DFSchema, Result, ScalarValue, Spans};
use datafusion::functions_aggregate::array_agg::array_agg_udaf;
use datafusion::functions_aggregate::expr_fn::{count, max, min};
use datafusion::logical_expr::expr::{
    AggregateFunction, Exists, InSubquery, ScalarFunction, SetComparison, SetQuantifier,
};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::logical_plan::{Aggregate, Projection, SubqueryAlias};
use datafusion::logical_expr::utils::{conjunction, merge_schema};
use datafusion::logical_expr::{BinaryExpr, Expr, Filter, LogicalPlan, Operator, Subquery, lit, when};

use super::{has_subqueries, is_min_or_max, is_plain, outer_columns, reads_subqueries};
use crate::functions::pg::only_one;

/// Expands the IN, ANY, ALL and EXISTS subqueries of `plan` that DataFusion would evaluate incorrectly, at every level.
///
/// # Errors
///
/// Fails if DataFusion rejects the rewritten plan.
pub(crate) fn spell(plan: LogicalPlan) -> Result<LogicalPlan> {
    if !has_subqueries(&plan)? {
        return Ok(plan);
    }
    let spelled = plan.transform_up_with_subqueries(|node| {
        if !reads_subqueries(&node)? {
            return Ok(Transformed::no(node));
        }
        let speller = Speller { schema: merge_schema(&node.inputs()) };
        let condition = matches!(node, LogicalPlan::Filter(_) | LogicalPlan::Join(_));
        let names = NamePreserver::new(&node);
        let node = node.map_expressions(|expr| {
            let name = names.save(&expr);
            let spelled = if condition { speller.condition(expr, true)? } else { speller.value(expr)? };
            Ok(Transformed::yes(name.restore(spelled)))
        })?;
        node.map_data(LogicalPlan::recompute_schema)
    })?;
    Ok(spelled.data)
}

/// Rewrites `EXISTS (…)` as `(SELECT count(1) > 0 FROM …)`.
pub(super) fn counted(query: &Subquery, negated: bool) -> Result<Expr> {
    let rows = || count(lit(1_i64));
    aggregated(query, vec![rows()], |columns| {
        let [count] = columns else { return lit(true) };
        if negated { count.clone().eq(lit(0_i64)) } else { count.clone().gt(lit(0_i64)) }
    })
}

/// Builds the scalar subquery `(SELECT value FROM (SELECT aggregates FROM …))` over `query`.
fn aggregated(query: &Subquery, aggregates: Vec<Expr>, value: impl Fn(&[Expr]) -> Expr) -> Result<Expr> {
    let groups = Aggregate::try_new(Arc::clone(&query.subquery), Vec::new(), aggregates)?;
    let columns: Vec<Expr> = groups.schema.columns().into_iter().map(Expr::Column).collect();
    let value = value(&columns).alias("value");
    let plan = LogicalPlan::Projection(Projection::try_new(vec![value], Arc::new(LogicalPlan::Aggregate(groups)))?);
    Ok(Expr::ScalarSubquery(subquery(plan)))
}

fn subquery(plan: LogicalPlan) -> Subquery {
    let outer_ref_columns = plan.all_out_ref_exprs();
    Subquery { subquery: Arc::new(plan), outer_ref_columns, spans: Spans::new() }
}

/// Returns the only output column of a subquery.
fn column_of(query: &Subquery) -> Expr {
    Expr::Column(Column::from(query.subquery.schema().qualified_field(0)))
}

fn binary(left: Expr, op: Operator, right: Expr) -> Expr {
    Expr::BinaryExpr(BinaryExpr { left: Box::new(left), op, right: Box::new(right) })
}

/// Returns the fields of a row constructor, such as `(a, b) IN (SELECT …)` has on both sides.
fn fields(expr: &Expr) -> Option<&[Expr]> {
    match expr {
        Expr::Alias(alias) => fields(&alias.expr),
        Expr::ScalarFunction(call) if call.name() == "struct" => Some(&call.args),
        _ => None,
    }
}

/// Returns whether a plan is `SELECT max(…)` or `SELECT min(…)` without GROUP BY or HAVING.
fn is_one_extreme(plan: &LogicalPlan) -> bool {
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

/// Expands the subquery expressions of one plan node, whose input has the given schema.
struct Speller {
    schema: DFSchema,
}

impl Speller {
    /// Rewrites a filter condition, in which NULL and false are equivalent. `whole` is true if it is a top-level
    /// conjunct.
    fn condition(&self, expr: Expr, whole: bool) -> Result<Expr> {
        match expr {
            Expr::BinaryExpr(BinaryExpr { left, op: op @ (Operator::And | Operator::Or), right }) => {
                let whole = whole && op == Operator::And;
                Ok(binary(self.condition(*left, whole)?, op, self.condition(*right, whole)?))
            }
            Expr::Not(inner) => match *inner {
                Expr::Exists(Exists { subquery, negated }) => {
                    self.condition(Expr::Exists(Exists { subquery, negated: !negated }), whole)
                }
                Expr::InSubquery(InSubquery { expr, subquery, negated }) => {
                    self.condition(Expr::InSubquery(InSubquery { expr, subquery, negated: !negated }), whole)
                }
                other => self.value(Expr::Not(Box::new(other))),
            },
            Expr::Exists(of) if whole || is_plain(&of.subquery.subquery, false) => Ok(Expr::Exists(of)),
            Expr::SetComparison(SetComparison { expr, subquery, op, quantifier }) => {
                let negated = match (&quantifier, op) {
                    (SetQuantifier::Any, Operator::Eq) => false,
                    (SetQuantifier::All, Operator::NotEq) => true,
                    _ => return self.value(Expr::SetComparison(SetComparison { expr, subquery, op, quantifier })),
                };
                self.condition(Expr::InSubquery(InSubquery { expr, subquery, negated }), whole)
            }
            Expr::InSubquery(of) => self.among(of, whole),
            other => self.value(other),
        }
    }

    /// Rewrites `x IN (SELECT …)` in a filter condition.
    fn among(&self, mut of: InSubquery, whole: bool) -> Result<Expr> {
        let alone = outer_columns(&of.subquery.subquery)?.is_empty();
        // A `min` or `max` without GROUP BY returns exactly one row, so IN is the same as `=`.
        if !alone && !of.negated && fields(&of.expr).is_none() && is_one_extreme(&of.subquery.subquery) {
            return self.value(binary(*of.expr, Operator::Eq, Expr::ScalarSubquery(of.subquery)));
        }
        let joined = alone && (whole || !of.negated) || !of.negated && is_plain(&of.subquery.subquery, false);
        // An anti join treats a computed NULL as a value that matches nothing. Any operand other than a column may turn
        // out to be such a NULL.
        let joined = joined && (!of.negated || is_column(&of.expr));
        if joined && fields(&of.expr).is_none() {
            // Below an OR, DataFusion would select an unqualified column of the subquery twice.
            let output = of.subquery.subquery.head_output_expr()?;
            if alone
                && !whole
                && output.is_some_and(|output| output.column_refs().iter().any(|column| column.relation.is_none()))
            {
                of.subquery =
                    subquery(LogicalPlan::SubqueryAlias(SubqueryAlias::try_new(of.subquery.subquery, "__members")?));
            }
            return Ok(Expr::InSubquery(InSubquery { expr: Box::new(self.value(*of.expr)?), ..of }));
        }
        if of.negated {
            return self.value(Expr::InSubquery(of));
        }
        self.condition(Expr::Exists(self.matching(*of.expr, Operator::Eq, &of.subquery)?), whole)
    }

    /// Rewrites an expression whose result is used as a value, so that NULL and false must be distinguished.
    fn value(&self, expr: Expr) -> Result<Expr> {
        let spelled = expr.transform_up(|expr| {
            Ok(match expr {
                Expr::Exists(of) => Transformed::yes(counted(&of.subquery, of.negated)?),
                Expr::InSubquery(InSubquery { expr, subquery, negated }) => {
                    let any = self.any(*expr, Operator::Eq, &subquery)?;
                    Transformed::yes(if negated { Expr::Not(Box::new(any)) } else { any })
                }
                Expr::SetComparison(SetComparison { expr, subquery, op, quantifier }) => {
                    let every = matches!(quantifier, SetQuantifier::All);
                    let Some(op) = (if every { op.negate() } else { Some(op) }) else {
                        return Err(super::to_datafusion(super::unsupported_subquery()));
                    };
                    let any = self.any(*expr, op, &subquery)?;
                    Transformed::yes(if every { Expr::Not(Box::new(any)) } else { any })
                }
                Expr::ScalarSubquery(query) => match self.only(&query)? {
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
    fn any(&self, expr: Expr, op: Operator, query: &Subquery) -> Result<Expr> {
        if fields(&expr).is_some() {
            let found = self.matching(expr.clone(), op, query)?;
            let unknown = self.compared(expr, op, query, Expr::is_null)?;
            return when(counted(&found.subquery, false)?, lit(true))
                .when(counted(&unknown.subquery, false)?, Expr::Literal(ScalarValue::Boolean(None), None))
                .otherwise(lit(false));
        }
        let extreme =
            |of: fn(Expr) -> Expr| aggregated(query, vec![of(column_of(query))], |columns| columns[0].clone());
        let found = match op {
            Operator::Lt | Operator::LtEq => binary(expr.clone(), op, extreme(max)?),
            Operator::Gt | Operator::GtEq => binary(expr.clone(), op, extreme(min)?),
            Operator::NotEq => {
                let (least, most) = (extreme(min)?, extreme(max)?);
                binary(binary(expr.clone(), op, least), Operator::Or, binary(expr.clone(), op, most))
            }
            _ => {
                let Exists { subquery, negated } = self.matching(expr.clone(), op, query)?;
                counted(&subquery, negated)?
            }
        };
        // The state is 0 for no rows, 1 for rows without a NULL, and 2 for rows with a NULL.
        let state = aggregated(query, vec![count(lit(1_i64)), count(column_of(query))], |columns| {
            let [all, known] = columns else { return lit(0_i64) };
            let null = all.clone().gt(known.clone());
            let some = all.clone().gt(lit(0_i64));
            let state = when(null, lit(2_i64)).when(some, lit(1_i64)).otherwise(lit(0_i64));
            state.unwrap_or_else(|_| lit(0_i64))
        })?;
        let unknown = binary(expr.is_null(), Operator::Or, state.clone().eq(lit(2_i64)));
        when(found, lit(true))
            .when(state.eq(lit(0_i64)), lit(false))
            .when(unknown, Expr::Literal(ScalarValue::Boolean(None), None))
            .otherwise(lit(false))
    }

    /// Builds `EXISTS (SELECT FROM (…) WHERE x op value)`.
    fn matching(&self, expr: Expr, op: Operator, query: &Subquery) -> Result<Exists> {
        self.compared(expr, op, query, |condition| condition)
    }

    /// Builds an EXISTS over the rows of `query` for which `holds`, applied to the comparison `x op value`, is true.
    fn compared(&self, expr: Expr, op: Operator, query: &Subquery, holds: fn(Expr) -> Expr) -> Result<Exists> {
        let outside = expr.transform_up(|expr| match expr {
            Expr::Column(column) => {
                let field = Arc::clone(self.schema.qualified_field_from_column(&column)?.1);
                Ok(Transformed::yes(Expr::OuterReferenceColumn(field, column)))
            }
            other => Ok(Transformed::no(other)),
        })?;
        let (condition, rows) = match (fields(&outside.data), query.subquery.as_ref()) {
            (Some(ours), LogicalPlan::Projection(Projection { expr, input, .. })) if op == Operator::Eq => {
                let theirs = expr.first().and_then(fields).unwrap_or_default();
                let pairs = ours.iter().zip(theirs).map(|(one, other)| one.clone().eq(other.clone()));
                (conjunction(pairs).unwrap_or_else(|| lit(true)), input)
            }
            _ => (binary(outside.data, op, column_of(query)), &query.subquery),
        };
        let plan = LogicalPlan::Filter(Filter::try_new(holds(condition), Arc::clone(rows))?);
        Ok(Exists { subquery: subquery(plan), negated: false })
    }

    /// Adds a run-time check to a correlated scalar subquery that may return more than one row. Returns `None` if no
    /// check is needed.
    fn only(&self, query: &Subquery) -> Result<Option<Expr>> {
        let plan = &query.subquery;
        if plan.max_rows().is_some_and(|rows| rows <= 1) || outer_columns(plan)?.is_empty() {
            return Ok(None);
        }
        let call = AggregateFunction::new_udf(array_agg_udaf(), vec![column_of(query)], false, None, Vec::new(), None);
        let rows = aggregated(query, vec![Expr::AggregateFunction(call)], |columns| columns[0].clone())?;
        Ok(Some(Expr::ScalarFunction(ScalarFunction::new_udf(Arc::clone(only_one()), vec![rows]))))
    }
}
