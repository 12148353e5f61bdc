//! The memtable, which holds the rows that have not been flushed. It keeps the chunks of log entries in arrival order,
//! and sorts a chunk only when it is first read.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use arrow::array::{Array, ArrayRef, AsArray, BooleanBufferBuilder, new_null_array};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::{
    ArrowPrimitiveType, Int8Type, Int16Type, Int32Type, Int64Type, UInt8Type, UInt16Type, UInt32Type, UInt64Type,
};
use model::scan::column_bytes;
use model::second_key::SecondKeys;
use model::write::WriteColumn;
use model::{ColumnId, Precision, Suid, TimeRange};

use crate::vnode::bounds::RowBounds;
use crate::vnode::read::segment::unify_types;
use crate::vnode::runs::key_index::KeyIndex;
use crate::vnode::write::budget::{MemtableBudget, RetainedBytes};

/// The number of small memtable chunks that are concatenated into one, so that single-row inserts do not create
/// millions of chunks. The results are concatenated again in the same way while they are still small.
const FAN_IN: usize = 32;
/// A memtable chunk with at least this many rows is large enough, and is no longer concatenated with its neighbours.
const CHUNK_ROWS_MAX: usize = 16_384;

/// A memtable chunk with at least this many bytes is no longer concatenated with its neighbours, because the copy would
/// briefly double its memory.
const CHUNK_BYTES_MAX: usize = 512 << 10;

/// A scan uses a memtable chunk's timestamp index only if it reads less than `1 / NARROW_RANGE_RATIO` of the time that
/// the chunk spans.
const NARROW_RANGE_RATIO: u64 = if cfg!(test) { 2 } else { 16 };

/// An immutable batch of rows of one relation. The versions of a row are in arrival order.
#[derive(Debug)]
pub(crate) struct MemChunk {
    /// The series id of each row.
    pub(crate) sids: Vec<u32>,
    /// The key of each row.
    pub(crate) keys: Vec<i64>,
    pub(crate) second_keys: SecondKeys,
    /// The versions of the rows.
    pub(crate) versions: Versions,
    /// The greatest version of any row.
    pub(crate) version_max: u64,
    /// The written columns, except the key (timestamp). A column that is not listed was not written in any of these
    /// rows.
    pub(crate) columns: Vec<WriteColumn>,
    /// The smallest and the largest sid.
    pub(crate) sid_range: (u32, u32),
    /// The smallest and the largest key.
    pub(crate) key_range: TimeRange,
    /// Whether all rows are new rows of a plain table, which have no older versions anywhere.
    pub(crate) has_only_inserts: bool,
    bounds: OnceLock<Vec<RowBounds>>,
    bytes: usize,
    level: u8,
    order: OnceLock<Option<Vec<u32>>>,
    /// The ranks of all rows, sorted by timestamp, for finding rows by time. A row's rank is its position in
    /// [`MemChunk::order`]. The list is built at first use.
    ranks_by_key: OnceLock<Vec<u32>>,
    /// Lazily built indexes for finding the rows of a plain table, one for each key that was looked up.
    pub(crate) key_indexes: parking_lot::Mutex<Vec<Arc<KeyIndex>>>,
    /// Set if readers keep the chunk after it has left the memtable.
    retained: OnceLock<RetainedBytes>,
}

/// The versions of a batch of rows.
#[derive(Clone, Debug)]
pub(crate) enum Versions {
    /// All rows have this version.
    One(u64),
    /// Each row has its own version.
    Each(Vec<u64>),
}

impl Versions {
    /// Returns the version of a row.
    pub(crate) fn get(&self, row: usize) -> u64 {
        match self {
            Self::One(version) => *version,
            Self::Each(versions) => versions[row],
        }
    }

    /// Iterates over the versions that occur. A version shared by all rows is returned only once.
    pub(crate) fn iter(&self) -> std::slice::Iter<'_, u64> {
        match self {
            Self::One(version) => std::slice::from_ref(version).iter(),
            Self::Each(versions) => versions.iter(),
        }
    }
}

impl MemChunk {
    /// Creates a chunk whose rows all have the same version. There must be at least one row.
    pub(crate) fn new(sids: Vec<u32>, keys: Vec<i64>, version: u64, columns: Vec<WriteColumn>) -> Self {
        Self::from_parts(sids, keys, Versions::One(version), columns, 0)
    }

