//! Traces a column back to the scan that produces it, through filters and projections.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::{ExecutionPlan, replace_children_if_necessary};
use model::scan::Output;

use crate::exec::scan::VgroupScanExec;

/// The scan column from which an expression is read.
pub(super) struct ScanOrigin<'p> {
    pub(super) scan: &'p VgroupScanExec,
    pub(super) output: Output,
    /// Whether a filter above the scan removes some of its rows.
    pub(super) filtered: bool,
}

/// Returns the scan column that `expr`, an expression over the output of `plan`, refers to. Returns `None` if it is not
/// a plain scan column.
pub(super) fn trace_to_scan<'p>(
    plan: &'p Arc<dyn ExecutionPlan>,
    expr: &Arc<dyn PhysicalExpr>,
) -> Option<ScanOrigin<'p>> {
    let column = expr.downcast_ref::<Column>()?.index();
    if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
        return trace_to_scan(projection.input(), &projection.expr().get(column)?.expr);
    }
    if let Some(filter) = plan.downcast_ref::<FilterExec>().filter(|filter| filter.projection().is_none()) {
        return Some(ScanOrigin { filtered: true, ..trace_to_scan(filter.input(), expr)? });
    }
    let scan = plan.downcast_ref::<VgroupScanExec>()?;
    Some(ScanOrigin { scan, output: scan.output(column)?, filtered: false })
}

/// Returns a copy of `plan`, a chain of filters and projections, with `scan` as its leaf.
pub(super) fn replace_scan(plan: &Arc<dyn ExecutionPlan>, scan: VgroupScanExec) -> Result<Arc<dyn ExecutionPlan>> {
    match plan.children().first() {
        Some(input) => replace_children_if_necessary(Arc::clone(plan), vec![replace_scan(input, scan)?]),
        None => Ok(Arc::new(scan)),
    }
}
