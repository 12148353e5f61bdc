//! Compaction: merges adjacent runs of a bucket into one, drops deleted rows, and removes replaced runs once no scan
//! reads them.
//!
//! Start reading at [`CompactionReason`]. The `policy` module chooses the runs, `rate_limit` limits the rate, and
//! `scheduler` provides the threads.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use model::command::Operation;
use model::{Suid, TimeRange};

use crate::halt::Halt;
use crate::vnode::keys::{bucket_range, is_plain_bucket};
use crate::vnode::read::layers::VersionGaps;
use crate::vnode::runs::compaction::Compaction;
use crate::vnode::runs::headers::preload_headers;
use crate::vnode::runs::policy::{self, RunSize};
use crate::vnode::runs::rate_limit::Load;
use crate::vnode::runs::run::{Run, RunHeader};
use crate::vnode::runs::run_writer::RunWriter;
use crate::vnode::runs::version_dictionary::{VersionEncoder, list_versions};
use crate::vnode::{Inner, Vnode, VnodeOptions};

/// The maximum number of tombstones that a relation keeps in memory. Beyond that, the runs that they apply to are
/// compacted.
const TOMBSTONES_MAX: usize = if cfg!(test) { 16 } else { 16_384 };
/// The interval at which a rate-limited compaction checks whether it should stop or speed up.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The reason for a compaction.
#[derive(Clone, Copy)]
enum CompactionReason<'a> {
    /// An automatic compaction, for example because a time bucket has many run files or many deleted rows.
    Due,
    /// A flush is waiting, because a bucket has the maximum number of runs.
    RunLimit,
    /// A user asked to compact each time bucket in this range into one run file without deleted rows. The optional
    /// handle reports progress and allows cancellation.
    All(TimeRange, Option<&'a Arc<Compaction>>),
    /// One bucket is to become one run without deleted rows.
    Bucket(i32),
}

/// The runs of one bucket that were chosen for a compaction.
struct CompactionChoice {
    bucket: i32,
    range: Range<usize>,
    tier: u8,
    /// Whether this is the final compaction of a bucket that receives no more rows. It uses the strongest compression.
    is_final: bool,
}

/// The inputs of one compaction: its runs, and the durable state that determines which rows it may drop.
struct CompactionJob {
    bucket: i32,
    /// The input runs, which are adjacent in age, oldest first.
    input: super::rewrite::MergeInput,
    /// The size of the input runs, excluding the rows that are known to be deleted.
    live_bytes: u64,
    /// The ranges of row versions that may exist outside the input runs. The compaction must not combine two versions
    /// of a row across such a range.
    gaps: VersionGaps,
    number: u32,
    tier: u8,
    is_final: bool,
    horizon: u64,
    /// The runs of the bucket that earlier compactions replaced, and that may still be on disk.
    retired: Vec<u32>,
}

impl CompactionJob {
    fn bytes(&self) -> u64 {
        self.input.runs.iter().map(|run| run.bytes()).sum()
    }
}

/// Applies the rate limit to one compaction, by making it wait for each block that it reads.
struct Throttle {
    vnode: Arc<Vnode>,
    compaction: Option<Arc<Compaction>>,
    /// Whether the compaction runs in the background, in which case it is aborted when the dnode stops.
    background: bool,
}

impl Throttle {
    fn acquire(&self, bytes: u64) -> Result<(), Halt> {
        let scheduler = self.vnode.env.scheduler();
        if let Some(compaction) = &self.compaction {
            compaction.record_read(bytes);
        }
        let load = || {
            let (flushing, idle) = scheduler.load();
            let awaited = self.vnode.waiting_flushes.load(Ordering::Acquire) > 0;
            Load {
                flushing,
                idle,
                flush_waiting: awaited,
                run_limit_percent: self.vnode.run_limit_percent.load(Ordering::Relaxed),
            }
        };
        let wait = self.vnode.env.rate_limiter().reserve(bytes, load(), Instant::now());
        let until = Instant::now() + wait;
        loop {
            self.vnode.check_running()?;
            let stopped = self.compaction.as_ref().is_some_and(|compaction| compaction.is_stopped());
            if stopped || (self.background && scheduler.is_stopped()) {
                return Err(Halt::Closed);
            }
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() || load().flush_waiting {
                return Ok(());
            }
            std::thread::park_timeout(left.min(POLL_INTERVAL));
        }
    }
}

