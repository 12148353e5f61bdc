//! The block format. A block holds up to 4,096 rows sorted by series id (sid) and key. It is stored as one header and a
//! few chunks of encoded columns.
//!
//! Start reading at [`encode`] and [`Header`].

mod header;
mod inspect;
mod stats;
#[cfg(test)]
mod tests;

use arrow::array::{ArrayRef, AsArray};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::DataType as Arrow;
use model::{ColumnId, DataType, Precision, Sid, Suid};

use crate::codec;
pub use crate::codec::{Coding, Keys, ROWS_MAX};
use header::ColumnLocation;
pub use header::{ColumnMeta, Header, KEYS_CHUNK, SidRun};
pub use inspect::inspect;
pub use stats::{Statistics, Sum};

/// The maximum bytes of text and binary values in a block with more than one row; see [`rows_that_fit`]. This bounds
/// the memory of a scan, which holds one block from each run (sorted file) that it merges.
pub const TEXT_BYTES_MAX: usize = 1 << 20;

/// The size at which a chunk (a group of encoded columns stored together) is full, so that the next column starts a new
/// chunk.
const CHUNK_BYTES_MIN: usize = 16 << 10;
/// The size limit of a chunk (a group of encoded columns stored together). A column that is larger by itself gets an
/// oversized chunk of its own.
const CHUNK_BYTES_MAX: usize = 32 << 10;

/// Rows to be encoded as one block. All slices and arrays have the same length, 1 to [`ROWS_MAX`].
#[derive(Clone, Debug)]
pub struct BlockInput<'a> {
    /// The id of the relation (such as a super table) that the rows belong to.
    pub suid: Suid,
    /// The unit of TIMESTAMP columns.
    pub precision: Precision,
    /// The series id of each row, in ascending order.
    pub sids: &'a [u32],
    /// The key of each row, in ascending order within a series.
    pub keys: &'a [i64],
    /// The version of each row: the hybrid logical clock time (`Stamp::hlc`) of the newest write to it.
    pub versions: &'a [u64],
    /// The compression settings for the keys.
    pub coding: Coding,
    /// The columns to encode, except the key (timestamp) column. A column that is not listed counts as not written in
    /// any row.
    pub columns: Vec<BlockColumn>,
}

/// One column of a [`BlockInput`].
#[derive(Clone, Debug)]
pub struct BlockColumn {
    /// The id of the column.
    pub id: ColumnId,
    /// The type of the column. `values` has the Arrow type `data_type.arrow(precision)`.
    pub data_type: DataType,
    /// The values. A null in the array is an explicit NULL.
    pub values: ArrayRef,
    /// Marks the rows in which this column was not written. `None` if there are no such rows.
    pub absent: Option<BooleanBuffer>,
    /// The compression settings for the column.
    pub coding: Coding,
}

/// An encoded block, ready to be stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodedBlock {
    /// The encoded header, which [`Header::decode`] reads.
    pub header: Vec<u8>,
    /// The chunks, each with one or more encoded columns. Chunk [`KEYS_CHUNK`] starts with the keys.
    pub chunks: Vec<Vec<u8>>,
}

/// Encodes one block.
///
/// # Panics
///
/// If lengths differ, there are no rows or more than [`ROWS_MAX`], the rows are not sorted by sid and key, an array
/// does not have its column's type, or a vector holds more than [`crate::codec::VECTOR_BYTES_MAX`] of text. Use
/// [`rows_that_fit`] to split the rows into valid blocks.
#[must_use]
pub fn encode(input: &BlockInput<'_>) -> EncodedBlock {
    encode_with(input, codec::encode_versions)
}

/// Like [`encode`], with another encoding of the versions.
pub(crate) fn encode_with(input: &BlockInput<'_>, encode_versions: impl FnOnce(&[u64], &mut Vec<u8>)) -> EncodedBlock {
    check_input(input);

    // The keys come first, because readers expect them at the start of `KEYS_CHUNK`.
    let mut chunks = ChunkPacker::default();
    let mut bytes = Vec::new();
    codec::encode_longs_as(input.keys, input.coding, &mut bytes);
    let keys = chunks.add(&bytes);

    // If all rows have the same version, the header alone holds it.
    let (version_min, version_max) = min_max(input.versions.iter().copied());
    let versions = (version_min != version_max).then(|| {
        bytes.clear();
        encode_versions(input.versions, &mut bytes);
        chunks.add(&bytes)
    });

    let directory = build_directory(input.sids);
    let is_single_series = directory.len() == 1;
    let mut columns = Vec::with_capacity(input.columns.len());
    for column in &input.columns {
        bytes.clear();
        let absent = column.absent.as_ref();
        codec::encode_column_as(&column.values, column.data_type, absent, column.coding, &mut bytes);
        let statistics = stats::compute(&column.values, column.data_type, absent, is_single_series);
        let location = chunks.add(&bytes);
        columns.push(ColumnMeta { id: column.id, data_type: column.data_type, statistics, location });
    }

    let (key_min, key_max) = min_max(input.keys.iter().copied());
    let chunks = chunks.finish();
    let header = Header {
        suid: input.suid,
        precision: input.precision,
        rows: input.keys.len(),
        directory,
        key_min,
        key_max,
        version_min,
        version_max,
        chunks: chunks.len() as u16,
        columns,
        keys,
        versions,
    };
    EncodedBlock { header: header.encode(), chunks }
}

