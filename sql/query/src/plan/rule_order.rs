//! Lists all passes over a query in the order in which they run.
//!
//! | Stage | Works on | Passes |
//! |---|---|---|
//! | 1 | The syntax, for each query and view | `lower::prepare_query` lists them. They precede the planner. |
//! | 2 | The new plan | [`assign_types`], and then [`complete_typed_plan`]. A cached query keeps the result. |
//! | 3 | The plan of one execution | [`bind_values`] |
//! | 4 | The same | [`optimize_plan`], which includes [`RuleSet::logical`] |
//! | 5 | The optimized plan | `tuning::tune_plan` orders the joins by the sizes of tables, and chooses the threads. |
//! | 6 | The same | [`prepare_physical_planning`] |
//! | 7 | The physical plan | [`RuleSet::physical`] |
//! | 8 | The finished plan | `evaluate_row_by_row` and `keep_branch_order`, which no rule may undo |

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use datafusion::catalog::Session;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::execution_props::ExecutionProps;
use datafusion::logical_expr::{LogicalPlan, lit};
use datafusion::optimizer::Optimizer;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;
use sql_context::error::{to_datafusion, unsupported_subquery};
use sql_context::settings::Pushdown;

use super::rule_wrapper::{PhysicalRule, Rule, node_rule, plan_rule};
use super::rules::{
    coalesce, distinct, memoize, pushdown, range_joins, run_aggregates, spills, streaming_windows, widening_casts,
};
use super::runtime::planner_pool::BudgetedRule;
use super::runtime::query_state::QueryState;
use super::runtime::series;
use super::semantics::{
    frame_exclusion, guards, lateral, nested, null_rows, outer_aggregates, pinned_zone, range_frames, sequence_calls,
    shared_operands, stored_totals,
};
use super::workarounds::{
    coarse_times, computed_keys, duplicates, dynamic_filters, equal_literals, false_constants, false_orders, filters,
    in_lists, lost_keys, lost_orders, merge_joins, merges, nested_loops, null_keys, offsets, per_row, pinned_filters,
    top_k, wider_sums,
};
use super::{asof_join, coerce, decorrelate, fill, latest, parameters, sharing};
use crate::exec::fill::FillSpec;
use crate::exec::{checkpoints, grouping_sets, partition_window, rank};
use crate::tables::PlanContext;
use crate::tree::PlanTree;

/// Rewrites the plan that DataFusion has built from the syntax, and coerces its types.
pub(super) fn assign_types(plan: LogicalPlan, context: &PlanContext) -> Result<LogicalPlan> {
    // These four change what an expression means, so they precede the passes that infer types.
    let plan = null_rows::test_fields(plan)?;
    let plan = pinned_zone::apply(plan, context)?;
    let plan = outer_aggregates::lift(plan)?;
    let plan = stored_totals::read_as_numerics(plan, context)?;

    // These two create expressions and subqueries, which need types like all others.
    let plan = lateral::flatten(plan)?;
    let plan = decorrelate::expand_predicates(plan)?;

    // Unlike coercion, this must not be repeated.
    let plan = coerce::strip_values_casts(plan)?;
    coerce_with_references(plan, context)
}

/// Runs the passes that need the final types, and that must precede the optimizer.
pub(super) fn complete_typed_plan(
    plan: LogicalPlan,
    fills: &HashMap<String, FillSpec>,
    context: &PlanContext,
) -> Result<LogicalPlan> {
    // FILL takes its range from WHERE, whose bounds are timestamps only after coercion.
    let now = context.embeds_now().then(|| ScalarValue::TimestampMicrosecond(Some(context.now()), Some("UTC".into())));
    let plan = fill::insert_nodes(plan, fills, now.map(lit).as_ref())?;
    // This adds a select list on top, for the columns that a write assigns.
    let plan = coerce::canonical_text::cast_assigned_texts(plan, context)?;
    // The optimizer would reorder or omit these calls.
    sequence_calls::preserve_calls(plan)
}

/// Replaces the parameters of a plan with their values, and coerces it again. That changes no SQL type. But only a
/// value tells the scale of a numeric, whether a time has nanoseconds, and the keys that a scan can look up.
pub(super) fn bind_values(plan: LogicalPlan, values: &[ScalarValue], context: &PlanContext) -> Result<LogicalPlan> {
    let plan = coerce_with_references(parameters::replace_with_values(plan, values)?, context)?;
    parameters::remove_type_marks(plan, values)
}

/// Coerces a plan repeatedly, until its outer references have the types of their columns. Each round settles one more
/// level of subqueries.
fn coerce_with_references(mut plan: LogicalPlan, context: &PlanContext) -> Result<LogicalPlan> {
    const ROUNDS_MAX: usize = 128;
    for _ in 0..ROUNDS_MAX {
        let retyped = decorrelate::retype_references(coerce::coerce(plan, context)?)?;
        if !retyped.transformed {
            return Ok(retyped.data);
        }
        plan = retyped.data;
    }
    Err(to_datafusion(unsupported_subquery()))
}

