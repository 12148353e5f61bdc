//! Connects the library to the workers of other dnodes, and to this one's.
//!
//! Workers are named by their dnode's id, so a plan cannot name an address. The library's own channel carries the
//! bytes. This one replaces a stage with a [`TaskExec`] before it is sent, and checks how each stream of rows ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arrow::array::RecordBatch;
use datafusion::common::{DataFusionError, Result, internal_datafusion_err, internal_err};
use datafusion::execution::TaskContext;
use datafusion::physical_plan::metrics::ExecutionPlanMetricsSet;
use datafusion_distributed::grpc::create_worker_client;
use datafusion_distributed::{
    ChannelResolver, CoordinatorToWorkerMsg, ExecuteTaskRequest, GetWorkerInfoRequest, GetWorkerInfoResponse,
    MaybeEncoded, ProducerHead, RouteTasksEvent, RouteTasksEventResponse, SetPlanRequest, WorkerChannel,
    WorkerToCoordinatorMsg,
};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use model::scan::cell_bytes;
use model::{DnodeId, error};
use tonic::codegen::http::HeaderMap;
use url::Url;

use super::exchange::StageExec;
use super::task::{Ending, QueryId, TaskExec};
use super::worker::Worker;
use sql_context::error::to_datafusion;

type Batches = BoxStream<'static, Result<RecordBatch>>;

/// Returns the workers of a stage's tasks.
pub(super) fn route_tasks(event: RouteTasksEvent<'_>) -> Option<Result<RouteTasksEventResponse>> {
    let name = |dnode: &DnodeId| {
        Url::parse(&format!("dnode:{}", dnode.0)).map_err(|cause| internal_datafusion_err!("{cause}"))
    };
    let urls: Result<_> = event.plan.downcast_ref::<StageExec>()?.dnodes.iter().map(name).collect();
    Some(urls.map(RouteTasksEventResponse::new))
}

/// Returns the error for a dnode that has stopped working on a query.
pub(super) fn lost_worker(dnode: DnodeId, cause: impl std::fmt::Display) -> model::Error {
    error!(SerializationFailure, "dnode {} was lost while it ran a part of the query", dnode.0)
        .with_detail(cause.to_string())
        .with_hint("Run the query again")
}

/// Returns the message of a failed request, without the debugging output around it.
fn describe_fault(fault: &DataFusionError) -> String {
    let mut causes = std::iter::successors(Some::<&dyn std::error::Error>(fault), |cause| cause.source());
    let status = causes.find_map(|cause| cause.downcast_ref::<tonic::Status>());
    status.map_or_else(|| fault.to_string(), |status| status.message().to_owned())
}

/// Opens the channels of one query on one dnode.
#[derive(Clone)]
pub(super) struct QueryChannels {
    pub(super) worker: Arc<Worker>,
    pub(super) query: QueryId,
    /// The bytes of rows that have arrived from other dnodes.
    pub(super) received: Arc<AtomicU64>,
}

#[async_trait::async_trait]
impl ChannelResolver for QueryChannels {
    async fn get_worker_client_for_url(&self, url: &Url) -> Result<Box<dyn WorkerChannel>> {
        let dnode = DnodeId(url.path().parse().map_err(|_| internal_datafusion_err!("{url} is not a dnode"))?);
        let is_remote = dnode != self.worker.peers.local_dnode();
        let remote = is_remote.then(|| create_worker_client(self.worker.connect(dnode, true)));
        Ok(Box::new(DnodeChannel { channels: self.clone(), dnode, remote }))
    }
}

/// The channel to the worker of one dnode.
struct DnodeChannel {
    channels: QueryChannels,
    dnode: DnodeId,
    /// `None` for this dnode.
    remote: Option<Box<dyn WorkerChannel>>,
}

impl DnodeChannel {
    /// Returns the rows of a task, which are complete only if the task says so. The library would end a stream without
    /// an error if one of its own tasks were cancelled.
    fn read_until_ending(&self, batches: Batches) -> Batches {
        let dnode = self.dnode;
        let received = self.remote.is_some().then(|| Arc::clone(&self.channels.received));
        let rows = futures::stream::try_unfold(batches, move |mut batches| async move {
            let error = match batches.next().await {
                Some(Ok(batch)) => return Ok(Some((batch, batches))),
                Some(Err(fault)) => match Ending::from_error(&fault) {
                    Some(Ending::Complete) => return Ok(None),
                    Some(Ending::Failed(error)) => error.into(),
                    None => lost_worker(dnode, describe_fault(&fault)),
                },
                None => lost_worker(dnode, "its rows ended early"),
            };
            Err(to_datafusion(error))
        });
        let count = move |batch: &RecordBatch| {
            if let Some(received) = &received {
                let bytes = cell_bytes(batch) as u64;
                received.fetch_add(bytes, Ordering::Relaxed);
                metrics::counter!("marigraph_distributed_received_bytes_total").increment(bytes);
            }
        };
        rows.inspect_ok(count).boxed()
    }
}

#[async_trait::async_trait]
impl WorkerChannel for DnodeChannel {
    async fn coordinator_channel(
        &mut self,
        headers: HeaderMap,
        mut request: SetPlanRequest,
        messages: BoxStream<'static, CoordinatorToWorkerMsg>,
        metrics: ExecutionPlanMetricsSet,
        context: &Arc<TaskContext>,
    ) -> Result<BoxStream<'static, Result<WorkerToCoordinatorMsg>>> {
        let (QueryChannels { worker, query, .. }, dnode) = (&self.channels, self.dnode);
        let MaybeEncoded::Decoded(plan) = &request.plan else { return internal_err!("a stage is encoded already") };
        let Some(stage) = plan.downcast_ref::<StageExec>() else { return internal_err!("a task has no stage") };
        let task = TaskExec::new(worker, *query, request.task_key.query_id.as_u128(), stage, dnode)?;
        request.plan = MaybeEncoded::Decoded(Arc::new(task));
        let lost = move |fault: DataFusionError| to_datafusion(lost_worker(dnode, describe_fault(&fault)));
        let replies = match &mut self.remote {
            Some(remote) => remote.coordinator_channel(headers, request, messages, metrics, context).await,
            None => worker.engine.coordinator_channel(headers, request, messages.map(Ok).boxed()).await,
        };
        Ok(replies.map_err(lost)?.map_err(lost).boxed())
    }

    /// Requests each partition by itself. The library would send all in one stream with one buffer, so a partition
    /// that is not read could stop the others.
    async fn execute_task(
        &mut self,
        headers: HeaderMap,
        request: ExecuteTaskRequest,
        metrics: ExecutionPlanMetricsSet,
        context: &Arc<TaskContext>,
    ) -> Result<Vec<Batches>> {
        let mut partitions = Vec::new();
        for partition in request.target_partition_start..request.target_partition_end {
            let request = ExecuteTaskRequest {
                task_key: request.task_key,
                target_partition_start: partition,
                target_partition_end: partition + 1,
                producer_head: ProducerHead::None,
            };
            let streams = match &mut self.remote {
                Some(remote) => remote.execute_task(headers.clone(), request, metrics.clone(), context).await?,
                None => self
                    .channels
                    .worker
                    .engine
                    .execute_task(request)
                    .await?
                    .0
                    .into_iter()
                    .map(StreamExt::boxed)
                    .collect(),
            };
            partitions.extend(streams.into_iter().map(|batches| self.read_until_ending(batches)));
        }
        Ok(partitions)
    }

    async fn get_worker_info(&mut self, _: GetWorkerInfoRequest) -> Result<GetWorkerInfoResponse> {
        internal_err!("versions are compared with each request")
    }
}
