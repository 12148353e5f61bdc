//! The per-query DataFusion session. It shares the functions and rules of a common state, and has its own options.
//!
//! A `SessionState` has several hundred functions in maps. Copying them for each query would take longer than many
//! queries run, so a [`QueryState`] borrows them. The tasks of a query get no function registry at all, because the
//! plan already holds every function that it calls.

use std::any::Any;
use std::collections::HashMap;
use std::sync::Arc;

use chrono::{DateTime, Utc};
use datafusion::catalog::{CatalogProviderList, Session};
use datafusion::common::alias::AliasGenerator;
use datafusion::common::config::{ConfigOptions, TableOptions};
use datafusion::common::{DFSchema, DFSchemaRef, Result, ScalarValue};
use datafusion::execution::context::{QueryPlanner, SessionState};
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::execution::{FunctionRegistry, TaskContext};
use datafusion::logical_expr::execution_props::ExecutionProps;
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::registry::ExtensionTypeRegistryRef;
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::{AggregateUDF, Expr, HigherOrderUDF, LogicalPlan, ScalarUDF, WindowUDF};
use datafusion::optimizer::OptimizerConfig;
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use datafusion::physical_expr::{PhysicalExpr, create_physical_expr};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::operator_statistics::StatisticsRegistry;
use datafusion::physical_plan::{ExecutionPlan, WindowExpr};
use datafusion::physical_planner::create_window_expr;
use datafusion::prelude::SessionConfig;

use crate::plan::coerce::distant_comparisons::compare_distant_times;
use crate::plan::runtime::tuning::MeasuredRows;
use crate::plan::semantics::shared_operands::share_in_expr;
use crate::tables::PlanContext;
use crate::tables::table::EstimateRows;
use crate::tables::unique_tags::WindowKeys;
use crate::tree::Tree;
use sql_context::asynchronous;
use sql_context::catalogs::CatalogContext;
use sql_context::settings::Pushdown;

/// Optimizes a logical plan. The passes are in a higher layer, in `rule_order`.
type Optimize = fn(&QueryState, LogicalPlan) -> Result<LogicalPlan>;

/// The DataFusion session of one query: shared functions and rules, and its own options.
pub(crate) struct QueryState {
    shared: Arc<SessionState>,
    optimize: Optimize,
    config: SessionConfig,
    props: ExecutionProps,
    /// Whether the session wants stages for queries of any size.
    prefers_stages: bool,
}

impl QueryState {
    /// Creates the state for one query. The session's settings go into its options, where SQL functions can read them
    /// at run time. `passes` limits the number of passes of the logical optimizer.
    pub(crate) fn new(
        shared: &Arc<SessionState>,
        optimize: Optimize,
        context: &PlanContext,
        catalogs: &Arc<CatalogContext>,
        passes: Option<usize>,
    ) -> Self {
        let mut config = shared.config().clone();
        let options = config.options_mut();
        options.execution.time_zone = Some(context.timezone.arrow_name());
        options.extensions.insert(catalogs.extension());
        options.extensions.insert(context.pushdown);

        // Scans read dynamic filters only once, before they start. A join's filter is known by then, but those of sorts
        // and aggregates are not.
        options.optimizer.enable_join_dynamic_filter_pushdown = context.pushdown.joins;
        options.optimizer.enable_topk_dynamic_filter_pushdown = false;
        options.optimizer.enable_aggregate_dynamic_filter_pushdown = false;
        if let Some(passes) = passes {
            options.optimizer.max_passes = passes;
        }

        let now = DateTime::from_timestamp_micros(context.now_us).unwrap_or_default();
        let mut props = ExecutionProps::new().with_query_execution_start_time(now);
        props.config_options = Some(Arc::clone(config.options()));
        let prefers_stages = context.distributed_rows_min == Some(0);
        Self { shared: Arc::clone(shared), optimize, config, props, prefers_stages }
    }

    /// Makes scans estimate their row counts, which determine the side that a join holds in memory.
    pub(crate) fn enable_row_estimates(&mut self) {
        self.config.set_extension(Arc::new(EstimateRows));
    }

    pub(crate) fn set_measured_rows(&mut self, rows: MeasuredRows) {
        self.config.set_extension(Arc::new(rows));
    }

    pub(crate) fn set_dominant_scan(&mut self, number: usize) {
        self.config.set_extension(Arc::new(crate::tables::table::DominantScan(number)));
    }

    pub(crate) fn set_window_keys(&mut self, keys: WindowKeys) {
        self.config.set_extension(Arc::new(keys));
    }

