//! Plan templates, which are shared by queries that differ only in their literal values. The queries must read a single
//! table, or the latest row of each device.
//!
//! A [`PlanTemplate`] is an optimized logical plan with parameters in its predicates and in LIMIT. After its first
//! execution, its physical plan can be cached too ([`CachedPhysicalPlan`]), provided that the scans evaluate all
//! parameterized predicates themselves. For the same LIMIT, only the leaves then differ: they read other tables,
//! another time range or other value ranges.
//!
//! A template is verified rather than assumed to be equivalent to its query: binding the query's own values must yield
//! the query's own plan. The functions in a template see a copy of the session's settings. Only functions that depend
//! on no more session state than [`PlanContext::is_plan_compatible`] compares are allowed.
//!
//! Start reading at [`Planner::build_template`].

use std::mem::Discriminant;
use std::sync::Arc;

use datafusion::arrow::datatypes::{FieldRef, SchemaRef};
use datafusion::catalog::default_table_source::source_as_provider;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion};
use datafusion::common::{Result as DataFusionResult, ScalarValue};
use datafusion::execution::TaskContext;
use datafusion::logical_expr::{Expr, LogicalPlan, Volatility};
use datafusion::optimizer::Optimizer;
use datafusion::optimizer::push_down_limit::PushDownLimit;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::filter_pushdown::FilterPushdown;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::coop::CooperativeExec;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::limit::{GlobalLimitExec, LocalLimitExec};
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::union::UnionExec;
use datafusion::physical_plan::{ExecutionPlan, replace_children_if_necessary};
use futures::StreamExt;
use model::scan::RowStream;
use model::{Result, SqlState};
use parking_lot::Mutex;
use sqlparser::ast;

use super::latest::has_narrowed_scan;
use super::rules::spills::has_hash_join;
use super::scans::{all_nodes, list_scans, number_scans};
use super::shared_states::{PlanShape, is_narrow, tune_for_plan};
use super::{PlannedQuery, Planner, planning_error, with_deadline};
use crate::exec::aggregate::VgroupAggregateExec;
use crate::exec::fused::ShortExec;
use crate::exec::local_aggregate::WholeGroupsExec;
use crate::exec::rank::RankExec;
use crate::exec::scan::{ScanTargets, VgroupScanExec};
use crate::functions::pg::is_conversion;
use crate::plan::query_state::QueryState;
use crate::tables::PlanContext;
use crate::tables::filter::{ScanPredicate, has_parameter};
use crate::tables::table::RelationTable;
use syntax::pgtype::OutputColumn;

/// Functions that a template may call although they are not immutable. The only session state that they read is the
/// time zone.
const TIME_ZONE_FUNCTIONS: [&str; 3] = ["date_trunc", "date_bin", "timezone"];

/// A reusable plan for queries that differ only in their literal values.
pub struct PlanTemplate {
    planned: PlannedQuery,
    /// The optimized plan. Parameters occur only in predicates and in LIMIT.
    plan: LogicalPlan,
    /// The scans of the plan, indexed by scan number.
    scans: Vec<TemplateScan>,
    /// Whether the plan is a simple single-table plan; see [`PlanShape`].
    is_simple: bool,
    /// The indexes of the parameters in LIMIT and OFFSET.
    limit_parameters: Vec<usize>,
    /// The physical plans that earlier executions have cached.
    cache: Mutex<PhysicalPlanCache>,
}

/// One table scan of a template, with its parameterized predicates.
struct TemplateScan {
    table: RelationTable,
    /// The scan's predicates, each with the kind of pushdown that was planned for it, such as a time range or a tag
    /// filter. The template is usable only if new parameter values keep that kind.
    filters: Vec<(Expr, Discriminant<ScanPredicate>)>,
}

impl TemplateScan {
    fn new((table, filters): (RelationTable, Vec<Expr>)) -> Self {
        let filters = filters.iter().map(|filter| (filter.clone(), table.predicate_kind(filter))).collect();
        Self { table, filters }
    }

