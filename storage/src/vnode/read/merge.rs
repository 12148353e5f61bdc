//! Merges sorted sources of rows. For each cell, the newest version wins.
//!
//! A [`Source`] yields [`Segment`]s in ascending order of (sid, key). [`SeriesMerge`] keeps that order, while the
//! `time_merge` module orders by key across all series. Both return [`MergedRows`], which refer to rows of the segments
//! without copying them.

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

use arrow::buffer::BooleanBuffer;
use model::second_key::SecondKey;

use crate::halt::Halt;
use crate::vnode::read::layers::VersionGaps;
use crate::vnode::read::segment::Segment;

/// The approximate size of a batch in bytes. A batch of wide rows has fewer rows, but at least one.
pub(crate) const BATCH_BYTES: usize = 1 << 20;
/// If an output batch starts with at least this many consecutive rows from one input, the merge returns it at once,
/// because these rows need no copying.
const SLICE_ROWS_MIN: usize = 1024;
/// The number of reads without a matching row after which a merge returns early, so that the caller gets a chance to
/// cancel the scan.
const EMPTY_READS_MAX: usize = if cfg!(test) { 3 } else { 16 };

/// A sorted input of a merge. It yields segments in ascending order of (sid, key).
pub(crate) trait Source: Send {
    /// Returns a lower bound for the (sid, key) of the next segment's first row, or `None` at the end. This does no
    /// I/O.
    fn bound(&self) -> Option<(u32, i64)>;

    /// Reads the next batch of sorted rows. `None` only means that the data examined had no matching rows: the source
    /// is exhausted when [`Source::bound`] returns `None`.
    fn next(&mut self) -> Result<Option<Arc<Segment>>, Halt>;

    /// Returns false if the rows of a block that overlaps nothing may get other keys within its range.
    fn has_true_keys(&self) -> bool {
        true
    }

    /// Estimates the memory of what it has not yielded yet.
    fn working_bytes(&self) -> usize {
        0
    }
}

/// The rows that a merge has not returned yet.
pub(crate) enum MergeRest {
    /// The rows from this sid and key on, in the order of the merge.
    From(u32, i64),
    Nothing,
    /// No sid and key separate them from the returned rows. The next batch ends as soon as some do.
    Unknown,
}

/// A merge input that yields one batch of rows that is already in memory, and then ends.
pub(crate) struct SingleSegment(pub(crate) Option<Arc<Segment>>);

impl Source for SingleSegment {
    fn bound(&self) -> Option<(u32, i64)> {
        self.0.as_ref().map(|segment| segment.row_key(0))
    }

    fn next(&mut self) -> Result<Option<Arc<Segment>>, Halt> {
        Ok(self.0.take())
    }

    fn working_bytes(&self) -> usize {
        self.0.as_deref().map_or(0, Segment::own_bytes)
    }
}

/// A merge input that cannot be read.
pub(crate) struct FailingSource(pub(crate) Halt);

impl Source for FailingSource {
    fn bound(&self) -> Option<(u32, i64)> {
        Some((0, i64::MIN))
    }

    fn next(&mut self) -> Result<Option<Arc<Segment>>, Halt> {
        Err(self.0.clone())
    }
}

/// The output of a merge: an ordered list of rows, given as references into segments.
#[derive(Default)]
pub(crate) struct MergedRows {
    pub(crate) segments: Vec<Arc<Segment>>,
    pub(crate) items: Vec<Item>,
    /// The versions that make up the [`Item::Merged`] rows, as (index into `segments`, row in that segment). The
    /// versions of one row are adjacent, newest first.
    pub(crate) merged: Vec<(u32, u32)>,
    pub(crate) rows: usize,
    /// The approximate size of the rows' cells in bytes.
    pub(crate) bytes: usize,
    /// Whether the merge returned early after many reads without a match, to let the caller cancel the scan. If so, an
    /// empty result is not the end, and the caller should ask again.
    pub(crate) paused: bool,
    /// For each input cursor of the merge, the memory address of the segment that it supplied last, and that segment's
    /// index in `segments`. This avoids adding a segment twice.
    slots: Vec<(usize, u32)>,
    /// The cached location of each output row, as (index into `segments`, array index). It is used only if the inputs
    /// have no unwritten cells. All values of a row then come from the same location.
    pub(super) complete_cells: OnceCell<Vec<(usize, usize)>>,
}

