//! Runs the tasks of one query on one dnode.
//!
//! The library keeps a task's plan in a cache, and drops it some time after the query. It therefore gets only a
//! [`TaskExec`], which holds bytes. The real operators belong to the [`LocalQuery`], and are freed with it.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use arrow::array::RecordBatch;
use arrow::datatypes::{Schema, SchemaRef};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::physical_expr::EquivalenceProperties;
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PlanProperties, SendableRecordBatchStream,
};
use datafusion::prelude::SessionConfig;
use datafusion_distributed::{DistributedExt, DistributedTaskContext};
use datafusion_proto::physical_plan::{PhysicalExtensionCodec, PhysicalProtoConverterExtension};
use datafusion_proto::protobuf;
use futures::StreamExt;
use model::error::remote_error::RemoteError;
use model::scan::cell_bytes;
use model::{DnodeId, error};
use parking_lot::Mutex;
use prost::Message;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::Plan;
use super::channel::{QueryChannels, lost_worker, route_tasks};
use super::exchange::StageExec;
use super::groups::GroupCheck;
use super::worker::Worker;
use crate::exec::boilerplate::plan_methods;
use crate::exec::encoding::coding_error;
use crate::plan::runtime::batch_size::collects_groups;
use crate::plan::runtime::query_state::task_context;
use crate::tree::Tree;
use sql_context::catalogs::CatalogContext;
use sql_context::error::{from_datafusion, to_datafusion};
use sql_context::memory::SpillGuard;
use sql_context::memory::admission::{QueryPool, QuerySlot};
use sql_context::memory::query_context::ScopedStream;
use sql_functions::portable::FUNCTION_SETTINGS;

/// The bytes that a receiver buffers for one partition of one task, besides the window of its connection.
const RECEIVE_BUFFER_BYTES: usize = 256 << 10;
/// Marks the text of an error as an [`Ending`].
const ENDING_PREFIX: &str = "task ended: ";

/// Identifies one attempt to run a query, on all its dnodes.
pub(super) type QueryId = u128;

/// What the functions of a query may read of its session.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct SessionValues {
    database: String,
    user: String,
    now_us: i64,
    statement_us: Option<i64>,
    time_zone: Option<String>,
    batch_rows: usize,
    /// The values of [`FUNCTION_SETTINGS`].
    settings: Vec<String>,
}

impl SessionValues {
    pub(super) fn collect(session: &CatalogContext, config: &SessionConfig) -> Self {
        Self {
            database: session.database.clone(),
            user: session.user.clone(),
            now_us: session.now_us,
            statement_us: session.statement_us,
            time_zone: config.options().execution.time_zone.clone(),
            batch_rows: config.batch_size(),
            settings: FUNCTION_SETTINGS.iter().map(|name| session.setting(name).unwrap_or_default()).collect(),
        }
    }

    fn into_config(self, worker: &Worker) -> model::Result<SessionConfig> {
        let mut session =
            CatalogContext::new(worker.plane.catalog(), Arc::clone(&worker.plane), self.database, self.user);
        session.now_us = self.now_us;
        session.statement_us = self.statement_us;
        let mut values = FUNCTION_SETTINGS.iter().zip(&self.settings);
        session.settings.update(|settings| values.try_for_each(|(name, value)| settings.set(name, value, false)))?;
        let mut config = worker.states.registry().config().clone().with_batch_size(self.batch_rows);
        config.options_mut().execution.time_zone = self.time_zone;
        config.options_mut().extensions.insert(Arc::new(session).extension());
        Ok(config)
    }
}

/// The last item of a task's rows. It travels as an error, which the library would otherwise turn into plain text.
#[derive(Serialize, Deserialize)]
pub(super) enum Ending {
    Complete,
    Failed(RemoteError),
}

impl Ending {
    fn into_error(self) -> DataFusionError {
        DataFusionError::Execution(format!("{ENDING_PREFIX}{}", serde_json::to_string(&self).unwrap_or_default()))
    }

