//! The block header, which holds all metadata that a reader needs before it fetches a chunk.
//!
//! ```text
//! format u8 | precision u8 | suid, rows varint
//! series varint | sids as integers | row count of each series as integers
//! key min zigzag | key max - key min varint | version min varint | version max - version min varint
//! chunks varint | location of the keys | location of the versions, unless all are equal
//! columns varint | column …
//! column     = id varint | type | location | statistics
//! type       = tag u8 | length varint (VARCHAR, NCHAR, VARBINARY, GEOMETRY) or digits u8, scale u8 (DECIMAL)
//! location   = chunk, offset, length varint
//! statistics = flags u8 | values, NULLs, absent varint | min, max | sum | first | last     each if its flag is set
//! ```
//!
//! "Integers" are consecutive `codec::int` vectors of at most 1,024 values each.

use std::ops::Range;

use arrow::array::ArrayRef;
use arrow::buffer::BooleanBuffer;
use model::float_sum::CompensatedSum;
use model::{ColumnId, DataType, Precision, Sid, Suid, TimeRange, Value};

use crate::Corrupt;
use crate::block::{ROWS_MAX, Statistics, Sum};
use crate::codec::bytes::{Reader, put_varint, put_zigzag};
use crate::codec::{self, Keys, Number, NumberBuffer, VECTOR_ROWS, int};

/// The format version that is written. It is also the newest that can be read.
const FORMAT: u8 = 1;
const ERROR_CONTEXT: &str = "block header";
const CHUNK_ERROR_CONTEXT: &str = "block chunk";

const HAS_NAN: u8 = 1;
const HAS_RANGE: u8 = 2;
const HAS_SUM: u8 = 4;
const HAS_FIRST: u8 = 8;
const HAS_LAST: u8 = 16;

/// The number of a block's first chunk. A chunk is a group of encoded columns that are stored together. The first one
/// holds the row keys (timestamps), and usually the row versions too; see [`Header::versions_chunk`].
pub const KEYS_CHUNK: u16 = 0;

/// A decoded block header.
#[derive(Clone, Debug, PartialEq)]
pub struct Header {
    /// The id of the relation (such as a super table) that the block's rows belong to.
    pub suid: Suid,
    /// The unit of timestamps.
    pub precision: Precision,
    /// The number of rows, from 1 to [`crate::block::ROWS_MAX`].
    pub rows: usize,
    /// The range of rows that each series occupies in the block, sorted by series id. Together the ranges cover all
    /// rows.
    pub directory: Vec<SidRun>,
    /// The smallest key in the block.
    pub key_min: i64,
    /// The largest key in the block.
    pub key_max: i64,
    /// The oldest row version in the block.
    pub version_min: u64,
    /// The newest row version in the block.
    pub version_max: u64,
    /// The number of chunks in the block. A chunk is a group of encoded columns that is stored and fetched as a unit.
    pub chunks: u16,
    /// The metadata of each column except the key (timestamp) column, in the order in which the columns were encoded.
    pub columns: Vec<ColumnMeta>,
    pub(super) keys: ColumnLocation,
    pub(super) versions: Option<ColumnLocation>,
}

/// The range of rows that one series occupies in a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SidRun {
    /// The series id.
    pub sid: Sid,
    /// The first row of the series.
    pub start: u32,
    /// The row after the last row of the series.
    pub end: u32,
}

/// The metadata of one column in a block header.
#[derive(Clone, Debug, PartialEq)]
pub struct ColumnMeta {
    /// The id of the column.
    pub id: ColumnId,
    /// The type that the column had when the block was written.
    pub data_type: DataType,
    /// The statistics of the column's cells.
    pub statistics: Statistics,
    pub(super) location: ColumnLocation,
}

/// The location of an encoded column within the chunks of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ColumnLocation {
    pub(super) chunk: u16,
    pub(super) offset: u32,
    pub(super) length: u32,
}

impl ColumnLocation {
    /// Returns the bytes at this location, given the chunk that it refers to.
    pub(super) fn slice(self, chunk: &[u8]) -> Result<&[u8], Corrupt> {
        let start = self.offset as usize;
        let length = self.length as usize;
        let bytes = chunk.get(start..).and_then(|rest| rest.get(..length));
        bytes.ok_or_else(|| Corrupt::damaged(CHUNK_ERROR_CONTEXT, "shorter than the length in the block header"))
    }
}

