//! The operators that delimit stages.
//!
//! A [`StageExec`] is the top of a stage, below one of the library's network operators, which receives its rows. A
//! [`CoordinatorExec`] starts all stages below it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Result, internal_err};
use datafusion::execution::TaskContext;
use datafusion::physical_expr::PhysicalExprRef;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PlanProperties, SendableRecordBatchStream,
    replace_children_if_necessary,
};
use datafusion_distributed::{
    BroadcastExec, DistributedExec, NetworkBoundaryExt, NetworkBroadcastExec, NetworkCoalesceExec, NetworkShuffleExec,
    Stage,
};
use futures::TryStreamExt;
use model::{DnodeId, VgroupId};
use uuid::Uuid;

use super::Plan;
use crate::exec::boilerplate::plan_methods;
use crate::exec::pass_through::PassThroughExec;
use crate::tree::Tree;

/// The dnode that reads each vgroup of a query.
pub(super) type Leaders = Arc<BTreeMap<VgroupId, DnodeId>>;

/// Marks its input as a stage, which runs as one task on each of its dnodes.
#[derive(Clone, Debug)]
pub(in crate::plan) struct StageExec {
    /// The number of the stage within its query, from 1.
    pub(in crate::plan) number: usize,
    pub(super) input: Plan,
    pub(super) dnodes: Arc<[DnodeId]>,
    leaders: Leaders,
}

impl StageExec {
    pub(super) fn new(input: Plan, dnodes: Arc<[DnodeId]>, leaders: Leaders) -> Self {
        Self { number: 0, input, dnodes, leaders }
    }

    /// Numbers the stages of a plan from the bottom up, and returns how many there are.
    pub(super) fn assign_numbers(plan: Plan) -> Result<(Plan, usize)> {
        let mut count = 0;
        let plan = plan.transform_up(|node| {
            let Some(stage) = node.downcast_ref::<Self>() else { return Ok(Transformed::no(node)) };
            count += 1;
            Ok(Transformed::yes(Arc::new(Self { number: count, ..stage.clone() }) as _))
        });
        Ok((plan.data()?, count))
    }

    /// Returns the vgroups that the task on `dnode` reads. Each belongs to exactly one dnode.
    pub(super) fn list_vgroups(&self, dnode: DnodeId) -> BTreeSet<VgroupId> {
        self.leaders.iter().filter(|(_, leader)| **leader == dnode).map(|(vgroup, _)| *vgroup).collect()
    }

    /// Returns the operator that receives the stage's rows in one task. It has the partitions of all the stage's tasks.
    pub(super) fn gather(self) -> Result<Plan> {
        let tasks = self.dnodes.len();
        Ok(Arc::new(NetworkCoalesceExec::try_new(Arc::new(self), tasks, 1)?))
    }

    /// Returns the operator that receives all of the stage's rows in each of `consumers` tasks.
    pub(super) fn broadcast(self, consumers: usize) -> Result<Plan> {
        let repeat = |copies| Arc::new(BroadcastExec::new(Arc::clone(&self.input), copies));
        let receiver = NetworkBroadcastExec::try_new(repeat(1), self.dnodes.len())?;
        self.connect(repeat(consumers), Arc::new(receiver))
    }

    /// Returns the operator that receives the stage's rows by the hash of `keys`, in `consumers` tasks that have
    /// `partitions` partitions each.
    pub(super) fn shuffle(self, keys: &[PhysicalExprRef], partitions: usize, consumers: usize) -> Result<Plan> {
        let split =
            |rows, count| RepartitionExec::try_new(rows, Partitioning::Hash(keys.to_vec(), count)).map(Arc::new);
        // The receiver takes its properties from a repartition, but interleaves the rows of several tasks.
        let mut known = self.input.properties().equivalence_properties().clone();
        known.clear_orderings();
        known.clear_per_partition_constants();
        let properties = Arc::new(PlanProperties::clone(self.input.properties()).with_eq_properties(known));
        let unordered = PassThroughExec::declare(Arc::clone(&self.input), properties);
        let receiver = NetworkShuffleExec::try_new(split(unordered, partitions)?, self.dnodes.len())?;
        self.connect(split(Arc::clone(&self.input), partitions * consumers)?, Arc::new(receiver))
    }

    /// Puts `sender` at the top of the stage, and the stage below `receiver`. The library would add a sender of its own
    /// on the worker, but that one would outlive the query in its cache.
    fn connect(&self, sender: Plan, receiver: Plan) -> Result<Plan> {
        replace_children_if_necessary(receiver, vec![Arc::new(Self { input: sender, ..self.clone() })])
    }
}

impl DisplayAs for StageExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let dnodes: Vec<_> = self.dnodes.iter().map(|dnode| dnode.0.to_string()).collect();
        write!(f, "Stage {}: dnodes=[{}]", self.number, dnodes.join(", "))
    }
}

impl ExecutionPlan for StageExec {
    plan_methods!(name = "Stage", one_input, no_expressions);

    fn properties(&self) -> &Arc<PlanProperties> {
        self.input.properties()
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Plan>) -> Result<Plan> {
        Ok(Arc::new(Self { input: children.swap_remove(0), ..Self::clone(&self) }))
    }

    fn execute(&self, _: usize, _: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        internal_err!("a stage runs only in tasks")
    }
}

/// Sends the stages in its input to their dnodes, and returns the input's only partition.
#[derive(Debug)]
pub(in crate::plan) struct CoordinatorExec {
    input: Plan,
    properties: Arc<PlanProperties>,
}

impl CoordinatorExec {
    /// Creates the operator. `properties` are those of the operator that it replaces.
    pub(super) fn new(input: Plan, properties: Arc<PlanProperties>) -> Self {
        Self { input, properties }
    }
}

impl DisplayAs for CoordinatorExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for CoordinatorExec {
    plan_methods!(name = "CoordinatorExec", properties, one_input, no_expressions);

    fn with_new_children(self: Arc<Self>, mut children: Vec<Plan>) -> Result<Plan> {
        Ok(Arc::new(Self::new(children.swap_remove(0), Arc::clone(&self.properties))))
    }

    /// Starts the stages only when a row is wanted. Scalar subqueries and the filters of joins have their values by
    /// then.
    fn execute(&self, _: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let input = Arc::clone(&self.input);
        let rows = async move { DistributedExec::new(identify_stages(input)?).execute(0, context) };
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), futures::stream::once(rows).try_flatten())))
    }
}

/// Gives the stages of one execution the ids by which workers find their tasks.
fn identify_stages(plan: Plan) -> Result<Plan> {
    let execution = Uuid::new_v4();
    plan.transform_up(|node| {
        let Some(receiver) = node.as_network_boundary() else { return Ok(Transformed::no(node)) };
        let Stage::Local(mut stage) = receiver.input_stage().clone() else { return internal_err!("a stage was sent") };
        stage.query_id = execution;
        stage.num = stage.plan.downcast_ref::<StageExec>().map_or(0, |exec| exec.number);
        Ok(Transformed::yes(receiver.with_input_stage(Stage::Local(stage))? as Plan))
    })
    .data()
}