/// Runs DataFusion's analyzer and logical optimizer, and our passes before, between and after them.
pub(super) fn optimize_plan(state: &QueryState, plan: LogicalPlan) -> Result<LogicalPlan> {
    let options = state.config().options();
    let aliases = &state.execution_props().alias_generator;

    // Decorrelation would put a join below the list of a series.
    let plan = series::stream_constant_series(plan, state)?;
    // Decorrelation copies outer queries, and must know which of their parts are computed only once.
    let plan = sharing::share_marked_queries(plan)?;
    // The analyzer refuses most correlated subqueries, and takes exponential time for deeply nested ones.
    let plan = decorrelate::rewrite_as_joins(plan, aliases)?;
    let plan = nested::split_deep_subqueries(plan, aliases)?;
    // The analyzer would round the offsets of a frame to the type of its key.
    let plan = range_frames::convert_keys(plan)?;
    let plan = state.shared().analyzer().execute_and_check(plan, options, |_, _| {})?;

    // These two need the types that the analyzer has given to the arguments of calls.
    let plan = guards::guard_arguments(plan)?;
    let plan = frame_exclusion::apply(plan, sql_functions::pg::scalar::zone(options)?)?;
    // This hides expressions from all later passes.
    let plan = shared_operands::share_in_plan(plan, &|body, schema| state.compile_value(body, schema))?;
    let plan = sharing::unify_copies(state.shared().optimizer().optimize(plan, state, |_, _| {})?)?;

    // The rules have reduced the many ways to ask for the latest rows to a few forms.
    if options.extensions.get::<Pushdown>().is_some_and(|pushdown| pushdown.aggregates) {
        return latest::narrow_scans(plan, aliases);
    }
    Ok(plan)
}

/// Runs the passes whose results the logical rules must not see.
pub(super) fn prepare_physical_planning<'a>(
    plan: &'a LogicalPlan,
    may_have_joins: bool,
    props: &ExecutionProps,
) -> Result<Cow<'a, LogicalPlan>> {
    let mut plan = Cow::Borrowed(plan);
    // Until now an ASOF join was an outer join, through which the rules push columns and conditions.
    if may_have_joins && asof_join::has_asof_join(&plan) {
        plan = Cow::Owned(asof_join::insert_nodes(plan.into_owned())?);
    }
    // The rules would put a constant back in the place of its column.
    if computed_keys::is_needed(&plan) {
        plan = Cow::Owned(computed_keys::move_keys_to_inputs(plan.into_owned())?);
    }
    // A guarded chain of AND is one function, whose terms no rule could move.
    if guards::is_needed(&plan) {
        plan = Cow::Owned(guards::guard_plan(plan.into_owned(), props)?);
    }
    // The rules recognize some window functions by their type.
    if may_have_joins && plan.any_node(|node| matches!(node, LogicalPlan::Window(_))) {
        plan = Cow::Owned(checkpoints::windows::check_frames(plan.into_owned())?);
    }
    Ok(plan)
}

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
            .map(coarse_times::keep_comparisons_exact)
            .map(null_keys::spell_out_null_equality)
            .map(lost_keys::keep_join_keys)
            .map(duplicates::keep_equal_windows)
            .map(wider_sums::keep_types)
            .map(equal_literals::remove_metadata)
            .map(pinned_filters::pin_conditions)
            .map(|rule| if self == Self::Required { rule } else { widening_casts::narrow_literals(rule) });
        let rules = rules.map(duplicates::remove_repeated_keys).chain([Arc::new(per_row::PerRowListRule) as Rule]);
        rules.map(|rule| Arc::new(BudgetedRule(rule)) as _).collect()
    }

    /// Returns the physical optimizer rules of this set, in the order in which they run. `memory_bytes` is the memory
    /// available to all queries.
    pub(super) fn physical(self, memory_bytes: usize) -> Vec<PhysicalRule> {
        let optimizes = self != Self::Required;
        let joins = self != Self::OneTable;
        let before = [
            // The plan of a subquery may have been through these rules already.
            (joins, node_rule("no_checkpoints", |node| Ok(checkpoints::remove_checkpoint(node)))),
            (true, node_rule("distinct_aggregates", distinct::divide_aggregation)),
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
            (joins, node_rule("recursive_distinct", crate::exec::recursive_distinct::compare_keys)),
            (joins && optimizes, node_rule("sorted_ranks", rank::replace_ranking)),
            (optimizes, node_rule("run_aggregates", run_aggregates::aggregate_by_runs)),
            (true, node_rule("early_sets", distinct::release_sets_early)),
            (true, node_rule("checkpoints", checkpoints::add_checkpoint)),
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
            .map(|rule| Arc::new(BudgetedRule(rule)) as _)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::rule_wrapper;

    #[test]
    fn our_rules_keep_their_order() {
        let first = "distinct_aggregates pushdowns grouping_sets";
        let sorts = "separate_top_rows whole_merges large_limits";
        let joins = format!("{sorts} feeds partition_windows gather_cross_joins nested_loop_spills recursive_distinct");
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
            names.retain(|name| *name != "no_checkpoints");
            assert_eq!(names.join(" "), format!("{first} {expected} early_sets checkpoints"));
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
