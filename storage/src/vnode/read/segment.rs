//! Segments: the rows of one memtable chunk or block that a scan requested, held in memory and sorted by (sid, key).

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, UInt32Array};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::DataType as Arrow;
use model::scan::column_bytes;
use model::second_key::SecondKeys;
use model::write::WriteColumn;
use model::{ColumnId, DataType, Precision, TimeRange};

use crate::block::{Header, KEYS_CHUNK, Keys};
use crate::halt::Halt;
use crate::kv::StoredValue;
use crate::vnode::read::overlap::RowPlace;
use crate::vnode::runs::run::{Block, Run};
use crate::vnode::runs::version_dictionary;
use crate::vnode::tombstones::{StoredRow, Tombstones};
use crate::vnode::write::memtable::{MemChunk, Versions, as_type, if_any_set};

/// For at most this many series, searching for each is always the fastest way.
const FEW_SERIES: usize = 16;

/// If a scan needs less than `1 / FEW_ROWS_DIVISOR` of a memtable chunk's rows, it copies these rows. Otherwise it
/// shares the chunk's whole column arrays.
const FEW_ROWS_DIVISOR: usize = 8;

/// The columns, series and time range that a scan requests from each source, and the tombstones to apply.
#[derive(Clone, Debug)]
pub(crate) struct ScanSpec {
    pub(crate) columns: Vec<ScanColumn>,
    pub(crate) series: SeriesFilter,
    pub(crate) range: TimeRange,
    /// The tombstones that hide rows.
    pub(crate) tombstones: Vec<Arc<Tombstones>>,
}

/// A column that a scan reads, with the type to which its stored values are converted.
#[derive(Clone, Debug)]
pub(crate) struct ScanColumn {
    pub(crate) id: ColumnId,
    pub(crate) data_type: DataType,
    pub(crate) arrow: Arrow,
}

/// Returns the type in which each column holds all its values. A late write can have an older type than earlier ones.
pub(crate) fn unify_types(columns: impl IntoIterator<Item = (ColumnId, DataType)>) -> BTreeMap<ColumnId, DataType> {
    let mut types = BTreeMap::<ColumnId, DataType>::new();
    for (id, data_type) in columns {
        types.entry(id).and_modify(|known| *known = known.unify(data_type)).or_insert(data_type);
    }
    types
}

impl ScanColumn {
    /// Describes a column whose output type is the Arrow type of `data_type`.
    pub(crate) fn new(id: ColumnId, data_type: DataType, precision: Precision) -> Self {
        Self { id, data_type, arrow: data_type.arrow(precision) }
    }

    /// Returns each of `columns` once, ordered by id. If a column appears with several types, the widest is used.
    pub(crate) fn distinct(columns: impl IntoIterator<Item = (ColumnId, DataType)>, precision: Precision) -> Vec<Self> {
        unify_types(columns).into_iter().map(|(id, data_type)| Self::new(id, data_type, precision)).collect()
    }
}

/// The set of series that a scan reads.
#[derive(Clone, Debug)]
pub(crate) enum SeriesFilter {
    All,
    /// The listed sids, which are sorted and distinct.
    Set(Arc<[u32]>),
}

impl SeriesFilter {
    /// Returns whether the filter selects this series.
    pub(crate) fn contains(&self, sid: u32) -> bool {
        self.overlaps(sid, sid)
    }

    /// Returns an inclusive range that contains all selected sids.
    pub(crate) fn bounds(&self) -> (u32, u32) {
        match self {
            Self::All => (0, u32::MAX),
            Self::Set(sids) => sids.first().copied().zip(sids.last().copied()).unwrap_or((u32::MAX, u32::MAX)),
        }
    }

    /// Returns whether the filter selects any sid in `first..=last`.
    pub(crate) fn overlaps(&self, first: u32, last: u32) -> bool {
        let (least, greatest) = self.bounds();
        match self {
            Self::All => true,
            Self::Set(sids) if (greatest - least) as usize + 1 == sids.len() => least <= last && first <= greatest,
            Self::Set(sids) => sids.get(sids.partition_point(|sid| *sid < first)).is_some_and(|sid| *sid <= last),
        }
    }

    /// Returns the selected sids if there are few enough to look up individually.
    pub(crate) fn few(&self) -> Option<&[u32]> {
        match self {
            Self::Set(sids) if sids.len() <= FEW_SERIES => Some(sids),
            _ => None,
        }
    }

