//! Buffers bytes that can be sent only when all are known. Beyond a small amount, they go to a temporary file.

use std::io::Write;
use std::sync::Arc;

use datafusion::execution::{SpillFile, SpillWriter};
use futures::future::BoxFuture;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use model::{Error, Result};
use sql_context::error::from_datafusion;
use sql_context::memory::SqlMemory;

const IN_MEMORY_BYTES_MAX: usize = 256 << 10;

/// Bytes that are written once and then read once. The file counts towards the limits of temporary files.
pub struct Spool {
    memory: SqlMemory,
    file: Option<(Arc<dyn SpillFile>, Box<dyn SpillWriter>)>,
    /// The bytes after those in the file.
    tail: Vec<u8>,
}

impl Spool {
    /// Creates an empty buffer.
    #[must_use]
    pub fn new(memory: SqlMemory) -> Self {
        Self { memory, file: None, tail: Vec::new() }
    }

    /// Appends bytes.
    ///
    /// # Errors
    ///
    /// A disk error, or 53400 if temporary files would exceed their limit. The buffer is then unusable.
    pub fn push<'a>(&'a mut self, bytes: &'a [u8]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.tail.extend_from_slice(bytes);
            if self.tail.len() < IN_MEMORY_BYTES_MAX {
                return Ok(());
            }
            let memory = self.memory.clone();
            let open = self.file.take();
            let tail = std::mem::take(&mut self.tail);
            let write = move || {
                let (file, mut writer) = match open {
                    Some(open) => open,
                    None => {
                        let file = memory.runtime().disk_manager.create_tmp_file("a response")?;
                        (Arc::clone(&file), file.open_writer()?)
                    }
                };
                writer.write_all(&tail)?;
                writer.flush()?;
                Ok((file, writer))
            };
            self.file =
                Some(tokio::task::spawn_blocking(write).await.map_err(Error::internal)?.map_err(from_datafusion)?);
            Ok(())
        })
    }

    /// Returns the contents in pieces. The buffer must outlive the stream.
    pub fn read(&mut self) -> impl Stream<Item = Result<Vec<u8>>> + Send + Unpin {
        let stored = stream::iter(self.file.as_ref().map(|(file, _)| file.read_stream())).try_flatten();
        stored
            .map_ok(Vec::from)
            .map_err(from_datafusion)
            .chain(stream::iter([Ok(std::mem::take(&mut self.tail))]))
            .boxed()
    }
}