    fn bind_filters(&self, values: &[ScalarValue]) -> Option<Vec<Expr>> {
        let bind = |(filter, kind): &(Expr, Discriminant<ScanPredicate>)| {
            let bound = bind_expr(filter.clone(), values).ok()?;
            (!bound.transformed || self.table.predicate_kind(&bound.data) == *kind).then_some(bound.data)
        };
        self.filters.iter().map(bind).collect()
    }

    fn has_exact_parameter_filters(&self) -> bool {
        self.filters.iter().all(|(filter, _)| !has_parameter(filter) || self.table.is_exact_filter(filter))
    }
}

/// The maximum number of physical plans cached for one template. A separate plan is needed for each LIMIT, each number
/// of vgroups read, and so on.
const CACHED_PLANS_MAX: usize = 8;

/// The cache of physical plans of one template.
#[derive(Clone, Default)]
struct PhysicalPlanCache {
    plans: Vec<Arc<CachedPhysicalPlan>>,
    /// Whether caching is disabled, because the plan has operators or parameters that cannot be reused.
    disabled: bool,
}

/// A cached physical plan, which is reused by replacing its leaves.
struct CachedPhysicalPlan {
    root: Arc<dyn ExecutionPlan>,
    /// Whether the plan was built to run on one thread, because its scan reads only a few tables.
    narrow: bool,
    /// For each scan of the template, whether it was left out of this plan because it had nothing to read. The plan can
    /// be reused only if the same scans are empty again.
    empty_scans: Vec<bool>,
    /// The indexes and values of the LIMIT and OFFSET parameters. These values are built into many operators of the
    /// plan.
    limits: Vec<(usize, ScalarValue)>,
    state: QueryState,
    tasks: Arc<TaskContext>,
}

impl std::fmt::Debug for PlanTemplate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Template({})", self.plan.display())
    }
}

impl PlanTemplate {
    /// Returns the columns of the result.
    #[must_use]
    pub fn columns(&self) -> Arc<[OutputColumn]> {
        Arc::clone(&self.planned.columns)
    }

    /// Returns whether the plan reads one table, without subqueries or window functions.
    pub(crate) fn is_simple(&self) -> bool {
        self.is_simple
    }

    /// Returns whether the template was built from the catalog version that `context` uses.
    #[must_use]
    pub fn matches_catalog(&self, context: &PlanContext) -> bool {
        Arc::ptr_eq(&self.planned.context.catalog, &context.catalog)
    }

    /// Binds `values` into the predicates of each scan. Returns `None` if the plan is not valid for these values, for
    /// example because a scan can no longer evaluate a predicate in the way that was planned.
    fn bind_filters(&self, values: &[ScalarValue]) -> Option<Vec<Vec<Expr>>> {
        // LIMIT 0 needs a different plan, which returns no rows.
        let nothing = self.limit_parameters.iter().any(|at| values.get(*at) == Some(&ScalarValue::Int64(Some(0))));
        if nothing || values.iter().any(ScalarValue::is_null) {
            return None;
        }
        self.scans.iter().map(|scan| scan.bind_filters(values)).collect()
    }

    /// Picks the first of the cached physical plans `frames` that fits the parameter `values`, and returns a runnable
    /// copy. The copy's scans read the data that `filters` select. Returns `None` if no plan fits.
    async fn instantiate_cached(
        &self,
        frames: &[Arc<CachedPhysicalPlan>],
        values: &[ScalarValue],
        filters: &[Vec<Expr>],
        now_us: i64,
    ) -> DataFusionResult<Option<(Arc<dyn ExecutionPlan>, Arc<TaskContext>)>> {
        let Some(first) = frames.first() else { return Ok(None) };
        let (mut places, mut narrow) = (Vec::new(), self.scans.len() == 1);
        for (scan, filters) in self.scans.iter().zip(filters) {
            let found = scan.table.scan_targets(&first.state, filters, now_us).await?;
            narrow &= found.as_ref().is_some_and(|(_, narrow)| *narrow);
            places.push(found.map(|(places, _)| places));
        }
        let empty_scans: Vec<bool> = places.iter().map(Option::is_none).collect();
        for frame in frames
            .iter()
            .filter(|frame| frame.narrow == narrow && frame.empty_scans == empty_scans && frame.matches_limits(values))
        {
            if let Some(mut plan) = rebuild_with_targets(&frame.root, &places)? {
                if has_hash_join(&plan) {
                    // Connect the dynamic filters of the new joins to the new scans.
                    plan = FilterPushdown::new_post_optimization().optimize(plan, frame.state.config().options())?;
                }
                return Ok(Some((plan, Arc::clone(&frame.tasks))));
            }
        }
        Ok(None)
    }

