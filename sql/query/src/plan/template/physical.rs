//! The cached physical plans of a template. An execution replaces their leaves, and the predicate of at most one
//! filter.

use std::sync::Arc;
use std::time::{Duration, Instant};

use datafusion::catalog::Session;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::execution::TaskContext;
use datafusion::logical_expr::{Expr, LogicalPlan};

use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::coop::CooperativeExec;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::filter::{FilterExec, FilterExecBuilder};
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::limit::{GlobalLimitExec, LocalLimitExec};
use datafusion::physical_plan::placeholder_row::PlaceholderRowExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::union::UnionExec;
use datafusion::physical_plan::{ExecutionPlan, replace_children_if_necessary};

use super::{PlanTemplate, bind_expr};
use crate::exec::aggregate::VgroupAggregateExec;
use crate::exec::barrier::BarrierExec;
use crate::exec::distinct::{DistinctStatesExec, ValueRowsExec};
use crate::exec::fused::ShortExec;
use crate::exec::group_sort::GroupSortExec;
use crate::exec::local_aggregate::WholeGroupsExec;
use crate::exec::rank::RankExec;
use crate::exec::run_aggregate::RunAggregateExec;
use crate::exec::scan::{ScanTargets, VgroupScanExec};
use crate::plan::rules::spills::has_hash_join;
use crate::plan::runtime::inline;
use crate::plan::runtime::query_state::QueryState;
use crate::plan::scans::all_nodes;
use crate::plan::workarounds::false_constants::hide_equations;
use crate::tables::filter::{has_parameter, without_qualifiers};
use crate::tree::Tree;

/// The time after which joins are ordered again, because their tables may have grown.
const JOIN_ORDER_LIFETIME: Duration = Duration::from_secs(1);

/// The data that one execution of a template reads.
pub(super) struct TemplateTargets {
    /// The targets of each scan, or `None` if it has nothing to read.
    pub(super) scans: Vec<Option<ScanTargets>>,
    /// Whether they are so few that the plan runs on one thread.
    pub(super) narrow: bool,
}

/// A physical plan for one execution.
pub(super) struct PlanInstance {
    pub(super) root: Arc<dyn ExecutionPlan>,
    pub(super) tasks: Arc<TaskContext>,
    /// Whether the plan does so little that it runs on the connection's task.
    pub(super) runs_inline: bool,
}

/// A cached physical plan.
pub(super) struct CachedPhysicalPlan {
    root: Arc<dyn ExecutionPlan>,
    narrow: bool,
    runs_inline: bool,
    /// For each scan of the template, whether it was left out of this plan because it had nothing to read. The plan can
    /// be reused only if the same scans are empty again.
    empty_scans: Vec<bool>,
    /// The indexes and values of the LIMIT and OFFSET parameters. These values are built into many operators of the
    /// plan.
    limits: Vec<(usize, ScalarValue)>,
    /// The predicate of the plan's only filter, if it has parameters.
    predicate: Option<Expr>,
    expires_at: Option<Instant>,
    pub(super) state: Arc<QueryState>,
    tasks: Arc<TaskContext>,
}

impl CachedPhysicalPlan {
    /// Prepares a physical plan for caching. Returns `None` if an operator cannot be executed twice, or not with other
    /// parameter values.
    pub(super) fn new(
        template: &PlanTemplate,
        values: &[ScalarValue],
        root: Arc<dyn ExecutionPlan>,
        narrow: bool,
        state: Arc<QueryState>,
    ) -> Option<Self> {
        // A filter whose predicate has parameters must be compiled again for each execution.
        let is_fixed =
            |node: &LogicalPlan| !matches!(node, LogicalPlan::Filter(filter) if has_parameter(&filter.predicate));
        let predicate = match all_nodes(&template.plan, is_fixed) {
            _ if !is_reusable(&root) => return None,
            true => None,
            false => Some(find_lookup_predicate(template, &root)?),
        };
        let limits =
            template.limit_parameters.iter().map(|at| Some((*at, values.get(*at)?.clone()))).collect::<Option<_>>()?;

        let tasks = state.task_ctx();
        let empty_scans = find_empty_scans(&root, template.scans.len());
        let runs_inline = narrow && inline::is_light(&template.plan, &root);
        let short = if narrow && template.is_simple { ShortExec::try_from_plan(&root) } else { None };
        let root = short.map_or(root, |short| Arc::new(short));
        let expires_at = template.follows_sizes().then(|| Instant::now() + JOIN_ORDER_LIFETIME);
        Some(Self { root, narrow, runs_inline, empty_scans, limits, predicate, expires_at, state, tasks })
    }

