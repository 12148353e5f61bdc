//! Selects the optimizer rules: DataFusion's, with our corrections, and our own.

pub(super) mod coalesce;
mod memoize;
pub mod pushdown;
pub(super) mod rule_wrapper;
mod run_aggregates;
pub(super) mod series;
pub(super) mod spills;
mod streaming_windows;
pub(crate) mod tuning;
mod widening_casts;

use std::sync::Arc;

use datafusion::optimizer::Optimizer;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;

use super::asof_join;
use super::runtime::planner_pool::CancellableRule;
use super::workarounds::{
    duplicates, dynamic_filters, equal_literals, false_constants, false_orders, filters, in_lists, lost_keys,
    lost_orders, merge_joins, merges, nested_loops, null_keys, offsets, per_row, pinned_filters, top_k,
};
use rule_wrapper::{PhysicalRule, Rule};

/// Logical rules that have no effect on a single-table query without subqueries.
const MULTI_TABLE_RULES: [&str; 13] = [
    "rewrite_set_comparison",
    "optimize_unions",
    "unions_to_filter",
    "eliminate_join",
    "decorrelate_predicate_subquery",
    "scalar_subquery_to_join",
    "decorrelate_lateral_join",
    "extract_equijoin_predicate",
    "eliminate_cross_join",
    "filter_null_join_keys",
    "eliminate_outer_join",
    "extract_leaf_expressions",
    "push_down_leaf_projections",
];

/// Physical rules that a single-table query does not need. They deal with joins, window functions and files, or check
/// the work of other rules.
const MULTI_TABLE_PHYSICAL_RULES: [&str; 6] = [
    "aggregate_statistics",
    "join_selection",
    "WindowTopN",
    "LimitPushPastWindows",
    "HashJoinBuffering",
    "SanityCheckPlan",
];

/// The name of DataFusion's physical filter pushdown rule, which is always disabled. If both sides of a join have a
/// column with the same name, it mistakes a predicate on both sides for a predicate on one. The logical rules have
/// already pushed predicates down as far as possible.
const DISABLED_RULE: &str = "FilterPushdown";

/// The name of the physical rule that pushes projections down. It runs twice.
const PROJECTION_RULE: &str = "ProjectionPushdown";

/// The DataFusion rules that run even with `optimizer = off`, because some plans cannot execute without them. For
/// example, `coalesce` works only after simplification, and a scan that reads only tags needs the other columns pruned.
const REQUIRED_RULES: [&str; 15] = [
    "rewrite_set_comparison",
    "simplify_expressions",
    "replace_distinct_aggregate",
    "decorrelate_predicate_subquery",
    "scalar_subquery_to_join",
    "decorrelate_lateral_join",
    "extract_equijoin_predicate",
    "eliminate_duplicated_expr",
    "eliminate_limit",
    "optimize_projections",
    "OutputRequirements",
    "join_selection",
    "EnsureRequirements",
    "EnsureCooperative",
    "SanityCheckPlan",
];

/// The set of optimizer rules with which a query is planned.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RuleSet {
    All,
    /// Only the rules that affect a single-table query without subqueries or window functions.
    OneTable,
    /// Only the rules that are needed to make a plan executable. Used with `optimizer = off`.
    Required,
}

impl RuleSet {
    fn includes(self, name: &str) -> bool {
        match self {
            _ if name == DISABLED_RULE => false,
            Self::All => true,
            Self::OneTable => !MULTI_TABLE_RULES.contains(&name) && !MULTI_TABLE_PHYSICAL_RULES.contains(&name),
            Self::Required => REQUIRED_RULES.contains(&name),
        }
    }

    /// Returns the logical optimizer rules of this set, in the order in which they run.
    pub(super) fn logical(self) -> Vec<Rule> {
        let rules = Optimizer::new().rules.into_iter().filter(|rule| self.includes(rule.name()));
        let rules = rules
            .map(asof_join::preserve_outer_joins)
            .map(in_lists::prevent_unsafe_merges)
            .map(null_keys::spell_out_null_equality)
            .map(lost_keys::keep_join_keys)
            .map(equal_literals::remove_metadata)
            .map(pinned_filters::pin_conditions)
            .map(|rule| if self == Self::Required { rule } else { widening_casts::narrow_literals(rule) });
        let rules = rules.map(duplicates::remove_repeated_keys).chain([Arc::new(per_row::PerRowListRule) as Rule]);
        rules.map(|rule| Arc::new(CancellableRule(rule)) as _).collect()
    }

    /// Returns the physical optimizer rules of this set, in the order in which they run. `memory_bytes` is the memory
    /// available to all queries.
    pub(super) fn physical(self, memory_bytes: usize) -> Vec<PhysicalRule> {
        let mut rules = PhysicalOptimizer::default().rules;
        rules.retain(|rule| self.includes(rule.name()));
        if self == Self::All
            && let Some(second) = rules.iter().rposition(|rule| rule.name() == PROJECTION_RULE)
        {
            rules.insert(second, Arc::new(filters::SplitFilterProjectionRule));
        }
        let corrected = rules
            .into_iter()
            .map(offsets::fence_offsets)
            .map(false_orders::hide_false_orders)
            .map(merge_joins::keep_filters)
            .map(dynamic_filters::route_by_position)
            .map(lost_orders::restore_orders);
        rules = corrected.map(|rule| Arc::new(CancellableRule(rule)) as _).collect();
        rules.insert(0, Arc::new(pushdown::PushdownRule));
        rules.insert(1, Arc::new(crate::exec::grouping_sets::GroupingSetsRule));
        rules.insert(2, Arc::new(false_constants::FalseConstantRule));
        if self != Self::Required {
            rules.insert(2, Arc::new(memoize::MemoizeRule));
        }
        rules.push(Arc::new(top_k::PartitionedTopKRule));
        rules.push(Arc::new(merges::FullMergeOrderRule));
        rules.push(Arc::new(spills::LargeLimitRule::new(memory_bytes)));
        if self != Self::OneTable {
            rules.insert(2, Arc::new(streaming_windows::StreamingWindowRule));
            rules.push(Arc::new(streaming_windows::FinalizeInputsRule));
            rules.push(Arc::new(crate::exec::partition_window::PartitionWindowRule));
            rules.push(Arc::new(coalesce::CoalesceCrossJoinRule));
            rules.push(Arc::new(nested_loops::NestedLoopSpillRule));
        }
        if self == Self::All {
            rules.push(Arc::new(crate::exec::rank::SortedRankRule));
        }
        if self != Self::Required {
            rules.push(Arc::new(run_aggregates::RunAggregateRule));
        }
        rules
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_named_rule_exists() {
        let lists =
            [&MULTI_TABLE_RULES[..], &MULTI_TABLE_PHYSICAL_RULES, &REQUIRED_RULES, &[DISABLED_RULE, PROJECTION_RULE]];
        for name in lists.concat() {
            assert!(rule_wrapper::is_datafusion_rule(name), "DataFusion has no rule named {name}");
        }
        // Each wrapper asserts that its rule exists.
        RuleSet::All.logical();
        RuleSet::All.physical(1 << 30);
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic = "DataFusion has no rule named renamed"]
    fn a_wrapper_notices_that_its_rule_is_gone() {
        let rule = Optimizer::new().rules.remove(0);
        rule_wrapper::wrap_rule(rule, "renamed", |rule, plan, config| rule.rewrite(plan, config));
    }
}
