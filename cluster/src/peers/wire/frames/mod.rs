//! The wire encoding of scans: the request, including a transaction's uncommitted changes, and the result rows.
//!
//! The rows are one Arrow IPC stream, split into frames at message boundaries. Each frame starts with a kind byte:
//!
//! - [`STARTED`]: the scan has started.
//! - [`ROWS`]: the IPC messages of one batch. The first such frame also has the schema.
//! - [`FAILED`]: the scan has ended with an error.
//! - [`DONE`]: the scan is complete.

use std::io;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanArray, RecordBatch};
use arrow::buffer::{BooleanBuffer, Buffer};
use arrow::datatypes::{Field, Schema};
use arrow::ipc::reader::StreamDecoder;
use arrow::ipc::writer::StreamWriter;
use bytes::{BufMut, Bytes, BytesMut};
use futures::stream::{self, Stream, StreamExt};
use model::scan::{RowStream, ScanRequest};
use model::second_key::SecondKey;
use model::write::{Change, Keys, NewTable, Overlay, RowBatch, TableRef, Tables, WriteColumn};
use model::{ColumnId, DataType, Error, Result, Suid, TimeRange, Value, VgroupId};
use serde::{Deserialize, Serialize};
use tonic::Status;

use crate::codec::{decode, encode};
use crate::peers::RemoteError;

const STARTED: u8 = 0;
const ROWS: u8 = 1;
const FAILED: u8 = 2;
const DONE: u8 = 3;

/// A scan request in serializable form.
#[derive(Serialize, Deserialize)]
pub(super) struct PackedScan {
    vgroup: VgroupId,
    request: ScanRequest,
    overlay: Vec<PackedChange>,
}

/// The serializable form of one uncommitted change, which is sent with a scan so that a transaction sees its own
/// writes. Arrays are encoded as an Arrow IPC stream.
#[derive(Serialize, Deserialize)]
enum PackedChange {
    Rows { suid: Suid, version: u32, tables: Vec<TableRef>, ordinals: Vec<u32>, keys: Keys, columns: PackedColumns },
    CreateTables { suid: Suid, tables: Vec<NewTable>, if_not_exists: bool },
    DropTables { suid: Suid, names: Vec<String> },
    DropRelation { suid: Suid },
    SetTags { suid: Suid, name: String, values: Vec<(ColumnId, Value)> },
    DeleteRange { suid: Suid, tables: Tables, range: TimeRange },
    DeleteKeys { suid: Suid, ordinals: Vec<u32>, names: Vec<String>, keys: Vec<i64> },
    DeleteCompositeKeys(Suid, Vec<u32>, Vec<String>, Vec<i64>, Vec<SecondKey>),
}

/// The columns of a row batch in serializable form. `headers` has each column's id, its type, and whether its values in
/// `arrays` are followed by a mask of the rows that do not specify the column.
#[derive(Serialize, Deserialize)]
struct PackedColumns {
    headers: Vec<(ColumnId, DataType, bool)>,
    arrays: Vec<u8>,
}

/// Returns the uncommitted changes (the overlay) that a scan must see, if this kind of request has them.
fn overlay_mut(request: &mut ScanRequest) -> Option<&mut Overlay> {
    match request {
        ScanRequest::Rows(rows) | ScanRequest::Top(rows, _) | ScanRequest::AnyOf(rows, _) => Some(&mut rows.overlay),
        ScanRequest::Aggregate(aggregate) => Some(&mut aggregate.rows.overlay),
        ScanRequest::Keyed(keyed) => Some(&mut keyed.rows.overlay),
        ScanRequest::Tags(_) | ScanRequest::Statistics(_) | ScanRequest::Chunks(..) | ScanRequest::Reserved(_) => None,
        ScanRequest::Watchers(_) | ScanRequest::Taken(_) | ScanRequest::TagLookup(..) | ScanRequest::Snapshot(..) => {
            None
        }
        ScanRequest::AtSnapshot(_, request) => overlay_mut(request),
    }
}

/// Converts a scan request to its serializable form.
pub(super) fn pack(vgroup: VgroupId, mut request: ScanRequest) -> io::Result<PackedScan> {
    let changes = overlay_mut(&mut request).map(std::mem::take).unwrap_or_default();
    let overlay = changes.iter().map(|change| pack_change(change)).collect::<io::Result<_>>()?;
    Ok(PackedScan { vgroup, request, overlay })
}

/// Restores the scan request that [`pack`] converted.
pub(super) fn unpack(packed: PackedScan) -> io::Result<(VgroupId, ScanRequest)> {
    let PackedScan { vgroup, mut request, overlay: changes } = packed;
    let changes = changes.into_iter().map(|change| unpack_change(change).map(Arc::new)).collect::<io::Result<_>>()?;
    if let Some(overlay) = overlay_mut(&mut request) {
        *overlay = changes;
    }
    Ok((vgroup, request))
}

