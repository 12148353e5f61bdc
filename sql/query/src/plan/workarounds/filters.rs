//! Works around a bug in DataFusion's projection pushdown through filters.
//!
//! DataFusion pushes projections down twice. The first pass may embed a projection in a filter. The second pass then
//! mistakes the filter's output columns for its input columns, if the sides of a join have columns with the same name.
//!
//! Start reading at [`split_projection`].
//!
//! Without this module, the SQL case `query/join` fails at:
//!
//! ```sql
//! SELECT coalesce(b.d, a.d), a.f FROM twins a LEFT JOIN twins b ON a.k + 1 = b.k + 0 WHERE nullif(b.f, 2.5) IS
//! NULL
//! ```

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::filter::{FilterExec, FilterExecBuilder};
use datafusion::physical_plan::projection::{ProjectionExec, ProjectionExpr};

/// The rule that splits a filter with a built-in projection into a plain filter and a projection. It runs just before
/// DataFusion's second projection pushdown, which can mix up the columns of the combined form. That pass then merges
/// the two operators again.
pub(crate) fn split_projection(node: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    let Some(filter) = node.downcast_ref::<FilterExec>() else { return Ok(Transformed::no(node)) };
    let Some(chosen) = filter.projection() else { return Ok(Transformed::no(node)) };
    let bare = FilterExecBuilder::from(filter).apply_projection(None)?.build()?;
    let schema = bare.schema();
    let columns = chosen.iter().map(|at| {
        let name = schema.field(*at).name();
        ProjectionExpr { expr: Arc::new(Column::new(name, *at)), alias: name.clone() }
    });
    Ok(Transformed::yes(Arc::new(ProjectionExec::try_new(columns, Arc::new(bare))?)))
}
