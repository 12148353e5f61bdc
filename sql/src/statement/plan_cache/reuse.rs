//! Runs queries that have already been planned, either immediately after planning or later as prepared statements.
//!
//! A plan is reused only if the statement would be planned in the same way ([`PlanContext::is_plan_compatible`]). From
//! the second run on, it becomes a [`PlanTemplate`] if possible. In all other cases the query is planned again. Start
//! reading at [`PlanCache::run_fresh_plan`] and [`PlanCache::run_prepared_query`].

use std::sync::{Arc, Weak};
use std::time::Duration;

use datafusion::common::ScalarValue;
use model::catalog::Database;
use model::{DataPlane, Result, Suid, fail};
use parking_lot::Mutex;
use sqlparser::ast;

use super::PlanCache;
use super::generated::GeneratedSelect;
use super::normalized::{CacheCandidate, NormalizedText, PlanMatch};
use crate::statement::StatementContext;
use crate::values::Rows;
use sql_query::plan::PlannedQuery;
use sql_query::plan::template::PlanTemplate;
use sql_query::tables::PlanContext;
use syntax::message::shift_position;
use syntax::pgtype::{OutputColumn, PgType};
use syntax::statement::{ParsedStatement, Statement};

/// A prepared statement, which can be executed any number of times.
#[derive(Clone, Debug)]
pub struct PreparedStatement {
    /// The parsed statement.
    pub parsed: ParsedStatement,
    /// The types of `$1`, `$2`, … in order.
    pub parameters: Vec<PgType>,
    /// The result columns, or `None` if the statement returns no rows.
    pub columns: Option<Arc<[OutputColumn]>>,
    /// For a simple INSERT, a precompiled form that turns parameter values into rows without
    /// walking the AST.
    pub(crate) insert: Option<Arc<syntax::insert::template::InsertTemplate>>,
    /// The template of an INSERT whose executions can run as a batch.
    pub(crate) batch: Option<Arc<syntax::insert::template::InsertTemplate>>,
    /// The query plan, kept so that executions can reuse it. It is empty if the statement is not a query.
    pub(crate) plan: PlanCell,
}

impl PreparedStatement {
    /// Returns the most executions that can run as one batch, or 0 if the statement allows no batches.
    pub fn batch_limit(&self) -> usize {
        self.batch.as_ref().map_or(0, |template| super::select_lists::COMPILED_ROWS_MAX / template.count_rows())
    }

    /// Returns whether `other` is the same INSERT. pgbench prepares a statement again for each place in a pipeline.
    pub fn shares_batches(&self, other: &Self) -> bool {
        self.parsed.text == other.parsed.text && self.parameters == other.parameters && self.batch == other.batch
    }
}

/// The planning results that are kept for a prepared statement.
#[derive(Debug, Default)]
pub(crate) struct PlanState {
    /// The most recent plan.
    planned: Option<PlannedQuery>,
    template: Option<Arc<PlanTemplate>>,
    /// Whether an attempt to turn the plan into a reusable [`PlanTemplate`] has failed, so that it is not tried again.
    template_failed: bool,
    /// Whether the plan has been executed before. A reusable template is built only on a repeated execution.
    has_run: bool,
    /// The cached plan and its values, if the statement matched the plan cache.
    matched: Option<PlanMatch>,
    /// The key under which to add this query's plan to the plan cache. Set if the query has been seen before but has no
    /// matching cached plan.
    text_to_cache: Option<NormalizedText>,
    /// The time spent parsing and planning before the statement ran.
    planning_time: Duration,
    /// The query that finds the rows of an UPDATE or DELETE, with the database and table that it was written for.
    target: Option<(Weak<Database>, Suid, Arc<GeneratedSelect>)>,
}

/// A shared, mutable handle to the plan of a prepared statement. The plan changes as the statement runs.
#[derive(Clone, Debug, Default)]
pub(crate) struct PlanCell(Arc<Mutex<PlanState>>);

impl PlanCell {
    /// Creates the plan handle of a prepared statement from a query that was just planned.
    pub(crate) fn from_plan(planned: PlannedQuery) -> Self {
        let plan = PlanState { planned: Some(planned), ..PlanState::default() };
        Self(Arc::new(Mutex::new(plan)))
    }

    /// Creates the plan handle of a prepared statement from a plan found in the plan cache.
    pub(crate) fn from_match(matched: PlanMatch) -> Self {
        let plan = PlanState { matched: Some(matched), ..PlanState::default() };
        Self(Arc::new(Mutex::new(plan)))
    }

    /// Requests that the plan is cached under this normalized text when the statement runs.
    pub(crate) fn set_text_to_cache(&self, normalized: Option<NormalizedText>) {
        if normalized.is_some() {
            self.0.lock().text_to_cache = normalized;
        }
    }

