//! Turns a vnode's blocking scan into a stream. Blocking tasks read a bounded amount ahead of the consumer, so an idle
//! scan occupies no thread. A large scan is read in parts, on all cores.

use std::collections::VecDeque;
use std::sync::{Arc, LazyLock};

use arrow::array::RecordBatch;
use futures::stream;
use model::scan::{RowStream, ScanRequest, cell_bytes};
use storage::Halt;
use storage::vnode::ReadPoint;
use storage::vnode::{Batches, OpenReads, QueuedBatch, ReadAhead, ScanParts, Vnode};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinHandle;

use super::halt_to_error;
use super::replica::ReplicaError;
use crate::world::run_blocking;

/// The output at which a blocking task ends.
#[derive(Clone, Copy)]
struct TaskLimit {
    rows: usize,
    bytes: usize,
}

/// Large enough to be worth the thread switch. Each scan holds this much in memory, and prefetches as much again.
const SCAN_TASK: TaskLimit = TaskLimit { rows: 65_536, bytes: 1 << 20 };
/// The first task keeps the client waiting.
const FIRST_TASK: TaskLimit = TaskLimit { rows: 4096, ..SCAN_TASK };
/// A part runs in parallel only during its first task, so parts are sized to return half of this.
const PART_TASK: TaskLimit = TaskLimit { rows: usize::MAX, bytes: 4 << 20 };
/// A scan stops reading ahead if one task returns more bytes, so that very wide rows do not use too much memory.
const PREFETCH_BYTES_MAX: usize = 4 * SCAN_TASK.bytes;
/// The number of rows in the first parts, and in the smallest.
const PART_ROWS_MIN: usize = 8192;
/// The most rows in a part, so that the cores finish at about the same time.
const PART_ROWS_MAX: usize = 1 << 18;

static CORES: LazyLock<usize> = LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));
/// Limits the parts that all scans together read ahead, and thereby their memory.
static PART_PERMITS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(2 * *CORES));

/// Starts a scan of the vnode's present state.
pub(super) async fn start_scan(
    vnode: Arc<Vnode>,
    request: ScanRequest,
    point: ReadPoint,
) -> Result<RowStream, ReplicaError> {
    if let Some(batches) = vnode.try_quick_scan(&request, &point) {
        return Ok(Box::pin(stream::iter(batches.into_iter().map(Ok))));
    }
    if vnode.may_read_cold(&request, &point) {
        return start_cold_scan(vnode, request, point).await;
    }

    let open = move || -> Result<RowStream, Halt> {
        let reads = Arc::clone(vnode.open_reads());
        if *CORES > 1
            && let Some(parts) = vnode.divide_scan(&request, &point, *CORES)
        {
            let scan = ParallelScan { parts, running: VecDeque::new(), part_rows: PART_ROWS_MIN, reads };
            return Ok(Box::pin(stream::try_unfold(scan, |mut scan| async {
                Ok(scan.next_batch().await?.map(|batch| (batch, scan)))
            })));
        }

        let scan = PrefetchingScan::new(read_batches(vnode.scan_at(request, &point)?, FIRST_TASK, &reads)?, reads);
        Ok(Box::pin(stream::try_unfold(scan, |mut scan| async {
            Ok(scan.next_batch().await?.map(|batch| (batch, scan)))
        })))
    };
    Ok(run_blocking(open).await.map_err(|error| ReplicaError::Rejected(model::Error::internal(error)))??)
}

/// Starts a scan whose time range includes cold runs. It first tries without the store, because it must not queue
/// behind hanging scans if recent or cached rows answer it.
async fn start_cold_scan(vnode: Arc<Vnode>, request: ScanRequest, point: ReadPoint) -> Result<RowStream, ReplicaError> {
    let reads = Arc::clone(vnode.open_reads());
    let start = move || read_batches(vnode.scan_at(request, &point)?, FIRST_TASK, vnode.open_reads());
    let worker = super::cold_access::ColdWorker::default();
    let access = Arc::clone(&worker.0);
    let attempt = start.clone();
    let attempted = run_blocking(move || access.run_offline(attempt)).await;
    let first_output = match attempted.map_err(|error| ReplicaError::Rejected(model::Error::internal(error)))? {
        Err(Halt::Cold(_)) => None,
        output => Some(output?),
    };

    // The wait is part of the stream, because the router gives up on a replica that is slow to start one.
    let restart = first_output.is_none().then_some(start);
    Ok(Box::pin(stream::try_unfold(
        (worker, first_output.unwrap_or_default(), restart, reads),
        |(worker, mut output, mut restart, reads)| async {
            if let Some(start) = restart.take() {
                output = worker.run(start).await?;
            }
            let mut batch = output.pop().await?;
            if let Some(rest) = output.rest.take_if(|_| batch.is_none()) {
                let reads = Arc::clone(&reads);
                output = worker.run(move || read_batches(rest, SCAN_TASK, &reads)).await?;
                batch = output.pop().await?;
            }
            Ok(batch.map(|batch| (batch, (worker, output, restart, reads))))
        },
    )))
}

/// The output of one blocking task.
#[derive(Default)]
struct TaskOutput {
    batches: Option<ReadAhead>,
    /// Whether the batches are too large to read further ahead.
    is_wide: bool,
    /// The remainder of the scan, unless it is complete or another task has taken it.
    rest: Option<Batches>,
}

