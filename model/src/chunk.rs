//! The chunks of hypertables. A row's id says where it is stored; see `docs/decisions/0036-row-ids.md`.
//!
//! ```text
//! row id = chunk (22 bits) | hash of the segment columns (16 or 0) | number within the chunk (24 or 40)
//! ```
//!
//! Chunk 0 holds all rows of an ordinary plain table. An UPDATE keeps the id, so the id says nothing reliable about a
//! row's values.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType as Arrow, Int64Type, UInt64Type};
use serde::{Deserialize, Serialize};

use crate::hash::hash_bytes;
use crate::schema::Relation;
use crate::write::WriteColumn;
use crate::{ColumnId, DataType, Precision, Suid, TimeRange};

/// The number of bits of a row id below its chunk.
pub const CHUNK_SHIFT: u8 = 40;
/// The number of bits of a row id below its hash.
pub const HASH_SHIFT: u8 = 24;
/// The greatest chunk number, whose ids end just below [`crate::write::UNCOMMITTED_ROW_ID`].
pub const LAST_CHUNK: u32 = (1 << 22) - 1;
/// A day in microseconds.
pub const DAY_US: i64 = 86_400_000_000;
/// The default of `chunk_time_interval`.
pub const DEFAULT_INTERVAL_US: i64 = 7 * DAY_US;
/// The number of its source's chunk intervals that make one of a continuous aggregate.
pub const AGGREGATE_INTERVAL_FACTOR: i64 = 10;
/// The number of rows with which a time window gets a chunk.
const CHUNK_ROWS_MIN: u32 = 4096;

/// Returns the chunk of a row.
#[must_use]
pub const fn chunk_of(row_id: i64) -> u32 {
    if row_id < 0 { 0 } else { (row_id >> CHUNK_SHIFT) as u32 }
}

/// Returns the hash in a row id, which is 0 unless its chunk is ordered by segment columns.
#[must_use]
pub const fn segment_hash_of(row_id: i64) -> u16 {
    if chunk_of(row_id) == 0 { 0 } else { (row_id >> HASH_SHIFT) as u16 }
}

/// Returns all row ids of a chunk.
#[must_use]
pub const fn chunk_ids(chunk: u32) -> TimeRange {
    let first = (chunk as i64) << CHUNK_SHIFT;
    TimeRange { min: if chunk == 0 { i64::MIN } else { first }, max: first | ((1 << CHUNK_SHIFT) - 1) }
}

/// The options of a hypertable or continuous aggregate that version 1.1.0 has added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HypertableOptions {
    /// `chunk_time_interval`, in microseconds, or in the unit of an integer time column.
    pub interval: Option<i64>,
    /// The columns that identify a device.
    pub segments: Vec<ColumnId>,
    /// The age at which chunks move to cold storage.
    pub cold_after_ms: Option<u64>,
    /// `materialized_only = false`: whether queries also compute the buckets after the last stored one.
    pub is_real_time: bool,
    /// Whether only CREATE TABLE has made this a hypertable, so that one `create_hypertable` still succeeds.
    pub is_only_declared: bool,
    /// The options of the jobs, by [`crate::policy::JobKind`].
    pub jobs: Box<[crate::policy::JobOptions; 2]>,
}

impl Relation {
    /// Returns the length of the intervals that retention deletes, in microseconds or in the unit of an integer time
    /// column. They count from 1970 in UTC, or from 0. An integer column has none unless one was stated.
    #[must_use]
    pub fn chunk_interval(&self) -> Option<i64> {
        let stated = self.hypertable_options().interval;
        let factor = if self.is_continuous_aggregate() { AGGREGATE_INTERVAL_FACTOR } else { 1 };
        let interval = stated.unwrap_or(factor * DEFAULT_INTERVAL_US);
        match self.time_column()?.data_type {
            integer if integer.is_integer() => stated,
            DataType::Date => Some(micros_to_units(interval, DataType::Date, Precision::Micro).saturating_mul(DAY_US)),
            _ => Some(interval),
        }
    }
}

