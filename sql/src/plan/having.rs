//! Keeps a HAVING with `random()` above the groups. DataFusion takes a condition without columns for one on the keys, and so decides
//! it for each row.

use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::LogicalPlan;

use super::around::{Rule, around};

/// Returns the rule, which leaves such a condition alone if it is the one that pushes filters down.
pub(super) fn keeping_volatile(rule: Rule) -> Rule {
    around(rule, "push_down_filter", |rule, plan, config| match &plan {
        LogicalPlan::Filter(filter) if is_grouped(&filter.input) && filter.predicate.is_volatile() => {
            Ok(Transformed::no(plan))
        }
        _ => rule.rewrite(plan, config),
    })
}

/// The rule merges adjacent filters before it pushes them.
fn is_grouped(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Filter(filter) => is_grouped(&filter.input),
        other => matches!(other, LogicalPlan::Aggregate(_)),
    }
}
