//! The stream that a coordinator keeps open to each worker of a query. The worker runs the query's tasks only while it
//! is open, so a cancelled query or a lost coordinator frees everything, and a lost worker is noticed at once.
//!
//! It also extends admission control to the workers. A task cannot restart alone, and two queries that wait for each
//! other's slots would deadlock. So a worker that needs a slot and finds none says so, and the coordinator starts again
//! with [`SlotPolicy::Wait`].

use std::sync::Arc;

use futures::channel::mpsc;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use model::{DnodeId, Error, error};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Code, Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

use super::channel::lost_worker;
use super::execution::{Fallback, Setback};
use super::task::{LocalQuery, QueryId, SessionValues, TaskReport};
use super::worker::{HttpRequest, HttpResponse, Worker};
use sql_context::memory::admission::QuerySlot;
use syntax::pgvalue::tzdata;

/// The gRPC method of leases.
pub(super) const LEASE_PATH: &str = "/marigraph.Worker/Lease";

/// Passes encoded commands and events through.
type MessageCodec = ProstCodec<Vec<u8>, Vec<u8>>;

/// When a query gets the slots that let it use much memory.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum SlotPolicy {
    /// On each dnode when it needs one, and only if one is free.
    Try,
    /// On all dnodes before it starts, in the order of their ids.
    Wait,
}

/// The first message of a lease.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct LeaseRequest {
    pub(super) query: QueryId,
    pub(super) session: SessionValues,
    pub(super) policy: SlotPolicy,
    /// The version of the coordinator's time zone rules.
    pub(super) tzdata: String,
}

/// A later message of the coordinator.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Command {
    /// The client is about to get rows, so the query can no longer restart.
    BeginOutput,
    /// The client is not reading, so another query may have the slot. There is no reply.
    ReleaseSlot,
    Report,
}

/// A message of the worker.
#[derive(Serialize, Deserialize)]
pub(super) enum Event {
    /// The lease is granted, or output may begin.
    Ready,
    Stopped(Stop),
    Report(Vec<TaskReport>),
}

impl Event {
    /// Converts the event that reports a stop into its consequence.
    pub(super) fn check(self) -> Result<Self, Setback> {
        if let Self::Stopped(stop) = self { Err(stop.into()) } else { Ok(self) }
    }
}

/// The reason why the memory pool of a dnode has stopped a query.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Stop {
    NoSlot,
    /// A batch may have only this many groups.
    LargeGroups(usize),
    WideRows,
}

impl Stop {
    pub(super) fn from_query(query: &LocalQuery) -> Self {
        match query.pool.needs_slot() {
            true => Self::NoSlot,
            false => query.groups.smaller_batch().map_or(Self::WideRows, Self::LargeGroups),
        }
    }
}

impl From<Stop> for Setback {
    fn from(stop: Stop) -> Self {
        match stop {
            Stop::NoSlot => Self::NeedsSlots,
            Stop::LargeGroups(groups) => Self::NeedsSmallerBatches(groups),
            Stop::WideRows => {
                Self::Failed(Fallback::Memory, error!(OutOfMemory, "the rows are too wide for full batches"))
            }
        }
    }
}

/// The coordinator's end of a lease.
pub(super) struct Lease {
    pub(super) dnode: DnodeId,
    pub(super) commands: CommandSender,
    events: Streaming<Vec<u8>>,
}

/// Sends commands to one worker. If the lease is broken, its events tell.
#[derive(Clone)]
pub(super) struct CommandSender(mpsc::UnboundedSender<Vec<u8>>);

impl CommandSender {
    pub(super) fn send(&self, command: Command) {
        let _ = self.0.unbounded_send(encode(&command));
    }
}

impl Lease {
    /// Opens a lease on `dnode`, and waits until it is granted.
    pub(super) async fn open(worker: &Worker, dnode: DnodeId, request: &LeaseRequest) -> Result<Self, Setback> {
        let (commands, later) = mpsc::unbounded();
        let messages: BoxStream<'static, _> = futures::stream::iter([encode(request)]).chain(later).boxed();
        let mut grpc = tonic::client::Grpc::new(worker.connect(dnode, false));
        let call = async move {
            grpc.ready().await.map_err(|cause| Status::unavailable(cause.to_string()))?;
            grpc.streaming(Request::new(messages), PathAndQuery::from_static(LEASE_PATH), MessageCodec::default()).await
        };
        let events = call.boxed().await.map_err(|status| to_setback(dnode, &status))?.into_inner();
        let mut lease = Self { dnode, commands: CommandSender(commands), events };
        lease.next_event().await?;
        Ok(lease)
    }