impl ColumnMeta {
    /// Returns the number of the chunk that contains the column.
    #[must_use]
    pub const fn chunk(&self) -> u16 {
        self.location.chunk
    }

    /// Returns the size of the encoded column in bytes.
    #[must_use]
    pub const fn bytes(&self) -> u32 {
        self.location.length
    }
}

impl Header {
    /// Returns the memory used by the header in bytes, excluding text values in its statistics.
    #[must_use]
    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(&*self.directory) + size_of_val(&*self.columns)
    }

    /// Reads a header.
    ///
    /// # Errors
    ///
    /// If the bytes are not a header of a known format.
    pub fn decode(bytes: &[u8]) -> Result<Self, Corrupt> {
        Self::decode_columns(bytes, None)
    }

    /// Decodes a header, keeping only the columns `column_ids`, or all for `None`. The ids must be sorted.
    pub(crate) fn decode_columns(bytes: &[u8], column_ids: Option<&[ColumnId]>) -> Result<Self, Corrupt> {
        let mut reader = Reader::new(bytes, ERROR_CONTEXT);
        let format = reader.u8()?;
        if format != FORMAT {
            return Err(Corrupt::Format { place: ERROR_CONTEXT, found: format, known: FORMAT });
        }
        let precision = match reader.u8()? {
            0 => Precision::Milli,
            1 => Precision::Micro,
            2 => Precision::Nano,
            found => return Err(Corrupt::Encoding { place: "block precision", found }),
        };

        let suid = Suid(reader.varint_up_to(u32::MAX as usize)? as u32);
        let rows = reader.varint_up_to(ROWS_MAX)?;
        let directory = take_directory(&mut reader, rows)?;

        let key_min = reader.zigzag()?;
        let key_max = key_min.checked_add_unsigned(reader.varint()?);
        let version_min = reader.varint()?;
        let version_max = version_min.checked_add(reader.varint()?);
        let (Some(key_max), Some(version_max)) = (key_max, version_max) else {
            return Err(reader.damaged("key or version range overflows"));
        };

        let chunks = reader.varint_up_to(usize::from(u16::MAX))? as u16;
        let keys = take_location(&mut reader, chunks)?;
        // If all rows have the same version, the header holds it and no chunk does.
        let versions = if version_min < version_max { Some(take_location(&mut reader, chunks)?) } else { None };
        let columns = take_columns(&mut reader, chunks, column_ids)?;
        Ok(Self {
            suid,
            precision,
            rows,
            directory,
            key_min,
            key_max,
            version_min,
            version_max,
            chunks,
            columns,
            keys,
            versions,
        })
    }

    /// Encodes the header in the format that [`Header::decode`] reads.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT, self.precision as u8];
        put_varint(&mut out, u64::from(self.suid.0));
        put_varint(&mut out, self.rows as u64);
        put_directory(&mut out, &self.directory);
        put_zigzag(&mut out, self.key_min);
        put_varint(&mut out, self.key_max.wrapping_sub(self.key_min) as u64);
        put_varint(&mut out, self.version_min);
        put_varint(&mut out, self.version_max - self.version_min);
        put_varint(&mut out, u64::from(self.chunks));
        put_location(&mut out, self.keys);
        if let Some(versions) = self.versions {
            put_location(&mut out, versions);
        }
        put_varint(&mut out, self.columns.len() as u64);
        for column in &self.columns {
            put_varint(&mut out, u64::from(column.id.0));
            put_type(&mut out, column.data_type);
            put_location(&mut out, column.location);
            put_statistics(&mut out, &column.statistics);
        }
        out
    }

    /// Returns the metadata of the column `id`, or `None` if the block does not store that column because none of its
    /// rows wrote it.
    #[must_use]
    pub fn column(&self, id: ColumnId) -> Option<&ColumnMeta> {
        // Column ids start at 1, so a column is usually at index `id - 1` and no search is needed.
        let place = self.columns.get(usize::from(id.0).wrapping_sub(1));
        place.filter(|column| column.id == id).or_else(|| self.columns.iter().find(|column| column.id == id))
    }

    /// Returns whether all rows belong to one series, in which case keys ascend over the whole block.
    #[must_use]
    pub fn is_single_series(&self) -> bool {
        self.directory.len() == 1
    }

    /// Returns the series id of the first row.
    #[must_use]
    pub fn sid_min(&self) -> Sid {
        self.directory.first().map_or(Sid(0), |run| run.sid)
    }

    /// Returns the series id of the last row.
    #[must_use]
    pub fn sid_max(&self) -> Sid {
        self.directory.last().map_or(Sid(0), |run| run.sid)
    }

    /// Returns the row range of one series, which is empty if the block has no rows of it.
    #[must_use]
    pub fn rows_of(&self, sid: Sid) -> Range<usize> {
        match self.directory.binary_search_by_key(&sid, |run| run.sid) {
            Ok(at) => self.directory[at].start as usize..self.directory[at].end as usize,
            Err(_) => 0..0,
        }
    }

    /// Returns the series id of each row in `rows`.
    ///
    /// # Panics
    ///
    /// If `rows` extends past the end of the block.
    #[must_use]
    pub fn sids(&self, rows: Range<usize>) -> Vec<u32> {
        assert!(
            rows.start <= rows.end && rows.end <= self.rows,
            "rows {rows:?} are outside a block of {} rows",
            self.rows
        );
        let mut sids = Vec::with_capacity(rows.len());
        let first = self.directory.partition_point(|run| run.end as usize <= rows.start);
        for run in &self.directory[first..] {
            let start = rows.start.max(run.start as usize);
            let end = rows.end.min(run.end as usize);
            if start >= end {
                break;
            }
            sids.extend(std::iter::repeat_n(run.sid.0, end - start));
        }
        sids
    }

    /// Returns the number of the chunk that stores the row versions, or `None` if all rows have the same version and
    /// none are stored. It is usually [`KEYS_CHUNK`], unless keys and versions compress too poorly to share a chunk.
    #[must_use]
    pub fn versions_chunk(&self) -> Option<u16> {
        self.versions.map(|place| place.chunk)
    }

    /// Decodes the keys of `rows` from the bytes of [`KEYS_CHUNK`].
    ///
    /// # Errors
    ///
    /// If the chunk is damaged or belongs to another block.
    ///
    /// # Panics
    ///
    /// If `rows` extends past the end of the block.
    pub fn decode_keys(&self, chunk: &[u8], rows: Range<usize>) -> Result<Vec<i64>, Corrupt> {
        codec::decode_longs(self.keys.slice(chunk)?, self.rows, rows)
    }

    /// Decodes the row keys (timestamps) from `chunk`, the bytes of [`KEYS_CHUNK`]. The result has every key in
    /// `range`; others may be skipped to save work.
    ///
    /// # Errors
    ///
    /// If the chunk is damaged or belongs to another block.
    pub(crate) fn keys(&self, chunk: &[u8], range: TimeRange) -> Result<Keys, Corrupt> {
        // Decoding only a range needs sorted keys, and only a single-series block is sorted by key throughout.
        let whole = range.min <= self.key_min && self.key_max <= range.max;
        let some = (self.is_single_series() && !whole).then_some(range.min..=range.max);
        codec::decode_keys(self.keys.slice(chunk)?, self.rows, some)
    }

    /// Decodes `rows` of a numeric column from `chunk` into the reusable buffer `numbers`. Unlike
    /// [`Header::decode_column`], it reports cells that were never written as NULLs.
    ///
    /// # Errors
    ///
    /// If the chunk is damaged or belongs to another block.
    ///
    /// # Panics
    ///
    /// If `rows` extends past the end of the block.
    pub(crate) fn decode_numbers<T: Number>(
        &self,
        column: &ColumnMeta,
        chunk: &[u8],
        rows: Range<usize>,
        numbers: &mut NumberBuffer<T>,
    ) -> Result<(), Corrupt> {
        debug_assert!(T::supports(column.data_type));
        count_decoded(&rows);
        codec::decode_numbers(column.location.slice(chunk)?, self.rows, rows, numbers)
    }

    /// Decodes `rows` of a text column, without expanding its dictionaries.
    pub(crate) fn decode_texts(
        &self,
        column: &ColumnMeta,
        chunk: &[u8],
        rows: Range<usize>,
    ) -> Result<codec::CodedTexts, Corrupt> {
        count_decoded(&rows);
        codec::CodedTexts::decode(column.location.slice(chunk)?, self.rows, rows)
    }

    /// Returns whether [`Header::decode_versions`] gives ranks in the run's dictionary instead of versions.
    pub(crate) fn has_version_ranks(&self, chunk: &[u8]) -> bool {
        self.versions.is_some_and(|place| matches!(place.slice(chunk), Ok([codec::FORMAT_RANKS, ..])))
    }

    /// Decodes the versions of `rows` from the bytes of [`Header::versions_chunk`]. If the block has no such chunk,
    /// `chunk` may be empty.
    ///
    /// # Errors
    ///
    /// If the chunk is damaged or belongs to another block.
    ///
    /// # Panics
    ///
    /// If `rows` extends past the end of the block.
    pub fn decode_versions(&self, chunk: &[u8], rows: Range<usize>) -> Result<Vec<u64>, Corrupt> {
        let Some(place) = self.versions else { return Ok(vec![self.version_min; rows.len()]) };
        codec::decode_versions(place.slice(chunk)?, self.rows, rows)
    }

    /// Decodes `rows` of one column from the bytes of chunk [`ColumnMeta::chunk`].
    ///
    /// Returns an array of type `column.data_type.arrow(self.precision)`, which is null where a cell is NULL or absent,
    /// and a bitmap of the absent cells (`None` if there are none). Whole vectors of [`crate::codec::VECTOR_ROWS`]
    /// values are decoded, even for a few rows.
    ///
    /// # Errors
    ///
    /// If the chunk is damaged or belongs to another block.
    ///
    /// # Panics
    ///
    /// If `rows` extends past the end of the block.
    pub fn decode_column(
        &self,
        column: &ColumnMeta,
        chunk: &[u8],
        rows: Range<usize>,
    ) -> Result<(ArrayRef, Option<BooleanBuffer>), Corrupt> {
        count_decoded(&rows);
        codec::decode_column(column.location.slice(chunk)?, column.data_type, self.precision, self.rows, rows)
    }
}

