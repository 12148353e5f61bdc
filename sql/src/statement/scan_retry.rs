//! Repeats the reads of a statement that has returned and written nothing, if a failover interrupts one of its scans.

use futures::StreamExt;
use model::Result;
use model::scan::RowStream;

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

/// Waits for the first rows of a stream, and fails if a scan is interrupted before. Other errors stay in the stream.
pub(crate) async fn await_first_rows(mut stream: RowStream) -> Result<RowStream> {
    loop {
        match stream.next().await {
            None => return Ok(futures::stream::empty().boxed()),
            Some(Ok(batch)) if batch.num_rows() == 0 => {}
            Some(Err(error)) if error.is_interrupted_scan() => return Err(error),
            first => return Ok(futures::stream::iter(first).chain(stream).boxed()),
        }
    }
}
