//! Keeps DataFusion from taking a column for a constant because a function of it is constant.
//!
//! It solves a filter's equations for the columns, as if casts and arithmetic could be inverted. It then omits sorts by
//! such a column, and groups only adjacent rows.
//!
//! Without this module, the SQL case `query/planner_sorts_and_joins` fails at:
//!
//! ```sql
//! SELECT id FROM (SELECT * FROM visits LIMIT 9) v WHERE at::date = '2026-01-02' ORDER BY at
//! ```

use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::PhysicalExprRef;
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr, lit};
use datafusion::physical_expr::intervals::utils::check_support;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::filter::{FilterExec, FilterExecBuilder};

use crate::tree::Tree;

/// The rule that applies [`hide_equations`] to all filters. It runs before DataFusion's rules.
pub(crate) fn protect_filter(node: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    if let Some(filter) = node.downcast_ref::<FilterExec>()
        && let Some(predicate) = hide_equations(filter.predicate(), &filter.input().schema())
    {
        return Ok(Transformed::yes(Arc::new(FilterExecBuilder::from(filter).with_predicate(predicate).build()?)));
    }
    Ok(Transformed::no(node))
}

/// Returns an equivalent predicate that DataFusion does not analyze, if it could solve this one wrongly.
pub(crate) fn hide_equations(predicate: &PhysicalExprRef, schema: &SchemaRef) -> Option<PhysicalExprRef> {
    let loses_digits = |part: &PhysicalExprRef| {
        Ok(match part.downcast_ref::<CastExpr>() {
            Some(cast) => !cast.is_bigger_cast(&cast.expr().data_type(schema)?),
            None => part.downcast_ref::<BinaryExpr>().is_some_and(|binary| binary.op().is_numerical_operators()),
        })
    };
    (check_support(predicate, schema) && predicate.exists(loses_digits).unwrap_or(true))
        .then(|| Arc::new(BinaryExpr::new(Arc::clone(predicate), Operator::IsNotDistinctFrom, lit(true))) as _)
}