    /// Creates a chunk whose rows each have their own version.
    pub(crate) fn with_versions(sids: Vec<u32>, keys: Vec<i64>, versions: Vec<u64>, columns: Vec<WriteColumn>) -> Self {
        Self::from_parts(sids, keys, Versions::Each(versions), columns, 0)
    }

    fn from_parts(sids: Vec<u32>, keys: Vec<i64>, versions: Versions, columns: Vec<WriteColumn>, level: u8) -> Self {
        let sid_range = sids.iter().fold((u32::MAX, 0), |(low, high), sid| (low.min(*sid), high.max(*sid)));
        let key_range = TimeRange::covering(keys.iter().copied());
        let cells: usize = columns.iter().map(|column| column_bytes(&column.values)).sum();
        let second_keys = SecondKeys::find(&columns);
        let bytes = cells + keys.len() * if second_keys.is_present() { 28 } else { 20 } + 256;
        let version_max = versions.iter().copied().max().unwrap_or(0);
        Self {
            sids,
            keys,
            second_keys,
            versions,
            version_max,
            columns,
            sid_range,
            key_range,
            has_only_inserts: false,
            bounds: OnceLock::new(),
            bytes,
            level,
            order: OnceLock::new(),
            ranks_by_key: OnceLock::new(),
            key_indexes: parking_lot::Mutex::default(),
            retained: OnceLock::new(),
        }
    }

    /// Returns the number of rows.
    pub(crate) fn rows(&self) -> usize {
        self.keys.len()
    }

    /// Returns the estimated memory of the chunk in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Charges `budget` for the rest of the chunk's life, because it has left the memtable.
    pub(crate) fn charge_as_retained(&self, budget: &Arc<MemtableBudget>) {
        self.retained.get_or_init(|| budget.retain(self.bytes));
    }

    /// Returns whether [`Self::charge_as_retained`] was called.
    pub(crate) fn is_retained(&self) -> bool {
        self.retained.get().is_some()
    }

    /// Returns the bounds of a plain table's rows, for each chunk of the table.
    pub(crate) fn bounds(&self) -> &[RowBounds] {
        self.bounds.get_or_init(|| RowBounds::measure_chunks(&self.keys, &self.columns))
    }

    /// Returns whether any row in `first..=last` has a cell in a column.
    pub(crate) fn writes_between(&self, id: ColumnId, first: (u32, i64), last: (u32, i64)) -> bool {
        self.columns.iter().find(|column| column.id == id).is_some_and(|column| {
            let mut rows = self.rows_from(first).take_while(|row| self.row_key(*row) <= last);
            rows.any(|row| column.absent.as_ref().is_none_or(|absent| !absent.value(row)))
        })
    }

    fn is_small(&self) -> bool {
        self.rows() < CHUNK_ROWS_MAX && self.bytes() < CHUNK_BYTES_MAX
    }

    /// Returns the row indices sorted by sid, key, second key and arrival, or `None` if the rows arrived in that order.
    pub(crate) fn order(&self) -> Option<&[u32]> {
        let sorted = self.order.get_or_init(|| {
            let place = |row: u32| (self.sids[row as usize], self.keys[row as usize]);
            let rows = self.rows() as u32;
            let second_key = |row: u32| self.second_keys.get(row as usize);
            let is_composite = self.second_keys.is_present();
            if (0..rows).is_sorted_by_key(place)
                && (!is_composite || (0..rows).is_sorted_by_key(|row| (place(row), second_key(row))))
            {
                return None;
            }
            let mut order = sorted_rows(&self.sids, &self.keys, self.sid_range);
            if is_composite {
                order
                    .chunk_by_mut(|one, next| place(*one) == place(*next))
                    .for_each(|tied| tied.sort_by_key(|row| second_key(*row)));
            }
            Some(order)
        });
        sorted.as_deref()
    }

