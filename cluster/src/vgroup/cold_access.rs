//! Runs blocking work that may wait for cold storage. Dropping its future ends its requests.

use std::sync::Arc;
use std::time::Duration;

use storage::Halt;
use storage::vnode::{ColdAccess, Vnode};
use tokio::sync::Semaphore;

use super::{Shard, halt_to_error};
use crate::world::run_blocking;

/// Keeps a hanging store from using up the blocking threads.
static PERMITS: Semaphore = Semaphore::const_new(32);

const CLOSE_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A [`ColdAccess`] that is cancelled when it is dropped.
#[derive(Default)]
pub(crate) struct ColdWorker(pub(super) Arc<ColdAccess>);

impl Drop for ColdWorker {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

impl ColdWorker {
    /// Runs `work` on a blocking thread, once it has a permit.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, Halt> + Send + 'static,
    ) -> model::Result<T> {
        let _permit = PERMITS.acquire().await;
        let access = Arc::clone(&self.0);
        run_blocking(move || access.run(work)).await.map_err(model::Error::internal)?.map_err(halt_to_error)
    }
}

/// Runs long work on a vnode, and gives it up if the vnode is closed or replaced.
pub(crate) async fn run_transfer<T: Send + 'static>(
    shard: &Shard,
    work: impl FnOnce(Arc<Vnode>) -> Result<T, Halt> + Send + 'static,
) -> model::Result<T> {
    let worker = ColdWorker::default();
    let vnode = shard.vnode().map_err(halt_to_error)?;
    let mut running = std::pin::pin!(worker.run(move || work(vnode)));
    loop {
        if let Ok(result) = tokio::time::timeout(CLOSE_CHECK_INTERVAL, &mut running).await {
            return result;
        }
        shard.vnode().map_err(halt_to_error)?;
    }
}