fn count_decoded(rows: &Range<usize>) {
    metrics::counter!("storage_decoded_values_total").increment(rows.len() as u64);
}

fn take_columns(
    reader: &mut Reader<'_>,
    chunks: u16,
    column_ids: Option<&[ColumnId]>,
) -> Result<Vec<ColumnMeta>, Corrupt> {
    let stored = reader.varint_up_to(usize::from(u16::MAX).min(reader.rest().len()))?;
    let needed = column_ids.map_or(stored, <[ColumnId]>::len);
    let mut columns = Vec::with_capacity(needed);
    for _ in 0..stored {
        if columns.len() == needed {
            return Ok(columns);
        }
        let id = ColumnId(reader.varint_up_to(usize::from(u16::MAX))? as u16);
        let data_type = take_type(reader)?;
        let place = take_location(reader, chunks)?;
        let statistics = take_statistics(reader)?;
        if column_ids.is_none_or(|column_ids| column_ids.binary_search(&id).is_ok()) {
            columns.push(ColumnMeta { id, data_type, statistics, location: place });
        }
    }
    reader.expect_end()?;
    Ok(columns)
}

fn put_directory(out: &mut Vec<u8>, directory: &[SidRun]) {
    put_varint(out, directory.len() as u64);
    let sids: Vec<i64> = directory.iter().map(|run| i64::from(run.sid.0)).collect();
    let rows: Vec<i64> = directory.iter().map(|run| i64::from(run.end - run.start)).collect();
    sids.chunks(VECTOR_ROWS).for_each(|part| int::encode(part, out));
    rows.chunks(VECTOR_ROWS).for_each(|part| int::encode(part, out));
}

