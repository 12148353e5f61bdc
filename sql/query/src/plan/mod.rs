//! Plans and runs queries. Names are resolved first, and [`crate::lower`] converts TDengine's SQL to plain SQL.
//! DataFusion then builds a plan, whose leaves scan the vgroups.
//!
//! Only name resolution is asynchronous. The rest of planning is a pure function of the statement, the resolved names
//! and the [`PlanContext`].
//!
//! Start reading at [`Planner::plan_query`].

mod asof_join;
pub mod coerce;
mod commit_barrier;
pub mod compiled;
pub(crate) mod decorrelate;
mod dependencies;
mod depth;
pub mod distributed;
mod error_position;
mod explain;
pub mod fill;
mod join_order;
mod latest;
mod origin;
mod output;
mod parameters;
mod planned_query;
pub(crate) mod provider;
mod range_delete;
mod rule_order;
mod rule_wrapper;
pub mod rules;
mod runtime;
mod scans;
pub(crate) mod semantics;
mod serializable;
mod series_parameters;
pub mod session_values;
pub(crate) mod shared_states;
mod sharing;
mod small;
mod snapshots;
mod stored_mistakes;
pub mod template;
#[cfg(test)]
mod tests;
pub mod types;
mod unsupported;
mod views;
pub(crate) mod workarounds;

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use arrow::datatypes::{Field, FieldRef, SchemaRef};
use datafusion::catalog::Session;
use datafusion::common::ScalarValue;
use datafusion::execution::TaskContext;
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::sql::planner::{NullOrdering, ParserOptions, PlannerContext, SqlToRel};
use futures::StreamExt;
use model::scan::RowStream;
use model::{DataPlane, Result, fail};
use snapshots::QuerySnapshots;
use sqlparser::ast;
use tokio::runtime::Handle;
use tokio::time::Instant;

pub use explain::ExplainOptions;
pub use planned_query::PlannedQuery;
pub use serializable::SerializableAccess;
pub use snapshots::TransactionSnapshot;

use crate::lower::ignored_clauses::reject_ignored_clauses;
use crate::lower::{LoweredQuery, lower};
use crate::tables::context::ReadAccess;
use crate::tables::{LayoutCache, PlanContext, names, system};
use crate::tree::PlanTree;
use dependencies::PlanDependencies;
use distributed::{Staging, Worker};
use rules::spills::Strategy;
use runtime::execution::QueryExecution;
use runtime::planner_pool::{PlannerPool, inline_budget};
use runtime::prefetch;
use runtime::query_state::QueryState;
use runtime::result_stream::spawn_stream;
use runtime::tuning;
use semantics::{frame_offsets, sequence_calls};
use shared_states::SharedStates;
use sql_context::catalogs::CatalogContext;
use sql_context::error::from_datafusion;
use sql_context::memory::admission::QuerySlot;
use sql_context::memory::{PARTITIONS_MIN, PlannerSettings, SqlMemory};
use syntax::budget::Budget;
use syntax::build;
use syntax::pgtype::PgType;
use views::ViewColumnCache;

/// The maximum number of times that a query is restarted because a vgroup was split just as it started to read.
const SPLIT_RETRIES_MAX: usize = 8;

/// The errors that a GRANT, CREATE FUNCTION or CREATE TYPE through another dnode may just have made obsolete.
const STALE_CATALOG_STATES: [model::SqlState; 3] =
    [model::SqlState::InsufficientPrivilege, model::SqlState::UndefinedFunction, model::SqlState::UndefinedObject];

/// The maximum number of parameters in a statement, which is the most that the wire protocol can represent.
pub const PARAMETERS_MAX: usize = 65_535;

/// Plans and runs the queries of one process.
#[derive(Clone)]
pub struct Planner {
    plane: Arc<dyn DataPlane>,
    memory: SqlMemory,
    states: Arc<SharedStates>,
    layouts: Arc<LayoutCache>,
    pool: PlannerPool,
    threads: Option<Handle>,
    views: Arc<ViewColumnCache>,
    /// Runs stages, once the planner is connected to other dnodes.
    worker: Option<Arc<Worker>>,
    /// The snapshot of the session's transaction, while a statement that reads it is running.
    pub snapshot: Option<Arc<TransactionSnapshot>>,
    /// The session's transaction if it is SERIALIZABLE, while a statement whose reads count is running.
    pub serializable: Option<Arc<SerializableAccess>>,
    /// The lock that hides the session's COMMIT from other queries, while that runs.
    pub commit_lock: Option<Arc<dyn model::lock::LockHolder>>,
    ended_commits: Arc<commit_barrier::EndedCommits>,
}

