//! Streams result rows to the client, with at most [`super::output::FLUSH_BYTES`] and one batch in memory. A client
//! that stops reading pauses the stream (backpressure).

use std::sync::Arc;

use arrow::array::RecordBatch;
use futures::StreamExt;
use model::error::Subject;
use model::{Error, Result, error};
use sql::values::Rows;
use syntax::charset::{Charset, ValueKind};
use syntax::pgtype::OutputColumn;
use syntax::pgvalue::{BatchEncoder, CopyEncoder, CopyFormat, RowEncoder, ValueSettings};
use tokio::io::AsyncWrite;

use super::guard::WireError;
use super::output::{FLUSH_BYTES, Output};

/// A query result that is being sent to the client, and can be suspended partway.
pub(crate) struct ResultCursor {
    rows: Rows,
    encoder: RowEncoder,
    /// The kind of each column, for converting text to the client's encoding.
    value_kinds: Vec<ValueKind>,
    batch: Option<CurrentBatch>,
    done: bool,
}

/// The record batch that a cursor is sending, and the position in it.
struct CurrentBatch {
    source: RecordBatch,
    encoder: BatchEncoder,
    next: usize,
    rows: usize,
}

/// The reason why a fetch ended.
pub(crate) enum FetchOutcome {
    /// All rows were sent. Holds the command tag.
    End(String),
    /// The row limit was reached.
    Suspended,
}

impl ResultCursor {
    /// Creates a cursor over `rows`. `binary` returns whether the column at an index is in binary format.
    pub(crate) fn new(rows: Rows, binary: impl Fn(usize) -> bool, settings: Arc<ValueSettings>) -> Self {
        let rows = rows.with_padding();
        let columns: Vec<_> =
            rows.columns.iter().enumerate().map(|(at, column)| (column.pg_type, binary(at))).collect();
        let value_kinds = columns.iter().map(|(pg_type, binary)| ValueKind::classify(*pg_type, *binary)).collect();
        let encoder = RowEncoder::new(columns, settings);
        Self { rows, encoder, value_kinds, batch: None, done: false }
    }

    /// Returns the rows that have not been sent yet.
    pub(crate) fn into_remaining(self) -> Rows {
        let unsent = self.batch.map(|batch| Ok(batch.source.slice(batch.next, batch.rows - batch.next)));
        Rows { stream: futures::stream::iter(unsent).chain(self.rows.stream).boxed(), ..self.rows }
    }

    /// Sends at most `limit` rows. The future may be dropped at any await, but the cursor is unusable afterwards.
    pub(crate) async fn fetch<W: AsyncWrite + Unpin>(
        &mut self,
        output: &mut Output<W>,
        limit: Option<u64>,
    ) -> Result<FetchOutcome, WireError> {
        let mut sent = 0;
        while limit != Some(sent) {
            let Some(batch) = &mut self.batch else {
                if self.done || !self.next_batch().await? {
                    self.done = true;
                    return Ok(FetchOutcome::End(command_tag(self.rows.tag, sent)));
                }
                continue;
            };

            while batch.next < batch.rows && limit != Some(sent) {
                let rows_left = limit.and_then(|limit| usize::try_from(limit - sent).ok()).unwrap_or(usize::MAX);
                let rows = batch.next..batch.rows.min(batch.next.saturating_add(rows_left));
                let charset = output.charset;
                let at = output.buffer().len();
                let row_count = batch.encoder.put_data_rows(rows, FLUSH_BYTES, output.buffer())?;
                charset.convert_data_rows(output.buffer(), at, &self.value_kinds)?;
                batch.next += row_count;
                sent += row_count as u64;
                if output.buffer().len() >= FLUSH_BYTES {
                    output.flush().await?;
                }
            }

            if batch.next == batch.rows {
                self.batch = None;
            }
        }
        Ok(FetchOutcome::Suspended)
    }

