//! Performs one dnode's part of a backup. The files of its vnodes are linked into a scratch folder and uploaded from
//! there.

use std::collections::BTreeMap;
use std::sync::Arc;

use archive::{Blob, BlobIndex, Chunking, RunBackup, VgroupBackup, total_blob_bytes};
use model::{Result, VgroupId, error};
use storage::vnode::{Export, ExportedRun};

use super::BackupService;
use crate::catalog::recovery::backups;
use crate::peers::recovery::{BackupAttempt, LogBound, TaskResponse};
use crate::vgroup::halt_to_error;
use crate::vnodes::files::run_disk_io;
use crate::vnodes::scratch::ScratchDir;

/// The vnode files that this dnode has set aside for one attempt of a backup.
pub(crate) struct BackupExports {
    attempt: BackupAttempt,
    vnodes: BTreeMap<VgroupId, (Export, ScratchDir)>,
    /// Guards that stop Raft from purging the vnodes' logs. The backup must still upload the entries that are newer
    /// than the exported files.
    log_holds: Vec<Arc<()>>,
}

impl BackupService {
    /// Sets the files of the given vgroups aside for a backup attempt, and retains their logs until they are uploaded.
    pub(crate) async fn export_vnodes(&self, attempt: BackupAttempt, vgroups: Vec<VgroupId>) -> Result<()> {
        self.router.refresh().await?;
        let mut exports = BackupExports { attempt, vnodes: BTreeMap::new(), log_holds: Vec::new() };
        let mut bytes = 0;
        for vgroup in vgroups {
            let replica = self.vnodes.require_replica(vgroup)?;
            exports.log_holds.push(replica.group.store.block_purge());
            let vnode = replica.shard.vnode().map_err(halt_to_error)?;
            let folder = self.vnodes.create_scratch_dir(vgroup, "backup")?;
            let (export, folder) = run_disk_io(move || Ok((vnode.export(&folder.0)?, folder))).await?;
            let files = export.runs.iter().map(|run| &run.file.path).chain([&export.meta]);
            bytes += files.filter_map(|path| path.metadata().ok()).map(|file| file.len()).sum::<u64>();
            exports.vnodes.insert(vgroup, (export, folder));
        }
        self.progress.job_progress(attempt.transaction).set(0, bytes);
        self.exports.lock().insert(attempt.transaction, exports);
        Ok(())
    }

