//! Plans and runs the queries of a statement.
//!
//! `max_staleness` applies only to queries whose rows go to the client.
//!
//! Reads that a statement makes in order to write are planned with [`StatementContext::plan_context`], which ignores
//! `max_staleness`.

use std::sync::Arc;

use datafusion::common::ScalarValue;
use model::Result;
use sqlparser::ast;
use tokio::time::Instant;

use super::StatementContext;
use super::steps::RefreshedView;
use super::txn::isolation::has_level;
use crate::values::Rows;
use sql_context::catalogs::CatalogContext;
use sql_query::plan::PlannedQuery;
use sql_query::tables::context::OutputFormats;
use sql_query::tables::{FollowerRead, PlanContext};
use syntax::pgtype::PgType;

impl StatementContext {
    pub(crate) fn plan_context(&self) -> Arc<PlanContext> {
        let mut context = self.committed_context();
        context.overlay = self.transaction.overlays(self.steps.visible_changes);
        if let Some(pending) = &self.pending_ddl {
            pending.0.with_drops(|drops| drops.hide_rows(&mut context.overlay));
        }
        context.changed_rows.clone_from(&self.steps.results);
        if let Some(RefreshedView { owner: user, database, settings, origin }) = self.steps.refreshed_view.clone() {
            let dialect = settings.snapshot();
            context.origin = origin;
            context.refuses_mistakes = false;
            context.timezone = dialect.zone();
            context.output_formats = OutputFormats::new(&dialect.values());
            context.double_division = dialect.double_division();
            context.tdengine_functions = dialect.tdengine_functions();
            context.tdengine_results = dialect.tdengine_results();
            (context.user, context.database, context.search_path) =
                (user.clone(), database.clone(), Default::default());
            // Without the session's settings and sequences, the query cannot act for the user who refreshes it.
            let base = CatalogContext::new(Arc::clone(&context.catalog), self.shared_plane(), &database, user);
            let statement_us = self.statement_us;
            context.catalogs =
                Some(Arc::new(CatalogContext { settings, now_us: context.now_us, statement_us, ..base }));
        }
        Arc::new(context)
    }

    /// Returns a planning context that sees only stored data, without the buffered writes of this transaction.
    pub(crate) fn committed_context(&self) -> PlanContext {
        let catalog = self.plane().catalog();
        let settings = self.settings.snapshot();
        let mut context = PlanContext::new(catalog, &self.database, self.now_us());
        context.timezone = settings.zone();
        context.search_path = self.search_path();
        let formats = settings.values();
        context.date_order = formats.date_order;
        context.interval_style = formats.interval_style;
        context.output_formats = OutputFormats::new(&formats);
        context.user = self.current_user();
        context.backend = self.login.backend;
        context.double_division = settings.double_division();
        context.tdengine_functions = settings.tdengine_functions();
        context.tdengine_results = settings.tdengine_results();
        context.origin = self.origin;
        context.refuses_mistakes = self.origin == sql_query::tables::SqlOrigin::Client;
        context.expects_ticks = settings.is_tdengine_dialect();
        context.pushdown = settings.pushdown();
        context.deadline = settings.statement_timeout().map(|timeout| Instant::now() + timeout);
        context.text = self.text.clone();
        context.ddl_overlay =
            self.pending_ddl.as_ref().map(|_| sql_query::tables::context::DdlOverlay(self.shared_plane()));
        context.catalogs = Some(Arc::new(self.catalog_context()));
        context.layouts = Arc::clone(self.planner.layouts());
        context
    }

    /// Plans a query that sees the newest data and the transaction's own writes.
    pub(crate) async fn plan(&self, query: &ast::Query, types: &[Option<PgType>]) -> Result<PlannedQuery> {
        self.planner.plan_query(query, self.plan_context(), types).await
    }

    /// Plans and runs a query that sees the newest data and the transaction's own writes.
    pub(crate) async fn run_query(&self, query: &ast::Query, values: Vec<ScalarValue>) -> Result<Rows> {
        let planned = self.plan(query, &[]).await?;
        let (schema, stream) = self.planner.execute(&planned, values).await?;
        Ok(Rows { columns: planned.columns, schema, stream, tag: "SELECT", binary: false })
    }

    /// Returns the planning context for a query whose rows go to the client. It allows stages on other dnodes, and
    /// follower reads if `max_staleness` is set.
    pub(crate) fn client_query_context(&self) -> Arc<PlanContext> {
        let mut context = self.plan_context();
        if !self.steps.is_running() {
            Arc::make_mut(&mut context).distributed_rows_min = Some(self.settings.snapshot().distributed_rows_min());
        }
        // A transaction's buffered writes were computed from the newest rows, so they must be overlaid on those.
        let needs_newest_rows = self.transaction.is_dirty()
            || self.locks.is_in_use()
            || self.steps.is_running()
            || self.pending_ddl.is_some();
        if let Some(staleness) = self.settings.snapshot().max_staleness()
            && !needs_newest_rows
            && !has_level(self, "serializable")
        {
            Arc::make_mut(&mut context).follower_read =
                self.engine.plane.with_follower_reads(staleness).map(|plane| FollowerRead { staleness, plane });
        }
        context
    }

    /// Plans a query whose rows go to the client.
    pub(crate) async fn plan_client_query(&self, query: &ast::Query, types: &[Option<PgType>]) -> Result<PlannedQuery> {
        Box::pin(self.planner.plan_query(query, self.client_query_context(), types)).await
    }

    /// Plans and runs a query whose rows go to the client. `types` are the types of its parameters.
    pub(crate) async fn run_client_query(
        &self,
        query: &ast::Query,
        values: Vec<ScalarValue>,
        types: &[PgType],
    ) -> Result<Rows> {
        let types: Vec<Option<PgType>> = types.iter().copied().map(Some).collect();
        self.run_planned(&self.plan_client_query(query, &types).await?, values).await
    }

    /// Executes a planned query with these parameter values.
    pub(crate) async fn run_planned(&self, planned: &PlannedQuery, values: Vec<ScalarValue>) -> Result<Rows> {
        let (schema, stream) = Box::pin(self.planner.execute(planned, values)).await?;
        Ok(Rows { columns: Arc::clone(&planned.columns), schema, stream, tag: "SELECT", binary: false })
    }

    /// Returns the context in which this session reads the system catalogs.
    pub(crate) fn catalog_context(&self) -> CatalogContext {
        let plane = self.shared_plane();
        let mut context = CatalogContext::new(plane.catalog(), plane, &self.database, self.current_user());
        context.settings = self.settings.clone();
        context.objects = Some(Arc::clone(&self.objects));
        context.search_path = self.search_path();
        context.sequences = Some(self.sequences.clone());
        context.backend = self.login.backend;
        context.session_user.clone_from(&self.login.user);
        context.locks = Arc::downgrade(&self.locks);
        context.address.clone_from(&self.login.address);
        context.now_us = self.now_us();
        context.statement_us = self.statement_us;
        context.recently_listed = Arc::clone(&self.engine.recently_listed);
        context.started_ms = self.engine.started_ms;
        context.variables = self.engine.settings.variables.clone();
        context.observer = self.engine.settings.observer.clone();
        context
    }
}
