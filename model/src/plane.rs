//! The interface between the SQL layer and the cluster. The SQL layer uses the cluster only through [`DataPlane`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::catalog::moves::Alert;
use crate::catalog::{Catalog, CatalogChange, CatalogOutcome};
use crate::connection::{CancelScope, Connection};
use crate::error::{Error, Result};
use crate::id::{DatabaseId, DnodeId, VgroupId};
use crate::lock::{LockHolder, LockScope, WriteGuard};
use crate::notification::NotificationBus;
use crate::recovery::backup::{BackupCommand, BackupProgress, BackupStatus};
use crate::replication;
use crate::replication::verification::{Finding, Verification};
use crate::scan::{RowStream, ScanRequest};
use crate::schema::Table;
use crate::snapshot::SnapshotId;
use crate::time::TimeRange;
use crate::write::{Outcome, WriteBatch};

/// Access to the metadata, the rows and the administrative commands of a cluster, through one dnode.
///
/// A wrapper implements the methods that it changes, and the others go to [`DataPlane::inner`]. A data plane that wraps
/// nothing must implement all that are used, except for optional services such as locks, which it then lacks.
pub trait DataPlane: Send + Sync {
    /// Returns the data plane that this one wraps.
    fn inner(&self) -> Option<&dyn DataPlane>;

    /// Returns the newest catalog that this dnode has applied. The call is cheap, because it only copies a pointer.
    fn catalog(&self) -> Arc<Catalog> {
        require(self.inner()).catalog()
    }

    /// Returns a `CannotConnectNow` error if the mnode group has had no leader for some seconds, so that the catalog
    /// may be stale.
    fn no_leader_error(&self) -> Option<Error> {
        self.inner()?.no_leader_error()
    }

    /// Resolves table names in `database`: relations from the catalog, and child tables from the vgroups that own their
    /// names. The result reflects every CREATE that was acknowledged before the call, and has `None` for a name that
    /// does not exist.
    ///
    /// # Errors
    ///
    /// `CannotConnectNow` while a vgroup has no leader.
    fn lookup<'a>(&'a self, database: DatabaseId, names: &'a [String]) -> BoxFuture<'a, Result<Vec<Option<Table>>>> {
        require(self.inner()).lookup(database, names)
    }

