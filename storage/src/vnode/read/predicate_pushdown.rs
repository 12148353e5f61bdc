//! Predicate pushdown: evaluates the conditions of a row scan before the rows are assembled.
//!
//! A block is *disjoint* if no other run, memtable row or tombstone overlaps its rows. Such a block is filtered while
//! it is read: by the statistics in its header if they suffice, and otherwise by decoding the columns of the
//! conditions. Of the other columns, only the vectors with matching rows are decoded. The matches of consecutive blocks
//! are returned together. A block of which a few rows have newer versions is read in the same way, but keeps those
//! rows. Only the matches are looked up in the tombstones. Rows that must be merged first are filtered after the merge.
//!
//! Start reading at [`MatchCollector::add_block`].

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanBufferBuilder};
use arrow::buffer::BooleanBuffer;
use model::chunk::segment_hash_of;
use model::scan::{ColumnFilter, RowsRequest};
use model::second_key::SecondKeys;
use model::{ColumnId, TimeRange};

use crate::block::{Header, KEYS_CHUNK, Keys};
use crate::codec::{CodedTexts, VECTOR_ROWS};
use crate::halt::Halt;
use crate::vnode::keys::CHUNK_BUCKETS;
use crate::vnode::read::aggregate::end_rows::EndRowFilter;
use crate::vnode::read::aggregate::value_groups::RowKeys;
use crate::vnode::read::cells::{CellBuffer, ColumnView};
use crate::vnode::read::filter::{self, BlockMatch, match_header};
use crate::vnode::read::key_set::KeySet;
use crate::vnode::read::merge::{BATCH_BYTES, Source};
use crate::vnode::read::overlap::{Overlap, RowPlace};
use crate::vnode::read::readahead::ReadaheadBuffer;
use crate::vnode::read::segment::{self, ChunkCache, ScanColumn, ScanSpec, Segment, wanted_ranges, wanted_series};
use crate::vnode::read::selection::{RowSelection, SelectionBuilder};
use crate::vnode::runs::run::{Block, Run};
use crate::vnode::runs::version_dictionary;
use crate::vnode::tombstones::StoredRow;
use crate::vnode::write::memtable::Versions;

/// The maximum number of blocks that one read of a [`FilteringSource`] examines, so that it returns promptly even if
/// few rows match.
const BLOCKS_PER_STEP: usize = if cfg!(test) { 2 } else { 16 };
/// The number of matching rows at which a [`FilteringSource`] stops examining further blocks and returns the rows as
/// one batch.
const ROWS_PER_STEP: usize = if cfg!(test) { 20 } else { 2048 };
/// Inexact filters that pass this share of a block are not applied, because selecting the rows costs more than it
/// saves.
const UNSELECTIVE_PERCENT: usize = 80;

/// The conditions of a scan. A row must satisfy all of them.
#[derive(Default)]
pub(crate) struct Conditions {
    /// Each filter condition, paired with the index in [`ScanSpec::columns`] of the column that it tests.
    list: Vec<(usize, ColumnFilter)>,
    /// Filters in the same form, of which a row must satisfy one, if there are any. The caller tests them again.
    alternatives: Vec<(usize, ColumnFilter)>,
    /// Whether rows that fail must be dropped. Otherwise the caller tests them again.
    is_exact: bool,
    /// Whether keys only serve to merge the sources. Those of a disjoint block then need not be decoded.
    pub(crate) ignores_keys: bool,
    /// Set if only the newest or oldest matches of each device are needed.
    pub(crate) end_rows: Option<EndRowFilter>,
}

