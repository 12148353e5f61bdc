//! A query that is planned, and whether other statements may have its plan.

use std::sync::Arc;

use datafusion::logical_expr::LogicalPlan;
use model::{DataPlane, Result};

use super::scans::all_tables;
use crate::catalogs::CatalogContext;
use crate::tables::names::Lookup;
use crate::tables::{PlanContext, system};
use syntax::pgtype::{OutputColumn, PgType};

/// A query that is planned and waits for its parameters.
#[derive(Clone, Debug)]
pub struct Planned {
    /// The plan, not yet optimised; parameters are placeholders.
    pub plan: LogicalPlan,
    /// The columns of the result.
    pub columns: Arc<[OutputColumn]>,
    /// The types of `$1`, `$2`, … in order.
    pub parameters: Vec<PgType>,
    /// What it was planned with.
    pub context: Arc<PlanContext>,
    /// What its system tables and session functions see.
    pub catalogs: Arc<CatalogContext>,
    /// Whether planning it takes long.
    pub(crate) large: bool,
    /// The names that vgroups were asked for, and what they said.
    pub(crate) lookups: Arc<[Lookup]>,
}

impl Planned {
    /// Whether other statements may use the plan: it knows of nothing but the tables that it reads and what
    /// [`PlanContext::is_like`] compares.
    #[must_use]
    pub fn is_lasting(&self) -> bool {
        let known = Arc::ptr_eq(&self.catalogs.catalog, &self.context.catalog);
        known && !self.context.is_dated() && self.context.overlay.is_empty() && all_tables(&self.plan, |_| true)
    }

    /// The same plan for another statement; None if that would be planned otherwise.
    ///
    /// # Errors
    ///
    /// As [`DataPlane::lookup`].
    pub async fn again(&self, plane: &Arc<dyn DataPlane>, context: Arc<PlanContext>) -> Result<Option<Self>> {
        if !self.context.is_like(&context) || !self.is_lasting() || !self.still_means(plane.as_ref()).await? {
            return Ok(None);
        }
        let context = context.with_precision(self.context.table_precision);
        let catalogs = system::context(plane, &context.catalog, &context);
        Ok(Some(Self { context, catalogs, ..self.clone() }))
    }

    /// Whether the names that vgroups know still mean the same.
    pub(crate) async fn still_means(&self, plane: &dyn DataPlane) -> Result<bool> {
        for lookup in self.lookups.iter() {
            if !lookup.holds(self.context.asked(plane)).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
