//! Performs one dnode's part of a restore.
//!
//! Each replica is built from the files of a base backup and opened as its original vgroup. The archived entries are
//! then replayed, including any splits of the vgroup. Finally it becomes a vnode of the new database.
//!
//! Applying entries is deterministic, so all replicas end up identical without communicating.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use archive::{
    Archive, ClockSetback, Replay, ReplayRange, ReplayTarget, RestorePlan, VgroupBackup, format_time_ms,
    total_blob_bytes,
};
use bytes::Bytes;
use model::catalog::Vgroup;
use model::command::{COUNTER_BITS, Entry, LogConsumer, Operation, SourcePosition, Stamp};
use model::recovery::{RecoveryChange, Restore};
use model::schema::{Relation, RelationKind};
use model::{Error, Result, SqlState, Suid, VgroupId, error};
use storage::Halt;
use storage::vnode::{Bookmarks, IdRemap, ResolvedKeys, StorageEnv, Vnode, VnodeOptions};
use storage::wal::Position;

use super::RestoreService;
use crate::backup::progress::JobProgress;
use crate::catalog::recovery::restores;
use crate::vgroup::cold_access::ColdWorker;
use crate::vnodes::files::{INITIAL_POSITION, run_disk_io};
use crate::vnodes::replica_config::vnode_options;
use crate::vnodes::scratch::ScratchDir;
use crate::wal_archive::log_shipping::decode_log_blob;
use crate::world::spawn_task;

impl RestoreService {
    /// Returns the replicas of a restore that this dnode still has to build.
    pub(crate) fn replicas_to_restore<'a>(&'a self, restore: &'a Restore) -> impl Iterator<Item = (&'a Vgroup, u64)> {
        restore.slice.vgroups.iter().filter_map(|vgroup| {
            let replica = vgroup.vnodes().find(|replica| replica.dnode == self.context.dnode())?;
            (!restore.built.contains_key(&replica.id)).then_some((vgroup, replica.id))
        })
    }

    /// Builds this dnode's replicas for a restore transaction, and fails the transaction if that is not possible.
    pub(crate) async fn restore_replicas(self: &Arc<Self>, transaction: u64) {
        let catalog = self.context.catalog();
        let Some((_, restore)) = restores(&catalog).find(|(id, _)| *id == transaction) else { return };
        if let Err(error) = self.try_restore_replicas(transaction, restore).await {
            self.progress.fail_job(transaction, error).await;
        }
    }

    async fn try_restore_replicas(self: &Arc<Self>, transaction: u64, restore: &Arc<Restore>) -> Result<()> {
        let archive = self.stores.open_store(&restore.options.url)?;
        let mut pin = Some(self.stores.pin_backup(&archive, &restore.point.backup).await);
        let plan = self.progress.retry_transient(transaction, || archive.load_plan(&restore.point)).await?;
        self.progress.retry_transient(transaction, || self.cold.attach(restore, &plan)).await?;
        let builder =
            VnodeRestorer { service: self, restore, archive, plan, progress: self.progress.job_progress(transaction) };

        // Add up the download sizes first, to report progress. The first range is the backup's own log, which `blobs`
        // includes.
        let mut replicas = Vec::new();
        for (vgroup, replica) in self.replicas_to_restore(restore) {
            let (part, ranges) = builder.plan.replay_ranges(vgroup.hash_begin)?;
            replicas.push((
                vgroup,
                replica,
                total_blob_bytes(part.blobs().chain(ranges[1..].iter().flat_map(|range| range.log))),
            ));
        }

        let mut done_bytes = 0;
        let total_bytes = replicas.iter().map(|(.., bytes)| bytes).sum();
        let last = replicas.last().map(|(_, replica, _)| *replica);
        for (vgroup, replica, bytes) in replicas {
            let build = || {
                builder.progress.set(done_bytes, total_bytes);
                builder.restore_replica(vgroup)
            };
            let built = RecoveryChange::Built {
                transaction,
                replica,
                damaged: self.progress.retry_transient(transaction, build).await?,
            };
            // Release the pin first, because the last report ends this job and may end the statement.
            if let Some(pin) = pin.take_if(|_| Some(replica) == last) {
                pin.release().await;
            }
            self.progress.retry_transient(transaction, || self.router.apply_recovery_change(built.clone())).await?;
            done_bytes += bytes;
        }
        Ok(())
    }
}

