//! Which statements `max_staleness` applies to: those whose rows go to the client, and no others. What a statement reads in
//! order to write is planned by [`Session::plan_context`], which knows nothing of it.

use std::sync::Arc;

use datafusion::common::ScalarValue;
use model::Result;
use sqlparser::ast;

use super::{Rows, Session};
use crate::plan::Planned;
use crate::tables::{Near, PlanContext};
use syntax::pgtype::PgType;

impl Session {
    /// The context of a query whose rows go to the client.
    pub(super) fn reading_context(&self) -> Arc<PlanContext> {
        let mut context = self.plan_context();
        // What a transaction holds was decided by the newest rows, and is laid over these.
        if let Some(staleness) = self.settings.now().max_staleness().filter(|_| !self.transaction.is_dirty()) {
            Arc::make_mut(&mut context).near = self.engine.plane.near(staleness).map(|plane| Near { staleness, plane });
        }
        context
    }

    /// Plans such a query.
    pub(super) async fn plan_reading(&self, query: &ast::Query, types: &[Option<PgType>]) -> Result<Planned> {
        self.engine.planner.plan_query(query, self.reading_context(), types).await
    }

    /// Runs one whose parameters have these types.
    pub(super) async fn read(&self, query: &ast::Query, values: Vec<ScalarValue>, types: &[PgType]) -> Result<Rows> {
        let types: Vec<Option<PgType>> = types.iter().copied().map(Some).collect();
        self.run_planned(&self.plan_reading(query, &types).await?, values).await
    }
}
