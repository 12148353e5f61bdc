//! The last step of COMPACT DATABASE: every dnode erases the deleted rows from its remaining files, or says why it
//! must keep them. Start reading at [`MaintenanceService::erase`].
//!
//! All groups share the WAL, so its old segments are deleted only if every one of them is flushed and purged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use model::catalog::is_witness;
use model::recovery::backup::WARNING_PREFIX;
use model::redundancy::name_groups;
use model::{DatabaseId, DnodeId, Result, VgroupId, error, fail, feature_level};
use storage::vnode::{Holder, erase_remains};
use tokio::time::{Instant, timeout};

use super::MaintenanceService;
use crate::peers::{Maintenance, Request};
use crate::raft::log_holds::KeepFor;
use crate::vgroup::{Replica, halt_to_error};
use crate::vnodes::files::run_disk_io;
use crate::vnodes::witnesses::vgroup_of_log;

/// The time that the scans and streams of a dnode get to release deleted rows.
const READER_WAIT: Duration = Duration::from_secs(3);

/// The time that archives get to copy the log, and that replicas get to catch up.
const LOG_WAIT: Duration = Duration::from_secs(5);

const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The vgroups of a dnode that keep deleted rows, by the reason.
type KeptGroups = BTreeMap<String, BTreeSet<VgroupId>>;

impl MaintenanceService {
    /// Runs [`Self::erase`] on all dnodes, because a replica that has moved away leaves its log behind. Returns a
    /// warning for each dnode that does not succeed.
    pub(crate) async fn erase_everywhere(&self, database: DatabaseId) -> Vec<String> {
        let _ = timeout(LOG_WAIT, self.archive_drops(database)).await;
        let catalog = &self.context.catalog();
        let erase_on = |dnode: DnodeId| async move {
            let erased = if dnode == self.context.dnode() {
                self.erase(database).await
            } else if catalog.level < feature_level::RELEASE_2_0 {
                Err(error!(FeatureNotSupported, "it erases its log only when the whole cluster is upgraded"))
            } else {
                let request = Request::Maintain { vgroup: VgroupId::MNODE, work: Maintenance::Erase(database) };
                self.context.request_maintenance(catalog, dnode, request).await
            };
            erased.err().map(|error| format!("{WARNING_PREFIX}deleted data may remain on dnode {}: {error}", dnode.0))
        };
        join_all(catalog.dnodes.keys().copied().map(erase_on)).await.into_iter().flatten().collect()
    }

    /// Lets the catalog forget the statements that dropped child tables, which it keeps until they are archived.
    async fn archive_drops(&self, database: DatabaseId) -> Result<()> {
        while self.router.refresh().await?.erasures.contains_key(&database) {
            self.archiver.request_segment(database).await?;
        }
        Ok(())
    }

    /// Erases the deleted rows of a compacted database from the files of this dnode.
    ///
    /// # Errors
    ///
    /// 55006 with the reasons, if some files must stay.
    pub(crate) async fn erase(&self, database: DatabaseId) -> Result<()> {
        let catalog = self.router.refresh().await?;
        let mut kept = KeptGroups::new();
        let deadline = (Instant::now() + READER_WAIT).into_std();
        let vgroups = catalog.database_by_id(database).map_or(&[][..], |database| &database.vgroups[..]);
        for vgroup in vgroups {
            let Some(replica) = self.vnodes.replica(*vgroup) else { continue };
            let vnode = replica.shard.vnode().map_err(halt_to_error)?;
            if let Some(holder) = run_disk_io(move || erase_remains(&vnode, deadline)).await? {
                kept.entry(describe_holder(holder).to_owned()).or_default().insert(replica.id());
            }
        }
        if catalog.erasures.contains_key(&database) {
            let reason = "the WAL archive has yet to copy the names of dropped tables from";
            kept.entry(reason.to_owned()).or_default().insert(VgroupId::MNODE);
        }
        self.erase_cold_cache().await?;
        self.erase_log(&mut kept).await?;

        let describe = |(reason, vgroups): (String, BTreeSet<VgroupId>)| {
            format!("{reason} {}", name_groups(vgroups.into_iter()).unwrap_or_default())
        };
        let reasons: Vec<String> = kept.into_iter().map(describe).collect();
        if !reasons.is_empty() {
            fail!(ObjectInUse, "{}", reasons.join("; "));
        }
        Ok(())
    }

