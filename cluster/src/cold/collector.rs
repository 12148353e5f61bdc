//! Collects the garbage in cold storage, from the leader of the mnode group.
//!
//! A round lists the runs, then asks every replica which it needs, and writes that into the root. In this order, a run
//! that is listed but not needed is never needed again. The store's own rule then decides what is deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use archive::{Archive, RootRecord};
use archive::{ColdListing, DeletionTime};
use model::catalog::Database;
use model::catalog::{Catalog, Vgroup};
use model::cold::ColdRunId;
use model::cold::{ColdChange, ColdRoot};
use model::recovery::RecoveryChange;
use model::{DatabaseId, DnodeId, Result, SqlState, error};
use parking_lot::Mutex;

use super::{HOUR_ROUNDS, status};
use crate::catalog::recovery::cold::is_being_restored;
use crate::context::DnodeContext;
use crate::object_stores::ObjectStores;
use crate::peers::recovery::ColdReport;
use crate::routing::Router;
use crate::tasks::{TaskClient, not_leader_error};

/// Maintains the roots of this cluster's databases.
pub(crate) struct GarbageCollector {
    /// Allows one round at a time.
    pub(crate) turn: tokio::sync::Mutex<()>,
    /// The error of each root's last round.
    pub(crate) failures: Mutex<BTreeMap<u64, String>>,
    pub(crate) stores: Arc<ObjectStores>,
    pub(crate) tasks: Arc<TaskClient>,
    pub(crate) router: Arc<Router>,
    pub(crate) clock: Arc<crate::clock::ClusterClock>,
    pub(crate) context: Arc<DnodeContext>,
}

/// Returns whether no more uploads start under a root.
pub(crate) fn is_retired(catalog: &Catalog, root: u64) -> bool {
    catalog.cold.databases.values().all(|options| options.root != root)
}

/// Returns the vgroups of a database, unless replicas are being added that cannot be asked yet.
fn list_stable_vgroups(catalog: &Catalog, database: DatabaseId) -> Result<Vec<Vgroup>> {
    let vgroups: Vec<Vgroup> = catalog.vgroups.values().filter(|vgroup| vgroup.database == database).cloned().collect();
    let is_changing =
        |vgroup: &Vgroup| catalog.work.moves.contains_key(&vgroup.id) || catalog.split_of(vgroup.id).is_some();
    if vgroups.iter().any(is_changing) || is_being_restored(catalog, database) {
        Err(changing_error())
    } else {
        Ok(vgroups)
    }
}

/// Returns the reported runs that a store has, wherever the replicas read them.
fn list_stored_runs(
    archive: &Archive,
    listing: &ColdListing,
    reports: &BTreeMap<DnodeId, ColdReport>,
) -> BTreeSet<ColdRunId> {
    let runs =
        reports.values().flat_map(|report| report.replicas.values()).flat_map(|usage| usage.runs.values().flatten());
    runs.filter(|run| archive.check_listed(listing, run).is_ok()).map(|run| run.id).collect()
}

fn changing_error() -> model::Error {
    error!(ObjectInUse, "a vgroup is being moved, split or restored")
}

impl GarbageCollector {
    /// Collects for one root now and then every hour, until the job is cancelled.
    pub(crate) async fn run(&self, id: u64) {
        let shortest = self.context.job_interval();
        let hour = self.context.job_interval() * HOUR_ROUNDS;
        let mut backoff = shortest;
        loop {
            let is_settled =
                self.collect(id, self.clock.stable_time_ms()).await.is_ok() && !is_retired(&self.context.catalog(), id);
            tokio::time::sleep(if is_settled { hour } else { backoff }).await;
            backoff = if is_settled { shortest } else { hour.min(2 * backoff) };
        }
    }

    /// Collects for all roots of a database, including any that replaces one of them.
    pub(super) async fn collect_now(&self, database: DatabaseId) -> Result<()> {
        let mut done = BTreeSet::new();
        loop {
            let next =
                self.router.refresh().await?.cold.roots_of(database).map(|(id, _)| id).find(|id| done.insert(*id));
            let Some(id) = next else { return Ok(()) };
            self.collect(id, self.clock.agreed_time().await.ok()).await?;
        }
    }

