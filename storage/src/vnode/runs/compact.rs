//! Compaction: merges adjacent runs of a bucket into one, drops deleted rows, and removes replaced runs once no scan
//! reads them.
//!
//! Start reading at [`CompactionJob`]. The `choice` module chooses the runs, `reservations` keeps jobs apart,
//! `throttle` paces them, and `scheduler` provides the threads. No write or flush ever waits for a compaction.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use model::command::Operation;
use model::replication::pair::{Direction, HashRange};
use model::{Suid, TimeRange};

use crate::halt::Halt;
use crate::vnode::erase::reclaim_metadata;
use crate::vnode::keys::{bucket_range, is_plain_bucket};
use crate::vnode::read::layers::VersionGaps;
use crate::vnode::runs::choice::CompactionChoice;
use crate::vnode::runs::compaction::Compaction;
use crate::vnode::runs::dead_rows::count_dead_rows;
use crate::vnode::runs::headers::preload_headers;
use crate::vnode::runs::rate_limit::URGENT_PERCENT;
use crate::vnode::runs::reservations::{Claim, StopSignal};
use crate::vnode::runs::rewrite::MergeInput;
use crate::vnode::runs::run::{Run, RunHeader};
use crate::vnode::runs::run_writer::RunWriter;
use crate::vnode::runs::throttle::{POLL_INTERVAL, Requester, Throttle};
use crate::vnode::runs::version_dictionary::{VersionEncoder, list_versions};
use crate::vnode::{Inner, Vnode};

/// The inputs of one compaction: its runs, and the durable state that determines which rows it may drop. The runs are
/// reserved until [`Vnode::run_job`] returns.
pub(in crate::vnode) struct CompactionJob {
    bucket: i32,
    /// The input runs, which are adjacent in age, oldest first.
    input: MergeInput,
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
    stop_signal: StopSignal,
}

impl Vnode {
    /// Compacts until nothing is due, and returns the number of compactions.
    pub(crate) fn compact_until_settled(&self) -> Result<usize, Halt> {
        let mut count = 0;
        loop {
            let _permit = Requester::Caller.acquire_permit(self)?;
            if self.compact_due_runs(&Requester::Caller, u64::MAX)?.is_none() {
                return Ok(count);
            }
            count += 1;
        }
    }

    /// Runs one compaction that is due and reads at most `bytes_max`, and returns its size. The caller has a permit.
    pub(in crate::vnode) fn compact_due_runs(
        &self,
        requester: &Requester,
        bytes_max: u64,
    ) -> Result<Option<u64>, Halt> {
        let _open = self.changing_runs.read_recursive();
        requester.check_running(self)?;
        // The compaction may need the disk space of replaced runs.
        self.remove_needless_runs()?;
        self.halt_on_error(reclaim_metadata(self).and_then(|()| count_dead_rows(self)))?;
        let Some(job) = self.reserve_due_runs(bytes_max) else { return Ok(None) };
        let bytes = job.live_bytes;
        self.run_job(job, requester).map(|()| Some(bytes))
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
        self.compact_buckets(compaction.range(), &Requester::Statement(Arc::clone(compaction)))
    }

    /// Compacts each bucket in `range` into one run without deleted rows.
    pub(in crate::vnode) fn compact_buckets(&self, range: TimeRange, requester: &Requester) -> Result<(), Halt> {
        let mut done = BTreeSet::new();
        loop {
            requester.check_running(self)?;
            self.remove_needless_runs()?;
            let due = self.inner.read().compactable_buckets(range, &self.options);
            let Some(bucket) = due.into_iter().find(|bucket| done.insert(*bucket)) else { return Ok(()) };
            self.compact_bucket(bucket, requester)?;
        }
    }

    /// Compacts the runs that a bucket has now into one run without deleted rows.
    pub(in crate::vnode) fn compact_bucket(&self, bucket: i32, requester: &Requester) -> Result<(), Halt> {
        // The claim comes first, because it stops the automatic compaction of the bucket, which may hold the permit.
        let claim = {
            let mut inner = self.inner.write();
            let Some(newest) = inner.runs.get(&bucket).and_then(|runs| runs.last()) else { return Ok(()) };
            let claim = Claim { bucket, version: newest.header.version_max };
            inner.reservations.add_claim(claim);
            claim
        };

        let permit = requester.acquire_permit(self);
        let _open = self.changing_runs.read_recursive();
        let job = permit.and_then(|permit| Ok((permit, self.reserve_claimed_runs(claim, requester)?)));
        self.inner.write().reservations.remove_claim(claim);

        let (_permit, job) = job?;
        job.map_or(Ok(()), |job| self.run_job(job, requester))
    }