    /// Makes the query run in a single partition, and so on one thread.
    pub(crate) fn use_single_partition(&mut self) {
        self.limit_partitions(1);
    }

    pub(crate) fn limit_partitions(&mut self, partitions_max: usize) {
        self.edit_options(|options| {
            options.execution.target_partitions = options.execution.target_partitions.min(partitions_max)
        });
    }

    /// Leaves rows on their thread, and so in their order, until an operator partitions them by a key.
    pub(crate) fn disable_round_robin(&mut self) {
        self.edit_options(|options| options.optimizer.enable_round_robin_repartition = false);
    }

    /// Makes each join hold its left side in memory. With `shared`, all threads use one hash table.
    pub(crate) fn keep_join_sides(&mut self, shared: bool) {
        self.edit_options(|options| {
            options.optimizer.join_reordering = false;
            options.optimizer.repartition_joins = !shared;
        });
        if !shared {
            self.enable_row_estimates();
        }
    }

    /// Returns false if the session has `optimizer = off`.
    pub(crate) fn is_optimizing(&self) -> bool {
        self.config.options().extensions.get::<Pushdown>().is_some_and(|pushdown| pushdown.optimizer)
    }

    /// Returns whether a scan below joins may return only the best rows of the sort above them.
    pub(crate) fn may_rank_below_joins(&self) -> bool {
        self.config
            .options()
            .extensions
            .get::<Pushdown>()
            .is_some_and(|pushdown| pushdown.optimizer && pushdown.limits && pushdown.joins)
    }

    pub(crate) const fn prefers_stages(&self) -> bool {
        self.prefers_stages
    }

    pub(crate) fn has_single_partition(&self) -> bool {
        self.config.target_partitions() == 1
    }

    fn edit_options(&mut self, edit: impl FnOnce(&mut ConfigOptions)) {
        // Drop the only other reference to the options first, so that modifying them does not copy them.
        self.props.config_options = None;
        edit(self.config.options_mut());
        self.props.config_options = Some(Arc::clone(self.config.options()));
    }

    /// Makes the planner prefer sort-merge joins, which need little memory, wherever it has a choice.
    pub(crate) fn prefer_merge_joins(&mut self) {
        self.edit_options(|options| {
            options.optimizer.prefer_hash_join = false;
            // DataFusion does not use sort-merge joins in plans with a single partition.
            let partitions = &mut options.execution.target_partitions;
            *partitions = (*partitions).max(2);
        });
    }

    fn simplifier(&self, schema: DFSchemaRef) -> ExprSimplifier {
        let context = SimplifyContext::builder()
            .with_schema(schema)
            .with_config_options(Arc::clone(self.config.options()))
            .with_query_execution_start_time(self.props.query_execution_start_time);
        ExprSimplifier::new(context.build())
    }

    /// Returns the value of an expression that reads no columns, or `None` if it is known only when the query runs.
    pub(crate) fn simplify_constant(&self, expr: Expr) -> Result<Option<ScalarValue>> {
        let schema = DFSchema::empty();
        let simplifier = self.simplifier(Arc::new(schema.clone()));
        let expr = simplifier.coerce(expr.unalias_nested().data, &schema)?;
        Ok(simplifier.simplify(self.share_operands(expr, &schema)?)?.as_literal().cloned())
    }

    fn share_operands(&self, expr: Expr, schema: &DFSchema) -> Result<Expr> {
        share_in_expr(expr, schema, &|body, arguments| self.compile_value(body, arguments))
    }

    /// Simplifies and compiles an expression of a select list.
    pub(crate) fn compile_value(&self, expr: Expr, schema: &DFSchemaRef) -> Result<Arc<dyn PhysicalExpr>> {
        let simplifier = self.simplifier(Arc::clone(schema));
        let expr = simplifier.coerce(expr.unalias_nested().data, schema)?;
        let expr = expr.transform_up(|part| compare_distant_times(part, schema))?.data;
        let expr = simplifier.simplify(self.share_operands(expr, schema)?)?;
        let expr = crate::plan::semantics::guards::guard_value(expr, schema, &self.props)?.data;
        self.compile_optimized(&expr, schema)
    }

    /// Compiles an expression of an optimized plan as it is.
    pub(crate) fn compile_optimized(&self, expr: &Expr, schema: &DFSchema) -> Result<Arc<dyn PhysicalExpr>> {
        create_physical_expr(expr, schema, &self.props, &PhysicalPlanningContext::default())
    }

    /// Compiles a call of a window function in an optimized plan.
    pub(crate) fn compile_window_call(&self, call: &Expr, schema: &DFSchema) -> Result<Arc<dyn WindowExpr>> {
        create_window_expr(call, schema, &self.props, &PhysicalPlanningContext::default())
    }

