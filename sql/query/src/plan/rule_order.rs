//! Lists the optimizer rules in order: DataFusion's, with our corrections, and our own.

use std::sync::Arc;

use datafusion::optimizer::Optimizer;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;

use super::asof_join;
use super::rule_wrapper::{PhysicalRule, Rule, node_rule, plan_rule};
use super::rules::{
    coalesce, memoize, pushdown, range_joins, run_aggregates, spills, streaming_windows, widening_casts,
};
use super::runtime::planner_pool::CancellableRule;
use super::workarounds::{
    duplicates, dynamic_filters, equal_literals, false_constants, false_orders, filters, in_lists, lost_keys,
    lost_orders, merge_joins, merges, nested_loops, null_keys, offsets, per_row, pinned_filters, top_k,
};
use crate::exec::{grouping_sets, partition_window, rank};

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
        let optimizes = self != Self::Required;
        let joins = self != Self::OneTable;
        let before = [
            (true, plan_rule("pushdowns", pushdown::push_into_scans)),
            (true, node_rule("grouping_sets", grouping_sets::hide_input_properties)),
            (joins, plan_rule("walks", streaming_windows::stream_windows)),
            (optimizes, node_rule("memoize", memoize::memoize_expressions)),
            (true, node_rule("false_constants", false_constants::protect_filter)),
        ];
        let after = [
            (true, node_rule("separate_top_rows", top_k::correct_input_sorts)),
            (true, node_rule("whole_merges", merges::extend_merge_order)),
            (true, node_rule("large_limits", move |node| spills::replace_large_top_k(node, memory_bytes))),
            (joins, node_rule("feeds", streaming_windows::finalize_inputs)),
            (joins, node_rule("partition_windows", partition_window::replace_window)),
            (joins, node_rule("gather_cross_joins", coalesce::gather_cross_join)),
            (joins, node_rule("nested_loop_spills", nested_loops::guard_left_input)),
            (joins && optimizes, node_rule("sorted_ranks", rank::replace_ranking)),
            (optimizes, node_rule("run_aggregates", run_aggregates::aggregate_by_runs)),
        ];
        let all = before.into_iter().chain(self.list_corrected_rules().map(|rule| (true, rule))).chain(after);
        all.filter_map(|(is_used, rule)| is_used.then_some(rule)).collect()
    }

    /// Returns DataFusion's physical rules, with our workarounds.
    fn list_corrected_rules(self) -> impl Iterator<Item = PhysicalRule> {
        let mut rules = PhysicalOptimizer::default().rules;
        rules.retain(|rule| self.includes(rule.name()));
        if self == Self::All
            && let Some(second) = rules.iter().rposition(|rule| rule.name() == PROJECTION_RULE)
        {
            rules.insert(second, node_rule("bare_filters", filters::split_projection));
        }
        rules
            .into_iter()
            .map(range_joins::replace_after_selection)
            .map(offsets::fence_offsets)
            .map(false_orders::hide_false_orders)
            .map(merge_joins::keep_filters)
            .map(dynamic_filters::route_by_position)
            .map(lost_orders::restore_orders)
            .map(|rule| Arc::new(CancellableRule(rule)) as _)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::rule_wrapper;

    #[test]
    fn our_rules_keep_their_order() {
        let first = "pushdowns grouping_sets";
        let sorts = "separate_top_rows whole_merges large_limits";
        let joins = format!("{sorts} feeds partition_windows gather_cross_joins nested_loop_spills");
        for (set, expected) in [
            (
                RuleSet::All,
                format!("walks memoize false_constants * bare_filters * {joins} sorted_ranks run_aggregates"),
            ),
            (RuleSet::OneTable, format!("memoize false_constants * {sorts} run_aggregates")),
            (RuleSet::Required, format!("walks false_constants * {joins}")),
        ] {
            let rules = set.physical(1 << 30);
            let mut names: Vec<_> = rules
                .iter()
                .map(|rule| if rule_wrapper::is_datafusion_rule(rule.name()) { "*" } else { rule.name() })
                .collect();
            names.dedup();
            assert_eq!(names.join(" "), format!("{first} {expected}"));
        }
    }

    #[test]
    fn every_named_rule_exists() {
        let lists =
            [&MULTI_TABLE_RULES[..], &MULTI_TABLE_PHYSICAL_RULES, &REQUIRED_RULES, &[DISABLED_RULE, PROJECTION_RULE]];
        for name in lists.concat() {
            assert!(rule_wrapper::is_datafusion_rule(name), "DataFusion has no rule named {name}");
        }
        // Each wrapper asserts that its rule exists.
        RuleSet::All.logical();
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic = "DataFusion has no rule named renamed"]
    fn a_wrapper_notices_that_its_rule_is_gone() {
        let rule = Optimizer::new().rules.remove(0);
        rule_wrapper::wrap_rule(rule, "renamed", |rule, plan, config| rule.rewrite(plan, config));
    }
}