impl Conditions {
    /// Collects the filter conditions of `request`, and adds the columns that they test to `columns`, the list that the
    /// scan reads. A tested column that the relation lacks is NULL in every row.
    pub(crate) fn new(request: &RowsRequest, alternatives: &[ColumnFilter], columns: &mut Vec<ScanColumn>) -> Self {
        let mut place = |filter: &ColumnFilter| {
            columns.iter().position(|column| column.id == filter.column).unwrap_or_else(|| {
                let column = request.relation.columns.iter().find(|column| column.id == filter.column);
                let data_type = column.map_or(model::DataType::BigInt, |column| column.data_type);
                columns.push(ScanColumn::new(filter.column, data_type, request.precision));
                columns.len() - 1
            })
        };
        // A limit counts the rows before the inexact filters.
        let is_usable = |filter: &&ColumnFilter| {
            request.limit.is_none()
                && request
                    .relation
                    .column_by_id(filter.column)
                    .is_some_and(|column| filter::is_filtered_by_row(column.data_type))
        };
        let all = request.conditions.iter().chain(request.filters.iter().filter(is_usable));
        Self {
            list: all.map(|filter| (place(filter), filter.clone())).collect(),
            alternatives: alternatives.iter().map(|filter| (place(filter), filter.clone())).collect(),
            is_exact: !request.conditions.is_empty(),
            ignores_keys: false,
            end_rows: None,
        }
    }

    /// Returns those of `conditions` that test one of `columns`. The caller tests them again.
    pub(crate) fn for_columns(conditions: &[ColumnFilter], columns: &[ScanColumn]) -> Self {
        let place = |filter: &ColumnFilter| {
            Some((columns.iter().position(|column| column.id == filter.column)?, filter.clone()))
        };
        Self { list: conditions.iter().filter_map(place).collect(), ..Self::default() }
    }

    /// Returns the bounds of `keys` for a scan of their column. A key of several columns gets none, because different
    /// versions of a row can supply its parts.
    pub(crate) fn for_key(keys: &KeySet) -> Self {
        let is_usable = matches!(&keys.columns[..], [column] if filter::is_filtered_by_row(column.data_type));
        Self { list: keys.bounds().into_iter().enumerate().filter(|_| is_usable).collect(), ..Self::default() }
    }

    /// Returns whether there are no conditions.
    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty() && self.alternatives.is_empty() && self.end_rows.is_none()
    }

    /// Returns whether the statistics of a disjoint block prove that all its rows satisfy the conditions.
    pub(crate) fn include(&self, header: &Header) -> bool {
        self.list.iter().all(|(_, filter)| match_header(header, filter) == BlockMatch::All)
    }

    /// Returns whether a block's statistics prove that none of its rows satisfy the conditions. Use it only for a block
    /// whose rows have no other versions elsewhere.
    pub(crate) fn exclude(&self, header: &Header) -> bool {
        let fails = |(_, filter): &(usize, ColumnFilter)| match_header(header, filter) == BlockMatch::None;
        self.list.iter().any(fails)
            || !self.alternatives.is_empty() && self.alternatives.iter().all(fails)
            || self.end_rows.as_ref().is_some_and(|ends| ends.excludes(header))
    }

    /// Evaluates the conditions on a batch of `rows` rows, and returns a bitmap of those that satisfy all. `cells(i)`
    /// must return the batch's values of `spec.columns[i]`.
    pub(crate) fn mask(&self, spec: &ScanSpec, rows: usize, cells: impl Fn(usize) -> ArrayRef) -> BooleanBuffer {
        let mut mask = BooleanBuffer::new_set(rows);
        for (at, filter) in &self.list {
            mask = &mask & &filter::mask(filter, &cells(*at), spec.columns[*at].data_type);
        }
        mask
    }
}

/// A merge input that reads the blocks of one run file in order. It filters a block by the scan's conditions right
/// away, unless its overlap is unknown.
pub(crate) struct FilteringSource {
    run: Arc<Run>,
    blocks: std::vec::IntoIter<(Arc<Block>, Overlap)>,
    collector: MatchCollector,
}

impl FilteringSource {
    /// Creates a merge input that reads `blocks` of `run`.
    pub(crate) fn new(
        run: Arc<Run>,
        blocks: Vec<(Arc<Block>, Overlap)>,
        spec: &Arc<ScanSpec>,
        conditions: &Arc<Conditions>,
    ) -> Self {
        Self { run, blocks: blocks.into_iter(), collector: MatchCollector::new(spec, conditions) }
    }
}

impl Source for FilteringSource {
    fn bound(&self) -> Option<(u32, i64)> {
        let (sid, key) = self.blocks.as_slice().first()?.0.first();
        Some((sid, key.max(self.collector.spec.range.min)))
    }

