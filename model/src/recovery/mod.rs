//! The catalog state of backups, restores, WAL archives and a standby. It is in the catalog so that these jobs continue
//! after any dnode fails.
//!
//! An *archive segment* (`cut` in field names) holds the entries added to a database's logs since the previous segment.
//! A *timeline* is a sequence of segments without a gap. A *base backup* is a backup from which a timeline can be
//! replayed.

pub mod archival;
pub mod backup;
pub mod ddl_log;
pub mod ownership;
pub mod schedule;
pub mod stores;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::access::DatabaseAccess;
use crate::access::transfer::ClusterAccess;
use crate::catalog::presets::{DatabasePresets, SettingValues};
use crate::catalog::{Catalog, CatalogChange, Database, User, Vgroup, View};
use crate::error::remote_error::RemoteError;
use crate::id::{ColumnId, DatabaseId, DnodeId, Suid, VgroupId};
use crate::options::DatabaseOptions;
use crate::schema::Relation;
use crate::shared_map::Difference;
use backup::{BackupOptions, DatabaseRename, RestoreOptions};
use schedule::ScheduleChange;
use stores::MarkedStore;

/// The upper limit of the LINGER option, which sets the minimum time between two uploads of a remote WAL.
pub const LINGER_MS_MAX: u32 = 10_000;

/// Returns the error (0A000) for a database that would have both a remote WAL and more than one replica.
#[must_use]
pub fn remote_wal_replica_error() -> crate::Error {
    crate::error!(FeatureNotSupported, "WAL_REMOTE is supported only for databases with REPLICA 1").with_hint(
        "Use WAL_ARCHIVE for a database with several replicas. To add replicas, first turn the remote WAL \
             off with WAL_REMOTE ''",
    )
}

/// The catalog state of WAL archives, finished backups and a standby. Running backups and restores are not here, but
/// among the cluster operations in `Catalog::work`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Recovery {
    /// The WAL archive of each database that has one.
    pub archives: BTreeMap<DatabaseId, ArchiveState>,
    /// The id given to the most recently created WAL archive. The next archive gets this number plus one.
    pub last_archive: u64,
    /// The point in time of each database's newest backup, in milliseconds since the epoch.
    pub backed_up: BTreeMap<DatabaseId, i64>,
    /// The results of the latest backups and restores by transaction id, for sessions that wait for them. Each is a
    /// list of notices or an error.
    pub outcomes: Vec<(u64, Result<Vec<String>, RemoteError>)>,
    /// The standby state, if this cluster follows another one.
    pub standby: Option<Standby>,
}

impl Recovery {
    /// Returns the result of a backup or restore transaction, if it finished recently.
    #[must_use]
    pub fn outcome(&self, transaction: u64) -> Option<crate::Result<Vec<String>>> {
        let (_, outcome) = self.outcomes.iter().find(|(id, _)| *id == transaction)?;
        Some(outcome.clone().map_err(Into::into))
    }
}

/// The state of one database's WAL archive.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ArchiveState {
    /// The archive's id, which is never reused. Each vgroup uses it as the key for its archiving progress.
    pub number: u64,
    /// The URL of the object store.
    pub url: String,
    /// Seconds between two archive segments.
    pub interval_s: u32,
    /// The random id of the current timeline: the unbroken sequence of segments that is being written to the object
    /// store. A gap in the archive starts a new one.
    pub timeline: u64,
    /// The number of archive segments written since the archive started or last had a gap. It is also the next
    /// segment's number.
    pub segments: u64,
    /// The ids of this cluster's processes that may have written the next archive segment without reporting it yet.
    /// Each segment names the process that wrote it. An id that is not in this set means that a clone of this cluster
    /// writes to the same archive.
    pub authors: BTreeSet<u64>,
    /// The object store has all writes that were acknowledged before this millisecond.
    pub until_ms: i64,
    /// The times of the first and the newest base backup, or `None` if there is none yet. A base backup is one from
    /// which the current timeline can be replayed.
    pub bases_ms: Option<(i64, i64)>,
    /// The result of the latest attempt to archive new writes.
    pub health: ArchiveHealth,
    /// The DDL changes that wait to be written to the WAL archive. If there are too many, the oldest is discarded,
    /// which leaves a period that cannot be restored.
    pub edits: Vec<Arc<DdlEdit>>,
    /// The sequence number of the latest DDL change recorded for this WAL archive.
    pub edited: u64,
    /// The most recent time ranges that cannot be restored.
    pub gaps: Vec<Gap>,
}

