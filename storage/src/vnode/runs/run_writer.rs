//! Writes one run: splits merged rows into blocks, encodes them, and stores them in one file.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanBufferBuilder};
use arrow::buffer::BooleanBuffer;
use model::scan::column_bytes;
use model::schema::Compression;
use model::second_key::SecondKeys;
use model::{ColumnId, DataType, Suid, TimeRange};

use crate::block::{self, BlockColumn, BlockInput, Coding};
use crate::halt::Halt;
use crate::kv::{BlockStore, FileWriter, FinishedFile};
use crate::vnode::VnodeOptions;
use crate::vnode::keys::{self, BlockId};
use crate::vnode::read::layers::VersionGaps;
use crate::vnode::read::merge::SeriesMerge;
use crate::vnode::read::segment::{Cells, ScanColumn};
use crate::vnode::runs::policy;
use crate::vnode::runs::run::RunHeader;
use crate::vnode::runs::series_set::SeriesSet;
use crate::vnode::runs::version_dictionary::VersionEncoder;
use crate::vnode::write::budget::MemtableBudget;
use crate::vnode::write::memtable::if_any_set;

/// A series with fewer rows than this shares a block with other series.
const OWN_BLOCK_ROWS_MIN: usize = 128;
/// The maximum number of rows that the writer fetches from the merge at a time, before it splits them into blocks.
const STEP_ROWS: usize = 32_768;
/// The number of rows in the first batch that the writer fetches from the merge. Later batches are sized by the
/// observed bytes per row.
const FIRST_STEP_ROWS: usize = 1024;
/// The approximate maximum bytes in one batch of rows that the writer fetches from the merge. Peak memory is several
/// times this, because the batch and its inputs are held in several copies.
const STEP_BYTES_MAX: usize = 32 << 20;

/// Writes the blocks, block headers and run header of one run into a data file.
pub(crate) struct RunWriter<'a> {
    store: &'a dyn BlockStore,
    file: Option<Box<dyn FileWriter + 'a>>,
    bucket: i32,
    number: u32,
    options: &'a VnodeOptions,
    /// The compression options of individual columns.
    column_options: Arc<BTreeMap<(Suid, ColumnId), Compression>>,
    maxrows: usize,
    /// The block headers. They sort after all chunks in the file, so they are buffered until the end.
    headers: Vec<(BlockId, Vec<u8>)>,
    /// The series ids in the blocks written so far, possibly with duplicates. They are stored at the end as the run's
    /// set of series.
    sids: Vec<u32>,
    header: RunHeader,
    /// The ranges of row versions that may exist outside the rows being written. Two versions of a row are stored
    /// separately if such a range lies between them.
    gaps: VersionGaps,
    step_bytes: usize,
    has_bounds: bool,
    versions: VersionEncoder<'a>,
}

/// Merged rows that have not been written to a block yet.
struct PendingRows {
    sids: Vec<u32>,
    keys: Vec<i64>,
    versions: Vec<u64>,
    columns: Vec<Cells>,
    /// Set when the rows are divided into blocks.
    second_keys: SecondKeys,
}

impl<'a> RunWriter<'a> {
    /// Creates a writer for a new run. `header` supplies the fields that do not depend on the rows.
    pub(crate) fn new(
        store: &'a dyn BlockStore,
        (bucket, number): (i32, u32),
        options: &'a VnodeOptions,
        header: RunHeader,
        gaps: VersionGaps,
    ) -> Self {
        let header = RunHeader {
            rows: 0,
            key_range: TimeRange::NONE,
            version_min: u64::MAX,
            version_max: 0,
            relations: Vec::new(),
            ..header
        };
        let maxrows = options.maxrows.clamp(OWN_BLOCK_ROWS_MIN, block::ROWS_MAX);
        let column_options = options.columns.current();
        let file = None;
        let headers = Vec::new();
        let step_bytes = STEP_BYTES_MAX;
        Self {
            store,
            file,
            bucket,
            number,
            options,
            column_options,
            maxrows,
            headers,
            sids: Vec::new(),
            header,
            gaps,
            has_bounds: keys::CHUNK_BUCKETS.contains(&bucket) || keys::is_plain_bucket(bucket),
            step_bytes,
            versions: VersionEncoder::default(),
        }
    }