impl TaskOutput {
    async fn pop(&mut self) -> model::Result<Option<RecordBatch>> {
        let Some(batches) = &self.batches else { return Ok(None) };
        let queued = batches.pop().map_err(halt_to_error)?;
        match queued {
            Some(QueuedBatch::Ready(batch)) => Ok(Some(batch)),
            Some(QueuedBatch::Stored(batch)) => {
                let read = run_blocking(move || batch.read()).await.map_err(model::Error::internal)?;
                read.map(Some).map_err(halt_to_error)
            }
            None => Ok(None),
        }
    }
}

fn read_batches(mut scan: Batches, limit: TaskLimit, reads: &Arc<OpenReads>) -> Result<TaskOutput, Halt> {
    let mut batches = VecDeque::new();
    let mut rows = 0;
    let mut bytes = 0;
    let rest = loop {
        let Some(batch) = scan.next().transpose()? else { break None };
        // An empty batch follows a lot of work without output. Return, because the consumer may be gone.
        let is_empty = batch.num_rows() == 0;
        rows += batch.num_rows();
        bytes += batch.get_array_memory_size();
        batches.push_back(batch);
        if is_empty || rows >= limit.rows || bytes >= limit.bytes {
            break Some(scan);
        }
    };
    let is_wide = batches.iter().map(cell_bytes).sum::<usize>() > PREFETCH_BYTES_MAX;
    Ok(TaskOutput { batches: Some(ReadAhead::new(batches, reads)), is_wide, rest })
}

type ReadTask = JoinHandle<Result<TaskOutput, Halt>>;

fn spawn_read(scan: Batches, limit: TaskLimit, reads: &Arc<OpenReads>) -> ReadTask {
    let reads = Arc::clone(reads);
    run_blocking(move || read_batches(scan, limit, &reads))
}

/// A scan that reads one task ahead of its consumer.
struct PrefetchingScan {
    output: TaskOutput,
    prefetch: Option<ReadTask>,
    reads: Arc<OpenReads>,
}

impl PrefetchingScan {
    fn new(mut output: TaskOutput, reads: Arc<OpenReads>) -> Self {
        let prefetch = output.rest.take_if(|_| !output.is_wide).map(|rest| spawn_read(rest, SCAN_TASK, &reads));
        Self { output, prefetch, reads }
    }

    async fn next_batch(&mut self) -> model::Result<Option<RecordBatch>> {
        loop {
            if let Some(batch) = self.output.pop().await? {
                return Ok(Some(batch));
            }
            let task =
                self.prefetch.take().or_else(|| Some(spawn_read(self.output.rest.take()?, SCAN_TASK, &self.reads)));
            let Some(task) = task else { return Ok(None) };
            let output = task.await.map_err(model::Error::internal)?.map_err(halt_to_error)?;
            *self = Self::new(output, Arc::clone(&self.reads));
        }
    }
}

/// A scan that reads several parts at once, and returns their batches in order.
struct ParallelScan {
    running: VecDeque<RunningPart>,
    parts: ScanParts,
    /// The size of the next part. It adapts to the width of the rows and to the share that passes the conditions.
    part_rows: usize,
    reads: Arc<OpenReads>,
}

/// A part of a [`ParallelScan`] that has been started.
struct RunningPart {
    scan: PrefetchingScan,
    rows: usize,
    returned_bytes: usize,
    _permit: Option<SemaphorePermit<'static>>,
}

impl ParallelScan {
    async fn next_batch(&mut self) -> model::Result<Option<RecordBatch>> {
        loop {
            self.start_parts().map_err(halt_to_error)?;
            let Some(part) = self.running.front_mut() else { return Ok(None) };
            if let Some(batch) = part.scan.next_batch().await? {
                part.returned_bytes += batch.get_array_memory_size();
                return Ok(Some(batch));
            }

            // The part is complete. Size the next one by the bytes that this one returned for each row.
            let fitting_rows = (part.rows * PART_TASK.bytes / 2).checked_div(part.returned_bytes);
            self.part_rows =
                fitting_rows.unwrap_or(usize::MAX).min(self.part_rows * 4).clamp(PART_ROWS_MIN, PART_ROWS_MAX);
            self.running.pop_front();
            if fitting_rows.is_none() {
                // Like any scan, show progress even if no row matches.
                return Ok(Some(RecordBatch::new_empty(self.parts.schema())));
            }
        }
    }

    /// Starts a part for each core, beyond the one being consumed. Without permits, the scan runs one part at a time.
    fn start_parts(&mut self) -> Result<(), Halt> {
        while self.running.len() <= *CORES {
            let (permit, limit) = match PART_PERMITS.try_acquire() {
                Ok(permit) => (Some(permit), PART_TASK),
                Err(_) if self.running.is_empty() => (None, SCAN_TASK),
                Err(_) => break,
            };
            let Some(batches) = self.parts.next_part(self.part_rows)? else { break };
            let prefetch = Some(spawn_read(batches, limit, &self.reads));
            let scan = PrefetchingScan { output: TaskOutput::default(), prefetch, reads: Arc::clone(&self.reads) };
            self.running.push_back(RunningPart { scan, rows: self.part_rows, returned_bytes: 0, _permit: permit });
        }
        Ok(())
    }
}
