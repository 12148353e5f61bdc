//! Repeats the reads of a statement that has returned and written nothing, if a failover interrupts one of its scans.

use futures::StreamExt;
use model::Result;
use model::scan::RowStream;

use super::StatementContext;
use crate::values::Rows;

const RETRIES_MAX: u32 = 3;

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

/// Starts a query. In a cluster, waits for its first rows. `start` is told whether the call is a retry.
pub(crate) async fn start_query<F: Future<Output = Result<Rows>>>(
    context: &StatementContext,
    start: impl Fn(bool) -> F,
) -> Result<Rows> {
    let mut retries = ScanRetries::default();
    loop {
        let rows = match start(retries.0 > 0).await {
            Ok(rows) if context.plane().catalog().dnodes.len() > 1 => {
                await_first_rows(rows.stream).await.map(|stream| Rows { stream, ..rows })
            }
            other => other,
        };
        if !retries.should_retry(&rows) {
            return rows;
        }
    }
}

/// Waits for the first rows of a stream, and fails if a scan is interrupted before. Other errors stay in the stream.
async fn await_first_rows(mut stream: RowStream) -> Result<RowStream> {
    loop {
        match stream.next().await {
            None => return Ok(futures::stream::empty().boxed()),
            Some(Ok(batch)) if batch.num_rows() == 0 => {}
            Some(Err(error)) if error.is_interrupted_scan() => return Err(error),
            first => return Ok(futures::stream::iter(first).chain(stream).boxed()),
        }
    }
}