    /// Writes to `file` instead of a file of the store.
    pub(crate) fn with_file(self, file: Box<dyn FileWriter + 'a>) -> Self {
        Self { file: Some(file), ..self }
    }

    /// Allows a dictionary of versions. Only local runs may have it.
    pub(crate) fn with_versions(self, versions: VersionEncoder<'a>) -> Self {
        Self { versions, ..self }
    }

    /// Limits each batch of rows that the writer processes to a sixteenth of the memtable budget, for dnodes with
    /// little memory.
    pub(crate) fn limit_memory(&mut self, memtables: &MemtableBudget) {
        self.step_bytes = usize::try_from(memtables.limit() / 16).unwrap_or(usize::MAX).min(STEP_BYTES_MAX);
    }

    /// Writes the rows of a relation. Relations must be added in ascending order.
    pub(crate) fn write_relation(
        &mut self,
        suid: Suid,
        columns: &[ScanColumn],
        merge: SeriesMerge,
    ) -> Result<(), Halt> {
        let mut merge = merge.with_batch_bytes(self.step_bytes).with_layers(self.gaps.clone());
        let mut pending: Option<PendingRows> = None;
        let mut step_rows = FIRST_STEP_ROWS;
        loop {
            // Append the next rows to those that the previous round left over.
            let picks = merge.next(step_rows)?;
            let is_last = picks.rows == 0;
            if !is_last {
                let fetched = PendingRows {
                    sids: picks.sids(),
                    keys: picks.keys(),
                    versions: picks.versions(),
                    columns: columns
                        .iter()
                        .enumerate()
                        .map(|(at, scan_column)| picks.column(at, scan_column))
                        .collect(),
                    second_keys: SecondKeys::Absent,
                };
                step_rows =
                    (self.step_bytes / (fetched.bytes() / picks.rows).max(1)).clamp(OWN_BLOCK_ROWS_MIN, STEP_ROWS);
                pending = Some(match pending.take() {
                    Some(before) => before.append(fetched),
                    None => fetched,
                });
            }

            let Some(mut rows) = pending.take() else { return Ok(()) };
            if let Some(at) = columns.iter().position(|column| column.id == ColumnId::SECOND_KEY) {
                rows.second_keys = SecondKeys::new(&rows.columns[at].values);
                self.header.has_second_keys = true;
            }

            // Do not wait for a full block if the rows are so wide that it would far exceed a step.
            let is_closed = is_last || rows.bytes() >= 2 * self.step_bytes;
            // In a hypertable's chunk, blocks are divided by device, as they are by series elsewhere.
            let devices = keys::CHUNK_BUCKETS.contains(&self.bucket).then(|| rows.number_devices());
            let (blocks, end) = split_into_blocks(devices.as_ref().unwrap_or(&rows.sids), self.maxrows, is_closed);
            for (low, high) in blocks {
                self.write_blocks(suid, columns, &rows, rows.next_boundary(low), rows.next_boundary(high))?;
            }

            // Keep the rows whose block can still grow for the next round.
            let end = rows.next_boundary(end);
            if is_last {
                return Ok(());
            }
            pending = (end < rows.sids.len()).then(|| rows.slice(end, rows.sids.len()));
        }
    }

    /// Writes rows as one block, or as more if their text is too long for one.
    fn write_blocks(
        &mut self,
        suid: Suid,
        columns: &[ScanColumn],
        rows: &PendingRows,
        low: usize,
        high: usize,
    ) -> Result<(), Halt> {
        let arrays: Vec<ArrayRef> = rows.columns.iter().map(|cells| Arc::clone(&cells.values)).collect();
        let mut from = low;
        while from < high {
            let len = block::rows_that_fit(&arrays, high, from).clamp(1, high - from);
            let edge = (from + 1..=from + len).rfind(|row| !rows.is_extra_layer(*row));
            let to = edge.unwrap_or_else(|| rows.next_boundary(from + 1));
            self.write_block(suid, columns, rows, from, to)?;
            from = to;
        }
        Ok(())
    }

