//! Indexes the runs of one relation by time, so that a query finds the runs of its time range by binary search.

use std::ops::Range;
use std::sync::Arc;

use model::{Suid, TimeRange};

use crate::halt::Halt;
use crate::vnode::read::segment::SeriesFilter;
use crate::vnode::runs::run::Run;

/// A group of run files whose time ranges overlap each other but no other run, so that it can be read independently. It
/// spans at most one time bucket, and holds all flushed versions of its rows.
pub(crate) struct TimeSlice {
    pub(crate) keys: TimeRange,
    /// The number of rows that these run files store for the indexed relation, including overwritten and deleted ones.
    pub(crate) rows: u64,
    runs: Range<usize>,
}

impl TimeSlice {
    /// Estimates the number of rows in `range`, assuming that rows are spread evenly over the keys.
    pub(crate) fn estimate_rows(&self, range: TimeRange) -> u64 {
        let length = |range: TimeRange| range.max as f64 - range.min as f64 + 1.0;
        let common = self.keys.intersect(range);
        if common.is_empty() { 0 } else { (self.rows as f64 * (length(common) / length(self.keys))) as u64 }
    }
}

/// An immutable index that finds the run files of one relation by time range. Scans share it until a flush or
/// compaction changes the set of runs.
pub(crate) struct RunIndex {
    pub(in crate::vnode) runs: Vec<Arc<Run>>,
    slices: Vec<TimeSlice>,
    /// The size of the relation on disk in bytes.
    pub(crate) bytes: u64,
    /// A time range that covers all cold runs.
    pub(crate) cold_keys: TimeRange,
}

impl RunIndex {
    /// Indexes those of `runs` that hold rows of relation `suid`. Runs that overlap in time are ordered by their newest
    /// row version, and on a tie keep their order in `runs`.
    pub(crate) fn new<'a>(suid: Suid, runs: impl Iterator<Item = &'a Arc<Run>>) -> Self {
        let mut runs: Vec<(usize, &Arc<Run>)> = runs.filter(|run| run.has_relation(suid)).enumerate().collect();
        runs.sort_by_key(|(_, run)| run.header.key_range.min);
        let mut slices = Vec::<TimeSlice>::new();
        let mut bytes = 0;
        for (at, (_, run)) in runs.iter().enumerate() {
            let keys = run.header.key_range;
            let (rows, run_bytes) = run.relation_size(suid).unwrap_or_default();
            bytes += run_bytes;
            match slices.last_mut().filter(|slice| slice.keys.overlaps(keys)) {
                Some(slice) => {
                    slice.keys = slice.keys.hull(keys);
                    slice.rows += rows;
                    slice.runs.end += 1;
                }
                None => slices.push(TimeSlice { keys, rows, runs: at..at + 1 }),
            }
        }
        for slice in &slices {
            runs[slice.runs.clone()].sort_by_key(|(age, run)| (run.header.version_max, *age));
        }
        let cold = runs.iter().filter(|(_, run)| run.cold().is_some()).map(|(_, run)| run.header.key_range);
        let cold_keys = cold.reduce(TimeRange::hull).unwrap_or(TimeRange::NONE);
        Self { runs: runs.into_iter().map(|(_, run)| Arc::clone(run)).collect(), slices, bytes, cold_keys }
    }

    /// Iterates over all indexed run files in time order. Runs that overlap in time are ordered by their newest row
    /// version.
    pub(crate) fn iter(&self) -> std::slice::Iter<'_, Arc<Run>> {
        self.runs.iter()
    }

    /// Returns a smaller index without the groups of run files that lie outside the time `range`, or `None` if there is
    /// nothing to remove.
    pub(crate) fn restrict_to(&self, suid: Suid, range: TimeRange) -> Option<Self> {
        let slices = self.slices(range);
        (slices.len() < self.slices.len()).then(|| Self::new(suid, slices.iter().flat_map(|slice| self.runs_of(slice))))
    }

    /// Returns a smaller index with the slices that pass `keep`, or `None` if all do.
    pub(crate) fn filter_slices(&self, suid: Suid, keep: impl Fn(&TimeSlice) -> bool) -> Option<Self> {
        let is_smaller = !self.slices.iter().all(&keep);
        is_smaller.then(|| {
            Self::new(suid, self.slices.iter().filter(|slice| keep(slice)).flat_map(|slice| self.runs_of(slice)))
        })
    }

    /// Returns the slices that overlap `range`, in ascending order.
    pub(crate) fn slices(&self, range: TimeRange) -> &[TimeSlice] {
        let slices = &self.slices[self.slices.partition_point(|slice| slice.keys.max < range.min)..];
        &slices[..slices.partition_point(|slice| slice.keys.overlaps(range))]
    }

    /// Returns the runs of a slice, oldest version first.
    pub(crate) fn runs_of(&self, slice: &TimeSlice) -> &[Arc<Run>] {
        &self.runs[slice.runs.clone()]
    }

    /// Returns whether any run of a slice may have rows of `series`.
    pub(crate) fn may_have_series(&self, slice: &TimeSlice, series: &SeriesFilter) -> Result<bool, Halt> {
        for run in self.runs_of(slice) {
            if run.may_have_series(series)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