    fn has_true_keys(&self) -> bool {
        !self.collector.conditions.ignores_keys
    }

    fn working_bytes(&self) -> usize {
        let blocks = self.blocks.as_slice();
        blocks.first().map_or(0, |(block, _)| block.header.memory_bytes() * blocks.len())
    }

    /// Returns the next batch of rows. The matches of filtered blocks share a batch. Any other block is
    /// returned by itself. `None` means that the examined blocks yielded no rows.
    fn next(&mut self) -> Result<Option<Arc<Segment>>, Halt> {
        for _ in 0..BLOCKS_PER_STEP {
            let Some((block, overlap)) = self.blocks.as_slice().first().cloned() else { break };
            if overlap.list_updates().is_some() {
                let next = self.blocks.as_slice()[1..].iter().map(|(block, _)| &**block);
                self.collector.add_block(&self.run, &block, &overlap, next)?;
                self.blocks.next();
                if self.collector.keys.len() >= ROWS_PER_STEP || self.collector.bytes() >= BATCH_BYTES {
                    break;
                }
            } else if self.collector.keys.is_empty() {
                self.blocks.next();
                if let Some(segment) = self.run.read(&block, &self.collector.spec)? {
                    return Ok(Some(segment));
                }
            } else {
                break;
            }
        }
        Ok(self.collector.finish())
    }
}

/// Reads the rows of a block that are in the series and time range of `spec`, or returns `None` if there are none.
/// The rows that are known to have no other version are also filtered by `conditions`.
pub(crate) fn read_block(
    run: &Run,
    block: &Block,
    overlap: &Overlap,
    spec: &Arc<ScanSpec>,
    conditions: &Arc<Conditions>,
) -> Result<Option<Arc<Segment>>, Halt> {
    if overlap.list_updates().is_none() {
        return run.read(block, spec);
    }
    let mut collector = MatchCollector::new(spec, conditions);
    collector.add_block(run, block, overlap, std::iter::empty())?;
    Ok(collector.finish())
}

/// Accumulates the rows that satisfy a scan's conditions or have newer versions, from blocks with a known overlap.
struct MatchCollector {
    spec: Arc<ScanSpec>,
    conditions: Arc<Conditions>,
    ahead: ReadaheadBuffer,
    /// The decoded columns of the current block, in buffers that the next block reuses.
    cells: Vec<CellBuffer>,
    /// The series id of each matching row collected so far.
    sids: Vec<u32>,
    keys: Vec<i64>,
    /// A version that is older than those of all other sources.
    version: u64,
    /// Whether some rows have newer versions, so that the conditions are still to be applied.
    has_updates: bool,
    columns: Vec<SelectionBuilder>,
}

impl MatchCollector {
    fn new(spec: &Arc<ScanSpec>, conditions: &Arc<Conditions>) -> Self {
        Self {
            spec: Arc::clone(spec),
            conditions: Arc::clone(conditions),
            ahead: ReadaheadBuffer::default(),
            cells: spec.columns.iter().map(|_| CellBuffer::default()).collect(),
            sids: Vec::new(),
            keys: Vec::new(),
            version: u64::MAX,
            has_updates: false,
            columns: spec.columns.iter().map(|scan_column| SelectionBuilder::new(scan_column.arrow.clone())).collect(),
        }
    }