    /// Returns the ranks of the rows in the time `range`, ascending. A row's rank is its position in
    /// [`MemChunk::order`]. The lookup uses a timestamp index. Returns `None` if the range is too wide for that index
    /// to help (see [`NARROW_RANGE_RATIO`]).
    ///
    /// A chunk of backfilled rows can span hundreds of buckets. Without this index, a flush or scan would read the
    /// whole chunk for each bucket.
    pub(crate) fn ranks_in_narrow_range(&self, range: TimeRange) -> Option<Vec<u32>> {
        let length = |range: TimeRange| range.max.abs_diff(range.min);
        if length(range) >= length(self.key_range) / NARROW_RANGE_RATIO {
            return None;
        }
        let order = self.order();
        let key = |rank: &u32| self.keys[order.map_or(*rank, |order| order[*rank as usize]) as usize];
        let by_key = self.ranks_by_key.get_or_init(|| {
            let mut ranks: Vec<u32> = (0..self.rows() as u32).collect();
            ranks.sort_by_key(key);
            ranks
        });
        let from = &by_key[by_key.partition_point(|rank| key(rank) < range.min)..];
        let mut ranks = from[..from.partition_point(|rank| key(rank) <= range.max)].to_vec();
        ranks.sort_unstable();
        Some(ranks)
    }

    /// Returns the sid, key and version of the rows in `first..=last`.
    pub(crate) fn list_versions(&self, first: (u32, i64), last: (u32, i64)) -> impl Iterator<Item = ((u32, i64), u64)> {
        let rows = self.rows_from(first).map(|row| (self.row_key(row), self.versions.get(row)));
        rows.take_while(move |(place, _)| *place <= last)
    }

    /// Returns the indices of all versions of the row with this sid and key, oldest first.
    pub(crate) fn rows_at(&self, place: (u32, i64)) -> impl Iterator<Item = usize> {
        self.rows_from(place).take_while(move |row| self.row_key(*row) == place)
    }

    /// Returns the indices of the rows whose (series id, key) is at least `place`, sorted by that pair.
    fn rows_from(&self, place: (u32, i64)) -> impl Iterator<Item = usize> {
        let order = self.order();
        let row_at = move |at: usize| order.map_or(at, |order| order[at] as usize);
        let mut low = 0;
        let mut high = self.rows();
        while low < high {
            let middle = low + (high - low) / 2;
            if self.row_key(row_at(middle)) < place { low = middle + 1 } else { high = middle }
        }
        (low..self.rows()).map(row_at)
    }

    fn row_key(&self, row: usize) -> (u32, i64) {
        (self.sids[row], self.keys[row])
    }

    /// Returns a copy with only the rows for which `keep(index)` is true, or `None` if no row is left.
    pub(crate) fn retain(&self, keep: impl Fn(usize) -> bool) -> Option<Self> {
        let rows: Vec<u32> = (0..self.rows() as u32).filter(|row| keep(*row as usize)).collect();
        (!rows.is_empty()).then(|| self.select(&rows))
    }

    fn select(&self, rows: &[u32]) -> Self {
        let pick = |column: &WriteColumn| {
            let indices = arrow::array::UInt32Array::from(rows.to_vec());
            let values = arrow::compute::take(&column.values, &indices, None).expect("rows are inside the chunk");
            let absent =
                column.absent.as_ref().map(|absent| rows.iter().map(|row| absent.value(*row as usize)).collect());
            WriteColumn { id: column.id, data_type: column.data_type, values, absent }
        };
        let columns = self.columns.iter().map(pick).collect();
        let sids = rows.iter().map(|row| self.sids[*row as usize]).collect();
        let keys = rows.iter().map(|row| self.keys[*row as usize]).collect();
        let versions = Versions::Each(rows.iter().map(|row| self.versions.get(*row as usize)).collect());
        Self::from_parts(sids, keys, versions, columns, self.level)
    }

    /// Removes the versions whose cells have all been overwritten. A delete that hides a newer version hides them too.
    fn remove_overwritten(self) -> Self {
        let order = self.order();
        let rows = (0..self.rows()).map(|rank| order.map_or(rank, |order| order[rank] as usize));
        let replaces = |newer: usize, row: usize| {
            self.row_key(newer) == self.row_key(row)
                && self.second_keys.get(newer) == self.second_keys.get(row)
                && self.versions.get(newer) >= self.versions.get(row)
        };
        if !rows.clone().skip(1).zip(rows.clone()).any(|(newer, row)| replaces(newer, row)) {
            return self;
        }
        let mut kept = Vec::new();
        let mut is_written = vec![false; self.columns.len()];
        let mut newer = None;
        for row in rows.rev() {
            let mut is_needed = !newer.replace(row).is_some_and(|newer| replaces(newer, row));
            if is_needed {
                is_written.fill(false);
            }
            for (column, is_written) in self.columns.iter().zip(&mut is_written) {
                if column.absent.as_ref().is_none_or(|absent| !absent.value(row)) {
                    is_needed |= !std::mem::replace(is_written, true);
                }
            }
            kept.extend(is_needed.then_some(row as u32));
        }
        kept.reverse();
        // A chunk that has hardly grown is concatenated with the next writes again.
        Self { level: self.level - u8::from(kept.len() * 4 <= self.rows()), ..self.select(&kept) }
    }

