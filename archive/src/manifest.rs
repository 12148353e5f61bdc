//! Defines the manifest that describes a backup, and starts, completes and lists backups in an object store.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt, stream};
use model::access::transfer::SavedAccess;
use model::catalog::User;
use model::catalog::presets::SavedPresets;
use model::recovery::{DatabaseMetadata, TimelinePosition};
use model::{DatabaseId, DnodeId, Precision, Result, SqlState, TimeRange, VgroupId, error, fail};
use serde::{Deserialize, Serialize};

use crate::delete::DELETE_LEASE;
use crate::{Archive, Blob, format_time_ms};

/// The number of manifests that are read concurrently.
const CONCURRENT_MANIFEST_READS: usize = 8;

/// Identifies a database by its cluster, its id and its creation time. Names are reused after a DROP, and ids are
/// reused after an older copy of a data directory is put back.
pub(crate) type DatabaseKey = (u64, DatabaseId, i64);

/// The description of one backup. Every backup is self-contained: its manifest lists all blobs that it needs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    /// The id of the backup.
    pub id: String,
    /// The version of the program that took the backup.
    pub version: String,
    /// The id of the cluster that was backed up.
    pub cluster: u64,
    /// The sort key among the backups of one cluster; higher is newer. It is the catalog's log index at the time of the
    /// backup, increased if necessary to exceed that of the cluster's earlier backups.
    pub index: u64,
    /// The sort key among the backups of different clusters; higher is newer. It is the time of the backup, increased
    /// if necessary to exceed that of all earlier backups. It is 0 in manifests of older versions.
    #[serde(default)]
    pub order_ms: i64,
    /// The log index of the catalog that the backup has. It is 0 up to version 1.0.0.
    #[serde(default)]
    pub catalog_index: u64,
    /// Whether the backup contains every database that the cluster had.
    pub whole: bool,
    /// Whether the blobs of the backup are encrypted.
    pub encrypted: bool,
    /// The moment whose data the backup contains, given as a short time interval.
    pub moment: ConsistentPoint,
    /// The databases in the backup.
    pub databases: Vec<DatabaseBackup>,
    /// The users of the cluster, if they were included. Their credentials are as sensitive as passwords.
    pub users: Option<Vec<User>>,
    /// The number of bytes that this backup added to the object store.
    pub new_bytes: u64,
    /// The content of a BACKUP TABLE, which has no `databases`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tables: Vec<TableBackup>,
}

/// The backup of some tables of one database.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TableBackup {
    /// The tables that the statement has named.
    pub names: BTreeSet<String>,
    /// The database without its other tables.
    pub saved: DatabaseBackup,
}

/// The moment whose data a backup or archive segment contains. It is a short interval, because collecting the log
/// positions of all vgroups takes time. Times are milliseconds since the epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsistentPoint {
    /// Every write that was acknowledged by this time is included.
    pub began_ms: i64,
    /// No write that started after this time is included.
    pub ended_ms: i64,
}

/// The backup of one database.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DatabaseBackup {
    /// The catalog entries of the database.
    pub slice: DatabaseMetadata,
    /// The backup of each of the database's vgroups, in the order of their hash ranges.
    pub parts: Vec<VgroupBackup>,
    /// The position in the database's WAL archive from which a restore replays on top of this backup. `None` unless the
    /// database is archived to the same object store.
    pub link: Option<TimelinePosition>,
    /// Stored settings and table lifetimes (TTL and KEEP). Empty in manifests of older versions.
    #[serde(default)]
    pub presets: SavedPresets,
    /// Owners, grants and memberships.
    #[serde(default, with = "crate::saved_access", skip_serializing_if = "crate::saved_access::is_empty")]
    pub access: SavedAccess,
    /// The database's cold storage options.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cold: Option<model::cold::ColdOptions>,
    /// The cold runs of all its vgroups, which are in the same store.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cold_runs: Vec<model::cold::ColdObjects>,
    /// Those of them that were already unreadable at the time of the backup.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub lost_runs: BTreeSet<model::cold::ColdRunId>,
}