impl Vnode {
    /// Compacts until nothing is due, and returns the number of compactions. With `all`, compacts every bucket into one
    /// run without deleted rows.
    pub(crate) fn run_compactions(&self, all: bool) -> Result<usize, Halt> {
        let task = if all { CompactionReason::All(TimeRange::ALL, None) } else { CompactionReason::Due };
        self.compact_until_done(task, false)
    }

    /// Compacts one bucket into one run without deleted rows.
    pub(crate) fn compact_bucket(&self, bucket: i32) -> Result<usize, Halt> {
        self.compact_until_done(CompactionReason::Bucket(bucket), false)
    }

    /// Runs the compactions that are due, unless another thread is already compacting this vnode.
    pub(crate) fn compact_in_background(&self) -> Result<usize, Halt> {
        if self.compacting.try_lock().is_none() {
            return self.check_running().map(|()| 0);
        }
        self.compact_until_done(CompactionReason::Due, true)
    }

    /// Executes a COMPACT command on the buckets in its time range, reporting progress and obeying cancellation.
    pub(crate) fn run_compact_command(&self, compaction: &Arc<Compaction>) -> Result<(), Halt> {
        self.flush_memtable()?;
        {
            let inner = self.inner.read();
            let due = inner.compactable_buckets(compaction.range(), &self.options);
            let bytes = |bucket: &i32| inner.runs[bucket].iter().map(|run| run.bytes()).sum::<u64>();
            compaction.set_totals(due.len() as u64, due.iter().map(bytes).sum());
        }
        self.compact_until_done(CompactionReason::All(compaction.range(), Some(compaction)), true).map(drop)
    }

    /// Runs the compactions that `task` calls for until none is left, and returns their number. It releases its locks
    /// after each one, so that other compactions get a turn.
    fn compact_until_done(&self, task: CompactionReason<'_>, background: bool) -> Result<usize, Halt> {
        let _critical = supervisor::CriticalSection::enter("compaction");
        let _span = tracing::warn_span!("compaction", vnode = %self.dir.display()).entered();
        let scheduler = self.env.scheduler();
        let compaction = match task {
            CompactionReason::All(_, compaction) => compaction.cloned(),
            _ => None,
        };
        let mut merges = 0;
        let mut done = BTreeSet::new();
        let Some(vnode) = self.weak_self.upgrade() else { return Err(Halt::Closed) };
        let throttle = Arc::new(Throttle { vnode, compaction, background });
        let gives_up = || {
            let stopped = throttle.compaction.as_ref().is_some_and(|compaction| compaction.is_stopped());
            self.check_running().is_err() || stopped || (background && scheduler.is_stopped())
        };
        loop {
            let Some(_slot) = scheduler.acquire_permit(gives_up) else { return Err(Halt::Closed) };
            let _one = self.compacting.lock();
            self.check_running()?;
            if gives_up() {
                return Err(Halt::Closed);
            }
            if !self.compact_next(task, &mut done, &throttle)? {
                return Ok(merges);
            }
            merges += 1;
        }
    }

    /// Compacts until no bucket has the maximum number of runs, so that a flush can add one.
    pub(crate) fn enforce_run_limit(&self) -> Result<(), Halt> {
        while self.run_limit_percent.load(Ordering::Relaxed) >= 100 {
            self.waiting_flushes.fetch_add(1, Ordering::AcqRel);
            let made = self.compact_full_bucket();
            self.waiting_flushes.fetch_sub(1, Ordering::AcqRel);
            if !made? {
                break;
            }
        }
        Ok(())
    }

    fn compact_full_bucket(&self) -> Result<bool, Halt> {
        let _one = self.compacting.lock();
        self.check_running()?;
        let Some(vnode) = self.weak_self.upgrade() else { return Err(Halt::Closed) };
        let throttle = Arc::new(Throttle { vnode, compaction: None, background: false });
        self.compact_next(CompactionReason::RunLimit, &mut BTreeSet::new(), &throttle)
    }