fn pack_change(change: &Change) -> io::Result<PackedChange> {
    Ok(match change.clone() {
        Change::Watch(_) => return Err(io::Error::other("a transaction cannot change a watcher")),
        Change::Rows(rows) => PackedChange::Rows {
            suid: rows.suid,
            version: rows.version,
            columns: pack_columns(&rows)?,
            tables: rows.tables,
            ordinals: rows.ordinals,
            keys: rows.keys,
        },
        Change::CreateTables { suid, tables, if_not_exists } => {
            PackedChange::CreateTables { suid, tables, if_not_exists }
        }
        Change::DropTables { suid, names } => PackedChange::DropTables { suid, names },
        Change::DropRelation { suid } => PackedChange::DropRelation { suid },
        Change::SetTags { suid, name, values } => PackedChange::SetTags { suid, name, values },
        Change::DeleteRange { suid, tables, range } => PackedChange::DeleteRange { suid, tables, range },
        Change::DeleteKeys { suid, ordinals, names, keys, second_keys } if !second_keys.is_empty() => {
            PackedChange::DeleteCompositeKeys(suid, ordinals, names, keys, second_keys)
        }
        Change::DeleteKeys { suid, ordinals, names, keys, .. } => {
            PackedChange::DeleteKeys { suid, ordinals, names, keys }
        }
    })
}

fn unpack_change(change: PackedChange) -> io::Result<Change> {
    Ok(match change {
        PackedChange::Rows { suid, version, tables, ordinals, keys, columns } => {
            let columns = unpack_columns(columns, keys.len())?;
            Change::Rows(RowBatch { suid, version, tables, ordinals, keys, columns })
        }
        PackedChange::CreateTables { suid, tables, if_not_exists } => {
            Change::CreateTables { suid, tables, if_not_exists }
        }
        PackedChange::DropTables { suid, names } => Change::DropTables { suid, names },
        PackedChange::DropRelation { suid } => Change::DropRelation { suid },
        PackedChange::SetTags { suid, name, values } => Change::SetTags { suid, name, values },
        PackedChange::DeleteRange { suid, tables, range } => Change::DeleteRange { suid, tables, range },
        PackedChange::DeleteKeys { suid, ordinals, names, keys } => {
            Change::DeleteKeys { suid, ordinals, names, keys, second_keys: Vec::new() }
        }
        PackedChange::DeleteCompositeKeys(suid, ordinals, names, keys, second_keys) => {
            Change::DeleteKeys { suid, ordinals, names, keys, second_keys }
        }
    })
}

fn pack_columns(rows: &RowBatch) -> io::Result<PackedColumns> {
    let mut heads = Vec::with_capacity(rows.columns.len());
    let mut arrays: Vec<ArrayRef> = Vec::with_capacity(rows.columns.len());
    for column in &rows.columns {
        heads.push((column.id, column.data_type, column.absent.is_some()));
        arrays.push(column.values.clone());
        if let Some(absent) = &column.absent {
            arrays.push(Arc::new(BooleanArray::new(absent.clone(), None)));
        }
    }
    if arrays.is_empty() {
        return Ok(PackedColumns { headers: heads, arrays: Vec::new() });
    }
    let field = |(at, array): (usize, &ArrayRef)| Field::new(at.to_string(), array.data_type().clone(), true);
    let schema = Arc::new(Schema::new(arrays.iter().enumerate().map(field).collect::<Vec<_>>()));
    let batch = RecordBatch::try_new(schema, arrays).map_err(io::Error::other)?;
    let mut writer = StreamWriter::try_new(Vec::new(), &batch.schema()).map_err(io::Error::other)?;
    writer.write(&batch).map_err(io::Error::other)?;
    Ok(PackedColumns { headers: heads, arrays: writer.into_inner().map_err(io::Error::other)? })
}

fn unpack_columns(packed: PackedColumns, rows: usize) -> io::Result<Vec<WriteColumn>> {
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, "the uncommitted rows in a scan request are corrupt");
    if packed.headers.is_empty() {
        return Ok(Vec::new());
    }

    let mut bytes = Buffer::from_vec(packed.arrays);
    let batch = StreamDecoder::new().decode(&mut bytes).map_err(io::Error::other)?.ok_or_else(damaged)?;
    let expected_arrays = packed.headers.iter().map(|(.., absent)| 1 + usize::from(*absent)).sum::<usize>();
    if batch.num_columns() != expected_arrays || batch.num_rows() != rows {
        return Err(damaged());
    }

    let mut arrays = batch.columns().iter();
    let mut columns = Vec::with_capacity(packed.headers.len());
    for (id, data_type, has_absent) in packed.headers {
        let values = arrays.next().ok_or_else(damaged)?.clone();
        let absent: Option<BooleanBuffer> = match has_absent {
            false => None,
            true => {
                let array = arrays.next().and_then(|array| array.as_any().downcast_ref::<BooleanArray>());
                Some(array.ok_or_else(damaged)?.values().clone())
            }
        };
        columns.push(WriteColumn { id, data_type, values, absent });
    }
    Ok(columns)
}

