//! Chooses the runs to compact next. The work of each choice is in proportion to what it gains.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use model::{Suid, TimeRange};

use crate::vnode::keys::{bucket_range, is_plain_bucket};
use crate::vnode::runs::policy::{self, RunSize};
use crate::vnode::runs::run::Run;
use crate::vnode::{Inner, VnodeOptions};

/// The maximum number of tombstones that a relation keeps in memory. Beyond that, the runs that they apply to are
/// compacted.
const TOMBSTONES_MAX: usize = if cfg!(test) { 16 } else { 16_384 };

/// The rounds without a bulk update after which the updates of a bucket are merged. They outlast the delay of the flush
/// that follows such an update, so that a backfill is merged once, and as a whole.
const UPDATE_QUIET_ROUNDS: u64 = 15;

/// The runs of one bucket that were chosen for a compaction.
pub(super) struct CompactionChoice {
    pub(super) bucket: i32,
    pub(super) range: Range<usize>,
    pub(super) tier: u8,
    /// Whether this is the final compaction of a bucket that receives no more rows. It uses the strongest compression.
    pub(super) is_final: bool,
}

fn list_sizes(runs: &[Arc<Run>]) -> Vec<RunSize> {
    let size = |run: &Arc<Run>| RunSize { tier: run.header.level, bytes: run.bytes(), is_final: run.header.is_final };
    runs.iter().map(size).collect()
}

fn count_rows(runs: &[Arc<Run>]) -> u64 {
    runs.iter().map(|run| run.header.rows).sum()
}

/// Estimates how many rows of plain tables are updates of older runs. Rows are numbered in the order of their inserts,
/// so the new rows of a run are those above all earlier numbers.
fn estimate_updates(runs: &[Arc<Run>]) -> u64 {
    let count_above = |range: TimeRange, older: TimeRange| {
        u64::try_from(range.max.saturating_sub(older.max.max(range.min.saturating_sub(1)))).unwrap_or(0)
    };
    let mut older = BTreeMap::new();
    let mut updates = 0;
    for (suid, bounds) in runs.iter().flat_map(|run| &run.header.bounds) {
        let (numbers, ids) = older.entry(*suid).or_insert((TimeRange::NONE, TimeRange::NONE));
        // The numbers repeat in a very large table without devices, whose ids are consecutive.
        let inserts = count_above(bounds.numbers, *numbers).max(count_above(bounds.ids, *ids));
        updates += bounds.rows.saturating_sub(inserts);
        (*numbers, *ids) = (numbers.hull(bounds.numbers), ids.hull(bounds.ids));
    }
    updates
}

impl Inner {
    /// Chooses the next compaction that reads at most `bytes_max`. In order of priority: a run with many deleted rows,
    /// a bucket with many runs, one with many updates, a run that keeps many tombstones in memory, and a cold bucket.
    pub(super) fn pick_due(&self, options: &VnodeOptions, bytes_max: u64) -> Option<CompactionChoice> {
        self.pick_by_deleted_rows(bytes_max)
            .or_else(|| self.pick_by_tier(options, bytes_max))
            .or_else(|| self.pick_by_updates(bytes_max))
            .or_else(|| self.pick_by_tombstones(bytes_max))
            .or_else(|| self.pick_cold_bucket(options, bytes_max))
    }

    /// Chooses a run of which about a quarter is deleted. Rewriting it then writes at most three times the bytes that
    /// it frees.
    pub(super) fn pick_by_deleted_rows(&self, bytes_max: u64) -> Option<CompactionChoice> {
        self.pick_single_run(bytes_max, |run| self.is_worth_rewriting(run))
    }

    /// Chooses a bucket of plain tables in which a quarter of the rows were updated. Scans must merge their blocks, and
    /// cannot use their statistics.
    fn pick_by_updates(&self, bytes_max: u64) -> Option<CompactionChoice> {
        let mut unmerged = self.runs.iter().filter(|(_, runs)| runs.len() > 1);
        unmerged.find_map(|(bucket, runs)| {
            let quiet = self.rounds.saturating_sub(self.updated.get(bucket).copied().unwrap_or(0));
            // In a pair, a merge keeps the versions above the horizon apart.
            let is_due = quiet >= UPDATE_QUIET_ROUNDS
                && estimate_updates(runs) * 5 >= count_rows(runs)
                && runs.iter().all(|run| run.header.version_max <= self.durable_horizon);
            let choice = is_due.then(|| self.pick_whole_bucket(*bucket, bytes_max))??;
            Some(CompactionChoice { is_final: runs[0].header.is_final, ..choice })
        })
    }

