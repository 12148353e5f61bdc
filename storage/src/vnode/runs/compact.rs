//! Compaction: merges adjacent runs of a bucket into one, drops deleted rows, and removes replaced runs once no scan
//! reads them.
//!
//! Start reading at [`Task`]. The `policy` module chooses the runs, `pace` limits the rate, and `scheduler` provides
//! the threads.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use model::command::Operation;
use model::{ColumnId, DataType, Suid, TimeRange};

use crate::halt::Halt;
use crate::vnode::keys::{PLAIN_BUCKET, bucket_range};
use crate::vnode::read::layers::Gaps;
use crate::vnode::read::merge::{SeriesMerge, Source};
use crate::vnode::read::segment::{SeriesFilter, Wanted, WantedColumn};
use crate::vnode::runs::compaction::Compaction;
use crate::vnode::runs::headers::{BlockStream, preload_headers};
use crate::vnode::runs::pace::Load;
use crate::vnode::runs::policy::{self, RunSize};
use crate::vnode::runs::run::{Block, Run, RunHeader};
use crate::vnode::runs::run_writer::RunWriter;
use crate::vnode::tombstones::Tombstones;
use crate::vnode::{Inner, Vnode, VnodeOptions};

/// The maximum number of tombstones that a relation keeps in memory. Beyond that, the runs that they apply to are
/// compacted.
const TOMBSTONES_MAX: usize = 1024;
/// The interval at which a rate-limited compaction checks whether it should stop or speed up.
const PAUSE: Duration = Duration::from_millis(20);

/// The reason for a compaction.
#[derive(Clone, Copy)]
enum Task<'a> {
    /// The compaction policy requires it.
    Due,
    /// A flush is waiting, because a bucket has the maximum number of runs.
    Room,
    /// A user requested one run per bucket, without deleted rows, within a time range.
    All(TimeRange, Option<&'a Arc<Compaction>>),
}

/// The runs of one bucket that were chosen for a compaction.
struct Choice {
    bucket: i32,
    range: Range<usize>,
    tier: u8,
    /// Whether this is the final compaction of a bucket that receives no more rows. It uses the strongest compression.
    last: bool,
}

/// The inputs of one compaction: its runs, and the durable state that determines which rows it may drop.
struct Job {
    bucket: i32,
    /// The input runs, which are adjacent in age, oldest first.
    runs: Vec<Arc<Run>>,
    /// The size of the input runs, excluding the rows that are known to be deleted.
    live_bytes: u64,
    /// The version ranges in which the bucket may have rows outside these runs.
    gaps: Gaps,
    number: u32,
    tier: u8,
    last: bool,
    clock: u64,
    horizon: u64,
    /// The runs of the bucket that earlier compactions replaced, and that may still be on disk.
    retired: Vec<u32>,
    relations: BTreeMap<Suid, (SeriesFilter, Vec<Arc<Tombstones>>)>,
}

impl Job {
    fn bytes(&self) -> u64 {
        self.runs.iter().map(|run| run.bytes()).sum()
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
    fn pay(&self, bytes: u64) -> Result<(), Halt> {
        let scheduler = self.vnode.env.scheduler();
        if let Some(compaction) = &self.compaction {
            compaction.read(bytes);
        }
        let load = || {
            let (flushing, idle) = scheduler.load();
            let awaited = self.vnode.awaited.load(Ordering::Acquire) > 0;
            Load { flushing, idle, awaited, crowded: self.vnode.crowded.load(Ordering::Relaxed) }
        };
        let wait = self.vnode.env.pace().take(bytes, load(), Instant::now());
        let until = Instant::now() + wait;
        loop {
            self.vnode.check()?;
            let stopped = self.compaction.as_ref().is_some_and(|compaction| compaction.is_stopped());
            if stopped || (self.background && scheduler.is_stopped()) {
                return Err(Halt::Closed);
            }
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() || load().awaited {
                return Ok(());
            }
            std::thread::park_timeout(left.min(PAUSE));
        }
    }
}

impl Vnode {
    /// Compacts until nothing is due, and returns the number of compactions. With `all`, compacts every bucket into one
    /// run without deleted rows.
    pub(crate) fn merge_now(&self, all: bool) -> Result<usize, Halt> {
        let task = if all { Task::All(TimeRange::ALL, None) } else { Task::Due };
        self.merge_while(task, false)
    }