/// The backup of one vgroup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VgroupBackup {
    /// The id of the vgroup.
    pub vgroup: VgroupId,
    /// The dnode whose replica was backed up. The next backup uses the same one, so that unchanged files need no
    /// upload: other replicas store the same rows in different files.
    pub dnode: DnodeId,
    /// The blobs of the vnode's metadata: tables, tags and tombstones.
    pub meta: Vec<Blob>,
    /// The backups of the vnode's sorted data files (runs), which hold the rows.
    pub runs: Vec<RunBackup>,
    /// The blobs with the log entries that the backed-up files do not include yet. A restore replays them to reach the
    /// time of the backup.
    pub log: Vec<Blob>,
}

/// The backup of one run, which is a file of rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunBackup {
    /// The blobs that make up the file, in order.
    pub pieces: Vec<Blob>,
    /// An identifier by which the dnode recognizes the file in a later backup without reading it.
    pub origin: Option<String>,
    /// The number of rows, including those that were later updated or deleted.
    pub rows: u64,
    /// The time range of the file's rows, in the database's precision. `None` if the file holds plain tables, which are
    /// not keyed by time.
    pub times: Option<TimeRange>,
}

/// A backup listed in an object store. It may be incomplete or unreadable.
#[derive(Clone, Debug)]
pub struct ListedBackup {
    /// The id of the backup.
    pub id: String,
    /// The manifest, or the error from reading it. `None` if the backup is in progress or was interrupted.
    pub manifest: Option<Result<Manifest>>,
}

impl ListedBackup {
    /// Returns the manifest if the backup is complete and the manifest is readable.
    #[must_use]
    pub fn complete(&self) -> Option<&Manifest> {
        self.manifest.as_ref()?.as_ref().ok()
    }

    /// Returns the error from reading the manifest, if there was one.
    #[must_use]
    pub fn error(&self) -> Option<&model::Error> {
        self.manifest.as_ref()?.as_ref().err()
    }
}

impl RunBackup {
    /// Describes the file's contents for a message, as in `500 rows from <time> to <time>`.
    #[must_use]
    pub fn describe(&self, precision: Precision) -> String {
        let time = |ticks: i64| format_time_ms(ticks.div_euclid(precision.ticks_per_second() / 1_000));
        match self.times.filter(|times| !times.is_empty()) {
            Some(times) => format!("{} rows from {} to {}", self.rows, time(times.min), time(times.max)),
            None => format!("{} rows of plain tables", self.rows),
        }
    }
}

impl From<&model::cold::ColdObjects> for RunBackup {
    fn from(run: &model::cold::ColdObjects) -> Self {
        Self { pieces: Vec::new(), origin: None, rows: run.rows, times: Some(run.times) }
    }
}

impl VgroupBackup {
    /// Returns all blobs of this vgroup's backup.
    pub fn blobs(&self) -> impl Iterator<Item = &Blob> {
        self.runs.iter().flat_map(|run| &run.pieces).chain(&self.meta).chain(&self.log)
    }
}

impl DatabaseBackup {
    /// Describes the rows of the lost runs, if there are any.
    #[must_use]
    pub fn describe_lost_rows(&self) -> Option<String> {
        let lost = self.cold_runs.iter().filter(|run| self.lost_runs.contains(&run.id));
        let (rows, times) =
            lost.map(|run| (run.rows, run.times)).reduce(|total, next| (total.0 + next.0, total.1.hull(next.1)))?;
        let lost_rows = RunBackup { pieces: Vec::new(), origin: None, rows, times: Some(times) };
        Some(format!("{} of database \"{}\"", lost_rows.describe(self.slice.database.options.precision), self.name()))
    }

    /// Returns the name that the database had at the time of the backup.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.slice.database.name
    }
}

impl Manifest {
    /// Returns all blobs of the backup.
    pub fn blobs(&self) -> impl Iterator<Item = &Blob> {
        self.contents().flat_map(|(saved, _)| &saved.parts).flat_map(VgroupBackup::blobs)
    }