    /// Returns why the last collection for a database has failed.
    pub(super) fn failure(&self, database: DatabaseId) -> Option<String> {
        let catalog = self.context.catalog();
        let failures = self.failures.lock();
        catalog
            .cold
            .roots_of(database)
            .find_map(|(id, _)| failures.get(&id).cloned())
            .filter(|_| self.context.mnode.is_leader())
    }

    pub(super) fn first_record(&self, archive: &Archive, id: u64, database: &str) -> RootRecord {
        let owner = format!("database \"{database}\" of cluster {:016x}", self.context.catalog().cluster_id);
        RootRecord {
            id,
            token: id,
            owner,
            is_guest: !self.stores.ownership.owns(archive.url()),
            time_ms: self.context.wall_clock_ms(),
            ..RootRecord::default()
        }
    }

    /// Writes a new root. It must exist before the catalog names it, because only an open root protects uploads.
    /// It lists the runs that the store already has of the database, which can then be adopted.
    pub(super) async fn create_root(&self, archive: &Archive, database: &Database) -> Result<u64> {
        let mut record = self.first_record(archive, self.context.world.randomness.id(), &database.name);
        if self.context.catalog().cold.roots_of(database.id).next().is_some() {
            let reports = status::ask_dnodes(&self.tasks, &self.context, database.id, None).await;
            record.needed = list_stored_runs(archive, &archive.list_cold_runs().await?, &reports);
        }
        archive.write_root(&record).await.map(|()| record.id)
    }

    async fn record(&self, change: ColdChange) -> Result<()> {
        self.router.apply_recovery_change(RecoveryChange::Cold(change)).await.map(drop)
    }

    async fn collect(&self, id: u64, proven_ms: Option<i64>) -> Result<()> {
        let _turn = self.turn.lock().await;
        self.context.mnode.leading_term().ok_or_else(|| not_leader_error(()))?;
        let catalog = self.router.refresh().await?;
        let Some(root) = catalog.cold.roots.get(&id) else { return Ok(()) };
        let time = DeletionTime { now_ms: self.context.wall_clock_ms(), proven_ms };
        let result = match self.run_round(&catalog, id, root, time).await {
            Err(error) if is_retired(&catalog, id) => self.forget_unreadable_root(id, root, time, error).await,
            result => result,
        };
        match &result {
            Err(error) if error.state() != SqlState::ObjectInUse => {
                self.failures.lock().insert(id, format!("cannot collect garbage: {error}"))
            }
            _ => self.failures.lock().remove(&id),
        };
        result
    }

    /// Forgets a retired root that no replica needs, if `error` has come from a store that is lost or has another key.
    async fn forget_unreadable_root(
        &self,
        id: u64,
        root: &ColdRoot,
        time: DeletionTime,
        error: model::Error,
    ) -> Result<()> {
        let is_empty = async { self.stores.open_store(&root.url)?.lacks_marker().await };
        let is_lost = match error.state() {
            SqlState::ObjectNotInPrerequisiteState => true,
            SqlState::IoError | SqlState::InsufficientPrivilege => {
                time.proven_ms > Some(root.collected_ms + status::DAY_MS)
                    || self.stores.with_timeout(&root.url, is_empty).await == Ok(true)
            }
            _ => false,
        };
        if !is_lost {
            return Err(error);
        }
        let reports =
            self.ask_all_replicas(root.database, &list_stable_vgroups(&self.context.catalog(), root.database)?).await?;
        let mut replicas = reports.values().flat_map(|report| report.replicas.values());
        if replicas
            .any(|usage| usage.runs.contains_key(&root.url) || usage.upload.is_some_and(|upload| upload.root == id))
        {
            return Err(error);
        }
        tracing::warn!(%error, "left the garbage of a former cold store behind. To delete it, run: marigraph backup \
            release {} {id:016x}", root.url);
        self.record(ColdChange::Forget(id)).await
    }

