//! Performs one dnode's part of a restore.
//!
//! Each replica is built from the files of a base backup and opened as its original vgroup. The archived entries are
//! then replayed, including any splits of the vgroup. Finally it becomes a vnode of the new database.
//!
//! Applying entries is deterministic, so all replicas end up identical without communicating.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use archive::{Archive, Leg, Part, Route, bytes_of, time};
use bytes::Bytes;
use model::catalog::Vgroup;
use model::command::{Arrived, Entry, Operation, Reader, Stamp};
use model::recovery::{RecoveryChange, Restore};
use model::schema::{Relation, RelationKind};
use model::{Error, Result, SqlState, Suid, VgroupId, error};
use storage::Halt;
use storage::vnode::{Adoption, Bookmarks, ResolvedKeys, StorageEnv, Vnode, VnodeOptions};
use storage::wal::Position;

use super::RestoreService;
use crate::backup::progress::Tally;
use crate::catalog::recovery::restores;
use crate::vnodes::files::{BEGIN, on_disk};
use crate::vnodes::replica_config::vnode_options;
use crate::vnodes::scratch::Scratch;
use crate::wal_archive::log_shipping::unpack;

impl RestoreService {
    /// Returns the replicas of a restore that this dnode still has to build.
    pub(crate) fn unbuilt<'a>(&'a self, restore: &'a Restore) -> impl Iterator<Item = (&'a Vgroup, u64)> {
        restore.slice.vgroups.iter().filter_map(|vgroup| {
            let own = vgroup.vnodes().find(|replica| replica.dnode == self.context.dnode())?;
            (!restore.built.contains_key(&own.id)).then_some((vgroup, own.id))
        })
    }

    /// Builds this dnode's replicas for a restore transaction, and fails the transaction if that is not possible.
    pub(crate) async fn rebuild(self: &Arc<Self>, transaction: u64) {
        let catalog = self.context.catalog();
        let Some((_, restore)) = restores(&catalog).find(|(id, _)| *id == transaction) else { return };
        if let Err(error) = self.rebuild_all(transaction, restore).await {
            self.progress.give_up(transaction, error).await;
        }
    }

    async fn rebuild_all(self: &Arc<Self>, transaction: u64, restore: &Arc<Restore>) -> Result<()> {
        let archive = self.stores.archive(&restore.options.url)?;
        let mut pin = Some(self.stores.pin_backup(&archive, &restore.point.backup).await);
        let route = self.progress.persist(transaction, || archive.route(&restore.point)).await?;
        let builder = Builder { service: self, restore, archive, route, tally: self.progress.tally(transaction) };
        let mut replicas = Vec::new();
        for (vgroup, replica) in self.unbuilt(restore) {
            let (part, legs) = builder.route.legs(vgroup.hash_begin)?;
            replicas.push((vgroup, replica, bytes_of(part.pieces().chain(legs[1..].iter().flat_map(|leg| leg.log)))));
        }
        let (mut done, all) = (0, replicas.iter().map(|(.., bytes)| bytes).sum());
        let last = replicas.last().map(|(_, replica, _)| *replica);
        for (vgroup, replica, bytes) in replicas {
            let build = || {
                builder.tally.set(done, all);
                builder.build(vgroup)
            };
            let built = RecoveryChange::Built {
                transaction,
                replica,
                damaged: self.progress.persist(transaction, build).await?,
            };
            // Release the pin first, because the last report ends this job and may end the statement.
            if let Some(pin) = pin.take_if(|_| Some(replica) == last) {
                pin.release().await;
            }
            self.progress.persist(transaction, || self.router.record(built.clone())).await?;
            done += bytes;
        }
        Ok(())
    }
}

/// Builds the vnodes of one restore from its base backup and archived entries.
pub(super) struct Builder<'a> {
    pub(super) service: &'a Arc<RestoreService>,
    pub(super) restore: &'a Arc<Restore>,
    pub(super) archive: Archive,
    pub(super) route: Route,
    pub(super) tally: Arc<Tally>,
}

