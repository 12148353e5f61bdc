//! Selects the optimizer rules: DataFusion's, with our corrections, and our own.

pub(super) mod around;
pub(super) mod duplicates;
mod false_orders;
mod fence;
mod filters;
pub(super) mod gather;
mod having;
mod lists;
mod lost_orders;
mod merge_joins;
mod merges;
mod offsets;
mod per_row;
pub(super) mod spills;
mod top_rows;
mod walks;

use std::sync::Arc;

use datafusion::optimizer::Optimizer;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;

use super::runtime::aside::Heeding;
use super::{nearest, pushdown};
use around::{PhysicalRule, Rule};

/// Logical rules that have no effect on a single-table query without subqueries.
const FOR_SEVERAL_TABLES: [&str; 13] = [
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
const PHYSICAL_FOR_SEVERAL_TABLES: [&str; 6] = [
    "aggregate_statistics",
    "join_selection",
    "WindowTopN",
    "LimitPushPastWindows",
    "HashJoinBuffering",
    "SanityCheckPlan",
];

/// A rule that is always disabled. It identifies columns by name, so if both sides of a join have the same name, it
/// mistakes a predicate on both sides for a predicate on one. The logical rules have already pushed predicates down as
/// far as possible.
const BY_NAME: &str = "FilterPushdown";

/// DataFusion's rules without which some plans cannot run. For example, `coalesce` is implemented only as a
/// simplification, and a tags-only scan cannot return other columns.
const REQUIRED: [&str; 15] = [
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
    /// Only the rules without which some plans cannot run.
    Required,
}

impl RuleSet {
    fn includes(self, name: &str) -> bool {
        match self {
            _ if name == BY_NAME => false,
            Self::All => true,
            Self::OneTable => !FOR_SEVERAL_TABLES.contains(&name) && !PHYSICAL_FOR_SEVERAL_TABLES.contains(&name),
            Self::Required => REQUIRED.contains(&name),
        }
    }

    /// Returns the logical optimizer rules of this set, in the order in which they run.
    pub(super) fn logical(self) -> Vec<Rule> {
        let rules = Optimizer::new().rules.into_iter().filter(|rule| self.includes(rule.name()));
        let rules = rules.map(nearest::sparing).map(lists::apart).map(having::pin_conditions);
        let rules = rules.map(duplicates::remove_repeated_keys).chain([Arc::new(per_row::ComputedListMembers) as Rule]);
        rules.map(|rule| Arc::new(Heeding(rule)) as _).collect()
    }

    /// Returns the physical optimizer rules of this set, in the order in which they run. `memory_bytes` is the memory
    /// available to all queries.
    pub(super) fn physical(self, memory_bytes: usize) -> Vec<PhysicalRule> {
        let mut rules = PhysicalOptimizer::default().rules;
        rules.retain(|rule| self.includes(rule.name()));
        if self == Self::All
            && let Some(second) = rules.iter().rposition(|rule| rule.name() == "ProjectionPushdown")
        {
            rules.insert(second, Arc::new(filters::BareFilters));
        }
        let corrected = rules
            .into_iter()
            .map(offsets::fenced)
            .map(false_orders::hide_false_orders)
            .map(merge_joins::keep_filters)
            .map(lost_orders::restore_orders);
        rules = corrected.map(|rule| Arc::new(Heeding(rule)) as _).collect();
        rules.insert(0, Arc::new(pushdown::Pushdowns));
        rules.insert(1, Arc::new(crate::exec::grouped::GroupingSets));
        rules.push(Arc::new(top_rows::SeparateTopRows));
        rules.push(Arc::new(merges::WholeMerges));
        rules.push(Arc::new(spills::LargeLimits::new(memory_bytes)));
        if self != Self::OneTable {
            rules.insert(2, Arc::new(walks::Walks));
            rules.push(Arc::new(walks::Feeds));
            rules.push(Arc::new(crate::exec::held::Holders));
            rules.push(Arc::new(gather::CrossJoins));
        }
        if self == Self::All {
            rules.push(Arc::new(crate::exec::rank::SortedRanks));
        }
        rules
    }
}