    /// Waits until this dnode has applied everything that the mnode group had committed before the call, and returns
    /// that catalog. Callers refresh once before they report an object as unknown.
    ///
    /// # Errors
    ///
    /// `CannotConnectNow` while the mnode group has no leader.
    fn refresh(&self) -> BoxFuture<'_, Result<Arc<Catalog>>> {
        require(self.inner()).refresh()
    }

    /// Returns whether the mnode group has been without a leader for several seconds, so that a refresh would fail.
    fn is_catalog_unavailable(&self) -> bool {
        self.inner().is_some_and(DataPlane::is_catalog_unavailable)
    }

    /// Returns whether this dnode has heard of DDL that its catalog lacks. A statement must then refresh it first.
    fn is_catalog_behind(&self) -> bool {
        self.inner().is_some_and(DataPlane::is_catalog_behind)
    }

    /// Replicates one catalog change, and returns once this dnode's own catalog has applied it. For DDL, the other
    /// dnodes get two seconds to do the same.
    ///
    /// # Errors
    ///
    /// The catalog's error if it rejects the change, or `StatementCompletionUnknown` if the outcome is unknown.
    fn change_catalog(&self, change: CatalogChange) -> BoxFuture<'_, Result<CatalogOutcome>> {
        require(self.inner()).change_catalog(change)
    }

    /// Tries a change on a copy of `catalog`.
    ///
    /// # Errors
    ///
    /// The error with which that catalog would reject it.
    fn check_change(&self, catalog: &Catalog, change: &CatalogChange) -> Result<()> {
        self.inner().map_or(Ok(()), |inner| inner.check_change(catalog, change))
    }

    /// Finds the reasons for which a write would be refused, as far as they are known in advance. Call it for all parts
    /// of a write that is not atomic, before the first one is sent.
    ///
    /// # Errors
    ///
    /// The error that the write would have.
    fn check_write<'a>(&'a self, batch: &'a WriteBatch) -> BoxFuture<'a, Result<()>> {
        match self.inner() {
            Some(inner) => inner.check_write(batch),
            None => Box::pin(async { Ok(()) }),
        }
    }

    /// Writes a batch, and returns the outcome for each vgroup that it affects.
    ///
    /// # Errors
    ///
    /// Only if nothing was proposed to any vgroup.
    fn write(&self, batch: WriteBatch) -> BoxFuture<'_, Result<Outcome>> {
        require(self.inner()).write(batch)
    }

    /// Writes a batch only if the locks of `guards` are still held. If they are not, nothing is written, and the
    /// outcome is a `SerializationFailure`.
    ///
    /// # Errors
    ///
    /// As [`DataPlane::write`].
    fn write_guarded<'a>(&'a self, batch: WriteBatch, guards: &'a [WriteGuard]) -> BoxFuture<'a, Result<Outcome>> {
        require(self.inner()).write_guarded(batch, guards)
    }

    /// Creates a holder for locks of the session with the backend id `session`. Returns `None` if this data plane has
    /// no locks.
    fn lock_holder(&self, session: i32, scope: LockScope) -> Option<Arc<dyn LockHolder>> {
        self.inner()?.lock_holder(session, scope)
    }

    /// Reads one vgroup, reflecting every write that was acknowledged before the call.
    ///
    /// # Errors
    ///
    /// `CannotConnectNow` while the vgroup has no leader.
    fn scan(&self, vgroup: VgroupId, request: ScanRequest) -> BoxFuture<'_, Result<RowStream>> {
        require(self.inner()).scan(vgroup, request)
    }

    /// Returns a data plane that uses follower reads: nearby replicas answer [`DataPlane::scan`] and
    /// [`DataPlane::lookup`], and may miss writes that were acknowledged up to `staleness` before the call. Returns
    /// `None` if follower reads are not available.
    fn with_follower_reads(&self, staleness: Duration) -> Option<Arc<dyn DataPlane>> {
        self.inner()?.with_follower_reads(staleness)
    }

    /// Returns, for each vgroup, the dnode of the nearby replica that served the last scan. Empty unless this data
    /// plane uses follower reads.
    fn follower_read_dnodes(&self) -> BTreeMap<VgroupId, DnodeId> {
        self.inner().map(DataPlane::follower_read_dnodes).unwrap_or_default()
    }

    /// Returns an unused snapshot id, or `None` if snapshots are not available.
    fn new_snapshot_id(&self) -> Option<SnapshotId> {
        self.inner()?.new_snapshot_id()
    }

    /// Returns the snapshot that the scans of this data plane read.
    fn snapshot_id(&self) -> Option<SnapshotId> {
        self.inner()?.snapshot_id()
    }

    /// Returns the service behind LISTEN and NOTIFY, or `None` if this data plane only serves tables.
    fn notifications(&self) -> Option<Arc<dyn NotificationBus>> {
        self.inner()?.notifications()
    }

    /// Returns how many milliseconds this machine's clock is ahead of the trusted cluster time, which retention (KEEP)
    /// is based on. Returns 0 while the clock is correct.
    fn clock_lead_ms(&self) -> i64 {
        self.inner().map_or(0, DataPlane::clock_lead_ms)
    }

    /// Returns the time by which background tasks may delete, or `None` until the clock has run steadily long enough.
    fn proven_time_ms(&self) -> Option<i64> {
        self.inner()?.proven_time_ms()
    }

    /// Returns whether this dnode leads `vgroup`. Around a failover, two dnodes may both believe that.
    fn is_leader(&self, vgroup: VgroupId) -> bool {
        self.inner().is_some_and(|inner| inner.is_leader(vgroup))
    }

    /// Runs an administrative command.
    ///
    /// # Errors
    ///
    /// The errors depend on the command.
    fn admin(&self, command: Command) -> BoxFuture<'_, Result<Reply>> {
        require(self.inner()).admin(command)
    }
}

fn require(inner: Option<&dyn DataPlane>) -> &dyn DataPlane {
    inner.expect("a data plane that wraps no other one must implement this method")
}