    /// Returns the selected sid if there is exactly one.
    pub(crate) fn single(&self) -> Option<u32> {
        match self {
            Self::Set(sids) if sids.len() == 1 => Some(sids[0]),
            _ => None,
        }
    }
}

impl ScanSpec {
    /// Fails if values are stored in a wider type than the scan asks for, because converting them would change them.
    pub(crate) fn check_types(&self, find_stored: impl Fn(ColumnId) -> Option<DataType>) -> Result<(), Halt> {
        let is_outdated = |column: &ScanColumn| {
            column.data_type != DataType::Double
                && find_stored(column.id).is_some_and(|stored| column.data_type.widens_to(stored))
        };
        if self.columns.iter().any(is_outdated) { Err(Halt::OutdatedType) } else { Ok(()) }
    }

    /// Does the same for a memtable chunk.
    pub(crate) fn check_chunk_types(&self, chunk: &MemChunk) -> Result<(), Halt> {
        self.check_types(|id| Some(chunk.columns.iter().find(|column| column.id == id)?.data_type))
    }

    /// Selects only the keys and versions of all rows in `range`, including the deleted ones.
    pub(crate) const fn for_keys(range: TimeRange) -> Self {
        Self { columns: Vec::new(), series: SeriesFilter::All, range, tombstones: Vec::new() }
    }

    /// Returns whether a block or memtable chunk with the inclusive series id range `sids` and the time range `keys`
    /// may hold rows that this scan reads.
    pub(crate) fn overlaps(&self, sids: (u32, u32), keys: TimeRange) -> bool {
        self.range.overlaps(keys) && self.series.overlaps(sids.0, sids.1)
    }

    /// Removes the rows that a tombstone hides, as [`Tombstones::mark_hidden_rows`] finds them.
    pub(crate) fn remove_hidden_rows(
        &self,
        rows: &mut Vec<StoredRow>,
        second_keys: &SecondKeys,
        applied: u64,
    ) -> Result<(), Halt> {
        self.tombstones.iter().try_for_each(|tombstones| tombstones.mark_hidden_rows(rows, second_keys, applied))?;
        rows.retain(|row| !row.is_hidden);
        Ok(())
    }

    /// Returns those rows of a memtable chunk that no tombstone hides. They must be ordered by sid and key.
    pub(crate) fn select_live_rows(
        &self,
        chunk: &MemChunk,
        rows: impl Iterator<Item = usize>,
    ) -> Result<Vec<StoredRow>, Halt> {
        let describe_row =
            |row: usize| StoredRow::new(row, (chunk.sids[row], chunk.keys[row]), chunk.versions.get(row));
        let mut rows = rows.map(describe_row).collect();
        self.remove_hidden_rows(&mut rows, &chunk.second_keys, 0)?;
        Ok(rows)
    }

    /// Returns whether one tombstone deletes all rows of a block, given the block's series id range, time range and
    /// newest row version.
    pub(crate) fn hides_all(&self, sids: (u32, u32), keys: TimeRange, version_max: u64) -> bool {
        self.tombstones.iter().any(|tombstones| tombstones.hides_all(sids, keys, version_max, u64::MAX))
    }

    /// Returns whether a tombstone may delete some row of a block or memtable chunk, given its series id range, time
    /// range and oldest row version.
    pub(crate) fn may_hide_any(&self, sids: (u32, u32), keys: TimeRange, version_min: u64) -> bool {
        self.tombstones.iter().any(|tombstones| tombstones.may_hide_any(sids, keys, version_min))
    }

    /// Returns whether a tombstone may delete some row of a block of `run`.
    pub(crate) fn may_hide_in_block(&self, run: &Run, block: &Block) -> bool {
        self.may_hide_any(block.sids(), block.keys(), block.header.version_min.max(run.header.deletes_applied))
    }
}

/// The values of one column, with a bitmap of the rows that did not write the column (as opposed to writing NULL).
#[derive(Clone, Debug)]
pub(crate) struct Cells {
    pub(crate) values: ArrayRef,
    pub(crate) absent: Option<BooleanBuffer>,
}

