//! Finds the stored versions of single rows of a plain table, and reads their cells without a scan.
//!
//! A scan decodes its vectors again each time, which for one row is nearly all of its work. Here they come from the
//! dnode's cache. Runs are immutable, so a cached vector is never invalidated.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, UInt64Array, new_null_array};
use arrow::datatypes::{Int64Type, UInt64Type};
use model::TimeRange;
use model::second_key::SecondKeys;

use crate::block::KEYS_CHUNK;
use crate::codec::VECTOR_ROWS;
use crate::halt::Halt;
use crate::vnode::read::assemble::interleave_as;
use crate::vnode::read::overlap::RowPlace;
use crate::vnode::read::segment::{Cells, ScanColumn, ScanSpec, SeriesFilter};
use crate::vnode::read::view::View;
use crate::vnode::runs::header_cache::VectorId;
use crate::vnode::runs::run::{Block, Run};
use crate::vnode::runs::version_dictionary;
use crate::vnode::tombstones::StoredRow;
use crate::vnode::write::memtable::MemChunk;

/// The most bytes that the cells of one column may be gathered from.
const GATHERED_BYTES_MAX: usize = 8 << 20;

/// A block or a memtable chunk.
enum Holder<'a> {
    Block(&'a Run, Arc<Block>),
    Chunk(&'a MemChunk),
}

/// One version of a row. The versions of a row sort from the oldest to the newest, as in a merge.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StoredVersion {
    pub(super) place: RowPlace,
    pub(super) version: u64,
    holder: usize,
    /// The position within the holder.
    row: usize,
}

/// The versions of some rows that no tombstone hides.
pub(super) struct RowVersions<'a> {
    holders: Vec<Holder<'a>>,
    versions: Vec<StoredVersion>,
}

impl<'a> RowVersions<'a> {
    /// Searches a view and a transaction's rows for `places`, which must be sorted and distinct. `spec` gives the
    /// tombstones, and the columns that may be gathered.
    pub(super) fn find(
        view: &'a View,
        uncommitted: &'a [Arc<MemChunk>],
        places: &[RowPlace],
        mut spec: ScanSpec,
    ) -> Result<Self, Halt> {
        let mut found = Self { holders: Vec::new(), versions: Vec::with_capacity(places.len()) };
        for places in places.chunk_by(|one, next| one.0 == next.0) {
            spec.series = SeriesFilter::Set([places[0].0].into());
            let slices = view.runs.slices(TimeRange { min: places[0].1, max: places[places.len() - 1].1 });
            for run in slices.iter().flat_map(|slice| view.runs.runs_of(slice)) {
                found.search_run(view, run, select_within(places, run.header.key_range), &mut spec)?;
            }
            for chunk in view.chunks.iter().chain(uncommitted) {
                found.search_chunk(chunk, select_within(places, chunk.key_range), &spec)?;
            }
        }
        found.versions.sort_unstable();
        Ok(found)
    }

    /// Searches a view for `places`, which must be sorted and distinct, without reading any column.
    pub(super) fn find_without_cells(view: &'a View, places: &[RowPlace]) -> Result<Self, Halt> {
        let spec = ScanSpec { tombstones: view.tombstones.clone(), ..ScanSpec::for_keys(TimeRange::ALL) };
        Self::find(view, &[], places, spec)
    }

    fn search_run(
        &mut self,
        view: &View,
        run: &'a Run,
        mut places: &[RowPlace],
        spec: &mut ScanSpec,
    ) -> Result<(), Halt> {
        while let Some((_, key)) = places.first() {
            spec.range = TimeRange { min: *key, max: *key };
            let Some(block) = view.run_blocks(run, spec)?.pop() else {
                places = &places[1..];
                continue;
            };
            let within;
            (within, places) = places.split_at(places.partition_point(|place| *place <= block.last()));

            let mut rows = list_block_rows(run, &block, within)?;
            if spec.may_hide_in_block(run, &block) {
                spec.remove_hidden_rows(&mut rows, &SecondKeys::Absent, run.header.deletes_applied)?;
            }
            self.add_rows(Holder::Block(run, block), &rows);
        }
        Ok(())
    }

    fn search_chunk(&mut self, chunk: &'a MemChunk, places: &[RowPlace], spec: &ScanSpec) -> Result<(), Halt> {
        let mut rows = places.iter().flat_map(|place| chunk.rows_at(*place)).peekable();
        if rows.peek().is_some() {
            spec.check_chunk_types(chunk)?;
            self.add_rows(Holder::Chunk(chunk), &spec.select_live_rows(chunk, rows)?);
        }
        Ok(())
    }

    fn add_rows(&mut self, holder: Holder<'a>, rows: &[StoredRow]) {
        let describe = |row: &StoredRow| StoredVersion {
            place: row.place(),
            version: row.version(),
            holder: self.holders.len(),
            row: row.index as usize,
        };
        self.versions.extend(rows.iter().map(describe));
        self.holders.push(holder);
    }

    /// Returns the versions of each row that exists, in the order of the rows.
    pub(super) fn list_rows(&self) -> impl Iterator<Item = &[StoredVersion]> {
        self.versions.chunk_by(|one, next| one.place == next.place)
    }

    /// Returns the newest version of a row, or `None` if the row does not exist.
    pub(super) fn find_newest(&self, place: RowPlace) -> Option<u64> {
        let last = self.versions[..self.versions.partition_point(|version| version.place <= place)].last()?;
        (last.place == place).then_some(last.version)
    }

