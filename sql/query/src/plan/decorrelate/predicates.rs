//! Expands IN, ANY, ALL and EXISTS according to PostgreSQL's three-valued logic, wherever they are not a plain WHERE
//! condition.
//!
//! DataFusion's joins treat NULL as false, which is correct only where the result merely decides whether a row is kept.
//!
//! Start reading at [`expand_predicates`].

use std::sync::Arc;

use arrow::datatypes::Field;
use datafusion::common::alias::AliasGenerator;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Column, DFSchema, Result, ScalarValue, Spans};
use datafusion::functions_aggregate::array_agg::array_agg_udaf;
use datafusion::functions_aggregate::expr_fn::{count, max, min};
use datafusion::logical_expr::expr::{
    AggregateFunction, Exists, InSubquery, ScalarFunction, SetComparison, SetQuantifier,
};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::logical_plan::{Aggregate, Projection, SubqueryAlias};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    BinaryExpr, Expr, Filter, JoinType, LogicalPlan, LogicalPlanBuilder, Operator, Subquery, binary_expr, case, ident,
    lit, when,
};

use super::members::{Members, row_fields};
use super::operands::{filter_volatile_join, move_operands_to_input};
use super::{datafusion_can_decorrelate, has_subqueries, is_min_or_max, node_has_subqueries, outer_columns};
use crate::copies::CopyMark;
use crate::plan::sharing::is_repeatable;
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
    let names = AliasGenerator::new();
    plan.rewrite_nodes_up(|node| match node_has_subqueries(&node) {
        true => expand_node(node, has_chars, &names).map(Transformed::yes),
        false => Ok(Transformed::no(node)),
    })
    .data()
}

/// Expands the predicates in the expressions of one node.
fn expand_node(node: LogicalPlan, has_chars: bool, names: &AliasGenerator) -> Result<LogicalPlan> {
    let rewrite = |node: LogicalPlan, rewrite: &dyn Fn(Expr) -> Result<Expr>| {
        let preserver = NamePreserver::new(&node);
        node.rewrite_exprs(|expr| Ok(Transformed::yes(preserver.save(&expr).restore(rewrite(expr)?)))).data()
    };
    let output = Arc::clone(node.schema());
    let input = merge_schema(&node.inputs());
    let node = filter_volatile_join(node)?;
    let node = rewrite(node, &|expr| super::guarded::copy_guards(expr, &input))?;
    let node = move_operands_to_input(&node, names, |list| expand_node(list, has_chars, names))?.unwrap_or(node);

    // Only these conditions end up in a filter, where DataFusion can turn IN and EXISTS into joins.
    let is_condition = match &node {
        LogicalPlan::Join(join) => join.join_type == JoinType::Inner || crate::plan::asof_join::has_asof_join(&node),
        other => matches!(other, LogicalPlan::Filter(_)),
    };
    let rewriter = SubqueryRewriter { schema: merge_schema(&node.inputs()), has_chars, names };
    let expand =
        |expr| if is_condition { rewriter.rewrite_condition(expr, true) } else { rewriter.rewrite_value(expr) };
    super::drop_added_columns(rewrite(node, &expand)?.recompute_schema()?, &output)
}

/// Rewrites `EXISTS (…)` as `(SELECT count(1) > 0 FROM …)`.
pub(super) fn exists_as_count(query: &Subquery, negated: bool) -> Result<Expr> {
    let mut rows = Arc::clone(&query.subquery);
    if outer_columns(&rows)?.is_empty() {
        rows = Arc::new(LogicalPlanBuilder::from(rows).limit(0, Some(1))?.build()?);
    }
    let op = if negated { Operator::Eq } else { Operator::Gt };
    aggregate_subquery(&rows, [count(lit(1_i64))], |[count]| Ok(binary_expr(count, op, lit(0_i64))))
}

/// Builds the scalar subquery `(SELECT value FROM (SELECT aggregates FROM rows))`.
fn aggregate_subquery<const N: usize>(
    rows: &Arc<LogicalPlan>,
    aggregates: [Expr; N],
    value: impl FnOnce([Expr; N]) -> Result<Expr>,
) -> Result<Expr> {
    let groups = Aggregate::try_new(Arc::clone(rows), Vec::new(), aggregates.into())?;
    let columns = std::array::from_fn(|at| Expr::Column(Column::from(groups.schema.qualified_field(at))));
    let value = value(columns)?.alias("value");
    let plan = LogicalPlan::Projection(Projection::try_new(vec![value], Arc::new(LogicalPlan::Aggregate(groups)))?);
    Ok(Expr::ScalarSubquery(to_subquery(plan)))
}

pub(super) fn to_subquery(plan: LogicalPlan) -> Subquery {
    let outer_ref_columns = plan.all_out_ref_exprs();
    Subquery { subquery: Arc::new(plan), outer_ref_columns, spans: Spans::new() }
}

