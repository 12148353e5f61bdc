//! Plan templates, which are shared by queries that differ only in their literal values.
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

mod derived;
pub mod literal_type;
mod outputs;
mod physical;
pub mod relative_time;

use std::mem::Discriminant;
use std::sync::Arc;

use datafusion::arrow::datatypes::{FieldRef, SchemaRef};
use datafusion::catalog::default_table_source::source_as_provider;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result as DataFusionResult, ScalarValue};

use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::optimizer::Optimizer;
use datafusion::optimizer::push_down_limit::PushDownLimit;
use futures::StreamExt;
use model::scan::RowStream;
use model::{Result, SqlState};
use parking_lot::Mutex;
use sqlparser::ast;

use super::coerce::distant_times::{holds_nanos, is_distant_value};
use super::compiled::{CompiledExpressions, is_shareable};
use super::latest::has_narrowed_scan;
use super::rules::spills::Strategy;
use super::runtime::inline;
use super::runtime::planner_pool::inline_budget;
use super::runtime::query_state::QueryState;
use super::runtime::tuning::{has_join, is_large_aggregation, tune_plan};
use super::scans::{all_nodes, bind_overlay, list_scans, map_tables, number_scans};
use super::shared_states::PlanShape;
use super::snapshots::QuerySnapshots;
use super::{PlannedQuery, Planner, parameter_field, planning_error, with_deadline};
use crate::tables::PlanContext;
use crate::tables::filter::{ScanPredicate, has_parameter};
use crate::tables::table::RelationTable;
use crate::tree::{PlanTree, Tree};
use outputs::OutputList;
use physical::{CachedPhysicalPlan, PlanInstance, TemplateTargets, is_optimized_away};
use syntax::pgtype::{OutputColumn, PgType};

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
    /// The indexes of all parameters in `plan`. It is not valid if one of them is NULL.
    used_parameters: Vec<usize>,
    /// The select list, if it is computed outside `plan`.
    outputs: Option<OutputList>,
    /// The distances from `now()` of the parameters after the client's, which the template supplies itself.
    time_offsets: Vec<i64>,
    /// Computes the parameters after those.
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
        // Only planning from scratch rounds such times, keeps their nanoseconds through a change of zone, or compares
        // them with nanoseconds, which cannot hold them.
        let keeps_nanos = self.planned.context.precision() == model::Precision::Nano;
        let needs_coercion = |value: &ScalarValue| match value {
            ScalarValue::TimestampNanosecond(_, zone) => !keeps_nanos || zone.is_none(),
            ScalarValue::List(list) => holds_nanos(&list.value_type()),
            _ => keeps_nanos && value.data_type().is_temporal() && is_distant_value(value, &self.planned.context),
        };
        if values.iter().any(needs_coercion) {
            return None;
        }
        self.scans.iter().map(|scan| scan.bind_filters(values)).collect()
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

impl Planner {
    /// Builds a template from `query`, whose parameters have the types in `fields`. Its relative times become further
    /// parameters. With `values`, it must mean the same as `original`.
    pub async fn generalize(
        &self,
        mut query: ast::Query,
        mut fields: Vec<FieldRef>,
        values: &[ScalarValue],
        original: &PlannedQuery,
    ) -> Option<PlanTemplate> {
        let context = Arc::new(PlanContext { embeds_now: Arc::default(), ..PlanContext::clone(&original.context) });
        let time_offsets = match original.context.embeds_now() {
            true => relative_time::replace_with_parameters(&mut query, fields.len(), &context),
            false => Vec::new(),
        };
        let values = relative_time::append_values(values, &time_offsets, context.now_us);
        fields.extend((fields.len()..values.len()).map(|index| parameter_field(index, PgType::TIMESTAMPTZ)));

        let general = self.plan_parameterized(&query, context, fields).await.ok()?;
        let template = self.build_template(&general, &values, &original.plan)?;

        // No client sees the columns of the values that an UPDATE assigns.
        let is_same = match template.outputs {
            Some(_) => {
                let get_type = |column: &OutputColumn| column.pg_type;
                template.columns().iter().map(get_type).eq(original.columns.iter().map(get_type))
            }
            None => template.columns() == original.columns,
        };
        is_same.then_some(PlanTemplate { time_offsets, ..template })
    }

