//! Delivers the rows of a query to its reader. The query runs in its own task, slightly ahead of the reader, and queued
//! batches count against query memory.
//!
//! Start reading at [`spawn_stream`].

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use datafusion::arrow::array::RecordBatch;
use datafusion::execution::memory_pool::MemoryReservation;
use futures::StreamExt;
use model::Result;
use model::scan::{RowStream, cell_bytes};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use sql_context::error::from_datafusion;
use sql_context::memory::SqlMemory;
use sql_context::memory::admission::QuerySlot;

/// The number of batches by which a query may run ahead of its reader.
const BATCHES_AHEAD: usize = 2;
/// After a batch larger than this, in bytes, no further batch is produced until the reader has consumed it. The same
/// holds for smaller ones while many results are unread.
const LARGE_BATCH_BYTES: usize = 2 << 20;
/// The size in bytes above which a queued batch counts against query memory. Twice its size is reserved, because it is
/// also encoded into a message.
const ACCOUNTED_BATCH_BYTES: usize = 64 << 10;
/// The time that a memory-intensive query waits for its client to read results before it gives up its admission slot,
/// so that a queued query can run.
const READER_WAIT_MAX: Duration = Duration::from_secs(1);
/// The maximum time that a result batch waits for query memory, which the unread results of other queries may occupy.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(10);
/// The interval between attempts to reserve query memory for a result batch.
const MEMORY_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The resources that are released when the reader has consumed a batch: its memory, and the permit to produce the next
/// batch or to run ahead.
type BatchGuards = (Option<MemoryReservation>, Option<OwnedSemaphorePermit>);

/// A batch that is queued for the reader.
struct QueuedBatch {
    batch: Result<RecordBatch>,
    guards: BatchGuards,
}

impl QueuedBatch {
    async fn new(batch: Result<RecordBatch>, turn: Option<OwnedSemaphorePermit>, memory: &SqlMemory) -> Self {
        let bytes = batch.as_ref().map_or(0, cell_bytes);
        if bytes <= ACCOUNTED_BATCH_BYTES {
            return Self { batch, guards: (None, None) };
        }
        let turn = if bytes > LARGE_BATCH_BYTES { turn } else { memory.unread().try_read_ahead(bytes).or(turn) };
        let room = memory.query_reservation("rows for the client");
        let began = Instant::now();
        loop {
            match room.try_grow(2 * bytes) {
                Ok(()) => return Self { batch, guards: (Some(room), turn) },
                Err(fault) if began.elapsed() >= MEMORY_WAIT_MAX => {
                    return Self { batch: Err(from_datafusion(fault)), guards: (None, turn) };
                }
                Err(_) => sleep(MEMORY_RETRY_INTERVAL).await,
            }
        }
    }
}

/// Awaits `ready`, which completes when the client has read earlier results. If that takes too long, gives up the
/// query's admission slot so that another query can run, and keeps waiting while the process has the memory for it.
async fn wait_for_reader<T>(ready: impl Future<Output = T>, slot: &QuerySlot, memory: &SqlMemory) -> Result<T> {
    let mut ready = pin!(ready);
    let mut paused = None;
    loop {
        if let Ok(ready) = timeout(READER_WAIT_MAX, ready.as_mut()).await {
            return Ok(ready);
        }
        if paused.is_none() {
            slot.release();
        }
        paused.get_or_insert_with(|| memory.unread().pause()).check()?;
    }
}

/// Queues the batches of `stream` until it ends, fails or has no reader.
async fn send_batches(
    mut stream: RowStream,
    sender: &mpsc::Sender<QueuedBatch>,
    slot: &QuerySlot,
    memory: &SqlMemory,
) -> Result<()> {
    let turns = Arc::new(Semaphore::new(1));
    loop {
        // The semaphore is never closed.
        let turn = wait_for_reader(Arc::clone(&turns).acquire_owned(), slot, memory).await?.ok();
        let Some(batch) = stream.next().await else { return Ok(()) };
        let queued = QueuedBatch::new(batch, turn, memory).await;
        let has_failed = queued.batch.is_err();
        let Ok(permit) = wait_for_reader(sender.reserve(), slot, memory).await? else { return Ok(()) };
        permit.send(queued);
        // An operator that has failed must not be polled again.
        if has_failed {
            return Ok(());
        }
    }
}

/// Runs `stream` in its own task, so that work that does not yield cannot block the reader, which can stop waiting at
/// any time.
///
/// Dropping the returned stream aborts the task at its next yield, and signals cancellation to work that does not
/// yield.
pub(in crate::plan) fn spawn_stream(
    stream: RowStream,
    slot: Arc<QuerySlot>,
    threads: &Handle,
    memory: SqlMemory,
) -> RowStream {
    /// A guard that cancels the query and aborts its task when it is dropped.
    struct Running(Option<JoinHandle<()>>, Arc<QuerySlot>);
    impl Drop for Running {
        fn drop(&mut self) {
            self.1.mark_ended();
            if let Some(task) = &self.0 {
                task.abort();
            }
        }
    }

    let (sender, receiver) = mpsc::channel(BATCHES_AHEAD);
    let guard_slot = Arc::clone(&slot);
    metrics::counter!("marigraph_query_handoffs_total").increment(1);
    let task = threads.spawn(async move {
        if let Err(error) = send_batches(stream, &sender, &slot, &memory).await {
            _ = sender.send(QueuedBatch { batch: Err(error), guards: (None, None) }).await;
        }
    });

    let state = (receiver, Running(Some(task), guard_slot), None);
    Box::pin(futures::stream::unfold(state, |(mut receiver, mut running, previous_guards)| async move {
        // The reader has consumed the previous batch.
        drop(previous_guards);
        if let Some(QueuedBatch { batch, guards }) = receiver.recv().await {
            return Some((batch, (receiver, running, Some(guards))));
        }

        // If the task panicked, the result is incomplete. Report an error instead of the end of the rows.
        match running.0.take()?.await {
            Ok(()) => None,
            Err(failure) => {
                Some((Err(model::Error::internal(format!("query task failed: {failure}"))), (receiver, running, None)))
            }
        }
    }))
}