/// Rows in memory, sorted by sid, key and second key. Versions of the same row are adjacent, oldest first.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) sids: Vec<u32>,
    pub(crate) keys: Vec<i64>,
    /// Absent also if the rows are `filtered`, because no other source shares a timestamp with those.
    pub(crate) second_keys: SecondKeys,
    pub(crate) versions: Versions,
    /// For each row, the index of its values in the arrays of `columns`. `None` if row `i` is simply at index `i`.
    index: Option<Vec<u32>>,
    /// The columns, in the order of [`ScanSpec::columns`]. A column is `None` if it is absent in every row. Integers
    /// from a memtable keep their narrow type, because widening all chunks at once would take up to eight times the
    /// memtable's memory.
    pub(crate) columns: Vec<Option<Cells>>,
    /// The ascending indices of the rows that are directly followed by another version of the same row (same series id
    /// and key).
    pub(crate) repeats: Vec<u32>,
    /// The average size of a row's cells in bytes.
    pub(crate) width: usize,
    /// Whether every row wrote every column, so that no value has to be taken from an older version of a row.
    pub(crate) complete: bool,
    /// Whether the scan's conditions have been applied, so that all rows match.
    pub(crate) filtered: bool,
    /// Whether the arrays of `columns` belong to a memtable chunk.
    pub(crate) shares_cells: bool,
}

impl Segment {
    /// Returns the number of rows.
    pub(crate) fn rows(&self) -> usize {
        self.keys.len()
    }

    /// Estimates the memory that dropping the segment frees.
    pub(crate) fn own_bytes(&self) -> usize {
        let versions = size_of_val(self.versions.iter().as_slice());
        let index = self.index.as_deref().map_or(0, size_of_val);
        let cells = if self.shares_cells { 0 } else { self.rows() * self.width };
        size_of_val(&self.sids[..]) + size_of_val(&self.keys[..]) + versions + index + cells
    }

    /// Returns the sid and key of a row.
    pub(crate) fn row_key(&self, row: usize) -> (u32, i64) {
        (self.sids[row], self.keys[row])
    }

    /// Returns the sid, key and version of the rows in `first..=last`.
    pub(crate) fn list_versions(&self, first: RowPlace, last: RowPlace) -> impl Iterator<Item = (RowPlace, u64)> {
        let rows = partition_point(self.rows(), |row| self.row_key(row) < first)..self.rows();
        rows.map(|row| (self.row_key(row), self.versions.get(row))).take_while(move |(place, _)| *place <= last)
    }

    /// Returns whether two rows are versions of the same row.
    pub(crate) fn is_same_row(&self, row: usize, other: usize) -> bool {
        self.row_key(row) == self.row_key(other) && self.second_keys.get(row) == self.second_keys.get(other)
    }

    /// Returns the index at which the column arrays hold the values of `row`.
    pub(crate) fn cell(&self, row: usize) -> usize {
        self.index.as_ref().map_or(row, |index| index[row] as usize)
    }

    /// Returns whether the column arrays hold row `i` at index `i`, so that a range of rows can be taken as a slice.
    pub(crate) fn is_in_row_order(&self) -> bool {
        self.index.is_none()
    }

    /// Builds a segment from the requested rows of a memtable chunk. Returns `None` if there are none.
    pub(crate) fn from_chunk(chunk: &MemChunk, spec: &ScanSpec) -> Result<Option<Self>, Halt> {
        let mut rows = chunk_rows(chunk, spec);
        if !rows.is_empty() && spec.may_hide_any(chunk.sid_range, chunk.key_range, 0) {
            let live = spec.select_live_rows(chunk, rows.iter().map(|row| *row as usize))?;
            rows = live.iter().map(|row| row.index).collect();
        }
        Ok(Self::from_chunk_rows(chunk, rows, spec))
    }

    /// Does the same, but ignores tombstones.
    pub(crate) fn from_chunk_with_deleted(chunk: &MemChunk, spec: &ScanSpec) -> Option<Self> {
        Self::from_chunk_rows(chunk, chunk_rows(chunk, spec), spec)
    }