    /// Chooses a run to rewrite in order to free the memory of tombstones.
    fn pick_by_tombstones(&self, bytes_max: u64) -> Option<CompactionChoice> {
        self.state.tombstones.iter().find(|(_, tombstones)| tombstones.count_resident() > TOMBSTONES_MAX)?;
        self.pick_single_run(bytes_max, |run| self.retains_many_tombstones(run))
    }

    /// Chooses the run that needs the least disk space among those that are due, which frees space for the others.
    fn pick_single_run(&self, bytes_max: u64, is_due: impl Fn(&Run) -> bool) -> Option<CompactionChoice> {
        let runs = self.runs.values().flat_map(|runs| runs.iter().enumerate());
        let is_free = |run: &Run| !self.reservations.is_reserved(run) && !self.reservations.is_claimed(run);
        let due = runs.filter(|(_, run)| is_free(run) && is_due(run));
        let (at, run) = due.min_by_key(|(_, run)| self.live_bytes(run))?;
        let choice = CompactionChoice {
            bucket: run.bucket,
            range: at..at + 1,
            tier: run.header.level,
            is_final: run.header.is_final,
        };
        (self.count_input_bytes(&choice) <= bytes_max).then_some(choice)
    }

    /// Chooses adjacent, similarly sized runs. If several buckets have enough of them, it takes the bucket with the
    /// most runs, and there the lowest tier.
    fn pick_by_tier(&self, options: &VnodeOptions, bytes_max: u64) -> Option<CompactionChoice> {
        let pick_in_stretch = |bucket: i32, stretch: Range<usize>| {
            let sizes = list_sizes(&self.runs[&bucket][stretch.clone()]);
            let (picked, tier) = policy::pick_runs(&sizes, options.merge_trigger)?;
            let range = stretch.start + picked.start..stretch.start + picked.end;
            Some(CompactionChoice { bucket, range, tier, is_final: false })
        };
        let buckets = self.runs.iter().filter(|(_, runs)| runs.len() > 1).map(|(bucket, _)| *bucket);
        let due = buckets.flat_map(|bucket| {
            self.list_free_stretches(bucket).into_iter().filter_map(move |stretch| pick_in_stretch(bucket, stretch))
        });
        due.filter(|choice| self.count_input_bytes(choice) <= bytes_max)
            .min_by_key(|choice| (Reverse(self.runs[&choice.bucket].len()), choice.bucket, choice.tier))
    }

    /// Chooses a bucket that has received no rows for a long time, if its final compaction is worthwhile.
    fn pick_cold_bucket(&self, options: &VnodeOptions, bytes_max: u64) -> Option<CompactionChoice> {
        let mut unmerged = self.runs.iter().filter(|(_, runs)| runs.iter().any(|run| !run.header.is_final));
        unmerged.find_map(|(bucket, runs)| {
            let quiet = self.rounds.saturating_sub(self.touched.get(bucket).copied().unwrap_or(0));
            // An update of one column in every row has few bytes.
            let is_due = quiet >= options.cold_rounds
                && (policy::is_final_compaction_due(&list_sizes(runs), options.recompresses_cold_buckets())
                    || count_rows(&runs[1..]) * 2 > runs[0].header.rows);
            is_due.then(|| self.pick_whole_bucket(*bucket, bytes_max))?
        })
    }

    /// Chooses all runs of a bucket, if they are free and have at most `bytes_max`.
    fn pick_whole_bucket(&self, bucket: i32, bytes_max: u64) -> Option<CompactionChoice> {
        let choice = self.pick_oldest_runs(bucket, self.runs[&bucket].len());
        let is_free = self.list_free_stretches(bucket).first() == Some(&choice.range);
        (is_free && self.count_input_bytes(&choice) <= bytes_max).then_some(choice)
    }

    /// Chooses the first `count` runs of a bucket for its final compaction.
    pub(super) fn pick_oldest_runs(&self, bucket: i32, count: usize) -> CompactionChoice {
        let tier = self.runs[&bucket][..count].iter().map(|run| run.header.level).max().unwrap_or(0);
        CompactionChoice { bucket, range: 0..count, tier, is_final: true }
    }

    /// Returns the size of the chosen runs, excluding the rows that are known to be deleted.
    pub(super) fn count_input_bytes(&self, choice: &CompactionChoice) -> u64 {
        self.runs[&choice.bucket][choice.range.clone()].iter().map(|run| self.live_bytes(run)).sum()
    }