    /// Returns the whole databases, and the partial ones with the names of their tables.
    pub(crate) fn contents(&self) -> impl Iterator<Item = (&DatabaseBackup, Option<&BTreeSet<String>>)> {
        self.databases
            .iter()
            .map(|saved| (saved, None))
            .chain(self.tables.iter().map(|part| (&part.saved, Some(&part.names))))
    }

    /// Returns all cold runs of the backup.
    pub fn cold_runs(&self) -> impl Iterator<Item = &model::cold::ColdObjects> {
        self.databases.iter().flat_map(|saved| &saved.cold_runs)
    }

    /// Returns the size of all objects that the backup needs.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        crate::total_blob_bytes(self.blobs()) + self.cold_runs().map(model::cold::ColdObjects::bytes).sum::<u64>()
    }

    pub(crate) fn needs_newest_format(&self) -> bool {
        !self.tables.is_empty() || self.cold_runs().next().is_some()
    }

    /// Returns the timestamp used to sort this backup against the backups of other clusters.
    pub(crate) fn rank_ms(&self) -> i64 {
        self.order_ms.max(self.moment.ended_ms)
    }

    /// Returns the key that identifies a database of this backup regardless of its name.
    #[must_use]
    pub const fn database_key(&self, saved: &DatabaseBackup) -> DatabaseKey {
        (self.cluster, saved.slice.database.id, saved.slice.database.created_ms)
    }
}

/// The minimum sort keys that a new backup needs to sort after the existing ones in an object store. The cluster's own
/// catalog index and clock may be too low: the data directory may have been rolled back, or the clock may have been
/// wrong.
#[derive(Clone, Copy, Debug)]
pub struct BackupRank {
    /// The smallest catalog index that a new backup may record in order to sort after all earlier backups of its
    /// cluster.
    pub index: u64,
    /// The smallest [`Manifest::order_ms`] with which a new backup sorts after all existing ones.
    pub order_ms: i64,
}

impl BackupRank {
    /// Returns the smallest sort keys that place a new backup of `cluster` after all backups in `found`.
    #[must_use]
    pub fn after(found: &[ListedBackup], cluster: u64) -> Self {
        let manifests = || found.iter().filter_map(ListedBackup::complete);
        let index = manifests().filter(|backup| backup.cluster == cluster).map(|backup| backup.index).max();
        let order_ms = manifests().map(Manifest::rank_ms).max();
        Self { index: index.unwrap_or(0).saturating_add(1), order_ms: order_ms.unwrap_or(0).saturating_add(1) }
    }
}

/// Sorts backups newest first, grouped by cluster. The cluster with the most recent backup comes first, and within a
/// cluster [`Manifest::index`] decides.
pub(crate) fn sort_newest_first<M: Borrow<Manifest>>(backups: &mut [M]) {
    backups.sort_by_key(|backup| (backup.borrow().index, backup.borrow().moment.ended_ms));
    let last: BTreeMap<u64, i64> =
        backups.iter().map(|backup| (backup.borrow().cluster, backup.borrow().rank_ms())).collect();
    backups.sort_by_key(|backup| (last[&backup.borrow().cluster], backup.borrow().cluster));
    backups.reverse();
}

/// Generates the id of a backup that starts at `now_ms`. Ids sort by time.
#[must_use]
pub fn backup_id(now_ms: i64, random: u64) -> String {
    let now = chrono::DateTime::from_timestamp_millis(now_ms).unwrap_or_default();
    format!("{}-{:04x}", now.format("%Y%m%d-%H%M%S%3f"), random as u16)
}

/// Returns the object name of the lease that backup `id` holds while it is in progress.
pub(crate) fn backup_lease_name(id: &str) -> String {
    format!("backup/{id}/begun")
}

/// Returns the object name of the manifest of backup `id`.
pub(crate) fn manifest_name(id: &str) -> String {
    format!("backup/{id}/manifest")
}

impl Archive {
    /// Writes or renews the lease that marks backup `id` as in progress. The caller must repeat this every few minutes.
    /// Fails with 55006 while a delete is running.
    pub async fn begin_backup(&self, id: &str, now_ms: i64) -> Result<()> {
        crate::protected::write_or_keep(self, &backup_lease_name(id), &now_ms).await?;
        // A delete also writes its lease first and then looks for backup leases, so at least one of the two sees the
        // other.
        if self.is_lease_held(DELETE_LEASE, now_ms).await? {
            self.abandon_backup(id).await;
            return Err(error!(ObjectInUse, "cannot back up to {}: old backups are being deleted", self.url)
                .with_hint("Retry when the deletion has finished"));
        }
        Ok(())
    }

