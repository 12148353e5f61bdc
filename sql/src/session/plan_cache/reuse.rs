//! How a query runs that was planned before: at once after it was described, or later as a prepared statement.
//!
//! A plan is used again only where the statement would be planned in the same way ([`PlanContext::is_like`]); from the
//! second time on it is a [`Template`] if it can be one. All else is planned anew. Start reading at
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

/// What is kept of the planning of a prepared statement.
#[derive(Debug, Default)]
pub(in crate::session) struct Plan {
    /// As it was planned last.
    planned: Option<Planned>,
    template: Option<Arc<Template>>,
    /// A template cannot be made of it.
    single: bool,
    /// Whether it has run.
    ran: bool,
    /// It is a statement that has come before, with these values.
    matched: Option<Match>,
    /// It was planned directly, to run once.
    direct: Option<Direct>,
    /// It is one that has come before, and has no plan yet.
    repeats: Option<NormalizedText>,
    /// What reading and planning it took before it was run.
    spent: Duration,
}

/// The plan of a prepared statement, which changes as the statement runs.
#[derive(Clone, Debug, Default)]
pub(in crate::session) struct PlanCell(Arc<Mutex<Plan>>);

impl PlanCell {
    /// A plan that was just made.
    pub(in crate::session) fn of(planned: Planned) -> Self {
        let plan = Plan { planned: Some(planned), ..Plan::default() };
        Self(Arc::new(Mutex::new(plan)))
    }

    /// The plan of a statement that has come before.
    pub(in crate::session) fn matched(matched: Match) -> Self {
        let plan = Plan { matched: Some(matched), ..Plan::default() };
        Self(Arc::new(Mutex::new(plan)))
    }

    /// A plan that was made directly.
    pub(in crate::session) fn direct(direct: Direct) -> Self {
        let plan = Plan { direct: Some(direct), ..Plan::default() };
        Self(Arc::new(Mutex::new(plan)))
    }

    /// Has a plan kept of it for others of this normalized text, when it runs.
    pub(in crate::session) fn repeats(&self, normalized: Option<NormalizedText>) {
        if normalized.is_some() {
            self.0.lock().repeats = normalized;
        }
    }

    /// Notes what reading and planning it took before it is run.
    pub(in crate::session) fn spent(&self, planning: Duration) {
        self.0.lock().spent = planning;
    }

    fn take_spent(&self) -> Duration {
        std::mem::take(&mut self.0.lock().spent)
    }

    /// Whether the plan is what a statement in this context would get, and tells the same as when it was prepared.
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

    /// Whether it is time to make a template: what runs once needs none.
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
    /// The plan of a query that runs once, if it can be made directly. One that has come before is planned as a whole, so that
    /// a plan can be kept of it; so is one that something is wrong with, which says what it is.
    ///
    /// # Errors
    ///
    /// What vgroups say that were asked: they are not asked once more for as long.
    pub(in crate::session) async fn planned_directly(&self, query: &ast::Query) -> Result<Option<Direct>> {
        if !self.settings.now().plans_directly() || self.repeating.is_some() || self.transaction.is_dirty() {
            return Ok(None);
        }
        match self.engine.planner.direct(query, &self.reading_context()).await {
            // Of a vgroup that was split since: a plan of the whole begins anew.
            Err(error) if error.state() == SqlState::SerializationFailure => Ok(None),
            direct => direct,
        }
    }

    /// Runs a query that was described by the same statement.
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

    /// Runs a query that was prepared by an earlier statement.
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

    /// Runs a statement whose text has come before. If its plan serves no more, the statement is planned by itself.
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
            fail!(InternalError, "a query has become something else");
        };
        self.text = Arc::from(parsed.text.as_str());
        let rows = self.read(query, Vec::new(), &[]).await;
        let planning = self.planning();
        self.engine.plans.miss(planning);
        rows.map_err(|error| shift(error, parsed.offset))
    }

    /// The time since the statement began to be read, which counts once.
    fn planning(&mut self) -> Duration {
        self.began.take().map_or(Duration::ZERO, |began| began.elapsed())
    }

    /// The rows of a template, None if the statement is to be planned by itself: also where it fails, because then it
    /// says what is wrong in its own words.
    async fn run_template(&self, template: &Template, values: &[ScalarValue]) -> Option<Rows> {
        let context = self.reading_context();
        let run = self.engine.planner.run_template(template, values, &context).await;
        let (schema, stream) = run.ok().flatten()?;
        Some(Rows { columns: template.columns(), schema, stream, tag: "SELECT", binary: false })
    }

    pub(in crate::session) async fn run_planned(&self, planned: &Planned, values: Vec<ScalarValue>) -> Result<Rows> {
        let (schema, stream) = self.engine.planner.execute(planned, values).await?;
        Ok(Rows { columns: Arc::clone(&planned.columns), schema, stream, tag: "SELECT", binary: false })
    }
}