    /// Collects the live rows of `block` that satisfy the conditions or have newer versions. Blocks must be added in
    /// sort order, and their `overlap` must be known. `next` lists the blocks that will probably follow, for readahead.
    fn add_block<'a>(
        &mut self,
        run: &Run,
        block: &Block,
        overlap: &Overlap,
        next: impl Iterator<Item = &'a Block>,
    ) -> Result<(), Halt> {
        let header = &block.header;
        let updates = overlap.list_updates().unwrap_or_default();
        if updates.is_empty() && self.conditions.exclude(header) {
            return Ok(());
        }

        self.ahead.prefetch(run, block, next)?;
        let mut reading = BlockReader { run, block, ahead: &self.ahead, chunks: ChunkCache::default() };
        let spec = &self.spec;
        let whole = spec.range.min <= header.key_min && header.key_max <= spec.range.max;
        let keys = if whole && overlap.is_disjoint() { None } else { Some(reading.keys(spec.range)?) };
        let ranges = wanted_ranges(header, keys.as_ref(), spec);
        let (Some(first), Some(last)) = (ranges.first(), ranges.last()) else { return Ok(()) };
        let span = first.start..last.end;

        // Only the rows that have one version can be judged here.
        let updated = keys.as_ref().filter(|_| !updates.is_empty());
        let mut updated =
            updated.map(|keys| mask_places(updates, wanted_series(header, Some(keys), spec), keys, &span));
        let settled = updated.iter().fold(ranges_to_mask(&ranges, &span), |mask, updated| &mask & &!updated);
        let mut decoded = vec![false; spec.columns.len()];
        let mut decoder = ColumnDecoder {
            reading: &mut reading,
            columns: &spec.columns,
            cells: &mut self.cells,
            decoded: &mut decoded,
            span: span.clone(),
        };
        let mut mask = decoder.select_rows(&self.conditions, settled)?;

        // Tombstones cost more than conditions, so only the remaining rows are looked up. That must precede the choice
        // of each device's newest or oldest row, which could otherwise fall on a deleted one.
        if let Some(keys) = keys.as_ref().filter(|_| !overlap.is_disjoint() && spec.may_hide_in_block(run, block)) {
            let needed = updated.iter().fold(mask.clone(), |mask, updated| &mask | updated);
            let live = decoder.reading.select_live_rows(spec, keys, &needed, &span)?;
            mask = &mask & &live;
            updated = updated.map(|updated| &updated & &live);
        }
        if let Some(end_rows) = self.conditions.end_rows.as_ref().filter(|_| mask.count_set_bits() > 0) {
            mask = decoder.select_end_rows(end_rows, &mask)?;
        }

        let mask = updated.iter().fold(mask, |mask, updated| &mask | updated);
        if mask.count_set_bits() == 0 {
            return Ok(());
        }
        self.has_updates |= updated.is_some();

        let parts = selected_vectors(&mask, &span);
        decoder.copy_selected_rows(&parts, &mut self.columns)?;

        // The row ids of a hypertable contain the hash of the device, so other runs can have rows between those of two
        // devices of one block.
        let is_interleaved =
            CHUNK_BUCKETS.contains(&run.bucket) && segment_hash_of(header.key_min) != segment_hash_of(header.key_max);
        let keys = match keys {
            Some(keys) => keys,
            // Any ascending keys within the block's range give its rows the same place in the merge.
            None if self.conditions.ignores_keys
                && header.is_single_series()
                && !is_interleaved
                && !block.has_second_key() =>
            {
                Keys::Even { first: header.key_min, step: 1, rows: header.rows }
            }
            None => reading.keys(spec.range)?,
        };
        drop(reading);
        self.append_row_keys(header, &parts, &keys);
        Ok(())
    }

    /// Returns the size of the accumulated non-numeric values in bytes.
    fn bytes(&self) -> usize {
        self.columns.iter().map(SelectionBuilder::bytes).sum()
    }

    /// Appends the series ids and keys of the matching rows.
    fn append_row_keys(&mut self, header: &Header, parts: &[RowSelection], keys: &Keys) {
        self.version = self.version.min(header.version_min);
        for part in parts {
            part.copy_selected(&keys.slice(part.rows.clone()), part.rows.start, &mut self.keys);
            match &header.directory[..] {
                [one] => self.sids.extend(std::iter::repeat_n(one.sid.0, part.count())),
                _ => part.copy_selected(&header.sids(part.rows.clone()), part.rows.start, &mut self.sids),
            }
        }
    }

    /// Takes the accumulated rows as a segment. Returns `None` if there are none.
    fn finish(&mut self) -> Option<Arc<Segment>> {
        if self.keys.is_empty() {
            return None;
        }
        let column = |picked: &mut SelectionBuilder| Some(segment::Cells { values: picked.finish(), absent: None });
        let columns = self.columns.iter_mut().map(column).collect();
        let sids = std::mem::take(&mut self.sids);
        let keys = std::mem::take(&mut self.keys);
        // One version suffices: versions are compared only between rows with the same sid and key, and those of other
        // sources are newer.
        let mut segment = Segment::from_matches(sids, keys, Versions::One(self.version), columns);
        segment.filtered = !std::mem::take(&mut self.has_updates);
        Some(Arc::new(segment))
    }
}

