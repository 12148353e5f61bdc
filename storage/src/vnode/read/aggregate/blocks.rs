//! Aggregates the blocks that overlap nothing else: from their headers, or from as few columns as possible.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use arrow::buffer::BooleanBuffer;
use model::aggregate::Function;
use model::{ColumnId, TimeRange, Value};

use super::Aggregation;
use super::columns::InputRows;
use super::groups::GroupSpan;
use super::states::{AggregateStates, BlockSummary, count_valid};
use super::value_groups::RowKeys;
use crate::Halt;
use crate::block::Keys;
use crate::codec::CodedTexts;
use crate::vnode::read::cells::{CellBuffer, ColumnView};
use crate::vnode::read::filter::BlockMatch;
use crate::vnode::read::readahead::ReadaheadBuffer;
use crate::vnode::read::segment::{ChunkCache, wanted_series};
use crate::vnode::runs::run::{Block, Run};

impl Aggregation {
    /// Aggregates a block that overlaps no other rows or tombstones. Returns the number of rows that were examined.
    pub(super) fn aggregate_block(
        &mut self,
        run: &Arc<Run>,
        block: &Block,
        readahead: &mut ReadaheadBuffer,
    ) -> Result<usize, Halt> {
        let statistics = self.request.statistics.then_some(&block.header);
        let verdict = statistics.map_or(BlockMatch::Some, |header| self.columns.match_header(None, header));
        if verdict == BlockMatch::None || self.newest_only && self.is_outdated(block) {
            return Ok(1);
        }

        let keys: Option<Vec<&Value>> = self.request.column_keys().map(|id| statistics?.find_constant(id)).collect();
        if verdict == BlockMatch::All && keys.as_ref().is_some_and(|keys| self.aggregate_header(block, keys)) {
            return Ok(1);
        }

        let next = self.disjoint_blocks.as_slice().iter().take_while(|(block_run, _)| Arc::ptr_eq(block_run, run));
        readahead.prefetch(run, block, next.map(|(_, block)| &**block))?;
        self.aggregate_rows(run, block, readahead, keys.as_deref())
    }

