//! Writes the samples of a Protocol Buffers request in batches, while the request is being decoded.

use std::sync::Arc;

use model::schema::COLUMNS_MAX;
use model::{Result, fail};
use sql::commands::ingest::PointWriter;
use sql::statement::StatementContext;
use syntax::points::PointSource;
use syntax::points::samples::{EncodedSeries, Sample, SampleBatch, SeriesKey};

/// The maximum size of an unpacked request.
pub(super) const MESSAGE_BYTES_MAX: u64 = 32 << 20;
pub(super) const PROTOBUF: &str = "application/x-protobuf";

/// Returns the memory for the batches of a request of `message_bytes`.
pub(super) fn choose_batch_bytes(message_bytes: usize) -> usize {
    message_bytes.saturating_mul(8).clamp(64 << 10, 1 << 20)
}

/// Fails if a series has more labels than a table can have tags.
pub(super) fn check_label_count(count: usize) -> Result<()> {
    if count > COLUMNS_MAX {
        fail!(TooManyColumns, "a series cannot have more than {COLUMNS_MAX} labels");
    }
    Ok(())
}

/// Collects samples, and writes them whenever a batch is full.
pub(super) struct SampleSink<'a> {
    session: &'a StatementContext,
    writer: &'a mut PointWriter,
    batch: SampleBatch,
    batch_bytes: usize,
    data_point: u64,
}

impl<'a> SampleSink<'a> {
    pub(super) fn new(session: &'a StatementContext, writer: &'a mut PointWriter, batch_bytes: usize) -> Self {
        Self { session, writer, batch: SampleBatch::default(), batch_bytes, data_point: 0 }
    }

    /// Makes the following samples part of a new data point.
    pub(super) const fn begin_data_point(&mut self) {
        self.data_point += 1;
    }

    /// Adds a sample, or the reason why one is rejected.
    pub(super) async fn push(&mut self, sample: Result<Sample>) -> Result<()> {
        self.batch.push(self.data_point, sample);
        self.flush_if_full().await
    }

    pub(super) async fn push_encoded(
        &mut self,
        series: EncodedSeries<'_>,
        (time_ns, value): (i128, Option<f64>),
    ) -> Result<()> {
        self.batch.push_encoded(series, time_ns, value);
        self.flush_if_full().await
    }

    async fn flush_if_full(&mut self) -> Result<()> {
        if self.batch.bytes() >= self.batch_bytes { self.flush().await } else { Ok(()) }
    }

    /// Returns the bounds of all buckets that a histogram has had.
    pub(super) async fn list_bounds(&mut self, histogram: &SeriesKey) -> Result<Vec<String>> {
        self.flush().await?;
        self.writer.list_tag_values(self.session, &histogram.derive("_bucket", None).decode(), "le").await
    }

    pub(super) async fn flush(&mut self) -> Result<()> {
        self.writer.write(self.session, Arc::new(std::mem::take(&mut self.batch))).await.map(drop)
    }
}
