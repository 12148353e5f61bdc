//! A planned query, and the checks that decide whether another statement may reuse its plan.

use std::sync::Arc;

use datafusion::logical_expr::LogicalPlan;
use model::{DataPlane, Result};

use super::scans::all_tables;
use crate::catalogs::CatalogContext;
use crate::tables::names::Lookup;
use crate::tables::{PlanContext, system};
use syntax::pgtype::{OutputColumn, PgType};

/// A query that has been planned and can be executed once its parameter values are known.
#[derive(Clone, Debug)]
pub struct Planned {
    /// The logical plan before optimization. Parameters are still placeholders.
    pub plan: LogicalPlan,
    /// The columns of the result.
    pub columns: Arc<[OutputColumn]>,
    /// The types of `$1`, `$2`, … in order.
    pub parameters: Vec<PgType>,
    /// The session state with which the query was planned.
    pub context: Arc<PlanContext>,
    /// The state that the query's system tables and session functions read.
    pub catalogs: Arc<CatalogContext>,
    /// Whether the query is large enough that planning it takes long.
    pub(crate) large: bool,
    /// The table names that were looked up in vgroups, with the results.
    pub(crate) lookups: Arc<[Lookup]>,
}

impl Planned {
    /// Returns whether other statements may reuse the plan. It must depend only on the stored tables that it reads, and
    /// on the state that [`PlanContext::is_like`] compares.
    #[must_use]
    pub fn is_lasting(&self) -> bool {
        let known = Arc::ptr_eq(&self.catalogs.catalog, &self.context.catalog);
        known && !self.context.is_dated() && self.context.overlay.is_empty() && all_tables(&self.plan, |_| true)
    }

    /// Returns a copy of this plan for another statement, or `None` if that statement would be planned differently.
    ///
    /// # Errors
    ///
    /// Fails as [`DataPlane::lookup`] does.
    pub async fn again(&self, plane: &Arc<dyn DataPlane>, context: Arc<PlanContext>) -> Result<Option<Self>> {
        if !self.context.is_like(&context) || !self.is_lasting() || !self.still_means(plane.as_ref()).await? {
            return Ok(None);
        }
        let context = context.with_precision(self.context.table_precision);
        let catalogs = system::context(plane, &context.catalog, &context);
        Ok(Some(Self { context, catalogs, ..self.clone() }))
    }

    /// Returns whether the names that were looked up in vgroups still resolve to the same tables.
    pub(crate) async fn still_means(&self, plane: &dyn DataPlane) -> Result<bool> {
        for lookup in self.lookups.iter() {
            if !lookup.holds(self.context.asked(plane)).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
