//! Uses ordered indexes to find the rows of a plain table in a range of values, or the best rows of a ranking.
//!
//! This serves the first column of a declared index, if its values are scattered over the blocks. Each run proposes
//! rows through its index. The memtable changes too often for one, so it is searched. As in [`super::keyed`], an
//! ordinary scan then reads the proposed rows. Wherever that would be slower, the functions here return `None`.

use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use model::scan::{ColumnFilter, Output, Ranking, RowsRequest, ValueTest, float_to_ordinal};
use model::{ColumnId, DataType, TimeRange, Value};

use crate::halt::Halt;
use crate::vnode::read::cells::{ColumnView, widen_to_i64};
use crate::vnode::read::keyed::{Candidates, ROWS_PER_COMMON_KEY, SEARCHED_BLOCKS_MAX, load_index};
use crate::vnode::read::scan::{RowsScan, ScanInput};
use crate::vnode::read::segment::{ScanColumn, ScanSpec, Segment, SeriesFilter};
use crate::vnode::read::view::is_less;
use crate::vnode::runs::key_index::{IndexForm, IndexId, KeyIndex};
use crate::vnode::runs::key_scale::KeySampler;
use crate::vnode::runs::run::{Block, Run};
use crate::vnode::write::memtable::as_type;

/// Each attempt of a ranking takes so many times the entries of the previous one.
const ATTEMPT_GROWTH: usize = 4;

/// Proposes every row within the request's bounds on an indexed column.
pub(super) fn find_in_range(input: &ScanInput, request: &RowsRequest) -> Result<Option<Candidates>, Halt> {
    let mut columns: Vec<_> = list_bounds(request).map(|(bounds, form)| (bounds.column, form)).collect();
    columns.dedup();
    for (column, form) in columns {
        if let Some(search) = OrderedSearch::new(input, request, column, form)
            && search.has_scattered_run()?
            && let Some(probes) = search.open_probes()?
            && let Some(candidates) = search.propose_rows(&probes, search.count_rows() / ROWS_PER_COMMON_KEY)
        {
            return Ok(Some(candidates));
        }
    }
    Ok(None)
}

/// Returns at least the best rows of a ranking, and every row that ranks before one of those returned.
pub(super) fn read_best_rows(
    input: &ScanInput,
    request: &RowsRequest,
    ranking: Ranking,
) -> Result<Option<Vec<RecordBatch>>, Halt> {
    // An index has no NULLs.
    let may_start_with_null =
        ranking.nulls_first && request.relation.column_by_id(ranking.column).is_none_or(|column| column.nullable);
    let position = request.output.iter().position(|output| *output == Output::Column(ranking.column));
    let search = OrderedSearch::new(input, request, ranking.column, IndexForm::Ordered);
    let (Some(search), Some(position), false, None) = (search, position, may_start_with_null, &input.ranges) else {
        return Ok(None);
    };

    // Numbers can also be ranked by a pass over their blocks, which is fast. Text would have to be sorted.
    let is_text = search.data_type().is_text();
    let limit = search.count_rows() / ROWS_PER_COMMON_KEY / 2;
    let limit = if is_text { limit.max(ROWS_PER_COMMON_KEY) } else { limit };
    let mut row_target = ranking.rows + ranking.rows / 4 + 1;
    if row_target > limit || !is_text && !search.has_scattered_run()? {
        return Ok(None);
    }
    let Some(probes) = search.open_probes()? else { return Ok(None) };

    // Entries may be stale, and rows may fail the conditions. So the attempts go on until enough rows remain.
    while row_target <= limit && probes.iter().any(|probe| probe.list_entries().len() > row_target) {
        let best: Vec<_> = probes.iter().map(|probe| probe.keep_best(row_target, ranking.descending)).collect();
        let Some(candidates) = search.propose_rows(&best, limit) else { break };
        let input = input.clone().with_candidates(candidates);
        let batches = RowsScan::new(input, request.clone(), None, &[])
            .map(|batch| Ok(search.keep_covered_rows(&batch?, position, &best)))
            .collect::<Result<Vec<_>, Halt>>()?;
        if batches.iter().map(RecordBatch::num_rows).sum::<usize>() >= ranking.rows {
            return Ok(Some(batches));
        }
        row_target *= ATTEMPT_GROWTH;
    }
    Ok(None)
}