    /// Runs the next compaction, and returns whether there was one. Replaced runs are removed first, because the
    /// compaction may need their disk space.
    fn compact_next(
        &self,
        task: CompactionReason<'_>,
        done: &mut BTreeSet<i32>,
        throttle: &Arc<Throttle>,
    ) -> Result<bool, Halt> {
        self.retire_covered_runs();
        self.halt_on_error(self.remove_retired_runs())?;
        let Some(job) = self.next_compaction(task, done) else { return Ok(false) };
        self.compact_or_halt(&job, throttle).map(|()| true)
    }

    fn compact_or_halt(&self, job: &CompactionJob, throttle: &Arc<Throttle>) -> Result<(), Halt> {
        self.metrics.record_compaction_start();
        let started = Instant::now();
        let read = throttle.compaction.as_ref().map_or(0, |compaction| compaction.progress().done);
        let made = self.merge_runs(job, throttle);
        self.inner.write().compacting = None;
        self.metrics.record_compaction_end(made.as_ref().ok().copied(), started.elapsed().as_secs_f64());
        if let (Ok(_), Some(compaction)) = (&made, &throttle.compaction) {
            // Count the blocks of deleted rows as done, although they were not read.
            let read = compaction.progress().done.saturating_sub(read);
            compaction.finish_bucket(job.bytes().saturating_sub(read));
        }
        self.halt_if_fatal(made).map(drop)
    }

    /// Stops the vnode if `result` is an error. Cancellation and a full disk do not stop it, because they have changed
    /// nothing.
    fn halt_if_fatal<T>(&self, result: Result<T, Halt>) -> Result<T, Halt> {
        match &result {
            Err(halt) if matches!(halt, Halt::Closed) || halt.is_disk_full() => result,
            _ => self.halt_on_error(result),
        }
    }

    /// Stops the vnode if `result` is an error, and returns `result`.
    pub(crate) fn halt_on_error<T>(&self, result: Result<T, Halt>) -> Result<T, Halt> {
        result.inspect_err(|halt| self.halt(halt))
    }

    fn next_compaction(&self, task: CompactionReason<'_>, done: &mut BTreeSet<i32>) -> Option<CompactionJob> {
        let mut inner = self.inner.write();
        let inner = &mut *inner;
        let choice = match task {
            // Use the remaining disk space only for compactions that free space.
            CompactionReason::Due if self.env.is_disk_full() => inner.pick_by_deleted_bytes(),
            CompactionReason::Due => inner.pick_due(&self.options),
            CompactionReason::RunLimit => inner.pick_at_run_limit(&self.options),
            CompactionReason::Bucket(bucket) => {
                (inner.runs.contains_key(&bucket) && done.insert(bucket)).then(|| inner.pick_whole_bucket(bucket))
            }
            CompactionReason::All(range, _) => {
                let due = inner.compactable_buckets(range, &self.options);
                let bucket = due.into_iter().find(|bucket| done.insert(*bucket));
                bucket.map(|bucket| inner.pick_whole_bucket(bucket))
            }
        };
        let CompactionChoice { bucket, range, tier, is_final: last } = choice?;
        let runs = inner.runs[&bucket][range].to_vec();
        let number = inner.next_run;
        inner.next_run += 1;
        inner.compacting = Some(bucket);
        let retired = inner.retired.iter().filter(|run| run.bucket == bucket).map(|run| run.number).collect();
        Some(CompactionJob {
            bucket,
            gaps: inner.version_gaps(bucket, &runs, inner.durable_horizon),
            live_bytes: runs.iter().map(|run| inner.live_bytes(run)).sum(),
            number,
            tier,
            is_final: last,
            horizon: inner.durable_horizon,
            retired,
            input: inner.select_live_rows(runs),
        })
    }