fn encode_frame(kind: u8, body: &[u8]) -> Bytes {
    let mut frame = BytesMut::with_capacity(1 + body.len());
    frame.put_u8(kind);
    frame.put_slice(body);
    frame.freeze()
}

fn encode_error(error: Error) -> Bytes {
    encode_frame(FAILED, &encode(&RemoteError::from(error)))
}

/// Encodes the result of a scan as a stream of frames, which are produced on demand.
pub(super) fn encode_stream(rows: Result<RowStream>) -> impl Stream<Item = Bytes> + Send {
    let (first, rows) = match rows {
        Ok(rows) => (encode_frame(STARTED, &[]), Some((rows, None))),
        Err(error) => (encode_error(error), None),
    };
    let rest = stream::unfold(rows, |sending: Option<(RowStream, Option<StreamWriter<Vec<u8>>>)>| async move {
        let (mut rows, mut writer) = sending?;
        match rows.next().await {
            None => Some((encode_frame(DONE, &[]), None)),
            Some(Err(error)) => Some((encode_error(error), None)),
            Some(Ok(batch)) => match encode_batch(&batch, &mut writer) {
                Ok(frame) => Some((frame, Some((rows, writer)))),
                Err(error) => Some((encode_error(Error::internal(error)), None)),
            },
        }
    });
    stream::once(async move { first }).chain(rest)
}

/// Encodes a batch as the next frame of the IPC stream.
fn encode_batch(
    batch: &RecordBatch,
    writer: &mut Option<StreamWriter<Vec<u8>>>,
) -> std::result::Result<Bytes, arrow::error::ArrowError> {
    let writer = match writer {
        Some(writer) => writer,
        None => writer.insert(StreamWriter::try_new(vec![ROWS], &batch.schema())?),
    };
    writer.write(batch)?;
    Ok(Bytes::from(std::mem::replace(writer.get_mut(), vec![ROWS])))
}

/// A decoded frame of a scan's result stream.
pub(super) enum Frame {
    /// The scan has started.
    Started,
    /// A batch of rows.
    Rows(RecordBatch),
    /// The scan has ended with this error.
    Failed(Error),
}

/// Decodes the frames of one scan.
pub(super) struct FrameDecoder<S> {
    stream: S,
    decoder: StreamDecoder,
    /// The part of the last frame that is not decoded yet.
    remaining: Buffer,
    done: bool,
}

impl<S: Stream<Item = std::result::Result<Bytes, Status>> + Unpin> FrameDecoder<S> {
    pub(super) fn new(stream: S) -> Self {
        Self { stream, decoder: StreamDecoder::new(), remaining: Buffer::from_vec(Vec::<u8>::new()), done: false }
    }

    /// Returns the next frame. Returns `None` only after the sender has marked the scan as complete; any other end of
    /// the stream is an error.
    pub(super) async fn next(&mut self) -> Option<std::result::Result<Frame, String>> {
        loop {
            if !self.remaining.is_empty() {
                match self.decoder.decode(&mut self.remaining) {
                    Ok(Some(batch)) => return Some(Ok(Frame::Rows(batch))),
                    Ok(None) => {}
                    Err(error) => return Some(Err(error.to_string())),
                }
            }
            let frame = match self.stream.next().await {
                Some(Ok(frame)) => frame,
                Some(Err(status)) => return Some(Err(status.message().to_owned())),
                None if self.done => return None,
                None => return Some(Err("the connection was closed".to_owned())),
            };
            match frame.first() {
                Some(&STARTED) => return Some(Ok(Frame::Started)),
                Some(&ROWS) => self.remaining = Buffer::from(frame.slice(1..)),
                Some(&DONE) => self.done = true,
                Some(&FAILED) => {
                    self.done = true;
                    let refusal: io::Result<RemoteError> = decode(&frame[1..]);
                    return Some(
                        refusal.map(|refusal| Frame::Failed(refusal.into())).map_err(|error| error.to_string()),
                    );
                }
                _ => return Some(Err("received a frame of unknown kind".to_owned())),
            }
        }
    }
}

#[cfg(test)]
mod tests;