/// A query that has been lowered, and has no plan yet.
struct Draft<'a> {
    lowered: LoweredQuery,
    names: &'a names::ResolvedNames,
    context: Arc<PlanContext>,
    catalogs: Arc<CatalogContext>,
    state: QueryState,
}

impl Draft<'_> {
    /// Returns the query with its plan. The caller adds the types of the parameters.
    fn finish(self, plan: LogicalPlan) -> PlannedQuery {
        PlannedQuery {
            columns: output::describe_plan(&plan, &self.lowered.sources, self.names, &self.context),
            plan,
            parameters: Vec::new(),
            definitions: Arc::clone(self.names.used_definitions(&self.context)),
            context: self.context,
            catalogs: self.catalogs,
            dependencies: Arc::new(PlanDependencies::new(self.names)),
            large: self.names.size.is_large(),
            lookups: self.names.lookups.as_slice().into(),
            unbound_frames: None,
        }
    }
}

impl Planner {
    /// Returns a planner that charges staged rows and temporary files to `user`.
    #[must_use]
    pub fn for_user(&self, user: &str) -> Self {
        let catalog = self.plane.catalog();
        // The stages on other dnodes would not count their temporary files.
        let is_limited = catalog.user_limit(user, model::catalog::attributes::Attribute::MaxTempMb).is_some();
        Self {
            memory: self.memory.for_user(&catalog, user),
            worker: self.worker.clone().filter(|_| !is_limited),
            ..self.clone()
        }
    }

    /// Creates a planner that reads from `plane`.
    ///
    /// # Errors
    ///
    /// Fails if DataFusion rejects the settings.
    pub fn new(plane: Arc<dyn DataPlane>, settings: &PlannerSettings) -> Result<Self> {
        sql_functions::pg::series::set_memory_limit(settings.memory_bytes);
        let memory = SqlMemory::new(settings).map_err(from_datafusion)?;
        let states = Arc::new(SharedStates::new(settings, &memory)?);
        let layouts = Arc::default();
        let threads = settings.threads.clone();
        Ok(Self {
            plane,
            memory,
            states,
            layouts,
            pool: PlannerPool::new(threads.clone(), settings.memory_bytes),
            threads,
            views: Arc::default(),
            worker: None,
            snapshot: None,
            serializable: None,
            commit_lock: None,
            ended_commits: Arc::default(),
        })
    }

    /// Returns the cache of column layouts that all statements share.
    #[must_use]
    pub fn layouts(&self) -> &Arc<LayoutCache> {
        &self.layouts
    }

    /// Returns whether a function with this name is built in, or the name is reserved for one.
    #[must_use]
    pub fn has_function(&self, name: &str) -> bool {
        self.is_registered(name)
            || sql_context::catalogs::static_rows::function_oid(name).is_some()
            || syntax::functions::Function::lookup(name).is_some()
            || sql_context::catalogs::names::is_reserved(name)
            || name.starts_with("__")
            || name.starts_with("pg_")
    }

    fn is_registered(&self, name: &str) -> bool {
        let registry = self.states.registry();
        registry.scalar_functions().contains_key(name)
            || registry.aggregate_functions().contains_key(name)
            || registry.window_functions().contains_key(name)
    }

    /// Refuses the clauses of a client's statement that planning would drop.
    ///
    /// # Errors
    ///
    /// 0A000 or 42809 for such a clause, and 42883 for a call of an internal function.
    pub fn check_clauses(&self, statement: &mut syntax::statement::Statement) -> Result<()> {
        // The calls that the parser makes of clauses also start with `__`, but are no functions.
        let is_built_in = |name: &str| self.is_registered(name) || !name.starts_with("__") && self.has_function(name);
        reject_ignored_clauses(statement, &is_built_in)
    }

    /// Returns the memory pools of queries and of statements in progress.
    #[must_use]
    pub fn memory(&self) -> &SqlMemory {
        &self.memory
    }