    /// Executes a compaction job. Returns the rows and bytes of the new run.
    fn merge_runs(&self, job: &CompactionJob, throttle: &Arc<Throttle>) -> Result<(u64, u64), Halt> {
        fail::fail_point!("merge.start", |_| std::process::abort());
        self.env.check_flush_space(job.live_bytes)?;
        let position = job.input.runs.iter().map(|run| run.header.position).max().flatten();
        let replaces = job.input.runs.iter().map(|run| run.number).chain(job.retired.iter().copied()).collect();
        let header = RunHeader { is_final: job.is_final, ..RunHeader::new(position, job.horizon, job.tier, replaces) };
        let place = (job.bucket, job.number);
        let versions = VersionEncoder::new(
            list_versions(&job.input.runs),
            job.input.runs.iter().map(|run| run.header.rows).sum(),
            self.env.headers(),
        );
        let mut writer =
            RunWriter::new(&*self.store, place, &self.options, header, job.gaps.clone()).with_versions(versions);
        let throttle = Arc::clone(throttle);
        self.write_merged(&job.input, &mut writer, move |bytes| throttle.acquire(bytes))?;
        let mut made = (0, 0);
        let run = match writer.finish()? {
            Some((file, header)) => {
                made = (header.rows, file.bytes);
                self.halt_on_error(self.store.ingest(&[file]))?;
                Some(Run::new(place, header, &self.store, self.env.headers(), &self.display_name()))
            }
            None => None,
        };
        fail::fail_point!("merge.ingested", |_| std::process::abort());
        self.halt_on_error(run.iter().try_for_each(|run| preload_headers(run)))?;
        self.replace_runs(job, run);
        Ok(made)
    }

    /// Replaces the input runs of a compaction with its output run.
    fn replace_runs(&self, job: &CompactionJob, run: Option<Arc<Run>>) {
        let mut inner = self.inner.write();
        let inner = &mut *inner;
        inner.retire_runs(job.bucket, &job.input.runs);
        if let Some(run) = run {
            inner.add_run(run);
        }
        inner.drop_obsolete_tombstones();
        self.update_run_counts(inner);
    }

    /// Removes replaced runs that no scan reads any more.
    pub(crate) fn remove_retired_runs(&self) -> Result<(), Halt> {
        let free: Vec<Arc<Run>> = {
            let mut inner = self.inner.write();
            let (free, rest) =
                std::mem::take(&mut inner.retired).into_iter().partition(|run| Arc::strong_count(run) == 1);
            inner.retired = rest;
            free
        };
        for run in &free {
            run.remove()?;
        }
        if !free.is_empty() {
            fail::fail_point!("merge.removed", |_| std::process::abort());
            self.inner.write().drop_obsolete_tombstones();
        }
        Ok(())
    }

    /// Returns one retention delete for each relation that still has rows in expired time buckets. A bucket has expired
    /// if it ends before the timestamp `floor`.
    pub(crate) fn plan_retention_deletes(&self, floor: i64) -> Vec<Operation> {
        let inner = self.inner.read();
        let duration = self.options.duration_ticks;
        let mut last: BTreeMap<Suid, i64> = BTreeMap::new();
        for run in inner.all_runs().filter(|run| !is_plain_bucket(run.bucket)) {
            let end = bucket_range(run.bucket, duration).max;
            let suids = run.header.relations.iter().map(|(suid, ..)| *suid).take_while(|_| end < floor);
            for suid in suids.filter(|suid| !inner.is_fully_deleted(run, *suid, u64::MAX)) {
                last.entry(suid).and_modify(|last| *last = end.max(*last)).or_insert(end);
            }
        }
        last.retain(|suid, _| !inner.state.dropped.contains(suid));
        let delete = |(suid, max)| {
            let range = TimeRange { min: i64::MIN, max };
            Operation::DeleteRange { suid, sids: None, range, counted: 0 }
        };
        last.into_iter().map(delete).collect()
    }

    /// Updates the run counts that the compaction rate limit and the metrics use.
    pub(in crate::vnode) fn update_run_counts(&self, inner: &Inner) {
        let all = inner.runs.values().map(Vec::len).sum();
        let fullest = inner.runs.values().map(Vec::len).max().unwrap_or(0);
        self.metrics.set_run_counts(all, fullest);
        self.run_limit_percent.store(fullest * 100 / policy::runs_max(self.options.merge_trigger), Ordering::Relaxed);
    }

