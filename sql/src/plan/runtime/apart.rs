//! A query's rows on their way to its reader: made in a task of its own, a little ahead, and counted while they wait.
//!
//! Start reading at [`apart`].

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

use crate::error::from_datafusion;
use crate::memory::Memory;
use crate::memory::admission::Slot;

/// Batches that a running query may be ahead of its reader.
const BATCHES_AHEAD: usize = 2;
/// Bytes of a batch behind which none is made before the reader is done with it.
const ALONE_BYTES: usize = 2 << 20;
/// Bytes of a batch that count when it waits, twice: it becomes a message.
const COUNTED_BYTES: usize = 64 << 10;
/// How long a query that needs much memory waits for its reader before another may run in its place.
const READER_MAX: Duration = Duration::from_secs(1);
/// How long rows wait for memory that the readers of others hold.
const ROOM_MAX: Duration = Duration::from_secs(10);
/// How often they ask.
const ROOM_STEP: Duration = Duration::from_millis(20);

/// What is given back when the reader is done with a batch: its memory, and the turn of the next one.
type Held = (Option<MemoryReservation>, Option<OwnedSemaphorePermit>);

/// A batch on its way to the reader.
struct Waiting {
    batch: Result<RecordBatch>,
    held: Held,
}

impl Waiting {
    async fn new(batch: Result<RecordBatch>, turn: Option<OwnedSemaphorePermit>, memory: &Memory) -> Self {
        let bytes = batch.as_ref().map_or(0, cell_bytes);
        let turn = turn.filter(|_| bytes > ALONE_BYTES);
        if bytes <= COUNTED_BYTES {
            return Self { batch, held: (None, turn) };
        }
        let (room, began) = (memory.query("rows for the client"), Instant::now());
        loop {
            match room.try_grow(2 * bytes) {
                Ok(()) => return Self { batch, held: (Some(room), turn) },
                Err(fault) if began.elapsed() >= ROOM_MAX => {
                    return Self { batch: Err(from_datafusion(fault)), held: (None, turn) };
                }
                Err(_) => sleep(ROOM_STEP).await,
            }
        }
    }
}

/// Waits for the reader of a query. One that takes long makes room for another query.
async fn reader<T>(ready: impl Future<Output = T>, slot: &Slot) -> T {
    let mut ready = pin!(ready);
    match timeout(READER_MAX, ready.as_mut()).await {
        Ok(ready) => ready,
        Err(_) => {
            slot.leave();
            ready.await
        }
    }
}

/// Runs a stream in a task of its own, so that a reader is never held up by work that does not yield: it can stop waiting
/// at once. Dropping the result ends the task at its next yield, and tells work that does not yield.
pub(in crate::plan) fn apart(mut stream: RowStream, slot: Arc<Slot>, threads: &Handle, memory: Memory) -> RowStream {
    struct Running(Option<JoinHandle<()>>, Arc<Slot>);
    impl Drop for Running {
        fn drop(&mut self) {
            self.1.end();
            if let Some(task) = &self.0 {
                task.abort();
            }
        }
    }
    let (sender, receiver) = mpsc::channel(BATCHES_AHEAD);
    let (ending, turns) = (Arc::clone(&slot), Arc::new(Semaphore::new(1)));
    let task = threads.spawn(async move {
        loop {
            // Nobody closes the semaphore.
            let turn = reader(Arc::clone(&turns).acquire_owned(), &slot).await.ok();
            let Some(batch) = stream.next().await else { break };
            let waiting = Waiting::new(batch, turn, &memory).await;
            match reader(sender.reserve(), &slot).await {
                Ok(place) => place.send(waiting),
                Err(_) => break,
            }
        }
    });
    let begun = (receiver, Running(Some(task), ending), None);
    Box::pin(futures::stream::unfold(begun, |(mut receiver, mut running, before)| async move {
        // The reader is done with the batch before.
        drop(before);
        if let Some(Waiting { batch, held }) = receiver.recv().await {
            return Some((batch, (receiver, running, Some(held))));
        }
        // A task that panicked has not come to the end of the rows.
        match running.0.take()?.await {
            Ok(()) => None,
            Err(failure) => {
                Some((Err(model::Error::internal(format!("the query broke: {failure}"))), (receiver, running, None)))
            }
        }
    }))
}