    /// Records the time spent parsing and planning before the statement runs.
    pub(crate) fn set_planning_time(&self, planning: Duration) {
        self.0.lock().planning_time = planning;
    }

    fn take_planning_time(&self) -> Duration {
        std::mem::take(&mut self.0.lock().planning_time)
    }

    /// Returns whether the plan is still valid in `context`, and has the same parameter types and columns as when it
    /// was prepared.
    ///
    /// # Errors
    ///
    /// As [`DataPlane::lookup`].
    pub(crate) async fn is_valid_for(
        &self,
        plane: &Arc<dyn DataPlane>,
        context: Arc<PlanContext>,
        prepared: &PreparedStatement,
    ) -> Result<bool> {
        let Some(planned) = self.planned() else { return Ok(false) };
        let has_same_types =
            planned.parameters == prepared.parameters && Some(&planned.columns) == prepared.columns.as_ref();
        Ok(has_same_types && planned.is_current(plane.as_ref(), &context).await?)
    }

    /// Returns the query that finds the rows to change in a table. It is built again after any DDL in the database.
    pub(crate) fn find_target(
        &self,
        database: &Arc<Database>,
        table: Suid,
        build: impl FnOnce() -> Result<GeneratedSelect>,
    ) -> Result<Arc<GeneratedSelect>> {
        if let Some((known, suid, select)) = &self.0.lock().target
            && (known.as_ptr(), *suid) == (Arc::as_ptr(database), table)
        {
            return Ok(Arc::clone(select));
        }
        let select = Arc::new(build()?);
        self.0.lock().target = Some((Arc::downgrade(database), table, Arc::clone(&select)));
        Ok(select)
    }

    fn planned(&self) -> Option<PlannedQuery> {
        self.0.lock().planned.clone()
    }

    fn template(&self) -> Option<Arc<PlanTemplate>> {
        self.0.lock().template.clone()
    }

    /// Records an execution, and returns whether a reusable plan ([`PlanTemplate`]) should be built now. None is built
    /// on the first execution, because the statement may never run again.
    fn should_build_template(&self) -> bool {
        let mut plan = self.0.lock();
        if let Some(planned) = plan.planned.take_if(|planned| !planned.context.overlay.is_empty()) {
            plan.planned = planned.without_overlay();
        }
        std::mem::replace(&mut plan.has_run, true) && plan.template.is_none() && !plan.template_failed
    }

    /// Stores `planned` if a later execution can reuse it.
    pub(crate) fn store_if_reusable(&self, planned: &PlannedQuery) {
        if planned.is_cacheable() {
            self.store_plan(planned);
        }
    }

    fn store_plan(&self, planned: &PlannedQuery) {
        let mut plan = self.0.lock();
        *plan = PlanState { planned: planned.without_overlay(), target: plan.target.take(), ..PlanState::default() };
    }

    /// Stores a plan that contains the current time. Each execution is planned again until the plan has a template.
    /// Returns whether to build the template now.
    fn store_timed_plan(&self, planned: &PlannedQuery) -> bool {
        let mut plan = self.0.lock();
        (plan.planned, plan.template) = (planned.without_overlay(), None);
        drop(plan);
        self.should_build_template()
    }

    fn store_template(&self, template: Option<PlanTemplate>) {
        let mut plan = self.0.lock();
        plan.template_failed = template.is_none();
        plan.template = template.map(Arc::new);
    }
}

impl PlanCache {
    /// Runs a query immediately after it was prepared, using the plan that preparation produced.
    pub(crate) async fn run_fresh_plan(
        &self,
        context: &StatementContext,
        prepared: &PreparedStatement,
        query: &ast::Query,
        values: Vec<ScalarValue>,
    ) -> Result<Rows> {
        let Some(planned) = prepared.plan.planned() else {
            return context.run_client_query(query, values, &prepared.parameters).await;
        };
        let rows = context.run_planned(&planned, values).await;

        let planning = self.take_planning_time() + prepared.plan.take_planning_time();
        self.shared.record_miss(planning);

        let text_to_cache = prepared.plan.0.lock().text_to_cache.take();
        self.current.lock().cache_candidate = text_to_cache.map(|normalized| {
            let query = query.clone();
            let offset = prepared.parsed.offset;
            Box::new(CacheCandidate { normalized, query, offset, planned })
        });
        rows
    }