    /// Plans a query. `parameter_types[n]` is the type that the client declared for `$n+1`. Types that are `None` or
    /// missing are inferred.
    ///
    /// # Errors
    ///
    /// Fails if the query is invalid. The error has a SQLSTATE and a position in the SQL text.
    pub async fn plan_query(
        &self,
        query: &ast::Query,
        context: Arc<PlanContext>,
        parameter_types: &[Option<PgType>],
    ) -> Result<PlannedQuery> {
        self.plan_with_values(query, context, parameter_types, &[]).await
    }

    /// Plans a query. `values` are those of the parameters if window frames need them, and otherwise empty.
    async fn plan_with_values(
        &self,
        query: &ast::Query,
        mut context: Arc<PlanContext>,
        parameter_types: &[Option<PgType>],
        values: &[ScalarValue],
    ) -> Result<PlannedQuery> {
        let mut may_refresh = !context.has_private_catalog;
        loop {
            let mut names = names::resolve(self.plane.as_ref(), query, &context).await?;
            if context.follower_read.is_none()
                && !matches!(context.read_access, ReadAccess::Deferred | ReadAccess::Unchecked)
            {
                Box::pin(self.await_commits(context.backend, names.plain_tables().collect())).await?;
            }
            names.views = self.view_columns(&names, &context).await;
            let refusal = match self.plan_resolved(query, names, Arc::clone(&context), parameter_types, values).await {
                Err(error) if may_refresh && STALE_CATALOG_STATES.contains(&error.state()) => error,
                outcome => return outcome,
            };

            let newest = context.catalog_plane(self.plane.as_ref()).refresh().await.ok();
            let newer = newest.filter(|newest| newest.index > context.catalog.index).ok_or(refusal)?;
            (Arc::make_mut(&mut context).catalog, may_refresh) = (newer, false);
        }
    }

    /// Plans a query whose names are resolved. A query that is large, or turns out to be, is planned on the planner
    /// pool, where it does not block other clients.
    async fn plan_resolved(
        &self,
        query: &ast::Query,
        names: names::ResolvedNames,
        context: Arc<PlanContext>,
        parameter_types: &[Option<PgType>],
        values: &[ScalarValue],
    ) -> Result<PlannedQuery> {
        let plan_here = || self.plan_inline(query, &names, Arc::clone(&context), parameter_types, values);
        if !names.size.is_large()
            && let Ok(outcome) = inline_budget().run(plan_here)
        {
            return outcome;
        }
        let planner = self.clone();
        let query = query.clone();
        let types = parameter_types.to_vec();
        let values = values.to_vec();
        let planned = self.pool.plan(move || planner.plan_inline(&query, &names, context, &types, &values)).await?;
        Ok(PlannedQuery { large: true, ..planned })
    }