    /// Waits until no other job has any of the claimed runs, and reserves them. Returns `None` if none is left.
    fn reserve_claimed_runs(&self, claim: Claim, requester: &Requester) -> Result<Option<CompactionJob>, Halt> {
        loop {
            requester.check_running(self)?;
            let mut inner = self.inner.write();
            let runs = inner.runs.get(&claim.bucket).map_or(&[][..], |runs| &runs[..claim.count_runs(runs)]);
            if runs.iter().all(|run| !inner.reservations.is_reserved(run)) {
                let choice = (!runs.is_empty()).then(|| inner.pick_oldest_runs(claim.bucket, runs.len()));
                return Ok(choice.map(|choice| self.reserve_runs(&mut inner, choice, None)));
            }
            drop(inner);
            std::thread::park_timeout(POLL_INTERVAL);
        }
    }

    /// Reserves the runs of the next compaction that is due and reads at most `bytes_max`.
    pub(in crate::vnode) fn reserve_due_runs(&self, bytes_max: u64) -> Option<CompactionJob> {
        let mut inner = self.inner.write();
        // Use the remaining disk space only for compactions that free space.
        let choice = match self.env.is_disk_full() {
            true => inner.pick_by_deleted_rows(bytes_max),
            false => inner.pick_due(&self.options, bytes_max),
        };
        Some(self.reserve_runs(&mut inner, choice?, Some(StopSignal::default())))
    }

    fn reserve_runs(
        &self,
        inner: &mut Inner,
        choice: CompactionChoice,
        stop_signal: Option<StopSignal>,
    ) -> CompactionJob {
        let live_bytes = inner.count_input_bytes(&choice);
        let CompactionChoice { bucket, range, tier, is_final } = choice;
        let runs = inner.runs[&bucket][range].to_vec();
        let number = inner.next_run;
        inner.next_run += 1;
        inner.reservations.reserve((bucket, number), &runs, stop_signal.clone());
        self.update_run_counts(inner);
        CompactionJob {
            bucket,
            gaps: inner.version_gaps(bucket, &runs, inner.durable_horizon),
            live_bytes,
            number,
            tier,
            is_final,
            horizon: inner.durable_horizon,
            retired: inner.retired.iter().filter(|run| run.bucket == bucket).map(|run| run.number).collect(),
            input: inner.select_live_rows(runs),
            stop_signal: stop_signal.unwrap_or_default(),
        }
    }