    async fn run_round(&self, catalog: &Catalog, id: u64, root: &ColdRoot, time: DeletionTime) -> Result<()> {
        let store = self.stores.open_store(&root.url)?;
        let checked = self.stores.with_timeout(&root.url, store.check_marker()).await;
        let is_owner = self.stores.ownership.owns(&root.url);
        if is_owner {
            checked?;
        }
        let archive = store.as_guest();
        let vgroups = list_stable_vgroups(catalog, root.database)?;
        let last = self.stores.with_timeout(&root.url, archive.read_roots(Some(id))).await?.pop();
        let listing = archive.list_cold_runs().await?;
        let reports = self.ask_all_replicas(root.database, &vgroups).await?;
        let directories: BTreeSet<_> = reports.iter().map(|(dnode, report)| (*dnode, report.directory)).collect();
        let is_own = |last: &RootRecord| {
            (is_owner || last.is_guest)
                && root.tokens.contains(&last.token)
                && (last.directories.is_empty() || !last.directories.is_disjoint(&directories))
        };
        let Some(last) = last.filter(is_own) else { return self.leave_root(&archive, id, root).await };

        let replicas: Vec<_> = reports.values().flat_map(|report| report.replicas.values()).collect();
        let runs: Vec<_> = replicas.iter().filter_map(|usage| usage.runs.get(&root.url)).flatten().collect();
        let uploads = replicas.iter().filter_map(|usage| usage.upload).filter(|upload| upload.root == id);
        let mut needed: BTreeSet<ColdRunId> = runs.iter().map(|run| run.id).chain(uploads).collect();
        if !is_retired(catalog, id) {
            needed.extend(list_stored_runs(&archive, &listing, &reports));
        }
        let mut next =
            last.successor(needed, &listing, time, i64::from(self.context.settings.cold_delete_delay_s) * 1000);
        next.is_guest = !is_owner;
        next.is_closed = next.needed.is_empty() && is_retired(catalog, id);
        (next.token, next.directories) = (self.context.world.randomness.id(), directories);
        self.record(ColdChange::Announce(id, [last.token, next.token])).await?;
        archive.write_root(&next).await?;

        if is_owner {
            store.delete_cold_garbage(time).await?;
        }
        if next.is_closed && next.delayed(time).next().is_none() {
            // The root of a guest stays, as evidence for the owner that deletes its runs.
            if is_owner {
                archive.remove_root(id).await?;
            }
            return self.record(ColdChange::Forget(id)).await;
        }
        let listing = archive.list_cold_runs().await?;
        let damage =
            runs.iter().find_map(|run| archive.check_listed(&listing, run).err()).map(|error| error.to_string());
        self.record(ColdChange::Collected(id, next.garbage_bytes(&listing), damage)).await
    }

    /// Returns reports that cover every replica, each with all entries that were committed before the call.
    async fn ask_all_replicas(
        &self,
        database: DatabaseId,
        vgroups: &[Vgroup],
    ) -> Result<BTreeMap<DnodeId, ColdReport>> {
        let ids = vgroups.iter().map(|vgroup| (vgroup.id, None)).collect();
        let positions = self.tasks.collect_log_positions(ids).await?.positions;
        let applied = positions.into_iter().map(|(vgroup, log)| (vgroup, log.position.index)).collect();
        let reports = status::ask_dnodes(&self.tasks, &self.context, database, Some(applied)).await;
        if list_stable_vgroups(&*self.router.refresh().await?, database)? != vgroups {
            return Err(changing_error());
        }
        #[cfg(test)]
        if crate::tests::simulation::rules::SafetyRule::CollectorAsksEveryReplica.is_broken() {
            return Ok(reports);
        }
        let has_answered =
            |dnode, vgroup| reports.get(&dnode).is_some_and(|report| report.replicas.contains_key(&vgroup));
        let silent =
            vgroups.iter().find_map(|vgroup| vgroup.vnodes().find(|replica| !has_answered(replica.dnode, vgroup.id)));
        match silent.map(|replica| replica.dnode).or(reports.is_empty().then(|| self.context.dnode())) {
            Some(dnode) => Err(error!(ObjectInUse, "dnode {} has not said which cold runs it needs", dnode.0)),
            None => Ok(reports),
        }
    }

    /// Stops using a root that another copy of this cluster maintains.
    async fn leave_root(&self, archive: &Archive, id: u64, root: &ColdRoot) -> Result<()> {
        let catalog = self.context.catalog();
        let Some(database) = catalog.database_by_id(root.database) else {
            return self.record(ColdChange::Forget(id)).await;
        };
        let new = self.create_root(archive, database).await?;
        tracing::warn!(
            "the data directory was copied or its root was lost, so database \"{}\" continues under a new root in cold \
             storage. Once no other copy is left, run: marigraph backup release {} {id:016x}",
            database.name,
            root.url
        );
        self.record(ColdChange::Fork(id, new)).await
    }
}
