//! Encodes the response of remote read in little memory.
//!
//! The response is one Snappy block, which starts with its length. So the series are compressed as they are read, and
//! wait in a [`Spool`] until the length is known. Blocks without their lengths can be concatenated.

use std::collections::BTreeMap;

use futures::TryStreamExt;
use model::{Error, Result, fail};
use sql::Spool;
use sql_context::memory::SqlMemory;

use super::protobuf::{Field, encode_message, push_field_start, push_varint};
use super::remote_write::{LABEL_NAME, LABEL_VALUE, SAMPLE_TIME, SAMPLE_VALUE, SERIES_LABELS, SERIES_SAMPLES};
use crate::http::response::ResponseWriter;

/// The amount that Snappy compresses at a time.
const BLOCK_BYTES: usize = 64 << 10;
/// The limit of Protocol Buffers.
const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;
/// The field numbers of `prometheus.ReadResponse` and `prometheus.QueryResult`.
const RESULTS: u64 = 1;
const SERIES: u64 = 1;

pub(super) type Labels = BTreeMap<String, String>;
/// A time in nanoseconds, and the bits of its value.
pub(super) type Sample = (i64, u64);

/// The results of the queries of one request.
pub(super) struct ReadResponse {
    spool: Spool,
    /// The bytes that have yet to be compressed.
    block: Vec<u8>,
    /// The size of the bytes in `spool`, before and after compression.
    size: (usize, usize),
    /// The value of `size` at the end of each result.
    result_ends: Vec<(usize, usize)>,
}

impl ReadResponse {
    pub(super) fn new(memory: SqlMemory) -> Self {
        Self { spool: Spool::new(memory), block: Vec::new(), size: (0, 0), result_ends: Vec::new() }
    }

    /// Adds a series with the last sample of each millisecond.
    pub(super) async fn add_series(&mut self, labels: &Labels, mut samples: Vec<Sample>) -> Result<()> {
        samples.sort_unstable();
        samples.iter_mut().for_each(|(time, _)| *time = time.div_euclid(1_000_000));
        samples.dedup_by(|next, previous| (next.0 == previous.0).then(|| *previous = *next).is_some());
        let labels: Vec<u8> = labels.iter().flat_map(encode_label).collect();
        let sample_bytes: usize = samples.iter().map(|(time, _)| 2 + measure_sample(*time)).sum();
        push_field_start(&mut self.block, SERIES, labels.len() + sample_bytes);
        self.block.extend(labels);
        for (time, bits) in samples {
            push_field_start(&mut self.block, SERIES_SAMPLES, measure_sample(time));
            push_varint(&mut self.block, SAMPLE_VALUE << 3 | 1);
            self.block.extend_from_slice(&bits.to_le_bytes());
            push_varint(&mut self.block, SAMPLE_TIME << 3);
            push_varint(&mut self.block, time.cast_unsigned());
            if self.block.len() >= BLOCK_BYTES {
                self.flush().await?;
            }
        }
        Ok(())
    }

    pub(super) async fn end_result(&mut self) -> Result<()> {
        self.flush().await?;
        self.result_ends.push(self.size);
        Ok(())
    }

    async fn flush(&mut self) -> Result<()> {
        let packed = compress(&self.block)?;
        self.size = (self.size.0 + self.block.len(), self.size.1 + packed.len());
        if self.size.0 > RESPONSE_BYTES_MAX {
            fail!(ProgramLimitExceeded, "the result exceeds 2 GiB: select fewer series or a shorter time");
        }
        self.block.clear();
        self.spool.push(&packed).await
    }

    pub(super) async fn send(mut self, mut out: ResponseWriter) -> Result<()> {
        let mut results = Vec::new();
        let mut start = (0, 0);
        let mut total = self.size.0;
        for end in self.result_ends {
            let mut head = Vec::new();
            push_field_start(&mut head, RESULTS, end.0 - start.0);
            results.push((compress(&head)?, end.1 - start.1));
            (start, total) = (end, total + head.len());
        }
        push_varint(&mut out.buffer, total as u64);
        let mut pieces = self.spool.read();
        let mut piece = bytes::Bytes::new();
        for (head, mut unsent) in results {
            out.buffer.extend(head);
            while unsent > 0 {
                if piece.is_empty() {
                    piece = pieces
                        .try_next()
                        .await?
                        .ok_or_else(|| Error::internal("a temporary file is too short"))?
                        .into();
                }
                let part = piece.split_to(unsent.min(piece.len()));
                unsent -= part.len();
                out.buffer.extend_from_slice(&part);
                out.flush_if_full().await?;
            }
        }
        out.close().await
    }
}

/// Returns a Snappy block without the varint of its length.
fn compress(bytes: &[u8]) -> Result<Vec<u8>> {
    let mut packed = snap::raw::Encoder::new().compress_vec(bytes).map_err(Error::internal)?;
    Ok(packed.split_off(measure_varint(bytes.len() as u64)))
}

fn measure_varint(value: u64) -> usize {
    (value | 1).ilog2() as usize / 7 + 1
}

/// Returns the size of two field numbers, a double and the time.
fn measure_sample(time_ms: i64) -> usize {
    2 + size_of::<f64>() + measure_varint(time_ms.cast_unsigned())
}

fn encode_label((name, value): (&String, &String)) -> Vec<u8> {
    let label =
        encode_message(&[(LABEL_NAME, Field::Bytes(name.as_bytes())), (LABEL_VALUE, Field::Bytes(value.as_bytes()))]);
    encode_message(&[(SERIES_LABELS, Field::Bytes(&label))])
}