    /// Sends a command, and returns its reply.
    pub(super) async fn ask(&mut self, command: Command) -> Result<Event, Setback> {
        self.commands.send(command);
        self.next_event().await
    }

    pub(super) async fn next_event(&mut self) -> Result<Event, Setback> {
        let event = self.events.message().await.and_then(|bytes| decode::<Event>(bytes.as_deref()));
        event.map_err(|status| to_setback(self.dnode, &status))?.check()
    }
}

fn to_setback(dnode: DnodeId, status: &Status) -> Setback {
    match status.code() {
        Code::FailedPrecondition => {
            let error = error!(ObjectNotInPrerequisiteState, "dnode {} refused: {}", dnode.0, status.message());
            Setback::Failed(Fallback::Version, error)
        }
        _ => Setback::Failed(Fallback::Unavailable, lost_worker(dnode, status.message())),
    }
}

/// Serves the lease of another dnode.
pub(super) async fn serve(worker: Arc<Worker>, request: HttpRequest) -> HttpResponse {
    let service = tower::service_fn(move |request: Request<Streaming<Vec<u8>>>| {
        grant(Arc::clone(&worker), request.into_inner()).map(|events| events.map(Response::new)).boxed()
    });
    tonic::server::Grpc::new(MessageCodec::default()).streaming(service, request).await
}

/// Registers the query of a lease, and returns the events that keep it alive.
async fn grant(
    worker: Arc<Worker>,
    mut commands: Streaming<Vec<u8>>,
) -> Result<BoxStream<'static, Result<Vec<u8>, Status>>, Status> {
    let request: LeaseRequest = decode(commands.message().await?.as_deref())?;
    if request.tzdata != tzdata::version() {
        return Err(Status::failed_precondition("it has other time zone rules"));
    }
    let slot = Arc::new(QuerySlot::default());
    if request.policy == SlotPolicy::Wait {
        tokio::select! {
            () = worker.memory.admission().acquire_slot(&slot) => {}
            _ = commands.message() => return Err(Status::cancelled("the coordinator has stopped waiting")),
        }
    }
    let query = LocalQuery::register(&worker, request.query, request.session, slot);
    let query = query.map_err(|error: Error| Status::internal(error.to_string()))?;
    let events = futures::stream::unfold((query, commands), |(query, mut commands)| async move {
        let event = next_event(&query, &mut commands).await?;
        Some((event, (query, commands)))
    });
    Ok(futures::stream::iter([Event::Ready]).chain(events).map(|event| Ok(encode(&event))).boxed())
}

/// Returns the worker's next event, or `None` when the lease has ended.
async fn next_event(query: &LocalQuery, commands: &mut Streaming<Vec<u8>>) -> Option<Event> {
    loop {
        let command = tokio::select! {
            command = commands.message() => decode(command.ok()?.as_deref()).ok()?,
            () = query.pool.wait_for_restart() => return Some(Event::Stopped(Stop::from_query(query))),
        };
        match command {
            Command::BeginOutput => return Some(begin_output(query).await),
            Command::ReleaseSlot => query.slot.release(),
            Command::Report => return Some(Event::Report(query.report_tasks())),
        }
    }
}

/// Ends the time in which a query can restart on this dnode, unless it must.
pub(super) async fn begin_output(query: &LocalQuery) -> Event {
    tokio::select! {
        () = query.groups.wait_for_checks() => {}
        () = query.pool.wait_for_restart() => {}
    }
    if query.pool.begin_output() { Event::Ready } else { Event::Stopped(Stop::from_query(query)) }
}

fn encode(message: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(message).expect("the messages of a lease are plain data")
}

fn decode<T: DeserializeOwned>(bytes: Option<&[u8]>) -> Result<T, Status> {
    let bytes = bytes.ok_or_else(|| Status::unavailable("the lease has ended"))?;
    postcard::from_bytes(bytes).map_err(|cause| Status::invalid_argument(cause.to_string()))
}
