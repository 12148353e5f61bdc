//! Plan templates, which are shared by queries that differ only in their literal values. The queries must read a single
//! table, or the latest row of each device.
//!
//! A [`Template`] is an optimized logical plan with parameters in its predicates and in LIMIT. After its first
//! execution, its physical plan can be cached too ([`Frame`]), provided that the scans evaluate all parameterized
//! predicates themselves. For the same LIMIT, only the leaves then differ: they read other tables, another time range
//! or other value ranges.
//!
//! A template is verified rather than assumed to be equivalent to its query: binding the query's own values must yield
//! the query's own plan. The functions in a template see a copy of the session's settings. Only functions that depend
//! on no more session state than [`PlanContext::is_like`] compares are allowed.
//!
//! Start reading at [`Planner::template`].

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
use super::states::{Shape, fit, is_narrow};
use super::{Planned, Planner, in_time, unplannable};
use crate::exec::aggregate::VgroupAggregateExec;
use crate::exec::rank::RankExec;
use crate::exec::scan::{Places, VgroupScanExec};
use crate::exec::short::ShortExec;
use crate::exec::whole::WholeGroupsExec;
use crate::functions::pg::is_conversion;
use crate::plan::state::QueryState;
use crate::tables::PlanContext;
use crate::tables::filter::{Pushed, has_parameter};
use crate::tables::table::RelationTable;
use syntax::pgtype::OutputColumn;

/// Functions that a template may call although they are not immutable. The only session state that they read is the
/// time zone.
const OF_THE_ZONE: [&str; 3] = ["date_trunc", "date_bin", "timezone"];

/// A reusable plan for queries that differ only in their literal values.
pub struct Template {
    planned: Planned,
    /// The optimized plan. Parameters occur only in predicates and in LIMIT.
    plan: LogicalPlan,
    /// The scans of the plan, indexed by scan number.
    scans: Vec<TemplateScan>,
    /// Whether the plan is a simple single-table plan; see [`Shape`].
    is_simple: bool,
    /// The indexes of the parameters in LIMIT and OFFSET.
    counts: Vec<usize>,
    /// The physical plans that earlier executions have cached.
    frames: Mutex<Frames>,
}

/// One table scan of a template, with its parameterized predicates.
struct TemplateScan {
    table: RelationTable,
    /// The predicates, each with the way in which the table evaluates it.
    filters: Vec<(Expr, Discriminant<Pushed>)>,
}

impl TemplateScan {
    fn new((table, filters): (RelationTable, Vec<Expr>)) -> Self {
        let filters = filters.iter().map(|filter| (filter.clone(), table.kind(filter))).collect();
        Self { table, filters }
    }

    fn bind_filters(&self, values: &[ScalarValue]) -> Option<Vec<Expr>> {
        let bind = |(filter, kind): &(Expr, Discriminant<Pushed>)| {
            let bound = with_values(filter.clone(), values).ok()?;
            (!bound.transformed || self.table.kind(&bound.data) == *kind).then_some(bound.data)
        };
        self.filters.iter().map(bind).collect()
    }

    fn decides_parameters(&self) -> bool {
        self.filters.iter().all(|(filter, _)| !has_parameter(filter) || self.table.is_decided(filter))
    }
}

/// The maximum number of physical plans cached for one template. A separate plan is needed for each LIMIT, each number
/// of vgroups read, and so on.
const FRAMES_MAX: usize = 8;

/// The cache of physical plans of one template.
#[derive(Clone, Default)]
struct Frames {
    made: Vec<Arc<Frame>>,
    /// Whether caching is disabled, because the plan has operators or parameters that cannot be reused.
    never: bool,
}

/// A cached physical plan, which is reused by replacing its leaves.
struct Frame {
    root: Arc<dyn ExecutionPlan>,
    /// Whether the plan was built for reading only a few tables.
    narrow: bool,
    /// For each scan, whether it had nothing to read. The plan has no leaf for such a scan, so it cannot be reused to
    /// read something there.
    empty_scans: Vec<bool>,
    /// The indexes and values of the LIMIT and OFFSET parameters. These values are built into many operators of the
    /// plan.
    counts: Vec<(usize, ScalarValue)>,
    state: QueryState,
    tasks: Arc<TaskContext>,
}

impl std::fmt::Debug for Template {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Template({})", self.plan.display())
    }
}

impl Template {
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
    pub fn is_of(&self, context: &PlanContext) -> bool {
        Arc::ptr_eq(&self.planned.context.catalog, &context.catalog)
    }