    /// Returns whether a statement in `context` would be planned in the same way as this template.
    #[must_use]
    pub fn is_valid_for(&self, context: &PlanContext) -> bool {
        self.planned.context.is_plan_compatible(context)
    }
}

impl Planner {
    /// Plans a query whose parameters have the types in `fields`, as the basis for a template.
    ///
    /// # Errors
    ///
    /// Fails if the query is invalid.
    pub(crate) async fn plan_parameterized(
        &self,
        query: &ast::Query,
        context: Arc<PlanContext>,
        fields: Vec<FieldRef>,
    ) -> Result<PlannedQuery> {
        let names = crate::tables::names::resolve(self.plane.as_ref(), query, &context).await?;
        let context = context.with_precision(names.table_precision());
        let catalogs = crate::tables::system::catalog_context(&self.plane, &names.catalog, &context);
        let lowered = crate::lower::lower(query, &names, &context, &catalogs)?;
        let state = self.states.for_planning(&context, &catalogs);
        let fields = fields.into_iter().map(Some).collect();
        let plan = self.build_logical(&state, &lowered, &context, fields, query)?;
        let columns = super::output::describe_columns(plan.schema().fields());
        let (large, lookups) = (names.size.is_large(), names.lookups.into());
        Ok(PlannedQuery {
            plan,
            columns,
            parameters: Vec::new(),
            context,
            catalogs,
            large,
            lookups,
            unbound_frames: None,
        })
    }

    /// Builds a template from the parameterized query `planned`, or returns `None` if the query is not suitable.
    ///
    /// `original` is the plan of the same query written with literals, and `values` are those literals. As a check, the
    /// template must give an equivalent plan when it is bound to `values`.
    pub(crate) fn build_template(
        &self,
        planned: &PlannedQuery,
        values: &[ScalarValue],
        original: &LogicalPlan,
    ) -> Option<PlanTemplate> {
        let is_simple = PlanShape::from_plan(&planned.plan).simple;
        let lasting = !planned.large
            && planned.is_cacheable()
            && (is_simple || planned.context.pushdown.hash_joins)
            && has_only_cacheable_functions(&planned.plan);
        if !lasting || values.iter().any(ScalarValue::is_null) {
            return None;
        }
        let context = Arc::new(planned.context.detached());
        let catalogs = crate::tables::system::catalog_context(&self.plane, &context.catalog, &context);
        let state = self.states.for_execution(&planned.plan, &context, &catalogs);
        let plan = Session::optimize(&state, &planned.plan).and_then(number_scans).ok()?;
        let scans: Vec<_> = list_scans(&plan)?.into_iter().map(TemplateScan::new).collect();
        let is_supported = if is_simple { scans.first()?.table.reads_stored_rows() } else { has_narrowed_scan(&plan) };
        if !is_supported || !has_only_bindable_parameters(&plan) {
            return None;
        }
        let bound = bind_plan(&plan, values, &state).ok()?;
        // Use a fresh state, so that the optimizer generates the same aliases again.
        let state = self.states.for_execution(&planned.plan, &context, &catalogs);
        let wanted = Session::optimize(&state, original).ok()?;
        let planned = PlannedQuery { context, catalogs, ..planned.clone() };
        let counts = find_limit_parameters(&plan);
        are_plans_equivalent(&bound, &wanted).then(|| PlanTemplate {
            planned,
            plan,
            scans,
            is_simple,
            limit_parameters: counts,
            cache: Mutex::default(),
        })
    }

