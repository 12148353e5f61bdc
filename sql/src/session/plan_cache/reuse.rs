//! Runs queries that have already been planned, either immediately after planning or later as prepared statements.
//!
//! A plan is reused only if the statement would be planned in the same way ([`PlanContext::is_like`]). From the second
//! run on, it becomes a [`Template`] if possible. In all other cases the query is planned again. Start reading at
//! [`Session::run_described`] and [`Session::run_again`].

use std::sync::Arc;

use std::time::Duration;

use datafusion::common::ScalarValue;
use model::{DataPlane, Result, SqlState, fail};
use parking_lot::Mutex;
use sqlparser::ast;

use crate::plan::Planned;
use crate::plan::direct::Direct;
use crate::plan::template::Template;
use crate::session::plan_cache::normalized::{Candidate, Match, NormalizedText};
use crate::session::{Prepared, Rows, Session};
use crate::tables::PlanContext;
use syntax::message::shift;
use syntax::statement::Statement;

/// The planning results that are kept for a prepared statement.
#[derive(Debug, Default)]
pub(in crate::session) struct Plan {
    /// The most recent plan.
    planned: Option<Planned>,
    template: Option<Arc<Template>>,
    /// Whether building a template from the plan has failed.
    single: bool,
    /// Whether the plan has run.
    ran: bool,
    /// The cached plan and its values, if the statement matched the plan cache.
    matched: Option<Match>,
    /// The plan of a one-off query that bypassed DataFusion's planner.
    direct: Option<Direct>,
    /// The normalized text, if the statement has been seen before but has no cached plan yet.
    repeats: Option<NormalizedText>,
    /// The time spent parsing and planning before the statement ran.
    spent: Duration,
}

/// A shared, mutable handle to the plan of a prepared statement. The plan changes as the statement runs.
#[derive(Clone, Debug, Default)]
pub(in crate::session) struct PlanCell(Arc<Mutex<Plan>>);

impl PlanCell {
    /// Creates a cell for a query that was just planned.
    pub(in crate::session) fn of(planned: Planned) -> Self {
        let plan = Plan { planned: Some(planned), ..Plan::default() };
        Self(Arc::new(Mutex::new(plan)))
    }

    /// Creates a cell for a statement that matched the plan cache.
    pub(in crate::session) fn matched(matched: Match) -> Self {
        let plan = Plan { matched: Some(matched), ..Plan::default() };
        Self(Arc::new(Mutex::new(plan)))
    }

    /// Creates a handle for a one-off query that was planned without DataFusion's planner.
    pub(in crate::session) fn direct(direct: Direct) -> Self {
        let plan = Plan { direct: Some(direct), ..Plan::default() };
        Self(Arc::new(Mutex::new(plan)))
    }

    /// Requests that the plan is cached under this normalized text when the statement runs.
    pub(in crate::session) fn repeats(&self, normalized: Option<NormalizedText>) {
        if normalized.is_some() {
            self.0.lock().repeats = normalized;
        }
    }

    /// Records the time spent parsing and planning before the statement runs.
    pub(in crate::session) fn spent(&self, planning: Duration) {
        self.0.lock().spent = planning;
    }

    fn take_spent(&self) -> Duration {
        std::mem::take(&mut self.0.lock().spent)
    }

    /// Returns whether the plan is still valid in `context`, and has the same parameter types and columns as when it
    /// was prepared.
    ///
    /// # Errors
    ///
    /// As [`DataPlane::lookup`].
    pub(in crate::session) async fn serves(
        &self,
        plane: &Arc<dyn DataPlane>,
        context: Arc<PlanContext>,
        prepared: &Prepared,
    ) -> Result<bool> {
        let Some(planned) = self.planned() else { return Ok(false) };
        let same = planned.parameters == prepared.parameters && Some(&planned.columns) == prepared.columns.as_ref();
        Ok(same && planned.again(plane, context).await?.is_some())
    }

    fn planned(&self) -> Option<Planned> {
        self.0.lock().planned.clone()
    }

    fn template(&self) -> Option<Arc<Template>> {
        self.0.lock().template.clone()
    }

    /// Records an execution, and returns whether a reusable plan ([`Template`]) should be built now. None is built on
    /// the first execution, because the statement may never run again.
    fn may_be_template(&self) -> bool {
        let mut plan = self.0.lock();
        std::mem::replace(&mut plan.ran, true) && plan.template.is_none() && !plan.single
    }

    fn keep(&self, planned: &Planned) {
        *self.0.lock() = Plan { planned: Some(planned.clone()), ..Plan::default() };
    }

    fn keep_template(&self, template: Option<Template>) {
        let mut plan = self.0.lock();
        plan.single = template.is_none();
        plan.template = template.map(Arc::new);
    }
}

