//! Merges runs into a new cold run, and copies cold runs back to the local disk.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use model::cold::{ColdLocation, ColdObjects, ColdOp, ColdRun, ColdRunId};
use model::error;

use super::reader::require_cache;
use super::state::describe;
use super::writer::ColdWriter;
use super::{ColdAccess, UploadPlan};
use crate::Halt;
use crate::vnode::Vnode;
use crate::vnode::read::layers::VersionGaps;
use crate::vnode::runs::rewrite::MergeInput;
use crate::vnode::runs::run::{Run, RunHeader};
use crate::vnode::runs::run_writer::RunWriter;
use crate::vnode::runs::throttle::Requester;

impl Vnode {
    /// Uploads a bucket as the run `id`, whose [`ColdOp::Begin`] is applied. Returns the entry that publishes it.
    /// Blocks.
    ///
    /// # Errors
    ///
    /// If the disk or the store fails, or the [`ColdAccess`] is cancelled.
    pub fn upload_cold_run(&self, plan: UploadPlan, id: ColdRunId, location: ColdLocation) -> Result<ColdOp, Halt> {
        self.flush()?;
        let UploadPlan { bucket, replaces } = plan;
        let (input, gaps, covered) = {
            let inner = self.inner.read();
            let is_input = |run: &&Arc<Run>| run.cold().is_none_or(|cold| replaces.contains(&cold.run.objects.id));
            let runs: Vec<Arc<Run>> = inner.bucket_runs(bucket).filter(is_input).cloned().collect();
            let gaps = inner.version_gaps(bucket, &runs, inner.durable_horizon);
            (inner.select_live_rows(runs), gaps, inner.durable_horizon)
        };
        let cache = require_cache(self.env.cold())?;
        let access = ColdAccess::current();
        let mut output = ColdWriter::new(&*cache.options.store, &location.url, id, &access.cancelled);
        let mut writer = self.create_writer((bucket, 0), covered, gaps).with_file(Box::new(&mut output));
        self.transfer_rows(&input, &mut writer)?;
        let Some((_, header)) = writer.finish()? else {
            // Otherwise the deleted local rows would be due again and again.
            drop(input);
            self.compact_bucket(bucket, &Requester::Caller)?;
            self.remove_needless_runs()?;
            return Ok(ColdOp::Publish { id, run: None, replaces });
        };
        // The keys of a chunk are not times.
        let times = if crate::vnode::keys::is_plain_bucket(bucket) { model::TimeRange::NONE } else { header.key_range };
        let objects = ColdObjects { id, sizes: output.sizes, rows: header.rows, times };
        let run = ColdRun {
            objects,
            location,
            bucket,
            header: header.encode(),
            covered,
            is_recalled: false,
            stored_suids: None,
        };
        Ok(ColdOp::Publish { id, run: Some(Box::new(run)), replaces })
    }

    /// Returns whether [`Vnode::download_cold_run`] has work.
    #[must_use]
    pub fn has_recalled_runs(&self) -> bool {
        self.inner.read().state.cold.runs.values().any(|run| run.is_recalled)
    }

    /// Replaces one recalled run with a local copy, and returns whether there was one. Each replica does so at its own
    /// pace, so none ever depends on a copy that only others have. Blocks.
    ///
    /// # Errors
    ///
    /// As [`Vnode::upload_cold_run`], or if the disk has no room.
    pub fn download_cold_run(&self) -> Result<bool, Halt> {
        if !self.has_recalled_runs() {
            return Ok(false);
        }
        self.flush()?;

        let (cold, input, number, horizon) = {
            let mut inner = self.inner.write();
            let Some(cold) = inner.cold.buckets.values().flatten().find(|run| describe(run).is_recalled).cloned()
            else {
                return Ok(false);
            };
            inner.next_run += 1;
            (Arc::clone(&cold), inner.select_live_rows(vec![cold]), inner.next_run - 1, inner.durable_horizon)
        };

        // The copy is written without the lock, so the cold run may be removed meanwhile.
        if !self.env.has_room_for(cold.bytes()) {
            return Err(Halt::Cold(error!(DiskFull, "the disk has no room for the rows from cold storage")));
        }
        let mut writer = self.create_writer((cold.bucket, number), horizon, VersionGaps::above(0));
        self.transfer_rows(&input, &mut writer)?;
        let copy = writer.finish()?;

        let id = describe(&cold).objects.id;
        let _open = self.changing_runs.read_recursive();
        self.check_running()?;
        // While the cold run exists, so do the tombstones that its copy needs. The lock keeps it until the copy is in.
        let mut inner = self.inner.write();
        match copy {
            Some((file, _)) if !inner.state.cold.runs.contains_key(&id) => self.store.discard(&[file]),
            Some((file, header)) => {
                self.halt_on_error(self.store.ingest(&[file]))?;
                inner.add_run(Run::new(
                    (cold.bucket, number),
                    header,
                    &self.store,
                    self.env.headers(),
                    &self.display_name(),
                ));
                self.update_run_counts(&inner);
            }
            None => {}
        }
        inner.remove_cold_run(id);
        Ok(true)
    }

    fn create_writer(&self, place: (i32, u32), deletes_applied: u64, gaps: VersionGaps) -> RunWriter<'_> {
        let header = RunHeader { is_final: true, ..RunHeader::new(None, deletes_applied, 0, Vec::new()) };
        RunWriter::new(&*self.store, place, &self.options, header, gaps)
    }

    /// Merges rows that are read only once, until the [`ColdAccess`] is cancelled.
    pub(in crate::vnode) fn transfer_rows(&self, input: &MergeInput, writer: &mut RunWriter<'_>) -> Result<(), Halt> {
        let access = ColdAccess::current();
        access.bypasses_disk.store(true, Ordering::Relaxed);
        self.write_merged(input, writer, move |_| access.check_not_cancelled().map_err(Halt::Cold))
    }
}
