//! Finds the rows of a plain table that may have one of the requested keys.
//!
//! Each run and memtable chunk proposes the rows to which it wrote such a key, or a part of any key. A lookup or a
//! scan then reads only these row ids, merges their versions, applies tombstones and compares the keys. A needless
//! proposal therefore costs time, but never changes the result.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use arrow::array::{Array, ArrayRef};
use model::TimeRange;
use model::scan::{ColumnFilter, ValueTest};

use crate::halt::Halt;
use crate::kv::cache_only;
use crate::vnode::read::filter::{BlockMatch, match_header};
use crate::vnode::read::key_set::{KeySet, hash_rows};
use crate::vnode::read::overlap::Overlap;
use crate::vnode::read::predicate_pushdown::{Conditions, read_block};
use crate::vnode::read::scan::ScanInput;
use crate::vnode::read::segment::{Cells, ScanSpec, Segment, SeriesFilter};
use crate::vnode::read::view::{View, statistics_exclude};
use crate::vnode::runs::key_index::{IndexColumns, IndexForm, IndexSlot, KeyIndex};
use crate::vnode::runs::run::{Block, Run};
use crate::vnode::write::memtable::{MemChunk, as_type};

/// A large run needs no index if its statistics leave at most this many blocks, as they do for ascending keys.
pub(super) const SEARCHED_BLOCKS_MAX: usize = 4;
/// Indexing this many rows takes about as long as one such search. Once the searches of a run have cost as much as its
/// index would, it gets one if no other index has to be evicted.
const ROWS_PER_LOOKUP: usize = 1024;
/// The most rows that are read one by one instead of by a scan.
const FEW_ROWS_MAX: u64 = if cfg!(test) { 6 } else { 256 };
/// Row ids that are at most this far apart are read as one range, so that a block is not decoded once for each row.
const ROW_GAP_MAX: i64 = if cfg!(test) { 2 } else { 1024 };

/// The same for the ids of one device in a chunk, between which the rows of all other devices are counted.
const DEVICE_GAP_MAX: i64 = 1 << 16;

/// A key that more than one in this many rows has is in nearly every vector of a run.
pub(super) const ROWS_PER_COMMON_KEY: usize = if cfg!(test) { 4 } else { 512 };

/// The result of a search for keys.
#[derive(Default)]
pub(crate) struct Candidates {
    /// Ascending, disjoint ranges of row ids that contain every row with one of the keys.
    pub(crate) ranges: Vec<TimeRange>,
    /// The ascending ids of those rows, if they are few.
    pub(crate) few_rows: Option<Vec<i64>>,
    /// The number of stored rows whose keys were read, either to search them or to build an index.
    pub(crate) rows_hashed: usize,
}

impl Candidates {
    /// Sorts proposed ranges of row ids, and joins those that are near each other.
    pub(super) fn new(mut ranges: Vec<TimeRange>) -> Self {
        ranges.sort_unstable_by_key(|range| range.min);
        let lengths = ranges.iter().map(|range| range.max.abs_diff(range.min).saturating_add(1));
        let few_rows = (lengths.fold(0, u64::saturating_add) <= FEW_ROWS_MAX).then(|| {
            let mut row_ids: Vec<i64> = ranges.iter().flat_map(|range| range.min..=range.max).collect();
            row_ids.sort_unstable();
            row_ids.dedup();
            row_ids
        });

        ranges.dedup_by(|next, previous| {
            let gap = if model::chunk::segment_hash_of(next.min) == 0 { ROW_GAP_MAX } else { DEVICE_GAP_MAX };
            let is_near = next.min <= previous.max.saturating_add(gap);
            if is_near {
                previous.max = previous.max.max(next.max);
            }
            is_near
        });
        Self { ranges, few_rows, rows_hashed: 0 }
    }
}

/// Searches the runs, the memtable and the uncommitted rows of a scan for `keys`. If `scan_conditions` imply
/// the keys, a run is left to the scan wherever they skip about as many blocks as an index would.
pub(crate) fn find_candidates(
    input: &ScanInput,
    keys: &KeySet,
    scan_conditions: &[ColumnFilter],
) -> Result<Candidates, Halt> {
    let columns = keys.columns.clone();
    let mut search = KeySearch {
        view: &input.view,
        keys,
        scan_conditions,
        bounds: keys.bounds(),
        index_columns: columns.iter().map(|column| (column.id, column.data_type)).collect(),
        spec: Arc::new(ScanSpec { columns, series: SeriesFilter::All, range: TimeRange::ALL, tombstones: Vec::new() }),
        index_bytes: 0,
        found: Candidates::default(),
    };
    for run in input.view.runs.iter() {
        search.search_run(run)?;
    }
    for chunk in &input.view.chunks {
        search.search_chunk(chunk, true);
    }
    // These chunks last for only one scan, so an index would never be used again.
    for chunk in &input.overlay.chunks {
        search.search_chunk(chunk, false);
    }
    Ok(Candidates { rows_hashed: search.found.rows_hashed, ..Candidates::new(search.found.ranges) })
}

