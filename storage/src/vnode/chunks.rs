//! Assigns the ids of the new rows of plain tables, and keeps the chunks of hypertables.
//!
//! Everything here is replicated state, which only the execution of a log entry changes. Otherwise a replica or a
//! replay would assign other ids, and later updates and deletes would hit other rows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::Array;
use model::chunk::{CHUNK_SHIFT, ChunkLayout, HASH_SHIFT, LAST_CHUNK, chunk_ids, chunk_of, hash_written_rows};
use model::command::Rejection;
use model::write::WriteColumn;
use model::{Suid, TimeRange};
use serde::{Deserialize, Serialize};

use crate::vnode::bounds::read_integers;
use crate::vnode::keys::{CHUNK_BUCKETS, bucket_of, bucket_range};
use crate::vnode::state::{FIRST_ROW_ID, State};
use crate::vnode::write::memtable::MemChunk;

/// The most windows of a table whose rows are counted. This number is part of the log's format.
const WAITING_WINDOWS_MAX: usize = 1024;

/// The start of a time window. `None` stands for the rows that have none, or whose window has no chunk.
type WindowStart = Option<i64>;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Window {
    /// It has too few rows for a chunk. `last_write` is a value of [`TableChunks::writes`].
    Waiting {
        rows: u64,
        last_write: u64,
    },
    Open(OpenChunk),
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct OpenChunk {
    number: u32,
    next_row: i64,
    number_bits: u8,
}

/// The chunks of one table in one vnode.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct TableChunks {
    /// The greatest number that a chunk has ever had.
    pub(crate) last_number: u32,
    /// The number of inserts, by which the least recently written window is found.
    writes: u64,
    windows: BTreeMap<WindowStart, Window>,
    /// The bucket of each chunk that has not been deleted whole.
    pub(crate) buckets: BTreeMap<u32, i32>,
}

impl TableChunks {
    fn close_chunks(&mut self, is_closed: impl Fn(u32) -> bool) {
        self.windows.retain(|_, window| !matches!(window, Window::Open(chunk) if is_closed(chunk.number)));
    }

    fn evict_waiting_windows(&mut self) {
        let find_age = |(start, window): (&WindowStart, &Window)| match window {
            Window::Waiting { last_write, .. } => Some((*last_write, *start)),
            Window::Open(_) => None,
        };
        let mut waiting: Vec<_> = self.windows.iter().filter_map(find_age).collect();
        waiting.sort_unstable();
        for (_, start) in waiting.into_iter().rev().skip(WAITING_WINDOWS_MAX) {
            self.windows.remove(&start);
        }
    }
}

/// The ids that one entry assigns in one table. The state changes only if the whole entry is accepted.
pub(crate) struct RowIdAssigner {
    suid: Suid,
    pub(crate) layout: Option<ChunkLayout>,
    stored: Option<Arc<TableChunks>>,
    /// The next id in chunk 0.
    next_id: i64,
    last_number: u32,
    free_buckets: usize,
    changed_windows: BTreeMap<WindowStart, Window>,
}

impl RowIdAssigner {
    pub(crate) fn new(state: &State, suid: Suid) -> Self {
        let stored = state.chunks.get(&suid).cloned();
        Self {
            suid,
            layout: None,
            next_id: state.row_ids.get(&suid).copied().unwrap_or(FIRST_ROW_ID),
            last_number: stored.as_ref().map_or(0, |chunks| chunks.last_number),
            // The margin covers the other tables of the entry, and chunks that a partner cluster sends.
            free_buckets: (CHUNK_BUCKETS.len() / 2).saturating_sub(state.chunk_buckets as usize),
            changed_windows: BTreeMap::new(),
            stored,
        }
    }

    /// Returns the ids of `rows` new rows.
    pub(crate) fn assign(&mut self, columns: &[WriteColumn], rows: usize) -> Result<Vec<i64>, Rejection> {
        let Some(layout) = self.layout.clone() else { return self.take_plain_ids(rows).map(Iterator::collect) };
        let hashes =
            if layout.segments.is_empty() { vec![0; rows] } else { hash_written_rows(&layout.segments, columns, rows) };
        let mut ids = vec![0; rows];
        let mut remaining = Vec::new();
        for (start, members) in group_by_window(&layout, columns, rows) {
            let rows =
                start.map(|start| self.count_rows(Some(start), members.len()).max(self.count_previous_rows(start)));
            if rows >= Some(layout.rows_min.into()) {
                self.fill_window(start, layout.number_bits, &members, &hashes, &mut ids)?;
            } else {
                remaining.extend(members);
            }
        }
        remaining.sort_unstable();
        if layout.uses_chunk_zero {
            self.take_plain_ids(remaining.len())?.zip(remaining).for_each(|(id, row)| ids[row] = id);
        } else {
            self.fill_window(None, layout.number_bits, &remaining, &hashes, &mut ids)?;
        }
        Ok(ids)
    }