    /// Binds `values` into the predicates of each scan. Returns `None` if the plan is not valid for these values, for
    /// example because a scan can no longer evaluate a predicate in the way that was planned.
    fn filters(&self, values: &[ScalarValue]) -> Option<Vec<Vec<Expr>>> {
        // LIMIT 0 needs a different plan, which returns no rows.
        let nothing = self.counts.iter().any(|at| values.get(*at) == Some(&ScalarValue::Int64(Some(0))));
        if nothing || values.iter().any(ScalarValue::is_null) {
            return None;
        }
        self.scans.iter().map(|scan| scan.bind_filters(values)).collect()
    }

    /// Instantiates the first of the cached plans in `frames` that suits these values. Returns `None` if none does.
    async fn with(
        &self,
        frames: &[Arc<Frame>],
        values: &[ScalarValue],
        filters: &[Vec<Expr>],
        now_us: i64,
    ) -> DataFusionResult<Option<(Arc<dyn ExecutionPlan>, Arc<TaskContext>)>> {
        let Some(first) = frames.first() else { return Ok(None) };
        let (mut places, mut narrow) = (Vec::new(), self.scans.len() == 1);
        for (scan, filters) in self.scans.iter().zip(filters) {
            let found = scan.table.places(&first.state, filters, now_us).await?;
            narrow &= found.as_ref().is_some_and(|(_, narrow)| *narrow);
            places.push(found.map(|(places, _)| places));
        }
        let empty_scans: Vec<bool> = places.iter().map(Option::is_none).collect();
        for frame in frames
            .iter()
            .filter(|frame| frame.narrow == narrow && frame.empty_scans == empty_scans && frame.is_for(values))
        {
            if let Some(mut plan) = rebuilt(&frame.root, &places)? {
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
    pub fn is_for(&self, context: &PlanContext) -> bool {
        self.planned.context.is_like(context)
    }
}

impl Planner {
    /// Plans a query whose parameters have the types in `fields`, as the basis for a template.
    ///
    /// # Errors
    ///
    /// Fails if the query is invalid.
    pub(crate) async fn plan_with(
        &self,
        query: &ast::Query,
        context: Arc<PlanContext>,
        fields: Vec<FieldRef>,
    ) -> Result<Planned> {
        let names = crate::tables::names::resolve(self.plane.as_ref(), query, &context).await?;
        let context = context.with_precision(names.common_precision());
        let catalogs = crate::tables::system::context(&self.plane, &names.catalog, &context);
        let lowered = crate::lower::lower(query, &names, &context, &catalogs)?;
        let state = self.states.for_planning(&context, &catalogs);
        let fields = fields.into_iter().map(Some).collect();
        let plan = self.logical(&state, &lowered, &context, fields, query)?;
        let columns = super::output::columns(plan.schema().fields());
        let (large, lookups) = (names.extent.is_large(), names.lookups.into());
        Ok(Planned { plan, columns, parameters: Vec::new(), context, catalogs, large, lookups })
    }

    /// Builds a template from `planned`, or returns `None` if the plan is not suitable. `original` is the plan of the
    /// same query with `values` as literals, against which the template is verified.
    pub(crate) fn template(
        &self,
        planned: &Planned,
        values: &[ScalarValue],
        original: &LogicalPlan,
    ) -> Option<Template> {
        let is_simple = Shape::of(&planned.plan).simple;
        let lasting = !planned.large
            && planned.is_lasting()
            && (is_simple || planned.context.pushdown.hash_joins)
            && has_lasting_functions(&planned.plan);
        if !lasting || values.iter().any(ScalarValue::is_null) {
            return None;
        }
        let context = Arc::new(planned.context.detached());
        let catalogs = crate::tables::system::context(&self.plane, &context.catalog, &context);
        let state = self.states.for_running(&planned.plan, &context, &catalogs);
        let plan = Session::optimize(&state, &planned.plan).and_then(number_scans).ok()?;
        let scans: Vec<_> = list_scans(&plan)?.into_iter().map(TemplateScan::new).collect();
        let is_supported = if is_simple { scans.first()?.table.is_of_rows() } else { has_narrowed_scan(&plan) };
        if !is_supported || !has_parameters_in_place(&plan) {
            return None;
        }
        let bound = bound(&plan, values, &state).ok()?;
        // Use a fresh state, so that the optimizer generates the same aliases again.
        let state = self.states.for_running(&planned.plan, &context, &catalogs);
        let wanted = Session::optimize(&state, original).ok()?;
        let planned = Planned { context, catalogs, ..planned.clone() };
        let counts = counts(&plan);
        is_same(&bound, &wanted).then(|| Template { planned, plan, scans, is_simple, counts, frames: Mutex::default() })
    }

    /// Runs a template with `values`, none of which may be NULL. Returns `None` if the statement must be planned from
    /// scratch instead.
    ///
    /// # Errors
    ///
    /// Fails as [`Planner::execute`] does.
    pub(crate) async fn run_template(
        &self,
        template: &Template,
        values: &[ScalarValue],
        context: &PlanContext,
    ) -> Result<Option<(SchemaRef, RowStream)>> {
        // During a vgroup split a query may need to restart, which only `Planner::execute` supports.
        let splitting = context.catalog.parts().next().is_some();
        if splitting || !template.is_for(context) {
            return Ok(None);
        }
        let Some(filters) = template.filters(values) else { return Ok(None) };
        let making = async {
            if !template.planned.still_means(self.plane.as_ref()).await? {
                return Ok(None);
            }
            self.made(template, values, &filters, context.now_us).await.map(Some).map_err(unplannable)
        };
        let Some((plan, tasks)) = in_time(context.deadline, making).await? else { return Ok(None) };
        let schema = plan.schema();
        let joins = has_hash_join(&plan);
        let mut stream = self.run(plan, tasks, context.deadline)?;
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
    async fn made(
        &self,
        template: &Template,
        values: &[ScalarValue],
        filters: &[Vec<Expr>],
        now_us: i64,
    ) -> DataFusionResult<(Arc<dyn ExecutionPlan>, Arc<TaskContext>)> {
        let frames = template.frames.lock().clone();
        if let Some(found) = template.with(&frames.made, values, filters, now_us).await? {
            return Ok(found);
        }
        let context = PlanContext { now_us, ..template.planned.context.as_ref().clone() };
        let mut state = self.states.for_running(&template.plan, &context, &template.planned.catalogs);
        let plan = bound(&template.plan, values, &state)?;
        let narrow = is_narrow(&plan);
        fit(&mut state, &plan);
        let root = state.query_planner().create_physical_plan(&plan, &state).await?;
        let tasks = state.task_ctx();
        // Do not cache a plan that was optimized away as empty, because it is of no use for other values.
        let nothing = root.exists(|node| Ok(node.is::<EmptyExec>()))?
            && !find_empty_scans(&root, template.scans.len()).contains(&false);
        if frames.never || frames.made.len() >= FRAMES_MAX || nothing {
            return Ok((root, tasks));
        }
        let frame = Frame::new(template, values, Arc::clone(&root), narrow, state).map(Arc::new);
        let again = template.with(frame.as_slice(), values, filters, now_us).await?;
        let mut frames = template.frames.lock();
        match frame.filter(|_| again.is_some()) {
            Some(frame) if frames.made.len() < FRAMES_MAX => frames.made.push(frame),
            Some(_) => {}
            None => frames.never = true,
        }
        Ok(again.unwrap_or((root, tasks)))
    }
}

impl Frame {
    /// Prepares a physical plan for caching. Returns `None` unless only its leaves depend on predicate parameters and
    /// all its operators can run again.
    fn new(
        template: &Template,
        values: &[ScalarValue],
        root: Arc<dyn ExecutionPlan>,
        narrow: bool,
        state: QueryState,
    ) -> Option<Self> {
        let decided = template.scans.iter().all(TemplateScan::decides_parameters);
        if !decided || !decided_below(&template.plan) || !is_reusable(&root) {
            return None;
        }
        let counts = template.counts.iter().map(|at| Some((*at, values.get(*at)?.clone()))).collect::<Option<_>>()?;
        let tasks = state.task_ctx();
        let empty_scans = find_empty_scans(&root, template.scans.len());
        let short = if narrow && template.is_simple { ShortExec::instead_of(&root) } else { None };
        let root = short.map_or(root, |short| Arc::new(short));
        Some(Self { root, narrow, empty_scans, counts, state, tasks })
    }

    /// Returns whether the plan was built for the LIMIT and OFFSET in `values`.
    fn is_for(&self, values: &[ScalarValue]) -> bool {
        self.counts.iter().all(|(at, value)| values.get(*at) == Some(value))
    }
}

/// Returns a copy of a cached plan with new leaves and without state from earlier executions. `places` has one entry
/// for each scan.
fn rebuilt(
    plan: &Arc<dyn ExecutionPlan>,
    places: &[Option<Places>],
) -> DataFusionResult<Option<Arc<dyn ExecutionPlan>>> {
    if let Some(leaf) = plan.downcast_ref::<VgroupAggregateExec>() {
        let [Some(places)] = places else { return Ok(None) };
        return Ok(leaf.moved(places).map(|leaf| Arc::new(leaf) as _));
    }
    if let Some(leaf) = plan.downcast_ref::<VgroupScanExec>() {
        let Some(Some(places)) = places.get(leaf.number()) else { return Ok(None) };
        return Ok(leaf.moved(places).map(|leaf| Arc::new(leaf) as _));
    }
    // Replacing a leaf causes all operators above it to be rebuilt.
    if let Some(leaf) = plan.downcast_ref::<EmptyExec>() {
        return Ok(Some(Arc::new(leaf.clone())));
    }
    let children = plan.children().into_iter().map(|child| rebuilt(child, places));
    let Some(children) = children.collect::<DataFusionResult<Option<Vec<_>>>>()? else { return Ok(None) };
    let plan = replace_children_if_necessary(Arc::clone(plan), children)?;
    // Sorts and hash joins keep their top rows and their hash table in shared state, which must be reset.
    let plan = if plan.is::<SortExec>() || plan.is::<HashJoinExec>() { plan.reset_state()? } else { plan };
    Ok(Some(plan))
}

/// Returns whether a plan can run again. Its operators must keep no execution state, or only state that [`rebuilt`]
/// resets.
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

/// Returns, for each scan of a template, whether the physical plan has no leaf for it.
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
fn has_parameters_in_place(plan: &LogicalPlan) -> bool {
    all_nodes(plan, |node| match node {
        LogicalPlan::TableScan(_) | LogicalPlan::Filter(_) | LogicalPlan::Limit(_) => true,
        other => !other.expressions().iter().any(has_parameter),
    })
}

/// Returns whether all parameterized predicates are evaluated by the scans, with none left for the operators above.
fn decided_below(plan: &LogicalPlan) -> bool {
    all_nodes(plan, |node| match node {
        LogicalPlan::TableScan(_) | LogicalPlan::Limit(_) => true,
        other => !other.expressions().iter().any(has_parameter),
    })
}

/// Returns the indexes of the parameters in LIMIT and OFFSET.
fn counts(plan: &LogicalPlan) -> Vec<usize> {
    let mut places = Vec::new();
    let _ = plan.apply_with_subqueries(|node| {
        if let LogicalPlan::Limit(_) = node {
            node.apply_expressions(|expr| {
                expr.apply(|expr| {
                    places.extend(place(expr));
                    Ok(TreeNodeRecursion::Continue)
                })
            })?;
        }
        Ok(TreeNodeRecursion::Continue)
    });
    places
}

/// Returns the zero-based index of the parameter if `expr` is one.
fn place(expr: &Expr) -> Option<usize> {
    let Expr::Placeholder(parameter) = expr else { return None };
    parameter.id.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)
}

fn has_lasting_functions(plan: &LogicalPlan) -> bool {
    let lasting = |expr: &Expr| match expr {
        Expr::ScalarFunction(call) => match call.func.signature().volatility {
            Volatility::Immutable => true,
            Volatility::Stable => {
                OF_THE_ZONE.contains(&call.name()) || is_conversion(&call.func) && call.name() == "int8"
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
fn bound(plan: &LogicalPlan, values: &[ScalarValue], state: &QueryState) -> DataFusionResult<LogicalPlan> {
    if values.is_empty() {
        return Ok(plan.clone());
    }
    let mut limited = false;
    let plan = plan.clone().transform_up_with_subqueries(|node| match node {
        LogicalPlan::TableScan(_) | LogicalPlan::Filter(_) | LogicalPlan::Limit(_) => {
            limited |= matches!(node, LogicalPlan::Limit(_));
            node.map_expressions(|expr| with_values(expr, values))
        }
        other => Ok(Transformed::no(other)),
    });
    let plan = plan.data()?;
    if !limited {
        return Ok(plan);
    }
    Optimizer::with_rules(vec![Arc::new(PushDownLimit::new())]).optimize(plan, state, |_, _| {})
}

fn with_values(expr: Expr, values: &[ScalarValue]) -> DataFusionResult<Transformed<Expr>> {
    expr.transform(|expr| match (&expr, place(&expr).and_then(|at| values.get(at))) {
        (_, Some(value)) => Ok(Transformed::yes(Expr::Literal(value.clone(), None))),
        (Expr::Placeholder(parameter), None) => {
            datafusion::common::plan_err!("no value supplied for parameter {}", parameter.id)
        }
        _ => Ok(Transformed::no(expr)),
    })
}

/// Returns whether two optimized plans are equivalent. Scans are compared by the data that they read rather than by the
/// form of their predicates.
fn is_same(one: &LogicalPlan, other: &LogicalPlan) -> bool {
    let (Some(scans), Some(others)) = (list_scans(one), list_scans(other)) else { return false };
    let alike = scans.iter().zip(&others).all(|((table, filters), (other, others))| {
        table.reads_end_rows() == other.reads_end_rows() && table.reads_alike(filters, others)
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