/// Decodes the rows `span` of the columns that decide which rows of a block are selected.
struct ColumnDecoder<'a, 'b> {
    reading: &'a mut BlockReader<'b>,
    columns: &'a [ScanColumn],
    cells: &'a mut [CellBuffer],
    /// Which of `cells` are filled.
    decoded: &'a mut [bool],
    span: Range<usize>,
}

impl ColumnDecoder<'_, '_> {
    fn decode(&mut self, at: usize) -> Result<ColumnView<'_>, Halt> {
        if !std::mem::replace(&mut self.decoded[at], true) {
            self.reading.cells(&self.columns[at], self.span.clone(), &mut self.cells[at])?;
        }
        Ok(self.cells[at].column())
    }

    /// Returns those of the `candidates` that satisfy the conditions, or all if that is allowed and cheaper.
    fn select_rows(&mut self, conditions: &Conditions, candidates: BooleanBuffer) -> Result<BooleanBuffer, Halt> {
        let matches = self.apply_conditions(conditions, candidates.clone())?;
        let is_selective = matches.count_set_bits() * 100 < self.span.len() * UNSELECTIVE_PERCENT;
        Ok(if conditions.is_exact || conditions.end_rows.is_some() || is_selective { matches } else { candidates })
    }

    /// Appends the selected rows of each column to its builder.
    fn copy_selected_rows(&mut self, parts: &[RowSelection], builders: &mut [SelectionBuilder]) -> Result<(), Halt> {
        for (at, builder) in builders.iter_mut().enumerate() {
            let cells = &mut self.cells[at];
            for part in parts {
                if let Some(texts) = self.reading.select_texts(&self.columns[at], part)? {
                    builder.append_array(texts);
                    continue;
                }
                let mut offset = self.span.start;
                if !self.decoded[at] {
                    self.reading.cells(&self.columns[at], part.rows.clone(), cells)?;
                    offset = part.rows.start;
                }
                builder.append(cells.column(), offset, part);
            }
        }
        Ok(())
    }

    fn apply_conditions(&mut self, conditions: &Conditions, mut mask: BooleanBuffer) -> Result<BooleanBuffer, Halt> {
        let header = &self.reading.block.header;
        let rows = self.span.len();
        let alternatives = Some(&conditions.alternatives[..]).filter(|filters| !filters.is_empty());
        for filters in conditions.list.chunks(1).chain(alternatives) {
            if mask.count_set_bits() == 0
                || filters.iter().any(|(_, filter)| match_header(header, filter) == BlockMatch::All)
            {
                continue;
            }
            let mut matches = BooleanBuffer::new_unset(rows);
            for (at, filter) in filters.iter().filter(|(_, filter)| match_header(header, filter) != BlockMatch::None) {
                let data_type = self.columns[*at].data_type;
                let found = match self.reading.match_texts(filter, self.span.clone())? {
                    Some(found) => found,
                    None => self.decode(*at)?.mask(filter, rows, data_type),
                };
                matches = &matches | &found;
            }
            mask = &mask & &matches;
        }
        Ok(mask)
    }

    fn select_end_rows(&mut self, filter: &EndRowFilter, mask: &BooleanBuffer) -> Result<BooleanBuffer, Halt> {
        let constant = filter.find_constant_keys(&self.reading.block.header);
        let mut keys = Vec::new();
        for (at, id) in filter.keys.iter().filter(|_| constant.is_none()) {
            keys.push(match self.reading.read_texts(*id, self.span.clone())? {
                Some(texts) => texts,
                None => self.decode(*at)?.encode(mask.len()),
            });
        }
        Ok(filter.select(
            mask,
            self.decode(filter.time.0)?,
            &constant.as_deref().map_or(RowKeys::Each(&keys), RowKeys::Constant),
        ))
    }
}