    /// Applies [`Self::generalize`] to a prepared query.
    pub async fn generalize_prepared(
        &self,
        query: &ast::Query,
        values: &[ScalarValue],
        planned: &PlannedQuery,
    ) -> Option<PlanTemplate> {
        let fields =
            planned.parameters.iter().enumerate().map(|(index, pg_type)| parameter_field(index, *pg_type)).collect();
        let original = PlannedQuery { plan: self.bind_parameters(planned, values.to_vec()).ok()?, ..planned.clone() };
        self.generalize(query.clone(), fields, values, &original).await
    }

    async fn plan_parameterized(
        &self,
        query: &ast::Query,
        context: Arc<PlanContext>,
        fields: Vec<FieldRef>,
    ) -> Result<PlannedQuery> {
        let names = crate::tables::names::resolve(self.plane.as_ref(), query, &context).await?;
        inline_budget().run(|| {
            let draft = self.lower_query(query, &names, context)?;
            let fields = fields.into_iter().map(Some).collect();
            let plan = self.build_logical(&draft.state, &draft.lowered, &draft.context, fields, query)?;
            Ok(draft.finish(plan))
        })?
    }

    /// Builds a template from the parameterized query `planned`, or returns `None` if the query is not suitable.
    ///
    /// `original` is the plan of the same query written with literals, and `values` are those literals. As a check, the
    /// template must give an equivalent plan when it is bound to `values`.
    pub fn build_template(
        &self,
        planned: &PlannedQuery,
        values: &[ScalarValue],
        original: &LogicalPlan,
    ) -> Option<PlanTemplate> {
        inline_budget().run(|| self.optimize_template(planned, values, original)).ok()?
    }

    fn optimize_template(
        &self,
        planned: &PlannedQuery,
        values: &[ScalarValue],
        original: &LogicalPlan,
    ) -> Option<PlanTemplate> {
        let is_simple = PlanShape::from_plan(&planned.plan).simple;
        if planned.large
            || !planned.is_cacheable()
            || !(is_simple || planned.context.pushdown.hash_joins)
            || !has_only_cacheable_functions(&planned.plan)
        {
            return None;
        }

        // A template outlives its statement and serves other sessions, so it must not keep this one's state.
        let context = Arc::new(planned.context.detached());
        let catalogs = crate::tables::system::catalog_context(&self.plane, &context.catalog, &context);
        let planned =
            PlannedQuery { catalogs: Arc::clone(&catalogs), ..planned.bind_context(Arc::clone(&context)).ok()? };

        // The values that an UPDATE assigns have parameters, which a cached plan cannot bind in a select list.
        let (outputs, plan, original) =
            match (is_simple && context.has_write_target()).then(|| OutputList::split_off(&planned.plan)).flatten() {
                Some((list, rest)) if list.compile(self, &planned, values).is_some() => {
                    (Some(list), rest, OutputList::split_off(original)?.1)
                }
                _ => (None, planned.plan.clone(), original.clone()),
            };

        // An expression of parameters becomes a parameter of its own, so that a scan can take it as a bound.
        let state = self.states.for_execution(&planned.plan, &context, &catalogs);
        let (plan, derived) = derived::extract_parameters(plan, values.len()).ok()?;
        let derived = if derived.is_empty() {
            None
        } else {
            Some(CompiledExpressions::compile(derived, &DFSchema::empty(), &state, &context)?)
        };
        let values = &append_derived(values, derived.as_ref())?;

        let plan = Session::optimize(&state, &plan).and_then(number_scans).ok()?;
        let scans: Vec<_> = list_scans(&plan)?.into_iter().map(TemplateScan::new).collect();
        let is_supported = match scans.first() {
            None => {
                inline::has_cheap_expressions(&planned.plan)
                    && planned.plan.inputs().iter().all(|input| matches!(input, LogicalPlan::EmptyRelation(_)))
            }
            Some(scan) if is_simple => scan.table.reads_stored_rows(),
            Some(_) => has_narrowed_scan(&plan),
        } || has_join(&plan) && super::join_order::is_supported(&plan);
        if !is_supported || !has_only_bindable_parameters(&plan) {
            return None;
        }

        // The optimizer may treat a literal differently from a parameter, so compare the two plans. A fresh state makes
        // it generate the same aliases again.
        let bound = bind_plan(&plan, values, &state).ok()?;
        let state = self.states.for_execution(&planned.plan, &context, &catalogs);
        let expected = Session::optimize(&state, &original).ok()?;
        are_plans_equivalent(&bound, &expected).then(|| PlanTemplate {
            limit_parameters: find_parameters(&plan, |node| matches!(node, LogicalPlan::Limit(_))),
            used_parameters: find_parameters(&plan, |_| true),
            outputs,
            planned,
            plan,
            scans,
            is_simple,
            time_offsets: Vec::new(),
            derived,
            cache: Mutex::new(PhysicalPlanCache { plans: Vec::new(), disabled: false }),
        })
    }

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
        let values = &relative_time::append_values(values, &template.time_offsets, context.now_us);
        let outputs = match &template.outputs {
            Some(list) if let Some(compiled) = list.compile(self, &template.planned, values) => Some((list, compiled)),
            Some(_) => return Ok(None),
            None => None,
        };
        let Some(values) = &append_derived(values, template.derived.as_ref()) else { return Ok(None) };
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

