//! Makes all copies of a subplan return the same rows.
//!
//! A plan is a tree, so a CTE with two readers is planned twice, and so is the outer query of a correlated subquery.
//! Copies that are [repeatable](is_repeatable) run separately, each with the conditions and columns of its reader. Any
//! other copy gets a [`Barrier`] with a common name, and only the first that is read runs. The copies stay in the plan,
//! so estimates, cached plans, restarts and EXPLAIN treat them like any other input.
//!
//! Start reading at [`share_marked_queries`].

mod barrier;
mod repeatable;

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::alias::AliasGenerator;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::logical_expr::{Expr, LogicalPlan, Projection, SubqueryAlias};
use sql_context::error::{to_datafusion, unsupported_subquery};
use syntax::function_class::FunctionClass;

use super::decorrelate::outer_columns;
use crate::copies::CopyMark;
use crate::tree::PlanTree;
pub(super) use barrier::{Barrier, BarrierPlanner};
pub(super) use repeatable::{is_repeatable, is_repeatable_expr, is_volatile};

/// Puts barriers into the CTEs and other marked queries that need them. A subquery with side effects gets one too, so
/// that the optimizer cannot remove its unread columns.
pub(super) fn share_marked_queries(plan: LogicalPlan) -> Result<LogicalPlan> {
    // Searching a plan is much cheaper than rewriting it.
    let is_candidate = |node: &LogicalPlan| {
        matches!(node, LogicalPlan::SubqueryAlias(query)
            if CopyMark::from_name(query.alias.table()).is_some() || has_side_effects(&query.input))
    };
    if !plan.any_node(is_candidate) {
        return Ok(plan);
    }

    let mut readers = HashMap::new();
    count_readers(&plan, &mut readers)?;
    plan.rewrite_nodes_down(|node| {
        let LogicalPlan::SubqueryAlias(SubqueryAlias { input, alias, .. }) = &node else {
            return Ok(Transformed::no(node));
        };
        let name = alias.table();
        let is_copied = readers.get(name).is_some_and(|count| *count > 1);
        let needs_barrier = match CopyMark::from_name(name) {
            // A part of the statement that is planned on its own comes here a second time.
            _ if Barrier::find(input).is_some() => false,
            Some(CopyMark::Materialized) => true,
            Some(CopyMark::SameRows) if is_copied => !is_repeatable(input) || has_side_effects(input),
            Some(CopyMark::SameRows) => is_volatile(input) || has_side_effects(input),
            None => has_side_effects(input) && outer_columns(input)?.is_empty(),
        };
        if !needs_barrier {
            return Ok(Transformed::no(node));
        }
        let shared_as = is_copied.then(|| name.to_owned());
        let barrier = Barrier { input: Arc::clone(input), shared_as, is_prunable: false }.into_plan();
        Ok(Transformed::yes(LogicalPlan::SubqueryAlias(SubqueryAlias::try_new(Arc::new(barrier), alias.clone())?)))
    })
    .data()
}

/// Counts the copies of each marked query. One in a recursive term is read in every step, so it counts twice.
fn count_readers(plan: &LogicalPlan, readers: &mut HashMap<String, usize>) -> Result<TreeNodeRecursion> {
    plan.visit_nodes(|node| {
        match node {
            LogicalPlan::SubqueryAlias(query) if CopyMark::from_name(query.alias.table()).is_some() => {
                *readers.entry(query.alias.table().to_owned()).or_default() += 1;
            }
            LogicalPlan::RecursiveQuery(query) => _ = count_readers(&query.recursive_term, readers)?,
            _ => {}
        }
        Ok(TreeNodeRecursion::Continue)
    })
}

/// Returns whether the select list of a subquery has a call that must happen even if nothing reads its result.
fn has_side_effects(plan: &LogicalPlan) -> bool {
    let sleeps = |expr: &Expr| matches!(expr, Expr::ScalarFunction(call) if call.name() == "pg_sleep");
    match plan {
        LogicalPlan::Projection(_) if plan.any_expr(|expr| is_called_for_effect(expr) || sleeps(expr)) => true,
        LogicalPlan::SubqueryAlias(_) => false,
        _ => plan.inputs().into_iter().any(has_side_effects),
    }
}

pub(super) fn is_called_for_effect(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if FunctionClass::of_name(call.name()).is_called_for_effect())
}

/// Returns a plan with the rows of `plan` that may be copied. One of the copies must read all the columns that the
/// others read.
pub(super) fn make_repeatable(plan: &Arc<LogicalPlan>, names: &AliasGenerator) -> Arc<LogicalPlan> {
    if is_repeatable(plan) {
        return Arc::clone(plan);
    }
    let shared_as = Some(names.next("__shared"));
    Arc::new(Barrier { input: Arc::clone(plan), shared_as, is_prunable: true }.into_plan())
}

/// Makes the copies of [`make_repeatable`] equal again, after the optimizer has removed the columns that each does not
/// need. All become the one with the most columns.
pub(super) fn unify_copies(plan: LogicalPlan) -> Result<LogicalPlan> {
    let count_columns = |barrier: &Barrier| barrier.input.schema().fields().len();
    let find_prunable = |node: &LogicalPlan| Barrier::find(node).filter(|barrier| barrier.is_prunable).cloned();
    let mut widest = HashMap::new();
    plan.visit_nodes(|node| {
        if let Some(copy) = find_prunable(node)
            && widest.get(&copy.shared_as).is_none_or(|known| count_columns(known) < count_columns(&copy))
        {
            widest.insert(copy.shared_as.clone(), Barrier { is_prunable: false, ..copy });
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    if widest.is_empty() {
        return Ok(plan);
    }

    plan.rewrite_nodes_down(|node| {
        let Some(copy) = find_prunable(&node) else { return Ok(Transformed::no(node)) };
        let rows = widest[&copy.shared_as].clone().into_plan();
        let columns = node.schema().columns();
        if !columns.iter().all(|column| rows.schema().has_column(column)) {
            return Err(to_datafusion(unsupported_subquery()));
        }
        let columns = columns.into_iter().map(Expr::Column).collect();
        Ok(Transformed::yes(LogicalPlan::Projection(Projection::try_new(columns, Arc::new(rows))?)))
    })
    .data()
}