    /// Loads the next batch. Returns false at the end of the result.
    async fn next_batch(&mut self) -> Result<bool, WireError> {
        tokio::task::consume_budget().await;
        let Some(batch) = self.rows.stream.next().await.transpose()? else { return Ok(false) };
        if batch.num_rows() > 0 {
            let encoder = self.encoder.prepare_batch(&batch)?;
            let rows = batch.num_rows();
            self.batch = Some(CurrentBatch { source: batch, encoder, next: 0, rows });
        }
        Ok(true)
    }
}

/// Returns the command tag for a result of `rows` rows. The tags of SHOW and EXPLAIN have no count.
pub(crate) fn command_tag(word: &str, rows: u64) -> String {
    match word {
        "SHOW" | "EXPLAIN" => word.to_owned(),
        counted => format!("{counted} {rows}"),
    }
}

/// Checks that the result columns still have the types that were described to the client.
pub(crate) fn check_result_types(described: &[OutputColumn], actual: &[OutputColumn]) -> Result<()> {
    let types = |columns: &[OutputColumn]| columns.iter().map(OutputColumn::describe_type).collect::<Vec<_>>();
    if types(described) == types(actual) {
        return Ok(());
    }
    // pgjdbc recognizes this error by its routine, and prepares the statement again automatically.
    let subject = Subject { routine: Some("RevalidateCachedQuery"), ..Subject::default() };
    Err(error!(FeatureNotSupported, "cached plan must not change result type")
        .with_subject(subject)
        .with_hint("A table was altered after the statement was prepared: prepare it again."))
}

/// Sends rows as COPY data, and returns the command tag.
pub(crate) async fn copy_out<W: AsyncWrite + Unpin>(
    mut rows: Rows,
    (format, charset): (CopyFormat, Charset),
    settings: Arc<ValueSettings>,
    output: &mut Output<W>,
) -> Result<String, WireError> {
    rows = rows.with_padding();
    let columns: Vec<_> = rows.columns.iter().map(|column| (column.name.clone(), column.pg_type)).collect();
    let mut encoder = CopyEncoder::new(&columns, format, settings);
    let is_binary = encoder.is_binary();
    let value_kinds: Vec<ValueKind> =
        columns.iter().map(|(_, pg_type)| ValueKind::classify(*pg_type, is_binary)).collect();
    output.put_copy_out(columns.len(), is_binary);
    let to_wire_result = |result: Result<(), Error>| result.map_err(WireError::from);

    // Use PostgreSQL's framing: the header line is a separate message, but the binary signature shares a message with
    // the data after it.
    let mut pending = bytes::BytesMut::new();
    encoder.put_header(&mut pending);
    if !is_binary && !pending.is_empty() {
        charset.convert_text(&mut pending, 0)?;
        let header = pending.split();
        to_wire_result(output.put_frame(b'd', |body| {
            body.extend_from_slice(&header);
            Ok(())
        }))?;
    }

    let mut sent = 0u64;
    while let Some(batch) = rows.stream.next().await.transpose()? {
        tokio::task::consume_budget().await;
        let prepared = encoder.prepare_batch(&batch)?;
        for row in 0..batch.num_rows() {
            to_wire_result(output.put_frame(b'd', |body| {
                body.extend_from_slice(&pending);
                let at = body.len();
                encoder.put_row(&prepared, row, body)?;
                if is_binary { charset.convert_fields(body, at, &value_kinds) } else { charset.convert_text(body, at) }
            }))?;
            pending.clear();
            sent += 1;
            output.flush_if_full().await?;
        }
    }

    encoder.put_trailer(&mut pending);
    if !pending.is_empty() {
        to_wire_result(output.put_frame(b'd', |body| {
            body.extend_from_slice(&pending);
            Ok(())
        }))?;
    }
    output.put(&pgwire::messages::copy::CopyDone::new());
    Ok(format!("COPY {sent}"))
}
