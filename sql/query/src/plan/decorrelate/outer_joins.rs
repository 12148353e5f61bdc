//! Decorrelates the subqueries in the condition of an outer, semi or anti join, which cannot become a filter.

use std::sync::Arc;

use datafusion::common::alias::AliasGenerator;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Column, JoinType, Result};
use datafusion::logical_expr::{Expr, Filter, Join, LogicalPlan, LogicalPlanBuilder, Projection, lit};

use super::{SubqueryJoiner, as_subquery, decorrelate_node, distinct, null_safe_join, outer_columns};
use crate::plan::sharing::make_repeatable;
use crate::tree::Tree;
use sql_context::error::{to_datafusion, unsupported_subquery};

/// Computes each subquery below the join, on the side that it refers to.
pub(super) fn decorrelate_condition(join: Join, names: &AliasGenerator) -> Result<LogicalPlan> {
    let node = LogicalPlan::Join(join.clone());
    let mut sides = [&join.left, &join.right].map(|side| SubqueryJoiner::new(side, names));
    let mut needs_both_sides = false;
    let condition = join.filter.clone().unwrap_or_else(|| lit(true)).transform_up(|part| {
        let Some(query) = as_subquery(&part) else { return Ok(Transformed::no(part)) };
        let columns = outer_columns(&query.subquery)?;
        let [left, right] =
            [&join.left, &join.right].map(|side| columns.iter().any(|column| side.schema().has_column(column)));
        if left && right {
            needs_both_sides = true;
            return Ok(Transformed::no(part));
        }
        sides[usize::from(right)].rewrite_value(part, &node, &join.schema).map(Transformed::yes)
    })?;
    let [left, right] = sides.map(|side| side.rows);
    let condition =
        join.on.into_iter().map(|(left_key, right_key)| left_key.eq(right_key)).fold(condition.data, Expr::and);
    let rows = match join.join_type {
        kind if !needs_both_sides => {
            LogicalPlanBuilder::from(left).join_on(Arc::unwrap_or_clone(right), kind, [condition])?.build()?
        }
        kind @ (JoinType::Left | JoinType::LeftSemi | JoinType::LeftAnti) => {
            join_matches(left, right, condition, kind, names)?
        }
        kind @ (JoinType::Right | JoinType::RightSemi | JoinType::RightAnti) => {
            join_matches(right, left, condition, kind.swap(), names)?
        }
        _ => return Err(to_datafusion(unsupported_subquery())),
    };
    let columns = join.schema.columns().into_iter().map(Expr::Column).collect();
    Projection::try_new(columns, Arc::new(rows)).map(LogicalPlan::Projection)
}

/// Finds the matches of the distinct values of `preserved` by an inner join, and then joins them to its rows.
fn join_matches(
    preserved: Arc<LogicalPlan>,
    other: Arc<LogicalPlan>,
    condition: Expr,
    kind: JoinType,
    names: &AliasGenerator,
) -> Result<LogicalPlan> {
    let mut used: Vec<Column> = condition.column_refs().into_iter().cloned().collect();
    condition.apply(|part| {
        if let Some(query) = as_subquery(part) {
            used.extend(outer_columns(&query.subquery)?);
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    let preserved = make_repeatable(&preserved, names);
    let keys: Vec<Expr> =
        preserved.schema().columns().into_iter().filter(|column| used.contains(column)).map(Expr::Column).collect();
    let values = distinct(LogicalPlan::Projection(Projection::try_new(keys.clone(), Arc::clone(&preserved))?));
    let mut outputs: Vec<Expr> = other.schema().columns().into_iter().map(Expr::Column).collect();
    let pairs = LogicalPlanBuilder::from(values).cross_join(Arc::unwrap_or_clone(other))?.build()?;
    let matches = decorrelate_node(LogicalPlan::Filter(Filter::try_new(condition, Arc::new(pairs))?), names)?.data;
    let mut on = Vec::new();
    for key in keys {
        let name = names.next("__outer");
        outputs.push(key.clone().alias(&name));
        on.push((key, Expr::Column(Column::new_unqualified(name))));
    }
    let matches = LogicalPlan::Projection(Projection::try_new(outputs, Arc::new(matches))?);
    null_safe_join(preserved, Arc::new(matches), on, None, kind)
}
