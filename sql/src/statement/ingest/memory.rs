//! Limits the memory of schemaless writes. They wait for their turn instead of spilling to disk.

use std::sync::Arc;
use std::time::Duration;

use datafusion::execution::memory_pool::MemoryReservation;
use model::{Result, error};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use sql_context::memory::SqlMemory;

/// The longest wait for memory. Telegraf gives up on a request after five seconds.
const WAIT_MAX: Duration = Duration::from_secs(4);

/// A part of the staging memory that is handed out in the order of the requests.
pub(crate) struct MemoryQueue {
    free: Arc<Semaphore>,
    /// The size of the part in bytes.
    pub(crate) capacity: usize,
}

/// Memory that a schemaless write may use until this is dropped.
pub struct IngestPermit {
    _turn: OwnedSemaphorePermit,
    _reservation: MemoryReservation,
}

impl MemoryQueue {
    pub(crate) fn new(bytes: usize) -> Self {
        let capacity = bytes.min(u32::MAX as usize);
        Self { free: Arc::new(Semaphore::new(capacity)), capacity }
    }

    /// Returns whether `bytes` can be reserved without waiting.
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        self.free.available_permits() >= bytes
    }

    /// Waits until `bytes` are free, and reserves them.
    pub(crate) async fn reserve(&self, memory: &SqlMemory, bytes: usize) -> Result<IngestPermit> {
        if bytes > self.capacity {
            let message = format!("the request needs {bytes} bytes of memory, but the limit is {}", self.capacity);
            return Err(error!(ProgramLimitExceeded, "{message}")
                .with_hint("Send smaller requests, or raise the server setting \"memory\"."));
        }
        let busy = || error!(OutOfMemory, "the server is busy: other writes are using all memory for incoming data");
        let turn = tokio::time::timeout(WAIT_MAX, Arc::clone(&self.free).acquire_many_owned(bytes as u32)).await;
        let turn = turn.ok().and_then(Result::ok).ok_or_else(busy)?;
        let reservation = memory.staging_reservation("a schemaless write");
        reservation.try_grow(bytes).map_err(|_| busy())?;
        Ok(IngestPermit { _turn: turn, _reservation: reservation })
    }
}