/// An entry of [`MergedRows`], which stands for one or more rows.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Item {
    /// Consecutive rows of a segment.
    Span {
        /// The index in [`MergedRows::segments`] of the input batch that holds the rows.
        segment: u32,
        /// The first row of the span.
        start: u32,
        /// The number of rows.
        len: u32,
    },
    /// One row merged from several versions. Each cell comes from the newest version in which it is not absent.
    Merged {
        /// The index of the row's first version in [`MergedRows::merged`].
        start: u32,
        /// The number of row versions that are combined into this row.
        len: u32,
    },
}

impl MergedRows {
    /// Returns the index of `segment` in `self.segments`, adding it if necessary. `slot` is the number of the merge
    /// cursor that is reading it.
    fn segment_index(&mut self, slot: usize, segment: &Arc<Segment>) -> u32 {
        let address = Arc::as_ptr(segment) as usize;
        if slot >= self.slots.len() {
            self.slots.resize(slot + 1, (0, 0));
        }
        let (known, number) = &mut self.slots[slot];
        if *known != address {
            // The batch keeps its segments alive, so an address cannot be reused by another segment.
            (*known, *number) = (address, self.segments.len() as u32);
            self.segments.push(Arc::clone(segment));
        }
        *number
    }

    fn push_span(&mut self, slot: usize, segment: &Arc<Segment>, start: usize, len: usize) {
        let number = self.segment_index(slot, segment);
        self.rows += len;
        self.bytes += len * segment.width;
        let start = start as u32;
        let len = len as u32;
        if let Some(Item::Span { segment, start: from, len: before }) = self.items.last_mut()
            && *segment == number
            && *from + *before == start
        {
            *before += len;
            return;
        }
        self.items.push(Item::Span { segment: number, start, len });
    }

    /// Returns whether another row fits within the limits of `rows` rows and about `bytes` bytes.
    pub(crate) fn has_capacity(&self, rows: usize, bytes: usize) -> bool {
        self.rows < rows && self.bytes < bytes
    }

    /// Removes the rows that are not set in `mask`.
    pub(crate) fn retain(&mut self, mask: &BooleanBuffer) {
        let mut at = 0;
        let mut items = Vec::with_capacity(self.items.len());
        for item in &self.items {
            match *item {
                Item::Span { segment, start, len } => {
                    let kept = mask.slice(at, len as usize);
                    let part = |(low, high): (usize, usize)| Item::Span {
                        segment,
                        start: start + low as u32,
                        len: (high - low) as u32,
                    };
                    items.extend(kept.set_slices().map(part));
                    at += len as usize;
                }
                Item::Merged { .. } => {
                    items.extend(mask.value(at).then_some(*item));
                    at += 1;
                }
            }
        }
        self.items = items;
        self.complete_cells.take();
        self.rows = mask.count_set_bits();
    }

    /// Appends one output row that combines `versions`, the stored versions of a single row. The newest written value
    /// of each column wins.
    pub(crate) fn push_row(&mut self, versions: &mut [RowVersion]) {
        versions.sort_unstable_by_key(|version| Reverse(version.sort_key()));
        let Some(newest) = versions.first() else { return };
        if versions.len() == 1 || newest.segment.complete {
            self.push_span(newest.slot, &newest.segment, newest.row, 1);
            return;
        }
        let start = self.merged.len() as u32;
        for version in versions.iter() {
            let number = self.segment_index(version.slot, &version.segment);
            self.merged.push((number, version.row as u32));
        }
        self.rows += 1;
        self.bytes += newest.segment.width;
        self.items.push(Item::Merged { start, len: versions.len() as u32 });
    }
}

/// One version of a row.
pub(crate) struct RowVersion {
    pub(crate) segment: Arc<Segment>,
    pub(crate) row: usize,
    /// The index of the merge input that this row came from. Between equal version numbers, the higher index counts as
    /// newer.
    pub(crate) source: usize,
    /// The number of the merge cursor that read this row. [`MergedRows`] uses it to recognise a segment that it already
    /// holds.
    pub(crate) slot: usize,
}

impl RowVersion {
    /// Returns a key that sorts the versions of a row from oldest to newest.
    pub(super) fn sort_key(&self) -> (u64, usize, usize) {
        (self.segment.versions.get(self.row), self.source, self.row)
    }
}