/// Builds the vnodes of one restore from its base backup and archived entries.
pub(super) struct VnodeRestorer<'a> {
    pub(super) service: &'a Arc<RestoreService>,
    pub(super) restore: &'a Arc<Restore>,
    pub(super) archive: Archive,
    pub(super) plan: RestorePlan,
    pub(super) progress: Arc<JobProgress>,
}

impl VnodeRestorer<'_> {
    /// Builds and installs this dnode's replica of a vgroup. Returns a notice for each damaged object that was skipped.
    async fn restore_replica(&self, vgroup: &Vgroup) -> Result<Vec<String>> {
        let _turn = self.service.rebuilding.acquire().await;
        let (draft, damaged) = self.restore_vnode(vgroup).await?;
        // Run in a separate task, so that it finishes even if the caller is cancelled.
        let installed = spawn_task(install_restored_vnode(
            Arc::clone(self.service),
            draft,
            Arc::clone(self.restore),
            vgroup.clone(),
        ));
        installed.await.map_err(Error::internal)??;
        Ok(damaged)
    }

    /// Rebuilds one vgroup's data in a temporary vnode, by downloading its base backup and replaying the archived log
    /// up to the restore time. Also returns a notice for each damaged object that was skipped.
    pub(super) async fn restore_vnode(&self, vgroup: &Vgroup) -> Result<(RestoringVnode, Vec<String>)> {
        let (part, ranges) = self.plan.replay_ranges(vgroup.hash_begin)?;
        let mut damaged = Vec::new();
        let draft = self.download_base_backup(vgroup.id, part, ranges[0].vgroup, &mut damaged).await?;
        self.attach_cold_runs(&draft.vnode, &mut damaged).await?;
        let mut draft = self.replay_log(draft, &ranges, &mut damaged).await?;
        // The last split may have happened after the last entry.
        if let Some(last) = ranges.last().map(|range| range.vgroup.clone()) {
            draft = run_disk_io(move || draft.apply_split(&last)).await?;
        }
        while draft.vnode.has_recalled_runs() {
            let vnode = Arc::clone(&draft.vnode);
            ColdWorker::default().run(move || vnode.download_cold_run()).await?;
        }
        if !damaged.is_empty() {
            let restore = Arc::clone(self.restore);
            draft = run_disk_io(move || draft.delete_torn_rows(&restore).map(|()| draft)).await?;
        }
        Ok((draft, damaged))
    }

    /// Points a restored vnode's cold runs to the store of the backup, after checking that they are there. To skip
    /// damage, it must read them.
    async fn attach_cold_runs(&self, vnode: &Vnode, damaged: &mut Vec<String>) -> Result<()> {
        let runs: Vec<_> = vnode.cold_usage(None).runs.into_values().flatten().collect();
        let listing = if runs.is_empty() { Default::default() } else { self.archive.list_readable_cold_runs().await? };
        let mut skipped = BTreeSet::new();
        for run in &runs {
            if let Err(error) = self.archive.verify_cold_run(&listing, run, self.restore.options.skip_damaged).await {
                if archive::is_unreadable_object(&error)
                    && self.service.is_taking_over.load(std::sync::atomic::Ordering::Acquire)
                {
                    tracing::error!(%error, "queries on a lost cold run fail until it is put back or deleted");
                    continue;
                }
                skipped.insert(run.id);
                self.skip_damaged(
                    error,
                    archive::RunBackup::from(run).describe(self.restore.slice.database.options.precision),
                    damaged,
                )?;
            }
        }
        let edited = vnode.edit_cold_runs(|run| {
            self.archive.url().clone_into(&mut run.location.url);
            run.is_recalled |= self.restore.options.downloads_cold;
            !skipped.contains(&run.objects.id)
        });
        edited.map_err(crate::vgroup::halt_to_error)
    }

    /// Handles an error from reading a backup. If it is corruption and the restore has `DAMAGED = 'skip'`, adds a
    /// notice about the `lost` data to `damaged`. Otherwise returns the error.
    fn skip_damaged(&self, error: Error, lost: String, damaged: &mut Vec<String>) -> Result<()> {
        if error.state() != SqlState::DataCorrupted {
            return Err(error);
        }
        if !self.restore.options.skip_damaged {
            let way_out = "Restore from another backup, or use WITH (DAMAGED = 'skip') to restore the undamaged data";
            return Err(error.with_detail(format!("The damage affects {lost}.")).with_hint(way_out));
        }
        damaged.push(format!("skipped damaged data in the object store: {lost}"));
        Ok(())
    }

    async fn download_base_backup(
        &self,
        id: VgroupId,
        part: &VgroupBackup,
        source: &Vgroup,
        damaged: &mut Vec<String>,
    ) -> Result<RestoringVnode> {
        let Self { service, archive, progress, .. } = self;
        let to_error = |why: std::io::Error| {
            error!(DiskFull, "cannot restore a vgroup on dnode {}: {why}", service.context.dnode().0)
        };
        let mut claim = service.storage.space.claim(total_blob_bytes(part.blobs())).map_err(to_error)?;

        let folder = service.vnodes.create_scratch_dir(id, "restore")?;
        let blobs: Vec<_> = part.meta.iter().chain(part.runs.iter().flat_map(|run| &run.pieces)).collect();
        let mut files = archive.read_ahead(blobs, service.stores.throttle.memory_bytes());
        let meta = folder.0.join("meta");
        let mut runs = Vec::new();
        files.next_file(part.meta.len(), &meta, &progress.done_bytes).await.map_err(|error| {
            error.with_detail(format!(
                "The object holds the table metadata of vgroup {}, which cannot be skipped.",
                source.id.0
            ))
        })?;

        let database = &self.restore.slice.database;
        for (number, run) in part.runs.iter().enumerate() {
            let path = folder.0.join(format!("run-{number}"));
            let lost = format!("{} in vgroup {}", run.describe(database.options.precision), source.id.0);
            match files.next_file(run.pieces.len(), &path, &progress.done_bytes).await {
                Ok(()) => runs.push(path),
                Err(error) => self.skip_damaged(error, lost, damaged)?,
            }
            claim.spend(total_blob_bytes(&run.pieces)).map_err(to_error)?;
        }

        let options = VnodeOptions {
            vgroup: id,
            database: source.database,
            ..vnode_options(&service.context.settings, database, source)
        };
        // Use a smaller memtable, because the dnode does not flush this vnode under memory pressure.
        let options = VnodeOptions { flush_bytes_max: options.flush_bytes_max / 2, ..options };
        let source = source.id;
        let env = Arc::clone(&service.storage.env);
        let live_relations = self.restore.suids.keys().copied().collect();
        run_disk_io(move || {
            let directory = folder.0.join(source.0.to_string());
            Vnode::import(&directory, &meta, &runs, &options, &env)?;
            let vnode = Vnode::open(&directory, options.clone(), Arc::clone(&env))?;
            Ok(RestoringVnode { vnode, source, options, env, live_relations, folder })
        })
        .await
    }

    async fn replay_log(
        &self,
        mut draft: RestoringVnode,
        ranges: &[ReplayRange<'_>],
        damaged: &mut Vec<String>,
    ) -> Result<RestoringVnode> {
        let blobs: Vec<_> = ranges.iter().flat_map(|range| range.log.iter().map(move |blob| (range, blob))).collect();
        let bytes_max = self.service.stores.throttle.memory_bytes();
        let mut contents = self.archive.read_ahead(ranges.iter().flat_map(|range| range.log), bytes_max);
        let mut last_full_ms = None;
        for (range, blob) in blobs {
            // How much space the log takes as rows is not known in advance.
            self.service.storage.check_not_full()?;
            let content = match contents.next_blob().await {
                Ok(content) => content,
                Err(error) => {
                    let lost =
                        format!("the writes to vgroup {} after {}", range.vgroup.id.0, format_time_ms(range.since_ms));
                    return self.skip_damaged(error, lost, damaged).map(|()| draft);
                }
            };
            let source = range.vgroup.clone();
            let target = range
                .target
                .map(|target| (target, *last_full_ms.get_or_insert((draft.vnode.clock() >> COUNTER_BITS) as i64)));
            let setback = range.setback;
            let outcome;
            (outcome, draft) = run_disk_io(move || {
                let draft = draft.apply_split(&source)?;
                Ok((draft.apply_log_blob(content, target, setback)?, draft))
            })
            .await?;
            self.progress.add(blob.bytes);
            match (outcome, setback, range.target) {
                (Replay::Apply, ..) => {}
                (Replay::Refuse, Some(setback), _) => return Err(setback.refusal()),
                (Replay::Refuse, _, Some(target)) => return Err(target.refusal()),
                _ => break,
            }
        }
        Ok(draft)
    }
}

