//! The handle through which a client sends the data of COPY FROM.

use datafusion::execution::memory_pool::MemoryReservation;
use futures::future::BoxFuture;
use model::{Result, error};

use super::{SkippedRows, TableCopy};

/// A COPY FROM in progress. Feed it bytes in chunks of any size, and then pass it to the session to finish it. Nothing
/// is written if it is dropped.
pub struct CopyIn {
    pub(crate) target: CopyTarget,
    pub(crate) encoding: Option<&'static str>,
}

/// The destination of a COPY FROM.
pub(crate) enum CopyTarget {
    Table(Box<TableCopy>),
    Database(Box<LinesCopy>),
}

/// A COPY DATABASE, which holds its line protocol in memory until the end.
pub(crate) struct LinesCopy {
    pub(crate) database: String,
    /// The unit of the timestamps, in nanoseconds.
    pub(crate) unit_ns: i64,
    pub(crate) data: Vec<u8>,
    pub(crate) reservation: MemoryReservation,
    pub(crate) skipped: Option<SkippedRows>,
}

impl CopyIn {
    /// Returns the encoding of the data if the statement overrides the client's encoding. The caller must convert the
    /// data to UTF-8 before feeding it.
    #[must_use]
    pub fn encoding(&self) -> Option<&'static str> {
        self.encoding
    }

    /// Returns the number of columns in the data.
    #[must_use]
    pub fn columns(&self) -> usize {
        if let CopyTarget::Table(copy) = &self.target { copy.columns() } else { 1 }
    }

    /// Returns whether the data is in binary format.
    #[must_use]
    pub fn is_binary(&self) -> bool {
        matches!(&self.target, CopyTarget::Table(copy) if copy.is_binary())
    }

    /// Takes the next chunk of data.
    ///
    /// # Errors
    ///
    /// An invalid line, or a lack of memory or temporary space. The whole COPY must then be discarded.
    pub fn feed<'a>(&'a mut self, data: &'a [u8]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            match &mut self.target {
                CopyTarget::Table(copy) => copy.feed(data).await,
                CopyTarget::Database(copy) => {
                    copy.reservation.try_grow(data.len()).map_err(|_| {
                        error!(OutOfMemory, "not enough memory for the data of COPY DATABASE")
                            .with_hint("Send the lines in several statements, as marigraph import does.")
                    })?;
                    copy.data.extend_from_slice(data);
                    Ok(())
                }
            }
        })
    }
}
