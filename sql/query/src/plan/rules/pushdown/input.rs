//! Looks through the filters and projections between an aggregation and its scan.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{PhysicalExpr, split_conjunction};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::projection::ProjectionExec;
use model::VgroupId;
use model::scan::RowsRequest;

use crate::exec::scan::VgroupScanExec;
use crate::tree::Tree as _;

/// The size of the largest expression that is inlined. Nested projections could multiply it.
const NODES_MAX: usize = 200;

/// The input of an aggregation, in terms of the columns of a scan.
pub(crate) struct ScanInput<'a> {
    pub(crate) scan: &'a VgroupScanExec,
    /// The conditions that the vgroups do not evaluate.
    pub(crate) other_conditions: Vec<Arc<dyn PhysicalExpr>>,
    /// The expression for each column, if there is a projection.
    columns: Option<Vec<Arc<dyn PhysicalExpr>>>,
}

impl<'a> ScanInput<'a> {
    pub(crate) fn find(plan: &'a Arc<dyn ExecutionPlan>) -> Option<Self> {
        if let Some(scan) = plan.downcast_ref() {
            return Some(Self { scan, other_conditions: Vec::new(), columns: None });
        }
        if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
            let input = Self::find(projection.input())?;
            let schema = projection.schema();
            let columns = projection.expr().iter().zip(schema.fields()).map(|(item, field)| {
                // The metadata can name the type, on which functions depend.
                let inlined = input.inline(&item.expr)?;
                (inlined.return_field(&input.scan.schema()).ok()?.metadata() == field.metadata()).then_some(inlined)
            });
            return Some(Self { columns: Some(columns.collect::<Option<_>>()?), ..input });
        }
        let filter = plan
            .downcast_ref::<FilterExec>()
            .filter(|filter| filter.projection().is_none() && filter.fetch().is_none())?;
        let mut input = Self::find(filter.input())?;
        for condition in split_conjunction(filter.predicate()) {
            let condition = input.inline(condition)?;
            input.other_conditions.push(condition);
        }
        Some(input)
    }

    /// Returns the request of each vgroup, if all can be replaced with aggregations.
    pub(crate) fn list_requests(&self) -> Option<Vec<(VgroupId, &'a RowsRequest)>> {
        // The `filters` of a request are inexact, and rely on a filter above the scan.
        let is_exact = |rows: &RowsRequest| !self.other_conditions.is_empty() || rows.filters.is_empty();
        self.scan.unlimited_requests().filter(|requests| requests.iter().all(|(_, rows)| is_exact(rows)))
    }

    /// Rewrites an expression over this input as one over the scan. Returns `None` if that is volatile or large.
    pub(crate) fn inline(&self, expr: &Arc<dyn PhysicalExpr>) -> Option<Arc<dyn PhysicalExpr>> {
        let replace = |part: Arc<dyn PhysicalExpr>| {
            Ok(match part.downcast_ref::<Column>().zip(self.columns.as_ref()) {
                Some((column, columns)) => Transformed::yes(Arc::clone(&columns[column.index()])),
                None => Transformed::no(part),
            })
        };
        let inlined = Arc::clone(expr).transform_up(replace).ok()?.data;
        let mut nodes = 0..NODES_MAX;
        let is_unfit = inlined.exists(|part| Ok(part.is_volatile_node() || nodes.next().is_none())).ok()?;
        (!is_unfit).then_some(inlined)
    }
}