/// Returns the conditions and filters of a request that bound a column, each with the form of index that it needs.
fn list_bounds(request: &RowsRequest) -> impl Iterator<Item = (&ColumnFilter, IndexForm)> {
    // A limit counts the rows before the inexact filters.
    let all = request.conditions.iter().chain(request.filters.iter().filter(|_| request.limit.is_none()));
    all.filter(|bounds| bounds.min.is_some() || bounds.max.is_some()).filter_map(|bounds| match bounds.test {
        ValueTest::Range => Some((bounds, IndexForm::Ordered)),
        ValueTest::FoldedRange => Some((bounds, IndexForm::Folded)),
        _ => None,
    })
}

/// A part of the index of one run.
#[derive(Clone)]
struct Probe {
    index: Arc<KeyIndex>,
    codes: RangeInclusive<u64>,
}

impl Probe {
    fn list_entries(&self) -> &[u64] {
        self.index.find_entries(&self.codes)
    }

    /// Returns whether the probe has the entry of every row with this key.
    fn covers(&self, key: &[u8]) -> bool {
        self.codes.contains(&self.index.scale.encode(key))
    }

    /// Narrows the probe to at most `count` entries at one end. Of the entries with one code, it keeps all or none.
    fn keep_best(&self, count: usize, descending: bool) -> Self {
        let entries = self.list_entries();
        let first_omitted = if descending { entries.iter().nth_back(count) } else { entries.get(count) };
        let Some(omitted) = first_omitted.map(|entry| self.index.widen(*entry, *entry)) else { return self.clone() };
        let codes = match descending {
            true => omitted.end().checked_add(1).map(|start| start..=*self.codes.end()),
            false => omitted.start().checked_sub(1).map(|end| *self.codes.start()..=end),
        };
        Self { index: Arc::clone(&self.index), codes: codes.unwrap_or(RangeInclusive::new(1, 0)) }
    }
}

/// A search of one column. Its values are compared as *keys*, which are bytes in the same order.
struct OrderedSearch<'a> {
    input: &'a ScanInput,
    form: IndexForm,
    /// Selects the column in all rows. It has no tombstones, because an index also serves other snapshots.
    spec: ScanSpec,
    /// The inclusive bounds that the request gives.
    min: Option<Vec<u8>>,
    max: Option<Vec<u8>>,
}

impl<'a> OrderedSearch<'a> {
    /// Returns `None` unless the column may have an index of this form.
    fn new(input: &'a ScanInput, request: &RowsRequest, id: ColumnId, form: IndexForm) -> Option<Self> {
        let relation = &request.relation;
        if form == IndexForm::Ordered && !relation.has_ordered_index(id) || input.view.runs.iter().next().is_none() {
            return None;
        }
        let data_type = relation.column_by_id(id)?.data_type;
        let columns = vec![ScanColumn::new(id, data_type, request.precision)];
        let spec = ScanSpec { columns, series: SeriesFilter::All, range: TimeRange::ALL, tombstones: Vec::new() };

        let all_bounds = || list_bounds(request).filter(|(bounds, needed)| bounds.column == id && *needed == form);
        let to_key = |bound: &Option<Value>| match bound.as_ref()? {
            Value::Text(text) if data_type.is_text() => Some(text.as_bytes().to_vec()),
            Value::Float(number) if data_type.is_float() => Some(encode_float(*number).to_vec()),
            Value::Int(number) if !data_type.is_float() && !data_type.is_text() => Some(encode_int(*number).to_vec()),
            _ => None,
        };
        let min = all_bounds().filter_map(|(bounds, _)| to_key(&bounds.min)).max();
        let max = all_bounds().filter_map(|(bounds, _)| to_key(&bounds.max)).min();
        Some(Self { input, form, spec, min, max })
    }

    fn data_type(&self) -> DataType {
        self.spec.columns[0].data_type
    }

