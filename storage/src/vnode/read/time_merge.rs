//! Merges blocks and memtable chunks by key across all series, in ascending or descending order. A block is read only
//! when the merge reaches its first key.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

use model::second_key::SecondKey;

use crate::halt::Halt;
use crate::vnode::read::merge::{BATCH_BYTES, MergeRest, MergedRows, RowVersion};
use crate::vnode::read::segment::Segment;

/// The typical memory of a [`LazySegment`], most of which is the header of its block.
const LAZY_SEGMENT_BYTES: usize = 2048;

/// A callback that reads the rows of one block or memtable chunk when the merge needs them. It returns `None` if no row
/// matches the scan.
pub(crate) type SegmentLoader = Box<dyn FnOnce() -> Result<Option<Arc<Segment>>, Halt> + Send>;

/// A block or memtable chunk that a time-ordered merge has not read yet, with the bounds that tell when it must be
/// read.
pub(crate) struct LazySegment {
    /// A lower bound for the timestamps of the unread rows, or an upper bound in a descending merge. The rows are
    /// loaded when the merge reaches it.
    pub(crate) key_bound: i64,
    /// The smallest series id of the unread rows. It breaks ties between blocks that start at the same timestamp, as
    /// those of many devices do, so that a query with a LIMIT need not load them all.
    pub(crate) first_sid: u32,
    /// The number of the run file or memtable chunk that the rows come from. Between equal row versions, the higher
    /// number counts as newer.
    pub(crate) source: usize,
    pub(crate) load: SegmentLoader,
}

/// The read position of the merge in one loaded segment.
struct Cursor {
    segment: Arc<Segment>,
    /// The rows in merge order. `None` if the segment has a single series, whose rows are already sorted by key.
    order: Option<Vec<u32>>,
    at: usize,
    source: usize,
}

impl Cursor {
    /// Returns the segment row that the cursor is at.
    fn row(&self, descending: bool) -> usize {
        match &self.order {
            Some(order) => order[self.at] as usize,
            None if descending => self.segment.rows() - 1 - self.at,
            None => self.at,
        }
    }
}

/// A second key, such that the next one in merge order is the greatest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum TieRank {
    Ascending(Reverse<SecondKey>),
    Descending(SecondKey),
}

/// Merges lazily loaded segments in the order of key, sid and second key.
pub(crate) struct TimeMerge {
    /// A stack of the blocks and memtable chunks that have not been read yet. The last element is needed first.
    unloaded: Vec<LazySegment>,
    cursors: Vec<Option<Cursor>>,
    free: Vec<usize>,
    /// A max-heap with the next row of each open cursor, as (timestamp rank, inverted series id, cursor index). Its top
    /// is the next row to output.
    heads: BinaryHeap<(i64, u32, usize)>,
    /// The cursors at the current timestamp of a table with a composite key, each with its former entry in `heads`.
    ties: BinaryHeap<(TieRank, (i64, u32, usize))>,
    descending: bool,
    /// The number of reads without a matching row after which the merge returns early, so that the scan can be
    /// cancelled. 0 means never.
    idle_max: usize,
    idle: usize,
    /// Whether batches end wherever [`TimeMerge::find_rest`] has an answer.
    is_stopping: bool,
}

/// Maps a key to its rank in the max-heap, so that the next key in merge order is the greatest.
fn rank(key: i64, descending: bool) -> i64 {
    if descending { key } else { !key }
}

impl TimeMerge {
    /// Creates a merge of `pieces` in ascending or descending key order.
    pub(crate) fn new(mut pieces: Vec<LazySegment>, descending: bool) -> Self {
        pieces.sort_by_key(|piece| (rank(piece.key_bound, descending), !piece.first_sid));
        let cursors = Vec::new();
        let free = Vec::new();
        let heads = BinaryHeap::new();
        Self {
            unloaded: pieces,
            cursors,
            free,
            heads,
            ties: BinaryHeap::new(),
            descending,
            idle_max: 0,
            idle: 0,
            is_stopping: false,
        }
    }

    /// Makes the merge pause after `idle_max` segments without matching rows, so that the scan can be cancelled.
    pub(crate) fn with_pause_after(self, idle_max: usize) -> Self {
        Self { idle_max, ..self }
    }

    /// Returns the next rows in time order, at most `rows` of them and about [`BATCH_BYTES`]. An empty result means the
    /// end, unless [`MergedRows::paused`] is set: the merge then only returned to allow cancellation, and must be
    /// called again.
    pub(crate) fn next(&mut self, rows: usize) -> Result<MergedRows, Halt> {
        let mut picks = MergedRows::default();
        let mut versions = Vec::new();
        while picks.has_capacity(rows, BATCH_BYTES) {
            if let Some((next, (key, sid, at))) = self.ties.pop() {
                self.take_row(at, &mut versions);
                while let Some(&(_, (.., other))) = self.ties.peek().filter(|tie| tie.0 == next) {
                    self.ties.pop();
                    self.take_row(other, &mut versions);
                }
                picks.push_row(&mut versions);
                versions.clear();
                self.collect_ties(key, sid);
                continue;
            }
            if self.is_stopping && picks.rows > 0 {
                break;
            }
            if !self.load_due()? {
                picks.paused = true;
                break;
            }
            let Some((key, sid, at)) = self.heads.pop() else { break };
            if self.cursors[at].as_ref().is_some_and(|cursor| cursor.segment.second_keys.is_present()) {
                self.heads.push((key, sid, at));
                self.collect_ties(key, sid);
                continue;
            }
            self.take_row(at, &mut versions);
            while let Some((other, series, next)) = self.heads.peek().copied() {
                if (other, series) != (key, sid) {
                    break;
                }
                self.heads.pop();
                self.take_row(next, &mut versions);
            }
            picks.push_row(&mut versions);
            versions.clear();
        }
        Ok(picks)
    }