    /// Runs a query that was prepared earlier, reusing its plan if that is still valid.
    pub(crate) async fn run_prepared_query(
        &self,
        context: &StatementContext,
        prepared: &PreparedStatement,
        query: &ast::Query,
        values: Vec<ScalarValue>,
    ) -> Result<Rows> {
        let cell = &prepared.plan;
        if context.settings.snapshot().caches_plans() {
            // A template is the cheapest way, and a logical plan that is still valid is the next.
            if let Some(template) = cell.template()
                && let Some(rows) = run_template(context, &template, &values, None).await
            {
                let planning = self.take_planning_time() + cell.take_planning_time();
                self.shared.record_hit(None, planning);
                return Ok(rows);
            }

            if let Some(planned) = cell.planned()
                && let Some(planned) = planned.try_reuse(&context.engine.plane, context.client_query_context()).await?
            {
                if cell.should_build_template() {
                    let planner = &context.planner;
                    let original = planner.bind_parameters(&planned, values.clone())?;
                    cell.store_template(planner.build_template(&planned, &values, &original));
                }
                let rows = context.run_planned(&planned, values).await;
                let planning = self.take_planning_time() + cell.take_planning_time();
                self.shared.record_hit(None, planning);
                return rows;
            }
        }

        // Plan the query again. A plan that contains the current time can be reused only as a template.
        let types: Vec<_> = prepared.parameters.iter().copied().map(Some).collect();
        let planned = context.plan_client_query(query, &types).await?;
        if !planned.context.embeds_now() || planned.large || !context.settings.snapshot().caches_plans() {
            cell.store_plan(&planned);
        } else if planned.is_cacheable_except_for_time() && cell.store_timed_plan(&planned) {
            cell.store_template(Box::pin(context.planner.generalize_prepared(query, &values, &planned)).await);
        }
        let rows = context.run_planned(&planned, values).await;
        let planning = self.take_planning_time() + cell.take_planning_time();
        self.shared.record_miss(planning);
        rows
    }

    /// Runs a statement that matched the plan cache. If the cached plan is no longer valid, plans the statement
    /// normally.
    pub(crate) async fn run_cached_plan(
        &self,
        context: &StatementContext,
        prepared: &PreparedStatement,
    ) -> Result<Rows> {
        let matched = prepared.plan.0.lock().matched.clone();
        if let Some(PlanMatch { cached, values, key, child }) = matched
            && let Some(rows) = run_template(context, &cached.template, &values, child.as_deref()).await
        {
            let planning = self.take_planning_time();
            self.shared.record_hit(Some(&key), planning);
            return Ok(rows);
        }

        let parsed = context.parse_one(&prepared.parsed.text)?;
        let Statement::Query(query) = &parsed.statement else {
            fail!(InternalError, "a cached query no longer parses as a query");
        };

        let mut planning = context.client_query_context();
        Arc::make_mut(&mut planning).text = Arc::from(parsed.text.as_str());
        let rows = Box::pin(async {
            let planned = context.planner.plan_query(query, planning, &[]).await?;
            context.run_planned(&planned, Vec::new()).await
        })
        .await;

        let planning = self.take_planning_time();
        self.shared.record_miss(planning);
        rows.map_err(|error| shift_position(error, parsed.offset))
    }

    /// Returns the time since parsing of the statement started. Later calls return zero, so that it is counted once.
    fn take_planning_time(&self) -> Duration {
        self.current.lock().parse_started.take().map_or(Duration::ZERO, |started| started.elapsed())
    }
}

/// Returns the plan of the query with which an UPDATE or DELETE finds its rows. Reuses the plan in `cell` if that is
/// still valid in `context`.
pub(crate) async fn reuse_or_plan(
    context: &StatementContext,
    cell: &PlanCell,
    query: &ast::Query,
    planning: Arc<PlanContext>,
    types: &[PgType],
) -> Result<PlannedQuery> {
    if context.settings.snapshot().caches_plans()
        && let Some(planned) = cell.planned().filter(|planned| planned.parameters == types)
        && let Some(planned) = planned.try_reuse(&context.engine.plane, Arc::clone(&planning)).await?
    {
        return Ok(planned);
    }
    let types: Vec<_> = types.iter().copied().map(Some).collect();
    let planned = context.planner.plan_query(query, planning, &types).await?;
    cell.store_if_reusable(&planned);
    Ok(planned)
}

/// Runs a reusable plan with these parameter values. Returns `None` if the statement must be planned from scratch.
/// It also returns `None` on an error, so that the full planner reports it.
async fn run_template(
    context: &StatementContext,
    template: &PlanTemplate,
    values: &[ScalarValue],
    child: Option<&str>,
) -> Option<Rows> {
    let planning = context.client_query_context();
    let run = Box::pin(context.planner.run_template(template, values, child, &planning)).await;
    let (schema, stream) = run.ok().flatten()?;
    Some(Rows { columns: template.columns(), schema, stream, tag: "SELECT", binary: false })
}