/// Returns the index in `slot`, after building it if the slot is empty.
pub(super) fn load_index(
    slot: &IndexSlot,
    build: impl FnOnce() -> Result<Arc<KeyIndex>, Halt>,
) -> Result<Arc<KeyIndex>, Halt> {
    // Another thread may be building the index.
    if slot.try_lock().is_none_or(|slot| slot.is_none()) {
        cache_only::check_may_block()?;
    }
    let mut slot = slot.lock();
    match slot.clone() {
        Some(index) => Ok(index),
        None => Ok(Arc::clone(slot.insert(build()?))),
    }
}

/// The state of [`find_candidates`].
struct KeySearch<'a> {
    view: &'a View,
    keys: &'a KeySet,
    scan_conditions: &'a [ColumnFilter],
    bounds: Vec<ColumnFilter>,
    index_columns: IndexColumns,
    /// Selects the key columns of all rows. It has no tombstones, because an index also serves other snapshots.
    spec: Arc<ScanSpec>,
    /// The size of the run indexes used so far. A search stays within the cache's capacity, or it would evict its own
    /// indexes and rebuild them every time.
    index_bytes: usize,
    found: Candidates,
}

impl KeySearch<'_> {
    fn search_run(&mut self, run: &Run) -> Result<(), Halt> {
        let Some((rows, _)) = run.relation_size(self.view.suid) else { return Ok(()) };
        let rows = rows as usize;
        let index_id = (run.cache_id, self.view.suid, Arc::clone(&self.index_columns), IndexForm::Hashed);
        if let Some(slot) = run.cache.find_key_index(&index_id) {
            return self.search_run_index(run, rows, &slot);
        }

        let mut blocks = self.view.run_blocks(run, &self.spec)?;
        let is_small = blocks.len() <= SEARCHED_BLOCKS_MAX;
        blocks.retain(|block| self.may_have_keys(block));

        // The blocks of a single device need no index.
        let is_constant = |block: &mut Arc<Block>| {
            self.bounds.iter().all(|condition| {
                block.header.find_constant(condition.column).is_some_and(|value| *value != model::Value::Null)
            })
        };
        self.found.ranges.extend(blocks.extract_if(.., is_constant).map(|block| block.keys()));

        let index_bytes = KeyIndex::bytes_for(rows);
        let has_many_blocks = blocks.len() > SEARCHED_BLOCKS_MAX;
        if has_many_blocks && self.prefers_scan(run, &blocks)? {
            self.found.ranges.extend(blocks.iter().map(|block| block.keys()));
            return Ok(());
        }

        // A run gets an index if many blocks remain to be searched, if it is small, or once its searches have cost as
        // much as the index would.
        let is_frequent = || {
            run.unindexed_lookups.fetch_add(1, Ordering::Relaxed) >= rows / ROWS_PER_LOOKUP
                && run.cache.has_key_index_room(index_bytes)
        };
        let needs_index = has_many_blocks || (!blocks.is_empty() && (is_small || is_frequent()));
        if needs_index && self.may_build_index(run, index_bytes) {
            return self.search_run_index(run, rows, &run.cache.reserve_key_index(index_id, index_bytes));
        }

        if has_many_blocks {
            run.cache.refuse_key_index(index_id);
        }
        for block in blocks {
            if has_many_blocks {
                // Leave the work to the scan, which can be cancelled.
                self.found.ranges.push(block.keys());
            } else {
                self.search_block(run, &block)?;
            }
        }
        Ok(())
    }

    /// Returns whether an index of `bytes` may be built for a run.
    fn may_build_index(&self, run: &Run, bytes: usize) -> bool {
        // A list, such as the keys of a join, must neither fetch a whole cold run nor evict what constraints use.
        if self.scan_conditions.iter().any(|part| matches!(part.test, ValueTest::IndexedOneOf(_))) {
            return run.cold().is_none() && run.cache.has_key_index_room(bytes);
        }
        self.index_bytes + bytes <= run.cache.key_index_capacity()
    }

    /// Returns whether the scan's other conditions leave few of `blocks`, or each of a sample of them has the key.
    fn prefers_scan(&mut self, run: &Run, blocks: &[Arc<Block>]) -> Result<bool, Halt> {
        if self.scan_conditions.is_empty() {
            return Ok(false);
        }
        let headers =
            self.view.run_headers(run, &self.spec, self.scan_conditions.iter().map(|condition| condition.column))?;
        let may_match = |block: &&Arc<Block>| {
            self.scan_conditions.iter().all(|condition| match_header(&block.header, condition) != BlockMatch::None)
        };
        if headers.iter().filter(may_match).count() <= SEARCHED_BLOCKS_MAX {
            return Ok(true);
        }
        for block in blocks.iter().step_by(blocks.len().div_ceil(SEARCHED_BLOCKS_MAX)) {
            let known = self.found.ranges.len();
            self.search_block(run, block)?;
            if self.found.ranges.drain(known..).len() == 0 {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn search_block(&mut self, run: &Run, block: &Block) -> Result<(), Halt> {
        // The bounds of a key of one column spare hashing the other rows of a block.
        let conditions = Arc::new(Conditions::for_key(self.keys));
        // Each version proposes its own rows, so the block is read as if it were alone.
        let overlap = if conditions.is_empty() { Overlap::Unknown } else { Overlap::None };
        if let Some(segment) = read_block(run, block, &overlap, &self.spec, &conditions)? {
            self.search_segment(&segment);
        }
        Ok(())
    }

    /// Returns false if the block's header proves that it has no rows to propose.
    fn may_have_keys(&self, block: &Block) -> bool {
        let mut written = self.bounds.iter().filter(|bounds| block.header.column(bounds.column).is_some()).peekable();
        let lacks_values = |part: &ColumnFilter| {
            part.is_indexed()
                && block.header.column(part.column).is_some()
                && match_header(&block.header, part) == BlockMatch::None
        };
        written.peek().is_some()
            && !written.any(|bounds| statistics_exclude(block, &self.spec, bounds))
            && !self.scan_conditions.iter().any(lacks_values)
    }

    /// Searches the index of a run with `rows` rows, after building it if `slot` is empty.
    fn search_run_index(&mut self, run: &Run, rows: usize, slot: &IndexSlot) -> Result<(), Halt> {
        self.index_bytes += KeyIndex::bytes_for(rows);
        let index = load_index(slot, || self.build_run_index(run, rows))?;
        let common = (rows / ROWS_PER_COMMON_KEY).max(ROWS_PER_COMMON_KEY);
        if !self.scan_conditions.is_empty() && index.find(self.keys.hashes()).nth(common).is_some() {
            self.found.ranges.push(run.header.key_range);
        } else {
            self.search_index(&index);
        }
        Ok(())
    }

    fn build_run_index(&mut self, run: &Run, rows: usize) -> Result<Arc<KeyIndex>, Halt> {
        let mut index = KeyIndex::new(Arc::clone(&self.index_columns), rows);
        for block in self.view.run_blocks(run, &self.spec)? {
            if let Some(segment) = run.read(&block, &self.spec)? {
                self.hash_segment(&segment, |row_id, hash| index.add(row_id, hash));
            }
        }
        Ok(index.finish())
    }

    fn search_chunk(&mut self, chunk: &MemChunk, use_index: bool) {
        if !chunk.columns.iter().any(|column| self.index_columns.iter().any(|(id, _)| *id == column.id)) {
            return;
        }
        if use_index {
            let index = self.chunk_index(chunk);
            self.search_index(&index);
        } else if let Some(segment) = Segment::from_chunk_with_deleted(chunk, &self.spec) {
            self.search_segment(&segment);
        }
    }

    /// Returns the index of a memtable chunk, building it if necessary.
    fn chunk_index(&mut self, chunk: &MemChunk) -> Arc<KeyIndex> {
        let mut indexes = chunk.key_indexes.lock();
        if let Some(index) = indexes.iter().find(|index| index.columns == self.index_columns) {
            return Arc::clone(index);
        }
        let mut index = KeyIndex::new(Arc::clone(&self.index_columns), chunk.rows());
        if let Some(segment) = Segment::from_chunk_with_deleted(chunk, &self.spec) {
            self.hash_segment(&segment, |row_id, hash| index.add(row_id, hash));
        }
        let index = index.finish();
        indexes.push(Arc::clone(&index));
        index
    }

    fn search_index(&mut self, index: &KeyIndex) {
        self.found.ranges.extend(index.find(self.keys.hashes()).map(|row_id| TimeRange { min: row_id, max: row_id }));
    }

    fn search_segment(&mut self, segment: &Segment) {
        let keys = self.keys;
        let mut ranges = Vec::new();
        self.hash_segment(segment, |row_id, hash| {
            if hash.is_none_or(|hash| keys.with_hash(hash).next().is_some()) {
                ranges.push(TimeRange { min: row_id, max: row_id });
            }
        });
        self.found.ranges.extend(ranges);
    }

    /// Calls `visit` with the id and key hash of each row that has a value in a key column. The hash is `None` unless
    /// the row has values in all of them.
    fn hash_segment(&mut self, segment: &Segment, mut visit: impl FnMut(i64, Option<u64>)) {
        self.found.rows_hashed += segment.rows();
        let columns = segment.columns.iter().zip(&self.spec.columns);
        let arrays: Vec<ArrayRef> =
            columns.filter_map(|(cells, column)| Some(as_type(&cells.as_ref()?.values, &column.arrow))).collect();
        let hashes = hash_rows(&arrays);
        for (row, row_id) in segment.keys.iter().enumerate() {
            let cell = segment.cell(row);
            let has_value = |cells: &&Cells| {
                cells.values.is_valid(cell) && cells.absent.as_ref().is_none_or(|absent| !absent.value(cell))
            };
            let values = segment.columns.iter().flatten().filter(has_value).count();
            if values > 0 {
                visit(*row_id, (values == segment.columns.len()).then(|| hashes[cell]));
            }
        }
    }
}