    fn write_block(
        &mut self,
        suid: Suid,
        columns: &[ScanColumn],
        rows: &PendingRows,
        low: usize,
        high: usize,
    ) -> Result<(), Halt> {
        // If the bucket has no older versions and none can arrive, absent cells are stored as NULL.
        let is_settled = !self.gaps.has_gap_up_to(rows.versions[low..high].iter().copied().max().unwrap_or(0));
        self.header.layered |= !is_settled && (low + 1..high).any(|row| rows.is_extra_layer(row));

        // A column that none of the rows wrote is left out of the block.
        let written_columns = columns.iter().zip(&rows.columns).filter_map(|(scan_column, cells)| {
            let absent = cells.absent.as_ref().and_then(|absent| if_any_set(absent.slice(low, high - low)));
            if absent.as_ref().is_some_and(|absent| absent.count_set_bits() == high - low) {
                return None;
            }
            let values = cells.values.slice(low, high - low);
            let absent = absent.filter(|_| !is_settled);
            let coding = self.coding(suid, scan_column.id, scan_column.data_type);
            Some(BlockColumn { id: scan_column.id, data_type: scan_column.data_type, values, absent, coding })
        });

        let input = BlockInput {
            suid,
            precision: self.options.precision,
            coding: self.coding(suid, ColumnId::KEY, DataType::Timestamp),
            sids: &rows.sids[low..high],
            keys: &rows.keys[low..high],
            versions: &rows.versions[low..high],
            columns: written_columns.collect(),
        };
        let encoded = block::encode_with(&input, |versions, out| self.versions.encode(versions, out));

        // With a composite key, several blocks can end at the same series and key, but their ids must still ascend.
        let id = BlockId { suid, sid: rows.sids[high - 1], key: rows.keys[high - 1], part: 0 };
        let id = self.headers.last().and_then(|(last, _)| last.successor()).map_or(id, |next_free| id.max(next_free));
        let mut bytes = encoded.header.len();
        for (chunk, value) in encoded.chunks.iter().enumerate() {
            bytes += value.len();
            let key = keys::chunk_key(self.bucket, self.number, id, chunk as u16);
            self.put(&key, value)?;
        }

        if self.has_bounds {
            let header = block::Header::decode(&encoded.header).expect("the header was just encoded");
            self.header.bounds.entry(suid).or_default().add_block(input.keys, &header);
        }
        self.headers.push((id, encoded.header));
        self.sids.extend(input.sids.chunk_by(|a, b| a == b).map(|rows| rows[0]));
        self.update_header(suid, &input, bytes as u64);
        Ok(())
    }

    fn coding(&self, suid: Suid, id: ColumnId, data_type: DataType) -> Coding {
        // Nearly every query of a hypertable decodes its times, and the strongest compression is slow to decode.
        let is_chunk_time =
            id != ColumnId::KEY && data_type.is_timestamp() && keys::CHUNK_BUCKETS.contains(&self.bucket);
        let coding = Coding::from_options(
            self.column_options.get(&(suid, id)),
            data_type,
            self.options.comp,
            self.header.is_final && !is_chunk_time,
        );
        Coding { packs_floats: true, scales_integers: self.options.columns.scales_integers(), ..coding }
    }

