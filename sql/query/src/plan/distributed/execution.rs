//! One attempt of a coordinator to run a plan with stages.
//!
//! Until the first batch is known, any dnode can still make the query start again. After that, a failure is the
//! query's error.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use arrow::array::RecordBatch;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::execution::TaskContext;
use datafusion::physical_plan::execute_stream;
use futures::future::{select_all, try_join, try_join_all};
use futures::{FutureExt, StreamExt, TryStreamExt};
use model::scan::RowStream;
use model::{DnodeId, Error, Result, SqlState};
use tokio::task::JoinSet;

use super::Plan;
use super::exchange::StageExec;
use super::lease::{self, Command, Event, Lease, LeaseRequest, SlotPolicy, Stop};
use super::task::{LocalQuery, SessionValues, TaskReport};
use super::worker::Worker;
use crate::exec::shared_rows::SharedReads;
use crate::plan::rules::coalesce::coalesce_rows;
use crate::plan::runtime::result_stream::spawn_stream;
use crate::tree::Tree;
use sql_context::error::from_datafusion;
use sql_context::memory::SpillGuard;
use sql_context::memory::admission::QuerySlot;
use sql_context::memory::query_context::ScopedStream;
use syntax::pgvalue::tzdata;

/// The reason why an attempt has ended before its first batch.
pub(super) enum Setback {
    /// A dnode needed a slot for large queries, and had none.
    NeedsSlots,
    /// A dnode can merge its spilled groups only in batches of this size.
    NeedsSmallerBatches(usize),
    Failed(Fallback, Error),
}

/// The failures after which a query runs without stages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fallback {
    Unavailable,
    Version,
    Memory,
    Internal,
}

impl Fallback {
    /// Returns `None` for an error that the query would get without stages too.
    fn classify(error: &Error) -> Option<Self> {
        match error.state() {
            SqlState::SerializationFailure | SqlState::CannotConnectNow | SqlState::AdminShutdown => {
                Some(Self::Unavailable)
            }
            SqlState::OutOfMemory => Some(Self::Memory),
            SqlState::InternalError => Some(Self::Internal),
            _ => None,
        }
    }

    /// Counts and logs a fallback.
    pub(super) fn record(self, error: &Error) {
        let reason = match self {
            Self::Unavailable => "unavailable",
            Self::Version => "version",
            Self::Memory => "memory",
            Self::Internal => "internal",
        };
        metrics::counter!("marigraph_distributed_fallbacks_total", "reason" => reason).increment(1);
        let detail = error.fields().detail.as_deref();
        match self {
            // This happens to every large query during an upgrade.
            Self::Version => tracing::info!(reason, %error, detail, "a query runs again without stages"),
            _ => tracing::warn!(reason, %error, detail, "a query runs again without stages"),
        }
    }
}

impl From<Error> for Setback {
    fn from(error: Error) -> Self {
        Self::Failed(Fallback::classify(&error).unwrap_or(Fallback::Internal), error)
    }
}

impl From<Setback> for Error {
    fn from(setback: Setback) -> Self {
        match setback {
            Setback::Failed(_, error) => error,
            _ => Self::internal("a query that has returned rows cannot restart"),
        }
    }
}

/// What the stages of a query have done.
pub(in crate::plan) struct StageReports {
    tasks: BTreeMap<DnodeId, Vec<TaskReport>>,
    /// The bytes of rows that the coordinator has received from other dnodes.
    pub(in crate::plan) received_bytes: u64,
}

impl StageReports {
    /// Returns the tasks of one stage, by dnode.
    pub(in crate::plan) fn list_tasks(&self, stage: usize) -> Vec<(DnodeId, TaskReport)> {
        let tasks = self.tasks.iter().flat_map(|(dnode, tasks)| tasks.iter().map(|task| (*dnode, *task)));
        tasks.filter(|(_, task)| task.stage == stage).collect()
    }
}

/// A plan with stages that is running. Dropping it stops the query on all its dnodes.
pub(in crate::plan) struct StagedRun {
    pub(in crate::plan) plan: Plan,
    pub(in crate::plan) started: Instant,
    rows: RowStream,
    leases: Vec<Lease>,
    query: Arc<LocalQuery>,
    coordinator: DnodeId,
    /// Tells the workers when the query gives up its slot.
    _release: JoinSet<()>,
    _spills: SpillGuard,
}

