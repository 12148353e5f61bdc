//! Counts rows for an operator that holds all of its input and reserves nothing for it: window functions over whole
//! partitions.
//!
//! What passes is reserved until the reader is done, so that a query that cannot have the memory fails with 53200.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::execution::memory_pool::MemoryConsumer;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::windows::WindowAggExec;
use futures::StreamExt;
use model::scan::cell_bytes;

use super::pipe::piped;

/// What the reader makes of each byte: it puts all batches together in one before it begins.
const COPIES: usize = 2;

/// The operator.
fn held(input: Arc<dyn ExecutionPlan>) -> Arc<dyn ExecutionPlan> {
    piped("HeldExec", input, |rows, context| {
        let reserved = MemoryConsumer::new("a window function").register(context.memory_pool());
        let rows = rows.map(move |batch| {
            let batch = batch?;
            reserved.try_grow(COPIES * cell_bytes(&batch))?;
            Ok(batch)
        });
        rows.boxed()
    })
}

/// Puts the operator below window functions that hold their input. Behind all rules that look for what stands where.
#[derive(Debug)]
pub(crate) struct Holders;

impl PhysicalOptimizerRule for Holders {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        plan.transform_up(|node| {
            if node.downcast_ref::<WindowAggExec>().is_none() {
                return Ok(Transformed::no(node));
            }
            let children = node.children().into_iter().cloned().map(held).collect();
            replace_children_if_necessary(node, children).map(Transformed::yes)
        })
        .data()
    }

    fn name(&self) -> &'static str {
        "holders"
    }

    fn schema_check(&self) -> bool {
        true
    }
}