    fn take_plain_ids(&mut self, rows: usize) -> Result<std::ops::Range<i64>, Rejection> {
        let ids = self.next_id..self.next_id + rows as i64;
        self.next_id = ids.end;
        if chunk_of(ids.end - 1) == 0 { Ok(ids) } else { Err(Rejection::RowIdsExhausted) }
    }

    fn find_window(&self, start: WindowStart) -> Option<Window> {
        self.changed_windows.get(&start).or_else(|| self.stored.as_ref()?.windows.get(&start)).copied()
    }

    /// Adds to the rows of a waiting window, and returns their number. An open window has enough.
    fn count_rows(&mut self, start: WindowStart, added: usize) -> u64 {
        let rows = match self.find_window(start) {
            Some(Window::Open(_)) => return u64::MAX,
            Some(Window::Waiting { rows, .. }) => rows + added as u64,
            None => added as u64,
        };
        let last_write = self.stored.as_ref().map_or(0, |chunks| chunks.writes);
        self.changed_windows.insert(start, Window::Waiting { rows, last_write });
        rows
    }

    /// Returns the number of rows in the open chunk of the window before `start`. In a busy table, no window waits.
    fn count_previous_rows(&self, start: i64) -> u64 {
        let previous =
            self.layout.as_ref().and_then(|layout| self.find_window(Some(start.checked_sub(layout.width?)?)));
        if let Some(Window::Open(chunk)) = previous { chunk.next_row.unsigned_abs() } else { 0 }
    }

    /// Sets the ids of the rows `members`, and opens chunks for them as needed.
    fn fill_window(
        &mut self,
        start: WindowStart,
        number_bits: u8,
        members: &[usize],
        hashes: &[u16],
        ids: &mut [i64],
    ) -> Result<(), Rejection> {
        let mut open = match self.find_window(start) {
            Some(Window::Open(chunk)) if chunk.number_bits == number_bits => Some(chunk),
            _ => None,
        };
        for &row in members {
            let chunk = match &mut open {
                Some(chunk) if chunk.next_row >> number_bits == 0 => chunk,
                _ if self.last_number >= LAST_CHUNK || self.free_buckets == 0 => {
                    return Err(Rejection::RowIdsExhausted);
                }
                slot => {
                    (self.last_number, self.free_buckets) = (self.last_number + 1, self.free_buckets - 1);
                    slot.insert(OpenChunk { number: self.last_number, next_row: 0, number_bits })
                }
            };
            let hash = (i64::from(hashes[row]) << HASH_SHIFT) & (!0 << number_bits);
            ids[row] = (i64::from(chunk.number) << CHUNK_SHIFT) | hash | chunk.next_row;
            chunk.next_row += 1;
        }
        self.changed_windows.extend(open.map(|chunk| (start, Window::Open(chunk))));
        Ok(())
    }

    /// Records the assigned ids, before the other steps of the entry are executed.
    pub(crate) fn commit(self, state: &mut State) {
        let Self { suid, stored, next_id, last_number, changed_windows, .. } = self;
        // Otherwise the chunks would be copied.
        drop(stored);
        state.raise_next_row_id(suid, next_id);
        if !changed_windows.is_empty() {
            let chunks = state.edit_chunks(suid);
            let known = chunks.windows.len();
            (chunks.last_number, chunks.writes) = (last_number, chunks.writes + 1);
            chunks.windows.extend(changed_windows);
            if chunks.windows.len() > known.max(WAITING_WINDOWS_MAX) {
                chunks.evict_waiting_windows();
            }
        }
    }
}

/// Returns the rows of each time window.
fn group_by_window(layout: &ChunkLayout, columns: &[WriteColumn], rows: usize) -> BTreeMap<WindowStart, Vec<usize>> {
    let times = columns.iter().find(|column| column.id == layout.time).and_then(read_integers);
    let find_time = |row: usize| times.as_ref().filter(|times| times.is_valid(row)).map(|times| times.value(row));
    let find_window =
        |time: i64| match layout.width.filter(|width| *width > 0).map(|width| (width, time.rem_euclid(width))) {
            Some((width, offset)) => {
                TimeRange { min: time.saturating_sub(offset), max: time.saturating_add(width - 1 - offset) }
            }
            None => TimeRange::ALL,
        };
    let mut windows = BTreeMap::<_, Vec<usize>>::new();
    let mut first = 0;
    while first < rows {
        let window = find_time(first).map(find_window);
        let is_member = |row: usize| window.zip(find_time(row)).is_some_and(|(window, time)| window.contains(time));
        let end = (first + 1..rows).find(|row| !is_member(*row)).unwrap_or(rows);
        windows.entry(window.map(|window| window.min)).or_default().extend(first..end);
        first = end;
    }
    windows
}

/// Returns the distinct values that the ascending function `classify` has for the keys of `rows`.
pub(super) fn classify_keys<T: Copy + Ord>(rows: &MemChunk, classify: impl Fn(i64) -> T) -> BTreeSet<T> {
    let mut classes = BTreeSet::from([rows.key_range.min, rows.key_range.max].map(&classify));
    if classes.len() > 1 {
        let mut last = None;
        classes.extend(rows.keys.iter().map(|key| classify(*key)).filter(|class| last.replace(*class) != Some(*class)));
    }
    classes
}

