//! The shared DataFusion session states, which hold functions, rules and options. They are created once. Each query
//! uses one of them, with its own options ([`QueryState`]).
//!
//! Most queries read a single table, while most rules deal with several. Omitting those rules halves the planning time
//! of a single-table query.

use std::sync::Arc;

use datafusion::catalog::Session;
use datafusion::common::config::ConfigNonZeroUsize;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::execution::FunctionRegistry;
use datafusion::execution::context::{QueryPlanner, SessionState};
use datafusion::execution::session_state::SessionStateBuilder;
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_planner::{DefaultPhysicalPlanner, PhysicalPlanner};
use datafusion::prelude::SessionConfig;
use model::Result;
use sql_context::memory::query_context::with_planning_pool;

use super::runtime::query_state::QueryState;
use super::semantics::shared_operands::binding::BIND_FUNCTION;
use crate::plan::rule_order::{self, RuleSet, optimize_plan};
use crate::plan::{asof_join, fill, sharing};
use crate::tables::PlanContext;
use crate::tree::Tree;
use crate::tree::has_subquery;
use sql_context::asynchronous;
use sql_context::catalogs::CatalogContext;
use sql_context::error::from_datafusion;
use sql_context::memory::{PlannerSettings, SqlMemory};
use sql_functions::pg::{TIMESTAMP_SERIES, TimestampSeriesFunction};

/// DataFusion's physical planner, extended with our logical nodes.
#[derive(Debug)]
struct ExtendedPlanner {
    /// Whether the plans may contain joins.
    joins: bool,
}

impl ExtendedPlanner {
    async fn create_physical_plan(
        &self,
        logical_plan: &LogicalPlan,
        session: &dyn Session,
    ) -> datafusion::common::Result<Arc<dyn ExecutionPlan>> {
        let planner = DefaultPhysicalPlanner::with_extension_planners(vec![
            Arc::new(fill::FillPlanner),
            Arc::new(asof_join::AsofJoinPlanner),
            Arc::new(sharing::BarrierPlanner),
        ]);
        let plan = rule_order::prepare_physical_planning(logical_plan, self.joins, session.execution_props())?;
        // The planner evaluates the rows of VALUES, which need not be as small as other constants.
        with_planning_pool(&session.runtime_env().memory_pool, planner.create_physical_plan(&plan, session)).await
    }
}

impl QueryPlanner for ExtendedPlanner {
    asynchronous!(
        create_physical_plan<'s, 't, 'u>(plan: &'a LogicalPlan, session: &'a dyn Session) -> Arc<dyn ExecutionPlan>
    );
}

/// The DataFusion session states that all queries share. There is one for each set of optimizer rules ([`RuleSet`]).
pub(crate) struct SharedStates {
    full: Arc<SessionState>,
    /// The state for simple single-table plans; see [`PlanShape`].
    simple: Arc<SessionState>,
    /// The state for sessions with `optimizer = off`.
    required: Arc<SessionState>,
}

impl SharedStates {
    /// Creates the shared states and registers all functions in them.
    pub(crate) fn new(settings: &PlannerSettings, memory: &SqlMemory) -> Result<Self> {
        let build_state = |rules: RuleSet| -> Result<Arc<SessionState>> {
            let mut config = SessionConfig::new()
                .with_target_partitions(memory.partitions())
                .with_batch_size(settings.batch_rows.max(1))
                .with_information_schema(false)
                .with_create_default_catalog_and_schema(false);
            let options = config.options_mut();
            options.sql_parser.map_string_types_to_utf8view = false;
            options.optimizer.max_passes = 4;
            // A join on sparse integers is several times faster with an array than with a hash table.
            options.execution.perfect_hash_join_small_build_threshold = 1 << 17;
            options.execution.perfect_hash_join_min_key_density = 0.02;
            options.optimizer.hash_join_inlist_pushdown_max_distinct_values = crate::exec::key_sets::KEYS_MAX;
            options.explain.show_statistics = false;

            // The logical plan knows which CASE branches are never taken, but the physical plan does not, so their
            // schemas can differ.
            options.execution.skip_physical_aggregate_schema_check = true;
            // Every sort in every partition reserves this much for its merge. Keep it low, because small queries sort
            // too.
            let merge = &mut options.execution.sort_spill_reservation_bytes;
            *merge = (*merge).min(memory.admission().small_quota() / (4 * memory.partitions()));
            // Use a separate file for each batch that spills between threads. With many batches per file, DataFusion
            // can deadlock: the receiver waits for more data in the first file while the announced batch is in the
            // second, and all senders wait for the receiver.
            let file = ConfigNonZeroUsize::try_new(1).map_err(from_datafusion)?;
            options.execution.max_spill_file_size_bytes = file;

            let mut state = SessionStateBuilder::new()
                .with_config(config)
                .with_runtime_env(Arc::clone(memory.runtime()))
                .with_default_features()
                .with_query_planner(Arc::new(ExtendedPlanner { joins: rules != RuleSet::OneTable }))
                .with_optimizer_rules(rules.logical())
                .with_physical_optimizer_rules(rules.physical(settings.memory_bytes))
                .build();
            register_functions(&mut state).map_err(from_datafusion)?;
            state.register_udtf(TIMESTAMP_SERIES, Arc::new(TimestampSeriesFunction));
            Ok(Arc::new(state))
        };
        Ok(Self {
            full: build_state(RuleSet::All)?,
            simple: build_state(RuleSet::OneTable)?,
            required: build_state(RuleSet::Required)?,
        })
    }

