//! Plan templates, which are shared by queries that differ only in their literal values.
//!
//! A [`PlanTemplate`] is an optimized logical plan with parameters. Over a few rows of plain tables, it runs as a
//! [`SmallPlan`]. Otherwise it needs operators, and can have parameters only in its predicates and in LIMIT. After its
//! first execution, its physical plan can be cached too ([`CachedPhysicalPlan`]), provided that the scans evaluate all
//! parameterized predicates themselves. For the same LIMIT, only the leaves then differ: they read other tables,
//! another time range or other value ranges.
//!
//! A template is verified rather than assumed to be equivalent to its query: binding the query's own values must yield
//! the query's own plan. The functions in a template see a copy of the session's settings. Those that depend on more
//! session state than [`PlanContext::is_plan_compatible`] compares must become parameters ([`SessionValues`]).
//!
//! Start reading at [`Planner::build_template`].

mod build;
mod derived;
pub mod literal_type;
mod outputs;
mod physical;
mod relative_time;

use std::mem::Discriminant;
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::catalog::default_table_source::source_as_provider;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{Result as DataFusionResult, ScalarValue};
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::optimizer::Optimizer;
use datafusion::optimizer::push_down_limit::PushDownLimit;
use futures::StreamExt;
use model::scan::RowStream;
use model::{Result, SqlState};
use parking_lot::Mutex;

use super::coerce::distant_times::{holds_nanos, is_distant_value};
use super::compiled::CompiledExpressions;
use super::latest::has_narrowed_scan;
use super::rules::spills::Strategy;
use super::runtime::inline;
use super::runtime::query_state::QueryState;
use super::runtime::tuning::{has_join, is_large_aggregation, tune_plan};
use super::scans::{all_tables, bind_overlay, list_scans, map_tables};
use super::session_values::SessionValues;
use super::small::SmallPlan;
use super::snapshots::QuerySnapshots;
use super::{PlannedQuery, Planner, planning_error, with_deadline};
use crate::tables::PlanContext;
use crate::tables::filter::ScanPredicate;
use crate::tables::system::catalog_context;
use crate::tables::table::RelationTable;
use crate::tree::{PlanTree, Tree};
use outputs::OutputList;
use physical::{CachedPhysicalPlan, PlanInstance, TemplateTargets, is_optimized_away};
use syntax::pgtype::OutputColumn;

/// A reusable plan for queries that differ only in their literal values.
pub struct PlanTemplate {
    planned: PlannedQuery,
    /// The optimized plan.
    plan: LogicalPlan,
    /// The steps that are tried first.
    small: Option<SmallPlan>,
    /// Whether `plan` can also run as operators. Otherwise a query with too many rows is planned again.
    has_operators: bool,
    /// The scans of the plan, indexed by scan number.
    scans: Vec<TemplateScan>,
    /// Whether the plan is a simple single-table plan; see [`PlanShape`].
    is_simple: bool,
    /// The indexes of the parameters in LIMIT and OFFSET.
    limit_parameters: Vec<usize>,
    /// The indexes of all parameters in `plan`. It is not valid if one of them is NULL.
    used_parameters: Vec<usize>,
    /// The select list, if it is computed outside `plan`.
    outputs: Option<OutputList>,
    /// The distances from `now()` of the parameters after the client's, which the template supplies itself.
    time_offsets: Vec<i64>,
    /// The parameters after those.
    session_values: SessionValues,
    /// Computes the last parameters from all others.
    derived: Option<CompiledExpressions>,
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
}

/// The maximum number of physical plans cached for one template. A separate plan is needed for each LIMIT, each number
/// of vgroups read, and so on.
const CACHED_PLANS_MAX: usize = 8;

/// The cache of physical plans of one template.
#[derive(Clone)]
struct PhysicalPlanCache {
    plans: Vec<Arc<CachedPhysicalPlan>>,
    /// Whether caching is disabled, because the plan has operators or parameters that cannot be reused.
    disabled: bool,
}