/// Reads the keys and columns of one block, caching its chunks.
struct BlockReader<'a> {
    run: &'a Run,
    block: &'a Block,
    ahead: &'a ReadaheadBuffer,
    chunks: ChunkCache<'a>,
}

impl BlockReader<'_> {
    fn chunk(&mut self, chunk: u16) -> Result<&[u8], Halt> {
        let run = self.run;
        let block = self.block;
        let ahead = self.ahead;
        self.chunks.get(chunk, &mut |chunk| ahead.chunk(run, block, chunk))
    }

    /// Decodes the keys of the block, or at least those in `range`.
    fn keys(&mut self, range: TimeRange) -> Result<Keys, Halt> {
        let run = self.run;
        let block = self.block;
        let keys = block.header.keys(self.chunk(KEYS_CHUNK)?, range);
        keys.map_err(|corrupt| run.corrupt(block.id, &corrupt))
    }

    /// Returns those of the `candidates` among the rows `span` that no tombstone hides.
    fn select_live_rows(
        &mut self,
        spec: &ScanSpec,
        keys: &Keys,
        candidates: &BooleanBuffer,
        span: &Range<usize>,
    ) -> Result<BooleanBuffer, Halt> {
        if candidates.count_set_bits() == 0 {
            return Ok(candidates.clone());
        }
        let run = self.run;
        let block = self.block;
        let chunk = self.chunk(block.header.versions_chunk().unwrap_or(KEYS_CHUNK))?;
        let versions = version_dictionary::decode_versions(run, block, chunk, span.clone())?;
        let sids = block.header.sids(span.clone());

        let describe_row = |at: usize| StoredRow::new(at, (sids[at], keys.at(span.start + at)), versions[at]);
        let mut rows = candidates.set_indices().map(describe_row).collect();
        spec.remove_hidden_rows(&mut rows, &SecondKeys::Absent, run.header.deletes_applied)?;

        let mut live = BooleanBufferBuilder::new(span.len());
        live.append_n(span.len(), false);
        rows.iter().for_each(|row| live.set_bit(row.index as usize, true));
        Ok(live.finish())
    }

    /// Evaluates a condition on `rows`, once for each entry of a dictionary. Returns `None` unless the column has text.
    fn match_texts(&mut self, condition: &ColumnFilter, rows: Range<usize>) -> Result<Option<BooleanBuffer>, Halt> {
        let Some(texts) = self.read_texts(condition.column, rows)? else { return Ok(None) };
        Ok(Some(filter::mask_texts(condition, &texts)))
    }

    /// Decodes only the selected rows of a column. Returns `None` unless it has text and only some rows are selected.
    fn select_texts(&mut self, scan_column: &ScanColumn, part: &RowSelection) -> Result<Option<ArrayRef>, Halt> {
        let Some(selected) = part.selected.as_ref().filter(|_| scan_column.data_type.is_text()) else {
            return Ok(None);
        };
        let Some(texts) = self.read_texts(scan_column.id, part.rows.clone())? else { return Ok(None) };
        let array = texts.select(selected.iter().map(|row| *row as usize - part.rows.start));
        array.map(Some).map_err(|corrupt| self.run.corrupt(self.block.id, &corrupt))
    }

    fn read_texts(&mut self, id: ColumnId, rows: Range<usize>) -> Result<Option<CodedTexts>, Halt> {
        let run = self.run;
        let block = self.block;
        let Some(column) = block.header.column(id).filter(|column| column.data_type.is_text()) else { return Ok(None) };
        let texts = block.header.decode_texts(column, self.chunk(column.chunk())?, rows);
        texts.map(Some).map_err(|corrupt| run.corrupt(block.id, &corrupt))
    }

    /// Decodes `rows` of a column into `cells`.
    fn cells(&mut self, scan_column: &ScanColumn, rows: Range<usize>, cells: &mut CellBuffer) -> Result<(), Halt> {
        let run = self.run;
        let block = self.block;
        let Some(column) = block.header.column(scan_column.id) else {
            // A disjoint block has no older rows beneath it, so an absent cell is NULL.
            cells.clear();
            return Ok(());
        };
        let read = cells.read(&block.header, column, scan_column, self.chunk(column.chunk())?, rows);
        read.map_err(|corrupt| run.corrupt(block.id, &corrupt))
    }
}

