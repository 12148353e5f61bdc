//! The cold runs of a vnode, and the log entries that change them.
//!
//! Replicas have different files, but equal series ids and row versions. So each can tell by versions alone which of
//! its own runs a cold run makes needless. A local run that also has newer rows stays whole, and its duplicates merge
//! away: rows must not be filtered by version, because a merged row carries older cells.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::cold::{ColdOp, ColdRun, ColdRunId};
use model::command::{ApplyOutcome, Entry, Position, Rejection};
use serde::{Deserialize, Serialize};

use super::ColdReader;
use crate::Halt;
use crate::kv::MetaBatch;
use crate::vnode::runs::run::Run;
use crate::vnode::{Inner, Vnode, meta};

/// An upload that was announced, and is neither published nor aborted.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct OpenUpload {
    pub(crate) id: ColdRunId,
    pub(crate) bucket: i32,
    /// The upload may hold rows that later deletes hide, so tombstones above this version are kept.
    pub(crate) horizon: u64,
}

/// The stored part of a vnode's cold state.
#[derive(Default)]
pub(crate) struct ColdState {
    pub(crate) runs: BTreeMap<ColdRunId, Arc<ColdRun>>,
    pub(crate) upload: Option<OpenUpload>,
    /// The runs and uploads that have changed since the last flush began.
    dirty: BTreeSet<ColdRunId>,
    /// Those whose change the running flush writes.
    flushing: BTreeSet<ColdRunId>,
}

/// The changes of a [`ColdState`] that one flush writes.
pub(crate) struct ColdChanges {
    runs: Vec<(ColdRunId, Option<Arc<ColdRun>>)>,
    /// The record `B`, which exists as long as there is any cold state.
    upload: Option<Option<OpenUpload>>,
}

impl ColdState {
    pub(crate) fn is_empty(&self) -> bool {
        self.runs.is_empty() && self.upload.is_none()
    }

    pub(crate) fn is_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    fn is_flushed(&self, id: ColdRunId) -> bool {
        !self.dirty.contains(&id) && !self.flushing.contains(&id)
    }

    pub(crate) fn take_changes(&mut self) -> Option<ColdChanges> {
        self.flushing = std::mem::take(&mut self.dirty);
        let runs: Vec<_> = self.flushing.iter().map(|id| (*id, self.runs.get(id).cloned())).collect();
        (!runs.is_empty()).then(|| ColdChanges { runs, upload: (!self.is_empty()).then_some(self.upload) })
    }

    pub(crate) fn finish_flush(&mut self) {
        self.flushing.clear();
    }

    fn set_upload(&mut self, upload: Option<OpenUpload>) {
        self.dirty.extend(upload.or(self.upload).map(|upload| upload.id));
        self.upload = upload;
    }
}

impl ColdChanges {
    pub(crate) fn encode(&self, batch: &mut MetaBatch) {
        meta::put_or_delete(batch, b'B', &[], self.upload.as_ref());
        for (id, run) in &self.runs {
            meta::put_or_delete(batch, b'C', [id.root, id.number].map(u64::to_be_bytes).as_flattened(), run.as_ref());
        }
    }
}

/// The handles of a vnode's cold runs.
#[derive(Default)]
pub(crate) struct OpenColdRuns {
    /// The runs of each bucket, from oldest to newest.
    pub(crate) buckets: BTreeMap<i32, Vec<Arc<Run>>>,
    /// Removed runs that a scan, a backup or the flushed state may still need.
    released: Vec<Arc<Run>>,
}

impl OpenColdRuns {
    /// Returns all runs that must stay in their store.
    pub(crate) fn needed(&self) -> impl Iterator<Item = &Arc<Run>> {
        self.buckets.values().flatten().chain(&self.released)
    }
}

/// Returns the description of a run that is known to be cold.
pub(super) fn describe(run: &Run) -> &Arc<ColdRun> {
    &run.cold().expect("the run is cold").run
}

impl Inner {
    fn add_cold_run(&mut self, run: Arc<Run>) {
        let runs = self.cold.buckets.entry(run.bucket).or_default();
        runs.push(run);
        runs.sort_by_key(|run| (describe(run).covered, describe(run).objects.id));
        self.run_indexes.get_mut().clear();
    }

    pub(super) fn remove_cold_run(&mut self, id: ColdRunId) {
        let Some(bucket) = self.state.cold.runs.remove(&id).map(|run| run.bucket) else { return };
        self.state.cold.dirty.insert(id);
        let mut runs = self.cold.buckets.remove(&bucket).unwrap_or_default();
        self.cold.released.extend(runs.extract_if(.., |run| describe(run).objects.id == id));
        self.cold.buckets.extend((!runs.is_empty()).then_some((bucket, runs)));
        self.run_indexes.get_mut().clear();
    }

    pub(super) fn forget_released_runs(&mut self) {
        self.cold
            .released
            .retain(|run| Arc::strong_count(run) > 1 || !self.state.cold.is_flushed(describe(run).objects.id));
    }

