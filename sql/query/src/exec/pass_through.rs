//! An operator that passes its rows through, but declares other properties than its input has.

use std::fmt;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::execution::TaskContext;
use datafusion::physical_expr::{EquivalenceProperties, LexOrdering};
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, EmptyRecordBatchStream, ExecutionPlan, ExecutionPlanProperties, PlanProperties,
    SendableRecordBatchStream,
};

use super::boilerplate::plan_methods;

type Plan = Arc<dyn ExecutionPlan>;

/// Why a plan has a [`PassThroughExec`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Repeats the properties that another operator had on the coordinator.
    Declared,
    /// Hides all orderings, equivalences and partitioning keys.
    Unknown,
    /// Shields its input from one rule, or from all. The optimizer cannot push anything below it.
    Fence { is_permanent: bool },
    /// A window needs the rows of each partition together, but DataFusion can only ask for sorted partitions. For rows
    /// that come table by table, one operator below the window claims that order, and another takes the claim back.
    TableOrder,
    /// The upper one of those, while it hides its input from the optimizer, which would repartition it.
    HiddenInput,
}

/// Partitions that the input lacks are empty.
#[derive(Clone, Debug)]
pub(crate) struct PassThroughExec {
    pub(crate) purpose: Purpose,
    pub(crate) input: Plan,
    properties: Arc<PlanProperties>,
    /// Computes the properties again for a new input. Without it, they stay.
    derive: Option<fn(&Plan) -> PlanProperties>,
}

impl PassThroughExec {
    pub(crate) fn declare(input: Plan, properties: Arc<PlanProperties>) -> Plan {
        Arc::new(Self { purpose: Purpose::Declared, input, properties, derive: None })
    }

    pub(crate) fn claim_order(purpose: Purpose, input: Plan, order: Option<LexOrdering>) -> Plan {
        let order = EquivalenceProperties::new_with_orderings(input.schema(), order);
        let properties = Arc::new(PlanProperties::clone(input.properties()).with_eq_properties(order));
        Arc::new(Self { purpose, input, properties, derive: None })
    }

    pub(crate) fn derive(purpose: Purpose, input: Plan, derive: fn(&Plan) -> PlanProperties) -> Plan {
        Arc::new(Self { purpose, properties: Arc::new(derive(&input)), input, derive: Some(derive) })
    }

    /// Returns the input of `plan`, if that is such an operator with this purpose.
    pub(crate) fn find_input(plan: &Plan, purpose: Purpose) -> Option<Plan> {
        plan.downcast_ref::<Self>().filter(|node| node.purpose == purpose).map(|node| Arc::clone(&node.input))
    }
}

impl DisplayAs for PassThroughExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for PassThroughExec {
    plan_methods!(properties, no_expressions);

    fn name(&self) -> &str {
        match self.purpose {
            Purpose::Declared => "DeclaredExec",
            Purpose::Unknown => "UnknownExec",
            Purpose::Fence { .. } => "FenceExec",
            Purpose::TableOrder | Purpose::HiddenInput => "TableOrderExec",
        }
    }

    fn children(&self) -> Vec<&Plan> {
        if self.purpose == Purpose::HiddenInput { Vec::new() } else { vec![&self.input] }
    }

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![!matches!(self.purpose, Purpose::Fence { .. }); self.children().len()]
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Plan>) -> Result<Plan> {
        Ok(match (children.pop(), self.derive) {
            (Some(input), Some(derive)) => Self::derive(self.purpose, input, derive),
            (Some(input), None) => Arc::new(Self { input, ..Self::clone(&self) }),
            (None, _) => self,
        })
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        if partition < self.input.output_partitioning().partition_count() {
            self.input.execute(partition, context)
        } else {
            Ok(Box::pin(EmptyRecordBatchStream::new(self.schema())))
        }
    }
}