impl ArchiveState {
    /// Returns the archive lag: the maximum age of a write that is not in the object store yet.
    #[must_use]
    pub fn lag_ms(&self, now_ms: i64) -> i64 {
        if self.health == ArchiveHealth::Idle { 0 } else { (now_ms - self.until_ms).max(0) }
    }
}

/// The result of the latest periodic attempt to archive a database's new writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchiveHealth {
    /// There were new changes, and they were written as an archive segment.
    #[default]
    Busy,
    /// There was nothing new to archive.
    Idle,
    /// The attempt to archive failed with this error.
    Failing(String),
}

/// A period to which a database cannot be restored, because its WAL archive was interrupted. The next base backup ends
/// it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The start of the gap in the WAL archive: the last restorable time before it, in milliseconds since the epoch.
    pub from_ms: i64,
    /// The end of the gap in the WAL archive: the time of the first base backup after it. `None` until that backup
    /// exists.
    pub to_ms: Option<i64>,
    /// The cause of the gap.
    pub reason: String,
}

/// The effect of one DDL change on a database, as it is stored in the WAL archive.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DdlEdit {
    /// The sequence number of this DDL change. Each WAL archive numbers its DDL changes consecutively.
    pub number: u64,
    /// The time of the change, in milliseconds since the epoch.
    pub time_ms: i64,
    /// The database's new options, if the DDL statement changed them.
    pub options: Option<DatabaseOptions>,
    /// The changed relations by name, each with its new definition, or `None` if the name no longer exists.
    pub relations: Vec<(String, Option<Arc<Relation>>)>,
    /// The changed views by name, each with its new definition, or `None` if the name no longer exists.
    pub views: Vec<(String, Option<Arc<View>>)>,
}

impl DdlEdit {
    /// Returns the change that turns `old` into `new`.
    #[must_use]
    pub fn between(old: &Database, new: &Database, number: u64, time_ms: i64) -> Self {
        let options = (old.options != new.options).then(|| new.options.clone());
        let relations = store_differences(old.list_changed_relations(new));
        let views = store_differences(old.list_changed_views(new));
        Self { number, time_ms, options, relations, views }
    }

    /// Replays the change on `database`.
    pub fn apply(&self, database: &mut Database) {
        if let Some(options) = &self.options {
            database.options = options.clone();
        }
        for (name, now) in &self.relations {
            match now {
                Some(now) => database.relations.insert(name.clone(), Arc::clone(now)),
                None => database.relations.remove(name),
            };
        }
        for (name, now) in &self.views {
            match now {
                Some(now) => database.views.insert(name.clone(), Arc::clone(now)),
                None => database.views.remove(name),
            };
        }
    }
}

/// Returns the new definitions by name, with the removals first.
fn store_differences<T>(mut changes: Vec<Difference<'_, String, Arc<T>>>) -> Vec<(String, Option<Arc<T>>)> {
    changes.sort_by_key(|change| change.new.is_some());
    changes.into_iter().map(|change| (change.key.clone(), change.new.cloned())).collect()
}

/// The part of a catalog that describes one database.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DatabaseMetadata {
    /// Options, tables and views.
    pub database: Database,
    /// The database's vgroups, ordered by hash range.
    pub vgroups: Vec<Vgroup>,
    /// The counters that keep ids and SERIAL values from being reused.
    pub numbers: IdCounters,
}

/// The next relation id and the next SERIAL values of a database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdCounters {
    /// The next relation id.
    pub suid: Suid,
    /// The next value of each SERIAL column of the database.
    pub serials: Vec<(Suid, ColumnId, i64)>,
}

impl Catalog {
    /// Returns the next relation id and the next SERIAL values of a database.
    #[must_use]
    pub fn id_counters(&self, database: &Database) -> IdCounters {
        let list_serials = |suid| self.serials.range((suid, ColumnId(0))..=(suid, ColumnId(u16::MAX)));
        let serials = database.relations.values().flat_map(|relation| list_serials(relation.suid));
        IdCounters { suid: self.next.suid, serials: serials.map(|((suid, id), next)| (*suid, *id, *next)).collect() }
    }