impl PhysicalPlanCache {
    fn remove_expired(&mut self) -> &Self {
        self.plans.retain(|plan| !plan.has_expired());
        self
    }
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

    /// Returns the query with its parameters, for describing its result.
    pub fn planned(&self) -> &PlannedQuery {
        &self.planned
    }

    /// Returns whether the plan reads one table, without subqueries or window functions.
    pub fn is_simple(&self) -> bool {
        self.is_simple
    }

    /// Returns the super table of `child`, if the template reads only that table and could read any of its siblings
    /// instead.
    pub fn parent_of(&self, child: &str) -> Option<model::Suid> {
        let [TemplateScan { table, .. }] = &self.scans[..] else { return None };
        (self.is_simple && table.single_table() == Some(child) && !table.has_condition()).then(|| table.suid())
    }

    /// Returns whether the template is valid in the catalog version that `context` uses.
    #[must_use]
    pub fn matches_catalog(&self, context: &PlanContext) -> bool {
        self.planned.dependencies.hold_in(&context.catalog)
    }

    /// Returns whether the plan has joins whose order follows the sizes of their tables.
    fn follows_sizes(&self) -> bool {
        has_join(&self.plan) && !has_narrowed_scan(&self.plan)
    }

    /// Binds `values` into the predicates of each scan. Returns `None` if the plan is not valid for these values, for
    /// example because a scan can no longer evaluate a predicate in the way that was planned.
    fn bind_filters(&self, values: &[ScalarValue]) -> Option<Vec<Vec<Expr>>> {
        // LIMIT 0 needs a different plan, which returns no rows.
        let nothing = self.limit_parameters.iter().any(|at| values.get(*at) == Some(&ScalarValue::Int64(Some(0))));
        if nothing || self.used_parameters.iter().any(|at| values.get(*at).is_none_or(ScalarValue::is_null)) {
            return None;
        }
        self.scans.iter().map(|scan| scan.bind_filters(values)).collect()
    }

    /// Returns whether only planning from scratch can use a value. It rounds times, keeps their nanoseconds through a
    /// change of zone, and compares distant ones with nanoseconds, which cannot hold them.
    fn needs_coercion(&self, value: &ScalarValue) -> bool {
        let keeps_nanos = || self.planned.context.precision() == model::Precision::Nano;
        match value {
            ScalarValue::TimestampNanosecond(_, zone) => zone.is_none() || !keeps_nanos(),
            ScalarValue::List(list) => holds_nanos(&list.value_type()),
            _ => value.data_type().is_temporal() && keeps_nanos() && is_distant_value(value, &self.planned.context),
        }
    }

    /// Returns whether a statement in `context` would be planned in the same way as this template.
    #[must_use]
    pub fn is_valid_for(&self, context: &PlanContext) -> bool {
        self.planned.is_valid_for(context)
    }

    /// Determines what the scans read with the bound predicates `filters`.
    async fn find_targets(
        &self,
        state: &QueryState,
        filters: &[Vec<Expr>],
        child: Option<&str>,
        context: &PlanContext,
        snapshots: &QuerySnapshots,
    ) -> DataFusionResult<TemplateTargets> {
        let mut scans = Vec::new();
        let mut narrow = self.scans.len() <= 1;
        for (scan, filters) in self.scans.iter().zip(filters) {
            let other = child.map(|name| scan.table.with_child(name));
            let other = snapshots.bind_table(other.as_ref().unwrap_or(&scan.table)).or(other);
            let found = other.as_ref().unwrap_or(&scan.table).scan_targets(state, filters, context.now_us).await?;
            narrow &= found.as_ref().is_some_and(|(_, narrow)| *narrow);
            scans.push(found.map(|(targets, _)| crate::exec::scan::ScanTargets {
                overlay: context.find_overlay(scan.table.suid()),
                ..targets
            }));
        }
        if narrow && matches!(&scans[..], [Some(only)] if only.keys.is_none()) {
            narrow = !is_large_aggregation(state, &self.plan).await?;
        }
        Ok(TemplateTargets { scans, narrow })
    }
}