    /// Runs a template with `values`, none of which may be NULL. Returns `None` if the statement must be planned from
    /// scratch instead.
    ///
    /// # Errors
    ///
    /// Fails as [`Planner::execute`] does.
    pub(crate) async fn run_template(
        &self,
        template: &PlanTemplate,
        values: &[ScalarValue],
        context: &PlanContext,
    ) -> Result<Option<(SchemaRef, RowStream)>> {
        // During a vgroup split a query may need to restart, which only `Planner::execute` supports.
        let splitting = context.catalog.pending_vgroups().next().is_some();
        if splitting || !template.is_valid_for(context) {
            return Ok(None);
        }
        let Some(filters) = template.bind_filters(values) else { return Ok(None) };
        let making = async {
            if !template.planned.revalidate_lookups(self.plane.as_ref()).await? {
                return Ok(None);
            }
            self.instantiate_template(template, values, &filters, context.now_us)
                .await
                .map(Some)
                .map_err(planning_error)
        };
        let Some((plan, tasks)) = with_deadline(context.deadline, making).await? else { return Ok(None) };
        let schema = plan.schema();
        let joins = has_hash_join(&plan);
        let mut stream = self.run_plan(plan, tasks, context.deadline)?;
        if joins {
            stream = match stream.next().await {
                // When planned from scratch, the query can fall back to sort-merge joins.
                Some(Err(error)) if matches!(error.state(), SqlState::OutOfMemory | SqlState::SerializationFailure) => {
                    return Ok(None);
                }
                first => futures::stream::iter(first).chain(stream).boxed(),
            };
        }
        Ok(Some((schema, stream)))
    }

    /// Returns the physical plan of a template for `values`, from the cache if possible. `filters` holds the bound
    /// predicates of each scan.
    async fn instantiate_template(
        &self,
        template: &PlanTemplate,
        values: &[ScalarValue],
        filters: &[Vec<Expr>],
        now_us: i64,
    ) -> DataFusionResult<(Arc<dyn ExecutionPlan>, Arc<TaskContext>)> {
        let frames = template.cache.lock().clone();
        if let Some(found) = template.instantiate_cached(&frames.plans, values, filters, now_us).await? {
            return Ok(found);
        }
        let context = PlanContext { now_us, ..template.planned.context.as_ref().clone() };
        let mut state = self.states.for_execution(&template.plan, &context, &template.planned.catalogs);
        let plan = bind_plan(&template.plan, values, &state)?;
        let narrow = is_narrow(&plan);
        tune_for_plan(&mut state, &plan);
        let root = state.query_planner().create_physical_plan(&plan, &state).await?;
        let tasks = state.task_ctx();
        // Do not cache a plan that was optimized away as empty, because it is of no use for other values.
        let nothing = root.exists(|node| Ok(node.is::<EmptyExec>()))?
            && !find_empty_scans(&root, template.scans.len()).contains(&false);
        if frames.disabled || frames.plans.len() >= CACHED_PLANS_MAX || nothing {
            return Ok((root, tasks));
        }
        let frame = CachedPhysicalPlan::new(template, values, Arc::clone(&root), narrow, state).map(Arc::new);
        let again = template.instantiate_cached(frame.as_slice(), values, filters, now_us).await?;
        let mut frames = template.cache.lock();
        match frame.filter(|_| again.is_some()) {
            Some(frame) if frames.plans.len() < CACHED_PLANS_MAX => frames.plans.push(frame),
            Some(_) => {}
            None => frames.disabled = true,
        }
        Ok(again.unwrap_or((root, tasks)))
    }
}

impl CachedPhysicalPlan {
    /// Prepares a physical plan for caching. Returns `None` if an operator other than a scan depends on a parameter in
    /// a predicate, or if an operator cannot be executed twice.
    fn new(
        template: &PlanTemplate,
        values: &[ScalarValue],
        root: Arc<dyn ExecutionPlan>,
        narrow: bool,
        state: QueryState,
    ) -> Option<Self> {
        let decided = template.scans.iter().all(TemplateScan::has_exact_parameter_filters);
        if !decided || !scans_evaluate_parameters(&template.plan) || !is_reusable(&root) {
            return None;
        }
        let counts =
            template.limit_parameters.iter().map(|at| Some((*at, values.get(*at)?.clone()))).collect::<Option<_>>()?;
        let tasks = state.task_ctx();
        let empty_scans = find_empty_scans(&root, template.scans.len());
        let short = if narrow && template.is_simple { ShortExec::try_from_plan(&root) } else { None };
        let root = short.map_or(root, |short| Arc::new(short));
        Some(Self { root, narrow, empty_scans, limits: counts, state, tasks })
    }