    /// Decodes and aggregates the requested rows of a block, and returns their number.
    fn aggregate_rows(
        &mut self,
        run: &Run,
        block: &Block,
        readahead: &ReadaheadBuffer,
        constant_keys: Option<&[&Value]>,
    ) -> Result<usize, Halt> {
        let header = &block.header;
        let statistics = self.request.statistics.then_some(&block.header);
        let corrupt = |corrupt: crate::Corrupt| run.corrupt(block.id, &corrupt);
        let mut read = |chunk: u16| readahead.chunk(run, block, chunk);
        let mut chunks = ChunkCache::default();

        // Keys are decoded only to cut the block to the time range, to divide it into windows, or for an aggregate.
        let is_inside_range = self.spec.range.min <= header.key_min && header.key_max <= self.spec.range.max;
        let keys = if is_inside_range && !self.needs_keys && (!self.groups.has_windows() || self.columns.time.is_some())
        {
            Keys::default()
        } else {
            let chunk = chunks.get(crate::block::KEYS_CHUNK, &mut read)?;
            header.keys(chunk, self.spec.range).map_err(corrupt)?
        };
        let rows: Vec<(u32, Range<usize>)> = wanted_series(header, Some(&keys), &self.spec).collect();
        let (Some((_, first)), Some((_, last))) = (rows.first(), rows.last()) else { return Ok(1) };
        let span = first.start..last.end;

        // If the header shows that all times are in one window, a time column is needed only to choose a row.
        let window = self
            .find_times(block)
            .filter(|times| statistics.is_some() && times.max <= self.groups.find_window(times.min).max);
        let time = self.columns.time.filter(|_| window.is_none() || self.selects_rows);
        let is_needed = |at: usize| Some(at) == time || self.columns.is_needed(at, statistics, constant_keys.is_some());

        // The buffers are put back for the next block. After an error there is no next block.
        let mut cells = std::mem::take(&mut self.cells);
        for (at, (scan_column, cells)) in self.spec.columns.iter().zip(&mut cells).enumerate() {
            match header.column(scan_column.id).filter(|_| is_needed(at)) {
                Some(column) => cells
                    .read(header, column, scan_column, chunks.get(column.chunk(), &mut read)?, span.clone())
                    .map_err(corrupt)?,
                None => cells.clear(),
            }
        }
        let columns: Vec<ColumnView<'_>> = cells.iter().map(CellBuffer::column).collect();

        // Key columns and the texts of conditions are read as dictionaries.
        let read_texts = |at: &usize| match header.column(self.spec.columns[*at].id) {
            _ if !is_needed(*at) => Ok(ColumnView::AllNull.encode(0)),
            Some(column) if column.data_type.is_text() => {
                header.decode_texts(column, chunks.get(column.chunk(), &mut read)?, span.clone()).map_err(corrupt)
            }
            _ => Ok(columns.get(*at).unwrap_or(&ColumnView::AllNull).encode(span.len())),
        };
        let texts: Vec<CodedTexts> = self.columns.texts.iter().map(read_texts).collect::<Result<_, _>>()?;

        let input = InputRows { count: span.len(), cells: &columns, texts: &texts, header: statistics, constant_keys };
        let (rows, mask) = self.columns.filter_rows(rows, &input, span.start, self.needs_keys || self.selects_rows);
        let spans = match self.columns.time.filter(|_| self.groups.has_windows()) {
            Some(time) => self.split_by_column(rows, columns[time], window, span.start, mask.as_ref()),
            None => self.split_by_key(rows, &keys, span.start, mask.as_ref()),
        };
        let keys = if self.needs_keys { keys.slice(span.clone()) } else { Cow::default() };
        self.add_rows(&spans, &keys, &input, mask.as_ref());
        (self.spans, self.cells) = (spans, cells);
        Ok(span.len())
    }

    /// Divides rows by their series and keys. `mask` and the result count the rows from `offset`.
    pub(super) fn split_by_key(
        &mut self,
        rows: Vec<(u32, Range<usize>)>,
        keys: &Keys,
        offset: usize,
        mask: Option<&BooleanBuffer>,
    ) -> Vec<GroupSpan> {
        let mut spans = std::mem::take(&mut self.spans);
        if !self.groups.can_reuse_split(if mask.is_some() { &[] } else { &rows }, keys, offset) {
            spans.clear();
            let has_match = |rows: Range<usize>| count_valid(mask, rows.start - offset..rows.end - offset) > 0;
            rows.into_iter().for_each(|(sid, rows)| self.groups.split_rows(sid, rows, keys, has_match, &mut spans));
            for span in &mut spans {
                span.start -= offset as u32;
                span.end -= offset as u32;
            }
        }
        spans
    }

    /// Does the same by a time column, which need not be decoded if all its values are in one known `window`.
    pub(super) fn split_by_column(
        &mut self,
        rows: Vec<(u32, Range<usize>)>,
        times: ColumnView<'_>,
        window: Option<TimeRange>,
        offset: usize,
        mask: Option<&BooleanBuffer>,
    ) -> Vec<GroupSpan> {
        let mut spans = Vec::new();
        let has_match = |rows: Range<usize>| count_valid(mask, rows) > 0;
        for rows in rows
            .into_iter()
            .map(|(_, rows)| rows.start - offset..rows.end - offset)
            .filter(|rows| has_match(rows.clone()))
        {
            match window.and_then(|window| self.groups.group_of_range(0, window.min, window.max)) {
                Some(group) => spans.push(GroupSpan { group, start: rows.start as u32, end: rows.end as u32 }),
                None => self.groups.split_unordered(rows, times, has_match, &mut spans),
            }
        }
        spans
    }