    fn from_chunk_rows(chunk: &MemChunk, rows: Vec<u32>, spec: &ScanSpec) -> Option<Self> {
        if rows.is_empty() {
            return None;
        }

        let order = chunk.order();
        // If only a few rows are requested, copy just those rows of each column.
        let has_few_rows = rows.len() * FEW_ROWS_DIVISOR < chunk.rows();
        let is_in_row_order = has_few_rows || (rows.len() == chunk.rows() && order.is_none());

        let read_cells = |column: &WriteColumn, scan_column: &ScanColumn| {
            let values = &column.values;
            let absent = &column.absent;
            if !has_few_rows {
                let values = if values.data_type().is_integer() {
                    Arc::clone(values)
                } else {
                    as_type(values, &scan_column.arrow)
                };
                return Cells { values, absent: absent.clone() };
            }
            let picked = arrow::compute::take(values, &UInt32Array::from(rows.clone()), None);
            let picked = picked.expect("rows are inside the chunk");
            let absent = absent.as_ref();
            let absent = absent.map(|absent| rows.iter().map(|row| absent.value(*row as usize)).collect());
            Cells { values: as_type(&picked, &scan_column.arrow), absent: absent.and_then(if_any_set) }
        };
        let read_column = |scan_column: &ScanColumn| {
            let column = chunk.columns.iter().find(|column| column.id == scan_column.id)?;
            Some(read_cells(column, scan_column))
        };
        let columns: Vec<Option<Cells>> = spec.columns.iter().map(read_column).collect();

        let sids: Vec<u32> = rows.iter().map(|row| chunk.sids[*row as usize]).collect();
        let keys: Vec<i64> = rows.iter().map(|row| chunk.keys[*row as usize]).collect();
        let versions = match &chunk.versions {
            Versions::One(version) => Versions::One(*version),
            Versions::Each(versions) => Versions::Each(rows.iter().map(|row| versions[*row as usize]).collect()),
        };

        let width_of = |(cells, scan_column): (&Option<Cells>, &ScanColumn)| {
            cells.as_ref().map_or(0, |cells| {
                scan_column.arrow.primitive_width().unwrap_or_else(|| average_cell_bytes(&cells.values))
            })
        };
        let width = columns.iter().zip(&spec.columns).map(width_of).sum();
        let second_keys =
            if is_in_row_order && !has_few_rows { chunk.second_keys.clone() } else { chunk.second_keys.select(&rows) };
        Some(Self {
            width,
            shares_cells: !has_few_rows,
            ..Self::from_rows(sids, keys, second_keys, versions, (!is_in_row_order).then_some(rows), columns)?
        })
    }

    /// Builds a segment from sorted rows. Returns `None` if there are no rows.
    pub(crate) fn from_rows(
        sids: Vec<u32>,
        keys: Vec<i64>,
        second_keys: SecondKeys,
        versions: Versions,
        index: Option<Vec<u32>>,
        columns: Vec<Option<Cells>>,
    ) -> Option<Self> {
        if keys.is_empty() {
            return None;
        }
        let same = |row: &u32| {
            let row = *row as usize;
            keys[row] == keys[row + 1] && sids[row] == sids[row + 1] && second_keys.get(row) == second_keys.get(row + 1)
        };
        let repeats = (0..keys.len() as u32 - 1).filter(same).collect();
        Some(Self { index, repeats, second_keys, filtered: false, ..Self::from_matches(sids, keys, versions, columns) })
    }

    /// Builds a segment from sorted rows that have no other versions and satisfy the scan's conditions.
    pub(crate) fn from_matches(
        sids: Vec<u32>,
        keys: Vec<i64>,
        versions: Versions,
        columns: Vec<Option<Cells>>,
    ) -> Self {
        let complete = columns.iter().all(|column| column.as_ref().is_some_and(|cells| cells.absent.is_none()));
        let width = columns.iter().flatten().map(|cells| average_cell_bytes(&cells.values)).sum();
        let (second_keys, repeats) = Default::default();
        Self {
            sids,
            keys,
            second_keys,
            versions,
            index: None,
            columns,
            repeats,
            width,
            complete,
            filtered: true,
            shares_cells: false,
        }
    }