    /// Returns whether the plan was built for the LIMIT and OFFSET in `values`.
    fn matches_limits(&self, values: &[ScalarValue]) -> bool {
        self.limits.iter().all(|(at, value)| values.get(*at) == Some(value))
    }
}

/// Copies a cached plan and points its scans at new tables and time ranges. `places` has these targets for each scan.
/// Returns `None` if a scan cannot be changed to read its new targets.
fn rebuild_with_targets(
    plan: &Arc<dyn ExecutionPlan>,
    places: &[Option<ScanTargets>],
) -> DataFusionResult<Option<Arc<dyn ExecutionPlan>>> {
    if let Some(leaf) = plan.downcast_ref::<VgroupAggregateExec>() {
        let [Some(places)] = places else { return Ok(None) };
        return Ok(leaf.with_targets(places).map(|leaf| Arc::new(leaf) as _));
    }
    if let Some(leaf) = plan.downcast_ref::<VgroupScanExec>() {
        let Some(Some(places)) = places.get(leaf.number()) else { return Ok(None) };
        return Ok(leaf.with_targets(places).map(|leaf| Arc::new(leaf) as _));
    }
    // Replacing a leaf causes all operators above it to be rebuilt.
    if let Some(leaf) = plan.downcast_ref::<EmptyExec>() {
        return Ok(Some(Arc::new(leaf.clone())));
    }
    let children = plan.children().into_iter().map(|child| rebuild_with_targets(child, places));
    let Some(children) = children.collect::<DataFusionResult<Option<Vec<_>>>>()? else { return Ok(None) };
    let plan = replace_children_if_necessary(Arc::clone(plan), children)?;
    // Sorts and hash joins keep their top rows and their hash table in shared state, which must be reset.
    let plan = if plan.is::<SortExec>() || plan.is::<HashJoinExec>() { plan.reset_state()? } else { plan };
    Ok(Some(plan))
}