/// Returns how many rows, starting at row `from`, fit into one block. The limits are [`ROWS_MAX`] rows and
/// [`TEXT_BYTES_MAX`] bytes of text and binary values. The result is at least 1 if row `from` exists, even if that row
/// is larger.
#[must_use]
pub fn rows_that_fit(columns: &[ArrayRef], rows: usize, from: usize) -> usize {
    let rows_max = rows.saturating_sub(from).min(ROWS_MAX);
    let texts: Vec<&[i32]> = columns.iter().filter_map(offsets).collect();
    let bytes =
        |count: usize| -> usize { texts.iter().map(|offsets| (offsets[from + count] - offsets[from]) as usize).sum() };
    if bytes(rows_max) <= TEXT_BYTES_MAX {
        return rows_max;
    }
    // Binary search: the largest row count that fits is in `fits..too_many`.
    let mut fits = 0;
    let mut too_many = rows_max;
    while fits + 1 < too_many {
        let middle = usize::midpoint(fits, too_many);
        if bytes(middle) <= TEXT_BYTES_MAX {
            fits = middle;
        } else {
            too_many = middle;
        }
    }
    fits.max(1)
}

fn offsets(values: &ArrayRef) -> Option<&[i32]> {
    match values.data_type() {
        Arrow::Utf8 => Some(values.as_string::<i32>().value_offsets()),
        Arrow::Binary => Some(values.as_binary::<i32>().value_offsets()),
        _ => None,
    }
}

fn check_input(input: &BlockInput<'_>) {
    let rows = input.keys.len();
    assert!((1..=ROWS_MAX).contains(&rows), "invalid row count for a block: {rows}");
    assert!(input.sids.len() == rows && input.versions.len() == rows, "sids, keys and versions differ in length");
    let ascend = (1..rows).all(|row| (input.sids[row - 1], input.keys[row - 1]) <= (input.sids[row], input.keys[row]));
    assert!(ascend, "rows of a block must be sorted by sid and key");
    for column in &input.columns {
        assert_eq!(column.values.len(), rows, "column {} and the keys differ in length", column.id);
        assert_eq!(
            *column.values.data_type(),
            column.data_type.arrow(input.precision),
            "array of column {} has the wrong type",
            column.id
        );
    }
}

fn min_max<T: Copy + Ord + Default>(values: impl Iterator<Item = T> + Clone) -> (T, T) {
    (values.clone().min().unwrap_or_default(), values.max().unwrap_or_default())
}

fn build_directory(sids: &[u32]) -> Vec<SidRun> {
    let mut start = 0;
    let runs = sids.chunk_by(|a, b| a == b);
    runs.map(|run| {
        let end = start + run.len() as u32;
        let run = SidRun { sid: Sid(run[0]), start, end };
        start = end;
        run
    })
    .collect()
}

/// Packs encoded columns into chunks. A chunk is closed when it reaches [`CHUNK_BYTES_MIN`], or when the next column
/// would make it exceed [`CHUNK_BYTES_MAX`].
#[derive(Default)]
struct ChunkPacker {
    done: Vec<Vec<u8>>,
    open: Vec<u8>,
}

impl ChunkPacker {
    fn add(&mut self, column: &[u8]) -> ColumnLocation {
        if !self.open.is_empty() && self.open.len() + column.len() > CHUNK_BYTES_MAX {
            self.done.push(std::mem::take(&mut self.open));
        }
        let chunk = self.done.len() as u16;
        let place = ColumnLocation { chunk, offset: self.open.len() as u32, length: column.len() as u32 };
        self.open.extend_from_slice(column);
        if self.open.len() >= CHUNK_BYTES_MIN {
            self.done.push(std::mem::take(&mut self.open));
        }
        place
    }

    fn finish(mut self) -> Vec<Vec<u8>> {
        if !self.open.is_empty() {
            self.done.push(self.open);
        }
        self.done
    }
}