    /// Runs long, CPU-bound `work` on the planner pool, so that it does not block other clients.
    ///
    /// # Errors
    ///
    /// Returns the error of `work`.
    pub async fn run_on_pool<T: Send + 'static>(&self, work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
        self.pool.run(Budget::new(u64::MAX, usize::MAX), work).await
    }

    /// Plans a query whose names are resolved, and treats the stored SQL in it like the rest.
    fn plan_once(
        &self,
        query: &ast::Query,
        names: &names::ResolvedNames,
        context: Arc<PlanContext>,
        parameter_types: &[Option<PgType>],
        values: &[ScalarValue],
    ) -> Result<PlannedQuery> {
        let without_void = parameters::remove_void_arguments(query, parameter_types);
        let query = without_void.as_ref().unwrap_or(query);
        let with_casts = series_parameters::cast_to_declared_types(query, parameter_types);
        let query = with_casts.as_ref().unwrap_or(query);
        let mut types = collect_parameter_types(query, parameter_types)?;
        let mut draft = self.lower_query(query, names, context)?;

        // DataFusion accepts only literals as the offsets of frames. If they have parameters whose values are unknown,
        // this plan only describes the result, and each execution plans the query again.
        let evaluate = |offset| self.evaluate_constant(&draft.state, offset, &draft.context, types.known(), values);
        frame_offsets::evaluate(&mut draft.lowered.query, !values.is_empty(), evaluate)?;
        let has_unbound_frames = !types.known().is_empty()
            && frame_offsets::expose_parameters(&mut draft.lowered.query, types.known().contains(&None))?;
        let unbound_frames = has_unbound_frames.then(|| Arc::new(query.clone()));

        parameters::parse_ranges(&mut draft.lowered.query, types.known());
        let Draft { state, lowered, context, .. } = &mut draft;
        let explain = |error: model::Error| {
            unsupported::explain_unknown_name(error_position::add_position(error, query), query, context)
        };
        self.infer_parameters(state, lowered, context, &mut types, query).map_err(explain)?;
        parameters::parse_ranges(&mut lowered.query, types.known());
        let parameters = types.finish();
        let fields = parameters.iter().enumerate().map(|(n, pg)| Some(parameter_field(n, *pg))).collect();
        let plan = self.build_logical(state, lowered, context, fields, query).map_err(explain)?;
        Ok(PlannedQuery { parameters, unbound_frames, ..draft.finish(plan) })
    }

    /// Converts a query whose names are resolved to plain SQL, and collects all that building its plan needs.
    fn lower_query<'a>(
        &self,
        query: &ast::Query,
        names: &'a names::ResolvedNames,
        context: Arc<PlanContext>,
    ) -> Result<Draft<'a>> {
        let context = context.with_precision(names.table_precision());
        let mut catalogs = system::catalog_context(&self.plane, &names.catalog, &context);
        if !names.views.is_empty() {
            Arc::make_mut(&mut catalogs).views = Arc::clone(&names.views);
        }
        let lowered = lower(query, names, &context, &catalogs)?;
        let state = self.states.for_planning(&context, &catalogs);
        Ok(Draft { lowered, names, context, catalogs, state })
    }

    /// Evaluates a lowered expression that reads no table. `values` may be empty if it has no parameters.
    fn evaluate_constant(
        &self,
        state: &QueryState,
        expr: ast::Expr,
        context: &Arc<PlanContext>,
        types: &[Option<PgType>],
        values: &[ScalarValue],
    ) -> Result<ScalarValue> {
        let query =
            build::query(ast::Select { projection: vec![build::aliased_item(expr, "value")], ..build::empty_select() });
        let lowered = LoweredQuery { query, tables: HashMap::new(), fills: HashMap::new(), sources: Vec::new() };
        let plan = self.build_logical(state, &lowered, context, parameter_fields(types), &lowered.query)?;
        // The value becomes a part of the query's plan, which then serves no other statement.
        if plan.any_expr(|part| session_values::as_session_call(part).is_some()) {
            context.now();
        }
        let plan = parameters::replace_with_values(plan, values).and_then(|plan| coerce::coerce(plan, context));
        match plan
            .and_then(|plan| state.simplify_constant(plan.expressions().swap_remove(0)))
            .map_err(from_datafusion)?
        {
            Some(value) => Ok(value),
            None => fail!(FeatureNotSupported, "frame offset must be a constant with a valid value"),
        }
    }

    /// Builds the logical plan of a lowered query.
    fn build_logical(
        &self,
        state: &QueryState,
        lowered: &LoweredQuery,
        context: &Arc<PlanContext>,
        parameters: Vec<Option<FieldRef>>,
        query: &ast::Query,
    ) -> Result<LogicalPlan> {
        let mut provider = provider::StatementProvider::new(state, lowered, context);
        provider.expr_planners.insert(0, Arc::new(workarounds::duplicates::DistinctNames::default()));
        let options = ParserOptions {
            parse_float_as_decimal: true,
            enable_ident_normalization: true,
            support_varchar_with_length: true,
            enable_options_value_normalization: false,
            collect_spans: false,
            map_string_types_to_utf8view: false,
            default_null_ordering: if context.tdengine_results {
                NullOrdering::NullsMin
            } else {
                NullOrdering::NullsMax
            },
        };
        let planner = SqlToRel::new_with_options(&provider, options);
        let plan = workarounds::duplicates::plan_with_distinct_keys(&lowered.query, |mut query| {
            crate::compat::deep_nesting::declare_variables(&mut query);
            provider::resolve_nested_aliases(&mut query, state);
            let mut planning = PlannerContext::new().with_prepare_param_data_types(parameters.clone());
            planner.sql_statement_to_plan_with_context(ast::Statement::Query(Box::new(query)), &mut planning)
        });

        // Only errors in names and types have a position in the text.
        let plan = plan
            .and_then(|plan| rule_order::assign_types(plan, context))
            .map_err(|fault| error_position::to_positioned_error(fault, query))?;
        rule_order::complete_typed_plan(plan, &lowered.fills, context).map_err(from_datafusion)
    }

    /// Infers the parameter types that are still unknown. Builds a trial plan with those parameters untyped, and takes
    /// their types from the expressions around them.
    fn infer_parameters(
        &self,
        state: &QueryState,
        lowered: &LoweredQuery,
        context: &Arc<PlanContext>,
        types: &mut parameters::ParameterTypes,
        query: &ast::Query,
    ) -> Result<()> {
        if types.known().iter().all(Option::is_some) {
            return Ok(());
        }
        parameters::infer_from_calls(&lowered.query, types);
        let known = parameter_fields(types.known());
        // If planning fails without all types, the unknown ones default to text.
        if let Ok(plan) = self.build_logical(state, lowered, context, known, query) {
            parameters::infer_from_plan(&plan, types).map_err(from_datafusion)?;
        }
        Ok(())
    }

    /// Runs a planned query. `values` must have one value per parameter, of the type given by `PgType::arrow`.
    ///
    /// # Errors
    ///
    /// Returns the errors that occur before the first row. Later errors are reported in the stream.
    pub async fn execute(&self, planned: &PlannedQuery, values: Vec<ScalarValue>) -> Result<(SchemaRef, RowStream)> {
        let mut planner = Cow::Borrowed(self);
        if let Some(serializable) = &self.serializable {
            planner.to_mut().snapshot = Box::pin(serializable.begin_read(self, planned)).await?;
        }
        for _ in 0..SPLIT_RETRIES_MAX {
            match planner.start_query(planned, values.clone()).await {
                // Only the caller can plan the query again.
                Err(error) if error.changed_definition().is_some() => return Err(error),
                // A vgroup has been split or has lost the snapshot. Refresh the catalog and retry.
                Err(error) if error.state() == model::SqlState::SerializationFailure => self.plane.refresh().await?,
                outcome => return outcome,
            };
        }
        planner.start_query(planned, values).await
    }

    /// Starts a query.
    ///
    /// If it reads stored tables, or if another plan would need less memory, this waits for the first batch. The query
    /// can then be retried after a failure, because the client has not seen any rows yet.
    async fn start_query(&self, planned: &PlannedQuery, values: Vec<ScalarValue>) -> Result<(SchemaRef, RowStream)> {
        let mut planned = self.bind_frames(planned, &values).await?.map_or(Cow::Borrowed(planned), Cow::Owned);
        let snapshots = QuerySnapshots::choose(self, &planned.plan, &planned.context).await?;
        if !snapshots.is_empty() {
            planned.to_mut().plan = snapshots.bind_plan(planned.plan.clone()).map_err(from_datafusion)?;
        }
        let (schema, rows) = self.try_strategies(&planned, values, &snapshots).await?;
        Ok((schema, snapshots.keep_for(rows)))
    }

    /// Plans a query again if its window frames depend on parameters.
    async fn bind_frames(&self, planned: &PlannedQuery, values: &[ScalarValue]) -> Result<Option<PlannedQuery>> {
        let Some(query) = &planned.unbound_frames else { return Ok(None) };
        let types: Vec<_> = planned.parameters.iter().copied().map(Some).collect();
        Box::pin(self.plan_with_values(query, Arc::clone(&planned.context), &types, values)).await.map(Some)
    }

    async fn try_strategies(
        &self,
        planned: &PlannedQuery,
        values: Vec<ScalarValue>,
        snapshots: &QuerySnapshots,
    ) -> Result<(SchemaRef, RowStream)> {
        // A second run would take a lock or send a notification twice.
        if planned.plan.any_node(|node| node.any_expr(sharing::is_called_for_effect)) {
            let (state, plan) = self.build_physical(planned, values, Strategy::FASTEST).await?;
            let plan = crate::exec::ordered_union::keep_branch_order(plan).map_err(from_datafusion)?;
            return Ok((plan.schema(), self.run_with_slot(plan, state.task_ctx(), QuerySlot::non_blocking())?));
        }

        let may_restart = scans::reads_stored_table(&planned.plan);
        let mut strategy = Strategy::FASTEST;
        let mut built = None;

        // A query that turns out too small for stages keeps the plan that was built to measure it.
        if let Some(worker) = self.worker_for(&planned.context) {
            match Box::pin(self.start_stages(worker, planned, &values, snapshots)).await? {
                Staging::Running(run) if !snapshots.has_own() => {
                    let schema = run.plan.schema();
                    let mut rows = planned.definitions.guard_result(&self.plane, run.into_stream());
                    return match rows.next().await {
                        Some(Err(error)) if error.changed_definition().is_some() => Err(error),
                        first => Ok((schema, futures::stream::iter(first).chain(rows).boxed())),
                    };
                }
                Staging::Running(run) => return Ok((run.plan.schema(), run.into_stream())),
                Staging::Declined { state, plan, strategy: used, .. } => {
                    strategy = used;
                    built = Some((state, plan));
                }
            }
        }

        loop {
            let (state, plan) = match built.take() {
                Some(built) => built,
                None => self.build_physical(planned, values.clone(), strategy).await?,
            };
            let schema = plan.schema();
            let fallback = strategy.fallback(&plan);
            let plan = crate::exec::ordered_union::keep_branch_order(plan).map_err(from_datafusion)?;
            let mut stream = self.run_plan(plan, state.task_ctx())?;
            if fallback.is_none() && !may_restart {
                return Ok((schema, stream));
            }

            // Until the first batch is passed on, the query can start again unnoticed.
            strategy = match (stream.next().await, fallback) {
                (Some(Err(error)), _) if error.state() == model::SqlState::SerializationFailure => return Err(error),
                (Some(Err(error)), Some(fallback)) if error.state() == model::SqlState::OutOfMemory => fallback,
                (first, _) => return Ok((schema, futures::stream::iter(first).chain(stream).boxed())),
            };
        }
    }

    /// Runs a physical plan on the query thread pool. The rows have no deadline, because each statement that fetches
    /// some has its own timeout.
    fn run_plan(&self, plan: Arc<dyn ExecutionPlan>, tasks: Arc<TaskContext>) -> Result<RowStream> {
        self.run_with_slot(plan, tasks, QuerySlot::default())
    }

    /// Runs a physical plan on the query thread pool. `slot` tracks the query in admission control, which decides when
    /// it may use memory.
    fn run_with_slot(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        tasks: Arc<TaskContext>,
        slot: QuerySlot,
    ) -> Result<RowStream> {
        let threads = self.threads.clone().unwrap_or_else(Handle::current);
        let slot = Arc::new(slot);
        let entered = threads.enter();
        let running = QueryExecution::start(&self.memory, plan, tasks, Arc::clone(&slot))?;
        drop(entered);
        let stream =
            spawn_stream(rules::coalesce::coalesce_rows(running.into_stream()), slot, &threads, self.memory.clone());
        // Fuse the stream, because a cursor may be fetched again after its end.
        Ok(stream.fuse().boxed())
    }

    /// Builds the physical plan with the parameter values filled in.
    async fn build_physical(
        &self,
        planned: &PlannedQuery,
        values: Vec<ScalarValue>,
        strategy: Strategy,
    ) -> Result<(QueryState, Arc<dyn ExecutionPlan>)> {
        let deadline = planned.context.deadline;
        let replanned = self.bind_frames(planned, &values).await?;
        let planned = replanned.as_ref().unwrap_or(planned);
        if !planned.large {
            let build =
                Box::pin(with_deadline(deadline, self.build_physical_inline(planned, values.clone(), strategy)));
            if let Ok(outcome) = inline_budget().run_async(build).await {
                return outcome;
            }
        }
        let planner = self.clone();
        let planned = PlannedQuery { large: true, ..planned.clone() };
        let runtime = Handle::current();
        let build = move || runtime.block_on(planner.build_physical_inline(&planned, values, strategy));
        with_deadline(deadline, self.pool.plan(build)).await
    }

    async fn build_physical_inline(
        &self,
        planned: &PlannedQuery,
        values: Vec<ScalarValue>,
        strategy: Strategy,
    ) -> Result<(QueryState, Arc<dyn ExecutionPlan>)> {
        let hash_joins = strategy.hash_joins && planned.context.pushdown.hash_joins;
        let plan = self.bind_parameters(planned, values)?;
        let catalogs = prefetch::complete_context(&plan, &planned.catalogs).await?;
        let mut state = self.states.for_execution(&plan, &planned.context, &catalogs);
        if !strategy.all_partitions {
            state.limit_partitions(PARTITIONS_MIN);
        }
        if !hash_joins {
            state.prefer_merge_joins();
        }

        let mut plan = Session::optimize(&state, &plan).map_err(planning_error)?;
        if planned.large {
            depth::check(&plan).map_err(from_datafusion)?;
        }
        if hash_joins {
            plan = tuning::tune_plan(&mut state, plan).await.map_err(planning_error)?;
            // Rows must get their numbers in order.
            if sequence_calls::changes_sequences(&plan) {
                state.use_single_partition();
            }
        }
        tuning::keep_generated_order(&mut state, &plan);

        let mut physical = state.query_planner().create_physical_plan(&plan, &state).await.map_err(planning_error)?;
        if sequence_calls::reads_own_changes(&plan) {
            physical = sequence_calls::evaluate_row_by_row(physical).map_err(planning_error)?;
        }
        Ok((state, physical))
    }

    /// Returns the logical plan with `values` substituted for its parameters.
    pub fn bind_parameters(&self, planned: &PlannedQuery, mut values: Vec<ScalarValue>) -> Result<LogicalPlan> {
        let given = values.len();
        let wanted = planned.parameters.len();
        if given != wanted {
            fail!(ProtocolViolation, "bind message supplies {given} parameters, but the statement requires {wanted}");
        }
        if planned.unbound_frames.is_some() {
            fail!(FeatureNotSupported, "a parameter in a window frame is not supported in this statement");
        }
        if values.is_empty() {
            return Ok(planned.plan.clone());
        }
        if !planned.needs_nanoseconds() {
            values.iter_mut().for_each(sql_functions::pg::time::nanos::round_to_micros);
        }
        rule_order::bind_values(planned.plan.clone(), &values, &planned.context).map_err(from_datafusion)
    }
}

