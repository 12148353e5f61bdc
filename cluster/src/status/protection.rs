//! Reports how well the databases are protected against a disaster, for alerts and metrics. The inputs are in the
//! catalog, so every dnode can report them.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use model::AlertKind;
use model::Catalog;
use model::recovery::{ArchiveHealth, ArchiveState};

use super::StatusReporter;
use crate::backup::schedule;
use crate::catalog::recovery::archival::list_unarchived;
use crate::catalog::recovery::is_empty_initial_database;
use crate::context::AlertCondition;
use crate::wal_archive::LAG_TOLERANCE_MS;
use crate::wal_archive::archiver::BASE_BACKUP_INTERVAL_MS;

fn archived_databases(catalog: &Catalog) -> impl Iterator<Item = (&String, &ArchiveState)> {
    catalog.databases.iter().filter_map(|(name, database)| Some((name, catalog.recovery.archives.get(&database.id)?)))
}

fn has_remote_wal(catalog: &Catalog, name: &str) -> bool {
    catalog.database(name).is_some_and(|database| catalog.remote_wals.contains_key(&database.id))
}

fn describe_archive_problem(state: &ArchiveState, now_ms: i64) -> Option<String> {
    let lag_ms = state.lag_ms(now_ms);
    match (&state.health, state.bases_ms, state.gaps.last()) {
        (ArchiveHealth::Failing(why), ..) => Some(format!("is failing: {why}")),
        (_, None, Some(gap)) => Some(format!("has a gap until its next base backup: {}", gap.reason)),
        (_, None, None) => Some("has no base backup yet".to_owned()),
        (_, Some((_, newest_ms)), _) if now_ms - newest_ms > 2 * BASE_BACKUP_INTERVAL_MS => {
            Some("has had no new base backup for two days".to_owned())
        }
        _ => (lag_ms > i64::from(state.interval_s) * 1_000 + LAG_TOLERANCE_MS)
            .then(|| format!("is {} s behind", lag_ms / 1_000)),
    }
}

fn list_partial_backups(catalog: &Catalog) -> Vec<String> {
    catalog.partial_backups.values().flat_map(|stores| stores.values().cloned()).collect()
}

/// Returns whether a folder is on a tmpfs, which a restart of the machine empties.
fn is_in_memory(path: &Path) -> bool {
    const TMPFS_MAGIC: i128 = 0x0102_1994;
    let file_system = path.ancestors().find_map(|folder| rustix::fs::statfs(folder).ok());
    cfg!(target_os = "linux") && file_system.is_some_and(|found| i128::from(found.f_type) == TMPFS_MAGIC)
}

impl StatusReporter {
    /// Returns the URLs of the stores that are on the file system of this dnode's data, or in its memory.
    pub(crate) async fn list_local_stores(&self) -> model::Result<Vec<String>> {
        let catalog = self.context.catalog();
        let data_dir = self.context.settings.data_dir.clone();
        let list = move || {
            let find_device = |path: &Path| path.ancestors().find_map(|folder| Some(folder.metadata().ok()?.dev()));
            let is_local = |url: &&String| {
                let path = url.strip_prefix("file://").map(Path::new);
                path.is_some_and(|path| find_device(path) == find_device(&data_dir) || is_in_memory(path))
            };
            let archives = catalog.recovery.archives.values().map(|archive| &archive.url);
            catalog.stores.marked.iter().map(|store| &store.url).chain(archives).filter(is_local).cloned().collect()
        };
        crate::world::run_blocking(list).await.map_err(model::Error::internal)
    }

    /// Returns the milliseconds since each database's last backup, or since its creation if it has none.
    pub(super) fn backup_ages(&self) -> Vec<(String, i64)> {
        let catalog = self.context.catalog();
        let now_ms = self.context.wall_clock_ms();
        let databases =
            catalog.databases.values().filter(|database| !is_empty_initial_database(database) && !catalog.is_standby());
        databases
            .map(|database| {
                let backup_ms = catalog.recovery.backed_up.get(&database.id).unwrap_or(&database.created_ms);
                (database.name.clone(), now_ms - backup_ms)
            })
            .collect()
    }

    /// Returns the lag of each database's WAL archive in milliseconds.
    pub(super) fn archive_lags(&self) -> Vec<(String, i64)> {
        let catalog = self.context.catalog();
        let lag_ms = |name, state: &ArchiveState| {
            if has_remote_wal(&catalog, name) { 0 } else { state.lag_ms(self.context.wall_clock_ms()) }
        };
        archived_databases(&catalog).map(|(name, state)| (name.clone(), lag_ms(name, state))).collect()
    }