/// The read position of a merge in one source.
struct Cursor {
    source: Box<dyn Source>,
    /// The batch of rows being read, or `None` if the next one is not loaded yet. Loading waits until the merge may
    /// need its first row, so that few batches are in memory at a time.
    segment: Option<Arc<Segment>>,
    row: usize,
}

/// Merges sources in ascending order of (sid, key).
pub(crate) struct SeriesMerge {
    cursors: Vec<Cursor>,
    /// A min-heap of the (series id, key) of each input's next row, with the input's index. If that row is not loaded
    /// yet, a lower bound stands in for it.
    heads: BinaryHeap<Reverse<((u32, i64), usize)>>,
    /// The inputs that are at the current timestamp of a table with a composite key, by their second keys. They are not
    /// in `heads` meanwhile.
    ties: BinaryHeap<Reverse<(SecondKey, usize)>>,
    /// The number of reads that returned no rows although their input had more data. When it reaches
    /// [`EMPTY_READS_MAX`], the merge resets it and returns early, so that the scan can be cancelled.
    idle: usize,
    /// The size in bytes at which [`SeriesMerge::next`] ends a batch.
    bytes_max: usize,
    /// Tells which versions of a row must stay separate in the output. With `None`, all versions are combined.
    gaps: Option<VersionGaps>,
    /// The sid and key of the last row that was taken.
    last_place: Option<(u32, i64)>,
    /// Whether that row may be in the middle of a block without [true keys](Source::has_true_keys).
    is_inside_block: bool,
    /// Whether batches end wherever [`SeriesMerge::find_rest`] may have an answer.
    is_stopping: bool,
}

impl SeriesMerge {
    /// Creates a merge of `sources`, which must be ordered from oldest to newest.
    pub(crate) fn new(sources: Vec<Box<dyn Source>>) -> Self {
        let mut merge = Self {
            cursors: Vec::with_capacity(sources.len()),
            heads: BinaryHeap::new(),
            ties: BinaryHeap::new(),
            idle: 0,
            bytes_max: BATCH_BYTES,
            gaps: None,
            last_place: None,
            is_inside_block: false,
            is_stopping: false,
        };
        for (at, source) in sources.into_iter().enumerate() {
            merge.heads.extend(source.bound().map(|bound| Reverse((bound, at))));
            merge.cursors.push(Cursor { source, segment: None, row: 0 });
        }
        merge
    }

    /// Sets the approximate batch size in bytes, which defaults to [`BATCH_BYTES`].
    pub(crate) fn with_batch_bytes(self, bytes_max: usize) -> Self {
        Self { bytes_max: bytes_max.max(1), ..self }
    }

    /// Makes the merge output two versions of a row separately if `gaps` says that a version stored elsewhere may lie
    /// between them. All versions of a row go into the same batch, which may therefore exceed its row limit.
    pub(crate) fn with_layers(self, gaps: VersionGaps) -> Self {
        Self { gaps: Some(gaps), ..self }
    }

    /// Returns the next merged rows, at most `rows` of them. An empty result means the end, unless
    /// [`MergedRows::paused`] is set: the merge then only returned to allow cancellation, and must be called again.
    pub(crate) fn next(&mut self, rows: usize) -> Result<MergedRows, Halt> {
        let mut picks = MergedRows::default();
        let mut versions = Vec::new();
        while picks.has_capacity(rows, self.bytes_max) {
            if self.idle >= EMPTY_READS_MAX {
                self.idle = 0;
                picks.paused = true;
                break;
            }

            if !self.ties.is_empty() {
                self.take_tied_rows(rows - picks.rows, &mut versions, &mut picks)?;
                continue;
            }

            if self.is_stopping && picks.rows > 0 && !self.is_inside_block {
                break;
            }

            // The head of an input that is not loaded is only a lower bound, so load it and look again.
            let Some(Reverse((place, at))) = self.heads.peek().copied() else { break };
            if self.cursors[at].segment.is_none() {
                self.load_until(place)?;
                continue;
            }

            // If the smallest row has other versions, they are merged. Otherwise its input supplies rows up to the next
            // input's first row.
            self.heads.pop();
            self.load_until(place)?;
            let next = self.heads.peek().map(|Reverse((place, _))| *place);
            if next == Some(place) || self.has_next_version(at) {
                if self.cursors[at].segment.as_ref().is_some_and(|segment| segment.second_keys.is_present()) {
                    self.heads.push(Reverse((place, at)));
                    self.collect_ties(place)?;
                } else {
                    self.take_row(place, at, &mut versions)?;
                    self.push_versions(&mut versions, &mut picks);
                }
            } else {
                // To stop, take only the other rows with the timestamp of a composite key.
                let is_finishing_key = self.is_stopping && self.last_place == Some(place);
                let next = if is_finishing_key { Some((place.0, place.1.saturating_add(1))) } else { next };
                self.take_span(
                    at,
                    next.map(|next| move |segment: &Segment, row| segment.row_key(row) < next),
                    rows - picks.rows,
                    &mut picks,
                );
                // A single long span can be returned as a slice, without copying.
                if picks.items.len() == 1 && picks.rows >= SLICE_ROWS_MIN {
                    break;
                }
            }
        }
        Ok(picks)
    }

