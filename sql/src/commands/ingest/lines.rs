//! Collects a stream of line protocol into pieces, and writes each piece before it reads on.

use std::sync::Arc;

use futures::future::BoxFuture;
use model::Result;

use super::{IngestPermit, PointWriter};
use crate::statement::StatementContext;
use syntax::points::lines::LineBatch;

/// The amount of input that is written at once, if the memory budget allows it.
const PIECE_BYTES_MAX: usize = 4 << 20;
/// The unit in which memory for input is reserved.
const PERMIT_BYTES: usize = 16 << 10;

/// Writes line protocol that arrives in arbitrary chunks.
pub struct LineWriter {
    /// The underlying writer, which has the report.
    pub points: PointWriter,
    unit_ns: i64,
    buffer: Vec<u8>,
    /// The number of bytes that were added since the last write.
    fresh_bytes: usize,
    permits: Vec<IngestPermit>,
}

impl LineWriter {
    /// Creates a writer for lines whose timestamps count units of `unit_ns` nanoseconds.
    #[must_use]
    pub const fn new(points: PointWriter, unit_ns: i64) -> Self {
        Self { points, unit_ns, buffer: Vec::new(), fresh_bytes: 0, permits: Vec::new() }
    }

    /// Adds input, and writes its lines if enough have accumulated or memory is short.
    ///
    /// # Errors
    ///
    /// As [`PointWriter::write`] and [`PointWriter::reserve_input`].
    pub fn feed<'a>(&'a mut self, context: &'a StatementContext, data: &'a [u8]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let memory = &context.engine.ingest.input;
            for chunk in data.chunks(PERMIT_BYTES) {
                if self.fresh_bytes >= PIECE_BYTES_MAX.min(memory.capacity / 8) || !memory.has_room(PERMIT_BYTES) {
                    self.flush(context).await?;
                }
                if self.buffer.len() + chunk.len() > self.permits.len() * PERMIT_BYTES {
                    self.permits.push(self.points.reserve_input(PERMIT_BYTES).await?);
                }
                self.buffer.extend_from_slice(chunk);
                self.fresh_bytes += chunk.len();
            }
            Ok(())
        })
    }

    /// Writes the lines that are complete.
    ///
    /// # Errors
    ///
    /// As [`PointWriter::write`].
    pub fn flush<'a>(&'a mut self, context: &'a StatementContext) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { if self.fresh_bytes == 0 { Ok(()) } else { self.write_buffer(context, false).await } })
    }

    /// Writes the remaining lines at the end of the input. The last one needs no newline.
    ///
    /// # Errors
    ///
    /// As [`PointWriter::write`].
    pub fn finish<'a>(&'a mut self, context: &'a StatementContext) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.write_buffer(context, true))
    }

    async fn write_buffer(&mut self, context: &StatementContext, is_last: bool) -> Result<()> {
        let batch = Arc::new(LineBatch { data: std::mem::take(&mut self.buffer), is_last, unit_ns: self.unit_ns });
        let read = self.points.write(context, Arc::clone(&batch) as _).await?;
        (self.buffer, self.fresh_bytes) = (batch.data[read..].to_vec(), 0);
        self.permits.truncate(self.buffer.len().div_ceil(PERMIT_BYTES));
        Ok(())
    }
}