/// Returns whether a plan can run again. Its operators must keep no execution state, or only state that
/// [`rebuild_with_targets`] resets.
fn is_reusable(plan: &Arc<dyn ExecutionPlan>) -> bool {
    if plan.is::<VgroupAggregateExec>() || plan.is::<VgroupScanExec>() || plan.is::<EmptyExec>() {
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
        || plan.is::<HashJoinExec>()
        || plan.is::<UnionExec>()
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

/// Returns the table and the predicates of a plan's scan, if the plan has exactly one scan and that reads a stored
/// table.
pub(crate) fn only_scan(plan: &LogicalPlan) -> Option<(Arc<dyn TableProvider>, Vec<Expr>)> {
    let mut found = None;
    let mut scans = 0;
    plan.apply(|node| {
        if let LogicalPlan::TableScan(scan) = node {
            scans += 1;
            found = source_as_provider(&scan.source).ok().map(|table| (table, scan.filters.clone()));
        }
        Ok(TreeNodeRecursion::Continue)
    })
    .ok()?;
    found.filter(|(table, _)| scans == 1 && table.is::<RelationTable>())
}

/// Returns whether parameters occur only in scans, filters and LIMIT.
fn has_only_bindable_parameters(plan: &LogicalPlan) -> bool {
    all_nodes(plan, |node| match node {
        LogicalPlan::TableScan(_) | LogicalPlan::Filter(_) | LogicalPlan::Limit(_) => true,
        other => !other.expressions().iter().any(has_parameter),
    })
}

/// Returns whether all parameterized predicates are evaluated by the scans, with none left for the operators above.
fn scans_evaluate_parameters(plan: &LogicalPlan) -> bool {
    all_nodes(plan, |node| match node {
        LogicalPlan::TableScan(_) | LogicalPlan::Limit(_) => true,
        other => !other.expressions().iter().any(has_parameter),
    })
}

/// Returns the indexes of the parameters in LIMIT and OFFSET.
fn find_limit_parameters(plan: &LogicalPlan) -> Vec<usize> {
    let mut places = Vec::new();
    let _ = plan.apply_with_subqueries(|node| {
        if let LogicalPlan::Limit(_) = node {
            node.apply_expressions(|expr| {
                expr.apply(|expr| {
                    places.extend(parameter_index(expr));
                    Ok(TreeNodeRecursion::Continue)
                })
            })?;
        }
        Ok(TreeNodeRecursion::Continue)
    });
    places
}

/// Returns the zero-based index of the parameter if `expr` is one.
fn parameter_index(expr: &Expr) -> Option<usize> {
    let Expr::Placeholder(parameter) = expr else { return None };
    parameter.id.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)
}

fn has_only_cacheable_functions(plan: &LogicalPlan) -> bool {
    let lasting = |expr: &Expr| match expr {
        Expr::ScalarFunction(call) => match call.func.signature().volatility {
            Volatility::Immutable => true,
            Volatility::Stable => {
                TIME_ZONE_FUNCTIONS.contains(&call.name()) || is_conversion(&call.func) && call.name() == "int8"
            }
            Volatility::Volatile => false,
        },
        Expr::HigherOrderFunction(_) | Expr::ScalarVariable(..) => false,
        _ => true,
    };
    let only = |expr: &Expr| !expr.exists(|expr| Ok(!lasting(expr))).unwrap_or(true);
    all_nodes(plan, |node| node.expressions().iter().all(only))
}

/// Substitutes `values` for the parameters of a plan. Then pushes limits down, which is possible only once they are
/// literals.
fn bind_plan(plan: &LogicalPlan, values: &[ScalarValue], state: &QueryState) -> DataFusionResult<LogicalPlan> {
    if values.is_empty() {
        return Ok(plan.clone());
    }
    let mut limited = false;
    let plan = plan.clone().transform_up_with_subqueries(|node| match node {
        LogicalPlan::TableScan(_) | LogicalPlan::Filter(_) | LogicalPlan::Limit(_) => {
            limited |= matches!(node, LogicalPlan::Limit(_));
            node.map_expressions(|expr| bind_expr(expr, values))
        }
        other => Ok(Transformed::no(other)),
    });
    let plan = plan.data()?;
    if !limited {
        return Ok(plan);
    }
    Optimizer::with_rules(vec![Arc::new(PushDownLimit::new())]).optimize(plan, state, |_, _| {})
}

fn bind_expr(expr: Expr, values: &[ScalarValue]) -> DataFusionResult<Transformed<Expr>> {
    expr.transform(|expr| match (&expr, parameter_index(&expr).and_then(|at| values.get(at))) {
        (_, Some(value)) => Ok(Transformed::yes(Expr::Literal(value.clone(), None))),
        (Expr::Placeholder(parameter), None) => {
            datafusion::common::plan_err!("no value supplied for parameter {}", parameter.id)
        }
        _ => Ok(Transformed::no(expr)),
    })
}

/// Returns whether two optimized plans are equivalent. Scans are compared by the data that they read rather than by the
/// form of their predicates.
fn are_plans_equivalent(one: &LogicalPlan, other: &LogicalPlan) -> bool {
    let (Some(scans), Some(others)) = (list_scans(one), list_scans(other)) else { return false };
    let alike = scans.iter().zip(&others).all(|((table, filters), (other, others))| {
        table.reads_end_rows() == other.reads_end_rows() && table.reads_same_data(filters, others)
    });
    let outline = |plan: &LogicalPlan| {
        let bare = plan.clone().transform_up_with_subqueries(|node| match node {
            LogicalPlan::TableScan(mut scan) => {
                scan.filters.clear();
                Ok(Transformed::yes(LogicalPlan::TableScan(scan)))
            }
            other => Ok(Transformed::no(other)),
        });
        bare.data().ok()
    };
    alike && outline(one).is_some_and(|one| Some(one) == outline(other))
}