/// Builds `(SELECT FROM members WHERE condition)`.
fn select_where(members: &Members, condition: Expr) -> Result<Subquery> {
    Ok(to_subquery(LogicalPlan::Filter(Filter::try_new(condition, Arc::clone(&members.rows))?)))
}

/// Builds the value of ANY from the `comparison` of each member, with a single copy of the subquery.
fn aggregate_comparisons(members: &Members, comparison: Expr) -> Result<Expr> {
    let rank = case(comparison).when(lit(true), lit(2_i64)).when(lit(false), lit(0_i64)).otherwise(lit(1_i64))?;
    let ranks = LogicalPlan::Projection(Projection::try_new(vec![rank.alias("__rank")], Arc::clone(&members.rows))?);
    aggregate_subquery(&Arc::new(ranks), [max(ident("__rank"))], |[best]| {
        case(best).when(lit(2_i64), lit(true)).when(lit(1_i64), unknown()).otherwise(lit(false))
    })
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

fn unknown() -> Expr {
    Expr::Literal(ScalarValue::Boolean(None), None)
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
struct SubqueryRewriter<'a> {
    schema: DFSchema,
    /// Whether the plan has a value of the type CHAR(n).
    has_chars: bool,
    names: &'a AliasGenerator,
}

impl SubqueryRewriter<'_> {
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
            // Below an OR, DataFusion would select an unqualified column of the subquery twice. Coercion may add one.
            if is_uncorrelated && !is_conjunct {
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
        let members = Members::find(&in_subquery.expr, Operator::Eq, &in_subquery.subquery)?;
        let subquery = select_where(&members, self.compare(&in_subquery.expr, Operator::Eq, &members)?)?;
        self.rewrite_condition(Expr::Exists(Exists { subquery, negated: false }), is_conjunct)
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
        // The forms below ask the subquery several questions, which must be about the same rows.
        let mut members = Members::find(&expr, op, query)?;
        if !is_repeatable(&members.rows) {
            if !outer_columns(&members.rows)?.is_empty() {
                return aggregate_comparisons(&members, self.compare(&expr, op, &members)?);
            }
            members = members.with_table_name(&CopyMark::SameRows.build_name(&self.names.next("__members"), 0))?;
        }

        let comparison = self.compare(&expr, op, &members)?;
        let exists_where = |condition| exists_as_count(&select_where(&members, condition)?, false);
        let ([member], None) = (members.fields.as_slice(), row_fields(&expr)) else {
            return when(exists_where(comparison.clone())?, lit(true))
                .when(exists_where(comparison.is_null())?, unknown())
                .otherwise(lit(false));
        };

        // An inequality holds for some value if it holds for the least or the greatest one.
        let compare_with = |aggregate: fn(Expr) -> Expr| {
            let extreme = aggregate_subquery(&members.rows, [aggregate(member.clone())], |[extreme]| Ok(extreme));
            extreme.map(|extreme| binary_expr(expr.clone(), op, extreme))
        };
        // The extreme of a VARCHAR is a TEXT, whose trailing spaces would count beside a CHAR(n).
        let has_extremes = !(self.has_chars && may_be_varchar(query.subquery.schema().field(0)));
        let found = match op {
            Operator::Lt | Operator::LtEq if has_extremes => compare_with(max)?,
            Operator::Gt | Operator::GtEq if has_extremes => compare_with(min)?,
            Operator::NotEq if has_extremes => compare_with(min)?.or(compare_with(max)?),
            _ => exists_where(comparison)?,
        };

        // The state is 0 for no rows, 1 for rows without a NULL, and 2 for rows with a NULL.
        let state = aggregate_subquery(&members.rows, [count(lit(1_i64)), count(member.clone())], |[total, known]| {
            when(total.clone().gt(known), lit(2_i64)).when(total.gt(lit(0_i64)), lit(1_i64)).otherwise(lit(0_i64))
        })?;
        let is_unknown = expr.is_null().or(state.clone().eq(lit(2_i64)));
        when(found, lit(true)).when(state.eq(lit(0_i64)), lit(false)).when(is_unknown, unknown()).otherwise(lit(false))
    }

    /// Builds `operand op member` for use inside the subquery, where the operand's columns are outer references.
    fn compare(&self, operand: &Expr, op: Operator, members: &Members) -> Result<Expr> {
        let outside = operand.clone().transform_up(|expr| match expr {
            Expr::Column(column) => {
                let field = Arc::clone(self.schema.qualified_field_from_column(&column)?.1);
                Ok(Transformed::yes(Expr::OuterReferenceColumn(field, column)))
            }
            other => Ok(Transformed::no(other)),
        })?;
        members.compare(&outside.data, op)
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
        let rows = aggregate_subquery(plan, [Expr::AggregateFunction(call)], |[rows]| Ok(rows))?;
        Ok(Some(Expr::ScalarFunction(ScalarFunction::new_udf(Arc::clone(single_element_function()), vec![rows]))))
    }
}