fn take_directory(reader: &mut Reader<'_>, rows: usize) -> Result<Vec<SidRun>, Corrupt> {
    let series = reader.varint_up_to(rows)?;
    let mut sids = vec![0; series];
    let mut lengths = vec![0; series];
    for part in sids.chunks_mut(VECTOR_ROWS).chain(lengths.chunks_mut(VECTOR_ROWS)) {
        int::decode(reader, part)?;
    }
    let mut directory: Vec<SidRun> = Vec::with_capacity(series);
    let mut start = 0;
    for (sid, length) in sids.into_iter().zip(lengths) {
        let (Ok(sid), Ok(length)) = (u32::try_from(sid), u32::try_from(length)) else {
            return Err(reader.damaged("a series id or its row count is out of range"));
        };
        let end = start + length.min(ROWS_MAX as u32);
        let ascends = directory.last().is_none_or(|last| last.sid < Sid(sid));
        if !ascends || length == 0 || end as usize > rows {
            return Err(reader.damaged("series ids are not ascending, or a series has an invalid row count"));
        }
        directory.push(SidRun { sid: Sid(sid), start, end });
        start = end;
    }
    if rows == 0 || start as usize != rows {
        return Err(reader.damaged("row counts of the series do not add up to the row count of the block"));
    }
    Ok(directory)
}