/// A temporary vnode of the original database, to which the archived log is replayed. All its methods block.
pub(super) struct RestoringVnode {
    pub(super) vnode: Arc<Vnode>,
    /// The original vgroup whose entries are being replayed.
    source: VgroupId,
    options: VnodeOptions,
    env: Arc<StorageEnv>,
    /// The relations that existed at the restore's target time, according to the catalog. Replay never drops them. A
    /// DROP that ran after the target time may have an earlier timestamp in the log, which uses the vgroup's clock.
    live_relations: BTreeSet<Suid>,
    folder: ScratchDir,
}

impl RestoringVnode {
    /// Applies the entries of a log blob up to a target, which comes with the last timestamp of the segments before it.
    /// Returns the verdict on the last entry.
    fn apply_log_blob(
        &self,
        blob: Bytes,
        target: Option<(ReplayTarget, i64)>,
        setback: Option<ClockSetback>,
    ) -> Result<Replay, Halt> {
        #[cfg(test)]
        let target = target.filter(|_| !crate::tests::simulation::rules::SafetyRule::RestoresStopAtTarget.is_broken());
        for record in decode_log_blob(blob) {
            let (position, entry) = record?;
            let applied = self.vnode.applied().unwrap_or(INITIAL_POSITION);
            if position == applied || position.index < applied.index {
                continue;
            }
            if position.index != applied.index + 1 {
                return Err(Halt::corrupt(format!(
                    "the archived WAL of vgroup {} is out of sequence: {position} follows {applied}",
                    self.source.0
                )));
            }
            match entry.filter(|entry| !entry.is_cold()) {
                None => self.vnode.apply_blank(position)?,
                Some(mut entry) => {
                    if !entry.is_bookkeeping() && setback.is_some_and(|setback| entry.stamp.millis() > setback.time_ms)
                    {
                        return Ok(Replay::Refuse);
                    }
                    if let Some((target, previous_ms)) = target.filter(|_| !entry.is_bookkeeping())
                        && let verdict @ (Replay::Stop | Replay::Refuse) =
                            target.judge(entry.stamp.millis(), previous_ms)
                    {
                        return Ok(verdict);
                    }
                    entry.operations.retain(|operation| {
                        !matches!(operation, Operation::DropRelation { suid } if self.live_relations.contains(suid))
                    });
                    self.vnode.apply(position, &entry)?;
                }
            }
        }
        Ok(Replay::Apply)
    }