/// An administrative command, run by [`DataPlane::admin`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// FLUSH DATABASE: writes every memtable to disk.
    Flush(DatabaseId),
    /// COMPACT DATABASE: merges the sorted data files and frees the space of deleted rows. Returns when the compaction
    /// is done.
    Compact {
        /// The database to compact.
        database: DatabaseId,
        /// The time range to compact, in the database's timestamp precision. Plain tables, whose rows have no timestamp
        /// key, are compacted only if the range covers all time.
        range: TimeRange,
    },
    /// KILL COMPACT: asks the compaction with this id to stop.
    KillCompact(u64),
    /// TRIM DATABASE: deletes data that is older than the retention period (KEEP).
    Trim(DatabaseId),
    /// Logs a statement that is about to delete many rows of a database, and lists it in SHOW ARCHIVED DDL.
    RecordDeletion(DatabaseId, String),
    /// A statement about cold storage.
    Cold(crate::cold::ColdCommand),
    /// BALANCE VGROUP LEADER: spreads the leaders of all vgroups, or of one database's vgroups, over their replica
    /// hosts.
    BalanceLeaders(Option<DatabaseId>),
    /// Returns the state of vnodes, mnodes and dnodes.
    Status,
    /// Returns the version that each dnode runs.
    Versions,
    /// Lists the object stores in use that are folders on the disk of this dnode's data.
    LocalStores,
    /// Reports how many failures each Raft group survives.
    Redundancy,
    /// Returns the client sessions of all dnodes.
    Connections,
    /// KILL QUERY or KILL CONNECTION: cancels a session's statement, or terminates the session.
    Stop {
        /// The dnode that the session is connected to.
        dnode: DnodeId,
        /// The session's process id on that dnode.
        backend: i32,
        /// The statement or session to stop.
        what: CancelScope,
    },
    /// A statement about backups, WAL archives or a standby.
    Recovery(BackupCommand),
    /// A statement about replication from another cluster.
    Replication(replication::ReplicationCommand),
    /// Returns the progress of replication from other clusters.
    ReplicationProgress,
    /// SUBSCRIBE: a request from a cluster that replicates from this one. The SQL layer passes the bytes on without
    /// decoding them.
    Subscribe {
        /// The encoded request.
        request: Vec<u8>,
        /// Whether a superuser sent it, rather than a member of the replication role.
        is_superuser: bool,
    },
    /// VERIFY REPLICA: compares replicated databases with those of the source cluster.
    VerifyReplica(Verification),
    /// Returns the identity under which the session with this process id owns temporary and uncommitted tables.
    IdentifySession(i32),
    /// Returns or resets the statement statistics of all dnodes.
    Statistics(crate::statements::StatisticsRequest),
    /// Publishes the state of the policies that this dnode runs.
    PublishPolicyRuns(Vec<crate::policy::JobHistory>),
    /// Returns what all dnodes have published.
    PolicyRuns,
}

/// The answer to a [`Command`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The command succeeded and has no result.
    Done,
    /// The reply to [`Command::Status`].
    Status(Status),
    /// The reply to [`Command::Versions`], for the reachable dnodes.
    Versions(Vec<DnodeVersion>),
    /// The reply to [`Command::LocalStores`], with their URLs.
    LocalStores(Vec<String>),
    /// The reply to [`Command::Redundancy`].
    Redundancy(crate::redundancy::Redundancy),
    /// The reply to [`crate::cold::ColdCommand::Status`].
    Cold(Vec<crate::cold::ColdStatus>),
    /// The reply to [`Command::Connections`], for the reachable dnodes.
    Connections(Vec<Connection>),
    /// The reply to [`BackupCommand::List`], oldest first.
    Backups(Vec<BackupStatus>),
    /// The reply to [`BackupCommand::Progress`], for the reachable dnodes.
    Progress(Vec<BackupProgress>),
    /// The command succeeded, with these notices for the user.
    Notices(Vec<String>),
    /// The reply to [`Command::ReplicationProgress`].
    ReplicationProgress(Vec<replication::LinkProgress>),
    /// The encoded reply to [`Command::Subscribe`], for the cluster that replicates from this one.
    Subscribed(Vec<u8>),
    /// The result of VERIFY REPLICA: which databases and tables differ between the two clusters.
    Findings(Vec<Finding>),
    /// The reply to [`BackupCommand::ListDdl`], oldest first.
    ArchivedDdl(Vec<crate::recovery::ddl_log::ArchivedDdl>),
    /// The reply to [`Command::IdentifySession`].
    Owner(crate::schema::property::Owner),
    /// The reply to [`Command::Statistics`], for the reachable dnodes.
    Statistics(Vec<(DnodeId, crate::statements::StatementStatistics)>),
    /// The reply to [`Command::PolicyRuns`], for the reachable dnodes.
    PolicyRuns(Vec<crate::policy::JobHistory>),
}

