//! Converts the condition of a DELETE into a set of tables and a time range, if it refers only to time and tags. Such a
//! DELETE needs to read no rows.

use std::sync::Arc;

use datafusion::arrow::array::AsArray;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::ScalarValue;
use datafusion::datasource::provider_as_source;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, ident};
use futures::TryStreamExt;
use model::write::Tables;
use model::{Result, TimeRange};

use super::runtime::planner_pool::inline_budget;
use super::scans::all_nodes;
use super::template::only_scan;
use super::{PlannedQuery, Planner, planning_error};
use crate::tables::filter::ScanPredicate;
use crate::tables::table::RelationTable;
use sql_context::error::from_datafusion;

impl Planner {
    /// Converts the condition of a DELETE, planned as a query, into the tables and the time range to delete, so that no
    /// rows need to be read. Returns `None` if the condition involves more than a time range, tags and table names.
    pub async fn plan_range_delete(
        &self,
        planned: &PlannedQuery,
        values: Vec<ScalarValue>,
    ) -> Result<Option<(Tables, TimeRange)>> {
        let planner = self.clone();
        let unbound = planned.clone();
        let optimize = move || {
            let bound = planner.bind_parameters(&unbound, values.clone())?;
            let state = planner.states.for_optimizing(&bound, &unbound.context, &unbound.catalogs);
            state.optimize(&bound).map_err(planning_error)
        };
        let plan = match (!planned.large).then(|| inline_budget().run(&optimize)) {
            Some(Ok(outcome)) => outcome?,
            _ => self.pool.plan(optimize).await?,
        };
        let planned = &PlannedQuery { parameters: Vec::new(), ..planned.clone() };

        // The optimized plan must be a bare scan. It has none if the condition is never true.
        let is_passive = |node: &LogicalPlan| {
            matches!(node, LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_) | LogicalPlan::TableScan(_))
        };
        if matches!(plan, LogicalPlan::EmptyRelation(_)) {
            return Ok(Some((Tables::Named(Vec::new()), TimeRange::ALL)));
        }
        let Some((scanned, filters)) = only_scan(&plan).filter(|_| all_nodes(&plan, is_passive)) else {
            return Ok(None);
        };
        let Some(table) = scanned.downcast_ref::<RelationTable>() else { return Ok(None) };

        let mut range = TimeRange::ALL;
        let mut table_filters = Vec::new();
        for filter in filters {
            match table.classify(&filter) {
                ScanPredicate::ExactRange(keys) => range = range.intersect(keys),
                ScanPredicate::Names(_) | ScanPredicate::Tags => table_filters.push(filter),
                _ => return Ok(None),
            }
        }

        let tables = match table.single_table() {
            _ if !table_filters.is_empty() || table.has_condition() => {
                Tables::Named(self.find_matching_tables(planned, Arc::clone(&scanned), table_filters).await?)
            }
            Some(only) => Tables::Named(vec![only.to_owned()]),
            None => Tables::All,
        };
        Ok(Some((tables, range)))
    }

    /// Returns the names of the tables that satisfy `conditions`.
    async fn find_matching_tables(
        &self,
        planned: &PlannedQuery,
        table: Arc<dyn TableProvider>,
        conditions: Vec<Expr>,
    ) -> Result<Vec<String>> {
        let conditions = conditions.into_iter().map(crate::tables::filter::without_qualifiers);
        let conditions = conditions.collect::<datafusion::common::Result<Vec<_>>>();
        let plan = conditions.and_then(|conditions| {
            let scan = LogicalPlanBuilder::scan("chosen", provider_as_source(table), None)?;
            let chosen = conditions.into_iter().try_fold(scan, LogicalPlanBuilder::filter)?;
            chosen.project([ident("tbname")])?.distinct()?.build()
        });
        let planned = PlannedQuery { plan: plan.map_err(from_datafusion)?, ..planned.clone() };
        let (_, mut rows) = self.execute(&planned, Vec::new()).await?;
        let mut names = Vec::new();
        while let Some(batch) = rows.try_next().await? {
            names.extend(batch.column(0).as_string::<i32>().iter().flatten().map(str::to_owned));
        }
        Ok(names)
    }
}