    fn update_header(&mut self, suid: Suid, input: &BlockInput<'_>, bytes: u64) {
        let rows = input.keys.len() as u64;
        let header = &mut self.header;
        header.rows += rows;
        for key in input.keys {
            header.key_range.min = header.key_range.min.min(*key);
            header.key_range.max = header.key_range.max.max(*key);
        }
        for version in input.versions {
            header.version_min = header.version_min.min(*version);
            header.version_max = header.version_max.max(*version);
        }
        match header.relations.last_mut() {
            Some((last, total_rows, total_bytes)) if *last == suid => {
                *total_rows += rows;
                *total_bytes += bytes;
            }
            _ => header.relations.push((suid, rows, bytes)),
        }
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Halt> {
        let file = match &mut self.file {
            Some(file) => file,
            None => {
                let name = format!("{}-{}.sst", self.bucket, self.number);
                self.file.insert(self.store.create(&name)?)
            }
        };
        file.put(key, value)
    }

    /// Finishes the file, and returns it with the run's header. Returns `None` if no row was written.
    pub(crate) fn finish(mut self) -> Result<Option<(FinishedFile, RunHeader)>, Halt> {
        if self.headers.is_empty() {
            return Ok(None);
        }

        for (id, header) in std::mem::take(&mut self.headers) {
            let key = keys::header_key(self.bucket, self.number, id);
            self.put(&key, &header)?;
        }

        // A run that replaces no others, such as that of a flush, gets its level from its size.
        if self.header.replaces.is_empty() {
            let bytes = self.header.relations.iter().map(|(.., bytes)| bytes).sum();
            self.header.level = policy::tier_of(bytes, self.options.merge_trigger);
        }
        let versions = std::mem::take(&mut self.versions).finish();
        self.header.has_version_ranks = !versions.is_empty();
        let bytes = self.header.encode();
        self.put(&keys::run_key(self.bucket, self.number), &bytes)?;

        let series = SeriesSet::new(std::mem::take(&mut self.sids));
        self.put(&keys::kind_prefix(self.bucket, self.number, keys::KIND_SERIES), &series.encode())?;
        for (number, page) in (0..).zip(versions) {
            self.put(&keys::versions_key(self.bucket, self.number, number), &page)?;
        }

        match self.file.take() {
            Some(file) => Ok(Some((file.finish()?, self.header))),
            None => Ok(None),
        }
    }
}

impl PendingRows {
    /// Gives consecutive rows of a chunk the same number if they have the same series and segment hash.
    fn number_devices(&self) -> Vec<u32> {
        let mut last = None;
        let mut number = 0;
        let devices = self.sids.iter().zip(self.keys.iter().map(|id| id >> model::chunk::HASH_SHIFT));
        devices
            .map(|device| {
                number += u32::from(last.replace(device) != Some(device));
                number
            })
            .collect()
    }

    /// Returns whether `row` is another version of the row before it (same series id and key). A block must not end
    /// between the two, because blocks are looked up by the series id and key of their last row.
    fn is_extra_layer(&self, row: usize) -> bool {
        (1..self.keys.len()).contains(&row)
            && self.keys[row - 1] == self.keys[row]
            && self.sids[row - 1] == self.sids[row]
            && self.second_keys.get(row - 1) == self.second_keys.get(row)
    }

    /// Returns the first row index, from `row` on, at which a new block can start without separating two versions of
    /// the same row.
    fn next_boundary(&self, row: usize) -> usize {
        (row..self.keys.len()).find(|row| !self.is_extra_layer(*row)).unwrap_or(self.keys.len())
    }

    fn bytes(&self) -> usize {
        self.columns.iter().map(|cells| column_bytes(&cells.values)).sum()
    }

    fn append(mut self, more: Self) -> Self {
        let before = self.sids.len();
        let after = more.sids.len();
        self.sids.extend(more.sids);
        self.keys.extend(more.keys);
        self.versions.extend(more.versions);
        let pair = |(old, new): (Cells, Cells)| {
            let parts: [&dyn Array; 2] = [&*old.values, &*new.values];
            let values = arrow::compute::concat(&parts).expect("both parts have the requested type");
            let absent = (old.absent.is_some() || new.absent.is_some()).then(|| {
                let mut bits = BooleanBufferBuilder::new(before + after);
                append_absent(&mut bits, old.absent.as_ref(), before);
                append_absent(&mut bits, new.absent.as_ref(), after);
                bits.finish()
            });
            Cells { values, absent }
        };
        self.columns = self.columns.into_iter().zip(more.columns).map(pair).collect();
        self
    }