    /// Returns the runs that have rows of the table, each with their number.
    fn list_runs(&self) -> impl Iterator<Item = (&Run, usize)> {
        let view = &self.input.view;
        view.runs.iter().filter_map(|run| Some((&**run, run.relation_size(view.suid)?.0 as usize)))
    }

    fn count_rows(&self) -> usize {
        self.list_runs().map(|(_, rows)| rows).sum()
    }

    fn identify_index(&self, run: &Run) -> IndexId {
        let column = &self.spec.columns[0];
        (run.cache_id, self.input.view.suid, [(column.id, column.data_type)].into(), self.form)
    }

    /// Returns whether there is a large run in which the bounds of blocks would skip little.
    fn has_scattered_run(&self) -> Result<bool, Halt> {
        let find_bounds = |block: &Arc<Block>| {
            let statistics = &block.header.column(self.spec.columns[0].id)?.statistics;
            statistics.min.clone().zip(statistics.max.clone()).filter(|_| self.form == IndexForm::Ordered)
        };
        for (run, _) in self.list_runs().filter(|(run, _)| run.cold().is_none()) {
            let mut blocks = self.input.view.run_blocks(run, &self.spec)?;
            blocks.retain(|block| block.header.column(self.spec.columns[0].id).is_some());
            if blocks.len() <= SEARCHED_BLOCKS_MAX {
                continue;
            }
            let ends = find_bounds(&blocks[0]).zip(find_bounds(&blocks[blocks.len() - 1]));
            if !ends.is_some_and(|(first, last)| is_less(&first.1, &last.0) || is_less(&last.1, &first.0)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the part of each run's index that is within the bounds. Returns `None` if building the indexes would
    /// fetch a cold run, or evict those that constraints use.
    fn open_probes(&self) -> Result<Option<Vec<Probe>>, Halt> {
        let mut missing_bytes = 0;
        for (run, rows) in self.list_runs() {
            if run.cache.find_key_index(&self.identify_index(run)).is_none() {
                missing_bytes += KeyIndex::bytes_for(rows);
                if run.cold().is_some() || !run.cache.has_key_index_room(missing_bytes) {
                    return Ok(None);
                }
            }
        }

        let open_probe = |(run, rows): (&Run, usize)| {
            let slot = run.cache.reserve_key_index(self.identify_index(run), KeyIndex::bytes_for(rows));
            let index = load_index(&slot, || self.build_index(run, rows))?;
            let min = self.min.as_ref().map_or(0, |key| index.scale.encode(key));
            let max = self.max.as_ref().map_or(u64::MAX, |key| index.scale.encode(key));
            Ok(Probe { codes: index.widen(min, max), index })
        };
        self.list_runs().map(open_probe).collect::<Result<_, Halt>>().map(Some)
    }

    /// Reads the column twice: for the scale, and for the entries.
    fn build_index(&self, run: &Run, rows: usize) -> Result<Arc<KeyIndex>, Halt> {
        let blocks = self.input.view.run_blocks(run, &self.spec)?;
        let visit_run = |visit: &mut dyn FnMut(i64, Option<&[u8]>)| {
            blocks.iter().try_for_each(|block| {
                run.read(block, &self.spec)?.inspect(|segment| self.visit_segment(segment, visit));
                Ok::<_, Halt>(())
            })
        };

        let mut sampler = KeySampler::new(rows);
        visit_run(&mut |_, key| key.into_iter().for_each(|key| sampler.add(key)))?;
        let scale = sampler.finish();

        let mut index = KeyIndex::new(self.identify_index(run).2, rows);
        visit_run(&mut |row_id, key| index.add(row_id, key.map(|key| scale.encode(key))))?;
        index.scale = scale;
        Ok(index.finish())
    }

    /// Proposes every row whose key is within the bounds and covered by all probes. Returns `None` if there are many
    /// more than `limit`.
    fn propose_rows(&self, probes: &[Probe], limit: usize) -> Option<Candidates> {
        let limit = limit.max(ROWS_PER_COMMON_KEY);
        let count_rows = |probe: &Probe| probe.list_entries().len() + probe.index.partial_rows.len();
        if probes.iter().map(count_rows).sum::<usize>() > limit {
            return None;
        }
        let mut row_ids = Vec::new();
        for probe in probes {
            row_ids.extend(probe.list_entries().iter().map(|entry| probe.index.read_row_id(*entry)));
            row_ids.extend_from_slice(&probe.index.partial_rows);
        }

        let is_wanted = |key: &[u8]| {
            self.min.as_deref().is_none_or(|min| min <= key)
                && self.max.as_deref().is_none_or(|max| key <= max)
                && probes.iter().all(|probe| probe.covers(key))
        };
        for chunk in self.input.view.chunks.iter().chain(&self.input.overlay.chunks) {
            let Some(segment) = Segment::from_chunk_with_deleted(chunk, &self.spec) else { continue };
            self.visit_segment(&segment, &mut |row_id, key| {
                row_ids.extend(key.is_none_or(is_wanted).then_some(row_id))
            });
            if row_ids.len() > 2 * limit {
                return None;
            }
        }

        Some(Candidates::new(row_ids.into_iter().map(|row_id| TimeRange { min: row_id, max: row_id }).collect()))
    }

    /// Keeps the rows of a scan that all probes cover. Rows that rank before the others may be missing.
    fn keep_covered_rows(&self, batch: &RecordBatch, position: usize, probes: &[Probe]) -> RecordBatch {
        let mut is_covered = vec![false; batch.num_rows()];
        let cells = (0..batch.num_rows()).map(|row| (row, row));
        self.visit_keys(batch.column(position), cells, |row, key| {
            is_covered[row] = key.is_some_and(|key| probes.iter().all(|probe| probe.covers(key)));
        });
        filter_record_batch(batch, &BooleanArray::from(is_covered)).expect("the mask has one bit for each row")
    }

    /// Calls `visit` with the id and the key of each row to which a segment gives a value.
    fn visit_segment(&self, segment: &Segment, visit: &mut dyn FnMut(i64, Option<&[u8]>)) {
        let Some(cells) = &segment.columns[0] else { return };
        let rows = segment.keys.iter().enumerate().map(|(row, row_id)| (*row_id, segment.cell(row)));
        let written = rows.filter(|(_, cell)| cells.absent.as_ref().is_none_or(|absent| !absent.value(*cell)));
        self.visit_keys(&as_type(&cells.values, &self.spec.columns[0].arrow), written, visit);
    }

    /// Calls `visit` for each row whose cell in `values` is not NULL. Folding leaves a text without a key unless it is
    /// ASCII, so that the index does not depend on the rules of Unicode.
    fn visit_keys<R>(
        &self,
        values: &ArrayRef,
        rows: impl Iterator<Item = (R, usize)>,
        mut visit: impl FnMut(R, Option<&[u8]>),
    ) {
        let values = widen_to_i64(values, self.data_type());
        let view = ColumnView::from_array(&values);
        let texts = values.as_string_opt::<i32>();
        let mut folded = Vec::new();
        for (row, cell) in rows.filter(|(_, cell)| values.is_valid(*cell)) {
            match (&view, texts.map(|texts| texts.value(cell).as_bytes())) {
                (ColumnView::Longs(numbers, _), _) => visit(row, Some(&encode_int(numbers[cell]))),
                (ColumnView::Singles(numbers, _), _) => visit(row, Some(&encode_float(numbers[cell].into()))),
                (ColumnView::Doubles(numbers, _), _) => visit(row, Some(&encode_float(numbers[cell]))),
                (_, Some(text)) if self.form == IndexForm::Folded => {
                    text.clone_into(&mut folded);
                    folded.make_ascii_lowercase();
                    visit(row, text.is_ascii().then_some(&folded));
                }
                (_, text) => visit(row, text),
            }
        }
    }
}

const fn encode_int(number: i64) -> [u8; 8] {
    (number ^ i64::MIN).to_be_bytes()
}

/// Adding zero turns -0 into 0, which is equal to it.
fn encode_float(number: f64) -> [u8; 8] {
    encode_int(float_to_ordinal(number + 0.0))
}
