//! Prevents predicates from being pushed down to where their meaning would change.
//!
//! DataFusion pushes a predicate below aggregations, windows and joins unless one of its columns prevents that. But
//! `random()` must be evaluated once for each row at the predicate's original position, and an aggregation without
//! GROUP BY returns a row even if a predicate below it removes all input. Below a barrier, a predicate would remove rows that other readers need.
//!
//! Without this module, the SQL case `query/planner_rules` fails at:
//!
//! ```sql
//! SELECT count(*) FROM t HAVING (SELECT max(k) FROM t) > 9
//! ```

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{Expr, Filter, LogicalPlan};

use crate::plan::rule_wrapper::{Rule, wrap_rule};
use crate::plan::sharing::Barrier;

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

fn is_pinned(condition: &Expr, input: &LogicalPlan) -> bool {
    match input {
        LogicalPlan::TableScan(_) => false,
        LogicalPlan::Aggregate(groups) => {
            let is_fixed = |key: &Expr| !matches!(key, Expr::GroupingSet(_)) && !key.is_volatile();
            condition.is_volatile() || groups.group_expr.is_empty() || !groups.group_expr.iter().all(is_fixed)
        }
        _ => condition.is_volatile() || Barrier::find(input).is_some(),
    }
}