    /// Returns for each archived database whether its archive has an alert.
    pub(super) fn failing_archives(&self) -> Vec<(String, bool)> {
        archived_databases(&self.context.catalog())
            .map(|(name, state)| (name.clone(), self.archive_problem(state).is_some()))
            .collect()
    }

    /// Returns how many milliseconds each database of a standby lags its source.
    pub(super) fn standby_lags(&self) -> Vec<(String, i64)> {
        let catalog = self.context.catalog();
        let now_ms = self.context.wall_clock_ms();
        let followed = catalog.recovery.standby.iter().flat_map(|standby| &standby.databases);
        followed.map(|(name, state)| (name.clone(), state.lag_ms(now_ms))).collect()
    }

    /// Returns the reason why this cluster is stuck or lagging, if it is a standby.
    pub(super) fn standby_problem(&self) -> Option<String> {
        let known = self.context.catalog().recovery.standby.as_ref()?.error.clone();
        self.router.mnode_leader_error().map(|why| why.to_string()).or(known)
    }

    /// Returns the databases without a WAL archive, if the cluster archives any other database.
    pub(super) fn unarchived_databases(&self) -> Vec<String> {
        let catalog = self.context.catalog();
        let archives = catalog.archival.cluster.is_some() || !catalog.recovery.archives.is_empty();
        list_unarchived(&catalog).filter(|_| archives).map(|database| database.name.clone()).collect()
    }

    /// Describes why a WAL archive is unhealthy, or returns `None` if it is healthy.
    ///
    /// Archiving also stops while the mnode group has no leader. The catalog cannot be updated then, so that case is
    /// checked separately.
    fn archive_problem(&self, state: &ArchiveState) -> Option<String> {
        self.router
            .mnode_leader_error()
            .map(|why| format!("is failing: {why}"))
            .or_else(|| describe_archive_problem(state, self.context.wall_clock_ms()))
    }

    /// Returns the alerts about object stores, backups, WAL archives, the standby, restores and backup schedules.
    pub(super) fn recovery_alerts(&self, catalog: &Catalog) -> Vec<AlertCondition> {
        let age_max_s = self.context.settings.backup_age_max_s;
        let old = self
            .backup_ages()
            .into_iter()
            .filter(|(_, ms)| age_max_s > 0 && u64::try_from(ms / 1_000).is_ok_and(|s| s >= age_max_s));
        let old = old.map(|(name, ms)| format!("database \"{name}\" has had no backup for {} s", ms / 1_000));
        let failing = archived_databases(catalog).filter_map(|(name, state)| {
            let what = if has_remote_wal(catalog, name) { "remote WAL" } else { "WAL archive" };
            Some(format!("the {what} of \"{name}\" {}", self.archive_problem(state)?))
        });
        let stuck = self.standby_problem().into_iter().map(|why| format!("the standby is stuck: {why}"));
        let left_out =
            self.unarchived_databases().into_iter().map(|name| format!("database \"{name}\" is not archived"));
        let unusable = catalog.stores.unusable.iter().filter(|(dnode, _)| catalog.dnodes.contains_key(dnode));
        let unusable = unusable.map(|(dnode, why)| format!("dnode {} cannot use an object store: {why}", dnode.0));

        let problems: [(_, Vec<String>); 5] = [
            (AlertKind::Store, unusable.collect()),
            (AlertKind::Backup, old.collect()),
            (AlertKind::Archive, failing.collect()),
            (AlertKind::Standby, stuck.collect()),
            (AlertKind::Unarchived, left_out.collect()),
        ];
        problems
            .into_iter()
            .chain([(AlertKind::Restore, self.restores.stalled_restores(catalog))])
            .chain([
                (AlertKind::Owner, crate::object_stores::ownership::list_ownership_problems(catalog)),
                (AlertKind::Partial, list_partial_backups(catalog)),
                (AlertKind::Cold, self.restores.cold.list_problems()),
                (AlertKind::Kafka, self.restores.stores.list_topic_problems()),
            ])
            .chain([(AlertKind::Schedule, schedule::schedule_failures(catalog))])
            .filter(|(_, messages)| !messages.is_empty())
            .map(|(name, messages)| (self.context.dnode(), name, messages.join("; ")))
            .collect()
    }
}
