//! Builds JSON responses, and streams long ones with backpressure.

use std::io;
use std::sync::Arc;

use arrow::array::{RecordBatch, StringArray};
use axum::body::Body;
use axum::http::{HeaderName, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::TryStreamExt;
use model::{Result, error};
use serde::Serialize;
use sql::values::Rows;
use syntax::pgvalue::{ValueSettings, column_text};
use tokio::sync::mpsc;

use super::login::Client;

/// The amount of output that is sent at once.
const CHUNK_BYTES: usize = 64 << 10;
/// The number of rows that are converted to text at once.
const SLICE_ROWS: usize = 512;

fn list_headers(content_type: &'static str) -> [(HeaderName, &'static str); 3] {
    [
        (header::CONTENT_TYPE, content_type),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ]
}

pub(super) fn respond_json(body: &serde_json::Value) -> Response {
    (list_headers("application/json"), body.to_string()).into_response()
}

/// The sending end of a streamed response. Dropping it without [`Self::close`] breaks the connection, so that a client
/// cannot mistake a part of the response for all of it.
pub(super) struct ResponseWriter {
    client: Client,
    /// Carries the chunks, and `None` after the last one.
    chunks: mpsc::Sender<Option<Bytes>>,
    pub(super) buffer: Vec<u8>,
    pub(super) sent_bytes: usize,
}

/// Responds with the output of `produce`. If the client leaves, its statement is interrupted and its output fails.
pub(super) fn respond_streaming<F>(
    client: Client,
    content_type: &'static str,
    produce: impl FnOnce(ResponseWriter) -> F,
) -> Response
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let (chunks, mut receiver) = mpsc::channel(1);
    let producing = Box::pin(produce(ResponseWriter { client, chunks, buffer: Vec::new(), sent_bytes: 0 }));
    // A task of its own notices timeouts and KILL even while the client does not read.
    tokio::spawn(producing);
    let body = futures::stream::poll_fn(move |context| {
        receiver
            .poll_recv(context)
            .map(|chunk| chunk.ok_or_else(|| io::Error::other("the statement failed")).transpose())
    });
    (list_headers(content_type), Body::from_stream(body)).into_response()
}

impl ResponseWriter {
    pub(super) fn put(&mut self, text: &str) {
        self.buffer.extend_from_slice(text.as_bytes());
    }

    pub(super) fn put_json(&mut self, value: &impl Serialize) {
        serde_json::to_writer(&mut self.buffer, value).expect("text and numbers can be written to memory");
    }

    pub(super) async fn flush_if_full(&mut self) -> Result<()> {
        if self.buffer.len() >= CHUNK_BYTES { self.flush().await } else { Ok(()) }
    }

    /// Sends the buffered output. Dropping the future leaves it in the buffer.
    pub(super) async fn flush(&mut self) -> Result<()> {
        let permit = wait_for_room(&self.client, &self.chunks).await?;
        self.sent_bytes += self.buffer.len();
        permit.send(Some(std::mem::take(&mut self.buffer).into()));
        Ok(())
    }

    pub(super) async fn close(mut self) -> Result<()> {
        self.flush().await?;
        wait_for_room(&self.client, &self.chunks).await?.send(None);
        Ok(())
    }
}

async fn wait_for_room<'a, T>(client: &Client, chunks: &'a mpsc::Sender<T>) -> Result<mpsc::Permit<'a, T>> {
    let room = client.slot.await_client(chunks.reserve()).await;
    room.ok().and_then(Result::ok).ok_or_else(|| error!(ConnectionFailure, "the client does not read the response"))
}

/// Converts the rows of a result to PostgreSQL's text format, a few at a time.
pub(super) struct TextRows {
    pub(super) rows: Rows,
    settings: Arc<ValueSettings>,
    rest: Option<RecordBatch>,
}

impl TextRows {
    pub(super) fn new(rows: Rows, settings: ValueSettings) -> Self {
        Self { rows, settings: Arc::new(settings), rest: None }
    }

    /// Returns the next rows, and the text of each of their columns.
    pub(super) async fn read_slice(&mut self) -> Result<Option<(RecordBatch, Vec<StringArray>)>> {
        let batch = loop {
            tokio::task::consume_budget().await;
            if let Some(batch) = self.rest.take().filter(|batch| batch.num_rows() > 0) {
                break batch;
            }
            let Some(batch) = self.rows.stream.try_next().await? else { return Ok(None) };
            self.rest = Some(batch);
        };
        let slice = batch.slice(0, batch.num_rows().min(SLICE_ROWS));
        self.rest = Some(batch.slice(slice.num_rows(), batch.num_rows() - slice.num_rows()));
        let columns = slice.columns().iter().zip(self.rows.columns.iter());
        let texts = columns
            .map(|(values, column)| column_text(values, column.pg_type, &self.settings))
            .collect::<Result<_>>()?;
        Ok(Some((slice, texts)))
    }
}