    /// Executes a job, and releases its runs. It is no error if a claim on these runs stops it.
    pub(in crate::vnode) fn run_job(&self, job: CompactionJob, requester: &Requester) -> Result<(), Halt> {
        let _critical = supervisor::CriticalSection::enter("compaction");
        let _span = tracing::warn_span!(parent: None, "compaction", vnode = %self.dir.display()).entered();
        let vnode = self.weak_self.upgrade().ok_or(Halt::Closed)?;
        let throttle = Throttle::new(vnode, requester, job.live_bytes, job.stop_signal.clone());
        self.metrics.record_compaction_start();
        let started = Instant::now();
        let made = self.merge_runs(&job, &throttle);
        self.metrics.record_compaction_end(made.as_ref().ok().copied(), started.elapsed().as_secs_f64());

        if made.is_err() {
            let mut inner = self.inner.write();
            inner.reservations.release(job.number);
            self.update_run_counts(&inner);
        } else if let Some(compaction) = requester.statement() {
            // Count the blocks of deleted rows as done, although they were not read.
            let bytes: u64 = job.input.runs.iter().map(|run| run.bytes()).sum();
            compaction.finish_bucket(bytes.saturating_sub(throttle.read_bytes()));
        }
        if matches!(made, Err(Halt::Closed)) && job.stop_signal.is_raised() {
            return requester.check_running(self);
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

    /// Writes the output of a job. Returns the rows and bytes of the new run.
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
        self.write_merged(&job.input, &mut writer, move |bytes| throttle.wait_for_turn(bytes))?;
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
        inner.reservations.release(job.number);
        inner.drop_obsolete_tombstones();
        self.update_run_counts(inner);
    }

    /// Removes the runs that cold runs cover or that compactions have replaced, unless a scan still reads them.
    pub(in crate::vnode) fn remove_needless_runs(&self) -> Result<(), Halt> {
        let _open = self.changing_runs.read_recursive();
        self.check_running()?;
        self.retire_covered_runs();
        // The clones keep other threads from choosing the same runs.
        let free: Vec<Arc<Run>> =
            self.inner.write().retired.iter().filter(|run| Arc::strong_count(run) == 1).cloned().collect();
        if free.is_empty() {
            return Ok(());
        }

        // A run stays listed until its file is gone. After a crash, it would otherwise return without its tombstones,
        // and without a newer run that names it as replaced.
        fail::fail_point!("merge.removing");
        self.halt_on_error(free.iter().try_for_each(|run| run.remove()))?;
        fail::fail_point!("merge.removed", |_| std::process::abort());
        let mut inner = self.inner.write();
        inner.retired.retain(|run| !free.iter().any(|removed| Arc::ptr_eq(removed, run)));
        inner.drop_obsolete_tombstones();
        Ok(())
    }

    /// Returns one retention delete for each relation that still has rows in expired time buckets. A bucket has expired
    /// if it ends before the timestamp `floor`. The caller must propose them through the log, so that all replicas
    /// delete the same rows regardless of their clocks. Plain (relational) tables never expire.
    #[must_use]
    pub fn retention_deletes(&self, floor: i64) -> Vec<Operation> {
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

    /// Returns a range with the rows that [`Self::retention_deletes`] would delete although the subscriber of the
    /// database may lack them. With `only`, it considers just that relation.
    #[must_use]
    pub fn find_unsent_expired_rows(&self, only: Option<Suid>, floor: i64) -> Option<TimeRange> {
        let inner = self.inner.read();
        let pairing = inner.state.pairing.as_ref()?;
        let hashes = HashRange { first: self.options.hash_begin, last: self.options.hash_end };
        let confirmed = pairing.link(Direction::Out)?.reached_version(hashes);
        let has_rows = |run: &Run| {
            let mut suids = run.header.relations.iter().map(|(suid, ..)| *suid);
            suids.any(|suid| {
                only.is_none_or(|only| only == suid)
                    && !inner.state.dropped.contains(&suid)
                    && !inner.is_fully_deleted(run, suid, u64::MAX)
            })
        };
        inner
            .all_runs()
            .filter(|run| {
                !is_plain_bucket(run.bucket) && bucket_range(run.bucket, self.options.duration_ticks).max < floor
            })
            .filter(|run| run.header.version_max.min(pairing.written) > confirmed && has_rows(run))
            .map(|run| run.header.key_range)
            .reduce(TimeRange::hull)
    }

    /// Updates the run counts that pace compactions and writes, and those of the metrics.
    pub(in crate::vnode) fn update_run_counts(&self, inner: &Inner) {
        let all = inner.runs.values().map(Vec::len).sum();
        let fullest = inner.runs.values().map(Vec::len).max().unwrap_or(0);
        self.metrics.set_run_counts(all, fullest);
        let crowded = inner.runs.iter().filter(|(_, runs)| runs.len() > 1);
        self.backpressure.set_run_count(crowded.map(|(bucket, _)| inner.count_future_runs(*bucket)).max().unwrap_or(0));
    }

    /// Requests a background compaction if one has become due, for example because a bucket went cold or a replaced run
    /// can be removed. Call it about once a second.
    pub(crate) fn request_due_compaction(&self) {
        self.inner.write().rounds += 1;
        let is_wanted = {
            let inner = self.inner.read();
            !inner.retired.is_empty()
                || inner.list_uncounted_runs().next().is_some()
                || inner.pick_due(&self.options, u64::MAX).is_some()
        };
        if is_wanted {
            self.env.scheduler().request_compaction(self.work_handle());
        }
        if self.backpressure.run_limit_percent() >= URGENT_PERCENT {
            self.env.scheduler().hurry();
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
}
