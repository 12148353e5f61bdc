//! Accounts for the memory of window functions over whole partitions, which buffer all their input without reserving
//! memory for it.
//!
//! Memory is reserved for each batch that passes, until the consumer finishes. A query that exceeds its memory limit
//! then fails with 53200.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::execution::memory_pool::MemoryConsumer;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::windows::WindowAggExec;
use futures::StreamExt;
use model::scan::cell_bytes;

use super::pipe::wrap_in_pipe;
use crate::tree::Tree;

/// The number of copies of its input that a window operator holds: the original batches, and their concatenation.
const INPUT_COPIES: usize = 2;

/// Wraps `input` in an operator that reserves memory for each batch that passes through it.
fn with_memory_accounting(input: Arc<dyn ExecutionPlan>) -> Arc<dyn ExecutionPlan> {
    wrap_in_pipe("HeldExec", input, |rows, context| {
        let reserved = MemoryConsumer::new("a window function").register(context.memory_pool());
        let rows = rows.map(move |batch| {
            let batch = batch?;
            reserved.try_grow(INPUT_COPIES * cell_bytes(&batch))?;
            Ok(batch)
        });
        rows.boxed()
    })
}

/// The rule that adds memory accounting below window operators that buffer their input. It must run after all rules
/// that match on the shape of the plan.
#[derive(Debug)]
pub(crate) struct MemoryAccountingRule;

impl PhysicalOptimizerRule for MemoryAccountingRule {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        plan.transform_up(|node| {
            if node.downcast_ref::<WindowAggExec>().is_none() {
                return Ok(Transformed::no(node));
            }
            let children = node.children().into_iter().cloned().map(with_memory_accounting).collect();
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
