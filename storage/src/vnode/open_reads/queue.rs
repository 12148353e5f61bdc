//! Holds the batches that a scan has read before its client asked for them, in memory or in a temporary file.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use arrow::array::RecordBatch;
use arrow::error::ArrowError;
use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;

use super::temporary_file::{Extent, TemporaryFile, TemporaryFolder};
use super::{OpenReads, Reader, ReaderHandle};
use crate::halt::Halt;
use crate::vnode::read::view::View;

/// A batch that has waited in a queue.
pub enum QueuedBatch {
    /// It stayed in memory.
    Ready(RecordBatch),
    /// It was moved to a temporary file.
    Stored(StoredBatch),
}

/// A batch in a temporary file.
pub struct StoredBatch {
    file: Arc<TemporaryFile>,
    extent: Extent,
}

impl StoredBatch {
    /// Reads the batch. Blocks.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    pub fn read(&self) -> Result<RecordBatch, Halt> {
        let bytes = self.file.read(self.extent)?;
        let batch = StreamReader::try_new(bytes.as_slice(), None).ok().and_then(|mut reader| reader.next()?.ok());
        batch.ok_or_else(|| Halt::corrupt("a temporary file of a scan"))
    }
}

/// Batches in the order of their scan.
#[derive(Default)]
pub(super) struct BatchQueue {
    stored: VecDeque<StoredBatch>,
    /// These follow the stored ones.
    pub(super) ready: VecDeque<RecordBatch>,
}

impl BatchQueue {
    pub(super) fn pop(&mut self) -> Option<QueuedBatch> {
        self.stored.pop_front().map(QueuedBatch::Stored).or_else(|| self.ready.pop_front().map(QueuedBatch::Ready))
    }

    /// Moves all batches to a temporary file.
    pub(super) fn store(&mut self, folder: &TemporaryFolder<'_>) -> Result<(), Halt> {
        while let Some(batch) = self.ready.pop_front() {
            let file = match self.stored.back() {
                Some(last) => Arc::clone(&last.file),
                None => TemporaryFile::create(folder)?,
            };
            let bytes = encode(&batch).map_err(|error| Halt::disk("encode a batch", std::io::Error::other(error)))?;
            let extent = file.append(&bytes, folder)?;
            self.stored.push_back(StoredBatch { file, extent });
        }
        Ok(())
    }
}

fn encode(batch: &RecordBatch) -> Result<Vec<u8>, ArrowError> {
    let mut writer = StreamWriter::try_new(Vec::new(), batch.schema_ref())?;
    writer.write(batch)?;
    writer.into_inner()
}

impl Reader for BatchQueue {
    fn views(&mut self) -> Vec<&mut View> {
        Vec::new()
    }

    fn working_bytes(&self) -> usize {
        self.ready.iter().map(RecordBatch::get_array_memory_size).sum()
    }

    fn suspend(&mut self, folder: &TemporaryFolder<'_>) -> Result<bool, Halt> {
        self.store(folder).map(|()| true)
    }

    fn abandon(&mut self) {
        *self = Self::default();
    }
}

/// Batches that wait for a client. They are charged and moved to disk like the rows of an open scan.
pub struct ReadAhead(ReaderHandle<BatchQueue>);

impl ReadAhead {
    /// Queues `batches`.
    #[must_use]
    pub fn new(batches: VecDeque<RecordBatch>, reads: &Arc<OpenReads>) -> Self {
        Self(reads.register(BatchQueue { stored: VecDeque::new(), ready: batches }, Weak::new()))
    }

    /// Takes the next batch.
    ///
    /// # Errors
    ///
    /// If the batches had to leave memory, and could not be written to disk.
    pub fn pop(&self) -> Result<Option<QueuedBatch>, Halt> {
        self.0.with(BatchQueue::pop)
    }
}
