//! Joins on IS NOT DISTINCT FROM with ordinary keys.
//!
//! DataFusion marks the whole join as one in which NULL equals NULL. Later rules move keys from one join to another,
//! without regard to that mark.

use datafusion::common::NullEquality;
use datafusion::logical_expr::LogicalPlan;

use crate::plan::decorrelate::null_safe_join;
use crate::plan::rule_wrapper::{Rule, wrap_rule};

/// Wraps the rule that finds the keys of joins.
pub(in crate::plan) fn spell_out_null_equality(rule: Rule) -> Rule {
    wrap_rule(rule, "extract_equijoin_predicate", |rule, plan, config| {
        let was_marked = matches!(&plan, LogicalPlan::Join(join) if join.null_equality == NullEquality::NullEqualsNull);
        rule.rewrite(plan, config)?.map_data(|plan| match plan {
            LogicalPlan::Join(join) if !was_marked && join.null_equality == NullEquality::NullEqualsNull => {
                null_safe_join(join.left, join.right, join.on, join.filter, join.join_type)
            }
            other => Ok(other),
        })
    })
}