    /// Concatenates chunks, which are ordered oldest first.
    fn concat(chunks: &[Arc<Self>], precision: Precision) -> Self {
        let ids =
            unify_types(chunks.iter().flat_map(|chunk| &chunk.columns).map(|column| (column.id, column.data_type)));
        let rows = chunks.iter().map(|chunk| chunk.rows()).sum();
        let mut sids = Vec::with_capacity(rows);
        let mut keys = Vec::with_capacity(rows);
        let mut versions = Vec::with_capacity(rows);
        for chunk in chunks {
            sids.extend_from_slice(&chunk.sids);
            keys.extend_from_slice(&chunk.keys);
            versions.extend((0..chunk.rows()).map(|row| chunk.versions.get(row)));
        }
        let columns = ids.into_iter().map(|(id, data_type)| concat_column(chunks, id, data_type, precision)).collect();
        let level = chunks.iter().map(|chunk| chunk.level).max().unwrap_or(0) + 1;
        Self {
            has_only_inserts: chunks.iter().all(|chunk| chunk.has_only_inserts),
            ..Self::from_parts(sids, keys, Versions::Each(versions), columns, level)
        }
    }
}

/// Returns the row indices sorted by sid, key and arrival. It uses a counting sort, because sids are dense and the rows
/// of one series mostly arrive in time order.
fn sorted_rows(sids: &[u32], keys: &[i64], (least, greatest): (u32, u32)) -> Vec<u32> {
    let rows = sids.len() as u32;
    let span = (greatest - least) as usize + 1;
    if span / 4 > sids.len() {
        let mut order: Vec<u32> = (0..rows).collect();
        order.sort_by_key(|row| (sids[*row as usize], keys[*row as usize]));
        return order;
    }
    // The output position of each series' next row.
    let mut next = vec![0_u32; span + 1];
    for sid in sids {
        next[(sid - least) as usize + 1] += 1;
    }
    for at in 1..next.len() {
        next[at] += next[at - 1];
    }
    let mut order = vec![0; sids.len()];
    for (row, sid) in (0..rows).zip(sids) {
        let at = &mut next[(sid - least) as usize];
        order[*at as usize] = row;
        *at += 1;
    }
    let mut start = 0;
    for end in &next[..span] {
        let series = &mut order[start..*end as usize];
        if !series.is_sorted_by_key(|row| keys[*row as usize]) {
            series.sort_by_key(|row| keys[*row as usize]);
        }
        start = *end as usize;
    }
    order
}

fn concat_column(
    chunks: &[Arc<MemChunk>],
    id: ColumnId,
    data_type: model::DataType,
    precision: Precision,
) -> WriteColumn {
    let arrow_type = common_type(chunks, id).unwrap_or_else(|| data_type.arrow(precision));
    let mut parts: Vec<ArrayRef> = Vec::with_capacity(chunks.len());
    let mut absent = BooleanBufferBuilder::new(0);
    for chunk in chunks {
        let rows = chunk.rows();
        match chunk.columns.iter().find(|column| column.id == id) {
            Some(column) => {
                parts.push(as_type(&column.values, &arrow_type));
                match &column.absent {
                    Some(bits) => absent.append_buffer(bits),
                    None => absent.append_n(rows, false),
                }
            }
            None => {
                parts.push(new_null_array(&arrow_type, rows));
                absent.append_n(rows, true);
            }
        }
    }
    let parts: Vec<&dyn Array> = parts.iter().map(|part| &**part).collect();
    let values = arrow::compute::concat(&parts).expect("all parts have one type");
    WriteColumn { id, data_type, values, absent: if_any_set(absent.finish()) }
}