    pub(super) fn has_expired(&self) -> bool {
        self.expires_at.is_some_and(|time| time <= Instant::now())
    }

    /// Returns a runnable copy for other values and targets, or `None` if they need another plan.
    pub(super) fn instantiate(
        &self,
        values: &[ScalarValue],
        targets: &TemplateTargets,
    ) -> Result<Option<PlanInstance>> {
        let fits = self.narrow == targets.narrow
            && targets.scans.iter().map(Option::is_none).eq(self.empty_scans.iter().copied())
            && self.limits.iter().all(|(at, value)| values.get(*at) == Some(value));
        let Some(mut root) = (if fits { self.rebuild(&self.root, values, &targets.scans)? } else { None }) else {
            return Ok(None);
        };
        if has_hash_join(&root) {
            // Connect the dynamic filters of the new joins to the new scans.
            root = crate::plan::workarounds::dynamic_filters::connect_filters(root, self.state.config().options())?;
        }
        debug_assert!(!has_metrics(&root), "an operator is shared between executions: {root:?}");
        Ok(Some(PlanInstance { root, tasks: Arc::clone(&self.tasks), runs_inline: self.runs_inline }))
    }

    /// Copies a cached plan and points its scans at new tables and time ranges. `places` has these targets for each
    /// scan. Returns `None` if a scan cannot be changed to read its new targets.
    fn rebuild(
        &self,
        plan: &Arc<dyn ExecutionPlan>,
        values: &[ScalarValue],
        places: &[Option<ScanTargets>],
    ) -> Result<Option<Arc<dyn ExecutionPlan>>> {
        if let Some(leaf) = plan.downcast_ref::<VgroupAggregateExec>() {
            let [Some(places)] = places else { return Ok(None) };
            return Ok(leaf.with_targets(places).map(|leaf| Arc::new(leaf) as _));
        }
        if let Some(leaf) = plan.downcast_ref::<VgroupScanExec>() {
            let Some(Some(places)) = places.get(leaf.number()) else { return Ok(None) };
            return Ok(leaf.with_targets(places).map(|leaf| Arc::new(leaf) as _));
        }
        // Every leaf is replaced, so that all operators above it are rebuilt.
        if let Some(leaf) = plan.downcast_ref::<EmptyExec>() {
            return Ok(Some(Arc::new(leaf.clone())));
        }
        if let Some(leaf) = plan.downcast_ref::<PlaceholderRowExec>() {
            return Ok(Some(Arc::new(leaf.clone())));
        }
        let children = plan.children().into_iter().map(|child| self.rebuild(child, values, places));
        let Some(children) = children.collect::<Result<Option<Vec<_>>>>()? else { return Ok(None) };
        if let Some((filter, predicate)) = plan.downcast_ref::<FilterExec>().zip(self.predicate.as_ref()) {
            let schema = DFSchema::try_from(filter.input().schema())?;
            let predicate = self.state.create_physical_expr(bind_expr(predicate.clone(), values)?.data, &schema)?;
            let predicate = hide_equations(&predicate, schema.inner()).unwrap_or(predicate);
            return Ok(Some(Arc::new(
                FilterExecBuilder::from(filter)
                    .with_input(Arc::clone(&children[0]))
                    .with_predicate(predicate)
                    .build()?,
            )));
        }
        let plan = replace_children_if_necessary(Arc::clone(plan), children)?;
        // Sorts and hash joins keep their top rows and their hash table in shared state, which must be reset.
        let plan = if plan.is::<SortExec>() || plan.is::<HashJoinExec>() { plan.reset_state()? } else { plan };
        Ok(Some(plan))
    }
}