    /// Runs the compactions that are due, unless another thread is already compacting this vnode.
    pub(crate) fn merge_in_background(&self) -> Result<usize, Halt> {
        if self.merging.try_lock().is_none() {
            return self.check().map(|()| 0);
        }
        self.merge_while(Task::Due, true)
    }

    /// Executes a COMPACT command on the buckets in its time range, reporting progress and obeying cancellation.
    pub(crate) fn compact_now(&self, compaction: &Arc<Compaction>) -> Result<(), Halt> {
        self.flush_now()?;
        {
            let inner = self.inner.read();
            let due = inner.compactable(compaction.range(), &self.options);
            let bytes = |bucket: &i32| inner.runs[bucket].iter().map(|run| run.bytes()).sum::<u64>();
            compaction.plan(due.len() as u64, due.iter().map(bytes).sum());
        }
        self.merge_while(Task::All(compaction.range(), Some(compaction)), true).map(drop)
    }

    /// Runs compactions for `task` until none is left. The locks are released in between, so that other compactions can
    /// run.
    fn merge_while(&self, task: Task<'_>, background: bool) -> Result<usize, Halt> {
        let scheduler = self.env.scheduler();
        let compaction = match task {
            Task::All(_, compaction) => compaction.cloned(),
            _ => None,
        };
        let mut merges = 0;
        let mut done = BTreeSet::new();
        let Some(vnode) = self.me.upgrade() else { return Err(Halt::Closed) };
        let throttle = Arc::new(Throttle { vnode, compaction, background });
        let gives_up = || {
            let stopped = throttle.compaction.as_ref().is_some_and(|compaction| compaction.is_stopped());
            self.check().is_err() || stopped || (background && scheduler.is_stopped())
        };
        loop {
            let Some(_slot) = scheduler.merge_slot(gives_up) else { return Err(Halt::Closed) };
            let _one = self.merging.lock();
            self.check()?;
            if gives_up() {
                return Err(Halt::Closed);
            }
            if !self.merge_next(task, &mut done, &throttle)? {
                return Ok(merges);
            }
            merges += 1;
        }
    }

    /// Compacts until no bucket has the maximum number of runs, so that a flush can add one.
    pub(crate) fn make_room(&self) -> Result<(), Halt> {
        while self.crowded.load(Ordering::Relaxed) >= 100 {
            self.awaited.fetch_add(1, Ordering::AcqRel);
            let made = self.make_some_room();
            self.awaited.fetch_sub(1, Ordering::AcqRel);
            if !made? {
                break;
            }
        }
        Ok(())
    }

    fn make_some_room(&self) -> Result<bool, Halt> {
        let _one = self.merging.lock();
        self.check()?;
        let Some(vnode) = self.me.upgrade() else { return Err(Halt::Closed) };
        let throttle = Arc::new(Throttle { vnode, compaction: None, background: false });
        self.merge_next(Task::Room, &mut BTreeSet::new(), &throttle)
    }

    /// Runs the next compaction, and returns whether there was one. Replaced runs are removed first, because the
    /// compaction may need their disk space.
    fn merge_next(&self, task: Task<'_>, done: &mut BTreeSet<i32>, throttle: &Arc<Throttle>) -> Result<bool, Halt> {
        self.or_halt(self.sweep())?;
        let Some(job) = self.next_merge(task, done) else { return Ok(false) };
        self.merge_or_halt(&job, throttle).map(|()| true)
    }

