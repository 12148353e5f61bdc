//! Splits deeply nested subqueries into parts that are planned separately.
//!
//! DataFusion checks a subquery, and all those inside it, once for each enclosing subquery, so planning time doubles
//! with every level. Uncorrelated subqueries are therefore planned on their own, a few levels at a time.
//!
//! Start reading at [`split_deep_subqueries`].

use std::sync::Arc;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::catalog::Session;
use datafusion::common::alias::AliasGenerator;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Column, Result};
use datafusion::datasource::{TableProvider, TableType, provider_as_source};
use datafusion::logical_expr::logical_plan::Subquery;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder};
use datafusion::physical_plan::ExecutionPlan;
use model::error;

use crate::plan::decorrelate::as_subquery;
use crate::tree::{PlanTree, Tree};
use sql_context::asynchronous;
use sql_context::error::to_datafusion;

/// The number of subquery levels that are planned together.
const LEVELS_PER_PLAN: usize = 4;

/// The maximum nesting depth of correlated subqueries.
const CORRELATED_DEPTH_MAX: usize = 12;

/// Replaces the uncorrelated subqueries that are nested more than [`LEVELS_PER_PLAN`] levels deep with tables that are
/// planned when they are scanned.
///
/// # Errors
///
/// 54001 if too many levels remain.
pub(crate) fn split_deep_subqueries(plan: LogicalPlan, names: &AliasGenerator) -> Result<LogicalPlan> {
    if subquery_depth(&plan) <= LEVELS_PER_PLAN {
        return Ok(plan);
    }
    let plan = plan.rewrite_nodes_up(|node| match node {
        LogicalPlan::Subquery(subquery)
            if subquery_depth(&subquery.subquery) >= LEVELS_PER_PLAN
                && !subquery.subquery.any_node(LogicalPlan::contains_outer_reference) =>
        {
            let apart = provider_as_source(Arc::new(DeferredSubquery(Arc::clone(&subquery.subquery))));
            let scan = LogicalPlanBuilder::scan(names.next("nested"), apart, None)?.build()?;
            Ok(Transformed::yes(LogicalPlan::Subquery(Subquery { subquery: Arc::new(scan), ..subquery })))
        }
        other => Ok(Transformed::no(other)),
    })?;
    if subquery_depth(&plan.data) > CORRELATED_DEPTH_MAX {
        let error = error!(
            StatementTooComplex,
            "correlated subqueries are nested too deeply: more than {CORRELATED_DEPTH_MAX} levels"
        );
        return Err(to_datafusion(error.with_hint("Use joins or WITH queries instead.")));
    }
    Ok(plan.data)
}

/// Returns the maximum nesting depth of the subqueries in a plan's expressions.
fn subquery_depth(plan: &LogicalPlan) -> usize {
    let mut depth = 0;
    let visited = plan.apply(|node| {
        node.visit_exprs(|expr| {
            expr.apply(|expr| {
                depth = depth.max(as_subquery(expr).map_or(0, |subquery| subquery_depth(&subquery.subquery) + 1));
                Ok(TreeNodeRecursion::Continue)
            })
        })
    });
    visited.map_or(usize::MAX, |_| depth)
}

/// A table provider that plans its query when it is scanned.
#[derive(Debug)]
struct DeferredSubquery(Arc<LogicalPlan>);

impl DeferredSubquery {
    async fn scan(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        _: &[Expr],
        _: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let Some(projection) = projection else { return state.create_physical_plan(&self.0).await };
        let columns = projection.iter().map(|at| Expr::Column(Column::from(self.0.schema().qualified_field(*at))));
        let plan = LogicalPlanBuilder::from(Arc::clone(&self.0)).project(columns)?.build()?;
        state.create_physical_plan(&plan).await
    }
}

impl TableProvider for DeferredSubquery {
    fn schema(&self) -> SchemaRef {
        Arc::clone(self.0.schema().inner())
    }

    fn table_type(&self) -> TableType {
        TableType::Temporary
    }

    asynchronous!(scan);
}