impl Session {
    /// Tries to plan a one-off query directly, without DataFusion's planner. Returns `None` for a repeated query, so
    /// that its full plan can be cached, and for an invalid one, so that the full planner reports the error.
    ///
    /// # Errors
    ///
    /// Errors from the vgroups that were contacted. They are returned so that the full planner does not wait for the
    /// same vgroups again.
    pub(in crate::session) async fn planned_directly(&self, query: &ast::Query) -> Result<Option<Direct>> {
        if !self.settings.now().plans_directly() || self.repeating.is_some() || self.transaction.is_dirty() {
            return Ok(None);
        }
        match self.engine.planner.direct(query, &self.reading_context()).await {
            // A vgroup has been split in the meantime. The full planner starts from scratch.
            Err(error) if error.state() == SqlState::SerializationFailure => Ok(None),
            direct => direct,
        }
    }

    /// Runs a query immediately after it was prepared, using the plan that preparation produced.
    pub(in crate::session) async fn run_described(
        &mut self,
        prepared: &Prepared,
        query: &ast::Query,
        values: Vec<ScalarValue>,
    ) -> Result<Rows> {
        let direct = prepared.plan.0.lock().direct.take();
        if let Some(direct) = direct {
            let columns = Arc::clone(&direct.columns);
            let (schema, stream) = self.engine.planner.run_direct(direct)?;
            let planning = self.planning();
            self.engine.plans.miss(planning);
            return Ok(Rows { columns, schema, stream, tag: "SELECT", binary: false });
        }
        let Some(planned) = prepared.plan.planned() else {
            return self.read(query, values, &prepared.parameters).await;
        };
        let rows = self.run_planned(&planned, values).await;
        let planning = self.planning() + prepared.plan.take_spent();
        self.engine.plans.miss(planning);
        let repeats = prepared.plan.0.lock().repeats.take();
        self.candidate = repeats.map(|normalized| {
            let (query, offset) = (query.clone(), prepared.parsed.offset);
            Box::new(Candidate { normalized, query, offset, planned })
        });
        rows
    }

    /// Runs a query that was prepared earlier, reusing its plan if that is still valid.
    pub(in crate::session) async fn run_again(
        &mut self,
        prepared: &Prepared,
        query: &ast::Query,
        values: Vec<ScalarValue>,
    ) -> Result<Rows> {
        let cell = &prepared.plan;
        if self.settings.now().keeps_plans() {
            let context = self.reading_context();
            if let Some(template) = cell.template()
                && let Some(rows) = self.run_template(&template, &values).await
            {
                let planning = self.planning() + cell.take_spent();
                self.engine.plans.hit(None, planning);
                return Ok(rows);
            }
            if let Some(planned) = cell.planned()
                && let Some(planned) = planned.again(&self.engine.plane, context).await?
            {
                if cell.may_be_template() {
                    let planner = &self.engine.planner;
                    let original = planner.bound(&planned, values.clone())?;
                    cell.keep_template(planner.template(&planned, &values, &original));
                }
                let rows = self.run_planned(&planned, values).await;
                let planning = self.planning() + cell.take_spent();
                self.engine.plans.hit(None, planning);
                return rows;
            }
        }
        let types: Vec<_> = prepared.parameters.iter().copied().map(Some).collect();
        let planned = self.plan_reading(query, &types).await?;
        let rows = self.run_planned(&planned, values).await;
        let planning = self.planning() + cell.take_spent();
        self.engine.plans.miss(planning);
        cell.keep(&planned);
        rows
    }

    /// Runs a statement that matched the plan cache. If the cached plan is no longer valid, plans the statement
    /// normally.
    pub(in crate::session) async fn run_repeated(&mut self, prepared: &Prepared) -> Result<Rows> {
        let matched = prepared.plan.0.lock().matched.clone();
        if let Some(Match { known, values, key }) = matched
            && let Some(rows) = self.run_template(&known.template, &values).await
        {
            let planning = self.planning();
            self.engine.plans.hit(Some(&key), planning);
            return Ok(rows);
        }
        let parsed = self.parse_one(&prepared.parsed.text)?;
        let Statement::Query(query) = &parsed.statement else {
            fail!(InternalError, "a cached query no longer parses as a query");
        };
        self.text = Arc::from(parsed.text.as_str());
        let rows = self.read(query, Vec::new(), &[]).await;
        let planning = self.planning();
        self.engine.plans.miss(planning);
        rows.map_err(|error| shift(error, parsed.offset))
    }

    /// Returns the time since parsing of the statement started. Later calls return zero, so that it is counted once.
    fn planning(&mut self) -> Duration {
        self.began.take().map_or(Duration::ZERO, |began| began.elapsed())
    }

    /// Runs a reusable plan with these parameter values. Returns `None` if the statement must be planned from scratch.
    /// It also returns `None` on an error, so that the full planner reports it.
    async fn run_template(&self, template: &Template, values: &[ScalarValue]) -> Option<Rows> {
        let context = self.reading_context();
        let run = self.engine.planner.run_template(template, values, &context).await;
        let (schema, stream) = run.ok().flatten()?;
        Some(Rows { columns: template.columns(), schema, stream, tag: "SELECT", binary: false })
    }

    /// Executes a planned query with these parameter values.
    pub(in crate::session) async fn run_planned(&self, planned: &Planned, values: Vec<ScalarValue>) -> Result<Rows> {
        let (schema, stream) = self.engine.planner.execute(planned, values).await?;
        Ok(Rows { columns: Arc::clone(&planned.columns), schema, stream, tag: "SELECT", binary: false })
    }
}