    /// Decodes the requested rows of a block. Returns `None` if there are none.
    pub(crate) fn from_block(run: &Run, block: &Block, spec: &ScanSpec) -> Result<Option<Self>, Halt> {
        let header = &block.header;
        let mut read = |chunk: u16| run.chunk(block, chunk);
        let corrupt = |corrupt: crate::Corrupt| run.corrupt(block.id, &corrupt);
        let mut chunks = ChunkCache::default();

        // The keys tell which rows are requested. Everything else is decoded only from the first of them to the last.
        let keys_chunk = chunks.get(KEYS_CHUNK, &mut read)?;
        let keys = header.keys(keys_chunk, spec.range).map_err(corrupt)?;
        let mut ranges = wanted_ranges(header, Some(&keys), spec);
        let (Some(first), Some(last)) = (ranges.first(), ranges.last()) else { return Ok(None) };
        let mut span = first.start..last.end;

        let versions_chunk = chunks.get(header.versions_chunk().unwrap_or(KEYS_CHUNK), &mut read)?;
        let mut versions = version_dictionary::decode_versions(run, block, versions_chunk, span.clone())?;
        let mut second_keys = SecondKeys::Absent;
        if let Some(column) = header.column(ColumnId::SECOND_KEY) {
            let chunk = chunks.get(column.chunk(), &mut read)?;
            second_keys = SecondKeys::new(&header.decode_column(column, chunk, span.clone()).map_err(corrupt)?.0);
        }

        // Apply the tombstones before decoding the columns, because they may shorten the span or leave no rows.
        let decoded_span = span.clone();
        let deletes_applied = run.header.deletes_applied;
        if spec.may_hide_in_block(run, block) {
            let sids = header.sids(span.clone());
            let describe_row = |row: usize| {
                let at = row - span.start;
                StoredRow::new(at, (sids[at], keys.at(row)), versions[at])
            };
            let mut rows = ranges.into_iter().flatten().map(describe_row).collect();
            spec.remove_hidden_rows(&mut rows, &second_keys, deletes_applied)?;
            ranges = consecutive_ranges(rows.iter().map(|row| span.start + row.index as usize));
            let (Some(first), Some(last)) = (ranges.first(), ranges.last()) else { return Ok(None) };
            let live_span = first.start..last.end;
            versions = versions[live_span.start - span.start..live_span.end - span.start].to_vec();
            span = live_span;
        }

        let mut columns = Vec::with_capacity(spec.columns.len());
        for scan_column in &spec.columns {
            let Some(column) = header.column(scan_column.id) else {
                columns.push(None);
                continue;
            };
            let chunk = chunks.get(column.chunk(), &mut read)?;
            let (values, absent) = header.decode_column(column, chunk, span.clone()).map_err(corrupt)?;
            columns.push(Some(Cells { values: as_type(&values, &scan_column.arrow), absent }));
        }

        let sids = header.sids(span.clone());
        let keys = keys.slice(span.clone()).into_owned();
        if second_keys.is_present() && ranges[0] != decoded_span {
            let rows = ranges.iter().cloned().flatten().map(|row| (row - decoded_span.start) as u32);
            second_keys = second_keys.select(&rows.collect::<Vec<_>>());
        }

        // If the rows have gaps, an index points into the decoded columns, so that these need not be copied.
        if ranges.len() == 1 {
            return Ok(Self::from_rows(sids, keys, second_keys, Versions::Each(versions), None, columns));
        }
        let index: Vec<u32> = ranges.into_iter().flatten().map(|row| (row - span.start) as u32).collect();
        let to_index = |row: &u32| *row as usize;
        Ok(Self::from_rows(
            index.iter().map(|row| sids[to_index(row)]).collect(),
            index.iter().map(|row| keys[to_index(row)]).collect(),
            second_keys,
            Versions::Each(index.iter().map(|row| versions[to_index(row)]).collect()),
            Some(index),
            columns,
        ))
    }
}

/// Returns the average size of a cell in bytes.
fn average_cell_bytes(values: &ArrayRef) -> usize {
    let fixed = values.data_type().primitive_width();
    fixed.unwrap_or_else(|| column_bytes(values).checked_div(values.len()).unwrap_or(0))
}

/// Caches the chunks of one block that have been read.
#[derive(Default)]
pub(crate) struct ChunkCache<'a>(Vec<(u16, StoredValue<'a>)>);

impl<'a> ChunkCache<'a> {
    /// Returns the bytes of a chunk, calling `read` if it is not cached yet.
    pub(crate) fn get(
        &mut self,
        chunk: u16,
        read: &mut impl FnMut(u16) -> Result<StoredValue<'a>, Halt>,
    ) -> Result<&[u8], Halt> {
        let at = match self.0.iter().position(|(number, _)| *number == chunk) {
            Some(at) => at,
            None => {
                let bytes = read(chunk)?;
                self.0.push((chunk, bytes));
                self.0.len() - 1
            }
        };
        Ok(&self.0[at].1)
    }
}