/// Returns the type in which to concatenate column `id` of `chunks`: the widest among them, since each chunk stores
/// integers in as few bytes as it needs. Returns `None` if there is no such type, in which case the caller uses the
/// column's declared type.
fn common_type(chunks: &[Arc<MemChunk>], id: ColumnId) -> Option<arrow::datatypes::DataType> {
    let columns = chunks.iter().flat_map(|chunk| chunk.columns.iter().filter(|column| column.id == id));
    let mut types = columns.map(|column| column.values.data_type());
    let first = types.next()?;
    types
        .try_fold(first, |widest, next| {
            let alike = widest.is_signed_integer() == next.is_signed_integer();
            let integers = widest.is_integer() && next.is_integer();
            match (widest.primitive_width()?, next.primitive_width()?) {
                (wide, narrow) if integers && alike => Some(if narrow > wide { next } else { widest }),
                _ => (widest == next).then_some(widest),
            }
        })
        .cloned()
}

/// Returns whether no row replaces another: all are new, or each has a greater key than the earlier rows of its series.
pub(crate) fn are_keys_ascending<'a>(mut chunks: impl Iterator<Item = &'a Arc<MemChunk>> + Clone) -> bool {
    if chunks.clone().all(|chunk| chunk.has_only_inserts) {
        return true;
    }
    let mut last_keys = model::fast_hash::FastMap::default();
    chunks.all(|chunk| chunk.sids.iter().zip(&chunk.keys).all(|(sid, key)| last_keys.insert(*sid, *key) < Some(*key)))
}

/// Returns `bits` if any bit is set, and `None` otherwise.
pub(crate) fn if_any_set(bits: BooleanBuffer) -> Option<BooleanBuffer> {
    (bits.count_set_bits() > 0).then_some(bits)
}

/// Converts an array to the current type of its column. Types only ever become wider, so no value is lost.
pub(crate) fn as_type(values: &ArrayRef, arrow_type: &arrow::datatypes::DataType) -> ArrayRef {
    if values.data_type() == arrow_type {
        return Arc::clone(values);
    }
    if let Some(widened) = widen_integers(values, arrow_type) {
        return widened;
    }
    let options = arrow::compute::CastOptions { safe: false, ..Default::default() };
    arrow::compute::cast_with_options(values, arrow_type, &options).expect("stored values fit the type of their column")
}

/// Converts integers to a wider integer type without range checks. Returns `None` for any other pair of types.
fn widen_integers(values: &ArrayRef, arrow_type: &arrow::datatypes::DataType) -> Option<ArrayRef> {
    macro_rules! from_to {
        ($($from:ident => $($to:ident),+;)+) => {
            match (values.data_type(), arrow_type) {
                $($((&$from::DATA_TYPE, &$to::DATA_TYPE) => {
                    Arc::new(values.as_primitive::<$from>().unary::<_, $to>(Into::into)) as ArrayRef
                })+)+
                _ => return None,
            }
        };
    }
    Some(from_to! {
        Int8Type => Int16Type, Int32Type, Int64Type;
        Int16Type => Int32Type, Int64Type;
        Int32Type => Int64Type;
        UInt8Type => UInt16Type, UInt32Type, UInt64Type;
        UInt16Type => UInt32Type, UInt64Type;
        UInt32Type => UInt64Type;
    })
}

/// The unflushed rows of a vnode: a list of chunks for each relation, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Memtable {
    pub(crate) relations: BTreeMap<Suid, Vec<Arc<MemChunk>>>,
    pub(crate) rows: usize,
    /// The memory that the next flush frees.
    pub(crate) bytes: usize,
    /// The part of `bytes` that the tombstones of deleted rows take.
    pub(crate) tombstone_bytes: usize,
    /// The number of rows that large batches have updated in each plain table.
    pub(crate) bulk_updates: BTreeMap<Suid, usize>,
}

impl Memtable {
    /// Counts new tombstones. They are kept elsewhere, but bring the next flush closer like rows.
    pub(crate) fn add_tombstones(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.tombstone_bytes += bytes;
    }

    /// Counts the rows of a plain table that are about to be pushed, if they are a large batch of updates.
    pub(crate) fn count_bulk_updates(&mut self, suid: Suid, chunk: &MemChunk) {
        const BATCH_ROWS_MIN: usize = 64;
        if !chunk.has_only_inserts && chunk.rows() >= BATCH_ROWS_MIN {
            *self.bulk_updates.entry(suid).or_default() += chunk.rows();
        }
    }