    /// Returns the buckets in `range` that are not yet a single, fully compressed run without deleted rows.
    pub(super) fn compactable_buckets(&self, range: TimeRange, options: &VnodeOptions) -> Vec<i32> {
        let inside = |bucket: i32| {
            is_plain_bucket(bucket) && range == TimeRange::ALL
                || !is_plain_bucket(bucket) && bucket_range(bucket, options.duration_ticks).overlaps(range)
        };
        let loose = |run: &Arc<Run>| {
            let has_settled = run.header.layered && run.header.deletes_applied < self.durable_horizon;
            self.has_dead_rows(run) || has_settled || (options.recompresses_cold_buckets() && !run.header.is_final)
        };
        let due =
            self.runs.iter().filter(|(bucket, runs)| inside(**bucket) && (runs.len() > 1 || runs.iter().any(loose)));
        due.map(|(bucket, _)| *bucket).collect()
    }

    /// Returns whether about a quarter of a run is deleted or dropped.
    pub(in crate::vnode) fn is_worth_rewriting(&self, run: &Run) -> bool {
        let counted = run.dead_rows.lock().map_or(0, |counted| counted.rows);
        (run.bytes() > 0 && self.live_bytes(run) * 4 <= run.bytes() * 3)
            || self.estimate_deleted_rows(run).max(counted) * 4 > run.header.rows
    }

    /// Returns the versions of the deletes that a rewrite of `run` would settle. The partner cluster has yet to confirm
    /// newer ones, so counting them would rewrite the run again and again.
    fn find_settled_versions(&self, run: &Run) -> RangeInclusive<u64> {
        run.unaffected_up_to().saturating_add(1)..=self.durable_horizon
    }

    /// Estimates the number of deleted rows in a run from the summaries of tombstones.
    fn estimate_deleted_rows(&self, run: &Run) -> u64 {
        let keys = run.header.key_range;
        let versions = self.find_settled_versions(run);
        let estimate_relation = |(suid, rows, _): &(Suid, u64, u64)| {
            let tombstones = self.state.tombstones.get(*suid).filter(|_| !versions.is_empty())?;
            let in_ranges = if is_plain_bucket(run.bucket) {
                // Only row ids are dense enough to tell the number of rows from the length of a range.
                tombstones.count_deleted_keys(keys, &versions)
            } else if run.cold().is_some() && run.header.relations.len() == 1 {
                // The dead rows of a cold run are not counted, because its headers are in the object store.
                (*rows as f64 * tombstones.measure_deleted_share(None, keys, &versions)) as u64
            } else {
                0
            };
            let others = tombstones.estimate_deleted_rows(keys, &versions, (*rows, self.state.relation(*suid).len()));
            Some(in_ranges.saturating_add(others).min(*rows))
        };
        run.header.relations.iter().filter_map(estimate_relation).sum()
    }

    /// Returns whether `run` keeps tombstones of a relation in memory that has more than [`TOMBSTONES_MAX`] there.
    pub(in crate::vnode) fn retains_many_tombstones(&self, run: &Run) -> bool {
        let versions = self.find_settled_versions(run);
        let mut relations = run.header.relations.iter().filter_map(|(suid, ..)| self.state.tombstones.get(*suid));
        !versions.is_empty()
            && relations.any(|tombstones| {
                tombstones.count_resident() > TOMBSTONES_MAX && tombstones.has_resident(run.header.key_range, &versions)
            })
    }

    /// Estimates how many bytes of `run` would survive a compaction. It leaves out each relation that was dropped, or
    /// whose rows in the run are all deleted by one flushed tombstone.
    pub(in crate::vnode) fn live_bytes(&self, run: &Run) -> u64 {
        let header = &run.header;
        let dead = |suid: Suid| {
            let dropped = self.state.dropped.contains(&suid)
                && !self.state.dirty.dropped.contains(&suid)
                && self.unflushed_drops(suid).next().is_none();
            dropped || self.is_fully_deleted(run, suid, self.durable_clock)
        };
        header.relations.iter().filter(|(suid, ..)| !dead(*suid)).map(|(.., bytes)| bytes).sum()
    }

    /// Returns whether a single tombstone with a version of at most `until` covers all rows of a relation in a run.
    pub(in crate::vnode) fn is_fully_deleted(&self, run: &Run, suid: Suid, until: u64) -> bool {
        let header = &run.header;
        let tombstones = self.state.tombstones.get(suid);
        tombstones
            .is_some_and(|tombstones| tombstones.hides_all((0, u32::MAX), header.key_range, header.version_max, until))
    }
}