/// The result of a template, before its select list.
struct StartedPlan {
    schema: SchemaRef,
    rows: RowStream,
    /// Whether the first batch may be an error that planning from scratch avoids.
    may_restart: bool,
}

fn stream_batch(rows: RecordBatch) -> RowStream {
    futures::stream::iter((rows.num_rows() > 0).then_some(Ok(rows))).boxed()
}

impl Planner {
    /// Runs a template with `values`. Returns `None` if the statement must be planned from scratch instead. `child`
    /// replaces the child table that the template reads, and must have the same [`PlanTemplate::parent_of`].
    ///
    /// # Errors
    ///
    /// Fails as [`Planner::execute`] does.
    pub async fn run_template(
        &self,
        template: &PlanTemplate,
        values: &[ScalarValue],
        child: Option<&str>,
        context: &PlanContext,
    ) -> Result<Option<(SchemaRef, RowStream)>> {
        // Only `Planner::execute` can restart a query during a vgroup split, or lock the tables that it reads.
        let is_splitting = context.catalog.pending_vgroups().next().is_some();
        if is_splitting || self.serializable.is_some() || !template.is_valid_for(context) {
            return Ok(None);
        }

        // Add the parameters that the template supplies itself. If any value does not suit the plan, give up: planning
        // from scratch then finds the right plan or the right error.
        let mut values = relative_time::append_values(values, &template.time_offsets, context.now_us);
        let session = || catalog_context(&self.plane, &context.catalog, context);
        let Some(session_values) = template.session_values.evaluate(context.now_us, session) else { return Ok(None) };
        values.extend(session_values);
        let outputs = match &template.outputs {
            Some(list) if let Some(compiled) = list.compile(self, &template.planned, &values) => Some((list, compiled)),
            Some(_) => return Ok(None),
            None => None,
        };
        let Some(values) = &append_derived(values, template.derived.as_ref()) else { return Ok(None) };
        if values.iter().any(|value| template.needs_coercion(value)) {
            return Ok(None);
        }

        let started = match self.run_steps(template, values, context).await? {
            Some(rows) => Some(StartedPlan { schema: rows.schema(), rows: stream_batch(rows), may_restart: false }),
            None if template.has_operators => Box::pin(self.run_operators(template, values, child, context)).await?,
            None => None,
        };
        let Some(StartedPlan { mut schema, mut rows, may_restart }) = started else { return Ok(None) };
        if let Some((list, compiled)) = outputs {
            (schema, rows) = list.apply(compiled, values.clone(), rows);
        }

        // Wait for the first batch if planning from scratch could avoid a failure: it can choose a plan that needs less
        // memory, take a new snapshot, or use newer definitions.
        if may_restart || template.outputs.is_some() {
            rows = match rows.next().await {
                Some(Err(error))
                    if template.outputs.is_some()
                        || matches!(error.state(), SqlState::OutOfMemory | SqlState::SerializationFailure) =>
                {
                    return Ok(None);
                }
                first => futures::stream::iter(first).chain(rows).boxed(),
            };
        }
        Ok(Some((schema, rows)))
    }

    /// Returns the whole result of a template's small plan, or `None` if it has none that serves this execution.
    async fn run_steps(
        &self,
        template: &PlanTemplate,
        values: &[ScalarValue],
        context: &PlanContext,
    ) -> Result<Option<RecordBatch>> {
        let needs_stages = context.distributed_rows_min == Some(0) && self.worker_for(context).is_some();
        let Some(small) = template.small.as_ref().filter(|small| !needs_stages && small.is_due()) else {
            return Ok(None);
        };
        if !template.planned.revalidate_lookups(self.plane.as_ref()).await? {
            return Ok(None);
        }
        let snapshots = match template.scans.len() <= 1 && self.snapshot.is_none() {
            true => QuerySnapshots::default(),
            false => Box::pin(QuerySnapshots::choose(self, &template.plan, context)).await?,
        };
        small.run(values, context, &snapshots).await
    }

