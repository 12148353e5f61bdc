//! An operator that shields a part of a plan from one of DataFusion's rules, and is removed after that rule.

use std::fmt;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion};
use datafusion::common::{Result, internal_err};
use datafusion::execution::TaskContext;
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr};
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, SendableRecordBatchStream,
};

pub(super) fn remove_fences(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let remove = |node: Arc<dyn ExecutionPlan>| match node.downcast_ref::<FenceExec>() {
        Some(fence) => Ok(Transformed::yes(Arc::clone(&fence.input))),
        None => Ok(Transformed::no(node)),
    };
    plan.transform_up(remove).data()
}

/// Nothing can be pushed below it. It is never run.
#[derive(Debug)]
pub(super) struct FenceExec {
    shows_order: bool,
    input: Arc<dyn ExecutionPlan>,
    properties: Arc<PlanProperties>,
}

impl FenceExec {
    /// Without `shows_order`, the operators above it do not know how its input is sorted.
    pub(super) fn over(input: Arc<dyn ExecutionPlan>, shows_order: bool) -> Arc<dyn ExecutionPlan> {
        let mut properties = PlanProperties::clone(input.properties());
        if !shows_order {
            properties = properties.with_eq_properties(EquivalenceProperties::new(input.schema()));
        }
        Arc::new(Self { shows_order, input, properties: Arc::new(properties) })
    }
}

impl DisplayAs for FenceExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for FenceExec {
    fn name(&self) -> &'static str {
        "FenceExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        vec![&self.input]
    }

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false]
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        children
            .pop()
            .map_or_else(|| internal_err!("a fence without an input"), |input| Ok(Self::over(input, self.shows_order)))
    }

    fn execute(&self, _: usize, _: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        internal_err!("a fence was left in the plan")
    }
}