impl Builder<'_> {
    /// Builds and installs this dnode's replica of a vgroup. Returns a notice for each damaged object that was skipped.
    async fn build(&self, vgroup: &Vgroup) -> Result<Vec<String>> {
        let _turn = self.service.rebuilding.acquire().await;
        let (draft, damaged) = self.draft(vgroup).await?;
        // Run in a separate task, so that it finishes even if the caller is cancelled.
        let installed =
            tokio::spawn(install(Arc::clone(self.service), draft, Arc::clone(self.restore), vgroup.clone()));
        installed.await.map_err(Error::internal)??;
        Ok(damaged)
    }

    /// Builds a vgroup of the original database as of the end of the restore plan. Returns it with a notice for each
    /// damaged object that was skipped.
    pub(super) async fn draft(&self, vgroup: &Vgroup) -> Result<(Draft, Vec<String>)> {
        let (part, legs) = self.route.legs(vgroup.hash_begin)?;
        let mut damaged = Vec::new();
        let draft = self.fetch(vgroup.id, part, legs[0].vgroup, &mut damaged).await?;
        let mut draft = self.replay(draft, &legs, &mut damaged).await?;
        // The last split may have happened after the last entry.
        if let Some(last) = legs.last().map(|leg| leg.vgroup.clone()) {
            draft = on_disk(move || draft.narrow(&last)).await?;
        }
        if !damaged.is_empty() {
            let restore = Arc::clone(self.restore);
            draft = on_disk(move || draft.delete_torn(&restore).map(|()| draft)).await?;
        }
        Ok((draft, damaged))
    }

    /// Records the data lost with a damaged blob if the restore may skip damage. Otherwise returns the error.
    fn skip(&self, error: Error, lost: String, damaged: &mut Vec<String>) -> Result<()> {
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

    async fn fetch(&self, id: VgroupId, part: &Part, source: &Vgroup, damaged: &mut Vec<String>) -> Result<Draft> {
        let Self { service, archive, tally, .. } = self;
        let (needed, free) = (bytes_of(part.pieces()), service.storage.space.free().unwrap_or(u64::MAX));
        // Leave an eighth of the free space for the other databases.
        if needed > free - free / 8 {
            let (dnode, free, needed) = (service.context.dnode().0, free >> 20, needed >> 20);
            return Err(error!(
                DiskFull,
                "dnode {dnode} has {free} MiB free, but restoring a vgroup needs {needed} MiB"
            ));
        }
        let folder = service.vnodes.scratch(id, "restore")?;
        let pieces: Vec<_> = part.meta.iter().chain(part.runs.iter().flat_map(|run| &run.pieces)).collect();
        let mut files = archive.read_ahead(pieces, service.stores.throttle.memory_bytes());
        let (meta, mut runs) = (folder.0.join("meta"), Vec::new());
        files.next_file(part.meta.len(), &meta, &tally.done).await.map_err(|error| {
            error.with_detail(format!(
                "The object holds the table metadata of vgroup {}, which cannot be skipped.",
                source.id.0
            ))
        })?;
        let database = &self.restore.slice.database;
        for (number, run) in part.runs.iter().enumerate() {
            let path = folder.0.join(format!("run-{number}"));
            let lost = format!("{} in vgroup {}", run.describe(database.options.precision), source.id.0);
            match files.next_file(run.pieces.len(), &path, &tally.done).await {
                Ok(()) => runs.push(path),
                Err(error) => self.skip(error, lost, damaged)?,
            }
        }
        let options = VnodeOptions {
            vgroup: id,
            database: source.database,
            ..vnode_options(&service.context.settings, database, source)
        };
        // Use a smaller memtable, because the dnode does not flush this vnode under memory pressure.
        let options = VnodeOptions { flush_bytes_max: options.flush_bytes_max / 2, ..options };
        let (source, env, kept) =
            (source.id, Arc::clone(&service.storage.env), self.restore.suids.keys().copied().collect());
        on_disk(move || {
            let directory = folder.0.join(source.0.to_string());
            Vnode::import(&directory, &meta, &runs, &options, &env)?;
            let vnode = Vnode::open(&directory, options.clone(), Arc::clone(&env))?;
            Ok(Draft { vnode, source, options, env, kept, folder })
        })
        .await
    }

    async fn replay(&self, mut draft: Draft, legs: &[Leg<'_>], damaged: &mut Vec<String>) -> Result<Draft> {
        let pieces: Vec<_> = legs.iter().flat_map(|leg| leg.log.iter().map(move |piece| (leg, piece))).collect();
        let bytes_max = self.service.stores.throttle.memory_bytes();
        let mut contents = self.archive.read_ahead(legs.iter().flat_map(|leg| leg.log), bytes_max);
        for (leg, piece) in pieces {
            let content = match contents.next_piece().await {
                Ok(content) => content,
                Err(error) => {
                    let lost = format!("the writes to vgroup {} after {}", leg.vgroup.id.0, time(leg.since_ms));
                    return self.skip(error, lost, damaged).map(|()| draft);
                }
            };
            let (source, time_ms) = (leg.vgroup.clone(), leg.time_ms);
            let goes_on;
            (goes_on, draft) = on_disk(move || {
                let draft = draft.narrow(&source)?;
                Ok((draft.apply(content, time_ms)?, draft))
            })
            .await?;
            self.tally.add(piece.bytes);
            if !goes_on {
                break;
            }
        }
        Ok(draft)
    }
}

/// A temporary vnode of the original database, to which the archived log is replayed. All its methods block.
pub(super) struct Draft {
    pub(super) vnode: Arc<Vnode>,
    /// The original vgroup whose entries are being replayed.
    source: VgroupId,
    options: VnodeOptions,
    env: Arc<StorageEnv>,
    /// The relations that are in the catalog at the restore point. They are kept even if the vgroup, by its own clock,
    /// dropped one earlier.
    kept: BTreeSet<Suid>,
    folder: Scratch,
}

impl Draft {
    /// Applies the entries of a log blob up to `time_ms`. Returns `false` once an entry after that time is reached.
    fn apply(&self, piece: Bytes, time_ms: Option<i64>) -> Result<bool, Halt> {
        #[cfg(test)]
        let time_ms = time_ms.filter(|_| !crate::tests::simulation::rules::Rule::RestoresEndInTime.is_broken());
        for next in unpack(piece) {
            let ((position, entry), applied) = (next?, self.vnode.applied().unwrap_or(BEGIN));
            if position == applied || position.index < applied.index {
                continue;
            }
            if position.index != applied.index + 1 {
                return Err(Halt::corrupt(format!(
                    "the archived WAL of vgroup {} is out of sequence: {position} follows {applied}",
                    self.source.0
                )));
            }
            match entry {
                None => self.vnode.apply_blank(position)?,
                Some(entry)
                    if !entry.is_bookkeeping() && time_ms.is_some_and(|time_ms| entry.stamp.millis() > time_ms) =>
                {
                    return Ok(false);
                }
                Some(mut entry) => {
                    entry
                        .operations
                        .retain(|of| !matches!(of, Operation::DropRelation { suid } if self.kept.contains(suid)));
                    self.vnode.apply(position, &entry)?;
                }
            }
        }
        Ok(true)
    }

    /// Deletes incomplete rows of plain tables. They arise when an UPDATE is replayed for a row that was in a skipped,
    /// damaged blob. A table with such a row cannot be read.
    fn delete_torn(&self, restore: &Restore) -> Result<(), Halt> {
        let old: BTreeMap<Suid, Suid> = restore.suids.iter().map(|(old, new)| (*new, *old)).collect();
        for relation in restore.slice.database.relations.values().filter(|of| of.kind == RelationKind::Plain) {
            let Some(&suid) = old.get(&relation.suid) else { continue };
            let keys = self.vnode.torn_rows(&Relation { suid, ..Relation::clone(relation) })?;
            if keys.is_empty() {
                continue;
            }
            let ResolvedKeys { sids, keys, counted } =
                self.vnode.resolve_keys(suid, &[relation.name.as_str().into()], &[], &keys)?;
            let entry = Entry {
                stamp: Stamp::default(),
                database: self.options.database,
                epoch: self.vnode.epoch(),
                operations: vec![Operation::DeleteKeys { suid, sids, keys, counted }],
            };
            let applied = self.vnode.applied().unwrap_or(BEGIN);
            self.vnode.apply(Position { index: applied.index + 1, ..applied }, &entry)?;
        }
        Ok(())
    }

    /// Flushes and closes the vnode, and returns the path of a checkpoint with all its data.
    fn close(&self) -> Result<PathBuf, Halt> {
        let copy = self.vnode.dir().with_extension("copy");
        self.vnode.flush()?;
        self.vnode.checkpoint(&copy)?;
        self.vnode.close();
        Ok(copy)
    }

    /// Reduces the vnode to the hash range of `heir`, a vgroup that was split from its own. Does nothing if `heir` is
    /// its own vgroup.
    fn narrow(mut self, heir: &Vgroup) -> Result<Self, Halt> {
        if heir.id != self.source {
            (self.source, self.options.hash_begin, self.options.hash_end) = (heir.id, heir.hash_begin, heir.hash_end);
            let directory = self.folder.0.join(heir.id.0.to_string());
            Vnode::split_off(&self.close()?, &directory, &self.options, (BEGIN, Bytes::new()), &self.env)?;
            self.vnode = Vnode::open(&directory, self.options.clone(), Arc::clone(&self.env))?;
        }
        Ok(self)
    }

    fn adoption(&self, restore: &Restore) -> Adoption {
        let mut bookmarks = Bookmarks::default();
        if restore.follow.is_none() {
            return Adoption { suids: Some(restore.suids.clone()), bookmarks };
        }
        let (index, hlc) = (self.vnode.applied().unwrap_or(BEGIN).index, self.vnode.clock());
        bookmarks.note(&Operation::Arrived(Arrived {
            source: Reader::Standby,
            vgroup: self.source,
            index,
            part: 0,
            hlc,
        }));
        Adoption { suids: None, bookmarks }
    }
}

/// Installs a restored vnode as this dnode's replica of the new vgroup, unless the restore was cancelled.
async fn install(service: Arc<RestoreService>, draft: Draft, restore: Arc<Restore>, vgroup: Vgroup) -> Result<()> {
    let (copy, draft) = on_disk(move || Ok((draft.close()?, draft))).await?;
    let _changing = service.vnodes.lock_changes().await;
    let (catalog, database) = (service.context.catalog(), &restore.slice.database);
    if catalog.parts().all(|part| part.id != vgroup.id) {
        return Ok(());
    }
    let (options, adoption) = (vnode_options(&service.context.settings, database, &vgroup), draft.adoption(&restore));
    let make = move |directory: &Path, begin| {
        // Move the whole value into the closure, so that its scratch folder exists until here.
        let draft = draft;
        Vnode::split_off(&copy, directory, &draft.options, begin, &draft.env)?;
        Vnode::adopt(directory, &options, &adoption, &draft.env)
    };
    let made = service.vnodes.make_part((&catalog, database, &vgroup), make).await;
    made.map_err(|fault| {
        fault.downcast().unwrap_or_else(|fault| error!(IoError, "dnode {}: {fault}", service.context.dnode().0))
    })
}