    /// Returns the shared state that provides the functions and rules.
    pub(crate) fn shared(&self) -> &SessionState {
        &self.shared
    }

    async fn create_physical_plan(&self, plan: &LogicalPlan) -> Result<Arc<dyn ExecutionPlan>> {
        let plan = Session::optimize(self, plan)?;
        self.shared.query_planner().create_physical_plan(&plan, self).await
    }
}

impl OptimizerConfig for QueryState {
    fn query_execution_start_time(&self) -> Option<DateTime<Utc>> {
        self.props.query_execution_start_time
    }

    fn alias_generator(&self) -> &Arc<AliasGenerator> {
        &self.props.alias_generator
    }

    fn options(&self) -> Arc<ConfigOptions> {
        Arc::clone(self.config.options())
    }

    fn function_registry(&self) -> Option<&dyn FunctionRegistry> {
        Some(self.shared.as_ref())
    }
}

impl Session for QueryState {
    fn session_id(&self) -> &str {
        self.shared.session_id()
    }

    fn config(&self) -> &SessionConfig {
        &self.config
    }

    fn catalog_list(&self) -> Arc<dyn CatalogProviderList> {
        Arc::clone(self.shared.catalog_list())
    }

    fn query_planner(&self) -> Arc<dyn QueryPlanner + Send + Sync> {
        Arc::clone(self.shared.query_planner())
    }

    fn optimize(&self, plan: &LogicalPlan) -> Result<LogicalPlan> {
        metrics::counter!("marigraph_optimizer_runs_total").increment(1);
        (self.optimize)(self, plan.clone())
    }

    fn physical_optimizers(&self) -> &[Arc<dyn PhysicalOptimizerRule + Send + Sync>] {
        self.shared.physical_optimizers()
    }

    fn statistics_registry(&self) -> Option<&StatisticsRegistry> {
        self.shared.statistics_registry()
    }

    asynchronous!(create_physical_plan<'s, 't>(plan: &'a LogicalPlan) -> Arc<dyn ExecutionPlan>);

    fn create_physical_expr(&self, expr: Expr, schema: &DFSchema) -> Result<Arc<dyn PhysicalExpr>> {
        let options = self.config.options();
        let mut expr = self.simplifier(Arc::new(schema.clone())).coerce(expr, schema)?;
        for rewrite in self.shared.analyzer().function_rewrites() {
            expr = expr.transform_up(|expr| rewrite.rewrite(expr, schema, options))?.data;
        }
        let expr = crate::plan::semantics::guards::guard_condition(expr, schema, &self.props)?;
        create_physical_expr(&expr, schema, &self.props, &PhysicalPlanningContext::default())
    }

    fn scalar_functions(&self) -> &HashMap<String, Arc<ScalarUDF>> {
        self.shared.scalar_functions()
    }

    fn higher_order_functions(&self) -> &HashMap<String, Arc<HigherOrderUDF>> {
        self.shared.higher_order_functions()
    }

    fn aggregate_functions(&self) -> &HashMap<String, Arc<AggregateUDF>> {
        self.shared.aggregate_functions()
    }

    fn window_functions(&self) -> &HashMap<String, Arc<WindowUDF>> {
        self.shared.window_functions()
    }

    fn extension_type_registry(&self) -> &ExtensionTypeRegistryRef {
        Session::extension_type_registry(self.shared.as_ref())
    }

    fn runtime_env(&self) -> &Arc<RuntimeEnv> {
        self.shared.runtime_env()
    }

    fn execution_props(&self) -> &ExecutionProps {
        &self.props
    }

    fn as_any(&self) -> &dyn Any {
        self
    }

    fn table_options(&self) -> &TableOptions {
        self.shared.table_options()
    }

    fn table_options_mut(&mut self) -> &mut TableOptions {
        Arc::make_mut(&mut self.shared).table_options_mut()
    }

    fn task_ctx(&self) -> Arc<TaskContext> {
        task_context(self.shared.session_id().to_owned(), self.config.clone(), Arc::clone(self.shared.runtime_env()))
    }
}

/// Returns a context for the tasks of a query, which need no function registry.
pub(in crate::plan) fn task_context(
    session: String,
    config: SessionConfig,
    runtime: Arc<RuntimeEnv>,
) -> Arc<TaskContext> {
    Arc::new(TaskContext::new(
        None,
        session,
        config,
        HashMap::new(),
        HashMap::new(),
        HashMap::new(),
        HashMap::new(),
        runtime,
    ))
}
