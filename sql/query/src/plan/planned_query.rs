//! A planned query, and the checks that decide whether another statement may reuse its plan.

use std::sync::Arc;

use datafusion::logical_expr::LogicalPlan;
use model::{DataPlane, Precision, Result};

use super::dependencies::PlanDependencies;
use super::scans::all_tables;
use crate::tables::names::TableLookup;
use crate::tables::used_definitions::UsedDefinitions;
use crate::tables::{PlanContext, system};
use sql_context::catalogs::CatalogContext;
use syntax::pgtype::{OutputColumn, PgType};

/// A query that has been planned and can be executed once its parameter values are known.
#[derive(Clone, Debug)]
pub struct PlannedQuery {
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
    /// Whether the query is so large that it is planned on a separate thread pool, to avoid blocking other clients.
    pub large: bool,
    /// The table names that were looked up in vgroups, with the results.
    pub(crate) lookups: Arc<[TableLookup]>,
    pub(crate) dependencies: Arc<PlanDependencies>,
    pub(crate) definitions: Arc<UsedDefinitions>,
    /// The query, if its window frames have parameters. `plan` then only describes the result.
    pub(crate) unbound_frames: Option<Arc<sqlparser::ast::Query>>,
}

impl PlannedQuery {
    /// Returns whether the query may read or write times with nanoseconds. Otherwise its parameters are rounded.
    pub(super) fn needs_nanoseconds(&self) -> bool {
        let reads_nanos = |node: &LogicalPlan| {
            let LogicalPlan::TableScan(scan) = node else { return false };
            super::scans::table_of(scan).is_some_and(|table| table.database().options.precision == Precision::Nano)
        };
        self.context.precision() == Precision::Nano
            || self.context.target_precision == Some(Precision::Nano)
            || crate::tree::PlanTree::any_node(&self.plan, reads_nanos)
    }

    /// Returns whether other statements may reuse the plan. It must depend only on the stored tables that it reads, and
    /// on the state that [`PlanContext::is_plan_compatible`] compares.
    #[must_use]
    pub fn is_cacheable(&self) -> bool {
        !self.context.embeds_now() && self.is_cacheable_except_for_time()
    }

    /// Returns whether the plan is cacheable, or would be if it did not contain the current time.
    pub fn is_cacheable_except_for_time(&self) -> bool {
        let known = Arc::ptr_eq(&self.catalogs.catalog, &self.context.catalog) && self.unbound_frames.is_none();
        known && all_tables(&self.plan, |_| true)
    }

    /// Returns whether a statement in `context` would be planned in the same way.
    pub(super) fn is_valid_for(&self, context: &PlanContext) -> bool {
        self.context.is_plan_compatible(context) && self.dependencies.hold_in(&context.catalog)
    }

    /// Returns whether planning the query in `context` would change nothing but the current time.
    pub async fn is_current(&self, plane: &dyn DataPlane, context: &PlanContext) -> Result<bool> {
        Ok(self.is_valid_for(context) && self.is_cacheable_except_for_time() && self.revalidate_lookups(plane).await?)
    }

    /// Returns a copy of this plan for another statement, or `None` if that statement would be planned differently.
    ///
    /// # Errors
    ///
    /// Fails as [`DataPlane::lookup`] does.
    pub async fn try_reuse(&self, plane: &Arc<dyn DataPlane>, context: Arc<PlanContext>) -> Result<Option<Self>> {
        if self.context.embeds_now() || !self.is_current(plane.as_ref(), &context).await? {
            return Ok(None);
        }
        let context = context.with_precision(self.context.table_precision);
        let catalogs = system::catalog_context(plane, &context.catalog, &context);
        Ok(Some(Self { catalogs, ..self.bind_context(context)? }))
    }

    /// Returns a copy of a cacheable plan that keeps no uncommitted rows in memory.
    pub fn without_overlay(&self) -> Option<Self> {
        self.bind_context(Arc::new(PlanContext { overlay: Default::default(), ..PlanContext::clone(&self.context) }))
            .ok()
    }

    pub(super) fn bind_context(&self, context: Arc<PlanContext>) -> Result<Self> {
        let mut copy = Self { context, ..self.clone() };
        if !self.context.overlay.is_empty() || !copy.context.overlay.is_empty() {
            copy.plan =
                super::scans::bind_overlay(copy.plan, &copy.context).map_err(sql_context::error::from_datafusion)?;
        }
        Ok(copy)
    }

    /// Returns whether the names that were looked up in vgroups still resolve to the same tables.
    pub(crate) async fn revalidate_lookups(&self, plane: &dyn DataPlane) -> Result<bool> {
        for lookup in self.lookups.iter() {
            if !lookup.revalidate(self.context.lookup_plane(plane)).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