    /// Uploads the files that [`Self::export_vnodes`] set aside, and each vgroup's log up to its end position in
    /// `bounds`. Skips the data files of the previous backup (`before`) that are still in the object store.
    pub(crate) async fn upload_vnodes(
        &self,
        attempt: BackupAttempt,
        bounds: Vec<LogBound>,
        mut before: Vec<RunBackup>,
    ) -> Result<TaskResponse> {
        let lost_error =
            || error!(CannotConnectNow, "dnode {} lost the files prepared for this backup", self.context.dnode().0);
        let exports = self.exports.lock().remove(&attempt.transaction);
        let BackupExports { mut vnodes, log_holds: holds, .. } =
            exports.filter(|exports| exports.attempt == attempt).ok_or_else(lost_error)?;
        let catalog = self.context.catalog();
        let (_, backup) = backups(&catalog).find(|(id, _)| *id == attempt.transaction).ok_or_else(lost_error)?;
        let archive = self.stores.open_store(&backup.options.url)?;
        archive.join_backup(&backup.id).await?;
        let known = if backup.options.full { BlobIndex::default() } else { archive.list_readable_blobs().await? };

        // Upload the logs first. They cannot be purged until then, and the files may take hours.
        let mut pending = Vec::with_capacity(bounds.len());
        for bound in bounds {
            let (export, folder) = vnodes.remove(&bound.vgroup).ok_or_else(lost_error)?;
            let after = export.position.ok_or_else(lost_error)?;
            let (log, _) = self.shipper.upload_log(after, bound, |blob| archive.put_blob(blob, &known)).await?;
            #[cfg(test)]
            let log =
                if crate::tests::simulation::rules::SafetyRule::BackupsIncludeLog.is_broken() { vec![] } else { log };
            pending.push((bound.vgroup, export, log, folder));
        }
        drop(holds);

        // Files that an earlier attempt of this backup has uploaded are skipped too.
        let progress = self.progress.job_progress(attempt.transaction);
        let throttle = &self.stores.throttle;
        let mut parts = Vec::new();
        before.extend(progress.uploaded.lock().iter().cloned());
        let mut stored = find_stored_runs(before, &known);

        let cold: Vec<_> = pending
            .iter()
            .flat_map(|(vgroup, export, ..)| export.cold.iter().map(|run| (*vgroup, run.clone())))
            .collect();
        let cold_bytes = self.copy_cold_runs(&archive, &cold, backup.options.full).await?;

        for (vgroup, export, log, _folder) in pending {
            let mut runs = Vec::with_capacity(export.runs.len());
            for ExportedRun { file, rows, times } in export.runs {
                let same = file.origin.as_ref().and_then(|origin| stored.remove(origin));
                let is_new = same.is_none();
                let blobs = match same.inspect(|blobs| progress.add(total_blob_bytes(blobs))) {
                    Some(blobs) => blobs,
                    None => {
                        archive.put_file(&file.path, Chunking::Fixed, &known, throttle, &progress.done_bytes).await?
                    }
                };
                let run = RunBackup { pieces: blobs, origin: file.origin, rows, times };
                progress.uploaded.lock().extend(is_new.then(|| run.clone()));
                runs.push(run);
                // Remove the link now, so that a run that compaction has replaced frees its disk space as early as
                // possible.
                run_disk_io(move || Ok(std::fs::remove_file(file.path).ok())).await?;
            }
            let meta = archive
                .put_file(&export.meta, Chunking::ContentDefined, &known, throttle, &progress.done_bytes)
                .await?;
            parts.push(VgroupBackup { vgroup, dnode: self.context.dnode(), meta, runs, log });
        }

        let bytes = known.uploaded_bytes() + cold_bytes;
        let cold = Vec::from_iter(cold.into_iter().map(|(vgroup, run)| (vgroup, run.objects)));
        Ok(if cold.is_empty() {
            TaskResponse::Uploaded(parts, bytes)
        } else {
            TaskResponse::UploadedWithCold(parts, bytes, cold)
        })
    }

    /// Copies the cold runs that are in other stores than `archive`. Returns the bytes that it has uploaded.
    async fn copy_cold_runs(
        &self,
        archive: &archive::Archive,
        runs: &[(VgroupId, model::cold::ColdRun)],
        is_full: bool,
    ) -> Result<u64> {
        let foreign: BTreeMap<_, _> = runs
            .iter()
            .filter(|(_, run)| run.location.url != archive.url())
            .map(|(_, run)| (run.objects.id, run))
            .collect();
        let known =
            if is_full || foreign.is_empty() { Default::default() } else { archive.list_readable_cold_runs().await? };
        let mut bytes = 0;
        for run in foreign.into_values() {
            if archive.is_encrypted() && !run.location.is_encrypted {
                return Err(error!(
                    ObjectNotInPrerequisiteState,
                    "the backup must be encrypted, but some rows in cold storage are not yet"
                )
                .with_hint("OFFLOAD DATABASE encrypts them"));
            }
            let source = self.stores.open_store(&run.location.url)?;
            match archive.copy_cold_run(&source, &run.objects, &known, &self.stores.throttle).await {
                // The manifest records the run as lost.
                Err(error) if archive::is_unreadable_object(&error) => {
                    tracing::error!(%error, "a cold run cannot be backed up")
                }
                copied => bytes += copied?,
            }
        }
        Ok(bytes)
    }
}

/// Returns the blobs of those files of earlier backups that are still whole, by the origin of the file.
pub(super) fn find_stored_runs(before: Vec<RunBackup>, known: &BlobIndex) -> BTreeMap<String, Vec<Blob>> {
    let stored = before.into_iter().filter(|run| run.pieces.iter().all(|blob| known.contains(blob)));
    stored.filter_map(|run| Some((run.origin?, run.pieces))).collect()
}