/// The state of the cluster, as one dnode sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The dnode that reports the status.
    pub dnode: DnodeId,
    /// Every vnode that the reporting dnode knows of.
    pub vnodes: Vec<VnodeStatus>,
    /// Every replica of the mnode group.
    pub mnodes: Vec<MnodeStatus>,
    /// Every dnode.
    pub dnodes: Vec<DnodeStatus>,
    /// Every vnode that is being compacted or is waiting for its compaction.
    pub compacts: Vec<CompactStatus>,
    /// Every vgroup whose replicas are being changed, as its leader sees it.
    pub moves: Vec<MoveStatus>,
    /// The active alerts of all dnodes. The catalog has the past events.
    pub alerts: Vec<Alert>,
}

/// The progress of a vgroup's replica move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveStatus {
    /// The vgroup that is being moved.
    pub vgroup: VgroupId,
    /// The stage: `copy` (new replicas catch up), `vote` (the voters change) or `remove` (old replicas are removed).
    pub stage: String,
    /// The estimated size of the snapshots and logs that the new replicas need.
    pub bytes: u64,
    /// The bytes that the new replicas have received.
    pub done: u64,
    /// The number of log entries by which the slowest new replica lags.
    pub lag: u64,
}

/// The progress of a running COMPACT DATABASE on one vnode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompactStatus {
    /// The id of the compaction.
    pub id: u64,
    /// The database that is being compacted.
    pub database: DatabaseId,
    /// The dnode that hosts the vnode.
    pub dnode: DnodeId,
    /// The vnode's vgroup.
    pub vgroup: VgroupId,
    /// The start time of the COMPACT, in milliseconds since the epoch.
    pub start_ms: i64,
    /// The number of time buckets to compact. 0 until this vnode starts.
    pub buckets: u64,
    /// The number of buckets that have been compacted.
    pub finished: u64,
    /// The total bytes that the compaction of this vnode has to read.
    pub bytes: u64,
    /// The bytes that the compaction of this vnode has read so far.
    pub done: u64,
    /// Whether the compaction of this vnode has started.
    pub started: bool,
}

/// The status of one replica of a vgroup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VnodeStatus {
    /// The dnode that hosts the vnode.
    pub dnode: DnodeId,
    /// The vnode's vgroup.
    pub vgroup: VgroupId,
    /// The role: `leader`, `follower`, `candidate`, `unsynced` or `offline`.
    pub role: String,
    /// The time of the last role change, in milliseconds since the epoch.
    pub role_ms: i64,
    /// The time at which the vnode was opened, in milliseconds since the epoch.
    pub start_ms: i64,
    /// Whether the vnode has applied all entries that were in its log at startup.
    pub restored: bool,
    /// The number of tables in the vnode.
    pub tables: u64,
    /// Rows in memtables.
    pub memtable_rows: u64,
    /// Bytes on disk.
    pub disk_bytes: u64,
    /// Last applied log index.
    pub applied: u64,
    /// The reason why the vnode is not serving normally. Set only for vnodes on the reporting dnode.
    pub fault: Option<String>,
}

/// The status of one replica of the mnode group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MnodeStatus {
    /// The dnode that hosts the mnode.
    pub dnode: DnodeId,
    /// The role: `leader`, `follower` or `candidate`.
    pub role: String,
    /// The status: `ready`, `unsynced` or `offline`.
    pub status: String,
    /// The time of the last role change, in milliseconds since the epoch.
    pub role_ms: i64,
}

/// The software version and the feature level of a dnode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnodeVersion {
    /// The dnode id.
    pub dnode: DnodeId,
    /// The version of Marigraph that the dnode runs.
    pub version: String,
    /// The newest feature level that the dnode supports, see [`crate::feature_level`].
    pub level: u32,
}

/// The status of one dnode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnodeStatus {
    /// The dnode id.
    pub dnode: DnodeId,
    /// The status: `ready` or `offline`.
    pub status: String,
    /// The time at which the dnode started, in milliseconds since the epoch.
    pub reboot_ms: i64,
    /// The reason why the dnode is offline.
    pub note: String,
}