    /// Returns the dnodes that a vgroup is waiting for. If a majority of its data replicas is reachable, there are
    /// none. Otherwise they are the dnodes of its unreachable data replicas.
    #[must_use]
    pub fn awaited_dnodes(&self, vgroup: &Vgroup) -> Vec<DnodeId> {
        let dnodes = vgroup.vnodes().map(|replica| replica.dnode);
        let (silent, alive): (Vec<_>, Vec<_>) = dnodes.partition(|dnode| self.work.unreachable.contains_key(dnode));
        if alive.len() > silent.len() { Vec::new() } else { silent }
    }

    /// Describes the unreachable dnodes that keep the restore of a database from finishing, if there are any.
    #[must_use]
    pub fn restore_obstacle(&self, slice: &DatabaseMetadata) -> Option<String> {
        let awaited: BTreeSet<DnodeId> = slice.vgroups.iter().flat_map(|vgroup| self.awaited_dnodes(vgroup)).collect();
        let dnodes = awaited.iter().filter_map(|id| self.dnodes.get(id));
        let reasons: Vec<_> =
            dnodes.map(|dnode| format!("dnode {} at {} is unreachable", dnode.id.0, dnode.endpoint)).collect();
        (!reasons.is_empty()).then(|| reasons.join(", "))
    }

    /// Returns whether this cluster is a standby, which follows another cluster and accepts no writes.
    #[must_use]
    pub const fn is_standby(&self) -> bool {
        self.recovery.standby.is_some()
    }
}

/// A backup in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// The name of the backup in the object store.
    pub id: String,
    /// The databases to back up. Empty means the whole cluster.
    pub databases: Vec<DatabaseId>,
    /// The destination and the options of the backup.
    pub options: BackupOptions,
}

/// Identifies one restorable state of one database in an object store. Every replica that restores it gets the same
/// data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorePoint {
    /// The id of the base backup.
    pub backup: String,
    /// The name of the database in the base backup.
    pub database: String,
    /// The number of the last WAL archive segment to replay on top of the backup. `None` restores only the backup.
    pub cut: Option<u64>,
    /// If set, entries with a timestamp after this millisecond are not replayed.
    pub time_ms: Option<i64>,
}

/// A restore in progress. The database is invisible until its vnodes are built.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Restore {
    /// The source and the options of the restore.
    pub options: RestoreOptions,
    /// The backup to restore, and how far to replay the WAL archive on top of it.
    pub point: RestorePoint,
    /// The schema and vgroups of the database being restored. They have the ids from the backup until the catalog
    /// accepts the restore and assigns new ones.
    pub slice: DatabaseMetadata,
    /// Maps each relation's id in the backup to its new id in this cluster. Empty on a standby, which keeps the
    /// original ids.
    pub suids: BTreeMap<Suid, Suid>,
    /// On a standby, the position in the source's WAL archive from which replay continues after the restore. `None` for
    /// an ordinary restore.
    pub follow: Option<ReplayState>,
    /// The ids of the replicas that have finished restoring. Each has descriptions of the data that it skipped because
    /// of damage in the object store.
    pub built: BTreeMap<u64, Vec<String>>,
}

/// The state of a standby: a cluster that replays the WAL archives of another cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standby {
    /// The options of RESTORE CLUSTER … FOLLOW, including the URL of the object store that the standby reads.
    pub options: RestoreOptions,
    /// The id of the followed cluster. An object store may hold the archives of several.
    pub cluster: u64,
    /// The replay state of each followed database, by name.
    pub databases: BTreeMap<String, ReplayState>,
    /// The time as of which the standby has copied the primary's users, in milliseconds since the epoch.
    pub users_ms: i64,
    /// The error that keeps the standby from making progress.
    pub error: Option<String>,
}

