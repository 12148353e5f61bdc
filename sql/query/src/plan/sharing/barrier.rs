//! The logical node of a [`BarrierExec`].

use std::fmt;
use std::sync::Arc;

use datafusion::catalog::Session;
use datafusion::common::{DFSchemaRef, Result, internal_err};
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::{
    Expr, Extension, LogicalPlan, Projection, UserDefinedLogicalNode, UserDefinedLogicalNodeCore,
};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_planner::{ExtensionPlanner, PhysicalPlanner};
use sql_context::asynchronous;

use crate::exec::barrier::BarrierExec;
use crate::exec::work_table::reads_outer_work_table;

/// A node below which the optimizer moves no condition, limit or expression.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Hash)]
pub(in crate::plan) struct Barrier {
    pub(in crate::plan) input: Arc<LogicalPlan>,
    /// The name of all copies of the input, of which only one runs.
    pub(super) shared_as: Option<String>,
    /// Whether the optimizer may remove the columns that this copy's reader does not need.
    pub(super) is_prunable: bool,
}

impl Barrier {
    pub(in crate::plan) fn find(node: &LogicalPlan) -> Option<&Self> {
        let LogicalPlan::Extension(extension) = node else { return None };
        extension.node.as_any().downcast_ref()
    }

    pub(super) const fn is_shared(&self) -> bool {
        self.shared_as.is_some()
    }

    pub(super) fn into_plan(self) -> LogicalPlan {
        LogicalPlan::Extension(Extension { node: Arc::new(self) })
    }

    /// Puts this barrier above `input`, which computes its old input for each row of the outer domain `domain`.
    pub(in crate::plan) fn wrap_decorrelated(&self, input: LogicalPlan, domain: &str) -> LogicalPlan {
        let shared_as = self.shared_as.as_ref().map(|name| format!("{name} for {domain}"));
        // Each copy has other generated names, so only the positions of their columns agree.
        Self { input: Arc::new(input), shared_as, is_prunable: false }.into_plan()
    }
}

impl UserDefinedLogicalNodeCore for Barrier {
    fn name(&self) -> &'static str {
        "Barrier"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        self.input.schema()
    }

    fn expressions(&self) -> Vec<Expr> {
        Vec::new()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("Barrier")
    }

    fn with_exprs_and_inputs(&self, _: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Result<Self> {
        let Ok([mut input]) = <[_; 1]>::try_from(inputs) else { return internal_err!("a barrier has one input") };
        // DataFusion computes the fields of rows as far down as any node passes new columns on.
        if input.schema().fields().len() > self.input.schema().fields().len() {
            let columns = self.input.schema().columns().into_iter().map(Expr::Column).collect();
            input = LogicalPlan::Projection(Projection::try_new(columns, Arc::new(input))?);
        }
        Ok(Self { input: Arc::new(input), ..self.clone() })
    }

    fn necessary_children_exprs(&self, outputs: &[usize]) -> Option<Vec<Vec<usize>>> {
        self.is_prunable.then(|| vec![outputs.to_vec()])
    }
}

/// Converts a [`Barrier`] to its operator.
pub(in crate::plan) struct BarrierPlanner;

impl BarrierPlanner {
    async fn plan_extension(
        &self,
        _: &dyn PhysicalPlanner,
        node: &dyn UserDefinedLogicalNode,
        _: &[&LogicalPlan],
        inputs: &[Arc<dyn ExecutionPlan>],
        _: &dyn Session,
        _: &PhysicalPlanningContext,
    ) -> Result<Option<Arc<dyn ExecutionPlan>>> {
        let Some(Barrier { input, shared_as, .. }) = node.as_any().downcast_ref() else { return Ok(None) };
        let rows = Arc::clone(&inputs[0]);
        Ok(Some(Arc::new(BarrierExec::new(rows, shared_as.clone(), is_sorted(input), reads_outer_work_table(input)))))
    }
}

impl ExtensionPlanner for BarrierPlanner {
    asynchronous!(plan_extension);
}

fn is_sorted(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_) | LogicalPlan::Filter(_) => {
            plan.inputs().into_iter().all(is_sorted)
        }
        other => matches!(other, LogicalPlan::Sort(_)),
    }
}