impl State {
    /// Also marks the relation as a plain table, whose keys must not be taken for times.
    fn raise_next_row_id(&mut self, suid: Suid, next: i64) {
        let known = self.row_ids.entry(suid).or_insert(FIRST_ROW_ID);
        *known = next.max(*known);
        self.dirty.row_ids.insert(suid);
    }

    fn edit_chunks(&mut self, suid: Suid) -> &mut TableChunks {
        self.dirty.chunks.insert(suid);
        Arc::make_mut(self.chunks.entry(suid).or_default())
    }

    /// Prepares for rows of any relation that are about to enter the memtable: their chunks get buckets.
    pub(crate) fn admit_rows(&mut self, suid: Suid, rows: &MemChunk) {
        if !self.row_ids.contains_key(&suid) {
            return;
        }
        // An update can move a row out of a cached window, as a delete does.
        if !rows.has_only_inserts {
            self.count_delete(suid);
        }
        if chunk_of(rows.key_range.max) == 0 {
            return;
        }
        for number in classify_keys(rows, chunk_of).into_iter().filter(|number| *number > 0) {
            if !self.chunks.get(&suid).is_some_and(|chunks| chunks.buckets.contains_key(&number)) {
                let bucket = CHUNK_BUCKETS.start + self.chunk_buckets.cast_signed();
                self.chunk_buckets += 1;
                self.edit_chunks(suid).buckets.insert(number, bucket);
            }
        }
    }

    /// Ensures that the ids of rows from a partner cluster are not assigned again after a takeover.
    pub(crate) fn reserve_row_ids(&mut self, suid: Suid, rows: &MemChunk) {
        let last_plain_id = rows.keys.iter().filter(|id| chunk_of(**id) == 0).max();
        self.raise_next_row_id(suid, last_plain_id.map_or(FIRST_ROW_ID, |id| id + 1));
        if let last @ 1.. = chunk_of(rows.key_range.max) {
            let chunks = self.edit_chunks(suid);
            let received = classify_keys(rows, chunk_of);
            chunks.last_number = chunks.last_number.max(last);
            chunks.close_chunks(|number| received.contains(&number));
        }
    }

    /// Forgets the chunks that lie within `ids`, after this cluster has deleted that range from all series.
    pub(crate) fn forget_chunks(&mut self, suid: Suid, ids: TimeRange) {
        let is_deleted = |number: u32| ids.intersect(chunk_ids(number)) == chunk_ids(number);
        if self.chunks.contains_key(&suid) && is_deleted(chunk_of(ids.max)) {
            let chunks = self.edit_chunks(suid);
            chunks.buckets.retain(|number, _| !is_deleted(*number));
            chunks.close_chunks(is_deleted);
        }
    }

    pub(crate) fn bucket_map(&self, suid: Suid, duration_ticks: i64) -> BucketMap {
        match self.plain_bucket(suid) {
            Some(first) => BucketMap::Plain { first, chunks: self.chunks.get(&suid).cloned() },
            None => BucketMap::TimeSeries { duration_ticks },
        }
    }
}

/// Finds the buckets of a relation's rows.
pub(crate) enum BucketMap {
    TimeSeries {
        duration_ticks: i64,
    },
    /// `first` is the bucket of chunk 0.
    Plain {
        first: i32,
        chunks: Option<Arc<TableChunks>>,
    },
}

impl BucketMap {
    /// Returns the bucket of a key, and all keys of that bucket. A deleted chunk has none.
    pub(crate) fn find(&self, key: i64) -> Option<(i32, TimeRange)> {
        Some(match (self, chunk_of(key)) {
            (Self::TimeSeries { duration_ticks }, _) => {
                let bucket = bucket_of(key, *duration_ticks);
                (bucket, bucket_range(bucket, *duration_ticks))
            }
            (Self::Plain { first, .. }, 0) => (*first, chunk_ids(0)),
            (Self::Plain { chunks, .. }, number) => (*chunks.as_ref()?.buckets.get(&number)?, chunk_ids(number)),
        })
    }

    /// Returns all keys of the bucket that holds `key`, or once held it.
    pub(crate) fn find_keys(&self, key: i64) -> TimeRange {
        match self {
            Self::TimeSeries { duration_ticks } => bucket_range(bucket_of(key, *duration_ticks), *duration_ticks),
            Self::Plain { .. } => chunk_ids(chunk_of(key)),
        }
    }

    /// Returns the buckets in which some memtable batches have rows.
    pub(crate) fn list(&self, batches: &[Arc<MemChunk>]) -> BTreeMap<i32, TimeRange> {
        let find_first_key = |key: i64| self.find_keys(key).min;
        batches.iter().flat_map(|rows| classify_keys(rows, find_first_key)).filter_map(|key| self.find(key)).collect()
    }
}