/// The rules by which the new rows of one log entry get their ids. It is part of the log's format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkLayout {
    /// The table.
    pub suid: Suid,
    /// The column that chooses a row's time window.
    pub time: ColumnId,
    /// The length of a window in that column's unit. `None` makes one window.
    pub width: Option<i64>,
    /// The columns to hash.
    pub segments: Vec<ColumnId>,
    /// The number of low bits of an id that count the rows of its chunk.
    pub number_bits: u8,
    /// The number of rows with which a window gets a chunk.
    pub rows_min: u32,
    /// Whether the remaining rows go to chunk 0, which has no hashes. Otherwise they share a chunk of their own.
    pub uses_chunk_zero: bool,
}

impl ChunkLayout {
    /// Returns the layout of a hypertable, or `None` if a table has no chunks.
    #[must_use]
    pub fn for_table(table: &Relation, precision: Precision) -> Option<Self> {
        let time = table.time_column().filter(|_| table.materialized_query().is_none());
        if time.is_none() && !table.is_sharded() {
            return None;
        }
        let interval = table.hypertable_options().interval;
        let width = time.and_then(|time| match time.data_type.is_integer() {
            true => interval,
            false => Some(micros_to_units(interval.unwrap_or(DEFAULT_INTERVAL_US), time.data_type, precision)),
        });
        Some(Self {
            suid: table.suid,
            time: time.map_or(ColumnId::KEY, |time| time.id),
            width,
            segments: table.segments().to_vec(),
            number_bits: if table.segments().is_empty() { CHUNK_SHIFT } else { HASH_SHIFT },
            rows_min: CHUNK_ROWS_MIN,
            uses_chunk_zero: !table.is_sharded(),
        })
    }
}

/// Returns the length of the unit in which a timestamp or date column is stored.
#[must_use]
pub const fn unit_nanos(column: DataType, database: Precision) -> i64 {
    if matches!(column, DataType::Date) { DAY_US * 1000 } else { column.precision(database).nanos_per_tick() }
}

/// Converts a time to the unit of a timestamp or date column, rounding up. Infinities stay infinite.
#[must_use]
pub fn micros_to_units(micros: i64, column: DataType, database: Precision) -> i64 {
    let (min, max) = if column == DataType::Date { (i32::MIN.into(), i32::MAX.into()) } else { (i64::MIN, i64::MAX) };
    match micros {
        i64::MIN => min,
        i64::MAX => max,
        _ => (-(i128::from(micros) * -1000).div_euclid(unit_nanos(column, database).into()))
            .clamp((min + 1).into(), max.into()) as i64,
    }
}

/// Returns the segment hash of each of `rows` written rows. A missing cell counts as NULL.
#[must_use]
pub fn hash_written_rows(segments: &[ColumnId], columns: &[WriteColumn], rows: usize) -> Vec<u16> {
    let find = |id: &ColumnId| columns.iter().find(|column| column.id == *id).map(WriteColumn::present_values);
    hash_segments(segments.iter().map(|id| find(id).unwrap_or_else(|| Arc::new(Int64Array::new_null(rows)))), rows)
}

/// Returns the hash of each row of the segment columns, which is never 0. The function must never change.
#[must_use]
pub fn hash_segments(columns: impl IntoIterator<Item = ArrayRef>, rows: usize) -> Vec<u16> {
    let mut hashes = vec![0_u32; rows];
    for values in columns {
        match values.data_type() {
            Arrow::Utf8 => mix_values(&mut hashes, values.as_string::<i32>()),
            Arrow::Binary => mix_values(&mut hashes, values.as_binary::<i32>()),
            Arrow::UInt64 => mix_values(
                &mut hashes,
                values.as_primitive::<UInt64Type>().iter().map(|value| value.map(u64::to_le_bytes)),
            ),
            // A log entry stores integers in as few bytes as they need.
            narrow if narrow.is_integer() || *narrow == Arrow::Boolean => {
                let wide = cast(&values, &Arrow::Int64).unwrap_or_else(|_| Arc::new(Int64Array::new_null(rows)));
                mix_values(
                    &mut hashes,
                    wide.as_primitive::<Int64Type>().iter().map(|value| value.map(i64::to_le_bytes)),
                );
            }
            other => {
                let data = values.to_data();
                let width = other.primitive_width().unwrap_or(0);
                let read = |row: usize| {
                    data.is_valid(row).then(|| &data.buffers()[0][(data.offset() + row) * width..][..width])
                };
                mix_values(&mut hashes, (0..rows).map(read));
            }
        }
    }
    hashes.into_iter().map(|hash| ((hash >> 16) as u16).max(1)).collect()
}