    /// Checks that this is the object store in which another dnode started backup `id`. Fails with 55000 otherwise.
    pub async fn join_backup(&self, id: &str) -> Result<()> {
        Self { marker: None, ..self.clone() }.check_shared_object(&backup_lease_name(id)).await
    }

    /// Removes the lease of an unfinished backup. Its blobs remain, so that the next backup can reuse them.
    pub async fn abandon_backup(&self, id: &str) {
        // If the lease remains, it shows the backup as interrupted, which is accurate.
        let _ = self.remove(&backup_lease_name(id)).await;
    }

    /// Completes a backup by writing its manifest, after checking that all its blobs exist. Returns the stored
    /// manifest, which may be one that another leader wrote first.
    pub async fn finish_backup(&self, mut manifest: Manifest) -> Result<Manifest> {
        let known = self.list_blobs().await?;
        if let Some(blob) = manifest.blobs().find(|blob| !known.contains(blob)) {
            fail!(IoError, "blob {}/{} disappeared while the backup was running", self.url, blob.name);
        }
        if manifest.cold_runs().next().is_some() {
            let listing = self.list_readable_cold_runs().await?;
            for saved in &mut manifest.databases {
                let is_lost = |run: &&model::cold::ColdObjects| {
                    saved.lost_runs.contains(&run.id) || self.check_listed(&listing, run).is_err()
                };
                saved.lost_runs = saved.cold_runs.iter().filter(is_lost).map(|run| run.id).collect();
            }
        }
        let name = manifest_name(&manifest.id);
        let writer = self.with_newest_format(manifest.needs_newest_format());
        match writer.write_once(&name, manifest.clone()).await {
            // Without conditional writes the later leader may overwrite the manifest. Both describe a complete backup.
            Err(error) if error.state() == SqlState::FeatureNotSupported => match self.read(&name).await? {
                Some(first) => Ok(first),
                None => writer.write(&name, &manifest).await.map(|()| manifest),
            },
            first => first,
        }
    }

    /// Returns whether a backup has a manifest, without reading it.
    pub async fn has_manifest(&self, id: &str) -> Result<bool> {
        Ok(self.list(&format!("backup/{id}"), "").await?.iter().any(|(name, _)| *name == manifest_name(id)))
    }

    /// Reads the manifest of backup `id`. Returns `None` if the backup is not complete.
    pub async fn read_manifest(&self, id: &str) -> Result<Option<Manifest>> {
        self.read(&manifest_name(id)).await
    }

    /// Lists all backups, oldest first. `before` is an earlier result of this function, whose manifests are reused
    /// instead of being read again.
    pub async fn list_backups(&self, mut before: Vec<ListedBackup>) -> Result<Vec<ListedBackup>> {
        let names = self.list("backup", "").await?;
        let ids: BTreeSet<String> =
            names.iter().filter_map(|(name, _)| parse_backup_id(name)).map(str::to_owned).collect();
        let read = |id: String| {
            let known =
                before.binary_search_by(|backup| backup.id.cmp(&id)).ok().and_then(|at| before[at].manifest.take());
            async move {
                let manifest = match known {
                    Some(Ok(known)) => Ok(Some(known)),
                    _ => self.read_manifest(&id).await,
                };
                match manifest {
                    Err(error) if error.state() == SqlState::IoError => Err(error),
                    read => Ok(ListedBackup { id, manifest: read.transpose() }),
                }
            }
        };
        stream::iter(ids).map(read).buffered(CONCURRENT_MANIFEST_READS).try_collect().await
    }
}

fn parse_backup_id(name: &str) -> Option<&str> {
    let (id, what) = name.strip_prefix("backup/")?.split_once('/')?;
    matches!(what, "begun" | "manifest").then_some(id)
}
