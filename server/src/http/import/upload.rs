//! Reads the body of an import request: one line of JSON, and then a file that may be compressed with gzip.

use std::io::Write;

use bytes::{Buf, Bytes};
use flate2::write::MultiGzDecoder;
use model::error;
use serde::de::DeserializeOwned;

use crate::http::body::{BodyReader, check_size};
use crate::http::error::HttpResult;
use crate::import::{GZIP_MAGIC, SAMPLE_BYTES};

/// The maximum size of the line of JSON.
const REQUEST_BYTES_MAX: u64 = 1 << 20;

/// The body of an import request.
pub(super) struct Upload {
    body: BodyReader,
    /// Received bytes of the file that have not been returned yet.
    pending: Bytes,
    gzip: Option<Box<MultiGzDecoder<Vec<u8>>>>,
}

impl Upload {
    pub(super) fn new(body: BodyReader) -> Self {
        Self { body, pending: Bytes::new(), gzip: None }
    }

    /// Reads the line of JSON.
    pub(super) async fn read_request<T: DeserializeOwned>(&mut self) -> HttpResult<T> {
        let mut start = Vec::new();
        let mut newline = None;
        while newline.is_none_or(|at| start.len() <= at + GZIP_MAGIC.len()) {
            check_size(start.len() as u64, REQUEST_BYTES_MAX)?;
            let Some(chunk) = self.body.read_chunk().await? else { break };
            newline = newline.or_else(|| Some(start.len() + memchr::memchr(b'\n', &chunk)?));
            start.extend_from_slice(&chunk);
        }
        self.pending = start.split_off(newline.map_or(start.len(), |at| at + 1)).into();
        self.gzip = self.pending.starts_with(&GZIP_MAGIC).then(|| Box::new(MultiGzDecoder::new(Vec::new())));
        serde_json::from_slice(&start)
            .map_err(|fault| error!(InvalidParameterValue, "invalid import request: {fault}").into())
    }

    /// Returns the next unpacked bytes of the file: at least [`SAMPLE_BYTES`], unless the file ends with them.
    pub(super) async fn read_block(&mut self) -> HttpResult<Vec<u8>> {
        let damaged = |fault| error!(BadCopyFileFormat, "the file is damaged or incomplete gzip: {fault}");
        let mut block = Vec::new();
        while block.len() < SAMPLE_BYTES {
            if self.pending.is_empty() {
                let Some(chunk) = self.body.read_chunk().await? else {
                    self.gzip.take().map(|gzip| gzip.finish()).transpose().map_err(damaged)?;
                    break;
                };
                self.pending = chunk;
            } else if let Some(gzip) = &mut self.gzip {
                // One write unpacks at most one internal buffer.
                let read = gzip.write(&self.pending).and_then(|read| gzip.flush().map(|()| read)).map_err(damaged)?;
                self.pending.advance(read);
                block.append(gzip.get_mut());
                tokio::task::yield_now().await;
            } else {
                block.extend_from_slice(&std::mem::take(&mut self.pending));
            }
        }
        Ok(block)
    }

    /// Discards the rest of the body in the background. A browser reads the response only after it has sent everything.
    pub(super) fn discard_rest(mut self) {
        tokio::spawn(async move { while let Ok(Some(_)) = self.body.read_chunk().await {} });
    }
}