/// Converts an error from optimization or physical planning. All names were resolved earlier, so a missing name here
/// means that a subquery could not be decorrelated.
fn planning_error(fault: datafusion::error::DataFusionError) -> model::Error {
    let error = from_datafusion(fault);
    match error.state() {
        model::SqlState::UndefinedColumn | model::SqlState::UndefinedTable => {
            sql_context::error::unsupported_subquery()
        }
        _ => error,
    }
}

/// Collects the parameter types that the client declared or that the SQL text states.
fn collect_parameter_types(query: &ast::Query, given: &[Option<PgType>]) -> Result<parameters::ParameterTypes> {
    let count = output::highest_parameter(query)?.max(given.len());
    if count > PARAMETERS_MAX {
        fail!(StatementTooComplex, "a statement can have at most {PARAMETERS_MAX} parameters");
    }
    let mut types = parameters::ParameterTypes::from_declared(given, count);
    if count > 0 {
        parameters::infer_from_syntax(query, &mut types);
    }
    Ok(types)
}

fn parameter_fields(types: &[Option<PgType>]) -> Vec<Option<FieldRef>> {
    types.iter().enumerate().map(|(n, pg)| pg.map(|pg| parameter_field(n, pg))).collect()
}

fn parameter_field(n: usize, pg: PgType) -> FieldRef {
    declare_field(&format!("${}", n + 1), pg)
}

/// Returns the field of a parameter that has this name and type.
fn declare_field(name: &str, pg: PgType) -> FieldRef {
    let field = Field::new(name, pg.arrow(), true);
    if PgType::from_field(&field) == pg {
        return Arc::new(field);
    }
    // The type shares its Arrow type with another one, so record its OID in the metadata.
    let oid = (syntax::pgtype::PG_OID.to_owned(), pg.oid.to_string());
    Arc::new(field.with_metadata([oid].into()))
}

/// Awaits `work`, and fails with a statement timeout if `deadline` passes first.
async fn with_deadline<T>(deadline: Option<Instant>, work: impl Future<Output = Result<T>>) -> Result<T> {
    match deadline {
        None => work.await,
        Some(deadline) => tokio::time::timeout_at(deadline, work)
            .await
            .map_err(|_| model::error!(QueryCanceled, "canceling statement due to statement timeout"))?,
    }
}