    /// Deletes the cached pages of the cold runs that were replaced.
    async fn erase_cold_cache(&self) -> Result<()> {
        let vnodes = self.vnodes.replicas().into_iter().filter_map(|replica| replica.shard.vnode().ok());
        let runs = vnodes.flat_map(|vnode| vnode.cold_usage(None).runs.into_values().flatten());
        let in_use: BTreeSet<_> = runs.map(|run| run.id).collect();
        let cache = Arc::clone(self.storage.env.cold());
        run_disk_io(move || Ok(cache.get().map(|cache| cache.retain_runs(&in_use)))).await.map(drop)
    }

    /// Deletes all present files of the WAL, and adds the groups that prevent it to `kept`.
    async fn erase_log(&self, kept: &mut KeptGroups) -> Result<()> {
        let wal = &self.storage.wal;
        wal.start_clean_segment().await.map_err(halt_to_error)?;
        self.release_logs().await;

        // Even an idle archive needs the entry that recorded its last segment. The next segment releases it.
        let catalog = self.context.catalog();
        let pinning = wal.pinning_groups();
        let vgroups = pinning.iter().filter_map(|(id, _)| catalog.vgroups.get(id));
        let databases: BTreeSet<_> = vgroups.map(|vgroup| vgroup.database).collect();
        let segments = join_all(databases.into_iter().map(|database| self.archiver.request_segment(database)));
        let _ = timeout(LOG_WAIT, segments).await;

        let deadline = Instant::now() + LOG_WAIT;
        while wal.has_segments_to_erase() && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
            self.release_logs().await;
        }

        // The sync waits for the segments that are being deleted.
        let pinning = if wal.has_segments_to_erase() { wal.pinning_groups() } else { Vec::new() };
        for (id, _) in pinning {
            let reader = self.vnodes.replica(id).and_then(|replica| self.name_log_reader(&replica));
            let reader = reader.unwrap_or_else(|| "a replica that has not flushed".to_owned());
            kept.entry(format!("{reader} keeps the log of")).or_default().insert(vgroup_of_log(id));
        }
        wal.sync().await.map_err(halt_to_error)
    }

    /// Flushes and purges the groups that have entries in old segments. One that fails keeps them, and is reported.
    async fn release_logs(&self) {
        for (id, _) in self.storage.wal.pinning_groups() {
            if let Some(replica) = self.vnodes.replica(id) {
                if has_old_unflushed_entries(&replica) {
                    let _ = replica.flush().await;
                }
                let _ = replica.group.purge_log(KeepFor::AllMembers).await;
                let _ = replica.group.store.trim();
            } else if id == VgroupId::MNODE {
                let _ = self.context.mnode.notify_flushed().await;
            } else if let Some(witness) = self.vnodes.witness(vgroup_of_log(id)) {
                let _ = witness.group.notify_flushed().await;
            }
        }
    }

    /// Names what needs the flushed entries of a replica. Only the leader knows which replicas are behind.
    fn name_log_reader(&self, replica: &Replica) -> Option<String> {
        if has_old_unflushed_entries(replica) {
            return None;
        }
        let group = &replica.group;
        let first_unflushed = group.first_index_kept_for(KeepFor::Nobody);
        if group.first_index_kept_for(KeepFor::AllMembers) < first_unflushed {
            let unflushed = (group.last_position()?.index + 1).saturating_sub(first_unflushed);
            let members = group.members();
            let behind = group.lags().into_iter().filter(|(id, lag)| *lag > unflushed && !is_witness(*id));
            let hosts: Vec<String> = behind.filter_map(|(id, _)| Some(members.get(&id)?.to_string())).collect();
            return Some(match hosts.is_empty() {
                true => "a replica that is behind".to_owned(),
                false => format!("the replica that is behind on {}", hosts.join(" and ")),
            });
        }

        let catalog = self.context.catalog();
        let database = catalog.database_by_id(catalog.vgroups.get(&replica.id())?.database)?;
        let reader = if catalog.recovery.archives.contains_key(&database.id) { "the WAL archive" } else { "a backup" };
        Some(format!("{reader} of database \"{}\"", database.name))
    }
}

fn has_old_unflushed_entries(replica: &Replica) -> bool {
    let durable = replica.shard.vnode().ok().and_then(|vnode| vnode.durable());
    replica.group.store.log().backlog(durable.map_or(0, |position| position.index)).segments > 0
}

/// Returns the start of a sentence that ends with vgroups.
const fn describe_holder(holder: Holder) -> &'static str {
    match holder {
        Holder::Reader => "an open query, transaction or backup reads the old files of",
        Holder::Watcher => "a stream or topic has yet to process the dropped tables of",
        Holder::Partner => "replication with another cluster needs the deleted keys or names of",
        Holder::LaterDelete => "a concurrent DELETE has kept the deleted keys of",
    }
}