impl StagedRun {
    /// Starts a plan, and waits until its first batch is known and no dnode can make it restart.
    pub(super) async fn start(
        worker: &Arc<Worker>,
        plan: Plan,
        tasks: &TaskContext,
        session: SessionValues,
        policy: SlotPolicy,
    ) -> Result<Self, Setback> {
        let started = Instant::now();
        let id = uuid::Uuid::new_v4().as_u128();
        let slot = Arc::new(QuerySlot::default());
        let request = LeaseRequest { query: id, session, policy, tzdata: tzdata::version().to_owned() };
        let leases = open_leases(worker, &plan, &request, &slot).await?;
        let query = LocalQuery::register(worker, id, request.session, Arc::clone(&slot))?;

        // Start the coordinator's part of the plan.
        let config = tasks.session_config().clone().with_extension(Arc::new(SharedReads::default()));
        let context = query.create_context(config).map_err(from_datafusion)?;
        let _spills = worker.memory.track_spills(&plan);
        let rows = {
            let _entered = worker.threads.enter();
            ScopedStream::start(&query.pool, || execute_stream(Arc::clone(&plan), context)).map_err(from_datafusion)?
        };

        let mut unchecked = Some(Arc::clone(&plan));
        let groups = Arc::clone(&query.groups);
        let rows = rows.inspect(move |batch| {
            if let Some(plan) = unchecked.take() {
                groups.check_plan(&plan, batch.as_ref().map(drop));
            }
        });
        let rows = coalesce_rows(rows.map_err(from_datafusion).boxed());
        let rows = spawn_stream(rows, Arc::clone(&slot), &worker.threads, worker.memory.clone()).fuse().boxed();

        // When the query gives up its slot on the coordinator, the other dnodes give up theirs too.
        let mut _release = JoinSet::new();
        let senders = Vec::from_iter(leases.iter().map(|lease| lease.commands.clone()));
        _release.spawn(async move {
            slot.wait_for_release().await;
            senders.iter().for_each(|sender| sender.send(Command::ReleaseSlot));
        });

        let coordinator = worker.peers.local_dnode();
        Self { plan, started, rows, leases, query, coordinator, _release, _spills }.begin_output().await
    }

    async fn begin_output(mut self) -> Result<Self, Setback> {
        let pool = Arc::clone(&self.query.pool);
        let first = tokio::select! {
            biased;
            () = pool.wait_for_restart() => return Err(Stop::from_query(&self.query).into()),
            setback = wait_for_setback(&mut self.leases) => return Err(setback),
            first = self.rows.next() => first,
        };
        // A dnode that has stopped the query also makes it fail, so the dnodes are asked before an error counts.
        let remote = try_join_all(self.leases.iter_mut().map(|lease| lease.ask(Command::BeginOutput)));
        try_join(lease::begin_output(&self.query).map(Event::check), remote).await?;
        if let Some(Err(error)) = &first
            && let Some(fallback) = Fallback::classify(error)
        {
            return Err(Setback::Failed(fallback, error.clone()));
        }
        Ok(Self { rows: futures::stream::iter(first).chain(self.rows).boxed(), ..self })
    }

    /// Returns the next batch. A worker that hangs sends no error with its rows, but loses its lease.
    pub(in crate::plan) async fn next_batch(&mut self) -> Result<Option<RecordBatch>> {
        tokio::select! {
            biased;
            batch = self.rows.next() => batch.transpose(),
            setback = wait_for_setback(&mut self.leases) => Err(setback.into()),
        }
    }

    pub(in crate::plan) fn into_stream(self) -> RowStream {
        let next = |mut run: Self| async move { Ok(run.next_batch().await?.map(|batch| (batch, run))) };
        futures::stream::try_unfold(self, next).fuse().boxed()
    }

    /// Asks all dnodes what their tasks have done.
    pub(in crate::plan) async fn collect_reports(&mut self) -> Result<StageReports> {
        let mut tasks = BTreeMap::from([(self.coordinator, self.query.report_tasks())]);
        for lease in &mut self.leases {
            if let Event::Report(reports) = lease.ask(Command::Report).await? {
                tasks.insert(lease.dnode, reports);
            }
        }
        Ok(StageReports { tasks, received_bytes: self.query.received_bytes() })
    }
}

/// Opens a lease on each other dnode of a plan. With [`SlotPolicy::Wait`], this dnode's `slot` is taken in its turn.
async fn open_leases(
    worker: &Worker,
    plan: &Plan,
    request: &LeaseRequest,
    slot: &QuerySlot,
) -> Result<Vec<Lease>, Setback> {
    let local = worker.peers.local_dnode();
    let mut dnodes = BTreeSet::from([local]);
    let _ = plan.apply(|node| {
        dnodes.extend(node.downcast_ref::<StageExec>().iter().flat_map(|stage| stage.dnodes.iter()));
        Ok(TreeNodeRecursion::Continue)
    });
    if request.policy == SlotPolicy::Try {
        dnodes.remove(&local);
        return try_join_all(dnodes.into_iter().map(|dnode| Lease::open(worker, dnode, request))).await;
    }
    let mut leases = Vec::new();
    for dnode in dnodes {
        match dnode == local {
            true => worker.memory.admission().acquire_slot(slot).await,
            false => leases.push(Lease::open(worker, dnode, request).await?),
        }
    }
    Ok(leases)
}

/// Waits until a worker stops the query or is lost.
async fn wait_for_setback(leases: &mut [Lease]) -> Setback {
    if leases.is_empty() {
        return std::future::pending().await;
    }
    let (event, ..) = select_all(leases.iter_mut().map(|lease| lease.next_event().boxed())).await;
    event.err().unwrap_or_else(|| Error::internal("a worker has answered without being asked").into())
}