/// Returns the indices of the requested rows of a memtable chunk, sorted by (sid, key).
fn chunk_rows(chunk: &MemChunk, spec: &ScanSpec) -> Vec<u32> {
    if !spec.overlaps(chunk.sid_range, chunk.key_range) {
        return Vec::new();
    }

    let order = chunk.order();
    let row_at = |at: usize| order.map_or(at as u32, |order| order[at]);
    let place = |at: usize| {
        let row = row_at(at) as usize;
        (chunk.sids[row], chunk.keys[row])
    };

    // Each search starts where the last one ended, with doubling steps.
    let mut position = 0;
    let mut find = |target: (u32, i64), is_after: bool| {
        let is_before = |offset: usize| {
            position + offset < chunk.rows()
                && if is_after { place(position + offset) <= target } else { place(position + offset) < target }
        };
        let mut step = 1;
        while is_before(step) {
            step *= 2;
        }
        position += step / 2 + partition_point(step - step / 2, |offset| is_before(step / 2 + offset));
        position
    };

    let examined = metrics::counter!("storage_memtable_examined_rows_total");
    let is_wanted = |row: &u32| {
        let at = *row as usize;
        spec.range.contains(chunk.keys[at]) && spec.series.contains(chunk.sids[at])
    };

    // For many series and a narrow time range, the chunk's order by key finds the rows.
    if spec.series.few().is_none()
        && let Some(ranks) = chunk.ranks_in_narrow_range(spec.range)
    {
        examined.increment(ranks.len() as u64);
        return ranks.into_iter().map(|rank| row_at(rank as usize)).filter(is_wanted).collect();
    }

    // Search for the rows of each listed series, unless there are more series than rows.
    if let SeriesFilter::Set(sids) = &spec.series {
        let sids = &sids[sids.partition_point(|sid| *sid < chunk.sid_range.0)
            ..sids.partition_point(|sid| *sid <= chunk.sid_range.1)];
        if sids.len() <= chunk.rows() {
            let ranges = sids.iter().map(|sid| find((*sid, spec.range.min), false)..find((*sid, spec.range.max), true));
            let rows: Vec<u32> = ranges.flatten().map(row_at).collect();
            examined.increment(rows.len() as u64);
            return rows;
        }
    }

    // Otherwise test every row from the first requested series to the last.
    let (first, last) = spec.series.bounds();
    let range = find((first, i64::MIN), false)..find((last, i64::MAX), true);
    examined.increment(range.len() as u64);
    range.map(row_at).filter(is_wanted).collect()
}

/// Returns the first index in `0..len` for which `before` is false.
fn partition_point(len: usize, before: impl Fn(usize) -> bool) -> usize {
    let mut low = 0;
    let mut high = len;
    while low < high {
        let middle = low + (high - low) / 2;
        if before(middle) { low = middle + 1 } else { high = middle }
    }
    low
}

/// Returns the rows of a block that the scan `spec` selects, as one (series id, row range) pair per series. `keys`
/// are the block's timestamps, and may be `None` if the whole block is inside the scan's time range.
pub(crate) fn wanted_series<'a>(
    header: &'a Header,
    keys: Option<&'a Keys>,
    spec: &'a ScanSpec,
) -> impl Iterator<Item = (u32, Range<usize>)> + 'a {
    let whole = spec.range.min <= header.key_min && header.key_max <= spec.range.max;
    let keys = keys.filter(|_| !whole);
    header.directory.iter().filter(|run| spec.series.contains(run.sid.0)).filter_map(move |run| {
        let mut rows = run.start as usize..run.end as usize;
        if let Some(keys) = keys {
            rows.start = keys.partition_point(rows.clone(), |key| key < spec.range.min);
            rows.end = keys.partition_point(rows.clone(), |key| key <= spec.range.max);
        }
        (!rows.is_empty()).then_some((run.sid.0, rows))
    })
}

/// Returns the row ranges of a block that are in the series and time range of `spec`, with adjacent ranges joined.
/// `keys` may be `None` if the whole block is inside that time range.
pub(crate) fn wanted_ranges(header: &Header, keys: Option<&Keys>, spec: &ScanSpec) -> Vec<Range<usize>> {
    let mut ranges: Vec<Range<usize>> = Vec::new();
    for (_, range) in wanted_series(header, keys, spec) {
        match ranges.last_mut() {
            Some(last) if last.end == range.start => last.end = range.end,
            _ => ranges.push(range),
        }
    }
    ranges
}

/// Groups ascending row numbers into ranges of consecutive rows.
fn consecutive_ranges(rows: impl Iterator<Item = usize>) -> Vec<Range<usize>> {
    let mut ranges: Vec<Range<usize>> = Vec::new();
    for row in rows {
        match ranges.last_mut() {
            Some(last) if last.end == row => last.end += 1,
            _ => ranges.push(row..row + 1),
        }
    }
    ranges
}
