//! Answers queries about watchers, and proposes how much a round should take.

use arrow::array::RecordBatch;
use model::TimeRange;
use model::watch::{PollOptions, Round, SliceLimits, TableChange, WatchQuery, WatcherId, WatcherSummary, encode_items};

use super::change_set::{ChangedRange, RangeList, merge_ranges};
use crate::halt::Halt;
use crate::vnode::Vnode;
use crate::vnode::read::view::View;
use crate::vnode::series::Series;
use crate::vnode::series::source::read_tables;

/// A stream that leaves a change of stored rows unprocessed for this long has fallen behind.
const BEHIND_AFTER_MS: i64 = 5 * 60_000;

impl Vnode {
    /// Lists the watchers with their epochs.
    #[must_use]
    pub fn list_watchers(&self) -> Vec<(WatcherId, i64)> {
        self.inner.read().state.watchers.by_id.iter().map(|(id, watcher)| (id.clone(), watcher.epoch)).collect()
    }

    pub(crate) fn query_watchers(&self, query: &WatchQuery) -> Result<Vec<RecordBatch>, Halt> {
        Ok(match query {
            WatchQuery::List(source) => {
                let ids = self.list_watchers().into_iter().filter(|(id, _)| id.source == *source);
                encode_items(
                    &ids.filter_map(|(id, _)| self.summarize_watcher(&id, PollOptions::default())).collect::<Vec<_>>(),
                )
            }
            WatchQuery::Poll(id, options) => encode_items(self.summarize_watcher(id, *options).as_slice()),
            WatchQuery::Taken(id, round) => encode_items(&self.list_taken(id, *round)?),
            WatchQuery::Expired { watcher, last_expired, now_ms } => {
                encode_items(find_expired_changes(self, watcher, *last_expired, *now_ms).as_slice())
            }
        })
    }

    fn summarize_watcher(&self, id: &WatcherId, options: PollOptions) -> Option<WatcherSummary> {
        let inner = self.inner.read();
        let watcher = inner.state.watchers.by_id.get(id)?;
        let sets = [&watcher.pending, &*watcher.taken];
        let ranges = || sets.into_iter().flat_map(|set| set.ranges()).map(|(range, _)| range);
        let due_ms = |range: &ChangedRange| {
            let due = options.delay.map_or(i64::MIN, |delay| range.times.min.saturating_add(delay));
            range.changed_ms.max(self.options.precision.ticks_to_ms(due))
        };
        let mut summary = WatcherSummary {
            id: id.clone(),
            epoch: watcher.epoch,
            round: watcher.round,
            lease_end_ms: watcher.lease_end_ms,
            oldest: ranges().map(|range| range.times.min).min(),
            oldest_requested: ranges().filter(|range| range.is_requested).map(|range| range.times.min).min(),
            due_since_ms: ranges().map(due_ms).min(),
            slice: None,
            tables: inner.state.relation(id.source).len() as u64,
            failure: watcher.failure.clone(),
        };
        if let Some(limits) = options.slice {
            let changed = merge_ranges(&sets, limits.due);
            drop(inner);
            summary.slice = (!changed.is_empty()).then(|| choose_slice(&self.view(id.source), &changed, limits));
        }
        Some(summary)
    }

    fn list_taken(&self, id: &WatcherId, round: Round) -> Result<Vec<TableChange>, Halt> {
        let inner = self.inner.read();
        let taken = inner.state.watchers.taken(id, round).unwrap_or_default();
        let tables = inner.state.relation(id.source);
        drop(inner);
        let describe = |table: Option<&Series>, ranges: &RangeList| TableChange {
            name: table.map(|table| table.name.to_string()),
            tags: table.into_iter().flat_map(Series::visible_tags).cloned().collect(),
            ranges: ranges.0.iter().map(|range| range.times).collect(),
        };
        // A missing table is recorded as a former table, or belongs to the other half of a split.
        let current = taken.sorted_tables().into_iter().filter_map(|(sid, ranges)| Some((tables.get(sid)?, ranges)));
        let (sources, ranges): (Vec<_>, Vec<_>) = current.unzip();
        let current = read_tables(sources.into_iter())?;
        let all = current.iter().zip(ranges).chain(taken.former_tables.iter().map(|(table, ranges)| (table, ranges)));
        let shared = (!taken.shared.0.is_empty()).then(|| describe(None, &taken.shared));
        Ok(all.map(|(table, ranges)| describe(Some(table), ranges)).chain(shared).collect())
    }
}

/// Answers [`WatchQuery::Expired`].
fn find_expired_changes(vnode: &Vnode, id: &WatcherId, last_expired: i64, now_ms: i64) -> Option<TimeRange> {
    let inner = vnode.inner.read();
    let watcher = inner.state.watchers.by_id.get(id)?;
    let precision = vnode.options.precision;
    let find_expired = |range: &ChangedRange| {
        let waited_ms = now_ms.saturating_sub(range.changed_ms);
        // Only the range of a write has rows at its ends. Others, such as that of a DELETE, may have expired long
        // before the change, or have never had rows.
        let min = match range.times.min {
            min if range.version > 0 => min,
            i64::MIN => precision.ms_to_ticks(range.changed_ms),
            _ if waited_ms > BEHIND_AFTER_MS => last_expired.saturating_sub(precision.ms_to_ticks(waited_ms)),
            _ => return None,
        };
        Some(range.times.intersect(TimeRange { min, max: last_expired })).filter(|times| !times.is_empty())
    };
    let ranges = watcher.pending.ranges().chain(watcher.taken.ranges());
    ranges.filter_map(|(range, _)| find_expired(range)).reduce(TimeRange::hull)
}

/// Returns the largest slice at one end of the due times that is within the limits. It has at least one change.
fn choose_slice(view: &View, changed: &[(TimeRange, u64)], limits: SliceLimits) -> TimeRange {
    let all_tables = view.list.len().max(1) as f64;
    let fits = |slice: TimeRange| {
        let parts = changed.iter().filter(|(range, _)| range.overlaps(slice)).map(|(range, tables)| {
            let share = if limits.reads_all_tables { 1.0 } else { (*tables as f64 / all_tables).min(1.0) };
            estimate_rows(view, range.intersect(slice)) * share
        });
        parts.sum::<f64>() <= limits.rows as f64
    };
    if fits(limits.due) {
        return limits.due;
    }
    let oldest = changed[0].0.min;
    let newest = changed[changed.len() - 1].0.max;
    let (mut inside, mut outside) = if limits.is_newest_first { (newest, oldest) } else { (oldest, newest) };
    let cut = |at| {
        if limits.is_newest_first { TimeRange { min: at, ..limits.due } } else { TimeRange { max: at, ..limits.due } }
    };
    while inside.abs_diff(outside) > 1 {
        let middle = inside.midpoint(outside);
        if fits(cut(middle)) { inside = middle } else { outside = middle }
    }
    cut(inside)
}

/// Estimates the rows of all tables within `times`.
fn estimate_rows(view: &View, times: TimeRange) -> f64 {
    let length = |range: TimeRange| range.max.abs_diff(range.min) as f64 + 1.0;
    let chunks = view.chunks.iter().filter(|chunk| chunk.key_range.overlaps(times));
    let unflushed =
        chunks.map(|chunk| chunk.rows() as f64 * length(chunk.key_range.intersect(times)) / length(chunk.key_range));
    view.estimate_stored_rows(times) as f64 + unflushed.sum::<f64>()
}
