//! Prevents predicates from being pushed down to where their meaning would change.
//!
//! DataFusion pushes a predicate below aggregations, windows and joins unless one of its columns prevents that. But
//! `random()` must be evaluated once for each row at the predicate's original position, and an aggregation without
//! GROUP BY returns a row even if a predicate below it removes all input. Below a barrier, a predicate would remove
//! rows that other readers need.
//!
//! Without this module, the SQL case `query/planner_rules` fails at:
//!
//! ```sql
//! SELECT count(*) FROM t HAVING (SELECT max(k) FROM t) > 9
//! ```

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema};
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{Expr, Filter, LogicalPlan};

use crate::plan::rule_wrapper::{Rule, wrap_rule};
use crate::plan::sharing::Barrier;
use crate::tree::{count_nodes, strip_aliases};

/// The most nodes that copies of expressions may add to a condition when it passes one node of the plan.
const COPIED_NODES_MAX: usize = 100;

/// Wraps DataFusion's filter pushdown rule so that it does not move predicates whose meaning would change, such as
/// those that call `random()`. Returns other rules unchanged.
pub(crate) fn pin_conditions(rule: Rule) -> Rule {
    wrap_rule(rule, "push_down_filter", |rule, plan, config| {
        // The rule merges adjacent filters before it pushes them.
        let mut conditions = Vec::new();
        let mut input = &plan;
        while let LogicalPlan::Filter(filter) = input {
            conditions.splice(..0, split_conjunction(&filter.predicate));
            input = &filter.input;
        }
        let (pinned, movable): (Vec<_>, Vec<_>) = conditions.into_iter().partition(|part| is_pinned(part, input));
        let Some(pinned) = conjunction(pinned.into_iter().cloned()) else { return rule.rewrite(plan, config) };
        let Some(movable) = conjunction(movable.into_iter().cloned()) else { return Ok(Transformed::no(plan)) };
        // The optimizer visits the lower filter next.
        let lower = LogicalPlan::Filter(Filter::try_new(movable, Arc::new(input.clone()))?);
        Ok(Transformed::yes(LogicalPlan::Filter(Filter::try_new(pinned, Arc::new(lower))?)))
    })
}

/// Returns whether a condition grows too much below a node whose first columns are `outputs`. Each use of a column
/// would become a copy of its expression, so a condition could double with each WITH query that it passes.
fn multiplies(condition: &Expr, outputs: &[Expr], schema: &DFSchema) -> bool {
    let count_added = |(column, uses): (&Column, usize)| {
        let output = schema.maybe_index_of_column(column).and_then(|at| outputs.get(at));
        output.filter(|_| uses > 1).map_or(0, |output| uses * (count_nodes(strip_aliases(output)) - 1))
    };
    condition.column_refs_counts().into_iter().map(count_added).sum::<usize>() > COPIED_NODES_MAX
}

fn is_pinned(condition: &Expr, input: &LogicalPlan) -> bool {
    match input {
        LogicalPlan::TableScan(_) => false,
        LogicalPlan::Projection(list) if multiplies(condition, &list.expr, &list.schema) => true,
        LogicalPlan::Aggregate(groups) if multiplies(condition, &groups.group_expr, &groups.schema) => true,
        LogicalPlan::Aggregate(groups) => {
            let is_fixed = |key: &Expr| !matches!(key, Expr::GroupingSet(_)) && !key.is_volatile();
            condition.is_volatile() || groups.group_expr.is_empty() || !groups.group_expr.iter().all(is_fixed)
        }
        _ => condition.is_volatile() || Barrier::find(input).is_some(),
    }
}
