//! Keeps nested loop joins from spilling where DataFusion cannot do so correctly. They fail with 53200 instead.
//!
//! A join that runs out of memory executes its left input a second time, which makes a repartitioning panic. Its
//! threads also stop sharing which left rows have found a match.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use datafusion::common::tree_node::Transformed;
use datafusion::common::{JoinType, Result, resources_err};
use datafusion::execution::TaskContext;
use datafusion::physical_plan::joins::NestedLoopJoinExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, SendableRecordBatchStream,
    replace_children_if_necessary,
};

use crate::exec::boilerplate::plan_methods;
use crate::exec::encoding::{Decoder, Encoder, Portable};
use crate::tree::Tree;

/// The rule that puts a [`SingleUseExec`] on the left input of such joins.
pub(crate) fn guard_left_input(node: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    let Some(join) = node.downcast_ref::<NestedLoopJoinExec>() else { return Ok(Transformed::no(node)) };
    let shares_matches = join.right().properties().partitioning.partition_count() > 1
        && matches!(join.join_type(), JoinType::Left | JoinType::LeftSemi | JoinType::LeftAnti | JoinType::LeftMark);
    if !shares_matches && !join.left().exists(|input| Ok(input.downcast_ref::<RepartitionExec>().is_some()))? {
        return Ok(Transformed::no(node));
    }
    let inputs = vec![SingleUseExec::wrap(Arc::clone(join.left())), Arc::clone(join.right())];
    replace_children_if_necessary(node, inputs).map(Transformed::yes)
}

/// Passes on the only partition of its input, and reports a lack of memory if it is executed again.
#[derive(Debug)]
pub(crate) struct SingleUseExec {
    input: Arc<dyn ExecutionPlan>,
    properties: Arc<PlanProperties>,
    is_used: AtomicBool,
}

impl SingleUseExec {
    pub(crate) fn wrap(input: Arc<dyn ExecutionPlan>) -> Arc<dyn ExecutionPlan> {
        Arc::new(Self { properties: Arc::clone(input.properties()), input, is_used: AtomicBool::new(false) })
    }
}

impl Portable for SingleUseExec {
    fn encode(&self, to: &mut Encoder<'_>) -> Result<()> {
        to.put_plan(&self.input)
    }

    fn decode(from: &mut Decoder<'_>) -> Result<Arc<dyn ExecutionPlan>> {
        from.take_plan().map(Self::wrap)
    }
}

impl DisplayAs for SingleUseExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for SingleUseExec {
    plan_methods!(name = "SingleUseExec", properties, one_input, no_expressions);

    fn with_new_children(self: Arc<Self>, mut children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Self::wrap(children.swap_remove(0)))
    }

    fn reset_state(self: Arc<Self>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Self::wrap(Arc::clone(&self.input)))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        if self.is_used.swap(true, Ordering::Relaxed) {
            return resources_err!("one side of a join without an equality does not fit in memory");
        }
        self.input.execute(partition, context)
    }
}
