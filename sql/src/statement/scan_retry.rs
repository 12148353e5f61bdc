//! Repeats the reads of a statement that has returned and written nothing, if a failover or DDL interrupts a scan.

use futures::StreamExt;
use model::Result;
use model::lock::LockMode;
use model::scan::RowStream;

use super::StatementContext;

const RETRIES_MAX: u32 = 3;
/// The most plans of one statement. Each needs DDL of its own to fail, so only a flood of DDL reaches this.
const PLANS_MAX: u32 = 100;

/// Counts the repetitions of one read.
#[derive(Default)]
pub(crate) struct ScanRetries(u32);

impl ScanRetries {
    /// Returns whether the read with this result should run again.
    pub(crate) fn should_retry<T>(&mut self, result: &Result<T>) -> bool {
        let is_retried = self.0 < RETRIES_MAX && result.as_ref().is_err_and(model::Error::is_interrupted_scan);
        self.0 += u32::from(is_retried);
        is_retried
    }
}

/// Counts the attempts of a statement whose definitions changed before it could read its rows.
#[derive(Default)]
pub(crate) struct PlanRetries(u32);

impl PlanRetries {
    /// Returns whether the work with this error should start again, and waits until the new definition is stored.
    pub(crate) async fn should_retry(&mut self, context: &StatementContext, error: &model::Error) -> Result<bool> {
        let Some(suid) = error.changed_definition().filter(|_| self.0 < PLANS_MAX) else { return Ok(false) };
        self.0 += 1;

        // The author of an announced edit holds the table's lock. Getting that also cancels an abandoned edit.
        if context.plane().catalog().integrity.announced_edits.contains_key(&suid) {
            let first_lock = context.locks.next_number();
            Box::pin(context.lock_by_suid(suid, LockMode::Intent)).await?;
            context.locks.release_since(first_lock).await;
        }
        Ok(true)
    }
}

/// Waits for the first rows of a stream, and fails if a scan is interrupted before. Other errors stay in the stream.
pub(crate) async fn await_first_rows(mut stream: RowStream) -> Result<RowStream> {
    loop {
        match stream.next().await {
            None => return Ok(futures::stream::empty().boxed()),
            Some(Ok(batch)) if batch.num_rows() == 0 => {}
            Some(Err(error)) if error.is_interrupted_scan() => {
                return Err(error);
            }
            first => return Ok(futures::stream::iter(first).chain(stream).boxed()),
        }
    }
}
