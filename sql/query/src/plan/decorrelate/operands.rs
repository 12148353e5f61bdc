//! Computes the operand of IN, ANY or ALL before the comparison, if its value could differ between the copies that the
//! expansion makes. `random() IN (SELECT …)` would otherwise draw a number for each row of the subquery.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::alias::AliasGenerator;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::logical_expr::expr::{InSubquery, SetComparison};
use datafusion::logical_expr::{Expr, Filter, Join, JoinType, LogicalPlan, Projection, ident};
use sql_context::error::{to_datafusion, unsupported_subquery};

use super::members::row_fields;
use crate::plan::sharing::is_repeatable_expr;
use crate::tree::{PlanTree, Tree};

/// Returns a node whose unrepeatable operands are new columns of its input, or `None` if it has none. `prepare` is
/// applied to the projection that computes them.
pub(super) fn move_operands_to_input(
    node: &LogicalPlan,
    names: &AliasGenerator,
    prepare: impl FnOnce(LogicalPlan) -> Result<LogicalPlan>,
) -> Result<Option<LogicalPlan>> {
    let [input] = node.inputs()[..] else {
        // Equal subqueries in a join condition share their value, but calls do not.
        return if has_volatile_operand(node) { Err(to_datafusion(unsupported_subquery())) } else { Ok(None) };
    };
    if !node.any_expr(|expr| find_operand(expr).is_some_and(|operand| !is_repeatable_expr(operand))) {
        return Ok(None);
    }

    let mut columns: Vec<Expr> = input.schema().columns().into_iter().map(Expr::Column).collect();
    let moved = std::cell::RefCell::new(&mut columns);
    let move_value = |value: Expr| {
        if is_repeatable_expr(&value) {
            return Ok(Transformed::no(value));
        }
        let name = names.next("__operand");
        moved.borrow_mut().push(value.alias(&name));
        Ok(Transformed::yes(ident(name)))
    };
    let move_operand = |mut expr: Expr| {
        let (Expr::InSubquery(InSubquery { expr: operand, .. })
        | Expr::SetComparison(SetComparison { expr: operand, .. })) = &mut expr
        else {
            return Ok(Transformed::no(expr));
        };
        let value = std::mem::take(&mut **operand);
        **operand =
            if row_fields(&value).is_some() { value.map_children(move_value)? } else { move_value(value)? }.data;
        Ok(Transformed::new(expr, true, TreeNodeRecursion::Jump))
    };
    let has_operand = |expr: &Expr| find_operand(expr).is_some();
    let node = crate::tree::rewrite_expressions(node.clone(), has_operand, |expr| {
        Ok(Transformed::yes(expr.transform_down(move_operand)?.data))
    })?;

    let input = prepare(LogicalPlan::Projection(Projection::try_new(columns, Arc::new(input.clone()))?))?;
    node.data.map_children(|_| Ok(Transformed::yes(input.clone())))?.data.recompute_schema().map(Some)
}

/// Moves the condition of an inner join to a filter above it, if it has a volatile operand.
pub(super) fn filter_volatile_join(node: LogicalPlan) -> Result<LogicalPlan> {
    match &node {
        LogicalPlan::Join(join @ Join { join_type: JoinType::Inner, filter: Some(condition), .. })
            if has_volatile_operand(&node) =>
        {
            let pairs = Arc::new(LogicalPlan::Join(Join { filter: None, ..join.clone() }));
            Filter::try_new(condition.clone(), pairs).map(LogicalPlan::Filter)
        }
        _ => Ok(node),
    }
}

fn has_volatile_operand(node: &LogicalPlan) -> bool {
    node.any_expr(|expr| find_operand(expr).is_some_and(Expr::is_volatile))
}

fn find_operand(expr: &Expr) -> Option<&Expr> {
    match expr {
        Expr::InSubquery(InSubquery { expr, .. }) | Expr::SetComparison(SetComparison { expr, .. }) => Some(expr),
        _ => None,
    }
}