    pub(super) fn from_error(error: &DataFusionError) -> Option<Self> {
        let DataFusionError::Execution(text) = error.find_root() else { return None };
        serde_json::from_str(text.strip_prefix(ENDING_PREFIX)?).ok()
    }
}

/// What one task has done, for EXPLAIN ANALYZE.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(in crate::plan) struct TaskReport {
    pub(in crate::plan) stage: usize,
    /// The rows and bytes that it has sent, also to its own dnode.
    pub(in crate::plan) rows: u64,
    pub(in crate::plan) bytes: u64,
    pub(in crate::plan) spills: u64,
    pub(in crate::plan) spilled_bytes: u64,
}

/// One query on one dnode. All its tasks share one memory pool. Dropping it stops them.
pub(super) struct LocalQuery {
    pub(super) pool: Arc<QueryPool>,
    pub(super) slot: Arc<QuerySlot>,
    pub(super) groups: Arc<GroupCheck>,
    channels: QueryChannels,
    config: SessionConfig,
    /// The tasks, by their execution and stage.
    tasks: Mutex<HashMap<(u128, usize), Arc<Task>>>,
    /// Computes the partitions of the tasks, on the query threads.
    partitions: Mutex<JoinSet<()>>,
}

impl LocalQuery {
    /// Makes a query known to `worker`.
    pub(super) fn register(
        worker: &Arc<Worker>,
        id: QueryId,
        session: SessionValues,
        slot: Arc<QuerySlot>,
    ) -> model::Result<Arc<Self>> {
        let admission = worker.memory.admission();
        let pool = Arc::new(QueryPool::new(admission, &slot));
        let query = Arc::new(Self {
            groups: Arc::new(GroupCheck::new(Arc::clone(&pool), session.batch_rows, admission.quota())),
            pool,
            slot,
            channels: QueryChannels { worker: Arc::clone(worker), query: id, received: Arc::default() },
            config: session.into_config(worker)?,
            tasks: Mutex::default(),
            partitions: Mutex::default(),
        });
        worker.queries.lock().insert(id, Arc::downgrade(&query));
        metrics::gauge!("marigraph_distributed_running").increment(1);
        Ok(query)
    }

    /// Returns a context with `config`, in which operators use the query's memory and reach its other dnodes.
    pub(super) fn create_context(&self, mut config: SessionConfig) -> Result<Arc<TaskContext>> {
        let worker = &self.channels.worker;
        config.set_distributed_channel_resolver(self.channels.clone());
        config.set_distributed_user_codec(TaskCodec(Arc::downgrade(worker)));
        config.set_distributed_route_tasks_handler(route_tasks);
        config.set_distributed_compression(None)?;
        config.set_distributed_worker_connection_buffer_budget_bytes(RECEIVE_BUFFER_BYTES)?;
        let runtime =
            RuntimeEnv { memory_pool: Arc::clone(&self.pool) as _, ..worker.memory.runtime().as_ref().clone() };
        Ok(task_context(String::new(), config, Arc::new(runtime)))
    }

    /// Returns the bytes of rows that the query has received on this dnode from the stages of others.
    pub(super) fn received_bytes(&self) -> u64 {
        self.channels.received.load(Ordering::Relaxed)
    }

    pub(super) fn report_tasks(&self) -> Vec<TaskReport> {
        self.tasks.lock().values().map(|task| task.report()).collect()
    }