fn mix_values<T: AsRef<[u8]>>(hashes: &mut [u32], values: impl IntoIterator<Item = Option<T>>) {
    for (hash, value) in hashes.iter_mut().zip(values) {
        *hash = hash_bytes(value.as_ref().map_or(&[0xff][..], AsRef::as_ref), *hash);
    }
}

/// The contents of one chunk in one vgroup. Overwritten and deleted rows count until they are compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkSummary {
    /// The chunk's number.
    pub number: u32,
    /// A range that covers the values of the requested column.
    pub values: TimeRange,
    /// Whether every row is known to have a value there.
    pub is_complete: bool,
    /// The number of rows.
    pub rows: u64,
    /// The size of the flushed rows.
    pub bytes: u64,
    /// Whether some rows are in cold storage.
    pub is_cold: bool,
    /// Whether all rows have left the memtable, and so are compressed.
    pub is_flushed: bool,
}

impl ChunkSummary {
    /// Returns whether every row is known to have a value in `range`.
    #[must_use]
    pub fn lies_within(&self, range: TimeRange) -> bool {
        self.is_complete && range.intersect(self.values) == self.values
    }

    /// Encodes the result of [`crate::scan::ScanRequest::Chunks`].
    ///
    /// # Panics
    ///
    /// Never: the batch has one column.
    #[must_use]
    pub fn encode(chunks: &[Self]) -> RecordBatch {
        let fields = |chunk: &Self| {
            [
                chunk.number.into(),
                chunk.values.min,
                chunk.values.max,
                chunk.is_complete.into(),
                chunk.rows as i64,
                chunk.bytes as i64,
                chunk.is_cold.into(),
                chunk.is_flushed.into(),
            ]
        };
        let numbers: ArrayRef = Arc::new(Int64Array::from(chunks.iter().flat_map(fields).collect::<Vec<i64>>()));
        RecordBatch::try_from_iter([("chunks", numbers)]).expect("one column makes a batch")
    }

    /// Reverses [`Self::encode`].
    #[must_use]
    pub fn decode(batches: &[RecordBatch]) -> Vec<Self> {
        let numbers: Vec<i64> =
            batches.iter().flat_map(|batch| batch.column(0).as_primitive::<Int64Type>().values()).copied().collect();
        let decode = |&[number, min, max, is_complete, rows, bytes, is_cold, is_flushed]: &[i64; 8]| Self {
            number: number as u32,
            values: TimeRange { min, max },
            is_complete: is_complete != 0,
            rows: rows as u64,
            bytes: bytes as u64,
            is_cold: is_cold != 0,
            is_flushed: is_flushed != 0,
        };
        numbers.as_chunks().0.iter().map(decode).collect()
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::{Int8Array, StringArray, UInt64Array};

    use super::*;

    #[test]
    fn segment_hashes_are_fixed_and_ignore_the_width_of_integers() {
        let hash = |columns: &[&ArrayRef]| hash_segments(columns.iter().copied().cloned(), 3);
        let texts: ArrayRef = Arc::new(StringArray::from(vec![Some("hello"), Some(""), None]));
        let narrow: ArrayRef = Arc::new(Int8Array::from(vec![Some(7), Some(0), None]));
        let wide: ArrayRef = Arc::new(UInt64Array::from(vec![Some(7), Some(0), None]));
        assert_eq!(hash(&[&narrow]), hash(&[&wide]));
        assert_eq!(
            [hash(&[&texts]), hash(&[&wide]), hash(&[&texts, &narrow])],
            [[9355, 1, 64876], [63436, 25477, 64876], [19000, 25477, 58964]]
        );
    }

    #[test]
    fn times_round_up_to_the_unit_of_their_column() {
        let days = [-1, 0, 1, i64::MAX].map(|time| micros_to_units(time, DataType::Date, Precision::Milli));
        assert_eq!(days, [0, 0, 1, i32::MAX.into()]);
        assert_eq!(chunk_ids(LAST_CHUNK).max + 1, crate::write::UNCOMMITTED_ROW_ID);
    }
}