    fn merge_or_halt(&self, job: &Job, throttle: &Arc<Throttle>) -> Result<(), Halt> {
        self.report.merge_begins();
        let started = Instant::now();
        let read = throttle.compaction.as_ref().map_or(0, |compaction| compaction.progress().done);
        let made = self.merge_runs(job, throttle);
        self.inner.write().merging = None;
        self.report.merge_ends(made.as_ref().ok().copied(), started.elapsed().as_secs_f64());
        if let (Ok(_), Some(compaction)) = (&made, &throttle.compaction) {
            // Count the blocks of deleted rows as done, although they were not read.
            let read = compaction.progress().done.saturating_sub(read);
            compaction.finish(job.bytes().saturating_sub(read));
        }
        self.halting(made).map(drop)
    }

    /// Stops the vnode if `result` is an error. Cancellation and a full disk do not stop it, because they have changed
    /// nothing.
    fn halting<T>(&self, result: Result<T, Halt>) -> Result<T, Halt> {
        match &result {
            Err(halt) if matches!(halt, Halt::Closed) || halt.is_full() => result,
            _ => self.or_halt(result),
        }
    }

    /// Stops the vnode if `result` is an error, and returns `result`.
    pub(crate) fn or_halt<T>(&self, result: Result<T, Halt>) -> Result<T, Halt> {
        result.inspect_err(|halt| self.halt(halt))
    }

    fn next_merge(&self, task: Task<'_>, done: &mut BTreeSet<i32>) -> Option<Job> {
        let mut inner = self.inner.write();
        let inner = &mut *inner;
        let choice = match task {
            // Use the remaining disk space only for compactions that free space.
            Task::Due if self.env.is_full() => inner.mostly_dead(),
            Task::Due => inner.due(&self.options),
            Task::Room => inner.crowded(&self.options),
            Task::All(range, _) => {
                let due = inner.compactable(range, &self.options);
                let bucket = due.into_iter().find(|bucket| done.insert(*bucket));
                bucket.map(|bucket| inner.whole(bucket))
            }
        };
        let Choice { bucket, range, tier, last } = choice?;
        let runs = inner.runs[&bucket][range].to_vec();
        let number = inner.next_run;
        inner.next_run += 1;
        inner.merging = Some(bucket);
        let suids: BTreeSet<Suid> =
            runs.iter().flat_map(|run| run.header.relations.iter().map(|(suid, ..)| *suid)).collect();
        let relation = |suid: Suid| {
            let gone = inner.undurable_gone(suid);
            let series = if inner.state.has_gaps(suid) {
                let live = inner.state.relation(suid).iter().map(|series| series.sid).collect::<BTreeSet<u32>>();
                SeriesFilter::Set(live.union(&gone).copied().collect())
            } else {
                SeriesFilter::All
            };
            let tombstones = inner.state.tombstones(suid).map(|all| Arc::new(all.until(inner.durable_clock)));
            (suid, (series, tombstones.into_iter().collect()))
        };
        let retired = inner.retired.iter().filter(|run| run.bucket == bucket).map(|run| run.number).collect();
        Some(Job {
            bucket,
            gaps: inner.gaps(bucket, &runs, inner.durable_horizon),
            live_bytes: runs.iter().map(|run| inner.live_bytes(run)).sum(),
            number,
            tier,
            last,
            clock: inner.durable_clock,
            horizon: inner.durable_horizon,
            retired,
            relations: suids.into_iter().map(relation).collect(),
            runs,
        })
    }