    /// Returns the cold runs that make a local run needless.
    pub(super) fn find_covering<'a>(&'a self, local: &'a Run) -> impl Iterator<Item = ColdRunId> {
        let runs = self.cold.buckets.get(&local.bucket).into_iter().flatten().map(|run| describe(run));
        runs.filter(|run| !run.is_recalled && local.header.version_max <= run.covered).map(|run| run.objects.id)
    }
}

impl Vnode {
    fn open_cold_run(&self, run: Arc<ColdRun>) -> Result<Arc<Run>, Halt> {
        let reader = ColdReader { run, precision: self.options.precision, cache: Arc::clone(self.env.cold()) };
        Run::open_cold(reader, self.env.headers())
    }

    /// Creates the handles of the runs in the stored state.
    pub(in crate::vnode) fn open_cold_runs(&self, inner: &mut Inner) -> Result<(), Halt> {
        for run in inner.state.cold.runs.clone().into_values() {
            inner.add_cold_run(self.open_cold_run(run)?);
        }
        Ok(())
    }

    fn put_cold_run(&self, inner: &mut Inner, run: ColdRun) -> Result<(), Halt> {
        let id = run.objects.id;
        let run = self.open_cold_run(Arc::new(run))?;
        inner.remove_cold_run(id);
        inner.state.cold.runs.insert(id, Arc::clone(describe(&run)));
        inner.state.cold.dirty.insert(id);
        inner.add_cold_run(run);
        Ok(())
    }

    /// Aborts any upload, and edits all descriptions. Removes the runs for which `edit` returns false.
    fn edit_runs(&self, inner: &mut Inner, edit: impl Fn(&mut ColdRun) -> bool) -> Result<(), Halt> {
        inner.state.cold.set_upload(None);
        for (id, run) in inner.state.cold.runs.clone() {
            let mut run = Arc::unwrap_or_clone(run);
            if edit(&mut run) { self.put_cold_run(inner, run)? } else { inner.remove_cold_run(id) }
        }
        Ok(())
    }

    /// Edits the cold runs of a vnode that is being restored, and removes those for which `edit` returns false.
    ///
    /// # Errors
    ///
    /// If a description is damaged.
    pub fn edit_cold_runs(&self, edit: impl Fn(&mut ColdRun) -> bool) -> Result<(), Halt> {
        self.edit_runs(&mut self.inner.write(), edit)
    }

    /// Applies an entry that has only `operation`. It leaves the clock and the epoch alone, because a standby has other
    /// such entries than its source, but must assign the same versions.
    pub(in crate::vnode) fn apply_cold(
        &self,
        position: Position,
        entry: &Entry,
        operation: &ColdOp,
    ) -> Result<ApplyOutcome, Halt> {
        let inner = &mut *self.inner.write();
        if inner.state.applied.is_some_and(|applied| position.index <= applied.index) {
            return Ok(inner.outcome_of(entry));
        }
        inner.state.applied = Some(position);
        if entry.database != self.options.database || entry.epoch < inner.state.epoch {
            return Ok(ApplyOutcome::Rejected(Rejection::WrongVgroup));
        }
        match operation {
            ColdOp::Begin(id, bucket) => {
                let upload = OpenUpload { id: *id, bucket: *bucket, horizon: inner.state.horizon() };
                inner.state.cold.set_upload(Some(upload));
            }
            ColdOp::Publish { id, .. } if inner.state.cold.upload.is_none_or(|upload| upload.id != *id) => {
                return Ok(ApplyOutcome::Rejected(Rejection::Stale));
            }
            ColdOp::Publish { run, replaces, .. } => {
                run.iter().try_for_each(|run| self.put_cold_run(inner, ColdRun::clone(run)))?;
                replaces.iter().for_each(|id| inner.remove_cold_run(*id));
                inner.state.cold.set_upload(None);
            }
            ColdOp::Remove(ids) => ids.iter().for_each(|id| inner.remove_cold_run(*id)),
            ColdOp::Recall => self.edit_runs(inner, |run| {
                run.is_recalled = true;
                true
            })?,
        }
        Ok(ApplyOutcome::Done(model::write::Effect::default()))
    }

    /// Retires the local runs that a durable cold run covers, unless they are being compacted.
    pub(in crate::vnode) fn retire_covered_runs(&self) {
        let inner = &mut *self.inner.write();
        let is_covered = |run: &&Arc<Run>| {
            inner.find_covering(run).any(|id| inner.state.cold.is_flushed(id)) && !inner.reservations.is_reserved(run)
        };
        for run in inner.runs.values().flatten().filter(is_covered).cloned().collect::<Vec<_>>() {
            inner.retire_runs(run.bucket, &[run]);
            self.update_run_counts(inner);
        }
    }

    /// Makes the applied cold state durable, and deletes the local runs that it makes needless. Blocks.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    pub fn delete_offloaded_runs(&self) -> Result<(), Halt> {
        let (has_unflushed, has_covered) = {
            let inner = self.inner.read();
            let is_unflushed = |run: &Arc<Run>| !inner.state.cold.is_flushed(describe(run).objects.id);
            (
                inner.cold.needed().any(is_unflushed),
                inner.runs.values().flatten().any(|run| inner.find_covering(run).next().is_some()),
            )
        };
        if has_unflushed || has_covered {
            self.flush()?;
            self.remove_needless_runs()?;
        }
        Ok(())
    }
}