    /// Returns whether the updates can fill a block, which scans must merge until it is flushed and compacted.
    pub(crate) fn has_many_updates(&self) -> bool {
        const UPDATES_MIN: usize = 1024;
        self.bulk_updates.values().any(|rows| *rows >= UPDATES_MIN)
    }

    /// Adds a chunk to a relation, and concatenates small chunks once enough of them have accumulated.
    /// Unless the vnode `is_paired`, that drops overwritten rows. They still count, so that flushes keep the log short.
    pub(crate) fn push(&mut self, suid: Suid, chunk: MemChunk, precision: Precision, is_paired: bool) {
        self.rows += chunk.rows();
        self.bytes += chunk.bytes();
        let chunks = self.relations.entry(suid).or_default();
        chunks.push(Arc::new(chunk));
        loop {
            let level = chunks.last().map_or(0, |chunk| chunk.level);
            let same =
                chunks.iter().rev().take(FAN_IN).take_while(|chunk| chunk.level == level && chunk.is_small()).count();
            if same < FAN_IN {
                break;
            }
            let at = chunks.len() - FAN_IN;
            let before: usize = chunks[at..].iter().map(|chunk| chunk.bytes()).sum();
            let merged = MemChunk::concat(&chunks[at..], precision);
            self.bytes = self.bytes + merged.bytes() - before;
            chunks.truncate(at);
            chunks.push(Arc::new(if is_paired { merged } else { merged.remove_overwritten() }));
        }
    }

    /// Returns the chunks of a relation, oldest first.
    pub(crate) fn chunks(&self, suid: Suid) -> &[Arc<MemChunk>] {
        self.relations.get(&suid).map_or(&[], Vec::as_slice)
    }

    /// Removes all rows of a relation.
    pub(crate) fn drop_relation(&mut self, suid: Suid) {
        for chunk in self.relations.remove(&suid).unwrap_or_default() {
            self.rows -= chunk.rows();
            self.bytes -= chunk.bytes();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counting_sort_matches_comparison_sort() {
        let mut seed = 7_u64;
        let mut random = move |below: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (seed >> 33) % below
        };
        for (rows, series, times) in [(1, 1, 1), (100, 3, 1000), (1000, 50, 20), (500, 400, 5), (300, 1, 10)] {
            let sids: Vec<u32> = (0..rows).map(|_| 40 + random(series) as u32).collect();
            let keys: Vec<i64> = (0..rows).map(|_| random(times) as i64 - 5).collect();
            let mut expected: Vec<u32> = (0..rows as u32).collect();
            expected.sort_by_key(|row| (sids[*row as usize], keys[*row as usize]));
            let range = (*sids.iter().min().expect("a row"), *sids.iter().max().expect("a row"));
            assert_eq!(sorted_rows(&sids, &keys, range), expected, "{rows} rows of {series} series");
        }
        assert_eq!(sorted_rows(&[900_000, 1], &[1, 2], (1, 900_000)), [1, 0]);
    }

    #[test]
    fn integer_widening_matches_cast() {
        use arrow::datatypes::DataType::{Int8, Int16, Int32, Int64, UInt8, UInt16, UInt32, UInt64};
        let numbers: ArrayRef =
            Arc::new(arrow::array::Int64Array::from(vec![Some(0), None, Some(127), Some(-128), Some(255), Some(-1)]));
        let cast =
            |values: &ArrayRef, to: &arrow::datatypes::DataType| arrow::compute::cast(values, to).expect("numbers");
        let mut pairs = 0;
        for types in [[Int8, Int16, Int32, Int64], [UInt8, UInt16, UInt32, UInt64]] {
            for (at, from) in types.iter().enumerate() {
                let narrow = cast(&numbers, from);
                for to in &types {
                    let wide = types[at + 1..].contains(to);
                    assert_eq!(widen_integers(&narrow, to), wide.then(|| cast(&narrow, to)), "{from} to {to}");
                    pairs += usize::from(wide);
                }
            }
        }
        assert_eq!(pairs, 12);
        assert!(widen_integers(&cast(&numbers, &UInt8), &Int64).is_none(), "these are left to the cast");
    }
}