    /// Starts the operators of a template, or returns `None` if they do not serve these values.
    async fn run_operators(
        &self,
        template: &PlanTemplate,
        values: &[ScalarValue],
        child: Option<&str>,
        context: &PlanContext,
    ) -> Result<Option<StartedPlan>> {
        let Some(filters) = template.bind_filters(values) else { return Ok(None) };
        let snapshots = match template.is_simple && self.snapshot.is_none() {
            true => QuerySnapshots::default(),
            false => QuerySnapshots::choose(self, &template.plan, context).await?,
        };
        let instantiate = async {
            // Child tables are not in the catalog, so only their vgroups know whether the names still mean the same.
            if child.is_none() && !template.planned.revalidate_lookups(self.plane.as_ref()).await? {
                return Ok(None);
            }
            match self
                .instantiate_template(template, values, &filters, child, context, &snapshots)
                .await
                .map_err(planning_error)
            {
                Err(error) if error.state() == SqlState::SerializationFailure => Ok(None),
                instance => instance.map(Some),
            }
        };
        let Some(PlanInstance { root: plan, tasks, runs_inline }) =
            with_deadline(context.deadline, instantiate).await?
        else {
            return Ok(None);
        };

        // Stages belong to one execution, and a query that needs them can afford to be planned again.
        if self.worker_for(context).is_some()
            && (!runs_inline || context.distributed_rows_min == Some(0))
            && Box::pin(self.measure_plan(&template.plan, &plan, &tasks, context)).await?.is_ok()
        {
            return Ok(None);
        }

        let schema = plan.schema();
        let may_restart = !template.scans.is_empty() || Strategy::FASTEST.fallback(&plan).is_some();
        let rows = if runs_inline { inline::run(&plan, tasks)? } else { self.run_plan(plan, tasks)? };
        Ok(Some(StartedPlan { schema, rows: snapshots.keep_for(rows), may_restart }))
    }