    /// Deletes incomplete rows of plain tables. They arise when an UPDATE is replayed for a row that was in a skipped,
    /// damaged blob. A table with such a row cannot be read.
    fn delete_torn_rows(&self, restore: &Restore) -> Result<(), Halt> {
        let old: BTreeMap<Suid, Suid> = restore.suids.iter().map(|(old, new)| (*new, *old)).collect();
        for relation in
            restore.slice.database.relations.values().filter(|relation| relation.kind == RelationKind::Plain)
        {
            let Some(&suid) = old.get(&relation.suid).filter(|_| relation.has_original_nullability()) else { continue };
            let keys = self.vnode.torn_rows(&Relation { suid, ..Relation::clone(relation) })?;
            if keys.is_empty() {
                continue;
            }
            let names: Vec<_> = relation.list_series().into_iter().map(Into::into).collect();
            let shards: Vec<u32> = keys.iter().map(|id| relation.find_shard(*id).into()).collect();
            let ResolvedKeys { sids, keys, counted } = self.vnode.resolve_keys(suid, &names, &shards, &keys)?;
            let entry = Entry {
                stamp: Stamp::default(),
                database: self.options.database,
                epoch: self.vnode.epoch(),
                operations: vec![Operation::DeleteKeys { suid, sids, keys, counted, second_keys: Vec::new() }],
            };
            let applied = self.vnode.applied().unwrap_or(INITIAL_POSITION);
            self.vnode.apply(Position { index: applied.index + 1, ..applied }, &entry)?;
        }
        Ok(())
    }

