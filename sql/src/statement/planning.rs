//! Follower reads. `max_staleness` applies only to queries whose rows go to the client.
//!
//! Reads that a statement makes in order to write are planned with [`Session::plan_context`], which ignores
//! `max_staleness`.

use std::sync::Arc;

use datafusion::common::ScalarValue;
use model::Result;
use sqlparser::ast;

use crate::session::{Rows, Session};
use sql_query::plan::PlannedQuery;
use sql_query::tables::{FollowerRead, PlanContext};
use syntax::pgtype::PgType;

impl Session {
    /// Returns the planning context for a query whose rows go to the client. It allows follower reads if
    /// `max_staleness` is set.
    pub(crate) fn client_query_context(&self) -> Arc<PlanContext> {
        let mut context = self.plan_context();
        // A transaction's buffered writes were computed from the newest rows, so they must be overlaid on those.
        let needs_newest_rows = self.transaction.is_dirty()
            || self.locks.is_in_use()
            || self.steps.is_running()
            || self.pending_ddl.is_some();
        if let Some(staleness) = self.settings.snapshot().max_staleness().filter(|_| !needs_newest_rows) {
            Arc::make_mut(&mut context).follower_read =
                self.engine.plane.with_follower_reads(staleness).map(|plane| FollowerRead { staleness, plane });
        }
        context
    }

    /// Plans a query whose rows go to the client.
    pub(crate) async fn plan_client_query(&self, query: &ast::Query, types: &[Option<PgType>]) -> Result<PlannedQuery> {
        self.engine.planner.plan_query(query, self.client_query_context(), types).await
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
}
