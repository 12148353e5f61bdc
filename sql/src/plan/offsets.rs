//! Keeps sorts from being pushed below an OFFSET.
//!
//! DataFusion moves a sort below a limit together with a number of rows to fetch, and forgets the rows that the limit skips. So while it
//! places the sorts, each OFFSET below an operator that needs an order stands behind a [`FenceExec`], which admits no order.

use std::fmt;
use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion};
use datafusion::common::{Result, internal_err};
use datafusion::execution::TaskContext;
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::limit::GlobalLimitExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, SendableRecordBatchStream,
};

type Rule = Arc<dyn PhysicalOptimizerRule + Send + Sync>;

/// Returns the rule, with fences around it if it is the one that places sorts.
pub(super) fn fenced(rule: Rule) -> Rule {
    if rule.name() == "EnsureRequirements" { Arc::new(Fenced(rule)) } else { rule }
}

#[derive(Debug)]
struct Fenced(Rule);

impl PhysicalOptimizerRule for Fenced {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, config: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        if !plan.exists(|node| Ok(skips_rows(node)))? {
            return self.0.optimize(plan, config);
        }
        let remove_fence = |node: Arc<dyn ExecutionPlan>| match node.downcast_ref::<FenceExec>() {
            Some(fence) => Ok(Transformed::yes(Arc::clone(&fence.input))),
            None => Ok(Transformed::no(node)),
        };
        self.0.optimize(add_fences(plan, false)?, config)?.transform_up(remove_fence).data()
    }

    fn name(&self) -> &str {
        self.0.name()
    }

    fn schema_check(&self) -> bool {
        self.0.schema_check()
    }
}

fn skips_rows(node: &Arc<dyn ExecutionPlan>) -> bool {
    node.downcast_ref::<GlobalLimitExec>().is_some_and(|limit| limit.skip() > 0)
}

/// `is_sorted_above` says whether an operator above `node` sorts its input or needs it sorted.
fn add_fences(node: Arc<dyn ExecutionPlan>, is_sorted_above: bool) -> Result<Arc<dyn ExecutionPlan>> {
    let sorts = node.downcast_ref::<SortExec>().is_some() || node.required_input_ordering().iter().any(Option::is_some);
    let children = node.children().into_iter().map(|child| add_fences(Arc::clone(child), is_sorted_above || sorts));
    let children = children.collect::<Result<_>>()?;
    let node = replace_children_if_necessary(node, children)?;
    Ok(if is_sorted_above && skips_rows(&node) { FenceExec::over(node) } else { node })
}

/// An operator that neither has nor keeps an order. It is never run.
#[derive(Debug)]
struct FenceExec {
    input: Arc<dyn ExecutionPlan>,
    properties: Arc<PlanProperties>,
}

impl FenceExec {
    fn over(input: Arc<dyn ExecutionPlan>) -> Arc<dyn ExecutionPlan> {
        let properties = PlanProperties::clone(input.properties());
        let properties = Arc::new(properties.with_eq_properties(EquivalenceProperties::new(input.schema())));
        Arc::new(Self { input, properties })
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
        children.pop().map_or_else(|| internal_err!("a fence without an input"), |input| Ok(Self::over(input)))
    }

    fn execute(&self, _: usize, _: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        internal_err!("a fence was left in the plan")
    }
}