    /// Copies a column of some rows. Each cell comes from the newest version in which it is not absent. Returns `None`
    /// if the cells take too much memory.
    pub(super) fn gather(&self, rows: &[&[StoredVersion]], column: &ScanColumn) -> Result<Option<ArrayRef>, Halt> {
        let mut arrays: Vec<ArrayRef> = Vec::new();
        let mut picks = Vec::with_capacity(rows.len());
        let mut bytes = 0;
        for versions in rows {
            let mut written = versions.iter().rev().filter_map(|version| self.read_cell(version, column).transpose());
            let cell = match written.next().transpose()? {
                Some(cell) => cell,
                None => Cell { values: new_null_array(&column.arrow, 1), index: 0, bytes: 0 },
            };
            bytes += cell.bytes;
            if bytes > GATHERED_BYTES_MAX {
                return Ok(None);
            }
            if arrays.last().is_none_or(|last| !Arc::ptr_eq(last, &cell.values)) {
                arrays.push(cell.values);
            }
            picks.push((arrays.len() - 1, cell.index));
        }
        let arrays: Vec<&dyn Array> = arrays.iter().map(|array| &**array).collect();
        Ok(Some(interleave_as(&arrays, &picks, &column.arrow)))
    }

    /// Returns `None` if the version has not written the column.
    fn read_cell(&self, version: &StoredVersion, column: &ScanColumn) -> Result<Option<Cell>, Halt> {
        let (Cells { values, absent }, index, bytes) = match &self.holders[version.holder] {
            Holder::Chunk(chunk) => {
                let Some(stored) = chunk.columns.iter().find(|stored| stored.id == column.id) else { return Ok(None) };
                let cells = Cells { values: Arc::clone(&stored.values), absent: stored.absent.clone() };
                (cells, version.row, chunk.bytes() / chunk.rows())
            }
            Holder::Block(run, block) => {
                let Some(stored) = block.header.column(column.id) else { return Ok(None) };
                let first = version.row - version.row % VECTOR_ROWS;
                let cells = run.cache.find_vector(run.cache_id, block.id, VectorId::Cells(column.id, first), || {
                    let rows = first..block.header.rows.min(first + VECTOR_ROWS);
                    let decoded = block.header.decode_column(stored, &run.chunk(block, stored.chunk())?, rows);
                    let (values, absent) = decoded.map_err(|corrupt| run.corrupt(block.id, &corrupt))?;
                    Ok(Cells { values, absent })
                })?;
                let bytes = cells.values.get_buffer_memory_size();
                (cells, version.row - first, bytes)
            }
        };
        Ok(absent.is_none_or(|absent| !absent.value(index)).then_some(Cell { values, index, bytes }))
    }
}

/// The place of a value in an array, and the memory that reading it has taken.
struct Cell {
    values: ArrayRef,
    index: usize,
    bytes: usize,
}

/// Returns those of the ascending `places` of one series whose keys are in `range`.
fn select_within(places: &[RowPlace], range: TimeRange) -> &[RowPlace] {
    let places = &places[places.partition_point(|(_, key)| *key < range.min)..];
    &places[..places.partition_point(|(_, key)| *key <= range.max)]
}

/// Returns the rows that a block has at `places`, which are ascending and belong to one series.
fn list_block_rows(run: &Run, block: &Block, places: &[RowPlace]) -> Result<Vec<StoredRow>, Halt> {
    let header = &block.header;
    let Some(series) = header.directory.iter().find(|series| series.sid.0 == places[0].0) else {
        return Ok(Vec::new());
    };
    let load = |id, decode: &dyn Fn() -> Result<ArrayRef, Halt>| {
        run.cache.find_vector(run.cache_id, block.id, id, || Ok(Cells { values: decode()?, absent: None }))
    };

    // The rows of most blocks have consecutive ids, and many blocks have one version.
    let is_dense = header.is_single_series()
        && !run.header.layered
        && header.key_max.abs_diff(header.key_min) == header.rows as u64 - 1;
    let decode_keys = || {
        let keys = header.decode_keys(&run.chunk(block, KEYS_CHUNK)?, 0..header.rows);
        Ok(Arc::new(Int64Array::from(keys.map_err(|corrupt| run.corrupt(block.id, &corrupt))?)) as ArrayRef)
    };
    let decode_versions = || {
        let chunk = run.chunk(block, header.versions_chunk().unwrap_or(KEYS_CHUNK))?;
        let versions = version_dictionary::decode_versions(run, block, &chunk, 0..header.rows)?;
        Ok(Arc::new(UInt64Array::from(versions)) as ArrayRef)
    };
    let keys = (!is_dense).then(|| load(VectorId::Keys, &decode_keys)).transpose()?;
    let versions = (header.version_min != header.version_max).then(|| load(VectorId::Versions, &decode_versions));
    let versions = versions.transpose()?;

    let find_rows = |key: i64| -> Range<usize> {
        let Some(keys) = &keys else {
            let row = key.abs_diff(header.key_min) as usize;
            return row..row + 1;
        };
        let first = series.start as usize;
        let keys = &keys.values.as_primitive::<Int64Type>().values()[first..series.end as usize];
        first + keys.partition_point(|other| *other < key)..first + keys.partition_point(|other| *other <= key)
    };
    let read_version = |row: usize| {
        versions.as_ref().map_or(header.version_max, |all| all.values.as_primitive::<UInt64Type>().value(row))
    };
    let list_rows = |&place: &RowPlace| find_rows(place.1).map(move |row| (row, place));
    Ok(places.iter().flat_map(list_rows).map(|(row, place)| StoredRow::new(row, place, read_version(row))).collect())
}