    /// Flushes and closes the vnode, and returns the path of a checkpoint with all its data.
    fn checkpoint_and_close(&self) -> Result<PathBuf, Halt> {
        let copy = self.vnode.dir().with_extension("copy");
        self.vnode.flush()?;
        self.vnode.checkpoint(&copy)?;
        self.vnode.close();
        Ok(copy)
    }

    /// Replays a vgroup split on this temporary vnode. `heir` is one of the vgroups that the split created, and only
    /// its tables are kept. Does nothing if the vnode already belongs to `heir`.
    fn apply_split(mut self, heir: &Vgroup) -> Result<Self, Halt> {
        if heir.id != self.source {
            (self.source, self.options.hash_begin, self.options.hash_end) = (heir.id, heir.hash_begin, heir.hash_end);
            let directory = self.folder.0.join(heir.id.0.to_string());
            Vnode::split_off(
                &self.checkpoint_and_close()?,
                &directory,
                &self.options,
                (INITIAL_POSITION, Bytes::new()),
                &self.env,
            )?;
            self.vnode = Vnode::open(&directory, self.options.clone(), Arc::clone(&self.env))?;
        }
        Ok(self)
    }

    fn id_remap(&self, restore: &Restore) -> IdRemap {
        let mut bookmarks = Bookmarks::default();
        if restore.follow.is_none() {
            return IdRemap { suids: Some(restore.suids.clone()), bookmarks };
        }
        let index = self.vnode.applied().unwrap_or(INITIAL_POSITION).index;
        let hlc = self.vnode.clock();
        bookmarks.update(&Operation::SourcePosition(SourcePosition {
            source: LogConsumer::Standby,
            vgroup: self.source,
            index,
            part: 0,
            hlc,
        }));
        IdRemap { suids: None, bookmarks }
    }
}

/// Installs a restored vnode as this dnode's replica of the new vgroup, unless the restore was cancelled.
async fn install_restored_vnode(
    service: Arc<RestoreService>,
    draft: RestoringVnode,
    restore: Arc<Restore>,
    vgroup: Vgroup,
) -> Result<()> {
    let (copy, draft) = run_disk_io(move || Ok((draft.checkpoint_and_close()?, draft))).await?;
    let _changing = service.vnodes.lock_changes().await;
    let catalog = service.context.catalog();
    let database = &restore.slice.database;
    if catalog.pending_vgroups().all(|part| part.id != vgroup.id) {
        return Ok(());
    }
    let options = vnode_options(&service.context.settings, database, &vgroup);
    let adoption = draft.id_remap(&restore);
    let make = move |directory: &Path, begin| {
        // Move the whole value into the closure, so that its scratch folder exists until here.
        let draft = draft;
        Vnode::split_off(&copy, directory, &draft.options, begin, &draft.env)?;
        Vnode::remap_ids(directory, &options, &adoption, &draft.env)
    };
    let result = service.vnodes.build_seeded_vnode((&catalog, database, &vgroup), make).await;
    result.map_err(|fault| {
        fault.downcast().unwrap_or_else(|fault| error!(IoError, "dnode {}: {fault}", service.context.dnode().0))
    })
}
