//! Keeps the type of a sum beside an aggregate with DISTINCT.
//!
//! DataFusion computes such a sum as a sum of sums, but for numerics that has a wider type.
//!
//! Without this module, the SQL case `session/series_drops` fails at:
//!
//! ```sql
//! SELECT sum(v), count(DISTINCT tbname) FROM s
//! ```

use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::LogicalPlan;

use crate::plan::rule_wrapper::{Rule, wrap_rule};

/// Undoes that rewrite if it changes a type.
pub(in crate::plan) fn keep_types(rule: Rule) -> Rule {
    wrap_rule(rule, "single_distinct_aggregation_to_group_by", |rule, plan, config| {
        let has_numeric = plan.schema().fields().iter().any(|field| field.data_type().is_decimal());
        if !has_numeric || !matches!(plan, LogicalPlan::Aggregate(_)) {
            return rule.rewrite(plan, config);
        }
        let rewritten = rule.rewrite(plan.clone(), config)?;
        let keeps_types = rewritten.data.schema().logically_equivalent_names_and_types(plan.schema());
        Ok(if keeps_types { rewritten } else { Transformed::no(plan) })
    })
}