fn put_location(out: &mut Vec<u8>, place: ColumnLocation) {
    put_varint(out, u64::from(place.chunk));
    put_varint(out, u64::from(place.offset));
    put_varint(out, u64::from(place.length));
}

fn take_location(reader: &mut Reader<'_>, chunks: u16) -> Result<ColumnLocation, Corrupt> {
    let chunk = reader.varint_up_to(usize::from(chunks.saturating_sub(1)))? as u16;
    let offset = reader.varint_up_to(u32::MAX as usize)? as u32;
    let length = reader.varint_up_to(u32::MAX as usize)? as u32;
    Ok(ColumnLocation { chunk, offset, length })
}

fn put_type(out: &mut Vec<u8>, data_type: DataType) {
    let (tag, length) = match data_type {
        DataType::Timestamp => (0, None),
        DataType::Bool => (1, None),
        DataType::TinyInt => (2, None),
        DataType::SmallInt => (3, None),
        DataType::Int => (4, None),
        DataType::BigInt => (5, None),
        DataType::UTinyInt => (6, None),
        DataType::USmallInt => (7, None),
        DataType::UInt => (8, None),
        DataType::UBigInt => (9, None),
        DataType::Float | DataType::UnsizedFloat => (10, None),
        DataType::Double => (11, None),
        DataType::Varchar(length) => (12, Some(length)),
        // A block stores NCHAR and CHAR values in the same way.
        DataType::NChar(length) | DataType::Char(length) => (13, Some(length)),
        DataType::Varbinary(length) => (14, Some(length)),
        DataType::Geometry(length) => (15, Some(length)),
        DataType::Json | DataType::Jsonb => (16, None),
        DataType::Text => (17, None),
        DataType::Date => (18, None),
        DataType::Uuid
        | DataType::Inet
        | DataType::Time(_)
        | DataType::Interval(..)
        | DataType::TimestampTz(_)
        | DataType::LocalTimestamp(_)
        | DataType::CharacterVarying(_)
        | DataType::WideNumeric
        | DataType::Array(_) => {
            let encoded = postcard::to_vec(&data_type).expect("a type can be serialized");
            out.extend_from_slice(&[20, encoded.len() as u8]);
            out.extend_from_slice(&encoded);
            return;
        }
        DataType::Decimal(digits, scale) => {
            out.extend_from_slice(&[19, digits, scale as u8]);
            return;
        }
    };
    out.push(tag);
    if let Some(length) = length {
        put_varint(out, u64::from(length));
    }
}

fn take_type(reader: &mut Reader<'_>) -> Result<DataType, Corrupt> {
    let length = |reader: &mut Reader<'_>| Ok(reader.varint_up_to(u32::MAX as usize)? as u32);
    Ok(match reader.u8()? {
        0 => DataType::Timestamp,
        1 => DataType::Bool,
        2 => DataType::TinyInt,
        3 => DataType::SmallInt,
        4 => DataType::Int,
        5 => DataType::BigInt,
        6 => DataType::UTinyInt,
        7 => DataType::USmallInt,
        8 => DataType::UInt,
        9 => DataType::UBigInt,
        10 => DataType::Float,
        11 => DataType::Double,
        12 => DataType::Varchar(length(reader)?),
        13 => DataType::NChar(length(reader)?),
        14 => DataType::Varbinary(length(reader)?),
        15 => DataType::Geometry(length(reader)?),
        16 => DataType::Json,
        17 => DataType::Text,
        18 => DataType::Date,
        19 => DataType::Decimal(reader.u8()?, reader.u8()? as i8),
        20 => {
            let bytes = usize::from(reader.u8()?);
            postcard::from_bytes(reader.take(bytes)?)
                .map_err(|_| Corrupt::Encoding { place: "column type", found: 20 })?
        }
        found => return Err(Corrupt::Encoding { place: "column type", found }),
    })
}