    /// Requests a background compaction if one has become due, for example because a bucket went cold or a replaced run
    /// can be removed. Call it about once a second.
    pub(crate) fn request_due_compaction(&self) {
        let wanted = {
            let mut inner = self.inner.write();
            inner.rounds += 1;
            !inner.retired.is_empty() || inner.pick_due(&self.options).is_some()
        };
        if wanted {
            self.env.scheduler().request_compaction(self.work_handle());
        }
    }
}

impl Inner {
    /// Takes local runs out of their bucket. Their files are removed once no scan reads them.
    pub(in crate::vnode) fn retire_runs(&mut self, bucket: i32, retired: &[Arc<Run>]) {
        let mut runs = self.runs.remove(&bucket).unwrap_or_default();
        runs.retain(|run| !retired.iter().any(|old| Arc::ptr_eq(old, run)));
        self.runs.extend((!runs.is_empty()).then_some((bucket, runs)));
        self.run_indexes.get_mut().clear();
        self.retired.extend_from_slice(retired);
    }

    fn run_sizes(runs: &[Arc<Run>]) -> Vec<RunSize> {
        let size =
            |run: &Arc<Run>| RunSize { tier: run.header.level, bytes: run.bytes(), is_final: run.header.is_final };
        runs.iter().map(size).collect()
    }

    /// Chooses the next compaction. In order of priority: a run with many deleted rows, a bucket with many runs, a
    /// run that keeps many tombstones in memory, and a cold bucket.
    fn pick_due(&self, options: &VnodeOptions) -> Option<CompactionChoice> {
        // Rows that are being uploaded would stay on disk if they were merged with newer ones.
        let is_free =
            |choice: &CompactionChoice| self.state.cold.upload.is_none_or(|upload| upload.bucket != choice.bucket);
        self.pick_by_deleted_bytes()
            .or_else(|| self.pick_by_tier(options).filter(is_free))
            .or_else(|| self.pick_by_tombstones())
            .or_else(|| self.pick_cold_bucket(options))
    }

    /// Chooses a run in which, according to its header, at least a quarter of the bytes are deleted. Rewriting it then
    /// writes at most three times the bytes that it frees. The run that needs the least disk space goes first, which
    /// frees space for the others.
    fn pick_by_deleted_bytes(&self) -> Option<CompactionChoice> {
        if self.state.dropped.is_empty() && self.state.tombstones.iter().next().is_none() {
            return None;
        }
        let runs =
            self.runs.iter().flat_map(|(bucket, runs)| runs.iter().enumerate().map(|(at, run)| (*bucket, at, run)));
        let (bucket, at, run) =
            runs.filter(|(.., run)| self.is_worth_rewriting(run)).min_by_key(|(.., run)| self.live_bytes(run))?;
        Some(CompactionChoice { bucket, range: at..at + 1, tier: run.header.level, is_final: run.header.is_final })
    }

    /// Returns whether about a quarter of a run is deleted or dropped.
    pub(in crate::vnode) fn is_worth_rewriting(&self, run: &Run) -> bool {
        (run.bytes() > 0 && self.live_bytes(run) * 4 <= run.bytes() * 3)
            || self.estimate_deleted_rows(run) * 4 > run.header.rows
    }

    /// Returns the versions of the deletes that a rewrite of `run` would settle. The partner cluster has yet to confirm
    /// newer ones, so counting them would rewrite the run again and again.
    fn find_settled_versions(&self, run: &Run) -> RangeInclusive<u64> {
        run.unaffected_up_to().saturating_add(1)..=self.durable_horizon
    }

    /// Estimates the number of deleted rows in a run from the summaries of tombstones.
    fn estimate_deleted_rows(&self, run: &Run) -> u64 {
        let (keys, versions) = (run.header.key_range, self.find_settled_versions(run));
        let estimate_relation = |(suid, rows, _): &(Suid, u64, u64)| {
            let tombstones = self.state.tombstones.get(*suid).filter(|_| !versions.is_empty())?;
            // Only row ids are dense enough to tell the number of rows from the length of a range.
            let ids = if is_plain_bucket(run.bucket) { tombstones.count_deleted_keys(keys, &versions) } else { 0 };
            let others = tombstones.estimate_deleted_rows(keys, &versions, (*rows, self.state.relation(*suid).len()));
            Some(ids.saturating_add(others).min(*rows))
        };
        run.header.relations.iter().filter_map(estimate_relation).sum()
    }

