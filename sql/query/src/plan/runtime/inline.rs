//! Runs light plans on the connection's task. Passing them to a query thread would take longer than they do.
//!
//! Such a plan has a bounded number of rows and cheap expressions, so it needs neither a memory quota nor cancellation
//! while it computes. Its scan still moves to a blocking thread if it has much to read.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use datafusion::execution::TaskContext;
use datafusion::logical_expr::{Expr, LogicalPlan, Operator};
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties};
use futures::StreamExt;
use model::scan::{RowStream, ScanRequest};
use model::{Error, Result};

use crate::exec::aggregate::VgroupAggregateExec;
use crate::exec::scan::VgroupScanExec;
use crate::plan::scans::all_nodes;
use crate::tree::Tree;
use sql_context::error::from_datafusion;

/// The most rows that the scan of a light plan returns.
const ROWS_MAX: usize = 16;

/// Returns whether a plan that reads only a few tables is light.
pub(in crate::plan) fn is_light(logical: &LogicalPlan, physical: &Arc<dyn ExecutionPlan>) -> bool {
    let is_heavy = |node: &Arc<dyn ExecutionPlan>| {
        Ok(node.output_partitioning().partition_count() > 1
            || match node.children().len() {
                0 => !has_few_rows(node),
                inputs => inputs > 1,
            })
    };
    has_cheap_expressions(logical) && !physical.exists(is_heavy).unwrap_or(true)
}

fn has_few_rows(leaf: &Arc<dyn ExecutionPlan>) -> bool {
    match leaf.downcast_ref().map(VgroupScanExec::requests) {
        Some([(_, ScanRequest::Rows(rows))]) => rows.limit.is_some_and(|limit| limit <= ROWS_MAX),
        _ => leaf.downcast_ref().is_some_and(VgroupAggregateExec::reads_only_end_rows),
    }
}

/// Returns whether a plan calls no scalar function and matches no pattern, either of which can take any time.
fn has_cheap_expressions(plan: &LogicalPlan) -> bool {
    use Operator::{And, Eq, Gt, GtEq, Lt, LtEq, NotEq, Or};
    let is_cheap = |expr: &Expr| match expr {
        Expr::BinaryExpr(binary) => {
            matches!(binary.op, And | Or | Eq | NotEq | Lt | LtEq | Gt | GtEq) || binary.op.is_numerical_operators()
        }
        Expr::Alias(_) | Expr::Column(_) | Expr::Literal(..) | Expr::Placeholder(_) | Expr::Cast(_) => true,
        Expr::Not(_) | Expr::IsNull(_) | Expr::IsNotNull(_) | Expr::InList(_) | Expr::AggregateFunction(_) => true,
        _ => false,
    };
    all_nodes(plan, |node| {
        node.expressions().iter().all(|expr| !expr.exists(|part| Ok(!is_cheap(part))).unwrap_or(true))
    })
}

/// Returns the rows of a light plan, which are computed as the caller polls them.
pub(in crate::plan) fn run(plan: &Arc<dyn ExecutionPlan>, tasks: Arc<TaskContext>) -> Result<RowStream> {
    let rows = AssertUnwindSafe(plan.execute(0, tasks).map_err(from_datafusion)?).catch_unwind();
    let rows = rows.map(|batch| batch.map_err(|_| Error::internal("the query panicked"))?.map_err(from_datafusion));
    Ok(rows.fuse().boxed())
}