/// The replay state of one database on a standby.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplayState {
    /// The backup that the database was restored from.
    pub backup: String,
    /// The point up to which the standby has replayed the database's WAL archive. `None` if there is no archive, so
    /// that only a newer backup can update the database.
    pub link: Option<TimelinePosition>,
    /// For each vgroup of the standby's database, in order, the source cluster's vgroup whose log it replays.
    pub sources: Vec<VgroupId>,
    /// The standby has all writes that were acknowledged before this millisecond.
    pub until_ms: i64,
}

impl ReplayState {
    /// Returns the standby's lag: the maximum age of a write that it has not replayed yet.
    #[must_use]
    pub fn lag_ms(&self, now_ms: i64) -> i64 {
        (now_ms - self.until_ms).max(0)
    }
}

/// A position in a WAL archive from which replay continues. Base backups and standbys each record one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimelinePosition {
    /// The id of the timeline, an unbroken sequence of WAL archive segments, that this position is in.
    pub timeline: u64,
    /// The number of the last archive segment whose changes are already included. Replay starts with the next one.
    pub cut: u64,
    /// The sequence number of the last DDL change that is already included. Replay applies only later ones.
    pub edited: u64,
}

/// A catalog change related to a backup, a restore, a WAL archive or a standby.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RecoveryChange {
    /// Starts a backup.
    BackUp(Backup),
    /// Completes a backup, whose manifest is now in the object store.
    BackedUp {
        /// The id of the backup job, as SHOW TRANSACTIONS lists it.
        transaction: u64,
        /// The point in time that the backup captures.
        time_ms: i64,
        /// The databases in the backup. Each has the id of the WAL archive timeline that can be replayed on top of the
        /// backup, if there is one.
        databases: Vec<(DatabaseId, Option<u64>)>,
        /// Notices for the user.
        notes: Vec<String>,
    },
    /// Starts a restore.
    Restore(Box<Restore>),
    /// Reports that one replica of a restored database has been built.
    Built {
        /// The id of the restore job, as SHOW TRANSACTIONS lists it.
        transaction: u64,
        /// The id of the replica.
        replica: u64,
        /// Descriptions of the data that the restore skipped because it is damaged in the object store.
        damaged: Vec<String>,
    },
    /// Reports that a dnode has given up a backup or a restore with this error.
    Failed(u64, DnodeId, RemoteError),
    /// Imports user accounts from a backup or WAL archive. The number is the time at which they were saved, in
    /// milliseconds since the epoch.
    Users(Vec<User>, i64),
    /// Sets WAL_ARCHIVE and ARCHIVE_INTERVAL of a database. An option that is `None` keeps its value, and an empty URL
    /// turns archiving off.
    Archive {
        /// The database whose log is archived.
        database: DatabaseId,
        /// The URL of the object store.
        url: Option<String>,
        /// Seconds between two archive segments.
        interval_s: Option<u32>,
        /// The id for the new sequence of archive segments (timeline). Used only if the URL is new.
        timeline: u64,
    },
    /// Records a report from the WAL archiver, such as a written segment, for the timeline (sequence of segments) with
    /// this id. Ignored if no database archives to that timeline any more.
    Archived(u64, ArchiveEvent),
    /// Makes this cluster a standby of the cluster with this id.
    Follow(RestoreOptions, u64),
    /// Applies a schema change and id counters from the source's WAL archive on a standby. This precedes the replay of
    /// the archived writes, which may depend on them.
    ReplayMetadata {
        /// The standby's database to which the archived metadata is applied.
        database: DatabaseId,
        /// The DDL change to apply, if any.
        edit: Option<Arc<DdlEdit>>,
        /// The source cluster's next relation id and SERIAL values. The standby advances its own counters to them.
        numbers: IdCounters,
        /// The highest [`Vgroup::epoch`] that the database has in the source cluster. The standby gives its own vgroups
        /// a higher epoch than this.
        epoch: u64,
    },
    /// Records how far a standby has replayed a database's WAL archive.
    Replayed {
        /// The standby's database whose replay has advanced.
        database: DatabaseId,
        /// The number of the last WAL archive segment that the standby has replayed.
        cut: u64,
        /// The standby now has all writes that the source acknowledged before this time, in milliseconds since the
        /// epoch.
        until_ms: i64,
        /// Whether the last replayed segment records the drop of the database.
        dropped: bool,
    },
    /// Sets or clears the error that keeps a standby from making progress.
    StandbyError(Option<String>),
    /// Promotes the standby, which stops following and accepts writes.
    Promote,
    /// Starts a restore that also brings back the database's session defaults and the TTL and KEEP settings of its
    /// tables.
    RestoreWithPresets(Box<Restore>, DatabasePresets),
    /// Replaces a standby database's session defaults and its tables' TTL and KEEP settings with those of the source
    /// cluster.
    DatabasePresets(DatabaseId, DatabasePresets),
    /// Copies the session defaults of these users from another cluster.
    UserPresets(BTreeMap<String, SettingValues>),
    /// Turns the remote WAL of a database on or off. While it is on, writes wait for the WAL archive.
    Remote {
        /// The database whose remote WAL is configured.
        database: DatabaseId,
        /// The minimum time between two uploads of the remote WAL (LINGER), in milliseconds. `None` turns the remote
        /// WAL off.
        linger_ms: Option<u32>,
    },
    /// Changes state that is common to all WAL archives of the cluster, such as the default archive URL.
    Archival(archival::ArchivalChange),
    /// Records that the cluster has written its marker object to an object store. If that object is missing later, the
    /// store is known to be unmounted or emptied.
    MarkStore(MarkedStore),
    /// Renames a database. If it has a WAL archive, a backup is started too, so that the object store learns the new
    /// name. The string is that backup's id.
    Rename(DatabaseRename, String),
    /// A change of the backup schedules.
    Schedule(ScheduleChange),
    /// Records a statement that is about to drop child tables or truncate tables, so that SHOW ARCHIVED DDL can list
    /// it. The string is its text. If it was replicated from another cluster, the number is the time at which it ran
    /// there.
    DestructiveDdl(DatabaseId, String, Option<i64>),
    /// Sets or clears the reason why a dnode cannot use one of the cluster's object stores.
    StoreUnusable(DnodeId, Option<String>),
    /// Like [`Self::RestoreWithPresets`], with the owners and grants under the ids of the backup.
    RestoreWithAccess(Box<Restore>, DatabasePresets, Arc<DatabaseAccess>),
    /// Replaces the owners and grants of a standby's database with those of the source cluster.
    DatabaseAccess(DatabaseId, Arc<DatabaseAccess>),
    /// Like [`Self::Users`], with their cluster-wide rights. Those are saved even if the accounts are not.
    UsersWithAccess(Option<Vec<User>>, ClusterAccess, i64),
    /// Changes the options or roots of cold storage.
    Cold(crate::cold::ColdChange),
    /// Sends the WAL for the store at the first URL through the Kafka topic at the second, while the store is in use.
    WalTopic(String, String),
    /// Changes which object stores this cluster owns.
    Ownership(ownership::OwnershipChange),
    /// Sets or clears what the last backup of a database to the store at this URL lacks.
    BackupLacks(DatabaseId, String, Option<String>),
}

/// An event that the WAL archiver reports to the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchiveEvent {
    /// Registers the id of an archiver process before it writes segments; see [`ArchiveState::authors`].
    Author(u64),
    /// An archive segment has been written to the object store.
    Segment {
        /// The number of the segment.
        number: u64,
        /// With this segment, the archive has all writes that were acknowledged before this time, in milliseconds since
        /// the epoch.
        until_ms: i64,
        /// The sequence number of the last DDL change that is now archived. This change and all earlier ones are
        /// removed from [`ArchiveState::edits`].
        edited: u64,
        /// The id of the archiver process that sends this report. The next segment is expected from the same process.
        author: u64,
    },
    /// An attempt to archive wrote no segment, because there was nothing new or because it failed.
    Health(ArchiveHealth),
    /// The WAL archive cannot continue from its last segment, and starts a new sequence of segments (timeline). The
    /// period until the next base backup cannot be restored.
    Gap {
        /// Why the WAL archive could not continue from its last segment.
        reason: String,
        /// The id of the new sequence of archive segments (timeline) that starts after the gap.
        timeline: u64,
    },
}

impl From<RecoveryChange> for CatalogChange {
    fn from(change: RecoveryChange) -> Self {
        Self::Recovery(Box::new(change))
    }
}