    /// Returns the physical plan of a template for `values`, from the cache if possible. `filters` holds the bound
    /// predicates of each scan.
    async fn instantiate_template(
        &self,
        template: &PlanTemplate,
        values: &[ScalarValue],
        filters: &[Vec<Expr>],
        child: Option<&str>,
        context: &PlanContext,
        snapshots: &QuerySnapshots,
    ) -> DataFusionResult<PlanInstance> {
        // A cached plan fits if its leaves can be pointed at the vgroups and ranges that these values select.
        let mut cache = template.cache.lock().remove_expired().clone();
        let mut targets = None;
        if let Some(first) = cache.plans.first() {
            let targets =
                targets.insert(template.find_targets(&first.state, filters, child, context, snapshots).await?);
            if let Some(found) = cache.plans.iter().find_map(|plan| plan.instantiate(values, targets).transpose()) {
                return found;
            }
        }

        let current_context = PlanContext { now_us: context.now_us, ..template.planned.context.as_ref().clone() };
        let mut state = self.states.for_execution(&template.plan, &current_context, &template.planned.catalogs);
        if targets.is_none() && !cache.disabled {
            targets = Some(template.find_targets(&state, filters, child, context, snapshots).await?);
        }
        if targets.as_ref().is_some_and(|targets| targets.narrow) {
            state.use_single_partition();
        }

        let mut plan = bind_plan(&template.plan, values, &state)?;
        if let Some(name) = child {
            plan = map_tables(plan, |table| table.with_child(name))?;
        }
        let plan = Box::pin(tune_plan(&mut state, snapshots.bind_plan(plan)?)).await?;
        if template.follows_sizes() && !state.has_single_partition() {
            // A large join can afford to be ordered for each execution.
            cache.disabled = true;
            template.cache.lock().disabled = true;
        }

        // The plan for the cache is built without the transaction's uncommitted rows, because each execution binds its
        // own. If it cannot be cached, it serves this execution only where there are none.
        let planner = state.query_planner();
        let state = Arc::new(state);
        let mut root = None;
        if let Some(targets) = targets.filter(|_| !cache.disabled && cache.plans.len() < CACHED_PLANS_MAX) {
            let root = root.insert(planner.create_physical_plan(&plan, &*state).await?);
            if !is_optimized_away(root, template.scans.len())? {
                if let Some(plan) =
                    CachedPhysicalPlan::new(template, values, Arc::clone(root), targets.narrow, Arc::clone(&state))
                    && let Some(instance) = plan.instantiate(values, &targets)?
                {
                    let plans = &mut template.cache.lock().plans;
                    plans.extend((plans.len() < CACHED_PLANS_MAX).then(|| Arc::new(plan)));
                    return Ok(instance);
                }
                template.cache.lock().disabled = true;
            }
        }
        let root = match root.filter(|_| context.overlay.is_empty()) {
            Some(root) => root,
            None => planner.create_physical_plan(&bind_overlay(plan, context)?, &*state).await?,
        };
        Ok(PlanInstance { root, tasks: state.task_ctx(), runs_inline: false })
    }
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

/// Returns the schemas of the tables, views and named subqueries that a plan reads, if all tables are stored ones.
pub fn list_from_schemas(plan: &LogicalPlan) -> Option<Vec<SchemaRef>> {
    let mut schemas: Vec<_> = list_scans(plan)?.iter().map(|(table, _)| table.schema()).collect();
    let add_alias = |node: &LogicalPlan| {
        schemas.extend(matches!(node, LogicalPlan::SubqueryAlias(_)).then(|| Arc::clone(node.schema().inner())));
        Ok(TreeNodeRecursion::Continue)
    };
    plan.visit_nodes(add_alias).ok()?;
    Some(schemas)
}

/// Returns whether a plan reads only plain tables.
pub fn reads_only_plain_tables(plan: &LogicalPlan) -> bool {
    all_tables(plan, RelationTable::is_plain)
}

/// Returns the zero-based index of the parameter if `expr` is one.
pub(super) fn parameter_index(expr: &Expr) -> Option<usize> {
    let Expr::Placeholder(parameter) = expr else { return None };
    parameter.id.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)
}

/// Appends the values of the derived parameters.
fn append_derived(mut values: Vec<ScalarValue>, derived: Option<&CompiledExpressions>) -> Option<Vec<ScalarValue>> {
    if let Some(derived) = derived {
        let more = derived.evaluate_values(&|index| values.get(index).cloned())?;
        values.extend(more);
    }
    Some(values)
}

/// Substitutes `values` for the parameters of a plan. Then pushes limits down, which is possible only once they are
/// literals.
fn bind_plan(plan: &LogicalPlan, values: &[ScalarValue], state: &QueryState) -> DataFusionResult<LogicalPlan> {
    if values.is_empty() {
        return Ok(plan.clone());
    }
    let mut limited = false;
    let plan = plan.clone().rewrite_nodes_up(|node| match node {
        LogicalPlan::TableScan(_) | LogicalPlan::Filter(_) | LogicalPlan::Limit(_) => {
            limited |= matches!(node, LogicalPlan::Limit(_));
            node.rewrite_exprs(|expr| bind_expr(expr, values))
        }
        other => Ok(Transformed::no(other)),
    });
    let plan = plan.data()?;
    if !limited {
        return Ok(plan);
    }
    Optimizer::with_rules(vec![Arc::new(PushDownLimit::new())]).optimize(plan, state, |_, _| {})
}

pub(super) fn bind_expr(expr: Expr, values: &[ScalarValue]) -> DataFusionResult<Transformed<Expr>> {
    expr.transform_up(|expr| match (&expr, parameter_index(&expr).and_then(|at| values.get(at))) {
        (_, Some(value)) => Ok(Transformed::yes(Expr::Literal(value.clone(), None))),
        (Expr::Placeholder(parameter), None) => {
            datafusion::common::plan_err!("no value supplied for parameter {}", parameter.id)
        }
        _ => Ok(Transformed::no(expr)),
    })
}