    /// Tells where another merge can continue this one.
    pub(crate) fn find_rest(&mut self) -> MergeRest {
        self.is_stopping = true;
        let loaded = self.heads.peek().map(|(key, sid, _)| (*key, *sid));
        let unloaded = self.unloaded.last().map(|piece| (rank(piece.key_bound, self.descending), !piece.first_sid));
        match loaded.max(unloaded) {
            _ if !self.ties.is_empty() => MergeRest::Unknown,
            Some((key, sid)) => MergeRest::From(!sid, rank(key, self.descending)),
            None => MergeRest::Nothing,
        }
    }

    /// Estimates the memory that dropping the merge frees.
    pub(crate) fn working_bytes(&self) -> usize {
        let measure = |cursor: &Cursor| cursor.segment.own_bytes() + cursor.order.as_deref().map_or(0, size_of_val);
        self.cursors.iter().flatten().map(measure).sum::<usize>() + self.unloaded.len() * LAZY_SEGMENT_BYTES
    }

    /// Moves the cursors with this rank from `heads` to `ties`.
    fn collect_ties(&mut self, key: i64, sid: u32) {
        while let Some(head) = self.heads.peek().copied().filter(|head| (head.0, head.1) == (key, sid)) {
            self.heads.pop();
            let Some(cursor) = &self.cursors[head.2] else { continue };
            let second_key = cursor.segment.second_keys.get(cursor.row(self.descending)).into_owned();
            let rank =
                if self.descending { TieRank::Descending(second_key) } else { TieRank::Ascending(Reverse(second_key)) };
            self.ties.push((rank, head));
        }
    }

    /// Loads every block or memtable chunk that may hold the next output row. Returns false if it stopped early because
    /// `idle_max` of them had no matching rows. The caller must then return, so that the scan can be cancelled, and
    /// call this again later.
    fn load_due(&mut self) -> Result<bool, Halt> {
        while let Some(piece) = self.unloaded.last() {
            let due = rank(piece.key_bound, self.descending);
            if self.heads.peek().is_some_and(|(key, sid, _)| (*key, *sid) > (due, !piece.first_sid)) {
                return Ok(true);
            }
            let Some(piece) = self.unloaded.pop() else { return Ok(true) };
            let Some(segment) = (piece.load)()? else {
                self.idle += 1;
                if self.idle == self.idle_max {
                    self.idle = 0;
                    return Ok(false);
                }
                continue;
            };
            let single = segment.sids.first() == segment.sids.last();
            let order = (!single).then(|| {
                let mut order: Vec<u32> = (0..segment.rows() as u32).collect();
                if self.descending && segment.second_keys.is_present() {
                    order.reverse();
                }
                let place = |row: u32| (segment.keys[row as usize], segment.sids[row as usize]);
                order.sort_by_key(|row| (!rank(place(*row).0, self.descending), place(*row).1));
                order
            });
            let at = self.free.pop().unwrap_or_else(|| {
                self.cursors.push(None);
                self.cursors.len() - 1
            });
            self.cursors[at] = Some(Cursor { segment, order, at: 0, source: piece.source });
            self.push(at);
        }
        Ok(true)
    }

    fn push(&mut self, at: usize) {
        let Some(cursor) = &self.cursors[at] else { return };
        if cursor.at == cursor.segment.rows() {
            self.cursors[at] = None;
            self.free.push(at);
            return;
        }
        let (sid, key) = cursor.segment.row_key(cursor.row(self.descending));
        // For equal keys, the lower sid comes first in both directions.
        self.heads.push((rank(key, self.descending), !sid, at));
    }

    /// Collects all versions of the current row of cursor `at`.
    fn take_row(&mut self, at: usize, versions: &mut Vec<RowVersion>) {
        let descending = self.descending;
        let Some(cursor) = &mut self.cursors[at] else { return };
        let first = cursor.row(descending);
        while cursor.at < cursor.segment.rows() {
            let row = cursor.row(descending);
            if !cursor.segment.is_same_row(first, row) {
                break;
            }
            versions.push(RowVersion { segment: Arc::clone(&cursor.segment), row, source: cursor.source, slot: at });
            cursor.at += 1;
        }
        self.push(at);
    }
}

#[cfg(test)]
mod tests {
    use model::TimeRange;

    use super::*;
    use crate::vnode::read::segment::{ScanSpec, SeriesFilter};
    use crate::vnode::write::memtable::MemChunk;

    #[test]
    fn series_with_equal_times_are_loaded_as_they_are_needed() {
        for (descending, due) in [(false, 10), (true, 20)] {
            let piece = |sid| {
                let chunk = Arc::new(MemChunk::with_versions(vec![sid; 2], vec![10, 20], vec![1; 2], Vec::new()));
                let spec = ScanSpec {
                    columns: Vec::new(),
                    series: SeriesFilter::All,
                    range: TimeRange::ALL,
                    tombstones: Vec::new(),
                };
                let load = Box::new(move || Ok(Segment::from_chunk(&chunk, &spec)?.map(Arc::new)));
                LazySegment { key_bound: due, first_sid: sid, source: 0, load }
            };
            let mut merge = TimeMerge::new((1..=100).map(piece).collect(), descending);
            assert_eq!(merge.next(3).expect("rows").sids(), [1, 2, 3]);
            assert_eq!(merge.unloaded.len(), 97);
            assert_eq!(merge.next(1000).expect("rows").sids(), (4..=100).chain(1..=100).collect::<Vec<_>>());
        }
    }
}