fn put_statistics(out: &mut Vec<u8>, statistics: &Statistics) {
    let flag = |set: bool, flag: u8| if set { flag } else { 0 };
    let range = statistics.min.as_ref().zip(statistics.max.as_ref());
    out.push(
        flag(statistics.nan, HAS_NAN)
            | flag(range.is_some(), HAS_RANGE)
            | flag(statistics.sum.is_some(), HAS_SUM)
            | flag(statistics.first.is_some(), HAS_FIRST)
            | flag(statistics.last.is_some(), HAS_LAST),
    );
    for count in [statistics.count, statistics.nulls, statistics.absent] {
        put_varint(out, u64::from(count));
    }
    if let Some((min, max)) = range {
        put_value(out, min);
        put_value(out, max);
    }
    match statistics.sum {
        None => {}
        Some(Sum::Int(sum)) => match i64::try_from(sum) {
            Ok(sum) => put_value(out, &Value::Int(sum)),
            Err(_) => put_value(out, &Value::Decimal(sum)),
        },
        Some(Sum::Float(sum)) => {
            put_value(out, &Value::Float(sum.sum));
            out.extend_from_slice(&sum.compensation.to_le_bytes());
        }
    }
    for end in [&statistics.first, &statistics.last].into_iter().flatten() {
        put_value(out, end);
    }
}

fn take_statistics(reader: &mut Reader<'_>) -> Result<Statistics, Corrupt> {
    let flags = reader.u8()?;
    if flags >= 2 * HAS_LAST {
        return Err(Corrupt::Encoding { place: "statistics", found: flags });
    }
    let mut statistics = Statistics { nan: flags & HAS_NAN != 0, ..Statistics::default() };
    for count in [&mut statistics.count, &mut statistics.nulls, &mut statistics.absent] {
        *count = reader.varint_up_to(ROWS_MAX)? as u32;
    }
    if flags & HAS_RANGE != 0 {
        statistics.min = Some(take_value(reader)?);
        statistics.max = Some(take_value(reader)?);
    }
    if flags & HAS_SUM != 0 {
        statistics.sum = Some(match take_value(reader)? {
            Value::Int(sum) => Sum::Int(i128::from(sum)),
            Value::Decimal(sum) => Sum::Int(sum),
            Value::Float(sum) => {
                let compensation = f64::from_le_bytes(reader.array()?);
                Sum::Float(CompensatedSum { sum, compensation })
            }
            _ => return Err(reader.damaged("a sum in the statistics is not a number")),
        });
    }
    if flags & HAS_FIRST != 0 {
        statistics.first = Some(take_value(reader)?);
    }
    if flags & HAS_LAST != 0 {
        statistics.last = Some(take_value(reader)?);
    }
    Ok(statistics)
}

fn put_value(out: &mut Vec<u8>, value: &Value) {
    match value {
        Value::Null => out.push(0),
        Value::Bool(value) => out.push(1 + u8::from(*value)),
        Value::Int(value) => {
            out.push(3);
            put_zigzag(out, *value);
        }
        Value::UInt(value) => {
            out.push(4);
            put_varint(out, *value);
        }
        Value::Float(value) => {
            out.push(5);
            out.extend_from_slice(&value.to_le_bytes());
        }
        Value::Decimal(value) => {
            out.push(6);
            out.extend_from_slice(&value.to_le_bytes());
        }
        Value::Text(value) => {
            out.push(7);
            put_varint(out, value.len() as u64);
            out.extend_from_slice(value.as_bytes());
        }
        Value::Bytes(value) => {
            out.push(8);
            put_varint(out, value.len() as u64);
            out.extend_from_slice(value);
        }
    }
}

fn take_value(reader: &mut Reader<'_>) -> Result<Value, Corrupt> {
    Ok(match reader.u8()? {
        0 => Value::Null,
        1 => Value::Bool(false),
        2 => Value::Bool(true),
        3 => Value::Int(reader.zigzag()?),
        4 => Value::UInt(reader.varint()?),
        5 => Value::Float(f64::from_le_bytes(reader.array()?)),
        6 => Value::Decimal(i128::from_le_bytes(reader.array()?)),
        7 => {
            let length = reader.varint_up_to(reader.rest().len())?;
            let text = std::str::from_utf8(reader.take(length)?);
            Value::Text(text.map_err(|_| reader.damaged("text is not valid UTF-8"))?.to_owned())
        }
        8 => {
            let length = reader.varint_up_to(reader.rest().len())?;
            Value::Bytes(reader.take(length)?.to_vec())
        }
        found => return Err(Corrupt::Encoding { place: "value", found }),
    })
}
