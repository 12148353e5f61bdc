//! Reads the body of a request within limits of size and time, and unpacks gzip as it arrives.

use std::io::Write as _;
use std::time::{Duration, Instant};

use axum::body::{Body, BodyDataStream};
use axum::http::StatusCode;
use bytes::{Buf, Bytes};
use flate2::write::MultiGzDecoder;
use futures::StreamExt;
use model::{Error, error};
use sql_context::memory::SqlMemory;
use syntax::points::quote_input;

use super::error::{HttpError, HttpResult};
use super::login::{Client, RequestSlot};

/// The maximum size of the SQL text in a request.
pub(super) const SQL_BYTES_MAX: u64 = 16 << 20;
/// The unpacked size up to which any compression ratio is accepted.
const FREE_EXPANSION_BYTES: u64 = 4 << 20;
/// The highest compression ratio beyond that. Real metrics stay far below it, and decompression bombs reach 1,000.
const EXPANSION_MAX: u64 = 200;
/// The unit in which memory for a whole body is reserved.
const RESERVATION_BYTES: usize = 16 << 10;
/// The longest wait for memory. OpenTelemetry's exporters give up after ten seconds.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(8);

/// Yields the unpacked body of a request in small chunks.
pub(super) struct BodyReader {
    stream: BodyDataStream,
    slot: RequestSlot,
    memory: SqlMemory,
    gzip: Option<Box<MultiGzDecoder<Vec<u8>>>>,
    /// Received bytes that have not been unpacked yet.
    pending: Bytes,
    packed_bytes: u64,
    unpacked_bytes: u64,
    bytes_max: u64,
}

/// A whole body, which counts as staging memory until it is dropped.
pub(super) struct WholeBody {
    pub(super) data: Vec<u8>,
    reservations: Vec<Box<dyn Send>>,
}

impl BodyReader {
    /// Starts to read a body of at most `bytes_max` unpacked bytes, according to its `Content-Encoding`.
    pub(super) fn new(client: &Client, body: Body, bytes_max: u64) -> HttpResult<Self> {
        let gzip = match client.header("content-encoding").unwrap_or_default().to_ascii_lowercase().as_str() {
            "" | "identity" => None,
            "gzip" | "x-gzip" => Some(Box::new(MultiGzDecoder::new(Vec::new()))),
            other => return Err(unsupported_format("Content-Encoding", other, "gzip or identity")),
        };
        Ok(Self { gzip, ..Self::without_decoding(client, body, bytes_max)? })
    }

    /// Starts to read a body as it was sent.
    pub(super) fn without_decoding(client: &Client, body: Body, bytes_max: u64) -> HttpResult<Self> {
        check_size(client.header("content-length").and_then(|length| length.parse().ok()).unwrap_or(0), bytes_max)?;
        Ok(Self {
            stream: body.into_data_stream(),
            slot: client.slot.clone(),
            memory: client.memory(),
            gzip: None,
            pending: Bytes::new(),
            packed_bytes: 0,
            unpacked_bytes: 0,
            bytes_max,
        })
    }

    /// Returns the next chunk, which may be empty, or `None` at the end. Dropping the future loses no data.
    pub(super) async fn read_chunk(&mut self) -> HttpResult<Option<Bytes>> {
        if self.pending.is_empty() {
            let Some(received) = self.slot.await_client(self.stream.next()).await? else {
                self.gzip
                    .take()
                    .filter(|_| self.packed_bytes > 0)
                    .map(|gzip| gzip.finish())
                    .transpose()
                    .map_err(invalid_gzip)?;
                return Ok(None);
            };
            self.pending = received.map_err(|_| error!(ProtocolViolation, "the body of the request was cut off"))?;
        } else {
            tokio::task::yield_now().await;
        }
        let (read, chunk) = match &mut self.gzip {
            None => (self.pending.len(), self.pending.clone()),
            Some(gzip) => {
                // One write unpacks at most one internal buffer.
                let read =
                    gzip.write(&self.pending).and_then(|read| gzip.flush().map(|()| read)).map_err(invalid_gzip)?;
                (read, std::mem::take(gzip.get_mut()).into())
            }
        };
        self.pending.advance(read);
        self.packed_bytes += read as u64;
        self.unpacked_bytes += chunk.len() as u64;
        check_size(self.unpacked_bytes.max(self.packed_bytes), self.bytes_max)?;
        if self.unpacked_bytes > FREE_EXPANSION_BYTES.max(self.packed_bytes.saturating_mul(EXPANSION_MAX)) {
            return Err(error!(ProgramLimitExceeded, "the body unpacks to more than {EXPANSION_MAX} times its size")
                .with_hint("Send it in smaller parts, or without compression.")
                .into());
        }
        Ok(Some(chunk))
    }

    pub(super) async fn read_to_end(mut self) -> HttpResult<WholeBody> {
        let mut whole = WholeBody { data: Vec::new(), reservations: Vec::new() };
        while let Some(chunk) = self.read_chunk().await? {
            whole.data.extend_from_slice(&chunk);
            // A body that could never fit must not get a 503, or its sender would repeat it for ever.
            check_size(whole.data.len() as u64, self.memory.staging_max() as u64 / 2)?;
            while whole.reservations.len() < whole.data.len() / RESERVATION_BYTES {
                whole.reservations.push(self.memory.reserve_message(RESERVATION_BYTES)?);
            }
        }
        Ok(whole)
    }
}

/// Fails if one request may never have this much memory, so that its sender does not repeat it.
pub(super) fn check_memory(memory: &SqlMemory, bytes: usize) -> model::Result<()> {
    if bytes <= memory.staging_max() / 2 {
        return Ok(());
    }
    Err(error!(ProgramLimitExceeded, "the request needs more than half of the staging memory")
        .with_hint("Divide it into smaller ones, or raise the server setting \"memory\"."))
}

/// Reserves staging memory, and waits for a while if others are using it.
pub(super) async fn await_memory(memory: &SqlMemory, bytes: usize) -> model::Result<Box<dyn Send>> {
    check_memory(memory, bytes)?;
    let start = Instant::now();
    loop {
        match memory.reserve_message(bytes) {
            Err(_) if start.elapsed() < MEMORY_WAIT_MAX => tokio::time::sleep(Duration::from_millis(20)).await,
            outcome => return outcome,
        }
    }
}

/// Fails with the error for a body that is too large.
pub(super) fn check_size(bytes: u64, bytes_max: u64) -> model::Result<()> {
    if bytes <= bytes_max {
        return Ok(());
    }
    Err(error!(ProgramLimitExceeded, "the body is larger than the limit of {bytes_max} bytes")
        .with_hint("Send it in smaller parts."))
}

/// Returns the error for a header that names a format which the path does not accept.
pub(super) fn unsupported_format(header: &str, given: &str, expected: &str) -> HttpError {
    let error = error!(FeatureNotSupported, "{header} must be {expected}, not {}", quote_input(given));
    HttpError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, error)
}

fn invalid_gzip(fault: std::io::Error) -> Error {
    error!(InvalidBinaryRepresentation, "the body is damaged or incomplete gzip: {fault}")
}