    /// Returns whether `run` keeps tombstones of a relation in memory that has more than [`TOMBSTONES_MAX`] there.
    pub(in crate::vnode) fn retains_many_tombstones(&self, run: &Run) -> bool {
        let versions = self.find_settled_versions(run);
        let mut relations = run.header.relations.iter().filter_map(|(suid, ..)| self.state.tombstones.get(*suid));
        !versions.is_empty()
            && relations
                .any(|all| all.count_resident() > TOMBSTONES_MAX && all.has_resident(run.header.key_range, &versions))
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
        tombstones.is_some_and(|all| all.hides_all((0, u32::MAX), header.key_range, header.version_max, until))
    }

    /// Chooses adjacent, similarly sized run files to compact. If several time buckets have enough of them, it takes
    /// the bucket with the most runs.
    fn pick_by_tier(&self, options: &VnodeOptions) -> Option<CompactionChoice> {
        let fullest = self.runs.iter().filter(|(_, runs)| runs.len() > 1);
        let due = fullest.filter_map(|(bucket, runs)| {
            let (range, tier) = policy::pick_runs(&Self::run_sizes(runs), options.merge_trigger)?;
            Some((runs.len(), CompactionChoice { bucket: *bucket, range, tier, is_final: false }))
        });
        due.max_by_key(|(runs, choice)| (*runs, std::cmp::Reverse(choice.bucket))).map(|(_, choice)| choice)
    }

    /// Chooses runs like [`Inner::pick_by_tier`], but only from a bucket that has the maximum number of runs.
    fn pick_at_run_limit(&self, options: &VnodeOptions) -> Option<CompactionChoice> {
        let most = policy::runs_max(options.merge_trigger);
        self.pick_by_tier(options).filter(|choice| self.runs[&choice.bucket].len() >= most)
    }

    /// Chooses a run to rewrite in order to free the memory of tombstones.
    fn pick_by_tombstones(&self) -> Option<CompactionChoice> {
        self.state.tombstones.iter().find(|(_, tombstones)| tombstones.count_resident() > TOMBSTONES_MAX)?;
        self.runs.iter().find_map(|(bucket, runs)| {
            let at = runs.iter().position(|run| self.retains_many_tombstones(run))?;
            Some(CompactionChoice {
                bucket: *bucket,
                range: at..at + 1,
                tier: runs[at].header.level,
                is_final: runs[at].header.is_final,
            })
        })
    }

    /// Chooses a bucket that has received no rows for a long time, if its final compaction is worthwhile.
    fn pick_cold_bucket(&self, options: &VnodeOptions) -> Option<CompactionChoice> {
        let mut unmerged = self.runs.iter().filter(|(_, runs)| runs.iter().any(|run| !run.header.is_final));
        let bucket = unmerged.find_map(|(bucket, runs)| {
            let quiet = self.rounds.saturating_sub(self.touched.get(bucket).copied().unwrap_or(0));
            let due = quiet >= options.cold_rounds
                && policy::is_final_compaction_due(&Self::run_sizes(runs), options.recompresses_cold_buckets());
            due.then_some(*bucket)
        })?;
        Some(self.pick_whole_bucket(bucket))
    }

    /// Returns the buckets in `range` that are not yet a single, fully compressed run without deleted rows.
    fn compactable_buckets(&self, range: TimeRange, options: &VnodeOptions) -> Vec<i32> {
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

    /// Chooses all runs of a bucket for its final compaction.
    fn pick_whole_bucket(&self, bucket: i32) -> CompactionChoice {
        let runs = &self.runs[&bucket];
        let tier = runs.iter().map(|run| run.header.level).max().unwrap_or(0);
        CompactionChoice { bucket, range: 0..runs.len(), tier, is_final: true }
    }
}