    /// Returns the range of a block's times, or `None` if some are NULL.
    fn find_times(&self, block: &Block) -> Option<TimeRange> {
        let Some(time) = self.request.options.time else { return Some(block.keys()) };
        let (times, count) = block.header.find_bounds(time.id);
        (count == block.header.rows).then_some(times)
    }

    /// Returns the group of a block's rows if they are in one window, and the range of their times.
    fn find_group(&mut self, block: &Block, constant_keys: &[&Value]) -> Option<(u32, TimeRange)> {
        let times = self.find_times(block)?;
        let mut group = [self.groups.group_of_range(block.header.sid_min().0, times.min, times.max)?];
        self.value_groups
            .iter_mut()
            .for_each(|groups| groups.subdivide(&RowKeys::Constant(constant_keys), &[], &mut group));
        Some((group[0], times))
    }

    /// Returns whether the block can be skipped, because all aggregates already have newer values for its group.
    fn is_outdated(&self, block: &Block) -> bool {
        let Some(group) = self.groups.last_group_of(block.header.sid_min().0) else { return false };
        let has_one_group = self.request.series.is_empty() || block.header.is_single_series();
        has_one_group && self.states.iter().all(|states| states.chosen_key(group) > Some(block.keys().max))
    }

    /// Aggregates a block from its header alone, if that is possible. Returns whether it did.
    fn aggregate_header(&mut self, block: &Block, constant_keys: &[&Value]) -> bool {
        let header = &block.header;
        let keys = block.keys();
        let range = self.spec.range;
        let is_single_series = header.is_single_series();
        let is_inside_range = (range.min <= keys.min || is_single_series && self.newest_only) && keys.max <= range.max;
        let mut sids = header.directory.iter().map(|run| run.sid.0);
        if !is_inside_range
            || (self.groups.by_series && !is_single_series)
            || !sids.all(|sid| self.spec.series.contains(sid))
        {
            return false;
        }

        let Some((group, times)) = self.find_group(block, constant_keys) else { return false };
        let groups = self.count_groups();
        let has_time_column = self.columns.time.is_some();
        let ends = (is_single_series && !has_time_column).then_some((keys.min, keys.max));
        let key = is_single_series.then(|| key_statistics(header.rows, keys));

        let aggregates = &self.request.aggregates;
        let columns = &self.columns.arguments;
        let spec = &self.spec;
        let summary = |at: usize| {
            let is_of_key = aggregates[at].column == ColumnId::KEY;
            let statistics = match columns[at] {
                Some(column) => header.column(spec.columns[column].id).map(|column| &column.statistics),
                None => key.as_ref(),
            };
            // For a block with several series, the header does not say which series has the first or last key.
            (!is_of_key || is_single_series || aggregates[at].function == Function::Rows).then_some(BlockSummary {
                rows: header.rows,
                ends,
                statistics,
            })
        };

        // Check all aggregates before changing any, because otherwise the block's rows are added to all of them.
        let verdict = |at: usize| self.columns.match_header(Some(at), header);
        let is_answered = |(at, states): (usize, &AggregateStates)| {
            has_time_column && states.has_better_row(group as usize, times)
                || verdict(at) != BlockMatch::Some && summary(at).is_some_and(|summary| states.can_summarize(&summary))
        };
        if !self.states.iter().enumerate().all(is_answered) {
            return false;
        }

        for (at, states) in self.states.iter_mut().enumerate() {
            states.resize(groups);
            if let Some(summary) = summary(at).filter(|_| verdict(at) == BlockMatch::All) {
                states.summarize(group, &summary);
            }
        }
        true
    }
}

/// Builds column statistics for the timestamps of a single-series block from its row count and time range, because the
/// block header stores none for that column.
fn key_statistics(rows: usize, keys: TimeRange) -> crate::block::Statistics {
    let min = Some(Value::Int(keys.min));
    let max = Some(Value::Int(keys.max));
    crate::block::Statistics {
        count: rows as u32,
        min: min.clone(),
        max: max.clone(),
        first: min,
        last: max,
        ..crate::block::Statistics::default()
    }
}