        let mut schema = plan.schema();
        let may_restart = !template.scans.is_empty() || !runs_inline && Strategy::FASTEST.fallback(&plan).is_some();
        let mut stream =
            snapshots.keep_for(if runs_inline { inline::run(&plan, tasks)? } else { self.run_plan(plan, tasks)? });
        if let Some((list, compiled)) = outputs {
            (schema, stream) = list.apply(compiled, values.clone(), stream);
        }

        // Wait for the first batch if planning from scratch could avoid a failure: it can choose a plan that needs less
        // memory, take a new snapshot, or use newer definitions.
        if may_restart || template.outputs.is_some() {
            stream = match stream.next().await {
                Some(Err(error))
                    if template.outputs.is_some()
                        || matches!(error.state(), SqlState::OutOfMemory | SqlState::SerializationFailure) =>
                {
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

/// Returns the schemas of the tables that a plan reads, if all are stored tables.
pub fn scanned_schemas(plan: &LogicalPlan) -> Option<Vec<SchemaRef>> {
    Some(list_scans(plan)?.iter().map(|(table, _)| table.schema()).collect())
}

/// Returns whether parameters occur only in scans, filters and LIMIT.
fn has_only_bindable_parameters(plan: &LogicalPlan) -> bool {
    all_nodes(plan, |node| match node {
        LogicalPlan::TableScan(_) | LogicalPlan::Filter(_) | LogicalPlan::Limit(_) => true,
        other => !other.expressions().iter().any(has_parameter),
    })
}

/// Returns the indexes of the parameters in some nodes of a plan.
fn find_parameters(plan: &LogicalPlan, is_searched: fn(&LogicalPlan) -> bool) -> Vec<usize> {
    let mut places = Vec::new();
    let _ = plan.visit_nodes(|node| {
        if is_searched(node) {
            node.visit_exprs(|expr| {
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
pub(super) fn parameter_index(expr: &Expr) -> Option<usize> {
    let Expr::Placeholder(parameter) = expr else { return None };
    parameter.id.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)
}

fn has_only_cacheable_functions(plan: &LogicalPlan) -> bool {
    all_nodes(plan, |node| {
        let schema = datafusion::logical_expr::utils::merge_schema(&node.inputs());
        node.expressions().iter().all(|expr| !expr.is_volatile() && is_shareable(expr, &schema))
    })
}

/// Appends the values of the derived parameters.
fn append_derived(values: &[ScalarValue], derived: Option<&CompiledExpressions>) -> Option<Vec<ScalarValue>> {
    let more =
        derived.map_or(Some(Vec::new()), |derived| derived.evaluate_values(&|index| values.get(index).cloned()))?;
    Some(values.iter().cloned().chain(more).collect())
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

fn bind_expr(expr: Expr, values: &[ScalarValue]) -> DataFusionResult<Transformed<Expr>> {
    expr.transform_up(|expr| match (&expr, parameter_index(&expr).and_then(|at| values.get(at))) {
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
        let bare = plan.clone().rewrite_nodes_up(|node| match node {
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