/// Returns whether an operator has run before. Each execution adds to its metrics, so reusing it would leak memory.
fn has_metrics(plan: &Arc<dyn ExecutionPlan>) -> bool {
    plan.metrics().is_some_and(|metrics| metrics.iter().next().is_some())
        || plan.children().into_iter().any(has_metrics)
}

/// Returns the predicate of a lookup by key, if the plan's only filter applies it to the columns of the scan.
fn find_lookup_predicate(template: &PlanTemplate, root: &Arc<dyn ExecutionPlan>) -> Option<Expr> {
    let mut filters = Vec::new();
    template
        .plan
        .apply(|node| {
            if let LogicalPlan::Filter(filter) = node {
                filters.push(filter);
            }
            Ok(TreeNodeRecursion::Continue)
        })
        .ok()?;
    let [filter] = filters[..] else { return None };
    let mut operators = std::iter::successors(Some(root), |node| node.children().first().copied());
    operators.find(|node| node.is::<FilterExec>())?;
    let scan: &VgroupScanExec = operators.find(|node| !node.is::<CooperativeExec>())?.downcast_ref()?;
    let is_lookup = matches!(&*filter.input, LogicalPlan::TableScan(_))
        && match scan.requests() {
            [(_, model::scan::ScanRequest::Rows(rows))] => {
                rows.count_indexed_keys().is_some() && scan.unlimited_requests().is_some()
            }
            requests => matches!(requests, [(_, model::scan::ScanRequest::Keyed(_))]),
        };
    (template.is_simple && is_lookup).then(|| without_qualifiers(filter.predicate.clone()).ok())?
}

/// Returns whether a plan was optimized away as empty, so that it is of no use for other values.
pub(super) fn is_optimized_away(root: &Arc<dyn ExecutionPlan>, scans: usize) -> Result<bool> {
    Ok(root.exists(|node| Ok(node.is::<EmptyExec>()))? && !find_empty_scans(root, scans).contains(&false))
}

/// Returns whether a plan can run again. Its operators must keep no execution state, or only state that
/// [`CachedPhysicalPlan::rebuild`] resets.
fn is_reusable(plan: &Arc<dyn ExecutionPlan>) -> bool {
    if plan.is::<VgroupAggregateExec>()
        || plan.is::<VgroupScanExec>()
        || plan.is::<EmptyExec>()
        || plan.is::<PlaceholderRowExec>()
    {
        return true;
    }
    let known = plan.is::<ProjectionExec>()
        || plan.is::<SortExec>()
        || plan.is::<SortPreservingMergeExec>()
        || plan.is::<CoalescePartitionsExec>()
        || plan.is::<CooperativeExec>()
        || plan.is::<FilterExec>()
        || plan.is::<RepartitionExec>()
        || plan.is::<GlobalLimitExec>()
        || plan.is::<LocalLimitExec>()
        || plan.is::<WholeGroupsExec>()
        || plan.is::<RankExec>()
        || plan.is::<GroupSortExec>()
        || plan.is::<RunAggregateExec>()
        || plan.is::<ValueRowsExec>()
        || plan.is::<DistinctStatesExec>()
        || plan.is::<HashJoinExec>()
        || plan.is::<UnionExec>()
        || plan.is::<BarrierExec>()
        || (plan.is::<AggregateExec>() && plan.dynamic_expressions_produced().is_empty());
    known && plan.children().into_iter().all(is_reusable)
}

/// Returns, for each scan of a template, whether it is missing from the physical plan because it had nothing to read.
fn find_empty_scans(plan: &Arc<dyn ExecutionPlan>, scans: usize) -> Vec<bool> {
    let reads = |node: &Arc<dyn ExecutionPlan>, number| {
        node.is::<VgroupAggregateExec>()
            || node.downcast_ref::<VgroupScanExec>().is_some_and(|scan| scan.number() == number)
    };
    (0..scans).map(|number| !plan.exists(|node| Ok(reads(node, number))).unwrap_or(true)).collect()
}