    /// Executes a compaction job. Returns the rows and bytes of the new run.
    fn merge_runs(&self, job: &Job, throttle: &Arc<Throttle>) -> Result<(u64, u64), Halt> {
        fail::fail_point!("merge.start", |_| std::process::abort());
        self.env.has_room_for(job.live_bytes)?;
        let position = job.runs.iter().map(|run| run.header.position).max().flatten();
        let replaces = job.runs.iter().map(|run| run.number).chain(job.retired.iter().copied()).collect();
        let header = RunHeader { last: job.last, ..RunHeader::start(position, job.horizon, job.tier, replaces) };
        let place = (job.bucket, job.number);
        let mut writer = RunWriter::new(&*self.store, place, &self.options, header, job.gaps.clone());
        writer.within(self.share.budget());
        for (suid, (series, tombstones)) in &job.relations {
            let erased = |run: &Arc<Run>| {
                let header = &run.header;
                let covers =
                    |of: &Arc<Tombstones>| of.cover((0, u32::MAX), header.key_range, header.version_max, job.clock);
                tombstones.iter().any(covers)
            };
            // Skip a relation whose rows are all deleted, for example by retention, without even reading its headers.
            if matches!(series, SeriesFilter::Set(sids) if sids.is_empty())
                || job.runs.iter().filter(|run| run.has(*suid)).all(erased)
            {
                continue;
            }
            let wanted = Arc::new(Wanted {
                columns: self.columns_of(&job.runs, *suid)?,
                series: series.clone(),
                range: TimeRange::ALL,
                tombstones: tombstones.clone(),
            });
            let mut sources: Vec<Box<dyn Source>> = Vec::new();
            for run in &job.runs {
                let throttle = Arc::clone(throttle);
                let pay = move |run: &Run, block: &Block| throttle.pay(run.bytes_of(block)).map(|()| true);
                sources.push(Box::new(BlockStream::new(run, *suid, &wanted, i64::MIN, Box::new(pay))));
            }
            writer.relation(*suid, &wanted.columns, SeriesMerge::new(sources))?;
        }
        let mut made = (0, 0);
        let run = match writer.finish()? {
            Some((file, header)) => {
                made = (header.rows, file.bytes);
                self.or_halt(self.store.ingest(&[file]))?;
                Some(Run::new(place, header, &self.store, self.env.headers(), &self.place()))
            }
            None => None,
        };
        fail::fail_point!("merge.ingested", |_| std::process::abort());
        self.or_halt(run.iter().try_for_each(|run| preload_headers(run)))?;
        self.replace(job, run);
        Ok(made)
    }

    /// Replaces the input runs of a compaction with its output run.
    fn replace(&self, job: &Job, run: Option<Arc<Run>>) {
        let mut inner = self.inner.write();
        let inner = &mut *inner;
        if let Some(runs) = inner.runs.get_mut(&job.bucket) {
            runs.retain(|run| !job.runs.iter().any(|old| Arc::ptr_eq(old, run)));
            if runs.is_empty() {
                inner.runs.remove(&job.bucket);
            }
        }
        inner.run_indexes.get_mut().clear();
        inner.retired.extend(job.runs.iter().cloned());
        if let Some(run) = run {
            inner.add_run(run);
        }
        inner.drop_spent_tombstones();
        self.count_runs(inner);
    }

    /// Returns all columns of a relation in `runs`, which are ordered oldest first. If a column has several types, the
    /// newest is used.
    fn columns_of(&self, runs: &[Arc<Run>], suid: Suid) -> Result<Vec<WantedColumn>, Halt> {
        let mut columns: BTreeMap<ColumnId, DataType> = BTreeMap::new();
        for run in runs {
            columns.extend(run.columns(suid)?);
        }
        Ok(WantedColumn::all(columns, self.options.precision))
    }

    /// Removes replaced runs that no scan reads any more.
    fn sweep(&self) -> Result<(), Halt> {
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
            self.inner.write().drop_spent_tombstones();
        }
        Ok(())
    }