    /// Tells where another merge can continue this one.
    pub(crate) fn find_rest(&mut self) -> MergeRest {
        self.is_stopping = true;
        match self.heads.peek() {
            _ if self.is_inside_block || !self.ties.is_empty() => MergeRest::Unknown,
            Some(Reverse((place, _))) if Some(*place) <= self.last_place => MergeRest::Unknown,
            Some(Reverse(((sid, key), _))) => MergeRest::From(*sid, *key),
            None => MergeRest::Nothing,
        }
    }

    /// Estimates the memory that dropping the merge frees.
    pub(crate) fn working_bytes(&self) -> usize {
        let measure =
            |cursor: &Cursor| cursor.source.working_bytes() + cursor.segment.as_deref().map_or(0, Segment::own_bytes);
        self.cursors.iter().map(measure).sum()
    }

    /// Moves the versions of one row to the output.
    fn push_versions(&self, versions: &mut Vec<RowVersion>, picks: &mut MergedRows) {
        match &self.gaps {
            Some(gaps) => picks.push_layers(versions, gaps),
            None => picks.push_row(versions),
        }
        versions.clear();
    }

    /// Moves every input whose next row is at `place` from `heads` to `ties`.
    fn collect_ties(&mut self, place: (u32, i64)) -> Result<(), Halt> {
        loop {
            self.load_until(place)?;
            let Some(Reverse((_, at))) = self.heads.peek().copied().filter(|head| head.0.0 == place) else {
                return Ok(());
            };
            self.heads.pop();
            let (segment, row) = self.current_row(at);
            self.ties.push(Reverse((segment.second_keys.get(row).into_owned(), at)));
        }
    }

    /// Appends the row with the smallest second key in `ties`, or up to `rows` rows if they need no merging.
    fn take_tied_rows(
        &mut self,
        rows: usize,
        versions: &mut Vec<RowVersion>,
        picks: &mut MergedRows,
    ) -> Result<(), Halt> {
        let Some(Reverse((least, at))) = self.ties.pop() else { return Ok(()) };
        let (segment, row) = self.current_row(at);
        let place = segment.row_key(row);
        let next = self.ties.peek().map(|Reverse((key, _))| key.clone());
        if next.as_ref() == Some(&least) || self.has_next_version(at) {
            self.take_versions(at, versions);
            while let Some(other) = self.ties.peek().filter(|tie| tie.0.0 == least).map(|tie| tie.0.1) {
                self.ties.pop();
                self.take_versions(other, versions);
            }
            self.push_versions(versions, picks);
        } else {
            let is_before = |segment: &Segment, row| {
                segment.row_key(row) == place
                    && next.as_ref().is_none_or(|next| segment.second_keys.get(row) < next.borrowed())
            };
            self.take_span(at, Some(is_before), rows, picks);
        }
        self.collect_ties(place)
    }

    /// Collects the versions that one cursor has of its current row.
    fn take_versions(&mut self, at: usize, versions: &mut Vec<RowVersion>) {
        let (segment, first) = self.current_row(at);
        let end = (first + 1..segment.rows()).find(|row| !segment.is_same_row(first, *row)).unwrap_or(segment.rows());
        versions.extend((first..end).map(|row| RowVersion {
            segment: Arc::clone(&segment),
            row,
            source: at,
            slot: at,
        }));
        self.advance(at, end);
    }