    /// Starts to compute one partition of a task, and to send it to `output`.
    fn spawn_partition(
        &self,
        definition: &Arc<TaskDefinition>,
        partition: usize,
        position: Arc<DistributedTaskContext>,
        output: mpsc::Sender<Result<RecordBatch, Ending>>,
    ) -> Result<()> {
        // The partitions of one stage share a task, which the first of them creates.
        let context = self.create_context(self.config.clone().with_extension(position))?;
        let create = || {
            let groups = Arc::clone(&self.groups);
            let definition = Arc::clone(definition);
            let rows = AtomicU64::new(0);
            let bytes = AtomicU64::new(0);
            Arc::new(Task { definition, context, groups, plan: OnceLock::new(), rows, bytes })
        };
        let task = Arc::clone(self.tasks.lock().entry((definition.execution, definition.stage)).or_insert_with(create));

        let worker = Arc::clone(&self.channels.worker);
        let pool = Arc::clone(&self.pool);
        let delay = self.groups.delay_output();
        let compute = async move {
            let ending = tokio::select! {
                sent = task.send_partition(&worker, &pool, partition, delay, &output) => sent,
                () = output.closed() => return,
            };
            let _ =
                output.send(Err(ending.map_or_else(|error| Ending::Failed(error.into()), |()| Ending::Complete))).await;
        };
        self.partitions.lock().spawn_on(compute, &self.channels.worker.threads);
        Ok(())
    }
}

impl Drop for LocalQuery {
    fn drop(&mut self) {
        self.slot.mark_ended();
        self.channels.worker.queries.lock().remove(&self.channels.query);
        metrics::gauge!("marigraph_distributed_running").decrement(1);
    }
}

/// A stage as one dnode runs it.
struct Task {
    definition: Arc<TaskDefinition>,
    context: Arc<TaskContext>,
    groups: Arc<GroupCheck>,
    /// The operators, which the first partition decodes.
    plan: OnceLock<model::Result<(Plan, SpillGuard)>>,
    rows: AtomicU64,
    bytes: AtomicU64,
}

impl Task {
    async fn send_partition(
        &self,
        worker: &Worker,
        pool: &Arc<QueryPool>,
        partition: usize,
        delay: watch::Receiver<()>,
        output: &mpsc::Sender<Result<RecordBatch, Ending>>,
    ) -> model::Result<()> {
        fail::fail_point!("query.task");
        let decode = || {
            let plan = worker.create_codec().decode(&self.definition.plan, &self.context).map_err(from_datafusion)?;
            Ok((Arc::clone(&plan), worker.memory.track_spills(&plan)))
        };
        let (plan, _) = self.plan.get_or_init(decode).as_ref().map_err(Clone::clone)?;
        let mut delay = collects_groups(plan).then_some(delay);
        let rows = ScopedStream::start(pool, || plan.execute(partition, Arc::clone(&self.context)));
        let mut rows = rows.map_err(from_datafusion)?;
        while let Some(batch) = rows.next().await {
            if let Some(_delay) = delay.take() {
                self.groups.check_plan(plan, batch.as_ref().map(drop));
            }
            let batch = batch.map_err(from_datafusion)?;
            self.rows.fetch_add(batch.num_rows() as u64, Ordering::Relaxed);
            self.bytes.fetch_add(cell_bytes(&batch) as u64, Ordering::Relaxed);
            output.send(Ok(batch)).await.map_err(|_| error!(QueryCanceled, "the rows of a task are not needed"))?;
        }
        Ok(())
    }

    fn report(&self) -> TaskReport {
        let rows = self.rows.load(Ordering::Relaxed);
        let bytes = self.bytes.load(Ordering::Relaxed);
        let mut report = TaskReport { stage: self.definition.stage, rows, bytes, ..TaskReport::default() };
        if let Some(Ok((plan, _))) = self.plan.get() {
            let _ = plan.apply(|node| {
                let metrics = node.metrics().unwrap_or_default();
                report.spills += metrics.spill_count().unwrap_or(0) as u64;
                report.spilled_bytes += metrics.spilled_bytes().unwrap_or(0) as u64;
                Ok(TreeNodeRecursion::Continue)
            });
        }
        report
    }
}

/// All that a worker needs to run a task of a query that it knows.
#[derive(Serialize, Deserialize)]
struct TaskDefinition {
    query: QueryId,
    /// Tells apart the executions of a stage, which a join can repeat.
    execution: u128,
    stage: usize,
    dnode: DnodeId,
    partitions: usize,
    plan: Vec<u8>,
}