    /// Returns, for each relation, a delete of the buckets that end before the retention cutoff `floor` and still have
    /// undeleted rows.
    pub(crate) fn expired_now(&self, floor: i64) -> Vec<Operation> {
        let inner = self.inner.read();
        let duration = self.options.duration_ticks;
        let mut last: BTreeMap<Suid, i64> = BTreeMap::new();
        for (bucket, runs) in inner.runs.iter().filter(|(bucket, _)| **bucket != PLAIN_BUCKET) {
            let end = bucket_range(*bucket, duration).max;
            if end >= floor {
                break;
            }
            let suids = runs.iter().flat_map(|run| run.header.relations.iter().map(move |(suid, ..)| (run, *suid)));
            let kept = suids.filter(|(run, suid)| !inner.is_erased(run, *suid, u64::MAX));
            last.extend(kept.map(|(_, suid)| (suid, end)));
        }
        last.retain(|suid, _| !inner.state.dropped.contains(suid));
        let delete = |(suid, max)| {
            let range = TimeRange { min: i64::MIN, max };
            Operation::DeleteRange { suid, sids: None, range, counted: 0 }
        };
        last.into_iter().map(delete).collect()
    }

    /// Updates the run counts that the compaction rate limit and the metrics use.
    pub(in crate::vnode) fn count_runs(&self, inner: &Inner) {
        let all = inner.runs.values().map(Vec::len).sum();
        let fullest = inner.runs.values().map(Vec::len).max().unwrap_or(0);
        self.report.runs(all, fullest);
        self.crowded.store(fullest * 100 / policy::runs_max(self.options.merge_trigger), Ordering::Relaxed);
    }

    /// Requests a background compaction if one has become due, for example because a bucket went cold or a replaced run
    /// can be removed. Call it about once a second.
    pub(crate) fn tend_now(&self) {
        let wanted = {
            let mut inner = self.inner.write();
            inner.rounds += 1;
            !inner.retired.is_empty() || inner.due(&self.options).is_some()
        };
        if wanted {
            self.env.scheduler().request_merge(self.work_handle());
        }
    }
}

impl Inner {
    fn sizes(runs: &[Arc<Run>]) -> Vec<RunSize> {
        let size = |run: &Arc<Run>| RunSize { tier: run.header.level, bytes: run.bytes(), last: run.header.last };
        runs.iter().map(size).collect()
    }

    /// Chooses the next compaction. In order of priority: a run with many deleted rows, a bucket with many runs, a
    /// bucket that keeps many tombstones in memory, and a cold bucket.
    fn due(&self, options: &VnodeOptions) -> Option<Choice> {
        self.mostly_dead().or_else(|| self.crowd(options)).or_else(|| self.burdened()).or_else(|| self.cold(options))
    }

    /// Chooses a run in which, according to its header, at least a quarter of the bytes are deleted. Rewriting it then
    /// writes at most three times the bytes that it frees. The run that needs the least disk space goes first, which
    /// frees space for the others.
    fn mostly_dead(&self) -> Option<Choice> {
        if self.state.dropped.is_empty() && self.state.all_tombstones().next().is_none() {
            return None;
        }
        let runs =
            self.runs.iter().flat_map(|(bucket, runs)| runs.iter().enumerate().map(|(at, run)| (*bucket, at, run)));
        let (bucket, at, run) = runs
            .filter(|(.., run)| run.bytes() > 0 && self.live_bytes(run) * 4 <= run.bytes() * 3)
            .min_by_key(|(.., run)| self.live_bytes(run))?;
        Some(Choice { bucket, range: at..at + 1, tier: run.header.level, last: run.header.last })
    }

    /// Returns the size of a run, excluding dropped relations and relations whose rows in the run are all covered by
    /// one durable tombstone.
    fn live_bytes(&self, run: &Run) -> u64 {
        let header = &run.header;
        let dead = |suid: Suid| {
            let dropped = self.state.dropped.contains(&suid)
                && !self.state.dirty.dropped.contains(&suid)
                && self.undurable_gone(suid).is_empty();
            dropped || self.is_erased(run, suid, self.durable_clock)
        };
        header.relations.iter().filter(|(suid, ..)| !dead(*suid)).map(|(.., bytes)| bytes).sum()
    }

