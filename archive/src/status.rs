//! Reports the status of the backups in an object store: how far each can be rolled forward with the WAL archive, and
//! which of its databases have been dropped.

use std::collections::{BTreeMap, BTreeSet, btree_map};

use model::Catalog;
use model::recovery::TimelinePosition;
use model::recovery::backup::BackupStatus;

use crate::manifest::{DatabaseKey, sort_newest_first};
use crate::timeline::TimelineEnd;
use crate::{Archive, DatabaseBackup, ListedBackup, Manifest};

/// The point up to which each WAL archive timeline (unbroken sequence of segments) can be restored, by timeline id.
/// `None` if its last segment cannot be read.
type TimelineEnds = BTreeMap<u64, Option<TimelineEnd>>;

impl Archive {
    /// Returns the status of each backup, oldest first. If `catalog` is given, databases that were backed up from that
    /// cluster and are no longer in it are reported as dropped.
    pub async fn statuses(&self, found: Vec<ListedBackup>, catalog: Option<&Catalog>) -> Vec<BackupStatus> {
        let mut backups: Vec<&Manifest> = found.iter().filter_map(ListedBackup::complete).collect();
        sort_newest_first(&mut backups);
        // Start from the newest base backup, which has the fewest segments between it and the end of its timeline.
        let mut ends = TimelineEnds::new();
        for link in timeline_positions(&backups) {
            if let btree_map::Entry::Vacant(end) = ends.entry(link.timeline) {
                end.insert(self.timeline_end(link).await.ok());
            }
        }
        let dropped = dropped_databases(&backups, &ends, catalog);
        // An incomplete backup is listed after the backup whose id precedes its own.
        let mut rank_ms = i64::MIN;
        let mut all = Vec::new();
        for backup in &found {
            rank_ms = backup.complete().map_or(rank_ms, Manifest::rank_ms);
            let status = match backup.complete() {
                Some(manifest) => backup_status(manifest, &ends, &dropped),
                None => BackupStatus {
                    id: backup.id.clone(),
                    state: backup.error().map_or("under way, or cut off".to_owned(), ToString::to_string),
                    ..BackupStatus::default()
                },
            };
            all.push((rank_ms, status));
        }
        all.sort_by_key(|(rank_ms, _)| *rank_ms);
        all.into_iter().map(|(_, status)| status).collect()
    }
}

fn timeline_positions(backups: &[&Manifest]) -> Vec<TimelinePosition> {
    backups.iter().flat_map(|backup| &backup.databases).filter_map(|saved| saved.link).collect()
}

/// Returns the databases that are known to be dropped: their WAL archive ends with a drop, a later backup of the whole
/// cluster lacks them, or the catalog lacks them. `backups` must be sorted newest first.
fn dropped_databases(backups: &[&Manifest], ends: &TimelineEnds, catalog: Option<&Catalog>) -> BTreeSet<DatabaseKey> {
    let mut seen = BTreeSet::new();
    let mut dropped = BTreeSet::new();
    let mut saved_whole = BTreeSet::new();
    for backup in backups {
        let catalog = catalog.filter(|catalog| catalog.cluster_id == backup.cluster);
        for saved in backup.databases.iter().filter(|saved| seen.insert(backup.database_key(saved))) {
            let database = &saved.slice.database;
            let is_gone = |catalog: &Catalog| {
                catalog.database_by_id(database.id).is_none_or(|now| now.created_ms != database.created_ms)
            };
            let log_ends = saved.link.and_then(|link| ends[&link.timeline]).is_some_and(|end| end.dropped);
            if log_ends || saved_whole.contains(&backup.cluster) || catalog.is_some_and(is_gone) {
                dropped.insert(backup.database_key(saved));
            }
        }
        saved_whole.extend(backup.whole.then_some(backup.cluster));
    }
    dropped
}

fn backup_status(backup: &Manifest, ends: &TimelineEnds, dropped: &BTreeSet<DatabaseKey>) -> BackupStatus {
    let time_ms = backup.moment.ended_ms;
    let databases = || backup.databases.iter();
    let name = |saved: &DatabaseBackup| saved.name().to_owned();
    let until = |saved: &DatabaseBackup| {
        saved.link.map(|link| ends[&link.timeline].map_or(time_ms, |end| end.time_ms.max(time_ms)))
    };
    let tables =
        backup.tables.iter().flat_map(|part| part.names.iter().map(|table| format!("{}.{table}", part.saved.name())));
    let lost: Vec<String> = databases().filter_map(DatabaseBackup::describe_lost_rows).collect();
    let needs_log = |saved: &&DatabaseBackup| saved.link.is_some() || !saved.slice.database.relations.is_empty();
    BackupStatus {
        id: backup.id.clone(),
        databases: databases().map(name).chain(tables).collect(),
        time_ms: Some(time_ms),
        until_ms: databases().filter(needs_log).map(until).min().flatten(),
        bytes: Some(backup.bytes()),
        new_bytes: Some(backup.new_bytes),
        state: if lost.is_empty() { "complete".to_owned() } else { format!("partial: lacks {}", lost.join(", ")) },
        cluster: Some(backup.cluster),
        dropped: databases().filter(|saved| dropped.contains(&backup.database_key(saved))).map(name).collect(),
        timelines: databases().filter_map(|saved| Some(saved.link?.timeline)).collect(),
    }
}