/// Stands for a task in the library.
pub(super) struct TaskExec {
    worker: Weak<Worker>,
    definition: Arc<TaskDefinition>,
    properties: Arc<PlanProperties>,
}

impl TaskExec {
    /// Encodes the task of `stage` on `dnode`.
    pub(super) fn new(
        worker: &Arc<Worker>,
        query: QueryId,
        execution: u128,
        stage: &StageExec,
        dnode: DnodeId,
    ) -> Result<Self> {
        let plan = worker.create_codec().encode(&stage.input, stage.list_vgroups(dnode))?;
        let partitions = stage.properties().partitioning.partition_count();
        let definition = TaskDefinition { query, execution, stage: stage.number, dnode, partitions, plan };
        Ok(Self::from_definition(Arc::downgrade(worker), definition, stage.schema()))
    }

    fn from_definition(worker: Weak<Worker>, definition: TaskDefinition, schema: SchemaRef) -> Self {
        let known = EquivalenceProperties::new(schema);
        let partitions = Partitioning::UnknownPartitioning(definition.partitions);
        let properties =
            Arc::new(PlanProperties::new(known, partitions, EmissionType::Incremental, Boundedness::Bounded));
        Self { worker, definition: Arc::new(definition), properties }
    }
}

impl fmt::Debug for TaskExec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TaskExec: stage={}", self.definition.stage)
    }
}

impl DisplayAs for TaskExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl ExecutionPlan for TaskExec {
    plan_methods!(name = "TaskExec", properties, leaf, no_expressions);

    /// Returns the rows of a partition, followed by an [`Ending`]. The work starts when the first is wanted.
    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let worker = self.worker.clone();
        let definition = Arc::clone(&self.definition);
        let rows = async move {
            let (output, mut input) = mpsc::channel(1);
            let query = worker.upgrade().and_then(|worker| worker.queries.lock().get(&definition.query).cloned());
            let started = match query.as_ref().and_then(Weak::upgrade) {
                Some(query) => {
                    query.spawn_partition(&definition, partition, DistributedTaskContext::from_ctx(&context), output)
                }
                None => Err(to_datafusion(lost_worker(definition.dnode, "the query has ended there"))),
            };
            let failure = started.err().map(|fault| Err(Ending::Failed(from_datafusion(fault).into())));
            futures::stream::iter(failure).chain(futures::stream::poll_fn(move |task| input.poll_recv(task)))
        };
        let rows = futures::stream::once(rows).flatten().map(|item| item.map_err(Ending::into_error));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows)))
    }
}

/// Lets the library send a [`TaskExec`].
#[derive(Debug)]
pub(super) struct TaskCodec(pub(super) Weak<Worker>);

impl PhysicalExtensionCodec for TaskCodec {
    fn try_encode(&self, plan: Plan, bytes: &mut Vec<u8>, _: &dyn PhysicalProtoConverterExtension) -> Result<()> {
        let task = plan.downcast_ref::<TaskExec>().ok_or_else(|| coding_error("it is not a task"))?;
        let schema = protobuf::Schema::try_from(task.schema().as_ref())?.encode_to_vec();
        postcard::to_extend(&(task.definition.as_ref(), schema), bytes).map_err(coding_error)
    }

    fn try_decode(
        &self,
        bytes: &[u8],
        _: &[Plan],
        _: &TaskContext,
        _: &dyn PhysicalProtoConverterExtension,
    ) -> Result<Plan> {
        let (definition, schema): (_, &[u8]) = postcard::from_bytes(bytes).map_err(coding_error)?;
        let schema = Schema::try_from(&protobuf::Schema::decode(schema).map_err(coding_error)?)?;
        Ok(Arc::new(TaskExec::from_definition(self.0.clone(), definition, Arc::new(schema))))
    }
}