    /// Returns whether a single tombstone with a version of at most `until` covers all rows of a relation in a run.
    fn is_erased(&self, run: &Run, suid: Suid, until: u64) -> bool {
        let header = &run.header;
        let covers = |of: Arc<Tombstones>| of.cover((0, u32::MAX), header.key_range, header.version_max, until);
        self.state.tombstones(suid).is_some_and(covers)
    }

    /// Chooses runs by the tier policy, from the fullest bucket in which a compaction is due.
    fn crowd(&self, options: &VnodeOptions) -> Option<Choice> {
        let fullest = self.runs.iter().filter(|(_, runs)| runs.len() > 1);
        let due = fullest.filter_map(|(bucket, runs)| {
            let (range, tier) = policy::due(&Self::sizes(runs), options.merge_trigger)?;
            Some((runs.len(), Choice { bucket: *bucket, range, tier, last: false }))
        });
        due.max_by_key(|(runs, choice)| (*runs, std::cmp::Reverse(choice.bucket))).map(|(_, choice)| choice)
    }

    /// Chooses runs like [`Inner::crowd`], but only from a bucket that has the maximum number of runs.
    fn crowded(&self, options: &VnodeOptions) -> Option<Choice> {
        let most = policy::runs_max(options.merge_trigger);
        self.crowd(options).filter(|choice| self.runs[&choice.bucket].len() >= most)
    }

    /// Chooses a bucket whose runs keep too many tombstones in memory.
    fn burdened(&self) -> Option<Choice> {
        let crowded: Vec<Suid> = self
            .state
            .all_tombstones()
            .filter(|(_, tombstones)| tombstones.len() > TOMBSTONES_MAX)
            .map(|(suid, _)| suid)
            .collect();
        let waits =
            |run: &Arc<Run>| run.header.folded < self.durable_horizon && crowded.iter().any(|suid| run.has(*suid));
        let bucket = self.runs.iter().find_map(|(bucket, runs)| runs.iter().any(waits).then_some(*bucket))?;
        Some(Choice { last: false, ..self.whole(bucket) })
    }

    /// Chooses a bucket that has received no rows for a long time, if its final compaction is worthwhile.
    fn cold(&self, options: &VnodeOptions) -> Option<Choice> {
        let mut unmerged = self.runs.iter().filter(|(_, runs)| runs.iter().any(|run| !run.header.last));
        let bucket = unmerged.find_map(|(bucket, runs)| {
            let quiet = self.rounds.saturating_sub(self.touched.get(bucket).copied().unwrap_or(0));
            let due = quiet >= options.cold_rounds && policy::last_is_due(&Self::sizes(runs), options.recodes());
            due.then_some(*bucket)
        })?;
        Some(self.whole(bucket))
    }

    /// Returns the buckets in `range` that are not yet a single, fully compressed run without deleted rows.
    fn compactable(&self, range: TimeRange, options: &VnodeOptions) -> Vec<i32> {
        let inside = |bucket: i32| {
            bucket == PLAIN_BUCKET && range == TimeRange::ALL
                || bucket != PLAIN_BUCKET && bucket_range(bucket, options.duration_ticks).overlaps(range)
        };
        let loose = |run: &Arc<Run>| {
            let has_settled = run.header.layered && run.header.folded < self.durable_horizon;
            self.has_dead_rows(run) || has_settled || (options.recodes() && !run.header.last)
        };
        let due =
            self.runs.iter().filter(|(bucket, runs)| inside(**bucket) && (runs.len() > 1 || runs.iter().any(loose)));
        due.map(|(bucket, _)| *bucket).collect()
    }

    /// Chooses all runs of a bucket for its final compaction.
    fn whole(&self, bucket: i32) -> Choice {
        let runs = &self.runs[&bucket];
        let tier = runs.iter().map(|run| run.header.level).max().unwrap_or(0);
        Choice { bucket, range: 0..runs.len(), tier, last: true }
    }
}