/// Returns a bitmap of the rows of `span` that are at one of the ascending `places`. `series` has the rows of each sid.
fn mask_places(
    places: &[RowPlace],
    series: impl Iterator<Item = (u32, Range<usize>)>,
    keys: &Keys,
    span: &Range<usize>,
) -> BooleanBuffer {
    let mut bits = BooleanBufferBuilder::new(span.len());
    bits.append_n(span.len(), false);
    for (sid, rows) in series {
        let later = &places[places.partition_point(|place| place.0 < sid)..];
        for (_, key) in later.iter().take_while(|place| place.0 == sid) {
            let row = keys.partition_point(rows.clone(), |other| other < *key);
            if row < rows.end && keys.at(row) == *key {
                bits.set_bit(row - span.start, true);
            }
        }
    }
    bits.finish()
}

/// Returns a bitmap of the rows of `span` that lie in one of `ranges`. The ranges must ascend from the start of `span`
/// to its end.
fn ranges_to_mask(ranges: &[Range<usize>], span: &Range<usize>) -> BooleanBuffer {
    if ranges.len() == 1 {
        return BooleanBuffer::new_set(span.len());
    }
    let mut bits = BooleanBufferBuilder::new(span.len());
    for range in ranges {
        bits.append_n(range.start - span.start - bits.len(), false);
        bits.append_n(range.len(), true);
    }
    bits.finish()
}

/// Returns the row ranges of a block that must be decoded to get the rows set in `mask`, whose bits cover the rows
/// `span`. Decoding works in groups of 1,024 rows: groups without a selected row are left out, and adjacent groups are
/// joined.
fn selected_vectors(mask: &BooleanBuffer, span: &Range<usize>) -> Vec<RowSelection> {
    let bits = |rows: &Range<usize>| mask.slice(rows.start - span.start, rows.len());
    let mut parts: Vec<Range<usize>> = Vec::new();
    let mut start = span.start;
    while start < span.end {
        let end = span.end.min((start / VECTOR_ROWS + 1) * VECTOR_ROWS);
        if bits(&(start..end)).count_set_bits() > 0 {
            match parts.last_mut() {
                Some(last) if last.end == start => last.end = end,
                _ => parts.push(start..end),
            }
        }
        start = end;
    }
    let part = |rows: Range<usize>| {
        let bits = bits(&rows);
        let row = |place: usize| (rows.start + place) as u32;
        let count = bits.count_set_bits();
        let kept = (count < rows.len()).then(|| {
            let mut kept = Vec::with_capacity(count);
            kept.extend(bits.set_indices().map(row));
            kept
        });
        RowSelection { rows, selected: kept }
    };
    parts.into_iter().map(part).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vectors_without_a_row_are_left_out() {
        let span = 1000..4000;
        let left = |row: usize| (1500..1510).contains(&row) || row == 3999;
        let mask: BooleanBuffer = span.clone().map(left).collect();
        let parts = selected_vectors(&mask, &span);
        let shown: Vec<(Range<usize>, usize)> = parts.iter().map(|part| (part.rows.clone(), part.count())).collect();
        assert_eq!(shown, [(1024..2048, 10), (3072..4000, 1)]);
        let all = selected_vectors(&BooleanBuffer::new_set(3000), &span);
        assert_eq!((all.len(), all[0].rows.clone(), all[0].selected.is_none()), (1, 1000..4000, true));
    }

    #[test]
    fn rows_between_ranges_are_excluded() {
        let bits = ranges_to_mask(&[3..5, 6..7, 9..10], &(3..10));
        assert_eq!(bits.iter().collect::<Vec<_>>(), [true, true, false, true, false, false, true]);
        assert!(ranges_to_mask(std::slice::from_ref(&(3..10)), &(3..10)).iter().all(|bit| bit));
    }
}