    /// Returns a state with all functions, and the options with which every query starts.
    pub(crate) fn registry(&self) -> &SessionState {
        &self.full
    }

    /// Returns a query state for building a logical plan.
    pub(crate) fn for_planning(&self, context: &PlanContext, catalogs: &Arc<CatalogContext>) -> QueryState {
        QueryState::new(&self.simple, optimize_plan, context, catalogs, None)
    }

    /// Returns a query state for optimizing and running `plan`. It omits the optional rules if the session has
    /// `optimizer = off`.
    pub(crate) fn for_execution(
        &self,
        plan: &LogicalPlan,
        context: &PlanContext,
        catalogs: &Arc<CatalogContext>,
    ) -> QueryState {
        if context.pushdown.optimizer {
            return self.for_optimizing(plan, context, catalogs);
        }
        let mut state = QueryState::new(&self.required, optimize_plan, context, catalogs, None);
        state.use_single_partition();
        state
    }

    /// Returns a query state for optimizing `plan`. It includes the optional rules regardless of the session's
    /// settings.
    pub(crate) fn for_optimizing(
        &self,
        plan: &LogicalPlan,
        context: &PlanContext,
        catalogs: &Arc<CatalogContext>,
    ) -> QueryState {
        let shape = PlanShape::from_plan(plan);
        let shared = if shape.simple { &self.simple } else { &self.full };
        // A second pass is useful only to move a LIMIT past a WHERE that the first pass has pushed into the scan.
        let passes = (shape.simple && !shape.has_limit).then_some(1);
        QueryState::new(shared, optimize_plan, context, catalogs, passes)
    }
}

/// Adds all our functions to a state.
pub(crate) fn register_functions(state: &mut SessionState) -> datafusion::common::Result<()> {
    for function in sql_functions::window::all()
        .into_iter()
        .chain(sql_functions::timeseries::scalar_functions())
        .chain(sql_functions::row_key::functions())
        .chain([sql_functions::pg::casts::enums::cast_function()])
    {
        state.register_udf(Arc::new(function))?;
    }
    for function in sql_functions::aggregate::all() {
        state.register_udaf(Arc::new(function))?;
    }
    for function in sql_functions::timeseries::window_functions().into_iter().chain(sql_functions::streaming::all()) {
        state.register_udwf(Arc::new(function))?;
    }
    state.register_udf(Arc::new(sql_functions::asof_marker::function()))?;
    state.register_higher_order_function(Arc::clone(&BIND_FUNCTION))?;
    sql_functions::pg::register(state)?;
    sql_functions::long_values::shorten_calls(state)?;
    sql_functions::size_limit::limit_result_sizes(state)
}

/// The properties of a plan that determine which optimizer rules it needs.
pub(crate) struct PlanShape {
    /// Whether the plan has at most one table, and no subquery, window function or custom node.
    pub(crate) simple: bool,
    has_limit: bool,
}

impl PlanShape {
    /// Inspects `plan` and returns its properties.
    pub(crate) fn from_plan(plan: &LogicalPlan) -> Self {
        let mut shape = Self { simple: true, has_limit: false };
        let mut tables = 0;
        let visited = plan.apply(|node| {
            match node {
                LogicalPlan::TableScan(_) => tables += 1,
                LogicalPlan::Limit(_) => shape.has_limit = true,
                LogicalPlan::Projection(_)
                | LogicalPlan::Filter(_)
                | LogicalPlan::Aggregate(_)
                | LogicalPlan::Sort(_)
                | LogicalPlan::SubqueryAlias(_) => {}
                _ => shape.simple = false,
            }
            let subquery = node.expressions().iter().any(has_subquery);
            shape.simple &= tables <= 1 && !subquery;
            Ok(if shape.simple { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop })
        });
        shape.simple &= visited.is_ok();
        shape
    }
}