    /// Loads the next batch of rows from each input that may have a row at or before `place`, a (series id, key) pair.
    fn load_until(&mut self, place: (u32, i64)) -> Result<(), Halt> {
        while let Some(Reverse((bound, at))) = self.heads.peek().copied() {
            if bound > place || self.cursors[at].segment.is_some() {
                break;
            }
            self.heads.pop();
            let cursor = &mut self.cursors[at];
            match cursor.source.next()? {
                Some(segment) => {
                    self.heads.push(Reverse((segment.row_key(0), at)));
                    cursor.segment = Some(segment);
                    cursor.row = 0;
                }
                None => {
                    if let Some(bound) = cursor.source.bound() {
                        self.heads.push(Reverse((bound, at)));
                        self.idle += 1;
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns the current segment and row of a cursor.
    fn current_row(&self, at: usize) -> (Arc<Segment>, usize) {
        let cursor = &self.cursors[at];
        let segment = cursor.segment.as_ref().expect("a cursor that supplies rows has a segment");
        (Arc::clone(segment), cursor.row)
    }

    /// Returns whether a cursor's current row has the same sid and key as its next row.
    fn has_next_version(&self, at: usize) -> bool {
        let cursor = &self.cursors[at];
        let repeats = cursor.segment.as_ref().map_or(&[][..], |segment| &segment.repeats);
        !repeats.is_empty() && repeats.binary_search(&(cursor.row as u32)).is_ok()
    }

    /// Collects all versions of the row at `place`, from cursor `at` and from any other cursor that is at the same row.
    fn take_row(&mut self, place: (u32, i64), at: usize, versions: &mut Vec<RowVersion>) -> Result<(), Halt> {
        let mut at = at;
        loop {
            self.take_versions(at, versions);
            self.load_until(place)?;
            match self.heads.peek() {
                Some(Reverse((other, next))) if *other == place => at = *next,
                _ => return Ok(()),
            }
            self.heads.pop();
        }
    }

    /// Appends to `picks` up to `rows` consecutive rows of input number `at` that need no merging. `is_before` tells
    /// whether a row precedes those of all other inputs, if there are any.
    fn take_span(
        &mut self,
        at: usize,
        is_before: Option<impl Fn(&Segment, usize) -> bool>,
        rows: usize,
        picks: &mut MergedRows,
    ) {
        let (segment, start) = self.current_row(at);
        let rows = rows.min((self.bytes_max - picks.bytes).div_ceil(segment.width.max(1)));
        let repeat = segment.repeats.partition_point(|row| (*row as usize) < start);
        let stop = segment.repeats.get(repeat).map_or(segment.rows(), |row| *row as usize);
        let stop = stop.min(start + rows).max(start + 1);
        let end = is_before.map_or(stop, |is_before| gallop(start + 1, stop, |row| is_before(&segment, row)));
        picks.push_span(at, &segment, start, end - start);
        self.advance(at, end);
        self.is_inside_block = end == stop && end < segment.rows() && !self.cursors[at].source.has_true_keys();
    }

    /// Moves input `at` to `row` of its current batch, and puts the input back on the merge heap. A batch with no rows
    /// left is released. The heap entry is then a lower bound for the first row of the next batch.
    fn advance(&mut self, at: usize, row: usize) {
        let cursor = &mut self.cursors[at];
        cursor.row = row;
        self.last_place = cursor.segment.as_ref().map(|segment| segment.row_key(row - 1));
        self.is_inside_block = false;
        let place = match &cursor.segment {
            Some(segment) if row < segment.rows() => Some(segment.row_key(row)),
            _ => {
                cursor.segment = None;
                cursor.source.bound()
            }
        };
        self.heads.extend(place.map(|place| Reverse((place, at))));
    }
}

/// Returns the first index in `low..high` for which `before` is false. The search is fastest if that is near `low`.
fn gallop(low: usize, high: usize, before: impl Fn(usize) -> bool) -> usize {
    let mut low = low;
    let mut step = 1;
    let mut end = high;
    while low < high {
        let probe = (low + step - 1).min(high - 1);
        if before(probe) {
            low = probe + 1;
            step *= 2;
        } else {
            end = probe;
            break;
        }
    }
    while low < end {
        let middle = low + (end - low) / 2;
        if before(middle) { low = middle + 1 } else { end = middle }
    }
    low
}