    fn slice(&self, low: usize, high: usize) -> Self {
        let cut = |cells: &Cells| Cells {
            values: cells.values.slice(low, high - low),
            absent: cells.absent.as_ref().map(|absent| absent.slice(low, high - low)),
        };
        Self {
            sids: self.sids[low..high].to_vec(),
            keys: self.keys[low..high].to_vec(),
            versions: self.versions[low..high].to_vec(),
            columns: self.columns.iter().map(cut).collect(),
            second_keys: SecondKeys::Absent,
        }
    }
}

fn append_absent(bits: &mut BooleanBufferBuilder, absent: Option<&BooleanBuffer>, rows: usize) {
    match absent {
        Some(absent) => bits.append_buffer(absent),
        None => bits.append_n(rows, false),
    }
}

/// Divides sorted rows into blocks of at most `maxrows` rows. `sids` holds each row's series id. A series with enough
/// rows gets its own blocks, and smaller series share one.
///
/// Returns the blocks' row ranges and the index of the first leftover row. Rows are left for the next call if their
/// block could still grow. Set `is_last` if no more rows follow, so that none are left.
fn split_into_blocks(sids: &[u32], maxrows: usize, is_last: bool) -> (Vec<(usize, usize)>, usize) {
    let mut blocks = Vec::new();
    // Leave at least this many rows of a series for its last block, because a tiny block costs nearly as much.
    let tail_rows_min = maxrows / 4;
    // The rows of small series in `shared_start..row` are waiting for a block.
    let mut shared_start = 0;
    let mut row = 0;

    while row < sids.len() {
        let end = row + sids[row..].partition_point(|sid| *sid == sids[row]);
        let may_grow = end == sids.len() && !is_last;
        if end - row >= OWN_BLOCK_ROWS_MIN {
            // A large series ends the shared block before it, and then fills blocks of its own.
            if shared_start < row {
                blocks.push((shared_start, row));
            }
            while row < end {
                let remaining = end - row;
                if may_grow && remaining < maxrows + tail_rows_min {
                    return (blocks, row);
                }
                let next = match remaining {
                    _ if remaining <= maxrows => end,
                    _ if remaining < maxrows + tail_rows_min => row + maxrows - tail_rows_min,
                    _ => row + maxrows,
                };
                blocks.push((row, next));
                row = next;
            }
            shared_start = end;
        } else {
            // A small series joins the shared block, or starts the next one if it does not fit.
            if may_grow {
                return (blocks, shared_start);
            }
            if end - shared_start > maxrows {
                blocks.push((shared_start, row));
                shared_start = row;
            }
            row = end;
        }
    }

    if shared_start < row && is_last {
        blocks.push((shared_start, row));
        shared_start = row;
    }
    (blocks, shared_start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_hold_one_large_or_many_small_series() {
        let mut sids = vec![1; 100];
        sids.extend(vec![2; 100]);
        sids.extend(vec![3; 1000]);
        sids.extend(vec![4; 10]);
        let (all, end) = split_into_blocks(&sids, 512, true);
        assert_eq!(all, [(0, 200), (200, 712), (712, 1200), (1200, 1210)]);
        assert_eq!(end, 1210);
        let (some, end) = split_into_blocks(&sids, 512, false);
        assert_eq!(some, [(0, 200), (200, 712), (712, 1200)]);
        assert_eq!(end, 1200);
        let (none, end) = split_into_blocks(&sids[..150], 512, false);
        assert!(none.is_empty());
        assert_eq!(end, 0);
        let series = vec![1; 1050];
        assert_eq!(split_into_blocks(&series, 512, true), (vec![(0, 512), (512, 896), (896, 1050)], 1050));
        assert_eq!(split_into_blocks(&series, 512, false), (vec![(0, 512)], 512));
        let small: Vec<u32> = (0..1000).collect();
        let (all, _) = split_into_blocks(&small, 300, true);
        assert!(all.iter().all(|(low, high)| high - low <= 300));
        assert_eq!(all.iter().map(|(low, high)| high - low).sum::<usize>(), 1000);
    }
}
